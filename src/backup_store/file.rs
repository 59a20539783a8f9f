//! Writes one backup file, and the trait that local files and bucket uploads share.

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// What the name of a file ends with that is not whole yet.
pub const PARTIAL: &str = ".partial";

/// Why a file cannot be begun.
pub const BUSY: &str = "another process is writing this file";

const BUFFER_BYTES: usize = 1 << 20;

/// Where a file is written to. Dropped before it is finished, nothing is left of it.
pub trait Target: Write {
    /// All was written: it gets its name, and is there after a crash.
    fn finish(&mut self) -> io::Result<()>;
}

/// Who may read a new local file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Whoever the umask allows.
    Default,
    /// Its owner only: it holds password hashes.
    Owner,
}

/// A file of this machine.
pub struct LocalFile {
    file: BufWriter<File>,
    path: PathBuf,
    is_finished: bool,
}

impl LocalFile {
    /// Begins one, in a folder that is made where there is none.
    pub fn create(path: &Path, access: Access) -> io::Result<LocalFile> {
        fs::create_dir_all(folder(path))?;
        let mode = match access {
            Access::Default => 0o666,
            Access::Owner => 0o600,
        };
        // A writer holds a lock, so a file without one is a leftover.
        let is_locked = |file: &File| matches!(file.try_lock(), Err(TryLockError::WouldBlock));
        if File::open(partial(path)).is_ok_and(|file| is_locked(&file)) {
            return Err(io::Error::other(BUSY));
        }
        // It would keep its own mode. If it cannot be removed, creating fails.
        let _ = fs::remove_file(partial(path));
        let mut options = OpenOptions::new();
        let file = options.write(true).create_new(true).mode(mode);
        let file = file.open(partial(path))?;
        if is_locked(&file) {
            return Err(io::Error::other(BUSY));
        }
        Ok(LocalFile {
            file: BufWriter::with_capacity(BUFFER_BYTES, file),
            path: path.to_path_buf(),
            is_finished: false,
        })
    }

    /// Whether the partial name is still this file's: not every file system has locks.
    fn owns_partial_path(&self) -> bool {
        let (opened, named) = (
            self.file.get_ref().metadata(),
            fs::metadata(partial(&self.path)),
        );
        opened.is_ok_and(|opened| named.is_ok_and(|named| opened.ino() == named.ino()))
    }
}

fn folder(path: &Path) -> &Path {
    let folder = path.parent().filter(|path| !path.as_os_str().is_empty());
    folder.unwrap_or(Path::new("."))
}

fn partial(path: &Path) -> PathBuf {
    let mut name = OsString::from(path);
    name.push(PARTIAL);
    name.into()
}

impl Write for LocalFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Target for LocalFile {
    fn finish(&mut self) -> io::Result<()> {
        self.file.flush()?;
        self.file.get_ref().sync_all()?;
        if !self.owns_partial_path() {
            return Err(io::Error::other(BUSY));
        }
        fs::rename(partial(&self.path), &self.path)?;
        self.is_finished = true;
        File::open(folder(&self.path))?.sync_all()
    }
}

impl Drop for LocalFile {
    fn drop(&mut self) {
        if !self.is_finished && self.owns_partial_path() {
            let _ = fs::remove_file(partial(&self.path));
        }
    }
}
