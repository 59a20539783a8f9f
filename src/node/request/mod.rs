//! What becomes of a request, on the core that holds its connection.
//!
//! ```text
//! dispatch   finds the command; admit says who is let in; route forks
//!   session    answered here (PING, HELLO, SELECT ..)
//!   read       this core's shard at once; another's by one message a turn and core
//!   write      into the turn's batch
//!   partition  for another group: forwarded or redirected
//!   features   pub/sub, tracking, eventual databases, PSYNC: handed to their modules
//!   admin ..   asks all cores, or the Raft core, and makes one reply of the answers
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
