//! Key hashes, and the order in which they make `SCAN` visit keys (the scan order).

use std::hash::{BuildHasher, Hasher};

use foldhash::fast::FixedState;

/// A key's hash under the table's seed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Hash64(u64);

impl Hash64 {
    /// The key's position in scan order: the hash without its top seven bits, which go into the fingerprint (`tag`).
    #[inline]
    pub fn scan_position(self) -> u64 {
        self.0 << 7
    }

    /// The full hash, rotated so that it sorts in scan order.
    #[inline]
    pub fn sort_key(self) -> u64 {
        self.0.rotate_left(7)
    }

    /// The inverse of [`Hash64::sort_key`].
    #[inline]
    pub fn from_sort_key(sort_key: u64) -> Hash64 {
        Hash64(sort_key.rotate_right(7))
    }

    /// A non-zero fingerprint that lets a lookup rule out most entries of a bucket without dereferencing them.
    #[inline]
    pub(super) fn tag(self) -> u8 {
        ((self.0 >> 57 << 1 | self.0 & 1) as u8).max(1)
    }
}

/// Hashes keys under a seed.
#[derive(Clone)]
pub struct KeyHasher(FixedState);

impl KeyHasher {
    pub fn new(seed: u64) -> Self {
        KeyHasher(FixedState::with_seed(seed))
    }

    /// Hashes a key. O(length).
    #[inline]
    pub fn hash(&self, key: &[u8]) -> Hash64 {
        let mut hasher = self.0.build_hasher();
        hasher.write(key);
        Hash64(hasher.finish())
    }
}
