//! Maintenance notifications: `CLIENT MAINT_NOTIFICATIONS`, and the choice of the address in a stopping node's `MOVING`
//! push. `event_loop/handoff.rs` decides when it is sent.
//!
//! The push is `MOVING sequence seconds host:port`. A wrong one does more harm than a closed connection, so a
//! connection gets none if its library would mishandle it:
//!
//! | library | what it does with the push |
//! |---|---|
//! | redis-py | Reconnects in the ordinary way. Uses the host for `seconds`, and ignores the port. |
//! | ioredis | Replaces its socket with a new one after the same handshake, and keeps the address for good. |
//! | node-redis | Likewise. It retries an unreachable address forever, and throws on an unrequested null. |
//!
//! Other libraries are assumed to behave like node-redis.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::{IpAddr, SocketAddr};

use crate::base::clock;
use crate::client::{Client, Flow, Request, reply_now};
use crate::command::session::{EndpointType, Library, Link, Maintenance, Role, Session};
use crate::net::resp::{Args, Error, Protocol, Reply, encode};
use crate::node::cluster::referral::{HandoffTarget, HandoffTargets};
use crate::node::core::admission::AdmissionState;
use crate::node::core::engine::Engine;
use crate::node::core::sentinel_clients::SentinelClients;

/// `CLIENT MAINT_NOTIFICATIONS ON [MOVING-ENDPOINT-TYPE type]`, `CLIENT MAINT_NOTIFICATIONS OFF`
pub(super) fn set_notifications(_: &mut Engine, client: &mut Client, request: Request<'_>) -> Flow {
    let session = &mut client.session;
    let result = parse_endpoint_type(request.args).and_then(|endpoint_type| {
        session.maintenance = match endpoint_type {
            None => None,
            Some(_) if session.protocol != Protocol::Resp3 => return Err(NEEDS_RESP3),
            Some(_) if session.link == Link::Local => return Err(NEEDS_TCP),
            Some(kind) => Some(Maintenance::new(session, kind, clock::monotonic_ms()).into()),
        };
        Ok(Reply::Ok)
    });
    reply_now(client, result)
}

const NEEDS_RESP3: Error =
    Error::from_static("ERR maintenance notifications need RESP3: send HELLO 3 first");

const NEEDS_TCP: Error = Error::from_static("ERR maintenance notifications need a TCP connection");

/// Returns `None` for `OFF`. A node has one address, so it does not distinguish IP addresses from host names.
fn parse_endpoint_type(args: Args<'_>) -> Result<Option<EndpointType>, Error> {
    const TYPES: [(&str, EndpointType); 5] = [
        ("internal-ip", EndpointType::Internal),
        ("internal-fqdn", EndpointType::Internal),
        ("external-ip", EndpointType::External),
        ("external-fqdn", EndpointType::External),
        ("none", EndpointType::None),
    ];
    match args.len() {
        3 if args.is(2, "off") => Ok(None),
        3 if args.is(2, "on") => Ok(Some(EndpointType::Internal)),
        5 if args.is(2, "on") && args.is(3, "moving-endpoint-type") => {
            let found = TYPES.into_iter().find(|(word, _)| args.is(4, word));
            found.map(|(_, kind)| Some(kind)).ok_or(Error::SYNTAX)
        }
        _ => Err(Error::SYNTAX),
    }
}

/// Where a `MOVING` push sends a client.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::node) enum Destination {
    /// `host:port`
    Address(String),
    /// The address that the client was configured with.
    Configured,
}

/// Whether a connection wants `MOVING`, and would lose nothing by following it.
pub(in crate::node) fn can_hand_off(
    session: &Session,
    admission: &AdmissionState,
    sentinel_clients: &SentinelClients,
) -> bool {
    let Some(maintenance) = &session.maintenance else {
        return false;
    };
    let is_redis_py = session.library() == Library::RedisPy;
    match session.protocol {
        Protocol::Resp2 => false,
        // A cluster client must not change the address of a node in its slot map. It follows `-MOVED` instead.
        _ if admission.redirects() => is_redis_py && sentinel_clients.exist(),
        // A library that replaces its socket restores only the handshake, and does not tell the application.
        _ => {
            is_redis_py
                || (session.role == Role::Normal
                    && !session.tracking.is_on()
                    && maintenance.handshake_restores(session))
        }
    }
}

/// Chooses the destination of a connection that has enabled notifications; `None` if no target suits it.
pub(in crate::node) fn choose_destination(
    session: &Session,
    targets: &HandoffTargets,
    has_sentinel_clients: bool,
) -> Option<Destination> {
    let endpoint_type = session.maintenance.as_ref()?.endpoint_type;
    let is_tls = session.link == Link::Tls;
    let address = |target: &HandoffTarget| {
        let port = Some(target.ports.get(is_tls)).filter(|port| *port != 0)?;
        Some(Destination::Address(format!("{}:{port}", target.host)))
    };
    let (others, local_host, local_ports) = match targets {
        HandoffTargets::Members { others, .. } if others.is_empty() => return None,
        _ if endpoint_type == EndpointType::None => return Some(Destination::Configured),
        HandoffTargets::Configured(target) => return address(target),
        HandoffTargets::Members {
            others,
            local_host,
            local_ports,
        } => (others, local_host, local_ports),
    };
    let (client_ip, local_ip) = (ip_of(&session.address)?, ip_of(&session.local_address)?);
    // The client has come through address translation or a proxy, so it may not reach the members' own addresses.
    if endpoint_type == EndpointType::External
        && matches!(local_ip, IpAddr::V4(ip) if ip.is_private())
    {
        return None;
    }
    let is_usable = |target: &&HandoffTarget| {
        let port = target.ports.get(is_tls);
        // redis-py would keep its port. Its Sentinel client only needs a reason to reconnect, and the other clients of
        // a node with the same host just come back here.
        let is_followed = session.library() != Library::RedisPy
            || port == local_ports.get(is_tls)
            || (has_sentinel_clients && target.host == *local_host);
        port != 0 && is_followed && (client_ip.is_loopback() || !is_loopback(&target.host))
    };
    let mut usable: Vec<&HandoffTarget> = others.iter().filter(is_usable).collect();
    let best = usable.iter().map(|target| target.rank).max()?;
    usable.retain(|target| target.rank == best);
    // Spread the clients, but send all connections of one host to the same node: a pool has a single address.
    let mut hasher = DefaultHasher::new();
    client_ip.hash(&mut hasher);
    address(usable[hasher.finish() as usize % usable.len()])
}

fn ip_of(address: &str) -> Option<IpAddr> {
    Some(address.parse::<SocketAddr>().ok()?.ip().to_canonical())
}

fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

/// Pushes `MOVING`, which says that the connection closes within `seconds`.
pub(in crate::node) fn push_moving(
    client: &mut Client,
    sequence: u64,
    seconds: u64,
    destination: Destination,
) {
    let Some(maintenance) = &mut client.session.maintenance else {
        return;
    };
    maintenance.is_notified = true;
    let fields = vec![
        Reply::bulk(b"MOVING"),
        Reply::Int(sequence as i64),
        Reply::Int(seconds as i64),
        match destination {
            Destination::Address(address) => Reply::bulk_owned(address),
            Destination::Configured => Reply::Null,
        },
    ];
    let mut message = Vec::new();
    encode(&Reply::Array(fields), Protocol::Resp3, &mut message);
    client.push(&message);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::cluster::referral::ClientPorts;

    /// The address for a client at 10.0.0.9 of the node 10.0.0.1:6379. Each member is a host, a port, and whether it is
    /// a voter.
    fn address_for(
        library: &str,
        kind: EndpointType,
        members: &[(&str, u16, bool)],
    ) -> Option<String> {
        let mut session = Session {
            address: "10.0.0.9:50000".into(),
            local_address: "10.0.0.1:6379".into(),
            library_name: library.into(),
            link: Link::Tcp,
            ..Session::default()
        };
        session.maintenance = Some(Maintenance::new(&session, kind, 0).into());
        let ports = |plain| ClientPorts { plain, tls: 0 };
        let others = members.iter().map(|&(host, port, is_voter)| HandoffTarget {
            host: host.into(),
            ports: ports(port),
            rank: [true, is_voter, true],
        });
        let targets = HandoffTargets::Members {
            others: others.collect(),
            local_host: "10.0.0.1".into(),
            local_ports: ports(6379),
        };
        choose_destination(&session, &targets, false).map(|destination| match destination {
            Destination::Address(address) => address,
            Destination::Configured => "null".into(),
        })
    }

    #[test]
    fn a_client_is_sent_only_to_a_member_that_it_can_reach() {
        use EndpointType::{External, Internal};
        let (voter, learner) = (("b", 7000, true), ("c", 6379, false));
        for (library, kind, members, expected) in [
            ("ioredis", Internal, &[learner, voter][..], Some("b:7000")),
            ("redis-py", Internal, &[learner, voter], Some("c:6379")),
            ("redis-py(django)", Internal, &[voter], None),
            ("node-redis", External, &[voter], None),
            ("node-redis", Internal, &[("127.0.0.1", 7000, true)], None),
            ("node-redis", Internal, &[("b", 0, true)], None),
            ("node-redis", EndpointType::None, &[voter], Some("null")),
            ("node-redis", EndpointType::None, &[], None),
        ] {
            let found = address_for(library, kind, members);
            assert_eq!(found.as_deref(), expected, "{library} {members:?}");
        }
    }
}
