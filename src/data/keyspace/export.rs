//! Copies the keys of some slots to another Raft group while commands go on changing them.
//!
//! The source scans its tables once, and notes each key that changes behind the cursor. It sends those keys again, in
//! *passes*, until a pass during which the slots are paused leaves none. The records are those of a checkpoint.
//!
//! An export is not replicated state: only the source's leader has one. An import is.

use foldhash::HashSet;

use crate::base::limits::{DATABASES, MOVE_CHANGED_BYTES_MAX, MOVE_STEP_BYTES};
use crate::base::slot::slot_of;
use crate::base::slot_set::SlotSet;
use crate::data::value::chunk::{self, EntryRecord};
use crate::data::value::{DeserializeError, SampleRound};

use super::entry::{Entry, EntryRef};
use super::snapshot::decode_entry_with;
use super::table::Hash64;
use super::{Database, Keyspace, ScanOrderRange};

/// The memory that a key in a set takes besides its bytes.
const KEY_OVERHEAD_BYTES: usize = 48;

/// Both groups sample the same part of a large value.
const DIGEST_ROUND: SampleRound = SampleRound {
    number: 0,
    limits_elements: true,
};

/// One database's part of an export, if one is running.
#[derive(Default)]
pub(super) struct ExportState(Option<Box<DatabaseExport>>);

struct DatabaseExport {
    attempt: u64,
    slots: SlotSet,
    /// The scan position at which the scan continues; `None` once it has ended.
    cursor: Option<u64>,
    changed: HashSet<Box<[u8]>>,
    changed_bytes: usize,
    /// The changed keys that the current pass has yet to send.
    pass: Vec<Box<[u8]>>,
}

impl ExportState {
    /// Call this when a key is created, changed or removed.
    #[inline]
    pub fn record(&mut self, hash: Hash64, key: &[u8]) {
        if self.0.is_some() {
            self.record_if_sent(hash, key);
        }
    }

    #[cold]
    fn record_if_sent(&mut self, hash: Hash64, key: &[u8]) {
        if let Some(export) = &mut self.0
            && export
                .cursor
                .is_none_or(|cursor| hash.scan_position() < cursor)
            && export.slots.contains(slot_of(key))
            && !export.changed.contains(key)
        {
            export.changed.insert(key.into());
            export.changed_bytes += key.len() + KEY_OVERHEAD_BYTES;
            if export.changed_bytes > MOVE_CHANGED_BYTES_MAX.max(2 * key.len()) {
                self.stop();
            }
        }
    }

    pub fn stop(&mut self) {
        self.0 = None;
    }
}

/// What one step of an export does, after it has sent what it can of the current pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExportStep {
    /// Continues the scan.
    Scan,
    /// First adds the changed keys to the pass.
    StartPass,
    /// Nothing more.
    ContinuePass,
}

/// The state of a shard's export after a step.
#[derive(Debug, Clone, Copy, Default)]
pub struct ExportProgress {
    /// An estimate of the keys, of any slot, that the scan has yet to visit. 0 only once it has ended.
    pub unscanned_keys: u64,
    pub key_count: u64,
    /// The keys that the current pass has yet to send.
    pub pass_keys: u64,
    /// The memory of the keys that wait for the next pass.
    pub changed_bytes: u64,
}

impl Keyspace {
    pub fn start_export(&mut self, attempt: u64, slots: &SlotSet) {
        for database in &mut self.databases {
            database.export.0 = Some(Box::new(DatabaseExport {
                attempt,
                slots: slots.clone(),
                cursor: Some(0),
                changed: HashSet::default(),
                changed_bytes: 0,
                pass: Vec::new(),
            }));
        }
    }

    /// Ends the export, unless it belongs to `attempt`.
    pub fn stop_export_unless(&mut self, attempt: Option<u64>) {
        for database in &mut self.databases {
            database
                .export
                .0
                .take_if(|export| Some(export.attempt) != attempt);
        }
    }

    /// Appends the next records to the chunk `out`. `None` if the export has ended: a database was flushed, or too many
    /// keys have changed. Visits about `budget` keys. O(budget + one value).
    pub fn export_step(
        &mut self,
        attempt: u64,
        (step, mut budget): (ExportStep, usize),
        out: &mut Vec<u8>,
    ) -> Option<ExportProgress> {
        let mut progress = ExportProgress::default();
        for (db, database) in (0..).zip(&mut self.databases) {
            let export = database
                .export
                .0
                .as_mut()
                .filter(|export| export.attempt == attempt)?;
            let table = &database.table;
            if step == ExportStep::StartPass {
                export.pass.extend(std::mem::take(&mut export.changed));
                export.changed_bytes = 0;
            }
            while budget > 0
                && out.len() < MOVE_STEP_BYTES
                && let Some(key) = export.pass.pop()
            {
                budget -= 1;
                match table.get(table.hash(&key), &key) {
                    Some(entry) => put_entry(out, db, entry),
                    None => chunk::put_removed_key(out, db, &key),
                }
            }
            if step == ExportStep::Scan
                && let Some(cursor) = export.cursor
                && budget > 0
                && out.len() < MOVE_STEP_BYTES
            {
                let mut entries = Vec::new();
                let next = table.scan(cursor, budget, |entry| {
                    budget = budget.saturating_sub(1);
                    entries.extend(
                        Some(entry).filter(|entry| export.slots.contains(slot_of(entry.key()))),
                    );
                });
                export.cursor = Some(next).filter(|next| *next != 0);
                // Large values wait for later steps.
                for entry in entries {
                    match out.len() < MOVE_STEP_BYTES {
                        true => put_entry(out, db, entry),
                        false => export.pass.push(entry.key().into()),
                    }
                }
            }
            let unscanned =
                |cursor: u64| ((u128::from(!cursor) * table.len() as u128) >> 64) as u64 + 1;
            progress.unscanned_keys += export.cursor.map_or(0, unscanned);
            progress.key_count += table.len() as u64;
            progress.pass_keys += export.pass.len() as u64;
            progress.changed_bytes += export.changed_bytes as u64;
        }
        Some(progress)
    }

    /// The version of the last flush of any database.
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

    /// Stores an exported key at `version`, without any event. Returns by how much the sum of the digests changes.
    ///
    /// # Errors
    /// The record is malformed.
    pub fn import_entry(
        &mut self,
        record: &EntryRecord<'_>,
        (version, now_ms): (u64, u64),
        scratch: &mut Vec<u8>,
    ) -> Result<u64, DeserializeError> {
        let database = self.database_for_import(record.db)?;
        let meta = database.metadata_for_new_entry(record.expires_at_ms, version, now_ms);
        let mut entry = decode_entry_with(record, meta)?;
        let removed = database
            .unlink(record.key)
            .map_or(0, |mut old| digest_of(record.db, &mut old, scratch));
        let added = digest_of(record.db, &mut entry, scratch);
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

fn put_entry(out: &mut Vec<u8>, db: u8, entry: EntryRef<'_>) {
    chunk::put_entry(
        out,
        db,
        entry.key(),
        entry.expires_at_ms(),
        0,
        entry.value(),
    );
}

fn digest_of(db: u8, entry: &mut Entry, scratch: &mut Vec<u8>) -> u64 {
    let expires_at_ms = entry.view().expires_at_ms();
    let digest = entry.with_value(|key, value| {
        chunk::sampled_entry_digest(scratch, db, key, expires_at_ms, value, DIGEST_ROUND)
    });
    digest.short_sum()
}
