//! A node's Raft status, and the interface through which it proposes log entries.

use std::sync::Arc;

use bytes::Bytes;

use crate::base::error::Unavailable;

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
    pub raft: RaftStatus,
    /// The monotonic time at which this node was last known to be up to date, which bounds its staleness; 0 if unknown.
    pub fresh_as_of_ms: u64,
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
    /// By how much this node's wall clock is ahead of the leader's.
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
        /// A quorum has responded recently.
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

/// How an update changed a [`NodeStatus`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StatusChange {
    Unchanged,
    /// Only `fresh_as_of_ms` changed.
    FreshnessOnly,
    Changed,
}

impl NodeStatus {
    /// Whether there may be other nodes.
    pub fn has_peers(&self) -> bool {
        self.raft.role != RaftRole::Standalone
    }

    /// Updates the status. On a follower, `address_of` looks up the leader's client address. Later updates repeat the
    /// lookup until it succeeds, because the leader's id may be known before its membership entry.
    pub fn update(
        &mut self,
        raft_status: RaftStatus,
        fresh_ms: u64,
        degradation: Degradation,
        address_of: impl FnOnce(u64) -> Option<Arc<str>>,
    ) -> StatusChange {
        if raft_status != self.raft {
            self.leader_address = None;
        }
        let found = match raft_status.role {
            RaftRole::Follower { leader } if self.leader_address.is_none() => address_of(leader),
            _ => None,
        };
        let is_unchanged = (raft_status, degradation) == (self.raft, self.degraded);
        let change = match is_unchanged && found.is_none() {
            true if fresh_ms == self.fresh_as_of_ms => StatusChange::Unchanged,
            true => StatusChange::FreshnessOnly,
            false => StatusChange::Changed,
        };
        self.raft = raft_status;
        self.fresh_as_of_ms = fresh_ms;
        self.degraded = degradation;
        self.leader_address = found.or(self.leader_address.take());
        change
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
        let mut change = |fresh_ms, address_of| status.update(first, fresh_ms, healthy, address_of);
        type AddressOf = fn(u64) -> Option<Arc<str>>;
        for (fresh_ms, address_of, expected) in [
            (10, unknown as AddressOf, StatusChange::Changed),
            (10, unknown, StatusChange::Unchanged),
            (20, unknown, StatusChange::FreshnessOnly),
            (20, known, StatusChange::Changed),
            (20, never_called, StatusChange::Unchanged),
        ] {
            assert_eq!(change(fresh_ms, address_of), expected);
        }
        assert_eq!(status.leader_address.as_deref(), Some("node-7:6379"));
        assert_eq!(
            status.update(first, 20, missing, never_called),
            StatusChange::Changed
        );
        assert_eq!(status.leader_address.as_deref(), Some("node-7:6379"));
        let second = in_term(2, 8);
        assert_eq!(
            status.update(second, 20, missing, unknown),
            StatusChange::Changed
        );
        assert_eq!(status.leader_address, None);
        let lost = RaftStatus {
            term: 3,
            role: RaftRole::Leaderless,
        };
        status.update(second, 20, missing, known);
        assert_eq!(
            status.update(lost, 20, missing, never_called),
            StatusChange::Changed
        );
        assert_eq!(status.leader_address, None);
    }
}
