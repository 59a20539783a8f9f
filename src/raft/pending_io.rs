//! Storage writes that openraft has submitted and that have not completed.
//!
//! openraft keeps one flush watermark for votes and entries, and a new vote sorts after every earlier append. If the
//! vote's write completed first, openraft would acknowledge entries that are not on disk. So the log store waits here
//! for pending appends before it saves a vote.
//!
//! openraft's core task awaits votes, truncations and purges inline. On a full or stalled disk it is
//! therefore *blocked*: it handles no message and its metrics freeze. See `group/stall.rs`.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::task::{Poll, Waker};
use std::time::Duration;

use super::types::{LogId, Vote};
use crate::rt::CoreInstant;

/// Shared by the log store, its completion callbacks and the group.
#[derive(Default)]
pub(super) struct PendingIo {
    /// Oldest first, which is the order in which they complete.
    appends: RefCell<VecDeque<PendingAppend>>,
    /// When storage last made progress; `None` while nothing is pending.
    last_progress: Cell<Option<CoreInstant>>,
    is_blocked: Cell<bool>,
    is_aborted: Cell<bool>,
    core_waker: Cell<Option<Waker>>,
    /// Counts truncations and purges, so that a read can tell that it overlapped one.
    pub(super) removal_count: Cell<u64>,
}

struct PendingAppend {
    /// The saved vote at the time of submission.
    vote: Option<Vote>,
    first_log_id: LogId,
}

impl PendingIo {
    /// Registers an append that starts at `first_log_id`.
    pub(super) fn submit(&self, vote: Option<Vote>, first_log_id: LogId) {
        self.appends
            .borrow_mut()
            .push_back(PendingAppend { vote, first_log_id });
        self.start_stall_timer();
    }

    /// Records that the append starting at `first` has completed or failed.
    pub(super) fn complete(&self, first: LogId) {
        let mut appends = self.appends.borrow_mut();
        // It need not be the oldest: a log that has failed rejects a new append before it fails the queued ones.
        if let Some(index) = appends
            .iter()
            .position(|append| append.first_log_id == first)
        {
            appends.remove(index);
        }
        drop(appends);
        self.restart_stall_timer();
        self.wake_core();
    }

    /// Whether an entry up to `last`, accepted under `vote` or before it, is still being written.
    pub(super) fn is_writing(&self, vote: Vote, last: LogId) -> bool {
        let appends = self.appends.borrow();
        let oldest = appends.front();
        oldest.is_some_and(|oldest| oldest.vote <= Some(vote) && oldest.first_log_id <= last)
    }

    /// Resolves once no append is pending. Only the core task may call this.
    pub(super) async fn wait_drained(&self) {
        poll_fn(|context| {
            if self.appends.borrow().is_empty() {
                return Poll::Ready(());
            }
            self.core_waker.set(Some(context.waker().clone()));
            Poll::Pending
        })
        .await;
    }

    /// Runs a write that the core task awaits inline.
    ///
    /// # Errors
    /// The write's error, or `Interrupted` after [`abort`](Self::abort).
    pub(super) async fn block_on(
        &self,
        write: impl Future<Output = io::Result<()>>,
    ) -> io::Result<()> {
        self.is_blocked.set(true);
        self.start_stall_timer();
        let mut write = pin!(write);
        let result = poll_fn(|context| {
            if self.is_aborted.get() {
                let reason = "shut down while waiting for the disk";
                return Poll::Ready(Err(io::Error::new(io::ErrorKind::Interrupted, reason)));
            }
            self.core_waker.set(Some(context.waker().clone()));
            write.as_mut().poll(context)
        })
        .await;
        self.core_waker.take();
        self.is_blocked.set(false);
        self.restart_stall_timer();
        result
    }

    /// Fails the write that blocks the core, and every later one, so that the core can exit.
    pub(super) fn abort(&self) {
        self.is_aborted.set(true);
        self.wake_core();
    }

    pub(super) fn is_aborted(&self) -> bool {
        self.is_aborted.get()
    }

    /// Whether the core task is waiting for storage.
    pub(super) fn is_blocked(&self) -> bool {
        self.is_blocked.get()
    }

    /// For how long writes have been pending without any of them completing.
    pub(super) fn stalled_for(&self) -> Duration {
        let progress = self.last_progress.get();
        progress.map_or(Duration::ZERO, |since| since.elapsed())
    }

    fn start_stall_timer(&self) {
        if self.last_progress.get().is_none() {
            self.last_progress.set(Some(CoreInstant::now()));
        }
    }

    fn restart_stall_timer(&self) {
        let is_busy = self.is_blocked.get() || !self.appends.borrow().is_empty();
        self.last_progress.set(is_busy.then(CoreInstant::now));
    }

    fn wake_core(&self) {
        if let Some(core) = self.core_waker.take() {
            core.wake();
        }
    }
}
