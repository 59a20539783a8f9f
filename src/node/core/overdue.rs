//! Keeps the timeouts of a pipeline from adding up during an outage.
//!
//! A core starts only some of a client's requests at once. The others are *overdue* once those have failed for lack of
//! a quorum (`client::Backlog`). They take the usual path, but in batches of their own, which the Raft core rejects at
//! once if their group still has no quorum. So each gets the error that a timeout would give it, a blocking write keeps
//! waiting, and a request that needs no quorum, or that of a healthy group, runs.

use crate::base::clock;
use crate::base::limits::OVERDUE_BACKLOG_MS;
use crate::client::Clients;
use crate::node::order::timeouts::NoQuorumTimeout;
use crate::shard::BatchOrigin;

/// Which of the requests that this core submits have already waited for a quorum.
#[derive(Default)]
pub struct OverdueRequests {
    /// Those of the client that is being dispatched.
    pub is_dispatching: bool,
    /// All, until this monotonic time: every client had to wait, because the core was at its limit of bytes in flight.
    all_until_ms: Option<u64>,
}

impl OverdueRequests {
    #[inline]
    pub(super) fn is_batch_overdue(&mut self) -> bool {
        self.all_until_ms
            .take_if(|until_ms| clock::monotonic_ms() > *until_ms);
        self.is_dispatching || self.all_until_ms.is_some()
    }

    /// Marks the requests as overdue that have waited for a rejected batch, unless it failed before its timeout, as it
    /// can in an election. `has_capacity` is that of the core while the batch still counts as in flight.
    pub fn on_batch_rejected(
        &mut self,
        batch: &BatchOrigin,
        timeout: NoQuorumTimeout,
        has_capacity: bool,
        clients: &mut impl Clients,
    ) {
        let timeout_ms = timeout.base_ms();
        if !batch.is_overdue && clock::monotonic_ms() < batch.submitted_ms + timeout_ms {
            return;
        }
        if !has_capacity {
            self.all_until_ms = Some(clock::monotonic_ms() + OVERDUE_BACKLOG_MS);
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
