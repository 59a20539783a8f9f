//! The ACL users that this core has replaced, while another core or node may still admit requests under them.
//!
//! A change of the users takes effect when it is *settled* (`groups/user_leases/`): all cores have adopted it, and the
//! requests that they had admitted before have run. Until then, a request waits if the former users judge it
//! differently (`request/user_lease.rs`).

use std::sync::Arc;

use crate::base::limits::{FORMER_USERS_MAX, FORMER_USERS_MS};
use crate::client::BusyClients;
use crate::data::acl::Users;

#[derive(Debug, Default)]
pub struct FormerUsers {
    /// Each with the number of the change that has replaced it.
    editions: Vec<(u64, Arc<Users>)>,
    last_change: u64,
    /// The last change for which this core has asked for a settlement.
    last_requested: u64,
    /// When the last change was adopted, on the monotonic clock.
    changed_ms: u64,
    /// The clients whose user has changed while they had requests in flight.
    pub busy_clients: BusyClients,
}

impl FormerUsers {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.editions.is_empty()
    }

    /// Whether a settlement is due although no request waits for it, so that a series of changes holds little memory.
    pub fn is_full(&self) -> bool {
        self.editions.len() >= FORMER_USERS_MAX
    }

    pub fn iter(&self) -> impl Iterator<Item = &Users> {
        self.editions.iter().map(|(_, users)| &**users)
    }

    pub fn push(&mut self, users: Arc<Users>, now_ms: u64) {
        self.last_change += 1;
        self.editions.push((self.last_change, users));
        self.changed_ms = now_ms;
    }

    /// The number for [`on_settled`](Self::on_settled), unless a settlement of the last change is already under way.
    pub fn start_settlement(&mut self) -> Option<u64> {
        let requested = std::mem::replace(&mut self.last_requested, self.last_change);
        (requested < self.last_change).then_some(self.last_change)
    }

    pub fn on_settled(&mut self, change: u64) {
        self.editions.retain(|(number, _)| *number > change);
    }

    /// Forgets the changes once all leases on the former users have ended.
    pub fn expire(&mut self, now_ms: u64) {
        if now_ms >= self.changed_ms + FORMER_USERS_MS {
            self.editions.clear();
            self.busy_clients = BusyClients::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_settlement_covers_only_the_changes_before_it() {
        let mut former = FormerUsers::default();
        former.push(Arc::default(), 10);
        let first = former.start_settlement().unwrap();
        assert_eq!(former.start_settlement(), None);
        former.push(Arc::default(), 20);
        former.on_settled(first);
        former.expire(10 + FORMER_USERS_MS);
        assert_eq!(former.iter().count(), 1);
        assert!(former.start_settlement().is_some());
        former.expire(20 + FORMER_USERS_MS);
        assert!(former.is_empty());
    }
}
