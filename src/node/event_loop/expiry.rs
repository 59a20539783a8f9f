//! Keys that are past their expiry: the leader proposes their removal.

use crate::command::{EXPIRE, mutation};
use crate::limits::{DATABASES, EXPIRE_LOOKS};
use crate::node::core::engine::Engine;
use crate::node::order::submission::nobodys;
use crate::slot::slot_of;

impl Engine {
    /// Proposes the removal of keys that are past their expiry: one batch at a time, so that
    /// requests and heartbeats have their turns in between, however many are due. Answers whether
    /// there were any.
    pub fn expire_turn(&mut self) -> bool {
        let is_busy = self.eventual.is_on() && self.eventual_turn();
        self.expire_logged() | is_busy
    }

    fn expire_logged(&mut self) -> bool {
        // The leader alone decides what is due, by its clock; of a server that is followed, that one does.
        let may =
            self.left.removals.are_due() && self.startup.is_serving && !self.catalog.follows();
        if !may || !self.leads() || !self.has_room() || self.is_paused() {
            return false;
        }
        let number = self.writes.number();
        let (any, more) = self.propose_expired();
        self.left.removals.proposed(any.then_some(number), more);
        any || more
    }

    /// Puts the removal of keys that are past their expiry into the batch. Answers whether there
    /// were any, and whether there may be more.
    pub fn propose_expired(&mut self) -> (bool, bool) {
        let Some(shard) = &mut self.shard else {
            return (false, false);
        };
        let (mut looks, mut any) = (EXPIRE_LOOKS, false);
        for db in 0..DATABASES {
            let database = shard.keyspace_mut().db_mut(db);
            for key in database.take_due(self.now_ms, &mut looks) {
                any = true;
                let key = key.bytes().unwrap_or_default();
                self.writes.push(nobodys(self.core), false, |commands| {
                    mutation::write_slices(commands, EXPIRE, slot_of(key), db as u8, &[key]);
                });
            }
        }
        (any, looks == 0)
    }
}
