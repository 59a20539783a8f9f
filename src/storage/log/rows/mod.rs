//! A log backend on fjall, slower than the segment log but built on an established engine.
//!
//! Each record, already a batch of commands, is one row. fjall calls block, so a dedicated thread (`committer`) writes
//! the rows. "Commit" in this module means a fjall commit, not a Raft commit. Records appended while a commit is in
//! flight are grouped into the next one.
//!
//! # Rows
//! - Keyspace `log`: the key is the log index (8 bytes, big-endian). The value is the term (8 bytes), the leader (8),
//!   the payload kind (1), a CRC-32 of the key and the rest of the value (4), and the payload. Numbers in the value are
//!   little-endian.
//! - Keyspace `state`: the key `purged` holds the term, leader and index of the last purged record.
//!
//! # The `end` file
//! fjall treats a corrupt journal as a torn one, and silently drops everything after the damage. To detect that, the
//! file `end` next to the database records the last committed and the last synced index. It is written after each
//! commit, without an fsync: killing the process cannot lose it, and a machine crash can only revert it to lower
//! indexes. Recovery rejects a log that ends before the synced index or, if the machine has not rebooted, before the
//! committed index.
//!
//! Format version 1 of `end`: one past the last committed index (8 bytes), one past the last synced index (8 bytes),
//! and a CRC-32 of both (4 bytes).
//!
//! fjall's own files are not inspected. A database that fjall cannot open counts as corrupt.

mod committer;
mod end;
mod engine;
mod recovery;

#[cfg(test)]
mod tests;

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::rc::{Rc, Weak};
use std::time::Duration;

use futures::channel::oneshot;
use futures::future::LocalBoxFuture;

use self::committer::{CommitError, CommitGroup, Committer, RowSummary};
use crate::base::disk;
use crate::base::error::Fatal;
use crate::base::limits;
use crate::rt;

use super::cache::LogCache;
use super::directory::DirectoryLock;
use super::failure_marker;
use super::fault::Poison;
use super::queue::{self, Operation, QueuedOperation};
use super::shutdown_marker::ShutdownMarker;
use super::signal::WakeSignal;
use super::space::{Priority, Shortage, Throttle};
use super::{
    AppendCallback, DiskSpace, Log, Options, Position, Record, Recovery, RecoveryProgress,
};

pub(super) use self::recovery::exists_in;

/// The fjall-backed log. See the module documentation.
pub struct RowLog {
    shared: Rc<Shared>,
}

/// The state shared by the log's handle and its writer task.
struct Shared {
    state: RefCell<State>,
    signal: Rc<WakeSignal>,
    committer: Committer,
    _lock: DirectoryLock,
}

struct State {
    cache: LogCache,
    queue: VecDeque<QueuedOperation>,
    /// The number of queued truncations. Until they are committed, the database may still hold the truncated rows.
    truncations_queued: usize,
    poison: Option<Poison>,
    /// The end index and size of the committed rows.
    row_summary: RowSummary,
    synced_index: u64,
    shutdown_marker: ShutdownMarker,
    throttle: Throttle,
}

impl RowLog {
    /// Opens or creates the log in `directory`; see [`super::open`].
    pub fn open(
        directory: &Path,
        options: Options,
        progress: &mut dyn FnMut(RecoveryProgress),
    ) -> Result<(Self, Recovery), Fatal> {
        let lock = DirectoryLock::acquire(directory)?;
        let has_failed = failure_marker::drop_cache_and_detect_failure(directory)?;
        let (mut shutdown_marker, mut last_shutdown) =
            ShutdownMarker::read(directory, options.boot_id.as_deref())?;
        last_shutdown.rebooted_or_write_failed |= has_failed;
        let recovered = recovery::recover(directory, last_shutdown, progress)?;
        let recovery = recovered.to_recovery_report(last_shutdown);
        shutdown_marker
            .mark_open(recovery.acked_records_may_be_lost)
            .and_then(|()| failure_marker::clear(directory))
            .map_err(|error| Fatal::io("writing to", directory, error))?;
        let cache = LogCache::new(
            recovered.purged,
            recovered.last,
            recovered.first_index,
            options.cached_bytes_max,
        );
        let signal = Rc::new(WakeSignal::default());
        let shared = Rc::new(Shared {
            state: RefCell::new(State {
                synced_index: cache.last().map_or(0, |last| last.index),
                cache,
                queue: VecDeque::new(),
                truncations_queued: 0,
                poison: None,
                row_summary: recovered.row_summary,
                shutdown_marker,
                throttle: Throttle::new(directory),
            }),
            signal: signal.clone(),
            committer: Committer::start(directory, recovered, options.fault_hook)
                .map_err(|error| Fatal::io("starting a thread for", directory, error))?,
            _lock: lock,
        });
        rt::spawn(writer_task(signal, Rc::downgrade(&shared)));
        Ok((RowLog { shared }, recovery))
    }

    fn enqueue(&self, operation: Operation, sync: bool, done: AppendCallback) {
        let refused = self.shared.state.borrow_mut().enqueue(QueuedOperation {
            operation,
            sync,
            done,
        });
        match refused {
            Some((done, error)) => done(Err(error)),
            None => self.shared.signal.raise(),
        }
    }

    /// Reads records from the database. Waits while the database is being reopened, or while no file descriptor is
    /// available to open a table file.
    async fn read_from_database(
        &self,
        range: Range<u64>,
        bytes_max: usize,
    ) -> io::Result<Vec<Record>> {
        loop {
            let (rows, range) = (self.shared.committer.rows.clone(), range.clone());
            let read = move || Some(recovery::read(rows.lock().as_ref()?, range, bytes_max));
            match rt::file::blocking(read).await {
                Some(Err(error)) if disk::is_out_of_descriptors(&error) => {}
                Some(result) => return result,
                // Only a commit reopens the database, so trigger one if the log is idle.
                None if self.shared.state.borrow().queue.is_empty() => drop(self.sync()),
                None => {}
            }
            if let Some(poison) = &self.shared.state.borrow().poison {
                return Err(poison.error());
            }
            rt::sleep(Duration::from_millis(limits::LOG_THROTTLE_POLL_MS)).await;
        }
    }

    fn enqueue_durable(&self, operation: Operation) -> LocalBoxFuture<'_, io::Result<()>> {
        let (sender, receiver) = oneshot::channel();
        // The change applies even if the caller has dropped its future.
        let done: AppendCallback = Box::new(move |result| drop(sender.send(result)));
        self.enqueue(operation, true, done);
        Box::pin(async move {
            receiver
                .await
                .unwrap_or_else(|_| Err(io::Error::other("the log was closed")))
        })
    }
}

impl Drop for RowLog {
    fn drop(&mut self) {
        // Wake the writer task, so that it sees the drop and exits.
        self.shared.signal.raise();
    }
}

impl State {
    fn enqueue(&mut self, queued: QueuedOperation) -> Option<(AppendCallback, io::Error)> {
        if let Some(poison) = &self.poison {
            return Some((queued.done, poison.error()));
        }
        match &queued.operation {
            Operation::Append(records) => self.cache.append(records),
            Operation::Truncate(last) => {
                self.cache.truncate_after(*last);
                self.truncations_queued += 1;
            }
            Operation::Purge(through) => self.cache.purge(*through),
        }
        self.queue.push_back(queued);
        None
    }

    /// Updates the state after a successful commit. `truncations` is the number of truncations in that commit.
    fn on_committed(&mut self, row_summary: RowSummary, synced: bool, truncations: usize) {
        self.row_summary = row_summary;
        self.truncations_queued -= truncations;
        let last = row_summary.end_index.saturating_sub(1);
        self.synced_index = self.synced_index.min(last);
        if synced {
            self.synced_index = last;
        }
        self.evict_cached_records();
    }

    /// Evicts old records from memory once they can be read from disk.
    fn evict_cached_records(&mut self) {
        if self.truncations_queued == 0 && self.row_summary.end_index > 0 {
            self.cache.evict(self.row_summary.end_index - 1);
        }
    }
}

/// The writer task: commits queued operations until the log is dropped.
async fn writer_task(signal: Rc<WakeSignal>, log: Weak<Shared>) {
    loop {
        {
            let Some(shared) = log.upgrade() else { return };
            while shared.commit_next_group().await {}
        }
        signal.wait().await;
    }
}

impl Shared {
    /// Writes the next queued operations in one commit. Returns false if the queue is empty.
    async fn commit_next_group(&self) -> bool {
        let bytes_max = limits::LOG_FRAME_BYTES_SOFT as u64;
        let (operations, bytes) = queue::dequeue_for_next_write(
            &mut self.state.borrow_mut().queue,
            payload_bytes,
            bytes_max,
        );
        if operations.is_empty() {
            return false;
        }
        let result = match self.commit(&operations, bytes).await {
            Ok(Some(shortage)) => {
                self.requeue_and_wait(operations, shortage).await;
                return true;
            }
            result => result.map(drop),
        };
        for queued in operations {
            (queued.done)(match &result {
                Ok(()) => Ok(()),
                Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
            });
        }
        true
    }

    /// Commits `operations`, or returns the lack of disk space or file descriptors that prevents it.
    async fn commit(
        &self,
        operations: &[QueuedOperation],
        bytes: u64,
    ) -> io::Result<Option<Shortage>> {
        let sync = operations.iter().any(|queued| queued.sync);
        let priority = queue::lowest_priority(operations);
        if let Some(Some(marking)) = (!sync).then(|| {
            self.state
                .borrow_mut()
                .shutdown_marker
                .allow_unsynced_acks()
        }) && let Err(error) = marking.await
        {
            return Err(set_poison(&mut self.state.borrow_mut(), &error));
        }
        let receiver = {
            let state = self.state.borrow_mut();
            if let Some(poison) = &state.poison {
                return Err(poison.error());
            }
            if !state.throttle.allows_write(priority) {
                return Ok(Some(Shortage::GrowthLimit));
            }
            self.committer.send(CommitGroup {
                operations: operations
                    .iter()
                    .map(|queued| queued.operation.clone())
                    .collect(),
                bytes,
                priority,
                sync,
            })
        };
        let thread_exited =
            || CommitError::Failure(io::Error::other("the log writer thread has exited"));
        let result = rt::file::receive_from_thread(receiver).await;
        let mut state = self.state.borrow_mut();
        match result.unwrap_or_else(|| Err(thread_exited())) {
            Ok(row_summary) => {
                // Count the bytes twice: a row takes space both in fjall's journal and in a table.
                state.throttle.consume_allowance(2 * bytes);
                if priority == Priority::Data || state.queue.is_empty() {
                    state.throttle.clear_shortage();
                }
                state.on_committed(row_summary, sync, queue::count_truncations(operations));
                Ok(None)
            }
            Err(CommitError::ResourceExhausted(error)) => Ok(Some(Shortage::OsError(error))),
            Err(CommitError::Failure(error)) => Err(set_poison(&mut state, &error)),
        }
    }

    /// Puts `operations` back into the queue, and waits until the next attempt is due. A failure poisons the log.
    async fn requeue_and_wait(&self, operations: Vec<QueuedOperation>, shortage: Shortage) {
        let (delay, is_synced) = {
            let mut state = self.state.borrow_mut();
            let is_overtaken = queue::requeue(&mut state.queue, operations);
            match state.throttle.on_shortage(shortage) {
                Ok(_) if is_overtaken => return,
                Ok(delay) => (delay, state.synced_index + 1 >= state.row_summary.end_index),
                Err(error) => return drop(set_poison(&mut state, &error)),
            }
        };
        if !is_synced {
            // Sync earlier writes now, so that the wait does not delay their durability. The next commit reports any
            // failure.
            let sync = QueuedOperation {
                operation: Operation::Append(Vec::new()),
                sync: true,
                done: Box::new(drop),
            };
            drop(self.commit(&[sync], 0).await);
        }
        rt::sleep(delay).await;
    }
}

fn payload_bytes(operation: &Operation) -> u64 {
    match operation {
        Operation::Append(records) => records
            .iter()
            .map(|record| record.payload.len() as u64)
            .sum(),
        Operation::Truncate(_) | Operation::Purge(_) => 0,
    }
}

fn set_poison(state: &mut State, error: &io::Error) -> io::Error {
    let directory = state.throttle.directory();
    state
        .poison
        .get_or_insert_with(|| Poison::new(directory, "writing to the log", error))
        .error()
}

impl Log for RowLog {
    fn append(&self, records: Vec<Record>, done: AppendCallback) {
        if records.is_empty() {
            return done(Ok(()));
        }
        let sync = records.iter().any(|record| record.sync);
        self.enqueue(Operation::Append(records), sync, done);
    }

    fn truncate_after(&self, last: Option<Position>) -> LocalBoxFuture<'_, io::Result<()>> {
        self.enqueue_durable(Operation::Truncate(last))
    }

    fn purge(&self, through: Position) -> LocalBoxFuture<'_, io::Result<()>> {
        self.enqueue_durable(Operation::Purge(through))
    }

    fn read(
        &self,
        range: Range<u64>,
        bytes_max: usize,
    ) -> LocalBoxFuture<'_, io::Result<Vec<Record>>> {
        Box::pin(async move {
            let mut records = Vec::new();
            let (range, recent) = {
                let state = self.shared.state.borrow();
                let range = state.cache.clamp(range);
                state
                    .cache
                    .read_into(range.clone(), bytes_max, &mut records);
                (range, state.cache.first_cached_index())
            };
            if !records.is_empty() || range.is_empty() {
                return Ok(records);
            }
            // Records that are not cached are in the database.
            self.read_from_database(range.start..range.end.min(recent), bytes_max)
                .await
        })
    }

    fn last(&self) -> Option<Position> {
        self.shared.state.borrow().cache.last()
    }

    fn last_purged(&self) -> Option<Position> {
        self.shared.state.borrow().cache.purged()
    }

    fn synced_index(&self) -> u64 {
        self.shared.state.borrow().synced_index
    }

    fn sync(&self) -> LocalBoxFuture<'_, io::Result<()>> {
        self.enqueue_durable(Operation::Append(Vec::new()))
    }

    fn disk_full_reason(&self) -> Option<String> {
        self.shared.state.borrow().throttle.disk_full_reason()
    }

    fn disk_space(&self) -> Option<DiskSpace> {
        Some(self.shared.state.borrow().throttle.space())
    }

    fn limit_growth(&self, bytes: u64) {
        self.shared.state.borrow_mut().throttle.set_allowance(bytes);
    }

    fn on_sync_tick(&self) {
        let mut state = self.shared.state.borrow_mut();
        let last = state.cache.last().map_or(0, |last| last.index);
        if state.poison.is_none() && state.truncations_queued == 0 && state.synced_index >= last {
            state.shutdown_marker.tick_quiet_period();
        }
    }

    fn close(&self) -> LocalBoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            if self.shared.state.borrow_mut().throttle.start_closing() {
                return Ok(());
            }
            self.sync().await?;
            let mut state = self.shared.state.borrow_mut();
            let end = state.row_summary.end_index;
            state.shutdown_marker.mark_clean_shutdown(end)
        })
    }

    fn acknowledge_loss(&self) -> io::Result<()> {
        self.shared
            .state
            .borrow_mut()
            .shutdown_marker
            .clear_loss_flag()
    }

    fn disk_bytes(&self) -> u64 {
        self.shared.state.borrow().row_summary.bytes
    }

    fn cached_bytes(&self) -> usize {
        self.shared.state.borrow().cache.cached_bytes()
    }

    fn set_cache_limit(&self, bytes_max: usize) {
        let mut state = self.shared.state.borrow_mut();
        state.cache.set_limit(bytes_max);
        state.evict_cached_records();
    }
}
