//! The keys as a command sees them.
//!
//! Every replica runs a logged command, and all must get the same result. So [`Dataset`] keeps the keyspaces private,
//! and offers only *logical* state, which follows from the log: keys, values, expiries, versions, their counts and the
//! scan order. The number of shards, the layout of the tables, allocations and access clocks are in [`LocalShard`]. A
//! command gets that only if it changes nothing, and only a client will see its reply.

use std::collections::BTreeMap;

use crate::base::slot::{shard_of, slot_of};
use crate::base::slot_set::SlotSet;
use crate::catalog::Feature;
use crate::command::spec::Spec;
use crate::data::keyspace::{
    Database, EntryRef, FlushedKeys, Keyspace, LoanKey, ScanOrderRange, ScanPage, UnconfirmedPops,
    WriteHandle,
};
use crate::data::value::DeserializeError;
use crate::data::value::chunk::{EntryHead, EntryRecord};
use crate::net::resp::Error;

use super::{Context, Rng};

/// Where a key change was made: the log position of the write ([`Context::version`]) and the shard index.
pub type ChangeOrigin = (u64, usize);

/// What a command may observe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Visibility {
    /// Only what is the same on every replica.
    Logical,
    /// Also how this node stores the keys.
    Local,
}

impl Visibility {
    /// For a command that a shard runs on a replicated database.
    #[inline]
    pub fn for_command(spec: &Spec) -> Visibility {
        match spec.writes() {
            true => Visibility::Logical,
            false => Visibility::Local,
        }
    }
}

/// The keyspaces that a command runs on.
pub struct Dataset<'c> {
    pub(super) keyspace: &'c mut Keyspace,
    others: &'c mut [Keyspace],
    shard: usize,
    shard_count: usize,
    visibility: Visibility,
}

/// One shard of this node, with all that differs between replicas.
#[derive(Clone, Copy)]
pub struct LocalShard<'k> {
    pub keyspace: &'k Keyspace,
    /// The selected database.
    pub database: &'k Database,
    pub index: usize,
    pub shard_count: usize,
}

const NO_LOCAL_STATE: Error =
    Error::from_static("ERR the reply depends on the node, so a write must not depend on it");

impl<'c> Dataset<'c> {
    /// `keyspace` is that of `shard`. If the command may touch any key, `others` has the keyspaces of all shards by
    /// index, with a placeholder at `shard`. Otherwise it is empty.
    #[inline]
    pub fn new(
        keyspace: &'c mut Keyspace,
        others: &'c mut [Keyspace],
        (shard, shard_count): (usize, usize),
        visibility: Visibility,
    ) -> Dataset<'c> {
        Dataset {
            keyspace,
            others,
            shard,
            shard_count,
            visibility,
        }
    }

    /// Whether the command has borrowed the keyspaces of other shards.
    #[inline]
    pub fn has_other_shards(&self) -> bool {
        !self.others.is_empty()
    }

    /// Whether the command can reach every key of the node.
    #[inline]
    pub fn is_complete(&self) -> bool {
        self.has_other_shards() || self.shard_count == 1
    }

    /// True for exactly one of the shards that each run a command.
    pub fn is_first_shard(&self) -> bool {
        self.shard == 0
    }

    /// Database `db` of each shard that the command can reach.
    fn databases(&self, db: usize) -> impl Iterator<Item = &Database> {
        let keyspaces = std::iter::once(&*self.keyspace).chain(&*self.others);
        keyspaces.filter_map(move |keyspace| keyspace.databases().nth(db))
    }

    /// The number of keys in `db` that the command can reach, including expired ones that are not yet removed.
    pub fn key_count(&self, db: usize) -> usize {
        self.databases(db).map(Database::len).sum()
    }

    /// The memory of those keys and their values. It differs between replicas, so no result may depend on it.
    #[inline]
    pub(in crate::command) fn entry_bytes(&self, db: usize) -> usize {
        self.databases(db).map(Database::entry_bytes).sum()
    }

    /// Like [`Dataset::key_count`], for the share of a command that every shard runs.
    pub fn partial_key_count(&self, db: usize) -> usize {
        self.keyspace.db(db).len()
    }

    /// Looks up a key on any shard that the command can reach, unless it has expired by `now_ms`. Counts no hit or miss.
    #[inline]
    pub fn peek(&self, db: usize, key: &[u8], now_ms: u64) -> Option<EntryRef<'_>> {
        self.keyspace_of(key).db(db).peek(key, now_ms)
    }

    /// The version that `WATCH` compares. `is_legacy` is [`Context::is_legacy`].
    pub fn version_of(&self, db: usize, key: &[u8], now_ms: u64, is_legacy: bool) -> u64 {
        let database = self.keyspace_of(key).db(db);
        match is_legacy {
            true => database.legacy_version_of(key, now_ms),
            false => database.version_of(key, now_ms),
        }
    }

    /// The database `db` of the shard that has `key`.
    pub fn database_of(&self, db: usize, key: &[u8]) -> &Database {
        self.keyspace_of(key).db(db)
    }

    /// Prefetches the first few of `keys`, which are pairs of database number and key.
    pub fn prefetch<'k>(&self, keys: impl Iterator<Item = (u8, &'k [u8])>) {
        Keyspace::prefetch_from(keys.map(|(db, key)| (self.keyspace_of(key), db, key)));
    }

    /// The page of `count` keys in `db` that starts at a scan position.
    pub fn scan_page(&self, db: usize, position: u64, count: usize) -> ScanPage<'_> {
        assert!(self.is_complete(), "a page covers all shards");
        let tables = Vec::from_iter(self.databases(db).map(Database::table));
        ScanPage::read(&tables, position, count)
    }

    /// The keys in `db` that `is_wanted` accepts, in lexicographic order. O(keys + matches log matches).
    ///
    /// # Errors
    /// That of `is_wanted`, which must not depend on the key.
    pub fn sorted_keys(
        &self,
        db: usize,
        is_wanted: impl Fn(EntryRef<'_>) -> Result<bool, Error>,
    ) -> Result<Vec<&[u8]>, Error> {
        assert!(self.is_complete(), "the keys are those of all shards");
        let mut keys = Vec::new();
        for entry in self.databases(db).flat_map(|one| one.table().iter()) {
            if is_wanted(entry)? {
                keys.push(entry.key());
            }
        }
        keys.sort_unstable();
        Ok(keys)
    }

    /// The unconfirmed pops of the current shard.
    pub fn unconfirmed_pops(&mut self) -> &mut UnconfirmedPops {
        &mut self.keyspace.unconfirmed_pops
    }

    /// The shard that owns a key, or this shard if the command cannot reach others.
    #[inline]
    pub(in crate::command) fn shard_of(&self, key: &[u8]) -> usize {
        match self.others {
            [] => self.shard,
            _ => shard_of(slot_of(key), self.shard_count),
        }
    }

    #[inline]
    fn keyspace_of(&self, key: &[u8]) -> &Keyspace {
        match self.shard_of(key) {
            shard if shard == self.shard => self.keyspace,
            shard => &self.others[shard],
        }
    }

    /// Makes another shard's keyspace the current one, and puts this one back into `others`. O(1).
    fn switch_shard(&mut self, shard: usize) {
        std::mem::swap(self.keyspace, &mut self.others[shard]);
        self.others.swap(shard, self.shard);
        self.shard = shard;
    }
}

// The steps of slot moves and splits. See the methods of the same names in `Keyspace`.
impl Dataset<'_> {
    pub fn last_flush_version(&self) -> u64 {
        self.keyspace.last_flush_version()
    }

    pub fn stop_export_unless(&mut self, attempt: Option<u64>) {
        self.keyspace.stop_export_unless(attempt);
    }

    pub fn import_entry(
        &mut self,
        record: &EntryRecord<'_>,
        version_and_time: (u64, u64),
        scratch: &mut Vec<u8>,
    ) -> Result<u64, DeserializeError> {
        self.keyspace
            .import_entry(record, version_and_time, scratch)
    }

    pub fn import_patch(
        &mut self,
        patch: (EntryHead<'_>, &[u8]),
        version_and_time: (u64, u64),
        scratch: &mut Vec<u8>,
    ) -> Result<u64, DeserializeError> {
        self.keyspace.import_patch(patch, version_and_time, scratch)
    }

    pub fn import_removal(
        &mut self,
        db: u8,
        key: &[u8],
        scratch: &mut Vec<u8>,
    ) -> Result<u64, DeserializeError> {
        self.keyspace.import_removal(db, key, scratch)
    }

    pub fn retain_slots(&mut self, slice: ScanOrderRange, slots: &SlotSet) -> usize {
        self.keyspace.retain_slots(slice, slots)
    }
}

// Statistics and access clocks. Any command updates them, but none reads them this way.
impl Context<'_> {
    #[inline]
    pub fn tracks_accesses(&self) -> bool {
        self.dataset.keyspace.db(self.db).tracks_accesses()
    }

    /// Records a read of `key` for LRU and LFU eviction.
    pub fn touch(&mut self, key: &[u8]) {
        let database = self.dataset.keyspace.db_mut(self.db);
        database.touch(key, self.now_ms);
    }

    /// See [`Database::restore_access_clock`].
    pub fn restore_access_clock(&mut self, key: &[u8], idle_s: Option<u64>, frequency: Option<u8>) {
        let database = self.dataset.keyspace.db_mut(self.db);
        database.restore_access_clock(key, idle_s, frequency, self.now_ms);
    }

    /// Runs `change` such that eviction ranks `key` as it did before.
    pub fn keeping_access_clock<R>(
        &mut self,
        key: &[u8],
        change: impl FnOnce(&mut Self) -> R,
    ) -> R {
        let clock = self
            .dataset
            .keyspace
            .db(self.db)
            .effective_access_clock(key, self.now_ms);
        let result = change(self);
        self.dataset
            .keyspace
            .db_mut(self.db)
            .set_access_clock(key, clock);
        result
    }

    pub fn count_expired_fields(&self, count: usize) {
        self.dataset.keyspace.db(self.db).add_expired_fields(count);
    }

    pub fn count_evicted_scripts(&self, count: u64) {
        let counter = &self.dataset.keyspace.db(self.db).evicted_scripts;
        counter.update(|before| before + count);
    }

    /// A counter that each lookup of a missing key increments. Only the difference within one command has a meaning.
    pub fn miss_counter(&self) -> u64 {
        self.dataset.keyspace.db(self.db).hits_and_misses().1
    }

    #[inline]
    pub(in crate::command) fn change_origin(&self) -> ChangeOrigin {
        (self.version, self.dataset.shard)
    }
}

impl Context<'_> {
    /// The current shard as this node stores it, or `None` if the command may see only logical state.
    #[inline]
    pub fn local_shard(&self) -> Option<LocalShard<'_>> {
        // Entries of earlier cluster versions replay as they ran.
        let is_visible =
            self.dataset.visibility == Visibility::Local || !self.supports(Feature::LogicalState);
        is_visible.then(|| LocalShard {
            keyspace: self.dataset.keyspace,
            database: self.dataset.keyspace.db(self.db),
            index: self.dataset.shard,
            shard_count: self.dataset.shard_count,
        })
    }

    /// Like [`Context::local_shard`], for a command that has no logical form.
    ///
    /// # Errors
    /// The command may see only logical state.
    pub fn require_local_shard(&self) -> Result<LocalShard<'_>, Error> {
        self.local_shard().ok_or(NO_LOCAL_STATE)
    }

    /// The keyspace of [`Context::require_local_shard`], for reads that keep their progress in it.
    ///
    /// # Errors
    /// The command may see only logical state.
    pub fn require_local_keyspace(&mut self) -> Result<&mut Keyspace, Error> {
        self.require_local_shard()?;
        Ok(self.dataset.keyspace)
    }

    /// Exchanges two databases, and gives all their keys `version`.
    pub fn swap_databases(&mut self, a: usize, b: usize, version: u64) {
        self.save_database(a);
        self.save_database(b);
        self.dataset.keyspace.swap(a, b, version, self.sink);
        if self.sink.undo.is_open() && self.dataset.shard + 1 == self.dataset.shard_count {
            self.sink.undo.after_swap(a, b);
        }
    }

    /// Runs `flush`, which removes the keys of database `db` from the current shard.
    pub fn flush_database(
        &mut self,
        db: usize,
        flush: impl FnOnce(&mut WriteHandle<'_>) -> FlushedKeys,
    ) {
        self.save_database(db);
        let keys = flush(&mut self.write_handle_of(db));
        if self.sink.undo.is_open() {
            self.sink
                .undo
                .keep_flushed(self.dataset.shard, db as u8, keys);
        }
    }

    fn save_database(&mut self, db: usize) {
        if self.sink.undo.is_open() {
            let dataset = &self.dataset;
            assert!(
                dataset.is_complete(),
                "a script changes a database on all shards"
            );
            self.sink
                .undo
                .before_database_change(dataset.shard, db as u8, dataset.keyspace);
        }
    }

    /// Drops the unconfirmed pops of a key that a client deletes or replaces, so that no element returns to it. Call it
    /// also if the key is absent, since such a pop may have emptied it.
    #[inline]
    pub fn purge_pops(&mut self, db: usize, key: &[u8]) {
        let db = db as u8;
        if !self.dataset.keyspace_of(key).may_have_pops_of(db, key)
            || !self.supports(Feature::PurgedPops)
        {
            return;
        }
        match self.sink.undo.is_open() {
            true => self.sink.undo.defer_purge(db, key),
            false => self.on_shard_of(key, |owner| owner.dataset.keyspace.drop_pops_of(db, key)),
        }
    }

    /// Undoes the running script.
    pub(in crate::command) fn undo_script(&mut self) {
        let dataset = &mut self.dataset;
        let mut keyspaces = Vec::from_iter(&mut *dataset.others);
        match keyspaces.get_mut(dataset.shard) {
            Some(placeholder) => *placeholder = dataset.keyspace,
            None => keyspaces.push(dataset.keyspace),
        }
        self.sink.undo(&mut keyspaces);
    }

    /// [`Context::entry`] for a key on any shard, such as one that the command computes while it runs.
    pub fn entry_on_any_shard(&self, key: &[u8]) -> Option<EntryRef<'_>> {
        let keyspace = self.dataset.keyspace_of(key);
        keyspace.db(self.db).get(key, self.expiry_cutoff_ms)
    }

    /// Looks up a key in any database on any shard, even if expired, to inspect the state after a command.
    pub fn entry_even_if_expired(&self, db: u8, key: &[u8]) -> Option<EntryRef<'_>> {
        self.dataset.peek(db.into(), key, 0)
    }

    /// Runs `action` with the keyspace of the shard that owns `key`, so that it can modify or create the key.
    pub fn on_shard_of<R>(&mut self, key: &[u8], action: impl FnOnce(&mut Context<'_>) -> R) -> R {
        self.on_shard(self.dataset.shard_of(key), action)
    }

    /// Runs `action` with the keyspace of each shard. The command must be able to reach them all.
    pub(in crate::command) fn for_each_shard(&mut self, mut action: impl FnMut(&mut Context<'_>)) {
        for shard in 0..self.dataset.shard_count {
            self.on_shard(shard, &mut action);
        }
    }

    /// Runs `action` with the keyspace of `shard`, or with the current one.
    pub(in crate::command) fn on_shard<R>(
        &mut self,
        shard: impl Into<Option<usize>>,
        action: impl FnOnce(&mut Context<'_>) -> R,
    ) -> R {
        let original = self.dataset.shard;
        let Some(shard) = shard.into().filter(|shard| *shard != original) else {
            return action(self);
        };
        self.dataset.switch_shard(shard);
        let result = action(self);
        self.dataset.switch_shard(original);
        result
    }

    /// Runs `action` with the context of the nested command `spec`.
    #[inline]
    pub(in crate::command) fn nested<R>(
        &mut self,
        spec: &Spec,
        (db, seed): (u8, u64),
        action: impl FnOnce(&mut Context<'_>) -> R,
    ) -> R {
        let is_reply_replicated = self.may_caller_write || self.is_reply_stored;
        let visibility = match spec.writes() || is_reply_replicated {
            true => self.dataset.visibility,
            false => Visibility::Local,
        };
        action(&mut Context {
            dataset: Dataset {
                keyspace: self.dataset.keyspace,
                others: self.dataset.others,
                visibility,
                ..self.dataset
            },
            changed_catalog: self.changed_catalog,
            user: self.user.clone(),
            sink: self.sink,
            db: db.into(),
            rng: &mut Rng::new(seed),
            ..*self
        })
    }

    /// Runs `action` with these keys of other shards in the current keyspace, and without access to other keyspaces.
    pub(in crate::command) fn with_borrowed_keys<R>(
        &mut self,
        keys_by_shard: BTreeMap<usize, Vec<LoanKey>>,
        action: impl FnOnce(&mut Context<'_>) -> R,
    ) -> R {
        let dataset = &mut self.dataset;
        let mut loans = Vec::with_capacity(keys_by_shard.len());
        for (shard, keys) in keys_by_shard {
            let loan = dataset.others[shard].lend(keys, dataset.shard);
            loans.push((shard, dataset.keyspace.attach_loan(loan)));
        }
        let result = action(&mut Context {
            dataset: Dataset {
                keyspace: self.dataset.keyspace,
                others: &mut [],
                ..self.dataset
            },
            changed_catalog: self.changed_catalog,
            user: self.user.clone(),
            sink: self.sink,
            rng: self.rng,
            ..*self
        });
        let dataset = &mut self.dataset;
        for (shard, loan) in loans {
            let owner = &mut dataset.others[shard];
            dataset.keyspace.return_loan_to(owner, loan);
        }
        result
    }
}
