//! Decides which connections on the peer port are accepted as cluster nodes.
//!
//! An accepted peer may become a voter and read all data. Peers authenticate with the cluster's secret or with
//! certificates. With neither, a node accepts only connections from its own machine, unless it is configured to accept
//! all.
//!
//! Without a secret, the peer port must not give more than the client port. A certificate must then be one that a
//! server could have. And while [clients need credentials](ClientAccess), a peer must either be a node of the cluster, or
//! prove that it knows the password of an unrestricted user. A node that is in no cluster yet accepts any local peer.
//!
//! The number of unauthenticated connections is limited. The IP addresses of earlier connections with members have a
//! separate quota, so a restarted member can connect despite a flood from other addresses.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::rc::Rc;

use crate::base::limits::{PEER_ADDRESSES_MAX, PEER_PASSWORDS_OFFERED_MAX};
use crate::net::tls::{is_server_certificate, is_valid_for};
use crate::rt::descriptor_budget;
use crate::rt::net::Stream;

use super::channel::Channel;
use super::handshake::{HandshakeError, Hello, Requirement};
use super::transport::TransportState;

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
    /// Whether the client ports admit nobody without a certificate.
    pub clients_need_certificates: bool,
}

/// What the ACL users demand of clients.
#[derive(Clone, Default)]
pub struct ClientAccess {
    /// Whether a client without a password lacks any permission.
    pub is_restricted: bool,
    /// The hashes of the passwords that give all permissions.
    pub passwords: Vec<Rc<[u8]>>,
}

/// The current peer authentication policy.
pub(super) struct PeerAuth {
    admission: RefCell<PeerAuthSettings>,
    has_certificates: bool,
    clients: RefCell<ClientAccess>,
    /// The password hashes that this node had when it started. It offers them, but does not accept them.
    initial_passwords: Vec<Rc<[u8]>>,
}

impl PeerAuth {
    pub(super) fn new(
        admission: PeerAuthSettings,
        has_certificates: bool,
        clients: ClientAccess,
    ) -> PeerAuth {
        PeerAuth {
            admission: RefCell::new(admission),
            has_certificates,
            initial_passwords: clients.passwords.clone(),
            clients: RefCell::new(clients),
        }
    }

    /// Replaces the settings. Established connections stay open.
    pub(super) fn update(&self, admission: PeerAuthSettings) {
        *self.admission.borrow_mut() = admission;
    }

    pub(super) fn set_client_access(&self, clients: ClientAccess) {
        self.clients.replace(clients);
    }

    pub(super) fn has_secret(&self) -> bool {
        !self.admission.borrow().secret.is_empty()
    }

    /// The cluster's secrets, the current one first. A single empty one if none is set.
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

    /// The password hashes to try on a peer that has refused this node without a secret.
    pub(super) fn offered_passwords(&self) -> Vec<Rc<[u8]>> {
        let (clients, mut offered) = (self.clients.borrow(), Vec::new());
        for passwords in [&clients.passwords, &self.initial_passwords] {
            for password in passwords.iter().take(PEER_PASSWORDS_OFFERED_MAX) {
                if !self.has_secret() && !offered.contains(password) {
                    offered.push(password.clone());
                }
            }
        }
        offered
    }

    /// Whether a peer's address or certificate alone would give it more than a client gets.
    fn restricts_non_members(&self) -> bool {
        let admission = self.admission.borrow();
        let lacks_certificate = admission.clients_need_certificates && !self.has_certificates;
        self.relies_on_passwords() && (self.clients.borrow().is_restricted || lacks_certificate)
    }

    pub(super) fn relies_on_passwords(&self) -> bool {
        !self.has_secret() && !self.admission.borrow().allows_unauthenticated
    }
}

impl TransportState {
    /// What the sender of `hello` must prove.
    pub(super) fn requirement_for(&self, channel: &Channel, hello: Hello) -> Requirement {
        let (auth, node) = (&self.local.auth, self.local.node_id);
        let refused = |error, text| Requirement {
            secrets: Vec::new(),
            error,
            text,
        };
        if !auth.allows_remote() && !channel.stream().is_local() {
            let text = format!("node {node} has no cluster-secret: {SECRET_HINT}");
            return refused(HandshakeError::NoCredentials, text);
        }
        let certificate = channel.peer_certificate();
        if !auth.has_secret()
            && certificate
                .as_deref()
                .is_some_and(|one| !is_server_certificate(one))
        {
            let error = HandshakeError::ClientCertificate;
            let text = error.to_string();
            return refused(error, text);
        }
        // The handshake refuses it anyway, and this node learns that its address belongs to another.
        let is_misdirected = channel.is_tls() && ![0, node].contains(&hello.to);
        if is_misdirected || !self.needs_password(hello.from, certificate.as_deref()) {
            return Requirement {
                secrets: auth.secrets(),
                error: HandshakeError::WrongSecret,
                text: format!("cluster-secret mismatch: {SECRET_HINT}"),
            };
        }
        Requirement {
            secrets: auth.clients.borrow().passwords.clone(),
            error: HandshakeError::NoPassword,
            text: HandshakeError::NoPassword.to_string(),
        }
    }

    /// Whether the node `id` needs a password to connect.
    fn needs_password(&self, id: u64, certificate: Option<&[u8]>) -> bool {
        let handlers = self.handlers.borrow();
        // Until it serves, this node rejects all requests.
        let Some(group) = handlers.as_ref().map(|handlers| &handlers.group) else {
            return false;
        };
        if !self.local.auth.restricts_non_members() || group.state().members.is_empty() {
            return false;
        }
        if id == self.local.node_id && group.is_sole_member() {
            return true;
        }
        match group
            .address_of(id)
            .or_else(|| self.repair.address_in_any_group(id))
        {
            Some(address) => certificate.is_some_and(|one| !is_valid_for(one, &address.host)),
            // A node that is catching up may not have the entry that adds its leader yet.
            None => group.status().leader != Some(id),
        }
    }

    /// Closes the connections that have proved nothing, and would be refused now.
    pub(super) fn close_unauthorized_connections(&self) {
        for connection in self.inbound.borrow().values() {
            if let (Some(id), Some(channel)) = (connection.peer_id, &connection.without_secret)
                && self.needs_password(id, channel.peer_certificate().as_deref())
            {
                connection.stream.abort();
            }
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
