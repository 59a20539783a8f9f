//! Routes reads. A read runs directly on this core's shard, or is sent to another core in one message per event loop
//! iteration, or is queued to run in Raft log order, between the committed writes.
//!
//! A linearizable read in a cluster runs directly only under the leader's lease (`raft/lease.rs`).
//!
//! A shard is *fenced* while direct reads must wait for it to apply more of the log. This keeps multi-shard commands
//! atomic, and writes in log order (`shard/router.rs`).

use crate::base::clock;
use crate::base::config::Consistency;
use crate::base::hint::unlikely;
use crate::base::limits::OUTPUT_PAUSE_BYTES;
use crate::client::{Client, Clients, Flow, Request, encode_client_command};
use crate::command::session::ReplyMode;
use crate::command::{Group, KeyMisses, RERUN, Spec, mutation, run_read};
use crate::data::keyspace::Event;
use crate::features::pubsub::Scripts;
use crate::features::tracking::ClientRef;
use crate::net::resp::{Args, CommandCost, Protocol, Reply};
use crate::node::core::engine::Engine;
use crate::node::core::writes::ReadOrder;
use crate::node::raft_status::RaftRole;
use crate::shard::{Caller, CallerPath, Shard};

use super::dispatch::ShardTarget;
use super::scope::multi_shard_header_slot;

impl Engine {
    /// Dispatches a read. It runs at once if this core owns its shard and its connection has no write in flight.
    #[inline]
    pub(super) fn read(&mut self, client: &mut Client, request: Request<'_>) -> Flow {
        match request.spec.group {
            Group::Scripting => self.read_script(client, request),
            _ => self.route_read(client, request),
        }
    }

    #[inline(never)]
    fn read_script(&mut self, client: &mut Client, request: Request<'_>) -> Flow {
        let Request { id, spec, args, .. } = request;
        if !self.count_subscribers(client, id, Scripts::Single(spec, args)) {
            return Flow::Retry;
        }
        let is_new = self.cache_script(spec, args);
        let flow = self.route_read(client, request);
        if is_new {
            // A pipelined `EVALSHA_RO` must not overtake the batch that stores the script.
            client.order_reads_after_batch();
        }
        flow
    }

    #[inline]
    fn route_read(&mut self, client: &mut Client, request: Request<'_>) -> Flow {
        let Request { spec, args, .. } = request;
        let ShardTarget::One(slot, shard) = self.shard_target(request) else {
            return self.read_multi_shard(client, request);
        };
        let Some(path) = self.direct_path(client, spec) else {
            return self.read_in_log_order(client, request, slot);
        };
        let follows_read = client.direct_reads.is_any_in_flight();
        if !follows_read {
            client.direct_reads.clear();
        } else if client.direct_reads.bytes() > OUTPUT_PAUSE_BYTES || self.notifies_misses() {
            // A repetition would notify of a miss twice.
            return Flow::Retry;
        }
        let is_kept = follows_read && client.session.reply_mode == ReplyMode::On;
        let is_local = self.shard.as_ref().is_some_and(|local| {
            local.id() == shard && local.can_read_any_key() && !local.must_wait_for_fence()
        });
        if !is_local && self.notifies_misses() {
            // Reads in log order are never repeated, so they can be pipelined.
            return self.read_in_log_order(client, request, slot);
        }
        if !is_local {
            return self.read_remote(client, request, (slot, shard), (path, is_kept));
        }
        let seq = client.next_reply_seq();
        let flow = self.read_local(client, request, path);
        if is_kept && flow == Flow::Continue {
            let caller = Caller {
                path,
                ..client.caller(self.core, request.id, seq)
            };
            let header = (spec.id, slot, client.session.db);
            client.keep_direct_read(caller, &self.overtaken_clients, |client, out| {
                encode_client_command(client, &self.catalog, out, header, args)
            });
        }
        flow
    }

    /// Repeats the direct reads that may have overtaken an earlier one (`client/direct_reads.rs`). Returns whether there
    /// were any.
    #[inline]
    pub(in crate::node) fn repeat_overtaking_reads(&mut self, clients: &mut impl Clients) -> bool {
        if !unlikely(!self.overtaken_clients.borrow().is_empty()) {
            return false;
        }
        for id in self.overtaken_clients.take() {
            let Some(client) = clients.client(id) else {
                continue;
            };
            client.repeat_direct_reads(|caller, command, is_leased| {
                let order = match is_leased {
                    true => ReadOrder::Queued {
                        last_write_batch: 0,
                    },
                    false => ReadOrder::Immediate,
                };
                let write = |reads: &mut Vec<u8>| reads.extend_from_slice(command);
                self.writes.push_read(caller, order, write);
            });
        }
        true
    }

    /// How this connection's next read may bypass the log, if at all.
    #[inline]
    fn direct_path(&self, client: &Client, spec: &Spec) -> Option<CallerPath> {
        if client.has_ordered_request_in_flight() || self.needs_script_call_hooks(client, spec) {
            return None;
        }
        if self.can_read_locally(client) {
            return Some(CallerPath::Direct);
        }
        let is_leased = self.default_guarantees.reads_by_lease && self.is_covered_by_lease();
        is_leased.then_some(CallerPath::Leased)
    }

    /// Whether a read that has arrived is linearizable on any shard that has passed its fence.
    fn is_covered_by_lease(&self) -> bool {
        // The lease comes before the shard's checks, which must see every fence that it covers.
        matches!(self.status.raft.role, RaftRole::Leader { .. })
            && !self.is_quarantined()
            && !self.writes.has_barrier()
            && self.read_lease.covers_direct_read()
            && (self.shard.as_ref()).is_some_and(|own| {
                own.is_current_for_direct_reads() && !own.may_have_locked_slots()
            })
    }

    /// Runs a read directly on this core's shard, which must not be involved in a multi-shard command.
    #[inline]
    fn read_local(&mut self, client: &mut Client, request: Request<'_>, path: CallerPath) -> Flow {
        let Request { id, spec, args, .. } = request;
        let (now_ms, notifies_misses) = (self.now_ms, self.notifies_misses());
        let Some(local) = &mut self.shard else {
            return Flow::Continue;
        };
        let (db, protocol) = (client.session.db, client.session.protocol);
        if local.may_see_tentative_expiry(spec, db, args, now_ms) {
            return self.rerun_read_in_log_order(client, request);
        }
        let mut context = local.context(db as usize, now_ms, protocol == Protocol::Resp3);
        context.is_no_touch = client.session.is_no_touch;
        context.script_mode.skips_long_scripts = true;
        let timing = self
            .metrics
            .start_timing(self.outbox.costs.is_known_to_be_fast(spec, args));
        let absent = notifies_misses.then(|| KeyMisses::collect(spec, &context, args));
        let outcome = run_read(spec, &mut context, args);
        let has_failed = outcome.is_err();
        if outcome.as_ref().is_err_and(|error| error.0 == RERUN.0) {
            // In log order, the script can be killed, and the other clients are served meanwhile.
            return self.rerun_read_in_log_order(client, request);
        }
        // Encoding a long reply counts towards the command's time.
        let timing = timing.ensure_started_if(outcome.as_ref().is_ok_and(Reply::is_large_bulk));
        let reply_bytes = outcome.as_ref().map_or(0, Reply::encoded_bytes);
        client.reply_with_outcome(outcome);
        self.metrics.counters.leased_reads += u64::from(path == CallerPath::Leased);
        if let Some(absent) = absent {
            let missed = absent.into_missed_keys(&context);
            self.outbox.pubsub.notify_misses(db, &missed);
        }
        if client.session.tracking.tracks_reads() {
            let (out, reader) = (&mut self.outbox, ClientRef::new(self.core, id));
            out.tracking.on_read(reader, spec, args, &mut out.mailbox);
        }
        let elapsed_ns = self.metrics.record_call(spec.id, timing, has_failed);
        self.record_cost(
            client,
            request,
            CommandCost {
                elapsed_ns,
                reply_bytes,
            },
        );
        Flow::Continue
    }

    #[cold]
    fn rerun_read_in_log_order(&mut self, client: &mut Client, request: Request<'_>) -> Flow {
        let slot = multi_shard_header_slot(self, client, request.spec);
        self.read_in_log_order(client, request, slot)
    }

    /// Queues a read for another core's shard, or for this core's shard while a multi-shard command is unfinished
    /// there. If it `is_kept`, it can be repeated.
    fn read_remote(
        &mut self,
        client: &mut Client,
        request: Request<'_>,
        (slot, shard): (u16, usize),
        (path, is_kept): (CallerPath, bool),
    ) -> Flow {
        let Request { id, spec, args, .. } = request;
        let (core, now_ms) = (self.layout.core_of(shard), self.now_ms);
        let local = self.shard.as_mut().filter(|_| core == self.core);
        if local
            .as_ref()
            .is_some_and(|local| !local.must_wait_for_fence())
        {
            // The shard is not fenced, so it is unreadable because a multi-shard command holds some of its keys. Queue
            // the read behind that command, in log order.
            return self.read_in_log_order(client, request, slot);
        }
        if !client.read_window.has_capacity() {
            return Flow::Retry;
        }
        self.metrics.counters.leased_reads += u64::from(path == CallerPath::Leased);
        let seq = client.reserve_direct_reply();
        let caller = Caller {
            path,
            ..client.caller(self.core, id, seq)
        };
        let command = (spec.id, slot, client.session.db);
        if let Some(local) = local {
            let mut bytes = Vec::new();
            encode_client_command(client, &self.catalog, &mut bytes, command, args);
            if is_kept {
                client.keep_direct_read(caller, &self.overtaken_clients, |_, out| {
                    out.extend_from_slice(&bytes)
                });
            }
            local.defer_read_until_fence(caller, bytes, local.read_start(now_ms), now_ms);
            return Flow::Continue;
        }
        let reads = self.outbox.reads.add_to(core);
        if let Some(own) = self.shard.as_ref().filter(|_| reads.callers.is_empty()) {
            reads.start = own.read_start(now_ms);
        }
        let start = reads.commands.len();
        encode_client_command(client, &self.catalog, &mut reads.commands, command, args);
        if is_kept {
            client.keep_direct_read(caller, &self.overtaken_clients, |_, out| {
                out.extend_from_slice(&reads.commands[start..])
            });
        }
        reads.callers.push(caller);
        Flow::Continue
    }

    /// Whether this connection's reads may use the local state without a read index.
    #[inline]
    pub(in crate::node) fn can_read_locally(&self, client: &Client) -> bool {
        self.allows_local_reads(client)
            && (!self
                .shard
                .as_ref()
                .is_some_and(Shard::may_have_locked_slots)
                || self.consistency_of(client) == Consistency::Stale)
    }

    /// Like [`Engine::can_read_locally`], if no slot is locked.
    #[inline]
    pub(super) fn allows_local_reads(&self, client: &Client) -> bool {
        self.status.raft.role == RaftRole::Standalone || self.is_fresh_enough(client)
    }

    pub(super) fn consistency_of(&self, client: &Client) -> Consistency {
        let default = match client.session.is_readonly {
            true => self.default_guarantees.readonly_consistency,
            false => self.default_guarantees.consistency,
        };
        client.session.consistency.unwrap_or(default)
    }

    #[cold]
    fn is_fresh_enough(&self, client: &Client) -> bool {
        let role = self.status.raft.role;
        match self.consistency_of(client) {
            _ if self.status.degraded.is_quarantined => false,
            Consistency::Stale => true,
            Consistency::Bounded(ms) => {
                let has_backlog =
                    || self.outbox.mailbox.mesh.has_messages() || self.has_apply_backlog();
                let fresh_ms = self.freshness.as_of_ms(has_backlog);
                fresh_ms > 0 && clock::monotonic_ms().saturating_sub(fresh_ms) <= u64::from(ms)
            }
            Consistency::Leader => {
                matches!(role, RaftRole::Leader { .. }) && self.read_lease.covers_leader_read()
            }
            Consistency::Linearizable => false,
        }
    }

    /// Queues a read in log order, where it waits for its connection's earlier writes or for a read index.
    fn read_in_log_order(&mut self, client: &mut Client, request: Request<'_>, slot: u16) -> Flow {
        let Request { id, spec, args, .. } = request;
        // A direct read in flight could run after this one, and see a later state.
        if !self.has_capacity()
            || client.has_remote_request_in_flight()
            || !client.read_window.has_capacity()
        {
            return Flow::Retry;
        }
        self.push_read(client, id, spec.id, slot, args);
        Flow::Continue
    }

    /// Dispatches a read of several shards, which runs at one position in log order.
    pub(super) fn read_multi_shard(&mut self, client: &mut Client, request: Request<'_>) -> Flow {
        let Request { id, spec, args, .. } = request;
        if !self.has_capacity()
            || client.has_remote_request_in_flight()
            || !client.read_window.has_capacity()
        {
            return Flow::Retry;
        }
        if self.layout.shards == 1
            && let Some(path) = self.direct_path(client, spec)
            && self.shard.as_ref().is_some_and(Shard::can_read_any_key)
        {
            return self.read_local(client, request, path);
        }
        let slot = multi_shard_header_slot(self, client, spec);
        self.push_read(client, id, spec.id, slot, args);
        Flow::Continue
    }

    /// Queues a read in log order: after its connection's writes, or at the last applied log position.
    pub(super) fn push_read(
        &mut self,
        client: &mut Client,
        id: u64,
        command: u16,
        slot: u16,
        args: Args<'_>,
    ) {
        let (caller, order) = self.reserve_ordered_read(client, id);
        let db = client.session.db;
        self.writes.push_read(caller, order, |reads| {
            encode_client_command(client, &self.catalog, reads, (command, slot, db), args);
        });
    }

    /// Runs a read on this node's shards as they are, whatever the connection's consistency level.
    pub(super) fn read_own_data(&mut self, client: &mut Client, request: Request<'_>) -> Flow {
        let Request { id, spec, args, .. } = request;
        if !self.has_capacity()
            || client.has_ordered_request_in_flight()
            || client.has_remote_request_in_flight()
        {
            return Flow::Retry;
        }
        client.read_window.start();
        let seq = client.reserve_immediate_read();
        let header = (spec.id, mutation::NO_SINGLE_SLOT, client.session.db);
        let caller = self.ordered_read_caller(client, id, seq);
        self.writes
            .push_read(caller, ReadOrder::Immediate, |reads| {
                encode_client_command(client, &self.catalog, reads, header, args);
            });
        Flow::Continue
    }

    /// Reserves the reply to a read in log order. Returns its caller, and when it may run.
    #[inline]
    pub(super) fn reserve_ordered_read(&self, client: &mut Client, id: u64) -> (Caller, ReadOrder) {
        let order = self.read_order(client);
        client.read_window.start();
        let seq = match order {
            ReadOrder::Immediate => client.reserve_immediate_read(),
            ReadOrder::Queued { .. } => {
                let seq = client.reserve_ordered_reply();
                client.order.on_batched(self.writes.batch_number(), seq);
                seq
            }
        };
        (self.ordered_read_caller(client, id, seq), order)
    }

    /// When this connection's next read in log order may run.
    #[inline]
    pub(super) fn read_order(&self, client: &Client) -> ReadOrder {
        match client.has_batched_request_in_flight() || !self.can_read_locally(client) {
            true => ReadOrder::Queued {
                last_write_batch: client.last_write_batch,
            },
            false => ReadOrder::Immediate,
        }
    }

    /// The recipient of the reply to a connection's request number `seq`, marked as a read that runs in log order.
    pub(super) fn ordered_read_caller(&self, client: &Client, id: u64, seq: u32) -> Caller {
        Caller {
            path: CallerPath::Ordered,
            ..client.caller(self.core, id, seq)
        }
    }

    #[inline]
    fn notifies_misses(&self) -> bool {
        let events = self.outbox.pubsub.required_key_events();
        events.contains(Event::Missed)
    }

    /// Whether a script's `redis.call`s need the shard's hooks for tracking, ACL checks, `MONITOR`, `keymiss` events
    /// or subscriber counts.
    #[inline]
    fn needs_script_call_hooks(&self, client: &Client, spec: &Spec) -> bool {
        let session = &client.session;
        spec.group == Group::Scripting
            && (session.tracking.tracks_reads()
                || !session.login.is_unrestricted()
                || self.outbox.observes_script_calls()
                || self.notifies_misses()
                || client.has_subscriber_counts())
    }
}
