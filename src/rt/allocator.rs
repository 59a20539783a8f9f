//! Counts allocated bytes by wrapping the global allocator, and returns unused memory to the OS.

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicIsize, Ordering::Relaxed};

use super::discard::discard;
use super::memory::{round_up_to_size_class, wasted_bytes};

/// A thread adds its local byte count to [`ALLOCATED_BYTES`] once that count reaches this magnitude.
const FLUSH_THRESHOLD_BYTES: isize = 32 * 1024;

/// The bytes allocated by all threads, except for the thread-local counts that were not added yet.
static ALLOCATED_BYTES: AtomicIsize = AtomicIsize::new(0);

/// The local count of a thread that is ending. It exceeds the threshold, so each change is added at once.
const THREAD_ENDING: isize = isize::MIN / 2;

thread_local! {
    static UNFLUSHED_BYTES: Cell<isize> = const { Cell::new(0) };
}

/// The bytes currently allocated through [`CountingAllocator`], accurate to 32 KiB per thread. `None` if the process
/// uses another allocator. O(1).
#[inline]
pub fn allocated_bytes() -> Option<u64> {
    let bytes = ALLOCATED_BYTES.load(Relaxed);
    (bytes > 0).then_some(bytes as u64)
}

/// Wraps an allocator and counts the allocated bytes, each allocation rounded up to its size class
/// ([`round_up_to_size_class`]). Install it as the global allocator:
///
/// ```ignore
/// #[global_allocator]
/// static ALLOCATOR: CountingAllocator<MiMalloc> = CountingAllocator(MiMalloc);
/// ```
pub struct CountingAllocator<A>(pub A);

#[inline]
fn adjust_allocated(bytes: isize) {
    // The thread-local may already be destroyed during thread exit.
    let _ = UNFLUSHED_BYTES.try_with(|unflushed| {
        let sum = unflushed.get() + bytes;
        if sum.unsigned_abs() < FLUSH_THRESHOLD_BYTES as usize {
            return unflushed.set(sum);
        }
        if unflushed.get() == THREAD_ENDING {
            ALLOCATED_BYTES.fetch_add(bytes, Relaxed);
        } else {
            unflushed.set(0);
            ALLOCATED_BYTES.fetch_add(sum, Relaxed);
        }
    });
}

/// Adds the calling thread's local count to the total, and likewise what the thread frees later. Call it once, as the
/// thread ends. Otherwise each short thread, such as a backup's, would change the reported usage for good.
pub(super) fn end_thread() {
    ALLOCATED_BYTES.fetch_add(UNFLUSHED_BYTES.replace(THREAD_ENDING), Relaxed);
}

// Not inlined: link-time optimization would copy the counting into every allocation and destructor.
// SAFETY: every call is forwarded unchanged to the inner allocator. Counting neither allocates nor panics.
unsafe impl<A: GlobalAlloc> GlobalAlloc for CountingAllocator<A> {
    #[inline(never)]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        adjust_allocated(round_up_to_size_class(layout.size()) as isize);
        // SAFETY: the caller upholds the contract of `GlobalAlloc`.
        unsafe { self.0.alloc(layout) }
    }

    #[inline(never)]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        adjust_allocated(round_up_to_size_class(layout.size()) as isize);
        // SAFETY: the caller upholds the contract of `GlobalAlloc`.
        unsafe { self.0.alloc_zeroed(layout) }
    }

    #[inline(never)]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        adjust_allocated(-(round_up_to_size_class(layout.size()) as isize));
        // SAFETY: the caller upholds the contract of `GlobalAlloc`.
        unsafe { self.0.dealloc(block, layout) }
    }

    #[inline(never)]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        adjust_allocated(
            round_up_to_size_class(bytes) as isize - round_up_to_size_class(layout.size()) as isize,
        );
        // SAFETY: the caller upholds the contract of `GlobalAlloc`.
        unsafe { self.0.realloc(block, layout, bytes) }
    }
}

/// Allocator-specific operations that the server binary installs. An embedding application manages its memory itself.
pub struct AllocatorHooks {
    /// Makes the allocator reclaim the calling thread's unused pages. With `true`, also returns all free memory to the
    /// OS, which can be slow.
    pub collect: fn(bool),
    /// Returns the free parts of the pages that the calling thread is filling to the OS. Takes about a millisecond.
    pub trim: fn(),
    /// Whether an allocation of the calling thread is in an allocator page that is at most this many percent used.
    pub is_sparse: fn(*const u8, usize) -> bool,
}

static HOOKS: OnceLock<AllocatorHooks> = OnceLock::new();

/// The memory usage above which huge pages are worth their overhead.
const HUGE_PAGES_BYTES_MIN: u64 = 256 << 20;

/// Huge pages are used only while less than this fraction of the memory in use is resident but free. The kernel fills
/// the holes of a sparse range to make it a huge page, which undoes the release of that memory.
const HUGE_PAGES_WASTE_DIVISOR: u64 = 16;

static ARE_HUGE_PAGES_ENABLED: AtomicBool = AtomicBool::new(false);

static IS_PURGING: AtomicBool = AtomicBool::new(false);

/// The amount of memory that must have been freed before calling [`AllocatorHooks::collect`] is worthwhile.
const FREED_BYTES_MIN: u64 = 1 << 20;

thread_local! {
    /// Peak memory usage since this thread last called [`AllocatorHooks::collect`].
    static HIGH_WATER_BYTES: Cell<u64> = const { Cell::new(0) };
}

impl AllocatorHooks {
    /// Installs the hooks. Call once, at the start of a process that has transparent huge pages disabled.
    pub fn install(self) {
        HOOKS.get_or_init(|| self);
    }
}

/// Whether [`AllocatorHooks::install`] was called, as it is in the server binary.
pub fn has_hooks() -> bool {
    HOOKS.get().is_some()
}

/// Releases memory once usage has fallen by a quarter. Each core calls it about ten times a second. O(1), or O(the
/// thread's pages) when it collects. A background thread returns the memory to the OS.
pub fn run_periodic_maintenance() {
    let Some(hooks) = HOOKS.get() else { return };
    let (now, high) = (allocated_bytes().unwrap_or(0), HIGH_WATER_BYTES.get());
    let freed = high.saturating_sub(now);
    if freed > (high / 4).max(FREED_BYTES_MIN) {
        (hooks.collect)(false);
        discard(PurgeOnDrop(hooks.collect));
        HIGH_WATER_BYTES.set(now);
    } else {
        HIGH_WATER_BYTES.set(high.max(now));
    }
}

/// Has a background thread return free memory to the OS, without the allocator's delay of a second.
pub(super) fn start_purge() {
    if let Some(hooks) = HOOKS.get()
        && !IS_PURGING.swap(true, Relaxed)
    {
        discard(PurgeOnDrop(hooks.collect));
    }
}

pub(super) fn is_purging() -> bool {
    IS_PURGING.load(Relaxed)
}

/// Lets the kernel make new huge pages only if that `is_allowed`, usage is high, and little memory is wasted. One core
/// calls it about ten times a second.
pub fn adjust_huge_pages(is_allowed: bool) {
    let used = allocated_bytes().unwrap_or(0);
    let is_wanted = is_allowed
        && used > HUGE_PAGES_BYTES_MIN
        && wasted_bytes() < used / HUGE_PAGES_WASTE_DIVISOR;
    if has_hooks() && ARE_HUGE_PAGES_ENABLED.swap(is_wanted, Relaxed) != is_wanted {
        set_huge_pages_disabled(!is_wanted);
    }
}

/// Returns the calling thread's unused memory to the OS. Called when a core becomes idle.
pub fn release_unused_memory() {
    if let Some(hooks) = HOOKS.get() {
        (hooks.collect)(true);
        (hooks.trim)();
    }
}

/// See [`AllocatorHooks::trim`].
pub fn trim_current_pages() {
    if let Some(hooks) = HOOKS.get() {
        (hooks.trim)();
    }
}

/// Whether an allocation should be moved, because it keeps an allocator page from being released that is at most
/// `percent` used. O(1), with a cache miss or two.
#[inline]
pub fn is_in_sparse_page(pointer: *const u8, percent: usize) -> bool {
    HOOKS
        .get()
        .is_some_and(|hooks| (hooks.is_sparse)(pointer, percent))
}

/// Returns free memory to the OS when dropped, so that passing it to [`discard`] does that on a background thread.
struct PurgeOnDrop(fn(bool));

impl Drop for PurgeOnDrop {
    fn drop(&mut self) {
        (self.0)(true);
        IS_PURGING.store(false, Relaxed);
    }
}

fn set_huge_pages_disabled(is_disabled: bool) {
    // SAFETY: the call takes no pointers and only sets a hint. Old kernels reject it.
    unsafe {
        libc::prctl(
            libc::PR_SET_THP_DISABLE,
            libc::c_ulong::from(is_disabled),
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

    /// Held by a test that changes [`ALLOCATED_BYTES`].
    static COUNTER: std::sync::Mutex<()> = std::sync::Mutex::new(());

    #[test]
    fn freed_memory_is_no_longer_counted() {
        let _alone = COUNTER.lock();
        let allocator = CountingAllocator(System);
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

    #[test]
    fn a_thread_that_ends_leaves_nothing_uncounted() {
        struct FreedAtExit;
        impl Drop for FreedAtExit {
            fn drop(&mut self) {
                adjust_allocated(-100);
            }
        }
        thread_local!(static FREED_AT_EXIT: FreedAtExit = const { FreedAtExit });
        let _alone = COUNTER.lock();
        let before = ALLOCATED_BYTES.load(Relaxed);
        let allocate = || FREED_AT_EXIT.with(|_| adjust_allocated(1000));
        let thread = crate::rt::spawn_thread("short", allocate);
        thread.unwrap().join().unwrap();
        assert_eq!(ALLOCATED_BYTES.load(Relaxed) - before, 900);
    }
}
