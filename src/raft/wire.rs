//! The wire format of openraft's requests and responses. Integers are little-endian. The messages have no version
//! field; the frame that carries them has one (`network/frame.rs`).
//!
//! ```text
//! log id             term u64 | leader's node id u64 | index u64
//! optional id        is present u8 | log id (only if present)
//! vote               term u64 | node id u64 | is committed u8
//! entry              log id | record kind u8 | needs fsync u8 | payload length u32 | payload, as stored in the log
//!
//! append request     vote | previous entry: optional id | committed entry: optional id | entry count u32 | entries
//!   response         0                                                   success
//!                    1 | optional id                                     success up to this entry
//!                    2                                                   log conflict
//!                    3 | vote                                            the follower has a higher vote
//! vote request       vote | last entry: optional id | is leadership transfer u8
//!   response         vote | granted u8 | last entry: optional id
//! leader query       the sender's vote
//!   response         1 if the receiver still follows the leader of that vote, else 0
//! transfer leader    vote | target node id u64 | last entry: optional id
//!   response         0                                                   accepted
//!                    1 | expected: vote | actual: vote                   the target's vote has changed
//!                    2 | expected: optional id | actual: optional id     the target's log is not flushed far enough
//! checkpoint         vote | last entry: optional id | stored membership (codec.rs)
//!   response         the receiver's vote
//! ```
//!
//! Decoding also validates: entries must be consecutive after the previous log id, and none may be newer than the
//! leader's vote.

use std::io;
use std::time::Duration;

use bytes::{BufMut, Bytes};
use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::storage::SnapshotMeta;

use super::codec::{self, FieldReader};
use super::types::{self, AppendResponse, Entry, LeaderId, LogId, Membership, TypeConfig, Vote};
use crate::storage::log::{Position, Record};

/// A checkpoint's last log id and membership. A checkpoint is what openraft calls a snapshot.
pub(super) type WireCheckpointMeta = SnapshotMeta<LeaderId, Membership>;

fn put_log_id(out: &mut Vec<u8>, id: LogId) {
    out.put_u64_le(id.leader_id.term);
    out.put_u64_le(id.leader_id.node_id);
    out.put_u64_le(id.index);
}

fn put_optional_log_id(out: &mut Vec<u8>, id: Option<LogId>) {
    out.put_u8(id.is_some().into());
    if let Some(id) = id {
        put_log_id(out, id);
    }
}

pub(super) fn put_vote(out: &mut Vec<u8>, vote: &Vote) {
    out.put_u64_le(vote.leader_id.term);
    out.put_u64_le(vote.leader_id.node_id);
    out.put_u8(vote.committed.into());
}

fn read_log_id(fields: &mut FieldReader) -> io::Result<LogId> {
    let leader_id = LeaderId {
        term: fields.u64()?,
        node_id: fields.u64()?,
    };
    Ok(LogId::new(leader_id, fields.u64()?))
}

fn read_optional_log_id(fields: &mut FieldReader) -> io::Result<Option<LogId>> {
    fields.flag()?.then(|| read_log_id(fields)).transpose()
}

fn read_vote(fields: &mut FieldReader) -> io::Result<Vote> {
    let leader_id = LeaderId {
        term: fields.u64()?,
        node_id: fields.u64()?,
    };
    let committed = fields.flag()?;
    Ok(Vote {
        leader_id,
        committed,
    })
}

pub(super) fn put_append_request(out: &mut Vec<u8>, request: &AppendEntriesRequest<TypeConfig>) {
    put_vote(out, &request.vote);
    put_optional_log_id(out, request.prev_log_id);
    put_optional_log_id(out, request.leader_commit);
    out.put_u32_le(request.entries.len() as u32);
    for entry in &request.entries {
        put_log_id(out, entry.log_id);
        let record = types::entry_to_record(entry.clone());
        out.put_u8(record.kind);
        out.put_u8(record.sync.into());
        out.put_u32_le(record.payload.len() as u32);
        out.put_slice(&record.payload);
    }
}

/// The approximate number of bytes that [`put_append_request`] writes for an entry.
pub(super) fn entry_bytes(entry: &Entry) -> usize {
    use openraft::EntryPayload;
    let payload = match &entry.payload {
        EntryPayload::Normal(proposal) => proposal.payload.len(),
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    };
    payload + 30
}

/// Decodes an append request. The entries' payloads are slices of `bytes`, not copies.
///
/// # Errors
/// `InvalidData` if the request is malformed.
pub(super) fn decode_append_request(bytes: &Bytes) -> io::Result<AppendEntriesRequest<TypeConfig>> {
    let mut fields = FieldReader::new(bytes, "append request");
    let vote = read_vote(&mut fields)?;
    let prev_log_id = read_optional_log_id(&mut fields)?;
    let leader_commit = read_optional_log_id(&mut fields)?;
    let count = fields.u32()?;
    let mut entries = Vec::new();
    let mut last = prev_log_id;
    for _ in 0..count {
        let id = read_log_id(&mut fields)?;
        let follows = match last {
            Some(last) => last.index.checked_add(1) == Some(id.index) && last < id,
            None => id.index == 0,
        };
        if !follows || id.leader_id > vote.leader_id {
            return Err(fields.invalid_data_error());
        }
        last = Some(id);
        entries.push(read_entry(&mut fields, bytes, id)?);
    }
    fields.expect_end()?;
    if !vote.committed || prev_log_id.is_some_and(|id| id.leader_id > vote.leader_id) {
        return Err(fields.invalid_data_error());
    }
    Ok(AppendEntriesRequest {
        vote,
        prev_log_id,
        entries,
        leader_commit,
    })
}

fn read_entry(fields: &mut FieldReader, bytes: &Bytes, id: LogId) -> io::Result<Entry> {
    let (kind, sync) = (fields.u8()?, fields.flag()?);
    let length = fields.u32()? as usize;
    let payload = bytes.slice_ref(fields.take(length)?);
    types::record_to_entry(Record {
        position: Position::from(id),
        kind,
        sync,
        payload,
    })
}

pub(super) fn put_append_response(out: &mut Vec<u8>, response: &AppendResponse) {
    match response {
        AppendResponse::Success => out.put_u8(0),
        AppendResponse::PartialSuccess(id) => {
            out.put_u8(1);
            put_optional_log_id(out, *id);
        }
        AppendResponse::Conflict => out.put_u8(2),
        AppendResponse::HigherVote(vote) => {
            out.put_u8(3);
            put_vote(out, vote);
        }
    }
}

/// # Errors
/// `InvalidData` if the response is malformed.
pub(super) fn decode_append_response(bytes: &[u8]) -> io::Result<AppendResponse> {
    let mut fields = FieldReader::new(bytes, "append reply");
    let response = match fields.u8()? {
        0 => AppendResponse::Success,
        1 => AppendResponse::PartialSuccess(read_optional_log_id(&mut fields)?),
        2 => AppendResponse::Conflict,
        3 => AppendResponse::HigherVote(read_vote(&mut fields)?),
        _ => return Err(fields.invalid_data_error()),
    };
    fields.expect_end()?;
    Ok(response)
}

pub(super) fn put_vote_request(out: &mut Vec<u8>, request: &VoteRequest<TypeConfig>) {
    put_vote(out, &request.vote);
    put_optional_log_id(out, request.last_log_id);
    out.put_u8(request.leadership_transfer_from.is_some().into());
}

/// # Errors
/// `InvalidData` if the request is malformed.
pub(super) fn decode_vote_request(bytes: &[u8]) -> io::Result<VoteRequest<TypeConfig>> {
    let mut fields = FieldReader::new(bytes, "vote request");
    let mut request = VoteRequest::new(read_vote(&mut fields)?, read_optional_log_id(&mut fields)?);
    if fields.flag()? {
        // The target of a transfer campaigns only once it has the leader's whole log, which ends with an entry of that
        // leader. A voter that follows another leader keeps its lease.
        request.leadership_transfer_from = request.last_log_id.map(|last| Vote {
            leader_id: last.leader_id,
            committed: true,
        });
    }
    fields.expect_end()?;
    Ok(request)
}

pub(super) fn put_vote_response(out: &mut Vec<u8>, response: &VoteResponse<TypeConfig>) {
    put_vote(out, &response.vote);
    out.put_u8(response.vote_granted.into());
    put_optional_log_id(out, response.last_log_id);
}

/// # Errors
/// `InvalidData` if the response is malformed.
pub(super) fn decode_vote_response(bytes: &[u8]) -> io::Result<VoteResponse<TypeConfig>> {
    let mut fields = FieldReader::new(bytes, "vote reply");
    let (vote, granted) = (read_vote(&mut fields)?, fields.flag()?);
    let response = VoteResponse::new(vote, read_optional_log_id(&mut fields)?, granted);
    fields.expect_end()?;
    Ok(response)
}

/// Decodes the request with which a leader asks a voter to confirm its leadership for a read.
///
/// # Errors
/// `InvalidData` unless the bytes are exactly one vote.
pub(super) fn decode_leader_query(bytes: &[u8]) -> io::Result<Vote> {
    let mut fields = FieldReader::new(bytes, "leader query");
    let vote = read_vote(&mut fields)?;
    fields.expect_end()?;
    Ok(vote)
}

pub(super) fn put_sync_notice(out: &mut Vec<u8>, vote: &Vote, last: LogId) {
    put_vote(out, vote);
    put_log_id(out, last);
}

/// # Errors
/// `InvalidData` if the input is malformed.
pub(super) fn decode_sync_notice(bytes: &[u8]) -> io::Result<(Vote, LogId)> {
    let mut fields = FieldReader::new(bytes, "sync notice");
    let notice = (read_vote(&mut fields)?, read_log_id(&mut fields)?);
    fields.expect_end()?;
    Ok(notice)
}

/// The leader's vote, and the promise's duration in nanoseconds (u64).
pub(super) fn put_promise_request(out: &mut Vec<u8>, vote: &Vote, duration: Duration) {
    put_vote(out, vote);
    out.put_u64_le(duration.as_nanos() as u64);
}

/// # Errors
/// `InvalidData` if the input is malformed.
pub(super) fn decode_promise_request(bytes: &[u8]) -> io::Result<(Vote, Duration)> {
    let mut fields = FieldReader::new(bytes, "promise request");
    let request = (read_vote(&mut fields)?, Duration::from_nanos(fields.u64()?));
    fields.expect_end()?;
    Ok(request)
}

/// # Errors
/// `InvalidData` unless the input is a single 0 or 1.
pub(super) fn decode_bool(bytes: &[u8]) -> io::Result<bool> {
    let mut fields = FieldReader::new(bytes, "boolean reply");
    let value = fields.flag()?;
    fields.expect_end()?;
    Ok(value)
}

pub(super) fn put_transfer_request(out: &mut Vec<u8>, request: &TransferLeaderRequest<TypeConfig>) {
    put_vote(out, request.from_leader());
    out.put_u64_le(*request.to_node_id());
    put_optional_log_id(out, request.last_log_id().copied());
}

/// # Errors
/// `InvalidData` if the request is malformed.
pub(super) fn decode_transfer_request(
    bytes: &[u8],
) -> io::Result<TransferLeaderRequest<TypeConfig>> {
    let mut fields = FieldReader::new(bytes, "transfer request");
    let (from, to) = (read_vote(&mut fields)?, fields.u64()?);
    let request = TransferLeaderRequest::new(from, to, read_optional_log_id(&mut fields)?);
    fields.expect_end()?;
    Ok(request)
}

pub(super) fn put_transfer_response(
    out: &mut Vec<u8>,
    response: &TransferLeaderResponse<TypeConfig>,
) {
    match response {
        Ok(()) => out.put_u8(0),
        Err(TransferLeaderError::VoteChanged { expected, actual }) => {
            out.put_u8(1);
            put_vote(out, expected);
            put_vote(out, actual);
        }
        Err(TransferLeaderError::LogNotFlushed { expected, actual }) => {
            out.put_u8(2);
            put_optional_log_id(out, *expected);
            put_optional_log_id(out, *actual);
        }
    }
}

/// # Errors
/// `InvalidData` if the response is malformed.
pub(super) fn decode_transfer_response(
    bytes: &[u8],
) -> io::Result<TransferLeaderResponse<TypeConfig>> {
    let mut fields = FieldReader::new(bytes, "transfer reply");
    let response = match fields.u8()? {
        0 => Ok(()),
        1 => Err(TransferLeaderError::VoteChanged {
            expected: read_vote(&mut fields)?,
            actual: read_vote(&mut fields)?,
        }),
        2 => Err(TransferLeaderError::LogNotFlushed {
            expected: read_optional_log_id(&mut fields)?,
            actual: read_optional_log_id(&mut fields)?,
        }),
        _ => return Err(fields.invalid_data_error()),
    };
    fields.expect_end()?;
    Ok(response)
}

/// Encodes the announcement that precedes the data of a checkpoint.
pub(super) fn put_checkpoint_announcement(
    out: &mut Vec<u8>,
    vote: &Vote,
    meta: &WireCheckpointMeta,
) {
    put_vote(out, vote);
    put_optional_log_id(out, meta.last_log_id);
    out.put_slice(&codec::encode_stored_membership(&meta.last_membership));
}

/// # Errors
/// `InvalidData` if the announcement is malformed, or the checkpoint is newer than the leader's vote.
pub(super) fn decode_checkpoint_announcement(
    bytes: &[u8],
) -> io::Result<(Vote, WireCheckpointMeta)> {
    let mut fields = FieldReader::new(bytes, "checkpoint announcement");
    let (vote, last_log_id) = (read_vote(&mut fields)?, read_optional_log_id(&mut fields)?);
    // An empty stored membership is valid on disk, but not on the wire.
    let newer = last_log_id.is_some_and(|id| id.leader_id > vote.leader_id);
    if !vote.committed || newer || fields.rest().is_empty() {
        return Err(fields.invalid_data_error());
    }
    let last_membership = codec::decode_stored_membership(fields.rest())?;
    let meta = WireCheckpointMeta {
        last_log_id,
        last_membership,
    };
    Ok((vote, meta))
}

pub(super) fn put_checkpoint_response(out: &mut Vec<u8>, response: &SnapshotResponse<TypeConfig>) {
    put_vote(out, &response.vote);
}

/// # Errors
/// `InvalidData` if the response is malformed.
pub(super) fn decode_checkpoint_response(bytes: &[u8]) -> io::Result<SnapshotResponse<TypeConfig>> {
    let mut fields = FieldReader::new(bytes, "checkpoint reply");
    let response = SnapshotResponse::new(read_vote(&mut fields)?);
    fields.expect_end()?;
    Ok(response)
}

#[cfg(test)]
#[path = "wire_tests.rs"]
mod tests;
