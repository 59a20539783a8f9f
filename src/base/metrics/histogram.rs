//! A histogram of durations with a precision of two significant digits, as in Redis (`hdrhistogram`). The sum and the
//! maximum are exact.

use std::fmt;

use hdrhistogram::Histogram as Counts;

/// Longer durations are clamped to this (137 s), which bounds a histogram at 32 KiB. With no duration above 1 ms, it
/// takes 14 KiB.
const DURATION_NS_MAX: u64 = (1 << 37) - 1;

/// A histogram of durations in nanoseconds.
#[derive(Clone, PartialEq)]
pub struct Histogram {
    counts: Counts<u64>,
    sum_ns: u64,
    max_ns: u64,
}

impl Default for Histogram {
    fn default() -> Self {
        Histogram {
            counts: Counts::new(2).expect("two significant digits are supported"),
            sum_ns: 0,
            max_ns: 0,
        }
    }
}

impl Histogram {
    /// Records one duration.
    #[inline]
    pub fn record(&mut self, ns: u64) {
        self.record_many(ns, 1);
    }

    /// Records the duration `ns`, `count` times.
    #[inline]
    pub fn record_many(&mut self, ns: u64, count: u64) {
        let counted = self.counts.record_n(ns.min(DURATION_NS_MAX), count);
        debug_assert!(counted.is_ok(), "the histogram resizes automatically");
        self.sum_ns = self.sum_ns.saturating_add(ns.saturating_mul(count));
        self.max_ns = self.max_ns.max(ns);
    }

    /// Adds another histogram's counts. O(buckets).
    pub fn merge(&mut self, other: &Histogram) {
        let added = self.counts.add(&other.counts);
        debug_assert!(added.is_ok(), "the histogram resizes automatically");
        self.sum_ns = self.sum_ns.saturating_add(other.sum_ns);
        self.max_ns = self.max_ns.max(other.max_ns);
    }

    pub fn reset(&mut self) {
        *self = Histogram::default();
    }

    /// The number of recorded durations.
    pub fn count(&self) -> u64 {
        self.counts.len()
    }

    pub fn sum_ns(&self) -> u64 {
        self.sum_ns
    }

    pub fn max_ns(&self) -> u64 {
        self.max_ns
    }

    /// The mean duration; 0 if the histogram is empty.
    pub fn mean_ns(&self) -> u64 {
        self.sum_ns.checked_div(self.count()).unwrap_or(0)
    }

    /// The duration at `quantile` (0.0 to 1.0), at most 1 % above the true value; 0 if the histogram is empty.
    /// O(buckets).
    pub fn quantile_ns(&self, quantile: f64) -> u64 {
        self.counts.value_at_quantile(quantile).min(self.max_ns)
    }

    /// Cumulative buckets as `(upper bound in ns, count)` pairs, for the bounds 1024, 2048, 4096 and so on. Bounds at
    /// which the count does not rise are omitted. O(buckets).
    pub fn cumulative_counts(&self) -> Vec<(u64, u64)> {
        let mut steps: Vec<(u64, u64)> = Vec::new();
        let mut seen = 0;
        for bucket in self.counts.iter_recorded() {
            seen += bucket.count_since_last_iteration();
            let bound = (bucket.value_iterated_to() + 1)
                .next_power_of_two()
                .max(1024);
            match steps.last_mut() {
                Some(last) if last.0 == bound => last.1 = seen,
                _ => steps.push((bound, seen)),
            }
        }
        steps
    }
}

impl fmt::Debug for Histogram {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Histogram")
            .field("count", &self.count())
            .field("p50_ns", &self.quantile_ns(0.5))
            .field("p99_ns", &self.quantile_ns(0.99))
            .field("max_ns", &self.max_ns)
            .finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_are_within_1_percent() {
        let mut histogram = Histogram::default();
        assert_eq!((histogram.quantile_ns(0.5), histogram.mean_ns()), (0, 0));
        for ns in 1..=100_000u64 {
            histogram.record(ns);
        }
        for quantile in [0.001, 0.5, 0.9, 0.99, 0.999, 1.0] {
            let exact = 100_000.0 * quantile;
            let found = histogram.quantile_ns(quantile) as f64;
            assert!(
                found >= exact && found <= exact * 1.01,
                "{quantile}: {found}"
            );
        }
        assert_eq!(histogram.quantile_ns(0.0), 1);
        assert_eq!((histogram.count(), histogram.max_ns()), (100_000, 100_000));
        assert_eq!(histogram.mean_ns(), 50_000);
    }

    #[test]
    fn merge_equals_recording_into_one_histogram() {
        let (mut one, mut a, mut b) = Default::default();
        for ns in [3, 77, 1_000, 50_000, 1 << 40] {
            Histogram::record(&mut one, ns);
            Histogram::record(if ns % 2 == 0 { &mut a } else { &mut b }, ns);
        }
        a.merge(&b);
        assert_eq!(a, one);
        a.reset();
        assert_eq!(a, Histogram::default());
    }

    #[test]
    fn cumulative_counts_have_power_of_two_bounds() {
        let mut histogram = Histogram::default();
        for ns in [5, 1023, 1024, 1500, 9_000_000] {
            histogram.record(ns);
        }
        assert_eq!(
            histogram.cumulative_counts(),
            [(1024, 2), (2048, 4), (1 << 24, 5)]
        );
    }
}
