//! Positions in the feed. Log indexes repeat across groups and after a forced recovery, so a position names its history.
//!
//! A position is `group * 10^15 + generation * 2 * 10^12 + log index`: without splits and recoveries it is the log
//! index. A node's group and generation only ever rise, and so do its positions.

/// Above every log index, which has 40 bits. Decimal, so that people can read all parts.
const GENERATION_UNIT: u64 = 2_000_000_000_000;

const GROUP_UNIT: u64 = 1_000_000_000_000_000;

/// Later generations share the positions of this one.
const GENERATION_MAX: u64 = GROUP_UNIT / GENERATION_UNIT - 1;

/// The id of a position's group.
pub fn group_of(position: u64) -> u64 {
    position / GROUP_UNIT
}

pub(super) fn generation_of(position: u64) -> u64 {
    position % GROUP_UNIT / GENERATION_UNIT
}

pub(super) fn index_of(position: u64) -> u64 {
    position % GENERATION_UNIT
}

/// A log in which each index is used once.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct History {
    pub group: u16,
    pub generation: u32,
}

/// The histories that this node has been in since it started, each with its first log index.
#[derive(Default)]
pub(super) struct Lineage(Vec<(u64, History)>);

impl Lineage {
    pub fn enter(&mut self, since: u64, history: History) {
        self.0.push((since, history));
    }

    pub fn position(&self, index: u64) -> u64 {
        let entered = self.0.iter().filter(|(since, _)| *since <= index);
        let history = entered.map(|(_, one)| *one).max().unwrap_or_default();
        let generation = u64::from(history.generation).min(GENERATION_MAX);
        u64::from(history.group) * GROUP_UNIT + generation * GENERATION_UNIT + index
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_rise_with_each_group_and_generation() {
        let mut lineage = Lineage::default();
        for (since, group, generation) in [(10, 8192, 0), (15, 8192, 1), (20, 16383, 2000)] {
            lineage.enter(since, History { group, generation });
        }
        let positions = [9, 10, 15, 20].map(|index| lineage.position(index));
        let expected = [
            9,
            8_192_000_000_000_000_010,
            8_192_002_000_000_000_015,
            16_383_998_000_000_000_020,
        ];
        assert_eq!(positions, expected);
        assert_eq!(positions.map(group_of), [0, 8192, 8192, 16383]);
        assert_eq!(positions.map(generation_of), [0, 0, 1, GENERATION_MAX]);
        assert_eq!(positions.map(index_of), [9, 10, 15, 20]);
    }
}
