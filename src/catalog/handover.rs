//! How slots change hands from cluster version 3 on: by a decision in the old group's log, or by a forced recovery.
//!
//! | step | log | effect |
//! |---|---|---|
//! | freeze | both | The split entry. The old group stops serving the slots, and keeps their keys. |
//! | await | new | The fork entry. The new group serves nothing yet. |
//! | give, or abort | old | The decision: the first one counts. After an abort the old group serves the slots again. |
//! | own | new | Once the old group has confirmed that it gave them. |
//!
//! | row, in addition to those of `owned_slots.rs` | value, in digits |
//! |---|---|
//! | `epoch` | the epoch of the last split in this log |
//! | `undecided` | 1 until that split is decided |
//! | `awaited`, `parent` | in the new group, until it owns them: the end of its slots, and the group that decides |
//! | `given:GROUP` | 1 + the epoch of the split that has given slots to that group |
//! | `left:ADDRESS` | the group that the node at this address has left for |
//! | `generation` | see [`Catalog::generation`] |
//! | `missing:GROUP` | 1; see [`Catalog::missing_groups`] |

use crate::base::slot::SlotRange;

use super::owned_slots::{END, PLANNED, RELEASED, START, UNOWNED, parse, row};
use super::{Catalog, Change, Row, Table};

const EPOCH: &[u8] = b"epoch";
const UNDECIDED: &[u8] = b"undecided";
const AWAITED: &[u8] = b"awaited";
const PARENT: &[u8] = b"parent";
pub(super) const GENERATION: &[u8] = b"generation";
const GIVEN: &str = "given:";
const LEFT: &str = "left:";
const MISSING: &str = "missing:";

pub(super) fn is_known(name: &[u8]) -> bool {
    [EPOCH, UNDECIDED, AWAITED, PARENT, GENERATION].contains(&name)
        || [GIVEN, LEFT, MISSING]
            .iter()
            .any(|prefix| name.starts_with(prefix.as_bytes()))
}

/// One attempt at a split: the new group, and its epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Handover {
    pub group: u16,
    pub epoch: u32,
}

/// How the old group has ended a split.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Decision {
    Given,
    Aborted,
}

impl Handover {
    fn given_name(self) -> Vec<u8> {
        format!("{GIVEN}{}", self.group).into_bytes()
    }

    fn given_row(self) -> Row {
        row(&self.given_name(), u64::from(self.epoch) + 1)
    }
}

fn left_name(address: &[u8]) -> Vec<u8> {
    [LEFT.as_bytes(), address].concat()
}

fn change(rows: impl IntoIterator<Item = Row>) -> Change {
    Change {
        is_initial: false,
        rows: rows.into_iter().collect(),
    }
}

impl Catalog {
    /// Rises with each forced recovery, after which log indexes are reused. 0 before the first; a split inherits it.
    #[inline]
    pub fn generation(&self) -> u32 {
        self.generation
    }

    /// The change that starts `generation` and records the `missing` groups. `None` unless the generation is newer.
    pub fn recovery_change(&self, generation: u32, missing: &[u16]) -> Option<Change> {
        let missing = missing
            .iter()
            .map(|group| row(format!("{MISSING}{group}").as_bytes(), 1));
        (generation > self.generation)
            .then(|| change(missing.chain([row(GENERATION, generation.into())])))
    }

    /// The groups that may own some of this one's slots: a forced recovery assumed them down, and no node could confirm
    /// their split.
    pub fn missing_groups(&self) -> impl Iterator<Item = u16> {
        let slots = self.slots();
        self.rows_of(Table::Partition)
            .filter_map(|(name, _)| parse(name.strip_prefix(MISSING.as_bytes())?))
            .map(|group| group as u16)
            .filter(move |group| slots.start < *group && *group < slots.end)
    }

    /// The epoch of the last split in this log; 0 if none had one.
    pub fn split_epoch(&self) -> u32 {
        self.number(EPOCH) as u32
    }

    /// The split that this group has yet to decide.
    pub fn undecided(&self) -> Option<Handover> {
        (self.number(UNDECIDED) > 0).then(|| Handover {
            group: self.slots().end,
            epoch: self.split_epoch(),
        })
    }

    /// The split that created this group, and the parent group that decides it. `None` once this group owns its slots.
    pub fn awaited(&self) -> Option<(Handover, u16)> {
        let handover = Handover {
            group: self.slots().start,
            epoch: self.split_epoch(),
        };
        (self.number(AWAITED) > 0).then(|| (handover, self.number(PARENT) as u16))
    }

    /// The slots that this group serves, and those that an undecided split may yet give to it.
    pub fn claimed_slots(&self) -> SlotRange {
        let end = match self.undecided() {
            Some(_) => self.number(RELEASED),
            None => self.number(AWAITED),
        };
        let slots = self.slots();
        SlotRange {
            end: slots.end.max(end as u16),
            ..slots
        }
    }

    /// How a split of this log has ended. `None` if it has not, as far as the log is applied.
    pub fn decision(&self, handover: Handover) -> Option<Decision> {
        let open = self.undecided().or(self.awaited().map(|(open, _)| open));
        if self.is_given(handover) {
            return Some(Decision::Given);
        }
        (open != Some(handover) && handover.epoch <= self.split_epoch())
            .then_some(Decision::Aborted)
    }

    pub fn is_given(&self, handover: Handover) -> bool {
        self.number(&handover.given_name()) == u64::from(handover.epoch) + 1
    }

    /// The group that the node at `address` has left for in a split.
    pub fn left_for(&self, address: &str) -> Option<u16> {
        Some(self.number(&left_name(address.as_bytes())) as u16).filter(|group| *group > 0)
    }

    /// The change that the split entry applies. `None` unless both sides would have slots.
    pub fn freeze_change(&self, handover: Handover) -> Option<Change> {
        let mut change = self.release_change(handover.group)?;
        change
            .rows
            .extend([row(EPOCH, handover.epoch.into()), row(UNDECIDED, 1)]);
        Some(change)
    }

    /// The change that the fork entry applies. `None` unless it follows the split entry.
    pub fn fork_change(&self, handover: Handover) -> Option<Change> {
        (self.undecided() == Some(handover)).then(|| {
            change([
                row(START, handover.group.into()),
                row(AWAITED, self.number(RELEASED)),
                row(PARENT, self.slots().start.into()),
                row(UNDECIDED, 0),
                row(RELEASED, 0),
                row(PLANNED, 0),
            ])
        })
    }

    /// The change that gives the frozen slots to the nodes at `addresses`. `None` if the split is already decided.
    pub fn give_change<'a>(
        &self,
        handover: Handover,
        addresses: impl Iterator<Item = &'a [u8]>,
    ) -> Option<Change> {
        let left = addresses.map(|address| row(&left_name(address), handover.group.into()));
        (self.undecided() == Some(handover))
            .then(|| change(left.chain([row(UNDECIDED, 0), handover.given_row()])))
    }

    /// The change that takes the frozen slots back. `None` if the split is already decided.
    pub fn abort_change(&self, handover: Handover) -> Option<Change> {
        (self.undecided() == Some(handover)).then(|| {
            let slots = self.claimed_slots();
            let end = if slots == SlotRange::ALL {
                0
            } else {
                slots.end
            };
            change([
                row(END, end.into()),
                row(UNDECIDED, 0),
                row(RELEASED, 0),
                row(UNOWNED, 0),
            ])
        })
    }

    /// The change that lets the new `group` serve its slots. `None` unless that group is awaiting them: a log also
    /// holds the splits that created the group's ancestors.
    pub fn own_change(&self, group: u16) -> Option<Change> {
        let (handover, _) = self.awaited().filter(|(one, _)| one.group == group)?;
        Some(change([
            row(END, self.number(AWAITED)),
            row(AWAITED, 0),
            row(PARENT, 0),
            handover.given_row(),
        ]))
    }

    /// The change that cedes slots to a group that got them in a split which this log has lost. Also ends an undecided
    /// split. `None` if this group claims none of the slots.
    pub fn cede_change(&self, handover: Handover) -> Option<Change> {
        let claimed = self.claimed_slots();
        let is_inside = claimed.start < handover.group && handover.group < claimed.end;
        is_inside.then(|| match self.awaited() {
            Some(_) => change([row(AWAITED, handover.group.into())]),
            None => change([
                row(END, handover.group.into()),
                row(RELEASED, claimed.end.into()),
                // Replicas that have begun to drop keys differ until they are done.
                row(UNOWNED, self.number(UNOWNED).max(1)),
                row(UNDECIDED, 0),
                handover.given_row(),
            ]),
        })
    }

    /// The change that turns a single-group cluster, restored from a backup, into group `id` of a partitioned one.
    /// `None` if it is already partitioned.
    pub fn become_group_change(&self, id: u16) -> Option<Change> {
        (!self.is_partitioned() && id > 0).then(|| {
            change([
                row(START, id.into()),
                row(END, SlotRange::ALL.end.into()),
                row(UNOWNED, 1),
            ])
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: Handover = Handover {
        group: 5000,
        epoch: 1,
    };

    fn after(catalog: &Catalog, change: Option<Change>) -> Catalog {
        let mut next = catalog.clone();
        next.apply_change(change.unwrap()).unwrap();
        assert_eq!(Catalog::from_image(next.image()).unwrap(), next);
        next
    }

    fn frozen() -> Catalog {
        after(&Catalog::default(), Catalog::default().freeze_change(FIRST))
    }

    #[test]
    fn neither_group_serves_the_slots_until_the_decision() {
        let parent = frozen();
        let child = after(&parent, parent.fork_change(FIRST));
        assert_eq!(parent.slots().to_string(), "0-4999");
        assert_eq!(child.slots().count(), 0);
        assert_eq!(child.awaited(), Some((FIRST, 0)));
        assert_eq!([&parent, &child].map(|one| one.decision(FIRST)), [None; 2]);

        let parent = after(
            &parent,
            parent.give_change(FIRST, [&b"a:1"[..]].into_iter()),
        );
        let child = after(&child, child.own_change(5000));
        assert_eq!(child.slots().to_string(), "5000-16383");
        assert!(parent.is_given(FIRST) && child.is_given(FIRST));
        assert!(parent.abort_change(FIRST).is_none() && child.own_change(5000).is_none());
        assert_eq!(
            ["a:1", "b:1"].map(|one| parent.left_for(one)),
            [Some(5000), None]
        );
    }

    #[test]
    fn the_slots_given_to_a_parent_are_not_those_of_its_child() {
        let parent = after(&frozen(), frozen().fork_change(FIRST));
        let parent = after(&parent, parent.own_change(FIRST.group));
        let second = Handover {
            group: 9000,
            epoch: 2,
        };
        let parent = after(&parent, parent.freeze_change(second));
        let child = after(&parent, parent.fork_change(second));
        assert!(child.own_change(FIRST.group).is_none());
        assert_eq!(
            after(&child, child.own_change(9000)).slots().to_string(),
            "9000-16383"
        );
    }

    #[test]
    fn an_abort_is_final_for_its_attempt_only() {
        let unsplit = after(&frozen(), frozen().abort_change(FIRST));
        assert!(!unsplit.is_partitioned() && !unsplit.has_unowned_keys());
        let second = Handover { epoch: 2, ..FIRST };
        assert_eq!(unsplit.decision(second), None);
        let parent = after(&unsplit, unsplit.freeze_change(second));
        assert!(parent.give_change(FIRST, std::iter::empty()).is_none());
        let parent = after(&parent, parent.give_change(second, std::iter::empty()));
        let decisions = [FIRST, second].map(|one| parent.decision(one));
        assert_eq!(decisions, [Decision::Aborted, Decision::Given].map(Some));
    }

    #[test]
    fn a_group_is_missing_for_whichever_group_has_its_first_slot() {
        let missing = |catalog: &Catalog| catalog.missing_groups().collect::<Vec<_>>();
        let unsplit = Catalog::default();
        let unsplit = after(&unsplit, unsplit.recovery_change(1, &[3000, 5000, 9000]));
        assert_eq!(missing(&unsplit), [3000, 5000, 9000]);
        assert_eq!(
            missing(&after(&unsplit, unsplit.cede_change(FIRST))),
            [3000]
        );
        let parent = after(&unsplit, unsplit.freeze_change(FIRST));
        let child = after(&parent, parent.fork_change(FIRST));
        assert_eq!(missing(&after(&child, child.own_change(5000))), [9000]);
    }

    #[test]
    fn a_group_cedes_only_what_it_claims() {
        for (group, slots) in [(100, "0-99"), (5000, "0-4999"), (9000, "0-8999")] {
            let ceded = after(
                &frozen(),
                frozen().cede_change(Handover { group, epoch: 3 }),
            );
            assert_eq!(ceded.slots().to_string(), slots);
            assert!(ceded.undecided().is_none() && ceded.has_unowned_keys());
            assert!(ceded.cede_change(Handover { group, epoch: 4 }).is_none());
        }
        let restored = after(
            &Catalog::default(),
            Catalog::default().become_group_change(6000),
        );
        assert!(
            restored.cede_change(FIRST).is_none() && restored.become_group_change(7000).is_none()
        );
        assert_eq!(restored.slots().to_string(), "6000-16383");
    }
}
