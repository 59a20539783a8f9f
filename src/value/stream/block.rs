//! Blocks: entries of a stream side by side in one allocation.
//!
//! Each entry is a record, packed as in `packed.rs`:
//!
//! | part | meaning |
//! |---|---|
//! | length | bytes of what follows |
//! | head | bit 0: deleted; the others: where in the block the names of its fields stand, 0 where they are here |
//! | ms | of its id, less that of the block's first id |
//! | seq | of its id; less that of the block's first id where ms is 0 |
//! | names | only where head says so: their length, then each of them |
//! | values | each of them |
//!
//! So an entry that has the same fields as one before it does not store their names again. A deleted
//! one is marked; [`Block::compact`] leaves it out.
//!
//! These bytes are in images as they are: whoever changes them changes the layout of images.

use crate::limits::{STREAM_BLOCK_BYTES_MAX, STREAM_BLOCK_ENTRIES_MAX};
use crate::value::encoding::EncodingLimits;
use crate::value::field::{ImageError, ImageReader, put_field};

use super::StreamId;
use super::packed::{
    number_bytes, put_number, put_text, take_number, take_text, text_bytes, texts,
};

/// Lists of names that a new entry is compared with: the first ones of the block.
const LISTS_MAX: usize = 8;

/// Bytes that a record takes at most besides names and values.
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

/// Entries whose ids lie between those of two other blocks.
#[derive(Debug, Clone, Default)]
pub(super) struct Block {
    /// At most the id of any entry, and above that of any entry of the block before.
    pub first: StreamId,
    /// The id of the entry that came last, deleted or not.
    pub last: StreamId,
    bytes: Vec<u8>,
    /// Entries that are there.
    pub live: u32,
    /// Records of those that are deleted.
    dead: u32,
    /// Where the first lists of names stand, 0 behind the last: what the records say, for quick use.
    lists: [u16; LISTS_MAX],
}

/// A record as it lies in its block.
struct Record<'b> {
    /// Where its head stands.
    head_at: usize,
    is_deleted: bool,
    /// Where it has names of its own.
    names_at: Option<usize>,
    entry: StreamEntry<'b>,
    /// Where the next one begins.
    end: usize,
}

/// Bytes of a block that has more than one entry.
pub(super) fn bytes_max(limits: &EncodingLimits) -> usize {
    bounded(limits.stream_bytes, STREAM_BLOCK_BYTES_MAX)
}

/// A setting, of which 0 means that there is no limit, within what is possible here.
fn bounded(setting: usize, max: usize) -> usize {
    match setting {
        0 => max,
        _ => setting.min(max),
    }
}

impl Block {
    /// One that begins with this id, and has room for so many bytes.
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

    /// Bytes that it could still take without a new allocation.
    pub fn spare_bytes(&self) -> usize {
        self.bytes.capacity() - self.bytes.len()
    }

    /// Whether an entry whose fields take so many bytes is to come into this block, and not into a new
    /// one.
    pub fn fits(&self, field_bytes: usize, limits: &EncodingLimits) -> bool {
        let entries_max = bounded(limits.stream_entries, STREAM_BLOCK_ENTRIES_MAX);
        self.bytes.len() + NUMBERS_BYTES_MAX + field_bytes <= bytes_max(limits)
            && ((self.live + self.dead) as usize) < entries_max
    }

    /// Appends an entry, whose id is above those of all that are there.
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

    /// The entries that are there, in order.
    pub fn entries(&self) -> impl Iterator<Item = StreamEntry<'_>> {
        let live = self.records().filter(|record| !record.is_deleted);
        live.map(|record| record.entry)
    }

    /// Deletes an entry. Answers whether it was there.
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

    /// Deletes so many entries from the front.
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

    /// Whether more of its entries are deleted than are there.
    pub fn is_sparse(&self) -> bool {
        self.dead > self.live
    }

    /// Gives back the memory of deleted entries, if it is much, and what was kept for further ones.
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
    /// Where the bytes hold anything else than entries, these are not in order, or they are more than a
    /// block may have: each may refer to names as long as a block.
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

    /// Where the same names stand already.
    fn find_list<'f>(&self, names: impl Iterator<Item = &'f [u8]> + Clone) -> Option<u64> {
        let mut lists = self.lists.iter().take_while(|at| **at != 0);
        let found = lists.find(|at| {
            let list = self.bytes.get(**at as usize..);
            let list = list.and_then(|mut list| take_text(&mut list));
            texts(list.unwrap_or_default()).eq(names.clone())
        });
        found.map(|at| u64::from(*at))
    }

    /// Takes note of a list of names, if it is among the first.
    fn cache_list(&mut self, at: usize) {
        let free = self.lists.iter_mut().find(|list| **list == 0);
        if let (Some(list), Ok(at)) = (free, u16::try_from(at)) {
            *list = at;
        }
    }
}
