//! Adds this core's verdicts on pops (`pop_tracker/`) to its writes.

use crate::base::clock;
use crate::base::config::Durability;
use crate::base::slot::Placement;
use crate::shard::ForwardedCommand;

use super::engine::Engine;
use super::pop_tracker::{SettlementWrite, Verdict};

impl Engine {
    /// Adds the confirmations of pops to this iteration's writes, if they must not wait for the tick. Each involves all
    /// shards, so under `pop-redelivery` they join at most one batch per millisecond.
    #[inline(never)]
    pub(super) fn add_due_confirmations(&mut self) {
        if self.writes.requires_all_voters() && self.writes.has_writes() {
            return;
        }
        let has_writes = self.writes.has_writes() || !self.outbox.routing.forwards.is_empty();
        let is_due = self.outbox.pops.settlements.is_confirmation_urgent()
            || has_writes && self.catalog.redelivers_pops() && {
                let (now_ms, schedule) = (clock::monotonic_ms(), &mut self.deferred.redelivery);
                std::mem::replace(&mut schedule.last_confirmation_ms, now_ms) != now_ms
            };
        if is_due {
            self.push_settlements(Verdict::Confirm);
        }
    }

    /// Submits the pending verdicts of one kind as a batch of their own.
    pub(in crate::node) fn submit_settlements(&mut self, verdict: Verdict) {
        self.submit_batch();
        self.push_settlements(verdict);
        self.submit_batch();
    }

    /// Whether a write that puts elements back must be on disk before it counts as done. It never waits for every voter.
    pub(in crate::node) fn syncs_settlements(&self) -> bool {
        let level = self.default_guarantees.durability;
        level.max(self.catalog.min_durability()) >= Durability::High
    }

    /// Adds the pending verdicts of one kind to the current batch, or forwards them to the Raft groups of their keys.
    fn push_settlements(&mut self, verdict: Verdict) {
        // A lost confirmation matters only under `pop-redelivery`. It never adds an fsync to the clients' batch.
        let sync = self.syncs_settlements()
            && (verdict == Verdict::Return
                || self.catalog.redelivers_pops() && !self.writes.has_writes());
        let routing = &mut self.outbox.routing;
        let (slots, routes) = (routing.slots, &routing.routes);
        let is_local = |slot| slots.is_none_or(|slots| slots.contains(slot));
        let remote_group = |slot| routes.lookup(slot).map_or(slot, |(group, _)| group);
        let group_of = |slot| (!is_local(slot)).then(|| remote_group(slot));
        let settlements = &mut self.outbox.pops.settlements;
        for write in settlements.take_writes(verdict, self.core, group_of) {
            let SettlementWrite {
                caller,
                slot,
                command,
            } = write;
            if is_local(slot) {
                let write = |commands: &mut Vec<u8>| commands.extend_from_slice(&command);
                self.writes.push(caller, sync, write);
            } else {
                routing.forwards.push(ForwardedCommand {
                    caller,
                    placement: Placement::Slot(slot),
                    command,
                    durability: if sync {
                        Durability::High
                    } else {
                        Durability::Low
                    },
                    returned_by_group: None,
                });
            }
        }
    }
}
