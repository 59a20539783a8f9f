//! The Raft state machine adapter: passes committed entries to the sequencer, which hands them to the shards, and
//! builds, exports and installs checkpoints.

use std::cell::{Cell, OnceCell, RefCell};
use std::io;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::channel::oneshot;
use futures::future::LocalBoxFuture;
use futures::stream::StreamExt;

use crate::base::clock;
use crate::base::error::{DIVERGED_MESSAGE, Unavailable};
use crate::base::limits::{
    CHECKPOINT_LOG_SYNC_MS_MAX, LOG_FREE_SPACE_POLL_MS, SPLIT_WAIT_MS, UNMERGED_CHANGES_SHARE,
};
use crate::features::changes::FeedQueue;
use crate::node::cluster::group_map::GroupMap;
use crate::node::groups::cuts::CheckpointGate;
use crate::node::groups::{GROUP_MAP_KEY, load_stored_map};
use crate::node::order::sequencer::Sequencer;
use crate::psync::ReplicationStreams;
use crate::raft::{
    Applier, CheckpointChunks, CheckpointMeta, SplitStep, has_learners, is_splitting,
};
use crate::rt::{CoreInstant, net};
use crate::storage::checkpoint::{CheckpointPosition, Store, VERIFICATION_FAILED, Writer};
use crate::storage::log::meta::MetaStore;
use crate::storage::log::{Log, Position};

use super::backlog::Backlog;
use super::growth::LogGrowth;
use super::install::IncomingCheckpoint;
use super::saves::SaveRequests;
use super::timed_log::StageTimers;

/// The Raft group's state machine.
pub struct StateMachine {
    pub sequencer: Rc<Sequencer>,
    pub store: Arc<Store>,
    pub backlog: Backlog,
    /// Index of the last entry applied or checkpoint installed.
    applied_index: Cell<Option<u64>>,
    /// The latest applied membership, in encoded form.
    pub membership: RefCell<Bytes>,
    /// The cluster's Raft groups. Applying a split, which moves slots to a new group, adds that group.
    pub group_map: Rc<RefCell<GroupMap>>,
    /// The meta store, in which the group map is kept across restarts.
    meta: RefCell<Weak<MetaStore>>,
    /// Set while the shards write their copy-on-write snapshots for the running checkpoint.
    snapshot: RefCell<Option<ShardSnapshots>>,
    /// The state of a checkpoint that is being received from another node.
    pub incoming: IncomingCheckpoint,
    pub saves: SaveRequests,
    /// The Redis replicas that replicate from this node with `PSYNC`.
    pub replicas: Rc<ReplicationStreams>,
    /// Set if the change feed is enabled.
    pub feed_queue: OnceCell<Arc<FeedQueue>>,
    /// The effective `maxmemory`.
    memory_limit_bytes: Cell<u64>,
    /// A local checkpoint is running.
    is_writing_checkpoint: Cell<bool>,
    is_finishing_checkpoint: Cell<bool>,
    pub shards: usize,
    pub seed: u64,
    pub status: RefCell<CheckpointStatus>,
    timers: Rc<StageTimers>,
    /// This node is a witness: it stores no data, so only a checkpoint's log position matters.
    pub is_witness: Cell<bool>,
    /// Set in quarantine, so that no other member installs this node's data.
    pub(super) withholds_checkpoint: Cell<bool>,
    /// The log, which must be durable up to a checkpoint's index before that checkpoint completes. `None` on a witness,
    /// whose checkpoints may be ahead of its log.
    log: Option<Weak<dyn Log>>,
}

/// The progress of the shards' snapshots for the running checkpoint.
struct ShardSnapshots {
    pending_shards: usize,
    error: Option<String>,
    /// Dropped to abort the checkpoint, which the shards then detect.
    writer: Option<Writer>,
    done: oneshot::Sender<Result<Writer, String>>,
}

#[derive(Clone, Default)]
pub struct CheckpointStatus {
    pub started_ms: Option<u64>,
    pub last_completed_ms: u64,
    pub last_duration_ms: Option<u64>,
    pub last_failed: bool,
    pub growth: LogGrowth,
    pub completed_count: u64,
    pub verification_failures: u64,
    /// Checkpoints installed from other nodes. Not included in `completed_count`.
    pub installed_count: u64,
    /// The first index after the last installed checkpoint; 0 if there is none.
    pub index_after_install: u64,
    pub last_index: u64,
}

impl StateMachine {
    /// `seed` is the hash seed of the keyspace. The state machine starts at the log position of the store's newest
    /// checkpoint.
    pub fn new(
        sequencer: Rc<Sequencer>,
        store: Arc<Store>,
        shards: usize,
        seed: u64,
        timers: Rc<StageTimers>,
    ) -> StateMachine {
        let newest = store.newest();
        let membership = newest.as_ref().map(|meta| meta.origin.membership.clone());
        let status = CheckpointStatus {
            last_index: newest.as_ref().map_or(0, |meta| meta.origin.index),
            ..CheckpointStatus::default()
        };
        if let Some(meta) = &newest {
            sequencer.set_initial_position(position_of(&meta.origin));
        }
        StateMachine {
            sequencer,
            store,
            backlog: Backlog::default(),
            applied_index: Cell::new(newest.map(|meta| meta.origin.index)),
            membership: RefCell::new(membership.unwrap_or_default().into()),
            group_map: Rc::default(),
            meta: RefCell::default(),
            snapshot: RefCell::new(None),
            incoming: IncomingCheckpoint::default(),
            saves: SaveRequests::default(),
            replicas: ReplicationStreams::new(shards).into(),
            feed_queue: OnceCell::new(),
            memory_limit_bytes: Cell::new(0),
            is_writing_checkpoint: Cell::new(false),
            is_finishing_checkpoint: Cell::new(false),
            shards,
            seed,
            status: RefCell::new(status),
            timers,
            is_witness: Cell::new(false),
            withholds_checkpoint: Cell::new(false),
            log: None,
        }
    }

    /// Applies the effective `maxmemory`.
    pub fn set_memory_limit(&self, limit_bytes: u64) {
        self.memory_limit_bytes.set(limit_bytes);
        if let Some(queue) = self.feed_queue.get() {
            queue.set_memory_limit(limit_bytes);
        }
    }

    /// Whether too many changes wait for a slower shard, or for the change feed's writer. The backlog does not bound
    /// them, because a slow shard does not get the other shards' entries.
    fn waits_for_merge(&self) -> bool {
        let bytes_max = UNMERGED_CHANGES_SHARE.of(self.memory_limit_bytes.get());
        let feed_queue = self.feed_queue.get();
        feed_queue.is_some_and(|queue| queue.should_wait())
            || self.replicas.unmerged_bytes() > bytes_max && !self.backlog.is_empty()
    }

    /// Asserts that entries are applied once each, in order, without gaps.
    fn advance_applied(&self, index: u64) {
        if let Some(last) = self.applied_index.replace(Some(index)) {
            assert!(index == last + 1, "log index {index} applied after {last}");
        }
    }

    /// Sets the log that checkpoints must wait for, and whether this node is a witness.
    pub fn with_log(mut self, log: &Rc<dyn Log>, is_witness: bool) -> StateMachine {
        self.is_witness.set(is_witness);
        self.log = (!is_witness).then(|| Rc::downgrade(log));
        self
    }

    /// Records that a shard has written its snapshot for the checkpoint, or has failed to.
    pub fn on_shard_snapshot_done(&self, result: Result<(), String>) {
        let mut running = self.snapshot.borrow_mut();
        let Some(progress) = running.as_mut() else {
            return;
        };
        progress.pending_shards -= 1;
        progress.error = progress.error.take().or(result.err());
        if progress.pending_shards == 0
            && let Some(ended) = running.take()
        {
            let result = match (ended.writer, ended.error) {
                (None, _) => Err("aborted to install a checkpoint from another node".to_string()),
                (Some(_), Some(reason)) => Err(reason),
                (Some(writer), None) => Ok(writer),
            };
            // The receiver is dropped if the group has stopped.
            let _ = ended.done.send(result);
        }
    }

    /// Whether a local checkpoint is running.
    pub fn is_writing_checkpoint(&self) -> bool {
        self.is_writing_checkpoint.get()
    }

    /// Whether the shards have written their snapshots, so that the running checkpoint cannot be aborted.
    pub fn is_finishing_checkpoint(&self) -> bool {
        self.is_finishing_checkpoint.get()
    }

    /// Aborts the checkpoint if the shards are still writing their snapshots. A checkpoint that is past that phase runs
    /// to completion.
    pub fn abort_shard_snapshots(&self) {
        if let Some(progress) = &mut *self.snapshot.borrow_mut() {
            progress.writer = None;
        }
    }

    /// Records that another node's checkpoint at `index` was installed.
    pub fn record_install(&self, index: u64) {
        let mut status = self.status.borrow_mut();
        status.last_index = index;
        status.installed_count += 1;
        status.index_after_install = index + 1;
        status.growth.reset();
        // A local checkpoint that was aborted for the install does not count as failed.
        status.last_failed = false;
    }

    /// The number of checkpoints installed from other nodes.
    pub fn installed_count(&self) -> u64 {
        self.status.borrow().installed_count
    }

    pub fn index_after_install(&self) -> u64 {
        self.status.borrow().index_after_install
    }

    /// Whether nodes that a split moves to a new group are still members of this one, as of the applied log. They may
    /// still need the split's log entry, so no checkpoint may cover that entry: it could then be purged.
    pub fn is_splitting(&self) -> bool {
        is_splitting(&self.membership.borrow())
    }

    /// Waits until a checkpoint may start.
    async fn wait_until_checkpoint_allowed(&self) -> io::Result<()> {
        let started = CoreInstant::now();
        self.wait_for_idle_store().await?;
        while self.is_splitting() {
            if started.elapsed() > Duration::from_millis(SPLIT_WAIT_MS) {
                return Err(io::Error::other(
                    "a split is in progress, and the new group has no leader yet",
                ));
            }
            crate::rt::sleep(Duration::from_millis(LOG_FREE_SPACE_POLL_MS)).await;
            self.wait_for_idle_store().await?;
        }
        Ok(())
    }

    fn check_not_cancelled(&self) -> io::Result<()> {
        match self.saves.is_cancelled() {
            true => Err(io::Error::other("cancelled by BGSAVE CANCEL")),
            false => Ok(()),
        }
    }

    /// If the checkpoint is for a cut, waits until it may start. Returns where to report its position.
    async fn pass_gate(&self) -> io::Result<Option<oneshot::Sender<u64>>> {
        let Some(CheckpointGate {
            is_reached,
            mut opened,
        }) = self.saves.take_gate()
        else {
            return Ok(None);
        };
        is_reached.set(true);
        let report = loop {
            let report =
                net::with_timeout(Duration::from_millis(LOG_FREE_SPACE_POLL_MS), &mut opened).await;
            if self.incoming.is_in_progress() || self.is_splitting() {
                break None;
            }
            if let Some(report) = report {
                break report.ok();
            }
        };
        if report.is_none() {
            self.saves.cancel();
            return Err(io::Error::other(
                "cancelled for a split, or for another node's checkpoint",
            ));
        }
        Ok(report)
    }

    /// Writes a checkpoint, and a full one in its place if it fails its verification.
    async fn write_verified_checkpoint(&self) -> io::Result<CheckpointMeta> {
        let mut is_retry = false;
        loop {
            let error = match self.write_checkpoint().await {
                Err(error) if error.kind() == VERIFICATION_FAILED => error,
                result => return result,
            };
            self.status.borrow_mut().verification_failures += 1;
            if std::mem::replace(&mut is_retry, true) {
                return Err(error);
            }
            tracing::error!("{error}; writing a full checkpoint instead");
            self.is_finishing_checkpoint.set(false);
        }
    }

    async fn write_checkpoint(&self) -> io::Result<CheckpointMeta> {
        self.wait_until_checkpoint_allowed().await?;
        self.check_not_cancelled()?;
        let report = self.pass_gate().await?;
        let position = self.sequencer.position();
        let origin = CheckpointPosition {
            term: position.term,
            leader: position.leader,
            index: position.index,
            membership: self.membership.borrow().to_vec(),
            seed: self.seed,
        };
        let writer = self.store.start(origin)?;
        let (done, all_shards_done) = oneshot::channel();
        self.replicas.mark_checkpoint(position.index);
        self.sequencer.take_snapshot(writer.sink());
        if let Some(report) = report {
            // The cut may have been given up.
            let _ = report.send(position.index);
        }
        *self.snapshot.borrow_mut() = Some(ShardSnapshots {
            pending_shards: self.shards,
            error: None,
            writer: Some(writer),
            done,
        });
        let result = all_shards_done
            .await
            .unwrap_or(Err("the node is stopping".to_string()));
        self.check_not_cancelled()?;
        let writer = result.map_err(io::Error::other)?;
        self.is_finishing_checkpoint.set(true);
        if !self.sync_log(position.index).await? {
            writer.mark_ahead_of_log();
        }
        self.persist_group_map().await?;
        let meta = writer.finish().await?;
        Ok(meta_of(&meta.origin))
    }

    /// Loads the group map from `meta`, and remembers `meta` as the place to save it.
    pub fn load_group_map(&self, meta: &Rc<MetaStore>) {
        self.group_map.replace(load_stored_map(meta));
        self.meta.replace(Rc::downgrade(meta));
    }

    /// Makes the group map durable, because a restart does not replay the splits that a checkpoint covers.
    async fn persist_group_map(&self) -> io::Result<()> {
        let (meta, encoded_map) = (
            self.meta.borrow().upgrade(),
            self.group_map.borrow().encode_for_storage(),
        );
        let has_groups = !self.group_map.borrow().is_empty();
        match meta
            .filter(|meta| has_groups && meta.get(GROUP_MAP_KEY).as_ref() != Some(&encoded_map))
        {
            Some(meta) => meta.put(GROUP_MAP_KEY, encoded_map).await,
            None => Ok(()),
        }
    }

    /// Waits until the log is durable up to `index`. A member can apply entries that a quorum of other nodes has
    /// committed before its own log has synced them, but startup treats a log that ends before the checkpoint as
    /// corrupt. Returns `false` if the log is waiting for the space that this checkpoint will free.
    async fn sync_log(&self, index: u64) -> io::Result<bool> {
        #[cfg(feature = "sim")]
        if crate::rt::sim::has_bug(crate::rt::sim::Bug::CheckpointAheadOfLog) {
            return Ok(true);
        }
        let Some(log) = &self.log else {
            return Ok(true);
        };
        let stopping = || io::Error::other("the node is stopping");
        let (log, started) = (log.upgrade().ok_or_else(stopping)?, CoreInstant::now());
        let timeout = Duration::from_millis(CHECKPOINT_LOG_SYNC_MS_MAX);
        while log.synced_index() < index {
            let is_logged = log.last().is_some_and(|last| last.index >= index);
            if is_logged
                && log
                    .disk_space()
                    .is_some_and(|space| space.are_appends_waiting)
            {
                return Ok(false);
            }
            if !is_logged || log.disk_full_reason().is_some() || started.elapsed() > timeout {
                let reason = format!("the log is not durable up to index {index}");
                return Err(io::Error::other(reason));
            }
            let recheck = Duration::from_millis(LOG_FREE_SPACE_POLL_MS);
            net::with_timeout(recheck, log.sync()).await.transpose()?;
        }
        Ok(true)
    }
}

/// Marks a local checkpoint as running until it is dropped.
struct CheckpointGuard<'j> {
    state_machine: &'j StateMachine,
    /// The log growth that the checkpoint covers, which is restored if it fails.
    covered_bytes: u64,
    is_complete: bool,
}

impl<'j> CheckpointGuard<'j> {
    /// Returns `None` if a checkpoint is already running.
    fn acquire(state_machine: &'j StateMachine) -> Option<CheckpointGuard<'j>> {
        if state_machine.is_writing_checkpoint.replace(true) {
            return None;
        }
        let covered_bytes = state_machine.status.borrow_mut().growth.take();
        Some(CheckpointGuard {
            state_machine,
            covered_bytes,
            is_complete: false,
        })
    }
}

impl Drop for CheckpointGuard<'_> {
    fn drop(&mut self) {
        if !self.is_complete {
            let growth = &mut self.state_machine.status.borrow_mut().growth;
            growth.restore(self.covered_bytes, clock::monotonic_ms());
        }
        self.state_machine.is_writing_checkpoint.set(false);
        self.state_machine.is_finishing_checkpoint.set(false);
        self.state_machine.saves.on_checkpoint_done();
        self.state_machine.incoming.on_local_checkpoint_done();
    }
}

fn position_of(origin: &CheckpointPosition) -> Position {
    Position {
        term: origin.term,
        leader: origin.leader,
        index: origin.index,
    }
}

pub(super) fn meta_of(origin: &CheckpointPosition) -> CheckpointMeta {
    CheckpointMeta {
        position: position_of(origin),
        membership: Bytes::from(origin.membership.clone()),
    }
}

impl Applier for StateMachine {
    fn apply(&self, position: Position, tag: Option<u64>, payload: Bytes) {
        self.advance_applied(position.index);
        self.timers.record_commit();
        let payload = self.backlog.admit(payload);
        self.sequencer.on_committed(position, tag, payload);
    }

    fn on_fragment(&self, position: Position) {
        self.advance_applied(position.index);
        self.sequencer.on_fragment(position);
    }

    fn on_internal_entry(&self, position: Position, membership: Option<Bytes>) {
        self.advance_applied(position.index);
        if let Some(membership) = membership {
            // A new learner's transfer has begun, and the next tick would be too late for its buffers.
            if has_learners(&membership) {
                self.sequencer.allow_transfer_margin();
            }
            *self.membership.borrow_mut() = membership;
        }
        self.sequencer.on_empty_entry(position);
    }

    fn on_split(&self, position: Position, membership: Bytes, split: SplitStep) {
        self.group_map.borrow_mut().record_split(&split);
        if self.is_witness.get() {
            return self.on_internal_entry(position, Some(membership));
        }
        self.advance_applied(position.index);
        *self.membership.borrow_mut() = membership;
        self.sequencer.on_split(position, &split);
    }

    fn has_capacity(&self) -> bool {
        self.backlog.has_capacity() && self.sequencer.has_capacity() && !self.waits_for_merge()
    }

    fn wait_for_capacity(&self) -> LocalBoxFuture<'_, io::Result<()>> {
        Box::pin(async {
            // Yield, so that this core's event loop can drain the sequencer's queue.
            crate::rt::yield_now().await;
            if self.waits_for_merge() {
                crate::rt::sleep(Duration::from_millis(1)).await;
            }
            self.backlog.wait_for_capacity().await
        })
    }

    fn checkpoint(&self) -> Option<CheckpointMeta> {
        self.store.newest().map(|meta| meta_of(&meta.origin))
    }

    fn build_checkpoint(
        &self,
        _position: Position,
    ) -> LocalBoxFuture<'_, io::Result<CheckpointMeta>> {
        Box::pin(async move {
            let Some(mut guard) = CheckpointGuard::acquire(self) else {
                let reason = "a checkpoint is already in progress";
                return Err(io::Error::new(io::ErrorKind::WouldBlock, reason));
            };
            let started_ms = clock::now_ms();
            self.status.borrow_mut().started_ms = Some(started_ms);
            let was_full = self.status.borrow().last_failed && self.store.ran_out_of_space();
            let result = self.write_verified_checkpoint().await;
            let was_cancelled = self.saves.is_cancelled();
            guard.is_complete = result.is_ok();
            drop(guard);
            let mut status = self.status.borrow_mut();
            status.started_ms = None;
            if was_cancelled {
                tracing::info!("checkpoint cancelled");
                return result;
            }
            status.last_failed = result.is_err();
            match &result {
                Ok(meta) => {
                    status.last_completed_ms = clock::now_ms();
                    let took_ms = status.last_completed_ms.saturating_sub(started_ms);
                    status.last_duration_ms = Some(took_ms);
                    status.completed_count += 1;
                    let index = meta.position.index;
                    status.last_index = index;
                    let newest = self.store.newest();
                    let [written_bytes, bytes] = newest.map_or([0; 2], |newest| {
                        [newest.newest_layer_bytes(), newest.total_bytes()]
                    });
                    tracing::info!(index, took_ms, written_bytes, bytes, "checkpoint complete");
                }
                Err(error) if was_full && self.store.ran_out_of_space() => {
                    tracing::debug!("checkpoint failed again: {error}");
                }
                Err(error) => {
                    tracing::error!("checkpoint failed; keeping the previous one: {error}")
                }
            }
            result
        })
    }

    fn export_checkpoint(&self) -> Option<(CheckpointMeta, CheckpointChunks)> {
        let (exported, reason) = match self.withholds_checkpoint.get() {
            true => (None, DIVERGED_MESSAGE),
            // The store is closed after a disk error.
            false => (
                self.store.export(),
                "the checkpoint store is being reopened",
            ),
        };
        let Some((meta, chunks)) = exported else {
            // Return a stream that fails rather than `None`: openraft retries a failed transfer, but stops if it finds no
            // checkpoint.
            let failed = futures::stream::iter([Err(io::Error::other(reason))]);
            return Some((self.checkpoint()?, failed.boxed_local()));
        };
        Some((meta_of(&meta.origin), chunks.boxed_local()))
    }

    fn receive(
        &self,
        meta: CheckpointMeta,
        chunks: CheckpointChunks,
    ) -> LocalBoxFuture<'_, io::Result<CheckpointChunks>> {
        match self.is_witness.get() {
            true => Box::pin(std::future::ready(Ok(chunks))),
            false => Box::pin(self.receive_chunks(meta, chunks)),
        }
    }

    fn install(
        &self,
        meta: CheckpointMeta,
        chunks: CheckpointChunks,
    ) -> LocalBoxFuture<'_, io::Result<()>> {
        let index = meta.position.index;
        if let Some(last) = self.applied_index.replace(Some(index)) {
            assert!(
                index >= last,
                "checkpoint at log index {index} installed after {last}"
            );
        }
        match self.is_witness.get() {
            true => Box::pin(self.install_on_witness(meta)),
            false => Box::pin(self.install_received_checkpoint(meta, chunks)),
        }
    }

    fn on_proposal_failed(&self, tag: u64, reason: Unavailable) {
        self.sequencer.on_proposal_failed(tag, &reason);
    }
}
