//! The `CLIENT TRACKING` table. It maps each key to its *readers*: the tracking connections that have read the key
//! since it last changed.

use std::sync::Arc;

use indexmap::IndexMap;

use crate::base::limits::{INLINE_FREE_ELEMENTS_MAX, TRACKING_TABLE_BYTES_MAX};
use crate::base::shrink::ShrinkIfSparse;
use crate::rt::discard;

use super::message::ClientRef;

/// The approximate memory overhead of one key in the table, excluding its name and readers.
const KEY_OVERHEAD_BYTES: usize = 120;

/// A key with its readers.
pub(super) type KeyWithReaders = (Arc<[u8]>, Vec<ClientRef>);

/// The readers of one core's keys.
#[derive(Default)]
pub(super) struct TrackingTable {
    /// Each key's list of readers is sorted, for binary search.
    keys: IndexMap<Arc<[u8]>, Vec<ClientRef>>,
    /// The total number of readers over all keys.
    reader_count: usize,
    /// Approximate memory usage.
    memory_bytes: usize,
    /// The round-robin eviction cursor.
    eviction_cursor: usize,
}

impl TrackingTable {
    /// Records a reader of a key.
    pub fn insert(&mut self, key: &[u8], reader: ClientRef) {
        let added = match self.keys.get_mut(key) {
            Some(readers) => match readers.binary_search(&reader) {
                Ok(_) => return,
                Err(index) => {
                    readers.insert(index, reader);
                    0
                }
            },
            None => {
                self.keys.insert(key.into(), vec![reader]);
                KEY_OVERHEAD_BYTES + key.len()
            }
        };
        self.reader_count += 1;
        self.memory_bytes += added + size_of::<ClientRef>();
    }

    /// Removes a key and returns its readers.
    pub fn remove(&mut self, key: &[u8]) -> Option<KeyWithReaders> {
        let (_, key, readers) = self.keys.swap_remove_full(key)?;
        Some(self.subtract_from_totals(key, readers))
    }

    /// Whether the table exceeds `keys_max` keys (0 for no limit), or the memory limit divided by the number of shards.
    pub fn is_over_limit(&self, keys_max: usize, shards: usize) -> bool {
        let has_too_many = keys_max > 0 && self.keys.len() > keys_max;
        has_too_many || self.memory_bytes > TRACKING_TABLE_BYTES_MAX / shards
    }

    /// Evicts one key if the table [is over its limit](TrackingTable::is_over_limit).
    pub fn evict(&mut self, keys_max: usize, shards: usize) -> Option<KeyWithReaders> {
        if !self.is_over_limit(keys_max, shards) {
            return None;
        }
        // `swap_remove` moves the last key, often the newest, to the cursor's position. Advancing the cursor keeps that
        // key from being evicted until the cursor wraps around.
        self.eviction_cursor = (self.eviction_cursor + 1) % self.keys.len();
        let (key, readers) = self.keys.swap_remove_index(self.eviction_cursor)?;
        Some(self.subtract_from_totals(key, readers))
    }

    fn subtract_from_totals(&mut self, key: Arc<[u8]>, readers: Vec<ClientRef>) -> KeyWithReaders {
        self.reader_count -= readers.len();
        self.keys.shrink_if_sparse();
        self.memory_bytes -=
            KEY_OVERHEAD_BYTES + key.len() + readers.len() * size_of::<ClientRef>();
        (key, readers)
    }

    pub fn clear(&mut self) {
        if self.keys.is_empty() {
            return;
        }
        let old = std::mem::take(self);
        if old.keys.len() > INLINE_FREE_ELEMENTS_MAX {
            discard(old.keys);
        }
    }

    pub fn len(&self) -> usize {
        self.keys.len()
    }

    /// The total number of readers over all keys.
    pub fn total_readers(&self) -> usize {
        self.reader_count
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removing_a_key_returns_all_its_readers() {
        let mut table = TrackingTable::default();
        let readers = [(1, 7), (0, 9), (1, 7), (0, 3)].map(|(core, id)| ClientRef::new(core, id));
        for reader in readers {
            table.insert(b"a", reader);
        }
        table.insert(b"b", readers[0]);
        assert_eq!((table.len(), table.total_readers()), (2, 4));
        let (key, by) = table.remove(b"a").unwrap();
        assert_eq!(
            (&*key, by),
            (&b"a"[..], vec![readers[3], readers[1], readers[0]])
        );
        assert!(table.remove(b"a").is_none());
        table.remove(b"b").unwrap();
        assert_eq!(
            (table.len(), table.total_readers(), table.memory_bytes),
            (0, 0, 0)
        );
    }

    #[test]
    fn keys_are_evicted_until_the_table_is_within_its_limits() {
        let mut table = TrackingTable::default();
        for number in 0..100u32 {
            table.insert(&number.to_le_bytes(), ClientRef::new(0, 1));
        }
        assert!(table.evict(0, 1).is_none() && table.evict(100, 1).is_none());
        let mut evicted = std::collections::HashSet::new();
        while let Some((key, _)) = table.evict(10, 1) {
            assert!(evicted.insert(key));
        }
        assert_eq!((table.len(), evicted.len()), (10, 90));
        // The memory limit also causes evictions, here because one key has many readers.
        const SHARDS: usize = 1 << 14;
        for reader in 0..(TRACKING_TABLE_BYTES_MAX / SHARDS) as u64 {
            table.insert(b"x", ClientRef::new(0, reader));
        }
        while table.evict(0, SHARDS).is_some() {}
        assert!(
            table.remove(b"x").is_none() && table.memory_bytes <= TRACKING_TABLE_BYTES_MAX / SHARDS
        );
    }
}
