//! Checks every acknowledgement against the simulated disks at the moment it is given.
//!
//! A history checker sees a premature acknowledgement only if the right machines also crash inside the
//! window. These checks need no crash:
//! - a vote or an append is answered only when it is on the answering node's disk;
//! - an entry is committed only when a quorum has it, at the durability that its leader asked for;
//! - a client's write is answered only when a quorum has it, at the durability that the client asked for;
//! - no other entry is ever committed at the index of a durable one;
//! - a read index covers every durable entry that was committed before the read.
//!
//! After a split, indexes repeat: each of these holds within a group, whose log begins with that of its parent.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use quorate::base::slot::slot_of;
use quorate::node::simulated::{self, Decision, Handover};
use quorate::raft::probe::{self, Lineage, Members, Promise, lineage_of};
use quorate::rt::sim;
use quorate::storage::log::{Position, Record};

use crate::cluster::{Cluster, Machine, machine_number};
use crate::nemesis::all_are_voters;
use crate::ownership::{Owners, Split, Splits};
use crate::record::History;

/// Every entry that any leader has created, and which of them are committed.
#[derive(Default)]
pub struct Entries {
    created: RefCell<BTreeMap<Position, Entry>>,
    /// By log and index.
    committed: RefCell<BTreeMap<Lineage, Vec<Position>>>,
    memberships: RefCell<BTreeMap<Position, Members>>,
    pub splits: Splits,
    owners: Owners,
    /// Groups lose their quorums or all their disks, and with them acknowledged entries.
    pub has_disasters: Cell<bool>,
    /// A forced recovery has shrunk the cluster, and it has not grown back yet.
    pub is_recovering: Cell<bool>,
}

struct Entry {
    /// As its leader appended it.
    record: Record,
    created_at: u64,
    previous: Option<Position>,
    /// The last entry up to this one that has to be synced.
    last_synced: Option<Position>,
    /// The last membership entry up to this one.
    membership: Option<Position>,
}

impl Entries {
    /// Records an append to any log. The first append of an entry is its leader's.
    pub fn appended(&self, mut previous: Option<Position>, records: &[Record]) {
        let mut created = self.created.borrow_mut();
        for record in records {
            let before = previous.and_then(|at| created.get(&at));
            let inherited = before.and_then(|entry| entry.last_synced);
            let membership = before.and_then(|entry| entry.membership);
            created.entry(record.position).or_insert_with(|| Entry {
                record: record.clone(),
                created_at: History::now(),
                previous,
                last_synced: record.sync.then_some(record.position).or(inherited),
                membership: self.record_members(previous, membership, record),
            });
            previous = Some(record.position);
        }
    }

    /// The membership entry that is in effect from the new `record` on; `old` was until then.
    fn record_members(
        &self,
        previous: Option<Position>,
        old: Option<Position>,
        record: &Record,
    ) -> Option<Position> {
        let Some(members) = probe::decode_members(record) else {
            return old;
        };
        let (mut all, at) = (self.memberships.borrow_mut(), record.position);
        if let Some((previous, old)) = previous.zip(old) {
            self.splits.appended(previous, &all[&old], at, &members);
        }
        all.insert(at, members);
        Some(at)
    }

    /// The entry at `index` of the log that ends at `last`.
    fn at_index(&self, last: Position, index: u64) -> Position {
        let created = self.created.borrow();
        let mut log = std::iter::successors(Some(last), |at| created[at].previous);
        log.find(|at| at.index == index)
            .expect("a log has no holes")
    }

    /// The decisions on splits after `index` in the log that ends at `last`, with their indexes.
    fn decisions(&self, last: Position, index: u64) -> Vec<(u64, Handover, Decision)> {
        let created = self.created.borrow();
        let log = std::iter::successors(Some(last), |at| created[at].previous);
        let log: Vec<Position> = log.take_while(|at| at.index > index).collect();
        let of = |at: Position| {
            let log = std::iter::successors(Some(at), |at| created[at].previous);
            let payload = probe::proposal_ending(log.map(|at| &created[&at].record));
            let found = simulated::decisions(&payload).into_iter();
            found.map(move |(handover, decision)| (at.index, handover, decision))
        };
        log.into_iter().rev().flat_map(of).collect()
    }

    /// Whether a checkpoint that ends at `end` includes the committed entry `at`.
    pub fn is_covered(&self, at: Position, end: Position) -> bool {
        let is_same_group = lineage_of(at.term) == lineage_of(end.term);
        end.index >= at.index && (is_same_group || self.at_index(end, at.index) == at)
    }

    /// Whether `holders` are a quorum of a membership that may commit `at`: its own, or a later one of its group.
    fn is_quorum(&self, at: Position, holders: &[u64]) -> bool {
        let own = self.created.borrow()[&at].membership;
        let is_majority = |voters: &Vec<String>| {
            let have = voters
                .iter()
                .filter(|one| holders.contains(&machine_number(one)));
            have.count() > voters.len() / 2
        };
        self.memberships.borrow().iter().any(|(from, members)| {
            let is_later = *from > at && lineage_of(from.term) == lineage_of(at.term);
            (Some(*from) == own || is_later) && members.voters.iter().all(is_majority)
        })
    }

    /// Whether `machine` is a voter from `at` on, for as long as the group of `at` has a log.
    fn is_voter(&self, at: Position, machine: &Machine) -> bool {
        let own = self.created.borrow()[&at].membership.unwrap_or(at);
        let memberships = self.memberships.borrow();
        let mut sets = memberships
            .range(own..)
            .filter(|(from, _)| lineage_of(from.term) == lineage_of(at.term))
            .flat_map(|(_, members)| &members.voters);
        sets.all(|voters| {
            voters
                .iter()
                .any(|one| machine_number(one) == machine.number)
        })
    }

    /// The positions that a log must hold once it has acknowledged `last`, and whether each must be synced.
    fn required(&self, last: Position) -> impl Iterator<Item = (Position, bool)> + use<> {
        let synced = self.created.borrow()[&last].last_synced;
        std::iter::once((last, false)).chain(synced.map(|at| (at, true)))
    }

    /// Extends the committed log to `last`. `Ok(false)` if it has that entry already.
    fn commit(&self, last: Position) -> Result<bool, String> {
        let (created, mut committed) = (self.created.borrow(), self.committed.borrow_mut());
        let committed = committed.entry(lineage_of(last.term)).or_default();
        let is_new = |at: &Position| committed.get(at.index as usize) != Some(at);
        let chain = std::iter::successors(Some(last), |at| created[at].previous);
        let new: Vec<Position> = chain.take_while(is_new).collect();
        let Some(first) = new.last() else {
            return Ok(false);
        };
        // A crash of the majority may lose entries that needed no sync.
        let mut replaced = committed.drain(first.index as usize..);
        if let Some(lost) = replaced.find(|at| created[at].record.sync) {
            return Err(format!("committed {last:?} over the committed {lost:?}"));
        }
        drop(replaced);
        committed.extend(new.iter().rev());
        Ok(true)
    }

    /// The committed entry that contains the end of `marker`, which may span two of them and was sent at `sent`. A group
    /// that hands a command back has logged it too, so this is the last one of any log.
    pub fn find(&self, marker: &str, sent: u64) -> Option<Position> {
        let (created, committed) = (self.created.borrow(), self.committed.borrow());
        let payload = |at: Position| &created[&at].record.payload[..];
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
                .take_while(|pair| created[&pair[1]].created_at >= sent);
            recent.find(has_marker).map(|pair| pair[1])
        };
        committed
            .values()
            .filter_map(last_of)
            .max_by_key(|at| created[at].created_at)
    }
}

/// Checks the promises of `cluster`'s nodes for the rest of the simulation.
pub fn watch(cluster: &Rc<Cluster>) {
    let cluster = Rc::downgrade(cluster);
    probe::observe(move |promise| {
        let Some(cluster) = cluster.upgrade() else {
            return;
        };
        let machine = cluster.machine(sim::current().machine);
        let (entries, node) = (&cluster.entries, machine.number);
        if machine.is_scratch.get() {
            return;
        }
        if let Promise::Committed(last) = promise {
            let at_index = |index| entries.at_index(last, index);
            entries
                .splits
                .commit(node, last, at_index, |index| entries.decisions(last, index));
        }
        if entries.has_disasters.get() {
            if let Promise::Committed(last) = promise
                && let Err(reason) = entries.commit(last)
            {
                cluster.alarm(format!(
                    "ownership: node {node} has a second history: {reason}"
                ));
            }
        } else if let Promise::Serves { group, slot, index } = promise {
            if let Err(reason) = entries.splits.check(node, group, slot, index) {
                cluster.alarm(format!("ownership: node {node} {reason}"));
            }
        } else if cluster.setup.checks_disks
            && let Err(reason) = check(&cluster, machine, promise)
        {
            cluster.alarm(format!("durability: node {node} {reason}"));
        }
    });
}

fn check(cluster: &Cluster, machine: &Machine, promise: Promise) -> Result<(), String> {
    let entries = &cluster.entries;
    match promise {
        Promise::Vote(vote) if machine.durable_vote() < Some(vote) => {
            Err(format!("answered for vote {vote:?} before saving it"))
        }
        Promise::Vote(_) | Promise::Serves { .. } => Ok(()),
        Promise::ReadIndex { committed, index } => {
            match entries
                .required(committed)
                .find(|(at, synced)| *synced && at.index > index)
            {
                Some((at, _)) => Err(format!("got the stale read index {index} after {at:?}")),
                None => Ok(()),
            }
        }
        Promise::Replicated(last) => {
            // A later leader may have truncated it while the answer was queued.
            let lacks = |&(at, synced): &(Position, bool)| {
                !machine.has(at, synced) && !machine.disk.has_truncated(at)
            };
            match entries.required(last).find(lacks) {
                Some((at, _)) => Err(format!("acknowledged {at:?}, which is not on its disk")),
                None => Ok(()),
            }
        }
        Promise::Committed(last) => {
            if !entries.commit(last)? {
                return Ok(());
            }
            let mut required = entries.required(last);
            let checked = required.try_for_each(|(at, synced)| check_quorum(cluster, at, synced));
            checked.map_err(|reason| format!("committed {reason}"))
        }
    }
}

fn check_quorum(cluster: &Cluster, at: Position, synced: bool) -> Result<(), String> {
    let quorum = match cluster.entries.is_recovering.get() {
        true => 1,
        false => cluster.machines.len() / 2 + 1,
    };
    let holders = cluster.machines.iter().filter(|one| one.has(at, synced));
    let holders: Vec<u64> = holders.map(|one| one.number).collect();
    let is_quorum = match cluster.setup.is_partitioned() {
        true => cluster.entries.is_quorum(at, &holders),
        false => holders.len() >= quorum,
    };
    match is_quorum {
        true => Ok(()),
        false => Err(format!("{at:?}, which is only on disks {holders:?}")),
    }
}

/// Checks the disks when a client gets the reply for writing `marker` to `key` at `level`. `sent` is the request's
/// time.
pub fn check_reply(cluster: &Cluster, key: &str, marker: &str, level: &str, sent: u64) {
    let (slot, entries) = (slot_of(key.as_bytes()), &cluster.entries);
    let checked = entries.find(marker, sent);
    let checked = checked.ok_or_else(|| "no committed entry".to_string());
    let checked = checked.and_then(|at| {
        entries
            .owners
            .acknowledge(lineage_of(at.term), slot, sent)?;
        if entries.has_disasters.get() {
            return Ok(());
        }
        check_quorum(cluster, at, matches!(level, "high" | "all"))?;
        let needs_all = level == "all" && !cluster.has_changed_voters.get();
        // If the slot has moved since, the voters of its new group will do as well.
        let splits = cluster.entries.splits.completed();
        let has_taken_over = |split: &Split| {
            let slots = cluster.entries.splits.slots(split.group, u64::MAX);
            let has = |number: &u64| cluster.machine(*number).has(at, true);
            let is_owner = slots.is_some_and(|slots| slots.contains(&slot));
            is_owner && split.at.index > at.index && split.leaving.iter().all(has)
        };
        let needs_all = needs_all && !splits.iter().any(has_taken_over);
        let mut voters = cluster
            .with_data()
            .filter(|one| cluster.entries.is_voter(at, one));
        match voters.find(|one| !one.has(at, true)) {
            Some(one) if needs_all => Err(format!("{at:?}, which disk {} lacks", one.number)),
            _ => Ok(()),
        }
    });
    if let Err(reason) = checked {
        cluster.alarm(format!(
            "durability: +OK at {level} for {marker} in slot {slot}: {reason}"
        ));
    }
}

/// Checks the disk invariants that let the cluster restart after a crash at any time.
pub fn check_disks(cluster: &Cluster, machine: &Machine) -> Result<(), String> {
    let entries = &cluster.entries;
    if entries.is_recovering.get() && all_are_voters(cluster) && machine.is_leader() {
        let has_caught_up = |one: &Rc<Machine>| one.synced_end() >= machine.end();
        let is_recovered = cluster.machines.iter().all(has_caught_up);
        entries.is_recovering.set(!is_recovered);
    }
    if machine.is_witness {
        let had = |one: &Machine, at| one.has(at, true) || one.disk.has_truncated(at);
        let is_witness_only = |at: &Position| !cluster.with_data().any(|one| had(one, *at));
        return match machine.disk.end().filter(is_witness_only) {
            Some(at) => Err(format!("only the witness has {at:?} on disk")),
            None => Ok(()),
        };
    }
    let log_index = machine.disk.synced_end().map(|end| end.index);
    match machine.own_checkpoint_index() {
        index if index > log_index => Err(format!("checkpoint {index:?} is ahead of the log")),
        _ => Ok(()),
    }
}
