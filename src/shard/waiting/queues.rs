//! Who waits for which key, in the order of coming.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use crate::clock;
use crate::command::{BlockingSpec, Group};
use crate::resp::Error;
use crate::shard::delivery::WaiterId;
use crate::value::ValueRef;

use super::{Key, WaiterPosition};

/// The lines of a shard's keys. None is empty.
#[derive(Default)]
pub struct WaitQueues {
    by_key: HashMap<Key, Vec<WaitQueue>>,
    /// How many of them are of consumer groups.
    group_queues: usize,
}

/// When, and to what end, the command of a waiter runs again.
#[derive(Debug, Clone)]
pub enum Wake {
    Now,
    /// Now, and the wait ends with this error unless the command has another reply.
    Fail(Error),
    /// In so many ms at the latest.
    After(u64),
}

/// A waiter that claims idle entries.
struct Claimant {
    home: usize,
    min_idle_ms: u64,
    /// Its timer covers entries that were delivered from this Unix time on, as far as this line has told it.
    covered_ms: u64,
}

/// Those who wait for one key with commands of one family, each with its home.
struct WaitQueue {
    family: Group,
    /// What tells it from others of the family, see [`BlockingSpec::queue`].
    name: Arc<[u8]>,
    waits: &'static BlockingSpec,
    waiting: BTreeMap<WaiterId, usize>,
    woken: BTreeMap<WaiterId, usize>,
    claimants: BTreeMap<WaiterId, Claimant>,
}

impl WaitQueue {
    /// Wakes the claimants that are not called, where an entry may be idle before their timers end.
    fn wake_claimants(
        &mut self,
        value: Option<ValueRef<'_>>,
        wakeups: &mut Vec<(WaiterId, usize, Wake)>,
    ) {
        let reader = self.waits.group_reader.as_ref();
        let Some(reader) = reader.filter(|_| !self.claimants.is_empty()) else {
            return;
        };
        // A new entry is about to be delivered to somebody, and nobody is woken for that.
        let now_ms = clock::now_ms();
        let since_ms =
            (reader.pending_since_ms)(value, &self.name).map_or(now_ms, |ms| ms.min(now_ms));
        for (waiter, claimant) in &mut self.claimants {
            if since_ms < claimant.covered_ms && !self.woken.contains_key(waiter) {
                claimant.covered_ms = since_ms;
                let wake = match claimant.min_idle_ms.saturating_sub(now_ms - since_ms) {
                    0 => Wake::Now,
                    delay_ms => Wake::After(delay_ms),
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
        self.group_queues > 0
    }

    /// How many keys are waited for.
    pub fn len(&self) -> usize {
        self.by_key.len()
    }

    /// Keys that are waited for, of one database or of all.
    pub fn keys(&self, db: Option<u8>) -> Vec<Key> {
        let keys = self.by_key.keys();
        let selected = keys.filter(|key| db.is_none_or(|db| db == key.0));
        selected.cloned().collect()
    }

    /// Gives a waiter its place, the same one where it was called in vain.
    pub fn enqueue(&mut self, key: &Key, position: &WaiterPosition, waits: &'static BlockingSpec) {
        let (family, waiter) = (position.spec.group, position.waiter);
        let queues = self.by_key.entry(key.clone()).or_default();
        let is_match =
            |queue: &WaitQueue| queue.family == family && queue.name == position.queue_name;
        let found = queues.iter().position(is_match);
        let at = found.unwrap_or_else(|| {
            self.group_queues += usize::from(waits.group_reader.is_some());
            queues.push(WaitQueue {
                family,
                name: position.queue_name.clone(),
                waits,
                waiting: BTreeMap::new(),
                woken: BTreeMap::new(),
                claimants: BTreeMap::new(),
            });
            queues.len() - 1
        });
        queues[at].woken.remove(&waiter);
        queues[at].waiting.insert(waiter, position.home);
        if let Some(min_idle_ms) = position.min_idle_ms {
            let claimant = Claimant {
                home: position.home,
                min_idle_ms,
                covered_ms: u64::MAX,
            };
            queues[at].claimants.insert(waiter, claimant);
        }
    }

    /// Takes a waiter out. Answers whether it was called, so that the next may have to be.
    pub fn dequeue(&mut self, key: &Key, waiter: WaiterId) -> bool {
        let Some(queues) = self.by_key.get_mut(key) else {
            return false;
        };
        let mut was_woken = false;
        queues.retain_mut(|queue| {
            was_woken |= queue.woken.remove(&waiter).is_some();
            queue.waiting.remove(&waiter);
            queue.claimants.remove(&waiter);
            let is_empty = queue.waiting.is_empty() && queue.woken.is_empty();
            self.group_queues -= usize::from(is_empty && queue.waits.group_reader.is_some());
            !is_empty
        });
        if queues.is_empty() {
            self.by_key.remove(key);
        }
        was_woken
    }

    /// Whom to call now that the key has this value, or none, with their homes.
    ///
    /// Those who are called at once have one home, which proposes them in their order. The next ones
    /// are called when these leave.
    pub fn wake(&mut self, key: &Key, value: Option<ValueRef<'_>>) -> Vec<(WaiterId, usize, Wake)> {
        let mut wakeups = Vec::new();
        for queue in self.by_key.get_mut(key).into_iter().flatten() {
            let served = (queue.waits.serves)(value, &queue.name);
            let reader = queue.waits.group_reader.as_ref();
            let error = reader.and_then(|reader| (reader.error)(value, &key.1, &queue.name));
            let wake = error.map_or(Wake::Now, Wake::Fail);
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
            queue.wake_claimants(value, &mut wakeups);
        }
        wakeups
    }
}
