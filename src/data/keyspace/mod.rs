//! The in-memory keys of one shard (the partition of a node's data that one core owns): hash tables, expiry, `SCAN` and
//! key versions. The code is synchronous, and only one task on one core uses a keyspace.
//!
//! Invariants
//! - A key past its expiry is absent for every reader, whether or not it was removed yet; only a mutation (a write
//!   applied from the Raft log) removes it.
//! - Each change stamps the key with the mutation's version (its log position), which is the same on every replica.
//!   `WATCH` compares versions, and a checkpoint uses them to detect later changes.
//! - While a checkpoint is being written, a key's old value is saved before the key changes (copy-on-write).
//! - Commands change keys only through the write handle (`write_handle.rs`), which reports each change to the change
//!   sink (`change_sink.rs`), an event buffer for listeners such as keyspace notifications.
//! - The write handle also saves what a script overwrites (`undo_log.rs`). Only an undo gives a key an earlier version.
//! - No replicated state depends on the hash table's layout, on allocations or on access clocks. Logged commands have no
//!   access to them (`command/context/dataset.rs`).
//!
//! `shard/` maps hash slots to shards, and orders the loans between them (`slot_loan.rs`). `command/` finds a
//! command's keys.

mod access;
mod change_sink;
mod compact;
mod database;
mod db_snapshot;
mod deleted_keys;
mod digest;
mod dirty_keys;
mod entry;
mod expiry;
mod export;
mod held_events;
mod import;
mod inspector;
mod key_counts;
mod prefetch;
mod propagation;
mod read_sample;
mod reload;
#[cfg(test)]
mod scan_page_tests;
mod size_hints;
mod slot_counts;
mod slot_loan;
mod snapshot;
mod table;
mod unconfirmed_pops;
mod undo_log;
mod unowned_keys;
mod victims;
mod write_handle;

pub use access::AccessTracking;
pub use change_sink::{Change, ChangeSink, Event, EventSet};
pub use compact::{CompactionPace, CompactionProgress, CompactionStats};
pub use database::{Database, FlushedKeys};
pub use digest::{DigestRequest, KeyDigest, ScanOrderRange};
pub use entry::{AccessClock, Entry, EntryMeta, EntryRef};
pub use export::{ExportFormat, ExportProgress, ExportStep};
pub use inspector::Inspector;
pub use prefetch::PREFETCH_BATCH_LEN;
pub use propagation::PropagationBuffer;
pub use size_hints::{large_entry_bytes, record_size_hint, size_hint};
#[cfg(test)]
pub use slot_loan::{LoanBug, PLANTED_LOAN_BUG};
pub use slot_loan::{LoanKey, SlotLoan};
pub use snapshot::{SnapshotLimits, SnapshotProgress};
pub use table::{Hash64, SCAN_POSITION_BITS, ScanPage, Table};
pub use unconfirmed_pops::UnconfirmedPops;
pub use unowned_keys::UnownedKeysCursor;
pub use victims::{EvictionPool, Survey, Victim, VictimSearch, Victims};
pub use write_handle::{EntryMut, StringMut, ValueMut, WriteHandle};

use crate::base::limits::DATABASES;

use dirty_keys::DirtyKeys;
use slot_loan::OpenLoans;
use snapshot::LoadingValue;

/// The databases of one shard.
pub struct Keyspace {
    databases: Vec<Database>,
    pub unconfirmed_pops: UnconfirmedPops,
    /// While a checkpoint is loaded: the large value whose parts are arriving.
    loading_value: Option<Box<LoadingValue>>,
    /// While a checkpoint is loaded: the entries whose key it has had before.
    duplicate_key_count: u64,
    /// Boxed, because a script swaps keyspaces for each call.
    open_loans: Option<Box<OpenLoans>>,
}

impl Keyspace {
    /// An empty keyspace. `seed` is the hash seed and so fixes the scan order, which keeps `SCAN` cursors valid across
    /// a restart.
    pub fn new(seed: u64) -> Self {
        Keyspace {
            databases: (0..DATABASES).map(|_| Database::new(seed)).collect(),
            unconfirmed_pops: UnconfirmedPops::new(),
            loading_value: None,
            duplicate_key_count: 0,
            open_loans: None,
        }
    }

    /// A stand-in without databases for a keyspace that has been moved out. Must not be used for lookups.
    pub const fn placeholder() -> Self {
        Keyspace {
            databases: Vec::new(),
            unconfirmed_pops: UnconfirmedPops::new(),
            loading_value: None,
            duplicate_key_count: 0,
            open_loans: None,
        }
    }

    /// The database with number `index`, which must be below 16.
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

    /// Sets how every database tracks key accesses for LRU or LFU eviction.
    pub fn set_access_tracking(&mut self, tracking: AccessTracking, now_ms: u64) {
        let databases = self.databases.iter_mut();
        databases.for_each(|database| database.set_access_tracking(tracking, now_ms));
    }

    /// See [`Database::trim_side_structures`].
    pub fn trim_side_structures(&mut self) {
        self.databases
            .iter_mut()
            .for_each(Database::trim_side_structures);
    }

    /// Moves all data out, including the state of a running checkpoint, and leaves empty tables with the same seed.
    /// O(databases).
    pub fn take(&mut self) -> Keyspace {
        let empty = self.databases.iter().map(Database::empty_like).collect();
        Keyspace {
            databases: std::mem::replace(&mut self.databases, empty),
            unconfirmed_pops: std::mem::take(&mut self.unconfirmed_pops),
            loading_value: self.loading_value.take(),
            duplicate_key_count: std::mem::take(&mut self.duplicate_key_count),
            open_loans: self.open_loans.take(),
        }
    }

    /// Records that the keyspace was loaded from a checkpoint at `version`, so that the next checkpoint can be
    /// incremental. It is not if this one had a key twice, since it would inherit both entries.
    pub fn mark_loaded(&mut self, version: u64) {
        let duplicates = std::mem::take(&mut self.duplicate_key_count);
        if duplicates > 0 {
            tracing::warn!(
                "the checkpoint has {duplicates} keys twice, from a custom command without `keys` in an earlier \
                 release: keeping the later write of each"
            );
        }
        for database in &mut self.databases {
            database.dirty_keys = match duplicates {
                0 => DirtyKeys::tracking_since(version),
                _ => DirtyKeys::default(),
            };
            database.access_tracker.mark_loaded();
        }
    }

    /// Exchanges two databases (`SWAPDB`), which counts as a change of every key in both. O(1).
    pub fn swap(&mut self, a: usize, b: usize, version: u64, sink: &mut ChangeSink) {
        if a != b {
            self.databases.swap(a, b);
            self.unconfirmed_pops.swap_databases(a as u8, b as u8);
            for db in [a, b] {
                self.databases[db].mark_swapped(version);
                sink.record_database_event(Event::Swapped, db as u8);
            }
        }
    }
}

#[cfg(test)]
mod snapshot_tests;
#[cfg(test)]
mod write_handle_tests;
