//! The positions in other groups' logs on which this group's state depends, from cluster version 4 on. A step of a
//! transaction or a move names its *causes*: the entries that had to commit before it. States of several groups are
//! consistent if each includes the causes of all others.
//!
//! [`Table::Decisions`] has a row for each such group, with its latest cause. The name is `after` and the group's id.

use bytes::{Buf, BufMut};

use super::handover::change_from_rows;
use super::{Catalog, CatalogChange, Feature, Row, Table};

const ROW_PREFIX: &[u8] = b"after";

/// An entry in a group's log. Positions of one group sort in log order, also across forced recoveries.
///
/// The encoding is the fields in order, little-endian. A list has no count.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct GroupPosition {
    pub group: u16,
    /// See [`Catalog::generation`].
    pub generation: u32,
    pub index: u64,
}

impl GroupPosition {
    pub fn encode_list<'p>(positions: impl IntoIterator<Item = &'p GroupPosition>) -> Vec<u8> {
        let mut out = Vec::new();
        for position in positions {
            out.put_u16_le(position.group);
            out.put_u32_le(position.generation);
            out.put_u64_le(position.index);
        }
        out
    }

    pub fn decode_list(mut bytes: &[u8]) -> impl Iterator<Item = GroupPosition> {
        std::iter::from_fn(move || {
            Some(GroupPosition {
                group: bytes.try_get_u16_le().ok()?,
                generation: bytes.try_get_u32_le().ok()?,
                index: bytes.try_get_u64_le().ok()?,
            })
        })
    }

    fn row_name(self) -> Vec<u8> {
        [ROW_PREFIX, &self.group.to_le_bytes()].concat()
    }
}

impl Catalog {
    /// The latest cause in each other group.
    pub fn causes(&self) -> impl Iterator<Item = GroupPosition> {
        self.rows_of(Table::Decisions)
            .filter(|(name, _)| name.len() == ROW_PREFIX.len() + 2 && name.starts_with(ROW_PREFIX))
            .flat_map(|(_, value)| GroupPosition::decode_list(value))
    }

    /// Adds to `change` the rows that record a step's encoded `causes`, of which no two are in one group.
    pub fn with_causes(&self, change: CatalogChange, causes: &[u8]) -> CatalogChange {
        let is_new = |cause: &GroupPosition| {
            let row = self.row(Table::Decisions, &cause.row_name());
            let known = GroupPosition::decode_list(row.unwrap_or_default()).next();
            self.supports(Feature::LoggedCauses) && known < Some(*cause)
        };
        let put = |cause: GroupPosition| {
            let value = GroupPosition::encode_list([&cause]);
            Row::put(Table::Decisions, &cause.row_name(), value)
        };
        let rows = GroupPosition::decode_list(causes).filter(is_new).map(put);
        change_from_rows(change.rows.into_iter().chain(rows))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::version;

    fn causes_after(cluster_version: u16, steps: &[(u16, u32, u64)]) -> Vec<(u16, u32, u64)> {
        let mut catalog = Catalog::at_version(cluster_version);
        for &(group, generation, index) in steps {
            let cause = GroupPosition {
                group,
                generation,
                index,
            };
            let causes = GroupPosition::encode_list([&cause]);
            let change = catalog.with_causes(CatalogChange::default(), &causes);
            catalog.apply_change(change).unwrap();
        }
        assert_eq!(catalog.decisions().count(), 0);
        Vec::from_iter(
            catalog
                .causes()
                .map(|one| (one.group, one.generation, one.index)),
        )
    }

    #[test]
    fn the_latest_cause_in_each_group_is_kept_from_version_4_on() {
        let steps = [(1, 0, 9), (1, 0, 7), (2, 0, 900), (2, 1, 5), (2, 0, 901)];
        assert_eq!(
            causes_after(version::FOURTH, &steps),
            [(1, 0, 9), (2, 1, 5)]
        );
        assert_eq!(causes_after(version::THIRD, &steps), []);
    }
}
