//! Notices that a core has become idle after real work, so that it can release its buffers.

/// Ticks over which activity is judged: a second.
const TICKS: u32 = 10;

/// Units of work since the last release that are worth another. A release takes up to milliseconds, so a light load
/// must rarely cause one.
const WORK_MIN: u64 = 10_000;

/// Units of work per second up to which a core counts as idle. This allows for monitoring traffic.
const IDLE_WORK_MAX: u64 = 200;

/// Bytes of a connection's input that count as one unit, as a busy iteration of the event loop does.
pub const BYTES_PER_UNIT: usize = 256;

#[derive(Default)]
pub struct IdleWatch {
    ticks: u32,
    /// Units of work in this second, and since the last release.
    recent: u64,
    total: u64,
}

impl IdleWatch {
    #[inline]
    pub fn record(&mut self, work: u64) {
        self.recent += work;
    }

    /// Returns whether to release memory now.
    pub fn tick(&mut self) -> bool {
        self.ticks = (self.ticks + 1) % TICKS;
        if self.ticks != 0 {
            return false;
        }
        let recent = std::mem::take(&mut self.recent);
        self.total += recent;
        let releases = recent <= IDLE_WORK_MAX && self.total >= WORK_MIN;
        if releases {
            self.total = 0;
        }
        releases
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_released_once_after_a_burst() {
        let mut watch = IdleWatch::default();
        let second = |work| {
            watch.record(work);
            (0..TICKS).any(|_| watch.tick())
        };
        let released = [10, 10, 1_000_000, 5000, 10, 10, 1000, 0].map(second);
        assert_eq!(
            released,
            [false, false, false, false, true, false, false, false]
        );
    }
}
