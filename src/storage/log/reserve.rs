//! Disk space set aside for the meta store, the fjall database that holds the Raft vote and other node metadata.
//!
//! After `ENOSPC`, an open fjall database rejects all writes, and a full disk tends to trigger an election, which must
//! save a vote. So the store keeps a file of preallocated blocks, frees some before each write, and reallocates what
//! the write did not use. The file has no content, and is recreated at startup.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;

use crate::base::disk;
use crate::base::limits::{META_STORE_RESERVE_BYTES, META_STORE_WRITE_BYTES};
use crate::rt::file::BLOCK_BYTES;

/// A file of preallocated blocks. It stays open, so that using it needs no new descriptor.
pub(super) struct SpaceReserve(File);

impl SpaceReserve {
    /// Opens or creates the reserve file of the meta store in `directory`.
    pub(super) fn open(directory: &Path) -> io::Result<SpaceReserve> {
        let path = directory.with_extension("reserve");
        File::options()
            .create(true)
            .append(true)
            .open(path)
            .map(SpaceReserve)
    }

    /// Shrinks the reserve to free disk space for one write. Returns `false` if the disk is full and the reserve is
    /// used up.
    pub(super) fn release_for_write(&self) -> bool {
        let refilled = self.refill();
        let released = self.0.metadata().and_then(|metadata| {
            let rest = metadata.len().checked_sub(META_STORE_WRITE_BYTES);
            self.0.set_len(rest.ok_or(io::ErrorKind::StorageFull)?)
        });
        // After any other error, such as on a file system without fallocate, let the write be attempted.
        released.is_ok() || !refilled.is_err_and(|error| disk::is_full(&error))
    }

    /// Grows the reserve towards its full size, block by block.
    ///
    /// # Errors
    /// The error from fallocate(2). Blocks that were allocated before the error are kept.
    pub(super) fn refill(&self) -> io::Result<()> {
        let file = &self.0;
        for offset in (file.metadata()?.len()..META_STORE_RESERVE_BYTES).step_by(BLOCK_BYTES) {
            let (offset, bytes) = (offset as libc::off_t, BLOCK_BYTES as libc::off_t);
            // SAFETY: the call takes no pointers, and `file` keeps the descriptor open.
            if unsafe { libc::fallocate(file.as_raw_fd(), 0, offset, bytes) } != 0 {
                return Err(io::Error::last_os_error());
            }
        }
        Ok(())
    }
}
