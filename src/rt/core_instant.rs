//! A per-core clock that pauses while the core's thread is stalled.
//!
//! After a long command, or after being descheduled, a core finds all its timers due before it has read the messages
//! that arrived meanwhile. Failure detectors would then wrongly time out their peers. This clock prevents that: it
//! pauses once a timer is overdue by more than [`CORE_STALL_MS`](crate::base::limits::CORE_STALL_MS), until the core
//! fires its timers again.
//!
//! The clock never runs faster than real time, so it is safe for timing leases that this node grants: they can only
//! expire late. Do not use it for leases that this node holds, which must never expire late.

use std::cmp::Ordering;
use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::time::{Duration, Instant};

use super::timer;

/// An instant on the current core's clock. Instants of different cores cannot be compared.
#[derive(Debug, Clone, Copy)]
pub struct CoreInstant {
    /// The same instant on the system's monotonic clock.
    pub real: Instant,
    /// `real` minus the total time for which the core has been stalled.
    core_time: Instant,
}

impl CoreInstant {
    pub fn now() -> CoreInstant {
        let real = Instant::now();
        let core_time = match timer::stall_time(real) {
            Duration::ZERO => real,
            stalled => real - stalled,
        };
        CoreInstant { real, core_time }
    }

    /// The time elapsed on the core's clock.
    pub fn elapsed(&self) -> Duration {
        CoreInstant::now() - *self
    }

    /// The instant `duration` later, unless that overflows.
    pub fn checked_add(&self, duration: Duration) -> Option<CoreInstant> {
        Some(CoreInstant {
            real: self.real.checked_add(duration)?,
            core_time: self.core_time.checked_add(duration)?,
        })
    }

    /// The instant `duration` earlier, unless that overflows.
    pub fn checked_sub(&self, duration: Duration) -> Option<CoreInstant> {
        Some(CoreInstant {
            real: self.real.checked_sub(duration)?,
            core_time: self.core_time.checked_sub(duration)?,
        })
    }
}

impl PartialEq for CoreInstant {
    fn eq(&self, other: &CoreInstant) -> bool {
        self.core_time == other.core_time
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
        self.core_time.cmp(&other.core_time)
    }
}

impl Sub for CoreInstant {
    type Output = Duration;

    fn sub(self, earlier: CoreInstant) -> Duration {
        self.core_time.saturating_duration_since(earlier.core_time)
    }
}

impl Add<Duration> for CoreInstant {
    type Output = CoreInstant;

    fn add(self, duration: Duration) -> CoreInstant {
        CoreInstant {
            real: self.real + duration,
            core_time: self.core_time + duration,
        }
    }
}

impl Sub<Duration> for CoreInstant {
    type Output = CoreInstant;

    fn sub(self, duration: Duration) -> CoreInstant {
        CoreInstant {
            real: self.real - duration,
            core_time: self.core_time - duration,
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
                "the clock advances while timers fire on time"
            );

            let mut waiting = Box::pin(sleep(ms(100)));
            assert!(futures::poll!(&mut waiting).is_pending());
            let started = CoreInstant::now();
            std::thread::sleep(ms(500));
            assert!(started.elapsed() < ms(250));
            waiting.await;
            assert!(
                started.elapsed() < ms(250),
                "the stall stays excluded after the timer has fired"
            );
            assert!(started.real.elapsed() >= ms(500));

            // Cancelling an overdue timer must not make the clock jump forward.
            let mut cancelled = Box::pin(sleep(ms(100)));
            assert!(futures::poll!(&mut cancelled).is_pending());
            std::thread::sleep(ms(500));
            let late = CoreInstant::now();
            drop(cancelled);
            assert!(CoreInstant::now() - late <= late.real.elapsed());
        });
    }
}
