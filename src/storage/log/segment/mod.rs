//! The default log backend: append-only segment files with group commit. Records that queue up together are written as
//! one *frame*.
//!
//! # Files
//! `0000000000000001.segment` and so on, numbered without gaps, of [`Options::segment_bytes`] each (less on a nearly
//! full disk, more if a single frame is larger or the next segment is late). A dedicated thread (`preallocator`)
//! allocates or zero-fills them ahead of use. Purged segments are renamed to `.spare` and reused. The shutdown marker,
//! `mark`, records the boot id and how the log was last stopped.
//!
//! # Bytes (format version 1; all numbers little-endian)
//! Segment header, the first 4096 bytes of a file; zero where not listed:
//!
//! | offset | bytes | meaning |
//! |---|---|---|
//! | 0 | 8 | magic number, `quoraseg` |
//! | 8 | 1 | format version |
//! | 9 | 1 | 1 if the file is recycled, so that stale bytes may follow the last frame; else 0 |
//! | 12 | 8 | sequence number of the segment, as in its name |
//! | 20 | 8 | salt, random for each use of the file |
//! | 28 | 4 | crc32 of bytes 0..28 |
//!
//! The crc32 of (sequence number, salt) seeds every other checksum of the segment.
//!
//! Frame header. A frame holds the data of one write. It starts where the previous frame ended, or at the next multiple
//! of 4096. A durable direct write always starts at such a multiple, and its blocks are never rewritten once
//! acknowledged. The padding is not part of the log.
//!
//! | offset | bytes | meaning |
//! |---|---|---|
//! | 0 | 4 | magic number, `qFrm` |
//! | 4 | 1 | format version |
//! | 5 | 3 | zero |
//! | 8 | 8 | total length of the records that follow the header |
//! | 16 | 8 | sequence number of the frame, from 1, consecutive across all segments |
//! | 24 | 8 | sync watermark: sequence number of the last frame known to be synced when this one was written |
//! | 32 | 4 | count of records |
//! | 36 | 4 | crc32 of the concatenated record headers |
//! | 40 | 4 | crc32 of the frame's offset in the file (8 bytes) and of bytes 0..40 |
//! | 44 | 4 | zero |
//!
//! Record, which starts at an offset that is a multiple of 8:
//!
//! | offset | bytes | meaning |
//! |---|---|---|
//! | 0 | 8 | length of the payload |
//! | 8 | 8 | Raft term |
//! | 16 | 8 | id of the leader that proposed the record |
//! | 24 | 8 | log index |
//! | 32 | 1 | operation: 0 append, 1 truncate after this position, 2 truncate all, 3 purge through this position |
//! | 33 | 1 | payload kind, defined by the Raft layer |
//! | 34 | 2 | zero |
//! | 36 | 4 | crc32 of the record without these four bytes |
//! | 40 | | payload, and zeros up to a multiple of 8 |
//!
//! A purge's payload: the sequence number of the oldest segment still needed (8 bytes), then term,
//! leader and index (8 each) of the log's last record at that moment.
//!
//! # Invariants
//! - At most one durable write or sync is in flight. Appends that queue meanwhile are grouped into the next one,
//!   without a timer.
//! - Making a frame durable makes all earlier frames durable too: if any of them are unsynced, the new frame is written
//!   through the page cache instead of with direct I/O, and all are synced together.
//! - Segments are removed oldest first, and only once the purge that covers them is on disk. So replaying the remaining
//!   segments yields the same log.
//!
//! There is no repair: a log that recovery rejects must be restored from peers.

mod file;
mod format;
mod index;
mod preallocator;
mod read;
mod recovery;
mod state;
mod sync_method;
mod writer;

pub(super) use self::recovery::exists_in;

#[cfg(test)]
mod tests;

use std::cell::{Cell, RefCell};
use std::fs::File;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use futures::channel::oneshot;
use futures::future::LocalBoxFuture;

use self::state::State;
use crate::base::error::Fatal;
use crate::base::limits::LOG_FREE_SPACE_POLL_MS;
use crate::rt;
use preallocator::{Preallocator, SegmentPool};

use super::directory::DirectoryLock;
use super::failure_marker;
use super::queue::Operation;
use super::shutdown_marker::ShutdownMarker;
use super::signal::WakeSignal;
use super::{
    AppendCallback, DiskSpace, Log, Options, Position, Record, Recovery, RecoveryProgress,
};

/// The segment log. See the module documentation.
pub struct SegmentLog {
    shared: Rc<Shared>,
    segment_bytes: u64,
    /// Whether the last [`Log::limit_growth`] allowed the log to grow by at most one segment.
    is_low_on_space: Cell<bool>,
}

/// The state shared by the log's handle and its writer task.
struct Shared {
    state: RefCell<State>,
    signal: Rc<WakeSignal>,
    preallocator: Preallocator,
    _lock: DirectoryLock,
}

impl SegmentLog {
    /// Opens or creates the log in `directory`; see [`super::open`].
    pub fn open(
        directory: &Path,
        options: Options,
        progress: &mut dyn FnMut(RecoveryProgress),
    ) -> Result<(Self, Recovery), Fatal> {
        let lock = DirectoryLock::acquire(directory)?;
        let has_failed = failure_marker::drop_cache_and_detect_failure(directory)?;
        let (mut marker, mut last_shutdown) =
            ShutdownMarker::read(directory, options.boot_id.as_deref())?;
        last_shutdown.rebooted_or_write_failed |= has_failed;
        let mut recovered = recovery::recover(directory, last_shutdown, progress)?;
        let write_error = |error| Fatal::io("writing to", directory, error);

        let mut pool = SegmentPool {
            directory: directory.to_owned(),
            directory_file: File::open(directory).map_err(write_error)?,
            segment_bytes: options.segment_bytes,
            spares: preallocator::retain_usable_spares(
                std::mem::take(&mut recovered.spares),
                options.segment_bytes,
            ),
            fault_hook: options.fault_hook.clone(),
        };
        finish_recovery(&mut recovered, &mut pool).map_err(write_error)?;
        let is_new = recovered.segments.is_empty();
        if is_new {
            let first = pool
                .prepare(1, file::Preallocation::WriteZeros, &mut || true)
                .map_err(write_error)?;
            recovered.segments.push_back(first);
            recovered.write_offset = format::SEGMENT_HEADER_BYTES;
        }
        for segment in &recovered.segments {
            segment.sync().map_err(write_error)?;
        }
        let acked_records_may_be_lost = last_shutdown.acked_records_may_be_lost(is_new);
        marker
            .mark_open(acked_records_may_be_lost)
            .map_err(write_error)?;
        failure_marker::clear(directory).map_err(write_error)?;

        let recovery = Recovery {
            record_count: recovered.index.len(),
            was_clean_shutdown: last_shutdown.clean_shutdown_end.is_some(),
            rebooted_or_write_failed: last_shutdown.rebooted_or_write_failed,
            truncated_tail: recovered.truncated_tail.take(),
            acked_records_may_be_lost,
        };
        let signal = Rc::new(WakeSignal::default());
        let shared = Rc::new(Shared {
            state: RefCell::new(State::new(directory, recovered, marker, &options)),
            signal: signal.clone(),
            preallocator: Preallocator::start(pool).map_err(write_error)?,
            _lock: lock,
        });
        rt::spawn_uncancellable(writer::run(signal, Rc::downgrade(&shared)));
        let log = SegmentLog {
            shared,
            segment_bytes: options.segment_bytes,
            is_low_on_space: Cell::new(false),
        };
        Ok((log, recovery))
    }

    /// Queues a truncation or purge. The receiver resolves when it is durable.
    fn enqueue_durable(&self, operation: Operation) -> oneshot::Receiver<io::Result<()>> {
        let (sender, receiver) = oneshot::channel();
        let done: AppendCallback = Box::new(move |result| {
            // The change applies even if the caller has dropped its future.
            let _ = sender.send(result);
        });
        let refused = self
            .shared
            .state
            .borrow_mut()
            .enqueue(operation, true, done);
        if let Some((done, error)) = refused {
            done(Err(error));
        }
        self.shared.signal.raise();
        receiver
    }
}

impl Drop for SegmentLog {
    fn drop(&mut self) {
        // Wake the writer task, so that it sees the drop and exits.
        self.shared.signal.raise();
    }
}

/// Overwrites a truncated tail with zeros, and recycles or deletes unused segments. Must run before anything new is
/// written.
fn finish_recovery(
    recovered: &mut recovery::RecoveredSegments,
    pool: &mut SegmentPool,
) -> io::Result<()> {
    let files = |segments: &[std::sync::Arc<file::SegmentFile>]| -> Vec<_> {
        segments
            .iter()
            .map(|segment| (segment.path.clone(), segment.sequence, segment.size_bytes()))
            .collect()
    };
    // Newest first, so that a crash half-way leaves no gap in the segment numbers.
    for segment in recovered.segments_past_end.drain(..).rev() {
        pool.retire(&files(&[segment]))?;
    }
    if let (Some(_), Some(last)) = (&recovered.truncated_tail, recovered.segments.back()) {
        last.zero_tail(recovered.truncate_offset)?;
    }
    pool.retire(&files(&std::mem::take(&mut recovered.purged_segments)))
}

async fn await_result(receiver: oneshot::Receiver<io::Result<()>>) -> io::Result<()> {
    receiver
        .await
        .unwrap_or_else(|_| Err(io::Error::other("the log was closed")))
}

impl Log for SegmentLog {
    fn append(&self, records: Vec<Record>, done: AppendCallback) {
        if records.is_empty() {
            return done(Ok(()));
        }
        let sync = records.iter().any(|record| record.sync);
        let mut state = self.shared.state.borrow_mut();
        if !sync
            && state.poison_error().is_none()
            && state.can_write_inline(&records, &self.shared.preallocator)
        {
            state.cache.append(&records);
            let result = state.write_inline(&records);
            drop(state);
            if result.is_err() {
                self.shared.signal.raise();
            }
            return done(result);
        }
        let refused = state.enqueue(Operation::Append(records), sync, done);
        drop(state);
        match refused {
            Some((done, error)) => done(Err(error)),
            None => self.shared.signal.raise(),
        }
    }

    fn truncate_after(&self, last: Option<Position>) -> LocalBoxFuture<'_, io::Result<()>> {
        Box::pin(await_result(
            self.enqueue_durable(Operation::Truncate(last)),
        ))
    }

    fn purge(&self, through: Position) -> LocalBoxFuture<'_, io::Result<()>> {
        let receiver = self.enqueue_durable(Operation::Purge(through));
        Box::pin(async move {
            await_result(receiver).await?;
            let dropped = self.shared.state.borrow_mut().detach_purged_segments();
            match dropped.is_empty() {
                true => Ok(()),
                false => self.shared.preallocator.retire(dropped).await,
            }
        })
    }

    fn read(
        &self,
        range: Range<u64>,
        bytes_max: usize,
    ) -> LocalBoxFuture<'_, io::Result<Vec<Record>>> {
        Box::pin(read::read(&self.shared.state, range, bytes_max))
    }

    fn last(&self) -> Option<Position> {
        self.shared.state.borrow().cache.last()
    }

    fn last_purged(&self) -> Option<Position> {
        self.shared.state.borrow().cache.purged()
    }

    fn synced_index(&self) -> u64 {
        self.shared.state.borrow().synced_index()
    }

    fn sync(&self) -> LocalBoxFuture<'_, io::Result<()>> {
        let receiver = self.shared.state.borrow_mut().request_sync();
        self.shared.signal.raise();
        Box::pin(await_result(receiver))
    }

    fn on_sync_tick(&self) {
        self.shared.state.borrow_mut().tick_quiet_period_if_synced();
    }

    fn disk_full_reason(&self) -> Option<String> {
        self.shared.state.borrow().throttle.disk_full_reason()
    }

    fn disk_space(&self) -> Option<DiskSpace> {
        Some(self.shared.state.borrow().throttle.space())
    }

    fn limit_growth(&self, bytes: u64) {
        self.shared.state.borrow_mut().throttle.set_allowance(bytes);
        let is_tight = bytes <= self.segment_bytes;
        if !self.is_low_on_space.replace(is_tight) && is_tight {
            self.shared.preallocator.delete_spares();
        }
    }

    /// Appends that wait for space were never acknowledged, and are abandoned. No clean shutdown is recorded then, so
    /// the next start recovers as if the process had been killed.
    fn close(&self) -> LocalBoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            if self.shared.state.borrow_mut().throttle.start_closing() {
                // The writer task holds the directory lock until it next retries the waiting write, so wait for that
                // retry.
                let timeout = Duration::from_millis(4 * LOG_FREE_SPACE_POLL_MS);
                rt::net::with_timeout(timeout, self.sync()).await;
                return Ok(());
            }
            self.sync().await?;
            self.shared.state.borrow_mut().mark_clean_shutdown()
        })
    }

    fn acknowledge_loss(&self) -> io::Result<()> {
        self.shared.state.borrow_mut().clear_loss_flag()
    }

    fn disk_bytes(&self) -> u64 {
        self.shared.state.borrow().used_bytes()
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
