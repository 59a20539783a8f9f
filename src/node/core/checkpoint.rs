//! The checkpoint work of one core's event loop: incrementally writing a copy-on-write snapshot of its shard, or
//! installing a checkpoint received from the leader.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use crate::client::Clients;
use crate::rt::{self, Parker};
use crate::shard::{InstallStep, Shard, SnapshotStep};

use super::message::{Message, ScopeMessage};
use super::outbox::ShardHost;

/// Bounds on the serialization speed that converts a time slice into bytes. Small values reach the upper one while they
/// are in the CPU's cache.
const SNAPSHOT_BYTES_PER_US_MIN: usize = 50;
const SNAPSHOT_BYTES_PER_US_MAX: usize = 500;

#[derive(Default)]
pub struct CheckpointWork {
    /// A task is waiting for the next chunk of the checkpoint that this core's shard is installing.
    is_waiting_for_checkpoint_chunk: Rc<Cell<bool>>,
    /// A task is waiting for the checkpoint writer to accept more chunks.
    is_waiting_for_checkpoint_writer: Rc<Cell<bool>>,
    /// The serialization speed at which most slices of a snapshot keep to `checkpoint-slice-us`.
    snapshot_bytes_per_us: Option<usize>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InstallProgress {
    Waiting,
    ChunkLoaded,
    Finished,
}

impl CheckpointWork {
    /// Serializes the shard's snapshot for one time slice. Returns whether it did any work.
    pub(in crate::node) fn write_step(
        &mut self,
        shard: &mut Shard,
        host: &mut ShardHost<'_, impl Clients>,
        slice: Duration,
        parker: &Parker,
    ) -> bool {
        let slice_us = slice.as_micros() as usize;
        let speed = self.snapshot_bytes_per_us;
        let speed = speed.unwrap_or(SNAPSHOT_BYTES_PER_US_MAX);
        let started = Instant::now();
        match shard.snapshot_step(slice_us * speed) {
            SnapshotStep::Idle => return false,
            SnapshotStep::SliceWritten => {
                let speed = match started.elapsed().as_micros() as usize > slice_us {
                    true => SNAPSHOT_BYTES_PER_US_MIN.max(speed - speed / 8),
                    false => SNAPSHOT_BYTES_PER_US_MAX.min(speed + speed / 32),
                };
                self.snapshot_bytes_per_us = Some(speed);
            }
            SnapshotStep::SinkFull(sink, bytes) => {
                // Spawn only one waiting task, however many iterations pass.
                if !self.is_waiting_for_checkpoint_writer.replace(true) {
                    let is_waiting = self.is_waiting_for_checkpoint_writer.clone();
                    let parker = parker.clone();
                    rt::spawn(async move {
                        sink.wait_for_capacity(bytes).await;
                        is_waiting.set(false);
                        parker.notify();
                    });
                }
                return false;
            }
            SnapshotStep::Finished(result) => {
                host.outbox
                    .send_to_raft_core(Message::ShardSnapshotDone(result));
            }
        }
        // Writes pause while the snapshot holds too many copies of overwritten values. This step may have freed some,
        // so let the shard continue.
        shard.run(host);
        true
    }

    /// The time until the next time slice of snapshot serialization is due; `None` if there is none to schedule, or the
    /// core must first wait for another event, such as space in the checkpoint writer's queue.
    pub fn next_write_delay(&self, shard: &Shard) -> Option<Duration> {
        shard
            .next_snapshot_delay()
            .filter(|_| !self.is_waiting_for_checkpoint_writer.get())
    }

    /// Installs one chunk of the leader's checkpoint per iteration, so that connections and Raft tasks also get to run.
    pub(in crate::node) fn install_step(
        &self,
        shard: &mut Shard,
        host: &mut ShardHost<'_, impl Clients>,
        now_ms: u64,
        parker: &Parker,
    ) -> InstallProgress {
        // The checkpoint contains changes that this node never saw, so the change feed (change data capture) has a gap.
        if let (Some(change_buffer), Some(index)) = (
            &mut host.outbox.change_buffer,
            shard.installing_snapshot_index(),
        ) {
            change_buffer.mark_lost(index);
        }
        let skipped = shard
            .installing_snapshot_index()
            .filter(|_| shard.id() == 0);
        // Forget which keys `CLIENT TRACKING` clients have read. Their whole caches are invalidated once the new keys
        // are in place.
        host.outbox.tracking.clear_readers();
        match shard.install_snapshot_step(now_ms, host) {
            InstallStep::Idle => InstallProgress::Waiting,
            InstallStep::ChunkLoaded => InstallProgress::ChunkLoaded,
            InstallStep::Pending(reader) => {
                // Spawn only one waiting task, however many iterations pass.
                if !self.is_waiting_for_checkpoint_chunk.replace(true) {
                    let is_waiting = self.is_waiting_for_checkpoint_chunk.clone();
                    let parker = parker.clone();
                    let shard = shard.id();
                    rt::spawn(async move {
                        reader.ready(shard).await;
                        is_waiting.set(false);
                        parker.notify();
                    });
                }
                InstallProgress::Waiting
            }
            InstallStep::Finished => {
                host.outbox
                    .send_to_raft_core(ScopeMessage::EntriesSkipped.into());
                host.outbox
                    .tracking
                    .on_snapshot_installed(&mut host.outbox.mailbox);
                if let Some(index) = skipped {
                    host.outbox
                        .pubsub
                        .on_entries_skipped(index, &mut host.outbox.mailbox);
                }
                InstallProgress::Finished
            }
        }
    }
}
