//! Drops the keys of hash slots that another Raft group now serves.

use crate::base::limits::DATABASES;
use crate::base::slot::slot_of;
use crate::base::slot_set::SlotSet;

use super::{Database, Keyspace, ScanOrderRange};

/// The position at which the next call of [`Keyspace::drop_keys_outside_slots`] resumes.
#[derive(Debug, Default)]
pub struct UnownedKeysCursor {
    db: usize,
    scan_position: u64,
}

impl UnownedKeysCursor {
    #[inline]
    pub fn is_at_end(&self) -> bool {
        self.db == DATABASES
    }
}

impl Keyspace {
    /// Removes the keys in `slice`, a range of scan positions, whose hash slot is not in `slots`. Returns the number of
    /// keys visited.
    pub fn retain_slots(&mut self, slice: ScanOrderRange, slots: &SlotSet) -> usize {
        let (mut visited, mut unowned) = (0, Vec::new());
        self.for_each_in_range(slice, |db, entry| {
            visited += 1;
            if !slots.contains(slot_of(entry.key())) {
                unowned.push((db, entry.key().to_vec()));
            }
        });
        for (db, key) in unowned {
            self.db_mut(db.into()).drop_key(&key);
        }
        visited
    }

    /// Visits about `count` keys from `cursor` on, and removes those whose hash slot is not in `slots`. Returns how
    /// many it has removed. O(count).
    pub fn drop_keys_outside_slots(
        &mut self,
        cursor: &mut UnownedKeysCursor,
        slots: &SlotSet,
        count: usize,
    ) -> usize {
        let (mut visited, mut dropped, mut unowned) = (0, 0, Vec::new());
        while visited < count && !cursor.is_at_end() {
            let database = self.db_mut(cursor.db);
            cursor.scan_position =
                database
                    .table
                    .scan(cursor.scan_position, count - visited, |entry| {
                        visited += 1;
                        if !slots.contains(slot_of(entry.key())) {
                            unowned.push(entry.key().to_vec());
                        }
                    });
            dropped += unowned.len();
            unowned.drain(..).for_each(|key| database.drop_key(&key));
            cursor.db += usize::from(cursor.scan_position == 0);
        }
        dropped
    }
}

impl Database {
    /// Removes a key that now belongs to another Raft group. This emits no keyspace event and leaves no tombstone for
    /// `WATCH`. The removal is recorded only for the next incremental checkpoint.
    fn drop_key(&mut self, key: &[u8]) {
        self.unlink(key);
        self.record_removal(key);
    }
}
