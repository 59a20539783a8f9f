//! Takes a copy-on-write snapshot of a shard's keyspace at one log position, and writes it to a checkpoint between
//! commands, in small *slices* of one checkpoint chunk each.
//!
//! When a command changes a key that the snapshot has not written yet, the old value is saved as a *pre-image*.

use std::time::{Duration, Instant};

use crate::base::key_version::Version;
use crate::base::slot::slots_of;
use crate::data::keyspace::{SnapshotLimits, SnapshotProgress};
use crate::data::value::chunk::{self, InheritedRange};
use crate::storage::checkpoint::{ChunkSink, PutError};

use super::delivery::Delivery;
use super::worker::Shard;

/// Writing a snapshot may use at most `1 / SNAPSHOT_TIME_DIVISOR` of a shard's time.
const SNAPSHOT_TIME_DIVISOR: u32 = 4;

/// While a cross-shard command suspends the shard, the snapshot falls behind schedule. It makes up for at most this
/// much of that delay.
const CATCH_UP_MAX: Duration = Duration::from_millis(8);

/// The slice size while catching up.
const CATCH_UP_SLICE_BYTES: usize = 64 << 10;

const PRE_IMAGE_FLUSH_BYTES_MAX: usize = 256 << 10;

/// Pre-images of this size are passed on at once. Smaller ones wait for the next slice.
fn flush_bytes(limits: SnapshotLimits) -> usize {
    PRE_IMAGE_FLUSH_BYTES_MAX.min(limits.pre_image_bytes / 4)
}

/// A snapshot that is being written.
pub struct RunningSnapshot {
    sink: ChunkSink,
    /// A chunk that the sink rejected because it was full. The next step retries it.
    pending_chunk: Option<Vec<u8>>,
    scan_done: bool,
    /// The earliest time for the next slice.
    next_slice_at: Instant,
}

/// The result of [`Shard::snapshot_step`].
pub enum SnapshotStep {
    /// No snapshot is in progress, or no slice is due.
    Idle,
    /// A slice was written.
    SliceWritten,
    /// The sink is full. Resume when it has capacity for this many bytes.
    SinkFull(ChunkSink, usize),
    /// The shard has written its whole snapshot, or the checkpoint failed.
    Finished(Result<(), String>),
}

impl Shard {
    /// Applies the effective `maxmemory`.
    pub fn set_memory_limit(&mut self, limit_bytes: u64) {
        self.snapshot_limits = SnapshotLimits::new(limit_bytes, self.shards);
    }

    /// Starts a snapshot of the current state, if `delivery` requests one and none is running. Returns false, and
    /// starts nothing, while another shard has borrowed some of this shard's keys, because the snapshot must include
    /// them.
    pub(super) fn start_snapshot(&mut self, delivery: &Delivery) -> bool {
        if self.keyspace.has_lent_slots() {
            return false;
        }
        if let (Some(sink), None) = (&delivery.snapshot_sink, &self.snapshot) {
            let since_version = sink
                .previous_checkpoint_index()
                .map(|index| Version::last_in_entry(index).0);
            let upto_version = Version::last_in_entry(delivery.index).0;
            let databases = self.keyspace.start_snapshot(since_version, upto_version);
            self.snapshot = Some(RunningSnapshot {
                sink: sink.clone(),
                pending_chunk: self.first_chunk(databases),
                scan_done: false,
                next_slice_at: Instant::now(),
            });
        }
        true
    }

    /// The chunk that precedes the keys. On shard 0 it holds the catalog and the cancelled pops. It also
    /// lists the databases that inherit their unchanged keys from the previous checkpoint: those in `database_mask`
    /// (bit n for database n). The shard's unconfirmed pops follow.
    pub(super) fn first_chunk(&self, database_mask: u16) -> Option<Vec<u8>> {
        let mut chunk = Vec::new();
        chunk::start_chunk(&mut chunk);
        if self.id == 0 {
            chunk::put_catalog(&mut chunk, &self.catalog().to_checkpoint_bytes());
            self.keyspace
                .unconfirmed_pops
                .write_cancellations(&mut chunk);
        }
        if database_mask != 0 {
            for slots in slots_of(self.id, self.shards) {
                let kept = InheritedRange {
                    database_mask,
                    slot_first: slots.start,
                    slot_end: slots.end,
                };
                chunk::put_inherited_range(&mut chunk, kept);
            }
        }
        self.keyspace.unconfirmed_pops.write_pops(&mut chunk);
        (chunk.len() > 1).then_some(chunk)
    }

    /// Records that the shard has loaded its part of the checkpoint at log `index`, so that the next checkpoint can be
    /// incremental.
    pub fn mark_loaded(&mut self, index: u64) {
        self.keyspace.mark_loaded(Version::last_in_entry(index).0);
        self.advance_applied(index);
    }

    /// Whether applying further log entries must wait until the snapshot has written out the old data that it holds.
    pub(super) fn is_snapshot_lagging(&self) -> bool {
        self.snapshot.is_some() && self.keyspace.is_snapshot_lagging(self.snapshot_limits)
    }

    /// Whether deliveries are queued that must wait for the snapshot.
    pub fn waits_for_snapshot(&self) -> bool {
        !self.deliveries.is_empty() && self.is_snapshot_lagging()
    }

    /// Whether a snapshot is being written, or its result has not been collected yet.
    pub fn is_writing_snapshot(&self) -> bool {
        self.snapshot.is_some() || self.snapshot_result.is_some()
    }

    /// The time until the next slice; `None` if no snapshot is running, or while a cross-shard command suspends the
    /// shard.
    pub fn next_snapshot_delay(&self) -> Option<Duration> {
        if self.snapshot_result.is_some() {
            return Some(Duration::ZERO);
        }
        let snapshot = self
            .snapshot
            .as_ref()
            .filter(|_| self.suspended_by.is_none())?;
        let is_urgent = self.keyspace.pre_image_bytes() >= flush_bytes(self.snapshot_limits)
            || self.keyspace.is_snapshot_lagging(self.snapshot_limits);
        Some(match is_urgent {
            true => Duration::ZERO,
            false => snapshot
                .next_slice_at
                .saturating_duration_since(Instant::now()),
        })
    }

    /// Writes the slices that fell due while a cross-shard command suspended the shard. The next such command may
    /// suspend the shard again before the event loop calls [`Shard::snapshot_step`], so without this a series of such
    /// commands would starve the checkpoint.
    pub(super) fn catch_up_snapshot(&mut self) {
        let Some(snapshot) = &self.snapshot else {
            return;
        };
        let started = Instant::now();
        let late = started.saturating_duration_since(snapshot.next_slice_at);
        loop {
            match self.snapshot_step(CATCH_UP_SLICE_BYTES) {
                SnapshotStep::SliceWritten => {}
                SnapshotStep::Finished(result) => return self.snapshot_result = Some(result),
                SnapshotStep::Idle | SnapshotStep::SinkFull(..) => return,
            }
            let has_caught_up = started.elapsed() * SNAPSHOT_TIME_DIVISOR >= late.min(CATCH_UP_MAX);
            match &mut self.snapshot {
                Some(snapshot) if !has_caught_up => snapshot.next_slice_at = started,
                _ => return,
            }
        }
    }

    /// Writes the next slice of about `slice_bytes`, if one is due. Otherwise passes on the pre-images, if they are
    /// many.
    pub fn snapshot_step(&mut self, slice_bytes: usize) -> SnapshotStep {
        if let Some(result) = self.snapshot_result.take() {
            return SnapshotStep::Finished(result);
        }
        // The snapshot's progress is stored in the keyspace, which another shard may have borrowed.
        if self.suspended_by.is_some() {
            return SnapshotStep::Idle;
        }
        let Some(snapshot) = &mut self.snapshot else {
            return SnapshotStep::Idle;
        };
        let started = Instant::now();
        let pre_image_bytes = self.keyspace.pre_image_bytes();
        let is_due = started >= snapshot.next_slice_at
            || self.keyspace.is_snapshot_lagging(self.snapshot_limits);
        if !is_due && pre_image_bytes < flush_bytes(self.snapshot_limits) {
            return SnapshotStep::Idle;
        }
        let chunk = match snapshot.pending_chunk.take() {
            Some(chunk) => chunk,
            None if snapshot.scan_done => return self.end_snapshot(Ok(())),
            None => {
                let limit = if is_due { slice_bytes } else { 0 };
                let mut chunk = Vec::with_capacity(pre_image_bytes + limit + slice_bytes / 8);
                match self.keyspace.next_snapshot_chunk(limit, &mut chunk) {
                    SnapshotProgress::NotRunning => return SnapshotStep::Idle,
                    SnapshotProgress::Done => snapshot.scan_done = true,
                    SnapshotProgress::More => {}
                }
                chunk
            }
        };
        let bytes = chunk.len();
        match snapshot.sink.try_put(chunk) {
            Ok(()) => {
                if is_due {
                    let elapsed = started.elapsed().max(Duration::from_micros(1));
                    snapshot.next_slice_at = started + elapsed * SNAPSHOT_TIME_DIVISOR;
                }
                SnapshotStep::SliceWritten
            }
            Err(PutError::Full(chunk)) => {
                snapshot.pending_chunk = Some(chunk);
                SnapshotStep::SinkFull(snapshot.sink.clone(), bytes)
            }
            Err(PutError::Failed(error)) => self.end_snapshot(Err(error.to_string())),
        }
    }

    fn end_snapshot(&mut self, result: Result<(), String>) -> SnapshotStep {
        self.snapshot = None;
        self.keyspace.end_snapshot();
        SnapshotStep::Finished(result)
    }
}
