//! Queues a node's transactions by the slots that they lock. Otherwise each client of a contended key would poll for its
//! lock through the log. Correctness does not depend on it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::{Shared, join_all};

use crate::base::clock;
use crate::base::limits::LOCK_TIMEOUT_MS;
use crate::rt::net;

/// Completes when a [`Turn`] is dropped.
type TurnEnd = Rc<Shared<oneshot::Receiver<()>>>;

struct SlotQueue {
    last: TurnEnd,
    /// When a turn on the slot last ended, or when the queue formed.
    advanced_ms: u64,
}

#[derive(Default)]
pub struct Turns {
    queues: RefCell<BTreeMap<u16, SlotQueue>>,
}

pub struct Turn<'t> {
    turns: &'t Turns,
    slots: Vec<u16>,
    end: TurnEnd,
    _sender: oneshot::Sender<()>,
}

impl Turns {
    /// Waits for the earlier transactions on `slots`, unless they make no progress: they may need a group that is down.
    pub async fn wait(&self, slots: Vec<u16>) -> Turn<'_> {
        let (sender, end) = oneshot::channel();
        let turn = Turn {
            turns: self,
            slots,
            end: Rc::new(end.shared()),
            _sender: sender,
        };
        let mut earlier = join_all(self.enqueue(&turn).iter().map(|end| Shared::clone(end)));
        let timeout = Duration::from_millis(LOCK_TIMEOUT_MS);
        while net::with_timeout(timeout, &mut earlier).await.is_none() && self.is_advancing(&turn) {
        }
        turn
    }

    /// Returns the turns directly ahead of `turn`.
    fn enqueue(&self, turn: &Turn<'_>) -> Vec<TurnEnd> {
        let (mut queues, advanced_ms) = (self.queues.borrow_mut(), clock::monotonic_ms());
        let append = |slot: &u16| {
            let queue = queues.entry(*slot).or_insert(SlotQueue {
                last: turn.end.clone(),
                advanced_ms,
            });
            Some(std::mem::replace(&mut queue.last, turn.end.clone()))
                .filter(|last| !Rc::ptr_eq(last, &turn.end))
        };
        let mut earlier = Vec::from_iter(turn.slots.iter().filter_map(append));
        earlier.dedup_by(|one, other| Rc::ptr_eq(one, other));
        earlier
    }

    fn is_advancing(&self, turn: &Turn<'_>) -> bool {
        let (queues, now_ms) = (self.queues.borrow(), clock::monotonic_ms());
        turn.slots
            .iter()
            .filter_map(|slot| queues.get(slot))
            .any(|queue| now_ms < queue.advanced_ms + LOCK_TIMEOUT_MS)
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let (mut queues, now_ms) = (self.turns.queues.borrow_mut(), clock::monotonic_ms());
        for slot in &self.slots {
            match queues.get_mut(slot) {
                Some(queue) if Rc::ptr_eq(&queue.last, &self.end) => drop(queues.remove(slot)),
                Some(queue) => queue.advanced_ms = now_ms,
                None => {}
            }
        }
    }
}
