//! An allocator wrapper that counts allocated bytes, and the release of unused memory to the OS.

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicIsize, Ordering::Relaxed};

use super::discard::discard;
use super::memory::good_size;

/// A thread flushes its local count to the global one once it reaches this size.
const FLUSH_BYTES: isize = 32 * 1024;

/// The bytes allocated by all threads, except for their unflushed counts.
static ALLOCATED: AtomicIsize = AtomicIsize::new(0);

thread_local! {
    static UNFLUSHED: Cell<isize> = const { Cell::new(0) };
}

/// The bytes currently allocated through [`Counted`], accurate to 32 KiB per thread. `None` if the process uses another
/// allocator. O(1).
#[inline]
pub fn allocated_bytes() -> Option<u64> {
    let bytes = ALLOCATED.load(Relaxed);
    (bytes > 0).then_some(bytes as u64)
}

/// Runs `allocate` and excludes its memory, which must never be freed, from [`allocated_bytes`]. Call it before other
/// threads start.
pub fn allocate_uncounted(allocate: impl FnOnce()) {
    let before = (ALLOCATED.load(Relaxed), UNFLUSHED.get());
    allocate();
    ALLOCATED.store(before.0, Relaxed);
    UNFLUSHED.set(before.1);
}

/// Wraps an allocator and counts its bytes, rounded up by [`good_size`]. Install it as the global allocator:
///
/// ```ignore
/// #[global_allocator]
/// static ALLOCATOR: Counted<MiMalloc> = Counted(MiMalloc);
/// ```
pub struct Counted<A>(pub A);

#[inline]
fn adjust_allocated(bytes: isize) {
    // The thread-local may already be destroyed during thread exit.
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
// SAFETY: every call is forwarded unchanged to the inner allocator. Counting neither allocates nor panics.
unsafe impl<A: GlobalAlloc> GlobalAlloc for Counted<A> {
    #[inline(never)]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        adjust_allocated(good_size(layout.size()) as isize);
        // SAFETY: the caller upholds the contract of `GlobalAlloc`.
        unsafe { self.0.alloc(layout) }
    }

    #[inline(never)]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        adjust_allocated(good_size(layout.size()) as isize);
        // SAFETY: the caller upholds the contract of `GlobalAlloc`.
        unsafe { self.0.alloc_zeroed(layout) }
    }

    #[inline(never)]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        adjust_allocated(-(good_size(layout.size()) as isize));
        // SAFETY: the caller upholds the contract of `GlobalAlloc`.
        unsafe { self.0.dealloc(block, layout) }
    }

    #[inline(never)]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        adjust_allocated(good_size(bytes) as isize - good_size(layout.size()) as isize);
        // SAFETY: the caller upholds the contract of `GlobalAlloc`.
        unsafe { self.0.realloc(block, layout, bytes) }
    }
}

/// Allocator-specific operations that the server binary installs. An embedding application manages its memory itself.
pub struct AllocatorHooks {
    /// Makes the allocator reclaim the calling thread's unused pages. With `true`, also returns all free memory to the
    /// OS, which can be slow.
    pub collect: fn(bool),
    /// Whether an allocation of the calling thread is in an underused page.
    pub is_sparse: fn(*const u8) -> bool,
}

static HOOKS: OnceLock<AllocatorHooks> = OnceLock::new();

/// The memory usage above which huge pages are worth their overhead.
const HUGE_PAGES_BYTES_MIN: u64 = 256 << 20;

/// The amount of memory that must have been freed before calling [`AllocatorHooks::collect`] is worthwhile.
const FREED_BYTES_MIN: u64 = 1 << 20;

thread_local! {
    /// Peak memory usage since this thread last called [`AllocatorHooks::collect`].
    static HIGH_WATER: Cell<u64> = const { Cell::new(0) };
}

impl AllocatorHooks {
    /// Call once, at process start. Also disables huge pages until memory usage is high, because small datasets would
    /// mostly waste them.
    pub fn install(self) {
        if HOOKS.set(self).is_ok() {
            forbid_huge_pages(true);
        }
    }
}

/// Whether [`AllocatorHooks::install`] was called, as it is in the server binary.
pub(super) fn has_hooks() -> bool {
    HOOKS.get().is_some()
}

/// Releases memory once usage has fallen by a quarter, and enables huge pages once usage is high. Each core calls it
/// about ten times a second. O(1), or O(the thread's pages) when it collects. A background thread returns the memory to
/// the OS.
pub fn maintain() {
    let Some(hooks) = HOOKS.get() else { return };
    let (now, high) = (allocated_bytes().unwrap_or(0), HIGH_WATER.get());
    let freed = high.saturating_sub(now);
    if freed > (high / 4).max(FREED_BYTES_MIN) {
        (hooks.collect)(false);
        discard(PurgeOnDrop(hooks.collect));
        HIGH_WATER.set(now);
    } else {
        HIGH_WATER.set(high.max(now));
    }
    if now > HUGE_PAGES_BYTES_MIN && high <= HUGE_PAGES_BYTES_MIN {
        forbid_huge_pages(false);
    }
}

/// Returns the calling thread's unused memory to the OS. Called when a core becomes idle.
pub fn release_unused_memory() {
    if let Some(hooks) = HOOKS.get() {
        (hooks.collect)(true);
    }
}

/// Whether an allocation should be moved, because it keeps an underused page from being released. O(1), with a cache
/// miss or two.
#[inline]
pub fn is_in_sparse_page(pointer: *const u8) -> bool {
    HOOKS.get().is_some_and(|hooks| (hooks.is_sparse)(pointer))
}

/// Returns free memory to the OS when dropped.
struct PurgeOnDrop(fn(bool));

impl Drop for PurgeOnDrop {
    fn drop(&mut self) {
        (self.0)(true);
    }
}

fn forbid_huge_pages(forbidden: bool) {
    // SAFETY: the call takes no pointers and only sets a hint. Old kernels reject it.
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
        // SAFETY: each block is freed once, with its layout.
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
