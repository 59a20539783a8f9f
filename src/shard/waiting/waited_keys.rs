//! The keys that a node's clients are blocked on, for all its cores. A connection's core looks them up to keep a pipeline
//! from removing what it has just pushed for a waiter (`node/request/write/wakeups.rs`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::base::clock;
use crate::base::limits::WAITED_KEY_BUCKETS;
use crate::base::sync::Mutex;
use crate::shard::delivery::WaiterId;

use super::Key;

#[derive(Clone)]
pub struct WaitedKeys(Arc<Table>);

struct Table {
    waiter_count: AtomicUsize,
    buckets: Box<[Bucket]>,
}

#[derive(Default)]
struct Bucket {
    /// The length of `blocked_ms`.
    len: AtomicUsize,
    /// When each waiter blocked, on the monotonic clock, by the hash of its key. Ids are in arrival order.
    blocked_ms: Mutex<BTreeMap<(u64, WaiterId), u64>>,
}

impl Default for WaitedKeys {
    fn default() -> Self {
        WaitedKeys(Arc::new(Table {
            waiter_count: AtomicUsize::new(0),
            buckets: (0..WAITED_KEY_BUCKETS).map(|_| Bucket::default()).collect(),
        }))
    }
}

impl WaitedKeys {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.waiter_count.load(Ordering::Acquire) == 0
    }

    /// Whether a client has been blocked on `key` since `by_ms` or earlier.
    pub fn has_waiter(&self, db: u8, key: &[u8], by_ms: u64) -> bool {
        let (hash, bucket) = self.bucket(db, key);
        bucket.len.load(Ordering::Acquire) > 0 && {
            let waiters = bucket.blocked_ms.lock();
            let oldest = waiters.range((hash, (0, 0))..).next();
            oldest.is_some_and(|((found, _), blocked_ms)| *found == hash && *blocked_ms <= by_ms)
        }
    }

    pub(super) fn add(&self, id: WaiterId, keys: &[Key]) {
        let now_ms = clock::monotonic_ms();
        self.update(keys, |waiters, hash| waiters.insert((hash, id), now_ms));
        self.0.waiter_count.fetch_add(1, Ordering::Release);
    }

    pub(super) fn remove(&self, id: WaiterId, keys: &[Key]) {
        self.update(keys, |waiters, hash| waiters.remove(&(hash, id)));
        self.0.waiter_count.fetch_sub(1, Ordering::Release);
    }

    fn update(
        &self,
        keys: &[Key],
        change: impl Fn(&mut BTreeMap<(u64, WaiterId), u64>, u64) -> Option<u64>,
    ) {
        for (db, key) in keys {
            let (hash, bucket) = self.bucket(*db, key);
            let mut waiters = bucket.blocked_ms.lock();
            change(&mut waiters, hash);
            bucket.len.store(waiters.len(), Ordering::Release);
            if waiters.is_empty() {
                // An emptied map keeps its root node.
                *waiters = BTreeMap::new();
            }
        }
    }

    fn bucket(&self, db: u8, key: &[u8]) -> (u64, &Bucket) {
        let hash = xxh3_64_with_seed(key, db.into());
        (hash, &self.0.buckets[hash as usize % WAITED_KEY_BUCKETS])
    }
}
