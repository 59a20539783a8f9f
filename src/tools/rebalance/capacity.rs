//! Adapts a plan to targets that lack memory.
//!
//! A group cannot evict the keys of a move until it owns them. So it gets them in small moves, after each of which its
//! policy ranks them together with its other keys.

use std::fmt;

use crate::base::metrics::format_human_bytes;
use crate::base::slot::SlotRange;

use super::plan::{GroupLoad, PlannedMove};

/// A move that evicts takes at most 1/8 of its target's capacity, unless a single slot is larger. Each move scans all
/// keys of its source, so smaller ones would make a drain slow.
const EVICTING_MOVE_DIVISOR: u64 = 8;

/// A group whose free memory is less than what the plan moves to it.
pub struct Shortage {
    pub group: u16,
    pub missing_bytes: u64,
    /// The free and the evictable bytes.
    pub capacity_bytes: u64,
    /// The `maxmemory-policy`, if the group is to evict.
    pub policy: Option<String>,
}

impl fmt::Display for Shortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (group, missing) = (self.group, format_human_bytes(self.missing_bytes));
        match &self.policy {
            Some(policy) => write!(
                f,
                "group {group} will evict about {missing} of keys, by {policy}"
            ),
            None => write!(
                f,
                "group {group} lacks {missing} below its maxmemory, and will refuse a move"
            ),
        }
    }
}

/// Divides the moves to groups that evict. Returns all moves, each with whether it may evict. `groups` is the state
/// before the plan.
pub fn divide(
    moves: Vec<PlannedMove>,
    groups: &[GroupLoad],
    shortages: &[Shortage],
) -> Vec<(PlannedMove, bool)> {
    let mut steps = Vec::new();
    for planned in moves {
        let shortage = shortages
            .iter()
            .find(|one| one.group == planned.target && one.policy.is_some());
        let Some(shortage) = shortage else {
            steps.push((planned, false));
            continue;
        };
        let bytes_max = shortage.capacity_bytes / EVICTING_MOVE_DIVISOR;
        let slots = groups.iter().flat_map(|group| &group.slots);
        let mut step = PlannedMove {
            bytes: 0,
            ..planned
        };
        for &(slot, bytes) in slots.filter(|(slot, _)| planned.slots.contains(*slot)) {
            if step.bytes > 0 && bytes > 0 && step.bytes + bytes > bytes_max {
                let slots = SlotRange {
                    end: slot,
                    ..step.slots
                };
                steps.push((PlannedMove { slots, ..step }, true));
                (step.slots.start, step.bytes) = (slot, 0);
            }
            step.bytes += bytes;
        }
        steps.push((step, true));
    }
    steps
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_moves_that_evict_are_divided_and_a_large_slot_moves_alone() {
        let source = GroupLoad {
            id: 0,
            slots: (0..).zip([40, 40, 40, 0, 500, 0, 10, 900, 900]).collect(),
        };
        let planned = |target, start, end, bytes| PlannedMove {
            source: 0,
            target,
            slots: SlotRange { start, end },
            bytes,
        };
        let shortage = |group, policy: Option<&str>| Shortage {
            group,
            missing_bytes: 1,
            capacity_bytes: 800,
            policy: policy.map(String::from),
        };
        let moves = vec![planned(1, 0, 7, 630), planned(2, 7, 9, 1800)];
        let shortages = [shortage(1, Some("allkeys-lru")), shortage(2, None)];
        assert_eq!(
            divide(moves, &[source], &shortages),
            [
                (planned(1, 0, 2, 80), true),
                (planned(1, 2, 4, 40), true),
                (planned(1, 4, 6, 500), true),
                (planned(1, 6, 7, 10), true),
                (planned(2, 7, 9, 1800), false),
            ]
        );
    }
}
