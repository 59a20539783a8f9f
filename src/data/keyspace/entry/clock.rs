//! The 24-bit LRU or LFU clock of a key (see `keyspace/access.rs`).

const LRU_SECONDS_BITS: u32 = 24;
const LFU_MINUTES_BITS: u32 = 16;

/// The longest idle time that can be set. The LRU clock wraps around at 194 days.
const IDLE_S_MAX: u64 = 190 * 86_400;

/// A clock that is up to this far ahead counts as current, not as wrapped around. Reads record this node's time, and
/// writes that of their log entry.
const AHEAD_MINUTES_MAX: u32 = 60;

/// A key's 24-bit access clock. After the eviction policy switches between LRU and LFU, its value is meaningless until
/// the next access.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AccessClock(u32);

impl AccessClock {
    /// An LRU clock for a key idle for `idle_s` seconds, as for `RESTORE` with `IDLETIME`.
    pub fn from_idle_time(now_ms: u64, idle_s: u64) -> AccessClock {
        let seconds = (now_ms / 1000).wrapping_sub(idle_s.min(IDLE_S_MAX));
        AccessClock(seconds as u32 & ((1 << LRU_SECONDS_BITS) - 1))
    }

    /// An LFU clock with this counter, as for `RESTORE` with `FREQ`.
    pub fn from_frequency(now_ms: u64, counter: u8) -> AccessClock {
        let minutes = (now_ms / 60_000) as u32 & ((1 << LFU_MINUTES_BITS) - 1);
        AccessClock(minutes << 8 | u32::from(counter))
    }

    /// The seconds since the last access, for an LRU clock (`OBJECT IDLETIME`).
    pub fn idle_s(self, now_ms: u64) -> u64 {
        let now = AccessClock::from_idle_time(now_ms, 0).0;
        elapsed(self.0, now, LRU_SECONDS_BITS, 60 * AHEAD_MINUTES_MAX).into()
    }

    /// The access counter after time decay, for an LFU clock (`OBJECT FREQ`).
    pub fn frequency(self, now_ms: u64, decay_minutes: u32) -> u8 {
        let now = (now_ms / 60_000) as u32;
        let minutes = elapsed(self.0 >> 8, now, LFU_MINUTES_BITS, AHEAD_MINUTES_MAX);
        let decay = minutes.checked_div(decay_minutes).unwrap_or(0);
        (self.0 as u8).saturating_sub(decay.min(255) as u8)
    }

    /// The clock as a slot move sends it, which is never 0.
    pub(in crate::data::keyspace) fn to_exported(self) -> u64 {
        u64::from(self.0) | 1 << LRU_SECONDS_BITS
    }

    pub(in crate::data::keyspace) fn from_exported(number: u64) -> Option<AccessClock> {
        (number != 0).then_some(AccessClock(number as u32 & ((1 << LRU_SECONDS_BITS) - 1)))
    }

    #[inline]
    pub(in crate::data::keyspace) fn to_bytes(self) -> [u8; 3] {
        let [a, b, c, _] = self.0.to_le_bytes();
        [a, b, c]
    }

    #[inline]
    pub(in crate::data::keyspace) fn from_bytes([a, b, c]: [u8; 3]) -> AccessClock {
        AccessClock(u32::from_le_bytes([a, b, c, 0]))
    }
}

/// The time from `then` to `now` on a clock of `bits` bits; 0 if `then` is at most `ahead_max` later.
#[inline]
fn elapsed(then: u32, now: u32, bits: u32, ahead_max: u32) -> u32 {
    let shifted = now.wrapping_sub(then).wrapping_add(ahead_max) & ((1 << bits) - 1);
    shifted.saturating_sub(ahead_max)
}
