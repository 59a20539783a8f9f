//! The change feed: a record of which event happened to which key, in Raft log order. The setting `change-feed-size`
//! limits how much of it is kept on disk.
//!
//! ```text
//! a shard's core                  thread `changes` (FeedWriter)       Consumer
//! ChangeBuffer: changes, and  --> merges all shards' changes by  <--  reads the changes
//! the applied log index           version, and writes the files       after a log index
//! ```
//!
//! Every node applies every log entry, so each produces the same feed independently, with the same indexes.
//!
//! In a cluster of several Raft groups, each group has its own feed. Files and consumers therefore use feed *positions*
//! (`position.rs`): log indexes that also encode the group and the number of forced recoveries from quorum loss. In the
//! first group, a position equals the log index until such a recovery. The split of a group appears as a change without
//! a key: `split:SLOT` in both groups, then `group:SLOT` in the new one. `SLOT` is the new group's first hash slot.
//!
//! The files are in the folder `changes/` of the node's data directory. Each is named by a log index, in 20 digits, and
//! holds the changes after that index, up to the index that names the next file. A file begins with the 8 bytes
//! `files::MAGIC`, whose last digit is the format version. Records follow; numbers are little-endian:
//!
//! | bytes | meaning |
//! |---|---|
//! | 4 | length of what follows the checksum |
//! | 4 | CRC-32 of those bytes |
//! | 8 | log index; the file has all changes through this index |
//! | rest | the changes at that index |
//!
//! A change consists of the database number (1 byte; the top bit is set if the whole database changed), the length of
//! the event name (1 byte), the length of the key (4 bytes), the event name, and the key. A record without changes only
//! marks progress; the next record overwrites it.
//!
//! Invariants
//! - A consumer gets each change once and in order, or is told that some are lost.
//! - A consumer that resumes from a position that another group's log reached after the groups split is told of a gap.
//!   So is one that resumes from a position before a forced recovery or a restore.
//! - At startup, a node truncates the feed and writes it again as it replays its log. So the files never keep the
//!   changes of log entries that were lost in a crash.
//! - A quarantined node serves no changes. It tells each consumer of a gap, and ends its feed.
//! - A node that was removed from its cluster ends each consumer's feed after the last change that it has.
//! - No core blocks on the writer thread. While its queue is long, further entries stay in the log, unless the writer
//!   has stalled. If the queue is full, changes are dropped, and all consumers are told of the gap.
//! - A slow consumer causes no buffering or backpressure, because it reads from the files.
//!
//! Event names are defined in `features/pubsub/notifications.rs`, and access control in `api/http/`.

mod buffer;
mod consumer;
mod files;
mod merge;
mod position;
mod queue;
mod writer;

pub use buffer::ChangeBuffer;
pub use consumer::{Consumer, Cursor, FeedResponse};
pub use position::group_of_position;
pub use queue::FeedQueue;
pub use writer::{FeedService, FeedWriter};

use std::fmt;

/// The changes at one log index, which take effect atomically.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangeSet {
    /// The log index. A consumer that has processed this set resumes after this value. To keep it unique, a cluster of
    /// several Raft groups adds the group id times 10<sup>15</sup>, since log indexes repeat across groups. A forced
    /// recovery from quorum loss also reuses log indexes, so it adds a multiple of 2 × 10<sup>12</sup>. A
    /// restore adds its time in Unix ms, times 100.
    pub index: u64,
    /// The changes, in execution order.
    pub changes: Vec<Change>,
}

/// One event on a key or database.
#[derive(Clone, PartialEq, Eq)]
pub struct Change {
    /// The database index, 0 to 15.
    pub database: u8,
    /// The changed key. `None` if the database was flushed (`flushdb`) or swapped (`swapdb`), if the Raft group gave
    /// away its hash slots from `SLOT` on (`split:SLOT`), if this node moved to the new group (`group:SLOT`), or if
    /// slots moved (`moved-out:FIRST-LAST:GROUP`, `moved-in:FIRST-LAST`).
    pub key: Option<Vec<u8>>,
    /// The keyspace notification's event name (`set`, `del`, `expired`), or the command name if there is none, as for
    /// custom commands.
    pub event: String,
}

impl fmt::Debug for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Change")
            .field("database", &self.database)
            .field(
                "key",
                &self.key.as_deref().map(crate::base::escape::DebugBytes),
            )
            .field("event", &self.event)
            .finish()
    }
}

/// The feed has a gap: some requested changes were never recorded or are no longer retained.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Gone {
    /// The first log index from which the feed is complete.
    pub first: u64,
}

impl fmt::Display for Gone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "GONE changes are kept from log index {} on: resync the keys, then resume there",
            self.first
        )
    }
}

impl std::error::Error for Gone {}
