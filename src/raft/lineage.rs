//! How a log records that its group has split, and which group a term belongs to.
//!
//! A split is a membership entry that marks some learners as leaving for a new group. The old group continues after it.
//! The new group's log has the same entries up to it, then a *fork entry* that makes those learners its voters.
//!
//! Each group has its own range of terms, above that of the group it came from. So every Raft message names its group,
//! and Raft's own rules make a node that has forked ignore the old group.
//!
//! The range also names an *epoch*, which tells apart the histories of one group id. It is higher for each attempt at a
//! split, and after each forced recovery. It is 0 before cluster version 3.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use super::codec;
use super::member::Member;
use super::types::{LeaderId, LogId, Membership, Node, Vote};

/// The size of each group's term range: enough for one election per second for thirty years.
const TERMS_PER_GROUP: u64 = 1_000_000_000;

/// The number of group ids per epoch.
const GROUPS: u64 = 1 << u16::BITS;

/// The highest epoch whose terms fit a `u64`.
pub const EPOCH_MAX: u32 = (u64::MAX / TERMS_PER_GROUP / GROUPS) as u32 - 1;

/// Set in the leader id of a fork entry, which no node has written as a leader. Node ids have 53 bits.
const FORK: u64 = 1 << 62;

/// The group that `term` belongs to.
pub fn group_of(term: u64) -> u16 {
    (term / TERMS_PER_GROUP % GROUPS) as u16
}

/// The epoch that `term` belongs to.
pub fn epoch_of(term: u64) -> u32 {
    (term / TERMS_PER_GROUP / GROUPS) as u32
}

/// Maps `term` into the range of `group` and `epoch`, keeping its [display value](display_term).
pub fn term_in(group: u16, epoch: u32, term: u64) -> u64 {
    assert!(epoch <= EPOCH_MAX, "epoch {epoch} is out of range");
    (u64::from(epoch) * GROUPS + u64::from(group)) * TERMS_PER_GROUP + display_term(term)
}

/// A term as users see it: without its group and epoch.
pub fn display_term(term: u64) -> u64 {
    term % TERMS_PER_GROUP
}

/// Hides this node's vote from a member of the group that it has left, which would adopt the term.
///
/// # Errors
/// If `local` belongs to a later group than `sender`.
pub(super) fn hide_later_group(sender: Vote, local: Vote) -> io::Result<()> {
    match local.leader_id.term / TERMS_PER_GROUP > sender.leader_id.term / TERMS_PER_GROUP {
        true => Err(io::Error::other("this node has left the group in a split")),
        false => Ok(()),
    }
}

/// The new group of a learner that leaves in a split.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Destination {
    pub group: u16,
    /// The new group's epoch, if it has to wait for the old group's decision. `None`: the split entry is final.
    pub epoch: Option<u32>,
}

/// A step of a split, as the state machine applies it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Split {
    /// The new group.
    pub group: u16,
    /// As in [`Destination`].
    pub epoch: Option<u32>,
    /// False for the split entry, which both groups apply; true for the fork entry, which only the new one has.
    pub is_fork: bool,
    /// The old group's id.
    pub parent: u16,
    pub parent_epoch: u32,
    pub staying: Vec<Member>,
    pub leaving: Vec<Member>,
}

impl Split {
    /// The split step that the membership entry `id` represents, if any.
    pub(super) fn of(before: (u64, &Membership), id: LogId, after: &Membership) -> Option<Split> {
        let (term, before) = before;
        let is_fork = is_fork(id.leader_id.node_id);
        let marked = match is_fork {
            true => before,
            false if leaving_group(before).is_none() => after,
            false => return None,
        };
        let members = |leaves: bool| {
            let nodes = marked.nodes();
            let nodes = nodes.filter(|(_, node)| node.leaves_for.is_some() == leaves);
            nodes.map(|(id, node)| node.member(*id)).collect()
        };
        let Destination { group, epoch } = leaving_group(marked)?;
        Some(Split {
            group,
            epoch,
            parent_epoch: epoch_of(term),
            is_fork,
            parent: group_of(term),
            staying: members(false),
            leaving: members(true),
        })
    }
}

/// Whether a stored membership has leaving nodes. A checkpoint must not have such a membership: a node that installed
/// it would never apply the split entry.
pub fn is_splitting(stored: &[u8]) -> bool {
    codec::decode_stored_membership(stored)
        .is_ok_and(|stored| leaving_group(stored.membership()).is_some())
}

pub(super) fn leaving_group(membership: &Membership) -> Option<Destination> {
    membership.nodes().find_map(|(_, node)| node.leaves_for)
}

pub(super) fn is_fork(leader: u64) -> bool {
    leader & FORK != 0
}

/// The id of the fork entry that follows the split entry `split`. It is the same on every node, and names that entry.
pub(super) fn fork_id(split: LogId, to: Destination) -> LogId {
    let term = split.leader_id.term;
    let leader = LeaderId {
        term: term_in(to.group, to.epoch.unwrap_or(epoch_of(term)), term),
        node_id: split.leader_id.node_id | FORK,
    };
    LogId::new(leader, split.index + 1)
}

/// The first membership of the group that nodes of `split` leave for.
pub(super) fn fork_membership(split: &Membership) -> Option<Membership> {
    let leaving = split.nodes().filter(|(_, node)| node.leaves_for.is_some());
    let nodes: BTreeMap<u64, Node> = leaving
        .map(|(id, node)| (*id, Node::from(&node.member(*id))))
        .collect();
    let voters: BTreeSet<u64> = nodes.keys().copied().collect();
    Membership::new(vec![voters], nodes).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_term_names_its_group_and_epoch_and_rises_with_both() {
        assert_eq!(term_in(8192, 0, 7), 8_192_000_000_007);
        let named = [(0, 0), (16383, 0), (0, 1), (5, 100), (16383, EPOCH_MAX)];
        let terms = named.map(|(group, epoch)| term_in(group, epoch, TERMS_PER_GROUP - 1));
        assert!(terms.is_sorted());
        assert_eq!(terms.map(|term| (group_of(term), epoch_of(term))), named);
    }
}
