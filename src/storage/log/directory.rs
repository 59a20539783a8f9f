//! Creates, locks and syncs a data directory.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, Write};
use std::os::fd::AsRawFd;
use std::path::Path;

use crate::base::error::{Fatal, os_error_hint};

/// Name of the lock file inside a locked directory. It holds its owner's process id.
pub const LOCK_FILE: &str = "LOCK";

/// An exclusive lock on a directory. Released on drop, or by the kernel when the process exits.
#[derive(Debug)]
pub struct DirectoryLock {
    file: File,
}

impl Drop for DirectoryLock {
    /// Unlocks explicitly. Closing the file is not enough: a child process that is between `fork` and `exec` holds a
    /// copy of the descriptor, and with it the lock.
    fn drop(&mut self) {
        let _ = self.file.unlock();
    }
}

impl DirectoryLock {
    /// Creates `directory` if needed, and locks it.
    ///
    /// # Errors
    /// `Fatal::Setup` if the directory is not writable, or if another process holds the lock. The message then includes
    /// that process's id.
    pub fn acquire(directory: &Path) -> Result<Self, Fatal> {
        create(directory)?;
        let path = directory.join(LOCK_FILE);
        let mut file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(&path)
            .map_err(|error| unusable_directory_error(directory, error))?;
        // SAFETY: the call takes no pointers, and `file` is open.
        if unsafe { libc::flock(file.as_raw_fd(), libc::LOCK_EX | libc::LOCK_NB) } != 0 {
            let error = io::Error::last_os_error();
            if error.kind() != io::ErrorKind::WouldBlock {
                return Err(Fatal::io("locking", path, error));
            }
            let mut holder = String::new();
            // Best effort: the holder may not have written its process id yet.
            let _ = file.read_to_string(&mut holder);
            let holder = match holder.trim() {
                "" => "another process".to_owned(),
                id => format!("process {id}"),
            };
            return Err(Fatal::Setup(format!(
                "{holder} is using the directory {}: stop it, or give this node its own directory",
                directory.display()
            )));
        }
        file.set_len(0)
            .and_then(|()| file.rewind())
            .and_then(|()| writeln!(file, "{}", std::process::id()))
            .map_err(|error| unusable_directory_error(directory, error))?;
        Ok(DirectoryLock { file })
    }
}

/// Creates `directory` and any missing parents.
///
/// # Errors
/// `Fatal::Setup` with the OS error if the directory cannot be created. `Fatal::Io` if its parent cannot be synced.
pub fn create(directory: &Path) -> Result<(), Fatal> {
    if directory.is_dir() {
        return Ok(());
    }
    fs::create_dir_all(directory).map_err(|error| unusable_directory_error(directory, error))?;
    if let Some(parent) = directory.parent().filter(|p| !p.as_os_str().is_empty()) {
        sync(parent).map_err(|error| Fatal::io("syncing", parent, error))?;
    }
    Ok(())
}

/// Makes file creations, renames and removals in `directory` durable.
pub fn sync(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

pub(crate) fn unusable_directory_error(directory: &Path, error: io::Error) -> Fatal {
    let hint = os_error_hint(&error);
    Fatal::Setup(format!(
        "cannot use the directory {} ({error}){hint}",
        directory.display()
    ))
}

/// Replaces the file `name` in `directory` atomically and durably.
///
/// # Errors
/// On an I/O error. The file then has either the old or the new content.
pub fn replace_file(directory: &Path, name: &str, content: &[u8]) -> io::Result<()> {
    let partial = directory.join(format!("{name}.partial"));
    let mut file = File::create(&partial)?;
    file.write_all(content)?;
    file.sync_all()?;
    fs::rename(&partial, directory.join(name))?;
    sync(directory)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_lock_is_refused_with_the_holders_process_id() {
        let directory = super::super::tests::ScratchDir::new("lock");
        let held = DirectoryLock::acquire(&directory).expect("first lock");
        let refusal = DirectoryLock::acquire(&directory).expect_err("second lock");
        let text = refusal.to_string();
        assert!(matches!(refusal, Fatal::Setup(_)));
        assert!(text.contains(&std::process::id().to_string()), "{text}");
        let _inherited_fd = held.file.try_clone().expect("a second descriptor");
        drop(held);
        DirectoryLock::acquire(&directory).expect("the lock was released");
    }
}
