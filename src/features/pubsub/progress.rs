//! A node's progress in delivering the pub/sub messages that Raft log entries produce: messages that scripts publish,
//! and keyspace notifications. All cores share this state.
//!
//! A starting node replays its log, and then catches up with the entries committed while it was down. The messages of
//! all these entries are suppressed. The replay ends at the first read index that the node obtains, and `SUBSCRIBE`
//! waits until that index is known.
//!
//! If there is no leader, `SUBSCRIBE` is confirmed after a timeout anyway. Such an *early subscriber* may miss the
//! messages of a replayed entry that was written after the node started, so these messages count as dropped, and their
//! subscribers are disconnected.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

use crate::base::clock;

const UNKNOWN_INDEX: u64 = u64::MAX;

/// Whether a log entry is new or replayed, which decides whether its messages are delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplayStatus {
    /// The entry comes after the replay, so its messages are delivered.
    Live,
    /// The entry is older than every subscription, so its messages are skipped.
    Replayed,
    /// The entry may be live or replayed, so its messages are dropped and their subscribers are disconnected.
    Uncertain,
}

/// A handle to the node's delivery progress. It is cheap to clone.
#[derive(Clone)]
pub struct PublishProgress(Arc<ProgressInner>);

struct ProgressInner {
    /// The Unix time at which this node started, by the system clock.
    started_ms: u64,
    replay_end_index: AtomicU64,
    has_early_subscribers: AtomicBool,
    /// Log index of the last script that has published on this node.
    published_script_index: AtomicU64,
    /// Log index of the last script whose messages have reached every core's queue.
    delivered_script_index: AtomicU64,
    /// Changes before a shard applies an entry of another Raft group's log.
    group_changes: AtomicU64,
}

impl Default for PublishProgress {
    fn default() -> Self {
        PublishProgress(Arc::new(ProgressInner {
            started_ms: clock::system_ms(),
            replay_end_index: UNKNOWN_INDEX.into(),
            has_early_subscribers: false.into(),
            published_script_index: 0.into(),
            delivered_script_index: 0.into(),
            group_changes: 0.into(),
        }))
    }
}

impl PublishProgress {
    /// Sets the last replayed log index. Entries after `index` are live.
    pub fn set_replay_end_index(&self, index: u64) {
        self.0.replay_end_index.store(index, SeqCst);
    }

    pub fn knows_replay_end(&self) -> bool {
        self.0.replay_end_index.load(SeqCst) != UNKNOWN_INDEX
    }

    /// Records that a subscription is about to be confirmed although the end of the replay is not known.
    pub fn admit_early_subscriber(&self) {
        self.0.has_early_subscribers.store(true, SeqCst);
    }

    /// Classifies the log entry at `index`, which the leader stamped with the Unix time `stamp_ms`.
    #[inline]
    pub(super) fn replay_status(&self, index: u64, stamp_ms: u64) -> ReplayStatus {
        if index > self.0.replay_end_index.load(SeqCst) {
            ReplayStatus::Live
        } else if self.0.has_early_subscribers.load(SeqCst)
            && stamp_ms >= clock::correct_startup_ms(self.0.started_ms)
        {
            ReplayStatus::Uncertain
        } else {
            ReplayStatus::Replayed
        }
    }

    pub(super) fn record_script_published(&self, index: u64) {
        self.0.published_script_index.fetch_max(index, SeqCst);
    }

    pub(super) fn record_script_delivered(&self, index: u64) {
        self.0.delivered_script_index.fetch_max(index, SeqCst);
    }

    /// The log index of the last script that published on this node. Another node must deliver that script's messages
    /// before any message that is published here from now on.
    pub fn published_script_index(&self) -> u64 {
        self.0.published_script_index.load(SeqCst)
    }

    pub(super) fn record_group_change(&self) {
        self.0.group_changes.fetch_add(1, SeqCst);
    }

    pub(super) fn group_changes(&self) -> u64 {
        self.0.group_changes.load(SeqCst)
    }

    pub fn delivered_script_index(&self) -> u64 {
        self.0.delivered_script_index.load(SeqCst)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_entries_after_the_replay_are_live() {
        let progress = PublishProgress::default();
        let (old, new) = (progress.0.started_ms - 1, progress.0.started_ms);
        assert_eq!(progress.replay_status(7, new), ReplayStatus::Replayed);
        progress.admit_early_subscriber();
        assert_eq!(progress.replay_status(7, old), ReplayStatus::Replayed);
        assert_eq!(progress.replay_status(7, new), ReplayStatus::Uncertain);
        progress.set_replay_end_index(7);
        assert_eq!(progress.replay_status(7, new), ReplayStatus::Uncertain);
        assert_eq!(
            progress.replay_status(8, old),
            ReplayStatus::Live,
            "regardless of the timestamp"
        );
    }
}
