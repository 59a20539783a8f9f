//! The hash table: extendible hashing over small tables of their own.
//!
//! A directory of 2^depth places points to segments of up to 2016 entries (`segment.rs`), which lie in
//! buckets of one cache line (`bucket.rs`). A full segment splits in two by the next bit of its hashes, so
//! that growth costs some 40 microseconds at a time and never a pause in proportion to the table. The order
//! in which a scan visits keys is the order of their hashes, which no split or merge changes: a cursor is a
//! place in that order, and a key that is there throughout a scan is met exactly once.
//!
//! Invariants
//! - Buckets own their entries. Whoever has a bucket may look at them and change them.
//! - All entries of a segment have their first `depth` bits of the order in common.
//! - A segment whose keys cannot be told apart by more bits grows beyond its size instead of splitting.

mod bucket;
mod buckets;
mod hash;
mod segment;

pub use bucket::Slot;

pub use hash::Hash64;

use crate::limits::FREED_HERE_MAX;
use crate::rt::discard;
use crate::rt::memory::{ask, good_size};

use super::entry::{Entry, EntryRef};
use bucket::Bucket;
use hash::KeyHasher;
use segment::{GROWN_BUCKETS, Place, SPLIT_BUCKETS, Segment, each_hashed};

/// Two sibling segments become one when together they hold no more than this: half of what one of that
/// size has places for, and less than half of what makes it split again.
const MERGE_ENTRIES_MAX: usize = 864;

/// Places of the directory are bounded by 2^31: 2 G keys a shard and database.
const DEPTH_MAX: u8 = 31;

/// How many times as many places as even hashes need the directory may have: more come of keys that were
/// made to collide.
const UNEVEN_MAX: usize = 64;

/// Bits of the order, from the top, that tell where a scan goes on: what a client's cursor has
/// room for. Entries that agree in all of them are met together.
pub const SCAN_ORDER_BITS: u32 = 38;

const _: () = assert!(SCAN_ORDER_BITS >= DEPTH_MAX as u32);

/// Where an entry lies, until the table changes.
#[derive(Clone, Copy)]
pub struct Position {
    segment: u32,
    place: Place,
}

/// Keys to entries. A large one is freed on another thread.
pub struct Table {
    hasher: KeyHasher,
    depth: u8,
    /// Numbers of segments. Empty in a table that never had an entry.
    directory: Vec<u32>,
    segments: Vec<Segment>,
    /// Segments that merging set free.
    free: Vec<u32>,
    /// Segments as deep as the directory: without them it has twice the places it needs.
    deepest: usize,
    len: usize,
    /// Bytes of all buckets.
    bucket_bytes: usize,
}

impl Table {
    /// An empty table whose order is fixed by `seed`. It takes no memory of its own.
    pub fn new(seed: u64) -> Self {
        Table {
            hasher: KeyHasher::new(seed),
            depth: 0,
            directory: Vec::new(),
            segments: Vec::new(),
            free: Vec::new(),
            deepest: 0,
            len: 0,
            bucket_bytes: 0,
        }
    }

    /// Gives an empty table the segments that `entries` would lead to, so that adding them moves none.
    pub fn reserve(&mut self, entries: usize) {
        /// Entries that a segment of either size holds with few exceptions, on average.
        const SPLIT_ENTRIES: usize = 1450;
        const GROWN_ENTRIES: usize = 1950;
        if !self.is_empty() || entries <= GROWN_ENTRIES {
            return;
        }
        let count = entries.div_ceil(GROWN_ENTRIES).next_power_of_two();
        let buckets = if entries / count <= SPLIT_ENTRIES {
            SPLIT_BUCKETS
        } else {
            GROWN_BUCKETS
        };
        self.depth = count.ilog2() as u8;
        self.directory = (0..count as u32).collect();
        self.segments = (0..count)
            .map(|_| Segment::new(self.depth, buckets))
            .collect();
        (self.free, self.deepest) = (Vec::new(), count);
        self.bucket_bytes = self.segments.iter().map(Segment::bytes).sum();
    }

    /// Rebuilds a table for which far too much was reserved. O(entries).
    pub fn shrink_to_fit(&mut self) {
        if self.segments.len() < 2 || self.len / self.segments.len() > MERGE_ENTRIES_MAX / 2 {
            return;
        }
        let (segments, hasher) = (std::mem::take(&mut self.segments), self.hasher.clone());
        (self.directory, self.free) = Default::default();
        (self.depth, self.deepest, self.bucket_bytes, self.len) = (0, 0, 0, 0);
        for mut segment in segments {
            each_hashed(segment.take_all(), &hasher, |hash, entry| {
                self.insert_new(hash, entry)
            });
        }
    }

    /// Entries in the table.
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The hash of a key. O(length).
    #[inline]
    pub fn hash(&self, key: &[u8]) -> Hash64 {
        self.hasher.hash(key)
    }

    #[inline]
    fn place(&self, order: u64) -> usize {
        // Two shifts: a depth of 0 would shift by 64.
        (order >> 1 >> (63 - self.depth)) as usize
    }

    /// Number of the segment for `order`.
    #[inline]
    fn number(&self, order: u64) -> Option<u32> {
        self.directory.get(self.place(order)).copied()
    }

    #[inline]
    fn segment(&self, order: u64) -> Option<&Segment> {
        self.segments.get(self.number(order)? as usize)
    }

    #[inline]
    fn segment_mut(&mut self, order: u64) -> Option<&mut Segment> {
        let number = self.number(order)?;
        self.segments.get_mut(number as usize)
    }

    /// Where the entry of `key` lies. O(1).
    #[inline]
    pub fn locate(&self, hash: Hash64, key: &[u8]) -> Option<Position> {
        let segment = self.number(hash.order())?;
        let found = self.segments.get(segment as usize)?;
        let (place, _) = found.locate(hash, |entry| entry.is_of(key))?;
        Some(Position { segment, place })
    }

    /// The entry at a position.
    #[inline]
    pub fn at(&self, position: Position) -> Option<EntryRef<'_>> {
        let segment = self.segments.get(position.segment as usize)?;
        segment.get(position.place)
    }

    /// The entry at a position, for changing anything but its key.
    #[inline]
    pub fn slot_at(&mut self, position: Position) -> Option<Slot<'_>> {
        let segment = self.segments.get_mut(position.segment as usize)?;
        segment.slot(position.place)
    }

    /// The entry of `key`. O(1).
    #[inline]
    pub fn get(&self, hash: Hash64, key: &[u8]) -> Option<EntryRef<'_>> {
        let segment = self.segment(hash.order())?;
        let (_, entry) = segment.locate(hash, |entry| entry.is_of(key))?;
        Some(entry)
    }

    /// The entry with this hash that `is_wanted`. O(1).
    pub fn find(
        &self,
        hash: Hash64,
        is_wanted: impl Fn(EntryRef<'_>) -> bool,
    ) -> Option<EntryRef<'_>> {
        let is_it = |entry: EntryRef<'_>| is_wanted(entry) && self.hash(entry.key()) == hash;
        let (_, entry) = self.segment(hash.order())?.locate(hash, is_it)?;
        Some(entry)
    }

    /// Visits the entries with this hash. O(1).
    pub fn each_of(&self, hash: Hash64, mut visit: impl FnMut(EntryRef<'_>)) {
        let tagged = |entry: EntryRef<'_>| {
            if self.hash(entry.key()) == hash {
                visit(entry);
            }
            false
        };
        if let Some(segment) = self.segment(hash.order()) {
            segment.locate(hash, tagged);
        }
    }

    /// Asks for the memory where a key's entry is listed. O(1).
    #[inline]
    pub fn ask_for_bucket(&self, hash: Hash64) {
        if let Some(segment) = self.segment(hash.order()) {
            ask(segment.bucket(hash));
        }
    }

    /// Asks for the memory of what may be a key's entry. O(1).
    #[inline]
    pub fn ask_for_entry(&self, hash: Hash64) {
        if let Some(segment) = self.segment(hash.order()) {
            // Nobody is wanted: each that is looked at is asked for.
            segment.bucket(hash).find(hash.tag(), |entry| {
                entry.ask();
                false
            });
        }
    }

    /// The entry of `key` for changing anything but its key. O(1).
    #[inline]
    pub fn slot(&mut self, hash: Hash64, key: &[u8]) -> Option<Slot<'_>> {
        self.slot_at(self.locate(hash, key)?)
    }

    /// Adds an entry whose key is not in the table. O(1) amortized; at worst one split.
    #[inline]
    pub fn insert_new(&mut self, hash: Hash64, mut entry: Entry) {
        self.len += 1;
        while let Some(segment) = self.segment_mut(hash.order()) {
            match segment.insert(hash, entry) {
                Ok(()) => return,
                Err(back) => entry = back,
            }
            self.make_room(hash);
        }
        self.directory = vec![0];
        let mut first = Segment::new(0, 1);
        first.add(hash, entry, &self.hasher);
        self.bucket_bytes = first.bytes();
        self.segments = vec![first];
    }

    /// Grows or splits the segment of `hash`.
    #[cold]
    fn make_room(&mut self, hash: Hash64) {
        let even = self.len / 256 + 1;
        let hasher = self.hasher.clone();
        let Some(segment) = self.segment_mut(hash.order()) else {
            return;
        };
        let may_split = segment.depth < DEPTH_MAX && 1 << segment.depth <= even * UNEVEN_MAX;
        if may_split && !segment.is_growing() {
            return self.split(hash);
        }
        let before = segment.bytes();
        segment.widen(&hasher);
        let after = segment.bytes();
        self.bucket_bytes = self.bucket_bytes + after - before;
    }

    /// Takes the entry of `key` out. O(1) amortized.
    pub fn remove(&mut self, hash: Hash64, key: &[u8]) -> Option<Entry> {
        let hasher = self.hasher.clone();
        let segment = self.segment_mut(hash.order())?;
        let entry = segment.remove(hash, key)?;
        let (len, depth, before) = (segment.len(), segment.depth, segment.bytes());
        if segment.is_wide() {
            segment.narrow(&hasher);
            let after = segment.bytes();
            self.bucket_bytes = self.bucket_bytes + after - before;
        }
        self.len -= 1;
        if depth > 0 && len <= MERGE_ENTRIES_MAX / 2 {
            self.merge(hash);
        } else if self.len == 0 && self.depth > 0 {
            (self.directory, self.segments, self.free) = Default::default();
            (self.depth, self.deepest, self.bucket_bytes) = (0, 0, 0);
        }
        Some(entry)
    }

    /// Splits the segment of `hash` by the next bit of its hashes.
    fn split(&mut self, hash: Hash64) {
        let old = self.directory[self.place(hash.order())];
        let mut whole = std::mem::take(&mut self.segments[old as usize]);
        let depth = whole.depth + 1;
        if depth > self.depth {
            self.directory = self
                .directory
                .iter()
                .flat_map(|&segment| [segment, segment])
                .collect();
            (self.depth, self.deepest) = (depth, 0);
        }
        self.deepest += if depth == self.depth { 2 } else { 0 };
        self.bucket_bytes -= whole.bytes();
        let mut halves = [(); 2].map(|()| Segment::new(depth, SPLIT_BUCKETS));
        let bit = 64 - depth;
        each_hashed(whole.take_all(), &self.hasher, |hash, entry| {
            let half = &mut halves[(hash.order() >> bit & 1) as usize];
            half.add(hash, entry, &self.hasher);
        });
        let [lower, upper] = halves;
        self.bucket_bytes += lower.bytes() + upper.bytes();
        self.segments[old as usize] = lower;
        let new = self.add_segment(upper);
        let places = self.places_of(hash, depth - 1);
        let middle = places.start + places.len() / 2;
        self.directory[middle..places.end].fill(new);
    }

    fn add_segment(&mut self, segment: Segment) -> u32 {
        match self.free.pop() {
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

    /// Places of the directory that share the first `depth` bits with `hash`.
    fn places_of(&self, hash: Hash64, depth: u8) -> std::ops::Range<usize> {
        let width = 1usize << (self.depth - depth);
        let start = self.place(hash.order()) & !(width - 1);
        start..start + width
    }

    /// Joins the segment of `hash` with its sibling when both are nearly empty.
    fn merge(&mut self, hash: Hash64) {
        let kept = self.directory[self.place(hash.order())];
        let depth = self.segments[kept as usize].depth;
        let places = self.places_of(hash, depth - 1);
        let own = self.places_of(hash, depth);
        let sibling_place = match own.start == places.start {
            true => own.end,
            false => places.start,
        };
        let sibling = self.directory[sibling_place];
        let pair = [kept, sibling].map(|number| &self.segments[number as usize]);
        if pair[1].depth != depth || pair[0].len() + pair[1].len() > MERGE_ENTRIES_MAX {
            return;
        }
        self.bucket_bytes -= pair[0].bytes() + pair[1].bytes();
        let mut entries = self.segments[kept as usize].take_all();
        entries.append(&mut std::mem::take(&mut self.segments[sibling as usize]).take_all());
        let joined = Segment::of(depth - 1, SPLIT_BUCKETS, entries, &self.hasher);
        self.bucket_bytes += joined.bytes();
        self.segments[kept as usize] = joined;
        self.directory[places].fill(kept);
        self.free.push(sibling);
        if depth == self.depth {
            self.deepest -= 2;
            self.shorten();
        }
    }

    /// Gives up places of the directory that no segment is deep enough for.
    fn shorten(&mut self) {
        while self.deepest == 0 && self.depth > 0 {
            self.depth -= 1;
            self.directory = self.directory.iter().copied().step_by(2).collect();
            let is_deepest = |segment: &&Segment| segment.depth == self.depth;
            self.deepest = self.segments.iter().filter(is_deepest).count();
        }
    }

    /// Visits entries from `cursor` on in the order of scans, about `count` of them, and answers
    /// the cursor to go on from, or 0 at the end: a place in the order of which all but the top
    /// [`SCAN_ORDER_BITS`] are 0. `visit` may meet expired entries.
    ///
    /// O(count + a few buckets).
    pub fn scan<'t>(
        &'t self,
        cursor: u64,
        count: usize,
        mut visit: impl FnMut(EntryRef<'t>),
    ) -> u64 {
        let mut at = cursor;
        let mut met = 0;
        while let Some(segment) = self.segment(at) {
            // The slice of this segment's orders that should hold what is still wanted.
            let width = u64::MAX >> segment.depth;
            let parts = (segment.len() / count.saturating_sub(met).max(1)) as u64 + 1;
            let upto = match parts {
                1 => at | width,
                _ => {
                    (at | width).min(at.saturating_add(width / parts) | u64::MAX >> SCAN_ORDER_BITS)
                }
            };
            segment.each_between((at, upto), &self.hasher, |entry| {
                met += 1;
                visit(entry);
            });
            match upto.checked_add(1) {
                None => return 0,
                Some(next) => at = next,
            }
            if met >= count {
                return at;
            }
        }
        0
    }

    /// Every entry whose place in the order of scans is from `first` to `last`, for changing.
    ///
    /// O(entries + a segment's size at either end).
    pub fn each_between(&mut self, first: u64, last: u64, mut visit: impl FnMut(Slot<'_>)) {
        let hasher = self.hasher.clone();
        let mut at = first;
        while let Some(segment) = self.segment_mut(at) {
            let end = (at | u64::MAX >> segment.depth).min(last);
            segment.each_slot(|slot| {
                if (at..=end).contains(&hasher.hash(slot.look().key()).order()) {
                    visit(slot);
                }
            });
            match end.checked_add(1) {
                Some(next) if next <= last => at = next,
                _ => return,
            }
        }
    }

    /// The entries of one part of the table, of which numbers count from 0, for changing. False behind the last
    /// one. O(some thousand).
    pub fn each_of_part(&mut self, number: usize, visit: impl FnMut(Slot<'_>)) -> bool {
        let Some(segment) = self.segments.get_mut(number) else {
            return false;
        };
        segment.each_slot(visit);
        true
    }

    /// Every entry, in no order that means anything.
    pub fn iter(&self) -> impl Iterator<Item = EntryRef<'_>> {
        self.segments.iter().flat_map(Segment::entries)
    }

    /// An entry picked by `seed`: evenly among segments, then within one. `None` when empty.
    pub fn pick(&self, seed: u64) -> Option<EntryRef<'_>> {
        let places = self.directory.len();
        let start = (seed >> 32) as usize % places.max(1);
        (0..places)
            .map(|step| &self.segments[self.directory[(start + step) % places] as usize])
            .find_map(|segment| segment.pick(seed.rotate_left(32)))
    }

    /// About `count` entries from a random place on. Neighbours have nothing in common but bits of their
    /// hashes. O(count).
    pub fn sample(&self, count: usize, seed: u64) -> Vec<EntryRef<'_>> {
        let count = count.min(self.len);
        let mut drawn = Vec::with_capacity(count);
        let mut at = seed;
        while drawn.len() < count
            && let Some(segment) = self.segment(at)
        {
            let buckets = segment.buckets_from(at);
            let entries = buckets.iter().flat_map(Bucket::entries);
            drawn.extend(entries.take(count - drawn.len()));
            at = (at | u64::MAX >> segment.depth).wrapping_add(1);
        }
        drawn.iter().copied().for_each(EntryRef::ask);
        drawn
    }

    /// Bytes of the table itself, without the entries. O(1).
    pub fn bytes(&self) -> usize {
        good_size(self.directory.capacity() * size_of::<u32>())
            + good_size(self.segments.capacity() * size_of::<Segment>())
            + self.bucket_bytes
    }
}

impl Drop for Table {
    fn drop(&mut self) {
        if self.len > FREED_HERE_MAX {
            discard(std::mem::take(&mut self.segments));
        }
    }
}

#[cfg(test)]
mod tests;
