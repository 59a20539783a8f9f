//! Keys that clients read on this node, for a leader that chooses which keys are to make room.
//!
//! Of all reads between two reports an even sample is kept, so that a busy key is likely to be among them.

use crate::limits::READS_REPORTED;

/// An even sample of what was read (Vitter's algorithm R).
#[derive(Debug, Default)]
pub struct ReadSample {
    /// Somebody is to hear of them.
    pub is_enabled: bool,
    seen: u64,
    keys: Vec<(u8, Box<[u8]>)>,
}

impl ReadSample {
    /// Notes that a key of database `db` was read; `seed` is random. O(1).
    pub fn record(&mut self, db: u8, key: &[u8], seed: u64) {
        self.seen += 1;
        if self.keys.len() < READS_REPORTED {
            return self.keys.push((db, key.into()));
        }
        let index = (u128::from(seed) * u128::from(self.seen)) >> 64;
        if let Some(sampled) = self.keys.get_mut(index as usize) {
            *sampled = (db, key.into());
        }
    }

    /// Takes what is kept, and begins anew.
    pub fn take(&mut self) -> Vec<(u8, Box<[u8]>)> {
        self.seen = 0;
        std::mem::take(&mut self.keys)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hot_key_is_sampled_in_proportion_to_its_reads() {
        let mut reads = ReadSample::default();
        let mut seed = 1u64;
        for at in 0..100_000u32 {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let key = if at % 4 == 0 { 0 } else { at };
            reads.record(0, &key.to_le_bytes(), seed);
        }
        let sampled = reads.take();
        assert_eq!(sampled.len(), READS_REPORTED);
        let hot = sampled
            .iter()
            .filter(|(_, key)| **key == 0u32.to_le_bytes());
        let share = hot.count() * 100 / READS_REPORTED;
        assert!((15..35).contains(&share), "{share} %");
        assert!(reads.take().is_empty());
    }
}
