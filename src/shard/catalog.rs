//! The shard's copy of the catalog: changed by the log, and taken in with a checkpoint.

use std::sync::Arc;

use crate::catalog::Catalog;
use crate::limits::DATABASES;
use crate::resp::{Args, Reply};
use crate::value::chunk::{ChunkReader, Record};

use super::execute::Host;
use super::unowned::DropProgress;
use super::worker::Shard;

/// Adds the numbers of keys that a chunk announces before its first entry. Returns whether it has an entry.
fn add_counts(chunk: &[u8], counts: &mut [usize; DATABASES]) -> bool {
    // Damage is reported when the chunk is installed.
    let Ok(mut reader) = ChunkReader::new(chunk) else {
        return false;
    };
    while let Ok(Some((record, _))) = reader.next_record() {
        match record {
            Record::Entry(_) => return true,
            Record::Database { db, entries, .. } if usize::from(db) < DATABASES => {
                counts[usize::from(db)] += entries as usize;
            }
            _ => {}
        }
    }
    false
}

impl Shard {
    /// The catalog as it is here. Another one after each change.
    #[inline]
    pub fn catalog(&self) -> &Arc<Catalog> {
        &self.catalog
    }

    /// A log index at which the catalog has every change that it has now, even in the middle of a delivery.
    pub fn catalog_index(&self) -> u64 {
        self.stream.front().map_or(self.applied, |next| next.index)
    }

    /// Takes in this shard's whole part of a checkpoint. If the counts of the databases come before the entries, the
    /// tables get their size at once.
    ///
    /// # Errors
    /// As [`Shard::install_chunk`].
    pub fn install_all(&mut self, chunks: impl IntoIterator<Item = Vec<u8>>) -> Result<(), String> {
        let mut counts = Some([0; DATABASES]);
        for chunk in chunks {
            if let Some(counts) = counts.take_if(|counts| add_counts(&chunk, counts)) {
                for (db, keys) in counts.into_iter().enumerate() {
                    self.keyspace.reserve(db, keys / self.shards);
                }
            }
            self.install_chunk(&chunk)?;
        }
        // Hash tags may have put most keys on other shards.
        self.keyspace.shrink_to_fit();
        Ok(())
    }

    /// Takes in a chunk of a checkpoint: keys, and the catalog where it is in there.
    ///
    /// # Errors
    /// When the bytes are no chunk, or of another version, with what to do.
    pub fn install_chunk(&mut self, bytes: &[u8]) -> Result<(), String> {
        let catalog = self.keyspace.install_chunk(bytes);
        if let Some(image) = catalog.map_err(|error| error.0.to_string())? {
            self.catalog = Arc::new(Catalog::from_image(image)?);
        }
        Ok(())
    }

    /// Puts a catalog in the place of what a checkpoint had, where the log brings none.
    pub fn set_catalog(&mut self, catalog: Catalog) {
        self.catalog = Arc::new(catalog);
    }

    /// Takes over what a command has made of the catalog.
    #[inline]
    pub(super) fn adopt_changed_catalog(&mut self, version: u64, host: &mut impl Host) {
        if let Some(catalog) = self.changed_catalog.take() {
            let (before, after) = (self.catalog.slots(), catalog.slots());
            if before != after {
                host.slots_changed((version, self.id), before, after);
            }
            if catalog.generation() != self.catalog.generation() {
                host.recovered((version, self.id), catalog.generation());
            }
            if before != after || !catalog.allows_drop() {
                self.drop_progress = DropProgress::default();
            }
            self.catalog = catalog;
        }
    }

    /// The mutation [`CATALOG`](crate::command::CATALOG). Where this build does not know what it
    /// says, the shard stands still from here on.
    #[cold]
    pub(super) fn change_catalog(&mut self, args: Args<'_>) -> Reply<'static> {
        let mut next = Catalog::clone(&self.catalog);
        match next.apply(args.get(1)) {
            Ok(()) => self.catalog = Arc::new(next),
            Err(reason) => self.fault = Some(reason),
        }
        Reply::Ok
    }
}
