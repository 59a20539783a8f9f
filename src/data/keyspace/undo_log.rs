//! What a script has overwritten, so that the server can undo it after stopping it at a limit.
//!
//! The log is in the change sink, so it follows the script from shard to shard. It saves each key once: the script's
//! first change keeps the old entry, or a copy of a small one. A large value stays in place, and is *recorded*: each
//! change appends its edits (`value/undo.rs`) to the log's *steps*, which also follow it through `RENAME`. An undo takes
//! back the steps, newest first, and then restores the saved keys.
//!
//! Invariants
//! - After an undo, the replicated state is what it was when the log was opened: values, expiries, versions, tombstones
//!   and unconfirmed pops. Which values were copied or recorded may differ between replicas, and leaves no trace.
//! - The log grows with the data that the script touches, not with its number of calls: a value whose edits outweigh it
//!   is copied, and a key that the script has created and deleted is forgotten.
//! - The log knows a database by the number that it had before any `SWAPDB` of the script.
//! - Keys are restored like those of a loan, so a running checkpoint or slot move needs nothing more.

use std::fmt;
use std::hash::BuildHasher;

use foldhash::{HashMap, HashSet};
use hashbrown::HashTable;

use crate::base::limits::{DATABASES, UNDO_EDIT_BYTES_SOFT, UNDO_IDLE_ITEMS_MAX};
use crate::base::slot::{shard_of, slot_of};
use crate::base::tombstones::Tombstones;
use crate::data::value::Text;
use crate::data::value::undo::{self, Edit, Recording};

use super::Keyspace;
use super::database::{Database, FlushedKeys};
use super::deleted_keys::{DeletedKeys, SlotDeletions};
use super::entry::{Entry, EntryMeta, EntryRef};
use super::unconfirmed_pops::OwnedPop;

#[derive(Default)]
pub struct UndoLog {
    is_open: bool,
    keys: HashTable<SavedKey>,
    hasher: foldhash::fast::RandomState,
    steps: Vec<Step>,
    edits: Vec<Edit>,
    edit_bytes: usize,
    /// All that a deletion changes for `WATCH`, by database and slot, as it was before the first.
    deletions: HashMap<(u8, u16), (u64, SlotDeletions)>,
    /// The keys whose unconfirmed pops are dropped unless the script is undone, with their databases.
    purged_keys: HashSet<(u8, Box<[u8]>)>,
    /// Present once the script has flushed or swapped a database.
    databases: Option<Box<SavedDatabases>>,
}

#[derive(Clone, PartialEq)]
struct Key {
    db: u8,
    name: Text,
}

struct SavedKey {
    key: Key,
    original: Original,
    /// While the key's value is recorded: the memory of its edits.
    edit_bytes: Option<usize>,
}

enum Original {
    Absent,
    Entry(Entry),
    /// The steps restore the value, except for its header.
    Recorded(Box<(EntryMeta, Edit)>),
    /// The key is in a database that the script had flushed before.
    Flushed,
}

enum Step {
    /// The edits from this index on.
    Edited(Key, usize),
    /// A recorded value was deleted, overwritten or copied. Holds its database and its last state.
    Replaced(u8, Entry),
    /// A recorded value moved from the first key to the second.
    Moved(Key, Key),
    /// Holds the shard and the database.
    Flushed(usize, u8, Box<FlushedKeys>),
}

struct SavedDatabases {
    /// The original number of each database.
    numbers: [u8; DATABASES],
    /// By shard and database.
    tombstones: HashMap<(usize, u8), (Tombstones, DeletedKeys)>,
    /// By shard.
    pops: HashMap<usize, Vec<OwnedPop>>,
    is_flushed: [bool; DATABASES],
    /// The shards and databases that hold nothing to restore: they were flushed, and got no recorded value since.
    disposable: Vec<(usize, u8)>,
}

impl Key {
    fn new(db: u8, name: &[u8]) -> Key {
        let name = Text::from_bytes(name);
        Key { db, name }
    }

    #[inline]
    fn is(&self, db: u8, name: &[u8]) -> bool {
        self.db == db && self.name == *name
    }
}

fn copy_of(entry: EntryRef<'_>) -> Entry {
    Entry::copy_if_inline(entry)
        .unwrap_or_else(|| Entry::new(entry.key(), undo::copy(entry.value()), entry.meta()))
}

// Saving. Each `db` is a database's current number.
impl UndoLog {
    #[inline]
    pub fn is_open(&self) -> bool {
        self.is_open
    }

    #[inline]
    fn original_number(&self, db: u8) -> u8 {
        let databases = self.databases.as_ref();
        databases.map_or(db, |saved| saved.numbers[usize::from(db)])
    }

    #[inline]
    fn is_flushed(&self, original_db: u8) -> bool {
        let databases = self.databases.as_ref();
        databases.is_some_and(|saved| saved.is_flushed[usize::from(original_db)])
    }

    /// Finds a key. If it is new, first saves what `original` returns, unless a flush has saved its database.
    #[inline]
    fn save(
        &mut self,
        db: u8,
        name: &[u8],
        original: impl FnOnce() -> Original,
    ) -> Option<&mut SavedKey> {
        let db = self.original_number(db);
        let is_flushed = self.is_flushed(db);
        let hash = |db: u8, name: &[u8]| self.hasher.hash_one((db, name));
        let rehash = |saved: &SavedKey| hash(saved.key.db, &saved.key.name.as_bytes());
        match (self.keys).entry(hash(db, name), |saved| saved.key.is(db, name), rehash) {
            hashbrown::hash_table::Entry::Occupied(found) => Some(found.into_mut()),
            hashbrown::hash_table::Entry::Vacant(vacant) => {
                let original = (!is_flushed).then(original)?;
                let saved = SavedKey {
                    key: Key::new(db, name),
                    edit_bytes: matches!(original, Original::Recorded(_)).then_some(0),
                    original,
                };
                Some(vacant.insert(saved).into_mut())
            }
        }
    }

    #[inline]
    fn find(&mut self, original_db: u8, name: &[u8]) -> Option<&mut SavedKey> {
        let hash = self.hasher.hash_one((original_db, name));
        self.keys
            .find_mut(hash, |saved| saved.key.is(original_db, name))
    }

    /// Call this before an absent key is created.
    pub(super) fn before_insert(&mut self, db: u8, name: &[u8]) {
        if let Some(saved) = self.save(db, name, || Original::Absent) {
            saved.edit_bytes = None;
        }
    }

    /// Call this before an entry changes in place. Returns whether the changes of its value must be recorded.
    pub(super) fn before_change(&mut self, db: u8, entry: EntryRef<'_>) -> bool {
        let saved = self.save(db, entry.key(), || {
            if let Some(copy) = Entry::copy_if_inline(entry) {
                return Original::Entry(copy);
            }
            match undo::header(entry.value()) {
                Some(header) => Original::Recorded(Box::new((entry.meta(), header))),
                None => Original::Entry(copy_of(entry)),
            }
        });
        let Some(edit_bytes) = saved.and_then(|saved| saved.edit_bytes) else {
            return false;
        };
        let is_too_long =
            self.edit_bytes > UNDO_EDIT_BYTES_SOFT && edit_bytes > entry.allocated_bytes();
        if is_too_long {
            self.stop_recording(db, entry);
        }
        !is_too_long
    }

    /// Saves a copy of a recorded value, which may then change in any way.
    pub(super) fn stop_recording(&mut self, db: u8, entry: EntryRef<'_>) {
        self.keep_replaced(db, copy_of(entry));
    }

    /// Whether [`UndoLog::keep_replaced`] would keep the entry of a key.
    pub(super) fn needs_entry(&mut self, db: u8, name: &[u8]) -> bool {
        let db = self.original_number(db);
        let is_flushed = self.is_flushed(db);
        let saved = self.find(db, name);
        saved.map_or(!is_flushed, |saved| saved.edit_bytes.is_some())
    }

    /// Takes an entry that has left its table, with the version that it had there.
    pub(super) fn keep_replaced(&mut self, db: u8, entry: Entry) {
        let (original_db, name) = (
            self.original_number(db),
            Text::from_bytes(entry.view().key()),
        );
        let mut entry = Some(entry);
        let original = || entry.take().map_or(Original::Absent, Original::Entry);
        let saved = self.save(db, &name.as_bytes(), original);
        if saved.is_some_and(|saved| saved.edit_bytes.take().is_some()) {
            self.steps
                .extend(entry.map(|entry| Step::Replaced(original_db, entry)));
        }
    }

    /// Like [`UndoLog::keep_replaced`], for a key that stays absent.
    pub(super) fn keep_deleted(&mut self, db: u8, name: &[u8], entry: Entry) {
        self.keep_replaced(db, entry);
        let db = self.original_number(db);
        let is_created =
            |saved: &SavedKey| saved.key.is(db, name) && matches!(saved.original, Original::Absent);
        if !self.is_flushed(db)
            && let Ok(created) = self
                .keys
                .find_entry(self.hasher.hash_one((db, name)), is_created)
        {
            created.remove();
        }
    }

    /// Call this before a deletion changes the tombstone of `slot`.
    pub(super) fn before_deletion(&mut self, db: u8, slot: u16, database: &Database) {
        let db = self.original_number(db);
        let saved = self.databases.as_ref();
        // All shards save a database in the same command, and the first one always takes part.
        if saved.is_none_or(|saved| !saved.tombstones.contains_key(&(0, db))) {
            self.deletions
                .entry((db, slot))
                .or_insert_with(|| database.deletions_of(slot));
        }
    }

    /// Call this when the value that was taken from one key has been set at another.
    pub fn after_move(&mut self, (from_db, from): (u8, &[u8]), (to_db, to): (u8, &[u8])) {
        let (from_db, to_db) = (self.original_number(from_db), self.original_number(to_db));
        let Some(edit_bytes) = self
            .find(from_db, from)
            .and_then(|saved| saved.edit_bytes.take())
        else {
            return;
        };
        let step_bytes = size_of::<Step>() + from.len() + to.len();
        self.edit_bytes += step_bytes;
        self.steps
            .push(Step::Moved(Key::new(from_db, from), Key::new(to_db, to)));
        if let Some(databases) = &mut self.databases {
            databases.disposable.retain(|(_, db)| *db != to_db);
        }
        let edit_bytes = Some(edit_bytes + step_bytes);
        if let Some(saved) = self.find(to_db, to) {
            saved.edit_bytes = edit_bytes;
            return;
        }
        assert!(self.is_flushed(to_db), "a key was set without being saved");
        let hash = |key: &Key| self.hasher.hash_one((key.db, &*key.name.as_bytes()));
        let saved = SavedKey {
            key: Key::new(to_db, to),
            original: Original::Flushed,
            edit_bytes,
        };
        self.keys
            .insert_unique(hash(&saved.key), saved, |saved| hash(&saved.key));
    }

    /// Notes that the unconfirmed pops of a key are to be dropped at the script's end.
    pub fn defer_purge(&mut self, db: u8, name: &[u8]) {
        self.purged_keys
            .insert((self.original_number(db), name.into()));
    }

    /// The keys of [`UndoLog::defer_purge`], in no particular order.
    #[inline]
    pub fn take_purged_keys(&mut self) -> Vec<(u8, Box<[u8]>)> {
        if self.purged_keys.is_empty() {
            return Vec::new();
        }
        let keys = std::mem::take(&mut self.purged_keys).into_iter();
        Vec::from_iter(keys.map(|(original, name)| {
            let db = (0..DATABASES as u8).find(|db| self.original_number(*db) == original);
            (db.expect("swaps permute the databases"), name)
        }))
    }

    /// Makes the next edits those of this key.
    pub(super) fn select(&mut self, db: u8, name: &[u8]) {
        let db = self.original_number(db);
        if !matches!(self.steps.last(), Some(Step::Edited(key, _)) if key.is(db, name)) {
            self.steps
                .push(Step::Edited(Key::new(db, name), self.edits.len()));
        }
    }

    pub(super) fn push_edit(&mut self, edit: Edit) {
        self.edits.push(edit);
        self.count_edits(self.edits.len() - 1);
    }

    /// Records the changes of `value` until the result is dropped.
    pub(super) fn record<V>(&mut self, value: &V) -> RecordedValue<'_> {
        RecordedValue {
            first_edit: self.edits.len(),
            recording: Some(Recording::start(value, std::mem::take(&mut self.edits))),
            log: self,
        }
    }

    fn count_edits(&mut self, first: usize) {
        let bytes: usize = self.edits[first..].iter().map(Edit::bytes).sum();
        self.edit_bytes += bytes;
        // Until then, no value is copied for the size of its edits.
        if self.edit_bytes > UNDO_EDIT_BYTES_SOFT
            && let Some(Step::Edited(key, _)) = self.steps.last()
            && let Key { db, name } = key.clone()
            && let Some(saved) = self.find(db, &name.as_bytes())
        {
            saved.edit_bytes = saved.edit_bytes.map(|sum| sum + bytes + size_of::<Step>());
        }
    }

    /// Call this before a flush or a swap of database `db`, on each shard.
    pub fn before_database_change(&mut self, shard: usize, db: u8, keyspace: &Keyspace) {
        let saved = self.databases.get_or_insert_with(|| {
            Box::new(SavedDatabases {
                numbers: std::array::from_fn(|db| db as u8),
                tombstones: HashMap::default(),
                pops: HashMap::default(),
                is_flushed: [false; DATABASES],
                disposable: Vec::new(),
            })
        });
        let (database, original_db) = (keyspace.db(db.into()), saved.numbers[usize::from(db)]);
        let tombstones = saved.tombstones.entry((shard, original_db));
        tombstones.or_insert_with(|| (database.tombstones.clone(), database.deleted_keys.clone()));
        saved.pops.entry(shard).or_insert_with(|| {
            let pops = keyspace.unconfirmed_pops.iter();
            Vec::from_iter(pops.map(|pop| (pop.info, pop.key.to_vec(), pop.elements.to_vec())))
        });
    }

    /// Takes the keys that a flush has removed from one shard.
    pub fn keep_flushed(&mut self, shard: usize, db: u8, keys: FlushedKeys) {
        let db = self.original_number(db);
        let saved = self.databases.as_mut().expect("the database was saved");
        saved.is_flushed[usize::from(db)] = true;
        if !saved.disposable.contains(&(shard, db)) {
            saved.disposable.push((shard, db));
            self.steps.push(Step::Flushed(shard, db, keys.into()));
        }
    }

    /// Call this when the last shard has swapped two databases.
    pub fn after_swap(&mut self, a: usize, b: usize) {
        let saved = self.databases.as_mut().expect("the databases were saved");
        saved.numbers.swap(a, b);
    }
}

/// Appends the edits of a value to the log when it is dropped.
pub(super) struct RecordedValue<'l> {
    log: &'l mut UndoLog,
    first_edit: usize,
    recording: Option<Recording>,
}

impl Drop for RecordedValue<'_> {
    #[inline(never)]
    fn drop(&mut self) {
        if let Some(recording) = self.recording.take() {
            self.log.edits = recording.finish();
            self.log.count_edits(self.first_edit);
        }
    }
}

// Opening and closing.
impl UndoLog {
    /// # Panics
    /// The log is open.
    pub(super) fn open(&mut self) {
        assert!(!self.is_open, "scripts do not nest");
        self.is_open = true;
    }

    /// Keeps the changes, and frees what was saved.
    pub(super) fn close(&mut self) {
        (self.is_open, self.edit_bytes, self.databases) = (false, 0, None);
        self.keys.clear();
        self.steps.clear();
        self.edits.clear();
        self.deletions.clear();
        let capacities = [
            self.keys.capacity(),
            self.steps.capacity(),
            self.edits.capacity(),
            self.deletions.capacity(),
        ];
        if capacities
            .into_iter()
            .any(|items| items > UNDO_IDLE_ITEMS_MAX)
        {
            *self = UndoLog::default();
        }
    }

    /// Undoes the changes, and closes the log. `keyspaces` are those of all shards, or the only one that the script could
    /// reach. No loan that the script has made may be open.
    #[cold]
    pub(super) fn undo(&mut self, keyspaces: &mut [&mut Keyspace]) {
        let mut log = std::mem::take(self);
        let mut shards = Shards(keyspaces);
        if let Some(saved) = &mut log.databases {
            shards.restore_numbers(&mut saved.numbers);
        }
        while let Some(step) = log.steps.pop() {
            match step {
                Step::Edited(key, first) => shards.edit(&key, None, log.edits.drain(first..).rev()),
                Step::Replaced(db, entry) => shards.put(db, entry),
                Step::Moved(from, to) => {
                    let moved = shards.take(&to).expect("a moved value exists");
                    let meta = moved.view().meta();
                    let (value, _) = moved.into_value();
                    shards.put(from.db, Entry::new(&from.name.as_bytes(), value, meta));
                }
                Step::Flushed(shard, db, keys) => {
                    shards.0[shard].db_mut(db.into()).undo_flush(*keys)
                }
            }
        }
        for SavedKey { key, original, .. } in log.keys {
            match original {
                Original::Absent => drop(shards.take(&key)),
                Original::Entry(entry) => shards.put(key.db, entry),
                Original::Recorded(saved) => {
                    shards.edit(&key, Some(saved.0), [saved.1].into_iter())
                }
                Original::Flushed => {}
            }
        }
        if let Some(saved) = log.databases {
            shards.restore_databases(*saved);
        }
        for ((db, slot), deletions) in log.deletions {
            shards.restore_deletions(db, slot, deletions);
        }
    }
}

impl fmt::Debug for UndoLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("UndoLog");
        fields
            .field("is_open", &self.is_open)
            .finish_non_exhaustive()
    }
}

/// The keyspaces that an undo restores.
struct Shards<'s, 'k>(&'s mut [&'k mut Keyspace]);

impl Shards<'_, '_> {
    fn database_of(&mut self, db: u8, name: &[u8]) -> &mut Database {
        self.0[shard_of(slot_of(name), self.0.len())].db_mut(db.into())
    }

    fn take(&mut self, key: &Key) -> Option<Entry> {
        let name = key.name.as_bytes();
        self.database_of(key.db, &name).unlink(&name)
    }

    fn put(&mut self, db: u8, entry: Entry) {
        let database = self.database_of(db, entry.view().key());
        database.unlink(entry.view().key());
        database.put_entry(entry);
    }

    /// Undoes `edits` in a key's value, and sets its metadata if that is given.
    fn edit(&mut self, key: &Key, meta: Option<EntryMeta>, edits: impl Iterator<Item = Edit>) {
        let entry = self.take(key).expect("a recorded value exists");
        let meta = meta.unwrap_or(entry.view().meta());
        let (mut value, _) = entry.into_value();
        value.undo(edits);
        self.put(key.db, Entry::new(&key.name.as_bytes(), value, meta));
    }

    fn restore_numbers(&mut self, numbers: &mut [u8; DATABASES]) {
        for db in 0..DATABASES {
            while usize::from(numbers[db]) != db {
                let original = usize::from(numbers[db]);
                numbers.swap(db, original);
                for keyspace in &mut *self.0 {
                    keyspace.databases.swap(db, original);
                }
            }
        }
    }

    fn restore_databases(&mut self, saved: SavedDatabases) {
        for ((shard, db), tombstones) in saved.tombstones {
            let database = self.0[shard].db_mut(db.into());
            (database.tombstones, database.deleted_keys) = tombstones;
            database.dirty_keys.invalidate();
        }
        for (shard, saved) in saved.pops {
            let pops = &mut self.0[shard].unconfirmed_pops;
            pops.remove(|_| true);
            pops.push_all(saved);
        }
    }

    fn restore_deletions(&mut self, db: u8, slot: u16, deletions: (u64, SlotDeletions)) {
        let (owner, mut deletions) = (shard_of(slot, self.0.len()), Some(deletions));
        for (shard, keyspace) in self.0.iter_mut().enumerate() {
            // The other shards may have a copy from a loan.
            let tombstone = deletions.take_if(|_| shard == owner).unwrap_or_default();
            let database = keyspace.db_mut(db.into());
            database.set_deletions(slot, tombstone);
            // The next incremental checkpoint would record the deleted keys as removed.
            database.dirty_keys.invalidate();
        }
    }
}
