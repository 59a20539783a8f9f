//! Eventually consistent ("eventual") databases: every node accepts writes without the Raft log, and the replicas
//! converge (a state-based CRDT).
//!
//! Each core has one [`EventualState`], which holds a replica of the same slots as the core's shard. The replica uses
//! the ordinary keyspace and command handlers, and adds per-key CRDT metadata (`model/`). It reaches the rest of the
//! node through [`Host`].
//!
//! | file | responsibility |
//! |---|---|
//! | `databases.rs`, `host.rs` | one core's state, and its interface to the node |
//! | `routing.rs`, `order.rs` | routing of client commands to cores; the order of those that span shards |
//! | `maintenance.rs` | background work |
//! | `model/` | the CRDT of one key |
//! | `replica.rs`, `metadata.rs`, `merging.rs` | how a replica stores, changes and merges those states |
//! | `gc.rs`, `tombstones.rs`, `collection.rs`, `deleted_keys.rs` | expiry and eviction; tombstones and their collection |
//! | `pacing.rs` | the delay of writes that outrun that collection |
//! | `sync/` | the protocol between nodes |
//!
//! Invariants
//! - Merging is commutative, associative and idempotent.
//! - A deleted key stays deleted. Its tombstone is kept until every node has it; after that, incoming data for the key
//!   that is no newer than the purged tombstone is rejected. `collection.rs` has the exceptions for a long outage.
//! - No write is rejected that the node has not had before, unless it is below the floor.
//! - An expiry is no delete. It leaves a tombstone too, which a renewal on another node overrides.
//! - A write's timestamp exceeds every timestamp that its node has seen for the key, despite clock skew.
//! - A command has one timestamp, unless a wrong clock has put one of its keys over a second ahead. Two that write
//!   several keys, and share one, never have the same if their nodes know the same members.
//! - Writes to an eventual database never enter the Raft log, and never wait for Raft.
//!
//! `command/eventual.rs` decides which commands are allowed, because scripts need that check too.

mod collection;
mod databases;
mod deleted_keys;
mod gc;
mod host;
mod maintenance;
mod merging;
mod metadata;
mod model;
mod order;
mod pacing;
mod record;
mod replica;
mod routing;
mod sync;
#[cfg(test)]
mod tests;
mod tombstones;

pub use databases::{EventualRunner, EventualState, Shared, plan_config_change};
pub use host::{Host, Message, ReplicaRequest, ReplicaResponse, ResponseJoin};
pub use pacing::written_keys;
pub use replica::ReplicaStats;
pub use routing::{
    CONSISTENCY_UNSUPPORTED, DURABILITY_UNSUPPORTED, WAIT_UNSUPPORTED, WATCH_UNSUPPORTED, no_args,
};
pub use sync::PeerSync;

use collection::PeerProgress;
use deleted_keys::DeletedKeys;
use merging::{KeySummary, SyncRequest, decode_summaries};
use model::{Rank, Stamp};
