//! The segment log's writer task. It performs the writes that need an fsync, the explicit syncs, and all writes that
//! are queued behind them. Each iteration writes at most one *frame*: a header and the records of one or more queued
//! operations.

use std::io;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Instant;

use crate::base::disk;
use crate::base::limits;
use crate::rt::file::{self, AlignedBuffer, BLOCK_BYTES};
use crate::rt::{self, blocking};
use crate::storage::log::fault::{self, DiskAccess};
use crate::storage::log::queue::{self, Operation, QueuedOperation};
use crate::storage::log::signal::WakeSignal;
use crate::storage::log::space::{Priority, Shortage};

use super::file::SegmentFile;
use super::format::SEGMENT_HEADER_BYTES;
use super::index::OFFSET_MAX;
use super::state::WriterPhase;
use super::sync_method::SyncMethod;
use super::{Shared, preallocator};

/// Runs until the log's handle is dropped.
pub(super) async fn run(signal: Rc<WakeSignal>, log: Weak<Shared>) {
    loop {
        // The strong reference is held only while there is work, so that dropping the handle drops the log.
        {
            let Some(shared) = log.upgrade() else { return };
            while shared.write_or_sync_once().await {}
        }
        signal.wait().await;
    }
}

impl Shared {
    /// Performs one write or sync. Returns `false` if there was no work.
    async fn write_or_sync_once(&self) -> bool {
        if self.state.borrow().poison_error().is_some() {
            self.fail_all_pending();
            return false;
        }
        if self.state.borrow().has_queued_operations() {
            self.write_next_frame().await;
            return true;
        }
        if !self.state.borrow().sync_waiters.is_empty() {
            self.sync_for_waiters().await;
            return true;
        }
        false
    }

    /// Fails all queued operations and sync waiters with the error that poisoned the log (its first I/O failure).
    fn fail_all_pending(&self) {
        let (queue, waiters, error) = {
            let mut state = self.state.borrow_mut();
            let Some(error) = state.poison_error() else {
                return;
            };
            let waiters = std::mem::take(&mut state.sync_waiters);
            (state.take_queue(), waiters, error)
        };
        for queued in queue {
            (queued.done)(Err(clone_error(&error)));
        }
        for waiter in waiters {
            // The waiter may have been dropped.
            let _ = waiter.send(Err(clone_error(&error)));
        }
    }

    /// Writes the next frame from the queue and runs the completion callbacks of its operations.
    async fn write_next_frame(&self) {
        let (mut operations, bytes) = {
            let mut state = self.state.borrow_mut();
            state.phase = WriterPhase::Writing;
            state.dequeue_for_next_frame()
        };
        let priority = queue::lowest_priority(&operations);
        let result = match self.reserve_space(bytes, priority).await {
            Ok(None) => self.write_frame(&operations, bytes).await,
            // The operations go back into the queue. If the wait fails, they fail together with the rest of the queue.
            Ok(Some(shortage)) => {
                self.requeue_and_wait(std::mem::take(&mut operations), shortage)
                    .await
            }
            Err(error) => Err(error),
        };
        {
            let mut state = self.state.borrow_mut();
            state.phase = WriterPhase::Idle;
            match &result {
                Ok(()) => state.evict_cached_records(),
                Err(error) => drop(state.set_poison("writing to the log", error)),
            }
        }
        for queued in operations {
            (queued.done)(match &result {
                Ok(()) => Ok(()),
                Err(error) => Err(clone_error(error)),
            });
        }
    }

    async fn write_frame(&self, operations: &[QueuedOperation], bytes: u64) -> io::Result<()> {
        let sync = operations.iter().any(|queued| queued.sync);
        if let Some(Some(marking)) = (!sync).then(|| self.state.borrow_mut().allow_unsynced_acks())
        {
            marking.await?;
        }
        let large = bytes > limits::LOG_FRAME_BYTES_LARGE as u64;
        let mut buffer = self.state.borrow_mut().take_buffer();
        let direct = {
            let mut state = self.state.borrow_mut();
            let direct = match sync && !large && !state.has_unsynced_frames() {
                true => state.tail().direct_fd(),
                false => None,
            };
            if direct.is_some() {
                state.align_to_block();
            }
            state.encode_operations(&mut buffer, operations);
            direct
        };
        if direct.is_some() {
            return self.write_direct(buffer).await;
        }
        self.write_buffered(buffer, large).await?;
        if sync {
            let (segments, point) = {
                let mut state = self.state.borrow_mut();
                // The sync may have a second of writes to flush. Appends complete in order, but may overtake a purge.
                if let [only] = operations
                    && matches!(only.operation, Operation::Purge(_))
                {
                    state.phase = WriterPhase::Syncing;
                }
                state.start_sync()
            };
            self.sync_segments(&segments).await?;
            self.state.borrow_mut().finish_durable_write(point);
        }
        Ok(())
    }

    /// Writes an encoded frame with direct I/O. All earlier frames must be synced.
    async fn write_direct(&self, mut buffer: AlignedBuffer) -> io::Result<()> {
        let (segment, offset, fault_hook) = {
            let state = self.state.borrow();
            (
                state.tail().clone(),
                state.write_offset(),
                state.fault_hook.clone(),
            )
        };
        fault::run_hook(&fault_hook, DiskAccess::WriteDurable)?;
        let Some(fd) = segment.direct_fd() else {
            return Err(io::Error::other("the segment has no direct descriptor"));
        };
        let needs_flush = !segment.has_write_through();
        let is_short = buffer.len() <= limits::INLINE_SYNC_BYTES_MAX;
        let is_blocking = needs_flush && is_short && blocking::should_sync_inline();
        let is_small = buffer.len() <= limits::LOG_FRAME_BYTES_SMALL;
        buffer.pad_to(BLOCK_BYTES);
        let (bytes, started) = (buffer.len(), Instant::now());
        let method = (needs_flush && is_small && !is_blocking)
            .then(|| self.state.borrow().sync_method.choose(started));
        let write_syncs = !needs_flush || method == Some(SyncMethod::Combined);
        let (written, buffer) = match is_blocking {
            true => blocking::write(fd, buffer, offset).await,
            false => file::write_direct(fd, buffer, offset, write_syncs).await,
        };
        self.state.borrow_mut().return_buffer(buffer);
        let written = written?;
        if written != bytes {
            return Err(io::Error::new(
                io::ErrorKind::WriteZero,
                format!("only {written} of {bytes} bytes were written"),
            ));
        }
        // Inject sync faults even if the write needs no separate fsync.
        fault::run_hook(&fault_hook, DiskAccess::Sync)?;
        if !write_syncs && !is_blocking {
            file::fdatasync(fd).await?;
        }
        let now = Instant::now();
        blocking::record_latency(now - started);
        segment.update_cached_size(offset + bytes as u64);
        let mut state = self.state.borrow_mut();
        if let Some(method) = method {
            state.sync_method.record(method, started, now);
        }
        state.advance_past_frame(bytes as u64);
        let point = state.sync_point();
        state.finish_durable_write(point);
        Ok(())
    }

    /// Writes an encoded frame through the page cache. A large frame is written on a helper thread, so that it does not
    /// block the executor.
    async fn write_buffered(&self, buffer: AlignedBuffer, large: bool) -> io::Result<()> {
        if !large {
            let mut state = self.state.borrow_mut();
            let result = state.write_buffered(&buffer, &[]);
            state.return_buffer(buffer);
            return result;
        }
        let (segment, offset, fault_hook) = {
            let state = self.state.borrow();
            (
                state.tail().clone(),
                state.write_offset(),
                state.fault_hook.clone(),
            )
        };
        fault::run_hook(&fault_hook, DiskAccess::Write)?;
        let (result, buffer) = file::blocking(move || {
            let result = segment.write_at(&buffer, offset);
            (result, buffer)
        })
        .await;
        let mut state = self.state.borrow_mut();
        let bytes = buffer.len() as u64;
        state.return_buffer(buffer);
        result?;
        state.advance_past_frame(bytes);
        state.mark_tail_unsynced();
        Ok(())
    }

    /// Reserves space for a frame of `bytes`, waiting for a new segment if necessary. Returns a [`Shortage`] if disk
    /// space or file descriptors are lacking. No part of the frame has been written yet, so a shortage leaves the log
    /// intact.
    async fn reserve_space(&self, bytes: u64, priority: Priority) -> io::Result<Option<Shortage>> {
        if bytes > OFFSET_MAX - 2 * SEGMENT_HEADER_BYTES {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                format!("a log record of {bytes} bytes is too large for a segment"),
            ));
        }
        if !self.state.borrow().throttle.allows_write(priority) {
            return Ok(Some(Shortage::GrowthLimit));
        }
        let rotated = self.rotate_if_needed(bytes).await;
        let mut state = self.state.borrow_mut();
        let allocated = match rotated {
            // If no segment can be created, a frame without payload data (only truncations, purges or empty records)
            // extends the last segment instead.
            Err(error) if priority == Priority::Data || !disk::is_resource_exhausted(&error) => {
                Err(error)
            }
            _ => state.allocate(bytes, priority),
        };
        match allocated {
            Err(error) if disk::is_resource_exhausted(&error) => {
                return Ok(Some(Shortage::OsError(error)));
            }
            allocated => allocated?,
        }
        if priority == Priority::Data || !state.has_queued_operations() {
            state.throttle.clear_shortage();
        }
        Ok(None)
    }

    /// Rotates to the next segment unless a frame of `bytes` fits in the last one.
    async fn rotate_if_needed(&self, bytes: u64) -> io::Result<()> {
        loop {
            let receiver = {
                let mut state = self.state.borrow_mut();
                if state.try_make_room(bytes, &self.preallocator) {
                    return Ok(());
                }
                state.take_pending_preallocation(&self.preallocator)
            };
            let segment = file::receive_from_thread(receiver).await;
            let segment = segment.unwrap_or_else(|| Err(preallocator::thread_exited_error()))?;
            self.state.borrow_mut().set_next_segment(segment);
        }
    }

    /// Requeues `operations` and sleeps until the next attempt.
    async fn requeue_and_wait(
        &self,
        operations: Vec<QueuedOperation>,
        shortage: Shortage,
    ) -> io::Result<()> {
        let (delay, (segments, point)) = {
            let mut state = self.state.borrow_mut();
            let is_overtaken = state.requeue(operations);
            let delay = state.throttle.on_shortage(shortage)?;
            if is_overtaken {
                return Ok(());
            }
            (delay, state.start_sync())
        };
        // Sync earlier writes now, so that the wait does not delay their durability.
        self.sync_segments(&segments).await?;
        self.state.borrow_mut().finish_sync(point);
        rt::sleep(delay).await;
        Ok(())
    }

    /// Syncs earlier writes, and notifies the callers that requested a sync. Appends without fsync continue meanwhile.
    async fn sync_for_waiters(&self) {
        let (segments, point, waiters) = {
            let mut state = self.state.borrow_mut();
            state.phase = WriterPhase::Syncing;
            let waiters = std::mem::take(&mut state.sync_waiters);
            let (segments, point) = state.start_sync();
            (segments, point, waiters)
        };
        let result = self.sync_segments(&segments).await;
        let result = {
            let mut state = self.state.borrow_mut();
            state.phase = WriterPhase::Idle;
            match result {
                Ok(()) => {
                    state.finish_sync(point);
                    Ok(())
                }
                Err(error) => Err(state.set_poison("syncing the log", &error)),
            }
        };
        for waiter in waiters {
            // The waiter may have been dropped.
            let _ = waiter.send(match &result {
                Ok(()) => Ok(()),
                Err(error) => Err(clone_error(error)),
            });
        }
    }

    async fn sync_segments(&self, segments: &[Arc<SegmentFile>]) -> io::Result<()> {
        let fault_hook = self.state.borrow().fault_hook.clone();
        for segment in segments {
            fault::run_hook(&fault_hook, DiskAccess::Sync)?;
            file::fdatasync(segment.buffered_fd()).await?;
        }
        Ok(())
    }
}

/// Copies the kind and message, since `io::Error` is not `Clone`.
fn clone_error(error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), error.to_string())
}
