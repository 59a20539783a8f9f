//! Opens an authenticated connection to a peer, directly or through a [tunnel](super::tunnel), and probes it.
//!
//! A handshake consists of small packets. A *probe* also proves that full-size packets pass in both directions: the
//! peer echoes a request that exceeds any common MTU.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, HashMap};
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::admission::{HandshakeLimiter, PeerAuth};
use super::channel::Channel;
use super::connection::Reader;
use super::connection_class::{ConnectionClass, RESPONSE, RequestKind};
use super::counters::Counters;
use super::frame::put_frame;
use super::handshake::{self, Compatibility, HandshakeError, Hello, PROBE_INCARNATION};
use crate::base::address::NodeAddress;
use crate::base::limits::{
    PEER_CONNECT_TIMEOUT_MS, PEER_PROBE_BYTES, PEER_TCP_TIMEOUT_MS, TUNNEL_OPEN_TIMEOUT_MS,
};
use crate::base::metrics::Histogram;
use crate::catalog::Feature;
use crate::net::tls::Credentials;
use crate::rt::net::{self, Stream};
use crate::rt::socket::TcpProgress;

/// With TLS.
const HANDSHAKE_ROUND_TRIPS_MAX: u32 = 3;

/// How often a probe without an echo is checked for a stall.
const PROBE_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The local node's identity, credentials and statistics, shared by all connections.
pub(super) struct LocalNode {
    pub node_id: u64,
    /// See [`Hello::incarnation`].
    pub incarnation: u64,
    /// The nodes to which this one owes messages ([`callers`](super::callers)), by id.
    pub owed_nodes: RefCell<BTreeMap<u64, NodeAddress>>,
    pub auth: PeerAuth,
    /// Limits the number of inbound handshakes in progress.
    pub handshake_limiter: Rc<HandshakeLimiter>,
    pub tls: Arc<Credentials>,
    pub counters: Rc<Counters>,
    pub compatibility: Cell<Compatibility>,
    /// Heartbeat round-trip times by node id.
    pub round_trips: RefCell<BTreeMap<u64, Histogram>>,
    /// Alternative addresses of members whose address may have changed, keyed by node id and the address that the Raft
    /// membership records.
    pub alternate_addresses: RefCell<HashMap<(u64, NodeAddress), NodeAddress>>,
    /// When each follower last reported that it cannot call this node, and whether it was electable, by node id.
    pub call_failure_reports: RefCell<BTreeMap<u64, (Instant, bool)>>,
}

impl LocalNode {
    /// Whether all nodes understand probes, tunnels and reports of failing calls.
    pub(super) fn repairs_links(&self) -> bool {
        Feature::LinkRepair.is_in(self.compatibility.get().cluster_version)
    }
}

/// A link's destination. If `id` is 0, the link accepts whichever node listens at the address.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct LinkTarget {
    pub id: u64,
    pub address: NodeAddress,
    pub class: ConnectionClass,
}

/// Why a connection to a peer could not be opened.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConnectError {
    Unreachable(String),
    /// The peer answers, but one side rejects the other, as for a wrong certificate or secret.
    Handshake(String),
}

impl From<HandshakeError> for ConnectError {
    fn from(error: HandshakeError) -> ConnectError {
        match &error {
            HandshakeError::Io(cause)
                if !cause
                    .get_ref()
                    .is_some_and(|cause| cause.is::<rustls::Error>()) =>
            {
                ConnectError::Unreachable(error.to_string())
            }
            HandshakeError::WrongNodeId(_) => ConnectError::Unreachable(error.to_string()),
            _ => ConnectError::Handshake(error.to_string()),
        }
    }
}

impl std::fmt::Display for ConnectError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (ConnectError::Unreachable(reason) | ConnectError::Handshake(reason)) = self;
        f.write_str(reason)
    }
}

/// A [`ConnectError`], and what it proves.
#[derive(Debug, Clone)]
pub(super) struct DialError {
    pub error: ConnectError,
    pub cause: Cause,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    /// No TCP connection or tunnel was established.
    NoConnection,
    /// An established connection has stopped delivering data.
    DataLost,
    /// The network may be intact: the peer is busy or rejects this node, or this node has no free descriptor.
    Inconclusive,
}

impl DialError {
    pub(super) fn unreachable(cause: Cause, reason: impl ToString) -> DialError {
        let error = ConnectError::Unreachable(reason.to_string());
        DialError { error, cause }
    }
}

impl From<HandshakeError> for DialError {
    fn from(error: HandshakeError) -> DialError {
        DialError {
            error: error.into(),
            cause: Cause::Inconclusive,
        }
    }
}

/// Opens connections to one target.
pub(super) struct Dialer {
    pub local: Rc<LocalNode>,
    pub target: LinkTarget,
    /// Whether the next attempt uses the node's alternative address, if it has one.
    try_alternate_address: Cell<bool>,
}

impl Dialer {
    pub(super) fn new(local: Rc<LocalNode>, target: LinkTarget) -> Dialer {
        Dialer {
            local,
            target,
            try_alternate_address: Cell::new(false),
        }
    }

    /// Opens a connection, through `relay` if there is one, and completes the handshake. Each stage has a timeout,
    /// and that of the handshake grows with the time that connecting took.
    pub(super) async fn connect(
        &self,
        relay: Option<&NodeAddress>,
    ) -> Result<(Channel, Reader), DialError> {
        self.connect_as(relay, self.local.incarnation).await
    }

    async fn connect_as(
        &self,
        relay: Option<&NodeAddress>,
        incarnation: u64,
    ) -> Result<(Channel, Reader), DialError> {
        let (address, timeout) = (
            self.next_address(),
            Duration::from_millis(PEER_CONNECT_TIMEOUT_MS),
        );
        let timed_out = |cause| DialError::unreachable(cause, "timed out");
        let mut refused = HandshakeError::NoCredentials;
        let (secrets, passwords) = (
            self.local.auth.secrets(),
            self.local.auth.offered_passwords(),
        );
        for secret in secrets.iter().chain(&passwords) {
            let started = Instant::now();
            let stream = match relay {
                Some(relay) => {
                    let opened = Box::pin(self.open_tunnel(relay, &address)).await;
                    opened.map_err(|failure| DialError {
                        cause: Cause::NoConnection,
                        ..failure
                    })?
                }
                None => {
                    let connect = connect_tcp(&address, self.local.auth.allows_remote());
                    net::with_timeout(timeout, connect)
                        .await
                        .ok_or(timed_out(Cause::NoConnection))??
                }
            };
            // Whoever receives the proof of a password can guess it offline.
            if !secrets.contains(secret) && !stream.is_local() && self.local.tls.peers().is_none() {
                break;
            }
            let timeout = handshake_timeout(started.elapsed());
            let handshake = net::with_timeout(
                timeout,
                self.handshake(stream, &address.host, secret, incarnation),
            );
            match handshake.await.ok_or(timed_out(Cause::Inconclusive))? {
                Err(reason) if reason.may_be_wrong_secret() => refused = reason,
                result => return Ok(result?),
            }
        }
        Err(refused.into())
    }

    /// Probes a path with a connection of its own.
    pub(super) async fn probe(&self, relay: Option<&NodeAddress>) -> Result<(), DialError> {
        let (channel, _) = self.connect_and_probe(relay, PROBE_INCARNATION).await?;
        channel.stream().shutdown();
        Ok(())
    }

    /// As [`Dialer::connect`], and then probes the connection. The probe times out on lack of progress.
    pub(super) async fn connect_and_probe(
        &self,
        relay: Option<&NodeAddress>,
        incarnation: u64,
    ) -> Result<(Channel, Reader), DialError> {
        let (channel, mut reader) = self.connect_as(relay, incarnation).await?;
        {
            let payload = vec![0; PEER_PROBE_BYTES];
            let mut echo = pin!(exchange(
                &channel,
                &mut reader,
                RequestKind::Probe,
                &payload
            ));
            let timeout = Duration::from_millis(PEER_CONNECT_TIMEOUT_MS);
            let mut deadline = Instant::now() + timeout;
            loop {
                if let Some(echoed) = net::with_timeout(PROBE_POLL_INTERVAL, &mut echo).await {
                    break echoed?;
                }
                let now = Instant::now();
                match channel.stream().progress() {
                    progress if now < deadline && progress != TcpProgress::Stalled => {}
                    TcpProgress::Transferring => deadline = now + timeout,
                    _ => {
                        let reason = "large packets are lost: check the MTU";
                        return Err(DialError::unreachable(Cause::DataLost, reason));
                    }
                }
            }
        }
        Ok((channel, reader))
    }

    /// Returns a stream whose bytes `relay` passes to and from `destination`.
    async fn open_tunnel(
        &self,
        relay: &NodeAddress,
        destination: &NodeAddress,
    ) -> Result<Stream, DialError> {
        let dialer = Dialer::new(
            self.local.clone(),
            LinkTarget::for_calls(relay, ConnectionClass::Tunnel),
        );
        let (channel, mut reader) = dialer.connect(None).await?;
        let destination = destination.to_string();
        let opened = exchange(
            &channel,
            &mut reader,
            RequestKind::OpenTunnel,
            destination.as_bytes(),
        );
        let opened = net::with_timeout(Duration::from_millis(TUNNEL_OPEN_TIMEOUT_MS), opened).await;
        opened.ok_or(DialError::unreachable(
            Cause::Inconclusive,
            "the relay does not answer",
        ))??;
        Ok(channel.stream().clone())
    }

    /// Makes a connection to the target end with a reset for as long as this node owes it messages.
    pub(super) fn update_reset_on_close(&self, stream: &Stream) {
        let (target, owed) = (&self.target, self.local.owed_nodes.borrow());
        let is_owed =
            owed.contains_key(&target.id) || owed.values().any(|one| *one == target.address);
        stream.set_reset_on_close(is_owed && target.class.shows_exit());
    }

    /// The address to try next. Alternates between the target's address and its alternative address, if there is one.
    fn next_address(&self) -> NodeAddress {
        let known = (self.target.id, self.target.address.clone());
        let try_moved = self
            .try_alternate_address
            .replace(!self.try_alternate_address.get());
        let moved = self.local.alternate_addresses.borrow();
        let found = moved.get(&known).filter(|_| try_moved).cloned();
        found.unwrap_or(known.1)
    }

    async fn handshake(
        &self,
        stream: Stream,
        host: &str,
        secret: &[u8],
        incarnation: u64,
    ) -> Result<(Channel, Reader), HandshakeError> {
        let timeout = Duration::from_millis(PEER_TCP_TIMEOUT_MS);
        stream.set_timeout(timeout).map_err(HandshakeError::Io)?;
        let channel =
            Channel::outbound(stream, self.local.tls.peers(), host).map_err(HandshakeError::Io)?;
        let mut reader = Reader::new(channel.clone(), self.local.counters.clone());
        let hello = Hello {
            class: self.target.class,
            from: self.local.node_id,
            to: self.target.id,
            incarnation,
        };
        let versions = self.local.compatibility.get();
        // The peer may accept the connection although this node gives it up, or is killed before its link has it.
        let stream = channel.stream();
        stream.set_reset_on_close(hello.class.shows_exit() && incarnation != PROBE_INCARNATION);
        let accepted = handshake::initiate(&channel, &mut reader, secret, hello, versions).await;
        accepted.inspect_err(|_| stream.set_reset_on_close(false))?;
        self.local
            .handshake_limiter
            .record_member_address(channel.stream());
        reader.raise_limits(self.target.class, self.target.class.response_buffer_bytes());
        Ok((channel, reader))
    }
}

impl LinkTarget {
    /// The target for whichever node listens at `address`.
    pub(super) fn for_calls(address: &NodeAddress, class: ConnectionClass) -> LinkTarget {
        LinkTarget {
            id: 0,
            address: address.clone(),
            class,
        }
    }
}

/// `connect_time` estimates the round trip, but includes any pause of this process. Without a limit, the link could
/// then hold its requests for several times that pause, on a connection that the peer has given up.
fn handshake_timeout(connect_time: Duration) -> Duration {
    let timeout = Duration::from_millis(PEER_CONNECT_TIMEOUT_MS);
    timeout + HANDSHAKE_ROUND_TRIPS_MAX * connect_time.min(timeout)
}

/// Sends a request on a connection that carries no other yet, and waits for its success.
async fn exchange(
    channel: &Channel,
    reader: &mut Reader,
    kind: RequestKind,
    payload: &[u8],
) -> Result<(), DialError> {
    let failed = |reason: String| DialError::unreachable(Cause::Inconclusive, reason);
    let mut frame = Vec::new();
    put_frame(&mut frame, kind as u8, 0, |out| {
        out.extend_from_slice(payload)
    });
    let (sent, _) = channel.send(frame).await;
    sent.map_err(|error| failed(error.to_string()))?;
    match reader.next().await {
        Ok(response) if response.kind == RESPONSE => Ok(()),
        Ok(refusal) => Err(failed(String::from_utf8_lossy(&refusal.payload).into())),
        Err(error) => Err(failed(error.to_string())),
    }
}

/// Opens a TCP connection to the peer port of `address`.
pub(super) async fn connect_tcp(
    address: &NodeAddress,
    has_credentials: bool,
) -> Result<Stream, DialError> {
    let found = net::resolve(&address.host, address.peer_port).await;
    let found = found.map_err(|error| DialError::unreachable(Cause::NoConnection, error))?;
    connect_any(&found, has_credentials).await
}

/// Connects to the first of `addresses` that accepts. Each address but the last gets only a fraction of the connect
/// timeout, so that an address that drops packets cannot use up all of it.
async fn connect_any(addresses: &[SocketAddr], has_credentials: bool) -> Result<Stream, DialError> {
    let Some((last, others)) = addresses.split_last() else {
        return Err(DialError::unreachable(
            Cause::NoConnection,
            "no known address",
        ));
    };
    let timeout_share = Duration::from_millis(PEER_CONNECT_TIMEOUT_MS) / addresses.len() as u32;
    for address in others {
        if let Some(Ok(stream)) = net::with_timeout(timeout_share, Stream::connect(*address)).await
        {
            return Ok(stream);
        }
    }
    let connected = Stream::connect(*last).await;
    connected.map_err(|error| match error.kind() {
        io::ErrorKind::ConnectionRefused if !last.ip().is_loopback() && !has_credentials => {
            let reason =
                format!("{error}; a node without a cluster-secret may listen on loopback only");
            DialError::unreachable(Cause::NoConnection, reason)
        }
        _ if matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE)) => {
            DialError::unreachable(Cause::Inconclusive, error)
        }
        _ => DialError::unreachable(Cause::NoConnection, error),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connect_any_reaches_the_next_address_in_time_if_one_is_unresponsive() {
        net::run_test(async {
            let any = "127.0.0.1:0".parse().unwrap();
            // A listener with a full backlog drops further connection attempts.
            let full = crate::rt::socket::listen(any, 0).unwrap();
            let unresponsive = full.local_addr().unwrap();
            let timeout = Duration::from_millis(50);
            let mut queued = Vec::new();
            while let Ok(stream) = std::net::TcpStream::connect_timeout(&unresponsive, timeout) {
                queued.push(stream);
            }
            let listener = net::Listener::bind(any).unwrap();
            let addresses = [unresponsive, listener.address().unwrap()];
            let time = Duration::from_millis(PEER_CONNECT_TIMEOUT_MS);
            let connected = net::with_timeout(time, connect_any(&addresses, true)).await;
            let stream = connected
                .expect("the connection is made before the timeout")
                .unwrap();
            assert_eq!(stream.peer(), Some(addresses[1]));
        });
    }

    #[test]
    fn the_handshake_timeout_grows_with_the_round_trip_but_not_with_a_pause() {
        let timeout_ms =
            |connect_ms| handshake_timeout(Duration::from_millis(connect_ms)).as_millis();
        assert_eq!(
            [0, 150, 1000, 60_000].map(timeout_ms),
            [1000, 1450, 4000, 4000]
        );
    }
}
