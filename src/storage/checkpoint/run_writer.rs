//! Writes chunks to disk as sorted runs.
//!
//! Chunks arrive in the order of the shards' tables. Each run is sorted into row order and ingested
//! as tables of its own, bypassing the storage engine's journal and memtable: a row is written once.
//! Runs overlap; reads merge them.

use std::io;

use fjall::Keyspace;

use crate::base::disk;
use crate::base::limits::{
    CHECKPOINT_PACK_BYTES, CHECKPOINT_PACKED_BYTES_MAX, CHECKPOINT_RESERVE_BYTES,
    CHECKPOINT_RUN_BYTES_MAX, CHECKPOINT_RUN_BYTES_MIN, CHECKPOINT_RUN_DIVISOR,
};
use crate::data::value::chunk::{ChunkReader, ENTRY_KEY_AT, REMOVED_KEY_AT, Record, read_record};
use crate::data::value::{Digest, ImageError};
use crate::rt::memory;
use crate::storage::lsm::io_error;

use super::meta::Layer;
use super::row::{RowPrefix, RowWriter, is_long, long_name};

/// Writes the rows of one checkpoint.
pub(super) struct RunWriter<'d> {
    image: &'d Keyspace,
    layer: Layer,
    run: Run,
    /// The memory limit of a run.
    run_bytes: usize,
    rows: RowWriter,
    /// The last record number assigned. Each generation has its own range.
    number: u64,
    digest: Digest,
    /// The entry count that the shards reported.
    expected_entries: u64,
    /// Short entries go into packs.
    packs: bool,
}

/// A summary of the written layer.
#[derive(Clone)]
pub(super) struct WrittenRuns {
    /// Covers this layer only.
    pub digest: Digest,
    /// Covers all layers.
    pub entries: u64,
    pub layer: Layer,
}

/// Chunks that wait to be written together.
#[derive(Default)]
struct Run {
    chunks: Vec<Vec<u8>>,
    bytes: usize,
    items: Vec<Item>,
    has_removed: bool,
}

/// A pending row, which points into the run's chunks.
struct Item {
    prefix: RowPrefix,
    name: Span,
    content: Content,
}

enum Content {
    Record(Span),
    /// The start of a multi-part record.
    Parts(Span),
    /// The number of a multi-part record.
    Reference(u64),
    Removed,
    /// A record in the pack of its neighbours.
    Packed(Span),
}

/// A byte range in one of a run's chunks. `bytes` is meaningful only for data that fits in one row.
#[derive(Clone, Copy, Default)]
struct Span {
    chunk: u32,
    bytes: u32,
    at: usize,
}

const _: () = assert!(size_of::<Item>() <= 56);

impl<'d> RunWriter<'d> {
    /// Starts an empty base or layer for `generation`.
    pub fn new(image: &'d Keyspace, generation: u64, packs: bool) -> Self {
        let run_bytes = (memory::in_use() / CHECKPOINT_RUN_DIVISOR) as usize;
        RunWriter {
            image,
            layer: Layer {
                generation,
                ..Layer::default()
            },
            run: Run::default(),
            run_bytes: run_bytes.clamp(CHECKPOINT_RUN_BYTES_MIN, CHECKPOINT_RUN_BYTES_MAX),
            rows: RowWriter::default(),
            number: generation << 32,
            digest: Digest::default(),
            expected_entries: 0,
            packs,
        }
    }

    /// Takes the records of a chunk, and writes a run when it is full.
    pub fn chunk(&mut self, chunk: Vec<u8>) -> io::Result<()> {
        let mut reader = ChunkReader::new(&chunk).map_err(bad_chunk)?;
        let mut record_span = Span {
            chunk: self.run.chunks.len() as u32,
            at: chunk.len() - reader.rest_bytes(),
            bytes: 0,
        };
        let mut long_names = Vec::new();
        while let Some((record, bytes)) = reader.next_record().map_err(bad_chunk)? {
            record_span.bytes = bytes.len() as u32;
            match record {
                Record::Entry(entry)
                    if self.packs && bytes.len() <= CHECKPOINT_PACKED_BYTES_MAX =>
                {
                    self.digest += entry.digest();
                    let name = record_span.key(ENTRY_KEY_AT, entry.key, &mut long_names);
                    let prefix = RowPrefix::of_packed(entry.db, entry.key);
                    self.run.add(prefix, name, Content::Packed(record_span));
                }
                Record::Entry(entry) => {
                    self.digest += entry.digest();
                    let name = record_span.key(ENTRY_KEY_AT, entry.key, &mut long_names);
                    let prefix = RowPrefix::of_entry(entry.db, entry.key);
                    if is_long(bytes) {
                        self.number += 1;
                        let parts = RowPrefix::of_parts(entry.db, entry.key, self.number);
                        self.run.add(prefix, name, Content::Reference(self.number));
                        self.run
                            .add(parts, Span::default(), Content::Parts(record_span));
                    } else {
                        self.run.add(prefix, name, Content::Record(record_span));
                    }
                }
                Record::Removed { db, key } => {
                    let name = record_span.key(REMOVED_KEY_AT, key, &mut long_names);
                    let prefix = RowPrefix::of_removed(self.layer.removed_runs, db, key);
                    self.run.add(prefix, name, Content::Removed);
                    self.run.has_removed = true;
                }
                Record::Inherited(range) => self.layer.inherited.push(range),
                Record::Database { db, entries, .. } => {
                    self.expected_entries += entries;
                    self.add_meta(db, record_span);
                }
                Record::Catalog(image) => {
                    self.digest += Digest::of_catalog(image);
                    self.add_meta(0, record_span);
                }
                Record::Tombstones(tombs) => self.add_meta(tombs.db, record_span),
            }
            record_span.at += bytes.len();
        }
        self.run.bytes += chunk.len();
        self.run.chunks.push(chunk);
        self.run.chunks.append(&mut long_names);
        if self.run.memory_bytes() >= self.run_bytes {
            self.write_run()?;
        }
        Ok(())
    }

    fn add_meta(&mut self, db: u8, record: Span) {
        self.number += 1;
        let prefix = RowPrefix::of_meta(db, self.number);
        self.run
            .add(prefix, Span::default(), Content::Record(record));
    }

    /// Makes the rows durable. Idempotent.
    ///
    /// # Errors
    /// When they cannot be written, or when entries are missing.
    pub fn complete(&mut self) -> io::Result<WrittenRuns> {
        let (found, announced) = (self.digest.entries(), self.expected_entries);
        // An incremental layer may hold fewer entries than the total.
        if found > announced || (found < announced && self.layer.inherited.is_empty()) {
            return Err(io::Error::other(format!(
                "captured {found} entries, expected {announced}: this is a bug"
            )));
        }
        if !self.run.items.is_empty() {
            self.write_run()?;
        }
        self.layer.checksum = self.rows.checksum;
        self.layer.bytes = self.rows.bytes;
        Ok(WrittenRuns {
            digest: self.digest,
            entries: announced,
            layer: self.layer.clone(),
        })
    }

    /// Writes the run as tables, synced when this returns.
    fn write_run(&mut self) -> io::Result<()> {
        let needed_bytes = self.run.bytes as u64 + CHECKPOINT_RESERVE_BYTES;
        disk::require_free(self.image.path(), needed_bytes)?;
        let mut run = std::mem::take(&mut self.run);
        let chunks = run.chunks;
        run.items.sort_unstable_by(|a, b| {
            a.prefix
                .cmp(&b.prefix)
                .then_with(|| a.name.of(&chunks).cmp(b.name.of(&chunks)))
        });
        let mut tables = self.image.start_ingestion().map_err(io_error)?;
        let mut previous: Option<&Item> = None;
        let mut pack = Vec::new();
        for (at, item) in run.items.iter().enumerate() {
            let name = item.name.of(&chunks);
            let is_duplicate = previous.is_some_and(|previous| {
                previous.prefix == item.prefix && previous.name.of(&chunks) == name
            });
            previous = Some(item);
            let emit = |key: &[u8], value: &[u8]| tables.write(key, value);
            let written = match item.content {
                // The key was removed, recreated and removed again.
                Content::Removed if is_duplicate => Ok(()),
                _ if is_duplicate => {
                    let reason = "an entry was captured twice: this is a bug";
                    return Err(io::Error::other(reason));
                }
                Content::Removed => self.rows.record(&item.prefix, name, &[], emit),
                Content::Record(record) => {
                    let record = record.of(&chunks);
                    self.rows.record(&item.prefix, name, record, emit)
                }
                Content::Packed(record) => {
                    pack.extend_from_slice(record.of(&chunks));
                    let next = run.items.get(at + 1);
                    if pack.len() < CHECKPOINT_PACK_BYTES
                        && next.is_some_and(|next| next.prefix == item.prefix)
                    {
                        continue;
                    }
                    self.number += 1;
                    let written =
                        self.rows
                            .record(&item.prefix.numbered(self.number), &[], &pack, emit);
                    pack.clear();
                    written
                }
                Content::Reference(number) => self.rows.reference(&item.prefix, name, number, emit),
                Content::Parts(start) => {
                    let chunk = &chunks[start.chunk as usize][start.at..];
                    let (_, length) = read_record(chunk).map_err(bad_chunk)?;
                    self.rows.parts(&item.prefix, &chunk[..length], emit)
                }
            };
            written.map_err(io_error)?;
        }
        self.layer.removed_runs += run.has_removed as u16;
        // Reuse the allocation for the next run.
        run.items.clear();
        self.run.items = run.items;
        tables.finish().map_err(io_error)
    }
}

impl Run {
    fn memory_bytes(&self) -> usize {
        self.bytes + self.items.len() * size_of::<Item>()
    }

    fn add(&mut self, prefix: RowPrefix, name: Span, content: Content) {
        self.items.push(Item {
            prefix,
            name,
            content,
        });
    }
}

impl Span {
    fn of(self, chunks: &[Vec<u8>]) -> &[u8] {
        let chunk = chunks.get(self.chunk as usize);
        let end = self.at + self.bytes as usize;
        let bytes = chunk.and_then(|chunk| chunk.get(self.at..end));
        bytes.unwrap_or_default()
    }

    /// Returns the span of the name for the key at offset `at` in this record. A shortened name is pushed to
    /// `long_names`, which the caller appends after this chunk.
    fn key(self, at: usize, key: &[u8], long_names: &mut Vec<Vec<u8>>) -> Span {
        let Some(name) = long_name(key) else {
            return Span {
                at: self.at + at,
                bytes: key.len() as u32,
                ..self
            };
        };
        let bytes = name.len() as u32;
        long_names.push(name);
        Span {
            chunk: self.chunk + long_names.len() as u32,
            bytes,
            at: 0,
        }
    }
}

fn bad_chunk(error: ImageError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error.0)
}
