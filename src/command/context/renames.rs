//! The command names by which a script's calls are resolved. `rename.rs` builds and reads them.

use crate::catalog::Catalog;

/// The commands that one node has renamed or disabled. Each is its id (2 bytes), the length of its name (4 bytes) and
/// that name in lower case, which is empty if the command is disabled. Numbers are little-endian.
#[derive(Debug, Clone, Copy)]
pub struct Renames<'a>(
    pub(in crate::command) &'a [u8],
    /// If set, only the custom commands that are deployed in it exist.
    pub(in crate::command) Option<&'a Catalog>,
);

impl Renames<'_> {
    pub const NONE: Renames<'static> = Renames(&[], None);
}
