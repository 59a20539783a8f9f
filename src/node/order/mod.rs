//! What the cores hand over, in one order: batches into log entries, entries and reads into
//! deliveries.
//!
//! ```text
//! submission -> queue -> forming -> entry -> the group -> sequencer -> delivery
//!                  \--> forward: to the leader, where another node leads
//!                  \--> proxy: the same, where this one cannot answer its clients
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
pub mod proxied;
pub mod proxy;
mod queue;
pub mod sequencer;
#[cfg(test)]
mod sequencer_model_tests;
#[cfg(test)]
mod sequencer_tests;
pub mod submission;
mod timeouts;
