//! Tests of Raft groups with in-memory logs, vote stores and appliers (state machines).
//!
//! The fixtures are `memory`, `applier`, `clock`, `lan` (an in-process network with fault injection) and `nodes` (a
//! cluster on that network). The other files are tests.

mod applier;
mod back_pressure;
mod clock;
mod cluster;
mod fast_path;
mod lan;
mod loopback;
mod machine_contract;
mod members;
mod memory;
mod nemesis;
mod nodes;
mod partitions;
mod read_lease;
mod read_rounds;
mod retention;
mod single;
mod stalled;
pub(super) mod storage_contract;
mod voting;
mod witness;

pub use applier::{Event, TestApplier};
pub use lan::{Lan, start_on_lan};
pub use memory::{MemoryLog, MemoryVotes};
