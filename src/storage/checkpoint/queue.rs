//! The queue of chunks (batches of serialized keys) for the checkpoint thread, bounded in bytes. Producers may run on
//! any executor and wait asynchronously; the checkpoint thread blocks while the queue is empty.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::sync::Condvar;
use std::task::{Poll, Waker};

use futures::channel::oneshot;

use crate::base::limits::CHECKPOINT_QUEUE_BYTES;
use crate::base::sync::{Mutex, unpoisoned};
use crate::data::value::Digest;
use crate::rt::cross_thread;

use super::meta::CheckpointMeta;

/// The reason a chunk was not queued.
#[derive(Debug)]
pub enum PutError {
    /// The queue is full. Returns the chunk.
    Full(Vec<u8>),
    /// The checkpoint failed or was aborted.
    Failed(io::Error),
}

/// The channel for a checkpoint's result.
pub(super) type ResultSender = oneshot::Sender<io::Result<CheckpointMeta>>;

/// A request to make the written chunks durable and to verify them against `digest`.
pub(super) struct VerifyRequest {
    pub digest: Digest,
    pub result_sender: oneshot::Sender<io::Result<()>>,
}

/// A work item for the checkpoint thread.
pub(super) enum WorkItem {
    Chunk(Vec<u8>),
    /// All chunks are consumed: make them durable and verify them, then wait for `Finish` or `Abort`.
    SyncAndVerify(VerifyRequest),
    /// All chunks are consumed: make this checkpoint the newest one.
    Finish(ResultSender),
    Abort,
}

enum CloseRequest {
    Finish(ResultSender),
    Abort,
}

#[derive(Default)]
struct QueueState {
    chunks: VecDeque<Vec<u8>>,
    bytes: usize,
    /// A pending request, which is processed after the queued chunks.
    verify_request: Option<VerifyRequest>,
    /// See [`Writer::mark_ahead_of_log`](super::Writer::mark_ahead_of_log).
    is_ahead_of_log: bool,
    /// Set once no more chunks will be queued.
    close_request: Option<CloseRequest>,
    /// Once set, all further chunks are rejected with this error.
    error: Option<(io::ErrorKind, String)>,
    /// Producers waiting for capacity, at most one waker each.
    wakers: Vec<Waker>,
}

/// The queue of one checkpoint's chunks.
#[derive(Default)]
pub(super) struct Queue {
    /// The log index of the previous checkpoint, if this one may be incremental, holding only the changes since then.
    previous_checkpoint_index: Option<u64>,
    state: Mutex<QueueState>,
    not_empty: Condvar,
}

impl Queue {
    pub fn new(previous_checkpoint_index: Option<u64>) -> Queue {
        Queue {
            previous_checkpoint_index,
            ..Queue::default()
        }
    }

    pub fn previous_checkpoint_index(&self) -> Option<u64> {
        self.previous_checkpoint_index
    }

    pub fn mark_ahead_of_log(&self) {
        self.state.lock().is_ahead_of_log = true;
    }

    pub fn is_ahead_of_log(&self) -> bool {
        self.state.lock().is_ahead_of_log
    }

    /// Queues a chunk if it fits. An empty queue accepts a chunk of any size.
    pub fn try_put(&self, chunk: Vec<u8>) -> Result<(), PutError> {
        let mut state = self.state.lock();
        if state.error.is_some() || state.close_request.is_some() {
            return Err(PutError::Failed(state.failure()));
        }
        if !state.has_capacity(chunk.len()) {
            return Err(PutError::Full(chunk));
        }
        state.bytes += chunk.len();
        state.chunks.push_back(chunk);
        self.not_empty.notify_one();
        Ok(())
    }

    /// Resolves when a chunk of `bytes` would fit or the queue is closed. Capacity is not reserved, so `try_put` may
    /// still fail.
    pub async fn wait_for_capacity(&self, bytes: usize) {
        let capacity = poll_fn(|context| {
            let mut state = self.state.lock();
            if state.error.is_some() || state.close_request.is_some() || state.has_capacity(bytes) {
                return Poll::Ready(());
            }
            let waker = context.waker();
            if !state.wakers.iter().any(|other| other.will_wake(waker)) {
                state.wakers.push(waker.clone());
            }
            Poll::Pending
        });
        cross_thread(capacity).await;
    }

    /// Requests a sync and verification after the queued chunks.
    pub fn request_sync_and_verify(&self, verify_request: VerifyRequest) {
        let mut state = self.state.lock();
        if state.error.is_some() || state.close_request.is_some() {
            // The receiver may have been dropped.
            let _ = verify_request.result_sender.send(Err(state.failure()));
            return;
        }
        state.verify_request = Some(verify_request);
        self.not_empty.notify_one();
    }

    /// Completes the checkpoint after the queued chunks, unless it fails or is aborted first.
    pub fn finish(&self, outcome: ResultSender) {
        let mut state = self.state.lock();
        if state.error.is_some() || state.close_request.is_some() {
            let _ = outcome.send(Err(state.failure()));
            return;
        }
        state.close_request = Some(CloseRequest::Finish(outcome));
        state.wake_all();
        self.not_empty.notify_one();
    }

    /// Aborts the checkpoint, unless the thread has already begun to complete it.
    pub fn abort(&self) {
        self.state.lock().abort();
        self.not_empty.notify_one();
    }

    pub fn is_aborted(&self) -> bool {
        matches!(self.state.lock().close_request, Some(CloseRequest::Abort))
    }

    /// Rejects all further work. A pending `finish` receives the error too.
    pub fn fail(&self, error: &io::Error) {
        let mut state = self.state.lock();
        state.error.get_or_insert((error.kind(), error.to_string()));
        state.abort();
    }

    /// Blocks until the next work item is available.
    pub fn take(&self) -> WorkItem {
        let mut state = self.state.lock();
        loop {
            if let Some(chunk) = state.chunks.pop_front() {
                state.bytes -= chunk.len();
                state.wake_all();
                return WorkItem::Chunk(chunk);
            }
            if let Some(verify_request) = state.verify_request.take() {
                return WorkItem::SyncAndVerify(verify_request);
            }
            match state.close_request.take() {
                Some(CloseRequest::Finish(outcome)) => return WorkItem::Finish(outcome),
                Some(CloseRequest::Abort) => {
                    // Put the abort request back, so that later chunks are rejected.
                    state.close_request = Some(CloseRequest::Abort);
                    return WorkItem::Abort;
                }
                None => {}
            }
            state = unpoisoned(self.not_empty.wait(state));
        }
    }

    #[cfg(test)]
    pub fn queued_bytes(&self) -> usize {
        self.state.lock().bytes
    }
}

impl QueueState {
    fn has_capacity(&self, bytes: usize) -> bool {
        self.chunks.is_empty() || self.bytes + bytes <= CHECKPOINT_QUEUE_BYTES
    }

    fn failure(&self) -> io::Error {
        match &self.error {
            Some((kind, reason)) => io::Error::new(*kind, reason.clone()),
            None => io::Error::other("the checkpoint was aborted"),
        }
    }

    /// Discards the queued chunks and any pending finish, which would publish a checkpoint without them.
    fn abort(&mut self) {
        self.chunks.clear();
        self.bytes = 0;
        // Dropping the sender cancels a pending verify request.
        self.verify_request = None;
        if let Some(CloseRequest::Finish(outcome)) = self.close_request.replace(CloseRequest::Abort)
        {
            let _ = outcome.send(Err(self.failure()));
        }
        self.wake_all();
    }

    fn wake_all(&mut self) {
        self.wakers.drain(..).for_each(Waker::wake);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::base::sync::block_on;

    #[test]
    fn an_abort_overrides_a_pending_finish() {
        let queue = Queue::default();
        queue.try_put(vec![1]).unwrap();
        let (outcome, done) = oneshot::channel();
        queue.finish(outcome);
        queue.abort();
        assert!(matches!(queue.take(), WorkItem::Abort));
        assert!(block_on(done).unwrap().is_err());
    }

    #[test]
    fn queued_bytes_are_bounded() {
        let queue = Arc::new(Queue::default());
        let mut taken = 0;
        let mut chunk = vec![0; 100_000];
        chunk = loop {
            match queue.try_put(chunk) {
                Ok(()) => taken += 1,
                Err(PutError::Full(returned)) => break returned,
                Err(PutError::Failed(reason)) => panic!("{reason}"),
            }
            chunk = vec![0; 100_000];
        };
        assert_eq!(taken, CHECKPOINT_QUEUE_BYTES / 100_000);
        assert!(queue.queued_bytes() <= CHECKPOINT_QUEUE_BYTES);
        assert_eq!(
            chunk.len(),
            100_000,
            "the rejected chunk must be returned intact"
        );
        // Freed capacity wakes a waiting producer.
        let waiting = {
            let queue = queue.clone();
            std::thread::spawn(move || block_on(queue.wait_for_capacity(100_000)))
        };
        assert!(matches!(queue.take(), WorkItem::Chunk(_)));
        waiting.join().unwrap();
        // An oversized chunk is accepted only by an empty queue.
        let huge = vec![0; CHECKPOINT_QUEUE_BYTES + 1];
        assert!(matches!(
            queue.try_put(huge.clone()),
            Err(PutError::Full(_))
        ));
        for _ in 1..taken {
            queue.take();
        }
        queue.try_put(huge).unwrap();
        // A failure wakes producers and fails `finish`.
        let waiting = {
            let queue = queue.clone();
            std::thread::spawn(move || block_on(queue.wait_for_capacity(1)))
        };
        queue.fail(&std::io::Error::other("the disk is full"));
        waiting.join().unwrap();
        let (outcome, done) = futures::channel::oneshot::channel();
        queue.finish(outcome);
        assert_eq!(
            block_on(done).unwrap().unwrap_err().to_string(),
            "the disk is full"
        );
        assert_eq!(queue.queued_bytes(), 0);
    }
}
