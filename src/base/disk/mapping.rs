//! A file that is mapped into memory and updated with atomic stores.

use std::fs::File;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::AsRawFd;
use std::ptr::NonNull;
use std::sync::atomic::AtomicU64;

/// A writable, shared mapping. Its file must not be truncated.
pub struct SharedMapping(NonNull<[AtomicU64]>);

// SAFETY: the memory is accessed only as atomics, and belongs to no thread.
unsafe impl Send for SharedMapping {}
// SAFETY: as for `Send`.
unsafe impl Sync for SharedMapping {}

impl SharedMapping {
    /// Allocates the first `bytes` of `file`, and maps them.
    ///
    /// # Errors
    /// The disk is full, or its file system may not overwrite blocks in place. A store would then raise `SIGBUS` once the
    /// disk is full.
    pub fn allocate(file: &File, bytes: usize) -> io::Result<SharedMapping> {
        let (descriptor, mut stats) = (file.as_raw_fd(), MaybeUninit::<libc::statfs>::uninit());
        // SAFETY: the descriptor is open, and `stats` is read only after the kernel has filled it.
        let kind = unsafe {
            if libc::fstatfs(descriptor, stats.as_mut_ptr()) != 0 {
                return Err(io::Error::last_os_error());
            }
            stats.assume_init().f_type
        };
        let in_place = [
            libc::EXT4_SUPER_MAGIC,
            libc::XFS_SUPER_MAGIC,
            libc::TMPFS_MAGIC,
        ];
        if !in_place
            .iter()
            .any(|magic| i128::from(*magic) == i128::from(kind))
        {
            return Err(io::Error::other(
                "the file system is not ext4, XFS or tmpfs",
            ));
        }
        let protection = libc::PROT_READ | libc::PROT_WRITE;
        // SAFETY: the descriptor is open, and the kernel chooses an unused address.
        let address = unsafe {
            match libc::posix_fallocate(descriptor, 0, bytes as libc::off_t) {
                0 => libc::mmap(
                    std::ptr::null_mut(),
                    bytes,
                    protection,
                    libc::MAP_SHARED,
                    descriptor,
                    0,
                ),
                code => return Err(io::Error::from_raw_os_error(code)),
            }
        };
        let start = NonNull::new(address.cast()).filter(|_| address != libc::MAP_FAILED);
        let start = start.ok_or_else(io::Error::last_os_error)?;
        Ok(SharedMapping(NonNull::slice_from_raw_parts(
            start,
            bytes / size_of::<u64>(),
        )))
    }

    #[inline]
    pub fn words(&self) -> &[AtomicU64] {
        // SAFETY: the mapping is page-aligned, backed by the file, and lives as long as `self`.
        unsafe { self.0.as_ref() }
    }
}

impl Drop for SharedMapping {
    fn drop(&mut self) {
        // SAFETY: this is the whole mapping, and no reference to it outlives `self`.
        unsafe { libc::munmap(self.0.as_ptr().cast(), self.0.len() * size_of::<u64>()) };
    }
}
