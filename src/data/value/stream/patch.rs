//! Patches of a stream (`../patch.rs`), each splice of which carries at most one block.

use std::ops::Range;

use crate::data::value::field::{ByteReader, DeserializeError};
use crate::data::value::parts::{Changes, Splice, Trackable};
use crate::data::value::patch::{MISMATCH, PatchBudget, Patchable, put_splice, read_splice};
use crate::data::value::type_tag::{TYPE_IDEMPOTENT_STREAM, TYPE_STREAM};

use super::block::Block;
use super::{Stream, StreamHeader};

/// In place of a splice: the consumer groups and producers follow.
const TAIL_MARKER: [u8; 4] = u32::MAX.to_le_bytes();

impl Patchable for Stream {
    fn type_tag(&self) -> u8 {
        TYPE_STREAM
    }

    fn container(&mut self) -> Option<&mut dyn Trackable> {
        Some(&mut self.blocks)
    }

    fn start_sweep(&self, changes: &mut Changes) {
        changes.pages.start_sweep(self.blocks.len());
    }

    fn write_patch(
        &self,
        changes: &mut Changes,
        budget: &mut PatchBudget,
        out: &mut Vec<u8>,
    ) -> bool {
        self.serialize_header(0, out);
        let write = |Splice { stale, page }| {
            put_splice(stale, page.iter().len(), out);
            if let Some(index) = page {
                self.blocks[index].serialize(out);
            }
            budget.charge_item();
            !budget.is_spent(out)
        };
        let has_ended = changes.pages.take_splices(|_| 1, write);
        if has_ended {
            out.extend(TAIL_MARKER);
            out.push(self.serialized_type());
            self.serialize_tail(out);
        }
        has_ended
    }

    fn apply_patch(&mut self, reader: &mut ByteReader<'_>) -> Result<(), DeserializeError> {
        let mut header = Stream::from_header(StreamHeader::deserialize(reader, false)?);
        reader.u32()?;
        let spliced = self.apply_splices(reader);
        // An outdated block may have entries past a last id that `XSETID` has lowered.
        self.last_id = self
            .last()
            .map_or(header.last_id, |last| last.id.max(header.last_id));
        (self.max_deleted_id, self.entries_added) = (header.max_deleted_id, header.entries_added);
        spliced?;
        if reader.take(TAIL_MARKER.len()).is_ok() {
            let has_idempotency = reader.byte()? == TYPE_IDEMPOTENT_STREAM;
            header.deserialize_tail(reader, has_idempotency)?;
            std::mem::swap(&mut self.groups, &mut header.groups);
            std::mem::swap(&mut self.idempotency, &mut header.idempotency);
            self.group_bytes = header.group_bytes;
        }
        reader.expect_end()
    }
}

impl Stream {
    fn apply_splices(&mut self, reader: &mut ByteReader<'_>) -> Result<(), DeserializeError> {
        while !reader.rest().is_empty() && !reader.rest().starts_with(&TAIL_MARKER) {
            match read_splice(reader, self.blocks.len())? {
                (stale, 0) => self.remove_blocks(stale),
                (stale, 1) => self.replace_blocks(stale, Block::deserialize(reader)?)?,
                _ => return Err(MISMATCH),
            }
        }
        Ok(())
    }

    fn remove_blocks(&mut self, range: Range<usize>) {
        for block in self.blocks.range(range.clone()) {
            self.len -= block.live_count as usize;
            self.entry_bytes -= block.byte_len();
        }
        self.blocks.remove_range(range);
    }

    fn replace_blocks(
        &mut self,
        stale: Range<usize>,
        block: Block,
    ) -> Result<(), DeserializeError> {
        let precedes = |one: &Block, next: &Block| {
            one.entries()
                .last()
                .is_none_or(|last| last.id < next.first_id)
        };
        let previous = stale.start.checked_sub(1).map(|index| &self.blocks[index]);
        if previous.is_some_and(|previous| !precedes(previous, &block))
            || self
                .blocks
                .get(stale.end)
                .is_some_and(|next| !precedes(&block, next))
        {
            return Err(DeserializeError("stream blocks out of order"));
        }
        self.len += block.live_count as usize;
        if stale.is_empty() {
            self.entry_bytes += block.byte_len();
            self.blocks.insert(stale.start, block);
        } else {
            // Removing and inserting a block would shift the others twice.
            self.remove_blocks(stale.start + 1..stale.end);
            let old = self.update_block(stale.start, |old| std::mem::replace(old, block));
            self.len -= old.live_count as usize;
        }
        Ok(())
    }
}
