//! The replica's side of the synchronization of eventually consistent databases: it summarizes its keys for
//! anti-entropy, encodes them for other nodes, and merges the records that those nodes send.
//!
//! A *record* is the serialized CRDT state of one key. A key's *scan position* is a 64-bit hash that identifies the key
//! on all nodes. A database's *floor* is the timestamp up to which all its data was flushed or evicted.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use crate::base::slot::{shard_of, slot_of};
use crate::data::keyspace::{Change, EntryRef, EventSet, Hash64, ScanOrderRange, WriteHandle};
use crate::data::value::{DeserializeError, Text, Value};

use super::Stamp;
use super::metadata::{Counter, DatabaseMetadata, KeyMeta};
use super::model::{CrdtState, KeyStamps, Knowledge, reconcile};
use super::record::{self, Record, RecordKey};
use super::replica::{Replica, parse_counter_base};
use super::tombstones::{ExpiredData, Tombstone};

/// The number of leading value bytes that a key's fingerprint hashes, in addition to the value's length and the key's
/// timestamps.
const FINGERPRINT_PREFIX_BYTES: usize = 64;

/// A request from the task that synchronizes with other nodes to the replica on each of this node's cores.
#[derive(Debug, Clone)]
pub enum SyncRequest {
    /// Lists summaries of the keys in a range of scan positions, and of the tombstones in that range that are newer
    /// than the given timestamp. [`decode_summaries`] reads the response.
    ListSummaries(ScanOrderRange, Stamp),
    /// Fetches the records of keys, each given as a database (1 byte) and a scan position (8 bytes).
    FetchRecords(Bytes),
    /// Merges the given encoded records from another node into the replica. That node has all deletes up to the given
    /// timestamp.
    MergeRecords(Bytes, Stamp),
    /// Pushes changed keys at once. The response is empty unless more remain.
    PushChanges,
}

/// The encoded size of a [`KeySummary`].
pub const KEY_SUMMARY_BYTES: usize = 29;

/// The summary of one key that anti-entropy compares.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeySummary {
    pub db: u8,
    /// The key's scan position: [`Hash64::sort_key`].
    pub scan_position: u64,
    /// The timestamp of the key's last write, or `EXCHANGE_STAMP`.
    pub write_stamp: Stamp,
    /// A hash of the key's state.
    pub fingerprint: u64,
    /// The approximate size of the key's record.
    pub record_bytes: u32,
}

/// Stands in for the write timestamp in the summary of a counter, or of a key whose expiry has changed. It makes both
/// nodes send their version of the key, since each may have changes that the other lacks.
const EXCHANGE_STAMP: Stamp = Stamp::INFINITY;

fn summary_stamp(stamps: KeyStamps, is_counter: bool) -> Stamp {
    match is_counter || stamps.expiry_stamp > stamps.write_stamp {
        true => EXCHANGE_STAMP,
        false => stamps.write_stamp,
    }
}

impl KeySummary {
    /// Whether to send this version of a key to a node that has the differing version `other`.
    pub fn should_send(&self, other: &KeySummary) -> bool {
        self.write_stamp >= other.write_stamp || other.write_stamp == EXCHANGE_STAMP
    }

    fn encode(self, out: &mut Vec<u8>) {
        out.push(self.db);
        out.extend_from_slice(&self.scan_position.to_le_bytes());
        out.extend_from_slice(&self.write_stamp.0.to_le_bytes());
        out.extend_from_slice(&self.fingerprint.to_le_bytes());
        out.extend_from_slice(&self.record_bytes.to_le_bytes());
    }
}

/// Decodes a list of key summaries, ignoring a truncated one at the end.
pub fn decode_summaries(list: &[u8]) -> impl Iterator<Item = KeySummary> {
    let (items, _) = list.as_chunks::<KEY_SUMMARY_BYTES>();
    items.iter().map(|item| {
        let number = |offset: usize| {
            let bytes = item[offset..].first_chunk().copied();
            u64::from_le_bytes(bytes.unwrap_or_default())
        };
        let bytes = item.last_chunk().copied().unwrap_or_default();
        KeySummary {
            db: item[0],
            scan_position: number(1),
            write_stamp: Stamp(number(9)),
            fingerprint: number(17),
            record_bytes: u32::from_le_bytes(bytes),
        }
    })
}

/// Hashes a key's state for comparison between nodes.
fn fingerprint(stamps: KeyStamps, counter: Option<&Counter>, text: &[u8]) -> u64 {
    let mut bytes = Vec::with_capacity(128);
    let length = text.len() as u64;
    for number in [
        stamps.write_stamp.0,
        stamps.expiry_stamp.0,
        stamps.expires_at_ms,
        length,
    ] {
        bytes.extend_from_slice(&number.to_le_bytes());
    }
    for contribution in counter.iter().flat_map(|counter| &counter.contributions) {
        bytes.extend_from_slice(&contribution.id.to_le_bytes());
        bytes.extend_from_slice(&contribution.increment_count.to_le_bytes());
    }
    bytes.extend_from_slice(&text[..text.len().min(FINGERPRINT_PREFIX_BYTES)]);
    xxh3_64(&bytes)
}

impl Replica {
    /// Appends a summary of each key in the scan position range `slice`, and of each tombstone in that range that is
    /// newer than `since`. Takes time linear in the number of those keys.
    pub fn list_summaries(
        &mut self,
        slice: ScanOrderRange,
        since: Stamp,
        now_ms: u64,
        out: &mut Vec<u8>,
    ) {
        let (metadata_by_db, hasher, databases) =
            (&self.metadata_by_db, &self.hasher, self.database_mask);
        let inspector = self.keyspace.inspector();
        self.keyspace.for_each_in_range(slice, |db, entry| {
            let (metadata, hash) = (&metadata_by_db[usize::from(db)], hasher.hash(entry.key()));
            let stamps = metadata.stamps_of(hash, entry);
            let is_expired = entry.is_expired(now_ms);
            if databases >> db & 1 == 0
                || metadata.newest_start_stamp(hash, entry) <= metadata.floor
                || is_expired && stamps.deletion_stamp(now_ms) <= since
            {
                return;
            }
            let counter = metadata.counter(hash);
            let text = entry.string().map(|text| text.as_bytes());
            let state_hash = match is_expired {
                // An expired key must have the same fingerprint as its tombstone on another node.
                true => fingerprint(stamps, None, b""),
                false => fingerprint(stamps, counter, &text.unwrap_or_default()),
            };
            let item = KeySummary {
                db,
                scan_position: hash.sort_key(),
                write_stamp: summary_stamp(stamps, counter.is_some()),
                fingerprint: state_hash,
                record_bytes: inspector.allocated_bytes(entry) as u32,
            };
            item.encode(out);
        });
        let (first, last) = slice.bounds();
        for (db, metadata) in (0..).zip(metadata_by_db) {
            for (scan_position, tombstone) in metadata.tombstones.range(first..=last) {
                let stamps = tombstone.stamps;
                if stamps.deletion_stamp(now_ms) <= since.max(metadata.floor) {
                    continue;
                }
                let data = tombstone.data.as_deref();
                let is_counter = data.is_some_and(|data| !data.contributions.is_empty());
                let shared_stamp = self.shared_stamp(metadata, (scan_position, tombstone));
                let item = KeySummary {
                    db,
                    scan_position,
                    write_stamp: summary_stamp(stamps, is_counter),
                    fingerprint: fingerprint(stamps, None, b"")
                        ^ shared_stamp.unwrap_or_default().0,
                    record_bytes: tombstone.bytes() as u32,
                };
                item.encode(out);
            }
        }
    }

    /// Appends the records of the keys in `positions`, which has the format of [`SyncRequest::FetchRecords`].
    pub fn fetch_records(&self, positions: &[u8], out: &mut Vec<u8>) {
        let (positions, _) = positions.as_chunks::<9>();
        for [db, scan_position @ ..] in positions {
            if *db < 16 {
                self.encode_key(
                    *db,
                    Hash64::from_sort_key(u64::from_le_bytes(*scan_position)),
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
            return encode_entry(metadata, (db, hash), entry, self.peers_read_history, out);
        }
        if let Some(tombstone) = metadata.tombstone(hash) {
            let (subject, data) = match tombstone.data.as_deref() {
                Some(data) => (
                    RecordKey::Key(&data.key),
                    (data.value.as_deref(), &data.contributions[..]),
                ),
                None => (RecordKey::ScanPosition(hash.sort_key()), (None, &[][..])),
            };
            let place = (tombstone.slot, db);
            record::encode(
                out,
                place,
                subject,
                (
                    tombstone.stamps,
                    self.shared_stamp(metadata, (hash.sort_key(), tombstone)),
                ),
                data,
                self.peers_read_history,
            );
        }
    }

    /// Appends about `bytes_max` bytes of records for changed keys. Returns whether more remain.
    pub fn encode_changed_keys(&mut self, bytes_max: usize, out: &mut Vec<u8>) -> bool {
        if self.unsent_keys.is_empty() {
            for (db, metadata) in (0..).zip(&mut self.metadata_by_db) {
                let changed = std::mem::take(&mut metadata.dirty_keys);
                self.unsent_keys
                    .extend(changed.into_iter().map(|hash| (db, hash)));
            }
        }
        while out.len() < bytes_max
            && let Some((db, hash)) = self.unsent_keys.pop()
        {
            self.encode_key(db, hash, out);
        }
        !self.unsent_keys.is_empty()
    }

    /// Whether a changed key has not been encoded yet.
    pub fn has_changed_keys(&self) -> bool {
        let mut all = self.metadata_by_db.iter();
        !self.unsent_keys.is_empty() || all.any(|metadata| !metadata.dirty_keys.is_empty())
    }

    /// Appends a record for each database that has a floor, the timestamp up to which it was flushed or evicted.
    pub fn encode_floors(&self, out: &mut Vec<u8>) {
        for (db, metadata) in (0..).zip(&self.metadata_by_db) {
            if metadata.floor > Stamp::default() {
                let stamps = KeyStamps {
                    write_stamp: metadata.floor,
                    ..KeyStamps::default()
                };
                record::encode(
                    out,
                    (0, db),
                    RecordKey::Floor,
                    (stamps, None),
                    (None, &[]),
                    false,
                );
            }
        }
    }

    /// Decodes those of another node's records that concern this replica.
    ///
    /// # Errors
    /// The records are malformed.
    pub fn decode_records<'r>(&self, bytes: &'r [u8]) -> Result<Vec<Record<'r>>, DeserializeError> {
        let (shard, shards) = self.shard_index_and_count;
        record::decode_records(bytes, |slot, db| {
            let owns_slot = shards == 1 || shard_of(slot, shards) == shard;
            owns_slot && self.database_mask >> db & 1 != 0
        })
    }

    /// Merges the records of another node, which has all deletes up to `sender_current_until`. Returns the resulting
    /// key changes whose event type is in `events`.
    pub fn merge_records(
        &mut self,
        records: Vec<Record<'_>>,
        sender_current_until: Stamp,
        now_ms: u64,
        events: EventSet,
    ) -> Vec<Change> {
        let databases = self.database_mask;
        self.sink.set_filter(events);
        for record in records {
            let hash = match record.subject {
                RecordKey::Key(key) => self.hasher.hash(key),
                RecordKey::ScanPosition(scan_position) => Hash64::from_sort_key(scan_position),
                RecordKey::Floor if databases >> record.db & 1 != 0 => {
                    self.raise_floor(record.db, record.state.stamps.write_stamp);
                    continue;
                }
                RecordKey::Floor => continue,
            };
            let (db, shared_stamp) = (record.db, record.shared_stamp);
            self.merge_record(record, hash, sender_current_until, now_ms);
            self.merge_sharing(db.into(), hash, shared_stamp);
        }
        self.sink.take()
    }

    /// Adopts what the sender knows of the data behind a tombstone, and answers if this node knows more.
    fn merge_sharing(&mut self, db: usize, hash: Hash64, theirs: Option<Stamp>) {
        let (position, outage_start) = (hash.sort_key(), self.collector.progress.outage_start);
        let metadata = &self.metadata_by_db[db];
        let ours =
            (metadata.tombstone(hash)).and_then(|one| self.shared_stamp(metadata, (position, one)));
        let metadata = &mut self.metadata_by_db[db];
        if ours > theirs {
            metadata.dirty_keys.insert(hash);
        }
        if let Some(stamp) = theirs {
            (metadata.tombstones).mark_shared(position, stamp, outage_start);
        }
    }

    fn merge_record(
        &mut self,
        record: Record<'_>,
        hash: Hash64,
        sender_current_until: Stamp,
        now_ms: u64,
    ) {
        let (db, remote) = (record.db, record.state);
        let metadata = &mut self.metadata_by_db[usize::from(db)];
        let table = self.keyspace.db(db.into()).table();
        let (entry, tombstone) = (table.find(hash, |_| true), metadata.tombstone(hash));
        let watermark =
            (self.purge_watermark).max(self.collector.deleted_keys.watermark_of(db, hash));
        if entry.is_none() && tombstone.is_none() {
            let is_below = remote.stamps.write_stamp <= metadata.floor
                && !remote.has_increment_since(metadata.floor.next());
            let end = remote.stamps.deletion_stamp(now_ms);
            let has_stand_in = record.shared_stamp.is_none_or(|stamp| stamp <= watermark);
            let is_dropped = end <= self.collector.dropped_until && has_stand_in;
            let is_purged = !remote.is_live(now_ms) && (end <= self.purge_watermark || is_dropped);
            // Ignore a record that predates the last flush (flushes replicate separately), and a delete whose tombstone
            // was already purged or dropped.
            if is_below || is_purged {
                return;
            }
        }
        let kept_key = tombstone.and_then(|tombstone| Some(&tombstone.data.as_ref()?.key[..]));
        let key = match (record.subject, entry) {
            (RecordKey::Key(key), _) => key,
            (_, Some(entry)) => entry.key(),
            (_, None) => kept_key.unwrap_or_default(),
        };
        let (key, has_tombstone) = (key.to_vec(), tombstone.is_some());
        let before = match entry {
            Some(entry) => metadata.state_of(hash, entry),
            None => tombstone.map(Tombstone::state).unwrap_or_default(),
        };
        let knowledge = Knowledge {
            now_ms,
            floor: metadata.floor,
            // Nothing is forgotten of a key that has its tombstone.
            purge_watermark: match has_tombstone {
                true => Stamp::default(),
                false => watermark,
            },
            is_sender_stale: sender_current_until < watermark,
        };
        let merged = reconcile(&before, &remote, knowledge);
        let has_news = merged.differs_from(&remote, now_ms);
        if has_news && self.has_peers {
            metadata.dirty_keys.insert(hash);
        }
        // A tombstone that the sender lacks starts to age again, so that it outlasts the sender's response to it. One
        // that has live data was created while the clock was ahead.
        if merged != before || has_tombstone && (has_news || merged.is_live(now_ms)) {
            let (previous, stamps) = (before.stamps.newest_stamp, merged.stamps);
            // An eviction (`evict_key`) exposes a key no more than its expiry does.
            let is_eviction = stamps.has_expired(now_ms)
                && stamps.write_stamp == before.stamps.write_stamp
                && stamps.newest_stamp == previous.next();
            if !is_eviction {
                self.remember_exposure(db.into(), hash, previous);
            }
            self.store_state((db, record.slot), (hash, &key), merged, now_ms);
        }
    }

    /// Writes a merged state to the keyspace and the metadata.
    pub(super) fn store_state(
        &mut self,
        (db, slot): (u8, u16),
        (hash, key): (Hash64, &[u8]),
        state: CrdtState,
        now_ms: u64,
    ) {
        let stamps = state.stamps;
        let database = self.keyspace.db_mut(db.into());
        let entry = database.table().find(hash, |_| true);
        let previous = entry.map(|entry| Stamp(entry.version()));
        let version = stamps.newest_stamp.0;
        let mut handle = WriteHandle::new(database, &mut self.sink, db.into(), now_ms, version);
        let metadata = &mut self.metadata_by_db[usize::from(db)];
        metadata.newest_stamp = metadata.newest_stamp.max(stamps.newest_stamp);
        let text = state.visible_value().filter(|_| state.is_live(now_ms));
        let Some(text) = text else {
            if previous.is_some() {
                handle.remove(key);
            }
            metadata.key_meta.remove(&hash);
            let data = state.has_data().then(|| ExpiredData::new(key, state));
            let previous = previous.unwrap_or_default();
            return self.add_tombstone((db, slot), hash, (stamps, previous), data);
        };
        let value = Value::String(Text::from_bytes_detect_int(&text));
        handle.set(key, value, stamps.expires_at_ms);
        metadata.tombstones.remove(hash.sort_key());
        let replaced = metadata
            .key_meta
            .remove(&hash)
            .and_then(|meta| meta.counter);
        let is_counter = !state.contributions.is_empty();
        let base_value = state.value.as_deref().map(parse_counter_base);
        let counter = match base_value {
            // A concurrent `SET` wrote a non-integer, so the key is not a counter.
            Some(None) => None,
            base_value => is_counter.then(|| {
                Box::new(Counter {
                    base_value: base_value.flatten(),
                    own_id: replaced.map_or(0, |counter| counter.own_id),
                    contributions: state.contributions,
                })
            }),
        };
        let is_plain =
            stamps.write_stamp == stamps.newest_stamp && stamps.expiry_stamp == stamps.newest_stamp;
        if counter.is_some() || !is_plain {
            let meta = KeyMeta {
                write_stamp: stamps.write_stamp,
                expiry_stamp: stamps.expiry_stamp,
                counter,
            };
            metadata.key_meta.insert(hash, meta);
        }
    }
}

/// Appends the record of an existing key.
fn encode_entry(
    metadata: &DatabaseMetadata,
    (db, hash): (u8, Hash64),
    entry: EntryRef<'_>,
    may_have_runs: bool,
    out: &mut Vec<u8>,
) {
    let key = entry.key();
    let (slot_and_db, stamps) = ((slot_of(key), db), metadata.stamps_of(hash, entry));
    let counter = metadata.counter(hash);
    let text = entry
        .string()
        .map(|text| text.as_bytes())
        .unwrap_or_default();
    let base_value = counter.and_then(|counter| Some(counter.base_value?.to_string()));
    let data = match counter {
        Some(counter) => (
            base_value.as_ref().map(String::as_bytes),
            &counter.contributions[..],
        ),
        None => (Some(&text[..]), &[][..]),
    };
    record::encode(
        out,
        slot_and_db,
        RecordKey::Key(key),
        (stamps, None),
        data,
        may_have_runs,
    );
}
