//! Values as readers see them, wherever and in whatever form they lie.

use std::borrow::Cow;

use crate::resp::{Reply, parse_int};

use super::{Custom, Hash, Kind, List, Set, SortedSet, Stream, Text, Value};

/// Longest byte string that Redis calls `embstr`.
const EMBEDDED_MAX: usize = 44;

/// A string: bytes, or a number in their place.
#[derive(Debug, Clone, Copy)]
pub enum StringRef<'v> {
    /// Stands for its canonical form (Redis' `int` encoding).
    Int(i64),
    Bytes(&'v [u8]),
    /// Bytes that were changed in place.
    Grown(&'v [u8]),
}

impl<'v> StringRef<'v> {
    /// A value: numbers in their canonical form are kept as such.
    #[inline]
    pub fn of(bytes: &'v [u8]) -> Self {
        // Only what begins like a number is worth a parse.
        if bytes.len() <= 20
            && matches!(bytes.first(), Some(b'0'..=b'9' | b'-'))
            && let Some(number) = parse_int(bytes)
        {
            return StringRef::Int(number);
        }
        StringRef::Bytes(bytes)
    }

    /// A copy to keep.
    pub fn to_text(self) -> Text {
        match self {
            StringRef::Int(number) => Text::int(number),
            StringRef::Bytes(bytes) => Text::key(bytes),
            StringRef::Grown(bytes) => {
                let mut text = Text::key(b"");
                text.make_mut().extend_from_slice(bytes);
                text
            }
        }
    }

    /// The bytes when they are kept as such; `None` for a number.
    #[inline]
    pub fn bytes(self) -> Option<&'v [u8]> {
        match self {
            StringRef::Int(_) => None,
            StringRef::Bytes(bytes) | StringRef::Grown(bytes) => Some(bytes),
        }
    }

    /// The bytes, made for a number. O(1), or O(digits).
    #[inline]
    pub fn as_bytes(self) -> Cow<'v, [u8]> {
        match self {
            StringRef::Int(number) => {
                Cow::Owned(itoa::Buffer::new().format(number).as_bytes().to_vec())
            }
            StringRef::Bytes(bytes) | StringRef::Grown(bytes) => Cow::Borrowed(bytes),
        }
    }

    /// As a bulk reply, without a copy.
    #[inline]
    pub fn reply(self) -> Reply<'v> {
        match self {
            StringRef::Int(number) => Reply::BulkInt(number),
            StringRef::Bytes(bytes) | StringRef::Grown(bytes) => Reply::bulk(bytes),
        }
    }

    /// The number that the string is, in canonical form.
    pub fn as_int(self) -> Option<i64> {
        match self {
            StringRef::Int(number) => Some(number),
            StringRef::Bytes(bytes) | StringRef::Grown(bytes) => parse_int(bytes),
        }
    }

    /// Length in bytes. O(1), or O(digits).
    pub fn len(self) -> usize {
        match self {
            StringRef::Int(number) => itoa::Buffer::new().format(number).len(),
            StringRef::Bytes(bytes) | StringRef::Grown(bytes) => bytes.len(),
        }
    }

    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// Redis' name of the representation.
    pub fn encoding(self) -> &'static str {
        match self {
            StringRef::Int(_) => "int",
            StringRef::Bytes(bytes) if bytes.len() <= EMBEDDED_MAX => "embstr",
            StringRef::Bytes(_) | StringRef::Grown(_) => "raw",
        }
    }
}

/// The value of a key, for looking at.
#[derive(Debug, Clone, Copy)]
pub enum ValueRef<'v> {
    String(StringRef<'v>),
    List(&'v List),
    Set(&'v Set),
    Hash(&'v Hash),
    SortedSet(&'v SortedSet),
    Stream(&'v Stream),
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
            // As of a module's value.
            ValueRef::Custom(_) => "raw",
        }
    }

    /// Whether a collection has no element left, so that its key must go. A stream's stays, and an application's.
    pub fn is_empty_collection(self) -> bool {
        match self {
            ValueRef::String(_) | ValueRef::Stream(_) | ValueRef::Custom(_) => false,
            ValueRef::List(list) => list.is_empty(),
            ValueRef::Set(set) => set.is_empty(),
            ValueRef::Hash(hash) => hash.is_empty(),
            ValueRef::SortedSet(set) => set.is_empty(),
        }
    }

    /// Elements of a collection; of a string, how many it would be, each of 64 bytes. The same on every
    /// replica. An application's value counts as one: what works on it is the application.
    pub fn elements(self) -> usize {
        match self {
            ValueRef::String(string) => string.len() / 64,
            ValueRef::List(list) => list.len(),
            ValueRef::Set(set) => set.len(),
            ValueRef::Hash(hash) => hash.len(),
            ValueRef::SortedSet(set) => set.len(),
            ValueRef::Stream(stream) => stream.len(),
            ValueRef::Custom(_) => 1,
        }
    }

    /// A copy to keep. O(size of the value).
    pub fn to_value(self) -> Value {
        match self {
            ValueRef::String(string) => Value::String(string.to_text()),
            ValueRef::List(list) => list.clone().into_value(),
            ValueRef::Set(set) => set.clone().into_value(),
            ValueRef::Hash(hash) => hash.clone().into_value(),
            ValueRef::SortedSet(set) => set.clone().into_value(),
            ValueRef::Stream(stream) => stream.clone().into_value(),
            ValueRef::Custom(custom) => custom.clone().into_value(),
        }
    }
}

/// Types of values but for strings, as entries number them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Type {
    List,
    Set,
    Hash,
    SortedSet,
    Stream,
    Custom,
}

/// A structure that an entry keeps behind a pointer: every [`Kind`] but a string.
///
/// # Safety
/// `TYPE` is that of no other structure: it alone says what the pointer leads to.
pub unsafe trait Structure: Kind {
    const TYPE: Type;
}

// SAFETY: each has a type of its own.
unsafe impl Structure for List {
    const TYPE: Type = Type::List;
}

// SAFETY: as above.
unsafe impl Structure for Set {
    const TYPE: Type = Type::Set;
}

// SAFETY: as above.
unsafe impl Structure for Hash {
    const TYPE: Type = Type::Hash;
}

// SAFETY: as above.
unsafe impl Structure for SortedSet {
    const TYPE: Type = Type::SortedSet;
}

// SAFETY: as above.
unsafe impl Structure for Stream {
    const TYPE: Type = Type::Stream;
}
