//! Software prefetching for key lookups.
//!
//! A lookup in a large table costs two dependent cache misses, which dominate a small command. For a batch of commands
//! (a client's pipeline or a Raft log entry), the hash table buckets of all keys are prefetched first, and then the
//! key-value entries that they point to, so that the misses overlap.

use super::Keyspace;
use super::database::Database;
use super::table::Hash64;

/// Commands per prefetch batch: enough to overlap the cache misses, and few enough for the prefetched cache lines to
/// stay in the L1 cache until used.
pub const PREFETCH_BATCH_LEN: usize = 16;

impl Database {
    /// Prefetches the bucket of `key`, and returns its hash for [`Database::prefetch_entry`]. O(1).
    #[inline]
    pub fn prefetch_bucket(&self, key: &[u8]) -> Hash64 {
        let hash = self.table().hash(key);
        self.table().prefetch_bucket(hash);
        hash
    }

    /// Prefetches the key-value entry with this hash. Call after [`Database::prefetch_bucket`]. O(1).
    #[inline]
    pub fn prefetch_entry(&self, hash: Hash64) {
        self.table().prefetch_entry(hash);
    }
}

impl Keyspace {
    /// Prefetches the first [`PREFETCH_BATCH_LEN`] of `keys`, which are pairs of database number and key.
    #[inline]
    pub fn prefetch<'k>(&self, keys: impl Iterator<Item = (u8, &'k [u8])>) {
        Keyspace::prefetch_from(keys.map(|(db, key)| (self, db, key)));
    }

    /// Like [`Keyspace::prefetch`], for keys of several keyspaces.
    #[inline]
    pub fn prefetch_from<'s, 'k>(keys: impl Iterator<Item = (&'s Keyspace, u8, &'k [u8])>) {
        let mut pending = [None; PREFETCH_BATCH_LEN];
        for (slot, (keyspace, db, key)) in pending.iter_mut().zip(keys) {
            let database = keyspace.databases.get(usize::from(db));
            *slot = database.map(|database| (database, database.prefetch_bucket(key)));
        }
        for (database, hash) in pending.into_iter().flatten() {
            database.prefetch_entry(hash);
        }
    }
}
