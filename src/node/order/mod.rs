//! Puts the cores' submissions into one order: batches become log entries, and entries and reads become deliveries.
//!
//! ```text
//! submission -> queue -> batching -> entry -> Raft -> sequencer -> delivery
//!                  \--> forward: to the leader, if another node leads
//!                  \--> proxy: the same, if this node cannot serve its clients
//! ```
//!
//! Not done here: the calls between nodes (`cluster`), the shards' work on a delivery
//! (`crate::shard`).

mod batching;
pub mod entry;
mod eviction;
pub mod forward;
pub mod gate;
mod group_commit;
mod leader_clock;
pub mod memory_usage;
mod output;
mod proposals;
pub mod proxied;
pub mod proxy;
mod queue;
mod read_index;
pub mod remote;
pub mod sequencer;
pub mod submission;
mod timeouts;
