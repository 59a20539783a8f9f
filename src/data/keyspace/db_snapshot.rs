//! A copy-on-write snapshot of one database, for a checkpoint: its exact content at a log position, serialized in
//! chunks while writes continue.
//!
//! A cursor walks the table in scan order (the order of key hashes, which is stable while the table resizes), and skips
//! entries written after the snapshot started, which it recognizes by their version (the log position of their last
//! write). Before an unvisited key is changed, removed or *lent* (temporarily moved to another shard for a multi-shard
//! command), its old value (the *pre-image*) is serialized to a buffer that the next chunk drains.
//!
//! Invariants
//! - An entry with a version of at most `upto_version` is written exactly once, by the scan or as a pre-image. An
//!   incremental snapshot (see `storage/checkpoint/`) writes only entries newer than the previous checkpoint.
//! - No key is lent to another shard when the snapshot starts. So an entry that is inserted later with an old version
//!   has been lent since, and was serialized when it was taken out of its table. Such keys are remembered, so that the
//!   scan skips them.
//! - A table that is flushed during the scan is retained and scanned to its end. The table that replaces it holds no
//!   entry of the snapshot.
//!
//! Of a large value, the scan or the pre-image writes only a start record. The value then follows in parts
//! (`data/value/parts/`), whatever happens to its key, and the scan pauses until it is complete.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;

use crate::base::limits::SNAPSHOT_WHOLE_VALUE_BYTES_MAX;
use crate::base::slot::slot_of;
use crate::base::tombstones::{Block, Tombstones};
use crate::data::value::chunk::{self, EntryHead, ValueStart};
use crate::data::value::{PartSink, ValueSnapshot};

use super::deleted_keys::{DeletedKeys, DeletedKeysSnapshot};
use super::dirty_keys::{DirtyHashes, keys_in_block};
use super::entry::{Entry, EntryRef};
use super::table::{Hash64, Table};

/// The entries to request per call of `Table::scan`: about one hash table segment, so that no entry is hashed twice for
/// one chunk.
const ENTRIES_PER_SCAN_CALL: usize = 1024;

/// Visiting an entry counts as this many bytes towards a chunk's size limit, which bounds the time per chunk even if
/// few entries are written.
const VISIT_COST_BYTES: usize = 16;

/// Looking up an entry by its hash counts as this many bytes towards a chunk's size limit.
const LOOKUP_COST_BYTES: usize = 128;

/// A snapshot of one database, while it is being serialized.
pub(super) struct DbSnapshot {
    /// The database index when the snapshot started; a later `SWAPDB` does not change it.
    db: u8,
    versions: VersionRange,
    header: Option<DatabaseHeader>,
    /// The keys removed since the previous checkpoint, in blocks (see [`keys_in_block`]).
    removed_keys: Vec<Vec<u8>>,
    /// The hashes of the keys added or changed since the previous checkpoint. If `None`, the scan visits every entry.
    changed_hashes: Option<DirtyHashes>,
    /// The blocks of tombstones (the version of the last deletion in each hash slot) that are still to be written, each
    /// with its first slot.
    tombstones: VecDeque<(u16, Block)>,
    deleted_keys: DeletedKeysSnapshot,
    /// The scan has visited all entries before this scan position (a position in scan order).
    cursor: u64,
    is_scan_done: bool,
    /// The serialized old values of entries that changed before the scan reached them.
    pre_images: Vec<u8>,
    /// Keys that were serialized on removal and have since been reinserted; the scan skips them.
    reinserted_keys: HashSet<Box<[u8]>>,
    /// The table that the snapshot started on, if the database has since been flushed.
    flushed_table: Option<Table>,
    large_values: LargeValues,
    /// The highest memory use of the database's entries that was seen during the snapshot.
    peak_live_bytes: usize,
}

/// The values that are being written in parts.
#[derive(Default)]
struct LargeValues {
    running: VecDeque<ValueSnapshot>,
    sink: Arc<PartSink>,
    started_count: u32,
}

/// What a step of the scan has produced.
struct ScanOutput<'o> {
    chunk: &'o mut Vec<u8>,
    db: u8,
    /// The keys of the large values that the scan has reached. Their snapshots need mutable access to the table.
    large_keys: Vec<Box<[u8]>>,
    large_bytes: usize,
}

/// Versions of the entries that are to be written.
#[derive(Clone, Copy)]
struct VersionRange {
    /// The previous checkpoint covers versions up to this one. `None` for a full snapshot.
    since: Option<u64>,
    upto: u64,
}

impl VersionRange {
    fn contains(self, version: u64) -> bool {
        version <= self.upto && self.since.is_none_or(|since| version > since)
    }
}

/// The database record that precedes the entries.
struct DatabaseHeader {
    entry_count: u64,
    /// The version of the last flush or `SWAPDB`.
    last_flush_version: u64,
}

impl DbSnapshot {
    /// Starts a snapshot of the current state. Copies only one pointer per tombstone block.
    pub fn new(
        db: u8,
        upto_version: u64,
        table: &Table,
        (tombstones, deleted_keys): (&Tombstones, &DeletedKeys),
    ) -> Self {
        DbSnapshot {
            db,
            versions: VersionRange {
                since: None,
                upto: upto_version,
            },
            removed_keys: Vec::new(),
            changed_hashes: None,
            header: Some(DatabaseHeader {
                entry_count: table.len() as u64,
                last_flush_version: tombstones.last_flush_version(),
            }),
            tombstones: tombstones
                .blocks()
                .map(|(slot, block)| (slot, block.clone()))
                .collect(),
            deleted_keys: deleted_keys.snapshot(),
            cursor: 0,
            is_scan_done: table.is_empty(),
            pre_images: Vec::new(),
            reinserted_keys: HashSet::new(),
            flushed_table: None,
            large_values: LargeValues::default(),
            peak_live_bytes: 0,
        }
    }

    /// Restricts the snapshot to changes after `since_version`, the version up to which the previous checkpoint is
    /// complete.
    pub fn set_incremental(
        &mut self,
        since_version: Option<u64>,
        (removed, changed): (Vec<Vec<u8>>, Option<DirtyHashes>),
    ) {
        self.versions.since = since_version;
        (self.removed_keys, self.changed_hashes) = (removed, changed);
    }

    /// The size of the buffered pre-images.
    pub fn pre_image_bytes(&self) -> usize {
        self.pre_images.len() + self.large_values.sink.saved_bytes()
    }

    /// Records the current memory use of the database's entries.
    pub fn record_live_bytes(&mut self, live_bytes: usize) {
        self.peak_live_bytes = self.peak_live_bytes.max(live_bytes);
    }

    /// By how much the deleted values that this snapshot retains raise the memory use above its peak. Deleting a value
    /// thus costs nothing until new data takes its place.
    pub fn excess_bytes(&self, live_bytes: usize) -> usize {
        let retained = self.large_values.sink.retained_bytes();
        retained.saturating_sub(self.peak_live_bytes.saturating_sub(live_bytes))
    }

    /// Whether an entry of the database's current table belongs to the snapshot and has not been written yet.
    fn is_pending(&self, hash: Hash64, entry: EntryRef<'_>) -> bool {
        !self.is_scan_done
            && self.flushed_table.is_none()
            && self.versions.contains(entry.version())
            && hash.scan_position() >= self.cursor
            && (self.reinserted_keys.is_empty() || !self.reinserted_keys.contains(entry.key()))
    }

    /// Saves the entry's pre-image if needed. Call this before an entry changes or leaves the table.
    #[inline]
    pub fn before_change(&mut self, hash: Hash64, entry: &mut Entry) {
        if self.is_pending(hash, entry.view()) {
            match is_large(entry.view()) {
                true => self
                    .large_values
                    .start(self.db, entry, &mut self.pre_images),
                false => write_entry(&mut self.pre_images, self.db, entry.view()),
            }
        }
    }

    /// Call this when an entry is inserted with its existing version. Such an entry was serialized when it was taken
    /// out, so the scan must skip it.
    pub fn on_insert(&mut self, hash: Hash64, entry: EntryRef<'_>) {
        if self.is_pending(hash, entry) {
            self.reinserted_keys.insert(entry.key().into());
        }
    }

    /// Retains the table that `FLUSHDB` or `FLUSHALL` has removed, if the scan still needs it. Otherwise returns it.
    pub fn on_flush(&mut self, table: Table) -> Option<Table> {
        if self.is_scan_done || self.flushed_table.is_some() {
            return Some(table);
        }
        self.flushed_table = Some(table);
        None
    }

    /// Gives back the table that [`DbSnapshot::on_flush`] has retained. The scan must not have advanced since.
    pub fn undo_flush(&mut self) -> Option<Table> {
        self.flushed_table.take()
    }

    /// Moves the buffered pre-images to `out`. Each chunk must begin with this.
    pub fn drain_pre_images(&mut self, out: &mut Vec<u8>) {
        // The whole entries come first, because the start records of the saved parts are among them.
        out.extend_from_slice(&std::mem::take(&mut self.pre_images));
        self.large_values.sink.drain_into(out);
    }

    /// Writes the large values that keep deleted data in memory, until `out` has `limit` bytes.
    pub fn write_retained_values(&mut self, limit: usize, out: &mut Vec<u8>) {
        let LargeValues { running, sink, .. } = &mut self.large_values;
        while sink.retained_bytes() > 0
            && let Some(index) = running.iter().position(|value| value.retained_bytes() > 0)
            && running[index].write(limit, out)
        {
            running.remove(index);
        }
    }

    /// Writes until `out` has `limit` bytes or the snapshot is complete. Returns whether it is complete.
    ///
    /// O(limit + a segment of the table).
    pub fn write_next_chunk(&mut self, live: &mut Table, limit: usize, out: &mut Vec<u8>) -> bool {
        if let Some(header) = self.header.take() {
            chunk::put_database(out, self.db, header.entry_count, header.last_flush_version);
        }
        while out.len() < limit
            && let Some(block) = self.removed_keys.pop()
        {
            keys_in_block(&block).for_each(|key| chunk::put_removed_key(out, self.db, key));
        }
        while out.len() < limit
            && let Some((slot, block)) = self.tombstones.pop_front()
        {
            chunk::put_tombstones(out, self.db, slot, &*block);
        }
        self.deleted_keys.write(self.db, limit, out);
        if self.large_values.running.is_empty() && !self.is_scan_done {
            let mut flushed_table = self.flushed_table.take();
            self.scan(flushed_table.as_mut().unwrap_or(live), limit, out);
            self.flushed_table = flushed_table;
        }
        let running = &mut self.large_values.running;
        while running
            .front_mut()
            .is_some_and(|value| value.write(limit, out))
        {
            running.pop_front();
        }
        self.is_scan_done
            && running.is_empty()
            && self.tombstones.is_empty()
            && self.deleted_keys.is_done()
            && self.removed_keys.is_empty()
    }

    /// Continues the scan until the chunk is full, and starts the large values that it has reached.
    fn scan(&mut self, table: &mut Table, limit: usize, chunk: &mut Vec<u8>) {
        let mut out = ScanOutput {
            chunk,
            db: self.db,
            large_keys: Vec::new(),
            large_bytes: 0,
        };
        match self.changed_hashes.take() {
            Some(mut changed) => {
                self.scan_changed(table, &mut changed, limit, &mut out);
                self.changed_hashes = Some(changed);
            }
            None => self.scan_all(table, limit, &mut out),
        }
        for key in out.large_keys {
            let slot = table.slot(table.hash(&key), &key);
            let mut slot = slot.expect("the scan has just found the key");
            slot.modify(|entry| self.large_values.start(self.db, entry, out.chunk));
        }
    }

    /// Like [`DbSnapshot::scan_all`], but visits only the entries whose key hashes are in `changed`.
    fn scan_changed(
        &mut self,
        table: &Table,
        changed: &mut DirtyHashes,
        limit: usize,
        out: &mut ScanOutput<'_>,
    ) {
        let versions = self.versions;
        let mut visit_cost = 0;
        while let Some(hash) = changed.peek() {
            let position = hash.scan_position();
            let is_full = out.len() + visit_cost >= limit && position != self.cursor;
            self.cursor = position;
            if is_full {
                return;
            }
            changed.advance();
            visit_cost += LOOKUP_COST_BYTES;
            table.for_each_with_hash(hash, |entry| {
                let is_pending = versions.contains(entry.version())
                    && (self.reinserted_keys.is_empty()
                        || !self.reinserted_keys.remove(entry.key()));
                if is_pending {
                    out.add(entry);
                }
            });
        }
        self.is_scan_done = true;
    }

    /// Continues the scan of the whole table, and writes the snapshot's entries to `out` until the chunk is full.
    fn scan_all(&mut self, table: &Table, limit: usize, out: &mut ScanOutput<'_>) {
        let versions = self.versions;
        let mut visit_cost = 0;
        let mut pending: Vec<(u64, EntryRef<'_>)> = Vec::new();
        while !self.is_scan_done && out.len() + visit_cost < limit {
            let next = table.scan(self.cursor, ENTRIES_PER_SCAN_CALL, |entry| {
                visit_cost += VISIT_COST_BYTES;
                if versions.contains(entry.version()) {
                    pending.push((table.hash(entry.key()).scan_position(), entry));
                }
            });
            pending.sort_unstable_by_key(|&(position, _)| position);
            for (position, entry) in pending.drain(..) {
                // The cursor cannot separate entries with the same scan position, so they go into the same chunk.
                if out.len() >= limit && position != self.cursor {
                    self.cursor = position;
                    return;
                }
                self.cursor = position;
                if self.reinserted_keys.is_empty() || !self.reinserted_keys.remove(entry.key()) {
                    out.add(entry);
                }
            }
            self.cursor = next;
            self.is_scan_done = next == 0;
        }
    }
}

impl ScanOutput<'_> {
    /// The size of the chunk, counting the large values as if they were in it.
    fn len(&self) -> usize {
        self.chunk.len() + self.large_bytes
    }

    #[inline]
    fn add(&mut self, entry: EntryRef<'_>) {
        if is_large(entry) {
            self.large_keys.push(entry.key().into());
            self.large_bytes += entry.allocated_bytes();
        } else {
            write_entry(self.chunk, self.db, entry);
        }
    }
}

impl LargeValues {
    /// Starts the snapshot of a value, and writes its start record. Writes the whole entry if it has no parts.
    #[cold]
    fn start(&mut self, db: u8, entry: &mut Entry, out: &mut Vec<u8>) {
        // A slot has one shard, so the id is unique among all shards.
        let slot = slot_of(entry.view().key());
        let id = u64::from(db) << 48 | u64::from(slot) << 32 | u64::from(self.started_count);
        let mut value = ValueSnapshot::new(id, self.sink.clone());
        if entry.add_to_snapshot(&mut value).is_err() {
            return write_entry(out, db, entry.view());
        }
        self.started_count += 1;
        self.running.push_back(value);
        let entry = entry.view();
        let start = ValueStart {
            id,
            head: EntryHead {
                db,
                key: entry.key(),
                expires_at_ms: entry.expires_at_ms(),
                version: entry.version(),
            },
            value_len: None,
        };
        chunk::put_value_start(out, start);
    }
}

#[inline]
fn is_large(entry: EntryRef<'_>) -> bool {
    entry.heap_bytes() > SNAPSHOT_WHOLE_VALUE_BYTES_MAX
}

fn write_entry(out: &mut Vec<u8>, db: u8, entry: EntryRef<'_>) {
    chunk::put_entry(
        out,
        db,
        entry.key(),
        entry.expires_at_ms(),
        entry.version(),
        entry.value(),
    );
}
