//! A client's *backlog*: the requests that it has sent, and that wait behind its requests in flight.
//!
//! When one of those fails for lack of a quorum, the backlog has waited too, and is *overdue*. Its requests that need
//! the missing quorum fail at once, instead of waiting for another timeout (`node::core::overdue`).
//!
//! When a write is refused, the backlog's writes get the same refusal. The client has sent them in the belief that they
//! follow that write.

use crate::base::clock;
use crate::base::error::{ErrorCode, Unavailable};
use crate::base::limits::OVERDUE_BACKLOG_MS;

/// Whether a client's backlog is overdue.
#[derive(Debug, Default)]
pub struct Backlog {
    /// When a request last failed, on the monotonic clock; `None` unless the backlog is overdue.
    failed_ms: Option<u64>,
    /// When the transport's buffer was last full. The requests that arrive soon after it have waited in the socket.
    buffer_full_ms: Option<u64>,
    /// The next `dated_bytes` of requests had arrived by `dated_ms`, on the monotonic clock.
    dated_bytes: usize,
    dated_ms: u64,
    dated_count: u64,
    /// Why and when a write was refused that the backlog has waited behind.
    refusal: Option<Box<(Unavailable, u64)>>,
}

impl Backlog {
    /// Records that `bytes` of requests have to wait.
    #[inline]
    pub fn on_postponed(&mut self, bytes: usize) {
        if self.dated_bytes == 0 {
            (self.dated_bytes, self.dated_ms) = (bytes, clock::monotonic_ms());
            self.dated_count += 1;
        }
    }

    /// A number that the next request shares with those that have arrived when it first has to wait.
    pub fn batch_number(&self) -> u64 {
        self.dated_count + u64::from(!self.is_dated())
    }

    /// Whether the next request is known to have waited.
    pub fn is_dated(&self) -> bool {
        self.dated_bytes > 0
    }

    #[inline]
    pub fn on_dispatched(&mut self, bytes: usize) {
        self.dated_bytes = self.dated_bytes.saturating_sub(bytes);
    }

    /// A time by which the next request had begun to arrive, on the monotonic clock.
    pub fn arrived_by_ms(&self) -> u64 {
        match self.dated_bytes {
            0 => u64::MAX,
            _ => self.dated_ms,
        }
    }

    /// Records that a request has failed in an outage.
    pub fn mark_overdue(&mut self) {
        self.failed_ms = Some(clock::monotonic_ms());
    }

    /// Records that a write was refused. A redirection does not count, because cluster clients expect no order from it.
    #[cold]
    pub fn on_write_refused(&mut self, reason: Unavailable) {
        let reason = match reason.code() {
            _ if !reason.had_no_effect() => return,
            ErrorCode::Moved => return,
            // The message of this code is about one command.
            ErrorCode::TryAgain => Unavailable::behind_refused_write(),
            _ => reason,
        };
        self.refusal = Some(Box::new((reason, clock::monotonic_ms())));
    }

    #[inline]
    pub fn has_refusal(&self) -> bool {
        self.refusal.is_some()
    }

    /// The error for a write of the backlog. It lapses like the overdue state, or a client that always has a backlog could
    /// never write again.
    #[cold]
    pub fn refusal(&mut self) -> Option<Unavailable> {
        let failed_ms = self.failed_ms.unwrap_or(0);
        self.refusal.take_if(|refusal| {
            clock::monotonic_ms() > refusal.1.max(failed_ms) + OVERDUE_BACKLOG_MS
        });
        self.refusal.as_ref().map(|refusal| refusal.0.clone())
    }

    /// Records that the backlog fills the transport's buffer.
    pub fn on_buffer_full(&mut self) {
        self.buffer_full_ms = Some(clock::monotonic_ms());
    }

    #[inline]
    pub fn is_overdue(&mut self) -> bool {
        self.failed_ms
            .take_if(|failed_ms| clock::monotonic_ms() > *failed_ms + OVERDUE_BACKLOG_MS);
        self.failed_ms.is_some()
    }

    /// Records that a request has arrived while none was waiting. It gets a full timeout.
    #[inline]
    pub fn on_new_request(&mut self) {
        let is_recent = |full_ms| clock::monotonic_ms() <= full_ms + OVERDUE_BACKLOG_MS;
        if (self.failed_ms.is_some() || self.refusal.is_some())
            && !self.buffer_full_ms.is_some_and(is_recent)
        {
            (self.failed_ms, self.refusal) = (None, None);
        }
    }
}
