//! An unnamed temporary file, for data that outgrows memory and need not outlive the process.

use std::fs::{DirBuilder, File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::rc::Rc;

use super::driver::{Action, Op};
use super::ring::Ring;

/// A temporary file, accessed through the core's I/O queue ([`Ring`]). Clones share it; it is deleted when the last one
/// is dropped or the process exits.
#[derive(Clone)]
pub struct ScratchFile(Rc<File>);

impl ScratchFile {
    /// Creates an empty file in `folder`, and the folder if it is missing.
    ///
    /// # Errors
    /// As mkdir(2) and open(2).
    pub fn create(folder: &Path) -> io::Result<ScratchFile> {
        DirBuilder::new().recursive(true).create(folder)?;
        let unnamed = OpenOptions::new()
            .read(true)
            .write(true)
            .custom_flags(libc::O_TMPFILE)
            .open(folder);
        match unnamed {
            Err(error) if error.raw_os_error() == Some(libc::EOPNOTSUPP) => {
                Self::create_unlinked(folder)
            }
            opened => opened.map(|file| ScratchFile(Rc::new(file))),
        }
    }

    /// Fallback for file systems without `O_TMPFILE`: creates a file and unlinks it.
    fn create_unlinked(folder: &Path) -> io::Result<ScratchFile> {
        let path = folder.join(format!("scratch-{}", std::process::id()));
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(true)
            .open(&path)?;
        std::fs::remove_file(&path)?;
        Ok(ScratchFile(Rc::new(file)))
    }

    /// A file whose writes fail with `ENOSPC`.
    #[cfg(test)]
    pub fn on_full_disk() -> ScratchFile {
        let device = OpenOptions::new().read(true).write(true).open("/dev/full");
        ScratchFile(Rc::new(device.expect("Linux has /dev/full")))
    }

    /// Writes all of `bytes` at `offset` and returns the buffer. Does not sync.
    ///
    /// # Errors
    /// As pwrite(2). Some of the bytes may have been written.
    pub async fn write(&self, bytes: Vec<u8>, offset: u64) -> (io::Result<()>, Vec<u8>) {
        let Some(ring) = Ring::current() else {
            return (Err(io::Error::other("this core has no ring")), bytes);
        };
        let (mut bytes, mut done) = (bytes, 0);
        while done < bytes.len() {
            let rest = &bytes[done..];
            let length = rest.len().min(i32::MAX as usize) as u32;
            let op = self.op(Action::Write {
                bytes: rest.as_ptr(),
                length,
                offset: offset + done as u64,
                flags: 0,
            });
            // SAFETY: the bytes are on the heap and, like the file, kept until the operation ends;
            // moving the vector does not move them.
            let (result, resources) = unsafe { ring.run_op(op, (bytes, self.clone())) }.await;
            bytes = resources.0;
            match result {
                Ok(0) => return (Err(io::ErrorKind::WriteZero.into()), bytes),
                Ok(count) => done += count,
                Err(error) => return (Err(error), bytes),
            }
        }
        (Ok(()), bytes)
    }

    /// Reads `length` bytes at `offset`.
    ///
    /// # Errors
    /// As pread(2); `UnexpectedEof` if the file is too short.
    pub async fn read(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let ring = Ring::current().ok_or_else(|| io::Error::other("this core has no ring"))?;
        let (mut bytes, mut done) = (vec![0; length], 0);
        while done < length {
            let rest = &mut bytes[done..];
            let wanted = rest.len().min(i32::MAX as usize) as u32;
            let op = self.op(Action::Read {
                bytes: rest.as_mut_ptr(),
                length: wanted,
                offset: offset + done as u64,
            });
            // SAFETY: as in `write`.
            let (result, resources) = unsafe { ring.run_op(op, (bytes, self.clone())) }.await;
            bytes = resources.0;
            match result? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                count => done += count,
            }
        }
        Ok(bytes)
    }

    fn op(&self, action: Action) -> Op {
        let fd = self.0.as_raw_fd();
        Op { fd, action }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rt::net::on_each_backend;

    #[test]
    fn writes_are_read_back_and_leave_no_directory_entry() {
        on_each_backend(async || {
            let folder = tempfile::tempdir().unwrap();
            let inner = folder.path().join("receiving");
            for scratch in [
                ScratchFile::create(&inner).unwrap(),
                ScratchFile::create_unlinked(&inner).unwrap(),
            ] {
                scratch.write(vec![1; 5000], 0).await.0.unwrap();
                scratch.write(vec![2; 300_000], 5000).await.0.unwrap();
                let read = scratch.read(4998, 4).await.unwrap();
                assert_eq!(read, [1, 1, 2, 2]);
                let past_end = scratch.read(304_000, 2000).await.unwrap_err();
                assert_eq!(past_end.kind(), io::ErrorKind::UnexpectedEof);
                assert_eq!(std::fs::read_dir(&inner).unwrap().count(), 0);
            }
        });
    }
}
