//! A core's pool of socket receive buffers. With io_uring, the kernel picks a buffer for each receive from a
//! provided-buffer ring. The epoll backend uses the same memory, but keeps its own free list.
//!
//! The kernel takes the buffers in turn, so all that *circulate* through the ring become resident. The others stay
//! untouched.

use std::io;
use std::ptr;
use std::sync::atomic::{AtomicU16, Ordering};

use io_uring::types::BufRingEntry;

use crate::rt::memory::page_bytes;

/// The size of one receive buffer: enough for a command with a 32 KiB value. Not a power of two, so that the beginnings
/// of the buffers, which small requests use, fall into different cache sets.
pub const BUFFER_BYTES: usize = 32 * 1024 + 320;

/// The number of receive buffers per core. It must be a power of two.
pub const BUFFER_COUNT: u16 = 512;

/// The buffers that the kernel has at least.
const CIRCULATING_COUNT_MIN: u16 = 8;

/// The id of the provided-buffer group that receives use.
pub const BUFFER_GROUP_ID: u16 = 0;

/// The receive buffers, and the provided-buffer ring through which they are handed to the kernel.
pub struct ReceiveBuffers {
    ring: *mut BufRingEntry,
    data: *mut u8,
    /// The next ring entry to fill. The kernel sees this value after [`ReceiveBuffers::publish`].
    tail: u16,
    /// The buffers with lower ids circulate.
    circulating_count: u16,
    /// The buffers that are out of circulation, and that neither the kernel nor a completion has.
    withheld: Vec<u16>,
    /// Some withheld buffers may still be resident.
    has_resident_withheld: bool,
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
            circulating_count: 0,
            withheld: (0..BUFFER_COUNT).collect(),
            has_resident_withheld: false,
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

    /// Lets about `count` buffers circulate. Call first after the ring is registered with io_uring. Excess buffers
    /// leave the circulation after their next use, and a later call releases their pages.
    pub fn circulate(&mut self, count: usize) {
        let count = count.clamp(CIRCULATING_COUNT_MIN.into(), BUFFER_COUNT.into()) as u16;
        let before = std::mem::replace(&mut self.circulating_count, count);
        self.has_resident_withheld |= count < before;
        if before < count {
            for id in std::mem::take(&mut self.withheld) {
                self.recycle(id);
            }
            self.publish();
        }
        if self.has_resident_withheld && self.withheld.len() == usize::from(BUFFER_COUNT - count) {
            self.has_resident_withheld = false;
            self.release_pages_from(usize::from(count) * BUFFER_BYTES);
        }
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
        if id >= self.circulating_count {
            return self.withheld.push(id);
        }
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
        self.release_pages_from(0);
    }

    fn release_pages_from(&mut self, offset: usize) {
        let start = offset.next_multiple_of(page_bytes() as usize);
        if let Some(bytes) = DATA_BYTES.checked_sub(start) {
            // SAFETY: the range is in the mapping that `self` owns, and the exclusive borrow rules out references into it.
            unsafe { libc::madvise(self.data.add(start).cast(), bytes, libc::MADV_DONTNEED) };
        }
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
