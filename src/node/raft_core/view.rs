//! Builds this node's view of its cluster from the Raft core's state.

use crate::base::address::NodeAddress;
use crate::base::metrics::Histogram;
use crate::catalog::version;
use crate::node::cluster::topology::Topology;
use crate::node::cluster::view::{ClusterCounters, ClusterView, Indexes, MemberView, address_of};
use crate::raft::{Applier, Role, display_term};

use super::RaftCore;

impl RaftCore {
    /// Returns the previous and the new leader's address, once per leader change.
    pub fn take_leader_change(&self) -> Option<[NodeAddress; 2]> {
        let leader = self.group.leader()?;
        if self.last_leader.borrow().as_ref() == Some(&leader) {
            return None;
        }
        self.leader_changes.update(|count| count + 1);
        let before = self.last_leader.replace(Some(leader.clone()))?;
        Some([address_of(&before), address_of(&leader)])
    }

    /// Heartbeat round-trip times by node.
    pub fn round_trips(&self) -> Vec<(u64, Histogram)> {
        let rpc = self.cluster.as_ref().map(|cluster| &cluster.rpc);
        rpc.map_or(Vec::new(), |rpc| rpc.transport.round_trips())
    }

    /// The cluster id, unless `DEBUG CHANGE-REPL-ID` has overridden it.
    fn effective_replication_id(&self) -> u64 {
        let overridden = self.replication_id.get();
        overridden.unwrap_or_else(|| self.cluster_id.get())
    }

    /// How this node sees the groups of its cluster now.
    pub fn topology(&self) -> Topology {
        let groups = self.groups.as_ref();
        let standalone = || Topology {
            owned_slots: Some(crate::base::slot_set::SlotSet::all()),
            ..Topology::default()
        };
        groups.map_or_else(standalone, |groups| groups.gossip.topology())
    }

    /// How this node sees its cluster now.
    pub fn cluster_view(&self) -> ClusterView {
        let state = self.group.state();
        let is_leader = state.role == Role::Leader;
        let rpc = self.cluster.as_ref().map(|cluster| &cluster.rpc);
        let members = state.members.iter().map(|member| {
            // A follower is in contact only with its leader.
            let is_tracked = is_leader || state.leader == Some(member.member.id);
            MemberView {
                id: member.member.id,
                address: address_of(&member.member),
                zone: member.member.zone.clone(),
                voter: member.is_voter,
                is_witness: member.member.is_witness,
                reachable: match rpc {
                    Some(rpc) if is_tracked => rpc.is_reachable(member),
                    Some(rpc) => rpc.transport.connect_error(member.member.id).is_none(),
                    None => member.is_reachable || !is_tracked,
                },
                last_contact_ms: member.last_contact_ms,
                matched_index: member.matched_index,
            }
        });
        let mut members: Vec<MemberView> = members.collect();
        members.sort_by_key(|member| member.id);
        let last_leader = self.last_leader.borrow().as_ref().map(|leader| leader.id);
        let connections = rpc.map(|rpc| rpc.transport.connections());
        let transport = rpc.map(|rpc| rpc.transport.counters());
        let transport = transport.unwrap_or_default();
        let counts = self.sequencer.counts();
        ClusterView {
            node_id: state.node_id,
            cluster_id: self.cluster_id.get(),
            replication_id: self.effective_replication_id(),
            memory_limit: self.memory_limits.limit(),
            role: state.role,
            term: display_term(state.term),
            version: self.catalog_proposer.version(),
            version_spoken: version::supported(),
            leader_id: state.leader,
            last_leader_id: state.leader.or(last_leader),
            has_quorum: state.has_quorum && state.failure.is_none(),
            members,
            connections: connections.unwrap_or_default(),
            indexes: Indexes {
                last: state.last_index.unwrap_or(0),
                synced: self.log.synced_index(),
                committed: state.committed_index.unwrap_or(0),
                applied: state.applied_index.unwrap_or(0),
                purged: state.purged_index.unwrap_or(0),
                checkpoint: self
                    .state_machine
                    .checkpoint()
                    .map_or(0, |meta| meta.position.index),
            },
            counters: ClusterCounters {
                elections: state.terms_since_start,
                leader_changes: self.leader_changes.get(),
                proposals_failed: counts.proposals_failed,
                batches_forwarded: counts.forward_calls,
                strangers_dropped: transport.unauthenticated_connections_dropped,
                snapshots_sent: transport.checkpoints_sent,
                snapshots_taken: self.state_machine.installed_count(),
            },
            digest: self.digests.view(),
            failure: state.failure,
        }
    }
}
