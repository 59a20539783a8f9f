//! A core's own clock: it stands still while the core does.
//!
//! After a long command, or where its machine gave it no time, a core finds all of its timers due at once,
//! before it has looked at what came meanwhile. Whoever judges others by their silence would judge
//! wrongly then. By this clock they were not silent for long: what a core spends without serving a
//! timer that is due does not pass, but for [`CORE_LATE_MS`](crate::limits::CORE_LATE_MS).
//!
//! It never runs faster than time: what this node promises by it is kept for long enough. What others
//! have promised is not to be measured by it.

use std::cmp::Ordering;
use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::time::{Duration, Instant};

use super::timer;

/// A moment as the core of this thread knows it. Moments of different cores cannot be compared.
#[derive(Debug, Clone, Copy)]
pub struct Moment {
    /// When it was for everybody.
    pub real: Instant,
    own: Instant,
}

impl Moment {
    pub fn now() -> Moment {
        let real = Instant::now();
        let own = real - timer::missed(real);
        Moment { real, own }
    }

    /// How long ago it was.
    pub fn elapsed(&self) -> Duration {
        Moment::now() - *self
    }
}

impl PartialEq for Moment {
    fn eq(&self, other: &Moment) -> bool {
        self.own == other.own
    }
}

impl Eq for Moment {}

impl PartialOrd for Moment {
    fn partial_cmp(&self, other: &Moment) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Moment {
    fn cmp(&self, other: &Moment) -> Ordering {
        self.own.cmp(&other.own)
    }
}

impl Sub for Moment {
    type Output = Duration;

    fn sub(self, earlier: Moment) -> Duration {
        self.own.saturating_duration_since(earlier.own)
    }
}

impl Add<Duration> for Moment {
    type Output = Moment;

    fn add(self, duration: Duration) -> Moment {
        Moment {
            real: self.real + duration,
            own: self.own + duration,
        }
    }
}

impl Sub<Duration> for Moment {
    type Output = Moment;

    fn sub(self, duration: Duration) -> Moment {
        Moment {
            real: self.real - duration,
            own: self.own - duration,
        }
    }
}

impl AddAssign<Duration> for Moment {
    fn add_assign(&mut self, duration: Duration) {
        *self = *self + duration;
    }
}

impl SubAssign<Duration> for Moment {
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
    fn it_stands_still_while_the_core_does() {
        run_test(async {
            let ms = Duration::from_millis;
            let begun = Moment::now();
            sleep(ms(10)).await;
            assert!(
                begun.elapsed() >= ms(10),
                "it goes as long as timers are served"
            );

            let mut waiting = Box::pin(sleep(ms(100)));
            assert!(futures::poll!(&mut waiting).is_pending());
            let begun = Moment::now();
            std::thread::sleep(ms(500));
            assert!(begun.elapsed() < ms(250));
            waiting.await;
            assert!(begun.elapsed() < ms(250), "also once the timer was served");
            assert!(begun.real.elapsed() >= ms(500));

            // A timer that is late and given up: the time does not come back.
            let mut given_up = Box::pin(sleep(ms(100)));
            assert!(futures::poll!(&mut given_up).is_pending());
            std::thread::sleep(ms(500));
            let late = Moment::now();
            drop(given_up);
            assert!(Moment::now() - late <= late.real.elapsed());
        });
    }
}
