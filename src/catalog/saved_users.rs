//! The file `users` of a data directory: the newest users that the node has applied.
//!
//! | bytes | meaning |
//! |---|---|
//! | 1 | version of this layout, 1 |
//! | 8 | a log index from which on the catalog has these users, or newer ones |
//! | .. | the rows of the users, as a [`Change`] |
//! | 4 | CRC-32 of all preceding bytes |
//!
//! Numbers are little-endian. The log has the same information, so the file may be missing.

use std::fs;
use std::io;
use std::path::Path;

use crate::storage::log::directory;

use super::directory::stored_version;
use super::{Catalog, Change, Row, Table, version};

const FILE: &str = "users";
const LAYOUT: u8 = 1;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SavedUsers {
    pub index: u64,
    image: Vec<u8>,
}

impl SavedUsers {
    /// Extracts the users of `catalog` at log index `index`. O(users).
    pub fn of(catalog: &Catalog, index: u64) -> SavedUsers {
        let row = |(name, value): (&[u8], &[u8])| Row::put(Table::Users, name, value.to_vec());
        let change = Change {
            is_initial: false,
            rows: catalog.rows_of(Table::Users).map(row).collect(),
        };
        let image = change.to_bytes();
        SavedUsers { index, image }
    }

    /// Equal for equal users, and never 0.
    pub fn digest(&self) -> u64 {
        xxhash_rust::xxh3::xxh3_64(&self.image).max(1)
    }

    /// A catalog with these users and nothing else.
    pub fn to_catalog(&self) -> Option<Catalog> {
        Catalog::from_image(&self.image).ok()
    }

    /// The saved users, if they are certain to be the newest. Before cluster version 3 they are not: an older release
    /// may have run in between. Blocks.
    pub fn at_startup(directory: &Path) -> Option<SavedUsers> {
        if stored_version(directory) >= Some(version::THIRD) {
            return SavedUsers::read(directory);
        }
        // Delete the file, or it would be trusted once the version rises. Best effort: it is rewritten after catch-up.
        let _ = fs::remove_file(directory.join(FILE));
        None
    }

    /// `None` if the file is missing or unusable.
    fn read(directory: &Path) -> Option<SavedUsers> {
        let path = directory.join(FILE);
        let read = fs::read(&path).and_then(|bytes| {
            let damaged = || io::Error::other("damaged, or written by a later release");
            SavedUsers::decode(&bytes).ok_or_else(damaged)
        });
        if let Err(error) = &read
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!("ignoring {}: {error}", path.display());
        }
        read.ok()
    }

    /// Replaces the file durably. Blocks.
    ///
    /// # Errors
    /// Any I/O error. The old file is then deleted, which needs no space, because it would revive revoked credentials.
    pub fn write(&self, directory: &Path) -> io::Result<()> {
        directory::replace_file(directory, FILE, &self.encode()).inspect_err(|_| {
            // Best effort: the caller writes again.
            let _ = fs::remove_file(directory.join(FILE)).and_then(|()| directory::sync(directory));
        })
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = [&[LAYOUT][..], &self.index.to_le_bytes(), &self.image].concat();
        bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<SavedUsers> {
        let (bytes, checksum) = bytes.split_last_chunk()?;
        let (index, image) = bytes.strip_prefix(&[LAYOUT])?.split_first_chunk()?;
        (crc32fast::hash(bytes) == u32::from_le_bytes(*checksum)).then(|| SavedUsers {
            index: u64::from_le_bytes(*index),
            image: image.to_vec(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::acl::User;

    fn saved() -> (Catalog, SavedUsers) {
        let (mut catalog, mut change) = (Catalog::default(), Change::default());
        change.put_user(&User::new(b"alice", 3, false));
        catalog.apply_change(change).unwrap();
        let saved = SavedUsers::of(&catalog, 7);
        (catalog, saved)
    }

    #[test]
    fn users_round_trip_and_any_damage_is_detected() {
        let (catalog, saved) = saved();
        let bytes = saved.encode();
        assert_eq!(SavedUsers::decode(&bytes).as_ref(), Some(&saved));
        assert_eq!(saved.to_catalog(), Some(catalog));
        for at in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1;
            assert_eq!(SavedUsers::decode(&flipped), None);
            assert_eq!(SavedUsers::decode(&bytes[..at]), None);
        }
    }

    #[test]
    fn the_file_is_trusted_only_from_cluster_version_3() {
        let (directory, saved) = (tempfile::tempdir().unwrap(), saved().1);
        let directory = directory.path();
        let at_version = |version| {
            crate::catalog::directory::raise(directory, version).unwrap();
            SavedUsers::at_startup(directory)
        };
        saved.write(directory).unwrap();
        assert_eq!(at_version(version::SECOND), None);
        assert_eq!(at_version(version::THIRD), None);
        saved.write(directory).unwrap();
        assert_eq!(at_version(version::THIRD), Some(saved));
    }

    #[test]
    fn a_failed_write_leaves_no_older_users() {
        let (directory, saved) = (tempfile::tempdir().unwrap(), saved().1);
        let directory = directory.path();
        saved.write(directory).unwrap();
        assert_eq!(SavedUsers::read(directory).as_ref(), Some(&saved));
        fs::create_dir(directory.join("users.partial")).unwrap();
        saved.write(directory).unwrap_err();
        assert_eq!(SavedUsers::read(directory), None);
    }
}
