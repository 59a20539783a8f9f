//! Having memory on its way before it is needed.
//!
//! A look-up in a large table costs two cache misses one behind the other, which is most of what a small
//! command costs. Where several commands are at hand at once (a pipeline, an entry of the log), the
//! buckets of all are asked for before the first one runs, then their entries: the misses overlap.

use super::Keyspace;
use super::database::Database;
use super::table::Hash64;

/// Commands that are looked ahead at a time: enough to overlap misses, few enough for the lines
/// to be in the first-level cache when their turn comes.
pub const PREFETCH_BATCH: usize = 16;

impl Database {
    /// Asks for where the entry of `key` is listed, and answers its hash for
    /// [`Database::prefetch_entry`]. O(1).
    #[inline]
    pub fn prefetch_bucket(&self, key: &[u8]) -> Hash64 {
        let hash = self.table().hash(key);
        self.table().prefetch_bucket(hash);
        hash
    }

    /// Asks for the entry itself. O(1).
    #[inline]
    pub fn prefetch_entry(&self, hash: Hash64) {
        self.table().prefetch_entry(hash);
    }
}

impl Keyspace {
    /// Prefetches the first [`PREFETCH_BATCH`] of these keys, each with its database.
    #[inline]
    pub fn prefetch<'k>(&self, keys: impl Iterator<Item = (u8, &'k [u8])>) {
        let mut pending = [None; PREFETCH_BATCH];
        for (slot, (db, key)) in pending.iter_mut().zip(keys) {
            let database = self.databases.get(usize::from(db));
            *slot = database.map(|database| (database, database.prefetch_bucket(key)));
        }
        for (database, hash) in pending.into_iter().flatten() {
            database.prefetch_entry(hash);
        }
    }
}
