//! Routes requests in a partitioned cluster, whose slots are divided among several Raft groups. A request for another
//! group's slot is forwarded or redirected, and one over several slots is rejected unless it can be divided. A cluster
//! of one group runs all cross-slot requests, and counts them so that `RAFT SPLIT` can warn about them.

pub(super) mod script_lookup;

use crate::base::config::{Consistency, Durability};
use crate::base::error::Unavailable;
use crate::base::limits::FORWARD_BYTES_PER_CLIENT_MAX;
use crate::base::slot::{Placement, slot_of};
use crate::client::{Client, Flow, Request, encode_client_command};
use crate::command::cross_group::key_slots;
use crate::command::wait_parts::can_run_as_parts;
use crate::command::{
    CACHE_SCRIPT_ID, Flags, Group, Route, Sha, Spec, by_id, decode_queued_command,
    is_replicaof_command, mutation, placement_error, placement_in_scope, transaction_args,
};
use crate::features::pubsub::Scripts;
use crate::net::resp::{Args, Failure};
use crate::node::core::engine::Engine;
use crate::node::order::submission::internal_caller;
use crate::shard::connection_order::RequestOrder;
use crate::shard::{Caller, CallerPath, ForwardedCommand};

use super::scope::{answers_for_other_groups, has_cluster_scope, is_cluster_scope};
use super::write::wakeups::may_wake_waiter;
use script_lookup::must_look_up_script;

impl Engine {
    /// Routes a keyspace command by its placement: the slot or Raft group in which it must run.
    #[inline(never)]
    pub(super) fn route_by_placement(
        &mut self,
        client: &mut Client,
        request: Request<'_>,
        durability: Option<Durability>,
    ) -> Flow {
        let Request { id, spec, args, .. } = request;
        if spec.group == Group::Scripting && must_look_up_script(self, client, id, spec, args) {
            return Flow::Retry;
        }
        let mut target = placement_in_scope(spec, args, has_cluster_scope(self, client));
        if self.orders_writes(client) {
            match order_in_pipeline(self, client, (spec, args), target) {
                RequestOrder::Direct => {}
                RequestOrder::Chained => target = Placement::SeveralSlots,
                RequestOrder::Wait => return Flow::Retry,
            }
        }
        if self.could_overtake(client, target) {
            return Flow::Retry;
        }
        if self.outbox.routing.slots.is_some() {
            let is_remote = !self.runs_in_local_group(target);
            if spec.group == Group::Scripting {
                self.remember_scripts(spec, args, is_remote);
            }
            if is_remote {
                return self.route_to_other_group(client, request, target, durability);
            }
            if self.must_wait_for_earlier_batch(client, (spec.writes(), durability)) {
                return Flow::Retry;
            }
        }
        let flow = self.route_in_local_group(client, request, durability);
        if target.in_scope(false).is_unroutable()
            && flow != Flow::Retry
            && !is_replicaof_command(spec)
        {
            self.outbox.routing.record_cross_slot(spec.name);
        } else if matches!(target, Placement::Anywhere | Placement::AllSlots) && flow != Flow::Retry
        {
            self.outbox
                .routing
                .record_if_keyspace_wide(spec, spec.name, &client.session);
        }
        flow
    }

    /// Whether a command goes to this group's shards directly. A change of the shared catalog (users, cluster-wide
    /// settings, scripts) never does: its reply has to wait for the other groups.
    #[inline]
    pub(super) fn runs_in_local_group(&self, target: Placement) -> bool {
        let served = self.outbox.routing.slots.as_ref();
        served.is_none_or(|served| target != Placement::FirstGroup && served.can_run(target))
    }

    /// Whether a connection's requests must take effect in order, although their slots may lie in several groups.
    #[inline]
    pub(super) fn orders_writes(&self, client: &Client) -> bool {
        self.catalog.orders_pipelines() && answers_for_other_groups(self, client)
    }

    /// Whether a command for `target` must wait for its connection's commands in flight.
    #[inline]
    pub(super) fn could_overtake(&self, client: &mut Client, target: Placement) -> bool {
        let in_flight = client.in_flight();
        !client
            .order
            .may_route(target, self.outbox.routing.slot_change_count, in_flight)
    }

    /// The error, such as `MOVED`, for a command that this group cannot run; `None` if the command should be forwarded.
    pub(super) fn routing_error(&self, client: &Client, target: Placement) -> Option<Failure> {
        let Placement::Slot(slot) = target else {
            return target
                .in_scope(has_cluster_scope(self, client))
                .is_unroutable()
                .then(|| placement_error(target, is_cluster_scope(self)).into());
        };
        if !self.admission.redirects() || has_cluster_scope(self, client) {
            return None;
        }
        // Until the target group's leader is known, the command is forwarded, because a redirected client would exceed
        // its limit on redirections.
        let (group, leader) = self.outbox.routing.routes.lookup(slot)?;
        let leader = leader.filter(|_| group != self.catalog.group_id())?;
        Some(Unavailable::moved(slot, leader).into())
    }

    /// Whether a connection has to wait before it forwards another command.
    pub(super) fn must_wait_to_forward(&self, client: &mut Client, target: Placement) -> bool {
        if !client.has_ordered_request_in_flight() {
            client.forwarding.bytes = 0;
        }
        !client.order.may_forward(target, client.in_flight())
            || !client.read_window.has_capacity()
            || client.forwarding.bytes > FORWARD_BYTES_PER_CLIENT_MAX
    }

    fn route_to_other_group(
        &mut self,
        client: &mut Client,
        request: Request<'_>,
        target: Placement,
        durability: Option<Durability>,
    ) -> Flow {
        let Request { id, spec, args, .. } = request;
        if can_run_as_parts(spec, target)
            && (target == Placement::CrossSlot || spec.blocks(args))
            && has_cluster_scope(self, client)
        {
            return self.dispatch_remote_wait(client, request, durability);
        }
        if let Some(error) = self.routing_error(client, target) {
            return self.refuse(client, error);
        }
        if self.must_wait_to_forward(client, target)
            || spec.group == Group::Scripting
                && !self.count_subscribers(client, id, Scripts::Single(spec, args))
        {
            return Flow::Retry;
        }
        if target == Placement::AllSlots && !spec.writes() {
            // The groups run internal commands, which the statistics hide.
            self.metrics.record_untimed_call(spec.id, false);
        }
        self.forward(client, request, target, (spec.writes(), durability));
        Flow::Continue
    }

    /// Submits a change of the users or of the cluster-wide settings. In a partitioned cluster it is written in group
    /// 0, from which the other groups copy it.
    pub(super) fn write_shared_catalog(
        &mut self,
        client: &mut Client,
        id: u64,
        command: u16,
        args: Args<'_>,
    ) {
        let durability = client.session.durability;
        match by_id(command).filter(|_| self.outbox.routing.slots.is_some()) {
            Some(spec) => self.forward(
                client,
                Request::new(id, spec, args),
                Placement::FirstGroup,
                (true, durability),
            ),
            None => self.push_write(
                client,
                id,
                command,
                mutation::NO_SINGLE_SLOT,
                args,
                durability,
            ),
        }
    }

    /// Forwards a command to the group that serves `target`: as a write at `durability` if `writes` is set, otherwise
    /// as a read.
    pub(super) fn forward(
        &mut self,
        client: &mut Client,
        request: Request<'_>,
        target: Placement,
        (mut writes, durability): (bool, Option<Durability>),
    ) {
        let Request { id, spec, args, .. } = request;
        let level = self.write_durability(spec.id, durability);
        let mut caller = Caller {
            is_read: !writes,
            path: CallerPath::Ordered,
            ..client.caller(self.core, id, 0)
        };
        let mut command = Vec::new();
        if target.runs_alone()
            || has_cluster_scope(self, client)
            || !caller.cannot_be_forwarded(spec, args)
        {
            if spec.group == Group::Scripting || transaction_args(spec, args).is_some() {
                match target {
                    Placement::Slot(slot) => self.send_scripts(client, caller, (spec, args), slot),
                    Placement::SeveralSlots if has_script(spec, args) => {
                        let queued_count = self.outbox.routing.forwards.len();
                        for slot in self
                            .outbox
                            .routing
                            .one_slot_per_group(key_slots(spec, args))
                        {
                            self.send_scripts(client, caller, (spec, args), slot);
                        }
                        // The coordinator's reads would overtake the scripts.
                        writes |= self.outbox.routing.forwards.len() > queued_count;
                        caller.is_read = !writes;
                    }
                    _ => {}
                }
            }
            // Store no slot in a script's command header: the shards that the script needs are determined when it is
            // applied.
            let slot = (spec.is_single_key() && spec.group != Group::Scripting)
                .then(|| target.slot().unwrap_or_else(|| slot_of(args.get(1))));
            let header = (
                spec.id,
                slot.unwrap_or(mutation::NO_SINGLE_SLOT),
                client.session.db,
            );
            encode_client_command(client, &self.catalog, &mut command, header, args);
        }
        caller.seq = client.reserve_ordered_reply();
        if spec.flags.has(Flags::POP) && !command.is_empty() {
            let (pops, to) = (&mut self.outbox.pops, (&mut *client, &caller));
            pops.track(to, (spec, durability), (&mut command, 0), &self.catalog);
        }
        if !writes {
            client.read_window.start();
        }
        // The connection accepts no further request until the reply arrives.
        if target.runs_alone() || spec.blocks(args) {
            client.start_blocking_command(0);
        }
        client.forwarding.bytes += command.len();
        client.order.on_forwarded(target);
        self.outbox.routing.forwards.push(ForwardedCommand {
            caller,
            placement: target,
            command,
            durability: level,
            returned_by_group: None,
        });
    }

    /// Remembers the script bodies sent with `EVAL`, so that an `EVALSHA` sent to this node works whichever group runs
    /// it. If the command `is_remote` or may have to wait for a lock, they are also stored in the local group.
    pub(super) fn remember_scripts(&mut self, spec: &Spec, args: Args<'_>, is_remote: bool) {
        for_each_script(spec, args, &mut |name, body| {
            if !matches!(name, "eval" | "eval_ro") {
                return;
            }
            let sha = Sha::from_body(body);
            let is_new = self.catalog.script(sha.as_bytes()).is_none()
                && self.outbox.routing.remember_script(sha, body);
            if is_new && (is_remote || self.outbox.routing.expects_locks) && self.has_capacity() {
                self.writes
                    .push(internal_caller(self.core), false, |commands| {
                        mutation::write_slices(
                            commands,
                            CACHE_SCRIPT_ID,
                            mutation::NO_SINGLE_SLOT,
                            0,
                            &[body],
                        );
                    });
            }
        });
    }

    /// Sends the bodies of remembered scripts to the target group, ahead of a command that refers to them.
    fn send_scripts(
        &mut self,
        client: &mut Client,
        caller: Caller,
        (spec, args): (&Spec, Args<'_>),
        slot: u16,
    ) {
        // Use the client's durability: a log entry that is not fsynced could keep the target group's nodes from voting
        // after a power loss.
        let level = self.keyspace_write_durability(client.session.durability);
        let routing = &mut self.outbox.routing;
        for_each_script(spec, args, &mut |name, script| {
            let is_query = name == "script|exists";
            let sha = match name {
                // As a read it caches nothing there, and its reply may precede the write to the local group.
                "eval_ro" => Some(Sha::from_body(script))
                    .filter(|sha| self.catalog.script(sha.as_bytes()).is_none()),
                _ => Sha::parse(script).filter(|_| is_query || name.starts_with("evalsha")),
            };
            let Some(body) =
                sha.and_then(|sha| routing.script_to_send(&self.catalog, sha, slot, is_query))
            else {
                return;
            };
            let mut command = Vec::new();
            mutation::write_slices(
                &mut command,
                CACHE_SCRIPT_ID,
                mutation::NO_SINGLE_SLOT,
                0,
                &[&body],
            );
            routing.forwards.push(ForwardedCommand {
                caller: Caller {
                    seq: client.reserve_discarded_reply(),
                    is_read: false,
                    ..caller
                },
                placement: Placement::Slot(slot),
                command,
                durability: level.min(Durability::High),
                returned_by_group: None,
            });
        });
    }
}

/// The error for a write that has waited behind a refused one, unless the connection's writes need not keep their order.
pub(super) fn refusal_of_earlier_write(
    engine: &Engine,
    client: &mut Client,
) -> Option<Unavailable> {
    let is_ordered = !engine.catalog.is_partitioned() || engine.orders_writes(client);
    client.backlog.refusal().filter(|_| is_ordered)
}

/// Under `ordered-pipelines`, decides how a command keeps its place. A read that may be stale waits for no other slot,
/// but joins the writes before it rather than wait for them.
fn order_in_pipeline(
    engine: &Engine,
    client: &mut Client,
    (spec, args): (&Spec, Args<'_>),
    target: Placement,
) -> RequestOrder {
    // In a transaction, a command would not block, a pop could not be undone, and a later command could take what a
    // blocked client is due.
    let can_chain = matches!(target, Placement::Slot(_))
        && !spec.blocks(args)
        && !spec.flags.has(Flags::POP)
        && !may_wake_waiter(
            &engine.outbox.waited_keys,
            client,
            (spec, args),
            engine.now_ms,
        );
    let may_be_stale = engine.consistency_of(client) != Consistency::Linearizable;
    let takes_a_round_trip = spec.writes() || !may_be_stale && !engine.runs_in_local_group(target);
    let in_flight = client.in_flight();
    client.order.predict_pipeline(takes_a_round_trip, in_flight);
    if spec.writes() || !may_be_stale {
        return client.order.order_request(target, can_chain, in_flight);
    }
    match client.order.is_chaining(in_flight) && can_chain && spec.is_single_key() {
        true => RequestOrder::Chained,
        false => RequestOrder::Direct,
    }
}

fn has_script(spec: &Spec, args: Args<'_>) -> bool {
    let mut has_script = false;
    for_each_script(spec, args, &mut |_, _| has_script = true);
    has_script
}

/// Calls `each` with the name and the first argument of a command that runs a script, or of each such command in a
/// transaction. `SCRIPT EXISTS` counts once for each SHA-1.
fn for_each_script(spec: &Spec, args: Args<'_>, each: &mut dyn FnMut(&str, &[u8])) {
    if let Some(transaction) = transaction_args(spec, args) {
        let mut spans = Vec::new();
        for queued in transaction.iter_from(2) {
            if let Some((spec, _, args)) = decode_queued_command(queued, &mut spans) {
                for_each_script(spec, args, each);
            }
        }
    } else if spec.group == Group::Scripting && spec.name == "script|exists" {
        args.iter_from(2).for_each(|sha| each(spec.name, sha));
    } else if spec.group == Group::Scripting && matches!(spec.route, Route::Read | Route::Write) {
        each(spec.name, args.try_get(1).unwrap_or_default());
    }
}
