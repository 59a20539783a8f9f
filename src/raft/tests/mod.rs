//! A group over logs, votes and appliers that live in memory.
//!
//! `memory` and `applier` are the parts, `lan` a network between groups of one executor that can
//! be cut, `nodes` several of them on it; the other files are the tests.

mod applier;
mod back_pressure;
mod cluster;
mod lan;
mod loopback;
mod machine_contract;
mod members;
mod memory;
mod nemesis;
mod nodes;
mod partitions;
mod read_rounds;
mod retention;
mod single;
mod stalled;
pub(super) mod storage_contract;
mod voting;
mod witness;

pub use applier::{Event, TestApplier};
pub use lan::{Lan, start_on};
pub use memory::{MemoryLog, MemoryVotes};
