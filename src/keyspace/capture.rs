//! One database's part in a checkpoint: its exact content at a position of the log, written out in
//! slices while mutations go on.
//!
//! A walk goes over the table in the order of scans, which no split or merge changes, and skips
//! what changed since. Before a key that the walk has not come to changes, leaves or is lent, its
//! old image is written: early, into a buffer that the next slice hands out.
//!
//! Invariants
//! - An entry belongs to the image when its version is at most `upto_version`; it is written
//!   exactly once, by the walk or early. Of an image that is a layer on another (`checkpoint/`), only
//!   what is newer than that one.
//! - At the beginning no loan is out and none is in. So an entry of the image that is *put* in
//!   under the capture was written already, where it was taken: those keys are remembered until
//!   the walk has passed them.
//! - A table that is cleared away under the walk is kept and walked to its end. Nothing that is
//!   in its successor belongs to the image.
//!
//! Not done here: a value in pieces. Its shard does nothing else while it is written, however many members
//! it has.

use std::collections::{HashSet, VecDeque};

use crate::value::chunk;

use super::dirty_keys::{DirtyHashes, keys_of};
use super::entry::EntryRef;
use super::table::{Hash64, Table};
use super::tombstones::{Block, Tombstones};

/// Entries that the walk looks at in one go: about a segment of the table, so that none is hashed
/// twice in a slice.
const STEP_ENTRIES: usize = 1024;

/// What an entry costs of a slice's budget besides the bytes it writes: time to look at it.
const VISIT_COST_BYTES: usize = 16;

/// The same for an entry that has to be looked for.
const FIND_COST_BYTES: usize = 128;

/// A checkpoint under way in one database.
pub(super) struct Capture {
    /// The database's number at the position of the image; a swap does not change it.
    db: u8,
    versions: Versions,
    head: Option<Head>,
    /// Keys that went since the checkpoint before, see [`keys_of`], and those that came or changed. Where
    /// these were too many, the walk looks at all.
    removed: Vec<Vec<u8>>,
    changed: Option<DirtyHashes>,
    tombstones: VecDeque<(u16, Block)>,
    /// Every entry at a lower place in scan order was dealt with.
    cursor: u64,
    walked: bool,
    /// Images of entries that the walk had not come to when they changed.
    early: Vec<u8>,
    /// Keys of the image that were written before they were put into the table.
    written: HashSet<Box<[u8]>>,
    /// The table of the image when the database was cleared since.
    flushed_table: Option<Table>,
}

/// Versions of the entries that are to be written.
#[derive(Clone, Copy)]
struct Versions {
    /// What is not newer is in the checkpoint before. `None` = nothing is.
    since: Option<u64>,
    upto: u64,
}

impl Versions {
    fn contains(self, version: u64) -> bool {
        version <= self.upto && self.since.is_none_or(|since| version > since)
    }
}

/// What is said of the database before its entries.
struct Head {
    entries: u64,
    cleared_version: u64,
}

impl Capture {
    /// Begins with the image at the present state. O(1) but for a pointer a tombstone block.
    pub fn new(db: u8, upto_version: u64, table: &Table, tombstones: &Tombstones) -> Self {
        Capture {
            db,
            versions: Versions {
                since: None,
                upto: upto_version,
            },
            removed: Vec::new(),
            changed: None,
            head: Some(Head {
                entries: table.len() as u64,
                cleared_version: tombstones.cleared_version(),
            }),
            tombstones: tombstones
                .blocks()
                .map(|(slot, block)| (slot, block.clone()))
                .collect(),
            cursor: 0,
            walked: table.is_empty(),
            early: Vec::new(),
            written: HashSet::new(),
            flushed_table: None,
        }
    }

    /// Leaves out what has not changed behind a version: the checkpoint before has it.
    pub fn set_incremental(
        &mut self,
        since_version: Option<u64>,
        (removed, changed): (Vec<Vec<u8>>, Option<DirtyHashes>),
    ) {
        self.versions.since = since_version;
        (self.removed, self.changed) = (removed, changed);
    }

    /// Bytes of images written early that no slice has handed out yet.
    pub fn early_bytes(&self) -> usize {
        self.early.len()
    }

    /// Whether an entry of the live table is still to be written.
    fn is_pending(&self, hash: Hash64, entry: EntryRef<'_>) -> bool {
        !self.walked
            && self.flushed_table.is_none()
            && self.versions.contains(entry.version())
            && hash.order() >= self.cursor
            && (self.written.is_empty() || !self.written.contains(entry.key()))
    }

    /// To be called before an entry changes or leaves the table.
    #[inline]
    pub fn before_change(&mut self, hash: Hash64, entry: EntryRef<'_>) {
        if self.is_pending(hash, entry) {
            put(&mut self.early, self.db, entry);
        }
    }

    /// To be called when an entry comes into the table as it is: it was written where it came from.
    pub fn on_insert(&mut self, hash: Hash64, entry: EntryRef<'_>) {
        if self.is_pending(hash, entry) {
            self.written.insert(entry.key().into());
        }
    }

    /// Takes over the table that was cleared away, where it still has to be read.
    pub fn on_flush(&mut self, table: Table) {
        if !self.walked && self.flushed_table.is_none() {
            self.flushed_table = Some(table);
        }
    }

    /// Writes until `out` has `limit` bytes or nothing is left. Answers whether nothing is.
    ///
    /// O(limit + a segment of the table); a single value is written whole, whatever its size.
    pub fn slice(&mut self, live: &Table, limit: usize, out: &mut Vec<u8>) -> bool {
        if let Some(head) = self.head.take() {
            chunk::put_database(out, self.db, head.entries, head.cleared_version);
        }
        while out.len() < limit
            && let Some(block) = self.removed.pop()
        {
            keys_of(&block).for_each(|key| chunk::put_removed(out, self.db, key));
        }
        out.append(&mut self.early);
        while out.len() < limit
            && let Some((slot, block)) = self.tombstones.pop_front()
        {
            chunk::put_tombstones(out, self.db, slot, &*block);
        }
        let flushed_table = self.flushed_table.take();
        let table = flushed_table.as_ref().unwrap_or(live);
        match self.changed.take() {
            Some(mut changed) if !self.walked => {
                self.walk_changed(table, &mut changed, limit, out);
                self.changed = Some(changed);
            }
            _ => self.walk(table, limit, out),
        }
        self.flushed_table = flushed_table;
        self.walked && self.tombstones.is_empty() && self.removed.is_empty()
    }

    /// As [`Capture::walk`], by the hashes of what changed.
    fn walk_changed(
        &mut self,
        table: &Table,
        changed: &mut DirtyHashes,
        limit: usize,
        out: &mut Vec<u8>,
    ) {
        let versions = self.versions;
        let mut visit_cost = 0;
        while let Some(hash) = changed.peek() {
            let order = hash.order();
            let is_full = out.len() + visit_cost >= limit && order != self.cursor;
            self.cursor = order;
            if is_full {
                return;
            }
            changed.advance();
            visit_cost += FIND_COST_BYTES;
            table.for_each_with_hash(hash, |entry| {
                let is_pending = versions.contains(entry.version())
                    && (self.written.is_empty() || !self.written.remove(entry.key()));
                if is_pending {
                    put(out, self.db, entry);
                }
            });
        }
        self.walked = true;
    }

    fn walk(&mut self, table: &Table, limit: usize, out: &mut Vec<u8>) {
        let versions = self.versions;
        let mut visit_cost = 0;
        let mut pending: Vec<(u64, EntryRef<'_>)> = Vec::new();
        while !self.walked && out.len() + visit_cost < limit {
            let next = table.scan(self.cursor, STEP_ENTRIES, |entry| {
                visit_cost += VISIT_COST_BYTES;
                if versions.contains(entry.version()) {
                    pending.push((table.hash(entry.key()).order(), entry));
                }
            });
            pending.sort_unstable_by_key(|&(order, _)| order);
            for (order, entry) in pending.drain(..) {
                // Entries of one order cannot be told apart by the cursor: they go together.
                if out.len() >= limit && order != self.cursor {
                    self.cursor = order;
                    return;
                }
                self.cursor = order;
                if self.written.is_empty() || !self.written.remove(entry.key()) {
                    put(out, self.db, entry);
                }
            }
            self.cursor = next;
            self.walked = next == 0;
        }
    }
}

fn put(out: &mut Vec<u8>, db: u8, entry: EntryRef<'_>) {
    chunk::put_entry(
        out,
        db,
        entry.key(),
        entry.expires_at_ms(),
        entry.version(),
        entry.value(),
    );
}
