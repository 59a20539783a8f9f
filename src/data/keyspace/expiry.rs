//! The expiry index, which finds the keys that are due to expire. It stores *items*, each a key's hash and expiry time,
//! in buckets by time. An item becomes stale when its key is deleted or gets another expiry; stale items are removed by
//! an incremental sweep.
//!
//! As in a hierarchical timer wheel, a distant expiry goes into a bucket that spans a long time. That bucket is checked
//! before the expiry, by at most a quarter of the time that remained at insertion. The item then moves to a narrower
//! bucket, and so on until it is due: an expiry an hour away moves five times. Each call does bounded work, however
//! many keys expire at once.
//!
//! A key that gets a former expiry again has a duplicate item: when it returns from a loan to another shard, say, or is
//! deleted and set with the same `PXAT`. The sweep removes those too, once they have become many.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;

use crate::base::limits::INLINE_FREE_ELEMENTS_MAX;
use crate::data::value::Relocator;
use crate::rt::discard;
use crate::rt::memory::round_up_to_size_class;

use super::table::Hash64;

/// The width of the narrowest buckets, which bounds how late an expired key is found.
const BUCKET_WIDTH_MS_MIN: u64 = 64;

/// Expiries closer than this use the narrowest buckets.
const NEAR_EXPIRY_MS: u64 = 1024;

/// A bucket stores its items in chunks of this many. A chunk fills one page of memory, and one sweep step checks one
/// chunk.
const CHUNK_ITEMS: usize = 256;

/// Changes between sweep steps, so that the sweep checks four items for each one that is inserted or becomes stale.
const CHANGES_PER_SWEEP: u32 = CHUNK_ITEMS as u32 / 4;

/// An index of expiry times. Deleting a key or changing its expiry leaves a stale item, so callers must check each item
/// against its key. The index is derived from the table and is not replicated state.
#[derive(Default)]
pub struct ExpiryIndex {
    /// The buckets, each a queue of chunks, keyed by the time at which the bucket is to be checked.
    buckets: BTreeMap<u64, VecDeque<Vec<ExpiryItem>>>,
    len: usize,
    /// The bytes allocated for items.
    allocated_bytes: usize,
    /// The time of the last `pop_due`.
    now_ms: u64,
    sweep: SweepCursor,
}

/// A key's hash and its expiry in Unix ms.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ExpiryItem {
    pub hash: Hash64,
    pub at_ms: u64,
}

/// The position of the sweep for stale items.
#[derive(Default)]
struct SweepCursor {
    /// The key of the bucket that is being swept.
    bucket: u64,
    /// The number of chunks of `bucket` that are still to be swept.
    remaining_chunks: usize,
    /// Items that were inserted or became stale since the last sweep step.
    changes_since_step: u32,
    duplicates: Option<DuplicateFilter>,
}

/// Finds the duplicates among the items that the swept bucket had when its sweep began.
///
/// Each item of `kept` is also in that bucket, after the unchecked ones. So the filter must end when an item leaves the
/// bucket in any other way than by the sweep.
struct DuplicateFilter {
    kept: BTreeSet<ExpiryItem>,
    /// The number of items at the front of the bucket that are still to be checked.
    unchecked_count: usize,
}

impl DuplicateFilter {
    /// Whether to keep the bucket's next item.
    fn keeps(&mut self, item: &ExpiryItem, is_live: bool) -> bool {
        let Some(unchecked_count) = self.unchecked_count.checked_sub(1) else {
            return is_live;
        };
        self.unchecked_count = unchecked_count;
        is_live && self.kept.insert(*item)
    }
}

impl Drop for DuplicateFilter {
    fn drop(&mut self) {
        if self.kept.len() > INLINE_FREE_ELEMENTS_MAX {
            discard(std::mem::take(&mut self.kept));
        }
    }
}

impl ExpiryIndex {
    /// Adds an expiry. O(log buckets), with a few hundred buckets.
    pub fn push(&mut self, due: ExpiryItem) {
        let left_ms = due.at_ms.saturating_sub(self.now_ms);
        let check_ms = match left_ms {
            ..NEAR_EXPIRY_MS => {
                due.at_ms.saturating_add(BUCKET_WIDTH_MS_MIN) & !(BUCKET_WIDTH_MS_MIN - 1)
            }
            _ => due.at_ms & !((1 << (left_ms / 4).ilog2()) - 1),
        };
        self.push_with_check_time(check_ms, due);
    }

    /// Adds an item that [`ExpiryIndex::pop_due`] checks no earlier than `check_ms`.
    pub fn push_with_check_time(&mut self, check_ms: u64, due: ExpiryItem) {
        push_item(
            self.buckets.entry(check_ms).or_default(),
            due,
            &mut self.allocated_bytes,
        );
        self.len += 1;
        self.record_change();
    }

    /// Records that an item was inserted or has become stale, which brings the next sweep step closer.
    #[inline]
    pub fn record_change(&mut self) {
        self.sweep.changes_since_step = self.sweep.changes_since_step.saturating_add(1);
    }

    /// Makes a sweep step due.
    pub fn request_sweep(&mut self) {
        self.sweep.changes_since_step = CHANGES_PER_SWEEP;
    }

    /// Bytes that the items take. O(1).
    pub fn allocated_bytes(&self) -> usize {
        self.allocated_bytes
    }

    /// Defragments the next few chunks from `cursor`, a bucket's key and a chunk's index. Returns the cursor of the next
    /// step.
    pub fn defrag(
        &mut self,
        (from_ms, cursor): (u64, usize),
        relocator: &mut Relocator<'_>,
    ) -> Option<(u64, usize)> {
        let (&check_ms, chunks) = self.buckets.range_mut(from_ms..).next()?;
        let cursor = if check_ms == from_ms { cursor } else { 0 };
        let next = relocator.step(cursor, chunks.len(), |relocator, at| {
            relocator.relocate_vec(&mut chunks[at]);
        });
        match next {
            Some(cursor) => Some((check_ms, cursor)),
            None => Some((check_ms.checked_add(1)?, 0)),
        }
    }

    /// Samples `count` random items, or none if the index is empty. O(count + buckets).
    pub fn sample(&self, count: usize, seed: u64) -> Vec<ExpiryItem> {
        let mut state = seed;
        let mut draw = || {
            state = state.wrapping_mul(0xD134_2543_DE82_EF95).wrapping_add(1);
            ((u128::from(state) * self.len as u128) >> 64) as usize
        };
        let mut indexes: Vec<usize> = (0..count).map(|_| draw()).collect();
        indexes.sort_unstable();
        let (mut sampled, mut start) = (Vec::with_capacity(count), 0);
        let mut indexes = indexes.into_iter().peekable();
        for chunks in self.buckets.values() {
            let items = item_count(chunks);
            while let Some(index) = indexes.next_if(|index| *index < start + items) {
                let within = index - start;
                let chunk = chunks.get(within / CHUNK_ITEMS);
                sampled.extend(
                    chunk
                        .and_then(|chunk| chunk.get(within % CHUNK_ITEMS))
                        .copied(),
                );
            }
            start += items;
        }
        sampled
    }

    /// The number of items, including stale ones.
    #[cfg(test)]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Pops an item that is due at `now_ms`. The item may be stale. Each item visited costs one unit of `budget`;
    /// returns `None` once the budget is 0.
    pub fn pop_due(&mut self, now_ms: u64, budget: &mut usize) -> Option<ExpiryItem> {
        self.now_ms = now_ms;
        while *budget > 0 {
            let mut first = self.buckets.first_entry()?;
            if *first.key() > now_ms {
                return None;
            }
            if *first.key() == self.sweep.bucket {
                self.sweep.duplicates = None;
            }
            let chunks = first.get_mut();
            let due = chunks.back_mut().and_then(Vec::pop);
            if chunks.back().is_none_or(Vec::is_empty) {
                self.allocated_bytes -= chunks.pop_back().as_ref().map_or(0, chunk_bytes);
            }
            if chunks.is_empty() {
                first.remove();
            }
            let Some(due) = due else { continue };
            self.len -= 1;
            *budget -= 1;
            if due.at_ms <= now_ms {
                return Some(due);
            }
            self.push(due);
        }
        None
    }

    /// Drops one chunk's stale items, if a sweep step is due and the items far outnumber `live`, the number of keys
    /// with an expiry. Calls `prefetch` with the chunk, then `is_live` with each item.
    pub fn sweep(
        &mut self,
        live: usize,
        prefetch: impl Fn(&[ExpiryItem]),
        is_live: impl Fn(&ExpiryItem) -> bool,
    ) {
        if self.sweep.changes_since_step < CHANGES_PER_SWEEP {
            return;
        }
        if self.len <= 2 * live + 2 * CHUNK_ITEMS {
            self.sweep.duplicates = None;
            return;
        }
        self.sweep.changes_since_step = 0;
        if self.sweep.remaining_chunks == 0 {
            let after = (Bound::Excluded(self.sweep.bucket), Bound::Unbounded);
            let next = self.buckets.range(after).next();
            let Some((bucket, chunks)) = next.or(self.buckets.first_key_value()) else {
                return;
            };
            (self.sweep.bucket, self.sweep.remaining_chunks) = (*bucket, chunks.len());
            // Stale items alone never become this many, so ordinary loads do not pay for the filter.
            let has_duplicates = self.len > 3 * live + 2 * CHUNK_ITEMS;
            self.sweep.duplicates = has_duplicates.then(|| DuplicateFilter {
                kept: BTreeSet::new(),
                unchecked_count: item_count(chunks),
            });
        }
        self.sweep.remaining_chunks -= 1;
        let Some(chunks) = self.buckets.get_mut(&self.sweep.bucket) else {
            self.sweep.remaining_chunks = 0;
            return;
        };
        let mut chunk = chunks.pop_front().unwrap_or_default();
        let before = chunk.len();
        self.allocated_bytes -= chunk_bytes(&chunk);
        prefetch(&chunk);
        match &mut self.sweep.duplicates {
            Some(filter) => chunk.retain(|item| filter.keeps(item, is_live(item))),
            None => chunk.retain(is_live),
        }
        self.len -= before - chunk.len();
        for due in chunk {
            push_item(chunks, due, &mut self.allocated_bytes);
        }
        if chunks.is_empty() {
            self.buckets.remove(&self.sweep.bucket);
        }
    }
}

/// Appends an item and adds any new allocation to `bytes`.
fn push_item(chunks: &mut VecDeque<Vec<ExpiryItem>>, due: ExpiryItem, bytes: &mut usize) {
    if chunks.back().is_none_or(|chunk| chunk.len() == CHUNK_ITEMS) {
        chunks.push_back(Vec::new());
    }
    if let Some(chunk) = chunks.back_mut() {
        *bytes -= chunk_bytes(chunk);
        chunk.push(due);
        *bytes += chunk_bytes(chunk);
    }
}

/// The number of items in a bucket, all of whose chunks but the last are full.
fn item_count(chunks: &VecDeque<Vec<ExpiryItem>>) -> usize {
    (chunks.len() - 1) * CHUNK_ITEMS + chunks.back().map_or(0, Vec::len)
}

fn chunk_bytes(chunk: &Vec<ExpiryItem>) -> usize {
    round_up_to_size_class(chunk.capacity() * size_of::<ExpiryItem>())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::keyspace::Table;

    fn expiry_item(n: u64, at_ms: u64) -> ExpiryItem {
        let hash = Table::new(1).hash(&n.to_le_bytes());
        ExpiryItem { hash, at_ms }
    }

    /// Covers near and distant expiries, and bounds the number of items visited.
    #[test]
    fn items_are_popped_soon_after_they_are_due() {
        let mut expiry = ExpiryIndex::default();
        let start_ms = 1_700_000_000_000;
        expiry.pop_due(start_ms, &mut 1);
        let ahead = |n: u64| [n, n * 7 % 1000, n * 997 % 5_000_000, 40_000][n as usize % 4];
        for n in 0..4000 {
            expiry.push(expiry_item(n, start_ms + ahead(n)));
        }
        let (mut now_ms, mut popped, mut visited) = (start_ms, 0, 0);
        while popped < 4000 {
            let mut budget = 100;
            while let Some(due) = expiry.pop_due(now_ms, &mut budget) {
                assert!(due.at_ms <= now_ms && now_ms - due.at_ms <= BUCKET_WIDTH_MS_MIN + 50);
                popped += 1;
            }
            visited += 100 - budget;
            if budget > 0 {
                now_ms += 50;
            }
        }
        assert_eq!((expiry.len(), expiry.buckets.len()), (0, 0));
        assert_eq!(expiry.allocated_bytes(), 0);
        assert!(visited < 4000 * 7, "{visited}");
    }

    /// A key that is repeatedly reinserted or given a new expiry uses at most a few chunks, and each sweep step checks
    /// at most one chunk.
    #[test]
    fn sweeping_bounds_the_number_of_stale_items() {
        let mut expiry = ExpiryIndex::default();
        for round in 0..100_000u64 {
            let last = round - round % 2;
            expiry.push(expiry_item(1, 3_600_000 + last));
            let checks = std::cell::Cell::new(0);
            let is_live = |due: &ExpiryItem| {
                checks.set(checks.get() + 1);
                due.at_ms == 3_600_000 + last
            };
            expiry.sweep(1, |_| {}, is_live);
            assert!(checks.get() <= CHUNK_ITEMS);
            assert!(
                expiry.len() <= 4 * CHUNK_ITEMS,
                "{} at {round}",
                expiry.len()
            );
        }
        let chunks = expiry.buckets.values().flatten();
        assert_eq!(
            expiry.allocated_bytes(),
            chunks.map(chunk_bytes).sum::<usize>()
        );
    }

    /// Keys get the same expiries again and again, in random order, while some of them become due.
    #[test]
    fn sweeping_bounds_the_duplicates_and_loses_no_expiry() {
        const KEYS: u64 = 3000;
        let item = |n: u64| expiry_item(n, 1_000_000 + n % 3 * 200_000);
        let (mut expiry, mut popped) = (ExpiryIndex::default(), BTreeSet::new());
        (0..KEYS).for_each(|n| expiry.push(item(n)));
        for now_ms in (0..1_100_000u64).step_by(8) {
            // A third of the keys is never pushed again.
            let n = (now_ms.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 40) % (KEYS / 3 * 2);
            expiry.push(item(n));
            expiry.sweep(KEYS as usize, |_| {}, |_| true);
            popped.extend(expiry.pop_due(now_ms, &mut 4));
            assert!(expiry.len() <= 7 * KEYS as usize, "{}", expiry.len());
        }
        while let Some(due) = expiry.pop_due(2_000_000, &mut 1) {
            popped.insert(due);
        }
        assert!(popped == (0..KEYS).map(item).collect());
    }

    /// Each item is drawn about as often as any other, however they are spread over the buckets.
    #[test]
    fn sampling_is_uniform() {
        let mut expiry = ExpiryIndex::default();
        for n in 0..2000u64 {
            let ahead = if n < 1500 { 1 << 40 } else { 1 << (n % 40) };
            expiry.push(expiry_item(n, ahead));
        }
        let mut counts = std::collections::HashMap::new();
        let mut sampled = 0;
        for seed in 0..40_000u64 {
            for due in expiry.sample(5, seed.wrapping_mul(0x9E37_79B9_7F4A_7C15)) {
                *counts.entry(due).or_insert(0) += 1;
                sampled += 1;
            }
        }
        assert_eq!((counts.len(), sampled), (2000, 200_000));
        assert!(counts.values().all(|count| (50..170).contains(count)));
        assert!(ExpiryIndex::default().sample(5, 1).is_empty());
    }
}
