//! A consumer of the change feed, and its cursor.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use crossbeam::channel::Sender;
use futures::channel::oneshot::{self, Receiver};

use super::writer::WriterMessage;
use super::{ChangeSet, Gone};

/// A consumer's position in the feed.
#[derive(Debug, Clone, Copy, Default)]
pub struct Cursor {
    /// The consumer reads the changes after this log index. `None` starts at the current end of the feed.
    pub after: Option<u64>,
    /// Caches where to continue reading: the feed file, identified by the log index in its name, and a byte offset in
    /// that file.
    pub(super) file_offset: Option<(u64, u64)>,
    /// The feed has ended for this consumer.
    pub(super) is_closed: bool,
}

impl Cursor {
    /// Reports a gap, and continues after the index `after`.
    pub(super) fn skip_to(&mut self, after: u64) -> Gone {
        (self.after, self.file_offset) = (Some(after), None);
        Gone { first: after + 1 }
    }

    /// Ends the feed with a gap, because the changes read so far may be wrong. `end` is the feed's last index.
    pub(super) fn close(&mut self, end: u64) -> Gone {
        self.is_closed = true;
        Gone {
            first: self.after.unwrap_or(end).saturating_add(1),
        }
    }
}

/// The result of a read, and the cursor for the next one.
pub type FeedResponse = (Result<Vec<ChangeSet>, Gone>, Cursor);

/// A request for the changes after a cursor.
pub(super) struct FeedRequest {
    pub cursor: Cursor,
    /// If there are no changes yet, whether to wait for some instead of sending an empty response.
    pub may_wait: bool,
    pub response: oneshot::Sender<FeedResponse>,
}

/// Reads the feed from a position, with at most one request in flight.
pub struct Consumer {
    sender: Sender<WriterMessage>,
    cursor: Cursor,
    pending_response: Option<Receiver<FeedResponse>>,
    /// The number of consumers, this one included.
    consumer_count: Arc<AtomicUsize>,
}

impl Drop for Consumer {
    fn drop(&mut self) {
        self.consumer_count.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Consumer {
    /// Creates a consumer and sends its first request immediately, so that with `after` set to `None` it starts at the
    /// feed's end as of now, not as of the first poll.
    pub(super) fn new(
        sender: Sender<WriterMessage>,
        after: Option<u64>,
        consumer_count: Arc<AtomicUsize>,
    ) -> Consumer {
        consumer_count.fetch_add(1, Ordering::Relaxed);
        let cursor = Cursor {
            after,
            ..Cursor::default()
        };
        let mut consumer = Consumer {
            sender,
            cursor,
            pending_response: None,
            consumer_count,
        };
        consumer.send_request(false);
        consumer
    }

    fn send_request(&mut self, may_wait: bool) {
        let (response, pending_response) = oneshot::channel();
        let message = WriterMessage::Request(FeedRequest {
            cursor: self.cursor,
            may_wait,
            response,
        });
        // If the node has stopped, the send fails and drops `response`, which `poll_next` sees as a cancellation.
        let _ = self.sender.send(message);
        self.pending_response = Some(pending_response);
    }

    /// The index after which the next result starts. A consumer that starts "now" has one from its first result on.
    pub fn last_index(&self) -> Option<u64> {
        self.cursor.after
    }

    /// Polls for the next changes. Only the first result may be empty. Returns `None` once the node has stopped, or
    /// has been quarantined or removed from its cluster.
    ///
    /// # Errors
    /// Some changes are missing. The next call resumes after the gap.
    pub fn poll_next(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Vec<ChangeSet>, Gone>>> {
        if self.pending_response.is_none() {
            self.send_request(true);
        }
        let Some(pending_response) = &mut self.pending_response else {
            return Poll::Ready(None);
        };
        let response = ready!(Pin::new(pending_response).poll(context));
        self.pending_response = None;
        self.cursor.is_closed |= response.is_err();
        Poll::Ready(response.ok().map(|(result, cursor)| {
            self.cursor = cursor;
            result
        }))
    }
}
