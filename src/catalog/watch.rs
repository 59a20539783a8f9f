//! The token that `WATCH` reads for a key, and that `EXEC` checks.
//!
//! The token of an existing key is its client-visible version. From cluster version 5 on, that of an absent key is its
//! slot's tombstone plus a salt, and `EXEC` asks whether this key was deleted after that tombstone. The salt is a hash of
//! what tells logs apart. A token from before a slot move, a recovery or a restore therefore decodes to a random number,
//! not to a position near the end of this log.

use xxhash_rust::xxh3::xxh3_64;

use crate::data::keyspace::Database;

use super::{Catalog, Feature};

impl Catalog {
    pub fn watch_token(&self, database: &Database, key: &[u8], now_ms: u64) -> u64 {
        let version = database.version_of(key, now_ms);
        match self.lists_deleted_keys() && database.has_stayed_absent(key, version, now_ms) {
            true => version.wrapping_add(self.watch_salt(key)),
            false => self.client_visible_version(key, version),
        }
    }

    /// Whether `token` is that of an absent key, and the key has not existed since.
    pub fn has_stayed_absent(
        &self,
        database: &Database,
        (key, token): (&[u8], u64),
        now_ms: u64,
    ) -> bool {
        self.lists_deleted_keys()
            && database.has_stayed_absent(key, token.wrapping_sub(self.watch_salt(key)), now_ms)
    }

    /// Whether a slot remembers which of its keys were deleted (`data/keyspace/deleted_keys.rs`).
    #[inline]
    pub fn lists_deleted_keys(&self) -> bool {
        self.supports(Feature::DeletedKeyLists)
    }

    fn watch_salt(&self, key: &[u8]) -> u64 {
        xxh3_64(&self.client_visible_version(key, 0).to_le_bytes())
    }
}
