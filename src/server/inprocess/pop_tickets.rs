//! Tells the core whether the reply to an in-process pop has reached the application, or the HTTP client for which it
//! acts. If it has not, the elements go back (`node/core/pop_tracker/`).

use std::sync::Arc;

use crate::client::AnsweredPop;

use super::call_queue::CallQueue;

/// Travels with a pop's reply. Dropping it returns the elements, unless it was [accepted](Self::accept).
pub(crate) struct PopTicket {
    pop: AnsweredPop,
    is_accepted: bool,
    queue: Arc<CallQueue>,
}

impl PopTicket {
    pub fn new(pop: AnsweredPop, queue: Arc<CallQueue>) -> PopTicket {
        PopTicket {
            pop,
            is_accepted: false,
            queue,
        }
    }

    pub fn accept(mut self) {
        self.is_accepted = true;
    }
}

impl Drop for PopTicket {
    fn drop(&mut self) {
        self.queue.settle_pop(self.pop, self.is_accepted);
    }
}
