//! Checkpoints: all Redis data as of one Raft log index, stored in fjall (an LSM-tree storage engine).
//!
//! A checkpoint consists of *layers*: a full base and a few incremental layers. An incremental layer holds the keys
//! changed or deleted since the previous checkpoint. Shards produce and consume this data as *chunks*: batches of
//! serialized records (`data/value/chunk.rs`). A new base is written when the incremental layers grow too many or too
//! large ([`crate::base::limits`]), or when a shard has not tracked its changes.
//!
//! Each layer has its own fjall keyspace (a column family), taken from a pool (`layer_pool.rs`). The *manifest* lists
//! the layers of the newest checkpoint. It references a layer only after all the layer's *rows* (fjall key-value pairs)
//! are durable, and obsolete layers are emptied only after that. So after the first checkpoint, a complete one always
//! exists.
//!
//! | fjall keyspace | row key | row value |
//! |---|---|---|
//! | `manifest` | `newest` | the [`CheckpointMeta`] with its layers, see `meta.rs` |
//! | `manifest` | `verified` | a copy of `newest`, unless a release that verifies nothing wrote one of the layers |
//! | `image-<number>` | slot, database, row type and Redis key, see `row.rs` | a checksum, then a chunk record |
//!
//! Readers merge the layers (`merge.rs`), and the newest row of each key wins. Each layer lists the slot ranges and
//! databases that it inherits from older layers; everywhere else, their rows are obsolete.
//!
//! Rows are sorted by slot and each row holds keys of only one slot, so any number of shards, or a follower that takes
//! over a slot range, can read their ranges in parallel.
//!
//! To transfer a checkpoint, the sender's [`Export`] streams frames (`frame.rs`) to the receiver's [`Import`], which
//! stores them as an ordinary base. A [`SnapshotReader`] then feeds it to the running shards.
//!
//! Invariants
//! - The storage engine blocks, so it is only called on the [`Store`]'s own thread (named `checkpoint`), on the threads
//!   that a load, an export or a snapshot reader starts, and by [`Store::open`].
//! - The store thread's queue of chunks is bounded in bytes ([`crate::base::limits::CHECKPOINT_QUEUE_BYTES`]).
//!   Producers wait asynchronously for capacity.
//! - A large value is written, read and transferred in parts.
//! - Each row has a checksum, each layer a row count and a sum of checksums, and each checkpoint a key count. A corrupt
//!   checkpoint is rejected with an error that names the row. Only one known kind of damage is repaired (`repair/`).
//! - A checkpoint is read back, with all its layers, before the manifest names it. That includes decoding its custom
//!   values. Only a verified checkpoint gets incremental ones on top.
//! - The number of checkpoints written has no effect on disk space, memory or descriptors.
//! - A failed checkpoint leaves the previous one intact. The next attempt reopens the storage engine, since a failed
//!   write poisons it.
//!
//! `node/` schedules checkpoints and purges the log; `data/keyspace/` interprets records and tracks changes. Layers are
//! never compacted on disk: the shards write the next base from memory.

#[cfg(not(feature = "sim"))]
mod custom_values;
#[cfg(not(feature = "sim"))]
mod database;
#[cfg(not(feature = "sim"))]
mod export;
#[cfg(not(feature = "sim"))]
mod frame;
#[cfg(not(feature = "sim"))]
mod import;
#[cfg_attr(feature = "sim", allow(dead_code))]
mod large_entry;
#[cfg(not(feature = "sim"))]
mod layer_pool;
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
#[cfg(not(feature = "sim"))]
mod repair;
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
pub use export::{CheckpointReader, Export};
#[cfg(not(feature = "sim"))]
pub use import::Import;
pub use meta::{CheckpointMeta, CheckpointPosition, VERIFICATION_FAILED};
pub use queue::PutError;
#[cfg(not(feature = "sim"))]
pub use repair::{Damage, HiddenKey, LayerSlots};
#[cfg(feature = "sim")]
pub use simulated::{CheckpointDb, CheckpointReader, ChunkSink, Export, Import, Store, Writer};
pub use snapshot_reader::{SnapshotPoll, SnapshotReader};
#[cfg(not(feature = "sim"))]
pub use store::Store;
#[cfg(not(feature = "sim"))]
pub use writer::{ChunkSink, Writer};

#[cfg(test)]
mod import_tests;
#[cfg(test)]
mod large_value_tests;
#[cfg(test)]
mod layer_tests;
#[cfg(test)]
mod reuse_tests;
#[cfg(test)]
mod round_trip_tests;
#[cfg(test)]
pub(crate) mod tests;
