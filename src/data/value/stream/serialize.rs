//! A stream's serialized form, whose layout `data/value/serialize.rs` describes.

use std::ops::{Deref, Range};

use crate::base::limits::STREAM_BLOCK_BYTES_MAX;
use crate::data::value::field::{ByteReader, DeserializeError, put_count, put_field};
use crate::data::value::parts::{Indivisible, ValueSnapshot};
use crate::data::value::type_tag::{TYPE_IDEMPOTENT_STREAM, TYPE_STREAM};

use super::block::Block;
use super::{ConsumerGroup, IdempotencyState, Stream, StreamId};

/// What precedes the blocks of a serialized stream.
#[derive(Debug, Clone, Copy)]
pub struct StreamHeader {
    last_id: StreamId,
    max_deleted_id: StreamId,
    entries_added: u64,
    /// Whether the idempotency state follows the consumer groups.
    pub(in crate::data::value) has_idempotency: bool,
}

impl StreamHeader {
    pub(in crate::data::value) fn deserialize(
        reader: &mut ByteReader<'_>,
        has_idempotency: bool,
    ) -> Result<StreamHeader, DeserializeError> {
        Ok(StreamHeader {
            last_id: StreamId::deserialize(reader)?,
            max_deleted_id: StreamId::deserialize(reader)?,
            entries_added: reader.u64()?,
            has_idempotency,
        })
    }
}

impl Stream {
    pub(in crate::data::value) fn serialized_type(&self) -> u8 {
        match self.idempotency {
            Some(_) => TYPE_IDEMPOTENT_STREAM,
            None => TYPE_STREAM,
        }
    }

    pub(super) fn serialize_header(&self, block_count: usize, out: &mut Vec<u8>) {
        self.last_id.serialize(out);
        self.max_deleted_id.serialize(out);
        out.extend_from_slice(&self.entries_added.to_le_bytes());
        put_count(block_count, out);
    }

    pub(in crate::data::value) fn serialize(&self, out: &mut Vec<u8>) {
        self.serialize_header_and_blocks(0..self.blocks.len(), out, put_field);
        self.serialize_tail(out);
    }

    /// Serializes what follows the blocks.
    pub(super) fn serialize_tail(&self, out: &mut Vec<u8>) {
        put_count(self.groups.len(), out);
        for (name, group) in &self.groups {
            put_field(name, out);
            group.serialize_items(0..group.serialized_item_count(), out);
        }
        if let Some(idempotency) = &self.idempotency {
            idempotency.serialize_items(0..idempotency.serialized_item_count(), out);
        }
    }

    /// Serializes the stream's header and the given blocks; see [`Block::serialize_with`].
    pub(in crate::data::value) fn serialize_header_and_blocks(
        &self,
        blocks: Range<usize>,
        out: &mut Vec<u8>,
        put_entries: impl Fn(&[u8], &mut Vec<u8>),
    ) {
        self.serialize_header(blocks.len(), out);
        let blocks = self.blocks.range(blocks);
        blocks.for_each(|block| block.serialize_with(out, &put_entries));
    }

    /// Whether some entry is larger than a block may otherwise be. O(blocks).
    pub(in crate::data::value) fn has_oversized_block(&self) -> bool {
        let is_oversized = |block: &Block| block.byte_len() > STREAM_BLOCK_BYTES_MAX;
        self.blocks.iter().any(is_oversized)
    }

    /// Adds the stream to `snapshot`. O(pages + consumers).
    pub(super) fn add_sections(&mut self, snapshot: &mut ValueSnapshot) -> Result<(), Indivisible> {
        snapshot.literal().push(self.serialized_type());
        self.serialize_header(self.blocks.len(), snapshot.literal());
        self.blocks
            .add_to_snapshot(snapshot, self.entry_bytes, Block::serialize)?;
        put_count(self.groups.len(), snapshot.literal());
        for (name, group) in &mut self.groups {
            put_field(name, snapshot.literal());
            group.add_to_snapshot(snapshot)?;
        }
        let idempotency = self.idempotency.as_mut();
        idempotency.map_or(Ok(()), |state| state.add_to_snapshot(snapshot))
    }

    /// A stream without blocks and groups.
    pub(in crate::data::value) fn from_header(header: StreamHeader) -> Stream {
        let mut stream = Stream::default();
        stream.last_id = header.last_id;
        stream.max_deleted_id = header.max_deleted_id;
        stream.entries_added = header.entries_added;
        stream
    }

    /// Appends a deserialized block.
    pub(in crate::data::value) fn push_block(
        &mut self,
        block: Block,
    ) -> Result<(), DeserializeError> {
        if self.last().is_some_and(|last| last.id >= block.first_id) {
            return Err(DeserializeError("stream blocks out of order"));
        }
        self.len += block.live_count as usize;
        self.entry_bytes += block.byte_len();
        self.blocks.push_back(block);
        Ok(())
    }

    /// Reads what follows the blocks.
    pub(in crate::data::value) fn deserialize_tail(
        &mut self,
        reader: &mut ByteReader<'_>,
        has_idempotency: bool,
    ) -> Result<(), DeserializeError> {
        if self.last().is_some_and(|last| last.id > self.last_id) {
            return Err(DeserializeError("entries after a stream's last id"));
        }
        for _ in 0..reader.u32()? {
            let name = reader.field()?;
            let last = self.groups.last_key_value();
            if last.is_some_and(|(last, _)| &**last >= name) {
                return Err(DeserializeError("stream groups out of order"));
            }
            self.put_group(name, ConsumerGroup::deserialize(reader)?);
        }
        if has_idempotency {
            self.idempotency = Some(Box::new(IdempotencyState::deserialize(reader)?));
        }
        Ok(())
    }
}

/// A serialized stream's counters, first and last entry, consumer groups and producers: all that a query about the
/// stream as a whole needs. The entries between the first and the last block are counted, but not kept.
pub struct StreamOutline {
    stream: Stream,
    has_idempotency: bool,
}

impl StreamOutline {
    pub fn new(header: StreamHeader) -> StreamOutline {
        StreamOutline {
            stream: Stream::from_header(header),
            has_idempotency: header.has_idempotency,
        }
    }

    /// # Errors
    /// The block is out of order.
    pub fn push_block(&mut self, block: Block) -> Result<(), DeserializeError> {
        self.stream.push_block(block)?;
        if self.stream.blocks.len() > 2 {
            self.stream.blocks.remove(1);
        }
        Ok(())
    }

    /// Reads the bytes that follow the blocks.
    ///
    /// # Errors
    /// They are malformed.
    pub fn read_tail(&mut self, tail: &[u8]) -> Result<(), DeserializeError> {
        let mut reader = ByteReader::new(tail);
        self.stream
            .deserialize_tail(&mut reader, self.has_idempotency)?;
        reader.expect_end()
    }
}

impl Deref for StreamOutline {
    type Target = Stream;

    fn deref(&self) -> &Stream {
        &self.stream
    }
}
