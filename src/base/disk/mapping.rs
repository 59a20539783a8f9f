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
    /// Whether the file system of `file` is known to overwrite blocks in place. On any other, a store to a mapping may
    /// raise `SIGBUS` once the disk is full.
    pub fn is_safe_for(file: &File) -> bool {
        let mut stats = MaybeUninit::<libc::statfs>::uninit();
        // SAFETY: the descriptor is open, and `stats` is read only after the kernel has filled it.
        let kind = unsafe {
            if libc::fstatfs(file.as_raw_fd(), stats.as_mut_ptr()) != 0 {
                return false;
            }
            stats.assume_init().f_type
        };
        let in_place = [
            libc::EXT4_SUPER_MAGIC,
            libc::XFS_SUPER_MAGIC,
            libc::TMPFS_MAGIC,
        ];
        in_place
            .iter()
            .any(|magic| i128::from(*magic) == i128::from(kind))
    }

    /// Allocates `bytes` of `file` from `offset` on, and maps them. Ask [`SharedMapping::is_safe_for`] first.
    ///
    /// # Errors
    /// The disk is full, or `offset` is not a multiple of the page size.
    pub fn allocate(file: &File, offset: u64, bytes: usize) -> io::Result<SharedMapping> {
        let (descriptor, offset) = (file.as_raw_fd(), offset as libc::off_t);
        let protection = libc::PROT_READ | libc::PROT_WRITE;
        // SAFETY: the descriptor is open, and the kernel chooses an unused address.
        let address = unsafe {
            match libc::posix_fallocate(descriptor, offset, bytes as libc::off_t) {
                0 => libc::mmap(
                    std::ptr::null_mut(),
                    bytes,
                    protection,
                    libc::MAP_SHARED,
                    descriptor,
                    offset,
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
