//! When a node made its increments to a counter.
//!
//! A `SET` or `DEL` on another node discards this node's whole contribution, including the increments that it made
//! afterwards. With this history, which is never sent, the node adds those again. A node that stops turns the runs that
//! such a write may still separate into contributions of their own, which the join keeps or discards one by one.

use super::{CounterContribution, Stamp};

/// The history is exact up to this many increments. Beyond that it joins neighbouring runs, the more the older they are.
const RUNS_MAX: usize = 16;

/// Consecutive increments.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Run {
    /// The timestamp of the last one.
    end: Stamp,
    sum: i64,
}

/// A node's own part of a counter.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OwnIncrements {
    /// The id of the contribution that the node adds to, or 0 if it has none.
    pub id: u64,
    /// Oldest first.
    runs: Vec<Run>,
}

impl OwnIncrements {
    /// Records an increment. No run will span `outage_start`, the time since which a member is unreachable, because
    /// that member has seen the earlier increments, and its `DEL` must discard them.
    pub fn record(&mut self, stamp: Stamp, delta: i64, outage_start: Stamp) {
        if self.runs.len() == RUNS_MAX {
            self.join_two_runs(stamp, outage_start);
        }
        // Most counters of a rate limiter get one increment per node.
        self.runs.reserve_exact(usize::from(self.runs.is_empty()));
        self.runs.push(Run {
            end: stamp,
            sum: delta,
        });
    }

    /// Joins the two neighbours that together are shortest in relation to their age. The first run stays, to mark
    /// where the second begins.
    fn join_two_runs(&mut self, now: Stamp, outage_start: Stamp) {
        let runs = &self.runs;
        let relative_length = |first: usize| {
            let (start, end) = (runs[first - 1].end, runs[first + 1].end);
            (end.ms_since(start) << 16) / (now.ms_since(end) + 1)
        };
        let spans_outage_start =
            |first: &usize| (runs[*first].end..runs[first + 1].end).contains(&outage_start);
        let first = (1..runs.len() - 1)
            .filter(|first| !spans_outage_start(first))
            .min_by_key(|first| relative_length(*first))
            .expect("at most one of many pairs spans a point in time");
        let earlier = self.runs.remove(first);
        self.runs[first].sum = self.runs[first].sum.wrapping_add(earlier.sum);
    }

    /// Whether an increment was made after `stamp`.
    pub fn has_any_after(&self, stamp: Stamp) -> bool {
        self.runs.last().is_some_and(|run| run.end > stamp)
    }

    /// Forgets the runs that ended before `stamp`. Returns the end of the first remaining run and the sum of all, if
    /// any remain. So a run that spans `stamp` counts in full, and no later increment is lost.
    pub fn discard_before(&mut self, stamp: Stamp) -> Option<(Stamp, i64)> {
        self.runs.retain(|run| run.end >= stamp);
        let sums = self.runs.iter().map(|run| run.sum);
        Some((self.runs.first()?.end, sums.fold(0, i64::wrapping_add)))
    }

    /// Moves each run that ended after `stamp` out of the node's contribution, into a new one. `contributions` stays
    /// sorted by id, and keeps its total. Returns whether it has changed.
    pub fn split_after(
        &mut self,
        stamp: Stamp,
        contributions: &mut Vec<CounterContribution>,
        mut new_id: impl FnMut() -> u64,
    ) -> bool {
        let Some(own) = contributions.iter_mut().find(|one| one.id == self.id) else {
            return false;
        };
        let mut parts = Vec::new();
        while let Some(&run) = self.runs.last()
            && run.end > stamp.max(own.start_stamp)
            && let Some(rest) = own.increment_sum.checked_sub(run.sum)
        {
            self.runs.pop();
            // The higher count makes this state of the contribution replace the earlier ones.
            (own.increment_count, own.increment_sum) = (own.increment_count + 1, rest);
            parts.push(CounterContribution {
                id: new_id(),
                start_stamp: run.end,
                increment_count: 1,
                increment_sum: run.sum,
            });
        }
        contributions.extend_from_slice(&parts);
        contributions.sort_unstable();
        !parts.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START_MS: u64 = 1_800_000_000_000;

    /// One increment per millisecond.
    fn busy_counter(count: u64, outage_start: Stamp) -> OwnIncrements {
        let mut own = OwnIncrements::default();
        (0..count).for_each(|ms| own.record(Stamp::from_unix_ms(START_MS + ms), 1, outage_start));
        own
    }

    #[test]
    fn a_long_history_keeps_all_later_increments_and_few_earlier_ones() {
        let own = busy_counter(100_000, Stamp::default());
        assert_eq!(own.runs.len(), RUNS_MAX);
        for later in [1, 10, 100, 1000, 10_000, 100_000] {
            let delete = Stamp::from_unix_ms(START_MS + 100_000 - later);
            let (_, kept) = own.clone().discard_before(delete).unwrap();
            assert!(
                (later..=8 * later).contains(&(kept as u64)),
                "{later}: {kept}"
            );
        }
    }

    #[test]
    fn a_delete_during_an_outage_discards_all_increments_from_before_it() {
        let outage_start = Stamp::from_unix_ms(START_MS + 4999);
        let mut own = busy_counter(100_000, outage_start);
        let (_, kept) = own.discard_before(outage_start.next()).unwrap();
        assert_eq!(kept, 95_000);
    }
}
