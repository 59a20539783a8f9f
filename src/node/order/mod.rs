//! Puts the commands of all cores into one order.
//!
//! A *batch* is one core's commands from one event loop iteration. Batches become log entries. Committed entries and
//! the reads ordered among them become *deliveries*, the units of work that the shards receive.
//!
//! ```text
//! submission -> queue -> batching -> entry -> Raft -> sequencer -> delivery
//!                  \--> forward: the leader logs this follower's writes
//!                  \--> proxy: the leader runs the commands, if this follower cannot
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
