//! Positions in the change feed. Log indexes repeat across Raft groups, and after a forced recovery from quorum loss.
//! So a position also encodes the group id and the recovery *generation*, which each forced recovery increases.
//!
//! A position is `group * 10^15 + generation * 2 * 10^12 + log index`: without splits and recoveries it is the log
//! index. A node's group id and generation never decrease, so neither do its positions.

/// The multiplier of the generation in a position. It is greater than any log index, which has 40 bits, and is a round
/// decimal number, so that a position's components are human-readable.
const GENERATION_MULTIPLIER: u64 = 2_000_000_000_000;

const GROUP_MULTIPLIER: u64 = 1_000_000_000_000_000;

/// Higher generations are clamped to this one.
const GENERATION_MAX: u64 = GROUP_MULTIPLIER / GENERATION_MULTIPLIER - 1;

/// The id of a position's group.
pub fn group_of_position(position: u64) -> u64 {
    position / GROUP_MULTIPLIER
}

pub(super) fn generation_of_position(position: u64) -> u64 {
    position % GROUP_MULTIPLIER / GENERATION_MULTIPLIER
}

pub(super) fn log_index_of_position(position: u64) -> u64 {
    position % GENERATION_MULTIPLIER
}

/// Identifies one branch of the Raft log's history by its group and recovery generation. Within a branch, log indexes
/// are unique.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LogHistory {
    pub group: u16,
    pub generation: u32,
}

/// Each [`LogHistory`] that this node's log has belonged to since startup, with the log index at which it began.
#[derive(Default)]
pub(super) struct HistoryTimeline(Vec<(u64, LogHistory)>);

impl HistoryTimeline {
    pub fn push(&mut self, start_index: u64, history: LogHistory) {
        self.0.push((start_index, history));
    }

    pub fn position(&self, index: u64) -> u64 {
        let entered = self
            .0
            .iter()
            .filter(|(start_index, _)| *start_index <= index);
        let history = entered.map(|(_, entry)| *entry).max().unwrap_or_default();
        let generation = u64::from(history.generation).min(GENERATION_MAX);
        u64::from(history.group) * GROUP_MULTIPLIER + generation * GENERATION_MULTIPLIER + index
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_rise_with_each_group_and_generation() {
        let mut lineage = HistoryTimeline::default();
        for (start_index, group, generation) in [(10, 8192, 0), (15, 8192, 1), (20, 16383, 2000)] {
            lineage.push(start_index, LogHistory { group, generation });
        }
        let positions = [9, 10, 15, 20].map(|index| lineage.position(index));
        let expected = [
            9,
            8_192_000_000_000_000_010,
            8_192_002_000_000_000_015,
            16_383_998_000_000_000_020,
        ];
        assert_eq!(positions, expected);
        assert_eq!(positions.map(group_of_position), [0, 8192, 8192, 16383]);
        assert_eq!(
            positions.map(generation_of_position),
            [0, 0, 1, GENERATION_MAX]
        );
        assert_eq!(positions.map(log_index_of_position), [9, 10, 15, 20]);
    }
}
