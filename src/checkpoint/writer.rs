//! The handles of whoever writes a checkpoint. Any thread, any executor.

use std::io;
use std::sync::Arc;

use futures::channel::oneshot;

use crate::rt::file::receive_from_thread;
use crate::value::Digest;

use super::meta::CheckpointMeta;
use super::queue::{PutError, Queue, Seal};

/// A checkpoint that is being written. Dropped without [`Writer::finish`] it is given up.
pub struct Writer {
    queue: Arc<Queue>,
    finishing: bool,
}

/// Brings chunks to a checkpoint: one for each shard. Cheap to clone.
#[derive(Clone)]
pub struct ChunkSink {
    queue: Arc<Queue>,
}

impl Writer {
    pub(super) fn new(queue: Arc<Queue>) -> Self {
        Writer {
            queue,
            finishing: false,
        }
    }

    /// A way in for a shard.
    pub fn sink(&self) -> ChunkSink {
        ChunkSink {
            queue: self.queue.clone(),
        }
    }

    /// Records in the manifest that the log may end before this checkpoint, as for a received one.
    pub fn mark_ahead_of_log(&self) {
        self.queue.mark_ahead_of_log();
    }

    /// Makes what was fed durable and compares it with `digest`; only [`Writer::finish`] puts it
    /// in the place of the checkpoint before. Nothing may be fed behind it.
    ///
    /// # Errors
    /// The reason why it could not be written, or that it is not what it should be.
    pub(super) async fn seal(&self, digest: Digest) -> io::Result<()> {
        let (outcome, done) = oneshot::channel();
        self.queue.seal(Seal { digest, outcome });
        let done = receive_from_thread(done).await;
        done.unwrap_or_else(|| Err(io::Error::other("the checkpoint was aborted")))
    }

    /// Completes the checkpoint once what was fed is written and synced. To be called when every
    /// feeder is through; what one brings later is refused.
    ///
    /// Cancelled, the checkpoint may or may not come to be; either is whole.
    ///
    /// # Errors
    /// The reason why it could not be written. The one before is in place.
    pub async fn finish(mut self) -> io::Result<CheckpointMeta> {
        let (outcome, done) = oneshot::channel();
        self.finishing = true;
        self.queue.finish(outcome);
        let done = receive_from_thread(done).await;
        done.unwrap_or_else(|| Err(io::Error::other("the checkpoint was aborted")))
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        if !self.finishing {
            self.queue.abort();
        }
    }
}

impl ChunkSink {
    /// The log index of the checkpoint before, where this one need only have what changed since: see
    /// [`chunk::put_inherited`](crate::value::chunk::put_inherited). `None` when it has to be whole.
    pub fn since(&self) -> Option<u64> {
        self.queue.since()
    }

    /// Hands over a chunk when there is room for it.
    ///
    /// # Errors
    /// [`PutError::Full`] gives the chunk back: wait for [`ChunkSink::wait_for_capacity`]. [`PutError::Failed`] is
    /// the end of this checkpoint.
    pub fn try_put(&self, chunk: Vec<u8>) -> Result<(), PutError> {
        self.queue.try_put(chunk)
    }

    /// Resolves when a chunk of `bytes` would be taken, or refused for good. Another feeder may be
    /// quicker, so try again. Cancel-safe.
    pub async fn wait_for_capacity(&self, bytes: usize) {
        self.queue.wait_for_capacity(bytes).await;
    }

    /// Hands over a chunk, waiting for room. Cancelled, the chunk is lost.
    ///
    /// # Errors
    /// When the checkpoint failed or was given up.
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
