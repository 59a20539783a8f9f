//! Per-key queues of blocked clients (*waiters*), in arrival order.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use crate::base::clock;
use crate::base::shrink::ShrinkIfSparse;
use crate::command::{BlockingSpec, Group};
use crate::data::value::ValueRef;
use crate::net::resp::Error;
use crate::shard::delivery::WaiterId;

use super::{Key, WaitQueueEntry};

/// The wait queues of a shard's keys. Empty queues are removed.
#[derive(Default)]
pub struct WaitQueues {
    by_key: HashMap<Key, Vec<WaitQueue>>,
    /// The number of queues whose waiters read from a stream consumer group (`XREADGROUP`).
    consumer_group_queue_count: usize,
}

/// When a woken waiter's blocking command is run again (*retried*), and what happens if it finds no data.
#[derive(Debug, Clone)]
pub enum WakeAction {
    Now,
    /// Retry now. If the retry finds nothing, the wait ends with this error.
    Fail(Error),
    /// Retry within this many milliseconds.
    After(u64),
}

/// A blocked `XREADGROUP` that also claims pending entries once they have been idle for `min_idle_ms`.
struct ClaimingWaiter {
    /// The shard that manages the waiter.
    home: usize,
    min_idle_ms: u64,
    /// A Unix time. The waiter's retry timer already fires early enough to claim any pending entry that was delivered
    /// to a consumer at or after this time. `u64::MAX` if this queue has not set the timer.
    timer_covers_since_ms: u64,
}

/// The clients blocked on one key by commands of one family, such as list commands. Each is stored with its *home*
/// shard, which manages its wait.
struct WaitQueue {
    family: Group,
    /// Distinguishes queues of the same family; see [`BlockingSpec::queue_name`].
    name: Arc<[u8]>,
    blocking_spec: &'static BlockingSpec,
    /// The waiters that have not been woken, each with its home shard.
    waiting: BTreeMap<WaiterId, usize>,
    /// The waiters whose retry is outstanding, each with its home shard.
    woken: BTreeMap<WaiterId, usize>,
    claiming_waiters: BTreeMap<WaiterId, ClaimingWaiter>,
}

impl WaitQueue {
    /// Wakes the waiters that claim idle entries, or moves their retry timers earlier, if a pending entry may become
    /// claimable before those timers fire.
    fn wake_claiming_waiters(
        &mut self,
        value: Option<ValueRef<'_>>,
        wakeups: &mut Vec<(WaiterId, usize, WakeAction)>,
    ) {
        let reader = self.blocking_spec.consumer_group_wakeups.as_ref();
        let Some(reader) = reader.filter(|_| !self.claiming_waiters.is_empty()) else {
            return;
        };
        // Assume that an entry became pending no later than now: a new entry may be about to be delivered to a consumer
        // and become pending, and that triggers no wakeup.
        let now_ms = clock::now_ms();
        let since_ms =
            (reader.pending_since_ms)(value, &self.name).map_or(now_ms, |ms| ms.min(now_ms));
        for (waiter, claimant) in &mut self.claiming_waiters {
            if since_ms < claimant.timer_covers_since_ms && !self.woken.contains_key(waiter) {
                claimant.timer_covers_since_ms = since_ms;
                let wake = match claimant.min_idle_ms.saturating_sub(now_ms - since_ms) {
                    0 => WakeAction::Now,
                    delay_ms => WakeAction::After(delay_ms),
                };
                wakeups.push((*waiter, claimant.home, wake));
            }
        }
    }
}

impl WaitQueues {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    pub fn has_group_readers(&self) -> bool {
        self.consumer_group_queue_count > 0
    }

    /// The number of keys with a consumer group's reader. O(keys).
    pub fn group_reader_key_count(&self) -> usize {
        let is_group = |queue: &WaitQueue| queue.blocking_spec.consumer_group_wakeups.is_some();
        self.by_key
            .values()
            .filter(|queues| queues.iter().any(is_group))
            .count()
    }

    /// The number of keys with waiters.
    pub fn len(&self) -> usize {
        self.by_key.len()
    }

    /// The keys with waiters, in one database or in all.
    pub fn keys(&self, db: Option<u8>) -> Vec<Key> {
        let keys = self.by_key.keys();
        let selected = keys.filter(|key| db.is_none_or(|db| db == key.0));
        selected.cloned().collect()
    }

    /// Queues a waiter. After a retry that found nothing, it gets its old place in the queue back.
    pub fn enqueue(
        &mut self,
        key: &Key,
        queue_entry: &WaitQueueEntry,
        blocking_spec: &'static BlockingSpec,
    ) {
        let (family, waiter) = (queue_entry.spec.group, queue_entry.waiter);
        let queues = self.by_key.entry(key.clone()).or_default();
        let is_match =
            |queue: &WaitQueue| queue.family == family && queue.name == queue_entry.queue_name;
        let found = queues.iter().position(is_match);
        let index = found.unwrap_or_else(|| {
            self.consumer_group_queue_count +=
                usize::from(blocking_spec.consumer_group_wakeups.is_some());
            queues.push(WaitQueue {
                family,
                name: queue_entry.queue_name.clone(),
                blocking_spec,
                waiting: BTreeMap::new(),
                woken: BTreeMap::new(),
                claiming_waiters: BTreeMap::new(),
            });
            queues.len() - 1
        });
        queues[index].woken.remove(&waiter);
        queues[index].waiting.insert(waiter, queue_entry.home);
        if let Some(min_idle_ms) = queue_entry.min_idle_ms {
            let claimant = ClaimingWaiter {
                home: queue_entry.home,
                min_idle_ms,
                timer_covers_since_ms: u64::MAX,
            };
            queues[index].claiming_waiters.insert(waiter, claimant);
        }
    }

    /// Removes a waiter. Returns whether it had been woken, in which case the next waiter in the queue may need waking.
    pub fn dequeue(&mut self, key: &Key, waiter: WaiterId) -> bool {
        let Some(queues) = self.by_key.get_mut(key) else {
            return false;
        };
        let mut was_woken = false;
        queues.retain_mut(|queue| {
            was_woken |= queue.woken.remove(&waiter).is_some();
            queue.waiting.remove(&waiter);
            queue.claiming_waiters.remove(&waiter);
            let is_empty = queue.waiting.is_empty() && queue.woken.is_empty();
            self.consumer_group_queue_count -=
                usize::from(is_empty && queue.blocking_spec.consumer_group_wakeups.is_some());
            !is_empty
        });
        if queues.is_empty() {
            self.by_key.remove(key);
            self.by_key.shrink_if_sparse();
        }
        was_woken
    }

    /// Selects the waiters to wake for the key's current `value`, and returns them with their home shards.
    ///
    /// Waiters that are woken together share a home shard, which proposes their retries in order. Further waiters are
    /// woken when these leave the queue.
    pub fn wake(
        &mut self,
        key: &Key,
        value: Option<ValueRef<'_>>,
    ) -> Vec<(WaiterId, usize, WakeAction)> {
        let mut wakeups = Vec::new();
        for queue in self.by_key.get_mut(key).into_iter().flatten() {
            let served = (queue.blocking_spec.max_waiters_to_unblock)(value, &queue.name);
            let reader = queue.blocking_spec.consumer_group_wakeups.as_ref();
            let error = reader.and_then(|reader| (reader.error)(value, &key.1, &queue.name));
            let wake = error.map_or(WakeAction::Now, WakeAction::Fail);
            while queue.woken.len() < served
                && let Some(next) = queue.waiting.first_entry()
                && (served == usize::MAX
                    || queue
                        .woken
                        .values()
                        .next()
                        .is_none_or(|home| home == next.get()))
            {
                let woken = next.remove_entry();
                queue.woken.insert(woken.0, woken.1);
                wakeups.push((woken.0, woken.1, wake.clone()));
            }
            queue.wake_claiming_waiters(value, &mut wakeups);
        }
        wakeups
    }
}
