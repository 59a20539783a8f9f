//! When a key was last touched, or how often, in 24 bits (`keyspace/access`).

const SECONDS_BITS: u32 = 24;
const MINUTES_BITS: u32 = 16;

/// A key's clock of accesses, 24 bits. What it says after the policy was changed for one of the other kind
/// is of no use until the key is touched.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Clock(u32);

impl Clock {
    /// A key last touched so long before `now_ms`, as `RESTORE` with `IDLETIME` has it.
    pub fn idle_since(now_ms: u64, idle_s: u64) -> Clock {
        let seconds = (now_ms / 1000).wrapping_sub(idle_s);
        Clock(seconds as u32 & ((1 << SECONDS_BITS) - 1))
    }

    /// A key whose counter stands there, as `RESTORE` with `FREQ` has it.
    pub fn of_frequency(now_ms: u64, counter: u8) -> Clock {
        let minutes = (now_ms / 60_000) as u32 & ((1 << MINUTES_BITS) - 1);
        Clock(minutes << 8 | u32::from(counter))
    }

    /// Seconds since the last access, of a clock of `AccessTracking::Recency` (`OBJECT IDLETIME`).
    pub fn idle_s(self, now_ms: u64) -> u64 {
        let elapsed = Clock::idle_since(now_ms, 0).0.wrapping_sub(self.0);
        u64::from(elapsed & ((1 << SECONDS_BITS) - 1))
    }

    /// The counter as it is by now, of a clock of `AccessTracking::Frequency` (`OBJECT FREQ`).
    pub fn frequency(self, now_ms: u64, decay_minutes: u32) -> u8 {
        let elapsed = ((now_ms / 60_000) as u32).wrapping_sub(self.0 >> 8);
        let elapsed = elapsed & ((1 << MINUTES_BITS) - 1);
        let decay = elapsed.checked_div(decay_minutes).unwrap_or(0);
        (self.0 as u8).saturating_sub(decay.min(255) as u8)
    }

    #[inline]
    pub(in crate::keyspace) fn bytes(self) -> [u8; 3] {
        let [a, b, c, _] = self.0.to_le_bytes();
        [a, b, c]
    }

    #[inline]
    pub(in crate::keyspace) fn of_bytes([a, b, c]: [u8; 3]) -> Clock {
        Clock(u32::from_le_bytes([a, b, c, 0]))
    }
}
