//! How a Raft log records that its group has split in two, and which group a term belongs to.
//!
//! A split begins with the *split entry*: a membership entry that marks some learners as leaving for a new group. The
//! old group continues after it. The new group's log has the same entries up to it, then a *fork entry* that makes
//! those learners its voters.
//!
//! Each group has its own range of terms, above its parent group's. So the term of every Raft message identifies its
//! group, and Raft's term check makes a node that has appended the fork entry ignore the old group.
//!
//! The range also encodes an *epoch*, which distinguishes the histories of one group id. The epoch rises with each
//! attempt at a split and each forced recovery from quorum loss. It is 0 while the cluster version (the feature level
//! that all nodes support) is below 3.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use super::codec;
use super::member::Member;
use super::types::{LeaderId, LogId, Membership, Node, Vote};

/// The size of each group's term range: enough for one election per second for thirty years.
const TERMS_PER_GROUP: u64 = 1_000_000_000;

/// The number of group ids per epoch.
const GROUPS_PER_EPOCH: u64 = 1 << u16::BITS;

/// The highest epoch whose terms fit a `u64`.
pub const EPOCH_MAX: u32 = (u64::MAX / TERMS_PER_GROUP / GROUPS_PER_EPOCH) as u32 - 1;

/// The bit that is set in the leader id of a fork entry, because no real leader writes that entry. It cannot collide
/// with a node id, which uses only 53 bits.
const FORK_BIT: u64 = 1 << 62;

/// The group that `term` belongs to.
pub fn group_of(term: u64) -> u16 {
    (term / TERMS_PER_GROUP % GROUPS_PER_EPOCH) as u16
}

/// The epoch that `term` belongs to.
pub fn epoch_of(term: u64) -> u32 {
    (term / TERMS_PER_GROUP / GROUPS_PER_EPOCH) as u32
}

/// Maps `term` into the range of `group` and `epoch`, keeping its [offset within the range](display_term).
pub fn encode_term(group: u16, epoch: u32, term: u64) -> u64 {
    assert!(epoch <= EPOCH_MAX, "epoch {epoch} is out of range");
    (u64::from(epoch) * GROUPS_PER_EPOCH + u64::from(group)) * TERMS_PER_GROUP + display_term(term)
}

/// The term that is shown to users, without its group and epoch.
pub fn display_term(term: u64) -> u64 {
    term % TERMS_PER_GROUP
}

/// Checks that this node's vote, `local`, may be included in a response to `sender`. A member of a group that this node
/// has left must not see the vote, because it would adopt the term.
///
/// # Errors
/// If `local` belongs to a later group than `sender`.
pub(super) fn check_may_reveal_vote(sender: Vote, local: Vote) -> io::Result<()> {
    match local.leader_id.term / TERMS_PER_GROUP > sender.leader_id.term / TERMS_PER_GROUP {
        true => Err(io::Error::other("this node has left the group in a split")),
        false => Ok(()),
    }
}

/// The new group of a learner that leaves in a split.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SplitTarget {
    pub group: u16,
    /// The new group's epoch. If it is set, the split can still be aborted, and the new group must wait for the old
    /// group's decision. `None` if the split entry alone makes the split final.
    pub epoch: Option<u32>,
}

/// A split entry or a fork entry, as it is passed to the state machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SplitStep {
    /// The new group's id.
    pub group: u16,
    /// See [`SplitTarget::epoch`].
    pub epoch: Option<u32>,
    /// False for the split entry, which both groups apply; true for the fork entry, which only the new one has.
    pub is_fork: bool,
    /// The old group's id.
    pub parent_group: u16,
    pub parent_epoch: u32,
    pub staying_members: Vec<Member>,
    pub leaving_members: Vec<Member>,
}

impl SplitStep {
    /// Interprets the membership entry `id` as a split entry or a fork entry; `None` if it is neither. `before` is the
    /// previous membership with the term of its entry, and `after` is the new membership.
    pub(super) fn from_membership_change(
        before: (u64, &Membership),
        id: LogId,
        after: &Membership,
    ) -> Option<SplitStep> {
        let (term, before) = before;
        let is_fork = is_fork_leader_id(id.leader_id.node_id);
        let marked = match is_fork {
            true => before,
            false if split_target(before).is_none() => after,
            false => return None,
        };
        let members = |leaves: bool| {
            let nodes = marked.nodes();
            let nodes = nodes.filter(|(_, node)| node.split_target.is_some() == leaves);
            nodes.map(|(id, node)| node.to_member(*id)).collect()
        };
        let SplitTarget { group, epoch } = split_target(marked)?;
        Some(SplitStep {
            group,
            epoch,
            parent_epoch: epoch_of(term),
            is_fork,
            parent_group: group_of(term),
            staying_members: members(false),
            leaving_members: members(true),
        })
    }
}

/// Whether a serialized membership has a learner.
pub fn has_learners(stored: &[u8]) -> bool {
    codec::decode_stored_membership(stored)
        .is_ok_and(|stored| stored.membership().non_write_voter_ids().next().is_some())
}

/// Whether a serialized membership marks any nodes as leaving for a new group. A checkpoint must not have such a
/// membership: a node that installed it would never apply the split entry.
pub fn is_splitting(stored: &[u8]) -> bool {
    codec::decode_stored_membership(stored)
        .is_ok_and(|stored| split_target(stored.membership()).is_some())
}

pub(super) fn split_target(membership: &Membership) -> Option<SplitTarget> {
    membership.nodes().find_map(|(_, node)| node.split_target)
}

/// Whether `leader` is the synthetic leader id of a fork entry.
pub(super) fn is_fork_leader_id(leader: u64) -> bool {
    leader & FORK_BIT != 0
}

/// The log id of the fork entry that follows the split entry `split`. Every node derives the same id, which also
/// identifies the split entry.
pub(super) fn fork_entry_id(split: LogId, to: SplitTarget) -> LogId {
    let term = split.leader_id.term;
    let leader = LeaderId {
        term: encode_term(to.group, to.epoch.unwrap_or(epoch_of(term)), term),
        node_id: split.leader_id.node_id | FORK_BIT,
    };
    LogId::new(leader, split.index + 1)
}

/// The new group's first membership: the nodes marked as leaving in `split`, all as voters.
pub(super) fn fork_entry_membership(split: &Membership) -> Option<Membership> {
    let leaving = split
        .nodes()
        .filter(|(_, node)| node.split_target.is_some());
    let nodes: BTreeMap<u64, Node> = leaving
        .map(|(id, node)| (*id, Node::from(&node.to_member(*id))))
        .collect();
    let voters: BTreeSet<u64> = nodes.keys().copied().collect();
    Membership::new(vec![voters], nodes).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn term_encodes_group_and_epoch_in_sort_order() {
        assert_eq!(encode_term(8192, 0, 7), 8_192_000_000_007);
        let named = [(0, 0), (16383, 0), (0, 1), (5, 100), (16383, EPOCH_MAX)];
        let terms = named.map(|(group, epoch)| encode_term(group, epoch, TERMS_PER_GROUP - 1));
        assert!(terms.is_sorted());
        assert_eq!(terms.map(|term| (group_of(term), epoch_of(term))), named);
    }
}
