//! Reads a serialized value (`serialize.rs`) item by item, so that a large one need not be in memory at once.
//!
//! A serialized value is a [`Head`], a sequence of [`Item`]s, and a *tail*. Only streams (their consumer groups and
//! idempotent producers) and custom values (their whole content) have a tail.

use super::field::{ByteReader, DeserializeError};
use super::hash::FLAG_HAS_EXPIRIES;
use super::stream::{StreamBlock, StreamHeader};
use super::type_tag::{
    TYPE_BLOOM, TYPE_CUSTOM, TYPE_HASH, TYPE_IDEMPOTENT_STREAM, TYPE_JSON, TYPE_LIST, TYPE_SET,
    TYPE_SORTED_SET, TYPE_STREAM, TYPE_STRING,
};

/// A value's type, with what precedes its items.
#[derive(Debug, Clone, Copy)]
pub enum Kind {
    String,
    List { flags: u8 },
    Set { flags: u8 },
    Hash { flags: u8 },
    SortedSet { flags: u8 },
    Stream(StreamHeader),
    Json,
    Bloom,
    Custom,
}

/// The start of a serialized value.
#[derive(Debug, Clone, Copy)]
pub struct Head {
    pub kind: Kind,
    /// The number of a collection's elements or a stream's blocks; for other types, of their bytes.
    pub count: usize,
}

pub enum Item<'b> {
    /// Some bytes of a string, of a packed document, or of a Bloom filter's bitmaps.
    Bytes(&'b [u8]),
    /// An element of a list, or a member of a set.
    Element(&'b [u8]),
    Field(&'b [u8], &'b [u8]),
    /// A field's name and its expiry in Unix ms. The expiries follow all fields.
    FieldExpiry(&'b [u8], u64),
    Scored(&'b [u8], f64),
    Block(StreamBlock),
    /// A Bloom filter's encoded outline, which precedes its bytes.
    BloomOutline(&'b [u8]),
}

impl Head {
    /// # Errors
    /// The input is too short, or has an unknown type.
    pub fn read(reader: &mut ByteReader<'_>) -> Result<Head, DeserializeError> {
        let kind = match reader.byte()? {
            TYPE_STRING => Kind::String,
            TYPE_LIST => Kind::List {
                flags: reader.byte()?,
            },
            TYPE_SET => Kind::Set {
                flags: reader.byte()?,
            },
            TYPE_HASH => Kind::Hash {
                flags: reader.byte()?,
            },
            TYPE_SORTED_SET => Kind::SortedSet {
                flags: reader.byte()?,
            },
            TYPE_STREAM => Kind::Stream(StreamHeader::deserialize(reader, false)?),
            TYPE_IDEMPOTENT_STREAM => Kind::Stream(StreamHeader::deserialize(reader, true)?),
            TYPE_JSON => Kind::Json,
            TYPE_BLOOM => Kind::Bloom,
            TYPE_CUSTOM => Kind::Custom,
            _ => return Err(DeserializeError("unknown kind")),
        };
        let count = match kind {
            Kind::Custom => 0,
            _ => reader.u32()? as usize,
        };
        Ok(Head { kind, count })
    }

    pub fn has_field_expiries(&self) -> bool {
        matches!(self.kind, Kind::Hash { flags } if flags & FLAG_HAS_EXPIRIES != 0)
    }
}

/// The position within a value's items.
#[derive(Clone, Copy)]
pub(super) struct ItemCursor {
    head: Head,
    remaining: usize,
    is_in_expiries: bool,
    is_at_outline: bool,
}

impl ItemCursor {
    pub fn new(head: Head) -> ItemCursor {
        ItemCursor {
            head,
            remaining: head.count,
            is_in_expiries: false,
            is_at_outline: matches!(head.kind, Kind::Bloom),
        }
    }

    /// Reads the next item, or returns `None` at the tail. After an error, the cursor and `reader` are undefined.
    #[inline]
    pub fn next<'b>(
        &mut self,
        reader: &mut ByteReader<'b>,
    ) -> Result<Option<Item<'b>>, DeserializeError> {
        if self.remaining == 0 && self.head.has_field_expiries() && !self.is_in_expiries {
            (self.remaining, self.is_in_expiries) = (reader.u32()? as usize, true);
        }
        if self.remaining == 0 {
            return Ok(None);
        }
        let item = match self.head.kind {
            Kind::Bloom if self.is_at_outline => {
                self.is_at_outline = false;
                return Ok(Some(Item::BloomOutline(reader.field()?)));
            }
            Kind::String | Kind::Json | Kind::Bloom | Kind::Custom => {
                let bytes = reader.take(self.remaining.min(reader.rest().len()).max(1))?;
                self.remaining -= bytes.len();
                return Ok(Some(Item::Bytes(bytes)));
            }
            Kind::List { .. } | Kind::Set { .. } => Item::Element(reader.field()?),
            Kind::Hash { .. } if self.is_in_expiries => {
                Item::FieldExpiry(reader.field()?, reader.u64()?)
            }
            Kind::Hash { .. } => Item::Field(reader.field()?, reader.field()?),
            Kind::SortedSet { .. } => Item::Scored(reader.field()?, reader.f64()?),
            Kind::Stream(_) => Item::Block(StreamBlock::deserialize(reader)?),
        };
        self.remaining -= 1;
        Ok(Some(item))
    }
}

/// Parses a serialized value that arrives in order, cut anywhere. It buffers one incomplete item, and the tail.
#[derive(Default)]
pub struct ItemParser {
    buffer: Vec<u8>,
    /// The bytes of `buffer` that are parsed.
    offset: usize,
    cursor: Option<ItemCursor>,
}

impl ItemParser {
    /// Adds the value's next bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.drain(..std::mem::take(&mut self.offset));
        self.buffer.extend_from_slice(bytes);
    }

    /// The value's head, once it has arrived.
    ///
    /// # Errors
    /// The value is malformed.
    pub fn head(&mut self) -> Result<Option<Head>, DeserializeError> {
        if self.cursor.is_none() {
            let mut reader = ByteReader::new(&self.buffer);
            if let Some(head) = unless_too_short(Head::read(&mut reader))? {
                self.offset = self.buffer.len() - reader.rest().len();
                self.cursor = Some(ItemCursor::new(head));
            }
        }
        Ok(self.cursor.map(|cursor| cursor.head))
    }

    /// The next item, if it has arrived.
    ///
    /// # Errors
    /// The value is malformed.
    pub fn next_item(&mut self) -> Result<Option<Item<'_>>, DeserializeError> {
        self.head()?;
        let Some(mut cursor) = self.cursor else {
            return Ok(None);
        };
        let mut reader = ByteReader::new(&self.buffer[self.offset..]);
        let Some(item) = unless_too_short(cursor.next(&mut reader))? else {
            return Ok(None);
        };
        (self.cursor, self.offset) = (Some(cursor), self.buffer.len() - reader.rest().len());
        Ok(item)
    }

    /// The tail. Call this after the last bytes, once [`ItemParser::next_item`] has returned `None`.
    ///
    /// # Errors
    /// Items are missing.
    pub fn tail(&self) -> Result<&[u8], DeserializeError> {
        let mut cursor = self.cursor.ok_or(DeserializeError::TOO_SHORT)?;
        match cursor.next(&mut ByteReader::new(&[]))? {
            None => Ok(&self.buffer[self.offset..]),
            Some(_) => Err(DeserializeError::TOO_SHORT),
        }
    }
}

fn unless_too_short<T>(result: Result<T, DeserializeError>) -> Result<Option<T>, DeserializeError> {
    match result {
        Err(DeserializeError::TOO_SHORT) => Ok(None),
        result => result.map(Some),
    }
}
