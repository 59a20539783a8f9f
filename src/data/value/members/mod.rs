//! The members of a large set, hash or sorted set. Their iteration order depends only on the sequence of operations, so
//! it is the same on every replica.
//!
//! Each member is one allocation (`record.rs`). A paged vector of pointers keeps the members in order, and a hash index
//! maps each name to its 4-byte position in that vector. The vector and the index both resize incrementally.

mod index;
mod paged_vec;
mod record;

use std::hash::{BuildHasher, Hasher};
use std::ops::{Index, Range};
use std::sync::LazyLock;

use crate::base::limits::{
    SNAPSHOT_PART_BYTES, SNAPSHOT_PART_BYTES_MAX, SNAPSHOT_PART_MEMBERS_MAX,
};

use super::defrag::{Relocator, STEP_ITEMS};
use super::parts::{Indivisible, Sequence, Trackable, ValueSnapshot};

use index::{IndexSlot, MemberIndex};
use paged_vec::PagedVec;
pub(super) use record::{NamePtr, Record};

/// A set of byte strings (names), each with a value if `HAS_VALUES` is true. Members are in insertion order, except
/// that a removal moves the last member into the gap. So the same operations always give the same order. Lookup,
/// insertion, removal and access by index are O(1).
#[derive(Debug, Clone)]
pub(super) struct Members<const HAS_VALUES: bool> {
    records: Sequence<PagedVec<Record<HAS_VALUES>>>,
    index: MemberIndex,
    /// The bytes allocated for the records.
    record_bytes: usize,
    /// An upper bound on the size of a record.
    record_bytes_max: usize,
}

impl<const HAS_VALUES: bool> Members<HAS_VALUES> {
    pub(super) fn new() -> Self {
        Members {
            records: Sequence::default(),
            index: MemberIndex::default(),
            record_bytes: 0,
            record_bytes_max: 0,
        }
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.records.len()
    }

    #[inline]
    fn find(&self, hash: u64, name: &[u8]) -> Option<IndexSlot> {
        let is_wanted = |position| {
            let record = self.records.get(position as usize);
            record.is_some_and(|record| record.name() == name)
        };
        self.index.find(hash, is_wanted)
    }

    #[inline]
    pub(super) fn get(&self, name: &[u8]) -> Option<&Record<HAS_VALUES>> {
        let found = self.find(hash(name), name)?;
        self.records.get(found.position as usize)
    }

    /// The member `name` with its index.
    #[inline]
    pub(super) fn get_with_index(&self, name: &[u8]) -> Option<(usize, &Record<HAS_VALUES>)> {
        let index = self.find(hash(name), name)?.position as usize;
        Some((index, self.records.get(index)?))
    }

    /// Exchanges the member at `index` with the last one. No record moves in memory.
    pub(super) fn swap_with_last(&mut self, index: usize) {
        let record = self.remove_at(index).expect("a member is at the index");
        self.push_record(hash(record.name()), record);
    }

    /// Returns the index of the member `name` and whether it is new. If it is absent, appends it with `value`.
    #[inline]
    pub(super) fn find_or_push(&mut self, name: &[u8], value: &[u8]) -> (usize, bool) {
        let hash = hash(name);
        if let Some(found) = self.find(hash, name) {
            return (found.position as usize, false);
        }
        self.push_record(hash, Record::new(name, value));
        (self.records.len() - 1, true)
    }

    /// Sets the value of `name`, appending it if absent. Returns whether it is new.
    pub(super) fn insert(&mut self, name: &[u8], value: &[u8]) -> bool {
        let (index, is_new) = self.find_or_push(name, value);
        if !is_new && HAS_VALUES {
            self.set_value(index, value);
        }
        is_new
    }

    /// Sets the value of the member at `index`. Its record moves only if the value's length changes.
    #[inline]
    pub(super) fn set_value(&mut self, index: usize, value: &[u8]) {
        let changed = index..index + 1;
        let (before, after) = self.records.update([changed], |records| {
            let record = &mut records[index];
            let before = record.heap_bytes();
            record.set_value(value);
            (before, record.heap_bytes())
        });
        self.record_bytes -= before;
        self.add_record_bytes(after);
    }

    #[inline]
    fn add_record_bytes(&mut self, bytes: usize) {
        self.record_bytes += bytes;
        self.record_bytes_max = self.record_bytes_max.max(bytes);
    }

    fn push_record(&mut self, hash: u64, record: Record<HAS_VALUES>) {
        self.add_record_bytes(record.heap_bytes());
        let position = self.records.len() as u32;
        self.records.append(|records| records.push(record));
        let (records, count) = (&*self.records, self.records.len());
        self.index.insert(hash, position, count, |position| {
            name_hash_at_position(records, position)
        });
        self.prefetch_next_rehash_step();
    }

    /// Removes a member; the last member moves into the gap.
    pub(super) fn remove(&mut self, name: &[u8]) -> Option<Record<HAS_VALUES>> {
        self.inspect_and_remove(name, |_| ())
    }

    /// Like `remove`, but first passes the member to `inspect`.
    #[inline]
    pub(super) fn inspect_and_remove(
        &mut self,
        name: &[u8],
        inspect: impl FnOnce(&Record<HAS_VALUES>),
    ) -> Option<Record<HAS_VALUES>> {
        self.prefetch_last_member();
        let hash = hash(name);
        let found = self.find(hash, name)?;
        inspect(self.records.get(found.position as usize)?);
        self.remove_at_slot(hash, found)
    }

    /// Removes the member at `index`; the last member moves into the gap.
    pub(super) fn remove_at(&mut self, index: usize) -> Option<Record<HAS_VALUES>> {
        self.prefetch_last_member();
        let hash = hash(self.records.get(index)?.name());
        let found = self
            .index
            .find(hash, |position| position as usize == index)?;
        self.remove_at_slot(hash, found)
    }

    fn remove_at_slot(&mut self, hash: u64, found: IndexSlot) -> Option<Record<HAS_VALUES>> {
        let last = self.records.len() as u32 - 1;
        let last_hash = name_hash_at_position(&self.records, last);
        self.index.prefetch(last_hash);
        self.index.remove(hash, found);
        let (position, len) = (found.position as usize, self.records.len());
        let moved = [position..position + 1, len - 1..len];
        let record = self
            .records
            .update(moved, |records| records.swap_remove(position))?;
        self.record_bytes -= record.heap_bytes();
        if found.position != last {
            self.index.update_position(last_hash, last, found.position);
        }
        let (records, count) = (&*self.records, self.records.len());
        self.index
            .shrink(count, |position| name_hash_at_position(records, position));
        self.prefetch_next_rehash_step();
        Some(record)
    }

    /// Prefetches the last member, because a removal moves it into the gap.
    #[inline]
    fn prefetch_last_member(&self) {
        let last = self.records.len().wrapping_sub(1);
        self.records
            .get(last)
            .into_iter()
            .for_each(Record::prefetch);
    }

    /// Prefetches the records that the next rehash step reads.
    #[inline]
    fn prefetch_next_rehash_step(&self) {
        let positions = self.index.next_rehash_positions();
        let records = positions.filter_map(|position| self.records.get(position as usize));
        records.for_each(Record::prefetch);
    }

    /// The member at `index`.
    #[inline]
    pub(super) fn get_index(&self, index: usize) -> Option<&Record<HAS_VALUES>> {
        self.records.get(index)
    }

    /// All members, in order.
    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = &Record<HAS_VALUES>> + Clone {
        self.records.iter()
    }

    /// Defragments the member at `position`, and its share of the vector and the index. Returns the old record if the
    /// member has moved.
    pub(super) fn defrag(
        &mut self,
        position: usize,
        relocator: &mut Relocator<'_>,
    ) -> Option<Record<HAS_VALUES>> {
        // A segment of the index serves more members than a step visits.
        if position.is_multiple_of(STEP_ITEMS) {
            self.index.defrag_segment(position / STEP_ITEMS, relocator);
        }
        self.records.relocate(|records| {
            records.defrag_page_starting_at(position, relocator);
            let record = &mut records[position];
            let moves = relocator.should_move(record.address(), record.heap_bytes());
            moves.then(|| std::mem::replace(record, record.clone()))
        })
    }

    /// The total bytes allocated. O(1).
    pub(super) fn heap_bytes(&self) -> usize {
        self.records.heap_bytes() + self.index.heap_bytes() + self.record_bytes
    }

    pub(super) fn container(&mut self) -> &mut dyn Trackable {
        &mut self.records
    }

    /// Makes a move send the member `name` again.
    #[inline]
    pub(super) fn mark_changed(&self, name: &[u8]) {
        let find = || Some(self.find(hash(name), name)?.position as usize);
        self.records.mark_changed(find);
    }

    /// Appends the members to `snapshot`, each as `serialize` writes it.
    pub(super) fn add_to_snapshot(
        &mut self,
        snapshot: &mut ValueSnapshot,
        serialize: impl Fn(&Record<HAS_VALUES>, &mut Vec<u8>) + Send + 'static,
    ) -> Result<(), Indivisible> {
        let average_bytes = self.record_bytes / self.len().max(1);
        let members_per_part = (SNAPSHOT_PART_BYTES / average_bytes.max(1))
            .min(SNAPSHOT_PART_BYTES_MAX / self.record_bytes_max.max(1))
            .clamp(1, SNAPSHOT_PART_MEMBERS_MAX);
        let size = (self.len(), self.heap_bytes());
        self.records.add_to_snapshot(
            snapshot,
            size,
            members_per_part,
            move |records, positions, out| {
                let part = || positions.clone().map(|position| &records[position]);
                part().for_each(Record::prefetch);
                part().for_each(|record| serialize(record, out));
            },
        )
    }
}

impl<const HAS_VALUES: bool> Index<usize> for Members<HAS_VALUES> {
    type Output = Record<HAS_VALUES>;

    #[inline]
    fn index(&self, index: usize) -> &Record<HAS_VALUES> {
        &self.records[index]
    }
}

#[inline]
fn name_hash_at_position<const HAS_VALUES: bool>(
    records: &PagedVec<Record<HAS_VALUES>>,
    position: u32,
) -> u64 {
    let record = records.get(position as usize);
    record.map_or(0, |record| hash(record.name()))
}

/// Returns the next cursor of a scan, and the range of indexes that this call visits.
///
/// A cursor is the number of indexes not visited yet; 0 begins and ends a scan. The scan goes from
/// the last index down to the first, because a removal moves the last member into the gap: a
/// member that was not visited (its index is below the cursor) can only move to a lower index, so
/// it stays below the cursor and will be visited. One that was visited may move below the cursor
/// and be seen twice, which SCAN allows. New members come last, above the cursor.
pub(super) fn scan_step(len: usize, cursor: u64, count: usize) -> (u64, Range<usize>) {
    let unvisited = if cursor == 0 {
        len
    } else {
        usize::try_from(cursor).unwrap_or(usize::MAX).min(len)
    };
    let next = unvisited.saturating_sub(count.max(1));
    (next as u64, next..unvisited)
}

/// Hashes a name. No order depends on the hash, so each process uses a random seed to resist hash flooding.
#[inline]
pub(super) fn hash(name: &[u8]) -> u64 {
    static HASHER_STATE: LazyLock<foldhash::fast::RandomState> = LazyLock::new(Default::default);
    let mut hasher = HASHER_STATE.build_hasher();
    hasher.write(name);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scan_returns_every_member_that_is_never_removed() {
        let mut rng_state = 7u64;
        let mut random_below = |bound: usize| {
            rng_state = rng_state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            (rng_state >> 33) as usize % bound
        };
        for round in 0..200 {
            let mut members = Members::<false>::new();
            for number in 0..40 + round {
                members.insert(format!("m{number}").as_bytes(), b"");
            }
            let never_removed: Vec<String> = (0..40 + round)
                .step_by(3)
                .map(|n| format!("m{n}"))
                .collect();
            let mut seen = std::collections::HashSet::new();
            let mut cursor = 0;
            loop {
                let (next, indexes) = scan_step(members.len(), cursor, 1 + random_below(9));
                for index in indexes {
                    seen.insert(members.get_index(index).unwrap().name().to_vec());
                }
                cursor = next;
                if cursor == 0 {
                    break;
                }
                for _ in 0..random_below(8) {
                    let number = random_below(40 + round);
                    if number % 3 != 0 {
                        members.remove(format!("m{number}").as_bytes());
                    }
                }
                for _ in 0..random_below(4) {
                    members.insert(format!("new{}", random_below(1000)).as_bytes(), b"");
                }
            }
            for name in &never_removed {
                assert!(
                    seen.contains(name.as_bytes()),
                    "round {round}: {name} missed"
                );
            }
        }
    }
}
