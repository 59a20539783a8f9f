//! A hash index for large sets, hashes and sorted sets. It maps a member's name to the member's position in the
//! collection's vector of members.
//!
//! Resizing is incremental: each insertion or removal rehashes the members of the next home bucket (the bucket that a
//! hash maps to, before probing). Higher hashes map to higher buckets, so comparing a hash's bucket with the rehash
//! cursor shows whether its member is in the old or the new table. Both tables consist of segments, which are allocated
//! on demand and freed once rehashed.

use crate::data::value::Relocator;
use crate::rt::memory::{prefetch, round_up_to_size_class};

const BUCKET_SLOTS: usize = 12;

/// The number of buckets per segment (2 KB). The last segment has only as many as it needs.
const SEGMENT_BUCKETS: usize = 32;

/// The number of buckets in the smallest table. A table doubles until it fills a segment.
const TABLE_BUCKETS_MIN: usize = 1;

/// The average number of members per bucket above which the table grows by 50%.
const BUCKET_LOAD_MAX: usize = 10;

/// The average number of members per bucket below which the table is halved.
const BUCKET_LOAD_MIN: usize = 3;

/// A bucket, sized to one cache line.
#[derive(Debug, Clone, Copy)]
#[repr(C, align(64))]
struct Bucket {
    /// The low byte of each member's hash; 0 marks a free slot.
    tags: [u8; BUCKET_SLOTS],
    /// The number of members that probed this bucket, found it full, and are stored in a later one.
    overflow_count: u32,
    positions: [u32; BUCKET_SLOTS],
}

const EMPTY_BUCKET: Bucket = Bucket {
    tags: [0; BUCKET_SLOTS],
    overflow_count: 0,
    positions: [0; BUCKET_SLOTS],
};

const _: () = assert!(size_of::<Bucket>() == 64);

/// The one-byte fingerprint of a hash. Never 0, which marks a free slot.
#[inline]
fn tag(hash: u64) -> u8 {
    (hash as u8).max(1)
}

impl Bucket {
    /// Returns a mask with one byte per slot. A byte's high bit is set if its slot has this tag.
    #[inline]
    fn match_tag(&self, tag: u8) -> u128 {
        const UNUSED_BITS: usize = 8 * (16 - BUCKET_SLOTS);
        const LOW_BITS: u128 = (u128::MAX / 255 * 0x7F) >> UNUSED_BITS;
        const HIGH_BITS: u128 = (u128::MAX / 255 * 0x80) >> UNUSED_BITS;
        let mut tags = [0; 16];
        tags[..BUCKET_SLOTS].copy_from_slice(&self.tags);
        let wanted = u128::from_le_bytes([tag; 16]) >> UNUSED_BITS;
        let differing = u128::from_le_bytes(tags) ^ wanted;
        !(((differing & LOW_BITS) + LOW_BITS) | differing) & HIGH_BITS
    }

    /// Returns the slot that has this tag and whose position satisfies `is_wanted`.
    #[inline]
    fn find(&self, tag: u8, is_wanted: impl Fn(u32) -> bool) -> Option<usize> {
        let mut matches = self.match_tag(tag);
        while matches != 0 {
            let slot = matches.trailing_zeros() as usize / 8;
            if is_wanted(self.positions[slot]) {
                return Some(slot);
            }
            matches &= matches - 1;
        }
        None
    }
}

/// Empty until one of its buckets is used.
type Segment = Box<[Bucket]>;

fn segment_bytes(segment: &Segment) -> usize {
    round_up_to_size_class(size_of_val(&**segment))
}

#[derive(Debug, Clone, Default)]
struct Table {
    /// Allocated on demand. Buckets after the last home bucket hold only members that overflowed from earlier ones.
    segments: Vec<Segment>,
    segment_bytes: usize,
    /// The number of buckets that hashes map to.
    home_bucket_count: usize,
}

impl Table {
    fn new(home_bucket_count: usize) -> Self {
        Table {
            segments: vec![Segment::default(); home_bucket_count.div_ceil(SEGMENT_BUCKETS)],
            segment_bytes: 0,
            home_bucket_count,
        }
    }

    #[inline]
    fn home_bucket_index(&self, hash: u64) -> usize {
        ((u128::from(hash) * self.home_bucket_count as u128) >> 64) as usize
    }

    #[inline]
    fn bucket(&self, bucket_index: usize) -> Option<&Bucket> {
        let segment = self.segments.get(bucket_index / SEGMENT_BUCKETS)?;
        segment.get(bucket_index % SEGMENT_BUCKETS)
    }

    /// Borrows a bucket mutably, allocating its segment if necessary.
    #[inline]
    fn bucket_mut(&mut self, bucket_index: usize) -> &mut Bucket {
        if self.bucket(bucket_index).is_none() {
            self.allocate_bucket(bucket_index);
        }
        &mut self.segments[bucket_index / SEGMENT_BUCKETS][bucket_index % SEGMENT_BUCKETS]
    }

    /// Extends a bucket's segment to that bucket, and to all of the segment's home buckets.
    #[cold]
    fn allocate_bucket(&mut self, bucket_index: usize) {
        let number = bucket_index / SEGMENT_BUCKETS;
        if number >= self.segments.len() {
            self.segments.reserve_exact(1);
            self.segments.push(Segment::default());
        }
        let end = self.home_bucket_count.max(bucket_index + 1);
        let len = (end - number * SEGMENT_BUCKETS).min(SEGMENT_BUCKETS);
        let segment = &mut self.segments[number];
        self.segment_bytes -= segment_bytes(segment);
        *segment = (0..len)
            .map(|index| *segment.get(index).unwrap_or(&EMPTY_BUCKET))
            .collect();
        self.segment_bytes += segment_bytes(segment);
    }

    /// Returns the bucket and slot that match this hash and whose position satisfies `is_wanted`.
    #[inline]
    fn find(&self, hash: u64, is_wanted: impl Fn(u32) -> bool) -> Option<(usize, usize)> {
        let mut bucket_index = self.home_bucket_index(hash);
        loop {
            let bucket = self.bucket(bucket_index)?;
            if let Some(slot) = bucket.find(tag(hash), &is_wanted) {
                return Some((bucket_index, slot));
            }
            if bucket.overflow_count == 0 {
                return None;
            }
            bucket_index += 1;
        }
    }

    #[inline]
    fn insert(&mut self, hash: u64, position: u32) {
        let mut bucket_index = self.home_bucket_index(hash);
        loop {
            let bucket = self.bucket_mut(bucket_index);
            let free = bucket.match_tag(0);
            if free != 0 {
                let slot = free.trailing_zeros() as usize / 8;
                bucket.tags[slot] = tag(hash);
                bucket.positions[slot] = position;
                return;
            }
            bucket.overflow_count += 1;
            bucket_index += 1;
        }
    }

    #[inline]
    fn remove(&mut self, hash: u64, (bucket_index, slot): (usize, usize)) {
        for probed in self.home_bucket_index(hash)..bucket_index {
            self.bucket_mut(probed).overflow_count -= 1;
        }
        self.bucket_mut(bucket_index).tags[slot] = 0;
    }

    fn heap_bytes(&self) -> usize {
        let segments = match self.segments.capacity() {
            0 => 0,
            slots => round_up_to_size_class(slots * size_of::<Segment>()),
        };
        segments + self.segment_bytes
    }
}

/// The result of a lookup: a member's slot in the index, and its position in the vector of members.
#[derive(Debug, Clone, Copy)]
pub struct IndexSlot {
    bucket: usize,
    slot: usize,
    pub position: u32,
}

/// Maps hashes to member positions. Each position occurs once.
#[derive(Debug, Clone, Default)]
pub struct MemberIndex {
    table: Table,
    /// The previous table during a resize. It holds the members of home buckets `rehash_cursor..`.
    old_table: Table,
    rehash_cursor: usize,
}

impl MemberIndex {
    /// The table that has the member with this hash.
    #[inline]
    fn table_for_hash(&self, hash: u64) -> &Table {
        match self.is_in_old_table(hash) {
            true => &self.old_table,
            false => &self.table,
        }
    }

    #[inline]
    fn table_for_hash_mut(&mut self, hash: u64) -> &mut Table {
        match self.is_in_old_table(hash) {
            true => &mut self.old_table,
            false => &mut self.table,
        }
    }

    #[inline]
    fn is_in_old_table(&self, hash: u64) -> bool {
        self.rehash_cursor < self.old_table.home_bucket_count
            && self.old_table.home_bucket_index(hash) >= self.rehash_cursor
    }

    /// Finds the member with this hash whose position satisfies `is_wanted`. The result is valid until the index is
    /// next modified.
    #[inline]
    pub fn find(&self, hash: u64, is_wanted: impl Fn(u32) -> bool) -> Option<IndexSlot> {
        let table = self.table_for_hash(hash);
        let (bucket, slot) = table.find(hash, is_wanted)?;
        let position = table.bucket(bucket)?.positions[slot];
        Some(IndexSlot {
            bucket,
            slot,
            position,
        })
    }

    /// Inserts a member's position. `count` is the member count after the insertion. `hash_of` returns the hash of the
    /// member at a position, for rehashing.
    pub fn insert(&mut self, hash: u64, position: u32, count: usize, hash_of: impl Fn(u32) -> u64) {
        if count > self.table.home_bucket_count * BUCKET_LOAD_MAX {
            let buckets = self.table.home_bucket_count;
            let doubled = (2 * buckets).clamp(TABLE_BUCKETS_MIN, SEGMENT_BUCKETS);
            self.resize(doubled.max(buckets * 3 / 2), &hash_of);
        }
        self.table_for_hash_mut(hash).insert(hash, position);
        self.rehash_step(hash_of);
    }

    /// Records that the member with this hash moved from position `from` to `to`.
    pub fn update_position(&mut self, hash: u64, from: u32, to: u32) {
        let table = self.table_for_hash_mut(hash);
        if let Some((bucket, slot)) = table.find(hash, |position| position == from) {
            table.bucket_mut(bucket).positions[slot] = to;
        }
    }

    /// Clears a slot returned by `find`. Call [`MemberIndex::shrink`] afterwards.
    #[inline]
    pub fn remove(&mut self, hash: u64, found: IndexSlot) {
        self.table_for_hash_mut(hash)
            .remove(hash, (found.bucket, found.slot));
    }

    /// Prefetches the home bucket of `hash`.
    #[inline]
    pub fn prefetch(&self, hash: u64) {
        let table = self.table_for_hash(hash);
        if let Some(bucket) = table.bucket(table.home_bucket_index(hash)) {
            prefetch(bucket);
        }
    }

    /// Starts shrinking a sparse table, and advances rehashing. Call after a removal, with the remaining member count.
    pub fn shrink(&mut self, count: usize, hash_of: impl Fn(u32) -> u64) {
        if count < self.table.home_bucket_count * BUCKET_LOAD_MIN
            && self.table.home_bucket_count > TABLE_BUCKETS_MIN
        {
            self.resize(self.table.home_bucket_count / 2, &hash_of);
        }
        self.rehash_step(hash_of);
    }

    #[cold]
    fn resize(&mut self, home_bucket_count: usize, hash_of: &impl Fn(u32) -> u64) {
        // Finish the previous rehash first. At most one bucket remains to be moved when another resize is due.
        while self.rehash_cursor < self.old_table.home_bucket_count {
            self.rehash_bucket(hash_of);
        }
        self.old_table = std::mem::replace(&mut self.table, Table::new(home_bucket_count));
        self.rehash_cursor = 0;
    }

    #[inline]
    fn rehash_step(&mut self, hash_of: impl Fn(u32) -> u64) {
        if self.rehash_cursor < self.old_table.home_bucket_count {
            self.rehash_bucket(&hash_of);
        }
    }

    /// Moves the members of the next home bucket to the new table.
    fn rehash_bucket(&mut self, hash_of: &impl Fn(u32) -> u64) {
        let home = self.rehash_cursor;
        let mut bucket_index = home;
        while let Some(bucket) = self.old_table.bucket(bucket_index).copied() {
            for slot in (0..BUCKET_SLOTS).filter(|slot| bucket.tags[*slot] != 0) {
                let hash = hash_of(bucket.positions[slot]);
                if self.old_table.home_bucket_index(hash) == home {
                    self.old_table.remove(hash, (bucket_index, slot));
                    self.table.insert(hash, bucket.positions[slot]);
                }
            }
            if bucket.overflow_count == 0 {
                break;
            }
            bucket_index += 1;
        }
        self.rehash_cursor += 1;
        if self.rehash_cursor == self.old_table.home_bucket_count {
            self.old_table = Table::default();
            self.rehash_cursor = 0;
        } else if self.rehash_cursor.is_multiple_of(SEGMENT_BUCKETS) {
            let freed = std::mem::take(&mut self.old_table.segments[home / SEGMENT_BUCKETS]);
            self.old_table.segment_bytes -= segment_bytes(&freed);
        }
    }

    /// The member positions that the next rehash step will read.
    #[inline]
    pub fn next_rehash_positions(&self) -> impl Iterator<Item = u32> {
        let is_rehashing = self.rehash_cursor < self.old_table.home_bucket_count;
        let bucket = is_rehashing
            .then(|| self.old_table.bucket(self.rehash_cursor))
            .flatten();
        bucket.into_iter().flat_map(|bucket| {
            let slots = (0..BUCKET_SLOTS).filter(|slot| bucket.tags[*slot] != 0);
            slots.map(|slot| bucket.positions[slot])
        })
    }

    /// Defragments a segment of the current table, if it has that many.
    pub fn defrag_segment(&mut self, number: usize, relocator: &mut Relocator<'_>) {
        if number == 0 {
            relocator.relocate_vec(&mut self.table.segments);
        }
        if let Some(segment) = self.table.segments.get_mut(number)
            && relocator.should_move(segment.as_ptr(), segment_bytes(segment))
        {
            *segment = segment.clone();
        }
    }

    /// The bytes allocated for both tables.
    pub fn heap_bytes(&self) -> usize {
        self.table.heap_bytes() + self.old_table.heap_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lookups_succeed_during_incremental_resizes() {
        // Every seventh position has the same hash as its predecessor; the other hashes are evenly spread.
        let hash_of = |position: u32| {
            let position = position - u32::from(position % 7 == 6);
            (u64::from(position) + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15)
        };
        const MEMBER_COUNT: u32 = 30_000;
        let mut index = MemberIndex::default();
        let find = |index: &MemberIndex, position: u32| {
            let found = index.find(hash_of(position), |n| n == position);
            found.map(|found| found.position)
        };
        let mut peak = 0;
        for position in 0..MEMBER_COUNT {
            index.insert(hash_of(position), position, position as usize + 1, hash_of);
            for seen in [position, position / 2, position / 3 * 2, 0] {
                assert_eq!(find(&index, seen), Some(seen));
            }
            assert_eq!(find(&index, position + 7), None);
            peak = peak.max(index.heap_bytes());
        }
        assert!(peak < MEMBER_COUNT as usize * 12, "{peak}");
        index.update_position(hash_of(9), 9, MEMBER_COUNT + 7);
        assert!(index.find(hash_of(9), |n| n == MEMBER_COUNT + 7).is_some());
        index.update_position(hash_of(9), MEMBER_COUNT + 7, 9);
        for position in (0..MEMBER_COUNT).rev() {
            let found = index.find(hash_of(position), |n| n == position);
            index.remove(hash_of(position), found.unwrap());
            index.shrink(position as usize, hash_of);
            assert_eq!(find(&index, position), None);
            let seen = position / 2;
            assert_eq!(find(&index, seen).is_some(), position > 0);
        }
        assert!(index.heap_bytes() < 8192);
    }
}
