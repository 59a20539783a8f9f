//! What a core does, turn after turn, from the node's start to its stop.
//!
//! Invariants
//! - Nothing here takes longer than about a millisecond: what is left comes with the next turn.
//! - A core that has nothing to do sleeps; whoever has something for it wakes it.

#[cfg(test)]
mod apply_tests;
mod boot;
mod capture;
mod catalog;
#[cfg(test)]
mod engine_tests;
mod eventual;
mod eviction;
mod expiry;
mod front;
mod inbox;
#[cfg(test)]
mod install_tests;
mod main_task;
mod messages;
mod replace;
mod replicas;
#[cfg(feature = "sim")]
#[doc(hidden)]
pub mod simulated;
mod steps;
mod users;
mod waiters;

pub use boot::{Running, start};
pub use front::Front;
pub use main_task::Core;
