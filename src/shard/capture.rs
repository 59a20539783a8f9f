//! Captures a shard's keyspace at one log position for a checkpoint, and writes it to the store in slices.

use std::time::{Duration, Instant};

use crate::base::key_version::Version;
use crate::base::limits::CAPTURE_EARLY_BYTES;
use crate::base::slot::slots_of;
use crate::data::keyspace::Slice;
use crate::data::value::chunk::{self, InheritedRange};
use crate::storage::checkpoint::{ChunkSink, PutError};

use super::delivery::Delivery;
use super::worker::Shard;

/// A capture may take 1/n of a shard's time.
const TIME_SHARE: u32 = 4;

/// The maximum delay that a capture makes up for after its shard was held.
const CATCH_UP_MAX: Duration = Duration::from_millis(8);

/// The slice size while catching up.
const CATCH_UP_SLICE_BYTES: usize = 64 << 10;

/// A capture in progress.
pub struct Capture {
    sink: ChunkSink,
    /// A slice that the full sink did not accept.
    pending: Option<Vec<u8>>,
    scan_done: bool,
    /// The earliest time for the next slice.
    next: Instant,
}

/// The result of [`Shard::capture_step`].
pub enum CaptureStep {
    /// No capture is in progress, or no slice is due.
    Idle,
    /// A slice was written.
    Slice,
    /// The sink is full. Resume when it has capacity for this many bytes.
    Full(ChunkSink, usize),
    /// The shard's part is complete, or the checkpoint failed.
    End(Result<(), String>),
}

impl Shard {
    /// Starts capturing the current state. Returns false while keys are lent, since they belong to that state.
    pub(super) fn start_capture(&mut self, delivery: &Delivery) -> bool {
        if !self.lent.is_empty() {
            return false;
        }
        if let (Some(sink), None) = (&delivery.capture, &self.capture) {
            let since_version = sink.since().map(|index| Version::last_of(index).0);
            let upto_version = Version::last_of(delivery.index).0;
            let databases = self.keyspace.start_capture(since_version, upto_version);
            self.capture = Some(Capture {
                sink: sink.clone(),
                pending: self.first_chunk(databases),
                scan_done: false,
                next: Instant::now(),
            });
        }
        true
    }

    /// The chunk that precedes the keys. It holds the catalog (shard 0 only), and the `databases` (bit n for database
    /// n) for which the previous checkpoint remains valid.
    pub(super) fn first_chunk(&self, databases: u16) -> Option<Vec<u8>> {
        let mut chunk = Vec::new();
        chunk::start_chunk(&mut chunk);
        if self.id == 0 {
            chunk::put_catalog(&mut chunk, self.catalog().image());
        }
        if databases != 0 {
            for slots in slots_of(self.id, self.shards) {
                let kept = InheritedRange {
                    databases,
                    slot_first: slots.start,
                    slot_end: slots.end,
                };
                chunk::put_inherited(&mut chunk, kept);
            }
        }
        (chunk.len() > 1).then_some(chunk)
    }

    /// Records that the shard has loaded its part of the checkpoint at log `index`, so that the next checkpoint can be
    /// a layer on it.
    pub fn loaded(&mut self, index: u64) {
        self.keyspace.mark_loaded(Version::last_of(index).0);
        self.advance_applied(index);
    }

    /// Whether deliveries must wait until the saved pre-images of changed keys are written out.
    pub(super) fn is_capture_lagging(&self) -> bool {
        self.capture.is_some() && self.keyspace.capture_early_bytes() > CAPTURE_EARLY_BYTES
    }

    /// Whether a capture is in progress.
    pub fn is_capturing(&self) -> bool {
        self.capture.is_some() || self.capture_end.is_some()
    }

    /// The time until the next slice; `None` without a capture, or while the shard is held.
    pub fn next_slice_in(&self) -> Option<Duration> {
        if self.capture_end.is_some() {
            return Some(Duration::ZERO);
        }
        let capture = self.capture.as_ref().filter(|_| self.held.is_none())?;
        Some(match self.keyspace.capture_early_bytes() {
            0 => capture.next.saturating_duration_since(Instant::now()),
            _ => Duration::ZERO,
        })
    }

    /// Writes the slices that were due while the shard was held. The next command may hold it again before the core
    /// gets to [`Shard::capture_step`], so a stream of such commands would starve the checkpoint.
    pub(super) fn catch_up_capture(&mut self) {
        let Some(capture) = &self.capture else {
            return;
        };
        let started = Instant::now();
        let late = started.saturating_duration_since(capture.next);
        loop {
            match self.capture_step(CATCH_UP_SLICE_BYTES) {
                CaptureStep::Slice => {}
                CaptureStep::End(result) => return self.capture_end = Some(result),
                CaptureStep::Idle | CaptureStep::Full(..) => return,
            }
            let has_caught_up = started.elapsed() * TIME_SHARE >= late.min(CATCH_UP_MAX);
            match &mut self.capture {
                Some(capture) if !has_caught_up => capture.next = started,
                _ => return,
            }
        }
    }

    /// Writes the next slice of about `slice_bytes`, if one is due.
    pub fn capture_step(&mut self, slice_bytes: usize) -> CaptureStep {
        if let Some(result) = self.capture_end.take() {
            return CaptureStep::End(result);
        }
        // A lent keyspace takes its capture state with it.
        if self.held.is_some() {
            return CaptureStep::Idle;
        }
        let Some(capture) = &mut self.capture else {
            return CaptureStep::Idle;
        };
        let started = Instant::now();
        if started < capture.next && self.keyspace.capture_early_bytes() == 0 {
            return CaptureStep::Idle;
        }
        let chunk = match capture.pending.take() {
            Some(chunk) => chunk,
            None if capture.scan_done => return self.end_capture(Ok(())),
            None => {
                let mut chunk = Vec::with_capacity(slice_bytes + slice_bytes / 8);
                match self.keyspace.capture_slice(slice_bytes, &mut chunk) {
                    Slice::None => return CaptureStep::Idle,
                    Slice::Last => capture.scan_done = true,
                    Slice::More => {}
                }
                chunk
            }
        };
        let bytes = chunk.len();
        match capture.sink.try_put(chunk) {
            Ok(()) => {
                capture.next =
                    started + started.elapsed().max(Duration::from_micros(1)) * TIME_SHARE;
                CaptureStep::Slice
            }
            Err(PutError::Full(chunk)) => {
                capture.pending = Some(chunk);
                CaptureStep::Full(capture.sink.clone(), bytes)
            }
            Err(PutError::Failed(error)) => self.end_capture(Err(error.to_string())),
        }
    }

    fn end_capture(&mut self, result: Result<(), String>) -> CaptureStep {
        self.capture = None;
        self.keyspace.end_capture();
        CaptureStep::End(result)
    }
}
