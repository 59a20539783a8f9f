//! The waiters whose home is a shard: whom to answer, what to run again, and until when.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use crate::command::{Route, Spec};
use crate::config::Durability;
use crate::resp::{Error, Reply};
use crate::shard::delivery::{Caller, WaiterId};
use crate::slot::Placement;

use super::{HoldId, Key, WaiterPosition};

/// A client that waits.
pub struct Waiter {
    pub origin: usize,
    pub caller: Caller,
    pub spec: &'static Spec,
    /// What runs again, as a mutation.
    pub command: Arc<[u8]>,
    pub keys: Arc<[Key]>,
    pub queue_name: Arc<[u8]>,
    /// See [`WaiterPosition::min_idle_ms`].
    pub min_idle_ms: Option<u64>,
    /// The cluster followed no other server then. If it begins to, the wait ends.
    pub started_on_primary: bool,
    /// Level of what is written for it; `None`: the server's.
    pub level: Option<Durability>,
    /// On the steady clock; `None`: for ever.
    pub deadline_ms: Option<u64>,
    /// When its command may find something though no key has changed, on the steady clock.
    pub retry_at_ms: Option<u64>,
    pub stage: WaiterStage,
    /// Who waits until this one is answered, or waits on.
    pub holds: Vec<HoldId>,
    /// Its wait ends in this way as soon as its command has come back.
    pub unblock_reason: Option<UnblockReason>,
    /// Runs of its command that every voter was to have on its disk, less those of which it was told how that
    /// ended: a shard may be behind.
    pub unconfirmed: isize,
    /// Why one of them may not be there.
    pub ack_error: Option<Error>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WaiterStage {
    Blocked,
    /// Its command is to be proposed.
    Woken,
    InFlight,
}

/// How a wait ends without a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UnblockReason {
    TimedOut,
    /// `CLIENT UNBLOCK`: whether with an error, who asked and under which number.
    Unblocked(bool, (usize, u64)),
    /// The client leaves, and hears nothing more.
    Disconnected,
    /// Its command cannot be carried out, or nobody knows whether it was.
    Failed(Error),
    /// Another group serves its keys now.
    Moved(Placement),
}

/// What a client is told whose wait was ended with an error.
const UNBLOCKED: Error = Error::fixed("UNBLOCKED client unblocked via CLIENT UNBLOCK");

/// What a waiting client is told when the cluster begins to follow another server.
pub const DEMOTED: Error = Error::fixed(
    "UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)",
);

impl UnblockReason {
    /// What the client is told.
    pub fn reply(&self) -> Option<Reply<'static>> {
        match self {
            UnblockReason::TimedOut | UnblockReason::Unblocked(false, _) => Some(Reply::NullArray),
            UnblockReason::Unblocked(true, _) => Some(Reply::Error(UNBLOCKED)),
            UnblockReason::Failed(error) => Some(Reply::Error(error.clone())),
            UnblockReason::Disconnected | UnblockReason::Moved(_) => None,
        }
    }
}

impl Waiter {
    /// Its place in the lines, which it takes or leaves.
    pub fn position(&self, waiter: WaiterId, home: usize, is_queued: bool) -> WaiterPosition {
        WaiterPosition {
            waiter,
            home,
            spec: self.spec,
            keys: self.keys.clone(),
            queue_name: self.queue_name.clone(),
            min_idle_ms: self.min_idle_ms,
            is_queued,
        }
    }

    /// How its wait ends now that its command has come back with nothing, if it does.
    pub fn take_unblock_reason(&mut self, now_ms: u64) -> Option<UnblockReason> {
        let timed_out = self
            .deadline_ms
            .is_some_and(|deadline_ms| deadline_ms <= now_ms);
        self.unblock_reason
            .take()
            .or(timed_out.then_some(UnblockReason::TimedOut))
    }
}

/// The command of a waiter that was called, to be proposed.
pub struct WaiterRetry {
    pub waiter: WaiterId,
    /// Its client.
    pub caller: Caller,
    pub command: Arc<[u8]>,
    pub is_read: bool,
    pub level: Option<Durability>,
}

/// The waiters of one shard. What a client may wait with is one command, so their number is bounded by
/// that of the clients.
#[derive(Default)]
pub struct Waiters {
    all: HashMap<WaiterId, Waiter>,
    /// Those that do not wait for ever, by the end of their time.
    deadlines: BTreeSet<(u64, WaiterId)>,
    /// Those whose command is to run again at a certain time.
    retry_timers: BTreeSet<(u64, WaiterId)>,
    /// To be proposed, in this order. Some may have left, or were proposed.
    woken: VecDeque<WaiterId>,
    /// To be proposed before those once clients are not paused any more.
    postponed: VecDeque<WaiterId>,
    /// Whether one was added that [`Waiter::started_on_primary`], since [`Waiters::take_demoted`].
    any_on_primary: bool,
}

impl Waiters {
    pub fn add(&mut self, id: WaiterId, waiter: Waiter) {
        self.deadlines
            .extend(waiter.deadline_ms.map(|until| (until, id)));
        self.retry_timers
            .extend(waiter.retry_at_ms.map(|retry| (retry, id)));
        self.any_on_primary |= waiter.started_on_primary;
        self.all.insert(id, waiter);
    }

    /// Whether [`Waiters::take_demoted`] may name somebody.
    pub fn any_on_primary(&self) -> bool {
        self.any_on_primary
    }

    /// Those that began to wait before the cluster followed another server.
    pub fn take_demoted(&mut self) -> Vec<WaiterId> {
        self.any_on_primary = false;
        let demoted = self.all.iter().filter(|(_, one)| one.started_on_primary);
        demoted.map(|(id, _)| *id).collect()
    }

    /// If the next run of a waiter's command finds nothing, the wait ends with this error.
    pub fn fail_if_unserved(&mut self, id: WaiterId, error: Error) {
        if let Some(waiter) = self.all.get_mut(&id) {
            waiter
                .unblock_reason
                .get_or_insert(UnblockReason::Failed(error));
        }
    }

    /// Has the command of a waiter run again at this time at the latest.
    pub fn retry_by(&mut self, id: WaiterId, retry_at_ms: u64) {
        let before = self.all.get(&id).and_then(|waiter| waiter.retry_at_ms);
        self.set_retry_timer(
            id,
            Some(before.map_or(retry_at_ms, |before| before.min(retry_at_ms))),
        );
    }

    pub fn iter(&self) -> impl Iterator<Item = (WaiterId, &Waiter)> {
        self.all.iter().map(|(id, waiter)| (*id, waiter))
    }

    pub fn get_mut(&mut self, id: WaiterId) -> Option<&mut Waiter> {
        self.all.get_mut(&id)
    }

    pub fn remove(&mut self, id: WaiterId) -> Option<Waiter> {
        let waiter = self.all.remove(&id)?;
        if let Some(deadline_ms) = waiter.deadline_ms {
            self.deadlines.remove(&(deadline_ms, id));
        }
        if let Some(retry_at_ms) = waiter.retry_at_ms {
            self.retry_timers.remove(&(retry_at_ms, id));
        }
        Some(waiter)
    }

    /// Has the command of a waiter run again at this time, and not at the one that was set before.
    pub fn set_retry_timer(&mut self, id: WaiterId, retry_at_ms: Option<u64>) {
        if let Some(waiter) = self.all.get_mut(&id) {
            let before = std::mem::replace(&mut waiter.retry_at_ms, retry_at_ms);
            if let Some(before) = before {
                self.retry_timers.remove(&(before, id));
            }
            self.retry_timers
                .extend(retry_at_ms.map(|retry| (retry, id)));
        }
    }

    /// Calls a waiter, unless that was done. Answers whether it is there, so that `hold` will be told.
    pub fn wake(&mut self, id: WaiterId, hold: Option<HoldId>) -> bool {
        let Some(waiter) = self.all.get_mut(&id) else {
            return false;
        };
        waiter.holds.extend(hold);
        if waiter.stage != WaiterStage::InFlight {
            // Perhaps once more: it may have been postponed when nobody waited for it.
            waiter.stage = WaiterStage::Woken;
            self.woken.push_back(id);
        }
        true
    }

    /// The next command to be proposed. It is under way from now on. While clients are paused, only what a
    /// command of this node has brought about: it was let in before, and its client waits for that.
    pub fn next_retry(&mut self, is_paused: bool) -> Option<WaiterRetry> {
        if !is_paused && !self.postponed.is_empty() {
            self.postponed.append(&mut self.woken);
            std::mem::swap(&mut self.postponed, &mut self.woken);
        }
        loop {
            let id = self.woken.pop_front()?;
            let waiter = self.all.get_mut(&id);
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
                level: waiter.level,
            });
        }
    }

    /// When the first one's time is over, or its command is to run again, on the steady clock.
    pub fn first_due_ms(&self) -> Option<u64> {
        let (due, retry) = (self.deadlines.first(), self.retry_timers.first());
        due.into_iter().chain(retry).map(|first| first.0).min()
    }

    /// Calls those whose command is to run again by now.
    pub fn wake_due(&mut self, now_ms: u64) {
        while let Some((retry_at_ms, id)) = self.retry_timers.first().copied()
            && retry_at_ms <= now_ms
        {
            self.set_retry_timer(id, None);
            self.wake(id, None);
        }
    }

    /// Those that do not wait for ever.
    pub fn with_timeout(&self) -> usize {
        self.deadlines.len()
    }

    /// A waiter whose time is over. It is not named a second time.
    pub fn pop_timed_out(&mut self, now_ms: u64) -> Option<WaiterId> {
        let is_due = self
            .deadlines
            .first()
            .is_some_and(|first| first.0 <= now_ms);
        let (_, id) = is_due.then(|| self.deadlines.pop_first())??;
        Some(id)
    }
}
