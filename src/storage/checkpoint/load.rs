//! Loads a checkpoint, reading the slots of different shards in parallel.
//!
//! A checkpoint consists of *layers*: a full base and any incremental ones. Their *rows* (fjall key-value pairs) hold
//! *records*, each an *entry* (a Redis key with its value) or metadata. Shards receive the records in batches, called
//! *chunks*.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use crate::base::error::Fatal;
use crate::base::limits::CHECKPOINT_READ_BYTES;
use crate::base::slot::{shard_of, slot_of, slots_of};
use crate::data::value::DeserializeError;
use crate::data::value::chunk::{Record, put_catalog, start_chunk};
use crate::rt;
use crate::storage::lsm;

use super::database::CheckpointDb;
use super::layer_pool::LayerKeyspace;
use super::merge::{LayerMerge, OldestLiveLayers, RowError, RowErrorKind};
use super::meta::CheckpointMeta;
use super::row::{LayerChecksum, META_SLOT, RowReader};
use super::store::Store;

/// The number of entries between calls of `progress`.
const PROGRESS_INTERVAL_ENTRIES: u64 = 65_536;

/// Whether a shard gets its entries before or after the metadata records, which hold each database's entry count.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LoadOrder {
    EntriesFirst,
    MetadataFirst,
}

/// State shared by the threads of a load.
struct Loader<'l> {
    checkpoint_db: &'l CheckpointDb,
    meta: &'l CheckpointMeta,
    /// The fjall keyspace of each layer.
    keyspaces: &'l [LayerKeyspace],
    oldest_live_layers: OldestLiveLayers,
    shard_count: usize,
    order: LoadOrder,
    next_shard: AtomicUsize,
    loaded_entries: AtomicU64,
    /// Set when a thread fails, so that the others stop.
    has_failed: AtomicBool,
    progress: &'l (dyn Fn(u64, u64) + Sync),
}

impl Store {
    /// Loads the newest checkpoint for a node with `shards` shards. Returns `None` if there is none.
    ///
    /// `sink(shard)` creates the consumer of that shard's chunks. Each entry is delivered once, after the metadata
    /// records. Consumers run on the loader threads and may block to apply back-pressure. Any of these threads may call
    /// `progress(loaded, total)` with entry counts. Blocks until the load ends.
    ///
    /// # Errors
    /// `Corrupt`, naming the row, if verification fails; earlier chunks have already been delivered. An error from a
    /// sink also ends the load.
    pub fn load<S>(
        &self,
        shards: usize,
        sink: impl Fn(usize) -> S + Sync,
        progress: impl Fn(u64, u64) + Sync,
    ) -> Result<Option<CheckpointMeta>, Fatal>
    where
        S: FnMut(Vec<u8>) -> Result<(), Fatal>,
    {
        let Some((meta, keyspaces)) = self.checkpoint_db().reopen_and_pin()? else {
            return Ok(None);
        };
        let to = (shards, LoadOrder::MetadataFirst);
        let found =
            read_with_load_order(self.checkpoint_db(), &meta, &keyspaces, to, sink, progress)?;
        check_entry_count(&meta, found)?;
        Ok(Some(meta))
    }
}

/// Reads and verifies a checkpoint like [`Store::load`], except that each shard gets its entries before the metadata
/// records.
pub(super) fn read_checkpoint<S>(
    checkpoint_db: &CheckpointDb,
    meta: &CheckpointMeta,
    keyspaces: &[LayerKeyspace],
    shards: usize,
    sink: impl Fn(usize) -> S + Sync,
    progress: impl Fn(u64, u64) + Sync,
) -> Result<(), Fatal>
where
    S: FnMut(Vec<u8>) -> Result<(), Fatal>,
{
    let to = (shards, LoadOrder::EntriesFirst);
    let found = read_with_load_order(checkpoint_db, meta, keyspaces, to, sink, progress)?;
    check_entry_count(meta, found)
}

/// Verifies a checkpoint's rows on all CPUs, and returns the number of its entries.
pub(super) fn count_entries(
    checkpoint_db: &CheckpointDb,
    meta: &CheckpointMeta,
    keyspaces: &[LayerKeyspace],
) -> Result<u64, Fatal> {
    let to = (cpu_count(), LoadOrder::EntriesFirst);
    read_with_load_order(
        checkpoint_db,
        meta,
        keyspaces,
        to,
        |_| |_| Ok(()),
        |_, _| {},
    )
}

fn check_entry_count(meta: &CheckpointMeta, found: u64) -> Result<(), Fatal> {
    match found == meta.entry_count {
        true => Ok(()),
        false => Err(meta.entry_count_error(found)),
    }
}

fn cpu_count() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Returns the number of entries. The calling thread is one of the readers.
fn read_with_load_order<S>(
    checkpoint_db: &CheckpointDb,
    meta: &CheckpointMeta,
    keyspaces: &[LayerKeyspace],
    (shard_count, order): (usize, LoadOrder),
    sink: impl Fn(usize) -> S + Sync,
    progress: impl Fn(u64, u64) + Sync,
) -> Result<u64, Fatal>
where
    S: FnMut(Vec<u8>) -> Result<(), Fatal>,
{
    let load = Loader {
        checkpoint_db,
        meta,
        keyspaces,
        oldest_live_layers: OldestLiveLayers::new(&meta.layers),
        shard_count,
        order,
        next_shard: AtomicUsize::new(0),
        loaded_entries: AtomicU64::new(0),
        has_failed: AtomicBool::new(false),
        progress: &progress,
    };
    let results: Vec<Result<Vec<LayerChecksum>, Fatal>> = std::thread::scope(|scope| {
        let (load, sink) = (&load, &sink);
        let read = move || lsm::catch_corruption_panic(checkpoint_db.dir(), || load.run(sink));
        // The readers take shards from one counter, so the others do the work of one that cannot start.
        let handles: Vec<_> = (1..cpu_count().min(shard_count))
            .filter_map(|_| rt::spawn_scoped_thread(scope, "checkpoint-read", read).ok())
            .collect();
        let joined =
            std::iter::once(Ok(read())).chain(handles.into_iter().map(|handle| handle.join()));
        joined
            .map(|result| {
                result.unwrap_or_else(|_| {
                    Err(Fatal::Setup("a checkpoint reader thread panicked".into()))
                })
            })
            .collect()
    });
    let mut checksums = vec![LayerChecksum::default(); meta.layers.len()];
    for result in results {
        add_checksums(&mut checksums, &result?);
    }
    load.verify(&checksums)?;
    Ok(load.loaded_entries.into_inner())
}

fn add_checksums(checksums: &mut [LayerChecksum], others: &[LayerChecksum]) {
    for (checksum, other) in checksums.iter_mut().zip(others) {
        *checksum += *other;
    }
}

impl Loader<'_> {
    /// Loads shards on this thread until none is left. Returns the checksum of the rows read, per layer.
    fn run<S>(&self, sink: &(impl Fn(usize) -> S + Sync)) -> Result<Vec<LayerChecksum>, Fatal>
    where
        S: FnMut(Vec<u8>) -> Result<(), Fatal>,
    {
        let mut checksums = vec![LayerChecksum::default(); self.meta.layers.len()];
        loop {
            let shard = self.next_shard.fetch_add(1, Ordering::Relaxed);
            if shard >= self.shard_count || self.has_failed.load(Ordering::Relaxed) {
                return Ok(checksums);
            }
            let result = self.load_shard(shard, sink(shard));
            if result.is_err() {
                self.has_failed.store(true, Ordering::Relaxed);
            }
            add_checksums(&mut checksums, &result?);
        }
    }

    fn load_shard(
        &self,
        shard: usize,
        mut sink: impl FnMut(Vec<u8>) -> Result<(), Fatal>,
    ) -> Result<Vec<LayerChecksum>, Fatal> {
        let layers = &self.meta.layers;
        let mut checksums = vec![LayerChecksum::default(); layers.len()];
        let mut chunk = Vec::new();
        let mut ranges: Vec<_> = slots_of(shard, self.shard_count).collect();
        ranges.push(META_SLOT..META_SLOT + 1);
        if self.order == LoadOrder::MetadataFirst {
            ranges.rotate_right(1);
        }
        for slots in ranges {
            let is_meta = slots.start == META_SLOT;
            let to_fatal = |error| to_fatal(self.checkpoint_db, self.meta, error);
            let mut rows = LayerMerge::new(layers, self.keyspaces, &self.oldest_live_layers, slots)
                .map_err(to_fatal)?;
            let (mut reader, mut last) = (RowReader::default(), None);
            while let Some(row) = rows.next().map_err(to_fatal)? {
                // Every layer has all metadata records, so only those of the newest layer are used.
                if is_meta && row.layer + 1 < layers.len() {
                    continue;
                }
                start_chunk(&mut chunk);
                let read = reader.read(&row.key, &row.value, |record, bytes| {
                    let is_stale =
                        matches!(&record, Record::Entry(entry) if rows.is_packed_key_superseded(&row, entry.key));
                    if let Record::Catalog(_) = record
                        && let Some((generation, catalog)) = &*self.checkpoint_db.replaced_catalog.lock()
                        && *generation == self.meta.generation
                    {
                        put_catalog(&mut chunk, catalog);
                    } else if !is_stale && self.count_record_and_check_needed(shard, &record) {
                        chunk.extend_from_slice(bytes);
                    }
                });
                read.map_err(|reason| corrupt_row(self.meta, row.layer, &row.key, &reason))?;
                last = Some(row);
                if chunk.len() >= CHECKPOINT_READ_BYTES {
                    sink(std::mem::take(&mut chunk))?;
                    if self.has_failed.load(Ordering::Relaxed) {
                        return Ok(checksums);
                    }
                }
            }
            if let (Err(reason), Some(row)) = (reader.finish(), last) {
                return Err(corrupt_row(self.meta, row.layer, &row.key, &reason));
            }
            // Every shard reads the metadata rows; count them only once.
            if !is_meta || shard == 0 {
                add_checksums(&mut checksums, &rows.checksums);
            }
        }
        if !chunk.is_empty() {
            sink(chunk)?;
        }
        Ok(checksums)
    }

    /// Updates the progress, and returns whether the shard needs this record.
    fn count_record_and_check_needed(&self, shard: usize, record: &Record<'_>) -> bool {
        match record {
            Record::Entry(_) | Record::ValueStart(_) => {
                let entries = self.loaded_entries.fetch_add(1, Ordering::Relaxed) + 1;
                if entries.is_multiple_of(PROGRESS_INTERVAL_ENTRIES)
                    || entries == self.meta.entry_count
                {
                    (self.progress)(entries, self.meta.entry_count);
                }
                true
            }
            Record::Tombstones(tombs) => tombs
                .iter()
                .any(|(slot, _)| shard_of(slot, self.shard_count) == shard),
            Record::DeletedKeys(list) => shard_of(list.slot, self.shard_count) == shard,
            Record::UnconfirmedPop(pop) => shard_of(slot_of(pop.key), self.shard_count) == shard,
            _ => true,
        }
    }

    /// Verifies the row checksums against the values in the checkpoint's metadata.
    fn verify(&self, checksums: &[LayerChecksum]) -> Result<(), Fatal> {
        for (layer, found) in self.meta.layers.iter().zip(checksums) {
            if layer.checksum != *found {
                let what = format!(
                    "checkpoint {}: found {} rows with checksum {:016x}, expected {} with {:016x}",
                    layer.keyspace_name(),
                    found.rows,
                    found.sum,
                    layer.checksum.rows,
                    layer.checksum.sum
                );
                return Err(Fatal::Corrupt { what });
            }
        }
        Ok(())
    }
}

pub(super) fn corrupt_row(
    meta: &CheckpointMeta,
    layer: usize,
    row: &[u8],
    reason: &DeserializeError,
) -> Fatal {
    Fatal::Corrupt {
        what: format!(
            "checkpoint {}: row {}: {}",
            meta.layers[layer].keyspace_name(),
            format_row_key(row),
            reason.0
        ),
    }
}

pub(super) fn to_fatal(
    checkpoint_db: &CheckpointDb,
    meta: &CheckpointMeta,
    row_error: RowError,
) -> Fatal {
    let error = match row_error.kind {
        RowErrorKind::Corrupt(reason) => {
            return corrupt_row(meta, row_error.layer, &row_error.row, &reason);
        }
        RowErrorKind::Unreadable(error) => error,
    };
    match checkpoint_db.to_fatal(error) {
        Fatal::Corrupt { what } => Fatal::Corrupt {
            what: format!(
                "{what} ({}, after row {})",
                meta.layers[row_error.layer].keyspace_name(),
                format_row_key(&row_error.row)
            ),
        },
        other => other,
    }
}

/// Formats a row key for error messages.
fn format_row_key(key: &[u8]) -> String {
    match key.split_first_chunk::<4>() {
        Some(([high, low, db, form], rest)) => format!(
            "slot {} database {db} form {form} \"{}\"",
            u16::from_be_bytes([*high, *low]),
            rest[..rest.len().min(64)].escape_ascii()
        ),
        None => "(the first)".into(),
    }
}
