//! A background task that reacts to changes of leader and membership.

use std::pin::pin;

use futures::future::{Either, select};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use openraft::{AsyncRuntime, ServerState};

use crate::raft::peers::MemberAddresses;
use crate::raft::runtime::Glommio;
use crate::raft::types::{LogId, TypeConfig, Vote};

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
        let mut handled = None;
        loop {
            let current = Some(roles(&server.borrow_watched()));
            let is_joint = self.is_in_committed_joint_configuration();
            if current != handled || is_joint {
                handled = current;
                self.on_server_state_change(addresses);
            }
            // Poll as well: no metric signals that the change which began a joint configuration was abandoned.
            let changed = match is_joint {
                true => Glommio::timeout(self.lease(), server.changed()).await,
                // A follower's metrics also change with every append, which needs no reaction.
                false => Ok(server
                    .wait_for(move |now| Some(roles(now)) != handled)
                    .await),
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
        addresses.replace(members.nodes().map(|(id, node)| (*id, &*node.addr)));
        self.update_candidacy();
        self.fork_when_committed();
        // A group's only member needs no heartbeat timer, and sleeps while it is idle.
        let has_peers = members.nodes().any(|(id, _)| id != self.raft.node_id());
        self.raft.runtime_config().tick(has_peers);
        if self.is_in_committed_joint_configuration()
            && self.is_leader()
            && !self.vote_state.is_changing_membership()
        {
            self.complete_abandoned_membership_change();
        }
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
}

/// What decides the members' roles: this node's state and vote, and the ids of the effective and committed memberships.
fn roles(server: &RaftServerMetrics<TypeConfig>) -> (ServerState, Vote, [Option<LogId>; 2]) {
    let memberships = [
        &server.membership_config,
        &server.committed_membership_config,
    ];
    (
        server.state,
        server.vote,
        memberships.map(|one| *one.log_id()),
    )
}
