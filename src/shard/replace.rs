//! A keyspace replaced by its part of another node's checkpoint, at one delivery.
//!
//! From the shard's own begin on, whatever reads waits. The old keyspace goes first: both at once
//! may not fit into memory. Deliveries behind this one run when every shard has its part.

use std::sync::Arc;

use crate::checkpoint::{SnapshotPart, SnapshotReader};

use super::execute::Host;
use super::unowned::DropProgress;
use super::worker::Shard;

/// What a turn of the replacement came to.
pub enum ReplaceStep {
    /// Nothing is being replaced.
    Idle,
    /// A chunk was taken in.
    Chunk,
    /// There is nothing to take in: go on when the supply is ready for this shard.
    Pending(Arc<SnapshotReader>),
    /// The new keyspace is whole, on every shard, and work goes on; or the shard has a fault.
    End,
}

impl Shard {
    /// Gives the old keyspace away and lets everything wait, unless that is done or keys are
    /// lent: those would come home into the new one.
    pub(super) fn start_replace(&mut self) {
        if self.replacing || !self.lent.is_empty() {
            return;
        }
        self.replacing = true;
        // Its checkpoint was given up: the one that comes is newer.
        self.capture = None;
        self.drop_progress = DropProgress::default();
        drop(self.keyspace.take());
    }

    /// Whether the keyspace is being replaced.
    pub fn is_replacing(&self) -> bool {
        self.replacing
    }

    /// The log index at which that happens.
    pub fn replaced_at(&self) -> Option<u64> {
        let front = self.stream.front().filter(|_| self.replacing);
        front.map(|delivery| delivery.index)
    }

    /// Takes the next chunk in, if there is one; behind the last one on every shard, goes on with
    /// what waited.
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
