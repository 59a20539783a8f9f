//! Splits a Raft group: some of its learners become a new group, without a restart. The *split entry* is a membership
//! entry that marks those learners as leaving. The *fork entry* follows it, only in the new group's log, and makes them
//! voters (see `lineage.rs`).
//!
//! 1. The leader appends the split entry.
//! 2. A learner that the split entry names accepts no later entry from the old group.
//! 3. Once the learner knows the entry to be committed, it *forks*: it passes the fork entry to openraft, as if a
//!    leader of the new group had sent it. It then simulates a leadership transfer from that leader to the voter with
//!    the lowest id, which starts the first election.
//!
//! A crash before the fork entry is durable leaves the split entry at the end of the log, and step 3 happens again. A
//! lagging learner gets both entries from the new group's leader.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, Instant};

use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest, VoteRequest};
use openraft::{AsyncRuntime, ChangeMembers, EntryPayload};

use crate::raft::lineage::{self, SplitTarget, epoch_of, group_of};
use crate::raft::runtime::Glommio;
use crate::raft::types::{Entry, LogId, Membership, Node, TypeConfig, Vote};

use super::Group;
use super::membership::{MembershipChangeError, invalid};

/// How long a node that has not forked yet delays a vote request from the new group, while it tries to fork.
const FORK_TIMEOUT: Duration = Duration::from_millis(200);
/// The polling interval while waiting for a fork.
pub(super) const FORK_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// A member's state during a split.
#[derive(Default)]
pub(super) struct SplitState {
    /// The split entries that mark this node as leaving and may be in its log, each with the id of the new group.
    split_entries: RefCell<Vec<(LogId, u16)>>,
    is_forking: Cell<bool>,
}

impl Group {
    /// The id of this group; 0 before the first split, or if this node is not a member yet.
    pub fn id(&self) -> u16 {
        let metrics = self.raft.metrics();
        let log_id = *metrics.borrow_watched().membership_config.log_id();
        log_id.map_or(0, |log_id| group_of(log_id.leader_id.term))
    }

    /// The epoch of this group, which distinguishes different histories of one group id. Like the id, it is derived
    /// from the term of the current membership entry.
    pub fn epoch(&self) -> u32 {
        let log_id = *self.current_membership().log_id();
        log_id.map_or(0, |log_id| epoch_of(log_id.leader_id.term))
    }

    /// Whether the membership is still the one that the cluster was bootstrapped with.
    pub fn has_initial_members(&self) -> bool {
        self.current_membership()
            .log_id()
            .is_some_and(|log_id| log_id.index == 0)
    }

    /// The new group that is being created, if the current membership marks any members as leaving.
    pub fn split_in_progress(&self) -> Option<SplitTarget> {
        lineage::split_target(self.current_membership().membership())
    }

    /// Whether a split entry marks this node as leaving, and it has not forked yet.
    pub fn is_leaving_group(&self) -> bool {
        self.local_split_target(self.current_membership().membership())
            .is_some()
    }

    /// Whether node `id` will receive the entries that are appended from now on.
    pub fn replicates_to(&self, id: u64) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let node = metrics.membership_config.get_node(&id);
        node.is_some_and(|node| node.split_target.is_none())
    }

    /// Splits off the learners `ids` as the voters of `group`, and resolves once that is committed. For `epoch`, see
    /// [`SplitTarget`]. On success or failure, [`Group::replicates_to`] is up to date when this returns.
    ///
    /// # Errors
    /// [`MembershipChangeError::Invalid`] if a node in `ids` is unknown, a voter or a witness, if `group` or `epoch` is
    /// not greater than the current one, or if another split is in progress.
    pub async fn split(
        &self,
        ids: &[u64],
        group: u16,
        epoch: Option<u32>,
    ) -> Result<(), MembershipChangeError> {
        let _guard = self.start_membership_change().await?;
        let members = self.current_membership();
        if lineage::split_target(members.membership()).is_some() {
            return invalid("another split is in progress");
        }
        if group <= self.id() || epoch.is_some_and(|epoch| epoch <= self.epoch()) {
            return invalid(format!("group {group} cannot split from {}", self.id()));
        }
        let mut marked = BTreeMap::new();
        for id in ids {
            let is_learner = members.voter_ids().all(|voter| voter != *id);
            let node = members.get_node(id);
            let Some(node) = node.filter(|node| is_learner && !node.is_witness) else {
                return invalid(format!("node {id} is not a learner with data"));
            };
            let node = Node {
                split_target: Some(SplitTarget { group, epoch }),
                ..node.clone()
            };
            marked.insert(*id, node);
        }
        let changed = self
            .commit_membership_change(ChangeMembers::SetNodes(marked))
            .await;
        self.wait_for_membership_metrics().await;
        changed
    }

    /// Waits until the metrics show every membership change that was submitted to openraft's core.
    async fn wait_for_membership_metrics(&self) {
        let query = self
            .raft
            .core()
            .with_raft_state(|state| *state.membership_state.effective().log_id());
        if let Ok(log_id) = query.await {
            let wait = self.raft.wait(Some(self.lease()));
            let published = wait.metrics(
                |current| *current.membership_config.log_id() >= log_id,
                "membership",
            );
            // Ignore a timeout: a later leader may have truncated the membership entry.
            published.await.ok();
        }
    }

    /// Restores the split state at startup, if the log ends with a split entry.
    pub(super) async fn restore_split_state(&self) {
        let query = self.raft.core().with_raft_state(|state| {
            let effective = state.membership_state.effective();
            (*effective.log_id(), effective.membership().clone())
        });
        if let Ok((Some(log_id), membership)) = query.await
            && let Some(to) = self.local_split_target(&membership)
        {
            self.vote_state
                .split_state
                .split_entries
                .replace(vec![(log_id, to.group)]);
        }
    }

    /// Whether `vote` belongs to another group than this node's own vote does. Only log entries may take a node to
    /// another group: by adopting a stray term, it would stop serving its own.
    pub(in crate::raft) fn is_of_another_group(&self, vote: Vote) -> bool {
        let group = |vote: Vote| group_of(vote.leader_id.term);
        self.voter_client
            .saved_vote()
            .is_some_and(|saved| group(saved) != group(vote))
    }

    /// The new group to which `membership` moves this node, if any.
    fn local_split_target(&self, membership: &Membership) -> Option<SplitTarget> {
        membership.get_node(self.raft.node_id())?.split_target
    }

    /// Removes from an append request of the old group all entries after a split entry that marks this node as leaving.
    /// Returns the log id of the split entry if anything was removed.
    pub(super) fn truncate_at_split(
        &self,
        request: &mut AppendEntriesRequest<TypeConfig>,
    ) -> Option<LogId> {
        let sender = group_of(request.vote.leader_id.term);
        let mut stops = self.vote_state.split_state.split_entries.borrow_mut();
        let follows = |(log_id, group): &&(LogId, u16)| {
            Some(*log_id) == request.prev_log_id && *group > sender
        };
        let (stop, kept) = match stops.iter().find(follows) {
            Some((log_id, _)) => (*log_id, 0),
            None => {
                let names_this = |(index, entry): (usize, &Entry)| match &entry.payload {
                    EntryPayload::Membership(membership) => {
                        let group = self.local_split_target(membership)?.group;
                        (group > sender).then_some(((entry.log_id, group), index))
                    }
                    _ => None,
                };
                let (stop, index) = request.entries.iter().enumerate().find_map(names_this)?;
                if !stops.contains(&stop) {
                    stops.push(stop);
                }
                (stop.0, index + 1)
            }
        };
        request.leader_commit = request.leader_commit.min(Some(stop));
        let is_truncated = request.entries.len() > kept;
        request.entries.truncate(kept);
        is_truncated.then_some(stop)
    }

    /// If the log ends with a split entry that marks this node as leaving, returns its id and the fork entry to append.
    fn pending_fork(&self) -> Option<(LogId, Entry)> {
        let members = self.current_membership();
        let (split, to) = (
            (*members.log_id())?,
            self.local_split_target(members.membership())?,
        );
        let fork = Entry {
            log_id: lineage::fork_entry_id(split, to),
            payload: EntryPayload::Membership(lineage::fork_entry_membership(
                members.membership(),
            )?),
        };
        Some((split, fork))
    }

    /// Forks if the split entry is known to be committed: either openraft reports it, or the persisted vote already has
    /// the fork entry's term and leader id, as an interrupted attempt to fork leaves it.
    pub(super) fn fork_when_committed(&self) {
        let Some((split, fork)) = self.pending_fork() else {
            return;
        };
        let server = self.raft.server_metrics();
        let committed = *server.borrow_watched().committed_membership_config.log_id();
        let voted = self.voter_client.saved_vote().map(|vote| vote.leader_id);
        let is_due = committed == Some(split) || voted == Some(fork.log_id.leader_id);
        #[cfg(feature = "sim")]
        let is_due =
            is_due || crate::rt::sim::has_bug(crate::rt::sim::Bug::StartNewGroupBeforeSplitCommits);
        if is_due {
            self.fork(split, fork);
        }
    }

    fn fork(&self, split: LogId, fork: Entry) {
        if self.vote_state.split_state.is_forking.replace(true) {
            return;
        }
        crate::rt::failpoint("fork");
        let group = self.clone();
        drop(Glommio::spawn(async move {
            group.append_fork(split, fork).await;
            group.vote_state.split_state.is_forking.set(false);
        }));
    }

    /// Appends the fork entry and triggers the first election. Returns `None` if the group has stopped, or if the new
    /// group already has a leader, which then sends the entry.
    async fn append_fork(&self, split: LogId, fork: Entry) -> Option<()> {
        let EntryPayload::Membership(membership) = &fork.payload else {
            return None;
        };
        let (id, first) = (fork.log_id, membership.voter_ids().min()?);
        let vote = Vote {
            leader_id: id.leader_id,
            committed: true,
        };
        let request = AppendEntriesRequest {
            vote,
            prev_log_id: Some(split),
            entries: vec![fork],
            leader_commit: Some(split),
        };
        self.raft.core().append_entries(request).await.ok()?.ok()?;
        if first != *self.raft.node_id() || self.vote_state.is_voting() {
            let transfer = TransferLeaderRequest::new(vote, first, Some(id));
            self.raft
                .core()
                .handle_transfer_leader(transfer)
                .await
                .ok()?
                .ok()?;
        }
        Some(())
    }

    /// Prepares for the vote request of a candidate whose log ends with a fork entry. Only a node that has forked may
    /// grant the vote. A node that granted it without having forked would stop accepting the old group's entries, and
    /// could never get the split entry if the candidate failed.
    ///
    /// # Errors
    /// If this node has not forked in time.
    pub(super) async fn fork_before_voting(
        &self,
        request: &VoteRequest<TypeConfig>,
    ) -> io::Result<()> {
        let last = request.last_log_id;
        let Some(last) = last.filter(|last| lineage::is_fork_leader_id(last.leader_id.node_id))
        else {
            return Ok(());
        };
        let deadline = Instant::now() + FORK_TIMEOUT;
        let voted = || self.voter_client.saved_vote().map(|vote| vote.leader_id);
        while voted() < Some(last.leader_id) {
            if Instant::now() > deadline {
                return Err(io::Error::other("this node has not reached the split"));
            }
            // The candidate has forked, so the split entry is committed.
            if let Some((split, fork)) = self.pending_fork().filter(|(_, fork)| fork.log_id == last)
            {
                self.fork(split, fork);
            }
            Glommio::sleep(FORK_POLL_INTERVAL).await;
        }
        Ok(())
    }
}
