//! An allocator that counts what it has handed out, and gives back what it only keeps.

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicIsize, Ordering::Relaxed};

use super::discard::discard;
use super::memory::good_size;

/// A thread tells the others of so many bytes at a time.
const FLUSH_BYTES: isize = 32 * 1024;

/// Bytes of all threads, but for what each has not told yet.
static ALLOCATED: AtomicIsize = AtomicIsize::new(0);

thread_local! {
    static UNFLUSHED: Cell<isize> = const { Cell::new(0) };
}

/// Bytes that [`Counted`] has handed out and not got back, within 32 KiB a thread; `None` where the
/// process has another allocator. O(1).
#[inline]
pub fn allocated_bytes() -> Option<u64> {
    let bytes = ALLOCATED.load(Relaxed);
    (bytes > 0).then_some(bytes as u64)
}

/// Runs `allocate`, whose memory is never freed, and leaves that out of [`allocated_bytes`]. Before other threads start.
pub fn uncounted(allocate: impl FnOnce()) {
    let before = (ALLOCATED.load(Relaxed), UNFLUSHED.get());
    allocate();
    ALLOCATED.store(before.0, Relaxed);
    UNFLUSHED.set(before.1);
}

/// An allocator and a count of its bytes, as [`good_size`] has them. To be a program's global one:
///
/// ```ignore
/// #[global_allocator]
/// static ALLOCATOR: Counted<MiMalloc> = Counted(MiMalloc);
/// ```
pub struct Counted<A>(pub A);

#[inline]
fn count(bytes: isize) {
    // A thread that is ending has no such cell any more.
    let _ = UNFLUSHED.try_with(|unflushed| {
        let sum = unflushed.get() + bytes;
        if sum.unsigned_abs() < FLUSH_BYTES as usize {
            return unflushed.set(sum);
        }
        unflushed.set(0);
        ALLOCATED.fetch_add(sum, Relaxed);
    });
}

// Not inlined: link-time optimization would copy the counting into every allocation and destructor.
// SAFETY: every call goes to the allocator within, unchanged; counting allocates nothing and does
// not panic.
unsafe impl<A: GlobalAlloc> GlobalAlloc for Counted<A> {
    #[inline(never)]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(good_size(layout.size()) as isize);
        // SAFETY: as the caller promises.
        unsafe { self.0.alloc(layout) }
    }

    #[inline(never)]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(good_size(layout.size()) as isize);
        // SAFETY: as the caller promises.
        unsafe { self.0.alloc_zeroed(layout) }
    }

    #[inline(never)]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        count(-(good_size(layout.size()) as isize));
        // SAFETY: as the caller promises.
        unsafe { self.0.dealloc(block, layout) }
    }

    #[inline(never)]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        count(good_size(bytes) as isize - good_size(layout.size()) as isize);
        // SAFETY: as the caller promises.
        unsafe { self.0.realloc(block, layout, bytes) }
    }
}

/// What the server's process does about its memory. A program that embeds the library decides for itself.
pub struct AllocatorHooks {
    /// Has the allocator collect what the calling thread does not use; and, where `true`, give all that nobody
    /// uses back to the system, which takes long where that is much.
    pub collect: fn(bool),
    /// Whether the page of memory that an allocation of the calling thread lies in has much room left.
    pub is_sparse: fn(*const u8) -> bool,
}

static HOOKS: OnceLock<AllocatorHooks> = OnceLock::new();

/// Above so many bytes in use, huge pages are worth what they waste.
const HUGE_PAGES_BYTES_MIN: u64 = 256 << 20;

/// Less than this is not worth a collection.
const COLLECTED_BYTES_MIN: u64 = 1 << 20;

thread_local! {
    /// The most that was in use since this thread's last collection.
    static HIGH_WATER: Cell<u64> = const { Cell::new(0) };
}

impl AllocatorHooks {
    /// To be called once, at the start of the process. Small datasets would mostly waste huge pages: they are
    /// off until there is much.
    pub fn install(self) {
        if HOOKS.set(self).is_ok() {
            forbid_huge_pages(true);
        }
    }
}

/// Whether [`AllocatorHooks::install`] was called, as the server does.
pub(super) fn has_hooks() -> bool {
    HOOKS.get().is_some()
}

/// Gives memory back where a quarter of it went free, and lets the kernel use huge pages where there is much.
/// For every core, about ten times a second. O(1), or O(pages of the thread) after much went free; the system
/// gets its part from another thread.
pub fn maintain() {
    let Some(hooks) = HOOKS.get() else { return };
    let (now, high) = (allocated_bytes().unwrap_or(0), HIGH_WATER.get());
    let freed = high.saturating_sub(now);
    if freed > (high / 4).max(COLLECTED_BYTES_MIN) {
        (hooks.collect)(false);
        discard(Purge(hooks.collect));
        HIGH_WATER.set(now);
    } else {
        HIGH_WATER.set(high.max(now));
    }
    if now > HUGE_PAGES_BYTES_MIN && high <= HUGE_PAGES_BYTES_MIN {
        forbid_huge_pages(false);
    }
}

/// Gives back to the system what the calling thread keeps and does not use. For a core that has become idle.
pub fn release() {
    if let Some(hooks) = HOOKS.get() {
        (hooks.collect)(true);
    }
}

/// Whether an allocation would be better elsewhere: its page is nearly free, and cannot be given back for its
/// sake. O(1), with a cache miss or two.
#[inline]
pub fn is_sparse(at: *const u8) -> bool {
    HOOKS.get().is_some_and(|hooks| (hooks.is_sparse)(at))
}

/// Gives memory back to the system where it is dropped.
struct Purge(fn(bool));

impl Drop for Purge {
    fn drop(&mut self) {
        (self.0)(true);
    }
}

fn forbid_huge_pages(forbidden: bool) {
    // SAFETY: it takes numbers, and what it changes is a hint. Old kernels refuse it.
    unsafe {
        libc::prctl(
            libc::PR_SET_THP_DISABLE,
            libc::c_ulong::from(forbidden),
            0,
            0,
            0,
        )
    };
}

#[cfg(test)]
mod tests {
    use std::alloc::System;

    use super::*;

    #[test]
    fn freed_memory_is_no_longer_counted() {
        let allocator = Counted(System);
        let layout = Layout::from_size_align(1 << 30, 8).unwrap();
        let before = allocated_bytes().unwrap_or(0);
        // SAFETY: each block is given back once, with its layout.
        unsafe {
            let block = allocator.alloc(layout);
            assert!(!block.is_null());
            assert!(allocated_bytes().unwrap() >= before + (1 << 30));
            let block = allocator.realloc(block, layout, 1 << 29);
            let half = Layout::from_size_align(1 << 29, 8).unwrap();
            assert!(allocated_bytes().unwrap() < before + (1 << 30));
            allocator.dealloc(block, half);
        }
        assert!(allocated_bytes().unwrap_or(0) < before + (1 << 20));
    }
}
