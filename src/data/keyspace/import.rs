//! Stores the keys that another Raft group exports (`export.rs`), and sums their digests, which the source compares with
//! those of its own keys. Unlike an export, an import is replicated state.

use crate::base::limits::DATABASES;
use crate::base::slot::slot_of;
use crate::base::slot_set::SlotSet;
use crate::data::value::chunk::{self, EntryHead, EntryRecord};
use crate::data::value::{DeserializeError, Patch, SampleRound};

use super::entry::{AccessClock, Entry, EntryMeta};
use super::snapshot::decode_entry_with;
use super::{Database, Keyspace, ScanOrderRange};

/// Both groups sample the same part of a large value.
const DIGEST_ROUND: SampleRound = SampleRound {
    number: 0,
    limits_elements: true,
};

impl Keyspace {
    /// The version of the last flush of any database. Only a flush during a slot move is sure to count.
    pub fn last_flush_version(&self) -> u64 {
        let versions = self
            .databases()
            .map(|database| database.tombstones.last_flush_version());
        versions.max().unwrap_or(0)
    }

    /// The sum of the digests of the keys of `slots` in `range`, as imports compute it, and the number of keys visited.
    pub fn move_digest(&mut self, range: ScanOrderRange, slots: &SlotSet) -> (u64, u64) {
        let (mut sum, mut visited, mut scratch) = (0u64, 0, Vec::new());
        let (first, last) = range.bounds();
        for (db, database) in (0..).zip(&mut self.databases) {
            database.table.for_each_between(first, last, |mut entry| {
                visited += 1;
                if slots.contains(slot_of(entry.view().key())) {
                    sum =
                        sum.wrapping_add(entry.modify(|entry| digest_of(db, entry, &mut scratch)));
                }
            });
        }
        (sum, visited)
    }

    /// Stores an exported key without any event. `at` is the write's version and time. Returns by how much the sum of the
    /// digests changes.
    ///
    /// # Errors
    /// The record is malformed.
    pub fn import_entry(
        &mut self,
        record: &EntryRecord<'_>,
        at: (u64, u64),
        scratch: &mut Vec<u8>,
    ) -> Result<u64, DeserializeError> {
        let database = self.database_for_import(record.db)?;
        let meta = database.metadata_for_import(record.head(), at);
        let mut entry = decode_entry_with(record, meta)?;
        let removed = database
            .unlink(record.key)
            .map_or(0, |mut old| digest_of(record.db, &mut old, scratch));
        let added = digest_of(record.db, &mut entry, scratch);
        database.put_entry(entry);
        Ok(added.wrapping_sub(removed))
    }

    /// Like [`Keyspace::import_entry`], for a patch of a large value. The value is left out of the sum during a sweep,
    /// because its digest takes longer than a patch.
    ///
    /// # Errors
    /// The patch is malformed, or does not fit the value. The key is then removed.
    pub fn import_patch(
        &mut self,
        (head, patch): (EntryHead<'_>, &[u8]),
        at: (u64, u64),
        scratch: &mut Vec<u8>,
    ) -> Result<u64, DeserializeError> {
        let patch = Patch::parse(patch)?;
        let empty = patch.empty_value()?;
        let database = self.database_for_import(head.db)?;
        let meta = database.metadata_for_import(head, at);
        let mut old = database.unlink(head.key);
        let removed = old
            .as_mut()
            .filter(|_| patch.starts_sweep)
            .map_or(0, |old| digest_of(head.db, old, scratch));
        let old = old.filter(|_| !patch.is_first);
        let mut entry = Entry::new(head.key, old.map_or(empty, |old| old.into_value().0), meta);
        if entry.view().string().is_some() {
            entry.text_mut();
        }
        let applied = patch.apply_to(entry.patchable_mut());
        // A list is empty if the patch ends between the removal of its last outdated element and the next insertion.
        if applied.is_err() || entry.view().value().is_empty_collection() {
            database.record_removal(head.key);
            return applied.map(|()| removed.wrapping_neg());
        }
        let added = match patch.ends_sweep {
            true => digest_of(head.db, &mut entry, scratch),
            false => 0,
        };
        database.put_entry(entry);
        Ok(added.wrapping_sub(removed))
    }

    /// Like [`Keyspace::import_entry`], for a key that the source has removed.
    ///
    /// # Errors
    /// There is no such database.
    pub fn import_removal(
        &mut self,
        db: u8,
        key: &[u8],
        scratch: &mut Vec<u8>,
    ) -> Result<u64, DeserializeError> {
        let database = self.database_for_import(db)?;
        let Some(mut old) = database.unlink(key) else {
            return Ok(0);
        };
        database.record_removal(key);
        Ok(digest_of(db, &mut old, scratch).wrapping_neg())
    }

    fn database_for_import(&mut self, db: u8) -> Result<&mut Database, DeserializeError> {
        match usize::from(db) < DATABASES {
            true => Ok(self.db_mut(db.into())),
            false => Err(DeserializeError("no such database")),
        }
    }
}

impl Database {
    /// A key keeps its rank for eviction, if its source has sent that.
    fn metadata_for_import(
        &mut self,
        head: EntryHead<'_>,
        (version, now_ms): (u64, u64),
    ) -> EntryMeta {
        let meta = self.metadata_for_new_entry(head.expires_at_ms, version, now_ms);
        let clock = meta
            .clock
            .map(|now| AccessClock::from_exported(head.version).unwrap_or(now));
        EntryMeta { clock, ..meta }
    }
}

fn digest_of(db: u8, entry: &mut Entry, scratch: &mut Vec<u8>) -> u64 {
    let expires_at_ms = entry.view().expires_at_ms();
    let digest = entry.with_value(|key, value| {
        chunk::sampled_entry_digest(scratch, db, key, expires_at_ms, value, DIGEST_ROUND)
    });
    digest.short_sum()
}
