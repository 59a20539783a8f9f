//! Captures one database for a checkpoint: its exact content at a log position, serialized in slices while mutations
//! continue.
//!
//! The capture walks the table in scan order, which segment splits and merges preserve, and skips newer entries. Before
//! an unvisited key is changed, removed or lent, its old image is written early, to a buffer that the next slice
//! drains.
//!
//! Invariants
//! - An entry with a version of at most `upto_version` is written exactly once, by the walk or early. An incremental
//!   capture (`checkpoint/`) writes only entries newer than the previous checkpoint.
//! - No loan is outstanding at the start. So an old entry inserted during the capture was already written when it was
//!   taken out. Such keys are remembered until the walk passes them.
//! - A table that is flushed during the walk is retained and walked to its end. Its replacement holds nothing of the
//!   image.
//!
//! Values are never split: the shard is blocked while one is serialized, however large it is.

use std::collections::{HashSet, VecDeque};

use crate::data::value::chunk;

use super::dirty_keys::{DirtyHashes, keys_of};
use super::entry::EntryRef;
use super::table::{Hash64, Table};
use super::tombstones::{Block, Tombstones};

/// Entries per step of the walk: about one table segment, so that no entry is hashed twice in a slice.
const STEP_ENTRIES: usize = 1024;

/// The cost of visiting an entry, charged to a slice's byte budget.
const VISIT_COST_BYTES: usize = 16;

/// The cost of looking up an entry by its hash.
const FIND_COST_BYTES: usize = 128;

/// The state of one database's capture.
pub(super) struct Capture {
    /// The database's number at the position of the image; a swap does not change it.
    db: u8,
    versions: Versions,
    head: Option<Head>,
    /// The keys removed since the previous checkpoint (see [`keys_of`]), and those added or changed. If `changed`
    /// overflowed, the walk visits every entry.
    removed: Vec<Vec<u8>>,
    changed: Option<DirtyHashes>,
    tombstones: VecDeque<(u16, Block)>,
    /// All entries before this position in scan order are done.
    cursor: u64,
    walked: bool,
    /// Old images of entries that changed before the walk reached them.
    early: Vec<u8>,
    /// Keys that were already written when they were inserted into the table.
    written: HashSet<Box<[u8]>>,
    /// The captured table, if the database has since been flushed.
    flushed_table: Option<Table>,
}

/// Versions of the entries that are to be written.
#[derive(Clone, Copy)]
struct Versions {
    /// The previous checkpoint covers versions up to this one. `None` for a full capture.
    since: Option<u64>,
    upto: u64,
}

impl Versions {
    fn contains(self, version: u64) -> bool {
        version <= self.upto && self.since.is_none_or(|since| version > since)
    }
}

/// The database record that precedes the entries.
struct Head {
    entries: u64,
    cleared_version: u64,
}

impl Capture {
    /// Starts capturing the current state. Copies only one pointer per tombstone block.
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

    /// Restricts the capture to changes after `since_version`, which the previous checkpoint lacks.
    pub fn set_incremental(
        &mut self,
        since_version: Option<u64>,
        (removed, changed): (Vec<Vec<u8>>, Option<DirtyHashes>),
    ) {
        self.versions.since = since_version;
        (self.removed, self.changed) = (removed, changed);
    }

    /// The size of the early images that no slice has drained yet.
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

    /// Call when an entry is inserted with its existing version: its image was written when it was taken out.
    pub fn on_insert(&mut self, hash: Hash64, entry: EntryRef<'_>) {
        if self.is_pending(hash, entry) {
            self.written.insert(entry.key().into());
        }
    }

    /// Retains a flushed table if the walk still needs it.
    pub fn on_flush(&mut self, table: Table) {
        if !self.walked && self.flushed_table.is_none() {
            self.flushed_table = Some(table);
        }
    }

    /// Writes until `out` has `limit` bytes or the capture is complete. Returns whether it is complete.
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

    /// Like [`Capture::walk`], but visits only the hashes of changed keys.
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
                // The cursor cannot separate entries of equal order, so they go into the same slice.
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
