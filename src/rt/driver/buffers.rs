//! A core's pool of socket receive buffers. With io_uring, the kernel picks a buffer for each receive from a
//! provided-buffer ring. The epoll backend uses the same memory, but keeps its own free list.

use std::io;
use std::ptr;
use std::sync::atomic::{AtomicU16, Ordering};

use io_uring::types::BufRingEntry;

/// The size of one receive buffer: enough for a command with a 32 KiB value. Not a power of two, so that the beginnings
/// of the buffers, which small requests use, fall into different cache sets.
pub const BUFFER_BYTES: usize = 32 * 1024 + 320;

/// The number of receive buffers per core. It must be a power of two.
pub const BUFFER_COUNT: u16 = 512;

/// The id of the provided-buffer group that receives use.
pub const BUFFER_GROUP_ID: u16 = 0;

/// The receive buffers, and the provided-buffer ring through which they are handed to the kernel.
pub struct ReceiveBuffers {
    ring: *mut BufRingEntry,
    data: *mut u8,
    /// The next ring entry to fill. The kernel sees this value after [`ReceiveBuffers::publish`].
    tail: u16,
}

const RING_BYTES: usize = BUFFER_COUNT as usize * size_of::<BufRingEntry>();
const DATA_BYTES: usize = BUFFER_COUNT as usize * BUFFER_BYTES;

impl ReceiveBuffers {
    /// Maps the memory of the buffers and their ring, but does not register it with io_uring.
    ///
    /// # Errors
    /// When the system has no memory left.
    pub fn new() -> io::Result<Self> {
        Ok(ReceiveBuffers {
            ring: mmap_anonymous(RING_BYTES)?.cast(),
            data: mmap_anonymous(DATA_BYTES)?,
            tail: 0,
        })
    }

    /// The address of the provided-buffer ring, for registering it with io_uring.
    pub fn ring_address(&self) -> u64 {
        self.ring as u64
    }

    /// The first byte of buffer 0. The other buffers follow contiguously.
    pub fn data_ptr(&self) -> *mut u8 {
        self.data
    }

    /// Hands every buffer to the kernel. Call once, after the ring is registered with io_uring.
    pub fn provide_all(&mut self) {
        (0..BUFFER_COUNT).for_each(|id| self.recycle(id));
        self.publish();
    }

    /// The first `len` bytes of buffer `id`, which must come from a completion and not be recycled yet.
    ///
    /// # Panics
    /// If `id` or `len` is out of range.
    #[inline]
    pub fn bytes(&self, id: u16, len: usize) -> &[u8] {
        assert!(id < BUFFER_COUNT && len <= BUFFER_BYTES);
        // SAFETY: the range lies in the mapping made by `new`, which lives as long as `self`; the
        // kernel does not write to a buffer between its completion and its recycling.
        unsafe { std::slice::from_raw_parts(self.data.add(id as usize * BUFFER_BYTES), len) }
    }

    /// The mutable version of [`ReceiveBuffers::bytes`].
    ///
    /// # Panics
    /// If `id` or `len` is out of range.
    #[inline]
    pub fn bytes_mut(&mut self, id: u16, len: usize) -> &mut [u8] {
        assert!(id < BUFFER_COUNT && len <= BUFFER_BYTES);
        // SAFETY: as in `bytes`; nobody else has a reference into the mapping while `self` is borrowed.
        unsafe { std::slice::from_raw_parts_mut(self.data.add(id as usize * BUFFER_BYTES), len) }
    }

    /// Returns buffer `id` to the ring; the kernel sees it after [`ReceiveBuffers::publish`].
    #[inline]
    pub fn recycle(&mut self, id: u16) {
        assert!(id < BUFFER_COUNT);
        // SAFETY: the masked index is within the ring, and the kernel does not read the entry before the tail passes
        // it.
        unsafe {
            let entry = &mut *self.ring.add((self.tail & (BUFFER_COUNT - 1)) as usize);
            entry.set_addr(self.data.add(id as usize * BUFFER_BYTES) as u64);
            entry.set_len(BUFFER_BYTES as u32);
            entry.set_bid(id);
        }
        self.tail = self.tail.wrapping_add(1);
    }

    /// Returns the buffers' pages to the OS, which discards their content. This cannot race with a receive: the kernel
    /// fills buffers only while this thread is in `io_uring_enter`.
    pub fn release_pages(&mut self) {
        // SAFETY: `self` owns the mapping, and the exclusive borrow rules out references into it.
        unsafe { libc::madvise(self.data.cast(), DATA_BYTES, libc::MADV_DONTNEED) };
    }

    /// Makes the recycled buffers available to the kernel.
    #[inline]
    pub fn publish(&mut self) {
        // SAFETY: the tail lies in the first entry of the ring, 2-byte aligned, and only this
        // thread writes it.
        unsafe {
            let tail = BufRingEntry::tail(self.ring).cast::<AtomicU16>();
            (*tail).store(self.tail, Ordering::Release);
        }
    }
}

impl Drop for ReceiveBuffers {
    fn drop(&mut self) {
        // SAFETY: both regions were mapped by `new` with these lengths. The io_uring instance that used them is closed
        // before the buffers are dropped.
        unsafe {
            libc::munmap(self.ring.cast(), RING_BYTES);
            libc::munmap(self.data.cast(), DATA_BYTES);
        }
    }
}

fn mmap_anonymous(bytes: usize) -> io::Result<*mut u8> {
    // SAFETY: this creates a new private anonymous mapping at an address that the kernel chooses.
    let address = unsafe {
        libc::mmap(
            ptr::null_mut(),
            bytes,
            libc::PROT_READ | libc::PROT_WRITE,
            libc::MAP_PRIVATE | libc::MAP_ANONYMOUS,
            -1,
            0,
        )
    };
    if address == libc::MAP_FAILED {
        return Err(io::Error::last_os_error());
    }
    Ok(address.cast())
}
