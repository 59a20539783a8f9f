//! Rates such as `instantaneous_ops_per_sec`, computed over the recent samples of a counter.

use super::counters::Counters;

/// The number of samples over which the rate is computed, as in Redis (`STATS_METRIC_SAMPLES`).
const WINDOW_SAMPLES: usize = 16;

/// A rate per second, from samples of a counter taken every 100 ms or so.
#[derive(Debug, Clone, Default)]
pub struct Rate {
    /// A ring buffer of samples: the time in ms, and the counter's total at that time.
    samples: [(u64, u64); WINDOW_SAMPLES],
    /// The number of samples ever recorded, including overwritten ones.
    count: usize,
}

impl Rate {
    /// Records the counter's current total. Ignored unless `now_ms` is later than the last sample.
    pub fn sample(&mut self, now_ms: u64, total: u64) {
        if self.count > 0 && now_ms <= self.sample_at(self.count - 1).0 {
            return;
        }
        self.samples[self.count % WINDOW_SAMPLES] = (now_ms, total);
        self.count += 1;
    }

    /// The increase per second between the oldest and newest retained samples. Returns 0 with fewer than two samples,
    /// or if the total decreased (`CONFIG RESETSTAT`).
    pub fn per_second(&self) -> f64 {
        if self.count < 2 {
            return 0.0;
        }
        let (from_ms, from) = self.sample_at(self.count.saturating_sub(WINDOW_SAMPLES));
        let (to_ms, to) = self.sample_at(self.count - 1);
        to.saturating_sub(from) as f64 * 1000.0 / (to_ms - from_ms).max(1) as f64
    }

    fn sample_at(&self, sample: usize) -> (u64, u64) {
        self.samples[sample % WINDOW_SAMPLES]
    }
}

/// The rates of commands, input bytes and output bytes.
#[derive(Debug, Clone, Default)]
pub struct Rates([Rate; 3]);

impl Rates {
    pub fn sample(&mut self, now_ms: u64, counters: &Counters) {
        let totals = [
            counters.commands_processed,
            counters.input_bytes,
            counters.output_bytes,
        ];
        for (rate, total) in self.0.iter_mut().zip(totals) {
            rate.sample(now_ms, total);
        }
    }

    pub fn per_second(&self) -> [f64; 3] {
        self.0.each_ref().map(Rate::per_second)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_uses_recent_samples_and_ignores_resets() {
        let mut rate = Rate::default();
        rate.sample(1000, 50);
        assert_eq!(rate.per_second(), 0.0);
        rate.sample(1000, 70);
        rate.sample(1500, 100);
        assert_eq!(rate.per_second(), 100.0);
        for step in 1..=100 {
            rate.sample(1500 + step * 100, 100 + step * 20);
        }
        assert_eq!(rate.per_second(), 200.0);
        rate.sample(20_000, 0);
        assert_eq!(rate.per_second(), 0.0);
    }
}
