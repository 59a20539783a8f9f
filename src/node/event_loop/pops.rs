//! The event loop's steps that settle pops; see `command/pops.rs`.

use crate::base::clock;
use crate::base::hint::unlikely;
use crate::base::limits::{
    POP_CONFIRMATION_TIMEOUT_MS, POP_RETENTION_MS, REDELIVERY_GRACE_MS, REDELIVERY_SCAN_MS,
};
use crate::catalog::Feature;
use crate::client::AnsweredPop;
use crate::command::pops::PopCutoffs;
use crate::node::core::engine::Engine;
use crate::node::core::pop_tracker::Verdict;
use crate::node::order::submission::internal_caller;

/// A longer gap between two ticks means that this core was blocked, and confirmations may be waiting for it.
const CORE_BLOCKED_GAP_MS: u64 = 1000;

impl Engine {
    /// Call it before a front end sends the end of a reply whose pop it has taken over unsent.
    pub fn before_sending_pop(&self, pop: AnsweredPop) {
        self.outbox.pops.before_sending(pop);
    }

    /// Settles a pop that a front end has taken over.
    pub fn settle_pop(&mut self, pop: AnsweredPop, has_arrived: bool) {
        self.outbox.pops.settle_taken_over(pop, has_arrived);
    }

    /// Undoes the pops whose replies reached no client. Returns whether there were any.
    #[inline]
    pub(super) fn put_back_undelivered_pops(&mut self) -> bool {
        let settlements = &self.outbox.pops.settlements;
        let must_return = unlikely(settlements.has_pending(Verdict::Return)) && !self.is_paused();
        if must_return {
            self.submit_settlements(Verdict::Return);
        }
        must_return
    }

    /// Returns the pops that a crash left unsent, as soon as the node accepts writes.
    pub(super) fn return_pops_of_previous_process(&mut self) {
        if self.startup.is_serving && self.catalog.supports(Feature::ConfirmedPops) {
            self.outbox.pops.return_pops_of_previous_process();
        }
    }

    /// Submits all pending verdicts, before the node stops. Returns whether the log has them all.
    pub(super) fn flush_pop_settlements(&mut self) -> bool {
        for verdict in [Verdict::Confirm, Verdict::Return] {
            if self.outbox.pops.settlements.has_pending(verdict) {
                self.submit_settlements(verdict);
            }
        }
        self.outbox.pops.is_settled()
    }

    /// Lets waiters retry after an outage. Submits the confirmations that found no batch to join, and the verdicts whose
    /// writes have failed. On the leader, redelivers. Called about ten times a second.
    pub(super) fn tick_pops(&mut self) {
        self.deferred.are_waiters_backing_off = false;
        self.outbox.pops.settlements.retry_failed();
        self.return_pops_of_previous_process();
        if self
            .pop_settler()
            .is_confirmation_due(|delays| delays.alone_ms)
        {
            self.submit_settlements(Verdict::Confirm);
        }
        self.put_back_undelivered_pops();

        let is_leading = self.startup.is_serving && self.is_leader_with_quorum();
        let (now_ms, schedule) = (clock::monotonic_ms(), &mut self.deferred.redelivery);
        let was_blocked =
            now_ms > std::mem::replace(&mut schedule.last_tick_ms, now_ms) + CORE_BLOCKED_GAP_MS;
        let next_scan_ms = schedule.next_scan_ms.filter(|_| !was_blocked);
        schedule.next_scan_ms =
            is_leading.then(|| next_scan_ms.unwrap_or(now_ms + REDELIVERY_GRACE_MS));
        self.redeliver_overdue_pops();
    }

    /// On the leader: proposes to settle the pops that have stayed unconfirmed, if a scan is due and this shard has any.
    /// A repeated proposal is harmless, and so is one that a confirmation overtakes.
    pub(super) fn redeliver_overdue_pops(&mut self) {
        let is_due = self
            .deferred
            .redelivery
            .next_scan_ms
            .is_some_and(|due_ms| due_ms <= clock::monotonic_ms());
        if !is_due || !self.has_capacity() || self.is_paused() {
            return;
        }
        let Some(shard) = self
            .shard
            .as_ref()
            .filter(|shard| !shard.is_keyspace_lent())
        else {
            return;
        };
        self.deferred.redelivery.next_scan_ms = Some(clock::monotonic_ms() + REDELIVERY_SCAN_MS);
        let cutoffs = PopCutoffs {
            redeliver_ms: self.now_ms.saturating_sub(POP_CONFIRMATION_TIMEOUT_MS),
            drop_ms: self.now_ms.saturating_sub(POP_RETENTION_MS),
        };
        if cutoffs.is_any_overdue(
            &shard.keyspace().unconfirmed_pops,
            &self.catalog.unlocked_slots(),
        ) {
            let (caller, sync) = (
                internal_caller(self.core),
                self.pop_settler().syncs_settlements(),
            );
            self.writes
                .push(caller, sync, |commands| cutoffs.write_command(commands));
        }
    }

    /// Submits the pending verdicts of one kind as a batch of their own.
    fn submit_settlements(&mut self, verdict: Verdict) {
        self.submit_batch();
        self.pop_settler().push_settlements(verdict);
        self.submit_batch();
    }
}
