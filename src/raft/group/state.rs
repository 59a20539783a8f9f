//! A detailed view of a Raft group's state, for `INFO raft` and other diagnostics.

use std::fmt;

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;

use crate::raft::lineage::{display_term, is_fork_leader_id};
use crate::raft::types::Node;

use super::followers::{last_acked, matched_log_id};
use super::{Group, Member};

/// A member's Raft role.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Receives the log, has no vote.
    Learner,
    Follower,
    Candidate,
    Leader,
    /// Stopped, or failed.
    Down,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Role::Learner => "learner",
            Role::Follower => "follower",
            Role::Candidate => "candidate",
            Role::Leader => "leader",
            Role::Down => "down",
        })
    }
}

/// The state of one group member, as this node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberState {
    pub member: Member,
    pub is_voter: bool,
    /// The new Raft group to which a group split is moving this member, if any.
    pub destination_group: Option<u16>,
    /// The last entry that the member is known to have. Only the leader knows this for other members.
    pub matched_index: Option<u64>,
    /// Milliseconds since the last contact with this member; 0 for the local one. `None` if there has been no contact,
    /// or if neither that member nor this node is the leader.
    pub last_contact_ms: Option<u64>,
    /// Whether the member was in contact within the maximum election timeout.
    pub is_reachable: bool,
}

/// A member's view of its group. An index is `None` where there is no such entry yet; the very
/// first entry has index 0.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupState {
    pub node_id: u64,
    pub role: Role,
    pub term: u64,
    /// How many terms have begun since this member started, which is the number of elections called by any node.
    pub terms_since_start: u64,
    /// The leader, as far as this member knows.
    pub leader: Option<u64>,
    pub last_index: Option<u64>,
    pub committed_index: Option<u64>,
    pub applied_index: Option<u64>,
    /// The last log index that the newest checkpoint covers.
    pub checkpoint_index: Option<u64>,
    /// The last purged entry.
    pub purged_index: Option<u64>,
    pub voters: Vec<Member>,
    pub learners: Vec<Member>,
    /// All voters and learners by id.
    pub members: Vec<MemberState>,
    /// See [`Group::has_quorum`] and [`Group::is_voting`].
    pub has_quorum: bool,
    pub is_voting: bool,
    /// Whether the group is in a joint configuration.
    pub is_joint: bool,
    /// The reason why this member has failed, if it has.
    pub failure: Option<String>,
}

impl Group {
    /// Whether this node is the only member of its group.
    pub fn is_sole_member(&self) -> bool {
        let state = self.state();
        matches!(&state.members[..], [only] if only.member.id == state.node_id)
    }

    /// The log index of the current membership. It changes whenever the membership does.
    pub fn membership_index(&self) -> Option<u64> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics
            .membership_config
            .log_id()
            .as_ref()
            .map(|id| id.index)
    }

    /// Whether this member is a witness, a voter that stores no data; see [`Member::is_witness`].
    pub fn is_witness(&self) -> bool {
        self.vote_state.is_witness
    }

    /// The ids and addresses of the other voters; empty unless this node is a voter.
    pub(in crate::raft) fn voter_peers(&self) -> Vec<(u64, String)> {
        let members = self.current_membership();
        let voters: Vec<u64> = members.voter_ids().collect();
        let local_id = *self.raft.node_id();
        let others = members.nodes().filter(|(id, _)| {
            let is_other = **id != local_id && voters.contains(id);
            is_other && voters.contains(&local_id)
        });
        others
            .map(|(id, node)| (*id, node.addr.to_string()))
            .collect()
    }

    /// The group's current state. Copies the membership, so not for hot paths.
    pub fn state(&self) -> GroupState {
        let failure = self.failure();
        let (has_quorum, is_voting) = (self.has_quorum(), self.is_voting());
        let members = self.member_states();
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let member = |id: u64| {
            let node = membership.get_node(&id);
            node.map_or_else(|| Member::new(id, ""), |node| node.to_member(id))
        };
        let hint = self.leader_hint();
        let term = hint.map_or(metrics.current_term, |hint| hint.term);
        let leader = hint.map(|hint| hint.node_id).or(metrics.current_leader);
        let role = match metrics.state {
            _ if failure.is_some() => Role::Down,
            ServerState::Learner => Role::Learner,
            _ if hint.is_some() => Role::Follower,
            ServerState::Follower => Role::Follower,
            ServerState::Candidate => Role::Candidate,
            ServerState::Leader => Role::Leader,
            ServerState::Shutdown => Role::Down,
        };
        let fast_path = &self.proposals.fast_path;
        let committed_index = metrics.local_committed.map(|id| id.index);
        GroupState {
            node_id: metrics.id,
            role,
            term,
            terms_since_start: display_term(term)
                .saturating_sub(display_term(self.vote_state.term_at_start)),
            leader: leader.filter(|id| !is_fork_leader_id(*id)),
            last_index: metrics.last_log_index.max(fast_path.appended_index()),
            committed_index: committed_index.max(fast_path.applied_index()),
            applied_index: self.applied_index(),
            checkpoint_index: metrics.snapshot.map(|id| id.index),
            purged_index: metrics.purged.map(|id| id.index),
            voters: membership.voter_ids().map(member).collect(),
            learners: membership.non_write_voter_ids().map(member).collect(),
            members,
            has_quorum,
            is_voting,
            is_joint: membership.get_joint_config().len() > 1,
            failure,
        }
    }

    fn member_states(&self) -> Vec<MemberState> {
        let leader_contact_ms = self.last_contact_ms();
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let voters: Vec<u64> = metrics.membership_config.voter_ids().collect();
        let hint = self.leader_hint().map(|hint| hint.node_id);
        let is_leader = metrics.state.is_leader() && hint.is_none();
        let leader = hint.or(metrics.current_leader);
        let appended = self.proposals.fast_path.appended_index();
        let last_index = metrics.last_log_index.max(appended);
        let lease_ms = self.lease().as_millis() as u64;
        let state = |id: u64, node: &Node| {
            let (is_local, leads) = (id == metrics.id, leader == Some(id));
            let last_contact_ms = match is_leader {
                _ if is_local => Some(0),
                true => last_acked(&metrics, id).map(|at| at.elapsed().as_millis() as u64),
                false if leads => leader_contact_ms,
                false => None,
            };
            let matched_index = match is_local {
                true => last_index,
                false => matched_log_id(&metrics, id).map(|at| at.index),
            };
            MemberState {
                member: node.to_member(id),
                is_voter: voters.contains(&id),
                destination_group: node.split_target.map(|to| to.group),
                matched_index,
                last_contact_ms,
                is_reachable: last_contact_ms.is_some_and(|ms| ms < lease_ms),
            }
        };
        let nodes = metrics.membership_config.nodes();
        nodes.map(|(id, node)| state(*id, node)).collect()
    }
}
