//! Referrals: before a node names another member to a client, it asks that member. A stopping node does so for the
//! address in a `MOVING` notification, and every node for the leader's address in a `SENTINEL` reply.
//!
//! Neither request has a payload.
//! - `HandoffOffer` (60) asks whether the node would take the caller's clients. The response is an error, or the byte 0
//!   followed by its plaintext port and its TLS port (u16 each, 0 if unusable) and whether it has a quorum (u8).
//! - `SentinelReferral` (61) tells the leader that a Sentinel client is being sent to it. The response is the byte 0,
//!   or "not the leader" as in `rpc`.

use std::cell::{Cell, OnceCell, RefCell};
use std::net::Ipv6Addr;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use futures::future::join_all;

use crate::base::address::NodeAddress;
use crate::base::clock;
use crate::base::config::Config;
use crate::base::limits::{REFERRAL_TIMEOUT_MS, SENTINEL_LEADER_WAIT_MS};
use crate::base::payload::Payload;
use crate::net::tls;
use crate::raft::response::unsupported;
use crate::raft::{Member, PeerCall};
use crate::rt::{self, net};

use super::membership::Cluster;
use super::rpc;
use super::view::address_of;

/// How often a waiting `SENTINEL` command checks for a leader.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The ports at which clients reach a host; 0 if there is none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ClientPorts {
    pub plain: u16,
    pub tls: u16,
}

impl ClientPorts {
    pub fn get(self, is_tls: bool) -> u16 {
        if is_tls { self.tls } else { self.plain }
    }
}

/// This node's TCP listeners for clients.
#[derive(Debug, Clone, Default)]
pub struct Listeners {
    ports: ClientPorts,
    certificate_file: PathBuf,
}

impl Listeners {
    pub fn from_config(config: &Config) -> Listeners {
        Listeners {
            ports: ClientPorts {
                plain: config.port(),
                tls: config.tls_port(),
            },
            certificate_file: config.input_path(config.client_tls().certificate).into(),
        }
    }

    /// The ports at which clients reach these listeners through the advertised address `host:port`. TLS clients verify
    /// the host name, so they get no port unless the certificate is valid for it.
    async fn ports_at(&self, host: &str, port: u16) -> ClientPorts {
        let mut ports = self.ports.advertised_as(port);
        if ports.tls != 0 {
            let (file, host) = (self.certificate_file.clone(), host.to_string());
            if !rt::file::blocking(move || tls::is_certificate_valid_for(&file, &host)).await {
                ports.tls = 0;
            }
        }
        ports
    }
}

impl ClientPorts {
    /// The ports as clients see them if the node advertises `port`. That is the plaintext port if there is one. If it
    /// is translated, the translation of the TLS port is unknown.
    fn advertised_as(self, port: u16) -> ClientPorts {
        match self.plain {
            0 => ClientPorts {
                plain: 0,
                tls: port,
            },
            plain if plain == port => self,
            _ => ClientPorts {
                plain: port,
                tls: 0,
            },
        }
    }
}

/// A host to which a stopping node can send clients.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HandoffTarget {
    pub host: String,
    pub ports: ClientPorts,
    /// Greater is better: whether the member has a quorum, is a voter, and is in this node's zone.
    pub rank: [bool; 3],
}

/// Where a stopping node can send its clients.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HandoffTargets {
    /// `handoff-address`.
    Configured(HandoffTarget),
    /// The other members of this Raft group that would take clients, and this node's own host and ports.
    Members {
        others: Vec<HandoffTarget>,
        local_host: String,
        local_ports: ClientPorts,
    },
}

impl HandoffTargets {
    /// The targets of a node with `handoff-address host:port`.
    pub async fn configured(listeners: &Listeners, host: String, port: u16) -> HandoffTargets {
        HandoffTargets::Configured(HandoffTarget {
            ports: listeners.ports_at(&host, port).await,
            host,
            rank: [true; 3],
        })
    }
}

/// The state that referrals depend on. The engine keeps it current.
#[derive(Default)]
pub struct Referrals {
    pub listeners: RefCell<Listeners>,
    /// This node has its data, and serves clients.
    pub is_serving: Cell<bool>,
    /// This node has been asked to stop, and takes no clients from other nodes.
    pub is_stopping: Cell<bool>,
    /// This node is closing its connections, so `SENTINEL` no longer waits.
    pub is_closing: Cell<bool>,
    /// When this node last had a leader with a quorum, on the monotonic clock.
    pub last_leader_ms: Cell<Option<u64>>,
    /// Set once a Sentinel client has been sent to this node. All cores read it.
    pub has_sentinel_clients: OnceCell<Arc<AtomicBool>>,
}

impl Cluster {
    /// Asks the other members of this Raft group whether they would take this node's clients. A member of an older
    /// release declines. IPv6 addresses are left out, because redis-py and node-redis cannot parse them in `MOVING`.
    pub async fn fetch_handoff_targets(&self) -> HandoffTargets {
        let members = self.rpc.group.state().members;
        let others = members.iter().filter(|one| one.member.id != self.local.id);
        let offers = others.map(|one| self.fetch_handoff_offer(&one.member, one.is_voter));
        let offers = join_all(offers).await.into_iter().flatten();
        let others = offers.filter(|target| target.host.parse::<Ipv6Addr>().is_err());
        let listening = self.referrals.listeners.borrow().ports;
        HandoffTargets::Members {
            others: others.collect(),
            local_host: self.address.host.clone(),
            local_ports: listening.advertised_as(self.address.port),
        }
    }

    async fn fetch_handoff_offer(&self, member: &Member, is_voter: bool) -> Option<HandoffTarget> {
        let address = address_of(member);
        let response = self.ask(&address, PeerCall::HandoffOffer).await?;
        let mut offer = rpc::parse_ok(&response)?;
        let ports = ClientPorts {
            plain: offer.read_u16()?,
            tls: offer.read_u16()?,
        };
        let has_quorum = offer.read_bool()?;
        Some(HandoffTarget {
            host: address.host,
            ports,
            rank: [has_quorum, is_voter, member.zone == self.local.zone],
        })
    }

    pub async fn handle_handoff_offer(self: Rc<Self>) -> Bytes {
        let referrals = &self.referrals;
        if !referrals.is_serving.get() || referrals.is_stopping.get() {
            return rpc::error("this node takes no clients at present");
        }
        let listeners = referrals.listeners.borrow().clone();
        let NodeAddress { host, port, .. } = &self.address;
        let ports = listeners.ports_at(host, *port).await;
        let mut response = BytesMut::from(&rpc::ok()[..]);
        response.put_u16_le(ports.plain);
        response.put_u16_le(ports.tls);
        response.put_u8(self.rpc.group.status().has_quorum.into());
        response.freeze()
    }

    /// Waits until a leader confirms that a Sentinel client may be sent to it. Gives up [`SENTINEL_LEADER_WAIT_MS`]
    /// after this node last had a leader, so a node that is cut off does not delay its clients for long.
    pub async fn await_confirmed_leader(&self) {
        let since_ms = self.referrals.last_leader_ms.get();
        let deadline_ms = since_ms.unwrap_or_else(clock::monotonic_ms) + SENTINEL_LEADER_WAIT_MS;
        while !self.is_leader_confirmed().await
            && clock::monotonic_ms() < deadline_ms
            && !self.referrals.is_closing.get()
        {
            rt::sleep(LEADER_POLL_INTERVAL).await;
        }
    }

    async fn is_leader_confirmed(&self) -> bool {
        let group = &self.rpc.group;
        let Some(leader) = group.leader().filter(|_| group.status().has_quorum) else {
            return false;
        };
        let response = match leader.id == self.local.id {
            true => Some(self.handle_sentinel_referral()),
            false => (self.ask(&address_of(&leader), PeerCall::SentinelReferral)).await,
        };
        response.is_some_and(|response| response == rpc::ok() || response == unsupported())
    }

    pub fn handle_sentinel_referral(&self) -> Bytes {
        if !self.rpc.group.status().is_leader {
            return rpc::not_leader(None);
        }
        if let Some(flag) = self.referrals.has_sentinel_clients.get() {
            flag.store(true, Ordering::Relaxed);
        }
        rpc::ok()
    }

    async fn ask(&self, address: &NodeAddress, call: PeerCall) -> Option<Bytes> {
        let response = self.rpc.transport.call(address, vec![call as u8].into());
        let timeout = Duration::from_millis(REFERRAL_TIMEOUT_MS);
        net::with_timeout(timeout, response).await?.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_translated_plaintext_port_hides_the_tls_port() {
        let ports = |plain, tls| ClientPorts { plain, tls };
        assert_eq!(ports(6379, 6380).advertised_as(6379), ports(6379, 6380));
        assert_eq!(ports(6379, 6380).advertised_as(7001), ports(7001, 0));
        assert_eq!(ports(0, 6380).advertised_as(7001), ports(0, 7001));
    }
}
