//! Sampled command timing. Reading the clock for every command would cost more than many commands do.

use std::time::{Duration, Instant};

/// One in this many short commands is timed.
const SAMPLE_INTERVAL: u32 = 16;

/// The worst-case duration of a short command is estimated as `WORST_CASE_BASE_US`, plus one microsecond for every
/// `REQUEST_BYTES_PER_US` bytes of its request. For example, `ZADD` of 100,000 members of 10 bytes takes 50 to 100 ms.
const WORST_CASE_BASE_US: u64 = 100;
const REQUEST_BYTES_PER_US: u64 = 10;

/// The largest request, in bytes, whose estimated worst-case duration is within `slow_us`. Valid only for commands
/// whose cost is proportional to their request size.
#[inline]
pub fn short_request_bytes_max(slow_us: u64) -> usize {
    slow_us
        .saturating_sub(WORST_CASE_BASE_US)
        .saturating_mul(REQUEST_BYTES_PER_US) as usize
}

/// A command's start time if it is timed, and the number of commands that the sample represents.
#[derive(Debug, Clone, Copy)]
pub struct Timing {
    started_at: Option<Instant>,
    weight: u64,
}

impl Timing {
    /// An untimed command.
    pub const NONE: Timing = Timing {
        started_at: None,
        weight: 0,
    };

    /// Starts timing unconditionally.
    #[inline]
    pub fn now() -> Timing {
        Timing::start(false, &mut 0)
    }

    /// Starts timing a command. If it is expected to be `short`, it increments `counter` and only every
    /// `SAMPLE_INTERVAL`th one is timed. All other commands are always timed.
    #[inline]
    pub fn start(short: bool, counter: &mut u32) -> Timing {
        if short {
            *counter = counter.wrapping_add(1);
            if !counter.is_multiple_of(SAMPLE_INTERVAL) {
                return Timing::NONE;
            }
        }
        let weight = if short { u64::from(SAMPLE_INTERVAL) } else { 1 };
        Timing {
            started_at: Some(Instant::now()),
            weight,
        }
    }

    /// Starts timing now if the command was not sampled but turns out to be long.
    #[inline]
    pub fn ensure_started_if(self, takes_long: bool) -> Timing {
        match self.started_at {
            None if takes_long => Timing {
                started_at: Some(Instant::now()),
                weight: 1,
            },
            _ => self,
        }
    }

    /// Adds work that was done before the start, or on other threads.
    pub fn including(self, elapsed_ns: u64) -> Timing {
        let earlier = |at: Instant| {
            at.checked_sub(Duration::from_nanos(elapsed_ns))
                .unwrap_or(at)
        };
        Timing {
            started_at: self.started_at.map(earlier),
            ..self
        }
    }

    /// Returns the elapsed nanoseconds and the sampling weight, if the command was timed.
    #[inline]
    pub fn end(self) -> Option<(u64, u64)> {
        self.started_at
            .map(|started_at| (started_at.elapsed().as_nanos() as u64, self.weight))
    }
}
