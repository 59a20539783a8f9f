//! Brings a node up to date before it confirms subscriptions, so that they get no message from before they were made.
//!
//! A *round* obtains a read index and passes the log up to it to the shards. Meanwhile the other nodes send the messages
//! that they have queued for this one. Requests that arrive during a round share the next.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use futures::future::join;

use crate::base::clock;
use crate::base::limits::{NODE_CATCH_UP_MS, SUBSCRIBE_READ_INDEX_RETRY_MS};
use crate::base::retry::Deadline;
use crate::rt::{self, net};

use super::rpc::Rpc;

const POLL_INTERVAL: Duration = Duration::from_micros(250);

/// Gets the round's read index, if a leader has given one.
type Waiter = Box<dyn FnOnce(Option<u64>)>;

#[derive(Default)]
pub struct SubscribeRounds {
    waiters: RefCell<Vec<Waiter>>,
    /// When the next round stops waiting for other nodes, on the monotonic clock.
    until_ms: Cell<u64>,
    is_running: Cell<bool>,
}

impl Rpc {
    /// Calls `waiter` after a round that starts from now on, and waits for other nodes for about `timeout_ms` at most.
    pub fn after_subscribe_round(self: &Rc<Self>, timeout_ms: u64, waiter: Waiter) {
        let rounds = &self.subscribe_rounds;
        rounds.waiters.borrow_mut().push(waiter);
        rounds.until_ms.set(clock::monotonic_ms() + timeout_ms);
        if !rounds.is_running.replace(true) {
            rt::spawn(self.clone().run_subscribe_rounds());
        }
    }

    async fn run_subscribe_rounds(self: Rc<Self>) {
        let rounds = &self.subscribe_rounds;
        while let waiters = rounds.waiters.take()
            && !waiters.is_empty()
        {
            let left_ms = rounds.until_ms.get().saturating_sub(clock::monotonic_ms());
            let timeout = Duration::from_millis(left_ms);
            let queued = net::with_timeout(timeout, self.relay.await_queued_messages());
            let (index, _) = join(self.await_committed_messages(timeout), queued).await;
            waiters.into_iter().for_each(|waiter| waiter(index));
        }
        rounds.is_running.set(false);
    }

    /// Returns a read index, once the shards have been sent the log up to it or the node has proved to lag.
    async fn await_committed_messages(&self, timeout: Duration) -> Option<u64> {
        if self.group.is_witness() {
            return None;
        }
        let index = net::with_timeout(timeout, async {
            loop {
                match self.read_index().await {
                    Some(index) => break index,
                    None => rt::sleep(Duration::from_millis(SUBSCRIBE_READ_INDEX_RETRY_MS)).await,
                }
            }
        });
        let index = index.await?;
        let deadline = Deadline::in_ms(NODE_CATCH_UP_MS);
        while !self.sequencer.has_sent_to_shards(index) && !deadline.has_passed() {
            rt::sleep(POLL_INTERVAL).await;
        }
        Some(index)
    }
}
