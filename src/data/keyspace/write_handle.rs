//! The write handle: the only way to change a database's keys.
//!
//! Every change sets the key's version (the log position of the write), saves its old value for a running checkpoint,
//! updates the expiry index and the memory accounting, and records an event in the change sink, a buffer for listeners
//! such as keyspace notifications. In a script, it also saves what it overwrites. This module does that for all commands, together with `Database::prepare_write`,
//! `insert` and `unlink`.

use std::ops::{Deref, DerefMut, Range};

use crate::base::hint::unlikely;
use crate::base::slot::slot_of;
use crate::base::slot_set::SlotSet;
use crate::base::tombstones::expired_version;
use crate::data::value::undo::Edit;
use crate::data::value::{NonStringValue, Text, Value, ValueVariant};

use super::access::AccessTracker;
use super::change_sink::{ChangeSink, Event};
use super::database::{Database, FlushedKeys, is_volatile_hash};
use super::db_snapshot::DbSnapshot;
use super::dirty_keys::DirtyKeys;
use super::entry::{Entry, EntryMeta, size_delta};
use super::export::ExportState;
use super::size_hints::record_entry_size;
use super::table::{EntryPosition, Hash64, OccupiedSlot};
use super::undo_log::{RecordedValue, UndoLog};

/// Changes keys of one database, on behalf of one command.
pub struct WriteHandle<'g> {
    database: &'g mut Database,
    sink: &'g mut ChangeSink,
    /// The database's number.
    db: u8,
    /// The timestamp of the write, in Unix ms.
    now_ms: u64,
    /// The write's log position, which becomes the version of each key that it changes.
    version: u64,
    uses_legacy_versions: bool,
    lists_deleted_keys: bool,
}

/// A handle to an existing key, through which its value can be read or modified.
pub struct EntryMut<'g> {
    entry: OccupiedSlot<'g>,
    hash: Hash64,
    version: u64,
    now_ms: u64,
    snapshot: Option<&'g mut DbSnapshot>,
    access_tracker: &'g mut AccessTracker,
    dirty_keys: &'g mut DirtyKeys,
    export: &'g mut ExportState,
    heap_bytes: &'g mut usize,
    largest_entry_bytes: &'g mut usize,
    volatile_hashes: &'g mut usize,
    sink: &'g mut ChangeSink,
    db: u8,
    /// Whether the undo log needs the edits of the value.
    is_recorded: bool,
}

/// A mutably borrowed non-string value. Updates the memory accounting on drop.
pub struct ValueMut<'g, K: ValueVariant> {
    value: &'g mut K,
    hash: Hash64,
    bytes_before: usize,
    heap_bytes: &'g mut usize,
    largest_entry_bytes: &'g mut usize,
    had_expiring_fields: bool,
    volatile_hashes: &'g mut usize,
    _recording: Option<RecordedValue<'g>>,
}

/// A mutably borrowed string. Like [`ValueMut`], it updates the memory accounting on drop.
pub struct StringMut<'g> {
    entry: OccupiedSlot<'g>,
    hash: Hash64,
    bytes_before: usize,
    heap_bytes: &'g mut usize,
    largest_entry_bytes: &'g mut usize,
    /// The log that needs the edits of the string, if any, and the string's database.
    undo: Option<(&'g mut UndoLog, u8)>,
}

impl<'g> WriteHandle<'g> {
    /// Creates a handle to `database`, whose number is `db`, for a write with timestamp `now_ms` and log position
    /// `version`.
    #[inline]
    pub fn new(
        database: &'g mut Database,
        sink: &'g mut ChangeSink,
        db: usize,
        now_ms: u64,
        version: u64,
    ) -> Self {
        WriteHandle {
            database,
            sink,
            db: db as u8,
            now_ms,
            version,
            uses_legacy_versions: false,
            lists_deleted_keys: false,
        }
    }

    /// Sets whether a deletion adds its key to its slot's list (`deleted_keys.rs`).
    #[inline]
    pub fn with_deleted_keys(self, lists_deleted_keys: bool) -> Self {
        WriteHandle {
            lists_deleted_keys,
            ..self
        }
    }

    /// Sets whether key versions are updated as in the legacy release (commit `1d47c92`), which is needed to replay the
    /// log entries that it wrote ([`crate::base::legacy`]).
    #[inline]
    pub fn with_legacy_versions(self, uses_legacy_versions: bool) -> Self {
        WriteHandle {
            uses_legacy_versions,
            ..self
        }
    }

    /// The entry of `key`. An expired entry is removed, and `None` returned. O(1).
    #[inline]
    pub fn entry(mut self, key: &[u8]) -> Option<EntryMut<'g>> {
        let hash = self.database.table.hash(key);
        let position = self.database.table.locate(hash, key)?;
        let entry = self.database.table.get_at(position)?;
        if entry.is_expired(self.now_ms) {
            self.remove(key);
            return None;
        }
        self.entry_at(hash, position)
    }

    #[inline]
    fn entry_at(self, hash: Hash64, position: EntryPosition) -> Option<EntryMut<'g>> {
        let database = self.database;
        Some(EntryMut {
            entry: database.table.slot_at(position)?,
            hash,
            version: self.version,
            now_ms: self.now_ms,
            snapshot: database.snapshot.as_deref_mut(),
            access_tracker: &mut database.access_tracker,
            dirty_keys: &mut database.dirty_keys,
            export: &mut database.export,
            heap_bytes: &mut database.heap_bytes,
            largest_entry_bytes: &mut database.largest_entry_bytes,
            volatile_hashes: &mut database.volatile_hashes,
            sink: self.sink,
            db: self.db,
            is_recorded: false,
        })
    }

    /// Returns the entry of `key`, created with `create` if absent, and whether it was created. O(1).
    #[inline]
    fn entry_or_insert_with(
        mut self,
        key: &[u8],
        create: impl FnOnce() -> Value,
    ) -> Option<(EntryMut<'g>, bool)> {
        let hash = self.database.table.hash(key);
        let table = &self.database.table;
        let is_live = |position: &EntryPosition| {
            let entry = table.get_at(*position);
            entry.is_some_and(|entry| !entry.is_expired(self.now_ms))
        };
        if let Some(position) = table.locate(hash, key).filter(is_live) {
            return Some((self.entry_at(hash, position)?, false));
        }
        self.set(key, create(), 0);
        let position = self.database.table.locate(hash, key)?;
        Some((self.entry_at(hash, position)?, true))
    }

    /// Returns the value of type `K` at `key`, created with `create` if absent. `None` if the key has another type.
    /// O(1).
    pub fn change_or_create<K: NonStringValue>(
        self,
        key: &[u8],
        create: impl FnOnce() -> K,
    ) -> Option<ValueMut<'g, K>> {
        match self.entry_or_insert_with(key, || create().into_value())? {
            (entry, false) => entry.change_value(),
            (entry, true) => ValueMut::new(entry),
        }
    }

    /// Returns the string at `key`, created empty if absent. `None` if the key has another type. O(1).
    pub fn change_or_create_string(self, key: &[u8]) -> Option<StringMut<'g>> {
        match self.entry_or_insert_with(key, || Value::String(Text::from_bytes(b"")))? {
            (entry, false) => entry.change_string(),
            (entry, true) => Some(StringMut::new(entry)),
        }
    }

    /// Sets `key` to `value`, replacing any old value. An `expires_at_ms` of 0 means no expiry. O(1).
    pub fn set(&mut self, key: &[u8], value: Value, expires_at_ms: u64) {
        let hash = self.database.table.hash(key);
        if unlikely(self.sink.undo.is_open()) && !self.save_before_set(hash, key) {
            return self.replace_entry(hash, key, value, expires_at_ms);
        }
        let (version, now_ms) = (self.version, self.now_ms);
        let Some(mut entry) = self.database.prepare_write(hash, key, version, now_ms) else {
            let meta = self
                .database
                .metadata_for_new_entry(expires_at_ms, version, now_ms);
            return self.insert_new_entry(hash, Entry::new(key, value, meta));
        };
        let before_ms = entry.view().expires_at_ms();
        let is_volatile = matches!(&value, Value::Hash(hash) if hash.next_expiry_ms().is_some());
        let was_volatile_hash = is_volatile_hash(entry.view());
        let has_new_type = self.sink.wants(Event::Written)
            && entry.view().value().type_name() != value.type_name();
        let delta_bytes = entry.modify(|entry| entry.set(value, expires_at_ms));
        let bytes = entry.view().allocated_bytes();
        super::record_size_hint(key, entry.view().value());
        record_entry_size(&mut self.database.largest_entry_bytes, hash, bytes);
        self.database.volatile_hashes += usize::from(is_volatile);
        self.database.volatile_hashes -= usize::from(was_volatile_hash);
        let was_expired = before_ms != 0 && before_ms <= self.now_ms;
        self.sink
            .record_overwrite(self.db, key, was_expired, has_new_type);
        if expires_at_ms != 0 {
            self.sink.record(Event::ExpirySet, self.db, key);
        }
        self.database.add_heap_bytes(delta_bytes);
        self.database.update_expiry(hash, before_ms, expires_at_ms);
        if is_volatile {
            self.database.schedule_field_expiry(key, false);
        }
    }

    /// Sets `key` to a string without expiry, as plain `SET` does. Needs one table lookup, and no allocation if the old
    /// value had a similar length.
    #[inline]
    pub fn set_string(&mut self, key: &[u8], bytes: &[u8]) {
        let hash = self.database.table.hash(key);
        if unlikely(self.sink.undo.is_open()) && !self.save_before_set(hash, key) {
            let value = Value::String(Text::from_bytes_detect_int(bytes));
            return self.replace_entry(hash, key, value, 0);
        }
        let has_volatile_hashes = self.database.volatile_hashes != 0;
        let (version, now_ms) = (self.version, self.now_ms);
        let Some(mut entry) = self.database.prepare_write(hash, key, version, now_ms) else {
            let meta = self.database.metadata_for_new_entry(0, version, now_ms);
            return self.insert_new_entry(hash, Entry::from_string(key, bytes, meta));
        };
        let before_ms = entry.view().expires_at_ms();
        let was_volatile_hash = has_volatile_hashes && is_volatile_hash(entry.view());
        let has_new_type = self.sink.wants(Event::Written) && entry.view().string().is_none();
        let delta_bytes = entry.modify(|entry| entry.set_string(bytes));
        record_entry_size(&mut self.database.largest_entry_bytes, hash, bytes.len());
        if was_volatile_hash {
            self.database.volatile_hashes -= 1;
        }
        let was_expired = before_ms != 0 && before_ms <= self.now_ms;
        self.sink
            .record_overwrite(self.db, key, was_expired, has_new_type);
        self.database.add_heap_bytes(delta_bytes);
        if before_ms != 0 {
            self.database.update_expiry(hash, before_ms, 0);
        }
    }

    /// Saves a key that is about to be set, unless the undo log must get its entry. Returns whether it is saved.
    #[inline(never)]
    fn save_before_set(&mut self, hash: Hash64, key: &[u8]) -> bool {
        let undo = &mut self.sink.undo;
        match self.database.table.get(hash, key) {
            None => {
                undo.before_insert(self.db, key);
                true
            }
            Some(entry) if entry.is_inline() => !undo.before_change(self.db, entry),
            Some(_) => !undo.needs_entry(self.db, key),
        }
    }

    /// Sets an existing key, and gives its old entry to the undo log.
    #[inline(never)]
    fn replace_entry(&mut self, hash: Hash64, key: &[u8], value: Value, expires_at_ms: u64) {
        let old = self.database.unlink(key).expect("the key exists");
        let has_new_type = old.view().value().type_name() != value.type_name();
        let was_expired = old.view().is_expired(self.now_ms);
        self.sink
            .record_overwrite(self.db, key, was_expired, has_new_type);
        if expires_at_ms != 0 {
            self.sink.record(Event::ExpirySet, self.db, key);
        }
        let accesses = &mut self.database.access_tracker;
        let clock = old
            .view()
            .clock()
            .or_else(|| accesses.assumed_clock(self.now_ms));
        let meta = EntryMeta {
            version: self.version,
            expires_at_ms,
            clock: accesses.clock_after_access(clock, self.now_ms),
        };
        self.database.insert(hash, Entry::new(key, value, meta));
        self.sink.undo.keep_replaced(self.db, old);
    }

    fn insert_new_entry(&mut self, hash: Hash64, entry: Entry) {
        let created = entry.view();
        self.sink.record(Event::Created, self.db, created.key());
        if created.expires_at_ms() != 0 {
            self.sink.record(Event::ExpirySet, self.db, created.key());
        }
        self.database.insert(hash, entry);
    }

    /// Sets the expiry of an existing key. An `expires_at_ms` of 0 removes the expiry, which is a no-op if the key has
    /// none. Returns whether the key exists.
    pub fn set_expiry(&mut self, key: &[u8], expires_at_ms: u64) -> bool {
        let hash = self.database.table.hash(key);
        let Some(entry) = self.database.table.get(hash, key) else {
            return false;
        };
        let before_ms = entry.expires_at_ms();
        if expires_at_ms == 0 && before_ms == 0 && !self.uses_legacy_versions {
            return true;
        }
        if unlikely(self.sink.undo.is_open()) {
            self.sink.undo.before_change(self.db, entry);
        }
        let prepared = self
            .database
            .prepare_write(hash, key, self.version, self.now_ms);
        if let Some(mut entry) = prepared {
            let delta_bytes = entry.modify(|entry| entry.set_expiry(expires_at_ms));
            let event = match expires_at_ms {
                0 => Event::ExpiryRemoved,
                _ => Event::ExpirySet,
            };
            self.sink.record(event, self.db, key);
            self.database.add_heap_bytes(delta_bytes);
        }
        self.database.update_expiry(hash, before_ms, expires_at_ms);
        true
    }

    /// Records an additional keyspace notification, such as `xtrim` after `XADD`, for a key that this write changed.
    #[inline]
    pub fn record_secondary_event(&mut self, key: &[u8], name: &'static str) {
        self.sink.record(Event::SecondaryEffect(name), self.db, key);
    }

    /// Adds the earliest field expiry of the hash at `key` to the expiry index. Call after each change that may have
    /// moved that time earlier. With `only_if_earlier`, the time is added only if it precedes the one already
    /// scheduled. O(1).
    pub fn schedule_field_expiry(&mut self, key: &[u8], only_if_earlier: bool) {
        self.database.schedule_field_expiry(key, only_if_earlier);
    }

    /// Removes a key, and returns whether it existed. An expired key is removed too, but gives false and does not count
    /// as a modification, since readers already saw it as absent. O(1).
    pub fn remove(&mut self, key: &[u8]) -> bool {
        self.remove_with_event(key, Event::Removed)
    }

    /// Like [`WriteHandle::remove`], and returns the entry. In a script, its value must then be set at another key, and
    /// the undo log be told of that.
    pub fn take(&mut self, key: &[u8]) -> Option<Entry> {
        let Some(entry) = self.database.peek(key, self.now_ms) else {
            self.remove(key);
            return None;
        };
        if self.sink.undo.is_open() {
            self.sink.undo.before_change(self.db, entry);
        }
        self.unlink(key, Event::Removed)
    }

    /// Like [`WriteHandle::remove`], but records `event`.
    fn remove_with_event(&mut self, key: &[u8], event: Event) -> bool {
        let Some(entry) = self.unlink(key, event) else {
            return false;
        };
        let is_live = !entry.view().is_expired(self.now_ms);
        if unlikely(self.sink.undo.is_open()) {
            self.sink.undo.keep_deleted(self.db, key, entry);
        }
        is_live
    }

    /// Takes a key out of the table, even if it has expired, and records its deletion.
    fn unlink(&mut self, key: &[u8], event: Event) -> Option<Entry> {
        let entry = self.database.unlink(key)?;
        if unlikely(self.sink.undo.is_open()) {
            self.sink
                .undo
                .before_deletion(self.db, slot_of(key), self.database);
        }
        self.database.record_removal(key);
        let (slot, is_expired) = (slot_of(key), entry.view().is_expired(self.now_ms));
        let (tombstones, deleted_keys) = (
            &mut self.database.tombstones,
            &mut self.database.deleted_keys,
        );
        // A checkpoint keeps no deletion that precedes the last flush, so only the later of the two is the same on all replicas.
        let previous = tombstones.slot_version(slot);
        let version = if is_expired && !self.uses_legacy_versions {
            let version = expired_version(entry.view().version());
            tombstones.merge(slot, version);
            version
        } else {
            tombstones.record(slot, self.version);
            self.version
        };
        match self.lists_deleted_keys {
            true => deleted_keys.record((slot, key), version, previous),
            false => deleted_keys.record_unknown(slot, version),
        }
        if is_expired {
            self.sink.record(Event::Expired, self.db, key);
            return Some(entry);
        }
        self.sink.record(event, self.db, key);
        Some(entry)
    }

    /// Removes `key` if it has expired, and returns whether it had. O(1).
    pub fn remove_expired(&mut self, key: &[u8]) -> bool {
        let table = &self.database.table;
        let entry = table.get(table.hash(key), key);
        let is_expired = entry.is_some_and(|entry| entry.is_expired(self.now_ms));
        if is_expired {
            self.remove(key);
        }
        is_expired
    }

    /// Evicts `key` if it still has the `version` that it had when it was selected for eviction. Returns whether it was
    /// evicted. O(1).
    pub fn evict(&mut self, key: &[u8], version: u64) -> bool {
        let table = &self.database.table;
        let entry = table.get(table.hash(key), key);
        let is_same = entry.is_some_and(|entry| entry.version() == version);
        is_same && self.remove_with_event(key, Event::Evicted)
    }

    /// Removes every key. O(1): a large table is freed on a background thread, once no checkpoint reads it.
    pub fn clear(&mut self) -> FlushedKeys {
        self.sink.record_database_event(Event::Flushed, self.db);
        self.database.clear(self.version)
    }

    /// Like [`WriteHandle::clear`], but an absent key keeps its version unless its slot is in `slots` and has keys.
    pub fn clear_by_slot(&mut self, slots: &SlotSet) -> FlushedKeys {
        self.sink.record_database_event(Event::Flushed, self.db);
        self.database.clear_by_slot(slots, self.version)
    }
}

impl<'g> EntryMut<'g> {
    /// The value, if it is a `K`.
    #[inline]
    pub fn read<K: NonStringValue>(&self) -> Option<&K> {
        self.entry.view().read()
    }

    /// Borrows the value mutably as a `K`, and marks the key as changed by this write. Returns `None`, without marking
    /// the key, if the value has another type.
    #[inline]
    pub fn change_value<K: NonStringValue>(mut self) -> Option<ValueMut<'g, K>> {
        self.read::<K>()?;
        self.mark_written();
        ValueMut::new(self)
    }

    /// Like [`EntryMut::change_value`], but records no keyspace event. Used to update statistics, such as a stream's
    /// count of duplicate `XADD`s.
    pub fn change_without_event<K: NonStringValue>(mut self) -> Option<ValueMut<'g, K>> {
        self.read::<K>()?;
        self.prepare_write();
        ValueMut::new(self)
    }

    /// Like [`EntryMut::change_value`], for a string.
    #[inline]
    pub fn change_string(mut self) -> Option<StringMut<'g>> {
        self.entry.view().string()?;
        self.mark_written();
        Some(StringMut::new(self))
    }

    #[inline]
    fn mark_written(&mut self) {
        self.prepare_write();
        let key = self.entry.view().key();
        self.sink.record(Event::Written, self.db, key);
    }

    #[inline]
    fn prepare_write(&mut self) {
        if unlikely(self.sink.undo.is_open()) {
            let (undo, entry) = (&mut self.sink.undo, self.entry.view());
            self.is_recorded = undo.before_change(self.db, entry);
            if self.is_recorded {
                undo.select(self.db, entry.key());
            }
        }
        if let Some(snapshot) = &mut self.snapshot {
            let hash = self.hash;
            self.entry
                .modify(|entry| snapshot.before_change(hash, entry));
        }
        self.dirty_keys
            .record_change(self.hash, self.entry.view().version());
        self.export.record(self.hash, self.entry.view().key());
        let accesses = &mut self.access_tracker;
        let delta_bytes = accesses.touch_with_version(&mut self.entry, self.version, self.now_ms);
        *self.heap_bytes = self.heap_bytes.wrapping_add_signed(delta_bytes);
    }
}

impl<'g, K: NonStringValue> ValueMut<'g, K> {
    #[inline]
    fn new(entry: EntryMut<'g>) -> Option<Self> {
        let value = entry.entry.into_structure::<K>()?;
        Some(ValueMut {
            _recording: entry
                .is_recorded
                .then(|| entry.sink.undo.record::<K>(value)),
            bytes_before: value.heap_bytes(),
            had_expiring_fields: value.has_volatile_fields(),
            value,
            heap_bytes: entry.heap_bytes,
            hash: entry.hash,
            largest_entry_bytes: entry.largest_entry_bytes,
            volatile_hashes: entry.volatile_hashes,
        })
    }
}

impl<'g> StringMut<'g> {
    #[inline]
    fn new(entry: EntryMut<'g>) -> Self {
        StringMut {
            undo: entry
                .is_recorded
                .then_some((&mut entry.sink.undo, entry.db)),
            bytes_before: entry.entry.view().allocated_bytes(),
            entry: entry.entry,
            heap_bytes: entry.heap_bytes,
            hash: entry.hash,
            largest_entry_bytes: entry.largest_entry_bytes,
        }
    }

    /// Call this before a change that no edit describes.
    #[inline]
    fn stop_recording(&mut self) {
        if let Some((undo, db)) = self.undo.take() {
            undo.stop_recording(db, self.entry.view());
        }
    }

    /// Replaces the string, keeping the expiry.
    #[inline]
    pub fn assign(&mut self, text: Text) {
        self.stop_recording();
        let expires_at_ms = self.entry.view().expires_at_ms();
        let value = Value::String(text);
        self.entry.modify(|entry| entry.set(value, expires_at_ms));
    }

    /// Borrows the bytes mutably. This converts the string to a growable buffer, which keeps its spare capacity from
    /// then on.
    #[inline]
    pub fn make_mut(&mut self) -> &mut Vec<u8> {
        self.stop_recording();
        self.entry.text_mut().make_mut()
    }

    /// Like [`StringMut::make_mut`], for a string that may be large; see [`Text::update`].
    #[inline]
    pub fn update(&mut self, range: Range<usize>, change: impl FnOnce(&mut [u8])) {
        let text = self.entry.text_mut();
        if let Some((undo, _)) = &mut self.undo
            && let Some(old) = text.as_bytes().get(range.start..range.end.min(text.len()))
        {
            undo.push_edit(Edit::Bytes(range.start, Text::from_bytes(old)));
        }
        text.update(range, change);
    }

    #[inline]
    pub fn append(&mut self, tail: &[u8]) {
        self.entry.text_mut().append(tail);
    }
}

impl Drop for StringMut<'_> {
    #[inline]
    fn drop(&mut self) {
        let bytes = self.entry.view().allocated_bytes();
        record_entry_size(self.largest_entry_bytes, self.hash, bytes);
        let delta_bytes = size_delta(self.bytes_before, bytes);
        *self.heap_bytes = self.heap_bytes.wrapping_add_signed(delta_bytes);
    }
}

impl<K: ValueVariant> Deref for ValueMut<'_, K> {
    type Target = K;

    #[inline]
    fn deref(&self) -> &K {
        self.value
    }
}

impl<K: ValueVariant> DerefMut for ValueMut<'_, K> {
    #[inline]
    fn deref_mut(&mut self) -> &mut K {
        self.value
    }
}

impl<K: ValueVariant> Drop for ValueMut<'_, K> {
    #[inline]
    fn drop(&mut self) {
        let bytes = self.value.heap_bytes();
        record_entry_size(self.largest_entry_bytes, self.hash, bytes);
        let delta_bytes = size_delta(self.bytes_before, bytes);
        *self.heap_bytes = self.heap_bytes.wrapping_add_signed(delta_bytes);
        match (self.had_expiring_fields, self.value.has_volatile_fields()) {
            (false, true) => *self.volatile_hashes += 1,
            (true, false) => *self.volatile_hashes -= 1,
            _ => {}
        }
    }
}
