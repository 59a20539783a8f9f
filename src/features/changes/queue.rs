//! The state of the queue between the shards and the change feed's writer, which decides when the log waits and when
//! changes are dropped.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

use crate::base::clock;
use crate::base::limits::{
    CHANGE_FEED_QUEUED_BYTES_MAX, CHANGE_FEED_STALL_MS, UNMERGED_CHANGES_SHARE,
};

/// The changes that the shards have sent and the writer has not consumed yet.
#[derive(Debug, Default)]
pub struct FeedQueue {
    pub(super) bytes: AtomicUsize,
    /// The effective `maxmemory`.
    memory_limit_bytes: AtomicU64,
    /// The monotonic time from which the writer counts as stalled; 0 while it waits for messages.
    stalled_from_ms: AtomicU64,
}

impl FeedQueue {
    pub fn set_memory_limit(&self, limit_bytes: u64) {
        self.memory_limit_bytes.store(limit_bytes, Relaxed);
    }

    /// Whether the queue is long, and waiting would help because the writer is not stalled.
    #[inline]
    pub fn should_wait(&self) -> bool {
        self.bytes.load(Relaxed) > self.share_bytes() && !self.is_stalled()
    }

    /// Whether a shard that has `unsent_bytes` of changes must drop them. The queue of a stalled writer has a lower
    /// bound, because it stays and displaces keys.
    #[inline]
    pub(super) fn is_full(&self, unsent_bytes: usize) -> bool {
        let bytes = self.bytes.load(Relaxed) + unsent_bytes;
        bytes > CHANGE_FEED_QUEUED_BYTES_MAX || bytes > 2 * self.share_bytes() && self.is_stalled()
    }

    #[inline]
    fn share_bytes(&self) -> usize {
        UNMERGED_CHANGES_SHARE.of(self.memory_limit_bytes.load(Relaxed))
    }

    fn is_stalled(&self) -> bool {
        (1..=clock::monotonic_ms()).contains(&self.stalled_from_ms.load(Relaxed))
    }

    /// Runs the writer's disk operations. It counts as stalled if they take too long.
    pub(super) fn while_writing<T>(&self, write: impl FnOnce() -> T) -> T {
        let from_ms = clock::monotonic_ms() + CHANGE_FEED_STALL_MS;
        self.stalled_from_ms.store(from_ms, Relaxed);
        let result = write();
        self.stalled_from_ms.store(0, Relaxed);
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_working_writer_is_waited_for_and_a_stalled_one_gets_a_share_of_maxmemory() {
        for (limit_mib, share_mib) in [(0, 32), (256, 16), (8, 4)] {
            let (queue, share) = (FeedQueue::default(), share_mib << 20);
            queue.set_memory_limit(limit_mib << 20);
            queue.bytes.store(share, Relaxed);
            assert!(!queue.should_wait());
            queue.bytes.store(share + 1, Relaxed);
            queue.while_writing(|| {
                queue.stalled_from_ms.store(1, Relaxed);
                assert!(!queue.should_wait());
                assert!(!queue.is_full(share - 1) && queue.is_full(share));
            });
            assert!(queue.should_wait());
            let room = CHANGE_FEED_QUEUED_BYTES_MAX - share - 1;
            assert!(!queue.is_full(room) && queue.is_full(room + 1));
        }
    }
}
