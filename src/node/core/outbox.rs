//! What leaves a core: replies and messages.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;

use crate::acl::User;
use crate::changes::ChangeBuffer;
use crate::client::{Clients, Commands, NOBODY, Wait};
use crate::clock;
use crate::command::{At, Denied, EXEC, Fanout, Flags, Listener, Spec, custom, mutation, secret};
use crate::config::Config;
use crate::keyspace::{Change, Event, Events, OrderSlice};
use crate::layout::Layout;
use crate::metrics::{
    COMMAND, CoreMetrics, FAST_COMMAND, Refusal, SlowEntry, Timing, short_bytes_max,
};
use crate::node::cluster::digests::Point;
use crate::node::raft_core::Raft;
use crate::psync::Primary;
use crate::pubsub::{PubSub, each_change};
use crate::resp::{Args, Reply, encode_bulk};
use crate::rt::mesh::{Mesh, Outbox};
use crate::session::Session;
use crate::shard::{Caller, Delivery, Forward, Host, ShardMessage, WaiterId};
use crate::slot::SlotRange;
use crate::tracking::{self, ClientAt, Tracking};
use crate::value::Digest;

use super::message::{Mailbox, Message, Replies};
use super::monitors::Monitors;
use super::partition::Partition;
use super::scatter_gather::{Answer, Question};
use super::shared::Shared;

/// The keyspace events that the change feed records.
const FEED_EVENTS: Events = tracking::EVENTS
    .with(Event::Besides(""))
    .with(Event::Flushed)
    .with(Event::Swapped);

/// What leaves this core at the end of the turn.
pub(in crate::node) struct Outboxes {
    pub(super) core: usize,
    pub(super) layout: Layout,
    pub mail: Mailbox,
    pub reads: Vec<Commands>,
    replies: Vec<Replies>,
    /// Commands that take as long are noted in the slow log, the latency monitor, or both.
    pub slow_us_min: u64,
    slowlog_us_min: u64,
    slowlog_len_max: usize,
    slowlog_entry_max: (usize, usize),
    slow_ids: Arc<AtomicU64>,
    latency_us_min: u64,
    refusals_len_max: usize,
    pub pubsub: PubSub,
    pub monitors: Monitors,
    pub tracking: Tracking,
    pub psync: Primary,
    pub partition: Partition,
    /// The keyspace events that some observer on this node needs.
    pub asked: Events,
    /// Writes the change feed, where there is one.
    pub change_buffer: Option<ChangeBuffer>,
}

impl Outboxes {
    /// Empty ones of core `mesh.core()`.
    pub fn new(
        layout: Layout,
        mesh: Mesh<Message>,
        raft: Option<&Raft>,
        config: &Config,
        shared: Shared,
    ) -> Self {
        let core = mesh.core();
        let shard = layout.shard_on(core);
        let change_buffer = shared.changes.zip(shard);
        let replicas = raft.map(|raft| raft.state_machine.replicas.clone());
        let mut out = Outboxes {
            core,
            layout,
            mail: Mailbox {
                mesh,
                to_self: VecDeque::new(),
            },
            reads: (0..layout.cores).map(|_| Commands::default()).collect(),
            replies: (0..layout.cores).map(|_| Replies::default()).collect(),
            slow_us_min: 0,
            slowlog_us_min: 0,
            slowlog_len_max: 0,
            slowlog_entry_max: config.slowlog_entry_max(),
            slow_ids: shared.slow_ids,
            latency_us_min: 0,
            refusals_len_max: 0,
            pubsub: PubSub::new(
                core,
                layout,
                shared.pubsub,
                raft.and_then(Raft::relay).cloned(),
            ),
            monitors: Monitors::new(layout.cores),
            tracking: Tracking::new(core, layout, shared.trackers),
            psync: Primary::new(shared.has_replicas, layout.raft_core, replicas),
            partition: Partition::new(shared.usage),
            asked: Events::NONE,
            change_buffer: change_buffer.map(|(changes, shard)| changes.change_buffer(shard)),
        };
        out.configure(config);
        out
    }

    /// What a shard replies and reports through while it runs.
    #[inline]
    pub fn link<'l, C>(
        &'l mut self,
        metrics: &'l mut CoreMetrics,
        clients: &'l mut C,
    ) -> Link<'l, C> {
        Link {
            out: self,
            metrics,
            clients,
        }
    }

    /// Whether a request is over soon enough for the slow log not to care.
    #[inline]
    pub fn is_short(&self, spec: &Spec, args: Args<'_>) -> bool {
        spec.is_short(args, short_bytes_max(self.slow_us_min))
    }

    /// Follows `slowlog-log-slower-than`, `slowlog-max-len`, `latency-monitor-threshold`, `acllog-max-len`,
    /// `notify-keyspace-events` and `tracking-table-max-keys`.
    pub fn configure(&mut self, config: &Config) {
        self.slowlog_us_min = config.slowlog_us_min().unwrap_or(u64::MAX);
        self.slowlog_len_max = config.slowlog_len_max();
        self.slowlog_entry_max = config.slowlog_entry_max();
        let latency_ms_min = config.latency_ms_min().unwrap_or(u64::MAX);
        self.latency_us_min = latency_ms_min.saturating_mul(1000);
        self.refusals_len_max = config.acl_log_len_max();
        self.slow_us_min = self.slowlog_us_min.min(self.latency_us_min);
        self.pubsub.configure(config);
        self.tracking.set_keys_max(config.tracked_keys_max());
        self.refresh_observers();
    }

    /// Reads whether a client of this node tracks, and whether a Redis replica follows. Must precede every message
    /// from another core: a tracked read may be in it, or the checkpoint with which a replica begins.
    #[inline]
    pub fn refresh_observers(&mut self) {
        self.tracking.refresh();
        self.asked = match (self.tracking.is_active(), &self.change_buffer) {
            (false, None) => self.pubsub.events(),
            (true, None) => self.pubsub.events().or(tracking::EVENTS),
            (_, Some(_)) => self.pubsub.events().or(FEED_EVENTS),
        };
        if self.psync.is_active() {
            self.asked = self.asked.or(Events::PASSED_ON);
        }
    }

    /// Counts something that a user was refused, and keeps it for `ACL LOG`.
    #[cold]
    pub fn note_refusal(&self, metrics: &mut CoreMetrics, refused: Refused<'_>) {
        let now_ms = clock::now_ms();
        let refusal = Refusal {
            id: 0,
            count: 1,
            reason: refused.reason,
            context: refused.context,
            object: refused.object.to_vec(),
            user: refused.user.to_vec(),
            client: refused.client,
            first_ms: now_ms,
            last_ms: now_ms,
        };
        let place = (self.core, self.layout.cores);
        metrics.refused(refusal, place, self.refusals_len_max);
    }

    /// Whether `MONITOR` or the slow log want to hear of every command that a script calls.
    pub fn watches_calls(&self) -> bool {
        self.monitors.are_there || self.slowlog_us_min == 0
    }

    /// Keeps a command of a connection of this core in the slow log and the latency monitor, if it took long
    /// enough for them.
    #[cold]
    pub fn note_slow(
        &self,
        metrics: &mut CoreMetrics,
        spec: &Spec,
        args: Args<'_>,
        us: u64,
        session: Option<&Session>,
    ) {
        if let Some(entry) = self.slow_entry(metrics, spec, args, us) {
            self.keep_slow(metrics, entry, session);
        }
    }

    /// The same for a command of any core. The entry goes to the connection's, which knows its address and keeps
    /// its entries in order.
    #[cold]
    pub fn note_slow_of(
        &mut self,
        metrics: &mut CoreMetrics,
        (spec, args): (&Spec, Args<'_>),
        us: u64,
        (core, client): (usize, u64),
    ) {
        match self.slow_entry(metrics, spec, args, us) {
            Some(entry) if core < self.layout.cores => {
                self.send(core, Message::Slow(client, entry.into()));
            }
            Some(entry) => self.keep_slow(metrics, entry, None),
            None => {}
        }
    }

    /// Notes a command in the latency monitor, and makes its entry for the slow log. Internal commands have none,
    /// nor those that only hold others: each of the others is there by itself.
    fn slow_entry(
        &self,
        metrics: &mut CoreMetrics,
        spec: &Spec,
        args: Args<'_>,
        us: u64,
    ) -> Option<SlowEntry> {
        if spec.id == EXEC || spec.name == "with" {
            return None;
        }
        let time_s = clock::now_ms() / 1000;
        if us >= self.latency_us_min {
            let event = match spec.flags.has(Flags::FAST) {
                true => FAST_COMMAND,
                false => COMMAND,
            };
            metrics.events.note(event, time_s, us / 1000);
        }
        let (spec, args) = custom::stands_for(spec, args);
        let is_skipped = spec.flags.has(Flags::SKIP_SLOWLOG) || spec.name.starts_with("__");
        if us < self.slowlog_us_min || is_skipped {
            return None;
        }
        let name = spec.name.split('|').next().unwrap_or_default().as_bytes();
        let typed = mutation::typed_name(spec.name, args);
        let word = |at| match at {
            0 => &typed,
            _ => secret::shown(name, args, at),
        };
        Some(SlowEntry {
            id: 0,
            time_s,
            us,
            arguments: SlowEntry::cut(args.len(), self.slowlog_entry_max, word),
            address: String::new(),
            name: Vec::new(),
        })
    }

    /// Adds an entry to this core's slow log.
    pub fn keep_slow(
        &self,
        metrics: &mut CoreMetrics,
        mut entry: SlowEntry,
        session: Option<&Session>,
    ) {
        if let Some(session) = session {
            (entry.address, entry.name) = (session.address.clone(), session.name.clone());
        }
        entry.id = self.slow_ids.fetch_add(1, Ordering::Relaxed);
        metrics.slow.push(entry, self.slowlog_len_max);
    }

    /// Tells this node's clients what a command of `by` has changed.
    pub fn tell_changes(
        &mut self,
        metrics: &mut CoreMetrics,
        by: Option<ClientAt>,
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
        if self.tracking.is_active() {
            self.tracking.note_changed(by, changes, &mut self.mail);
        }
    }

    /// Shows those who watch what a script calls.
    #[inline]
    pub fn show_call(&mut self, db: u8, spec: &Spec, args: Args<'_>) {
        if self.monitors.are_there && !spec.flags.has(Flags::ADMIN) {
            self.monitors
                .show(clock::now_us(), db, "lua", args.get(0), args);
        }
    }

    /// Sends to any core, this one included.
    pub(in crate::node) fn send(&mut self, core: usize, message: Message) {
        self.mail.send(core, message);
    }

    /// Whether something waits to be written to connections that listen, watch or track, or to be forgotten.
    pub fn has_messages(&self) -> bool {
        self.pubsub.has_work() || self.monitors.has_lines(self.core) || self.tracking.has_work()
    }

    /// Shows lines to those of this core who watch.
    pub fn show(&mut self, lines: &[u8]) {
        let watching = self.monitors.own.iter().copied();
        self.pubsub.push_encoded(lines, watching);
    }

    /// Connection `id` is no monitor any more.
    pub fn end_monitor(&mut self, id: u64) {
        self.monitors.own.retain(|own| *own != id);
        if self.monitors.own.is_empty() {
            for core in 0..self.layout.cores {
                // Nobody waits for the answers.
                self.send(
                    core,
                    Message::Question(0, Question::Watch(self.core, false).into()),
                );
            }
        }
    }

    /// A client of another node is answered.
    #[cold]
    fn answer_guest(&mut self, caller: &Caller, write: &mut dyn FnMut(&mut Vec<u8>)) {
        let mut reply = Vec::new();
        write(&mut reply);
        self.send(self.layout.raft_core, Message::Proxied(*caller, reply));
    }

    /// Answers a core's question.
    pub fn answer(&mut self, core: usize, number: u64, answer: Answer) {
        self.send(core, Message::Answer(number, Box::new(answer)));
    }

    pub(in crate::node) fn flush(&mut self) {
        if self.layout.cores == 1 {
            return self.pubsub.flushed();
        }
        // Before any reply: what a client publishes after that reply must follow these messages.
        self.pubsub.send_to_cores(&mut self.mail);
        for core in 0..self.layout.cores {
            // This core's own wait for its next turn, where a request was taken late in this one.
            if core != self.core
                && let Some(lines) = self.monitors.take(core)
            {
                self.mail.mesh.send(core, Message::Shown(lines));
            }
        }
        for core in 0..self.layout.cores {
            if !self.reads[core].callers.is_empty() {
                let reads = std::mem::take(&mut self.reads[core]);
                self.mail.mesh.send(core, Message::Reads(reads.into()));
            }
            if !self.replies[core].callers.is_empty() || !self.replies[core].shared.is_empty() {
                let replies = std::mem::take(&mut self.replies[core]);
                self.mail.mesh.send(core, Message::Replies(replies.into()));
            }
            // Behind the replies: whoever changes what it has read gets both in one piece.
            if core != self.core {
                self.tracking.send_to(core, &mut self.mail);
            }
        }
        self.mail.mesh.flush();
        self.pubsub.flushed();
    }
}

/// Something that a user was refused, in the words of `ACL LOG`.
pub(in crate::node) struct Refused<'r> {
    pub reason: &'static str,
    pub context: &'static str,
    pub object: &'r [u8],
    pub user: &'r [u8],
    pub client: String,
}

/// Where a shard's replies and messages go while it runs.
pub(in crate::node) struct Link<'l, C> {
    pub out: &'l mut Outboxes,
    pub metrics: &'l mut CoreMetrics,
    pub clients: &'l mut C,
}

impl<C: Clients> Listener for Link<'_, C> {
    #[inline]
    fn asked(&self) -> Events {
        self.out.asked
    }

    fn publish(&mut self, spec: &'static Spec, args: Args<'_>, fanout: Fanout) {
        self.out.pubsub.publish_nested(spec, args, fanout);
    }

    #[inline]
    fn script_calls(&mut self, db: u8, spec: &Spec, args: Args<'_>) {
        self.out.show_call(db, spec, args);
    }

    fn crosses_slots(&mut self) {
        self.out.partition.note_cross_slot("script");
    }

    fn changed(&mut self, at: At, spec: &Spec, args: Args<'_>, changes: Vec<Change>) {
        self.changed_by(None, at, spec, args, changes);
    }
}

impl<C: Clients> Host for Link<'_, C> {
    fn changed_by(
        &mut self,
        caller: Option<&Caller>,
        at: At,
        spec: &Spec,
        args: Args<'_>,
        changes: Vec<Change>,
    ) {
        let by = caller.and_then(ClientAt::of);
        self.out
            .tell_changes(self.metrics, by, spec, args, &changes);
        if let Some(change_buffer) = &mut self.out.change_buffer {
            each_change(spec, args, &changes, |name, db, key| {
                change_buffer.note(at, db, name, key);
            });
        }
    }

    fn denied_to(
        &mut self,
        caller: Option<&Caller>,
        user: &User,
        denied: Denied,
        spec: &'static Spec,
        args: Args<'_>,
    ) {
        // Every replica runs the script; its client's node alone tells of it.
        let Some(caller) = caller else {
            return;
        };
        let client = match caller.origin() == self.out.core {
            true => self
                .clients
                .client(caller.client)
                .map(|client| client.line()),
            false => None,
        };
        let refused = Refused {
            reason: denied.reason.name(),
            context: "lua",
            object: denied.object(spec, args),
            user: user.name(),
            client: client.unwrap_or_default(),
        };
        self.out.note_refusal(self.metrics, refused);
    }

    #[inline]
    fn reply(&mut self, origin: usize, caller: &Caller, write: &mut dyn FnMut(&mut Vec<u8>)) {
        if origin == self.out.core {
            if let Some(client) = self.clients.client(caller.client) {
                let bytes = client.answer_caller(caller, write);
                self.metrics.turn.write(bytes);
            }
            return;
        }
        if caller.client == NOBODY {
            return;
        }
        let Some(replies) = self.out.replies.get_mut(origin) else {
            return self.out.answer_guest(caller, write);
        };
        let before = replies.bytes.len();
        write(&mut replies.bytes);
        let bytes = replies.bytes.len() - before;
        replies.callers.push((*caller, bytes as u32));
        self.metrics.turn.write(bytes);
    }

    fn reply_shared(&mut self, origin: usize, caller: &Caller, value: &Bytes) {
        if origin == self.out.core {
            if let Some(client) = self.clients.client(caller.client) {
                self.metrics.turn.write(client.answer_shared(caller, value));
            }
        } else if let Some(replies) = self.out.replies.get_mut(origin) {
            replies.shared.push((*caller, value.clone()));
        } else {
            self.reply(origin, caller, &mut |out| encode_bulk(value, out));
        }
    }

    fn slots_changed(&mut self, at: At, before: SlotRange, after: SlotRange) {
        if let Some(change_buffer) = &mut self.out.change_buffer {
            change_buffer.note_split(at, before, after);
        }
    }

    fn recovered(&mut self, at: At, generation: u32) {
        if let Some(change_buffer) = &mut self.out.change_buffer {
            change_buffer.note_recovery(at, generation);
        }
    }

    fn misrouted(&mut self, origin: usize, forward: Forward) {
        match origin < self.out.layout.cores {
            true => self.out.partition.forwards.push(forward),
            // An empty reply has the client's node send it elsewhere.
            false => self.out.answer_guest(&forward.caller, &mut |_| {}),
        }
    }

    fn waits(
        &mut self,
        origin: usize,
        caller: &Caller,
        waiter: WaiterId,
        may_end_now: bool,
    ) -> bool {
        let wait = Wait {
            shard: self.out.layout.shard_on(self.out.core).unwrap_or_default(),
            waiter,
            may_end_now,
        };
        if origin != self.out.core {
            self.out.send(origin, Message::Waits(*caller, wait));
            return true;
        }
        let client = self.clients.client(caller.client);
        client.map(|client| client.waits(wait)).is_some()
    }

    fn wrote(&mut self, origin: usize, caller: &Caller, index: u64) {
        if origin != self.out.core {
            // Clients of other nodes are told with their replies.
            if let Some(replies) = self.out.replies.get_mut(origin) {
                replies.written.push((caller.client, index));
            }
        } else if let Some(client) = self.clients.client(caller.client) {
            client.waited_index = index;
        }
    }

    fn unblocked(&mut self, (core, number): (usize, u64), did: bool) {
        let count = usize::from(did);
        self.out.answer(core, number, Answer::Count(count));
    }

    fn send(&mut self, shard: usize, message: ShardMessage) {
        if matches!(
            message,
            ShardMessage::Results(_) | ShardMessage::Home { .. }
        ) {
            // They become replies: see `Outboxes::flush`.
            self.out.pubsub.send_to_cores(&mut self.out.mail);
        }
        let core = self.out.layout.core_of(shard);
        self.out.send(core, Message::Shard(message));
    }

    fn digested(&mut self, index: u64, slice: OrderSlice, digest: Digest, us: u64) {
        let part = Point {
            index,
            slice,
            digest,
        };
        let raft_core = self.out.layout.raft_core;
        self.out.send(raft_core, Message::Digested(part, us));
    }

    #[inline]
    fn applies(&mut self, delivery: Option<&Delivery>) {
        let entry = delivery.filter(|delivery| !delivery.payload.is_empty());
        let entry = entry.map(|entry| (entry.index, entry.now_ms));
        self.out.pubsub.applies(entry);
    }

    #[inline]
    fn is_turn_over(&self) -> bool {
        self.metrics.turn.is_over()
    }

    #[inline]
    fn charge(&mut self, ns: u64) {
        self.metrics.turn.charge(ns);
    }

    #[inline]
    fn time(&mut self, spec: &Spec, args: Args<'_>) -> Timing {
        self.metrics.time(self.out.is_short(spec, args))
    }

    #[inline]
    fn ran(
        &mut self,
        spec: &Spec,
        args: Args<'_>,
        caller: Option<&Caller>,
        timing: Timing,
        reply: &Reply<'_>,
    ) {
        let error = match reply {
            Reply::Error(error) => Some(&*error.0),
            _ => None,
        };
        if self.out.tracking.is_active() && error.is_none() {
            self.out
                .tracking
                .note_ran(spec, args, caller, &mut self.out.mail);
        }
        let us = self.metrics.ran(spec.id, timing, error);
        if let (Some(us), Some(caller)) = (us, caller)
            && us >= self.out.slow_us_min
        {
            self.note_slow(spec, args, caller, us);
        }
    }

    #[inline]
    fn ran_piece(
        &mut self,
        spec: &Spec,
        args: Args<'_>,
        caller: Option<&Caller>,
        timing: Timing,
    ) -> u64 {
        if self.out.tracking.is_active() {
            self.out
                .tracking
                .note_ran(spec, args, caller, &mut self.out.mail);
        }
        let ns = timing.end().map_or(0, |(ns, _)| ns);
        self.metrics.turn.spend(ns);
        ns
    }

    #[inline]
    fn ran_split(&mut self, spec: &Spec, bytes: &[u8], caller: Option<&Caller>, ns: u64) {
        self.metrics.ran_split(spec.id, ns);
        if let Some(caller) = caller.filter(|_| ns / 1000 >= self.out.slow_us_min) {
            let mut spans = Vec::new();
            if let Some(args) =
                mutation::head(bytes).and_then(|head| mutation::args(bytes, head, &mut spans))
            {
                self.note_slow(spec, args, caller, ns / 1000);
            }
        }
    }

    #[inline]
    fn wrote_bytes(&mut self, bytes: usize) {
        self.metrics.turn.write(bytes);
    }
}

impl<C: Clients> Link<'_, C> {
    #[cold]
    fn note_slow(&mut self, spec: &Spec, args: Args<'_>, caller: &Caller, us: u64) {
        if caller.origin() != self.out.core {
            let client = (caller.origin(), caller.client);
            return self
                .out
                .note_slow_of(self.metrics, (spec, args), us, client);
        }
        let client = self.clients.client(caller.client);
        let session = client.map(|client| &client.session);
        self.out.note_slow(self.metrics, spec, args, us, session);
    }
}
