//! One core's replica of the eventually consistent databases. It runs commands, and updates the CRDT metadata from the
//! key events that they cause.
//!
//! Writes are ordered by timestamp ([`Stamp`]). A database's *floor* is the timestamp up to which all its data was
//! flushed or evicted.

use std::sync::Arc;

use crate::base::limits::DATABASES;
use crate::base::metrics::Timing;
use crate::base::slot::slot_of;
use crate::catalog::Catalog;
use crate::command::{
    ChangeOrigin, Context, Dataset, Fanout, Flags, Listener, LongScript, PermissionDenial, Renames,
    Rng, ScriptMode, Spec, Visibility, counter_increment, deletes_unconditionally, run,
};
use crate::data::acl::User;
use crate::data::keyspace::{
    Change, ChangeSink, Event, EventSet, Hash64, Keyspace, Table, WriteHandle,
};
use crate::net::resp::{Args, Error, Reply, parse_int};

use super::Stamp;
use super::collection::Collector;
use super::deleted_keys::DeletedKeys;
use super::metadata::{Counter, DatabaseMetadata, KeyMeta};
use super::model::{CounterContribution, CrdtState, KeyStamps, Rank, Run};
use super::tombstones::{ExpiredData, Tombstones};

/// The key events that require an update of the CRDT metadata.
pub(super) const METADATA_EVENTS: EventSet = EventSet::from_events(&[
    Event::Created,
    Event::Written,
    Event::ExpirySet,
    Event::ExpiryRemoved,
    Event::Removed,
    Event::Expired,
    Event::Flushed,
]);

/// The keys of the eventual databases that fall in one shard's slots, with their CRDT metadata.
pub struct Replica {
    pub(super) keyspace: Keyspace,
    pub(super) metadata_by_db: Vec<DatabaseMetadata>,
    pub(super) sink: ChangeSink,
    pub(super) rng: Rng,
    /// This shard's index, and the shard count.
    pub(super) shard_index_and_count: (usize, usize),
    /// An empty table with the keyspace's seed, used only to hash keys.
    pub(super) hasher: Table,
    /// The timestamp up to which this node has purged tombstones.
    pub(super) purge_watermark: Stamp,
    /// The highest timestamp up to which any node has purged tombstones. New writes get a later timestamp.
    pub(super) cluster_purge_watermark: Stamp,
    /// Whether there are other nodes to push changes to.
    pub(super) has_peers: bool,
    /// Whether every member reads the runs of a counter contribution, shared tombstones and the filter of deleted keys.
    pub(super) peers_read_history: bool,
    pub(super) collector: Collector,
    /// A floor has risen since the floors were last pushed.
    pub(super) has_new_floor: bool,
    /// Keys taken from `DatabaseMetadata::dirty_keys` and not yet pushed.
    pub(super) unsent_keys: Vec<(u8, Hash64)>,
    /// Which databases are eventual: bit n for database n.
    pub(super) database_mask: u16,
    pub(super) rank: Rank,
    /// Receives the catalog changes of a command, such as a newly cached script. They are discarded.
    changed_catalog: Option<Arc<Catalog>>,
    /// The key events that the running command has caused.
    recorded_events: Vec<KeyEvent>,
    /// One item for each key that the running command may write, sorted by scan position.
    key_updates: Vec<KeyUpdate>,
}

/// A command for the replica.
pub struct Request<'r> {
    pub spec: &'static Spec,
    pub db: u8,
    pub args: Args<'r>,
    /// The current time in Unix ms, as the median of the nodes' clocks.
    pub now_ms: u64,
    pub resp3: bool,
    /// The user whose ACL rules restrict the commands that a script calls; `None` means unrestricted.
    pub user: Option<Arc<User>>,
    pub is_memory_full: bool,
}

/// A replica's size, for `INFO`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ReplicaStats {
    pub keys: usize,
    pub tombstones: usize,
    /// Approximate memory use, including metadata.
    pub bytes: usize,
}

impl ReplicaStats {
    /// Adds another core's statistics.
    pub fn add(&mut self, other: ReplicaStats) {
        self.keys += other.keys;
        self.tombstones += other.tombstones;
        self.bytes += other.bytes;
    }

    /// The `INFO` fields.
    pub fn info_fields(&self) -> [(String, String); 3] {
        let field = |name: &str, value: usize| (format!("eventual_{name}"), value.to_string());
        [
            field("keys", self.keys),
            field("deletes_remembered", self.tombstones),
            field("bytes", self.bytes),
        ]
    }
}

/// An event that the running command caused on a key.
struct KeyEvent {
    hash: Hash64,
    /// The key's slot if it was deleted or expired, otherwise 0.
    slot: u16,
    event: Event,
    /// The increment, for `INCR` and its variants.
    increment: Option<i64>,
}

/// The pending metadata update of one key. It starts as the key's state before the running command, and each of the
/// command's events is applied to it.
struct KeyUpdate {
    hash: Hash64,
    slot: u16,
    stamps: KeyStamps,
    /// For a missing or expired key: all state older than this timestamp is deleted.
    deletion_cutoff: Stamp,
    /// What the tombstone keeps if the command finds the key expired.
    expired_data: Option<Box<ExpiredData>>,
    exists: bool,
    is_changed: bool,
    creates_counter: bool,
    increment_count: u64,
    increment_sum: i64,
}

impl KeyUpdate {
    /// Applies one event of the running command, whose timestamp is `stamp`.
    fn apply(&mut self, event: &KeyEvent, stamp: Stamp) {
        let is_new = self.stamps.write_stamp == stamp;
        match (event.event, event.increment) {
            (Event::Created, Some(delta)) if !is_new => {
                let start = self.deletion_cutoff;
                (self.stamps.write_stamp, self.stamps.expiry_stamp) = (start, start);
                (
                    self.creates_counter,
                    self.increment_count,
                    self.increment_sum,
                ) = (true, 1, delta);
                self.exists = true;
            }
            (Event::Written, Some(delta)) if !is_new => {
                self.increment_count += 1;
                self.increment_sum = self.increment_sum.wrapping_add(delta);
            }
            (Event::Created | Event::Written, _) => {
                (self.stamps.write_stamp, self.stamps.expiry_stamp) = (stamp, stamp);
                (
                    self.creates_counter,
                    self.increment_count,
                    self.increment_sum,
                ) = (false, 0, 0);
                self.exists = true;
            }
            (Event::ExpirySet | Event::ExpiryRemoved, _) => self.stamps.expiry_stamp = stamp,
            (Event::Removed, _) => {
                (self.stamps.write_stamp, self.stamps.expiry_stamp) = (stamp, stamp);
                (self.stamps.expires_at_ms, self.expired_data) = (0, None);
                (self.exists, self.slot, self.increment_count) = (false, event.slot, 0);
            }
            (Event::Expired, _) => {
                (self.exists, self.slot, self.increment_count) = (false, event.slot, 0);
            }
            _ => return,
        }
        self.is_changed = true;
    }
}

/// Wraps a listener and records a command's events for the CRDT metadata.
struct EventRecorder<'e, L> {
    listener: &'e mut L,
    recorded_events: &'e mut Vec<KeyEvent>,
    hasher: &'e Table,
    /// Whether deleting a missing key leaves a tombstone.
    records_missing_keys: bool,
}

impl<L> EventRecorder<'_, L> {
    /// Records a command's keys as deleted, if that is what it does. A key that is missing here needs a tombstone too:
    /// its write may be on the way, or another node may have renewed it.
    #[inline]
    fn record_deletes(&mut self, spec: &Spec, args: Args<'_>) {
        if !self.records_missing_keys || !deletes_unconditionally(spec, args) {
            return;
        }
        spec.for_each_key(args, |index| {
            let key = args.get(index);
            self.recorded_events.push(KeyEvent {
                hash: self.hasher.hash(key),
                slot: slot_of(key),
                event: Event::Removed,
                increment: None,
            });
        });
    }
}

impl<L: Listener> Listener for EventRecorder<'_, L> {
    #[inline]
    fn wanted_events(&self) -> EventSet {
        // Disable propagation to Redis replicas. They are fed from the Raft log, so commands buffered for them here
        // would never be drained.
        METADATA_EVENTS
            .union(self.listener.wanted_events())
            .without_propagation()
    }

    fn publish(&mut self, spec: &'static Spec, args: Args<'_>, fanout: Fanout) {
        self.listener.publish(spec, args, fanout);
    }

    fn on_script_call(&mut self, db: u8, spec: &Spec, args: Args<'_>) {
        self.record_deletes(spec, args);
        self.listener.on_script_call(db, spec, args);
    }

    fn on_long_script(&mut self, script: LongScript) -> Option<Error> {
        self.listener.on_long_script(script)
    }

    fn on_long_script_end(&mut self, exhausted: Option<u64>) {
        self.listener.on_long_script_end(exhausted);
    }

    fn on_changes(
        &mut self,
        origin: ChangeOrigin,
        spec: &Spec,
        args: Args<'_>,
        changes: Vec<Change>,
    ) {
        let increment = counter_increment(spec, args);
        for change in changes
            .iter()
            .filter(|change| METADATA_EVENTS.contains(change.event))
        {
            let key = change.key.bytes().unwrap_or_default();
            let is_deleted = matches!(change.event, Event::Removed | Event::Expired);
            self.recorded_events.push(KeyEvent {
                hash: self.hasher.hash(key),
                slot: if is_deleted { slot_of(key) } else { 0 },
                event: change.event,
                increment,
            });
        }
        self.listener.on_changes(origin, spec, args, changes);
    }

    fn start_nested(&mut self, spec: &Spec, args: Args<'_>) -> Timing {
        self.listener.start_nested(spec, args)
    }

    fn finish_nested(&mut self, spec: &Spec, args: Args<'_>, timing: Timing, reply: &Reply<'_>) {
        self.listener.finish_nested(spec, args, timing, reply);
    }

    fn on_acl_denial(
        &mut self,
        user: &User,
        denied: PermissionDenial,
        spec: &'static Spec,
        args: Args<'_>,
    ) {
        self.listener.on_acl_denial(user, denied, spec, args);
    }
}

impl Replica {
    /// Creates an empty replica. `shard_index_and_count` is the shard's index and the shard count. `seed` is the hash
    /// seed, which determines the scan order and is the same on all nodes.
    pub fn new(
        shard_index_and_count: (usize, usize),
        seed: u64,
        deleted_keys: Arc<DeletedKeys>,
    ) -> Replica {
        Replica {
            keyspace: Keyspace::new(seed),
            metadata_by_db: (0..DATABASES)
                .map(|_| DatabaseMetadata::default())
                .collect(),
            sink: ChangeSink::default(),
            rng: Rng::new(rand::random()),
            shard_index_and_count,
            hasher: Table::new(seed),
            purge_watermark: Stamp::default(),
            cluster_purge_watermark: Stamp::default(),
            has_peers: false,
            peers_read_history: false,
            collector: Collector::new(deleted_keys),
            has_new_floor: false,
            unsent_keys: Vec::new(),
            database_mask: 0,
            rank: Rank::default(),
            changed_catalog: None,
            recorded_events: Vec::new(),
            key_updates: Vec::new(),
        }
    }

    pub fn keyspace(&self) -> &Keyspace {
        &self.keyspace
    }

    /// The key count, tombstone count and memory use. O(databases).
    pub fn stats(&self) -> ReplicaStats {
        let mut stats = ReplicaStats {
            bytes: self.filter_bytes(),
            ..ReplicaStats::default()
        };
        for (database, metadata) in self.keyspace.databases().zip(&self.metadata_by_db) {
            stats.add(ReplicaStats {
                keys: database.len(),
                tombstones: metadata.tombstones.count(),
                bytes: database.memory_bytes()
                    + metadata.tombstones.bytes()
                    + metadata.key_meta.len() * 2 * size_of::<(Hash64, KeyMeta)>()
                    + metadata.exposed_keys.len() * 2 * size_of::<(Hash64, Stamp)>(),
            });
        }
        stats
    }

    /// Sets which databases are eventual (bit n for database n), and empties those whose bit changes.
    pub fn set_databases(&mut self, databases: u16) {
        let changed = self.database_mask ^ databases;
        for db in (0..DATABASES).filter(|db| changed >> db & 1 != 0) {
            self.metadata_by_db[db] = DatabaseMetadata::default();
            WriteHandle::new(self.keyspace.db_mut(db), &mut self.sink, db, 0, 0).clear();
        }
        self.sink.take();
        self.database_mask = databases;
    }

    /// Applies the status of the synchronization between nodes. This node has purged tombstones up to the timestamp
    /// `purge_watermark`; `cluster_purge_watermark` is the highest such timestamp of any node.
    pub fn set_sync_status(
        &mut self,
        has_peers: bool,
        purge_watermark: Stamp,
        cluster_purge_watermark: Stamp,
    ) {
        if self.has_peers && !has_peers {
            for metadata in &mut self.metadata_by_db {
                metadata.dirty_keys.clear();
                metadata.tombstones = Tombstones::default();
            }
            self.collector.deleted_keys.clear();
        }
        if has_peers && !self.has_peers {
            // A node without peers keeps no tombstones, so all its earlier deletes count as purged.
            let newest = self
                .metadata_by_db
                .iter()
                .map(|metadata| metadata.newest_stamp);
            self.purge_watermark = newest.fold(self.purge_watermark, Stamp::max);
        }
        self.has_peers = has_peers;
        self.purge_watermark = self.purge_watermark.max(purge_watermark);
        self.cluster_purge_watermark = self
            .cluster_purge_watermark
            .max(cluster_purge_watermark)
            .max(self.purge_watermark);
    }

    /// Runs a command on this shard's keys, with the timestamp that [`Replica::prepare`] has just returned for it.
    /// Passes the reply to `on_reply` and the changes to `listener`.
    #[inline]
    pub fn run<L: Listener>(
        &mut self,
        request: Request<'_>,
        stamp: Stamp,
        catalog: &Catalog,
        listener: &mut L,
        on_reply: impl FnOnce(&mut L, &Reply<'_>),
    ) {
        let (db, args) = (request.db, request.args);
        let mut context = Context {
            dataset: Dataset::new(
                &mut self.keyspace,
                &mut [],
                self.shard_index_and_count,
                Visibility::Local,
            ),
            catalog,
            changed_catalog: &mut self.changed_catalog,
            user: request.user,
            sink: &mut self.sink,
            db: db.into(),
            now_ms: request.now_ms,
            expiry_cutoff_ms: request.now_ms,
            version: stamp.0,
            rng: &mut self.rng,
            resp3: request.resp3,
            is_memory_full: request.is_memory_full,
            is_legacy: false,
            is_origin: true,
            is_no_touch: false,
            is_map_write: false,
            script_mode: ScriptMode {
                is_unlogged: true,
                ..ScriptMode::default()
            },
            in_script: false,
            may_caller_write: false,
            renames: Renames::local(),
            is_reply_stored: false,
            reply_bytes_max: None,
            subscriber_counts: None,
        };
        let mut recorder = EventRecorder {
            listener,
            recorded_events: &mut self.recorded_events,
            hasher: &self.hasher,
            records_missing_keys: self.has_peers,
        };
        recorder.record_deletes(request.spec, args);
        run(
            request.spec,
            &mut context,
            args,
            &mut recorder,
            |recorder, reply| {
                on_reply(recorder.listener, reply);
            },
        );
        // Discard changes to the catalog (replicated state other than keys): the script cache may change only through
        // the Raft log.
        self.changed_catalog = None;
        if !self.recorded_events.is_empty() {
            self.finish_write(db, stamp);
        }
    }

    /// Like [`Replica::run`], for a `FLUSHDB` that deletes all data up to the timestamp `floor`.
    pub fn run_flush<L: Listener>(
        &mut self,
        request: Request<'_>,
        floor: Stamp,
        catalog: &Catalog,
        listener: &mut L,
        on_reply: impl FnOnce(&mut L, &Reply<'_>),
    ) {
        let db = request.db;
        // Keys above the floor were written by a node whose clock ran ahead. Each needs a tombstone.
        let mut ahead = Vec::new();
        if self.has_peers && self.metadata_by_db[usize::from(db)].newest_stamp > floor {
            let entries = self.keyspace.db(db.into()).table().iter();
            for entry in entries.filter(|entry| entry.version() > floor.0) {
                let deleted = CrdtState::from_deletion_stamp(Stamp(entry.version()).next());
                let key = entry.key();
                ahead.push((self.hasher.hash(key), slot_of(key), deleted.stamps));
            }
        }
        self.run(request, floor, catalog, listener, on_reply);
        if self.metadata_by_db[usize::from(db)].floor < floor {
            // The database was empty, so no flush event raised the floor.
            self.on_flush(db, floor);
        }
        for (hash, slot, stamps) in ahead {
            self.add_tombstone((db, slot), hash, (stamps, stamps.write_stamp), None);
            self.metadata_by_db[usize::from(db)].dirty_keys.insert(hash);
        }
    }

    /// Saves the current state of the keys that a command may write. Returns the command's timestamp, which is newer
    /// than any timestamp of those keys, or zero for a read. A part of a multi-shard command has the `agreed` one,
    /// unless a wrong clock has put a key ahead of that.
    #[inline]
    pub fn prepare(&mut self, request: &Request<'_>, agreed: Option<Stamp>) -> Stamp {
        match request.spec.flags.has(Flags::READONLY) {
            true => Stamp::default(),
            false => self.prepare_write(request, agreed),
        }
    }

    #[inline]
    fn prepare_write(&mut self, request: &Request<'_>, agreed: Option<Stamp>) -> Stamp {
        let Request {
            spec,
            db,
            args,
            now_ms,
            ..
        } = *request;
        if self.metadata_by_db[usize::from(db)].sweep_cursor.is_some() {
            self.sweep_command_keys(spec, db, args, now_ms);
        }
        let (metadata, table) = (
            &self.metadata_by_db[usize::from(db)],
            self.keyspace.db(db.into()).table(),
        );
        // All earlier data of a missing key is gone up to here.
        let forgotten = self.purge_watermark.max(metadata.floor);
        let cluster_forgotten = self.cluster_purge_watermark.max(forgotten);
        let mut stamp = Stamp::from_unix_ms(now_ms).max(cluster_forgotten.next());
        if !spec.has_keys() {
            // The timestamp of a flush must be at least as new as the keys that it removes.
            return stamp.max(metadata.newest_stamp);
        }
        let mut newest = cluster_forgotten;
        let mut updates = std::mem::take(&mut self.key_updates);
        updates.clear();
        spec.for_each_key(args, |arg_index| {
            let key = args.get(arg_index);
            let hash = table.hash(key);
            let entry = table.get(hash, key);
            let stamps = match entry {
                Some(entry) => metadata.stamps_of(hash, entry),
                None => metadata
                    .tombstone(hash)
                    .map(|tombstone| tombstone.stamps)
                    .unwrap_or_default(),
            };
            let is_absent = entry.is_none_or(|entry| entry.is_expired(now_ms));
            let deletion_cutoff = match is_absent {
                true => stamps.deletion_stamp(now_ms).max(forgotten).next(),
                false => Stamp::default(),
            };
            (newest, stamp) = (newest.max(stamps.newest_stamp), stamp.max(deletion_cutoff));
            updates.push(KeyUpdate {
                hash,
                slot: 0,
                stamps,
                deletion_cutoff,
                expired_data: entry
                    .filter(|_| is_absent)
                    .and_then(|entry| self.data_to_keep(db.into(), hash, entry)),
                exists: entry.is_some(),
                is_changed: false,
                creates_counter: false,
                increment_count: 0,
                increment_sum: 0,
            });
        });
        stamp = stamp.max(newest).next();
        if updates.len() > 1 {
            stamp = stamp.rounded_up_for(self.rank);
            updates.sort_unstable_by_key(|update| update.hash.sort_key());
            updates.dedup_by_key(|update| update.hash);
        }
        self.key_updates = updates;
        // Such a command sets or deletes its keys, so it needs no room for a `deletion_cutoff`.
        agreed.filter(|agreed| *agreed > newest).unwrap_or(stamp)
    }

    /// Updates the metadata from the events recorded for the command that just ran, whose timestamp is `stamp`.
    fn finish_write(&mut self, db: u8, stamp: Stamp) {
        let (mut events, mut updates) = (
            std::mem::take(&mut self.recorded_events),
            std::mem::take(&mut self.key_updates),
        );
        for key_event in events.drain(..) {
            if key_event.event == Event::Flushed {
                self.on_flush(db, stamp);
                continue;
            }
            let position = key_event.hash.sort_key();
            if let Ok(index) = updates.binary_search_by_key(&position, |one| one.hash.sort_key()) {
                updates[index].apply(&key_event, stamp);
            }
        }
        for update in updates.drain(..).filter(|update| update.is_changed) {
            self.store_update(db, update, stamp);
        }
        (self.recorded_events, self.key_updates) = (events, updates);
    }

    fn store_update(&mut self, db: u8, update: KeyUpdate, stamp: Stamp) {
        self.remember_exposure(db.into(), update.hash, update.stamps.newest_stamp);
        let metadata = &mut self.metadata_by_db[usize::from(db)];
        metadata.newest_stamp = metadata.newest_stamp.max(stamp);
        if self.has_peers {
            metadata.dirty_keys.insert(update.hash);
        }
        if !update.exists {
            metadata.key_meta.remove(&update.hash);
            self.add_tombstone(
                (db, update.slot),
                update.hash,
                (update.stamps, update.stamps.newest_stamp),
                update.expired_data,
            );
            return;
        }
        metadata.tombstones.remove(update.hash.sort_key());
        if update.stamps.write_stamp == stamp {
            if !metadata.key_meta.is_empty() {
                metadata.key_meta.remove(&update.hash);
            }
            return;
        }
        let mut meta = match update.creates_counter {
            true => KeyMeta::default(),
            false => metadata.key_meta.remove(&update.hash).unwrap_or_default(),
        };
        (meta.write_stamp, meta.expiry_stamp) =
            (update.stamps.write_stamp, update.stamps.expiry_stamp);
        if update.increment_count > 0 {
            let table = self.keyspace.db(db.into()).table();
            let entry = table.find(update.hash, |_| true);
            let sum = entry.and_then(|entry| entry.string()?.as_int());
            let counter = meta.counter.get_or_insert_with(|| {
                let base_value = sum.unwrap_or(0).wrapping_sub(update.increment_sum);
                Box::new(Counter {
                    base_value: (!update.creates_counter).then_some(base_value),
                    ..Counter::default()
                })
            });
            let outage_start = self
                .has_peers
                .then_some(self.collector.progress.outage_start);
            counter.add_local_increments(&update, stamp, outage_start, &mut self.rng);
        }
        metadata.key_meta.insert(update.hash, meta);
    }

    /// Resets a database's metadata after a flush. The tombstones stay until they are collected.
    fn on_flush(&mut self, db: u8, floor: Stamp) {
        let metadata = &mut self.metadata_by_db[usize::from(db)];
        let floor = floor.max(metadata.floor);
        *metadata = DatabaseMetadata {
            floor,
            newest_stamp: floor,
            tombstones: std::mem::take(&mut metadata.tombstones),
            ..DatabaseMetadata::default()
        };
        self.has_new_floor = true;
    }
}

impl Counter {
    /// Adds a local command's increments to this replica's contribution. `outage_start` is `None` if there are no peers,
    /// so that no write can fall between them.
    fn add_local_increments(
        &mut self,
        update: &KeyUpdate,
        stamp: Stamp,
        outage_start: Option<Stamp>,
        rng: &mut Rng,
    ) {
        let (all, sum) = (&mut self.contributions, update.increment_sum);
        if let Ok(index) = all.binary_search_by_key(&self.own_id, |one| one.id) {
            let own = &mut all[index];
            own.increment_count += update.increment_count;
            own.increment_sum = own.increment_sum.wrapping_add(sum);
            if let Some(outage_start) = outage_start {
                own.record(Run { end: stamp, sum }, outage_start);
            }
            return;
        }
        self.own_id = rng.next_u64().max(1);
        let contribution = CounterContribution {
            id: self.own_id,
            start_stamp: stamp,
            increment_count: update.increment_count,
            increment_sum: sum,
            later_runs: Vec::new(),
        };
        // Most counters of a rate limiter get few increments.
        all.reserve_exact(1);
        all.insert(
            all.partition_point(|one| one.id < self.own_id),
            contribution,
        );
    }
}

/// Parses a counter's base value.
pub(super) fn parse_counter_base(value: &[u8]) -> Option<i64> {
    parse_int(value)
}
