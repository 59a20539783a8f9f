//! A catalog whose version row is below its cluster version. Release `a270b5b` logged version 3 in every forced
//! recovery, which lowered the row but not the version in effect.
//!
//! The row must stay as it is, because the digests of the other members and those in the log cover it. So a checkpoint
//! has the row twice: first with the version in effect, then as it is. Earlier releases keep only the second.

use std::borrow::Cow;

use super::version::{FOURTH, THIRD};
use super::{Catalog, CatalogChange, Table, VERSION_ROW};

impl Catalog {
    /// The encoding stored in checkpoints, which [`Catalog::from_bytes`] reads.
    pub fn to_checkpoint_bytes(&self) -> Cow<'_, [u8]> {
        let row = self.row(Table::Cluster, VERSION_ROW);
        if row.is_none_or(|row| row == self.version.to_string().as_bytes()) {
            return self.as_bytes().into();
        }
        let change = CatalogChange::default().with_version(self.version);
        self.encode_rows_after(change).into()
    }

    /// Whether a checkpoint with this catalog may have been written at version 4.
    fn may_have_lowered_version(&self) -> bool {
        self.version == THIRD && self.generation > 0
    }

    /// This catalog at version 4, with the same rows and digest, if a checkpoint may have lowered its version and the
    /// node has `reached` version 4.
    pub fn with_restored_version(mut self, reached: u16) -> Option<Catalog> {
        let is_lowered = self.may_have_lowered_version() && reached >= FOURTH;
        self.version = FOURTH;
        is_lowered.then_some(self)
    }

    /// The version to log next, if all members support `supported`. A recovered group does not skip version 4: that
    /// entry is how a starting node knows that the checkpoints before it are really from version 3.
    pub fn next_version(&self, supported: u16) -> u16 {
        match self.may_have_lowered_version() {
            true => supported.min(FOURTH),
            false => supported,
        }
    }
}
