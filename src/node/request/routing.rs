//! Requests in a partitioned cluster: those of another group are forwarded or redirected, and those over several slots
//! are refused. With one group, the latter are only counted.

use crate::base::config::Durability;
use crate::base::limits::FORWARD_CLIENT_BYTES;
use crate::base::slot::Placement;
use crate::client::{Client, Flow, Request, write_command};
use crate::command::{
    CACHE_SCRIPT, EXEC, Group, Route, Sha, Spec, by_id, is_replicaof_command, mutation, placement,
    placement_error, queued_command,
};
use crate::features::pubsub::Scripts;
use crate::net::resp::{Args, Error};
use crate::node::core::engine::Engine;
use crate::node::order::submission::internal_caller;
use crate::shard::{Caller, Forward};

impl Engine {
    /// Routes a command on the keyspace whose placement matters.
    #[inline(never)]
    pub(super) fn route_by_placement(
        &mut self,
        client: &mut Client,
        request: Request<'_>,
        durability: Option<Durability>,
    ) -> Flow {
        let Request { spec, args, .. } = request;
        let target = placement(spec, args);
        if self.awaits_old_routes(client) {
            return Flow::Wait;
        }
        if self.outbox.partition.slots.is_some() {
            let is_remote = !self.runs_here(target);
            if spec.group == Group::Scripting {
                self.remember_scripts(spec, args, is_remote);
            }
            if is_remote {
                return self.route_to_other_group(client, request, target, durability);
            }
        }
        let flow = self.route_local(client, request, durability);
        if target.is_refused() && flow != Flow::Wait && !is_replicaof_command(spec) {
            self.outbox.partition.record_cross_slot(spec.name);
        } else if target == Placement::Anywhere && flow != Flow::Wait {
            self.outbox
                .partition
                .record_if_per_group(spec, &client.session);
        }
        flow
    }

    /// Whether a command goes to this group's shards directly. A change of the shared catalog never does: its reply
    /// has to wait for the other groups.
    #[inline]
    pub(super) fn runs_here(&self, target: Placement) -> bool {
        let slots = self.outbox.partition.slots;
        slots.is_none_or(|slots| target != Placement::Shared && target.is_within(slots))
    }

    /// Whether a connection has commands in flight that were routed before the group's slots changed. They may yet be
    /// bounced or forwarded, and nothing may overtake them.
    #[inline]
    pub(super) fn awaits_old_routes(&self, client: &mut Client) -> bool {
        let slot_changes = self.outbox.partition.slot_changes;
        if client.forwarding.routed_at != slot_changes
            && (client.has_ordered() || client.has_remote())
        {
            return true;
        }
        client.forwarding.routed_at = slot_changes;
        false
    }

    /// The error for a command that does not run here and is not to be forwarded.
    pub(super) fn refusal(&self, target: Placement) -> Option<Error> {
        let Placement::Slot(slot) = target else {
            return target.is_refused().then(|| placement_error(target));
        };
        // Until the leader is known the command is forwarded: a client would run out of redirections.
        let (group, leader) = self
            .outbox
            .partition
            .routes
            .of(slot)
            .filter(|_| self.admission.redirects())?;
        let leader = leader.filter(|_| group != self.catalog.slots().start)?;
        Some(Error::new(format!("MOVED {slot} {leader}")))
    }

    /// Whether a connection has to wait before it forwards another command.
    pub(super) fn awaits_forwarded(&self, client: &mut Client, target: Placement) -> bool {
        if !client.has_ordered() {
            client.forwarding.bytes = 0;
        }
        client.has_remote()
            || !client.reads.has_capacity()
            || client.forwarding.bytes > FORWARD_CLIENT_BYTES
            || target == Placement::Shared && client.has_ordered()
    }

    fn route_to_other_group(
        &mut self,
        client: &mut Client,
        request: Request<'_>,
        target: Placement,
        durability: Option<Durability>,
    ) -> Flow {
        let Request { id, spec, args } = request;
        if let Some(error) = self.refusal(target) {
            return self.refuse(client, error);
        }
        if self.awaits_forwarded(client, target)
            || spec.group == Group::Scripting
                && !self.count_subscribers(client, id, Scripts::One(spec, args))
        {
            return Flow::Wait;
        }
        self.forward(client, request, target, (spec.writes(), durability));
        Flow::Continue
    }

    /// Writes a change of the users or of the cluster-wide settings, in the group that keeps them.
    pub(super) fn write_shared(
        &mut self,
        client: &mut Client,
        id: u64,
        command: u16,
        args: Args<'_>,
    ) {
        let durability = client.session.durability;
        match by_id(command).filter(|_| self.outbox.partition.slots.is_some()) {
            Some(spec) => self.forward(
                client,
                Request { id, spec, args },
                Placement::Shared,
                (true, durability),
            ),
            None => self.push_write(client, id, command, mutation::MANY, args, durability),
        }
    }

    /// Sends a command to the group of its placement, as a write at that durability or as a read.
    pub(super) fn forward(
        &mut self,
        client: &mut Client,
        request: Request<'_>,
        target: Placement,
        (writes, durability): (bool, Option<Durability>),
    ) {
        let Request { id, spec, args } = request;
        let level = self.write_level(spec.id, durability);
        let mut caller = Caller {
            read: !writes,
            ordered: true,
            ..client.caller(self.core, id, 0)
        };
        let mut command = Vec::new();
        if target == Placement::Shared || !caller.needs_own_group(spec, args) {
            if let (Placement::Slot(slot), true) =
                (target, spec.group == Group::Scripting || spec.id == EXEC)
            {
                self.send_scripts(client, caller, (spec, args), slot);
            }
            // A script's shard is determined at its log position.
            let slot = target
                .slot()
                .filter(|_| spec.is_single_key() && spec.group != Group::Scripting);
            let head = (spec.id, slot.unwrap_or(mutation::MANY), client.session.db);
            write_command(client, &self.catalog, &mut command, head, args);
        }
        caller.seq = client.await_ordered();
        if !writes {
            client.reads.start();
        }
        // The connection accepts no further request until the reply arrives.
        if target == Placement::Shared || spec.blocks(args) {
            client.block(0);
        }
        client.forwarding.bytes += command.len();
        self.outbox.partition.forwards.push(Forward {
            caller,
            placement: target,
            command,
            level,
            frozen_in: None,
        });
    }

    /// Remembers the scripts that `EVAL` brings, so that `EVALSHA` finds them through this node in any group. If the
    /// command `is_remote`, they are also stored in the local group.
    pub(super) fn remember_scripts(&mut self, spec: &Spec, args: Args<'_>, is_remote: bool) {
        each_script(spec, args, &mut |name, body| {
            if !matches!(name, "eval" | "eval_ro") {
                return;
            }
            let sha = Sha::of(body);
            let is_new = self.catalog.script(sha.as_bytes()).is_none()
                && self.outbox.partition.remember_script(sha, body);
            if is_new && is_remote && self.has_capacity() {
                self.writes
                    .push(internal_caller(self.core), false, |commands| {
                        mutation::write_slices(commands, CACHE_SCRIPT, mutation::MANY, 0, &[body]);
                    });
            }
        });
    }

    /// Sends the bodies of such scripts ahead of a command that names them.
    fn send_scripts(
        &mut self,
        client: &mut Client,
        caller: Caller,
        (spec, args): (&Spec, Args<'_>),
        slot: u16,
    ) {
        // Use the client's durability: an unsynced entry could keep that group's nodes from voting after a power loss.
        let level = self.durability(client.session.durability);
        let partition = &mut self.outbox.partition;
        each_script(spec, args, &mut |name, sha| {
            let sha = Sha::parse(sha).filter(|_| name.starts_with("evalsha"));
            let Some(body) = sha.and_then(|sha| partition.script_to_send(&self.catalog, sha, slot))
            else {
                return;
            };
            let mut command = Vec::new();
            mutation::write_slices(&mut command, CACHE_SCRIPT, mutation::MANY, 0, &[&body]);
            partition.forwards.push(Forward {
                caller: Caller {
                    seq: client.await_discarded(),
                    read: false,
                    ..caller
                },
                placement: Placement::Slot(slot),
                command,
                level: level.min(Durability::High),
                frozen_in: None,
            });
        });
    }
}

/// Calls `each` with the name and the first argument of a command that runs a script, or of those in a transaction.
fn each_script(spec: &Spec, args: Args<'_>, each: &mut dyn FnMut(&str, &[u8])) {
    if spec.id == EXEC {
        let mut spans = Vec::new();
        for queued in args.iter_from(2) {
            if let Some((spec, _, args)) = queued_command(queued, &mut spans) {
                each_script(spec, args, each);
            }
        }
    } else if spec.group == Group::Scripting && matches!(spec.route, Route::Read | Route::Write) {
        each(spec.name, args.at(1).unwrap_or_default());
    }
}
