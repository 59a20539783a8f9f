//! Counts keys, as `INFO keyspace` reports them. Expired keys count until they are removed.

use crate::base::limits::DATABASES;
use crate::base::metrics::KeyspaceInfo;
use crate::base::slot::slot_of;
use crate::base::slot_set::SlotSet;

use super::database::is_volatile_hash;
use super::{Database, Keyspace, ScanOrderRange};

impl Database {
    /// The counts of this database, whose number is `database`. O(1).
    pub fn key_counts(&self, database: usize, now_ms: u64) -> KeyspaceInfo {
        KeyspaceInfo {
            database,
            keys: self.len() as u64,
            expires: self.volatile_keys() as u64,
            ttl_ms_sum: self.ttl_ms_sum(now_ms),
            volatile_hashes: self.volatile_hashes() as u64,
        }
    }
}

impl Keyspace {
    /// Counts the keys that are in both the range and `slots`. O(entries in the range).
    pub fn key_counts_in_range(
        &mut self,
        range: ScanOrderRange,
        slots: &SlotSet,
        now_ms: u64,
    ) -> [KeyspaceInfo; DATABASES] {
        let mut counts = std::array::from_fn(|database| KeyspaceInfo {
            database,
            ..KeyspaceInfo::default()
        });
        self.for_each_in_range(range, |db, entry| {
            if slots.contains(slot_of(entry.key())) {
                let info = &mut counts[usize::from(db)];
                info.keys += 1;
                info.expires += u64::from(entry.expires_at_ms() != 0);
                info.ttl_ms_sum += u128::from(entry.expires_at_ms().saturating_sub(now_ms));
                info.volatile_hashes += u64::from(is_volatile_hash(entry));
            }
        });
        counts
    }
}
