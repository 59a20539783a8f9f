//! A member's Raft status, cheap enough to poll.

use openraft::async_runtime::watch::WatchReceiver;

use crate::base::address::NodeAddress;
use crate::raft::lineage::is_fork_leader_id;

use super::Group;

/// A member's own view of its group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GroupStatus {
    pub term: u64,
    /// The leader of this term, as far as this member knows.
    pub leader: Option<u64>,
    pub is_leader: bool,
    /// This node is the only member, is the leader, and has applied an entry of its current term, so no other node can
    /// have acknowledged a write. Remains set after a failure.
    pub is_single_node: bool,
    /// openraft's core task has stopped or failed.
    pub has_failed: bool,
    /// See [`Group::has_quorum`].
    pub has_quorum: bool,
}

impl Group {
    pub fn node_id(&self) -> u64 {
        *self.raft.node_id()
    }

    /// The address of member `id`.
    pub fn address_of(&self, id: u64) -> Option<NodeAddress> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.get_node(&id)?.addr.parse().ok()
    }

    /// This member's Raft status. Takes a few dozen nanoseconds.
    pub fn status(&self) -> GroupStatus {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let is_running = metrics.running_state.is_ok();
        let hint = self.leader_hint();
        let leader = hint.map(|hint| hint.node_id).or(metrics.current_leader);
        let is_leader = is_running && metrics.state.is_leader() && hint.is_none();
        let is_only_member = || metrics.membership_config.membership().nodes().count() == 1;
        GroupStatus {
            term: hint.map_or(metrics.current_term, |hint| hint.term),
            leader: leader.filter(|id| is_running && !is_fork_leader_id(*id)),
            is_leader,
            has_failed: !is_running,
            has_quorum: self.has_quorum(),
            is_single_node: (is_leader || !is_running)
                && metrics
                    .last_applied
                    .is_some_and(|applied| applied.leader_id.term == metrics.current_term)
                && is_only_member(),
        }
    }

    /// Index of the last entry of this node's log; 0 if there is none.
    pub fn last_index(&self) -> u64 {
        let metrics = self.raft.metrics();
        let last = metrics.borrow_watched().last_log_index;
        last.max(self.proposals.fast_path.appended_index())
            .unwrap_or(0)
    }
}
