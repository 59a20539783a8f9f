//! The latency that clients see: from reading a request to handing its reply to the socket. Unlike a command's
//! execution time, it includes the log, the quorum, and other cores and nodes.
//!
//! Requests are sampled. A reply completes in code that has no access to the core's metrics, so its sample waits in a
//! list of the thread until the replies are sent.

use std::cell::RefCell;
use std::time::Instant;

use super::histogram::Histogram;

/// After each tick, this many requests are all timed. The interval then grows by one for as many requests.
const REQUESTS_PER_INTERVAL_STEP: u32 = 16;

/// A prime, so that a repeating pattern of commands is sampled evenly.
const SAMPLE_INTERVAL_MAX: u32 = 251;

thread_local! {
    static ANSWERED: RefCell<Vec<RequestSample>> = const { RefCell::new(Vec::new()) };
}

/// A request that is being timed.
#[derive(Debug, Clone, Copy)]
pub struct RequestSample {
    pub started: Instant,
    pub is_write: bool,
    /// The number of requests that it stands for.
    pub weight: u32,
}

impl RequestSample {
    /// Call it when the reply is in the connection's output buffer.
    #[cold]
    pub fn mark_answered(self) {
        ANSWERED.with_borrow_mut(|samples| samples.push(self));
    }
}

/// One core's latency histograms, and its choice of samples.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct RequestLatencies {
    reads: Histogram,
    writes: Histogram,
    requests_to_skip: u32,
    requests_since_tick: u32,
}

impl RequestLatencies {
    /// Counts a request. Returns its start time if it is to be timed; the caller then calls [`Self::take_weight`].
    #[inline]
    pub fn start(&mut self) -> Option<Instant> {
        if self.requests_to_skip == 0 {
            return Some(Instant::now());
        }
        self.requests_to_skip -= 1;
        None
    }

    /// Schedules the next sample, and returns the number of requests until then.
    pub fn take_weight(&mut self) -> u32 {
        let interval =
            (1 + self.requests_since_tick / REQUESTS_PER_INTERVAL_STEP).min(SAMPLE_INTERVAL_MAX);
        self.requests_since_tick = self.requests_since_tick.saturating_add(interval);
        self.requests_to_skip = interval - 1;
        interval
    }

    /// Called about ten times a second, so that all requests of a quiet node are timed.
    pub fn tick(&mut self) {
        (self.requests_since_tick, self.requests_to_skip) = (0, 0);
    }

    /// Ends the samples whose replies have just been sent.
    #[inline]
    pub fn on_replies_flushed(&mut self) {
        ANSWERED.with_borrow_mut(|samples| {
            while let Some(sample) = samples.pop() {
                let histogram = if sample.is_write {
                    &mut self.writes
                } else {
                    &mut self.reads
                };
                histogram.record_many(
                    sample.started.elapsed().as_nanos() as u64,
                    sample.weight.into(),
                );
            }
        });
    }

    pub fn by_kind(&self) -> [(&'static str, &Histogram); 2] {
        [("read", &self.reads), ("write", &self.writes)]
    }

    pub fn merge(&mut self, other: &RequestLatencies) {
        self.reads.merge(&other.reads);
        self.writes.merge(&other.writes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_samples_are_taken_and_their_weights_add_up_to_the_requests() {
        let mut latencies = RequestLatencies::default();
        let weights = Vec::from_iter(
            (0..100_000).filter_map(|_| latencies.start().map(|_| latencies.take_weight())),
        );
        assert_eq!(weights[..16], [1; 16]);
        assert!(weights.len() < 600, "{}", weights.len());
        assert!(weights.iter().sum::<u32>().abs_diff(100_000) < SAMPLE_INTERVAL_MAX);
    }
}
