//! Merges and histograms of HyperLogLog registers, with AVX2 if the CPU has it and with portable code otherwise.

use super::dense;
use super::estimate::Histogram;
use super::sketch::REGISTER_COUNT;

/// Sets each element of `values` to the maximum of itself and the corresponding dense register.
pub fn merge_dense(registers: &[u8], values: &mut [u8; REGISTER_COUNT]) {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") {
        // SAFETY: AVX2 was detected above.
        return unsafe { avx2::merge_dense(registers, values) };
    }
    merge_dense_portable(registers, values);
}

fn merge_dense_portable(registers: &[u8], values: &mut [u8]) {
    for (value, register) in values.iter_mut().zip(dense::register_values(registers)) {
        *value = register.max(*value);
    }
}

/// Counts the registers that hold each value. All values must be below 64.
pub fn histogram(values: &[u8; REGISTER_COUNT]) -> Histogram {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") {
        // SAFETY: AVX2 was detected above.
        return unsafe { avx2::histogram(values) };
    }
    histogram_portable(values)
}

fn histogram_portable(values: &[u8; REGISTER_COUNT]) -> Histogram {
    // Use four partial histograms. Neighbouring registers are often equal, so with a single histogram each increment
    // would stall on the previous store to the same counter.
    let mut tables: [Histogram; 4] = [[0; _]; _];
    for four in values.as_chunks::<4>().0 {
        for (table, value) in tables.iter_mut().zip(four) {
            table[usize::from(value & 63)] += 1;
        }
    }
    std::array::from_fn(|value| tables.iter().map(|table| table[value]).sum())
}

#[cfg(target_arch = "x86_64")]
mod avx2 {
    use std::arch::x86_64::*;

    use super::{Histogram, REGISTER_COUNT};

    #[inline]
    #[target_feature(enable = "avx2")]
    fn load(bytes: &[u8; 32]) -> __m256i {
        // SAFETY: 32 readable bytes; the load needs no alignment.
        unsafe { _mm256_loadu_si256(bytes.as_ptr().cast()) }
    }

    /// Unpacks 24 bytes into 32 register values per iteration.
    #[target_feature(enable = "avx2")]
    pub fn merge_dense(registers: &[u8], values: &mut [u8; REGISTER_COUNT]) {
        // Shuffle masks: each 128-bit half gets 12 of the 24 bytes, and each 32-bit lane gets 3 of those (4 registers).
        let halves = _mm256_setr_epi32(0, 1, 2, 0, 3, 4, 5, 0);
        let lanes = _mm256_broadcastsi128_si256(_mm_setr_epi8(
            0, 1, 2, -1, 3, 4, 5, -1, 6, 7, 8, -1, 9, 10, 11, -1,
        ));
        let field = |bits, byte: u32| _mm256_and_si256(bits, _mm256_set1_epi32(63 << (8 * byte)));
        let mut done = 0;
        for values in values.as_chunks_mut::<32>().0 {
            // The 32-byte load reads 8 bytes past each 24-byte chunk, so the portable loop handles the last chunk.
            let Some(packed) = registers[24 * done..].first_chunk() else {
                break;
            };
            let bits =
                _mm256_shuffle_epi8(_mm256_permutevar8x32_epi32(load(packed), halves), lanes);
            let low = _mm256_or_si256(field(bits, 0), field(_mm256_slli_epi32::<2>(bits), 1));
            let high = _mm256_or_si256(
                field(_mm256_slli_epi32::<4>(bits), 2),
                field(_mm256_slli_epi32::<6>(bits), 3),
            );
            let raised = _mm256_max_epu8(load(values), _mm256_or_si256(low, high));
            // SAFETY: 32 writable bytes; the store needs no alignment.
            unsafe { _mm256_storeu_si256(values.as_mut_ptr().cast(), raised) };
            done += 1;
        }
        super::merge_dense_portable(&registers[24 * done..], &mut values[32 * done..]);
    }

    /// Counts the registers that hold each value, in several passes over each block of registers: the first pass counts
    /// the values 0 to 3, the next 4 to 7, and so on until all registers are counted. Register values are small, so few
    /// passes are needed.
    #[target_feature(enable = "avx2")]
    pub fn histogram(values: &[u8; REGISTER_COUNT]) -> Histogram {
        /// A block is 128 vectors, so each lane's count fits in a byte.
        const REGISTERS_PER_BLOCK: usize = 4096;
        let mut histogram: Histogram = [0; _];
        for block in values.as_chunks::<REGISTERS_PER_BLOCK>().0 {
            let mut remaining = REGISTERS_PER_BLOCK as u32;
            for (group, counts) in histogram.as_chunks_mut::<4>().0.iter_mut().enumerate() {
                let wanted = [0, 1, 2, 3].map(|value| _mm256_set1_epi8(4 * group as i8 + value));
                let mut found = [_mm256_setzero_si256(); 4];
                for vector in block.as_chunks::<32>().0 {
                    let vector = load(vector);
                    for (found, wanted) in found.iter_mut().zip(wanted) {
                        *found = _mm256_sub_epi8(*found, _mm256_cmpeq_epi8(vector, wanted));
                    }
                }
                for (count, found) in counts.iter_mut().zip(found) {
                    let sums = _mm256_sad_epu8(found, _mm256_setzero_si256());
                    // SAFETY: `__m256i` and `[u64; 4]` are both 32 bytes of plain data.
                    let sums = unsafe { std::mem::transmute::<__m256i, [u64; 4]>(sums) };
                    let sum = sums.iter().sum::<u64>() as u32;
                    *count += sum;
                    remaining -= sum;
                }
                if remaining == 0 {
                    break;
                }
            }
        }
        histogram
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Rng;

    #[test]
    fn simd_merge_and_histogram_match_scalar() {
        let mut rng = Rng::new(1);
        for bound in [1, 2, 5, 20, 64] {
            let [initial, other]: [[u8; REGISTER_COUNT]; 2] =
                [(); 2].map(|()| std::array::from_fn(|_| rng.below(bound) as u8));
            let mut registers = Vec::new();
            dense::encode_into(&other, &mut registers);
            let expected: [u8; REGISTER_COUNT] = std::array::from_fn(|index| {
                initial[index].max(dense::register_value(&registers, index))
            });
            let (mut dispatched, mut portable) = (initial, initial);
            merge_dense(&registers, &mut dispatched);
            merge_dense_portable(&registers, &mut portable);
            assert!(
                dispatched == expected && portable == expected,
                "register values below {bound}"
            );
            let counts: Histogram = std::array::from_fn(|value| {
                expected
                    .iter()
                    .filter(|register| usize::from(**register) == value)
                    .count() as u32
            });
            assert_eq!(
                [histogram(&expected), histogram_portable(&expected)],
                [counts; 2]
            );
        }
    }
}
