//! What becomes of a request, on the core that holds its connection.
//!
//! ```text
//! dispatch   finds the command; admit says who is let in; route forks
//!   session    answered here (PING, HELLO, SELECT ..)
//!   read       this core's shard at once; another's by one message a turn and core
//!   write      into the turn's batch
//!   eventual   the replica of the key's core at once, whatever the log does
//!   admin ..   asks all cores, or the Raft core, and makes one reply of the answers
//! ```

mod acl;
mod admin;
mod admit;
mod blocking;
mod census;
mod client;
mod cluster;
mod combine;
mod debug;
mod diagnose;
pub mod dispatch;
mod eventual;
mod functions;
mod monitor;
mod pause;
mod permit;
mod pubsub;
mod read;
mod replication;
mod report;
mod save;
mod script;
mod sentinel;
mod session;
mod slot_scan;
mod tracking;
mod transaction;
mod waiting;
mod work;
mod write;
