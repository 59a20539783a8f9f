//! `RAFT SPLIT` on the leader: checks the preconditions, chooses the first slot of the new Raft group, and proposes the
//! split entry.
//!
//! Nothing changes before that entry is appended. Once it is appended, the split proceeds without this file's code:
//! `raft/group/split.rs` starts the new group, `decision.rs` commits or aborts the split, and `maintenance.rs` cleans
//! up on whichever node is the leader.
//!
//! The *catalog* is a group's replicated state other than keys. A group's *epoch* is its incarnation number.

mod decision;
mod maintenance;
mod objections;
mod unowned;

pub use maintenance::Maintenance;
pub use unowned::UnownedKeys;

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use futures::future::join_all;

use crate::base::error::Unavailable;
use crate::base::limits::{
    DIGESTS_RETAINED, FORWARD_BACKOFF_MS_MAX, GOSSIP_INTERVAL_MS, PROMOTION_LAG_ENTRIES_MAX,
    SPLIT_WAIT_MS,
};
use crate::base::retry::Deadline;
use crate::base::slot::SlotRange;
use crate::base::slot_set::SlotSet;
use crate::catalog::{Catalog, Feature, SplitAttempt};
use crate::command::move_step::MoveStep;
use crate::command::moves::MOVE_STEP_ID;
use crate::data::keyspace::DigestRequest;
use crate::node::cluster::digests::DigestSample;
use crate::node::cluster::view::address_of;
use crate::node::groups::clients::ClusterClients;
use crate::node::groups::fence::Fence;
use crate::node::groups::gossip::Gossip;
use crate::node::groups::leader_calls::Request;
use crate::node::groups::local_node::{
    LocalNode, check_sole_slot_owner, invalid_request_error, retryable_error,
};
use crate::node::groups::task_lock::TaskLock;
use crate::node::groups::transactions::Locks;
use crate::node::groups::walk::{KeyspaceWalk, slot_sizes};
use crate::raft::{EPOCH_MAX, Member, MembershipChangeError};
use crate::rt;

/// The delay between polls of a learner or of the new group.
const POLL_INTERVAL: Duration = Duration::from_millis(FORWARD_BACKOFF_MS_MAX / 5);

/// Starts splits, and commits or aborts them.
pub struct Splits {
    node: Rc<LocalNode>,
    gossip: Rc<Gossip>,
    fence: Rc<Fence>,
    locks: Rc<Locks>,
    clients: Rc<ClusterClients>,
    split_lock: TaskLock,
    /// While this leader waits for a new group to request its slots: the split, this leader's term, and the monotonic
    /// time at which the wait began.
    split_undecided_since: Cell<Option<((SplitAttempt, u64), u64)>>,
    /// The number of Redis replicas that are attached to this node with `PSYNC`.
    redis_replica_count: Cell<usize>,
}

impl Splits {
    pub fn new(
        node: &Rc<LocalNode>,
        gossip: &Rc<Gossip>,
        fence: &Rc<Fence>,
        locks: &Rc<Locks>,
        clients: &Rc<ClusterClients>,
    ) -> Rc<Splits> {
        Rc::new(Splits {
            node: node.clone(),
            gossip: gossip.clone(),
            fence: fence.clone(),
            locks: locks.clone(),
            clients: clients.clone(),
            split_lock: TaskLock::default(),
            split_undecided_since: Cell::new(None),
            redis_replica_count: Cell::new(0),
        })
    }

    /// Whether this node is executing `RAFT SPLIT`.
    pub fn is_splitting(&self) -> bool {
        self.split_lock.is_locked()
    }

    /// The lock that a split holds from its first check to its decision.
    pub fn lock(&self) -> TaskLock {
        self.split_lock.clone()
    }

    pub fn set_redis_replica_count(&self, count: usize) {
        self.redis_replica_count.set(count);
    }

    /// Turns the learners `ids` into a new group that takes over this group's slots from `slot` on. Without `slot`, the
    /// data is divided evenly.
    ///
    /// # Errors
    /// If a precondition does not hold, or the split fails.
    pub async fn split_group(
        self: &Rc<Self>,
        ids: Vec<u64>,
        slot: Option<u16>,
        force: bool,
    ) -> Result<(), MembershipChangeError> {
        let Some(_splitting) = self.split_lock.try_lock() else {
            return retryable_error("another split is in progress");
        };
        let term = self.node.group().status().term;
        let learners = self.resolve_learners(&ids)?;
        self.node
            .wait_until(SPLIT_WAIT_MS, || !self.node.catalog().has_unowned_keys())
            .await;
        check_catalog_allows_split(&self.node.catalog(), slot)?;
        check_sole_slot_owner(&self.node).await?;
        self.check_split_objections(&ids, force).await?;
        self.check_learners_caught_up(&learners).await?;
        let split_slot = self.choose_split_slot(&learners, slot, force).await?;
        let group = id_of_new_group(&self.node.catalog(), split_slot)?;
        self.compare_digests(&learners).await?;
        self.check_split_objections(&ids, force).await?;
        self.check_learners_caught_up(&learners).await?;
        // The digest comparison has committed entries in this term, so this node's catalog is now up to date.
        check_sole_slot_owner(&self.node).await?;
        check_catalog_allows_split(&self.node.catalog(), Some(split_slot))?;
        if !self.node.catalog().is_partitioned() && !self.node.is_bootstrapping() {
            self.clients.stop_pipelining().await;
        }
        let drain = self
            .locks
            .drain_locks(
                SlotRange {
                    start: split_slot,
                    ..SlotRange::ALL
                }
                .into(),
            )
            .await?;
        if self.node.catalog().has_seen_moves() {
            let step = Request::from(MoveStep::PlanSplit {
                group,
                boundary: split_slot,
            });
            self.node
                .run_internal_command(MOVE_STEP_ID, &step.arguments())
                .await?;
        }
        if self.node.group().status().term != term {
            return Err(Unavailable::Busy("the leader has changed").into());
        }
        let epoch = self.new_group_epoch()?;
        self.node.rpc().leaving_learners.replace(ids.clone());
        self.node.rpc().sequencer.reject_batches_from_nodes(&ids);
        let split = self.node.group().split(&ids, group, epoch).await;
        self.node.rpc().leaving_learners.take();
        drop(drain);
        split?;
        if let Some(epoch) = epoch {
            self.wait_for_split_decision(SplitAttempt { group, epoch })
                .await?;
        }
        let addresses: Vec<&str> = learners.iter().map(|one| &one.address[..]).collect();
        tracing::info!(
            "split: slots from {split_slot} on belong to the new group of {}",
            addresses.join(", ")
        );
        self.wait_for_new_group_leader(group).await;
        self.gossip.store_map_if_changed();
        self.node
            .wait_until(GOSSIP_INTERVAL_MS, || self.gossip.is_map_stored())
            .await;
        Ok(())
    }

    /// Returns `slot`, or else the one that divides the data evenly.
    ///
    /// # Errors
    /// The keys from that slot on exceed a learner's `maxmemory`, and `force` is not set.
    async fn choose_split_slot(
        &self,
        learners: &[Member],
        slot: Option<u16>,
        force: bool,
    ) -> Result<u16, MembershipChangeError> {
        let catalog = self.node.catalog();
        let limits = catalog.memory_limits().filter_map(|(id, bytes)| {
            let learner = learners.iter().find(|learner| learner.id == id)?;
            Some((bytes, &learner.address))
        });
        let (_, total) = self.node.usage().size();
        // The reported total is up to a tick old, hence the margin.
        let tightest = limits
            .min()
            .filter(|(limit, _)| !force && total > limit / 2);
        if let (Some(slot), None) = (slot, tightest) {
            return Ok(slot);
        }
        let sizes = slot_sizes(&self.node).await?;
        let slot = slot.unwrap_or_else(|| median_slot(&sizes, self.node.catalog().owned_slots()));
        let needed: u64 = sizes[usize::from(slot)..].iter().sum();
        match tightest.filter(|(limit, _)| needed > *limit) {
            Some((limit, address)) => invalid_request_error(format!(
                "the keys of the new group take {needed} bytes, and the maxmemory of {address} is {limit}: add FORCE \
                 to split anyway"
            )),
            None => Ok(slot),
        }
    }

    /// The epoch for the new group, or `None` for a split that takes effect at once and cannot be aborted. Such splits
    /// are used below cluster version 3, and during a bootstrap, which has no data to protect and no nodes to spare.
    fn new_group_epoch(&self) -> Result<Option<u32>, MembershipChangeError> {
        let catalog = self.node.catalog();
        let last = catalog.split_epoch().max(self.node.group().epoch());
        if last >= EPOCH_MAX {
            return invalid_request_error(
                "this group has used up its epochs: restore a backup into a new cluster",
            );
        }
        Ok(
            (catalog.supports(Feature::Epochs) && !self.node.is_bootstrapping())
                .then_some(last + 1),
        )
    }

    async fn check_learners_caught_up(
        &self,
        learners: &[Member],
    ) -> Result<(), MembershipChangeError> {
        let lagging = || {
            let (members, last) = (
                self.node.group().progress()?,
                self.node.group().last_index(),
            );
            learners.iter().find_map(|learner| {
                let member = members.iter().find(|member| member.id == learner.id);
                let matched = member.and_then(|member| member.matched_index);
                let is_near =
                    matched.is_some_and(|index| index + PROMOTION_LAG_ENTRIES_MAX >= last);
                (!is_near).then(|| (&learner.address, matched.unwrap_or(0), last))
            })
        };
        self.node
            .wait_until(SPLIT_WAIT_MS, || lagging().is_none())
            .await;
        match lagging() {
            Some((address, index, last)) => retryable_error(format!(
                "{address} has not caught up: it has entry {index} of {last}"
            )),
            None => Ok(()),
        }
    }

    /// Checks that each learner has the same data as this node. Each slice of the keyspace gets a log entry that makes
    /// all replicas compute its digest.
    async fn compare_digests(&self, learners: &[Member]) -> Result<(), MembershipChangeError> {
        let (rpc, mut walk, mut samples) = (
            self.node.rpc(),
            KeyspaceWalk::new(&self.node.usage()),
            Vec::new(),
        );
        if let Some(mismatch) = rpc.digest_peers.digests.view().mismatch {
            return invalid_request_error(format!(
                "the replicas of this group have diverged {mismatch}"
            ));
        }
        while let Some(slice) = walk.current_slice() {
            let index = rpc.sequencer.position().index;
            rpc.sequencer.request_digest(DigestRequest::Sum(slice));
            let find_sample = || rpc.digest_peers.digests.sample_after(index, slice);
            self.node
                .wait_until(SPLIT_WAIT_MS, || {
                    find_sample().is_some() || !self.node.is_leader_with_quorum()
                })
                .await;
            let sample = find_sample().ok_or(Unavailable::Busy("the log makes no progress"))?;
            walk.advance(sample.digest.entry_count());
            samples.push(sample);
            if samples.len() == DIGESTS_RETAINED / 4 || walk.current_slice().is_none() {
                let compared = join_all(
                    learners
                        .iter()
                        .map(|one| self.compare_digests_with_learner(one, &samples)),
                )
                .await;
                compared.into_iter().collect::<Result<(), _>>()?;
                samples.clear();
            }
        }
        Ok(())
    }

    async fn compare_digests_with_learner(
        &self,
        learner: &Member,
        samples: &[DigestSample],
    ) -> Result<(), MembershipChangeError> {
        let deadline = Deadline::in_ms(SPLIT_WAIT_MS);
        let address = &learner.address;
        while !deadline.has_passed() && !self.node.has_stopped() {
            let remote = self
                .node
                .rpc()
                .digest_peers
                .fetch_digests(&address_of(learner))
                .await
                .unwrap_or_default();
            let find = |sample: &DigestSample| remote.iter().find(|one| one.index == sample.index);
            if let Some(sample) = samples
                .iter()
                .find(|sample| find(sample).is_some_and(|one| one != *sample))
            {
                return invalid_request_error(format!(
                    "the digest of {address} differs from the leader's at index {}",
                    sample.index
                ));
            }
            if samples.iter().all(|sample| find(sample).is_some()) {
                return Ok(());
            }
            rt::sleep(POLL_INTERVAL).await;
        }
        retryable_error(format!(
            "{address} has not caught up: its digests are missing"
        ))
    }

    /// Waits for the new group's first leader, so that this node's next redirects and topology replies include it.
    async fn wait_for_new_group_leader(self: &Rc<Self>, id: u16) {
        let deadline = Deadline::in_ms(SPLIT_WAIT_MS);
        while self.node.leader_of(id).is_none()
            && !deadline.has_passed()
            && !self.node.has_stopped()
        {
            rt::sleep(POLL_INTERVAL).await;
            self.gossip.poll_group(id, false).await;
        }
    }
}

fn check_catalog_allows_split(
    catalog: &Catalog,
    slot: Option<u16>,
) -> Result<(), MembershipChangeError> {
    let slots = catalog.owned_slots();
    if catalog.has_active_source() {
        return invalid_request_error(
            "the cluster replicates from another server: end that with REPLICAOF NO ONE",
        );
    }
    if catalog.eventually_consistent_db_mask() != 0 {
        return invalid_request_error("a cluster with eventual databases cannot be partitioned");
    }
    if slots.count() < 2 {
        return invalid_request_error(if slots.is_empty() {
            "this group has no slots"
        } else {
            "this group has a single slot"
        });
    }
    let (first, last) = (slots.first().unwrap_or(0), slots.iter().last().unwrap_or(0));
    if slot.is_some_and(|slot| slot <= first || slot > last) {
        return invalid_request_error(format!(
            "SLOT must be from {} to {last} in this group",
            first + 1
        ));
    }
    if catalog.outgoing_move().is_some() || catalog.import().is_some() {
        return retryable_error("a slot move is in progress");
    }
    if catalog.undecided_split().is_some() {
        return retryable_error("another split is in progress");
    }
    match catalog.has_unowned_keys() {
        true => retryable_error("the keys of the previous split are still being dropped"),
        false => Ok(()),
    }
}

/// The id of the group that takes the slots from `slot` on. Ids come from the parent's home range, which makes them
/// unique. After moves that range may not contain `slot`.
fn id_of_new_group(catalog: &Catalog, slot: u16) -> Result<u16, MembershipChangeError> {
    let SlotRange { start, end } = catalog.home_range();
    let wanted = if start < slot && slot < end {
        slot
    } else {
        start.midpoint(end)
    };
    let free = (start + 1..end).filter(|id| !catalog.slot_owners().is_retired(*id));
    let exhausted = || invalid_request_error("this group has no group ids left: split another one");
    free.min_by_key(|id| id.abs_diff(wanted))
        .map_or_else(exhausted, Ok)
}

/// The slot that divides the data most evenly. `weights` holds the bytes in each slot. Ties go to the slot nearest to
/// the middle of the range.
fn median_slot(weights: &[u64], slots: &SlotSet) -> u16 {
    let weight = |slot: u16| weights[usize::from(slot)];
    let slots = Vec::from_iter(slots.iter());
    let (total, mut below) = (slots.iter().map(|slot| weight(*slot)).sum::<u64>(), 0);
    let candidates = (1..slots.len()).map(|index| {
        below += weight(slots[index - 1]);
        (
            below.abs_diff(total - below),
            index.abs_diff(slots.len() / 2),
            slots[index],
        )
    });
    candidates.min().map_or(0, |(.., slot)| slot)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::slot::SLOTS;

    #[test]
    fn median_slot_divides_the_data_most_evenly() {
        let upper = SlotRange {
            start: 8192,
            end: 16384,
        };
        for (slots, keys, expected) in [
            (SlotRange::ALL, &[][..], 8192),
            (upper, &[(5, 900)], 12288),
            (SlotRange::ALL, &[(10, 5), (20, 5), (30, 10)], 30),
            (SlotRange::ALL, &[(16382, 7), (16383, 7)], 16383),
            (upper, &[(9000, 1), (10_000, 1000), (15_000, 3)], 12288),
        ] {
            let mut weights = vec![0; SLOTS];
            keys.iter()
                .for_each(|(slot, bytes)| weights[*slot] = *bytes);
            assert_eq!(median_slot(&weights, &slots.into()), expected, "{keys:?}");
        }
    }
}
