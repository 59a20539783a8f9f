//! The catalog in a restore. From cluster version 5 on, the table `Partition` has these rows:
//!
//! | row | value (decimal) |
//! |---|---|
//! | `restoring` | When the unfinished restore of a backup began, in Unix ms. All groups share it. |
//! | `restored` | See [`Catalog::restored_ms`]. Each group derives it from `restoring`. |

use crate::base::slot_set::SlotSet;

use super::handover::{GENERATION_ROW, change_from_rows};
use super::owned_slots::{number_row, parse_number};
use super::{Catalog, CatalogChange, Feature, Row, SourcePhase, Table, version};

pub(super) const RESTORING_ROW: &[u8] = b"restoring";
pub(super) const RESTORED_ROW: &[u8] = b"restored";

/// The ACL user as which `quorate restore` loads a backup. Only this user may write before the restore has ended.
pub const RESTORE_USER: &str = "quorate-restore";

/// Why a cluster serves no keys while [`Catalog::is_restoring`].
pub const UNFINISHED_RESTORE: &str = RESTORE_ERROR.split_at("LOADING ".len()).1;

const RESTORE_ERROR: &str = "LOADING a restore is running or was interrupted: wait for it, repeat it, or give it up \
                             with quorate restore --abort";
const FULL_SYNC_ERROR: &str = "LOADING a full sync from the source is in progress";
const TRANSACTION_ERROR: &str = "LOADING a large transaction of the source is being applied";

impl CatalogChange {
    pub fn end_restore() -> CatalogChange {
        change_from_rows([number_row(RESTORING_ROW, 0)])
    }
}

impl Catalog {
    /// Whether the keys are only a part of a backup.
    #[inline]
    pub fn is_restoring(&self) -> bool {
        self.is_restoring
    }

    /// The error for a read while the keys are only a part of the dataset: a restore, a full sync or a
    /// transaction of the source is unfinished.
    #[inline]
    pub fn incomplete_keys_error(&self) -> Option<&'static str> {
        self.incomplete_keys_error
    }

    pub(super) fn find_incomplete_keys_error(&self) -> Option<&'static str> {
        match self.source() {
            Some(source) if source.position.phase == SourcePhase::Loading => Some(FULL_SYNC_ERROR),
            Some(source) if source.position.is_in_transaction => Some(TRANSACTION_ERROR),
            _ => self.is_restoring.then_some(RESTORE_ERROR),
        }
    }

    /// When the last restore began, in Unix ms; 0 without one. It offsets feed positions and key versions. A counter
    /// would not do, because it would repeat if a backup is restored twice.
    #[inline]
    pub fn restored_ms(&self) -> u64 {
        self.restored_ms
    }

    pub fn change_to_begin_restore(&self, now_ms: u64) -> CatalogChange {
        change_from_rows([number_row(RESTORING_ROW, now_ms.max(self.restored_ms + 1))])
    }

    /// Makes a change that begins a restore also set the row `restored`.
    pub(super) fn record_restore_time(&self, change: &mut CatalogChange) {
        let began = change.partition_row(RESTORING_ROW);
        if let Some(began_ms) = began.and_then(|row| parse_number(row.value.as_deref()?))
            && change.partition_row(RESTORED_ROW).is_none()
        {
            let row = number_row(RESTORED_ROW, began_ms.max(self.restored_ms));
            change.rows.push(row);
        }
    }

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

    /// The change that leaves only the users, settings, functions and scripts, in a new `generation`. A restore from
    /// the archive makes one group of all groups with it.
    pub fn change_to_start_restored_cluster(&self, generation: u32, now_ms: u64) -> CatalogChange {
        let dropped = self.rows_of_tables(|table| match table {
            Table::Cluster | Table::Settings | Table::Scripts | Table::Libraries | Table::Users => {
                false
            }
            Table::Memory
            | Table::Application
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
        let restored = self
            .supports(Feature::MarkedRestores)
            .then(|| number_row(RESTORED_ROW, now_ms.max(self.restored_ms + 1)));
        let rows = dropped
            .map(|(table, name, _)| Row::remove(table, name))
            .chain(eventual)
            .chain(restored);
        change_from_rows(rows.chain([number_row(GENERATION_ROW, generation.into())]))
            .with_version(self.version().max(version::THIRD))
    }
}
