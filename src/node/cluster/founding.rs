//! Keeps the empty nodes of a group that has lost all its disks from bootstrapping a second cluster with all slots.
//!
//! They remember nothing, so only the other groups can tell them. Those *claim* the addresses of a silent group's members
//! about ten times a second (`node/groups/gossip.rs`).

use std::cell::Cell;
use std::time::Duration;

use crate::clock;
use crate::limits::{CLAIM_LISTEN_MS, CLAIM_VALID_MS, FOUNDED_LATELY_MS};
use crate::rt;

/// What a node that has started has heard of claims. Times are on the steady clock.
pub struct Founding {
    started_ms: u64,
    claimed_ms: Cell<Option<u64>>,
}

impl Default for Founding {
    fn default() -> Self {
        Founding {
            started_ms: clock::steady_ms(),
            claimed_ms: Cell::new(None),
        }
    }
}

impl Founding {
    /// Notes a claim. Returns whether it is news.
    pub fn note_claim(&self) -> bool {
        let was_claimed = self.is_claimed();
        self.claimed_ms.set(Some(clock::steady_ms()));
        !was_claimed
    }

    fn is_claimed(&self) -> bool {
        let is_valid = |at_ms: u64| clock::steady_ms() < at_ms + CLAIM_VALID_MS;
        self.claimed_ms.get().is_some_and(is_valid)
    }

    /// Whether a cluster that this node has bootstrapped is young enough to give way to a claim.
    pub fn is_recent(&self) -> bool {
        clock::steady_ms() < self.started_ms + FOUNDED_LATELY_MS
    }

    /// Whether this node may bootstrap a cluster. It first listens for long enough to hear a claim.
    pub async fn is_free(&self) -> bool {
        let left_ms = (self.started_ms + CLAIM_LISTEN_MS).saturating_sub(clock::steady_ms());
        rt::sleep(Duration::from_millis(left_ms)).await;
        !self.is_claimed()
    }
}
