//! Key to slot to shard: CRC16 (XMODEM) of the key or its hash tag, modulo 16384, as the
//! [Redis Cluster specification](https://redis.io/docs/latest/operate/oss_and_stack/reference/cluster-spec/).

use std::ops::Range;

use crc::{CRC_16_XMODEM, Crc, Table};

/// Slots of the key space.
pub const SLOTS: usize = 16384;

/// The slot of a key, `0..16384`. O(length of the key or of its tag).
///
/// The tag is what stands between the first `{` and the next `}` when that is not empty.
pub fn slot_of(key: &[u8]) -> u16 {
    let tag = memchr::memchr(b'{', key)
        .and_then(|open| {
            let rest = &key[open + 1..];
            match memchr::memchr(b'}', rest) {
                Some(0) | None => None,
                Some(close) => Some(&rest[..close]),
            }
        })
        .unwrap_or(key);
    crc16(tag) & (SLOTS as u16 - 1)
}

/// The shard, `0..shards`, that owns `slot` when a node has `shards` of them: equal contiguous
/// ranges of slots.
#[inline]
pub fn shard_of(slot: u16, shards: usize) -> usize {
    slot as usize * shards / SLOTS
}

/// The slots of `shard`: the inverse of [`shard_of`].
pub fn slots_of(shard: usize, shards: usize) -> Range<u16> {
    let first = |shard: usize| (shard * SLOTS).div_ceil(shards) as u16;
    first(shard)..first(shard + 1)
}

/// A set of shards.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ShardSet(u128);

impl ShardSet {
    /// Shards `0..shards`, of which there are 1 to 128.
    pub fn all(shards: usize) -> ShardSet {
        ShardSet(u128::MAX >> (128 - shards))
    }

    #[inline]
    pub fn insert(&mut self, shard: usize) {
        self.0 |= 1 << shard;
    }

    #[inline]
    pub fn extend(&mut self, others: ShardSet) {
        self.0 |= others.0;
    }

    #[inline]
    pub fn contains(self, shard: usize) -> bool {
        self.0 >> shard & 1 == 1
    }

    #[inline]
    pub fn len(self) -> usize {
        self.0.count_ones() as usize
    }

    #[inline]
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// In ascending order.
    #[inline]
    pub fn iter(self) -> impl Iterator<Item = usize> {
        let mut rest = self.0;
        std::iter::from_fn(move || {
            let shard = (rest != 0).then_some(rest.trailing_zeros() as usize)?;
            rest &= rest - 1;
            Some(shard)
        })
    }
}

fn crc16(bytes: &[u8]) -> u16 {
    static XMODEM: Crc<u16, Table<16>> = Crc::<u16, Table<16>>::new(&CRC_16_XMODEM);
    XMODEM.checksum(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slots_of_the_shards_are_all_slots() {
        for shards in [1, 2, 3, 4, 7, 128] {
            for shard in 0..shards {
                for slot in slots_of(shard, shards) {
                    assert_eq!(shard_of(slot, shards), shard);
                }
            }
            assert_eq!(slots_of(shards - 1, shards).end as usize, SLOTS);
        }
    }

    #[test]
    fn slots_of_the_cluster_specification() {
        assert_eq!(crc16(b"123456789"), 0x31C3);
        assert_eq!(slot_of(b"foo"), 12182);
        assert_eq!(slot_of(b"{user1000}.following"), slot_of(b"user1000"));
        assert_eq!(slot_of(b"foo{}{bar}"), crc16(b"foo{}{bar}") & 16383);
        assert_eq!(slot_of(b"foo{{bar}}zap"), slot_of(b"{bar"));
        assert_eq!(slot_of(b"foo{bar}{zap}"), slot_of(b"bar"));
        assert_eq!(slot_of(b""), 0);
    }

    #[test]
    fn shards_are_equal_ranges() {
        for shards in [1, 2, 3, 4, 8, 127] {
            let mut counts = vec![0usize; shards];
            for slot in 0..SLOTS as u16 {
                counts[shard_of(slot, shards)] += 1;
            }
            let (low, high) = (counts.iter().min().unwrap(), counts.iter().max().unwrap());
            assert!(high - low <= 1, "{shards}: {low}..{high}");
        }
    }
}
