//! Creates, locks and syncs a data directory.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use crate::base::address::url_scheme;
use crate::base::disk;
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

/// Creates `directory` and any missing parents, closed to other users.
///
/// # Errors
/// `Fatal::Setup` with the OS error if the directory cannot be created. `Fatal::Io` if its parent cannot be synced.
pub fn create(directory: &Path) -> Result<(), Fatal> {
    if directory.is_dir() {
        return Ok(());
    }
    if let Some(scheme) = directory.to_str().and_then(url_scheme) {
        return Err(Fatal::Setup(format!(
            "a data directory must be a local path, not a {scheme}:// URL"
        )));
    }
    disk::create_private_folder(directory)
        .map_err(|error| unusable_directory_error(directory, error))?;
    if let Some(parent) = directory.parent().filter(|p| !p.as_os_str().is_empty()) {
        sync(parent).map_err(|error| Fatal::io("syncing", parent, error))?;
    }
    Ok(())
}

/// The paths in `directory`, except the `lost+found` of a volume's root. None if it does not exist.
pub fn contents(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let items = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        items => items?,
    };
    let mut paths: Vec<PathBuf> = items
        .map(|item| Ok(item?.path()))
        .collect::<io::Result<_>>()?;
    paths.retain(|path| !path.ends_with("lost+found"));
    Ok(paths)
}

/// Removes a file, or a folder with all that it holds. It need not exist.
pub fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(_) if path.is_dir() => fs::remove_dir_all(path),
        result => result,
    }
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
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(true);
    let mut file = options.mode(disk::PRIVATE_FILE_MODE).open(&partial)?;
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
