//! Stream blocks: consecutive entries packed into one allocation.
//!
//! Each entry is a record of varints and length-prefixed strings (`../varint.rs`):
//!
//! | component | meaning |
//! |---|---|
//! | length | the size of the rest of the record |
//! | header | bit 0: the entry is deleted; other bits: offset of its field names in the block, or 0 if they follow |
//! | ms | the id's milliseconds, minus the milliseconds of the block's first id |
//! | seq | the id's sequence number; if `ms` is 0, minus the sequence number of the block's first id |
//! | names | only if the header's offset is 0: the total size of the field names, then each name |
//! | values | the value of each field |
//!
//! Entries with the same fields thus share one list of names. Deletion sets a flag, and [`Block::compact`] drops
//! flagged records.
//!
//! Checkpoints store these bytes verbatim, so changing the layout changes the checkpoint format.

use crate::base::limits::{STREAM_BLOCK_BYTES_MAX, STREAM_BLOCK_ENTRIES_MAX};
use crate::data::value::Relocator;
use crate::data::value::encoding::EncodingLimits;
use crate::data::value::field::{ByteReader, DeserializeError, put_field};

use super::StreamId;
use crate::data::value::varint::{
    encoded_string_len, iter_strings, put_string, put_varint, take_string, take_varint, varint_len,
};

/// The number of field name lists per block that new entries can refer to instead of repeating them.
const SHARED_NAME_LISTS_MAX: usize = 8;

/// A record's maximum overhead, excluding names and values.
const RECORD_OVERHEAD_MAX: usize = 32;

const _: () = assert!(
    STREAM_BLOCK_BYTES_MAX <= 1 << u16::BITS,
    "`Block::name_list_offsets` stores offsets as `u16`"
);

/// An entry of a stream.
#[derive(Debug, Clone, Copy)]
pub struct StreamEntry<'b> {
    pub id: StreamId,
    names: &'b [u8],
    values: &'b [u8],
}

impl<'b> StreamEntry<'b> {
    /// The entry's field-value pairs, in their original order.
    pub fn fields(&self) -> impl Iterator<Item = (&'b [u8], &'b [u8])> + Clone + use<'b> {
        iter_strings(self.names).zip(iter_strings(self.values))
    }
}

/// A contiguous range of a stream's entries.
#[derive(Debug, Clone, Default)]
pub struct Block {
    /// A lower bound on this block's ids, greater than every id in the previous block.
    pub first_id: StreamId,
    /// The id of the last appended entry, even if it is deleted.
    pub last_id: StreamId,
    bytes: Vec<u8>,
    pub live_count: u32,
    /// The number of records flagged as deleted.
    deleted_count: u32,
    /// The offsets of the earliest lists of field names in the block, which new entries can share; 0 for unused slots.
    name_list_offsets: [u16; SHARED_NAME_LISTS_MAX],
}

/// What [`Block::push`] changes in a block.
#[derive(Debug)]
pub struct BlockEnd {
    last_id: StreamId,
    byte_len: usize,
    name_list_offsets: [u16; SHARED_NAME_LISTS_MAX],
}

/// A decoded record.
struct Record<'b> {
    header_offset: usize,
    is_deleted: bool,
    /// The offset of the list of field names, if the record stores one instead of sharing an earlier record's.
    names_offset: Option<usize>,
    entry: StreamEntry<'b>,
    /// The offset of the next record.
    end: usize,
}

/// The size limit of a block. Only a block with a single entry may exceed it.
pub(super) fn block_bytes_max(limits: &EncodingLimits) -> usize {
    clamp_setting(limits.stream_node_bytes_max, STREAM_BLOCK_BYTES_MAX)
}

/// Clamps a setting to `max`. A setting of 0 means `max`.
fn clamp_setting(setting: usize, max: usize) -> usize {
    match setting {
        0 => max,
        _ => setting.min(max),
    }
}

impl Block {
    /// An empty block that starts at id `first_id`.
    pub fn new(first_id: StreamId, capacity: usize) -> Block {
        Block {
            first_id,
            bytes: Vec::with_capacity(capacity),
            ..Block::default()
        }
    }

    pub fn byte_len(&self) -> usize {
        self.bytes.len()
    }

    pub fn defrag(&mut self, relocator: &mut Relocator<'_>) {
        relocator.relocate_vec(&mut self.bytes);
    }

    /// The unused capacity.
    pub fn spare_bytes(&self) -> usize {
        self.bytes.capacity() - self.bytes.len()
    }

    /// Whether an entry with `field_bytes` of fields fits within the block limits.
    pub fn fits(&self, field_bytes: usize, limits: &EncodingLimits) -> bool {
        let entries_max = clamp_setting(limits.stream_node_entries_max, STREAM_BLOCK_ENTRIES_MAX);
        self.bytes.len() + RECORD_OVERHEAD_MAX + field_bytes <= block_bytes_max(limits)
            && ((self.live_count + self.deleted_count) as usize) < entries_max
    }

    /// Appends an entry, whose id must be above those of all live entries.
    pub fn push<'f>(
        &mut self,
        id: StreamId,
        fields: impl Iterator<Item = (&'f [u8], &'f [u8])> + Clone,
    ) {
        let names = fields.clone().map(|(name, _)| name);
        let values = fields.map(|(_, value)| value);
        let list = self.find_name_list(names.clone());
        let header = list.unwrap_or(0) << 1;
        let ms = id.ms - self.first_id.ms;
        let seq = id.seq - if ms == 0 { self.first_id.seq } else { 0 };
        let names_bytes: usize = names.clone().map(encoded_string_len).sum();
        let length = [header, ms, seq].map(varint_len).iter().sum::<usize>()
            + values.clone().map(encoded_string_len).sum::<usize>()
            + match list {
                Some(_) => 0,
                None => varint_len(names_bytes as u64) + names_bytes,
            };
        self.bytes.reserve(varint_len(length as u64) + length);
        for number in [length as u64, header, ms, seq] {
            put_varint(number, &mut self.bytes);
        }
        if list.is_none() {
            self.cache_name_list(self.bytes.len());
            put_varint(names_bytes as u64, &mut self.bytes);
            names.for_each(|name| put_string(name, &mut self.bytes));
        }
        values.for_each(|value| put_string(value, &mut self.bytes));
        self.last_id = id;
        self.live_count += 1;
    }

    pub fn end(&self) -> BlockEnd {
        BlockEnd {
            last_id: self.last_id,
            byte_len: self.bytes.len(),
            name_list_offsets: self.name_list_offsets,
        }
    }

    /// Takes back the last [`Block::push`], before which the block had this `end`.
    pub fn undo_push(&mut self, end: BlockEnd) {
        self.bytes.truncate(end.byte_len);
        (self.last_id, self.name_list_offsets) = (end.last_id, end.name_list_offsets);
        self.live_count -= 1;
    }

    /// The live entries, in order.
    pub fn entries(&self) -> impl Iterator<Item = StreamEntry<'_>> {
        let live = self.records().filter(|record| !record.is_deleted);
        live.map(|record| record.entry)
    }

    /// Deletes an entry. Returns whether it existed.
    pub fn delete(&mut self, id: StreamId) -> bool {
        let mut records = self.records();
        let found = records.find(|record| record.entry.id == id && !record.is_deleted);
        let header_offset = found.map(|record| record.header_offset);
        drop(records);
        header_offset
            .map(|offset| self.mark_deleted(offset))
            .is_some()
    }

    /// Deletes the entries with these ids, which are sorted.
    pub fn delete_ids(&mut self, ids: &[StreamId]) {
        let is_target =
            |record: &Record<'_>| !record.is_deleted && ids.binary_search(&record.entry.id).is_ok();
        let found = self.records().filter(is_target);
        for header_offset in found.map(|record| record.header_offset).collect::<Vec<_>>() {
            self.mark_deleted(header_offset);
        }
    }

    /// Deletes the first `count` live entries.
    pub fn delete_oldest(&mut self, count: usize) {
        let (mut offset, mut remaining) = (0, count);
        while remaining > 0
            && let Some(Record {
                header_offset,
                is_deleted,
                end,
                ..
            }) = self.record_at(offset)
        {
            if !is_deleted {
                self.mark_deleted(header_offset);
                remaining -= 1;
            }
            offset = end;
        }
    }

    fn mark_deleted(&mut self, header_offset: usize) {
        self.bytes[header_offset] |= 1;
        self.live_count -= 1;
        self.deleted_count += 1;
    }

    /// Whether deleted entries outnumber live ones.
    pub fn is_sparse(&self) -> bool {
        self.deleted_count > self.live_count
    }

    /// Drops deleted records if the block is sparse, and releases unused capacity.
    pub fn compact(&mut self) {
        if self.is_sparse() {
            let mut block = Block::new(self.first_id, self.bytes.len() / 2);
            self.entries()
                .for_each(|entry| block.push(entry.id, entry.fields()));
            block.last_id = self.last_id;
            *self = block;
        }
        self.bytes.shrink_to_fit();
    }

    pub fn serialize(&self, out: &mut Vec<u8>) {
        self.serialize_with(out, put_field);
    }

    /// Like [`Block::serialize`], but `put_entries` appends the encoded entries.
    pub fn serialize_with(&self, out: &mut Vec<u8>, put_entries: impl Fn(&[u8], &mut Vec<u8>)) {
        for id in [self.first_id, self.last_id] {
            id.serialize(out);
        }
        put_entries(&self.bytes, out);
    }

    /// # Errors
    /// The entries are malformed or out of order, or the block is empty or oversized. Oversized blocks are rejected
    /// because every entry could share a name list almost as long as the block, which makes decoding quadratic.
    pub fn deserialize(reader: &mut ByteReader<'_>) -> Result<Block, DeserializeError> {
        let mut block = Block::new(StreamId::deserialize(reader)?, 0);
        block.last_id = StreamId::deserialize(reader)?;
        block.bytes = reader.field()?.to_vec();
        let (mut offset, mut newest) = (0, None);
        while offset < block.bytes.len() {
            let record = block
                .record_at(offset)
                .ok_or(DeserializeError("invalid stream entry"))?;
            let Record {
                is_deleted,
                names_offset,
                entry,
                end,
                ..
            } = record;
            let (names, values) = (iter_strings(entry.names), iter_strings(entry.values));
            let names_bytes: usize = names.clone().map(encoded_string_len).sum();
            let values_bytes: usize = values.clone().map(encoded_string_len).sum();
            if names_bytes != entry.names.len()
                || values_bytes != entry.values.len()
                || names.count() != values.count()
            {
                return Err(DeserializeError("stream entry has fields without values"));
            }
            let id = entry.id;
            if !is_deleted {
                if newest.is_some_and(|newest| newest >= id) || id > block.last_id {
                    return Err(DeserializeError("stream entries out of order"));
                }
                newest = Some(id);
            }
            match is_deleted {
                true => block.deleted_count += 1,
                false => block.live_count += 1,
            }
            if let Some(names_offset) = names_offset {
                block.cache_name_list(names_offset);
            }
            offset = end;
        }
        let is_single = block.live_count + block.deleted_count == 1;
        if block.live_count == 0 || (block.bytes.len() > STREAM_BLOCK_BYTES_MAX && !is_single) {
            return Err(DeserializeError("invalid stream block"));
        }
        Ok(block)
    }

    fn records(&self) -> impl Iterator<Item = Record<'_>> {
        let mut offset = 0;
        std::iter::from_fn(move || {
            let record = self.record_at(offset)?;
            offset = record.end;
            Some(record)
        })
    }

    /// Decodes the record at `offset`. `None` at the end of the block, or if the record is malformed.
    #[inline]
    fn record_at(&self, offset: usize) -> Option<Record<'_>> {
        let bytes = self.bytes.as_slice();
        let offset_of = |rest: &[u8]| bytes.len() - rest.len();
        let mut rest = bytes.get(offset..)?;
        let length = usize::try_from(take_varint(&mut rest)?).ok()?;
        let header_offset = offset_of(rest);
        let end = header_offset.checked_add(length)?;
        let mut rest = bytes.get(header_offset..end)?;
        let header = take_varint(&mut rest)?;
        let (ms, seq) = (take_varint(&mut rest)?, take_varint(&mut rest)?);
        let id = StreamId {
            ms: self.first_id.ms.checked_add(ms)?,
            seq: seq.checked_add(if ms == 0 { self.first_id.seq } else { 0 })?,
        };
        let mut names_offset = None;
        let names = match usize::try_from(header >> 1).ok()? {
            0 => {
                names_offset = Some(end - rest.len());
                take_string(&mut rest)?
            }
            list => take_string(&mut bytes.get(list..)?)?,
        };
        Some(Record {
            header_offset,
            is_deleted: header & 1 == 1,
            names_offset,
            entry: StreamEntry {
                id,
                names,
                values: rest,
            },
            end,
        })
    }

    /// The offset of an identical list of field names in this block, if one is cached.
    fn find_name_list<'f>(&self, names: impl Iterator<Item = &'f [u8]> + Clone) -> Option<u64> {
        let mut lists = self
            .name_list_offsets
            .iter()
            .take_while(|offset| **offset != 0);
        let found = lists.find(|offset| {
            let list = self.bytes.get(**offset as usize..);
            let list = list.and_then(|mut list| take_string(&mut list));
            iter_strings(list.unwrap_or_default()).eq(names.clone())
        });
        found.map(|offset| u64::from(*offset))
    }

    /// Caches the offset of a name list, if a slot is free.
    fn cache_name_list(&mut self, offset: usize) {
        let free = self.name_list_offsets.iter_mut().find(|list| **list == 0);
        if let (Some(list), Ok(offset)) = (free, u16::try_from(offset)) {
            *list = offset;
        }
    }
}
