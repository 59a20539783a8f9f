//! The key-value encoding of a checkpoint, which is a full base plus incremental layers.
//!
//! An *entry* is one Redis key with its value. A *record* is the serialized form of an entry or of metadata
//! (`data/value/chunk.rs`). A *row* is one fjall key-value pair, with this key:
//!
//! | key bytes | meaning |
//! |---|---|
//! | 2 | slot, big-endian; [`META_SLOT`] for metadata records; [`REMOVED_SLOT`] for removed keys |
//! | 1 | database |
//! | 1 | row type, which determines the rest of the key |
//! | .. | type 0 (an entry): the entry's *name*, normally its Redis key (see below) |
//! | 8, 4 | type 1 (part of a multi-part record): record number, part number, both big-endian |
//! | 8 | type 2 (a metadata record): record number, big-endian |
//! | 8 | type 3 (a pack of entries): pack number, big-endian |
//!
//! A *removal row* is a tombstone for a deleted entry. Its key is [`REMOVED_SLOT`], the number of the sorted run
//! (`run_writer.rs`) that contains it (2 bytes), then the row key of the removed entry. Several sorted runs may cover
//! the same keys. If a layer has both a removal and an entry for a key, the entry wins.
//!
//! A *pack* is a row that holds the records of several short entries of its slot and database, since the storage
//! engine's cost is per row. Only a base has packs, from cluster version 2 on. A row for the same key in an incremental
//! layer supersedes a packed entry.
//!
//! An entry's name is its Redis key or, if that is too long for a row, a prefix followed by the key's SHA-256. Record
//! numbers are unique within a checkpoint directory.
//!
//! A row's value is a checksum followed by the content. The checksum is the content's XXH3-64, seeded with the hash of
//! the row key. The content is a record or a part of one. If an entry's record is too long for one row, the entry's row
//! holds a zero byte and the record number, and the record is stored in type 1 rows. The first of these rows starts
//! with the record's total length (8 bytes). They are numbered from 0 without gaps, and may have any size.

use std::collections::HashSet;
use std::ops::{AddAssign, Range};

use sha2::{Digest as _, Sha256};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::base::limits::{CHECKPOINT_ROW_BYTES, CHECKPOINT_WHOLE_ENTRY_BYTES_MAX};
use crate::base::slot::{SLOTS, slot_of};
use crate::data::value::chunk::{Record, read_record};
use crate::data::value::{ByteReader, DeserializeError};

use super::large_entry::EntrySplitter;

/// The pseudo-slot of metadata records. Sorts after all real slots.
pub(super) const META_SLOT: u16 = SLOTS as u16;

/// The pseudo-slot of removal rows. Sorts last.
pub(super) const REMOVED_SLOT: u16 = META_SLOT + 1;

/// The number of bytes of a removal row's key that precede the entry's row key.
pub(super) const REMOVAL_ROW_PREFIX_BYTES: usize = 4;

/// The length of the longest Redis key that is stored verbatim in a row key. The storage engine's limit is 65535 bytes.
const VERBATIM_KEY_BYTES_MAX: usize = 60_000;

const ROW_TYPE_ENTRY: u8 = 0;
const ROW_TYPE_RECORD_PART: u8 = 1;
const ROW_TYPE_METADATA: u8 = 2;
const ROW_TYPE_PACK: u8 = 3;

/// The length of the slot and database at the start of a row key.
pub(super) const SLOT_DB_PREFIX_BYTES: usize = 3;

/// The first content byte of a row that points to a multi-part record.
const MULTIPART_REF_TAG: u8 = 0;

pub(super) const CHECKSUM_BYTES: usize = 8;

/// The leading bytes of a row key, before the entry's name or the part number. Prefixes sort in the same order as their
/// rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RowPrefix {
    /// Zero-padded after `length`.
    buffer: [u8; 12],
    length: u8,
}

impl RowPrefix {
    fn new(slot: u16, db: u8, row_type: u8) -> RowPrefix {
        let [high, low] = slot.to_be_bytes();
        let mut buffer = [0; 12];
        buffer[..4].copy_from_slice(&[high, low, db, row_type]);
        RowPrefix { buffer, length: 4 }
    }

    pub fn with_number(mut self, number: u64) -> RowPrefix {
        self.buffer[4..].copy_from_slice(&number.to_be_bytes());
        self.length = 12;
        self
    }

    /// The prefix of an entry's row. The entry's name completes the row key.
    pub fn for_entry(db: u8, key: &[u8]) -> RowPrefix {
        RowPrefix::new(slot_of(key), db, ROW_TYPE_ENTRY)
    }

    /// The prefix of a pack. The pack number completes the row key.
    pub fn for_pack(db: u8, key: &[u8]) -> RowPrefix {
        RowPrefix::new(slot_of(key), db, ROW_TYPE_PACK)
    }

    /// The prefix of the rows of a multi-part record. The part number completes each row key.
    pub fn for_multipart(db: u8, key: &[u8], number: u64) -> RowPrefix {
        RowPrefix::new(slot_of(key), db, ROW_TYPE_RECORD_PART).with_number(number)
    }

    /// The complete row key of a metadata record.
    pub fn for_metadata(db: u8, number: u64) -> RowPrefix {
        RowPrefix::new(META_SLOT, db, ROW_TYPE_METADATA).with_number(number)
    }

    /// The prefix of a removal row. The removed entry's name completes the row key.
    pub fn for_removal(run: u16, db: u8, key: &[u8]) -> RowPrefix {
        let mut buffer = [0; 12];
        buffer[..2].copy_from_slice(&REMOVED_SLOT.to_be_bytes());
        buffer[2..4].copy_from_slice(&run.to_be_bytes());
        buffer[4..8].copy_from_slice(&RowPrefix::for_entry(db, key).buffer[..4]);
        RowPrefix { buffer, length: 8 }
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.buffer[..self.length as usize]
    }
}

/// The keys of the removal rows that sorted run number `run` has in `slots`.
pub(super) fn removal_rows(run: u16, slots: &Range<u16>) -> Range<fjall::UserKey> {
    let row_key = |slot| {
        [REMOVED_SLOT, run, slot]
            .map(u16::to_be_bytes)
            .as_flattened()
            .into()
    };
    row_key(slots.start)..row_key(slots.end)
}

/// The shortened name of an overlong key, or `None` if the key is stored verbatim.
pub(super) fn hashed_name(key: &[u8]) -> Option<Vec<u8>> {
    let front = key
        .get(..VERBATIM_KEY_BYTES_MAX)
        .filter(|_| key.len() > VERBATIM_KEY_BYTES_MAX)?;
    Some([front, Sha256::digest(key).as_slice()].concat())
}

/// Extracts the entry's name from a row key; `None` if the row is not of the entry type.
pub(super) fn entry_name(key: &[u8]) -> Option<&[u8]> {
    key.get(SLOT_DB_PREFIX_BYTES..)?
        .strip_prefix(&[ROW_TYPE_ENTRY])
}

pub(super) fn is_pack(key: &[u8]) -> bool {
    key.get(SLOT_DB_PREFIX_BYTES) == Some(&ROW_TYPE_PACK)
}

/// Whether a record must be split across rows.
pub(super) fn needs_multipart(record: &[u8]) -> bool {
    record.len() > CHECKPOINT_ROW_BYTES
}

/// A layer's row count and the wrapping sum of its row checksums. Detects missing rows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct LayerChecksum {
    pub rows: u64,
    pub sum: u64,
}

impl AddAssign for LayerChecksum {
    fn add_assign(&mut self, other: Self) {
        self.rows += other.rows;
        self.sum = self.sum.wrapping_add(other.sum);
    }
}

/// Encodes rows and accumulates their checksum.
#[derive(Default)]
pub(super) struct RowWriter {
    pub checksum: LayerChecksum,
    /// The total size of the row keys and values emitted so far.
    pub written_bytes: u64,
    key: Vec<u8>,
    value: Vec<u8>,
}

impl RowWriter {
    /// Emits one row, whose key is `prefix` followed by `name`, and whose value is a checksum followed by both slices
    /// of `content`.
    fn emit_row<E>(
        &mut self,
        prefix: &RowPrefix,
        name: &[u8],
        content: [&[u8]; 2],
        emit: &mut impl FnMut(&[u8], &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        self.key.clear();
        self.key.extend_from_slice(prefix.as_bytes());
        self.key.extend_from_slice(name);
        self.value.clear();
        self.value.extend_from_slice(&[0; CHECKSUM_BYTES]);
        content
            .iter()
            .for_each(|part| self.value.extend_from_slice(part));
        let sum = checksum(&self.key, &self.value[CHECKSUM_BYTES..]);
        self.value[..CHECKSUM_BYTES].copy_from_slice(&sum.to_le_bytes());
        self.checksum += LayerChecksum { rows: 1, sum };
        self.written_bytes += (self.key.len() + self.value.len()) as u64;
        emit(&self.key, &self.value)
    }

    /// Emits a single-row record, or a removal row if `record` is empty.
    pub fn emit_record<E>(
        &mut self,
        prefix: &RowPrefix,
        name: &[u8],
        record: &[u8],
        mut emit: impl FnMut(&[u8], &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        self.emit_row(prefix, name, [record, &[]], &mut emit)
    }

    /// Emits an entry row that refers to multi-part record `number`.
    pub fn emit_reference<E>(
        &mut self,
        prefix: &RowPrefix,
        name: &[u8],
        number: u64,
        mut emit: impl FnMut(&[u8], &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        self.emit_row(
            prefix,
            name,
            [&[MULTIPART_REF_TAG], &number.to_le_bytes()],
            &mut emit,
        )
    }

    /// Emits the rows of a multi-part record in order.
    pub fn emit_multipart<E>(
        &mut self,
        prefix: &RowPrefix,
        record: &[u8],
        mut emit: impl FnMut(&[u8], &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let length = (record.len() as u64).to_le_bytes();
        for (part, content) in (0u32..).zip(record.chunks(CHECKPOINT_ROW_BYTES)) {
            let head = if part == 0 { &length[..] } else { &[] };
            self.emit_row(prefix, &part.to_be_bytes(), [head, content], &mut emit)?;
        }
        Ok(())
    }
}

fn checksum(key: &[u8], content: &[u8]) -> u64 {
    xxh3_64_with_seed(content, xxh3_64(key))
}

/// Verifies a row and returns its contribution to the layer's checksum.
///
/// # Errors
/// The row is corrupt.
pub(super) fn verify_row(key: &[u8], value: &[u8]) -> Result<LayerChecksum, DeserializeError> {
    let (sum, content) = value
        .split_first_chunk::<CHECKSUM_BYTES>()
        .ok_or(DeserializeError("too short"))?;
    let sum = u64::from_le_bytes(*sum);
    if checksum(key, content) != sum {
        return Err(DeserializeError("checksum mismatch"));
    }
    Ok(LayerChecksum { rows: 1, sum })
}

/// Reassembles records from verified, sorted rows.
#[derive(Default)]
pub(super) struct RowReader {
    /// The numbers of referenced records whose parts have not been read yet.
    pending_references: HashSet<u64>,
    /// The multi-part record being reassembled.
    partial_record: Option<PartialRecord>,
}

struct PartialRecord {
    record_number: u64,
    next_part: u32,
    total_len: usize,
    /// The bytes so far, until there is a `splitter`.
    bytes: Vec<u8>,
    /// Passes a large record on in parts, once its head is complete.
    splitter: Option<EntrySplitter>,
}

impl PartialRecord {
    /// Adds a row's content, and emits the records that it completes. Returns whether it was the last.
    fn push<'r>(
        &'r mut self,
        mut content: &'r [u8],
        mut emit: impl FnMut(Record<'_>, &[u8]),
    ) -> Result<bool, DeserializeError> {
        if self.total_len <= CHECKPOINT_WHOLE_ENTRY_BYTES_MAX {
            self.bytes.extend_from_slice(content);
            if self.bytes.len() >= self.total_len {
                emit(read_exact_record(&self.bytes)?, &self.bytes);
            }
            return Ok(self.bytes.len() >= self.total_len);
        }
        let mut records = Vec::with_capacity(content.len() + 64);
        let splitter = match &mut self.splitter {
            Some(splitter) => splitter,
            None => {
                self.bytes.extend_from_slice(content);
                let mut reader = ByteReader::new(&self.bytes);
                let splitter =
                    match EntrySplitter::start(self.record_number, &mut reader, &mut records) {
                        Err(DeserializeError::TOO_SHORT) => return Ok(false),
                        splitter => splitter?,
                    };
                content = reader.rest();
                self.splitter.insert(splitter)
            }
        };
        let is_complete = splitter.push(&mut content, &mut records);
        ByteReader::new(content).expect_end()?;
        let mut rest = &records[..];
        while !rest.is_empty() {
            let (record, length) = read_record(rest)?;
            emit(record, &rest[..length]);
            rest = &rest[length..];
        }
        Ok(is_complete)
    }
}

impl RowReader {
    /// Consumes the next row and emits the records that it completes. A large entry is emitted in parts, with its
    /// record number as the value id.
    ///
    /// # Errors
    /// The row is out of sequence or malformed.
    pub fn read(
        &mut self,
        key: &[u8],
        value: &[u8],
        mut emit: impl FnMut(Record<'_>, &[u8]),
    ) -> Result<(), DeserializeError> {
        let content = value.get(CHECKSUM_BYTES..).unwrap_or_default();
        let (head, name) = key
            .split_first_chunk::<4>()
            .ok_or(DeserializeError("key too short"))?;
        if head[3] == ROW_TYPE_RECORD_PART {
            return self.read_part(name, content, emit);
        }
        if head[3] == ROW_TYPE_PACK {
            let mut rest = content;
            while !rest.is_empty() {
                let (record @ Record::Entry(_), length) = read_record(rest)? else {
                    return Err(DeserializeError("a pack with another record than an entry"));
                };
                emit(record, &rest[..length]);
                rest = &rest[length..];
            }
            return Ok(());
        }
        if let Some((&MULTIPART_REF_TAG, number)) = content.split_first() {
            let number = number
                .try_into()
                .map_err(|_| DeserializeError("too short"))?;
            self.pending_references.insert(u64::from_le_bytes(number));
            return Ok(());
        }
        let record = read_exact_record(content)?;
        if let Record::Entry(entry) = &record
            && entry.key != name
            && hashed_name(entry.key).as_deref() != Some(name)
        {
            return Err(DeserializeError("key mismatch"));
        }
        emit(record, content);
        Ok(())
    }

    fn read_part(
        &mut self,
        numbers: &[u8],
        content: &[u8],
        emit: impl FnMut(Record<'_>, &[u8]),
    ) -> Result<(), DeserializeError> {
        let (record_number, part) = numbers
            .split_first_chunk::<8>()
            .ok_or(DeserializeError("key too short"))?;
        let record_number = u64::from_be_bytes(*record_number);
        let part = part
            .try_into()
            .map_err(|_| DeserializeError("key too short"))?;
        let part = u32::from_be_bytes(part);
        let mut content = content;
        if part == 0 {
            // Skip an unreferenced record: a newer row has superseded its entry.
            if !self.pending_references.remove(&record_number) {
                return Ok(());
            }
            self.check_no_partial_record()?;
            let (total_len, rest) = content
                .split_first_chunk::<8>()
                .ok_or(DeserializeError("too short"))?;
            content = rest;
            let total_len = usize::try_from(u64::from_le_bytes(*total_len))
                .map_err(|_| DeserializeError("too long"))?;
            self.partial_record = Some(PartialRecord {
                record_number,
                next_part: 0,
                total_len,
                bytes: Vec::new(),
                splitter: None,
            });
        }
        let Some(parts) = &mut self.partial_record else {
            return Ok(());
        };
        if (parts.record_number, parts.next_part) != (record_number, part) {
            return Err(DeserializeError("the preceding part is missing"));
        }
        parts.next_part += 1;
        if parts.push(content, emit)? {
            self.partial_record = None;
        }
        Ok(())
    }

    fn check_no_partial_record(&self) -> Result<(), DeserializeError> {
        match self.partial_record {
            None => Ok(()),
            Some(_) => Err(DeserializeError("preceding parts are missing")),
        }
    }

    /// Checks for incomplete records after the last row.
    ///
    /// # Errors
    /// Parts of a multi-part record are missing.
    pub fn finish(&self) -> Result<(), DeserializeError> {
        self.check_no_partial_record()?;
        match self.pending_references.is_empty() {
            true => Ok(()),
            false => Err(DeserializeError("a preceding record is missing")),
        }
    }
}

fn read_exact_record(bytes: &[u8]) -> Result<Record<'_>, DeserializeError> {
    match read_record(bytes)? {
        (record, length) if length == bytes.len() => Ok(record),
        _ => Err(DeserializeError("trailing bytes after the record")),
    }
}
