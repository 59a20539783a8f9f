//! A core's outgoing replies and messages, and the features that observe its commands: the slow log, `MONITOR`,
//! keyspace notifications, client tracking and the change feed (change data capture).

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use crate::base::config::Config;
use crate::base::layout::Layout;
use crate::base::limits::FORWARD_REPLY_BYTES_SOFT;
use crate::base::metrics::{AclLog, AclLogEntry, CoreMetrics, Counters, Timing};
use crate::base::sync::Mutex;
use crate::base::{clock, escape};
use crate::catalog::Catalog;
use crate::client::{Clients, DirectCommands, INTERNAL_CLIENT, WaitHandle};
use crate::command::cross_group::DEFERRED_REPLY;
use crate::command::wait_parts::ReadyKey;
use crate::command::{
    ChangeOrigin, Fanout, Flags, Listener, LongScript, PermissionDenial, ScriptId, Spec, mutation,
};
use crate::data::acl::User;
use crate::data::keyspace::{Change, Event, EventSet, KeyDigest, ScanOrderRange};
use crate::data::value::Digest;
use crate::features::changes::ChangeBuffer;
use crate::features::pubsub::{PubSub, for_each_change_feed_record};
use crate::features::tracking::{self, ClientRef, Tracking};
use crate::net::resp::{Args, CommandCost, Error, Reply, encode_bulk, request_bytes_bound};
use crate::node::cluster::digests::{DigestSample, Listing};
use crate::node::groups::events::EventKind;
use crate::node::order::client_labels::ClientLabels;
use crate::node::order::script_growth::ScriptGrowth;
use crate::node::order::submission::Submission;
use crate::node::raft_core::RaftCore;
use crate::psync::Primary;
use crate::rt::mesh::{Mesh, Outbox};
use crate::rt::per_core::PerCore;
use crate::shard::{
    Caller, CallerPath, Delivery, ForwardedCommand, Host, RemoteWait, ShardMessage, WaiterId,
};

use super::busy_core::CoreScripts;
use super::command_log::{CostObservers, Sender};
use super::event_recorder::EventRecorder;
use super::message::{Mailbox, Message, Replies, ScopeMessage};
use super::monitors::Monitors;
use super::pop_tracker::PopTracker;
use super::routing_state::RoutingState;
use super::scatter_gather::{CoreRequest, CoreResponse};
use super::shared::SharedState;

/// The keyspace events that the change feed records.
const CHANGE_FEED_EVENTS: EventSet = tracking::INVALIDATING_EVENTS
    .with(Event::SecondaryEffect(""))
    .with(Event::Flushed)
    .with(Event::Swapped);

/// Collects the output that this core sends at the end of an event loop iteration.
pub(in crate::node) struct Outboxes {
    pub(super) core: usize,
    pub(super) layout: Layout,
    pub mailbox: Mailbox,
    /// For each core, the read commands to send to its shard.
    pub reads: PerCore<DirectCommands>,
    replies: PerCore<Replies>,
    /// The client id of the last call of another node that this core has replied to, and the bytes of those replies.
    proxied_reply_bytes: (u64, usize),
    pub costs: CostObservers,
    acl_log_len_max: usize,
    pub acl_log: Arc<Mutex<AclLog>>,
    pub client_labels: ClientLabels,
    pub pubsub: PubSub,
    pub monitors: Monitors,
    pub tracking: Tracking,
    pub psync: Primary,
    pub routing: RoutingState,
    pub events: EventRecorder,
    pub pops: PopTracker,
    pub waited_keys: crate::shard::WaitedKeys,
    pub scripts: CoreScripts,
    script_growth: ScriptGrowth,
    /// The keyspace events that must be recorded for notifications, client tracking, the change feed or Redis replicas.
    pub wanted_events: EventSet,
    /// Buffers this shard's changes for the change feed, if the feed is enabled.
    pub change_buffer: Option<ChangeBuffer>,
}

impl Outboxes {
    /// Creates the empty outboxes of core `mesh.core()`.
    pub fn new(
        layout: Layout,
        mesh: Mesh<Message>,
        raft: Option<&RaftCore>,
        config: &Config,
        shared: SharedState,
    ) -> Self {
        let core = mesh.core();
        let shard = layout.shard_on(core);
        let change_buffer = shared.change_feed.zip(shard);
        let replicas = raft.map(|raft| raft.state_machine.replicas.clone());
        let mut out = Outboxes {
            core,
            layout,
            mailbox: Mailbox {
                mesh,
                to_self: VecDeque::new(),
            },
            reads: PerCore::new(layout.cores),
            replies: PerCore::new(layout.cores),
            proxied_reply_bytes: (0, 0),
            costs: CostObservers::new(shared.next_command_log_ids),
            acl_log_len_max: 0,
            acl_log: shared.acl_log,
            client_labels: shared.client_labels,
            pubsub: PubSub::new(
                core,
                layout,
                shared.pubsub,
                raft.and_then(RaftCore::relay).cloned(),
            ),
            monitors: Monitors::new(layout.cores),
            tracking: Tracking::new(core, layout, shared.trackers),
            psync: Primary::new(shared.has_replicas, layout.raft_core, replicas),
            routing: RoutingState::new(shared.usage),
            events: EventRecorder::new(
                shared.event_filter,
                raft.and_then(|raft| raft.groups.clone()),
            ),
            pops: PopTracker::new(shared.pop_journal.for_core(core)),
            waited_keys: shared.waited_keys,
            scripts: CoreScripts::new(core, shared.scripts),
            script_growth: shared.reservations.script_growth.clone(),
            wanted_events: EventSet::NONE,
            change_buffer: change_buffer.map(|(changes, shard)| changes.change_buffer(shard)),
        };
        out.configure(config);
        out
    }

    /// Returns the callbacks through which a shard sends replies and messages, and records statistics.
    #[inline]
    pub fn shard_host<'l, C>(
        &'l mut self,
        metrics: &'l mut CoreMetrics,
        clients: &'l mut C,
    ) -> ShardHost<'l, C> {
        ShardHost {
            outbox: self,
            metrics,
            clients,
        }
    }

    /// Applies the settings of the features that observe commands.
    pub fn configure(&mut self, config: &Config) {
        self.costs.configure(config);
        self.acl_log_len_max = config.acl_log_len_max();
        self.scripts.configure(config);
        self.pubsub
            .set_notification_classes(config.keyspace_events());
        self.tracking.set_keys_max(config.tracked_keys_max());
        self.refresh_observers();
    }

    /// Applies the catalog's `notify-keyspace-events`.
    #[inline]
    pub fn follow_settings(&mut self, catalog: &Catalog) {
        let before = self.pubsub.notification_classes();
        let classes = catalog.keyspace_events(before);
        if classes != before {
            self.pubsub.set_notification_classes(classes);
            self.refresh_observers();
        }
    }

    /// Updates `wanted_events` according to whether this node has tracking clients or Redis replicas. Call it before
    /// handling any message from another core, which may carry a tracked read or the checkpoint from which a replica
    /// starts.
    #[inline]
    pub fn refresh_observers(&mut self) {
        self.tracking.refresh();
        self.wanted_events = match (self.tracking.is_active(), &self.change_buffer) {
            (false, None) => self.pubsub.required_key_events(),
            (true, None) => self
                .pubsub
                .required_key_events()
                .union(tracking::INVALIDATING_EVENTS),
            (_, Some(_)) => self.pubsub.required_key_events().union(CHANGE_FEED_EVENTS),
        };
        self.wanted_events = self
            .wanted_events
            .union(self.events.refresh(self.pubsub.notification_classes()));
        if self.psync.is_active() {
            self.wanted_events = self.wanted_events.union(EventSet::CHANGES_AND_PROPAGATION);
        }
    }

    /// Counts an ACL denial and records it for `ACL LOG`.
    #[cold]
    pub fn record_denial(&self, metrics: &mut CoreMetrics, denial: AclDenial<'_>) {
        let now_ms = clock::now_ms();
        let refusal = AclLogEntry {
            id: 0,
            count: 1,
            reason: denial.reason,
            context: denial.context,
            object: denial.object.to_vec(),
            user: denial.user.to_vec(),
            client: denial.client,
            first_ms: now_ms,
            last_ms: now_ms,
        };
        metrics.count_denial(denial.reason);
        self.acl_log.lock().push(refusal, self.acl_log_len_max);
    }

    /// What this core knows of the `CLIENT LIST` line of a client that is not connected to it.
    fn remote_client_line(&self, caller: &Caller) -> String {
        let label = self.client_labels.label_of(caller);
        let name = String::from_utf8_lossy(&label.name);
        format!(
            "addr={} name={}",
            escape::field(&label.address),
            escape::field(&name)
        )
    }

    /// Whether `MONITOR`, the slow log or `HOTKEYS` needs every command that a script calls.
    pub fn observes_script_calls(&self) -> bool {
        self.monitors.is_active || self.costs.observes_every_command()
    }

    /// Sends keyspace notifications and invalidations for the changes made by a command of `client`.
    pub fn notify_changes(
        &mut self,
        metrics: &mut CoreMetrics,
        client: Option<ClientRef>,
        spec: &Spec,
        args: Args<'_>,
        changes: &[Change],
    ) {
        for change in changes {
            match change.event {
                Event::Expired => metrics.counters.keys_expired += 1,
                Event::Evicted => metrics.counters.keys_evicted += 1,
                _ => {}
            }
        }
        self.pubsub.notify(spec, args, changes);
        if !self.events.filter().is_empty() {
            self.events.record_changes(spec, args, changes);
        }
        if self.tracking.is_active() {
            self.tracking.on_changes(client, changes, &mut self.mailbox);
        }
    }

    /// Disconnects the subscribers of notifications on all cores, between this core's earlier and later messages.
    #[cold]
    pub fn announce_notification_gap(&mut self) {
        self.pubsub.send_to_cores(&mut self.mailbox);
        self.pubsub.disconnect_notification_subscribers();
        for core in (0..self.layout.cores).filter(|core| *core != self.core) {
            self.mailbox.send(core, ScopeMessage::NotificationGap);
        }
    }

    /// Reports a command called by a script to the `MONITOR` clients.
    #[inline]
    pub fn monitor_script_call(&mut self, db: u8, spec: &Spec, args: Args<'_>) {
        if self.monitors.is_active && !spec.flags.has(Flags::ADMIN) {
            self.monitors
                .record(clock::now_us(), db, "lua", args.get(0), args);
        }
    }

    /// Sends a message to any core, including this one.
    pub(in crate::node) fn send(&mut self, core: usize, message: Message) {
        self.mailbox.send(core, message);
    }

    pub fn send_to_raft_core(&mut self, message: Message) {
        self.send(self.layout.raft_core, message);
    }

    /// Whether pub/sub, `MONITOR` or tracking has pending output or cleanup.
    pub fn has_messages(&self) -> bool {
        self.pubsub.has_work() || self.monitors.has_lines(self.core) || self.tracking.has_work()
    }

    /// Queues lines for this core's monitors.
    pub fn push_monitor_lines(&mut self, lines: &[u8]) {
        let monitors = self.monitors.local_clients.iter().copied();
        self.pubsub.push_encoded(lines, monitors);
    }

    pub fn remove_monitor(&mut self, id: u64) {
        self.monitors.local_clients.retain(|monitor| *monitor != id);
        if self.monitors.local_clients.is_empty() {
            for core in 0..self.layout.cores {
                // No scatter-gather has id 0, so the responses are ignored.
                self.send(
                    core,
                    Message::Request(0, CoreRequest::Monitor(self.core, false).into()),
                );
            }
        }
    }

    /// Sends the reply to a request that another node has proxied here. It goes to the core that runs Raft, which
    /// returns it to that node.
    #[cold]
    fn reply_to_proxied_request(&mut self, caller: &Caller, write: &mut dyn FnMut(&mut Vec<u8>)) {
        let before = match self.proxied_reply_bytes {
            (client, bytes) if client == caller.client => bytes,
            _ => 0,
        };
        let mut reply = Vec::new();
        match caller.path == CallerPath::Deferrable && before > FORWARD_REPLY_BYTES_SOFT {
            true => reply.extend_from_slice(DEFERRED_REPLY),
            false => write(&mut reply),
        }
        self.proxied_reply_bytes = (caller.client, before + reply.len());
        self.send(self.layout.raft_core, Message::ProxiedReply(*caller, reply));
    }

    /// Responds to a core's scatter-gather request.
    pub fn respond(&mut self, core: usize, request_id: u64, response: CoreResponse) {
        self.send(core, Message::Response(request_id, Box::new(response)));
    }

    #[inline]
    fn send_events(&mut self) {
        self.events
            .send_to(self.layout.raft_core, &mut self.mailbox);
    }

    pub(in crate::node) fn flush(&mut self, counters: &mut Counters) {
        self.send_events();
        if let Some(redirected) = self.tracking.take_for_peers() {
            self.send_to_raft_core(ScopeMessage::Redirected(redirected).into());
        }
        if self.layout.cores == 1 {
            return self.pubsub.mark_sent_to_cores();
        }
        // Send pub/sub messages before any reply. A client may publish again as soon as it has its reply, and that
        // message must not overtake these.
        self.pubsub.send_to_cores(&mut self.mailbox);
        let mesh = &mut self.mailbox.mesh;
        // Lines for this core's monitors stay queued until its next iteration.
        for core in self.monitors.cores_with_monitors().iter() {
            if core != self.core
                && let Some(lines) = self.monitors.take(core)
            {
                mesh.send(core, Message::MonitorLines(lines));
            }
        }
        for (core, reads) in self.reads.drain() {
            counters.core_commands_sent += reads.callers.len() as u64;
            mesh.send(core, Message::Reads(reads.into()));
        }
        for (core, replies) in self.replies.drain() {
            mesh.send(core, Message::Replies(replies.into()));
        }
        // Send invalidations after the replies, so that a client that changes a tracked key gets the reply and the
        // invalidation together.
        self.tracking.send_to_cores(&mut self.mailbox);
        self.mailbox.mesh.flush();
        self.pubsub.mark_sent_to_cores();
    }
}

/// An ACL denial, with the fields of `ACL LOG`.
pub(in crate::node) struct AclDenial<'r> {
    pub reason: &'static str,
    pub context: &'static str,
    pub object: &'r [u8],
    pub user: &'r [u8],
    pub client: String,
}

/// The callbacks of a shard while it executes commands. They route its replies and messages, and record statistics.
pub(in crate::node) struct ShardHost<'l, C> {
    pub outbox: &'l mut Outboxes,
    pub metrics: &'l mut CoreMetrics,
    pub clients: &'l mut C,
}

impl<C: Clients> Listener for ShardHost<'_, C> {
    #[inline]
    fn wanted_events(&self) -> EventSet {
        self.outbox.wanted_events
    }

    fn publish(&mut self, spec: &'static Spec, args: Args<'_>, fanout: Fanout) {
        self.outbox.pubsub.publish_nested(spec, args, fanout);
    }

    #[inline]
    fn on_script_call(&mut self, db: u8, spec: &Spec, args: Args<'_>) {
        self.outbox.monitor_script_call(db, spec, args);
    }

    fn on_long_script(&mut self, script: LongScript) -> Option<Error> {
        self.outbox
            .scripts
            .on_progress(script, self.clients, self.metrics)
    }

    fn on_long_script_end(&mut self, exhausted: Option<u64>) {
        self.outbox.scripts.on_end(exhausted);
    }

    fn on_script_growth(&mut self, script: ScriptId, added_bytes: usize) {
        self.outbox.script_growth.record(script, added_bytes);
    }

    fn on_cross_slot_access(&mut self) {
        self.outbox.routing.record_cross_slot("script");
    }

    fn on_changes(
        &mut self,
        origin: ChangeOrigin,
        spec: &Spec,
        args: Args<'_>,
        changes: Vec<Change>,
    ) {
        self.on_changes_with_caller(None, origin, spec, args, changes);
    }
}

impl<C: Clients> Host for ShardHost<'_, C> {
    fn on_changes_with_caller(
        &mut self,
        caller: Option<&Caller>,
        origin: ChangeOrigin,
        spec: &Spec,
        args: Args<'_>,
        changes: Vec<Change>,
    ) {
        let client = caller.and_then(ClientRef::from_caller);
        self.outbox
            .notify_changes(self.metrics, client, spec, args, &changes);
        if caller.is_some_and(|caller| caller.is_read) {
            self.outbox.pubsub.relay_misses(&changes);
        }
        if let Some(change_buffer) = &mut self.outbox.change_buffer {
            for_each_change_feed_record(spec, args, &changes, |name, db, key| {
                change_buffer.record(origin, db, name, key);
            });
        }
    }

    fn on_direct_read_with_caller(&mut self, caller: &Caller, key: &[u8]) {
        let outbox = &mut *self.outbox;
        if outbox.tracking.is_active() {
            outbox
                .tracking
                .on_direct_read(key, caller, &mut outbox.mailbox);
        }
    }

    fn on_acl_denial_with_caller(
        &mut self,
        caller: Option<&Caller>,
        user: &User,
        denied: PermissionDenial,
        spec: &'static Spec,
        args: Args<'_>,
    ) {
        // Every replica runs the script, but only the client's node logs the denial.
        let Some(caller) = caller.filter(|caller| !caller.is_shadow()) else {
            return;
        };
        let client = match caller.origin() == self.outbox.core {
            true => self
                .clients
                .client(caller.client)
                .map(|client| client.client_list_line()),
            false => None,
        };
        let denial = AclDenial {
            reason: denied.reason.name(),
            context: "lua",
            object: denied.object(spec, args),
            user: user.name(),
            client: client.unwrap_or_else(|| self.outbox.remote_client_line(caller)),
        };
        self.outbox.record_denial(self.metrics, denial);
        self.metrics.commands.record_rejected(spec.id);
    }

    #[inline]
    fn reply(&mut self, origin: usize, caller: &Caller, write: &mut dyn FnMut(&mut Vec<u8>)) {
        if origin == self.outbox.core {
            let client = self.clients.client(caller.client);
            let bytes = self.outbox.pops.complete(client, caller, write);
            return self.metrics.iteration_budget.charge_reply(bytes);
        }
        if caller.client == INTERNAL_CLIENT {
            return;
        }
        let Some(replies) = self.outbox.replies.try_add_to(origin) else {
            return self.outbox.reply_to_proxied_request(caller, write);
        };
        let before = replies.bytes.len();
        write(&mut replies.bytes);
        let bytes = replies.bytes.len() - before;
        replies.callers.push((*caller, bytes as u32));
        self.metrics.iteration_budget.charge_reply(bytes);
    }

    fn reply_zero_copy(&mut self, origin: usize, caller: &Caller, value: &Bytes) {
        if origin == self.outbox.core {
            if let Some(client) = self.clients.client(caller.client) {
                self.metrics
                    .iteration_budget
                    .charge_reply(client.complete_request_zero_copy(caller, value));
            }
        } else if let Some(replies) = self.outbox.replies.try_add_to(origin) {
            replies.zero_copy.push((*caller, value.clone()));
        } else {
            self.reply(origin, caller, &mut |out| encode_bulk(value, out));
        }
    }

    fn on_slots_changed(&mut self, origin: ChangeOrigin, before: &Catalog, after: &Catalog) {
        if after.group_id() != before.group_id() {
            self.outbox.pubsub.on_group_change();
        }
        // A learner that forks late has had its new group's first events from a stream, and now applies them itself.
        if after.is_cluster_scope() && after.group_id() != before.group_id() {
            self.outbox.announce_notification_gap();
        }
        if let Some(change_buffer) = &mut self.outbox.change_buffer {
            change_buffer.record_new_owners(origin, before, after);
        }
    }

    #[inline]
    fn follow_settings(&mut self, catalog: &Catalog) {
        self.outbox.follow_settings(catalog);
    }

    fn on_new_generation(&mut self, origin: ChangeOrigin, catalog: &Catalog) {
        if let Some(change_buffer) = &mut self.outbox.change_buffer {
            change_buffer.record_new_generation(origin, catalog);
        }
    }

    fn forward_misrouted(&mut self, forward: ForwardedCommand) {
        self.outbox.routing.forwards.push(forward);
    }

    fn resubmit_read(&mut self, caller: Caller, command: &[u8]) {
        let submit = Message::Submit(Submission::of_direct_read(caller, command).into());
        self.outbox.send(self.outbox.layout.raft_core, submit);
    }

    fn hand_back_wait(&mut self, wait: RemoteWait) {
        self.outbox
            .send(wait.caller.origin(), ScopeMessage::HandedBack(wait).into());
    }

    fn on_key_ready(&mut self, db: u8, key: &[u8], ready: ReadyKey) {
        self.outbox.events.record_ready_key(db, key, ready);
    }

    fn on_database_ready(&mut self) {
        self.outbox.events.record_all_keys(EventKind::ReadyKey);
    }

    fn on_blocked(
        &mut self,
        origin: usize,
        caller: &Caller,
        waiter: WaiterId,
        retries_immediately: bool,
    ) -> bool {
        let wait = WaitHandle {
            shard: self.outbox.layout.shard_on(self.outbox.core),
            waiter,
            retries_immediately,
        };
        if origin != self.outbox.core {
            self.outbox.send(origin, Message::Blocked(*caller, wait));
            return true;
        }
        let client = self.clients.client(caller.client);
        let is_connected = client.map(|client| client.set_blocked(wait)).is_some();
        if !is_connected {
            self.outbox.pops.forget(caller);
        }
        is_connected
    }

    fn on_waiter_served(&mut self, origin: usize, caller: &Caller, index: u64) {
        if origin != self.outbox.core {
            // A client of another node has no reply buffer here: it gets the index together with its proxied reply.
            if let Some(replies) = self.outbox.replies.try_add_to(origin) {
                replies.write_indexes.push((caller.client, index));
            }
        } else if let Some(client) = self.clients.client(caller.client) {
            client.unblocking_write_index = index;
        }
    }

    fn on_unblock_result(&mut self, (core, request_id): (usize, u64), was_blocked: bool) {
        let count = usize::from(was_blocked);
        self.outbox
            .respond(core, request_id, CoreResponse::Count(count));
    }

    /// A key's notifications must precede those that the key's next shard sends, and the replies that it sends.
    fn before_keys_move(&mut self) {
        self.outbox.pubsub.send_to_cores(&mut self.outbox.mailbox);
        if self.outbox.events.filter().has(EventKind::Notification) {
            self.outbox.send_events();
        }
    }

    fn send(&mut self, shard: usize, message: ShardMessage) {
        match message {
            ShardMessage::Lend { .. } | ShardMessage::Return { .. } => self.before_keys_move(),
            // Pub/sub messages must precede the client replies that this leads to (see `Outboxes::flush`).
            ShardMessage::SubrequestResults(_) => {
                self.outbox.pubsub.send_to_cores(&mut self.outbox.mailbox)
            }
            _ => {}
        }
        let core = self.outbox.layout.core_of(shard);
        self.outbox.send(core, Message::Shard(message));
    }

    fn report_digest(
        &mut self,
        index: u64,
        slice: ScanOrderRange,
        digest: Digest,
        elapsed_us: u64,
    ) {
        let part = DigestSample {
            index,
            slice,
            digest,
        };
        let raft_core = self.outbox.layout.raft_core;
        self.outbox
            .send(raft_core, Message::ShardDigest(part, elapsed_us));
    }

    fn report_key_digests(&mut self, index: u64, slice: ScanOrderRange, keys: Vec<KeyDigest>) {
        let listing = Message::ShardListing(Box::new(Listing { index, slice, keys }));
        self.outbox.send(self.outbox.layout.raft_core, listing);
    }

    #[inline]
    fn set_delivery(&mut self, delivery: Option<&Delivery>) {
        let entry = delivery.filter(|delivery| !delivery.payload.is_empty());
        let entry = entry.map(|entry| (entry.index, entry.now_ms));
        self.outbox.pubsub.set_current_log_entry(entry);
    }

    #[inline]
    fn should_yield(&self) -> bool {
        self.metrics.iteration_budget.is_exhausted()
    }

    #[inline]
    fn charge_work_ns(&mut self, ns: u64) {
        self.metrics.iteration_budget.charge_estimated(ns);
    }

    #[inline]
    fn start_timing(&mut self, spec: &Spec, args: Args<'_>) -> Timing {
        self.metrics
            .start_timing(self.outbox.costs.is_known_to_be_fast(spec, args))
    }

    #[inline]
    fn record_command(
        &mut self,
        spec: &Spec,
        args: Args<'_>,
        caller: Option<&Caller>,
        timing: Timing,
        reply: &Reply<'_>,
    ) {
        let has_failed = reply.is_failure();
        if self.outbox.tracking.is_active() && !has_failed {
            self.outbox
                .tracking
                .on_command(spec, args, caller, &mut self.outbox.mailbox);
        }
        let cost = CommandCost {
            elapsed_ns: self.metrics.record_call(spec.id, timing, has_failed),
            reply_bytes: reply.encoded_bytes(),
        };
        if self.outbox.costs.is_notable(args, cost) {
            self.record_cost(spec, args, caller, cost);
        }
    }

    #[inline]
    fn record_subrequest(
        &mut self,
        spec: &Spec,
        args: Args<'_>,
        caller: Option<&Caller>,
        timing: Timing,
    ) -> u64 {
        if self.outbox.tracking.is_active() {
            self.outbox
                .tracking
                .on_command(spec, args, caller, &mut self.outbox.mailbox);
        }
        let ns = timing.end().map_or(0, |(ns, _)| ns);
        self.metrics.iteration_budget.charge_measured(ns);
        ns
    }

    #[inline]
    fn record_multi_shard_command(
        &mut self,
        spec: &Spec,
        bytes: &[u8],
        caller: Option<&Caller>,
        cost: CommandCost,
    ) {
        self.metrics
            .record_multi_shard_call(spec.id, cost.elapsed_ns.unwrap_or(0));
        let is_notable = |header: &mutation::MutationHeader| {
            let size = request_bytes_bound(header.length, header.argument_count as usize);
            self.outbox.costs.is_notable_with_size(size, cost)
        };
        if let Some(header) = mutation::parse_header(bytes).filter(is_notable)
            && let Some(args) = mutation::parse_args(bytes, header, &mut Vec::new())
        {
            self.record_cost(spec, args, caller, cost);
        }
    }

    #[inline]
    fn charge_reply_bytes(&mut self, bytes: usize) {
        self.metrics.iteration_budget.charge_reply(bytes);
    }
}

impl<C: Clients> ShardHost<'_, C> {
    #[cold]
    fn record_cost(
        &mut self,
        spec: &Spec,
        args: Args<'_>,
        caller: Option<&Caller>,
        cost: CommandCost,
    ) {
        let sender = match caller.filter(|caller| !caller.is_shadow()) {
            None => Sender::OtherNode,
            Some(caller) if caller.origin() != self.outbox.core => Sender::Caller(*caller),
            Some(caller) => match self.clients.client(caller.client) {
                Some(client) => Sender::Local(&client.session),
                None => Sender::Caller(*caller),
            },
        };
        self.outbox
            .record_cost(self.metrics, (spec, args), cost, sender);
    }
}
