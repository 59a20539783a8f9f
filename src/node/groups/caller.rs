//! The sender's identity in a gossip request (`PeerCall::GroupReports`). Releases before cluster version 3 neither send
//! nor read it.
//!
//! | type | field |
//! |---|---|
//! | u16 | the sender's group |
//! | u32 | that group's epoch |
//! | u16 | the receiver's group according to the sender's map, if that group is unresponsive; otherwise 2^16-1 |
//! | remaining bytes | the sender's address |

use bytes::{Buf, BufMut, BytesMut};

use crate::base::address::NodeAddress;
use crate::raft::PeerCall;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct GossipCaller {
    pub group: u16,
    pub epoch: u32,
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

    /// Decodes the caller from a gossip request, including its header.
    pub fn from_request(request: &[u8]) -> Option<GossipCaller> {
        let mut rest = request
            .strip_prefix(&[PeerCall::GroupReports as u8])?
            .get(9..)?;
        Some(GossipCaller {
            group: rest.try_get_u16_le().ok()?,
            epoch: rest.try_get_u32_le().ok()?,
            claimed_group: Some(rest.try_get_u16_le().ok()?).filter(|id| *id != u16::MAX),
            address: str::from_utf8(rest).ok()?.parse().ok()?,
        })
    }
}
