//! Chooses how a small frame is synced on a disk that needs a cache flush, by timing both ways.
//!
//! One write with `RWF_DSYNC` is about 0.05 ms faster than a write and an `fdatasync`. But the kernel issues its flush
//! from a worker on the CPU that takes the disk's interrupt. If another thread keeps that CPU busy, the worker waits
//! for a scheduler time slice, and the write takes several times as long.

use std::time::{Duration, Instant};

use crate::base::clock::moving_average;

/// A combined write is slow if it takes this many times as long as separate operations do.
const SLOW_FACTOR: u32 = 2;

/// Combined writes are paused once the slow ones outnumber the others by this many.
const SLOW_WRITES_MAX: u8 = 3;

/// The length of that pause. One slow write after it starts the next.
const PAUSE: Duration = Duration::from_secs(1);

/// One frame in this many uses separate operations, to keep their latency known.
const SAMPLE_INTERVAL: u32 = 64;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SyncMethod {
    /// One write with `RWF_DSYNC`.
    Combined,
    /// A write, then `fdatasync`.
    Separate,
}

#[derive(Default)]
pub(super) struct SyncMethodChooser {
    /// The moving average for [`SyncMethod::Separate`].
    separate_latency: Option<Duration>,
    frames_since_sample: u32,
    slow_writes: u8,
    paused_until: Option<Instant>,
}

impl SyncMethodChooser {
    pub fn choose(&self, now: Instant) -> SyncMethod {
        let needs_sample =
            self.separate_latency.is_none() || self.frames_since_sample >= SAMPLE_INTERVAL;
        match needs_sample || self.paused_until.is_some_and(|until| now < until) {
            true => SyncMethod::Separate,
            false => SyncMethod::Combined,
        }
    }

    /// Records a frame that was synced by `method` between `started` and `now`.
    pub fn record(&mut self, method: SyncMethod, started: Instant, now: Instant) {
        let latency = now - started;
        let separate = self.separate_latency.unwrap_or(latency);
        if method == SyncMethod::Separate {
            // One outlier must not hide slow combined writes.
            let latency = latency.min(SLOW_FACTOR * separate);
            self.separate_latency = Some(moving_average(separate, latency));
            self.frames_since_sample = 0;
            return;
        }
        self.frames_since_sample += 1;
        if latency <= SLOW_FACTOR * separate {
            self.slow_writes = self.slow_writes.saturating_sub(1);
        } else if self.slow_writes + 1 < SLOW_WRITES_MAX {
            self.slow_writes += 1;
        } else {
            self.paused_until = Some(now + PAUSE);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes 10,000 frames, and returns how many of them were combined. Separate operations take 300 us.
    fn count_combined(
        chooser: &mut SyncMethodChooser,
        now: &mut Instant,
        combined_us: impl Fn(u64) -> u64,
    ) -> usize {
        let is_combined = |frame: &u64| {
            let (method, started) = (chooser.choose(*now), *now);
            *now += Duration::from_micros(match method {
                SyncMethod::Combined => combined_us(*frame),
                SyncMethod::Separate => 300,
            });
            chooser.record(method, started, *now);
            method == SyncMethod::Combined
        };
        (0..10_000).filter(is_combined).count()
    }

    #[test]
    fn combined_writes_are_used_only_while_they_are_fast() {
        let (chooser, now) = (&mut SyncMethodChooser::default(), &mut Instant::now());
        let with_outliers = |frame| if frame % 50 == 0 { 9000 } else { 250 };
        assert!(count_combined(chooser, now, with_outliers) > 9800);
        assert!(count_combined(chooser, now, |_| 2400) < 10);
        assert!(count_combined(chooser, now, |_| 250) > 6000);
    }
}
