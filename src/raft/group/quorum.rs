//! The current leader, quorum availability, and whether this member may vote.

use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::{AsyncRuntime, ServerState};

use crate::base::error::Unavailable;
use crate::raft::lineage::group_of;
use crate::raft::runtime::Glommio;
use crate::raft::types::LogId;
use crate::storage::log::Position;

use super::{Group, Member};

/// The term and leader known to a member. Cheap to read and compare.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Leadership {
    pub term: u64,
    /// The term's leader. It remains set until the next term, even if that node is down.
    pub leader: Option<u64>,
}

impl Group {
    /// The known term and leader. Costs only a few memory reads, so it can be polled in every event-loop iteration.
    pub fn leadership(&self) -> Leadership {
        let server = self.raft.server_metrics();
        let server = server.borrow_watched();
        Leadership {
            term: server.vote.leader_id.term,
            leader: server.current_leader,
        }
    }

    /// Waits until the leadership differs from `known`, and returns the new one.
    ///
    /// # Errors
    /// If the group stopped first.
    pub async fn wait_leadership_change(
        &self,
        known: Leadership,
    ) -> Result<Leadership, Unavailable> {
        let mut server = self.raft.server_metrics();
        loop {
            let current = self.leadership();
            if current != known {
                return Ok(current);
            }
            server.changed().await.map_err(|_| self.stop_reason())?;
        }
    }

    /// The leader, if it is known and is in the membership. Allocates a copy of its address.
    pub fn leader(&self) -> Option<Member> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let hint = self.leader_hint().map(|leader| leader.node_id);
        let id = hint.or(metrics.current_leader)?;
        let node = metrics.membership_config.get_node(&id)?;
        Some(node.to_member(id))
    }

    /// The id of the Raft group that [`leader`](Group::leader) belongs to. When a group split moves this node to a new
    /// group, this id changes before that group's first entry arrives.
    pub fn leader_group_id(&self) -> u16 {
        let hinted = self.leader_hint().map(|leader| leader.term);
        group_of(hinted.unwrap_or_else(|| self.raft.metrics().borrow_watched().current_term))
    }

    /// Whether a quorum appears available. On the leader: a quorum responded within the maximum election timeout. On a
    /// follower: the leader made contact within that time. Costs a few memory reads and a clock read.
    ///
    /// If false, proposals will not commit soon, and all but stale reads will fail.
    pub fn has_quorum(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        match metrics.state {
            _ if self.leader_hint().is_some() => true,
            ServerState::Leader => {
                let acked = metrics.last_quorum_acked.map(|at| at.real);
                self.is_sole_voter() || self.vote_state.is_recent(acked)
            }
            ServerState::Follower | ServerState::Learner => self
                .vote_state
                .is_recent(self.vote_state.last_leader_contact.get()),
            ServerState::Candidate | ServerState::Shutdown => false,
        }
    }

    /// Milliseconds since the last contact from a leader; 0 on the leader, `None` if there never was any. For display
    /// only: it does not bound staleness, because a message may have been delayed.
    pub fn last_contact_ms(&self) -> Option<u64> {
        if self.is_leader() {
            return Some(0);
        }
        let hinted = self
            .vote_state
            .leader_hint
            .get()
            .map(|(_, last_contact)| last_contact);
        let last_contact = self.vote_state.last_leader_contact.get().max(hinted)?;
        Some(last_contact.elapsed().as_millis() as u64)
    }

    /// Sets whether this node votes and campaigns. Not persisted: the caller decides at each start.
    ///
    /// A node that may have lost acknowledged entries (a machine crash at a durability below `high`) must not vote
    /// until it has caught up with a leader. Otherwise it could form a quorum with nodes that never had those entries,
    /// and elect a leader that lacks them. It replicates and acknowledges as usual. A sole voter is exempt, since it
    /// has no one to catch up with.
    pub fn set_may_vote(&self, allowed: bool) {
        self.vote_state.may_vote.set(allowed);
        self.vote_state.vote_floor.set(None);
        self.update_candidacy();
    }

    /// Lets a node that withholds its vote (see [`set_may_vote`](Group::set_may_vote)) vote for candidates whose log
    /// reaches `end`, and vote normally once its own log does.
    ///
    /// `end` must be the largest [`log_end`](Group::log_end) of all known voters, each queried after this node started.
    /// A log that reaches it has every surviving entry. Without this, a group would wait forever for a leader if the
    /// nodes that may still vote are not a quorum, as when all nodes lost power, or one of two did.
    pub fn set_vote_floor(&self, end: Option<Position>) {
        if self.vote_state.may_vote.get() {
            return;
        }
        let Some(end) = end.map(LogId::from) else {
            return self.set_may_vote(true);
        };
        self.vote_state.vote_floor.set(Some(end));
        let group = self.clone();
        drop(Glommio::spawn(async move {
            let mut data = group.raft.core().data_metrics();
            // A later call to `set_may_vote` or `set_vote_floor` ends this task.
            while group.vote_state.vote_floor.get() == Some(end) {
                if data.borrow_watched().last_log >= Some(end) {
                    return group.set_may_vote(true);
                }
                if data.changed().await.is_err() {
                    return;
                }
            }
        }));
    }

    /// Whether this node is a voter that currently refuses to vote for any candidate; see
    /// [`set_may_vote`](Group::set_may_vote).
    pub fn withholds_vote(&self) -> bool {
        let state = &self.vote_state;
        if state.may_vote.get() || state.vote_floor.get().is_some() || self.is_sole_voter() {
            return false;
        }
        let server = self.raft.server_metrics();
        let server = server.borrow_watched();
        let mut voters = server.membership_config.voter_ids();
        voters.any(|voter| voter == server.id)
    }

    /// The position of this node's last log entry.
    pub fn log_end(&self) -> Option<Position> {
        let data = self.raft.core().data_metrics();
        let data = data.borrow_watched();
        data.last_log.map(Position::from)
    }

    /// Whether this node votes normally and may become leader; see [`set_may_vote`](Group::set_may_vote). Also false
    /// while it abstains after a restart.
    pub fn is_voting(&self) -> bool {
        self.vote_state.is_voting()
    }

    /// Enables or disables elections in openraft, according to the current vote state.
    pub(super) fn update_candidacy(&self) {
        let is_willing = self.vote_state.is_voting() && !self.vote_state.is_shutting_down.get();
        let may_campaign = is_willing || self.is_sole_voter();
        self.raft
            .runtime_config()
            .elect(may_campaign && !self.vote_state.is_witness);
    }

    /// Whether this node is the only voter, in both halves of a joint configuration.
    pub(super) fn is_sole_voter(&self) -> bool {
        let server = self.raft.server_metrics();
        let server = server.borrow_watched();
        let configs = server.membership_config.get_joint_config();
        let is_only_self = |config: &std::collections::BTreeSet<u64>| {
            config.len() == 1 && config.contains(&server.id)
        };
        !configs.is_empty() && configs.iter().all(is_only_self)
    }

    /// The leader's lease: how long a quorum's acknowledgement remains valid.
    pub fn lease(&self) -> Duration {
        self.vote_state.lease
    }
}
