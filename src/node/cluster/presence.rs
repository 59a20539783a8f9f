//! Member reachability. The leader is in contact with all members. A follower is in contact only with the leader, and
//! asks the leader which of the other members are reachable.
//!
//! The request is the byte 12 (`PeerCall::ReachableMembers`). The response is the byte 0, followed by the id (u64) of
//! each member that the leader reaches, including its own.

use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use futures::future::join_all;

use crate::base::limits::REACHABILITY_QUERY_TIMEOUT_MS;
use crate::raft::{MemberState, PeerCall};
use crate::rt::net;

use super::probe::hello;
use super::rpc;
use super::rpc::{Rpc, parse_ok};
use super::view::{ClusterView, MemberView};

impl Rpc {
    /// Whether a member is connected and responsive. The exit of its process is detected at once; a machine or network
    /// failure is detected after an election timeout.
    pub fn is_reachable(&self, member: &MemberState) -> bool {
        member.is_reachable && self.transport.is_connected(member.member.id)
    }

    /// On a follower, updates `view` with the members that the leader reaches. Without a leader, it probes them itself.
    pub async fn fetch_member_reachability(&self, view: &mut ClusterView) {
        if view.is_leader() {
            return;
        }
        let (local_id, leader_id) = (view.node_id, view.leader_id);
        let is_other = |member: &MemberView| member.id != local_id && Some(member.id) != leader_id;
        let timeout = Duration::from_millis(REACHABILITY_QUERY_TIMEOUT_MS);
        let Some(leader) = view.leader() else {
            let probe = async |member: &mut MemberView| {
                let response =
                    net::with_timeout(timeout, hello(&self.transport, &member.address)).await;
                member.reachable = matches!(response, Some(Ok(node)) if node.node_id == member.id);
            };
            join_all(
                view.members
                    .iter_mut()
                    .filter(|member| member.reachable && is_other(member))
                    .map(probe),
            )
            .await;
            return;
        };
        let request = Bytes::from_static(&[PeerCall::ReachableMembers as u8]);
        let call = self.transport.call(&leader.address, request);
        if let Some(Ok(response)) = net::with_timeout(timeout, call).await
            && let Some(ids) = parse_ok(&response)
        {
            for other in view.members.iter_mut().filter(|member| is_other(member)) {
                other.reachable = ids.as_chunks().0.contains(&other.id.to_le_bytes());
            }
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
