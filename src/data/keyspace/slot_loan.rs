//! Lends hash slots to another shard's keyspace, for a command whose keys span shards.
//!
//! The unit of a loan is a slot of one database, because its keys share a tombstone (`base/tombstones.rs`): deleting
//! one changes what `WATCH` sees of the others. Only the tombstone, with its list of deleted keys, and the keys that the
//! command names are moved, but the owner must run no command on any key of a lent slot. It may lend further keys of that slot to the same borrower,
//! which runs the commands in log order and still has the tombstone.
//!
//! A key's unconfirmed pops stay with the owner. The loan brings back the new ones, and whether to drop the old ones.
//!
//! A loan passes through [`Keyspace::lend`] on the owner, [`Keyspace::attach_loan`] and [`Keyspace::detach_loan`] on
//! the borrower, and [`Keyspace::take_back`] on the owner. There is no other way to move a key between shards.

use foldhash::HashMap;
use hashbrown::HashTable;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::base::slot::slot_of;

use super::Keyspace;
use super::deleted_keys::SlotDeletions;
use super::entry::Entry;
use super::unconfirmed_pops::OwnedPop;

/// A key that a command names.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LoanKey {
    hash: u64,
    slot: u16,
    db: u8,
    name: Box<[u8]>,
}

impl LoanKey {
    pub fn new(db: u8, name: &[u8]) -> LoanKey {
        LoanKey {
            hash: hash_of(db, name),
            slot: slot_of(name),
            db,
            name: name.into(),
        }
    }

    pub fn slot(&self) -> u16 {
        self.slot
    }
}

fn hash_of(db: u8, name: &[u8]) -> u64 {
    xxh3_64_with_seed(name, db.into())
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
    /// `None` if the borrower has got the slot's tombstone with an earlier key.
    tombstone: Option<(u64, SlotDeletions)>,
    /// `None` if the owner has no unconfirmed pop of the key.
    owners_pops: Option<OwnersPops>,
    /// The pops that have run on the borrower.
    new_pops: Vec<OwnedPop>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum OwnersPops {
    Kept,
    Dropped,
}

/// What a keyspace has lent, and what it must know of the keys that it has borrowed.
#[derive(Default)]
pub(super) struct OpenLoans {
    /// By database and slot.
    slots: HashMap<(u8, u16), LentSlot>,
    /// One hash for each lent key. A collision only makes a command wait.
    key_hashes: HashTable<u64>,
    /// The borrowed keys whose owners have unconfirmed pops of them.
    borrowed_with_pops: HashMap<LoanKey, OwnersPops>,
}

struct LentSlot {
    borrower: usize,
    key_count: usize,
}

impl OpenLoans {
    fn has_key(&self, hash: u64) -> bool {
        self.key_hashes.find(hash, |lent| *lent == hash).is_some()
    }

    /// Returns whether `key` is the only lent key of its slot.
    fn add(&mut self, key: &LoanKey, borrower: usize) -> bool {
        self.key_hashes
            .insert_unique(key.hash, key.hash, |hash| *hash);
        let slot = self.slots.entry((key.db, key.slot)).or_insert(LentSlot {
            borrower,
            key_count: 0,
        });
        slot.key_count += 1;
        slot.key_count == 1
    }

    /// `None` if the key is not lent.
    fn remove(&mut self, key: &LoanKey) -> Option<()> {
        self.key_hashes
            .find_entry(key.hash, |lent| *lent == key.hash)
            .ok()?
            .remove();
        let slot = self.slots.get_mut(&(key.db, key.slot))?;
        slot.key_count -= 1;
        if slot.key_count == 0 {
            self.slots.remove(&(key.db, key.slot));
        }
        Some(())
    }
}

impl Keyspace {
    #[inline]
    fn open_loans(&self) -> Option<&OpenLoans> {
        self.open_loans
            .as_deref()
            .filter(|loans| !loans.slots.is_empty())
    }

    #[inline]
    pub fn has_lent_slots(&self) -> bool {
        self.open_loans().is_some()
    }

    /// Whether a command on `key` must wait for a loan.
    #[inline]
    pub fn is_in_lent_slot(&self, db: u8, key: &[u8]) -> bool {
        #[cfg(test)]
        if PLANTED_LOAN_BUG.get() == Some(LoanBug::WaitOnlyForLentKeys) {
            return self.is_value_lent(db, key);
        }
        self.open_loans()
            .is_some_and(|loans| loans.slots.contains_key(&(db, slot_of(key))))
    }

    /// Whether the value of `key` may be on another shard. No command may rely on this alone.
    pub fn is_value_lent(&self, db: u8, key: &[u8]) -> bool {
        self.open_loans()
            .is_some_and(|loans| loans.has_key(hash_of(db, key)))
    }

    /// Whether `keys` can be used now. Their slots may be lent only to shard `borrower`, and only for other keys.
    pub fn are_available(&self, keys: &[LoanKey], borrower: Option<usize>) -> bool {
        self.open_loans().is_none_or(|loans| {
            keys.iter().all(|key| {
                let slot = loans.slots.get(&(key.db, key.slot));
                slot.is_none_or(|slot| Some(slot.borrower) == borrower && !loans.has_key(key.hash))
            })
        })
    }

    /// Lends the slots of `keys`, which may repeat, to shard `borrower`. No version changes. O(keys × log keys).
    ///
    /// # Panics
    /// Unless the keys [are available](Keyspace::are_available).
    pub fn lend(&mut self, mut keys: Vec<LoanKey>, borrower: usize) -> SlotLoan {
        assert!(
            self.are_available(&keys, Some(borrower)),
            "a key or a slot is lent twice"
        );
        keys.sort_unstable();
        #[cfg(test)]
        if PLANTED_LOAN_BUG.get() == Some(LoanBug::RemoveRepeatedKeys) {
            for pair in keys.windows(2).filter(|pair| pair[0] == pair[1]) {
                self.db_mut(pair[0].db.into()).record_removal(&pair[0].name);
            }
        }
        keys.dedup();
        let loans = self.open_loans.get_or_insert_default();
        let take = |key: LoanKey| {
            let database = &mut self.databases[usize::from(key.db)];
            let (entry, is_first) = (database.unlink(&key.name), loans.add(&key, borrower));
            let has_pops = self.unconfirmed_pops.may_have_key(&key.name);
            LentKey {
                owners_pops: has_pops.then_some(OwnersPops::Kept),
                new_pops: Vec::new(),
                tombstone: is_first.then(|| database.deletions_of(key.slot)),
                existed_when_lent: entry.is_some(),
                entry,
                key,
            }
        };
        SlotLoan(keys.into_iter().map(take).collect())
    }

    /// Makes another shard's keys and tombstones part of this keyspace.
    pub fn attach_loan(&mut self, SlotLoan(mut keys): SlotLoan) -> AttachedLoan {
        for lent in &mut keys {
            self.put_lent_key(lent);
            if let Some(pops) = lent.owners_pops {
                let loans = self.open_loans.get_or_insert_default();
                loans.borrowed_with_pops.insert(lent.key.clone(), pops);
            }
        }
        AttachedLoan(keys)
    }

    /// Takes the keys of a loan out again, as the command has left them. Copies of the tombstones stay for the next
    /// loan. They do no harm in a checkpoint, because a load takes the latest tombstone of each slot.
    pub fn detach_loan(&mut self, AttachedLoan(mut keys): AttachedLoan) -> SlotLoan {
        for lent in &mut keys {
            let database = self.db_mut(lent.key.db.into());
            lent.entry = database.unlink(&lent.key.name);
            lent.tombstone = Some(database.deletions_of(lent.key.slot));
            lent.new_pops = self.unconfirmed_pops.take_key(lent.key.db, &lent.key.name);
            if let (Some(_), Some(loans)) = (lent.owners_pops, &mut self.open_loans) {
                lent.owners_pops = loans.borrowed_with_pops.remove(&lent.key);
            }
        }
        SlotLoan(keys)
    }

    /// Ends a loan in the middle of a script or transaction. It leaves no copy of a tombstone, which could sort after
    /// the one that the rest of this write records.
    pub fn return_loan_to(&mut self, owner: &mut Keyspace, loan: AttachedLoan) {
        let loan = self.detach_loan(loan);
        for LentKey { key, .. } in &loan.0 {
            self.db_mut(key.db.into())
                .tombstones
                .set_last_deletion(key.slot, 0);
        }
        owner.take_back(loan);
    }

    /// Ends a loan that this keyspace has made. The loans of a slot must end in the order in which they were made.
    ///
    /// # Panics
    /// If one of its keys is not lent.
    pub fn take_back(&mut self, SlotLoan(keys): SlotLoan) {
        for mut lent in keys {
            let removed = self
                .open_loans
                .as_mut()
                .and_then(|loans| loans.remove(&lent.key));
            assert!(removed.is_some(), "a key is returned, but was not lent");
            if lent.existed_when_lent && lent.entry.is_none() {
                self.db_mut(lent.key.db.into())
                    .record_removal(&lent.key.name);
            }
            self.put_lent_key(&mut lent);
            if lent.owners_pops == Some(OwnersPops::Dropped) {
                self.drop_pops_of(lent.key.db, &lent.key.name);
            }
            self.unconfirmed_pops.push_all(lent.new_pops);
        }
    }

    /// False only if a key that this keyspace owns or has borrowed has no unconfirmed pop.
    #[inline]
    pub fn may_have_pops_of(&self, db: u8, key: &[u8]) -> bool {
        self.unconfirmed_pops.may_have_key(key)
            || self.open_loans.as_ref().is_some_and(|loans| {
                let borrowed = &loans.borrowed_with_pops;
                !borrowed.is_empty() && borrowed.contains_key(&LoanKey::new(db, key))
            })
    }

    /// Drops the unconfirmed pops of a key that this keyspace owns or has borrowed.
    pub fn drop_pops_of(&mut self, db: u8, key: &[u8]) {
        self.unconfirmed_pops.remove_key(db, key, |_| {});
        if let Some(loans) = &mut self.open_loans
            && let Some(pops) = loans.borrowed_with_pops.get_mut(&LoanKey::new(db, key))
        {
            *pops = OwnersPops::Dropped;
        }
    }

    fn put_lent_key(&mut self, lent: &mut LentKey) {
        let database = self.db_mut(lent.key.db.into());
        if let Some(tombstone) = lent.tombstone.take() {
            database.set_deletions(lent.key.slot, tombstone);
        }
        if let Some(entry) = lent.entry.take() {
            database.put_entry(entry);
        }
    }
}

/// A bug that a test plants, to show that its checks can fail.
#[cfg(test)]
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum LoanBug {
    /// A command on one shard runs while other keys of its slots are lent.
    WaitOnlyForLentKeys,
    /// A key that a command names twice is recorded as removed.
    RemoveRepeatedKeys,
}

#[cfg(test)]
thread_local! {
    pub static PLANTED_LOAN_BUG: std::cell::Cell<Option<LoanBug>> = const { std::cell::Cell::new(None) };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_loan_of_a_slot_sees_the_deletion_in_the_first() {
        let (mut owner, mut borrower) = (Keyspace::new(0), Keyspace::new(0));
        let keys = |name: &str| vec![LoanKey::new(0, name.as_bytes())];
        owner.db_mut(0).set_string(b"{a}1", b"value", 1);
        let first = owner.lend(keys("{a}1"), 1);
        for (name, shard) in [("{a}1", Some(1)), ("{a}2", Some(2)), ("{a}2", None)] {
            assert!(!owner.are_available(&keys(name), shard));
        }
        let second = owner.lend(keys("{a}2"), 1);
        let first = borrower.attach_loan(first);
        assert!(borrower.db_mut(0).remove(b"{a}1", 0, 7).is_some());
        owner.take_back(borrower.detach_loan(first));
        assert!(owner.is_in_lent_slot(0, b"{a}1"));
        let second = borrower.attach_loan(second);
        assert_eq!(borrower.db(0).version_of(b"{a}2", 0), 7);
        owner.take_back(borrower.detach_loan(second));
        assert!(!owner.has_lent_slots());
        assert_eq!(owner.db(0).version_of(b"{a}3", 0), 7);
    }
}
