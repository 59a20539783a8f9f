//! Eventual databases: every node accepts writes without the log, and the replicas converge (a state-based CRDT).
//!
//! Each core has one [`Eventual`], with a replica of its slots beside its shard. The replica uses the ordinary keyspace,
//! handlers and runner, and adds per-key metadata (`state.rs`). The node provides its services through [`Host`].
//!
//! | where | what |
//! |---|---|
//! | `databases.rs`, `host.rs` | one core's state, and its interface to the node |
//! | `routing.rs`, `maintenance.rs` | clients' commands; background work |
//! | `replica.rs`, `metadata.rs`, `state.rs`, `merging.rs`, `gc.rs` | the CRDT |
//! | `sync/` | the protocol between nodes |
//!
//! Invariants
//! - Merging is commutative, associative and idempotent.
//! - A deleted key stays deleted. Its tombstone is kept until every node has it; after that, records as old as the
//!   tombstone are rejected.
//! - A write is newer than all that its node knows of the key, whatever the clocks say.
//! - Nothing of an eventual database is logged, and nothing here waits for Raft.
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

pub use databases::{Eventual, Runner, declare};
pub use host::{Host, Join, Message, ReplicaRequest, ReplicaResponse};
pub use replica::ReplicaStats;
pub use routing::{NO_LEVEL, NO_WATCH, no_args};
pub use sync::Exchange;

use merging::{Item, SyncRequest, items};
use stamp::Stamp;
