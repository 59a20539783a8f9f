//! Single ownership, checked for every command that any shard runs.
//!
//! The simulator keeps its own record of the splits, from the logs and from the commits of the nodes that stay. A
//! shard may run a command on a slot only if that record gives the slot to its group at its position in the log.

use std::cell::RefCell;
use std::ops::Range;

use futures::channel::mpsc::UnboundedSender;

use quorate::log::Position;
use quorate::raft::group_of;
use quorate::raft::probe::Members;
use quorate::rt::sim;
use quorate::slot::SlotRange;

use crate::cluster::number_at;

#[derive(Debug, Clone)]
pub struct Split {
    /// The split entry.
    pub at: Position,
    pub group: u16,
    /// Machines.
    pub leaving: Vec<u64>,
}

impl Split {
    fn parent(&self) -> u16 {
        group_of(self.at.term)
    }
}

/// The moments of a split at which a fault does most harm.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    Proposed,
    Committed,
    Forked,
    /// The old group is about to remove a node that has left.
    Released,
}

/// A split has reached a stage on a machine.
pub type Moment = (Stage, u64, Split);

#[derive(Default)]
pub struct Splits {
    /// All that any leader has appended.
    proposed: RefCell<Vec<Split>>,
    /// Those that their group has neither committed nor replaced.
    pending: RefCell<Vec<Split>>,
    committed: RefCell<Vec<Split>>,
    /// Machines that are voters in some fork entry.
    forked: RefCell<Vec<u64>>,
    pub listener: RefCell<Option<UnboundedSender<Moment>>>,
}

impl Splits {
    /// Notes the first append of a membership entry, which follows `previous` and replaces `before`.
    pub fn appended(&self, previous: Position, before: &Members, at: Position, after: &Members) {
        let Some((_, group)) = before.leaving.first().or(after.leaving.first()) else {
            return;
        };
        if before.leaving.is_empty() {
            let leaving = after.leaving.iter().map(|one| number_at(&one.0)).collect();
            let group = *group;
            let split = Split { at, group, leaving };
            self.proposed.borrow_mut().push(split.clone());
            self.pending.borrow_mut().push(split.clone());
            return self.announce(Stage::Proposed, &split);
        }
        let proposed = self.proposed.borrow();
        let split = proposed.iter().rfind(|one| one.group == *group);
        let split = split.expect("every mark comes from a split entry");
        if group_of(at.term) != group_of(previous.term) {
            self.forked.borrow_mut().extend(&split.leaving);
            self.announce(Stage::Forked, split);
        } else if after.leaving.len() < before.leaving.len() {
            self.announce(Stage::Released, split);
        }
    }

    /// Notes that `machine` has committed the log that ends at `last`, whose entries `at_index` finds.
    pub fn commit(&self, machine: u64, last: Position, at_index: impl Fn(u64) -> Position) {
        let is_decided = |one: &mut Split| {
            let is_past = group_of(last.term) == one.parent() && last.index >= one.at.index;
            is_past && !one.leaving.contains(&machine)
        };
        for split in self.pending.borrow_mut().extract_if(.., is_decided) {
            if at_index(split.at.index) == split.at {
                self.announce(Stage::Committed, &split);
                self.committed.borrow_mut().push(split);
            }
        }
    }

    fn announce(&self, stage: Stage, split: &Split) {
        if let Some(listener) = &*self.listener.borrow() {
            // Nobody listens once the faults have ended.
            drop(listener.unbounded_send((stage, sim::current().machine, split.clone())));
        }
    }

    pub fn committed(&self) -> Vec<Split> {
        self.committed.borrow().clone()
    }

    /// The group that a committed split has given `machine` to.
    pub fn destination(&self, machine: u64) -> Option<u16> {
        let committed = self.committed.borrow();
        let split = committed.iter().rfind(|one| one.leaving.contains(&machine));
        split.map(|split| split.group)
    }

    pub fn has_forked(&self, machine: u64) -> bool {
        self.forked.borrow().contains(&machine)
    }

    /// The slots of `group` once its log is applied up to `index`. `None` if there is no such group by then.
    pub fn slots(&self, group: u16, index: u64) -> Option<Range<u16>> {
        let committed = self.committed.borrow();
        let applied = committed.iter().filter(|one| one.at.index <= index);
        let first_end = match applied.clone().find(|one| one.group == group) {
            Some(birth) => self.slots(birth.parent(), birth.at.index - 1)?.end,
            None if group == 0 => SlotRange::ALL.end,
            None => return None,
        };
        let children = applied.filter(|one| one.parent() == group);
        Some(group..children.map(|one| one.group).fold(first_end, u16::min))
    }

    /// A shard of `machine`, which has applied the log up to `index`, runs a command on `slot` as part of `group`.
    pub fn check(&self, machine: u64, group: u16, slot: u16, index: u64) -> Result<(), String> {
        let committed = self.committed.borrow();
        let has_left = |one: &&Split| {
            one.parent() == group && one.at.index < index && one.leaving.contains(&machine)
        };
        let why = match (self.slots(group, index), committed.iter().find(has_left)) {
            (None, _) => "which no committed split has made".to_string(),
            (Some(slots), _) if !slots.contains(&slot) => format!("which owns {slots:?}"),
            (_, Some(split)) => format!("which it left by {split:?}"),
            _ => return Ok(()),
        };
        Err(format!(
            "serves slot {slot} at index {index} for group {group}, {why}"
        ))
    }
}
