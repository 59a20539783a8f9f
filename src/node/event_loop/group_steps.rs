//! The event loop's steps in a cluster of several Raft groups: forwarding commands to other groups, returning their
//! replies, and cleaning up after a split.

use std::collections::BTreeMap;

use crate::client::Clients;
use crate::node::core::engine::Engine;
use crate::node::core::message::Message;
use crate::node::groups::ForwardReply;
use crate::shard::{ForwardedCommand, Shard};

impl Engine {
    /// Submits the iteration's commands for other groups to the Raft core.
    #[inline]
    pub(super) fn submit_forwards(&mut self) {
        if !self.outbox.routing.forwards.is_empty() {
            let forwards = std::mem::take(&mut self.outbox.routing.forwards);
            match self.raft {
                Some(_) => self.queue_forwards(forwards),
                None => self
                    .outbox
                    .send(self.layout.raft_core, Message::Forward(forwards)),
            }
        }
    }

    /// Raft core: queues commands for other groups.
    pub(super) fn queue_forwards(&mut self, forwards: Vec<ForwardedCommand>) {
        if let Some(groups) = self.raft.as_ref().and_then(|raft| raft.groups.as_ref()) {
            return groups.forward(forwards);
        }
        let refuse = |forward: ForwardedCommand| ForwardReply {
            caller: forward.caller,
            reply: "-CLUSTERDOWN this node has no peer port to reach other groups\r\n".into(),
            write_position: None,
        };
        self.return_replies(forwards.into_iter().map(refuse).collect());
    }

    /// Raft core: sends the replies of other groups to their connections' cores. Returns whether there were any.
    #[inline]
    pub(super) fn collect_forward_replies(&mut self) -> bool {
        let groups = self.raft.as_ref().and_then(|raft| raft.groups.as_ref());
        let replies = groups
            .map(|groups| groups.take_replies())
            .unwrap_or_default();
        let any = !replies.is_empty();
        if any {
            self.return_replies(replies);
        }
        any
    }

    fn return_replies(&mut self, replies: Vec<ForwardReply>) {
        let mut by_core: BTreeMap<usize, Vec<ForwardReply>> = BTreeMap::new();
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
        replies: Vec<ForwardReply>,
        clients: &mut impl Clients,
    ) {
        for ForwardReply {
            caller,
            reply,
            write_position,
        } in replies
        {
            let Some(client) = clients.client(caller.client) else {
                continue;
            };
            if let Some((group, index)) = write_position {
                client.forwarding.record_write(group, index);
            }
            client.complete_request(&caller, &mut |out| out.extend_from_slice(&reply));
            self.metrics.iteration_budget.charge_reply(reply.len());
        }
    }

    /// Invalidates client caches and Redis replicas, which the log cannot bring up to date after the group's slots
    /// change.
    pub(super) fn on_slots_changed(&mut self) {
        self.outbox.tracking.clear_readers();
        self.outbox
            .tracking
            .on_snapshot_installed(&mut self.outbox.mailbox);
        if let Some(raft) = &self.raft {
            raft.state_machine.replicas.force_full_resync();
        }
    }

    /// After a split, redirects the clients that wait for keys of the other group.
    #[inline]
    pub(super) fn redirect_moved_waiters(&mut self, clients: &mut impl Clients) {
        if std::mem::take(&mut self.outbox.routing.slots_changed) {
            self.with_waiters(clients, |shard, link| shard.end_misplaced_waits(link));
        }
    }

    /// Continues to delete the keys that belong to another group since a split. Returns whether it did any work.
    #[inline]
    pub(super) fn drop_unowned_step(&mut self) -> bool {
        let has_run = self.shard.as_mut().is_some_and(Shard::poll_drop);
        if has_run {
            self.report_clean_slots();
        }
        has_run
    }

    fn report_clean_slots(&self) {
        if let Some(shard) = &self.shard {
            let usage = &self.outbox.routing.usage;
            usage.set_clean_slots(shard.id(), shard.slots_if_no_unowned_keys());
        }
    }

    /// Called about ten times a second.
    pub(super) fn tick_groups(&mut self) {
        self.report_usage();
        self.report_clean_slots();
        let Some(raft) = &self.raft else {
            return;
        };
        raft.advise_split(&self.catalog, self.outbox.routing.usage.size().1);
        let Some(groups) = raft.groups.clone() else {
            return;
        };
        groups.tick(self.outbox.psync.views(0, self.now_ms).len());
        if let Some(routes) = groups.take_changed_routes() {
            for core in 0..self.layout.cores {
                self.outbox.send(core, Message::Routes(routes.clone()));
            }
        }
    }
}
