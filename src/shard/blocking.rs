//! Applies blocking commands, and the writes that unblock clients.
//!
//! - A *waiter* is a blocked client. When it is woken, its command is submitted again as a *retry*.
//! - A *hold* is a reference count that delays a command's reply until the waiters that the command woke are served.
//! - A *lender* is a shard that has temporarily moved keys to this shard for a cross-shard command.

use std::sync::Arc;

use crate::base::clock;
use crate::base::config::Durability;
use crate::base::key_version::Version;
use crate::base::metrics::Timing;
use crate::command::{Context, Group, Rng, Route, mutation, read_only_error};
use crate::data::keyspace::Keyspace;
use crate::data::value::Stream;
use crate::net::resp::{Args, Reply, encode_error, encode_unavailable};

use super::delivery::{Caller, CommandId, REMOTE_ORIGIN_CORE, WaiterId};
use super::execute::{Command, ExecResources, Host, finish_command};
use super::recording_host::RecordingHost;
use super::waiting::{
    DEMOTED_TO_REPLICA_ERROR, HeldReply, HoldId, Key, OnRelease, ReadyKeys, UnblockReason,
    WaitQueueEntry, WaitUpdate, Waiter, WaiterStage,
};
use super::wakeup::unserved_reply;
use super::worker::Shard;

/// The parameters of a blocking command.
struct BlockingRequest {
    caller: Caller,
    keys: Arc<[Key]>,
    /// Selects one of a key's wait queues. Commands that do not compete for the same data use different queues.
    queue_name: Vec<u8>,
    /// See [`WaitQueueEntry::min_idle_ms`].
    min_idle_ms: Option<u64>,
    /// A timeout of 0 blocks forever.
    timeout_ms: u64,
    /// The command is a blocking write (such as `BLPOP`) that was submitted as a read, or an outage has interrupted
    /// it. It is not executed: the shard only checks whether it must block.
    is_check_only: bool,
}

impl Command<'_> {
    /// The level of a blocking command's retries; `None` for the server's default.
    pub(super) fn wait_durability(&self) -> Option<Durability> {
        let local = self.local_batch?;
        match self.caller?.is_read {
            true => local.resumed_wait.as_ref()?.durability,
            false => Some(local.durability()),
        }
    }

    pub(super) fn wait_deadline_ms(&self, timeout_ms: u64) -> Option<u64> {
        let resumed = self
            .local_batch
            .and_then(|local| local.resumed_wait.as_ref());
        wait_deadline_ms(
            resumed.map_or_else(clock::monotonic_ms, |wait| wait.started_ms),
            timeout_ms,
        )
    }
}

/// When a wait times out; never if `timeout_ms` is 0. Rounds up, so that the timeout never fires early.
pub fn wait_deadline_ms(started_ms: u64, timeout_ms: u64) -> Option<u64> {
    (timeout_ms > 0).then(|| started_ms.saturating_add(timeout_ms) + 1)
}

impl Shard {
    /// Whether the command may unblock a client. A write that adds no data for waiters can unblock a client only by
    /// removing a stream, which makes a blocked `XREADGROUP` fail. So such a write stays on the fast path unless one of
    /// its keys holds a stream.
    pub(super) fn may_unblock_waiters(&mut self, command: &Command<'_>) -> bool {
        let spec = command.spec;
        if spec.may_unblock_clients() {
            return true;
        }
        if !spec.writes() || !self.waiting.may_have_group_readers() {
            return false;
        }
        let database = self.keyspace.db(command.header.db.into());
        let mut may_remove_stream = false;
        if let Some(args) = mutation::parse_args(command.bytes, command.header, &mut self.spans) {
            spec.for_each_key(args, |index| {
                let entry = database.peek(args.get(index), 0);
                may_remove_stream |= entry.is_some_and(|entry| {
                    entry.read::<Stream>().is_some()
                        && (spec.group != Group::Stream || entry.is_expired(command.now_ms))
                });
            });
        }
        may_remove_stream
    }

    /// Runs a command that may block, or may unblock a client.
    #[cold]
    pub(super) fn execute_with_waiters(
        &mut self,
        command: &Command<'_>,
        others: &mut [Keyspace],
        host: &mut impl Host,
    ) {
        let request = self.blocking_request(command);
        let is_check_only = request
            .as_ref()
            .is_some_and(|request| request.is_check_only);
        let mut recorder = RecordingHost::new(host, request.is_some());
        let waiter = command.caller.and_then(Caller::waiter);
        recorder.blocked_caller =
            waiter.and_then(|id| Some(self.waiting.waiters.get_mut(id)?.caller));
        if !is_check_only {
            self.run_command(command, others, &mut recorder);
        }
        let waits = is_check_only || recorder.must_block();
        let (reply, ready_keys) = (recorder.reply, recorder.ready_keys);
        let (queue_entry, held_reply) = match (waiter, request) {
            (Some(id), _) if waits => self.handle_unserved_retry(id, command, host),
            (Some(id), _) => self.complete_waiter(id, command, reply, host),
            (None, Some(request)) if waits => (self.start_wait(command, request, host), None),
            (None, _) => (None, to_held_reply(command, reply)),
        };
        let update = WaitUpdate {
            queue_entry,
            ready_keys,
            hold: None,
        };
        self.wake_and_reply(waiter.unwrap_or(command.id), update, held_reply, host);
    }

    /// Rejects a client's write because the cluster now replicates from another server (`REPLICAOF`). The client's node
    /// accepted the write before it learned of the `REPLICAOF`. If the write is a waiter's retry, the wait ends.
    #[cold]
    pub(super) fn reject_write_on_replica(&mut self, command: &Command<'_>, host: &mut impl Host) {
        let Some(caller) = command.caller else {
            return;
        };
        if let Some(id) = caller.waiter() {
            return self.end_wait_without_retry(
                id,
                command,
                UnblockReason::Failed(DEMOTED_TO_REPLICA_ERROR.into()),
                host,
            );
        }
        let error = read_only_error(command.spec, self.catalog.version());
        host.reply(command.origin, caller, &mut |out| encode_error(&error, out));
    }

    /// Ends a wait without running the waiter's retry.
    pub(super) fn end_wait_without_retry(
        &mut self,
        id: WaiterId,
        command: &Command<'_>,
        reason: UnblockReason,
        host: &mut impl Host,
    ) {
        if let Some(waiter) = self.waiting.waiters.get_mut(id) {
            waiter.unblock_reason.get_or_insert(reason);
        }
        let (queue_entry, held_reply) = self.handle_unserved_retry(id, command, host);
        let update = WaitUpdate {
            queue_entry,
            ..WaitUpdate::default()
        };
        self.wake_and_reply(id, update, held_reply, host);
    }

    /// The blocking parameters, if the command may block and its client is on this node.
    fn blocking_request(&self, command: &Command<'_>) -> Option<BlockingRequest> {
        let (caller, waits) = (command.caller?, command.spec.blocking?);
        if command.origin == REMOTE_ORIGIN_CORE {
            return None;
        }
        let mut spans = Vec::new();
        let args = mutation::parse_args(command.bytes, command.header, &mut spans)?;
        let timeout_ms = (waits.timeout_ms)(args)?;
        let mut keys = Vec::new();
        command.spec.for_each_key(args, |index| {
            if keys.len() < waits.key_count {
                keys.push((command.header.db, args.get(index).to_vec()));
            }
        });
        let reader = waits.consumer_group_wakeups.as_ref();
        Some(BlockingRequest {
            caller: *caller,
            keys: keys.into(),
            queue_name: (waits.queue_name)(args),
            min_idle_ms: reader.and_then(|reader| (reader.min_idle_ms)(args)),
            timeout_ms,
            is_check_only: caller.is_read && command.spec.route == Route::Write
                || command
                    .local_batch
                    .is_some_and(|local| local.resumed_wait.is_some()),
        })
    }

    /// Registers a waiter, unless its client has disconnected.
    fn start_wait(
        &mut self,
        command: &Command<'_>,
        request: BlockingRequest,
        host: &mut impl Host,
    ) -> Option<WaitQueueEntry> {
        let id = command.id;
        // If any of the keys exists, retry immediately, whatever its type: the retry reports `WRONGTYPE` if necessary.
        let exists = |key: &Key| self.keyspace.db(key.0 as usize).peek(&key.1, 0).is_some();
        // A resumed wait has not seen the current state, so it is always retried.
        let resumed = command
            .local_batch
            .and_then(|local| local.resumed_wait.as_ref());
        let retries_immediately =
            request.is_check_only && (resumed.is_some() || request.keys.iter().any(exists));
        if !host.on_blocked(command.origin, &request.caller, id, retries_immediately) {
            return None;
        }
        let waiter = Waiter {
            origin: command.origin,
            caller: request.caller,
            spec: command.spec,
            command: self.encode_retry_command(command),
            outage_error: resumed.map(|wait| wait.error.clone()),
            keys: request.keys,
            queue_name: request.queue_name.into(),
            min_idle_ms: request.min_idle_ms,
            started_on_primary: !self.catalog.has_active_source(),
            durability: command.wait_durability(),
            deadline_ms: command.wait_deadline_ms(request.timeout_ms),
            retry_at_ms: self.retry_at_ms(command),
            stage: WaiterStage::Blocked,
            holds: Vec::new(),
            unblock_reason: None,
            pending_acks: 0,
            ack_error: None,
        };
        let queue_entry = waiter.queue_entry(id, self.id, true);
        self.waiting.waiters.add(id, waiter);
        if retries_immediately {
            self.waiting.waiters.wake(id, None);
        }
        Some(queue_entry)
    }

    /// The command to retry for a waiter, with state-dependent arguments (such as the id `$` of `XREAD`) resolved at
    /// this log position.
    fn encode_retry_command(&mut self, command: &Command<'_>) -> Arc<[u8]> {
        let header = command.header;
        let retry_args = command.spec.blocking.and_then(|waits| waits.retry_args);
        let args = retry_args.and_then(|retry_args| self.with_command_context(command, retry_args));
        let Some(args) = args else {
            return command.bytes[..header.length].into();
        };
        let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
        let mut bytes = Vec::new();
        mutation::write_slices(&mut bytes, header.id, header.slot, header.db, &args);
        bytes.into()
    }

    /// When to retry a blocked command even if no key changes, on the monotonic clock.
    fn retry_at_ms(&mut self, command: &Command<'_>) -> Option<u64> {
        let due_at = command
            .spec
            .blocking?
            .consumer_group_wakeups
            .as_ref()?
            .retry_at_ms;
        let delay_ms = self.with_command_context(command, |context, args| {
            Some(due_at(context, args)?.saturating_sub(context.now_ms))
        });
        // Round up, so that the timer never fires early.
        Some(
            clock::monotonic_ms()
                .saturating_add(delay_ms??)
                .saturating_add(1),
        )
    }

    /// Calls `query` with the context and arguments of a command that has just run.
    fn with_command_context<R>(
        &mut self,
        command: &Command<'_>,
        query: impl FnOnce(&Context<'_>, Args<'_>) -> R,
    ) -> Option<R> {
        let mut spans = Vec::new();
        let args = mutation::parse_args(command.bytes, command.header, &mut spans)?;
        let resources = ExecResources {
            others: &mut [],
            catalog: &self.catalog,
            changed_catalog: &mut self.changed_catalog,
            sink: &mut self.sink,
        };
        let (position, mut rng) = ((self.id, self.shards), Rng::new(command.seed));
        let context = command.context(&mut self.keyspace, resources, &mut rng, position);
        Some(query(&context, args))
    }

    /// Handles a retry that found no data to return. The waiter keeps its queue position, unless its wait has ended.
    fn handle_unserved_retry(
        &mut self,
        id: WaiterId,
        command: &Command<'_>,
        host: &mut impl Host,
    ) -> (Option<WaitQueueEntry>, Option<HeldReply>) {
        let retry_at_ms = self.retry_at_ms(command);
        self.waiting.waiters.set_retry_timer(id, retry_at_ms);
        let Some(waiter) = self.waiting.waiters.get_mut(id) else {
            return (None, None);
        };
        waiter.outage_error = None;
        waiter.pending_acks += isize::from(needs_all_voters(command));
        let Some(reason) = waiter.take_unblock_reason(clock::monotonic_ms()) else {
            waiter.stage = WaiterStage::Blocked;
            let queue_entry = waiter.queue_entry(id, self.id, true);
            let holds = std::mem::take(&mut waiter.holds);
            self.release_holds(holds, host);
            return (Some(queue_entry), None);
        };
        let waiter = self.waiting.waiters.remove(id);
        let queue_entry = waiter
            .as_ref()
            .map(|one| one.queue_entry(id, self.id, false));
        (
            queue_entry,
            waiter.map(|waiter| unserved_reply(waiter, &reason, host)),
        )
    }

    /// Completes a waiter whose retry returned a value or an error.
    fn complete_waiter(
        &mut self,
        id: WaiterId,
        command: &Command<'_>,
        reply: Option<Vec<u8>>,
        host: &mut impl Host,
    ) -> (Option<WaitQueueEntry>, Option<HeldReply>) {
        let Some(waiter) = self.waiting.waiters.remove(id) else {
            return (None, None);
        };
        if let Some(UnblockReason::Unblocked(_, requester)) = waiter.unblock_reason {
            host.on_unblock_result(requester, false);
        }
        let queue_entry = waiter.queue_entry(id, self.id, false);
        let mut bytes = reply.unwrap_or_default();
        if let Some(error) = waiter.ack_error {
            bytes.clear();
            encode_unavailable(&error, &mut bytes);
        }
        for _ in 0..waiter.pending_acks + isize::from(needs_all_voters(command)) {
            self.waiting.holds.acquire(id);
        }
        let held_reply = HeldReply {
            origin: waiter.origin,
            caller: waiter.caller,
            bytes,
            index: (!command.caller.is_some_and(|caller| caller.is_read))
                .then_some(Version(command.version).index()),
            holds: waiter.holds,
        };
        (Some(queue_entry), Some(held_reply))
    }

    /// Wakes the waiters on `ready_keys`, after this shard has run command `id`, which runs on every shard.
    pub(super) fn wake_after_all_shard_command(
        &mut self,
        id: CommandId,
        ready_keys: Vec<ReadyKeys>,
        host: &mut impl Host,
    ) {
        let update = WaitUpdate {
            ready_keys,
            ..WaitUpdate::default()
        };
        self.apply_wait_update(&update, Some(id), host);
    }

    /// Returns whether command `id` woke any waiter on this shard. If so, the coordinator (shard 0, which sends the
    /// command's reply) is notified once those waiters are served.
    pub(super) fn notify_coordinator_when_served(
        &mut self,
        id: CommandId,
        host: &mut impl Host,
    ) -> bool {
        let woke_waiters = self.waiting.holds.contains(id);
        if woke_waiters {
            self.waiting.holds.acquire(id);
            self.set_action_and_release_hold(id, OnRelease::Notify(0), host);
        }
        woke_waiters
    }

    /// Replies to a command that every shard ran, once all waiters that it woke have been served.
    pub(super) fn reply_after_waiters(
        &mut self,
        command: &Command<'_>,
        args: Args<'_>,
        timing: Timing,
        reply: &Reply<'_>,
        host: &mut impl Host,
    ) {
        let mut recorder = RecordingHost::new(host, false);
        finish_command(command, args, timing, reply, &mut recorder);
        if let Some(held_reply) = to_held_reply(command, recorder.reply) {
            self.waiting.holds.acquire(command.id);
            self.set_action_and_release_hold(command.id, OnRelease::Reply(held_reply), host);
        }
    }

    /// Wakes the waiters that can be served after command `id`, on this shard and on the lenders. The command's reply
    /// is held until those waiters have their replies.
    fn wake_and_reply(
        &mut self,
        id: CommandId,
        mut update: WaitUpdate,
        held_reply: Option<HeldReply>,
        host: &mut impl Host,
    ) {
        let lenders = std::mem::take(&mut self.waiting.lenders);
        let hold = held_reply.as_ref().map(|_| id);
        if hold.is_some() {
            self.waiting.holds.acquire(id);
        }
        self.apply_wait_update(&update, hold, host);
        let has_waiters = !update.ready_keys.is_empty() && lenders.iter().any(|lender| lender.1);
        if !lenders.is_empty() && (update.queue_entry.is_some() || has_waiters) {
            update.hold = hold.map(|id| HoldId { shard: self.id, id });
            // Add one reference to the hold per lender. Each lender releases its reference once it has served its
            // waiters.
            for id in lenders.iter().filter_map(|_| hold) {
                self.waiting.holds.acquire(id);
            }
            self.waiting.update_for_lenders = Some(Arc::new(update));
        }
        if let Some(held_reply) = held_reply {
            self.set_action_and_release_hold(id, OnRelease::Reply(held_reply), host);
        }
    }
}

/// Whether every voter must persist the command before its reply is sent.
fn needs_all_voters(command: &Command<'_>) -> bool {
    command
        .local_batch
        .is_some_and(|local| local.needs_all_voters)
}

/// Converts a command's reply into a [`HeldReply`], if its client is on this node.
fn to_held_reply(command: &Command<'_>, reply: Option<Vec<u8>>) -> Option<HeldReply> {
    Some(HeldReply {
        origin: command.origin,
        caller: *command.caller?,
        bytes: reply?,
        index: None,
        holds: Vec::new(),
    })
}
