//! One shard's portion of a numbered Redis database.
//!
//! A key's *version* is the Raft log position of its last write. A *tombstone* is the version of the last deletion in a
//! hash slot, which `WATCH` uses for absent keys. A *checkpoint* writes the data to disk from a copy-on-write snapshot.

use std::cell::Cell;

use crate::base::limits::{EXPIRE_RETRY_MS, EXPIRY_SWEEP_STEPS_PER_TICK};
use crate::base::slot::slot_of;
use crate::base::slot_set::SlotSet;
use crate::base::tombstones::{Tombstones, deletion_order, expired_version, later_version};
use crate::data::value::{Hash, Text, ValueVariant};

use super::access::{AccessTracker, AccessTracking};
use super::db_snapshot::DbSnapshot;
use super::deleted_keys::{DeletedKeys, SlotDeletions};
use super::dirty_keys::DirtyKeys;
use super::entry::{AccessClock, Entry, EntryMeta, EntryRef};
use super::expiry::{ExpiryIndex, ExpiryItem};
use super::export::ExportState;
use super::size_hints::record_entry_size;
use super::slot_counts::SlotCounts;
use super::table::{Hash64, OccupiedSlot, Table};

/// Keys with their values, expiries and versions.
pub struct Database {
    hits: Cell<u64>,
    misses: Cell<u64>,
    seed: u64,
    pub(super) table: Table,
    slot_counts: SlotCounts,
    /// The number of keys that have an expiry.
    volatile_keys: usize,
    /// The sum of their expiry times, in Unix ms.
    expiry_ms_sum: u128,
    /// Bytes allocated for entries, including values in separate allocations.
    pub(super) heap_bytes: usize,
    /// The size of the largest entry so far. Removing that entry does not lower it.
    pub(super) largest_entry_bytes: usize,
    /// The number of hashes with at least one field that has an expiry.
    pub(super) volatile_hashes: usize,
    /// The number of hash fields removed by expiry.
    expired_fields: Cell<u64>,
    /// The number of cached scripts that an `EVAL` in this database evicted.
    pub evicted_scripts: Cell<u64>,
    pub(super) expiry_index: ExpiryIndex,
    pub(super) access_tracker: AccessTracker,
    pub(super) tombstones: Tombstones,
    pub(super) deleted_keys: DeletedKeys,
    /// The keys changed since the last checkpoint.
    pub(super) dirty_keys: DirtyKeys,
    /// The export of a slot move, if any. It must be notified of every change to the table.
    pub(super) export: ExportState,
    /// The copy-on-write snapshot of a running checkpoint, if any. It must be notified of every change to the table.
    pub(super) snapshot: Option<Box<DbSnapshot>>,
}

/// The keys that a flush has removed from a database. Dropping them frees them.
pub struct FlushedKeys {
    /// `None` if a running snapshot has retained it.
    table: Option<Table>,
    slot_counts: SlotCounts,
    volatile_keys: usize,
    expiry_ms_sum: u128,
    volatile_hashes: usize,
    heap_bytes: usize,
    largest_entry_bytes: usize,
    expiry_index: ExpiryIndex,
}

impl Database {
    /// An empty database.
    pub fn new(seed: u64) -> Self {
        Database {
            hits: Cell::new(0),
            misses: Cell::new(0),
            seed,
            table: Table::new(seed),
            slot_counts: SlotCounts::default(),
            volatile_keys: 0,
            expiry_ms_sum: 0,
            volatile_hashes: 0,
            expired_fields: Cell::new(0),
            evicted_scripts: Cell::new(0),
            heap_bytes: 0,
            largest_entry_bytes: 0,
            expiry_index: ExpiryIndex::default(),
            access_tracker: AccessTracker::default(),
            tombstones: Tombstones::default(),
            deleted_keys: DeletedKeys::default(),
            dirty_keys: DirtyKeys::default(),
            export: ExportState::default(),
            snapshot: None,
        }
    }

    /// An empty database with the same seed, statistics and access tracking.
    pub(super) fn empty_like(&self) -> Self {
        Database {
            hits: self.hits.clone(),
            misses: self.misses.clone(),
            expired_fields: self.expired_fields.clone(),
            evicted_scripts: self.evicted_scripts.clone(),
            access_tracker: self.access_tracker.clone(),
            ..Database::new(self.seed)
        }
    }

    /// The number of keys, including expired ones not yet removed (as Redis' `DBSIZE`).
    pub fn len(&self) -> usize {
        self.table.len()
    }

    pub fn is_empty(&self) -> bool {
        self.table.is_empty()
    }

    /// The number of keys with an expiry.
    pub fn volatile_keys(&self) -> usize {
        self.volatile_keys
    }

    /// The sum of the remaining lifetimes of the keys with an expiry. An overdue key counts as negative.
    pub fn ttl_ms_sum(&self, now_ms: u64) -> u128 {
        let elapsed = self.volatile_keys as u128 * u128::from(now_ms);
        self.expiry_ms_sum.saturating_sub(elapsed)
    }

    /// The number of hashes with at least one field that has an expiry.
    pub fn volatile_hashes(&self) -> usize {
        self.volatile_hashes
    }

    /// The number of hash fields removed by expiry.
    pub fn expired_fields(&self) -> u64 {
        self.expired_fields.get()
    }

    pub fn add_expired_fields(&self, count: usize) {
        self.expired_fields.update(|before| before + count as u64);
    }

    /// The key table, for iteration. It may hold expired entries.
    pub fn table(&self) -> &Table {
        &self.table
    }

    /// Returns the entry of `key` unless it is absent or expired at `now_ms`. Counts a keyspace hit or miss. O(1).
    #[inline]
    pub fn get(&self, key: &[u8], now_ms: u64) -> Option<EntryRef<'_>> {
        let found = self.peek(key, now_ms);
        let count = match found {
            Some(_) => &self.hits,
            None => &self.misses,
        };
        count.set(count.get() + 1);
        found
    }

    /// Like [`Database::get`], but counts no hit or miss. Write commands look up keys this way. O(1).
    #[inline]
    pub fn peek(&self, key: &[u8], now_ms: u64) -> Option<EntryRef<'_>> {
        let found = self.table.get(self.table.hash(key), key);
        found.filter(|entry| !entry.is_expired(now_ms))
    }

    /// Whether any key or hash field has an expiry.
    #[inline]
    pub fn has_expiries(&self) -> bool {
        self.volatile_keys + self.volatile_hashes > 0
    }

    /// Whether `key` was alive at `then_ms`, and it or one of its fields has expired by `now_ms`. O(1).
    #[inline]
    pub fn has_expired_since(&self, key: &[u8], then_ms: u64, now_ms: u64) -> bool {
        self.peek(key, then_ms).is_some_and(|entry| {
            let field_ms = || entry.read::<Hash>()?.next_expiry_ms();
            entry.is_expired(now_ms) || field_ms().is_some_and(|at_ms| at_ms <= now_ms)
        })
    }

    /// Sets the access tracking mode, initially [`AccessTracking::Off`]. Keys keep their existing LRU or LFU clocks.
    /// O(1).
    pub fn set_access_tracking(&mut self, tracking: AccessTracking, now_ms: u64) {
        self.access_tracker.set_tracking(tracking, now_ms);
    }

    /// Whether key accesses are tracked for LRU or LFU eviction.
    #[inline]
    pub fn tracks_accesses(&self) -> bool {
        !self.access_tracker.is_off()
    }

    /// Records a read of `key` if accesses are tracked. Writes record their own accesses. O(1).
    #[inline]
    pub fn touch(&mut self, key: &[u8], now_ms: u64) {
        if !self.access_tracker.is_off() {
            let hash = self.table.hash(key);
            if let Some(mut entry) = self.table.slot(hash, key) {
                let delta_bytes = self.access_tracker.touch(&mut entry, now_ms);
                self.heap_bytes = self.heap_bytes.wrapping_add_signed(delta_bytes);
            }
        }
    }

    /// Sets the idle time or the frequency of `key`, if that is what the eviction policy tracks.
    pub fn restore_access_clock(
        &mut self,
        key: &[u8],
        idle_s: Option<u64>,
        frequency: Option<u8>,
        now_ms: u64,
    ) {
        let clock = match self.access_tracker.tracking() {
            AccessTracking::Off => None,
            AccessTracking::Recency => {
                idle_s.map(|idle_s| AccessClock::from_idle_time(now_ms, idle_s))
            }
            AccessTracking::Frequency { .. } => {
                frequency.map(|counter| AccessClock::from_frequency(now_ms, counter))
            }
        };
        self.set_access_clock(key, clock);
    }

    /// A clock that ranks `key` for eviction as it ranks now, even if it has none. `None` if accesses are not tracked.
    pub fn effective_access_clock(&self, key: &[u8], now_ms: u64) -> Option<AccessClock> {
        let own = self.table.get(self.table.hash(key), key)?.clock();
        match self.access_tracker.tracking() {
            AccessTracking::Off => None,
            AccessTracking::Recency => {
                own.or(Some(AccessClock::from_idle_time(now_ms, 30 * 86_400)))
            }
            AccessTracking::Frequency { .. } => (own.or_else(|| self.assumed_clock(now_ms)))
                .or(Some(AccessClock::from_frequency(now_ms, 0))),
        }
    }

    /// Does nothing without a `clock`.
    pub fn set_access_clock(&mut self, key: &[u8], clock: Option<AccessClock>) {
        if let Some(clock) = clock
            && let Some(mut entry) = self.table.slot(self.table.hash(key), key)
        {
            let delta_bytes = entry.modify(|entry| entry.set_clock(clock));
            self.add_heap_bytes(delta_bytes);
        }
    }

    /// Samples up to `count` random entries, only those with an expiry if `volatile`. Returns fewer if the database is
    /// small or many expiries changed recently. May return duplicates and expired entries.
    ///
    /// O(count), plus a walk over the few hundred buckets of the expiry index if `volatile`.
    pub fn sample(&self, count: usize, volatile: bool, seed: u64) -> Vec<EntryRef<'_>> {
        if !volatile {
            return self.table.sample(count, seed);
        }
        let sampled = self.expiry_index.sample(count, seed);
        prefetch_expiry_entries(&self.table, &sampled);
        let find = |due: &ExpiryItem| {
            self.table
                .find(due.hash, |entry| matches_expiry(entry, due))
        };
        sampled.iter().filter_map(find).collect()
    }

    /// The keyspace hits and misses.
    pub fn hits_and_misses(&self) -> (u64, u64) {
        (self.hits.get(), self.misses.get())
    }

    /// Resets the counters (`CONFIG RESETSTAT`).
    pub fn reset_stats(&self) {
        self.hits.set(0);
        self.misses.set(0);
        self.expired_fields.set(0);
        self.evicted_scripts.set(0);
    }

    /// The memory use of the table, the entries with their values, the expiry index and the dirty keys. O(1).
    pub fn memory_bytes(&self) -> usize {
        self.table.allocated_bytes()
            + self.heap_bytes
            + self.expiry_index.allocated_bytes()
            + self.dirty_keys.bytes()
    }

    /// The part of [`Database::memory_bytes`] that entries take, with their keys and values.
    pub fn entry_bytes(&self) -> usize {
        self.heap_bytes
    }

    /// The memory of the lists of deleted keys, which is no part of [`Database::memory_bytes`].
    pub fn deleted_key_bytes(&self) -> usize {
        self.deleted_keys.bytes()
    }

    /// An approximate upper bound on the size of an entry, also of one that is lent to another shard.
    pub fn largest_entry_bytes(&self) -> usize {
        self.largest_entry_bytes
    }

    pub fn hash_seed(&self) -> u64 {
        self.seed
    }

    /// The part of [`Database::memory_bytes`] that the expiry index takes.
    pub fn expiry_bytes(&self) -> usize {
        self.expiry_index.allocated_bytes()
    }

    /// The part of [`Database::memory_bytes`] that lists the keys for the next incremental checkpoint.
    pub fn dirty_key_bytes(&self) -> usize {
        self.dirty_keys.bytes()
    }

    /// Prepares the entry of `key` for a change: saves its old value for a running checkpoint, then updates its version
    /// and access clock.
    #[inline]
    pub(super) fn prepare_write(
        &mut self,
        hash: Hash64,
        key: &[u8],
        version: u64,
        now_ms: u64,
    ) -> Option<OccupiedSlot<'_>> {
        let mut entry = self.table.slot(hash, key)?;
        if let Some(snapshot) = &mut self.snapshot {
            entry.modify(|entry| snapshot.before_change(hash, entry));
        }
        self.dirty_keys.record_change(hash, entry.view().version());
        self.export.record(hash, key);
        let delta_bytes = self
            .access_tracker
            .touch_with_version(&mut entry, version, now_ms);
        self.heap_bytes = self.heap_bytes.wrapping_add_signed(delta_bytes);
        Some(entry)
    }

    /// The metadata for a new entry.
    #[inline]
    pub(super) fn metadata_for_new_entry(
        &mut self,
        expires_at_ms: u64,
        version: u64,
        now_ms: u64,
    ) -> EntryMeta {
        EntryMeta {
            version,
            expires_at_ms,
            clock: self.access_tracker.clock_after_access(None, now_ms),
        }
    }

    /// Inserts an entry whose key is absent.
    pub(super) fn insert(&mut self, hash: Hash64, mut entry: Entry) {
        let fields = entry.structure_mut::<Hash>();
        let next_expiry_ms = fields.and_then(|fields| fields.schedule_expiry(false));
        if let Some(at_ms) = next_expiry_ms {
            self.volatile_hashes += 1;
            self.expiry_index.push(ExpiryItem { hash, at_ms });
        }
        if let Some(snapshot) = &mut self.snapshot {
            snapshot.on_insert(hash, entry.view());
        }
        self.dirty_keys.record_insert(hash, entry.view().version());
        self.export.record(hash, entry.view().key());
        let bytes = entry.view().allocated_bytes();
        self.heap_bytes += bytes;
        record_entry_size(&mut self.largest_entry_bytes, hash, bytes);
        super::record_size_hint(entry.view().key(), entry.view().value());
        let expires_at_ms = entry.view().expires_at_ms();
        self.slot_counts.increment(slot_of(entry.view().key()));
        self.table.insert_new(hash, entry);
        self.update_expiry(hash, 0, expires_at_ms);
    }

    /// Removes the entry of `key` from the table, saving its old value for a running checkpoint.
    pub(super) fn unlink(&mut self, key: &[u8]) -> Option<Entry> {
        let hash = self.table.hash(key);
        let mut entry = self.table.remove(hash, key)?;
        self.slot_counts.decrement(slot_of(key));
        self.export.record(hash, key);
        if let Some(snapshot) = &mut self.snapshot {
            snapshot.before_change(hash, &mut entry);
        }
        self.heap_bytes -= entry.view().allocated_bytes();
        if is_volatile_hash(entry.view()) {
            self.volatile_hashes -= 1;
            self.expiry_index.record_change();
            self.sweep_expiry_index();
        }
        self.update_expiry(hash, entry.view().expires_at_ms(), 0);
        Some(entry)
    }

    /// Records a removed key for the next incremental checkpoint.
    #[inline]
    pub(super) fn record_removal(&mut self, key: &[u8]) {
        self.dirty_keys.record_removal(key);
        self.dirty_keys.limit_to_share_of(self.heap_bytes);
    }

    /// Shrinks the expiry index and the list of dirty keys by one step, if they are out of proportion to the data.
    pub fn trim_side_structures(&mut self) {
        self.dirty_keys.limit_to_share_of(self.heap_bytes);
        for _ in 0..EXPIRY_SWEEP_STEPS_PER_TICK {
            self.expiry_index.request_sweep();
            self.sweep_expiry_index();
        }
    }

    /// The version of the last deletion in the hash slot of `key`, or 0 if none.
    #[cfg(test)]
    pub fn tombstone_version(&self, key: &[u8]) -> u64 {
        self.tombstones.slot_version(slot_of(key))
    }

    #[cfg(test)]
    pub fn describe_deleted_keys(&self, key: &[u8]) -> String {
        format!("{:?}", self.deleted_keys.copy_of(slot_of(key)))
    }

    /// Inserts an entry with its existing version, when it comes from another shard or Raft group. The key must be
    /// absent.
    pub(super) fn put_entry(&mut self, entry: Entry) {
        let hash = self.table.hash(entry.view().key());
        self.insert(hash, entry);
    }

    /// Inserts an entry of a checkpoint. Returns false if the key was already loaded; the later write is then kept.
    ///
    /// Releases up to 0.3.0 could write a key twice, after a custom command had created it on a second shard.
    pub(super) fn load_entry(&mut self, entry: Entry) -> bool {
        let new = entry.view();
        let hash = self.table.hash(new.key());
        let loaded_version = self.table.get(hash, new.key()).map(|old| old.version());
        match loaded_version {
            None => self.insert(hash, entry),
            Some(version) if version < new.version() => {
                self.unlink(new.key());
                self.insert(hash, entry);
            }
            Some(_) => {}
        }
        loaded_version.is_none()
    }

    /// Removes every key, which counts as a deletion in every slot. O(1).
    pub(super) fn clear(&mut self, version: u64) -> FlushedKeys {
        self.tombstones.clear(version);
        self.deleted_keys = DeletedKeys::default();
        self.remove_all_keys()
    }

    /// Removes every key, which counts as a deletion in those of `slots` that have keys. O(slots).
    pub(super) fn clear_by_slot(&mut self, slots: &SlotSet, version: u64) -> FlushedKeys {
        for slot in self.slot_counts.occupied_slots() {
            if slots.contains(slot) {
                self.tombstones.record(slot, version);
                self.deleted_keys.record_unknown(slot, version);
            }
        }
        self.remove_all_keys()
    }

    /// A large table is freed in the background, once no checkpoint reads it.
    fn remove_all_keys(&mut self) -> FlushedKeys {
        self.export.stop();
        self.dirty_keys.invalidate();
        let table = std::mem::replace(&mut self.table, Table::new(self.seed));
        FlushedKeys {
            table: match &mut self.snapshot {
                Some(snapshot) => snapshot.on_flush(table),
                None => Some(table),
            },
            slot_counts: std::mem::take(&mut self.slot_counts),
            volatile_keys: std::mem::take(&mut self.volatile_keys),
            expiry_ms_sum: std::mem::take(&mut self.expiry_ms_sum),
            volatile_hashes: std::mem::take(&mut self.volatile_hashes),
            heap_bytes: std::mem::take(&mut self.heap_bytes),
            largest_entry_bytes: std::mem::take(&mut self.largest_entry_bytes),
            expiry_index: std::mem::take(&mut self.expiry_index),
        }
    }

    /// Replaces all keys with those of a flush in the same script.
    pub(super) fn undo_flush(&mut self, keys: FlushedKeys) {
        let retained = || self.snapshot.as_mut()?.undo_flush();
        let table = keys.table.or_else(retained);
        self.table = table.expect("the snapshot has retained the table");
        (self.slot_counts, self.expiry_index) = (keys.slot_counts, keys.expiry_index);
        (self.volatile_keys, self.expiry_ms_sum) = (keys.volatile_keys, keys.expiry_ms_sum);
        (self.heap_bytes, self.largest_entry_bytes) = (keys.heap_bytes, keys.largest_entry_bytes);
        self.volatile_hashes = keys.volatile_hashes;
    }

    /// The number of keys in `slots`. O(slots).
    pub fn len_in(&self, slots: &SlotSet) -> usize {
        let counts = self
            .slot_counts
            .counts()
            .filter(|(slot, _)| slots.contains(*slot));
        counts.map(|(_, count)| count as usize).sum()
    }

    /// Records a `SWAPDB`, after which `WATCH` sees every key as changed.
    pub(super) fn mark_swapped(&mut self, version: u64) {
        self.tombstones.merge_flush_version(version);
        self.dirty_keys.invalidate();
    }

    /// The version that `WATCH` compares. It changes when the key is written, created, deleted or expires, but not when
    /// an expired key is removed.
    pub fn version_of(&self, key: &[u8], now_ms: u64) -> u64 {
        let hash = self.table.hash(key);
        let removed = self.tombstones.slot_version(slot_of(key));
        match self.table.get(hash, key) {
            Some(entry) if !entry.is_expired(now_ms) => self.version_of_entry(entry),
            Some(entry) => later_version(removed, expired_version(entry.version())),
            None => removed,
        }
    }

    /// The [version](Database::version_of) of an unexpired entry of this database.
    pub fn version_of_entry(&self, entry: EntryRef<'_>) -> u64 {
        // `last_flush_version` is that of the last `clear` or `SWAPDB`. An entry can be older only after `SWAPDB`.
        entry.version().max(self.tombstones.last_flush_version())
    }

    /// Whether `key` is absent, and has been so since its [version](Database::version_of) was `watched`. May return
    /// false after many deletions in its slot.
    pub fn has_stayed_absent(&self, key: &[u8], watched: u64, now_ms: u64) -> bool {
        let own = match self.table.get(self.table.hash(key), key) {
            Some(entry) if !entry.is_expired(now_ms) => return false,
            Some(entry) => expired_version(entry.version()),
            None => 0,
        };
        let current = self.version_of(key, now_ms);
        let deleted = self.deleted_keys.last_deletion_max(slot_of(key), key);
        let bounds = [
            own,
            deleted.unwrap_or(current),
            self.tombstones.last_flush_version(),
        ];
        let is_before_watch = |version| deletion_order(version) <= deletion_order(watched);
        watched == current || !is_before_watch(current) && bounds.into_iter().all(is_before_watch)
    }

    /// [`Database::version_of`] as the legacy release (commit `1d47c92`) computed it, for replaying its log entries.
    /// There, the version of an expired key did not depend on its slot's tombstone.
    pub fn legacy_version_of(&self, key: &[u8], now_ms: u64) -> u64 {
        match self.table.get(self.table.hash(key), key) {
            Some(entry) if entry.is_expired(now_ms) => expired_version(entry.version()),
            _ => self.version_of(key, now_ms),
        }
    }

    /// Returns keys that have expired, or have expired fields, at `now_ms`. Each visited item of the expiry index and
    /// each expired field costs one unit of `budget`; if the budget reaches 0, more keys may be due. A key that is not
    /// removed is returned again later, since its removal goes through the log and may be rejected.
    pub fn take_expired_keys(&mut self, now_ms: u64, budget: &mut usize) -> Vec<Text> {
        let mut keys = Vec::new();
        while let Some(due) = self.expiry_index.pop_due(now_ms, budget) {
            let Some(entry) = self
                .table
                .find(due.hash, |entry| is_expiry_item_current(entry, &due))
            else {
                continue;
            };
            let key = Text::from_bytes(entry.key());
            let fields = entry.read::<Hash>().into_iter();
            let fields = fields
                .flat_map(|hash| hash.expired_fields(now_ms))
                .take(*budget);
            let fields = fields.count();
            if fields == 0 && !entry.is_expired(now_ms) {
                // The hash field that was to expire first was deleted, or its expiry was extended.
                self.schedule_field_expiry(&key.as_bytes(), false);
                continue;
            }
            *budget -= fields;
            keys.push(key);
            let retry_ms = now_ms.saturating_add(EXPIRE_RETRY_MS);
            self.expiry_index.push_with_check_time(retry_ms, due);
        }
        keys
    }

    /// Schedules the next field expiry of a hash. With `only_if_earlier`, does so only if it precedes the one already
    /// scheduled. O(1).
    pub(super) fn schedule_field_expiry(&mut self, key: &[u8], only_if_earlier: bool) {
        let hash = self.table.hash(key);
        let entry = self.table.slot(hash, key);
        let fields = entry.and_then(OccupiedSlot::into_structure::<Hash>);
        if let Some(at_ms) = fields.and_then(|fields| fields.schedule_expiry(only_if_earlier)) {
            self.schedule_expiry(ExpiryItem { hash, at_ms });
        }
    }

    fn schedule_expiry(&mut self, due: ExpiryItem) {
        self.expiry_index.push(due);
        self.sweep_expiry_index();
    }

    fn sweep_expiry_index(&mut self) {
        let table = &self.table;
        let is_current = |due: &ExpiryItem| {
            table
                .find(due.hash, |entry| is_expiry_item_current(entry, due))
                .is_some()
        };
        let prefetch = |items: &[ExpiryItem]| prefetch_expiry_entries(table, items);
        let live = self.volatile_keys + self.volatile_hashes;
        self.expiry_index.sweep(live, prefetch, is_current);
    }

    /// Adjusts the bytes allocated for entries by `delta_bytes`.
    #[inline]
    pub(super) fn add_heap_bytes(&mut self, delta_bytes: isize) {
        self.heap_bytes = self.heap_bytes.wrapping_add_signed(delta_bytes);
    }

    /// Updates `volatile_keys` and the expiry index when an expiry changes.
    #[inline]
    pub(super) fn update_expiry(&mut self, hash: Hash64, before: u64, after: u64) {
        if after == before {
            return;
        }
        self.expiry_ms_sum = self.expiry_ms_sum + u128::from(after) - u128::from(before);
        self.volatile_keys = self.volatile_keys + (after != 0) as usize - (before != 0) as usize;
        match after {
            0 => self.expiry_index.record_change(),
            at_ms => self.expiry_index.push(ExpiryItem { hash, at_ms }),
        }
        self.sweep_expiry_index();
    }

    /// Starts a snapshot of the current state, labelled with the database number `db`, replacing any running snapshot.
    /// Returns whether it is incremental, which is possible only if all changes since `since_version` were tracked.
    pub(super) fn start_snapshot(
        &mut self,
        db: u8,
        since_version: Option<u64>,
        upto_version: u64,
    ) -> bool {
        let changes = std::mem::replace(
            &mut self.dirty_keys,
            DirtyKeys::tracking_since(upto_version),
        );
        // Take a full snapshot of an empty database, which avoids listing its removed keys.
        let changes = changes
            .into_changes_since(since_version)
            .filter(|_| !self.is_empty());
        let is_incremental = changes.is_some();
        let mut snapshot = DbSnapshot::new(
            db,
            upto_version,
            &self.table,
            (&self.tombstones, &self.deleted_keys),
        );
        snapshot.record_live_bytes(self.heap_bytes);
        if let Some(changes) = changes {
            snapshot.set_incremental(since_version, changes);
        }
        self.snapshot = Some(Box::new(snapshot));
        is_incremental
    }

    /// Writes the next chunk of the snapshot. Returns whether it was the last.
    pub(super) fn next_snapshot_chunk(&mut self, limit: usize, out: &mut Vec<u8>) -> bool {
        match &mut self.snapshot {
            Some(snapshot) => {
                snapshot.record_live_bytes(self.heap_bytes);
                snapshot.write_next_chunk(&mut self.table, limit, out)
            }
            None => true,
        }
    }

    /// The memory beyond the database's peak that deleted values take until the running snapshot has written them.
    pub(super) fn snapshot_excess_bytes(&self) -> usize {
        let snapshot = self.snapshot();
        snapshot.map_or(0, |snapshot| snapshot.excess_bytes(self.heap_bytes))
    }

    pub(super) fn snapshot(&self) -> Option<&DbSnapshot> {
        self.snapshot.as_deref()
    }

    /// Discards the running snapshot.
    pub(super) fn end_snapshot(&mut self) {
        self.snapshot = None;
    }

    #[cfg(test)]
    pub(super) fn tombstones(&self) -> &Tombstones {
        &self.tombstones
    }

    /// A slot's tombstone, and its list of deleted keys.
    pub(super) fn deletions_of(&self, slot: u16) -> (u64, SlotDeletions) {
        (
            self.tombstones.last_deletion(slot),
            self.deleted_keys.copy_of(slot),
        )
    }

    pub(super) fn set_deletions(&mut self, slot: u16, (tombstone, keys): (u64, SlotDeletions)) {
        self.tombstones.set_last_deletion(slot, tombstone);
        self.deleted_keys.replace(slot, keys);
    }

    /// Restores tombstones from a checkpoint.
    pub(super) fn restore_tombstones(
        &mut self,
        last_flush_version: u64,
        slots: impl Iterator<Item = (u16, u64)>,
    ) {
        self.tombstones.merge_flush_version(last_flush_version);
        for (slot, version) in slots {
            self.tombstones.merge(slot, version);
        }
    }
}

/// Whether `entry` is a hash with a field that has an expiry.
#[inline]
pub(super) fn is_volatile_hash(entry: EntryRef<'_>) -> bool {
    entry
        .read::<Hash>()
        .is_some_and(ValueVariant::has_volatile_fields)
}

/// Prefetches into the CPU cache the table entries that these items of the expiry index refer to.
fn prefetch_expiry_entries(table: &Table, items: &[ExpiryItem]) {
    items.iter().for_each(|due| table.prefetch_bucket(due.hash));
    items.iter().for_each(|due| table.prefetch_entry(due.hash));
}

/// Whether the entry's expiry time is still the one recorded in `due`, an item of the expiry index.
fn matches_expiry(entry: EntryRef<'_>, due: &ExpiryItem) -> bool {
    entry.expires_at_ms() == due.at_ms
}

/// Whether an item of the expiry index is still current: it matches the entry's expiry or its scheduled field expiry.
fn is_expiry_item_current(entry: EntryRef<'_>, due: &ExpiryItem) -> bool {
    let scheduled_check_ms = || entry.read::<Hash>()?.scheduled_check_ms();
    matches_expiry(entry, due) || scheduled_check_ms() == Some(due.at_ms)
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;
    use crate::data::keyspace::WriteHandle;
    use crate::data::value::Value;

    /// A `WATCH` on an expired key sees no change, however the key is removed.
    #[test]
    fn removing_an_expired_key_keeps_its_version() {
        let removals: [fn(&mut Database); 4] = [
            |database| assert!(database.remove_expired(b"key", 9, 7)),
            |database| assert!(database.remove(b"key", 9, 7).is_none()),
            |database| {
                assert!(database.with_write_handle(9, 7, |handle| handle.entry(b"key").is_none()))
            },
            |_| {},
        ];
        for remove in removals {
            let mut database = Database::new(0);
            let value = || Value::String(Text::from_bytes_detect_int(b"value"));
            database.set(b"key", value(), 5, 1);
            let live = database.version_of(b"key", 4);
            let due = database.version_of(b"key", 5);
            assert_ne!(live, due);
            remove(&mut database);
            assert_eq!(database.version_of(b"key", 9), due);
            // Recreating and deleting the key does change the version.
            database.set(b"key", value(), 0, 8);
            database.remove(b"key", 9, 9);
            assert_ne!(database.version_of(b"key", 9), due);
        }
    }

    #[test]
    fn an_expired_key_is_returned_again_until_removed() {
        let mut database = Database::new(0);
        let due =
            |database: &mut Database, now_ms| database.take_expired_keys(now_ms, &mut 9).len();
        database.set(
            b"key",
            Value::String(Text::from_bytes_detect_int(b"value")),
            5,
            1,
        );
        assert_eq!(due(&mut database, 4), 0);
        // Allow for the width of an expiry bucket.
        for now_ms in [100, 100 + EXPIRE_RETRY_MS] {
            assert_eq!(due(&mut database, now_ms), 1);
            assert_eq!(due(&mut database, now_ms + EXPIRE_RETRY_MS - 1), 0);
        }
        assert!(database.remove_expired(b"key", 5, 2));
        assert_eq!(due(&mut database, 1 << 62), 0);
    }

    fn idle_s(database: &Database, key: &[u8], now_ms: u64) -> Option<u64> {
        let entry = database.peek(key, now_ms).unwrap();
        entry.clock().map(|clock| clock.idle_s(now_ms))
    }

    #[test]
    fn entries_get_an_access_clock_only_when_accessed_with_access_tracking_on() {
        let mut database = Database::new(0);
        let start_ms = 1_800_000_000_000;
        database.set_string(b"read", b"value", 1);
        database.set_string(b"left", b"value", 1);
        database.touch(b"read", start_ms);
        assert_eq!(idle_s(&database, b"read", start_ms), None);
        database.set_access_tracking(AccessTracking::Recency, start_ms);
        database.touch(b"read", start_ms);
        database.touch(b"absent", start_ms);
        let write = |handle: WriteHandle<'_>| handle.change_or_create_string(b"written").is_some();
        assert!(database.with_write_handle(start_ms, 2, write));
        let later_ms = start_ms + 9000;
        for (key, idle) in [("read", Some(9)), ("written", Some(9)), ("left", None)] {
            assert_eq!(idle_s(&database, key.as_bytes(), later_ms), idle, "{key}");
        }
        assert!(database.with_write_handle(later_ms, 3, write));
        assert_eq!(idle_s(&database, b"written", later_ms), Some(0));
        assert_eq!(database.version_of(b"read", 0), 1);
        let counted: usize = database.table().iter().map(EntryRef::allocated_bytes).sum();
        assert_eq!(database.entry_bytes(), counted);
        assert_eq!(
            database.empty_like().access_tracker.tracking(),
            AccessTracking::Recency
        );
    }

    #[test]
    fn sampling_covers_all_keys_and_honours_the_volatile_filter() {
        let mut database = Database::new(0);
        assert!(database.sample(5, false, 1).is_empty() && database.sample(5, true, 1).is_empty());
        for n in 0..3000u64 {
            let expires_at_ms = if n % 50 == 0 {
                1_900_000_000_000 + n
            } else {
                0
            };
            let value = Value::String(Text::from_int(n as i64));
            database.set(&n.to_le_bytes(), value, expires_at_ms, 1);
        }
        let mut seen = [HashSet::new(), HashSet::new()];
        for seed in 0..3000u64 {
            let seed = seed.wrapping_mul(0x9E37_79B9_7F4A_7C15);
            for volatile in [false, true] {
                let sample = database.sample(10, volatile, seed);
                assert_eq!(sample.len(), 10);
                assert!(!volatile || sample.iter().all(|entry| entry.expires_at_ms() != 0));
                seen[usize::from(volatile)].extend(sample.iter().map(|entry| entry.key()));
            }
        }
        assert!(seen[0].len() > 2900 && seen[1].len() == 60);
    }
}
