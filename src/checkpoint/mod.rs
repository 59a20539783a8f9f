//! The durable image: a keyspace as it was at one position of the log, on disk in fjall.
//!
//! An image is a base and a few layers on it. A checkpoint writes what changed since the one before, and
//! which keys are gone: a layer. When the layers have become many or large ([`crate::limits`]), or a
//! shard does not know what changed, it writes everything: a base.
//!
//! Each is written beside those before it, in a keyspace of the storage engine of its own
//! (`image-<generation>`). Only when all its rows are on disk does the manifest name it; only then is
//! dropped what no longer counts. So there is a whole image at every moment, or none yet.
//!
//! | keyspace | key | value |
//! |---|---|---|
//! | `manifest` | `newest` | the [`CheckpointMeta`] with its layers, see `meta.rs` |
//! | `image-<generation>` | slot, database, form, .. see `row.rs` | checksum, record of a chunk |
//!
//! Who reads an image merges the layers (`merge.rs`): of each key the newest row counts. What may differ
//! from shard to shard, and from database to database, is whether older layers count there at all.
//!
//! Rows are in the order of slots, each with entries of one slot, so that a node with any number of
//! shards, or a follower that takes over a range of slots, reads what it needs side by side.
//!
//! A checkpoint also comes from another node: an [`Export`] there, piece by piece (`frame.rs`), into
//! an [`Import`] here, which writes an image like any other, and a [`SnapshotReader`] that hands it to the
//! shards of the running node.
//!
//! Invariants
//! - The storage engine blocks, so it is only called on the thread of the [`Store`] (`checkpoint`),
//!   on the threads that a load, an export or a snapshot reader starts, and by [`Store::open`].
//! - What waits for the thread is bounded in bytes ([`crate::limits::CHECKPOINT_QUEUE_BYTES`]);
//!   who feeds it waits for room, without blocking.
//! - Each row carries its checksum, a layer their number and sum, an image its number of entries. An
//!   image that is not whole is refused with the row named, never repaired.
//! - A checkpoint that fails leaves the one before as it was. The next attempt opens the storage
//!   engine anew, since a failed write poisons it.
//!
//! Not done here: when to write one, and what of the log can go then (`node/`); what the bytes of
//! a record mean to a keyspace, and what changed in it (`keyspace/`). Layers are not merged on disk: the
//! next base comes from the shards, which have it in memory.

#[cfg(not(feature = "sim"))]
mod database;
#[cfg(not(feature = "sim"))]
mod export;
#[cfg(not(feature = "sim"))]
mod frame;
#[cfg(not(feature = "sim"))]
mod import;
#[cfg(not(feature = "sim"))]
mod load;
#[cfg(not(feature = "sim"))]
mod merge;
#[cfg_attr(feature = "sim", allow(dead_code))]
mod meta;
#[cfg(not(feature = "sim"))]
mod migration;
#[cfg_attr(feature = "sim", allow(dead_code))]
mod queue;
#[cfg_attr(feature = "sim", allow(dead_code))]
mod row;
#[cfg(not(feature = "sim"))]
mod run_writer;
#[cfg(feature = "sim")]
mod simulated;
#[cfg_attr(feature = "sim", allow(dead_code))]
mod snapshot_reader;
#[cfg(not(feature = "sim"))]
mod store;
#[cfg(not(feature = "sim"))]
mod writer;

#[cfg(not(feature = "sim"))]
pub use export::{CheckpointScan, Export};
#[cfg(not(feature = "sim"))]
pub use import::Import;
pub use meta::{CheckpointMeta, Origin};
pub use queue::PutError;
#[cfg(feature = "sim")]
pub use simulated::{CheckpointDb, CheckpointScan, ChunkSink, Export, Import, Store, Writer};
pub use snapshot_reader::{SnapshotPart, SnapshotReader};
#[cfg(not(feature = "sim"))]
pub use store::Store;
#[cfg(not(feature = "sim"))]
pub use writer::{ChunkSink, Writer};

#[cfg(test)]
mod import_tests;
#[cfg(test)]
mod layer_tests;
#[cfg(test)]
mod round_trip_tests;
#[cfg(test)]
pub(crate) mod tests;
