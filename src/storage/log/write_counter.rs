//! A count of the meta store's writes, kept in a separate file to detect that the store has lost its latest writes. The
//! meta store is the fjall database that holds the Raft vote and other node metadata.
//!
//! fjall treats a corrupt journal row as a torn tail and drops everything from there on, even rows synced long ago,
//! which could silently restore an older Raft vote. The counter is overwritten in place after each write to the store,
//! without fsync: after a crash it may lag the store, but is never ahead. A corrupt or missing counter is ignored.
//!
//! File format: the count (8 bytes, little-endian), then its CRC-32 (4 bytes).

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

const FILE_BYTES: usize = 12;

pub(super) struct WriteCounter(File);

impl WriteCounter {
    /// Opens or creates the counter at `path` and returns its last value, or 0 if it is missing or corrupt.
    pub(super) fn open(path: &Path) -> io::Result<(Self, u64)> {
        let mut options = OpenOptions::new();
        let options = options.read(true).write(true).create(true).truncate(false);
        let file = options.open(path)?;
        let mut bytes = [0; FILE_BYTES];
        let count = match file.read_exact_at(&mut bytes, 0) {
            Ok(()) => decode(bytes).unwrap_or(0),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => 0,
            Err(error) => return Err(error),
        };
        Ok((WriteCounter(file), count))
    }

    /// Records that the store has made `count` writes durable.
    pub(super) fn store(&self, count: u64) -> io::Result<()> {
        self.0.write_all_at(&encode(count), 0)
    }
}

fn encode(count: u64) -> [u8; FILE_BYTES] {
    let mut bytes = [0; FILE_BYTES];
    bytes[..8].copy_from_slice(&count.to_le_bytes());
    let checksum = crc32fast::hash(&bytes[..8]);
    bytes[8..].copy_from_slice(&checksum.to_le_bytes());
    bytes
}

fn decode(bytes: [u8; FILE_BYTES]) -> Option<u64> {
    let mut count = [0; 8];
    count.copy_from_slice(&bytes[..8]);
    let count = u64::from_le_bytes(count);
    (encode(count) == bytes).then_some(count)
}
