//! File system support for all storage code: free space, transient errors, and reads that come from the disk and not
//! from the page cache.
//!
//! Invariants
//! - Running out of disk space or file descriptors is a transient error, called a *shortage*: storage code waits for it
//!   to end, and fails only on other errors.
//! - Recovery reads no file before [`drop_cache`] has run on it.
//!
//! Not done here: file I/O on the event-loop threads (`rt`), and handling a nearly full disk (`storage/log`, `node`).

mod mapping;
mod page_cache;

pub use mapping::SharedMapping;

pub use page_cache::drop_cache;

use std::ffi::CString;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::time::Duration;

/// The permissions of new folders and files that hold data, before the umask: none for other users.
pub const PRIVATE_FOLDER_MODE: u32 = 0o750;
pub const PRIVATE_FILE_MODE: u32 = 0o640;

/// Creates `folder` and its missing parents with [`PRIVATE_FOLDER_MODE`].
pub fn create_private_folder(folder: &Path) -> io::Result<()> {
    let mut builder = std::fs::DirBuilder::new();
    builder
        .recursive(true)
        .mode(PRIVATE_FOLDER_MODE)
        .create(folder)
}

/// The interval between attempts to open a file while no descriptor is free.
const OPEN_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The size of a file system, in bytes.
#[derive(Debug, Clone, Copy)]
pub struct Capacity {
    /// The space that an unprivileged process can still allocate.
    pub available: u64,
    pub total: u64,
}

/// The capacity of the file system that holds `path`.
///
/// # Errors
/// Returns the error of statvfs(3).
pub fn capacity(path: &Path) -> io::Result<Capacity> {
    let name = CString::new(path.as_os_str().as_bytes())?;
    // SAFETY: all zeros is a valid `statvfs`, and both pointers outlive the call.
    let (result, found) = unsafe {
        let mut found: libc::statvfs = std::mem::zeroed();
        (libc::statvfs(name.as_ptr(), &mut found), found)
    };
    if result != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(Capacity {
        available: found.f_bavail.saturating_mul(found.f_frsize),
        total: found.f_blocks.saturating_mul(found.f_frsize),
    })
}

/// Free bytes on the file system that holds `path`. Returns `u64::MAX` on error, or if the file system reports no size,
/// like ramfs and some FUSE file systems. Callers then assume that there is space until a write fails.
pub fn free_bytes(path: &Path) -> u64 {
    match capacity(path) {
        Ok(Capacity { available, total }) if total > 0 => available,
        _ => u64::MAX,
    }
}

/// Checks that `bytes` are free on the file system that holds `path`.
///
/// # Errors
/// Returns `ENOSPC` if less space is free.
pub fn require_free(path: &Path, bytes: u64) -> io::Result<()> {
    match free_bytes(path) < bytes {
        true => Err(io::Error::from_raw_os_error(libc::ENOSPC)),
        false => Ok(()),
    }
}

/// Whether the disk is full or the quota used up.
pub fn is_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded
    )
}

/// Whether the process or the system is out of file descriptors.
pub fn is_out_of_descriptors(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE))
}

/// Whether the error is a shortage of space or descriptors, which may end without a restart.
pub fn is_resource_exhausted(error: &io::Error) -> bool {
    is_full(error) || is_out_of_descriptors(error)
}

/// Retries `open` while it fails for lack of descriptors. Blocks, so it must not run on an event-loop thread.
///
/// # Errors
/// Any other error of `open`.
pub fn retry_open<T>(path: &Path, mut open: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let mut is_logged = false;
    loop {
        match open() {
            Err(error) if is_out_of_descriptors(&error) => {
                if !std::mem::replace(&mut is_logged, true) {
                    let path = path.display();
                    tracing::warn!("waiting for a file descriptor to open {path}: {error}");
                }
                std::thread::sleep(OPEN_RETRY_INTERVAL);
            }
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_open_retries_only_when_out_of_file_descriptors() {
        let mut errors = [libc::EMFILE, libc::ENFILE, libc::EIO, libc::EMFILE].into_iter();
        let open = || Err::<(), _>(io::Error::from_raw_os_error(errors.next().unwrap()));
        let error = retry_open(Path::new("file"), open).unwrap_err();
        assert_eq!(error.raw_os_error(), Some(libc::EIO));
    }
}
