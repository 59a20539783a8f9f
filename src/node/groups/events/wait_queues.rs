//! The queues of remote waits on their keys, and which waiters a key event wakes.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use futures::task::AtomicWaker;

use crate::command::Group;
use crate::command::wait_parts::{ReadyKey, WaitPart};
use crate::shard::{RemoteWait, UnblockReason, WaiterId};

use super::{GroupOutput, KeyEvent, Output};

/// A database and a key.
pub type Key = (u8, Vec<u8>);

/// The waiters, and their order on each key.
#[derive(Default)]
pub struct WaitQueues {
    pub waiters: RefCell<BTreeMap<WaiterId, Rc<Waiter>>>,
    pub queues: RefCell<BTreeMap<Key, Vec<Queue>>>,
}

/// Distinguishes the waiters on one key that do not compete for the same data.
#[derive(Clone, PartialEq, Eq)]
pub struct QueueKind {
    pub family: Group,
    /// See [`BlockingSpec::queue_name`](crate::command::BlockingSpec::queue_name).
    pub name: Vec<u8>,
    /// What one waiter gets is gone for the others.
    pub is_consuming: bool,
}

pub struct Queue {
    kind: QueueKind,
    /// The waiters in arrival order, each with the index of its part.
    members: BTreeSet<(WaiterId, usize)>,
}

/// What a woken waiter does with a part.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Action {
    Probe,
    Attempt,
}

/// The state of a wait that others than its task can reach.
pub struct Waiter {
    pub id: WaiterId,
    pub request: RemoteWait,
    pub db: u8,
    pub queue: QueueKind,
    /// By the index of the part.
    pub actions: RefCell<BTreeMap<usize, Action>>,
    /// The task sleeps, and nobody has asked it for an attempt since.
    pub is_idle: Cell<bool>,
    pub was_woken: Cell<bool>,
    /// The client's core has the waiter's id, and so can end the wait.
    pub is_reported_blocked: Cell<bool>,
    pub unblock_reason: RefCell<Option<UnblockReason>>,
    pub waker: AtomicWaker,
}

impl Waiter {
    pub fn report_blocked(&self, output: &Output) {
        if !self.is_reported_blocked.replace(true) {
            output.push_output(GroupOutput::Blocked(self.request.caller, self.id));
        }
    }

    pub fn wake(&self, part: usize, action: Action) {
        let mut actions = self.actions.borrow_mut();
        let pending = actions.entry(part).or_insert(action);
        *pending = action.max(*pending);
        self.is_idle
            .update(|is_idle| is_idle && action == Action::Probe);
        self.was_woken.set(true);
        self.waker.wake();
    }
}

/// Each key of a wait, with the index of its part.
fn keys_of(db: u8, parts: &[WaitPart]) -> impl Iterator<Item = (Key, usize)> {
    let parts = parts.iter().enumerate();
    parts.flat_map(move |(index, part)| part.keys.iter().map(move |key| ((db, key.clone()), index)))
}

impl WaitQueues {
    pub fn is_empty(&self) -> bool {
        self.waiters.borrow().is_empty()
    }

    pub fn contains(&self, id: WaiterId) -> bool {
        self.waiters.borrow().contains_key(&id)
    }

    pub fn add(&self, waiter: &Rc<Waiter>, parts: &[WaitPart]) {
        self.waiters.borrow_mut().insert(waiter.id, waiter.clone());
        let mut by_key = self.queues.borrow_mut();
        for (key, part) in keys_of(waiter.db, parts) {
            let (queues, member) = (by_key.entry(key).or_default(), (waiter.id, part));
            match queues.iter_mut().find(|queue| queue.kind == waiter.queue) {
                Some(queue) => drop(queue.members.insert(member)),
                None => queues.push(Queue {
                    kind: waiter.queue.clone(),
                    members: [member].into(),
                }),
            }
        }
    }

    pub fn remove(&self, waiter: &Waiter, parts: &[WaitPart]) {
        let mut by_key = self.queues.borrow_mut();
        for (key, part) in keys_of(waiter.db, parts) {
            let Some(queues) = by_key.get_mut(&key) else {
                continue;
            };
            queues.retain_mut(|queue| {
                if queue.members.remove(&(waiter.id, part))
                    && queue.kind.is_consuming
                    && waiter.was_woken.get()
                    && let Some((next, part)) =
                        queue.members.iter().find(|(id, _)| *id != waiter.id)
                {
                    self.waiters.borrow()[next].wake(*part, Action::Probe);
                }
                !queue.members.is_empty()
            });
            if queues.is_empty() {
                by_key.remove(&key);
            }
        }
        self.waiters.borrow_mut().remove(&waiter.id);
    }

    /// Wakes as many idle waiters as `elements` can serve. If elements are left, the busy ones check the key afterwards.
    fn wake(&self, queue: &Queue, mut elements: u16, action: Action) {
        let waiters = self.waiters.borrow();
        let members = queue.members.iter().map(|(id, part)| (&waiters[id], *part));
        if queue.kind.is_consuming {
            for (waiter, part) in members
                .clone()
                .filter(|(waiter, _)| waiter.is_idle.get())
                .take(elements.into())
            {
                waiter.wake(part, action);
                elements -= 1;
            }
        }
        if elements > 0 {
            members.for_each(|(waiter, part)| waiter.wake(part, Action::Probe));
        }
    }

    /// Checks all keys again, because events may be missing.
    pub fn probe_all(&self) {
        for queue in self.queues.borrow().values().flatten() {
            self.wake(queue, 1, Action::Probe);
        }
    }

    pub fn on_events(&self, events: &[u8]) {
        let (queues, mut key) = (self.queues.borrow(), Key::default());
        let (mut ready_keys, mut is_flushed) = (BTreeMap::<&Key, ReadyKey>::new(), false);
        let decoded = KeyEvent::for_each(events, |event| {
            let ([name], Some(mut ready)) = (event.strings, ReadyKey::from_bits(event.detail))
            else {
                return is_flushed = true;
            };
            key.0 = event.db;
            (*name).clone_into(&mut key.1);
            if let Some((key, _)) = queues.get_key_value(&key) {
                // The last length of a list replaces earlier ones, but each change of a stream may be a new entry.
                if let Some(earlier) = ready_keys.get(key)
                    && [earlier.family, ready.family] == [Group::Stream; 2]
                {
                    ready.elements = earlier.elements.saturating_add(1);
                }
                ready_keys.insert(key, ready);
            }
        });
        for (key, ready) in ready_keys {
            for queue in &queues[key] {
                match queue.kind.family {
                    // The stream may be gone, which must not make `XREAD` fail.
                    Group::Stream => self.wake(queue, ready.elements, Action::Probe),
                    family if family == ready.family => {
                        self.wake(queue, ready.elements, Action::Attempt)
                    }
                    _ => {}
                }
            }
        }
        if is_flushed || decoded.is_none() {
            self.probe_all();
        }
    }
}
