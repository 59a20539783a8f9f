//! Copies the keys of some slots to another Raft group while commands go on changing them.
//!
//! The source scans its tables once, and notes each key that changes behind the cursor. It sends those keys again, in
//! *passes*, until a pass during which the slots are paused leaves none. The records are those of a checkpoint.
//!
//! A large value goes in patches (`data/value/patch.rs`). Its turn in a pass is one sweep, which sends only what the
//! target lacks, and lasts as many steps as that takes.
//!
//! An export is not replicated state: only the source's leader has one. `import.rs` is the target's side.

#[cfg(test)]
mod tests;

use std::collections::HashSet;

use foldhash::HashMap;

use crate::base::limits::{
    MOVE_CHANGED_BYTES_MAX, MOVE_CHANGED_BYTES_SOFT, MOVE_STEP_BYTES,
    SNAPSHOT_WHOLE_VALUE_BYTES_MAX,
};
use crate::base::slot::slot_of;
use crate::base::slot_set::SlotSet;
use crate::data::value::chunk::{self, EntryHead};
use crate::data::value::{PatchBudget, PatchWriter};

use super::Keyspace;
use super::entry::{AccessClock, Entry, EntryRef};
use super::table::{Hash64, Table};

/// The memory that a key in a set takes besides its bytes.
const KEY_OVERHEAD_BYTES: usize = 48;

/// What the target can read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExportFormat {
    WholeValues,
    /// Patches of large values, and access clocks.
    Patches,
}

/// One database's part of an export, if one is running.
#[derive(Default)]
pub(super) struct ExportState(Option<Box<DatabaseExport>>);

struct DatabaseExport {
    attempt: u64,
    slots: SlotSet,
    /// The scan position at which the scan continues; `None` once it has ended.
    cursor: Option<u64>,
    /// Its order is that of the next pass. Unlike foldhash's seed, the simulator controls that of the standard hasher.
    changed: HashSet<Box<[u8]>>,
    changed_bytes: usize,
    /// The changed keys that the current pass has yet to send.
    pass: Vec<Box<[u8]>>,
    format: ExportFormat,
    /// The keys whose copies in the target come from patches.
    patched: HashMap<Box<[u8]>, PatchWriter>,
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
    /// First adds those that are sent whole.
    ResendSmallKeys,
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
    pub fn start_export(&mut self, attempt: u64, slots: &SlotSet, format: ExportFormat) {
        for database in &mut self.databases {
            database.export.0 = Some(Box::new(DatabaseExport {
                attempt,
                slots: slots.clone(),
                cursor: Some(0),
                changed: HashSet::default(),
                changed_bytes: 0,
                pass: Vec::new(),
                format,
                patched: HashMap::default(),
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
    /// keys have changed. Visits about `items` keys or members. O(items + one element, or one value that has no patches).
    pub fn export_step(
        &mut self,
        (attempt, now_ms): (u64, u64),
        (step, items): (ExportStep, usize),
        out: &mut Vec<u8>,
    ) -> Option<ExportProgress> {
        let mut progress = ExportProgress::default();
        let budget = &mut PatchBudget {
            items,
            out_bytes: MOVE_STEP_BYTES,
        };
        for (db, database) in (0..).zip(&mut self.databases) {
            let export = database
                .export
                .0
                .as_mut()
                .filter(|export| export.attempt == attempt)?;
            let table = &mut database.table;
            let heads = Heads {
                db,
                format: export.format,
                assumed_clock: database.access_tracker.assumed_clock(now_ms),
            };
            match step {
                ExportStep::StartPass => export.add_to_pass(true),
                ExportStep::ResendSmallKeys => export.add_to_pass(false),
                ExportStep::Scan | ExportStep::ContinuePass => {}
            }
            export.continue_pass(table, heads, budget, out);
            if step == ExportStep::Scan && !budget.is_spent(out) {
                export.continue_scan(table, heads, budget, out);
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
}

impl DatabaseExport {
    /// Adds the changed keys to the pass, ahead of those that it has.
    fn add_to_pass(&mut self, includes_patched: bool) {
        self.changed_bytes = 0;
        for key in std::mem::take(&mut self.changed) {
            if includes_patched || !self.patched.contains_key(&key) {
                self.pass.push(key);
            } else {
                self.changed_bytes += key.len() + KEY_OVERHEAD_BYTES;
                self.changed.insert(key);
            }
        }
    }

    fn continue_pass(
        &mut self,
        table: &mut Table,
        heads: Heads,
        budget: &mut PatchBudget,
        out: &mut Vec<u8>,
    ) {
        while !budget.is_spent(out)
            && let Some(key) = self.pass.pop()
        {
            let is_sweeping = match table.slot(table.hash(&key), &key) {
                Some(mut slot) => {
                    slot.modify(|entry| self.put_key(&key, entry, heads, budget, out))
                }
                None => {
                    let head = EntryHead {
                        db: heads.db,
                        key: &key,
                        expires_at_ms: 0,
                        version: 0,
                    };
                    abandon_sweep(self.patched.remove_entry(&key), head, out);
                    chunk::put_removed_key(out, heads.db, &key);
                    false
                }
            };
            budget.charge_item();
            if is_sweeping {
                self.pass.push(key);
                // A sweep may take long enough for the names of the other changed keys to reach their limit.
                if self.changed_bytes as u64 > MOVE_CHANGED_BYTES_SOFT {
                    self.add_to_pass(false);
                }
            }
        }
    }

    /// Appends the entry or its next patch. Returns whether more patches are due in this pass.
    fn put_key(
        &mut self,
        key: &[u8],
        entry: &mut Entry,
        heads: Heads,
        budget: &mut PatchBudget,
        out: &mut Vec<u8>,
    ) -> bool {
        let (head, is_large) = (
            heads.head_of(key, entry.view()),
            heads.needs_patches(entry.view()),
        );
        let mut writer = self.patched.remove_entry(key);
        let is_outdated = |(_, writer): &mut (_, PatchWriter)| {
            !entry
                .patchable_mut()
                .is_some_and(|value| writer.is_for(value))
        };
        // The key has another value, so it gets another turn. Starting over in this one might never end.
        if abandon_sweep(writer.take_if(is_outdated), head, out) {
            return false;
        }
        if let Some(value) = entry.patchable_mut()
            && let Some((key, mut writer)) = writer.or_else(|| {
                let started = is_large.then(|| PatchWriter::start(value))??;
                Some((key.into(), started))
            })
        {
            chunk::put_patch(out, head, |out| writer.write(value, budget, out));
            let is_sweeping = writer.is_sweeping();
            self.patched.insert(key, writer);
            return is_sweeping;
        }
        heads.put_entry(entry.view(), out);
        false
    }

    fn continue_scan(
        &mut self,
        table: &Table,
        heads: Heads,
        budget: &mut PatchBudget,
        out: &mut Vec<u8>,
    ) {
        let Some(cursor) = self.cursor else {
            return;
        };
        let next = table.scan(cursor, budget.items, |entry| {
            budget.charge_item();
            if self.slots.contains(slot_of(entry.key())) {
                // Large values wait for later steps.
                match out.len() < budget.out_bytes && !heads.needs_patches(entry) {
                    true => heads.put_entry(entry, out),
                    false => self.pass.push(entry.key().into()),
                }
            }
        });
        self.cursor = Some(next).filter(|next| *next != 0);
    }
}

/// Ends the writer's sweep, and returns whether it had one.
fn abandon_sweep(
    patched: Option<(Box<[u8]>, PatchWriter)>,
    head: EntryHead<'_>,
    out: &mut Vec<u8>,
) -> bool {
    let sweeping = patched.filter(|(_, writer)| writer.is_sweeping());
    sweeping
        .map(|(_, writer)| chunk::put_patch(out, head, |out| writer.abandon(out)))
        .is_some()
}

/// Describes the entries of one database to the target.
#[derive(Clone, Copy)]
struct Heads {
    db: u8,
    format: ExportFormat,
    assumed_clock: Option<AccessClock>,
}

impl Heads {
    fn needs_patches(self, entry: EntryRef<'_>) -> bool {
        self.format == ExportFormat::Patches && entry.heap_bytes() > SNAPSHOT_WHOLE_VALUE_BYTES_MAX
    }

    fn head_of<'k>(self, key: &'k [u8], entry: EntryRef<'_>) -> EntryHead<'k> {
        let clock = entry.clock().or(self.assumed_clock);
        let clock = clock.filter(|_| self.format == ExportFormat::Patches);
        EntryHead {
            db: self.db,
            key,
            expires_at_ms: entry.expires_at_ms(),
            version: clock.map_or(0, AccessClock::to_exported),
        }
    }

    fn put_entry(self, entry: EntryRef<'_>, out: &mut Vec<u8>) {
        let head = self.head_of(entry.key(), entry);
        chunk::put_entry(
            out,
            head.db,
            head.key,
            head.expires_at_ms,
            head.version,
            entry.value(),
        );
    }
}
