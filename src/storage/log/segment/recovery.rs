//! Segment log recovery: finds the longest valid prefix of frames, and decides whether the rest is a torn tail or
//! corruption.
//!
//! An invalid frame with nothing after it is a torn write, and is truncated. If a later frame follows, it is corruption
//! provided that it must have been on disk, which is the case if:
//! - a later frame's watermark covers it, or
//! - the machine has not rebooted since (a kill loses nothing in the page cache).
//!
//! Otherwise a machine crash lost unsynced pages but kept a later one, and the log is truncated there too.

use std::collections::VecDeque;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use memchr::memmem::Finder;

use crate::base::error::Fatal;
use crate::rt::file::BLOCK_BYTES;
use crate::storage::log::shutdown_marker::PreviousShutdown;

use super::super::{Progress, TruncatedTail};
use super::file::{self, FileKind, SegmentFile};
use super::format::{
    Change, FRAME_MAGIC, FrameHeader, SEGMENT_HEADER_BYTES, SegmentHeader, SegmentHeaderError,
};
use super::index::Index;

/// The state recovered from the directory.
pub(super) struct Recovered {
    pub(super) index: Index,
    /// Every segment in use, oldest first; the last one takes the next frame.
    pub(super) segments: VecDeque<Arc<SegmentFile>>,
    /// Where the next frame goes in the last segment.
    pub(super) offset: u64,
    /// A preallocated, still empty segment after the last one.
    pub(super) ready: Option<Arc<SegmentFile>>,
    /// Sequence number of the next frame.
    pub(super) frame_next: u64,
    pub(super) truncated: Option<TruncatedTail>,
    /// After a truncation, the offset from which the last segment must be zeroed.
    pub(super) truncate_offset: u64,
    /// Segments made obsolete by a completed purge, and (`surplus`) those after the log's end; oldest first.
    pub(super) purged: Vec<Arc<SegmentFile>>,
    pub(super) surplus: Vec<Arc<SegmentFile>>,
    pub(super) spares: Vec<(u64, PathBuf)>,
}

/// The end of the valid frames.
struct End {
    /// Position in the list of segments.
    at: usize,
    offset: u64,
    /// The offset of a frame with a valid header but invalid records, and the ordinal of the first of those.
    torn: Option<(u64, u32)>,
    /// Nonzero bytes follow the end, which may be the start of a frame.
    suspicious: bool,
}

/// A frame found after the end of the valid prefix.
#[derive(Clone, Copy)]
struct LaterFrame {
    /// Position in the list of segments.
    at: usize,
    offset: u64,
    sequence: u64,
}

/// A summary of the frames after the valid prefix.
struct TrailingFrames {
    first: LaterFrame,
    /// The highest watermark among them.
    watermark: u64,
}

struct Walk<'a> {
    segments: Vec<Arc<SegmentFile>>,
    index: Index,
    /// Sequence number that the next frame must have; unknown before the first of a purged log.
    expected: Option<u64>,
    /// The oldest segment that the last purge still needed.
    oldest_needed: u64,
    progress: &'a mut dyn FnMut(Progress),
    done: Progress,
    /// The content of the loaded segment.
    bytes: Vec<u8>,
    loaded: Option<usize>,
}

/// Recovers the log in `directory`, without writing to it.
pub(super) fn recover(
    directory: &Path,
    last_run: PreviousShutdown,
    progress: &mut dyn FnMut(Progress),
) -> Result<Recovered, Fatal> {
    let (segments, spares) = list(directory)?;
    let bytes_total = segments.iter().map(|segment| segment.bytes()).sum();
    let first = segments.first().map_or(1, |segment| segment.sequence);
    let mut walk = Walk {
        segments,
        index: Index::default(),
        expected: (first == 1).then_some(1),
        oldest_needed: 1,
        progress,
        done: Progress {
            bytes_done: 0,
            bytes_total,
        },
        bytes: Vec::new(),
        loaded: None,
    };
    let end = walk.run()?;
    let trailing = walk.find_later(&end)?;
    let truncated = walk.check_end(&end, &trailing, last_run)?;
    walk.check_start()?;
    walk.finish(end, truncated, spares)
}

/// A directory's segments, oldest first, and its spare files with their numbers.
type Listing = (Vec<Arc<SegmentFile>>, Vec<(u64, PathBuf)>);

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

fn list(directory: &Path) -> Result<Listing, Fatal> {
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
        Err(SegmentHeaderError::Version(version)) => Err(Fatal::Setup(format!(
            "{} was written by a later release (format version {version}): start that release",
            path.display()
        ))),
        Err(SegmentHeaderError::Damaged) => Err(Fatal::Corrupt {
            what: format!(
                "checksum mismatch in the header of {} (byte 0)",
                path.display()
            ),
        }),
    }
}

impl Walk<'_> {
    /// Reads segment `at` into `bytes`.
    fn load(&mut self, at: usize) -> Result<(), Fatal> {
        if self.loaded == Some(at) {
            return Ok(());
        }
        let segment = &self.segments[at];
        // One buffer for all segments: the allocator keeps freed ones resident for a while.
        segment
            .read_into(&mut self.bytes, 0, usize::MAX)
            .map_err(|error| Fatal::io("reading", &segment.path, error))?;
        self.loaded = Some(at);
        Ok(())
    }

    /// Replays the valid frames of all segments, in order.
    fn run(&mut self) -> Result<End, Fatal> {
        let mut end = End {
            at: 0,
            offset: SEGMENT_HEADER_BYTES,
            torn: None,
            suspicious: false,
        };
        for at in 0..self.segments.len() {
            self.load(at)?;
            let found = self.replay_segment(at)?;
            // A later segment without frames was preallocated, or skipped by a rotation.
            let has_frames = found.offset > SEGMENT_HEADER_BYTES;
            if at == 0 || has_frames || (found.torn.is_some() && end.torn.is_none()) {
                end = found;
            }
            self.done.bytes_done += self.segments[at].bytes();
            (self.progress)(self.done);
        }
        Ok(end)
    }

    /// Replays the frames of segment `at`, and returns where and how they end.
    fn replay_segment(&mut self, at: usize) -> Result<End, Fatal> {
        let segment = self.segments[at].clone();
        let mut offset = SEGMENT_HEADER_BYTES;
        loop {
            let aligned = offset.next_multiple_of(BLOCK_BYTES as u64);
            let mut torn = None;
            let mut next = None;
            for candidate in [offset, aligned] {
                let Some(header) = self.header_at(&segment, candidate)? else {
                    continue;
                };
                match header.changes(&self.bytes, candidate, segment.seed) {
                    Ok(changes) => {
                        apply(&mut self.index, &mut self.oldest_needed, &segment, &changes)?;
                        self.expected = Some(header.sequence + 1);
                        next = Some(candidate + header.frame_bytes());
                        break;
                    }
                    Err(ordinal) => torn = torn.or(Some((candidate, ordinal))),
                }
            }
            match next {
                Some(next) => offset = next,
                None => {
                    let suspicious = !segment.header.recycled
                        && [offset, aligned].iter().any(|&o| self.not_zero(o));
                    return Ok(End {
                        at,
                        offset,
                        torn,
                        suspicious,
                    });
                }
            }
        }
    }

    /// The header of the frame that should come next, if it is at `offset`.
    fn header_at(&self, segment: &SegmentFile, offset: u64) -> Result<Option<FrameHeader>, Fatal> {
        let Some(header) = FrameHeader::find(&self.bytes, offset, segment.seed) else {
            return Ok(None);
        };
        if header.version != 1 {
            return Err(Fatal::Setup(format!(
                "{} holds a frame of format version {} at byte {offset}: start the release that wrote it",
                segment.path.display(),
                header.version
            )));
        }
        let follows = self.expected.is_none_or(|next| next == header.sequence);
        Ok(follows.then_some(header))
    }

    fn not_zero(&self, offset: u64) -> bool {
        let start = (offset as usize).min(self.bytes.len());
        let end = (start + 8).min(self.bytes.len());
        self.bytes[start..end] != [0; 8][..end - start]
    }

    /// Searches for valid frame headers after `end`.
    fn find_later(&mut self, end: &End) -> Result<Option<TrailingFrames>, Fatal> {
        let finder = Finder::new(&FRAME_MAGIC);
        let after = self.expected.map_or(0, |next| next.saturating_sub(1));
        let mut trailing: Option<TrailingFrames> = None;
        for at in end.at..self.segments.len() {
            self.load(at)?;
            let segment = &self.segments[at];
            let mut from = match at == end.at {
                true => end.offset as usize,
                false => SEGMENT_HEADER_BYTES as usize,
            };
            while let Some(hit) = self.bytes.get(from..).and_then(|rest| finder.find(rest)) {
                let offset = (from + hit) as u64;
                from += hit + 1;
                let Some(header) = FrameHeader::find(&self.bytes, offset, segment.seed) else {
                    continue;
                };
                let is_torn_itself =
                    at == end.at && end.torn.is_some_and(|(torn, _)| torn == offset);
                if is_torn_itself || header.sequence <= after {
                    continue;
                }
                let sequence = header.sequence;
                let later = LaterFrame {
                    at,
                    offset,
                    sequence,
                };
                let trailing = trailing.get_or_insert(TrailingFrames {
                    first: later,
                    watermark: 0,
                });
                trailing.watermark = trailing.watermark.max(header.watermark);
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
        end: &End,
        trailing: &Option<TrailingFrames>,
        last_run: PreviousShutdown,
    ) -> Result<Option<TruncatedTail>, Fatal> {
        let Some(segment) = self.segments.get(end.at) else {
            return match last_run.clean {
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
            let frame = self.expected.unwrap_or(first.sequence.saturating_sub(1));
            if trailing.watermark >= frame || !last_run.boot_changed {
                return Err(Fatal::Corrupt {
                    what: format!(
                        "{}, but the later frame {} in {} at byte {} is intact",
                        self.describe(end, frame, Some(first)),
                        first.sequence,
                        self.segments[first.at].path.display(),
                        first.offset
                    ),
                });
            }
        } else if let Some(frames) = last_run.clean
            && self.expected.is_none_or(|next| next < frames)
        {
            return Err(Fatal::Corrupt {
                what: format!(
                    "{}, but the log was closed cleanly after frame {}",
                    self.describe(end, self.expected.unwrap_or(0), None),
                    frames - 1
                ),
            });
        }
        if trailing.is_none() && end.torn.is_none() && !end.suspicious {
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
    fn describe(&self, end: &End, frame: u64, later: Option<LaterFrame>) -> String {
        let (at, offset, ordinal) = match (end.torn, later) {
            (Some((offset, ordinal)), _) => (end.at, offset, ordinal),
            // A later segment has frames, but not at its start: the lost frame was its first.
            (None, Some(later)) if later.at > end.at && later.offset > SEGMENT_HEADER_BYTES => {
                (later.at, SEGMENT_HEADER_BYTES, 0)
            }
            (None, _) => (end.at, end.offset, 0),
        };
        let last_valid = match self.index.last() {
            Some(last) => format!("the last valid record is index {}", last.index),
            None => "no valid record precedes it".to_owned(),
        };
        format!(
            "{} at byte {offset}: frame {frame}, record {ordinal} in it, cannot be read ({last_valid})",
            self.segments[at].path.display()
        )
    }

    /// The number of bytes after `end` in its segment, up to the last nonzero one. 0 for a recycled file, whose stale
    /// bytes look the same.
    fn truncated_bytes(&self, end: &End) -> u64 {
        let segment = &self.segments[end.at];
        if segment.header.recycled {
            return 0;
        }
        match fs::read(&segment.path) {
            Ok(bytes) => {
                let rest = bytes.get(end.offset as usize..).unwrap_or_default();
                rest.iter()
                    .rposition(|&byte| byte != 0)
                    .map_or(0, |at| at as u64 + 1)
            }
            Err(_) => 0,
        }
    }

    /// Fails if the start of the log is missing.
    fn check_start(&self) -> Result<(), Fatal> {
        let oldest = self.segments.first().map_or(1, |segment| segment.sequence);
        let hole = match (self.index.start(), self.index.purged()) {
            (Some(start), Some(purged)) => start > purged.index + 1,
            _ => false,
        };
        if oldest > self.oldest_needed || hole {
            return Err(Fatal::Corrupt {
                what: format!(
                    "the log's first segments are missing: segment {} is required, the oldest present is {oldest}",
                    self.oldest_needed
                ),
            });
        }
        Ok(())
    }

    /// Sorts the segments into live, preallocated, purged and surplus.
    fn finish(
        self,
        end: End,
        truncated: Option<TruncatedTail>,
        spares: Vec<(u64, PathBuf)>,
    ) -> Result<Recovered, Fatal> {
        let mut segments: VecDeque<_> = self.segments.into();
        let mut trailing: Vec<_> = match segments.is_empty() {
            true => Vec::new(),
            false => segments.drain(end.at + 1..).collect(),
        };
        let mut ready = None;
        if truncated.is_none() && !trailing.is_empty() {
            ready = Some(trailing.remove(0));
        }
        let mut purged = Vec::new();
        let oldest_live = self.index.oldest_segment();
        while segments.len() > 1
            && segments.front().is_some_and(|segment| {
                segment.sequence < self.oldest_needed
                    && oldest_live.is_none_or(|live| segment.sequence < live)
            })
        {
            purged.extend(segments.pop_front());
        }
        Ok(Recovered {
            index: self.index,
            segments,
            offset: end.offset.next_multiple_of(BLOCK_BYTES as u64),
            ready,
            frame_next: self.expected.unwrap_or(1),
            truncated,
            truncate_offset: end.offset,
            purged,
            surplus: trailing,
            spares,
        })
    }
}

fn apply(
    index: &mut Index,
    oldest_needed: &mut u64,
    segment: &SegmentFile,
    changes: &[(u64, Change<'_>)],
) -> Result<(), Fatal> {
    for (offset, change) in changes {
        if let Change::Purge { oldest_segment, .. } = change {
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
