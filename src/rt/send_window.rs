//! Limits the unacknowledged bytes of a peer connection, so that bulk data builds no long queue on a slow link.
//!
//! TCP fills whatever queue a link has. The heartbeats on other connections wait in that queue too, and the leader
//! would lose its lease. So one send at a time is timed until its acknowledgement, which ends a *round*, and the window
//! is scaled towards a latency target. On a fast link it doubles each round.

use std::time::{Duration, Instant};

use super::socket::SendState;
use crate::base::limits::{
    PEER_LATE_ROUNDS_MAX, PEER_LATENCY_MS_MAX, PEER_LATENCY_MS_TARGET,
    PEER_SEND_WINDOW_BYTES_FIRST, PEER_SEND_WINDOW_VALID_MS,
};

/// The latency target in proportion to the round trip of a distant link.
const HEADROOM: f64 = 4.0 / 3.0;

/// Up to this latency, in the same proportion, a link counts as having no queue.
const UNLOADED: f64 = 1.1;

/// TCP spreads a burst over about a round trip. Data that waits in the kernel for up to this many is in no link's queue.
const PACING_ROUND_TRIPS: u32 = 2;

/// A late round aims this far below the target, so that the next one is late only for another reason.
const BACKOFF: f64 = 0.8;

/// No connection's window causes a latency this far above the highest target for this many rounds in a row.
const OVERSHOOT_MAX: f64 = 1.2;
const OVERSHOOT_ROUNDS_MAX: u32 = 3;

/// With less than two full segments on their way, the receiver would delay its ACK.
const SEGMENTS_MIN: u64 = 4;

/// A window stays valid for at least this many round trips, because it takes about ten to regain it.
const VALID_ROUND_TRIPS: u32 = 1000;

#[derive(Default)]
pub(super) struct SendWindow {
    /// The total that was passed to the kernel.
    sent_bytes: u64,
    /// The total that may be passed to it without another [`SendWindow::update`].
    allowed_bytes: u64,
    estimate: Option<Estimate>,
}

struct Estimate {
    window_bytes: u64,
    /// When the connection last used a good part of the window.
    used_at: Instant,
    latency_target: Duration,
    /// The number of consecutive rounds that have missed the target.
    late_rounds: u32,
    /// The number of consecutive rounds beyond [`OVERSHOOT_MAX`].
    overshoot_rounds: u32,
    /// The link's own latency, if that has outgrown the target. The kernel's minimum takes minutes to follow.
    round_trip_floor: Duration,
    /// Whether a round that used the window has been timed.
    is_measured: bool,
    round: Round,
}

#[derive(Clone, Copy)]
struct Round {
    started_at: Instant,
    /// The acknowledged total at the start.
    start_bytes: u64,
    /// The total that ends the round. `None` until the round's first send.
    end_bytes: Option<u64>,
    /// For how long the last of those bytes was seen to wait in the kernel.
    unsent_for: Duration,
    is_late: bool,
}

impl SendWindow {
    /// How many bytes may be sent now.
    pub fn room(&self) -> usize {
        self.allowed_bytes.saturating_sub(self.sent_bytes) as usize
    }

    pub fn is_in_round(&self) -> bool {
        { self.estimate.as_ref() }.is_some_and(|estimate| estimate.round.end_bytes.is_some())
    }

    /// Makes the next send update the window first. A round is timed from the last update, so an idle time after that
    /// would count as latency.
    pub fn withdraw_room(&mut self) {
        self.allowed_bytes = self.sent_bytes;
    }

    /// Leaves only a little room for later sends, because the window may be outdated by then.
    pub fn on_sent(&mut self, bytes: usize) {
        self.sent_bytes += bytes as u64;
        self.allowed_bytes =
            (self.sent_bytes + PEER_SEND_WINDOW_BYTES_FIRST).min(self.allowed_bytes);
        if let Some(estimate) = &mut self.estimate {
            estimate.round.end_bytes.get_or_insert(self.sent_bytes);
        }
    }

    pub fn update(&mut self, state: SendState, now: Instant) {
        let next_round = Round {
            started_at: now,
            start_bytes: self.sent_bytes.saturating_sub(state.unacknowledged_bytes),
            end_bytes: None,
            unsent_for: Duration::ZERO,
            is_late: false,
        };
        let valid_for = Duration::from_millis(PEER_SEND_WINDOW_VALID_MS)
            .max(VALID_ROUND_TRIPS * state.round_trip_min);
        self.estimate.take_if(|one| now - one.used_at > valid_for);
        let estimate = self.estimate.get_or_insert(Estimate {
            window_bytes: PEER_SEND_WINDOW_BYTES_FIRST,
            used_at: now,
            latency_target: Duration::from_millis(PEER_LATENCY_MS_TARGET),
            late_rounds: 0,
            overshoot_rounds: 0,
            round_trip_floor: Duration::ZERO,
            is_measured: false,
            round: next_round,
        });
        estimate.update(state, next_round);
        let window_bytes = estimate
            .window_bytes
            .max(SEGMENTS_MIN * state.segment_bytes);
        let room = window_bytes.saturating_sub(state.unacknowledged_bytes);
        self.allowed_bytes = self.sent_bytes + if room < state.segment_bytes { 0 } else { room };
    }
}

impl Estimate {
    /// An acknowledgement may be seen long after it has arrived. So the window shrinks only while the round's data is
    /// seen to be unacknowledged, and grows only if it is seen to be acknowledged in time.
    fn update(&mut self, state: SendState, next_round: Round) {
        let Some(end_bytes) = self.round.end_bytes else {
            self.round = next_round;
            return;
        };
        let (now, flight_bytes) = (next_round.started_at, end_bytes - self.round.start_bytes);
        let in_network_bytes = state
            .unacknowledged_bytes
            .saturating_sub(state.unsent_bytes);
        if next_round.start_bytes + in_network_bytes < end_bytes {
            self.round.unsent_for = now - self.round.started_at;
        }
        let round_trip = state.round_trip_min.max(self.round_trip_floor);
        let pacing = (self.round.unsent_for).min(PACING_ROUND_TRIPS * round_trip);
        let latency = now - self.round.started_at - pacing;
        let target = self.latency_target.max(round_trip.mul_f64(HEADROOM));
        let latency_max = Duration::from_millis(PEER_LATENCY_MS_MAX);
        // Without a queue, the link probably has room for much more. If not, the latency stays tolerable.
        let aim = match latency <= round_trip.mul_f64(UNLOADED) {
            true => target.max(latency_max),
            false => target,
        };
        let factor = aim.div_duration_f64(latency).min(2.0);
        let scaled_bytes = flight_bytes as f64 * factor;
        // A small send that is late, as after a lost packet, is no evidence against a large window.
        let uses_window = 4 * flight_bytes >= self.window_bytes;
        if uses_window {
            self.used_at = now;
        }
        if next_round.start_bytes < end_bytes {
            if latency > target && uses_window {
                self.round.is_late = true;
                self.window_bytes = self.window_bytes.min((scaled_bytes * BACKOFF) as u64);
            }
            return;
        }
        if self.round.is_late && !self.is_measured {
            // The initial window is too small to cause that, on all but the slowest links.
            self.round_trip_floor = latency.min(latency_max.div_f64(HEADROOM));
            self.window_bytes = self.window_bytes.max(flight_bytes);
            self.is_measured = true;
        } else if self.round.is_late {
            self.late_rounds += 1;
        } else if latency <= target {
            self.is_measured |= uses_window;
            self.late_rounds = 0;
            // The extra segment lets a small window catch up with those of other connections.
            self.window_bytes = (scaled_bytes as u64 + state.segment_bytes).max(self.window_bytes);
        }
        self.adapt_target(latency, target);
        self.round = next_round;
    }

    /// Raises the target if the window is not the cause of late rounds: the route has become longer, or foreign traffic
    /// fills the queue.
    fn adapt_target(&mut self, latency: Duration, target: Duration) {
        let latency_max = Duration::from_millis(PEER_LATENCY_MS_MAX);
        match self.round.is_late && latency > target.max(latency_max).mul_f64(OVERSHOOT_MAX) {
            true => self.overshoot_rounds += 1,
            false => self.overshoot_rounds = 0,
        }
        if self.late_rounds >= PEER_LATE_ROUNDS_MAX {
            self.latency_target = latency_max;
        }
        if self.overshoot_rounds >= OVERSHOOT_ROUNDS_MAX
            || self.late_rounds >= 2 * PEER_LATE_ROUNDS_MAX
        {
            (
                self.round_trip_floor,
                self.late_rounds,
                self.overshoot_rounds,
            ) = (latency, 0, 0);
            self.window_bytes = self.window_bytes.max(PEER_SEND_WINDOW_BYTES_FIRST);
        }
        self.round_trip_floor = self.round_trip_floor.min(latency);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const SEGMENT_BYTES: usize = 1448;
    const STEP_US: u64 = 200;

    /// Connections that share a link with an unbounded queue.
    struct SharedLink {
        bytes_per_s: u64,
        round_trip_us: u64,
        /// The kernel's minimum, which outlasts a change of the route.
        round_trip_min_us: u64,
        /// Each window, and the time at which each of its segments is acknowledged.
        connections: Vec<(SendWindow, VecDeque<u64>)>,
        started_at: Instant,
        now_us: u64,
        busy_until_us: u64,
    }

    impl SharedLink {
        fn new(megabits_per_s: u64, round_trip_ms: u64, count: usize) -> SharedLink {
            let round_trip_us = (1000 * round_trip_ms).max(STEP_US);
            SharedLink {
                bytes_per_s: megabits_per_s * 125_000,
                round_trip_us,
                round_trip_min_us: round_trip_us,
                connections: Vec::from_iter((0..count).map(|_| Default::default())),
                started_at: Instant::now(),
                now_us: 0,
                busy_until_us: 0,
            }
        }

        /// Sends all that the windows allow. Returns the percentage of the bandwidth, and the longest round trip in ms.
        fn saturate(&mut self, ms: u64) -> (u64, u64) {
            let segment_us = SEGMENT_BYTES as u64 * 1_000_000 / self.bytes_per_s;
            let (mut busy_us, mut longest_us) = (0, 0);
            for _ in 0..ms * 1000 / STEP_US {
                self.now_us += STEP_US;
                for (window, acks) in &mut self.connections {
                    while acks.pop_front_if(|at| *at <= self.now_us).is_some() {
                        busy_us += segment_us;
                    }
                    let state = SendState {
                        unacknowledged_bytes: (acks.len() * SEGMENT_BYTES) as u64,
                        unsent_bytes: 0,
                        segment_bytes: SEGMENT_BYTES as u64,
                        round_trip_min: Duration::from_micros(self.round_trip_min_us),
                    };
                    window.update(state, self.started_at + Duration::from_micros(self.now_us));
                    let count = window.room() / SEGMENT_BYTES;
                    if count > 0 {
                        window.on_sent(count * SEGMENT_BYTES);
                    }
                    for _ in 0..count {
                        self.busy_until_us = self.busy_until_us.max(self.now_us) + segment_us;
                        let at = self.busy_until_us + self.round_trip_us;
                        longest_us = longest_us.max(at - self.now_us);
                        acks.push_back(at);
                    }
                }
            }
            (busy_us / (10 * ms), longest_us / 1000)
        }
    }

    /// A leader keeps its lease while two consecutive heartbeats take less than that.
    const HALF_LEASE_MS: u64 = 225;

    #[test]
    fn a_saturated_link_is_used_fully_and_keeps_a_short_queue() {
        for (megabits_per_s, round_trip_ms, count) in [
            (2, 0, 1),
            (2, 0, 2),
            (4, 0, 2),
            (10, 0, 4),
            (100, 1, 2),
            (10, 70, 2),
            (100, 70, 1),
            (20, 140, 2),
        ] {
            let mut link = SharedLink::new(megabits_per_s, round_trip_ms, count);
            let ((_, at_first_ms), (percent, later_ms)) =
                (link.saturate(3000), link.saturate(9000));
            assert!(
                percent >= 90 && at_first_ms.max(later_ms) < HALF_LEASE_MS,
                "{megabits_per_s} Mbit/s, {round_trip_ms} ms: {percent} %, {at_first_ms} and {later_ms} ms"
            );
        }
    }

    #[test]
    fn a_fast_link_is_filled_within_a_few_round_trips() {
        let (percent, _) = SharedLink::new(1000, 0, 1).saturate(20);
        assert!(percent >= 90, "{percent} %");
    }

    #[test]
    fn a_longer_route_does_not_starve_the_connection() {
        for (round_trip_ms, ramp_ms) in [(150, 1500), (210, 8000), (250, 5000), (600, 12_000)] {
            let mut link = SharedLink::new(20, 0, 1);
            link.round_trip_us = 1000 * round_trip_ms;
            link.saturate(ramp_ms);
            let (percent, longest_ms) = link.saturate(5000);
            assert!(
                percent >= 80 && longest_ms < round_trip_ms * 3 / 2,
                "{round_trip_ms} ms: {percent} %, {longest_ms} ms"
            );
        }
    }

    #[test]
    fn the_window_follows_a_link_that_has_slowed_down() {
        for pause_ms in [0, PEER_SEND_WINDOW_VALID_MS + 1] {
            let mut link = SharedLink::new(100, 0, 1);
            link.saturate(1000);
            link.now_us += 1000 * pause_ms;
            link.bytes_per_s /= 25;
            if pause_ms == 0 {
                link.saturate(4000);
            }
            let (percent, longest_ms) = link.saturate(3000);
            assert!(percent >= 90 && longest_ms < HALF_LEASE_MS, "{longest_ms}");
        }
    }
}
