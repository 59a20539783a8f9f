//! The event loop's steps for the blocked, tracking and subscribed clients of a node that answers for all groups. They
//! connect the cores to the remote waits and event streams on the Raft core (`groups/waits/`, `groups/events/`).

use crate::base::slot::Placement;
use crate::client::{Clients, WaitHandle};
use crate::command::decode_queued_command;
use crate::features::tracking::ClientRef;
use crate::node::core::engine::Engine;
use crate::node::core::message::{Message, ScopeMessage};
use crate::node::core::scatter_gather::CoreResponse;
use crate::node::groups::events::{EventKind, KeyEvent};
use crate::node::groups::{ForwardedCommandReply, GroupOutput, no_peer_port};
use crate::shard::ForwardedCommand;

impl Engine {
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
        let output = groups.output.take_output();
        let any = !output.is_empty();
        output.into_iter().for_each(|one| self.on_group_output(one));
        any
    }

    #[inline(never)]
    fn on_group_output(&mut self, output: GroupOutput) {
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
            // The streams outlast a change of the setting by some seconds.
            _ if !self.catalog.is_cluster_scope() => {}
            GroupOutput::Events(kind, events) => self.on_remote_events(kind, &events),
            GroupOutput::Gap(EventKind::Notification) => out.announce_notification_gap(),
            GroupOutput::Gap(_) => out.tracking.flush_all_cores(&mut out.mailbox),
        }
    }

    /// Called when `keyspace-scope` changes in a partitioned cluster. Under `group`, other groups' events are dropped.
    pub(super) fn on_scope_change(&mut self) {
        self.outbox
            .tracking
            .flush_all_cores(&mut self.outbox.mailbox);
        if let Some(raft) = &self.raft
            && self.catalog.is_cluster_scope()
        {
            // A Redis replica would go on with the keys of this group alone. Its next `PSYNC` is refused.
            raft.state_machine.replicas.force_full_resync();
            self.outbox.announce_notification_gap();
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
        let out = &mut self.outbox;
        for (kind, has_clients) in [
            (EventKind::Invalidation, out.tracking.has_tracking_clients()),
            (
                EventKind::Notification,
                out.pubsub.has_notification_subscriptions(),
            ),
        ] {
            if has_clients && self.catalog.is_partitioned() && self.catalog.is_cluster_scope() {
                out.send(self.layout.raft_core, ScopeMessage::Listen(kind).into());
            }
        }
    }

    /// Turns the blocking commands that shards have handed back into remote waits, once the earlier requests of their
    /// connections have run.
    #[inline]
    pub(super) fn restart_handed_back_waits(&mut self, clients: &mut impl Clients) {
        for wait in std::mem::take(&mut self.outbox.routing.handed_back_waits) {
            match clients.client(wait.caller.client) {
                Some(client) if !client.blocking.is_cancelling(wait.caller.seq) => {
                    if client.has_one_request_in_flight() {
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
