//! Node assembly: starts the cores, their front ends and the background threads, for both the server binary and
//! embedding applications.
//!
//! Invariants
//! - Other threads read the node's state only from snapshots that the Raft core publishes.
//! - When the node stops, for whatever reason, the background threads end and every waiter is woken.

mod backup_scheduler;
mod frontends;
mod lifecycle;
mod node_state;
pub mod placement;
mod replicaof_thread;
mod start;

pub use lifecycle::Ending;
pub(crate) use start::{Handle, start};
pub use start::{Parts, Running};
