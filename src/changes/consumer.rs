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
    pub behind: Option<u64>,
    /// Where that stands: the file's index, and a place in the file.
    pub(super) place: Option<(u64, u64)>,
}

/// What came, and where to go on.
pub type Answer = (Result<Vec<ChangeSet>, Gone>, Cursor);

/// A question for what comes behind a place.
pub(super) struct Asked {
    pub cursor: Cursor,
    /// It is answered when there is something, else at once.
    pub may_wait: bool,
    pub answer: oneshot::Sender<Answer>,
}

/// Follows the feed from a place on. It holds what came with one answer.
pub struct Consumer {
    sender: Sender<Message>,
    cursor: Cursor,
    asked: Option<Receiver<Answer>>,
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
        behind: Option<u64>,
        consumers: Arc<AtomicUsize>,
    ) -> Consumer {
        consumers.fetch_add(1, Ordering::Relaxed);
        let cursor = Cursor {
            behind,
            place: None,
        };
        let mut follower = Consumer {
            sender,
            cursor,
            asked: None,
            consumers,
        };
        follower.ask(false);
        follower
    }

    fn ask(&mut self, may_wait: bool) {
        let (answer, asked) = oneshot::channel();
        let message = Message::Asked(Asked {
            cursor: self.cursor,
            may_wait,
            answer,
        });
        // The node has stopped where nobody takes it: then the answer says so.
        let _ = self.sender.send(message);
        self.asked = Some(asked);
    }

    /// What comes next: nothing at the first time, where there is nothing yet. `None`: the node has stopped.
    ///
    /// # Errors
    /// Some changes are missing. It goes on behind them.
    pub fn poll_next(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Vec<ChangeSet>, Gone>>> {
        if self.asked.is_none() {
            self.ask(true);
        }
        let Some(asked) = &mut self.asked else {
            return Poll::Ready(None);
        };
        let answer = ready!(Pin::new(asked).poll(context));
        self.asked = None;
        Poll::Ready(answer.ok().map(|(came, cursor)| {
            self.cursor = cursor;
            came
        }))
    }
}
