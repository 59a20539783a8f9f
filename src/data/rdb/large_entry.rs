//! Writes a large value to an RDB file straight from its serialized form, a part at a time.
//!
//! RDB needs a hash's field expiries, and what a stream's consumer groups contain, before the serialized form has them.
//! Such a value is therefore read twice, and these items are kept in memory. A JSON document is also read twice, for the
//! length of its text. A custom value is kept whole. A string is not compressed, because the compressed length would
//! have to come first.

use std::collections::HashMap;

use bytes::Bytes;

use crate::base::error::Fatal;
use crate::data::value::chunk::EntryHead;
use crate::data::value::items::{Head, Item, ItemParser, Kind};
use crate::data::value::json::TextTranscoder;
use crate::data::value::{BloomOutline, DeserializeError, StreamOutline, ValueBuilder, ValueRef};

use super::bloom::BloomEncoder;
use super::module::{MODULE_TYPE, ModuleId};
use super::reader::put_length;
use super::receiver::{LostState, TargetServer};
use super::write::{self, HashEncoding, RdbOutput};
use super::writer::FileWriter;

/// The parts of a serialized value, in order.
pub type Parts<'p> = Box<dyn Iterator<Item = Result<Bytes, Fatal>> + 'p>;

/// One entry with a large value, and where its RDB encoding goes.
pub struct LargeEntry<'e> {
    pub head: EntryHead<'e>,
    /// Reads the value from its start.
    pub read_parts: &'e dyn Fn() -> Parts<'e>,
    /// Called after each part, to drain the writer.
    pub flush: &'e mut dyn FnMut(&mut FileWriter) -> Result<(), Fatal>,
}

pub fn corrupt_value_error(error: DeserializeError) -> Fatal {
    Fatal::Corrupt {
        what: format!("corrupt value in the checkpoint: {}", error.0),
    }
}

impl LargeEntry<'_> {
    /// Appends the entry to a file for `target`, and calls `on_loss` for the state that `target` cannot store.
    ///
    /// # Errors
    /// The value cannot be read, or `flush` fails.
    pub fn write(
        mut self,
        writer: &mut FileWriter,
        target: TargetServer,
        on_loss: &mut dyn FnMut(LostState),
    ) -> Result<(), Fatal> {
        let (entry, head) = (self.head, self.read_head()?);
        let kind = match head.kind {
            Kind::String => write::STRING,
            Kind::List { .. } => write::LIST,
            Kind::Set { .. } => write::SET,
            Kind::SortedSet { .. } => write::SORTED_SET,
            Kind::Hash { .. } => return self.write_hash(head, writer, target, on_loss),
            Kind::Stream(header) => {
                let outline = self.read_outline(StreamOutline::new(header))?;
                target.report_losses(ValueRef::Stream(&outline), on_loss);
                return self.write_stream(head, &outline, writer);
            }
            Kind::Json => return self.write_json(writer, target, on_loss),
            Kind::Bloom => return self.write_bloom(writer, target, on_loss),
            Kind::Custom => return self.write_whole(writer, target, on_loss),
        };
        writer.write_encoded_entry(entry.db.into(), entry.key, entry.expires_at_ms, kind, &[]);
        put_length(head.count as u64, &mut writer.output());
        self.write_items(writer, |item, out| match item {
            Item::Bytes(bytes) => out.extend_from_slice(bytes),
            Item::Element(element) => out.write_string(element),
            Item::Scored(member, score) => write::write_scored(member, score, out),
            _ => {}
        })
    }

    fn write_hash(
        &mut self,
        head: Head,
        writer: &mut FileWriter,
        target: TargetServer,
        on_loss: &mut dyn FnMut(LostState),
    ) -> Result<(), Fatal> {
        let mut expiries = HashMap::<Box<[u8]>, u64>::new();
        let kind = match target.expiring_hash_type() {
            _ if !head.has_field_expiries() => write::HASH,
            Some(kind) => {
                self.read_items(|item| {
                    if let Item::FieldExpiry(field, at_ms) = item {
                        expiries.insert(field.into(), at_ms);
                    }
                    Ok(())
                })?;
                kind
            }
            None => {
                on_loss(LostState::FieldExpiry);
                write::HASH
            }
        };
        let entry = self.head;
        writer.write_encoded_entry(entry.db.into(), entry.key, entry.expires_at_ms, kind, &[]);
        let earliest_ms = expiries.values().min().copied();
        let encoding = HashEncoding::start(kind, head.count, earliest_ms, &mut writer.output());
        self.write_items(writer, |item, out| {
            if let Item::Field(field, value) = item {
                encoding.write_field(field, value, || expiries.get(field).copied(), out);
            }
        })
    }

    /// Writes one listpack per block.
    fn write_stream(
        &mut self,
        head: Head,
        outline: &StreamOutline,
        writer: &mut FileWriter,
    ) -> Result<(), Fatal> {
        let (entry, stream) = (self.head, ValueRef::Stream(outline));
        let format = writer.start_entry(entry.db.into(), entry.key, entry.expires_at_ms, stream);
        put_length(head.count as u64, &mut writer.output());
        self.write_items(writer, |item, out| {
            if let Item::Block(block) = item {
                write::write_stream_node(&Vec::from_iter(block.entries()), out);
            }
        })?;
        write::write_stream_metadata(outline, format, &mut writer.output());
        Ok(())
    }

    /// Appends what precedes a module value. Returns false, and appends nothing, if `target` lacks the module.
    fn start_module_entry(
        &self,
        id: ModuleId,
        writer: &mut FileWriter,
        target: TargetServer,
        on_loss: &mut dyn FnMut(LostState),
    ) -> bool {
        if let Some(loss) = target.module_loss(id) {
            on_loss(loss);
            return false;
        }
        let entry = self.head;
        writer.write_encoded_entry(
            entry.db.into(),
            entry.key,
            entry.expires_at_ms,
            MODULE_TYPE,
            &[],
        );
        true
    }

    fn write_json(
        &mut self,
        writer: &mut FileWriter,
        target: TargetServer,
        on_loss: &mut dyn FnMut(LostState),
    ) -> Result<(), Fatal> {
        if !self.start_module_entry(ModuleId::JSON_TEXT, writer, target, on_loss) {
            return Ok(());
        }
        let (mut transcoder, mut text, mut text_len) = (TextTranscoder::default(), Vec::new(), 0);
        self.read_items(|item| {
            if let Item::Bytes(bytes) = item {
                text.clear();
                transcoder.push(bytes, &mut text)?;
                text_len += text.len();
            }
            Ok(())
        })?;
        transcoder.finish().map_err(corrupt_value_error)?;
        writer.output().write_module_id(ModuleId::JSON_TEXT);
        writer.output().start_string_field(text_len);
        let (mut transcoder, mut result) = (TextTranscoder::default(), Ok(()));
        self.write_items(writer, |item, out| {
            if let (Item::Bytes(bytes), Ok(())) = (item, &result) {
                result = transcoder.push(bytes, out);
            }
        })?;
        writer.output().write_module_end();
        result.map_err(corrupt_value_error)
    }

    fn write_bloom(
        &mut self,
        writer: &mut FileWriter,
        target: TargetServer,
        on_loss: &mut dyn FnMut(LostState),
    ) -> Result<(), Fatal> {
        if !self.start_module_entry(ModuleId::BLOOM, writer, target, on_loss) {
            return Ok(());
        }
        let mut encoder = Err(DeserializeError::TOO_SHORT);
        self.write_items(writer, |item, out| match (item, &mut encoder) {
            (Item::BloomOutline(bytes), _) => {
                encoder = BloomOutline::from_bytes(bytes)
                    .map(|outline| BloomEncoder::start(outline, out));
            }
            (Item::Bytes(bytes), Ok(encoder)) => encoder.write(bytes, out),
            _ => {}
        })?;
        encoder.map(drop).map_err(corrupt_value_error)
    }

    fn write_whole(
        &mut self,
        writer: &mut FileWriter,
        target: TargetServer,
        on_loss: &mut dyn FnMut(LostState),
    ) -> Result<(), Fatal> {
        let mut builder = ValueBuilder::default();
        for part in (self.read_parts)() {
            builder.push(&part?).map_err(corrupt_value_error)?;
        }
        let value = builder.finish().map_err(corrupt_value_error)?;
        writer.write_entry_for(target, self.head, value.view(), on_loss);
        Ok(())
    }

    fn read_head(&self) -> Result<Head, Fatal> {
        let mut parser = ItemParser::default();
        for part in (self.read_parts)() {
            parser.push(&part?);
            if let Some(head) = parser.head().map_err(corrupt_value_error)? {
                return Ok(head);
            }
        }
        Err(corrupt_value_error(DeserializeError::TOO_SHORT))
    }

    fn read_outline(&self, mut outline: StreamOutline) -> Result<StreamOutline, Fatal> {
        let parser = self.read_items(|item| match item {
            Item::Block(block) => outline.push_block(block),
            _ => Ok(()),
        })?;
        let tail = parser.tail().and_then(|tail| outline.read_tail(tail));
        tail.map(|()| outline).map_err(corrupt_value_error)
    }

    /// Visits all items. Returns the parser, which holds the value's tail.
    fn read_items(
        &self,
        mut visit: impl FnMut(Item<'_>) -> Result<(), DeserializeError>,
    ) -> Result<ItemParser, Fatal> {
        let mut parser = ItemParser::default();
        for part in (self.read_parts)() {
            parser.push(&part?);
            while let Some(item) = parser.next_item().map_err(corrupt_value_error)? {
                visit(item).map_err(corrupt_value_error)?;
            }
        }
        Ok(parser)
    }

    fn write_items(
        &mut self,
        writer: &mut FileWriter,
        mut encode: impl FnMut(Item<'_>, &mut RdbOutput<'_>),
    ) -> Result<(), Fatal> {
        let mut parser = ItemParser::default();
        for part in (self.read_parts)() {
            parser.push(&part?);
            while let Some(item) = parser.next_item().map_err(corrupt_value_error)? {
                encode(item, &mut writer.output());
            }
            (self.flush)(writer)?;
        }
        parser.tail().map(drop).map_err(corrupt_value_error)
    }
}
