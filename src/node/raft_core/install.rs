//! Replaces this node's state with a checkpoint from another node.
//!
//! 1. Receive: the checkpoint is written next to the local one, verified and synced. The node's state is unchanged, so
//!    a corrupt or interrupted transfer does no harm.
//! 2. Install: the manifest is updated to point to the checkpoint, and marks it as received from another node. Startup
//!    then does not treat a log that ends before the checkpoint as corrupt.
//! 3. Load: at the same point in log order, every shard drops its old keys before it loads the new ones, because both
//!    might not fit into memory. Reads wait until every shard has finished loading. Entries committed later are applied
//!    after that.
//!
//! A write that this node had sent to the leader but not yet applied gets `-UNCERTAIN`: the checkpoint may or may not
//! contain it.
//!
//! An incoming checkpoint aborts a running local one, which would be older. No local checkpoint starts until the
//! incoming one is installed or dropped.

use std::cell::{Cell, RefCell};
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::channel::oneshot;
use futures::stream::{self, Stream, StreamExt};

use crate::base::limits::CHECKPOINT_STORE_RETRY_MS;
use crate::raft::{Applier, CheckpointChunks, CheckpointMeta};
use crate::rt;
use crate::storage::checkpoint::{CheckpointPosition, Import, SnapshotReader};

use super::state_machine::StateMachine;

/// The state of an incoming checkpoint.
#[derive(Default)]
pub struct IncomingCheckpoint {
    /// A checkpoint is being received or installed.
    is_busy: Cell<bool>,
    staged: Rc<StagedCheckpoint>,
    next_token_id: Cell<u64>,
    /// Tasks that wait for the local checkpoint to end.
    local_checkpoint_waiters: RefCell<Vec<oneshot::Sender<()>>>,
}

/// A completely received checkpoint, with the id of its [`StagedCheckpointToken`].
#[derive(Default)]
struct StagedCheckpoint(RefCell<Option<(u64, Import)>>);

impl StagedCheckpoint {
    fn claim(&self, token: &[u8]) -> Option<Import> {
        let mut staged = self.0.borrow_mut();
        let (token_id, import) = staged.take()?;
        if token == token_id.to_le_bytes() {
            return Some(import);
        }
        *staged = Some((token_id, import));
        None
    }
}

/// A handle to a checkpoint that is received but not yet installed. `Applier` passes checkpoints as chunk streams, so
/// this is a stream that yields only the token's id. Dropping it before the install discards the checkpoint.
struct StagedCheckpointToken {
    id: u64,
    has_yielded: bool,
    staged: Rc<StagedCheckpoint>,
}

impl Stream for StagedCheckpointToken {
    type Item = io::Result<Bytes>;

    fn poll_next(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let first = !std::mem::replace(&mut self.has_yielded, true);
        Poll::Ready(first.then(|| Ok(Bytes::copy_from_slice(&self.id.to_le_bytes()))))
    }
}

impl Drop for StagedCheckpointToken {
    fn drop(&mut self) {
        drop(self.staged.claim(&self.id.to_le_bytes()));
    }
}

/// A guard that allows only one checkpoint to be received or installed at a time.
struct ReceiveGuard<'j>(&'j IncomingCheckpoint);

impl Drop for ReceiveGuard<'_> {
    fn drop(&mut self) {
        self.0.is_busy.set(false);
    }
}

impl IncomingCheckpoint {
    /// Whether a checkpoint is being received, staged or installed. Local checkpoints must then wait.
    pub fn is_in_progress(&self) -> bool {
        self.is_busy.get() || self.staged.0.borrow().is_some()
    }

    fn lock(&self) -> io::Result<ReceiveGuard<'_>> {
        if self.is_busy.replace(true) {
            return Err(busy_error());
        }
        Ok(ReceiveGuard(self))
    }

    /// Wakes the tasks that wait for the local checkpoint to end.
    pub fn on_local_checkpoint_done(&self) {
        for waiter in self.local_checkpoint_waiters.take() {
            // The waiter may have been cancelled.
            let _ = waiter.send(());
        }
    }
}

fn busy_error() -> io::Error {
    let message = "receiving a checkpoint from another node";
    io::Error::new(io::ErrorKind::WouldBlock, message)
}

impl StateMachine {
    /// Waits until the checkpoint store is idle, so that a local checkpoint can be written.
    ///
    /// # Errors
    /// If an incoming checkpoint is in progress.
    pub async fn wait_for_idle_store(&self) -> io::Result<()> {
        if self.incoming.is_in_progress() {
            return Err(busy_error());
        }
        // The store may still be removing an earlier checkpoint.
        self.store.wait_idle().await;
        // A transfer may have started meanwhile, and would wait for this checkpoint to end.
        if self.incoming.is_in_progress() {
            return Err(busy_error());
        }
        Ok(())
    }

    /// Aborts a running local checkpoint, and waits until it has ended.
    async fn abort_local_checkpoint(&self) {
        self.abort_shard_snapshots();
        self.wait_for_local_checkpoint().await;
    }

    /// Waits until no local checkpoint is running.
    pub async fn wait_for_local_checkpoint(&self) {
        while self.is_writing_checkpoint() {
            let (sender, receiver) = oneshot::channel();
            self.incoming
                .local_checkpoint_waiters
                .borrow_mut()
                .push(sender);
            // The sender is dropped only with the node.
            let _ = receiver.await;
        }
    }

    /// Stores an incoming checkpoint next to the local one. Returns a token for
    /// [`StateMachine::install_received_checkpoint`].
    pub async fn receive_chunks(
        &self,
        meta: CheckpointMeta,
        chunks: CheckpointChunks,
    ) -> io::Result<CheckpointChunks> {
        if self.incoming.staged.0.borrow().is_some() {
            return Err(busy_error());
        }
        let _receiving = self.incoming.lock()?;
        self.abort_local_checkpoint().await;
        self.store.wait_idle().await;
        let mut import = self.store.import(self.origin_of(&meta))?;
        import.receive_all(chunks).await?;
        let token_id = self.incoming.next_token_id.get();
        self.incoming.next_token_id.set(token_id + 1);
        let staged = self.incoming.staged.clone();
        *staged.0.borrow_mut() = Some((token_id, import));
        let token = StagedCheckpointToken {
            id: token_id,
            has_yielded: false,
            staged,
        };
        Ok(token.boxed_local())
    }

    /// Waits before a disk operation is retried.
    ///
    /// # Errors
    /// If the node is stopping.
    async fn back_off(&self) -> io::Result<()> {
        rt::sleep(Duration::from_millis(CHECKPOINT_STORE_RETRY_MS)).await;
        self.backlog.wait_for_capacity().await
    }

    async fn open_received_checkpoint(&self) -> io::Result<SnapshotReader> {
        #[cfg(not(feature = "sim"))]
        super::lowered_version::restore_received_version(self.store.clone()).await?;
        self.store.snapshot_reader(self.shards)
    }

    fn origin_of(&self, meta: &CheckpointMeta) -> CheckpointPosition {
        CheckpointPosition {
            term: meta.position.term,
            leader: meta.position.leader,
            index: meta.position.index,
            membership: meta.membership.to_vec(),
            seed: self.seed,
        }
    }

    /// On a witness (a voter that stores no data): adopts the log position of another node's checkpoint by writing an
    /// empty local one. Waits while the disk is full.
    ///
    /// # Errors
    /// If the node stops meanwhile.
    pub async fn install_on_witness(&self, meta: CheckpointMeta) -> io::Result<()> {
        self.abort_local_checkpoint().await;
        *self.membership.borrow_mut() = meta.membership;
        self.sequencer.on_empty_entry(meta.position);
        // Retry, because returning an error would stop the Raft group until a restart. Each failure is logged.
        while self.build_checkpoint(meta.position).await.is_err() {
            self.back_off().await?;
        }
        self.record_install(meta.position.index);
        Ok(())
    }

    /// Replaces this node's state with another node's checkpoint. `chunks` is either the token from
    /// [`StateMachine::receive_chunks`], or the checkpoint's data, which is then received first.
    ///
    /// # Errors
    /// If the install fails. The state may be partly replaced, so the node must stop.
    pub async fn install_received_checkpoint(
        &self,
        meta: CheckpointMeta,
        mut chunks: CheckpointChunks,
    ) -> io::Result<()> {
        let first = chunks.next().await;
        let token = first.as_ref().and_then(|first| first.as_deref().ok());
        let staged = token.and_then(|token| self.incoming.staged.claim(token));
        let import = match staged {
            Some(import) => import,
            None => {
                let chunks = stream::iter(first).chain(chunks).boxed_local();
                let mut token = self.receive_chunks(meta.clone(), chunks).await?;
                let token_id = token.next().await.transpose()?.unwrap_or_default();
                self.incoming
                    .staged
                    .claim(&token_id)
                    .ok_or_else(busy_error)?
            }
        };
        // Hold the lock until the shards have loaded the checkpoint. Otherwise a local checkpoint of their old state
        // could supersede this one.
        let _receiving = self.incoming.lock()?;
        import.finish().await?;
        *self.membership.borrow_mut() = meta.membership;
        let reader = loop {
            match self.open_received_checkpoint().await {
                Ok(reader) => break Arc::new(reader),
                // The store has closed, because the disk filled up while the previous checkpoint was being removed.
                Err(error) => {
                    tracing::warn!(%error, "cannot read the received checkpoint; retrying")
                }
            }
            self.back_off().await?;
        };
        self.replicas.force_full_resync();
        self.sequencer
            .install_snapshot(meta.position, reader.clone());
        reader.wait_complete().await?;
        self.record_install(meta.position.index);
        tracing::info!(
            index = meta.position.index,
            "installed a checkpoint from another node"
        );
        Ok(())
    }
}
