//! Lends hash slots to another shard's keyspace, for a command whose keys span shards.
//!
//! The unit of a loan is the slot, because the keys of a slot share a tombstone (`base/tombstones.rs`): deleting one
//! changes what `WATCH` sees of the others. Only the tombstones and the keys that the command names are moved, but the
//! owner must run no command on any key of a lent slot.
//!
//! A loan passes through [`Keyspace::lend`] on the owner, [`Keyspace::attach_loan`] and [`Keyspace::detach_loan`] on the
//! borrower, and [`Keyspace::take_back`] on the owner. There is no other way to move a key between shards.

use foldhash::HashSet;

use crate::base::slot::slot_of;

use super::Keyspace;
use super::entry::Entry;

/// A key that a command names. Sorts by slot, then by database.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct LoanKey {
    slot: u16,
    pub(super) db: u8,
    pub(super) name: Box<[u8]>,
}

impl LoanKey {
    pub fn new(db: u8, name: &[u8]) -> LoanKey {
        LoanKey {
            slot: slot_of(name),
            db,
            name: name.into(),
        }
    }

    pub fn slot(&self) -> u16 {
        self.slot
    }
}

/// A loan on its way to the borrower, or back to the owner. It has each key once.
#[must_use]
pub struct SlotLoan(Vec<LentKey>);

/// A loan whose content is in the borrower's keyspace.
#[must_use]
pub struct AttachedLoan(Vec<LentKey>);

struct LentKey {
    key: LoanKey,
    /// `None` if the key is absent, and while the loan is attached.
    entry: Option<Entry>,
    existed_when_lent: bool,
    /// Only the first key of each slot and database carries their tombstone.
    tombstone: Option<u64>,
}

/// The slots that a keyspace has lent. Boxed, because a script swaps keyspaces for each call.
pub(super) type LentSlots = Option<Box<HashSet<u16>>>;

impl Keyspace {
    #[inline]
    pub fn has_lent_slots(&self) -> bool {
        self.lent_slots
            .as_ref()
            .is_some_and(|lent| !lent.is_empty())
    }

    #[inline]
    pub fn is_slot_lent(&self, slot: u16) -> bool {
        self.lent_slots
            .as_ref()
            .is_some_and(|lent| lent.contains(&slot))
    }

    /// Whether a command on `key` must wait for a loan.
    #[inline]
    pub fn is_in_lent_slot(&self, key: &[u8]) -> bool {
        #[cfg(test)]
        if super::loan_bugs::ignores_loan(key) {
            return false;
        }
        self.has_lent_slots() && self.is_slot_lent(slot_of(key))
    }

    /// Lends the slots of `keys`, which may repeat. No version changes. O(keys × log keys).
    ///
    /// # Panics
    /// If one of the slots is already lent.
    pub fn lend(&mut self, mut keys: Vec<LoanKey>) -> SlotLoan {
        keys.sort_unstable();
        #[cfg(test)]
        self.plant_loan_bug(&keys);
        keys.dedup();
        let lent_slots = self.lent_slots.get_or_insert_default();
        let mut previous = None;
        let take = |key: LoanKey| {
            let previous = previous.replace((key.slot, key.db));
            if previous.is_none_or(|(slot, _)| slot != key.slot) {
                assert!(
                    lent_slots.insert(key.slot),
                    "slot {} is lent twice",
                    key.slot
                );
            }
            let database = &mut self.databases[usize::from(key.db)];
            let entry = database.unlink(&key.name);
            let is_first = previous != Some((key.slot, key.db));
            LentKey {
                tombstone: is_first.then(|| database.tombstones.last_deletion(key.slot)),
                existed_when_lent: entry.is_some(),
                entry,
                key,
            }
        };
        SlotLoan(keys.into_iter().map(take).collect())
    }

    /// Makes another shard's keys and tombstones part of this keyspace.
    pub fn attach_loan(&mut self, SlotLoan(mut keys): SlotLoan) -> AttachedLoan {
        keys.iter_mut().for_each(|lent| self.put_lent_key(lent));
        AttachedLoan(keys)
    }

    /// Takes the keys and tombstones of a loan out again, as the command has left them.
    pub fn detach_loan(&mut self, AttachedLoan(mut keys): AttachedLoan) -> SlotLoan {
        for lent in &mut keys {
            let database = self.db_mut(lent.key.db.into());
            lent.entry = database.unlink(&lent.key.name);
            if let Some(tombstone) = &mut lent.tombstone {
                *tombstone = database.tombstones.replace(lent.key.slot, 0);
            }
        }
        SlotLoan(keys)
    }

    /// Ends a loan that this keyspace has made.
    ///
    /// # Panics
    /// If one of its slots is not lent.
    pub fn take_back(&mut self, SlotLoan(keys): SlotLoan) {
        let mut previous_slot = None;
        for mut lent in keys {
            let LoanKey { slot, db, name } = &lent.key;
            if previous_slot.replace(*slot) != Some(*slot) {
                let was_lent = self
                    .lent_slots
                    .as_mut()
                    .is_some_and(|lent| lent.remove(slot));
                assert!(was_lent, "slot {slot} is returned, but was not lent");
            }
            if lent.existed_when_lent && lent.entry.is_none() {
                self.db_mut((*db).into()).record_removal(name);
            }
            self.put_lent_key(&mut lent);
        }
    }

    fn put_lent_key(&mut self, lent: &mut LentKey) {
        let database = self.db_mut(lent.key.db.into());
        if let Some(tombstone) = lent.tombstone {
            database.tombstones.replace(lent.key.slot, tombstone);
        }
        if let Some(entry) = lent.entry.take() {
            database.put_entry(entry);
        }
    }
}
