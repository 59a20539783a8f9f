//! When a command's time is taken: reading the clock for each would cost more than many a command.

use std::time::Instant;

/// Of the commands that take a short time for certain, one in this many is timed.
const SAMPLE: u32 = 16;

/// What a command takes at most, in a microsecond: some, and so many bytes of its request. 100,000
/// members of 10 bytes that `ZADD` adds take 50 to 100 ms.
const BASE_US: u64 = 100;
const BYTES_PER_US: u64 = 10;

/// Bytes of a request up to which a command that does little for each of them ends within `slow_us`
/// for certain.
#[inline]
pub fn short_bytes_max(slow_us: u64) -> usize {
    slow_us.saturating_sub(BASE_US).saturating_mul(BYTES_PER_US) as usize
}

/// Whether, and for how many others, a command is timed.
#[derive(Debug, Clone, Copy)]
pub struct Timing {
    since: Option<Instant>,
    weight: u64,
}

impl Timing {
    /// Of a command that is not timed.
    pub const NONE: Timing = Timing {
        since: None,
        weight: 0,
    };

    /// Of a command that is timed in any case.
    #[inline]
    pub fn now() -> Timing {
        Timing::start(false, &mut 0)
    }

    /// The timing of the next command; `number` counts the short ones. Every command that may take
    /// longer is timed.
    #[inline]
    pub fn start(short: bool, number: &mut u32) -> Timing {
        if short {
            *number = number.wrapping_add(1);
            if !number.is_multiple_of(SAMPLE) {
                return Timing::NONE;
            }
        }
        let weight = if short { u64::from(SAMPLE) } else { 1 };
        Timing {
            since: Some(Instant::now()),
            weight,
        }
    }

    /// The same, begun now where the command was not to be timed and `takes_long` after all.
    #[inline]
    pub fn or_now(self, takes_long: bool) -> Timing {
        match self.since {
            None if takes_long => Timing {
                since: Some(Instant::now()),
                weight: 1,
            },
            _ => self,
        }
    }

    /// Nanoseconds that the command took and how many commands it stands for, where it was timed.
    #[inline]
    pub fn end(self) -> Option<(u64, u64)> {
        self.since
            .map(|since| (since.elapsed().as_nanos() as u64, self.weight))
    }
}
