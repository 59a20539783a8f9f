//! The hash slots that this Raft group serves, as decided solely by its own log.
//!
//! A cluster is *partitioned* if its slots are divided among several groups. A *split* moves the upper part of a
//! group's slot range to a new group. Keys that remain in a group after their slots have moved are *unowned*. This
//! state is kept in the following rows of the catalog (the replicated state other than keys):
//!
//! | row | value (decimal) |
//! |---|---|
//! | `start`, `end` | The slot range that the group serves. Absent unless the cluster is partitioned. |
//! | `released` | The end of the slot range that the group last gave away. Present until those keys are deleted. |
//! | `unowned` | 1 while the group has unowned keys; 2 once replicas may delete them (from cluster version 3 on). |
//! | `planned` | During bootstrap: the number of groups into which this group's slots must still be divided. |
//! | `revision`, `flushed` | Version counters of the state that all groups share. See `shared.rs`. |
//! | all other rows | The progress of a split or forced recovery. See `handover.rs`. |

use crate::base::slot::{SlotRange, slot_of};

use super::{Catalog, CatalogChange, Row, Table, version};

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
    ]
    .contains(&name)
        || super::handover::is_known_row(name)
}

/// This group's slot range and the state of its unowned keys, parsed once because requests check them.
#[derive(Debug, Clone, Copy)]
pub(super) struct OwnedSlots {
    slots: SlotRange,
    has_unowned_keys: bool,
    may_drop_unowned_keys: bool,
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
        self.partition.is_some()
    }

    /// The slots that this group serves.
    #[inline]
    pub fn slots(&self) -> SlotRange {
        self.partition
            .map_or(SlotRange::ALL, |partition| partition.slots)
    }

    /// Whether this group still stores keys whose slots a split has moved to another group.
    #[inline]
    pub fn has_unowned_keys(&self) -> bool {
        self.partition
            .is_some_and(|partition| partition.has_unowned_keys)
    }

    /// Whether replicas may delete the keys of other groups, each at its own pace.
    #[inline]
    pub fn may_drop_unowned_keys(&self) -> bool {
        self.partition
            .is_some_and(|partition| partition.may_drop_unowned_keys)
    }

    /// The slots covered by the digests that replicas compare to detect divergence. Other groups' slots are excluded
    /// while replicas delete those keys at different speeds.
    pub fn digest_slots(&self) -> SlotRange {
        match self.may_drop_unowned_keys() {
            true => self.slots(),
            false => SlotRange::ALL,
        }
    }

    /// Whether a locally stored key belongs to a slot that has moved to another group.
    #[inline]
    pub fn is_unowned_key(&self, key: &[u8]) -> bool {
        self.has_unowned_keys() && !self.slots().contains(slot_of(key))
    }

    /// The id of the group that last split off from this one. `None` once this group has deleted the keys that moved.
    pub fn last_child_group(&self) -> Option<u16> {
        (self.partition_row_value(RELEASED_END_SLOT_ROW) > 0).then(|| self.slots().end)
    }

    /// The number of groups into which cluster bootstrap must still divide this group; 1 once the bootstrap is
    /// complete.
    pub fn planned_group_count(&self) -> usize {
        self.partition_row_value(PLANNED_GROUPS_ROW).max(1) as usize
    }

    /// The catalog change by which this group gives up all slots from `start` upwards, for a new group. `None` unless
    /// both the old and the new group would have slots.
    pub fn change_to_release_slots(&self, start: u16) -> Option<CatalogChange> {
        let slots = self.slots();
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
        change_from_numbers([
            (START_ROW, start),
            (END_ROW, end),
            (RELEASED_END_SLOT_ROW, 0),
            (PLANNED_GROUPS_ROW, 0),
        ])
    }

    /// The numeric value of a row in [`Table::Partition`]; 0 if it is absent.
    pub(super) fn partition_row_value(&self, name: &[u8]) -> u64 {
        let value = self.row(Table::Partition, name);
        value.and_then(parse_number).unwrap_or(0)
    }

    pub(super) fn read_partition(&self) -> Result<Option<OwnedSlots>, String> {
        let mut rows = self.rows_of(Table::Partition);
        let (start, end) = (
            self.partition_row_value(START_ROW),
            self.partition_row_value(END_ROW),
        );
        if rows.any(|(_, value)| parse_number(value).is_none())
            || start > end
            || end > SlotRange::ALL.end.into()
        {
            let what = "the catalog has a slot range that this build cannot read";
            return Err(format!("{what}: {}", version::ADVICE));
        }
        Ok((end > 0).then(|| OwnedSlots {
            slots: SlotRange {
                start: start as u16,
                end: end as u16,
            },
            has_unowned_keys: self.partition_row_value(UNOWNED_KEYS_ROW) > 0,
            may_drop_unowned_keys: self.partition_row_value(UNOWNED_KEYS_ROW) > 1,
        }))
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
        assert_eq!(parent.slots().to_string(), "0-4999");
        assert_eq!(child.slots().to_string(), "5000-16383");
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
                .slots()
                .count(),
            0
        );
    }

    #[test]
    fn each_bootstrap_split_decrements_the_planned_groups() {
        let three = apply_and_check_round_trip(&Catalog::default(), CatalogChange::plan_groups(3));
        assert!(three.is_partitioned() && three.slots() == SlotRange::ALL);
        let two = apply_and_check_round_trip(&three, three.change_to_release_slots(10922).unwrap());
        let one = apply_and_check_round_trip(&two, two.change_to_release_slots(5461).unwrap());
        let child = apply_and_check_round_trip(&two, two.change_to_acquire_slots(10922));
        let planned = [three, two, one, child].map(|one| one.planned_group_count());
        assert_eq!(planned, [3, 2, 1, 1]);
    }
}
