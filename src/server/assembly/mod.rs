//! Node startup, for both the server binary and embedding applications. Starts the cores (event-loop threads), their
//! frontends (which supply client requests) and the background threads.
//!
//! Invariants
//! - Other threads read the node's state only from a copy, which is published by the core that runs Raft.
//! - When the node stops, for whatever reason, the background threads end and every thread or future that waits for the
//!   node is woken.

mod backup_retention;
mod backup_scheduler;
mod backup_status;
mod frontends;
mod lifecycle;
mod node_state;
pub mod placement;
mod replicaof_thread;
mod start;

pub use lifecycle::Ending;
pub(crate) use start::{NodeHandle, start};
pub use start::{Parts, Running};
