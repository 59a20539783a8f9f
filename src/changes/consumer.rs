//! A feed consumer and its cursor.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use crossbeam::channel::Sender;
use futures::channel::oneshot::{self, Receiver};

use super::writer::Message;
use super::{ChangeSet, Gone};

/// A place in the feed.
#[derive(Debug, Clone, Copy, Default)]
pub struct Cursor {
    /// What comes behind this log index is wanted. `None`: what comes from now on.
    pub after: Option<u64>,
    /// Where that stands: the file's index, and a place in the file.
    pub(super) file_offset: Option<(u64, u64)>,
}

/// What came, and where to go on.
pub type FeedResponse = (Result<Vec<ChangeSet>, Gone>, Cursor);

/// A question for what comes behind a place.
pub(super) struct FeedRequest {
    pub cursor: Cursor,
    /// It is answered when there is something, else at once.
    pub may_wait: bool,
    pub response: oneshot::Sender<FeedResponse>,
}

/// Follows the feed from a place on. It holds what came with one answer.
pub struct Consumer {
    sender: Sender<Message>,
    cursor: Cursor,
    pending: Option<Receiver<FeedResponse>>,
    /// The number of consumers, this one included.
    consumers: Arc<AtomicUsize>,
}

impl Drop for Consumer {
    fn drop(&mut self) {
        self.consumers.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Consumer {
    /// Asks at once, so that what comes from now on does.
    pub(super) fn new(
        sender: Sender<Message>,
        after: Option<u64>,
        consumers: Arc<AtomicUsize>,
    ) -> Consumer {
        consumers.fetch_add(1, Ordering::Relaxed);
        let cursor = Cursor {
            after,
            file_offset: None,
        };
        let mut consumer = Consumer {
            sender,
            cursor,
            pending: None,
            consumers,
        };
        consumer.request(false);
        consumer
    }

    fn request(&mut self, may_wait: bool) {
        let (response, pending) = oneshot::channel();
        let message = Message::Request(FeedRequest {
            cursor: self.cursor,
            may_wait,
            response,
        });
        // The node has stopped where nobody takes it: then the answer says so.
        let _ = self.sender.send(message);
        self.pending = Some(pending);
    }

    /// What comes next: nothing at the first time, where there is nothing yet. `None`: the node has stopped.
    ///
    /// # Errors
    /// Some changes are missing. It goes on behind them.
    pub fn poll_next(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Vec<ChangeSet>, Gone>>> {
        if self.pending.is_none() {
            self.request(true);
        }
        let Some(pending) = &mut self.pending else {
            return Poll::Ready(None);
        };
        let response = ready!(Pin::new(pending).poll(context));
        self.pending = None;
        Poll::Ready(response.ok().map(|(result, cursor)| {
            self.cursor = cursor;
            result
        }))
    }
}
