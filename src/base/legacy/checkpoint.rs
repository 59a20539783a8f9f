//! Reads the checkpoints of the legacy release `1d47c92` (see the parent module). Such a checkpoint consists of a
//! manifest and one set of key-value rows, without incremental layers. The rows hold *records* (serialized keys or
//! metadata), which are encoded as in the chunks of current checkpoints. Each row has a type tag: 0 for a Redis key
//! with its value, 1 for one part of a record that spans several rows, and 2 for a metadata record.
//!
//! ```text
//! manifest    version u8 (1 or 2) | chunk version u8 (1) | generation, term, leader, index, seed (u64 each)
//!             | digest (24 bytes) | total row bytes u64 | received from a peer u8 (only in version 2)
//!             | membership length u32 | stored membership | XXH3-64
//! row key     slot u16 | database u8 | type tag u8, followed by
//!             tag 0: the Redis key; tag 1: record number u64, part number u32; tag 2: record number u64
//! row value   XXH3-64 of the rest, seeded with the row key's hash | a record, or with tag 1 a part of a record
//! ```
//!
//! Row keys are big-endian, everything else little-endian. Part 0 of a multi-row record starts with the record's total
//! length as a u64.

use bytes::Buf;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::raft::convert_stored_membership;

const MULTIPART_ROW_TAG: u8 = 1;

/// A legacy manifest.
pub struct Manifest {
    /// The checkpoint's sequence number within its data directory.
    pub generation: u64,
    pub term: u64,
    pub leader: u64,
    pub index: u64,
    /// The seed of the keyspace's hash tables.
    pub seed: u64,
    /// The checksum of all keys and values, and the number of keys.
    pub digest: [u8; 24],
    /// Whether the checkpoint came from another node.
    pub is_from_peer: bool,
    /// The membership, converted to the current format.
    pub membership: Vec<u8>,
}

impl Manifest {
    /// Returns `None` unless the bytes are an intact legacy manifest.
    pub fn decode(bytes: &[u8]) -> Option<Manifest> {
        let (content, checksum) = bytes.split_last_chunk()?;
        let (&[version @ (1 | 2), 1], mut rest) = content.split_first_chunk()? else {
            return None;
        };
        if xxh3_64(content) != u64::from_le_bytes(*checksum) {
            return None;
        }
        let [generation, term, leader, index, seed] = [(); 5].map(|()| rest.try_get_u64_le().ok());
        let digest = rest.split_off(..24)?.try_into().ok()?;
        let _row_bytes = rest.try_get_u64_le().ok()?;
        let is_from_peer = version == 2 && rest.try_get_u8().ok()? == 1;
        let length = rest.try_get_u32_le().ok()? as usize;
        Some(Manifest {
            generation: generation?,
            term: term?,
            leader: leader?,
            index: index?,
            seed: seed?,
            digest,
            is_from_peer,
            membership: convert_stored_membership(rest.get(..length)?)?,
        })
    }
}

/// Reassembles records from a checkpoint's rows, which must be given in key order.
#[derive(Default)]
pub struct RowReader {
    /// The number of bytes of the current multi-row record that have not been read yet.
    missing_bytes: u64,
    next_part: u32,
}

impl RowReader {
    /// Appends a row's content to `records`.
    ///
    /// # Errors
    /// Fails if the row is corrupt, or if an earlier part of its record is missing.
    pub fn append_row(
        &mut self,
        key: &[u8],
        mut value: &[u8],
        records: &mut Vec<u8>,
    ) -> Result<(), &'static str> {
        let checksum = value.try_get_u64_le().map_err(|_| "truncated")?;
        if xxh3_64_with_seed(value, xxh3_64(key)) != checksum {
            return Err("checksum mismatch");
        }
        let part = key
            .last_chunk()
            .filter(|_| key.get(3) == Some(&MULTIPART_ROW_TAG));
        let part = part.map(|part| u32::from_be_bytes(*part));
        if part.unwrap_or(0) != self.next_part {
            return Err("a part of a record is missing");
        }
        if let Some(part) = part {
            if part == 0 {
                self.missing_bytes = value.try_get_u64_le().map_err(|_| "truncated")?;
            }
            let missing_bytes = self.missing_bytes.checked_sub(value.len() as u64);
            self.missing_bytes = missing_bytes.ok_or("a record exceeds its length")?;
            self.next_part = if self.is_complete() { 0 } else { part + 1 };
        }
        records.extend_from_slice(value);
        Ok(())
    }

    /// Whether the last row ended a record.
    pub fn is_complete(&self) -> bool {
        self.missing_bytes == 0
    }
}
