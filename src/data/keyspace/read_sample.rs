//! Samples the keys read on this node, so that the leader's eviction policy can account for them.
//!
//! The node reports its sample to the leader periodically. The sample is uniform over all reads since the last report,
//! so it is likely to include hot keys.

use crate::base::limits::READ_REPORT_KEYS_MAX;

/// A reservoir sample of reads (Vitter's algorithm R).
#[derive(Debug, Default)]
pub struct ReadSample {
    /// Whether reads should be recorded.
    pub is_enabled: bool,
    read_count: u64,
    /// The state of a linear congruential generator. A command's own generator must not be used: only followers sample
    /// their reads, so their later random numbers would differ from the leader's.
    random: u64,
    keys: Vec<(u8, Box<[u8]>)>,
}

impl ReadSample {
    /// Records that a key of database `db` was read. O(1).
    pub fn record(&mut self, db: u8, key: &[u8]) {
        self.read_count += 1;
        if self.keys.len() < READ_REPORT_KEYS_MAX {
            return self.keys.push((db, key.into()));
        }
        self.random = self
            .random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        let index = (u128::from(self.random) * u128::from(self.read_count)) >> 64;
        if let Some(sampled) = self.keys.get_mut(index as usize) {
            *sampled = (db, key.into());
        }
    }

    /// Takes the sample and starts a new one.
    pub fn take(&mut self) -> Vec<(u8, Box<[u8]>)> {
        self.read_count = 0;
        std::mem::take(&mut self.keys)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hot_key_is_sampled_in_proportion_to_its_reads() {
        let mut reads = ReadSample::default();
        for index in 0..100_000u32 {
            let key = if index % 4 == 0 { 0 } else { index };
            reads.record(0, &key.to_le_bytes());
        }
        let sampled = reads.take();
        assert_eq!(sampled.len(), READ_REPORT_KEYS_MAX);
        let hot = sampled
            .iter()
            .filter(|(_, key)| **key == 0u32.to_le_bytes());
        let share = hot.count() * 100 / READ_REPORT_KEYS_MAX;
        assert!((15..35).contains(&share), "{share} %");
        assert!(reads.take().is_empty());
    }
}
