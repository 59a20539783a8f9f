//! Handles a core's incoming messages: from other cores and, on the Raft core (the thread that runs Raft), from the
//! *sequencer*, which puts commands into log order. The sequencer's main output is *deliveries*: committed writes, and
//! reads that must run in log order with them, for the shards to execute.

use std::sync::Arc;
use std::time::Instant;

use crate::base::error::{ErrorCode, Unavailable};
use crate::base::hint::unlikely;
use crate::base::metrics::Stage;
use crate::base::slot::ShardSet;
use crate::client::{Clients, DirectCommands, INTERNAL_CLIENT};
use crate::command::cross_group::{LOCKED_REPLY, MISROUTED_REPLY};
use crate::command::mutation;
use crate::data::keyspace::PREFETCH_BATCH_LEN;
use crate::net::resp::{Failure, encode};
use crate::node::cluster::digests::Listing;
use crate::node::core::engine::Engine;
use crate::node::core::message::{Message, Replies};
use crate::node::core::scatter_gather::{Continuation, CoreRequest, CoreResponse, to_each_core};
use crate::node::groups::events::EventKind;
use crate::node::order::abandoned::AbandonedRequests;
use crate::node::order::proxy::{ProxyReplies, commands_with_callers};
use crate::node::order::sequencer::{Outgoing, Sequencer};
use crate::node::order::submission::Submission;
use crate::node::order::timeouts::NoQuorumTimeout;
use crate::node::raft_core::RaftCore;
use crate::node::raft_status::NodeStatus;
use crate::node::request::waiting::retry_deferred_unblocks;
use crate::rt::waste;
use crate::shard::{
    BatchOrigin, Caller, Delivery, Host, REMOTE_ORIGIN_CORE, Recipients, Shard, ShardMessage,
    UnblockReason,
};

impl Engine {
    /// Handles messages from other cores and from the sequencer. Returns whether there were any.
    pub fn receive(&mut self, clients: &mut impl Clients) -> bool {
        self.outbox.refresh_observers();
        let mut did_work = self.purge_closed_clients(clients);
        did_work |= self.expire_waiters(clients);
        did_work |= self.reply_to_failed_auths(clients);
        did_work |= self.resume_applying(clients);
        if unlikely(!self.deferred.reads.is_empty()) {
            did_work = true;
            for (from, reads) in std::mem::take(&mut self.deferred.reads) {
                self.run_reads(from, &reads, clients);
            }
        }
        let (fresh_as_of_ms, sent_ms) =
            (self.freshness.published_ms(), self.reservations.sent_ms());
        // The bound ends the loop even if other cores keep sending.
        for _ in 0..self.outbox.mailbox.mesh.backlog_max() {
            let Some((from, message)) = self.outbox.mailbox.mesh.receive() else {
                if !self.has_apply_backlog() {
                    self.freshness.on_applied(fresh_as_of_ms);
                    self.reservations.on_caught_up(self.core, sent_ms);
                }
                break;
            };
            did_work = true;
            self.metrics.counters.core_messages_received += 1;
            self.handle_message(from, message, clients);
        }
        if unlikely(self.outbox.pubsub.has_peer_messages() || self.eventual.has_peer_requests()) {
            did_work |= self.receive_from_peers();
        }
        did_work |= self.dispatch_sequencer_output(clients);
        did_work |= self.collect_forward_replies();
        did_work |= self.collect_group_output();
        while let Some(message) = self.outbox.mailbox.to_self.pop_front() {
            did_work = true;
            self.handle_message(self.core, message, clients);
        }
        did_work |= self.run_eventually_consistent_commands(clients);
        did_work |= self.put_back_undelivered_pops();
        did_work |= self.resubmit_woken_waiters(clients);
        did_work |= self.rerun_scripts(clients);
        self.restart_handed_back_waits(clients);
        retry_deferred_unblocks(self, clients);
        did_work |= self.deliver_push_messages(clients);
        self.poll_catalog();
        self.poll_users(clients);
        self.redirect_moved_waiters(clients);
        if unlikely(self.startup.is_recovering) && !self.has_apply_backlog() {
            did_work = true;
            self.startup.is_recovering = false;
            self.outbox
                .send(self.layout.raft_core, Message::ReplayApplied);
        }
        did_work
    }

    /// Drops the state of closed connections. Returns whether there is more to do.
    fn purge_closed_clients(&mut self, clients: &mut impl Clients) -> bool {
        let closed = clients.take_closed();
        if !closed.is_empty() {
            self.forget_clients(closed);
        }
        self.outbox.pubsub.clean_up() | self.outbox.tracking.clean_up()
    }

    #[cold]
    fn forget_clients(&mut self, ids: Vec<u64>) {
        for id in ids {
            self.outbox.pubsub.remove_client(id);
            self.outbox.tracking.on_client_closed(id);
            if self.outbox.monitors.local_clients.contains(&id) {
                self.outbox.remove_monitor(id);
            }
        }
    }

    /// Raft core: handles peers' messages for pub/sub and eventually consistent databases. Returns whether there were
    /// any.
    fn receive_from_peers(&mut self) -> bool {
        let queries = self
            .outbox
            .pubsub
            .receive_from_peers(&mut self.outbox.mailbox);
        let has_messages = queries.is_some();
        for (query, response) in queries.into_iter().flatten() {
            let requests = to_each_core(0..self.layout.cores, CoreRequest::Subscriptions(query));
            let continuation = Continuation::SubscriptionsForPeer(response);
            self.scatter_gather.scatter(
                &mut self.outbox.mailbox,
                (INTERNAL_CLIENT, 0),
                continuation,
                requests,
            );
        }
        let has_requests = self.eventual.has_peer_requests();
        if has_requests {
            self.eventual().serve_peer_sync_requests();
        }
        has_messages || has_requests
    }

    /// Runs other cores' commands on eventually consistent databases. Returns whether there were any.
    fn run_eventually_consistent_commands(&mut self, clients: &mut impl Clients) -> bool {
        if !unlikely(self.eventual.has_commands()) {
            return false;
        }
        self.last_log_independent_work_ms = self.now_ms;
        self.eventual().run_forwarded_commands(
            |host| host.metrics.iteration_budget.is_exhausted(),
            |host, caller, reply| {
                let mut link = host.outbox.shard_host(host.metrics, clients);
                link.reply(caller.origin(), caller, &mut |out| {
                    encode(reply, caller.protocol, out)
                });
            },
        );
        true
    }

    /// Writes pending push messages to this core's pub/sub, `MONITOR` and tracking clients. Returns whether there were
    /// any.
    fn deliver_push_messages(&mut self, clients: &mut impl Clients) -> bool {
        let out = &mut self.outbox;
        if let Some(lines) = out.monitors.take(self.core) {
            out.push_monitor_lines(&lines);
        }
        out.tracking.deliver(clients) | out.pubsub.deliver(clients, &mut self.metrics.counters)
    }

    /// Resets the iteration's time budget if client requests have used it up while the shard still has deliveries to
    /// apply, so that the shard is not starved. Called once per iteration.
    pub(super) fn renew_budget_for_lagging_shard(&mut self) {
        if self.metrics.iteration_budget.is_exhausted()
            && self.shard.as_ref().is_some_and(Shard::is_interrupted)
        {
            self.metrics.iteration_budget.reset();
        }
    }

    /// Resumes deliveries that did not fit into the last iteration. Returns whether there were any.
    fn resume_applying(&mut self, clients: &mut impl Clients) -> bool {
        let interrupted = self
            .shard
            .as_mut()
            .filter(|shard| unlikely(shard.is_interrupted()));
        let Some(shard) = interrupted else {
            return false;
        };
        shard.run(&mut self.outbox.shard_host(&mut self.metrics, clients));
        self.release_applied_bytes();
        true
    }

    /// Sends the sequencer's output and the background tasks' responses to their cores.
    fn dispatch_sequencer_output(&mut self, clients: &mut impl Clients) -> bool {
        let Some(raft) = &self.raft else {
            return false;
        };
        let sequencer = raft.sequencer.clone();
        let mut did_work = false;
        if unlikely(!self.scatter_gather.task_responses.is_empty()) {
            did_work = true;
            for (from, request_id, response) in self.scatter_gather.task_responses.take() {
                self.outbox.respond(from, request_id, response);
            }
        }
        // While the shards lag, leave further deliveries in the sequencer, which tracks how much is queued.
        let is_backlogged = |engine: &Engine| {
            engine.outbox.mailbox.mesh.has_lagging_receiver()
                || engine.shard.as_ref().is_some_and(Shard::is_interrupted)
        };
        while !is_backlogged(self) {
            let Some(outgoing) = sequencer.next_outgoing() else {
                self.publish_freshness(&sequencer);
                self.publish_sent_time(&sequencer);
                did_work |= self.announce_progress();
                break;
            };
            did_work = true;
            match &outgoing {
                Outgoing::Deliver(delivery) => self.send_to_other_shards(delivery),
                Outgoing::FailBatch(batch, reason) if batch.core == REMOTE_ORIGIN_CORE => {
                    sequencer.on_proxied_batch_rejected(batch, reason);
                    continue;
                }
                Outgoing::ReleaseReplies(batch, is_acked) if batch.core == REMOTE_ORIGIN_CORE => {
                    sequencer.on_proxied_batch_released(
                        batch,
                        (!is_acked).then(not_on_all_voters).as_ref(),
                    );
                    continue;
                }
                Outgoing::RepliesFromLeader(batch, proxied) if batch.core == REMOTE_ORIGIN_CORE => {
                    sequencer.on_proxied_batch_relayed(batch, proxied);
                    continue;
                }
                Outgoing::FailBatch(batch, _)
                | Outgoing::ReleaseReplies(batch, _)
                | Outgoing::RepliesFromLeader(batch, _)
                    if batch.core != self.core =>
                {
                    self.outbox
                        .mailbox
                        .mesh
                        .send(batch.core, Message::from(&outgoing));
                    continue;
                }
                Outgoing::FailBatch(..)
                | Outgoing::ReleaseReplies(..)
                | Outgoing::RepliesFromLeader(..) => {}
            }
            self.handle_message(self.core, Message::from(&outgoing), clients);
        }
        did_work
    }

    /// Sends `delivery` to the shards on other cores that need it.
    #[inline]
    fn send_to_other_shards(&mut self, delivery: &Arc<Delivery>) {
        let Recipients {
            mut with_work,
            quiet,
        } = self.router.publish(delivery, self.plan_options());
        if !delivery.payload.is_empty() || delivery.snapshot_to_install.is_some() {
            if with_work.is_empty() {
                // Only a shard's report advances the change feed and the stream for Redis replicas.
                with_work.insert(0);
            }
            for routed in &self.routed_indexes {
                routed.record(delivery.index, with_work);
            }
        }
        let (mesh, layout, own) = (&mut self.outbox.mailbox.mesh, self.layout, self.core);
        let other_cores = |shards: ShardSet| {
            let cores = shards.iter().map(move |shard| layout.core_of(shard));
            cores.filter(move |core| *core != own)
        };
        for core in other_cores(with_work) {
            mesh.send(core, Message::Deliver(delivery.clone()));
        }
        if !quiet.is_empty() {
            for core in other_cores(quiet) {
                mesh.send_without_waking(core, Message::Deliver(delivery.clone()));
            }
            other_cores(self.router.shards_to_wake(quiet)).for_each(|core| mesh.wake(core));
        }
    }

    /// Tells a follower's reservations what the shards have been sent. Call it only once the sequencer's output is drained.
    #[inline]
    fn publish_sent_time(&mut self, sequencer: &Sequencer) {
        if self.memory_limit_bytes() > 0
            && !self.is_leader_with_quorum()
            && self
                .reservations
                .publish_sent_time(sequencer.last_stamp_ms())
        {
            let others = (0..self.layout.cores).filter(|core| *core != self.core);
            others.for_each(|core| self.outbox.mailbox.mesh.wake(core));
        }
    }

    /// Tells bounded and leased reads what the shards have been sent. Call it only once the sequencer's output is drained.
    #[inline]
    fn publish_freshness(&mut self, sequencer: &Sequencer) {
        let fresh_as_of_ms = sequencer.fresh_as_of_ms();
        if fresh_as_of_ms != self.freshness.published_ms() {
            self.router.raise_all_fences();
            self.freshness.publish(fresh_as_of_ms);
        }
        let is_needed =
            self.default_guarantees.reads_by_lease || self.read_lease.has_undelivered_notice();
        let index = is_needed.then(|| sequencer.readable_index());
        if let Some(index) = index.filter(|index| *index != self.read_lease.delivered_index()) {
            self.router.raise_all_fences();
            self.read_lease.set_delivered_index(index);
        }
    }

    /// Notifies the shards when the log replay has ended, and when this node has caught up. Returns whether it did.
    ///
    /// Call it only once the sequencer's output is drained: no read may see a shard before it has applied every
    /// acknowledged write.
    fn announce_progress(&mut self) -> bool {
        let Some(raft) = &self.raft else {
            return false;
        };
        let is_replay_done = raft.is_replay_done.take();
        let has_caught_up = raft
            .health
            .take_caught_up_event(raft.sequencer.position().index);
        let cores = (0..self.layout.shards).map(|shard| self.layout.core_of(shard));
        if unlikely(is_replay_done) {
            for core in cores.clone() {
                self.outbox.send(core, Message::ReplayDelivered);
            }
        }
        if unlikely(has_caught_up) {
            for core in cores {
                self.outbox.send(core, Message::CaughtUp);
            }
        }
        is_replay_done || has_caught_up
    }

    fn handle_message(&mut self, from: usize, message: Message, clients: &mut impl Clients) {
        self.outbox.refresh_observers();
        match message {
            Message::Deliver(delivery) => self.deliver(delivery, clients),
            Message::Reads(reads) => self.run_reads(from, &reads, clients),
            Message::Replies(replies) => self.deliver_replies(&replies, clients),
            Message::Submit(submission) => self.on_submission(*submission),
            Message::Abandoned(requests) => self.on_abandoned(requests),
            Message::BatchRejected(batch, reason) => {
                self.on_batch_rejected(&batch, &reason, clients)
            }
            Message::WaitRejected(caller, reason) => self.on_rejected(&caller, &reason, clients),
            Message::ReleaseReplies(batch, is_acked) => {
                self.release_held_batch_replies(&batch, is_acked, clients)
            }
            Message::RepliesFromLeader(batch, proxied) => {
                self.on_leader_replies(&batch, &proxied, clients);
            }
            Message::ProxiedReply(caller, reply) => self.on_proxied_reply(&caller, reply),
            Message::ReplayDelivered => self.startup.is_recovering = true,
            Message::ReplayApplied => self.on_replay_applied(),
            Message::CaughtUp => self.user_source.on_first_read_index(),
            Message::CatalogCaughtUp => self.on_catalog_caught_up(),
            Message::StartServing => self.start_serving_on_this_core(),
            Message::Status(status) => self.on_status(status),
            Message::Forward(forwards, overdue) => self.queue_forwards(forwards, overdue),
            Message::ForwardReplies(replies) => self.deliver_forwarded_replies(replies, clients),
            Message::Scope(message) => self.on_scope_message(*message),
            Message::Routes(routes) => self.outbox.routing.routes = routes,
            Message::Catalog(catalog, index) => self.on_catalog_change(catalog, index),
            Message::ShardSnapshotDone(result) => {
                if let Some(raft) = &self.raft {
                    raft.state_machine.on_shard_snapshot_done(result);
                }
            }
            Message::ShardDigest(part, elapsed_us) => {
                if let Some(raft) = &self.raft {
                    raft.on_shard_digest(part, elapsed_us);
                }
            }
            Message::ShardListing(listing) => self.on_shard_listing(*listing),
            Message::Request(request_id, request) if self.must_postpone(&request) => {
                self.scatter_gather
                    .postponed_requests
                    .push((from, request_id, request));
            }
            Message::Request(request_id, request) => {
                if matches!(*request, CoreRequest::RefreshUsers) {
                    self.refresh_user_lease(clients);
                }
                self.handle_core_request(from, request_id, *request, clients)
            }
            Message::Response(request_id, response) => {
                self.on_core_response(request_id, self.with_refusal_code(*response), clients)
            }
            Message::Shard(message) => self.on_shard_message(message, clients),
            Message::FindEvictionVictims(search) => self.find_victims(search),
            Message::AccessReport(commands) => self.send_access_report(&commands),
            Message::Victims(core, victims) => self.queue_victims(core, *victims),
            Message::Blocked(caller, wait) => match clients.client(caller.client) {
                Some(client) => client.set_blocked(wait),
                None => self.unblock_waiter(wait, UnblockReason::Disconnected, clients),
            },
            Message::PopAbandoned(caller, id) => self.outbox.pops.abandon_attempt(&caller, id),
            Message::Unblock(waiter, reason) => {
                self.with_shard_and_host(clients, |shard, host| {
                    shard.end_wait(waiter, reason, host)
                });
            }
            Message::UserChanged(waiter, user) => self.recheck_waiter(waiter, &user, clients),
            Message::Psync(message) => {
                // Looking the connection up marks it for flushing.
                if let Some(id) = self.outbox.psync.receive(message, &mut self.outbox.mailbox) {
                    clients.client(id);
                }
            }
            Message::Eventual(message) => self.eventual.receive(from, message),
            Message::PubSub(message) => {
                self.outbox
                    .pubsub
                    .receive(from, message, clients, &mut self.outbox.mailbox)
            }
            Message::CommandLog(entry) => self.outbox.costs.push_entry(&mut self.metrics, *entry),
            Message::MonitorLines(lines) => self.outbox.push_monitor_lines(&lines),
            Message::Tracking(update) => {
                if let Some(response) = self.outbox.tracking.receive(*update, clients) {
                    self.outbox.send(from, Message::Tracking(response.into()));
                }
            }
        }
    }

    /// Applies `no-quorum-error` to the refusal of a command such as `RAFT ADD`.
    fn with_refusal_code(&self, response: CoreResponse) -> CoreResponse {
        match response {
            CoreResponse::Refused(error) => CoreResponse::Refused(self.refusal_error(error)),
            other => other,
        }
    }

    fn on_shard_listing(&self, listing: Listing) {
        if let Some(raft) = &self.raft {
            raft.digests.listings.add_shard_listing(listing);
        }
    }

    fn on_proxied_reply(&self, caller: &Caller, reply: Vec<u8>) {
        if let Some(raft) = &self.raft {
            raft.sequencer.on_proxied_reply(caller, reply);
        }
    }

    fn on_submission(&mut self, submission: Submission) {
        if submission.is_immediate {
            self.last_log_independent_work_ms = self.now_ms;
        }
        if let Some(raft) = &self.raft {
            raft.sequencer.submit(submission);
        }
    }

    /// Drops a client's writes before the reply `end_seq`, as far as they have not left this node or reached its log.
    #[cold]
    pub fn abandon_requests(&mut self, client: u64, end_seq: u32) {
        let requests = AbandonedRequests {
            connection: (self.core, client),
            end_seq,
        };
        match self.raft {
            Some(_) => self.on_abandoned(requests),
            None => self
                .outbox
                .send(self.layout.raft_core, Message::Abandoned(requests)),
        }
    }

    fn on_abandoned(&self, requests: AbandonedRequests) {
        if let Some(raft) = &self.raft {
            raft.sequencer.abandon(requests);
        }
        if let Some(groups) = self.groups() {
            groups.forwarding.abandon(requests);
        }
    }

    fn on_replay_applied(&mut self) {
        if self.raft.as_ref().is_some_and(RaftCore::on_shard_recovered) {
            self.serve_when_ready();
        }
    }

    fn on_status(&mut self, status: NodeStatus) {
        self.status = status;
        self.on_status_change();
    }

    /// Whether `request` needs this core's keyspace while it is lent to another shard for a multi-shard command.
    fn must_postpone(&self, request: &CoreRequest) -> bool {
        let needs_keyspace = match request {
            CoreRequest::Report
            | CoreRequest::ReportWithoutCommandStats
            | CoreRequest::ResetStats
            | CoreRequest::Reload => true,
            #[cfg(debug_assertions)]
            CoreRequest::Spoil(..) => true,
            _ => false,
        };
        needs_keyspace && self.shard.as_ref().is_some_and(Shard::is_keyspace_lent)
    }

    fn deliver(&mut self, delivery: Arc<Delivery>, clients: &mut impl Clients) {
        let (id, last) = (delivery.id, self.last_delivery);
        assert!(id > last, "delivery {id} received after {last}");
        self.last_delivery = id;
        for part in &delivery.batches {
            if let Some(batch) = &part.local
                && batch.core == self.core
            {
                let has_writes = !part.commands.is_empty();
                self.writes.on_delivered(batch, delivery.index, has_writes);
                self.deferred.expiry.on_batch_done(batch.sequence);
            }
        }
        let started = Instant::now();
        let Some(shard) = &mut self.shard else {
            return;
        };
        let written = !delivery.payload.is_empty();
        shard.set_has_remote_waiters(self.outbox.events.filter().has(EventKind::ReadyKey));
        shard.deliver(delivery);
        shard.run_within_budget(&mut self.outbox.shard_host(&mut self.metrics, clients));
        self.release_applied_bytes();
        if written {
            self.metrics
                .stage_latencies
                .record_since(Stage::Apply, started);
            self.metrics.iteration_budget.record_applied();
        }
    }

    /// Reports the applied index to the change feed. Once the shard has no backlog, also stops counting the delivered
    /// batches as in flight; until then, their bytes apply backpressure to connections.
    pub(in crate::node) fn release_applied_bytes(&mut self) {
        if let (Some(change_buffer), Some(shard)) = (&mut self.outbox.change_buffer, &self.shard) {
            change_buffer.set_group_and_generation(shard.catalog());
            change_buffer.report_applied(shard.applied_index());
        }
        if !self.has_apply_backlog() {
            self.writes.on_applied();
        }
    }

    /// Runs reads for core `from`. Those that do not fit into this iteration are deferred to the next.
    fn run_reads(&mut self, from: usize, reads: &DirectCommands, clients: &mut impl Clients) {
        self.last_log_independent_work_ms = self.now_ms;
        let now_ms = self.now_ms;
        let Some(shard) = &mut self.shard else {
            return;
        };
        let mut commands = &reads.commands[..];
        for (index, caller) in reads.callers.iter().enumerate() {
            if self.metrics.iteration_budget.is_exhausted() {
                let rest = DirectCommands {
                    callers: reads.callers[index..].to_vec(),
                    commands: commands.to_vec(),
                    start: reads.start,
                };
                return self.deferred.reads.push((from, rest));
            }
            if index.is_multiple_of(PREFETCH_BATCH_LEN) {
                shard.prefetch(commands);
            }
            let length =
                mutation::parse_header(commands).map_or(commands.len(), |header| header.length);
            let (command, rest) = commands.split_at(length);
            commands = rest;
            let mut host = self.outbox.shard_host(&mut self.metrics, clients);
            shard.read(*caller, command, (reads.start, now_ms), &mut host);
        }
    }

    fn deliver_replies(&mut self, replies: &Replies, clients: &mut impl Clients) {
        for (client, index) in &replies.write_indexes {
            if let Some(client) = clients.client(*client) {
                client.unblocking_write_index = *index;
            }
        }
        let mut bytes = &replies.bytes[..];
        for (caller, length) in &replies.callers {
            let (reply, rest) = bytes.split_at(*length as usize);
            bytes = rest;
            let client = clients.client(caller.client);
            self.outbox
                .pops
                .complete(client, caller, &mut |out| out.extend_from_slice(reply));
            self.metrics.iteration_budget.charge_reply(reply.len());
        }
        for (caller, value) in &replies.zero_copy {
            if let Some(client) = clients.client(caller.client) {
                self.metrics
                    .iteration_budget
                    .charge_reply(client.complete_request_zero_copy(caller, value));
            }
        }
    }

    /// Sends an error to the clients of a rejected batch.
    fn on_batch_rejected(
        &mut self,
        batch: &BatchOrigin,
        reason: &Unavailable,
        clients: &mut impl Clients,
    ) {
        self.deferred.expiry.on_batch_done(batch.sequence);
        // On `NoReplicas` only the writes are rejected; the reads still run.
        let reads_continue = *reason == Unavailable::NoReplicas;
        if !reads_continue {
            let timeout = NoQuorumTimeout(self.config.no_quorum_timeout_ms());
            let has_capacity = self.writes.has_capacity_for_client_write();
            self.overdue
                .on_batch_rejected(batch, timeout, has_capacity, clients);
        }
        let read_bytes = if reads_continue { batch.reads.len() } else { 0 };
        self.writes
            .on_rejected(batch.bytes.saturating_sub(read_bytes));
        for caller in batch
            .callers
            .iter()
            .filter(|caller| !(reads_continue && caller.is_read))
        {
            self.on_rejected(caller, reason, clients);
        }
    }

    /// Replies with an error, unless the caller is blocked and can keep waiting.
    fn on_rejected(&mut self, caller: &Caller, reason: &Unavailable, clients: &mut impl Clients) {
        let error = self.refusal_error(reason.clone());
        if caller.waiter().is_some() {
            self.on_waiter_rejected(caller, reason, clients);
        } else if !self.resume_wait(caller, reason, clients) {
            self.complete_and_release(caller, &mut |out| error.encode(out), clients);
        }
    }

    /// Sends a reply that does not wait for all voters, whatever its durability. Returns its length.
    fn complete_and_release(
        &mut self,
        caller: &Caller,
        write: &mut dyn FnMut(&mut Vec<u8>),
        clients: &mut impl Clients,
    ) -> usize {
        let mut client = clients.client(caller.client);
        let bytes = self
            .outbox
            .pops
            .complete(client.as_deref_mut(), caller, write);
        if let Some(client) = client {
            client.release_held_reply(caller.seq, None);
        }
        bytes
    }

    /// Sends clients the replies to a batch that the leader has executed on this node's behalf.
    fn on_leader_replies(
        &mut self,
        batch: &BatchOrigin,
        proxied: &ProxyReplies,
        clients: &mut impl Clients,
    ) {
        self.deferred.expiry.on_batch_done(batch.sequence);
        self.writes.on_executed_by_leader(batch, proxied.index);
        let error = Failure::from(proxied.reason.clone());
        for ((caller, command), reply) in
            commands_with_callers(&proxied.writes, batch).zip(&proxied.replies)
        {
            if caller.waiter().is_some() {
                self.on_waiter_rejected(caller, &proxied.reason, clients);
            } else if matches!(reply.as_deref(), Some(LOCKED_REPLY | MISROUTED_REPLY)) {
                if let Some(client) = clients.client(caller.client) {
                    client.release_held_reply(caller.seq, None);
                }
                if caller.client != INTERNAL_CLIENT {
                    self.forward_declined_by_leader(batch, *caller, command);
                }
            } else if reply.is_some() || !self.resume_wait(caller, &proxied.reason, clients) {
                let mut write = |out: &mut Vec<u8>| match reply {
                    Some(reply) => out.extend_from_slice(reply),
                    None => error.encode(out),
                };
                let bytes = self.complete_and_release(caller, &mut write, clients);
                self.metrics.iteration_budget.charge_reply(bytes);
            }
        }
    }

    /// Sends the replies that a batch at durability `all` has held back while it waited for every voter. If `is_acked`
    /// is false, each is replaced with an error.
    fn release_held_batch_replies(
        &mut self,
        batch: &BatchOrigin,
        is_acked: bool,
        clients: &mut impl Clients,
    ) {
        let error = (!is_acked).then(not_on_all_voters);
        let error = error.as_ref();
        for caller in batch.callers.iter().filter(|caller| !caller.is_read) {
            if let Some(waiter) = caller.waiter() {
                self.with_shard_and_host(clients, |shard, host| {
                    shard.on_retry_acked_by_all(waiter, error, host);
                });
            } else if let Some(client) = clients.client(caller.client) {
                if !is_acked && !client.blocking.is_blocked_on(caller.seq) {
                    self.outbox.pops.on_reply_replaced(caller);
                }
                client.release_held_reply(caller.seq, error);
            }
        }
    }

    /// Takes the shard's keyspace back if it is parked. Called at the start of an iteration.
    #[inline]
    pub(super) fn take_parked_keyspace(&mut self, clients: &mut impl Clients) {
        if let Some(message) = self.shard.as_ref().and_then(Shard::take_parked_keyspace) {
            self.handle_message(self.core, Message::Shard(message), clients);
        }
    }

    /// Makes sure that the shard's keyspace does not stay parked while work waits for it, as the tick's does with
    /// `is_tick`.
    #[inline]
    pub(super) fn claim_keyspace(&mut self, is_tick: bool) {
        let Some(shard) = self
            .shard
            .as_ref()
            .filter(|shard| unlikely(shard.is_keyspace_lent()))
        else {
            return;
        };
        let is_needed = is_tick
            || self.deferred.victim_search.is_some()
            || self.deferred.expiry.is_due() && self.may_expire_keys()
            || self.scatter_gather.awaits_keyspace()
            || waste::urgent_excess_bytes() > 0;
        if let Some(message) = shard.claim_keyspace(is_needed) {
            self.outbox.send(self.core, Message::Shard(message));
        }
    }

    fn on_shard_message(&mut self, message: ShardMessage, clients: &mut impl Clients) {
        let Some(shard) = &mut self.shard else {
            return;
        };
        let was_lent = shard.is_keyspace_lent();
        shard.receive(message);
        // Run the postponed work before the shard resumes, because the next multi-shard command may borrow its keyspace
        // again at once.
        if !shard.is_keyspace_lent() {
            if was_lent {
                self.run_postponed_maintenance();
            }
            for (from, request_id, request) in
                std::mem::take(&mut self.scatter_gather.postponed_requests)
            {
                self.handle_core_request(from, request_id, *request, clients);
            }
        }
        let now_ms = self.now_ms;
        if let Some(shard) = &mut self.shard {
            let mut host = self.outbox.shard_host(&mut self.metrics, clients);
            shard.resume(now_ms, &mut host);
        }
        self.release_applied_bytes();
    }
}

/// The reply to a write at durability `all` that some voter has not acknowledged.
fn not_on_all_voters() -> Unavailable {
    ErrorCode::Uncertain.with("the write is committed on a quorum and applied, but not known to be on the disk of every voter")
}
