//! A background task that reacts to changes of leader and membership.

use std::pin::pin;

use futures::future::{Either, select};
use openraft::AsyncRuntime;
use openraft::async_runtime::watch::WatchReceiver;

use crate::raft::peers::MemberAddresses;
use crate::raft::runtime::Glommio;

use super::Group;

impl Group {
    /// Spawns the task, which runs until openraft's core task stops.
    pub(super) fn spawn_watcher(&self, addresses: MemberAddresses) {
        let group = self.clone();
        drop(Glommio::spawn(async move {
            let watch = pin!(group.watch(&addresses));
            let purge_failure = pin!(group.pending_io.wait_for_purge_failure());
            // As after any storage failure, openraft must stop, so that the other members elect a leader.
            if let Either::Right(_) = select(watch, purge_failure).await {
                group.shut_down_openraft().await;
            }
        }));
    }

    async fn watch(&self, addresses: &MemberAddresses) {
        let mut server = self.raft.server_metrics();
        loop {
            self.on_server_state_change(addresses);
            // Poll as well: no metric signals an unfinished joint configuration or leadership transfer, or that
            // openraft is blocked on the disk.
            let changed = match self.is_in_committed_joint_configuration() || self.needs_ticks() {
                true => Glommio::timeout(self.lease(), server.changed()).await,
                false => Ok(server.changed().await),
            };
            if let Ok(Err(_closed)) = changed {
                break;
            }
        }
        self.raft.close_fast_path();
        // If openraft's core task exited without reporting a reason, it has panicked.
        if self.raft.metrics().borrow_watched().running_state.is_ok() {
            self.proposals.poison(&"the raft core panicked");
        }
    }

    fn on_server_state_change(&self, addresses: &MemberAddresses) {
        let members = self.current_membership();
        self.vote_state
            .in_sync
            .set_members(members.nodes().map(|(_, node)| node));
        addresses.replace(members.nodes().map(|(id, node)| (*id, node.addr.as_str())));
        self.update_candidacy();
        self.fork_when_committed();
        // Disable timer ticks while openraft is blocked on the disk, or they would pile up in its queue.
        let ticks = self.needs_ticks() && !self.is_blocked_on_disk();
        self.raft.runtime_config().tick(ticks);
        if self.is_in_committed_joint_configuration()
            && self.is_leader()
            && !self.vote_state.is_changing_membership()
        {
            self.complete_abandoned_membership_change();
        }
        self.step_down_after_failed_transfer();
    }

    /// Completes a membership change that was interrupted in its joint configuration, such as by a change of leader.
    fn complete_abandoned_membership_change(&self) {
        let Some(guard) = self.vote_state.try_lock_membership_change() else {
            return;
        };
        let group = self.clone();
        drop(Glommio::spawn(async move {
            if let Err(error) = group.leave_joint_configuration().await {
                tracing::warn!("membership change not yet complete: {error}");
            }
            drop(guard);
        }));
    }

    /// Whether the membership is a committed joint configuration.
    fn is_in_committed_joint_configuration(&self) -> bool {
        let server = self.raft.server_metrics();
        let server = server.borrow_watched();
        server.membership_config.get_joint_config().len() > 1
            && server.membership_config.log_id() == server.committed_membership_config.log_id()
    }

    /// Whether this node needs timer ticks, to send heartbeats or to campaign. A group's only member and a learner need
    /// none: they only react to requests.
    fn needs_ticks(&self) -> bool {
        let server = self.raft.server_metrics();
        let server = server.borrow_watched();
        let (members, committed) = (
            &server.membership_config,
            &server.committed_membership_config,
        );
        let mut voters = members.voter_ids().chain(committed.voter_ids());
        match server.state.is_leader() {
            true => members.nodes().any(|(id, _)| *id != server.id),
            false => voters.any(|voter| voter == server.id),
        }
    }
}
