//! Request handling, on the core that owns the connection.
//!
//! ```text
//! dispatch   finds the command; admit checks it; route picks one of these paths
//!   session    answered here (PING, HELLO, SELECT ..)
//!   read       this core's shard at once; another core's through a message, batched per iteration
//!   write      into the iteration's batch
//!   routing    for another group: forwarded or redirected
//!   features   pub/sub, tracking, eventually consistent databases, PSYNC: handed to their modules
//!   admin ..   queries all cores, or the Raft core, and combines the responses
//! ```

mod acl;
mod admin;
mod admit;
mod blocking;
mod client;
mod cluster;
mod combine;
mod debug;
mod diagnose;
pub mod dispatch;
mod features;
mod handlers;
mod monitor;
mod read;
mod report;
mod routing;
mod save;
mod script;
mod sentinel;
mod session;
mod transaction;
mod waiting;
mod write;
