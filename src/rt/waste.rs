//! Keeps resident memory near the memory limit while writes fragment it quickly, as when the sizes of values change.
//!
//! The *excess* is the memory that is resident but free, as far as it lies above the limit. As it grows, free pages are
//! returned to the OS at once, then the shards defragment with all their spare time, and finally writes wait for both.
//! An excess that neither can lower is *tolerated*, and only growth beyond it counts.

use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};

use crate::base::clock;
use crate::base::layout::Layout;
use crate::base::limits::CORES_MAX;

use super::{allocator, memory};

/// Writes can add a few megabytes between two samples. One takes about 10 µs.
const SAMPLE_INTERVAL_MS: u64 = 10;

/// The time between purges while defragmentation is not urgent. Pages that a purge has taken fault when they are reused.
const PURGE_INTERVAL_MS: u64 = 100;

/// A tolerated excess is forgotten as far as it has not recurred for this long.
const TOLERANCE_MS: u64 = 10_000;

/// Usage above the limit counts as excess up to this fraction of the limit. More is for eviction alone to remove.
const OVERSHOOT_DIVISOR: u64 = 32;

/// What is being done about the excess.
#[derive(Debug, Clone, Copy)]
enum Activity {
    Defragmenting,
    Purging,
    None,
}

/// An excess of `1 / divisor` of the limit, or of `bytes_min` if that is more.
struct Level {
    divisor: u64,
    bytes_min: u64,
}

impl Level {
    fn of(&self, limit_bytes: u64) -> u64 {
        (limit_bytes / self.divisor).max(self.bytes_min)
    }
}

/// Below this, a full cache reuses its pages without faults.
const PURGE_LEVEL: Level = Level {
    divisor: 16,
    bytes_min: 8 << 20,
};
const URGENT_LEVEL: Level = Level {
    divisor: 12,
    bytes_min: 16 << 20,
};
const HOLD_LEVEL: Level = Level {
    divisor: 8,
    bytes_min: 32 << 20,
};

/// The growth that makes a new round of defragmentation worthwhile.
const GROWTH_STEP: Level = Level {
    divisor: 64,
    bytes_min: 4 << 20,
};

static URGENT_EXCESS_BYTES: AtomicU64 = AtomicU64::new(0);
static TOLERATED_BYTES: AtomicU64 = AtomicU64::new(0);
static ROUND: AtomicU64 = AtomicU64::new(0);
static MUST_WRITES_WAIT: AtomicBool = AtomicBool::new(false);

/// For each shard, the round in which it has nothing more to move, or 0. Time would be no evidence of that: on a busy
/// machine, a shard may not run for long.
static FINISHED_ROUNDS: [AtomicU64; CORES_MAX] = [const { AtomicU64::new(0) }; CORES_MAX];

/// The excess while defragmentation is urgent, else 0.
#[inline]
pub fn urgent_excess_bytes() -> u64 {
    URGENT_EXCESS_BYTES.load(Relaxed)
}

/// The part of [`urgent_excess_bytes`] that is not tolerated.
pub fn reclaimable_excess_bytes() -> u64 {
    urgent_excess_bytes().saturating_sub(TOLERATED_BYTES.load(Relaxed))
}

/// A number that changes when shards that have found nothing to move should look again.
pub fn round() -> u64 {
    ROUND.load(Acquire)
}

#[inline]
pub fn must_writes_wait() -> bool {
    MUST_WRITES_WAIT.load(Relaxed)
}

/// Records whether `shard` has finished its part of `round`.
pub fn report(shard: usize, round: u64, is_finished: bool) {
    FINISHED_ROUNDS[shard].store(if is_finished { round } else { 0 }, Relaxed);
}

/// Samples the excess and decides on the response. One core of the server has it.
#[derive(Debug, Default)]
pub struct WasteMonitor {
    last_sample_ms: u64,
    last_purge_ms: u64,
    tolerated_bytes: u64,
    /// The highest excess since `window_start_ms`.
    window_peak_bytes: u64,
    window_start_ms: u64,
    round: u64,
    /// While defragmentation is urgent: the excess when the round began.
    urgency: Option<u64>,
    must_writes_wait: bool,
}

impl WasteMonitor {
    /// Called in each iteration of the event loop. A `limit_bytes` of 0 means no limit.
    #[inline]
    pub fn poll(&mut self, limit_bytes: u64, layout: Layout) {
        if (limit_bytes > 0 || self.urgency.is_some()) && allocator::has_hooks() {
            self.sample(limit_bytes, layout);
        }
    }

    fn sample(&mut self, limit_bytes: u64, layout: Layout) {
        let now_ms = clock::monotonic_ms();
        if now_ms - self.last_sample_ms < SAMPLE_INTERVAL_MS {
            return;
        }
        self.last_sample_ms = now_ms;
        let wasted = memory::reclaimable_bytes(layout.cores);
        let excess = match limit_bytes {
            0 => 0,
            _ => {
                let used_max = limit_bytes.saturating_add(limit_bytes / OVERSHOOT_DIVISOR);
                (memory::used_bytes().min(used_max) + wasted).saturating_sub(limit_bytes)
            }
        };
        let mut shards = FINISHED_ROUNDS[..layout.shards].iter();
        let activity = match shards.any(|finished| finished.load(Relaxed) != self.round) {
            true => Activity::Defragmenting,
            false if allocator::is_purging() => Activity::Purging,
            false => Activity::None,
        };
        self.respond(excess, limit_bytes, activity, now_ms);
        let is_urgent = self.urgency.is_some();
        TOLERATED_BYTES.store(self.tolerated_bytes, Relaxed);
        URGENT_EXCESS_BYTES.store(if is_urgent { excess } else { 0 }, Relaxed);
        MUST_WRITES_WAIT.store(self.must_writes_wait, Relaxed);
        ROUND.store(self.round, Release);
        if is_urgent
            || excess > PURGE_LEVEL.of(limit_bytes)
                && now_ms - self.last_purge_ms >= PURGE_INTERVAL_MS
        {
            self.last_purge_ms = now_ms;
            allocator::start_purge();
        }
    }

    fn respond(&mut self, excess: u64, limit_bytes: u64, activity: Activity, now_ms: u64) {
        self.window_peak_bytes = self.window_peak_bytes.max(excess);
        if now_ms - self.window_start_ms >= TOLERANCE_MS {
            let peak = std::mem::take(&mut self.window_peak_bytes);
            (self.tolerated_bytes, self.window_start_ms) = (self.tolerated_bytes.min(peak), now_ms);
        }
        let step = GROWTH_STEP.of(limit_bytes);
        let remaining = match activity {
            _ if self.urgency.is_none() => 0,
            Activity::Defragmenting => 0,
            Activity::None if self.must_writes_wait => excess,
            // Not everything has been tried yet, so this must not raise the level at which writes wait.
            Activity::None | Activity::Purging => excess.min(HOLD_LEVEL.of(limit_bytes) - 2 * step),
        };
        self.tolerated_bytes = self.tolerated_bytes.max(remaining);
        let is_above = |level: &Level, steps| {
            excess
                > level
                    .of(limit_bytes)
                    .max(self.tolerated_bytes + steps * step)
        };
        let must_writes_wait = is_above(&HOLD_LEVEL, 2);
        let starts_wait = must_writes_wait && !self.must_writes_wait;
        self.must_writes_wait = must_writes_wait;
        self.urgency = match self.urgency {
            _ if !is_above(&URGENT_LEVEL, 1) => None,
            Some(at_start) if excess <= at_start + step && !starts_wait => self.urgency,
            _ => {
                self.round += 1;
                Some(excess)
            }
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether defragmentation is urgent, and whether writes wait, under a limit of 512 MiB.
    fn respond(monitor: &mut WasteMonitor, mib: u64, activity: Activity, ms: u64) -> (bool, bool) {
        monitor.respond(mib << 20, 512 << 20, activity, ms);
        (monitor.urgency.is_some(), monitor.must_writes_wait)
    }

    #[test]
    fn writes_wait_while_reclaiming_falls_behind() {
        let monitor = &mut WasteMonitor::default();
        assert_eq!(respond(monitor, 30, Activity::None, 0), (false, false));
        assert_eq!(respond(monitor, 44, Activity::None, 10), (true, false));
        assert_eq!(
            respond(monitor, 48, Activity::Defragmenting, 100),
            (true, false)
        );
        assert_eq!(monitor.round, 1);
        assert_eq!(
            respond(monitor, 70, Activity::Defragmenting, 200),
            (true, true)
        );
        assert_eq!(monitor.round, 2);
        assert_eq!(respond(monitor, 70, Activity::Purging, 800), (true, true));
        assert_eq!(
            respond(monitor, 60, Activity::Defragmenting, 900),
            (true, false)
        );
        assert_eq!(
            respond(monitor, 10, Activity::Defragmenting, 1000),
            (false, false)
        );
    }

    #[test]
    fn an_excess_that_cannot_be_reclaimed_is_tolerated_while_it_lasts() {
        let monitor = &mut WasteMonitor::default();
        assert_eq!(respond(monitor, 200, Activity::None, 0), (true, true));
        assert_eq!(respond(monitor, 200, Activity::None, 50), (false, false));
        for ms in (100..30_000).step_by(100) {
            assert_eq!(
                respond(monitor, 205 - ms % 70, Activity::None, ms),
                (false, false)
            );
        }
        assert_eq!(respond(monitor, 220, Activity::None, 30_000), (true, true));
        for ms in (30_100..60_000).step_by(100) {
            assert_eq!(respond(monitor, 0, Activity::None, ms), (false, false));
        }
        assert_eq!(respond(monitor, 70, Activity::None, 60_000), (true, true));
    }
}
