//! This node as the primary of Redis or Valkey replicas (`PSYNC`), and as the source of snapshots (`SYNC`, backups).
//!
//! ```text
//! shards --ShardChanges--> merge.rs (Raft core) --StreamChunk--> stream.rs --> the cores of the replicas' connections
//! ```
//! Each core has one [`Primary`]. Only while there are replicas, every shard records its changes as commands
//! (`command/propagation.rs`), and the core that runs Raft (the *Raft core*) merges them in Raft log order. A full sync
//! sends a checkpoint as an RDB file (`full_sync.rs`), then the commands after its log index.
//!
//! Invariants
//! - A checkpoint plus the commands after its index reproduce this node's state: no command is missing or repeated.
//! - An RDB snapshot holds the keys of the slots that this node's Raft group serves, and no others. It fails if the
//!   group's slots change between the request and the checkpoint.
//! - Replicas that support the same RDB types share a stream, with its id, offsets and backlog (`translate.rs`).
//! - A stream belongs to one node and ends when that node stops. A replica that comes from another node gets a full
//!   sync.
//! - A replica that exceeds `client-output-buffer-limit replica` is disconnected.
//!
//! `server/socket/connection.rs` writes the data to the replicas' sockets.

mod commands;
mod cut;
mod full_sync;
mod losses;
mod merge;
mod pipe;
mod primary;
mod stream;
mod translate;

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::base::config::{Config, OutputLimit};
use crate::base::merge::RoutedIndexes;
use crate::data::rdb::TargetServer;

use losses::LossCounter;
use merge::{ChangeMerger, ShardChanges, StreamChunk};
use stream::{BacklogLimits, ReplicationStream, StreamRequest};
use translate::translate;

pub use commands::{REPLCONF_SLOTS_OPTION, SyncRequest, insert_replica_fields, replconf};
pub use cut::{CutCallback, CutCheckpoint, CutTicket, REPLCONF_CUT_OPTION};
pub use full_sync::{GROUPS_FORMING_ERROR, origin_of};
pub use pipe::{Pipe, PipeReader};
pub use primary::{
    CheckpointProvider, Message, Primary, SyncOutput, check_can_snapshot, stream_backup,
};
pub use stream::{Replica, ReplicaView};

/// Whether the node has replicas, in which case every shard records its changes. All cores share it.
#[derive(Clone, Default)]
pub struct HasReplicas(Arc<AtomicBool>);

impl HasReplicas {
    #[inline]
    fn get(&self) -> bool {
        self.0.load(Ordering::SeqCst)
    }

    fn set(&self, has_replicas: bool) {
        self.0.store(has_replicas, Ordering::SeqCst);
    }
}

/// A replica's connection: its core, and its client id there.
type ReplicaConnection = (usize, u64);

/// The replication streams, owned by the Raft core.
pub struct ReplicationStreams {
    merger: RefCell<ChangeMerger>,
    /// One stream for each kind of replica (server product and version) that is attached now, or was attached within
    /// the last `repl-backlog-ttl`. There are only a few kinds.
    streams: RefCell<Vec<(TargetServer, ReplicationStream)>>,
    limits: Cell<(BacklogLimits, OutputLimit)>,
}

impl ReplicationStreams {
    pub fn new(shards: usize) -> ReplicationStreams {
        ReplicationStreams {
            merger: RefCell::new(ChangeMerger::new(shards)),
            streams: RefCell::default(),
            limits: Cell::default(),
        }
    }

    pub fn routed_indexes(&self) -> RoutedIndexes {
        self.merger.borrow().routed_indexes()
    }

    /// The size of the changes that wait for a slower shard.
    pub fn unmerged_bytes(&self) -> usize {
        self.merger.borrow().buffered_bytes()
    }

    /// Attaches a replica, and returns whether a partial resync is possible. If not, it needs a checkpoint that starts
    /// after [`HasReplicas`] is set.
    fn attach(&self, request: StreamRequest, now_ms: u64) -> (Replica, bool) {
        let mut streams = self.streams.borrow_mut();
        if streams.is_empty() {
            self.merger.borrow_mut().reset();
        }
        let found = streams.iter().position(|entry| entry.0 == request.receiver);
        let index = found.unwrap_or_else(|| {
            let (stream, (backlog, limit)) = (ReplicationStream::default(), self.limits.get());
            stream.tick(backlog, limit, now_ms);
            stream.reset();
            streams.push((request.receiver, stream));
            streams.len() - 1
        });
        streams[index].1.attach(request, now_ms)
    }

    fn has_streams(&self) -> bool {
        !self.streams.borrow().is_empty()
    }

    /// Appends a chunk to every stream, translated for the stream's replicas.
    fn append(&self, mut chunk: StreamChunk) {
        let streams = self.streams.borrow();
        for (index, (receiver, stream)) in streams.iter().enumerate() {
            let mut lose = |loss, key: &[u8]| stream.record_loss(loss, key);
            let bytes = match translate(&chunk.bytes, *receiver, &mut lose) {
                Some(translated) => translated,
                None if index + 1 == streams.len() => std::mem::take(&mut chunk.bytes),
                None => chunk.bytes.clone(),
            };
            stream.append(StreamChunk { bytes, ..chunk });
        }
    }

    /// Records that a checkpoint is taken at this log index.
    pub fn mark_checkpoint(&self, index: u64) {
        if self.has_streams()
            && let Some(chunk) = self.merger.borrow_mut().mark_checkpoint(index)
        {
            self.append(chunk);
        }
    }

    /// Forces a full resync of all replicas. Needed when the stream has a gap, such as after this node installed a Raft
    /// snapshot.
    pub fn force_full_resync(&self) {
        if self.has_streams() {
            self.merger.borrow_mut().reset();
            let streams = self.streams.borrow();
            streams.iter().for_each(|(_, stream)| stream.reset());
        }
    }

    /// Adds a shard's changes. Returns the connections that now have data to send.
    fn add_changes(&self, mut changes: ShardChanges) -> Vec<ReplicaConnection> {
        if !self.has_streams() {
            return Vec::new();
        }
        if changes.commands.has_overflowed() {
            tracing::warn!("a script wrote more than can be buffered for replicas");
            self.force_full_resync();
            changes.commands.clear();
        }
        let chunks = self.merger.borrow_mut().add(changes);
        if chunks.is_empty() {
            return Vec::new();
        }
        chunks.into_iter().for_each(|chunk| self.append(chunk));
        let streams = self.streams.borrow();
        streams
            .iter()
            .flat_map(|entry| entry.1.connections_with_unsent_data())
            .collect()
    }

    /// Called about ten times a second: sends pings, disconnects idle or slow replicas, and drops streams whose backlog
    /// TTL has passed. Returns whether any stream remains, and the connections that have data to send.
    fn tick(&self, config: &Config, now_ms: u64) -> (bool, Vec<ReplicaConnection>) {
        let limit = config.output_limits().replica;
        let backlog = BacklogLimits {
            bytes: config.backlog_bytes(),
            ttl_ms: config.backlog_ttl_ms(),
        };
        self.limits.set((backlog, limit));
        let mut waiting = Vec::new();
        self.streams.borrow_mut().retain(|(_, stream)| {
            if stream.tick(backlog, limit, now_ms) {
                waiting.extend(stream.connections_with_unsent_data());
            }
            stream.is_active()
        });
        if !self.has_streams() && self.unmerged_bytes() > 0 {
            self.merger.borrow_mut().reset();
        }
        (self.has_streams(), waiting)
    }

    /// The replicas, for `INFO`. The last write is at log index `last_command_index`.
    fn views(&self, last_command_index: u64, now_ms: u64) -> Vec<ReplicaView> {
        let streams = self.streams.borrow();
        let views = streams
            .iter()
            .map(|entry| entry.1.views(last_command_index, now_ms));
        views.flatten().collect()
    }
}
