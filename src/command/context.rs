//! What a handler works on.

use std::sync::Arc;

use crate::acl::User;
use crate::catalog::{Catalog, Change};
use crate::keyspace::{
    ChangeSink, Database, EntryMut, EntryRef, Keyspace, PREFETCH_BATCH, StringMut, ValueMut,
    WriteHandle,
};
use crate::resp::{Args, Error};
use crate::slot::{shard_of, slot_of};
use crate::value::{StringRef, Structure, Value};

/// Deterministic randomness. A mutation's is seeded by the entry and its place in it, so that every
/// replica draws the same; reads share one that their shard keeps.
#[derive(Debug, Clone)]
pub struct Rng(u64);

impl Rng {
    pub fn new(seed: u64) -> Self {
        Rng(seed)
    }

    /// The next number (SplitMix64, Steele et al., OOPSLA 2014).
    pub fn number(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }

    /// A number in `0..bound`; `bound` is at least 1.
    pub fn below(&mut self, bound: usize) -> usize {
        ((self.number() as u128 * bound.max(1) as u128) >> 64) as usize
    }
}

/// The keyspace as one command sees it.
pub struct Context<'c> {
    pub keyspace: &'c mut Keyspace,
    /// Every shard's keyspace by its number, nothing in the place of this one, where the command may
    /// touch any key; empty where all that it touches is here.
    pub others: &'c mut [Keyspace],
    /// What all nodes share besides keys, as it is at this position.
    pub catalog: &'c Catalog,
    /// The same as the command leaves it, where it changes it ([`Context::change_catalog`]).
    pub changed_catalog: &'c mut Option<Arc<Catalog>>,
    /// Whose rights bind what a script calls; `None`: nobody's do.
    pub user: Option<Arc<User>>,
    /// What the command changes is told there.
    pub sink: &'c mut ChangeSink,
    /// The selected database.
    pub db: usize,
    /// The time of the mutation (the leader's stamp), or of the read.
    pub now_ms: u64,
    /// Keys that expire up to then are gone: `now_ms`, but 0 for what a server has sent that the cluster follows,
    /// since that one says when a key is gone.
    pub expiry_cutoff_ms: u64,
    /// The mutation's place in the log, stamped on every key it changes.
    pub version: u64,
    pub rng: &'c mut Rng,
    /// This keyspace's shard and how many there are, for cursors.
    pub shard: usize,
    pub shards: usize,
    /// Whether the reply goes out in RESP3: some replies differ in more than form.
    pub resp3: bool,
    /// Whether memory was full when the command was taken: what a script calls may take no more.
    pub is_memory_full: bool,
    /// Whether release 1d47c92 logged the command: it must replay to its old result ([`crate::legacy`]).
    pub is_legacy: bool,
    /// Whether this node took the command from its client: messages for other nodes leave from here alone.
    pub is_origin: bool,
    /// Whether a script has called the command.
    pub in_script: bool,
    /// The largest reply that the calling script may get.
    pub reply_bytes_max: Option<u64>,
    /// The subscriber counts that were logged with the command ([`super::subscriber_counts`]).
    pub subscriber_counts: Option<&'c [u8]>,
}

/// What a command hears that would reach from an eventual database into one with a log, or back.
pub const MIXED_DB_KINDS: Error = Error::fixed(
    "ERR one of the two databases is eventual and has no log: a command is about databases of one kind",
);

impl Context<'_> {
    /// # Errors
    /// Where a database is eventual and the selected one is not, or the other way round.
    pub fn check_same_db_kind(&self, db: usize) -> Result<(), Error> {
        let catalog = self.latest_catalog();
        match catalog.is_eventual(db) == catalog.is_eventual(self.db) {
            true => Ok(()),
            false => Err(MIXED_DB_KINDS),
        }
    }

    #[inline]
    pub fn database(&self) -> &Database {
        self.keyspace.db(self.db)
    }

    /// Prefetches the next keys of a multi-key command when its turn comes to key `number`, counted from 0. Every
    /// `step`th argument is a key.
    #[inline]
    pub fn prefetch(&self, args: Args<'_>, number: usize, step: usize) {
        let first = 1 + number * step;
        if number.is_multiple_of(PREFETCH_BATCH) && args.len() > first + 2 * step {
            let keys = args.iter_from(first).step_by(step);
            self.keyspace.prefetch(keys.map(|key| (self.db as u8, key)));
        }
    }

    /// The gate for changes to the selected database.
    #[inline]
    pub fn write_handle(&mut self) -> WriteHandle<'_> {
        self.write_handle_of(self.db)
    }

    /// The gate for changes to database `db`.
    #[inline]
    pub fn write_handle_of(&mut self, db: usize) -> WriteHandle<'_> {
        let database = self.keyspace.db_mut(db);
        WriteHandle::new(database, self.sink, db, self.expiry_cutoff_ms, self.version)
            .legacy(self.is_legacy)
    }

    /// Whether a server has sent this that the cluster follows.
    pub fn is_from_source(&self) -> bool {
        self.expiry_cutoff_ms == 0
    }

    /// Whether the cluster version is at least `version` at this log position.
    #[inline]
    pub fn since(&self, version: u16) -> bool {
        self.catalog.version() >= version
    }

    /// The catalog with what this command, or one before it in the same transaction, has changed.
    pub fn latest_catalog(&self) -> &Catalog {
        self.changed_catalog.as_deref().unwrap_or(self.catalog)
    }

    /// Changes the catalog, for all that runs from here on. Only a command that every shard runs may do
    /// so, or one that has every shard's keyspace at hand: then the others are told.
    ///
    /// # Errors
    /// Where the rows are none that this build knows. Nothing is changed then.
    pub fn change_catalog(&mut self, change: Change) -> Result<(), Error> {
        let mut next = self.latest_catalog().clone();
        next.apply_change(change)
            .map_err(|reason| Error::new(format!("ERR {reason}")))?;
        *self.changed_catalog = Some(Arc::new(next));
        Ok(())
    }

    /// Randomness for this command alone, which may be drawn from while the keyspace is read.
    pub fn fork_rng(&mut self) -> Rng {
        match self.is_legacy {
            true => self.rng.clone(),
            false => Rng::new(self.rng.number()),
        }
    }

    /// The entry of a key that is there, for a read.
    #[inline]
    pub fn entry(&self, key: &[u8]) -> Option<EntryRef<'_>> {
        self.keyspace.db(self.db).get(key, self.expiry_cutoff_ms)
    }

    /// The entry of a key that is there, for a write that looks before it changes: `INFO` does not
    /// count it among the hits and misses.
    #[inline]
    pub fn peek_entry(&self, key: &[u8]) -> Option<EntryRef<'_>> {
        self.keyspace.db(self.db).peek(key, self.expiry_cutoff_ms)
    }

    /// The entry of a key that is there, for changing.
    #[inline]
    pub fn entry_mut(&mut self, key: &[u8]) -> Option<EntryMut<'_>> {
        self.write_handle().entry(key)
    }

    /// The structure behind `key`, `None` when the key is absent.
    ///
    /// # Errors
    /// `WRONGTYPE` when the key holds another kind.
    #[inline]
    pub fn read<K: Structure>(&self, key: &[u8]) -> Result<Option<&K>, Error> {
        of_kind(self.entry(key))
    }

    /// As [`Context::read`], for a write that looks before it changes ([`Context::peek_entry`]).
    #[inline]
    pub fn peek<K: Structure>(&self, key: &[u8]) -> Result<Option<&K>, Error> {
        of_kind(self.peek_entry(key))
    }

    /// The string behind `key`, `None` when the key is absent.
    ///
    /// # Errors
    /// `WRONGTYPE` when the key holds another kind.
    #[inline]
    pub fn read_string(&self, key: &[u8]) -> Result<Option<StringRef<'_>>, Error> {
        string_of(self.entry(key))
    }

    /// As [`Context::read_string`], for a write that looks before it changes.
    #[inline]
    pub fn peek_string(&self, key: &[u8]) -> Result<Option<StringRef<'_>>, Error> {
        string_of(self.peek_entry(key))
    }

    /// The structure behind `key`, marked as changed; `None` when the key is absent. Look with
    /// [`Context::peek`] first where the command may turn out to change nothing.
    ///
    /// # Errors
    /// `WRONGTYPE` when the key holds another kind.
    #[inline]
    pub fn change<K: Structure>(&mut self, key: &[u8]) -> Result<Option<ValueMut<'_, K>>, Error> {
        match self.entry_mut(key) {
            None => Ok(None),
            Some(entry) => entry.change().map(Some).ok_or(Error::WRONG_TYPE),
        }
    }

    /// As [`Context::change`], of a string.
    #[inline]
    pub fn change_string(&mut self, key: &[u8]) -> Result<Option<StringMut<'_>>, Error> {
        match self.entry_mut(key) {
            None => Ok(None),
            Some(entry) => entry.change_string().map(Some).ok_or(Error::WRONG_TYPE),
        }
    }

    /// The string behind `key`, marked as changed; an empty one where the key is absent.
    ///
    /// # Errors
    /// `WRONGTYPE` when the key holds another kind.
    pub fn change_or_create_string(&mut self, key: &[u8]) -> Result<StringMut<'_>, Error> {
        let changed = self.write_handle().change_or_create_string(key);
        changed.ok_or(Error::WRONG_TYPE)
    }

    /// The structure behind `key`, marked as changed, made with `create` where the key is absent.
    ///
    /// # Errors
    /// `WRONGTYPE` when the key holds another kind.
    pub fn change_or_create<K: Structure>(
        &mut self,
        key: &[u8],
        create: impl FnOnce() -> K,
    ) -> Result<ValueMut<'_, K>, Error> {
        let changed = self.write_handle().change_or_create(key, create);
        changed.ok_or(Error::WRONG_TYPE)
    }

    /// Sets a key whatever was there; `expires_at_ms` 0 = never.
    pub fn set(&mut self, key: &[u8], value: Value, expires_at_ms: u64) {
        self.write_handle().set(key, value, expires_at_ms);
    }

    /// Sets a key to the collection that a command has found, without expiry. An empty one leaves no key.
    pub fn store(&mut self, key: &[u8], result: Value) {
        match result.is_empty_collection() {
            true => drop(self.remove(key)),
            false => self.set(key, result, 0),
        }
    }

    /// Moves the expiry of a key that is there; 0 takes it away.
    pub fn set_expiry(&mut self, key: &[u8], expires_at_ms: u64) {
        self.write_handle().set_expiry(key, expires_at_ms);
    }

    /// Removes a key. Answers whether it was there (a key past its expiry was not).
    pub fn remove(&mut self, key: &[u8]) -> bool {
        self.write_handle().remove(key).is_some()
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

    /// As [`Context::entry`], for a key that may lie on any shard: one that the command names only
    /// while it runs.
    pub fn entry_anywhere(&self, key: &[u8]) -> Option<EntryRef<'_>> {
        let shard = self.shard_of(key);
        let keyspace = match shard == self.shard {
            true => &*self.keyspace,
            false => &self.others[shard],
        };
        keyspace.db(self.db).get(key, self.expiry_cutoff_ms)
    }

    /// The entry of a key of any database on any shard, also where it is past its expiry: what a command has
    /// left there.
    pub fn raw_entry(&self, db: u8, key: &[u8]) -> Option<EntryRef<'_>> {
        let shard = self.shard_of(key);
        let keyspace = match shard == self.shard {
            true => &*self.keyspace,
            false => &self.others[shard],
        };
        keyspace.db(db.into()).peek(key, 0)
    }

    /// Runs `act` where a key lies that may do so on any shard, for changing or creating it.
    pub fn on_shard_of<R>(&mut self, key: &[u8], act: impl FnOnce(&mut Context<'_>) -> R) -> R {
        self.on_shard(self.shard_of(key), act)
    }

    /// Runs `act` with the keyspace of a shard: this one, or another where the others are at hand.
    pub(super) fn on_shard<R>(
        &mut self,
        shard: usize,
        act: impl FnOnce(&mut Context<'_>) -> R,
    ) -> R {
        if shard == self.shard {
            return act(self);
        }
        let original = self.shard;
        self.switch_shard(shard);
        let result = act(self);
        self.switch_shard(original);
        result
    }

    /// Takes another shard's keyspace for its own, which goes to its place among the others. O(1).
    fn switch_shard(&mut self, shard: usize) {
        std::mem::swap(self.keyspace, &mut self.others[shard]);
        self.others.swap(shard, self.shard);
        self.shard = shard;
    }

    /// The shard whose keyspace has the key, of those at hand.
    fn shard_of(&self, key: &[u8]) -> usize {
        match self.others {
            [] => self.shard,
            _ => shard_of(slot_of(key), self.shards),
        }
    }
}

#[inline]
fn of_kind<K: Structure>(entry: Option<EntryRef<'_>>) -> Result<Option<&K>, Error> {
    match entry {
        None => Ok(None),
        Some(entry) => entry.read().map(Some).ok_or(Error::WRONG_TYPE),
    }
}

#[inline]
fn string_of(entry: Option<EntryRef<'_>>) -> Result<Option<StringRef<'_>>, Error> {
    match entry {
        None => Ok(None),
        Some(entry) => entry.string().map(Some).ok_or(Error::WRONG_TYPE),
    }
}
