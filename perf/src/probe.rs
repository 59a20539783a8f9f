//! Measures current memory latency.
//!
//! On a shared host, other tenants' use of the last-level cache and of memory does not show in `/proc/stat`, yet it can
//! double a server's CPU time per key. Pointer chasing through more memory than the core's private caches hold reveals
//! it.

use std::time::{Duration, Instant};

use crate::random::Random;

/// About the size of 100,000 small keys in a server: larger than a core's private cache, smaller than the shared one.
const POINTER_CHAIN_BYTES: usize = 16 * 1024 * 1024;
const CACHE_LINE_BYTES: usize = 64;

/// Chases pointers for `duration`, and returns the mean nanoseconds per memory access.
pub fn memory_latency_ns(duration: Duration) -> f64 {
    let chain = build_chain(POINTER_CHAIN_BYTES / CACHE_LINE_BYTES);
    let (mut index, mut loads) = (0, 0u64);
    let started = Instant::now();
    while started.elapsed() < duration {
        for _ in 0..4096 {
            index = chain[index].next;
        }
        loads += 4096;
    }
    let elapsed = started.elapsed();
    std::hint::black_box(index);
    elapsed.as_nanos() as f64 / loads as f64
}

#[derive(Clone)]
#[repr(align(64))]
struct CacheLine {
    next: usize,
}

/// Builds a linked list that visits all cache lines in one cycle, in random order (Sattolo's shuffle).
fn build_chain(lines: usize) -> Vec<CacheLine> {
    let mut random = Random::new(5);
    let mut chain: Vec<CacheLine> = (0..lines).map(|next| CacheLine { next }).collect();
    for last in (1..lines).rev() {
        chain.swap(last, random.below(last as u64) as usize);
    }
    chain
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pointer_chain_is_a_single_cycle() {
        let chain = build_chain(100);
        let mut index = 0;
        for step in 1..=100 {
            index = chain[index].next;
            assert_eq!(index == 0, step == 100);
        }
    }
}
