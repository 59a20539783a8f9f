//! The *pop journal*: the ids of this process' pops whose replies have certainly not been sent. After a crash, the next
//! process returns their elements (`command/pops.rs`).
//!
//! The file is mapped into memory, so an update is a store, and the page cache keeps it when the process dies. It is
//! never synced.
//!
//! | bytes | meaning |
//! |---|---|
//! | 128 | a line of text, padded with zeros: the format version, the kernel's boot id, the file's inode number |
//! | .. | entries of 16 bytes: a pop id u64 (0 = free), then up to four u16, each a slot of the pop's keys plus 1 |
//!
//! Invariants
//! - An id is removed before its reply can leave the process. So a missing id can lose an element, but no recorded one
//!   can deliver it twice.
//! - A file from another boot, or a copy, may have missed removals. It is ignored.
//! - Each core writes only its own part of the file.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::base::disk::SharedMapping;
use crate::base::limits::POP_JOURNAL_BUCKETS;

use super::log::kernel_boot_id;

const FILE_NAME: &str = "pops";
const FORMAT_VERSION: u8 = 1;
const HEADER_BYTES: usize = 128;
const SLOTS_PER_ENTRY: usize = 4;
const WORDS_PER_BUCKET: usize = 8;

/// One core's part of the journal. The default records nothing.
#[derive(Clone, Default)]
pub struct PopJournal {
    mapping: Option<Arc<SharedMapping>>,
    core: usize,
}

/// A node's journal at startup.
#[derive(Clone, Default)]
pub struct OpenedPopJournal {
    mapping: Option<Arc<SharedMapping>>,
    /// The core that returns `unsent`.
    heir: usize,
    /// The previous process' pops, once for each slot of their keys.
    unsent: Arc<[(u64, u16)]>,
}

impl OpenedPopJournal {
    /// Reads the previous process' journal, and replaces it by one for `cores` cores. The old pops stay recorded in the
    /// part of the core `heir`. If the file cannot be created, the node runs without one.
    pub fn open(directory: &Path, cores: usize, heir: usize) -> OpenedPopJournal {
        let path = directory.join(FILE_NAME);
        let mut opened = OpenedPopJournal {
            mapping: None,
            heir,
            unsent: read_unsent(&path).unwrap_or_default().into(),
        };
        let temporary = path.with_extension("tmp");
        if let Err(error) = opened.replace(&path, &temporary, cores) {
            tracing::info!(%error, "no pop journal: popped elements that are unsent at a crash are lost");
            opened.mapping = None;
            // It may not exist.
            let _ = fs::remove_file(temporary);
        }
        opened
    }

    fn replace(&mut self, path: &Path, temporary: &Path, cores: usize) -> io::Result<()> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(true);
        let mut file = options.mode(0o600).open(temporary)?;
        file.write_all(&header_of(&file)?)?;
        let bytes =
            HEADER_BYTES + cores * POP_JOURNAL_BUCKETS * WORDS_PER_BUCKET * size_of::<u64>();
        self.mapping = Some(SharedMapping::allocate(&file, bytes)?.into());
        let (journal, unsent) = self.for_core(self.heir);
        for pop in unsent.chunk_by(|one, next| one.0 == next.0) {
            journal.record(pop[0].0, &Vec::from_iter(pop.iter().map(|(_, slot)| *slot)));
        }
        fs::rename(temporary, path)
    }

    /// The part of `core`, and the ids and slots of the pops that it must return.
    pub fn for_core(&self, core: usize) -> (PopJournal, Vec<(u64, u16)>) {
        let (mapping, is_heir) = (self.mapping.clone(), core == self.heir);
        let unsent = self.unsent.iter().filter(|_| is_heir).copied();
        (PopJournal { mapping, core }, unsent.collect())
    }
}

impl PopJournal {
    /// Records a pop whose keys are in `slots`, as far as its bucket has room.
    #[inline]
    pub fn record(&self, id: u64, slots: &[u16]) {
        let entries = self.bucket(id).iter();
        let free = entries.filter(|[id, _]| id.load(Ordering::Relaxed) == 0);
        for (slots, [id_word, slots_word]) in slots.chunks(SLOTS_PER_ENTRY).zip(free) {
            let packed = slots
                .iter()
                .fold(0, |word, slot| word << 16 | u64::from(slot + 1));
            slots_word.store(packed, Ordering::Relaxed);
            id_word.store(id, Ordering::Release);
        }
    }

    #[inline]
    pub fn remove(&self, id: u64) {
        for [id_word, _] in self.bucket(id) {
            if id_word.load(Ordering::Relaxed) == id {
                id_word.store(0, Ordering::Release);
            }
        }
    }

    #[inline]
    fn bucket(&self, id: u64) -> &[[AtomicU64; 2]] {
        let Some(mapping) = &self.mapping else {
            return &[];
        };
        let bucket = self.core * POP_JOURNAL_BUCKETS + id as usize % POP_JOURNAL_BUCKETS;
        let start = HEADER_BYTES / size_of::<u64>() + bucket * WORDS_PER_BUCKET;
        mapping.words()[start..][..WORDS_PER_BUCKET].as_chunks().0
    }
}

fn header_of(file: &File) -> io::Result<Vec<u8>> {
    let (boot, inode) = (kernel_boot_id(), file.metadata()?.ino());
    let mut header = format!("{FORMAT_VERSION} {boot} {inode}\n").into_bytes();
    header.resize(HEADER_BYTES, 0);
    Ok(header)
}

/// Sorted by id.
fn read_unsent(path: &Path) -> io::Result<Vec<(u64, u16)>> {
    let (mut file, mut bytes, mut unsent) = (File::open(path)?, Vec::new(), Vec::new());
    file.read_to_end(&mut bytes)?;
    let entries = bytes
        .strip_prefix(&header_of(&file)?[..])
        .unwrap_or_default();
    for entry in entries.as_chunks().0.as_chunks().0 {
        let [id, slots] = entry.map(u64::from_ne_bytes);
        let slots = (0..SLOTS_PER_ENTRY)
            .filter_map(|index| ((slots >> (16 * index)) as u16).checked_sub(1));
        unsent.extend(slots.filter(|_| id != 0).map(|slot| (id, slot)));
    }
    unsent.sort_unstable();
    Ok(unsent)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsent_pops_outlast_restarts_but_not_a_copy() {
        let (folder, copy) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (journal, _) = OpenedPopJournal::open(folder.path(), 3, 1).for_core(2);
        let same_bucket = 7 + POP_JOURNAL_BUCKETS as u64;
        journal.record(7, &[0, 1, 2, 3, 16383]);
        journal.record(same_bucket, &[9]);
        journal.record(8, &[5]);
        journal.remove(same_bucket);
        let expected = [(7, 0), (7, 1), (7, 2), (7, 3), (7, 16383), (8, 5)];
        for _ in 0..2 {
            let opened = OpenedPopJournal::open(folder.path(), 2, 0);
            assert_eq!(opened.for_core(0).1, expected);
            assert_eq!(opened.for_core(1).1, []);
        }
        fs::copy(folder.path().join(FILE_NAME), copy.path().join(FILE_NAME)).unwrap();
        assert_eq!(OpenedPopJournal::open(copy.path(), 1, 0).for_core(0).1, []);
    }
}
