//! A node's Raft status, and the interface through which it proposes log entries.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::base::error::Unavailable;
use crate::base::hint::unlikely;

/// Accepts proposals for this node's Raft group.
pub trait Proposer {
    fn raft_status(&self) -> RaftStatus;

    /// Index of the last entry that the group has appended to its log.
    fn last_index(&self) -> u64;

    /// Proposes an entry, to be logged in `term` or not at all. `tag` identifies the proposal when its outcome is
    /// reported.
    ///
    /// # Errors
    /// If the proposal was not accepted.
    fn propose(&self, term: u64, tag: u64, payload: Bytes, sync: bool) -> Result<(), Unavailable>;

    /// Lets the followers commit the last proposal before this node does, if the group can. A commit takes about
    /// `round_trip`.
    fn request_sync_notice(&self, _round_trip: Duration) {}
}

/// This node's status in its Raft group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RaftStatus {
    pub term: u64,
    pub role: RaftRole,
}

/// The node status that is broadcast to every core.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NodeStatus {
    /// 0 until the Raft core has first reported.
    pub node_id: u64,
    pub raft: RaftStatus,
    pub degraded: Degradation,
    /// On a follower: the leader's client address.
    pub leader_address: Option<Arc<str>>,
}

/// Conditions under which a node may reject some commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Degradation {
    /// On the leader: a voter cannot be reached.
    pub voters_missing: bool,
    /// Writes that need memory are rejected.
    pub is_memory_full: bool,
    /// The smallest `maxmemory` of all voters; 0 if no voter has a limit.
    pub memory_limit_bytes: u64,
    /// The group's other members, except witnesses. Their clients' writes count towards that limit too.
    pub other_data_members: u64,
    /// By how much this node's system clock is ahead of the group's time.
    pub clock_skew_ms: i64,
    /// This node's data differs from the majority's, so it must not serve it.
    pub is_quarantined: bool,
    /// This node does not vote, because a machine crash may have lost entries from its log.
    pub withholds_vote: bool,
    /// There is no leader, and this node or a peer withholds its vote.
    pub are_votes_withheld: bool,
    /// Committed entries reach this node late or not at all.
    pub misses_entries: bool,
    /// The leader no longer has this node as a member.
    pub is_removed: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum RaftRole {
    /// This node is the only member of its group, and has applied every acknowledged entry.
    Standalone,
    Leader {
        /// A quorum has responded recently, and this node knows the group's time.
        has_quorum: bool,
    },
    /// No leader is known or reachable.
    #[default]
    Leaderless,
    Follower {
        leader: u64,
    },
    /// This node can no longer write its log.
    Down,
}

impl NodeStatus {
    /// Whether there may be other nodes.
    pub fn has_peers(&self) -> bool {
        self.raft.role != RaftRole::Standalone
    }

    /// Updates the status, and returns whether it changed. On a follower, `address_of` looks up the leader's client
    /// address. Later updates repeat the lookup until it succeeds, because the leader's id may be known before its
    /// membership entry.
    #[inline]
    pub fn update(
        &mut self,
        raft_status: RaftStatus,
        degradation: Degradation,
        address_of: impl FnOnce(u64) -> Option<Arc<str>>,
    ) -> bool {
        let lacks_address =
            matches!(raft_status.role, RaftRole::Follower { .. }) && self.leader_address.is_none();
        let has_changed = (raft_status, degradation) != (self.raft, self.degraded);
        if !unlikely(has_changed || lacks_address) {
            return false;
        }
        if raft_status != self.raft {
            self.leader_address = None;
        }
        let found = match raft_status.role {
            RaftRole::Follower { leader } if self.leader_address.is_none() => address_of(leader),
            _ => None,
        };
        let has_changed = has_changed || found.is_some();
        self.raft = raft_status;
        self.degraded = degradation;
        self.leader_address = found.or(self.leader_address.take());
        has_changed
    }
}

impl RaftStatus {
    /// Whether this node is standalone, or a leader that is in contact with a quorum.
    pub fn is_active_leader(&self) -> bool {
        matches!(
            self.role,
            RaftRole::Standalone | RaftRole::Leader { has_quorum: true }
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The leader's id may be known before its address. The address of an earlier term's leader is never kept.
    #[test]
    fn leader_address_is_reported_once_known() {
        let mut status = NodeStatus::default();
        let healthy = Degradation::default();
        let missing = Degradation {
            voters_missing: true,
            ..healthy
        };
        let in_term = |term, leader| RaftStatus {
            term,
            role: RaftRole::Follower { leader },
        };
        let unknown = |_| None;
        let known = |node: u64| Some(Arc::from(format!("node-{node}:6379")));
        let never_called = |_| panic!("the address was looked up again");
        let first = in_term(1, 7);
        assert!(status.update(first, healthy, unknown));
        assert!(!status.update(first, healthy, unknown));
        assert!(status.update(first, healthy, known));
        assert!(!status.update(first, healthy, never_called));
        assert_eq!(status.leader_address.as_deref(), Some("node-7:6379"));
        assert!(status.update(first, missing, never_called));
        assert_eq!(status.leader_address.as_deref(), Some("node-7:6379"));
        let second = in_term(2, 8);
        assert!(status.update(second, missing, unknown));
        assert_eq!(status.leader_address, None);
        let lost = RaftStatus {
            term: 3,
            role: RaftRole::Leaderless,
        };
        status.update(second, missing, known);
        assert!(status.update(lost, missing, never_called));
        assert_eq!(status.leader_address, None);
    }
}
