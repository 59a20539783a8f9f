//! Makes a starting node wait for a node of this process that is about to release the same directory.
//!
//! Dropping a node does not wait for its threads, because it may happen in async code or on one of those threads.

use std::path::{Path, PathBuf};
use std::sync::Condvar;

use crate::base::sync::{Mutex, unpoisoned};

static BUSY_DIRECTORIES: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());
static RELEASED: Condvar = Condvar::new();

/// Exists while a node is starting or stopping in a directory.
pub(super) struct BusyDirectory(PathBuf);

/// The same path for every spelling of an existing directory.
fn canonical(directory: &Path) -> PathBuf {
    let path = directory.canonicalize();
    path.or_else(|_| std::path::absolute(directory))
        .unwrap_or_else(|_| directory.into())
}

impl BusyDirectory {
    /// Blocks until no other node is starting or stopping in `directory`.
    pub fn for_start(directory: &Path) -> BusyDirectory {
        let path = canonical(directory);
        let busy = RELEASED.wait_while(BUSY_DIRECTORIES.lock(), |busy| busy.contains(&path));
        unpoisoned(busy).push(path.clone());
        BusyDirectory(path)
    }

    /// `path` is absolute, and has no links.
    pub fn for_stop(path: &Path) -> BusyDirectory {
        BUSY_DIRECTORIES.lock().push(path.into());
        BusyDirectory(path.into())
    }
}

impl Drop for BusyDirectory {
    fn drop(&mut self) {
        let mut busy = BUSY_DIRECTORIES.lock();
        if let Some(index) = busy.iter().position(|path| *path == self.0) {
            busy.swap_remove(index);
        }
        RELEASED.notify_all();
    }
}
