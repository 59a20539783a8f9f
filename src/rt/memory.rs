//! The process' memory limits, usage and fragmentation, and the allocator's size classes.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

static PEAK_BYTES: AtomicU64 = AtomicU64::new(0);

static FRAGMENTED_BYTES: AtomicU64 = AtomicU64::new(0);

/// The sum of all [`ExemptBytes`].
static EXEMPT_BYTES: AtomicU64 = AtomicU64::new(0);

/// The lowest fragmentation sampled since [`FRAGMENTED_BYTES`] was last updated.
static LOWEST_FRAGMENTED_BYTES: AtomicU64 = AtomicU64::new(u64::MAX);

/// The fixed memory usage that a simulated node reports. If `maxmemory` is set to this value, the node must evict keys
/// for every write.
const SIMULATED_USED_BYTES: u64 = 1 << 30;

static SAMPLE_COUNT: AtomicU64 = AtomicU64::new(0);

/// Memory counts as fragmented only if it stays free for this many samples. Until then it may still be returned to the
/// OS.
const FRAGMENTATION_WINDOW_SAMPLES: u64 = 10;

/// The resident memory of a busy core beyond its allocations: its stacks, its receive buffers and a partly used allocator
/// page for each size class. It is no fragmentation, since neither defragmentation nor eviction can release it.
const CORE_RESIDENT_BYTES: u64 = 1 << 20;

/// The machine's memory, or the cgroup's limit if that is lower. Read once; 0 if unknown.
pub fn total_bytes() -> u64 {
    static BYTES: OnceLock<u64> = OnceLock::new();
    *BYTES.get_or_init(|| {
        let machine = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
        let kib = machine.split_whitespace().nth(1);
        let kib = kib.and_then(|kib| kib.parse::<u64>().ok());
        let limits = [
            kib.map(|kib| kib * 1024),
            super::cgroup::memory_limit_bytes(),
        ];
        limits.into_iter().flatten().min().unwrap_or(0)
    })
}

/// Bytes that this process may still map under `ulimit -v` and `ulimit -d`; `None` without such a limit.
///
/// # Errors
/// If there is a limit and `/proc` cannot be read.
pub fn free_address_space_bytes() -> std::io::Result<Option<u64>> {
    let limits = super::rlimits::mapped_bytes_max();
    if limits == [None; 2] {
        return Ok(None);
    }
    let text = std::fs::read_to_string("/proc/self/statm")?;
    let pages = |column| text.split(' ').nth(column)?.parse::<u64>().ok();
    let used = [pages(0), pages(5)].map(|pages| pages.unwrap_or(0) * page_bytes());
    let free = |(limit, used): (Option<u64>, u64)| Some(limit?.saturating_sub(used));
    Ok(limits.into_iter().zip(used).filter_map(free).min())
}

/// This process' resident memory; 0 if it is unknown.
pub fn resident_bytes() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find(|line| line.starts_with("VmRSS:"));
    let kib = line.and_then(|line| line.split_whitespace().nth(1)?.parse::<u64>().ok());
    kib.unwrap_or(0) * 1024
}

/// Whether [`used_bytes`] measures exactly one node's memory: true in the server binary and in a simulation, false in
/// an embedding application.
pub fn is_usage_per_node() -> bool {
    cfg!(feature = "sim") || super::allocator::has_hooks()
}

/// The bytes currently allocated, or 0 if the global allocator is not [`CountingAllocator`](super::CountingAllocator).
/// O(1).
#[inline]
pub fn used_bytes() -> u64 {
    if cfg!(feature = "sim") {
        return SIMULATED_USED_BYTES;
    }
    super::allocator::allocated_bytes().unwrap_or(0)
}

/// The part of [`used_bytes`] that does not count towards `maxmemory`.
#[inline]
pub fn exempt_bytes() -> u64 {
    match cfg!(feature = "sim") {
        true => 0,
        false => EXEMPT_BYTES.load(Ordering::Relaxed),
    }
}

/// Exempts some of its owner's memory from `maxmemory`, until it is dropped.
#[derive(Debug, Default)]
pub struct ExemptBytes(u64);

impl ExemptBytes {
    #[inline]
    pub fn set(&mut self, bytes: u64) {
        let before = std::mem::replace(&mut self.0, bytes);
        if bytes != before {
            EXEMPT_BYTES.fetch_add(bytes.wrapping_sub(before), Ordering::Relaxed);
        }
    }
}

impl Drop for ExemptBytes {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// The highest usage that [`sample_usage`] has seen.
pub fn peak_used_bytes() -> u64 {
    PEAK_BYTES.load(Ordering::Relaxed)
}

/// Samples allocated and resident memory for [`peak_used_bytes`] and [`fragmented_bytes`]. Called about ten times a
/// second.
pub fn sample_usage(cores: usize) {
    PEAK_BYTES.fetch_max(used_bytes(), Ordering::Relaxed);
    let wasted = reclaimable_bytes(cores);
    let samples = SAMPLE_COUNT.fetch_add(1, Ordering::Relaxed) + 1;
    let lowest = LOWEST_FRAGMENTED_BYTES
        .fetch_min(wasted, Ordering::Relaxed)
        .min(wasted);
    if samples.is_multiple_of(FRAGMENTATION_WINDOW_SAMPLES) {
        FRAGMENTED_BYTES.store(lowest, Ordering::Relaxed);
        LOWEST_FRAGMENTED_BYTES.store(u64::MAX, Ordering::Relaxed);
    }
}

/// [`wasted_bytes`] without what `cores` cores always need.
pub(super) fn reclaimable_bytes(cores: usize) -> u64 {
    wasted_bytes().saturating_sub(cores as u64 * CORE_RESIDENT_BYTES)
}

/// The anonymous memory that is resident but not allocated, as of now.
pub(super) fn wasted_bytes() -> u64 {
    anonymous_resident_pages().map_or(0, |pages| {
        (pages * page_bytes()).saturating_sub(used_bytes())
    })
}

/// Fragmentation: resident bytes that have been free for a whole second. Updated once a second. O(1).
pub fn fragmented_bytes() -> u64 {
    FRAGMENTED_BYTES.load(Ordering::Relaxed)
}

/// The part of [`fragmented_bytes`] that has not been reclaimed since its update. O(1).
pub fn remaining_fragmented_bytes() -> u64 {
    fragmented_bytes().min(LOWEST_FRAGMENTED_BYTES.load(Ordering::Relaxed))
}

/// The kernel's page size: 16 or 64 KiB on some Arm and POWER systems.
pub(super) fn page_bytes() -> u64 {
    // SAFETY: `sysconf` takes no pointers, and cannot fail for `_SC_PAGESIZE`.
    unsafe { libc::sysconf(libc::_SC_PAGESIZE) as u64 }
}

/// Resident pages that are neither file-backed nor shared.
fn anonymous_resident_pages() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/self/statm").ok()?;
    let mut numbers = text
        .split(' ')
        .skip(1)
        .map_while(|number| number.parse::<u64>().ok());
    Some(numbers.next()?.saturating_sub(numbers.next()?))
}

/// Prefetches the cache line at any address, valid or not.
#[inline]
pub fn prefetch<T>(at: *const T) {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: a prefetch reads nothing that the program could see, and may be given any address.
    unsafe {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        _mm_prefetch::<_MM_HINT_T0>(at.cast());
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = at;
}

/// Size classes are [`SMALL_SIZE_CLASS_SPACING_BYTES`] apart up to this size. Above it, there are four classes per
/// power of two.
const SMALL_SIZE_CLASS_BYTES_MAX: usize = 64;

/// The spacing of mimalloc's smallest size classes, as `build.rs` compiles it.
const SMALL_SIZE_CLASS_SPACING_BYTES: usize = 8;

/// Allocations above the largest size class are rounded up to a multiple of this. It is a constant, not the kernel's
/// page size, because all replicas must compute the same memory usage for the same data.
const LARGE_ALLOCATION_GRANULARITY_BYTES: usize = 4096;

/// The largest size class. Larger allocations get dedicated pages.
const SIZE_CLASS_BYTES_MAX: usize = 512 * 1024;

/// Rounds `bytes` up to its size class in mimalloc, the server's allocator; 0 stays 0. This also approximates an
/// embedding application's allocator. O(1).
#[inline]
pub const fn round_up_to_size_class(bytes: usize) -> usize {
    if bytes <= SMALL_SIZE_CLASS_BYTES_MAX {
        return bytes.next_multiple_of(SMALL_SIZE_CLASS_SPACING_BYTES);
    }
    if bytes > SIZE_CLASS_BYTES_MAX {
        return bytes.next_multiple_of(LARGE_ALLOCATION_GRANULARITY_BYTES);
    }
    let step = 1 << ((bytes - 1).ilog2() - 2);
    bytes.next_multiple_of(step)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn total_memory_is_detected() {
        assert!(total_bytes() > 1 << 20);
    }

    #[test]
    fn page_size_matches_the_kernel() {
        let page = std::fs::read_to_string("/proc/self/smaps").unwrap();
        let page = page.split("KernelPageSize:").nth(1).unwrap();
        let kib: u64 = page.split_whitespace().next().unwrap().parse().unwrap();
        assert_eq!(page_bytes(), kib * 1024);
    }

    #[test]
    fn sizes_are_rounded_up_to_mimalloc_size_classes() {
        for (requested, rounded) in [
            (0, 0),
            (1, 8),
            (8, 8),
            (9, 16),
            (24, 24),
            (33, 40),
            (59, 64),
            (65, 80),
            (128, 128),
            (129, 160),
            (193, 224),
            (1025, 1280),
            (8192, 8192),
            (66_576, 81_920),
            (3_000_000, 3_002_368),
        ] {
            assert_eq!(round_up_to_size_class(requested), rounded, "{requested}");
            assert_eq!(round_up_to_size_class(rounded), rounded);
        }
    }
}
