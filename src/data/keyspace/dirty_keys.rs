//! Tracks the keys changed since the last checkpoint started, so that the next, incremental checkpoint need not scan
//! every key. A *version* is the Raft log position of a write.
//!
//! Removed keys are stored in full; of added or changed keys, only the key's hash is stored. If there are too many
//! hashes, the checkpoint checks every entry's version instead. False positives are harmless (a key was recreated, was
//! never checkpointed, or changed back); there are no false negatives.

use crate::base::limits::{
    CHANGED_KEYS_MAX, DELETED_KEYS_BYTES_MAX, DIRTY_KEYS_BYTES_MIN, DIRTY_KEYS_SHARE_DIVISOR,
};
use crate::data::value::Relocator;

use super::table::Hash64;

/// The size of a block of removed keys.
const BLOCK_BYTES: usize = 16 * 1024;

/// The size of a key's length prefix.
const LENGTH_BYTES: usize = 4;

/// Log2 of the number of ranges into which [`DirtyHashes`] partitions the hashes, so that it can sort one range at a
/// time.
const RANGE_COUNT_LOG2: u32 = 6;

/// The keys changed since a version, if they are being tracked.
#[derive(Default)]
pub(super) struct DirtyKeys {
    /// All changes after this version are tracked. `None` if some may be missing.
    since_version: Option<u64>,
    /// Blocks of length-prefixed keys.
    removed_keys: Vec<Vec<u8>>,
    removed_bytes: usize,
    /// The hashes of added or changed keys. `None` once there are too many.
    changed_hashes: Option<DirtyHashes>,
}

/// The hashes of changed keys. They are consumed in scan order, the order in which a table scan visits keys.
#[derive(Default)]
pub(super) struct DirtyHashes {
    /// The hashes, partitioned by the top `RANGE_COUNT_LOG2` bits of [`Hash64::scan_position`]. Each range is sorted,
    /// descending, when `peek` reaches it.
    ranges: Vec<Vec<Hash64>>,
    count: usize,
    /// The number of ranges that `peek` has sorted so far.
    sorted_ranges: usize,
}

impl DirtyKeys {
    /// Starts tracking after a checkpoint at `version`.
    pub fn tracking_since(version: u64) -> Self {
        DirtyKeys {
            since_version: Some(version),
            changed_hashes: Some(DirtyHashes::default()),
            ..DirtyKeys::default()
        }
    }

    /// Records that a key, currently at `version`, is about to change. A key whose version is newer than the checkpoint
    /// has been recorded before, and is skipped. O(1).
    #[inline]
    pub fn record_change(&mut self, hash: Hash64, version: u64) {
        if self.since_version.is_some_and(|since| version <= since) {
            self.push_changed(hash);
        }
    }

    /// Records an inserted key, new or moved from another shard. O(1).
    #[inline]
    pub fn record_insert(&mut self, hash: Hash64, version: u64) {
        if self.since_version.is_some_and(|since| version > since) {
            self.push_changed(hash);
        }
    }

    /// Records a removed key. O(length).
    #[inline]
    pub fn record_removal(&mut self, key: &[u8]) {
        if self.since_version.is_some() {
            self.push_removed(key);
        }
    }

    fn push_changed(&mut self, hash: Hash64) {
        if let Some(changed) = &mut self.changed_hashes {
            changed.push(hash);
            if changed.count == CHANGED_KEYS_MAX {
                self.changed_hashes = None;
            }
        }
    }

    fn push_removed(&mut self, key: &[u8]) {
        let bytes = LENGTH_BYTES + key.len();
        if self.removed_bytes + bytes > DELETED_KEYS_BYTES_MAX {
            return self.invalidate();
        }
        self.removed_bytes += bytes;
        let is_full = |block: &Vec<u8>| block.len() + bytes > block.capacity();
        if self.removed_keys.last().is_none_or(is_full) {
            let block = Vec::with_capacity(bytes.max(BLOCK_BYTES));
            self.removed_keys.push(block);
        }
        if let Some(block) = self.removed_keys.last_mut() {
            block.extend_from_slice(&(key.len() as u32).to_le_bytes());
            block.extend_from_slice(key);
        }
    }

    /// Drops a list that is large beside the database's `data_bytes`. It would save the checkpoint little work, and it
    /// takes memory that eviction cannot free.
    #[inline]
    pub fn limit_to_share_of(&mut self, data_bytes: usize) {
        let bytes_max = DIRTY_KEYS_BYTES_MIN.max(data_bytes / DIRTY_KEYS_SHARE_DIVISOR);
        if self.removed_bytes > bytes_max {
            self.invalidate();
        }
        self.changed_hashes
            .take_if(|changed| changed.count * size_of::<Hash64>() > bytes_max);
    }

    /// Stops tracking, so the next checkpoint writes this database in full.
    pub fn invalidate(&mut self) {
        *self = DirtyKeys::default();
    }

    /// Returns the changes since `version`: blocks of removed keys (see [`keys_in_block`]) and the changed hashes.
    /// `None` if they were not tracked.
    pub fn into_changes_since(
        self,
        version: Option<u64>,
    ) -> Option<(Vec<Vec<u8>>, Option<DirtyHashes>)> {
        let is_known = version.is_some() && self.since_version == version;
        is_known.then_some((self.removed_keys, self.changed_hashes))
    }

    /// Defragments the next few blocks and ranges from `cursor`. Returns the cursor of the next step.
    pub fn defrag(&mut self, cursor: usize, relocator: &mut Relocator<'_>) -> Option<usize> {
        let changed = self.changed_hashes.as_mut();
        let ranges = changed.map_or(&mut [][..], |changed| &mut changed.ranges);
        let count = ranges.len() + self.removed_keys.len();
        relocator.step(cursor, count, |relocator, at| {
            match at.checked_sub(ranges.len()) {
                None => relocator.relocate_vec(&mut ranges[at]),
                Some(block) => relocator.relocate_vec(&mut self.removed_keys[block]),
            }
        })
    }

    /// The approximate memory use. O(1).
    pub fn bytes(&self) -> usize {
        let changed = self
            .changed_hashes
            .as_ref()
            .map_or(0, |changed| changed.count);
        self.removed_bytes + changed * size_of::<Hash64>()
    }
}

impl DirtyHashes {
    fn push(&mut self, hash: Hash64) {
        if self.ranges.is_empty() {
            self.ranges = vec![Vec::new(); 1 << RANGE_COUNT_LOG2];
        }
        let range = hash.scan_position() >> (u64::BITS - RANGE_COUNT_LOG2);
        self.ranges[range as usize].push(hash);
        self.count += 1;
    }

    /// Returns the next hash without consuming it.
    pub fn peek(&mut self) -> Option<Hash64> {
        while self.sorted_ranges == 0 || self.ranges[self.sorted_ranges - 1].is_empty() {
            let range = self.ranges.get_mut(self.sorted_ranges)?;
            range.sort_unstable_by_key(|hash| std::cmp::Reverse((hash.scan_position(), *hash)));
            range.dedup();
            self.sorted_ranges += 1;
        }
        self.ranges[self.sorted_ranges - 1].last().copied()
    }

    /// Consumes the hash that `peek` returned.
    pub fn advance(&mut self) {
        if let Some(current) = self.sorted_ranges.checked_sub(1) {
            self.ranges[current].pop();
        }
    }
}

/// Iterates over a block of length-prefixed keys.
pub(super) fn keys_in_block(mut block: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (length, rest) = block.split_first_chunk::<LENGTH_BYTES>()?;
        let (key, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        block = rest;
        Some(key)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::keyspace::Table;

    #[test]
    fn removed_keys_are_tracked_up_to_the_limit() {
        let mut changes = DirtyKeys::default();
        changes.record_removal(b"before any checkpoint");
        assert!(changes.bytes() == 0 && changes.into_changes_since(None).is_none());
        let mut changes = DirtyKeys::tracking_since(7);
        let keys: Vec<Vec<u8>> = (0..3000).map(|n| vec![n as u8; n % 40 * 40]).collect();
        keys.iter().for_each(|key| changes.record_removal(key));
        assert!(changes.bytes() > 2_000_000 && changes.bytes() < 3_000_000);
        let (blocks, _) = changes.into_changes_since(Some(7)).unwrap();
        let found: Vec<Vec<u8>> = blocks
            .iter()
            .flat_map(|block| keys_in_block(block).map(<[u8]>::to_vec))
            .collect();
        assert!(found == keys);
        assert!(
            DirtyKeys::tracking_since(7)
                .into_changes_since(Some(6))
                .is_none()
        );
        let mut changes = DirtyKeys::tracking_since(7);
        (0..9).for_each(|_| changes.record_removal(&vec![1; DELETED_KEYS_BYTES_MAX / 8]));
        assert!(changes.bytes() == 0 && changes.into_changes_since(Some(7)).is_none());
    }

    #[test]
    fn changed_hashes_are_unique_and_in_scan_order_up_to_the_limit() {
        let hash = |n: u64| Table::new(1).hash(&n.to_le_bytes());
        let mut changes = DirtyKeys::tracking_since(7);
        for n in 0..5000 {
            changes.record_change(hash(n), n % 10);
            changes.record_insert(hash(n), n % 10);
            changes.record_change(hash(n / 2), 7);
        }
        let (_, changed) = changes.into_changes_since(Some(7)).unwrap();
        let (mut changed, mut found) = (changed.unwrap(), Vec::new());
        while let Some(hash) = changed.peek() {
            changed.advance();
            found.push(hash);
        }
        let mut expected: Vec<Hash64> = (0..5000).map(hash).collect();
        expected.sort_by_key(|hash| (hash.scan_position(), *hash));
        assert!(found == expected);
        let mut changes = DirtyKeys::tracking_since(7);
        (0..CHANGED_KEYS_MAX as u64).for_each(|n| changes.record_insert(hash(n), 8));
        let (_, changed) = changes.into_changes_since(Some(7)).unwrap();
        assert!(
            changed.is_none(),
            "the changed hashes should be discarded once they reach CHANGED_KEYS_MAX"
        );
    }
}
