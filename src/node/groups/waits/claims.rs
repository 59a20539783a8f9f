//! Keeps a node's blocked pops in arrival order, although one with guards takes longer than one without.
//!
//! A waiter that was woken for a key *claims* it until its attempt is under way, or with guards until that has ended. Later
//! waiters yield to it, except those with the same keys, which keep their order in a shared transaction.

use std::cell::RefCell;
use std::collections::BTreeMap;

use crate::base::limits::REMOTE_WAIT_ORDER_MS;
use crate::node::groups::events::wait_queues::Key;
use crate::shard::WaiterId;

struct Claim {
    key: Key,
    /// A hash of all the waiter's keys; `None` while it yields itself.
    keys_hash: Option<u64>,
    /// On the monotonic clock. A waiter that needs a silent group holds up the others no longer.
    until_ms: u64,
}

#[derive(Default)]
pub(super) struct Claims(RefCell<BTreeMap<WaiterId, Claim>>);

impl Claims {
    /// Whether `waiter` must let an earlier one take from `key` first.
    pub fn must_yield(&self, waiter: WaiterId, key: &Key, keys_hash: u64, now_ms: u64) -> bool {
        self.0.borrow().range(..waiter).any(|(_, claim)| {
            claim.key == *key && claim.keys_hash != Some(keys_hash) && now_ms < claim.until_ms
        })
    }

    pub fn claim(&self, waiter: WaiterId, key: Key, keys_hash: Option<u64>, now_ms: u64) {
        let claim = Claim {
            key,
            keys_hash,
            until_ms: now_ms + REMOTE_WAIT_ORDER_MS,
        };
        self.0.borrow_mut().insert(waiter, claim);
    }

    pub fn release(&self, waiter: WaiterId) {
        self.0.borrow_mut().remove(&waiter);
    }
}
