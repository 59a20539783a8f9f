//! What a leader knows of its followers, and waiting for it.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::RaftMetrics;

use super::Group;
use super::membership::ChangeError;
use crate::error::Unavailable;
use crate::limits::CAUGHT_UP_ENTRIES_MAX;
use crate::raft::types::{LogId, Types};

impl Group {
    /// Gives a node that can be reached the time to receive the change that took its vote.
    pub(super) async fn wait_until_informed(&self, id: u64) -> Result<(), ChangeError> {
        let changed = self.current_membership().log_id().map(|at| at.index);
        let lease = self.lease();
        let informed = |current: &RaftMetrics<Types>| {
            let unreachable = !is_reachable(current, id, lease);
            (unreachable || matched(current, id).map(|at| at.index) >= changed).then_some(())
        };
        self.watch_until(Instant::now() + lease, informed).await?;
        Ok(())
    }

    /// Waits until `id` has nearly all of the log, or this node no longer leads.
    pub(super) async fn wait_caught_up(
        &self,
        id: u64,
        timeout: Duration,
    ) -> Result<(), ChangeError> {
        let caught_up = |current: &RaftMetrics<Types>| {
            let last = current.last_log_index.unwrap_or(0);
            let near = matched(current, id)
                .is_some_and(|at| at.index.saturating_add(CAUGHT_UP_ENTRIES_MAX) >= last);
            (near || !current.state.is_leader()).then_some(())
        };
        let deadline = Instant::now() + timeout;
        if self.watch_until(deadline, caught_up).await?.is_some() {
            return Ok(());
        }
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let has = matched(&metrics, id).map_or("nothing".to_string(), |at| at.index.to_string());
        let reason = format!(
            "node {id} has not caught up: it has {has} of a log that ends at {}",
            metrics.last_log_index.unwrap_or(0)
        );
        Err(ChangeError::Timeout(reason))
    }

    /// Refuses voters of whom no quorum can be reached: the group would stand still with them. A
    /// new leader is given the time to hear of its followers.
    pub(super) async fn require_reachable_quorum(
        &self,
        voters: BTreeSet<u64>,
    ) -> Result<(), ChangeError> {
        let lease = self.lease();
        let mut reached = 0;
        let quorum = |current: &RaftMetrics<Types>| {
            reached = voters
                .iter()
                .filter(|id| is_reachable(current, **id, lease))
                .count();
            (reached > voters.len() / 2).then_some(())
        };
        match self.watch_until(Instant::now() + lease, quorum).await? {
            Some(()) => Ok(()),
            None => Err(ChangeError::Timeout(format!(
                "only {reached} of the resulting {} voters are reachable",
                voters.len()
            ))),
        }
    }
}

impl Group {
    /// What the other members have, as far as this one knows; `None` where it does not lead.
    pub fn progress(&self) -> Option<Vec<MemberProgress>> {
        let metrics = self.raft.metrics();
        progress_of(&metrics.borrow_watched())
    }

    /// As [`progress`](Group::progress), once `enough` says so of it or, at the latest, at `deadline`. It
    /// is asked whenever something has changed.
    ///
    /// # Errors
    /// Where this member does not lead, or the group stopped.
    pub async fn wait_for_progress(
        &self,
        deadline: Instant,
        mut enough: impl FnMut(&[MemberProgress]) -> bool,
    ) -> Result<Vec<MemberProgress>, Unavailable> {
        let ready = |current: &RaftMetrics<Types>| match progress_of(current) {
            Some(progress) => enough(&progress).then_some(Some(progress)),
            None => Some(None),
        };
        let found = self.watch_until(deadline, ready).await?;
        let found = found.unwrap_or_else(|| self.progress());
        found.ok_or(Unavailable::NoLeader)
    }
}

/// What a leader knows of another member's copy of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemberProgress {
    pub id: u64,
    pub is_voter: bool,
    /// It has the places of entries, and nothing of what they say.
    pub is_witness: bool,
    /// The last entry that it has; on disk, where the entry was proposed to be synced.
    pub matched_index: Option<u64>,
    /// When the newest request was sent that it has answered.
    pub last_acked: Option<Instant>,
}

impl MemberProgress {
    pub fn has(&self, index: u64) -> bool {
        self.matched_index >= Some(index)
    }
}

fn progress_of(current: &RaftMetrics<Types>) -> Option<Vec<MemberProgress>> {
    if !current.state.is_leader() || current.running_state.is_err() {
        return None;
    }
    let membership = &current.membership_config;
    let voters: BTreeSet<u64> = membership.voter_ids().collect();
    let others = membership.nodes().filter(|(id, _)| **id != current.id);
    let progress = others.map(|(id, node)| MemberProgress {
        id: *id,
        is_voter: voters.contains(id),
        is_witness: node.is_witness,
        matched_index: matched(current, *id).map(|at| at.index),
        last_acked: last_acked(current, *id),
    });
    Some(progress.collect())
}

/// How much of the leader's log `id` has, as far as the leader knows.
pub(super) fn matched(leader: &RaftMetrics<Types>, id: u64) -> Option<LogId> {
    *leader.replication.as_ref()?.get(&id)?
}

/// When the newest request was sent to `id` that it has answered, as far as the leader knows.
pub(super) fn last_acked(leader: &RaftMetrics<Types>, id: u64) -> Option<Instant> {
    let acked = leader.heartbeat.as_ref()?.get(&id)?;
    acked.map(|at| at.real)
}

/// Whether `id` has answered the leader lately; the leader reaches itself.
pub(super) fn is_reachable(leader: &RaftMetrics<Types>, id: u64, lease: Duration) -> bool {
    id == leader.id || last_acked(leader, id).is_some_and(|at| at.elapsed() < lease)
}
