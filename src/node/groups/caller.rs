//! The sender's identity in a request for group reports. Releases before cluster version 3 neither send nor read it.
//!
//! | bytes | meaning |
//! |---|---|
//! | 2, 4 | the sender's group, and that group's epoch |
//! | 2 | the unresponsive group in which the sender's map lists the receiver, or 2^16-1 |
//! | .. | the sender's address |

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

    /// Decodes the caller from a complete request for reports.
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
