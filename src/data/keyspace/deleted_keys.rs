//! The keys that were last deleted in each hash slot, from cluster version 5 on.
//!
//! A slot's tombstone (`base/tombstones.rs`) shows that one of its keys was deleted. These lists show which, so that
//! `WATCH` of an absent key survives the deletion of others. They are replicated state: they go into checkpoints, and a
//! loan carries its slot's list.
//!
//! Invariants
//! - A list depends only on the deletions in its slot, not on the number of shards.
//! - A key that a list lacks was last deleted at or before the list's floor. So forgetting a key can only abort a
//!   transaction.
//! - Merging a list with an earlier state of itself gives that list. So the copies that loans leave on other shards do no
//!   harm in a checkpoint.

use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

use crate::base::key_version::Version;
use crate::base::limits::{
    DELETED_KEYS_PER_SLOT_MAX, DELETED_KEYS_PER_SLOT_MIN, RECENT_DELETION_ENTRIES,
};
use crate::base::slot::{SLOTS, tag_of};
use crate::base::tombstones::{deletion_order, later_version, write_version};
use crate::data::value::chunk::{self, DeletedKey, DeletedKeysRecord};
use crate::rt::memory::{ExemptBytes, round_up_to_size_class};

const SLOTS_PER_BLOCK: usize = 256;

/// The bits of a key's hash that come from its hash tag.
const TAG_MASK: u32 = 0xff;

/// The lists of consecutive slots, shared copy-on-write with a running snapshot.
type Block = Arc<[SlotDeletions; SLOTS_PER_BLOCK]>;

/// One slot's list.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SlotDeletions {
    floor: u64,
    /// The last deletion of each key after `floor`, oldest first.
    keys: Vec<DeletedKey>,
}

impl SlotDeletions {
    /// Whether the slot has had no deletion since the cluster began to keep these lists.
    fn is_unused(&self) -> bool {
        self.floor == 0 && self.keys.is_empty()
    }

    fn insert(&mut self, mut key: DeletedKey) {
        if let Some(index) = self.keys.iter().position(|known| known.hash == key.hash) {
            key.version = later_version(key.version, self.keys.remove(index).version);
        }
        let order = |key: &DeletedKey| (deletion_order(key.version), key.hash);
        let index = self
            .keys
            .partition_point(|known| order(known) < order(&key));
        if self.keys.len() <= DELETED_KEYS_PER_SLOT_MIN {
            // Most lists never grow further.
            self.keys.reserve_exact(1);
        }
        self.keys.insert(index, key);
    }

    /// Raises the floor to at least `floor`, and over the keys that exceed the limits.
    fn trim(&mut self, floor: u64) {
        let index_of = |key: &DeletedKey| Version(write_version(key.version)).index();
        let recent_of_one_tag = self.keys.last().map_or(0, |newest| {
            let is_related = |key: &&DeletedKey| {
                (key.hash ^ newest.hash) & TAG_MASK == 0
                    && index_of(key) + RECENT_DELETION_ENTRIES >= index_of(newest)
            };
            self.keys.iter().rev().take_while(is_related).count()
        });
        let kept = recent_of_one_tag.clamp(DELETED_KEYS_PER_SLOT_MIN, DELETED_KEYS_PER_SLOT_MAX);
        let forgotten = self.keys.iter().nth_back(kept).map_or(0, |key| key.version);
        self.floor = later_version(self.floor, later_version(floor, forgotten));
        let floor = deletion_order(self.floor);
        let covered = (self.keys).partition_point(|key| deletion_order(key.version) <= floor);
        self.keys.drain(..covered);
        self.keys.shrink_to(2 * (self.keys.len() + 1));
    }

    fn heap_bytes(&self) -> usize {
        round_up_to_size_class(self.keys.capacity() * size_of::<DeletedKey>())
    }
}

/// One database's lists. They do not count towards `maxmemory`, or an eviction could use more memory than it frees.
#[derive(Default)]
pub struct DeletedKeys {
    /// Allocated lazily.
    blocks: Vec<Option<Block>>,
    bytes: usize,
    exempt: ExemptBytes,
}

impl Clone for DeletedKeys {
    fn clone(&self) -> Self {
        let mut exempt = ExemptBytes::default();
        exempt.set(self.bytes as u64);
        DeletedKeys {
            blocks: self.blocks.clone(),
            bytes: self.bytes,
            exempt,
        }
    }
}

impl DeletedKeys {
    /// Records the deletion of `key`. `previous` is the tombstone that its slot had before. O(keys in the list).
    pub fn record(&mut self, (slot, key): (u16, &[u8]), version: u64, previous: u64) {
        self.update(slot, |list| {
            let floor = if list.is_unused() { previous } else { 0 };
            let hash = hash_of(key);
            list.insert(DeletedKey { version, hash });
            list.trim(floor);
        });
    }

    /// Records that any key of `slot` may have been deleted.
    pub fn record_unknown(&mut self, slot: u16, version: u64) {
        if self.list(slot).is_some() {
            self.update(slot, |list| list.trim(version));
        }
    }

    /// An upper bound on the version of the last deletion of `key`. `None` if only the slot's tombstone gives one.
    pub fn last_deletion_max(&self, slot: u16, key: &[u8]) -> Option<u64> {
        let (list, hash) = (self.list(slot)?, hash_of(key));
        let found = list.keys.iter().find(|known| known.hash == hash);
        Some(found.map_or(list.floor, |key| key.version))
    }

    /// A copy of a slot's list, for a loan.
    pub fn copy_of(&self, slot: u16) -> SlotDeletions {
        self.list(slot).cloned().unwrap_or_default()
    }

    pub fn replace(&mut self, slot: u16, list: SlotDeletions) {
        if self.list(slot).unwrap_or(&SlotDeletions::default()) != &list {
            self.update(slot, |old| *old = list);
        }
    }

    /// Adds a list from a checkpoint.
    pub fn merge(&mut self, record: DeletedKeysRecord<'_>) {
        self.update(record.slot, |list| {
            record.keys().for_each(|key| list.insert(key));
            list.trim(record.floor);
        });
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Copies one pointer per block.
    pub fn snapshot(&self) -> DeletedKeysSnapshot {
        let blocks = (0..).step_by(SLOTS_PER_BLOCK).zip(&self.blocks);
        let allocated = blocks.filter_map(|(slot, block)| Some((slot, block.clone()?)));
        DeletedKeysSnapshot(allocated.collect())
    }

    fn list(&self, slot: u16) -> Option<&SlotDeletions> {
        let block = self.blocks.get(usize::from(slot) / SLOTS_PER_BLOCK)?;
        Some(&block.as_ref()?[usize::from(slot) % SLOTS_PER_BLOCK]).filter(|list| !list.is_unused())
    }

    fn update(&mut self, slot: u16, change: impl FnOnce(&mut SlotDeletions)) {
        let (slot, bytes) = (usize::from(slot), &mut self.bytes);
        self.blocks.resize(SLOTS / SLOTS_PER_BLOCK, None);
        let block = self.blocks[slot / SLOTS_PER_BLOCK].get_or_insert_with(|| {
            *bytes += size_of::<[SlotDeletions; SLOTS_PER_BLOCK]>();
            Arc::new(std::array::from_fn(|_| SlotDeletions::default()))
        });
        if Arc::strong_count(block) > 1 {
            // The copy has no spare capacity.
            *bytes -= block.iter().map(SlotDeletions::heap_bytes).sum::<usize>();
            *block = Arc::new((**block).clone());
            *bytes += block.iter().map(SlotDeletions::heap_bytes).sum::<usize>();
        }
        let list = &mut Arc::make_mut(block)[slot % SLOTS_PER_BLOCK];
        *bytes -= list.heap_bytes();
        change(list);
        *bytes += list.heap_bytes();
        self.exempt.set(*bytes as u64);
    }
}

/// The blocks that a running snapshot has yet to write, each with its first slot.
pub struct DeletedKeysSnapshot(Vec<(u16, Block)>);

impl DeletedKeysSnapshot {
    /// Writes blocks until `out` has `limit` bytes.
    pub fn write(&mut self, db: u8, limit: usize, out: &mut Vec<u8>) {
        while out.len() < limit
            && let Some((first, block)) = self.0.pop()
        {
            for (slot, list) in (first..).zip(&*block).filter(|(_, list)| !list.is_unused()) {
                chunk::put_deleted_keys(out, (db, slot), list.floor, &list.keys);
            }
        }
    }

    pub fn is_done(&self) -> bool {
        self.0.is_empty()
    }
}

fn hash_of(key: &[u8]) -> u32 {
    xxh3_64(key) as u32 & !TAG_MASK | xxh3_64(tag_of(key)) as u32 & TAG_MASK
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::tombstones::expired_version;
    use crate::data::value::chunk::{ChunkReader, Record};

    const SLOT: u16 = 300;

    fn at(index: u64) -> u64 {
        Version::new(index, 0).0
    }

    /// The keys from 1,000 on have no hash tag.
    fn name(key: u64) -> String {
        format!("{}{key}", if key < 1000 { "{tag}" } else { "" })
    }

    fn delete(lists: &mut DeletedKeys, key: u64, version: u64) {
        lists.record((SLOT, name(key).as_bytes()), version, at(1));
    }

    fn bound(lists: &DeletedKeys, key: u64) -> Option<u64> {
        lists.last_deletion_max(SLOT, name(key).as_bytes())
    }

    #[test]
    fn a_forgotten_key_raises_the_floor() {
        let (mut lists, full) = (DeletedKeys::default(), DELETED_KEYS_PER_SLOT_MAX as u64);
        assert_eq!(bound(&lists, 0), None);
        (0..full).for_each(|key| delete(&mut lists, key, at(10 + key)));
        (0..500).for_each(|index| delete(&mut lists, 7, at(200 + index)));
        assert_eq!(
            [0, 7, 999].map(|key| bound(&lists, key)),
            [10, 699, 1].map(|index| Some(at(index)))
        );
        delete(&mut lists, full, at(700));
        assert_eq!(bound(&lists, 999), Some(at(10)));
        delete(&mut lists, 7, at(10_000));
        assert_eq!(lists.copy_of(SLOT).keys.len(), DELETED_KEYS_PER_SLOT_MIN);
        assert_eq!(bound(&lists, 999), Some(at(10 + full - 3)));
        lists.record_unknown(SLOT, at(10_001));
        assert_eq!(bound(&lists, 7), Some(at(10_001)));
    }

    #[test]
    fn keys_without_a_common_tag_leave_a_short_list() {
        let mut lists = DeletedKeys::default();
        (1000..1100).for_each(|key| delete(&mut lists, key, at(key)));
        let keys = &lists.list(SLOT).unwrap().keys;
        assert_eq!(keys.len(), DELETED_KEYS_PER_SLOT_MIN);
        assert_eq!(keys.capacity(), DELETED_KEYS_PER_SLOT_MIN + 1);
        assert_eq!(bound(&lists, 1000), Some(at(1095)));
    }

    #[test]
    fn earlier_copies_do_not_change_a_loaded_list() {
        let (mut lists, mut chunks) = (DeletedKeys::default(), Vec::new());
        for step in 1..600u64 {
            let version = match step % 5 {
                0 => expired_version(at(step * step / 80)),
                _ => at(2 + step * step / 64),
            };
            delete(
                &mut lists,
                step * 7 % 190 + 1000 * u64::from(step % 47 == 0),
                version,
            );
            let mut bytes = Vec::new();
            chunk::start_chunk(&mut bytes);
            lists.snapshot().write(0, usize::MAX, &mut bytes);
            chunks.push(bytes);
        }
        let mut loaded = DeletedKeys::default();
        for index in (0..chunks.len()).map(|index| index * 31 % chunks.len()) {
            let record = ChunkReader::new(&chunks[index]).unwrap().next_record();
            let Ok(Some((Record::DeletedKeys(record), _))) = record else {
                panic!("expected a list");
            };
            loaded.merge(record);
        }
        assert_eq!(loaded.copy_of(SLOT), lists.copy_of(SLOT));
    }
}
