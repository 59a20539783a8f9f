//! Decides which shards get a delivery, and makes direct reads wait for multi-shard commands that each shard runs
//! separately, in *pieces*.
//!
//! The shards run their pieces of a command at different times and lock nothing. A read that bypasses the log could
//! therefore see one half of an `MSET`, or contradict the order that an `MGET` has seen. So before any shard gets such
//! a delivery, every shard's *fence* moves to the last delivery with work for it, and a direct read waits until its
//! shard has passed the fence. The whole log up to that delivery thus takes effect at one instant.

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

/// Routes deliveries to shards. Runs on the Raft core.
pub struct Router {
    shards: usize,
    fences: Fences,
    /// For each shard, the id of the last delivery with work for it.
    last_delivery: Vec<u64>,
    /// Shards whose fence is older than their `last_delivery`.
    unfenced: ShardSet,
}

impl Router {
    pub fn new(shards: usize, fences: Fences) -> Router {
        Router {
            shards,
            fences,
            last_delivery: vec![0; shards],
            unfenced: ShardSet::default(),
        }
    }

    /// Returns the shards that need `delivery`: those with work in it, and those on a core that submitted a part of
    /// it. Must be called before any shard gets it.
    pub fn publish(&mut self, delivery: &Delivery, routing: PlanOptions) -> ShardSet {
        let all = ShardSet::all(self.shards);
        if self.shards == 1 {
            return all;
        }
        let is_for_all = delivery.capture.is_some()
            || delivery.digest.is_some()
            || delivery.replacement.is_some();
        let mut involved = if is_for_all { all } else { ShardSet::default() };
        let (mut origins, mut has_pieces) = (ShardSet::default(), false);
        for part in &delivery.parts {
            let plan = part.plan(&delivery.payload, routing);
            involved.extend(plan.involved_shards);
            has_pieces |= !plan.piece_shards.is_empty();
            if part.local.is_some() {
                origins.insert(plan.collector);
            }
        }
        for shard in involved.iter() {
            self.last_delivery[shard] = delivery.id;
        }
        self.unfenced.extend(involved);
        if has_pieces {
            for shard in std::mem::take(&mut self.unfenced).iter() {
                self.fences.0[shard].store(self.last_delivery[shard], Ordering::SeqCst);
            }
        }
        involved.extend(origins);
        involved
    }
}
