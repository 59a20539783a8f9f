//! Who waits for which key, in the order of coming.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use crate::clock;
use crate::command::{Group, Waits};
use crate::resp::Error;
use crate::shard::delivery::WaiterId;
use crate::value::ValueRef;

use super::{Key, Place};

/// The lines of a shard's keys. None is empty.
#[derive(Default)]
pub struct Lines {
    by_key: HashMap<Key, Vec<Line>>,
    /// How many of them are of consumer groups.
    of_groups: usize,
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
struct Line {
    family: Group,
    /// What tells it from others of the family, see [`Waits::line`].
    name: Arc<[u8]>,
    waits: &'static Waits,
    waiting: BTreeMap<WaiterId, usize>,
    called: BTreeMap<WaiterId, usize>,
    claimants: BTreeMap<WaiterId, Claimant>,
}

impl Line {
    /// Wakes the claimants that are not called, where an entry may be idle before their timers end.
    fn wake_claimants(
        &mut self,
        value: Option<ValueRef<'_>>,
        all: &mut Vec<(WaiterId, usize, Wake)>,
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
            if since_ms < claimant.covered_ms && !self.called.contains_key(waiter) {
                claimant.covered_ms = since_ms;
                let wake = match claimant.min_idle_ms.saturating_sub(now_ms - since_ms) {
                    0 => Wake::Now,
                    left_ms => Wake::After(left_ms),
                };
                all.push((*waiter, claimant.home, wake));
            }
        }
    }
}

impl Lines {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    pub fn has_group_readers(&self) -> bool {
        self.of_groups > 0
    }

    /// How many keys are waited for.
    pub fn len(&self) -> usize {
        self.by_key.len()
    }

    /// Keys that are waited for, of one database or of all.
    pub fn keys(&self, db: Option<u8>) -> Vec<Key> {
        let keys = self.by_key.keys();
        let meant = keys.filter(|key| db.is_none_or(|db| db == key.0));
        meant.cloned().collect()
    }

    /// Gives a waiter its place, the same one where it was called in vain.
    pub fn stand(&mut self, key: &Key, place: &Place, waits: &'static Waits) {
        let (family, waiter) = (place.spec.group, place.waiter);
        let lines = self.by_key.entry(key.clone()).or_default();
        let is_theirs = |line: &Line| line.family == family && line.name == place.line;
        let found = lines.iter().position(is_theirs);
        let at = found.unwrap_or_else(|| {
            self.of_groups += usize::from(waits.group_reader.is_some());
            lines.push(Line {
                family,
                name: place.line.clone(),
                waits,
                waiting: BTreeMap::new(),
                called: BTreeMap::new(),
                claimants: BTreeMap::new(),
            });
            lines.len() - 1
        });
        lines[at].called.remove(&waiter);
        lines[at].waiting.insert(waiter, place.home);
        if let Some(min_idle_ms) = place.min_idle_ms {
            let claimant = Claimant {
                home: place.home,
                min_idle_ms,
                covered_ms: u64::MAX,
            };
            lines[at].claimants.insert(waiter, claimant);
        }
    }

    /// Takes a waiter out. Answers whether it was called, so that the next may have to be.
    pub fn leave(&mut self, key: &Key, waiter: WaiterId) -> bool {
        let Some(lines) = self.by_key.get_mut(key) else {
            return false;
        };
        let mut was_called = false;
        lines.retain_mut(|line| {
            was_called |= line.called.remove(&waiter).is_some();
            line.waiting.remove(&waiter);
            line.claimants.remove(&waiter);
            let is_empty = line.waiting.is_empty() && line.called.is_empty();
            self.of_groups -= usize::from(is_empty && line.waits.group_reader.is_some());
            !is_empty
        });
        if lines.is_empty() {
            self.by_key.remove(key);
        }
        was_called
    }

    /// Whom to call now that the key has this value, or none, with their homes.
    ///
    /// Those who are called at once have one home, which proposes them in their order. The next ones
    /// are called when these leave.
    pub fn call(&mut self, key: &Key, value: Option<ValueRef<'_>>) -> Vec<(WaiterId, usize, Wake)> {
        let mut all = Vec::new();
        for line in self.by_key.get_mut(key).into_iter().flatten() {
            let served = (line.waits.serves)(value, &line.name);
            let reader = line.waits.group_reader.as_ref();
            let error = reader.and_then(|reader| (reader.error)(value, &key.1, &line.name));
            let wake = error.map_or(Wake::Now, Wake::Fail);
            while line.called.len() < served
                && let Some(next) = line.waiting.first_entry()
                && (served == usize::MAX
                    || line
                        .called
                        .values()
                        .next()
                        .is_none_or(|home| home == next.get()))
            {
                let called = next.remove_entry();
                line.called.insert(called.0, called.1);
                all.push((called.0, called.1, wake.clone()));
            }
            line.wake_claimants(value, &mut all);
        }
        all
    }
}
