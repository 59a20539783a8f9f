//! The *pop journal*: the ids of this process' pops whose replies have certainly not been sent. After a crash, the next
//! process returns their elements (`command/pops.rs`).
//!
//! The page cache keeps the file when the process dies, so it is never synced. Where that is safe, it is mapped into
//! memory, and an update is a store. Elsewhere, [`PopJournal::flush`] writes the blocks that have changed.
//!
//! | bytes | meaning |
//! |---|---|
//! | 128 | a line of text, padded with zeros: the format version, the kernel's boot id, the file's inode number |
//! | .. | entries of 16 bytes: a pop id u64 (0 = free), then up to four u16, each a slot of the pop's keys plus 1 |
//!
//! Invariants
//! - An id is removed, and the removal flushed, before its reply can leave the process. So a missing id can lose an
//!   element, but no recorded one can deliver it twice.
//! - A file from another boot, or a copy, may have missed removals. It is ignored. A failed write empties the file.
//! - Each core writes only its own *segments* of the file, and appends one when they are full.

use std::cell::RefCell;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use foldhash::HashMap;

use crate::base::disk::SharedMapping;
use crate::base::limits::POP_JOURNAL_SEGMENT_BYTES;
use crate::base::sync::Mutex;

use super::log::kernel_boot_id;

const FILE_NAME: &str = "pops";
const FORMAT_VERSION: u8 = 1;
const HEADER_BYTES: usize = 128;
const SLOTS_PER_ENTRY: usize = 4;
const ENTRY_BYTES: usize = 16;
const ENTRIES_PER_SEGMENT: usize = POP_JOURNAL_SEGMENT_BYTES / ENTRY_BYTES;

/// What one write covers. It lies within a page, so a crash cannot tear it.
const BLOCK_BYTES: usize = 4096;

/// One core's part of the journal. The default records nothing.
#[derive(Clone, Default)]
pub struct PopJournal(Option<Rc<RefCell<Part>>>);

/// A node's journal at startup.
#[derive(Clone, Default)]
pub struct OpenedPopJournal {
    /// By core, until that takes its part.
    parts: Arc<[Mutex<Option<Part>>]>,
    /// The core that returns `unsent`.
    heir: usize,
    /// The previous process' pops, once for each slot of their keys.
    unsent: Arc<[(u64, u16)]>,
}

struct JournalFile {
    file: File,
    path: PathBuf,
    is_mapped: bool,
    /// The offset of the next segment. The header has the first to itself.
    end: Mutex<u64>,
    has_failed: AtomicBool,
}

struct Part {
    file: Arc<JournalFile>,
    segments: Vec<Segment>,
    /// The last entry of each recorded pop.
    entries: HashMap<u64, u32>,
    /// For each entry that was ever used: the one before it of the same pop.
    previous: Vec<Option<u32>>,
    free: Vec<u32>,
    /// The blocks that the file lacks, numbered through all of `segments`. They may repeat.
    changed_blocks: Vec<usize>,
}

enum Segment {
    Mapped(SharedMapping),
    Copied { offset: u64, bytes: Box<[u8]> },
}

impl OpenedPopJournal {
    /// Reads the previous process' journal, and replaces it by one for `cores` cores. The old pops stay recorded in the
    /// part of the core `heir`. If the file cannot be created, the node runs without one.
    pub fn open(directory: &Path, cores: usize, heir: usize) -> OpenedPopJournal {
        Self::open_with(directory, (cores, heir), SharedMapping::is_safe_for)
    }

    fn open_with(
        directory: &Path,
        (cores, heir): (usize, usize),
        may_map: fn(&File) -> bool,
    ) -> OpenedPopJournal {
        let path = directory.join(FILE_NAME);
        let mut opened = OpenedPopJournal {
            parts: Arc::default(),
            heir,
            unsent: read_unsent(&path).unwrap_or_default().into(),
        };
        let temporary = path.with_extension("tmp");
        let file = JournalFile::create(path, &temporary, may_map);
        if let Err(error) = file.and_then(|file| opened.replace(file.into(), &temporary, cores)) {
            tracing::warn!(%error, "no pop journal: popped elements that are unsent at a crash are lost");
            // It may not exist.
            let _ = fs::remove_file(temporary);
        }
        opened
    }

    fn replace(
        &mut self,
        file: Arc<JournalFile>,
        temporary: &Path,
        cores: usize,
    ) -> io::Result<()> {
        let parts = (0..cores).map(|_| Part::new(file.clone()));
        let mut parts = parts.collect::<io::Result<Vec<Part>>>()?;
        for pop in self.unsent.chunk_by(|one, next| one.0 == next.0) {
            let slots = Vec::from_iter(pop.iter().map(|(_, slot)| *slot));
            parts[self.heir].record(pop[0].0, &slots)?;
        }
        parts[self.heir].flush()?;
        fs::rename(temporary, &file.path)?;
        self.parts = parts.into_iter().map(Some).map(Mutex::new).collect();
        Ok(())
    }

    /// Takes the part of `core`. Also returns the ids and slots of the pops that it must return.
    pub fn for_core(&self, core: usize) -> (PopJournal, Vec<(u64, u16)>) {
        let part = self.parts.get(core).and_then(|part| part.lock().take());
        let unsent = self.unsent.iter().filter(|_| core == self.heir).copied();
        let journal = PopJournal(part.map(RefCell::new).map(Rc::new));
        (journal, unsent.collect())
    }
}

impl PopJournal {
    /// Records a pop whose keys are in `slots`, unless the file must grow and the disk is full.
    #[inline]
    pub fn record(&self, id: u64, slots: &[u16]) {
        if let Some(part) = &self.0 {
            // The log reports a full disk.
            let _ = part.borrow_mut().record(id, slots);
        }
    }

    #[inline]
    pub fn remove(&self, id: u64) {
        if let Some(part) = &self.0 {
            part.borrow_mut().remove(id);
        }
    }

    /// Makes the changes so far outlast the process.
    #[inline]
    pub fn flush(&self) {
        if let Some(part) = &self.0
            && let mut part = part.borrow_mut()
            && !part.changed_blocks.is_empty()
            && let Err(error) = part.flush()
        {
            part.file.invalidate(&error);
        }
    }
}

impl JournalFile {
    fn create(path: PathBuf, temporary: &Path, may_map: fn(&File) -> bool) -> io::Result<Self> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(true);
        let mut file = options.mode(0o600).open(temporary)?;
        file.write_all(&header_of(&file)?)?;
        Ok(JournalFile {
            is_mapped: may_map(&file),
            file,
            path,
            end: Mutex::new(POP_JOURNAL_SEGMENT_BYTES as u64),
            has_failed: AtomicBool::new(false),
        })
    }

    #[cold]
    fn append_segment(&self) -> io::Result<Segment> {
        let mut end = self.end.lock();
        let (offset, bytes) = (*end, POP_JOURNAL_SEGMENT_BYTES);
        let segment = if self.is_mapped {
            Segment::Mapped(SharedMapping::allocate(&self.file, offset, bytes)?)
        } else {
            // Where blocks are overwritten in place after all, no later write then needs space.
            let bytes = Box::from(vec![0; bytes]);
            self.write(&bytes, offset)?;
            Segment::Copied { offset, bytes }
        };
        *end += bytes as u64;
        Ok(segment)
    }

    fn write(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        match self.has_failed.load(Ordering::Acquire) {
            true => Ok(()),
            false => self.file.write_all_at(bytes, offset),
        }
    }

    /// Keeps the next process from reading a file that has missed a removal.
    #[cold]
    fn invalidate(&self, error: &io::Error) {
        let cleared = (self.file.set_len(0)).or_else(|_| fs::remove_file(&self.path));
        // If the file is still there, later writes may yet bring it up to date.
        if cleared.is_ok() && !self.has_failed.swap(true, Ordering::AcqRel) {
            tracing::warn!(%error, "no pop journal until the next start: popped elements that are unsent at a crash are lost");
        }
    }
}

impl Part {
    fn new(file: Arc<JournalFile>) -> io::Result<Part> {
        Ok(Part {
            segments: vec![file.append_segment()?],
            file,
            entries: HashMap::default(),
            previous: Vec::new(),
            free: Vec::new(),
            changed_blocks: Vec::new(),
        })
    }

    #[inline]
    fn record(&mut self, id: u64, slots: &[u16]) -> io::Result<()> {
        for slots in slots.chunks(SLOTS_PER_ENTRY) {
            let entry = self.free_entry()?;
            self.previous[entry as usize] = self.entries.insert(id, entry);
            let packed = slots
                .iter()
                .fold(0, |word, slot| word << 16 | u64::from(slot + 1));
            self.set(entry, id, packed);
        }
        Ok(())
    }

    #[inline]
    fn remove(&mut self, id: u64) {
        let mut next = self.entries.remove(&id);
        while let Some(entry) = next {
            self.set(entry, 0, 0);
            self.free.push(entry);
            next = self.previous[entry as usize];
        }
    }

    #[inline]
    fn free_entry(&mut self) -> io::Result<u32> {
        if let Some(entry) = self.free.pop() {
            return Ok(entry);
        }
        let entry = self.previous.len();
        if entry == self.segments.len() * ENTRIES_PER_SEGMENT {
            self.segments.push(self.file.append_segment()?);
        }
        self.previous.push(None);
        Ok(entry as u32)
    }

    #[inline]
    fn set(&mut self, entry: u32, id: u64, slots: u64) {
        let entry = entry as usize;
        let index = entry % ENTRIES_PER_SEGMENT;
        match &mut self.segments[entry / ENTRIES_PER_SEGMENT] {
            Segment::Mapped(mapping) => {
                let [id_word, slots_word] = &mapping.words().as_chunks().0[index];
                slots_word.store(slots, Ordering::Relaxed);
                id_word.store(id, Ordering::Release);
            }
            Segment::Copied { bytes, .. } => {
                let words = [id, slots].map(u64::to_ne_bytes);
                bytes[index * ENTRY_BYTES..][..ENTRY_BYTES].copy_from_slice(words.as_flattened());
                let block = entry * ENTRY_BYTES / BLOCK_BYTES;
                if self.changed_blocks.last() != Some(&block) {
                    self.changed_blocks.push(block);
                }
            }
        }
    }

    /// After an error, the next call tries again.
    fn flush(&mut self) -> io::Result<()> {
        self.changed_blocks.sort_unstable();
        self.changed_blocks.dedup();
        for position in self.changed_blocks.iter().map(|block| block * BLOCK_BYTES) {
            let segment = &self.segments[position / POP_JOURNAL_SEGMENT_BYTES];
            if let Segment::Copied { offset, bytes } = segment {
                let start = position % POP_JOURNAL_SEGMENT_BYTES;
                let block = &bytes[start..][..BLOCK_BYTES];
                self.file.write(block, offset + start as u64)?;
            }
        }
        self.changed_blocks.clear();
        Ok(())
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

    /// With a mapping, and with writes.
    const MODES: [fn(&File) -> bool; 2] = [SharedMapping::is_safe_for, |_| false];

    #[test]
    fn unsent_pops_outlast_restarts_but_not_a_copy() {
        for may_map in MODES {
            let (folder, copy) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
            let open = |cores| OpenedPopJournal::open_with(folder.path(), cores, may_map);
            let (journal, _) = open((3, 1)).for_core(2);
            journal.record(7, &[0, 1, 2, 3, 16383]);
            journal.record(9, &[1, 2, 3, 4, 5, 6]);
            journal.flush();
            journal.remove(9);
            journal.record(8, &[5]);
            journal.flush();
            let expected = [(7, 0), (7, 1), (7, 2), (7, 3), (7, 16383), (8, 5)];
            for _ in 0..2 {
                let opened = open((2, 0));
                assert_eq!(opened.for_core(0).1, expected);
                assert_eq!(opened.for_core(1).1, []);
            }
            fs::copy(folder.path().join(FILE_NAME), copy.path().join(FILE_NAME)).unwrap();
            assert_eq!(OpenedPopJournal::open(copy.path(), 1, 0).for_core(0).1, []);
        }
    }

    #[test]
    fn the_parts_of_all_cores_grow() {
        for may_map in MODES {
            let folder = tempfile::tempdir().unwrap();
            let open = |cores| OpenedPopJournal::open_with(folder.path(), cores, may_map);
            let (opened, ids) = (open((2, 0)), 1..5 * ENTRIES_PER_SEGMENT as u64);
            let journals = [0, 1].map(|core| opened.for_core(core).0);
            let journal_of = |id: u64| &journals[id as usize % 2];
            ids.clone().for_each(|id| journal_of(id).record(id, &[4]));
            let (removed, kept): (Vec<u64>, Vec<u64>) = ids.partition(|id| id % 3 == 0);
            removed.iter().for_each(|id| journal_of(*id).remove(*id));
            journals.iter().for_each(PopJournal::flush);
            for _ in 0..2 {
                let unsent = open((1, 0)).for_core(0).1;
                assert!(unsent.iter().map(|(id, _)| id).eq(&kept));
            }
        }
    }

    #[test]
    fn a_failed_write_empties_the_file_for_good() {
        let folder = tempfile::tempdir().unwrap();
        let open = || OpenedPopJournal::open_with(folder.path(), (1, 0), |_| false).for_core(0);
        let (journal, _) = open();
        journal.record(7, &[0]);
        journal.flush();
        let mut part = journal.0.as_ref().unwrap().borrow_mut();
        if let Segment::Copied { offset, .. } = &mut part.segments[0] {
            // No file is this long.
            *offset = 1 << 63;
        }
        drop(part);
        for id in [8, 9] {
            journal.record(id, &[0]);
            journal.flush();
        }
        assert_eq!(open().1, []);
    }
}
