//! Prevents a split brain in a cluster of several Raft groups. If all nodes of one group lose their disks, they restart
//! empty, and would bootstrap a second cluster that serves all slots.
//!
//! Such nodes have no state, so only the other groups can stop them. About ten times a second, those groups send a
//! *claim* to each member of an unresponsive group (`node/groups/gossip.rs`). A claim tells the node that its address
//! already belongs to the sender's cluster.

use std::cell::Cell;
use std::time::Duration;

use crate::base::clock;
use crate::base::limits::{CLAIM_LISTEN_MS, CLAIM_VALID_MS, RECENT_BOOTSTRAP_MS};
use crate::rt;

/// Tracks the claims received since startup. Times are on the monotonic clock.
pub struct BootstrapGuard {
    started_ms: u64,
    last_claim_ms: Cell<Option<u64>>,
}

impl Default for BootstrapGuard {
    fn default() -> Self {
        BootstrapGuard {
            started_ms: clock::monotonic_ms(),
            last_claim_ms: Cell::new(None),
        }
    }
}

impl BootstrapGuard {
    /// Records a claim. Returns true if no earlier claim was still valid.
    pub fn record_claim(&self) -> bool {
        let was_claimed = self.has_valid_claim();
        self.last_claim_ms.set(Some(clock::monotonic_ms()));
        !was_claimed
    }

    fn has_valid_claim(&self) -> bool {
        let is_valid = |at_ms: u64| clock::monotonic_ms() < at_ms + CLAIM_VALID_MS;
        self.last_claim_ms.get().is_some_and(is_valid)
    }

    /// Whether this node started so recently that, if it has bootstrapped a cluster and then receives a claim, that
    /// bootstrap is taken to be a mistake.
    pub fn has_started_recently(&self) -> bool {
        clock::monotonic_ms() < self.started_ms + RECENT_BOOTSTRAP_MS
    }

    /// Whether this node may bootstrap a cluster. First waits long enough for a claim to arrive.
    pub async fn may_bootstrap(&self) -> bool {
        let left_ms = (self.started_ms + CLAIM_LISTEN_MS).saturating_sub(clock::monotonic_ms());
        rt::sleep(Duration::from_millis(left_ms)).await;
        !self.has_valid_claim()
    }
}
