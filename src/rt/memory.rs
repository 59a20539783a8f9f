//! Memory that this process may take.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

static PEAK_BYTES: AtomicU64 = AtomicU64::new(0);

static WASTED_BYTES: AtomicU64 = AtomicU64::new(0);

/// The least that was wasted since [`WASTED_BYTES`] was told.
static LOWEST_WASTED: AtomicU64 = AtomicU64::new(u64::MAX);

/// What is always in use in a simulation: whoever has this for a limit needs room for all that comes.
const SIMULATED_BYTES: u64 = 1 << 30;

static SAMPLES: AtomicU64 = AtomicU64::new(0);

/// What is free for less than so many looks may be on its way back to the system.
const WASTED_WINDOW_SAMPLES: u64 = 10;

/// Bytes that the machine has, or the limit of this process' cgroup if that is lower. Read once; 0 where
/// nobody tells.
pub fn total_bytes() -> u64 {
    static BYTES: OnceLock<u64> = OnceLock::new();
    *BYTES.get_or_init(|| {
        let machine = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
        let kib = machine.split_whitespace().nth(1);
        let kib = kib.and_then(|kib| kib.parse::<u64>().ok());
        let limits = [kib.map(|kib| kib * 1024), super::cgroup::memory_bytes()];
        limits.into_iter().flatten().min().unwrap_or(0)
    })
}

/// Bytes that this process may still map under `ulimit -v` and `ulimit -d`; `None` without such a limit.
///
/// # Errors
/// If there is a limit and `/proc` cannot be read.
pub fn address_space_free() -> std::io::Result<Option<u64>> {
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

/// Whether [`in_use`] is one node's memory: true in the server and in a simulation, false in an application.
pub fn is_process_counted() -> bool {
    cfg!(feature = "sim") || super::allocator::has_hooks()
}

/// Bytes that the allocator has handed out, where it counts them ([`Counted`](super::Counted)); else 0. O(1).
#[inline]
pub fn in_use() -> u64 {
    if cfg!(feature = "sim") {
        return SIMULATED_BYTES;
    }
    super::allocator::allocated_bytes().unwrap_or(0)
}

/// The most that was in use when somebody looked ([`sample`]).
pub fn in_use_peak() -> u64 {
    PEAK_BYTES.load(Ordering::Relaxed)
}

/// Looks at what is in use and what is resident, for [`in_use_peak`] and [`wasted`]. About ten times a second.
pub fn sample() {
    let in_use = in_use();
    PEAK_BYTES.fetch_max(in_use, Ordering::Relaxed);
    let wasted = private_pages().map_or(0, |pages| (pages * page_bytes()).saturating_sub(in_use));
    let samples = SAMPLES.fetch_add(1, Ordering::Relaxed);
    let lowest = LOWEST_WASTED
        .fetch_min(wasted, Ordering::Relaxed)
        .min(wasted);
    if samples.is_multiple_of(WASTED_WINDOW_SAMPLES) {
        WASTED_BYTES.store(lowest, Ordering::Relaxed);
        LOWEST_WASTED.store(u64::MAX, Ordering::Relaxed);
    }
}

/// Bytes that are resident and have been free for a second or more: holes between what is in use. O(1).
pub fn wasted() -> u64 {
    WASTED_BYTES.load(Ordering::Relaxed)
}

/// The kernel's page size: 16 or 64 KiB on some Arm and POWER systems.
fn page_bytes() -> u64 {
    // SAFETY: it takes no memory, and does not fail for this name.
    unsafe { libc::sysconf(libc::_SC_PAGESIZE) as u64 }
}

/// Resident pages that are neither of files nor shared.
fn private_pages() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/self/statm").ok()?;
    let mut numbers = text
        .split(' ')
        .skip(1)
        .map_while(|number| number.parse::<u64>().ok());
    Some(numbers.next()?.saturating_sub(numbers.next()?))
}

/// Asks for the cache line at an address, whatever is there.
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

/// Up to here sizes are [`STEP`] apart, beyond it four lie between a power of two and the next.
const FINE_MAX: usize = 64;

/// What mimalloc's smallest classes are apart, as `build.rs` compiles it.
const STEP: usize = 8;

/// What an allocation without a class is rounded up to. Not the kernel's page size: all replicas must count
/// the same.
const LARGE_STEP: usize = 4096;

/// Largest class: above it every allocation has pages of its own.
const CLASS_MAX: usize = 512 * 1024;

/// Bytes that an allocation of `bytes` takes: the size of its class in mimalloc, which the server uses.
/// What a program that embeds the library gets from another allocator is close to it. 0 for none. O(1).
#[inline]
pub const fn good_size(bytes: usize) -> usize {
    if bytes <= FINE_MAX {
        return bytes.next_multiple_of(STEP);
    }
    if bytes > CLASS_MAX {
        return bytes.next_multiple_of(LARGE_STEP);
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
    fn good_size_rounds_up_to_size_classes() {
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
            assert_eq!(good_size(requested), rounded, "{requested}");
            assert_eq!(good_size(rounded), rounded);
        }
    }
}
