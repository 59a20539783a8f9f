//! The hash slots that this Raft group serves, as decided solely by its own log.
//!
//! A cluster is *partitioned* if its slots are divided among several groups. A *split* moves the upper part of a
//! group's slot range to a new group. Keys that remain in a group after their slots have moved are *unowned*. This
//! state is kept in the following rows of the catalog (the replicated state other than keys):
//!
//! | row | value (decimal) |
//! |---|---|
//! | `start`, `end` | The group's home range (`base/slot_owners.rs`). Absent unless the cluster is partitioned. |
//! | `released` | The end of the slot range that the group last gave away. Present until those keys are deleted. |
//! | `unowned` | 1 while the group has unowned keys; 2 once replicas may delete them (from cluster version 3 on). |
//! | `planned` | During bootstrap: the number of groups into which this group's slots must still be divided. |
//! | `revision`, `flushed` | Version counters of the state that all groups share. See `shared.rs`. |
//! | `restoring`, `restored` | See `restored.rs`. |
//! | `pause-*`, `notify` | See `clients.rs`. |
//! | `emptied-*` | See `emptied.rs`. |
//! | `runs` | See `history.rs`. |
//! | all other rows | The progress of a split or forced recovery. See `handover.rs`. |

use crate::base::key_version::Version;
use crate::base::slot::{Placement, SlotRange, slot_of};
use crate::base::slot_set::SlotSet;

use super::history::RUNS_ROW;
use super::restored::{RESTORED_ROW, RESTORING_ROW};
use super::{Catalog, CatalogChange, MovePhase, Row, Table, version};

pub(super) const START_ROW: &[u8] = b"start";
pub(super) const END_ROW: &[u8] = b"end";
pub(super) const RELEASED_END_SLOT_ROW: &[u8] = b"released";
pub(super) const UNOWNED_KEYS_ROW: &[u8] = b"unowned";
pub(super) const PLANNED_GROUPS_ROW: &[u8] = b"planned";
pub(super) const REVISION_ROW: &[u8] = b"revision";
pub(super) const SCRIPT_FLUSH_REVISION_ROW: &[u8] = b"flushed";

pub(super) fn is_known_row(name: &[u8]) -> bool {
    [
        START_ROW,
        END_ROW,
        RELEASED_END_SLOT_ROW,
        UNOWNED_KEYS_ROW,
        PLANNED_GROUPS_ROW,
        REVISION_ROW,
        SCRIPT_FLUSH_REVISION_ROW,
        RESTORING_ROW,
        RESTORED_ROW,
        RUNS_ROW,
    ]
    .contains(&name)
        || super::handover::is_known_row(name)
        || super::emptied::is_known_row(name)
        || super::clients::ROWS.contains(&name)
}

/// This group's slots and the state of its unowned keys, parsed once because requests check them.
#[derive(Debug, Clone, Default)]
pub(super) struct OwnedSlots {
    home_range: SlotRange,
    owned: SlotSet,
    /// `None` if the cluster is a single Raft group.
    served: Option<ServedSlots>,
    kept: SlotSet,
    stores_foreign_keys: bool,
    has_unowned_keys: bool,
    may_drop_unowned_keys: bool,
}

/// What one of several groups may run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServedSlots {
    pub group: u16,
    /// The group's slots, except those that a move has paused.
    pub slots: SlotSet,
}

impl ServedSlots {
    #[inline]
    pub fn can_run(&self, placement: Placement) -> bool {
        placement.can_run_in(self.group, |slot| self.slots.contains(slot))
    }
}

/// The row update that stores `number` in decimal, or removes the row if `number` is 0.
pub(super) fn number_row(name: &[u8], number: u64) -> Row {
    match number {
        0 => Row::remove(Table::Partition, name),
        _ => Row::put(Table::Partition, name, number.to_string().into_bytes()),
    }
}

pub(super) fn parse_number(value: &[u8]) -> Option<u64> {
    str::from_utf8(value).ok()?.parse().ok()
}

fn change_from_numbers<const N: usize>(rows: [(&[u8], u16); N]) -> CatalogChange {
    CatalogChange {
        only_if_uninitialized: false,
        rows: rows
            .map(|(name, number)| number_row(name, number.into()))
            .into(),
    }
}

impl Catalog {
    /// Whether the cluster has several groups, or is being bootstrapped with several.
    #[inline]
    pub fn is_partitioned(&self) -> bool {
        self.partition.served.is_some()
    }

    /// The slots that belong to this group unless they have moved. Only a split changes it.
    #[inline]
    pub fn home_range(&self) -> SlotRange {
        self.partition.home_range
    }

    #[inline]
    pub fn group_id(&self) -> u16 {
        self.home_range().start
    }

    /// The slots that belong to this group, including those that a move has paused.
    #[inline]
    pub fn owned_slots(&self) -> &SlotSet {
        &self.partition.owned
    }

    /// `None` unless the cluster is partitioned.
    #[inline]
    pub fn served_slots(&self) -> Option<&ServedSlots> {
        self.partition.served.as_ref()
    }

    /// The slots on which commands run now.
    #[inline]
    pub fn active_slots(&self) -> &SlotSet {
        self.served_slots()
            .map_or(self.owned_slots(), |served| &served.slots)
    }

    /// The slots whose keys must not be dropped: the owned ones, and those of a move in either direction.
    pub fn kept_slots(&self) -> &SlotSet {
        &self.partition.kept
    }

    /// Whether this group still stores keys outside its [kept slots](Catalog::kept_slots).
    #[inline]
    pub fn has_unowned_keys(&self) -> bool {
        self.partition.has_unowned_keys
    }

    /// Whether this group stores keys that it no longer serves, and will drop once a split or move is complete.
    pub fn has_keys_to_drop(&self) -> bool {
        let phase = self.outgoing_move().map(|outgoing| outgoing.phase);
        self.has_unowned_keys()
            || self.awaited_split().is_some()
            || self.undecided_split().is_some()
            || matches!(phase, Some(MovePhase::Decided | MovePhase::Verifying))
    }

    /// Whether replicas may delete the unowned keys, each at its own pace.
    #[inline]
    pub fn may_drop_unowned_keys(&self) -> bool {
        self.partition.may_drop_unowned_keys
    }

    /// The slots covered by the digests that replicas compare to detect divergence. Other groups' slots are excluded
    /// while replicas delete those keys at different speeds.
    pub fn digest_slots(&self) -> SlotSet {
        match self.may_drop_unowned_keys() {
            true => self.kept_slots().clone(),
            false => SlotSet::all(),
        }
    }

    /// Whether every locally stored key is known to lie in `slots`.
    pub fn stores_only(&self, slots: &SlotSet) -> bool {
        !self.partition.stores_foreign_keys && self.owned_slots().is_subset(slots)
    }

    /// Whether a locally stored key belongs to another group.
    #[inline]
    pub fn is_unowned_key(&self, key: &[u8]) -> bool {
        self.partition.stores_foreign_keys && !self.owned_slots().contains(slot_of(key))
    }

    /// The version of `key` that clients see and `WATCH` compares, given the one in the keyspace.
    #[inline]
    pub fn client_visible_version(&self, key: &[u8], version: u64) -> u64 {
        let owners = self.slot_owners();
        let claim = (!owners.is_empty())
            .then(|| owners.claim(slot_of(key)))
            .flatten();
        Version(version).client_visible_version(
            self.generation(),
            self.restored_ms(),
            claim.map_or(0, |claim| claim.epoch),
        )
    }

    /// The id of the group that last split off from this one. `None` once this group has deleted the keys that moved.
    pub fn last_child_group(&self) -> Option<u16> {
        (self.partition_row_value(RELEASED_END_SLOT_ROW) > 0).then(|| self.home_range().end)
    }

    /// The number of groups into which cluster bootstrap must still divide this group; 1 once the bootstrap is
    /// complete.
    pub fn planned_group_count(&self) -> usize {
        self.partition_row_value(PLANNED_GROUPS_ROW).max(1) as usize
    }

    /// The catalog change by which this group gives up all slots from `start` upwards, for a new group. `None` unless
    /// both the old and the new group would have slots.
    pub fn change_to_release_slots(&self, start: u16) -> Option<CatalogChange> {
        let slots = self.home_range();
        let planned = self.planned_group_count() as u16 - 1;
        (slots.start < start && start < slots.end).then(|| {
            change_from_numbers([
                (END_ROW, start),
                (RELEASED_END_SLOT_ROW, slots.end),
                (UNOWNED_KEYS_ROW, 1),
                (PLANNED_GROUPS_ROW, if planned > 1 { planned } else { 0 }),
            ])
        })
    }

    /// The change that turns this catalog into that of the new group whose first slot is `start`. The new group serves
    /// the slots that its parent gave up for it, if any.
    pub fn change_to_acquire_slots(&self, start: u16) -> CatalogChange {
        let end = match self.last_child_group() == Some(start) {
            true => self.partition_row_value(RELEASED_END_SLOT_ROW) as u16,
            false => start,
        };
        let mut change = change_from_numbers([
            (START_ROW, start),
            (END_ROW, end),
            (RELEASED_END_SLOT_ROW, 0),
            (PLANNED_GROUPS_ROW, 0),
        ]);
        change.rows.extend(self.rows_to_forget_transactions());
        change
    }

    /// The numeric value of a row in [`Table::Partition`]; 0 if it is absent.
    pub(super) fn partition_row_value(&self, name: &[u8]) -> u64 {
        let value = self.row(Table::Partition, name);
        value.and_then(parse_number).unwrap_or(0)
    }

    pub(super) fn read_partition(&self) -> Result<OwnedSlots, String> {
        let mut rows = self.rows_of(Table::Partition);
        let (start, end) = (
            self.partition_row_value(START_ROW),
            self.partition_row_value(END_ROW),
        );
        if rows.any(|(name, value)| name != RUNS_ROW && parse_number(value).is_none())
            || start > end
            || end > SlotRange::ALL.end.into()
        {
            let what = "the catalog has a slot range that this build cannot read";
            return Err(format!("{what}: {}", version::ADVICE));
        }
        if end == 0 {
            return Ok(OwnedSlots::default());
        }
        let home_range = SlotRange {
            start: start as u16,
            end: end as u16,
        };
        let owned = match home_range.count() {
            0 => SlotSet::empty(),
            _ => self
                .slot_owners()
                .slots_of(home_range)
                .difference(&self.slots_promised_to_split()),
        };
        let (mut slots, mut kept) = (owned.clone(), owned.clone());
        if let Some(outgoing) = self.outgoing_move() {
            kept = kept.union(&outgoing.slots);
            if outgoing.phase.is_paused() {
                slots = slots.difference(&outgoing.slots);
            }
        }
        if let Some(import) = self.import() {
            kept = kept.union(&import.slots);
        }
        let unowned = self.partition_row_value(UNOWNED_KEYS_ROW);
        Ok(OwnedSlots {
            home_range,
            stores_foreign_keys: unowned > 0 || kept != owned,
            owned,
            served: Some(ServedSlots {
                group: home_range.start,
                slots,
            }),
            kept,
            has_unowned_keys: unowned > 0,
            may_drop_unowned_keys: unowned > 1,
        })
    }
}

impl CatalogChange {
    /// Records that the bootstrap must divide a new cluster into `groups` groups.
    pub fn plan_groups(groups: u16) -> CatalogChange {
        change_from_numbers([(END_ROW, SlotRange::ALL.end), (PLANNED_GROUPS_ROW, groups)])
    }

    /// Lets the replicas drop the keys of other groups.
    pub fn allow_dropping_unowned_keys() -> CatalogChange {
        change_from_numbers([(UNOWNED_KEYS_ROW, 2)])
    }

    /// Records that the keys of other groups have been dropped.
    pub fn mark_unowned_keys_dropped() -> CatalogChange {
        change_from_numbers([(RELEASED_END_SLOT_ROW, 0), (UNOWNED_KEYS_ROW, 0)])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn apply_and_check_round_trip(catalog: &Catalog, change: CatalogChange) -> Catalog {
        let mut next = catalog.clone();
        next.apply_change(change).unwrap();
        assert_eq!(Catalog::from_bytes(next.as_bytes()).unwrap(), next);
        next
    }

    #[test]
    fn a_split_divides_the_slots_between_parent_and_child() {
        let unsplit = Catalog::default();
        assert!(!unsplit.is_partitioned());
        let parent =
            apply_and_check_round_trip(&unsplit, unsplit.change_to_release_slots(5000).unwrap());
        let child = apply_and_check_round_trip(&parent, parent.change_to_acquire_slots(5000));
        assert_eq!(parent.home_range().to_string(), "0-4999");
        assert_eq!(child.home_range().to_string(), "5000-16383");
        assert_eq!(
            (parent.last_child_group(), child.last_child_group()),
            (Some(5000), None)
        );
        assert!(parent.is_unowned_key(b"foo") && !child.is_unowned_key(b"foo"));
        assert!(
            !apply_and_check_round_trip(&parent, CatalogChange::mark_unowned_keys_dropped())
                .has_unowned_keys()
        );
        for start in [0, 4999, 5000, 16384] {
            assert!(child.change_to_release_slots(start).is_none(), "{start}");
        }
        assert_eq!(
            apply_and_check_round_trip(&parent, parent.change_to_acquire_slots(6000))
                .home_range()
                .count(),
            0
        );
    }

    #[test]
    fn each_bootstrap_split_decrements_the_planned_groups() {
        let three = apply_and_check_round_trip(&Catalog::default(), CatalogChange::plan_groups(3));
        assert!(three.is_partitioned() && three.home_range() == SlotRange::ALL);
        let two = apply_and_check_round_trip(&three, three.change_to_release_slots(10922).unwrap());
        let one = apply_and_check_round_trip(&two, two.change_to_release_slots(5461).unwrap());
        let child = apply_and_check_round_trip(&two, two.change_to_acquire_slots(10922));
        let planned = [three, two, one, child].map(|one| one.planned_group_count());
        assert_eq!(planned, [3, 2, 1, 1]);
    }
}
