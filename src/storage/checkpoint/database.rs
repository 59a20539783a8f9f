//! The fjall (LSM-tree) database that stores checkpoints. A checkpoint consists of *layers*: a full base and any
//! incremental ones. Each layer has its own fjall keyspace (a column family), and the *manifest* keyspace records the
//! layers of the newest checkpoint.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use fjall::compaction::Leveled;
use fjall::{AbstractTree, Database, Keyspace, KeyspaceCreateOptions, PersistMode};

use crate::base::disk;
use crate::base::error::Fatal;
use crate::base::limits::CHECKPOINT_LAYERS_MAX;
use crate::base::sync::Mutex;
use crate::storage::lsm::{self, fatal_to_io_error, to_fatal, to_io_error};

use super::meta::{CheckpointMeta, CheckpointPosition, Layer, keyspace_name};
use super::migration::migrate;
use super::run_writer::LayerSummary;

pub(super) const MANIFEST_KEYSPACE: &str = "manifest";
pub(super) const NEWEST_CHECKPOINT_KEY: &str = "newest";

/// The key of a copy of the last manifest row whose checkpoint was [verified](CheckpointMeta::is_verified).
const VERIFIED_CHECKPOINT_KEY: &str = "verified";

/// The key of the dummy row that [`advance_seqno`] writes.
const SEQNO_DUMMY_KEY: &str = "outrun";

/// The number of dummy writes in [`advance_seqno`]. It exceeds the number of fjall sequence numbers that are used to
/// create one keyspace and delete all keyspaces of a checkpoint, at two per keyspace.
const SEQNO_DUMMY_WRITE_COUNT: usize = 64;

const _: () = assert!(2 * (CHECKPOINT_LAYERS_MAX + 3) < SEQNO_DUMMY_WRITE_COUNT);

/// There is no block cache: rows are read once and in order, and each verification must read the files again.
const CACHE_BYTES: u64 = 0;

/// The journals are small, since only the manifest uses them.
const JOURNAL_BYTES: u64 = 64 * 1024 * 1024;

/// The number of fjall's background threads. With only one, unsynced writes starve journal rotation, and the journals
/// grow to gigabytes.
const WORKER_THREADS: usize = 2;

/// The checkpoint database. The checkpoint thread writes it, and loader threads read it.
pub(super) struct CheckpointDb {
    dir: PathBuf,
    /// This lock is never held across a blocking call.
    newest: Mutex<Option<NewestCheckpoint>>,
    /// `None` after a failure, until the next use reopens it.
    database: Mutex<Option<Database>>,
    /// See `Store::export_size_estimate`.
    pub export_bytes: AtomicU64,
    /// The newest generation in which a reader has found corruption; 0 if none.
    corrupt_generation: AtomicU64,
    /// The deleted layers that an export may still be reading.
    deleted_layers: Mutex<Vec<CloseFiles>>,
}

/// Closes the files of a deleted layer, and returns whether a reader can still open them again.
type CloseFiles = Box<dyn Fn() -> bool + Send>;

struct NewestCheckpoint {
    meta: CheckpointMeta,
    /// The open keyspace of each layer. `None` while the database is closed after a failure.
    keyspaces: Option<Vec<Keyspace>>,
}

impl CheckpointDb {
    /// Opens the directory and deletes the keyspaces that the manifest does not reference.
    pub fn open(dir: &Path) -> Result<CheckpointDb, Fatal> {
        let checkpoint_db = CheckpointDb {
            dir: dir.to_path_buf(),
            newest: Mutex::default(),
            database: Mutex::default(),
            export_bytes: AtomicU64::new(0),
            corrupt_generation: AtomicU64::new(0),
            deleted_layers: Mutex::default(),
        };
        checkpoint_db.database()?;
        checkpoint_db
            .remove_unreferenced_layers()
            .map_err(|error| Fatal::io("removing an unfinished checkpoint in", dir, error))?;
        Ok(checkpoint_db)
    }

    pub fn newest(&self) -> Option<CheckpointMeta> {
        Some(self.newest.lock().as_ref()?.meta.clone())
    }

    /// Returns the newest checkpoint and its layers' keyspaces, which stay readable while referenced. `None` if there
    /// is no checkpoint or a failure has closed the database.
    pub fn pin_newest(&self) -> Option<(CheckpointMeta, Vec<Keyspace>)> {
        let newest = self.newest.lock();
        let newest = newest.as_ref()?;
        Some((newest.meta.clone(), newest.keyspaces.clone()?))
    }

    /// Like [`CheckpointDb::pin_newest`], but reopens the database if a failure closed it. Blocks.
    pub fn reopen_and_pin(&self) -> Result<Option<(CheckpointMeta, Vec<Keyspace>)>, Fatal> {
        self.database()?;
        Ok(self.pin_newest())
    }

    /// Returns the database, reopening it after a failure. The manifest is then reread, since a write reported as
    /// failed may have succeeded. Blocks.
    fn database(&self) -> Result<Database, Fatal> {
        let mut guard = self.database.lock();
        if let Some(database) = &*guard {
            return Ok(database.clone());
        }
        let database = open_database(&self.dir)?;
        lsm::catch_corruption_panic(&self.dir, || migrate(&self.dir, &database))?;
        let newest =
            lsm::catch_corruption_panic(&self.dir, || read_manifest(&self.dir, &database))?;
        advance_seqno(&database).map_err(|error| Fatal::io("writing to", &self.dir, error))?;
        *self.newest.lock() = newest;
        Ok(guard.insert(database).clone())
    }

    /// Closes the database after a failure, which may have poisoned it. The next use reopens it.
    pub fn close(&self) {
        if let Some(newest) = &mut *self.newest.lock() {
            newest.keyspaces = None;
        }
        *self.database.lock() = None;
    }

    /// Creates an empty keyspace for a new layer's rows. Blocks.
    pub fn create_layer_keyspace(&self, generation: u64) -> io::Result<(Database, Keyspace)> {
        let database = self.database().map_err(fatal_to_io_error)?;
        advance_seqno(&database)?;
        let keyspace = database
            .keyspace(&keyspace_name(generation), layer_keyspace_options)
            .map_err(to_io_error)?;
        Ok((database, keyspace))
    }

    /// Returns the checkpoint that a complete layer makes, with its layers' keyspaces. An incremental layer extends the
    /// previous checkpoint, which must be at log index `previous_checkpoint_index`.
    pub fn assemble(
        &self,
        keyspace: &Keyspace,
        (origin, is_ahead_of_log): (CheckpointPosition, bool),
        previous_checkpoint_index: Option<u64>,
        summary: LayerSummary,
    ) -> io::Result<(CheckpointMeta, Vec<Keyspace>)> {
        let (mut layers, mut keyspaces, mut is_verified) = (Vec::new(), Vec::new(), true);
        if !summary.layer.inherited_ranges.is_empty() {
            let previous = self.pin_newest();
            let previous =
                previous.filter(|(meta, _)| Some(meta.origin.index) == previous_checkpoint_index);
            let Some((meta, pinned)) = previous else {
                let reason = "the base of this incremental checkpoint has changed: this is a bug";
                return Err(io::Error::other(reason));
            };
            (layers, keyspaces, is_verified) = (meta.layers, pinned, meta.is_verified);
        }
        let generation = summary.layer.generation;
        layers.push(summary.layer);
        keyspaces.push(keyspace.clone());
        let meta = CheckpointMeta {
            origin,
            generation,
            entry_count: summary.total_entries,
            is_ahead_of_log,
            is_verified,
            layers,
        };
        Ok((meta, keyspaces))
    }

    /// Records why a published checkpoint could not be read, if its files are the cause.
    pub fn record_read_error(&self, meta: &CheckpointMeta, error: &Fatal) {
        let is_corrupt = match error {
            Fatal::Corrupt { .. } => true,
            Fatal::Io { path, source, .. } => {
                *path == self.dir && !disk::is_resource_exhausted(source)
            }
            Fatal::Setup(_) => false,
        };
        if is_corrupt
            && self
                .corrupt_generation
                .fetch_max(meta.generation, Ordering::Relaxed)
                < meta.generation
        {
            tracing::error!("cannot read the checkpoint; writing a new one: {error}");
        }
    }

    pub fn is_newest_corrupt(&self) -> bool {
        let corrupt = self.corrupt_generation.load(Ordering::Relaxed);
        self.newest
            .lock()
            .as_ref()
            .is_some_and(|newest| newest.meta.generation == corrupt)
    }

    /// Makes the next checkpoint a full one, because the layers of the newest one may be damaged.
    pub fn require_full_checkpoint(&self) {
        if let Some(newest) = &mut *self.newest.lock() {
            newest.meta.is_verified = false;
        }
    }

    /// Records a checkpoint, which the caller has verified, in the manifest as the newest one. Blocks.
    pub fn publish(
        &self,
        database: &Database,
        (meta, keyspaces): (CheckpointMeta, Vec<Keyspace>),
    ) -> io::Result<CheckpointMeta> {
        let manifest = database
            .keyspace(MANIFEST_KEYSPACE, KeyspaceCreateOptions::default)
            .map_err(to_io_error)?;
        if meta.is_verified {
            manifest
                .insert(VERIFIED_CHECKPOINT_KEY, meta.to_bytes())
                .map_err(to_io_error)?;
        }
        manifest
            .insert(NEWEST_CHECKPOINT_KEY, meta.to_bytes())
            .map_err(to_io_error)?;
        flush(database, &manifest)?;
        *self.newest.lock() = Some(NewestCheckpoint {
            meta: meta.clone(),
            keyspaces: Some(keyspaces),
        });
        Ok(meta)
    }

    /// Retries a failed [`CheckpointDb::publish`] of a checkpoint received from another node, on a reopened database.
    /// Blocks.
    pub fn republish(
        &self,
        origin: CheckpointPosition,
        summary: LayerSummary,
    ) -> io::Result<CheckpointMeta> {
        self.close();
        let database = self.database().map_err(fatal_to_io_error)?;
        let name = summary.layer.keyspace_name();
        if !database.keyspace_exists(&name) {
            return Err(io::Error::other(format!("{name} is missing")));
        }
        let keyspace = database
            .keyspace(&name, layer_keyspace_options)
            .map_err(to_io_error)?;
        self.publish(
            &database,
            self.assemble(&keyspace, (origin, true), None, summary)?,
        )
    }

    /// Whether a failure has closed the database.
    pub fn is_closed(&self) -> bool {
        self.database.lock().is_none()
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Converts a fjall read error into a [`Fatal`] error.
    pub fn to_fatal(&self, error: fjall::Error) -> Fatal {
        to_fatal(&self.dir, error)
    }

    /// Removes every layer keyspace that the manifest does not reference. Blocks.
    pub fn remove_unreferenced_layers(&self) -> io::Result<()> {
        let database = self.database().map_err(fatal_to_io_error)?;
        let layers = self.newest().map_or(Vec::new(), |meta| meta.layers);
        let live: Vec<String> = layers.iter().map(Layer::keyspace_name).collect();
        for name in database.list_keyspace_names() {
            if *name == *MANIFEST_KEYSPACE || live.iter().any(|live| **live == *name) {
                continue;
            }
            let keyspace = database
                .keyspace(&name, layer_keyspace_options)
                .map_err(to_io_error)?;
            let close_files = file_closer(&keyspace);
            database.delete_keyspace(keyspace).map_err(to_io_error)?;
            self.deleted_layers.lock().push(close_files);
        }
        self.deleted_layers
            .lock()
            .retain(|close_files| close_files());
        Ok(())
    }
}

/// fjall 3.1.13 unlinks a deleted keyspace's tables, but leaves those that were read open in its cache of descriptors,
/// so their disk space stays in use.
fn file_closer(keyspace: &Keyspace) -> CloseFiles {
    let (tree, config) = (&keyspace.tree, keyspace.tree.tree_config());
    let version = tree.current_version();
    let tables = Vec::from_iter(version.iter_tables().map(|table| (tree.id(), table.id())));
    let (dir, cache) = (
        config.path.clone(),
        config.descriptor_table.as_ref().map(Arc::downgrade),
    );
    Box::new(move || {
        let Some(cache) = cache.as_ref().and_then(Weak::upgrade) else {
            return false;
        };
        let has_reader = dir.exists();
        for table in &tables {
            cache.remove_for_table(&(*table).into());
        }
        has_reader
    })
}

/// The options of a layer's fjall keyspace. Rows are read rarely and only in key order, so Bloom filters and compaction
/// are disabled.
pub(super) fn layer_keyspace_options() -> KeyspaceCreateOptions {
    KeyspaceCreateOptions::default()
        .expect_point_read_hits(true)
        .compaction_strategy(Arc::new(Leveled::default().with_l0_threshold(u8::MAX)))
}

/// Durably raises fjall's sequence number counter above the numbers that it used to create or delete keyspaces so far.
///
/// fjall 3.1.13 stores its list of keyspaces in rows with sequence numbers, but recovers its counter from the user
/// keyspaces alone. If a keyspace was deleted after the last write to a surviving one, the deletion's sequence number
/// is then higher than the recovered counter. The next keyspace would reuse the deleted one's id, be shadowed by its
/// tombstone, and vanish on the next open.
pub(super) fn advance_seqno(database: &Database) -> io::Result<()> {
    let manifest = database
        .keyspace(MANIFEST_KEYSPACE, KeyspaceCreateOptions::default)
        .map_err(to_io_error)?;
    for _ in 0..SEQNO_DUMMY_WRITE_COUNT {
        manifest.insert(SEQNO_DUMMY_KEY, []).map_err(to_io_error)?;
    }
    database.persist(PersistMode::SyncAll).map_err(to_io_error)
}

/// Syncs fjall's journal, then flushes the keyspace's memtable to SSTables. The journal alone is not enough: at
/// startup, fjall silently drops the tail of a corrupt journal.
pub(super) fn flush(database: &Database, keyspace: &Keyspace) -> io::Result<()> {
    lsm::flush(database, keyspace).map_err(to_io_error)
}

fn open_database(dir: &Path) -> Result<Database, Fatal> {
    lsm::open(dir, |builder| {
        builder
            .worker_threads(WORKER_THREADS)
            .cache_size(CACHE_BYTES)
            .max_journaling_size(JOURNAL_BYTES)
            .max_cached_files(Some(crate::rt::descriptor_budget().cached_sst_files_max()))
    })
}

fn read_manifest(dir: &Path, database: &Database) -> Result<Option<NewestCheckpoint>, Fatal> {
    let corrupt = |what: String| Fatal::Corrupt {
        what: format!("checkpoint {}: {what}", dir.display()),
    };
    if !database.keyspace_exists(MANIFEST_KEYSPACE) {
        return Ok(None);
    }
    let manifest = database
        .keyspace(MANIFEST_KEYSPACE, KeyspaceCreateOptions::default)
        .map_err(|error| to_fatal(dir, error))?;
    let Some(row) = manifest
        .get(NEWEST_CHECKPOINT_KEY)
        .map_err(|error| to_fatal(dir, error))?
    else {
        return Ok(None);
    };
    let mut meta = CheckpointMeta::from_bytes(&row).map_err(|reason| {
        corrupt(format!(
            "row {NEWEST_CHECKPOINT_KEY} of {MANIFEST_KEYSPACE}: {}",
            reason.0
        ))
    })?;
    let verified = manifest.get(VERIFIED_CHECKPOINT_KEY);
    meta.is_verified = verified.map_err(|error| to_fatal(dir, error))? == Some(row);
    let open = |layer: &Layer| {
        let name = layer.keyspace_name();
        if !database.keyspace_exists(&name) {
            return Err(corrupt(format!("{name} is missing")));
        }
        database
            .keyspace(&name, layer_keyspace_options)
            .map_err(|error| to_fatal(dir, error))
    };
    Ok(Some(NewestCheckpoint {
        keyspaces: Some(meta.layers.iter().map(open).collect::<Result<_, _>>()?),
        meta,
    }))
}
