//! Streams: entries in the order of their ids, which only grow.
//!
//! A deque of blocks, each with some hundred entries packed into one allocation (`block.rs`). An id is
//! found by a binary search for its block and a walk through it; what is trimmed goes block by block from
//! the front, and its memory with it.
//!
//! Invariants
//! - Ids grow from entry to entry, and every new one is above `last_id`, which outlives the entry that had it.
//! - No block is empty. A stream may be: it stays in the keyspace, since it knows its last id.
//! - Where one block ends and the next begins is part of the value, and so of its image: approximate
//!   trimming takes whole blocks, on every replica the same.
//!
//! Groups of consumers (`group.rs`) stand beside the blocks and refer to entries by id. What is deleted or
//! trimmed may still be pending there. So may the messages of idempotent producers (`idempotency.rs`).

mod block;
mod by_id;
mod group;
mod groups;
mod id;
mod idempotency;
mod lag;
mod packed;
mod trim;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use crate::limits::INLINE_FREE_ELEMENTS_MAX;
use crate::rt::discard;

use super::encoding::{EncodingLimits, IdempotencyWindow};
use super::field::{ImageError, ImageReader, put_count, put_field};
use super::{Kind, Value};

use block::Block;
use packed::text_bytes;

pub use block::StreamEntry;
pub use group::{Consumer, Group, Pending};
pub use groups::{Claim, Claimed, StreamRules};
pub use id::StreamId;
pub use idempotency::Idempotency;
pub use trim::{References, Trim, TrimPlan, TrimTo};

/// Entries with ids that only grow.
#[derive(Debug, Clone, Default)]
pub struct Stream {
    blocks: VecDeque<Block>,
    len: usize,
    /// Bytes of all blocks' entries.
    entry_bytes: usize,
    last_id: StreamId,
    max_deleted_id: StreamId,
    entries_added: u64,
    groups: BTreeMap<Box<[u8]>, Group>,
    /// Bytes of all groups.
    group_bytes: usize,
    /// `None` while it has the default window and never had an idempotent producer.
    idempotency: Option<Box<Idempotency>>,
}

impl Stream {
    /// An empty stream. It keeps the idempotency window that the settings have now.
    pub fn new(limits: &EncodingLimits) -> Stream {
        let mut stream = Stream::default();
        stream.set_idempotency(Idempotency::new(limits.stream_window));
        stream
    }

    pub fn idempotency(&self) -> Option<&Idempotency> {
        self.idempotency.as_deref()
    }

    /// The same for changing; the stream has one from now on.
    pub fn idempotency_mut(&mut self) -> &mut Idempotency {
        let default = || Box::new(Idempotency::new(IdempotencyWindow::DEFAULT));
        self.idempotency.get_or_insert_with(default)
    }

    pub fn set_idempotency(&mut self, idempotency: Idempotency) {
        self.idempotency = (!idempotency.is_default()).then(|| Box::new(idempotency));
    }

    /// Frees the producers' messages that have expired by this log time.
    #[inline]
    pub fn expire_messages(&mut self, now_ms: u64) {
        if let Some(idempotency) = &mut self.idempotency {
            idempotency.expire(now_ms);
        }
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// How many blocks there are.
    pub fn blocks(&self) -> usize {
        self.blocks.len()
    }

    /// The highest id that was ever given, or what was set in its place.
    pub fn last_id(&self) -> StreamId {
        self.last_id
    }

    /// The highest id of an entry that was deleted, but for trimming.
    pub fn max_deleted_id(&self) -> StreamId {
        self.max_deleted_id
    }

    /// How many entries there ever were.
    pub fn entries_added(&self) -> u64 {
        self.entries_added
    }

    /// O(entries of a block).
    pub fn first(&self) -> Option<StreamEntry<'_>> {
        self.blocks.front()?.entries().next()
    }

    /// O(entries of a block).
    pub fn last(&self) -> Option<StreamEntry<'_>> {
        self.blocks.back()?.entries().last()
    }

    /// Appends an entry. O(size of the entry).
    ///
    /// # Panics
    /// When `id` is not above the last one: callers refuse it.
    pub fn append<'f>(
        &mut self,
        id: StreamId,
        fields: impl Iterator<Item = (&'f [u8], &'f [u8])> + Clone,
        limits: &EncodingLimits,
    ) {
        assert!(id > self.last_id, "ids only grow");
        let texts = fields.clone().flat_map(|(name, value)| [name, value]);
        let field_bytes = texts.map(text_bytes).sum();
        let last = self.blocks.back();
        if !last.is_some_and(|last| last.fits(field_bytes, limits)) {
            self.open_block(id, limits);
        }
        self.change_block(self.blocks.len() - 1, |block| block.push(id, fields));
        self.len += 1;
        self.entries_added = self.entries_added.saturating_add(1);
        self.last_id = id;
    }

    /// Begins a new block behind the last one, which is complete with this.
    fn open_block(&mut self, first: StreamId, limits: &EncodingLimits) {
        let mut capacity = 0;
        if let Some(last) = self.blocks.len().checked_sub(1) {
            // What follows will most likely become as large.
            capacity = self.blocks[last].bytes().min(block::bytes_max(limits));
            self.change_block(last, Block::compact);
        }
        self.blocks.push_back(Block::new(first, capacity));
    }

    /// Whether an entry with this id is there. O(log n + entries of a block).
    pub fn contains(&self, id: StreamId) -> bool {
        self.range(id, id).next().is_some()
    }

    /// Deletes an entry. Answers whether it was there. O(log n + entries of a block).
    pub fn delete(&mut self, id: StreamId) -> bool {
        let at = self.block_of(id);
        if at >= self.blocks.len() || !self.change_block(at, |block| block.delete(id)) {
            return false;
        }
        self.len -= 1;
        self.max_deleted_id = self.max_deleted_id.max(id);
        self.reclaim_block(at);
        true
    }

    /// The entries from `from` up to `to`, both included. O(log n + entries of a block) to the first.
    pub fn range(&self, from: StreamId, to: StreamId) -> impl Iterator<Item = StreamEntry<'_>> {
        let blocks = self.blocks.range(self.block_of(from)..);
        let entries = blocks.flat_map(Block::entries);
        entries
            .skip_while(move |entry| entry.id < from)
            .take_while(move |entry| entry.id <= to)
    }

    /// The same entries, the last first.
    pub fn range_back(
        &self,
        from: StreamId,
        to: StreamId,
    ) -> impl Iterator<Item = StreamEntry<'_>> {
        let end = self.blocks.partition_point(|block| block.first <= to);
        let blocks = self.blocks.range(..end).rev();
        let entries =
            blocks.flat_map(|block| block.entries().collect::<Vec<_>>().into_iter().rev());
        entries
            .skip_while(move |entry| entry.id > to)
            .take_while(move |entry| entry.id >= from)
    }

    /// Sets what is known of the entries that there were. `last_id` is not below the id of any entry that
    /// is there.
    pub fn set_ids(
        &mut self,
        last_id: StreamId,
        max_deleted_id: Option<StreamId>,
        entries_added: Option<u64>,
    ) {
        self.last_id = last_id;
        self.max_deleted_id = max_deleted_id.unwrap_or(self.max_deleted_id);
        self.entries_added = entries_added.unwrap_or(self.entries_added);
    }

    /// The first block that may hold ids from `id` on.
    fn block_of(&self, id: StreamId) -> usize {
        let after = self.blocks.partition_point(|block| block.first <= id);
        let at = after.saturating_sub(1);
        match self.blocks.get(at) {
            Some(block) if block.last < id => at + 1,
            _ => at,
        }
    }

    /// Lets `change` change a block, and takes account of its bytes.
    fn change_block<R>(&mut self, at: usize, change: impl FnOnce(&mut Block) -> R) -> R {
        let block = &mut self.blocks[at];
        self.entry_bytes -= block.bytes();
        let result = change(block);
        self.entry_bytes += block.bytes();
        result
    }

    /// Gives back memory of a block that lost entries.
    fn reclaim_block(&mut self, at: usize) {
        let block = &self.blocks[at];
        if block.live == 0 {
            self.entry_bytes -= block.bytes();
            self.blocks.remove(at);
        } else if block.is_sparse() && at + 1 < self.blocks.len() {
            // The last one keeps its deleted entries: they count for when it is full.
            self.change_block(at, Block::compact);
        }
    }

    pub(super) fn write_image(&self, out: &mut Vec<u8>) {
        self.write_part(0..self.blocks.len(), out);
        put_count(self.groups.len(), out);
        for (name, group) in &self.groups {
            put_field(name, out);
            group.write_parts(0..group.parts(), out);
        }
        if let Some(idempotency) = &self.idempotency {
            idempotency.write_parts(0..idempotency.parts(), out);
        }
    }

    /// Appends what is known of the whole, and these blocks.
    pub(super) fn write_part(&self, blocks: Range<usize>, out: &mut Vec<u8>) {
        self.last_id.write_image(out);
        self.max_deleted_id.write_image(out);
        out.extend_from_slice(&self.entries_added.to_le_bytes());
        put_count(blocks.len(), out);
        let blocks = self.blocks.range(blocks);
        blocks.for_each(|block| block.write_image(out));
    }

    pub(super) fn read_image(reader: &mut ImageReader<'_>) -> Result<Stream, ImageError> {
        let mut stream = Stream::default();
        stream.last_id = StreamId::read_image(reader)?;
        stream.max_deleted_id = StreamId::read_image(reader)?;
        stream.entries_added = reader.u64()?;
        let mut newest = None;
        for _ in 0..reader.u32()? {
            let block = Block::read_image(reader)?;
            if newest.is_some_and(|newest| newest >= block.first) {
                return Err(ImageError("stream blocks out of order"));
            }
            newest = block.entries().last().map(|entry| entry.id);
            stream.len += block.live as usize;
            stream.entry_bytes += block.bytes();
            stream.blocks.push_back(block);
        }
        if newest.is_some_and(|newest| newest > stream.last_id) {
            return Err(ImageError("entries after a stream's last id"));
        }
        for _ in 0..reader.u32()? {
            let name = reader.field()?;
            let last = stream.groups.last_key_value();
            if last.is_some_and(|(last, _)| &**last >= name) {
                return Err(ImageError("stream groups out of order"));
            }
            stream.put_group(name, Group::read_image(reader)?);
        }
        Ok(stream)
    }

    /// As [`Stream::read_image`], of a stream that has [`Stream::idempotency`].
    pub(super) fn read_idempotent_image(
        reader: &mut ImageReader<'_>,
    ) -> Result<Stream, ImageError> {
        let mut stream = Stream::read_image(reader)?;
        stream.idempotency = Some(Box::new(Idempotency::read_image(reader)?));
        Ok(stream)
    }
}

impl Drop for Stream {
    /// A large one is freed on another thread.
    fn drop(&mut self) {
        if self.blocks.len() > INLINE_FREE_ELEMENTS_MAX {
            discard(std::mem::take(&mut self.blocks));
        }
        if let Some(large) = self
            .idempotency
            .take_if(|one| one.parts() > INLINE_FREE_ELEMENTS_MAX)
        {
            discard(large);
        }
    }
}

impl Kind for Stream {
    fn into_value(self) -> Value {
        Value::Stream(Box::new(self))
    }

    fn heap_bytes(&self) -> usize {
        size_of::<Stream>()
            + self.blocks.capacity() * size_of::<Block>()
            + self.entry_bytes
            + self.blocks.back().map_or(0, Block::spare_bytes)
            + self.group_bytes
            + self.idempotency().map_or(0, Idempotency::heap_bytes)
    }
}
