//! Tells the core whether the reply to an in-process pop has reached the application, or the HTTP client for which it
//! acts. If it has not, the elements go back (`node/core/pop_tracker/`).

use std::sync::Arc;
use std::task::{Context, Poll};

use futures::FutureExt;
use futures::channel::oneshot;

use crate::client::AnsweredPop;

use super::call_queue::CallQueue;

/// What a ticket tells its core.
pub(crate) enum TicketEvent {
    /// The end of the reply is about to be sent. The core drops the sender once a crash would no longer return the pop.
    Sending(oneshot::Sender<!>),
    Accepted,
    Dropped,
}

/// Travels with a pop's reply. Dropping it returns the elements, unless it was [accepted](Self::accept).
pub(crate) struct PopTicket {
    pop: AnsweredPop,
    is_accepted: bool,
    clearance: Option<oneshot::Receiver<!>>,
    queue: Arc<CallQueue>,
}

impl PopTicket {
    pub fn new(pop: AnsweredPop, queue: Arc<CallQueue>) -> PopTicket {
        PopTicket {
            pop,
            is_accepted: false,
            clearance: None,
            queue,
        }
    }

    /// For a [remote client's call](super::Call::for_remote_client): waits until the end of its reply may be sent.
    pub fn poll_clearance(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let clearance = self.clearance.get_or_insert_with(|| {
            let (sender, receiver) = oneshot::channel();
            self.queue
                .report_pop(self.pop, TicketEvent::Sending(sender));
            receiver
        });
        clearance.poll_unpin(context).map(drop)
    }

    pub fn accept(mut self) {
        self.is_accepted = true;
    }
}

impl Drop for PopTicket {
    fn drop(&mut self) {
        let event = match self.is_accepted {
            true => TicketEvent::Accepted,
            false => TicketEvent::Dropped,
        };
        self.queue.report_pop(self.pop, event);
    }
}
