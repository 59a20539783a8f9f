//! One slot of [`CallSlots`](super::CallSlots): a session or a standalone call. It passes the commands of its calls to the
//! engine, and decides what becomes of those whose futures were dropped.

use std::collections::VecDeque;

use crate::base::limits::{GIVE_UP_TICKS_MIN, OUTPUT_PAUSE_BYTES, SESSION_CALLS_DEQUEUED_MAX};
use crate::client::{Client, Flow, WaitHandle};
use crate::command::resolve_by_original_name;
use crate::command::session::Login;
use crate::data::keyspace::PREFETCH_BATCH_LEN;
use crate::net::resp;
use crate::node::{Engine, ResolvedCommand};

use super::answers::Answers;
use super::call::{DequeuedCall, PendingCall};
use super::error::Error;
use super::in_flight::InFlight;
use super::request::{Request, SessionEffect};

/// How far a call has got.
#[derive(PartialEq)]
pub(super) enum Progress {
    /// Its commands are dispatched or refused.
    Done,
    /// Its next command must wait for the engine.
    Waiting,
    /// It has had its share of this iteration.
    Interrupted,
}

#[derive(Default)]
pub(super) struct CallSlot {
    pub client: Client,
    pub generation: u32,
    pub is_used: bool,
    /// The owning session; `None` for a standalone call.
    pub session: Option<u64>,
    /// Calls that are not dispatched yet.
    pub undispatched_calls: VecDeque<DequeuedCall>,
    pub in_flight: InFlight,
    /// The session has been dropped.
    pub has_session_ended: bool,
    /// The session was closed by `CLIENT KILL`.
    pub killed: bool,
    /// The slot's blocking call is being cancelled. It may get no reply, so the next call waits until that is done.
    pub is_cancelling: bool,
    /// For how many ticks the last call has been awaited.
    pub waited_ticks: u64,
    /// The slot is listed in `dirty_slots`.
    pub dirty: bool,
}

impl CallSlot {
    #[inline]
    pub fn output_bytes(&self) -> usize {
        self.client.out.len() + self.client.zero_copy_values.bytes()
    }

    /// Whether shutdown can proceed without waiting for this slot.
    pub fn is_drained(&self) -> bool {
        self.in_flight.is_empty() || self.client.awaits_replicas
    }

    /// Tells the engine, once, if the application has waited for the calls in flight and then dropped them all.
    #[inline]
    pub fn report_if_abandoned(&mut self, id: u64, engine: &mut Engine) {
        let has_given_up = self.waited_ticks >= GIVE_UP_TICKS_MIN
            && !self.in_flight.is_empty()
            && self.in_flight.calls().all(PendingCall::is_abandoned);
        if has_given_up {
            self.waited_ticks = 0;
            engine.abandon_requests(id, self.client.next_reply_seq());
        }
    }

    /// Starts to cancel a blocking command or a `WAIT` whose future was dropped. Returns the wait that the shard must
    /// end. An element that is popped for the call meanwhile goes back.
    #[inline]
    pub fn cancel_if_dropped(&mut self) -> Option<WaitHandle> {
        let is_dropped = |call: Option<&PendingCall>| call.is_some_and(PendingCall::is_abandoned);
        // `WAIT` starts only after all earlier replies, and no call is dispatched after a blocking one.
        self.client.has_dropped_wait =
            self.client.awaits_replicas && is_dropped(self.in_flight.calls().next());
        if !self.client.blocking.is_in_flight() || !is_dropped(self.in_flight.calls().next_back()) {
            return None;
        }
        (self.is_cancelling, self.client.has_peer_closed) = (true, true);
        self.client.blocking.cancel()
    }

    /// Whether the engine has started on the call's next command, above all an `EXEC`, which must then run to its end.
    #[inline]
    fn has_started(&self, dequeued: &DequeuedCall) -> bool {
        dequeued.is_retry && !self.client.is_postponed || self.client.session.is_exec_in_progress()
    }

    pub fn refuse_rest(&mut self, dequeued: &DequeuedCall, error: Error) -> Progress {
        self.client.postponed_since = None;
        self.in_flight.refuse_rest(dequeued, error);
        Progress::Done
    }

    /// Discards a cancelled transaction and refuses its calls, and skips a dropped call that is postponed or long.
    /// Returns `None` if the call is to be dispatched.
    #[inline]
    pub fn apply_cancellations(&mut self, dequeued: &mut DequeuedCall) -> Option<Progress> {
        if self.has_started(dequeued) {
            return None;
        }
        let DequeuedCall { request, call, .. } = dequeued;
        let client = &mut self.client;
        let is_cancelled = (call.transaction.as_ref()).is_some_and(|one| one.is_cancelled());
        if is_cancelled || request.follows_cancelled_transaction {
            if client.awaits_watch_versions() {
                return Some(Progress::Waiting);
            }
            client.session.transaction = None;
            client.session.unwatch();
            request.follows_cancelled_transaction = false;
        }
        if is_cancelled && request.session_effect == SessionEffect::Discard {
            call.complete(Answers::of_reply(b"+OK\r\n".to_vec()));
        }
        // As on a connection, a request that waits for a pause or a lease ends with its client.
        let is_postponed = client.is_postponed
            && self.session.is_some()
            && (request.session_effect == SessionEffect::None || self.has_session_ended);
        // A later call would run in spite of the gap.
        let is_last_batch = request.has_several_commands() && self.undispatched_calls.is_empty();
        (is_cancelled || (is_postponed || is_last_batch) && call.is_abandoned())
            .then(|| self.refuse_rest(dequeued, Error::transaction_cancelled()))
    }

    /// Dispatches the call's next commands, under its consistency and durability levels.
    pub fn dispatch(
        &mut self,
        id: u64,
        dequeued: &mut DequeuedCall,
        engine: &mut Engine,
        resolved: &mut Vec<ResolvedCommand>,
    ) -> Progress {
        let (request, client) = (&dequeued.request, &mut self.client);
        let (consistency, durability) = (request.consistency, request.durability);
        let session = &mut client.session;
        session.last_active_ms = engine.now_ms();
        if self.session.is_none() {
            (session.db, session.is_map_write) = (request.db, request.is_map_write);
        }
        let before = (session.consistency, session.durability);
        session.consistency = consistency.or(before.0);
        session.durability = durability.or(before.1);
        let had_strict_levels = client.has_strict_levels;
        client.has_strict_levels |= consistency.is_some() || durability.is_some();
        let progress = self.dispatch_commands(id, dequeued, engine, resolved);
        // Restore a level only if this call overrode it. Otherwise keep the session's current value, which the command
        // itself may have changed.
        self.client.has_strict_levels = had_strict_levels;
        if consistency.is_some() {
            self.client.session.consistency = before.0;
        }
        if durability.is_some() {
            self.client.session.durability = before.1;
        }
        progress
    }

    /// As on a connection, several commands are looked up at a time, so that their keys can be prefetched.
    #[inline]
    fn dispatch_commands(
        &mut self,
        id: u64,
        dequeued: &mut DequeuedCall,
        engine: &mut Engine,
        resolved: &mut Vec<ResolvedCommand>,
    ) -> Progress {
        let (first, count) = (dequeued.dispatched_count, dequeued.request.commands.len());
        for start in (first..count).step_by(PREFETCH_BATCH_LEN) {
            if start - first >= SESSION_CALLS_DEQUEUED_MAX
                || start > first && engine.is_iteration_budget_spent()
            {
                return Progress::Interrupted;
            }
            let (request, client) = (&dequeued.request, &self.client);
            let ahead = (start..count).take(PREFETCH_BATCH_LEN);
            resolved.clear();
            resolved.extend(ahead.map(|index| look_up(engine, client, request, index)));
            resolved.iter().for_each(|one| engine.prefetch(client, one));
            for command in resolved.iter() {
                if self.output_bytes() > OUTPUT_PAUSE_BYTES && !self.has_started(dequeued) {
                    return Progress::Interrupted;
                }
                if dequeued.request.has_enough_replies() && !self.has_started(dequeued) {
                    return self.refuse_rest(dequeued, Error::after_large_replies());
                }
                let client = &mut self.client;
                client.is_postponed = false;
                // Within the array of `EXEC`, a shared value would be only a part of a reply.
                client.supports_zero_copy = client.session.transaction.is_none();
                let first_seq = client.next_reply_seq();
                let refusal = authorize(engine, client, dequeued).err();
                match refusal.unwrap_or_else(|| run_command(engine, client, id, dequeued, command))
                {
                    Flow::Continue => {}
                    Flow::Retry => {
                        dequeued.is_retry = true;
                        return Progress::Waiting;
                    }
                    // A connection that sends `POST` or `Host:` is closed without a reply, but a call needs one.
                    Flow::Close => {
                        let unknown = resp::Error::from_static("ERR unknown command");
                        self.client.reply_error(unknown);
                    }
                }
                let seqs = first_seq..self.client.next_reply_seq();
                self.in_flight.push(dequeued, seqs);
                self.waited_ticks = 0;
                if refusal.is_some() && dequeued.undispatched_count() > 0 {
                    return self.refuse_rest(dequeued, Error::transaction_cancelled());
                }
            }
        }
        self.record_if_multi_refused(dequeued);
        Progress::Done
    }

    /// Call it after `dispatched` has run.
    #[inline]
    fn record_if_multi_refused(&self, dispatched: &DequeuedCall) {
        if dispatched.request.session_effect == SessionEffect::Multi
            && self.client.session.transaction.is_none()
            && let Some(transaction) = &dispatched.call.transaction
        {
            transaction.mark_refused();
        }
    }
}

#[inline]
fn look_up(engine: &Engine, client: &Client, request: &Request, index: usize) -> ResolvedCommand {
    let args = request.commands.get(index);
    let original = || (request.ignores_renames).then(|| resolve_by_original_name(args))?;
    match request.resolved_spec.or_else(original) {
        Some(spec) => ResolvedCommand::internal(spec),
        None => engine.resolve(client, args),
    }
}

/// Admits the command that a call stands in for, before the first and before the last of its own.
#[inline]
fn authorize(
    engine: &mut Engine,
    client: &mut Client,
    dequeued: &DequeuedCall,
) -> Result<(), Flow> {
    match &dequeued.request.authorizing_command {
        Some(command) if dequeued.dispatched_count == 0 || dequeued.undispatched_count() == 1 => {
            engine.admit_only(client, command.get(0))
        }
        _ => Ok(()),
    }
}

/// Passes a call's next command to the engine, under the login that the call asks for.
#[inline]
fn run_command(
    engine: &mut Engine,
    client: &mut Client,
    id: u64,
    dequeued: &DequeuedCall,
    resolved: &ResolvedCommand,
) -> Flow {
    let request = &dequeued.request;
    let args = request.commands.get(dequeued.dispatched_count);
    let proxied = request.bypasses_acl.then(|| {
        let login = &mut client.session.login;
        // `EXEC` runs the client's queued node commands, which must not pass for the application's.
        let unchecked = match args.is(0, "exec") {
            true => login.without_acl_checks(),
            false if args.is(0, "with") => login.for_internal_exec(),
            false => Login::internal(),
        };
        std::mem::replace(login, unchecked)
    });
    let flow = engine.dispatch(client, id, resolved, args);
    if let Some(proxied) = proxied {
        client.session.login = proxied;
    }
    flow
}
