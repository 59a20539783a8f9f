//! Seeded pseudo-random numbers for tests.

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
