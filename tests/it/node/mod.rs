//! Tests of how a node executes requests: ordering, parallel shards, `CLIENT PAUSE`, memory limits and durability.

mod large_checkpoints;
mod logical_state;
mod memory;
mod memory_freed;
mod memory_level;
mod memory_overhead;
mod memory_reserved;
mod memory_returned;
mod min_durability;
pub mod order;
mod pause;
mod reads;
mod replay_memory;
mod restarts;
mod shards;
mod unsent_pops;
mod visibility;
mod wakeups;
