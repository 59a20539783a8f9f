//! The waiters whose home is a shard: whom to answer, what to run again, and until when.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use crate::command::{Route, Spec};
use crate::config::Durability;
use crate::resp::{Error, Reply};
use crate::shard::delivery::{Caller, WaiterId};
use crate::slot::Placement;

use super::{Cause, Key, Place};

/// A client that waits.
pub struct Waiter {
    pub origin: usize,
    pub caller: Caller,
    pub spec: &'static Spec,
    /// What runs again, as a mutation.
    pub command: Arc<[u8]>,
    pub keys: Arc<[Key]>,
    pub line: Arc<[u8]>,
    /// See [`Place::min_idle_ms`].
    pub min_idle_ms: Option<u64>,
    /// The cluster followed no other server then. If it begins to, the wait ends.
    pub began_on_primary: bool,
    /// Level of what is written for it; `None`: the server's.
    pub level: Option<Durability>,
    /// On the steady clock; `None`: for ever.
    pub until_ms: Option<u64>,
    /// When its command may find something though no key has changed, on the steady clock.
    pub ripe_ms: Option<u64>,
    pub stage: Stage,
    /// Who waits until this one is answered, or waits on.
    pub causes: Vec<Cause>,
    /// Its wait ends in this way as soon as its command has come back.
    pub ending: Option<Ending>,
    /// Runs of its command that every voter was to have on its disk, less those of which it was told how that
    /// ended: a shard may be behind.
    pub unconfirmed: isize,
    /// Why one of them may not be there.
    pub not_everywhere: Option<Error>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    Waits,
    /// Its command is to be proposed.
    Called,
    UnderWay,
}

/// How a wait ends without a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Ending {
    TimedOut,
    /// `CLIENT UNBLOCK`: whether with an error, who asked and under which number.
    Unblocked(bool, (usize, u64)),
    /// The client leaves, and hears nothing more.
    Left,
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

impl Ending {
    /// What the client is told.
    pub fn reply(&self) -> Option<Reply<'static>> {
        match self {
            Ending::TimedOut | Ending::Unblocked(false, _) => Some(Reply::NullArray),
            Ending::Unblocked(true, _) => Some(Reply::Error(UNBLOCKED)),
            Ending::Failed(error) => Some(Reply::Error(error.clone())),
            Ending::Left | Ending::Moved(_) => None,
        }
    }
}

impl Waiter {
    /// Its place in the lines, which it takes or leaves.
    pub fn place(&self, waiter: WaiterId, home: usize, stands: bool) -> Place {
        Place {
            waiter,
            home,
            spec: self.spec,
            keys: self.keys.clone(),
            line: self.line.clone(),
            min_idle_ms: self.min_idle_ms,
            stands,
        }
    }

    /// How its wait ends now that its command has come back with nothing, if it does.
    pub fn ending(&mut self, now_ms: u64) -> Option<Ending> {
        let is_late = self.until_ms.is_some_and(|until_ms| until_ms <= now_ms);
        self.ending.take().or(is_late.then_some(Ending::TimedOut))
    }
}

/// The command of a waiter that was called, to be proposed.
pub struct Call {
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
    due: BTreeSet<(u64, WaiterId)>,
    /// Those whose command is to run again at a certain time.
    ripe: BTreeSet<(u64, WaiterId)>,
    /// To be proposed, in this order. Some may have left, or were proposed.
    called: VecDeque<WaiterId>,
    /// To be proposed before those once clients are not paused any more.
    postponed: VecDeque<WaiterId>,
    /// Whether one was added that [`Waiter::began_on_primary`], since [`Waiters::take_demoted`].
    any_on_primary: bool,
}

impl Waiters {
    pub fn add(&mut self, id: WaiterId, waiter: Waiter) {
        self.due.extend(waiter.until_ms.map(|until| (until, id)));
        self.ripe.extend(waiter.ripe_ms.map(|ripe| (ripe, id)));
        self.any_on_primary |= waiter.began_on_primary;
        self.all.insert(id, waiter);
    }

    /// Whether [`Waiters::take_demoted`] may name somebody.
    pub fn any_on_primary(&self) -> bool {
        self.any_on_primary
    }

    /// Those that began to wait before the cluster followed another server.
    pub fn take_demoted(&mut self) -> Vec<WaiterId> {
        self.any_on_primary = false;
        let demoted = self.all.iter().filter(|(_, one)| one.began_on_primary);
        demoted.map(|(id, _)| *id).collect()
    }

    /// If the next run of a waiter's command finds nothing, the wait ends with this error.
    pub fn fail_if_unserved(&mut self, id: WaiterId, error: Error) {
        if let Some(waiter) = self.all.get_mut(&id) {
            waiter.ending.get_or_insert(Ending::Failed(error));
        }
    }

    /// Has the command of a waiter run again at this time at the latest.
    pub fn hasten(&mut self, id: WaiterId, ripe_ms: u64) {
        let before = self.all.get(&id).and_then(|waiter| waiter.ripe_ms);
        self.set_ripe(
            id,
            Some(before.map_or(ripe_ms, |before| before.min(ripe_ms))),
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
        if let Some(until_ms) = waiter.until_ms {
            self.due.remove(&(until_ms, id));
        }
        if let Some(ripe_ms) = waiter.ripe_ms {
            self.ripe.remove(&(ripe_ms, id));
        }
        Some(waiter)
    }

    /// Has the command of a waiter run again at this time, and not at the one that was set before.
    pub fn set_ripe(&mut self, id: WaiterId, ripe_ms: Option<u64>) {
        if let Some(waiter) = self.all.get_mut(&id) {
            let before = std::mem::replace(&mut waiter.ripe_ms, ripe_ms);
            if let Some(before) = before {
                self.ripe.remove(&(before, id));
            }
            self.ripe.extend(ripe_ms.map(|ripe| (ripe, id)));
        }
    }

    /// Calls a waiter, unless that was done. Answers whether it is there, so that `cause` will be told.
    pub fn call(&mut self, id: WaiterId, cause: Option<Cause>) -> bool {
        let Some(waiter) = self.all.get_mut(&id) else {
            return false;
        };
        waiter.causes.extend(cause);
        if waiter.stage != Stage::UnderWay {
            // Perhaps once more: it may have been postponed when nobody waited for it.
            waiter.stage = Stage::Called;
            self.called.push_back(id);
        }
        true
    }

    /// The next command to be proposed. It is under way from now on. While clients are paused, only what a
    /// command of this node has brought about: it was let in before, and its client waits for that.
    pub fn next_call(&mut self, is_paused: bool) -> Option<Call> {
        if !is_paused && !self.postponed.is_empty() {
            self.postponed.append(&mut self.called);
            std::mem::swap(&mut self.postponed, &mut self.called);
        }
        loop {
            let id = self.called.pop_front()?;
            let waiter = self.all.get_mut(&id);
            let Some(waiter) = waiter.filter(|waiter| waiter.stage == Stage::Called) else {
                continue;
            };
            if is_paused && waiter.causes.is_empty() {
                self.postponed.push_back(id);
                continue;
            }
            waiter.stage = Stage::UnderWay;
            return Some(Call {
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
        let (due, ripe) = (self.due.first(), self.ripe.first());
        due.into_iter().chain(ripe).map(|first| first.0).min()
    }

    /// Calls those whose command is to run again by now.
    pub fn call_ripe(&mut self, now_ms: u64) {
        while let Some((ripe_ms, id)) = self.ripe.first().copied()
            && ripe_ms <= now_ms
        {
            self.set_ripe(id, None);
            self.call(id, None);
        }
    }

    /// Those that do not wait for ever.
    pub fn with_timeout(&self) -> usize {
        self.due.len()
    }

    /// A waiter whose time is over. It is not named a second time.
    pub fn pop_due(&mut self, now_ms: u64) -> Option<WaiterId> {
        let is_due = self.due.first().is_some_and(|first| first.0 <= now_ms);
        let (_, id) = is_due.then(|| self.due.pop_first())??;
        Some(id)
    }
}
