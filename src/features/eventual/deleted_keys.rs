//! A Bloom filter that stands in for tombstones which neither fit in memory nor can be covered by the purge watermark
//! (`collection.rs`). It is a watermark for its keys alone. A deleted key therefore stays deleted, and a false positive
//! loses an unsent write from before the outage was noticed.
//!
//! The filter is not replicated. A node that loads this one's data gets its watermark instead, for all keys.

use crate::data::keyspace::Hash64;
use crate::data::value::{Bloom, BloomHash, BloomOutline, BloomParameters};

use super::Stamp;

/// This rate gives four probes, which suit a filter whose load is unknown, and takes under five bits per key.
const ERROR_RATE: f64 = 0.1;
const BITS_PER_KEY: usize = 5;

pub struct DeletedKeys {
    filter: Bloom,
    /// When the deleted data had last changed.
    watermark: Stamp,
}

fn item(db: u8, hash: Hash64) -> BloomHash {
    let mut bytes = [db; 9];
    bytes[1..].copy_from_slice(&hash.sort_key().to_le_bytes());
    BloomHash::of(&bytes)
}

impl DeletedKeys {
    /// An empty filter of about `bytes`.
    pub fn new(bytes: usize) -> DeletedKeys {
        let parameters = BloomParameters {
            error_rate: ERROR_RATE,
            capacity: (8 * bytes / BITS_PER_KEY).max(1) as u64,
            expansion: 0,
            is_scaling: false,
        };
        let outline = BloomOutline::new(parameters, usize::MAX);
        DeletedKeys {
            filter: Bloom::from_outline(outline.expect("the tombstones' budget fits a filter")),
            watermark: Stamp::default(),
        }
    }

    pub fn bytes(&self) -> usize {
        self.filter.bitmap_bytes()
    }

    pub fn watermark(&self) -> Stamp {
        self.watermark
    }

    /// Adds a key whose data had last changed at `data_stamp`.
    pub fn insert(&mut self, db: u8, hash: Hash64, data_stamp: Stamp) {
        self.filter.insert(item(db, hash), None);
        self.watermark = self.watermark.max(data_stamp);
    }

    pub fn contains(&self, db: u8, hash: Hash64) -> bool {
        self.filter.contains(item(db, hash))
    }
}
