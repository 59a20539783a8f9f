//! The tracking table: the readers of each key, until it changes.

use std::sync::Arc;

use indexmap::IndexMap;

use crate::limits::{FREED_HERE_MAX, TRACKED_BYTES_MAX};
use crate::rt::discard;

use super::news::ClientAt;

/// Bytes that a key takes besides its name and its readers, about.
const KEY_BYTES: usize = 120;

/// A key with those who have read it.
pub(super) type Readers = (Arc<[u8]>, Vec<ClientAt>);

/// Those of one core's keys.
#[derive(Default)]
pub(super) struct Table {
    /// The readers of a key are sorted.
    keys: IndexMap<Arc<[u8]>, Vec<ClientAt>>,
    /// Readers of all keys.
    items: usize,
    /// What all this takes, about.
    bytes: usize,
    /// Place of the key that has to go next where there is no room.
    next: usize,
}

impl Table {
    /// Somebody has read a key.
    pub fn remember(&mut self, key: &[u8], by: ClientAt) {
        let added = match self.keys.get_mut(key) {
            Some(readers) => match readers.binary_search(&by) {
                Ok(_) => return,
                Err(at) => {
                    readers.insert(at, by);
                    0
                }
            },
            None => {
                self.keys.insert(key.into(), vec![by]);
                KEY_BYTES + key.len()
            }
        };
        self.items += 1;
        self.bytes += added + size_of::<ClientAt>();
    }

    /// Forgets a key. Answers who had read it.
    pub fn forget(&mut self, key: &[u8]) -> Option<Readers> {
        let (_, key, readers) = self.keys.swap_remove_full(key)?;
        Some(self.forgotten(key, readers))
    }

    /// Whether there are more than `keys_max` keys (0: any number), or they take more than the part of one of
    /// so many `shards`.
    pub fn is_over(&self, keys_max: usize, shards: usize) -> bool {
        let has_too_many = keys_max > 0 && self.keys.len() > keys_max;
        has_too_many || self.bytes > TRACKED_BYTES_MAX / shards
    }

    /// Forgets one key where the table [is over](Table::is_over).
    pub fn make_room(&mut self, keys_max: usize, shards: usize) -> Option<Readers> {
        if !self.is_over(keys_max, shards) {
            return None;
        }
        // The last one takes its place, and has its turn a round later.
        self.next = (self.next + 1) % self.keys.len();
        let (key, readers) = self.keys.swap_remove_index(self.next)?;
        Some(self.forgotten(key, readers))
    }

    fn forgotten(&mut self, key: Arc<[u8]>, readers: Vec<ClientAt>) -> Readers {
        self.items -= readers.len();
        self.bytes -= KEY_BYTES + key.len() + readers.len() * size_of::<ClientAt>();
        (key, readers)
    }

    /// Forgets everything.
    pub fn clear(&mut self) {
        if self.keys.is_empty() {
            return;
        }
        let old = std::mem::take(self);
        if old.keys.len() > FREED_HERE_MAX {
            discard(old.keys);
        }
    }

    /// How many keys there are.
    pub fn len(&self) -> usize {
        self.keys.len()
    }

    /// How many readers they have together.
    pub fn items(&self) -> usize {
        self.items
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_forgotten_with_all_its_readers() {
        let mut table = Table::default();
        let readers = [(1, 7), (0, 9), (1, 7), (0, 3)].map(|(core, id)| ClientAt::new(core, id));
        for reader in readers {
            table.remember(b"a", reader);
        }
        table.remember(b"b", readers[0]);
        assert_eq!((table.len(), table.items()), (2, 4));
        let (key, by) = table.forget(b"a").unwrap();
        assert_eq!(
            (&*key, by),
            (&b"a"[..], vec![readers[3], readers[1], readers[0]])
        );
        assert!(table.forget(b"a").is_none());
        table.forget(b"b").unwrap();
        assert_eq!((table.len(), table.items(), table.bytes), (0, 0, 0));
    }

    #[test]
    fn what_has_no_room_goes_one_by_one() {
        let mut table = Table::default();
        for number in 0..100u32 {
            table.remember(&number.to_le_bytes(), ClientAt::new(0, 1));
        }
        assert!(table.make_room(0, 1).is_none() && table.make_room(100, 1).is_none());
        let mut gone = std::collections::HashSet::new();
        while let Some((key, _)) = table.make_room(10, 1) {
            assert!(gone.insert(key));
        }
        assert_eq!((table.len(), gone.len()), (10, 90));
        // Long names and many readers count as well.
        const SHARDS: usize = 1 << 14;
        for reader in 0..(TRACKED_BYTES_MAX / SHARDS) as u64 {
            table.remember(b"x", ClientAt::new(0, reader));
        }
        while table.make_room(0, SHARDS).is_some() {}
        assert!(table.forget(b"x").is_none() && table.bytes <= TRACKED_BYTES_MAX / SHARDS);
    }
}
