//! The value types and their compact encodings. This code is synchronous and deterministic: its results depend on no
//! clock and no random numbers.
//!
//! Invariants
//! - The same sequence of commands gives the same data structure, including its iteration order. A command's effect may
//!   depend on the order of a set's members, so no data structure iterates in hash order.
//! - A collection is never empty while it is in the keyspace, unless it is a stream.
//! - Every value, including its iteration order, round-trips through its serialized form ([`Value::serialize`],
//!   [`Value::deserialize`]).
//! - A collection resizes incrementally, in steps of under a millisecond, however large it is. It releases memory as it
//!   shrinks, and tracks its allocated size.
//!
//! A small collection is packed into one allocation (`packed`). A large one has one allocation per member (`members`),
//! and all its lookup structures point to that one copy. A checkpoint writes a large value in parts (`parts`), and a
//! slot move copies it in patches (`patch`). A script records its changes, to undo them (`undo`).
//!
//! Commands are in `command/`, and key expiry is in `data/keyspace/`.

mod bloom;
pub mod chunk;
pub mod custom;
mod defrag;
mod deserialize;
mod digest;
mod encoding;
mod expiries;
mod extended;
mod field;
mod hash;
pub mod items;
pub mod json;
mod list;
mod member;
mod member_patches;
mod members;
mod packed;
#[cfg(any(test, feature = "sim"))]
mod part_joiner;
mod parts;
mod patch;
mod patch_reader;
mod receipt;
mod recording;
mod sample;
mod score_tree;
mod serialize;
mod set;
mod stream;
mod text;
mod type_tag;
pub mod undo;
mod varint;
mod view;
mod zset;

pub use bloom::{Bloom, BloomHash, BloomLayer, BloomOutline, BloomParameters, GrowthError};
pub use custom::{Custom, CustomType};
pub use defrag::Relocator;
pub use deserialize::ValueBuilder;
pub use digest::{DIGEST_BYTES, Digest};
pub use encoding::{EncodingLimits, IdempotencyWindow};
pub use extended::LongDouble;
pub use field::{ByteReader, DeserializeError};
pub use hash::{Hash, LiveFields};
pub use json::Json;
pub use list::List;
pub use member::Member;
#[cfg(any(test, feature = "sim"))]
pub use part_joiner::PartJoiner;
pub use parts::{Indivisible, PartSink, ValueSnapshot};
pub use patch::{PatchBudget, PatchWriter, Patchable};
pub use patch_reader::Patch;
pub use receipt::{Fingerprint, Receipt};
pub use sample::SampleRound;
pub use serialize::{is_module_type, string_from_serialized};
pub use set::Set;
pub use stream::{
    ClaimParameters, ClaimResult, Consumer, ConsumerGroup, IdempotencyState, PendingEntry,
    ReferencePolicy, Stream, StreamEntry, StreamId, StreamOutline, StreamRules, TrimOptions,
    TrimPlan, TrimThreshold,
};
pub use text::Text;
pub use view::{NonStringType, NonStringValue, StringRef, ValueRef};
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
    Json(Json),
    Bloom(Box<Bloom>),
    /// A type defined by the embedding application.
    Custom(Box<Custom>),
}

impl Value {
    /// Borrows the value for reading.
    #[inline]
    pub fn view(&self) -> ValueRef<'_> {
        match self {
            Value::String(text) => ValueRef::String(text.view()),
            Value::List(list) => ValueRef::List(list),
            Value::Set(set) => ValueRef::Set(set),
            Value::Hash(hash) => ValueRef::Hash(hash),
            Value::SortedSet(set) => ValueRef::SortedSet(set),
            Value::Stream(stream) => ValueRef::Stream(stream),
            Value::Json(json) => ValueRef::Json(json),
            Value::Bloom(filter) => ValueRef::Bloom(filter),
            Value::Custom(custom) => ValueRef::Custom(custom),
        }
    }

    /// Redis' name of the type (`TYPE`).
    pub fn type_name(&self) -> &'static str {
        self.view().type_name()
    }

    /// Whether the value is an empty collection, whose key must be deleted. False for streams.
    pub fn is_empty_collection(&self) -> bool {
        self.view().is_empty_collection()
    }

    /// The heap bytes outside the keyspace entry: the allocated size for collections, otherwise an estimate. O(1).
    pub fn heap_bytes(&self) -> usize {
        match self {
            Value::String(text) => text.heap_bytes(),
            Value::List(list) => list.heap_bytes(),
            Value::Set(set) => set.heap_bytes(),
            Value::Hash(hash) => hash.heap_bytes(),
            Value::SortedSet(set) => set.heap_bytes(),
            Value::Stream(stream) => stream.heap_bytes(),
            Value::Json(json) => json.heap_bytes(),
            Value::Bloom(filter) => filter.heap_bytes(),
            Value::Custom(custom) => custom.heap_bytes(),
        }
    }
}

/// The Rust type held by one of the [`Value`] variants, such as [`List`] or [`Set`].
pub trait ValueVariant: Sized {
    fn into_value(self) -> Value;

    /// The estimated heap bytes outside the keyspace entry. O(1).
    fn heap_bytes(&self) -> usize;

    /// Whether the value is a hash in which some field has a TTL. O(log n).
    #[inline]
    fn has_volatile_fields(&self) -> bool {
        false
    }

    /// Runs one step of defragmentation, and returns the cursor of the next. The first cursor is 0. If the value changes
    /// between steps, some allocations may be missed.
    fn defrag(&mut self, _cursor: usize, _relocator: &mut Relocator<'_>) -> Option<usize> {
        None
    }

    /// Adds the value's current state to `snapshot`, which then writes it in parts.
    ///
    /// # Errors
    /// The value must be serialized whole.
    fn add_to_snapshot(&mut self, _snapshot: &mut ValueSnapshot) -> Result<(), Indivisible> {
        Err(Indivisible)
    }
}
