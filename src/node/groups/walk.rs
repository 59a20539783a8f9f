//! Iterates over the whole keyspace in *slices*: ranges of scan positions (key hashes), sized so that each takes about
//! a millisecond to process.

use crate::base::limits::KEYSPACE_WALK_STEP_KEYS_MAX;
use crate::base::slot::SLOTS;
use crate::command::group_split::MEASURE_SLOT_SIZES_ID;
use crate::data::keyspace::ScanOrderRange;
use crate::net::resp::owned::Reply;
use crate::raft::MembershipChangeError;

use super::local_node::{LocalNode, retryable_error};
use super::usage::PartitioningStats;

/// A slice holds the scan positions that share a prefix. The first slice uses a prefix of this many bits, which keeps
/// it small however many keys there are.
const PREFIX_BITS_INITIAL: u8 = 20;

pub(super) struct KeyspaceWalk {
    slice: Option<ScanOrderRange>,
    prefix_bits: u8,
    usage: PartitioningStats,
}

impl KeyspaceWalk {
    pub fn new(usage: &PartitioningStats) -> KeyspaceWalk {
        KeyspaceWalk {
            slice: Some(ScanOrderRange::starting_at(0, PREFIX_BITS_INITIAL)),
            prefix_bits: PREFIX_BITS_INITIAL,
            usage: usage.clone(),
        }
    }

    /// The slice to process now; `None` once the whole keyspace is covered.
    pub fn current_slice(&self) -> Option<ScanOrderRange> {
        self.slice
    }

    /// Moves to the next slice, and adapts its size to the number of `keys` that the current slice held.
    pub fn advance(&mut self, keys: u64) {
        if keys > KEYSPACE_WALK_STEP_KEYS_MAX {
            self.prefix_bits += 1;
        } else if keys < KEYSPACE_WALK_STEP_KEYS_MAX / 2 {
            self.prefix_bits = self.prefix_bits.saturating_sub(1);
        }
        self.prefix_bits = self.prefix_bits.max(self.usage.range_prefix_bits_min());
        let start = self.slice.and_then(ScanOrderRange::end);
        self.slice = start.map(|start| ScanOrderRange::starting_at(start, self.prefix_bits));
        // A slice whose start is not aligned to the requested size is smaller, so read back its actual prefix length.
        self.prefix_bits = self.slice.map_or(0, ScanOrderRange::prefix_bits);
    }
}

/// The size of one record in the reply to [`MEASURE_SLOT_SIZES_ID`]: a key's slot (u16) and its size in bytes (u64).
const SIZE_RECORD_BYTES: usize = 10;

/// Measures the data in each slot, in bytes.
pub async fn slot_sizes(node: &LocalNode) -> Result<Vec<u64>, MembershipChangeError> {
    let (mut weights, mut walk) = (vec![0; SLOTS], KeyspaceWalk::new(&node.usage()));
    while let Some(slice) = walk.current_slice() {
        let Reply::Array(shard_replies) = node
            .run_internal_command(
                MEASURE_SLOT_SIZES_ID,
                &[slice.to_u64().to_string().as_bytes()],
            )
            .await?
        else {
            return retryable_error("cannot weigh the slots");
        };
        let mut keys = 0;
        for shard_reply in shard_replies {
            let Reply::Bytes(records) = shard_reply else {
                continue;
            };
            for [low, high, bytes @ ..] in records.as_chunks::<SIZE_RECORD_BYTES>().0 {
                weights[usize::from(u16::from_le_bytes([*low, *high])) % SLOTS] +=
                    u64::from_le_bytes(*bytes);
                keys += 1;
            }
        }
        walk.advance(keys);
    }
    Ok(weights)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_slices_do_not_grow_past_the_limit_of_any_shard() {
        let usage = PartitioningStats::default();
        usage.set_shard_size(0, 0, 0, 3);
        usage.set_shard_size(1, 0, 0, 9);
        let (mut walk, mut widest) = (KeyspaceWalk::new(&usage), 0);
        while let Some((first, last)) = walk.current_slice().map(ScanOrderRange::bounds) {
            widest = widest.max(last - first);
            walk.advance(0);
        }
        assert_eq!(widest, u64::MAX >> 9);
    }

    #[test]
    fn walk_slices_cover_the_keyspace_and_stay_within_the_key_limit() {
        for (keys, steps_max) in [(0u64, 25), (10_000_000, 10_000)] {
            let (mut walk, mut next, mut steps) =
                (KeyspaceWalk::new(&PartitioningStats::default()), 0u128, 0);
            while let Some(slice) = walk.current_slice() {
                let (first, last) = slice.bounds();
                assert_eq!(u128::from(first), next);
                next = u128::from(last) + 1;
                let share = ((u128::from(keys) * (next - u128::from(first))) >> 64) as u64;
                assert!(share <= KEYSPACE_WALK_STEP_KEYS_MAX);
                walk.advance(share);
                steps += 1;
            }
            assert!(next == 1 << 64 && steps <= steps_max, "{keys}: {steps}");
        }
    }
}
