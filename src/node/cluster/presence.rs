//! Member reachability. The leader is in contact with all members. A follower is in contact only with the leader, and
//! asks the leader which of the other members are reachable.
//!
//! The request is the byte 12 (`PeerCall::ReachableMembers`). The response is the byte 0, followed by the id (u64) of
//! each member that the leader reaches, including its own.

use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};

use crate::base::limits::REACHABILITY_QUERY_TIMEOUT_MS;
use crate::raft::{MemberState, PeerCall};
use crate::rt::net;

use super::rpc;
use super::rpc::{Rpc, parse_ok};
use super::view::ClusterView;

impl Rpc {
    /// Whether a member is connected and responsive. The exit of its process is detected at once; a machine or network
    /// failure is detected after an election timeout.
    pub fn is_reachable(&self, member: &MemberState) -> bool {
        member.is_reachable && self.transport.is_connected(member.member.id)
    }

    /// On a follower, asks the leader which members are reachable, and updates `view` with the answer. Leaves `view`
    /// unchanged on a timeout.
    pub async fn fetch_member_reachability(&self, view: &mut ClusterView) {
        let (local_id, is_leader) = (view.node_id, view.is_leader());
        let Some(leader) = view.leader().filter(|_| !is_leader) else {
            return;
        };
        let (leader, address) = (leader.id, leader.address.clone());
        let request = Bytes::from_static(&[PeerCall::ReachableMembers as u8]);
        let call = self.transport.call(&address, request);
        let timeout = Duration::from_millis(REACHABILITY_QUERY_TIMEOUT_MS);
        let Some(Ok(response)) = net::with_timeout(timeout, call).await else {
            return;
        };
        let Some(reachable) = parse_ok(&response) else {
            return;
        };
        let (reachable, _) = reachable.as_chunks::<8>();
        let others = view.members.iter_mut();
        for other in others.filter(|member| member.id != local_id && member.id != leader) {
            other.reachable = reachable.contains(&other.id.to_le_bytes());
        }
    }

    pub fn handle_reachability_query(&self) -> Bytes {
        if !self.group.status().is_leader {
            return rpc::not_leader(None);
        }
        let mut response = BytesMut::from(&rpc::ok()[..]);
        let members = self.group.state().members;
        for member in members.iter().filter(|member| self.is_reachable(member)) {
            response.put_u64_le(member.member.id);
        }
        response.freeze()
    }
}
