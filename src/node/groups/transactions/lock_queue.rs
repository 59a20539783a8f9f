//! A leader's queue of the requests that wait for locked slots. Their senders poll, and a contended slot is hardly ever
//! free. So the leader remembers what it has declined, and admits no new lock that would overtake it.
//!
//! A split or a move *drains* its slots in the same way. The queue is in memory only: a `__prepare` travels in a call
//! with an id, which only the leader that admitted it can log.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};

use bytes::Bytes;

use crate::base::clock;
use crate::base::limits::{
    FORWARD_BYTES_PER_MS, LOCK_DRAIN_MS, LOCK_WAITER_IDLE_MS, LOCK_WAITERS_MAX,
};
use crate::base::retry::Deadline;
use crate::base::slot::SLOTS;
use crate::base::slot_set::SlotSet;
use crate::command::cross_group::{
    FORGET_ID, LIST_LOCKS_ID, LOCKED_REPLY, PREPARE_ID, StepHead, YIELD_ID, is_eager_prepare,
    key_slots,
};
use crate::command::fan_out::FLUSH_ID;
use crate::command::{decode_queued_command, mutation};
use crate::net::resp::owned::Reply;
use crate::node::groups::local_node::{CONDITION_POLL_INTERVAL, LocalNode, retryable_error};
use crate::node::order::remote::{commands_of_request, rewrite_request};
use crate::raft::MembershipChangeError;
use crate::rt;

const LOCKED_REASON: &str =
    "a transaction that waits for another group has locked some of the slots";

/// Identifies a request across its retries.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct WaiterKey {
    sender: u64,
    is_prepare: bool,
    slots: Vec<u16>,
}

struct Waiter {
    /// Its place in the queue.
    ticket: u64,
    /// When its retry is expected: a large command has a longer backoff, and takes time to arrive.
    due_ms: u64,
}

#[derive(Default)]
struct LockQueue {
    waiters: BTreeMap<WaiterKey, Waiter>,
    last_ticket: u64,
    /// No lock on these slots is admitted.
    drains: Vec<Weak<SlotSet>>,
    /// While this lives, no transaction may take its first lock here.
    barrier: Weak<()>,
    /// The slots of the locks that have timed out. A request for one holds up nobody, or an outage would spread.
    overdue_slots: Option<SlotSet>,
    has_admitted_prepare: bool,
}

impl WaiterKey {
    fn new(sender: u64, command: &[u8]) -> Option<WaiterKey> {
        let mut spans = Vec::new();
        let (spec, _, args) = decode_queued_command(command, &mut spans)?;
        let slots = match spec.id {
            FLUSH_ID => (0..SLOTS as u16).collect(),
            _ => key_slots(spec, args),
        };
        Some(WaiterKey {
            sender,
            is_prepare: spec.id == PREPARE_ID,
            slots,
        })
    }

    fn overlaps(&self, slots: &SlotSet) -> bool {
        self.slots.iter().any(|slot| slots.contains(*slot))
    }
}

impl LockQueue {
    fn tick(&mut self, overdue_slots: Option<SlotSet>, now_ms: u64) {
        self.overdue_slots = overdue_slots;
        self.waiters
            .retain(|_, waiter| now_ms <= waiter.due_ms + LOCK_WAITER_IDLE_MS);
        self.drains.retain(|drain| drain.strong_count() > 0);
    }

    fn is_drained(&self, prepare: &WaiterKey) -> bool {
        let mut drains = self.drains.iter().filter_map(Weak::upgrade);
        drains.any(|drained| prepare.overlaps(&drained))
    }

    fn must_yield(&self, prepare: &WaiterKey) -> bool {
        let ticket = self
            .waiters
            .get(prepare)
            .map_or(u64::MAX, |waiter| waiter.ticket);
        let slots = SlotSet::from_slots(prepare.slots.iter().copied());
        self.is_drained(prepare)
            || self
                .waiters
                .iter()
                .any(|(key, waiter)| waiter.ticket < ticket && key.overlaps(&slots))
    }

    fn record(&mut self, key: WaiterKey, is_declined: bool, due_ms: u64) {
        if !is_declined
            || self
                .overdue_slots
                .as_ref()
                .is_some_and(|overdue| key.overlaps(overdue))
        {
            self.waiters.remove(&key);
        } else if let Some(waiter) = self.waiters.get_mut(&key) {
            waiter.due_ms = due_ms;
        } else if self.waiters.len() < LOCK_WAITERS_MAX {
            self.last_ticket += 1;
            self.waiters.insert(
                key,
                Waiter {
                    ticket: self.last_ticket,
                    due_ms,
                },
            );
        }
    }
}

fn is_prepare(command: &[u8]) -> bool {
    mutation::parse_header(command).is_some_and(|header| header.id == PREPARE_ID)
}

/// Whether `group` is the first participant of a `__prepare`.
fn is_first_prepare(command: &[u8], group: u16) -> bool {
    let head = mutation::first_argument(command).and_then(StepHead::decode);
    head.is_some_and(|head| head.attempt.participants.first() == Some(&group))
}

/// Admits new locks on this group's slots.
pub struct Locks {
    node: Rc<LocalNode>,
    queue: RefCell<LockQueue>,
}

impl Locks {
    pub fn new(node: &Rc<LocalNode>) -> Rc<Locks> {
        Rc::new(Locks {
            node: node.clone(),
            queue: RefCell::default(),
        })
    }

    /// `overdue_slots` are those of the locks that have timed out. Called about ten times a second.
    pub(super) fn tick(&self, overdue_slots: Option<SlotSet>, now_ms: u64) {
        self.queue.borrow_mut().tick(overdue_slots, now_ms);
    }

    /// Replaces each `__prepare` in a call of `sender` that must wait. Returns `None` if the request is malformed, or
    /// has a `__prepare` but no sender.
    pub fn admit_locks(&self, request: Bytes, sender: Option<u64>) -> Option<Bytes> {
        if !commands_of_request(&request)?.any(is_prepare) {
            return Some(request);
        }
        let (sender, mut queue) = (sender?, self.queue.borrow_mut());
        queue.has_admitted_prepare = true;
        let (is_barred, group) = (queue.barrier.strong_count() > 0, self.node.group().id());
        if queue.waiters.is_empty() && queue.drains.is_empty() && !is_barred {
            return Some(request);
        }
        rewrite_request(&request, 0, |command, out| {
            let key = || WaiterKey::new(sender, command);
            match is_prepare(command)
                && match is_barred {
                    // A later participant must not yield to a waiter that is barred.
                    true => {
                        is_first_prepare(command, group)
                            || key().is_some_and(|key| queue.is_drained(&key))
                    }
                    false => key().is_some_and(|key| queue.must_yield(&key)),
                } {
                true => mutation::write_slices(out, YIELD_ID, mutation::NO_SINGLE_SLOT, 0, &[]),
                false => out.extend_from_slice(command),
            }
        })
    }

    /// Queues the commands of a call that were declined for a lock, and dequeues the others.
    pub fn update_lock_queue(&self, request: &[u8], sender: u64, replies: &[Bytes]) {
        let mut queue = self.queue.borrow_mut();
        let has_waiters = queue.waiters.keys().any(|key| key.sender == sender);
        if !has_waiters && !replies.iter().any(|reply| reply == LOCKED_REPLY) {
            return;
        }
        let now_ms = clock::monotonic_ms();
        for (command, reply) in commands_of_request(request)
            .into_iter()
            .flatten()
            .zip(replies)
        {
            // An eager prepare is not sent again.
            if !is_eager_prepare(command)
                && let Some(key) = WaiterKey::new(sender, command)
            {
                queue.record(
                    key,
                    reply == LOCKED_REPLY,
                    now_ms + 2 * command.len() as u64 / FORWARD_BYTES_PER_MS,
                );
            }
        }
    }

    /// Keeps new transactions from starting in this group while the result lives. Those that hold locks elsewhere go on.
    pub fn bar_new_transactions(&self) -> Rc<()> {
        let barrier = Rc::new(());
        self.queue.borrow_mut().barrier = Rc::downgrade(&barrier);
        barrier
    }

    /// Waits until every `__prepare` that was admitted so far is applied.
    ///
    /// # Errors
    /// This node no longer leads.
    pub async fn await_admitted_prepares(&self) -> Result<(), MembershipChangeError> {
        if self.queue.borrow().has_admitted_prepare {
            self.write_barrier_entry().await?;
        }
        Ok(())
    }

    /// This empty write follows every `__prepare` that was admitted before.
    async fn write_barrier_entry(&self) -> Result<(), MembershipChangeError> {
        self.node.run_internal_command(FORGET_ID, &[b""]).await?;
        Ok(())
    }

    /// Waits until none of `slots` is locked. They stay so while the result lives and this node leads in this term, in
    /// which it must already have applied an entry.
    ///
    /// # Errors
    /// A lock does not end in time, or this node no longer leads.
    pub async fn drain_locks(&self, slots: SlotSet) -> Result<Rc<SlotSet>, MembershipChangeError> {
        let (slots, queue) = (Rc::new(slots), &self.queue);
        if queue
            .borrow()
            .overdue_slots
            .as_ref()
            .is_some_and(|overdue| overdue.overlaps(&slots))
        {
            return retryable_error(LOCKED_REASON);
        }
        queue.borrow_mut().drains.push(Rc::downgrade(&slots));
        if !queue.borrow().has_admitted_prepare && self.node.catalog().locked_slots().is_none() {
            return Ok(slots);
        }
        self.write_barrier_entry().await?;
        let deadline = Deadline::in_ms(LOCK_DRAIN_MS);
        let wanted = slots.to_string();
        while self
            .node
            .run_internal_command(LIST_LOCKS_ID, &[wanted.as_bytes()])
            .await?
            != Reply::Bytes(Default::default())
        {
            if deadline.has_passed() {
                return retryable_error(LOCKED_REASON);
            }
            rt::sleep(CONDITION_POLL_INTERVAL).await;
        }
        Ok(slots)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn prepare(sender: u64, slots: &[u16]) -> WaiterKey {
        WaiterKey {
            sender,
            is_prepare: true,
            slots: slots.to_vec(),
        }
    }

    #[test]
    fn a_lock_yields_to_earlier_waiters_until_they_run_or_stop_polling() {
        let mut queue = LockQueue::default();
        queue.record(prepare(1, &[5, 6]), true, 0);
        queue.record(prepare(2, &[6]), true, 0);
        queue.record(prepare(1, &[5, 6]), true, 1);
        let yields = |queue: &LockQueue| {
            [
                prepare(1, &[5, 6]),
                prepare(2, &[6]),
                prepare(3, &[6]),
                prepare(3, &[7]),
            ]
            .map(|key| queue.must_yield(&key))
        };
        assert_eq!(yields(&queue), [false, true, true, false]);
        queue.record(prepare(1, &[5, 6]), false, 2);
        assert_eq!(yields(&queue), [true, false, true, false]);
        queue.tick(None, LOCK_WAITER_IDLE_MS + 1);
        assert_eq!(yields(&queue), [false; 4]);
    }

    #[test]
    fn a_waiter_for_an_overdue_lock_reserves_none_of_its_other_slots() {
        let mut queue = LockQueue::default();
        queue.record(prepare(1, &[5, 6]), true, 0);
        queue.tick(Some(SlotSet::from_slots([5])), 0);
        queue.record(prepare(1, &[5, 6]), true, 1);
        assert!(!queue.must_yield(&prepare(2, &[6])));
    }
}
