//! Chunks: batches of serialized keys. Checkpoints are written and loaded in chunks, and Raft snapshots are sent to
//! followers in chunks.
//!
//! | bytes | meaning |
//! |---|---|
//! | 1 | format version, [`CHUNK_VERSION`] |
//! | .. | records, up to the end of the chunk |
//!
//! Numbers are little-endian. In a record, a *version* is the log position of a write. The record kinds are:
//!
//! | kind | fields after the kind byte |
//! |---|---|
//! | 1 entry (a key) | version u64, db u8, expires_at_ms u64, key length u32, value length u64, key, serialized value |
//! | 2 tombstones | db u8, first hash slot u16, slot count u16, then each slot's last deletion version u64 |
//! | 3 database | db u8, entry count u64, version u64 of the last flush or `SWAPDB` |
//! | 4 catalog | length u32, the serialized replicated state other than keys (`catalog/change.rs`) |
//! | 5 removed key | db u8, key length u32, key |
//! | 6 inherited range | database bit mask u16, first hash slot u16, exclusive end slot u16 |
//! | 7 unconfirmed pop | db u8, id u64, version u64, popped_ms u64, source u8, is_redelivered u8, key length u32, key, length u32, elements |
//! | 8 cancelled pop | id u64, cancelled_ms u64 |
//! | 9 value start | value id u64, then an entry record without its value; a value length of all ones is unknown |
//! | 10 value part | value id u64, part number u32 (big-endian, from 1), length u64, bytes of the serialized value |
//! | 11 value end | value id u64, part count u32 |
//! | 12 patch | an entry record with a patch (`patch.rs`) in place of its value |
//! | 13 deleted keys | db u8, hash slot u16, floor version u64, length u32, then each key's deletion version u64 and hash u32 |
//! | 14 expiring pop | expires_at_ms u64, then an unconfirmed pop's fields |
//!
//! Kinds 9 to 11 stand for one entry with a large value, and may span chunks. Only the archive stores them. A shard
//! writes the parts in any order, among other records (`parts/mod.rs`). A reader of a checkpoint gets them in order,
//! with nothing in between, and with the value's length.
//!
//! Kind 12 occurs only in the pieces of a slot move, from cluster version 4 on. In those pieces the version of an entry
//! is 0, or from cluster version 4 on the key's access clock plus 2^24.
//!
//! Kinds 7 and 8 occur from cluster version 3 on, and 13 and 14 from version 5 on. Every checkpoint has all such
//! records.
//!
//! Kinds 5 and 6 occur only in an incremental checkpoint: they say which keys of the previous checkpoint were deleted,
//! and in which databases and slots its other keys are still valid. They never leave the node, because loading or
//! exporting a checkpoint produces a full snapshot.
//!
//! An entry's digest (checksum) covers `db` and all fields after it. A database record holds one shard's entry count,
//! which readers verify.

use xxhash_rust::xxh3::Xxh3;

use super::field::{ByteReader, DeserializeError, put_field, put_with_length_at};
use super::parts::record::{VALUE_END, VALUE_PART};
use super::{Digest, SampleRound, Value, ValueRef};
use crate::base::limits::DATABASES;

pub use super::parts::record::{put_value_end, put_value_part};

/// The format version of chunks and of the serialized values in them.
pub const CHUNK_VERSION: u8 = 3;

const ENTRY: u8 = 1;
const TOMBSTONES: u8 = 2;
const DATABASE: u8 = 3;
const CATALOG: u8 = 4;
const REMOVED_KEY: u8 = 5;
const INHERITED_RANGE: u8 = 6;
const UNCONFIRMED_POP: u8 = 7;
const CANCELLED_POP: u8 = 8;
const VALUE_START: u8 = 9;
// 10 and 11 are `VALUE_PART` and `VALUE_END`.
const PATCH: u8 = 12;
const EXPIRING_POP: u8 = 14;
const DELETED_KEYS: u8 = 13;

const UNKNOWN_LENGTH: u64 = u64::MAX;

/// The offset in an entry record at which the bytes covered by its digest start, after the kind and the version.
const DIGEST_INPUT_OFFSET: usize = 9;

/// The offset of the key in an entry record.
pub const ENTRY_KEY_OFFSET: usize = DIGEST_INPUT_OFFSET + 1 + 8 + 4 + 8;

/// The offset of the key in a removed-key record.
pub const REMOVED_KEY_OFFSET: usize = 2 + 4;

/// The offsets of the part number and of the bytes in a value-part record.
pub const PART_NUMBER_OFFSET: usize = 1 + 8;
pub const PART_BYTES_OFFSET: usize = PART_NUMBER_OFFSET + 4 + 8;

/// One record of a chunk.
#[derive(Debug, Clone, Copy)]
pub enum Record<'c> {
    Entry(EntryRecord<'c>),
    Tombstones(TombstoneBlock<'c>),
    DeletedKeys(DeletedKeysRecord<'c>),
    /// One shard's key count in database `db`, and the version of the database's last flush or `SWAPDB`.
    Database {
        db: u8,
        entries: u64,
        last_flush_version: u64,
    },
    /// The serialized catalog (the replicated state other than keys), which this module does not parse.
    Catalog(&'c [u8]),
    /// A key deleted since the previous checkpoint. An entry for it in the same checkpoint takes precedence.
    RemovedKey {
        db: u8,
        key: &'c [u8],
    },
    /// The databases and hash slots in which the previous checkpoint's entries are still valid, unless this checkpoint
    /// overwrites or removes them.
    InheritedRange(InheritedRange),
    UnconfirmedPop(PopRecord<'c>),
    CancelledPop(CancelledPop),
    ValueStart(ValueStart<'c>),
    ValuePart(ValuePart<'c>),
    ValueEnd {
        id: u64,
        part_count: u32,
    },
    Patch(EntryHead<'c>, &'c [u8]),
}

/// An entry without its value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EntryHead<'c> {
    pub db: u8,
    pub key: &'c [u8],
    /// The expiry, in Unix ms; 0 = never.
    pub expires_at_ms: u64,
    pub version: u64,
}

/// Announces an entry whose value follows in parts.
#[derive(Debug, Clone, Copy)]
pub struct ValueStart<'c> {
    /// Unique within the checkpoint.
    pub id: u64,
    pub head: EntryHead<'c>,
    /// The length of the serialized value. If it is known, the parts follow in order.
    pub value_len: Option<u64>,
}

#[derive(Debug, Clone, Copy)]
pub struct ValuePart<'c> {
    pub id: u64,
    pub number: u32,
    pub bytes: &'c [u8],
}

/// A pop whose delivery is not confirmed; see `data/keyspace/unconfirmed_pops.rs`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PopRecord<'c> {
    pub info: PopInfo,
    pub key: &'c [u8],
    /// RESP bulk strings, in the order in which they were popped. Each member of a sorted set is followed by its score.
    pub elements: &'c [u8],
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PopInfo {
    /// Chosen by the client's node.
    pub id: u64,
    /// The pop's log position, as a key version.
    pub version: u64,
    /// The timestamp of the pop's log entry.
    pub popped_ms: u64,
    /// The key's expiry before the pop, in Unix ms; 0 = never, and below cluster version 5.
    pub expires_at_ms: u64,
    pub db: u8,
    pub source: PopSource,
    /// The pop ran under `pop-redelivery`, so its elements go back after a timeout.
    pub is_redelivered: bool,
}

/// Where a pop took its elements. The discriminants are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum PopSource {
    ListHead = 0,
    ListTail = 1,
    SortedSet = 2,
}

/// A pop that must not run if it still reaches the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CancelledPop {
    pub id: u64,
    pub cancelled_ms: u64,
}

/// The databases and slots in which an incremental checkpoint inherits entries from the previous one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InheritedRange {
    /// Bit n stands for database n.
    pub database_mask: u16,
    pub slot_first: u16,
    /// The exclusive end of the slot range.
    pub slot_end: u16,
}

const _: () = assert!(DATABASES <= u16::BITS as usize);

/// A serialized key with its value, as of the checkpoint's log position.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EntryRecord<'c> {
    pub db: u8,
    pub key: &'c [u8],
    /// The expiry, in Unix ms; 0 = never.
    pub expires_at_ms: u64,
    pub version: u64,
    /// The serialized value, for [`Value::deserialize`].
    pub value: &'c [u8],
    digest_input: &'c [u8],
}

impl<'c> EntryRecord<'c> {
    pub fn head(&self) -> EntryHead<'c> {
        EntryHead {
            db: self.db,
            key: self.key,
            expires_at_ms: self.expires_at_ms,
            version: self.version,
        }
    }

    /// The entry's contribution to the keyspace's digest. O(length).
    pub fn digest(&self) -> Digest {
        Digest::of_entry(self.digest_input)
    }
}

/// The version of the last key deletion in each of a range of hash slots.
#[derive(Debug, Clone, Copy)]
pub struct TombstoneBlock<'c> {
    pub db: u8,
    slot_first: u16,
    versions: &'c [u8],
}

impl TombstoneBlock<'_> {
    /// (slot, version) of every slot in which a key was deleted.
    pub fn iter(&self) -> impl Iterator<Item = (u16, u64)> {
        let versions = self.versions.as_chunks::<8>().0.iter();
        (self.slot_first..)
            .zip(versions.map(|bytes| u64::from_le_bytes(*bytes)))
            .filter(|&(_, version)| version != 0)
    }
}

/// The keys that were last deleted in one hash slot; see `data/keyspace/deleted_keys.rs`.
#[derive(Debug, Clone, Copy)]
pub struct DeletedKeysRecord<'c> {
    pub db: u8,
    pub slot: u16,
    pub floor: u64,
    keys: &'c [[u8; DELETED_KEY_BYTES]],
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeletedKey {
    pub version: u64,
    pub hash: u32,
}

const DELETED_KEY_BYTES: usize = 8 + 4;

impl DeletedKeysRecord<'_> {
    pub fn keys(&self) -> impl Iterator<Item = DeletedKey> {
        self.keys
            .iter()
            .map(|&[version @ .., a, b, c, d]| DeletedKey {
                version: u64::from_le_bytes(version),
                hash: u32::from_le_bytes([a, b, c, d]),
            })
    }
}

/// Writes the version byte if `chunk` is empty. Call before the first record.
pub fn start_chunk(chunk: &mut Vec<u8>) {
    if chunk.is_empty() {
        chunk.push(CHUNK_VERSION);
    }
}

/// Appends an entry. O(size of the value).
pub fn put_entry(
    out: &mut Vec<u8>,
    db: u8,
    key: &[u8],
    expires_at_ms: u64,
    version: u64,
    value: ValueRef<'_>,
) {
    let head = EntryHead {
        db,
        key,
        expires_at_ms,
        version,
    };
    put_entry_head(out, head, 0);
    let length_offset = out.len() - key.len() - 8;
    put_with_length_at(out, length_offset, |out| value.serialize(out));
}

/// Appends an entry record up to its value.
#[inline]
pub fn put_entry_head(out: &mut Vec<u8>, head: EntryHead<'_>, value_len: u64) {
    out.push(ENTRY);
    out.extend_from_slice(&head.version.to_le_bytes());
    out.push(head.db);
    out.extend_from_slice(&head.expires_at_ms.to_le_bytes());
    out.extend_from_slice(&(head.key.len() as u32).to_le_bytes());
    out.extend_from_slice(&value_len.to_le_bytes());
    out.extend_from_slice(head.key);
}

pub fn put_value_start(out: &mut Vec<u8>, start: ValueStart<'_>) {
    out.push(VALUE_START);
    out.extend_from_slice(&start.id.to_le_bytes());
    put_entry_head(out, start.head, start.value_len.unwrap_or(UNKNOWN_LENGTH));
}

/// Appends a patch with the bytes that `write` appends.
pub fn put_patch(out: &mut Vec<u8>, head: EntryHead<'_>, write: impl FnOnce(&mut Vec<u8>)) {
    out.push(PATCH);
    put_entry_head(out, head, 0);
    put_with_length_at(out, out.len() - head.key.len() - 8, write);
}

/// An entry's contribution to the digest that replicas compare to detect divergence. Only a sample of a large value is
/// hashed; `round` selects which part. `bytes` is scratch space.
pub fn sampled_entry_digest(
    bytes: &mut Vec<u8>,
    db: u8,
    key: &[u8],
    expires_at_ms: u64,
    value: &Value,
    round: SampleRound,
) -> Digest {
    bytes.clear();
    bytes.push(db);
    bytes.extend_from_slice(&expires_at_ms.to_le_bytes());
    bytes.extend_from_slice(&(key.len() as u32).to_le_bytes());
    bytes.extend_from_slice(key);
    value.write_sample(round, bytes);
    Digest::of_entry(bytes)
}

/// Appends the tombstones of the slots from `slot_first` on.
pub fn put_tombstones(out: &mut Vec<u8>, db: u8, slot_first: u16, versions: &[u64]) {
    out.push(TOMBSTONES);
    out.push(db);
    out.extend_from_slice(&slot_first.to_le_bytes());
    out.extend_from_slice(&(versions.len() as u16).to_le_bytes());
    for version in versions {
        out.extend_from_slice(&version.to_le_bytes());
    }
}

pub fn put_deleted_keys(out: &mut Vec<u8>, (db, slot): (u8, u16), floor: u64, keys: &[DeletedKey]) {
    out.extend_from_slice(&[DELETED_KEYS, db]);
    out.extend_from_slice(&slot.to_le_bytes());
    out.extend_from_slice(&floor.to_le_bytes());
    out.extend_from_slice(&((keys.len() * DELETED_KEY_BYTES) as u32).to_le_bytes());
    for key in keys {
        out.extend_from_slice(&key.version.to_le_bytes());
        out.extend_from_slice(&key.hash.to_le_bytes());
    }
}

/// Appends a database record: one shard's key count, and the version of the last flush or `SWAPDB`.
pub fn put_database(out: &mut Vec<u8>, db: u8, entries: u64, last_flush_version: u64) {
    out.push(DATABASE);
    out.push(db);
    out.extend_from_slice(&entries.to_le_bytes());
    out.extend_from_slice(&last_flush_version.to_le_bytes());
}

/// Appends the catalog.
pub fn put_catalog(out: &mut Vec<u8>, catalog: &[u8]) {
    out.push(CATALOG);
    out.extend_from_slice(&(catalog.len() as u32).to_le_bytes());
    out.extend_from_slice(catalog);
}

/// Appends a removed key.
pub fn put_removed_key(out: &mut Vec<u8>, db: u8, key: &[u8]) {
    out.extend_from_slice(&[REMOVED_KEY, db]);
    out.extend_from_slice(&(key.len() as u32).to_le_bytes());
    out.extend_from_slice(key);
}

/// Appends the databases and hash slots whose entries are inherited from the previous checkpoint.
pub fn put_inherited_range(out: &mut Vec<u8>, range: InheritedRange) {
    out.push(INHERITED_RANGE);
    for number in [range.database_mask, range.slot_first, range.slot_end] {
        out.extend_from_slice(&number.to_le_bytes());
    }
}

/// Appends an unconfirmed pop.
pub fn put_unconfirmed_pop(out: &mut Vec<u8>, pop: PopRecord<'_>) {
    let info = pop.info;
    if info.expires_at_ms == 0 {
        out.push(UNCONFIRMED_POP);
    } else {
        out.push(EXPIRING_POP);
        out.extend_from_slice(&info.expires_at_ms.to_le_bytes());
    }
    out.push(info.db);
    for number in [info.id, info.version, info.popped_ms] {
        out.extend_from_slice(&number.to_le_bytes());
    }
    out.extend_from_slice(&[info.source as u8, info.is_redelivered.into()]);
    put_field(pop.key, out);
    put_field(pop.elements, out);
}

/// Appends a cancelled pop.
pub fn put_cancelled_pop(out: &mut Vec<u8>, pop: CancelledPop) {
    out.push(CANCELLED_POP);
    out.extend_from_slice(&pop.id.to_le_bytes());
    out.extend_from_slice(&pop.cancelled_ms.to_le_bytes());
}

/// Computes [`EntryRecord::digest`] from the value's parts, in order.
pub struct EntryHasher(Box<Xxh3>);

impl EntryHasher {
    pub fn new(head: EntryHead<'_>, value_len: u64) -> EntryHasher {
        let (mut hasher, mut bytes) = (Box::new(Xxh3::new()), Vec::new());
        put_entry_head(&mut bytes, head, value_len);
        hasher.update(&bytes[DIGEST_INPUT_OFFSET..]);
        EntryHasher(hasher)
    }

    pub fn update(&mut self, part: &[u8]) {
        self.0.update(part);
    }

    pub fn finish(&self) -> Digest {
        Digest::of_entry_hash(self.0.digest128())
    }
}

/// Reads a chunk record by record.
pub struct ChunkReader<'c>(ByteReader<'c>);

impl<'c> ChunkReader<'c> {
    /// # Errors
    /// The chunk has another format version.
    pub fn new(chunk: &'c [u8]) -> Result<Self, DeserializeError> {
        let mut reader = ByteReader::new(chunk);
        match reader.byte()? {
            CHUNK_VERSION => Ok(ChunkReader(reader)),
            _ => Err(DeserializeError("layout of another version")),
        }
    }

    /// The number of unread bytes.
    pub fn remaining_bytes(&self) -> usize {
        self.0.rest().len()
    }

    /// The next record and its bytes, `None` at the end.
    ///
    /// # Errors
    /// The record is malformed, which makes the rest of the chunk unreadable.
    pub fn next_record(&mut self) -> Result<Option<(Record<'c>, &'c [u8])>, DeserializeError> {
        let bytes = self.0.rest();
        if bytes.is_empty() {
            return Ok(None);
        }
        let (record, length) = read_record(bytes)?;
        self.0.take(length)?;
        Ok(Some((record, &bytes[..length])))
    }
}

/// The record that `bytes` begin with, and its length.
///
/// # Errors
/// The record is malformed or truncated.
pub fn read_record(bytes: &[u8]) -> Result<(Record<'_>, usize), DeserializeError> {
    let mut reader = ByteReader::new(bytes);
    let record = match reader.byte()? {
        ENTRY => {
            reader = ByteReader::new(bytes);
            let (head, value_length) = read_entry_head(&mut reader)?;
            let value = take_long(&mut reader, value_length)?;
            Record::Entry(EntryRecord {
                db: head.db,
                key: head.key,
                expires_at_ms: head.expires_at_ms,
                version: head.version,
                value,
                digest_input: &bytes[DIGEST_INPUT_OFFSET..bytes.len() - reader.rest().len()],
            })
        }
        PATCH => {
            let (head, length) = read_entry_head(&mut reader)?;
            Record::Patch(head, take_long(&mut reader, length)?)
        }
        VALUE_START => {
            let id = reader.u64()?;
            let (head, value_len) = read_entry_head(&mut reader)?;
            Record::ValueStart(ValueStart {
                id,
                head,
                value_len: (value_len != UNKNOWN_LENGTH).then_some(value_len),
            })
        }
        VALUE_PART => {
            let (id, number) = (reader.u64()?, reader.u32()?.swap_bytes());
            let length = reader.u64()?;
            let bytes = take_long(&mut reader, length)?;
            Record::ValuePart(ValuePart { id, number, bytes })
        }
        VALUE_END => Record::ValueEnd {
            id: reader.u64()?,
            part_count: reader.u32()?,
        },
        TOMBSTONES => {
            let db = reader.byte()?;
            let slot_first = reader.u16()?;
            let slots = reader.u16()? as usize;
            if slot_first as usize + slots > crate::base::slot::SLOTS {
                return Err(DeserializeError("slot out of range"));
            }
            let versions = reader.take(slots * 8)?;
            Record::Tombstones(TombstoneBlock {
                db,
                slot_first,
                versions,
            })
        }
        DATABASE => Record::Database {
            db: reader.byte()?,
            entries: reader.u64()?,
            last_flush_version: reader.u64()?,
        },
        CATALOG => Record::Catalog(reader.field()?),
        REMOVED_KEY => Record::RemovedKey {
            db: reader.byte()?,
            key: reader.field()?,
        },
        INHERITED_RANGE => Record::InheritedRange(InheritedRange {
            database_mask: reader.u16()?,
            slot_first: reader.u16()?,
            slot_end: reader.u16()?,
        }),
        DELETED_KEYS => Record::DeletedKeys(read_deleted_keys(&mut reader)?),
        UNCONFIRMED_POP => Record::UnconfirmedPop(read_pop(0, &mut reader)?),
        EXPIRING_POP => Record::UnconfirmedPop(read_pop(reader.u64()?, &mut reader)?),
        CANCELLED_POP => Record::CancelledPop(CancelledPop {
            id: reader.u64()?,
            cancelled_ms: reader.u64()?,
        }),
        _ => return Err(DeserializeError("unknown record type")),
    };
    Ok((record, bytes.len() - reader.rest().len()))
}

/// Reads an entry record up to its value, and returns the value's length too.
///
/// # Errors
/// The record is truncated, or is not an entry.
#[inline]
pub fn read_entry_head<'c>(
    reader: &mut ByteReader<'c>,
) -> Result<(EntryHead<'c>, u64), DeserializeError> {
    if reader.byte()? != ENTRY {
        return Err(DeserializeError("not an entry"));
    }
    let (version, db, expires_at_ms) = (reader.u64()?, reader.byte()?, reader.u64()?);
    let (key_length, value_length) = (reader.u32()? as usize, reader.u64()?);
    let head = EntryHead {
        db,
        key: reader.take(key_length)?,
        expires_at_ms,
        version,
    };
    Ok((head, value_length))
}

#[inline]
fn take_long<'c>(reader: &mut ByteReader<'c>, length: u64) -> Result<&'c [u8], DeserializeError> {
    reader.take(usize::try_from(length).map_err(|_| DeserializeError("too long"))?)
}

fn read_deleted_keys<'c>(
    reader: &mut ByteReader<'c>,
) -> Result<DeletedKeysRecord<'c>, DeserializeError> {
    let (db, slot, floor) = (reader.byte()?, reader.u16()?, reader.u64()?);
    match reader.field()?.as_chunks() {
        (keys, []) if usize::from(slot) < crate::base::slot::SLOTS => Ok(DeletedKeysRecord {
            db,
            slot,
            floor,
            keys,
        }),
        _ => Err(DeserializeError("malformed list of deleted keys")),
    }
}

fn read_pop<'c>(
    expires_at_ms: u64,
    reader: &mut ByteReader<'c>,
) -> Result<PopRecord<'c>, DeserializeError> {
    let info = PopInfo {
        expires_at_ms,
        db: reader.byte()?,
        id: reader.u64()?,
        version: reader.u64()?,
        popped_ms: reader.u64()?,
        source: match reader.byte()? {
            0 => PopSource::ListHead,
            1 => PopSource::ListTail,
            2 => PopSource::SortedSet,
            _ => return Err(DeserializeError("unknown source of a pop")),
        },
        is_redelivered: reader.byte()? != 0,
    };
    Ok(PopRecord {
        info,
        key: reader.field()?,
        elements: reader.field()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::value::Text;

    const SAMPLE_INHERITED_RANGE: InheritedRange = InheritedRange {
        database_mask: 1 << 3,
        slot_first: 7,
        slot_end: 300,
    };

    fn sample_chunk() -> Vec<u8> {
        let mut chunk = Vec::new();
        start_chunk(&mut chunk);
        start_chunk(&mut chunk);
        put_database(&mut chunk, 3, 1, 7);
        let value = Value::String(Text::from_bytes_detect_int(b"value"));
        put_entry(&mut chunk, 3, b"key", 99, 1 << 40, value.view());
        put_tombstones(&mut chunk, 3, 256, &[0, 5, 0, 6]);
        put_catalog(&mut chunk, b"catalog");
        put_removed_key(&mut chunk, 3, b"gone");
        put_inherited_range(&mut chunk, SAMPLE_INHERITED_RANGE);
        chunk
    }

    #[test]
    fn records_round_trip() {
        let chunk = sample_chunk();
        let mut reader = ChunkReader::new(&chunk).unwrap();
        let (record, _) = reader.next_record().unwrap().unwrap();
        assert!(matches!(
            record,
            Record::Database {
                db: 3,
                entries: 1,
                last_flush_version: 7
            }
        ));
        let (Record::Entry(entry), bytes) = reader.next_record().unwrap().unwrap() else {
            panic!("expected an entry record");
        };
        assert_eq!((entry.db, entry.key), (3, &b"key"[..]));
        assert_eq!((entry.expires_at_ms, entry.version), (99, 1 << 40));
        assert_eq!(&bytes[ENTRY_KEY_OFFSET..][..3], b"key");
        assert_eq!(read_record(bytes).unwrap().1, bytes.len());
        let (Record::Tombstones(tombstones), _) = reader.next_record().unwrap().unwrap() else {
            panic!("expected a tombstones record");
        };
        assert_eq!(tombstones.iter().collect::<Vec<_>>(), [(257, 5), (259, 6)]);
        let (record, _) = reader.next_record().unwrap().unwrap();
        assert!(matches!(record, Record::Catalog(b"catalog")));
        let (record, bytes) = reader.next_record().unwrap().unwrap();
        assert!(matches!(
            record,
            Record::RemovedKey {
                db: 3,
                key: b"gone"
            }
        ));
        assert_eq!(&bytes[REMOVED_KEY_OFFSET..], b"gone");
        let (record, _) = reader.next_record().unwrap().unwrap();
        assert!(matches!(record, Record::InheritedRange(range) if range == SAMPLE_INHERITED_RANGE));
        assert!(reader.next_record().unwrap().is_none());
    }

    #[test]
    fn a_truncated_chunk_fails_or_ends_at_a_record_boundary() {
        let chunk = sample_chunk();
        let mut ends = 0;
        for cut in 1..chunk.len() {
            let mut reader = ChunkReader::new(&chunk[..cut]).unwrap();
            loop {
                match reader.next_record() {
                    Ok(Some(_)) => {}
                    Ok(None) => break ends += 1,
                    Err(_) => break,
                }
            }
        }
        assert_eq!(ends, 6, "truncations at a record boundary");
        assert!(ChunkReader::new(&[]).is_err());
        assert!(ChunkReader::new(&[9]).is_err());
    }
}
