//! Decides which shards get a delivery (a committed entry, or ordered reads), and keeps the log's order visible to
//! *direct reads*, which bypass the log.
//!
//! Each shard runs its commands at its own pace, and locks nothing. A direct read could therefore see a write on a fast
//! shard and then miss an earlier one on a slow shard, or see a partly applied `MSET`. So before a shard gets a
//! delivery, every other shard's *fence* is set to the id of the last delivery that has work for it. A direct read waits
//! until its shard has finished that delivery. Whoever has seen a write thus sees the whole log before it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crossbeam::utils::CachePadded;

use crate::base::slot::ShardSet;

use super::delivery::Delivery;
use super::plan::PlanOptions;

/// For each shard, the id of the delivery that it must finish before it serves a direct read.
#[derive(Clone)]
pub struct Fences(Arc<[CachePadded<AtomicU64>]>);

impl Fences {
    pub fn new(shards: usize) -> Fences {
        Fences((0..shards).map(|_| CachePadded::default()).collect())
    }

    #[inline]
    pub(super) fn get(&self, shard: usize) -> u64 {
        self.0[shard].load(Ordering::SeqCst)
    }
}

/// Routes deliveries to shards. Runs on the core (event-loop thread) that runs Raft.
pub struct Router {
    shards: usize,
    fences: Fences,
    /// For each shard, the id of the last delivery that has work for it, and writes or subrequests.
    last_delivery: Vec<u64>,
    /// Shards whose fence is older than their `last_delivery`.
    shards_with_stale_fence: ShardSet,
}

impl Router {
    pub fn new(shards: usize, fences: Fences) -> Router {
        Router {
            shards,
            fences,
            last_delivery: vec![0; shards],
            shards_with_stale_fence: ShardSet::default(),
        }
    }

    /// Returns the shards that need `delivery`: those with work in it, and those on a core that submitted one of its
    /// batches. Must be called before any shard gets it.
    pub fn publish(&mut self, delivery: &Delivery, routing: PlanOptions) -> ShardSet {
        let all = ShardSet::all(self.shards);
        if self.shards == 1 {
            return all;
        }
        let is_for_all = delivery.snapshot_sink.is_some()
            || delivery.digest.is_some()
            || delivery.snapshot_to_install.is_some();
        let mut involved = if is_for_all { all } else { ShardSet::default() };
        let (mut origins, mut needs_fences) = (ShardSet::default(), false);
        for batch in &delivery.batches {
            let plan = batch.plan(&delivery.payload, routing);
            involved.extend(plan.involved_shards);
            needs_fences |= plan.write_count > 0 || !plan.subrequest_shards.is_empty();
            if batch.local.is_some() {
                origins.insert(plan.collector);
            }
        }
        if needs_fences {
            self.raise_fences(delivery.id, involved);
        }
        involved.extend(origins);
        involved
    }

    fn raise_fences(&mut self, delivery_id: u64, involved: ShardSet) {
        for shard in involved.iter() {
            self.last_delivery[shard] = delivery_id;
        }
        let mut stale = std::mem::take(&mut self.shards_with_stale_fence);
        stale.extend(involved);
        // While only one shard has work, no other can be ahead of it, so its reads need not wait.
        let only_shard = involved.iter().next().filter(|_| involved.len() == 1);
        for shard in stale.iter() {
            match Some(shard) == only_shard {
                true => self.shards_with_stale_fence.insert(shard),
                false => self.fences.0[shard].store(self.last_delivery[shard], Ordering::SeqCst),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shard_is_fenced_once_another_may_overtake_it() {
        let mut router = Router::new(3, Fences::new(3));
        let mut fences_after = |id, shards: &[usize]| {
            let mut involved = ShardSet::default();
            shards.iter().for_each(|shard| involved.insert(*shard));
            router.raise_fences(id, involved);
            [0, 1, 2].map(|shard| router.fences.get(shard))
        };
        assert_eq!(fences_after(1, &[0]), [0, 0, 0]);
        assert_eq!(fences_after(2, &[0]), [0, 0, 0]);
        assert_eq!(fences_after(3, &[1]), [2, 0, 0]);
        assert_eq!(fences_after(4, &[0, 2]), [4, 3, 4]);
    }
}
