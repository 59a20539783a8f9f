//! Borrowed views of values, independent of how they are stored.

use std::borrow::Cow;

use crate::net::resp::{Reply, parse_int};

use super::{Bloom, Custom, Hash, Json, List, Set, SortedSet, Stream, Text, Value, ValueVariant};

/// The length of the longest string that Redis encodes as `embstr`.
const EMBSTR_BYTES_MAX: usize = 44;

/// A borrowed string: bytes or an integer.
#[derive(Debug, Clone, Copy)]
pub enum StringRef<'v> {
    /// An integer in canonical decimal form (Redis' `int` encoding).
    Int(i64),
    Bytes(&'v [u8]),
    /// Bytes that were modified in place (as by `APPEND`). Redis encodes these as `raw`, whatever their length.
    Growable(&'v [u8]),
}

impl<'v> StringRef<'v> {
    /// Wraps `bytes`, parsing them if they are a canonical integer.
    #[inline]
    pub fn from_bytes(bytes: &'v [u8]) -> Self {
        // Skip the parse unless the first byte could start an integer.
        if bytes.len() <= 20
            && matches!(bytes.first(), Some(b'0'..=b'9' | b'-'))
            && let Some(number) = parse_int(bytes)
        {
            return StringRef::Int(number);
        }
        StringRef::Bytes(bytes)
    }

    /// Makes an owned copy.
    pub fn to_text(self) -> Text {
        match self {
            StringRef::Int(number) => Text::from_int(number),
            StringRef::Bytes(bytes) => Text::from_bytes(bytes),
            StringRef::Growable(bytes) => {
                let mut text = Text::from_bytes(b"");
                text.make_mut().extend_from_slice(bytes);
                text
            }
        }
    }

    /// The stored bytes, or `None` for an integer.
    #[inline]
    pub fn bytes(self) -> Option<&'v [u8]> {
        match self {
            StringRef::Int(_) => None,
            StringRef::Bytes(bytes) | StringRef::Growable(bytes) => Some(bytes),
        }
    }

    /// The bytes. Allocates for an integer.
    #[inline]
    pub fn as_bytes(self) -> Cow<'v, [u8]> {
        match self {
            StringRef::Int(number) => {
                Cow::Owned(itoa::Buffer::new().format(number).as_bytes().to_vec())
            }
            StringRef::Bytes(bytes) | StringRef::Growable(bytes) => Cow::Borrowed(bytes),
        }
    }

    /// Converts the string to a bulk reply without copying.
    #[inline]
    pub fn into_reply(self) -> Reply<'v> {
        match self {
            StringRef::Int(number) => Reply::BulkInt(number),
            StringRef::Bytes(bytes) | StringRef::Growable(bytes) => Reply::bulk(bytes),
        }
    }

    /// The string's value, if it is a canonical integer.
    pub fn as_int(self) -> Option<i64> {
        match self {
            StringRef::Int(number) => Some(number),
            StringRef::Bytes(bytes) | StringRef::Growable(bytes) => parse_int(bytes),
        }
    }

    /// The length in bytes. O(1), or O(digits) for an integer.
    pub fn len(self) -> usize {
        match self {
            StringRef::Int(number) => itoa::Buffer::new().format(number).len(),
            StringRef::Bytes(bytes) | StringRef::Growable(bytes) => bytes.len(),
        }
    }

    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// Redis' name of the representation.
    pub fn encoding(self) -> &'static str {
        match self {
            StringRef::Int(_) => "int",
            StringRef::Bytes(bytes) if bytes.len() <= EMBSTR_BYTES_MAX => "embstr",
            StringRef::Bytes(_) | StringRef::Growable(_) => "raw",
        }
    }

    /// The representation that `SET` would give these bytes.
    pub fn encoding_after_set(self) -> &'static str {
        match self.len() {
            _ if self.as_int().is_some() => "int",
            ..=EMBSTR_BYTES_MAX => "embstr",
            _ => "raw",
        }
    }
}

/// A borrowed value.
#[derive(Debug, Clone, Copy)]
pub enum ValueRef<'v> {
    String(StringRef<'v>),
    List(&'v List),
    Set(&'v Set),
    Hash(&'v Hash),
    SortedSet(&'v SortedSet),
    Stream(&'v Stream),
    Json(&'v Json),
    Bloom(&'v Bloom),
    Custom(&'v Custom),
}

impl ValueRef<'_> {
    /// Redis' name of the type (`TYPE`).
    pub fn type_name(self) -> &'static str {
        match self {
            ValueRef::String(_) => "string",
            ValueRef::List(_) => "list",
            ValueRef::Set(_) => "set",
            ValueRef::Hash(_) => "hash",
            ValueRef::SortedSet(_) => "zset",
            ValueRef::Stream(_) => "stream",
            ValueRef::Json(_) => Json::TYPE_NAME,
            ValueRef::Bloom(_) => Bloom::TYPE_NAME,
            ValueRef::Custom(custom) => custom.name(),
        }
    }

    /// Redis' name of the representation (`OBJECT ENCODING`).
    pub fn encoding(self) -> &'static str {
        match self {
            ValueRef::String(string) => string.encoding(),
            ValueRef::List(list) => list.encoding(),
            ValueRef::Set(set) => set.encoding(),
            ValueRef::Hash(hash) => hash.encoding(),
            ValueRef::SortedSet(set) => set.encoding(),
            ValueRef::Stream(_) => "stream",
            // Redis reports module values as `raw` too.
            ValueRef::Json(_) | ValueRef::Bloom(_) | ValueRef::Custom(_) => "raw",
        }
    }

    /// Whether the value is an empty collection, whose key must be deleted. False for streams and custom values.
    pub fn is_empty_collection(self) -> bool {
        match self {
            ValueRef::String(_)
            | ValueRef::Stream(_)
            | ValueRef::Json(_)
            | ValueRef::Bloom(_)
            | ValueRef::Custom(_) => false,
            ValueRef::List(list) => list.is_empty(),
            ValueRef::Set(set) => set.is_empty(),
            ValueRef::Hash(hash) => hash.is_empty(),
            ValueRef::SortedSet(set) => set.is_empty(),
        }
    }

    /// The value's size in elements, equal on every replica. A string, document or Bloom filter counts as one element
    /// per 64 bytes. A custom value counts as one element, since only application code processes it.
    pub fn element_count(self) -> usize {
        match self {
            ValueRef::String(string) => string.len() / 64,
            ValueRef::List(list) => list.len(),
            ValueRef::Set(set) => set.len(),
            ValueRef::Hash(hash) => hash.len(),
            ValueRef::SortedSet(set) => set.len(),
            ValueRef::Stream(stream) => stream.len(),
            ValueRef::Json(json) => json.packed_len() / 64,
            ValueRef::Bloom(filter) => filter.bitmap_bytes() / 64,
            ValueRef::Custom(_) => 1,
        }
    }

    /// Makes an owned copy. O(size of the value).
    pub fn to_value(self) -> Value {
        match self {
            ValueRef::String(string) => Value::String(string.to_text()),
            ValueRef::List(list) => list.clone().into_value(),
            ValueRef::Set(set) => set.clone().into_value(),
            ValueRef::Hash(hash) => hash.clone().into_value(),
            ValueRef::SortedSet(set) => set.clone().into_value(),
            ValueRef::Stream(stream) => stream.clone().into_value(),
            // A clone would share its pages, so writes to it would take memory that was already counted.
            ValueRef::Json(json) => Json::from_packed(&json.root().to_packed()).into_value(),
            ValueRef::Bloom(filter) => filter.clone().into_value(),
            ValueRef::Custom(custom) => custom.clone().into_value(),
        }
    }
}

/// The non-string value types, numbered as in the header of a keyspace entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum NonStringType {
    List,
    Set,
    Hash,
    SortedSet,
    Stream,
    Json,
    Bloom,
    Custom,
}

/// A value other than a string. A keyspace entry stores these by pointer.
///
/// # Safety
/// `TYPE` must be unique to the implementor, since a keyspace entry casts its pointer based on `TYPE` alone.
pub unsafe trait NonStringValue: ValueVariant {
    const TYPE: NonStringType;
}

// SAFETY: each implementor has a distinct `TYPE`.
unsafe impl NonStringValue for List {
    const TYPE: NonStringType = NonStringType::List;
}

// SAFETY: as above.
unsafe impl NonStringValue for Set {
    const TYPE: NonStringType = NonStringType::Set;
}

// SAFETY: as above.
unsafe impl NonStringValue for Hash {
    const TYPE: NonStringType = NonStringType::Hash;
}

// SAFETY: as above.
unsafe impl NonStringValue for SortedSet {
    const TYPE: NonStringType = NonStringType::SortedSet;
}

// SAFETY: as above.
unsafe impl NonStringValue for Stream {
    const TYPE: NonStringType = NonStringType::Stream;
}

// SAFETY: as above.
unsafe impl NonStringValue for Json {
    const TYPE: NonStringType = NonStringType::Json;
}

// SAFETY: as above.
unsafe impl NonStringValue for Bloom {
    const TYPE: NonStringType = NonStringType::Bloom;
}
