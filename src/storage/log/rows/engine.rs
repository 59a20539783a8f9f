//! The log's fjall database, and how its disk space is reclaimed.
//!
//! A removed row keeps its space in the journal and the tables, and fjall needs more space to flush and compact it
//! away. If that fails in the background, the database is *poisoned*: it rejects all further writes. So on a nearly
//! full disk it is opened *paused*, that is, without background threads, until a purge has made most rows obsolete.

use std::path::Path;
use std::time::Duration;

use fjall::{AbstractTree, Database, Keyspace, KeyspaceCreateOptions, PersistMode};

use crate::base::disk;
use crate::base::error::Fatal;
use crate::base::limits::FJALL_LOG_PAUSE_FREE_BYTES;
use crate::storage::lsm::{self, to_fatal};

use super::recovery::PURGED_KEY;

/// The number of fjall's background threads for flushes and compactions.
const WORKER_THREADS: usize = 2;

/// fjall stalls commits at this many unflushed memtables, and at about this many sorted runs in level 0 of the LSM
/// tree.
const SEALED_MEMTABLES_MAX: usize = 4;
const LEVEL_0_RUNS_MAX: usize = 20;

/// The open fjall database and its two keyspaces.
pub(super) struct FjallEngine {
    pub(super) database: Database,
    /// One row per log record.
    pub(super) rows: Keyspace,
    /// Holds a single row: the position of the last purged record.
    pub(super) state: Keyspace,
    /// While paused: the free space at which the background threads may run again.
    resume_free_bytes: Option<u64>,
}

impl FjallEngine {
    /// Opens the database. It is paused if the disk may lack the space for background flushes and compactions. Blocks.
    pub(super) fn open(path: &Path) -> Result<FjallEngine, Fatal> {
        let needed_bytes = lsm::allocated_bytes(path)
            .unwrap_or(0)
            .min(FJALL_LOG_PAUSE_FREE_BYTES);
        if disk::free_bytes(path) < needed_bytes {
            let engine = FjallEngine::open_database(path, Some(2 * needed_bytes))?;
            let blocks = |keyspace: &Keyspace| {
                keyspace.sealed_memtable_count() >= SEALED_MEMTABLES_MAX
                    || keyspace.tree.l0_run_count() >= LEVEL_0_RUNS_MAX
            };
            if !blocks(&engine.rows) && !blocks(&engine.state) {
                return Ok(engine);
            }
        }
        FjallEngine::open_unpaused(path)
    }

    /// Opens the database with its background threads. Blocks.
    pub(super) fn open_unpaused(path: &Path) -> Result<FjallEngine, Fatal> {
        FjallEngine::open_database(path, None)
    }

    fn open_database(path: &Path, resume_free_bytes: Option<u64>) -> Result<FjallEngine, Fatal> {
        let threads = resume_free_bytes.map_or(WORKER_THREADS, |_| 0);
        let database = lsm::open(path, |builder| builder.worker_threads_unchecked(threads))?;
        let keyspace = |name| {
            let keyspace = database.keyspace(name, KeyspaceCreateOptions::default);
            keyspace.map_err(|error| to_fatal(path, error))
        };
        Ok(FjallEngine {
            rows: keyspace("log")?,
            state: keyspace("state")?,
            database,
            resume_free_bytes,
        })
    }

    /// Waits until a commit would no longer stall on a memtable flush. Waiting inside fjall instead would hang forever
    /// if that flush fails.
    ///
    /// # Errors
    /// `Poisoned` if the flush fails.
    pub(super) fn wait_for_memtable_capacity(&self) -> fjall::Result<()> {
        while !self.is_paused() && self.rows.sealed_memtable_count() >= SEALED_MEMTABLES_MAX {
            self.database.persist(PersistMode::Buffer)?;
            std::thread::sleep(Duration::from_millis(2));
        }
        Ok(())
    }

    pub(super) fn is_paused(&self) -> bool {
        self.resume_free_bytes.is_some()
    }

    /// Whether the database is paused and `free_bytes` is enough to resume it.
    pub(super) fn may_resume(&self, free_bytes: u64) -> bool {
        self.resume_free_bytes
            .is_some_and(|bytes| free_bytes >= bytes)
    }

    /// The disk space that background flushes will take.
    pub(super) fn unflushed_bytes(&self) -> u64 {
        match self.is_paused() {
            true => 0,
            false => self.database.write_buffer_size(),
        }
    }

    /// The approximate size of the database on disk.
    pub(super) fn disk_bytes(&self) -> u64 {
        self.database.disk_space().unwrap_or(0)
    }

    /// Flushes all memtables of a paused database in a single pass, so that removed rows are never written to a table.
    pub(super) fn flush_while_paused(&self) -> fjall::Result<()> {
        let tree = &self.rows.tree;
        tree.rotate_memtable();
        tree.flush(&tree.get_flush_lock(), self.database.seqno())?;
        Ok(())
    }

    /// Frees the space of removed rows, except in the active journal, by rewriting the live rows. Must not be called
    /// while paused.
    pub(super) fn compact(&self) -> fjall::Result<()> {
        self.collect_garbage()?;
        lsm::flush(&self.database, &self.rows)?;
        // Collect garbage before compacting: fjall deletes a journal only while the tables contain the journal's newest
        // sequence number, and the compaction may drop the row that has it.
        self.collect_garbage()?;
        self.rows.major_compact()?;
        self.collect_garbage()
    }

    /// Makes fjall release old row versions, replaced tables and flushed journals. It does so only on a memtable
    /// rotation, so this rewrites one row and flushes it.
    fn collect_garbage(&self) -> fjall::Result<()> {
        let Some(purged) = self.state.get(PURGED_KEY)? else {
            return Ok(());
        };
        self.state.insert(PURGED_KEY, purged)?;
        lsm::flush(&self.database, &self.state)
    }
}
