//! Maps keys to hash slots, and slots to shards (the per-core partitions of a node's keyspace). A key's slot is the
//! CRC16 (XMODEM) of the key or its hash tag, modulo 16384, as in the [Redis Cluster
//! specification](https://redis.io/docs/latest/operate/oss_and_stack/reference/cluster-spec/).

use std::fmt;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

use crc::{CRC_16_XMODEM, Crc, Table};

/// The number of hash slots.
pub const SLOTS: usize = 16384;

/// The slot of a key, `0..16384`. O(length of the key or of its tag).
///
/// The tag is the text between the first `{` and the next `}`, unless that is empty.
pub fn slot_of(key: &[u8]) -> u16 {
    let crc = crc16_unless(key, has_opening_brace).or_else(|| crc16_unless(tag_of(key), |_| false));
    crc.unwrap_or(0) & (SLOTS as u16 - 1)
}

/// The hash tag of a key, or the whole key if it has none.
pub fn tag_of(key: &[u8]) -> &[u8] {
    let tag = memchr::memchr(b'{', key).and_then(|open| {
        let rest = &key[open + 1..];
        Some(&rest[..memchr::memchr(b'}', rest)?])
    });
    tag.filter(|tag| !tag.is_empty()).unwrap_or(key)
}

/// The length of a *stripe*, a range of consecutive slots that is divided among all shards. Striping keeps every shard
/// busy even if the node's Raft group serves only part of the slots.
pub const STRIPE_SLOTS: usize = 512;

/// The shard, `0..shards`, that owns `slot` when a node has `shards` of them.
#[inline]
pub fn shard_of(slot: u16, shards: usize) -> usize {
    slot as usize % STRIPE_SLOTS * shards / STRIPE_SLOTS
}

/// The slots of `shard`, in ascending order: the inverse of [`shard_of`].
pub fn slots_of(shard: usize, shards: usize) -> impl Iterator<Item = Range<u16>> {
    let stripe = if shards == 1 { SLOTS } else { STRIPE_SLOTS };
    let offset = move |shard: usize| (shard * stripe).div_ceil(shards);
    let range = move |stripe_start: usize| {
        (stripe_start + offset(shard)) as u16..(stripe_start + offset(shard + 1)) as u16
    };
    (0..SLOTS).step_by(stripe).map(range)
}

/// Consecutive slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SlotRange {
    pub start: u16,
    /// Exclusive.
    pub end: u16,
}

impl SlotRange {
    pub const ALL: SlotRange = SlotRange {
        start: 0,
        end: SLOTS as u16,
    };

    #[inline]
    pub fn contains(self, slot: u16) -> bool {
        (self.start..self.end).contains(&slot)
    }

    pub fn overlaps(self, other: SlotRange) -> bool {
        self.start < other.end && other.start < self.end
    }

    pub fn count(self) -> usize {
        (self.start..self.end).len()
    }

    pub fn last(self) -> u16 {
        self.end.saturating_sub(1)
    }
}

impl Default for SlotRange {
    fn default() -> Self {
        SlotRange::ALL
    }
}

/// As in `CLUSTER NODES`: `0-8191`, or `7` for a single slot.
impl fmt::Display for SlotRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.count() {
            1 => write!(f, "{}", self.start),
            _ => write!(f, "{}-{}", self.start, self.last()),
        }
    }
}

/// Which Raft group can run a command in a partitioned cluster, whose slots are divided among several groups.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Placement {
    /// The command has no keys, so the group that receives it runs it.
    #[default]
    Anywhere,
    Slot(u16),
    /// The command changes state that all groups share, such as ACL users, so group 0 runs it.
    FirstGroup,
    /// The command covers the whole keyspace under `keyspace-scope cluster`, so every group runs a part of it.
    AllSlots,
    /// The keys lie in several slots, but no value passes between them. Under `keyspace-scope cluster`, the groups of
    /// those slots run the command together.
    SeveralSlots,
    /// No group can run the command, because its keys lie in several slots.
    CrossSlot,
    /// No group can run the command, because a partitioned cluster does not support it. Holds the error reply.
    Unsupported(&'static str),
}

impl Placement {
    /// The combined placement of two commands in one transaction, which may run in different groups.
    #[inline]
    pub fn combine_independent(self, other: Placement) -> Placement {
        use Placement::{SeveralSlots, Slot};
        match (self, other) {
            (Slot(_) | SeveralSlots, Slot(_) | SeveralSlots) if self != other => SeveralSlots,
            _ => self.combine(other),
        }
    }

    /// The placement under `keyspace-scope`, given that under `cluster`.
    #[inline]
    pub fn in_scope(self, is_cluster_scope: bool) -> Placement {
        match self {
            Placement::SeveralSlots if !is_cluster_scope => Placement::CrossSlot,
            other => other,
        }
    }

    /// Whether the command affects every group, so that no other request of its connection may be in flight with it.
    pub fn runs_alone(self) -> bool {
        matches!(self, Placement::FirstGroup | Placement::AllSlots)
    }

    /// Whether a task on the client's node runs the command, instead of one group.
    pub fn needs_coordinator(self) -> bool {
        matches!(self, Placement::AllSlots | Placement::SeveralSlots)
    }

    /// The combined placement of two things that must run in one group.
    #[inline]
    pub fn combine(self, other: Placement) -> Placement {
        match (self, other) {
            (Placement::Anywhere, placement) | (placement, Placement::Anywhere) => placement,
            (placement @ Placement::Unsupported(_), _)
            | (_, placement @ Placement::Unsupported(_)) => placement,
            _ if self == other => self,
            _ => Placement::CrossSlot,
        }
    }

    /// The slot of the command's keys, if it has one.
    #[inline]
    pub fn slot(self) -> Option<u16> {
        match self {
            Placement::Slot(slot) => Some(slot),
            _ => None,
        }
    }

    /// Whether no group can run the command.
    #[inline]
    pub fn is_unroutable(self) -> bool {
        matches!(self, Placement::CrossSlot | Placement::Unsupported(_))
    }

    /// Whether group `group` can run the command, if it serves the slots for which `serves` is true.
    #[inline]
    pub fn can_run_in(self, group: u16, serves: impl FnOnce(u16) -> bool) -> bool {
        match self {
            Placement::Anywhere => true,
            Placement::Slot(slot) => serves(slot),
            Placement::FirstGroup => group == 0,
            Placement::AllSlots
            | Placement::SeveralSlots
            | Placement::CrossSlot
            | Placement::Unsupported(_) => false,
        }
    }
}

/// A set of shard or core indexes, stored as a bitmask.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ShardSet(u128);

impl ShardSet {
    /// The set of all shards, `0..shards`. `shards` must be between 1 and 128.
    pub fn all(shards: usize) -> ShardSet {
        ShardSet(u128::MAX >> (128 - shards))
    }

    #[inline]
    pub fn insert(&mut self, shard: usize) {
        self.0 |= 1 << shard;
    }

    #[inline]
    pub fn remove(&mut self, shard: usize) {
        self.0 &= !(1 << shard);
    }

    #[inline]
    pub fn without(self, others: ShardSet) -> ShardSet {
        ShardSet(self.0 & !others.0)
    }

    /// The number of members below `shard`.
    #[inline]
    pub fn rank(self, shard: usize) -> usize {
        (self.0 & ((1 << shard) - 1)).count_ones() as usize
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

    /// Iterates over the shards in ascending order.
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

/// A [`ShardSet`] that threads share.
#[derive(Debug, Default)]
pub struct AtomicShardSet([AtomicU64; 2]);

impl AtomicShardSet {
    pub fn set(&self, shard: usize, is_member: bool) {
        let (word, bit) = (&self.0[shard / 64], 1 << (shard % 64));
        match is_member {
            true => word.fetch_or(bit, Ordering::SeqCst),
            false => word.fetch_and(!bit, Ordering::SeqCst),
        };
    }

    #[inline]
    pub fn get(&self) -> ShardSet {
        let word = |index: usize| u128::from(self.0[index].load(Ordering::SeqCst));
        ShardSet(word(0) | word(1) << 64)
    }
}

static XMODEM: Crc<u16, Table<16>> = Crc::<u16, Table<16>>::new(&CRC_16_XMODEM);

/// The CRC of `bytes`, or `None` as soon as `is_rejected` is true for a word of eight of them.
///
/// The crate takes the last 15 bytes one at a time, which is all of a typical key. Here, the bytes that fill no word
/// come first and are padded in front: leading zeros do not change a CRC that starts at zero.
#[inline]
fn crc16_unless(bytes: &[u8], is_rejected: impl Fn(u64) -> bool) -> Option<u16> {
    let (head, words) = bytes.as_rchunks::<8>();
    let first = match bytes.first_chunk() {
        Some(word) => u64::from_be_bytes(*word).unbounded_shr(64 - 8 * head.len() as u32),
        None => head
            .iter()
            .fold(0, |word, byte| word << 8 | u64::from(*byte)),
    };
    let add = |crc: u16, word: u64| {
        let lookups = (word ^ u64::from(crc) << 48)
            .to_le_bytes()
            .into_iter()
            .zip(XMODEM.table());
        let crc = lookups.fold(0, |crc, (byte, table)| crc ^ table[usize::from(byte)]);
        (!is_rejected(word)).then_some(crc)
    };
    let mut words = words.iter().map(|word| u64::from_be_bytes(*word));
    words.try_fold(add(0, first)?, add)
}

#[inline]
fn has_opening_brace(word: u64) -> bool {
    const ONES: u64 = u64::MAX / 0xff;
    // Only a zero byte starts a borrow in the subtraction.
    let differences = word ^ (ONES * b'{' as u64);
    differences.wrapping_sub(ONES) & !differences & (ONES << 7) != 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_partition_all_slots() {
        for shards in [1, 2, 3, 4, 7, 128] {
            let mut count = 0;
            for shard in 0..shards {
                for slot in slots_of(shard, shards).flatten() {
                    assert_eq!(shard_of(slot, shards), shard);
                    count += 1;
                }
            }
            assert_eq!(count, SLOTS);
        }
    }

    #[test]
    fn slot_of_matches_the_cluster_specification() {
        assert_eq!(slot_of(b"123456789"), 0x31C3);
        assert_eq!(slot_of(b"foo"), 12182);
        assert_eq!(slot_of(b"{user1000}.following"), slot_of(b"user1000"));
        assert_eq!(
            slot_of(b"foo{}{bar}"),
            XMODEM.checksum(b"foo{}{bar}") & 16383
        );
        assert_eq!(slot_of(b"foo{{bar}}zap"), slot_of(b"{bar"));
        assert_eq!(slot_of(b"foo{bar}{zap}"), slot_of(b"bar"));
        assert_eq!(slot_of(b""), 0);
    }

    #[test]
    fn slot_of_matches_a_bytewise_crc_at_every_length_and_position_of_a_tag() {
        let expected = |tag: &[u8]| XMODEM.checksum(tag) % SLOTS as u16;
        for (length, seed) in (0..41).flat_map(|length| (0..256).map(move |seed| (length, seed))) {
            let bytes = (0..length).map(|at| (seed + at * at * 37) as u8);
            let plain =
                Vec::from_iter(bytes.map(|byte| if b"{}".contains(&byte) { 0 } else { byte }));
            assert_eq!(slot_of(&plain), expected(&plain), "{plain:?}");
            for open in 0..length {
                let mut key = plain.clone();
                key[open] = b'{';
                assert_eq!(slot_of(&key), expected(&key), "{key:?}");
                let close = open + 2 + seed % 20;
                if let Some(byte) = key.get_mut(close) {
                    *byte = b'}';
                    assert_eq!(slot_of(&key), expected(&key[open + 1..close]), "{key:?}");
                }
            }
        }
    }

    #[test]
    fn the_slots_of_a_group_are_spread_over_all_shards() {
        for shards in [1, 2, 3, 4, 8, 31] {
            for slots in [0..SLOTS as u16, 8192..12288, 5461..10922, 700..1212] {
                let mut counts = vec![0usize; shards];
                for slot in slots.clone() {
                    counts[shard_of(slot, shards)] += 1;
                }
                let (low, high) = (counts.iter().min().unwrap(), counts.iter().max().unwrap());
                assert!(high * 100 <= low * 118, "{shards} {slots:?}: {low}..{high}");
            }
        }
    }
}
