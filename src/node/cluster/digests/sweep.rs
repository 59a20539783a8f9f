//! Chooses the slices whose digests the leader requests. Each is sized by how long the previous one took, and limited
//! by the densest part of the keyspace.

use crate::base::limits::{DIGEST_ENTRY_TIMEOUT_MS, DIGEST_SLICE_US, DIGEST_SWEEP_MS_MIN};
use crate::data::keyspace::ScanOrderRange;

/// The initial length of the bit prefix that all scan positions in a slice share. A longer prefix means a smaller
/// slice. The initial slice is small enough to be cheap with any number of keys.
const PREFIX_BITS_INITIAL: u8 = 14;

/// Limits a sweep to 2^20 slices.
const PREFIX_BITS_MAX: u8 = 20;

/// The approximate number of keys in one segment of the keyspace's hash table.
const KEYS_PER_TABLE_SEGMENT: u64 = 1000;

/// The leader's progress through the keyspace.
pub(super) struct Sweep {
    /// The scan position at which the next slice starts; 0 starts a new sweep.
    start: u32,
    prefix_bits: u8,
    started_ms: u64,
    /// The last log index when the sweep started.
    started_index: u64,
    /// The slice whose digest is pending, and when it was requested.
    pending_request: Option<(ScanOrderRange, u64)>,
    /// The next sweep starts even if nothing was written.
    is_forced: bool,
}

/// Estimates how much of a slice's `elapsed_us` was spent on hashing its `entries` keys. The rest is the cost of
/// scanning a hash table segment, which is the same however small the slice is, and so must not affect the next slice's
/// size.
fn key_hashing_time_us(elapsed_us: u64, entries: u64) -> u64 {
    (elapsed_us * entries).div_ceil(entries + KEYS_PER_TABLE_SEGMENT)
}

impl Default for Sweep {
    fn default() -> Sweep {
        Sweep {
            start: 0,
            prefix_bits: PREFIX_BITS_INITIAL,
            started_ms: 0,
            started_index: 0,
            pending_request: None,
            is_forced: false,
        }
    }
}

impl Sweep {
    pub fn force(&mut self) {
        self.is_forced = true;
    }

    pub fn limit_slice_size(&mut self, prefix_bits_min: u8) {
        self.prefix_bits = self.prefix_bits.max(prefix_bits_min.min(PREFIX_BITS_MAX));
    }

    pub fn next_due_slice(
        &mut self,
        last_command_index: u64,
        last_index: u64,
        now_ms: u64,
    ) -> Option<ScanOrderRange> {
        if let Some((_, requested_ms)) = self.pending_request {
            if now_ms.saturating_sub(requested_ms) < DIGEST_ENTRY_TIMEOUT_MS {
                return None;
            }
            // The log entry with the request was lost, so request the slice again.
        } else if self.start == 0 {
            let idle = last_command_index <= self.started_index && !self.is_forced;
            if idle || now_ms.saturating_sub(self.started_ms) < DIGEST_SWEEP_MS_MIN {
                return None;
            }
            (self.started_ms, self.started_index) = (now_ms, last_index);
            self.is_forced = false;
        }
        let slice = ScanOrderRange::starting_at(self.start, self.prefix_bits);
        self.pending_request = Some((slice, now_ms));
        Some(slice)
    }

    /// Advances past a completed slice of `entries` keys, and sizes the next one by `elapsed_us`.
    pub fn advance(&mut self, slice: ScanOrderRange, entries: u64, elapsed_us: u64) {
        let elapsed_us = key_hashing_time_us(elapsed_us, entries);
        if self
            .pending_request
            .take_if(|(requested, _)| *requested == slice)
            .is_none()
        {
            return;
        }
        self.start = slice.end().unwrap_or(0);
        if elapsed_us > DIGEST_SLICE_US {
            self.prefix_bits = (self.prefix_bits + 1).min(PREFIX_BITS_MAX);
        } else if elapsed_us < DIGEST_SLICE_US / 4 {
            self.prefix_bits = self.prefix_bits.saturating_sub(1);
        }
    }
}
