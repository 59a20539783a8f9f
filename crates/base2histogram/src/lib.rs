//! A 2 KB replacement for the histogram that openraft uses for its statistics.
//!
//! The crates.io crate of this name builds lookup tables for 16 widths on first use: 26 MB that are never read. This
//! crate has only what openraft calls, with the same names and meaning.

use std::fmt;
use std::marker::PhantomData;

/// Buckets between a power of two and the next.
const STEPS: usize = 4;

/// One bucket for each value below [`STEPS`], then [`STEPS`] buckets for each power of two.
const BUCKETS: usize = STEPS * 63;

/// A histogram with a relative error of at most 25 %.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Histogram<T = ()> {
    counts: Vec<u64>,
    kind: PhantomData<T>,
}

impl<T> Default for Histogram<T> {
    fn default() -> Self {
        Histogram::new()
    }
}

fn bucket(value: u64) -> usize {
    if value < STEPS as u64 {
        return value as usize;
    }
    let power = value.ilog2() as usize;
    let step = (value >> (power - 2)) as usize - STEPS;
    STEPS * (power - 1) + step
}

/// The smallest value of a bucket.
fn floor(bucket: usize) -> u64 {
    match bucket / STEPS {
        0 => bucket as u64,
        group => ((STEPS + bucket % STEPS) as u64) << (group - 1),
    }
}

impl<T> Histogram<T> {
    pub fn new() -> Self {
        Histogram {
            counts: vec![0; BUCKETS],
            kind: PhantomData,
        }
    }

    /// Counts a value. O(1).
    pub fn record(&mut self, value: u64) {
        self.record_n(value, 1);
    }

    /// Counts a value `count` times. O(1).
    pub fn record_n(&mut self, value: u64, count: u64) {
        self.counts[bucket(value)] += count;
    }

    /// The number of recorded values.
    pub fn total(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// The quantile `share / 1000`, rounded down to its bucket; 0 if the histogram is empty.
    fn permille(&self, share: u64) -> u64 {
        let wanted = (self.total() * share).div_ceil(1000).max(1);
        let mut seen = 0;
        let reaches = |count: &u64| {
            seen += count;
            seen >= wanted
        };
        self.counts.iter().position(reaches).map_or(0, floor)
    }

    pub fn percentile_stats(&self) -> PercentileStats {
        PercentileStats {
            samples: self.total(),
            p0_1: self.permille(1),
            p1: self.permille(10),
            p5: self.permille(50),
            p10: self.permille(100),
            p50: self.permille(500),
            p90: self.permille(900),
            p99: self.permille(990),
            p99_9: self.permille(999),
        }
    }
}

/// The number of samples and their percentiles.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PercentileStats {
    pub samples: u64,
    pub p0_1: u64,
    pub p1: u64,
    pub p5: u64,
    pub p10: u64,
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub p99_9: u64,
}

impl fmt::Display for PercentileStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (samples, p50, p99) = (self.samples, self.p50, self.p99);
        write!(f, "{samples} samples, median {p50}, P99 {p99}")
    }
}

/// Formats several histograms, one per line.
#[derive(Debug, Clone, Default)]
pub struct AsciiChart(Vec<(String, PercentileStats)>);

impl AsciiChart {
    pub fn new() -> Self {
        AsciiChart::default()
    }

    #[allow(clippy::should_implement_trait)]
    pub fn add(mut self, name: impl Into<String>, histogram: Histogram) -> Self {
        self.0.push((name.into(), histogram.percentile_stats()));
        self
    }
}

impl fmt::Display for AsciiChart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut lines = self.0.iter();
        lines.try_for_each(|(name, stats)| writeln!(f, "{name}: {stats}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_value_has_a_bucket_near_it() {
        for value in (0..64).flat_map(|power| [1u64 << power, (1u64 << power) - 1, 3 << power >> 1])
        {
            let floor = floor(bucket(value));
            assert!(floor <= value && value - floor <= value / 4, "{value}");
        }
        assert_eq!(bucket(u64::MAX), BUCKETS - 1);
    }

    #[test]
    fn percentiles_are_those_of_the_values() {
        let mut histogram: Histogram = Histogram::new();
        (1..=1000).for_each(|value| histogram.record(value));
        let stats = histogram.percentile_stats();
        assert_eq!((stats.samples, stats.p0_1, stats.p50), (1000, 1, 448));
        assert_eq!(Histogram::<()>::new().percentile_stats().p99, 0);
    }
}
