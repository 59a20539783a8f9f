//! Disk space set aside for the meta store.
//!
//! fjall is poisoned for good by `ENOSPC`, and a full disk causes exactly the election that has to
//! save a vote. So the store holds a file of allocated blocks, frees some before each write, and
//! takes back what the write did not use. The file has no content and may be deleted.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use crate::limits::{META_RESERVE_BYTES, META_WRITE_BYTES};
use crate::rt::file::BLOCK_BYTES;

pub(super) struct Reserve(PathBuf);

impl Reserve {
    /// The reserve of the store in `directory`.
    pub(super) fn beside(directory: &Path) -> Reserve {
        Reserve(directory.with_extension("reserve"))
    }

    /// Frees space for one write. `false` if the disk is full and the reserve is used up.
    pub(super) fn release(&self) -> bool {
        let refilled = self.refill();
        let released = self.open().and_then(|file| {
            let rest = file.metadata()?.len().checked_sub(META_WRITE_BYTES);
            file.set_len(rest.ok_or(io::ErrorKind::StorageFull)?)
        });
        // Any other error, such as a file system without fallocate, leaves the verdict to the write.
        let is_full =
            |error: io::Error| matches!(error.raw_os_error(), Some(libc::ENOSPC | libc::EDQUOT));
        released.is_ok() || !refilled.is_err_and(is_full)
    }

    /// Grows the reserve towards its full size, block by block.
    ///
    /// # Errors
    /// As fallocate(2). What was allocated until then stays.
    pub(super) fn refill(&self) -> io::Result<()> {
        let file = self.open()?;
        for offset in (file.metadata()?.len()..META_RESERVE_BYTES).step_by(BLOCK_BYTES) {
            let (offset, bytes) = (offset as libc::off_t, BLOCK_BYTES as libc::off_t);
            // SAFETY: the call takes no pointers, and `file` keeps the descriptor open.
            if unsafe { libc::fallocate(file.as_raw_fd(), 0, offset, bytes) } != 0 {
                return Err(io::Error::last_os_error());
            }
        }
        Ok(())
    }

    fn open(&self) -> io::Result<File> {
        File::options().create(true).append(true).open(&self.0)
    }
}
