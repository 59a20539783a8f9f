//! Snapshot installation: replaces a shard's keyspace with its part of another node's checkpoint.
//!
//! Reads wait from the moment the shard starts the installation. The old keyspace is dropped first, because the old and
//! the new one may not fit in memory together. Later log entries are applied once every shard has loaded its part.

use std::sync::Arc;

use crate::storage::checkpoint::{SnapshotPoll, SnapshotReader};

use super::execute::Host;
use super::unowned::KeyDropProgress;
use super::worker::Shard;

/// The result of [`Shard::install_snapshot_step`].
pub enum InstallStep {
    /// No snapshot is being installed.
    Idle,
    /// A chunk was loaded.
    ChunkLoaded,
    /// No chunk is available. Resume when the reader has the next chunk for this shard.
    Pending(Arc<SnapshotReader>),
    /// Every shard has loaded its part and work resumes, or this shard has hit a fatal error.
    Finished,
}

impl Shard {
    /// Drops the old keyspace and blocks all work. Does nothing if already started, or while another shard has borrowed
    /// some of this shard's keys for a cross-shard command: those old keys would be returned into the new keyspace.
    pub(super) fn start_snapshot_install(&mut self) {
        if self.is_installing_snapshot || self.keyspace.has_lent_slots() {
            return;
        }
        self.is_installing_snapshot = true;
        // Any checkpoint that this node was writing has been abandoned for the newer incoming one.
        self.snapshot = None;
        self.key_drop_progress = KeyDropProgress::default();
        drop(self.keyspace.take());
    }

    /// Whether a snapshot is being installed.
    pub fn is_installing_snapshot(&self) -> bool {
        self.is_installing_snapshot
    }

    /// The log index of the checkpoint being installed.
    pub fn installing_snapshot_index(&self) -> Option<u64> {
        let front = self
            .deliveries
            .front()
            .filter(|_| self.is_installing_snapshot);
        front.map(|delivery| delivery.index)
    }

    /// Loads the next chunk, if one is available. Resumes the blocked work once all shards are done.
    pub fn install_snapshot_step(&mut self, now_ms: u64, host: &mut impl Host) -> InstallStep {
        if !self.is_installing_snapshot || self.fatal_error.is_some() {
            return InstallStep::Idle;
        }
        let Some(reader) = self
            .deliveries
            .front()
            .and_then(|front| front.snapshot_to_install.clone())
        else {
            return InstallStep::Idle;
        };
        match reader.poll_chunk(self.id) {
            SnapshotPoll::Pending => return InstallStep::Pending(reader),
            SnapshotPoll::Chunk(chunk) => match self.install_chunk(&chunk) {
                Ok(()) => return InstallStep::ChunkLoaded,
                Err(error) => {
                    let reason = format!("cannot load the received checkpoint: {error}");
                    reader.fail(reason.clone());
                    self.fatal_error = Some(reason);
                }
            },
            SnapshotPoll::Failed(reason) => self.fatal_error = Some(reason),
            SnapshotPoll::Complete => {
                self.is_installing_snapshot = false;
                if let Some(delivery) = self.deliveries.front() {
                    let index = delivery.index;
                    self.mark_loaded(index);
                }
                self.end_delivery();
                self.wake_waiters_on_all_keys(host);
                self.resume(now_ms, host);
            }
        }
        InstallStep::Finished
    }
}
