//! Streams: entries ordered by strictly increasing ids.
//!
//! A stream is a deque of blocks, each with about a hundred entries in one allocation (`block.rs`). A lookup
//! binary-searches the blocks and scans one. Trimming frees blocks from the front.
//!
//! Invariants
//! - Every new id is greater than `last_id`. Deleting the newest entry does not lower `last_id`.
//! - No block is empty. An empty stream stays in the keyspace, to preserve its last id.
//! - Block boundaries are part of the value and are serialized with it, so approximate trimming removes the same blocks
//!   on every replica.
//!
//! Consumer groups (`group.rs`) and idempotent producers (`idempotency.rs`) refer to entries by id, and may still refer
//! to deleted or trimmed ones.

mod block;
mod group;
mod groups;
mod id;
mod id_map;
mod idempotency;
mod lag;
mod patch;
mod reversal;
mod serialize;
mod trim;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use crate::base::limits::INLINE_FREE_ELEMENTS_MAX;
use crate::data::value::recording;
use crate::rt::discard;

use super::encoding::{EncodingLimits, IdempotencyWindow};
use super::parts::{Indivisible, Pages, ValueSnapshot};
use super::{Relocator, Value, ValueVariant};

use super::varint::encoded_string_len;
use block::Block;

pub use block::{Block as StreamBlock, StreamEntry};
pub use group::{Consumer, ConsumerGroup, PendingEntry};
pub use groups::{ClaimParameters, ClaimResult, StreamRules};
pub use id::StreamId;
pub use idempotency::IdempotencyState;
pub use reversal::StreamEdit;
pub use serialize::{StreamHeader, StreamOutline};
pub use trim::{ReferencePolicy, TrimOptions, TrimPlan, TrimThreshold};

/// A stream with its consumer groups.
#[derive(Debug, Clone, Default)]
pub struct Stream {
    blocks: Pages<Block>,
    len: usize,
    /// The total encoded size of the entries in all blocks.
    entry_bytes: usize,
    last_id: StreamId,
    max_deleted_id: StreamId,
    entries_added: u64,
    groups: BTreeMap<Box<[u8]>, ConsumerGroup>,
    /// The memory used by all consumer groups.
    group_bytes: usize,
    /// The deduplication state for `XADD .. IDMP`. `None` while the stream has the default idempotency window and has
    /// never had an idempotent producer.
    idempotency: Option<Box<IdempotencyState>>,
}

impl Stream {
    /// An empty stream with the currently configured idempotency window.
    pub fn new(limits: &EncodingLimits) -> Stream {
        let mut stream = Stream::default();
        stream.set_idempotency(IdempotencyState::new(limits.stream_idempotency_window));
        stream
    }

    pub fn idempotency(&self) -> Option<&IdempotencyState> {
        self.idempotency.as_deref()
    }

    /// Borrows the idempotency state mutably, creating it if absent.
    pub fn idempotency_mut(&mut self) -> &mut IdempotencyState {
        let default = || Box::new(IdempotencyState::new(IdempotencyWindow::DEFAULT));
        self.idempotency.get_or_insert_with(default)
    }

    pub fn set_idempotency(&mut self, idempotency: IdempotencyState) {
        self.idempotency = (!idempotency.is_default()).then(|| Box::new(idempotency));
    }

    /// Frees the idempotent producers' messages that have expired by `now_ms`, the timestamp of the Raft log entry
    /// being applied.
    #[inline]
    pub fn expire_idempotent_messages(&mut self, now_ms: u64) {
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

    pub fn block_count(&self) -> usize {
        self.blocks.len()
    }

    /// The id of the last entry added, unless overridden by `XSETID`.
    pub fn last_id(&self) -> StreamId {
        self.last_id
    }

    /// The highest id of a deleted entry. Trimming does not update it.
    pub fn max_deleted_id(&self) -> StreamId {
        self.max_deleted_id
    }

    /// The number of entries ever added.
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
    /// `id` is not above the last id. Callers must check that.
    pub fn append<'f>(
        &mut self,
        id: StreamId,
        fields: impl Iterator<Item = (&'f [u8], &'f [u8])> + Clone,
        limits: &EncodingLimits,
    ) {
        assert!(id > self.last_id, "stream ids must increase");
        let strings = fields.clone().flat_map(|(name, value)| [name, value]);
        let field_bytes = strings.map(encoded_string_len).sum();
        let last = self.blocks.back();
        if !last.is_some_and(|last| last.fits(field_bytes, limits)) {
            self.start_new_block(id, limits);
        }
        let last = self.blocks.len() - 1;
        recording::record(self, |stream| {
            StreamEdit::Appended(stream.blocks[last].end())
        });
        self.update_block_unrecorded(last, |block| block.push(id, fields));
        self.len += 1;
        self.entries_added = self.entries_added.saturating_add(1);
        self.last_id = id;
    }

    /// Compacts the last block and starts a new one.
    fn start_new_block(&mut self, first: StreamId, limits: &EncodingLimits) {
        let mut capacity = 0;
        if let Some(last) = self.blocks.len().checked_sub(1) {
            // The new block will probably reach the same size.
            capacity = self.blocks[last]
                .byte_len()
                .min(block::block_bytes_max(limits));
            self.update_block(last, Block::compact);
        }
        self.blocks.push_back(Block::new(first, capacity));
        recording::record(self, |_| StreamEdit::BlockAdded);
    }

    /// Whether an entry with this id exists. O(log n + entries of a block).
    pub fn contains(&self, id: StreamId) -> bool {
        self.range(id, id).next().is_some()
    }

    /// Deletes an entry. Returns whether it existed. O(log n + entries of a block).
    pub fn delete(&mut self, id: StreamId) -> bool {
        let block_index = self.find_block_index(id);
        if block_index >= self.blocks.len()
            || !self.update_block(block_index, |block| block.delete(id))
        {
            return false;
        }
        self.len -= 1;
        self.max_deleted_id = self.max_deleted_id.max(id);
        self.reclaim_block(block_index);
        true
    }

    /// The entries from `from` up to `to`, both included. Finding the first is O(log n + entries of a block).
    pub fn range(&self, from: StreamId, to: StreamId) -> impl Iterator<Item = StreamEntry<'_>> {
        let blocks = self.blocks.range(self.find_block_index(from)..);
        let entries = blocks.flat_map(Block::entries);
        entries
            .skip_while(move |entry| entry.id < from)
            .take_while(move |entry| entry.id <= to)
    }

    /// Like `range`, in reverse order.
    pub fn reverse_range(
        &self,
        from: StreamId,
        to: StreamId,
    ) -> impl Iterator<Item = StreamEntry<'_>> {
        let end = self.blocks.partition_point(|block| block.first_id <= to);
        let blocks = self.blocks.range(..end).rev();
        let entries =
            blocks.flat_map(|block| block.entries().collect::<Vec<_>>().into_iter().rev());
        entries
            .skip_while(move |entry| entry.id > to)
            .take_while(move |entry| entry.id >= from)
    }

    /// Sets the last id, the highest deleted id and the count of added entries, as `XSETID` does. `last_id` must not be
    /// below the id of any existing entry.
    pub fn set_id_metadata(
        &mut self,
        last_id: StreamId,
        max_deleted_id: Option<StreamId>,
        entries_added: Option<u64>,
    ) {
        self.last_id = last_id;
        self.max_deleted_id = max_deleted_id.unwrap_or(self.max_deleted_id);
        self.entries_added = entries_added.unwrap_or(self.entries_added);
    }

    /// The index of the first block that may hold an id of at least `id`.
    fn find_block_index(&self, id: StreamId) -> usize {
        let after = self.blocks.partition_point(|block| block.first_id <= id);
        let block_index = after.saturating_sub(1);
        match self.blocks.get(block_index) {
            Some(block) if block.last_id < id => block_index + 1,
            _ => block_index,
        }
    }

    /// Applies `change` to a block and updates `entry_bytes`.
    fn update_block<R>(&mut self, block_index: usize, change: impl FnOnce(&mut Block) -> R) -> R {
        recording::record(self, |stream| {
            StreamEdit::BlockChanged(block_index, stream.blocks[block_index].clone())
        });
        self.update_block_unrecorded(block_index, change)
    }

    fn update_block_unrecorded<R>(
        &mut self,
        block_index: usize,
        change: impl FnOnce(&mut Block) -> R,
    ) -> R {
        self.blocks.update(block_index, |block| {
            self.entry_bytes -= block.byte_len();
            let result = change(block);
            self.entry_bytes += block.byte_len();
            result
        })
    }

    /// After entries were deleted from a block: removes the block if it is empty, or compacts it if it is sparse.
    fn reclaim_block(&mut self, block_index: usize) {
        let block = &self.blocks[block_index];
        if block.live_count == 0 {
            self.entry_bytes -= block.byte_len();
            let removed = self.blocks.remove(block_index);
            recording::record(self, |_| {
                StreamEdit::BlocksRemoved(block_index, Vec::from_iter(removed))
            });
        } else if block.is_sparse() && block_index + 1 < self.blocks.len() {
            // The last block keeps its deleted entries, since they count towards the block's entry and size limits.
            self.update_block(block_index, Block::compact);
        }
    }
}

impl Drop for Stream {
    /// Frees a large stream on another thread.
    fn drop(&mut self) {
        if self.blocks.len() > INLINE_FREE_ELEMENTS_MAX {
            discard(std::mem::take(&mut self.blocks));
        }
        if let Some(large) = self
            .idempotency
            .take_if(|state| state.serialized_item_count() > INLINE_FREE_ELEMENTS_MAX)
        {
            discard(large);
        }
    }
}

impl ValueVariant for Stream {
    fn add_to_snapshot(&mut self, snapshot: &mut ValueSnapshot) -> Result<(), Indivisible> {
        self.add_sections(snapshot)
    }

    fn defrag(&mut self, cursor: usize, relocator: &mut Relocator<'_>) -> Option<usize> {
        relocator.step(cursor, self.blocks.len(), |relocator, index| {
            self.blocks
                .relocate(|blocks| blocks[index].defrag(relocator));
        })
    }

    fn into_value(self) -> Value {
        Value::Stream(Box::new(self))
    }

    fn heap_bytes(&self) -> usize {
        size_of::<Stream>()
            + self.blocks.capacity() * size_of::<Block>()
            + self.entry_bytes
            + self.blocks.back().map_or(0, Block::spare_bytes)
            + self.group_bytes
            + self.idempotency().map_or(0, IdempotencyState::heap_bytes)
    }
}
