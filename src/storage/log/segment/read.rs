//! Reading records: recent ones from memory, older ones from their segments.

use std::cell::RefCell;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::super::Record;
use super::file::SegmentFile;
use super::format::{LogChange, decode_change, peek_record_bytes};
use super::state::State;
use crate::base::limits;
use crate::rt::file;

/// See [`crate::storage::log::Log::read`].
pub(super) async fn read(
    state: &RefCell<State>,
    range: Range<u64>,
    bytes_max: usize,
) -> io::Result<Vec<Record>> {
    let mut records = Vec::new();
    let (mut next, end) = {
        let state = state.borrow();
        let range = state.cache.clamp(range);
        state
            .cache
            .read_into(range.clone(), bytes_max, &mut records);
        if !records.is_empty() || range.is_empty() {
            return Ok(records);
        }
        (range.start, range.end)
    };
    let mut bytes = 0;
    let mut window: Option<ReadWindow> = None;
    while next < end {
        let located = {
            let state = state.borrow();
            // Check the cache again: the log may have changed during the previous disk read.
            if next >= state.cache.first_cached_index() {
                let range = state.cache.clamp(next..end);
                state.cache.read_into(range, bytes_max, &mut records);
                break;
            }
            state.locate(next)
        };
        let Some((segment, offset)) = located else {
            break;
        };
        let Some(record) = read_record(&mut window, &segment, offset).await? else {
            let purged = state.borrow().cache.purged();
            if purged.is_some_and(|purged| purged.index >= next) {
                return Err(io::Error::new(
                    io::ErrorKind::NotFound,
                    format!("log index {next} was purged while it was read"),
                ));
            }
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!(
                    "{} at byte {offset}: checksum mismatch in the record of index {next}",
                    segment.path.display()
                ),
            ));
        };
        if record.position.index != next {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!("log index {next} was replaced while it was read"),
            ));
        }
        bytes += record.payload.len();
        if bytes > bytes_max && !records.is_empty() {
            break;
        }
        records.push(record);
        next += 1;
    }
    Ok(records)
}

/// A buffered byte range of one segment.
struct ReadWindow {
    segment_sequence: u64,
    offset: u64,
    bytes: Vec<u8>,
}

impl ReadWindow {
    fn bytes_from_offset(&self, sequence: u64, offset: u64) -> Option<&[u8]> {
        let start = usize::try_from(offset.checked_sub(self.offset)?).ok()?;
        (self.segment_sequence == sequence).then(|| self.bytes.get(start..))?
    }
}

/// The record at `offset`; `None` if there is no valid record there.
async fn read_record(
    window: &mut Option<ReadWindow>,
    segment: &Arc<SegmentFile>,
    offset: u64,
) -> io::Result<Option<Record>> {
    let mut wanted = limits::LOG_READ_BYTES;
    let mut just_loaded = false;
    loop {
        if let Some(bytes) = window
            .as_ref()
            .and_then(|w| w.bytes_from_offset(segment.sequence, offset))
        {
            let needed = peek_record_bytes(bytes);
            if needed.is_some_and(|needed| needed <= bytes.len()) {
                let record = decode_change(bytes, segment.checksum_seed)
                    .and_then(|(change, _)| to_record(change));
                // A window that was loaded for an earlier record may have been read before this record was written, so
                // reload it before failing.
                if record.is_some() || just_loaded {
                    return Ok(record);
                }
            } else if just_loaded && needed.is_none_or(|needed| needed <= wanted) {
                return Ok(None);
            }
            // A corrupt length must not cause a read beyond the file's size.
            let left = segment.size_bytes().saturating_sub(offset);
            match needed {
                Some(needed) if needed as u64 <= left => wanted = wanted.max(needed),
                _ if just_loaded => return Ok(None),
                _ => {}
            }
        }
        let file = segment.clone();
        let bytes = file::blocking(move || file.read_at(offset, wanted)).await?;
        *window = Some(ReadWindow {
            segment_sequence: segment.sequence,
            offset,
            bytes,
        });
        just_loaded = true;
    }
}

fn to_record(change: LogChange<'_>) -> Option<Record> {
    match change {
        LogChange::Record {
            position,
            kind,
            payload,
        } => Some(Record {
            position,
            kind,
            sync: true,
            payload: Bytes::copy_from_slice(payload),
        }),
        LogChange::Truncate { .. } | LogChange::Purge { .. } => None,
    }
}
