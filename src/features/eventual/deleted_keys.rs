//! A Bloom filter that stands in for tombstones which neither fit in memory nor can be covered by the purge watermark
//! (`collection.rs`). It is a watermark for its keys alone. A deleted key therefore stays deleted, and a false positive
//! loses an unsent write from before that watermark.
//!
//! A node has one filter for all its cores, so its layout does not depend on the shard count. Nodes exchange their
//! filters (`sync/anti_entropy.rs`), one *piece* at a time. All bits of a key are in one piece, whose size is a power
//! of two, so filters of different sizes can be merged.

use std::sync::atomic::{AtomicUsize, Ordering};

use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::base::limits::EVENTUAL_TOMBSTONE_BYTES_MAX;
use crate::base::payload::Payload;
use crate::base::sync::Mutex;
use crate::data::keyspace::Hash64;

use super::Stamp;

/// Each piece of the largest filter fills one request.
pub const PIECES: u8 = 128;

/// The filter takes the tombstones' budget divided by this.
const BUDGET_DIVISOR: usize = 4;

#[derive(Default)]
pub struct DeletedKeys {
    /// The size of the bitmap, for readers that need no lock. It is nearly always zero.
    bytes: AtomicUsize,
    filter: Mutex<Filter>,
}

struct Filter {
    /// Empty until the filter has a key.
    bitmap: Vec<u8>,
    /// When the deleted data had last changed.
    watermark: Stamp,
    /// The highest watermark of a filter that was released.
    released_until: Stamp,
    /// The node's budget for tombstones.
    budget_bytes: usize,
}

impl Default for Filter {
    fn default() -> Filter {
        Filter {
            bitmap: Vec::new(),
            watermark: Stamp::default(),
            released_until: Stamp::default(),
            budget_bytes: EVENTUAL_TOMBSTONE_BYTES_MAX,
        }
    }
}

impl Filter {
    fn piece_bytes(&self) -> usize {
        self.bitmap.len() / usize::from(PIECES)
    }

    /// The offsets and masks of a key's bits. Four suit a filter whose load is unknown.
    fn bits_of(&self, db: u8, hash: Hash64) -> [(usize, u8); 4] {
        let mixed = xxh3_128_with_seed(&hash.sort_key().to_le_bytes(), db.into());
        let start = usize::from((mixed >> 120) as u8 % PIECES) * self.piece_bytes();
        [0, 30, 60, 90].map(|shift| {
            let bit = (mixed >> shift) as usize % (8 * self.piece_bytes());
            (start + bit / 8, 1 << (bit % 8))
        })
    }
}

impl DeletedKeys {
    #[inline]
    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Acquire)
    }

    /// Creates the bitmap unless it exists, with pieces of at most `piece_bytes_max`.
    fn allocate(&self, filter: &mut Filter, piece_bytes_max: usize) {
        if filter.bitmap.is_empty() {
            let share = filter.budget_bytes / BUDGET_DIVISOR / usize::from(PIECES);
            let piece_bytes = 1 << share.clamp(1, piece_bytes_max).ilog2();
            filter.bitmap = vec![0; usize::from(PIECES) * piece_bytes];
            self.bytes.store(filter.bitmap.len(), Ordering::Release);
        }
    }

    /// Adds a key whose data had last changed at `data_stamp`.
    pub fn insert(&self, db: u8, hash: Hash64, data_stamp: Stamp) {
        let mut filter = self.filter.lock();
        self.allocate(&mut filter, usize::MAX);
        for (offset, mask) in filter.bits_of(db, hash) {
            filter.bitmap[offset] |= mask;
        }
        filter.watermark = filter.watermark.max(data_stamp);
    }

    /// The timestamp up to which this key's data may have lost its tombstone to the filter, or zero.
    #[inline]
    pub fn watermark_of(&self, db: u8, hash: Hash64) -> Stamp {
        if self.bytes() == 0 {
            return Stamp::default();
        }
        let filter = self.filter.lock();
        let is_set = |(offset, mask): (usize, u8)| filter.bitmap[offset] & mask != 0;
        match !filter.bitmap.is_empty() && filter.bits_of(db, hash).into_iter().all(is_set) {
            true => filter.watermark,
            false => Stamp::default(),
        }
    }

    /// Frees the filter if every member has compared its keys since the watermark, and sets the budget for the next
    /// one. Returns the timestamp that the purge watermark must cover instead.
    pub fn release(&self, compared_until: Stamp, budget_bytes: usize) -> Stamp {
        let mut filter = self.filter.lock();
        filter.budget_bytes = budget_bytes;
        if !filter.bitmap.is_empty() && filter.watermark <= compared_until {
            filter.released_until = filter.released_until.max(filter.watermark);
            (filter.bitmap, filter.watermark) = (Vec::new(), Stamp::default());
            self.bytes.store(0, Ordering::Release);
        }
        filter.released_until
    }

    pub fn clear(&self) {
        let mut filter = self.filter.lock();
        *filter = Filter::default();
        self.bytes.store(0, Ordering::Release);
    }

    /// Appends the watermark, and the bits of a piece. There are none without a filter.
    pub fn encode_piece(&self, piece: u8, out: &mut Vec<u8>) {
        let filter = self.filter.lock();
        let size = filter.piece_bytes();
        out.extend_from_slice(&filter.watermark.0.to_le_bytes());
        out.extend_from_slice(&filter.bitmap[usize::from(piece) * size..][..size]);
    }

    /// Adds the keys of a peer's piece. This node must have all data of that peer, because it deletes a false positive
    /// that it lacks. Returns `None` if the piece is malformed.
    pub fn merge_piece(&self, piece: u8, mut encoded: &[u8]) -> Option<()> {
        let watermark = Stamp(encoded.read_u64()?);
        let mut filter = self.filter.lock();
        if watermark <= filter.released_until {
            return Some(());
        }
        if piece >= PIECES || watermark >= Stamp::INFINITY || !encoded.len().is_power_of_two() {
            return None;
        }
        self.allocate(&mut filter, encoded.len());
        filter.watermark = filter.watermark.max(watermark);
        let size = filter.piece_bytes();
        let ours = &mut filter.bitmap[usize::from(piece) * size..][..size];
        // One of the two has a single chunk, which is repeated or folded into.
        for ours in ours.chunks_mut(encoded.len()) {
            for theirs in encoded.chunks(size) {
                (ours.iter_mut().zip(theirs)).for_each(|(ours, theirs)| *ours |= theirs);
            }
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    impl DeletedKeys {
        pub fn merge_all(&self, other: &DeletedKeys) {
            for piece in 0..PIECES {
                let mut encoded = Vec::new();
                other.encode_piece(piece, &mut encoded);
                self.merge_piece(piece, &encoded).unwrap();
            }
        }
    }

    fn filter_of(budget_bytes: usize, keys: Range<u64>) -> DeletedKeys {
        let filter = DeletedKeys::default();
        filter.release(Stamp(0), budget_bytes);
        keys.for_each(|key| filter.insert(3, Hash64::from_sort_key(key), Stamp(key + 1)));
        filter
    }

    fn hits(filter: &DeletedKeys, db: u8, keys: Range<u64>) -> usize {
        let is_hit = |key: &u64| filter.watermark_of(db, Hash64::from_sort_key(*key)) > Stamp(0);
        keys.filter(is_hit).count()
    }

    #[test]
    fn filters_of_different_sizes_merge_without_losing_a_key() {
        for (ours, theirs, own_keys, bytes) in [
            (40_000, 40_000, 1000, 8192),
            (40_000, 400_000, 1000, 8192),
            (400_000, 40_000, 1000, 65_536),
            (40_000, 400_000, 0, 8192),
            (400_000, 40_000, 0, 8192),
        ] {
            let filter = filter_of(ours, 1000 - own_keys..1000);
            filter.merge_all(&filter_of(theirs, 1000..2000));
            assert_eq!(filter.bytes(), bytes);
            assert_eq!(
                hits(&filter, 3, 1000 - own_keys..2000) as u64,
                1000 + own_keys
            );
            assert_eq!(
                filter.watermark_of(3, Hash64::from_sort_key(1000)),
                Stamp(2000)
            );
            assert!(hits(&filter, 3, 2000..12_000) + hits(&filter, 4, 0..2000) < 12);
        }
    }

    /// The manual's figure, with a thousandth of the keys and of the memory.
    #[test]
    fn one_key_in_a_thousand_is_a_false_positive_at_twenty_bits_per_key() {
        let filter = filter_of(EVENTUAL_TOMBSTONE_BYTES_MAX / 1024, 0..13_000_000 / 1024);
        let found = hits(&filter, 3, 1_000_000..1_100_000);
        assert!((60..130).contains(&found), "{found}");
    }

    #[test]
    fn a_released_filter_does_not_come_back_from_a_peer() {
        let (filter, peers) = (filter_of(40_000, 0..100), filter_of(40_000, 0..100));
        assert_eq!(filter.release(Stamp(99), 40_000), Stamp(0));
        assert_eq!(filter.release(Stamp(100), 40_000), Stamp(100));
        filter.merge_all(&peers);
        assert_eq!(filter.bytes(), 0);
    }

    #[test]
    fn a_malformed_piece_is_refused() {
        let (filter, stamp) = (DeletedKeys::default(), 7u64.to_le_bytes());
        let piece = |bytes| [&stamp[..], &vec![255; bytes]].concat();
        for (index, encoded) in [
            (0, vec![1]),
            (0, piece(0)),
            (0, piece(3)),
            (PIECES, piece(4)),
        ] {
            assert_eq!(filter.merge_piece(index, &encoded), None);
        }
        assert_eq!(filter.bytes(), 0);
    }
}
