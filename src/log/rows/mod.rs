//! The log as rows of a fjall database, for those who prefer a known engine to a fast one.
//!
//! One row per record (which is a batch of commands already). fjall blocks, so a thread of its own
//! (`thread`) commits; while one commit is in flight, what is appended goes into the next.
//!
//! # Rows
//! Keyspace `log`: key = index (8 bytes, big-endian); value = term, leader (8 each), kind (1), crc32
//! of key and value but for itself (4), payload; numbers little-endian. Keyspace `state`: `purged`
//! = term, leader, index of what was purged up to.
//!
//! # The end
//! fjall takes a damaged journal for a torn one and goes on without what follows the damage. So
//! that this cannot pass for the end of the log, the file `end` beside the database says how far
//! commits and syncs got; it is written after each, unsynced, which a kill cannot lose and a
//! machine crash can only set back. Recovery refuses a log that ends before what was synced, and,
//! within the same boot, before what was committed.
//!
//! Format version 1 of `end`: one past the last committed index (8), one past the last synced
//! index (8), crc32 of both (4).
//!
//! Not done here: following fjall's own files. What it cannot open is damage.

mod end;
mod engine;
mod recovery;
mod thread;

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

use self::thread::{CommitError, CommitGroup, Committer, Extent};
use crate::disk;
use crate::error::Fatal;
use crate::limits;
use crate::rt;

use super::directory::DirectoryLock;
use super::failure_marker;
use super::fault::Poison;
use super::memory::LogCache;
use super::queue::{self, Batch, Operation};
use super::shutdown_marker::ShutdownMarker;
use super::signal::Signal;
use super::space::{Priority, Shortage, Throttle};
use super::{Done, Log, Options, Position, Progress, Record, Recovery, Space};

pub(super) use self::recovery::exists_in;

/// The log on fjall. See the module's text.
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
    memory: LogCache,
    queue: VecDeque<Batch>,
    /// Truncations in the queue: until they are committed rows may be there that are gone.
    truncations_queued: usize,
    poison: Option<Poison>,
    /// The rows as committed.
    extent: Extent,
    index_synced: u64,
    marker: ShutdownMarker,
    throttle: Throttle,
}

impl RowLog {
    /// Opens or makes the log in `directory`; see [`super::open`].
    pub fn open(
        directory: &Path,
        options: Options,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<(Self, Recovery), Fatal> {
        let lock = DirectoryLock::acquire(directory)?;
        let has_failed = failure_marker::drop_cache(directory)?;
        let (mut marker, mut last_run) =
            ShutdownMarker::read(directory, options.boot_id.as_deref())?;
        last_run.boot_changed |= has_failed;
        let recovered = recovery::recover(directory, last_run, progress)?;
        let recovery = recovered.report(last_run);
        marker
            .open(recovery.acknowledged_may_be_lost)
            .and_then(|()| failure_marker::clear(directory))
            .map_err(|error| Fatal::io("writing to", directory, error))?;
        let memory = LogCache::new(
            recovered.purged,
            recovered.last,
            recovered.start,
            options.recent_bytes_max,
        );
        let signal = Rc::new(Signal::default());
        let shared = Rc::new(Shared {
            state: RefCell::new(State {
                index_synced: memory.last().map_or(0, |last| last.index),
                memory,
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
        rt::spawn(run(signal, Rc::downgrade(&shared)));
        Ok((RowLog { shared }, recovery))
    }

    fn queue(&self, operation: Operation, sync: bool, done: Done) {
        let refused = self.shared.state.borrow_mut().queue(Batch {
            operation,
            sync,
            done,
        });
        match refused {
            Some((done, error)) => done(Err(error)),
            None => self.shared.signal.raise(),
        }
    }

    /// Reads from the database. Waits while that is being reopened, or cannot open a table.
    async fn read_committed(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<Record>> {
        loop {
            let (rows, range) = (self.shared.committer.rows.clone(), range.clone());
            let read = move || Some(recovery::read(rows.lock().as_ref()?, range, bytes_max));
            match rt::file::blocking(read).await {
                Some(Err(error)) if disk::lacks_descriptors(&error) => {}
                Some(result) => return result,
                // Only a commit reopens it, and an idle log has none.
                None if self.shared.state.borrow().queue.is_empty() => drop(self.sync()),
                None => {}
            }
            if let Some(poison) = &self.shared.state.borrow().poison {
                return Err(poison.error());
            }
            rt::sleep(Duration::from_millis(limits::LOG_THROTTLE_POLL_MS)).await;
        }
    }

    fn queue_change(&self, operation: Operation) -> LocalBoxFuture<'_, io::Result<()>> {
        let (sender, receiver) = oneshot::channel();
        // Nobody may wait any more: the change stands all the same.
        let done: Done = Box::new(move |result| drop(sender.send(result)));
        self.queue(operation, true, done);
        Box::pin(async move {
            receiver
                .await
                .unwrap_or_else(|_| Err(io::Error::other("the log was closed")))
        })
    }
}

impl Drop for RowLog {
    fn drop(&mut self) {
        // The writer task finds the log gone and ends.
        self.shared.signal.raise();
    }
}

impl State {
    fn queue(&mut self, batch: Batch) -> Option<(Done, io::Error)> {
        if let Some(poison) = &self.poison {
            return Some((batch.done, poison.error()));
        }
        match &batch.operation {
            Operation::Records(records) => self.memory.append(records),
            Operation::Truncate(last) => {
                self.memory.truncate_after(*last);
                self.truncations_queued += 1;
            }
            Operation::Purge(through) => self.memory.purge(*through),
        }
        self.queue.push_back(batch);
        None
    }

    /// Takes note of a commit that held `truncations`.
    fn committed(&mut self, extent: Extent, synced: bool, truncations: usize) {
        self.extent = extent;
        self.truncations_queued -= truncations;
        let last = extent.end.saturating_sub(1);
        self.index_synced = self.index_synced.min(last);
        if synced {
            self.index_synced = last;
        }
        if self.truncations_queued == 0 && extent.end > 0 {
            self.memory.evict(last);
        }
    }
}

/// Commits what queues, one turn after the other, until the log's handle is dropped.
async fn run(signal: Rc<Signal>, log: Weak<Shared>) {
    loop {
        {
            let Some(shared) = log.upgrade() else { return };
            while shared.commit_next().await {}
        }
        signal.wait().await;
    }
}

impl Shared {
    /// Commits one turn; `false` when nothing was queued.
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

    /// Commits `batches`, or returns what is lacking for that.
    async fn commit(&self, batches: &[Batch], bytes: u64) -> io::Result<Option<Shortage>> {
        let sync = batches.iter().any(|batch| batch.sync);
        let priority = queue::priority(batches);
        if let Some(Some(marking)) = (!sync).then(|| self.state.borrow_mut().marker.relax())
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
                return Ok(Some(Shortage::Allowance));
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
                state.committed(extent, sync, queue::truncations(batches));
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
            match state.throttle.wait(shortage) {
                Ok(_) if is_overtaken => return,
                Ok(delay) => (delay, state.index_synced + 1 >= state.extent.end),
                Err(error) => return drop(poison(&mut state, &error)),
            }
        };
        if !is_synced {
            // What was written before reaches the disk as promised. The next turn reports a failure.
            let sync = Batch {
                operation: Operation::Records(Vec::new()),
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
        Operation::Records(records) => records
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
    fn append(&self, records: Vec<Record>, done: Done) {
        if records.is_empty() {
            return done(Ok(()));
        }
        let sync = records.iter().any(|record| record.sync);
        self.queue(Operation::Records(records), sync, done);
    }

    fn truncate_after(&self, last: Option<Position>) -> LocalBoxFuture<'_, io::Result<()>> {
        self.queue_change(Operation::Truncate(last))
    }

    fn purge(&self, through: Position) -> LocalBoxFuture<'_, io::Result<()>> {
        self.queue_change(Operation::Purge(through))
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
                let range = state.memory.clamp(range);
                state.memory.collect(range.clone(), bytes_max, &mut records);
                (range, state.memory.recent_start())
            };
            if !records.is_empty() || range.is_empty() {
                return Ok(records);
            }
            // What is not in memory has been committed.
            self.read_committed(range.start..range.end.min(recent), bytes_max)
                .await
        })
    }

    fn last(&self) -> Option<Position> {
        self.shared.state.borrow().memory.last()
    }

    fn purged(&self) -> Option<Position> {
        self.shared.state.borrow().memory.purged()
    }

    fn synced(&self) -> u64 {
        self.shared.state.borrow().index_synced
    }

    fn sync(&self) -> LocalBoxFuture<'_, io::Result<()>> {
        self.queue_change(Operation::Records(Vec::new()))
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
        let last = state.memory.last().map_or(0, |last| last.index);
        if state.poison.is_none() && state.truncations_queued == 0 && state.index_synced >= last {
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
            let end = state.extent.end;
            state.marker.close(end)
        })
    }

    fn acknowledge_loss(&self) -> io::Result<()> {
        self.shared.state.borrow_mut().marker.loss_persisted()
    }

    fn bytes(&self) -> u64 {
        self.shared.state.borrow().extent.bytes
    }

    fn recent_bytes(&self) -> usize {
        self.shared.state.borrow().memory.recent_bytes()
    }

    fn set_cache_limit(&self, bytes_max: usize) {
        let mut state = self.shared.state.borrow_mut();
        state.memory.set_limit(bytes_max);
    }
}
