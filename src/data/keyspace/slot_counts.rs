//! The number of keys in each hash slot of a database, so that a flush knows which slots it changes without visiting
//! the keys.

use crate::base::slot::{SLOTS, STRIPE_SLOTS};

const STRIPES: usize = SLOTS / STRIPE_SLOTS;
const COUNTS_PER_BLOCK: usize = 256;

/// Blocks are allocated on demand. A shard has the same offsets in every stripe, so the counts are ordered by offset:
/// a shard then needs only its share of the blocks.
#[derive(Default)]
pub(super) struct SlotCounts(Vec<Option<Box<[u32; COUNTS_PER_BLOCK]>>>);

impl SlotCounts {
    #[inline]
    pub fn increment(&mut self, slot: u16) {
        *self.count_mut(slot) += 1;
    }

    #[inline]
    pub fn decrement(&mut self, slot: u16) {
        *self.count_mut(slot) -= 1;
    }

    #[inline]
    fn count_mut(&mut self, slot: u16) -> &mut u32 {
        if self.0.is_empty() {
            self.0 = vec![None; SLOTS / COUNTS_PER_BLOCK];
        }
        let index = usize::from(slot) % STRIPE_SLOTS * STRIPES + usize::from(slot) / STRIPE_SLOTS;
        let block = self.0[index / COUNTS_PER_BLOCK].get_or_insert_with(|| Box::new([0; _]));
        &mut block[index % COUNTS_PER_BLOCK]
    }

    /// The slots that have keys, in no particular order.
    pub fn occupied_slots(&self) -> impl Iterator<Item = u16> {
        self.counts().map(|(slot, _)| slot)
    }

    /// Those slots, each with its count.
    pub fn counts(&self) -> impl Iterator<Item = (u16, u32)> {
        let blocks = (0..).step_by(COUNTS_PER_BLOCK).zip(&self.0);
        blocks
            .filter_map(|(first, block)| Some((first..).zip(block.as_deref()?)))
            .flatten()
            .filter(|(_, count)| **count > 0)
            .map(|(index, count)| {
                (
                    (index % STRIPES * STRIPE_SLOTS + index / STRIPES) as u16,
                    *count,
                )
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::slot::slots_of;

    #[test]
    fn a_shard_counts_its_slots_in_its_share_of_the_blocks() {
        let mut counts = SlotCounts::default();
        let slots = Vec::from_iter(slots_of(5, 16).flatten());
        for &slot in slots.iter().chain(&slots[..2]) {
            counts.increment(slot);
        }
        counts.decrement(slots[0]);
        counts.decrement(slots[slots.len() - 1]);
        let mut occupied = Vec::from_iter(counts.occupied_slots());
        occupied.sort_unstable();
        assert_eq!(occupied, slots[..slots.len() - 1]);
        assert_eq!(counts.0.iter().flatten().count(), counts.0.len() / 16);
    }
}
