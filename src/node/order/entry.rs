//! The payload format of a log entry: a header and a list of batches. A batch is one core's writes from one event loop
//! iteration. Each batch has a header of its own.
//!
//! | bytes | meaning |
//! |---|---|
//! | 1 | the version of this format: 2, or [`legacy::raft::ENTRY_VERSION`] |
//! | 8 | the leader's time in Unix ms |
//! | 8 | the leader's random seed, so that commands are deterministic on all replicas |
//! | 2 | the number of batches |
//! | .. | for each batch: node id (8), batch number (8), length (4), then commands encoded by `command::mutation` |
//!
//! All numbers are little-endian. Node id and batch number identify a batch: the node that accepted it replies to its
//! clients when it applies the batch. Two node ids are reserved. A batch with node id 0 has no commands. Its batch
//! number encodes what the replicas checksum after applying the entry (`DigestRequest`), or is 2^64-1 for nothing. From
//! cluster version 4 on, its bytes are the confirmed digests of earlier requests. A batch with node id 2^64-1
//! holds the leader's internal commands, such as evictions, and gets no replies. An empty batch of any other node is a
//! fence (`forward`). From cluster version 3 on, a batch's commands may start with a marker (`call_id`).

use std::ops::Range;

use bytes::Bytes;

use crate::base::legacy;
use crate::command::group_split::{ACQUIRE_SLOTS_ID, RELEASE_SLOTS_ID};
use crate::command::handover::{AWAIT_SLOTS_ID, FREEZE_SLOTS_ID};
use crate::command::mutation;
use crate::raft::SplitStep;

const VERSION: u8 = 2;

/// The size of the entry header, which precedes the first batch.
const ENTRY_HEADER_BYTES: usize = 19;

/// The size of a batch header, which precedes the batch's commands.
const BATCH_HEADER_BYTES: usize = 20;

/// The size of the headers of a single-batch entry. A batch reserves this space at the start of its buffer, so that it
/// can become an entry without being copied.
pub const RESERVED_HEADER_BYTES: usize = ENTRY_HEADER_BYTES + BATCH_HEADER_BYTES;

/// The reserved node id of a batch that requests a digest, or records confirmed ones.
pub const DIGEST_REQUEST_NODE_ID: u64 = 0;

/// The number of such a batch if it requests nothing.
pub const NO_DIGEST_REQUEST: u64 = u64::MAX;

/// The reserved id of a batch with the leader's internal commands. A batch of evictions comes first in its entry.
pub const LEADER_BATCH_ID: BatchId = BatchId {
    node: u64::MAX,
    number: 0,
};

/// Identifies a batch, in the log and between nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchId {
    pub node: u64,
    /// The batch's sequence number. A node never reuses one, even across restarts.
    pub number: u64,
}

/// Builds a single-batch entry in place. `buffer` must start with [`RESERVED_HEADER_BYTES`] reserved bytes.
pub fn build_single_batch_entry(mut buffer: Vec<u8>, id: BatchId, now_ms: u64, seed: u64) -> Bytes {
    let length = buffer.len() - RESERVED_HEADER_BYTES;
    write_entry_header(&mut buffer, now_ms, seed, 1);
    write_batch_header(&mut buffer[ENTRY_HEADER_BYTES..], id, length);
    Bytes::from(buffer)
}

/// Builds an entry that no leader has proposed, and whose random seed is 0.
pub fn of_internal_commands(commands: &[u8], now_ms: u64) -> Bytes {
    let mut writer = EntryWriter::new(commands.len(), 1);
    writer.push(LEADER_BATCH_ID, commands);
    writer.finish(now_ms, 0)
}

/// What the shards apply for a split entry or a fork entry.
pub fn for_split(split: &SplitStep, now_ms: u64) -> Bytes {
    let (mut command, slot) = (Vec::new(), split.group.to_string());
    let epoch = split.epoch.map(|epoch| epoch.to_string());
    let (id, arguments) = match (&epoch, split.is_fork) {
        (None, false) => (RELEASE_SLOTS_ID, vec![slot.as_bytes()]),
        (None, true) => (ACQUIRE_SLOTS_ID, vec![slot.as_bytes()]),
        (Some(epoch), false) => (FREEZE_SLOTS_ID, vec![slot.as_bytes(), epoch.as_bytes()]),
        (Some(epoch), true) => (AWAIT_SLOTS_ID, vec![slot.as_bytes(), epoch.as_bytes()]),
    };
    mutation::write_slices(&mut command, id, mutation::NO_SINGLE_SLOT, 0, &arguments);
    of_internal_commands(&command, now_ms)
}

/// Collects batches into one entry.
pub struct EntryWriter {
    payload: Vec<u8>,
    batch_count: u16,
}

impl EntryWriter {
    /// Reserves space for `batches` batches with a total of `bytes` bytes of commands.
    pub fn new(bytes: usize, batches: usize) -> Self {
        let mut payload =
            Vec::with_capacity(ENTRY_HEADER_BYTES + batches * BATCH_HEADER_BYTES + bytes);
        payload.resize(ENTRY_HEADER_BYTES, 0);
        EntryWriter {
            payload,
            batch_count: 0,
        }
    }

    pub fn push(&mut self, id: BatchId, commands: &[u8]) {
        let start = self.payload.len();
        self.payload.resize(start + BATCH_HEADER_BYTES, 0);
        write_batch_header(&mut self.payload[start..], id, commands.len());
        self.payload.extend_from_slice(commands);
        self.batch_count += 1;
    }

    pub fn finish(mut self, now_ms: u64, seed: u64) -> Bytes {
        write_entry_header(&mut self.payload, now_ms, seed, self.batch_count);
        Bytes::from(self.payload)
    }
}

fn write_entry_header(payload: &mut [u8], now_ms: u64, seed: u64, batches: u16) {
    payload[0] = VERSION;
    payload[1..9].copy_from_slice(&now_ms.to_le_bytes());
    payload[9..17].copy_from_slice(&seed.to_le_bytes());
    payload[17..19].copy_from_slice(&batches.to_le_bytes());
}

fn write_batch_header(header: &mut [u8], id: BatchId, length: usize) {
    header[..8].copy_from_slice(&id.node.to_le_bytes());
    header[8..16].copy_from_slice(&id.number.to_le_bytes());
    header[16..20].copy_from_slice(&(length as u32).to_le_bytes());
}

/// The leader's time in Unix ms, and the random seed, from an entry's header.
pub fn time_and_seed(payload: &[u8]) -> (u64, u64) {
    (
        read_u64(payload, 1).unwrap_or_default(),
        read_u64(payload, 9).unwrap_or_default(),
    )
}

/// Returns each batch's id and the byte range of its commands, or `None` if `payload` is malformed.
pub fn decode_batches(payload: &[u8]) -> Option<Vec<(BatchId, Range<usize>)>> {
    if *payload.first()? != VERSION && !legacy::raft::is_legacy_entry(payload) {
        return None;
    }
    let count = u16::from_le_bytes([*payload.get(17)?, *payload.get(18)?]);
    let mut offset = ENTRY_HEADER_BYTES;
    let mut batches = Vec::with_capacity(usize::from(count));
    for _ in 0..count {
        let id = BatchId {
            node: read_u64(payload, offset)?,
            number: read_u64(payload, offset + 8)?,
        };
        let length = payload
            .get(offset + 16..offset + BATCH_HEADER_BYTES)?
            .try_into()
            .ok()?;
        let start = offset + BATCH_HEADER_BYTES;
        offset = start + u32::from_le_bytes(length) as usize;
        payload.get(start..offset)?;
        batches.push((id, start..offset));
    }
    Some(batches)
}

fn read_u64(payload: &[u8], offset: usize) -> Option<u64> {
    let bytes = payload.get(offset..offset + 8)?.try_into().ok()?;
    Some(u64::from_le_bytes(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch_id(number: u64) -> BatchId {
        BatchId { node: 7, number }
    }

    #[test]
    fn entry_round_trips() {
        for count in [1, 2, 5] {
            let mut writer = EntryWriter::new(10, count);
            for number in 0..count {
                writer.push(batch_id(number as u64), &vec![number as u8; number]);
            }
            let payload = writer.finish(11, 12);
            assert_eq!(time_and_seed(&payload), (11, 12));
            let read = decode_batches(&payload).unwrap();
            assert_eq!(read.len(), count);
            for (number, (found, range)) in read.into_iter().enumerate() {
                assert_eq!(found, batch_id(number as u64));
                assert_eq!(payload[range], vec![number as u8; number]);
            }
        }
        let mut buffer = vec![0; RESERVED_HEADER_BYTES];
        buffer.extend_from_slice(b"commands");
        let payload = build_single_batch_entry(buffer, batch_id(3), 1, 2);
        let read = decode_batches(&payload).unwrap();
        assert_eq!(
            read,
            [(
                batch_id(3),
                RESERVED_HEADER_BYTES..RESERVED_HEADER_BYTES + 8
            )]
        );
    }

    #[test]
    fn truncated_entry_is_rejected() {
        let mut writer = EntryWriter::new(10, 2);
        writer.push(batch_id(1), b"one");
        writer.push(batch_id(2), b"two");
        let payload = writer.finish(1, 2);
        for length in 0..payload.len() {
            assert!(decode_batches(&payload[..length]).is_none(), "{length}");
        }
    }
}
