//! Detects that a core has become idle after a period of significant load, so that it can release its buffers.

/// The number of ticks over which activity is measured: one second.
const WINDOW_TICKS: u32 = 10;

/// The minimum amount of work, in the units defined at [`BYTES_PER_WORK_UNIT`], between two releases of memory. A
/// release can take milliseconds, so a light load must rarely cause one.
const WORK_BETWEEN_RELEASES_MIN: u64 = 10_000;

/// Units of work per second up to which a core counts as idle. This allows for monitoring traffic.
const IDLE_WORK_PER_SECOND_MAX: u64 = 200;

/// This many bytes of client input count as one unit of work. A busy event-loop iteration also counts as one.
pub const BYTES_PER_WORK_UNIT: usize = 256;

#[derive(Default)]
pub struct IdleDetector {
    ticks: u32,
    /// Units of work in the current one-second window.
    recent_work: u64,
    /// Units of work since memory was last released, not counting the current window.
    work_since_release: u64,
}

impl IdleDetector {
    #[inline]
    pub fn record(&mut self, work: u64) {
        self.recent_work += work;
    }

    /// Called ten times a second. Returns whether to release memory now.
    pub fn tick(&mut self) -> bool {
        self.ticks = (self.ticks + 1) % WINDOW_TICKS;
        if self.ticks != 0 {
            return false;
        }
        let recent = std::mem::take(&mut self.recent_work);
        self.work_since_release += recent;
        let releases = recent <= IDLE_WORK_PER_SECOND_MAX
            && self.work_since_release >= WORK_BETWEEN_RELEASES_MIN;
        if releases {
            self.work_since_release = 0;
        }
        releases
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_released_once_after_a_burst() {
        let mut watch = IdleDetector::default();
        let second = |work| {
            watch.record(work);
            (0..WINDOW_TICKS).any(|_| watch.tick())
        };
        let released = [10, 10, 1_000_000, 5000, 10, 10, 1000, 0].map(second);
        assert_eq!(
            released,
            [false, false, false, false, true, false, false, false]
        );
    }
}
