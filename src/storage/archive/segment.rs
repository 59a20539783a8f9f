//! Writes and reads segments. Each block after the header holds whole records:
//!
//! | bytes | meaning |
//! |---|---|
//! | 8, 8, 8 | term, leader and index |
//! | 1 | the record's kind (`raft/types.rs`) |
//! | 4, .. | the payload's length, and the payload as in the log |

use std::collections::VecDeque;
use std::io::Cursor;
use std::ops::Range;
use std::sync::LazyLock;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bytes::{Buf, BufMut, Bytes};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::base::limits::{
    ARCHIVE_BLOCK_BYTES, ARCHIVE_COMPRESSION_CPU_PERCENT, ARCHIVE_PREFETCH_SEGMENTS,
    ARCHIVE_SEGMENT_BYTES,
};
use crate::rt;
use crate::rt::memory::ExemptBytes;
use crate::storage::backup_store::Location;
use crate::storage::log::{Position, Record};

use super::folder::GroupFolder;
use super::head::Head;

use super::names::SegmentName;
use super::object::{
    FAST_ZSTD_LEVEL, ObjectEncoder, ObjectHeader, ObjectReader, ReplaySettings, ZSTD_LEVEL,
};

/// Covers an entry's time and random seed.
const FINGERPRINT_BYTES: usize = 64;

static CPUS: LazyLock<u32> =
    LazyLock::new(|| std::thread::available_parallelism().map_or(1, |count| count.get() as u32));

/// Tells apart the records that two histories have at one index. The term alone does not: a single node keeps its term
/// across a crash that loses unsynced entries.
pub fn fingerprint(record: &Record) -> u64 {
    let start = &record.payload[..record.payload.len().min(FINGERPRINT_BYTES)];
    xxh3_64_with_seed(start, record.position.term)
}

/// Collects the records that follow a head, in memory. One builder serves successive segments, because faulting in new
/// buffers would cost as much as the compression.
pub struct SegmentBuilder {
    name: SegmentName,
    settings: ReplaySettings,
    /// The head once this segment is stored.
    pub head: Head,
    object: ObjectEncoder,
    open_block: Vec<u8>,
    started: Instant,
    compression_time: Duration,
    exempt: ExemptBytes,
}

impl SegmentBuilder {
    pub fn new(head: Head, settings: ReplaySettings) -> SegmentBuilder {
        let mut builder = SegmentBuilder {
            name: SegmentName::default(),
            settings,
            head,
            object: ObjectEncoder::default(),
            open_block: Vec::new(),
            started: Instant::now(),
            compression_time: Duration::ZERO,
            exempt: ExemptBytes::default(),
        };
        builder.start_segment();
        builder
    }

    fn start_segment(&mut self) {
        let head = &self.head;
        self.name = SegmentName {
            timeline: head.timeline,
            start: head.next_index,
            end: head.next_index,
            ..SegmentName::default()
        };
        let header = ObjectHeader {
            settings: self.settings.clone(),
            previous_term: head.last_term,
            previous_fingerprint: head.last_fingerprint,
            membership: Vec::new(),
        };
        // Release the buffer after a huge entry, or once the load is gone.
        if !(ARCHIVE_BLOCK_BYTES..2 * ARCHIVE_SEGMENT_BYTES).contains(&self.object.bytes.len()) {
            self.object.bytes = Vec::new();
        }
        self.object.start(&header.to_json());
        (self.started, self.compression_time) = (Instant::now(), Duration::ZERO);
        self.exempt_from_maxmemory();
    }

    fn exempt_from_maxmemory(&mut self) {
        self.exempt
            .set((self.object.bytes.capacity() + self.open_block.capacity()) as u64);
    }

    /// # Panics
    /// If `record` is not the next one.
    pub fn push(&mut self, record: &Record, time_ms: Option<u64>) {
        let Position {
            term,
            leader,
            index,
        } = record.position;
        assert_eq!(index, self.name.end, "a hole in an archived segment");
        (self.name.end, self.head.next_index) = (index + 1, index + 1);
        (self.head.last_term, self.head.last_fingerprint) = (term, Some(fingerprint(record)));
        if let Some(time_ms) = time_ms {
            if !self.name.has_times() || time_ms < self.name.time_ms_min {
                self.name.time_ms_min = time_ms;
            }
            self.name.time_ms_max = self.name.time_ms_max.max(time_ms);
            self.head.complete_ms = time_ms;
        }
        for number in [term, leader, index] {
            self.open_block.put_u64_le(number);
        }
        self.open_block.put_u8(record.kind);
        self.open_block.put_u32_le(record.payload.len() as u32);
        self.open_block.put_slice(&record.payload);
        if self.open_block.len() >= ARCHIVE_BLOCK_BYTES {
            self.close_block();
        }
    }

    fn close_block(&mut self) {
        let now = Instant::now();
        let budget = (now - self.started) * *CPUS * ARCHIVE_COMPRESSION_CPU_PERCENT / 100;
        self.object.push(
            &self.open_block,
            if self.compression_time > budget {
                FAST_ZSTD_LEVEL
            } else {
                ZSTD_LEVEL
            },
        );
        self.compression_time += now.elapsed();
        self.open_block.clear();
        self.exempt_from_maxmemory();
    }

    pub fn is_full(&self) -> bool {
        self.object.bytes.len() >= ARCHIVE_SEGMENT_BYTES
    }

    /// Stores the segment, unless it is empty, and starts the next. The caller stores the head.
    ///
    /// # Errors
    /// The location is unavailable. The builder is then of no more use.
    pub fn store(&mut self, folder: &GroupFolder) -> Result<(), String> {
        if self.name.end > self.name.start {
            self.close_block();
            folder.put(&self.name.to_string(), &mut self.object)?;
        }
        self.start_segment();
        Ok(())
    }
}

fn take_record(block: &mut Bytes) -> Option<Record> {
    let position = Position {
        term: block.try_get_u64_le().ok()?,
        leader: block.try_get_u64_le().ok()?,
        index: block.try_get_u64_le().ok()?,
    };
    let (kind, length) = (
        block.try_get_u8().ok()?,
        block.try_get_u32_le().ok()? as usize,
    );
    (length <= block.len()).then(|| Record {
        position,
        kind,
        sync: true,
        payload: block.split_to(length),
    })
}

type Download = JoinHandle<Result<Option<Vec<u8>>, String>>;

/// Reads consecutive records. Each segment that it opens is verified to its end.
pub struct RecordReader {
    folder: GroupFolder,
    wanted: Range<u64>,
    /// The segments that are not opened yet, with their sizes. `downloads` belong to the first of them.
    segments: VecDeque<(SegmentName, u64)>,
    downloads: VecDeque<Download>,
    object: Option<ObjectReader>,
    block: Bytes,
    last_fingerprint: Option<u64>,
    /// The distinct settings of the segments that were opened.
    pub settings: Vec<ReplaySettings>,
    /// The stored size of the segments that were read.
    pub read_bytes: u64,
}

impl RecordReader {
    pub(super) fn new(
        folder: &GroupFolder,
        segments: VecDeque<(SegmentName, u64)>,
        wanted: Range<u64>,
    ) -> RecordReader {
        RecordReader {
            folder: folder.clone(),
            segments,
            wanted,
            downloads: VecDeque::new(),
            object: None,
            block: Bytes::new(),
            last_fingerprint: None,
            settings: Vec::new(),
            read_bytes: 0,
        }
    }

    /// # Errors
    /// A segment is missing or corrupt, or does not continue the one before it.
    pub fn next_record(&mut self) -> Result<Option<Record>, String> {
        loop {
            let Some(object) = &mut self.object else {
                if self.wanted.is_empty() {
                    return Ok(None);
                }
                self.open_next_segment()?;
                continue;
            };
            if self.block.is_empty() {
                match object.next_block()? {
                    Some(block) => self.block = block.into(),
                    None => {
                        self.read_bytes += self.object.take().map_or(0, |object| object.read_bytes)
                    }
                }
                continue;
            }
            let record = take_record(&mut self.block)
                .ok_or_else(|| format!("{}: invalid record", object.path))?;
            if record.position.index + 1 == self.wanted.start {
                check_link(
                    self.last_fingerprint,
                    Some(fingerprint(&record)),
                    &object.path,
                )?;
            } else if record.position.index == self.wanted.start && self.wanted.next().is_some() {
                self.last_fingerprint = Some(fingerprint(&record));
                return Ok(Some(record));
            }
        }
    }

    fn prefetch(&mut self) -> Result<(), String> {
        let mut earlier_bytes = 0;
        for (number, (name, bytes)) in self
            .segments
            .iter()
            .enumerate()
            .take(ARCHIVE_PREFETCH_SEGMENTS)
        {
            if number == self.downloads.len() && earlier_bytes < 2 * ARCHIVE_SEGMENT_BYTES as u64 {
                let (folder, name) = (self.folder.clone(), name.to_string());
                let thread = rt::spawn_thread("download", move || folder.download(&name));
                self.downloads.push_back(
                    thread.map_err(|error| format!("cannot start a download: {error}"))?,
                );
            }
            earlier_bytes += bytes;
        }
        Ok(())
    }

    fn open_next_segment(&mut self) -> Result<(), String> {
        if matches!(self.folder.location, Location::Bucket(..)) {
            self.prefetch()?;
        }
        let Some((segment, _)) = self.segments.pop_front() else {
            return Err(self
                .folder
                .describe("", format_args!("entry {} is missing", self.wanted.start)));
        };
        let name = segment.to_string();
        let mut object = match self.downloads.pop_front().map(JoinHandle::join) {
            Some(Ok(Ok(Some(bytes)))) => self.folder.reader(&name, Box::new(Cursor::new(bytes))),
            // This repeats a failed download, and reports its error.
            _ => self.folder.open(&name)?,
        };
        let header = object.read_header(ObjectHeader::from_json)?;
        if segment.start == self.wanted.start {
            check_link(
                self.last_fingerprint,
                header.previous_fingerprint,
                &object.path,
            )?;
        }
        if !self.settings.contains(&header.settings) {
            self.settings.push(header.settings);
        }
        self.object = Some(object);
        Ok(())
    }
}

fn check_link(expected: Option<u64>, found: Option<u64>, path: &str) -> Result<(), String> {
    match expected.zip(found) {
        Some((expected, found)) if expected != found => Err(format!(
            "{path}: it belongs to another history than the segment before it"
        )),
        _ => Ok(()),
    }
}
