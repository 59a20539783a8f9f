//! Loops over whole bitmaps: with AVX2 if the CPU has it, else in portable code.

/// The number of set bits.
pub fn count_ones(bytes: &[u8]) -> usize {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") && is_x86_feature_detected!("popcnt") {
        // SAFETY: AVX2 and POPCNT were detected above.
        return unsafe { avx2::count_ones(bytes) };
    }
    count_ones_portable(bytes)
}

#[inline(always)]
fn count_ones_portable(bytes: &[u8]) -> usize {
    let (words, rest) = bytes.as_chunks::<8>();
    let words = words
        .iter()
        .map(|word| u64::from_ne_bytes(*word).count_ones());
    words
        .chain(rest.iter().map(|byte| byte.count_ones()))
        .map(|count| count as usize)
        .sum()
}

/// The number of leading bytes that equal `byte`.
pub fn count_leading_equal(bytes: &[u8], byte: u8) -> usize {
    with_simd(
        #[inline(always)]
        || {
            // The loop over a block has no early exit, so that the compiler can vectorize it.
            let is_equal = |block: &&[u8; 128]| {
                block
                    .iter()
                    .fold(0, |differs, other| differs | (other ^ byte))
                    == 0
            };
            let skipped = 128 * bytes.as_chunks().0.iter().take_while(is_equal).count();
            skipped
                + bytes[skipped..]
                    .iter()
                    .take_while(|other| **other == byte)
                    .count()
        },
    )
}

/// Runs `work` with AVX2 enabled if the CPU has it. Only code inlined into `work` benefits.
#[inline(always)]
pub fn with_simd<R>(work: impl FnOnce() -> R) -> R {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") {
        // SAFETY: AVX2 was detected above.
        return unsafe { avx2::run(work) };
    }
    work()
}

#[cfg(target_arch = "x86_64")]
mod avx2 {
    use std::arch::x86_64::*;

    #[target_feature(enable = "avx2")]
    pub fn run<R>(work: impl FnOnce() -> R) -> R {
        work()
    }

    /// The Harley-Seal method, after Muła, Kurz and Lemire, "Faster Population Counts Using AVX2 Instructions" (2018):
    /// carry-save adders reduce eight vectors to one in which each set bit stands for eight.
    #[target_feature(enable = "avx2,popcnt")]
    pub fn count_ones(bytes: &[u8]) -> usize {
        let (blocks, rest) = bytes.as_chunks::<256>();
        let [mut total, mut ones, mut twos, mut fours] = [_mm256_setzero_si256(); 4];
        for block in blocks {
            // SAFETY: eight vectors have the block's size, and any bit pattern is a valid `__m256i`.
            let [a, b, c, d, e, f, g, h] =
                unsafe { block.as_ptr().cast::<[__m256i; 8]>().read_unaligned() };
            let (first, second) = (
                carry_save_add(&mut ones, a, b),
                carry_save_add(&mut ones, c, d),
            );
            let low = carry_save_add(&mut twos, first, second);
            let (first, second) = (
                carry_save_add(&mut ones, e, f),
                carry_save_add(&mut ones, g, h),
            );
            let high = carry_save_add(&mut twos, first, second);
            total = _mm256_add_epi64(
                total,
                count_ones_per_lane(carry_save_add(&mut fours, low, high)),
            );
        }
        for lower in [fours, twos, ones] {
            total = _mm256_add_epi64(_mm256_slli_epi64::<1>(total), count_ones_per_lane(lower));
        }
        // SAFETY: `__m256i` and `[u64; 4]` are both 32 bytes of plain data.
        let lanes = unsafe { std::mem::transmute::<__m256i, [u64; 4]>(total) };
        lanes.iter().sum::<u64>() as usize + super::count_ones_portable(rest)
    }

    /// Adds two vectors to `sum`, bit by bit, and returns the carries.
    #[inline]
    #[target_feature(enable = "avx2")]
    fn carry_save_add(sum: &mut __m256i, a: __m256i, b: __m256i) -> __m256i {
        let either = _mm256_xor_si256(a, b);
        let carries = _mm256_or_si256(_mm256_and_si256(a, b), _mm256_and_si256(either, *sum));
        *sum = _mm256_xor_si256(either, *sum);
        carries
    }

    /// Counts the set bits of each 64-bit lane, with a nibble lookup table.
    #[inline]
    #[target_feature(enable = "avx2")]
    fn count_ones_per_lane(vector: __m256i) -> __m256i {
        let table = _mm256_broadcastsi128_si256(_mm_setr_epi8(
            0, 1, 1, 2, 1, 2, 2, 3, 1, 2, 2, 3, 2, 3, 3, 4,
        ));
        let count =
            |halves| _mm256_shuffle_epi8(table, _mm256_and_si256(halves, _mm256_set1_epi8(0x0F)));
        let bytes = _mm256_add_epi8(count(vector), count(_mm256_srli_epi16::<4>(vector)));
        _mm256_sad_epu8(bytes, _mm256_setzero_si256())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Rng;

    #[test]
    fn simd_matches_scalar_at_any_length_and_alignment() {
        let mut rng = Rng::new(1);
        let random: Vec<u8> = (0..70_000).map(|_| rng.next_u64() as u8).collect();
        for bytes in [random, vec![0xFF; 70_000]] {
            for length in (0..1100).chain([69_000]) {
                let bytes = &bytes[length % 33..][..length];
                let expected: u32 = bytes.iter().map(|byte| byte.count_ones()).sum();
                assert_eq!(
                    [count_ones(bytes), count_ones_portable(bytes)],
                    [expected as usize; 2]
                );
            }
        }
        for at in 0..600 {
            let mut bytes = [0xFF; 600];
            assert_eq!(count_leading_equal(&bytes[..at], 0xFF), at);
            bytes[at] = 0xFE;
            assert_eq!(count_leading_equal(&bytes, 0xFF), at);
        }
    }
}
