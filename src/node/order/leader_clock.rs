//! A follower's estimate of the leader's wall clock.
//!
//! Writes set and check expiry by the leader's clock, so a read has to use it too. Each ReadIndex response carries the
//! leader's time, at which the reads of that round run (`renewals.rs`). For reads that may be stale, the follower
//! extrapolates from it with its own monotonic clock. That estimate is never ahead of the leader.

use std::time::{Duration, Instant};

use crate::base::clock;
use crate::base::limits::{CLOCK_POLL_MS, CLOCK_SKEW_MS_MIN};

use super::sequencer::Sequencer;

#[derive(Default)]
pub(super) struct LeaderClock {
    /// The leader's last reported time in Unix ms, and when it arrived. `None` on the leader, or if the leader runs an
    /// older release.
    last_report: Option<(u64, Instant)>,
    /// The timestamp of the last log entry applied since `last_report` arrived. It may be newer than the extrapolated
    /// time.
    last_entry_ms: u64,
    /// How far the local wall clock is ahead of the leader's.
    skew_ms: i64,
    /// When the leader's time was last requested or received, on the monotonic clock.
    last_poll_ms: u64,
}

impl LeaderClock {
    /// The Unix time in ms against which reads check expiry.
    pub(super) fn now_ms(&self) -> u64 {
        match self.last_report {
            Some((ms, at)) => (ms + at.elapsed().as_millis() as u64).max(self.last_entry_ms),
            None => clock::now_ms(),
        }
    }

    /// Records the timestamp of an applied entry of the current leader.
    pub(super) fn observe_entry(&mut self, last_entry_ms: u64) {
        self.last_entry_ms = last_entry_ms;
    }

    /// Records the leader's time `leader_ms`, taken during a `round_trip` that ended at local time `local_ms`.
    fn observe_leader_time(&mut self, leader_ms: u64, local_ms: u64, round_trip: Duration) {
        (self.last_report, self.last_entry_ms) = (Some((leader_ms, Instant::now())), 0);
        // The sample only shows that the skew lies in a range as wide as the round trip. Move the estimated skew just
        // far enough to lie within that range.
        let most = local_ms as i64 - leader_ms as i64;
        let least = most - round_trip.as_millis() as i64 - 1;
        let skew_ms = self.skew_ms.clamp(least, most + 1);
        self.skew_ms = match skew_ms.unsigned_abs() < CLOCK_SKEW_MS_MIN {
            true => 0,
            false => skew_ms,
        };
    }

    /// Forgets the skew after contact with the leader is lost. The last reported time stays valid for reads that
    /// already have their read index.
    pub(super) fn reset_skew(&mut self) {
        self.skew_ms = 0;
    }
}

impl Sequencer {
    /// Records the time that the leader sent with a read index.
    pub fn observe_leader_time(&self, leader_ms: u64, round_trip: Duration) {
        let mut leader_clock = self.leader_clock();
        leader_clock.observe_leader_time(leader_ms, clock::now_ms(), round_trip);
        leader_clock.last_poll_ms = clock::monotonic_ms();
    }

    pub fn estimated_leader_ms(&self) -> u64 {
        self.leader_clock().now_ms()
    }

    /// Whether to ask the leader for its time, because no ReadIndex response has carried it recently. If so, records
    /// the poll as started.
    pub fn start_clock_poll_if_due(&self, now_ms: u64) -> bool {
        let mut leader_clock = self.leader_clock();
        let is_due = now_ms >= leader_clock.last_poll_ms + CLOCK_POLL_MS;
        if is_due {
            leader_clock.last_poll_ms = now_ms;
        }
        is_due
    }

    /// By how many ms this node's wall clock is ahead of the leader's.
    pub fn clock_skew_ms(&self) -> i64 {
        self.leader_clock().skew_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEADER_MS: u64 = 1_000_000;

    #[test]
    fn slow_round_trip_neither_creates_nor_hides_skew() {
        let mut leader_clock = LeaderClock::default();
        let mut skew = |ahead_ms: i64, round_trip_ms| {
            let local_ms = LEADER_MS.saturating_add_signed(ahead_ms);
            leader_clock.observe_leader_time(
                LEADER_MS,
                local_ms,
                Duration::from_millis(round_trip_ms),
            );
            leader_clock.skew_ms
        };
        assert_eq!(skew(3000, 3000), 0);
        assert_eq!(skew(2001, 0), 2000);
        assert_eq!(skew(5000, 5000), 2000);
        assert_eq!(skew(-60_001, 2), -60_000);
        assert_eq!(skew(5, 10), 0);
    }

    #[test]
    fn read_time_is_the_later_of_the_leader_report_and_the_last_entry() {
        let mut leader_clock = LeaderClock::default();
        leader_clock.observe_entry(9 * LEADER_MS);
        leader_clock.observe_leader_time(LEADER_MS, clock::now_ms(), Duration::ZERO);
        assert!((LEADER_MS..2 * LEADER_MS).contains(&leader_clock.now_ms()));
        leader_clock.observe_entry(2 * LEADER_MS);
        assert_eq!(leader_clock.now_ms(), 2 * LEADER_MS);
    }
}
