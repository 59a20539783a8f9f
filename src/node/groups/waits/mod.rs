//! *Remote waits*: blocking commands whose keys lie in another group or in several slots, under
//! `keyspace-scope cluster`.
//!
//! The client's node holds the whole wait, in a task on its Raft core (`task.rs`). The task sends the command's parts
//! (`command/wait_parts.rs`) through the forwarder as *attempts*, which never block, and sleeps in between until an event
//! stream reports one of its keys. So no group keeps state for a client, and a failover or a move needs no handling here.
//!
//! Invariants
//! - A waiter is in its keys' queues before its first attempt, and probes again after a gap, so it misses no push.
//! - A pop has at most one attempt in flight, and none starts once its client is known to have left. The client's core
//!   returns the elements of one that was already in flight (`core/pop_tracker/`).
//! - A waiter that leaves after it was woken wakes the next one.

mod task;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use futures::task::AtomicWaker;

use crate::command::wait_parts::{ReadyKey, WaitPart};
use crate::command::{Group, check_permission, decode_queued_command};
use crate::data::acl::User;
use crate::shard::{RemoteWait, UnblockReason, WaiterId};

use super::events::{EventKind, KeyEvent};
use crate::node::groups::GroupOutput;
use crate::node::groups::calls::Forwarding;
use crate::node::groups::events::EventListener;
use crate::node::groups::events::Output;
use crate::node::groups::local_node::LocalNode;

/// A database and a key.
type Key = (u8, Vec<u8>);

/// The waiters, and their order on each key.
#[derive(Default)]
pub struct WaitQueues {
    waiters: RefCell<BTreeMap<WaiterId, Rc<Waiter>>>,
    queues: RefCell<BTreeMap<Key, Vec<Queue>>>,
}

/// Tells apart the waiters on one key that do not compete for the same data.
#[derive(Clone, PartialEq, Eq)]
struct QueueKind {
    family: Group,
    /// See [`BlockingSpec::queue_name`](crate::command::BlockingSpec::queue_name).
    name: Vec<u8>,
    /// What one waiter gets is gone for the others.
    is_consuming: bool,
}

struct Queue {
    kind: QueueKind,
    /// The waiters in arrival order, each with the index of its part.
    members: BTreeSet<(WaiterId, usize)>,
}

/// What a woken waiter does with a part.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Action {
    Probe,
    Attempt,
}

/// The state of a wait that others than its task can reach.
struct Waiter {
    id: WaiterId,
    request: RemoteWait,
    db: u8,
    queue: QueueKind,
    /// By the index of the part.
    actions: RefCell<BTreeMap<usize, Action>>,
    /// The task sleeps, and nobody has asked it for an attempt since.
    is_idle: Cell<bool>,
    was_woken: Cell<bool>,
    /// The client's core has the waiter's id, and so can end the wait.
    is_reported_blocked: Cell<bool>,
    unblock_reason: RefCell<Option<UnblockReason>>,
    waker: AtomicWaker,
}

impl Waiter {
    fn report_blocked(&self, output: &Output) {
        if !self.is_reported_blocked.replace(true) {
            output.push_output(GroupOutput::Blocked(self.request.caller, self.id));
        }
    }

    fn wake(&self, part: usize, action: Action) {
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

    fn contains(&self, id: WaiterId) -> bool {
        self.waiters.borrow().contains_key(&id)
    }

    fn add(&self, waiter: &Rc<Waiter>, parts: &[WaitPart]) {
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

    fn remove(&self, waiter: &Waiter, parts: &[WaitPart]) {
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

/// Starts and ends remote waits.
pub struct RemoteWaits {
    node: Rc<LocalNode>,
    forwarding: Rc<Forwarding>,
    output: Rc<Output>,
    listener: Rc<EventListener>,
    wait_queues: Rc<WaitQueues>,
    count: Cell<u64>,
    /// `CLIENT PAUSE` holds attempts back.
    is_paused: Cell<bool>,
}

impl RemoteWaits {
    pub fn new(
        node: &Rc<LocalNode>,
        forwarding: &Rc<Forwarding>,
        output: &Rc<Output>,
        listener: &Rc<EventListener>,
        wait_queues: &Rc<WaitQueues>,
    ) -> Rc<RemoteWaits> {
        Rc::new(RemoteWaits {
            node: node.clone(),
            forwarding: forwarding.clone(),
            output: output.clone(),
            listener: listener.clone(),
            wait_queues: wait_queues.clone(),
            count: Cell::new(0),
            is_paused: Cell::new(false),
        })
    }

    /// Keeps the event streams open that wake the waiters. Called about ten times a second.
    pub fn tick(&self) {
        if !self.wait_queues.is_empty() {
            self.listener.listen(EventKind::ReadyKey);
        }
    }

    /// Ends a wait at once or, if an attempt is in flight, when that finds nothing.
    pub fn end_remote_wait(&self, id: WaiterId, reason: UnblockReason) {
        let discarded = match self.wait_queues.waiters.borrow().get(&id) {
            Some(waiter)
                if reason == UnblockReason::Disconnected
                    || waiter.unblock_reason.borrow().is_none() =>
            {
                waiter.waker.wake();
                waiter.unblock_reason.replace(Some(reason))
            }
            _ => Some(reason),
        };
        self.report_unblock_result(discarded.as_ref(), false);
    }

    fn report_unblock_result(&self, reason: Option<&UnblockReason>, was_unblocked: bool) {
        if let Some(UnblockReason::Unblocked(_, requester)) = reason {
            self.output
                .push_output(GroupOutput::UnblockResult(*requester, was_unblocked));
        }
    }

    /// Ends a wait that the changed rules of its `user` deny.
    pub fn recheck_remote_wait(&self, id: WaiterId, user: &User) {
        let mut spans = Vec::new();
        if let Some(waiter) = self.wait_queues.waiters.borrow().get(&id)
            && let Some((spec, _, args)) =
                decode_queued_command(&waiter.request.command, &mut spans)
            && let Err(denied) = check_permission(user, spec, args)
        {
            self.end_remote_wait(id, UnblockReason::Failed(denied.error(user, spec).into()));
        }
    }

    #[inline]
    pub fn set_clients_paused(&self, is_paused: bool) {
        self.is_paused.set(is_paused);
    }

    /// The number of keys with remote waits, and of the waits that have a timeout. O(waits).
    pub fn remote_wait_counts(&self) -> (usize, usize) {
        let waiters = self.wait_queues.waiters.borrow();
        let timed = waiters
            .values()
            .filter(|waiter| waiter.request.deadline_ms.is_some());
        (self.wait_queues.queues.borrow().len(), timed.count())
    }
}
