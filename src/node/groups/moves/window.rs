//! How many bytes of a move may be unacknowledged. Pieces that queue on a slow link, or in the target's log, delay the
//! commands behind them. So the window grows only while acknowledgements are about as fast as the fastest one.

use std::time::Duration;

use crate::base::limits::{
    MOVE_PIECES_IN_FLIGHT_MAX, MOVE_QUEUEING_MS_MAX, MOVE_QUEUEING_MS_MIN, MOVE_STEP_BYTES,
};

pub(super) struct Window {
    bytes: usize,
    latency_min: Duration,
}

impl Default for Window {
    fn default() -> Window {
        Window {
            bytes: MOVE_STEP_BYTES,
            latency_min: Duration::MAX,
        }
    }
}

impl Window {
    /// An empty window always has room for a piece.
    pub fn is_full(&self, unacknowledged_bytes: usize) -> bool {
        unacknowledged_bytes >= self.bytes
    }

    pub fn on_acknowledged(&mut self, bytes: usize, latency: Duration) {
        let is_first = self.latency_min == Duration::MAX;
        self.latency_min = self.latency_min.min(latency);
        let [least, most] = [MOVE_QUEUEING_MS_MIN, MOVE_QUEUEING_MS_MAX].map(Duration::from_millis);
        self.bytes = match latency - self.latency_min > self.latency_min.clamp(least, most) {
            true => (self.bytes / 2).max(MOVE_STEP_BYTES),
            false if is_first => self.bytes,
            // The limit keeps a long, fast phase from delaying the reaction to a slow one.
            false => {
                (self.bytes + bytes).min(MOVE_PIECES_IN_FLIGHT_MAX * bytes.max(MOVE_STEP_BYTES))
            }
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_window_opens_on_a_distant_link_and_closes_when_pieces_queue() {
        let mut window = Window::default();
        let mut acknowledge = |count, ms| {
            (0..count)
                .for_each(|_| window.on_acknowledged(MOVE_STEP_BYTES, Duration::from_millis(ms)));
            (0..)
                .take_while(|pieces| !window.is_full(pieces * MOVE_STEP_BYTES))
                .count()
        };
        assert_eq!(acknowledge(1, 300), 1);
        assert_eq!(acknowledge(100, 310), MOVE_PIECES_IN_FLIGHT_MAX);
        assert_eq!(acknowledge(3, 600), 1);
        // A near target's clients would notice much less queueing.
        assert_eq!(acknowledge(100, 1), MOVE_PIECES_IN_FLIGHT_MAX);
        assert_eq!(acknowledge(3, 11), 1);
    }
}
