//! The digest that replicas compare to detect divergence: a sum of hashes, one per entry (a key with its value).
//!
//! The digest is the wrapping sum of each entry's XXH3-128, taken over its database, expiry, key and serialized value.
//! It therefore depends neither on iteration order nor on the number of shards: shard digests can be added. It detects
//! accidental differences, not deliberate ones.

use std::fmt;
use std::ops::AddAssign;

/// The serialized size of a digest.
pub const DIGEST_BYTES: usize = 24;

/// An order-independent digest of a set of entries, together with the entry count.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Digest {
    sum: u128,
    entry_count: u64,
}

impl Digest {
    /// The digest of one serialized entry.
    pub(super) fn of_entry(bytes: &[u8]) -> Self {
        Self::of_entry_hash(xxhash_rust::xxh3::xxh3_128(bytes))
    }

    /// The digest of one entry with this hash.
    pub fn of_entry_hash(hash: u128) -> Self {
        Digest {
            sum: hash,
            entry_count: 1,
        }
    }

    /// The digest of a serialized value, without its key.
    pub fn of_value(serialized: &[u8]) -> Self {
        Self::of_entry(serialized)
    }

    /// The digest of a serialized catalog (the replicated state other than keys). Adds nothing to the entry count.
    pub fn of_catalog(serialized: &[u8]) -> Self {
        Digest {
            sum: xxhash_rust::xxh3::xxh3_128(serialized),
            entry_count: 0,
        }
    }

    /// The low bits of the sum. They add up as digests do.
    pub fn short_sum(&self) -> u64 {
        self.sum as u64
    }

    pub fn entry_count(&self) -> u64 {
        self.entry_count
    }

    pub fn to_bytes(self) -> [u8; DIGEST_BYTES] {
        let mut bytes = [0; DIGEST_BYTES];
        bytes[..16].copy_from_slice(&self.sum.to_le_bytes());
        bytes[16..].copy_from_slice(&self.entry_count.to_le_bytes());
        bytes
    }

    pub fn from_bytes(bytes: &[u8; DIGEST_BYTES]) -> Self {
        let (mut sum, mut entries) = ([0; 16], [0; 8]);
        sum.copy_from_slice(&bytes[..16]);
        entries.copy_from_slice(&bytes[16..]);
        Digest {
            sum: u128::from_le_bytes(sum),
            entry_count: u64::from_le_bytes(entries),
        }
    }
}

impl AddAssign for Digest {
    fn add_assign(&mut self, other: Self) {
        self.sum = self.sum.wrapping_add(other.sum);
        self.entry_count += other.entry_count;
    }
}

/// Formats the 40 hex digits that `DEBUG DIGEST` prints: the sum, then the low 32 bits of the entry count. An empty
/// dataset gives all zeros. The value differs from Redis' digest, which is a SHA-1.
impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}{:08x}", self.sum, self.entry_count as u32)
    }
}
