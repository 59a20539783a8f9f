//! A segment of the key table (extendible hashing): the buckets for all keys whose scan positions share a prefix. A
//! key's scan position is derived from its hash; `SCAN` visits keys in the order of their scan positions.
//!
//! The bits of an entry's scan position after the segment's prefix select its home bucket, and collisions use linear
//! probing. Each bucket counts the entries that were stored in a later bucket because it was full (its overflow count),
//! so a lookup stops at the first bucket whose count is zero.

use std::ops::Range;

use crate::data::value::Relocator;

use super::super::entry::{Entry, EntryRef};
use super::bucket::{BUCKET_SLOTS, Bucket, OccupiedSlot};
use super::buckets::Buckets;
use super::hash::{Hash64, KeyHasher};

/// The bucket count of a segment after a split (12 KB).
pub const BUCKETS_AFTER_SPLIT: usize = 192;

/// The bucket count (16 KB) at which a full segment splits instead of growing. A segment first grows from
/// [`BUCKETS_AFTER_SPLIT`] to this size, rather than doubling, which keeps the table at least half full.
pub const BUCKETS_BEFORE_SPLIT: usize = 256;

/// The most buckets that an insertion probes. If all of them are full, the segment counts as full.
const PROBES_MAX: usize = 24;

/// How many entries ahead a walk over the segment prefetches.
const PREFETCH_DISTANCE: usize = 24;

#[derive(Default)]
pub struct Segment {
    buckets: Buckets,
    len: u32,
    /// The number of leading scan position bits that all entries of this segment share.
    pub depth: u8,
    /// The last rebuild needed more buckets than planned, because the entries crowd into part of the range. Removing
    /// keys in scan order does that.
    is_clustered: bool,
}

/// A bucket index and a slot index within the bucket.
pub type SlotIndex = (usize, usize);

impl Segment {
    pub fn new(depth: u8, buckets: usize) -> Self {
        Segment {
            buckets: Buckets::new(buckets),
            len: 0,
            depth,
            is_clustered: false,
        }
    }

    /// Builds a segment from `entries`, growing it if they do not fit.
    pub fn from_entries(
        depth: u8,
        buckets: usize,
        entries: Vec<Entry>,
        hasher: &KeyHasher,
    ) -> Self {
        let mut segment = Segment::new(depth, buckets);
        hash_each_entry(entries, hasher, |hash, entry| {
            segment.insert_or_grow(hash, entry, hasher)
        });
        segment.is_clustered = segment.buckets.len() > buckets;
        segment
    }

    pub fn len(&self) -> usize {
        self.len as usize
    }

    pub fn allocated_bytes(&self) -> usize {
        size_of_val(&*self.buckets)
    }

    pub fn defrag(&mut self, relocator: &mut Relocator<'_>) {
        self.buckets.defrag(relocator);
    }

    /// Whether the segment is below the size at which it splits.
    pub fn can_grow(&self) -> bool {
        self.buckets.len() < BUCKETS_BEFORE_SPLIT
    }

    /// The index of the home bucket of a scan position. Buckets divide the segment's range evenly.
    #[inline]
    fn home_index(&self, position: u64) -> usize {
        let within = u128::from(position << self.depth);
        ((within * self.buckets.len() as u128) >> 64) as usize
    }

    #[inline]
    fn next_bucket(&self, bucket: usize) -> usize {
        match bucket + 1 {
            end if end == self.buckets.len() => 0,
            next => next,
        }
    }

    /// The most buckets that an insertion probes. There is no limit in a segment that has outgrown
    /// [`BUCKETS_BEFORE_SPLIT`] because hash collisions keep it from splitting.
    #[inline]
    fn probe_limit(&self) -> usize {
        match self.buckets.len() {
            count @ ..=BUCKETS_BEFORE_SPLIT => PROBES_MAX.min(count),
            count => count,
        }
    }

    /// The entry with this hash for which `is_wanted` returns true, and its slot.
    #[inline]
    pub fn locate(
        &self,
        hash: Hash64,
        mut is_wanted: impl FnMut(EntryRef<'_>) -> bool,
    ) -> Option<(SlotIndex, EntryRef<'_>)> {
        let (mut bucket_index, tag) = (self.home_index(hash.scan_position()), hash.tag());
        for _ in 0..self.buckets.len() {
            let bucket = &self.buckets[bucket_index];
            if let Some((index, entry)) = bucket.find(tag, &mut is_wanted) {
                return Some(((bucket_index, index), entry));
            }
            if !bucket.has_overflow() {
                return None;
            }
            bucket_index = self.next_bucket(bucket_index);
        }
        None
    }

    #[inline]
    pub fn get(&self, (bucket, index): SlotIndex) -> Option<EntryRef<'_>> {
        self.buckets.get(bucket)?.get(index)
    }

    /// Mutable access to an occupied slot.
    #[inline]
    pub fn slot(&mut self, (bucket, index): SlotIndex) -> Option<OccupiedSlot<'_>> {
        OccupiedSlot::new(self.buckets.get_mut(bucket)?, index)
    }

    /// The home bucket of `hash`, for prefetching.
    #[inline]
    pub fn home_bucket(&self, hash: Hash64) -> &Bucket {
        &self.buckets[self.home_index(hash.scan_position())]
    }

    /// The buckets from the home bucket of a scan position to the end of the segment.
    pub fn buckets_from_position(&self, position: u64) -> &[Bucket] {
        self.buckets
            .get(self.home_index(position)..)
            .unwrap_or_default()
    }

    /// Inserts an entry, or returns it if the segment is full.
    #[inline]
    pub fn try_insert(&mut self, hash: Hash64, entry: Entry) -> Result<(), Entry> {
        if self.len() >= self.buckets.len() * BUCKET_SLOTS * 7 / 8 {
            return Err(entry);
        }
        let home = self.home_index(hash.scan_position());
        let mut bucket_index = home;
        for _ in 0..self.probe_limit() {
            if let Some(index) = self.buckets[bucket_index].free_slot() {
                self.buckets[bucket_index].put(index, hash.tag(), entry);
                self.len += 1;
                self.for_each_probed_bucket(home, bucket_index, Bucket::add_overflow);
                return Ok(());
            }
            bucket_index = self.next_bucket(bucket_index);
        }
        Err(entry)
    }

    /// Calls `update` on each bucket from `home` up to, but excluding, `bucket_index`.
    #[inline]
    fn for_each_probed_bucket(
        &mut self,
        home: usize,
        bucket_index: usize,
        update: fn(&mut Bucket),
    ) {
        let mut probed = home;
        while probed != bucket_index {
            update(&mut self.buckets[probed]);
            probed = self.next_bucket(probed);
        }
    }

    /// Inserts an entry, growing the segment if necessary.
    pub fn insert_or_grow(&mut self, hash: Hash64, mut entry: Entry, hasher: &KeyHasher) {
        while let Err(returned) = self.try_insert(hash, entry) {
            self.grow(hasher);
            entry = returned;
        }
    }

    /// Rehashes into the next larger size. O(entries).
    pub fn grow(&mut self, hasher: &KeyHasher) {
        let buckets = match self.buckets.len() {
            0 => 1,
            128 => BUCKETS_AFTER_SPLIT,
            BUCKETS_AFTER_SPLIT => BUCKETS_BEFORE_SPLIT,
            count => 2 * count,
        };
        *self = Segment::from_entries(self.depth, buckets, self.take_all(), hasher);
    }

    /// Whether the segment is under a quarter full and above its minimum size. A clustered one waits until its entries
    /// fit into a single probe sequence; until then, each removal would rebuild it in vain.
    pub fn should_shrink(&self) -> bool {
        let least = if self.depth == 0 {
            1
        } else {
            BUCKETS_AFTER_SPLIT
        };
        self.buckets.len() > least
            && self.len() < self.buckets.len() * BUCKET_SLOTS / 4
            && (!self.is_clustered || self.len() <= PROBES_MAX * BUCKET_SLOTS)
    }

    /// Rehashes into the next smaller size. O(entries).
    pub fn shrink(&mut self, hasher: &KeyHasher) {
        let buckets = match self.buckets.len() {
            BUCKETS_BEFORE_SPLIT if self.depth > 0 => BUCKETS_AFTER_SPLIT,
            BUCKETS_AFTER_SPLIT => 128,
            count => count / 2,
        };
        *self = Segment::from_entries(self.depth, buckets, self.take_all(), hasher);
    }

    /// Removes and returns the entry of `key`.
    pub fn remove(&mut self, hash: Hash64, key: &[u8]) -> Option<Entry> {
        let ((bucket_index, index), _) = self.locate(hash, |entry| entry.has_key(key))?;
        let entry = self.buckets[bucket_index].take(index)?;
        self.len -= 1;
        self.for_each_probed_bucket(
            self.home_index(hash.scan_position()),
            bucket_index,
            Bucket::remove_overflow,
        );
        Some(entry)
    }

    /// Removes and returns all entries.
    pub fn take_all(&mut self) -> Vec<Entry> {
        let mut entries = Vec::with_capacity(self.len());
        for bucket in std::mem::take(&mut self.buckets).iter_mut() {
            entries.extend((0..BUCKET_SLOTS).filter_map(|index| bucket.take(index)));
        }
        self.len = 0;
        entries
    }

    pub fn entries(&self) -> impl Iterator<Item = EntryRef<'_>> {
        self.buckets.iter().flat_map(Bucket::entries)
    }

    /// Mutably visits every entry.
    pub fn for_each_slot(&mut self, visit: impl FnMut(OccupiedSlot<'_>)) {
        self.for_each_slot_in(0..self.buckets.len(), visit);
    }

    /// Mutably visits the entries of those of `buckets` that exist, prefetching ahead. Returns whether more buckets
    /// follow.
    pub fn for_each_slot_in(
        &mut self,
        buckets: Range<usize>,
        mut visit: impl FnMut(OccupiedSlot<'_>),
    ) -> bool {
        for at in buckets.start..buckets.end.min(self.buckets.len()) {
            if let Some(ahead) = self.buckets.get(at + PREFETCH_DISTANCE / BUCKET_SLOTS) {
                ahead.entries().for_each(EntryRef::prefetch);
            }
            for index in 0..BUCKET_SLOTS {
                OccupiedSlot::new(&mut self.buckets[at], index)
                    .into_iter()
                    .for_each(&mut visit);
            }
        }
        buckets.end < self.buckets.len()
    }

    /// Picks an entry uniformly at random, using the random number `seed`. `None` if the segment is empty.
    pub fn random_entry(&self, mut seed: u64) -> Option<EntryRef<'_>> {
        // Rejection sampling usually succeeds: at least one slot in eight is occupied, except in small segments and
        // those about to merge.
        for _ in 0..32 {
            let index = (seed >> 32) as usize % (self.buckets.len() * BUCKET_SLOTS).max(1);
            let bucket = self.buckets.get(index / BUCKET_SLOTS)?;
            if let Some(entry) = bucket.get(index % BUCKET_SLOTS) {
                return Some(entry);
            }
            seed = seed.wrapping_mul(0xD134_2543_DE82_EF95).wrapping_add(1);
        }
        let nth = (seed >> 32) as usize % self.len().max(1);
        self.entries().nth(nth)
    }

    /// Visits the entries whose scan position is in `first..=last`, which must be within this segment's range.
    ///
    /// O(entries in the range + a few buckets).
    pub fn for_each_between<'s>(
        &'s self,
        (first, last): (u64, u64),
        hasher: &KeyHasher,
        mut visit: impl FnMut(EntryRef<'s>),
    ) {
        let (mut bucket_index, last_home) = (self.home_index(first), self.home_index(last));
        let home_buckets = last_home + 1 - bucket_index;
        for seen in 1..=self.buckets.len() {
            let bucket = &self.buckets[bucket_index];
            bucket_index = self.next_bucket(bucket_index);
            if seen < home_buckets || bucket.has_overflow() {
                self.buckets[bucket_index]
                    .entries()
                    .for_each(EntryRef::prefetch);
            }
            for entry in bucket.entries() {
                if (first..=last).contains(&hasher.hash(entry.key()).scan_position()) {
                    visit(entry);
                }
            }
            if seen >= home_buckets && !bucket.has_overflow() {
                return;
            }
        }
    }
}

/// Calls `visit` with each entry and its hash, prefetching ahead.
pub fn hash_each_entry(
    entries: Vec<Entry>,
    hasher: &KeyHasher,
    mut visit: impl FnMut(Hash64, Entry),
) {
    #[cfg(test)]
    super::tests::REHASHED_ENTRIES.with(|count| count.set(count.get() + entries.len()));
    let prefetch = |entry: &Entry| entry.view().prefetch();
    entries.iter().take(PREFETCH_DISTANCE).for_each(prefetch);
    let mut entries = entries.into_iter();
    while let Some(entry) = entries.next() {
        entries
            .as_slice()
            .get(PREFETCH_DISTANCE - 1)
            .into_iter()
            .for_each(prefetch);
        let hash = hasher.hash(entry.view().key());
        visit(hash, entry);
    }
}
