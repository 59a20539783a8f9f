//! Small collections, packed into one allocation with a thin pointer.
//!
//! A [`Thin`] points to a packed [`Block`] or to a boxed large form; the first byte distinguishes them. The form
//! depends on a collection's history, and affects only speed and memory: order, reported encoding and image are the
//! same in both.
//!
//! The collection types and their large forms are in `hash`, `set`, `list` and `zset`.

mod block;
mod either;
pub mod elements;
pub mod integers;
pub mod records;
mod run;
pub mod scored;
mod thin;

pub use block::Block;
pub use either::Either;
pub use run::{RUN_BYTES, Run};
pub use thin::{Thin, View, ViewMut};

/// The maximum members of a packed collection. Lookups compare their tags 8 at a time.
pub const PACKED_MAX: usize = 256;

/// The maximum size of a packed collection, which bounds the bytes that a change moves.
pub const PACKED_BYTES_MAX: usize = 8192;

/// The member count at which a large collection may be repacked. Far below [`PACKED_MAX`], to avoid repeated
/// conversions.
pub const REPACKED_MAX: usize = PACKED_MAX / 4;

/// The packed form is full: the caller must convert to the large form.
#[derive(Debug, PartialEq, Eq)]
pub struct Full;

/// Whether to try repacking a large collection of `len` members. Not tried on every removal, since long members make it
/// fail.
pub fn may_repack(len: usize) -> bool {
    len <= REPACKED_MAX && len.is_power_of_two()
}
