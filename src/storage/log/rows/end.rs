//! The `end` file of the fjall log backend. It stores how far the log has been committed to fjall (not by Raft), and
//! how far it has been synced, so that recovery can detect lost rows. The parent module documents the format.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

const FILE_NAME: &str = "end";
const FILE_BYTES: usize = 20;

/// The exclusive end indexes of the records committed to fjall, and of those synced to disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct EndIndexes {
    pub(super) committed: u64,
    pub(super) synced: u64,
}

pub(super) struct EndFile {
    file: File,
    end: EndIndexes,
}

impl EndFile {
    /// Opens and reads the file. A new or torn file reads as zeros.
    pub(super) fn open(directory: &Path) -> io::Result<(Self, EndIndexes)> {
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(directory.join(FILE_NAME))?;
        let mut bytes = [0; FILE_BYTES];
        let end = match file.read_exact_at(&mut bytes, 0) {
            Ok(()) => decode(&bytes).unwrap_or_default(),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => EndIndexes::default(),
            Err(error) => return Err(error),
        };
        Ok((EndFile { file, end }, end))
    }

    pub(super) fn write_indexes(&mut self, end: EndIndexes) -> io::Result<()> {
        let mut bytes = [0; FILE_BYTES];
        bytes[..8].copy_from_slice(&end.committed.to_le_bytes());
        bytes[8..16].copy_from_slice(&end.synced.to_le_bytes());
        let checksum = crc32fast::hash(&bytes[..16]);
        bytes[16..].copy_from_slice(&checksum.to_le_bytes());
        self.file.write_all_at(&bytes, 0)?;
        self.end = end;
        Ok(())
    }

    /// Lowers both indexes to at most `end`. Call this before removing the rows from `end` on. The file is synced, so
    /// that a machine crash cannot restore the higher values.
    pub(super) fn lower_indexes(&mut self, end: u64) -> io::Result<()> {
        self.write_indexes(EndIndexes {
            committed: self.end.committed.min(end),
            synced: self.end.synced.min(end),
        })?;
        self.file.sync_data()
    }

    /// One past the last log index committed to fjall. The database must contain the log up to there.
    pub(super) fn committed_end(&self) -> u64 {
        self.end.committed
    }

    /// Stores the end index after a fjall commit. `synced` says whether that commit was synced to disk.
    pub(super) fn update_after_commit(&mut self, committed: u64, synced: bool) -> io::Result<()> {
        let synced = match synced {
            true => committed,
            false => self.end.synced.min(committed),
        };
        self.write_indexes(EndIndexes { committed, synced })
    }
}

fn decode(bytes: &[u8; FILE_BYTES]) -> Option<EndIndexes> {
    let read_u64 = |offset: usize| {
        Some(u64::from_le_bytes(
            bytes[offset..offset + 8].try_into().ok()?,
        ))
    };
    let checksum = u32::from_le_bytes(bytes[16..].try_into().ok()?);
    if crc32fast::hash(&bytes[..16]) != checksum {
        return None;
    }
    Some(EndIndexes {
        committed: read_u64(0)?,
        synced: read_u64(8)?,
    })
}
