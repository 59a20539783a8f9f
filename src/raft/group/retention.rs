//! Decides how much of the log to keep once a checkpoint (a Raft snapshot) covers it.
//!
//! The covered log is purged unless a follower needs it. The leader retains entries for a reachable, lagging follower,
//! for a limited number of checkpoints. Otherwise a follower that just installed a checkpoint would find the entries
//! after it purged, and would get one checkpoint after another under load. Nothing is retained for an unreachable
//! follower: it gets a checkpoint when it returns.
//!
//! A follower does not know the others' progress, and purges up to its checkpoint. If it becomes leader, it sends a
//! checkpoint to nodes that need purged entries.
//!
//! Within the same limit, any node retains the entries that are not archived yet: see [`Group::retain_log_from`].
//!
//! A node that is short of disk space retains nothing: see [`Group::reclaim_log`].

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::time::{Duration, Instant};

use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::RaftMetrics;

use crate::base::limits::{
    CHECKPOINT_REGISTER_TIMEOUT_MS, FOLLOWER_LAG_CHECKPOINTS_MAX, FOLLOWER_REACHABLE_LEASES,
};
use crate::raft::types::TypeConfig;
use crate::rt;

use super::Group;

/// The recent checkpoints, which limit log retention.
#[derive(Default)]
pub(super) struct Retention {
    /// The log indexes of the last [`FOLLOWER_LAG_CHECKPOINTS_MAX`] checkpoints, oldest first.
    checkpoint_indexes: RefCell<VecDeque<u64>>,
    /// The number of completed checkpoints.
    completed_count: Cell<u64>,
    /// A task of [`Group::reclaim_log`] is running.
    is_reclaiming: Cell<bool>,
    /// See [`Group::retain_log_from`].
    first_retained_index: Cell<Option<u64>>,
}

/// The purge bounds of a completed checkpoint.
#[derive(Debug, Clone, Copy)]
struct PurgeBounds {
    /// The last log index that the checkpoint covers.
    index: u64,
    /// The log is purged up to here even if a follower needs it.
    forced_purge_index: u64,
    /// The checkpoint's sequence number.
    sequence: u64,
}

impl Retention {
    /// Records a completed checkpoint that ends at `index`.
    fn record_checkpoint(&self, index: u64) -> PurgeBounds {
        let mut ends = self.checkpoint_indexes.borrow_mut();
        // A repeated checkpoint at the same index does not count towards the limit on how far a follower may lag.
        if ends.back() != Some(&index) {
            ends.push_back(index);
        }
        let forced_purge_index = match ends.len() > FOLLOWER_LAG_CHECKPOINTS_MAX {
            true => ends.pop_front().unwrap_or(0),
            false => 0,
        };
        let sequence = self.completed_count.get() + 1;
        self.completed_count.set(sequence);
        PurgeBounds {
            index,
            forced_purge_index,
            sequence,
        }
    }

    fn is_newest(&self, bounds: PurgeBounds) -> bool {
        self.completed_count.get() == bounds.sequence
    }
}

impl Group {
    /// Retains the entries from `index` on, as for a lagging follower.
    pub fn retain_log_from(&self, index: u64) {
        self.vote_state
            .retention
            .first_retained_index
            .set(Some(index));
    }

    /// Starts purging the log up to `index`, the end of a checkpoint, in the background. Entries that followers need
    /// are kept.
    pub(super) async fn start_purge(&self, index: u64) {
        let completed = self.vote_state.retention.record_checkpoint(index);
        self.register_checkpoint(index).await;
        let group = self.clone();
        rt::spawn(async move { group.purge_gradually(completed).await });
    }

    /// Tells openraft of the checkpoint up to `index`, and waits for a limited time until it knows. openraft never
    /// purges past the newest checkpoint that it knows of. Returns `None` if it has stopped.
    async fn register_checkpoint(&self, index: u64) -> Option<()> {
        let deadline = Instant::now() + Duration::from_millis(CHECKPOINT_REGISTER_TIMEOUT_MS);
        let fast_path = &self.proposals.fast_path;
        let knows_entries =
            |_: &RaftMetrics<TypeConfig>| (!fast_path.is_unknown_to_openraft(index)).then_some(());
        self.wait_for_metrics(deadline, knows_entries).await.ok()?;
        self.raft.core().trigger().snapshot().await.ok()?;
        let known = |current: &RaftMetrics<TypeConfig>| {
            let end = current.snapshot.as_ref().map(|end| end.index);
            (end >= Some(index)).then_some(())
        };
        self.wait_for_metrics(deadline, known).await.ok().map(drop)
    }

    /// Purges all log entries that the newest checkpoint covers, even those that a follower still needs. Call it
    /// repeatedly while the disk is short of space.
    pub fn reclaim_log(&self) {
        let (Some(log), Some(checkpoint)) = (self.log.upgrade(), self.applier.checkpoint()) else {
            return;
        };
        let end = checkpoint.position;
        if log
            .last_purged()
            .is_some_and(|purged| purged.index >= end.index)
        {
            return;
        }
        // Purge directly, bypassing openraft, to break a deadlock: openraft's core task waits for appends before it
        // saves a vote, the appends wait for disk space, and normally only that task purges.
        if self.is_blocked_on_disk() && log.last().is_some_and(|last| last.index >= end.index) {
            let group = self.clone();
            rt::spawn(async move {
                group.pending_io.removal_count.update(|count| count + 1);
                if let Err(error) = log.purge(end).await {
                    group.proposals.poison(&error);
                    group.pending_io.report_purge_failure();
                }
            });
        }
        if !self.vote_state.retention.is_reclaiming.replace(true) {
            let group = self.clone();
            rt::spawn(async move {
                group.purge_to_checkpoint().await;
                group.vote_state.retention.is_reclaiming.set(false);
            });
        }
    }

    /// Returns when openraft has purged the log up to the newest checkpoint, or has stopped.
    async fn purge_to_checkpoint(&self) -> Option<()> {
        while !self.is_stopping.get() {
            let index = self.applier.checkpoint()?.position.index;
            self.register_checkpoint(index).await?;
            self.raft.core().trigger().purge_log(index).await.ok()?;
            let purged =
                |current: &RaftMetrics<TypeConfig>| current.purged.map(|purged| purged.index);
            let is_done =
                |current: &RaftMetrics<TypeConfig>| (purged(current) >= Some(index)).then_some(());
            let deadline = Instant::now() + self.lease();
            self.wait_for_metrics(deadline, is_done).await.ok()?;
            let known = purged(&self.raft.metrics().borrow_watched());
            if known >= Some(self.applier.checkpoint()?.position.index) {
                break;
            }
            // If this node was elected before openraft learned of a purge that bypassed it (see `reclaim_log`), it
            // would try forever to replicate the purged entries. So it gives up leadership.
            let actual = self.log.upgrade()?.last_purged().map(|purged| purged.index);
            if known < actual && self.is_leader() && !self.pending_io.is_blocked() {
                self.transfer_leadership(None).await.ok();
            }
        }
        Some(())
    }

    /// Purges the log that `checkpoint` covers step by step, as followers catch up or become unreachable. Ends when a
    /// newer checkpoint completes.
    async fn purge_gradually(&self, checkpoint: PurgeBounds) {
        let PurgeBounds {
            index,
            forced_purge_index,
            ..
        } = checkpoint;
        let is_newest = || self.vote_state.retention.is_newest(checkpoint);
        let mut purged = 0;
        while is_newest() && !self.is_stopping.get() {
            let retained = self
                .vote_state
                .retention
                .first_retained_index
                .get()
                .unwrap_or(u64::MAX);
            let upto = index
                .min(self.min_matched_index())
                .min(retained.saturating_sub(1))
                .max(forced_purge_index);
            // If the group has stopped meanwhile, nothing is purged, but the checkpoint is valid.
            if upto > purged && self.raft.core().trigger().purge_log(upto).await.is_err() {
                return;
            }
            purged = upto.max(purged);
            let next_check = Instant::now() + self.lease();
            if purged >= index || self.sleep_until(next_check).await.is_err() {
                return;
            }
        }
    }

    /// The lowest matched index among reachable followers; `u64::MAX` if there are none.
    fn min_matched_index(&self) -> u64 {
        let timeout = self.lease() * FOLLOWER_REACHABLE_LEASES;
        let is_reachable =
            |last_acked: Option<Instant>| last_acked.is_some_and(|at| at.elapsed() < timeout);
        let progress = self.progress().unwrap_or_default();
        let reachable = progress
            .iter()
            .filter(|member| is_reachable(member.last_acked));
        let matched = reachable.map(|member| member.matched_index.unwrap_or(0));
        matched.min().unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_is_retained_for_followers_for_only_the_last_few_checkpoints() {
        let retention = Retention::default();
        let floor = |end| retention.record_checkpoint(end).forced_purge_index;
        let floors: Vec<u64> = (1..=8).map(|end| floor(end * 10)).collect();
        assert_eq!(floors, [0, 0, 0, 0, 10, 20, 30, 40]);
    }

    #[test]
    fn repeated_checkpoints_at_one_index_do_not_force_a_purge() {
        let retention = Retention::default();
        let all: Vec<PurgeBounds> = (0..9).map(|_| retention.record_checkpoint(10)).collect();
        assert!(
            all.iter().all(|bounds| bounds.forced_purge_index == 0),
            "{all:?}"
        );
        // Only one purge task stays active, even if the indexes are equal.
        let newest = all.iter().filter(|bounds| retention.is_newest(**bounds));
        assert_eq!(newest.count(), 1);
    }
}
