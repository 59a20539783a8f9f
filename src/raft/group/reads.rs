//! The read index for linearizable reads.
//!
//! A read is linearizable once this node has applied everything that was committed before the read arrived. The leader
//! knows that index, but must confirm that it is still the leader. There are four ways to confirm that, cheapest first:
//!
//! 1. The node is the group's only member.
//! 2. The leader holds a read lease ([`read_lease`](super::read_lease)).
//! 3. Enough voters report their vote ([`confirm_leader`](super::confirm_leader)).
//! 4. openraft sends a heartbeat to all members. The acks are counted by this node's
//!    [`AckTracker`](crate::raft::peers::AckTracker), not by openraft.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Instant;

use futures::future::{Either, select};
use openraft::ReadPolicy;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::metrics::RaftMetrics;

use crate::base::error::Unavailable;
use crate::raft::peers::SendWatermark;
use crate::raft::runtime::Glommio;
use crate::raft::types::{self, TypeConfig, Vote};

use super::{CurrentVote, Group};

impl Group {
    /// The index that any node must apply ([`wait_applied`](Group::wait_applied)) before it serves a linearizable read.
    /// It covers every write acknowledged before this call.
    ///
    /// A single-node group returns immediately; others need a round trip to a quorum. Concurrent calls share a round of
    /// heartbeats, but one call for many reads is still cheaper.
    ///
    /// # Errors
    /// [`Unavailable::NotLeader`] if another node leads. [`Unavailable::NoLeader`] if no leader is known, or no quorum
    /// acknowledged a request sent after this call within the maximum election timeout.
    pub async fn read_index(&self) -> Result<u64, Unavailable> {
        self.read_index_for_member(None).await
    }

    /// As [`read_index`](Group::read_index), for another node that sent its vote with the request. In a group of three,
    /// that vote and the leader's are a quorum, so no further round trip is needed.
    ///
    /// # Errors
    /// As [`read_index`](Group::read_index).
    pub async fn read_index_for_member(
        &self,
        requester: Option<(u64, CurrentVote)>,
    ) -> Result<u64, Unavailable> {
        match self.single_node_read_index() {
            Some(index) => Ok(index),
            None => self.quorum_read_index(requester).await,
        }
    }

    /// If this node leads and has committed an entry in its term: its vote, and an index that covers every entry that a
    /// node of that term may have applied. Whether a later term has begun is for the caller to find out.
    pub(super) fn leader_commit_index(&self) -> Option<(Vote, u64)> {
        let (vote, exposed) = (self.voter_client.saved_vote()?, self.read_lease.exposed()?);
        let leads = exposed.leader_id == vote.leader_id
            && vote.leader_id.node_id == self.node_id()
            && self.is_leader()
            && !self.is_blocked_on_disk();
        let applied_index = self.proposals.fast_path.applied_index().unwrap_or(0);
        leads.then_some((vote, exposed.index.max(applied_index)))
    }

    /// This leader's commit index, if a quorum has responded lately. It is no read index, because a successor may have
    /// been elected since.
    pub(super) async fn recent_commit_index(&self) -> Result<u64, Unavailable> {
        let state = &self.vote_state;
        let is_recent = |voter| state.is_recent(state.acks.last_acked_send_time(voter));
        match self.single_node_read_index() {
            Some(index) => Ok(index),
            None if !self.is_quorum(is_recent) => Err(Unavailable::NoLeader),
            None => self.openraft_read_index(ReadPolicy::LeaseRead).await,
        }
    }

    /// The index of the last entry passed to the applier.
    pub fn applied_index(&self) -> Option<u64> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let applied = metrics.last_applied.map(|id| id.index);
        applied.max(self.proposals.fast_path.applied_index())
    }

    /// Waits until `index` is applied here.
    ///
    /// # Errors
    /// [`Unavailable::Busy`] at `deadline`. If the group stops first, the reason why it stopped.
    pub async fn wait_applied(&self, index: u64, deadline: Instant) -> Result<(), Unavailable> {
        if self.applied_index() >= Some(index) {
            return Ok(());
        }
        let applied =
            |_: &RaftMetrics<TypeConfig>| (self.applied_index() >= Some(index)).then_some(());
        let timed_out = Unavailable::Busy("timed out waiting for this node to catch up");
        self.wait_for_metrics(deadline, applied)
            .await?
            .ok_or(timed_out)
    }

    /// Sets whether this node's appends let its followers elect a successor as soon as it fails. All members must
    /// support cluster version 3.
    pub fn set_waives_lease(&self, waives: bool) {
        self.voter_client.set_waives_lease(waives);
    }

    /// Confirms leadership with a quorum. openraft sends the heartbeats, but orders appends by a clock that can pause,
    /// so its result is checked against the [`AckTracker`]. If openraft was right, the acks are already recorded and
    /// the check does not wait.
    ///
    /// If a quorum accepts requests that this leader sent after the call, no other leader was elected before the call.
    ///
    /// [`AckTracker`]: crate::raft::peers::AckTracker
    async fn quorum_read_index(
        &self,
        requester: Option<(u64, CurrentVote)>,
    ) -> Result<u64, Unavailable> {
        if let Some(index) = self.try_fast_read_index(requester).await {
            return Ok(index);
        }
        let mark = self.vote_state.acks.send_watermark();
        let deadline = Instant::now() + self.lease();
        #[cfg(feature = "sim")]
        if crate::rt::sim::has_bug(crate::rt::sim::Bug::TrustStaleResponses)
            && let Some(index) = self.read_index_after_any_ack(deadline).await
        {
            return Ok(index);
        }
        let index = self.openraft_read_index(ReadPolicy::ReadIndex).await?;
        if !self.has_quorum_acked_after_mark(mark) {
            let confirmed = Glommio::with_deadline(deadline, self.wait_for_quorum_ack(mark));
            confirmed.await.unwrap_or(Err(Unavailable::NoLeader))?;
        }
        Ok(index)
    }

    /// The simulator's injected bug: the next ack confirms the read, whenever its append was sent.
    #[cfg(feature = "sim")]
    async fn read_index_after_any_ack(&self, deadline: Instant) -> Option<u64> {
        let committed = self.raft.metrics().borrow_watched().local_committed?;
        (self.is_leader() && committed.leader_id.term == self.leadership().term).then_some(())?;
        let mut updates = self.vote_state.acks.subscribe();
        self.raft.core().trigger().heartbeat().await.ok()?;
        let acked = Glommio::with_deadline(deadline, updates.next()).await;
        acked.is_ok().then_some(committed.index)
    }

    async fn wait_for_quorum_ack(&self, mark: SendWatermark) -> Result<(), Unavailable> {
        let mut updates = self.vote_state.acks.subscribe();
        let mut server = self.raft.server_metrics();
        while !self.has_quorum_acked_after_mark(mark) {
            if !self.is_leader() {
                return Err(Unavailable::NoLeader);
            }
            let (ack, change) = (pin!(updates.next()), pin!(server.changed()));
            if let Either::Right((Err(_stopped), _)) = select(ack, change).await {
                return Err(self.stop_reason());
            }
        }
        Ok(())
    }

    /// Whether a quorum has acknowledged requests sent after `mark`.
    fn has_quorum_acked_after_mark(&self, mark: SendWatermark) -> bool {
        let acks = &self.vote_state.acks;
        self.is_quorum(|voter| acks.has_acked_after(voter, mark))
    }

    /// Whether this node and the voters that satisfy `counts` form a quorum.
    pub(super) fn is_quorum(&self, counts: impl Fn(u64) -> bool) -> bool {
        let server = self.raft.server_metrics();
        let server = server.borrow_watched();
        let counts = |voter: &&u64| **voter == server.id || counts(**voter);
        let configs = server.membership_config.get_joint_config();
        let is_quorum =
            |voters: &BTreeSet<u64>| voters.iter().filter(counts).count() > voters.len() / 2;
        !configs.is_empty() && configs.iter().all(is_quorum)
    }

    pub(super) async fn openraft_read_index(&self, policy: ReadPolicy) -> Result<u64, Unavailable> {
        if self.is_blocked_on_disk() {
            return Err(Unavailable::NoLeader);
        }
        let linearizer = self.raft.core().get_read_linearizer(policy).await;
        let linearizer = linearizer.map_err(|error| match error {
            RaftError::Fatal(fatal) => self.map_fatal(&fatal),
            RaftError::APIError(LinearizableReadError::ForwardToLeader(forward)) => {
                types::not_leader_error(&forward)
            }
            RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)) => Unavailable::NoLeader,
        })?;
        let index = linearizer.read_log_id().index();
        Ok(index.max(self.read_lease.noticed_index()))
    }

    /// The read index if no other node can have acknowledged a write: this node is the only member, is the leader, and
    /// has applied an entry of its current term.
    fn single_node_read_index(&self) -> Option<u64> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let is_single_node = metrics.membership_config.nodes().count() == 1
            && metrics.membership_config.voter_ids().eq([metrics.id]);
        let applied = metrics.last_applied?;
        let serves = metrics.running_state.is_ok() && metrics.state.is_leader();
        let in_current_term = applied.leader_id.term == metrics.current_term;
        self.applied_index()
            .filter(|_| is_single_node && serves && in_current_term)
    }

    /// Waits until `ready` returns a value for the group's metrics. Returns `None` at `deadline`.
    pub(super) async fn wait_for_metrics<T>(
        &self,
        deadline: Instant,
        mut ready: impl FnMut(&RaftMetrics<TypeConfig>) -> Option<T>,
    ) -> Result<Option<T>, Unavailable> {
        let mut metrics = self.raft.metrics();
        let watched = async {
            loop {
                if let Some(value) = ready(&metrics.borrow_watched()) {
                    return Ok(value);
                }
                // The metrics do not change on the fast path.
                self.raft.close_fast_path();
                metrics.changed().await?;
            }
        };
        match Glommio::with_deadline(deadline, watched).await {
            Ok(Ok(value)) => Ok(Some(value)),
            Ok(Err::<T, openraft_rt::watch::RecvError>(_stopped)) => Err(self.stop_reason()),
            Err(_elapsed) => Ok(None),
        }
    }

    /// Sleeps until `deadline`, but wakes early if the group stops, so that the sleeping task does not keep the group
    /// alive.
    ///
    /// # Errors
    /// If the group stopped first.
    pub(super) async fn sleep_until(&self, deadline: Instant) -> Result<(), Unavailable> {
        let server = self.raft.server_metrics();
        match Glommio::with_deadline(deadline, server.wait_for(|_| false)).await {
            Ok(_stopped) => Err(self.stop_reason()),
            Err(_elapsed) => Ok(()),
        }
    }
}
