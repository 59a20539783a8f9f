//! Decides whether a write gets `-OOM`.
//!
//! The leader decides when memory is full. That decision, the *verdict*, reaches each core with a delay: it needs a
//! message from the thread that runs Raft, and on a follower also a log commit. A client that has just freed memory or
//! raised the limit must not be refused because of that delay. So each core checks the verdict against this node's
//! current *headroom*: the limit minus the memory in use.
//!
//! Invariants
//! - While the verdict is "full", a write is admitted only if this node is below the limit and has more headroom than
//!   when the verdict arrived. So the admitted writes use no more than the freed memory, even if the leader needs more
//!   memory for the same data than this node does.
//! - A write waits for memory only while memory is being freed in the background, or for a bounded time after the limit
//!   was raised.

use crate::base::clock;
use crate::base::limits::MAXMEMORY_RAISED_GRACE_MS;
use crate::node::order::memory_usage::MemoryUsage;
use crate::node::raft_status::NodeStatus;
use crate::rt;

/// A follower's headroom fluctuates by this much without any change of data, as buffers are allocated and freed.
const HEADROOM_JITTER_BYTES: i64 = 256 * 1024;

/// One core's view of `maxmemory`.
#[derive(Debug, Default)]
pub struct OomGuard {
    /// The leader's verdict: memory is full.
    leader_reports_full: bool,
    /// The memory limit in effect, or 0 if there is none.
    limit_bytes: u64,
    /// After a "full" verdict, writes are refused while this node's headroom is at or below this threshold.
    headroom_threshold_bytes: i64,
    /// This node's own `maxmemory` setting, or 0 if it is unlimited.
    local_limit_bytes: u64,
    has_peers: bool,
    /// Until this monotonic time, the leader may not have learned yet that this node's `maxmemory` was raised.
    raised_limit_pending_until_ms: u64,
    /// Unix time of the last event loop iteration in which a request waited for memory.
    pub last_wait_ms: u64,
    /// Monotonic time at which a request last waited for a reservation while this node had a quorum.
    pub last_wait_with_quorum_ms: u64,
}

impl OomGuard {
    /// Applies this node's `maxmemory`.
    pub fn set_local_limit(&mut self, bytes: u64) {
        let before = std::mem::replace(&mut self.local_limit_bytes, bytes);
        let is_raised = before != 0 && (bytes == 0 || bytes > before);
        if is_raised && self.leader_reports_full && self.has_peers {
            self.raised_limit_pending_until_ms = clock::monotonic_ms() + MAXMEMORY_RAISED_GRACE_MS;
        }
    }

    /// This node's `maxmemory`; 0 means no limit.
    pub fn local_limit_bytes(&self) -> u64 {
        self.local_limit_bytes
    }

    /// Updates the leader's verdict and the memory limit from a new node status.
    pub fn on_status_change(&mut self, status: &NodeStatus, usage: &MemoryUsage) {
        let was_flagged = std::mem::replace(
            &mut self.leader_reports_full,
            status.degraded.is_memory_full,
        );
        self.limit_bytes = status.degraded.memory_limit_bytes;
        self.has_peers = status.has_peers();
        if !self.leader_reports_full {
            self.raised_limit_pending_until_ms = 0;
        } else if status.raft.is_active_leader() || self.limit_bytes == 0 {
            self.headroom_threshold_bytes = 0;
        } else if !was_flagged {
            self.headroom_threshold_bytes =
                (self.headroom_bytes(usage) + HEADROOM_JITTER_BYTES).max(0);
        }
    }

    /// Whether the leader's last verdict was "full".
    #[inline]
    pub fn leader_reports_full(&self) -> bool {
        self.leader_reports_full
    }

    /// Whether a write that needs memory is refused.
    #[inline]
    pub fn is_full(&self, usage: &MemoryUsage) -> bool {
        self.leader_reports_full && self.headroom_bytes(usage) <= self.headroom_threshold_bytes
    }

    /// Whether memory may be available soon without any further command.
    pub fn may_free_soon(&self) -> bool {
        rt::is_discarding() || clock::monotonic_ms() < self.raised_limit_pending_until_ms
    }

    fn headroom_bytes(&self, usage: &MemoryUsage) -> i64 {
        match self.limit_bytes {
            0 => i64::MAX,
            limit => limit.min(i64::MAX as u64 / 2) as i64 - usage.bytes() as i64,
        }
    }
}
