//! openraft's type configuration, and conversions between openraft's types and those of the log storage: a log id is
//! stored as a [`Position`], and an entry as a [`Record`].

use std::any::Any;
use std::fmt;
use std::io;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use openraft::entry::RaftEntry;
use openraft::errors::{ClientWriteError, ForwardReason, ForwardToLeader};
use openraft::impls::{BoxedErrorSource, leader_id_adv};
use openraft::raft::responder::Responder;
use openraft::raft::{AppendError, AppendResult, ClientWriteResult};
use openraft::{ChangeMembers, EntryPayload, RaftTypeConfig};

use super::codec;
use super::member::Member;
use super::proposals::Proposals;
use super::runtime::Glommio;
use crate::base::error::Unavailable;
use crate::storage::log::{Position, Record};

pub(super) type LeaderId = leader_id_adv::LeaderId<u64, u64>;
pub(super) type LogId = openraft::LogId<LeaderId>;
pub(super) type Vote = openraft::Vote<LeaderId>;
pub(super) type Payload = EntryPayload<Proposal, Membership>;
pub(super) type Entry = openraft::Entry<LeaderId, Payload>;
pub(super) type Membership = openraft::Membership<u64, Node>;
pub(super) type StoredMembership = openraft::StoredMembership<LeaderId, Membership>;

/// The record kind of a blank (no-op) entry, which a new leader appends first.
pub(super) const KIND_BLANK: u8 = 0;
/// The record kind of an entry that holds an entire proposed payload.
pub(super) const KIND_NORMAL: u8 = 1;
/// The record kind of a membership change.
pub(super) const KIND_MEMBERSHIP: u8 = 2;
/// The record kinds of the first, middle and last fragments of a payload that is too large for one record.
pub(super) const KIND_FIRST_FRAGMENT: u8 = 30;
pub(super) const KIND_MIDDLE_FRAGMENT: u8 = 31;
pub(super) const KIND_LAST_FRAGMENT: u8 = 32;
/// The record kind of a proposal on a witness (a voter that stores no data): the log id without the payload.
pub(super) const KIND_ID_ONLY: u8 = 52;

/// A node's record in a membership: a [`Member`] without the id. A follower's openraft clones its leader's record several
/// times for each append.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Node {
    pub addr: Arc<str>,
    pub zone: Arc<str>,
    pub is_witness: bool,
    /// While the Raft group is being split in two, the new group that this learner moves to; see `group/split.rs`.
    pub split_target: Option<super::lineage::SplitTarget>,
}

impl Node {
    /// Converts this record to a [`Member`] with this `id`.
    pub(super) fn to_member(&self, id: u64) -> Member {
        Member {
            id,
            address: self.addr.to_string(),
            zone: self.zone.to_string(),
            is_witness: self.is_witness,
        }
    }
}

impl From<&Member> for Node {
    fn from(member: &Member) -> Self {
        Node {
            addr: member.address.as_str().into(),
            zone: member.zone.as_str().into(),
            is_witness: member.is_witness,
            split_target: None,
        }
    }
}

/// openraft's type parameters.
///
/// The leader id is the pair of term and node id, so that a log id has the same fields as a [`Position`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TypeConfig;

impl RaftTypeConfig for TypeConfig {
    type D = Proposal;
    type R = ();
    type NodeId = u64;
    type Node = Node;
    type Term = u64;
    type LeaderId = LeaderId;
    type Vote = Vote;
    type Membership = Membership;
    type MembershipEdit = ChangeMembers<u64, Node>;
    type Payload = Payload;
    type Entry = Entry;
    type AsyncRuntime = Glommio;
    type Responder<T: 'static> = ProposalResponder;
    type Batch<T: 'static> = Vec<T>;
    type ErrorSource = BoxedErrorSource;
}

/// A follower's response to an append, as it travels between nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AppendResponse {
    Success,
    /// Only the entries up to this one were accepted.
    PartialSuccess(Option<LogId>),
    /// The follower's log lacks the entry before the request's entries.
    Conflict,
    HigherVote(Vote),
}

impl From<AppendResult<TypeConfig>> for AppendResponse {
    fn from(result: AppendResult<TypeConfig>) -> Self {
        match result {
            Ok(_last) => AppendResponse::Success,
            Err(AppendError::Conflict { .. }) => AppendResponse::Conflict,
            Err(AppendError::HigherVote(vote)) => AppendResponse::HigherVote(vote),
        }
    }
}

/// An opaque payload that is proposed for the log.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Proposal {
    pub payload: Bytes,
    /// Whether the entry must be on disk before this node acknowledges it.
    pub sync: bool,
    pub part: PayloadPart,
}

/// Which part of a payload an entry holds. A payload that is too large for one entry is fragmented into consecutive
/// entries. After a leader change, its last fragments may be missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PayloadPart {
    Whole,
    First,
    Middle,
    Last,
    /// No payload: a witness stores only the log id.
    IdOnly,
}

/// Removes a normal entry's payload, for a witness. Membership entries stay intact.
pub(super) fn strip_payload(entry: &mut Entry) {
    if let EntryPayload::Normal(proposal) = &mut entry.payload {
        proposal.payload = Bytes::new();
        proposal.part = PayloadPart::IdOnly;
    }
}

impl fmt::Debug for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.payload.len())
    }
}

impl From<LogId> for Position {
    fn from(id: LogId) -> Self {
        Position {
            term: id.leader_id.term,
            leader: id.leader_id.node_id,
            index: id.index,
        }
    }
}

impl From<Position> for LogId {
    fn from(position: Position) -> Self {
        let leader_id = LeaderId {
            term: position.term,
            node_id: position.leader,
        };
        LogId::new(leader_id, position.index)
    }
}

/// Whether the entry's payload was stripped, so that only a witness can accept it.
pub(super) fn is_stripped(entry: &Entry) -> bool {
    matches!(&entry.payload, EntryPayload::Normal(proposal) if proposal.part == PayloadPart::IdOnly)
}

/// Converts an entry to a log record. The payload is shared, not copied.
pub(super) fn entry_to_record(entry: Entry) -> Record {
    let (kind, sync, payload) = match entry.payload {
        EntryPayload::Blank => (KIND_BLANK, true, Bytes::new()),
        EntryPayload::Normal(proposal) => {
            let kind = match proposal.part {
                PayloadPart::Whole => KIND_NORMAL,
                PayloadPart::First => KIND_FIRST_FRAGMENT,
                PayloadPart::Middle => KIND_MIDDLE_FRAGMENT,
                PayloadPart::Last => KIND_LAST_FRAGMENT,
                PayloadPart::IdOnly => KIND_ID_ONLY,
            };
            (kind, proposal.sync, proposal.payload)
        }
        EntryPayload::Membership(membership) => {
            (KIND_MEMBERSHIP, true, codec::encode_membership(&membership))
        }
    };
    Record {
        position: entry.log_id.into(),
        kind,
        sync,
        payload,
    }
}

/// Converts a log record to an entry.
///
/// # Errors
/// `InvalidData` if the kind is unknown or the membership is malformed.
pub(super) fn record_to_entry(record: Record) -> io::Result<Entry> {
    let normal = |part| {
        EntryPayload::Normal(Proposal {
            payload: record.payload.clone(),
            sync: record.sync,
            part,
        })
    };
    let payload = match record.kind {
        KIND_BLANK => EntryPayload::Blank,
        KIND_NORMAL => normal(PayloadPart::Whole),
        KIND_FIRST_FRAGMENT => normal(PayloadPart::First),
        KIND_MIDDLE_FRAGMENT => normal(PayloadPart::Middle),
        KIND_LAST_FRAGMENT => normal(PayloadPart::Last),
        KIND_ID_ONLY => normal(PayloadPart::IdOnly),
        KIND_MEMBERSHIP => EntryPayload::Membership(codec::decode_membership(&record.payload)?),
        kind => {
            let text = format!(
                "log record {} is of unknown kind {kind}",
                record.position.index
            );
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
    };
    Ok(Entry::new(record.position.into(), payload))
}

/// Receives the outcome of one proposal from openraft: committed, rejected or unknown.
///
/// Exactly one of two things happens: the proposal's tag is passed to the state machine with the applied entry, or
/// [`Proposals::report_failure`] is called. If the responder is dropped without a result, as when openraft's core task
/// stops, the outcome is unknown.
pub(super) struct ProposalResponder {
    /// The proposer's id for the proposal.
    tag: u64,
    /// Where the outcome is reported. `None` once that is done.
    proposals: Option<Rc<Proposals>>,
}

impl ProposalResponder {
    pub(super) fn new(tag: u64, proposals: Rc<Proposals>) -> Self {
        ProposalResponder {
            tag,
            proposals: Some(proposals),
        }
    }
}

impl<T: 'static> Responder<TypeConfig, T> for ProposalResponder {
    fn on_commit(&mut self, id: LogId) {
        if let Some(proposals) = &self.proposals {
            proposals.record_commit(id.index, self.tag);
        }
    }

    fn on_complete(mut self, result: T) {
        let Some(proposals) = self.proposals.take() else {
            return;
        };
        let result: &dyn Any = &result;
        match result.downcast_ref::<ClientWriteResult<TypeConfig>>() {
            Some(Ok(_applied)) => {}
            Some(Err(error)) => proposals.report_failure(self.tag, classify_write_error(error)),
            None => proposals.report_failure(self.tag, Unavailable::Uncertain),
        }
    }
}

impl Drop for ProposalResponder {
    fn drop(&mut self) {
        if let Some(proposals) = self.proposals.take() {
            proposals.report_failure(self.tag, Unavailable::Uncertain);
        }
    }
}

/// Maps a failed write to an error that tells whether it was definitely rejected or may still be committed.
fn classify_write_error(error: &ClientWriteError<TypeConfig>) -> Unavailable {
    match error {
        // The entry was truncated here, but may survive in a future leader's log.
        ClientWriteError::LogEntryDiscarded(_) => Unavailable::Uncertain,
        ClientWriteError::ForwardToLeader(forward) => not_leader_error(forward),
        ClientWriteError::ChangeMembershipError(_) | ClientWriteError::PreconditionFailed(_) => {
            Unavailable::NoLeader
        }
    }
}

/// The error that redirects to the leader. The target of a leadership transfer does not count as leader yet.
pub(super) fn not_leader_error(forward: &ForwardToLeader<TypeConfig>) -> Unavailable {
    match (&forward.reason, forward.leader_id, &forward.leader_node) {
        (ForwardReason::NotLeader, Some(leader), Some(node)) => Unavailable::NotLeader {
            leader,
            address: node.addr.to_string(),
        },
        _ => Unavailable::NoLeader,
    }
}
