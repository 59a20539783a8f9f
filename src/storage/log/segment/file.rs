//! One segment file: naming, initialization, descriptors, and raw reads and writes.

use std::fs::{File, OpenOptions};
use std::hash::{BuildHasher, Hasher, RandomState};
use std::io::{self, IoSlice};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use super::format::{ChecksumSeed, SEGMENT_HEADER_BYTES, SegmentHeader, ZeroCopyPayload};
use crate::base::disk;
use crate::rt::file::{AlignedBuffer, BLOCK_BYTES};

const SEGMENT_SUFFIX: &str = ".segment";
const SPARE_SUFFIX: &str = ".spare";
const ZERO_FILL_CHUNK_BYTES: usize = 1 << 20;

/// The size of one write of zeros. The page cache keeps each as one folio, and ext4 visits all blocks of a folio for
/// every later write into it.
const ZERO_FILL_WRITE_BYTES: usize = 64 * 1024;

/// The path of segment number `sequence`. Names are zero-padded, so that they sort numerically.
pub(super) fn segment_path(directory: &Path, sequence: u64) -> PathBuf {
    directory.join(format!("{sequence:016}{SEGMENT_SUFFIX}"))
}

/// The path of a spare file. That is either a new file that is being preallocated as segment `sequence`, or the purged
/// segment `sequence`, kept for reuse.
pub(super) fn spare_path(directory: &Path, sequence: u64) -> PathBuf {
    directory.join(format!("{sequence:016}{SPARE_SUFFIX}"))
}

/// A file's role, according to its name.
pub(super) enum FileKind {
    Segment(u64),
    Spare(u64),
    Other,
}

pub(super) fn file_kind(name: &str) -> FileKind {
    let number = |suffix| name.strip_suffix(suffix).and_then(|n| n.parse().ok());
    match (number(SEGMENT_SUFFIX), number(SPARE_SUFFIX)) {
        (Some(sequence), _) => FileKind::Segment(sequence),
        (_, Some(sequence)) => FileKind::Spare(sequence),
        _ => FileKind::Other,
    }
}

/// Whether the device has no volatile write cache, or supports FUA writes. False if sysfs has no information on it.
fn disk_has_write_through(device: u64) -> bool {
    let number = format!("{}:{}", libc::major(device), libc::minor(device));
    // A partition has no queue directory; its parent disk does.
    let queue = ["queue", "../queue"].map(|queue| format!("/sys/dev/block/{number}/{queue}"));
    let attribute_is = |name: &str, text: &str| {
        let read = |queue: &String| std::fs::read_to_string(format!("{queue}/{name}")).ok();
        queue
            .iter()
            .find_map(read)
            .is_some_and(|found| found.trim() == text)
    };
    attribute_is("fua", "1") || attribute_is("write_cache", "write through")
}

/// An open segment. Shared with the helper threads that read and sync it.
pub(super) struct SegmentFile {
    pub(super) sequence: u64,
    pub(super) path: PathBuf,
    pub(super) header: SegmentHeader,
    pub(super) checksum_seed: ChecksumSeed,
    buffered_file: File,
    /// The same file opened with `O_DIRECT`. `None` if the file system does not support direct I/O.
    direct_file: Option<File>,
    has_write_through: bool,
    size_bytes: AtomicU64,
}

impl SegmentFile {
    /// Opens the segment at `path`. `header` is its header, which the caller has already read or written.
    pub(super) fn open(path: PathBuf, header: SegmentHeader) -> io::Result<Self> {
        let buffered_file = OpenOptions::new().read(true).write(true).open(&path)?;
        let direct_file = OpenOptions::new()
            .read(true)
            .write(true)
            .custom_flags(libc::O_DIRECT)
            .open(&path);
        let direct_file = match direct_file {
            Ok(file) => Some(file),
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => None,
            Err(error) => return Err(error),
        };
        let metadata = buffered_file.metadata()?;
        let size_bytes = AtomicU64::new(metadata.len());
        Ok(SegmentFile {
            sequence: header.sequence,
            path,
            checksum_seed: header.seed(),
            header,
            buffered_file,
            direct_file,
            has_write_through: disk_has_write_through(metadata.dev()),
            size_bytes,
        })
    }

    pub(super) fn size_bytes(&self) -> u64 {
        self.size_bytes.load(Ordering::Relaxed)
    }

    /// The bytes available for log data: the file's size minus the segment header.
    pub(super) fn capacity(&self) -> u64 {
        self.size_bytes().saturating_sub(SEGMENT_HEADER_BYTES)
    }

    /// The `O_DIRECT` descriptor, if supported; see [`crate::rt::file`].
    pub(super) fn direct_fd(&self) -> Option<RawFd> {
        self.direct_file.as_ref().map(AsRawFd::as_raw_fd)
    }

    /// Whether the disk can make a write durable without a separate flush command.
    pub(super) fn has_write_through(&self) -> bool {
        self.has_write_through
    }

    pub(super) fn buffered_fd(&self) -> RawFd {
        self.buffered_file.as_raw_fd()
    }

    /// Writes through the page cache, extending the file if needed.
    pub(super) fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.buffered_file.write_all_at(bytes, offset)?;
        self.update_cached_size(offset + bytes.len() as u64);
        Ok(())
    }

    /// Like [`SegmentFile::write_at`], but writes the bytes of `frame` with each of `zero_copy_payloads` inserted at
    /// its offset. Uses `pwritev`, usually a single call, so that the payloads are not copied. Returns the bytes
    /// written, without the padding.
    ///
    /// A write that enters a new block is padded with zeros to the block's end. For a partial write, the kernel would
    /// first read the block from the disk, unless it is cached, and the caller would wait for that.
    pub(super) fn write_vectored_at(
        &self,
        frame: &[u8],
        zero_copy_payloads: &[ZeroCopyPayload<'_>],
        offset: u64,
    ) -> io::Result<u64> {
        static ZEROS: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];
        let payload_bytes: usize = zero_copy_payloads
            .iter()
            .map(|(_, bytes)| bytes.len())
            .sum();
        let frame_bytes = (frame.len() + payload_bytes) as u64;
        let (frame_end, block) = (offset + frame_bytes, BLOCK_BYTES as u64);
        let enters_block = frame_end > offset.next_multiple_of(block);
        if zero_copy_payloads.is_empty() && !enters_block {
            return self.write_at(frame, offset).map(|()| frame_bytes);
        }
        let (mut slices, mut start) = (Vec::with_capacity(2 * zero_copy_payloads.len() + 2), 0);
        for (at, bytes) in zero_copy_payloads {
            slices.extend([&frame[start..*at], bytes].map(IoSlice::new));
            start = *at;
        }
        let padding = &ZEROS[..(frame_end.next_multiple_of(block) - frame_end) as usize];
        slices.extend([&frame[start..], padding].map(IoSlice::new));
        let (mut rest, mut end) = (&mut slices[..], offset);
        while !rest.is_empty() {
            let count = rest.len().min(libc::UIO_MAXIOV as usize) as libc::c_int;
            // SAFETY: an `IoSlice` is an `iovec`, and these outlive the call; `self` keeps the descriptor open.
            let written = unsafe {
                libc::pwritev(
                    self.buffered_fd(),
                    rest.as_ptr().cast(),
                    count,
                    end as libc::off_t,
                )
            };
            match usize::try_from(written).map_err(|_| io::Error::last_os_error()) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => {
                    IoSlice::advance_slices(&mut rest, written);
                    end += written as u64;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        self.update_cached_size(end);
        Ok(frame_bytes)
    }

    /// Allocates blocks for a write that makes the file longer, so that the write cannot run out of space.
    ///
    /// # Errors
    /// `ENOSPC` if less than `min_free_bytes` would remain free on the disk.
    pub(super) fn allocate(&self, offset: u64, bytes: u64, min_free_bytes: u64) -> io::Result<()> {
        disk::require_free(&self.path, bytes + min_free_bytes)?;
        let (fd, mode) = (self.buffered_fd(), libc::FALLOC_FL_KEEP_SIZE);
        // SAFETY: the call takes no pointers, and `self` keeps the descriptor open.
        if unsafe { libc::fallocate(fd, mode, offset as libc::off_t, bytes as libc::off_t) } == 0 {
            return Ok(());
        }
        let error = io::Error::last_os_error();
        match disk::is_full(&error) {
            true => Err(error),
            // Not every file system supports fallocate. The write reports any real failure.
            false => Ok(()),
        }
    }

    /// Makes the file `bytes` longer, with allocated blocks that read as zeros. Returns whether it did.
    pub(super) fn try_extend(&self, bytes: u64, min_free_bytes: u64) -> bool {
        let end = self.size_bytes();
        // SAFETY: the call takes no pointers, and `self` keeps the descriptor open.
        let extend = || unsafe {
            libc::fallocate(
                self.buffered_fd(),
                0,
                end as libc::off_t,
                bytes as libc::off_t,
            ) == 0
        };
        let is_extended =
            disk::require_free(&self.path, bytes + min_free_bytes).is_ok() && extend();
        if is_extended {
            self.update_cached_size(end + bytes);
        }
        is_extended
    }

    /// Raises the cached file size to at least `end`, after a write that ended there.
    pub(super) fn update_cached_size(&self, end: u64) {
        self.size_bytes.fetch_max(end, Ordering::Relaxed);
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        self.buffered_file.sync_data()
    }

    /// Reads up to `bytes_max` bytes from `offset` on; fewer at the end of the file.
    pub(super) fn read_at(&self, offset: u64, bytes_max: usize) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        self.read_into(&mut bytes, offset, bytes_max)?;
        Ok(bytes)
    }

    /// As [`SegmentFile::read_at`], replacing the content of `bytes` and reusing its allocation if it is long enough.
    pub(super) fn read_into(
        &self,
        bytes: &mut Vec<u8>,
        offset: u64,
        bytes_max: usize,
    ) -> io::Result<()> {
        let left = self.size_bytes().saturating_sub(offset);
        let length = bytes_max.min(usize::try_from(left).unwrap_or(usize::MAX));
        if bytes.len() < length {
            *bytes = vec![0; length];
        }
        bytes.truncate(length);
        let mut filled = 0;
        while filled < bytes.len() {
            let read = self
                .buffered_file
                .read_at(&mut bytes[filled..], offset + filled as u64)?;
            if read == 0 {
                break;
            }
            filled += read;
        }
        bytes.truncate(filled);
        Ok(())
    }

    /// Overwrites everything from `offset` on with zeros and syncs.
    pub(super) fn zero_tail(&self, offset: u64) -> io::Result<()> {
        fill_zeros(&self.buffered_file, offset, self.size_bytes(), &mut || {
            Ok(())
        })?;
        self.buffered_file.sync_data()
    }
}

/// How a new segment gets its blocks. In both modes the blocks read as zeros, and a write to them cannot run out of
/// space.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Preallocation {
    /// The blocks are written with zeros, so that a durable write changes no file metadata.
    WriteZeros,
    /// The same, while the log is in use: a little at a time, so that no sync of the log queues behind a whole segment.
    WriteZerosGradually,
    /// The blocks are only allocated, if the file system supports fallocate.
    Fallocate,
}

/// Turns the file at `path` into segment number `sequence`, at least `bytes` long: writes the header, extends the file
/// with zeros, and syncs. Fails with `ErrorKind::Interrupted` if `should_continue`, which is polled, returns false.
pub(super) fn initialise(
    path: &Path,
    sequence: u64,
    bytes: u64,
    mode: Preallocation,
    should_continue: &mut dyn FnMut() -> bool,
) -> io::Result<SegmentHeader> {
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(path)?;
    let existing_bytes = file.metadata()?.len();
    let header = SegmentHeader {
        sequence,
        salt: random_salt(),
        recycled: existing_bytes > 0,
    };
    let mut block = AlignedBuffer::new();
    header.encode(&mut block);
    file.write_all_at(&block, 0)?;
    // SAFETY: the call takes no pointers, and `file` is open.
    let reserve = || unsafe { libc::fallocate(file.as_raw_fd(), 0, 0, bytes as libc::off_t) } == 0;
    // If fallocate fails for lack of space, so will writing the zeros.
    if mode != Preallocation::Fallocate || !reserve() {
        let (start, end) = (
            existing_bytes.max(SEGMENT_HEADER_BYTES),
            bytes.max(SEGMENT_HEADER_BYTES),
        );
        let mut after_chunk = || {
            if mode != Preallocation::WriteZeros {
                write_back(&file)?;
            }
            match should_continue() {
                true => Ok(()),
                false => Err(io::ErrorKind::Interrupted.into()),
            }
        };
        fill_zeros(&file, start, end, &mut after_chunk)?;
    }
    file.sync_all()?;
    Ok(header)
}

fn fill_zeros(
    file: &File,
    start: u64,
    end: u64,
    after_chunk: &mut dyn FnMut() -> io::Result<()>,
) -> io::Result<()> {
    let zeros = vec![0; ZERO_FILL_WRITE_BYTES];
    for chunk_start in (start..end).step_by(ZERO_FILL_CHUNK_BYTES) {
        let chunk_end = end.min(chunk_start + ZERO_FILL_CHUNK_BYTES as u64);
        for offset in (chunk_start..chunk_end).step_by(ZERO_FILL_WRITE_BYTES) {
            let bytes = zeros.len().min((chunk_end - offset) as usize);
            file.write_all_at(&zeros[..bytes], offset)?;
        }
        after_chunk()?;
    }
    Ok(())
}

/// Writes the file's dirty pages to the disk and waits for that, without flushing the disk's cache.
fn write_back(file: &File) -> io::Result<()> {
    let flags = libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    // SAFETY: the call takes no pointers, and `file` is open.
    if unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, flags) } == 0 {
        return Ok(());
    }
    // The call consumes a write error, which the final sync would then not report.
    let error = io::Error::last_os_error();
    match error.raw_os_error() {
        Some(libc::ENOSYS | libc::EPERM | libc::EINVAL | libc::EOPNOTSUPP) => Ok(()),
        _ => Err(error),
    }
}

/// An unpredictable number, from the standard library's random hash keys.
fn random_salt() -> u64 {
    let mut hasher = RandomState::new().build_hasher();
    hasher.write_u64(crate::base::clock::now_us());
    hasher.finish()
}
