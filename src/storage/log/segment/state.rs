//! The state of an open segment log, and its non-async operations. A *frame* holds the records of one write. The *tail*
//! is the last segment, to which frames are appended.

use std::collections::VecDeque;
use std::io;
use std::path::Path;
use std::sync::Arc;

use futures::channel::oneshot;

use crate::base::limits;
use crate::rt::file::{AlignedBuffer, BLOCK_BYTES};
use crate::rt::memory;
use crate::storage::log::queue::{self, Operation, QueuedOperation};
use crate::storage::log::shutdown_marker::ShutdownMarker;
use crate::storage::log::space::{Priority, Throttle};

use super::super::cache::{LogCache, MaxByIndex};
use super::super::fault::{self, DiskAccess, FaultHook, Poison};
use super::super::{AppendCallback, Options, Record};
use super::file::{Preallocation, SegmentFile};
use super::format::{
    self, FRAME_HEADER_BYTES, FrameEncoder, LogChange, SEGMENT_HEADER_BYTES, ZeroCopyPayload,
};
use super::index::{OFFSET_MAX, RecordIndex};
use super::preallocator::Preallocator;
use super::recovery::RecoveredSegments;
use super::sync_method::SyncMethodChooser;

/// Bytes that an operation takes in a frame.
fn operation_bytes(operation: &Operation) -> u64 {
    match operation {
        Operation::Append(records) => total_record_bytes(records),
        Operation::Truncate(_) => format::record_bytes(0) as u64,
        Operation::Purge(_) => format::record_bytes(format::PURGE_PAYLOAD_BYTES) as u64,
    }
}

fn total_record_bytes(records: &[Record]) -> u64 {
    records
        .iter()
        .map(|record| format::record_bytes(record.payload.len()) as u64)
        .sum()
}

/// The writer task's current activity.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WriterPhase {
    Idle,
    /// Syncing earlier frames. Appends without fsync may continue.
    Syncing,
    /// Writing a frame. Other writes must queue.
    Writing,
}

pub(super) type SyncWaiter = oneshot::Sender<io::Result<()>>;

pub(super) struct State {
    pub(super) cache: LogCache,
    index: RecordIndex,
    queue: VecDeque<QueuedOperation>,
    /// The number of queued truncations. Until they are written, the index may hold truncated records.
    truncations_queued: usize,
    pub(super) phase: WriterPhase,
    poison: Option<Poison>,

    segments: VecDeque<Arc<SegmentFile>>,
    /// The offset of the next frame in the last segment.
    write_offset: u64,
    next_segment: Option<Arc<SegmentFile>>,
    pending_preallocation: Option<oneshot::Receiver<io::Result<Arc<SegmentFile>>>>,
    /// The number of frames in the last segment that were synced as part of their write.
    tail_durable_frame_count: u64,
    /// The configured size of a segment.
    segment_bytes: u64,
    /// Segments with frames that were written and not synced, oldest first.
    unsynced_segments: Vec<Arc<SegmentFile>>,

    /// The sequence number of the next frame.
    next_frame: u64,
    /// The sequence number of the last frame known to be synced.
    synced_frame: u64,
    synced_index: u64,
    /// If the frame being written holds a purge: the oldest segment that is still needed after that purge.
    pending_oldest_segment: Option<u64>,
    /// The oldest segment that is still needed after the last durable purge. Earlier segments may be dropped.
    durable_oldest_segment: u64,
    pub(super) sync_waiters: Vec<SyncWaiter>,
    buffer: AlignedBuffer,
    shutdown_marker: ShutdownMarker,
    pub(super) fault_hook: Option<FaultHook>,
    pub(super) throttle: Throttle,
    pub(super) sync_method: SyncMethodChooser,
}

/// The end of the written log when a sync started.
#[derive(Debug, Clone, Copy)]
pub(super) struct SyncPoint {
    frame: u64,
    index: u64,
}

impl State {
    pub(super) fn new(
        directory: &Path,
        recovered: RecoveredSegments,
        shutdown_marker: ShutdownMarker,
        options: &Options,
    ) -> Self {
        let RecoveredSegments {
            index,
            segments,
            write_offset,
            next_segment,
            next_frame,
            ..
        } = recovered;
        State {
            cache: LogCache::new(
                index.purged(),
                index.last(),
                index.first_index(),
                options.cached_bytes_max,
            ),
            synced_index: index.last().map_or(0, |last| last.index),
            index,
            queue: VecDeque::new(),
            truncations_queued: 0,
            phase: WriterPhase::Idle,
            poison: None,
            segments,
            write_offset,
            next_segment,
            pending_preallocation: None,
            tail_durable_frame_count: 0,
            segment_bytes: options.segment_bytes,
            unsynced_segments: Vec::new(),
            next_frame,
            synced_frame: next_frame - 1,
            pending_oldest_segment: None,
            durable_oldest_segment: 0,
            sync_waiters: Vec::new(),
            buffer: AlignedBuffer::new(),
            shutdown_marker,
            fault_hook: options.fault_hook.clone(),
            throttle: Throttle::new(directory),
            sync_method: SyncMethodChooser::default(),
        }
    }

    pub(super) fn poison_error(&self) -> Option<io::Error> {
        self.poison.as_ref().map(Poison::error)
    }

    /// Makes all later operations fail. The first error is retained.
    pub(super) fn set_poison(&mut self, action: &str, error: &io::Error) -> io::Error {
        self.poison
            .get_or_insert_with(|| Poison::new(self.throttle.directory(), action, error))
            .error()
    }

    pub(super) fn synced_index(&self) -> u64 {
        self.synced_index
    }

    /// The size of all segments in use, counting only the written part of the last one.
    pub(super) fn used_bytes(&self) -> u64 {
        let full: u64 = self
            .segments
            .iter()
            .map(|segment| segment.size_bytes())
            .sum();
        full - self.tail().size_bytes() + self.write_offset
    }

    /// The segment that receives the next frame. An open log always has one.
    pub(super) fn tail(&self) -> &Arc<SegmentFile> {
        &self.segments[self.segments.len() - 1]
    }

    /// Queues an operation for the writer task and makes it visible to readers. If the log is poisoned, returns `done`
    /// with the error.
    pub(super) fn enqueue(
        &mut self,
        operation: Operation,
        sync: bool,
        done: AppendCallback,
    ) -> Option<(AppendCallback, io::Error)> {
        if let Some(error) = self.poison_error() {
            return Some((done, error));
        }
        match &operation {
            Operation::Append(records) => self.cache.append(records),
            Operation::Truncate(last) => {
                self.cache.truncate_after(*last);
                self.truncations_queued += 1;
            }
            Operation::Purge(through) => self.cache.purge(*through),
        }
        self.queue.push_back(QueuedOperation {
            operation,
            sync,
            done,
        });
        None
    }

    /// The offset of the next frame in the last segment.
    pub(super) fn write_offset(&self) -> u64 {
        self.write_offset
    }

    /// Dequeues the operations for the next frame, up to the soft size limit. Also returns the frame's size.
    pub(super) fn dequeue_for_next_frame(&mut self) -> (Vec<QueuedOperation>, u64) {
        let header_bytes = FRAME_HEADER_BYTES as u64;
        let bytes_max = limits::LOG_FRAME_BYTES_SOFT as u64 - header_bytes;
        let (operations, bytes) =
            queue::dequeue_for_next_write(&mut self.queue, operation_bytes, bytes_max);
        self.truncations_queued -= queue::count_truncations(&operations);
        (operations, header_bytes + bytes)
    }

    /// Requeues operations that must wait for disk space or a file descriptor. Returns whether a purge was moved ahead
    /// of them.
    pub(super) fn requeue(&mut self, operations: Vec<QueuedOperation>) -> bool {
        self.truncations_queued += queue::count_truncations(&operations);
        queue::requeue(&mut self.queue, operations)
    }

    pub(super) fn has_queued_operations(&self) -> bool {
        !self.queue.is_empty()
    }

    pub(super) fn take_queue(&mut self) -> VecDeque<QueuedOperation> {
        self.truncations_queued = 0;
        std::mem::take(&mut self.queue)
    }

    /// Whether `records`, none of which needs an fsync, can be written immediately by the caller, without going through
    /// the writer task's queue.
    pub(super) fn can_write_inline(
        &mut self,
        records: &[Record],
        preallocator: &Preallocator,
    ) -> bool {
        if self.phase == WriterPhase::Writing
            || !self.queue.is_empty()
            || !self.shutdown_marker.can_ack_unsynced()
        {
            return false;
        }
        let bytes = FRAME_HEADER_BYTES as u64 + total_record_bytes(records);
        if bytes > limits::LOG_FRAME_BYTES_LARGE as u64
            || !self.throttle.allows_write(Priority::Data)
        {
            return false;
        }
        self.try_make_room(bytes, preallocator) && self.allocate(bytes, Priority::Data).is_ok()
    }

    /// Rotates to the next segment, or extends the last one, until a frame of `bytes` fits. Returns false if the frame
    /// must wait for the next segment.
    pub(super) fn try_make_room(&mut self, bytes: u64, preallocator: &Preallocator) -> bool {
        loop {
            self.preallocate_if_half_full(preallocator);
            if self.fits_in_tail(bytes) {
                return true;
            }
            if !self.try_rotate() && !self.try_extend_tail() {
                return false;
            }
        }
    }

    /// Extends the last segment by one step, if the next one is being preallocated and the disk has plenty of space.
    fn try_extend_tail(&self) -> bool {
        let (tail, step, size) = (self.tail(), limits::LOG_EXTENSION_BYTES, self.segment_bytes);
        let size_max = (size * limits::LOG_EXTENSION_FACTOR_MAX)
            .min(memory::total_bytes() / limits::LOG_EXTENSION_MEMORY_DIVISOR);
        self.pending_preallocation.is_some()
            && size >= 2 * step
            && tail.size_bytes() + step <= size_max
            && self.write_offset <= tail.size_bytes()
            && tail.try_extend(step, size * limits::SEGMENT_FREE_SPACE_DIVISOR)
    }

    /// Writes `records` through the page cache. The caller must have checked `can_write_inline`.
    pub(super) fn write_inline(&mut self, records: &[Record]) -> io::Result<()> {
        let result = self.write_records_inline(records);
        match result {
            Ok(()) => {
                self.evict_cached_records();
                Ok(())
            }
            Err(error) => Err(self.set_poison("writing to the log", &error)),
        }
    }

    fn write_records_inline(&mut self, records: &[Record]) -> io::Result<()> {
        let mut buffer = std::mem::take(&mut self.buffer);
        let zero_copy_payloads = self.encode_records(&mut buffer, records);
        let result = self.write_buffered(&buffer, &zero_copy_payloads);
        self.buffer = buffer;
        result
    }

    fn encode_records<'r>(
        &mut self,
        buffer: &mut AlignedBuffer,
        records: &'r [Record],
    ) -> Vec<ZeroCopyPayload<'r>> {
        let tail = self.tail().clone();
        let mut encoder = FrameEncoder::new(buffer, tail.checksum_seed, self.write_offset)
            .with_zero_copy_threshold(limits::ZERO_COPY_BYTES_MIN);
        for record in records {
            encode_and_index(
                &mut encoder,
                &mut self.index,
                tail.sequence,
                format::record_to_change(record),
            );
        }
        encoder.finish(self.next_frame, self.synced_frame)
    }

    /// Encodes `operations` as the next frame and updates the index. The buffer must come from [`State::take_buffer`].
    pub(super) fn encode_operations(
        &mut self,
        buffer: &mut AlignedBuffer,
        operations: &[QueuedOperation],
    ) {
        let tail = self.tail().clone();
        let mut encoder = FrameEncoder::new(buffer, tail.checksum_seed, self.write_offset);
        for queued in operations {
            match &queued.operation {
                Operation::Append(records) => {
                    for record in records {
                        let change = format::record_to_change(record);
                        encode_and_index(&mut encoder, &mut self.index, tail.sequence, change);
                    }
                }
                Operation::Truncate(last) => {
                    let change = LogChange::Truncate { last: *last };
                    encode_and_index(&mut encoder, &mut self.index, tail.sequence, change);
                    let end = self.index.last().map_or(0, |last| last.index);
                    self.synced_index = self.synced_index.min(end);
                }
                Operation::Purge(through) => {
                    let last = self.index.last().max_by_index(Some(*through));
                    let change = |oldest_segment| LogChange::Purge {
                        through: *through,
                        oldest_segment,
                        last: last.unwrap_or(*through),
                    };
                    // Update the index first: it determines the oldest segment still needed.
                    let _ = self.index.apply(&change(0), tail.sequence, 0);
                    let oldest = self.index.oldest_segment().unwrap_or(tail.sequence);
                    encoder.push(change(oldest));
                    self.pending_oldest_segment = Some(oldest);
                }
            }
        }
        encoder.finish(self.next_frame, self.synced_frame);
    }

    pub(super) fn take_buffer(&mut self) -> AlignedBuffer {
        std::mem::take(&mut self.buffer)
    }

    pub(super) fn return_buffer(&mut self, mut buffer: AlignedBuffer) {
        buffer.free_if_larger_than(limits::LOG_FRAME_BYTES_LARGE);
        self.buffer = buffer;
    }

    /// Writes an encoded frame through the page cache, at the current write offset, for which the frame must have been
    /// encoded.
    pub(super) fn write_buffered(
        &mut self,
        frame: &[u8],
        zero_copy_payloads: &[ZeroCopyPayload<'_>],
    ) -> io::Result<()> {
        fault::run_hook(&self.fault_hook, DiskAccess::Write)?;
        let bytes = self
            .tail()
            .write_vectored_at(frame, zero_copy_payloads, self.write_offset)?;
        self.advance_past_frame(bytes);
        self.mark_tail_unsynced();
        Ok(())
    }

    /// Advances the write offset and frame number past the frame just written.
    pub(super) fn advance_past_frame(&mut self, frame_bytes: u64) {
        self.throttle.consume_allowance(frame_bytes);
        self.write_offset += frame_bytes;
        self.next_frame += 1;
    }

    pub(super) fn mark_tail_unsynced(&mut self) {
        let tail = self.tail();
        if self
            .unsynced_segments
            .last()
            .is_none_or(|last| last.sequence != tail.sequence)
        {
            let tail = tail.clone();
            self.unsynced_segments.push(tail);
        }
    }

    pub(super) fn has_unsynced_frames(&self) -> bool {
        !self.unsynced_segments.is_empty()
    }

    /// Starts a sync. Returns the segments to sync and the point that will then be durable. The next frame starts on a
    /// new block, so that a synced block is never rewritten.
    pub(super) fn start_sync(&mut self) -> (Vec<Arc<SegmentFile>>, SyncPoint) {
        self.align_to_block();
        (
            std::mem::take(&mut self.unsynced_segments),
            self.sync_point(),
        )
    }

    pub(super) fn align_to_block(&mut self) {
        self.write_offset = self.write_offset.next_multiple_of(BLOCK_BYTES as u64);
    }

    pub(super) fn sync_point(&self) -> SyncPoint {
        SyncPoint {
            frame: self.next_frame - 1,
            index: self.index.last().map_or(0, |last| last.index),
        }
    }

    /// Records that the log is durable up to `point`.
    pub(super) fn finish_sync(&mut self, point: SyncPoint) {
        self.synced_frame = self.synced_frame.max(point.frame);
        self.synced_index = self.synced_index.max(point.index);
    }

    /// Marks the log as durable up to `point`, the end of the frame that the writer task has just written. If that
    /// frame holds a purge, the purged segments may now be dropped.
    pub(super) fn finish_durable_write(&mut self, point: SyncPoint) {
        self.tail_durable_frame_count += 1;
        self.finish_sync(point);
        if let Some(oldest) = self.pending_oldest_segment.take() {
            self.durable_oldest_segment = oldest;
        }
    }

    pub(super) fn request_sync(&mut self) -> oneshot::Receiver<io::Result<()>> {
        let (sender, receiver) = oneshot::channel();
        match self.poison_error() {
            // The receiver is still alive, so the send cannot fail.
            Some(error) => drop(sender.send(Err(error))),
            None => self.sync_waiters.push(sender),
        }
        receiver
    }

    /// Evicts old records from memory once they can be read from disk.
    pub(super) fn evict_cached_records(&mut self) {
        // The index includes a frame as soon as it is encoded, even if its write is in flight or has failed.
        let is_index_on_disk = self.phase != WriterPhase::Writing && self.poison.is_none();
        if is_index_on_disk
            && self.truncations_queued == 0
            && let Some(last) = self.index.last()
        {
            self.cache.evict(last.index);
        }
    }

    /// Returns the segment and offset of a record on disk.
    pub(super) fn locate(&self, index: u64) -> Option<(Arc<SegmentFile>, u64)> {
        let (sequence, offset) = self.index.locate(index)?;
        let first = self.segments.front()?.sequence;
        let position = usize::try_from(sequence.checked_sub(first)?).ok()?;
        Some((self.segments.get(position)?.clone(), offset))
    }

    /// Removes and returns the segments that hold no live record, oldest first.
    pub(super) fn detach_purged_segments(&mut self) -> Vec<Arc<SegmentFile>> {
        let mut dropped = Vec::new();
        while self.segments.len() > 1
            && self
                .segments
                .front()
                .is_some_and(|segment| segment.sequence < self.durable_oldest_segment)
        {
            dropped.extend(self.segments.pop_front());
        }
        dropped
    }

    /// Whether a frame of `bytes` fits in the last segment. A frame too large for any segment extends the current file.
    fn fits_in_tail(&self, bytes: u64) -> bool {
        let tail = self.tail();
        let end = self.write_offset.next_multiple_of(BLOCK_BYTES as u64)
            + bytes.next_multiple_of(BLOCK_BYTES as u64);
        end <= tail.size_bytes()
            || (bytes > tail.capacity() && end <= OFFSET_MAX && self.tail_has_space())
    }

    /// Allocates blocks for a frame that extends the last segment. Other frames use preallocated blocks.
    pub(super) fn allocate(&self, bytes: u64, priority: Priority) -> io::Result<()> {
        let (tail, block) = (self.tail(), BLOCK_BYTES as u64);
        let end = self.write_offset.next_multiple_of(block) + bytes.next_multiple_of(block);
        match end > tail.size_bytes() {
            true => tail.allocate(
                self.write_offset,
                end - self.write_offset,
                priority.min_free_bytes(),
            ),
            false => Ok(()),
        }
    }

    /// Whether the last segment has unused bytes. Only then may an oversized frame extend it. A file that ends at or
    /// before the write offset, which may be because it was truncated externally, is not extended.
    fn tail_has_space(&self) -> bool {
        self.write_offset < self.tail().size_bytes()
    }

    /// Starts preallocating the next segment once the last one is half full, and collects a finished preallocation.
    fn preallocate_if_half_full(&mut self, preallocator: &Preallocator) {
        if let Some(receiver) = &mut self.pending_preallocation {
            match receiver.try_recv() {
                Ok(None) => {}
                Ok(Some(Ok(segment))) => {
                    self.next_segment = Some(segment);
                    self.pending_preallocation = None;
                }
                // The preallocation is retried, and its error reported, when the segment is needed.
                Ok(Some(Err(_))) | Err(_) => self.pending_preallocation = None,
            }
        }
        let half = SEGMENT_HEADER_BYTES + self.tail().capacity() / 2;
        if self.next_segment.is_none()
            && self.pending_preallocation.is_none()
            && self.write_offset > half
        {
            self.pending_preallocation =
                Some(preallocator.prepare(self.tail().sequence + 1, self.preallocation_mode()));
        }
    }

    /// Chooses how to preallocate the next segment, based on how often writes to the last segment were synced.
    /// Zero-filling doubles the bytes written, but saves a file system journal commit for each durable frame.
    fn preallocation_mode(&self) -> Preallocation {
        match self.tail_durable_frame_count * limits::LOG_ZERO_FILL_BYTES_PER_SYNC_MAX
            > self.write_offset
        {
            true => Preallocation::WriteZerosGradually,
            false => Preallocation::Fallocate,
        }
    }

    /// Returns the channel on which the preallocator delivers the next segment. Starts the preallocation if none is
    /// pending.
    pub(super) fn take_pending_preallocation(
        &mut self,
        preallocator: &Preallocator,
    ) -> oneshot::Receiver<io::Result<Arc<SegmentFile>>> {
        let next = self.tail().sequence + 1;
        self.pending_preallocation
            .take()
            .unwrap_or_else(|| preallocator.prepare(next, self.preallocation_mode()))
    }

    pub(super) fn set_next_segment(&mut self, segment: Arc<SegmentFile>) {
        self.next_segment = Some(segment);
    }

    /// Rotates to the next segment if it is ready.
    fn try_rotate(&mut self) -> bool {
        let Some(next) = self.next_segment.take() else {
            return false;
        };
        assert_eq!(
            next.sequence,
            self.tail().sequence + 1,
            "segment numbers are consecutive"
        );
        self.segments.push_back(next);
        self.tail_durable_frame_count = 0;
        self.write_offset = SEGMENT_HEADER_BYTES;
        true
    }

    /// Records in the shutdown marker that records may be acknowledged before fsync; see
    /// [`ShutdownMarker::allow_unsynced_acks`].
    pub(super) fn allow_unsynced_acks(
        &mut self,
    ) -> Option<impl Future<Output = io::Result<()>> + use<>> {
        self.shutdown_marker.allow_unsynced_acks()
    }

    /// Called once a second. If everything is synced, counts that second towards clearing the shutdown marker's flag
    /// for unsynced records.
    pub(super) fn tick_quiet_period_if_synced(&mut self) {
        if self.phase == WriterPhase::Idle && self.poison.is_none() && !self.has_unsynced_frames() {
            self.shutdown_marker.tick_quiet_period();
        }
    }

    pub(super) fn clear_loss_flag(&mut self) -> io::Result<()> {
        self.shutdown_marker.clear_loss_flag()
    }

    pub(super) fn mark_clean_shutdown(&mut self) -> io::Result<()> {
        self.shutdown_marker.mark_clean_shutdown(self.next_frame)
    }
}

/// Adds `change` to the frame and to the record index. The order of appended records was validated when they entered
/// the cache, so the index cannot reject `change`.
fn encode_and_index<'a>(
    encoder: &mut FrameEncoder<'_, 'a>,
    index: &mut RecordIndex,
    sequence: u64,
    change: LogChange<'a>,
) {
    let offset = encoder.push(change);
    if let Err(expected) = index.apply(&change, sequence, offset) {
        panic!("a record was written where index {expected} should be");
    }
}
