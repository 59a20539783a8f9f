//! Lists and encodes a replica's keys for other nodes, and merges their records.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use crate::base::slot::{shard_of, slot_of};
use crate::data::keyspace::{Change, EntryRef, Events, Hash64, OrderSlice, WriteHandle};
use crate::data::value::{ImageError, Text, Value};

use super::Stamp;
use super::metadata::{Counter, KeyMeta, Metadata, Tombstone};
use super::record::{self, Record, RecordKey};
use super::replica::{Replica, number_of};
use super::state::{State, Times};

/// A key's fingerprint covers this many leading bytes of its value, plus the length and the stamps.
const COMPARED_BYTES: usize = 64;

/// A request from the sync task to this node's replicas.
#[derive(Debug, Clone)]
pub enum SyncRequest {
    /// Lists a slice of the scan order, in the format of [`items`]. Includes only tombstones newer than the stamp.
    List(OrderSlice, Stamp),
    /// Fetches the records of keys, each given as a database (1 byte) and a scan position (8 bytes).
    Fetch(Bytes),
    /// Merges these records.
    Merge(Bytes),
}

/// Bytes of an [`Item`].
pub const ITEM_BYTES: usize = 29;

/// The summary of one key that anti-entropy compares.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Item {
    pub db: u8,
    pub position: u64,
    /// `COUNTER_STAMP` for a counter.
    pub written: Stamp,
    /// A hash of the key's state.
    pub fingerprint: u64,
    /// The approximate size of the key's record.
    pub bytes: u32,
}

/// Replaces a counter's write stamp, so that both nodes send theirs: each may have increments that the other lacks.
const COUNTER_STAMP: Stamp = Stamp::END;

impl Item {
    /// Whether to send this version of a key to a node that has the differing version `other`.
    pub fn should_send(&self, other: &Item) -> bool {
        self.written >= other.written || other.written == COUNTER_STAMP
    }

    fn put(self, out: &mut Vec<u8>) {
        out.push(self.db);
        out.extend_from_slice(&self.position.to_le_bytes());
        out.extend_from_slice(&self.written.0.to_le_bytes());
        out.extend_from_slice(&self.fingerprint.to_le_bytes());
        out.extend_from_slice(&self.bytes.to_le_bytes());
    }
}

/// Decodes a list of items, ignoring a truncated one at the end.
pub fn items(list: &[u8]) -> impl Iterator<Item = Item> {
    let (items, _) = list.as_chunks::<ITEM_BYTES>();
    items.iter().map(|item| {
        let number = |at: usize| {
            let bytes = item[at..].first_chunk().copied();
            u64::from_le_bytes(bytes.unwrap_or_default())
        };
        let bytes = item.last_chunk().copied().unwrap_or_default();
        Item {
            db: item[0],
            position: number(1),
            written: Stamp(number(9)),
            fingerprint: number(17),
            bytes: u32::from_le_bytes(bytes),
        }
    })
}

/// Hashes a key's state for comparison between nodes.
fn fingerprint(times: Times, counter: Option<&Counter>, text: &[u8]) -> u64 {
    let mut bytes = Vec::with_capacity(128);
    let length = text.len() as u64;
    for number in [
        times.written.0,
        times.expiry_changed.0,
        times.expires_at_ms,
        length,
    ] {
        bytes.extend_from_slice(&number.to_le_bytes());
    }
    for part in counter.iter().flat_map(|counter| &counter.parts) {
        bytes.extend_from_slice(&part.id.to_le_bytes());
        bytes.extend_from_slice(&part.changes.to_le_bytes());
    }
    bytes.extend_from_slice(&text[..text.len().min(COMPARED_BYTES)]);
    xxh3_64(&bytes)
}

impl Replica {
    /// Appends an item for each key in `slice`, and for each tombstone newer than `since`. O(keys of the slice).
    pub fn list(&mut self, slice: OrderSlice, since: Stamp, now_ms: u64, out: &mut Vec<u8>) {
        let (metadata_by_db, hasher, databases) =
            (&self.metadata_by_db, &self.hasher, self.databases);
        self.keyspace.for_each_in(slice, |db, entry| {
            let (metadata, hash) = (&metadata_by_db[usize::from(db)], hasher.hash(entry.key()));
            let times = metadata.times_of(hash, entry);
            let is_expired = entry.is_expired(now_ms);
            if databases >> db & 1 == 0
                || metadata.latest_start(hash, entry) <= metadata.floor
                || is_expired && times.newest <= since
            {
                return;
            }
            let counter = metadata
                .key_meta(hash)
                .and_then(|one| one.counter.as_deref());
            let text = entry.string().map(|text| text.as_bytes());
            let state_hash = match is_expired {
                // An expired key must match its tombstone on another node.
                true => fingerprint(times, None, b""),
                false => fingerprint(times, counter, &text.unwrap_or_default()),
            };
            let item = Item {
                db,
                position: hash.sort_key(),
                written: counter.map_or(times.written, |_| COUNTER_STAMP),
                fingerprint: state_hash,
                bytes: entry.bytes() as u32,
            };
            item.put(out);
        });
        let (first, last) = slice.bounds();
        for (db, metadata) in (0..).zip(metadata_by_db) {
            let tombstone = metadata.tombstones.range(first..=last);
            for (position, tombstone) in
                tombstone.filter(|(_, tombstone)| tombstone.newest() > since.max(metadata.floor))
            {
                let item = Item {
                    db,
                    position: *position,
                    written: tombstone.written,
                    fingerprint: fingerprint(tombstone.times(), None, b""),
                    bytes: 64,
                };
                item.put(out);
            }
        }
    }

    /// Appends the records of the requested keys.
    pub fn fetch(&self, positions: &[u8], out: &mut Vec<u8>) {
        let (positions, _) = positions.as_chunks::<9>();
        for [db, position @ ..] in positions {
            if *db < 16 {
                self.encode_key(
                    *db,
                    Hash64::from_sort_key(u64::from_le_bytes(*position)),
                    out,
                );
            }
        }
    }

    /// Appends the record of a key or its tombstone, if either exists.
    fn encode_key(&self, db: u8, hash: Hash64, out: &mut Vec<u8>) {
        let metadata = &self.metadata_by_db[usize::from(db)];
        let table = self.keyspace.db(db.into()).table();
        if let Some(entry) = table.find(hash, |_| true) {
            return put_entry(metadata, db, hash, entry, out);
        }
        if let Some(tombstone) = metadata.tombstone(hash) {
            let name = RecordKey::Position(hash.sort_key());
            record::put(
                out,
                (tombstone.slot, db),
                name,
                tombstone.times(),
                (None, &[]),
            );
        }
    }

    /// Appends about `bytes_max` bytes of records for changed keys. Returns whether more remain.
    pub fn encode_changes(&mut self, bytes_max: usize, out: &mut Vec<u8>) -> bool {
        if self.unsent.is_empty() {
            for (db, metadata) in (0..).zip(&mut self.metadata_by_db) {
                let changed = std::mem::take(&mut metadata.changed);
                self.unsent
                    .extend(changed.into_iter().map(|hash| (db, hash)));
            }
        }
        while out.len() < bytes_max
            && let Some((db, hash)) = self.unsent.pop()
        {
            self.encode_key(db, hash, out);
        }
        !self.unsent.is_empty()
    }

    /// Appends a record for each database that has a floor.
    pub fn encode_floors(&self, out: &mut Vec<u8>) {
        for (db, metadata) in (0..).zip(&self.metadata_by_db) {
            if metadata.floor > Stamp::default() {
                let times = Times {
                    written: metadata.floor,
                    ..Times::default()
                };
                record::put(out, (0, db), RecordKey::Floor, times, (None, &[]));
            }
        }
    }

    /// Merges another node's records. Returns the local changes that match `events`.
    ///
    /// # Errors
    /// The records are malformed. Nothing is changed.
    pub fn merge_records(
        &mut self,
        records: &[u8],
        now_ms: u64,
        events: Events,
    ) -> Result<Vec<Change>, ImageError> {
        let ((shard, shards), databases) = (self.shard, self.databases);
        let is_local = |slot, db| {
            let is_here = shards == 1 || shard_of(slot, shards) == shard;
            is_here && databases >> db & 1 != 0
        };
        let records = record::read(records, is_local)?;
        self.sink.set_filter(events);
        for record in records {
            let hash = match record.name {
                RecordKey::Key(key) => self.hasher.hash(key),
                RecordKey::Position(position) => Hash64::from_sort_key(position),
                RecordKey::Floor if databases >> record.db & 1 != 0 => {
                    self.raise_floor(record.db, record.state.times.written);
                    continue;
                }
                RecordKey::Floor => continue,
            };
            self.merge_record(record, hash, now_ms);
        }
        Ok(self.sink.take())
    }

    fn merge_record(&mut self, record: Record<'_>, hash: Hash64, now_ms: u64) {
        let (db, theirs) = (record.db, record.state);
        let metadata = &mut self.metadata_by_db[usize::from(db)];
        let table = self.keyspace.db(db.into()).table();
        let (entry, tombstone) = (table.find(hash, |_| true), metadata.tombstone(hash));
        if entry.is_none() && tombstone.is_none() {
            let is_below = theirs.times.written <= metadata.floor
                && theirs.starts().all(|started| started <= metadata.floor);
            // Floors propagate in their own records, and a purged tombstone is not recreated.
            if is_below || !theirs.has_data() && theirs.times.newest <= self.purged_up_to {
                return;
            }
        }
        let key = match (record.name, entry) {
            (RecordKey::Key(key), _) => key.to_vec(),
            (_, entry) => entry.map_or_else(Vec::new, |entry| entry.key().to_vec()),
        };
        let before = match (entry, tombstone) {
            (Some(entry), _) => metadata.state_of(hash, entry),
            (None, tombstone) => State {
                times: tombstone.map(Tombstone::times).unwrap_or_default(),
                ..State::default()
            },
        };
        let mut merged = before.clone();
        if metadata.floor > Stamp::default() {
            merged.merge(&State::deleted_before(metadata.floor.next()));
        }
        match tombstone {
            // The tombstone records the last delete.
            Some(_) => merged.merge(&theirs),
            None => merged.merge_after_purge(&theirs, self.purged_up_to),
        }
        // If the merged state has more than the sender's, send it back.
        let sender_is_stale =
            merged.times.written > theirs.times.written || merged.parts != theirs.parts;
        if sender_is_stale && self.has_peers {
            metadata.changed.insert(hash);
        }
        if merged != before {
            self.store((db, record.slot), hash, &key, merged, now_ms);
        }
    }

    /// Writes a merged state to the keyspace and the metadata.
    pub(super) fn store(
        &mut self,
        (db, slot): (u8, u16),
        hash: Hash64,
        key: &[u8],
        state: State,
        now_ms: u64,
    ) {
        let times = state.times;
        let database = self.keyspace.db_mut(db.into());
        let is_here = database.table().find(hash, |_| true).is_some();
        let version = times.newest.0;
        let mut handle = WriteHandle::new(database, &mut self.sink, db.into(), now_ms, version);
        let metadata = &mut self.metadata_by_db[usize::from(db)];
        metadata.newest = metadata.newest.max(times.newest);
        let text = state.text().filter(|_| state.is_live(now_ms));
        let Some(text) = text else {
            if is_here {
                handle.remove(key);
            }
            metadata.key_meta.remove(&hash);
            return self.add_tombstone(db, hash, slot, times);
        };
        let value = Value::String(Text::value(&text));
        handle.set(key, value, times.expires_at_ms);
        metadata.tombstones.remove(&hash.sort_key());
        let before = metadata.key_meta.remove(&hash);
        let local_id = before.and_then(|meta| Some(meta.counter?.local_id));
        let is_counter = !state.parts.is_empty();
        let base = state.value.as_deref().map(number_of);
        let counter = match base {
            // A concurrent `SET` wrote a non-integer, so the key is not a counter.
            Some(None) => None,
            base => is_counter.then(|| {
                Box::new(Counter {
                    base: base.flatten(),
                    local_id: local_id
                        .filter(|local_id| has_part(&state, *local_id))
                        .unwrap_or(0),
                    parts: state.parts,
                })
            }),
        };
        let is_plain = times.written == times.newest && times.expiry_changed == times.newest;
        if counter.is_some() || !is_plain {
            let meta = KeyMeta {
                written: times.written,
                touched: times.expiry_changed,
                counter,
            };
            metadata.key_meta.insert(hash, meta);
        }
    }
}

fn has_part(state: &State, id: u64) -> bool {
    let parts = &state.parts;
    parts.binary_search_by_key(&id, |part| part.id).is_ok()
}

/// Appends the record of an existing key.
fn put_entry(metadata: &Metadata, db: u8, hash: Hash64, entry: EntryRef<'_>, out: &mut Vec<u8>) {
    let key = entry.key();
    let (position, times) = ((slot_of(key), db), metadata.times_of(hash, entry));
    let counter = metadata
        .key_meta(hash)
        .and_then(|one| one.counter.as_deref());
    let text = entry
        .string()
        .map(|text| text.as_bytes())
        .unwrap_or_default();
    match counter {
        Some(counter) => {
            let base = counter.base.map(|base| base.to_string());
            let value = base.as_ref().map(|base| base.as_bytes());
            record::put(
                out,
                position,
                RecordKey::Key(key),
                times,
                (value, &counter.parts),
            );
        }
        None => record::put(
            out,
            position,
            RecordKey::Key(key),
            times,
            (Some(&text), &[]),
        ),
    }
}
