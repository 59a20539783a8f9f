//! Streams the newest checkpoint to the shards of a running node, for snapshot installation. Reader threads produce
//! chunks (batches of serialized keys), and each shard's core takes them without blocking.
//!
//! A shard sees the end of the stream only after every shard has loaded its keys and the entire checkpoint is verified.
//! Shards must not serve requests while they load; then no shard serves the new state while another serves the old one.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::sync::{Arc, Condvar};
use std::task::{Poll, Waker};

use crate::base::error::Fatal;
use crate::base::limits::CHECKPOINT_INSTALL_CHUNKS;
use crate::base::sync::{Mutex, unpoisoned};
use crate::rt;
use crate::rt::cross_thread;

/// A checkpoint stream shared by all shards. Dropping it stops the reader threads.
pub struct SnapshotReader {
    shared: Arc<SharedQueues>,
}

/// The result of polling for a shard's next chunk.
#[derive(Debug)]
pub enum SnapshotPoll {
    Chunk(Vec<u8>),
    /// The next chunk is not ready, or another shard is still loading. Wait for [`SnapshotReader::ready`].
    Pending,
    /// Every shard has loaded all its chunks.
    Complete,
    /// The checkpoint is corrupt, or a shard failed to load it. The data loaded so far must not be served.
    Failed(String),
}

#[derive(Default)]
struct SharedQueues {
    state: Mutex<StreamState>,
    not_full: Condvar,
}

#[derive(Default)]
struct StreamState {
    queues: Vec<ShardQueue>,
    /// The entire checkpoint has been read and verified.
    is_verified: bool,
    error: Option<String>,
    /// The [`SnapshotReader`] has been dropped.
    is_reader_dropped: bool,
    wakers: Vec<Waker>,
}

#[derive(Default)]
struct ShardQueue {
    chunks: VecDeque<Vec<u8>>,
    /// The shard has loaded all its chunks, which it confirms by polling again after the last one.
    is_done: bool,
}

#[cfg(not(feature = "sim"))]
impl super::Store {
    /// Starts streaming the newest checkpoint to `shards` shards. Does not block.
    ///
    /// # Errors
    /// There is no checkpoint, or the thread cannot be spawned.
    pub fn snapshot_reader(&self, shards: usize) -> io::Result<SnapshotReader> {
        let (meta, keyspaces) = self
            .checkpoint_db()
            .pin_newest()
            .ok_or_else(|| io::Error::other("there is no checkpoint to read"))?;
        let shared = Arc::<SharedQueues>::default();
        shared
            .state
            .lock()
            .queues
            .resize_with(shards, ShardQueue::default);
        let (checkpoint_db, producer) = (self.checkpoint_db().clone(), shared.clone());
        let read = move || {
            let sink = |shard| {
                let producer = &producer;
                move |chunk| producer.put(shard, chunk)
            };
            let result = super::load::read_checkpoint(
                &checkpoint_db,
                &meta,
                &keyspaces,
                shards,
                sink,
                |_, _| {},
            );
            let mut state = producer.state.lock();
            match result {
                Ok(()) => state.is_verified = true,
                Err(error) => state.fail(error.to_string()),
            }
            state.wake_all();
        };
        rt::spawn_thread("checkpoint-supply", read)?;
        Ok(SnapshotReader { shared })
    }
}

impl SnapshotReader {
    /// Creates a reader from a checkpoint in memory, given as one chunk per shard.
    #[cfg(feature = "sim")]
    pub(super) fn from_chunks(parts: Vec<Vec<u8>>) -> SnapshotReader {
        let shared = Arc::<SharedQueues>::default();
        let queues = parts.into_iter().map(|part| ShardQueue {
            chunks: [part].into(),
            is_done: false,
        });
        shared.state.lock().queues = queues.collect();
        shared.state.lock().is_verified = true;
        SnapshotReader { shared }
    }

    /// Polls for the next chunk of `shard`. Each call confirms that the shard has loaded all earlier chunks.
    pub fn poll_chunk(&self, shard: usize) -> SnapshotPoll {
        let mut state = self.shared.state.lock();
        if let Some(reason) = &state.error {
            return SnapshotPoll::Failed(reason.clone());
        }
        if let Some(chunk) = state.queues[shard].chunks.pop_front() {
            self.shared.not_full.notify_all();
            return SnapshotPoll::Chunk(chunk);
        }
        if state.is_verified && !state.queues[shard].is_done {
            state.queues[shard].is_done = true;
            if state.is_complete() {
                state.wake_all();
            }
        }
        if state.is_complete() {
            SnapshotPoll::Complete
        } else {
            SnapshotPoll::Pending
        }
    }

    /// Reports that a shard failed to load a chunk, which fails the load for all shards.
    pub fn fail(&self, reason: String) {
        let mut state = self.shared.state.lock();
        state.fail(reason);
        state.wake_all();
        self.shared.not_full.notify_all();
    }

    /// Resolves when `shard` should poll again after [`SnapshotPoll::Pending`]. Cancel-safe.
    pub async fn ready(&self, shard: usize) {
        self.shared
            .wait_until(|state| {
                let queue = &state.queues[shard];
                let can_progress =
                    !queue.chunks.is_empty() || (state.is_verified && !queue.is_done);
                (can_progress || state.is_complete() || state.error.is_some()).then_some(())
            })
            .await;
    }

    /// Resolves when every shard has loaded all its chunks.
    ///
    /// # Errors
    /// The checkpoint is corrupt, or a shard failed to load it.
    pub async fn wait_complete(&self) -> io::Result<()> {
        let wait = self.shared.wait_until(|state| match &state.error {
            Some(reason) => Some(Err(io::Error::other(reason.clone()))),
            None => state.is_complete().then_some(Ok(())),
        });
        wait.await
    }
}

impl Drop for SnapshotReader {
    fn drop(&mut self) {
        self.shared.state.lock().is_reader_dropped = true;
        self.shared.not_full.notify_all();
    }
}

impl SharedQueues {
    /// Queues a chunk, blocking while the shard's queue is full.
    fn put(&self, shard: usize, chunk: Vec<u8>) -> Result<(), Fatal> {
        let mut state = self.state.lock();
        let is_stopped = |state: &StreamState| state.is_reader_dropped || state.error.is_some();
        while state.queues[shard].chunks.len() >= CHECKPOINT_INSTALL_CHUNKS && !is_stopped(&state) {
            state = unpoisoned(self.not_full.wait(state));
        }
        if is_stopped(&state) {
            return Err(Fatal::Setup(
                "the shards stopped reading the checkpoint".into(),
            ));
        }
        state.queues[shard].chunks.push_back(chunk);
        state.wake_all();
        Ok(())
    }

    async fn wait_until<T>(&self, ready: impl Fn(&StreamState) -> Option<T>) -> T {
        let found = poll_fn(|context| {
            let mut state = self.state.lock();
            if let Some(ready) = ready(&state) {
                return Poll::Ready(ready);
            }
            let waker = context.waker();
            if !state.wakers.iter().any(|other| other.will_wake(waker)) {
                state.wakers.push(waker.clone());
            }
            Poll::Pending
        });
        cross_thread(found).await
    }
}

impl StreamState {
    fn is_complete(&self) -> bool {
        self.error.is_none() && self.is_verified && self.queues.iter().all(|queue| queue.is_done)
    }

    /// Records a failure, unless an earlier one is recorded.
    fn fail(&mut self, reason: String) {
        self.error.get_or_insert(reason);
    }

    fn wake_all(&mut self) {
        self.wakers.drain(..).for_each(Waker::wake);
    }
}
