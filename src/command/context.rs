//! The execution context of a command handler.

mod dataset;
mod renames;
mod rng;

use std::sync::Arc;

use crate::catalog::{Catalog, CatalogChange, Feature};
use crate::data::acl::User;
use crate::data::keyspace::{
    ChangeSink, EntryMut, EntryRef, PREFETCH_BATCH_LEN, StringMut, ValueMut, WriteHandle,
};
use crate::data::value::{NonStringValue, StringRef, Value};
use crate::net::resp::{Args, Error};

pub use dataset::{ChangeOrigin, Dataset, LocalShard, Visibility};
pub use renames::Renames;
pub use rng::Rng;

/// How a command's scripts run; see `script_stop.rs`.
#[derive(Debug, Clone, Copy, Default)]
pub struct ScriptMode {
    pub is_provisional: bool,
    /// A long script that can have no effect ends with `RERUN`: nobody needs its reply, or it is to run elsewhere.
    pub skips_long_scripts: bool,
    /// No log repeats the script, so it can stop at any point before its first effect.
    pub is_unlogged: bool,
}

/// Everything that one command can observe and change.
pub struct Context<'c> {
    pub dataset: Dataset<'c>,
    /// The catalog (the replicated state other than keys: settings, users, scripts) at this log position.
    pub catalog: &'c Catalog,
    /// The new catalog, if the command changes it ([`Context::change_catalog`]).
    pub changed_catalog: &'c mut Option<Arc<Catalog>>,
    /// The user whose ACL rules restrict a script's calls; `None` means unrestricted.
    pub user: Option<Arc<User>>,
    /// Collects the key changes that the command makes, for notifications, client tracking and replication.
    pub sink: &'c mut ChangeSink,
    /// The selected database.
    pub db: usize,
    /// The current time in Unix ms. For a write it is the leader's timestamp in the log entry.
    pub now_ms: u64,
    /// Keys that expire by this time count as missing. It is `now_ms`, or 0 for a command from the replication source
    /// (the Redis named in `REPLICAOF`), which decides expiry itself.
    pub expiry_cutoff_ms: u64,
    /// The command's log position, which becomes the version of every key that it changes.
    pub version: u64,
    pub rng: &'c mut Rng,
    /// Whether the client uses RESP3, in which some replies have a different structure.
    pub resp3: bool,
    /// Whether `maxmemory` was reached when the node accepted the command. If so, a script may not call `DENYOOM`
    /// commands.
    pub is_memory_full: bool,
    /// Whether the legacy release (commit `1d47c92`) wrote the command to the log. Replaying it must then give the
    /// result that it had in that release ([`crate::base::legacy`]).
    pub is_legacy: bool,
    /// Whether the command's client is connected to this node. Only that node sends the command's Pub/Sub messages to
    /// other nodes.
    pub is_origin: bool,
    /// Whether the client has set `CLIENT NO-TOUCH`.
    pub is_no_touch: bool,
    /// Whether a hash that the command writes is a typed map; see `Hash::is_map`.
    pub is_map_write: bool,
    pub script_mode: ScriptMode,
    /// Whether a script has called the command.
    pub in_script: bool,
    /// Whether that script may write afterwards, so that the command's reply must be the same on every replica.
    pub may_caller_write: bool,
    /// Whether the outermost command stores its reply (`WITH ONCE`), which must then be the same on every replica.
    pub is_reply_stored: bool,
    /// The size limit on a reply to the calling script's `redis.call`.
    pub reply_bytes_max: Option<u64>,
    /// The Pub/Sub subscriber counts that were stored with the command in the log ([`super::subscriber_counts`]).
    pub subscriber_counts: Option<&'c [u8]>,
    /// The names by which a script calls commands.
    pub renames: Renames<'c>,
}

/// The error for a command that spans an eventually consistent ("eventual") and a Raft-replicated database.
pub const MIXED_CONSISTENCY_MODES: Error = Error::from_static(
    "ERR one of the two databases is eventual and has no log: a command is about databases of one kind",
);

/// The eventual databases have no log, so they cannot be emptied atomically with the others.
pub const NESTED_FLUSHALL_UNSUPPORTED: Error = Error::from_static(
    "ERR FLUSHALL is refused in a transaction or script, where it cannot empty the eventual databases: send it on \
     its own, or use FLUSHDB",
);

impl Context<'_> {
    /// # Errors
    /// One of `db` and the selected database is eventually consistent, and the other is not.
    pub fn check_same_consistency_mode(&self, db: usize) -> Result<(), Error> {
        let catalog = self.latest_catalog();
        match catalog.is_eventually_consistent(db) == catalog.is_eventually_consistent(self.db) {
            true => Ok(()),
            false => Err(MIXED_CONSISTENCY_MODES),
        }
    }

    /// Prefetches the next keys of a multi-key command that has reached `key_index`, counted from 0. Every `step`th
    /// argument is a key.
    #[inline]
    pub fn prefetch(&self, args: Args<'_>, key_index: usize, step: usize) {
        let first = 1 + key_index * step;
        if key_index.is_multiple_of(PREFETCH_BATCH_LEN) && args.len() > first + 2 * step {
            let keys = args.iter_from(first).step_by(step);
            self.dataset
                .keyspace
                .prefetch(keys.map(|key| (self.db as u8, key)));
        }
    }

    /// A handle for modifying the selected database, which records each modification in `sink`.
    #[inline]
    pub fn write_handle(&mut self) -> WriteHandle<'_> {
        self.write_handle_of(self.db)
    }

    /// Like [`Context::write_handle`], for database `db`.
    #[inline]
    pub fn write_handle_of(&mut self, db: usize) -> WriteHandle<'_> {
        let lists_deleted_keys = self.catalog.lists_deleted_keys();
        let database = self.dataset.keyspace.db_mut(db);
        WriteHandle::new(database, self.sink, db, self.expiry_cutoff_ms, self.version)
            .with_legacy_versions(self.is_legacy)
            .with_deleted_keys(lists_deleted_keys)
    }

    /// Whether the command was replicated from the Redis server named in `REPLICAOF`.
    pub fn is_from_source(&self) -> bool {
        self.expiry_cutoff_ms == 0
    }

    /// Whether the cluster version at this log position has `feature`.
    #[inline]
    pub fn supports(&self, feature: Feature) -> bool {
        self.catalog.supports(feature)
    }

    /// The catalog, including changes by this command and earlier ones in its transaction.
    pub fn latest_catalog(&self) -> &Catalog {
        self.changed_catalog.as_deref().unwrap_or(self.catalog)
    }

    /// Changes the catalog for all later commands. Allowed only in a command that runs on every shard, or that has
    /// exclusive access to all shards through `other_keyspaces`. In the second case, the other shards are notified of
    /// the change.
    ///
    /// # Errors
    /// This build does not recognize the change's catalog rows. The catalog is left unchanged.
    pub fn change_catalog(&mut self, change: CatalogChange) -> Result<(), Error> {
        let mut next = self.latest_catalog().clone();
        next.apply_change(change)
            .map_err(|reason| Error::new(format!("ERR {reason}")))?;
        *self.changed_catalog = Some(Arc::new(next));
        Ok(())
    }

    /// A separate random generator for this command, usable while the keyspace is borrowed.
    pub fn fork_rng(&mut self) -> Rng {
        match self.is_legacy {
            true => self.rng.clone(),
            false => Rng::new(self.rng.next_u64()),
        }
    }

    /// Looks up an unexpired key for a read.
    #[inline]
    pub fn entry(&self, key: &[u8]) -> Option<EntryRef<'_>> {
        self.dataset
            .keyspace
            .db(self.db)
            .get(key, self.expiry_cutoff_ms)
    }

    /// Looks up an unexpired key without counting a hit or miss in `INFO`. Writes use it to inspect a key first.
    #[inline]
    pub fn peek_entry(&self, key: &[u8]) -> Option<EntryRef<'_>> {
        self.dataset
            .keyspace
            .db(self.db)
            .peek(key, self.expiry_cutoff_ms)
    }

    /// Looks up an unexpired key for a write.
    #[inline]
    pub fn entry_mut(&mut self, key: &[u8]) -> Option<EntryMut<'_>> {
        self.write_handle().entry(key)
    }

    /// The data structure (list, hash and so on) at `key`, or `None` if the key is missing.
    ///
    /// # Errors
    /// `WRONGTYPE` when the key holds another type.
    #[inline]
    pub fn read<K: NonStringValue>(&self, key: &[u8]) -> Result<Option<&K>, Error> {
        as_structure(self.entry(key))
    }

    /// [`Context::read`] without counting a hit or miss ([`Context::peek_entry`]).
    #[inline]
    pub fn peek<K: NonStringValue>(&self, key: &[u8]) -> Result<Option<&K>, Error> {
        as_structure(self.peek_entry(key))
    }

    /// The string at `key`, or `None` if the key is missing.
    ///
    /// # Errors
    /// `WRONGTYPE` when the key holds another type.
    #[inline]
    pub fn read_string(&self, key: &[u8]) -> Result<Option<StringRef<'_>>, Error> {
        as_string(self.entry(key))
    }

    /// [`Context::read_string`] without counting a hit or miss.
    #[inline]
    pub fn peek_string(&self, key: &[u8]) -> Result<Option<StringRef<'_>>, Error> {
        as_string(self.peek_entry(key))
    }

    /// Mutable access to the data structure at `key`, or `None` if the key is missing. Marks the key as modified. Check
    /// with [`Context::peek`] first if the command may be a no-op.
    ///
    /// # Errors
    /// `WRONGTYPE` when the key holds another type.
    #[inline]
    pub fn change<K: NonStringValue>(
        &mut self,
        key: &[u8],
    ) -> Result<Option<ValueMut<'_, K>>, Error> {
        match self.entry_mut(key) {
            None => Ok(None),
            Some(entry) => entry.change_value().map(Some).ok_or(Error::WRONG_TYPE),
        }
    }

    /// [`Context::change`] for a string.
    #[inline]
    pub fn change_string(&mut self, key: &[u8]) -> Result<Option<StringMut<'_>>, Error> {
        match self.entry_mut(key) {
            None => Ok(None),
            Some(entry) => entry.change_string().map(Some).ok_or(Error::WRONG_TYPE),
        }
    }

    /// Mutable access to the string at `key`. Marks the key as modified. A missing key is created empty.
    ///
    /// # Errors
    /// `WRONGTYPE` when the key holds another type.
    pub fn change_or_create_string(&mut self, key: &[u8]) -> Result<StringMut<'_>, Error> {
        let changed = self.write_handle().change_or_create_string(key);
        changed.ok_or(Error::WRONG_TYPE)
    }

    /// Mutable access to the data structure at `key`. Marks the key as modified. A missing key is created with
    /// `create`.
    ///
    /// # Errors
    /// `WRONGTYPE` when the key holds another type.
    pub fn change_or_create<K: NonStringValue>(
        &mut self,
        key: &[u8],
        create: impl FnOnce() -> K,
    ) -> Result<ValueMut<'_, K>, Error> {
        let changed = self.write_handle().change_or_create(key, create);
        changed.ok_or(Error::WRONG_TYPE)
    }

    /// Sets a key, replacing any value. An `expires_at_ms` of 0 means never.
    pub fn set(&mut self, key: &[u8], value: Value, expires_at_ms: u64) {
        self.write_handle().set(key, value, expires_at_ms);
    }

    /// Stores a command's result collection without an expiry. An empty result deletes the key.
    pub fn store(&mut self, key: &[u8], result: Value) {
        self.purge_pops(self.db, key);
        match result.is_empty_collection() {
            true => drop(self.remove(key)),
            false => self.set(key, result, 0),
        }
    }

    /// Sets an existing key's expiry; 0 removes it.
    pub fn set_expiry(&mut self, key: &[u8], expires_at_ms: u64) {
        self.write_handle().set_expiry(key, expires_at_ms);
    }

    /// Removes a key. Returns whether it existed and had not expired.
    pub fn remove(&mut self, key: &[u8]) -> bool {
        self.write_handle().remove(key)
    }

    /// Moves the value and the expiry of `from`, if it exists, to the key `to` of database `to_db`. O(1).
    pub fn move_value(&mut self, from: &[u8], (to_db, to): (usize, &[u8])) {
        let Some(entry) = self.write_handle().take(from) else {
            return;
        };
        let (value, expires_at_ms) = entry.into_value();
        self.write_handle_of(to_db).set(to, value, expires_at_ms);
        if self.sink.undo.is_open() {
            self.sink
                .undo
                .after_move((self.db as u8, from), (to_db as u8, to));
        }
    }

    /// Removes a collection that lost its last element.
    pub fn remove_if_empty(&mut self, key: &[u8]) {
        if self
            .peek_entry(key)
            .is_some_and(|entry| entry.value().is_empty_collection())
        {
            self.remove(key);
        }
    }
}

#[inline]
fn as_structure<K: NonStringValue>(entry: Option<EntryRef<'_>>) -> Result<Option<&K>, Error> {
    match entry {
        None => Ok(None),
        Some(entry) => entry.read().map(Some).ok_or(Error::WRONG_TYPE),
    }
}

#[inline]
fn as_string(entry: Option<EntryRef<'_>>) -> Result<Option<StringRef<'_>>, Error> {
    match entry {
        None => Ok(None),
        Some(entry) => entry.string().map(Some).ok_or(Error::WRONG_TYPE),
    }
}
