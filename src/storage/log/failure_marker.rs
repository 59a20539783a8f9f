//! The failure marker: an empty file named `failed` in the log's directory. It records that a write or sync has failed
//! since the log was last recovered.
//!
//! If the machine has not rebooted, recovery expects to find all written data, since killing a process loses nothing
//! from the page cache. A failed writeback loses unsynced data just as a machine crash does, so this file makes
//! recovery assume a machine crash. The file matters only until the next boot, so it is never synced.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use crate::base::disk;
use crate::base::error::Fatal;

use super::directory::LOCK_FILE;

const FILE_NAME: &str = "failed";

/// Creates the failure marker in the log directory `directory`.
pub(super) fn set(directory: &Path) -> io::Result<()> {
    let path = directory.join(FILE_NAME);
    // Fall back to a hard link, which needs neither a file descriptor nor a new inode.
    let created = File::create(&path).map(drop);
    created.or_else(|_| fs::hard_link(directory.join(LOCK_FILE), path))
}

/// Syncs the log's files and drops them from the page cache, so that recovery reads the disk. Sets the marker if that
/// reveals a failed writeback. Returns whether the marker exists. Blocks.
pub(super) fn drop_cache_and_detect_failure(directory: &Path) -> Result<bool, Fatal> {
    disk::drop_cache(directory, &mut || set(directory))
        .and_then(|()| directory.join(FILE_NAME).try_exists())
        .map_err(|error| Fatal::io("syncing", directory, error))
}

/// Removes the marker. Call this only after recovery has recorded any possible loss of acknowledged records in the
/// shutdown marker file.
pub(super) fn clear(directory: &Path) -> io::Result<()> {
    match fs::remove_file(directory.join(FILE_NAME)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
