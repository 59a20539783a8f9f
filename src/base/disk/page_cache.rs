//! Evicts files from the page cache, so that recovery reads what the disk really holds.
//!
//! After a failed writeback Linux marks the pages clean and keeps them. Reads then return data that is not on the
//! disk, and a later fsync succeeds without writing it.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// The smallest block size of ext4.
const BLOCK_BYTES: u64 = 1024;

/// Syncs the file `path`, or all files under the directory `path`, and evicts them from the page cache. Blocks the
/// calling thread.
///
/// `on_lost_write` is called when a failed writeback is detected, before this function destroys the evidence of it.
/// Some failures go undetected, because the kernel reports a writeback error to one process only.
///
/// # Errors
/// Fails if a file cannot be synced, or if `on_lost_write` fails.
pub fn drop_cache(
    path: &Path,
    on_lost_write: &mut dyn FnMut() -> io::Result<()>,
) -> io::Result<()> {
    let opened = fs::metadata(path).and_then(|metadata| {
        let is_data = metadata.is_file() || metadata.is_dir();
        Ok((is_data.then(|| File::open(path)).transpose()?, metadata))
    });
    let (file, metadata) = match opened {
        Ok((Some(file), metadata)) => (file, metadata),
        Err(error) if !is_inaccessible(&error) => return Err(error),
        _ => return Ok(()),
    };
    if let Err(error) = file.sync_data() {
        tracing::warn!("an earlier write to {} failed: {error}", path.display());
        on_lost_write()?;
        file.sync_data()?;
    }
    if metadata.is_dir() {
        drop(file);
        let entries = fs::read_dir(path)?.collect::<io::Result<Vec<_>>>()?;
        let mut paths = entries.into_iter().map(|entry| entry.path());
        return paths.try_for_each(|path| drop_cache(&path, on_lost_write));
    }
    // SAFETY: the call takes no pointers, and `file` is open.
    match unsafe { libc::posix_fadvise(file.as_raw_fd(), 0, 0, libc::POSIX_FADV_DONTNEED) } {
        // A kernel without `posix_fadvise` cannot evict the file, so `ENOSYS` is ignored.
        0 | libc::ENOSYS => {}
        code => return Err(io::Error::from_raw_os_error(code)),
    }
    let lost = unreadable_blocks(&file, metadata.len());
    if lost.is_empty() {
        return Ok(());
    }
    tracing::warn!(
        "an earlier write to {} did not reach the disk",
        path.display()
    );
    on_lost_write()?;
    let file = File::options().write(true).open(path)?;
    for block in lost {
        let zeros = [0; BLOCK_BYTES as usize];
        file.write_all_at(&zeros[..(block.end - block.start) as usize], block.start)?;
    }
    file.sync_data()
}

/// The byte ranges of the blocks that were never allocated on disk and cannot be read. `file` must have been evicted
/// from the page cache.
///
/// After a failed writeback to new blocks, ext4 can keep them marked for delayed allocation. Reading them fails with
/// `EIO` until they are written again, or until a remount, after which they are zeros. The result never includes a
/// block with a media error, or a page that another process is writing.
fn unreadable_blocks(file: &File, file_bytes: u64) -> Vec<Range<u64>> {
    let is_unreadable = |offset: &u64| {
        let read = file.read_at(&mut [0], *offset);
        read.is_err_and(|error| error.raw_os_error() == Some(libc::EIO))
    };
    let extents = delayed_allocation_extents(file).into_iter();
    extents
        .flat_map(|extent| {
            (extent.start..extent.end.min(file_bytes))
                .step_by(BLOCK_BYTES as usize)
                .map(move |offset| (offset, extent.end))
        })
        .filter(|(offset, _)| is_unreadable(offset))
        .map(|(offset, end)| offset..(offset + BLOCK_BYTES).min(end).min(file_bytes))
        .collect()
}

/// `struct fiemap` of the kernel, with room for 32 extents.
#[repr(C)]
#[derive(Default)]
struct ExtentMap {
    start: u64,
    length: u64,
    flags: u32,
    mapped_extents: u32,
    capacity: u32,
    reserved: u32,
    extents: [Extent; 32],
}

/// `struct fiemap_extent`.
#[repr(C)]
#[derive(Default)]
struct Extent {
    logical: u64,
    physical: u64,
    length: u64,
    reserved64: [u64; 2],
    flags: u32,
    reserved: [u32; 3],
}

/// The ranges of `file` that await delayed allocation. Empty if the file system has no `FIEMAP`.
fn delayed_allocation_extents(file: &File) -> Vec<Range<u64>> {
    const FS_IOC_FIEMAP: u32 = 0xC020_660B;
    const FIEMAP_EXTENT_DELALLOC: u32 = 0x4;
    let (mut delayed, mut start) = (Vec::new(), 0);
    loop {
        let mut map = ExtentMap {
            start,
            length: u64::MAX - start,
            ..ExtentMap::default()
        };
        map.capacity = map.extents.len() as u32;
        // SAFETY: `map` has the kernel's layout, with room for `capacity` extents, and `file` is open.
        if unsafe { libc::ioctl(file.as_raw_fd(), FS_IOC_FIEMAP as _, &mut map) } != 0 {
            return delayed;
        }
        for extent in map.extents.iter().take(map.mapped_extents as usize) {
            start = extent.logical + extent.length;
            if extent.flags & FIEMAP_EXTENT_DELALLOC != 0 {
                delayed.push(extent.logical..start);
            }
        }
        if map.mapped_extents < map.capacity {
            return delayed;
        }
    }
}

/// Whether the error means that the file does not exist or belongs to another user, like `lost+found`. Recovery cannot
/// read such a file either, so it need not be evicted.
fn is_inaccessible(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::NotFound | ErrorKind::PermissionDenied
    )
}
