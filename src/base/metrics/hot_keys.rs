//! Finds the keys with the most weight, such as CPU time, in bounded memory.
//!
//! This is the Space-Saving algorithm (Metwally, Agrawal and El Abbadi, 2005) with eviction in batches. A new key
//! inherits the rank of the heaviest evicted key, so a key that becomes hot late still displaces the others. Reported
//! weights leave that share out: they are exact unless the key was evicted, and never too high.

use std::cmp::Reverse;

use hashbrown::HashMap;

/// When this many keys are tracked, the lighter half is evicted.
const TRACKED_KEYS_MAX: usize = 2048;

/// A longer key is tracked by its prefix.
const KEY_BYTES_MAX: usize = 1024;

#[derive(Debug, Clone, Copy)]
struct Weight {
    inherited: u64,
    observed: u64,
}

impl Weight {
    fn rank(&self) -> u64 {
        self.inherited + self.observed
    }
}

/// The heaviest keys that one core has seen.
#[derive(Debug, Default)]
pub struct HeavyKeys {
    weights: HashMap<Box<[u8]>, Weight, foldhash::fast::RandomState>,
    evicted_rank: u64,
}

impl HeavyKeys {
    /// Amortized O(1).
    pub fn add(&mut self, key: &[u8], weight: u64) {
        let key = &key[..key.len().min(KEY_BYTES_MAX)];
        if let Some(known) = self.weights.get_mut(key) {
            known.observed += weight;
            return;
        }
        if self.weights.len() == TRACKED_KEYS_MAX {
            let mut ranks: Vec<u64> = self.weights.values().map(Weight::rank).collect();
            let median = *ranks.select_nth_unstable(TRACKED_KEYS_MAX / 2).1;
            self.weights.retain(|_, weight| weight.rank() > median);
            self.evicted_rank = median;
        }
        let weight = Weight {
            inherited: self.evicted_rank,
            observed: weight,
        };
        self.weights.insert(key.into(), weight);
    }

    /// Every tracked key with its weight, in no order.
    pub fn to_vec(&self) -> Vec<(Box<[u8]>, u64)> {
        let all = self.weights.iter();
        all.map(|(key, weight)| (key.clone(), weight.observed))
            .collect()
    }
}

/// Adds up the weights that several cores report, and returns the `count` heaviest keys, the heaviest first.
pub fn heaviest_keys<'k>(
    weights: impl Iterator<Item = &'k (Box<[u8]>, u64)>,
    count: usize,
) -> Vec<(&'k [u8], u64)> {
    let mut sums = HashMap::<&[u8], u64, foldhash::fast::RandomState>::default();
    for (key, weight) in weights {
        *sums.entry(key).or_default() += weight;
    }
    let mut keys: Vec<_> = sums.into_iter().collect();
    let order = |(key, weight): &(&'k [u8], u64)| (Reverse(*weight), *key);
    if keys.len() > count {
        keys.select_nth_unstable_by_key(count, order);
        keys.truncate(count);
    }
    keys.sort_unstable_by_key(order);
    keys
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_that_becomes_hot_late_is_found_among_many_warm_and_cold_keys() {
        let mut keys = HeavyKeys::default();
        for round in 0..300_000 {
            keys.add(format!("cold:{round}").as_bytes(), 1);
            keys.add(format!("warm:{}", round % 1500).as_bytes(), 1);
            keys.add(b"always", 1);
            if round >= 200_000 && round % 50 == 0 {
                keys.add(b"late", 1);
            }
        }
        let weights = keys.to_vec();
        assert!(weights.len() <= TRACKED_KEYS_MAX);
        let expected: [(&[u8], u64); 2] = [(b"always", 300_000), (b"late", 2000)];
        assert_eq!(heaviest_keys(weights.iter(), 2), expected);
    }
}
