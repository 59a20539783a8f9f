//! Checks slot ownership when a command is applied, in a partitioned cluster.
//!
//! The node that accepts a command routes it, but a split may commit before the command does. So every replica checks
//! again at the command's log position. A command whose slot has moved changes nothing, and is returned to its client's
//! node, which forwards it.

use crate::base::config::Durability;
use crate::base::slot::{Placement, SlotRange, slot_of};
use crate::command::{mutation, placement, placement_error};
use crate::net::resp::encode_error;

use super::blocking::level_of;
use super::delivery::{Caller, INTERNAL_CLIENT};
use super::execute::{Command, Host};
use super::waiting::{UnblockReason, Waiter};
use super::worker::Shard;

/// A command on its way to another group.
#[derive(Debug)]
pub struct Forward {
    pub caller: Caller,
    /// Determines the target slot.
    pub placement: Placement,
    /// As a mutation. Empty for a command that cannot be forwarded: its client gets `MOVED`.
    pub command: Vec<u8>,
    pub level: Durability,
    /// The group that returned the command during an undecided split. The command must not run there after an abort,
    /// because its connection's later commands may already have.
    pub frozen_in: Option<u16>,
}

impl Forward {
    /// Tells the client of a blocking command where its slot is.
    fn redirect(caller: Caller, placement: Placement) -> Forward {
        Forward {
            caller,
            placement,
            command: Vec::new(),
            level: Durability::Low,
            frozen_in: None,
        }
    }
}

impl Shard {
    /// The placement of a command, unless the group that serves `slots` runs it.
    #[inline]
    pub(super) fn misplaced(
        &mut self,
        command: &Command<'_>,
        slots: SlotRange,
    ) -> Option<Placement> {
        let placed = match command.spec.is_single_key() {
            true => Placement::Slot(slot_of(mutation::first_argument(command.bytes)?)),
            false => {
                let args = mutation::args(command.bytes, command.head, &mut self.spans)?;
                placement(command.spec, args)
            }
        };
        (!placed.is_within(slots)).then_some(placed)
    }

    /// Rejects a [misplaced](Shard::misplaced) command, or has it forwarded.
    #[cold]
    pub(super) fn reject_misplaced(
        &mut self,
        command: &Command<'_>,
        placed: Placement,
        host: &mut impl Host,
    ) {
        let Some(caller) = command.caller else {
            return;
        };
        if let Some(id) = caller.waiter() {
            return self.cancel_retry(id, command, unblock_reason(placed), host);
        }
        if placed.is_refused() {
            let error = placement_error(placed);
            return host.reply(command.origin, caller, &mut |out| encode_error(&error, out));
        }
        // Each group expires and evicts its own keys.
        if caller.client == INTERNAL_CLIENT && placed != Placement::Shared {
            return;
        }
        let args = mutation::args(command.bytes, command.head, &mut self.spans);
        let is_local = args.is_some_and(|args| caller.needs_own_group(command.spec, args));
        let forward = match is_local {
            true => Forward::redirect(*caller, placed),
            false => Forward {
                caller: *caller,
                placement: placed,
                command: command.bytes[..command.head.length].to_vec(),
                level: command.local.map_or(Durability::Low, level_of),
                frozen_in: self.catalog.undecided().map(|_| self.catalog.slots().start),
            },
        };
        host.misrouted(command.origin, forward);
    }

    /// Ends the waits for keys that this group no longer serves.
    pub fn end_misplaced_waits(&mut self, host: &mut impl Host) {
        let slots = self.catalog.slots();
        let misplaced = |(id, waiter): (_, &Waiter)| {
            let placed = placement_of(waiter);
            (!placed.is_within(slots)).then_some((id, placed))
        };
        let mut ended: Vec<_> = self.waiting.waiters.iter().filter_map(misplaced).collect();
        ended.sort_unstable_by_key(|(id, _)| *id);
        for (id, placed) in ended {
            self.end_wait(id, unblock_reason(placed), host);
        }
    }
}

#[cfg(feature = "sim")]
impl Shard {
    /// Tells the simulator the slot of a command that is about to run.
    pub(super) fn report_served(&mut self, command: &Command<'_>) {
        use crate::raft::probe::{Promise, report};
        let none = SlotRange { start: 0, end: 0 };
        if let Some(Placement::Slot(slot)) = self.misplaced(command, none) {
            let (group, index) = (self.catalog.slots().start, self.applied);
            report(Promise::Serves { group, slot, index });
        }
    }

    /// The slots that the group serves. `None` while a split or bootstrap is unfinished, or an unowned key remains.
    pub fn converged_slots(&self) -> Option<SlotRange> {
        let (catalog, slots) = (&self.catalog, self.catalog.slots());
        let mut entries = self.keyspace.databases().flat_map(|db| db.table().iter());
        let is_clean = entries.all(|entry| slots.contains(slot_of(entry.key())));
        (is_clean && !catalog.has_unowned_keys() && catalog.planned_groups() == 1).then_some(slots)
    }
}

fn placement_of(waiter: &Waiter) -> Placement {
    let mut spans = Vec::new();
    let head = mutation::head(&waiter.command);
    let args = head.and_then(|head| mutation::args(&waiter.command, head, &mut spans));
    args.map_or(Placement::Anywhere, |args| placement(waiter.spec, args))
}

fn unblock_reason(placed: Placement) -> UnblockReason {
    match placed.is_refused() {
        true => UnblockReason::Failed(placement_error(placed)),
        false => UnblockReason::Moved(placed),
    }
}

/// Redirects a waiter's client, and marks the caller as internal so that the shard's reply is discarded.
pub(super) fn redirect(waiter: &mut Waiter, placed: Placement, host: &mut impl Host) {
    host.misrouted(waiter.origin, Forward::redirect(waiter.caller, placed));
    waiter.caller.client = INTERNAL_CLIENT;
}
