//! A core's event loop, from startup to shutdown.
//!
//! Invariants
//! - No step of an iteration takes longer than about a millisecond. Its remaining work waits for the next iteration.
//! - An idle core sleeps, and any thread that queues work for it wakes it.

#[cfg(test)]
mod apply_tests;
mod boot;
mod catalog;
#[cfg(test)]
mod engine_tests;
mod frontend;
mod group_steps;
mod handoff;
mod idle;
mod inbox;
#[cfg(test)]
mod install_tests;
mod iteration;
mod main_task;
mod pops;
mod reclaim;
#[cfg(feature = "sim")]
#[doc(hidden)]
pub mod simulated;
mod steps;

pub use boot::{Running, start};
pub use frontend::Frontend;
pub use main_task::CoreTask;
