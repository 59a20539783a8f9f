//! Which members are there. The leader hears of all; a follower hears of its leader, which it asks about the
//! others.
//!
//! | first byte of a call | then | answer |
//! |---|---|---|
//! | 12 who is there | | 0, ids of the members that the leader reaches, itself among them: u64 each |

use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};

use crate::limits::PRESENCE_PATIENCE_MS;
use crate::raft::MemberState;
use crate::rt::net;

use super::rpc;
use super::rpc::{Rpc, done};
use super::view::ClusterView;

pub const WHO_IS_THERE: u8 = 12;

impl Rpc {
    /// Whether a member of which this node hears is there. One whose process ended is gone at once; one whose
    /// machine or network failed, after an election timeout.
    pub fn reaches(&self, member: &MemberState) -> bool {
        member.is_reachable && self.transport.is_connected(member.member.id)
    }

    /// Completes a follower's view by what its leader says of the others. Where that says nothing in time, they
    /// stay as they are.
    pub async fn complete(&self, view: &mut ClusterView) {
        let (own, leads) = (view.node_id, view.is_leader());
        let Some(leader) = view.leader().filter(|_| !leads) else {
            return;
        };
        let (leader, address) = (leader.id, leader.address.clone());
        let question = Bytes::from_static(&[WHO_IS_THERE]);
        let asked = self.transport.call(&address, question);
        let patience = Duration::from_millis(PRESENCE_PATIENCE_MS);
        let Some(Ok(answer)) = net::within(patience, asked).await else {
            return;
        };
        let Some(there) = done(&answer) else {
            return;
        };
        let (there, _) = there.as_chunks::<8>();
        let others = view.members.iter_mut();
        for other in others.filter(|one| one.id != own && one.id != leader) {
            other.reachable = there.contains(&other.id.to_le_bytes());
        }
    }

    /// The answer to [`WHO_IS_THERE`].
    pub(super) fn who_is_there(&self) -> Bytes {
        if !self.group.standing().leads {
            return rpc::not_leader(None);
        }
        let mut answer = BytesMut::from(&rpc::ok()[..]);
        let members = self.group.state().members;
        for member in members.iter().filter(|member| self.reaches(member)) {
            answer.put_u64_le(member.member.id);
        }
        answer.freeze()
    }
}
