//! Adaptive busy-polling before a core sleeps.
//!
//! Waking a sleeping core is expensive for the thread that sends it a request, especially on a virtual machine. Under
//! load the next request arrives so soon that polling is cheaper for both sides. So a core spins if an event is
//! expected within half its spin limit (the longest time that it may poll), and no other thread competes for its CPU. A
//! lightly loaded core sleeps at once.

use std::cell::Cell;
use std::time::{Duration, Instant};

/// How often a core reconsiders whether to spin.
const EVALUATION_INTERVAL: Duration = Duration::from_millis(10);

/// The most involuntary context switches per interval with which the CPU still counts as uncontended; kernel threads
/// cause up to this many. A CPU that is shared with other processes sees about thirty.
const PREEMPTIONS_MAX: i64 = 5;

const POLLS_PER_CLOCK_READ: u32 = 32;

/// One core's spin limit and event rate. Not `Send`.
pub(in crate::rt) struct BusyPoller {
    limit: Cell<Duration>,
    should_spin: Cell<bool>,
    evaluated_at: Cell<Instant>,
    /// The number of I/O events since the core last evaluated whether to spin.
    event_count: Cell<u32>,
    /// The thread's total of involuntary context switches at the last evaluation.
    preemptions: Cell<i64>,
}

impl BusyPoller {
    /// Spinning is disabled until [`BusyPoller::set_limit`] is called.
    pub fn new() -> BusyPoller {
        BusyPoller {
            limit: Cell::default(),
            should_spin: Cell::default(),
            evaluated_at: Cell::new(Instant::now()),
            event_count: Cell::default(),
            preemptions: Cell::default(),
        }
    }

    /// Lets the core spin for up to `limit`. Zero disables spinning.
    pub fn set_limit(&self, limit: Duration) {
        self.limit.set(limit);
    }

    /// Records that `count` I/O events have arrived.
    #[inline]
    pub fn record_events(&self, count: u32) {
        self.event_count
            .set(self.event_count.get().saturating_add(count));
    }

    /// Whether an idle core should busy-poll before it sleeps.
    pub fn should_spin(&self) -> bool {
        let limit = self.limit.get();
        if limit.is_zero() {
            return false;
        }
        let now = Instant::now();
        let elapsed = now - self.evaluated_at.get();
        if elapsed >= EVALUATION_INTERVAL {
            let preemptions = involuntary_context_switches();
            let recent = preemptions - self.preemptions.replace(preemptions);
            self.evaluated_at.set(now);
            self.should_spin.set(is_worth_spinning(
                limit,
                elapsed,
                self.event_count.replace(0),
                recent,
            ));
        }
        self.should_spin.get()
    }

    /// Polls `has_work` for up to the spin limit, but no longer than `sleep`. Returns the rest of `sleep`, or `None` if
    /// work arrived or no time remains.
    pub fn busy_poll(&self, sleep: Duration, has_work: impl Fn() -> bool) -> Option<Duration> {
        let (started, limit) = (Instant::now(), self.limit.get().min(sleep));
        loop {
            let elapsed = started.elapsed();
            if elapsed >= limit {
                return sleep
                    .checked_sub(elapsed)
                    .filter(|remaining| !remaining.is_zero());
            }
            for _ in 0..POLLS_PER_CLOCK_READ {
                if has_work() {
                    return None;
                }
                std::hint::spin_loop();
            }
        }
    }
}

/// Whether spinning for `limit` is worthwhile, given the events and preemptions during `elapsed`.
fn is_worth_spinning(limit: Duration, elapsed: Duration, events: u32, preemptions: i64) -> bool {
    preemptions <= PREEMPTIONS_MAX && limit.saturating_mul(events) >= elapsed * 2
}

fn involuntary_context_switches() -> i64 {
    // SAFETY: `usage` is plain data that the call fills. It stays zero on failure.
    unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        libc::getrusage(libc::RUSAGE_THREAD, &raw mut usage);
        usage.ru_nivcsw
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spinning_requires_a_high_event_rate_and_an_uncontended_cpu() {
        let spins = |events, preemptions| {
            let (limit, elapsed) = (Duration::from_micros(50), Duration::from_millis(10));
            is_worth_spinning(limit, elapsed, events, preemptions)
        };
        assert!(spins(400, 0) && spins(5000, PREEMPTIONS_MAX));
        assert!(!spins(399, 0) && !spins(0, 0));
        assert!(!spins(5000, PREEMPTIONS_MAX + 1));
    }

    #[test]
    fn busy_poll_stops_on_work_or_timeout() {
        let (spin, second) = (BusyPoller::new(), Duration::from_secs(1));
        assert!(!spin.should_spin());
        spin.set_limit(Duration::from_micros(100));
        let polls = Cell::new(0);
        let third_time = || polls.replace(polls.get() + 1) == 2;
        assert_eq!(spin.busy_poll(second, third_time), None);
        assert_eq!(polls.get(), 3);
        let remaining = spin.busy_poll(second, || false).expect("time to sleep");
        assert!(remaining <= second - Duration::from_micros(100));
        let short = Duration::from_micros(10);
        assert_eq!(spin.busy_poll(short, || false), None, "a timer is due");
    }
}
