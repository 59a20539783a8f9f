//! Decides which shards get a delivery (a committed entry, or ordered reads), and keeps multi-shard commands atomic for
//! *direct reads*, which bypass the log.
//!
//! Each shard runs its subrequest of a multi-shard command at its own pace, and locks nothing. A direct read could
//! therefore see a partly applied `MSET`, or see writes in a different order than an `MGET` did. So before any shard
//! gets a delivery with subrequests, each shard's *fence* is set to the id of the last delivery that has work for it. A
//! direct read waits until its shard has finished that delivery. The whole log up to the multi-shard command thus takes
//! effect at one instant.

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
    /// For each shard, the id of the last delivery with work for it.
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
        let (mut origins, mut has_subrequests) = (ShardSet::default(), false);
        for batch in &delivery.batches {
            let plan = batch.plan(&delivery.payload, routing);
            involved.extend(plan.involved_shards);
            has_subrequests |= !plan.subrequest_shards.is_empty();
            if batch.local.is_some() {
                origins.insert(plan.collector);
            }
        }
        for shard in involved.iter() {
            self.last_delivery[shard] = delivery.id;
        }
        self.shards_with_stale_fence.extend(involved);
        if has_subrequests {
            for shard in std::mem::take(&mut self.shards_with_stale_fence).iter() {
                self.fences.0[shard].store(self.last_delivery[shard], Ordering::SeqCst);
            }
        }
        involved.extend(origins);
        involved
    }
}
