//! Segment log recovery: finds the longest valid prefix of frames, and decides whether the rest is a torn tail or
//! corruption. A *frame* holds the records of one write; frames are numbered consecutively.
//!
//! An invalid frame with nothing after it is a torn write, and is truncated. If a valid frame follows, the invalid one
//! counts as corruption when it is known to have been completely written, which is the case if:
//! - a later frame's header says that the invalid frame had already been synced, or
//! - the machine has not rebooted since (killing the process loses nothing from the page cache).
//!
//! Otherwise a machine crash lost some unsynced pages but kept a later page. In that case, too, the log is truncated at
//! the invalid frame.

use std::collections::VecDeque;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use memchr::memmem::Finder;

use crate::base::error::Fatal;
use crate::rt::file::BLOCK_BYTES;
use crate::storage::log::shutdown_marker::PreviousShutdown;

use super::super::{RecoveryProgress, TruncatedTail};
use super::file::{self, FileKind, SegmentFile};
use super::format::{
    FRAME_MAGIC, FrameHeader, LogChange, SEGMENT_HEADER_BYTES, SegmentHeader, SegmentHeaderError,
};
use super::index::RecordIndex;

/// The state recovered from the directory.
pub(super) struct RecoveredSegments {
    pub(super) index: RecordIndex,
    /// Every segment in use, oldest first; the next frame is written to the last one.
    pub(super) segments: VecDeque<Arc<SegmentFile>>,
    /// Where the next frame goes in the last segment.
    pub(super) write_offset: u64,
    /// A preallocated, still empty segment after the last one.
    pub(super) next_segment: Option<Arc<SegmentFile>>,
    /// Sequence number of the next frame.
    pub(super) next_frame: u64,
    pub(super) truncated_tail: Option<TruncatedTail>,
    /// After a truncation, the offset from which the last segment must be zeroed.
    pub(super) truncate_offset: u64,
    /// Segments made obsolete by a completed purge, oldest first.
    pub(super) purged_segments: Vec<Arc<SegmentFile>>,
    /// Segments after the log's end.
    pub(super) segments_past_end: Vec<Arc<SegmentFile>>,
    /// Files kept for reuse as segments, each with the sequence number in its name.
    pub(super) spares: Vec<(u64, PathBuf)>,
}

/// The end of the valid frames.
struct ValidPrefixEnd {
    /// An index into `RecoveryScan::segments`.
    segment_index: usize,
    offset: u64,
    /// For a frame with a valid header but invalid records: (its offset, the index of its first invalid record).
    torn_frame: Option<(u64, u32)>,
    /// Whether nonzero bytes follow the valid frames. They may be the start of a torn frame.
    has_trailing_bytes: bool,
}

/// A frame found after the end of the valid prefix.
#[derive(Clone, Copy)]
struct LaterFrame {
    /// An index into `RecoveryScan::segments`.
    segment_index: usize,
    offset: u64,
    sequence: u64,
}

/// A summary of the frames after the valid prefix.
struct TrailingFrames {
    first: LaterFrame,
    /// The highest frame sequence number that any of these frames' headers reports as synced.
    last_synced_frame: u64,
}

struct RecoveryScan<'a> {
    segments: Vec<Arc<SegmentFile>>,
    index: RecordIndex,
    /// The sequence number that the next frame must have. In a purged log it is unknown until the first frame is read.
    expected_frame: Option<u64>,
    /// The oldest segment that is still needed, according to the last purge record.
    oldest_needed_segment: u64,
    on_progress: &'a mut dyn FnMut(RecoveryProgress),
    scan_progress: RecoveryProgress,
    /// The content of the loaded segment.
    segment_content: Vec<u8>,
    loaded_segment: Option<usize>,
}

/// Recovers the log in `directory`, without writing to it.
pub(super) fn recover(
    directory: &Path,
    last_shutdown: PreviousShutdown,
    on_progress: &mut dyn FnMut(RecoveryProgress),
) -> Result<RecoveredSegments, Fatal> {
    let (segments, spares) = list_segments(directory)?;
    let bytes_total = segments.iter().map(|segment| segment.size_bytes()).sum();
    let first = segments.first().map_or(1, |segment| segment.sequence);
    let mut scan = RecoveryScan {
        segments,
        index: RecordIndex::default(),
        expected_frame: (first == 1).then_some(1),
        oldest_needed_segment: 1,
        on_progress,
        scan_progress: RecoveryProgress {
            bytes_done: 0,
            bytes_total,
        },
        segment_content: Vec::new(),
        loaded_segment: None,
    };
    let end = scan.replay_segments()?;
    let trailing = scan.find_trailing_frames(&end)?;
    let truncated_tail = scan.check_end(&end, &trailing, last_shutdown)?;
    scan.check_start()?;
    scan.classify_segments(end, truncated_tail, spares)
}

/// A directory's segments, oldest first, and its spare files (kept for reuse) with their sequence numbers.
type DirectoryListing = (Vec<Arc<SegmentFile>>, Vec<(u64, PathBuf)>);

/// Whether `directory` contains a segment log.
pub(in crate::storage::log) fn exists_in(directory: &Path) -> bool {
    let is_segment = |entry: fs::DirEntry| {
        matches!(
            file::file_kind(&entry.file_name().to_string_lossy()),
            FileKind::Segment(_)
        )
    };
    fs::read_dir(directory)
        .is_ok_and(|mut entries| entries.any(|entry| entry.is_ok_and(is_segment)))
}

fn list_segments(directory: &Path) -> Result<DirectoryListing, Fatal> {
    let read_error = |error| Fatal::io("reading the directory", directory, error);
    let mut sequences = Vec::new();
    let mut spares = Vec::new();
    for entry in fs::read_dir(directory).map_err(read_error)? {
        let entry = entry.map_err(read_error)?;
        match file::file_kind(&entry.file_name().to_string_lossy()) {
            FileKind::Segment(sequence) => sequences.push(sequence),
            FileKind::Spare(sequence) => spares.push((sequence, entry.path())),
            FileKind::Other => {}
        }
    }
    sequences.sort_unstable();
    spares.sort_unstable();
    for pair in sequences.windows(2) {
        if pair[1] != pair[0] + 1 {
            return Err(Fatal::Corrupt {
                what: format!(
                    "{} is missing, but {} is present: the log has a gap",
                    file::segment_path(directory, pair[0] + 1).display(),
                    file::segment_path(directory, pair[1]).display(),
                ),
            });
        }
    }
    let mut segments = Vec::with_capacity(sequences.len());
    for sequence in sequences {
        let path = file::segment_path(directory, sequence);
        segments.push(Arc::new(open_segment(path, sequence)?));
    }
    Ok((segments, spares))
}

fn open_segment(path: PathBuf, sequence: u64) -> Result<SegmentFile, Fatal> {
    use std::os::unix::fs::FileExt;
    let mut block = [0; SEGMENT_HEADER_BYTES as usize];
    let read = fs::File::open(&path)
        .and_then(|file| file.read_at(&mut block, 0))
        .map_err(|error| Fatal::io("reading", &path, error))?;
    let header = SegmentHeader::decode(&block[..read]);
    match header {
        Ok(header) if header.sequence == sequence => SegmentFile::open(path.clone(), header)
            .map_err(|error| Fatal::io("opening", path, error)),
        Ok(header) => Err(Fatal::Corrupt {
            what: format!(
                "the header of {} says segment {}: the file was renamed or copied",
                path.display(),
                header.sequence
            ),
        }),
        Err(SegmentHeaderError::UnsupportedVersion(version)) => Err(Fatal::Setup(format!(
            "{} was written by a later release (format version {version}): start that release",
            path.display()
        ))),
        Err(SegmentHeaderError::Corrupt) => Err(Fatal::Corrupt {
            what: format!(
                "checksum mismatch in the header of {} (byte 0)",
                path.display()
            ),
        }),
    }
}

impl RecoveryScan<'_> {
    /// Reads a segment into `segment_content`, unless it is already loaded.
    fn load_segment(&mut self, segment_index: usize) -> Result<(), Fatal> {
        if self.loaded_segment == Some(segment_index) {
            return Ok(());
        }
        let segment = &self.segments[segment_index];
        // Reuse one buffer for all segments, because the allocator keeps freed buffers resident for a while.
        segment
            .read_into(&mut self.segment_content, 0, usize::MAX)
            .map_err(|error| Fatal::io("reading", &segment.path, error))?;
        self.loaded_segment = Some(segment_index);
        Ok(())
    }

    /// Replays the valid frames of all segments, in order.
    fn replay_segments(&mut self) -> Result<ValidPrefixEnd, Fatal> {
        let mut end = ValidPrefixEnd {
            segment_index: 0,
            offset: SEGMENT_HEADER_BYTES,
            torn_frame: None,
            has_trailing_bytes: false,
        };
        for segment_index in 0..self.segments.len() {
            self.load_segment(segment_index)?;
            let found = self.replay_segment(segment_index)?;
            // Only a segment with frames advances the end of the log. A later segment without frames was only
            // preallocated, or the writer rotated past it without using it.
            let has_frames = found.offset > SEGMENT_HEADER_BYTES;
            if segment_index == 0
                || has_frames
                || (found.torn_frame.is_some() && end.torn_frame.is_none())
            {
                end = found;
            }
            self.scan_progress.bytes_done += self.segments[segment_index].size_bytes();
            (self.on_progress)(self.scan_progress);
        }
        Ok(end)
    }

    /// Replays the frames of one segment, and returns where and how they end.
    fn replay_segment(&mut self, segment_index: usize) -> Result<ValidPrefixEnd, Fatal> {
        let segment = self.segments[segment_index].clone();
        let mut offset = SEGMENT_HEADER_BYTES;
        loop {
            let aligned = offset.next_multiple_of(BLOCK_BYTES as u64);
            let mut torn_frame = None;
            let mut next = None;
            for candidate in [offset, aligned] {
                let Some(header) = self.header_at(&segment, candidate)? else {
                    continue;
                };
                match header.decode_changes(&self.segment_content, candidate, segment.checksum_seed)
                {
                    Ok(changes) => {
                        apply_changes(
                            &mut self.index,
                            &mut self.oldest_needed_segment,
                            &segment,
                            &changes,
                        )?;
                        self.expected_frame = Some(header.sequence + 1);
                        next = Some(candidate + header.frame_bytes());
                        break;
                    }
                    Err(ordinal) => torn_frame = torn_frame.or(Some((candidate, ordinal))),
                }
            }
            match next {
                Some(next) => offset = next,
                None => {
                    let has_trailing_bytes = !segment.header.recycled
                        && [offset, aligned].iter().any(|&o| self.is_nonzero_at(o));
                    return Ok(ValidPrefixEnd {
                        segment_index,
                        offset,
                        torn_frame,
                        has_trailing_bytes,
                    });
                }
            }
        }
    }

    /// The frame header at `offset`, if it is valid and has the expected sequence number.
    fn header_at(&self, segment: &SegmentFile, offset: u64) -> Result<Option<FrameHeader>, Fatal> {
        let Some(header) =
            FrameHeader::decode_at(&self.segment_content, offset, segment.checksum_seed)
        else {
            return Ok(None);
        };
        if header.version != 1 {
            return Err(Fatal::Setup(format!(
                "{} holds a frame of format version {} at byte {offset}: start the release that wrote it",
                segment.path.display(),
                header.version
            )));
        }
        let follows = self
            .expected_frame
            .is_none_or(|next| next == header.sequence);
        Ok(follows.then_some(header))
    }

    fn is_nonzero_at(&self, offset: u64) -> bool {
        let start = (offset as usize).min(self.segment_content.len());
        let end = (start + 8).min(self.segment_content.len());
        self.segment_content[start..end] != [0; 8][..end - start]
    }

    /// Searches for valid frame headers after `end`.
    fn find_trailing_frames(
        &mut self,
        end: &ValidPrefixEnd,
    ) -> Result<Option<TrailingFrames>, Fatal> {
        let finder = Finder::new(&FRAME_MAGIC);
        let after = self.expected_frame.map_or(0, |next| next.saturating_sub(1));
        let mut trailing: Option<TrailingFrames> = None;
        for segment_index in end.segment_index..self.segments.len() {
            self.load_segment(segment_index)?;
            let segment = &self.segments[segment_index];
            let mut from = match segment_index == end.segment_index {
                true => end.offset as usize,
                false => SEGMENT_HEADER_BYTES as usize,
            };
            while let Some(hit) = self
                .segment_content
                .get(from..)
                .and_then(|rest| finder.find(rest))
            {
                let offset = (from + hit) as u64;
                from += hit + 1;
                let Some(header) =
                    FrameHeader::decode_at(&self.segment_content, offset, segment.checksum_seed)
                else {
                    continue;
                };
                let is_torn_itself = segment_index == end.segment_index
                    && end.torn_frame.is_some_and(|(torn, _)| torn == offset);
                if is_torn_itself || header.sequence <= after {
                    continue;
                }
                let sequence = header.sequence;
                let later = LaterFrame {
                    segment_index,
                    offset,
                    sequence,
                };
                let trailing = trailing.get_or_insert(TrailingFrames {
                    first: later,
                    last_synced_frame: 0,
                });
                trailing.last_synced_frame = trailing.last_synced_frame.max(header.sync_watermark);
                if sequence < trailing.first.sequence {
                    trailing.first = later;
                }
            }
        }
        Ok(trailing)
    }

    /// Classifies `end` as the clean end of the log, a tail to truncate, or corruption.
    fn check_end(
        &self,
        end: &ValidPrefixEnd,
        trailing: &Option<TrailingFrames>,
        last_shutdown: PreviousShutdown,
    ) -> Result<Option<TruncatedTail>, Fatal> {
        let Some(segment) = self.segments.get(end.segment_index) else {
            return match last_shutdown.clean_shutdown_end {
                Some(frames) if frames > 1 => Err(Fatal::Corrupt {
                    what: format!(
                        "the log was closed cleanly after frame {}, but all its segments are missing",
                        frames - 1
                    ),
                }),
                _ => Ok(None),
            };
        };
        if let Some(trailing) = trailing {
            let first = trailing.first;
            let frame = self
                .expected_frame
                .unwrap_or(first.sequence.saturating_sub(1));
            if trailing.last_synced_frame >= frame || !last_shutdown.rebooted_or_write_failed {
                return Err(Fatal::Corrupt {
                    what: format!(
                        "{}, but the later frame {} in {} at byte {} is intact",
                        self.describe_unreadable_frame(end, frame, Some(first)),
                        first.sequence,
                        self.segments[first.segment_index].path.display(),
                        first.offset
                    ),
                });
            }
        } else if let Some(frames) = last_shutdown.clean_shutdown_end
            && self.expected_frame.is_none_or(|next| next < frames)
        {
            return Err(Fatal::Corrupt {
                what: format!(
                    "{}, but the log was closed cleanly after frame {}",
                    self.describe_unreadable_frame(end, self.expected_frame.unwrap_or(0), None),
                    frames - 1
                ),
            });
        }
        if trailing.is_none() && end.torn_frame.is_none() && !end.has_trailing_bytes {
            return Ok(None);
        }
        Ok(Some(TruncatedTail {
            file: segment.path.clone(),
            offset: end.offset,
            bytes: self.truncated_bytes(end),
            machine_crash: trailing.is_some(),
        }))
    }

    /// Describes the location of an unreadable frame, for an error message.
    fn describe_unreadable_frame(
        &self,
        end: &ValidPrefixEnd,
        frame: u64,
        later: Option<LaterFrame>,
    ) -> String {
        let (segment_index, offset, ordinal) = match (end.torn_frame, later) {
            (Some((offset, ordinal)), _) => (end.segment_index, offset, ordinal),
            // A later segment has frames, but none at its start, so the unreadable frame is that segment's first frame.
            (None, Some(later))
                if later.segment_index > end.segment_index
                    && later.offset > SEGMENT_HEADER_BYTES =>
            {
                (later.segment_index, SEGMENT_HEADER_BYTES, 0)
            }
            (None, _) => (end.segment_index, end.offset, 0),
        };
        let last_valid = match self.index.last() {
            Some(last) => format!("the last valid record is index {}", last.index),
            None => "no valid record precedes it".to_owned(),
        };
        format!(
            "{} at byte {offset}: frame {frame}, record {ordinal} in it, cannot be read ({last_valid})",
            self.segments[segment_index].path.display()
        )
    }

    /// The number of bytes after `end` in its segment, up to the last nonzero one. 0 for a recycled file, whose old
    /// contents cannot be distinguished from a torn write.
    fn truncated_bytes(&self, end: &ValidPrefixEnd) -> u64 {
        let segment = &self.segments[end.segment_index];
        if segment.header.recycled {
            return 0;
        }
        let rest = segment.read_at(end.offset, usize::MAX).unwrap_or_default();
        let last_nonzero = rest.iter().rposition(|&byte| byte != 0);
        last_nonzero.map_or(0, |index| index as u64 + 1)
    }

    /// Fails if the start of the log is missing.
    fn check_start(&self) -> Result<(), Fatal> {
        let oldest = self.segments.first().map_or(1, |segment| segment.sequence);
        let hole = match (self.index.first_index(), self.index.purged()) {
            (Some(start), Some(purged)) => start > purged.index + 1,
            _ => false,
        };
        if oldest > self.oldest_needed_segment || hole {
            return Err(Fatal::Corrupt {
                what: format!(
                    "the log's first segments are missing: segment {} is required, the oldest present is {oldest}",
                    self.oldest_needed_segment
                ),
            });
        }
        Ok(())
    }

    /// Classifies the segments as in use, preallocated, purged, or past the end of the log.
    fn classify_segments(
        self,
        end: ValidPrefixEnd,
        truncated_tail: Option<TruncatedTail>,
        spares: Vec<(u64, PathBuf)>,
    ) -> Result<RecoveredSegments, Fatal> {
        let mut segments: VecDeque<_> = self.segments.into();
        let mut trailing: Vec<_> = match segments.is_empty() {
            true => Vec::new(),
            false => segments.drain(end.segment_index + 1..).collect(),
        };
        let mut next_segment = None;
        if truncated_tail.is_none() && !trailing.is_empty() {
            next_segment = Some(trailing.remove(0));
        }
        let mut purged_segments = Vec::new();
        let oldest_live = self.index.oldest_segment();
        while segments.len() > 1
            && segments.front().is_some_and(|segment| {
                segment.sequence < self.oldest_needed_segment
                    && oldest_live.is_none_or(|live| segment.sequence < live)
            })
        {
            purged_segments.extend(segments.pop_front());
        }
        Ok(RecoveredSegments {
            index: self.index,
            segments,
            write_offset: end.offset.next_multiple_of(BLOCK_BYTES as u64),
            next_segment,
            next_frame: self.expected_frame.unwrap_or(1),
            truncated_tail,
            truncate_offset: end.offset,
            purged_segments,
            segments_past_end: trailing,
            spares,
        })
    }
}

fn apply_changes(
    index: &mut RecordIndex,
    oldest_needed: &mut u64,
    segment: &SegmentFile,
    changes: &[(u64, LogChange<'_>)],
) -> Result<(), Fatal> {
    for (offset, change) in changes {
        if let LogChange::Purge { oldest_segment, .. } = change {
            *oldest_needed = *oldest_segment;
        }
        index
            .apply(change, segment.sequence, *offset)
            .map_err(|expected| Fatal::Corrupt {
                what: format!(
                    "{} at byte {offset}: expected the record of index {expected}, found another index",
                    segment.path.display()
                ),
            })?;
    }
    Ok(())
}
