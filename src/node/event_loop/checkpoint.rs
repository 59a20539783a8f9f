//! The checkpoint work of one core's event loop: incrementally writing a copy-on-write snapshot of its shard, or
//! installing a checkpoint received from the leader.

use std::time::{Duration, Instant};

use crate::client::Clients;
use crate::node::core::engine::Engine;
use crate::node::core::message::{Message, ScopeMessage};
use crate::rt::{self, Parker};
use crate::shard::{InstallStep, SnapshotStep};

/// Bounds on the serialization speed that converts a time slice into bytes. Small values reach the upper one while they
/// are in the CPU's cache.
const SNAPSHOT_BYTES_PER_US_MIN: usize = 50;
const SNAPSHOT_BYTES_PER_US_MAX: usize = 500;

impl Engine {
    /// Serializes this shard's snapshot for one time slice, if a checkpoint is running. Returns whether it did any
    /// work.
    pub fn snapshot_step(&mut self, clients: &mut impl Clients, parker: &Parker) -> bool {
        let Some(shard) = &mut self.shard else {
            return false;
        };
        if !shard.is_writing_snapshot() {
            return false;
        }
        let slice_us = self.config.checkpoint_slice().as_micros() as usize;
        let speed = self.deferred.snapshot_bytes_per_us;
        let speed = speed.unwrap_or(SNAPSHOT_BYTES_PER_US_MAX);
        let started = Instant::now();
        match shard.snapshot_step(slice_us * speed) {
            SnapshotStep::Idle => return false,
            SnapshotStep::SliceWritten => {
                let speed = match started.elapsed().as_micros() as usize > slice_us {
                    true => SNAPSHOT_BYTES_PER_US_MIN.max(speed - speed / 8),
                    false => SNAPSHOT_BYTES_PER_US_MAX.min(speed + speed / 32),
                };
                self.deferred.snapshot_bytes_per_us = Some(speed);
            }
            SnapshotStep::SinkFull(sink, bytes) => {
                // Spawn only one waiting task, however many iterations pass.
                if !self.deferred.is_waiting_for_checkpoint_writer.replace(true) {
                    let (is_waiting, parker) = (
                        self.deferred.is_waiting_for_checkpoint_writer.clone(),
                        parker.clone(),
                    );
                    rt::spawn(async move {
                        sink.wait_for_capacity(bytes).await;
                        is_waiting.set(false);
                        parker.notify();
                    });
                }
                return false;
            }
            SnapshotStep::Finished(result) => {
                self.outbox
                    .send(self.layout.raft_core, Message::ShardSnapshotDone(result));
            }
        }
        // Writes pause while the snapshot holds too many copies of overwritten values. This step may have freed some,
        // so let the shard continue.
        let mut host = self.outbox.shard_host(&mut self.metrics, clients);
        shard.run(&mut host);
        self.release_applied_bytes();
        self.poll_catalog();
        true
    }

    /// The time until the next time slice of snapshot serialization is due; `None` if there is none to schedule, or the
    /// core must first wait for another event, such as space in the checkpoint writer's queue.
    pub(super) fn next_snapshot_delay(&self) -> Option<Duration> {
        let shard = self.shard.as_ref()?;
        shard
            .next_snapshot_delay()
            .filter(|_| !self.deferred.is_waiting_for_checkpoint_writer.get())
    }

    /// Installs one chunk of the leader's checkpoint per iteration, so that connections and Raft tasks also get to run.
    /// Returns whether it did any work.
    pub fn install_checkpoint_step(&mut self, clients: &mut impl Clients, parker: &Parker) -> bool {
        let now_ms = self.leader_now_ms();
        let Some(shard) = self
            .shard
            .as_mut()
            .filter(|shard| shard.is_installing_snapshot())
        else {
            return false;
        };
        // The checkpoint contains changes that this node never saw, so the change feed (change data capture) has a gap.
        if let (Some(change_buffer), Some(index)) = (
            &mut self.outbox.change_buffer,
            shard.installing_snapshot_index(),
        ) {
            change_buffer.mark_lost(index);
        }
        let skipped = shard
            .installing_snapshot_index()
            .filter(|_| shard.id() == 0);
        let mut host = self.outbox.shard_host(&mut self.metrics, clients);
        // Forget which keys `CLIENT TRACKING` clients have read. Their whole caches are invalidated once the new keys
        // are in place.
        host.outbox.tracking.clear_readers();
        match shard.install_snapshot_step(now_ms, &mut host) {
            InstallStep::Idle => return false,
            InstallStep::ChunkLoaded => {}
            InstallStep::Pending(reader) => {
                // Spawn only one waiting task, however many iterations pass.
                if !self.deferred.is_waiting_for_checkpoint_chunk.replace(true) {
                    let (is_waiting, parker) = (
                        self.deferred.is_waiting_for_checkpoint_chunk.clone(),
                        parker.clone(),
                    );
                    let shard = shard.id();
                    rt::spawn(async move {
                        reader.ready(shard).await;
                        is_waiting.set(false);
                        parker.notify();
                    });
                }
                return false;
            }
            InstallStep::Finished => {
                self.outbox
                    .send(self.layout.raft_core, ScopeMessage::EntriesSkipped.into());
                self.outbox
                    .tracking
                    .on_snapshot_installed(&mut self.outbox.mailbox);
                if let Some(index) = skipped {
                    self.outbox
                        .pubsub
                        .on_entries_skipped(index, &mut self.outbox.mailbox);
                }
                self.release_applied_bytes();
                // The checkpoint may have changed the group's slots. Adopt its catalog before the next request is
                // routed.
                self.poll_catalog();
            }
        }
        true
    }
}
