//! ReadIndex rounds for linearizable reads. Also tracks when this node was last known to be up to date, which bounds
//! its staleness.
//!
//! A *round* requests one read index from the leader for all reads that have none under way. If the quorum is nearby,
//! the next round waits for the previous one unless that is overdue, so that higher load makes rounds larger. If it is
//! distant, rounds are evenly spaced over the round trip. Reads that are queued before a write batch from this node
//! also run when that commits: it entered the log after they arrived, so its index serves as their read index.

use std::time::{Duration, Instant};

use crate::base::limits::{ENTRIES_PIPELINED_MAX, LEADER_REQUEST_RETRY_MS};

use super::call_timing::CallTiming;
use super::queue::BatchQueue;

/// Twice as many as the spacing aims for, so that a late response does not hold up the next rounds.
const ROUNDS_IN_FLIGHT_MAX: usize = 2 * ENTRIES_PIPELINED_MAX;

/// The result of a round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadIndex {
    /// The reads may run once this log index is applied.
    pub index: u64,
    /// The read time (`renewals.rs`) that another node has chosen. `None` if this node leads.
    pub leader_ms: Option<u64>,
}

impl ReadIndex {
    pub fn local(index: u64) -> ReadIndex {
        ReadIndex {
            index,
            leader_ms: None,
        }
    }
}

#[derive(Default)]
pub struct ReadRounds {
    /// Oldest first.
    in_flight: Vec<ReadIndexRound>,
    timing: CallTiming,
    /// Replaces the spacing that follows from `timing`, in tests.
    fixed_spacing: Option<Duration>,
    /// When the next round may start, if reads wait only for that.
    delayed_until: Option<Instant>,
    /// When to retry after a failed round.
    retry_after_ms: u64,
    freshness: Freshness,
}

struct ReadIndexRound {
    number: u64,
    started_ms: u64,
    started_at: Instant,
}

#[derive(Default)]
struct Freshness {
    /// Every entry that was committed before this monotonic time has been handed to the shards. 0 if no such time is
    /// known.
    fresh_as_of_ms: u64,
    /// The read indexes and start times of successful rounds. Such a time becomes `fresh_as_of_ms` once the shards have
    /// been handed the entries up to its index.
    pending: Vec<(u64, u64)>,
}

impl ReadRounds {
    #[cfg(test)]
    pub fn with_spacing(spacing: Duration) -> ReadRounds {
        ReadRounds {
            fixed_spacing: Some(spacing),
            ..ReadRounds::default()
        }
    }

    /// Starts a round, if reads need one and the rounds in flight allow it.
    pub fn start(&mut self, queue: &mut BatchQueue, now_ms: impl FnOnce() -> u64) -> Option<u64> {
        if self.in_flight.len() >= ROUNDS_IN_FLIGHT_MAX || !queue.has_reads_without_round() {
            return None;
        }
        let now = Instant::now();
        let earliest = self
            .in_flight
            .last()
            .map(|last| last.started_at + self.spacing());
        self.delayed_until = earliest.filter(|earliest| now < *earliest);
        if self.delayed_until.is_some() {
            return None;
        }
        let started_ms = Some(now_ms()).filter(|now_ms| *now_ms >= self.retry_after_ms)?;
        let number = queue.allocate_number();
        queue.start_read_round(number);
        self.in_flight.push(ReadIndexRound {
            number,
            started_ms,
            started_at: now,
        });
        Some(number)
    }

    fn spacing(&self) -> Duration {
        match self.fixed_spacing {
            Some(spacing) => spacing,
            None if self.timing.is_distant() => self.timing.pipelined_spacing(),
            None => self.timing.overdue_after(),
        }
    }

    /// The time until the next round may start, if reads wait only for that.
    pub fn delay(&self) -> Option<Duration> {
        let until = self.delayed_until?;
        Some(until.saturating_duration_since(Instant::now()))
    }

    pub fn clear_delay(&mut self) {
        self.delayed_until = None;
    }

    /// Completes a round. It has failed if `index` is `None`.
    pub fn on_done(
        &mut self,
        number: u64,
        index: Option<ReadIndex>,
        queue: &mut BatchQueue,
        now_ms: u64,
    ) {
        let position = self.in_flight.iter().position(|one| one.number == number);
        let round = position.map(|position| self.in_flight.remove(position));
        match (index, round) {
            (None, _) => self.retry_after_ms = now_ms + LEADER_REQUEST_RETRY_MS,
            (Some(read), Some(round)) => {
                let elapsed = round.started_at.elapsed();
                self.timing.record(elapsed, Duration::ZERO);
                let pending = &mut self.freshness.pending;
                pending.truncate(ROUNDS_IN_FLIGHT_MAX);
                pending.push((read.index, round.started_ms));
            }
            (Some(_), None) => {}
        }
        queue.end_read_round(number, index);
    }

    /// Records that the log entries up to `index` have been handed to the shards.
    pub fn on_delivered(&mut self, index: u64) {
        let fresh_as_of_ms = &mut self.freshness.fresh_as_of_ms;
        self.freshness.pending.retain(|(read_index, started_ms)| {
            if *read_index <= index {
                *fresh_as_of_ms = (*fresh_as_of_ms).max(*started_ms);
            }
            *read_index > index
        });
    }

    pub fn fresh_as_of_ms(&self) -> u64 {
        self.freshness.fresh_as_of_ms
    }

    pub fn clear_backoff(&mut self) {
        self.retry_after_ms = 0;
    }

    /// Abandons the rounds in flight. All reads wait for a new one.
    pub fn restart(&mut self, queue: &mut BatchQueue) {
        self.in_flight.clear();
        queue.restart_reads();
    }

    /// Forgets all read indexes when a group split moves this node to a new Raft group, in whose log they are
    /// meaningless.
    pub fn on_moved_to_new_group(&mut self, queue: &mut BatchQueue) {
        self.freshness = Freshness::default();
        self.restart(queue);
    }
}
