//! Diagnoses why a node has no leader: it was removed, its cluster was recovered by force (`--cluster-recover`) without
//! it, or a witness (a voter that stores no keys) has seen entries that no reachable data node has, so that no data
//! node can be elected. The node queries its peers and logs the cause.
//!
//! The request that asks a peer whether this node is still a member is the byte 23 (`PeerCall::IsMember`), the caller's
//! node id (u64) and its cluster id (u64). The response is the byte 0 followed by 1 if the caller is a member and 0 if
//! not, or an error as in `rpc`.

use std::rc::Weak;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};

use crate::base::payload::Payload;
use crate::raft::{PeerCall, Role};
use crate::rt;

use super::membership::Cluster;
use super::rpc;

/// How often a node checks that it has a leader.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A voter queries its peers only at every this many checks. A learner does not wait, since a removal begins with a
/// demotion.
const CHECKS_PER_QUERY: u64 = 4;

/// Logs once why this node has no leader, if its peers know. The weak reference lets a stopped node be dropped.
pub async fn diagnose_leaderless(cluster: Weak<Cluster>) {
    let mut logged = None;
    for check in 1u64.. {
        rt::sleep(CHECK_INTERVAL).await;
        let Some(cluster) = cluster.upgrade() else {
            return;
        };
        let state = cluster.rpc.group.state();
        let is_due = check.is_multiple_of(CHECKS_PER_QUERY)
            || state.role == Role::Learner && logged.is_none();
        match state.role {
            Role::Down => return,
            _ if state.has_quorum => {
                logged = None;
                cluster.is_removed.set(false);
            }
            _ if is_due => {
                let reason = match cluster.removal_reason().await {
                    None => cluster.witness_ahead_reason().await,
                    reason => reason,
                };
                if let Some(text) = &reason
                    && reason != logged
                {
                    tracing::warn!("{text}");
                }
                logged = reason.or(logged);
            }
            _ => {}
        }
    }
}

impl Cluster {
    /// Asks the members whether this node still belongs to the cluster. Returns a log message if it does not.
    async fn removal_reason(&self) -> Option<String> {
        let mut request = BytesMut::new();
        request.put_u8(PeerCall::IsMember as u8);
        request.put_u64_le(self.local.id);
        request.put_u64_le(self.cluster_id.get());
        let request = request.freeze();
        for member in self.rpc.group.state().members {
            let address = member.member.address.parse().ok();
            let Some(mut peer) = address.filter(|address| *address != self.address) else {
                continue;
            };
            let mut response = self.rpc.transport.call(&peer, request.clone()).await;
            if let Some(leader) = response.as_deref().ok().and_then(rpc::redirect_target) {
                response = self.rpc.transport.call(&leader, request.clone()).await;
                peer = leader;
            }
            let Ok(response) = response else {
                continue;
            };
            match (rpc::parse_ok(&response), rpc::parse_error(&response)) {
                // A split removes the nodes of the new group from the old one.
                (Some([0]), _) if !self.rpc.group.is_leaving_group() => {
                    self.is_removed.set(true);
                    let local = &self.local.address;
                    return Some(format!(
                        "this node was removed from the cluster, according to {peer}: add it again with RAFT \
                         ADDPEER {local}"
                    ));
                }
                (Some([1]), _) => self.is_removed.set(false),
                (_, Some(reason)) => {
                    return Some(format!(
                        "{peer} {reason}: to join it, start this node with an empty directory and --join {peer}"
                    ));
                }
                _ => {}
            }
        }
        None
    }

    /// Returns a log message if a witness's log is ahead of that of every reachable data node.
    async fn witness_ahead_reason(&self) -> Option<String> {
        let group = &self.rpc.group;
        let (mut witness_end, mut data_end) = (None, None);
        for member in group.state().members {
            let member = member.member;
            let end = match member.id == self.local.id {
                true => group.log_end(),
                false => self.fetch_log_end(&member).await.flatten(),
            };
            match member.is_witness {
                true => witness_end = witness_end.max(end.map(|end| (end, member.address))),
                false => data_end = data_end.max(end),
            }
        }
        let (end, witness) = witness_end.filter(|(end, _)| Some(*end) > data_end)?;
        let known = data_end.map_or(0, |end| end.index);
        Some(format!(
            "no reachable node can be elected: the witness {witness} has seen entries up to {}, but the \
             reachable data nodes only up to {known}. The rest is on an unreachable node; if that is \
             permanently lost, see --cluster-recover",
            end.index
        ))
    }

    pub fn handle_is_member(&self, request: &[u8]) -> Bytes {
        let mut numbers = request.get(1..).unwrap_or_default();
        let (Some(node), Some(cluster)) = (numbers.read_u64(), numbers.read_u64()) else {
            return rpc::error("cannot parse the membership query");
        };
        let (group, local) = (&self.rpc.group, self.cluster_id.get());
        let state = group.state();
        if local != 0 && cluster != 0 && local != cluster {
            return rpc::error("belongs to another cluster now");
        }
        if !group.is_leader() || !state.has_quorum || local != cluster {
            let leader = group.leader().filter(|_| state.has_quorum);
            return rpc::not_leader(leader.as_ref().map(|leader| &leader.address[..]));
        }
        let is_member = state.members.iter().any(|one| one.member.id == node);
        let mut response = BytesMut::from(&rpc::ok()[..]);
        response.put_u8(is_member.into());
        response.freeze()
    }
}
