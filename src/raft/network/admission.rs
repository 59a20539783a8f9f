//! Whom a node takes for one of its cluster.
//!
//! Who reaches the peer port and is taken may become a voter and read everything. What tells nodes from
//! strangers is the secret, or their certificates. Without either a node takes only who is on its own
//! machine, unless it was told to take anybody.
//!
//! Connections that have not shown that yet are strangers, and few of them are kept at a time. Who comes from an
//! address where a member was has places of his own: however many strangers come, a member that starts again
//! gets in.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::rc::Rc;

use crate::limits::PEER_ADDRESSES_MAX;
use crate::rt::descriptor_budget;
use crate::rt::net::Stream;

/// What a user is told to do where nodes of several machines do not come together.
pub(super) const SECRET_HINT: &str = "set the same cluster-secret on every node";

/// What changes while the node runs. Certificates do not.
#[derive(Clone, Default)]
pub struct Admission {
    /// What all nodes of the cluster know and nobody else does. May be empty.
    pub secret: Rc<[u8]>,
    /// Another one that does as well, while the secret is being changed. Empty, or the same: there is none.
    pub old_secret: Rc<[u8]>,
    /// Whether to take anybody, from anywhere, where there is neither a secret nor certificates.
    pub is_open: bool,
}

/// The admission as it is now.
pub(super) struct PeerAuth {
    admission: RefCell<Admission>,
    has_certificates: bool,
}

impl PeerAuth {
    pub(super) fn new(admission: Admission, has_certificates: bool) -> PeerAuth {
        PeerAuth {
            admission: RefCell::new(admission),
            has_certificates,
        }
    }

    /// Connections that were let in before stay.
    pub(super) fn update(&self, admission: Admission) {
        *self.admission.borrow_mut() = admission;
    }

    /// The secrets that this node shows, the first one first. Without any, an empty one.
    pub(super) fn secrets(&self) -> Vec<Rc<[u8]>> {
        let admission = self.admission.borrow();
        let (secret, old) = (&admission.secret, &admission.old_secret);
        let has_two = !secret.is_empty() && !old.is_empty() && secret != old;
        let old = has_two.then(|| old.clone());
        std::iter::once(secret.clone()).chain(old).collect()
    }

    /// Whether nodes of other machines may be taken.
    pub(super) fn allows_remote(&self) -> bool {
        let admission = self.admission.borrow();
        self.has_certificates || admission.is_open || !admission.secret.is_empty()
    }

    /// The secrets of which the other side of `stream` has to know one; none where that is not enough.
    pub(super) fn secrets_for(&self, stream: &Stream) -> Vec<Rc<[u8]>> {
        match self.allows_remote() || stream.is_local() {
            true => self.secrets(),
            false => Vec::new(),
        }
    }
}

/// Who waits to be let in.
#[derive(Default)]
pub(super) struct HandshakeLimiter {
    /// From anywhere, and from where members were.
    counts: [Cell<usize>; 2],
    /// Where members were seen.
    addresses: RefCell<BTreeSet<IpAddr>>,
}

/// A place of one that waits, until it is dropped.
pub(super) struct HandshakePermit {
    limiter: Rc<HandshakeLimiter>,
    is_member_address: bool,
}

impl HandshakeLimiter {
    /// A member is at the other side of `stream`.
    pub(super) fn record_member(&self, stream: &Stream) {
        let mut addresses = self.addresses.borrow_mut();
        if let Some(peer) = stream.peer()
            && addresses.len() < PEER_ADDRESSES_MAX
        {
            addresses.insert(peer.ip());
        }
    }

    /// Gives the other side of `stream` a place, if there is one.
    pub(super) fn try_acquire(self: &Rc<Self>, stream: &Stream) -> Option<HandshakePermit> {
        let address = stream.peer().map(|peer| peer.ip());
        let addresses = self.addresses.borrow();
        let is_member_address = address.is_some_and(|address| addresses.contains(&address));
        let count = &self.counts[usize::from(is_member_address)];
        (count.get() < descriptor_budget().unauthenticated_peers()).then(|| {
            count.set(count.get() + 1);
            HandshakePermit {
                limiter: self.clone(),
                is_member_address,
            }
        })
    }
}

impl Drop for HandshakePermit {
    fn drop(&mut self) {
        let count = &self.limiter.counts[usize::from(self.is_member_address)];
        count.set(count.get() - 1);
    }
}
