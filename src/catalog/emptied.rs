//! When each database last stopped being eventual: the row `emptied-N` of [`Table::Partition`](super::Table), in Unix ms.
//!
//! It was empty then, and the nodes forget its deletes. If it becomes eventual again, that time keeps a member that has
//! missed both changes from bringing the old keys back.

use super::owned_slots::number_row;
use super::{Catalog, CatalogChange, Feature};

const ROW_PREFIX: &str = "emptied-";

pub(super) fn is_known_row(name: &[u8]) -> bool {
    name.starts_with(ROW_PREFIX.as_bytes())
}

impl Catalog {
    /// Zero if the database has never stopped being eventual.
    pub fn emptied_ms(&self, db: u8) -> u64 {
        self.partition_row_value(format!("{ROW_PREFIX}{db}").as_bytes())
    }

    /// Adds the rows to `change`, which leads to `next`.
    pub fn record_emptied(
        &self,
        mut change: CatalogChange,
        next: &Catalog,
        now_ms: u64,
    ) -> CatalogChange {
        let removed = self.eventually_consistent_db_mask() & !next.eventually_consistent_db_mask();
        if self.supports(Feature::EventualHistory) {
            let removed = (0..u16::BITS).filter(|db| removed >> db & 1 != 0);
            let row = |db: u32| number_row(format!("{ROW_PREFIX}{db}").as_bytes(), now_ms);
            change.rows.extend(removed.map(row));
        }
        change
    }
}
