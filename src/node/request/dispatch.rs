//! Resolves each request's command, and dispatches it according to the `route` field of its entry in the command table.

use crate::base::config::{Consistency, Durability};
use crate::base::error::{ErrorCode, OVERRUN_MESSAGE, Unavailable};
use crate::base::hint::unlikely;
use crate::base::limits::EVENTUAL_WRITE_DELAY_MS_MAX;
use crate::base::metrics::error_reply_total;
use crate::base::slot::{shard_of, slot_of};
use crate::client::{Client, Flow, Request};
use crate::command::session::Role;
use crate::command::{
    Flags, Group, Route, Spec, by_name, has_uncached_script, is_db_independent, may_be_provisional,
    mutation, resolve, runs_script, single_slot,
};
use crate::data::keyspace::Hash64;
use crate::features::eventual::{CONSISTENCY_UNSUPPORTED, DURABILITY_UNSUPPORTED, written_keys};
use crate::features::tracking::clear_caching_override;
use crate::net::resp::{Args, CommandCost, Error, Failure, Protocol};
use crate::node::core::command_log::Sender;
use crate::node::core::engine::Engine;
use crate::node::core::scatter_gather::{Continuation, CoreRequest, to_each_core};

use super::gated_write::flush_all_databases;
use super::handlers::{handler_in_multi, session_handler};
use super::monitor;
use super::monitor::is_immediate_in_multi;
use super::routing::refusal_of_earlier_write;
use super::sampling::sample_request;
use super::user_lease::waited_ms;
use super::write::wakeups::{must_await_waiters, must_transaction_await_waiters};

/// A request's command, or the error from looking it up.
pub struct ResolvedCommand {
    spec: Result<&'static Spec, Error>,
    /// The hash of the key whose bucket was prefetched.
    hash: Option<Hash64>,
    /// See [`Request::slot`].
    slot: Option<u16>,
}

impl ResolvedCommand {
    /// Wraps an internal command, which cannot be looked up by name.
    pub fn internal(spec: &'static Spec) -> ResolvedCommand {
        ResolvedCommand {
            spec: Ok(spec),
            hash: None,
            slot: None,
        }
    }
}

/// The shards that own a command's keys.
pub(super) enum ShardTarget {
    /// All keys are on one shard: the slot and the shard.
    One(u16, usize),
    Many,
}

impl Engine {
    /// Looks up a request's command and, for a read of this core's shard, prefetches the key's hash table bucket. Call
    /// it for several requests before dispatching the first.
    #[inline]
    pub fn resolve(&self, client: &Client, args: Args<'_>) -> ResolvedCommand {
        let spec = resolve(args);
        let (mut hash, mut slot) = (None, None);
        if let (Ok(spec), Some(shard)) = (&spec, &self.shard)
            && spec.route == Route::Read
            && spec.is_single_key()
        {
            slot = (shard.shards() > 1).then(|| slot_of(args.get(1)));
            if slot.is_none_or(|slot| shard_of(slot, shard.shards()) == shard.id()) {
                let db = shard.keyspace().db(client.session.db as usize);
                hash = Some(db.prefetch_bucket(args.get(1)));
            }
        }
        ResolvedCommand { spec, hash, slot }
    }

    /// Prefetches the key's entry in the hash table bucket that [`Engine::resolve`] prefetched.
    #[inline]
    pub fn prefetch(&self, client: &Client, resolved: &ResolvedCommand) {
        if let (Some(hash), Some(shard)) = (resolved.hash, &self.shard) {
            shard
                .keyspace()
                .db(client.session.db as usize)
                .prefetch_entry(hash);
        }
    }

    /// Handles one request. `id` is the connection's id in [`Clients`](crate::client::Clients).
    #[inline]
    pub fn dispatch(
        &mut self,
        client: &mut Client,
        id: u64,
        resolved: &ResolvedCommand,
        args: Args<'_>,
    ) -> Flow {
        let (errors, calls) = (
            error_reply_total(),
            self.metrics.counters.commands_processed,
        );
        if unlikely(!client.session.is_label_published) {
            let labels = &self.outbox.client_labels;
            labels.publish(self.core, id, &mut client.session);
        }
        let started = self.metrics.request_latencies.start();
        let flow = match self.outbox.monitors.is_active {
            false => self.handle_request(client, id, resolved, args),
            true => self.handle_monitored(client, id, resolved, args),
        };
        if started.is_some() || flow == Flow::Retry || client.postponed_since.is_some() {
            if flow != Flow::Retry && client.awaits_revocation_lock {
                super::revocation::on_dispatched(self, client, id);
            }
            sample_request(
                &mut self.metrics.request_latencies,
                client,
                (resolved.spec.as_ref().ok().copied(), args),
                started,
                flow,
            );
        }
        if unlikely(self.admission.unpipelined_until_ms.is_some()) {
            client.hold_requests_until_idle();
        }
        if client.has_subscriber_counts() && flow != Flow::Retry {
            client.subscriber_counts = None;
        }
        if error_reply_total() != errors && self.metrics.counters.commands_processed == calls {
            self.record_rejection(resolved, args);
        }
        flow
    }

    /// Admits a command without running it.
    ///
    /// # Errors
    /// The command must wait, or the client has got its refusal as a reply.
    pub fn admit_only(&mut self, client: &mut Client, args: Args<'_>) -> Result<(), Flow> {
        let spec = resolve(args);
        let Err(flow) = self.admit(client, &spec, args) else {
            return Ok(());
        };
        let latencies = &mut self.metrics.request_latencies;
        sample_request(latencies, client, (spec.ok(), args), None, flow);
        Err(flow)
    }

    /// Counts a request that got an error without running.
    #[cold]
    fn record_rejection(&mut self, resolved: &ResolvedCommand, args: Args<'_>) {
        let with_wrong_arity = || {
            let command = by_name(args.get(0))?;
            let is_named = |sub: &&Spec| {
                sub.name
                    .split_once('|')
                    .is_some_and(|(_, name)| args.is(1, name))
            };
            match command.subcommands.is_empty() || args.len() == 1 {
                true => Some(command),
                false => command.subcommands.iter().find(is_named),
            }
        };
        if let Some(spec) = resolved
            .spec
            .as_ref()
            .ok()
            .copied()
            .or_else(with_wrong_arity)
        {
            self.metrics.commands.record_rejected(spec.id);
        }
    }

    #[cold]
    fn handle_monitored(
        &mut self,
        client: &mut Client,
        id: u64,
        resolved: &ResolvedCommand,
        args: Args<'_>,
    ) -> Flow {
        let monitored = resolved.spec.as_ref().ok().filter(|spec| {
            let is_queued = client.session.transaction.is_some() && !is_immediate_in_multi(spec);
            !is_queued && connection_role_error(client, spec).is_none()
        });
        let before = self.outbox.monitors.end_offsets();
        let flow = self.handle_request(client, id, resolved, args);
        if let Some(spec) = monitored
            && flow != Flow::Retry
        {
            let after = self.outbox.monitors.end_offsets();
            monitor::feed(self, client, spec, args);
            if runs_script(spec) {
                // The script may have run already, but its `MONITOR` line must precede the lines of the commands that
                // it called.
                self.outbox.monitors.move_last_line(&after, &before);
            }
        }
        flow
    }

    #[inline]
    fn handle_request(
        &mut self,
        client: &mut Client,
        id: u64,
        resolved: &ResolvedCommand,
        args: Args<'_>,
    ) -> Flow {
        let spec = match self.admit(client, &resolved.spec, args) {
            Ok(spec) => spec,
            Err(flow) => {
                if flow == Flow::Continue && ends_transaction(client, &resolved.spec, args) {
                    client.session.discard_refused_transaction();
                }
                clear_caching_override(client, None, flow);
                return flow;
            }
        };
        client.session.last_command = spec.name;
        let request = Request {
            slot: resolved.slot,
            ..Request::new(id, spec, args)
        };
        if client.session.allows_fast_path() {
            return self.queue_or_route(client, request);
        }
        if let Some(error) = connection_role_error(client, spec) {
            return self.refuse(client, error);
        }
        let flow = self.queue_or_route(client, request);
        clear_caching_override(client, Some(spec), flow);
        flow
    }

    #[inline]
    fn queue_or_route(&mut self, client: &mut Client, request: Request<'_>) -> Flow {
        if client.session.transaction.is_some() {
            return match handler_in_multi(request.spec) {
                Some(_)
                    if matches!(request.spec.name, "exec" | "with")
                        && !client.session.is_exec_in_progress()
                        && must_transaction_await_waiters(
                            &self.outbox.waited_keys,
                            client,
                            self.now_ms,
                        ) =>
                {
                    Flow::Retry
                }
                Some(function) => {
                    let errors = error_reply_total();
                    let flow = function(self, client, request);
                    let has_failed = error_reply_total() != errors;
                    // A successful `EXEC` is counted where it runs, and so are the commands that were only queued.
                    let has_run = is_immediate_in_multi(request.spec)
                        && (has_failed || request.spec.name != "exec");
                    if has_run && flow != Flow::Retry {
                        self.metrics
                            .record_untimed_call(request.spec.id, has_failed);
                    }
                    flow
                }
                None => self.queue_in_multi(client, request),
            };
        }
        self.route(client, request, client.session.durability)
    }

    #[inline]
    pub(in crate::node) fn route(
        &mut self,
        client: &mut Client,
        request: Request<'_>,
        durability: Option<Durability>,
    ) -> Flow {
        let spec = request.spec;
        if self.eventual.is_eventually_consistent(client.session.db)
            && runs_on_eventually_consistent_db(spec)
        {
            return self.run_on_eventually_consistent_db(client, request);
        }
        if unlikely(client.backlog.has_refusal())
            && (spec.writes() || spec.is_publish_command())
            && let Some(reason) = refusal_of_earlier_write(self, client)
        {
            return self.refuse(client, reason);
        }
        let is_plain = spec.is_single_key() && self.outbox.routing.slot_change_count == 0;
        if is_plain || spec.route == Route::Session {
            return self.route_in_local_group(client, request, durability);
        }
        match may_be_provisional(spec) {
            true => self.route_script(client, request, durability),
            false => self.route_by_placement(client, request, durability),
        }
    }

    /// Executes a request in this node's Raft group.
    #[inline]
    pub(super) fn route_in_local_group(
        &mut self,
        client: &mut Client,
        request: Request<'_>,
        durability: Option<Durability>,
    ) -> Flow {
        let Request { spec, args, .. } = request;
        if !matches!(spec.route, Route::Write | Route::WriteAll(_)) {
            self.last_log_independent_work_ms = self.now_ms;
        } else if must_await_waiters(&self.outbox.waited_keys, client, (spec, args), self.now_ms) {
            return Flow::Retry;
        }
        match spec.route {
            Route::Read | Route::Write if spec.blocks(args) => {
                self.dispatch_blocking(client, request, durability)
            }
            Route::Read => self.read(client, request),
            Route::Write => self.write(client, request, durability),
            Route::ReadAll(_) => self.read_multi_shard(client, request),
            Route::WriteAll(_) if self.eventual.is_enabled() && spec.name == "flushall" => {
                flush_all_databases(self, client, request, durability)
            }
            Route::WriteAll(_) => self.write(client, request, durability),
            Route::Session => {
                // `EXEC` counts as quick, because it only submits the queued commands.
                let is_quick = self.outbox.costs.is_known_to_be_fast(spec, args)
                    || spec.flags.has(Flags::SKIP_SLOWLOG);
                let (timing, errors) = (self.metrics.start_timing(is_quick), error_reply_total());
                let flow = session_handler(spec)(self, client, request);
                if flow != Flow::Retry {
                    let elapsed_ns =
                        self.metrics
                            .record_call(spec.id, timing, error_reply_total() != errors);
                    self.record_cost(
                        client,
                        request,
                        CommandCost {
                            elapsed_ns,
                            reply_bytes: 0,
                        },
                    );
                }
                flow
            }
        }
    }

    /// Replies with an error, and marks an open transaction as failed.
    pub(in crate::node) fn refuse(
        &mut self,
        client: &mut Client,
        error: impl Into<Failure>,
    ) -> Flow {
        client.session.fail_transaction();
        client.reply_error(error);
        Flow::Continue
    }

    /// Reports the cost of a command that ran on this core.
    #[inline]
    pub(super) fn record_cost(&mut self, client: &Client, request: Request<'_>, cost: CommandCost) {
        let Request { id, spec, args, .. } = request;
        if self.outbox.costs.is_notable(args, cost) {
            // Through a message to this core, the entry is added only after the command has read or reset the log.
            let sender =
                match spec.name.starts_with("slowlog") || spec.name.starts_with("commandlog") {
                    true => Sender::Caller(client.caller(self.core, id, 0)),
                    false => Sender::Local(&client.session),
                };
            self.outbox
                .record_cost(&mut self.metrics, (spec, args), cost, sender);
        }
    }

    /// Determines which shard owns a command's keys.
    #[inline]
    pub(super) fn shard_target(&self, request: Request<'_>) -> ShardTarget {
        let shards = self.layout.shards;
        if shards == 1 {
            // The slot is stored in the Raft log entry only to save other nodes from hashing the key. With one shard,
            // this node would hash the key only for that purpose, so store no slot.
            return ShardTarget::One(mutation::NO_SINGLE_SLOT, 0);
        }
        match (request.slot).or_else(|| single_slot(&self.catalog, request.spec, request.args)) {
            Some(slot) => ShardTarget::One(slot, shard_of(slot, shards)),
            None => ShardTarget::Many,
        }
    }

    /// Sends a request to every core, and reserves the reply's position in the client's reply queue.
    pub(super) fn query_all_cores(
        &mut self,
        client: &mut Client,
        id: u64,
        request: CoreRequest,
        continuation: Continuation,
    ) -> Flow {
        let (to, requests) = (
            (id, client.reserve_remote_reply()),
            to_each_core(0..self.layout.cores, request),
        );
        self.scatter_gather
            .scatter(&mut self.outbox.mailbox, to, continuation, requests);
        Flow::Continue
    }

    /// Applies a change on every core, in the same order relative to other such changes, and replies `OK`.
    pub(super) fn change_all_cores(
        &mut self,
        client: &mut Client,
        id: u64,
        change: CoreRequest,
    ) -> Flow {
        let request = CoreRequest::ChangeAllCores(change.into());
        self.query_raft_core(client, id, request, Continuation::Done)
    }

    pub(super) fn query_raft_core(
        &mut self,
        client: &mut Client,
        id: u64,
        request: CoreRequest,
        continuation: Continuation,
    ) -> Flow {
        self.query_core(client, id, self.layout.raft_core, request, continuation)
    }

    pub(super) fn query_core(
        &mut self,
        client: &mut Client,
        id: u64,
        core: usize,
        request: CoreRequest,
        continuation: Continuation,
    ) -> Flow {
        let to = (id, client.reserve_remote_reply());
        self.scatter_gather.scatter(
            &mut self.outbox.mailbox,
            to,
            continuation,
            [(core, request)],
        );
        Flow::Continue
    }

    pub fn is_eventual_database(&self, db: u8) -> bool {
        self.eventual.is_eventually_consistent(db)
    }

    /// Runs a command on the connection's selected database, which is eventually consistent.
    #[inline(never)]
    fn run_on_eventually_consistent_db(
        &mut self,
        client: &mut Client,
        request: Request<'_>,
    ) -> Flow {
        let Request { spec, args, .. } = request;
        self.last_log_independent_work_ms = self.now_ms;
        if let Some(error) = ignored_level_error(client, spec) {
            return self.refuse(client, error);
        }
        if let Some(error) = self.eventual.admission_error(spec, args) {
            // A removed member gets no changes, so it counts as loading.
            return match self.status.degraded.is_removed {
                true => self.refuse(client, self.refusal_error(Unavailable::NoLeader)),
                false => self.refuse(client, error),
            };
        }
        if unlikely(client.backlog.has_refusal())
            && spec.writes()
            && let Some(reason) = refusal_of_earlier_paced_write(client)
        {
            return self.refuse(client, reason);
        }
        let keys = || written_keys(spec, args);
        if self.eventual.must_delay(client, keys) {
            return delay_write(client).unwrap_or_else(|error| self.refuse(client, error));
        }
        if runs_script(spec) && has_uncached_script(&self.catalog, spec, args) && self.has_quorum()
        {
            self.cache_script(spec, args);
        }
        let flow = self.eventual().execute(client, request);
        client.session.is_last_write_eventual |= flow.is_ok() && spec.writes();
        if matches!(flow, Ok(Flow::Continue)) {
            self.eventual.record_write(client, keys);
        }
        flow.unwrap_or_else(|error| self.refuse(client, error))
    }
}

/// Postpones a write that an overrun eventual database does not take yet.
///
/// # Errors
/// It has waited too long.
#[cold]
pub(super) fn delay_write(client: &mut Client) -> Result<Flow, Unavailable> {
    if waited_ms(client) >= EVENTUAL_WRITE_DELAY_MS_MAX {
        let error = ErrorCode::TryAgain.with(OVERRUN_MESSAGE);
        client.backlog.on_write_refused(error.clone());
        return Err(error);
    }
    client.is_postponed = true;
    Ok(Flow::Retry)
}

/// The error for a write to an eventual database that has waited behind a refused one. Only a paced client gets it,
/// because the others' writes need no quorum and have not waited.
#[cold]
pub(super) fn refusal_of_earlier_paced_write(client: &mut Client) -> Option<Unavailable> {
    let is_concerned = client.paced_until_us.is_some() && !client.session.is_exec_in_progress();
    client.backlog.refusal().filter(|_| is_concerned)
}

/// Whether a request is the `EXEC` of an open transaction, even one with too many arguments.
#[cold]
pub(super) fn ends_transaction(
    client: &Client,
    resolved: &Result<&Spec, Error>,
    args: Args<'_>,
) -> bool {
    let spec = resolved
        .as_ref()
        .ok()
        .copied()
        .or_else(|| by_name(args.get(0)));
    client.session.transaction.is_some() && spec.is_some_and(|spec| spec.name == "exec")
}

/// Whether a command bypasses the Raft log if the selected database is eventually consistent.
#[inline]
pub(super) fn runs_on_eventually_consistent_db(spec: &Spec) -> bool {
    spec.route != Route::Session && !is_db_independent(spec)
}

/// The error for a command on an eventual database that would ignore a [strict](Client::has_strict_levels) level.
#[inline]
pub(super) fn ignored_level_error(client: &Client, spec: &Spec) -> Option<Error> {
    if !client.has_strict_levels {
        return None;
    }
    let session = &client.session;
    if spec.writes() && session.durability.is_some() {
        return Some(DURABILITY_UNSUPPORTED);
    }
    // A script counts as a write, but may only read.
    let may_read = !spec.writes() || spec.group == Group::Scripting;
    let is_strong = session
        .consistency
        .is_some_and(|level| level != Consistency::Stale);
    (may_read && is_strong).then_some(CONSISTENCY_UNSUPPORTED)
}

/// The error for a command that a subscriber, monitor or replica connection may not send.
#[cold]
fn connection_role_error(client: &Client, spec: &Spec) -> Option<Error> {
    if client.session.is_exec_in_progress() {
        // The connection subscribed inside its transaction, and `EXEC` is dispatched again for the remaining commands.
        return None;
    }
    let is_subscription = spec.name.ends_with("subscribe");
    let is_connection_command = matches!(spec.name, "ping" | "quit" | "reset");
    match client.session.role {
        Role::Subscriber if client.session.protocol == Protocol::Resp2 => {
            let text = format!(
                "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET \
                 are allowed in this context",
                spec.name
            );
            (!is_subscription && !is_connection_command).then(|| Error::new(text))
        }
        Role::Monitor if spec.route != Route::Session || spec.is_publish_command() => Some(
            Error::from_static("ERR Replica can't interact with the keyspace"),
        ),
        Role::Replica if spec.name != "replconf" => Some(Error::from_static(
            "ERR a replica connection may only send REPLCONF",
        )),
        _ => None,
    }
}
