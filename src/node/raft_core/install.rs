//! Another node's checkpoint takes the place of this node's state.
//!
//! 1. It is received: written beside this node's own, checked, and on disk. Nothing of the node changes, so
//!    one that is damaged or breaks off does no harm.
//! 2. It is installed: the manifest names it, and says that it was received. A log that ends before it is no
//!    hole then.
//! 3. At one delivery every shard gives its old keyspace away and takes its part of the new one: both at once
//!    might not fit into memory. Reads wait until every shard has its part. What is committed later is
//!    delivered behind that.
//!
//! A write that this node had sent, and not yet met in the log, is answered as uncertain.
//!
//! A checkpoint of the node's own that is under way gives way to one that comes: it would be older. None
//! begins until the other is installed or let go.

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

use crate::checkpoint::{Import, Origin};
use crate::limits::CHECKPOINT_REOPEN_MS;
use crate::raft::{Applier, CheckpointMeta, Chunks};
use crate::rt;

use super::state_machine::StateMachine;

/// What is on its way from another node.
#[derive(Default)]
pub struct Incoming {
    /// It is being received or installed.
    busy: Cell<bool>,
    staged: Rc<Staged>,
    next_number: Cell<u64>,
    /// Who waits for the end of the node's own checkpoint.
    waiters: RefCell<Vec<oneshot::Sender<()>>>,
}

/// A checkpoint that was received to its end, under the number that its stream bears.
#[derive(Default)]
struct Staged(RefCell<Option<(u64, Import)>>);

impl Staged {
    fn claim(&self, token: &[u8]) -> Option<Import> {
        let mut staged = self.0.borrow_mut();
        let (number, import) = staged.take()?;
        if token == number.to_le_bytes() {
            return Some(import);
        }
        *staged = Some((number, import));
        None
    }
}

/// Stands for a checkpoint that was received: one item, the number. Dropped before it is
/// installed, the checkpoint is given up.
struct Token {
    number: u64,
    has_yielded: bool,
    staged: Rc<Staged>,
}

impl Stream for Token {
    type Item = io::Result<Bytes>;

    fn poll_next(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let first = !std::mem::replace(&mut self.has_yielded, true);
        Poll::Ready(first.then(|| Ok(Bytes::copy_from_slice(&self.number.to_le_bytes()))))
    }
}

impl Drop for Token {
    fn drop(&mut self) {
        drop(self.staged.claim(&self.number.to_le_bytes()));
    }
}

/// Keeps others from receiving.
struct Receiving<'j>(&'j Incoming);

impl Drop for Receiving<'_> {
    fn drop(&mut self) {
        self.0.busy.set(false);
    }
}

impl Incoming {
    /// Whether the node's own checkpoints have to wait.
    pub fn is_in_progress(&self) -> bool {
        self.busy.get() || self.staged.0.borrow().is_some()
    }

    fn lock(&self) -> io::Result<Receiving<'_>> {
        if self.busy.replace(true) {
            return Err(busy_error());
        }
        Ok(Receiving(self))
    }

    /// The node's own checkpoint has ended.
    pub fn on_local_checkpoint_done(&self) {
        for waiter in self.waiters.take() {
            // Who does not wait any more was cancelled.
            let _ = waiter.send(());
        }
    }
}

fn busy_error() -> io::Error {
    let message = "receiving a checkpoint from another node";
    io::Error::new(io::ErrorKind::WouldBlock, message)
}

impl StateMachine {
    /// Makes room for a checkpoint of the node's own.
    ///
    /// # Errors
    /// While one of another node is under way.
    pub async fn wait_for_store(&self) -> io::Result<()> {
        if self.incoming.is_in_progress() {
            return Err(busy_error());
        }
        // What was written before may still be cleared away.
        self.store.idle().await;
        // One may have begun to come meanwhile: it waits for this one's end.
        if self.incoming.is_in_progress() {
            return Err(busy_error());
        }
        Ok(())
    }

    /// Ends a checkpoint of the node's own that is under way, and waits until it has.
    async fn abort_local_checkpoint(&self) {
        self.abort_capture();
        self.wait_for_local_checkpoint().await;
    }

    /// Waits until no checkpoint of the node's own is under way.
    pub async fn wait_for_local_checkpoint(&self) {
        while self.is_writing() {
            let (sender, receiver) = oneshot::channel();
            self.incoming.waiters.borrow_mut().push(sender);
            // The sender goes only with the node.
            let _ = receiver.await;
        }
    }

    /// Writes what another node sends beside this node's own checkpoint. Answers with a stream
    /// that stands for it, for [`StateMachine::install_received`].
    pub async fn receive_chunks(&self, meta: CheckpointMeta, chunks: Chunks) -> io::Result<Chunks> {
        if self.incoming.staged.0.borrow().is_some() {
            return Err(busy_error());
        }
        let _receiving = self.incoming.lock()?;
        self.abort_local_checkpoint().await;
        self.store.idle().await;
        let mut import = self.store.import(self.origin_of(&meta))?;
        import.receive_all(chunks).await?;
        let number = self.incoming.next_number.get();
        self.incoming.next_number.set(number + 1);
        let staged = self.incoming.staged.clone();
        *staged.0.borrow_mut() = Some((number, import));
        let token = Token {
            number,
            has_yielded: false,
            staged,
        };
        Ok(token.boxed_local())
    }

    /// Waits before the next attempt at the disk.
    ///
    /// # Errors
    /// If the node is stopping.
    async fn back_off(&self) -> io::Result<()> {
        rt::sleep(Duration::from_millis(CHECKPOINT_REOPEN_MS)).await;
        self.backlog.wait_for_capacity().await
    }

    fn origin_of(&self, meta: &CheckpointMeta) -> Origin {
        Origin {
            term: meta.position.term,
            leader: meta.position.leader,
            index: meta.position.index,
            membership: meta.membership.to_vec(),
            seed: self.seed,
        }
    }

    /// Takes over the place of another node's checkpoint, on a witness: by one of its own, which has no keys.
    /// Waits while the disk is full.
    ///
    /// # Errors
    /// If the node stops meanwhile.
    pub async fn install_position(&self, meta: CheckpointMeta) -> io::Result<()> {
        self.abort_local_checkpoint().await;
        *self.membership.borrow_mut() = meta.membership;
        self.sequencer.skipped(meta.position);
        // An error would stop the group until a restart. Each failure is logged.
        while self.build_checkpoint(meta.position).await.is_err() {
            self.back_off().await?;
        }
        self.record_install(meta.position.index);
        Ok(())
    }

    /// Replaces the state by a checkpoint that was received, or is received now.
    ///
    /// # Errors
    /// The state may be replaced in part: the node must not go on.
    pub async fn install_received(
        &self,
        meta: CheckpointMeta,
        mut chunks: Chunks,
    ) -> io::Result<()> {
        let first = chunks.next().await;
        let token = first.as_ref().and_then(|first| first.as_deref().ok());
        let staged = token.and_then(|token| self.incoming.staged.claim(token));
        let import = match staged {
            Some(import) => import,
            None => {
                let chunks = stream::iter(first).chain(chunks).boxed_local();
                let mut token = self.receive_chunks(meta.clone(), chunks).await?;
                let number = token.next().await.transpose()?.unwrap_or_default();
                self.incoming.staged.claim(&number).ok_or_else(busy_error)?
            }
        };
        // Until the shards have it: a checkpoint of their old state would come behind this one.
        let _receiving = self.incoming.lock()?;
        import.finish().await?;
        *self.membership.borrow_mut() = meta.membership;
        let reader = loop {
            match self.store.snapshot_reader(self.shards) {
                Ok(reader) => break Arc::new(reader),
                // A full disk has closed the store while it removed the previous checkpoint.
                Err(error) => {
                    tracing::warn!(%error, "cannot read the received checkpoint; retrying")
                }
            }
            self.back_off().await?;
        };
        self.replicas.force_full_resync();
        self.sequencer.replace(meta.position, reader.clone());
        reader.completed().await?;
        self.record_install(meta.position.index);
        tracing::info!(
            index = meta.position.index,
            "installed a checkpoint from another node"
        );
        Ok(())
    }
}
