//! One node's increments to a counter, and when it made them.
//!
//! A `SET` or `DEL` on another node discards only the increments before it. Their times are replicated with their sum,
//! so any node can divide them, also after the incrementing node has died.

use super::Stamp;

/// The times are exact up to this many increments. Beyond that, neighbouring runs are joined, the more the older they are.
pub const RUNS_MAX: usize = 16;

/// Consecutive increments.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Run {
    /// The timestamp of the last one.
    pub end: Stamp,
    pub sum: i64,
}

/// One node's increments to a counter since the counter was last reset. Of two states with one id, from which the same
/// write has discarded, the later one is the greater.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct CounterContribution {
    /// Chosen at random by the incrementing node, and never reused.
    pub id: u64,
    /// The end of the first run.
    pub start_stamp: Stamp,
    /// Includes the discarded increments.
    pub increment_count: u64,
    /// The sum of all runs.
    pub increment_sum: i64,
    /// The runs after the first, oldest first. Records omit them before `Feature::EventualHistory`.
    pub later_runs: Vec<Run>,
}

impl CounterContribution {
    /// The timestamp of the last increment.
    pub fn end_stamp(&self) -> Stamp {
        self.later_runs
            .last()
            .map_or(self.start_stamp, |run| run.end)
    }

    /// All but the runs. Two nodes that agree on this need not send each other the contribution.
    pub fn summary(&self) -> (u64, Stamp, u64) {
        (self.id, self.start_stamp, self.increment_count)
    }

    /// Records the time of increments that the sum includes. No run will span `outage_start`, the time since which a
    /// member is unreachable, because that member has seen the earlier increments, and its `DEL` must discard them.
    pub fn record(&mut self, run: Run, outage_start: Stamp) {
        if self.later_runs.len() == RUNS_MAX - 1 {
            self.join_two_runs(run.end, outage_start);
        }
        self.later_runs.push(run);
    }

    /// Joins the two neighbours that together are shortest in relation to their age. The first run stays, to mark
    /// where the second begins.
    fn join_two_runs(&mut self, now: Stamp, outage_start: Stamp) {
        let runs = &self.later_runs;
        let relative_length = |first: usize| {
            let start = runs[..first].last().map_or(self.start_stamp, |run| run.end);
            let end = runs[first + 1].end;
            (end.ms_since(start) << 16) / (now.ms_since(end) + 1)
        };
        let spans_outage_start =
            |first: &usize| (runs[*first].end..runs[first + 1].end).contains(&outage_start);
        let first = (0..runs.len() - 1)
            .filter(|first| !spans_outage_start(first))
            .min_by_key(|first| relative_length(*first))
            .expect("at most one of many pairs spans a point in time");
        let earlier = self.later_runs.remove(first);
        self.later_runs[first].sum = self.later_runs[first].sum.wrapping_add(earlier.sum);
    }

    /// Discards the runs that ended before `stamp`, and returns whether any remain. A run that spans `stamp` counts in
    /// full, so no later increment is lost.
    pub fn discard_before(&mut self, stamp: Stamp) -> bool {
        if self.start_stamp >= stamp {
            return true;
        }
        self.later_runs.retain(|run| run.end >= stamp);
        if self.later_runs.is_empty() {
            return false;
        }
        let sums = self.later_runs.iter().map(|run| run.sum);
        self.increment_sum = sums.fold(0, i64::wrapping_add);
        self.start_stamp = self.later_runs.remove(0).end;
        true
    }
}

#[cfg(test)]
impl CounterContribution {
    /// The result of increments with these timestamps and amounts.
    pub fn of(id: u64, increments: &[(Stamp, i64)], outage_start: Stamp) -> CounterContribution {
        let mut contribution = CounterContribution {
            id,
            start_stamp: increments[0].0,
            increment_count: increments.len() as u64,
            increment_sum: increments.iter().map(|(_, sum)| sum).sum(),
            later_runs: Vec::new(),
        };
        for &(end, sum) in &increments[1..] {
            contribution.record(Run { end, sum }, outage_start);
        }
        contribution
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START_MS: u64 = 1_800_000_000_000;

    /// One increment per millisecond.
    fn busy_counter(count: u64, outage_start: Stamp) -> CounterContribution {
        let increments = (0..count).map(|ms| (Stamp::from_unix_ms(START_MS + ms), 1));
        CounterContribution::of(1, &Vec::from_iter(increments), outage_start)
    }

    #[test]
    fn a_long_history_keeps_all_later_increments_and_few_earlier_ones() {
        let busy = busy_counter(100_000, Stamp::default());
        assert_eq!(busy.later_runs.len(), RUNS_MAX - 1);
        for later in [1, 10, 100, 1000, 10_000, 100_000] {
            let mut rest = busy.clone();
            assert!(rest.discard_before(Stamp::from_unix_ms(START_MS + 100_000 - later)));
            let kept = rest.increment_sum as u64;
            assert!((later..=8 * later).contains(&kept), "{later}: {kept}");
        }
    }

    #[test]
    fn a_delete_during_an_outage_discards_all_increments_from_before_it() {
        let outage_start = Stamp::from_unix_ms(START_MS + 4999);
        let mut busy = busy_counter(100_000, outage_start);
        assert!(busy.discard_before(outage_start.next()));
        assert_eq!(busy.increment_sum, 95_000);
    }

    #[test]
    fn a_later_state_is_greater_whichever_runs_were_joined_and_discarded() {
        for delete_ms in [0, 1, 7, 30, 39] {
            let state = |count| {
                let mut busy = busy_counter(count, Stamp::default());
                assert!(busy.discard_before(Stamp::from_unix_ms(START_MS + delete_ms)));
                busy
            };
            let states = Vec::from_iter((40..200).map(state));
            assert!(states.is_sorted_by(|earlier, later| earlier < later));
        }
    }
}
