//! Handles for writing a checkpoint, usable from any thread or executor. Shards submit their data as *chunks* (batches
//! of serialized keys), and the checkpoint is *published*, that is, made the newest one, once it is complete.

use std::io;
use std::sync::Arc;

use futures::channel::oneshot;

use crate::data::value::Digest;
use crate::rt::file::receive_from_thread;

use super::meta::CheckpointMeta;
use super::queue::{PutError, Queue, VerifyRequest};

/// A checkpoint being written. Dropping it without [`Writer::finish`] aborts it.
pub struct Writer {
    queue: Arc<Queue>,
    is_finishing: bool,
}

/// Submits one shard's chunks to a checkpoint. Cheap to clone.
#[derive(Clone)]
pub struct ChunkSink {
    queue: Arc<Queue>,
}

impl Writer {
    pub(super) fn new(queue: Arc<Queue>) -> Self {
        Writer {
            queue,
            is_finishing: false,
        }
    }

    /// Returns a sink for one shard.
    pub fn sink(&self) -> ChunkSink {
        ChunkSink {
            queue: self.queue.clone(),
        }
    }

    /// Records in the checkpoint's metadata that this node's Raft log may end before the checkpoint's index, as it may
    /// for a checkpoint received from another node.
    pub fn mark_ahead_of_log(&self) {
        self.queue.mark_ahead_of_log();
    }

    /// Makes the submitted chunks durable and verifies them against `digest`, without publishing the checkpoint. No
    /// chunk may be submitted afterwards.
    ///
    /// # Errors
    /// A write fails, or the digest does not match.
    pub(super) async fn sync_and_verify(&self, digest: Digest) -> io::Result<()> {
        let (result_sender, done) = oneshot::channel();
        self.queue.request_sync_and_verify(VerifyRequest {
            digest,
            result_sender,
        });
        let done = receive_from_thread(done).await;
        done.unwrap_or_else(|| Err(io::Error::other("the checkpoint was aborted")))
    }

    /// Publishes the checkpoint once the submitted chunks are synced and verified. Call after every sink is done: later
    /// chunks are rejected.
    ///
    /// If cancelled, either the old or the new checkpoint remains, intact.
    ///
    /// # Errors
    /// The write or the [verification](super::VERIFICATION_FAILED) failed. The previous checkpoint remains.
    pub async fn finish(mut self) -> io::Result<CheckpointMeta> {
        let (outcome, done) = oneshot::channel();
        self.is_finishing = true;
        self.queue.finish(outcome);
        let done = receive_from_thread(done).await;
        done.unwrap_or_else(|| Err(io::Error::other("the checkpoint was aborted")))
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        if !self.is_finishing {
            self.queue.abort();
        }
    }
}

impl ChunkSink {
    /// The previous checkpoint's log index if this one may be incremental (see
    /// [`chunk::put_inherited_range`](crate::data::value::chunk::put_inherited_range)), or `None` if it must be full.
    pub fn previous_checkpoint_index(&self) -> Option<u64> {
        self.queue.previous_checkpoint_index()
    }

    /// Queues a chunk if it fits.
    ///
    /// # Errors
    /// [`PutError::Full`] returns the chunk: retry after [`ChunkSink::wait_for_capacity`]. [`PutError::Failed`] is
    /// final.
    pub fn try_put(&self, chunk: Vec<u8>) -> Result<(), PutError> {
        self.queue.try_put(chunk)
    }

    /// Resolves when a chunk of `bytes` would fit or the queue is closed. Another sink may use the capacity first.
    /// Cancel-safe.
    pub async fn wait_for_capacity(&self, bytes: usize) {
        self.queue.wait_for_capacity(bytes).await;
    }

    /// Queues a chunk, waiting for capacity. If cancelled, the chunk is dropped.
    ///
    /// # Errors
    /// The checkpoint failed or was aborted.
    pub async fn put(&self, mut chunk: Vec<u8>) -> io::Result<()> {
        loop {
            match self.try_put(chunk) {
                Ok(()) => return Ok(()),
                Err(PutError::Failed(error)) => return Err(error),
                Err(PutError::Full(returned)) => chunk = returned,
            }
            self.wait_for_capacity(chunk.len()).await;
        }
    }
}
