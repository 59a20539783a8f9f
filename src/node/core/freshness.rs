//! How old this node's state can be, for reads with bounded staleness.
//!
//! Every read index renews that bound. The Raft core publishes it in shared memory, since a message would wake all
//! cores. It does so only after it has sent the deliveries that the bound covers, and has fenced their shards.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// One core's view of the monotonic time at which the node was last known to be up to date; 0 if unknown.
#[derive(Clone, Default)]
pub struct Freshness {
    published_ms: Arc<AtomicU64>,
    /// A published time whose deliveries this core has applied.
    applied_ms: u64,
}

impl Freshness {
    #[inline]
    pub fn published_ms(&self) -> u64 {
        self.published_ms.load(Ordering::Acquire)
    }

    pub fn publish(&self, fresh_as_of_ms: u64) {
        self.published_ms.store(fresh_as_of_ms, Ordering::Release);
    }

    /// Records that this core has applied all that it had been sent when it read `published_ms`.
    #[inline]
    pub fn on_applied(&mut self, published_ms: u64) {
        self.applied_ms = published_ms;
    }

    /// The time that a read may rely on. `has_backlog` tells whether this core has messages or deliveries left.
    pub fn as_of_ms(&self, has_backlog: impl FnOnce() -> bool) -> u64 {
        let published_ms = self.published_ms();
        match has_backlog() {
            true => self.applied_ms,
            false => published_ms,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_core_with_a_backlog_is_only_as_fresh_as_what_it_has_applied() {
        let raft_core = Freshness::default();
        let mut core = raft_core.clone();
        raft_core.publish(10);
        core.on_applied(core.published_ms());
        raft_core.publish(20);
        assert_eq!((core.as_of_ms(|| true), core.as_of_ms(|| false)), (10, 20));
    }
}
