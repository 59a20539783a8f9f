//! A group's state in the transactions that span Raft groups, from cluster version 3 on. `command/cross_group.rs` has the
//! protocol. Rows are named by the attempt's id, and numbers are little-endian.
//!
//! | row | value |
//! |---|---|
//! | in [`Table::Locks`] | the entry's time (8 bytes), the [`Attempt`], a list of slots, the `__prepare` command, and [`Lock::script_rows`] |
//! | in [`Table::Decisions`] | the entry's time (8 bytes), the [`Attempt`], and 1 for a commit or 0 for an abort |
//! | `epoch`, in [`Table::Decisions`] | the lowest epoch of an attempt that may still commit (8 bytes) |
//!
//! An attempt is its id (16 bytes), epoch (8), timeout (8), flags (1: RESP3; 2: only if absent; 4: revocable) and a
//! list of groups. A list is a count and its elements, of 2 bytes each.

use bytes::{Buf, BufMut};

use crate::base::limits::LOCKED_BYTES_MAX;
use crate::base::slot_set::SlotSet;

use super::handover::change_from_rows;
use super::{Catalog, CatalogChange, Row, Table};

const EPOCH_ROW: &[u8] = b"epoch";

const RESP3_FLAG: u8 = 1;
const ONLY_IF_ABSENT_FLAG: u8 = 2;
const REVOCABLE_FLAG: u8 = 4;

/// Random, and never reused.
pub type AttemptId = [u8; 16];

/// One attempt to commit a transaction in several groups.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attempt {
    pub id: AttemptId,
    /// See [`Catalog::attempt_epoch_min`].
    pub epoch: u64,
    /// How long a participant waits for the coordinator before it asks for the decision itself.
    pub timeout_ms: u64,
    pub is_resp3: bool,
    /// The transaction runs only if none of its keys exists, as for `MSETNX`.
    pub is_only_if_absent: bool,
    /// A participant drops its part if the decider does not respond, so that the outage does not spread. The request must
    /// do no harm if it runs in only some of its groups.
    pub is_revocable: bool,
    /// The groups that lock, in ascending order.
    pub participants: Vec<u16>,
    /// The group whose log has the decision. It is stored as the last of the list.
    pub decider: u16,
}

/// The slots that a participant has locked for an attempt.
#[derive(Debug)]
pub struct Lock<'c> {
    pub locked_ms: u64,
    pub attempt: Attempt,
    pub slots: SlotSet,
    /// The encoded `__prepare`, whose commands run if the attempt commits.
    pub command: &'c [u8],
    /// The encoded catalog rows with which the part's scripts run. Empty without scripts, and below cluster version 4.
    pub script_rows: &'c [u8],
}

#[derive(Debug)]
pub struct Decision {
    pub decided_ms: u64,
    pub attempt: Attempt,
    pub is_commit: bool,
}

fn is_attempt_id(name: &[u8]) -> bool {
    name.len() == size_of::<AttemptId>()
}

fn put_list(list: &[u16], out: &mut Vec<u8>) {
    out.put_u16_le(list.len() as u16);
    list.iter().for_each(|number| out.put_u16_le(*number));
}

fn take_list(bytes: &mut &[u8]) -> Option<Vec<u16>> {
    (0..bytes.try_get_u16_le().ok()?)
        .map(|_| bytes.try_get_u16_le().ok())
        .collect()
}

impl Attempt {
    /// Whether it only locks, for a keyspace-wide read. It always aborts, so its decider is a participant too.
    pub fn is_hold(&self) -> bool {
        self.participants.contains(&self.decider)
    }

    pub fn to_bytes(&self) -> Vec<u8> {
        let mut out = self.id.to_vec();
        out.put_u64_le(self.epoch);
        out.put_u64_le(self.timeout_ms);
        out.put_u8(
            u8::from(self.is_resp3) * RESP3_FLAG
                + u8::from(self.is_only_if_absent) * ONLY_IF_ABSENT_FLAG
                + u8::from(self.is_revocable) * REVOCABLE_FLAG,
        );
        put_list(
            &[&self.participants[..], &[self.decider]].concat(),
            &mut out,
        );
        out
    }

    /// Decodes the attempt at the start of `bytes`, and advances past it.
    pub fn take(bytes: &mut &[u8]) -> Option<Attempt> {
        let id = bytes.split_off(..size_of::<AttemptId>())?.try_into().ok()?;
        let (epoch, timeout_ms) = (bytes.try_get_u64_le().ok()?, bytes.try_get_u64_le().ok()?);
        let (flags, mut groups) = (bytes.try_get_u8().ok()?, take_list(bytes)?);
        Some(Attempt {
            id,
            epoch,
            timeout_ms,
            is_resp3: flags & RESP3_FLAG != 0,
            is_only_if_absent: flags & ONLY_IF_ABSENT_FLAG != 0,
            is_revocable: flags & REVOCABLE_FLAG != 0,
            decider: groups.pop()?,
            participants: groups,
        })
    }
}

impl Lock<'_> {
    fn bytes(&self) -> usize {
        self.command.len() + self.script_rows.len()
    }

    fn decode(mut value: &[u8]) -> Option<Lock<'_>> {
        Some(Lock {
            locked_ms: value.try_get_u64_le().ok()?,
            attempt: Attempt::take(&mut value)?,
            slots: SlotSet::from_slots(take_list(&mut value)?),
            command: {
                // A command starts with its length.
                let length = u32::from_le_bytes(*value.first_chunk()?);
                value.split_off(..length as usize)?
            },
            script_rows: value,
        })
    }
}

impl Decision {
    fn decode(mut value: &[u8]) -> Option<Decision> {
        Some(Decision {
            decided_ms: value.try_get_u64_le().ok()?,
            attempt: Attempt::take(&mut value)?,
            is_commit: value.try_get_u8().ok()? != 0,
        })
    }
}

impl Table {
    pub(super) fn is_for_transactions(self) -> bool {
        matches!(self, Table::Locks | Table::Decisions)
    }
}

impl Catalog {
    /// The slots of all locks; `None` if there is no lock.
    #[inline]
    pub fn locked_slots(&self) -> Option<&SlotSet> {
        self.locked_slots.as_ref()
    }

    /// The active slots that are not locked.
    pub fn unlocked_slots(&self) -> SlotSet {
        let active = self.active_slots();
        self.locked_slots()
            .map_or_else(|| active.clone(), |locked| active.difference(locked))
    }

    pub fn has_room_for_lock(&self) -> bool {
        self.locked_bytes <= LOCKED_BYTES_MAX
    }

    pub fn is_any_locked(&self, slots: &SlotSet) -> bool {
        self.locked_slots()
            .is_some_and(|locked| locked.overlaps(slots))
    }

    #[inline]
    pub fn is_locked(&self, slot: u16) -> bool {
        self.locked_slots()
            .is_some_and(|locked| locked.contains(slot))
    }

    pub fn lock(&self, id: &[u8]) -> Option<Lock<'_>> {
        Lock::decode(self.row(Table::Locks, id)?)
    }

    pub fn locks(&self) -> impl Iterator<Item = Lock<'_>> {
        self.rows_of(Table::Locks)
            .filter_map(|(_, value)| Lock::decode(value))
    }

    pub fn lock_ids(&self) -> impl Iterator<Item = &[u8]> {
        self.rows_of(Table::Locks).map(|(id, _)| id)
    }

    pub fn decision(&self, id: &[u8]) -> Option<Decision> {
        Decision::decode(self.row(Table::Decisions, id)?)
    }

    pub fn decisions(&self) -> impl Iterator<Item = Decision> {
        let rows = self
            .rows_of(Table::Decisions)
            .filter(|(name, _)| is_attempt_id(name));
        rows.filter_map(|(_, value)| Decision::decode(value))
    }

    /// Whether another group may still need to learn of a commit from this one.
    pub fn has_unconfirmed_commits(&self) -> bool {
        self.decisions().any(|decision| decision.is_commit)
    }

    /// This group commits no attempt of a lower epoch, because it may have aborted that attempt and forgotten it.
    pub fn attempt_epoch_min(&self) -> u64 {
        let value = self.row(Table::Decisions, EPOCH_ROW);
        value
            .and_then(|mut value| value.try_get_u64_le().ok())
            .unwrap_or(0)
    }

    pub fn change_to_forget_decisions(&self, ids: &[AttemptId]) -> CatalogChange {
        let aborts = ids
            .iter()
            .filter_map(|id| self.decision(id))
            .filter(|decision| !decision.is_commit);
        let epoch = aborts.map(|abort| abort.attempt.epoch + 1).max();
        let epoch = epoch.filter(|epoch| *epoch > self.attempt_epoch_min());
        let epoch =
            epoch.map(|epoch| Row::put(Table::Decisions, EPOCH_ROW, epoch.to_le_bytes().into()));
        change_from_rows(
            ids.iter()
                .map(|id| Row::remove(Table::Decisions, id))
                .chain(epoch),
        )
    }

    /// This catalog with a lock's [`Lock::script_rows`]; `None` if it already has them.
    ///
    /// # Errors
    /// The rows are malformed.
    pub fn with_script_rows(&self, script_rows: &[u8]) -> Result<Option<Catalog>, String> {
        if script_rows.is_empty() {
            return Ok(None);
        }
        let rows = CatalogChange::from_bytes(script_rows)?.rows;
        let is_current = |row: &Row| self.row(row.table, &row.name) == row.value.as_deref();
        if rows.iter().all(is_current) {
            return Ok(None);
        }
        // Another library may have taken over a function's name.
        let libraries = self.rows_of(Table::Libraries);
        let removals = libraries.map(|(name, _)| Row::remove(Table::Libraries, name));
        let mut catalog = self.clone();
        catalog.apply_change(change_from_rows(removals.chain(rows)))?;
        Ok(Some(catalog))
    }

    /// A new group takes no part in its parent's transactions.
    pub(super) fn rows_to_forget_transactions(&self) -> impl Iterator<Item = Row> {
        self.rows_of_tables(Table::is_for_transactions)
            .map(|(table, name, _)| Row::remove(table, name))
    }

    /// Updates the locked slots for a row that is about to be written. `None` if its value is malformed.
    pub(super) fn index_transaction_row(&mut self, row: &Row) -> Option<()> {
        match (row.table, &row.value) {
            (Table::Locks, Some(value)) => {
                let lock = Lock::decode(value)?;
                self.locked_bytes += lock.bytes();
                let slots = lock.slots;
                assert!(!self.is_any_locked(&slots), "a slot is locked twice");
                self.locked_slots = Some(
                    self.locked_slots()
                        .map_or(slots.clone(), |locked| locked.union(&slots)),
                );
            }
            (Table::Locks, None) => {
                if let Some(lock) = self.lock(&row.name) {
                    let locked = self
                        .locked_slots()
                        .filter(|_| self.rows_of(Table::Locks).len() > 1);
                    (self.locked_slots, self.locked_bytes) = (
                        locked.map(|locked| locked.difference(&lock.slots)),
                        self.locked_bytes - lock.bytes(),
                    );
                }
            }
            (Table::Decisions, Some(value)) if is_attempt_id(&row.name) => {
                drop(Decision::decode(value)?)
            }
            _ => {}
        }
        Some(())
    }
}

impl CatalogChange {
    pub fn add_lock(lock: &Lock<'_>) -> CatalogChange {
        let mut value = [&lock.locked_ms.to_le_bytes()[..], &lock.attempt.to_bytes()].concat();
        put_list(&Vec::from_iter(lock.slots.iter()), &mut value);
        value.put_slice(lock.command);
        value.put_slice(lock.script_rows);
        change_from_rows([Row::put(Table::Locks, &lock.attempt.id, value)])
    }

    pub fn remove_lock(id: &AttemptId) -> CatalogChange {
        change_from_rows([Row::remove(Table::Locks, id)])
    }

    pub fn add_decision(decision: &Decision) -> CatalogChange {
        let Decision {
            decided_ms,
            attempt,
            is_commit,
        } = decision;
        let value = [
            &decided_ms.to_le_bytes()[..],
            &attempt.to_bytes(),
            &[(*is_commit).into()],
        ]
        .concat();
        change_from_rows([Row::put(Table::Decisions, &attempt.id, value)])
    }
}
