//! The empty file `failed` beside a log: a write or sync has failed since the log was last recovered.
//!
//! Within one boot, recovery expects all that was written to be there, since a killed process loses nothing in the
//! page cache. A failed writeback loses unsynced data as a machine crash does, and this file makes recovery treat it
//! as one. It matters only until the next boot, so it is never synced.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use crate::base::disk;
use crate::base::error::Fatal;

use super::directory::LOCK_FILE;

const FILE: &str = "failed";

/// Records a failure of the log in `directory`.
pub(super) fn set(directory: &Path) -> io::Result<()> {
    let path = directory.join(FILE);
    // A link needs neither a descriptor nor an inode.
    let created = File::create(&path).map(drop);
    created.or_else(|_| fs::hard_link(directory.join(LOCK_FILE), path))
}

/// Makes the following reads of the log come from the disk. Returns whether a write has failed. Blocks.
pub(super) fn drop_cache(directory: &Path) -> Result<bool, Fatal> {
    disk::drop_cache(directory, &mut || set(directory))
        .and_then(|()| directory.join(FILE).try_exists())
        .map_err(|error| Fatal::io("syncing", directory, error))
}

/// To be called once recovery has recorded any loss in the shutdown marker.
pub(super) fn clear(directory: &Path) -> io::Result<()> {
    match fs::remove_file(directory.join(FILE)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
