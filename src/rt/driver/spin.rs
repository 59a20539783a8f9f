//! Looking for work a moment longer before a core sleeps.
//!
//! Whoever sends something to a core that sleeps has to wake it, and pays for that, most of all on a
//! virtual machine. Under load the next request is there before the core would sleep, and
//! looking for it is cheaper for both sides. So a core spins where things come so often that one is
//! expected within half the time that it may, and where no other thread wants its CPU. One with little
//! to do sleeps at once.

use std::cell::Cell;
use std::time::{Duration, Instant};

/// How often a core judges whether spinning pays.
const EVALUATION_INTERVAL: Duration = Duration::from_millis(10);

/// How often the CPU is taken from a core's thread in that time by the kernel's own threads, at most.
/// Where processes share the CPU it is some thirty times.
const PREEMPTIONS_MAX: i64 = 5;

/// Looks for work between two at the clock.
const POLLS_PER_CLOCK_READ: u32 = 32;

/// One core's account of what comes. Not `Send`.
pub(in crate::rt) struct Spin {
    limit: Cell<Duration>,
    should_spin: Cell<bool>,
    evaluated_at: Cell<Instant>,
    /// What has come since then.
    events: Cell<u32>,
    /// How often this thread's CPU was taken from it, until then.
    preemptions: Cell<i64>,
}

impl Spin {
    /// Of a core that never spins, until [`Spin::set_limit`].
    pub fn new() -> Spin {
        Spin {
            limit: Cell::default(),
            should_spin: Cell::default(),
            evaluated_at: Cell::new(Instant::now()),
            events: Cell::default(),
            preemptions: Cell::default(),
        }
    }

    /// Lets the core spin for up to `limit`; zero: never.
    pub fn set_limit(&self, limit: Duration) {
        self.limit.set(limit);
    }

    /// Takes note of `count` things that came from outside.
    #[inline]
    pub fn record_events(&self, count: u32) {
        self.events.set(self.events.get().saturating_add(count));
    }

    /// Whether the core, with nothing left to do, should look for work before it sleeps.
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
                self.events.replace(0),
                recent,
            ));
        }
        self.should_spin.get()
    }

    /// Looks whether something `has_work`, for as long as the core may spin and, at most, `sleep`.
    /// Answers how much of that is left to sleep; `None` where something is there or nothing is left.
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

/// Whether to spin for `limit`, after `events` things and `preemptions` times without the CPU in the time
/// that `elapsed`.
fn is_worth_spinning(limit: Duration, elapsed: Duration, events: u32, preemptions: i64) -> bool {
    preemptions <= PREEMPTIONS_MAX && limit.saturating_mul(events) >= elapsed * 2
}

/// How often the CPU was taken from this thread.
fn involuntary_context_switches() -> i64 {
    // SAFETY: plain data that the call fills; it stays zero where that fails.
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
        let (spin, second) = (Spin::new(), Duration::from_secs(1));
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
