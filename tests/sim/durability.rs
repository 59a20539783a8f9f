//! Checks every acknowledgement against the simulated disks at the moment it is given.
//!
//! A history checker sees a premature acknowledgement only if the right machines also crash before the data is safe.
//! These checks need no crash:
//! - a node replies to a vote or append request only once the vote or the entries are on its disk;
//! - a leader sends a sync notice only once it has synced the entry;
//! - an entry is committed only when a quorum has it, synced if its leader requested a sync;
//! - a client's write is acknowledged only when a quorum has it, at the durability that the client requested;
//! - once an entry that requires a sync is committed, no other entry is ever committed at its index;
//! - a read index is at least the index of every such entry that was committed before the read.
//!
//! After a Raft group has been split in two, the same log index occurs in both groups. Each rule therefore holds per
//! group, and the new group's log starts with the log of its parent (the group that it was split from).

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use quorate::base::slot::slot_of;
use quorate::node::simulated::{self, SplitAttempt, SplitDecision};
use quorate::raft::probe::{self, GroupEpoch, Guarantee, MembershipEntry, group_epoch_of};
use quorate::rt::sim;
use quorate::storage::log::{Position, Record};

use crate::cluster::{Cluster, Machine, machine_number};
use crate::nemesis::all_nodes_are_voters;
use crate::ownership::{SlotOwnerChecker, Split, SplitTracker};
use crate::record::History;

/// Every Raft log entry that any leader has created, and which of them are committed.
#[derive(Default)]
pub struct EntryTracker {
    created_entries: RefCell<BTreeMap<Position, TrackedEntry>>,
    /// The committed positions of each group's log, by log index.
    committed: RefCell<BTreeMap<GroupEpoch, Vec<Position>>>,
    memberships: RefCell<BTreeMap<Position, MembershipEntry>>,
    pub splits: SplitTracker,
    slot_owners: SlotOwnerChecker,
    /// The simulation destroys a group's quorum or all its disks, so acknowledged entries may be lost.
    pub allows_data_loss: Cell<bool>,
    /// A forced recovery has reduced the cluster to one voter, and the other nodes have not all rejoined and caught up
    /// yet.
    pub is_recovering: Cell<bool>,
    /// Some machines are learners for a while, so a quorum is not a majority of all.
    pub has_demotions: Cell<bool>,
    /// The node id under which a restore has written its entries, which belong to no group's history.
    pub restorer_id: Cell<Option<u64>>,
}

struct TrackedEntry {
    /// The record as the leader appended it.
    record: Record,
    created_at_ns: u64,
    previous: Option<Position>,
    /// The last entry, up to and including this one, that has to be synced.
    last_requiring_sync: Option<Position>,
    /// The last membership entry, up to and including this one.
    membership: Option<Position>,
}

impl EntryTracker {
    /// Records that `records` were appended after `previous` to some node's log. Only an entry's first append is kept,
    /// which is always on the leader that created it.
    pub fn record_append(&self, mut previous: Option<Position>, records: &[Record]) {
        let mut created_entries = self.created_entries.borrow_mut();
        for record in records {
            let before = previous.and_then(|position| created_entries.get(&position));
            let inherited = before.and_then(|entry| entry.last_requiring_sync);
            let membership = before.and_then(|entry| entry.membership);
            created_entries
                .entry(record.position)
                .or_insert_with(|| TrackedEntry {
                    record: record.clone(),
                    created_at_ns: History::now_ns(),
                    previous,
                    last_requiring_sync: record.sync.then_some(record.position).or(inherited),
                    membership: self.record_membership(previous, membership, record),
                });
            previous = Some(record.position);
        }
    }

    /// Tracks `record` if it is a membership entry. Returns the position of the membership entry that is in effect
    /// after it: its own position, or else `old`.
    fn record_membership(
        &self,
        previous: Option<Position>,
        old: Option<Position>,
        record: &Record,
    ) -> Option<Position> {
        let Some(members) = probe::decode_members(record) else {
            return old;
        };
        let (mut all, position) = (self.memberships.borrow_mut(), record.position);
        if let Some((previous, old)) = previous.zip(old) {
            self.splits
                .record_append(previous, &all[&old], position, &members);
        }
        all.insert(position, members);
        Some(position)
    }

    /// The entry at `index` of the log that ends at `last`.
    fn position_at_index(&self, last: Position, index: u64) -> Position {
        let created_entries = self.created_entries.borrow();
        let mut log =
            std::iter::successors(Some(last), |position| created_entries[position].previous);
        log.find(|position| position.index == index)
            .expect("a log has no holes")
    }

    /// The decisions to commit or abort a split that come after `index` in the log that ends at `last`, each with its
    /// log index.
    fn split_decisions(
        &self,
        last: Position,
        index: u64,
    ) -> Vec<(u64, SplitAttempt, SplitDecision)> {
        let created_entries = self.created_entries.borrow();
        let log = std::iter::successors(Some(last), |position| created_entries[position].previous);
        let log: Vec<Position> = log.take_while(|position| position.index > index).collect();
        let of = |position: Position| {
            let log = std::iter::successors(Some(position), |position| {
                created_entries[position].previous
            });
            let payload =
                probe::reassemble_proposal(log.map(|position| &created_entries[&position].record));
            let found = simulated::decode_split_decisions(&payload).into_iter();
            found.map(move |(handover, decision)| (position.index, handover, decision))
        };
        log.into_iter().rev().flat_map(of).collect()
    }

    /// Whether a checkpoint that ends at `end` includes the committed entry at `position`.
    pub fn is_covered_by_checkpoint(&self, position: Position, end: Position) -> bool {
        let is_same_group = group_epoch_of(position.term) == group_epoch_of(end.term);
        end.index >= position.index
            && (is_same_group || self.position_at_index(end, position.index) == position)
    }

    /// Whether the machines `holders` form a quorum of a membership that may commit the entry at `position`: the
    /// membership in effect at that entry, or a later one of the same group.
    fn is_quorum(&self, position: Position, holders: &[u64]) -> bool {
        let effective = self.created_entries.borrow()[&position].membership;
        let is_majority = |voters: &Vec<String>| {
            let have = voters
                .iter()
                .filter(|voter| holders.contains(&machine_number(voter)));
            have.count() > voters.len() / 2
        };
        self.memberships.borrow().iter().any(|(from, members)| {
            let is_later =
                *from > position && group_epoch_of(from.term) == group_epoch_of(position.term);
            (Some(*from) == effective || is_later) && members.voters.iter().all(is_majority)
        })
    }

    /// Whether `machine` votes in the membership at `position` and in every later one of that group.
    fn is_voter(&self, position: Position, machine: &Machine) -> bool {
        let effective = self.created_entries.borrow()[&position]
            .membership
            .unwrap_or(position);
        let memberships = self.memberships.borrow();
        let mut sets = memberships
            .range(effective..)
            .filter(|(from, _)| group_epoch_of(from.term) == group_epoch_of(position.term))
            .flat_map(|(_, members)| &members.voters);
        sets.all(|voters| {
            voters
                .iter()
                .any(|voter| machine_number(voter) == machine.number)
        })
    }

    /// The entries that a node's disk must have once the node has acknowledged the entry at `last`, and whether each
    /// must be synced.
    fn entries_required_on_disk(
        &self,
        last: Position,
    ) -> impl Iterator<Item = (Position, bool)> + use<> {
        let synced = self.created_entries.borrow()[&last].last_requiring_sync;
        std::iter::once((last, false)).chain(synced.map(|position| (position, true)))
    }

    /// Extends the committed log to `last`. Returns `Ok(false)` if `last` was already committed.
    fn record_commit(&self, last: Position) -> Result<bool, String> {
        let (created_entries, mut committed) =
            (self.created_entries.borrow(), self.committed.borrow_mut());
        let committed = committed.entry(group_epoch_of(last.term)).or_default();
        let is_new = |position: &Position| committed.get(position.index as usize) != Some(position);
        let chain =
            std::iter::successors(Some(last), |position| created_entries[position].previous);
        let new: Vec<Position> = chain.take_while(is_new).collect();
        let Some(first) = new.last() else {
            return Ok(false);
        };
        // A power failure of a majority may lose committed entries, but only those that required no sync.
        let mut replaced = committed.drain(first.index as usize..);
        if let Some(lost) = replaced.find(|position| created_entries[position].record.sync) {
            return Err(format!("committed {last:?} over the committed {lost:?}"));
        }
        drop(replaced);
        committed.extend(new.iter().rev());
        Ok(true)
    }

    /// Finds the newest committed entry, in any group, that contains the last byte of `marker`, a unique value that a
    /// client wrote. The value may span two entries, and a command that was redirected to another group is logged in
    /// both groups. Entries created before `sent_at` are skipped.
    pub fn find_marker(&self, marker: &str, sent_at: u64) -> Option<Position> {
        let (created_entries, committed) = (self.created_entries.borrow(), self.committed.borrow());
        let payload = |position: Position| &created_entries[&position].record.payload[..];
        let has_marker = |pair: &&[Position]| {
            let before = payload(pair[0]);
            let tail = &before[before.len().saturating_sub(marker.len() - 1)..];
            let bytes = [tail, payload(pair[1])].concat();
            memchr::memmem::find(&bytes, marker.as_bytes()).is_some()
        };
        let last_of = |log: &Vec<Position>| {
            let mut recent = log
                .windows(2)
                .rev()
                .take_while(|pair| created_entries[&pair[1]].created_at_ns >= sent_at);
            recent.find(has_marker).map(|pair| pair[1])
        };
        committed
            .values()
            .filter_map(last_of)
            .max_by_key(|position| created_entries[position].created_at_ns)
    }
}

/// Installs an observer that checks every vote, append acknowledgement, commit and read index for the rest of the
/// simulation.
pub fn install_checks(cluster: &Rc<Cluster>) {
    let cluster = Rc::downgrade(cluster);
    probe::set_observer(move |promise| {
        let Some(cluster) = cluster.upgrade() else {
            return;
        };
        let machine = cluster.machine(sim::current().machine);
        let (entry_tracker, node) = (&cluster.entry_tracker, machine.number);
        let restorer_id = entry_tracker.restorer_id.get();
        let is_restored =
            matches!(promise, Guarantee::Committed(last) if Some(last.leader) == restorer_id);
        if machine.is_restoring.get() || is_restored {
            return;
        }
        if let Guarantee::Committed(last) = promise {
            let at_index = |index| entry_tracker.position_at_index(last, index);
            entry_tracker
                .splits
                .record_commit(node, last, at_index, |index| {
                    entry_tracker.split_decisions(last, index)
                });
        }
        if entry_tracker.allows_data_loss.get() {
            if let Guarantee::Committed(last) = promise
                && let Err(reason) = entry_tracker.record_commit(last)
            {
                cluster.report_violation(format!(
                    "ownership: node {node} has a second history: {reason}"
                ));
            }
        } else if let Guarantee::ServesSlot {
            group,
            slot,
            slot_epoch,
            index,
            write_version,
        } = promise
        {
            let by_split = || match slot_epoch {
                0 => entry_tracker
                    .splits
                    .check_may_serve_slot(node, group, slot, index),
                _ => Ok(()),
            };
            let by_epoch =
                entry_tracker
                    .splits
                    .slot_epochs
                    .check(group, (slot, slot_epoch), write_version);
            if let Err(reason) = by_epoch.and_then(|()| by_split()) {
                cluster.report_violation(format!("ownership: node {node} {reason}"));
            }
        } else if cluster.setup.checks_acks_against_disks
            && let Err(reason) = check_guarantee(&cluster, machine, promise)
        {
            cluster.report_violation(format!("durability: node {node} {reason}"));
        }
    });
}

fn check_guarantee(cluster: &Cluster, machine: &Machine, promise: Guarantee) -> Result<(), String> {
    let entry_tracker = &cluster.entry_tracker;
    match promise {
        Guarantee::Vote(vote) if machine.durable_vote() < Some(vote) => Err(format!(
            "replied to the vote request {vote:?} before saving it"
        )),
        Guarantee::Synced(last) if !machine.has_entry(last, true) => {
            Err(format!("sent a notice for {last:?} before syncing it"))
        }
        Guarantee::Vote(_) | Guarantee::Synced(_) | Guarantee::ServesSlot { .. } => Ok(()),
        Guarantee::ReadIndex { committed, index } => {
            match entry_tracker
                .entries_required_on_disk(committed)
                .find(|(position, synced)| *synced && position.index > index)
            {
                Some((position, _)) => Err(format!(
                    "got the stale read index {index} after {position:?}"
                )),
                None => Ok(()),
            }
        }
        Guarantee::Replicated(last) => {
            // A later leader may have truncated the entry while the response was queued.
            let lacks = |&(position, synced): &(Position, bool)| {
                !machine.has_entry(position, synced) && !machine.disk.has_truncated_entry(position)
            };
            match entry_tracker.entries_required_on_disk(last).find(lacks) {
                Some((position, _)) => Err(format!(
                    "acknowledged {position:?}, which is not on its disk"
                )),
                None => Ok(()),
            }
        }
        Guarantee::Committed(last) => {
            if !entry_tracker.record_commit(last)? {
                return Ok(());
            }
            let mut required = entry_tracker.entries_required_on_disk(last);
            let checked = required.try_for_each(|(position, synced)| {
                check_quorum_has_entry(cluster, position, synced)
            });
            checked.map_err(|reason| format!("committed {reason}"))
        }
    }
}

fn check_quorum_has_entry(
    cluster: &Cluster,
    position: Position,
    synced: bool,
) -> Result<(), String> {
    let quorum = match cluster.entry_tracker.is_recovering.get() {
        true => 1,
        false => cluster.machines.len() / 2 + 1,
    };
    let holders = cluster
        .machines
        .iter()
        .filter(|machine| machine.has_entry(position, synced));
    let holders: Vec<u64> = holders.map(|machine| machine.number).collect();
    let has_demotions = cluster.entry_tracker.has_demotions.get();
    let is_quorum = match cluster.setup.has_multiple_groups() || has_demotions {
        true => cluster.entry_tracker.is_quorum(position, &holders),
        false => holders.len() >= quorum,
    };
    match is_quorum {
        true => Ok(()),
        false => Err(format!("{position:?}, which is only on disks {holders:?}")),
    }
}

/// Checks that the disks hold a write that was just acknowledged to a client. The client wrote the unique value
/// `marker` to `key` at durability `level`, and sent the request at time `sent_at`.
pub fn check_acknowledged_write(
    cluster: &Cluster,
    key: &str,
    marker: &str,
    level: &str,
    sent_at: u64,
) {
    let (slot, entry_tracker) = (slot_of(key.as_bytes()), &cluster.entry_tracker);
    // A move logs a copy of the value in its target. Only the command has the key and the value as arguments.
    let argument = |text: &str| format!("{}\0\0\0{text}", char::from(text.len() as u8));
    let needle = match cluster.setup.has_slot_moves {
        true => argument(key) + &argument(marker),
        false => marker.to_string(),
    };
    let checked = entry_tracker.find_marker(&needle, sent_at);
    let checked = checked.ok_or_else(|| "no committed entry".to_string());
    let checked = checked.and_then(|position| {
        // A group's id says nothing about a slot that has moved. `SlotEpochChecker` checks the owners of those.
        if !(cluster.setup.has_slot_moves && entry_tracker.splits.slot_epochs.has_moved(slot)) {
            entry_tracker.slot_owners.check_acknowledgement(
                group_epoch_of(position.term),
                slot,
                sent_at,
            )?;
        }
        if entry_tracker.allows_data_loss.get() {
            return Ok(());
        }
        check_quorum_has_entry(cluster, position, matches!(level, "high" | "all"))?;
        let needs_all = level == "all" && !cluster.has_changed_voters.get();
        // If the slot has moved since, it is enough that the voters of its new group have the entry.
        let splits = cluster.entry_tracker.splits.completed_splits();
        let has_taken_over = |split: &Split| {
            let slots = cluster
                .entry_tracker
                .splits
                .slots_of_group(split.group, u64::MAX);
            let has = |number: &u64| cluster.machine(*number).has_entry(position, true);
            let is_owner = slots.is_some_and(|slots| slots.contains(&slot));
            is_owner && split.position.index > position.index && split.leaving.iter().all(has)
        };
        let needs_all = needs_all && !splits.iter().any(has_taken_over);
        let mut voters = cluster
            .data_machines()
            .filter(|one| cluster.entry_tracker.is_voter(position, one));
        match voters.find(|one| !one.has_entry(position, true)) {
            Some(one) if needs_all => Err(format!("{position:?}, which disk {} lacks", one.number)),
            _ => Ok(()),
        }
    });
    if let Err(reason) = checked {
        cluster.report_violation(format!(
            "durability: +OK at {level} for {marker} in slot {slot}: {reason}"
        ));
    }
}

/// Checks the disk invariants that let the cluster restart after a crash at any time.
pub fn check_disk_invariants(cluster: &Cluster, machine: &Machine) -> Result<(), String> {
    let entry_tracker = &cluster.entry_tracker;
    if entry_tracker.is_recovering.get() && all_nodes_are_voters(cluster) && machine.is_leader() {
        let has_caught_up =
            |one: &Rc<Machine>| one.last_synced_position() >= machine.last_position();
        let is_recovered = cluster.machines.iter().all(has_caught_up);
        entry_tracker.is_recovering.set(!is_recovered);
    }
    if machine.is_witness {
        let had = |one: &Machine, position| {
            one.has_entry(position, true) || one.disk.has_truncated_entry(position)
        };
        let is_witness_only =
            |position: &Position| !cluster.data_machines().any(|one| had(one, *position));
        return match machine.disk.last_position().filter(is_witness_only) {
            Some(position) => Err(format!("only the witness has {position:?} on disk")),
            None => Ok(()),
        };
    }
    let log_index = machine.disk.last_synced_position().map(|end| end.index);
    match machine.local_checkpoint_index() {
        index if index > log_index => Err(format!("checkpoint {index:?} is ahead of the log")),
        _ => Ok(()),
    }
}
