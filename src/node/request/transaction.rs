//! MULTI, EXEC, DISCARD, WATCH, UNWATCH.
//!
//! Queued commands run at EXEC. None of them runs after DISCARD, or if EXEC is rejected.
//! - The commands that access keys (*key commands*) go through the Raft log as one write, or run as one read, so they
//!   are atomic. `PUBLISH` and `SPUBLISH` are part of that write if there are key commands or watched keys.
//! - Node and connection commands (`INFO`, `CONFIG SET`, `CLIENT KILL`) are *unlogged*: they are not part of that
//!   write. They run right after the key commands, in order, and before the connection's next request. Those for which
//!   that would make a difference run before the key commands (`transaction_order.rs`).
//! - Commands on eventually consistent databases are unlogged too. They run one by one, not atomically.
//! - Replies are in the order of the queued commands.
//! - The remaining unlogged commands do not run if the key commands failed as a whole (`-CLUSTERDOWN`, `-UNCERTAIN`), or
//!   if the connection was killed meanwhile. If an early command has had an effect, each of the others replies with that
//!   error in the array of `EXEC`.
//! - ACL permissions are checked again at EXEC (`admit.rs`).
//!
//! Inside a transaction, `WITH` can wrap only the `EXEC`: its options apply to all of the queued commands.

use crate::base::config::{Consistency, Durability};
use crate::base::error::Unavailable;
use crate::base::limits::{OUTPUT_PAUSE_BYTES, REPLIES_OUTSTANDING_MAX, TRANSACTION_BYTES_MAX};
use crate::base::slot::{Placement, slot_of};
use crate::catalog::Feature;
use crate::client::{Client, Flow, Request, encode_client_command, reply_now};
use crate::command::session::parse_database;
use crate::command::session::{ExecPhase, Transaction, WatchedKey};
use crate::command::{
    EXEC_SPEC, Flags, KEY_VERSION_ID, NESTED_FLUSHALL_UNSUPPORTED, ONCE_SPEC, Route, Spec,
    WithOptions, by_id, decode_queued_command, encode_watched_keys, eventual_db_error,
    is_replicaof_command, mutation, parse_with_prefix, placement_in_transaction, resolve,
};
use crate::features::eventual::{
    CONSISTENCY_UNSUPPORTED, DURABILITY_UNSUPPORTED, WATCH_UNSUPPORTED, written_keys,
};
use crate::features::pubsub::Scripts;
use crate::net::resp::{
    Args, CommandCost, Error, Failure, OwnedArgs, Reply, parse_first_line, reply_len,
};
use crate::node::core::engine::Engine;
use crate::node::groups::usage::KEYSPACE_WIDE_IN_TRANSACTION;
use crate::shard::ForwardedCommand;
use crate::shard::connection_order::RequestOrder;

use super::dispatch::{
    delay_write, ignored_level_error, refusal_of_earlier_paced_write,
    runs_on_eventually_consistent_db,
};
use super::handlers::{SessionHandlers, session_handler};
use super::once::check_transaction_once;
use super::reserve::reserve_memory_for_transaction;
use super::revocation::must_transaction_await_lock;
use super::routing::refusal_of_earlier_write;
use super::routing::script_lookup::must_look_up_queued_scripts;
use super::scope::{is_cluster_scope, multi_shard_header_slot};
use super::transaction_order::{keep_reply_for_exec, run_early_commands, select_early_commands};
use super::{monitor, once};

pub(super) const HANDLERS: SessionHandlers = &[
    ("multi", |_, client, _| {
        client.session.transaction = Some(Transaction {
            db: client.session.db,
            ..Transaction::default()
        });
        reply_now(client, Ok(Reply::Ok))
    }),
    ("exec", |_, client, _| {
        reply_now(client, Err(EXEC_WITHOUT_MULTI))
    }),
    ("discard", |_, client, _| {
        reply_now(client, Err(Error::from_static("ERR DISCARD without MULTI")))
    }),
    ("watch", Engine::watch),
    ("unwatch", |_, client, _| {
        if client.awaits_watch_versions() {
            return Flow::Retry;
        }
        client.session.unwatch();
        reply_now(client, Ok(Reply::Ok))
    }),
];

/// Handlers for the commands that are not simply queued between MULTI and EXEC.
pub(super) const MULTI_HANDLERS: SessionHandlers = &[
    ("exec", |engine, client, request| {
        engine.exec(client, request.id, WithOptions::default())
    }),
    ("with", exec_with_options),
    ("discard", |engine, client, request| {
        if client.awaits_watch_versions() {
            return Flow::Retry;
        }
        engine.record_cost(
            client,
            request,
            CommandCost {
                elapsed_ns: Some(0),
                reply_bytes: 0,
            },
        );
        client.session.transaction = None;
        client.session.unwatch();
        reply_now(client, Ok(Reply::Ok))
    }),
    // These two are rejected without aborting the transaction, as in Redis.
    ("multi", |_, client, _| {
        reply_now(
            client,
            Err(Error::from_static("ERR MULTI calls can not be nested")),
        )
    }),
    ("watch", |_, client, _| {
        reply_now(
            client,
            Err(Error::from_static("ERR WATCH inside MULTI is not allowed")),
        )
    }),
    ("reset", run_now),
    ("quit", run_now),
    ("select", |engine, client, request| {
        let flow = engine.queue_in_multi(client, request);
        // Commands queued from here on use the new database.
        if let Some(transaction) = &mut client.session.transaction
            && !transaction.has_queue_error
            && let Ok(db) = parse_database(request.args.get(1))
        {
            transaction.db = db;
        }
        flow
    }),
    // Logging in is rejected: the queued commands were admitted and encoded for the old user.
    ("auth", reject_in_multi),
    ("hello", |engine, client, request| {
        let logs_in = (2..request.args.len()).any(|index| request.args.is(index, "auth"));
        match logs_in {
            true => engine.refuse(client, NOT_ALLOWED),
            false => engine.queue_in_multi(client, request),
        }
    }),
    ("client|tracking", reject_in_multi),
    ("client|caching", reject_in_multi),
    ("client|reply", |engine, client, request| {
        match request.args.is(2, "on") {
            true => engine.queue_in_multi(client, request),
            // A suppressed reply would leave EXEC's array incomplete.
            false => engine.refuse(client, NOT_ALLOWED),
        }
    }),
];

/// Rejects a connection command that is meant to affect how the commands after it are admitted.
fn reject_in_multi(engine: &mut Engine, client: &mut Client, _: Request<'_>) -> Flow {
    engine.refuse(client, NOT_ALLOWED)
}

const NOT_ALLOWED: Error = Error::from_static("ERR Command not allowed inside a transaction");

pub(super) const EXEC_WITHOUT_MULTI: Error = Error::from_static("ERR EXEC without MULTI");

/// `WITH option .. EXEC`
fn exec_with_options(engine: &mut Engine, client: &mut Client, request: Request<'_>) -> Flow {
    let (options, inner) = match parse_with_prefix(request.args) {
        Ok((options, index)) => (options, request.args.skip(index)),
        Err(error) => {
            let flow = engine.refuse(client, error);
            if request.args.is(request.args.len() - 1, "exec") {
                client.session.discard_refused_transaction();
            }
            return flow;
        }
    };
    let resolved = resolve(inner);
    if !resolved.as_ref().is_ok_and(|spec| spec.name == "exec") {
        return engine.refuse(client, NOT_ALLOWED);
    }
    if options.once.is_some() && engine.postpone_until_catalog_known(client) {
        return Flow::Retry;
    }
    let consistency = client.session.consistency;
    client.session.consistency = options.consistency.or(consistency);
    let admitted = engine.admit(client, &resolved, inner);
    client.session.consistency = consistency;
    match admitted {
        Ok(_) => engine.exec(client, request.id, options),
        Err(Flow::Continue) => {
            client.session.discard_refused_transaction();
            Flow::Continue
        }
        Err(flow) => flow,
    }
}

/// An internal command that carries a transaction, ready to be submitted.
pub(super) struct Submission<'a> {
    pub spec: &'static Spec,
    pub args: Args<'a>,
    pub target: Placement,
    pub writes: bool,
    pub durability: Option<Durability>,
}

/// Runs the command immediately, as outside a transaction.
fn run_now(engine: &mut Engine, client: &mut Client, request: Request<'_>) -> Flow {
    session_handler(request.spec)(engine, client, request)
}

impl Engine {
    /// Queues a command until EXEC.
    pub(super) fn queue_in_multi(&mut self, client: &mut Client, request: Request<'_>) -> Flow {
        let Request { spec, args, .. } = request;
        let is_forbidden = spec.route == Route::Session && spec.flags.has(Flags::NO_MULTI);
        // Sentinel sends `REPLICAOF` in a transaction. After a migration, a leftover Sentinel could make this cluster a
        // replica of the old server, which would replace all keys.
        if is_forbidden || is_replicaof_command(spec) {
            return self.refuse(client, NOT_ALLOWED);
        }
        if self.eventual.is_enabled() && spec.name == "flushall" {
            return self.refuse(client, NESTED_FLUSHALL_UNSUPPORTED);
        }
        let Some(transaction) = &client.session.transaction else {
            return Flow::Continue;
        };
        let is_unlogged = self.is_unlogged(spec, transaction.db);
        if is_unlogged
            && spec.route != Route::Session
            && let Some(error) =
                eventual_db_error(spec, args).or_else(|| ignored_level_error(client, spec))
        {
            return self.refuse(client, error);
        }
        let (id, db) = (spec.id, transaction.db);
        let is_known = transaction.placement.is_unroutable() && self.outbox.routing.slots.is_none();
        let target = match is_unlogged || is_known {
            true => Placement::Anywhere,
            false => placement_in_transaction(
                spec,
                args,
                self.catalog.is_partitioned() && is_cluster_scope(self),
            ),
        };
        if !self.runs_in_local_group(target)
            && let Some(error) = self.routing_error(client, target)
        {
            return self.refuse(client, error);
        }
        let is_pausable = self.is_pausable(spec, args);
        let mut queued = Vec::new();
        encode_client_command(
            client,
            &self.catalog,
            &mut queued,
            (id, mutation::NO_SINGLE_SLOT, db),
            args,
        );
        let Some(transaction) = &mut client.session.transaction else {
            return Flow::Continue;
        };
        if transaction.queued_bytes + queued.len() > TRANSACTION_BYTES_MAX {
            return self.refuse(client, too_large_error());
        }
        transaction.queued_bytes += queued.len();
        transaction.has_writes |= spec.writes();
        transaction.has_flushall |= spec.name == "flushall";
        transaction.is_pausable |= is_pausable;
        transaction.may_allocate |= spec.flags.has(Flags::DENYOOM) && !is_unlogged;
        transaction.has_session_commands |= is_unlogged && !spec.is_publish_command();
        transaction.has_key_commands |= !is_unlogged;
        if is_unlogged {
            transaction.unpaced_keys += written_keys(spec, args);
        }
        transaction.has_messages |= spec.is_publish_command();
        transaction.placement = transaction.placement.combine_independent(target);
        if client.session.login.is_internal() {
            (transaction.internal_positions).push(transaction.queued_commands.len());
        }
        transaction.queued_commands.push_back(queued);
        self.outbox.routing.record_if_keyspace_wide(
            spec,
            KEYSPACE_WIDE_IN_TRANSACTION,
            &client.session,
        );
        reply_now(client, Ok(Reply::Simple("QUEUED")))
    }

    /// Submits the queued key commands as one write to the Raft log, or as one read if none of them writes. If there
    /// are unlogged commands, the EXEC request is retried until they have run too.
    fn exec(&mut self, client: &mut Client, id: u64, options: WithOptions<'_>) -> Flow {
        let transaction = client.session.transaction.as_ref();
        if transaction.is_some_and(|one| !one.early_positions.is_empty()) {
            if !run_early_commands(self, client, id) {
                return Flow::Retry;
            }
        } else if transaction.is_some_and(|one| {
            !matches!(
                one.phase,
                ExecPhase::Queueing | ExecPhase::BeforeKeyCommands
            )
        }) {
            return self.run_unlogged_commands(client, id);
        }
        // Wait for the key versions that WATCH requested.
        if client.awaits_watch_versions() {
            return Flow::Retry;
        }
        if must_look_up_queued_scripts(self, client, id) {
            return Flow::Retry;
        }
        let receipt = options.once.map(|once| Placement::Slot(slot_of(once.key)));
        let target = self
            .placement_of_transaction(client)
            .combine(receipt.unwrap_or_default());
        if self.must_wait_to_submit(
            client,
            target,
            options.durability.or(client.session.durability),
        ) {
            return Flow::Retry;
        }
        let Some(mut transaction) = client.session.transaction.take() else {
            return Flow::Continue;
        };
        if let Some(error) = self.abort_reason(client, &transaction, target, options) {
            return self.abort(client, id, transaction, error);
        }
        match self.pace_transaction(client, &mut transaction) {
            Ok(Flow::Continue) => {}
            Ok(flow) => {
                client.session.transaction = Some(transaction);
                return flow;
            }
            Err(error) => return self.abort(client, id, transaction, error.into()),
        }
        transaction.logs_messages = transaction.has_messages
            && (transaction.has_key_commands || client.session.watched_bytes > 0)
            && self.catalog.supports(Feature::LoggedMessages);
        // A database may have become eventually consistent since the command was queued.
        let has_eventual = || {
            let mut queued = transaction.queued_commands.iter();
            queued.any(|one| self.is_queued_command_unlogged(&transaction, one))
        };
        let has_unlogged = transaction.has_session_commands
            || transaction.has_messages && !transaction.logs_messages
            || self.eventual.is_enabled() && has_eventual();
        // The key commands' reply is intercepted to build EXEC's array, so no other reply may be pending.
        if has_unlogged
            && (!client.is_idle() || must_transaction_await_lock(self, client, id, &transaction))
        {
            client.session.transaction = Some(transaction);
            return Flow::Retry;
        }
        if has_unlogged && transaction.early_replies.is_empty() {
            if let Err(error) = select_early_commands(self, client, &mut transaction) {
                transaction.has_early_effects = false;
                let error = error.discarding_transaction().into();
                return self.abort(client, id, transaction, error);
            }
            if !transaction.early_positions.is_empty() {
                self.start_queued_commands(client, &mut transaction);
                client.session.transaction = Some(transaction);
                return self.exec(client, id, options);
            }
        }
        let is_local = self.runs_in_local_group(target);
        if transaction.logs_messages && !self.outbox.pubsub.has_publish_capacity()
            || !self.count_subscribers(client, id, Scripts::InTransaction(&transaction))
            || is_local && !reserve_memory_for_transaction(self, client, id, &transaction)
        {
            client.session.transaction = Some(transaction);
            return Flow::Retry;
        }
        self.submit_key_commands(client, id, transaction, (target, has_unlogged), options)
    }

    /// Has a transaction wait, or refuses it, while eventual databases delay their writes.
    fn pace_transaction(
        &self,
        client: &mut Client,
        transaction: &mut Transaction,
    ) -> Result<Flow, Unavailable> {
        let keys = transaction.unpaced_keys;
        if keys > 0
            && let Some(reason) = refusal_of_earlier_paced_write(client)
        {
            return Err(reason);
        }
        if self.eventual.must_delay(client, || keys) {
            return delay_write(client);
        }
        self.eventual.record_write(client, || keys);
        transaction.unpaced_keys = 0;
        Ok(Flow::Continue)
    }

    /// Checks the queued commands against the user's current rules, and shows them to monitors unless the early
    /// commands have done so.
    fn start_queued_commands(&mut self, client: &Client, transaction: &mut Transaction) {
        // The login does not tell, because HTTP sends `EXEC` itself without ACL checks.
        if (client.session.login.user()).is_some_and(|user| !user.is_unrestricted()) {
            self.recheck_acl_of_queued_commands(client, transaction);
        }
        if self.outbox.monitors.is_active && transaction.early_replies.is_empty() {
            monitor::feed_queued_commands(self, client, transaction);
        }
    }

    /// Ends a transaction without running its key commands.
    fn abort(
        &mut self,
        client: &mut Client,
        id: u64,
        transaction: Transaction,
        error: Failure,
    ) -> Flow {
        client.session.unwatch();
        let output_len = client.out.len();
        client.reply_error(error);
        if !transaction.has_early_effects {
            return Flow::Continue;
        }
        client.session.transaction = Some(transaction);
        keep_reply_for_exec(client, output_len);
        self.run_unlogged_commands(client, id)
    }

    fn submit_key_commands(
        &mut self,
        client: &mut Client,
        id: u64,
        mut transaction: Transaction,
        (target, has_unlogged): (Placement, bool),
        options: WithOptions<'_>,
    ) -> Flow {
        self.start_queued_commands(client, &mut transaction);
        let watched = client.session.unwatch();
        // Build the internal `EXEC` command. Its arguments are the watched keys, then the queued key commands.
        let mut exec = OwnedArgs::with_empty_name([encode_watched_keys(&watched)]);
        let logged = transaction
            .queued_commands
            .iter()
            .filter(|one| !self.is_queued_command_unlogged(&transaction, one));
        logged.for_each(|queued| exec.push(queued));
        let args = exec.args();
        let writes = transaction.has_writes || transaction.logs_messages;
        if has_unlogged {
            let nothing_to_send = watched.is_empty() && args.len() == 2;
            transaction.phase = match nothing_to_send {
                true => ExecPhase::KeyCommandsReplied(b"*0\r\n".to_vec()),
                false => ExecPhase::KeyCommandsInFlight,
            };
            client.session.transaction = Some(transaction);
            if nothing_to_send {
                return self.run_unlogged_commands(client, id);
            }
        }
        let output_len = client.out.len();
        self.send_exec(client, id, args, (target, writes), options);
        if !has_unlogged {
            return Flow::Continue;
        }
        keep_reply_for_exec(client, output_len);
        self.run_unlogged_commands(client, id)
    }

    /// Whether a connection has to wait before it submits or forwards a transaction.
    pub(super) fn must_wait_to_submit(
        &self,
        client: &mut Client,
        target: Placement,
        durability: Option<Durability>,
    ) -> bool {
        let in_flight = client.in_flight();
        if client.has_remote_request_in_flight()
            || self.orders_writes(client)
                && client.order.order_request(target, false, in_flight) == RequestOrder::Wait
            || self.could_overtake(client, target)
        {
            return true;
        }
        match self.runs_in_local_group(target) {
            true => {
                !self.writes.has_capacity_for_client_write()
                    && !self.has_only_unlogged_commands(client)
                    || self.must_wait_for_earlier_batch(client, (true, durability))
            }
            false => self.must_wait_to_forward(client, target),
        }
    }

    /// The slot or Raft group in which a connection's transaction must run, given its queued commands and watched keys.
    fn placement_of_transaction(&self, client: &Client) -> Placement {
        let queued = client.session.transaction.as_ref().map(|one| one.placement);
        let watched = client.session.watched_keys.keys();
        let watched = watched.map(|(_, key)| Placement::Slot(slot_of(key)));
        watched.fold(queued.unwrap_or_default(), Placement::combine_independent)
    }

    /// Why `EXEC` discards a transaction, if it does.
    fn abort_reason(
        &mut self,
        client: &Client,
        transaction: &Transaction,
        target: Placement,
        options: WithOptions<'_>,
    ) -> Option<Failure> {
        if transaction.has_queue_error {
            let text = "EXECABORT Transaction discarded because of previous errors.";
            return Some(Error::from_static(text).into());
        }
        let discarded = |error: Error| Failure::from(error.discarding_transaction());
        if let Some(once) = options.once
            && let Err(error) = check_transaction_once(self, client, once, transaction)
        {
            return Some(discarded(error.into_error()));
        }
        // A database may have become eventual since the command was queued.
        if self.eventual.is_enabled() && transaction.has_flushall {
            return Some(discarded(NESTED_FLUSHALL_UNSUPPORTED));
        }
        if self.eventual.is_eventually_consistent(client.session.db) {
            if options.durability.is_some() {
                return Some(discarded(DURABILITY_UNSUPPORTED));
            }
            if options
                .consistency
                .is_some_and(|level| level != Consistency::Stale)
            {
                return Some(discarded(CONSISTENCY_UNSUPPORTED));
            }
        }
        if !self.runs_in_local_group(target) {
            return self.routing_error(client, target);
        }
        // With `ONCE`, memory is checked when the transaction is applied, because a retry needs none.
        (transaction.may_allocate && options.once.is_none() && self.is_memory_full())
            .then(|| discarded(Error::OUT_OF_MEMORY))
    }

    /// Submits the internal `EXEC` command whose arguments are `args`, with the options of `WITH`.
    fn send_exec(
        &mut self,
        client: &mut Client,
        id: u64,
        args: Args<'_>,
        (target, writes): (Placement, bool),
        options: WithOptions<'_>,
    ) {
        let wrapped = options
            .once
            .map(|once| once.wrap(once::sender(client, false), args));
        let (spec, args) = match &wrapped {
            Some(wrapped) => (&ONCE_SPEC, wrapped.args()),
            None => (&EXEC_SPEC, args),
        };
        let submission = Submission {
            spec,
            args,
            target,
            writes,
            durability: options.durability.or(client.session.durability),
        };
        let consistency = client.session.consistency;
        client.session.consistency = options.consistency.or(consistency);
        self.send_transaction(client, id, submission);
        client.session.consistency = consistency;
    }

    /// Submits a transaction locally, or forwards it to the Raft group that serves its keys.
    pub(super) fn send_transaction(
        &mut self,
        client: &mut Client,
        id: u64,
        submission: Submission<'_>,
    ) {
        let Submission {
            spec,
            args,
            target,
            writes,
            durability,
        } = submission;
        if writes && let Some(reason) = refusal_of_earlier_write(self, client) {
            return client.reply_error(reason);
        }
        if self.outbox.routing.slots.is_some() {
            let is_local = self.runs_in_local_group(target);
            self.remember_scripts(spec, args, !is_local);
            if !is_local {
                return self.forward(
                    client,
                    Request::new(id, spec, args),
                    target,
                    (writes, durability),
                );
            }
        }
        if target.in_scope(false).is_unroutable() {
            self.outbox.routing.record_cross_slot(match target {
                Placement::SeveralSlots => "exec",
                _ if spec.id == ONCE_SPEC.id => "with-once",
                _ => "cross-slot-in-multi",
            });
        }
        let slot = multi_shard_header_slot(self, client, spec);
        match writes {
            true => self.push_write(client, id, spec.id, slot, args, durability),
            false => self.push_read(client, id, spec.id, slot, args),
        }
    }

    /// Continues a transaction whose key commands were submitted. Once their reply has arrived, runs the unlogged
    /// commands and merges all replies in queue order.
    fn run_unlogged_commands(&mut self, client: &mut Client, id: u64) -> Flow {
        let Some(transaction) = &mut client.session.transaction else {
            return Flow::Continue;
        };
        let (replies, mut offset) = match std::mem::take(&mut transaction.phase) {
            ExecPhase::SessionCommands(replies, offset) => (replies, offset),
            ExecPhase::KeyCommandsReplied(reply) => match parse_first_line(&reply) {
                Some((b'*', count, used)) if count != b"-1" => {
                    let count = transaction.queued_commands.len();
                    client.reply(&Reply::Raw(format!("*{count}\r\n").into_bytes().into()));
                    (reply, used)
                }
                _ => return reply_with_rejection(client, reply),
            },
            pending => {
                transaction.phase = pending;
                return Flow::Retry;
            }
        };
        let written_max = client.out.len() + OUTPUT_PAUSE_BYTES;
        let mut spans = Vec::new();
        loop {
            let is_idle = client.is_idle();
            let Some(transaction) = &mut client.session.transaction else {
                break;
            };
            transaction.phase = ExecPhase::SessionCommands(Vec::new(), 0);
            let Some(queued) = transaction.queued_commands.pop_front() else {
                if !is_idle {
                    // Replies are still pending. Keep deferring push messages, which would land inside EXEC's array.
                    transaction.phase = ExecPhase::SessionCommands(replies, offset);
                    return Flow::Retry;
                }
                client.session.transaction = None;
                client.flush_deferred_pushes();
                break;
            };
            let unlogged = decode_queued_command(&queued, &mut spans)
                .filter(|(spec, db, _)| self.is_unlogged_in(transaction, spec, *db));
            let early_reply = queued
                .is_empty()
                .then(|| transaction.early_replies.pop_front());
            let flow = match (early_reply.flatten(), unlogged) {
                (Some(reply), _) => reply_now(client, Ok(Reply::Raw(reply.into()))),
                _ if client.is_full() || client.out.len() > written_max => Flow::Retry,
                (_, Some((spec, _, args))) => {
                    let durability = client.session.durability;
                    self.route(client, Request::new(id, spec, args), durability)
                }
                _ => {
                    let length = reply_len(&replies[offset..]).unwrap_or(replies.len() - offset);
                    client.reply(&Reply::Raw(replies[offset..offset + length].into()));
                    offset += length;
                    Flow::Continue
                }
            };
            if flow == Flow::Retry
                && let Some(transaction) = &mut client.session.transaction
            {
                transaction.queued_commands.push_front(queued);
                transaction.phase = ExecPhase::SessionCommands(replies, offset);
                return Flow::Retry;
            }
        }
        Flow::Continue
    }

    /// Whether a queued command runs separately from the transaction's atomic write or read: a node or connection
    /// command, or one on an eventually consistent database.
    fn is_unlogged(&self, spec: &Spec, db: u8) -> bool {
        spec.route == Route::Session
            || (self.eventual.is_eventually_consistent(db)
                && runs_on_eventually_consistent_db(spec))
    }

    /// Like [`Engine::is_unlogged`], once `EXEC` has decided about the transaction's messages.
    pub(super) fn is_unlogged_in(&self, transaction: &Transaction, spec: &Spec, db: u8) -> bool {
        match transaction.logs_messages && spec.is_publish_command() {
            true => self.eventual.is_eventually_consistent(db),
            false => self.is_unlogged(spec, db),
        }
    }

    /// An early command that has run is empty.
    fn is_queued_command_unlogged(&self, transaction: &Transaction, queued: &[u8]) -> bool {
        let header = mutation::parse_header(queued);
        let found = header.and_then(|header| Some((by_id(header.id)?, header.db)));
        queued.is_empty()
            || found.is_some_and(|(spec, db)| self.is_unlogged_in(transaction, spec, db))
    }

    /// Whether the client has a transaction, with no watched keys and only unlogged commands.
    #[cold]
    fn has_only_unlogged_commands(&self, client: &Client) -> bool {
        client
            .session
            .transaction
            .as_ref()
            .is_some_and(|transaction| {
                let mut queued = transaction.queued_commands.iter();
                client.session.watched_bytes == 0
                    && queued.all(|one| self.is_queued_command_unlogged(transaction, one))
            })
    }

    /// WATCH: reads and records the version of each key. These reads run after the connection's earlier writes.
    fn watch(&mut self, client: &mut Client, request: Request<'_>) -> Flow {
        let Request { id, args, .. } = request;
        if self.eventual.is_eventually_consistent(client.session.db) {
            return self.refuse(client, WATCH_UNSUPPORTED);
        }
        let keys = args.len() - 1;
        let bytes: usize = args.iter_from(1).map(WatchedKey::bytes_of).sum();
        if client.session.watched_bytes + bytes > TRANSACTION_BYTES_MAX
            || keys > REPLIES_OUTSTANDING_MAX
        {
            return self.refuse(client, too_large_error());
        }
        let slots = args.iter_from(1).map(|key| Placement::Slot(slot_of(key)));
        let target = slots.fold(Placement::Anywhere, Placement::combine_independent);
        let is_local = self.runs_in_local_group(target);
        if let Some(error) = self.routing_error(client, target).filter(|_| !is_local) {
            return self.refuse(client, error);
        }
        let has_capacity = client.has_capacity_for(keys) && (self.has_capacity() || !is_local);
        // The versions of several slots are read one by one, and not by the coordinator.
        let in_flight = client.in_flight();
        if !has_capacity
            || client.has_remote_request_in_flight()
            || self.orders_writes(client)
                && client
                    .order
                    .order_request(target.in_scope(false), false, in_flight)
                    == RequestOrder::Wait
            || self.must_wait_for_earlier_batch(client, (false, None))
            || self.could_overtake(client, Placement::Anywhere)
        {
            return Flow::Retry;
        }
        if target == Placement::SeveralSlots && is_local {
            self.outbox.routing.record_cross_slot("watch");
        }
        client.session.watched_bytes += bytes;
        let db = client.session.db;
        for index in 1..args.len() {
            let key = args.get(index);
            let watched = WatchedKey {
                db,
                version: 0,
                key: key.to_vec(),
            };
            let order = self.read_order(client);
            let seq = client.reserve_watch_version(watched, index + 1 == args.len());
            client.read_window.start();
            let caller = self.ordered_read_caller(client, id, seq);
            let write = |out: &mut Vec<u8>| {
                mutation::write_slices(out, KEY_VERSION_ID, slot_of(key), db, &[key])
            };
            let placement = Placement::Slot(slot_of(key));
            if self.runs_in_local_group(placement) {
                client.order.on_batched(self.writes.batch_number(), seq);
                self.writes.push_read(caller, order, write);
                continue;
            }
            let mut command = Vec::new();
            write(&mut command);
            self.outbox.routing.forwards.push(ForwardedCommand {
                caller,
                placement,
                command,
                durability: Durability::Low,
                returned_by_group: None,
            });
        }
        Flow::Continue
    }
}

/// Ends a transaction whose key commands were rejected as a whole with `rejection`. Its remaining unlogged commands do
/// not run either.
fn reply_with_rejection(client: &mut Client, rejection: Vec<u8>) -> Flow {
    let transaction = client.session.transaction.take();
    if let Some(mut transaction) = transaction.filter(|one| one.has_early_effects) {
        let count = transaction.queued_commands.len();
        client.reply(&Reply::Raw(format!("*{count}\r\n").into_bytes().into()));
        for queued in &transaction.queued_commands {
            let early_reply = queued
                .is_empty()
                .then(|| transaction.early_replies.pop_front());
            let reply = early_reply.flatten().unwrap_or_else(|| rejection.clone());
            client.reply(&Reply::Raw(reply.into()));
        }
    } else {
        client.reply(&Reply::Raw(rejection.into()));
    }
    client.flush_deferred_pushes();
    Flow::Continue
}

/// The error for a transaction over the size limit. Watched keys count towards that limit, because they are sent with
/// the queued commands.
fn too_large_error() -> Error {
    Error::from_static("ERR the transaction is too large")
}
