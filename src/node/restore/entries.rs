//! Reads the archived entries that hold commands.

use std::ops::Range;

use bytes::Bytes;

use crate::command::mutation::{self, MutationHeader, Trailer};
use crate::command::{cross_group, may_run_scripts};
use crate::data::keyspace::DigestRequest;
use crate::node::order::call_id::CallMarker;
use crate::node::order::entry;
use crate::raft::{Committed, EntryDecoder, group_of};
use crate::storage::archive::{RecordReader, RestorableRange};

pub struct ArchivedEntry {
    pub index: u64,
    pub time_ms: u64,
    pub(super) payload: Bytes,
    /// The commands of each batch.
    pub(super) batches: Vec<Range<usize>>,
    pub(super) digest_request: Option<DigestRequest>,
    /// The confirmed digests of earlier requests.
    pub(super) logged_digests: Range<usize>,
}

impl ArchivedEntry {
    pub(super) fn decode(index: u64, payload: Bytes) -> Result<ArchivedEntry, String> {
        let batches = entry::decode_batches(&payload);
        let mut batches = batches
            .ok_or_else(|| format!("entry {index} has an unknown format: use a later release"))?;
        let digests = batches.pop_if(|(id, _)| id.node == entry::DIGEST_REQUEST_NODE_ID);
        let (request, logged_digests) = digests
            .map_or((entry::NO_DIGEST_REQUEST, 0..0), |(id, bytes)| {
                (id.number, bytes)
            });
        let without_marker = |(_, commands): (_, Range<usize>)| {
            commands.start
                + CallMarker::decode(&payload[commands.clone()]).map_or(0, |(_, length)| length)
                ..commands.end
        };
        Ok(ArchivedEntry {
            index,
            time_ms: entry::time_and_seed(&payload).0,
            batches: batches
                .into_iter()
                .map(without_marker)
                .filter(|commands| !commands.is_empty())
                .collect(),
            digest_request: DigestRequest::from_u64(request)
                .filter(|request| matches!(request, DigestRequest::Sum(_))),
            logged_digests,
            payload,
        })
    }

    /// Whether a script may depend on the replaying node's `rename-command` lines, as before cluster version 4.
    pub(super) fn uses_local_renames(&self) -> bool {
        self.commands().any(|(header, bytes)| {
            (may_run_scripts(header.id) || cross_group::carries_part(header.id))
                && mutation::trailer(bytes, header, Trailer::Renames).is_none()
        })
    }

    /// Each command, encoded as a mutation.
    pub fn commands(&self) -> impl Iterator<Item = (MutationHeader, &[u8])> {
        self.batches.iter().flat_map(|batch| {
            let mut rest = &self.payload[batch.clone()];
            std::iter::from_fn(move || {
                let header = mutation::parse_header(rest)?;
                Some((header, rest.split_off(..header.length)?))
            })
        })
    }
}

/// Yields a group's own entries, without those from before its split.
pub struct EntryReader {
    records: RecordReader,
    decoder: EntryDecoder,
    group: u16,
}

impl EntryReader {
    /// `indexes` must start with a segment or with the range.
    pub fn new(range: &RestorableRange, indexes: Range<u64>) -> EntryReader {
        EntryReader {
            records: range.records(indexes),
            decoder: EntryDecoder::default(),
            group: range.folder.group,
        }
    }

    /// Reads up to the end of `indexes`, from the start of the segment that has their first.
    pub(super) fn around(range: &RestorableRange, indexes: Range<u64>) -> EntryReader {
        let segment = range.segments_with(&indexes).next();
        let start = segment.map_or(indexes.end, |(name, _)| name.start.max(range.indexes.start));
        EntryReader::new(range, start..indexes.end)
    }

    /// Reads the segments that may have entries stamped within `from_ms..=until_ms`.
    pub fn between(range: &RestorableRange, from_ms: u64, until_ms: u64) -> EntryReader {
        let segments = range.segments_between(from_ms, until_ms);
        EntryReader::new(
            range,
            segments
                .first()
                .zip(segments.last())
                .map_or(0..0, |(first, last)| first.start..last.end),
        )
    }

    /// # Errors
    /// A segment is missing or corrupt.
    pub fn next_entry(&mut self) -> Result<Option<ArchivedEntry>, String> {
        while let Some(record) = self.records.next_record()? {
            let position = record.position;
            if let Committed::Payload(payload) = self
                .decoder
                .decode_record(record)
                .map_err(|error| error.to_string())?
                && group_of(position.term) == self.group
            {
                return ArchivedEntry::decode(position.index, payload).map(Some);
            }
        }
        Ok(None)
    }
}
