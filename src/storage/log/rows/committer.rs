//! The thread that commits to the fjall log. fjall syncs while it holds a lock and may sleep, so executors must not
//! call it.
//!
//! The thread checks for disk space before each commit. fjall's background threads may still run out of space or
//! descriptors, which poisons the database. The database is then reopened, and its last index is verified.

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
use super::engine::Engine;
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
use crate::storage::log::Position;
use crate::storage::log::fault::{self, DiskAccess, FaultHook};
use crate::storage::log::queue::Operation;
use crate::storage::log::space::Priority;
use crate::storage::lsm::{reopen_error, to_io_error};

/// Operations that are committed together. A group that holds only empty appends is just a sync.
pub(super) struct CommitGroup {
    pub(super) operations: Vec<Operation>,
    /// The total size of the payloads.
    pub(super) bytes: u64,
    pub(super) priority: Priority,
    pub(super) sync: bool,
}

/// The end index and total size of the stored rows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct RowExtent {
    /// One past the last stored or purged index.
    pub(super) end_index: u64,
    /// Bytes of all values.
    pub(super) bytes: u64,
}

/// Why a group was not committed.
pub(super) enum CommitError {
    /// Space or descriptors ran out. Nothing has changed, and the commit may be retried.
    Shortage(io::Error),
    Failure(io::Error),
}

type ResultSender = oneshot::Sender<Result<RowExtent, CommitError>>;

/// The keyspace of log rows, shared with readers, which hold the lock while they read. `None` while the database is
/// closed.
pub(super) type SharedRows = Arc<Mutex<Option<Keyspace>>>;

/// Handle to the thread. Dropping it waits for the commit in flight.
pub(super) struct Committer {
    pub(super) rows: SharedRows,
    groups: Option<Sender<(CommitGroup, ResultSender)>>,
    thread: Option<JoinHandle<()>>,
}

impl Committer {
    pub(super) fn start(
        directory: &Path,
        recovered: RecoveredRows,
        faults: Option<FaultHook>,
    ) -> io::Result<Self> {
        // Only one group is in flight, because the log's task awaits each.
        let (groups, inbox) = bounded(1);
        let rows = Arc::new(Mutex::new(Some(recovered.engine.rows.clone())));
        let worker = Worker {
            path: directory.join(DATABASE_DIR),
            has_garbage: recovered.purged.is_some(),
            purged_index: recovered.purged.map(|purged| purged.index),
            engine: Some(recovered.engine),
            rows: rows.clone(),
            end_file: recovered.end_file,
            row_sizes: recovered.row_sizes,
            extent: recovered.extent,
            unexplained_failures: (0, Instant::now()),
            faults,
        };
        let thread = std::thread::Builder::new()
            .name("log-rows".to_owned())
            .spawn(move || worker.run(&inbox))?;
        Ok(Committer {
            rows,
            groups: Some(groups),
            thread: Some(thread),
        })
    }

    pub(super) fn send(
        &self,
        group: CommitGroup,
    ) -> oneshot::Receiver<Result<RowExtent, CommitError>> {
        let (reply, receiver) = oneshot::channel();
        if let Some(groups) = &self.groups {
            // If the thread has exited, the reply sender is dropped, which the caller sees.
            let _ = groups.try_send((group, reply));
        }
        receiver
    }
}

impl Drop for Committer {
    fn drop(&mut self) {
        self.groups = None;
        if let Some(thread) = self.thread.take() {
            // A panic in the thread has already failed the pending commit.
            let _ = thread.join();
        }
        self.rows.lock().take();
    }
}

struct Worker {
    path: PathBuf,
    /// `None` after a failure, until the database is reopened.
    engine: Option<Engine>,
    rows: SharedRows,
    end_file: EndFile,
    /// The size of each row's value, oldest first. The last belongs to index `extent.end_index - 1`.
    row_sizes: VecDeque<u64>,
    extent: RowExtent,
    purged_index: Option<u64>,
    /// Rows were purged since the last compaction.
    has_garbage: bool,
    /// The number of recent background failures that no shortage explains, and the time of the last.
    unexplained_failures: (u32, Instant),
    faults: Option<FaultHook>,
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
            let result = fault::check(&self.faults, access).map_err(CommitError::Failure);
            let result = result.and_then(|()| match self.commit(&group) {
                Ok(()) => Ok(self.extent),
                Err(error) if disk::is_shortage(&error) => Err(CommitError::Shortage(error)),
                Err(error) => Err(CommitError::Failure(error)),
            });
            // The receiver is gone if the log is being dropped.
            let is_committed = result.is_ok();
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
            // Save the row sizes for a rollback, but only for the rare group that removes rows.
            let removes = |operation| !matches!(operation, &Operation::Append(_));
            let sizes = group
                .operations
                .iter()
                .any(removes)
                .then(|| self.row_sizes.clone());
            let before = (self.extent, self.purged_index, self.row_sizes.len());
            let written = self.write(&engine, group);
            let error = match written.map(|()| {
                self.end_file
                    .record_commit(self.extent.end_index, group.sync)
            }) {
                Ok(Ok(())) => {
                    self.engine = Some(engine);
                    return Ok(());
                }
                // Updating the `end` file failed. The group may be retried, so roll it back as if the database write
                // had failed.
                Ok(Err(error)) => error.into(),
                Err(error) => error,
            };
            (self.extent, self.purged_index) = (before.0, before.1);
            match sizes {
                Some(sizes) => self.row_sizes = sizes,
                None => self.row_sizes.truncate(before.2),
            }
            self.handle_failure(engine, error)?;
        }
    }

    /// Handles a database error, closing the database if it is poisoned or short of resources. Returns `Ok` if the
    /// database should be reopened immediately.
    fn handle_failure(&mut self, engine: Engine, error: fjall::Error) -> io::Result<()> {
        // fjall does not report a background thread's error, so infer it now, while that thread's unfinished files
        // still take up space.
        let is_poisoned = matches!(error, fjall::Error::Poisoned);
        let is_full = disk::free_bytes(&self.path) < engine.disk_bytes();
        let probe = File::open(&self.path).map(drop);
        let error = to_io_error(error);
        if !is_poisoned && !disk::is_shortage(&error) {
            // Keep the database open for reads.
            self.engine = Some(engine);
            return Err(error);
        }
        self.close(engine);
        if !is_poisoned {
            return Err(error);
        }
        let (count, last) = self.unexplained_failures;
        let is_recent = last.elapsed() < Duration::from_millis(FJALL_LOG_REOPENS_WINDOW_MS);
        if !is_full && probe.is_ok() {
            self.unexplained_failures = (if is_recent { count + 1 } else { 1 }, Instant::now());
        }
        tracing::warn!("a flush or compaction of the log's database failed: reopening it");
        match self.unexplained_failures.0 > FJALL_LOG_REOPENS_MAX {
            true => Err(error),
            // Report a full disk, so that the log waits: a database reopened now would fail again.
            false if is_full => Err(io::Error::from_raw_os_error(libc::ENOSPC)),
            false => probe,
        }
    }

    fn close(&mut self, engine: Engine) {
        self.rows.lock().take();
        drop(engine);
    }

    /// Reopens the database with `open`. Fails if committed rows are missing, and removes any uncommitted ones.
    fn reopen(&mut self, open: fn(&Path) -> Result<Engine, Fatal>) -> io::Result<Engine> {
        let engine = open(&self.path).map_err(reopen_error)?;
        let purged = engine.state.get(PURGED_KEY).map_err(to_io_error)?;
        let purged = purged.and_then(|row| decode_position(&row));
        let last = engine.rows.last_key_value().map(fjall::Guard::key);
        let last = last.transpose().map_err(to_io_error)?;
        let last = last.and_then(|key| Some(u64::from_be_bytes((*key).try_into().ok()?)));
        let end = last
            .max(purged.map(|purged| purged.index))
            .map_or(0, |last| last + 1);
        if end < self.end_file.committed() {
            let reason = format!("the entries from index {end} on did not reach the disk");
            return Err(io::Error::other(reason));
        }
        // The commit that failed may have reached the journal.
        let mut batch = engine.database.batch();
        for row in engine.rows.range(self.extent.end_index.to_be_bytes()..) {
            batch.remove(&engine.rows, row.key().map_err(to_io_error)?);
        }
        batch.commit().map_err(to_io_error)?;
        *self.rows.lock() = Some(engine.rows.clone());
        Ok(engine)
    }

    /// Takes the engine out of `self`, after reopening or compacting it as needed to make space for `group`.
    fn ensure_space(&mut self, group: &CommitGroup) -> io::Result<Engine> {
        loop {
            let engine = match self.engine.take() {
                Some(engine) => engine,
                None => self.reopen(Engine::open)?,
            };
            let free_bytes = disk::free_bytes(&self.path);
            // A row is written to the journal, and later to a table.
            let needed_bytes = match group.priority {
                Priority::Data => 2 * group.bytes + engine.unflushed_bytes() + LOG_RESERVE_BYTES,
                _ if group.operations.iter().all(is_empty_append) => 0,
                priority => priority.reserve_bytes(),
            };
            if engine.may_resume(free_bytes) {
                self.close(engine);
                self.engine = Some(self.reopen(Engine::open_running)?);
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

    /// Whether there is enough free space to rewrite the live rows, and a compaction would free more space than they
    /// take.
    fn is_worth_compacting(&self, engine: &Engine, free_bytes: u64) -> bool {
        let live_bytes = self.extent.bytes;
        self.has_garbage && live_bytes < free_bytes && 2 * live_bytes < engine.disk_bytes()
    }

    /// Compacts after a purge if disk space is low. Otherwise fjall's own compactions suffice.
    fn reclaim_space(&mut self) -> io::Result<()> {
        let Some(engine) = self.engine.take() else {
            return Ok(());
        };
        let free_bytes = disk::free_bytes(&self.path);
        // Appends wait meanwhile, so a large database is compacted only when it has to be.
        let disk_bytes = engine.disk_bytes();
        let is_tight = free_bytes < (4 * disk_bytes).min(disk_bytes + FJALL_LOG_PAUSE_FREE_BYTES);
        if is_tight && self.is_worth_compacting(&engine, free_bytes) {
            return self.compact(engine);
        }
        self.engine = Some(engine);
        Ok(())
    }

    fn compact(&mut self, mut engine: Engine) -> io::Result<()> {
        self.has_garbage = false;
        if engine.is_paused() {
            if let Err(error) = engine.flush_paused() {
                return self.handle_failure(engine, error);
            }
            self.close(engine);
            engine = self.reopen(Engine::open_running)?;
        }
        match engine.compact() {
            Ok(()) => self.engine = Some(engine),
            Err(error) => self.handle_failure(engine, error)?,
        }
        Ok(())
    }

    fn write(&mut self, engine: &Engine, group: &CommitGroup) -> fjall::Result<()> {
        engine.await_capacity()?;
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
                        self.extent.bytes += value.len() as u64;
                        self.extent.end_index = record.position.index + 1;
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
        engine: &Engine,
        batch: &mut OwnedWriteBatch,
        last: Option<Position>,
    ) -> io::Result<()> {
        let keep = last.map_or(0, |last| last.index + 1);
        let floor = self.purged_index.map_or(0, |purged| purged + 1);
        let end = keep.max(floor);
        if end >= self.extent.end_index {
            return Ok(());
        }
        self.end_file.lower_to(end)?;
        let start = self.extent.end_index - self.row_sizes.len() as u64;
        for index in end.max(start)..self.extent.end_index {
            batch.remove(&engine.rows, index.to_be_bytes());
            self.extent.bytes -= self.row_sizes.pop_back().unwrap_or(0);
        }
        self.extent.end_index = end;
        Ok(())
    }

    fn purge(&mut self, engine: &Engine, batch: &mut OwnedWriteBatch, through: Position) {
        if self
            .purged_index
            .is_some_and(|purged| purged >= through.index)
        {
            return;
        }
        (self.purged_index, self.has_garbage) = (Some(through.index), true);
        batch.insert(&engine.state, PURGED_KEY, encode_position(through));
        let start = self.extent.end_index - self.row_sizes.len() as u64;
        for index in start..self.extent.end_index.min(through.index + 1) {
            batch.remove(&engine.rows, index.to_be_bytes());
            self.extent.bytes -= self.row_sizes.pop_front().unwrap_or(0);
        }
        self.extent.end_index = self.extent.end_index.max(through.index + 1);
    }
}

fn is_empty_append(operation: &Operation) -> bool {
    matches!(operation, Operation::Append(records) if records.is_empty())
}
