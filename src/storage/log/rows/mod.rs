//! A log backend on fjall, slower than the segment log but built on an established engine.
//!
//! Each record, already a batch of commands, is one row. fjall blocks, so a dedicated thread (`committer`) commits.
//! Records appended while a commit is in flight are grouped into the next one.
//!
//! # Rows
//! - Keyspace `log`: the key is the log index (8 bytes, big-endian). The value is the term (8 bytes), the leader (8),
//!   the kind (1), a CRC-32 of the key and the rest of the value (4), and the payload. Its numbers are little-endian.
//! - Keyspace `state`: the key `purged` holds the term, leader and index of the last purged record.
//!
//! # The `end` file
//! fjall treats a corrupt journal as a torn one, and silently drops everything after the damage. To detect that, the
//! file `end` next to the database records the last committed and the last synced index. It is written after each
//! commit, without an fsync: killing the process cannot lose it, and a machine crash can only revert it to lower
//! indexes. Recovery rejects a log that ends before the synced index or, within the same boot, before the committed
//! one.
//!
//! Format version 1 of `end`: one past the last committed index (8), one past the last synced
//! index (8), crc32 of both (4).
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

use self::committer::{CommitError, CommitGroup, Committer, RowExtent};
use crate::base::disk;
use crate::base::error::Fatal;
use crate::base::limits;
use crate::rt;

use super::cache::LogCache;
use super::directory::DirectoryLock;
use super::failure_marker;
use super::fault::Poison;
use super::queue::{self, Batch, Operation};
use super::shutdown_marker::ShutdownMarker;
use super::signal::Signal;
use super::space::{Priority, Shortage, Throttle};
use super::{AppendCallback, Log, Options, Position, Record, Recovery, RecoveryProgress, Space};

pub(super) use self::recovery::exists_in;

/// The fjall-backed log. See the module documentation.
pub struct RowLog {
    shared: Rc<Shared>,
}

struct Shared {
    state: RefCell<State>,
    signal: Rc<Signal>,
    committer: Committer,
    _lock: DirectoryLock,
}

struct State {
    cache: LogCache,
    queue: VecDeque<Batch>,
    /// The number of queued truncations. Until they commit, the database may hold removed rows.
    truncations_queued: usize,
    poison: Option<Poison>,
    /// The end index and size of the committed rows.
    extent: RowExtent,
    synced_index: u64,
    marker: ShutdownMarker,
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
        let has_failed = failure_marker::drop_cache(directory)?;
        let (mut marker, mut last_shutdown) =
            ShutdownMarker::read(directory, options.boot_id.as_deref())?;
        last_shutdown.boot_changed |= has_failed;
        let recovered = recovery::recover(directory, last_shutdown, progress)?;
        let recovery = recovered.to_report(last_shutdown);
        marker
            .open(recovery.acknowledged_may_be_lost)
            .and_then(|()| failure_marker::clear(directory))
            .map_err(|error| Fatal::io("writing to", directory, error))?;
        let cache = LogCache::new(
            recovered.purged,
            recovered.last,
            recovered.first_index,
            options.recent_bytes_max,
        );
        let signal = Rc::new(Signal::default());
        let shared = Rc::new(Shared {
            state: RefCell::new(State {
                synced_index: cache.last().map_or(0, |last| last.index),
                cache,
                queue: VecDeque::new(),
                truncations_queued: 0,
                poison: None,
                extent: recovered.extent,
                marker,
                throttle: Throttle::new(directory),
            }),
            signal: signal.clone(),
            committer: Committer::start(directory, recovered, options.faults)
                .map_err(|error| Fatal::io("starting a thread for", directory, error))?,
            _lock: lock,
        });
        rt::spawn(writer_task(signal, Rc::downgrade(&shared)));
        Ok((RowLog { shared }, recovery))
    }

    fn enqueue(&self, operation: Operation, sync: bool, done: AppendCallback) {
        let refused = self.shared.state.borrow_mut().enqueue(Batch {
            operation,
            sync,
            done,
        });
        match refused {
            Some((done, error)) => done(Err(error)),
            None => self.shared.signal.raise(),
        }
    }

    /// Reads records from the database. Waits while the database is being reopened, or has no file descriptor to open a
    /// table.
    async fn read_committed(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<Record>> {
        loop {
            let (rows, range) = (self.shared.committer.rows.clone(), range.clone());
            let read = move || Some(recovery::read(rows.lock().as_ref()?, range, bytes_max));
            match rt::file::blocking(read).await {
                Some(Err(error)) if disk::lacks_descriptors(&error) => {}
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

    fn enqueue_synced(&self, operation: Operation) -> LocalBoxFuture<'_, io::Result<()>> {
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
    fn enqueue(&mut self, batch: Batch) -> Option<(AppendCallback, io::Error)> {
        if let Some(poison) = &self.poison {
            return Some((batch.done, poison.error()));
        }
        match &batch.operation {
            Operation::Append(records) => self.cache.append(records),
            Operation::Truncate(last) => {
                self.cache.truncate_after(*last);
                self.truncations_queued += 1;
            }
            Operation::Purge(through) => self.cache.purge(*through),
        }
        self.queue.push_back(batch);
        None
    }

    /// Records a commit that included this many `truncations`.
    fn record_commit(&mut self, extent: RowExtent, synced: bool, truncations: usize) {
        self.extent = extent;
        self.truncations_queued -= truncations;
        let last = extent.end_index.saturating_sub(1);
        self.synced_index = self.synced_index.min(last);
        if synced {
            self.synced_index = last;
        }
        if self.truncations_queued == 0 && extent.end_index > 0 {
            self.cache.evict(last);
        }
    }
}

/// The writer task: commits queued batches until the log is dropped.
async fn writer_task(signal: Rc<Signal>, log: Weak<Shared>) {
    loop {
        {
            let Some(shared) = log.upgrade() else { return };
            while shared.commit_next().await {}
        }
        signal.wait().await;
    }
}

impl Shared {
    /// Commits the next group of batches. Returns false if the queue is empty.
    async fn commit_next(&self) -> bool {
        let bytes_max = limits::LOG_FRAME_BYTES_SOFT as u64;
        let (batches, bytes) =
            queue::take_group(&mut self.state.borrow_mut().queue, payload_bytes, bytes_max);
        if batches.is_empty() {
            return false;
        }
        let result = match self.commit(&batches, bytes).await {
            Ok(Some(shortage)) => {
                self.wait(batches, shortage).await;
                return true;
            }
            result => result.map(drop),
        };
        for batch in batches {
            (batch.done)(match &result {
                Ok(()) => Ok(()),
                Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
            });
        }
        true
    }

    /// Commits `batches`, or returns the shortage that prevents it.
    async fn commit(&self, batches: &[Batch], bytes: u64) -> io::Result<Option<Shortage>> {
        let sync = batches.iter().any(|batch| batch.sync);
        let priority = queue::lowest_priority(batches);
        if let Some(Some(marking)) = (!sync).then(|| self.state.borrow_mut().marker.set_relaxed())
            && let Err(error) = marking.await
        {
            return Err(poison(&mut self.state.borrow_mut(), &error));
        }
        let receiver = {
            let state = self.state.borrow_mut();
            if let Some(poison) = &state.poison {
                return Err(poison.error());
            }
            if !state.throttle.admits(priority) {
                return Ok(Some(Shortage::GrowthLimit));
            }
            self.committer.send(CommitGroup {
                operations: batches
                    .iter()
                    .map(|batch| batch.operation.clone())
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
            Ok(extent) => {
                // A row takes space in the journal and in a table.
                state.throttle.consume(2 * bytes);
                if priority == Priority::Data || state.queue.is_empty() {
                    state.throttle.resume();
                }
                state.record_commit(extent, sync, queue::count_truncations(batches));
                Ok(None)
            }
            Err(CommitError::Shortage(error)) => Ok(Some(Shortage::System(error))),
            Err(CommitError::Failure(error)) => Err(poison(&mut state, &error)),
        }
    }

    /// Puts `batches` back into the queue, and waits until the next attempt is due. A failure poisons the log.
    async fn wait(&self, batches: Vec<Batch>, shortage: Shortage) {
        let (delay, is_synced) = {
            let mut state = self.state.borrow_mut();
            let is_overtaken = queue::requeue(&mut state.queue, batches);
            match state.throttle.record_shortage(shortage) {
                Ok(_) if is_overtaken => return,
                Ok(delay) => (delay, state.synced_index + 1 >= state.extent.end_index),
                Err(error) => return drop(poison(&mut state, &error)),
            }
        };
        if !is_synced {
            // Sync earlier writes now, so that the wait does not delay their durability. The next commit reports any
            // failure.
            let sync = Batch {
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

fn poison(state: &mut State, error: &io::Error) -> io::Error {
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
        self.enqueue_synced(Operation::Truncate(last))
    }

    fn purge(&self, through: Position) -> LocalBoxFuture<'_, io::Result<()>> {
        self.enqueue_synced(Operation::Purge(through))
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
            self.read_committed(range.start..range.end.min(recent), bytes_max)
                .await
        })
    }

    fn last(&self) -> Option<Position> {
        self.shared.state.borrow().cache.last()
    }

    fn purged(&self) -> Option<Position> {
        self.shared.state.borrow().cache.purged()
    }

    fn synced(&self) -> u64 {
        self.shared.state.borrow().synced_index
    }

    fn sync(&self) -> LocalBoxFuture<'_, io::Result<()>> {
        self.enqueue_synced(Operation::Append(Vec::new()))
    }

    fn disk_full_reason(&self) -> Option<String> {
        self.shared.state.borrow().throttle.disk_full_reason()
    }

    fn space(&self) -> Option<Space> {
        Some(self.shared.state.borrow().throttle.space())
    }

    fn limit_growth(&self, bytes: u64) {
        self.shared.state.borrow_mut().throttle.set_allowance(bytes);
    }

    fn report_synced(&self) {
        let mut state = self.shared.state.borrow_mut();
        let last = state.cache.last().map_or(0, |last| last.index);
        if state.poison.is_none() && state.truncations_queued == 0 && state.synced_index >= last {
            state.marker.report_synced();
        }
    }

    fn close(&self) -> LocalBoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            if self.shared.state.borrow_mut().throttle.close() {
                return Ok(());
            }
            self.sync().await?;
            let mut state = self.shared.state.borrow_mut();
            let end = state.extent.end_index;
            state.marker.close(end)
        })
    }

    fn acknowledge_loss(&self) -> io::Result<()> {
        self.shared.state.borrow_mut().marker.clear_lost()
    }

    fn bytes(&self) -> u64 {
        self.shared.state.borrow().extent.bytes
    }

    fn recent_bytes(&self) -> usize {
        self.shared.state.borrow().cache.recent_bytes()
    }

    fn set_cache_limit(&self, bytes_max: usize) {
        let mut state = self.shared.state.borrow_mut();
        state.cache.set_limit(bytes_max);
    }
}
