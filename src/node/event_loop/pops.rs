//! The event loop's steps that return popped elements which reached no client; see `command/pops.rs`.

use crate::base::clock;
use crate::base::config::Durability;
use crate::base::limits::{POP_CONFIRMATION_TIMEOUT_MS, REDELIVERY_GRACE_MS, REDELIVERY_SCAN_MS};
use crate::base::slot::slot_of;
use crate::command::mutation;
use crate::command::pops::REDELIVER_ID;
use crate::node::core::engine::Engine;
use crate::node::core::pop_tracker::TrackerWrite;
use crate::node::order::submission::internal_caller;
use crate::node::raft_status::RaftRole;
use crate::shard::Shard;

/// A longer gap between two ticks means that this core was blocked, and confirmations may be waiting for it.
const CORE_BLOCKED_GAP_MS: u64 = 1000;

impl Engine {
    /// Undoes the pops whose clients were answered already, or have gone. Returns whether there were any.
    #[inline]
    pub(super) fn put_back_undelivered_pops(&mut self) -> bool {
        let abandoned = self.shard.as_mut().map(Shard::take_abandoned_pops);
        let is_due = self
            .outbox
            .pops
            .add_undelivered(abandoned.unwrap_or_default())
            && !self.is_paused();
        if is_due {
            let writes = self.outbox.pops.take_put_backs(self.core);
            self.submit_tracker_writes(writes);
        }
        is_due
    }

    /// Lets waiters retry after an outage. Submits the refused writes again, and the confirmations that found no batch
    /// to join. On the leader, redelivers. Called about ten times a second.
    pub(super) fn tick_pops(&mut self) {
        self.deferred.are_waiters_awaiting_quorum &= matches!(
            self.status.raft.role,
            RaftRole::Leaderless | RaftRole::Leader { has_quorum: false }
        );
        let mut writes = self.outbox.pops.take_confirmations(self.core);
        if !self.is_paused() {
            writes.extend(self.outbox.pops.take_refused(self.core));
        }
        self.submit_tracker_writes(writes);

        let is_leading = self.startup.is_serving && self.is_leader_with_quorum();
        let (now_ms, schedule) = (clock::monotonic_ms(), &mut self.deferred.redelivery);
        let was_blocked =
            now_ms > std::mem::replace(&mut schedule.last_tick_ms, now_ms) + CORE_BLOCKED_GAP_MS;
        let next_scan_ms = schedule.next_scan_ms.filter(|_| !was_blocked);
        schedule.next_scan_ms =
            is_leading.then(|| next_scan_ms.unwrap_or(now_ms + REDELIVERY_GRACE_MS));
        self.redeliver_overdue_pops();
    }

    /// Submits `writes` as a batch of their own, which does not time out for lack of a quorum.
    fn submit_tracker_writes(&mut self, writes: Vec<TrackerWrite>) {
        if !writes.is_empty() {
            self.submit_batch();
            self.push_tracker_writes(writes, self.tracker_durability());
            self.submit_batch();
        }
    }

    /// On the leader: proposes to redeliver this shard's pops that have stayed unconfirmed, if a scan is due. A repeated
    /// proposal is harmless, and so is one that a confirmation overtakes.
    pub(super) fn redeliver_overdue_pops(&mut self) {
        let is_due = self
            .deferred
            .redelivery
            .next_scan_ms
            .is_some_and(|due_ms| due_ms <= clock::monotonic_ms());
        // A cluster that replicates from another server must not change that server's keys.
        if !is_due || !self.has_capacity() || self.is_paused() || self.catalog.has_active_source() {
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
        let cutoff_ms = self.now_ms.saturating_sub(POP_CONFIRMATION_TIMEOUT_MS);
        let (slots, sync) = (
            self.catalog.slots(),
            self.tracker_durability() >= Durability::High,
        );
        for (db, key) in shard.keyspace().unconfirmed_pops.overdue_keys(cutoff_ms) {
            let slot = slot_of(key);
            if slots.contains(slot) {
                self.writes
                    .push(internal_caller(self.core), sync, |commands| {
                        let cutoff = cutoff_ms.to_string();
                        mutation::write_slices(
                            commands,
                            REDELIVER_ID,
                            slot,
                            db,
                            &[key, cutoff.as_bytes()],
                        );
                    });
            }
        }
    }
}
