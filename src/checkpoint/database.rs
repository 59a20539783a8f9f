//! The checkpoint database: the storage engine's files with the manifest and the images.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use fjall::compaction::Leveled;
use fjall::{Database, Keyspace, KeyspaceCreateOptions, PersistMode};

use crate::database::{self, fatal, io_error, reopen_error};
use crate::error::Fatal;
use crate::limits::CHECKPOINT_LAYERS_MAX;
use crate::sync::Mutex;

use super::meta::{CheckpointMeta, Layer, Origin, image_name};
use super::migration::migrate;
use super::run_writer::WrittenRuns;

pub(super) const MANIFEST: &str = "manifest";
pub(super) const NEWEST: &str = "newest";

/// The row that [`advance_seqno`] writes.
const SEQNO_KEY: &str = "outrun";

/// More than the numbers that creating one keyspace and removing those of a checkpoint take, at two for
/// each.
const SEQNO_WRITES: usize = 64;

const _: () = assert!(2 * (CHECKPOINT_LAYERS_MAX + 3) < SEQNO_WRITES);

/// Memory and journals of the storage engine, through which only the manifest goes.
const CACHE_BYTES: u64 = 4 * 1024 * 1024;
const JOURNAL_BYTES: u64 = 64 * 1024 * 1024;

/// With one, a load without syncs starves the rotation of journals (3.8 GB were seen).
const WORKER_THREADS: usize = 2;

/// Written by the checkpoint thread, read by loads.
pub(super) struct CheckpointDb {
    dir: PathBuf,
    /// Never held while something blocks.
    newest: Mutex<Option<Newest>>,
    /// Absent after a failure, until somebody needs it again.
    database: Mutex<Option<Database>>,
}

struct Newest {
    meta: CheckpointMeta,
    /// The rows of each layer, kept at hand. Absent after a failure, as the database is.
    images: Option<Vec<Keyspace>>,
}

impl CheckpointDb {
    /// Opens the directory and removes what no manifest names.
    pub fn open(dir: &Path) -> Result<CheckpointDb, Fatal> {
        let checkpoint_db = CheckpointDb {
            dir: dir.to_path_buf(),
            newest: Mutex::default(),
            database: Mutex::default(),
        };
        checkpoint_db.database()?;
        checkpoint_db
            .sweep()
            .map_err(|error| Fatal::io("removing an unfinished checkpoint in", dir, error))?;
        Ok(checkpoint_db)
    }

    pub fn newest(&self) -> Option<CheckpointMeta> {
        Some(self.newest.lock().as_ref()?.meta.clone())
    }

    /// The newest checkpoint with its rows, which stay readable while they are held. `None` also
    /// after a failure.
    pub fn pinned(&self) -> Option<(CheckpointMeta, Vec<Keyspace>)> {
        let newest = self.newest.lock();
        let newest = newest.as_ref()?;
        Some((newest.meta.clone(), newest.images.clone()?))
    }

    /// As [`CheckpointDb::pinned`], opening the database where a failure closed it. Blocks.
    pub fn images(&self) -> Result<Option<(CheckpointMeta, Vec<Keyspace>)>, Fatal> {
        self.database()?;
        Ok(self.pinned())
    }

    /// The database, opened anew after a failure. What its manifest says then rules: the write of
    /// one may have succeeded all the same. Blocks.
    fn database(&self) -> Result<Database, Fatal> {
        let mut guard = self.database.lock();
        if let Some(database) = &*guard {
            return Ok(database.clone());
        }
        let database = open_database(&self.dir)?;
        database::guarded(&self.dir, || migrate(&self.dir, &database))?;
        let newest = database::guarded(&self.dir, || read_manifest(&self.dir, &database))?;
        advance_seqno(&database).map_err(|error| Fatal::io("writing to", &self.dir, error))?;
        *self.newest.lock() = newest;
        Ok(guard.insert(database).clone())
    }

    /// Lets go of a database that may be poisoned.
    pub fn discard(&self) {
        if let Some(newest) = &mut *self.newest.lock() {
            newest.images = None;
        }
        *self.database.lock() = None;
    }

    /// An empty image for the rows of a checkpoint. Blocks.
    pub fn create_image(&self, generation: u64) -> io::Result<(Database, Keyspace)> {
        let database = self.database().map_err(reopen_error)?;
        advance_seqno(&database)?;
        let image = database
            .keyspace(&image_name(generation), image_options)
            .map_err(io_error)?;
        Ok((database, image))
    }

    /// Names a complete image in the manifest: from here on it is the newest. Where it is but a layer, it
    /// stands on the newest before, at log index `since`. Blocks.
    pub fn publish(
        &self,
        (database, image): (&Database, &Keyspace),
        (origin, received): (Origin, bool),
        since: Option<u64>,
        runs_written: WrittenRuns,
    ) -> io::Result<CheckpointMeta> {
        let (mut layers, mut images) = (Vec::new(), Vec::new());
        if !runs_written.layer.inherited.is_empty() {
            let previous = self.pinned();
            let previous = previous.filter(|(meta, _)| Some(meta.origin.index) == since);
            let Some((meta, pinned)) = previous else {
                let reason = "the base of this incremental checkpoint has changed: this is a bug";
                return Err(io::Error::other(reason));
            };
            (layers, images) = (meta.layers, pinned);
        }
        let generation = runs_written.layer.generation;
        layers.push(runs_written.layer);
        images.push(image.clone());
        let meta = CheckpointMeta {
            origin,
            generation,
            entries: runs_written.entries,
            received,
            layers,
        };
        let manifest = database
            .keyspace(MANIFEST, KeyspaceCreateOptions::default)
            .map_err(io_error)?;
        manifest.insert(NEWEST, meta.to_bytes()).map_err(io_error)?;
        flush(database, &manifest)?;
        *self.newest.lock() = Some(Newest {
            meta: meta.clone(),
            images: Some(images),
        });
        Ok(meta)
    }

    /// Repeats a failed [`CheckpointDb::publish`] of a received image, on a reopened database. Blocks.
    pub fn republish(
        &self,
        origin: Origin,
        runs_written: WrittenRuns,
    ) -> io::Result<CheckpointMeta> {
        self.discard();
        let database = self.database().map_err(reopen_error)?;
        let name = runs_written.layer.image_name();
        if !database.keyspace_exists(&name) {
            return Err(io::Error::other(format!("{name} is missing")));
        }
        let image = database.keyspace(&name, image_options).map_err(io_error)?;
        self.publish((&database, &image), (origin, true), None, runs_written)
    }

    /// Whether a failure has closed the database.
    pub fn is_closed(&self) -> bool {
        self.database.lock().is_none()
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// What the storage engine could not read, as an error of a start.
    pub fn fatal(&self, error: fjall::Error) -> Fatal {
        fatal(&self.dir, error)
    }

    /// Removes every image that the manifest does not name. Blocks.
    pub fn sweep(&self) -> io::Result<()> {
        let database = self.database().map_err(reopen_error)?;
        let layers = self.newest().map_or(Vec::new(), |meta| meta.layers);
        let live: Vec<String> = layers.iter().map(Layer::image_name).collect();
        for name in database.list_keyspace_names() {
            if *name == *MANIFEST || live.iter().any(|live| **live == *name) {
                continue;
            }
            let image = database.keyspace(&name, image_options).map_err(io_error)?;
            database.delete_keyspace(image).map_err(io_error)?;
        }
        Ok(())
    }
}

/// Rows are only ever read in order, and seldom: no filters, and runs stay as they are.
pub(super) fn image_options() -> KeyspaceCreateOptions {
    KeyspaceCreateOptions::default()
        .expect_point_read_hits(true)
        .compaction_strategy(Arc::new(Leveled::default().with_l0_threshold(u8::MAX)))
}

/// Raises the storage engine's sequence numbers, durably, above those of every keyspace that was
/// created or removed so far.
///
/// The engine (fjall 3.1.13) keeps its list of keyspaces in rows with sequence numbers too, but on
/// opening counts on from the numbers in the keyspaces alone. What it removed since the last write
/// into one that stays has a higher number then; the next keyspace gets the number, and the
/// identity, of the removed one, is hidden by its tombstone, and is gone at the next opening.
pub(super) fn advance_seqno(database: &Database) -> io::Result<()> {
    let manifest = database
        .keyspace(MANIFEST, KeyspaceCreateOptions::default)
        .map_err(io_error)?;
    for _ in 0..SEQNO_WRITES {
        manifest.insert(SEQNO_KEY, []).map_err(io_error)?;
    }
    database.persist(PersistMode::SyncAll).map_err(io_error)
}

/// Syncs what was written, then has it moved from the journal into tables: those are what a start
/// reads, and a journal that is damaged loses its tail silently.
pub(super) fn flush(database: &Database, keyspace: &Keyspace) -> io::Result<()> {
    database::flush(database, keyspace).map_err(io_error)
}

fn open_database(dir: &Path) -> Result<Database, Fatal> {
    database::open(dir, |builder| {
        builder
            .worker_threads(WORKER_THREADS)
            .cache_size(CACHE_BYTES)
            .max_journaling_size(JOURNAL_BYTES)
            .max_cached_files(Some(crate::rt::descriptor_budget().cached_files()))
    })
}

fn read_manifest(dir: &Path, database: &Database) -> Result<Option<Newest>, Fatal> {
    let corrupt = |what: String| Fatal::Corrupt {
        what: format!("checkpoint {}: {what}", dir.display()),
    };
    if !database.keyspace_exists(MANIFEST) {
        return Ok(None);
    }
    let manifest = database
        .keyspace(MANIFEST, KeyspaceCreateOptions::default)
        .map_err(|error| fatal(dir, error))?;
    let Some(row) = manifest.get(NEWEST).map_err(|error| fatal(dir, error))? else {
        return Ok(None);
    };
    let meta = CheckpointMeta::from_bytes(&row)
        .map_err(|reason| corrupt(format!("row {NEWEST} of {MANIFEST}: {}", reason.0)))?;
    let open = |layer: &Layer| {
        let name = layer.image_name();
        if !database.keyspace_exists(&name) {
            return Err(corrupt(format!("{name} is missing")));
        }
        database
            .keyspace(&name, image_options)
            .map_err(|error| fatal(dir, error))
    };
    Ok(Some(Newest {
        images: Some(meta.layers.iter().map(open).collect::<Result<_, _>>()?),
        meta,
    }))
}
