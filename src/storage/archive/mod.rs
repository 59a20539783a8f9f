//! The archive's stored format: checkpoints and committed log records, in a folder or a bucket.
//!
//! Each Raft group has the folder `cluster-ID/group-ID`, with the cluster's id in hex. Its history consists of numbered
//! *timelines*: unbroken stretches of its log. A new one starts after a *gap*, when entries were purged before they
//! were archived, when the log no longer continues the archive, or when objects have gone.
//!
//! | object | content |
//! |---|---|
//! | `TIMELINE-INDEX-TIME.base` | A *base*: the state before entry `INDEX`, which the group had reached by `TIME`. |
//! | `TIMELINE-START-END-MIN-MAX.log` | A *segment*: records from `START` to before `END`, stamped `MIN` to `MAX`. |
//! | `head` | How far the newest timeline is complete. The only object that changes. |
//! | `TIMELINE.end` | The last head of an earlier timeline, with the reason for the gap. |
//!
//! Times are Unix ms; both are 0 in a segment without a stamped entry of its group. `object.rs` has the framing of all
//! four, and `segment.rs` the records. The blocks of a base are chunks (`data/value/chunk.rs`).
//!
//! Invariants
//! - An object gets its name only when it is complete and durable, and the head is written after its segments.
//! - No block is used before its checksum is verified.
//! - Segments of one timeline may overlap, because two nodes may write at once. They then hold the same records.
//! - A segment never ends within a fragmented entry.
//! - Every call blocks.
//!
//! Not done here: deciding what to write (`node/archive/`), and interpreting records (`node/restore/`).

mod folder;
mod head;
mod inventory;
mod names;
mod object;
mod segment;
#[cfg(test)]
mod tests;

pub use folder::GroupFolder;
pub use head::Head;
pub use inventory::{Inventory, RestorableRange};
pub use names::BaseName;
pub use object::{ObjectHeader, ReplaySettings};
pub use segment::{RecordReader, SegmentBuilder, fingerprint};
