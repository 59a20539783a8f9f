//! The current address of each member.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use crate::base::address::NodeAddress;

/// A member's address, parsed once. Cheap to clone.
#[derive(Debug, Clone)]
pub(in crate::raft) struct PeerAddress(Rc<(String, Result<NodeAddress, String>)>);

impl PeerAddress {
    pub(in crate::raft) fn as_str(&self) -> &str {
        &self.0.0
    }

    /// # Errors
    /// If the membership has an invalid address.
    pub(in crate::raft) fn parsed(&self) -> Result<NodeAddress, String> {
        self.0.1.clone()
    }
}

impl From<&str> for PeerAddress {
    fn from(text: &str) -> PeerAddress {
        PeerAddress(Rc::new((text.to_string(), text.parse())))
    }
}

/// The addresses in the newest Raft membership, by node id. Clones share the same map.
///
/// A client looks up its peer's address for each request, in case it has changed.
#[derive(Clone, Default)]
pub(in crate::raft) struct MemberAddresses(Rc<RefCell<BTreeMap<u64, PeerAddress>>>);

impl MemberAddresses {
    /// Replaces all addresses with those of `members`.
    pub(in crate::raft) fn replace<'a>(&self, members: impl Iterator<Item = (u64, &'a str)>) {
        let members = members.map(|(id, address)| (id, address.into()));
        *self.0.borrow_mut() = members.collect();
    }

    /// The address of `id`, if it is a member.
    pub(in crate::raft) fn get(&self, id: u64) -> Option<PeerAddress> {
        self.0.borrow().get(&id).cloned()
    }
}
