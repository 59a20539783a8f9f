//! The steps that a leader takes after a Raft group is split. The next step is derived from the log and the membership,
//! so a new leader can continue where the last one stopped.
//!
//! 1. The split is decided (`decision.rs`).
//! 2. The old group removes the nodes that the split has moved. Until then it retains the log for them.
//! 3. Once the new group serves, each of the two groups deletes the keys that belong to the other.
//! 4. If the cluster is being bootstrapped with several groups, the leader splits off the next group.
//!
//! After a forced recovery, the log may lack a split. A leader then also gives up the slots of any such group that it
//! discovers.

use std::cmp::Reverse;
use std::rc::Rc;

use crate::base::limits::SPLIT_WAIT_MS;
use crate::catalog::{Catalog, SplitAttempt, version};
use crate::command::handover::{CEDE_SLOTS_ID, COMMIT_SPLIT_ID};
use crate::raft::{ChangeError, MemberState, SplitTarget};
use crate::rt;

use super::{Groups, TaskLock};

/// The next maintenance step.
#[derive(Clone, Copy)]
enum MaintenanceStep {
    RequestSlots(SplitAttempt, u16),
    Abort(SplitAttempt),
    Remove(SplitTarget),
    /// Delete the keys outside this group's slots. Holds the exclusive end of this group's slot range.
    DropUnowned(u16),
    FormNextGroup,
    Cede(SplitAttempt),
}

impl Groups {
    /// Starts the next step, if one is due. Called about ten times a second, and after a catalog change.
    pub(super) fn maintain(self: &Rc<Self>) {
        let catalog = self.catalog();
        if let Some((handover, parent)) = self.awaited_split() {
            if self.is_leader_with_quorum() || !self.group().has_quorum() {
                let lock = if self.is_leader_with_quorum() {
                    &self.maintenance_lock
                } else {
                    &self.urgent_step_lock
                };
                self.spawn_step(MaintenanceStep::RequestSlots(handover, parent), lock);
            }
            return;
        }
        if !self.is_leader_with_quorum() || catalog.slots().start != self.group().id() {
            return;
        }
        self.mirror_if_stale();
        if let Some(owner) = self.other_owner(&catalog) {
            self.spawn_step(MaintenanceStep::Cede(owner), &self.urgent_step_lock);
        } else if let Some(step) = self.next_step(&catalog) {
            self.spawn_step(step, &self.maintenance_lock);
        }
    }

    /// Another group that owns slots which the local log still assigns to this group.
    fn other_owner(&self, catalog: &Catalog) -> Option<SplitAttempt> {
        let (map, slots) = (self.cluster.group_map.borrow(), catalog.slots());
        let next = map.decided_groups().find(|peer| peer.group > slots.start)?;
        // A log of epoch 0 has never been through a forced recovery, so it cannot have lost a split.
        let may_lack = catalog.version() >= version::THIRD && self.group().epoch() > 0;
        (may_lack && next.group < slots.end).then_some(next)
    }

    fn next_step(&self, catalog: &Catalog) -> Option<MaintenanceStep> {
        if let Some(handover) = catalog.undecided_split() {
            return self
                .is_overdue(handover)
                .then_some(MaintenanceStep::Abort(handover));
        }
        let has_had_leader = |id: u16| self.cluster.group_map.borrow().has_had_leader(id);
        if let Some(to @ SplitTarget { group, epoch }) = self.group().split_in_progress() {
            let is_decided = |epoch| {
                catalog
                    .split_decision(SplitAttempt { group, epoch })
                    .is_some()
            };
            return epoch
                .map_or(has_had_leader(group), is_decided)
                .then_some(MaintenanceStep::Remove(to));
        }
        match catalog.has_unowned_keys() {
            true => (catalog.split_off_group().is_none_or(has_had_leader))
                .then_some(MaintenanceStep::DropUnowned(catalog.slots().end)),
            false => (catalog.planned_groups() > 1).then_some(MaintenanceStep::FormNextGroup),
        }
    }

    /// Spawns a step, unless another task holds `lock`.
    fn spawn_step(self: &Rc<Self>, step: MaintenanceStep, lock: &TaskLock) {
        let Some(guard) = lock.try_lock() else {
            return;
        };
        let groups = self.clone();
        rt::spawn(async move {
            let result = match step {
                MaintenanceStep::RequestSlots(handover, parent) => {
                    groups.request_slots(handover, parent).await
                }
                MaintenanceStep::Abort(handover) => {
                    groups
                        .abort(handover, "because the new group has not started")
                        .await
                }
                MaintenanceStep::Remove(to) => groups.remove_leaving(to).await,
                MaintenanceStep::DropUnowned(end) => groups.drop_unowned(end).await,
                MaintenanceStep::FormNextGroup => groups.form_next_group().await,
                MaintenanceStep::Cede(owner) => groups.cede(owner).await,
            };
            if let Err(reason) = result {
                tracing::debug!("partitioning will be continued: {reason}");
            }
            drop(guard);
        });
    }

    async fn remove_leaving(&self, to: SplitTarget) -> Result<(), ChangeError> {
        for peer in self.group().state().members {
            if peer.destination_group.is_some() && self.group().split_in_progress() == Some(to) {
                self.group().remove(peer.member.id).await?;
            }
        }
        Ok(())
    }

    async fn cede(&self, owner: SplitAttempt) -> Result<(), ChangeError> {
        // This node may not have replayed the split yet. In that case the slots are already handed over, or there is
        // nothing to cede.
        if self.run_split_command(COMMIT_SPLIT_ID, owner, &[]).await?
            || !self.run_split_command(CEDE_SLOTS_ID, owner, &[]).await?
        {
            return Ok(());
        }
        let group = owner.group;
        tracing::error!(
            "group {group} has the slots from {group} on, by a split that this group's recovery did not know of: \
             what was written to them here since is dropped"
        );
        self.wait_until(SPLIT_WAIT_MS, || {
            !self.catalog.borrow().slots().contains(group)
        })
        .await;
        Ok(())
    }

    /// Splits off the next group of a bootstrap.
    async fn form_next_group(self: &Rc<Self>) -> Result<(), ChangeError> {
        let (catalog, state) = (self.catalog(), self.group().state());
        let planned = catalog.planned_groups();
        let members: Vec<&MemberState> = state
            .members
            .iter()
            .filter(|peer| !peer.member.is_witness)
            .collect();
        if members
            .iter()
            .any(|peer| peer.destination_group.is_some() || !peer.is_reachable)
        {
            return Err(ChangeError::Timeout(
                "a node is unreachable, or is leaving".into(),
            ));
        }
        let ids = choose_new_members(&members, state.node_id, members.len() / planned);
        if ids.is_empty() {
            return Err(ChangeError::Timeout(format!(
                "too few nodes for {planned} groups"
            )));
        }
        for id in &ids {
            self.group().demote(*id).await?;
        }
        let slot = usize::from(catalog.slots().end) * (planned - 1) / planned;
        self.split_off(ids, Some(slot as u16), true).await
    }
}

/// Chooses `count` members for a new group, spread over as many zones as possible and preferring the largest zones.
/// Learners come first, because an earlier attempt has chosen them.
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
            let mut groups = Vec::new();
            for _ in 0..2 {
                let ids = choose_new_members(&remaining, 0, 3);
                groups.push(
                    remaining
                        .extract_if(.., |peer| ids.contains(&peer.member.id))
                        .collect(),
                );
            }
            groups.push(remaining);
            let zones_of = |group: Vec<&MemberState>| {
                group
                    .iter()
                    .map(|peer| &peer.member.zone[..])
                    .collect::<String>()
            };
            assert_eq!(
                groups.into_iter().map(zones_of).collect::<Vec<_>>(),
                expected,
                "{zones}"
            );
        }
    }
}
