//! What a core knows about the Sentinel clients of its node. Their connections look like any other, so the node knows
//! only whether some Sentinel has named it as the master. `request/sentinel.rs` acts on this.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::base::address::NodeAddress;
use crate::base::limits::{SENTINEL_REFERRAL_AGE_MS_MAX, SWITCH_MASTER_WAIT_MS};
use crate::node::raft_core::RaftCore;
use crate::node::raft_status::RaftRole;

pub struct SentinelClients {
    exist: Arc<AtomicBool>,
    /// The Unix time at which this core last saw its node as the leader; 0 if never.
    last_led_ms: u64,
    /// On the Raft core: the old and the new leader, for the `+switch-master` message of the next tick.
    pub unpublished_switch: Option<[NodeAddress; 2]>,
}

impl SentinelClients {
    /// `exist` is shared by all cores. The Raft core sets it.
    pub fn new(exist: Arc<AtomicBool>, raft: Option<&RaftCore>) -> SentinelClients {
        if let Some(cluster) = raft.and_then(|raft| raft.cluster.as_ref()) {
            let flag = &cluster.referrals.has_sentinel_clients;
            flag.get_or_init(|| exist.clone());
        }
        SentinelClients {
            exist,
            last_led_ms: 0,
            unpublished_switch: None,
        }
    }

    /// Whether a Sentinel has named this node as the master since it started.
    pub fn exist(&self) -> bool {
        self.exist.load(Ordering::Relaxed)
    }

    /// Records the node's role. Returns whether it has Sentinel clients, and lost the leadership so recently that they
    /// may not have received `+switch-master` yet.
    #[inline]
    pub fn observe_role(&mut self, role: RaftRole, now_ms: u64) -> bool {
        if matches!(role, RaftRole::Standalone | RaftRole::Leader { .. }) {
            self.last_led_ms = now_ms;
            return false;
        }
        now_ms.abs_diff(self.last_led_ms) < SWITCH_MASTER_WAIT_MS && self.exist()
    }

    /// Whether this node has not been the leader since this Unix time.
    pub fn is_since_demotion(&self, time_ms: u64) -> bool {
        time_ms >= self.last_led_ms
    }

    /// Whether a connection that was opened at this Unix time may have been sent here by a Sentinel, as to the master.
    pub fn may_include(&self, connected_at_ms: u64) -> bool {
        self.exist() && connected_at_ms <= self.last_led_ms + SENTINEL_REFERRAL_AGE_MS_MAX
    }
}
