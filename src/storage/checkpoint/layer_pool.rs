//! The fjall keyspaces that hold checkpoint layers. They are emptied and reused, because each keyspace that fjall
//! creates and deletes takes disk space, memory and descriptors from then on (`storage/lsm/overhead.rs`).
//!
//! A keyspace is *pinned* while anything but the pool refers to it: the newest checkpoint, the one being written, or a
//! reader of an older one. Only an unpinned keyspace is emptied. The pool grows only if all are pinned.
//!
//! Between two checkpoints the pool has at most [`KEYSPACES_MAX`], however many the readers pin.

use std::collections::BTreeMap;
use std::sync::Arc;

use fjall::compaction::Leveled;
use fjall::{AbstractTree, Database, Keyspace, KeyspaceCreateOptions, SeqNo};

use crate::base::limits::CHECKPOINT_LAYERS_MAX;

use super::meta::{keyspace_name, keyspace_number};

/// Enough for the newest checkpoint, an older one that is being read, and the next layer.
///
/// After a rollback, release `a270b5b` deletes all spare keyspaces at once. That must take fewer than the 128 sequence
/// numbers that it skips after a restart, or its next layer is lost (see `advance_seqno`).
pub(super) const KEYSPACES_MAX: usize = 2 * (CHECKPOINT_LAYERS_MAX + 1) + 1;

const _: () = assert!(3 * (KEYSPACES_MAX + 1) < 128);

/// A pinned keyspace. Its rows stay readable until the last clone is dropped.
pub(super) type LayerKeyspace = Arc<Keyspace>;

#[derive(Default)]
pub(super) struct LayerPool {
    /// All layer keyspaces of an open database, by number.
    keyspaces: BTreeMap<u64, LayerKeyspace>,
    /// Those that the database no longer lists, but that a reader may still have pinned.
    deleted: Vec<LayerKeyspace>,
}

impl LayerPool {
    pub fn open(database: &Database) -> fjall::Result<LayerPool> {
        let mut pool = LayerPool::default();
        for name in database.list_keyspace_names() {
            if let Some(number) = keyspace_number(&name) {
                pool.add(database, number)?;
            }
        }
        Ok(pool)
    }

    pub fn pin(&self, number: u64) -> Option<LayerKeyspace> {
        self.keyspaces.get(&number).cloned()
    }

    /// Empties and pins a keyspace for a new layer. Returns `None` if all are pinned already. Blocks.
    pub fn reuse(&mut self) -> fjall::Result<Option<(u64, LayerKeyspace)>> {
        for (number, keyspace) in &mut self.keyspaces {
            if let Some(unpinned) = Arc::get_mut(keyspace) {
                clear(unpinned)?;
                return Ok(Some((*number, keyspace.clone())));
            }
        }
        Ok(None)
    }

    /// Creates and pins another keyspace. Blocks.
    pub fn grow(&mut self, database: &Database) -> fjall::Result<(u64, LayerKeyspace)> {
        let mut number = 1;
        while self.keyspaces.contains_key(&number) {
            number += 1;
        }
        Ok((number, self.add(database, number)?))
    }

    fn add(&mut self, database: &Database, number: u64) -> fjall::Result<LayerKeyspace> {
        let keyspace = database.keyspace(&keyspace_name(number), layer_keyspace_options)?;
        let keyspace = Arc::new(keyspace);
        self.keyspaces.insert(number, keyspace.clone());
        Ok(keyspace)
    }

    /// Deletes one keyspace that is not `live`, if the pool is too large. Returns whether it did. Blocks.
    pub fn shrink(&mut self, database: &Database, live: &[u64]) -> fjall::Result<bool> {
        let superseded = self
            .keyspaces
            .iter()
            .filter(|(number, _)| !live.contains(number));
        let least_pinned = superseded.min_by_key(|(_, keyspace)| Arc::strong_count(keyspace));
        let Some((&number, keyspace)) =
            least_pinned.filter(|_| self.keyspaces.len() > KEYSPACES_MAX)
        else {
            return Ok(false);
        };
        database.delete_keyspace(Keyspace::clone(keyspace))?;
        self.deleted.extend(self.keyspaces.remove(&number));
        Ok(true)
    }

    /// Deletes the rows of every unpinned keyspace. Blocks.
    pub fn clear_unpinned(&mut self) -> fjall::Result<()> {
        // Merely dropping a deleted keyspace would leave its tables open in fjall's cache of descriptors.
        let released = self
            .deleted
            .extract_if(.., |keyspace| Arc::get_mut(keyspace).is_some());
        Vec::from_iter(released)
            .iter()
            .try_for_each(|keyspace| clear(keyspace))?;
        let mut unpinned = self.keyspaces.values_mut().filter_map(Arc::get_mut);
        unpinned.try_for_each(|keyspace| clear(keyspace))
    }

    /// Whether a deleted keyspace still takes disk space.
    pub fn has_deleted(&self) -> bool {
        !self.deleted.is_empty()
    }

    /// The numbers of the keyspaces that have rows on disk.
    pub fn occupied(&self) -> impl Iterator<Item = u64> {
        let keyspaces = self.keyspaces.iter();
        keyspaces.filter_map(|(number, rows)| (rows.tree.table_count() > 0).then_some(*number))
    }
}

/// Atomically empties a keyspace that nobody reads, and deletes its tables.
///
/// `Keyspace::clear` does not serve: it leaves the tables on disk, and is recorded in the journal, whose replay would
/// also remove the rows that were ingested after it.
fn clear(keyspace: &Keyspace) -> fjall::Result<()> {
    let tree = &keyspace.tree;
    tree.flush_active_memtable(SeqNo::MAX)?;
    if tree.table_count() > 0 {
        tree.drop_range::<&[u8], _>(..)?;
    }
    // fjall itself would keep the tables for as long as an older iterator is open on any keyspace.
    let mut versions = tree.get_version_history_lock();
    Ok(versions.maintenance(keyspace.path(), SeqNo::MAX)?)
}

/// The options of a layer's fjall keyspace. Rows are read rarely and only in key order, so Bloom filters and compaction
/// are disabled.
pub(super) fn layer_keyspace_options() -> KeyspaceCreateOptions {
    KeyspaceCreateOptions::default()
        .expect_point_read_hits(true)
        .compaction_strategy(Arc::new(Leveled::default().with_l0_threshold(u8::MAX)))
}
