//! The current address of each member.

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;

/// The addresses in the newest Raft membership, by node id. Clones share the same map.
///
/// A client looks up its peer's address for each request, in case it has changed.
#[derive(Clone, Default)]
pub(in crate::raft) struct MemberAddresses(Rc<RefCell<HashMap<u64, String>>>);

impl MemberAddresses {
    /// Replaces all addresses with those of `members`.
    pub(in crate::raft) fn replace<'a>(&self, members: impl Iterator<Item = (u64, &'a str)>) {
        let members = members.map(|(id, address)| (id, address.to_string()));
        *self.0.borrow_mut() = members.collect();
    }

    /// The address of `id`, if it is a member.
    pub(in crate::raft) fn get(&self, id: u64) -> Option<String> {
        self.0.borrow().get(&id).cloned()
    }
}
