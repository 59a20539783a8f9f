//! The shard's copy of the catalog: the replicated state other than keys, such as ACL users and scripts. Log entries
//! change it, and it is restored from checkpoints together with the keys.

use std::sync::Arc;

use crate::base::limits::DATABASES;
use crate::catalog::Catalog;
use crate::data::value::chunk::{ChunkReader, Record};
use crate::net::resp::{Args, Reply};

use super::execute::Host;
use super::unowned::KeyDropProgress;
use super::worker::Shard;

/// Adds the per-database key counts that precede a chunk's first key to `counts`. Returns whether the chunk has a key.
fn add_key_counts(chunk: &[u8], counts: &mut [usize; DATABASES]) -> bool {
    // Corruption is reported when the chunk is loaded by `install_chunk`.
    let Ok(mut reader) = ChunkReader::new(chunk) else {
        return false;
    };
    while let Ok(Some((record, _))) = reader.next_record() {
        match record {
            Record::Entry(_) | Record::ValueStart(_) => return true,
            Record::Database { db, entries, .. } if usize::from(db) < DATABASES => {
                counts[usize::from(db)] += entries as usize;
            }
            _ => {}
        }
    }
    false
}

impl Shard {
    /// This shard's current catalog. Each change replaces the `Arc`.
    #[inline]
    pub fn catalog(&self) -> &Arc<Catalog> {
        &self.catalog
    }

    /// An upper bound on the log index of the latest change to the catalog. It holds even while an entry is only partly
    /// applied.
    pub fn catalog_log_index(&self) -> u64 {
        self.deliveries
            .front()
            .map_or(self.applied_index, |next| next.index)
    }

    /// Loads this shard's entire part of a checkpoint. If the key counts precede the keys, the hash tables are
    /// preallocated.
    ///
    /// # Errors
    /// See [`Shard::install_chunk`].
    pub fn install_all_chunks(
        &mut self,
        chunks: impl IntoIterator<Item = Vec<u8>>,
    ) -> Result<(), String> {
        let mut counts = Some([0; DATABASES]);
        for chunk in chunks {
            if let Some(counts) = counts.take_if(|counts| add_key_counts(&chunk, counts)) {
                for (db, keys) in counts.into_iter().enumerate() {
                    self.keyspace.reserve(db, keys / self.shards);
                }
            }
            self.install_chunk(&chunk)?;
        }
        // The preallocation assumed evenly spread keys, but hash tags may have put most keys on other shards.
        self.keyspace.shrink_to_fit();
        Ok(())
    }

    /// Loads a checkpoint chunk: its keys, and the catalog if it has one.
    ///
    /// # Errors
    /// If the chunk is malformed or has an unsupported version. The error message tells the operator how to recover.
    pub fn install_chunk(&mut self, bytes: &[u8]) -> Result<(), String> {
        let catalog = self.keyspace.install_chunk(bytes);
        if let Some(serialized) = catalog.map_err(|error| error.0.to_string())? {
            self.catalog = Arc::new(Catalog::from_bytes(serialized)?);
        }
        Ok(())
    }

    /// Sets the catalog directly. Used when a witness starts: it receives no entry payloads, so it cannot rebuild the
    /// catalog from the log.
    pub fn set_catalog(&mut self, catalog: Catalog) {
        self.catalog = Arc::new(catalog);
    }

    /// Adopts the catalog that the last command produced, if it changed the catalog.
    #[inline]
    pub(super) fn adopt_changed_catalog(&mut self, version: u64, host: &mut impl Host) {
        if let Some(catalog) = self.changed_catalog.take() {
            let has_new_slots = catalog.home_range() != self.catalog.home_range()
                || catalog.owned_slots() != self.catalog.owned_slots();
            if has_new_slots || catalog.slot_owners() != self.catalog.slot_owners() {
                host.on_slots_changed((version, self.id), &self.catalog, &catalog);
            }
            self.report_new_generation(&catalog, version, host);
            if catalog.kept_slots() != self.catalog.kept_slots() || !catalog.may_drop_unowned_keys()
            {
                self.key_drop_progress = KeyDropProgress::default();
            }
            host.follow_settings(&catalog);
            self.catalog = catalog;
        }
    }

    fn report_new_generation(&self, next: &Catalog, version: u64, host: &mut impl Host) {
        let generation = |catalog: &Catalog| (catalog.generation(), catalog.restored_ms());
        if generation(next) != generation(&self.catalog) {
            host.on_new_generation((version, self.id), next);
        }
    }

    /// Applies the [catalog change](crate::command::CATALOG_CHANGE_ID) mutation. The shard stops with a fatal error if
    /// this build does not support the change.
    #[cold]
    pub(super) fn change_catalog(
        &mut self,
        args: Args<'_>,
        version: u64,
        host: &mut impl Host,
    ) -> Reply<'static> {
        let mut next = Catalog::clone(&self.catalog);
        match next.apply(args.get(1)) {
            Ok(()) => {
                self.report_new_generation(&next, version, host);
                host.follow_settings(&next);
                self.catalog = Arc::new(next);
            }
            Err(reason) => self.fatal_error = Some(reason),
        }
        Reply::Ok
    }
}
