//! Bugs that tests plant in loans, to show that their checks can fail.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;

use super::{Keyspace, LoanKey};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum LoanBug {
    /// A command on one shard runs while other keys of its slots are lent.
    WaitOnlyForLentKeys,
    /// A key that a command names twice is recorded as removed.
    RemoveRepeatedKeys,
}

thread_local! {
    pub static PLANTED_LOAN_BUG: Cell<Option<LoanBug>> = const { Cell::new(None) };
    /// The keys of each slot's latest loan.
    static LENT_KEYS: RefCell<HashMap<u16, Vec<Box<[u8]>>>> = RefCell::default();
}

impl Keyspace {
    pub(super) fn plant_loan_bug(&mut self, sorted_keys: &[LoanKey]) {
        match PLANTED_LOAN_BUG.get() {
            None => {}
            Some(LoanBug::WaitOnlyForLentKeys) => {
                for keys in sorted_keys.chunk_by(|one, next| one.slot() == next.slot()) {
                    let names = keys.iter().map(|key| key.name.clone()).collect();
                    LENT_KEYS.with_borrow_mut(|lent| lent.insert(keys[0].slot(), names));
                }
            }
            Some(LoanBug::RemoveRepeatedKeys) => {
                for pair in sorted_keys.windows(2).filter(|pair| pair[0] == pair[1]) {
                    self.db_mut(pair[0].db.into()).record_removal(&pair[0].name);
                }
            }
        }
    }
}

/// Whether a planted bug lets a command on `key` run although its slot is lent.
pub(super) fn ignores_loan(key: &[u8]) -> bool {
    PLANTED_LOAN_BUG.get() == Some(LoanBug::WaitOnlyForLentKeys)
        && LENT_KEYS.with_borrow(|lent| lent.values().flatten().all(|name| **name != *key))
}
