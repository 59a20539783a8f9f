//! The description of a node in a group's membership.

/// A node of a group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Member {
    pub id: u64,
    /// The client address, from which the peer address is derived.
    pub address: String,
    /// The failure domain; empty if not configured.
    pub zone: String,
    /// A witness votes and stores log ids without payloads, and never leads. Fixed for the member's lifetime.
    pub is_witness: bool,
}

impl Member {
    /// A data node without a zone.
    pub fn new(id: u64, address: impl Into<String>) -> Member {
        Member {
            id,
            address: address.into(),
            ..Member::default()
        }
    }
}
