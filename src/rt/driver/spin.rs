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
const JUDGED_AFTER: Duration = Duration::from_millis(10);

/// How often the CPU is taken from a core's thread in that time by the kernel's own threads, at most.
/// Where processes share the CPU it is some thirty times.
const DISPLACED_MAX: i64 = 5;

/// Looks for work between two at the clock.
const LOOKS: u32 = 32;

/// One core's account of what comes. Not `Send`.
pub(in crate::rt) struct Spin {
    longest: Cell<Duration>,
    pays: Cell<bool>,
    judged: Cell<Instant>,
    /// What has come since then.
    came: Cell<u32>,
    /// How often this thread's CPU was taken from it, until then.
    displaced: Cell<i64>,
}

impl Spin {
    /// Of a core that never spins, until [`Spin::set_longest`].
    pub fn new() -> Spin {
        Spin {
            longest: Cell::default(),
            pays: Cell::default(),
            judged: Cell::new(Instant::now()),
            came: Cell::default(),
            displaced: Cell::default(),
        }
    }

    /// Lets the core spin for up to `longest`; zero: never.
    pub fn set_longest(&self, longest: Duration) {
        self.longest.set(longest);
    }

    /// Takes note of `count` things that came from outside.
    #[inline]
    pub fn note(&self, count: u32) {
        self.came.set(self.came.get().saturating_add(count));
    }

    /// Whether the core, with nothing left to do, should look for work before it sleeps.
    pub fn pays(&self) -> bool {
        let longest = self.longest.get();
        if longest.is_zero() {
            return false;
        }
        let now = Instant::now();
        let passed = now - self.judged.get();
        if passed >= JUDGED_AFTER {
            let displaced = displaced();
            let times = displaced - self.displaced.replace(displaced);
            self.judged.set(now);
            self.pays
                .set(judge(longest, passed, self.came.replace(0), times));
        }
        self.pays.get()
    }

    /// Looks whether something `is_there`, for as long as the core may spin and, at most, `sleep`.
    /// Answers how much of that is left to sleep; `None` where something is there or nothing is left.
    pub fn look(&self, sleep: Duration, is_there: impl Fn() -> bool) -> Option<Duration> {
        let (began, longest) = (Instant::now(), self.longest.get().min(sleep));
        loop {
            let passed = began.elapsed();
            if passed >= longest {
                return sleep.checked_sub(passed).filter(|left| !left.is_zero());
            }
            for _ in 0..LOOKS {
                if is_there() {
                    return None;
                }
                std::hint::spin_loop();
            }
        }
    }
}

/// Whether to spin for `longest`, after `came` things and `displaced` times without the CPU in the time
/// that `passed`.
fn judge(longest: Duration, passed: Duration, came: u32, displaced: i64) -> bool {
    displaced <= DISPLACED_MAX && longest.saturating_mul(came) >= passed * 2
}

/// How often the CPU was taken from this thread.
fn displaced() -> i64 {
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
    fn spins_where_work_comes_within_half_the_time_and_nobody_wants_the_cpu() {
        let judge = |came, displaced| {
            let (longest, passed) = (Duration::from_micros(50), Duration::from_millis(10));
            judge(longest, passed, came, displaced)
        };
        assert!(judge(400, 0) && judge(5000, DISPLACED_MAX));
        assert!(!judge(399, 0) && !judge(0, 0));
        assert!(!judge(5000, DISPLACED_MAX + 1));
    }

    #[test]
    fn looks_until_something_is_there_or_the_time_is_over() {
        let (spin, second) = (Spin::new(), Duration::from_secs(1));
        assert!(!spin.pays());
        spin.set_longest(Duration::from_micros(100));
        let looked = Cell::new(0);
        let third_time = || looked.replace(looked.get() + 1) == 2;
        assert_eq!(spin.look(second, third_time), None);
        assert_eq!(looked.get(), 3);
        let left = spin.look(second, || false).expect("time to sleep");
        assert!(left <= second - Duration::from_micros(100));
        let short = Duration::from_micros(10);
        assert_eq!(spin.look(short, || false), None, "a timer is due");
    }
}
