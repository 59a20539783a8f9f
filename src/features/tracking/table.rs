//! The tracking table: the readers of each key, until it changes.

use std::sync::Arc;

use indexmap::IndexMap;

use crate::base::limits::{INLINE_FREE_ELEMENTS_MAX, TRACKING_TABLE_BYTES_MAX};
use crate::rt::discard;

use super::message::ClientRef;

/// Approximate overhead of a key, excluding its name and readers.
const KEY_OVERHEAD_BYTES: usize = 120;

/// A key with its readers.
pub(super) type Readers = (Arc<[u8]>, Vec<ClientRef>);

/// The readers of one core's keys.
#[derive(Default)]
pub(super) struct TrackingTable {
    /// The readers of a key are sorted.
    keys: IndexMap<Arc<[u8]>, Vec<ClientRef>>,
    /// The total number of readers over all keys.
    items: usize,
    /// Approximate memory usage.
    bytes: usize,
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
        self.items += 1;
        self.bytes += added + size_of::<ClientRef>();
    }

    /// Removes a key and returns its readers.
    pub fn remove(&mut self, key: &[u8]) -> Option<Readers> {
        let (_, key, readers) = self.keys.swap_remove_full(key)?;
        Some(self.account_removal(key, readers))
    }

    /// Whether the table exceeds `keys_max` keys (0 for no limit), or one shard's share of the memory limit.
    pub fn is_over_limit(&self, keys_max: usize, shards: usize) -> bool {
        let has_too_many = keys_max > 0 && self.keys.len() > keys_max;
        has_too_many || self.bytes > TRACKING_TABLE_BYTES_MAX / shards
    }

    /// Evicts one key if the table [is over its limit](TrackingTable::is_over_limit).
    pub fn evict(&mut self, keys_max: usize, shards: usize) -> Option<Readers> {
        if !self.is_over_limit(keys_max, shards) {
            return None;
        }
        // `swap_remove` moves the last key, often the newest, to the cursor. Advancing the cursor spares it until the
        // next round.
        self.eviction_cursor = (self.eviction_cursor + 1) % self.keys.len();
        let (key, readers) = self.keys.swap_remove_index(self.eviction_cursor)?;
        Some(self.account_removal(key, readers))
    }

    fn account_removal(&mut self, key: Arc<[u8]>, readers: Vec<ClientRef>) -> Readers {
        self.items -= readers.len();
        self.bytes -= KEY_OVERHEAD_BYTES + key.len() + readers.len() * size_of::<ClientRef>();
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
    pub fn items(&self) -> usize {
        self.items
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
        assert_eq!((table.len(), table.items()), (2, 4));
        let (key, by) = table.remove(b"a").unwrap();
        assert_eq!(
            (&*key, by),
            (&b"a"[..], vec![readers[3], readers[1], readers[0]])
        );
        assert!(table.remove(b"a").is_none());
        table.remove(b"b").unwrap();
        assert_eq!((table.len(), table.items(), table.bytes), (0, 0, 0));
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
        // Long names and many readers count as well.
        const SHARDS: usize = 1 << 14;
        for reader in 0..(TRACKING_TABLE_BYTES_MAX / SHARDS) as u64 {
            table.insert(b"x", ClientRef::new(0, reader));
        }
        while table.evict(0, SHARDS).is_some() {}
        assert!(table.remove(b"x").is_none() && table.bytes <= TRACKING_TABLE_BYTES_MAX / SHARDS);
    }
}
