//! Wakes blocked clients (*waiters*), and ends their waits on timeout, disconnect or `CLIENT UNBLOCK`.
//!
//! A woken waiter's command is proposed again: a *retry*. A *hold* is a reference count that delays a command's reply
//! until the waiters that it woke have been served.

use std::sync::Arc;

use crate::base::clock;
use crate::base::error::Unavailable;
use crate::base::slot::{shard_of, slot_of};
use crate::command::wait_parts::ReadyKey;
use crate::command::{check_permission, mutation, pops};
use crate::data::acl::User;
use crate::net::resp::{Failure, Reply, encode};

use super::delivery::{Caller, CommandId, WaiterId};
use super::execute::Host;
use super::loan::ShardMessage;
use super::ownership::{hand_back, redirect};
use super::waiting::{
    DEMOTED_TO_REPLICA_ERROR, HeldReply, HoldId, Key, OnRelease, ReadyKeys, UnblockReason,
    WaitMessage, WaitUpdate, WaitedKeys, Waiter, WaiterRetry, WaiterStage, WakeAction,
};
use super::worker::Shard;

impl Shard {
    /// Applies `update` to this shard's wait queues, and wakes the waiters that can now be served. If `hold` is set,
    /// that command's reply is delayed until they are served.
    pub(super) fn apply_wait_update(
        &mut self,
        update: &WaitUpdate,
        hold: Option<CommandId>,
        host: &mut impl Host,
    ) {
        let (id, shards) = (self.id, self.shards);
        let is_local = |key: &[u8]| shard_of_key(key, shards) == id;
        let (queues, mut keys) = (&mut self.waiting.queues, Vec::new());
        if let Some(queue_entry) = &update.queue_entry {
            for key in queue_entry.keys.iter().filter(|key| is_local(&key.1)) {
                match queue_entry.spec.blocking {
                    Some(waits) if queue_entry.is_queued => {
                        queues.enqueue(key, queue_entry, waits);
                    }
                    _ if queues.dequeue(key, queue_entry.waiter) => keys.push(key.clone()),
                    _ => {}
                }
            }
        }
        for ready in &update.ready_keys {
            match ready {
                ReadyKeys::Key(db, key) if is_local(key) => keys.push((*db, key.clone())),
                ReadyKeys::Key(..) => {}
                ReadyKeys::Database(db) => {
                    host.on_database_ready();
                    keys.extend(queues.keys(Some(*db)));
                }
            }
        }
        for key in keys {
            self.wake_key_waiters(key, hold, host);
        }
    }

    /// Call it before the first client blocks.
    pub fn publish_waiters_in(&mut self, table: WaitedKeys) {
        self.waiting.waiters.published = Some(table);
    }

    /// Sets whether the [`Host`] gets every key that may unblock a client, for the waits on other nodes.
    #[inline]
    pub fn set_has_remote_waiters(&mut self, has_remote_waiters: bool) {
        self.waiting.has_remote_waiters = has_remote_waiters;
    }

    /// Wakes as many of a key's waiters as its value can serve.
    fn wake_key_waiters(&mut self, key: Key, hold: Option<CommandId>, host: &mut impl Host) {
        if !self.waiting.has_waiters() {
            return;
        }
        if self.is_installing_snapshot
            || self.suspended_by.is_some()
            || self.keyspace.is_value_lent(key.0, &key.1)
        {
            return self.waiting.unchecked_keys.push(key);
        }
        let entry = self.keyspace.db(key.0 as usize).peek(&key.1, 0);
        let value = entry.map(|entry| entry.value());
        if self.waiting.has_remote_waiters {
            host.on_key_ready(key.0, &key.1, ReadyKey::of(value));
        }
        for (waiter, home, wake) in self.waiting.queues.wake(&key, value) {
            let hold = hold.filter(|_| !matches!(wake, WakeAction::After(_)));
            let hold = hold.map(|id| {
                self.waiting.holds.acquire(id);
                HoldId { shard: self.id, id }
            });
            match home == self.id {
                true => self.wake_waiter(waiter, wake, hold, host),
                false => host.send(
                    home,
                    ShardMessage::Waiting(WaitMessage::Wake(waiter, wake, hold)),
                ),
            }
        }
    }

    fn wake_waiter(
        &mut self,
        waiter: WaiterId,
        wake: WakeAction,
        hold: Option<HoldId>,
        host: &mut impl Host,
    ) {
        match wake {
            WakeAction::Now => {}
            WakeAction::Fail(error) => self.waiting.waiters.fail_if_unserved(waiter, error),
            WakeAction::After(delay_ms) => {
                // Round up, so that the timer never fires early.
                let retry_at_ms = clock::monotonic_ms().saturating_add(delay_ms + 1);
                return self
                    .waiting
                    .waiters
                    .retry_no_later_than(waiter, retry_at_ms);
            }
        }
        if !self.waiting.waiters.wake(waiter, hold) {
            self.release_holds(hold.into_iter().collect(), host);
        }
    }

    /// Sets the action of the hold `id`, then releases the reference that the caller kept while it woke waiters.
    /// `on_release` runs when the count reaches zero, which may be now.
    pub(super) fn set_action_and_release_hold(
        &mut self,
        id: CommandId,
        on_release: OnRelease,
        host: &mut impl Host,
    ) {
        self.waiting.holds.set_on_release(id, on_release);
        self.release_hold(id, host);
    }

    /// Decrements this shard's hold `id`.
    pub(super) fn release_hold(&mut self, id: CommandId, host: &mut impl Host) {
        self.release_holds(vec![HoldId { shard: self.id, id }], host);
    }

    /// Decrements each of `holds`, because a woken waiter got its reply or blocked again.
    pub(super) fn release_holds(&mut self, mut holds: Vec<HoldId>, host: &mut impl Host) {
        while let Some(HoldId { shard, id }) = holds.pop() {
            if shard != self.id {
                host.send(shard, ShardMessage::Waiting(WaitMessage::ReleaseHold(id)));
                continue;
            }
            match self.waiting.holds.release(id) {
                Some(OnRelease::Notify(shard)) => holds.push(HoldId { shard, id }),
                Some(OnRelease::Reply(held_reply)) => {
                    holds.extend(send_held_reply(held_reply, host))
                }
                None => {}
            }
        }
    }

    /// Wakes the waiters that can be served on any key. Called after a snapshot installation has replaced the keyspace.
    pub(super) fn wake_waiters_on_all_keys(&mut self, host: &mut impl Host) {
        self.waiting.unchecked_keys.clear();
        for key in self.waiting.queues.keys(None) {
            self.wake_key_waiters(key, None, host);
        }
    }

    /// Handles other shards' messages about waiters, and wakes the waiters on keys that could not be checked earlier.
    /// Must be called before any further command runs.
    pub(super) fn handle_wait_messages(&mut self, host: &mut impl Host) {
        for message in std::mem::take(&mut self.waiting.inbox) {
            match message {
                WaitMessage::Update(update) => {
                    let hold = update.hold.map(|hold| hold.id);
                    if let Some(id) = hold {
                        self.waiting.holds.acquire(id);
                    }
                    self.apply_wait_update(&update, hold, host);
                    if let Some(HoldId { shard, id }) = update.hold {
                        self.set_action_and_release_hold(id, OnRelease::Notify(shard), host);
                    }
                }
                WaitMessage::Dequeue(queue_entry) => {
                    let update = WaitUpdate {
                        queue_entry: Some(queue_entry),
                        ..WaitUpdate::default()
                    };
                    self.apply_wait_update(&update, None, host);
                }
                WaitMessage::Wake(waiter, wake, hold) => self.wake_waiter(waiter, wake, hold, host),
                WaitMessage::ReleaseHold(id) => {
                    self.release_holds(vec![HoldId { shard: self.id, id }], host)
                }
            }
        }
        for key in std::mem::take(&mut self.waiting.unchecked_keys) {
            self.wake_key_waiters(key, None, host);
        }
    }

    /// Whether [`Shard::next_retry`] may return anything.
    #[inline]
    pub fn has_woken_waiters(&self) -> bool {
        self.waiting.waiters.has_woken()
    }

    /// The next command to propose for a woken waiter. The caller must submit it so that it reaches this shard again,
    /// or call [`Shard::on_retry_rejected`].
    pub fn next_retry(&mut self, is_paused: bool) -> Option<WaiterRetry> {
        self.waiting.waiters.next_retry(is_paused)
    }

    /// Gives a waiting pop the id for its next retries, after one whose outcome is unknown. Returns the waiter's caller,
    /// or `None` if its command cannot be undone.
    pub fn renumber_waiting_pop(&mut self, id: WaiterId, pop_id: u64) -> Option<Caller> {
        let waiter = self.waiting.waiters.get_mut(id)?;
        pops::pop_id(&waiter.command, mutation::parse_header(&waiter.command)?)?;
        pops::replace_pop_id(Arc::make_mut(&mut waiter.command), pop_id);
        Some(waiter.caller)
    }

    /// Handles the rejection of a waiter's retry. If it `is_retryable`, the command will be proposed again: it is
    /// certainly not in the log, or it is a pop that has been returned.
    pub fn on_retry_rejected(
        &mut self,
        id: WaiterId,
        (error, is_retryable): (Failure, bool),
        host: &mut impl Host,
    ) {
        let Some(waiter) = self.waiting.waiters.get_mut(id) else {
            return;
        };
        waiter.stage = WaiterStage::Blocked;
        if !is_retryable {
            if let Some(UnblockReason::Unblocked(_, requester)) = waiter.unblock_reason.take() {
                host.on_unblock_result(requester, false);
            }
            return self.remove_waiter(id, &UnblockReason::Failed(error), host);
        }
        waiter.outage_error = Some(error);
        // Release the held replies: the clients that woke this waiter must not have to wait until there is a leader for
        // its retry.
        let holds = std::mem::take(&mut waiter.holds);
        match waiter.take_unblock_reason(clock::monotonic_ms()) {
            Some(reason) => self.remove_waiter(id, &reason, host),
            None => drop(self.waiting.waiters.wake(id, None)),
        }
        self.release_holds(holds, host);
    }

    /// For durability `all`: records that every voter has persisted a waiter's retry or, with an `error`, that this is
    /// uncertain.
    pub fn on_retry_acked_by_all(
        &mut self,
        id: WaiterId,
        error: Option<&Unavailable>,
        host: &mut impl Host,
    ) {
        if let Some(waiter) = self.waiting.waiters.get_mut(id) {
            waiter.pending_acks -= 1;
            waiter.ack_error = error.cloned();
            return;
        }
        if let Some(error) = error {
            self.waiting.holds.replace_reply_with_error(id, error);
        }
        self.release_holds(vec![HoldId { shard: self.id, id }], host);
    }

    /// Ends a wait immediately or, if a retry is in flight, when that retry finds nothing.
    pub fn end_wait(&mut self, id: WaiterId, reason: UnblockReason, host: &mut impl Host) {
        match self.waiting.waiters.get_mut(id) {
            Some(waiter) if waiter.stage == WaiterStage::InFlight => {
                let discarded = match reason {
                    UnblockReason::Disconnected => waiter.unblock_reason.replace(reason),
                    _ if waiter.unblock_reason.is_none() => waiter.unblock_reason.replace(reason),
                    _ => Some(reason),
                };
                if let Some(UnblockReason::Unblocked(_, requester)) = discarded {
                    host.on_unblock_result(requester, false);
                }
            }
            Some(_) => self.remove_waiter(id, &reason, host),
            None => {
                if let UnblockReason::Unblocked(_, requester) = reason {
                    host.on_unblock_result(requester, false);
                }
            }
        }
    }

    /// Checks a waiter's command against the changed ACL rules of its `user`, and ends the wait if the command is now
    /// denied.
    pub fn recheck_wait_acl(&mut self, id: WaiterId, user: &User, host: &mut impl Host) {
        let Some(waiter) = self.waiting.waiters.get_mut(id) else {
            return;
        };
        let mut spans = Vec::new();
        let args = mutation::parse_header(&waiter.command)
            .and_then(|header| mutation::parse_args(&waiter.command, header, &mut spans));
        if let Some(args) = args
            && let Err(denied) = check_permission(user, waiter.spec, args)
        {
            let error = denied.error(user, waiter.spec).into();
            self.end_wait(id, UnblockReason::Failed(error), host);
        }
    }

    /// Ends every wait with `error`, as [`Shard::end_wait`] does.
    pub fn fail_all_waits(&mut self, error: &Failure, host: &mut impl Host) {
        for id in self.waiting.waiters.ids() {
            self.end_wait(id, UnblockReason::Failed(error.clone()), host);
        }
    }

    /// Ends the waits that have timed out, and wakes the waiters whose retry timer is due. `outage` is set while
    /// no retry can be proposed for lack of a quorum.
    pub fn expire_waits(&mut self, outage: Option<&Failure>, host: &mut impl Host) {
        if self.has_become_replica_with_waiters() {
            for id in self.waiting.waiters.take_waiters_started_on_primary() {
                self.end_wait(
                    id,
                    UnblockReason::Failed(DEMOTED_TO_REPLICA_ERROR.into()),
                    host,
                );
            }
        }
        let now_ms = clock::monotonic_ms();
        self.waiting.waiters.wake_due_retries(now_ms);
        while let Some(id) = self.waiting.waiters.pop_timed_out(now_ms) {
            let Some(waiter) = self.waiting.waiters.get_mut(id) else {
                continue;
            };
            if waiter.stage == WaiterStage::Woken && waiter.outage_error.is_none() {
                waiter.outage_error = outage.cloned();
            }
            // A woken waiter's keys may have data, so its timeout is checked when its retry is applied.
            let is_over = match waiter.stage {
                WaiterStage::Blocked => true,
                WaiterStage::Woken => waiter.outage_error.is_some(),
                WaiterStage::InFlight => false,
            };
            if is_over {
                self.remove_waiter(id, &UnblockReason::TimedOut, host);
            }
        }
    }

    /// The next wait timeout or retry time, on the monotonic clock.
    #[inline]
    pub fn next_wait_due_ms(&self) -> Option<u64> {
        match self.has_become_replica_with_waiters() {
            true => Some(0),
            false => self.waiting.waiters.next_timer_ms(),
        }
    }

    /// Whether the cluster has become a replica of another server since a client blocked.
    #[inline]
    fn has_become_replica_with_waiters(&self) -> bool {
        self.waiting.waiters.any_started_on_primary() && self.catalog.has_active_source()
    }

    /// The number of keys with waiters, and the number of this shard's waiters that have a timeout.
    pub fn blocking_key_and_timeout_counts(&self) -> (usize, usize) {
        (
            self.waiting.queues.len(),
            self.waiting.waiters.count_with_timeout(),
        )
    }

    /// The number of keys on which an `XREADGROUP` is blocked.
    pub fn group_blocking_key_count(&self) -> usize {
        self.waiting.queues.group_reader_key_count()
    }

    /// Replies to a waiter that has no retry in flight, and removes it from all wait queues.
    fn remove_waiter(&mut self, id: WaiterId, reason: &UnblockReason, host: &mut impl Host) {
        let Some(waiter) = self.waiting.waiters.remove(id) else {
            return;
        };
        let queue_entry = waiter.queue_entry(id, self.id, false);
        let shards = queue_entry
            .keys
            .iter()
            .map(|key| shard_of_key(&key.1, self.shards));
        let mut shards: Vec<usize> = shards.collect();
        shards.sort_unstable();
        shards.dedup();
        for shard in shards.into_iter().filter(|shard| *shard != self.id) {
            host.send(
                shard,
                ShardMessage::Waiting(WaitMessage::Dequeue(queue_entry.clone())),
            );
        }
        let update = WaitUpdate {
            queue_entry: Some(queue_entry),
            ..WaitUpdate::default()
        };
        self.apply_wait_update(&update, None, host);
        let holds = send_held_reply(unserved_reply(waiter, reason, host), host);
        self.release_holds(holds, host);
    }
}

/// Sends a held reply. Returns the holds that the caller must now release.
fn send_held_reply(held_reply: HeldReply, host: &mut impl Host) -> Vec<HoldId> {
    if let Some(index) = held_reply.index {
        host.on_waiter_served(held_reply.origin, &held_reply.caller, index);
    }
    host.reply(held_reply.origin, &held_reply.caller, &mut |out| {
        out.extend_from_slice(&held_reply.bytes);
    });
    held_reply.holds
}

fn shard_of_key(key: &[u8], shards: usize) -> usize {
    match shards {
        1 => 0,
        _ => shard_of(slot_of(key), shards),
    }
}

/// Builds the reply for a waiter that is unblocked without being served.
pub(super) fn unserved_reply(
    mut waiter: Waiter,
    reason: &UnblockReason,
    host: &mut impl Host,
) -> HeldReply {
    match reason {
        UnblockReason::Unblocked(_, requester) => host.on_unblock_result(*requester, true),
        UnblockReason::HandedBack => hand_back(&mut waiter, host),
        UnblockReason::Moved(placement) => redirect(&mut waiter, *placement, host),
        _ => {}
    }
    let mut bytes = Vec::new();
    let outage_error = waiter
        .outage_error
        .take()
        .filter(|_| *reason == UnblockReason::TimedOut);
    if let Some(reply) = outage_error
        .map(Failure::into_reply)
        .or_else(|| reason.reply())
    {
        encode(&reply, waiter.caller.protocol, &mut bytes);
        record_unserved_command_stats(&waiter, &reply, host);
    }
    HeldReply {
        origin: waiter.origin,
        caller: waiter.caller,
        bytes,
        index: None,
        holds: waiter.holds,
    }
}

/// Records command statistics for a blocking command that was never served.
fn record_unserved_command_stats(waiter: &Waiter, reply: &Reply<'_>, host: &mut impl Host) {
    let mut spans = Vec::new();
    let header = mutation::parse_header(&waiter.command);
    if let Some(args) =
        header.and_then(|header| mutation::parse_args(&waiter.command, header, &mut spans))
    {
        let timing = host.start_timing(waiter.spec, args);
        host.record_command(waiter.spec, args, Some(&waiter.caller), timing, reply);
    }
}
