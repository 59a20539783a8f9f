//! Active defragmentation: moves entries out of sparsely used allocator pages, so that the allocator can release them.
//!
//! Replacing values with ones of another size leaves holes in the pages of the old size class, which other sizes cannot
//! reuse. A compaction *pass* visits all entries of all databases, a few hash table segments at a time. It does not
//! change the keyspace's content.

use crate::base::limits::DATABASES;

use super::Keyspace;

/// A pass that moves at most one in this many entries is followed by a pause of [`COMPACTION_PAUSE_MS`].
const VISITED_PER_MOVED_ENTRY_MAX: usize = 64;

/// The pause after a pass that moved almost nothing.
const COMPACTION_PAUSE_MS: u64 = 10_000;

/// The progress of the current pass.
#[derive(Debug, Default)]
pub struct CompactionProgress {
    db: usize,
    /// The next hash table segment to visit in database `db`.
    segment: usize,
    /// The entries visited, and those moved, in the current pass through all databases.
    visited_entries: usize,
    moved_entries: usize,
    paused_until_ms: u64,
}

impl Keyspace {
    /// Visits the next `segments` table segments and reallocates the entries for whose address `is_sparse` returns
    /// true. Runs at most once per millisecond, and pauses after a pass that moved almost nothing.
    pub fn compact(
        &mut self,
        compaction: &mut CompactionProgress,
        now_ms: u64,
        mut segments: usize,
        is_sparse: impl Fn(*const u8) -> bool,
    ) {
        if now_ms < compaction.paused_until_ms {
            return;
        }
        compaction.paused_until_ms = now_ms + 1;
        while compaction.db < DATABASES {
            let database = self.db_mut(compaction.db);
            let (mut visited, mut moved, mut grown) = (0, 0, 0);
            let exists = database
                .table
                .for_each_in_segment(compaction.segment, |mut slot| {
                    visited += 1;
                    let before = slot.view().address();
                    grown += slot.modify(|entry| entry.defrag(&is_sparse));
                    moved += usize::from(slot.view().address() != before);
                });
            database.add_heap_bytes(grown);
            compaction.visited_entries += visited;
            compaction.moved_entries += moved;
            if exists {
                compaction.segment += 1;
                segments -= 1;
                if segments == 0 {
                    return;
                }
                continue;
            }
            (compaction.db, compaction.segment) = (compaction.db + 1, 0);
        }
        let is_worth_it =
            compaction.moved_entries > compaction.visited_entries / VISITED_PER_MOVED_ENTRY_MAX;
        let pause_ms = if is_worth_it { 1 } else { COMPACTION_PAUSE_MS };
        *compaction = CompactionProgress {
            paused_until_ms: now_ms + pause_ms,
            ..CompactionProgress::default()
        };
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::data::value::{EncodingLimits, Hash, List, Text, Value, ValueVariant};

    fn populated_keyspace() -> Keyspace {
        let mut keyspace = Keyspace::new(3);
        for number in 0..5000u64 {
            let text = number.to_string().repeat(1 + number as usize % 7 * 100);
            let value = match number % 5 {
                0 => {
                    let mut list = List::default();
                    (0..number % 300).for_each(|_| list.push_back(text.as_bytes()));
                    list.push_back(b"last");
                    list.into_value()
                }
                1 => {
                    let mut hash = Hash::default();
                    hash.insert(b"field", text.as_bytes(), &EncodingLimits::default());
                    hash.into_value()
                }
                _ => Value::String(Text::from_bytes_detect_int(text.as_bytes())),
            };
            let database = keyspace.db_mut(number as usize % 3);
            let expiry = [0, u64::MAX >> 1][number as usize % 2];
            database.set(format!("key {number}").as_bytes(), value, expiry, number);
        }
        keyspace
    }

    #[test]
    fn compaction_preserves_the_content() {
        let mut keyspace = populated_keyspace();
        let before = keyspace.digest();
        let (checks, mut compaction) = (Cell::new(0), CompactionProgress::default());
        for round in 0..100 {
            keyspace.compact(&mut compaction, round as u64, 2, |address| {
                checks.set(checks.get() + 1);
                (address as usize >> 4) % 3 == round % 3
            });
            keyspace.check_memory_accounting();
        }
        assert!(checks.get() > 20_000 && keyspace.digest() == before);
    }

    #[test]
    fn compaction_pauses_after_a_pass_that_moves_nothing() {
        let mut keyspace = populated_keyspace();
        let (checks, mut compaction) = (Cell::new(0), CompactionProgress::default());
        let mut run = |now_ms| {
            checks.set(0);
            keyspace.compact(&mut compaction, now_ms, 100, |_| {
                checks.set(checks.get() + 1);
                false
            });
            checks.get()
        };
        assert!((5000..20_000).contains(&run(1)));
        assert_eq!(run(COMPACTION_PAUSE_MS), 0);
        assert!(run(COMPACTION_PAUSE_MS + 1) >= 5000);
    }
}
