//! When the sequencer delivers read-only batches, and at which read time (`renewals.rs`).

use std::sync::Arc;

use bytes::Bytes;
use futures::channel::oneshot;

use crate::base::clock;
use crate::node::order::proxy::must_proxy;
use crate::node::order::read_index::ReadIndex;
use crate::node::order::renewals::SlotFilter;
use crate::node::order::submission::Submission;
use crate::node::raft_status::RaftRole;
use crate::shard::DeliveredBatch;

use super::{Sequencer, SequencerState, read_only_batch};

impl Sequencer {
    /// Starts a read index round, if reads need one and the rounds in flight allow it.
    pub fn start_read_round(&self) -> Option<u64> {
        self.state
            .borrow_mut()
            .start_read_round(clock::monotonic_ms)
    }

    /// Whether the log up to `index` has left the output.
    pub fn has_sent_to_shards(&self, index: u64) -> bool {
        let state = self.state.borrow();
        state.applied.index() >= index && state.output.is_empty()
    }

    /// Whether a write of this node has yet to be sent to the shards, or to fail.
    pub fn has_queued_writes(&self) -> bool {
        let state = &mut *self.state.borrow_mut();
        state.queue.iter_mut().any(|one| !one.commands().is_empty()) || !state.output.is_empty()
    }

    /// The index up to which the log is in the output, if this node may serve reads; otherwise 0.
    pub fn readable_index(&self) -> u64 {
        let state = self.state.borrow();
        match state.is_admission_paused() || state.is_quarantined() || !clock::is_time_known() {
            true => 0,
            false => state.applied.index(),
        }
    }

    /// Called once this node knows its group's time. The waiting reads have taken theirs from the system clock.
    pub fn on_time_known(&self) {
        let mut state = self.state.borrow_mut();
        state.queue.reset_read_times(clock::now_ms());
        (state.schedule.status_polled_ms, state.schedule.needs_poll) = (0, true);
        self.parker.notify();
    }

    /// Completes a read index round. Its reads may run once `index` is applied; `None` means that the round failed.
    pub fn on_read_round_done(&self, round: u64, index: Option<ReadIndex>) {
        self.state
            .borrow_mut()
            .on_read_round_done(round, index, clock::monotonic_ms());
        self.parker.notify();
    }

    pub fn slots_of_read_round(&self, round: u64) -> SlotFilter {
        self.state.borrow().queue.slots_of_round(round)
    }

    /// On a leader: returns a signal for the moment from which a follower's reads of `slots` may use `read_ms`, unless
    /// they may do so now. It is cancelled if an entry that they wait for fails.
    pub fn wait_for_renewals(
        &self,
        slots: &SlotFilter,
        read_ms: u64,
    ) -> Option<oneshot::Receiver<()>> {
        let proposals = &mut self.state.borrow_mut().proposals;
        proposals.subscribe_to_conflicts(slots, read_ms)
    }
}

impl SequencerState {
    pub(super) fn start_read_round(&mut self, now_ms: impl FnOnce() -> u64) -> Option<u64> {
        let role = self.raft_status.role;
        let uses_rounds = matches!(role, RaftRole::Leader { .. } | RaftRole::Follower { .. });
        self.read_rounds.clear_delay();
        if !uses_rounds || must_proxy(role, self.degraded_reason.as_ref()) {
            return None;
        }
        let round = self.read_rounds.start(&mut self.queue, now_ms)?;
        self.counts.read_index_rounds += 1;
        Some(round)
    }

    pub(super) fn on_read_round_done(&mut self, round: u64, index: Option<ReadIndex>, now_ms: u64) {
        if index.is_some() {
            self.timeouts.on_quorum();
        }
        self.read_rounds
            .on_done(round, index, &mut self.queue, now_ms);
        self.schedule.needs_poll = true;
        self.deliver_reads();
    }

    /// Delivers reads at the current log position. Returns them instead if they must wait in the queue.
    pub(super) fn deliver_immediately(&mut self, submission: Submission) -> Option<Submission> {
        let now_ms = self.leader_clock.now_ms();
        let conflict_ms = self
            .proposals
            .oldest_conflict_ms(&submission.local.reads, now_ms);
        // In a cluster, these reads may be stale and must not need a quorum. So they use the earlier time instead.
        let may_wait = self.raft_status.role == RaftRole::Standalone
            && submission.local.resumed_wait.is_none();
        if conflict_ms.is_some() && may_wait {
            return Some(submission);
        }
        let reads = vec![read_only_batch(Arc::new(submission.local))];
        self.deliver_without_entry(reads, conflict_ms.unwrap_or(now_ms));
        None
    }

    /// Delivers the queued reads that may run.
    pub(super) fn deliver_reads(&mut self) {
        let index = self.applied.index();
        self.read_rounds.on_delivered(index);
        if self.queue.is_empty() || self.is_admission_paused() || self.is_quarantined() {
            return;
        }
        let (mut batches, mut time_ms, mut position) = (Vec::new(), 0, 0);
        while let Some((batch, read_ms)) = self.take_runnable_reads(&mut position, index) {
            if read_ms != time_ms && !batches.is_empty() {
                self.deliver_without_entry(std::mem::take(&mut batches), time_ms);
            }
            batches.push(batch);
            time_ms = read_ms;
        }
        if !batches.is_empty() {
            self.deliver_without_entry(batches, time_ms);
        }
    }

    /// Takes the next batch that may run, and its read time. The search starts at `position`, and advances it.
    fn take_runnable_reads(
        &mut self,
        position: &mut usize,
        applied_index: u64,
    ) -> Option<(DeliveredBatch, u64)> {
        let is_standalone = self.raft_status.role == RaftRole::Standalone;
        loop {
            let found = (self.queue).runnable_reads(*position, is_standalone, applied_index)?;
            let (batch, mut read_ms) = (found.batch, found.read_ms);
            *position = found.position;
            let conflict = (self.proposals).oldest_conflict_ms(&batch.origin.reads, read_ms);
            if conflict.is_some() {
                *position += 1;
                continue;
            }
            // The reads must not run at an earlier time than a write that they see.
            if batch.number <= self.applied.last_number_at_stamp {
                read_ms = read_ms.max(self.applied.stamp_ms);
            }
            return Some((read_only_batch(self.queue.take_reads(*position)?), read_ms));
        }
    }

    fn deliver_without_entry(&mut self, reads: Vec<DeliveredBatch>, read_ms: u64) {
        let mut delivery = self.build_delivery(None, Bytes::new(), reads);
        delivery.now_ms = read_ms;
        self.output.push_delivery(delivery);
    }
}
