//! The window of a connection's reads in flight. It shrinks when replies are large, since all of them may arrive
//! in one iteration.

use crate::limits::{OUTPUT_BYTES_PAUSE, READS_FIRST, REPLIES_OUTSTANDING_MAX};

/// A connection's reads that run on other cores, or travel with a batch.
#[derive(Debug, Clone, Copy)]
pub struct Window {
    under_way: usize,
    max: usize,
}

impl Default for Window {
    fn default() -> Self {
        Window {
            under_way: 0,
            max: READS_FIRST,
        }
    }
}

impl Window {
    /// Whether one more may begin.
    #[inline]
    pub fn has_room(&self) -> bool {
        self.under_way < self.max
    }

    #[inline]
    pub fn begin(&mut self) {
        self.under_way += 1;
    }

    /// One was answered, with so many bytes: twice as many may be under way where they would take
    /// no more than a connection's replies may, else as many as do.
    #[inline]
    pub fn answered(&mut self, bytes: usize) {
        self.under_way = self.under_way.saturating_sub(1);
        if bytes.saturating_mul(2 * self.max) <= OUTPUT_BYTES_PAUSE {
            self.max = (2 * self.max).min(REPLIES_OUTSTANDING_MAX);
        } else if bytes * self.max > OUTPUT_BYTES_PAUSE {
            self.max = (OUTPUT_BYTES_PAUSE / bytes).max(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads that begin at once.
    fn burst(window: &mut Window) -> usize {
        let mut begun = 0;
        while window.has_room() {
            window.begin();
            begun += 1;
        }
        begun
    }

    #[test]
    fn large_replies_come_one_by_one_and_small_ones_by_thousands() {
        let mut window = Window::default();
        let first = burst(&mut window);
        assert_eq!(first, READS_FIRST);
        (0..first).for_each(|_| window.answered(10 * OUTPUT_BYTES_PAUSE));
        assert_eq!(burst(&mut window), 1);
        for _ in 0..20 {
            window.answered(100);
            window.begin();
        }
        window.answered(100);
        let many = burst(&mut window);
        assert!((10_000..=REPLIES_OUTSTANDING_MAX).contains(&many), "{many}");
        window.answered(1 << 20);
        assert!(!window.has_room());
    }
}
