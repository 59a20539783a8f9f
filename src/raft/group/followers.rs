//! The leader's view of its followers' replication progress, and functions that wait for followers to catch up.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::{Duration, Instant};

use futures::future::{pending, select};
use futures::stream::{FuturesUnordered, StreamExt};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::RaftMetrics;

use super::Group;
use super::membership::MembershipChangeError;
use crate::base::error::Unavailable;
use crate::base::limits::PROMOTION_LAG_ENTRIES_MAX;
use crate::raft::peers::SendWatermark;
use crate::raft::runtime::Glommio;
use crate::raft::types::{LogId, TypeConfig};

impl Group {
    /// Waits for node `id`, if it is reachable, to receive the membership entry that made it a learner. Gives up after
    /// one leader lease period.
    pub(super) async fn wait_for_demotion_ack(&self, id: u64) -> Result<(), MembershipChangeError> {
        let changed = self.current_membership().log_id().map(|at| at.index);
        let lease = self.lease();
        let informed = |current: &RaftMetrics<TypeConfig>| {
            let unreachable = !is_reachable(current, id, lease);
            (unreachable || matched_log_id(current, id).map(|at| at.index) >= changed).then_some(())
        };
        self.wait_for_metrics(Instant::now() + lease, informed)
            .await?;
        Ok(())
    }

    /// Waits until node `id` has nearly all of the log, or this node is no longer the leader.
    pub(super) async fn wait_caught_up(
        &self,
        id: u64,
        timeout: Duration,
    ) -> Result<(), MembershipChangeError> {
        let caught_up = |current: &RaftMetrics<TypeConfig>| {
            let last = current.last_log_index.unwrap_or(0);
            let near = matched_log_id(current, id)
                .is_some_and(|at| at.index.saturating_add(PROMOTION_LAG_ENTRIES_MAX) >= last);
            (near || !current.state.is_leader()).then_some(())
        };
        let deadline = Instant::now() + timeout;
        if self.wait_for_metrics(deadline, caught_up).await?.is_some() {
            return Ok(());
        }
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let has =
            matched_log_id(&metrics, id).map_or("nothing".to_string(), |at| at.index.to_string());
        let reason = format!(
            "node {id} has not caught up: it has {has} of a log that ends at {}",
            metrics.last_log_index.unwrap_or(0)
        );
        Err(MembershipChangeError::Timeout(reason))
    }

    /// Rejects a voter set without a reachable quorum, which would stall the group. Only responses to requests sent from
    /// now on count, since a voter may just have died. Waits up to one lease period for them.
    pub(super) async fn require_reachable_quorum(
        &self,
        voters: BTreeSet<u64>,
    ) -> Result<(), MembershipChangeError> {
        let (mark, deadline) = (
            self.vote_state.acks.send_watermark(),
            Instant::now() + self.lease(),
        );
        let responses = voters.iter().map(|id| self.wait_for_response(*id, mark));
        let (mut responses, mut reached) = (FuturesUnordered::from_iter(responses), 0);
        while reached <= voters.len() / 2 {
            if Glommio::with_deadline(deadline, responses.next())
                .await
                .is_err()
            {
                return Err(MembershipChangeError::Timeout(format!(
                    "only {reached} of the resulting {} voters are reachable",
                    voters.len()
                )));
            }
            reached += 1;
        }
        Ok(())
    }

    /// Resolves once node `id` has confirmed this leader, or has accepted an append that was sent after `mark`. An
    /// early release does only the latter.
    async fn wait_for_response(&self, id: u64, mark: SendWatermark) {
        let acks = &self.vote_state.acks;
        let mut events = acks.subscribe();
        let accepted = pin!(async {
            while id != *self.raft.node_id() && !acks.has_acked_after(id, mark) {
                events.next().await;
            }
        });
        let confirmed = pin!(async {
            match self.voter_client.saved_vote() {
                Some(vote) if self.voter_client.confirm(id, vote, self.lease()).await => {}
                _ => pending().await,
            }
        });
        select(accepted, confirmed).await;
    }
}

impl Group {
    /// The replication progress of the other members; `None` if this node is not the leader.
    pub fn progress(&self) -> Option<Vec<MemberProgress>> {
        let metrics = self.raft.metrics();
        progress_from_metrics(&metrics.borrow_watched())
    }

    /// As [`progress`](Group::progress), but waits until `enough` returns true or `deadline` passes. `enough` is called
    /// whenever openraft's metrics change.
    ///
    /// # Errors
    /// If this member is not the leader, or the group stopped.
    pub async fn wait_for_progress(
        &self,
        deadline: Instant,
        mut enough: impl FnMut(&[MemberProgress]) -> bool,
    ) -> Result<Vec<MemberProgress>, Unavailable> {
        let ready = |current: &RaftMetrics<TypeConfig>| match progress_from_metrics(current) {
            Some(progress) => enough(&progress).then_some(Some(progress)),
            None => Some(None),
        };
        let found = self.wait_for_metrics(deadline, ready).await?;
        let found = found.unwrap_or_else(|| self.progress());
        found.ok_or(Unavailable::NoLeader)
    }
}

/// A member's replication progress, as the leader sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemberProgress {
    pub id: u64,
    pub is_voter: bool,
    /// Whether the member is a witness, which stores the term and index of each entry but not its payload.
    pub is_witness: bool,
    /// The index of the last entry replicated to the member. That entry is on its disk if it was proposed with `sync`.
    pub matched_index: Option<u64>,
    /// The send time of the newest request that the member has acknowledged.
    pub last_acked: Option<Instant>,
}

impl MemberProgress {
    pub fn has_entry(&self, index: u64) -> bool {
        self.matched_index >= Some(index)
    }
}

fn progress_from_metrics(current: &RaftMetrics<TypeConfig>) -> Option<Vec<MemberProgress>> {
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
        matched_index: matched_log_id(current, *id).map(|at| at.index),
        last_acked: last_acked(current, *id),
    });
    Some(progress.collect())
}

/// The last entry that the leader knows to be replicated to node `id`.
pub(super) fn matched_log_id(leader: &RaftMetrics<TypeConfig>, id: u64) -> Option<LogId> {
    *leader.replication.as_ref()?.get(&id)?
}

/// The send time of the newest request that `id` has acknowledged.
pub(super) fn last_acked(leader: &RaftMetrics<TypeConfig>, id: u64) -> Option<Instant> {
    let acked = leader.heartbeat.as_ref()?.get(&id)?;
    acked.map(|at| at.real)
}

/// Whether `id` has responded to the leader within `lease`, or is the leader.
pub(super) fn is_reachable(leader: &RaftMetrics<TypeConfig>, id: u64, lease: Duration) -> bool {
    id == leader.id || last_acked(leader, id).is_some_and(|at| at.elapsed() < lease)
}
