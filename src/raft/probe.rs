//! Reports a node's votes, acks, commits and read indexes to the simulator as they happen (feature `sim` only).
//! The simulator checks each report against the nodes' disks and the history of the run.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use openraft::EntryPayload;
use openraft::raft::VoteRequest;

use super::types::{self, LogId, TypeConfig, Vote};
use super::{codec, epoch_of, group_of};
use crate::rt::sim::{self, Bug};
use crate::storage::log::{Position, Record};

/// A claim that the current node is about to make to a peer or client, and that must therefore be true.
#[derive(Debug, Clone, Copy)]
pub enum Guarantee {
    /// The node has voted for, or follows, the node with this term and node id, in that order.
    Vote((u64, u64)),
    /// The node has the leader's log up to this position.
    Replicated(Position),
    /// The node, a leader, has synced its log up to this position.
    Synced(Position),
    /// The log is committed up to this position, so clients may get replies.
    Committed(Position),
    /// Linearizable reads may run once the log is applied up to `index`. `committed` is the highest position that any
    /// node of the Raft group had committed when the reads arrived.
    ReadIndex { committed: Position, index: u64 },
    /// A shard (keyspace partition) on a member of the Raft group `group` runs a command on the hash slot `slot`, after
    /// applying the log up to `index`.
    ServesSlot {
        group: u16,
        slot: u16,
        slot_epoch: u32,
        index: u64,
        /// For a write: its position in the log, which unlike `index` is the same on every member.
        write_version: Option<u64>,
    },
}

/// The contents of a membership log entry. Nodes are identified by their addresses.
#[derive(Debug)]
pub struct MembershipEntry {
    /// The set of voters, or two sets in a joint configuration.
    pub voters: Vec<Vec<String>>,
    /// The learners that are being split off into a new Raft group, each with the group that it moves to.
    pub leaving: Vec<(String, super::SplitTarget)>,
}

/// A Raft group's id and epoch, both of which are encoded in its terms. Together they identify one history of the log.
pub type GroupEpoch = (u16, u32);

pub fn group_epoch_of(term: u64) -> GroupEpoch {
    (group_of(term), epoch_of(term))
}

type Observer = Box<dyn Fn(Guarantee)>;

thread_local! {
    static HIGHEST_COMMITTED: RefCell<BTreeMap<GroupEpoch, Position>> = const { RefCell::new(BTreeMap::new()) };
    static HIGHEST_APPENDED: Cell<Option<Position>> = const { Cell::new(None) };
    static OBSERVER: RefCell<Option<Observer>> = const { RefCell::new(None) };
}

/// Calls `observer` for every guarantee reported in this thread's simulation.
pub fn set_observer(observer: impl Fn(Guarantee) + 'static) {
    OBSERVER.set(Some(Box::new(observer)));
}

/// Decodes a serialized vote into its term and node id.
pub fn decode_vote(stored: &[u8]) -> Option<(u64, u64)> {
    let leader = codec::decode_vote(stored).ok()?.leader_id;
    Some((leader.term, leader.node_id))
}

/// Decodes a membership entry. Returns `None` if `record` is another kind of entry.
pub fn decode_members(record: &Record) -> Option<MembershipEntry> {
    let EntryPayload::Membership(membership) = types::record_to_entry(record.clone()).ok()?.payload
    else {
        return None;
    };
    let address = |id| Some(membership.get_node(id)?.addr.to_string());
    let sets = membership.get_joint_config().iter();
    let nodes = membership.nodes();
    let leaving = nodes.filter_map(|(_, node)| Some((node.addr.to_string(), node.split_target?)));
    Some(MembershipEntry {
        voters: sets
            .map(|ids| ids.iter().filter_map(address).collect())
            .collect(),
        leaving: leaving.collect(),
    })
}

/// Reassembles the payload of a proposal, which may span several log entries. `records` iterates the log backward,
/// starting at the proposal's last entry. The result is empty if no proposal ends at that entry.
pub fn reassemble_proposal<'r>(mut records: impl Iterator<Item = &'r Record>) -> Vec<u8> {
    let Some(last) = records.next() else {
        return Vec::new();
    };
    let mut parts = match last.kind {
        types::KIND_NORMAL => return last.payload.to_vec(),
        types::KIND_LAST_FRAGMENT => vec![&last.payload[..]],
        _ => return Vec::new(),
    };
    for record in records {
        parts.insert(0, &record.payload);
        if record.kind == types::KIND_FIRST_FRAGMENT {
            break;
        }
    }
    parts.concat()
}

/// Runs `round`, which asks the leader of `term` for a read index, and reports its result. The Raft group is derived
/// from `term`: while a group is being split, that leader may belong to another group than the one that this node's log
/// or saved vote indicates.
pub async fn observe_read_index(
    term: u64,
    round: impl Future<Output = Option<u64>>,
) -> Option<u64> {
    let committed = HIGHEST_COMMITTED.with_borrow(|all| all.get(&group_epoch_of(term)).copied());
    let index = round.await?;
    if let Some(committed) = committed {
        report(Guarantee::ReadIndex { committed, index });
    }
    Some(index)
}

pub(crate) fn report(guarantee: Guarantee) {
    if let Guarantee::Committed(last) = guarantee {
        HIGHEST_COMMITTED.with_borrow_mut(|all| {
            let newest = all.entry(group_epoch_of(last.term)).or_insert(last);
            *newest = last.max(*newest);
        });
    }
    OBSERVER.with_borrow(|observer| observer.as_ref().map(|observer| observer(guarantee)));
}

/// Reports that this node is about to accept the leader or candidate in `vote`, and to acknowledge that leader's log up
/// to `last`, if given.
pub(super) fn report_ack(vote: Vote, last: Option<LogId>) {
    report(Guarantee::Vote((
        vote.leader_id.term,
        vote.leader_id.node_id,
    )));
    if let Some(last) = last {
        report(Guarantee::Replicated(last.into()));
    }
}

/// Whether no node has appended `records` before, which means that the caller is the leader that created them.
pub(super) fn is_first_node_to_append(records: &[Record]) -> bool {
    let last = records.last().map(|record| record.position);
    HIGHEST_APPENDED.replace(HIGHEST_APPENDED.get().max(last)) < last
}

/// If [`Bug::VoteForShorterLog`] is injected, makes the candidate's log look up to date to any voter.
pub(super) fn inject_vote_bug(mut request: VoteRequest<TypeConfig>) -> VoteRequest<TypeConfig> {
    if sim::has_bug(Bug::VoteForShorterLog) {
        request.last_log_id = Some(LogId::new(request.vote.leader_id, 0));
    }
    request
}
