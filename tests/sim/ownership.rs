//! Checks, for every command that any node runs, that exactly one Raft group owns the command's hash slot.
//!
//! A split moves slots and nodes from a parent group to a new one. The parent logs a *split entry*, the leaving nodes
//! start the new group's log with a *fork entry*, and the parent then logs its *decision*: commit or abort. A group's
//! id is its first slot. Its *epoch* distinguishes the logs that have used that id: a retried split or a forced
//! recovery starts a higher one.
//!
//! The simulator keeps its own record of the splits and their decisions, built from the entries that nodes append and
//! from those that the parent's remaining nodes commit. A node may run a command on a slot only if, according to that
//! record, its group owns the slot at the node's applied log index. [`SlotOwnerChecker`] needs no such record, so its
//! check also holds across forced recoveries.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;

use futures::channel::mpsc::UnboundedSender;

use quorate::base::slot::SlotRange;
use quorate::node::simulated::{SplitAttempt, SplitDecision};
use quorate::raft::probe::{GroupEpoch, MembershipEntry, group_epoch_of};
use quorate::raft::{SplitTarget, group_of};
use quorate::rt::sim;
use quorate::storage::log::Position;

use crate::cluster::machine_number;
use crate::record::History;

#[derive(Debug, Clone)]
pub struct Split {
    /// The position of the split entry.
    pub position: Position,
    /// The id of the new group, which is its first slot.
    pub group: u16,
    /// The numbers of the machines that move to the new group.
    pub leaving: Vec<u64>,
    /// The new group's epoch in this attempt to split. `None` if the split is final without a decision, as at
    /// bootstrap.
    epoch: Option<u32>,
    /// The first decision in the parent's committed log, with its index.
    decision: Option<(SplitDecision, u64)>,
    /// The index up to which the parent's log has been searched for the decision.
    decision_search_index: u64,
}

impl Split {
    fn parent(&self) -> u16 {
        group_of(self.position.term)
    }

    fn is_final(&self) -> bool {
        self.epoch.is_none() || matches!(self.decision, Some((SplitDecision::Committed, _)))
    }

    /// Whether an abort has returned the slots to the parent by the time it applies the entry after `index`.
    fn is_aborted_as_of(&self, index: u64) -> bool {
        matches!(self.decision, Some((SplitDecision::Aborted, at)) if at <= index.saturating_add(1))
    }
}

/// The stages of a split, at which the simulation injects faults because they do most harm there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SplitStage {
    SplitEntryAppended,
    SplitEntryCommitted,
    ForkEntryAppended,
    DecisionCommitted,
    /// The parent group is about to remove a node that has left.
    RemovingMovedNode,
}

/// The stage that a split has reached, the number of the machine on which it reached that stage, and the split.
pub type SplitEvent = (SplitStage, u64, Split);

#[derive(Default)]
pub struct SplitTracker {
    /// Every split that any leader has appended.
    proposed: RefCell<Vec<Split>>,
    /// Splits whose split entry the parent group has neither committed nor overwritten yet.
    pending: RefCell<Vec<Split>>,
    /// Splits whose split entry is committed in the parent group. They may still be aborted.
    committed: RefCell<Vec<Split>>,
    /// Machines that are voters in some fork entry.
    forked_machines: RefCell<Vec<u64>>,
    pub slot_epochs: SlotEpochChecker,
    pub listener: RefCell<Option<UnboundedSender<SplitEvent>>>,
}

impl SplitTracker {
    /// Records the first append of a membership entry: it is at `position`, follows the entry at `previous`, and
    /// changes the membership from `before` to `after`.
    pub fn record_append(
        &self,
        previous: Position,
        before: &MembershipEntry,
        position: Position,
        after: &MembershipEntry,
    ) {
        let Some(&(_, SplitTarget { group, epoch })) =
            before.leaving.first().or(after.leaving.first())
        else {
            return;
        };
        if before.leaving.is_empty() {
            let leaving = after
                .leaving
                .iter()
                .map(|one| machine_number(&one.0))
                .collect();
            let split = Split {
                position,
                group,
                leaving,
                epoch,
                decision: None,
                decision_search_index: position.index,
            };
            self.proposed.borrow_mut().push(split.clone());
            self.pending.borrow_mut().push(split.clone());
            return self.notify_listener(SplitStage::SplitEntryAppended, &split);
        }
        let proposed = self.proposed.borrow();
        let split = proposed
            .iter()
            .rfind(|one| (one.group, one.epoch) == (group, epoch));
        let split = split.expect("only a split entry marks nodes as leaving");
        if group_of(position.term) == group && group_of(previous.term) != group {
            self.forked_machines.borrow_mut().extend(&split.leaving);
            self.notify_listener(SplitStage::ForkEntryAppended, split);
        } else if after.leaving.len() < before.leaving.len() {
            self.notify_listener(SplitStage::RemovingMovedNode, split);
        }
    }

    /// Records that `machine` has committed the log up to `last`. `at_index` looks up an entry of that log, and
    /// `decisions` lists its split decisions after an index.
    pub fn record_commit(
        &self,
        machine: u64,
        last: Position,
        at_index: impl Fn(u64) -> Position,
        decisions: impl Fn(u64) -> Vec<(u64, SplitAttempt, SplitDecision)>,
    ) {
        let is_decided = |one: &mut Split| {
            let is_past = group_of(last.term) == one.parent() && last.index >= one.position.index;
            is_past && !one.leaving.contains(&machine)
        };
        for split in self.pending.borrow_mut().extract_if(.., is_decided) {
            if at_index(split.position.index) == split.position {
                self.notify_listener(SplitStage::SplitEntryCommitted, &split);
                self.committed.borrow_mut().push(split);
            }
        }
        for split in self.committed.borrow_mut().iter_mut() {
            let is_open = split.decision.is_none()
                && group_epoch_of(last.term) == group_epoch_of(split.position.term);
            let Some(epoch) = split
                .epoch
                .filter(|_| is_open && last.index > split.decision_search_index)
            else {
                continue;
            };
            let handover = SplitAttempt {
                group: split.group,
                epoch,
            };
            let mut found = decisions(split.decision_search_index).into_iter();
            split.decision = found
                .find(|(_, of, _)| *of == handover)
                .map(|(index, _, decision)| (decision, index));
            split.decision_search_index = last.index;
            if split.decision.is_some() {
                self.notify_listener(SplitStage::DecisionCommitted, split);
            }
        }
    }

    fn notify_listener(&self, stage: SplitStage, split: &Split) {
        if let Some(listener) = &*self.listener.borrow() {
            // Sending fails once fault injection has ended and the receiver is dropped.
            drop(listener.unbounded_send((stage, sim::current().machine, split.clone())));
        }
    }

    /// The splits that are final: the new group owns the slots.
    pub fn completed_splits(&self) -> Vec<Split> {
        let committed = self.committed.borrow();
        committed
            .iter()
            .filter(|split| split.is_final())
            .cloned()
            .collect()
    }

    /// The group to which a completed split has moved `machine`.
    pub fn new_group_of(&self, machine: u64) -> Option<u16> {
        let committed = self.committed.borrow();
        let split = committed
            .iter()
            .rfind(|one| one.is_final() && one.leaving.contains(&machine));
        split.map(|split| split.group)
    }

    /// How many aborted splits would have moved `machine`.
    pub fn aborted_split_count(&self, machine: u64) -> usize {
        let committed = self.committed.borrow();
        let is_aborted =
            |split: &&Split| split.is_aborted_as_of(u64::MAX) && split.leaving.contains(&machine);
        committed.iter().filter(is_aborted).count()
    }

    pub fn is_in_fork_entry(&self, machine: u64) -> bool {
        self.forked_machines.borrow().contains(&machine)
    }

    /// Forgets that `machine` was in a fork entry. Call it when the machine has been wiped after an abort.
    pub fn forget_fork_entry(&self, machine: u64) {
        self.forked_machines
            .borrow_mut()
            .retain(|one| *one != machine);
    }

    /// The slots of `group` once its log is applied up to `index`. `None` if there is no such group by then.
    pub fn slots_of_group(&self, group: u16, index: u64) -> Option<Range<u16>> {
        let committed = self.committed.borrow();
        let applied = committed
            .iter()
            .filter(|one| one.position.index <= index && !one.is_aborted_as_of(index));
        let first_end = match applied
            .clone()
            .find(|one| one.group == group && one.is_final())
        {
            Some(birth) => {
                self.slots_of_group(birth.parent(), birth.position.index - 1)?
                    .end
            }
            None if group == 0 => SlotRange::ALL.end,
            None => return None,
        };
        let children = applied.filter(|one| one.parent() == group);
        Some(group..children.map(|one| one.group).fold(first_end, u16::min))
    }

    /// Checks that `machine`, having applied the log of `group` up to `index`, may run a command on `slot`.
    pub fn check_may_serve_slot(
        &self,
        machine: u64,
        group: u16,
        slot: u16,
        index: u64,
    ) -> Result<(), String> {
        let committed = self.committed.borrow();
        let has_left = |one: &&Split| {
            one.is_final()
                && one.parent() == group
                && one.position.index < index
                && one.leaving.contains(&machine)
        };
        let reason = match (
            self.slots_of_group(group, index),
            committed.iter().find(has_left),
        ) {
            (None, _) => "which no split has given slots to".to_string(),
            (Some(slots), _) if !slots.contains(&slot) => format!("which owns {slots:?}"),
            (_, Some(split)) => format!("which it left by {split:?}"),
            _ => return Ok(()),
        };
        Err(format!(
            "serves slot {slot} at index {index} for group {group}, {reason}"
        ))
    }
}

/// Detects two owners of a slot from acknowledged writes alone. Holds the virtual time at which each log, identified by
/// group and epoch, first acknowledged a write.
#[derive(Default)]
pub struct SlotOwnerChecker(RefCell<BTreeMap<GroupEpoch, u64>>);

impl SlotOwnerChecker {
    /// Records that the log `owner` acknowledged a write to `slot`, sent at `sent_at`. Fails if the slot had been taken
    /// over before then, by a group split off from `owner` or by a later epoch of the same group.
    pub fn check_acknowledgement(
        &self,
        owner: GroupEpoch,
        slot: u16,
        sent_at: u64,
    ) -> Result<(), String> {
        let mut first = self.0.borrow_mut();
        first.entry(owner).or_insert_with(History::now_ns);
        let mut others = first.iter();
        match others.find(|(other, since)| **other > owner && other.0 <= slot && **since < sent_at)
        {
            Some((other, _)) => Err(format!(
                "slot {slot} has two owners: {owner:?} serves it after {other:?}"
            )),
            None => Ok(()),
        }
    }
}

/// Checks the slots that move: an epoch has one owner, and no write runs at an epoch after a higher one was served.
#[derive(Default)]
pub struct SlotEpochChecker {
    /// By slot and epoch: the owner, and the highest log position at which any node has run a write.
    served: RefCell<BTreeMap<(u16, u32), (u16, u64)>>,
}

impl SlotEpochChecker {
    /// Whether any node has served `slot` after a move.
    pub fn has_moved(&self, slot: u16) -> bool {
        let served = self.served.borrow();
        served.range((slot, 1)..=(slot, u32::MAX)).next().is_some()
    }

    pub fn check(
        &self,
        group: u16,
        (slot, epoch): (u16, u32),
        write_version: Option<u64>,
    ) -> Result<(), String> {
        let mut served = self.served.borrow_mut();
        let is_superseded = served
            .range((slot, epoch + 1)..=(slot, u32::MAX))
            .next()
            .is_some();
        let (owner, last_version) = served.entry((slot, epoch)).or_insert((group, 0));
        if epoch > 0 && *owner != group {
            return Err(format!(
                "serves slot {slot} in epoch {epoch} for group {group}, as group {owner} has"
            ));
        }
        if let Some(version) = write_version.filter(|version| version > last_version) {
            *last_version = version;
            if is_superseded {
                return Err(format!(
                    "writes to slot {slot} for group {group} after it has moved"
                ));
            }
        }
        Ok(())
    }
}
