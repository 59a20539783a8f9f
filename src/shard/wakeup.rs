//! What happens to those who wait besides commands: they are called, their time is over, they leave.

use crate::acl::User;
use crate::clock;
use crate::command::{mutation, permits};
use crate::resp::{Error, Reply, encode};
use crate::slot::{shard_of, slot_of};

use super::delivery::{CommandId, WaiterId};
use super::execute::Host;
use super::loan::ShardMessage;
use super::ownership::redirect;
use super::waiting::{
    DEMOTED, HeldReply, HoldId, Key, OnRelease, ReadyKeys, UnblockReason, WaitMessage, WaitUpdate,
    Waiter, WaiterRetry, WaiterStage, Wake,
};
use super::worker::Shard;

impl Shard {
    /// Waiters take and leave their places in this shard's lines, and whoever may be served now is called.
    /// The command at `hold` waits for those.
    pub(super) fn apply_wait_update(
        &mut self,
        update: &WaitUpdate,
        hold: Option<CommandId>,
        host: &mut impl Host,
    ) {
        let (id, shards) = (self.id, self.shards);
        let is_local = |key: &[u8]| shard_of_key(key, shards) == id;
        let (queues, mut keys) = (&mut self.waiting.queues, Vec::new());
        if let Some(position) = &update.position {
            for key in position.keys.iter().filter(|key| is_local(&key.1)) {
                match position.spec.waits {
                    Some(waits) if position.is_queued => {
                        queues.enqueue(key, position, waits);
                    }
                    _ if queues.dequeue(key, position.waiter) => keys.push(key.clone()),
                    _ => {}
                }
            }
        }
        for ready in &update.ready {
            match ready {
                ReadyKeys::Key(db, key) if is_local(key) => keys.push((*db, key.clone())),
                ReadyKeys::Key(..) => {}
                ReadyKeys::Database(db) => keys.extend(queues.keys(Some(*db))),
            }
        }
        for key in keys {
            self.check_key(key, hold, host);
        }
    }

    /// Calls as many of a key's line as its value may serve.
    fn check_key(&mut self, key: Key, hold: Option<CommandId>, host: &mut impl Host) {
        if self.waiting.queues.is_empty() {
            return;
        }
        if self.replacing || self.held.is_some() || self.lent.contains(&key) {
            return self.waiting.unchecked.push(key);
        }
        let entry = self.keyspace.db(key.0 as usize).peek(&key.1, 0);
        let value = entry.map(|entry| entry.value());
        for (waiter, home, wake) in self.waiting.queues.wake(&key, value) {
            let hold = hold.filter(|_| !matches!(wake, Wake::After(_)));
            let hold = hold.map(|id| {
                self.waiting.holds.add(id);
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
        wake: Wake,
        hold: Option<HoldId>,
        host: &mut impl Host,
    ) {
        match wake {
            Wake::Now => {}
            Wake::Fail(error) => self.waiting.waiters.fail_if_unserved(waiter, error),
            Wake::After(delay_ms) => {
                // Never a part of a millisecond too early.
                let retry_at_ms = clock::monotonic_ms().saturating_add(delay_ms + 1);
                return self.waiting.waiters.retry_by(waiter, retry_at_ms);
            }
        }
        if !self.waiting.waiters.wake(waiter, hold) {
            self.release_holds(hold.into_iter().collect(), host);
        }
    }

    /// What was called for the command at `id` is counted: `on_release` follows once all of that is answered,
    /// which may be now.
    pub(super) fn seal_hold(&mut self, id: CommandId, on_release: OnRelease, host: &mut impl Host) {
        self.waiting.holds.set_on_release(id, on_release);
        self.release_hold(id, host);
    }

    /// One less is waited for by the command at `id`.
    pub(super) fn release_hold(&mut self, id: CommandId, host: &mut impl Host) {
        self.release_holds(vec![HoldId { shard: self.id, id }], host);
    }

    /// One that was called for each of these is answered, or waits on.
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

    /// Looks at every key that is waited for: the keyspace is another one.
    pub(super) fn check_all_keys(&mut self, host: &mut impl Host) {
        self.waiting.unchecked.clear();
        for key in self.waiting.queues.keys(None) {
            self.check_key(key, None, host);
        }
    }

    /// Acts on what other shards told, before anything more runs here.
    pub(super) fn handle_wait_messages(&mut self, host: &mut impl Host) {
        for message in std::mem::take(&mut self.waiting.inbox) {
            match message {
                WaitMessage::Update(update) => {
                    let hold = update.hold.map(|hold| hold.id);
                    if let Some(id) = hold {
                        self.waiting.holds.add(id);
                    }
                    self.apply_wait_update(&update, hold, host);
                    if let Some(HoldId { shard, id }) = update.hold {
                        self.seal_hold(id, OnRelease::Notify(shard), host);
                    }
                }
                WaitMessage::Dequeue(position) => {
                    let update = WaitUpdate {
                        position: Some(position),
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
        for key in std::mem::take(&mut self.waiting.unchecked) {
            self.check_key(key, None, host);
        }
    }

    /// The next command to be proposed for a waiter. To be followed by its place in the log, or
    /// [`Shard::retry_rejected`].
    pub fn next_retry(&mut self, is_paused: bool) -> Option<WaiterRetry> {
        self.waiting.waiters.next_retry(is_paused)
    }

    /// The command of a waiter was refused. Without an `error` it is certainly not in the log, and will
    /// be proposed again.
    pub fn retry_rejected(&mut self, id: WaiterId, error: Option<Error>, host: &mut impl Host) {
        let Some(waiter) = self.waiting.waiters.get_mut(id) else {
            return;
        };
        waiter.stage = WaiterStage::Blocked;
        if let Some(error) = error {
            if let Some(UnblockReason::Unblocked(_, requester)) = waiter.unblock_reason.take() {
                host.unblocked(requester, false);
            }
            return self.remove_waiter(id, &UnblockReason::Failed(error), host);
        }
        // Nobody waits for a leader because somebody else does.
        let holds = std::mem::take(&mut waiter.holds);
        match waiter.take_unblock_reason(clock::monotonic_ms()) {
            Some(reason) => self.remove_waiter(id, &reason, host),
            None => drop(self.waiting.waiters.wake(id, None)),
        }
        self.release_holds(holds, host);
    }

    /// The command of a waiter is on the disk of every voter, or may not be, with an error that says so.
    pub fn retry_acked_by_all(
        &mut self,
        id: WaiterId,
        error: Option<&Error>,
        host: &mut impl Host,
    ) {
        if let Some(waiter) = self.waiting.waiters.get_mut(id) {
            waiter.unconfirmed -= 1;
            waiter.ack_error = error.cloned();
            return;
        }
        if let Some(error) = error {
            self.waiting.holds.fail(id, error);
        }
        self.release_holds(vec![HoldId { shard: self.id, id }], host);
    }

    /// Ends a wait: now, or when the waiter's command has come back with nothing.
    pub fn end_wait(&mut self, id: WaiterId, reason: UnblockReason, host: &mut impl Host) {
        match self.waiting.waiters.get_mut(id) {
            Some(waiter) if waiter.stage == WaiterStage::InFlight => {
                let first = match reason {
                    UnblockReason::Disconnected => waiter.unblock_reason.replace(reason),
                    _ if waiter.unblock_reason.is_none() => waiter.unblock_reason.replace(reason),
                    _ => Some(reason),
                };
                if let Some(UnblockReason::Unblocked(_, requester)) = first {
                    host.unblocked(requester, false);
                }
            }
            Some(_) => self.remove_waiter(id, &reason, host),
            None => {
                if let UnblockReason::Unblocked(_, requester) = reason {
                    host.unblocked(requester, false);
                }
            }
        }
    }

    /// The user of a waiter is this from now on. Where he may not ask for that, the wait ends.
    pub fn recheck_wait_acl(&mut self, id: WaiterId, user: &User, host: &mut impl Host) {
        let Some(waiter) = self.waiting.waiters.get_mut(id) else {
            return;
        };
        let mut spans = Vec::new();
        let args = mutation::head(&waiter.command)
            .and_then(|head| mutation::args(&waiter.command, head, &mut spans));
        if let Some(args) = args
            && let Err(denied) = permits(user, waiter.spec, args)
        {
            let error = denied.error(user, waiter.spec);
            self.end_wait(id, UnblockReason::Failed(error), host);
        }
    }

    /// Ends the waits whose time is over, and calls those that may find something by now.
    pub fn end_waits_due(&mut self, host: &mut impl Host) {
        if self.is_demoted() {
            for id in self.waiting.waiters.take_demoted() {
                self.end_wait(id, UnblockReason::Failed(DEMOTED), host);
            }
        }
        let now_ms = clock::monotonic_ms();
        self.waiting.waiters.wake_due(now_ms);
        while let Some(id) = self.waiting.waiters.pop_timed_out(now_ms) {
            let waiter = self.waiting.waiters.get_mut(id);
            // Else its command sees it when it comes back.
            if waiter.is_some_and(|waiter| waiter.stage != WaiterStage::InFlight) {
                self.remove_waiter(id, &UnblockReason::TimedOut, host);
            }
        }
    }

    /// When the next wait's time is over, on the steady clock.
    #[inline]
    pub fn next_wait_due_ms(&self) -> Option<u64> {
        match self.is_demoted() {
            true => Some(0),
            false => self.waiting.waiters.first_due_ms(),
        }
    }

    /// Whether the cluster has begun to follow another server since somebody began to wait.
    #[inline]
    fn is_demoted(&self) -> bool {
        self.waiting.waiters.any_on_primary() && self.catalog.has_active_source()
    }

    /// How many keys are waited for, and how many clients with a timeout have their home here.
    pub fn wait_counts(&self) -> (usize, usize) {
        (
            self.waiting.queues.len(),
            self.waiting.waiters.with_timeout(),
        )
    }

    /// Answers a waiter that has nothing under way, and has it leave every line.
    fn remove_waiter(&mut self, id: WaiterId, reason: &UnblockReason, host: &mut impl Host) {
        let Some(waiter) = self.waiting.waiters.remove(id) else {
            return;
        };
        let position = waiter.position(id, self.id, false);
        let shards = position
            .keys
            .iter()
            .map(|key| shard_of_key(&key.1, self.shards));
        let mut shards: Vec<usize> = shards.collect();
        shards.sort_unstable();
        shards.dedup();
        for shard in shards.into_iter().filter(|shard| *shard != self.id) {
            host.send(
                shard,
                ShardMessage::Waiting(WaitMessage::Dequeue(position.clone())),
            );
        }
        let update = WaitUpdate {
            position: Some(position),
            ..WaitUpdate::default()
        };
        self.apply_wait_update(&update, None, host);
        let holds = send_held_reply(unserved_reply(waiter, reason, host), host);
        self.release_holds(holds, host);
    }
}

/// Lets a reply go. Answers who waited for that.
fn send_held_reply(held_reply: HeldReply, host: &mut impl Host) -> Vec<HoldId> {
    if let Some(index) = held_reply.index {
        host.served_at(held_reply.origin, &held_reply.caller, index);
    }
    host.reply(held_reply.origin, &held_reply.caller, &mut |out| {
        out.extend_from_slice(&held_reply.bytes);
    });
    held_reply.holds
}

/// The shard of a key.
fn shard_of_key(key: &[u8], shards: usize) -> usize {
    match shards {
        1 => 0,
        _ => shard_of(slot_of(key), shards),
    }
}

/// What a waiter is told whose wait ends without a key.
pub(super) fn unserved_reply(
    mut waiter: Waiter,
    reason: &UnblockReason,
    host: &mut impl Host,
) -> HeldReply {
    match reason {
        UnblockReason::Unblocked(_, requester) => host.unblocked(*requester, true),
        UnblockReason::Moved(placement) => redirect(&mut waiter, *placement, host),
        _ => {}
    }
    let mut bytes = Vec::new();
    if let Some(reply) = reason.reply() {
        encode(&reply, waiter.caller.protocol, &mut bytes);
        record_stats(&waiter, &reply, host);
    }
    HeldReply {
        origin: waiter.origin,
        caller: waiter.caller,
        bytes,
        index: None,
        holds: waiter.holds,
    }
}

/// Counts a command that did nothing but wait.
fn record_stats(waiter: &Waiter, reply: &Reply<'_>, host: &mut impl Host) {
    let mut spans = Vec::new();
    let head = mutation::head(&waiter.command);
    if let Some(args) = head.and_then(|head| mutation::args(&waiter.command, head, &mut spans)) {
        let timing = host.time(waiter.spec, args);
        host.record_command(waiter.spec, args, Some(&waiter.caller), timing, reply);
    }
}
