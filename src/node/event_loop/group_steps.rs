//! The event loop's steps in a cluster of several Raft groups: forwarding commands to other groups, returning their
//! replies, and cleaning up after a *split*, which moves part of a group's slots to a new group. They also connect the
//! cores to the remote waits and event streams on the *Raft core*, the event loop thread that runs Raft.

use std::collections::BTreeMap;

use crate::base::hint::unlikely;
use crate::base::slot::Placement;
use crate::client::{Clients, INTERNAL_CLIENT, WaitHandle};
use crate::command::{decode_queued_command, placement_in_scope};
use crate::features::tracking::{ClientRef, TrackingMessage};
use crate::node::core::engine::Engine;
use crate::node::core::message::{Message, ScopeMessage};
use crate::node::core::scatter_gather::{Continuation, CoreRequest, CoreResponse, to_each_core};
use crate::node::groups::events::{EventKind, KeyEvent, RefreshedCores};
use crate::node::groups::{ForwardedCommandReply, GroupOutput, no_peer_port};
use crate::node::request::peer_clients::ask_cores;
use crate::node::request::scope;
use crate::shard::connection_order::ConnectionOrder;
use crate::shard::{BatchOrigin, Caller, ForwardedCommand, Handback, Shard};

impl Engine {
    /// Submits the iteration's commands for other groups to the Raft core.
    #[inline]
    pub(super) fn submit_forwards(&mut self) {
        if unlikely(!self.outbox.routing.forwards.is_empty()) {
            let forwards = std::mem::take(&mut self.outbox.routing.forwards);
            let is_overdue = self.overdue.is_dispatching;
            match self.raft {
                Some(_) => self.queue_forwards(forwards, is_overdue),
                None => self.outbox.send(
                    self.layout.raft_core,
                    Message::Forward(forwards, is_overdue),
                ),
            }
        }
    }

    /// Forwards a proxied command that the leader has declined, as a shard would.
    #[cold]
    pub(super) fn forward_declined_by_leader(
        &mut self,
        batch: &BatchOrigin,
        caller: Caller,
        command: &[u8],
    ) {
        let mut spans = Vec::new();
        let (spec, _, args) =
            decode_queued_command(command, &mut spans).expect("an encoded command");
        let placement = placement_in_scope(spec, args, true);
        let may_be_overtaken = Handback::is_needed(placement, Some(batch.on_lock), true);
        self.outbox.routing.forwards.push(ForwardedCommand {
            caller,
            placement,
            command: command.to_vec(),
            durability: batch.durability(),
            returned_by_group: may_be_overtaken.then(|| Handback::new(&self.catalog)),
        });
    }

    /// Raft core: queues commands for other groups.
    pub(super) fn queue_forwards(&mut self, forwards: Vec<ForwardedCommand>, is_overdue: bool) {
        self.outbox.refresh_observers();
        if self.outbox.tracking.is_active() {
            self.track_forwarded_commands(&forwards);
        }
        if let Some(groups) = self.groups() {
            return groups.queue_for_forwarding(forwards, is_overdue);
        }
        let refuse = |forward: ForwardedCommand| {
            ForwardedCommandReply::failed(forward.caller, no_peer_port())
        };
        self.send_forwarded_replies_to_cores(forwards.into_iter().map(refuse).collect());
    }

    /// Raft core: sends the replies of other groups to their connections' cores. Returns whether there were any.
    #[inline]
    pub(super) fn collect_forward_replies(&mut self) -> bool {
        let Some(groups) = self
            .groups()
            .filter(|groups| unlikely(groups.forwarding.has_work()))
        else {
            return false;
        };
        let replies = groups.forwarding.take_replies();
        let any = !replies.is_empty();
        if any {
            self.send_forwarded_replies_to_cores(replies);
        }
        any
    }

    fn send_forwarded_replies_to_cores(&mut self, replies: Vec<ForwardedCommandReply>) {
        let mut by_core: BTreeMap<usize, Vec<ForwardedCommandReply>> = BTreeMap::new();
        for reply in replies {
            by_core
                .entry(reply.caller.origin())
                .or_default()
                .push(reply);
        }
        for (core, replies) in by_core {
            self.outbox.send(core, Message::ForwardReplies(replies));
        }
    }

    pub(super) fn deliver_forwarded_replies(
        &mut self,
        mut replies: Vec<ForwardedCommandReply>,
        clients: &mut impl Clients,
    ) {
        if replies.iter().any(|one| one.returned_command.is_some()) {
            self.requeue_returned_commands(&mut replies, clients);
        }
        for ForwardedCommandReply {
            caller,
            result,
            has_timed_out,
            write_position,
            fan_out_write_positions,
            ..
        } in replies
        {
            let reply = result.unwrap_or_else(|reason| {
                if has_timed_out && let Some(client) = clients.client(caller.client) {
                    client.backlog.mark_overdue();
                }
                let mut bytes = Vec::new();
                self.refusal_error(reason).encode(&mut bytes);
                bytes.into()
            });
            self.outbox.routing.on_forwarded_reply(&caller, &reply);
            let mut client = clients.client(caller.client);
            if let Some(client) = &mut client {
                for (group, index) in write_position.into_iter().chain(fan_out_write_positions) {
                    client.forwarding.record_write(group, index);
                }
            }
            self.outbox
                .pops
                .complete(client, &caller, &mut |out| out.extend_from_slice(&reply));
            self.metrics.iteration_budget.charge_reply(reply.len());
        }
    }

    /// Takes the returned commands that may be sent again out of `replies`, and queues them.
    #[cold]
    fn requeue_returned_commands(
        &mut self,
        replies: &mut Vec<ForwardedCommandReply>,
        clients: &mut impl Clients,
    ) {
        let (mut requeued, mut answered) = (Vec::new(), Vec::new());
        let mut first_requeued_seqs = BTreeMap::new();
        let routing = &mut self.outbox.routing;
        for mut one in replies.drain(..).rev() {
            if let Some(client) = clients.client(one.caller.client)
                && let end = first_requeued_seqs
                    .entry(one.caller.client)
                    .or_insert(client.seq_after_last_request())
                && let Some(command) = one.returned_command.take_if(|command| {
                    ConnectionOrder::may_requeue(
                        one.caller.seq,
                        command.placement,
                        *end,
                        client.in_flight(),
                    )
                })
            {
                *end = one.caller.seq;
                client.order.on_requeued(routing.slot_change_count);
                if command.placement.needs_coordinator() {
                    client.start_blocking_command(0);
                }
                requeued.push(*command);
            } else {
                answered.push(one);
            }
        }
        routing.forwards.extend(requeued.into_iter().rev());
        replies.extend(answered.into_iter().rev());
    }

    /// Called when the group's slots have changed. Invalidates all client-side caches and forces Redis replicas into a
    /// full resync, because the log has no per-key changes for the keys that moved. A pause does only the former.
    pub(super) fn on_slots_changed(&mut self, has_new_owner: bool) {
        self.outbox.events.record_all_keys(EventKind::Invalidation);
        self.outbox.tracking.clear_readers();
        self.outbox
            .tracking
            .on_snapshot_installed(&mut self.outbox.mailbox);
        if let Some(raft) = self.raft.as_ref().filter(|_| has_new_owner) {
            raft.state_machine.replicas.force_full_resync();
        }
    }

    /// After a split, unblocks and redirects the clients that are blocked on keys that now belong to another group.
    #[inline]
    pub(super) fn redirect_moved_waiters(&mut self, clients: &mut impl Clients) {
        if unlikely(std::mem::take(&mut self.outbox.routing.slots_changed)) {
            self.with_shard_and_host(clients, |shard, link| {
                shard.unblock_clients_on_moved_slots(link)
            });
        }
    }

    /// Deletes some more of the keys that a split has assigned to another group. Returns whether it did any work.
    #[inline]
    pub(super) fn drop_unowned_keys_step(&mut self) -> bool {
        let has_run = self
            .shard
            .as_mut()
            .is_some_and(Shard::poll_unowned_key_drop);
        if has_run {
            self.report_key_cleanup_status();
        }
        has_run
    }

    /// Records in the node-wide statistics which slots this shard serves, or `None` while it still has keys of other
    /// slots to delete.
    fn report_key_cleanup_status(&self) {
        if let Some(shard) = &self.shard {
            let usage = &self.outbox.routing.usage;
            usage.set_slots_if_no_unowned_keys(shard.id(), shard.slots_if_no_unowned_keys());
        }
    }

    /// Reports this core's partitioning statistics. On the Raft core, also runs the periodic work for multiple groups,
    /// and sends changed routes to all cores. Called about ten times a second.
    pub(super) fn tick_groups(&mut self) {
        self.renew_event_demands();
        self.outbox.routing.expire_script_lookups();
        self.publish_split_statistics();
        self.report_key_cleanup_status();
        let Some(raft) = &self.raft else {
            return;
        };
        raft.warn_if_near_maxmemory(&self.catalog, self.outbox.routing.usage.size().1);
        let Some(groups) = raft.groups.clone() else {
            return;
        };
        let other_members = self.status.degraded.other_data_members;
        (groups.server.reservations).tick(self.memory_limit_bytes(), other_members);
        groups.tick(self.outbox.psync.views(0, self.now_ms).len());
        groups.clients.tick(self.config.keyspace_events());
        if let Some(routes) = groups.gossip.take_changed_routes() {
            for core in 0..self.layout.cores {
                self.outbox.send(core, Message::Routes(routes.clone()));
            }
        }
    }

    pub(super) fn on_scope_message(&mut self, message: ScopeMessage) {
        match (message, self.groups().cloned()) {
            (ScopeMessage::HandedBack(wait), _) => self.outbox.routing.handed_back_waits.push(wait),
            (ScopeMessage::Listening(kind, is_listening), _) => {
                self.outbox.routing.set_listening(kind, is_listening)
            }
            (ScopeMessage::NotificationGap, _) => {
                self.outbox.pubsub.disconnect_notification_subscribers()
            }
            (ScopeMessage::StartWait(wait), Some(groups)) => groups.waits.start_remote_wait(wait),
            (ScopeMessage::EndWait(id, reason), Some(groups)) => {
                groups.waits.end_remote_wait(id, reason)
            }
            (ScopeMessage::UserChanged(id, user), Some(groups)) => {
                groups.waits.recheck_remote_wait(id, &user)
            }
            (ScopeMessage::Listen(kind), Some(groups)) => {
                groups
                    .event_listener
                    .set_notification_classes(self.config.keyspace_events());
                groups.event_listener.listen(kind);
            }
            (ScopeMessage::Events(kind, batch), Some(groups)) => {
                groups.event_source.publish_events(kind, &batch)
            }
            (ScopeMessage::Redirected(all), Some(groups)) => groups.clients.redirects.send(all),
            (ScopeMessage::EntriesSkipped, Some(groups)) => groups.event_source.end_event_streams(),
            (ScopeMessage::StartWait(wait), None) => {
                let refusal = ForwardedCommandReply::failed(wait.caller, no_peer_port());
                self.on_group_output(GroupOutput::Reply(refusal));
            }
            (ScopeMessage::Listen(kind), None) => {
                self.on_group_output(GroupOutput::Listening(kind, true))
            }
            (_, None) => {}
        }
    }

    /// Raft core: handles the output of the remote waits and event streams. Returns whether there was any.
    #[inline]
    pub(super) fn collect_group_output(&mut self) -> bool {
        let Some(groups) = self.groups() else {
            return false;
        };
        groups.waits.set_clients_paused(self.is_paused());
        let any = unlikely(!groups.output.is_empty());
        if any {
            let output = groups.output.take_output();
            output.into_iter().for_each(|one| self.on_group_output(one));
        }
        any
    }

    #[inline(never)]
    fn on_group_output(&mut self, output: GroupOutput) {
        let is_cluster_scope = scope::is_cluster_scope(self);
        let out = &mut self.outbox;
        match output {
            GroupOutput::Blocked(caller, waiter) => {
                let wait = WaitHandle {
                    shard: None,
                    waiter,
                    retries_immediately: false,
                };
                out.send(caller.origin(), Message::Blocked(caller, wait));
            }
            GroupOutput::PopAbandoned(caller, id) => {
                out.send(caller.origin(), Message::PopAbandoned(caller, id))
            }
            GroupOutput::Reply(reply) => {
                out.send(reply.caller.origin(), Message::ForwardReplies(vec![reply]))
            }
            GroupOutput::UntrackedRead(caller, keys) => {
                if let Some(reader) = ClientRef::from_caller(&caller) {
                    keys.iter()
                        .for_each(|key| out.tracking.invalidate_for_reader(key, reader));
                }
            }
            GroupOutput::UnblockResult((core, request_id), was_unblocked) => {
                out.respond(core, request_id, CoreResponse::Count(was_unblocked.into()));
            }
            GroupOutput::Listening(kind, is_listening) => {
                (0..self.layout.cores).for_each(|core| {
                    out.send(core, ScopeMessage::Listening(kind, is_listening).into())
                });
            }
            GroupOutput::AskCores(query, answer) => ask_cores(self, query, answer),
            GroupOutput::Undelivered(all) => {
                for one in all {
                    out.send(one.tracker.core(), TrackingMessage::Undelivered(one).into());
                }
            }
            GroupOutput::RefreshUsers(cores, done) => {
                let first = self.layout.core_of(0);
                let cores = match cores {
                    RefreshedCores::All => 0..self.layout.cores,
                    RefreshedCores::FirstShard => first..first + 1,
                };
                let requests = to_each_core(cores, CoreRequest::RefreshUsers);
                let then = Continuation::UsersRefreshed(done);
                self.scatter_gather
                    .scatter(&mut out.mailbox, (INTERNAL_CLIENT, 0), then, requests);
            }
            // The streams outlast a change of the setting by some seconds.
            _ if !is_cluster_scope => {}
            GroupOutput::Events(kind, events) => self.on_remote_events(kind, &events),
            GroupOutput::Gap(EventKind::Notification) => out.announce_notification_gap(),
            GroupOutput::Gap(_) => out.tracking.flush_all_cores(&mut out.mailbox),
        }
    }

    fn on_remote_events(&mut self, kind: EventKind, events: &[u8]) {
        let (out, mut affects_all_keys) = (&mut self.outbox, false);
        let decoded = KeyEvent::for_each(events, |event| match (kind, event.strings) {
            (EventKind::Invalidation, [key]) => out.tracking.on_remote_change(key),
            (EventKind::Notification, [key, name, fields @ ..]) => {
                out.pubsub
                    .publish_event(event.detail, name, (event.db, key), fields);
            }
            _ => affects_all_keys = true,
        });
        if affects_all_keys || decoded.is_none() {
            self.on_group_output(GroupOutput::Gap(kind));
        }
    }

    /// Raft core: updates `CLIENT TRACKING` for commands that are about to be forwarded.
    #[cold]
    pub(super) fn track_forwarded_commands(&mut self, forwards: &[ForwardedCommand]) {
        let (out, mut spans) = (&mut self.outbox, Vec::new());
        for forward in forwards {
            if matches!(
                forward.placement,
                Placement::Slot(_) | Placement::SeveralSlots
            ) && let Some((spec, _, args)) = decode_queued_command(&forward.command, &mut spans)
            {
                out.tracking.on_forward(
                    &forward.caller,
                    (spec, args),
                    self.catalog.owned_slots(),
                    &mut out.mailbox,
                );
            }
        }
    }

    /// Keeps the event streams open that this core's clients need. Called about ten times a second.
    pub(super) fn renew_event_demands(&mut self) {
        let needs_events = self.catalog.is_partitioned() && scope::is_cluster_scope(self);
        let out = &mut self.outbox;
        for (kind, has_clients) in [
            (EventKind::Invalidation, out.tracking.has_tracking_clients()),
            (
                EventKind::Notification,
                out.pubsub.has_notification_subscriptions(),
            ),
        ] {
            if has_clients && needs_events {
                out.send(self.layout.raft_core, ScopeMessage::Listen(kind).into());
            }
        }
    }

    /// Turns the blocking commands that shards have handed back into remote waits, once the earlier requests of their
    /// connections have run.
    #[inline]
    pub(super) fn restart_handed_back_waits(&mut self, clients: &mut impl Clients) {
        if !unlikely(!self.outbox.routing.handed_back_waits.is_empty()) {
            return;
        }
        for wait in std::mem::take(&mut self.outbox.routing.handed_back_waits) {
            match clients.client(wait.caller.client) {
                Some(client) if !client.blocking.is_cancelling(wait.caller.seq) => {
                    if client.in_flight().total() == 1 {
                        client.blocking.start(wait.caller.seq, 0);
                        // The user may have changed while no shard had the waiter.
                        self.deferred
                            .clients_with_changed_user
                            .push(wait.caller.client);
                        self.submit_remote_wait(wait);
                    } else {
                        self.outbox.routing.handed_back_waits.push(wait);
                    }
                }
                client => drop(self.outbox.pops.complete(client, &wait.caller, &mut |_| {})),
            }
        }
    }
}
