//! Positions in the feed. Log indexes repeat across groups after a split, so a position also names its group.
//!
//! A position is `group * 10^15 + log index`: in the first group, or the only one, it is the log index. A node only
//! ever moves to a group with a higher id, so its positions rise.

/// Above every log index, which has 40 bits. Decimal, so that people can read both parts.
const GROUP_UNIT: u64 = 1_000_000_000_000_000;

/// The id of a position's group.
pub fn group_of(position: u64) -> u64 {
    position / GROUP_UNIT
}

pub(super) fn index_of(position: u64) -> u64 {
    position % GROUP_UNIT
}

/// The groups that this node has belonged to since it started, each with the first log index in it.
#[derive(Default)]
pub(super) struct Lineage(Vec<(u64, u16)>);

impl Lineage {
    pub fn enter(&mut self, since: u64, group: u16) {
        self.0.push((since, group));
    }

    pub fn position(&self, index: u64) -> u64 {
        let entered = self.0.iter().filter(|(since, _)| *since <= index);
        let group = entered.map(|(_, group)| *group).max().unwrap_or(0);
        u64::from(group) * GROUP_UNIT + index
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_rise_with_each_group() {
        let mut lineage = Lineage::default();
        lineage.enter(10, 8192);
        lineage.enter(20, 16383);
        let positions = [9, 10, 20].map(|index| lineage.position(index));
        let expected = [9, 8_192_000_000_000_000_010, 16_383_000_000_000_000_020];
        assert_eq!(positions, expected);
        assert_eq!(positions.map(group_of), [0, 8192, 16383]);
        assert_eq!(positions.map(index_of), [9, 10, 20]);
    }
}
