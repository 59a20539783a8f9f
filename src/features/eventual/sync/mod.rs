//! Synchronizes the eventually consistent databases between nodes. It runs on the core that runs Raft. Changed keys are
//! pushed to every member, and anti-entropy repairs whatever a member has missed.
//!
//! A request starts with its kind (1 byte), the sender's clock (Unix ms, u64), the timestamp up to which the sender has
//! purged tombstones (u64), and a flags byte (bit 0: initial sync pending, bit 1: out of memory, bit 2: stopping,
//! bit 3: has a filter of deleted keys, bit 4: overrun by tombstones). A response has the same header, with kind 0.
//!
//! Anti-entropy compares one *slice* at a time: a range of scan positions, which are key hashes. It ignores tombstones
//! up to the timestamp `since`, because one of the two nodes may have purged them.
//!
//! | request kind | payload | response |
//! |---|---|---|
//! | 1 merge | records ([`record`](crate::features::eventual::record)) | the timestamp up to which the requester has the responder's changes (u64), or 0 |
//! | 2 compare | slice, `since`, digest (u64 each) | 0 if the digests match, else 1 and [summaries](decode_summaries) |
//! | 3 fetch | the databases and scan positions of keys, see [`SyncRequest::FetchRecords`] | their records |
//! | 4 compare done | duration of the full comparison in ms (u64), and the sender's progress | the responder's progress |
//! | 5 filter | duration of the comparison so far in ms (u64), the number of a piece (1 byte), the watermark of the filter of deleted keys (u64), and the bits of that piece | the responder's watermark and bits |
//!
//! A node's *progress* is the timestamp up to which it has all members' changes, the one up to which they have all
//! deletes, and the log index of that membership (u64 each).
//!
//! Releases before cluster version 5 neither send nor read it or the timestamp of kind 1, and no node has a
//! filter until then. An empty merge request is a heartbeat.
//!
//! Invariants
//! - Each peer's send queue is bounded. Records that do not fit are dropped, and anti-entropy repairs the loss once the
//!   peer responds.
//! - A tombstone is purged when every member has completed anti-entropy since the delete, and since any
//!   member was last away. While one is unreachable, tombstones are dropped only to meet their budget
//!   (`collection.rs`), however long that lasts.
//! - An unreachable member is sent only heartbeats.
//! - A starting node serves once it has compared all keys with a peer that has the data, or if no such peer answers.
//! - A node initiates only one comparison at a time, and limits its transfer rate, unless it is stopping.
//!
//! `features/eventual/merging.rs` interprets the records, and `features/eventual/maintenance.rs` routes them to the
//! cores.

mod anti_entropy;
mod exchange;
mod final_sync;
mod peer;
mod progress;

pub use exchange::{CoreChanges, PeerSync, SyncStatus};

#[cfg(doc)]
use crate::features::eventual::{SyncRequest, decode_summaries};
