//! Builds a value from its serialized form (`serialize.rs`), at once or from parts.

use super::field::{ByteReader, DeserializeError};
use super::items::{Head, Item, ItemCursor, ItemParser, Kind};
use super::json::JsonBuilder;
use super::{
    Bloom, BloomOutline, Custom, EncodingLimits, Hash, List, Set, SortedSet, Stream, Text, Value,
    ValueVariant,
};

/// A value whose items are being read. The second field is the serialized byte of flags.
enum PartialValue {
    String(Vec<u8>),
    List(List, u8),
    Set(Set, u8),
    Hash(Hash, u8),
    SortedSet(SortedSet, u8),
    /// The second field says whether the tail has idempotent producers.
    Stream(Box<Stream>, bool),
    Json(JsonBuilder),
    /// The second field is the number of bytes that the bitmaps have received.
    Bloom(Box<Bloom>, usize),
    Custom,
}

impl PartialValue {
    fn new(head: Head) -> PartialValue {
        match head.kind {
            Kind::String => PartialValue::String(Vec::with_capacity(head.count)),
            Kind::List { flags } => PartialValue::List(List::default(), flags),
            Kind::Set { flags } => PartialValue::Set(Set::default(), flags),
            Kind::Hash { flags } => PartialValue::Hash(Hash::default(), flags),
            Kind::SortedSet { flags } => PartialValue::SortedSet(SortedSet::default(), flags),
            Kind::Stream(header) => PartialValue::Stream(
                Box::new(Stream::from_header(header)),
                header.has_idempotency,
            ),
            Kind::Json => PartialValue::Json(JsonBuilder::default()),
            Kind::Bloom => PartialValue::Bloom(Box::default(), 0),
            Kind::Custom => PartialValue::Custom,
        }
    }

    #[inline]
    fn add(&mut self, item: Item<'_>) -> Result<(), DeserializeError> {
        let limits = &EncodingLimits::UNLIMITED;
        match (self, item) {
            (PartialValue::String(string), Item::Bytes(bytes)) => string.extend_from_slice(bytes),
            (PartialValue::List(list, _), Item::Element(element)) => list.push_back(element),
            (PartialValue::Set(set, _), Item::Element(member)) => {
                set.insert(member, limits);
            }
            (PartialValue::Hash(hash, _), Item::Field(field, value)) => {
                hash.insert(field, value, limits);
            }
            (PartialValue::Hash(hash, _), Item::FieldExpiry(field, at_ms)) => {
                hash.get(field)
                    .ok_or(DeserializeError("an expiry without a field"))?;
                hash.set_expiry(field, Some(at_ms));
            }
            (PartialValue::SortedSet(set, _), Item::Scored(member, score)) => {
                if score.is_nan() {
                    return Err(DeserializeError("a score is not a number"));
                }
                set.insert(member, score, limits);
            }
            (PartialValue::Stream(stream, _), Item::Block(block)) => stream.push_block(block)?,
            (PartialValue::Json(builder), Item::Bytes(bytes)) => builder.push(bytes)?,
            (PartialValue::Bloom(filter, _), Item::BloomOutline(outline)) => {
                **filter = Bloom::from_outline(BloomOutline::from_bytes(outline)?);
            }
            (PartialValue::Bloom(filter, position), Item::Bytes(bytes)) => {
                filter.write_at(*position, bytes)?;
                *position += bytes.len();
            }
            _ => unreachable!("the head determines both the value and its items"),
        }
        Ok(())
    }

    fn finish(self, tail: &mut ByteReader<'_>) -> Result<Value, DeserializeError> {
        Ok(match self {
            PartialValue::String(bytes) => Value::String(Text::from_vec(bytes)),
            PartialValue::List(list, flags) => Value::List(list.with_serialized_flags(flags)),
            PartialValue::Set(set, flags) => Value::Set(set.with_serialized_flags(flags)?),
            PartialValue::Hash(hash, flags) => Value::Hash(hash.with_serialized_flags(flags)),
            PartialValue::SortedSet(set, flags) => {
                Value::SortedSet(set.with_serialized_flags(flags))
            }
            PartialValue::Stream(mut stream, has_idempotency) => {
                stream.deserialize_tail(tail, has_idempotency)?;
                Value::Stream(stream)
            }
            PartialValue::Json(builder) => Value::Json(builder.finish()?),
            PartialValue::Bloom(filter, position) => {
                if position == 0 || position != filter.bitmap_bytes() {
                    return Err(DeserializeError("a Bloom filter lacks bytes"));
                }
                Value::Bloom(filter)
            }
            PartialValue::Custom => Custom::deserialize(tail)?.into_value(),
        })
    }
}

impl Value {
    /// Reads one value, leaving any following bytes in `reader`.
    ///
    /// # Errors
    /// The serialized value is malformed.
    pub fn deserialize(reader: &mut ByteReader<'_>) -> Result<Value, DeserializeError> {
        let head = Head::read(reader)?;
        if let Kind::String = head.kind {
            let bytes = reader.take(head.count)?;
            return Ok(Value::String(Text::from_bytes_detect_int(bytes)));
        }
        let (mut value, mut cursor) = (PartialValue::new(head), ItemCursor::new(head));
        while let Some(item) = cursor.next(reader)? {
            value.add(item)?;
        }
        value.finish(reader)
    }
}

/// Builds a value from the parts of its serialized form, which must arrive in order.
#[derive(Default)]
pub struct ValueBuilder {
    parser: ItemParser,
    value: Option<PartialValue>,
}

impl ValueBuilder {
    /// O(size of the part).
    ///
    /// # Errors
    /// The serialized value is malformed.
    pub fn push(&mut self, part: &[u8]) -> Result<(), DeserializeError> {
        self.parser.push(part);
        let Some(head) = self.parser.head()? else {
            return Ok(());
        };
        let value = self.value.get_or_insert_with(|| PartialValue::new(head));
        while let Some(item) = self.parser.next_item()? {
            value.add(item)?;
        }
        Ok(())
    }

    /// # Errors
    /// The serialized value is malformed or incomplete.
    pub fn finish(self) -> Result<Value, DeserializeError> {
        let mut tail = ByteReader::new(self.parser.tail()?);
        let value = self.value.ok_or(DeserializeError::TOO_SHORT)?;
        let value = value.finish(&mut tail)?;
        tail.expect_end().map(|()| value)
    }
}
