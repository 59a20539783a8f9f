//! Adds this core's verdicts on pops (`pop_tracker/`) to its writes.

use crate::base::clock;
use crate::base::config::Durability;
use crate::base::limits::{
    ConfirmationDelays, DEFAULT_CONFIRMATION_DELAYS, REDELIVERY_CONFIRMATION_DELAYS,
};
use crate::base::slot::{Placement, SLOTS};
use crate::catalog::Catalog;
use crate::shard::ForwardedCommand;

use super::pop_tracker::{SettlementWrite, Settlements, Verdict};
use super::routing_state::RoutingState;
use super::writes::WriteBatcher;

/// The parts of a core's state that settling pops needs.
pub(in crate::node) struct PopSettler<'e> {
    pub(super) core: usize,
    pub(super) catalog: &'e Catalog,
    pub(super) default_durability: Durability,
    pub(super) settlements: &'e mut Settlements,
    pub(super) writes: &'e mut WriteBatcher,
    pub(super) routing: &'e mut RoutingState,
}

impl PopSettler<'_> {
    /// Adds the confirmations of pops to this iteration's writes, if they are due.
    #[inline(never)]
    pub(super) fn add_due_confirmations(&mut self) {
        if self.writes.requires_all_voters() && self.writes.has_writes() {
            return;
        }
        let has_writes = self.writes.has_writes() || !self.routing.forwards.is_empty();
        if has_writes && self.is_confirmation_due(|delays| delays.with_writes_ms) {
            self.push_settlements(Verdict::Confirm);
        }
    }

    /// Whether the delivered pops are large, or the oldest has waited for the delay that `delay_ms` selects.
    pub fn is_confirmation_due(&self, delay_ms: fn(ConfirmationDelays) -> u64) -> bool {
        let delays = match self.catalog.redelivers_pops() {
            true => REDELIVERY_CONFIRMATION_DELAYS,
            false => DEFAULT_CONFIRMATION_DELAYS,
        };
        let settlements = &self.settlements;
        let is_due = |since_ms| since_ms + delay_ms(delays) <= clock::monotonic_ms();
        settlements.is_confirmation_urgent()
            || settlements.oldest_delivered_ms().is_some_and(is_due)
    }

    /// Whether a write that settles pops must be on disk before it counts as done. It never waits for every voter.
    pub fn syncs_settlements(&self) -> bool {
        let level = self.default_durability;
        level.max(self.catalog.min_durability()) >= Durability::High
    }

    /// Adds the pending verdicts of one kind to the current batch, or forwards them to the Raft groups of their keys.
    pub fn push_settlements(&mut self, verdict: Verdict) {
        let sync = self.syncs_settlements();
        let routing = &mut *self.routing;
        let (served, routes) = (routing.slots.as_ref(), &routing.routes);
        let is_local = |slot| served.is_none_or(|served| served.slots.contains(slot));
        // A write names the first and the last slot of its pops, so it must keep to one range.
        let ranges = Vec::from_iter(served.into_iter().flat_map(|served| served.slots.ranges()));
        let local_range = |slot| {
            ranges
                .iter()
                .find(|range| range.contains(slot))
                .map(|range| range.start)
        };
        let group_of = |slot: u16| match is_local(slot) {
            true => local_range(slot),
            false => Some(SLOTS as u16 + routes.range_start(slot).unwrap_or(slot)),
        };
        let settlements = &mut self.settlements;
        for write in settlements.take_writes(verdict, self.core, group_of) {
            let SettlementWrite {
                caller,
                slot,
                command,
            } = write;
            if is_local(slot) {
                let write = |commands: &mut Vec<u8>| commands.extend_from_slice(&command);
                // A confirmation adds no fsync to the clients' batch. Alone, it is synced like any internal write.
                self.writes
                    .push(caller, sync && verdict == Verdict::Return, write);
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
