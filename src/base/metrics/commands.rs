//! Per-command statistics.

use super::histogram::Histogram;

/// The statistics of one command.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct CommandStats {
    /// Number of executions.
    pub calls: u64,
    /// Total execution time.
    pub total_ns: u64,
    /// Calls rejected before execution, for example for their arity or the node's state.
    pub rejected_calls: u64,
    /// Executions that returned an error.
    pub failed_calls: u64,
    /// The latency histogram, allocated at the first timed execution.
    pub latency: Option<Box<Histogram>>,
}

impl CommandStats {
    /// Adds the statistics that another thread collected for the same command.
    pub fn merge(&mut self, other: &CommandStats) {
        self.calls += other.calls;
        self.total_ns = self.total_ns.saturating_add(other.total_ns);
        self.rejected_calls += other.rejected_calls;
        self.failed_calls += other.failed_calls;
        if let Some(latency) = &other.latency {
            self.latency.get_or_insert_default().merge(latency);
        }
    }

    fn is_empty(&self) -> bool {
        self.calls == 0 && self.rejected_calls == 0
    }
}

/// The statistics of every command, by its id in the command table.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct CommandMetrics {
    by_id: Vec<CommandStats>,
}

impl CommandMetrics {
    /// Counts an execution. If it was timed, `time` holds its duration in nanoseconds and its sampling weight: the
    /// number of executions that this measurement stands for.
    #[inline]
    pub fn record_call(&mut self, id: u16, failed: bool, time: Option<(u64, u64)>) {
        let stats = self.stats_mut(id);
        stats.calls += 1;
        stats.failed_calls += failed as u64;
        if let Some((ns, weight)) = time {
            stats.total_ns += ns * weight;
            stats
                .latency
                .get_or_insert_default()
                .record_many(ns, weight);
        }
    }

    /// Counts the failure of a call whose error comes later.
    pub fn record_failure(&mut self, id: u16) {
        self.stats_mut(id).failed_calls += 1;
    }

    /// Counts a call that was rejected before execution.
    #[inline]
    pub fn record_rejected(&mut self, id: u16) {
        self.stats_mut(id).rejected_calls += 1;
    }

    /// Adds the statistics of command `id` to those of command `other`, and resets those of `id`.
    pub fn move_stats(&mut self, id: u16, other: u16) {
        let stats = std::mem::take(self.stats_mut(id));
        self.stats_mut(other).merge(&stats);
    }

    #[inline]
    fn stats_mut(&mut self, id: u16) -> &mut CommandStats {
        let index = id as usize;
        if index >= self.by_id.len() {
            self.grow(index);
        }
        &mut self.by_id[index]
    }

    #[cold]
    fn grow(&mut self, index: usize) {
        self.by_id.resize_with(index + 1, CommandStats::default);
    }

    /// The ids and statistics of all commands that were called, in id order.
    pub fn iter(&self) -> impl Iterator<Item = (u16, &CommandStats)> {
        self.by_id
            .iter()
            .enumerate()
            .filter(|(_, stats)| !stats.is_empty())
            .map(|(id, stats)| (id as u16, stats))
    }

    pub fn merge(&mut self, other: &CommandMetrics) {
        for (id, stats) in other.iter() {
            self.stats_mut(id).merge(stats);
        }
    }

    /// Clears the histograms and keeps the counts (`LATENCY RESET`).
    pub fn reset_latencies(&mut self) {
        for stats in &mut self.by_id {
            stats.latency = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_stats_are_kept_per_id_and_merge_across_cores() {
        let mut core = CommandMetrics::default();
        core.record_call(7, false, Some((1_000, 1)));
        core.record_call(7, true, Some((3_000, 1)));
        core.record_rejected(400);
        let mut other = CommandMetrics::default();
        other.record_call(7, false, Some((2_000, 4)));
        (0..3).for_each(|_| other.record_call(7, false, None));
        core.merge(&other);
        let seen: Vec<_> = core.iter().map(|(id, stats)| (id, stats.clone())).collect();
        assert_eq!(seen.len(), 2);
        let (id, get) = &seen[0];
        assert_eq!(
            (*id, get.calls, get.total_ns, get.failed_calls),
            (7, 6, 12_000, 1)
        );
        assert_eq!(get.latency.as_ref().unwrap().count(), 6);
        assert_eq!((seen[1].0, seen[1].1.rejected_calls), (400, 1));
        core.reset_latencies();
        assert!(core.iter().all(|(_, stats)| stats.latency.is_none()));
    }
}
