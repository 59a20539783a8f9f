//! The key table: extendible hashing over small open-addressing segments.
//!
//! A directory of 2^depth slots points to segments of up to 2016 entries (`segment.rs`), made of cache-line buckets
//! (`bucket.rs`). A full segment splits by the next hash bit, so growing the table delays an insertion by about 40
//! microseconds, regardless of table size. Scans visit keys in hash order, which splits and merges preserve. A cursor
//! is a position in that order (a *scan position*), so a key that exists throughout a scan is visited exactly once.
//!
//! Invariants
//! - Buckets own their entries, so borrowing a bucket borrows its entries.
//! - All entries of a segment share the first `depth` bits of their scan position.
//! - A segment whose keys collide in too many hash bits grows beyond the usual maximum size instead of splitting.

mod bucket;
mod buckets;
mod hash;
mod page;
mod segment;

pub use bucket::OccupiedSlot;

pub use hash::Hash64;
pub use page::ScanPage;

use crate::base::limits::INLINE_FREE_ELEMENTS_MAX;
use crate::data::value::Relocator;
use crate::rt::discard;
use crate::rt::memory::{prefetch, round_up_to_size_class};

use super::entry::{Entry, EntryRef};
use bucket::{BUCKET_SLOTS, Bucket};
pub(super) use hash::KeyHasher;
use segment::{BUCKETS_AFTER_SPLIT, BUCKETS_BEFORE_SPLIT, Segment, SlotIndex, hash_each_entry};

/// Sibling segments merge when together they hold at most this many entries: half the merged segment's capacity, and
/// less than half the entry count at which a segment splits.
const MERGE_ENTRIES_MAX: usize = 864;

/// The maximum directory depth, which limits the directory to 2^31 slots.
const DEPTH_MAX: u8 = 31;

/// The largest factor by which the directory may exceed the size that uniform hashes need. Only crafted collisions
/// reach it.
const DIRECTORY_OVERSIZE_FACTOR_MAX: usize = 64;

/// The number of leading bits of a scan position that fit in a client's `SCAN` cursor. Entries that share these bits
/// are returned by the same `SCAN` call.
pub const SCAN_POSITION_BITS: u32 = 38;

const _: () = assert!(SCAN_POSITION_BITS >= DEPTH_MAX as u32);

/// An entry's location, valid until the table changes.
#[derive(Clone, Copy)]
pub struct EntryPosition {
    segment: u32,
    slot: SlotIndex,
}

/// A position in the order in which buckets are stored. The default is the first.
#[derive(Debug, Default, Clone, Copy)]
pub struct BucketPosition {
    segment: usize,
    bucket: usize,
}

/// A hash table from keys to entries. Dropping a large table frees it on a background thread.
pub struct Table {
    hasher: KeyHasher,
    /// The global depth: the number of leading scan position bits that index the directory.
    depth: u8,
    /// Maps the top `depth` bits of a scan position to an index into `segments`. Empty until the first insertion.
    directory: Vec<u32>,
    segments: Vec<Segment>,
    /// Indexes of segments freed by merges.
    free_segments: Vec<u32>,
    /// The number of segments whose local depth equals the directory's depth. When it is zero, the directory can be
    /// halved.
    deepest_segment_count: usize,
    len: usize,
    /// The bytes allocated for the buckets of all segments.
    bucket_bytes: usize,
}

impl Table {
    /// An empty table whose scan order is fixed by `seed`. Does not allocate.
    pub fn new(seed: u64) -> Self {
        Table {
            hasher: KeyHasher::new(seed),
            depth: 0,
            directory: Vec::new(),
            segments: Vec::new(),
            free_segments: Vec::new(),
            deepest_segment_count: 0,
            len: 0,
            bucket_bytes: 0,
        }
    }

    /// Presizes an empty table, so that inserting `entries` entries needs no rehashing.
    pub fn reserve(&mut self, entries: usize) {
        /// The target entries per segment, low enough that a segment rarely fills up. A small segment has
        /// [`BUCKETS_AFTER_SPLIT`] buckets, and a large one [`BUCKETS_BEFORE_SPLIT`].
        const SMALL_SEGMENT_ENTRIES: usize = 1450;
        const LARGE_SEGMENT_ENTRIES: usize = 1950;
        if !self.is_empty() || entries <= LARGE_SEGMENT_ENTRIES {
            return;
        }
        let count = entries.div_ceil(LARGE_SEGMENT_ENTRIES).next_power_of_two();
        let buckets = if entries / count <= SMALL_SEGMENT_ENTRIES {
            BUCKETS_AFTER_SPLIT
        } else {
            BUCKETS_BEFORE_SPLIT
        };
        self.depth = count.ilog2() as u8;
        self.directory = (0..count as u32).collect();
        self.segments = (0..count)
            .map(|_| Segment::new(self.depth, buckets))
            .collect();
        (self.free_segments, self.deepest_segment_count) = (Vec::new(), count);
        self.bucket_bytes = self.segments.iter().map(Segment::allocated_bytes).sum();
    }

    /// Rebuilds the table if `reserve` allocated far more than its entries need. O(entries).
    pub fn shrink_to_fit(&mut self) {
        if self.segments.len() < 2 || self.len / self.segments.len() > MERGE_ENTRIES_MAX / 2 {
            return;
        }
        let (segments, hasher) = (std::mem::take(&mut self.segments), self.hasher.clone());
        (self.directory, self.free_segments) = Default::default();
        (
            self.depth,
            self.deepest_segment_count,
            self.bucket_bytes,
            self.len,
        ) = (0, 0, 0, 0);
        for mut segment in segments {
            hash_each_entry(segment.take_all(), &hasher, |hash, entry| {
                self.insert_new(hash, entry)
            });
        }
    }

    /// The number of entries in the table.
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// No segment covers fewer scan positions than those that share a prefix of this many bits.
    pub fn depth(&self) -> u8 {
        self.depth
    }

    /// The hash of a key. O(length).
    #[inline]
    pub fn hash(&self, key: &[u8]) -> Hash64 {
        self.hasher.hash(key)
    }

    #[inline]
    fn directory_index(&self, position: u64) -> usize {
        // Two shifts, because a single shift by 64 would overflow at depth 0.
        (position >> 1 >> (63 - self.depth)) as usize
    }

    #[inline]
    fn segment_index(&self, position: u64) -> Option<u32> {
        self.directory.get(self.directory_index(position)).copied()
    }

    #[inline]
    fn segment(&self, position: u64) -> Option<&Segment> {
        self.segments.get(self.segment_index(position)? as usize)
    }

    #[inline]
    fn segment_mut(&mut self, position: u64) -> Option<&mut Segment> {
        let segment_index = self.segment_index(position)?;
        self.segments.get_mut(segment_index as usize)
    }

    /// Finds the position of `key`. O(1).
    #[inline]
    pub fn locate(&self, hash: Hash64, key: &[u8]) -> Option<EntryPosition> {
        let segment = self.segment_index(hash.scan_position())?;
        let found = self.segments.get(segment as usize)?;
        let (slot, _) = found.locate(hash, |entry| entry.has_key(key))?;
        Some(EntryPosition { segment, slot })
    }

    /// The entry at a position.
    #[inline]
    pub fn get_at(&self, position: EntryPosition) -> Option<EntryRef<'_>> {
        let segment = self.segments.get(position.segment as usize)?;
        segment.get(position.slot)
    }

    /// Mutable access to the entry at `position`. The caller must not change the entry's key.
    #[inline]
    pub fn slot_at(&mut self, position: EntryPosition) -> Option<OccupiedSlot<'_>> {
        let segment = self.segments.get_mut(position.segment as usize)?;
        segment.slot(position.slot)
    }

    /// The entry of `key`. O(1).
    #[inline]
    pub fn get(&self, hash: Hash64, key: &[u8]) -> Option<EntryRef<'_>> {
        let segment = self.segment(hash.scan_position())?;
        let (_, entry) = segment.locate(hash, |entry| entry.has_key(key))?;
        Some(entry)
    }

    /// The entry with this hash for which `is_wanted` returns true. O(1).
    pub fn find(
        &self,
        hash: Hash64,
        is_wanted: impl Fn(EntryRef<'_>) -> bool,
    ) -> Option<EntryRef<'_>> {
        let matches = |entry: EntryRef<'_>| is_wanted(entry) && self.hash(entry.key()) == hash;
        let (_, entry) = self.segment(hash.scan_position())?.locate(hash, matches)?;
        Some(entry)
    }

    /// Visits the entries with this hash. O(1).
    pub fn for_each_with_hash(&self, hash: Hash64, mut visit: impl FnMut(EntryRef<'_>)) {
        let tagged = |entry: EntryRef<'_>| {
            if self.hash(entry.key()) == hash {
                visit(entry);
            }
            false
        };
        if let Some(segment) = self.segment(hash.scan_position()) {
            segment.locate(hash, tagged);
        }
    }

    /// Prefetches the home bucket of `hash`, where probing starts. O(1).
    #[inline]
    pub fn prefetch_bucket(&self, hash: Hash64) {
        if let Some(segment) = self.segment(hash.scan_position()) {
            prefetch(segment.home_bucket(hash));
        }
    }

    /// Prefetches the entries in the home bucket of `hash` whose one-byte hash fingerprint (tag) matches. O(1).
    #[inline]
    pub fn prefetch_entry(&self, hash: Hash64) {
        if let Some(segment) = self.segment(hash.scan_position()) {
            // Return false, so that `find` goes on and every candidate is prefetched.
            segment.home_bucket(hash).find(hash.tag(), |entry| {
                entry.prefetch();
                false
            });
        }
    }

    /// Mutable access to the entry of `key`. The caller must not change the entry's key. O(1).
    #[inline]
    pub fn slot(&mut self, hash: Hash64, key: &[u8]) -> Option<OccupiedSlot<'_>> {
        self.slot_at(self.locate(hash, key)?)
    }

    /// Adds an entry whose key is not in the table. O(1) amortized; at worst one segment is split.
    #[inline]
    pub fn insert_new(&mut self, hash: Hash64, mut entry: Entry) {
        self.len += 1;
        while let Some(segment) = self.segment_mut(hash.scan_position()) {
            match segment.try_insert(hash, entry) {
                Ok(()) => return,
                Err(returned) => entry = returned,
            }
            self.grow_or_split(hash);
        }
        self.directory = vec![0];
        let mut first = Segment::new(0, 1);
        first.insert_or_grow(hash, entry, &self.hasher);
        self.bucket_bytes = first.allocated_bytes();
        self.segments = vec![first];
    }

    /// Grows or splits the segment that `hash` maps to.
    #[cold]
    fn grow_or_split(&mut self, hash: Hash64) {
        let uniform_slots = self.len / 256 + 1;
        let hasher = self.hasher.clone();
        let Some(segment) = self.segment_mut(hash.scan_position()) else {
            return;
        };
        let may_split = segment.depth < DEPTH_MAX
            && 1 << segment.depth <= uniform_slots * DIRECTORY_OVERSIZE_FACTOR_MAX;
        if may_split && !segment.can_grow() {
            return self.split_segment(hash);
        }
        let before = segment.allocated_bytes();
        segment.grow(&hasher);
        let after = segment.allocated_bytes();
        self.bucket_bytes = self.bucket_bytes + after - before;
    }

    /// Removes and returns the entry of `key`. O(1) amortized.
    pub fn remove(&mut self, hash: Hash64, key: &[u8]) -> Option<Entry> {
        let hasher = self.hasher.clone();
        let segment = self.segment_mut(hash.scan_position())?;
        let entry = segment.remove(hash, key)?;
        let (len, depth, before) = (segment.len(), segment.depth, segment.allocated_bytes());
        if segment.should_shrink() {
            segment.shrink(&hasher);
            let after = segment.allocated_bytes();
            self.bucket_bytes = self.bucket_bytes + after - before;
        }
        self.len -= 1;
        if depth > 0 && len <= MERGE_ENTRIES_MAX / 2 {
            self.merge_with_sibling(hash);
        } else if self.len == 0 && self.depth > 0 {
            (self.directory, self.segments, self.free_segments) = Default::default();
            (self.depth, self.deepest_segment_count, self.bucket_bytes) = (0, 0, 0);
        }
        Some(entry)
    }

    /// Splits the segment that `hash` maps to in two, by the first scan position bit after the segment's prefix.
    fn split_segment(&mut self, hash: Hash64) {
        let old = self.directory[self.directory_index(hash.scan_position())];
        let mut full = std::mem::take(&mut self.segments[old as usize]);
        let depth = full.depth + 1;
        if depth > self.depth {
            self.directory = self
                .directory
                .iter()
                .flat_map(|&segment| [segment, segment])
                .collect();
            (self.depth, self.deepest_segment_count) = (depth, 0);
        }
        self.deepest_segment_count += if depth == self.depth { 2 } else { 0 };
        self.bucket_bytes -= full.allocated_bytes();
        let mut halves = [(); 2].map(|()| Segment::new(depth, BUCKETS_AFTER_SPLIT));
        let bit = 64 - depth;
        hash_each_entry(full.take_all(), &self.hasher, |hash, entry| {
            let half = &mut halves[(hash.scan_position() >> bit & 1) as usize];
            half.insert_or_grow(hash, entry, &self.hasher);
        });
        let [lower, upper] = halves;
        self.bucket_bytes += lower.allocated_bytes() + upper.allocated_bytes();
        self.segments[old as usize] = lower;
        let new = self.add_segment(upper);
        let slots = self.directory_range(hash, depth - 1);
        let middle = slots.start + slots.len() / 2;
        self.directory[middle..slots.end].fill(new);
    }

    fn add_segment(&mut self, segment: Segment) -> u32 {
        match self.free_segments.pop() {
            Some(index) => {
                self.segments[index as usize] = segment;
                index
            }
            None => {
                self.segments.push(segment);
                self.segments.len() as u32 - 1
            }
        }
    }

    /// The directory slots that share their first `depth` bits with `hash`.
    fn directory_range(&self, hash: Hash64, depth: u8) -> std::ops::Range<usize> {
        let width = 1usize << (self.depth - depth);
        let start = self.directory_index(hash.scan_position()) & !(width - 1);
        start..start + width
    }

    /// Merges the segment that `hash` maps to with its sibling when both are nearly empty.
    fn merge_with_sibling(&mut self, hash: Hash64) {
        let target = self.directory[self.directory_index(hash.scan_position())];
        let depth = self.segments[target as usize].depth;
        let slots = self.directory_range(hash, depth - 1);
        let own = self.directory_range(hash, depth);
        let sibling_slot = match own.start == slots.start {
            true => own.end,
            false => slots.start,
        };
        let sibling = self.directory[sibling_slot];
        let pair = [target, sibling].map(|segment_index| &self.segments[segment_index as usize]);
        if pair[1].depth != depth || pair[0].len() + pair[1].len() > MERGE_ENTRIES_MAX {
            return;
        }
        self.bucket_bytes -= pair[0].allocated_bytes() + pair[1].allocated_bytes();
        let mut entries = self.segments[target as usize].take_all();
        entries.append(&mut std::mem::take(&mut self.segments[sibling as usize]).take_all());
        let merged = Segment::from_entries(depth - 1, BUCKETS_AFTER_SPLIT, entries, &self.hasher);
        self.bucket_bytes += merged.allocated_bytes();
        self.segments[target as usize] = merged;
        self.directory[slots].fill(target);
        self.free_segments.push(sibling);
        if depth == self.depth {
            self.deepest_segment_count -= 2;
            self.shrink_directory();
        }
    }

    /// Halves the directory while no segment needs its full depth.
    fn shrink_directory(&mut self) {
        while self.deepest_segment_count == 0 && self.depth > 0 {
            self.depth -= 1;
            self.directory = self.directory.iter().copied().step_by(2).collect();
            let is_deepest = |segment: &&Segment| segment.depth == self.depth;
            self.deepest_segment_count = self.segments.iter().filter(is_deepest).count();
        }
    }

    /// Visits about `count` entries from `cursor` on, in scan order, including expired ones. Returns the next cursor,
    /// or 0 at the end. Only the cursor's top [`SCAN_POSITION_BITS`] bits can be set.
    ///
    /// O(count + a few buckets).
    pub fn scan<'t>(
        &'t self,
        cursor: u64,
        count: usize,
        mut visit: impl FnMut(EntryRef<'t>),
    ) -> u64 {
        let mut position = cursor;
        let mut visited = 0;
        while let Some(segment) = self.segment(position) {
            // Estimate how much of this segment's scan position range must be visited to reach `count` entries.
            let width = u64::MAX >> segment.depth;
            let parts = (segment.len() / count.saturating_sub(visited).max(1)) as u64 + 1;
            let upto = match parts {
                1 => position | width,
                _ => (position | width)
                    .min(position.saturating_add(width / parts) | u64::MAX >> SCAN_POSITION_BITS),
            };
            segment.for_each_between((position, upto), &self.hasher, |entry| {
                visited += 1;
                visit(entry);
            });
            match upto.checked_add(1) {
                None => return 0,
                Some(next) => position = next,
            }
            if visited >= count {
                return position;
            }
        }
        0
    }

    /// Mutably visits the entries whose scan position is in `first..=last`.
    ///
    /// O(entries in the range + entries in the segments at its two ends).
    pub fn for_each_between(
        &mut self,
        first: u64,
        last: u64,
        mut visit: impl FnMut(OccupiedSlot<'_>),
    ) {
        let hasher = self.hasher.clone();
        let mut position = first;
        while let Some(segment) = self.segment_mut(position) {
            let end = (position | u64::MAX >> segment.depth).min(last);
            segment.for_each_slot(|slot| {
                if (position..=end).contains(&hasher.hash(slot.view().key()).scan_position()) {
                    visit(slot);
                }
            });
            match end.checked_add(1) {
                Some(next) if next <= last => position = next,
                _ => return,
            }
        }
    }

    /// Mutably visits the entries of up to `count` buckets, and returns the position after them. `None` if `from` is
    /// past the last segment. If the table changes between calls, some entries may be missed or visited again.
    pub fn for_each_in_buckets(
        &mut self,
        from: BucketPosition,
        count: usize,
        visit: impl FnMut(OccupiedSlot<'_>),
    ) -> Option<BucketPosition> {
        let segment = self.segments.get_mut(from.segment)?;
        let bucket = from.bucket + count;
        Some(match segment.for_each_slot_in(from.bucket..bucket, visit) {
            true => BucketPosition { bucket, ..from },
            false => BucketPosition {
                segment: from.segment + 1,
                bucket: 0,
            },
        })
    }

    /// Defragments the bucket arrays of the next few segments from `cursor`. Returns the cursor of the next step.
    pub fn defrag(&mut self, cursor: usize, relocator: &mut Relocator<'_>) -> Option<usize> {
        relocator.step(cursor, self.segments.len(), |relocator, at| {
            self.segments[at].defrag(relocator);
        })
    }

    /// Iterates over all entries in unspecified order.
    pub fn iter(&self) -> impl Iterator<Item = EntryRef<'_>> {
        self.segments.iter().flat_map(Segment::entries)
    }

    /// A random entry: `seed` picks a segment, then an entry within it. `None` if the table is empty.
    pub fn random_entry(&self, seed: u64) -> Option<EntryRef<'_>> {
        let slots = self.directory.len();
        let start = (seed >> 32) as usize % slots.max(1);
        (0..slots)
            .map(|step| &self.segments[self.directory[(start + step) % slots] as usize])
            .find_map(|segment| segment.random_entry(seed.rotate_left(32)))
    }

    /// Samples about `count` consecutive entries from a random position. Entries are adjacent only because of their
    /// hashes, so their keys are unrelated. O(count).
    pub fn sample(&self, count: usize, seed: u64) -> Vec<EntryRef<'_>> {
        let count = count.min(self.len);
        let mut sampled = Vec::with_capacity(count);
        let mut position = seed;
        // A bucket may hold more than `count` entries, so a sample that began with its first would never reach its last.
        let mut skipped = seed as usize % BUCKET_SLOTS;
        while sampled.len() < count
            && let Some(segment) = self.segment(position)
        {
            let buckets = segment.buckets_from_position(position);
            let entries = buckets.iter().flat_map(Bucket::entries);
            let entries = entries.skip(std::mem::take(&mut skipped));
            sampled.extend(entries.take(count - sampled.len()));
            position = (position | u64::MAX >> segment.depth).wrapping_add(1);
        }
        sampled.iter().copied().for_each(EntryRef::prefetch);
        sampled
    }

    /// The bytes allocated for the directory, segments and buckets, excluding the entries. O(1).
    pub fn allocated_bytes(&self) -> usize {
        round_up_to_size_class(self.directory.capacity() * size_of::<u32>())
            + round_up_to_size_class(self.segments.capacity() * size_of::<Segment>())
            + self.bucket_bytes
    }
}

impl Drop for Table {
    fn drop(&mut self) {
        if self.len > INLINE_FREE_ELEMENTS_MAX {
            discard(std::mem::take(&mut self.segments));
        }
    }
}

#[cfg(test)]
mod tests;
