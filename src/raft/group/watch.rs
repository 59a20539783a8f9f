//! A background task that reacts to changes of leader and membership.

use openraft::AsyncRuntime;
use openraft::async_runtime::watch::WatchReceiver;

use crate::raft::peers::Addresses;
use crate::raft::runtime::Glommio;

use super::Group;

impl Group {
    /// Spawns the task, which runs until openraft's core stops.
    pub(super) fn spawn_watcher(&self, addresses: Addresses) {
        let group = self.clone();
        drop(Glommio::spawn(async move {
            let mut server = group.raft.server_metrics();
            loop {
                group.on_change(&addresses);
                // Poll as well: no metric signals an unfinished joint configuration or transfer, or that the core is
                // stuck on its disk.
                let interval = group.lease();
                let changed = match group.is_joint() || group.needs_ticks() {
                    true => Glommio::timeout(interval, server.changed()).await,
                    false => Ok(server.changed().await),
                };
                if let Ok(Err(_closed)) = changed {
                    break;
                }
            }
            // A core that exits without reporting a reason has panicked.
            if group.raft.metrics().borrow_watched().running_state.is_ok() {
                group.proposals.poison(&"the raft core panicked");
            }
        }));
    }

    fn on_change(&self, addresses: &Addresses) {
        let members = self.current_membership();
        self.vote_state
            .in_sync
            .set_members(members.nodes().map(|(_, node)| node));
        addresses.replace(members.nodes().map(|(id, node)| (*id, node.addr.as_str())));
        self.update_candidacy();
        self.fork_when_committed();
        // Disable timer ticks while openraft's core is stuck, or they would pile up in its queue.
        let ticks = self.needs_ticks() && !self.is_core_stuck();
        self.raft.runtime_config().tick(ticks);
        if self.is_joint() && self.is_leader() && !self.vote_state.is_changing() {
            self.complete_abandoned_change();
        }
        self.step_down_after_failed_transfer();
    }

    /// Completes a membership change that its leader left in a joint configuration.
    fn complete_abandoned_change(&self) {
        let Some(guard) = self.vote_state.try_lock_change() else {
            return;
        };
        let group = self.clone();
        drop(Glommio::spawn(async move {
            if let Err(error) = group.complete_joint().await {
                tracing::warn!("membership change not yet complete: {error}");
            }
            drop(guard);
        }));
    }

    /// Whether the membership is a committed joint configuration.
    fn is_joint(&self) -> bool {
        let server = self.raft.server_metrics();
        let server = server.borrow_watched();
        server.membership_config.get_joint_config().len() > 1
            && server.membership_config.log_id() == server.committed_membership_config.log_id()
    }

    /// Whether this node needs timer ticks, to send heartbeats or to campaign. A single node or a learner wakes only
    /// for requests.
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
