//! The `CLIENT TRACKING` table. It maps each key to its *readers*: the tracking connections that have read the key
//! since it last changed.

use std::sync::Arc;

use foldhash::HashSet;
use indexmap::IndexMap;

use crate::base::limits::INLINE_FREE_ELEMENTS_MAX;
use crate::base::shrink::ShrinkIfSparse;
use crate::rt::discard;

use super::message::ClientRef;

/// The approximate memory overhead of one key in the table, excluding its name and readers.
const KEY_OVERHEAD_BYTES: usize = 120;

/// The cost of visiting and removing a key in a sweep, as a number of readers.
const SWEEP_COST_PER_KEY: usize = 4;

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
    /// The closed connections that the next sweep removes.
    closed: Vec<ClientRef>,
    sweep: Option<Sweep>,
}

/// A pass over the table that removes closed connections. It runs from the last key to the first, because a removal
/// moves keys only towards the first.
struct Sweep {
    closed: HashSet<ClientRef>,
    remaining_keys: usize,
}

/// The bounds of one core's table.
#[derive(Clone, Copy)]
pub(super) struct TableLimits {
    /// 0 for no limit.
    pub keys_max: usize,
    pub bytes_max: usize,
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

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    pub fn is_over_limit(&self, limits: TableLimits) -> bool {
        let has_too_many = limits.keys_max > 0 && self.keys.len() > limits.keys_max;
        has_too_many || self.memory_bytes > limits.bytes_max
    }

    /// Has [`TrackingTable::sweep`] remove these connections, which have closed.
    pub fn add_closed(&mut self, readers: &[ClientRef]) {
        if !self.keys.is_empty() {
            self.closed.extend_from_slice(readers);
        }
    }

    /// Checks about `budget` readers for closed connections, and removes the keys that have no other reader.
    pub fn sweep(&mut self, mut budget: usize) {
        let mut sweep = match self.sweep.take() {
            Some(sweep) => sweep,
            None if self.closed.is_empty() => return,
            None => Sweep {
                closed: std::mem::take(&mut self.closed).into_iter().collect(),
                remaining_keys: self.keys.len(),
            },
        };
        sweep.remaining_keys = sweep.remaining_keys.min(self.keys.len());
        while budget > 0 && sweep.remaining_keys > 0 {
            sweep.remaining_keys -= 1;
            let readers = &mut self.keys[sweep.remaining_keys];
            let before = readers.len();
            budget = budget.saturating_sub(before + SWEEP_COST_PER_KEY);
            readers.retain(|reader| !sweep.closed.contains(reader));
            self.reader_count -= before - readers.len();
            self.memory_bytes -= (before - readers.len()) * size_of::<ClientRef>();
            if readers.is_empty() {
                if let Some((key, readers)) = self.keys.swap_remove_index(sweep.remaining_keys) {
                    self.subtract_from_totals(key, readers);
                }
            } else if readers.capacity() > 4 * readers.len() {
                readers.shrink_to_fit();
            }
        }
        self.sweep = (sweep.remaining_keys > 0).then_some(sweep);
    }

    /// Evicts one key if the table [is over its limit](TrackingTable::is_over_limit).
    pub fn evict(&mut self, limits: TableLimits) -> Option<KeyWithReaders> {
        if !self.is_over_limit(limits) {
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

    /// Approximate memory usage.
    pub fn memory_bytes(&self) -> usize {
        self.memory_bytes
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
        let limits = |keys_max| TableLimits {
            keys_max,
            bytes_max: 1 << 15,
        };
        assert!(table.evict(limits(0)).is_none() && table.evict(limits(100)).is_none());
        let mut evicted = std::collections::HashSet::new();
        while let Some((key, _)) = table.evict(limits(10)) {
            assert!(evicted.insert(key));
        }
        assert_eq!((table.len(), evicted.len()), (10, 90));
        // The memory limit also causes evictions, here because one key has many readers.
        for reader in 0..1 << 15 {
            table.insert(b"x", ClientRef::new(0, reader));
        }
        while table.evict(limits(0)).is_some() {}
        assert!(table.remove(b"x").is_none() && table.memory_bytes <= 1 << 15);
    }

    #[test]
    fn a_sweep_removes_exactly_the_closed_connections_while_keys_change() {
        let mut table = TrackingTable::default();
        let [open, closed, closed_later] = [1, 2, 3].map(|id| ClientRef::new(0, id));
        for number in 0..300u32 {
            let readers = [closed, closed_later, open];
            for reader in &readers[..=number as usize % 3] {
                table.insert(&number.to_le_bytes(), *reader);
            }
        }
        table.add_closed(&[closed]);
        table.sweep(50);
        table.add_closed(&[closed_later]);
        for number in 0..150u32 {
            table.remove(&number.to_le_bytes());
            table.sweep(50);
        }
        assert_eq!((table.len(), table.total_readers()), (50, 50));
        for number in (152..300u32).step_by(3) {
            assert_eq!(table.remove(&number.to_le_bytes()).unwrap().1, [open]);
        }
        assert_eq!(table.memory_bytes, 0);
    }
}
