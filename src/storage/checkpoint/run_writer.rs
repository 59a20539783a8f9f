//! Writes one *layer* of a checkpoint (a full base or an increment) to disk as sorted runs, as in an external merge
//! sort. The input is *chunks*: batches of serialized *records*, each an *entry* (a Redis key with its value) or
//! metadata. The output is *rows*: fjall key-value pairs (`row.rs`).
//!
//! Chunks arrive in the order of the shards' hash tables. Each run is sorted by row key and ingested directly as
//! SSTables, bypassing fjall's journal and memtable, so a row is written only once. The key ranges of runs overlap, and
//! reads merge them.
//!
//! Each part of a large value becomes a row of a multi-part record as it arrives. The record's first row follows last,
//! because it holds the length.

use std::collections::HashMap;
use std::io;

use fjall::Keyspace;

use crate::base::disk;
use crate::base::limits::{
    CHECKPOINT_PACKED_RECORD_BYTES_MAX, CHECKPOINT_PACKED_ROW_BYTES, CHECKPOINT_RESERVE_BYTES,
    CHECKPOINT_SORT_BYTES_MAX, CHECKPOINT_SORT_BYTES_MIN, CHECKPOINT_SORT_MEMORY_DIVISOR,
};
use crate::data::value::chunk::{
    self, ChunkReader, ENTRY_KEY_OFFSET, EntryHasher, EntryHead, PART_BYTES_OFFSET,
    PART_NUMBER_OFFSET, REMOVED_KEY_OFFSET, Record, ValuePart, ValueStart, read_record,
};
use crate::data::value::{DeserializeError, Digest};
use crate::rt::memory;
use crate::storage::lsm::to_io_error;

use super::meta::Layer;
use super::row::{RowPrefix, RowWriter, hashed_name, needs_multipart};

/// Writes the rows of one checkpoint.
pub(super) struct SortedRunWriter<'d> {
    keyspace: &'d Keyspace,
    layer: Layer,
    run: PendingRun,
    /// The memory limit of a run.
    run_bytes_max: usize,
    row_writer: RowWriter,
    /// The last number given to a multi-part record, metadata record or packed row, to make its row key unique. Each
    /// layer of a checkpoint has its own range of numbers.
    last_record_number: u64,
    digest: Digest,
    /// The entry count that the shards reported.
    expected_entries: u64,
    /// Whether several short entries are packed into one row.
    use_packed_rows: bool,
    /// The large values that have started and not ended, by value id.
    open_values: HashMap<u64, OpenValue>,
}

/// An entry whose value arrives in parts.
struct OpenValue {
    db: u8,
    key: Box<[u8]>,
    expires_at_ms: u64,
    version: u64,
    record_number: u64,
    part_prefix: RowPrefix,
    part_count: u32,
    value_len: u64,
    /// Only if the parts arrive in order, as in a received checkpoint. No other checkpoint's digest is compared.
    hasher: Option<EntryHasher>,
}

/// A summary of the written layer.
#[derive(Clone)]
pub(super) struct LayerSummary {
    /// The digest of this layer only.
    pub digest: Digest,
    /// The entry count of the entire checkpoint, across all layers.
    pub total_entries: u64,
    pub layer: Layer,
}

/// Buffered chunks, to be sorted and written as one run.
#[derive(Default)]
struct PendingRun {
    chunks: Vec<Vec<u8>>,
    bytes: usize,
    rows: Vec<PendingRow>,
    has_removals: bool,
}

/// A pending row, which points into the run's chunks.
struct PendingRow {
    prefix: RowPrefix,
    name: ChunkSpan,
    content: RowContent,
}

enum RowContent {
    /// A record, or a part of one.
    Record(ChunkSpan),
    /// A record that is written as several rows. Only the span's start is meaningful.
    Multipart(ChunkSpan),
    /// An entry row that only refers to the multi-part record with this number.
    Reference(u64),
    /// A tombstone for a deleted key.
    Removal,
    /// A short record that shares a row with its neighbours in the same slot and database.
    Packed(ChunkSpan),
}

/// A byte range in one of a run's chunks. `len` is meaningful only for data that fits in one row.
#[derive(Clone, Copy, Default)]
struct ChunkSpan {
    chunk_index: u32,
    len: u32,
    offset: usize,
}

const _: () = assert!(size_of::<PendingRow>() <= 56);

impl<'d> SortedRunWriter<'d> {
    /// Starts an empty layer in the keyspace that has `number`.
    pub fn new(keyspace: &'d Keyspace, number: u64, use_packed_rows: bool) -> Self {
        let run_bytes = (memory::used_bytes() / CHECKPOINT_SORT_MEMORY_DIVISOR) as usize;
        SortedRunWriter {
            keyspace,
            layer: Layer {
                number,
                ..Layer::default()
            },
            run: PendingRun::default(),
            run_bytes_max: run_bytes.clamp(CHECKPOINT_SORT_BYTES_MIN, CHECKPOINT_SORT_BYTES_MAX),
            row_writer: RowWriter::default(),
            last_record_number: number << 32,
            digest: Digest::default(),
            expected_entries: 0,
            use_packed_rows,
            open_values: HashMap::new(),
        }
    }

    /// Adds a chunk's records to the pending run, and writes the run once it is full.
    pub fn add_chunk(&mut self, chunk: Vec<u8>) -> io::Result<()> {
        let mut reader = ChunkReader::new(&chunk).map_err(chunk_error)?;
        let mut record_span = ChunkSpan {
            chunk_index: self.run.chunks.len() as u32,
            offset: chunk.len() - reader.remaining_bytes(),
            len: 0,
        };
        let mut side_buffers = Vec::new();
        while let Some((record, bytes)) = reader.next_record().map_err(chunk_error)? {
            record_span.len = bytes.len() as u32;
            match record {
                Record::Entry(entry)
                    if self.use_packed_rows
                        && bytes.len() <= CHECKPOINT_PACKED_RECORD_BYTES_MAX =>
                {
                    self.digest += entry.digest();
                    let name =
                        record_span.name_span(ENTRY_KEY_OFFSET, entry.key, &mut side_buffers);
                    let prefix = RowPrefix::for_pack(entry.db, entry.key);
                    self.run.add(prefix, name, RowContent::Packed(record_span));
                }
                Record::Entry(entry) => {
                    self.digest += entry.digest();
                    let name =
                        record_span.name_span(ENTRY_KEY_OFFSET, entry.key, &mut side_buffers);
                    let prefix = RowPrefix::for_entry(entry.db, entry.key);
                    if needs_multipart(bytes) {
                        self.last_record_number += 1;
                        let parts =
                            RowPrefix::for_multipart(entry.db, entry.key, self.last_record_number);
                        self.run
                            .add(prefix, name, RowContent::Reference(self.last_record_number));
                        self.run.add(
                            parts,
                            ChunkSpan::default(),
                            RowContent::Multipart(record_span),
                        );
                    } else {
                        self.run.add(prefix, name, RowContent::Record(record_span));
                    }
                }
                Record::ValueStart(start) => self.start_value(start)?,
                Record::ValuePart(part) => self.add_part(part, record_span)?,
                Record::ValueEnd { id, part_count } => {
                    self.end_value(id, part_count, record_span, &mut side_buffers)?;
                }
                Record::RemovedKey { db, key } => {
                    let name = record_span.name_span(REMOVED_KEY_OFFSET, key, &mut side_buffers);
                    let prefix = RowPrefix::for_removal(self.layer.removal_run_count, db, key);
                    self.run.add(prefix, name, RowContent::Removal);
                    self.run.has_removals = true;
                }
                Record::Patch(..) => {
                    return Err(chunk_error(DeserializeError("a patch in a snapshot")));
                }
                Record::InheritedRange(range) => self.layer.inherited_ranges.push(range),
                Record::Database { db, entries, .. } => {
                    self.expected_entries += entries;
                    self.add_metadata_record(db, record_span);
                }
                Record::Catalog(catalog) => {
                    self.digest += Digest::of_catalog(catalog);
                    self.add_metadata_record(0, record_span);
                }
                Record::Tombstones(tombs) => self.add_metadata_record(tombs.db, record_span),
                Record::DeletedKeys(list) => self.add_metadata_record(list.db, record_span),
                Record::UnconfirmedPop(pop) => self.add_metadata_record(pop.info.db, record_span),
                Record::CancelledPop(_) => self.add_metadata_record(0, record_span),
            }
            record_span.offset += bytes.len();
        }
        self.run.bytes += chunk.len();
        self.run.chunks.push(chunk);
        self.run.chunks.append(&mut side_buffers);
        if self.run.memory_bytes() >= self.run_bytes_max {
            self.write_run()?;
        }
        Ok(())
    }

    fn start_value(&mut self, start: ValueStart<'_>) -> io::Result<()> {
        let head = start.head;
        self.last_record_number += 1;
        let value = OpenValue {
            db: head.db,
            key: head.key.into(),
            expires_at_ms: head.expires_at_ms,
            version: head.version,
            record_number: self.last_record_number,
            part_prefix: RowPrefix::for_multipart(head.db, head.key, self.last_record_number),
            part_count: 0,
            value_len: 0,
            hasher: start.value_len.map(|len| EntryHasher::new(head, len)),
        };
        match self.open_values.insert(start.id, value) {
            None => Ok(()),
            Some(_) => Err(parts_error()),
        }
    }

    fn add_part(&mut self, part: ValuePart<'_>, record: ChunkSpan) -> io::Result<()> {
        let value = self.open_values.get_mut(&part.id).ok_or_else(parts_error)?;
        value.part_count += 1;
        value.value_len += part.bytes.len() as u64;
        if let Some(hasher) = &mut value.hasher {
            hasher.update(part.bytes);
        }
        let number = record.within(PART_NUMBER_OFFSET, size_of::<u32>());
        let bytes = record.within(PART_BYTES_OFFSET, part.bytes.len());
        self.run
            .add(value.part_prefix, number, RowContent::Record(bytes));
        Ok(())
    }

    /// Adds the entry's row, and the first row of its multi-part record.
    fn end_value(
        &mut self,
        id: u64,
        part_count: u32,
        record: ChunkSpan,
        side_buffers: &mut Vec<Vec<u8>>,
    ) -> io::Result<()> {
        let value = self.open_values.remove(&id);
        let value = value.filter(|value| value.part_count == part_count);
        let value = value.ok_or_else(parts_error)?;
        let hasher = value.hasher.as_ref();
        self.digest += hasher.map_or(Digest::of_entry_hash(0), EntryHasher::finish);
        let head = EntryHead {
            db: value.db,
            key: &value.key,
            expires_at_ms: value.expires_at_ms,
            version: value.version,
        };
        let record_len = (ENTRY_KEY_OFFSET + head.key.len()) as u64 + value.value_len;
        let mut first_row = record_len.to_le_bytes().to_vec();
        chunk::put_entry_head(&mut first_row, head, value.value_len);
        let first_row = record.side_buffer(first_row, side_buffers);
        let number = record.side_buffer(0u32.to_be_bytes().to_vec(), side_buffers);
        self.run
            .add(value.part_prefix, number, RowContent::Record(first_row));
        let name = hashed_name(head.key).unwrap_or_else(|| head.key.to_vec());
        self.run.add(
            RowPrefix::for_entry(head.db, head.key),
            record.side_buffer(name, side_buffers),
            RowContent::Reference(value.record_number),
        );
        Ok(())
    }

    fn add_metadata_record(&mut self, db: u8, record: ChunkSpan) {
        self.last_record_number += 1;
        let prefix = RowPrefix::for_metadata(db, self.last_record_number);
        self.run
            .add(prefix, ChunkSpan::default(), RowContent::Record(record));
    }

    /// Makes the rows durable. Idempotent.
    ///
    /// # Errors
    /// The rows cannot be written, or the entry count differs from what the shards reported.
    pub fn complete(&mut self) -> io::Result<LayerSummary> {
        if !self.open_values.is_empty() {
            return Err(parts_error());
        }
        let (found, announced) = (self.digest.entry_count(), self.expected_entries);
        // An incremental layer may hold fewer entries than the total.
        if found > announced || (found < announced && self.layer.inherited_ranges.is_empty()) {
            return Err(io::Error::other(format!(
                "captured {found} entries, expected {announced}: this is a bug"
            )));
        }
        if !self.run.rows.is_empty() {
            self.write_run()?;
        }
        self.layer.checksum = self.row_writer.checksum;
        self.layer.bytes = self.row_writer.written_bytes;
        Ok(LayerSummary {
            digest: self.digest,
            total_entries: announced,
            layer: self.layer.clone(),
        })
    }

    /// Sorts the pending run and writes it as SSTables, which are synced when this returns.
    fn write_run(&mut self) -> io::Result<()> {
        let needed_bytes = self.run.bytes as u64 + CHECKPOINT_RESERVE_BYTES;
        disk::require_free(self.keyspace.path(), needed_bytes)?;
        let mut run = std::mem::take(&mut self.run);
        let chunks = run.chunks;
        run.rows.sort_unstable_by(|a, b| {
            a.prefix
                .cmp(&b.prefix)
                .then_with(|| a.name.resolve(&chunks).cmp(b.name.resolve(&chunks)))
        });
        let mut tables = self.keyspace.start_ingestion().map_err(to_io_error)?;
        let mut previous: Option<&PendingRow> = None;
        let mut pack = Vec::new();
        for (index, item) in run.rows.iter().enumerate() {
            let name = item.name.resolve(&chunks);
            let is_duplicate = previous.is_some_and(|previous| {
                previous.prefix == item.prefix && previous.name.resolve(&chunks) == name
            });
            previous = Some(item);
            let emit = |key: &[u8], value: &[u8]| tables.write(key, value);
            let written = match item.content {
                // The key was removed, recreated and removed again.
                RowContent::Removal if is_duplicate => Ok(()),
                _ if is_duplicate => {
                    let reason = "an entry was captured twice: this is a bug";
                    return Err(io::Error::other(reason));
                }
                RowContent::Removal => self.row_writer.emit_record(&item.prefix, name, &[], emit),
                RowContent::Record(record) => {
                    let record = record.resolve(&chunks);
                    self.row_writer
                        .emit_record(&item.prefix, name, record, emit)
                }
                RowContent::Packed(record) => {
                    pack.extend_from_slice(record.resolve(&chunks));
                    let next = run.rows.get(index + 1);
                    if pack.len() < CHECKPOINT_PACKED_ROW_BYTES
                        && next.is_some_and(|next| next.prefix == item.prefix)
                    {
                        continue;
                    }
                    self.last_record_number += 1;
                    let written = self.row_writer.emit_record(
                        &item.prefix.with_number(self.last_record_number),
                        &[],
                        &pack,
                        emit,
                    );
                    pack.clear();
                    written
                }
                RowContent::Reference(number) => {
                    self.row_writer
                        .emit_reference(&item.prefix, name, number, emit)
                }
                RowContent::Multipart(start) => {
                    let chunk = &chunks[start.chunk_index as usize][start.offset..];
                    let (_, length) = read_record(chunk).map_err(chunk_error)?;
                    self.row_writer
                        .emit_multipart(&item.prefix, &chunk[..length], emit)
                }
            };
            written.map_err(to_io_error)?;
        }
        self.layer.removal_run_count += run.has_removals as u16;
        // Reuse the allocation for the next run.
        run.rows.clear();
        self.run.rows = run.rows;
        tables.finish().map_err(to_io_error)
    }
}

impl PendingRun {
    fn memory_bytes(&self) -> usize {
        self.bytes + self.rows.len() * size_of::<PendingRow>()
    }

    fn add(&mut self, prefix: RowPrefix, name: ChunkSpan, content: RowContent) {
        self.rows.push(PendingRow {
            prefix,
            name,
            content,
        });
    }
}

impl ChunkSpan {
    fn resolve(self, chunks: &[Vec<u8>]) -> &[u8] {
        let chunk = chunks.get(self.chunk_index as usize);
        let end = self.offset + self.len as usize;
        let bytes = chunk.and_then(|chunk| chunk.get(self.offset..end));
        bytes.unwrap_or_default()
    }

    /// The span of `len` bytes at `offset` in this record.
    fn within(self, offset: usize, len: usize) -> ChunkSpan {
        ChunkSpan {
            offset: self.offset + offset,
            len: len as u32,
            ..self
        }
    }

    /// Pushes `bytes` to `side_buffers`, which the caller appends to the run's chunks after this record's chunk, and
    /// returns their span.
    fn side_buffer(self, bytes: Vec<u8>, side_buffers: &mut Vec<Vec<u8>>) -> ChunkSpan {
        let len = bytes.len() as u32;
        side_buffers.push(bytes);
        ChunkSpan {
            chunk_index: self.chunk_index + side_buffers.len() as u32,
            len,
            offset: 0,
        }
    }

    /// Returns the span of the name that ends the row key: normally the Redis key at `key_offset` in this record. An
    /// overlong key is shortened with a hash instead.
    fn name_span(
        self,
        key_offset: usize,
        key: &[u8],
        side_buffers: &mut Vec<Vec<u8>>,
    ) -> ChunkSpan {
        match hashed_name(key) {
            None => self.within(key_offset, key.len()),
            Some(name) => self.side_buffer(name, side_buffers),
        }
    }
}

fn parts_error() -> io::Error {
    io::Error::other("the parts of a large value are incomplete: this is a bug")
}

fn chunk_error(error: DeserializeError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error.0)
}
