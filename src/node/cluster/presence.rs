//! Which members are there. The leader hears of all; a follower hears of its leader, which it asks about the
//! others.
//!
//! | first byte of a call | then | answer |
//! |---|---|---|
//! | 12 who is there | | 0, ids of the members that the leader reaches, itself among them: u64 each |

use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};

use crate::limits::PRESENCE_TIMEOUT_MS;
use crate::raft::MemberState;
use crate::rt::net;

use super::rpc;
use super::rpc::{Rpc, parse_ok};
use super::view::ClusterView;

pub const PRESENCE: u8 = 12;

impl Rpc {
    /// Whether a member of which this node hears is there. One whose process ended is gone at once; one whose
    /// machine or network failed, after an election timeout.
    pub fn is_reachable(&self, member: &MemberState) -> bool {
        member.is_reachable && self.transport.is_connected(member.member.id)
    }

    /// Completes a follower's view by what its leader says of the others. Where that says nothing in time, they
    /// stay as they are.
    pub async fn fetch_presence(&self, view: &mut ClusterView) {
        let (local_id, is_leader) = (view.node_id, view.is_leader());
        let Some(leader) = view.leader().filter(|_| !is_leader) else {
            return;
        };
        let (leader, address) = (leader.id, leader.address.clone());
        let request = Bytes::from_static(&[PRESENCE]);
        let call = self.transport.call(&address, request);
        let timeout = Duration::from_millis(PRESENCE_TIMEOUT_MS);
        let Some(Ok(response)) = net::with_timeout(timeout, call).await else {
            return;
        };
        let Some(reachable) = parse_ok(&response) else {
            return;
        };
        let (reachable, _) = reachable.as_chunks::<8>();
        let others = view.members.iter_mut();
        for other in others.filter(|one| one.id != local_id && one.id != leader) {
            other.reachable = reachable.contains(&other.id.to_le_bytes());
        }
    }

    /// The answer to [`PRESENCE`].
    pub(super) fn handle_presence(&self) -> Bytes {
        if !self.group.status().leads {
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
