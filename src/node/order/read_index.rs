//! Read index rounds for linearizable reads, and the time as of which they prove this node's state to be current.
//!
//! A *round* requests one read index from the leader for all waiting reads. One round runs at a time. Reads queued
//! right before a local batch need none, because that batch entered the log after they arrived.

use crate::base::limits::FORWARD_RETRY_MS;

use super::queue::Queue;

#[derive(Default)]
pub struct ReadRounds {
    round_in_flight: Option<Round>,
    /// When to retry after a failed round.
    retry_after_ms: u64,
    freshness: Freshness,
}

struct Round {
    number: u64,
    started_ms: u64,
}

#[derive(Default)]
struct Freshness {
    /// The entries handed to the shards include all that were committed before this monotonic time; 0 if unknown.
    fresh_as_of_ms: u64,
    /// The start time of the last successful round. It becomes `fresh_as_of_ms` once the log is delivered up to
    /// `pending_read_index`.
    pending_ms: u64,
    pending_read_index: Option<u64>,
}

impl ReadRounds {
    /// Starts a round, if reads need one and none is in flight.
    pub fn start(&mut self, queue: &mut Queue, now_ms: u64) -> Option<u64> {
        let waits = self.round_in_flight.is_some() || now_ms < self.retry_after_ms;
        if waits || !queue.has_reads_without_round() {
            return None;
        }
        let number = queue.allocate_number();
        queue.start_round(number);
        self.round_in_flight = Some(Round {
            number,
            started_ms: now_ms,
        });
        Some(number)
    }

    /// Completes a round. It has failed if `index` is `None`.
    pub fn on_done(&mut self, number: u64, index: Option<u64>, queue: &mut Queue, now_ms: u64) {
        let round = self.round_in_flight.take_if(|round| round.number == number);
        if index.is_none() {
            self.retry_after_ms = now_ms + FORWARD_RETRY_MS;
        } else if let Some(round) = round {
            self.freshness.pending_ms = round.started_ms;
            self.freshness.pending_read_index = index;
        }
        queue.end_round(number, index);
    }

    /// Records that the log is delivered up to `index`.
    pub fn on_delivered(&mut self, index: u64) {
        let pending = &mut self.freshness.pending_read_index;
        if pending.take_if(|pending| index >= *pending).is_some() {
            self.freshness.fresh_as_of_ms = self.freshness.pending_ms;
        }
    }

    pub fn fresh_as_of_ms(&self) -> u64 {
        self.freshness.fresh_as_of_ms
    }

    pub fn clear_backoff(&mut self) {
        self.retry_after_ms = 0;
    }

    /// Abandons the round in flight. All reads wait for a new one.
    pub fn restart(&mut self, queue: &mut Queue) {
        self.round_in_flight = None;
        queue.restart_reads();
    }

    /// Forgets all read indexes when the node moves to a split-off group, in whose log they are meaningless.
    pub fn leave_group(&mut self, queue: &mut Queue) {
        self.freshness = Freshness::default();
        self.restart(queue);
    }
}
