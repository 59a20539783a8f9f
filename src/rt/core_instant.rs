//! A core's own clock: it stands still while the core does.
//!
//! After a long command, or where its machine gave it no time, a core finds all of its timers due at once,
//! before it has looked at what came meanwhile. Whoever judges others by their silence would judge
//! wrongly then. By this clock they were not silent for long: what a core spends without serving a
//! timer that is due does not pass, but for [`CORE_STALL_MS`](crate::limits::CORE_STALL_MS).
//!
//! It never runs faster than time: what this node promises by it is kept for long enough. What others
//! have promised is not to be measured by it.

use std::cmp::Ordering;
use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::time::{Duration, Instant};

use super::timer;

/// A moment as the core of this thread knows it. Moments of different cores cannot be compared.
#[derive(Debug, Clone, Copy)]
pub struct CoreInstant {
    /// When it was for everybody.
    pub real: Instant,
    local: Instant,
}

impl CoreInstant {
    pub fn now() -> CoreInstant {
        let real = Instant::now();
        let local = real - timer::stall_time(real);
        CoreInstant { real, local }
    }

    /// How long ago it was.
    pub fn elapsed(&self) -> Duration {
        CoreInstant::now() - *self
    }
}

impl PartialEq for CoreInstant {
    fn eq(&self, other: &CoreInstant) -> bool {
        self.local == other.local
    }
}

impl Eq for CoreInstant {}

impl PartialOrd for CoreInstant {
    fn partial_cmp(&self, other: &CoreInstant) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for CoreInstant {
    fn cmp(&self, other: &CoreInstant) -> Ordering {
        self.local.cmp(&other.local)
    }
}

impl Sub for CoreInstant {
    type Output = Duration;

    fn sub(self, earlier: CoreInstant) -> Duration {
        self.local.saturating_duration_since(earlier.local)
    }
}

impl Add<Duration> for CoreInstant {
    type Output = CoreInstant;

    fn add(self, duration: Duration) -> CoreInstant {
        CoreInstant {
            real: self.real + duration,
            local: self.local + duration,
        }
    }
}

impl Sub<Duration> for CoreInstant {
    type Output = CoreInstant;

    fn sub(self, duration: Duration) -> CoreInstant {
        CoreInstant {
            real: self.real - duration,
            local: self.local - duration,
        }
    }
}

impl AddAssign<Duration> for CoreInstant {
    fn add_assign(&mut self, duration: Duration) {
        *self = *self + duration;
    }
}

impl SubAssign<Duration> for CoreInstant {
    fn sub_assign(&mut self, duration: Duration) {
        *self = *self - duration;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rt::net::run_test;
    use crate::rt::sleep;

    #[test]
    fn the_core_clock_pauses_during_a_stall() {
        run_test(async {
            let ms = Duration::from_millis;
            let started = CoreInstant::now();
            sleep(ms(10)).await;
            assert!(
                started.elapsed() >= ms(10),
                "it goes as long as timers are served"
            );

            let mut waiting = Box::pin(sleep(ms(100)));
            assert!(futures::poll!(&mut waiting).is_pending());
            let started = CoreInstant::now();
            std::thread::sleep(ms(500));
            assert!(started.elapsed() < ms(250));
            waiting.await;
            assert!(
                started.elapsed() < ms(250),
                "also once the timer was served"
            );
            assert!(started.real.elapsed() >= ms(500));

            // A timer that is late and given up: the time does not come back.
            let mut cancelled = Box::pin(sleep(ms(100)));
            assert!(futures::poll!(&mut cancelled).is_pending());
            std::thread::sleep(ms(500));
            let late = CoreInstant::now();
            drop(cancelled);
            assert!(CoreInstant::now() - late <= late.real.elapsed());
        });
    }
}
