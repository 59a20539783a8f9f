//! A keyspace to chunks, at one position of the log and in slices; and from chunks.

use crate::limits::DATABASES;
use crate::value::chunk::{self, ChunkReader, EntryImage, Record};
use crate::value::{ImageError, ImageReader, Value};

use super::database::Database;
use super::entry::{Entry, EntryMeta};
use super::{Keyspace, PREFETCH_BATCH};

/// What a slice of a capture came to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Slice {
    /// There is more to come.
    More,
    /// The image is complete.
    Last,
    /// Nothing is being captured here: not begun, or this keyspace stands in for one that is lent.
    None,
}

impl Keyspace {
    /// Begins to capture the present state: every entry there is has a version of at most
    /// `upto_version`, every later mutation has a higher one. A capture under way is given up.
    ///
    /// With `since_version`, a checkpoint is there of everything up to it. Answers in which databases (bit
    /// n: database n) only what changed since then will come.
    ///
    /// To be called at the same position of the log on every shard, when no key is lent out nor
    /// borrowed, as for any mutation of all keys. O(databases).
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

    /// Bytes of old images that wait for the next slice. Who applies mutations holds them back
    /// while this is above [`crate::limits::CAPTURE_EARLY_BYTES`]. 0 when nothing is captured.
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

    /// Adds what a chunk of an image holds to this keyspace, in which none of its keys is yet.
    /// Answers with the catalog's image, where the chunk has it.
    ///
    /// # Errors
    /// When the bytes are no chunk; some records before the bad one were added.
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

    /// Gives back what was reserved for keys that did not come.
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
