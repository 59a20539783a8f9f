//! Request handling, on the core that owns the connection.
//!
//! `dispatch` looks up the command, `admit` checks that it may run, and `Engine::route` passes it to a module:
//!
//! ```text
//! session    replies on this core (PING, HELLO, SELECT ..)
//! read       reads this core's shard directly, or sends the read to another core (one message per loop iteration)
//! write      adds the write to the batch that this event loop iteration submits to Raft
//! routing    forwards or redirects a command whose slot belongs to another Raft group
//! features   passes the command to pub/sub, client tracking, an eventually consistent database or PSYNC
//! admin ..   queries all cores, or the core that runs Raft, and combines the responses
//! ```

mod acl;
mod admin;
mod admit;
mod audit;
mod blocking;
mod client;
mod cluster;
mod combine;
pub(super) mod core_waits;
mod debug;
mod deployment;
mod diagnose;
pub mod dispatch;
mod features;
pub(in crate::node) mod gated_write;
mod handlers;
pub(in crate::node) mod health;
mod hot_keys;
pub(in crate::node) mod maintenance;
mod monitor;
mod once;
pub(super) mod peer_clients;
mod read;
mod report;
mod reserve;
mod restore;
pub(in crate::node) mod revocation;
mod routing;
mod sampling;
mod save;
pub(super) mod scope;
mod script;
mod sentinel;
mod session;
mod statistics;
mod subscribe;
mod transaction;
mod transaction_order;
pub(in crate::node) mod user_lease;
pub(in crate::node) mod waiting;
pub(in crate::node) mod witness;
mod write;
