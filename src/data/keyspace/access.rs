//! Tracks key accesses for LRU and LFU eviction.
//!
//! As in Redis 7.2 (`evict.c`), a key's entry has a 24-bit *access clock*. For LRU it holds seconds and wraps every 194
//! days. For LFU it holds 16 bits of minutes and an 8-bit logarithmic counter that decays over time.
//!
//! Invariants
//! - No replicated state is derived from an access clock, since replicas serve different reads.
//! - An entry gets an access clock only when it is accessed under an LRU or LFU policy. Otherwise clocks cost no memory
//!   or time.
//! - Checkpoints hold no clocks. The loaded keys share an *assumed clock*, as if they had been accessed once at that
//!   time. A change of policy discards it: keys that were not accessed since then are evicted first.

use std::mem::discriminant;

use super::entry::AccessClock;
use super::table::OccupiedSlot;

/// The LFU counter of a new key, which keeps it from being evicted immediately.
const LFU_COUNTER_INITIAL: u8 = 5;

/// The LFU counter of a key whose earlier accesses are unknown. It ranks above a new key that nobody has read.
const LFU_COUNTER_ASSUMED: u8 = LFU_COUNTER_INITIAL + 1;

/// The access statistic that the eviction policy needs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum AccessTracking {
    /// The policy needs no access statistics.
    #[default]
    Off,
    /// The time of the last access: `allkeys-lru` and `volatile-lru`.
    Recency,
    /// The recent access frequency: `allkeys-lfu` and `volatile-lfu`.
    Frequency {
        /// Slows the counter's growth as it rises (`lfu-log-factor`).
        log_factor: u32,
        /// The counter is decremented once per this many minutes; 0 = never (`lfu-decay-time`).
        decay_minutes: u32,
    },
}

/// Computes access clocks for the current policy.
#[derive(Default, Clone)]
pub(super) struct AccessTracker {
    tracking: AccessTracking,
    /// The time of the assumed clock, in Unix ms. `u64::MAX` from loading a checkpoint until the next `set_tracking`.
    loaded_at_ms: Option<u64>,
    /// The state of the random generator for the LFU counter's probabilistic increments.
    rng_state: u64,
}

impl AccessTracker {
    pub fn set_tracking(&mut self, tracking: AccessTracking, now_ms: u64) {
        if self.loaded_at_ms == Some(u64::MAX) {
            self.loaded_at_ms = Some(now_ms);
        } else if discriminant(&tracking) != discriminant(&self.tracking) {
            self.loaded_at_ms = None;
        }
        self.tracking = tracking;
    }

    /// Restarts the assumed clock, for the keys of a checkpoint.
    pub fn mark_loaded(&mut self) {
        self.loaded_at_ms = Some(u64::MAX);
    }

    /// The clock of the keys that have none of their own. `now_ms` lies in the past while the log is replayed.
    pub fn assumed_clock(&self, now_ms: u64) -> Option<AccessClock> {
        let since_ms = self.loaded_at_ms?.min(now_ms);
        match self.tracking {
            AccessTracking::Off => None,
            AccessTracking::Recency => Some(AccessClock::from_idle_time(since_ms, 0)),
            AccessTracking::Frequency { .. } => {
                Some(AccessClock::from_frequency(since_ms, LFU_COUNTER_ASSUMED))
            }
        }
    }

    pub fn tracking(&self) -> AccessTracking {
        self.tracking
    }

    #[inline]
    pub fn is_off(&self) -> bool {
        self.tracking == AccessTracking::Off
    }

    /// Returns a key's clock after an access at `now_ms`. `before` is `None` for a new key.
    #[inline]
    pub fn clock_after_access(
        &mut self,
        before: Option<AccessClock>,
        now_ms: u64,
    ) -> Option<AccessClock> {
        match self.tracking {
            AccessTracking::Off => None,
            AccessTracking::Recency => Some(AccessClock::from_idle_time(now_ms, 0)),
            AccessTracking::Frequency {
                log_factor,
                decay_minutes,
            } => {
                let counter = match before {
                    None => LFU_COUNTER_INITIAL,
                    Some(clock) => self
                        .increment_lfu_counter(clock.frequency(now_ms, decay_minutes), log_factor),
                };
                Some(AccessClock::from_frequency(now_ms, counter))
            }
        }
    }

    /// Records an access in `entry`. Returns the change in the entry's size in bytes, since adding a clock may grow it.
    #[inline]
    pub fn touch(&mut self, entry: &mut OccupiedSlot<'_>, now_ms: u64) -> isize {
        let before = entry.view().clock().or_else(|| self.assumed_clock(now_ms));
        let clock = self.clock_after_access(before, now_ms);
        clock.map_or(0, |clock| entry.modify(|entry| entry.set_clock(clock)))
    }

    /// Like [`AccessTracker::touch`], and also sets the entry's version.
    #[inline]
    pub fn touch_with_version(
        &mut self,
        entry: &mut OccupiedSlot<'_>,
        version: u64,
        now_ms: u64,
    ) -> isize {
        let grown = entry.modify(|entry| entry.set_version(version));
        match self.is_off() {
            true => grown,
            false => grown + self.touch(entry, now_ms),
        }
    }

    /// Increments an LFU counter with a probability that falls as the counter grows.
    fn increment_lfu_counter(&mut self, counter: u8, log_factor: u32) -> u8 {
        // SplitMix64 (Steele et al., OOPSLA 2014), shortened: only the upper half is used.
        self.rng_state = self.rng_state.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mixed = (self.rng_state ^ self.rng_state >> 30).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        let above = u64::from(counter.saturating_sub(LFU_COUNTER_INITIAL));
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

    const LFU: AccessTracking = AccessTracking::Frequency {
        log_factor: 10,
        decay_minutes: 1,
    };

    #[test]
    fn the_assumed_lfu_counter_decays_from_the_time_of_loading() {
        let mut tracker = AccessTracker::default();
        let counter = |tracker: &AccessTracker, now_ms| {
            tracker.assumed_clock(now_ms).unwrap().frequency(now_ms, 1)
        };
        tracker.mark_loaded();
        tracker.set_tracking(LFU, NOW_MS);
        assert!(counter(&tracker, NOW_MS) > LFU_COUNTER_INITIAL);
        assert_eq!(counter(&tracker, NOW_MS - 86_400_000), LFU_COUNTER_ASSUMED);
        let later_ms = NOW_MS + 180_000;
        tracker.set_tracking(LFU, later_ms);
        assert_eq!(counter(&tracker, later_ms), LFU_COUNTER_ASSUMED - 3);
        tracker.mark_loaded();
        tracker.set_tracking(LFU, later_ms);
        assert_eq!(counter(&tracker, later_ms), LFU_COUNTER_ASSUMED);
        tracker.set_tracking(AccessTracking::Recency, later_ms);
        assert_eq!(tracker.assumed_clock(later_ms), None);
    }

    #[test]
    fn a_clock_that_is_slightly_ahead_counts_as_a_recent_access() {
        let ahead_ms = NOW_MS + 61_000;
        assert_eq!(AccessClock::from_idle_time(ahead_ms, 0).idle_s(NOW_MS), 0);
        let clock = AccessClock::from_frequency(ahead_ms, 99);
        assert_eq!(clock.frequency(NOW_MS, 1), 99);
    }

    #[test]
    fn idle_time_is_correct_across_clock_wraparound() {
        let mut tracker = AccessTracker::default();
        assert_eq!(tracker.clock_after_access(None, NOW_MS), None);
        tracker.set_tracking(AccessTracking::Recency, NOW_MS);
        let clock = tracker.clock_after_access(None, NOW_MS).unwrap();
        assert_eq!(AccessClock::from_bytes(clock.to_bytes()), clock);
        assert_eq!(clock.idle_s(NOW_MS), 0);
        for seconds in [1, 60, 86_400 * 190] {
            assert_eq!(clock.idle_s(NOW_MS + seconds * 1000), seconds);
            assert_eq!(
                AccessClock::from_idle_time(NOW_MS, seconds).idle_s(NOW_MS),
                seconds
            );
        }
    }

    /// With an `lfu-log-factor` of 10, Redis' counter is about 10 after 100 accesses, 18 after 1000 and 142 after
    /// 100,000.
    #[test]
    fn lfu_counters_grow_logarithmically_and_decay() {
        let mut tracker = AccessTracker::default();
        tracker.set_tracking(LFU, NOW_MS);
        let (mut clock, mut touches) = (tracker.clock_after_access(None, NOW_MS), 0);
        for (upto, counters) in [(100, 7..14), (1000, 13..25), (100_000, 120..165)] {
            while touches < upto {
                clock = tracker.clock_after_access(clock, NOW_MS);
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
