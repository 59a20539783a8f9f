//! Seeded pseudo-random numbers and round counts for randomized tests.

/// A linear congruential generator; the field is its state.
pub struct TestRng(pub u64);

impl TestRng {
    /// The next number in `0..bound`.
    pub fn below<T: TryFrom<u64> + TryInto<u64>>(&mut self, bound: T) -> T {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        let number = bound.try_into().ok().map(|bound| (self.0 >> 33) % bound);
        number
            .and_then(|number| number.try_into().ok())
            .expect("a positive bound")
    }
}

/// The default of the environment variable `FUZZ_ROUNDS`.
pub const FUZZ_ROUNDS_DEFAULT: u64 = 200;

/// How many rounds to run of a randomized test that has `default` many. They scale with `FUZZ_ROUNDS`.
pub fn scaled_rounds(default: u64) -> u64 {
    std::env::var("FUZZ_ROUNDS").map_or(default, |text| {
        let rounds: u64 = text.parse().expect("FUZZ_ROUNDS is a number");
        (default * rounds).div_ceil(FUZZ_ROUNDS_DEFAULT)
    })
}
