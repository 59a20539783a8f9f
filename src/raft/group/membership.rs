//! Raft membership changes. Only one runs at a time.
//!
//! Every change is made on the leader, and is committed when it returns `Ok`. A voter joins as a learner, and is
//! demoted before it is removed. An interrupted change may leave the node as a learner; repeating the request completes
//! the change. The next leader completes a leftover joint configuration (see `watch`).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, InitializeError, RaftError};
use openraft::metrics::RaftMetrics;
use openraft::raft::{ClientWriteResponse, Precondition};
use openraft::{ChangeMembers, EntryPayload};

use crate::base::error::{ErrorCode, Unavailable};
use crate::base::limits::{LEARNER_CATCH_UP_MS_MAX, MEMBERSHIP_CHANGE_MS_MAX};
use crate::net::resp::{self, Failure};
use crate::raft::runtime::Glommio;
use crate::raft::types::{self, Membership, Node, StoredMembership, TypeConfig};

use super::vote_state::MembershipChangeGuard;
use super::{Group, Member};

/// Why a change of membership was not made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MembershipChangeError {
    /// The change is invalid in the current state, for the given reason. Nothing was done.
    Invalid(String),
    /// A precondition, which the text describes, was not met in time. The change may be retried.
    Timeout(String),
    /// The change was refused or its outcome is unknown, for the same reasons as a proposal.
    Unavailable(Unavailable),
}

impl fmt::Display for MembershipChangeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Failure::from(self.clone()).fmt(f)
    }
}

impl From<MembershipChangeError> for Failure {
    fn from(error: MembershipChangeError) -> Failure {
        match error {
            MembershipChangeError::Invalid(reason) => {
                resp::Error::new(format!("ERR {reason}")).into()
            }
            MembershipChangeError::Timeout(reason) => ErrorCode::TryAgain.with(reason).into(),
            MembershipChangeError::Unavailable(reason) => reason.into(),
        }
    }
}

/// For a change that needs an internal command. If that fails, the state has changed since the change was checked.
impl From<Failure> for MembershipChangeError {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Command(error) => MembershipChangeError::Timeout(error.0.into_owned()),
            Failure::Unavailable(reason) => reason.into(),
        }
    }
}

impl From<Unavailable> for MembershipChangeError {
    fn from(reason: Unavailable) -> Self {
        MembershipChangeError::Unavailable(reason)
    }
}

pub(super) fn invalid<T>(reason: impl Into<String>) -> Result<T, MembershipChangeError> {
    Err(MembershipChangeError::Invalid(reason.into()))
}

type MembershipChanges = ChangeMembers<u64, Node>;
type WriteError = RaftError<TypeConfig, ClientWriteError<TypeConfig>>;

/// Returns an error message if more than half of `voters` are witnesses (voters that store no data).
pub fn witness_ratio_error(voters: &[Member]) -> Option<String> {
    let witnesses = voters.iter().filter(|voter| voter.is_witness).count();
    let others = voters.len() - witnesses;
    (witnesses > others).then(|| {
        format!(
            "of {} voters, {witnesses} would be witnesses, which store no data",
            voters.len()
        )
    })
}

impl Group {
    /// Bootstraps a group with `voters`, which must include this node. Call it on one node only: the others, started
    /// without initial voters, learn of the group from this one.
    ///
    /// # Errors
    /// [`MembershipChangeError::Invalid`] if this node already belongs to a group, or is not among `voters`.
    pub async fn initialize(&self, voters: &[Member]) -> Result<(), MembershipChangeError> {
        if let Some(reason) = witness_ratio_error(voters) {
            return invalid(reason);
        }
        let nodes = voters.iter().map(|member| (member.id, Node::from(member)));
        let nodes: BTreeMap<u64, Node> = nodes.collect();
        match self.raft.core().initialize(nodes).await {
            Ok(()) => Ok(()),
            Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {
                invalid("this node already belongs to a Raft group")
            }
            Err(RaftError::APIError(InitializeError::NotInMembers(_))) => {
                invalid("this node is not among the initial voters")
            }
            Err(RaftError::APIError(InitializeError::InvalidMembership(error))) => {
                invalid(error.to_string())
            }
            Err(RaftError::Fatal(fatal)) => Err(self.map_fatal(&fatal).into()),
        }
    }

    /// Adds a learner. Does nothing if the node is already a member at that address.
    ///
    /// # Errors
    /// [`MembershipChangeError::Invalid`] if a member has the same id at another address, or another id at this
    /// address.
    pub async fn add_learner(&self, member: Member) -> Result<(), MembershipChangeError> {
        let _guard = self.start_membership_change().await?;
        let members = self.current_membership();
        match members.get_node(&member.id) {
            Some(known) if *known.addr == member.address => {
                return self.wait_membership_committed(&members).await;
            }
            Some(known) => return invalid(format!("node {} is at {}", member.id, known.addr)),
            None => check_address_free(&members, &member)?,
        }
        let node = Node::from(&member);
        self.commit_membership_change(MembershipChanges::AddNodes([(member.id, node)].into()))
            .await
    }

    /// Replaces member `old`, which lost its data, with the learner `member` at the same address. One entry does both,
    /// so the address never looks free to another group.
    ///
    /// # Errors
    /// As [`demote`](Group::demote); [`MembershipChangeError::Invalid`] if a group split is moving `old` to a new Raft
    /// group, which must then do the replacement.
    pub async fn replace_member(
        &self,
        old: u64,
        member: Member,
    ) -> Result<(), MembershipChangeError> {
        let guard = self.start_membership_change().await?;
        let members = self.current_membership();
        check_not_leaving(&members, old)?;
        if let Some(known) = members.get_node(&member.id) {
            return invalid(format!("node {} is at {}", member.id, known.addr));
        }
        if other_member_at_address(&members, &member) != Some(old) {
            return invalid(format!("node {old} is not at {}", member.address));
        }
        self.demote_locked(old, &guard).await?;
        self.commit_membership_change(MembershipChanges::Batch(vec![
            MembershipChanges::RemoveNodes([old].into()),
            MembershipChanges::AddNodes([(member.id, Node::from(&member))].into()),
        ]))
        .await
    }

    /// Makes a learner a voter once it has nearly all of the log. Does nothing to a voter.
    ///
    /// # Errors
    /// [`MembershipChangeError::Timeout`] if it has not caught up within a minute, or the reachable voters would not be
    /// a quorum; [`MembershipChangeError::Invalid`] if it is not a member, or too many voters would be witnesses.
    pub async fn promote(&self, id: u64) -> Result<(), MembershipChangeError> {
        self.promote_with_timeout(id, Duration::from_millis(LEARNER_CATCH_UP_MS_MAX))
            .await
    }

    pub(in crate::raft) async fn promote_with_timeout(
        &self,
        id: u64,
        timeout: Duration,
    ) -> Result<(), MembershipChangeError> {
        self.require_leader()?;
        if self.current_membership().get_node(&id).is_none() {
            return invalid(format!("node {id} is not a member"));
        }
        check_not_leaving(&self.current_membership(), id)?;
        // Other membership changes may run during this wait.
        self.wait_caught_up(id, timeout).await?;
        let _guard = self.start_membership_change().await?;
        let members = self.current_membership();
        if members.voter_ids().any(|voter| voter == id) {
            return self.wait_membership_committed(&members).await;
        }
        check_not_leaving(&members, id)?;
        let voters: BTreeSet<u64> = members.voter_ids().chain([id]).collect();
        check_witness_ratio(&members, &voters)?;
        self.change_voters(&members, voters).await
    }

    /// Demotes a voter to a learner. Does nothing to a learner. The leader transfers leadership instead of demoting
    /// itself.
    ///
    /// # Errors
    /// - [`MembershipChangeError::Invalid`] if it is not a member or is the only voter, or too many remaining voters
    ///   would be witnesses.
    /// - [`MembershipChangeError::Timeout`] if the reachable voters would not be a quorum.
    /// - [`Unavailable::NotLeader`] if it was the leader: retry on the new one.
    pub async fn demote(&self, id: u64) -> Result<(), MembershipChangeError> {
        let guard = self.start_membership_change().await?;
        self.demote_locked(id, &guard).await
    }

    /// Removes a voter or learner. If that is the leader, it transfers leadership first.
    ///
    /// A reachable node learns that it was demoted. An unreachable one cannot disrupt the group when it returns,
    /// because nodes with a live leader or a newer log deny its pre-vote. Its id may rejoin, but only with its old log
    /// and vote.
    ///
    /// # Errors
    /// As [`demote`](Group::demote).
    pub async fn remove(&self, id: u64) -> Result<(), MembershipChangeError> {
        let guard = self.start_membership_change().await?;
        self.demote_locked(id, &guard).await?;
        self.wait_for_demotion_ack(id).await?;
        self.commit_membership_change(MembershipChanges::RemoveNodes([id].into()))
            .await
    }

    /// Updates a member's address and zone, if they changed. If another member was recorded at the new address, it must
    /// have moved too, and the two swap addresses.
    ///
    /// # Errors
    /// [`MembershipChangeError::Invalid`] if it is not a member, or would change between witness and data node.
    pub async fn update_member(&self, member: Member) -> Result<(), MembershipChangeError> {
        let _guard = self.start_membership_change().await?;
        let members = self.current_membership();
        let Some(known) = members.get_node(&member.id) else {
            return invalid(format!("node {} is not a member", member.id));
        };
        let node = Node {
            split_target: known.split_target,
            ..Node::from(&member)
        };
        if *known == node {
            return self.wait_membership_committed(&members).await;
        }
        if known.is_witness != member.is_witness {
            return invalid(format!(
                "node {} cannot change between witness and data node",
                member.id
            ));
        }
        let mut changed = BTreeMap::from([(member.id, node)]);
        let other = other_member_at_address(&members, &member);
        if let Some((id, occupant)) = other.and_then(|id| Some((id, members.get_node(&id)?))) {
            let moved = Node {
                addr: known.addr.clone(),
                ..occupant.clone()
            };
            changed.insert(id, moved);
        }
        self.commit_membership_change(MembershipChanges::SetNodes(changed))
            .await
    }

    /// Takes the membership change lock on the leader, and completes any leftover joint configuration.
    pub(super) async fn start_membership_change(
        &self,
    ) -> Result<MembershipChangeGuard, MembershipChangeError> {
        self.require_leader()?;
        let busy = Unavailable::Busy("another membership change is in progress");
        let guard = self.vote_state.try_lock_membership_change().ok_or(busy)?;
        if self.current_membership().get_joint_config().len() > 1 {
            self.leave_joint_configuration().await?;
        }
        Ok(guard)
    }

    /// Fails unless this node is a running leader.
    fn require_leader(&self) -> Result<(), Unavailable> {
        if self.is_stopping.get() || self.failure().is_some() {
            return Err(self.stop_reason());
        }
        let leads = self.raft.require_leader();
        leads.map_err(|forward| types::not_leader_error(&forward))
    }

    /// Moves from a joint configuration to its new voter set.
    pub(super) async fn leave_joint_configuration(&self) -> Result<(), MembershipChangeError> {
        self.commit_membership_change(MembershipChanges::AddVoterIds(BTreeSet::new()))
            .await
    }

    async fn demote_locked(
        &self,
        id: u64,
        guard: &MembershipChangeGuard,
    ) -> Result<(), MembershipChangeError> {
        let members = self.current_membership();
        if members.get_node(&id).is_none() {
            return invalid(format!("node {id} is not a member"));
        }
        if !members.voter_ids().any(|voter| voter == id) {
            return self.wait_membership_committed(&members).await;
        }
        let rest: BTreeSet<u64> = members.voter_ids().filter(|voter| *voter != id).collect();
        if rest.is_empty() {
            return invalid(format!("node {id} is the only voter"));
        }
        check_witness_ratio(&members, &rest)?;
        if id == *self.raft.node_id() {
            let next = self.transfer_locked(None, guard).await?;
            let (leader, address) = (next.id, next.address);
            return Err(Unavailable::NotLeader { leader, address }.into());
        }
        self.change_voters(&members, rest).await
    }

    pub(super) fn current_membership(&self) -> Arc<StoredMembership> {
        let metrics = self.raft.metrics();
        metrics.borrow_watched().membership_config.clone()
    }

    pub(in crate::raft) fn has_member(&self, id: u64) -> bool {
        self.current_membership()
            .membership()
            .get_node(&id)
            .is_some()
    }

    /// Waits until this node, as leader, has applied every committed entry. Call it before deciding on a membership
    /// change. It needs no valid lease, only a recent quorum, because a deposed leader could not commit that change.
    ///
    /// # Errors
    /// As [`read_index`](Group::read_index) and [`wait_applied`](Group::wait_applied).
    pub async fn wait_committed_applied(&self) -> Result<(), Unavailable> {
        let index = self.recent_commit_index().await?;
        let timeout = Duration::from_millis(MEMBERSHIP_CHANGE_MS_MAX);
        self.wait_applied(index, Instant::now() + timeout).await
    }

    /// Whether this node is in a membership entry that no leader can truncate. With `as_voter`, it must also be a voter
    /// there, or be about to become a voter of a new group in a split.
    pub fn is_committed_member(&self, as_voter: bool) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let members = match metrics.membership_config.log_id() {
            // The bootstrap entry cannot be truncated even if uncommitted: every log of the cluster begins with it.
            Some(log_id) if log_id.index == 0 => &metrics.membership_config,
            _ => &metrics.committed_membership_config,
        };
        members.get_node(&metrics.id).is_some_and(|node| {
            !as_voter
                || node.split_target.is_some()
                || members.voter_ids().any(|id| id == metrics.id)
        })
    }

    /// Waits for the commit of a change that `members` already shows. An earlier attempt may have left that entry
    /// uncommitted.
    async fn wait_membership_committed(
        &self,
        members: &StoredMembership,
    ) -> Result<(), MembershipChangeError> {
        let is_committed = |current: &RaftMetrics<TypeConfig>| {
            (current.committed_membership_config.log_id() == members.log_id()).then_some(())
        };
        let deadline = Instant::now() + self.lease();
        let committed = self.wait_for_metrics(deadline, is_committed).await?;
        committed.ok_or(Unavailable::Uncertain.into())
    }

    /// Replaces the voters of `members`, through a joint configuration. openraft by itself would change one voter in a
    /// single step, which a quorum of the new voters alone can commit.
    async fn change_voters(
        &self,
        members: &StoredMembership,
        voters: BTreeSet<u64>,
    ) -> Result<(), MembershipChangeError> {
        self.require_reachable_quorum(voters.clone()).await?;
        let nodes = members.nodes().map(|(id, node)| (*id, node.clone()));
        let nodes: BTreeMap<u64, Node> = nodes.collect();
        let joint = Membership::new(vec![members.voter_ids().collect(), voters], nodes);
        let joint = joint.or_else(|error| invalid(error.to_string()))?;
        let is_unchanged = Precondition::LastMembershipLogId {
            last_membership_log_id: *members.log_id(),
        };
        let append = async {
            let raft = self.raft.core();
            raft.append_membership(joint, EntryPayload::Blank, [is_unchanged])
                .await
        };
        self.commit_membership_entry(append).await?;
        let left = self.leave_joint_configuration().await;
        left.map_err(|_| Unavailable::Uncertain.into())
    }

    /// Commits a change that takes a single entry.
    pub(super) async fn commit_membership_change(
        &self,
        changes: MembershipChanges,
    ) -> Result<(), MembershipChangeError> {
        let change = async { self.raft.core().change_membership(changes, true).await };
        self.commit_membership_entry(change).await
    }

    /// Runs `request` once this leader has committed an entry of its own. Before that, openraft would reject it.
    async fn commit_membership_entry(
        &self,
        request: impl Future<Output = Result<ClientWriteResponse<TypeConfig>, WriteError>>,
    ) -> Result<(), MembershipChangeError> {
        let deadline = Instant::now() + Duration::from_millis(MEMBERSHIP_CHANGE_MS_MAX);
        let is_established = |current: &RaftMetrics<TypeConfig>| {
            let own = (current.current_term, current.id);
            let author = current.local_committed.map(|id| id.leader_id);
            let has_committed = author.is_some_and(|id| (id.term, id.node_id) == own);
            (has_committed || !current.state.is_leader()).then_some(())
        };
        let established = self.wait_for_metrics(deadline, is_established).await?;
        established.ok_or(Unavailable::NoLeader)?;
        let before = *self.current_membership().log_id();
        let rejection = match Glommio::with_deadline(deadline, request).await {
            Ok(Ok(_committed)) => return Ok(()),
            Ok(Err(RaftError::APIError(error))) => map_write_error(&error),
            Ok(Err(RaftError::Fatal(fatal))) => self.map_fatal(&fatal).into(),
            Err(_elapsed) => Unavailable::Uncertain.into(),
        };
        // The entry may have been logged even though the request failed.
        if *self.current_membership().log_id() == before {
            return Err(rejection);
        }
        Err(Unavailable::Uncertain.into())
    }
}

fn map_write_error(error: &ClientWriteError<TypeConfig>) -> MembershipChangeError {
    match error {
        ClientWriteError::ForwardToLeader(forward) => types::not_leader_error(forward).into(),
        ClientWriteError::LogEntryDiscarded(_) => Unavailable::Uncertain.into(),
        ClientWriteError::ChangeMembershipError(ChangeMembershipError::InProgress(_))
        | ClientWriteError::PreconditionFailed(_) => {
            Unavailable::Busy("another membership change is in progress").into()
        }
        ClientWriteError::ChangeMembershipError(ChangeMembershipError::UncommittedLeaderLog(_)) => {
            Unavailable::NoLeader.into()
        }
        other => MembershipChangeError::Invalid(other.to_string()),
    }
}

fn check_witness_ratio(
    members: &StoredMembership,
    voters: &BTreeSet<u64>,
) -> Result<(), MembershipChangeError> {
    let voters = voters
        .iter()
        .filter_map(|id| Some(members.get_node(id)?.to_member(*id)));
    match witness_ratio_error(&voters.collect::<Vec<_>>()) {
        Some(reason) => invalid(reason),
        None => Ok(()),
    }
}

fn check_not_leaving(members: &StoredMembership, id: u64) -> Result<(), MembershipChangeError> {
    match members.get_node(&id).and_then(|node| node.split_target) {
        Some(to) => invalid(format!("node {id} is leaving for group {}", to.group)),
        None => Ok(()),
    }
}

/// Fails if another member has `member`'s address. Two members at one address would be one node that votes twice.
fn check_address_free(
    members: &StoredMembership,
    member: &Member,
) -> Result<(), MembershipChangeError> {
    match other_member_at_address(members, member) {
        Some(id) => invalid(format!("{} is the address of node {id}", member.address)),
        None => Ok(()),
    }
}

/// The id of any other member recorded at `member`'s address.
fn other_member_at_address(members: &StoredMembership, member: &Member) -> Option<u64> {
    let mut others = members.nodes().filter(|(id, _)| **id != member.id);
    let found = others.find(|(_, node)| *node.addr == member.address);
    found.map(|(id, _)| *id)
}
