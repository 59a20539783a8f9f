//! The pops whose delivery to a client is not confirmed yet. `command/pops.rs` has the protocol.
//!
//! They are replicated state like the keys: they go into checkpoints, and to a new Raft group. No client's command sees
//! them; a flush or the deletion of their key drops them, and `SWAPDB` moves them. They do not count towards `maxmemory`,
//! so that a pop frees memory for the next write. A pop is on the shard that owns its key: one that has run on a lent
//! key goes home with the loan (`slot_loan.rs`).

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::RangeInclusive;

use xxhash_rust::xxh3::xxh3_64;

use crate::base::limits::POP_BUFFER_SPARE_BYTES_MAX;
use crate::base::slot::slot_of;
use crate::base::slot_set::SlotSet;
use crate::data::value::chunk::{self, CancelledPop, PopInfo, PopRecord};
use crate::rt::memory::{ExemptBytes, round_up_to_size_class};

/// One core numbers its pops consecutively, so the bits above these tell the cores apart.
const POP_SEQUENCE_BITS: u32 = 40;

/// One shard's unconfirmed pops.
#[derive(Debug, Default, PartialEq)]
pub struct UnconfirmedPops {
    /// A confirmation comes from one core, and touches only that core's buffer. No buffer is empty.
    by_origin: BTreeMap<u64, PopBuffer>,
    key_counts: KeyCounts,
    /// The ids of pops that must not run, each with the time of its cancellation. Every shard has all of them.
    cancelled: BTreeMap<u64, u64>,
}

/// The number of pops for each hash of a key and each origin.
#[derive(Debug, Default, PartialEq)]
struct KeyCounts(BTreeMap<(u64, u64), usize>);

/// A pop, with its key and its elements.
pub(super) type OwnedPop = (PopInfo, Vec<u8>, Vec<u8>);

/// Pops, with their keys and elements in one allocation.
#[derive(Debug, Default)]
struct PopBuffer {
    pops: Vec<StoredPop>,
    bytes: Vec<u8>,
    exempt: ExemptBytes,
}

impl PartialEq for PopBuffer {
    fn eq(&self, other: &Self) -> bool {
        self.pops == other.pops && self.bytes == other.bytes
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct StoredPop {
    info: PopInfo,
    key_bytes: usize,
    element_bytes: usize,
}

impl UnconfirmedPops {
    pub const fn new() -> UnconfirmedPops {
        UnconfirmedPops {
            by_origin: BTreeMap::new(),
            key_counts: KeyCounts(BTreeMap::new()),
            cancelled: BTreeMap::new(),
        }
    }

    /// Adds a pop, whose elements `write_elements` appends.
    #[inline]
    pub fn push(&mut self, info: PopInfo, key: &[u8], write_elements: impl FnOnce(&mut Vec<u8>)) {
        self.key_counts.add(key, origin_of(info.id));
        let buffer = self.by_origin.entry(origin_of(info.id)).or_default();
        let capacities = (buffer.pops.capacity(), buffer.bytes.capacity());
        buffer.bytes.extend_from_slice(key);
        let start = buffer.bytes.len();
        write_elements(&mut buffer.bytes);
        buffer.pops.push(StoredPop {
            info,
            key_bytes: key.len(),
            element_bytes: buffer.bytes.len() - start,
        });
        if capacities != (buffer.pops.capacity(), buffer.bytes.capacity()) {
            buffer.exempt_from_maxmemory();
        }
    }

    pub(super) fn push_all(&mut self, pops: Vec<OwnedPop>) {
        for (info, key, elements) in pops {
            self.push(info, &key, |out| out.extend_from_slice(&elements));
        }
    }

    /// False only if no database has a pop of `key`.
    #[inline]
    pub(super) fn may_have_key(&self, key: &[u8]) -> bool {
        !self.by_origin.is_empty() && self.key_counts.origins_of(key).next().is_some()
    }

    /// Removes the pops of a key, and shows them to `visit`. O(pops of the cores that have popped from it), or O(1) for
    /// each of them whose only such pop is its last.
    pub(super) fn remove_key(&mut self, db: u8, key: &[u8], mut visit: impl FnMut(PopRecord<'_>)) {
        if !self.may_have_key(key) {
            return;
        }
        let mut is_removed = |pop: PopRecord<'_>| {
            let is_of_key = pop.info.db == db && pop.key == key;
            if is_of_key {
                visit(pop);
            }
            is_of_key
        };
        for (origin, count) in Vec::from_iter(self.key_counts.origins_of(key)) {
            let buffer = self.by_origin.get_mut(&origin).expect("a counted pop");
            if count == 1 && buffer.pops.len() > 1 && buffer.remove_last_if(&mut is_removed) {
                self.key_counts.subtract(key, origin);
            } else {
                self.remove_from(origin..=origin, &mut is_removed);
            }
        }
    }

    /// Like [`UnconfirmedPops::remove_key`], and returns the pops.
    #[inline]
    pub(super) fn take_key(&mut self, db: u8, key: &[u8]) -> Vec<OwnedPop> {
        let mut taken = Vec::new();
        self.remove_key(db, key, |pop| {
            taken.push((pop.info, pop.key.to_vec(), pop.elements.to_vec()))
        });
        taken
    }

    /// Hands the pops of a key to the shard that owns it.
    pub fn move_key_to(&mut self, owner: &mut UnconfirmedPops, db: u8, key: &[u8]) {
        owner.push_all(self.take_key(db, key));
    }

    /// Drops the pops whose ids are in `ranges`, which are sorted. O(pops of the cores that chose those ids).
    pub fn confirm(&mut self, ranges: &[RangeInclusive<u64>]) {
        for ranges in ranges.chunk_by(|one, next| origin_of(*one.end()) == origin_of(*next.start()))
        {
            let origins =
                origin_of(*ranges[0].start())..=origin_of(*ranges[ranges.len() - 1].end());
            self.remove_from(origins, |pop| {
                let index = ranges.partition_point(|range| *range.end() < pop.info.id);
                let range = ranges.get(index);
                range.is_some_and(|range| range.contains(&pop.info.id))
            });
        }
    }

    /// Drops the pops for which `is_removed` returns true. O(pops).
    pub fn remove(&mut self, is_removed: impl FnMut(PopRecord<'_>) -> bool) {
        self.remove_from(0..=u64::MAX, is_removed);
    }

    /// Drops the pops of keys that now belong to another Raft group, which has its own copy of them.
    pub fn retain_slots(&mut self, slots: &SlotSet) {
        self.remove(|pop| !slots.contains(slot_of(pop.key)));
    }

    pub(super) fn swap_databases(&mut self, a: u8, b: u8) {
        for pop in self.by_origin.values_mut().flat_map(|one| &mut one.pops) {
            pop.info.db = match pop.info.db {
                db if db == a => b,
                db if db == b => a,
                db => db,
            };
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = PopRecord<'_>> {
        self.by_origin.values().flat_map(|buffer| {
            let mut rest = &buffer.bytes[..];
            buffer.pops.iter().map(move |pop| {
                let record = pop.record(rest);
                rest = &rest[pop.bytes()..];
                record
            })
        })
    }

    pub fn cancel(&mut self, pop: CancelledPop) {
        self.cancelled.insert(pop.id, pop.cancelled_ms);
    }

    #[inline]
    pub fn is_cancelled(&self, id: u64) -> bool {
        #[cfg(feature = "sim")]
        if crate::rt::sim::has_bug(crate::rt::sim::Bug::RunCancelledPops) {
            return false;
        }
        self.cancelled.contains_key(&id)
    }

    /// The time of the oldest cancellation. O(cancellations).
    pub fn oldest_cancellation_ms(&self) -> Option<u64> {
        self.cancelled.values().copied().min()
    }

    /// Forgets the cancellations from `cutoff_ms` or earlier.
    pub fn expire_cancellations(&mut self, cutoff_ms: u64) {
        self.cancelled.retain(|_, at_ms| *at_ms > cutoff_ms);
    }

    /// Appends all pops to a checkpoint chunk. O(bytes).
    pub fn write_pops(&self, out: &mut Vec<u8>) {
        #[cfg(feature = "sim")]
        if crate::rt::sim::has_bug(crate::rt::sim::Bug::CheckpointOmitsUnconfirmedPops) {
            return;
        }
        for pop in self.iter() {
            chunk::put_unconfirmed_pop(out, pop);
        }
    }

    /// Appends all cancellations to a checkpoint chunk.
    pub fn write_cancellations(&self, out: &mut Vec<u8>) {
        for (&id, &cancelled_ms) in &self.cancelled {
            chunk::put_cancelled_pop(out, CancelledPop { id, cancelled_ms });
        }
    }

    fn remove_from(
        &mut self,
        origins: RangeInclusive<u64>,
        mut is_removed: impl FnMut(PopRecord<'_>) -> bool,
    ) {
        let emptied = self.by_origin.extract_if(origins, |origin, buffer| {
            buffer.remove(&mut |pop| {
                let is_removed = is_removed(pop);
                if is_removed {
                    self.key_counts.subtract(pop.key, *origin);
                }
                is_removed
            });
            buffer.pops.is_empty()
        });
        emptied.for_each(drop);
    }
}

impl KeyCounts {
    #[inline]
    fn add(&mut self, key: &[u8], origin: u64) {
        *self.0.entry((xxh3_64(key), origin)).or_default() += 1;
    }

    #[inline]
    fn subtract(&mut self, key: &[u8], origin: u64) {
        match self.0.entry((xxh3_64(key), origin)) {
            Entry::Occupied(count) if *count.get() == 1 => drop(count.remove()),
            Entry::Occupied(mut count) => *count.get_mut() -= 1,
            Entry::Vacant(_) => unreachable!("every pop is counted"),
        }
    }

    /// Each origin that may have pops of `key`, with an upper bound on their number.
    fn origins_of(&self, key: &[u8]) -> impl Iterator<Item = (u64, usize)> {
        let hash = xxh3_64(key);
        let counts = self.0.range((hash, 0)..=(hash, u64::MAX));
        counts.map(|((_, origin), count)| (*origin, *count))
    }
}

impl PopBuffer {
    fn remove_last_if(&mut self, is_removed: &mut impl FnMut(PopRecord<'_>) -> bool) -> bool {
        let PopBuffer { pops, bytes, .. } = self;
        let last = pops.pop_if(|pop| is_removed(pop.record(&bytes[bytes.len() - pop.bytes()..])));
        last.inspect(|pop| bytes.truncate(bytes.len() - pop.bytes()))
            .is_some()
    }

    fn remove(&mut self, is_removed: &mut impl FnMut(PopRecord<'_>) -> bool) {
        let PopBuffer { pops, bytes, .. } = self;
        // The pops in `kept` are adjacent, and move to `write_offset` in one copy.
        let (mut kept, mut write_offset) = (0..0, 0);
        pops.retain(|pop| {
            let end = kept.end + pop.bytes();
            if !is_removed(pop.record(&bytes[kept.end..])) {
                kept.end = end;
                return true;
            }
            if !kept.is_empty() {
                bytes.copy_within(kept.clone(), write_offset);
                write_offset += kept.len();
            }
            kept = end..end;
            false
        });
        bytes.drain(write_offset..kept.start);
        // Keep the capacity that was just in use, but not that of a large pop before it.
        bytes.shrink_to(2 * kept.end.min(bytes.len() + POP_BUFFER_SPARE_BYTES_MAX));
        self.exempt_from_maxmemory();
    }

    fn exempt_from_maxmemory(&mut self) {
        let pops_bytes = self.pops.capacity() * size_of::<StoredPop>();
        let sizes = [pops_bytes, self.bytes.capacity()].map(round_up_to_size_class);
        self.exempt.set(sizes.iter().sum::<usize>() as u64);
    }
}

impl StoredPop {
    fn bytes(&self) -> usize {
        self.key_bytes + self.element_bytes
    }

    /// `bytes` starts with this pop's key.
    #[inline]
    fn record<'b>(&self, bytes: &'b [u8]) -> PopRecord<'b> {
        let (key, elements) = bytes[..self.bytes()].split_at(self.key_bytes);
        PopRecord {
            info: self.info,
            key,
            elements,
        }
    }
}

fn origin_of(id: u64) -> u64 {
    id >> POP_SEQUENCE_BITS
}

#[cfg(test)]
mod tests {
    use super::super::Keyspace;
    use super::*;
    use crate::data::value::chunk::PopSource;

    const SECOND_ORIGIN: u64 = 1 << POP_SEQUENCE_BITS;

    /// Each pop's key and elements are its id, as text.
    fn pops_with(ids: &[u64]) -> UnconfirmedPops {
        let mut pops = UnconfirmedPops::new();
        for &id in ids {
            let info = PopInfo {
                id,
                version: id + 1,
                popped_ms: id + 2,
                expires_at_ms: id % 2 * 99,
                db: 2,
                source: PopSource::ListTail,
                is_redelivered: id % 2 == 0,
            };
            let text = id.to_string();
            pops.push(info, text.as_bytes(), |out| out.extend(text.bytes()));
        }
        pops
    }

    #[test]
    fn confirmation_removes_exactly_the_pops_in_its_ranges() {
        let (last, far) = (SECOND_ORIGIN - 1, 7 * SECOND_ORIGIN);
        let mut pops = pops_with(&[500, 1, 2, 30, 4, last, last + 1, last + 2, far, far + 1]);
        pops.confirm(&[2..=4, 500..=500, last..=last + 1, far + 1..=far + 9]);
        assert_eq!(pops, pops_with(&[1, 30, last + 2, far]));
        pops.confirm(std::slice::from_ref(&(0..=far)));
        assert_eq!(pops, UnconfirmedPops::new());
    }

    #[test]
    fn the_pops_of_a_key_are_removed_from_every_origin() {
        let mut pops = pops_with(&[1, 2, 3, SECOND_ORIGIN]);
        let other_origin = PopInfo {
            id: SECOND_ORIGIN + 1,
            ..pops.iter().next().unwrap().info
        };
        pops.push(other_origin, b"2", |out| out.push(0));
        assert_eq!(pops.take_key(0, b"2"), []);
        assert_eq!(pops.take_key(2, b"2").len(), 2);
        assert!(!pops.may_have_key(b"2"));
        assert_eq!(pops, pops_with(&[1, 3, SECOND_ORIGIN]));
    }

    #[test]
    fn memory_of_a_large_pop_is_released_while_others_remain() {
        let mut pops = pops_with(&[1]);
        let info = PopInfo {
            id: 2,
            ..pops.iter().next().unwrap().info
        };
        pops.push(info, b"key", |out| out.resize(8 << 20, 0));
        pops.confirm(std::slice::from_ref(&(2..=2)));
        assert!(pops.by_origin[&0].bytes.capacity() < 1 << 20);
    }

    #[test]
    fn pops_and_cancellations_survive_a_checkpoint() {
        let (mut bytes, mut loaded) = (Vec::new(), Keyspace::new(0));
        let mut pops = pops_with(&[1, 22, SECOND_ORIGIN]);
        for (id, cancelled_ms) in [(5, 20), (6, 10)] {
            pops.cancel(CancelledPop { id, cancelled_ms });
        }
        chunk::start_chunk(&mut bytes);
        pops.write_pops(&mut bytes);
        pops.write_cancellations(&mut bytes);
        loaded.install_chunk(&bytes).unwrap();
        assert_eq!(loaded.unconfirmed_pops, pops);
        pops.expire_cancellations(10);
        assert!(pops.is_cancelled(5) && !pops.is_cancelled(6));
    }
}
