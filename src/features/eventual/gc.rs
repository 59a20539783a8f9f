//! Key expiry and eviction in the eventually consistent databases. Each call does a bounded amount of work.
//!
//! A database's *floor* is a timestamp ([`Stamp`]) that a flush or an eviction raises: all data written at or before it
//! counts as deleted. A background *sweep* scans the database and removes that data.

use crate::base::limits::{
    DATABASES, EVENTUAL_EVICTION_SAMPLE_KEYS, EVENTUAL_EVICTION_STEP_KEYS_MAX,
    EVENTUAL_EVICTION_STEPS, EVENTUAL_SWEEP_STEP_KEYS,
};
use crate::base::slot::slot_of;
use crate::command::Spec;
use crate::data::keyspace::{Change, EntryRef, EventSet, WriteHandle};
use crate::net::resp::Args;

use super::Stamp;
use super::model::{CrdtState, KeyStamps, Knowledge, reconcile};
use super::replica::Replica;
use super::tombstones::TOMBSTONE_BYTES;

impl Replica {
    /// Removes expired keys, decrementing `budget` for each key checked. If `budget` reaches 0, more expired keys may
    /// remain. Returns the resulting key changes whose event type is in `events`.
    pub fn expire(&mut self, now_ms: u64, budget: &mut usize, events: EventSet) -> Vec<Change> {
        self.sink.set_filter(events);
        let databases = self.database_mask;
        for db in (0..DATABASES).filter(|db| databases >> db & 1 != 0) {
            for key in self.keyspace.db_mut(db).take_expired_keys(now_ms, budget) {
                let key = &*key.as_bytes();
                let hash = self.hasher.hash(key);
                let entry = self.keyspace.db(db).table().get(hash, key);
                let Some(entry) = entry.filter(|entry| entry.is_expired(now_ms)) else {
                    continue;
                };
                let stamps = self.metadata_by_db[db].stamps_of(hash, entry);
                let data = self.data_to_keep(db, hash, entry);
                WriteHandle::new(self.keyspace.db_mut(db), &mut self.sink, db, now_ms, 0)
                    .remove(key);
                self.metadata_by_db[db].key_meta.remove(&hash);
                self.add_tombstone(
                    (db as u8, slot_of(key)),
                    hash,
                    (stamps, stamps.newest_stamp),
                    data,
                );
            }
        }
        self.sink.take()
    }

    /// Whether an average key takes less memory than the tombstone and the messages that its eviction causes.
    pub fn has_small_keys(&self) -> bool {
        let databases = || self.keyspace.databases();
        let keys: usize = databases().map(|one| one.len()).sum();
        let bytes: usize = databases().map(|one| one.memory_bytes()).sum();
        bytes < keys * 3 * TOMBSTONE_BYTES
    }

    /// Evicts the oldest keys until about `bytes` are freed or the work limit for one call is reached. With
    /// `volatile_only`, it evicts only keys that have an expiry. The eviction propagates to the other nodes. Returns
    /// the key changes and the number of bytes freed, which is 0 if no key is evictable.
    pub fn evict(
        &mut self,
        bytes: u64,
        volatile_only: bool,
        now_ms: u64,
        events: EventSet,
    ) -> (Vec<Change>, u64) {
        self.sink.set_filter(events);
        if volatile_only {
            return self.evict_volatile(bytes, now_ms);
        }
        let mut freed = 0;
        for _ in 0..EVENTUAL_EVICTION_STEPS {
            let is_sweeping = self
                .metadata_by_db
                .iter()
                .any(|metadata| metadata.sweep_cursor.is_some());
            if freed >= bytes || !is_sweeping && !self.raise_floor_for_eviction() {
                break;
            }
            freed = freed.max(1) + self.sweep_batch(now_ms);
        }
        (self.sink.take(), freed)
    }

    /// Evicts roughly the oldest sixteenth of one database's keys by raising its floor, which needs no tombstones.
    /// Returns false if there are no keys.
    fn raise_floor_for_eviction(&mut self) -> bool {
        let Some(db) = self.pick_random_database(false) else {
            return false;
        };
        let (seed, metadata) = (self.rng.next_u64(), &self.metadata_by_db[db]);
        let database = self.keyspace.db(db);
        let sample = database.sample(EVENTUAL_EVICTION_SAMPLE_KEYS, false, seed);
        let starts = |entry: &EntryRef<'_>| {
            metadata.newest_start_stamp(self.hasher.hash(entry.key()), *entry)
        };
        let mut starts: Vec<Stamp> = sample.iter().map(starts).collect();
        starts.sort_unstable();
        if let Some(floor) = starts.get(starts.len() / 16).copied() {
            self.raise_floor(db as u8, floor);
        }
        true
    }

    /// Implements [`Replica::evict`] with `volatile_only`. Each evicted key gets a tombstone, because raising the floor
    /// would also delete keys without an expiry.
    fn evict_volatile(&mut self, bytes: u64, now_ms: u64) -> (Vec<Change>, u64) {
        let (mut freed, mut evicted) = (0, 0);
        for _ in 0..DATABASES {
            let Some(db) = self.pick_random_database(true) else {
                break;
            };
            while freed < bytes && evicted < EVENTUAL_EVICTION_STEP_KEYS_MAX {
                let (database, seed) = (self.keyspace.db_mut(db), self.rng.next_u64());
                let inspector = database.inspector();
                let mut sample = database.sample(EVENTUAL_EVICTION_SAMPLE_KEYS, true, seed);
                sample.sort_by_key(|entry| entry.version());
                sample.dedup_by_key(|entry| entry.key());
                let oldest = sample.iter().take(sample.len().div_ceil(8));
                let oldest = oldest.map(|entry| {
                    (
                        entry.key().to_vec(),
                        inspector.allocated_bytes(*entry) as u64,
                    )
                });
                let oldest: Vec<(Vec<u8>, u64)> = oldest.collect();
                if oldest.is_empty() {
                    break;
                }
                for (key, bytes) in oldest {
                    freed += bytes;
                    evicted += 1;
                    self.evict_key(db, &key, now_ms);
                }
            }
        }
        (self.sink.take(), freed)
    }

    /// Picks a random database, weighted by key count.
    fn pick_random_database(&mut self, volatile_only: bool) -> Option<usize> {
        let count = |replica: &Replica, db: usize| match volatile_only {
            true => replica.keyspace.db(db).volatile_keys(),
            false => replica.keyspace.db(db).len(),
        };
        let total: usize = (0..DATABASES).map(|db| count(self, db)).sum();
        if total == 0 {
            return None;
        }
        let mut position = self.rng.below(total);
        (0..DATABASES).find(|db| match position.checked_sub(count(self, *db)) {
            Some(rest) => {
                position = rest;
                false
            }
            None => true,
        })
    }

    /// Evicts a key as if it had just expired. That overrides only the changes that this node has seen.
    fn evict_key(&mut self, db: usize, key: &[u8], now_ms: u64) {
        let (hash, database) = (self.hasher.hash(key), self.keyspace.db_mut(db));
        let metadata = &mut self.metadata_by_db[db];
        let Some(entry) = database.table().get(hash, key) else {
            return;
        };
        let (stamps, version) = (metadata.stamps_of(hash, entry), entry.version());
        WriteHandle::new(database, &mut self.sink, db, now_ms, version).evict(key, version);
        metadata.key_meta.remove(&hash);
        if self.has_peers {
            metadata.dirty_keys.insert(hash);
            let expired = KeyStamps {
                expiry_stamp: stamps.newest_stamp.next(),
                expires_at_ms: now_ms,
                ..stamps
            };
            self.add_tombstone(
                (db as u8, slot_of(key)),
                hash,
                (expired, stamps.newest_stamp),
                None,
            );
        }
    }

    /// Raises a database's floor after a flush or eviction, and starts a sweep of the keys below it.
    pub(super) fn raise_floor(&mut self, db: u8, floor: Stamp) {
        let metadata = &mut self.metadata_by_db[usize::from(db)];
        if floor <= metadata.floor {
            return;
        }
        metadata.floor = floor;
        // Restarts a sweep that is in progress.
        metadata.sweep_cursor = Some(0);
        self.has_new_floor = true;
    }

    /// Removes the next batch of keys that are below their database's floor. Returns the key changes, and whether more
    /// such keys may remain.
    pub fn sweep(&mut self, now_ms: u64, events: EventSet) -> (Vec<Change>, bool) {
        if self
            .metadata_by_db
            .iter()
            .all(|metadata| metadata.sweep_cursor.is_none())
        {
            return (Vec::new(), false);
        }
        self.sink.set_filter(events);
        self.sweep_batch(now_ms);
        (self.sink.take(), true)
    }

    /// Sweeps one batch of keys. Returns the bytes freed.
    fn sweep_batch(&mut self, now_ms: u64) -> u64 {
        let Some(db) = self
            .metadata_by_db
            .iter()
            .position(|one| one.sweep_cursor.is_some())
        else {
            return 0;
        };
        let (metadata, database) = (&self.metadata_by_db[db], self.keyspace.db(db));
        let (bytes, mut below) = (database.memory_bytes(), Vec::new());
        let from = metadata.sweep_cursor.unwrap_or(0);
        let next = database
            .table()
            .scan(from, EVENTUAL_SWEEP_STEP_KEYS, |entry| {
                let hash = self.hasher.hash(entry.key());
                if metadata.stamps_of(hash, entry).write_stamp <= metadata.floor {
                    below.push(entry.key().to_vec());
                }
            });
        self.metadata_by_db[db].sweep_cursor = (next != 0).then_some(next);
        below.iter().for_each(|key| self.sweep_key(db, key, now_ms));
        bytes.saturating_sub(self.keyspace.db(db).memory_bytes()) as u64
    }

    /// Removes a key's value and its increments at or before its database's floor.
    fn sweep_key(&mut self, db: usize, key: &[u8], now_ms: u64) {
        let (metadata, hash) = (&mut self.metadata_by_db[db], self.hasher.hash(key));
        let database = self.keyspace.db_mut(db);
        let Some(entry) = database.table().get(hash, key) else {
            return;
        };
        let floor = metadata.floor;
        if metadata.stamps_of(hash, entry).write_stamp > floor {
            return;
        }
        let contributions = metadata.counter(hash).map(|one| &one.contributions);
        if (contributions.into_iter().flatten()).all(|one| one.end_stamp() <= floor) {
            WriteHandle::new(database, &mut self.sink, db, now_ms, metadata.floor.0).remove(key);
            metadata.key_meta.remove(&hash);
            metadata.exposed_keys.remove(&hash);
            return;
        }
        // The key is a counter that was incremented after the floor. Keep only those increments.
        let before = metadata.state_of(hash, entry);
        let knowledge = Knowledge {
            now_ms,
            floor,
            ..Knowledge::default()
        };
        let state = reconcile(&before, &CrdtState::default(), knowledge);
        if self.has_peers {
            metadata.dirty_keys.insert(hash);
        }
        self.store_state((db as u8, slot_of(key)), (hash, key), state, now_ms);
    }

    /// Sweeps a command's keys ahead of the background sweep, so that the command sees no flushed data.
    #[cold]
    pub(super) fn sweep_command_keys(&mut self, spec: &Spec, db: u8, args: Args<'_>, now_ms: u64) {
        self.sink.set_filter(EventSet::NONE);
        spec.for_each_key(args, |arg_index| {
            self.sweep_key(db.into(), args.get(arg_index), now_ms)
        });
        self.sink.take();
    }
}
