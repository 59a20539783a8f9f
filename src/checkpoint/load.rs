//! Reading an image back: shards in parallel, each its own slots.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use fjall::Keyspace;

use crate::database;
use crate::error::Fatal;
use crate::limits::CHECKPOINT_READ_BYTES;
use crate::slot::{shard_of, slots_of};
use crate::value::ImageError;
use crate::value::chunk::{Record, begin_chunk};

use super::database::CheckpointDb;
use super::merge::{Fault, FaultKind, Floors, Merge};
use super::meta::{CheckpointMeta, image_name};
use super::row::{OTHER_SLOT, RowReader, Tally};
use super::store::Store;

/// Entries between two calls of a load's `progress`, of one thread.
const PROGRESS_ENTRIES: u64 = 65_536;

/// Whether a shard gets the entries first, or the other records, which have the number of entries of each database.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Order {
    EntriesFirst,
    CountsFirst,
}

/// What all threads of a load share.
struct Load<'l> {
    checkpoint_db: &'l CheckpointDb,
    meta: &'l CheckpointMeta,
    /// Of each layer.
    images: &'l [Keyspace],
    floors: Floors,
    shards: usize,
    order: Order,
    next_shard: AtomicUsize,
    entries: AtomicU64,
    /// Set when a thread failed: the others need not go on.
    failed: AtomicBool,
    progress: &'l (dyn Fn(u64, u64) + Sync),
}

impl Store {
    /// Reads the newest checkpoint, `None` when there is none, for a node of `shards` shards.
    ///
    /// `sink(shard)` makes what takes that shard's chunks, in which every entry of the image comes
    /// once, after all other records; it is called on a thread of the load, and may block there to hold the load back.
    /// `progress(entries so far, of how many)` is called now and then, from any of the threads.
    /// Blocks until all is read.
    ///
    /// # Errors
    /// `Corrupt`, with the row named, when the image is not what was written; the chunks before
    /// were delivered. A sink's own error ends the load likewise.
    pub fn load<S>(
        &self,
        shards: usize,
        sink: impl Fn(usize) -> S + Sync,
        progress: impl Fn(u64, u64) + Sync,
    ) -> Result<Option<CheckpointMeta>, Fatal>
    where
        S: FnMut(Vec<u8>) -> Result<(), Fatal>,
    {
        let Some((meta, images)) = self.checkpoint_db().images()? else {
            return Ok(None);
        };
        let to = (shards, Order::CountsFirst);
        read_in(self.checkpoint_db(), &meta, &images, to, sink, progress)?;
        Ok(Some(meta))
    }
}

/// Reads an image and checks that it is whole, see [`Store::load`].
pub(super) fn read<S>(
    checkpoint_db: &CheckpointDb,
    meta: &CheckpointMeta,
    images: &[Keyspace],
    shards: usize,
    sink: impl Fn(usize) -> S + Sync,
    progress: impl Fn(u64, u64) + Sync,
) -> Result<(), Fatal>
where
    S: FnMut(Vec<u8>) -> Result<(), Fatal>,
{
    read_in(
        checkpoint_db,
        meta,
        images,
        (shards, Order::EntriesFirst),
        sink,
        progress,
    )
}

fn read_in<S>(
    checkpoint_db: &CheckpointDb,
    meta: &CheckpointMeta,
    images: &[Keyspace],
    (shards, order): (usize, Order),
    sink: impl Fn(usize) -> S + Sync,
    progress: impl Fn(u64, u64) + Sync,
) -> Result<(), Fatal>
where
    S: FnMut(Vec<u8>) -> Result<(), Fatal>,
{
    let load = Load {
        checkpoint_db,
        meta,
        images,
        floors: Floors::new(&meta.layers),
        shards,
        order,
        next_shard: AtomicUsize::new(0),
        entries: AtomicU64::new(0),
        failed: AtomicBool::new(false),
        progress: &progress,
    };
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let results: Vec<Result<Vec<Tally>, Fatal>> = std::thread::scope(|scope| {
        let (load, sink) = (&load, &sink);
        let handles: Vec<_> = (0..threads.min(shards))
            .map(|_| scope.spawn(move || database::guarded(checkpoint_db.dir(), || load.run(sink))))
            .collect();
        let joined = handles.into_iter().map(|handle| handle.join());
        joined
            .map(|result| {
                result.unwrap_or_else(|_| {
                    Err(Fatal::Setup("a checkpoint reader thread panicked".into()))
                })
            })
            .collect()
    });
    let mut tallies = vec![Tally::default(); meta.layers.len()];
    for result in results {
        add(&mut tallies, &result?);
    }
    load.is_whole(&tallies)
}

fn add(tallies: &mut [Tally], others: &[Tally]) {
    for (tally, other) in tallies.iter_mut().zip(others) {
        *tally += *other;
    }
}

impl Load<'_> {
    /// One thread: shard after shard, until none is left. Answers which rows it has met, by layer.
    fn run<S>(&self, sink: &(impl Fn(usize) -> S + Sync)) -> Result<Vec<Tally>, Fatal>
    where
        S: FnMut(Vec<u8>) -> Result<(), Fatal>,
    {
        let mut tallies = vec![Tally::default(); self.meta.layers.len()];
        loop {
            let shard = self.next_shard.fetch_add(1, Ordering::Relaxed);
            if shard >= self.shards || self.failed.load(Ordering::Relaxed) {
                return Ok(tallies);
            }
            let result = self.shard(shard, sink(shard));
            if result.is_err() {
                self.failed.store(true, Ordering::Relaxed);
            }
            add(&mut tallies, &result?);
        }
    }

    fn shard(
        &self,
        shard: usize,
        mut sink: impl FnMut(Vec<u8>) -> Result<(), Fatal>,
    ) -> Result<Vec<Tally>, Fatal> {
        let layers = &self.meta.layers;
        let mut tallies = vec![Tally::default(); layers.len()];
        let mut chunk = Vec::new();
        let mut ranges: Vec<_> = slots_of(shard, self.shards).collect();
        ranges.push(OTHER_SLOT..OTHER_SLOT + 1);
        if self.order == Order::CountsFirst {
            ranges.rotate_right(1);
        }
        for slots in ranges {
            let is_other = slots.start == OTHER_SLOT;
            let fault = |fault| self.fault(fault);
            let mut rows = Merge::new(layers, self.images, &self.floors, slots).map_err(fault)?;
            let (mut reader, mut last) = (RowReader::default(), None);
            while let Some(row) = rows.next().map_err(fault)? {
                // Of what is no entry each checkpoint has all.
                if is_other && row.layer + 1 < layers.len() {
                    continue;
                }
                begin_chunk(&mut chunk);
                let read = reader.read(&row.key, &row.value, |record, bytes| {
                    let is_stale =
                        matches!(&record, Record::Entry(entry) if rows.supersedes(&row, entry.key));
                    if !is_stale && self.wants(shard, &record) {
                        chunk.extend_from_slice(bytes);
                    }
                });
                read.map_err(|why| self.damaged(row.layer, &row.key, &why))?;
                last = Some(row);
                if chunk.len() >= CHECKPOINT_READ_BYTES {
                    sink(std::mem::take(&mut chunk))?;
                    if self.failed.load(Ordering::Relaxed) {
                        return Ok(tallies);
                    }
                }
            }
            if let (Err(why), Some(row)) = (reader.finish(), last) {
                return Err(self.damaged(row.layer, &row.key, &why));
            }
            // Every shard reads those, and they count once.
            if !is_other || shard == 0 {
                add(&mut tallies, &rows.tallies);
            }
        }
        if !chunk.is_empty() {
            sink(chunk)?;
        }
        Ok(tallies)
    }

    /// Counts a record; answers whether the shard gets it.
    fn wants(&self, shard: usize, record: &Record<'_>) -> bool {
        match record {
            Record::Entry(_) => {
                let entries = self.entries.fetch_add(1, Ordering::Relaxed) + 1;
                if entries.is_multiple_of(PROGRESS_ENTRIES) || entries == self.meta.entries {
                    (self.progress)(entries, self.meta.entries);
                }
                true
            }
            Record::Tombstones(tombs) => tombs
                .iter()
                .any(|(slot, _)| shard_of(slot, self.shards) == shard),
            _ => true,
        }
    }

    /// Whether every row was there that was written, and every entry that the shards had.
    fn is_whole(&self, tallies: &[Tally]) -> Result<(), Fatal> {
        for (layer, found) in self.meta.layers.iter().zip(tallies) {
            if layer.tally != *found {
                let what = format!(
                    "checkpoint {}: found {} rows with checksum {:016x}, expected {} with {:016x}",
                    layer.image_name(),
                    found.rows,
                    found.sum,
                    layer.tally.rows,
                    layer.tally.sum
                );
                return Err(Fatal::Corrupt { what });
            }
        }
        let (found, written) = (self.entries.load(Ordering::Relaxed), self.meta.entries);
        if found != written {
            let what = format!(
                "checkpoint {}: found {found} entries, expected {written}",
                image_name(self.meta.generation)
            );
            return Err(Fatal::Corrupt { what });
        }
        Ok(())
    }

    fn damaged(&self, layer: usize, row: &[u8], why: &ImageError) -> Fatal {
        Fatal::Corrupt {
            what: format!(
                "checkpoint {}: row {}: {}",
                self.meta.layers[layer].image_name(),
                name(row),
                why.0
            ),
        }
    }

    fn fault(&self, fault: Fault) -> Fatal {
        let error = match fault.what {
            FaultKind::Damaged(why) => return self.damaged(fault.layer, &fault.row, &why),
            FaultKind::Unreadable(error) => error,
        };
        match self.checkpoint_db.fatal(error) {
            Fatal::Corrupt { what } => Fatal::Corrupt {
                what: format!(
                    "{what} ({}, after row {})",
                    self.meta.layers[fault.layer].image_name(),
                    name(&fault.row)
                ),
            },
            other => other,
        }
    }
}

/// How a row is named to a person: slot, database, form, and what follows.
fn name(key: &[u8]) -> String {
    match key.split_first_chunk::<4>() {
        Some(([high, low, db, form], rest)) => format!(
            "slot {} database {db} form {form} \"{}\"",
            u16::from_be_bytes([*high, *low]),
            rest[..rest.len().min(64)].escape_ascii()
        ),
        None => "(the first)".into(),
    }
}
