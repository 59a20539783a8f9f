//! Active defragmentation: moves entries out of sparsely used allocator pages, so that the allocator can release them.
//!
//! Replacing values with ones of another size leaves holes in the pages of the old size class, which other sizes cannot
//! reuse. A compaction *pass* visits all entries of all databases, in short *slices*. These are measured in time,
//! because an entry of a large table costs several times as much as one that is in the CPU's cache. A pass does not
//! change the keyspace's content.

use std::time::{Duration, Instant};

use crate::base::limits::DATABASES;

use super::Keyspace;
use super::table::BucketPosition;

/// A pass that moves at most one in this many entries is followed by a pause of [`COMPACTION_PAUSE`].
const VISITED_PER_MOVED_ENTRY_MAX: usize = 64;

/// The pause after a pass that moved almost nothing.
const COMPACTION_PAUSE: Duration = Duration::from_secs(10);

/// Other work gets this many times as long as compaction does.
const OTHER_WORK_FACTOR: u32 = 3;

/// No slice starts before it may take this long.
const SLICE_MIN: Duration = Duration::from_micros(20);

/// The number of buckets that a slice visits between two clock reads.
const BUCKETS_PER_STEP: usize = 8;

/// The progress of the current pass.
#[derive(Debug, Default)]
pub struct CompactionProgress {
    db: usize,
    /// The next bucket to visit in database `db`.
    position: BucketPosition,
    /// The entries visited, and those moved, in the current pass through all databases.
    visited_entries: usize,
    moved_entries: usize,
    /// The time from which the next slice's budget accrues. `None` before the first slice.
    budget_start: Option<Instant>,
}

impl Keyspace {
    /// Reallocates the next entries for whose address `is_sparse` returns true, for up to `slice_max` by the clock
    /// `now`. All calls together take at most a quarter of the time, and pause after a pass that moved almost nothing.
    pub fn compact(
        &mut self,
        compaction: &mut CompactionProgress,
        slice_max: Duration,
        now: impl Fn() -> Instant,
        is_sparse: impl Fn(*const u8) -> bool,
    ) {
        let started = now();
        let budget = compaction.budget_start.map_or(slice_max, |start| {
            (started.saturating_duration_since(start) / OTHER_WORK_FACTOR).min(slice_max)
        });
        if budget < SLICE_MIN {
            return;
        }
        let mut ended = started;
        while ended - started < budget && compaction.db < DATABASES {
            self.compact_next_buckets(compaction, &is_sparse);
            ended = now();
        }
        // A step with large values may exceed the budget.
        let mut pause = (ended - started).saturating_sub(budget) * OTHER_WORK_FACTOR;
        if compaction.db == DATABASES {
            let pass = std::mem::take(compaction);
            if pass.moved_entries <= pass.visited_entries / VISITED_PER_MOVED_ENTRY_MAX {
                pause += COMPACTION_PAUSE;
            }
        }
        compaction.budget_start = Some(ended + pause);
    }

    fn compact_next_buckets(
        &mut self,
        compaction: &mut CompactionProgress,
        is_sparse: impl Fn(*const u8) -> bool,
    ) {
        let database = self.db_mut(compaction.db);
        let (table, mut grown) = (&mut database.table, 0);
        let next = table.for_each_in_buckets(compaction.position, BUCKETS_PER_STEP, |mut slot| {
            compaction.visited_entries += 1;
            let before = slot.view().address();
            grown += slot.modify(|entry| entry.defrag(&is_sparse));
            compaction.moved_entries += usize::from(slot.view().address() != before);
        });
        database.add_heap_bytes(grown);
        compaction.db += usize::from(next.is_none());
        compaction.position = next.unwrap_or_default();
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

    /// Compaction by a simulated clock, which advances by `check_cost` whenever an address is checked.
    struct Compactor {
        keyspace: Keyspace,
        progress: CompactionProgress,
        now: Cell<Instant>,
        check_cost: Duration,
    }

    impl Compactor {
        fn new(check_cost: Duration) -> Compactor {
            Compactor {
                keyspace: populated_keyspace(),
                progress: CompactionProgress::default(),
                now: Cell::new(Instant::now()),
                check_cost,
            }
        }

        /// Lets `delay` pass, offers a slice of up to `slice_max`, and returns the number of checked addresses.
        fn run(
            &mut self,
            delay: Duration,
            slice_max: Duration,
            is_sparse: fn(usize) -> bool,
        ) -> u32 {
            self.now.update(|now| now + delay);
            let checks = Cell::new(0);
            let check = |address: *const u8| {
                checks.update(|checks| checks + 1);
                self.now.update(|now| now + self.check_cost);
                is_sparse(address as usize)
            };
            self.keyspace
                .compact(&mut self.progress, slice_max, || self.now.get(), check);
            checks.get()
        }
    }

    const MICROSECOND: Duration = Duration::from_micros(1);
    const MILLISECOND: Duration = Duration::from_millis(1);

    #[test]
    fn compaction_preserves_the_content() {
        let mut compactor = Compactor::new(MICROSECOND);
        let (before, mut checks) = (compactor.keyspace.digest(), 0);
        for _ in 0..100 {
            checks += compactor.run(3 * MILLISECOND, MILLISECOND, |at| (at >> 4) % 3 == 0);
            compactor.keyspace.check_memory_accounting();
        }
        assert!(checks > 20_000 && compactor.keyspace.digest() == before);
    }

    #[test]
    fn compaction_pauses_after_a_pass_that_moves_nothing() {
        let mut compactor = Compactor::new(Duration::ZERO);
        let mut run = |delay| compactor.run(delay, MILLISECOND, |_| false);
        assert!((5000..20_000).contains(&run(Duration::ZERO)));
        assert_eq!(run(COMPACTION_PAUSE), 0);
        assert!(run(MILLISECOND) >= 5000);
    }

    #[test]
    fn slices_together_visit_every_entry_once() {
        let whole = Compactor::new(Duration::ZERO).run(Duration::ZERO, MILLISECOND, |_| false);
        let mut compactor = Compactor::new(MICROSECOND);
        let slices = (0..1000).map(|_| compactor.run(MILLISECOND, SLICE_MIN, |_| false));
        let slices: Vec<u32> = slices.collect();
        assert_eq!(slices.iter().sum::<u32>(), whole);
        assert!(slices.iter().all(|checks| *checks < 200), "{slices:?}");
    }

    #[test]
    fn compaction_takes_a_quarter_of_the_time_whatever_an_entry_costs() {
        for check_cost in [MICROSECOND / 10, MICROSECOND, 20 * MICROSECOND] {
            let (mut compactor, request) = (Compactor::new(check_cost), 30 * MICROSECOND);
            let slices = (0..5000).map(|_| compactor.run(request, 200 * MICROSECOND, |_| true));
            let spent = check_cost * slices.sum::<u32>();
            let share = spent.div_duration_f64(spent + request * 5000);
            assert!((0.2..0.26).contains(&share), "{check_cost:?}: {share}");
        }
    }
}
