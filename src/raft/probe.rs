//! Reports a node's promises to the simulator at the moment they are made (feature `sim` only).

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use openraft::EntryPayload;
use openraft::raft::VoteRequest;

use super::types::{self, LogId, Types, Vote};
use super::{codec, epoch_of, group_of};
use crate::rt::sim::{self, Bug};
use crate::storage::log::{Position, Record};

/// A guarantee that the current node is about to give to a peer or client.
#[derive(Debug, Clone, Copy)]
pub enum Promise {
    /// The node has granted this vote, or follows this leader: term and node id.
    Vote((u64, u64)),
    /// The node has the leader's log up to here.
    Replicated(Position),
    /// The log is committed up to here, so clients may be answered.
    Committed(Position),
    /// Reads that arrived when `committed` was committed somewhere may run at `index`.
    ReadIndex { committed: Position, index: u64 },
    /// A shard that has applied the log up to `index` runs a command on `slot`, in the name of `group`.
    Serves { group: u16, slot: u16, index: u64 },
}

/// The contents of a membership entry, by address.
#[derive(Debug)]
pub struct Members {
    /// Two sets in a joint configuration.
    pub voters: Vec<Vec<String>>,
    /// The learners that leave in a split, each with its new group.
    pub leaving: Vec<(String, super::Destination)>,
}

/// A group's id and epoch, which name one log.
pub type Lineage = (u16, u32);

pub fn lineage_of(term: u64) -> Lineage {
    (group_of(term), epoch_of(term))
}

type Observer = Box<dyn Fn(Promise)>;

thread_local! {
    static COMMITTED: RefCell<BTreeMap<Lineage, Position>> = const { RefCell::new(BTreeMap::new()) };
    static NEWEST: Cell<Option<Position>> = const { Cell::new(None) };
    static OBSERVER: RefCell<Option<Observer>> = const { RefCell::new(None) };
}

/// Calls `observer` for every promise in this thread's simulation.
pub fn observe(observer: impl Fn(Promise) + 'static) {
    OBSERVER.set(Some(Box::new(observer)));
}

/// Term and node id of a vote in its stored form.
pub fn decode_vote(stored: &[u8]) -> Option<(u64, u64)> {
    let leader = codec::decode_vote(stored).ok()?.leader_id;
    Some((leader.term, leader.node_id))
}

/// `None` unless `record` is a membership entry.
pub fn decode_members(record: &Record) -> Option<Members> {
    let EntryPayload::Membership(membership) = types::entry(record.clone()).ok()?.payload else {
        return None;
    };
    let address = |id| Some(membership.get_node(id)?.addr.clone());
    let sets = membership.get_joint_config().iter();
    let nodes = membership.nodes();
    let leaving = nodes.filter_map(|(_, node)| Some((node.addr.clone(), node.leaves_for?)));
    Some(Members {
        voters: sets
            .map(|ids| ids.iter().filter_map(address).collect())
            .collect(),
        leaving: leaving.collect(),
    })
}

/// The proposal that the first of `records` completes, given a log from there backward. Empty if it completes none.
pub fn proposal_ending<'r>(mut records: impl Iterator<Item = &'r Record>) -> Vec<u8> {
    let Some(last) = records.next() else {
        return Vec::new();
    };
    let mut parts = match last.kind {
        types::KIND_NORMAL => return last.payload.to_vec(),
        types::KIND_LAST => vec![&last.payload[..]],
        _ => return Vec::new(),
    };
    for record in records {
        parts.insert(0, &record.payload);
        if record.kind == types::KIND_FIRST {
            break;
        }
    }
    parts.concat()
}

/// Runs `round`, which asks the leader of `term` for a read index, and reports its result. Around a split that
/// leader may belong to another group than the node's log or saved vote.
pub async fn read_round(term: u64, round: impl Future<Output = Option<u64>>) -> Option<u64> {
    let committed = COMMITTED.with_borrow(|all| all.get(&lineage_of(term)).copied());
    let index = round.await?;
    if let Some(committed) = committed {
        report(Promise::ReadIndex { committed, index });
    }
    Some(index)
}

pub(crate) fn report(promise: Promise) {
    if let Promise::Committed(last) = promise {
        COMMITTED.with_borrow_mut(|all| {
            let newest = all.entry(lineage_of(last.term)).or_insert(last);
            *newest = last.max(*newest);
        });
    }
    OBSERVER.with_borrow(|observer| observer.as_ref().map(|observer| observer(promise)));
}

/// Reports an ack to the sender of `vote`, for its log up to `last`.
pub(super) fn report_ack(vote: Vote, last: Option<LogId>) {
    report(Promise::Vote((vote.leader_id.term, vote.leader_id.node_id)));
    if let Some(last) = last {
        report(Promise::Replicated(last.into()));
    }
}

/// Whether this is the first append of `records` on any node, and so their leader's.
pub(super) fn is_first_append(records: &[Record]) -> bool {
    let last = records.last().map(|record| record.position);
    NEWEST.replace(NEWEST.get().max(last)) < last
}

/// The request as a voter sees it: with [`Bug::VoteForShorterLog`], from the longest possible log.
pub(super) fn vote_request(mut request: VoteRequest<Types>) -> VoteRequest<Types> {
    if sim::has_bug(Bug::VoteForShorterLog) {
        request.last_log_id = Some(LogId::new(request.vote.leader_id, 0));
    }
    request
}
