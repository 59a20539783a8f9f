//! A hash index from member names to their positions in the sequence.
//!
//! Resizing is incremental: each change rehashes one home bucket, in order. Buckets partition the hashes in order, so a
//! hash alone determines whether its member is in the old or the new table. Both consist of segments, which are
//! allocated on demand and freed as rehashing passes them.

use crate::rt::memory::good_size;

use crate::rt::memory::prefetch;

const BUCKET_SLOTS: usize = 12;

/// Buckets of a segment: 2 KB.
const SEGMENT_BUCKETS: usize = 32;

/// The average members per bucket above which the table grows by half.
const LOAD_MAX: usize = 10;

/// The average members per bucket below which the table is halved.
const LOAD_MIN: usize = 3;

/// One cache line.
#[derive(Debug, Clone, Copy)]
#[repr(C, align(64))]
struct Bucket {
    /// Bits of the hashes; 0: free.
    tags: [u8; BUCKET_SLOTS],
    /// The number of members that overflowed past this bucket.
    overflow: u32,
    numbers: [u32; BUCKET_SLOTS],
}

const EMPTY: Bucket = Bucket {
    tags: [0; BUCKET_SLOTS],
    overflow: 0,
    numbers: [0; BUCKET_SLOTS],
};

const _: () = assert!(size_of::<Bucket>() == 64);

#[inline]
fn tag(hash: u64) -> u8 {
    (hash as u8).max(1)
}

impl Bucket {
    /// Returns a mask with the high bit set in the byte of each slot that has this tag.
    #[inline]
    fn tagged(&self, tag: u8) -> u128 {
        const UNUSED: usize = 8 * (16 - BUCKET_SLOTS);
        const LOW_BITS: u128 = (u128::MAX / 255 * 0x7F) >> UNUSED;
        const HIGH_BITS: u128 = (u128::MAX / 255 * 0x80) >> UNUSED;
        let mut tags = [0; 16];
        tags[..BUCKET_SLOTS].copy_from_slice(&self.tags);
        let wanted = u128::from_le_bytes([tag; 16]) >> UNUSED;
        let differing = u128::from_le_bytes(tags) ^ wanted;
        !(((differing & LOW_BITS) + LOW_BITS) | differing) & HIGH_BITS
    }

    /// The slot of the member with this tag whose number `is_wanted`.
    #[inline]
    fn find(&self, tag: u8, is_wanted: impl Fn(u32) -> bool) -> Option<usize> {
        let mut tagged = self.tagged(tag);
        while tagged != 0 {
            let slot = tagged.trailing_zeros() as usize / 8;
            if is_wanted(self.numbers[slot]) {
                return Some(slot);
            }
            tagged &= tagged - 1;
        }
        None
    }
}

type Segment = Option<Box<[Bucket; SEGMENT_BUCKETS]>>;

#[derive(Debug, Clone, Default)]
struct Table {
    /// Allocated on demand. Segments after the last home bucket hold overflow.
    segments: Vec<Segment>,
    /// The number of allocated segments.
    allocated: usize,
    /// The number of buckets that hashes map to.
    home_buckets: usize,
}

impl Table {
    fn new(home_buckets: usize) -> Self {
        Table {
            segments: vec![None; home_buckets.div_ceil(SEGMENT_BUCKETS)],
            allocated: 0,
            home_buckets,
        }
    }

    #[inline]
    fn home_index(&self, hash: u64) -> usize {
        ((u128::from(hash) * self.home_buckets as u128) >> 64) as usize
    }

    #[inline]
    fn bucket(&self, at: usize) -> Option<&Bucket> {
        let segment = self.segments.get(at / SEGMENT_BUCKETS)?.as_deref()?;
        Some(&segment[at % SEGMENT_BUCKETS])
    }

    /// Borrows a bucket mutably, allocating its segment if necessary.
    #[inline]
    fn bucket_mut(&mut self, at: usize) -> &mut Bucket {
        if at / SEGMENT_BUCKETS >= self.segments.len() {
            self.segments.push(None);
        }
        let segment = &mut self.segments[at / SEGMENT_BUCKETS];
        self.allocated += usize::from(segment.is_none());
        &mut segment.get_or_insert_with(|| Box::new([EMPTY; SEGMENT_BUCKETS]))[at % SEGMENT_BUCKETS]
    }

    /// Bucket and slot of the member with this hash whose number `is_wanted`.
    #[inline]
    fn find(&self, hash: u64, is_wanted: impl Fn(u32) -> bool) -> Option<(usize, usize)> {
        let mut at = self.home_index(hash);
        loop {
            let bucket = self.bucket(at)?;
            if let Some(slot) = bucket.find(tag(hash), &is_wanted) {
                return Some((at, slot));
            }
            if bucket.overflow == 0 {
                return None;
            }
            at += 1;
        }
    }

    #[inline]
    fn put(&mut self, hash: u64, number: u32) {
        let mut at = self.home_index(hash);
        loop {
            let bucket = self.bucket_mut(at);
            let free = bucket.tagged(0);
            if free != 0 {
                let slot = free.trailing_zeros() as usize / 8;
                bucket.tags[slot] = tag(hash);
                bucket.numbers[slot] = number;
                return;
            }
            bucket.overflow += 1;
            at += 1;
        }
    }

    #[inline]
    fn take(&mut self, hash: u64, (at, slot): (usize, usize)) {
        for probed in self.home_index(hash)..at {
            self.bucket_mut(probed).overflow -= 1;
        }
        self.bucket_mut(at).tags[slot] = 0;
    }

    fn heap_bytes(&self) -> usize {
        let segments = match self.segments.capacity() {
            0 => 0,
            slots => good_size(slots * size_of::<Segment>()),
        };
        segments + self.allocated * good_size(size_of::<[Bucket; SEGMENT_BUCKETS]>())
    }
}

/// A member's slot in the index, and its position (`number`) in the sequence.
#[derive(Debug, Clone, Copy)]
pub struct IndexSlot {
    bucket: usize,
    slot: usize,
    pub number: u32,
}

/// Maps hashes to member numbers. Each number occurs once.
#[derive(Debug, Clone, Default)]
pub struct Index {
    table: Table,
    /// The previous table during a resize. It holds the members of home buckets `rehashed..`.
    old: Table,
    rehashed: usize,
}

impl Index {
    /// The table that has the member with this hash.
    #[inline]
    fn table(&self, hash: u64) -> &Table {
        match self.is_in_old(hash) {
            true => &self.old,
            false => &self.table,
        }
    }

    #[inline]
    fn table_mut(&mut self, hash: u64) -> &mut Table {
        match self.is_in_old(hash) {
            true => &mut self.old,
            false => &mut self.table,
        }
    }

    #[inline]
    fn is_in_old(&self, hash: u64) -> bool {
        self.rehashed < self.old.home_buckets && self.old.home_index(hash) >= self.rehashed
    }

    /// Finds the member with this hash whose number `is_wanted`. The result is valid until the next change.
    #[inline]
    pub fn find(&self, hash: u64, is_wanted: impl Fn(u32) -> bool) -> Option<IndexSlot> {
        let table = self.table(hash);
        let (bucket, slot) = table.find(hash, is_wanted)?;
        let number = table.bucket(bucket)?.numbers[slot];
        Some(IndexSlot {
            bucket,
            slot,
            number,
        })
    }

    /// Inserts a number. `count` is the member count after the insertion.
    pub fn insert(&mut self, hash: u64, number: u32, count: usize, hash_of: impl Fn(u32) -> u64) {
        if count > self.table.home_buckets * LOAD_MAX {
            self.resize(
                (self.table.home_buckets * 3 / 2).max(SEGMENT_BUCKETS),
                &hash_of,
            );
        }
        self.table_mut(hash).put(hash, number);
        self.rehash_step(hash_of);
    }

    /// Gives the member with this hash another number.
    pub fn renumber(&mut self, hash: u64, from: u32, to: u32) {
        let table = self.table_mut(hash);
        if let Some((bucket, slot)) = table.find(hash, |number| number == from) {
            table.bucket_mut(bucket).numbers[slot] = to;
        }
    }

    /// Clears a slot returned by `find`. Call [`Index::shrink`] afterwards.
    #[inline]
    pub fn remove(&mut self, hash: u64, found: IndexSlot) {
        self.table_mut(hash).take(hash, (found.bucket, found.slot));
    }

    /// Prefetches the home bucket of `hash`.
    #[inline]
    pub fn prefetch(&self, hash: u64) {
        let table = self.table(hash);
        if let Some(bucket) = table.bucket(table.home_index(hash)) {
            prefetch(bucket);
        }
    }

    /// Call after a removal, with the remaining member count.
    pub fn shrink(&mut self, count: usize, hash_of: impl Fn(u32) -> u64) {
        if count < self.table.home_buckets * LOAD_MIN && self.table.home_buckets > SEGMENT_BUCKETS {
            self.resize((self.table.home_buckets / 2).max(SEGMENT_BUCKETS), &hash_of);
        }
        self.rehash_step(hash_of);
    }

    #[cold]
    fn resize(&mut self, home_buckets: usize, hash_of: &impl Fn(u32) -> u64) {
        // At most one step is left: a rehash finishes before the new table needs resizing.
        while self.rehashed < self.old.home_buckets {
            self.rehash_bucket(hash_of);
        }
        self.old = std::mem::replace(&mut self.table, Table::new(home_buckets));
        self.rehashed = 0;
    }

    #[inline]
    fn rehash_step(&mut self, hash_of: impl Fn(u32) -> u64) {
        if self.rehashed < self.old.home_buckets {
            self.rehash_bucket(&hash_of);
        }
    }

    /// Moves the members of the next home bucket to the new table.
    fn rehash_bucket(&mut self, hash_of: &impl Fn(u32) -> u64) {
        let home = self.rehashed;
        let mut at = home;
        while let Some(bucket) = self.old.bucket(at).copied() {
            for slot in (0..BUCKET_SLOTS).filter(|slot| bucket.tags[*slot] != 0) {
                let hash = hash_of(bucket.numbers[slot]);
                if self.old.home_index(hash) == home {
                    self.old.take(hash, (at, slot));
                    self.table.put(hash, bucket.numbers[slot]);
                }
            }
            if bucket.overflow == 0 {
                break;
            }
            at += 1;
        }
        self.rehashed += 1;
        if self.rehashed == self.old.home_buckets {
            self.old = Table::default();
            self.rehashed = 0;
        } else if self.rehashed.is_multiple_of(SEGMENT_BUCKETS) {
            let left = self.old.segments[home / SEGMENT_BUCKETS].take();
            self.old.allocated -= usize::from(left.is_some());
        }
    }

    /// The member numbers that the next rehash step will read.
    #[inline]
    pub fn next_to_rehash(&self) -> impl Iterator<Item = u32> {
        let is_rehashing = self.rehashed < self.old.home_buckets;
        let bucket = is_rehashing
            .then(|| self.old.bucket(self.rehashed))
            .flatten();
        bucket.into_iter().flat_map(|bucket| {
            let slots = (0..BUCKET_SLOTS).filter(|slot| bucket.tags[*slot] != 0);
            slots.map(|slot| bucket.numbers[slot])
        })
    }

    /// The bytes allocated for both tables.
    pub fn heap_bytes(&self) -> usize {
        self.table.heap_bytes() + self.old.heap_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lookups_succeed_during_incremental_resizes() {
        // Every seventh number collides with its predecessor; the rest are evenly spread.
        let hash_of = |number: u32| {
            let number = number - u32::from(number % 7 == 6);
            (u64::from(number) + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15)
        };
        const MOST: u32 = 30_000;
        let mut index = Index::default();
        let find = |index: &Index, number: u32| {
            let found = index.find(hash_of(number), |n| n == number);
            found.map(|found| found.number)
        };
        let mut peak = 0;
        for number in 0..MOST {
            index.insert(hash_of(number), number, number as usize + 1, hash_of);
            for seen in [number, number / 2, number / 3 * 2, 0] {
                assert_eq!(find(&index, seen), Some(seen));
            }
            assert_eq!(find(&index, number + 7), None);
            peak = peak.max(index.heap_bytes());
        }
        assert!(peak < MOST as usize * 12, "{peak}");
        index.renumber(hash_of(9), 9, MOST + 7);
        assert!(index.find(hash_of(9), |n| n == MOST + 7).is_some());
        index.renumber(hash_of(9), MOST + 7, 9);
        for number in (0..MOST).rev() {
            let found = index.find(hash_of(number), |n| n == number);
            index.remove(hash_of(number), found.unwrap());
            index.shrink(number as usize, hash_of);
            assert_eq!(find(&index, number), None);
            let seen = number / 2;
            assert_eq!(find(&index, seen).is_some(), number > 0);
        }
        assert!(index.heap_bytes() < 8192);
    }
}
