//! Tells two clusters under one configuration from a sole member whose settings are merely outdated, as after its
//! cluster has shrunk or was recovered.
//!
//! A *rival* of a node is a cluster that has a quorum and lacks the node as a member, and whose settings either name the
//! node, or share an address with the node's. The second counts only if both were recovered or restored: a
//! new cluster may have taken over the addresses and the file of the nodes that a shrunk one has left behind.
//!
//! The `IsRival` request has the caller's id (u64), whether it already serves (u8), and then text with spaces between
//! its parts: its address and, if it was recovered or restored, the addresses that it names. The response is the byte 0
//! and a boolean.

use bytes::Bytes;
use futures::future::join_all;

use crate::base::address::NodeAddress;
use crate::base::payload::Payload;
use crate::raft::PeerCall;
use crate::rt::net;

use super::membership::Cluster;
use super::rpc;
use super::standalone::PROBE_TIMEOUT;

impl Cluster {
    /// The address of one of `peers` that belongs to a rival.
    pub(super) async fn find_rival(
        &self,
        peers: &[NodeAddress],
        is_serving: bool,
    ) -> Option<String> {
        let mut addresses = vec![self.address.clone()];
        if self.was_recovered() {
            addresses.extend(self.named_addresses());
        }
        let text = Vec::from_iter(addresses.iter().map(ToString::to_string)).join(" ");
        let request = [
            &[PeerCall::IsRival as u8][..],
            &self.local.id.to_le_bytes(),
            &[is_serving.into()],
            text.as_bytes(),
        ];
        let request = Bytes::from(request.concat());
        let ask = |peer| net::with_timeout(PROBE_TIMEOUT, self.call_peer(peer, request.clone()));
        let responses = join_all(peers.iter().map(ask)).await;
        let rival = responses.into_iter().position(|response| {
            (response.flatten()).is_some_and(|response| rpc::parse_ok(&response) == Some(&[1]))
        });
        rival.map(|index| peers[index].to_string())
    }

    /// Handles [`PeerCall::IsRival`].
    pub fn handle_is_rival(&self, mut request: &[u8]) -> Bytes {
        let (Some(id), [is_serving, text @ ..]) = (request.read_u64(), request) else {
            return rpc::error("truncated request");
        };
        let text = String::from_utf8_lossy(text);
        let (caller, named_by_caller) = text.split_once(' ').unwrap_or((&text, ""));
        let named = Vec::from_iter(self.named_addresses().iter().map(ToString::to_string));
        let shares_settings = self.was_recovered()
            && (named.iter()).any(|one| named_by_caller.split(' ').any(|other| other == one));
        let state = self.rpc.group.state();
        let mut members = state.members.iter().map(|one| &one.member);
        // A copy of this node's directory has its id.
        let has_caller = self.address.to_string() == caller
            || members.any(|one| one.address == caller || one.id == id && id != self.local.id);
        // If both serve already, one that has always been alone stops by itself.
        let gives_way = *is_serving != 0 && self.standalone.has_always_been_alone();
        let is_rival = (named.iter().any(|one| one == caller) || shares_settings)
            && (state.has_quorum || self.rpc.group.is_sole_member())
            && !(has_caller || gives_way || self.has_other_groups());
        [&rpc::ok()[..], &[is_rival.into()]].concat().into()
    }

    /// Forced recoveries and restores from an archive start a new epoch.
    fn was_recovered(&self) -> bool {
        self.rpc.group.epoch() > 0
    }

    pub(super) fn has_other_groups(&self) -> bool {
        self.rpc.group.id() != 0 || !self.group_map.borrow().is_empty()
    }
}
