//! The catalog in a restore from the archive, which makes one group of all groups.

use crate::base::slot_set::SlotSet;

use super::handover::{GENERATION_ROW, change_from_rows};
use super::owned_slots::number_row;
use super::{Catalog, CatalogChange, Row, Table, version};

impl Catalog {
    /// The slots that a split or a move has paused. This group has their current keys, unless another serves them.
    pub fn slots_in_handover(&self) -> SlotSet {
        let aborted = self
            .undecided_split()
            .and_then(|attempt| self.change_to_abort_split(attempt));
        let mut settled = self.clone();
        if let Some(change) = aborted.or_else(|| self.change_to_take_ownership(self.group_id())) {
            settled
                .apply_change(change)
                .expect("a change that this build has made");
        }
        settled.owned_slots().difference(self.active_slots())
    }

    /// The change that leaves only the users, settings, functions and scripts, in a new `generation`.
    pub fn change_to_start_restored_cluster(&self, generation: u32) -> CatalogChange {
        let dropped = self.rows_of_tables(|table| match table {
            Table::Cluster | Table::Settings | Table::Scripts | Table::Libraries | Table::Users => {
                false
            }
            Table::Memory
            | Table::Partition
            | Table::Moves
            | Table::Locks
            | Table::Decisions
            | Table::Source => true,
        });
        // A partitioned cluster has ignored this row.
        let eventual = self
            .is_partitioned()
            .then(|| Row::remove(Table::Settings, b"eventual-databases"));
        let rows = dropped
            .map(|(table, name, _)| Row::remove(table, name))
            .chain(eventual);
        change_from_rows(rows.chain([number_row(GENERATION_ROW, generation.into())]))
            .with_version(self.version().max(version::THIRD))
    }
}
