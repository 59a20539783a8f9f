//! A small sorted set, packed into one block. The block holds member-score [`records`] in insertion order. They are
//! followed by the *rank order*: an array of the members' indexes, one byte each, sorted by score and then by name.
//!
//! A score that is an integer of up to 48 bits takes 1 to 6 bytes. Any other score is stored as an 8-byte double.

use super::records::{self, RandomAccessView, UNINDEXED_MEMBERS_MAX};
use super::{Block, BlockFull, PACKED_MEMBERS_MAX};

// Member indexes take one byte.
const _: () = assert!(PACKED_MEMBERS_MAX <= 256);

/// Integer scores whose absolute value is below this are stored as integers, in fewer bytes than a double.
const INTEGER_SCORE_LIMIT: u64 = 1 << 47;

/// An encoded score: a buffer, and the number of bytes used in it.
struct PackedScore([u8; 8], usize);

impl PackedScore {
    #[inline]
    fn new(score: f64) -> Self {
        let integer = score as i64;
        if integer as f64 == score && integer.unsigned_abs() < INTEGER_SCORE_LIMIT {
            // The significant bits, plus the sign.
            let bits = 65 - (integer ^ integer >> 63).leading_zeros() as usize;
            return PackedScore(integer.to_le_bytes(), bits.div_ceil(8));
        }
        PackedScore(score.to_le_bytes(), 8)
    }

    #[inline]
    fn bytes(&self) -> &[u8] {
        &self.0[..self.1]
    }
}

#[inline]
fn unpack_score(bytes: &[u8]) -> f64 {
    match *bytes {
        [a] => a as i8 as f64,
        [a, b] => i16::from_le_bytes([a, b]) as f64,
        [a, b, c] => (i32::from_le_bytes([0, a, b, c]) >> 8) as f64,
        [a, b, c, d] => i32::from_le_bytes([a, b, c, d]) as f64,
        [a, b, c, d, e] => (i64::from_le_bytes([0, 0, 0, a, b, c, d, e]) >> 24) as f64,
        [a, b, c, d, e, f] => (i64::from_le_bytes([0, 0, a, b, c, d, e, f]) >> 16) as f64,
        _ => bytes
            .first_chunk()
            .map_or(0.0, |double| f64::from_le_bytes(*double)),
    }
}

/// The member indexes, sorted by rank.
#[inline]
fn rank_order(block: &Block) -> &[u8] {
    let bytes = block.bytes();
    &bytes[bytes.len() - block.count()..]
}

fn rank_order_mut(block: &mut Block) -> &mut [u8] {
    let count = block.count();
    let bytes = block.bytes_mut();
    let start = bytes.len() - count;
    &mut bytes[start..]
}

#[inline]
pub fn score(block: &Block, member: &[u8]) -> Option<f64> {
    let found = records::find::<true>(block, member)?;
    Some(unpack_score(records::value(block, found)))
}

/// The member and score at `index`, in storage order.
#[inline]
pub fn get(block: &Block, index: usize) -> Option<(&[u8], f64)> {
    let (member, score) = records::get::<true>(block, index)?;
    Some((member, unpack_score(score)))
}

/// Members and scores in storage order.
pub fn iter(block: &Block) -> impl ExactSizeIterator<Item = (&[u8], f64)> {
    records::iter::<true>(block).map(|(member, score)| (member, unpack_score(score)))
}

/// Counts the members that satisfy `before`, which must hold for a prefix of the rank order and no other member.
#[inline]
pub fn partition_point(block: &Block, before: impl Fn(&[u8], f64) -> bool) -> usize {
    if block.count() <= UNINDEXED_MEMBERS_MAX {
        // A block this small has no table of record offsets, so a linear scan beats a binary search.
        let members = iter(block);
        return members
            .filter(|(member, score)| before(member, *score))
            .count();
    }
    let numbered = RandomAccessView::<true>::new(block);
    rank_order(block).partition_point(|index| {
        let (member, score) = numbered.get(*index as usize);
        before(member, unpack_score(score))
    })
}

/// The number of members that sort before (score, member), which need not exist.
fn insertion_rank(block: &Block, member: &[u8], score: f64) -> usize {
    partition_point(block, |name, other| {
        other < score || (other == score && name < member)
    })
}

/// A member's zero-based rank and its score.
pub fn rank(block: &Block, member: &[u8]) -> Option<(usize, f64)> {
    let found = records::find::<true>(block, member)?;
    let score = unpack_score(records::value(block, found));
    Some((rank_of_index(block, found.index)?, score))
}

fn rank_of_index(block: &Block, index: usize) -> Option<usize> {
    memchr::memchr(index as u8, rank_order(block))
}

/// Members and scores of the ranks `start..end`, which must be in range.
pub fn range(
    block: &Block,
    start: usize,
    end: usize,
) -> impl DoubleEndedIterator<Item = (&[u8], f64)> {
    let members = RandomAccessView::<true>::new(block);
    rank_order(block)[start..end].iter().map(move |index| {
        let (member, score) = members.get(*index as usize);
        (member, unpack_score(score))
    })
}

/// Adds a member or updates its score. Returns the previous score.
pub fn insert(block: &mut Block, member: &[u8], score: f64) -> Result<Option<f64>, BlockFull> {
    let packed = PackedScore::new(score);
    let Some(found) = records::find::<true>(block, member) else {
        if block.count() == PACKED_MEMBERS_MAX {
            return Err(BlockFull);
        }
        let (rank, count) = (insertion_rank(block, member, score), block.count());
        let (before, after) = rank_order(block).split_at(rank);
        let mut order = [0; PACKED_MEMBERS_MAX + 1];
        order[..rank].copy_from_slice(before);
        order[rank] = count as u8;
        order[rank + 1..][..after.len()].copy_from_slice(after);
        records::push::<true>(block, member, packed.bytes(), (count, &order[..=count]))?;
        return Ok(None);
    };
    let before = unpack_score(records::value(block, found));
    if before == score {
        return Ok(Some(before));
    }
    let (old, new) = (
        rank_of_index(block, found.index).unwrap_or_default(),
        insertion_rank(block, member, score),
    );
    records::replace::<true>(block, member, found, packed.bytes())?;
    // If the rank rises, `new` also counted the member itself at its old score, so the final rank is `new - 1`.
    if new > old {
        rank_order_mut(block)[old..new].rotate_left(1);
    } else {
        rank_order_mut(block)[new..=old].rotate_right(1);
    }
    Ok(Some(before))
}

/// Removes a member and returns its score.
pub fn remove(block: &mut Block, member: &[u8]) -> Option<f64> {
    let found = records::find::<true>(block, member)?;
    let score = unpack_score(records::value(block, found));
    let rank = rank_of_index(block, found.index)?;
    remove_at_location(block, found, rank);
    Some(score)
}

/// Removes the member at `rank`.
pub fn remove_at_rank(block: &mut Block, rank: usize) {
    let index = rank_order(block).get(rank).copied();
    let found = index.and_then(|index| records::locate::<true>(block, index as usize));
    if let Some(found) = found {
        remove_at_location(block, found, rank);
    }
}

fn remove_at_location(block: &mut Block, found: records::RecordLocation, rank: usize) {
    let last = block.count() - 1;
    let mut order = [0; PACKED_MEMBERS_MAX];
    order[..=last].copy_from_slice(rank_order(block));
    order.copy_within(rank + 1..=last, rank);
    // The last member takes the removed member's index.
    if let Some(position) = memchr::memchr(last as u8, &order[..last]) {
        order[position] = found.index as u8;
    }
    records::remove_at_location::<true>(block, found, (last + 1, &order[..last]));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scores_round_trip_in_minimal_bytes() {
        for (score, bytes) in [
            (0.0, 1),
            (127.0, 1),
            (-128.0, 1),
            (128.0, 2),
            (-129.0, 2),
            (1_700_000_000_000.0, 6),
            (-140_737_488_355_327.0, 6),
            (140_737_488_355_328.0, 8),
            (0.5, 8),
            (f64::INFINITY, 8),
            (f64::NEG_INFINITY, 8),
            (f64::MAX, 8),
        ] {
            let packed = PackedScore::new(score);
            assert_eq!((unpack_score(packed.bytes()), packed.1), (score, bytes));
        }
    }

    #[test]
    fn packed_sorted_set_matches_a_vector_model() {
        let mut rng_state = 8u64;
        let mut random_below = |bound: usize| {
            rng_state = rng_state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            (rng_state >> 33) as usize % bound
        };
        let (mut block, mut model) = (Block::new(0), Vec::<(Vec<u8>, f64)>::new());
        let mut full_errors = 0;
        for step in 0..8_000 {
            let mut member = format!("{}", random_below(400)).into_bytes();
            member.resize(member.len() + random_below(2) * random_below(9), b'.');
            let score = [1.0, 0.25, 3000.0][random_below(3)] * (random_below(30) as f64 - 9.0);
            let position = model.iter().position(|(found, _)| *found == member);
            if random_below(10) < if step % 4000 < 2800 { 8 } else { 3 } {
                match insert(&mut block, &member, score) {
                    Ok(before) => {
                        assert_eq!(before, position.map(|position| model[position].1));
                        match position {
                            Some(position) => model[position].1 = score,
                            None => model.push((member, score)),
                        }
                    }
                    Err(BlockFull) => full_errors += 1,
                }
            } else if step % 2 == 0 {
                let removed = position.map(|position| model.swap_remove(position).1);
                assert_eq!(remove(&mut block, &member), removed);
            } else if !model.is_empty() {
                let rank = random_below(model.len());
                let name = range(&block, rank, rank + 1).next().unwrap().0.to_vec();
                remove_at_rank(&mut block, rank);
                let position = model.iter().position(|(found, _)| *found == name);
                model.swap_remove(position.unwrap());
            }
            if step % 40 == 0 || model.len().abs_diff(16) < 2 {
                assert_matches_model(&block, &model);
            }
        }
        assert!(full_errors > 0);
    }

    fn assert_matches_model(block: &Block, model: &[(Vec<u8>, f64)]) {
        let pairs = model.iter().map(|(name, score)| (&name[..], *score));
        assert!(iter(block).eq(pairs.clone()));
        let mut ranked: Vec<_> = pairs.collect();
        ranked.sort_by(|a, b| a.1.total_cmp(&b.1).then_with(|| a.0.cmp(b.0)));
        assert!(range(block, 0, ranked.len()).eq(ranked.iter().copied()));
        for (position, (member, score)) in ranked.iter().enumerate() {
            assert_eq!(rank(block, member), Some((position, *score)));
        }
    }
}
