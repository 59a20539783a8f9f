//! Small collections, packed into one allocation with a thin pointer.
//!
//! A [`CollectionPtr`] points either to a packed [`Block`] or to the boxed representation that large collections use.
//! The first byte at its address distinguishes them. Which representation a collection has depends on its past sizes,
//! and affects only speed and memory: member order, `OBJECT ENCODING` and serialized bytes are the same in both.
//!
//! The collection types and their large forms are in `hash`, `set`, `list` and `zset`.

mod block;
mod either;
pub mod elements;
pub mod integers;
mod list_node;
pub mod records;
pub mod scored;
mod thin;

pub use block::Block;
pub use either::Either;
pub use list_node::{LIST_NODE_BYTES, ListNode};
pub use thin::{CollectionPtr, View, ViewMut};

/// The maximum member count of a packed set or sorted set. A lookup scans one-byte fingerprints of the names, 8 at a time.
pub const PACKED_MEMBERS_MAX: usize = 256;

/// The maximum size of a packed collection, which bounds the bytes moved by one insertion or removal.
pub const PACKED_BYTES_MAX: usize = 8192;

/// A hash stays packed up to this many fields, as in Redis. Beyond [`PACKED_BYTES_MAX`], its fields and values must
/// average at most [`SHORT_PAIR_BYTES`]: for longer ones, an allocation each adds little.
pub const PACKED_FIELDS_MAX: usize = 512;
pub const SHORT_PAIR_BYTES: usize = 64;

/// The highest member count at which a large collection may be converted back to the packed form ("repacked"). Far
/// below [`PACKED_MEMBERS_MAX`], to avoid converting back and forth.
pub const REPACK_MEMBERS_MAX: usize = PACKED_MEMBERS_MAX / 4;

/// The packed form is full: the caller must convert to the large form.
#[derive(Debug, PartialEq, Eq)]
pub struct BlockFull;

/// Whether to try repacking a large collection of `len` members. Repacking fails if the members are too long, so to
/// limit wasted work it is tried only when `len` is a power of two.
pub fn should_try_repack(len: usize) -> bool {
    len <= REPACK_MEMBERS_MAX && len.is_power_of_two()
}
