//! Records and undoes the changes of a stream; see `value/undo.rs`.

use std::sync::Arc;

use crate::data::value::recording::recorded;

use super::block::{Block, BlockEnd};
use super::group::GroupEdit;
use super::idempotency::MessageEdit;
use super::{ConsumerGroup, IdempotencyState, Stream, StreamId};

#[derive(Debug)]
pub enum StreamEdit {
    /// The stream's header.
    Counters(Counters),
    /// An entry was pushed to the last block.
    Appended(BlockEnd),
    BlockAdded,
    BlockChanged(usize, Block),
    BlocksRemoved(usize, Vec<Block>),
    /// A group was created, or this one was removed.
    Group(Box<[u8]>, Option<Box<ConsumerGroup>>),
    /// Follows the [`StreamEdit::InGroup`] edits of one change, and names their group.
    GroupChanged {
        name: Box<[u8]>,
        last_id: StreamId,
        entries_read: Option<u64>,
    },
    InGroup(GroupEdit),
    /// A change in the messages of this producer.
    Message(Arc<[u8]>, MessageEdit),
    /// The state that a new window has replaced.
    Idempotency(Box<IdempotencyState>),
}

#[derive(Debug)]
pub struct Counters {
    len: usize,
    last_id: StreamId,
    max_deleted_id: StreamId,
    entries_added: u64,
    /// The added and the duplicate messages, if the stream has an idempotency state.
    message_counts: Option<(u64, u64)>,
}

recorded!(StreamEdit);

impl StreamEdit {
    pub(super) fn group_changed(
        name: &[u8],
        last_id: StreamId,
        entries_read: Option<u64>,
    ) -> StreamEdit {
        StreamEdit::GroupChanged {
            name: name.into(),
            last_id,
            entries_read,
        }
    }

    /// An estimate, which leaves out names.
    pub fn heap_bytes(&self) -> usize {
        match self {
            StreamEdit::BlockChanged(_, block) => block.byte_len(),
            StreamEdit::BlocksRemoved(_, blocks) => blocks.iter().map(Block::byte_len).sum(),
            StreamEdit::Group(_, Some(group)) => size_of::<ConsumerGroup>() + group.heap_bytes(),
            StreamEdit::Idempotency(state) => state.heap_bytes(),
            _ => 0,
        }
    }
}

impl Stream {
    pub(in crate::data::value) fn undo_header(&self) -> StreamEdit {
        let counts = |state: &IdempotencyState| (state.added_count, state.duplicate_count);
        StreamEdit::Counters(Counters {
            len: self.len,
            last_id: self.last_id,
            max_deleted_id: self.max_deleted_id,
            entries_added: self.entries_added,
            message_counts: self.idempotency().map(counts),
        })
    }

    pub(in crate::data::value) fn undo(&mut self, edits: impl Iterator<Item = StreamEdit>) {
        let mut changed_group = Box::<[u8]>::default();
        for edit in edits {
            let last = self.blocks.len().wrapping_sub(1);
            match edit {
                StreamEdit::Counters(counters) => self.restore_counters(counters),
                StreamEdit::Appended(end) => {
                    self.update_block_unrecorded(last, |block| block.undo_push(end))
                }
                StreamEdit::BlockAdded => drop(self.blocks.remove(last)),
                StreamEdit::BlockChanged(index, old) => {
                    self.update_block_unrecorded(index, |block| *block = old)
                }
                StreamEdit::BlocksRemoved(index, blocks) => {
                    for block in blocks.into_iter().rev() {
                        self.entry_bytes += block.byte_len();
                        self.blocks.insert(index, block);
                    }
                }
                StreamEdit::Group(name, None) => drop(self.remove_group(&name)),
                StreamEdit::Group(name, Some(group)) => self.put_group(&name, *group),
                StreamEdit::GroupChanged {
                    name,
                    last_id,
                    entries_read,
                } => {
                    self.undo_in_group(&name, |group| {
                        (group.last_id, group.entries_read) = (last_id, entries_read);
                    });
                    changed_group = name;
                }
                StreamEdit::InGroup(edit) => {
                    self.undo_in_group(&changed_group, |group| group.undo(edit))
                }
                StreamEdit::Message(producer, edit) => self.idempotency_mut().undo(&producer, edit),
                StreamEdit::Idempotency(state) => self.idempotency = Some(state),
            }
        }
    }

    fn undo_in_group(&mut self, name: &[u8], undo: impl FnOnce(&mut ConsumerGroup)) {
        let found = self.update_group(name, undo);
        found.expect("a changed group exists");
    }

    fn restore_counters(&mut self, counters: Counters) {
        (self.len, self.entries_added) = (counters.len, counters.entries_added);
        (self.last_id, self.max_deleted_id) = (counters.last_id, counters.max_deleted_id);
        match counters.message_counts {
            None => self.idempotency = None,
            Some(counts) => {
                let state = self.idempotency_mut();
                (state.added_count, state.duplicate_count) = counts;
            }
        }
    }
}
