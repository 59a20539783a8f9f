//! Eventually consistent ("eventual") databases: every node accepts writes without the Raft log, and the replicas
//! converge (a state-based CRDT).
//!
//! Each core has one [`EventualState`], which holds a replica of the same slots as the core's shard. The replica uses
//! the ordinary keyspace and command handlers, and adds per-key CRDT metadata (`state.rs`). It reaches the rest of the
//! node through [`Host`].
//!
//! | file | responsibility |
//! |---|---|
//! | `databases.rs`, `host.rs` | one core's state, and its interface to the node |
//! | `routing.rs`, `maintenance.rs` | routing of client commands to cores; background work |
//! | `replica.rs`, `metadata.rs`, `state.rs`, `merging.rs`, `gc.rs` | the CRDT |
//! | `sync/` | the protocol between nodes |
//!
//! Invariants
//! - Merging is commutative, associative and idempotent.
//! - A deleted key stays deleted. Its tombstone is kept until every node has it; after that, incoming data for the key
//!   that is no newer than the purged tombstone is rejected.
//! - A write's timestamp exceeds every timestamp that its node has seen for the key, despite clock skew.
//! - Writes to an eventual database never enter the Raft log, and never wait for Raft.
//!
//! `command/eventual.rs` decides which commands are allowed, because scripts need that check too.

mod databases;
mod gc;
mod host;
mod maintenance;
mod merging;
mod metadata;
mod record;
mod replica;
mod routing;
mod stamp;
mod state;
mod sync;
#[cfg(test)]
mod tests;

pub use databases::{EventualRunner, EventualState, plan_config_change};
pub use host::{Host, Message, ReplicaRequest, ReplicaResponse, ResponseJoin};
pub use replica::ReplicaStats;
pub use routing::{DURABILITY_UNSUPPORTED, WATCH_UNSUPPORTED, no_args};
pub use sync::PeerSync;

use merging::{KeySummary, SyncRequest, decode_summaries};
use stamp::Stamp;
