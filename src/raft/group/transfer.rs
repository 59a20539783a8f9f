//! Leadership transfer.
//!
//! openraft sends the transfer request only once, and stops serving whatever the response. If no successor has taken
//! over after an election timeout, it campaigns, unless this node is shutting down. So the successor is first asked
//! whether it would accept. A node declines if it has just restarted, because it may still be bound by a leader lease
//! that it granted earlier, or if it is shutting down, because it would lead only briefly.

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::RaftMetrics;

use crate::base::error::Unavailable;
use crate::base::limits::SHUTDOWN_TRANSFER_TIMEOUT_MS;
use crate::raft::runtime::Glommio;
use crate::raft::types::TypeConfig;

use super::followers::{is_reachable, last_acked, matched_log_id};
use super::membership::{MembershipChangeError, invalid};
use super::vote_state::MembershipChangeGuard;
use super::{Group, Member};

/// How many lease periods to wait for a new leader. Allows for an election if the successor dies.
const NEW_LEADER_TIMEOUT_LEASES: u32 = 6;

impl Group {
    /// Transfers leadership to the voter `to`, or else to the most up-to-date one, and returns the new leader.
    /// Meanwhile proposals are rejected as if there were no leader. That takes a few round trips if the successor is up
    /// to date.
    ///
    /// # Errors
    /// [`MembershipChangeError::Invalid`] if `to` is not another voter. [`MembershipChangeError::Timeout`] if it is
    /// unreachable or did not take over; this node then stays leader, or an election follows.
    pub async fn transfer_leadership(
        &self,
        to: Option<u64>,
    ) -> Result<Member, MembershipChangeError> {
        let guard = self.start_membership_change().await?;
        let leader = self.transfer_locked(to, &guard).await?;
        match to {
            Some(to) if to != leader.id => {
                let reason = format!("node {} became leader instead of node {to}", leader.id);
                Err(MembershipChangeError::Timeout(reason))
            }
            _ => Ok(leader),
        }
    }

    /// Transfers leadership under the membership change lock. Proposals pause meanwhile, and resume at the latest when
    /// the caller drops `_guard`.
    pub(super) async fn transfer_locked(
        &self,
        to: Option<u64>,
        _guard: &MembershipChangeGuard,
    ) -> Result<Member, MembershipChangeError> {
        let to = self.choose_successor(to).await?;
        self.vote_state.is_transferring.set(true);
        let result = self.transfer_to(to).await;
        self.vote_state.is_transferring.set(false);
        result
    }

    async fn transfer_to(&self, to: u64) -> Result<Member, MembershipChangeError> {
        // After an outage of the successor, the backoff can delay replication for longer than the wait below.
        let reset = self.raft.core().trigger().reset_backoff([to]).await;
        reset.map_err(|fatal| self.map_fatal(&fatal))?;
        // openraft sends the request only once, and a successor that lacks an entry ignores it.
        let complete = |current: &RaftMetrics<TypeConfig>| {
            let has = matched_log_id(current, to).map(|at| at.index);
            (has >= current.last_log_index || !current.state.is_leader()).then_some(())
        };
        let deadline = Instant::now() + self.vote_state.election_timeout_min;
        if self.wait_for_metrics(deadline, complete).await?.is_none() {
            let reason = format!("node {to} is lagging");
            return Err(MembershipChangeError::Timeout(reason));
        }
        let term = self.status().term;
        let triggered = self.raft.core().trigger().transfer_leader(to).await;
        triggered.map_err(|fatal| self.map_fatal(&fatal))?;
        let local_id = *self.raft.node_id();
        let taken_over =
            |_: &RaftMetrics<TypeConfig>| self.leader().filter(|leader| leader.id != local_id);
        let deadline = Instant::now() + NEW_LEADER_TIMEOUT_LEASES * self.lease();
        while Instant::now() < deadline {
            // Also poll: openraft's metrics do not change while its core is blocked on the disk.
            let recheck = Instant::now() + self.lease() / 16;
            if let Some(leader) = self.wait_for_metrics(recheck, taken_over).await? {
                return Ok(leader);
            }
            // Return early if this node was re-elected, because proposals stay paused until this function returns.
            if self.is_leader() && self.status().term > term {
                let reason = format!("node {to} lost the election, and the leader was re-elected");
                return Err(MembershipChangeError::Timeout(reason));
            }
        }
        let reason = format!("node {to} has not become leader yet");
        Err(MembershipChangeError::Timeout(reason))
    }

    /// Picks the successor: `to`, or the most up-to-date voter that is reachable and would accept leadership. Retries
    /// for a while, so that a new leader can get responses from its followers.
    async fn choose_successor(&self, to: Option<u64>) -> Result<u64, MembershipChangeError> {
        let local_id = *self.raft.node_id();
        let members = self.current_membership();
        let is_witness = |id: &u64| members.get_node(id).is_some_and(|node| node.is_witness);
        let mut voters: Vec<u64> = members.voter_ids().collect();
        match to {
            Some(to) if to == local_id => return invalid("this node is already the leader"),
            Some(to) if !voters.contains(&to) => {
                return invalid(format!("node {to} is not a voter"));
            }
            Some(to) if is_witness(&to) => {
                return invalid(format!("node {to} is a witness and cannot be leader"));
            }
            _ => {}
        }
        voters.retain(|voter| !is_witness(voter));
        // A restarted node declines while it abstains.
        let deadline = Instant::now() + self.vote_state.abstention + self.lease();
        let is_eligible = |voter: &u64| *voter != local_id && to.is_none_or(|to| to == *voter);
        let candidates: Vec<u64> = voters.into_iter().filter(is_eligible).collect();
        loop {
            let reachable = self.reachable_by_progress(&candidates);
            for voter in &reachable {
                if self
                    .voter_client
                    .would_accept_leadership(*voter, self.lease() / 2)
                    .await
                {
                    return Ok(*voter);
                }
            }
            if Instant::now() >= deadline || !self.is_leader() {
                let reason = match (to, reachable.is_empty()) {
                    (Some(to), true) => format!("node {to} is unreachable"),
                    (Some(to), false) => format!("node {to} cannot accept leadership at present"),
                    (None, true) => "no other voter is reachable".to_string(),
                    (None, false) => "no other voter can accept leadership at present".to_string(),
                };
                return Err(MembershipChangeError::Timeout(reason));
            }
            self.sleep_until(Instant::now() + self.lease() / 16).await?;
        }
    }

    /// The reachable `voters`, most up-to-date first.
    fn reachable_by_progress(&self, voters: &[u64]) -> Vec<u64> {
        let metrics = self.raft.metrics();
        let current: &RaftMetrics<TypeConfig> = &metrics.borrow_watched();
        let lease = self.lease();
        let reachable = voters
            .iter()
            .filter(|id| is_reachable(current, **id, lease));
        let mut reachable: Vec<u64> = reachable.copied().collect();
        reachable
            .sort_by_key(|id| Reverse((matched_log_id(current, *id), last_acked(current, *id))));
        reachable
    }

    /// Whether this node would accept a leadership transfer.
    pub(in crate::raft) fn would_accept_leadership(&self) -> bool {
        let declines = self.vote_state.is_shutting_down.get()
            || self.vote_state.declines_leadership.get()
            || self.vote_state.is_witness;
        self.is_voting() && !declines && self.failure().is_none() && self.can_replicate_to_quorum()
    }

    fn can_replicate_to_quorum(&self) -> bool {
        let voters = self.voter_peers().into_iter().map(|(id, _)| id);
        let cut_off = Vec::from_iter(voters.filter(|id| !self.voter_client.can_replicate_to(*id)));
        cut_off.is_empty() || self.is_quorum(|voter| !cut_off.contains(&voter))
    }

    /// Sets whether this node declines leadership transfers. It still campaigns if there is no leader.
    pub fn set_declines_leadership(&self, declines: bool) {
        self.vote_state.declines_leadership.set(declines);
    }

    #[cfg(feature = "sim")]
    pub fn declines_leadership(&self) -> bool {
        self.vote_state.declines_leadership.get()
    }

    /// Prepares for shutdown: this node declines leadership from now on, and transfers it if it is the leader. It keeps
    /// replicating and voting until it is [stopped](Group::stop). Resolves within [`SHUTDOWN_TRANSFER_TIMEOUT_MS`],
    /// even if the transfer fails.
    pub async fn prepare_shutdown(&self) {
        self.vote_state.is_shutting_down.set(true);
        self.update_candidacy();
        let deadline = Instant::now() + Duration::from_millis(SHUTDOWN_TRANSFER_TIMEOUT_MS);
        // A sole voter, or a leader that has lost its quorum, has no successor.
        while self.is_leader() && !self.is_sole_voter() && self.has_quorum() {
            match Glommio::with_deadline(deadline, self.transfer_leadership(None)).await {
                Ok(Ok(leader)) => {
                    return tracing::info!(
                        "leadership transferred to {} for shutdown",
                        leader.address
                    );
                }
                Ok(Err(MembershipChangeError::Unavailable(Unavailable::Busy(_)))) => {}
                // If a witness has entries that the successor lacks, no node can be elected once this one has stopped.
                Ok(Err(MembershipChangeError::Timeout(reason))) => {
                    tracing::info!("retrying the leadership transfer: {reason}");
                }
                Ok(Err(reason)) => {
                    return tracing::info!("shutting down without a leadership transfer: {reason}");
                }
                Err(_elapsed) => {
                    return tracing::info!("shutting down without a leadership transfer");
                }
            }
            if self
                .sleep_until(Instant::now() + self.lease() / 16)
                .await
                .is_err()
            {
                return;
            }
        }
    }
}
