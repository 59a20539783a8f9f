//! Transfers slot ownership between Raft groups, from cluster version 3 on: by a split, or by a forced recovery after
//! quorum loss. A group's id is its first slot.
//!
//! In a split, some learners leave a group and form a new one with the upper part of its slots. The *split entry* is
//! the last log entry that both groups have, and the *fork entry* is the first that only the new group has (see
//! `raft/lineage.rs`). A split is a two-phase commit that the old group coordinates. The steps *freeze* and *await* are
//! its prepare phase.
//!
//! | step | logged by | effect |
//! |---|---|---|
//! | freeze | both groups (the split entry) | The old group stops serving the slots, but keeps their keys. |
//! | await | new group (the fork entry) | The new group exists, but serves no slots yet. |
//! | commit or abort | old group | The first decision is final. After an abort, the old group serves the slots again. |
//! | take ownership | new group | The new group serves the slots, once the old group has confirmed the commit. |
//!
//! The state is kept in these rows of the catalog (the replicated state other than keys), in addition to the rows
//! described in `owned_slots.rs`:
//!
//! | row | value (decimal) |
//! |---|---|
//! | `epoch` | The epoch of the last split in this log. Each attempt at a split has a higher epoch. |
//! | `undecided` | Has the value 1 while that split is neither committed nor aborted. |
//! | `awaited` | New group only: the end of the slot range that it will own once the split commits. |
//! | `parent` | New group only: the id of the group that coordinates the split. |
//! | `given:GROUP` | The epoch, plus 1, of the committed split that gave slots to `GROUP`. |
//! | `left:ADDRESS` | The id of the group to which a split moved the node at `ADDRESS`. |
//! | `generation` | See [`Catalog::generation`]. |
//! | `missing:GROUP` | Has the value 1 if `GROUP` is one of the [`Catalog::missing_groups`]. |

use crate::base::slot::SlotRange;

use super::owned_slots::{
    END_ROW, PLANNED_GROUPS_ROW, RELEASED_END_SLOT_ROW, START_ROW, UNOWNED_KEYS_ROW, number_row,
    parse_number,
};
use super::{Catalog, CatalogChange, Row, Table};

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

/// One attempt at a split: the id of the new group, and the epoch that identifies the attempt.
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

pub(super) fn change_from_rows(rows: impl IntoIterator<Item = Row>) -> CatalogChange {
    CatalogChange {
        only_if_uninitialized: false,
        rows: rows.into_iter().collect(),
    }
}

impl Catalog {
    /// The recovery generation: 0 initially, and raised by each forced recovery, because log indexes are reused after
    /// one. A group created by a split inherits its parent's generation.
    #[inline]
    pub fn generation(&self) -> u32 {
        self.generation
    }

    /// The catalog change that records a forced recovery: its new `generation`, and the `missing` groups. `None` unless
    /// the generation is newer.
    pub fn change_to_record_recovery(
        &self,
        generation: u32,
        missing: &[u16],
    ) -> Option<CatalogChange> {
        let missing = missing
            .iter()
            .map(|group| number_row(format!("{MISSING_GROUP_PREFIX}{group}").as_bytes(), 1));
        (generation > self.generation).then(|| {
            change_from_rows(missing.chain([number_row(GENERATION_ROW, generation.into())]))
        })
    }

    /// The groups that may own some of this group's slots. A forced recovery assumed that they were down, and no node
    /// could confirm whether the split that created them had committed.
    pub fn missing_groups(&self) -> impl Iterator<Item = u16> {
        let slots = self.home_range();
        self.rows_of(Table::Partition)
            .filter_map(|(name, _)| {
                parse_number(name.strip_prefix(MISSING_GROUP_PREFIX.as_bytes())?)
            })
            .map(|group| group as u16)
            .filter(move |group| slots.start < *group && *group < slots.end)
    }

    /// The epoch of the last split in this log; 0 if no split has recorded an epoch.
    pub fn split_epoch(&self) -> u32 {
        self.partition_row_value(EPOCH_ROW) as u32
    }

    /// The split that this group coordinates and has neither committed nor aborted yet.
    pub fn undecided_split(&self) -> Option<SplitAttempt> {
        (self.partition_row_value(SPLIT_UNDECIDED_ROW) > 0).then(|| SplitAttempt {
            group: self.home_range().end,
            epoch: self.split_epoch(),
        })
    }

    /// The split that created this group, and the id of the parent group that will commit or abort it. `None` once this
    /// group owns its slots.
    pub fn awaited_split(&self) -> Option<(SplitAttempt, u16)> {
        let attempt = SplitAttempt {
            group: self.group_id(),
            epoch: self.split_epoch(),
        };
        (self.partition_row_value(PENDING_END_SLOT_ROW) > 0)
            .then(|| (attempt, self.partition_row_value(PARENT_ROW) as u16))
    }

    /// The slots that this group serves, and those that an undecided split may yet give to it.
    pub fn claimed_slots(&self) -> SlotRange {
        let end = match self.undecided_split() {
            Some(_) => self.partition_row_value(RELEASED_END_SLOT_ROW),
            None => self.partition_row_value(PENDING_END_SLOT_ROW),
        };
        let slots = self.home_range();
        SlotRange {
            end: slots.end.max(end as u16),
            ..slots
        }
    }

    /// Whether `attempt` was committed or aborted, according to this group's log. `None` if no decision has been
    /// applied yet.
    pub fn split_decision(&self, attempt: SplitAttempt) -> Option<SplitDecision> {
        let open = self
            .undecided_split()
            .or(self.awaited_split().map(|(open, _)| open));
        if self.is_split_committed(attempt) {
            return Some(SplitDecision::Committed);
        }
        (open != Some(attempt) && attempt.epoch <= self.split_epoch())
            .then_some(SplitDecision::Aborted)
    }

    pub fn is_split_committed(&self, attempt: SplitAttempt) -> bool {
        self.partition_row_value(&attempt.commit_row_name()) == u64::from(attempt.epoch) + 1
    }

    /// The group to which a split moved the node at `address`.
    pub fn group_of_moved_node(&self, address: &str) -> Option<u16> {
        Some(self.partition_row_value(&departure_row_name(address.as_bytes())) as u16)
            .filter(|group| *group > 0)
    }

    /// The catalog change that the split entry applies: the old group stops serving the slots that will move. `None`
    /// unless both the old and the new group would have slots.
    pub fn change_to_freeze_slots(&self, attempt: SplitAttempt) -> Option<CatalogChange> {
        let mut change = self.change_to_release_slots(attempt.group)?;
        change.rows.extend([
            number_row(EPOCH_ROW, attempt.epoch.into()),
            number_row(SPLIT_UNDECIDED_ROW, 1),
        ]);
        change
            .rows
            .extend(self.rows_to_promise_moved_slots(attempt.group));
        Some(change)
    }

    /// The catalog change that the fork entry applies: this becomes the new group's catalog, with no slots yet. `None`
    /// unless the split entry of `attempt` has been applied and the split is undecided.
    pub fn change_to_await_slots(&self, attempt: SplitAttempt) -> Option<CatalogChange> {
        (self.undecided_split() == Some(attempt)).then(|| {
            change_from_rows(
                [
                    number_row(START_ROW, attempt.group.into()),
                    number_row(
                        PENDING_END_SLOT_ROW,
                        self.partition_row_value(RELEASED_END_SLOT_ROW),
                    ),
                    number_row(PARENT_ROW, self.group_id().into()),
                    number_row(SPLIT_UNDECIDED_ROW, 0),
                    number_row(RELEASED_END_SLOT_ROW, 0),
                    number_row(PLANNED_GROUPS_ROW, 0),
                ]
                .into_iter()
                .chain(self.rows_to_forget_ended_moves())
                .chain(self.rows_to_forget_transactions()),
            )
        })
    }

    /// The catalog change that commits the split, transferring the frozen slots to the nodes at `addresses`. `None` if
    /// the split is already decided.
    pub fn change_to_commit_split<'a>(
        &self,
        attempt: SplitAttempt,
        addresses: impl Iterator<Item = &'a [u8]>,
    ) -> Option<CatalogChange> {
        let left =
            addresses.map(|address| number_row(&departure_row_name(address), attempt.group.into()));
        (self.undecided_split() == Some(attempt)).then(|| {
            change_from_rows(
                left.chain([number_row(SPLIT_UNDECIDED_ROW, 0), attempt.commit_row()])
                    .chain(self.rows_to_end_split(true)),
            )
        })
    }

    /// The catalog change that aborts the split, so that the old group serves the frozen slots again. `None` if the
    /// split is already decided.
    pub fn change_to_abort_split(&self, attempt: SplitAttempt) -> Option<CatalogChange> {
        (self.undecided_split() == Some(attempt)).then(|| {
            let slots = self.claimed_slots();
            let end = if slots == SlotRange::ALL && self.slot_owners().slots_of(slots).is_all() {
                0
            } else {
                slots.end
            };
            change_from_rows(
                [
                    number_row(END_ROW, end.into()),
                    number_row(SPLIT_UNDECIDED_ROW, 0),
                    number_row(RELEASED_END_SLOT_ROW, 0),
                    number_row(UNOWNED_KEYS_ROW, 0),
                ]
                .into_iter()
                .chain(self.rows_to_end_split(false)),
            )
        })
    }

    /// The catalog change that lets the new `group` serve its slots. `None` unless this catalog belongs to that group,
    /// and the group is still waiting for its slots. The id is checked because a group's log also holds the splits that
    /// created its ancestors.
    pub fn change_to_take_ownership(&self, group: u16) -> Option<CatalogChange> {
        let (attempt, _) = self
            .awaited_split()
            .filter(|(attempt, _)| attempt.group == group)?;
        Some(change_from_rows(
            [
                number_row(END_ROW, self.partition_row_value(PENDING_END_SLOT_ROW)),
                number_row(PENDING_END_SLOT_ROW, 0),
                number_row(PARENT_ROW, 0),
                attempt.commit_row(),
            ]
            .into_iter()
            .chain(self.rows_to_end_split(true)),
        ))
    }

    /// The catalog change that gives up all slots from `attempt.group` upwards. Used when the new group already owns
    /// them, but the split's commit is missing from this group's log. Also ends an undecided split. `None` if this
    /// group claims none of the slots.
    pub fn change_to_cede_slots(&self, attempt: SplitAttempt) -> Option<CatalogChange> {
        let claimed = self.claimed_slots();
        let is_inside = claimed.start < attempt.group && attempt.group < claimed.end;
        is_inside.then(|| match self.awaited_split() {
            Some(_) => change_from_rows([number_row(PENDING_END_SLOT_ROW, attempt.group.into())]),
            None => change_from_rows(
                [
                    number_row(END_ROW, attempt.group.into()),
                    number_row(RELEASED_END_SLOT_ROW, claimed.end.into()),
                    // If the row is already 2 (replicas may delete the keys of other groups), keep that value: replicas may
                    // already be deleting those keys, and their keyspaces differ until all have finished.
                    number_row(
                        UNOWNED_KEYS_ROW,
                        self.partition_row_value(UNOWNED_KEYS_ROW).max(1),
                    ),
                    number_row(SPLIT_UNDECIDED_ROW, 0),
                    attempt.commit_row(),
                ]
                .into_iter()
                .chain(self.rows_to_end_split(false)),
            ),
        })
    }

    /// The catalog change that turns a single-group cluster, restored from a backup, into group `id` of a partitioned
    /// one. `None` if it is already partitioned.
    pub fn change_to_become_group(&self, id: u16) -> Option<CatalogChange> {
        (!self.is_partitioned() && id > 0).then(|| {
            change_from_rows([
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

    const FIRST_SPLIT: SplitAttempt = SplitAttempt {
        group: 5000,
        epoch: 1,
    };

    fn apply_and_check_round_trip(catalog: &Catalog, change: Option<CatalogChange>) -> Catalog {
        let mut next = catalog.clone();
        next.apply_change(change.unwrap()).unwrap();
        assert_eq!(Catalog::from_bytes(next.as_bytes()).unwrap(), next);
        next
    }

    fn frozen_catalog() -> Catalog {
        apply_and_check_round_trip(
            &Catalog::default(),
            Catalog::default().change_to_freeze_slots(FIRST_SPLIT),
        )
    }

    #[test]
    fn neither_group_serves_the_moving_slots_until_the_split_commits() {
        let parent = frozen_catalog();
        let child = apply_and_check_round_trip(&parent, parent.change_to_await_slots(FIRST_SPLIT));
        assert_eq!(parent.home_range().to_string(), "0-4999");
        assert_eq!(child.home_range().count(), 0);
        assert_eq!(child.awaited_split(), Some((FIRST_SPLIT, 0)));
        assert_eq!(
            [&parent, &child].map(|catalog| catalog.split_decision(FIRST_SPLIT)),
            [None; 2]
        );

        let parent = apply_and_check_round_trip(
            &parent,
            parent.change_to_commit_split(FIRST_SPLIT, [&b"a:1"[..]].into_iter()),
        );
        let child = apply_and_check_round_trip(&child, child.change_to_take_ownership(5000));
        assert_eq!(child.home_range().to_string(), "5000-16383");
        assert!(parent.is_split_committed(FIRST_SPLIT) && child.is_split_committed(FIRST_SPLIT));
        assert!(
            parent.change_to_abort_split(FIRST_SPLIT).is_none()
                && child.change_to_take_ownership(5000).is_none()
        );
        assert_eq!(
            ["a:1", "b:1"].map(|address| parent.group_of_moved_node(address)),
            [Some(5000), None]
        );
    }

    #[test]
    fn take_ownership_for_an_ancestor_group_does_not_give_a_child_its_slots() {
        let parent = apply_and_check_round_trip(
            &frozen_catalog(),
            frozen_catalog().change_to_await_slots(FIRST_SPLIT),
        );
        let parent =
            apply_and_check_round_trip(&parent, parent.change_to_take_ownership(FIRST_SPLIT.group));
        let second = SplitAttempt {
            group: 9000,
            epoch: 2,
        };
        let parent = apply_and_check_round_trip(&parent, parent.change_to_freeze_slots(second));
        let child = apply_and_check_round_trip(&parent, parent.change_to_await_slots(second));
        assert!(child.change_to_take_ownership(FIRST_SPLIT.group).is_none());
        assert_eq!(
            apply_and_check_round_trip(&child, child.change_to_take_ownership(9000))
                .home_range()
                .to_string(),
            "9000-16383"
        );
    }

    #[test]
    fn an_aborted_split_cannot_commit_but_a_later_attempt_can() {
        let unsplit = apply_and_check_round_trip(
            &frozen_catalog(),
            frozen_catalog().change_to_abort_split(FIRST_SPLIT),
        );
        assert!(!unsplit.is_partitioned() && !unsplit.has_unowned_keys());
        let second = SplitAttempt {
            epoch: 2,
            ..FIRST_SPLIT
        };
        assert_eq!(unsplit.split_decision(second), None);
        let parent = apply_and_check_round_trip(&unsplit, unsplit.change_to_freeze_slots(second));
        assert!(
            parent
                .change_to_commit_split(FIRST_SPLIT, std::iter::empty())
                .is_none()
        );
        let parent = apply_and_check_round_trip(
            &parent,
            parent.change_to_commit_split(second, std::iter::empty()),
        );
        let decisions = [FIRST_SPLIT, second].map(|attempt| parent.split_decision(attempt));
        assert_eq!(
            decisions,
            [SplitDecision::Aborted, SplitDecision::Committed].map(Some)
        );
    }

    #[test]
    fn a_missing_group_is_reported_by_the_owner_of_its_first_slot() {
        let missing = |catalog: &Catalog| catalog.missing_groups().collect::<Vec<_>>();
        let unsplit = Catalog::default();
        let unsplit = apply_and_check_round_trip(
            &unsplit,
            unsplit.change_to_record_recovery(1, &[3000, 5000, 9000]),
        );
        assert_eq!(missing(&unsplit), [3000, 5000, 9000]);
        assert_eq!(
            missing(&apply_and_check_round_trip(
                &unsplit,
                unsplit.change_to_cede_slots(FIRST_SPLIT)
            )),
            [3000]
        );
        let parent =
            apply_and_check_round_trip(&unsplit, unsplit.change_to_freeze_slots(FIRST_SPLIT));
        let child = apply_and_check_round_trip(&parent, parent.change_to_await_slots(FIRST_SPLIT));
        assert_eq!(
            missing(&apply_and_check_round_trip(
                &child,
                child.change_to_take_ownership(5000)
            )),
            [9000]
        );
    }

    #[test]
    fn a_group_cedes_slots_only_within_its_claimed_range() {
        for (group, slots) in [(100, "0-99"), (5000, "0-4999"), (9000, "0-8999")] {
            let ceded = apply_and_check_round_trip(
                &frozen_catalog(),
                frozen_catalog().change_to_cede_slots(SplitAttempt { group, epoch: 3 }),
            );
            assert_eq!(ceded.home_range().to_string(), slots);
            assert!(ceded.undecided_split().is_none() && ceded.has_unowned_keys());
            assert!(
                ceded
                    .change_to_cede_slots(SplitAttempt { group, epoch: 4 })
                    .is_none()
            );
        }
        let restored = apply_and_check_round_trip(
            &Catalog::default(),
            Catalog::default().change_to_become_group(6000),
        );
        assert!(
            restored.change_to_cede_slots(FIRST_SPLIT).is_none()
                && restored.change_to_become_group(7000).is_none()
        );
        assert_eq!(restored.home_range().to_string(), "6000-16383");
    }
}
