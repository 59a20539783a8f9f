//! The encoding of log records as fjall rows, and the recovery scan when the log opens.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use fjall::{Keyspace, PersistMode};

use crate::base::error::Fatal;
use crate::storage::log::shutdown_marker::PreviousShutdown;
use crate::storage::lsm::{self, to_fatal, to_io_error};

use super::super::cache::MaxByIndex;
use super::super::{Position, Record, Recovery, RecoveryProgress, TruncatedTail};
use super::committer::RowSummary;
use super::end::{EndFile, EndIndexes};
use super::engine::FjallEngine;

/// Folder of the database inside the log's directory.
pub(super) const DATABASE_DIR: &str = "rows";

/// Whether `directory` contains a fjall log.
pub(in crate::storage::log) fn exists_in(directory: &Path) -> bool {
    directory.join(DATABASE_DIR).exists()
}
pub(super) const PURGED_KEY: &str = "purged";
const POSITION_BYTES: usize = 24;
const ROW_HEADER_BYTES: usize = 21;
/// The number of rows between two calls of the `progress` callback.
const PROGRESS_INTERVAL_ROWS: u64 = 4096;

/// The state recovered from the directory.
pub(super) struct RecoveredRows {
    pub(super) engine: FjallEngine,
    pub(super) end_file: EndFile,
    pub(super) row_sizes: VecDeque<u64>,
    pub(super) row_summary: RowSummary,
    /// The position of the last purged record.
    pub(super) purged: Option<Position>,
    /// The position of the last record, or of the last purged one if there are no rows.
    pub(super) last: Option<Position>,
    /// The log index of the first row.
    pub(super) first_index: Option<u64>,
    truncated_tail: Option<TruncatedTail>,
    is_new: bool,
}

impl RecoveredRows {
    pub(super) fn to_recovery_report(&self, last_shutdown: PreviousShutdown) -> Recovery {
        Recovery {
            record_count: self.row_sizes.len() as u64,
            was_clean_shutdown: last_shutdown.clean_shutdown_end.is_some(),
            rebooted_or_write_failed: last_shutdown.rebooted_or_write_failed,
            truncated_tail: self.truncated_tail.clone(),
            acked_records_may_be_lost: last_shutdown.acked_records_may_be_lost(self.is_new),
        }
    }
}

pub(super) fn recover(
    directory: &Path,
    last_shutdown: PreviousShutdown,
    progress: &mut dyn FnMut(RecoveryProgress),
) -> Result<RecoveredRows, Fatal> {
    let path = directory.join(DATABASE_DIR);
    let is_new = !path.exists();
    let failed = |error| to_fatal(&path, error);
    let engine = FjallEngine::open(&path)?;
    let purged = match engine.state.get(PURGED_KEY).map_err(failed)? {
        Some(bytes) => Some(decode_position(&bytes).ok_or_else(|| Fatal::Corrupt {
            what: format!(
                "{}: the row `purged` has {} bytes",
                path.display(),
                bytes.len()
            ),
        })?),
        None => None,
    };
    let (end_file, end) =
        EndFile::open(directory).map_err(|error| Fatal::io("opening", directory, error))?;
    let mut recovered = RecoveredRows {
        engine,
        end_file,
        row_sizes: VecDeque::new(),
        row_summary: RowSummary::default(),
        purged,
        last: None,
        first_index: None,
        truncated_tail: None,
        is_new,
    };
    lsm::catch_corruption_panic(&path, || recovered.scan(&path, progress))?;
    recovered.check_end(&path, end, last_shutdown)?;
    let synced = recovered
        .engine
        .database
        .persist(PersistMode::SyncAll)
        .map_err(failed);
    synced?;
    recovered
        .end_file
        .update_after_commit(recovered.row_summary.end_index, true)
        .map_err(|error| Fatal::io("writing to", directory, error))?;
    Ok(recovered)
}

impl RecoveredRows {
    /// Reads every row in order, and verifies its checksum and that the indexes have no gap.
    fn scan(
        &mut self,
        path: &Path,
        progress: &mut dyn FnMut(RecoveryProgress),
    ) -> Result<(), Fatal> {
        let bytes_total = self.engine.database.disk_space().unwrap_or(0);
        let mut next = self.purged.map(|purged| purged.index + 1);
        let corrupt = |what: String| Fatal::Corrupt {
            what: format!("{}: {what}", path.display()),
        };
        for row in self.engine.rows.iter() {
            let (key, value) = row.into_inner().map_err(|error| to_fatal(path, error))?;
            let last_valid = match self.last {
                Some(last) => format!("the last valid record is index {}", last.index),
                None => "no valid record precedes it".to_owned(),
            };
            let record = decode_row(&key, &value).ok_or_else(|| {
                let name = match next {
                    Some(next) => format!("the row of index {next}"),
                    None => "the first row".to_owned(),
                };
                corrupt(format!("checksum mismatch in {name} ({last_valid})"))
            })?;
            let index = record.position.index;
            if let Some(next) = next
                && index != next
            {
                return Err(corrupt(format!(
                    "the row of index {next} is missing, but index {index} is present ({last_valid})"
                )));
            }
            next = Some(index + 1);
            self.first_index.get_or_insert(index);
            self.last = Some(record.position);
            self.row_sizes.push_back(value.len() as u64);
            self.row_summary.bytes += value.len() as u64;
            if (self.row_sizes.len() as u64).is_multiple_of(PROGRESS_INTERVAL_ROWS) {
                progress(RecoveryProgress {
                    bytes_done: self.row_summary.bytes.min(bytes_total),
                    bytes_total,
                });
            }
        }
        self.last = self.last.max_by_index(self.purged);
        self.row_summary.end_index = self.last.map_or(0, |last| last.index + 1);
        progress(RecoveryProgress {
            bytes_done: bytes_total,
            bytes_total,
        });
        Ok(())
    }

    /// Fails if rows are missing at the end of the log, compared with the indexes stored in the `end` file and in the
    /// shutdown marker. Unsynced rows lost in a machine crash are reported as a truncated tail instead.
    fn check_end(
        &mut self,
        path: &Path,
        expected: EndIndexes,
        last_shutdown: PreviousShutdown,
    ) -> Result<(), Fatal> {
        let end = self.row_summary.end_index;
        let closed = last_shutdown
            .clean_shutdown_end
            .filter(|&closed| closed > 1);
        let lost = match () {
            () if end < expected.synced => Some((expected.synced, "synced")),
            () if end < expected.committed && !last_shutdown.rebooted_or_write_failed => {
                Some((expected.committed, "written"))
            }
            () => closed
                .filter(|&closed| end < closed)
                .map(|closed| (closed, "present at a clean shutdown")),
        };
        if let Some((lost, how)) = lost {
            return Err(Fatal::Corrupt {
                what: format!(
                    "{}: the log ends before index {end}, but index {} was {how}: a journal or table of the \
                     database is corrupt",
                    path.display(),
                    lost - 1
                ),
            });
        }
        if end < expected.committed {
            self.truncated_tail = Some(TruncatedTail {
                file: PathBuf::from(path),
                offset: 0,
                bytes: 0,
                machine_crash: true,
            });
        }
        Ok(())
    }
}

/// Reads records from the database, oldest first; see [`crate::storage::log::Log::read`]. Blocks.
pub(super) fn read(
    rows: &Keyspace,
    range: Range<u64>,
    bytes_max: usize,
) -> io::Result<Vec<Record>> {
    let mut records: Vec<Record> = Vec::new();
    let mut bytes = 0;
    let keys = range.start.to_be_bytes()..range.end.to_be_bytes();
    for (next, row) in (range.start..).zip(rows.range(keys)) {
        let (key, value) = row.into_inner().map_err(to_io_error)?;
        let record = decode_row(&key, &value).ok_or_else(|| {
            io::Error::new(
                io::ErrorKind::InvalidData,
                format!("checksum mismatch in the log row of index {next}"),
            )
        })?;
        if record.position.index != next {
            return Err(io::Error::new(
                io::ErrorKind::NotFound,
                format!("log index {next} is missing (purged during the read?)"),
            ));
        }
        bytes += record.payload.len();
        if bytes > bytes_max && !records.is_empty() {
            break;
        }
        records.push(record);
    }
    Ok(records)
}

pub(super) fn encode_position(position: Position) -> [u8; POSITION_BYTES] {
    let mut bytes = [0; POSITION_BYTES];
    bytes[..8].copy_from_slice(&position.term.to_le_bytes());
    bytes[8..16].copy_from_slice(&position.leader.to_le_bytes());
    bytes[16..].copy_from_slice(&position.index.to_le_bytes());
    bytes
}

pub(super) fn decode_position(bytes: &[u8]) -> Option<Position> {
    let read_u64 = |offset: usize| {
        Some(u64::from_le_bytes(
            bytes.get(offset..offset + 8)?.try_into().ok()?,
        ))
    };
    (bytes.len() == POSITION_BYTES).then_some(Position {
        term: read_u64(0)?,
        leader: read_u64(8)?,
        index: read_u64(16)?,
    })
}

pub(super) fn encode_row(record: &Record) -> Vec<u8> {
    let mut value = Vec::with_capacity(ROW_HEADER_BYTES + record.payload.len());
    value.extend_from_slice(&record.position.term.to_le_bytes());
    value.extend_from_slice(&record.position.leader.to_le_bytes());
    value.push(record.kind);
    let key = record.position.index.to_be_bytes();
    let checksum = row_checksum(&key, &value, &record.payload);
    value.extend_from_slice(&checksum.to_le_bytes());
    value.extend_from_slice(&record.payload);
    value
}

fn decode_row(key: &[u8], value: &[u8]) -> Option<Record> {
    let (header, payload) = value.split_at_checked(ROW_HEADER_BYTES)?;
    let checksum = u32::from_le_bytes(header[17..].try_into().ok()?);
    if row_checksum(key, &header[..17], payload) != checksum {
        return None;
    }
    Some(Record {
        position: Position {
            term: u64::from_le_bytes(header[..8].try_into().ok()?),
            leader: u64::from_le_bytes(header[8..16].try_into().ok()?),
            index: u64::from_be_bytes(key.try_into().ok()?),
        },
        kind: header[16],
        sync: true,
        payload: Bytes::copy_from_slice(payload),
    })
}

fn row_checksum(key: &[u8], header: &[u8], payload: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(key);
    hasher.update(header);
    hasher.update(payload);
    hasher.finalize()
}
