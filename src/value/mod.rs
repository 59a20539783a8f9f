//! The data structures behind keys, with their small forms. Synchronous, no clock, no randomness.
//!
//! Invariants
//! - Equal histories give equal structures, iteration order included: what a replica does may
//!   depend on the order of a set's members, so no structure iterates in the order of a hash.
//! - A collection is never empty while it is in the keyspace, unless it is a stream.
//! - Every structure round-trips through [`Value::write_image`] and [`Value::read_image`], order
//!   included.
//!
//! - A collection grows and shrinks in steps that take less than a millisecond, however large it is, and
//!   gives memory back as it shrinks. It knows what it has of the allocator.
//!
//! Small collections are packed into one allocation (`packed`), of large ones each member is one
//! (`members`), which all that leads there shares.
//!
//! Not done here: what commands make of them (`command/`), and expiry (`keyspace/`).

pub mod chunk;
pub mod custom;
mod digest;
mod encoding;
mod expiries;
mod extended;
mod field;
mod hash;
mod image;
mod list;
mod member;
mod members;
mod order;
mod packed;
mod sample;
mod set;
mod stream;
mod text;
mod view;
mod zset;

pub use custom::{Custom, CustomType};
pub use digest::{DIGEST_BYTES, Digest};
pub use encoding::{EncodingLimits, IdempotencyWindow};
pub use extended::Extended;
pub use field::{ImageError, ImageReader};
pub use hash::{Fields, Hash};
pub use image::string_of_image;
pub use list::List;
pub use member::Member;
pub use set::Set;
pub use stream::{
    Claim, Claimed, Consumer, Group, Idempotency, Pending, References, Stream, StreamEntry,
    StreamId, StreamRules, Trim, TrimPlan, TrimTo,
};
pub use text::Text;
pub use view::{StringRef, Structure, Type, ValueRef};
pub use zset::SortedSet;

/// The value of a key.
#[derive(Debug, Clone)]
pub enum Value {
    String(Text),
    List(List),
    Set(Set),
    Hash(Hash),
    SortedSet(SortedSet),
    Stream(Box<Stream>),
    /// Of an application.
    Custom(Box<Custom>),
}

impl Value {
    /// The value for looking at.
    #[inline]
    pub fn view(&self) -> ValueRef<'_> {
        match self {
            Value::String(text) => ValueRef::String(text.view()),
            Value::List(list) => ValueRef::List(list),
            Value::Set(set) => ValueRef::Set(set),
            Value::Hash(hash) => ValueRef::Hash(hash),
            Value::SortedSet(set) => ValueRef::SortedSet(set),
            Value::Stream(stream) => ValueRef::Stream(stream),
            Value::Custom(custom) => ValueRef::Custom(custom),
        }
    }

    /// Redis' name of the type (`TYPE`).
    pub fn type_name(&self) -> &'static str {
        self.view().type_name()
    }

    /// Whether a collection has no element left, so that its key must go. A stream's stays.
    pub fn is_empty_collection(&self) -> bool {
        self.view().is_empty_collection()
    }

    /// Bytes that the value takes beyond its place in the table: of collections what the allocator gave for
    /// them, else estimated. O(1).
    pub fn heap_bytes(&self) -> usize {
        match self {
            Value::String(text) => text.heap_bytes(),
            Value::List(list) => list.heap_bytes(),
            Value::Set(set) => set.heap_bytes(),
            Value::Hash(hash) => hash.heap_bytes(),
            Value::SortedSet(set) => set.heap_bytes(),
            Value::Stream(stream) => stream.heap_bytes(),
            Value::Custom(custom) => custom.heap_bytes(),
        }
    }
}

/// A structure that a [`Value`] can hold.
pub trait Kind: Sized {
    fn into_value(self) -> Value;

    /// Bytes that it takes beyond its place in the table, estimated. O(1).
    fn heap_bytes(&self) -> usize;

    /// Whether a part of it has an expiry of its own. O(log n).
    #[inline]
    fn has_volatile_fields(&self) -> bool {
        false
    }

    /// Moves to another place in memory where its own `is_sparse`. What is large stays.
    fn defrag(&mut self, _is_sparse: &dyn Fn(*const u8) -> bool) {}
}

impl Kind for Text {
    #[inline]
    fn heap_bytes(&self) -> usize {
        Text::heap_bytes(self)
    }

    fn into_value(self) -> Value {
        Value::String(self)
    }
}
