//! Active defragmentation: moves entries out of sparsely used allocator pages, so that the allocator can release them.
//!
//! Replacing values with ones of another size leaves holes in the pages of the old size class, which other sizes cannot
//! reuse. A compaction *pass* visits all entries of all databases, in short *slices*. These are measured in time,
//! because an entry of a large table costs several times as much as one that is in the CPU's cache. A pass does not
//! change the keyspace's content.
//!
//! A pass also moves the blocks of the structures that grow with the keys. They fill the holes that evicted values of
//! their size leave, and one block keeps a whole page resident.

use std::time::{Duration, Instant};

use crate::base::limits::{DATABASES, DEFRAG_STEP_BYTES};
use crate::data::value::Relocator;

use super::Keyspace;
use super::database::Database;
use super::table::{BucketPosition, OccupiedSlot};

/// A pass that moves at most one in this many allocations is followed by a pause of [`COMPACTION_PAUSE`].
const CHECKS_PER_MOVE_MAX: u64 = 64;

/// Each this many bytes that are moved count as another allocation, so that a few large values among many small ones
/// are worth a pass.
const BYTES_PER_MOVE: usize = 1024;

/// The pause after a pass that moved almost nothing.
const COMPACTION_PAUSE: Duration = Duration::from_secs(10);

/// A shortened pause lasts this many times as long as its pass took.
const SHORT_PAUSE_FACTOR: u32 = 16;

/// No slice starts before it may take this long.
const SLICE_MIN: Duration = Duration::from_micros(20);

/// The number of buckets that a slice visits between two clock reads.
const BUCKETS_PER_STEP: usize = 8;

/// After this many members, a step over buckets leaves their other collections to steps of their own.
const MEMBER_CHECKS_PER_STEP: u64 = 8;

/// How much time compaction may take.
#[derive(Debug, Clone, Copy)]
pub struct CompactionPace {
    pub slice_max: Duration,
    /// The share of the time, from 1 to 99.
    pub percent: u32,
    /// A pass that moves fewer bytes is followed by a pause.
    pub moved_bytes_min: usize,
}

/// The state of compaction between slices.
#[derive(Debug, Default)]
pub struct CompactionProgress {
    pass: Pass,
    /// The time from which the next slice's budget accrues. `None` before the first slice.
    budget_start: Option<Instant>,
    /// During a pause: when it would end if it were shortened.
    short_pause_end: Option<Instant>,
    pub stats: CompactionStats,
}

/// Totals for `INFO`. A hit is an allocation or key that was moved, and a miss is one that was checked and left.
#[derive(Debug, Default, Clone, Copy)]
pub struct CompactionStats {
    pub hits: u64,
    pub misses: u64,
    pub key_hits: u64,
    pub key_misses: u64,
    pub time: Duration,
}

/// The part of a database that a pass visits next, with its cursor.
#[derive(Debug, Clone, Copy)]
enum Stage {
    Table(usize),
    DirtyKeys(usize),
    ExpiryIndex((u64, usize)),
    Entries(BucketPosition),
}

impl Default for Stage {
    fn default() -> Stage {
        Stage::Table(0)
    }
}

#[derive(Debug, Default)]
struct Pass {
    db: usize,
    stage: Stage,
    /// The unfinished values of the buckets that were visited last, each with its cursor.
    large_values: Vec<(Box<[u8]>, usize)>,
    hits: u64,
    misses: u64,
    moved_bytes: usize,
    time: Duration,
    /// It began before [`CompactionProgress::resume`], so moving little is no reason to pause.
    is_outdated: bool,
}

impl CompactionProgress {
    /// Whether a pass has begun and not ended.
    pub fn is_in_pass(&self) -> bool {
        self.pass.hits + self.pass.misses > 0
    }

    /// Ends the pause after a pass that moved almost nothing.
    pub fn resume(&mut self) {
        (self.budget_start, self.short_pause_end) = (None, None);
        self.pass.is_outdated = self.is_in_pass();
    }

    /// Ends that pause as early as it can without letting futile passes take much of the time.
    pub fn shorten_pause(&mut self) {
        self.budget_start = self.short_pause_end.or(self.budget_start);
    }

    pub fn is_paused(&self) -> bool {
        self.short_pause_end.is_some()
    }
}

impl Keyspace {
    /// Reallocates the next entries and members for whose address `is_sparse` returns true, for one slice by the clock
    /// `now`. All calls together keep to `pace`, and pause after a pass that moved almost nothing.
    pub fn compact(
        &mut self,
        compaction: &mut CompactionProgress,
        pace: CompactionPace,
        now: impl Fn() -> Instant,
        is_sparse: impl Fn(*const u8) -> bool,
    ) {
        let (started, other_percent) = (now(), 100 - pace.percent);
        let budget = compaction.budget_start.map_or(pace.slice_max, |start| {
            let other_work = started.saturating_duration_since(start);
            (other_work * pace.percent / other_percent).min(pace.slice_max)
        });
        if budget < SLICE_MIN {
            return;
        }
        let CompactionProgress { pass, stats, .. } = compaction;
        let (mut ended, mut relocator) = (started, Relocator::new(&is_sparse));
        while ended - started < budget && pass.db < DATABASES {
            self.compact_step(pass, stats, &mut relocator);
            ended = now();
        }
        stats.time += ended - started;
        stats.hits += relocator.hits;
        stats.misses += relocator.misses;
        pass.hits += relocator.hits;
        pass.misses += relocator.misses;
        pass.moved_bytes += relocator.moved_bytes;
        // A step with large allocations may exceed the budget.
        let mut pause = (ended - started).saturating_sub(budget) * other_percent / pace.percent;
        pass.time += ended - started;
        compaction.short_pause_end = None;
        if pass.db == DATABASES {
            let pass = std::mem::take(pass);
            let moves = pass.hits + (pass.moved_bytes / BYTES_PER_MOVE) as u64;
            let has_moved_little = moves <= (pass.hits + pass.misses) / CHECKS_PER_MOVE_MAX
                || pass.moved_bytes < pace.moved_bytes_min;
            if has_moved_little && !pass.is_outdated {
                pause += COMPACTION_PAUSE;
                compaction.short_pause_end =
                    Some(ended + pause.min(pass.time * SHORT_PAUSE_FACTOR));
            }
        }
        compaction.budget_start = Some(ended + pause);
    }

    fn compact_step(
        &mut self,
        pass: &mut Pass,
        stats: &mut CompactionStats,
        relocator: &mut Relocator<'_>,
    ) {
        let database = self.db_mut(pass.db);
        pass.stage = match pass.stage {
            Stage::Table(cursor) => {
                let next = database.table.defrag(cursor, relocator);
                next.map_or(Stage::DirtyKeys(0), Stage::Table)
            }
            Stage::DirtyKeys(cursor) => {
                let next = database.dirty_keys.defrag(cursor, relocator);
                next.map_or(Stage::ExpiryIndex((0, 0)), Stage::DirtyKeys)
            }
            Stage::ExpiryIndex(cursor) => {
                let next = database.expiry_index.defrag(cursor, relocator);
                next.map_or(Stage::Entries(Default::default()), Stage::ExpiryIndex)
            }
            Stage::Entries(from) => {
                let next = database.compact_entries(from, &mut pass.large_values, stats, relocator);
                pass.db += usize::from(next.is_none());
                next.map_or(Stage::default(), Stage::Entries)
            }
        };
    }
}

impl Database {
    /// Continues one of `large_values`, or else visits the buckets at `from`. Returns the position of the next step.
    fn compact_entries(
        &mut self,
        from: BucketPosition,
        large_values: &mut Vec<(Box<[u8]>, usize)>,
        stats: &mut CompactionStats,
        relocator: &mut Relocator<'_>,
    ) -> Option<BucketPosition> {
        let (table, mut grown) = (&mut self.table, 0);
        let moved_bytes_max = relocator.moved_bytes + DEFRAG_STEP_BYTES;
        let mut defrag = |slot: &mut OccupiedSlot<'_>, cursor, relocator: &mut Relocator<'_>| {
            let (hits_before, checks_before) = (relocator.hits, relocator.hits + relocator.misses);
            let (delta_bytes, next_cursor) = slot.modify(|entry| entry.defrag(cursor, relocator));
            grown += delta_bytes;
            let checks = relocator.hits + relocator.misses - checks_before;
            (next_cursor, relocator.hits > hits_before, checks)
        };
        let next = if let Some((key, cursor)) = large_values.pop() {
            let slot = table.slot(table.hash(&key), &key);
            let (next_cursor, has_moved, _) = slot.map_or((None, false, 0), |mut slot| {
                defrag(&mut slot, cursor, relocator)
            });
            stats.key_hits += u64::from(cursor == 0 && has_moved);
            stats.key_misses += u64::from(cursor == 0 && !has_moved);
            large_values.extend(next_cursor.map(|cursor| (key, cursor)));
            Some(from)
        } else {
            let mut member_checks = 0;
            table.for_each_in_buckets(from, BUCKETS_PER_STEP, |mut slot| {
                if relocator.moved_bytes >= moved_bytes_max
                    || member_checks >= MEMBER_CHECKS_PER_STEP && slot.view().string().is_none()
                {
                    return large_values.push((slot.view().key().into(), 0));
                }
                let (next_cursor, has_moved, checks) = defrag(&mut slot, 0, relocator);
                // The entry itself and a packed value take one check each.
                member_checks += checks.saturating_sub(2);
                stats.key_hits += u64::from(has_moved);
                stats.key_misses += u64::from(!has_moved);
                large_values.extend(next_cursor.map(|cursor| (slot.view().key().into(), cursor)));
            })
        };
        self.add_heap_bytes(grown);
        next
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::data::value::{
        EncodingLimits, Hash, List, Set, SortedSet, Stream, StreamId, Text, Value, ValueVariant,
    };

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
            let pace = CompactionPace {
                slice_max,
                percent: 25,
                moved_bytes_min: 0,
            };
            self.keyspace
                .compact(&mut self.progress, pace, || self.now.get(), check);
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

    fn large_values(members: u64) -> [Value; 5] {
        let limits = EncodingLimits::default();
        let (mut hash, mut set, mut sorted) =
            (Hash::default(), Set::default(), SortedSet::default());
        let (mut list, mut stream) = (List::default(), Stream::default());
        for number in 1..=members {
            let name = format!("member {}", number * 7919 % 100_003);
            let (name, long) = (name.as_bytes(), &[b'x'; 4000][..]);
            hash.insert(name, name, &limits);
            set.insert(name, &limits);
            sorted.insert(name, (number % 50) as f64, &limits);
            list.push_back(long);
            stream.append(
                StreamId { ms: number, seq: 0 },
                [(name, long)].into_iter(),
                &limits,
            );
        }
        [
            hash.into_value(),
            set.into_value(),
            sorted.into_value(),
            list.into_value(),
            stream.into_value(),
        ]
    }

    #[test]
    fn every_member_of_a_large_value_is_moved_in_short_slices() {
        const MEMBERS: u64 = 5000;
        for value in large_values(MEMBERS) {
            let mut compactor = Compactor::new(MICROSECOND);
            compactor.keyspace = Keyspace::new(3);
            compactor
                .keyspace
                .db_mut(2)
                .set(b"key", value.clone(), 0, 1);
            let before = compactor.keyspace.digest();
            while compactor.progress.stats.hits == 0 || compactor.progress.is_in_pass() {
                assert!(compactor.run(MILLISECOND, SLICE_MIN, |_| true) < 200);
            }
            let hits = compactor.progress.stats.hits;
            assert!(
                (MEMBERS..2 * MEMBERS).contains(&hits),
                "{}: {hits}",
                value.type_name()
            );
            compactor.keyspace.check_memory_accounting();
            assert_eq!(compactor.keyspace.digest(), before);
            let moved = compactor.keyspace.db(2).peek(b"key", 0).unwrap();
            if let (Value::SortedSet(before), Some(after)) = (&value, moved.read::<SortedSet>()) {
                assert!(
                    after
                        .range(0, after.len())
                        .eq(before.range(0, before.len()))
                );
            }
        }
    }

    /// Runs a pass that moves everything, and returns the bytes that each step has moved.
    fn move_everything(keyspace: &mut Keyspace) -> Vec<usize> {
        let (mut pass, mut steps) = (Pass::default(), Vec::new());
        while pass.db < DATABASES {
            let mut relocator = Relocator::new(&|_| true);
            keyspace.compact_step(&mut pass, &mut CompactionStats::default(), &mut relocator);
            steps.push(relocator.moved_bytes);
        }
        steps
    }

    #[test]
    fn a_pass_moves_every_structure_that_grows_with_the_keys() {
        let [mut moved, mut untouched] = [(); 2].map(|()| {
            let mut keyspace = Keyspace::new(3);
            keyspace.start_snapshot(None, 0);
            keyspace.end_snapshot();
            let database = keyspace.db_mut(1);
            for number in 1..=60_000u64 {
                let value = Value::String(Text::from_bytes(&[b'v'; 100]));
                let (key, expiry) = (format!("key {number}"), 1 << (20 + number % 3));
                database.set(key.as_bytes(), value, expiry, number);
                if number % 4 == 0 {
                    let key = format!("removed {number}");
                    database.record_removal(key.as_bytes());
                }
            }
            keyspace
        });
        let database = moved.db(1);
        let (entry_bytes, all_bytes) = (database.entry_bytes(), database.memory_bytes());
        let smallest = (database.table().allocated_bytes())
            .min(database.expiry_bytes())
            .min(database.dirty_key_bytes());
        assert!(smallest > 500_000, "{smallest}");
        // Without the rounding to size classes that `entry_bytes` includes.
        let (mut entries, mut position) = (Relocator::new(&|_| true), Some(Default::default()));
        while let Some(from) = position {
            let stats = &mut CompactionStats::default();
            position = moved
                .db_mut(1)
                .compact_entries(from, &mut Vec::new(), stats, &mut entries);
        }
        let side_bytes = move_everything(&mut moved).iter().sum::<usize>() - entries.moved_bytes;
        assert!(side_bytes + smallest / 10 > all_bytes - entry_bytes);

        moved.check_memory_accounting();
        let [after, expected] = [&mut moved, &mut untouched].map(|keyspace| {
            assert_eq!(keyspace.start_snapshot(Some(0), 60_000) & 2, 2);
            let mut chunk = Vec::new();
            keyspace.next_snapshot_chunk(1 << 30, &mut chunk);
            let mut budget = usize::MAX;
            let expired = keyspace.db_mut(1).take_expired_keys(1 << 23, &mut budget);
            (chunk, expired.len())
        });
        assert!(after == expected && after.1 == 60_000);
    }

    #[test]
    fn strings_that_share_a_page_are_moved_one_in_a_step() {
        let mut keyspace = Keyspace::new(3);
        for number in 0..50 {
            let value = Value::String(Text::from_bytes(&vec![number; 500_000]));
            keyspace.db_mut(0).set(&[number], value, 0, 1);
        }
        let before = keyspace.digest();
        let steps = move_everything(&mut keyspace);
        assert_eq!(steps.iter().sum::<usize>() / 500_000, 50);
        assert!(steps.iter().all(|bytes| *bytes < 510_000), "{steps:?}");
        assert_eq!(keyspace.digest(), before);
    }

    #[test]
    fn compaction_pauses_after_a_pass_that_moves_nothing() {
        let mut compactor = Compactor::new(Duration::ZERO);
        let mut run = |delay| compactor.run(delay, MILLISECOND, |_| false);
        assert!((100_000..110_000).contains(&run(Duration::ZERO)));
        assert_eq!(run(COMPACTION_PAUSE), 0);
        assert!(run(MILLISECOND) >= 5000);
    }

    #[test]
    fn a_shortened_pause_is_in_proportion_to_its_pass() {
        let mut compactor = Compactor::new(MICROSECOND);
        while !compactor.progress.is_paused() {
            compactor.run(MILLISECOND, MILLISECOND, |_| false);
        }
        let pause = compactor.progress.stats.time * SHORT_PAUSE_FACTOR;
        assert!(pause < COMPACTION_PAUSE / 2);
        compactor.progress.shorten_pause();
        assert_eq!(compactor.run(pause, MILLISECOND, |_| false), 0);
        assert!(compactor.run(MILLISECOND, MILLISECOND, |_| false) > 0);
        assert!(!compactor.progress.is_paused());
    }

    #[test]
    fn a_whole_pass_follows_a_resume() {
        let whole = Compactor::new(Duration::ZERO).run(Duration::ZERO, MILLISECOND, |_| false);
        let mut compactor = Compactor::new(MICROSECOND);
        let mut checks = compactor.run(MILLISECOND, MILLISECOND, |_| false);
        compactor.progress.resume();
        while !compactor.progress.is_paused() {
            checks += compactor.run(3 * MILLISECOND, MILLISECOND, |_| false);
        }
        assert_eq!(checks, 2 * whole);
    }

    #[test]
    fn slices_together_visit_every_entry_once() {
        let whole = Compactor::new(Duration::ZERO).run(Duration::ZERO, MILLISECOND, |_| false);
        let mut compactor = Compactor::new(MICROSECOND);
        let slices = (0..5000).map(|_| compactor.run(MILLISECOND, SLICE_MIN, |_| false));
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
