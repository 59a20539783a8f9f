//! An adaptive limit on a connection's reads in flight. It shrinks when replies are large, since all of them may arrive
//! in the same event-loop iteration.

use crate::base::limits::{OUTPUT_PAUSE_BYTES, READ_WINDOW_INITIAL, REPLIES_OUTSTANDING_MAX};

/// Limits how many of a connection's reads may be in flight, either on other cores or queued in Raft log order.
#[derive(Debug, Clone, Copy)]
pub struct ReadWindow {
    in_flight: usize,
    in_flight_max: usize,
}

impl Default for ReadWindow {
    fn default() -> Self {
        ReadWindow {
            in_flight: 0,
            in_flight_max: READ_WINDOW_INITIAL,
        }
    }
}

impl ReadWindow {
    /// Whether another read may start.
    #[inline]
    pub fn has_capacity(&self) -> bool {
        self.in_flight < self.in_flight_max
    }

    #[inline]
    pub fn start(&mut self) {
        self.in_flight += 1;
    }

    /// Records a reply of `bytes` bytes, and resizes the window for replies of that size. The window doubles if the
    /// replies of a doubled window would fit in `OUTPUT_PAUSE_BYTES`. It shrinks to fit if the replies of the current
    /// window would not.
    #[inline]
    pub fn on_reply(&mut self, bytes: usize) {
        self.in_flight = self.in_flight.saturating_sub(1);
        if bytes.saturating_mul(2 * self.in_flight_max) <= OUTPUT_PAUSE_BYTES {
            self.in_flight_max = (2 * self.in_flight_max).min(REPLIES_OUTSTANDING_MAX);
        } else if bytes * self.in_flight_max > OUTPUT_PAUSE_BYTES {
            self.in_flight_max = (OUTPUT_PAUSE_BYTES / bytes).max(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Starts reads until the window is full, and returns their number.
    fn fill_window(window: &mut ReadWindow) -> usize {
        let mut started = 0;
        while window.has_capacity() {
            window.start();
            started += 1;
        }
        started
    }

    #[test]
    fn window_shrinks_for_large_replies_and_grows_for_small_ones() {
        let mut window = ReadWindow::default();
        let first = fill_window(&mut window);
        assert_eq!(first, READ_WINDOW_INITIAL);
        (0..first).for_each(|_| window.on_reply(10 * OUTPUT_PAUSE_BYTES));
        assert_eq!(fill_window(&mut window), 1);
        for _ in 0..20 {
            window.on_reply(100);
            window.start();
        }
        window.on_reply(100);
        let many = fill_window(&mut window);
        assert!((10_000..=REPLIES_OUTSTANDING_MAX).contains(&many), "{many}");
        window.on_reply(1 << 20);
        assert!(!window.has_capacity());
    }
}
