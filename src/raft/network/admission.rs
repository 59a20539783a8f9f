//! Decides which connections on the peer port are accepted as cluster nodes.
//!
//! An accepted peer may become a voter and read all data. Peers authenticate with the cluster's secret or with
//! certificates. With neither, a node accepts only connections from its own machine, unless it is configured to accept
//! all.
//!
//! The number of unauthenticated connections is limited. The IP addresses of earlier connections with members have a
//! separate quota, so a restarted member can connect despite a flood from other addresses.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::rc::Rc;

use crate::base::limits::PEER_ADDRESSES_MAX;
use crate::rt::descriptor_budget;
use crate::rt::net::Stream;

/// The hint for users when nodes on different machines cannot authenticate.
pub(super) const SECRET_HINT: &str = "set the same cluster-secret on every node";

/// The peer authentication settings that can change at run time. The TLS certificates are not among them.
#[derive(Clone, Default)]
pub struct PeerAuthSettings {
    /// The secret shared by all nodes of the cluster. May be empty.
    pub secret: Rc<[u8]>,
    /// A second accepted secret, for rotation. Ignored if empty or equal to `secret`.
    pub old_secret: Rc<[u8]>,
    /// Whether to accept any peer when there is neither a secret nor certificates.
    pub allows_unauthenticated: bool,
}

/// The current peer authentication policy.
pub(super) struct PeerAuth {
    admission: RefCell<PeerAuthSettings>,
    has_certificates: bool,
}

impl PeerAuth {
    pub(super) fn new(admission: PeerAuthSettings, has_certificates: bool) -> PeerAuth {
        PeerAuth {
            admission: RefCell::new(admission),
            has_certificates,
        }
    }

    /// Replaces the settings. Established connections stay open.
    pub(super) fn update(&self, admission: PeerAuthSettings) {
        *self.admission.borrow_mut() = admission;
    }

    /// The secrets to try when connecting, the current one first. A single empty one if none is set.
    pub(super) fn secrets(&self) -> Vec<Rc<[u8]>> {
        let admission = self.admission.borrow();
        let (secret, old) = (&admission.secret, &admission.old_secret);
        let has_two = !secret.is_empty() && !old.is_empty() && secret != old;
        let old = has_two.then(|| old.clone());
        std::iter::once(secret.clone()).chain(old).collect()
    }

    /// Whether peers on other machines may be accepted.
    pub(super) fn allows_remote(&self) -> bool {
        let admission = self.admission.borrow();
        self.has_certificates || admission.allows_unauthenticated || !admission.secret.is_empty()
    }

    /// The secrets that the peer on `stream` may authenticate with; empty if it must be rejected.
    pub(super) fn accepted_secrets(&self, stream: &Stream) -> Vec<Rc<[u8]>> {
        match self.allows_remote() || stream.is_local() {
            true => self.secrets(),
            false => Vec::new(),
        }
    }
}

/// Limits the number of connections that have not authenticated yet.
#[derive(Default)]
pub(super) struct HandshakeLimiter {
    /// Pending handshakes from unknown addresses, and from members' addresses.
    pending_counts: [Cell<usize>; 2],
    /// The IP addresses of earlier connections with members.
    member_addresses: RefCell<BTreeSet<IpAddr>>,
}

/// Counts as one pending handshake until it is dropped.
pub(super) struct HandshakePermit {
    limiter: Rc<HandshakeLimiter>,
    is_member_address: bool,
}

impl HandshakeLimiter {
    /// Records the remote IP address of `stream` as that of a member.
    pub(super) fn record_member_address(&self, stream: &Stream) {
        let mut addresses = self.member_addresses.borrow_mut();
        if let Some(peer) = stream.peer()
            && addresses.len() < PEER_ADDRESSES_MAX
        {
            addresses.insert(peer.ip());
        }
    }

    /// Takes a permit for the peer of `stream`, unless its quota is exhausted.
    pub(super) fn try_acquire(self: &Rc<Self>, stream: &Stream) -> Option<HandshakePermit> {
        let address = stream.peer().map(|peer| peer.ip());
        let addresses = self.member_addresses.borrow();
        let is_member_address = address.is_some_and(|address| addresses.contains(&address));
        let count = &self.pending_counts[usize::from(is_member_address)];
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
        let count = &self.limiter.pending_counts[usize::from(self.is_member_address)];
        count.set(count.get() - 1);
    }
}
