//! Serializes a keyspace into chunks, in slices and at one log position, and loads it from chunks.

use crate::base::limits::DATABASES;
use crate::data::value::chunk::{self, ChunkReader, EntryImage, Record};
use crate::data::value::{ImageError, ImageReader, Value};

use super::database::Database;
use super::entry::{Entry, EntryMeta};
use super::{Keyspace, PREFETCH_BATCH};

/// The result of writing one slice of a capture.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Slice {
    /// There is more to come.
    More,
    /// The image is complete.
    Last,
    /// No capture is running, or this is the placeholder for a lent keyspace.
    None,
}

impl Keyspace {
    /// Starts capturing the current state, aborting any running capture. All existing entries must have a version of at
    /// most `upto_version`, and all later mutations a higher one.
    ///
    /// `since_version` is the version of the previous checkpoint, if any. Returns the mask of databases (bit n for
    /// database n) that are captured incrementally.
    ///
    /// Call at the same log position on every shard, with no loan outstanding, as for any mutation of all keys.
    /// O(databases).
    pub fn start_capture(&mut self, since_version: Option<u64>, upto_version: u64) -> u16 {
        let mut incremental = 0;
        for (db, database) in self.databases.iter_mut().enumerate() {
            let is_incremental = database.start_capture(db as u8, since_version, upto_version);
            incremental |= u16::from(is_incremental) << db;
        }
        incremental
    }

    /// Appends the next records of the image to `out`, a chunk, until that has about `limit`
    /// bytes.
    ///
    /// O(limit). Goes beyond `limit` by what was captured early
    /// ([`Keyspace::capture_early_bytes`]), and by one value where that is larger.
    pub fn capture_slice(&mut self, limit: usize, out: &mut Vec<u8>) -> Slice {
        if self
            .databases
            .iter()
            .all(|database| database.capture().is_none())
        {
            return Slice::None;
        }
        chunk::start_chunk(out);
        let mut slice = Slice::Last;
        for database in &mut self.databases {
            if !database.capture_slice(limit, out) {
                slice = Slice::More;
            }
        }
        slice
    }

    /// The size of the old images buffered for the next slice, or 0 without a capture. The shard pauses mutations while
    /// this exceeds [`crate::base::limits::CAPTURE_EARLY_BYTES`].
    pub fn capture_early_bytes(&self) -> usize {
        self.databases
            .iter()
            .filter_map(|database| database.capture())
            .map(|capture| capture.early_bytes())
            .sum()
    }

    /// Ends a capture, complete or not.
    pub fn end_capture(&mut self) {
        self.databases.iter_mut().for_each(Database::end_capture);
    }

    /// Loads a chunk, whose keys must all be absent. Returns the catalog image if the chunk has one.
    ///
    /// # Errors
    /// The chunk is malformed. Some earlier records may have been loaded.
    pub fn install_chunk<'c>(&mut self, bytes: &'c [u8]) -> Result<Option<&'c [u8]>, ImageError> {
        let mut reader = ChunkReader::new(bytes)?;
        // Entries whose buckets are being prefetched.
        let (mut catalog, mut pending) = (None, Vec::with_capacity(PREFETCH_BATCH));
        while let Some((record, _)) = reader.next_record()? {
            match record {
                Record::Entry(image) => {
                    let (db, entry) = (database_of(image.db)?, entry_of(&image)?);
                    self.databases[db].prefetch_bucket(image.key);
                    pending.push((db, entry));
                    if pending.len() == PREFETCH_BATCH {
                        self.put_entries(&mut pending);
                    }
                }
                Record::Tombstones(tombs) => {
                    let db = database_of(tombs.db)?;
                    self.databases[db].restore_tombstones(0, tombs.iter());
                }
                Record::Database {
                    db,
                    cleared_version,
                    ..
                } => {
                    let db = database_of(db)?;
                    self.databases[db].restore_tombstones(cleared_version, std::iter::empty());
                }
                Record::Catalog(image) => catalog = Some(image),
                Record::Removed { .. } | Record::Inherited(_) => {
                    return Err(ImageError("truncated image"));
                }
            }
        }
        self.put_entries(&mut pending);
        Ok(catalog)
    }

    /// Prepares an empty database for about so many keys. To be followed by [`Keyspace::shrink_to_fit`].
    pub fn reserve(&mut self, db: usize, keys: usize) {
        self.databases[db].table.reserve(keys);
    }

    /// Releases unused reserved capacity.
    pub fn shrink_to_fit(&mut self) {
        self.databases
            .iter_mut()
            .for_each(|database| database.table.shrink_to_fit());
    }

    fn put_entries(&mut self, entries: &mut Vec<(usize, Entry)>) {
        for (db, entry) in entries.drain(..) {
            self.databases[db].put_entry(entry);
        }
    }
}

fn entry_of(image: &EntryImage<'_>) -> Result<Entry, ImageError> {
    let meta = EntryMeta {
        version: image.version,
        expires_at_ms: image.expires_at_ms,
        clock: None,
    };
    if let Some(bytes) = Value::string_of_image(image.value) {
        return Ok(Entry::of_string(image.key, bytes, meta));
    }
    let mut reader = ImageReader::new(image.value);
    let value = Value::read_image(&mut reader)?;
    match reader.rest().is_empty() {
        true => Ok(Entry::new(image.key, value, meta)),
        false => Err(ImageError("trailing bytes after a value")),
    }
}

fn database_of(db: u8) -> Result<usize, ImageError> {
    if (db as usize) < DATABASES {
        Ok(db as usize)
    } else {
        Err(ImageError("no such database"))
    }
}
