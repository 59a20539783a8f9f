//! Puts the commands of all cores into a single total order, that of the Raft log.
//!
//! A *batch* is one core's commands from one event loop iteration. Batches become log entries. The *sequencer* turns
//! committed entries, and the reads that are ordered among them, into *deliveries*, the units of work that the shards
//! receive.
//!
//! ```text
//! submission -> queue -> batching -> entry -> Raft -> sequencer -> delivery
//!                  \--> forward: on a follower, sends the writes for the leader to log
//!                  \--> proxy -> sender: on a follower that cannot apply its log, has the leader run the commands
//! ```
//!
//! Outside this module: the RPCs between nodes (`cluster`), and executing a delivery (`crate::shard`).

pub mod abandoned;
mod batching;
pub mod call_id;
mod call_timing;
pub mod client_labels;
pub mod entry;
mod eviction;
pub mod forward;
pub mod forwarded;
pub mod gate;
mod group_commit;
mod leader_clock;
pub mod memory_usage;
pub mod outcomes;
mod output;
mod proposals;
pub mod proxied;
pub mod proxy;
mod queue;
pub mod read_index;
pub mod remote;
pub mod renewals;
pub mod reservations;
pub mod script_growth;
pub mod sender;
pub mod sequencer;
pub mod submission;
pub mod timeouts;
