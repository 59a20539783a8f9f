//! The sender's identity in a gossip request between Raft groups (`PeerCall::GroupReports`). Releases that do not
//! support cluster version 3 neither send nor read it.
//!
//! | type | field |
//! |---|---|
//! | u16 | the id of the sender's Raft group |
//! | u32 | that group's epoch (its incarnation number) |
//! | u16 | [`GossipCaller::claimed_group`], or `u16::MAX` for `None` |
//! | remaining bytes | the sender's address |

use bytes::{BufMut, BytesMut};

use crate::base::address::NodeAddress;
use crate::base::payload::Payload;
use crate::raft::PeerCall;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct GossipCaller {
    pub group: u16,
    pub epoch: u32,
    /// The group to which the sender's group map assigns the receiver's address. Sent only while that group is
    /// unresponsive, so that a receiver that has lost its data learns which cluster it belonged to.
    pub claimed_group: Option<u16>,
    pub address: NodeAddress,
}

impl GossipCaller {
    pub fn encode(&self, out: &mut BytesMut) {
        out.put_u16_le(self.group);
        out.put_u32_le(self.epoch);
        out.put_u16_le(self.claimed_group.unwrap_or(u16::MAX));
        out.put_slice(self.address.to_string().as_bytes());
    }

    /// Decodes the sender's identity from a whole gossip request, which starts with the RPC header.
    pub fn from_request(request: &[u8]) -> Option<GossipCaller> {
        let mut rest = request
            .strip_prefix(&[PeerCall::GroupReports as u8])?
            .get(9..)?;
        Some(GossipCaller {
            group: rest.read_u16()?,
            epoch: rest.read_u32()?,
            claimed_group: Some(rest.read_u16()?).filter(|id| *id != u16::MAX),
            address: str::from_utf8(rest).ok()?.parse().ok()?,
        })
    }
}
