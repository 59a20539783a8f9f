//! How much of the log is kept behind a checkpoint that covers it.
//!
//! All of it goes where nobody lacks it. On the leader, a follower that can be reached and is not
//! that far yet keeps what it lacks, for some checkpoints: one that was just given a checkpoint would
//! otherwise find the log behind it gone, and be given the next, and so on for as long as there is
//! load. One that cannot be reached keeps nothing: it is given a checkpoint when it is back.
//!
//! Who does not lead knows of nobody's log and forgets its own up to its checkpoint. A new leader
//! gives a checkpoint to whoever lacks what it forgot as a follower.
//!
//! A node that is short of disk space retains nothing: see [`Group::reclaim_log`].

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::time::{Duration, Instant};

use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::RaftMetrics;

use crate::limits::{
    CHECKPOINT_REGISTER_TIMEOUT_MS, FOLLOWER_REACHABLE_LEASES, LAGGING_CHECKPOINTS_MAX,
};
use crate::raft::types::Types;
use crate::rt;

use super::Group;

/// What follows from the last checkpoints.
#[derive(Default)]
pub(super) struct Retention {
    /// Where they end, as many as a follower may lag behind.
    ends: RefCell<VecDeque<u64>>,
    /// How many were completed.
    completed: Cell<u64>,
    /// A task of [`Group::reclaim_log`] is running.
    is_reclaiming: Cell<bool>,
}

/// A complete checkpoint, as far as the log before it goes.
#[derive(Debug, Clone, Copy)]
struct PurgeBounds {
    /// Where it ends.
    index: u64,
    /// Up to here the log goes, whoever lacks it.
    floor: u64,
    /// Counts the completed ones.
    number: u64,
}

impl Retention {
    /// A checkpoint that ends at `index` is complete.
    fn complete(&self, index: u64) -> PurgeBounds {
        let mut ends = self.ends.borrow_mut();
        // Another one of the same state leaves nobody further behind.
        if ends.back() != Some(&index) {
            ends.push_back(index);
        }
        let floor = match ends.len() > LAGGING_CHECKPOINTS_MAX {
            true => ends.pop_front().unwrap_or(0),
            false => 0,
        };
        let number = self.completed.get() + 1;
        self.completed.set(number);
        PurgeBounds {
            index,
            floor,
            number,
        }
    }

    fn is_newest(&self, one: PurgeBounds) -> bool {
        self.completed.get() == one.number
    }
}

impl Group {
    /// Forgets the log up to `index`, where a checkpoint ends, as far as nobody lacks it: that
    /// is done after this resolves.
    pub(super) async fn start_purge(&self, index: u64) {
        let completed = self.vote_state.retention.complete(index);
        self.await_known(index).await;
        let group = self.clone();
        rt::spawn(async move { group.purge_gradually(completed).await });
    }

    /// Waits, for a limited time, until openraft knows of a checkpoint up to `index`: it purges nothing beyond.
    async fn await_known(&self, index: u64) {
        let known = |current: &RaftMetrics<Types>| {
            let end = current.snapshot.as_ref().map(|end| end.index);
            (end >= Some(index)).then_some(())
        };
        let deadline = Instant::now() + Duration::from_millis(CHECKPOINT_REGISTER_TIMEOUT_MS);
        self.watch_until(deadline, known).await.ok();
    }

    /// Purges all that the newest checkpoint covers, even if a follower lacks it. Call it repeatedly while the disk
    /// is short of space.
    pub fn reclaim_log(&self) {
        let (Some(log), Some(checkpoint)) = (self.log.upgrade(), self.applier.checkpoint()) else {
            return;
        };
        let end = checkpoint.position;
        if log.purged().is_some_and(|purged| purged.index >= end.index) {
            return;
        }
        // A core that waits for appends to save a vote would purge only after them, and they wait for the purge.
        if self.is_core_stuck() && log.last().is_some_and(|last| last.index >= end.index) {
            let group = self.clone();
            rt::spawn(async move {
                group.pending.removals.update(|count| count + 1);
                if let Err(error) = log.purge(end).await {
                    group.proposals.poison(&error);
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
        while !self.stopping.get() {
            let index = self.applier.checkpoint()?.position.index;
            self.raft.trigger().snapshot().await.ok()?;
            self.await_known(index).await;
            self.raft.trigger().purge_log(index).await.ok()?;
            let purged = |current: &RaftMetrics<Types>| current.purged.map(|purged| purged.index);
            let is_done =
                |current: &RaftMetrics<Types>| (purged(current) >= Some(index)).then_some(());
            let deadline = Instant::now() + self.lease();
            self.watch_until(deadline, is_done).await.ok()?;
            let known = purged(&self.raft.metrics().borrow_watched());
            if known >= Some(self.applier.checkpoint()?.position.index) {
                break;
            }
            // Elected before it learned of a purge, openraft would try forever to replicate purged entries.
            let actual = self.log.upgrade()?.purged().map(|purged| purged.index);
            if known < actual && self.is_leader() && !self.pending.is_blocked() {
                self.transfer(None).await.ok();
            }
        }
        Some(())
    }

    /// Forgets more and more of the log that a checkpoint covers, as followers come to have it or go
    /// away, until another checkpoint is complete.
    async fn purge_gradually(&self, checkpoint: PurgeBounds) {
        let PurgeBounds { index, floor, .. } = checkpoint;
        let is_newest = || self.vote_state.retention.is_newest(checkpoint);
        let mut purged = 0;
        while is_newest() && !self.stopping.get() {
            let upto = index.min(self.min_matched_index()).max(floor);
            // A group that stopped meanwhile forgets nothing; the checkpoint stands all the same.
            if upto > purged && self.raft.trigger().purge_log(upto).await.is_err() {
                return;
            }
            purged = upto.max(purged);
            let next_check = Instant::now() + self.lease();
            if purged >= index || self.sleep_until(next_check).await.is_err() {
                return;
            }
        }
    }

    /// What every follower that can be reached has; without end where there is none.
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
    fn retention_is_limited_to_a_few_checkpoints() {
        let retention = Retention::default();
        let floor = |end| retention.complete(end).floor;
        let floors: Vec<u64> = (1..=8).map(|end| floor(end * 10)).collect();
        assert_eq!(floors, [0, 0, 0, 0, 10, 20, 30, 40]);
    }

    #[test]
    fn repeated_checkpoints_at_one_index_do_not_raise_the_floor() {
        let retention = Retention::default();
        let all: Vec<PurgeBounds> = (0..9).map(|_| retention.complete(10)).collect();
        assert!(all.iter().all(|one| one.floor == 0), "{all:?}");
        // One task at a time forgets, also where the end is the same.
        let newest = all.iter().filter(|one| retention.is_newest(**one));
        assert_eq!(newest.count(), 1);
    }
}
