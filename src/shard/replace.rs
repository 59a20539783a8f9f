//! Replaces a shard's keyspace with its part of another node's checkpoint.
//!
//! Reads wait from the moment the shard starts. The old keyspace is dropped first, because both may not fit in memory.
//! Later deliveries run once every shard has loaded its part.

use std::sync::Arc;

use crate::storage::checkpoint::{SnapshotPart, SnapshotReader};

use super::execute::Host;
use super::unowned::DropProgress;
use super::worker::Shard;

/// The result of [`Shard::replace_step`].
pub enum ReplaceStep {
    /// Nothing is being replaced.
    Idle,
    /// A chunk was loaded.
    Chunk,
    /// No chunk is available. Resume when the reader is ready for this shard.
    Pending(Arc<SnapshotReader>),
    /// Every shard has loaded its part and work resumes, or this shard has a fault.
    End,
}

impl Shard {
    /// Drops the old keyspace and blocks all work. Does nothing if already started, or while keys are lent: they would
    /// be returned into the new keyspace.
    pub(super) fn start_replace(&mut self) {
        if self.replacing || !self.lent.is_empty() {
            return;
        }
        self.replacing = true;
        // The checkpoint being captured was abandoned for the newer incoming one.
        self.capture = None;
        self.drop_progress = DropProgress::default();
        drop(self.keyspace.take());
    }

    /// Whether the keyspace is being replaced.
    pub fn is_replacing(&self) -> bool {
        self.replacing
    }

    /// The log index of the checkpoint being installed.
    pub fn replaced_at(&self) -> Option<u64> {
        let front = self.stream.front().filter(|_| self.replacing);
        front.map(|delivery| delivery.index)
    }

    /// Loads the next chunk, if one is available. Resumes the blocked work once all shards are done.
    pub fn replace_step(&mut self, now_ms: u64, host: &mut impl Host) -> ReplaceStep {
        if !self.replacing || self.fault.is_some() {
            return ReplaceStep::Idle;
        }
        let Some(reader) = self.stream.front().and_then(|front| front.replace.clone()) else {
            return ReplaceStep::Idle;
        };
        match reader.take(self.id) {
            SnapshotPart::Pending => return ReplaceStep::Pending(reader),
            SnapshotPart::Chunk(chunk) => match self.install_chunk(&chunk) {
                Ok(()) => return ReplaceStep::Chunk,
                Err(error) => {
                    let reason = format!("cannot load the received checkpoint: {error}");
                    reader.fail(reason.clone());
                    self.fault = Some(reason);
                }
            },
            SnapshotPart::Failed(reason) => self.fault = Some(reason),
            SnapshotPart::Complete => {
                self.replacing = false;
                if let Some(delivery) = self.stream.front() {
                    let index = delivery.index;
                    self.loaded(index);
                }
                self.end_delivery();
                self.check_all_keys(host);
                self.resume(now_ms, host);
            }
        }
        ReplaceStep::End
    }
}
