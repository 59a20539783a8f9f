//! Keeps the timeouts of a pipeline from adding up during an outage.
//!
//! A core starts only some of a client's requests at once. The others are *overdue* once those have failed for lack of
//! a quorum (`client::Backlog`). They take the usual path, but in batches of their own, which the Raft core rejects at
//! once if their group still has no quorum. So each gets the error that a timeout would give it, a blocking write keeps
//! waiting, and a request that needs no quorum, or that of a healthy group, runs.

use crate::base::clock;
use crate::base::limits::OVERDUE_BACKLOG_MS;
use crate::client::Clients;
use crate::node::core::engine::Engine;
use crate::node::order::timeouts::NoQuorumTimeout;
use crate::shard::BatchOrigin;

impl Engine {
    /// Starts or ends the dispatch of overdue requests. They share no batch with those before and after them.
    #[cold]
    pub fn set_dispatching_overdue(&mut self, is_overdue: bool) {
        self.submit_batch();
        self.submit_forwards();
        self.overdue.is_dispatching = is_overdue;
    }

    /// Marks the requests as overdue that have waited for a rejected batch, unless it failed before its timeout, as it
    /// can in an election. Call it while the batch still counts as in flight.
    pub(super) fn mark_backlogs_overdue(
        &mut self,
        batch: &BatchOrigin,
        clients: &mut impl Clients,
    ) {
        let timeout_ms = NoQuorumTimeout(self.config.no_quorum_timeout_ms()).base_ms();
        if !batch.is_overdue && clock::monotonic_ms() < batch.submitted_ms + timeout_ms {
            return;
        }
        if !self.has_capacity() {
            self.overdue.all_until_ms = Some(clock::monotonic_ms() + OVERDUE_BACKLOG_MS);
        }
        for caller in batch
            .callers
            .iter()
            .filter(|caller| caller.waiter().is_none())
        {
            if let Some(client) = clients.client(caller.client) {
                client.backlog.mark_overdue();
            }
        }
    }
}
