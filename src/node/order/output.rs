//! The queue of messages from the sequencer, which orders commands through the Raft log, to the cores. The event loop
//! sends them. A *delivery* carries committed writes and ordered reads to the shards. An *outcome* tells the core that
//! submitted a batch of commands how to answer its clients.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::base::error::Unavailable;
use crate::base::limits::DELIVERIES_WAITING_MAX;
use crate::shard::{BatchOrigin, Caller, Delivery};

use super::proxy::ProxyReplies;

/// A delivery or an outcome.
pub enum Outgoing {
    /// Hands a delivery to the shards that have work in it.
    Deliver(Arc<Delivery>),
    /// Tells the batch's core that the batch has failed.
    FailBatch(Arc<BatchOrigin>, Unavailable),
    /// Tells the batch's core to send the replies that it held until all voters had the writes on disk (durability
    /// `all`). The flag is false if some voter has not acknowledged them.
    ReleaseReplies(Arc<BatchOrigin>, bool),
    /// Gives the batch's core the replies to a batch that the leader has run on this node's behalf.
    RepliesFromLeader(Arc<BatchOrigin>, Arc<ProxyReplies>),
}

#[derive(Default)]
pub(super) struct Output {
    outgoing: VecDeque<Outgoing>,
    last_delivery_id: u64,
}

impl Output {
    pub fn next_delivery_id(&self) -> u64 {
        self.last_delivery_id + 1
    }

    pub fn push_delivery(&mut self, delivery: Delivery) {
        assert!(
            delivery.id == self.next_delivery_id(),
            "deliveries must be queued in the order of their ids"
        );
        self.last_delivery_id = delivery.id;
        self.outgoing
            .push_back(Outgoing::Deliver(Arc::new(delivery)));
    }

    /// Queues the outcome of a batch ahead of the deliveries that hold only other nodes' batches. On a lagging node the
    /// queue is always full of such deliveries, and the batch's clients would otherwise wait until the shards have
    /// applied them all. The outcome never overtakes another batch of this node.
    pub fn push_outcome(&mut self, outcome: Outgoing) {
        let last_local = self.outgoing.iter().rposition(|queued| match queued {
            Outgoing::Deliver(delivery) => {
                let mut origins = delivery.batches.iter().flat_map(|part| &part.local);
                origins.any(|origin| !origin.callers.first().is_some_and(Caller::is_shadow))
            }
            Outgoing::FailBatch(..)
            | Outgoing::ReleaseReplies(..)
            | Outgoing::RepliesFromLeader(..) => true,
        });
        self.outgoing
            .insert(last_local.map_or(0, |index| index + 1), outcome);
    }

    pub fn push_failure(&mut self, local: Arc<BatchOrigin>, reason: Unavailable) {
        self.push_outcome(Outgoing::FailBatch(local, reason));
    }

    /// Queues the error for a timed-out batch at the front of the queue, so that pending deliveries do not delay it.
    pub fn push_failure_front(&mut self, local: Arc<BatchOrigin>, reason: Unavailable) {
        self.outgoing.push_front(Outgoing::FailBatch(local, reason));
    }

    pub fn pop(&mut self) -> Option<Outgoing> {
        self.outgoing.pop_front()
    }

    pub fn is_empty(&self) -> bool {
        self.outgoing.is_empty()
    }

    pub fn has_capacity(&self) -> bool {
        self.outgoing.len() < DELIVERIES_WAITING_MAX
    }

    #[cfg(test)]
    pub fn queued(&mut self) -> &mut VecDeque<Outgoing> {
        &mut self.outgoing
    }
}
