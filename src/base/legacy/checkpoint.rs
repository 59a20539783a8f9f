//! Checkpoints of the legacy release (see the parent module): a manifest, and one layer of key-value rows that hold
//! records in the current chunk format. A row's *form* is its type tag: 0 for a key's entry, 1 for a part of a record
//! that spans several rows, and 2 for a metadata record.
//!
//! ```text
//! manifest    version u8 (1 or 2) | chunk version u8 (1) | generation, term, leader, index, seed (u64 each)
//!             | digest (24 bytes) | total row bytes u64 | received from a peer u8 (only in version 2)
//!             | membership length u32 | stored membership | XXH3-64
//! row key     slot u16 | database u8 | form u8, followed by
//!             form 0: the key; form 1: record number u64, part number u32; form 2: record number u64
//! row value   XXH3-64 of the rest, seeded with the row key's hash | a record, or in form 1 a part of a record
//! ```
//!
//! Row keys are big-endian, everything else little-endian. Part 0 starts with the record's length, u64.

use bytes::Buf;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::raft::convert_stored_membership;

const MULTIPART_ROW_TAG: u8 = 1;

/// A legacy manifest.
pub struct Manifest {
    pub generation: u64,
    pub term: u64,
    pub leader: u64,
    pub index: u64,
    pub seed: u64,
    /// Digest and count of all entries.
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
    /// Bytes that the current record still lacks.
    missing_bytes: u64,
    next_part: u32,
}

impl RowReader {
    /// Appends a row's content to `records`.
    ///
    /// # Errors
    /// If the row is damaged, or a part before it is missing.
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
