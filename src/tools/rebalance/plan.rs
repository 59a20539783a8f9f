//! Chooses the slots to move. Groups give away runs of slots from their upper end, which keeps the ranges few.

use crate::base::slot::SlotRange;
use crate::base::slot_set::SlotSet;

/// A group within this distance of the mean is left alone, so that a repeated run does not move slots back and forth.
const TOLERANCE_PERCENT: u64 = 5;

#[derive(Debug, Clone)]
pub struct GroupLoad {
    pub id: u16,
    /// Each slot that the group owns, with the bytes of its keys.
    pub slots: Vec<(u16, u64)>,
}

#[derive(Debug, PartialEq, Eq)]
pub struct PlannedMove {
    pub source: u16,
    pub target: u16,
    pub slots: SlotRange,
    pub bytes: u64,
}

impl GroupLoad {
    pub fn bytes(&self) -> u64 {
        self.slots.iter().map(|(_, bytes)| bytes).sum()
    }

    /// Each slot counts as one byte more, so that empty slots are spread too.
    fn weight(&self) -> u64 {
        self.bytes() + self.slots.len() as u64
    }
}

/// Plans the moves that even out `groups`, or that empty the group at index `drained`, and applies them to `groups`.
pub fn plan(groups: &mut [GroupLoad], drained: Option<usize>) -> Vec<PlannedMove> {
    let remaining_count = groups.len() - usize::from(drained.is_some());
    assert!(remaining_count > 0, "some group keeps the slots");
    let total: u64 = groups.iter().map(GroupLoad::weight).sum();
    let mean = total.div_ceil(remaining_count as u64);
    match drained {
        Some(source) => drain(groups, source, mean),
        None => even_out(groups, mean),
    }
}

fn drain(groups: &mut [GroupLoad], source: usize, mean: u64) -> Vec<PlannedMove> {
    let mut moves = Vec::new();
    while !groups[source].slots.is_empty() {
        let target = lightest(groups, source);
        let mut wanted = mean.saturating_sub(groups[target].weight()).max(1);
        let slots = groups[source].slots.iter().rev().take_while(|(_, bytes)| {
            let is_wanted = wanted > 0;
            wanted = wanted.saturating_sub(bytes + 1);
            is_wanted
        });
        let slots = slots.copied().collect();
        moves.extend(transfer(groups, source, target, slots));
    }
    moves
}

fn even_out(groups: &mut [GroupLoad], mean: u64) -> Vec<PlannedMove> {
    let tolerance = mean * TOLERANCE_PERCENT / 100;
    let mut moves = Vec::new();
    if groups
        .iter()
        .all(|group| group.weight().abs_diff(mean) <= tolerance)
    {
        return moves;
    }
    for source in 0..groups.len() {
        while groups[source].weight() > mean {
            let target = lightest(groups, source);
            let wanted =
                (groups[source].weight() - mean).min(mean.saturating_sub(groups[target].weight()));
            let (mut missing, mut slots) = (wanted, Vec::new());
            for &(slot, bytes) in groups[source].slots.iter().rev() {
                if bytes < missing {
                    missing -= bytes + 1;
                    slots.push((slot, bytes));
                } else if missing <= tolerance {
                    break;
                }
            }
            // Too little to be worth a move, as when most of the source's data is in one slot.
            if wanted - missing <= tolerance / groups.len() as u64 {
                break;
            }
            moves.extend(transfer(groups, source, target, slots));
        }
    }
    moves
}

fn lightest(groups: &[GroupLoad], except: usize) -> usize {
    let others = (0..groups.len()).filter(|index| *index != except);
    others
        .min_by_key(|index| groups[*index].weight())
        .expect("there is another group")
}

fn transfer(
    groups: &mut [GroupLoad],
    source: usize,
    target: usize,
    slots: Vec<(u16, u64)>,
) -> Vec<PlannedMove> {
    let set: SlotSet = slots
        .iter()
        .map(|&(start, _)| SlotRange {
            start,
            end: start + 1,
        })
        .collect();
    let planned = |range: SlotRange| PlannedMove {
        source: groups[source].id,
        target: groups[target].id,
        slots: range,
        bytes: slots
            .iter()
            .filter(|(slot, _)| range.contains(*slot))
            .map(|(_, bytes)| bytes)
            .sum(),
    };
    let moves = set.ranges().map(planned).collect();
    groups[source]
        .slots
        .retain(|(slot, _)| !set.contains(*slot));
    groups[target].slots.extend(slots);
    groups[target].slots.sort_unstable();
    moves
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Groups that end at the given slots, with the given bytes in every slot.
    fn groups(layout: &[(u16, u64)]) -> Vec<GroupLoad> {
        let mut start = 0;
        let group = |&(end, bytes): &(u16, u64)| {
            let id = std::mem::replace(&mut start, end);
            GroupLoad {
                id,
                slots: (id..end).map(|slot| (slot, bytes)).collect(),
            }
        };
        layout.iter().map(group).collect()
    }

    #[test]
    fn uneven_groups_end_near_the_mean_and_a_second_plan_is_empty() {
        let mut groups = groups(&[(8192, 9000), (12_000, 100), (16_384, 0), (16_384, 0)]);
        let mean = groups.iter().map(GroupLoad::bytes).sum::<u64>() / 4;
        assert_eq!(plan(&mut groups, None).len(), 3);
        assert!(
            groups
                .iter()
                .all(|group| group.bytes().abs_diff(mean) < mean / 100)
        );
        assert_eq!(plan(&mut groups, None), []);
    }

    #[test]
    fn a_slot_that_outweighs_the_rest_stays() {
        let mut groups = groups(&[(8192, 0), (16_384, 0)]);
        groups[0].slots[8191].1 = 1 << 30;
        assert_eq!(plan(&mut groups, None), []);
        groups[0].slots[..8191]
            .iter_mut()
            .for_each(|slot| slot.1 = 1 << 16);
        let moves = plan(&mut groups, None);
        assert_eq!(
            Vec::from_iter(moves.iter().map(|one| one.slots)),
            [SlotRange {
                start: 0,
                end: 8191
            }]
        );
    }

    #[test]
    fn a_drain_spreads_all_slots_even_if_they_are_empty() {
        for bytes in [0, 1000] {
            let mut groups = groups(&[(4096, bytes), (12_288, bytes), (16_384, bytes)]);
            assert_eq!(plan(&mut groups, Some(1)).len(), 2);
            assert_eq!(
                Vec::from_iter(groups.iter().map(|group| group.slots.len())),
                [8192, 0, 8192]
            );
            assert_eq!(plan(&mut groups, Some(1)), []);
        }
    }
}
