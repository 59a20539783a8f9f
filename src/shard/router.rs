//! Decides which shards get a delivery (a committed entry, or ordered reads), and keeps the log's order visible to
//! *direct reads*, which bypass the log.
//!
//! Each shard runs its commands at its own pace, and locks nothing. A direct read could therefore see a write on a fast
//! shard and then miss an earlier one on a slow shard, or see a partly applied `MSET`. So before a shard gets a
//! delivery, every other shard's *fence* is set to the id of the last delivery that has work for it. A direct read waits
//! until its shard has finished that delivery. Whoever has seen a write thus sees the whole log before it.
//!
//! The router also checks a plan's assumption that its scripts are confined, against the catalog at the batch's log
//! position (`catalog_tracker.rs`).

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crossbeam::utils::CachePadded;

use crate::base::limits::{QUIET_DELIVERIES_MAX, QUIET_DELIVERY_BYTES_MAX};
use crate::base::slot::ShardSet;
use crate::command::{ConfinementCache, ScriptUse};

use super::catalog_tracker::{AppliedCatalog, CatalogTracker};
use super::delivery::{DeliveredBatch, Delivery};
use super::parking::Parking;
use super::plan::{Plan, PlanOptions};
use super::worker::Shard;

/// The ids of the deliveries that direct reads wait for.
#[derive(Clone)]
pub(super) struct Fences {
    /// For each shard, the delivery that it must finish before it serves a direct read.
    shards: Arc<[CachePadded<AtomicU64>]>,
    /// The last delivery that may change the slots, locks or users by which a core admits a read.
    catalog: Arc<CachePadded<AtomicU64>>,
    /// The log index of the last entry that was routed. It is set after the fences, and before any shard gets the entry.
    routed_index: Arc<CachePadded<AtomicU64>>,
}

impl Fences {
    pub fn new(shards: usize) -> Fences {
        Fences {
            shards: (0..shards).map(|_| CachePadded::default()).collect(),
            catalog: Arc::default(),
            routed_index: Arc::default(),
        }
    }

    #[inline]
    pub(super) fn routed_index(&self) -> u64 {
        self.routed_index.load(Ordering::SeqCst)
    }

    #[inline]
    pub(super) fn get(&self, shard: usize) -> u64 {
        self.shards[shard].load(Ordering::SeqCst)
    }

    /// `None` for a node's only shard, whose deliveries raise no fence.
    #[inline]
    pub(super) fn catalog(&self) -> Option<u64> {
        (self.shards.len() > 1).then(|| self.catalog.load(Ordering::SeqCst))
    }
}

/// What a node's router shares with its shards.
#[derive(Clone)]
pub struct RouterLinks {
    fences: Fences,
    applied_catalog: AppliedCatalog,
    parking: Parking,
}

impl RouterLinks {
    pub fn new(shards: usize) -> RouterLinks {
        RouterLinks {
            fences: Fences::new(shards),
            applied_catalog: AppliedCatalog::default(),
            parking: Parking::new(shards),
        }
    }
}

/// The shards that must get a delivery.
#[derive(Debug, Clone, Copy, Default)]
pub struct Recipients {
    pub with_work: ShardSet,
    /// The delivery needs only their keyspaces (`parking.rs`). See [`Router::shards_to_wake`].
    pub quiet: ShardSet,
}

impl Recipients {
    pub fn all(mut self) -> ShardSet {
        self.with_work.extend(self.quiet);
        self.with_work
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
    catalog: CatalogTracker,
    parking: Parking,
    /// The number and size of the quiet deliveries since all shards were last woken for one.
    quiet_backlog: (usize, usize),
    /// Also used for the plans of this core's own batches.
    pub confinement: ConfinementCache,
}

impl Router {
    pub fn new(shards: usize, links: RouterLinks) -> Router {
        Router {
            shards,
            fences: links.fences,
            last_delivery: vec![0; shards],
            shards_with_stale_fence: ShardSet::default(),
            catalog: CatalogTracker::new(links.applied_catalog),
            parking: links.parking,
            quiet_backlog: (0, 0),
            confinement: ConfinementCache::default(),
        }
    }

    /// Gives `shard` the state that it shares with the node's router.
    pub fn connect(&self, shard: &mut Shard) {
        shard.fences = self.fences.clone();
        shard.parking = Some(self.parking.clone());
        let is_reporter = shard.id == 0 && self.shards > 1;
        shard.applied_catalog = is_reporter.then(|| self.catalog.applied.clone());
    }

    /// Returns the shards that need `delivery`: those with work in it, and those on a core that submitted one of its
    /// batches. Must be called before any shard gets it.
    pub fn publish(&mut self, delivery: &Delivery, routing: PlanOptions) -> Recipients {
        let all = ShardSet::all(self.shards);
        let mut recipients = Recipients::default();
        if self.shards == 1 {
            recipients.with_work = all;
            return recipients;
        }
        let mut is_for_all = delivery.snapshot_sink.is_some()
            || delivery.digest.is_some()
            || delivery.snapshot_to_install.is_some();
        if delivery.snapshot_to_install.is_some() {
            self.on_catalog_change(delivery.id);
            self.last_delivery.fill(delivery.id);
            self.shards_with_stale_fence = all;
        }
        let (mut involved, mut origins) = (ShardSet::default(), ShardSet::default());
        let (mut needs_fences, mut needs_all_keyspaces) = (false, false);
        for batch in &delivery.batches {
            let plan = self.plan(delivery, batch, routing);
            involved.extend(plan.shards_with_worklist);
            involved.extend(plan.script_homes);
            is_for_all |= plan.has_work_for_all;
            needs_all_keyspaces |= !plan.common_items.is_empty();
            needs_fences |= plan.write_count > 0 || !plan.subrequest_shards.is_empty();
            if batch.local.is_some() {
                origins.insert(plan.collector);
            }
        }
        if needs_fences {
            let is_any_key_reachable = is_for_all || needs_all_keyspaces;
            self.raise_fences(
                delivery.id,
                if is_any_key_reachable { all } else { involved },
            );
        }
        if !delivery.payload.is_empty() || delivery.snapshot_to_install.is_some() {
            (self.fences.routed_index).store(delivery.index, Ordering::SeqCst);
        }
        involved.extend(origins);
        if is_for_all || needs_all_keyspaces && !self.may_be_quiet(delivery) {
            involved = all;
        } else if needs_all_keyspaces {
            involved.insert(0);
            recipients.quiet = all.without(involved);
        }
        self.parking.record_work(delivery.id, involved);
        recipients.with_work = involved;
        recipients
    }

    /// Whether shards that only lend their keyspaces may sleep through `delivery`. They must act if it changes the
    /// catalog, and may have to forward commands to another Raft group.
    fn may_be_quiet(&mut self, delivery: &Delivery) -> bool {
        let (count, bytes) = &mut self.quiet_backlog;
        let batches = delivery.batches.iter();
        let origins = batches.filter_map(|batch| batch.local.as_ref());
        *count += 1;
        *bytes += delivery.payload.len() + origins.map(|local| local.reads.len()).sum::<usize>();
        let catalog = self.catalog.current();
        let is_quiet = catalog.is_some_and(|catalog| catalog.served_slots().is_none())
            && *count <= QUIET_DELIVERIES_MAX
            && *bytes <= QUIET_DELIVERY_BYTES_MAX;
        if !is_quiet {
            self.quiet_backlog = (0, 0);
        }
        is_quiet
    }

    /// Those of a delivery's `quiet` recipients that have to lend their keyspaces. Call it after they have all been
    /// sent the delivery.
    pub fn shards_to_wake(&self, quiet: ShardSet) -> ShardSet {
        quiet.without(self.parking.lenders())
    }

    /// Settles the plan of the next batch.
    #[inline]
    fn plan<'d>(
        &mut self,
        delivery: &Delivery,
        batch: &'d DeliveredBatch,
        routing: PlanOptions,
    ) -> &'d Plan {
        let mut is_confined = |script: &ScriptUse| {
            let catalog = self.catalog.current();
            catalog.is_some_and(|catalog| self.confinement.is_confined(catalog, script))
        };
        let plan = match batch.existing_plan() {
            Some(plan)
                if !plan.assumes_confinement || plan.scripts.iter().all(&mut is_confined) =>
            {
                plan
            }
            _ => batch.build_plan(&delivery.payload, routing, &mut is_confined),
        };
        if plan.may_change_catalog {
            self.on_catalog_change(delivery.id);
        } else if !plan.assumes_confinement {
            for script in &plan.scripts {
                self.catalog.add_script(delivery.id, script);
            }
        }
        plan
    }

    /// Records a delivery that all shards get, and that may change the catalog in any way.
    fn on_catalog_change(&mut self, delivery_id: u64) {
        self.catalog.add_change(delivery_id);
        self.fences.catalog.store(delivery_id, Ordering::SeqCst);
    }

    /// Makes every direct read from now on wait for the writes that have been routed to its shard.
    pub fn raise_all_fences(&mut self) {
        for shard in std::mem::take(&mut self.shards_with_stale_fence).iter() {
            self.fences.shards[shard].store(self.last_delivery[shard], Ordering::SeqCst);
        }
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
                false => {
                    self.fences.shards[shard].store(self.last_delivery[shard], Ordering::SeqCst)
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shard_is_fenced_once_another_may_overtake_it() {
        let mut router = Router::new(3, RouterLinks::new(3));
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
        assert_eq!(fences_after(5, &[1]), [4, 3, 4]);
        router.raise_all_fences();
        assert_eq!(router.fences.get(1), 5);
    }
}
