//! Checks hash slot ownership when a command is applied, in a cluster whose slots are divided among several Raft
//! groups.
//!
//! The node that accepts a command routes it, but a split or a move of its slot may commit before the command does.
//! So every replica checks again at the command's log position. A command whose slot has moved changes nothing, and is
//! returned to its client's node, which forwards it. So is a command on a slot that a transaction has locked.

use std::sync::Arc;

use crate::base::config::Durability;
use crate::base::slot::{Placement, slot_of};
use crate::command::cross_group::{
    LOCKED_REPLY, MISROUTED_REPLY, unsorted_key_slots, waits_for_lock,
};
use crate::command::wait_parts::can_run_as_parts;
use crate::command::{Spec, mutation, placement, placement_error, placement_in_scope};
use crate::net::resp::{Span, encode_error};

use super::connection_order::Handback;
use super::delivery::{BatchOrigin, Caller, INTERNAL_CLIENT, OnLock, REMOTE_ORIGIN_CORE};
use super::execute::{Command, Host};
use super::waiting::{UnblockReason, Waiter};
use super::worker::Shard;

/// A command that must be forwarded to another group.
#[derive(Debug)]
pub struct ForwardedCommand {
    pub caller: Caller,
    /// Where the command must run, which determines the target group.
    pub placement: Placement,
    /// The command, in the encoding of the Raft log. Empty if it cannot be forwarded, in which case its client gets
    /// `MOVED`.
    pub command: Vec<u8>,
    pub durability: Durability,
    /// Set if this node's group declined the command during a split that could still be aborted, or at any time after it
    /// first paused slots for a move, or because it covers all slots. Later commands of the same connection may run in
    /// that group ahead of it.
    pub returned_by_group: Option<Handback>,
}

/// A blocking command that no shard of its client's node can run, because its keys lie in another group or in several
/// slots.
#[derive(Debug)]
pub struct RemoteWait {
    pub caller: Caller,
    /// In the encoding of the Raft log.
    pub command: Arc<[u8]>,
    /// `None` for the server's default.
    pub durability: Option<Durability>,
    /// On the monotonic clock.
    pub deadline_ms: Option<u64>,
    /// The connection's last blocking request was the same, and had to wait.
    pub is_likely_to_block: bool,
    /// The client has already waited on a shard, so a key of another type is no error any more.
    pub has_blocked: bool,
}

/// Why a group does not run a command.
#[derive(Debug, Clone, Copy)]
pub(super) struct Decline {
    pub placement: Placement,
    /// The group serves the command's slots, but one of them is locked.
    pub is_locked: bool,
}

impl Decline {
    /// The reply that tells another node so.
    fn reply(self) -> &'static [u8] {
        match self.placement {
            _ if self.is_locked => LOCKED_REPLY,
            Placement::SeveralSlots => MISROUTED_REPLY,
            _ => b"",
        }
    }
}

/// Where a command must run; `None` if it is malformed.
#[inline]
pub(super) fn placement_of(
    command: &Command<'_>,
    is_cluster_scope: bool,
    spans: &mut Vec<Span>,
) -> Option<Placement> {
    Some(match command.spec.is_single_key() {
        true => Placement::Slot(slot_of(mutation::first_argument(command.bytes)?)),
        false => placement_in_scope(
            command.spec,
            mutation::parse_args(command.bytes, command.header, spans)?,
            is_cluster_scope && command.header.slot != mutation::LOCAL_GROUP_SLOTS,
        ),
    })
}

impl Command<'_> {
    fn ignores_locks(&self) -> bool {
        #[cfg(feature = "sim")]
        if crate::rt::sim::has_bug(crate::rt::sim::Bug::ReadPastLock)
            && self.caller.is_some_and(|caller| caller.is_read)
        {
            return true;
        }
        self.local_batch
            .is_some_and(|batch| batch.on_lock == OnLock::Run)
    }
}

impl ForwardedCommand {
    /// A request to redirect the client with `MOVED`, for a command that cannot be forwarded, such as a blocking one.
    fn redirect(caller: Caller, placement: Placement) -> ForwardedCommand {
        ForwardedCommand {
            caller,
            placement,
            command: Vec::new(),
            durability: Durability::Low,
            returned_by_group: None,
        }
    }
}

impl Shard {
    pub fn set_redirects(&mut self, redirects: bool) {
        self.redirects = redirects;
    }

    /// Returns why a command of the current delivery cannot run here, if it cannot.
    #[inline]
    pub(super) fn check_slots(&mut self, command: &Command<'_>) -> Option<Decline> {
        let served = self.served_slots.as_ref()?;
        #[cfg(feature = "sim")]
        if crate::rt::sim::has_bug(crate::rt::sim::Bug::ExpireImportedKeys)
            && command.spec.id == crate::command::EXPIRE_ID
            && self.catalog.import().is_some()
        {
            return None;
        }
        let placement = placement_of(command, self.is_cluster_scope, &mut self.spans)?;
        let locked = self
            .catalog
            .locked_slots()
            .filter(|_| !command.ignores_locks());
        let (is_served, is_locked) = match placement {
            Placement::Slot(slot) => (
                served.slots.contains(slot),
                locked.is_some_and(|locked| waits_for_lock(command.spec, slot, locked)),
            ),
            Placement::SeveralSlots => {
                let slots = unsorted_key_slots(
                    command.spec,
                    mutation::parse_args(command.bytes, command.header, &mut self.spans)?,
                );
                (
                    slots.iter().all(|slot| served.slots.contains(*slot)),
                    locked.is_some_and(|locked| slots.iter().any(|slot| locked.contains(*slot))),
                )
            }
            _ => (served.can_run(placement), false),
        };
        (!is_served || is_locked).then_some(Decline {
            placement,
            is_locked: is_served,
        })
    }

    /// Whether a direct read that starts now could miss a transaction that has committed in another group.
    /// The other shards lend their keyspaces for each lock, and learn of it when they get them back.
    #[inline]
    pub fn may_have_locked_slots(&self) -> bool {
        self.catalog.is_partitioned()
            && (self.catalog.locked_slots().is_some() || self.is_keyspace_lent())
    }

    /// Rejects or forwards a command that cannot run here.
    #[cold]
    pub(super) fn reject_or_forward(
        &mut self,
        command: &Command<'_>,
        decline: Decline,
        host: &mut impl Host,
    ) {
        let target = decline.placement;
        let Some(caller) = command.caller else {
            return;
        };
        if let Some(id) = caller.waiter() {
            return self.end_wait_without_retry(
                id,
                command,
                self.unblock_reason(command.spec, target),
                host,
            );
        }
        if let Some(wait) = self.as_remote_wait(command, target) {
            return host.hand_back_wait(wait);
        }
        if target.is_unroutable() {
            let error = placement_error(target, self.is_cluster_scope);
            return host.reply(command.origin, caller, &mut |out| encode_error(&error, out));
        }
        // Do not forward the node's own deletions: each group expires and evicts its own keys.
        if caller.client == INTERNAL_CLIENT && target != Placement::FirstGroup {
            return;
        }
        if command.origin == REMOTE_ORIGIN_CORE {
            return host.reply(command.origin, caller, &mut |out| {
                out.extend_from_slice(decline.reply())
            });
        }
        let args = mutation::parse_args(command.bytes, command.header, &mut self.spans);

        let is_local = !target.needs_coordinator()
            && !self.catalog.is_cluster_scope_on_node(self.redirects)
            && args.is_some_and(|args| caller.cannot_be_forwarded(command.spec, args));
        // A delivery's slots are those at its start, so the catalog may already serve the slot again.
        let is_owned = target
            .slot()
            .is_some_and(|slot| self.catalog.owned_slots().contains(slot));
        // A command that is declined after a handover must queue behind those that were declined in its pause.
        let follows_pause = target.slot().is_some() && self.catalog.pause_count() > 0;
        let may_serve_again = is_owned || follows_pause || self.catalog.undecided_split().is_some();
        let on_lock = command.local_batch.map(|batch| batch.on_lock);
        let may_return = Handback::is_needed(target, on_lock, may_serve_again);
        let forward = match is_local {
            true => ForwardedCommand::redirect(*caller, target),
            false => ForwardedCommand {
                caller: *caller,
                placement: target,
                command: command.bytes[..command.header.length].to_vec(),
                durability: command
                    .local_batch
                    .map_or(Durability::Low, BatchOrigin::durability),
                returned_by_group: may_return.then(|| Handback::new(&self.catalog)),
            },
        };
        host.forward_misrouted(forward);
    }

    /// Unblocks the clients blocked on keys whose slots this group no longer owns.
    pub fn unblock_clients_on_moved_slots(&mut self, host: &mut impl Host) {
        let (group, slots) = (self.catalog.group_id(), self.catalog.owned_slots());
        let misplaced = |(id, waiter): (_, &Waiter)| {
            let target = placement_of_waiter(waiter);
            (!target.can_run_in(group, |slot| slots.contains(slot)))
                .then(|| (id, self.unblock_reason(waiter.spec, target)))
        };
        let mut ended: Vec<_> = self.waiting.waiters.iter().filter_map(misplaced).collect();
        ended.sort_unstable_by_key(|(id, _)| *id);
        for (id, reason) in ended {
            self.end_wait(id, reason, host);
        }
    }

    fn can_wait_remotely(&self, spec: &Spec, target: Placement) -> bool {
        self.catalog.is_cluster_scope_on_node(self.redirects) && can_run_as_parts(spec, target)
    }

    /// Converts a declined command, if it is a local client's and may block.
    fn as_remote_wait(&mut self, command: &Command<'_>, target: Placement) -> Option<RemoteWait> {
        if command.origin == REMOTE_ORIGIN_CORE || !self.can_wait_remotely(command.spec, target) {
            return None;
        }
        let args = mutation::parse_args(command.bytes, command.header, &mut self.spans)?;
        Some(RemoteWait {
            caller: *command.caller?,
            deadline_ms: command.wait_deadline_ms((command.spec.blocking?.timeout_ms)(args)?),
            command: command.bytes[..command.header.length].into(),
            durability: command.wait_durability(),
            is_likely_to_block: false,
            has_blocked: false,
        })
    }

    fn unblock_reason(&self, spec: &Spec, target: Placement) -> UnblockReason {
        match target.is_unroutable() {
            _ if self.can_wait_remotely(spec, target) => UnblockReason::HandedBack,
            true => UnblockReason::Failed(placement_error(target, self.is_cluster_scope).into()),
            false => UnblockReason::Moved(target),
        }
    }
}

#[cfg(feature = "sim")]
impl Shard {
    /// Tells the simulator the slot of a command that is about to run.
    pub(super) fn report_served_slot(&mut self, command: &Command<'_>) {
        use crate::raft::probe::{Guarantee, report};
        if let Some(Placement::Slot(slot)) =
            placement_of(command, self.is_cluster_scope, &mut self.spans)
        {
            let (group, index) = (self.catalog.group_id(), self.applied_index);
            let slot_epoch = self
                .catalog
                .slot_owners()
                .claim(slot)
                .map_or(0, |claim| claim.epoch);
            let is_write = !command.caller.is_some_and(|caller| caller.is_read);
            report(Guarantee::ServesSlot {
                group,
                slot,
                slot_epoch,
                index,
                write_version: is_write.then_some(command.version),
            });
        }
    }

    /// The slots that the group serves. `None` while a group split or cluster bootstrap is unfinished, or while this
    /// shard still stores a key of another group.
    pub fn owned_slots_if_stable(&self) -> Option<crate::base::slot_set::SlotSet> {
        let (catalog, slots) = (&self.catalog, self.catalog.owned_slots());
        let is_moving = catalog.outgoing_move().is_some() || catalog.import().is_some();
        let mut entries = self.keyspace.databases().flat_map(|db| db.table().iter());
        let is_clean = entries.all(|entry| slots.contains(slot_of(entry.key())));
        (is_clean
            && !is_moving
            && !catalog.has_unowned_keys()
            && catalog.planned_group_count() == 1)
            .then(|| slots.clone())
    }
}

fn placement_of_waiter(waiter: &Waiter) -> Placement {
    let mut spans = Vec::new();
    let header = mutation::parse_header(&waiter.command);
    let args = header.and_then(|header| mutation::parse_args(&waiter.command, header, &mut spans));
    args.map_or(Placement::Anywhere, |args| placement(waiter.spec, args))
}

/// Redirects a blocked client with `MOVED`. Replaces its client id with `INTERNAL_CLIENT`, so that the shard's reply is
/// discarded.
pub(super) fn redirect(waiter: &mut Waiter, target: Placement, host: &mut impl Host) {
    host.forward_misrouted(ForwardedCommand::redirect(waiter.caller, target));
    waiter.caller.client = INTERNAL_CLIENT;
}

/// Like [`redirect`], but the client keeps waiting.
pub(super) fn hand_back(waiter: &mut Waiter, host: &mut impl Host) {
    host.hand_back_wait(RemoteWait {
        caller: waiter.caller,
        command: waiter.command.clone(),
        durability: waiter.durability,
        deadline_ms: waiter.deadline_ms,
        is_likely_to_block: true,
        has_blocked: true,
    });
    waiter.caller.client = INTERNAL_CLIENT;
}
