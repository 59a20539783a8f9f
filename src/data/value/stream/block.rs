//! Stream blocks: consecutive entries packed into one allocation.
//!
//! Each entry is a record, packed as in `packed.rs`:
//!
//! | part | meaning |
//! |---|---|
//! | length | bytes of what follows |
//! | head | bit 0: deleted; other bits: block offset of the field names, or 0 if they are in this record |
//! | ms | the id's time, minus that of the block's first id |
//! | seq | the id's sequence number; minus that of the block's first id if ms is 0 |
//! | names | only if the offset is 0: total length, then each name |
//! | values | each value |
//!
//! Entries with the same fields thus share one list of names. Deletion sets a flag, and [`Block::compact`] drops
//! flagged records.
//!
//! Images hold these bytes verbatim, so changing the layout changes the image format.

use crate::base::limits::{STREAM_BLOCK_BYTES_MAX, STREAM_BLOCK_ENTRIES_MAX};
use crate::data::value::encoding::EncodingLimits;
use crate::data::value::field::{ImageError, ImageReader, put_field};

use super::StreamId;
use super::packed::{
    number_bytes, put_number, put_text, take_number, take_text, text_bytes, texts,
};

/// The number of name lists per block that new entries can share.
const LISTS_MAX: usize = 8;

/// A record's maximum overhead, excluding names and values.
const NUMBERS_BYTES_MAX: usize = 32;

const _: () = assert!(
    STREAM_BLOCK_BYTES_MAX <= 1 << u16::BITS,
    "see `Block::lists`"
);

/// An entry of a stream.
#[derive(Debug, Clone, Copy)]
pub struct StreamEntry<'b> {
    pub id: StreamId,
    names: &'b [u8],
    values: &'b [u8],
}

impl<'b> StreamEntry<'b> {
    /// Its fields, each with its value, in the order in which they were given.
    pub fn fields(&self) -> impl Iterator<Item = (&'b [u8], &'b [u8])> + Clone + use<'b> {
        texts(self.names).zip(texts(self.values))
    }
}

/// A contiguous range of a stream's entries.
#[derive(Debug, Clone, Default)]
pub(super) struct Block {
    /// At most the id of any entry, and above that of any entry of the block before.
    pub first: StreamId,
    /// The id of the last appended entry, even if it is deleted.
    pub last: StreamId,
    bytes: Vec<u8>,
    /// The number of live entries.
    pub live: u32,
    /// The number of records flagged as deleted.
    dead: u32,
    /// The cached offsets of the first name lists; 0 for unused slots.
    lists: [u16; LISTS_MAX],
}

/// A decoded record.
struct Record<'b> {
    /// The offset of the head.
    head_at: usize,
    is_deleted: bool,
    /// The offset of the name list, if the record has its own.
    names_at: Option<usize>,
    entry: StreamEntry<'b>,
    /// The offset of the next record.
    end: usize,
}

/// The size limit of a block with more than one entry.
pub(super) fn bytes_max(limits: &EncodingLimits) -> usize {
    bounded(limits.stream_bytes, STREAM_BLOCK_BYTES_MAX)
}

/// Clamps a setting to `max`. A setting of 0 means `max`.
fn bounded(setting: usize, max: usize) -> usize {
    match setting {
        0 => max,
        _ => setting.min(max),
    }
}

impl Block {
    /// An empty block that starts at id `first`.
    pub fn new(first: StreamId, capacity: usize) -> Block {
        Block {
            first,
            bytes: Vec::with_capacity(capacity),
            ..Block::default()
        }
    }

    pub fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// The unused capacity.
    pub fn spare_bytes(&self) -> usize {
        self.bytes.capacity() - self.bytes.len()
    }

    /// Whether an entry with `field_bytes` of fields fits within the block limits.
    pub fn fits(&self, field_bytes: usize, limits: &EncodingLimits) -> bool {
        let entries_max = bounded(limits.stream_entries, STREAM_BLOCK_ENTRIES_MAX);
        self.bytes.len() + NUMBERS_BYTES_MAX + field_bytes <= bytes_max(limits)
            && ((self.live + self.dead) as usize) < entries_max
    }

    /// Appends an entry, whose id must be above those of all live entries.
    pub fn push<'f>(
        &mut self,
        id: StreamId,
        fields: impl Iterator<Item = (&'f [u8], &'f [u8])> + Clone,
    ) {
        let names = fields.clone().map(|(name, _)| name);
        let values = fields.map(|(_, value)| value);
        let list = self.find_list(names.clone());
        let head = list.unwrap_or(0) << 1;
        let ms = id.ms - self.first.ms;
        let seq = id.seq - if ms == 0 { self.first.seq } else { 0 };
        let names_bytes: usize = names.clone().map(text_bytes).sum();
        let length = [head, ms, seq].map(number_bytes).iter().sum::<usize>()
            + values.clone().map(text_bytes).sum::<usize>()
            + match list {
                Some(_) => 0,
                None => number_bytes(names_bytes as u64) + names_bytes,
            };
        self.bytes.reserve(number_bytes(length as u64) + length);
        for number in [length as u64, head, ms, seq] {
            put_number(number, &mut self.bytes);
        }
        if list.is_none() {
            self.cache_list(self.bytes.len());
            put_number(names_bytes as u64, &mut self.bytes);
            names.for_each(|name| put_text(name, &mut self.bytes));
        }
        values.for_each(|value| put_text(value, &mut self.bytes));
        self.last = id;
        self.live += 1;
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
        let head_at = found.map(|record| record.head_at);
        drop(records);
        head_at.map(|at| self.mark_deleted(at)).is_some()
    }

    /// Deletes the entries with these ids, which are sorted.
    pub fn delete_all(&mut self, ids: &[StreamId]) {
        let is_target =
            |record: &Record<'_>| !record.is_deleted && ids.binary_search(&record.entry.id).is_ok();
        let found = self.records().filter(is_target);
        for head_at in found.map(|record| record.head_at).collect::<Vec<_>>() {
            self.mark_deleted(head_at);
        }
    }

    /// Deletes the first `count` live entries.
    pub fn delete_front(&mut self, count: usize) {
        let (mut at, mut left) = (0, count);
        while left > 0
            && let Some(Record {
                head_at,
                is_deleted,
                end,
                ..
            }) = self.record(at)
        {
            if !is_deleted {
                self.mark_deleted(head_at);
                left -= 1;
            }
            at = end;
        }
    }

    fn mark_deleted(&mut self, head_at: usize) {
        self.bytes[head_at] |= 1;
        self.live -= 1;
        self.dead += 1;
    }

    /// Whether deleted entries outnumber live ones.
    pub fn is_sparse(&self) -> bool {
        self.dead > self.live
    }

    /// Drops deleted records if the block is sparse, and releases unused capacity.
    pub fn compact(&mut self) {
        if self.is_sparse() {
            let mut block = Block::new(self.first, self.bytes.len() / 2);
            self.entries()
                .for_each(|entry| block.push(entry.id, entry.fields()));
            block.last = self.last;
            *self = block;
        }
        self.bytes.shrink_to_fit();
    }

    pub fn write_image(&self, out: &mut Vec<u8>) {
        for id in [self.first, self.last] {
            id.write_image(out);
        }
        put_field(&self.bytes, out);
    }

    /// # Errors
    /// The entries are malformed or out of order, or the block is empty or oversized. The size is limited because each
    /// entry may refer to a name list as long as the block.
    pub fn read_image(reader: &mut ImageReader<'_>) -> Result<Block, ImageError> {
        let mut block = Block::new(StreamId::read_image(reader)?, 0);
        block.last = StreamId::read_image(reader)?;
        block.bytes = reader.field()?.to_vec();
        let (mut at, mut newest) = (0, None);
        while at < block.bytes.len() {
            let record = block.record(at).ok_or(ImageError("invalid stream entry"))?;
            let Record {
                is_deleted,
                names_at,
                entry,
                end,
                ..
            } = record;
            let (names, values) = (texts(entry.names), texts(entry.values));
            let names_bytes: usize = names.clone().map(text_bytes).sum();
            let values_bytes: usize = values.clone().map(text_bytes).sum();
            if names_bytes != entry.names.len()
                || values_bytes != entry.values.len()
                || names.count() != values.count()
            {
                return Err(ImageError("stream entry has fields without values"));
            }
            let id = entry.id;
            if !is_deleted {
                if newest.is_some_and(|newest| newest >= id) || id > block.last {
                    return Err(ImageError("stream entries out of order"));
                }
                newest = Some(id);
            }
            match is_deleted {
                true => block.dead += 1,
                false => block.live += 1,
            }
            if let Some(names_at) = names_at {
                block.cache_list(names_at);
            }
            at = end;
        }
        let is_single = block.live + block.dead == 1;
        if block.live == 0 || (block.bytes.len() > STREAM_BLOCK_BYTES_MAX && !is_single) {
            return Err(ImageError("invalid stream block"));
        }
        Ok(block)
    }

    fn records(&self) -> impl Iterator<Item = Record<'_>> {
        let mut at = 0;
        std::iter::from_fn(move || {
            let record = self.record(at)?;
            at = record.end;
            Some(record)
        })
    }

    /// The record that begins at `at`. `None` at the end.
    #[inline]
    fn record(&self, at: usize) -> Option<Record<'_>> {
        let bytes = self.bytes.as_slice();
        let offset_of = |rest: &[u8]| bytes.len() - rest.len();
        let mut rest = bytes.get(at..)?;
        let length = usize::try_from(take_number(&mut rest)?).ok()?;
        let head_at = offset_of(rest);
        let end = head_at.checked_add(length)?;
        let mut rest = bytes.get(head_at..end)?;
        let head = take_number(&mut rest)?;
        let (ms, seq) = (take_number(&mut rest)?, take_number(&mut rest)?);
        let id = StreamId {
            ms: self.first.ms.checked_add(ms)?,
            seq: seq.checked_add(if ms == 0 { self.first.seq } else { 0 })?,
        };
        let mut names_at = None;
        let names = match usize::try_from(head >> 1).ok()? {
            0 => {
                names_at = Some(end - rest.len());
                take_text(&mut rest)?
            }
            list => take_text(&mut bytes.get(list..)?)?,
        };
        Some(Record {
            head_at,
            is_deleted: head & 1 == 1,
            names_at,
            entry: StreamEntry {
                id,
                names,
                values: rest,
            },
            end,
        })
    }

    /// The offset of an existing list of the same names.
    fn find_list<'f>(&self, names: impl Iterator<Item = &'f [u8]> + Clone) -> Option<u64> {
        let mut lists = self.lists.iter().take_while(|at| **at != 0);
        let found = lists.find(|at| {
            let list = self.bytes.get(**at as usize..);
            let list = list.and_then(|mut list| take_text(&mut list));
            texts(list.unwrap_or_default()).eq(names.clone())
        });
        found.map(|at| u64::from(*at))
    }

    /// Caches the offset of a name list, if a slot is free.
    fn cache_list(&mut self, at: usize) {
        let free = self.lists.iter_mut().find(|list| **list == 0);
        if let (Some(list), Ok(at)) = (free, u16::try_from(at)) {
            *list = at;
        }
    }
}
