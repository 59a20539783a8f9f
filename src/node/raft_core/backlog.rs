//! Back-pressure from the shards to the log.
//!
//! A committed entry counts towards the backlog from the moment the state machine passes it to the shards until the
//! last shard drops its payload, whichever queue it waits in. While the backlog is full, further entries stay in the
//! log.
//!
//! This cannot deadlock: the shards get every admitted entry, and no entry needs a later one to finish. Reads,
//! checkpoints and checkpoint installs do not count towards the backlog. An entry of any size is admitted unless the
//! backlog is full.

use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::task::Poll;

use bytes::Bytes;
use futures::task::AtomicWaker;

use crate::base::limits::{
    APPLY_BACKLOG_BYTES_MAX, APPLY_BACKLOG_ENTRY_BYTES_MAX, APPLY_ENTRY_OVERHEAD_BYTES,
};
use crate::rt;

/// Tracks the total size of the committed entries that at least one shard has not applied yet.
#[derive(Default)]
pub struct Backlog(Arc<BacklogState>);

#[derive(Default)]
struct BacklogState {
    bytes: AtomicUsize,
    is_closed: AtomicBool,
    waker: AtomicWaker,
}

/// A log entry's payload, whose size is subtracted from the backlog when it is dropped, on any thread.
struct TrackedPayload {
    payload: Bytes,
    bytes: usize,
    shared: Arc<BacklogState>,
}

impl AsRef<[u8]> for TrackedPayload {
    fn as_ref(&self) -> &[u8] {
        &self.payload
    }
}

impl Drop for TrackedPayload {
    fn drop(&mut self) {
        if self.shared.bytes.fetch_sub(self.bytes, SeqCst) >= APPLY_BACKLOG_BYTES_MAX {
            self.shared.waker.wake();
        }
    }
}

impl Backlog {
    /// Counts `payload` towards the backlog until the returned buffer and all its clones are dropped. Does not copy it.
    pub fn admit(&self, payload: Bytes) -> Bytes {
        let bytes = (payload.len() + APPLY_ENTRY_OVERHEAD_BYTES).min(APPLY_BACKLOG_ENTRY_BYTES_MAX);
        self.0.bytes.fetch_add(bytes, SeqCst);
        Bytes::from_owner(TrackedPayload {
            payload,
            bytes,
            shared: self.0.clone(),
        })
    }

    pub fn is_empty(&self) -> bool {
        self.0.bytes.load(SeqCst) == 0
    }

    /// Whether the backlog is neither full nor closed.
    pub fn has_capacity(&self) -> bool {
        self.0.bytes.load(SeqCst) < APPLY_BACKLOG_BYTES_MAX && !self.0.is_closed.load(SeqCst)
    }

    /// Waits until the backlog is not full. Only one task may wait at a time.
    ///
    /// # Errors
    /// If the backlog was closed.
    pub async fn wait_for_capacity(&self) -> io::Result<()> {
        rt::cross_thread(poll_fn(|context| {
            self.0.waker.register(context.waker());
            if self.0.is_closed.load(SeqCst) {
                let message =
                    "the node is stopping; it applies the rest of its log after a restart";
                return Poll::Ready(Err(io::Error::other(message)));
            }
            match self.has_capacity() {
                true => Poll::Ready(Ok(())),
                false => Poll::Pending,
            }
        }))
        .await
    }

    /// Makes [`Backlog::wait_for_capacity`] fail from now on. Called once the shards have stopped.
    pub fn close(&self) {
        self.0.is_closed.store(true, SeqCst);
        self.0.waker.wake();
    }
}
