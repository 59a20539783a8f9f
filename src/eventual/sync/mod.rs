//! Eventual databases between nodes, on the Raft core: changes go to every member at once, and members compare what
//! they have, one pair at a time.
//!
//! A call begins with its kind (1 byte), the sender's clock (Unix ms, u64), up to where it has forgotten deletes (a
//! stamp, u64), and a byte: 1 it does not have the data yet, 2 it has no room. So does an answer, with 0 for its kind.
//!
//! | kind of a call | then | answer |
//! |---|---|---|
//! | 1 take | records ([`record`](crate::eventual::record)) | |
//! | 2 compare | slice u64, stamp u64 behind which deletes count, digest u64 of what there is | a list ([`items`]), where it is not the same |
//! | 3 fetch | places of keys, see [`Asked::Fetch`] | records |
//! | 4 end | how long it took to compare everything, ms u64 | |
//!
//! Invariants
//! - What waits for a node is bounded, and dropped beyond that: the two compare once it answers.
//! - A delete is forgotten when every member has compared everything since; or a member was away for a day, and
//!   this node has a quorum with it. Without one it remembers: halves merge exactly, however long they were apart.
//! - One pair compares at a time, at a bounded rate.
//!
//! Not done here: what the records mean (`crate::eventual`), and the way to the cores (`node/event_loop/eventual.rs`).

mod anti_entropy;
mod clocks;
mod exchange;
mod peer;

pub use exchange::{EVENTUAL, Exchange, News};

#[cfg(doc)]
use crate::eventual::{Asked, items};
