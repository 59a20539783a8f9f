//! Access to the properties of an entry that differ between replicas.

use super::{AccessClock, Database, EntryRef, Keyspace};

/// Reads how this node stores an entry. Only a [`Keyspace`] or a [`Database`] gives one out, and a logged command has
/// neither.
#[derive(Debug, Clone, Copy)]
pub struct Inspector(());

impl Inspector {
    /// The bytes allocated for key and value. O(1).
    pub fn allocated_bytes(self, entry: EntryRef<'_>) -> usize {
        entry.allocated_bytes()
    }

    pub fn address(self, entry: EntryRef<'_>) -> u64 {
        entry.address()
    }

    /// The LRU or LFU clock, if the key was accessed under such a policy. See [`Database::assumed_clock`] otherwise.
    pub fn clock(self, entry: EntryRef<'_>) -> Option<AccessClock> {
        entry.clock()
    }
}

impl Keyspace {
    pub fn inspector(&self) -> Inspector {
        Inspector(())
    }
}

impl Database {
    /// The LRU or LFU clock of the keys that have none of their own, if they were loaded under the current policy.
    pub fn assumed_clock(&self, now_ms: u64) -> Option<AccessClock> {
        self.access_tracker.assumed_clock(now_ms)
    }

    pub fn inspector(&self) -> Inspector {
        Inspector(())
    }
}
