//! The members of a large set, hash or sorted set, in an order determined only by the operations applied.
//!
//! Each member is one allocation (`record`). A sequence of pointers holds their order, and a hash index of 4-byte
//! positions finds them by name. Both grow and shrink incrementally, at any size.

mod index;
mod record;
mod sequence;

use std::hash::{BuildHasher, Hasher};
use std::ops::Range;
use std::sync::LazyLock;

use index::{Index, IndexSlot};
pub(super) use record::{Record, Shared};
use sequence::Sequence;

/// Byte strings, with a value each if `PAIRS`. Their order is the order of insertion, except that a
/// removal puts the last member into the gap. Equal histories give equal orders; look-up, insertion and
/// removal are O(1), and so is reaching a member by its index.
#[derive(Debug, Clone)]
pub(super) struct Members<const PAIRS: bool> {
    records: Sequence<Record<PAIRS>>,
    index: Index,
    /// The bytes allocated for the records.
    record_bytes: usize,
}

impl<const PAIRS: bool> Members<PAIRS> {
    pub(super) fn new() -> Self {
        Members {
            records: Sequence::new(),
            index: Index::default(),
            record_bytes: 0,
        }
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.records.len()
    }

    #[inline]
    fn find(&self, hash: u64, name: &[u8]) -> Option<IndexSlot> {
        let is_wanted = |number| {
            let record = self.records.get(number as usize);
            record.is_some_and(|record| record.name() == name)
        };
        self.index.find(hash, is_wanted)
    }

    #[inline]
    pub(super) fn get(&self, name: &[u8]) -> Option<&Record<PAIRS>> {
        let found = self.find(hash(name), name)?;
        self.records.get(found.number as usize)
    }

    /// Returns the member `name`, appended with `value` if absent, and whether it is new. The caller must not change
    /// the value's length.
    #[inline]
    pub(super) fn get_or_push(&mut self, name: &[u8], value: &[u8]) -> (&mut Record<PAIRS>, bool) {
        let hash = hash(name);
        let found = self.find(hash, name);
        if found.is_none() {
            self.put(hash, Record::new(name, value));
        }
        let last = self.records.len() - 1;
        let number = found.map_or(last, |found| found.number as usize);
        (&mut self.records[number], found.is_none())
    }

    /// Sets the value of `name`, appending it if absent. Returns whether it is new.
    pub(super) fn insert(&mut self, name: &[u8], value: &[u8]) -> bool {
        let hash = hash(name);
        let found = self.find(hash, name);
        let Some(record) = found.and_then(|at| self.records.get_mut(at.number as usize)) else {
            self.put(hash, Record::new(name, value));
            return true;
        };
        self.record_bytes -= record.heap_bytes();
        record.set_value(value);
        self.record_bytes += record.heap_bytes();
        false
    }

    fn put(&mut self, hash: u64, record: Record<PAIRS>) {
        self.record_bytes += record.heap_bytes();
        let number = self.records.len() as u32;
        self.records.push(record);
        let (records, count) = (&self.records, self.records.len());
        self.index
            .insert(hash, number, count, |number| hash_of(records, number));
        self.prefetch_rehash();
    }

    /// Removes a member; the last one takes its index.
    pub(super) fn remove(&mut self, name: &[u8]) -> Option<Record<PAIRS>> {
        self.remove_with(name, |_| ())
    }

    /// Like `remove`, but first passes the member to `inspect`.
    #[inline]
    pub(super) fn remove_with(
        &mut self,
        name: &[u8],
        inspect: impl FnOnce(&Record<PAIRS>),
    ) -> Option<Record<PAIRS>> {
        self.prefetch_last();
        let hash = hash(name);
        let found = self.find(hash, name)?;
        inspect(self.records.get(found.number as usize)?);
        self.take(hash, found)
    }

    /// Takes the member at `index` out; the last one takes its index.
    pub(super) fn remove_at(&mut self, index: usize) -> Option<Record<PAIRS>> {
        self.prefetch_last();
        let hash = hash(self.records.get(index)?.name());
        let found = self.index.find(hash, |number| number as usize == index)?;
        self.take(hash, found)
    }

    fn take(&mut self, hash: u64, found: IndexSlot) -> Option<Record<PAIRS>> {
        let last = self.records.len() as u32 - 1;
        let last_hash = hash_of(&self.records, last);
        self.index.prefetch(last_hash);
        self.index.remove(hash, found);
        let record = self.records.swap_remove(found.number as usize)?;
        self.record_bytes -= record.heap_bytes();
        if found.number != last {
            self.index.renumber(last_hash, last, found.number);
        }
        let (records, count) = (&self.records, self.records.len());
        self.index.shrink(count, |number| hash_of(records, number));
        self.prefetch_rehash();
        Some(record)
    }

    /// Prefetches the last member, which a removal moves.
    #[inline]
    fn prefetch_last(&self) {
        let last = self.records.len().wrapping_sub(1);
        self.records
            .get(last)
            .into_iter()
            .for_each(Record::prefetch);
    }

    /// Prefetches the records that the next rehash step reads.
    #[inline]
    fn prefetch_rehash(&self) {
        let numbers = self.index.next_to_rehash();
        let records = numbers.filter_map(|number| self.records.get(number as usize));
        records.for_each(Record::prefetch);
    }

    /// The member at `index`.
    #[inline]
    pub(super) fn at(&self, index: usize) -> Option<&Record<PAIRS>> {
        self.records.get(index)
    }

    /// All members, in order.
    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = &Record<PAIRS>> + Clone {
        self.records.iter()
    }

    /// The total bytes allocated. O(1).
    pub(super) fn heap_bytes(&self) -> usize {
        self.records.heap_bytes() + self.index.heap_bytes() + self.record_bytes
    }
}

#[inline]
fn hash_of<const PAIRS: bool>(records: &Sequence<Record<PAIRS>>, number: u32) -> u64 {
    let record = records.get(number as usize);
    record.map_or(0, |record| hash(record.name()))
}

/// Which indexes one call of a scan visits, and the cursor for the next call.
///
/// A cursor is the number of indexes not visited yet; 0 begins and ends a scan. The scan goes from
/// the last index down to the first, because a removal moves the last member into the gap: a
/// member that was not visited (its index is below the cursor) can only move to a lower index, so
/// it stays below the cursor and will be visited. One that was visited may move below the cursor
/// and be seen twice, which SCAN allows. New members come last, above the cursor.
pub(super) fn scan_step(len: usize, cursor: u64, count: usize) -> (u64, Range<usize>) {
    let left = if cursor == 0 {
        len
    } else {
        usize::try_from(cursor).unwrap_or(usize::MAX).min(len)
    };
    let next = left.saturating_sub(count.max(1));
    (next as u64, next..left)
}

/// Hashes a name. No order depends on the hash, so each process uses a random seed to resist hash flooding.
#[inline]
pub(super) fn hash(name: &[u8]) -> u64 {
    static STATE: LazyLock<foldhash::fast::RandomState> = LazyLock::new(Default::default);
    let mut hasher = STATE.build_hasher();
    hasher.write(name);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scan_reaches_every_member_that_stays() {
        let mut draw = 7u64;
        let mut below = |bound: usize| {
            draw = draw.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (draw >> 33) as usize % bound
        };
        for round in 0..200 {
            let mut members = Members::<false>::new();
            for number in 0..40 + round {
                members.insert(format!("m{number}").as_bytes(), b"");
            }
            let stays: Vec<String> = (0..40 + round)
                .step_by(3)
                .map(|n| format!("m{n}"))
                .collect();
            let mut seen = std::collections::HashSet::new();
            let mut cursor = 0;
            loop {
                let (next, indexes) = scan_step(members.len(), cursor, 1 + below(9));
                for index in indexes {
                    seen.insert(members.at(index).unwrap().name().to_vec());
                }
                cursor = next;
                if cursor == 0 {
                    break;
                }
                for _ in 0..below(8) {
                    let number = below(40 + round);
                    if number % 3 != 0 {
                        members.remove(format!("m{number}").as_bytes());
                    }
                }
                for _ in 0..below(4) {
                    members.insert(format!("new{}", below(1000)).as_bytes(), b"");
                }
            }
            for name in &stays {
                assert!(
                    seen.contains(name.as_bytes()),
                    "round {round}: {name} missed"
                );
            }
        }
    }
}
