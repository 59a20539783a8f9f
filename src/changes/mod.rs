//! The change feed: what happened to which key, in the order of the log, as far back as `change-feed-size` says.
//!
//! ```text
//! core of a shard                 thread `changes`                    who follows
//! Pen: what commands changed  --> joins the shards' parts by their
//!      how far the shard is       places in the log, writes files <-- asks for what comes behind a place
//! ```
//!
//! Every node applies every entry, so each makes the same feed, by itself, with the same indexes.
//!
//! The files lie in `changes/` of the node's directory. Each is named by a log index, in 20 digits, and holds what
//! changed behind it, up to the next one's. It begins with the 8 bytes `files::HEAD`, whose last digit is the
//! layout's version. Records follow; numbers are little-endian:
//!
//! | bytes | meaning |
//! |---|---|
//! | 4 | bytes behind the checksum |
//! | 4 | CRC-32 of those |
//! | 8 | log index: up to there, everything is in the file |
//! | .. | what changed at that index |
//!
//! A change is the database (1 byte, 128 more where it is the whole database that changed), bytes of its name (1),
//! bytes of the key (4), name, and key. A record without changes says only how far the log has come; the next one
//! takes its place.
//!
//! Invariants
//! - Whoever follows gets each change once and in order, or is told that some are missing.
//! - What a node applies again when it starts, it writes again: the files never have what the log has lost.
//! - No core waits for this thread. What it cannot take up in time is missing, for everybody alike, and that is said.
//! - Whoever reads slowly costs nothing: he reads files.
//!
//! Not done here: what changes are called (`pubsub/notifications.rs`), and who may see them (`http/`).

mod buffer;
mod consumer;
mod files;
mod merge;
mod writer;

pub use buffer::ChangeBuffer;
pub use consumer::{Answer, Consumer, Cursor};
pub use writer::FeedWriter;

use std::fmt;

/// What happened at one log index, which is one point in time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangeSet {
    /// Place in the log. Who has dealt with it goes on behind it.
    pub index: u64,
    /// In the order in which they happened.
    pub changes: Vec<Change>,
}

/// What happened to a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// 0 to 15.
    pub database: u8,
    /// `None`: all keys of the database were removed (`flushdb`), or exchanged with another's (`swapdb`).
    pub key: Option<Vec<u8>>,
    /// What `notify-keyspace-events` calls it (`set`, `del`, `expired`); the command's name where it has no name for
    /// it, as for an application's own.
    pub event: String,
}

/// Some changes are not kept, or not any more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Gone {
    /// The log index from which on there are all.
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
