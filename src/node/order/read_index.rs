//! ReadIndex rounds for linearizable reads. Also tracks when this node was last known to be up to date, which bounds
//! its staleness.
//!
//! A *round* requests one read index from the leader for all waiting reads. One round runs at a time. Reads queued just
//! before a write batch from this node need no round: that batch enters the log after they arrived, so its index serves
//! as their read index.

use crate::base::limits::LEADER_REQUEST_RETRY_MS;

use super::queue::BatchQueue;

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
    round_in_flight: Option<ReadIndexRound>,
    /// When to retry after a failed round.
    retry_after_ms: u64,
    freshness: Freshness,
}

struct ReadIndexRound {
    number: u64,
    started_ms: u64,
}

#[derive(Default)]
struct Freshness {
    /// Every entry that was committed before this monotonic time has been handed to the shards. 0 if no such time is
    /// known.
    fresh_as_of_ms: u64,
    /// The start time of the last successful round. It becomes `fresh_as_of_ms` once the shards have been handed the
    /// entries up to `pending_read_index`.
    pending_fresh_as_of_ms: u64,
    pending_read_index: Option<u64>,
}

impl ReadRounds {
    /// Starts a round, if reads need one and none is in flight.
    pub fn start(&mut self, queue: &mut BatchQueue, now_ms: u64) -> Option<u64> {
        let waits = self.round_in_flight.is_some() || now_ms < self.retry_after_ms;
        if waits || !queue.has_reads_without_round() {
            return None;
        }
        let number = queue.allocate_number();
        queue.start_read_round(number);
        self.round_in_flight = Some(ReadIndexRound {
            number,
            started_ms: now_ms,
        });
        Some(number)
    }

    /// Completes a round. It has failed if `index` is `None`.
    pub fn on_done(
        &mut self,
        number: u64,
        index: Option<ReadIndex>,
        queue: &mut BatchQueue,
        now_ms: u64,
    ) {
        let round = self.round_in_flight.take_if(|round| round.number == number);
        if index.is_none() {
            self.retry_after_ms = now_ms + LEADER_REQUEST_RETRY_MS;
        } else if let Some(round) = round {
            self.freshness.pending_fresh_as_of_ms = round.started_ms;
            self.freshness.pending_read_index = index.map(|read| read.index);
        }
        queue.end_read_round(number, index);
    }

    /// Records that the log entries up to `index` have been handed to the shards.
    pub fn on_delivered(&mut self, index: u64) {
        let pending = &mut self.freshness.pending_read_index;
        if pending.take_if(|pending| index >= *pending).is_some() {
            self.freshness.fresh_as_of_ms = self.freshness.pending_fresh_as_of_ms;
        }
    }

    pub fn fresh_as_of_ms(&self) -> u64 {
        self.freshness.fresh_as_of_ms
    }

    pub fn clear_backoff(&mut self) {
        self.retry_after_ms = 0;
    }

    /// Abandons the round in flight. All reads wait for a new one.
    pub fn restart(&mut self, queue: &mut BatchQueue) {
        self.round_in_flight = None;
        queue.restart_reads();
    }

    /// Forgets all read indexes when a group split moves this node to a new Raft group, in whose log they are
    /// meaningless.
    pub fn on_moved_to_new_group(&mut self, queue: &mut BatchQueue) {
        self.freshness = Freshness::default();
        self.restart(queue);
    }
}
