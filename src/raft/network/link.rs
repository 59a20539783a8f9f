//! A *link* is the outbound connection to one node for one connection class (a kind of traffic, such as votes or log
//! entries). It connects on demand and reconnects after a failure.
//!
//! Requests are sent in order. While the node is unreachable, requests fail immediately, until the backoff ends and a
//! request triggers a reconnect. Retrying is up to the caller. When the connection breaks, requests that may have been
//! sent fail with `NoResponse`, and the rest with `NotSent`.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, HashMap};
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::channel::oneshot;
use futures::future::{Either, select};

use super::CallError;
use super::admission::{HandshakeLimiter, PeerAuth};
use super::channel::Channel;
use super::connection::{Outbox, Reader};
use super::connection_class::{ConnectionClass, REFUSAL, RESPONSE, RequestKind};
use super::connections::PeerConnection;
use super::counters::Counters;
use super::frame::{Frame, FrameError};
use super::handshake::{self, Compatibility, HandshakeError, Hello};
use crate::base::address::NodeAddress;
use crate::base::limits::{
    CONNECT_FAILURE_VALID_MS, PEER_BACKOFF_MS_MAX, PEER_BACKOFF_MS_MIN, PEER_CONNECT_TIMEOUT_MS,
    PEER_IDLE_MS, PEER_QUEUED_BYTES_MAX, PEER_TCP_TIMEOUT_MS,
};
use crate::base::metrics::Histogram;
use crate::net::tls::Credentials;
use crate::rt::CoreInstant;
use crate::rt::net::{self, Stream};

/// The local node's identity, credentials and statistics, shared by all connections.
pub(super) struct LocalNode {
    pub node_id: u64,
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
}

/// A link's destination. If `id` is 0, the link accepts whichever node listens at the address.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct LinkTarget {
    pub id: u64,
    pub address: NodeAddress,
    pub class: ConnectionClass,
}

pub(super) struct Link {
    local: Rc<LocalNode>,
    target: LinkTarget,
    state: RefCell<LinkState>,
    /// The queue of encoded requests that wait to be written to the socket.
    outbox: Outbox,
    pending_requests: RefCell<BTreeMap<u64, PendingRequest>>,
    next_request_id: Cell<u64>,
    /// The times of the last request and response, on a clock that stops while the event loop is stalled. With real
    /// time, a response that a busy event loop has not read yet would count as a timeout.
    last_request_at: Cell<CoreInstant>,
    last_response_at: Cell<CoreInstant>,
    backoff_ms: Cell<u64>,
    has_connected_before: Cell<bool>,
    /// Whether the next connection attempt uses the node's alternative address, if it has one.
    try_alternate_address: Cell<bool>,
    /// When and why the last attempt to connect failed, if it did.
    connect_failure: RefCell<Option<(Instant, ConnectError)>>,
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

enum LinkState {
    Idle,
    Connecting,
    /// Connected since the given time.
    Up(Stream, Instant),
    /// Backing off until the given time, after the given error.
    Down(Instant, Rc<str>),
    Closed,
}

/// A request that awaits its response.
struct PendingRequest {
    /// The offset of the request's frame in the outbox's byte stream. After a disconnect, it tells whether the request
    /// may have been sent.
    frame_offset: u64,
    queued_at: CoreInstant,
    /// Whether the request is exempt from the response timeout.
    no_timeout: bool,
    /// Whether the peer responds to this kind of request immediately, so that its latency is the network round-trip
    /// time.
    measures_rtt: bool,
    response_sender: oneshot::Sender<Result<Bytes, CallError>>,
}

/// Receives a request's response or error.
pub(super) type ResponseReceiver = oneshot::Receiver<Result<Bytes, CallError>>;

impl Link {
    pub(super) fn new(local: Rc<LocalNode>, target: LinkTarget) -> Rc<Self> {
        Rc::new(Link {
            local,
            target,
            state: RefCell::new(LinkState::Idle),
            outbox: Outbox::default(),
            pending_requests: RefCell::default(),
            next_request_id: Cell::new(1),
            last_request_at: Cell::new(CoreInstant::now()),
            last_response_at: Cell::new(CoreInstant::now()),
            backoff_ms: Cell::new(PEER_BACKOFF_MS_MIN),
            has_connected_before: Cell::new(false),
            try_alternate_address: Cell::new(false),
            connect_failure: RefCell::default(),
        })
    }

    /// Queues a request immediately. Dropping the returned receiver does not cancel the request.
    ///
    /// # Errors
    /// [`CallError::NotSent`] if the request was not queued.
    pub(super) fn request(
        self: &Rc<Self>,
        kind: RequestKind,
        write_payload: impl FnOnce(&mut Vec<u8>),
    ) -> Result<ResponseReceiver, CallError> {
        let now = CoreInstant::now();
        self.last_request_at.set(now);
        self.ensure_connected(now.real)?;
        let not_sent = |reason: &str| {
            Err(CallError::NotSent(format!(
                "{}: {reason}",
                self.describe_target()
            )))
        };
        if self.outbox.len() > PEER_QUEUED_BYTES_MAX {
            return not_sent("send queue full");
        }
        let id = self.next_request_id.get();
        let bytes_max = self.target.class.frame_bytes_max();
        let Some(frame_offset) = self.outbox.push(kind as u8, id, bytes_max, write_payload) else {
            return not_sent("the request is too large");
        };
        self.next_request_id.set(id + 1);
        let (response_sender, receiver) = oneshot::channel();
        let pending = PendingRequest {
            frame_offset,
            queued_at: now,
            no_timeout: kind == RequestKind::InstallCheckpoint,
            measures_rtt: matches!(
                kind,
                RequestKind::Heartbeat
                    | RequestKind::HeartbeatWithoutLease
                    | RequestKind::ConfirmLeader
            ),
            response_sender,
        };
        self.pending_requests.borrow_mut().insert(id, pending);
        Ok(receiver)
    }

    /// Connects ahead of any request, unless already connected, and keeps the link from being closed as idle. If
    /// connecting fails, the first call of this method after the backoff retries.
    pub(super) fn preconnect(self: &Rc<Self>, now: CoreInstant) {
        self.last_request_at.set(now);
        // The next request reports the error.
        let _ = self.ensure_connected(now.real);
    }

    fn ensure_connected(self: &Rc<Self>, now: Instant) -> Result<(), CallError> {
        let is_due = match &*self.state.borrow() {
            LinkState::Connecting | LinkState::Up(..) => return Ok(()),
            LinkState::Idle => true,
            LinkState::Down(until, _) => now >= *until,
            LinkState::Closed => false,
        };
        if is_due {
            self.state.replace(LinkState::Connecting);
            // If no file descriptor is free, the attempt fails before `spawn` returns.
            crate::rt::spawn(self.clone().run_connection());
        }
        match &*self.state.borrow() {
            LinkState::Down(_, reason) => Err(CallError::NotSent(reason.to_string())),
            LinkState::Closed => Err(CallError::NotSent("this node is stopping".into())),
            LinkState::Idle | LinkState::Connecting | LinkState::Up(..) => Ok(()),
        }
    }

    fn describe_target(&self) -> String {
        match self.target.id {
            0 => self.target.address.peer(),
            id => format!("node {id} at {}", self.target.address.peer()),
        }
    }

    /// Runs one connection, from connect to close.
    async fn run_connection(self: Rc<Self>) {
        let deadline = Duration::from_millis(PEER_CONNECT_TIMEOUT_MS);
        let connected = match net::with_timeout(deadline, self.connect()).await {
            Some(connected) => connected,
            None => Err(ConnectError::Unreachable("timed out".into())),
        };
        let started = Instant::now();
        self.connect_failure.replace(
            connected
                .as_ref()
                .err()
                .map(|error| (started, error.clone())),
        );
        let reason = match connected {
            Ok((channel, reader)) => {
                let reason = self.exchange_frames(&channel, reader).await;
                channel.stream().shutdown();
                reason
            }
            Err(error) => error.to_string(),
        };
        // Reset the backoff after a connection that lasted a while.
        if started.elapsed() > Duration::from_millis(PEER_CONNECT_TIMEOUT_MS) {
            self.backoff_ms.set(PEER_BACKOFF_MS_MIN);
        }
        self.on_disconnect(&reason);
    }

    /// Opens a connection and completes the handshake.
    pub(super) async fn connect(&self) -> Result<(Channel, Reader), ConnectError> {
        let address = self.next_address();
        let found = net::resolve(&address.host, address.peer_port).await;
        let found = found.map_err(|error| ConnectError::Unreachable(error.to_string()))?;
        let mut refused = HandshakeError::NoCredentials;
        for secret in self.local.auth.secrets() {
            let stream = connect_any(&found, self.local.auth.allows_remote())
                .await
                .map_err(ConnectError::Unreachable)?;
            match self.handshake(stream, &address.host, &secret).await {
                Err(reason) if reason.may_be_wrong_secret() => refused = reason,
                result => return Ok(result?),
            }
        }
        Err(refused.into())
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
        };
        let versions = self.local.compatibility.get();
        handshake::initiate(&channel, &mut reader, secret, hello, versions).await?;
        self.local
            .handshake_limiter
            .record_member_address(channel.stream());
        reader.raise_limits(self.target.class, self.target.class.response_buffer_bytes());
        Ok((channel, reader))
    }

    /// Sends and receives until the connection ends. Returns why it ended.
    async fn exchange_frames(&self, channel: &Channel, reader: Reader) -> String {
        {
            let mut state = self.state.borrow_mut();
            if matches!(*state, LinkState::Closed) {
                return "this node is stopping".to_string();
            }
            *state = LinkState::Up(channel.stream().clone(), Instant::now());
        }
        self.last_response_at.set(CoreInstant::now());
        if self.has_connected_before.replace(true) {
            self.local
                .counters
                .update(|counters| counters.reconnects += 1);
        }
        let written = std::pin::pin!(self.outbox.write_to(channel, &self.local.counters));
        let read = std::pin::pin!(self.read_responses(reader));
        match select(written, read).await {
            Either::Left((Ok(()), _)) => "connection closed".to_string(),
            Either::Left((Err(error), _)) => error.to_string(),
            Either::Right((reason, _)) => reason,
        }
    }

    async fn read_responses(&self, mut reader: Reader) -> String {
        loop {
            match reader.next().await {
                Ok(frame) => {
                    self.last_response_at.set(CoreInstant::now());
                    if let Err(violation) = self.on_response(frame) {
                        let counters = &self.local.counters;
                        counters.update(|counters| counters.protocol_errors += 1);
                        return violation.to_string();
                    }
                }
                Err(error) => return error.to_string(),
            }
        }
    }

    fn on_response(&self, frame: Frame) -> Result<(), FrameError> {
        let result = match frame.kind {
            RESPONSE => Ok(frame.payload),
            REFUSAL => {
                let text = String::from_utf8_lossy(&frame.payload).into_owned();
                Err(CallError::Refused(text))
            }
            kind => return Err(FrameError::UnexpectedKind(kind)),
        };
        // A response without a pending request is ignored.
        if let Some(pending) = self.pending_requests.borrow_mut().remove(&frame.id) {
            if pending.measures_rtt {
                let ns = pending.queued_at.real.elapsed().as_nanos() as u64;
                let mut round_trips = self.local.round_trips.borrow_mut();
                round_trips.entry(self.target.id).or_default().record(ns);
            }
            let _ = pending.response_sender.send(result);
        }
        Ok(())
    }

    /// Handles a lost or failed connection: starts the backoff and fails the pending requests.
    fn on_disconnect(&self, reason: &str) {
        let reason: Rc<str> = format!("{}: {reason}", self.describe_target()).into();
        let pause = Duration::from_millis(self.backoff_ms.get());
        let next_ms = (self.backoff_ms.get() * 2).min(PEER_BACKOFF_MS_MAX);
        self.backoff_ms.set(next_ms);
        let mut state = self.state.borrow_mut();
        if !matches!(*state, LinkState::Closed) {
            *state = LinkState::Down(Instant::now() + pause, reason.clone());
        }
        drop(state);
        let pending = std::mem::take(&mut *self.pending_requests.borrow_mut());
        for request in pending.into_values() {
            let error = match self.outbox.may_have_sent(request.frame_offset) {
                true => CallError::NoResponse(reason.to_string()),
                false => CallError::NotSent(reason.to_string()),
            };
            let _ = request.response_sender.send(Err(error));
        }
        self.outbox.clear();
        tracing::debug!("connection ({:?}) to {reason}", self.target.class);
    }

    /// Closes the connection if the peer has stopped responding, or the link is idle. Returns whether the link can be
    /// removed.
    pub(super) fn close_if_dead_or_idle(&self, now: CoreInstant) -> bool {
        let unused = now - self.last_request_at.get() > Duration::from_millis(PEER_IDLE_MS);
        let stream = match &*self.state.borrow() {
            LinkState::Up(stream, _) => stream.clone(),
            LinkState::Connecting => return false,
            LinkState::Idle | LinkState::Down(..) | LinkState::Closed => return unused,
        };
        let timeout = self.target.class.response_timeout();
        let pending = self.pending_requests.borrow();
        let oldest = pending
            .values()
            .find(|request| !request.no_timeout)
            .map(|request| request.queued_at);
        let silent = now - self.last_response_at.get() > timeout;
        let dead = silent && oldest.is_some_and(|since| now - since > timeout);
        if dead || (unused && pending.is_empty()) {
            stream.shutdown();
        }
        false
    }

    pub(super) fn recent_connect_error(&self) -> Option<ConnectError> {
        let (at, error) = self.connect_failure.borrow().clone()?;
        (at.elapsed() < Duration::from_millis(CONNECT_FAILURE_VALID_MS)).then_some(error)
    }

    pub(super) fn was_used_within(&self, window: Duration) -> bool {
        CoreInstant::now() - self.last_request_at.get() < window
    }

    pub(super) fn is_up(&self) -> bool {
        matches!(*self.state.borrow(), LinkState::Up(..))
    }

    /// Describes the connection, if it is up and the peer's id is known.
    pub(super) fn connection(&self) -> Option<PeerConnection> {
        match (&*self.state.borrow(), self.target.id) {
            (LinkState::Up(_, since), id) if id != 0 => {
                Some(PeerConnection::new(id, true, *since, &self.outbox))
            }
            _ => None,
        }
    }

    pub(super) fn close(&self) {
        let state = self.state.replace(LinkState::Closed);
        self.outbox.close();
        if let LinkState::Up(stream, _) = state {
            stream.shutdown();
        }
    }
}

/// Connects to the first of `addresses` that accepts. Each address but the last gets only a fraction of the connect
/// timeout, so that an address that drops packets cannot use up all of it.
async fn connect_any(addresses: &[SocketAddr], has_credentials: bool) -> Result<Stream, String> {
    let Some((last, others)) = addresses.split_last() else {
        return Err("no known address".to_string());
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
            format!("{error}; a node without a cluster-secret may listen on loopback only")
        }
        _ => error.to_string(),
    })
}

/// Awaits a request's response, or returns the error from queueing it.
pub(super) async fn await_response(
    requested: Result<ResponseReceiver, CallError>,
) -> Result<Bytes, CallError> {
    match requested?.await {
        Ok(response) => response,
        Err(_canceled) => Err(CallError::NoResponse("this node is stopping".into())),
    }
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
}
