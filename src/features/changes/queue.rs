//! The state of the queue between the shards and the change feed's writer, which decides on back-pressure.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

use crate::base::clock;
use crate::base::limits::CHANGE_FEED_STALL_MS;

/// The changes that the shards have sent and the writer has not consumed yet.
#[derive(Debug, Default)]
pub struct FeedQueue {
    pub(super) bytes: AtomicUsize,
    /// The monotonic time from which the writer counts as stalled; 0 while it waits for messages.
    stalled_from_ms: AtomicU64,
}

impl FeedQueue {
    /// Whether more than `bytes_max` are queued, and waiting would help because the writer is not stalled.
    #[inline]
    pub fn should_wait(&self, bytes_max: usize) -> bool {
        self.bytes.load(Relaxed) > bytes_max && !self.is_stalled(clock::monotonic_ms())
    }

    fn is_stalled(&self, now_ms: u64) -> bool {
        (1..=now_ms).contains(&self.stalled_from_ms.load(Relaxed))
    }

    pub(super) fn on_write_start(&self) {
        if self.stalled_from_ms.load(Relaxed) == 0 {
            let from_ms = clock::monotonic_ms() + CHANGE_FEED_STALL_MS;
            self.stalled_from_ms.store(from_ms, Relaxed);
        }
    }

    /// Not called after a write that has failed, so a lasting error is a stall too.
    pub(super) fn on_write_success(&self) {
        self.stalled_from_ms.store(0, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_working_writer_with_a_long_queue_is_waited_for() {
        let queue = FeedQueue::default();
        queue.bytes.store(100, Relaxed);
        assert!(queue.should_wait(99) && !queue.should_wait(100));

        let before_ms = clock::monotonic_ms();
        queue.on_write_start();
        assert!(!queue.is_stalled(before_ms + CHANGE_FEED_STALL_MS - 1));
        assert!(queue.is_stalled(clock::monotonic_ms() + CHANGE_FEED_STALL_MS));

        // The retry of a write that failed long ago.
        queue.stalled_from_ms.store(1, Relaxed);
        queue.on_write_start();
        assert!(!queue.should_wait(99));
        queue.on_write_success();
        assert!(queue.should_wait(99));
    }
}
