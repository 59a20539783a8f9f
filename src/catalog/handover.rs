//! Transfers slot ownership between Raft groups, from cluster version 3 on: by a split, or by a forced recovery after
//! quorum loss. A group's id is its first slot.
//!
//! A split is a two-phase commit that the old group coordinates. The steps *freeze* and *await* are its prepare phase.
//! For the split entry and the fork entry, see `raft/lineage.rs`.
//!
//! | step | logged by | effect |
//! |---|---|---|
//! | freeze | both groups (the split entry) | The old group stops serving the slots, but keeps their keys. |
//! | await | new group (the fork entry) | The new group exists, but serves no slots yet. |
//! | commit or abort | old group | The first decision is final. After an abort, the old group serves the slots again. |
//! | take ownership | new group | The new group serves the slots, once the old group has confirmed the commit. |
//!
//! These rows are stored in addition to those of `owned_slots.rs`:
//!
//! | row | value (decimal) |
//! |---|---|
//! | `epoch` | The epoch of the last split in this log. Each attempt at a split has a higher epoch. |
//! | `undecided` | 1 until that split is committed or aborted. |
//! | `awaited` | New group only: the end of the slot range that it will own once the split commits. |
//! | `parent` | New group only: the id of the group that coordinates the split. |
//! | `given:GROUP` | The epoch, plus 1, of the committed split that gave slots to `GROUP`. |
//! | `left:ADDRESS` | The id of the group to which a split moved the node at `ADDRESS`. |
//! | `generation` | See [`Catalog::generation`]. |
//! | `missing:GROUP` | Always 1. See [`Catalog::missing_groups`]. |

use crate::base::slot::SlotRange;

use super::owned_slots::{
    END_ROW, PLANNED_GROUPS_ROW, RELEASED_END_SLOT_ROW, START_ROW, UNOWNED_KEYS_ROW, number_row,
    parse_number,
};
use super::{Catalog, Change, Row, Table};

const EPOCH_ROW: &[u8] = b"epoch";
const SPLIT_UNDECIDED_ROW: &[u8] = b"undecided";
const PENDING_END_SLOT_ROW: &[u8] = b"awaited";
const PARENT_ROW: &[u8] = b"parent";
pub(super) const GENERATION_ROW: &[u8] = b"generation";
const COMMITTED_SPLIT_PREFIX: &str = "given:";
const DEPARTED_NODE_PREFIX: &str = "left:";
const MISSING_GROUP_PREFIX: &str = "missing:";

pub(super) fn is_known_row(name: &[u8]) -> bool {
    [
        EPOCH_ROW,
        SPLIT_UNDECIDED_ROW,
        PENDING_END_SLOT_ROW,
        PARENT_ROW,
        GENERATION_ROW,
    ]
    .contains(&name)
        || [
            COMMITTED_SPLIT_PREFIX,
            DEPARTED_NODE_PREFIX,
            MISSING_GROUP_PREFIX,
        ]
        .iter()
        .any(|prefix| name.starts_with(prefix.as_bytes()))
}

/// One attempt at a split: the new group, and its epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SplitAttempt {
    pub group: u16,
    pub epoch: u32,
}

/// The old group's decision on a split.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SplitDecision {
    Committed,
    Aborted,
}

impl SplitAttempt {
    fn commit_row_name(self) -> Vec<u8> {
        format!("{COMMITTED_SPLIT_PREFIX}{}", self.group).into_bytes()
    }

    fn commit_row(self) -> Row {
        number_row(&self.commit_row_name(), u64::from(self.epoch) + 1)
    }
}

fn departure_row_name(address: &[u8]) -> Vec<u8> {
    [DEPARTED_NODE_PREFIX.as_bytes(), address].concat()
}

fn change(rows: impl IntoIterator<Item = Row>) -> Change {
    Change {
        is_initial: false,
        rows: rows.into_iter().collect(),
    }
}

impl Catalog {
    /// The recovery generation: 0 initially, and raised by each forced recovery, after which log indexes are reused. A
    /// group created by a split inherits it.
    #[inline]
    pub fn generation(&self) -> u32 {
        self.generation
    }

    /// The change that starts `generation` and records the `missing` groups. `None` unless the generation is newer.
    pub fn recovery_change(&self, generation: u32, missing: &[u16]) -> Option<Change> {
        let missing = missing
            .iter()
            .map(|group| number_row(format!("{MISSING_GROUP_PREFIX}{group}").as_bytes(), 1));
        (generation > self.generation)
            .then(|| change(missing.chain([number_row(GENERATION_ROW, generation.into())])))
    }

    /// The groups that may own some of this group's slots. A forced recovery assumed that they were down, and no node
    /// could confirm whether the split that created them had committed.
    pub fn missing_groups(&self) -> impl Iterator<Item = u16> {
        let slots = self.slots();
        self.rows_of(Table::Partition)
            .filter_map(|(name, _)| {
                parse_number(name.strip_prefix(MISSING_GROUP_PREFIX.as_bytes())?)
            })
            .map(|group| group as u16)
            .filter(move |group| slots.start < *group && *group < slots.end)
    }

    /// The epoch of the last split in this log; 0 if no split has recorded an epoch.
    pub fn split_epoch(&self) -> u32 {
        self.partition_value(EPOCH_ROW) as u32
    }

    /// The split that this group has yet to decide.
    pub fn undecided_split(&self) -> Option<SplitAttempt> {
        (self.partition_value(SPLIT_UNDECIDED_ROW) > 0).then(|| SplitAttempt {
            group: self.slots().end,
            epoch: self.split_epoch(),
        })
    }

    /// The split that created this group, and the parent group that decides it. `None` once this group owns its slots.
    pub fn awaited_split(&self) -> Option<(SplitAttempt, u16)> {
        let handover = SplitAttempt {
            group: self.slots().start,
            epoch: self.split_epoch(),
        };
        (self.partition_value(PENDING_END_SLOT_ROW) > 0)
            .then(|| (handover, self.partition_value(PARENT_ROW) as u16))
    }

    /// The slots that this group serves, and those that an undecided split may yet give to it.
    pub fn claimed_slots(&self) -> SlotRange {
        let end = match self.undecided_split() {
            Some(_) => self.partition_value(RELEASED_END_SLOT_ROW),
            None => self.partition_value(PENDING_END_SLOT_ROW),
        };
        let slots = self.slots();
        SlotRange {
            end: slots.end.max(end as u16),
            ..slots
        }
    }

    /// The decision on a split in this log. `None` if no decision has been applied yet.
    pub fn split_decision(&self, handover: SplitAttempt) -> Option<SplitDecision> {
        let open = self
            .undecided_split()
            .or(self.awaited_split().map(|(open, _)| open));
        if self.is_split_committed(handover) {
            return Some(SplitDecision::Committed);
        }
        (open != Some(handover) && handover.epoch <= self.split_epoch())
            .then_some(SplitDecision::Aborted)
    }

    pub fn is_split_committed(&self, handover: SplitAttempt) -> bool {
        self.partition_value(&handover.commit_row_name()) == u64::from(handover.epoch) + 1
    }

    /// The group to which a split moved the node at `address`.
    pub fn departed_to_group(&self, address: &str) -> Option<u16> {
        Some(self.partition_value(&departure_row_name(address.as_bytes())) as u16)
            .filter(|group| *group > 0)
    }

    /// The change that the split entry applies. `None` unless both the old and the new group would have slots.
    pub fn freeze_change(&self, handover: SplitAttempt) -> Option<Change> {
        let mut change = self.release_change(handover.group)?;
        change.rows.extend([
            number_row(EPOCH_ROW, handover.epoch.into()),
            number_row(SPLIT_UNDECIDED_ROW, 1),
        ]);
        Some(change)
    }

    /// The change that the fork entry applies. `None` unless it follows the split entry.
    pub fn fork_change(&self, handover: SplitAttempt) -> Option<Change> {
        (self.undecided_split() == Some(handover)).then(|| {
            change([
                number_row(START_ROW, handover.group.into()),
                number_row(
                    PENDING_END_SLOT_ROW,
                    self.partition_value(RELEASED_END_SLOT_ROW),
                ),
                number_row(PARENT_ROW, self.slots().start.into()),
                number_row(SPLIT_UNDECIDED_ROW, 0),
                number_row(RELEASED_END_SLOT_ROW, 0),
                number_row(PLANNED_GROUPS_ROW, 0),
            ])
        })
    }

    /// The change that commits the split, transferring the frozen slots to the nodes at `addresses`. `None` if the
    /// split is already decided.
    pub fn commit_split_change<'a>(
        &self,
        handover: SplitAttempt,
        addresses: impl Iterator<Item = &'a [u8]>,
    ) -> Option<Change> {
        let left = addresses
            .map(|address| number_row(&departure_row_name(address), handover.group.into()));
        (self.undecided_split() == Some(handover)).then(|| {
            change(left.chain([number_row(SPLIT_UNDECIDED_ROW, 0), handover.commit_row()]))
        })
    }

    /// The change that takes the frozen slots back. `None` if the split is already decided.
    pub fn abort_split_change(&self, handover: SplitAttempt) -> Option<Change> {
        (self.undecided_split() == Some(handover)).then(|| {
            let slots = self.claimed_slots();
            let end = if slots == SlotRange::ALL {
                0
            } else {
                slots.end
            };
            change([
                number_row(END_ROW, end.into()),
                number_row(SPLIT_UNDECIDED_ROW, 0),
                number_row(RELEASED_END_SLOT_ROW, 0),
                number_row(UNOWNED_KEYS_ROW, 0),
            ])
        })
    }

    /// The change that lets the new `group` serve its slots. `None` unless this catalog is that group's and awaits the
    /// slots. The id is checked because a group's log also holds the splits that created its ancestors.
    pub fn take_ownership_change(&self, group: u16) -> Option<Change> {
        let (handover, _) = self
            .awaited_split()
            .filter(|(attempt, _)| attempt.group == group)?;
        Some(change([
            number_row(END_ROW, self.partition_value(PENDING_END_SLOT_ROW)),
            number_row(PENDING_END_SLOT_ROW, 0),
            number_row(PARENT_ROW, 0),
            handover.commit_row(),
        ]))
    }

    /// The change that gives up the slots from `handover.group` on, when that group owns them but the split's commit is
    /// missing from this log. Also ends an undecided split. `None` if this group claims none of the slots.
    pub fn cede_change(&self, handover: SplitAttempt) -> Option<Change> {
        let claimed = self.claimed_slots();
        let is_inside = claimed.start < handover.group && handover.group < claimed.end;
        is_inside.then(|| match self.awaited_split() {
            Some(_) => change([number_row(PENDING_END_SLOT_ROW, handover.group.into())]),
            None => change([
                number_row(END_ROW, handover.group.into()),
                number_row(RELEASED_END_SLOT_ROW, claimed.end.into()),
                // Do not reset 2 (deletion allowed) to 1: replicas may already be deleting unowned keys, and their
                // keyspaces differ until all finish.
                number_row(
                    UNOWNED_KEYS_ROW,
                    self.partition_value(UNOWNED_KEYS_ROW).max(1),
                ),
                number_row(SPLIT_UNDECIDED_ROW, 0),
                handover.commit_row(),
            ]),
        })
    }

    /// The change that turns a single-group cluster, restored from a backup, into group `id` of a partitioned one.
    /// `None` if it is already partitioned.
    pub fn become_group_change(&self, id: u16) -> Option<Change> {
        (!self.is_partitioned() && id > 0).then(|| {
            change([
                number_row(START_ROW, id.into()),
                number_row(END_ROW, SlotRange::ALL.end.into()),
                number_row(UNOWNED_KEYS_ROW, 1),
            ])
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: SplitAttempt = SplitAttempt {
        group: 5000,
        epoch: 1,
    };

    fn with_change(catalog: &Catalog, change: Option<Change>) -> Catalog {
        let mut next = catalog.clone();
        next.apply_change(change.unwrap()).unwrap();
        assert_eq!(Catalog::from_bytes(next.as_bytes()).unwrap(), next);
        next
    }

    fn frozen_catalog() -> Catalog {
        with_change(&Catalog::default(), Catalog::default().freeze_change(FIRST))
    }

    #[test]
    fn neither_group_serves_the_slots_until_the_decision() {
        let parent = frozen_catalog();
        let child = with_change(&parent, parent.fork_change(FIRST));
        assert_eq!(parent.slots().to_string(), "0-4999");
        assert_eq!(child.slots().count(), 0);
        assert_eq!(child.awaited_split(), Some((FIRST, 0)));
        assert_eq!(
            [&parent, &child].map(|catalog| catalog.split_decision(FIRST)),
            [None; 2]
        );

        let parent = with_change(
            &parent,
            parent.commit_split_change(FIRST, [&b"a:1"[..]].into_iter()),
        );
        let child = with_change(&child, child.take_ownership_change(5000));
        assert_eq!(child.slots().to_string(), "5000-16383");
        assert!(parent.is_split_committed(FIRST) && child.is_split_committed(FIRST));
        assert!(
            parent.abort_split_change(FIRST).is_none()
                && child.take_ownership_change(5000).is_none()
        );
        assert_eq!(
            ["a:1", "b:1"].map(|address| parent.departed_to_group(address)),
            [Some(5000), None]
        );
    }

    #[test]
    fn a_parents_commit_does_not_activate_its_child_group() {
        let parent = with_change(&frozen_catalog(), frozen_catalog().fork_change(FIRST));
        let parent = with_change(&parent, parent.take_ownership_change(FIRST.group));
        let second = SplitAttempt {
            group: 9000,
            epoch: 2,
        };
        let parent = with_change(&parent, parent.freeze_change(second));
        let child = with_change(&parent, parent.fork_change(second));
        assert!(child.take_ownership_change(FIRST.group).is_none());
        assert_eq!(
            with_change(&child, child.take_ownership_change(9000))
                .slots()
                .to_string(),
            "9000-16383"
        );
    }

    #[test]
    fn an_abort_is_final_for_its_attempt_only() {
        let unsplit = with_change(
            &frozen_catalog(),
            frozen_catalog().abort_split_change(FIRST),
        );
        assert!(!unsplit.is_partitioned() && !unsplit.has_unowned_keys());
        let second = SplitAttempt { epoch: 2, ..FIRST };
        assert_eq!(unsplit.split_decision(second), None);
        let parent = with_change(&unsplit, unsplit.freeze_change(second));
        assert!(
            parent
                .commit_split_change(FIRST, std::iter::empty())
                .is_none()
        );
        let parent = with_change(
            &parent,
            parent.commit_split_change(second, std::iter::empty()),
        );
        let decisions = [FIRST, second].map(|attempt| parent.split_decision(attempt));
        assert_eq!(
            decisions,
            [SplitDecision::Aborted, SplitDecision::Committed].map(Some)
        );
    }

    #[test]
    fn a_missing_group_is_reported_by_the_owner_of_its_first_slot() {
        let missing = |catalog: &Catalog| catalog.missing_groups().collect::<Vec<_>>();
        let unsplit = Catalog::default();
        let unsplit = with_change(&unsplit, unsplit.recovery_change(1, &[3000, 5000, 9000]));
        assert_eq!(missing(&unsplit), [3000, 5000, 9000]);
        assert_eq!(
            missing(&with_change(&unsplit, unsplit.cede_change(FIRST))),
            [3000]
        );
        let parent = with_change(&unsplit, unsplit.freeze_change(FIRST));
        let child = with_change(&parent, parent.fork_change(FIRST));
        assert_eq!(
            missing(&with_change(&child, child.take_ownership_change(5000))),
            [9000]
        );
    }

    #[test]
    fn a_group_cedes_only_what_it_claims() {
        for (group, slots) in [(100, "0-99"), (5000, "0-4999"), (9000, "0-8999")] {
            let ceded = with_change(
                &frozen_catalog(),
                frozen_catalog().cede_change(SplitAttempt { group, epoch: 3 }),
            );
            assert_eq!(ceded.slots().to_string(), slots);
            assert!(ceded.undecided_split().is_none() && ceded.has_unowned_keys());
            assert!(
                ceded
                    .cede_change(SplitAttempt { group, epoch: 4 })
                    .is_none()
            );
        }
        let restored = with_change(
            &Catalog::default(),
            Catalog::default().become_group_change(6000),
        );
        assert!(
            restored.cede_change(FIRST).is_none() && restored.become_group_change(7000).is_none()
        );
        assert_eq!(restored.slots().to_string(), "6000-16383");
    }
}
