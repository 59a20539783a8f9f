//! The files that hold the changes; `mod.rs` says what is in them.

use std::collections::VecDeque;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use crate::disk;
use crate::limits::{CHANGES_FILE_BYTES_MAX, CHANGES_FILE_BYTES_MIN, CHANGES_READ_BYTES};

use super::buffer::WHOLE;
use super::consumer::Cursor;
use super::merge::Joined;
use super::position::{generation_of, group_of, index_of};
use super::{Change, ChangeSet, Gone};

/// What each file begins with.
pub const HEAD: [u8; 8] = *b"changes1";

/// Bytes before what a record says: how many there are, and their checksum.
const FRAME_BYTES: usize = 8;

/// Files into which what is kept is divided: so much of it goes at a time.
const PARTS: u64 = 8;

/// The feed's files. Each operation leaves them such that the next one may be tried, or
/// [`begin_anew`](Files::begin_anew).
pub(super) struct Files {
    folder: PathBuf,
    bytes_max: u64,
    /// The oldest first.
    parts: VecDeque<Part>,
    /// The newest.
    open: Option<File>,
    /// Where the newest one's last record stands, if that holds no change: the next takes its place.
    mark_at: Option<u64>,
    /// Everything up to this log index is there.
    complete: u64,
    is_synced: bool,
    /// The newest one cannot be read: what comes goes into another.
    is_spoilt: bool,
}

/// One file.
#[derive(Debug, Clone, Copy)]
struct Part {
    /// It holds what changed behind this index.
    behind: u64,
    bytes: u64,
}

/// A record, and what comes behind it.
struct Record<'f> {
    index: u64,
    changes: &'f [u8],
    length: usize,
}

impl Record<'_> {
    /// The record that the bytes begin with. `None`: they begin with none, or not with all of one.
    fn read(bytes: &[u8]) -> Option<Record<'_>> {
        let length = FRAME_BYTES + length_of(bytes)?;
        let (sum, rest) = bytes.get(4..length)?.split_first_chunk()?;
        let (index, changes) = rest.split_first_chunk()?;
        let is_whole = crc32fast::hash(rest) == u32::from_le_bytes(*sum);
        is_whole.then_some(Record {
            index: u64::from_le_bytes(*index),
            changes,
            length,
        })
    }

    fn put(index: u64, changes: &[u8], out: &mut Vec<u8>) {
        let at = out.len();
        out.extend_from_slice(&(changes.len() as u32 + 8).to_le_bytes());
        out.extend_from_slice(&[0; 4]);
        out.extend_from_slice(&index.to_le_bytes());
        out.extend_from_slice(changes);
        let sum = crc32fast::hash(&out[at + FRAME_BYTES..]);
        out[at + 4..at + FRAME_BYTES].copy_from_slice(&sum.to_le_bytes());
    }
}

/// Bytes behind a record's checksum.
fn length_of(bytes: &[u8]) -> Option<usize> {
    bytes
        .first_chunk()
        .map(|length| u32::from_le_bytes(*length) as usize)
}

/// What a record's bytes say. `None`: they make no sense.
pub(super) fn changes_of(mut bytes: &[u8]) -> Option<Vec<Change>> {
    let mut changes = Vec::new();
    while let Some(([database, name_bytes], rest)) = bytes.split_first_chunk() {
        let (key_bytes, rest) = rest.split_first_chunk()?;
        let (name, rest) = rest.split_at_checked(usize::from(*name_bytes))?;
        let (key, rest) = rest.split_at_checked(u32::from_le_bytes(*key_bytes) as usize)?;
        bytes = rest;
        changes.push(Change {
            database: database & !WHOLE,
            key: (database & WHOLE == 0).then(|| key.to_vec()),
            event: String::from_utf8_lossy(name).into_owned(),
        });
    }
    Some(changes)
}

impl Files {
    /// Finds the files that are there.
    ///
    /// # Errors
    /// The folder cannot be made or read.
    pub fn open(folder: &Path, bytes_max: u64) -> io::Result<Files> {
        fs::create_dir_all(folder)?;
        // A lost write shows as a damaged record.
        disk::drop_cache(folder, &mut || Ok(()))?;
        let mut parts = Vec::new();
        for entry in fs::read_dir(folder)? {
            let entry = entry?;
            let name = entry.file_name();
            let digits = name.to_str().filter(|name| name.len() == 20);
            if let Some(behind) = digits.and_then(|digits| digits.parse().ok()) {
                let bytes = entry.metadata()?.len();
                // There was no room for more.
                if bytes < HEAD.len() as u64 {
                    fs::remove_file(entry.path())?;
                    continue;
                }
                parts.push(Part { behind, bytes });
            }
        }
        parts.sort_by_key(|part| part.behind);
        Ok(Files {
            folder: folder.into(),
            bytes_max,
            parts: parts.into(),
            open: None,
            mark_at: None,
            complete: 0,
            is_synced: true,
            is_spoilt: false,
        })
    }

    /// Everything up to this log index is there, from the first one on.
    pub fn complete(&self) -> u64 {
        self.complete
    }

    fn path(&self, part: Part) -> PathBuf {
        self.folder.join(format!("{:020}", part.behind))
    }

    /// The node has the state at this log index, and comes by everything behind it again. What is here of that
    /// goes; where something before it is missing, everything does.
    pub fn begin(&mut self, index: u64) -> io::Result<()> {
        while let Some(last) = self.parts.back().copied()
            && last.behind > index
        {
            fs::remove_file(self.path(last))?;
            self.parts.pop_back();
        }
        let Some(last) = self.parts.back().copied() else {
            return self.begin_anew(index);
        };
        let path = self.path(last);
        let bytes = disk::retry_open(&path, || fs::read(&path))?;
        let (mut at, mut is_there) = (HEAD.len(), last.behind == index);
        while let Some(record) = bytes.get(at..).and_then(Record::read) {
            // Between two records nothing has changed.
            is_there |= record.index >= index;
            if record.index > index {
                break;
            }
            at += record.length;
        }
        if !is_there || !bytes.starts_with(&HEAD) {
            if index > 0 {
                tracing::warn!(
                    "change feed file missing: changes up to index {index} are lost; consumers must resync"
                );
            }
            return self.begin_anew(index);
        }
        let open = || OpenOptions::new().read(true).write(true).open(&path);
        let file = disk::retry_open(&path, open)?;
        file.set_len(at as u64)?;
        self.open = Some(file);
        self.set_newest_bytes(at as u64);
        (self.complete, self.mark_at) = (index, None);
        // So that it says how far it goes.
        self.put(&[], index)
    }

    /// Forgets everything, and goes on behind this log index.
    pub fn begin_anew(&mut self, index: u64) -> io::Result<()> {
        while let Some(part) = self.parts.front().copied() {
            match fs::remove_file(self.path(part)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => drop(self.parts.pop_front()),
            }
        }
        self.complete = index;
        self.require_file()
    }

    /// As [`add_file`](Files::add_file), and waits for a descriptor.
    fn require_file(&mut self) -> io::Result<()> {
        disk::retry_open(&self.folder.clone(), || self.add_file())
    }

    /// Goes on in a new file.
    fn add_file(&mut self) -> io::Result<()> {
        let part = Part {
            behind: self.complete,
            bytes: HEAD.len() as u64,
        };
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(true);
        let file = options.open(self.path(part))?;
        file.write_all_at(&HEAD, 0)?;
        (self.open, self.mark_at, self.is_spoilt) = (Some(file), None, false);
        self.parts.push_back(part);
        Ok(())
    }

    fn set_newest_bytes(&mut self, bytes: u64) {
        if let Some(newest) = self.parts.back_mut() {
            newest.bytes = bytes;
        }
    }

    /// Adds what changed, up to a log index at which everything is known.
    pub fn write(&mut self, joined: &[Joined], complete: u64) -> io::Result<()> {
        if complete <= self.complete {
            return Ok(());
        }
        if self.is_spoilt {
            self.require_file()?;
        }
        self.put(joined, complete)?;
        let file_bytes = self.bytes_max / PARTS;
        let file_bytes = file_bytes.clamp(CHANGES_FILE_BYTES_MIN, CHANGES_FILE_BYTES_MAX);
        if self
            .parts
            .back()
            .is_some_and(|part| part.bytes > file_bytes)
        {
            self.sync()?;
            match self.add_file() {
                // The current file grows until the next attempt.
                Err(error) if disk::lacks_descriptors(&error) => {}
                result => result?,
            }
        }
        while self.parts.len() > 1
            && self.parts.iter().map(|part| part.bytes).sum::<u64>() > self.bytes_max
            && let Some(oldest) = self.parts.front().copied()
        {
            fs::remove_file(self.path(oldest))?;
            self.parts.pop_front();
        }
        Ok(())
    }

    fn put(&mut self, joined: &[Joined], complete: u64) -> io::Result<()> {
        let (Some(file), Some(newest)) = (&self.open, self.parts.back()) else {
            return Err(io::Error::other("no file of the change feed is open"));
        };
        let at = self.mark_at.unwrap_or(newest.bytes);
        let (mut bytes, mut last) = (Vec::new(), None);
        for one in joined.iter().filter(|one| one.index > self.complete) {
            Record::put(one.index, &one.changes, &mut bytes);
            last = Some(one.index);
        }
        let mark_at = (last != Some(complete)).then_some(at + bytes.len() as u64);
        if mark_at.is_some() {
            Record::put(complete, &[], &mut bytes);
        }
        file.write_all_at(&bytes, at)?;
        (self.complete, self.mark_at, self.is_synced) = (complete, mark_at, false);
        self.set_newest_bytes(at + bytes.len() as u64);
        Ok(())
    }

    /// Brings what was written to the disk.
    pub fn sync(&mut self) -> io::Result<()> {
        if let Some(file) = self.open.as_ref().filter(|_| !self.is_synced) {
            file.sync_data()?;
            self.is_synced = true;
        }
        Ok(())
    }

    /// What comes behind a place, some at a time, and moves the place there. Nothing: there is no more.
    ///
    /// # Errors
    /// Something is missing, or its file cannot be read. Then the place is behind that.
    pub fn read(&mut self, cursor: &mut Cursor) -> Result<Vec<ChangeSet>, Gone> {
        let behind = *cursor.behind.get_or_insert(self.complete);
        let first = self.parts.front().map_or(0, |part| part.behind);
        let go_on = |cursor: &mut Cursor, behind| {
            (cursor.behind, cursor.place) = (Some(behind), None);
            Err(Gone { first: behind + 1 })
        };
        if behind < first {
            return go_on(cursor, first);
        }
        // A group that has split off without this node.
        if group_of(behind) > group_of(self.complete) && index_of(behind) < index_of(self.complete)
        {
            return go_on(cursor, self.complete);
        }
        let mut sets = Vec::new();
        while sets.is_empty() && cursor.behind < Some(self.complete) {
            if let Err(error) = self.read_on(cursor, &mut sets) {
                tracing::warn!("cannot read a change feed file: {error}");
                let mut next = self.parts.iter().map(|part| Some(part.behind));
                let next = next.find(|next| *next > cursor.behind).flatten();
                self.is_spoilt |= next.is_none();
                return go_on(cursor, next.unwrap_or(self.complete));
            }
        }
        // The group that this node has left, at a later time or after a forced recovery.
        let is_foreign = |next: u64| {
            index_of(next) <= index_of(behind) || generation_of(next) != generation_of(behind)
        };
        match sets.first().map(|set| set.index) {
            Some(next) if is_foreign(next) => go_on(cursor, next - 1),
            _ => Ok(sets),
        }
    }

    /// Reads a piece of the file in which the place is.
    fn read_on(&self, cursor: &mut Cursor, sets: &mut Vec<ChangeSet>) -> io::Result<()> {
        let mut behind = cursor.behind.unwrap_or(self.complete);
        let found = self.parts.iter().rposition(|part| part.behind <= behind);
        let found = found.unwrap_or(0);
        let Some(part) = self.parts.get(found).copied() else {
            return Err(io::Error::other("the change feed has no file"));
        };
        let next = self.parts.get(found + 1);
        let end = match next {
            Some(_) => part.bytes,
            None => self.mark_at.unwrap_or(part.bytes),
        };
        let at = match cursor.place {
            Some((file, at)) if file == part.behind => at,
            _ => HEAD.len() as u64,
        };
        if at >= end {
            let upto = next.map_or(self.complete, |next| next.behind);
            (cursor.behind, cursor.place) =
                (Some(upto), next.is_none().then_some((part.behind, at)));
            return Ok(());
        }
        let bytes = self.piece(part, at, end)?;
        let damaged = || io::Error::new(io::ErrorKind::InvalidData, "corrupt change feed");
        let mut read = 0;
        while let Some(record) = Record::read(&bytes[read..]) {
            read += record.length;
            if record.index > behind {
                behind = record.index;
                let changes = changes_of(record.changes).ok_or_else(damaged)?;
                if !changes.is_empty() {
                    let index = record.index;
                    sets.push(ChangeSet { index, changes });
                }
            }
        }
        if read == 0 {
            return Err(damaged());
        }
        cursor.behind = Some(behind);
        cursor.place = Some((part.behind, at + read as u64));
        Ok(())
    }

    /// Bytes of a file from a place on, with one whole record at least.
    fn piece(&self, part: Part, at: u64, end: u64) -> io::Result<Vec<u8>> {
        let other;
        let file = match (&self.open, self.parts.back()) {
            (Some(open), Some(newest)) if newest.behind == part.behind => open,
            _ => {
                let path = self.path(part);
                other = disk::retry_open(&path, || File::open(&path))?;
                &other
            }
        };
        let mut bytes = vec![0; CHANGES_READ_BYTES.min((end - at) as usize)];
        file.read_exact_at(&mut bytes, at)?;
        let first = FRAME_BYTES + length_of(&bytes).unwrap_or(0);
        if first > bytes.len() && at + first as u64 <= end {
            bytes.resize(first, 0);
            file.read_exact_at(&mut bytes, at)?;
        }
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn joined(index: u64, key: &str) -> Joined {
        let mut changes = vec![0, 3];
        changes.extend_from_slice(&(key.len() as u32).to_le_bytes());
        changes.extend_from_slice(b"set");
        changes.extend_from_slice(key.as_bytes());
        Joined { index, changes }
    }

    fn from(behind: u64) -> Cursor {
        Cursor {
            behind: Some(behind),
            place: None,
        }
    }

    /// All that comes behind a place, as indexes.
    fn all(files: &mut Files, cursor: &mut Cursor) -> Result<Vec<u64>, Gone> {
        let mut indexes = Vec::new();
        loop {
            let sets = files.read(cursor)?;
            if sets.is_empty() {
                return Ok(indexes);
            }
            indexes.extend(sets.iter().map(|set| set.index));
        }
    }

    #[test]
    fn what_is_written_is_read_also_after_a_restart() {
        let folder = tempfile::tempdir().unwrap();
        let open = || Files::open(folder.path(), 1 << 20).unwrap();
        let mut files = open();
        files.begin(4).unwrap();
        let mut now = Cursor::default();
        assert_eq!(all(&mut files, &mut now), Ok(vec![]));
        files.write(&[joined(5, "a"), joined(7, "b")], 7).unwrap();
        files.write(&[], 9).unwrap();
        assert_eq!(all(&mut files, &mut now), Ok(vec![5, 7]));
        files.write(&[], 10).unwrap();
        files.write(&[joined(11, "c")], 12).unwrap();
        assert_eq!(all(&mut files, &mut now), Ok(vec![11]));
        assert_eq!(all(&mut files, &mut from(4)), Ok(vec![5, 7, 11]));
        assert_eq!(all(&mut files, &mut from(6)), Ok(vec![7, 11]));
        assert_eq!(all(&mut files, &mut from(3)), Err(Gone { first: 5 }));
        assert_eq!(all(&mut files, &mut from(20)), Ok(vec![]));

        // From the checkpoint on, everything comes again.
        let mut files = open();
        files.begin(8).unwrap();
        files.write(&[joined(11, "other")], 11).unwrap();
        assert_eq!(all(&mut files, &mut from(4)), Ok(vec![5, 7, 11]));

        // A file that cannot be read is missing for who wants it, and not for others.
        let path = folder.path().join(format!("{:020}", 4));
        let bytes = fs::read(&path).unwrap();
        fs::write(&path, vec![0; bytes.len()]).unwrap();
        assert_eq!(all(&mut files, &mut from(4)), Err(Gone { first: 12 }));
        files.write(&[joined(12, "d")], 12).unwrap();
        assert_eq!(all(&mut files, &mut from(11)), Ok(vec![12]));
        fs::write(&path, &bytes).unwrap();
        // One for which there was no room.
        fs::write(folder.path().join(format!("{:020}", 2)), b"").unwrap();

        // What the disk has lost is said.
        fs::remove_file(folder.path().join(format!("{:020}", 11))).unwrap();
        fs::write(&path, &bytes[..bytes.len() - 1]).unwrap();
        let mut files = open();
        files.begin(11).unwrap();
        assert_eq!(files.parts.len(), 1);
        assert_eq!(all(&mut files, &mut from(4)), Err(Gone { first: 12 }));
        files.write(&[joined(12, "d")], 12).unwrap();
        assert_eq!(all(&mut files, &mut from(11)), Ok(vec![12]));
    }

    #[test]
    fn a_position_of_the_parent_group_is_a_gap_unless_it_precedes_the_split() {
        let (recovered, fork) = (2_000_000_000_000, 8_192_000_000_000_000_010);
        let folder = tempfile::tempdir().unwrap();
        let mut files = Files::open(folder.path(), 1 << 20).unwrap();
        files.begin(0).unwrap();
        let changes = [joined(5, "a"), joined(fork, "b")];
        files.write(&changes, fork).unwrap();
        assert_eq!(all(&mut files, &mut from(7)), Ok(vec![fork]));
        for position in [10, recovered + 3, recovered + 7, recovered + 10] {
            let mut cursor = from(position);
            assert_eq!(all(&mut files, &mut cursor), Err(Gone { first: fork }));
            assert_eq!(all(&mut files, &mut cursor), Ok(vec![fork]));
        }
    }

    #[test]
    fn the_oldest_go_and_a_slow_one_is_told() {
        let folder = tempfile::tempdir().unwrap();
        let mut files = Files::open(folder.path(), 8 * CHANGES_FILE_BYTES_MIN).unwrap();
        files.begin(0).unwrap();
        let mut slow = from(0);
        let key = "k".repeat(10_000);
        let mut written = 0;
        while files.parts[0].behind == 0 {
            written += 1;
            files.write(&[joined(written, &key)], written).unwrap();
        }
        let on_disk = || {
            let entries = fs::read_dir(folder.path()).unwrap();
            entries.map(|one| one.unwrap().metadata().unwrap().len())
        };
        assert!(on_disk().sum::<u64>() <= 8 * CHANGES_FILE_BYTES_MIN);
        let first = files.parts[0].behind + 1;
        assert_eq!(all(&mut files, &mut slow), Err(Gone { first }));
        assert_eq!(all(&mut files, &mut slow), Ok((first..=written).collect()));
    }
}
