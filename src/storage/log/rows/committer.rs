//! The thread that writes the Raft log to its fjall database. "Commit" here means a fjall commit, not a Raft commit.
//! fjall syncs while it holds a lock and may sleep, so async executors must not call it.
//!
//! The thread checks for disk space before each commit. fjall's background threads may still run out of space or
//! descriptors, which *poisons* the database: it rejects all further writes. The database is then reopened, and checked
//! for missing rows.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crossbeam::channel::{Receiver, Sender, bounded};
use fjall::{Keyspace, OwnedWriteBatch, PersistMode};
use futures::channel::oneshot;

use super::end::EndFile;
use super::engine::FjallEngine;
use super::recovery::{
    DATABASE_DIR, PURGED_KEY, RecoveredRows, decode_position, encode_position, encode_row,
};
use crate::base::disk;
use crate::base::error::Fatal;
use crate::base::limits::{
    FJALL_LOG_PAUSE_FREE_BYTES, FJALL_LOG_REOPENS_MAX, FJALL_LOG_REOPENS_WINDOW_MS,
    LOG_RESERVE_BYTES,
};
use crate::base::sync::Mutex;
use crate::rt;
use crate::storage::log::Position;
use crate::storage::log::fault::{self, DiskAccess, FaultHook};
use crate::storage::log::queue::Operation;
use crate::storage::log::space::Priority;
use crate::storage::lsm::{fatal_to_io_error, to_io_error};

/// Log operations that are written in one fjall commit (group commit). If they are all empty appends, the commit only
/// syncs.
pub(super) struct CommitGroup {
    pub(super) operations: Vec<Operation>,
    /// The total size of the payloads.
    pub(super) bytes: u64,
    pub(super) priority: Priority,
    pub(super) sync: bool,
}

/// The end index and total size of the stored rows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct RowSummary {
    /// One past the last stored or purged index.
    pub(super) end_index: u64,
    /// The total size of the rows' values.
    pub(super) bytes: u64,
}

/// Why a [`CommitGroup`] was not committed.
pub(super) enum CommitError {
    /// Space or descriptors ran out. Nothing has changed, and the commit may be retried.
    ResourceExhausted(io::Error),
    /// Any other error. The commit must not be retried.
    Failure(io::Error),
}

type ResultSender = oneshot::Sender<Result<RowSummary, CommitError>>;

/// The fjall keyspace that holds the log's rows. It is shared with readers, which hold the lock while they read. `None`
/// while the database is closed.
pub(super) type SharedRows = Arc<Mutex<Option<Keyspace>>>;

/// Handle to the committer thread. Dropping it waits for the commit in flight.
pub(super) struct Committer {
    pub(super) rows: SharedRows,
    group_sender: Option<Sender<(CommitGroup, ResultSender)>>,
    thread: Option<JoinHandle<()>>,
}

impl Committer {
    pub(super) fn start(
        directory: &Path,
        recovered: RecoveredRows,
        fault_hook: Option<FaultHook>,
    ) -> io::Result<Self> {
        // A capacity of 1 suffices: the log's writer task awaits each commit before it sends the next.
        let (group_sender, inbox) = bounded(1);
        let rows = Arc::new(Mutex::new(Some(recovered.engine.rows.clone())));
        let worker = Worker {
            path: directory.join(DATABASE_DIR),
            has_uncompacted_purge: recovered.purged.is_some(),
            purged_index: recovered.purged.map(|purged| purged.index),
            engine: Some(recovered.engine),
            rows: rows.clone(),
            end_file: recovered.end_file,
            row_sizes: recovered.row_sizes,
            row_summary: recovered.row_summary,
            background_failures: (0, Instant::now()),
            fault_hook,
        };
        let thread = rt::spawn_thread("log-rows", move || worker.run(&inbox))?;
        Ok(Committer {
            rows,
            group_sender: Some(group_sender),
            thread: Some(thread),
        })
    }

    pub(super) fn send(
        &self,
        group: CommitGroup,
    ) -> oneshot::Receiver<Result<RowSummary, CommitError>> {
        let (reply, receiver) = oneshot::channel();
        if let Some(group_sender) = &self.group_sender {
            // If the thread has exited, the reply sender is dropped, which the caller sees.
            let _ = group_sender.try_send((group, reply));
        }
        receiver
    }
}

impl Drop for Committer {
    fn drop(&mut self) {
        self.group_sender = None;
        if let Some(thread) = self.thread.take() {
            // A panic in the thread has already failed the pending commit.
            let _ = thread.join();
        }
        self.rows.lock().take();
    }
}

/// The state of the committer thread.
struct Worker {
    path: PathBuf,
    /// `None` after a failure, until the database is reopened.
    engine: Option<FjallEngine>,
    rows: SharedRows,
    end_file: EndFile,
    /// The size of each row's value, oldest first. The last belongs to index `row_summary.end_index - 1`.
    row_sizes: VecDeque<u64>,
    row_summary: RowSummary,
    purged_index: Option<u64>,
    /// Whether purged rows may still take up disk space, which a compaction would free.
    has_uncompacted_purge: bool,
    /// The number of recent fjall flush or compaction failures that were not due to a lack of disk space or file
    /// descriptors, and the time of the last one.
    background_failures: (u32, Instant),
    fault_hook: Option<FaultHook>,
}

impl Worker {
    fn run(mut self, inbox: &Receiver<(CommitGroup, ResultSender)>) {
        while let Ok((group, reply)) = inbox.recv() {
            let is_sync = group.operations.iter().all(is_empty_append);
            let access = match (is_sync, group.sync) {
                (true, _) => DiskAccess::Sync,
                (false, true) => DiskAccess::WriteDurable,
                (false, false) => DiskAccess::Write,
            };
            let result = fault::run_hook(&self.fault_hook, access).map_err(CommitError::Failure);
            let result = result.and_then(|()| match self.commit(&group) {
                Ok(()) => Ok(self.row_summary),
                Err(error) if disk::is_resource_exhausted(&error) => {
                    Err(CommitError::ResourceExhausted(error))
                }
                Err(error) => Err(CommitError::Failure(error)),
            });
            let is_committed = result.is_ok();
            // The receiver is gone if the log is being dropped.
            let _ = reply.send(result);
            let is_purge = |operation| matches!(operation, &Operation::Purge(_));
            if is_committed
                && group.operations.iter().any(is_purge)
                && let Err(error) = self.reclaim_space()
            {
                // The next commit finds out whether the database is usable.
                tracing::warn!("cannot compact the log's database: {error}");
            }
        }
    }

    fn commit(&mut self, group: &CommitGroup) -> io::Result<()> {
        loop {
            let engine = self.ensure_space(group)?;
            // Save the row sizes for a rollback, but only in the rare case that this commit removes rows.
            let removes = |operation| !matches!(operation, &Operation::Append(_));
            let sizes = group
                .operations
                .iter()
                .any(removes)
                .then(|| self.row_sizes.clone());
            let before = (self.row_summary, self.purged_index, self.row_sizes.len());
            let written = self.write(&engine, group);
            let error = match written.map(|()| {
                self.end_file
                    .update_after_commit(self.row_summary.end_index, group.sync)
            }) {
                Ok(Ok(())) => {
                    self.engine = Some(engine);
                    return Ok(());
                }
                // Updating the `end` file failed. The commit may be retried, so roll back the in-memory state as if the
                // database write had failed.
                Ok(Err(error)) => error.into(),
                Err(error) => error,
            };
            (self.row_summary, self.purged_index) = (before.0, before.1);
            match sizes {
                Some(sizes) => self.row_sizes = sizes,
                None => self.row_sizes.truncate(before.2),
            }
            self.handle_failure(engine, error)?;
        }
    }

    /// Handles a database error, closing the database if it is poisoned or short of resources. Returns `Ok` if the
    /// database should be reopened immediately.
    fn handle_failure(&mut self, engine: FjallEngine, error: fjall::Error) -> io::Result<()> {
        // fjall does not report a background thread's error, so infer the cause now, while that thread's unfinished
        // files still take up space.
        let is_poisoned = matches!(error, fjall::Error::Poisoned);
        let is_full = disk::free_bytes(&self.path) < engine.disk_bytes();
        let probe = File::open(&self.path).map(drop);
        let error = to_io_error(error);
        if !is_poisoned && !disk::is_resource_exhausted(&error) {
            // Keep the database open for reads.
            self.engine = Some(engine);
            return Err(error);
        }
        self.close_database(engine);
        if !is_poisoned {
            return Err(error);
        }
        let (count, last) = self.background_failures;
        let is_recent = last.elapsed() < Duration::from_millis(FJALL_LOG_REOPENS_WINDOW_MS);
        if !is_full && probe.is_ok() {
            self.background_failures = (if is_recent { count + 1 } else { 1 }, Instant::now());
        }
        tracing::warn!("a flush or compaction of the log's database failed: reopening it");
        match self.background_failures.0 > FJALL_LOG_REOPENS_MAX {
            true => Err(error),
            // Report a full disk, so that the log waits: a database reopened now would fail again.
            false if is_full => Err(io::Error::from_raw_os_error(libc::ENOSPC)),
            false => probe,
        }
    }

    fn close_database(&mut self, engine: FjallEngine) {
        self.rows.lock().take();
        drop(engine);
    }

    /// Reopens the database with `open`. Fails if committed rows are missing, and removes any uncommitted ones.
    fn reopen(&mut self, open: fn(&Path) -> Result<FjallEngine, Fatal>) -> io::Result<FjallEngine> {
        let engine = open(&self.path).map_err(fatal_to_io_error)?;
        let purged = engine.state.get(PURGED_KEY).map_err(to_io_error)?;
        let purged = purged.and_then(|row| decode_position(&row));
        let last = engine.rows.last_key_value().map(fjall::Guard::key);
        let last = last.transpose().map_err(to_io_error)?;
        let last = last.and_then(|key| Some(u64::from_be_bytes((*key).try_into().ok()?)));
        let end = last
            .max(purged.map(|purged| purged.index))
            .map_or(0, |last| last + 1);
        if end < self.end_file.committed_end() {
            let reason = format!("the entries from index {end} on did not reach the disk");
            return Err(io::Error::other(reason));
        }
        // The commit that failed may have reached the journal.
        let mut batch = engine.database.batch();
        for row in engine
            .rows
            .range(self.row_summary.end_index.to_be_bytes()..)
        {
            batch.remove(&engine.rows, row.key().map_err(to_io_error)?);
        }
        batch.commit().map_err(to_io_error)?;
        *self.rows.lock() = Some(engine.rows.clone());
        Ok(engine)
    }

    /// Takes the engine out of `self`, after reopening or compacting it as needed to make space for `group`.
    fn ensure_space(&mut self, group: &CommitGroup) -> io::Result<FjallEngine> {
        loop {
            let engine = match self.engine.take() {
                Some(engine) => engine,
                None => self.reopen(FjallEngine::open)?,
            };
            let free_bytes = disk::free_bytes(&self.path);
            // Require twice the payload size: fjall writes each row to its journal, and again to an SSTable.
            let needed_bytes = match group.priority {
                Priority::Data => 2 * group.bytes + engine.unflushed_bytes() + LOG_RESERVE_BYTES,
                _ if group.operations.iter().all(is_empty_append) => 0,
                priority => priority.min_free_bytes(),
            };
            if engine.may_resume(free_bytes) {
                self.close_database(engine);
                self.engine = Some(self.reopen(FjallEngine::open_unpaused)?);
            } else if free_bytes < needed_bytes && self.is_worth_compacting(&engine, free_bytes) {
                self.compact(engine)?;
            } else if free_bytes < needed_bytes {
                self.engine = Some(engine);
                return Err(io::Error::from_raw_os_error(libc::ENOSPC));
            } else {
                return Ok(engine);
            }
        }
    }

    /// Whether there is enough free space to rewrite the live rows, and a compaction would free more space than the
    /// live rows occupy.
    fn is_worth_compacting(&self, engine: &FjallEngine, free_bytes: u64) -> bool {
        let live_bytes = self.row_summary.bytes;
        self.has_uncompacted_purge
            && live_bytes < free_bytes
            && 2 * live_bytes < engine.disk_bytes()
    }

    /// Compacts after a purge if disk space is low. Otherwise fjall's own compactions suffice.
    fn reclaim_space(&mut self) -> io::Result<()> {
        let Some(engine) = self.engine.take() else {
            return Ok(());
        };
        let free_bytes = disk::free_bytes(&self.path);
        // Appends wait during a compaction, so a large database is compacted only if the disk is nearly full.
        let disk_bytes = engine.disk_bytes();
        let is_tight = free_bytes < (4 * disk_bytes).min(disk_bytes + FJALL_LOG_PAUSE_FREE_BYTES);
        if is_tight && self.is_worth_compacting(&engine, free_bytes) {
            return self.compact(engine);
        }
        self.engine = Some(engine);
        Ok(())
    }

    fn compact(&mut self, mut engine: FjallEngine) -> io::Result<()> {
        self.has_uncompacted_purge = false;
        if engine.is_paused() {
            if let Err(error) = engine.flush_while_paused() {
                return self.handle_failure(engine, error);
            }
            self.close_database(engine);
            engine = self.reopen(FjallEngine::open_unpaused)?;
        }
        match engine.compact() {
            Ok(()) => self.engine = Some(engine),
            Err(error) => self.handle_failure(engine, error)?,
        }
        Ok(())
    }

    fn write(&mut self, engine: &FjallEngine, group: &CommitGroup) -> fjall::Result<()> {
        engine.wait_for_memtable_capacity()?;
        let mode = match group.sync {
            true => PersistMode::SyncData,
            false => PersistMode::Buffer,
        };
        let mut batch = engine.database.batch().durability(Some(mode));
        for operation in &group.operations {
            match operation {
                Operation::Append(records) => {
                    for record in records {
                        let value = encode_row(record);
                        self.row_sizes.push_back(value.len() as u64);
                        self.row_summary.bytes += value.len() as u64;
                        self.row_summary.end_index = record.position.index + 1;
                        batch.insert(&engine.rows, record.position.index.to_be_bytes(), value);
                    }
                }
                Operation::Truncate(last) => self.truncate(engine, &mut batch, *last)?,
                Operation::Purge(through) => self.purge(engine, &mut batch, *through),
            }
        }
        match batch.is_empty() {
            true => engine.database.persist(mode),
            false => batch.commit(),
        }
    }

    fn truncate(
        &mut self,
        engine: &FjallEngine,
        batch: &mut OwnedWriteBatch,
        last: Option<Position>,
    ) -> io::Result<()> {
        let keep = last.map_or(0, |last| last.index + 1);
        let floor = self.purged_index.map_or(0, |purged| purged + 1);
        let end = keep.max(floor);
        if end >= self.row_summary.end_index {
            return Ok(());
        }
        self.end_file.lower_indexes(end)?;
        let start = self.row_summary.end_index - self.row_sizes.len() as u64;
        for index in end.max(start)..self.row_summary.end_index {
            batch.remove(&engine.rows, index.to_be_bytes());
            self.row_summary.bytes -= self.row_sizes.pop_back().unwrap_or(0);
        }
        self.row_summary.end_index = end;
        Ok(())
    }

    fn purge(&mut self, engine: &FjallEngine, batch: &mut OwnedWriteBatch, through: Position) {
        if self
            .purged_index
            .is_some_and(|purged| purged >= through.index)
        {
            return;
        }
        (self.purged_index, self.has_uncompacted_purge) = (Some(through.index), true);
        batch.insert(&engine.state, PURGED_KEY, encode_position(through));
        let start = self.row_summary.end_index - self.row_sizes.len() as u64;
        for index in start..self.row_summary.end_index.min(through.index + 1) {
            batch.remove(&engine.rows, index.to_be_bytes());
            self.row_summary.bytes -= self.row_sizes.pop_front().unwrap_or(0);
        }
        self.row_summary.end_index = self.row_summary.end_index.max(through.index + 1);
    }
}

fn is_empty_append(operation: &Operation) -> bool {
    matches!(operation, Operation::Append(records) if records.is_empty())
}
