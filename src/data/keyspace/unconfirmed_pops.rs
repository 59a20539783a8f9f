//! The pops whose delivery to a client is not confirmed yet. `command/pops.rs` has the protocol.
//!
//! They are replicated state like the keys: they go into checkpoints, and to a new Raft group. No client's command sees
//! them; a flush drops them, and `SWAPDB` moves them. They do not count towards `maxmemory`, so that a pop frees memory
//! for the next write. A pop stays on the shard that ran it, which need not own its key, so the commands that settle
//! pops visit every shard.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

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
    /// The ids of pops that must not run, each with the time of its cancellation. Every shard has all of them.
    cancelled: BTreeMap<u64, u64>,
}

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
            cancelled: BTreeMap::new(),
        }
    }

    /// Adds a pop, whose elements `write_elements` appends.
    #[inline]
    pub fn push(&mut self, info: PopInfo, key: &[u8], write_elements: impl FnOnce(&mut Vec<u8>)) {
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
        let emptied = self.by_origin.extract_if(origins, |_, buffer| {
            buffer.remove(&mut is_removed);
            buffer.pops.is_empty()
        });
        emptied.for_each(drop);
    }
}

impl PopBuffer {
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
