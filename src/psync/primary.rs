//! The per-core side of serving Redis replicas. Each core sends its shard's changes to the *Raft core* (the core that
//! runs Raft), which starts syncs and appends to the replication streams.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use crate::base::config::Config;
use crate::base::error::{DIVERGED_MESSAGE, REMOVED_MESSAGE};
use crate::base::metrics::Counters;
use crate::base::slot_set::SlotSet;
use crate::catalog::Catalog;
use crate::data::rdb::TargetServer;
use crate::net::resp::Error;
use crate::rt::{self, mesh::Outbox};
use crate::shard::Shard;
use crate::storage::checkpoint::{CheckpointReader, Store};

use super::commands::{SyncKind, SyncRequest};
use super::cut::{CUT_ERROR_CODE, CutCallback, CutCheckpoint, CutTicket};
use super::full_sync::{Destination, SnapshotJob, check_keyspace_complete};
use super::merge::ShardChanges;
use super::pipe::{Pipe, PipeWriter};
use super::stream::{Replica, ReplicaView};
use super::{HasReplicas, ReplicaConnection, ReplicationStreams};

/// How often a keepalive newline is sent while a snapshot is prepared.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// Replication traffic between two cores.
pub enum Message {
    /// To the Raft core: the propagated commands of the sender's shard.
    Changes(Box<ShardChanges>),
    /// The stream has more data for this connection on the receiving core.
    ReplicaHasData(u64),
}

/// The provider of the checkpoints that snapshots are made from. The Raft core implements it.
pub trait CheckpointProvider {
    /// Whether this node is a witness: a Raft voter that stores no data.
    fn is_witness(&self) -> bool;

    /// Whether this node's data differs from the majority's.
    fn is_quarantined(&self) -> bool;

    /// Whether this node was removed from its cluster, and so gets no more writes.
    fn is_removed(&self) -> bool;

    /// 0 until it is known.
    fn cluster_id(&self) -> u64;

    fn store(&self) -> Arc<Store>;

    /// Requests a new checkpoint, and calls `done` once it is complete. A checkpoint that is already in progress does
    /// not satisfy the request.
    fn save(&self, done: impl FnOnce(Result<(), String>) + 'static);

    /// Like [`CheckpointProvider::save`], at the same instant as the other groups.
    fn join_cut(&self, ticket: CutTicket, callback: CutCallback);
}

/// What a connection is sent after `SYNC` or `PSYNC`: a snapshot, then the command stream. A partial resync has no
/// snapshot, and a snapshot-only `SYNC` has no stream.
#[derive(Debug)]
pub struct SyncOutput {
    pub snapshot: Option<Pipe>,
    pub replica: Option<Replica>,
}

impl SyncOutput {
    /// The `+CONTINUE` line of a partial resync. Empty otherwise, since a snapshot has its own header.
    pub fn header(&self) -> String {
        match (&self.snapshot, &self.replica) {
            (None, Some(replica)) => format!("+CONTINUE {}\r\n", replica.stream_id()),
            _ => String::new(),
        }
    }
}

/// One core's state as a primary of Redis replicas.
pub struct Primary {
    counters: RefCell<Counters>,
    has_replicas: HasReplicas,
    raft_core: usize,
    /// The log index up to which the Raft core has this shard's changes.
    sent_index: Option<u64>,
    /// The replication streams. Only the Raft core has them.
    replicas: Option<Rc<ReplicationStreams>>,
}

impl Primary {
    pub fn new(
        has_replicas: HasReplicas,
        raft_core: usize,
        replicas: Option<Rc<ReplicationStreams>>,
    ) -> Primary {
        Primary {
            counters: RefCell::default(),
            has_replicas,
            raft_core,
            sent_index: None,
            replicas,
        }
    }

    /// Whether shards have to record their changes as commands.
    #[inline]
    pub fn is_active(&self) -> bool {
        self.has_replicas.get()
    }

    /// Sends the shard's changes to the Raft core. Called once per event-loop iteration.
    #[inline]
    pub fn send_changes(&mut self, shard: &mut Shard, out: &mut impl Outbox<Message>) {
        if !self.is_active() {
            if self.sent_index.take().is_some() {
                drop(shard.take_propagated_commands());
            }
            return;
        }
        let (applied_index, commands) = (shard.applied_index(), shard.take_propagated_commands());
        if commands.is_empty() && self.sent_index == Some(applied_index) {
            return;
        }
        self.sent_index = Some(applied_index);
        let changes = ShardChanges {
            shard: shard.id(),
            applied_index,
            commands,
        };
        out.send(self.raft_core, Message::Changes(changes.into()));
    }

    /// Handles a message from another core. Returns the client id of the replica connection that now has data to send,
    /// if any.
    pub fn receive(&self, message: Message, out: &mut impl Outbox<Message>) -> Option<u64> {
        match message {
            Message::ReplicaHasData(client) => return Some(client),
            Message::Changes(changes) => {
                wake_replica_connections(self.replicas.as_ref()?.add_changes(*changes), out)
            }
        }
        None
    }

    /// Pings replicas and disconnects slow ones. Called about ten times a second.
    pub fn tick(&self, config: &Config, now_ms: u64, out: &mut impl Outbox<Message>) {
        if let Some(replicas) = &self.replicas {
            let (has_replicas, waiting) = replicas.tick(config, now_ms);
            self.has_replicas.set(has_replicas);
            wake_replica_connections(waiting, out);
        }
    }

    /// The replicas, for `INFO`. The last write is at log index `last_command_index`.
    pub fn views(&self, last_command_index: u64, now_ms: u64) -> Vec<ReplicaView> {
        let replicas = self.replicas.as_ref();
        replicas.map_or(Vec::new(), |replicas| {
            replicas.views(last_command_index, now_ms)
        })
    }

    /// Starts a full or partial sync. Runs on the Raft core.
    ///
    /// # Errors
    /// This node is a witness (a voter that stores no data), or its data is incomplete.
    pub fn start_sync(
        &self,
        SyncRequest { eof_mark, kind }: SyncRequest,
        source: &impl CheckpointProvider,
        catalog: &Catalog,
        now_ms: u64,
    ) -> Result<SyncOutput, Error> {
        let (snapshot, replica, code) = match kind {
            SyncKind::Snapshot(receiver, ticket) => {
                check_can_snapshot(source, catalog)
                    .map_err(|error| Error::new(format!("ERR {error}")))?;
                let destination = Destination::Client { eof_mark };
                let snapshot =
                    SnapshotJob::new(destination, receiver, source.cluster_id(), catalog);
                if let Some(ticket) = ticket {
                    return Ok(SyncOutput {
                        snapshot: Some(send_snapshot_of_cut(snapshot, source, ticket)),
                        replica: None,
                    });
                }
                (Some(snapshot), None, "ERR")
            }
            SyncKind::Stream(_) if source.is_quarantined() => {
                return Err(Error::new(format!("ERR {DIVERGED_MESSAGE}")));
            }
            SyncKind::Stream(_) if source.is_removed() => {
                return Err(Error::new(format!("ERR {REMOVED_MESSAGE}")));
            }
            SyncKind::Stream(request) => {
                let replicas = self.replicas.as_ref().filter(|_| !source.is_witness());
                let replicas = replicas.ok_or(Error::from_static(
                    "ERR a witness has no data: replicate from another node",
                ))?;
                let (uses_psync, receiver) = (request.uses_psync, request.receiver);
                let asks_for_partial = request
                    .resume_from
                    .as_ref()
                    .is_some_and(|(id, _)| id != "?");
                let (replica, is_partial) = replicas.attach(request, now_ms);
                let mut counters = self.counters.borrow_mut();
                counters.full_syncs += u64::from(!is_partial);
                counters.partial_syncs += u64::from(is_partial);
                counters.partial_syncs_denied += u64::from(asks_for_partial && !is_partial);
                // Make every shard record its changes before the checkpoint begins, so that none is missed.
                self.has_replicas.set(true);
                let destination = Destination::Replica {
                    replica: replica.clone(),
                    eof_mark,
                    uses_psync,
                };
                let snapshot = (!is_partial)
                    .then(|| SnapshotJob::new(destination, receiver, source.cluster_id(), catalog));
                // Errors get the prefix `LOADING`, which makes a Redis replica retry.
                (snapshot, Some(replica), "LOADING")
            }
        };
        let snapshot = snapshot.map(|snapshot| send_snapshot(snapshot, source, code));
        Ok(SyncOutput { snapshot, replica })
    }

    /// Takes the counts of resyncs since the last call.
    pub fn take_counters(&self) -> Counters {
        self.counters.take()
    }
}

/// Turns a checkpoint with these `slots` into the RDB stream of a scheduled backup.
///
/// # Errors
/// The thread cannot be spawned.
pub fn stream_backup(
    reader: CheckpointReader,
    slots: SlotSet,
    cut: Option<u64>,
    cluster_id: u64,
    catalog: &Catalog,
) -> Result<Pipe, String> {
    let snapshot = SnapshotJob::new(
        Destination::Backup,
        TargetServer::Lossless,
        cluster_id,
        catalog,
    );
    let (pipe, writer) = Pipe::new();
    snapshot
        .in_cut(cut, slots)
        .spawn_reading(reader, writer.into())
        .map(|()| pipe)
}

/// Fails unless a snapshot of this node would hold all data.
///
/// # Errors
/// The reason why it would not.
pub fn check_can_snapshot(
    source: &impl CheckpointProvider,
    catalog: &Catalog,
) -> Result<(), String> {
    if source.is_witness() {
        return Err("a witness has no data: ask another node".into());
    }
    if source.is_quarantined() {
        return Err(DIVERGED_MESSAGE.into());
    }
    check_keyspace_complete(catalog)
}

/// Writes a checkpoint and sends it to a connection. A failure before the RDB file begins is sent as an error reply,
/// with `code` as its prefix.
fn send_snapshot(
    snapshot: SnapshotJob,
    source: &impl CheckpointProvider,
    code: &'static str,
) -> Pipe {
    let (pipe, writer) = Pipe::new();
    let (writer, store) = (Arc::new(writer), source.store());
    spawn_keep_alive_task(&writer);
    source.save(move |saved| {
        if let Err(error) = saved.and_then(|()| snapshot.spawn(&store, writer.clone())) {
            writer.put(format!("-{code} {error}\r\n").into_bytes());
        }
    });
    pipe
}

/// Like [`send_snapshot`], with the checkpoint of a cut.
fn send_snapshot_of_cut(
    snapshot: SnapshotJob,
    source: &impl CheckpointProvider,
    ticket: CutTicket,
) -> Pipe {
    let (pipe, writer) = Pipe::new();
    let writer = Arc::new(writer);
    spawn_keep_alive_task(&writer);
    let connection = writer.clone();
    let on_done = move |checkpoint: Result<CutCheckpoint, String>| {
        let send = |CutCheckpoint { reader, slots, cut }| {
            snapshot
                .in_cut(Some(cut), slots)
                .spawn_reading(reader, writer.clone())
        };
        if let Err(error) = checkpoint.and_then(send) {
            writer.put(format!("-{CUT_ERROR_CODE} {error}\r\n").into_bytes());
        }
    };
    let callback = CutCallback {
        is_wanted: Box::new(move || connection.keep_alive()),
        on_done: Box::new(on_done),
    };
    source.join_cut(ticket, callback);
    pipe
}

/// Sends a newline periodically until the snapshot starts.
fn spawn_keep_alive_task(writer: &Arc<PipeWriter>) {
    writer.keep_alive();
    let writer = Arc::downgrade(writer);
    rt::spawn(async move {
        loop {
            rt::sleep(KEEP_ALIVE_INTERVAL).await;
            if !writer.upgrade().is_some_and(|writer| writer.keep_alive()) {
                return;
            }
        }
    });
}

fn wake_replica_connections(waiting: Vec<ReplicaConnection>, out: &mut impl Outbox<Message>) {
    for (core, client) in waiting {
        out.send(core, Message::ReplicaHasData(client));
    }
}
