//! Serializes a snapshot of a keyspace at one log position, chunk by chunk, and loads a keyspace from chunks.

use crate::base::limits::{DATABASES, SNAPSHOT_PRE_IMAGE_SHARE, SNAPSHOT_RETAINED_SHARE};
use crate::data::value::chunk::{self, ChunkReader, EntryHead, EntryRecord, Record, ValuePart};
use crate::data::value::{ByteReader, DeserializeError, Value, ValueBuilder};

use super::database::Database;
use super::db_snapshot::DbSnapshot;
use super::entry::{Entry, EntryMeta};
use super::{Keyspace, PREFETCH_BATCH_LEN};

/// The result of writing one chunk of a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SnapshotProgress {
    /// More chunks follow.
    More,
    /// The snapshot is complete.
    Done,
    /// No snapshot is running, or this is the empty placeholder of a keyspace that has temporarily moved to another
    /// shard.
    NotRunning,
}

/// An entry whose value is being loaded from its parts.
pub(super) struct LoadingValue {
    id: u64,
    db: usize,
    key: Box<[u8]>,
    meta: EntryMeta,
    builder: ValueBuilder,
    part_count: u32,
}

const PART_OUT_OF_ORDER: DeserializeError = DeserializeError("a value's parts are out of order");

/// How much old data one shard's snapshot may hold.
#[derive(Debug, Clone, Copy)]
pub struct SnapshotLimits {
    pub pre_image_bytes: usize,
    retained_bytes: usize,
}

impl SnapshotLimits {
    /// For one of `shards` shards under a memory limit of `limit_bytes`; 0 means none.
    pub fn new(limit_bytes: u64, shards: usize) -> SnapshotLimits {
        SnapshotLimits {
            pre_image_bytes: SNAPSHOT_PRE_IMAGE_SHARE.per_core(limit_bytes, shards),
            retained_bytes: SNAPSHOT_RETAINED_SHARE.per_core(limit_bytes, shards),
        }
    }
}

impl Keyspace {
    /// Starts a copy-on-write snapshot of the current state, aborting any running snapshot. All existing keys must have
    /// a version (the log position of their last write) of at most `upto_version`, and all later writes a higher one.
    ///
    /// `since_version` is the version of the previous checkpoint, if any. Returns the mask of databases (bit n for
    /// database n) whose snapshot is incremental.
    ///
    /// Call this at the same log position on every shard, while no key has been temporarily moved to another shard for
    /// a multi-shard command. O(databases).
    pub fn start_snapshot(&mut self, since_version: Option<u64>, upto_version: u64) -> u16 {
        let mut incremental = 0;
        for (db, database) in self.databases.iter_mut().enumerate() {
            let is_incremental = database.start_snapshot(db as u8, since_version, upto_version);
            incremental |= u16::from(is_incremental) << db;
        }
        incremental
    }

    /// Appends the snapshot's next records to the chunk `out`, until it has about `limit` bytes.
    ///
    /// O(limit). May exceed `limit` by the buffered old values of changed keys ([`Keyspace::pre_image_bytes`]) and by
    /// one part of a large value.
    pub fn next_snapshot_chunk(&mut self, limit: usize, out: &mut Vec<u8>) -> SnapshotProgress {
        if self
            .databases
            .iter()
            .all(|database| database.snapshot().is_none())
        {
            return SnapshotProgress::NotRunning;
        }
        chunk::start_chunk(out);
        let before = out.len();
        self.running_snapshots()
            .for_each(|snapshot| snapshot.drain_pre_images(out));
        let limit = limit.saturating_add(out.len() - before);
        // Writes may be waiting for these values, whichever database has them.
        self.running_snapshots()
            .for_each(|snapshot| snapshot.write_retained_values(limit, out));
        let mut progress = SnapshotProgress::Done;
        for database in &mut self.databases {
            if !database.next_snapshot_chunk(limit, out) {
                progress = SnapshotProgress::More;
            }
        }
        progress
    }

    fn running_snapshots(&mut self) -> impl Iterator<Item = &mut DbSnapshot> {
        let databases = self.databases.iter_mut();
        databases.filter_map(|database| database.snapshot.as_deref_mut())
    }

    /// The size of the pre-images (old values of changed keys) buffered for the next chunk, or 0 if no snapshot is
    /// running.
    pub fn pre_image_bytes(&self) -> usize {
        self.databases
            .iter()
            .filter_map(|database| database.snapshot())
            .map(|snapshot| snapshot.pre_image_bytes())
            .sum()
    }

    /// Whether the running snapshot holds so much old data that writes must wait for it.
    pub fn is_snapshot_lagging(&self, limits: SnapshotLimits) -> bool {
        let excess_bytes = self.databases.iter().map(Database::snapshot_excess_bytes);
        self.pre_image_bytes() > limits.pre_image_bytes
            || excess_bytes.sum::<usize>() > limits.retained_bytes
    }

    /// Ends the running snapshot, complete or not.
    pub fn end_snapshot(&mut self) {
        self.databases.iter_mut().for_each(Database::end_snapshot);
    }

    /// Loads a snapshot chunk. Of two entries with one key, the one with the higher version is kept. Returns the
    /// serialized catalog (the replicated state other than keys) if the chunk has one.
    ///
    /// # Errors
    /// The chunk is malformed. Some earlier records may have been loaded.
    pub fn install_chunk<'c>(
        &mut self,
        bytes: &'c [u8],
    ) -> Result<Option<&'c [u8]>, DeserializeError> {
        let mut reader = ChunkReader::new(bytes)?;
        // Entries whose buckets are being prefetched.
        let (mut catalog, mut pending) = (None, Vec::with_capacity(PREFETCH_BATCH_LEN));
        while let Some((record, _)) = reader.next_record()? {
            match record {
                Record::Entry(stored) => {
                    let db = checked_db_index(stored.db)?;
                    let entry = decode_entry_with(&stored, metadata_of(stored.head()))?;
                    self.databases[db].prefetch_bucket(stored.key);
                    pending.push((db, entry));
                    if pending.len() == PREFETCH_BATCH_LEN {
                        self.put_entries(&mut pending);
                    }
                }
                Record::ValueStart(start) => self.start_large_value(start.id, start.head)?,
                Record::ValuePart(part) => self.add_to_large_value(part)?,
                Record::ValueEnd { id, part_count } => self.end_large_value(id, part_count)?,
                Record::Tombstones(tombs) => {
                    let db = checked_db_index(tombs.db)?;
                    self.databases[db].restore_tombstones(0, tombs.iter());
                }
                Record::DeletedKeys(list) => self.databases[checked_db_index(list.db)?]
                    .deleted_keys
                    .merge(list),
                Record::Database {
                    db,
                    last_flush_version,
                    ..
                } => {
                    let db = checked_db_index(db)?;
                    self.databases[db].restore_tombstones(last_flush_version, std::iter::empty());
                }
                Record::UnconfirmedPop(pop) => {
                    checked_db_index(pop.info.db)?;
                    let write_elements = |out: &mut Vec<u8>| out.extend_from_slice(pop.elements);
                    self.unconfirmed_pops
                        .push(pop.info, pop.key, write_elements);
                }
                Record::CancelledPop(pop) => self.unconfirmed_pops.cancel(pop),
                Record::Catalog(stored) => catalog = Some(stored),
                Record::RemovedKey { .. } | Record::InheritedRange(_) | Record::Patch(..) => {
                    return Err(DeserializeError("incremental record in a full snapshot"));
                }
            }
        }
        self.put_entries(&mut pending);
        Ok(catalog)
    }

    fn start_large_value(&mut self, id: u64, head: EntryHead<'_>) -> Result<(), DeserializeError> {
        let value = LoadingValue {
            id,
            db: checked_db_index(head.db)?,
            key: head.key.into(),
            meta: metadata_of(head),
            builder: ValueBuilder::default(),
            part_count: 0,
        };
        match self.loading_value.replace(Box::new(value)) {
            None => Ok(()),
            Some(_) => Err(PART_OUT_OF_ORDER),
        }
    }

    fn add_to_large_value(&mut self, part: ValuePart<'_>) -> Result<(), DeserializeError> {
        let value = self.loading_value.as_mut();
        let value =
            value.filter(|value| (value.id, value.part_count + 1) == (part.id, part.number));
        let value = value.ok_or(PART_OUT_OF_ORDER)?;
        value.part_count += 1;
        value.builder.push(part.bytes)
    }

    fn end_large_value(&mut self, id: u64, part_count: u32) -> Result<(), DeserializeError> {
        let value = self.loading_value.take();
        let value = value.filter(|value| (value.id, value.part_count) == (id, part_count));
        let value = value.ok_or(PART_OUT_OF_ORDER)?;
        let entry = Entry::new(&value.key, value.builder.finish()?, value.meta);
        self.load_entry(value.db, entry);
        Ok(())
    }

    /// Reserves capacity for about `keys` keys in an empty database. Call [`Keyspace::shrink_to_fit`] after loading.
    pub fn reserve(&mut self, db: usize, keys: usize) {
        self.databases[db].table.reserve(keys);
    }

    /// Releases unused reserved capacity.
    pub fn shrink_to_fit(&mut self) {
        self.databases
            .iter_mut()
            .for_each(|database| database.table.shrink_to_fit());
    }

    fn put_entries(&mut self, entries: &mut Vec<(usize, Entry)>) {
        for (db, entry) in entries.drain(..) {
            self.load_entry(db, entry);
        }
    }

    fn load_entry(&mut self, db: usize, entry: Entry) {
        self.duplicate_key_count += u64::from(!self.databases[db].load_entry(entry));
    }
}

fn metadata_of(head: EntryHead<'_>) -> EntryMeta {
    EntryMeta {
        version: head.version,
        expires_at_ms: head.expires_at_ms,
        clock: None,
    }
}

pub(super) fn decode_entry_with(
    record: &EntryRecord<'_>,
    meta: EntryMeta,
) -> Result<Entry, DeserializeError> {
    if let Some(bytes) = Value::string_from_serialized(record.value) {
        return Ok(Entry::from_string(record.key, bytes, meta));
    }
    let mut reader = ByteReader::new(record.value);
    let value = Value::deserialize(&mut reader)?;
    reader.expect_end()?;
    Ok(Entry::new(record.key, value, meta))
}

fn checked_db_index(db: u8) -> Result<usize, DeserializeError> {
    if (db as usize) < DATABASES {
        Ok(db as usize)
    } else {
        Err(DeserializeError("no such database"))
    }
}
