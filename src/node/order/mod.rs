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

mod deliver;
pub mod entry;
mod forming;
pub mod forward;
pub mod guests;
pub mod memory_usage;
mod pace;
mod patience;
pub mod proxy;
mod queue;
mod room;
pub mod sequencer;
#[cfg(test)]
mod sequencer_model_tests;
#[cfg(test)]
mod sequencer_tests;
pub mod submission;
