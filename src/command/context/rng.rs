//! The random numbers of commands.

/// A deterministic random generator. For a write it is seeded from the log entry and the command's position in that
/// entry, so every replica gets the same numbers. Reads share one generator per shard.
#[derive(Debug, Clone)]
pub struct Rng(u64);

impl Rng {
    pub fn new(seed: u64) -> Self {
        Rng(seed)
    }

    /// The next number (SplitMix64, Steele et al., OOPSLA 2014).
    pub fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }

    /// A number in `0..bound`; `bound` is at least 1.
    pub fn below(&mut self, bound: usize) -> usize {
        ((self.next_u64() as u128 * bound.max(1) as u128) >> 64) as usize
    }
}
