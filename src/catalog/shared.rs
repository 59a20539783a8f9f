//! The *shared rows* of the catalog (the replicated state other than keys), which are the same in all Raft groups of a
//! cluster: settings, ACL users, function libraries and scripts added by `SCRIPT LOAD`.
//!
//! Only the first group (group 0) changes these rows, and it increments the row `revision` with each
//! change. Every other group *mirrors* them: its leader sends hashes of its rows to the first group, gets back the rows
//! that differ, and appends those to its own log. Scripts cached by `EVAL` are local to each group, but `SCRIPT FLUSH`
//! removes them in all groups: the row `flushed` holds the revision of the last flush.
//!
//! A forced recovery after quorum loss can roll the first group back. Its revision then jumps above any value that it
//! may have reached before.

use std::collections::BTreeMap;

use xxhash_rust::xxh3::xxh3_64;

use super::owned_slots::{self, REVISION_ROW, SCRIPT_FLUSH_REVISION_ROW};
use super::restored::RESTORING_ROW;
use super::{Catalog, CatalogChange, Row, Script, Table};

/// After a forced recovery, the revision jumps to the next multiple of this.
const RECOVERY_REVISION_INTERVAL: u64 = 1_000_000_000;

fn is_shared(table: Table, name: &[u8], value: Option<&[u8]>) -> bool {
    match table {
        Table::Settings | Table::Users | Table::Libraries => true,
        Table::Scripts => value
            .and_then(Script::decode)
            .is_some_and(|script| script.is_from_script_load),
        Table::Partition => {
            name == SCRIPT_FLUSH_REVISION_ROW
                || name == RESTORING_ROW
                || super::clients::ROWS.contains(&name)
        }
        Table::Cluster
        | Table::Memory
        | Table::Application
        | Table::Moves
        | Table::Locks
        | Table::Decisions
        | Table::Source => false,
    }
}

impl CatalogChange {
    /// Whether the change touches a shared row.
    pub fn is_shared(&self) -> bool {
        let mut rows = self.rows.iter();
        !self.only_if_uninitialized
            && rows.any(|row| is_shared(row.table, &row.name, row.value.as_deref()))
    }

    /// A change that sets the revision to the next multiple of `RECOVERY_REVISION_INTERVAL` above `revision`.
    pub fn jump_revision_past(revision: u64) -> CatalogChange {
        let next = (revision / RECOVERY_REVISION_INTERVAL + 1) * RECOVERY_REVISION_INTERVAL;
        CatalogChange {
            only_if_uninitialized: false,
            rows: vec![owned_slots::number_row(REVISION_ROW, next)],
        }
    }

    /// The revision that this change sets, or 0 if it sets none. Meant for the result of [`Catalog::diff_shared_rows`].
    pub fn revision(&self) -> u64 {
        let row = self
            .partition_row(REVISION_ROW)
            .and_then(|row| row.value.as_deref());
        row.and_then(owned_slots::parse_number).unwrap_or(0)
    }

    pub(super) fn partition_row(&self, name: &[u8]) -> Option<&Row> {
        let mut rows = self.rows.iter();
        rows.find(|row| row.table == Table::Partition && row.name == name)
    }
}

impl Catalog {
    /// The version number of the shared rows. It rises with each change to them once the cluster has several groups.
    pub fn revision(&self) -> u64 {
        self.partition_row_value(REVISION_ROW)
    }

    /// If this is the first group and `change` touches a shared row, makes `change` also increment the revision.
    pub(super) fn bump_revision(&self, change: &mut CatalogChange) {
        if self.is_partitioned()
            && self.group_id() == 0
            && change.is_shared()
            && change.partition_row(REVISION_ROW).is_none()
        {
            change
                .rows
                .push(owned_slots::number_row(REVISION_ROW, self.revision() + 1));
        }
    }

    /// The row that propagates a `SCRIPT FLUSH` to the other groups.
    pub(super) fn script_flush_row(&self) -> Option<Row> {
        self.is_partitioned()
            .then(|| owned_slots::number_row(SCRIPT_FLUSH_REVISION_ROW, self.revision() + 1))
    }

    /// The shared rows, each with a hash in place of its value. O(bytes of the catalog).
    pub fn shared_row_hashes(&self) -> CatalogChange {
        let row = |(table, name, value)| Row::put(table, name, hash_row_value(value));
        CatalogChange {
            only_if_uninitialized: false,
            rows: self.shared_rows().map(row).collect(),
        }
    }

    /// The change that makes another catalog's shared rows equal to this one's. `remote_hashes` holds that catalog's
    /// row hashes.
    pub fn diff_shared_rows(&self, remote_hashes: &CatalogChange) -> CatalogChange {
        let rows = remote_hashes.rows.iter();
        let mut remote_rows: BTreeMap<(Table, &[u8]), Option<&[u8]>> = rows
            .map(|row| ((row.table, &row.name[..]), row.value.as_deref()))
            .collect();
        let mut change = CatalogChange::default();
        for (table, name, value) in self.shared_rows() {
            if remote_rows.remove(&(table, name)).flatten() != Some(&hash_row_value(value)) {
                change.rows.push(Row::put(table, name, value.to_vec()));
            }
        }
        let removed = remote_rows.into_keys();
        change
            .rows
            .extend(removed.map(|(table, name)| Row::remove(table, name)));
        change
            .rows
            .push(owned_slots::number_row(REVISION_ROW, self.revision()));
        change
    }

    /// The change that applies a `difference` computed for revision `base`. `None` if this catalog is no longer at
    /// `base`, or the difference does not lead to a newer revision.
    pub fn change_to_mirror_shared_rows(
        &self,
        base: u64,
        difference: CatalogChange,
    ) -> Option<CatalogChange> {
        if base != self.revision() || difference.revision() <= base {
            return None;
        }
        let mut change = CatalogChange::default();
        if difference
            .partition_row(SCRIPT_FLUSH_REVISION_ROW)
            .is_some()
        {
            let scripts = self.rows_of(Table::Scripts);
            let cached =
                scripts.filter(|(sha, value)| !is_shared(Table::Scripts, sha, Some(value)));
            change
                .rows
                .extend(cached.map(|(sha, _)| Row::remove(Table::Scripts, sha)));
        }
        change.rows.extend(difference.rows);
        Some(change)
    }

    /// All shared rows and the revision, as a change that can be sent to another group.
    pub fn copy_shared_rows(&self) -> CatalogChange {
        self.diff_shared_rows(&CatalogChange::default())
    }

    /// The change that replaces the shared rows with another group's [copy](Catalog::copy_shared_rows). `None` if the
    /// copy is older.
    pub fn change_to_adopt_shared_rows(&self, copy: CatalogChange) -> Option<CatalogChange> {
        let local = self.shared_rows();
        let mut rows: Vec<Row> = local
            .map(|(table, name, _)| Row::remove(table, name))
            .collect();
        (copy.revision() >= self.revision()).then(|| {
            rows.extend(copy.rows);
            CatalogChange {
                only_if_uninitialized: false,
                rows,
            }
        })
    }

    /// A hash of the shared rows, for comparing groups. O(bytes of the catalog).
    pub fn shared_digest(&self) -> u64 {
        xxh3_64(&self.shared_row_hashes().to_bytes())
    }

    fn shared_rows(&self) -> impl Iterator<Item = (Table, &[u8], &[u8])> {
        let rows = self.rows_of_tables(|_| true);
        rows.filter(|(table, name, value)| is_shared(*table, name, Some(value)))
    }
}

fn hash_row_value(value: &[u8]) -> Vec<u8> {
    xxh3_64(value).to_le_bytes().to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn store_script(catalog: &mut Catalog, sha: &str, is_from_script_load: bool) {
        let change =
            catalog.change_to_store_script(sha.as_bytes(), b"return 1", is_from_script_load);
        catalog.apply_change(change.unwrap()).unwrap();
    }

    fn mirror_and_check(first: &Catalog, other: &mut Catalog) {
        let difference = first.diff_shared_rows(&other.shared_row_hashes());
        let change = other.change_to_mirror_shared_rows(other.revision(), difference.clone());
        other.apply_change(change.unwrap()).unwrap();
        assert_eq!(other.shared_row_hashes(), first.shared_row_hashes());
        assert_eq!(other.revision(), first.revision());
        assert!(
            other
                .change_to_mirror_shared_rows(other.revision(), difference)
                .is_none()
        );
    }

    #[test]
    fn mirroring_copies_the_first_groups_shared_rows_and_keeps_local_rows() {
        let mut first = Catalog::default();
        store_script(&mut first, "old", true);
        first
            .apply_change(first.change_to_release_slots(100).unwrap())
            .unwrap();
        let mut other = first.clone();
        other
            .apply_change(other.change_to_acquire_slots(100))
            .unwrap();
        store_script(&mut first, "cached here", false);
        store_script(&mut other, "cached there", false);
        assert_eq!((first.revision(), other.revision()), (0, 0));

        store_script(&mut first, "new", true);
        let setting = [("maxmemory-samples".to_string(), "9".to_string())];
        first
            .apply_change(CatalogChange::from_settings(&setting))
            .unwrap();
        assert_eq!(
            first
                .diff_shared_rows(&other.shared_row_hashes())
                .rows
                .len(),
            3
        );
        mirror_and_check(&first, &mut other);
        assert_eq!((other.script_stats().0, other.eviction().samples), (3, 9));
        assert_eq!(other.group_id(), 100);

        first.apply_change(first.change_to_flush_scripts()).unwrap();
        store_script(&mut first, "newer", true);
        let stale = first.diff_shared_rows(&other.shared_row_hashes());
        assert!(other.change_to_mirror_shared_rows(0, stale).is_none());
        mirror_and_check(&first, &mut other);
        assert_eq!(other.script_stats().0, 1);
    }

    #[test]
    fn a_rolled_back_first_group_converges_by_adopting_newer_rows_or_raising_its_revision() {
        let mut first = Catalog::default();
        first
            .apply_change(first.change_to_release_slots(100).unwrap())
            .unwrap();
        let mut other = first.clone();
        other
            .apply_change(other.change_to_acquire_slots(100))
            .unwrap();
        store_script(&mut first, "flushed", true);
        let mut recovered = first.clone();
        first.apply_change(first.change_to_flush_scripts()).unwrap();
        store_script(&mut first, "kept", true);
        mirror_and_check(&first, &mut other);
        assert!(
            other
                .change_to_adopt_shared_rows(recovered.copy_shared_rows())
                .is_none()
        );

        let mut without_copy = recovered.clone();
        recovered
            .apply_change(
                recovered
                    .change_to_adopt_shared_rows(other.copy_shared_rows())
                    .unwrap(),
            )
            .unwrap();
        assert_eq!(recovered.shared_digest(), other.shared_digest());
        assert_eq!(recovered.revision(), other.revision());
        assert_ne!(without_copy.shared_digest(), other.shared_digest());
        without_copy
            .apply_change(CatalogChange::jump_revision_past(without_copy.revision()))
            .unwrap();
        mirror_and_check(&without_copy, &mut other);
    }
}
