//! What a linearizable read has to wait for.
//!
//! A read is not stale when this node has applied all that was committed before the read came. The leader
//! knows that index; but it must still be the leader. There are four ways to know that, the cheapest first:
//!
//! 1. The node is the only one of its group: nobody else can lead.
//! 2. By the lease, where the operator allows it: a quorum has promised lately to elect nobody else. Not in
//!    a term in which this node has asked another one to take over: that vote waits for no promise.
//! 3. Some voters say whom they follow ([`follows`](super::follows)).
//! 4. openraft sends a heartbeat to all. Who has answered it is taken from this node's own account
//!    ([`Answered`](crate::raft::peers::Answered)), not from openraft's.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Instant;

use futures::future::{Either, select};
use openraft::ReadPolicy;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::metrics::RaftMetrics;

use crate::error::Unavailable;
use crate::raft::peers::Mark;
use crate::raft::runtime::Glommio;
use crate::raft::types::{self, Types};

use super::{CurrentVote, Group};

impl Group {
    /// The index that has to be applied where a linearizable read is served, on this node or on
    /// any other ([`wait_applied`](Group::wait_applied)): what is read behind it is no older than
    /// what was acknowledged anywhere before this was called. At once for a group of one node, a
    /// round to a quorum otherwise, and one round serves all who wait for it. Still, one call for
    /// many reads costs less than many calls.
    ///
    /// # Errors
    /// [`Unavailable::NotLeader`] where another node leads, [`Unavailable::NoLeader`] where none is
    /// known or no quorum answered within the longest election timeout what was sent to it since
    /// this was called.
    pub async fn read_index(&self) -> Result<u64, Unavailable> {
        self.read_index_for(None).await
    }

    /// [`read_index`](Group::read_index) for reads of another node, which has said whom it follows
    /// when it asked: with its word a group of three needs no round.
    ///
    /// # Errors
    /// As [`read_index`](Group::read_index).
    pub async fn read_index_for(
        &self,
        requester: Option<(u64, CurrentVote)>,
    ) -> Result<u64, Unavailable> {
        match self.single_node_index() {
            Some(index) => Ok(index),
            None => self.read_round(requester).await,
        }
    }

    /// [`read_index`](Group::read_index) without the round, where a quorum has answered recently
    /// enough that no other leader can have been elected since. With the round for the rest of a term
    /// in which this node has asked another one to take over.
    ///
    /// That holds as long as no clock of the cluster runs faster or slower than by
    /// [`CLOCK_DRIFT_PERMILLE`](crate::limits::CLOCK_DRIFT_PERMILLE): for those who trust theirs.
    ///
    /// # Errors
    /// As [`read_index`](Group::read_index); [`Unavailable::NoLeader`] at once where the lease has
    /// run out.
    pub async fn read_lease(&self) -> Result<u64, Unavailable> {
        #[cfg(feature = "sim")]
        if crate::rt::sim::has_bug(crate::rt::sim::Bug::LeaseNeverExpires)
            && self.is_leader()
            && !self.has_quorum()
        {
            return self.applied_index().ok_or(Unavailable::NoLeader);
        }
        match self.single_node_index() {
            Some(index) => Ok(index),
            None if self.started_transfer_this_term() => self.read_round(None).await,
            None if !self.holds_lease() => Err(Unavailable::NoLeader),
            None => self.linearize(ReadPolicy::LeaseRead).await,
        }
    }

    /// The last entry applied here. What is applied has been handed to the applier.
    pub fn applied_index(&self) -> Option<u64> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.last_applied.map(|id| id.index)
    }

    /// Waits until `index` is applied here.
    ///
    /// # Errors
    /// [`Unavailable::Busy`] where it is not by `deadline`; where the group stopped.
    pub async fn wait_applied(&self, index: u64, deadline: Instant) -> Result<(), Unavailable> {
        if self.applied_index() >= Some(index) {
            return Ok(());
        }
        let applied = |current: &RaftMetrics<Types>| {
            let applied = current.last_applied.map(|id| id.index);
            (applied >= Some(index)).then_some(())
        };
        let timed_out = Unavailable::Busy("timed out waiting for this node to catch up");
        self.watch_until(deadline, applied).await?.ok_or(timed_out)
    }

    /// Whether a quorum has promised, to this node, to grant nobody else a vote yet.
    fn holds_lease(&self) -> bool {
        let acks = &self.vote_state.acks;
        self.is_quorum(|voter| self.vote_state.is_promised(acks.last_acked(voter)))
    }

    /// A round to a quorum, held to this node's own account of what was answered: openraft begins
    /// it, and may take it for answered too early (see [`Answered`]). Where it is not mistaken the
    /// answers it heard are in that account when it is done, and nothing is waited for.
    ///
    /// A quorum of which each has obeyed this node since the call had elected nobody else by then.
    ///
    /// [`Answered`]: crate::raft::peers::Answered
    async fn read_round(&self, requester: Option<(u64, CurrentVote)>) -> Result<u64, Unavailable> {
        if let Some(index) = self.quick_round(requester).await {
            return Ok(index);
        }
        let mark = self.vote_state.acks.mark();
        let deadline = Instant::now() + self.lease();
        let index = self.linearize(ReadPolicy::ReadIndex).await?;
        if !self.is_confirmed(mark) {
            let confirmed = Glommio::with_deadline(deadline, self.wait_confirmed(mark));
            confirmed.await.unwrap_or(Err(Unavailable::NoLeader))?;
        }
        Ok(index)
    }

    async fn wait_confirmed(&self, mark: Mark) -> Result<(), Unavailable> {
        let mut updates = self.vote_state.acks.subscribe();
        let mut server = self.raft.server_metrics();
        while !self.is_confirmed(mark) {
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

    /// Whether a quorum has obeyed what was sent behind `mark`.
    fn is_confirmed(&self, mark: Mark) -> bool {
        #[cfg(feature = "sim")]
        if crate::rt::sim::has_bug(crate::rt::sim::Bug::TrustStaleResponses) {
            return true;
        }
        let acks = &self.vote_state.acks;
        self.is_quorum(|voter| acks.has_acked_after(voter, mark))
    }

    /// Whether those voters of whom `counts` holds are a quorum together with this node.
    fn is_quorum(&self, counts: impl Fn(u64) -> bool) -> bool {
        let server = self.raft.server_metrics();
        let server = server.borrow_watched();
        let counts = |voter: &&u64| **voter == server.id || counts(**voter);
        let configs = server.membership_config.get_joint_config();
        let is_quorum =
            |voters: &BTreeSet<u64>| voters.iter().filter(counts).count() > voters.len() / 2;
        !configs.is_empty() && configs.iter().all(is_quorum)
    }

    pub(super) fn started_transfer_this_term(&self) -> bool {
        self.vote_state.transfer_term.get() == self.status().term
    }

    pub(super) async fn linearize(&self, policy: ReadPolicy) -> Result<u64, Unavailable> {
        if self.is_core_stuck() {
            return Err(Unavailable::NoLeader);
        }
        let linearizer = self.raft.get_read_linearizer(policy).await;
        let linearizer = linearizer.map_err(|error| match error {
            RaftError::Fatal(fatal) => self.map_fatal(&fatal),
            RaftError::APIError(LinearizableReadError::ForwardToLeader(forward)) => {
                types::not_leader(&forward)
            }
            RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)) => Unavailable::NoLeader,
        })?;
        Ok(linearizer.read_log_id().index())
    }

    /// The index to read at where nobody else can have acknowledged a write: this node is the only
    /// one of the group, leads, and has applied an entry of its own term, so everything before it.
    fn single_node_index(&self) -> Option<u64> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let is_single_node = metrics.membership_config.nodes().count() == 1
            && metrics.membership_config.voter_ids().eq([metrics.id]);
        let applied = metrics.last_applied?;
        let serves = metrics.running_state.is_ok() && metrics.state.is_leader();
        let in_current_term = applied.leader_id.term == metrics.current_term;
        (is_single_node && serves && in_current_term).then_some(applied.index)
    }

    /// What `ready` makes of the group's standing, as soon as it makes anything of it; `None` where
    /// that is not before `deadline`.
    pub(super) async fn watch_until<T>(
        &self,
        deadline: Instant,
        mut ready: impl FnMut(&RaftMetrics<Types>) -> Option<T>,
    ) -> Result<Option<T>, Unavailable> {
        let mut metrics = self.raft.metrics();
        let watched = async {
            loop {
                if let Some(value) = ready(&metrics.borrow_watched()) {
                    return Ok(value);
                }
                metrics.changed().await?;
            }
        };
        match Glommio::with_deadline(deadline, watched).await {
            Ok(Ok(value)) => Ok(Some(value)),
            Ok(Err::<T, openraft_rt::watch::RecvError>(_stopped)) => Err(self.stop_reason()),
            Err(_elapsed) => Ok(None),
        }
    }

    /// Waits until `deadline`, for who comes back to something: a group that stops is not held for
    /// as long.
    ///
    /// # Errors
    /// Where the group stopped before.
    pub(super) async fn sleep_until(&self, deadline: Instant) -> Result<(), Unavailable> {
        let mut server = self.raft.server_metrics();
        let stopped = async { while server.changed().await.is_ok() {} };
        match Glommio::with_deadline(deadline, stopped).await {
            Ok(()) => Err(self.stop_reason()),
            Err(_elapsed) => Ok(()),
        }
    }
}
