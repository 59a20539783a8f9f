//! The `users` file in a data directory: a copy of the newest ACL users that the node has applied.
//!
//! | bytes | meaning |
//! |---|---|
//! | 1 | format version, currently 1 |
//! | 8 | a log index; at that index and later, the replicated ACL users are these users or newer ones |
//! | varies | one row per user, encoded as a catalog [`CatalogChange`] |
//! | 4 | CRC-32 of all preceding bytes |
//!
//! Numbers are little-endian. The Raft log and checkpoints hold the same information, so a node can start without the
//! file.

use std::path::Path;
use std::{fs, io};

use crate::catalog::Feature;
use crate::storage::log::directory;

use super::directory::stored_version;
use super::{Catalog, CatalogChange, Row, Table};

const FILE_NAME: &str = "users";
const FORMAT_VERSION: u8 = 1;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SavedUsers {
    pub log_index: u64,
    pub encoded_rows: Vec<u8>,
}

impl SavedUsers {
    /// Extracts the users of `catalog` at log index `log_index`. O(users).
    pub fn from_catalog(catalog: &Catalog, log_index: u64) -> SavedUsers {
        let row = |(name, value): (&[u8], &[u8])| Row::put(Table::Users, name, value.to_vec());
        let change = CatalogChange {
            only_if_uninitialized: false,
            rows: catalog.rows_of(Table::Users).map(row).collect(),
        };
        let encoded_rows = change.to_bytes();
        SavedUsers {
            log_index,
            encoded_rows,
        }
    }

    /// A hash of the users, which is never 0.
    pub fn digest(&self) -> u64 {
        xxhash_rust::xxh3::xxh3_64(&self.encoded_rows).max(1)
    }

    /// A catalog with these users and nothing else.
    pub fn to_catalog(&self) -> Option<Catalog> {
        Catalog::from_bytes(&self.encoded_rows).ok()
    }

    /// Loads the saved users if they are certain to be current. Before cluster version 3 they may be stale, because an
    /// older release may have run since they were saved. Does blocking I/O.
    pub fn load_at_startup(directory: &Path) -> Option<SavedUsers> {
        if stored_version(directory).is_some_and(|version| Feature::SavedUsers.is_in(version)) {
            return SavedUsers::read(directory);
        }
        // Delete the file, or it would be trusted once the cluster version rises. Errors are ignored, because the node
        // rewrites the file once it has caught up with the log.
        let _ = fs::remove_file(directory.join(FILE_NAME));
        None
    }

    /// `None` if the file is missing or unusable.
    fn read(directory: &Path) -> Option<SavedUsers> {
        let path = directory.join(FILE_NAME);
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

    /// Replaces the file durably. Does blocking I/O.
    ///
    /// # Errors
    /// Any I/O error. The old file is then deleted, because it could restore revoked credentials. Deleting works even
    /// on a full disk.
    pub fn write(&self, directory: &Path) -> io::Result<()> {
        directory::replace_file(directory, FILE_NAME, &self.encode()).inspect_err(|_| {
            // Errors are ignored, because the caller retries the write.
            let _ = fs::remove_file(directory.join(FILE_NAME))
                .and_then(|()| directory::sync(directory));
        })
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = [
            &[FORMAT_VERSION][..],
            &self.log_index.to_le_bytes(),
            &self.encoded_rows,
        ]
        .concat();
        bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<SavedUsers> {
        let (bytes, checksum) = bytes.split_last_chunk()?;
        let (index, encoded_rows) = bytes.strip_prefix(&[FORMAT_VERSION])?.split_first_chunk()?;
        (crc32fast::hash(bytes) == u32::from_le_bytes(*checksum)).then(|| SavedUsers {
            log_index: u64::from_le_bytes(*index),
            encoded_rows: encoded_rows.to_vec(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::version;
    use crate::data::acl::User;

    fn sample_catalog_and_users() -> (Catalog, SavedUsers) {
        let (mut catalog, mut change) = (Catalog::default(), CatalogChange::default());
        change.put_user(&User::new(b"alice", 3, false));
        catalog.apply_change(change).unwrap();
        let saved = SavedUsers::from_catalog(&catalog, 7);
        (catalog, saved)
    }

    #[test]
    fn users_round_trip_and_any_damage_is_detected() {
        let (catalog, saved) = sample_catalog_and_users();
        let bytes = saved.encode();
        assert_eq!(SavedUsers::decode(&bytes).as_ref(), Some(&saved));
        assert_eq!(saved.to_catalog(), Some(catalog));
        for offset in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[offset] ^= 1;
            assert_eq!(SavedUsers::decode(&flipped), None);
            assert_eq!(SavedUsers::decode(&bytes[..offset]), None);
        }
    }

    #[test]
    fn the_users_file_is_trusted_only_from_cluster_version_3() {
        let (directory, saved) = (tempfile::tempdir().unwrap(), sample_catalog_and_users().1);
        let directory = directory.path();
        let at_version = |version| {
            crate::catalog::directory::raise_version(directory, version).unwrap();
            SavedUsers::load_at_startup(directory)
        };
        saved.write(directory).unwrap();
        assert_eq!(at_version(version::SECOND), None);
        assert_eq!(at_version(version::THIRD), None);
        saved.write(directory).unwrap();
        assert_eq!(at_version(version::THIRD), Some(saved));
    }

    #[test]
    fn a_failed_write_deletes_the_previous_users_file() {
        let (directory, saved) = (tempfile::tempdir().unwrap(), sample_catalog_and_users().1);
        let directory = directory.path();
        saved.write(directory).unwrap();
        assert_eq!(SavedUsers::read(directory).as_ref(), Some(&saved));
        fs::create_dir(directory.join("users.partial")).unwrap();
        saved.write(directory).unwrap_err();
        assert_eq!(SavedUsers::read(directory), None);
    }
}
