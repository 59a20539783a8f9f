//! Deadlines and backoff for tasks that repeat a call. Times are in ms on the monotonic clock.

use std::time::Duration;

use super::clock;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Deadline(u64);

impl Deadline {
    pub fn in_ms(timeout_ms: u64) -> Deadline {
        Deadline::after(clock::monotonic_ms(), timeout_ms)
    }

    pub fn after(start_ms: u64, timeout_ms: u64) -> Deadline {
        Deadline(start_ms.saturating_add(timeout_ms))
    }

    pub fn has_passed(self) -> bool {
        self.has_passed_at(clock::monotonic_ms())
    }

    pub fn has_passed_at(self, now_ms: u64) -> bool {
        now_ms > self.0
    }
}

/// The delays between attempts. The first retry is immediate, and is made even after the deadline, because the first
/// attempt may have used an outdated route. Later delays double.
#[derive(Debug, Clone, Copy)]
pub struct Backoff {
    deadline: Deadline,
    delay_ms: u64,
    delay_ms_min: u64,
    delay_ms_max: u64,
}

impl Backoff {
    pub fn new(deadline: Deadline, delay_ms_min: u64, delay_ms_max: u64) -> Backoff {
        assert!(0 < delay_ms_min && delay_ms_min <= delay_ms_max);
        Backoff {
            deadline,
            delay_ms: 0,
            delay_ms_min,
            delay_ms_max,
        }
    }

    /// Gives up no earlier than at `deadline`.
    pub fn postpone(&mut self, deadline: Deadline) {
        self.deadline.0 = self.deadline.0.max(deadline.0);
    }

    /// The delay before the next attempt, or `None` if it is time to give up.
    pub fn next_delay(&mut self, now_ms: u64) -> Option<Duration> {
        let delay_ms = self.delay_ms;
        self.delay_ms = (2 * delay_ms).clamp(self.delay_ms_min, self.delay_ms_max);
        (delay_ms == 0 || !self.deadline.has_passed_at(now_ms))
            .then(|| Duration::from_millis(delay_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_their_limit_until_the_deadline() {
        let mut backoff = Backoff::new(Deadline::after(100, 50), 2, 5);
        let delays = [100, 100, 110, 120, 150, 151].map(|now_ms| backoff.next_delay(now_ms));
        let expected = [Some(0), Some(2), Some(4), Some(5), Some(5), None];
        assert_eq!(delays, expected.map(|ms| ms.map(Duration::from_millis)));
    }

    #[test]
    fn first_retry_is_made_after_the_deadline_too() {
        let mut backoff = Backoff::new(Deadline::after(0, 0), 1, 1);
        assert_eq!(
            [9, 9].map(|now_ms| backoff.next_delay(now_ms)),
            [Some(Duration::ZERO), None]
        );
    }
}
