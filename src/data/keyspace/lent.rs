//! A key on its way from one keyspace to another.

use super::Keyspace;
use super::entry::Entry;

/// A key moved from one keyspace to another without changing its version.
pub struct Lent {
    pub db: u8,
    pub key: Vec<u8>,
    /// `None` if the key does not exist.
    entry: Option<Entry>,
    /// When a key of its slot was last deleted: what WATCH compares for an absent key.
    removed_version: u64,
}

impl Lent {
    /// Takes a key out of a keyspace.
    pub fn take(keyspace: &mut Keyspace, db: u8, key: &[u8]) -> Lent {
        let database = keyspace.db_mut(db as usize);
        let removed_version = database.removed_version(key);
        Lent {
            db,
            key: key.to_vec(),
            entry: database.take_entry(key),
            removed_version,
        }
    }

    /// Puts a key into a keyspace that does not have it.
    pub fn put(self, keyspace: &mut Keyspace) {
        let database = keyspace.db_mut(self.db as usize);
        database.merge_removed_version(&self.key, self.removed_version);
        match self.entry {
            Some(entry) => database.put_entry(entry),
            // The borrower may have deleted the key.
            None => database.dirty_keys.record_removal(&self.key),
        }
    }
}
