//! A replication stream: its backlog, and each replica's offset in it.
//!
//! The core that runs Raft appends, the cores of the replicas' connections read, and the full-sync threads look up
//! offsets. The lock is held at most for the time it takes to copy [`REPL_BACKLOG_SEND_BYTES`].

use std::collections::VecDeque;
use std::sync::{Arc, Condvar};
use std::time::Duration;

use crate::base::clock;
use crate::base::config::OutputLimit;
use crate::base::limits::{
    REPL_BACKLOG_BLOCK_BYTES, REPL_BACKLOG_SEND_BYTES, REPLICA_PING_MS, REPLICA_TIMEOUT_MS,
};
use crate::base::sync::{Mutex, unpoisoned};
use crate::data::rdb::{LostState, TargetServer};
use crate::rt;

use super::ReplicaConnection;
use super::losses::LossCounter;
use super::merge::{StreamChunk, put_command};

/// Blocks of at least this size are freed on another thread.
const BACKGROUND_FREE_BYTES_MIN: usize = 1 << 20;

/// For how many recent checkpoints the stream offset is remembered. A full sync looks up the offset soon after its
/// checkpoint was taken, so a few suffice.
const CHECKPOINT_OFFSETS_MAX: usize = 16;

/// How long a full sync waits for all shards to report their changes up to the log index of its checkpoint.
const CHECKPOINT_OFFSET_TIMEOUT: Duration = Duration::from_secs(30);

/// Limits of the backlog that is retained for partial resyncs.
#[derive(Debug, Clone, Copy, Default)]
pub struct BacklogLimits {
    pub bytes: u64,
    /// How long the backlog is retained without any replica. `None` means forever.
    pub ttl_ms: Option<u64>,
}

/// A replica's request for the stream.
#[derive(Debug, Clone)]
pub struct StreamRequest {
    /// For a partial resync: the replication id, and the 1-based offset of the next byte.
    pub resume_from: Option<(String, u64)>,
    /// The replica's IP address, and its announced port.
    pub address: String,
    pub port: u16,
    /// The replica sent `PSYNC` rather than `SYNC`, so it tracks replication offsets.
    pub uses_psync: bool,
    /// The replica's server product and version.
    pub receiver: TargetServer,
    pub connection: ReplicaConnection,
}

/// A replica as `INFO` shows it.
#[derive(Debug, Clone)]
pub struct ReplicaView {
    pub address: String,
    pub port: u16,
    pub state: &'static str,
    /// The Raft log index that the replica has acknowledged. `None` if it is fully caught up.
    pub acked_index: Option<u64>,
    /// Time since the replica was last active.
    pub idle_ms: u64,
    /// The number of values that were not sent in full, plus the number of eventually consistent databases, which are
    /// never sent. After a partial resync this is an upper bound.
    pub omitted_count: u64,
}

#[derive(Default)]
pub(super) struct ReplicationStream(Arc<Shared>);

#[derive(Default)]
struct Shared {
    state: Mutex<StreamState>,
    checkpoint_marked: Condvar,
}

#[derive(Default)]
struct StreamState {
    /// The replication id, 40 hex digits. Empty while the stream is inactive.
    id: String,
    blocks: VecDeque<BacklogBlock>,
    /// The stream's end offset, and the end offset of the last command that is not a ping.
    end_offset: u64,
    commands_end_offset: u64,
    /// The stream is complete up to this log index.
    index: u64,
    /// Checkpoints' log indexes, each with the offset at which the stream continues after it.
    checkpoint_offsets: VecDeque<(u64, u64)>,
    replicas: Vec<ReplicaState>,
    next_replica_id: u64,
    backlog: BacklogLimits,
    limit: OutputLimit,
    last_ping_ms: u64,
    /// When the stream last had a replica.
    last_attached_ms: u64,
    /// Counts the data omitted from the commands because the replicas cannot store it.
    losses: LossCounter,
    /// The largest number of values and databases that were omitted from any one snapshot sent for this stream.
    snapshot_omitted_count_max: u64,
}

struct BacklogBlock {
    start_offset: u64,
    bytes: Vec<u8>,
    /// At the block's end, the stream is complete up to this log index.
    index: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SyncStage {
    /// The replica's snapshot is being written or sent.
    AwaitingSnapshot,
    /// The snapshot was sent, and the replica is loading it.
    Loading,
    Online,
    /// The replica was too slow or timed out, or the stream was reset.
    Disconnected,
}

struct ReplicaState {
    id: u64,
    request: StreamRequest,
    stage: SyncStage,
    /// The offset sent so far; later bytes are retained. Until the checkpoint is ready, this is the stream's end offset
    /// at the time the replica attached.
    sent_offset: u64,
    /// Whether the starting offset is known, from a checkpoint or a partial resync.
    has_start_offset: bool,
    acked_offset: u64,
    last_active_ms: u64,
    over_soft_limit_since_ms: Option<u64>,
    omitted_count: u64,
}

impl BacklogBlock {
    fn end_offset(&self) -> u64 {
        self.start_offset + self.bytes.len() as u64
    }
}

impl StreamState {
    fn start_offset(&self) -> u64 {
        self.blocks
            .front()
            .map_or(self.end_offset, |block| block.start_offset)
    }

    fn connected_replica(&mut self, replica_id: u64) -> Option<&mut ReplicaState> {
        let mut replicas = self.replicas.iter_mut();
        replicas
            .find(|replica| replica.id == replica_id && replica.stage != SyncStage::Disconnected)
    }

    fn append(&mut self, bytes: Vec<u8>, index: u64) {
        let start_offset = self.end_offset;
        self.end_offset += bytes.len() as u64;
        match self.blocks.back_mut() {
            Some(last) if last.bytes.len().max(bytes.len()) < REPL_BACKLOG_BLOCK_BYTES => {
                last.bytes.extend_from_slice(&bytes);
                last.index = index;
            }
            // A large chunk becomes its own block, without a copy.
            _ => self.blocks.push_back(BacklogBlock {
                start_offset,
                bytes,
                index,
            }),
        }
        let (end, limit) = (self.end_offset, self.limit);
        for replica in &mut self.replicas {
            let lag_bytes = end - replica.first_needed_offset(&self.checkpoint_offsets, end);
            if replica.stage != SyncStage::Disconnected
                && limit.exceeds_hard_limit(lag_bytes as usize)
            {
                replica.disconnect("client-output-buffer-limit exceeded (hard limit)");
            }
        }
        self.trim();
    }

    /// Drops the blocks that neither the backlog nor any replica needs.
    fn trim(&mut self) {
        let connected = self
            .replicas
            .iter()
            .filter(|replica| replica.stage != SyncStage::Disconnected);
        let backlog = self.end_offset.saturating_sub(self.backlog.bytes);
        let needed = connected
            .map(|replica| replica.first_needed_offset(&self.checkpoint_offsets, self.end_offset));
        let retain_from = needed.chain([backlog]).min().unwrap_or(self.end_offset);
        let obsolete = self
            .blocks
            .partition_point(|block| block.end_offset() <= retain_from);
        let obsolete = self.blocks.drain(..obsolete);
        let large = obsolete.filter(|block| block.bytes.len() >= BACKGROUND_FREE_BYTES_MIN);
        let large: Vec<BacklogBlock> = large.collect();
        if !large.is_empty() {
            rt::discard(large);
        }
    }

    /// A lower bound for the log index that a replica has reached once it has the stream up to `offset`. `None` if
    /// `offset` covers everything up to the last write, at `last_command_index`.
    fn log_index_at_offset(&self, offset: u64, last_command_index: u64) -> Option<u64> {
        if offset >= self.commands_end_offset {
            return (self.index < last_command_index).then_some(self.index);
        }
        let next_block = self
            .blocks
            .partition_point(|block| block.end_offset() <= offset);
        let last = next_block.checked_sub(1).and_then(|at| self.blocks.get(at));
        Some(last.map_or(0, |block| block.index))
    }
}

impl ReplicaState {
    /// The first offset that this replica still needs. A replica that still waits for its snapshot will start at the
    /// first checkpoint taken after it attached.
    fn first_needed_offset(&self, checkpoint_offsets: &VecDeque<(u64, u64)>, end: u64) -> u64 {
        if self.has_start_offset {
            return self.sent_offset;
        }
        let mark = checkpoint_offsets
            .iter()
            .find(|(_, offset)| *offset >= self.sent_offset);
        mark.map_or(end, |(_, offset)| *offset)
    }

    fn disconnect(&mut self, reason: &str) {
        let (address, port) = (&self.request.address, self.request.port);
        tracing::warn!("disconnecting replica {address}:{port}: {reason}");
        self.stage = SyncStage::Disconnected;
    }

    /// Enforces the soft output limit and the replication timeout.
    fn check_timeouts(&mut self, lag_bytes: u64, limit: OutputLimit, now_ms: u64) {
        if limit.soft_bytes == 0 || lag_bytes <= limit.soft_bytes {
            self.over_soft_limit_since_ms = None;
        } else {
            let since_ms = *self.over_soft_limit_since_ms.get_or_insert(now_ms);
            if now_ms.saturating_sub(since_ms) > limit.soft_seconds.saturating_mul(1000) {
                return self.disconnect("client-output-buffer-limit exceeded (soft limit)");
            }
        }
        let idle_ms = now_ms.saturating_sub(self.last_active_ms);
        // Reading the snapshot counts as activity, and a replica sends keepalives while loading it.
        if self.has_start_offset && idle_ms > REPLICA_TIMEOUT_MS {
            self.disconnect("replication timeout");
        }
    }
}

impl ReplicationStream {
    /// Whether the stream has a replica, or had one within the backlog TTL.
    pub fn is_active(&self) -> bool {
        !self.0.state.lock().id.is_empty()
    }

    /// Starts a new replication history with a new replication id, and disconnects all replicas.
    pub fn reset(&self) {
        let mut state = self.0.state.lock();
        let state = &mut *state;
        state.id = format!("{:040x}", rand::random::<u128>());
        state.blocks.clear();
        state.checkpoint_offsets.clear();
        state.last_attached_ms = clock::now_ms();
        for replica in &mut state.replicas {
            replica.disconnect(
                "a snapshot, a split or a large script has left a gap; full resync required",
            );
        }
        self.0.checkpoint_marked.notify_all();
    }

    /// Attaches a replica to this stream. Returns its handle, and whether a partial resync is possible.
    pub fn attach(&self, request: StreamRequest, now_ms: u64) -> (Replica, bool) {
        let mut state = self.0.state.lock();
        let wanted = request.resume_from.as_ref();
        let wanted = wanted.filter(|(id, _)| *id == state.id);
        let wanted = wanted.and_then(|(_, next)| next.checked_sub(1));
        let retained = state.start_offset()..=state.end_offset;
        let resume_offset = wanted.filter(|offset| retained.contains(offset));
        let replica_id = state.next_replica_id;
        state.next_replica_id += 1;
        let sent_offset = resume_offset.unwrap_or(state.end_offset);
        let omitted_count = resume_offset.map_or(0, |_| {
            state.snapshot_omitted_count_max + state.losses.count()
        });
        state.replicas.push(ReplicaState {
            id: replica_id,
            request,
            stage: match resume_offset {
                Some(_) => SyncStage::Online,
                None => SyncStage::AwaitingSnapshot,
            },
            sent_offset,
            has_start_offset: resume_offset.is_some(),
            acked_offset: sent_offset,
            last_active_ms: now_ms,
            over_soft_limit_since_ms: None,
            omitted_count,
        });
        let handle = ReplicaHandle {
            shared: self.0.clone(),
            replica_id,
        };
        (Replica(handle.into()), resume_offset.is_some())
    }

    pub fn append(&self, chunk: StreamChunk) {
        let mut state = self.0.state.lock();
        state.index = chunk.index;
        if !chunk.bytes.is_empty() {
            state.append(chunk.bytes, chunk.index);
            state.commands_end_offset = state.end_offset;
        }
        if chunk.ends_at_checkpoint {
            let end = state.end_offset;
            state.checkpoint_offsets.push_back((chunk.index, end));
            if state.checkpoint_offsets.len() > CHECKPOINT_OFFSETS_MAX {
                state.checkpoint_offsets.pop_front();
            }
            self.0.checkpoint_marked.notify_all();
        }
    }

    /// Records that data of `key` is omitted from the next chunk, because the replicas cannot store it.
    pub fn record_loss(&self, loss: LostState, key: &[u8]) {
        let mut state = self.0.state.lock();
        state.losses.add("a replica", loss, key);
        state
            .replicas
            .iter_mut()
            .for_each(|replica| replica.omitted_count += 1);
    }

    /// The connections that have something to send.
    pub fn connections_with_unsent_data(&self) -> Vec<ReplicaConnection> {
        let state = self.0.state.lock();
        let waiting = state.replicas.iter();
        let waiting = waiting.filter(|replica| {
            replica.stage == SyncStage::Online && replica.sent_offset < state.end_offset
        });
        waiting.map(|replica| replica.request.connection).collect()
    }

    /// Periodic maintenance: applies the given limits, disconnects idle or slow replicas, expires the backlog and
    /// appends pings. Returns whether a ping was appended.
    pub fn tick(&self, backlog: BacklogLimits, mut limit: OutputLimit, now_ms: u64) -> bool {
        let mut state = self.0.state.lock();
        let state = &mut *state;
        if limit.hard_bytes > 0 {
            // As in Redis: a replica may lag by the whole backlog right after a partial resync.
            limit.hard_bytes = limit.hard_bytes.max(backlog.bytes);
        }
        (state.backlog, state.limit) = (backlog, limit);
        if state.id.is_empty() {
            return false;
        }
        for replica in &mut state.replicas {
            if replica.stage != SyncStage::Disconnected {
                let lag_bytes = state.end_offset
                    - replica.first_needed_offset(&state.checkpoint_offsets, state.end_offset);
                replica.check_timeouts(lag_bytes, limit, now_ms);
            }
        }
        if !state.replicas.is_empty() {
            state.last_attached_ms = now_ms;
        } else if let Some(ttl_ms) = backlog.ttl_ms
            && now_ms.saturating_sub(state.last_attached_ms) > ttl_ms
        {
            state.id.clear();
            state.blocks.clear();
            return false;
        }
        let pings =
            now_ms.abs_diff(state.last_ping_ms) > REPLICA_PING_MS && !state.replicas.is_empty();
        if pings {
            state.last_ping_ms = now_ms;
            let mut ping = Vec::new();
            put_command(&[b"PING"], &mut ping);
            state.append(ping, state.index);
        }
        state.trim();
        pings
    }

    /// The replicas, for `INFO`. The last write is at log index `last_command_index`.
    pub fn views(&self, last_command_index: u64, now_ms: u64) -> Vec<ReplicaView> {
        let state = self.0.state.lock();
        let connected = state
            .replicas
            .iter()
            .filter(|replica| replica.stage != SyncStage::Disconnected);
        let views = connected.map(|replica| ReplicaView {
            address: replica.request.address.clone(),
            port: replica.request.port,
            state: match replica.stage {
                SyncStage::AwaitingSnapshot => "wait_bgsave",
                SyncStage::Loading => "send_bulk",
                _ => "online",
            },
            acked_index: match replica.stage {
                SyncStage::Online => {
                    state.log_index_at_offset(replica.acked_offset, last_command_index)
                }
                _ => Some(0),
            },
            idle_ms: now_ms.saturating_sub(replica.last_active_ms),
            omitted_count: replica.omitted_count,
        });
        views.collect()
    }
}

/// A handle to an attached replica. Dropping the last clone detaches it.
#[derive(Clone)]
pub struct Replica(Arc<ReplicaHandle>);

struct ReplicaHandle {
    shared: Arc<Shared>,
    replica_id: u64,
}

impl std::fmt::Debug for Replica {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Replica({})", self.0.replica_id)
    }
}

impl Replica {
    /// The replication id, for `+CONTINUE`.
    pub fn stream_id(&self) -> String {
        self.0.shared.state.lock().id.clone()
    }

    /// Positions the replica after the checkpoint at this log index, and returns the replication id and offset. Blocks
    /// until every shard has reported the earlier changes. `None` if the stream cannot continue from there.
    pub fn start_at_checkpoint(&self, index: u64) -> Option<(String, u64)> {
        let shared = &self.0.shared;
        let is_missing = |state: &mut StreamState| {
            let is_attached = state.connected_replica(self.0.replica_id).is_some();
            is_attached && !state.checkpoint_offsets.iter().any(|mark| mark.0 == index)
        };
        let waited = shared.checkpoint_marked.wait_timeout_while(
            shared.state.lock(),
            CHECKPOINT_OFFSET_TIMEOUT,
            is_missing,
        );
        let mut state = unpoisoned(waited).0;
        let offset = state
            .checkpoint_offsets
            .iter()
            .find(|mark| mark.0 == index)?
            .1;
        if offset < state.start_offset() {
            return None;
        }
        let id = state.id.clone();
        let replica = state.connected_replica(self.0.replica_id)?;
        (replica.sent_offset, replica.acked_offset) = (offset, offset);
        (replica.has_start_offset, replica.last_active_ms) = (true, clock::now_ms());
        Some((id, offset))
    }

    /// Records that the whole snapshot was written, and that `omitted` values or databases were left out in whole or in
    /// part.
    pub fn mark_snapshot_sent(&self, omitted: u64) {
        let mut state = self.0.shared.state.lock();
        state.snapshot_omitted_count_max = state.snapshot_omitted_count_max.max(omitted);
        if let Some(replica) = state.connected_replica(self.0.replica_id) {
            replica.stage = SyncStage::Loading;
            replica.omitted_count += omitted;
        }
    }

    /// Whether the replica is connected and its whole snapshot was sent, or it needed none.
    pub fn is_snapshot_sent(&self) -> bool {
        let mut state = self.0.shared.state.lock();
        let replica = state.connected_replica(self.0.replica_id);
        replica.is_some_and(|one| one.stage != SyncStage::AwaitingSnapshot)
    }

    pub fn is_disconnected(&self) -> bool {
        self.0
            .shared
            .state
            .lock()
            .connected_replica(self.0.replica_id)
            .is_none()
    }

    /// Appends a bounded amount of unsent stream data to `out`.
    pub fn take_unsent(&self, out: &mut Vec<u8>) {
        let mut state = self.0.shared.state.lock();
        let state = &mut *state;
        let replicas = state.replicas.iter_mut();
        let mut replicas = replicas.filter(|one| one.stage == SyncStage::Online);
        let Some(replica) = replicas.find(|one| one.id == self.0.replica_id) else {
            return;
        };
        let first = state
            .blocks
            .partition_point(|block| block.end_offset() <= replica.sent_offset);
        for block in state.blocks.range(first..) {
            let remaining = REPL_BACKLOG_SEND_BYTES.saturating_sub(out.len());
            let rest = &block.bytes[(replica.sent_offset - block.start_offset) as usize..];
            let taken = &rest[..rest.len().min(remaining)];
            out.extend_from_slice(taken);
            replica.sent_offset += taken.len() as u64;
            if taken.len() < rest.len() {
                return;
            }
        }
    }

    /// Records activity: the replica has read data, or sent a keepalive while loading.
    pub fn mark_active(&self, now_ms: u64) {
        if let Some(replica) = self
            .0
            .shared
            .state
            .lock()
            .connected_replica(self.0.replica_id)
        {
            replica.last_active_ms = now_ms;
        }
    }

    /// Handles `REPLCONF ACK`. The first ack also signals that the snapshot is loaded.
    pub fn acknowledge(&self, offset: u64, now_ms: u64) {
        if let Some(replica) = self
            .0
            .shared
            .state
            .lock()
            .connected_replica(self.0.replica_id)
        {
            replica.acked_offset = offset.min(replica.sent_offset);
            replica.last_active_ms = now_ms;
            if replica.stage == SyncStage::Loading {
                replica.stage = SyncStage::Online;
            }
        }
    }
}

impl Drop for ReplicaHandle {
    fn drop(&mut self) {
        let mut state = self.shared.state.lock();
        state
            .replicas
            .retain(|replica| replica.id != self.replica_id);
    }
}

#[cfg(test)]
mod tests;
