//! The blocked clients (*waiters*) that one shard manages, with their commands and deadlines. When a waiter is woken,
//! its command is proposed again: a *retry*.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use crate::base::config::Durability;
use crate::base::error::Unavailable;
use crate::base::shrink::ShrinkIfSparse;
use crate::base::slot::Placement;
use crate::command::{Route, Spec};
use crate::net::resp::{Error, Failure, Reply};
use crate::shard::delivery::{Caller, WaiterId};

use super::{HoldId, Key, WaitQueueEntry, WaitedKeys};

/// A blocked client.
pub struct Waiter {
    /// The core that submitted the command.
    pub origin: usize,
    pub caller: Caller,
    pub spec: &'static Spec,
    /// The command to retry, in the encoding that the Raft log uses for commands (`command::mutation`).
    pub command: Arc<[u8]>,
    /// Set while an outage keeps the command from running. It is the reply to a timeout, because the keys may have data.
    pub outage_error: Option<Failure>,
    pub keys: Arc<[Key]>,
    pub queue_name: Arc<[u8]>,
    /// See [`WaitQueueEntry::min_idle_ms`].
    pub min_idle_ms: Option<u64>,
    /// The cluster was not a replica of another server (`REPLICAOF`) when the client blocked. If it becomes one, the
    /// client is unblocked with an error.
    pub started_on_primary: bool,
    /// The durability level of retries; `None` for the server's default.
    pub durability: Option<Durability>,
    /// The deadline on the monotonic clock; `None` without a timeout.
    pub deadline_ms: Option<u64>,
    /// When to retry even if no key has changed, on the monotonic clock.
    pub retry_at_ms: Option<u64>,
    pub stage: WaiterStage,
    /// The *holds* (reference counts) that delay the replies of the commands that woke this waiter. They are released
    /// when it is served or blocks again.
    pub holds: Vec<HoldId>,
    /// If set, the wait ends for this reason when the next retry finds nothing.
    pub unblock_reason: Option<UnblockReason>,
    /// With durability `all`, each retry needs an acknowledgement that every voter has persisted it. This is the number
    /// of applied retries minus the number of acknowledgements (or failures) received. Negative if one arrives before
    /// this shard has applied the retry.
    pub pending_acks: isize,
    /// With durability `all`: the error to reply with if a retry may not be on every voter's disk.
    pub ack_error: Option<Unavailable>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WaiterStage {
    Blocked,
    /// The waiter was woken, and its retry has yet to be proposed.
    Woken,
    /// The retry has been proposed, but not yet applied.
    InFlight,
}

/// Why a client is unblocked without being served.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UnblockReason {
    TimedOut,
    /// `CLIENT UNBLOCK`: whether to reply with an error, and the requester's core and request number.
    Unblocked(bool, (usize, u64)),
    /// The client has disconnected, and gets no reply.
    Disconnected,
    /// The command cannot run, or its outcome is unknown.
    Failed(Failure),
    /// Another Raft group now serves the command's keys.
    Moved(Placement),
    /// As `Moved`, under `keyspace-scope cluster`: the wait continues outside the shards.
    HandedBack,
}

/// The reply after `CLIENT UNBLOCK ... ERROR`.
const CLIENT_UNBLOCK_ERROR: Error =
    Error::from_static("UNBLOCKED client unblocked via CLIENT UNBLOCK");

/// The reply to a blocked client when the cluster becomes a replica of another server.
pub const DEMOTED_TO_REPLICA_ERROR: Error = Error::from_static(
    "UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)",
);

impl UnblockReason {
    /// The reply to the client, if it gets one.
    pub fn reply(&self) -> Option<Reply<'static>> {
        match self {
            UnblockReason::TimedOut | UnblockReason::Unblocked(false, _) => Some(Reply::NullArray),
            UnblockReason::Unblocked(true, _) => Some(Reply::Error(CLIENT_UNBLOCK_ERROR)),
            UnblockReason::Failed(error) => Some(error.clone().into_reply()),
            UnblockReason::Disconnected | UnblockReason::HandedBack | UnblockReason::Moved(_) => {
                None
            }
        }
    }
}

impl Waiter {
    /// Builds the entry that adds this waiter to the wait queues of its keys if `is_queued`, or else removes it from
    /// them.
    pub fn queue_entry(&self, waiter: WaiterId, home: usize, is_queued: bool) -> WaitQueueEntry {
        WaitQueueEntry {
            waiter,
            home,
            spec: self.spec,
            keys: self.keys.clone(),
            queue_name: self.queue_name.clone(),
            min_idle_ms: self.min_idle_ms,
            is_queued,
        }
    }

    /// Why the wait ends after a retry that found nothing; `None` if it continues.
    pub fn take_unblock_reason(&mut self, now_ms: u64) -> Option<UnblockReason> {
        let timed_out = self
            .deadline_ms
            .is_some_and(|deadline_ms| deadline_ms <= now_ms);
        self.unblock_reason
            .take()
            .or(timed_out.then_some(UnblockReason::TimedOut))
    }
}

/// A woken waiter's command, ready to be proposed.
pub struct WaiterRetry {
    pub waiter: WaiterId,
    pub caller: Caller,
    pub command: Arc<[u8]>,
    pub is_read: bool,
    /// If the command is a read: an outage has kept it from running, so this node's state may be too old for it.
    pub needs_read_index: bool,
    pub durability: Option<Durability>,
}

/// The waiters of one shard. A client blocks on one command at a time, so the number of clients bounds the number of
/// waiters.
#[derive(Default)]
pub struct Waiters {
    by_id: HashMap<WaiterId, Waiter>,
    /// Waiters with a timeout, ordered by deadline.
    deadlines: BTreeSet<(u64, WaiterId)>,
    /// Waiters with a retry timer, ordered by its time.
    retry_timers: BTreeSet<(u64, WaiterId)>,
    /// Waiters to retry, in order. May contain waiters that have since been removed, or whose retry has been proposed.
    woken: VecDeque<WaiterId>,
    /// Waiters to retry first when `CLIENT PAUSE` ends.
    postponed: VecDeque<WaiterId>,
    /// Whether a waiter with [`Waiter::started_on_primary`] was added since the last call of
    /// [`Waiters::take_waiters_started_on_primary`].
    any_started_on_primary: bool,
    /// The node's table, unless the shard runs outside a node.
    pub published: Option<WaitedKeys>,
}

impl Waiters {
    pub fn add(&mut self, id: WaiterId, waiter: Waiter) {
        self.deadlines
            .extend(waiter.deadline_ms.map(|until| (until, id)));
        self.retry_timers
            .extend(waiter.retry_at_ms.map(|retry| (retry, id)));
        self.any_started_on_primary |= waiter.started_on_primary;
        if let Some(published) = &self.published {
            published.add(id, &waiter.keys);
        }
        self.by_id.insert(id, waiter);
    }

    /// Whether [`Waiters::take_waiters_started_on_primary`] may return any waiter.
    pub fn any_started_on_primary(&self) -> bool {
        self.any_started_on_primary
    }

    /// Returns the waiters that blocked before the cluster became a replica of another server, and resets
    /// [`Waiters::any_started_on_primary`].
    pub fn take_waiters_started_on_primary(&mut self) -> Vec<WaiterId> {
        self.any_started_on_primary = false;
        let demoted = self
            .by_id
            .iter()
            .filter(|(_, waiter)| waiter.started_on_primary);
        demoted.map(|(id, _)| *id).collect()
    }

    pub fn ids(&self) -> Vec<WaiterId> {
        self.by_id.keys().copied().collect()
    }

    /// Makes the wait end with `error` if the waiter's next retry finds nothing.
    pub fn fail_if_unserved(&mut self, id: WaiterId, error: Error) {
        if let Some(waiter) = self.by_id.get_mut(&id) {
            waiter
                .unblock_reason
                .get_or_insert(UnblockReason::Failed(error.into()));
        }
    }

    /// Schedules a retry for no later than `retry_at_ms`.
    pub fn retry_no_later_than(&mut self, id: WaiterId, retry_at_ms: u64) {
        let before = self.by_id.get(&id).and_then(|waiter| waiter.retry_at_ms);
        self.set_retry_timer(
            id,
            Some(before.map_or(retry_at_ms, |before| before.min(retry_at_ms))),
        );
    }

    pub fn iter(&self) -> impl Iterator<Item = (WaiterId, &Waiter)> {
        self.by_id.iter().map(|(id, waiter)| (*id, waiter))
    }

    pub fn get_mut(&mut self, id: WaiterId) -> Option<&mut Waiter> {
        self.by_id.get_mut(&id)
    }

    pub fn remove(&mut self, id: WaiterId) -> Option<Waiter> {
        let waiter = self.by_id.remove(&id)?;
        self.by_id.shrink_if_sparse();
        if let Some(published) = &self.published {
            published.remove(id, &waiter.keys);
        }
        if let Some(deadline_ms) = waiter.deadline_ms {
            self.deadlines.remove(&(deadline_ms, id));
        }
        if let Some(retry_at_ms) = waiter.retry_at_ms {
            self.retry_timers.remove(&(retry_at_ms, id));
        }
        Some(waiter)
    }

    /// Replaces or clears a waiter's retry timer.
    pub fn set_retry_timer(&mut self, id: WaiterId, retry_at_ms: Option<u64>) {
        if let Some(waiter) = self.by_id.get_mut(&id) {
            let before = std::mem::replace(&mut waiter.retry_at_ms, retry_at_ms);
            if let Some(before) = before {
                self.retry_timers.remove(&(before, id));
            }
            self.retry_timers
                .extend(retry_at_ms.map(|retry| (retry, id)));
        }
    }

    /// Wakes a waiter, unless a retry is in flight. Returns false if the waiter no longer exists; the caller must then
    /// release `hold` itself.
    pub fn wake(&mut self, id: WaiterId, hold: Option<HoldId>) -> bool {
        let Some(waiter) = self.by_id.get_mut(&id) else {
            return false;
        };
        waiter.holds.extend(hold);
        if waiter.stage != WaiterStage::InFlight {
            // Queue the waiter even if it is already woken: `CLIENT PAUSE` may have postponed its retry, which must go
            // ahead if another command's reply now waits for it.
            waiter.stage = WaiterStage::Woken;
            self.woken.push_back(id);
        }
        true
    }

    #[inline]
    pub fn has_woken(&self) -> bool {
        !self.woken.is_empty() || !self.postponed.is_empty()
    }

    /// Takes the next retry to propose, and marks it as in flight. During `CLIENT PAUSE`, a retry is taken only if the
    /// reply of a local command waits for it: that command was admitted before the pause.
    pub fn next_retry(&mut self, is_paused: bool) -> Option<WaiterRetry> {
        if !is_paused && !self.postponed.is_empty() {
            self.postponed.append(&mut self.woken);
            std::mem::swap(&mut self.postponed, &mut self.woken);
        }
        loop {
            let id = self.woken.pop_front()?;
            let waiter = self.by_id.get_mut(&id);
            let Some(waiter) = waiter.filter(|waiter| waiter.stage == WaiterStage::Woken) else {
                continue;
            };
            if is_paused && waiter.holds.is_empty() {
                self.postponed.push_back(id);
                continue;
            }
            waiter.stage = WaiterStage::InFlight;
            return Some(WaiterRetry {
                waiter: id,
                caller: waiter.caller,
                command: waiter.command.clone(),
                is_read: waiter.spec.route == Route::Read,
                needs_read_index: waiter.outage_error.is_some(),
                durability: waiter.durability,
            });
        }
    }

    /// The earliest deadline or retry time, on the monotonic clock.
    pub fn next_timer_ms(&self) -> Option<u64> {
        let (due, retry) = (self.deadlines.first(), self.retry_timers.first());
        due.into_iter().chain(retry).map(|first| first.0).min()
    }

    /// Wakes the waiters whose retry timer is due.
    pub fn wake_due_retries(&mut self, now_ms: u64) {
        while let Some((retry_at_ms, id)) = self.retry_timers.first().copied()
            && retry_at_ms <= now_ms
        {
            self.set_retry_timer(id, None);
            self.wake(id, None);
        }
    }

    /// The number of waiters that have a timeout.
    pub fn count_with_timeout(&self) -> usize {
        self.deadlines.len()
    }

    /// Returns a waiter that has timed out. Each is returned only once.
    pub fn pop_timed_out(&mut self, now_ms: u64) -> Option<WaiterId> {
        let is_due = self
            .deadlines
            .first()
            .is_some_and(|first| first.0 <= now_ms);
        let (_, id) = is_due.then(|| self.deadlines.pop_first())??;
        Some(id)
    }
}
