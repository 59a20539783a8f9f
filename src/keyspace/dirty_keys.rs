//! What changed in a database since the last checkpoint began, so that the next need not look at every key.
//!
//! Keys that went are named. Of those that came or changed there are the hashes, where they are not too
//! many: then a look at every entry's version tells. Either may name a key in vain: one that came again,
//! was never in the checkpoint, or changed back. Who is not named has not changed.

use crate::limits::{CHANGED_KEYS_MAX, REMOVED_BYTES_MAX};

use super::table::Hash64;

/// Bytes of removed keys that are kept, and handed out, in one piece.
const BLOCK_BYTES: usize = 16 * 1024;

/// Bytes of a key's length.
const LENGTH_BYTES: usize = 4;

/// Stretches of the order of scans, as a power of two. Each is sorted in one go when its turn comes.
const RANGES_LOG2: u32 = 6;

/// What changed, or that it is not known.
#[derive(Default)]
pub(super) struct DirtyKeys {
    /// All that changed behind this version is here. `None` where something may be missing.
    since_version: Option<u64>,
    /// Each with its length before it.
    removed: Vec<Vec<u8>>,
    removed_bytes: usize,
    /// `None` where there were too many.
    changed: Option<DirtyHashes>,
}

/// Hashes of keys, to be taken in the order of scans.
#[derive(Default)]
pub(super) struct DirtyHashes {
    /// By the top bits of the order. Each is sorted, the last hash first, when its turn comes.
    ranges: Vec<Vec<Hash64>>,
    count: usize,
    /// Stretches whose turn has come.
    sorted_ranges: usize,
}

impl DirtyKeys {
    /// Begins with a checkpoint of everything up to `version`.
    pub fn since(version: u64) -> Self {
        DirtyKeys {
            since_version: Some(version),
            changed: Some(DirtyHashes::default()),
            ..DirtyKeys::default()
        }
    }

    /// Notes a key that is about to change and was at this version before. O(1).
    #[inline]
    pub fn record_change(&mut self, hash: Hash64, version: u64) {
        if self.since_version.is_some_and(|since| version <= since) {
            self.push_changed(hash);
        }
    }

    /// Notes a key that came, from elsewhere or anew. O(1).
    #[inline]
    pub fn record_insert(&mut self, hash: Hash64, version: u64) {
        if self.since_version.is_some_and(|since| version > since) {
            self.push_changed(hash);
        }
    }

    /// Notes a key that is gone. O(length).
    #[inline]
    pub fn record_removal(&mut self, key: &[u8]) {
        if self.since_version.is_some() {
            self.push_removed(key);
        }
    }

    fn push_changed(&mut self, hash: Hash64) {
        if let Some(changed) = &mut self.changed {
            changed.push(hash);
            if changed.count == CHANGED_KEYS_MAX {
                self.changed = None;
            }
        }
    }

    fn push_removed(&mut self, key: &[u8]) {
        let bytes = LENGTH_BYTES + key.len();
        if self.removed_bytes + bytes > REMOVED_BYTES_MAX {
            return self.invalidate();
        }
        self.removed_bytes += bytes;
        let is_full = |block: &Vec<u8>| block.len() + bytes > block.capacity();
        if self.removed.last().is_none_or(is_full) {
            let block = Vec::with_capacity(bytes.max(BLOCK_BYTES));
            self.removed.push(block);
        }
        if let Some(block) = self.removed.last_mut() {
            block.extend_from_slice(&(key.len() as u32).to_le_bytes());
            block.extend_from_slice(key);
        }
    }

    /// Something happened that is not told key by key.
    pub fn invalidate(&mut self) {
        *self = DirtyKeys::default();
    }

    /// What changed since `version`: blocks of removed keys, for [`keys_of`], and the others. `None` where
    /// it is not known.
    pub fn take(self, version: Option<u64>) -> Option<(Vec<Vec<u8>>, Option<DirtyHashes>)> {
        let is_known = version.is_some() && self.since_version == version;
        is_known.then_some((self.removed, self.changed))
    }

    /// Bytes that it takes, about. O(1).
    pub fn bytes(&self) -> usize {
        let changed = self.changed.as_ref().map_or(0, |changed| changed.count);
        self.removed_bytes + changed * size_of::<Hash64>()
    }
}

impl DirtyHashes {
    fn push(&mut self, hash: Hash64) {
        if self.ranges.is_empty() {
            self.ranges = vec![Vec::new(); 1 << RANGES_LOG2];
        }
        let range = hash.order() >> (u64::BITS - RANGES_LOG2);
        self.ranges[range as usize].push(hash);
        self.count += 1;
    }

    /// The next hash, which stays the next.
    pub fn peek(&mut self) -> Option<Hash64> {
        while self.sorted_ranges == 0 || self.ranges[self.sorted_ranges - 1].is_empty() {
            let range = self.ranges.get_mut(self.sorted_ranges)?;
            range.sort_unstable_by_key(|hash| std::cmp::Reverse((hash.order(), *hash)));
            range.dedup();
            self.sorted_ranges += 1;
        }
        self.ranges[self.sorted_ranges - 1].last().copied()
    }

    /// Goes on behind the next hash.
    pub fn advance(&mut self) {
        if let Some(current) = self.sorted_ranges.checked_sub(1) {
            self.ranges[current].pop();
        }
    }
}

/// The keys of a block.
pub(super) fn keys_of(mut block: &[u8]) -> impl Iterator<Item = &[u8]> {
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
    use crate::keyspace::Table;

    #[test]
    fn removed_keys_are_tracked_up_to_the_limit() {
        let mut changes = DirtyKeys::default();
        changes.record_removal(b"before any checkpoint");
        assert!(changes.bytes() == 0 && changes.take(None).is_none());
        let mut changes = DirtyKeys::since(7);
        let keys: Vec<Vec<u8>> = (0..3000).map(|n| vec![n as u8; n % 40 * 40]).collect();
        keys.iter().for_each(|key| changes.record_removal(key));
        assert!(changes.bytes() > 2_000_000 && changes.bytes() < 3_000_000);
        let (blocks, _) = changes.take(Some(7)).unwrap();
        let found: Vec<Vec<u8>> = blocks
            .iter()
            .flat_map(|block| keys_of(block).map(<[u8]>::to_vec))
            .collect();
        assert!(found == keys);
        assert!(DirtyKeys::since(7).take(Some(6)).is_none());
        let mut changes = DirtyKeys::since(7);
        (0..9).for_each(|_| changes.record_removal(&vec![1; REMOVED_BYTES_MAX / 8]));
        assert!(changes.bytes() == 0 && changes.take(Some(7)).is_none());
    }

    #[test]
    fn changed_hashes_are_unique_and_in_scan_order_up_to_the_limit() {
        let hash = |n: u64| Table::new(1).hash(&n.to_le_bytes());
        let mut changes = DirtyKeys::since(7);
        for n in 0..5000 {
            changes.record_change(hash(n), n % 10);
            changes.record_insert(hash(n), n % 10);
            changes.record_change(hash(n / 2), 7);
        }
        let (_, changed) = changes.take(Some(7)).unwrap();
        let (mut changed, mut found) = (changed.unwrap(), Vec::new());
        while let Some(hash) = changed.peek() {
            changed.advance();
            found.push(hash);
        }
        let mut expected: Vec<Hash64> = (0..5000).map(hash).collect();
        expected.sort_by_key(|hash| (hash.order(), *hash));
        assert!(found == expected);
        let mut changes = DirtyKeys::since(7);
        (0..CHANGED_KEYS_MAX as u64).for_each(|n| changes.record_insert(hash(n), 8));
        let (_, changed) = changes.take(Some(7)).unwrap();
        assert!(changed.is_none(), "still known, by their versions");
    }
}
