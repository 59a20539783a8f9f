//! When keys were last touched, or how often: what an eviction policy chooses by.
//!
//! As in Redis 7.2 (`evict.c`) an entry has 24 bits for it: seconds, which come round every 194 days, or
//! 16 bits of minutes and a counter of 8, which grows ever more rarely and falls with time.
//!
//! Invariants
//! - Nothing a replica has to agree on follows from a clock: reads differ between them.
//! - An entry gets a clock when it is written or touched while a policy asks for one, and in no other case:
//!   without a policy clocks take neither memory nor time.

use super::entry::Clock;
use super::table::Slot;

/// Counter of a key that is new: it is not to go before it had a chance.
const COUNTER_INITIAL: u8 = 5;

/// What is kept of accesses.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum AccessTracking {
    /// No policy asks.
    #[default]
    Off,
    /// When a key was last touched: `allkeys-lru` and `volatile-lru`.
    Recency,
    /// How often, of late: `allkeys-lfu` and `volatile-lfu`.
    Frequency {
        /// How much more rarely the counter grows the higher it is (`lfu-log-factor`).
        log_factor: u32,
        /// Minutes in which the counter falls by one; 0 = never (`lfu-decay-time`).
        decay_minutes: u32,
    },
}

/// Makes clocks, as the policy wants them.
#[derive(Default)]
pub(super) struct AccessTracker {
    tracking: AccessTracking,
    /// Drawn from to let counters grow rarely.
    seed: u64,
}

impl AccessTracker {
    pub fn set_tracking(&mut self, tracking: AccessTracking) {
        self.tracking = tracking;
    }

    pub fn tracking(&self) -> AccessTracking {
        self.tracking
    }

    #[inline]
    pub fn is_off(&self) -> bool {
        self.tracking == AccessTracking::Off
    }

    /// The clock of a key that is touched now; `before` is what it had, `None` for a new one.
    #[inline]
    pub fn next(&mut self, before: Option<Clock>, now_ms: u64) -> Option<Clock> {
        match self.tracking {
            AccessTracking::Off => None,
            AccessTracking::Recency => Some(Clock::idle_since(now_ms, 0)),
            AccessTracking::Frequency {
                log_factor,
                decay_minutes,
            } => {
                let counter = match before {
                    None => COUNTER_INITIAL,
                    Some(clock) => {
                        self.increment(clock.frequency(now_ms, decay_minutes), log_factor)
                    }
                };
                Some(Clock::of_frequency(now_ms, counter))
            }
        }
    }

    /// Notes in an entry that it is touched. Answers how many bytes more it takes.
    #[inline]
    pub fn touch(&mut self, entry: &mut Slot<'_>, now_ms: u64) -> isize {
        let clock = self.next(entry.view().clock(), now_ms);
        clock.map_or(0, |clock| entry.change(|entry| entry.set_clock(clock)))
    }

    /// As [`AccessTracker::touch`], of an entry that a mutation of this version changes.
    #[inline]
    pub fn stamp(&mut self, entry: &mut Slot<'_>, version: u64, now_ms: u64) -> isize {
        let grown = entry.change(|entry| entry.set_version(version));
        match self.is_off() {
            true => grown,
            false => grown + self.touch(entry, now_ms),
        }
    }

    /// One more, with a chance that falls as the counter grows.
    fn increment(&mut self, counter: u8, log_factor: u32) -> u8 {
        // SplitMix64 (Steele et al., OOPSLA 2014), of which the upper half will do.
        self.seed = self.seed.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mixed = (self.seed ^ self.seed >> 30).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        let above = u64::from(counter.saturating_sub(COUNTER_INITIAL));
        let one_in = above * u64::from(log_factor) + 1;
        match mixed >> 32 < (1 << 32) / one_in {
            true => counter.saturating_add(1),
            false => counter,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_800_000_000_000;

    #[test]
    fn idle_time_is_correct_across_clock_wraparound() {
        let mut tracker = AccessTracker::default();
        assert_eq!(tracker.next(None, NOW_MS), None);
        tracker.set_tracking(AccessTracking::Recency);
        let clock = tracker.next(None, NOW_MS).unwrap();
        assert_eq!(Clock::of_bytes(clock.bytes()), clock);
        assert_eq!(clock.idle_s(NOW_MS), 0);
        for seconds in [1, 60, 86_400 * 190] {
            assert_eq!(clock.idle_s(NOW_MS + seconds * 1000), seconds);
            assert_eq!(Clock::idle_since(NOW_MS, seconds).idle_s(NOW_MS), seconds);
        }
    }

    /// What Redis' `redis.conf` says of a factor of 10: about 10 after 100 touches, 18 after 1000, 142 after
    /// 100,000.
    #[test]
    fn lfu_counters_grow_logarithmically_and_decay() {
        let mut tracker = AccessTracker::default();
        tracker.set_tracking(AccessTracking::Frequency {
            log_factor: 10,
            decay_minutes: 1,
        });
        let (mut clock, mut touches) = (tracker.next(None, NOW_MS), 0);
        for (upto, counters) in [(100, 7..14), (1000, 13..25), (100_000, 120..165)] {
            while touches < upto {
                clock = tracker.next(clock, NOW_MS);
                touches += 1;
            }
            let counter = clock.unwrap().frequency(NOW_MS, 1);
            assert!(counters.contains(&counter), "{counter} after {upto}");
        }
        let clock = clock.unwrap();
        let counter = clock.frequency(NOW_MS, 1);
        assert_eq!(clock.frequency(NOW_MS + 600_000, 1), counter - 10);
        assert_eq!(clock.frequency(NOW_MS + 600_000, 5), counter - 2);
        assert_eq!(clock.frequency(NOW_MS + 600_000, 0), counter);
        assert_eq!(clock.frequency(NOW_MS + 60_000_000, 1), 0);
    }
}
