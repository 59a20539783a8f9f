//! Blocking commands, from the request to the timeout or wake-up. The shard keeps a *waiter* for each blocked client
//! (`shard/waiting`).
//!
//! Blocking commands run like any other command, but the connection accepts no further request until the reply is sent.
//! If a connection repeats a command that blocked, the command is first tried as a read, to check whether it would
//! block again. So idle workers that poll every second write nothing to the log.
//!
//! A blocking command that fails for lack of a quorum becomes a waiter, which is retried when the quorum is back. If
//! its timeout comes first, it gets the error: a null reply would claim that its keys are empty.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use crate::base::clock;
use crate::base::config::Durability;
use crate::base::error::Unavailable;
use crate::base::hint::unlikely;
use crate::client::{Client, Clients, Flow, Request, WaitHandle};
use crate::command::{Route, mutation};
use crate::net::resp::{Args, Failure};
use crate::node::core::engine::Engine;
use crate::node::core::message::{Message, ScopeMessage};
use crate::node::core::outbox::ShardHost;
use crate::node::core::writes::ReadOrder;
use crate::node::groups::usage::SplitImpact;
use crate::node::raft_status::RaftRole;
use crate::shard::{
    Caller, CallerPath, RemoteWait, Shard, UnblockReason, WaiterId, WaiterRetry, wait_deadline_ms,
};

use super::dispatch::ShardTarget;
use super::user_lease::user_lease_refusal;
use super::write::encode_tracked;

impl Engine {
    /// Dispatches a command that may block.
    #[cold]
    pub(super) fn dispatch_blocking(
        &mut self,
        client: &mut Client,
        request: Request<'_>,
        durability: Option<Durability>,
    ) -> Flow {
        let Request { id, spec, args, .. } = request;
        // Invalidation messages for a `CLIENT TRACKING` client queue behind its pending replies, and a blocking
        // command's reply may never come. So wait until the earlier replies are sent.
        let must_drain = client.session.tracking.is_on() && !client.is_idle();
        if !self.has_capacity()
            || client.has_remote_request_in_flight()
            || !client.read_window.has_capacity()
            || must_drain
        {
            return Flow::Retry;
        }
        let slot = match self.shard_target(request) {
            ShardTarget::One(slot, _) => slot,
            ShardTarget::Many => mutation::NO_SINGLE_SLOT,
        };
        let hash = command_hash(client, args);
        if unlikely(self.admission.lacks_user_lease)
            && (spec.writes() || !self.allows_local_reads(client))
            && let Some(reason) = user_lease_refusal(self, client)
        {
            return self.block_without_attempt(client, (request, durability), (slot, hash), reason);
        }
        // Try the command as a read first only if the client has not set a durability, because a woken waiter writes at
        // the server's default durability. That read must also see all acknowledged writes.
        let may_read_first = durability.is_none()
            && spec.blocking.is_some_and(|waits| !waits.writes_when_empty)
            && (self.status.raft.role == RaftRole::Standalone || !self.can_read_locally(client));
        if spec.route == Route::Read
            || may_read_first && client.blocking.did_same_request_block(hash)
        {
            let (caller, order) = self.reserve_ordered_read(client, id);
            let (pops, catalog) = (&mut self.outbox.pops, &self.catalog);
            self.writes.push_read(caller, order, |reads| {
                let to = (&mut *client, &caller);
                encode_tracked(pops, catalog, to, (request, durability), slot, reads)
            });
        } else {
            self.push_tracked_write(client, request, slot, durability);
        }
        client.start_blocking_command(hash);
        self.outbox
            .routing
            .record_split_impact(SplitImpact::PerGroup, spec.name, &client.session);
        Flow::Continue
    }

    /// Treats a blocking command as if its first attempt had failed with `reason`.
    fn block_without_attempt(
        &mut self,
        client: &mut Client,
        (request, durability): (Request<'_>, Option<Durability>),
        (slot, hash): (u16, u64),
        reason: Unavailable,
    ) -> Flow {
        if client.has_ordered_request_in_flight() {
            return Flow::Retry;
        }
        client.read_window.start();
        let seq = client.reserve_ordered_reply();
        let caller = self.ordered_read_caller(client, request.id, seq);
        let (pops, to) = (&mut self.outbox.pops, (&mut *client, &caller));
        encode_tracked(
            pops,
            &self.catalog,
            to,
            (request, durability),
            slot,
            &mut Vec::new(),
        );
        client.start_blocking_command(hash);
        self.outbox
            .send(self.core, Message::WaitRejected(caller, reason));
        Flow::Continue
    }

    /// Dispatches a command that may block on keys of another group or of several slots; see `groups/waits/`.
    #[cold]
    pub(super) fn dispatch_remote_wait(
        &mut self,
        client: &mut Client,
        request: Request<'_>,
        durability: Option<Durability>,
    ) -> Flow {
        let Request { id, spec, args, .. } = request;
        // Its parts would not keep their place among the connection's other commands.
        if !client.is_idle() {
            return Flow::Retry;
        }
        let (hash, seq, mut command) = (
            command_hash(client, args),
            client.reserve_ordered_reply(),
            Vec::new(),
        );
        let caller = Caller {
            is_read: false,
            path: CallerPath::Ordered,
            ..client.caller(self.core, id, seq)
        };
        let (pops, to) = (&mut self.outbox.pops, (&mut *client, &caller));
        encode_tracked(
            pops,
            &self.catalog,
            to,
            (request, durability),
            mutation::NO_SINGLE_SLOT,
            &mut command,
        );
        let timeout_ms = spec
            .blocking
            .and_then(|blocking| (blocking.timeout_ms)(args));
        self.submit_remote_wait(RemoteWait {
            caller,
            command: command.into(),
            durability,
            deadline_ms: wait_deadline_ms(clock::monotonic_ms(), timeout_ms.unwrap_or(0)),
            is_likely_to_block: client.blocking.did_same_request_block(hash),
            has_blocked: false,
        });
        client.start_blocking_command(hash);
        Flow::Continue
    }

    pub(in crate::node) fn submit_remote_wait(&mut self, mut wait: RemoteWait) {
        wait.durability = Some(self.keyspace_write_durability(wait.durability));
        self.outbox
            .send(self.layout.raft_core, ScopeMessage::StartWait(wait).into());
    }

    /// Unblocks a waiter on the core that holds it, which replies to the client.
    pub(in crate::node) fn unblock_waiter(
        &mut self,
        wait: WaitHandle,
        reason: UnblockReason,
        clients: &mut impl Clients,
    ) {
        let Some(shard) = wait.shard else {
            return self.outbox.send(
                self.layout.raft_core,
                ScopeMessage::EndWait(wait.waiter, reason).into(),
            );
        };
        let core = self.layout.core_of(shard);
        if core != self.core {
            let message = Message::Unblock(wait.waiter, reason);
            return self.outbox.send(core, message);
        }
        self.with_shard_and_host(clients, |shard, host| {
            shard.end_wait(wait.waiter, reason, host)
        });
    }

    /// Removes the waiters that have disconnected or timed out. Returns whether there were any.
    pub(in crate::node) fn expire_waiters(&mut self, clients: &mut impl Clients) -> bool {
        let disconnected = clients.take_cancelled_waits();
        if unlikely(!disconnected.is_empty()) {
            for wait in &disconnected {
                self.unblock_waiter(*wait, UnblockReason::Disconnected, clients);
            }
        }
        // This node's data cannot tell when a key is ready.
        if let Some(error) = self.waiting_refusal() {
            self.with_shard_and_host(clients, |shard, host| shard.fail_all_waits(&error, host));
        }
        let due_ms = self.shard.as_ref().and_then(Shard::next_wait_due_ms);
        let is_due = due_ms.is_some_and(|due_ms| due_ms <= clock::monotonic_ms());
        if unlikely(is_due) {
            let outage = self
                .are_retries_held_by_outage()
                .then(|| self.refusal_error(Unavailable::NoLeader));
            self.with_shard_and_host(clients, |shard, host| {
                shard.expire_waits(outage.as_ref(), host)
            });
        }
        is_due || !disconnected.is_empty()
    }

    /// The time until the next waiter on this core times out.
    pub(in crate::node) fn next_waiter_timeout(&self) -> Option<Duration> {
        let due_ms = self.shard.as_ref()?.next_wait_due_ms()?;
        let remaining_ms = due_ms.saturating_sub(clock::monotonic_ms());
        Some(Duration::from_millis(remaining_ms))
    }

    /// Resubmits the commands of the waiters that have been woken. Returns whether there were any.
    #[inline]
    pub(in crate::node) fn resubmit_woken_waiters(&mut self, clients: &mut impl Clients) -> bool {
        if !unlikely(self.shard.as_ref().is_some_and(Shard::has_woken_waiters)) {
            return false;
        }
        let mut any = false;
        // A waiter cannot time out while its retry is in flight.
        let is_paused = self.is_paused() || self.are_retries_held_by_outage();
        while self.has_capacity()
            && let Some(shard) = &mut self.shard
            && let Some(call) = shard.next_retry(is_paused)
        {
            any = true;
            self.submit_waiter_command(&call, clients);
        }
        any
    }

    fn submit_waiter_command(&mut self, call: &WaiterRetry, clients: &mut impl Clients) {
        let caller = call.caller.for_waiter(call.waiter, self.core, call.is_read);
        let write = |commands: &mut Vec<u8>| commands.extend_from_slice(&call.command);
        if caller.is_read {
            let order = match call.needs_read_index {
                true => ReadOrder::Queued {
                    last_write_batch: 0,
                },
                false => ReadOrder::Immediate,
            };
            return self.writes.push_read(caller, order, write);
        }
        let level = self.keyspace_write_durability(call.durability);
        match self.prepare_batch(level) {
            Some(_) => self.writes.push(caller, level >= Durability::High, write),
            None => self.on_waiter_rejected(&caller, &Unavailable::NoReplicas, clients),
        }
    }

    /// Handles the rejection of a woken waiter's command: retries it, or replies with the error.
    pub(in crate::node) fn on_waiter_rejected(
        &mut self,
        caller: &Caller,
        reason: &Unavailable,
        clients: &mut impl Clients,
    ) {
        let waiter = caller.waiter().expect("the caller of a retry");
        let is_outage = match reason {
            Unavailable::Uncertain => caller.is_read || self.abandon_waiter_attempt(waiter),
            reason => is_refused_in_outage(reason),
        };
        if is_outage {
            self.hold_waiters_until_quorum();
        }
        let is_retryable = is_outage || matches!(reason, Unavailable::Busy(_));
        let error = match is_retryable {
            true => self.timeout_error(reason),
            false => reason.clone().into(),
        };
        self.with_shard_and_host(clients, |shard, host| {
            shard.on_retry_rejected(waiter, (error, is_retryable), host)
        });
    }

    /// Has a waiter's retry with an unknown outcome undone. Returns false if that is impossible, because it is no pop.
    fn abandon_waiter_attempt(&mut self, waiter: WaiterId) -> bool {
        let next_id = self.outbox.pops.next_pop_id();
        let shard = self.shard.as_mut();
        let Some(caller) = shard.and_then(|shard| shard.renumber_waiting_pop(waiter, next_id))
        else {
            return false;
        };
        match caller.origin() {
            core if core == self.core => self.outbox.pops.abandon_attempt(&caller, next_id),
            core => self
                .outbox
                .send(core, Message::PopAbandoned(caller, next_id)),
        }
        true
    }

    /// Keeps a client waiting whose blocking command has failed for lack of a quorum. Returns false if the caller's
    /// command does not block, and must fail.
    pub(in crate::node) fn resume_wait(
        &mut self,
        caller: &Caller,
        reason: &Unavailable,
        clients: &mut impl Clients,
    ) -> bool {
        let error = &self.timeout_error(reason);
        let pops = &mut self.outbox.pops;
        let is_uncertain = *reason == Unavailable::Uncertain;
        let is_abandoned = is_uncertain && !caller.is_read && pops.has_pop_id(caller);
        let can_wait =
            (is_abandoned || is_uncertain && caller.is_read || is_refused_in_outage(reason))
                && pops.resumable_command(caller, error).is_some();
        // A command with an invalid timeout was not dispatched as blocking.
        let client = clients.client(caller.client);
        let client = client.filter(|client| can_wait && client.blocking.is_submitted(caller.seq));
        let Some(client) = client else {
            return false;
        };
        if is_abandoned {
            let next_id = pops.next_pop_id();
            pops.abandon_attempt(caller, next_id);
        }
        // The command continues as a read, and its shard takes over the wait for all voters.
        if !caller.is_read {
            client.read_window.start();
            client.release_held_reply(caller.seq, None);
        }
        if let Some((command, wait)) = pops.resumable_command(caller, error)
            && let Some(submission) = self.writes.resume_wait(*caller, command, wait)
        {
            self.submit(submission);
        }
        self.hold_waiters_until_quorum();
        true
    }

    /// The reply to a blocked client whose command has failed with `reason`, if it times out before the next attempt. An
    /// attempt with an unknown outcome is a read, or is undone.
    fn timeout_error(&self, reason: &Unavailable) -> Failure {
        self.refusal_error(match reason {
            Unavailable::Uncertain => Unavailable::NoLeader,
            reason => reason.clone(),
        })
    }

    fn are_retries_held_by_outage(&self) -> bool {
        let lacks_quorum = matches!(
            self.status.raft.role,
            RaftRole::Leaderless | RaftRole::Leader { has_quorum: false }
        );
        lacks_quorum || self.deferred.are_waiters_backing_off || self.admission.lacks_user_lease
    }

    fn hold_waiters_until_quorum(&mut self) {
        #[cfg(feature = "sim")]
        crate::rt::sim::count_interrupted_wait();
        self.deferred.are_waiters_backing_off = true;
    }

    /// Calls `act` with this core's shard and the [`ShardHost`] through which the shard replies to clients, if the core
    /// has a shard.
    pub(in crate::node) fn with_shard_and_host<C: Clients>(
        &mut self,
        clients: &mut C,
        act: impl FnOnce(&mut Shard, &mut ShardHost<'_, C>),
    ) {
        if let Some(shard) = &mut self.shard {
            let mut host = self.outbox.shard_host(&mut self.metrics, clients);
            act(shard, &mut host);
        }
    }
}

/// Whether a command has not run because of an outage, through which a blocked client keeps waiting.
fn is_refused_in_outage(reason: &Unavailable) -> bool {
    match reason {
        Unavailable::NoLeader
        | Unavailable::VotesWithheld
        | Unavailable::ClocksDisagree
        | Unavailable::NotLeader { .. } => true,
        // A node that was cut off has to catch up afterwards.
        Unavailable::Loading => true,
        _ => false,
    }
}

fn command_hash(client: &Client, args: Args<'_>) -> u64 {
    let mut hasher = DefaultHasher::new();
    client.session.db.hash(&mut hasher);
    args.iter_from(0)
        .for_each(|argument| argument.hash(&mut hasher));
    hasher.finish()
}
