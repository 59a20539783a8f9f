//! A key that one shard temporarily moves (lends) to another, for a command whose keys span shards.

use super::Keyspace;
use super::entry::Entry;

/// A key moved from one keyspace to another without changing its version (the log position of its last write).
pub struct LentKey {
    pub db: u8,
    pub key: Vec<u8>,
    /// `None` if the key does not exist.
    entry: Option<Entry>,
    /// The version of the last deletion in the key's hash slot, which `WATCH` compares for an absent key.
    tombstone_version: u64,
}

impl LentKey {
    /// Takes a key out of a keyspace.
    pub fn take_from(keyspace: &mut Keyspace, db: u8, key: &[u8]) -> LentKey {
        let database = keyspace.db_mut(db as usize);
        let tombstone_version = database.tombstone_version(key);
        LentKey {
            db,
            key: key.to_vec(),
            entry: database.take_entry(key),
            tombstone_version,
        }
    }

    /// Puts a key into a keyspace that does not have it.
    pub fn put_into(self, keyspace: &mut Keyspace) {
        let database = keyspace.db_mut(self.db as usize);
        database.merge_tombstone_version(&self.key, self.tombstone_version);
        match self.entry {
            Some(entry) => database.put_entry(entry),
            // The shard that ran the command may have deleted the key.
            None => database.record_removal(&self.key),
        }
    }
}
