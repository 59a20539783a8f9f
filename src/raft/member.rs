//! The description of a node in a Raft group's membership.

/// A voter or learner of a Raft group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Member {
    pub id: u64,
    /// The address that clients connect to. The address of the node's peer port is derived from it.
    pub address: String,
    /// The failure domain; empty if not configured.
    pub zone: String,
    /// Whether the node is a witness: it votes and stores the term and index of each entry, but stores no payloads and
    /// never becomes leader. Fixed for the member's lifetime.
    pub is_witness: bool,
}

impl Member {
    /// A member that is not a witness and has no zone.
    pub fn new(id: u64, address: impl Into<String>) -> Member {
        Member {
            id,
            address: address.into(),
            ..Member::default()
        }
    }
}
