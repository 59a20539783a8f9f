//! The sync of eventual databases between nodes, on the Raft core. Changes are pushed to every member, and
//! anti-entropy repairs what was missed.
//!
//! A call begins with its kind (1 byte), the sender's clock (Unix ms, u64), up to where it has forgotten deletes (a
//! stamp, u64), and a byte: 1 it does not have the data yet, 2 it has no room. So does an answer, with 0 for its kind.
//!
//! | kind of a call | then | answer |
//! |---|---|---|
//! | 1 take | records ([`record`](crate::eventual::record)) | |
//! | 2 compare | slice u64, stamp u64 behind which deletes count, digest u64 of what there is | a list ([`items`]), where it is not the same |
//! | 3 fetch | places of keys, see [`SyncRequest::Fetch`] | records |
//! | 4 end | how long it took to compare everything, ms u64 | |
//!
//! Invariants
//! - The queue for a node is bounded. What exceeds it is dropped, and anti-entropy repairs that once the node answers.
//! - A tombstone is collected when every member has completed anti-entropy since the delete, or when a member has
//!   been away for a day and this node has a quorum. Without a quorum it is kept, so both sides of a partition merge
//!   exactly, however long it lasted.
//! - One pair compares at a time, at a bounded rate.
//!
//! Not done here: the meaning of records (`eventual/merging.rs`), and the way to the cores (`eventual/maintenance.rs`).

mod anti_entropy;
mod clocks;
mod exchange;
mod peer;

pub use exchange::{EVENTUAL, Exchange, SyncStatus};

#[cfg(doc)]
use crate::eventual::{SyncRequest, items};
