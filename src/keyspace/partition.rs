//! Dropping the keys of slots that another group serves.

use crate::slot::{SlotRange, slot_of};

use super::{Keyspace, OrderSlice};

impl Keyspace {
    /// Removes the keys of `slice` that lie outside `slots`, and returns how many keys it had. The keys live on in
    /// another group, so there is no event and no tombstone; only the next checkpoint learns of it.
    pub fn retain_slots(&mut self, slice: OrderSlice, slots: SlotRange) -> usize {
        let (mut visited, mut unowned) = (0, Vec::new());
        self.each_of(slice, |db, entry| {
            visited += 1;
            if !slots.contains(slot_of(entry.key())) {
                unowned.push((db, entry.key().to_vec()));
            }
        });
        for (db, key) in unowned {
            let database = self.db_mut(db.into());
            database.leave(&key);
            database.changes.note_removal(&key);
        }
        visited
    }
}
