//! Storage writes that openraft has submitted and that have not completed.
//!
//! openraft tracks the durability of votes and log entries with a single watermark: once a new vote is saved, it
//! considers every earlier append durable too. If the vote's write completed before those appends, openraft would
//! acknowledge entries that are not on disk. So the log store waits here for pending appends before it saves a vote.
//!
//! openraft's *core task*, which runs its main loop, awaits the saving of a vote, a truncation, or a purge past the
//! log's end inline. On a full or stalled disk that task is therefore *blocked*: it handles no message and its metrics
//! freeze. See `group/stall.rs`.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::task::{Poll, Waker};
use std::time::Duration;

use futures::channel::oneshot;

use super::types::{LogId, Vote};
use crate::rt::CoreInstant;

/// Tracks the pending storage writes. Shared by the log store, its completion callbacks and the Raft group.
#[derive(Default)]
pub(super) struct PendingIo {
    /// The pending appends, oldest first, which is the order in which they complete.
    appends: RefCell<VecDeque<PendingAppend>>,
    /// When storage last made progress; `None` while nothing is pending.
    last_progress_at: Cell<Option<CoreInstant>>,
    is_blocked: Cell<bool>,
    /// Set by [`abort`](Self::abort), at shutdown.
    is_aborted: Cell<bool>,
    core_task_waker: Cell<Option<Waker>>,
    /// Counts truncations and purges, so that a log read can detect that entries were removed while it ran.
    pub(super) removal_count: Cell<u64>,
    /// The number of purges that the core task does not wait for, and that have not completed.
    pub(super) background_purge_count: Cell<usize>,
    has_purge_failed: Cell<bool>,
    purge_failure_waker: Cell<Option<Waker>>,
    next_append_subscriber: Cell<Option<oneshot::Sender<LogId>>>,
}

struct PendingAppend {
    /// The saved vote at the time of submission.
    vote: Option<Vote>,
    first_log_id: LogId,
}

impl PendingIo {
    /// Registers an append that starts at `first_log_id`.
    pub(super) fn register_append(&self, vote: Option<Vote>, first_log_id: LogId) {
        self.appends
            .borrow_mut()
            .push_back(PendingAppend { vote, first_log_id });
        self.start_stall_timer();
    }

    /// Yields the last entry of the next append, once that is written. A later call cancels it.
    pub(super) fn subscribe_to_next_append(&self) -> oneshot::Receiver<LogId> {
        let (sender, receiver) = oneshot::channel();
        self.next_append_subscriber.set(Some(sender));
        receiver
    }

    pub(super) fn take_append_subscriber(&self) -> Option<oneshot::Sender<LogId>> {
        self.next_append_subscriber.take()
    }

    /// Records that the append starting at `first` has completed or failed.
    pub(super) fn complete_append(&self, first: LogId) {
        let mut appends = self.appends.borrow_mut();
        // The append need not be the oldest pending one: a log that has failed rejects a new append before it fails the
        // queued ones.
        if let Some(index) = appends
            .iter()
            .position(|append| append.first_log_id == first)
        {
            appends.remove(index);
        }
        drop(appends);
        self.restart_stall_timer();
        self.wake_core_task();
    }

    /// Whether an append is still pending that starts at or before `last`, and was submitted while the saved vote was
    /// `vote` or an earlier one.
    pub(super) fn has_pending_append(&self, vote: Vote, last: LogId) -> bool {
        let appends = self.appends.borrow();
        let oldest = appends.front();
        oldest.is_some_and(|oldest| oldest.vote <= Some(vote) && oldest.first_log_id <= last)
    }

    /// Resolves once no append is pending. Only the core task may call this.
    pub(super) async fn wait_for_pending_appends(&self) {
        poll_fn(|context| {
            if self.appends.borrow().is_empty() {
                return Poll::Ready(());
            }
            self.core_task_waker.set(Some(context.waker().clone()));
            Poll::Pending
        })
        .await;
    }

    /// Runs a write that the core task awaits inline.
    ///
    /// # Errors
    /// The write's error, or `Interrupted` after [`abort`](Self::abort).
    pub(super) async fn await_inline_write(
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
            self.core_task_waker.set(Some(context.waker().clone()));
            write.as_mut().poll(context)
        })
        .await;
        self.core_task_waker.take();
        self.is_blocked.set(false);
        self.restart_stall_timer();
        result
    }

    /// Fails the write that blocks the core task, and every later write that the task awaits inline, so that it can
    /// exit.
    pub(super) fn abort(&self) {
        self.is_aborted.set(true);
        self.wake_core_task();
    }

    /// Reports the failure of a purge that the core task did not wait for.
    pub(super) fn report_purge_failure(&self) {
        self.has_purge_failed.set(true);
        if let Some(waker) = self.purge_failure_waker.take() {
            waker.wake();
        }
    }

    /// Resolves after [`report_purge_failure`](Self::report_purge_failure). Only one task may wait.
    pub(super) async fn wait_for_purge_failure(&self) {
        poll_fn(|context| {
            if self.has_purge_failed.get() {
                return Poll::Ready(());
            }
            self.purge_failure_waker.set(Some(context.waker().clone()));
            Poll::Pending
        })
        .await;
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
        let progress = self.last_progress_at.get();
        progress.map_or(Duration::ZERO, |since| since.elapsed())
    }

    fn start_stall_timer(&self) {
        if self.last_progress_at.get().is_none() {
            self.last_progress_at.set(Some(CoreInstant::now()));
        }
    }

    fn restart_stall_timer(&self) {
        let is_busy = self.is_blocked.get() || !self.appends.borrow().is_empty();
        self.last_progress_at.set(is_busy.then(CoreInstant::now));
    }

    fn wake_core_task(&self) {
        if let Some(core) = self.core_task_waker.take() {
            core.wake();
        }
    }
}
