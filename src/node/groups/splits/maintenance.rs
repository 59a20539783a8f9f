//! The steps that a leader takes after a Raft group is split. The next step is derived from the log and the membership,
//! so a new leader can continue where the last one stopped.
//!
//! 1. The split is committed or aborted (`decision.rs`).
//! 2. The old group removes the nodes that moved to the new group from its membership. Until then it retains the log
//!    entries that they need.
//! 3. Once the new group serves requests, each of the two groups deletes the keys that belong to the other.
//! 4. If the cluster is being bootstrapped with several groups, the leader splits off the next group.
//!
//! A forced recovery may lose the log entry of a split. If the leader then discovers the group that this split created,
//! it gives up (*cedes*) that group's slots.

use std::cell::Cell;
use std::cmp::Reverse;
use std::rc::Rc;

use crate::base::limits::SPLIT_WAIT_MS;
use crate::catalog::{Catalog, Feature, SplitAttempt};
use crate::command::handover::{CEDE_SLOTS_ID, COMMIT_SPLIT_ID};
use crate::node::groups::local_node::LocalNode;
use crate::node::groups::mirror::CatalogMirror;
use crate::node::groups::moves::Moves;
use crate::node::groups::task_lock::TaskLock;
use crate::raft::{MemberState, MembershipChangeError, SplitTarget};
use crate::rt;

use super::{Splits, UnownedKeys};

/// One of the steps that follow a split.
#[derive(Clone, Copy)]
enum MaintenanceStep {
    /// In the new group: request the slots from the parent group, which has this id.
    RequestSlots(SplitAttempt, u16),
    AbortSplit(SplitAttempt),
    RemoveMovedNodes(SplitTarget),
    /// Delete the keys outside this group's slots. Holds the exclusive end of this group's slot range.
    DropUnownedKeys(u16),
    FormNextGroup,
    /// Give up the slots of a group whose split a forced recovery has lost.
    CedeSlots(SplitAttempt),
}

/// Chooses and starts a leader's next background step.
pub struct Maintenance {
    node: Rc<LocalNode>,
    splits: Rc<Splits>,
    unowned: Rc<UnownedKeys>,
    moves: Rc<Moves>,
    mirror: Rc<CatalogMirror>,
    maintenance_lock: TaskLock,
    /// Used instead of `maintenance_lock` by the steps that must not wait for a running step.
    urgent_maintenance_lock: TaskLock,
    /// The catalog has changed since [`Maintenance::run_split_maintenance`] last ran.
    is_due: Cell<bool>,
}

impl Maintenance {
    pub fn new(
        node: &Rc<LocalNode>,
        splits: &Rc<Splits>,
        unowned: &Rc<UnownedKeys>,
        moves: &Rc<Moves>,
        mirror: &Rc<CatalogMirror>,
    ) -> Rc<Maintenance> {
        Rc::new(Maintenance {
            node: node.clone(),
            splits: splits.clone(),
            unowned: unowned.clone(),
            moves: moves.clone(),
            mirror: mirror.clone(),
            maintenance_lock: TaskLock::default(),
            urgent_maintenance_lock: TaskLock::default(),
            is_due: Cell::new(false),
        })
    }

    pub fn on_catalog_change(&self, catalog: &Catalog) {
        self.is_due
            .set(catalog.awaited_split().is_some() || catalog.outgoing_move().is_some());
    }

    /// Starts the step that a change of the catalog has made due, without waiting for the next tick.
    #[inline]
    pub fn run_if_due(self: &Rc<Self>) {
        if self.is_due.take() {
            self.run_split_maintenance();
        }
    }

    /// Starts the next maintenance step, if one is due. Called about ten times a second, and after a change of the
    /// catalog (the replicated state other than keys).
    pub fn run_split_maintenance(self: &Rc<Self>) {
        let catalog = self.node.catalog();
        if let Some((attempt, parent)) = self.node.awaited_split() {
            let step = MaintenanceStep::RequestSlots(attempt, parent);
            if self.splits.is_ready_for_slots() {
                self.spawn_step(step, &self.maintenance_lock);
            } else if self.node.is_leader_with_quorum() || !self.node.group().has_quorum() {
                // The step then sleeps first, which must not delay the request once this node is ready.
                self.spawn_step(step, &self.urgent_maintenance_lock);
            }
            return;
        }
        if !self.node.is_leader_with_quorum() || catalog.group_id() != self.node.group().id() {
            return;
        }
        self.mirror.sync_shared_catalog_if_stale();
        if self.moves.run_move_maintenance(&catalog) {
            return;
        }
        if let Some(owner) = self.conflicting_slot_owner(&catalog) {
            self.spawn_step(
                MaintenanceStep::CedeSlots(owner),
                &self.urgent_maintenance_lock,
            );
        } else if let Some(step) = self.next_maintenance_step(&catalog) {
            self.spawn_step(step, &self.maintenance_lock);
        }
    }

    /// Another group that owns slots which the local log still assigns to this group.
    fn conflicting_slot_owner(&self, catalog: &Catalog) -> Option<SplitAttempt> {
        let (map, slots) = (self.node.map(), catalog.home_range());
        let next = map
            .groups_with_final_split()
            .find(|peer| peer.group > slots.start)?;
        // A log of epoch 0 has never been through a forced recovery, so it cannot have lost a split.
        let may_lack = catalog.supports(Feature::Epochs) && self.node.group().epoch() > 0;
        (may_lack && next.group < slots.end).then_some(next)
    }

    fn next_maintenance_step(&self, catalog: &Catalog) -> Option<MaintenanceStep> {
        if let Some(attempt) = catalog.undecided_split() {
            return self
                .splits
                .is_split_overdue(attempt)
                .then_some(MaintenanceStep::AbortSplit(attempt));
        }
        let has_had_leader = |id: u16| self.node.map().has_had_leader(id);
        if let Some(to @ SplitTarget { group, epoch }) = self.node.group().split_in_progress() {
            let is_decided = |epoch| {
                catalog
                    .split_decision(SplitAttempt { group, epoch })
                    .is_some()
            };
            return epoch
                .map_or(has_had_leader(group), is_decided)
                .then_some(MaintenanceStep::RemoveMovedNodes(to));
        }
        match catalog.has_unowned_keys() {
            true => (catalog.last_child_group().is_none_or(has_had_leader))
                .then_some(MaintenanceStep::DropUnownedKeys(catalog.home_range().end)),
            false => (catalog.planned_group_count() > 1).then_some(MaintenanceStep::FormNextGroup),
        }
    }

    /// Runs `step` in a new task, unless another task holds `lock`.
    fn spawn_step(self: &Rc<Self>, step: MaintenanceStep, lock: &TaskLock) {
        let Some(guard) = lock.try_lock() else {
            return;
        };
        let maintenance = self.clone();
        rt::spawn(async move {
            let result = match step {
                MaintenanceStep::RequestSlots(attempt, parent) => {
                    maintenance.splits.request_slots(attempt, parent).await
                }
                MaintenanceStep::AbortSplit(attempt) => {
                    maintenance
                        .splits
                        .abort_split_attempt(attempt, "because the new group has not started")
                        .await
                }
                MaintenanceStep::RemoveMovedNodes(to) => maintenance.remove_moved_nodes(to).await,
                MaintenanceStep::DropUnownedKeys(end) => {
                    maintenance.unowned.drop_unowned_keys(end).await
                }
                MaintenanceStep::FormNextGroup => maintenance.form_next_group().await,
                MaintenanceStep::CedeSlots(owner) => maintenance.cede_slots(owner).await,
            };
            if let Err(reason) = result {
                tracing::debug!("partitioning will be continued: {reason}");
            }
            drop(guard);
        });
    }

    async fn remove_moved_nodes(&self, to: SplitTarget) -> Result<(), MembershipChangeError> {
        for peer in self.node.group().state().members {
            if peer.destination_group.is_some() && self.node.group().split_in_progress() == Some(to)
            {
                self.node.group().remove(peer.member.id).await?;
            }
        }
        Ok(())
    }

    async fn cede_slots(&self, owner: SplitAttempt) -> Result<(), MembershipChangeError> {
        // The split may be in the log but not yet applied on this node. In that case the first command finds that the
        // slots are already handed over, or the second finds nothing to cede.
        if self
            .splits
            .run_split_command(COMMIT_SPLIT_ID, owner, &[])
            .await?
            || !self
                .splits
                .run_split_command(CEDE_SLOTS_ID, owner, &[])
                .await?
        {
            return Ok(());
        }
        let group = owner.group;
        tracing::error!(
            "group {group} has the slots from {group} on, by a split that this group's recovery did not know of: \
             what was written to them here since is dropped"
        );
        self.node
            .wait_until(SPLIT_WAIT_MS, || {
                !self.node.catalog().home_range().contains(group)
            })
            .await;
        Ok(())
    }

    /// Splits off the next group while a cluster with several groups is being bootstrapped.
    async fn form_next_group(self: &Rc<Self>) -> Result<(), MembershipChangeError> {
        let (catalog, state) = (self.node.catalog(), self.node.group().state());
        let planned = catalog.planned_group_count();
        let members: Vec<&MemberState> = state
            .members
            .iter()
            .filter(|peer| !peer.member.is_witness)
            .collect();
        if members
            .iter()
            .any(|peer| peer.destination_group.is_some() || !peer.is_reachable)
        {
            return Err(MembershipChangeError::Timeout(
                "a node is unreachable, or is leaving".into(),
            ));
        }
        let ids = choose_new_members(&members, state.node_id, members.len() / planned);
        if ids.is_empty() {
            return Err(MembershipChangeError::Timeout(format!(
                "too few nodes for {planned} groups"
            )));
        }
        for id in &ids {
            self.node.group().demote(*id).await?;
        }
        let slot = usize::from(catalog.home_range().end) * (planned - 1) / planned;
        self.splits.split_group(ids, Some(slot as u16), true).await
    }
}

/// Chooses `count` members for a new group, spread over as many zones as possible and preferring the largest zones.
/// Learners are chosen first, because an interrupted attempt has already demoted them for this purpose.
fn choose_new_members(members: &[&MemberState], leader: u64, count: usize) -> Vec<u64> {
    let in_zone = |of: &MemberState, among: &[&MemberState]| {
        among
            .iter()
            .filter(|peer| peer.member.zone == of.member.zone)
            .count()
    };
    let (mut remaining, mut chosen) = (members.to_vec(), Vec::new());
    while chosen.len() < count {
        let candidates = remaining
            .iter()
            .enumerate()
            .filter(|(_, peer)| peer.member.id != leader);
        let rank = |(_, peer): &(usize, &&MemberState)| {
            (
                peer.is_voter,
                in_zone(peer, &chosen),
                Reverse(in_zone(peer, &remaining)),
            )
        };
        let Some((index, _)) = candidates.min_by_key(rank) else {
            break;
        };
        chosen.push(remaining.remove(index));
    }
    chosen.iter().map(|peer| peer.member.id).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::Member;

    #[test]
    fn every_group_of_a_bootstrap_is_spread_over_the_zones() {
        for (zones, expected) in [
            ("aaabbbccc", ["abc"; 3]),
            ("aaaaabbbb", ["aab", "aab", "abb"]),
            ("aaaaaabbb", ["aab"; 3]),
        ] {
            let member = |(id, zone): (u64, char)| MemberState {
                member: Member {
                    zone: zone.into(),
                    ..Member::new(id, "")
                },
                is_voter: true,
                destination_group: None,
                matched_index: None,
                last_contact_ms: None,
                is_reachable: true,
            };
            let all: Vec<MemberState> = (0..).zip(zones.chars()).map(member).collect();
            let mut remaining: Vec<&MemberState> = all.iter().collect();
            let mut maintenance = Vec::new();
            for _ in 0..2 {
                let ids = choose_new_members(&remaining, 0, 3);
                maintenance.push(
                    remaining
                        .extract_if(.., |peer| ids.contains(&peer.member.id))
                        .collect(),
                );
            }
            maintenance.push(remaining);
            let zones_of = |group: Vec<&MemberState>| {
                group
                    .iter()
                    .map(|peer| &peer.member.zone[..])
                    .collect::<String>()
            };
            assert_eq!(
                maintenance.into_iter().map(zones_of).collect::<Vec<_>>(),
                expected,
                "{zones}"
            );
        }
    }
}
