//! One shard's keys: the table, expiry, SCAN, versions. Synchronous; touched by one task on one
//! core.
//!
//! Invariants
//! - A key past its expiry is absent for every reader, whether or not it was removed yet; only a
//!   mutation removes it.
//! - Each change of a key stamps it with the version of the mutation (its place in the log), the
//!   same on every replica: that is what WATCH compares, and how a checkpoint knows what changed
//!   since it began.
//! - Before a key changes, the checkpoint that is being written has its old image.
//! - A command changes keys through the gate (`write_handle.rs`) and in no other way; it tells the outlet
//!   (`change_sink.rs`) what happened.
//! - Nothing a replica keeps depends on the order of the table; only SCAN, KEYS and RANDOMKEY,
//!   which are reads, see it.
//!
//! Not done here: slots, shards and loans (`shard/`), which keys a command touches (`command/`).

mod access;
mod capture;
mod change_sink;
mod compact;
mod database;
mod digest;
mod dirty_keys;
mod entry;
mod expiry;
mod image;
mod lent;
mod prefetch;
mod propagation;
mod read_sample;
mod reload;
mod table;
mod tombstones;
mod unowned_keys;
mod victims;
mod write_handle;

pub use access::AccessTracking;
pub use change_sink::{Change, ChangeSink, Event, Events};
pub use compact::Compaction;
pub use database::Database;
pub use digest::OrderSlice;
pub use entry::{Clock, Entry, EntryMeta, EntryRef};
pub use image::Slice;
pub use lent::Lent;
pub use prefetch::PREFETCH_BATCH;
pub use propagation::Propagated;
pub use table::{Hash64, SCAN_ORDER_BITS, Table};
pub use unowned_keys::DropCursor;
pub use victims::{EvictionPool, Victim, Victims};
pub use write_handle::{EntryMut, StringMut, ValueMut, WriteHandle};

use crate::limits::DATABASES;

use dirty_keys::DirtyKeys;

/// The databases of one shard.
pub struct Keyspace {
    databases: Vec<Database>,
}

impl Keyspace {
    /// An empty keyspace. `seed` fixes the order of the tables, so that SCAN's cursors outlive a
    /// restart.
    pub fn new(seed: u64) -> Self {
        Keyspace {
            databases: (0..DATABASES).map(|_| Database::new(seed)).collect(),
        }
    }

    /// Stands in the place of a keyspace that is somewhere else, where nobody looks for a key: it
    /// has no databases.
    pub const fn placeholder() -> Self {
        Keyspace {
            databases: Vec::new(),
        }
    }

    /// Database `index`, `0..16`.
    #[inline]
    pub fn db(&self, index: usize) -> &Database {
        &self.databases[index]
    }

    #[inline]
    pub fn db_mut(&mut self, index: usize) -> &mut Database {
        &mut self.databases[index]
    }

    pub fn databases(&self) -> impl Iterator<Item = &Database> {
        self.databases.iter()
    }

    /// As [`Database::record_accesses`], in every database.
    pub fn record_accesses(&mut self, recording: AccessTracking) {
        let databases = self.databases.iter_mut();
        databases.for_each(|database| database.record_accesses(recording));
    }

    /// Takes everything out, leaving an empty keyspace with tables of the same order; a capture
    /// under way goes with it. O(databases).
    pub fn take(&mut self) -> Keyspace {
        let empty = self.databases.iter().map(Database::empty_like).collect();
        Keyspace {
            databases: std::mem::replace(&mut self.databases, empty),
        }
    }

    /// The keyspace was loaded from a checkpoint of everything up to `version`: the next one need not say
    /// again what is in there.
    pub fn mark_loaded(&mut self, version: u64) {
        for database in &mut self.databases {
            database.dirty_keys = DirtyKeys::since(version);
        }
    }

    /// Exchanges two databases (`SWAPDB`), which changes every key of both. O(1).
    pub fn swap(&mut self, a: usize, b: usize, version: u64, sink: &mut ChangeSink) {
        if a != b {
            self.databases.swap(a, b);
            for db in [a, b] {
                self.databases[db].mark_swapped(version);
                sink.record_database_event(Event::Swapped, db as u8);
            }
        }
    }
}

#[cfg(test)]
mod capture_tests;
#[cfg(test)]
mod write_handle_tests;
