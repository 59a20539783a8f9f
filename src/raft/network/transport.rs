//! The transport: one port, lanes to every peer.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, HashMap};
use std::future::poll_fn;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::LocalBoxFuture;

use crate::base::address::NodeAddress;
use crate::base::error::Fatal;
use crate::base::limits::{PEER_AWAITS_COMMITS_MS, PEER_SWEEP_MS};
use crate::base::metrics::Histogram;
use crate::catalog::version;
use crate::raft::Group;
use crate::raft::applier::{Applier, VoteStore};
use crate::raft::group::GroupOptions;
use crate::raft::peers::{NoPeers, Peers};
use crate::raft::types::Vote;
use crate::rt::CoreInstant;
use crate::rt::net::{self, Listener, Stream};
use crate::storage::log::Log;

use super::admission::{Admission, HandshakeLimiter, PeerAuth, SECRET_HINT};
use super::architecture::Architecture;
use super::channel::{PeerCertificates, Tls};
use super::connection::Outbox;
use super::counters::{Counters, TransportCounters};
use super::handshake::Versions;
use super::lane::{Kind, Lane};
use super::link::{Link, LocalNode, ResponseReceiver, Target, await_response};
use super::receiving::Receiver;
use super::repeater::{self, Repeater};
use super::{CallError, PeerHandler};

/// The configuration of a node's transport.
#[derive(Clone)]
pub struct TransportOptions {
    pub node_id: u64,
    /// The host, a name or an address, at which peers reach this node.
    pub bind: String,
    /// If `bind` is a wildcard, also listen on the other IP version's wildcard, if available.
    pub is_dual_stack: bool,
    /// 0 picks a free port; see [`Transport::peer_port`].
    pub peer_port: u16,
    /// No other node is expected. The transport listens only on loopback, until remote peers are allowed or this node
    /// sends a request.
    pub is_standalone: bool,
    pub admission: Admission,
    pub architecture: Architecture,
    /// Enables mutual TLS. The secret is still checked.
    pub certificates: Option<PeerCertificates>,
    /// The heartbeat interval if Raft shares its core with other work, which enables the heartbeat thread. `None` if
    /// Raft has its own core.
    pub shared_core: Option<Duration>,
    /// The folder for the unnamed temporary file of an incoming checkpoint.
    pub scratch: PathBuf,
}

/// Carries requests between this node and its peers. Lives on one executor, that of its group;
/// clones share it.
#[derive(Clone)]
pub struct Transport(pub(super) Rc<Shared>);

pub(super) struct Shared {
    pub local: Rc<LocalNode>,
    listeners: RefCell<Vec<Listener>>,
    /// The configured listen address, even while only loopback is bound.
    address: SocketAddr,
    /// The other IP version's wildcard, until binding it has been attempted.
    second_address: Cell<Option<SocketAddr>>,
    pub links: RefCell<HashMap<Target, Rc<Link>>>,
    pub serving: RefCell<Option<Serving>>,
    /// Handles calls on a node without a running group.
    pub fallback_handler: RefCell<Option<Rc<dyn PeerHandler>>>,
    /// When each node last called this one ([`PeerHandler::call`]).
    pub last_calls: RefCell<HashMap<u64, Instant>>,
    /// Connections from peers, by number.
    pub accepted: RefCell<HashMap<u64, Accepted>>,
    pub accepted_next: Cell<u64>,
    pub receiver: Rc<Receiver>,
    pub repeater: Repeater,
    pub checkpoint_bytes_per_second: Cell<u64>,
    stopping: Cell<bool>,
    /// The number of tasks that hold the port or an inbound connection, and the waker for when none is left.
    running: Cell<usize>,
    stopped: RefCell<Option<Waker>>,
}

/// A connection that a peer made.
pub(super) struct Accepted {
    pub stream: Stream,
    /// The peer's id; `None` until it has authenticated.
    pub from: Option<u64>,
    pub since: Instant,
    /// Queued responses.
    pub outbox: Rc<Outbox>,
}

/// The handlers for peers' requests.
#[derive(Clone)]
pub(super) struct Serving {
    pub group: Group,
    pub handler: Rc<dyn PeerHandler>,
    /// The vote of the last acknowledged append, which is therefore on disk.
    pub persisted_vote: Rc<Cell<Option<Vote>>>,
    /// The last entry that [`Bug::AcknowledgeBeforeCommit`](crate::rt::sim::Bug) acknowledged.
    #[cfg(feature = "sim")]
    pub acknowledged_early: Rc<Cell<Option<u64>>>,
}

impl Transport {
    /// Starts listening. The executor's core must have a [`Ring`](crate::rt::Ring). Requests are rejected until
    /// [`serve`](Transport::serve) is called.
    ///
    /// # Errors
    /// [`Fatal::Setup`] if the port cannot be bound or the certificates are unusable.
    pub async fn listen(options: TransportOptions) -> Result<Transport, Fatal> {
        let tls = options.certificates.as_ref().map(Tls::read).transpose();
        let tls = tls.map_err(|error| Fatal::Setup(format!("TLS between nodes: {error}")))?;
        let (host, port) = (&options.bind, options.peer_port);
        let setup =
            |error| Fatal::Setup(format!("cannot listen for peers at {host}:{port}: {error}"));
        let found = net::resolve(host, port).await.map_err(setup)?;
        let no_address = || std::io::Error::from(std::io::ErrorKind::AddrNotAvailable);
        let address = found.first().ok_or_else(no_address).map_err(setup)?;
        let auth = PeerAuth::new(options.admission, tls.is_some());
        let (loopback, other): (IpAddr, IpAddr) = match address.ip() {
            IpAddr::V4(_) => (Ipv4Addr::LOCALHOST.into(), Ipv6Addr::UNSPECIFIED.into()),
            IpAddr::V6(_) => (Ipv6Addr::LOCALHOST.into(), Ipv4Addr::UNSPECIFIED.into()),
        };
        let has_second = options.is_dual_stack && address.ip().is_unspecified();
        let loopback_only =
            options.is_standalone && !auth.allows_remote() && !address.ip().is_loopback();
        let first = match loopback_only {
            true => loopback,
            false => address.ip(),
        };
        let listener = Listener::bind(SocketAddr::new(first, port)).map_err(setup)?;
        let peer_port = listener.address().map_err(setup)?.port();
        if first != address.ip() {
            tracing::info!(
                "remote peers cannot connect to this node: to run a cluster, {SECRET_HINT}"
            );
        }
        let counters = Rc::new(Counters::default());
        let transport = Transport(Rc::new(Shared {
            receiver: Receiver::new(options.scratch, counters.clone()),
            local: Rc::new(LocalNode {
                node_id: options.node_id,
                auth,
                handshakes: Rc::<HandshakeLimiter>::default(),
                tls,
                counters,
                versions: Cell::new(Versions {
                    supported: version::supported(),
                    cluster: version::FIRST,
                    architecture: options.architecture,
                }),
                round_trips: RefCell::default(),
                moved: RefCell::default(),
            }),
            listeners: RefCell::new(vec![listener.clone()]),
            address: SocketAddr::new(address.ip(), peer_port),
            second_address: Cell::new(has_second.then(|| SocketAddr::new(other, peer_port))),
            links: RefCell::default(),
            serving: RefCell::default(),
            fallback_handler: RefCell::default(),
            last_calls: RefCell::default(),
            accepted: RefCell::default(),
            accepted_next: Cell::new(0),
            repeater: Repeater::default(),
            checkpoint_bytes_per_second: Cell::new(0),
            stopping: Cell::new(false),
            running: Cell::new(0),
            stopped: RefCell::new(None),
        }));
        crate::rt::spawn(super::serving::accept(transport.0.clone(), listener));
        if !loopback_only {
            transport.0.open_second();
        }
        crate::rt::spawn(sweep(transport.0.clone()));
        crate::rt::spawn(super::warm::keep_connected(transport.0.clone()));
        if let Some(heartbeat) = options.shared_core {
            crate::rt::spawn(repeater::run_keepalive(transport.0.clone(), heartbeat));
        }
        Ok(transport)
    }

    /// The port that the transport listens on.
    pub fn peer_port(&self) -> u16 {
        self.0.address.port()
    }

    /// Changes the authentication settings for new connections.
    pub fn set_admission(&self, admission: Admission) {
        self.0.local.auth.update(admission);
        if self.0.local.auth.allows_remote() {
            self.0.open();
        }
    }

    /// Sets the cluster version. Handshakes with nodes that do not support it fail.
    pub fn set_cluster_version(&self, cluster: u16) {
        let versions = &self.0.local.versions;
        versions.set(Versions {
            cluster,
            ..versions.get()
        });
    }

    /// Starts passing Raft requests to `group`, and other nodes' calls to `handler`.
    pub fn serve(&self, group: &Group, handler: Rc<dyn PeerHandler>) {
        *self.0.serving.borrow_mut() = Some(Serving {
            group: group.clone(),
            handler,
            persisted_vote: Rc::default(),
            #[cfg(feature = "sim")]
            acknowledged_early: Rc::default(),
        });
    }

    /// Starts passing other nodes' calls to `handler`, on a node that runs no group.
    pub fn serve_calls(&self, handler: Rc<dyn PeerHandler>) {
        self.0.fallback_handler.replace(Some(handler));
    }

    /// Sends a request to a node by address, so its id need not be known. Requests to one address arrive in call order.
    /// The request is sent even if the future is never polled; dropping the future discards the response.
    ///
    /// # Errors
    /// [`CallError`] tells whether the request may have arrived. While the node is unreachable, the call fails
    /// immediately. Retrying is up to the caller.
    pub fn call(
        &self,
        to: &NodeAddress,
        request: Bytes,
    ) -> LocalBoxFuture<'static, Result<Bytes, CallError>> {
        self.call_with(to, |out| out.extend_from_slice(&request))
    }

    /// As [`Transport::call`], but `encode` appends the request directly to the send buffer, before this returns.
    ///
    /// # Errors
    /// As [`Transport::call`].
    pub fn call_with(
        &self,
        to: &NodeAddress,
        encode: impl FnOnce(&mut Vec<u8>),
    ) -> LocalBoxFuture<'static, Result<Bytes, CallError>> {
        self.call_on(Lane::Node, to, encode)
    }

    /// As [`Transport::call`], but on the lane for eventual databases, which is isolated from other traffic.
    ///
    /// # Errors
    /// As [`Transport::call`].
    pub fn call_eventual(
        &self,
        to: &NodeAddress,
        request: Bytes,
    ) -> LocalBoxFuture<'static, Result<Bytes, CallError>> {
        self.call_on(Lane::Eventual, to, |out| out.extend_from_slice(&request))
    }

    fn call_on(
        &self,
        lane: Lane,
        to: &NodeAddress,
        encode: impl FnOnce(&mut Vec<u8>),
    ) -> LocalBoxFuture<'static, Result<Bytes, CallError>> {
        let target = Target {
            id: 0,
            address: to.clone(),
            lane,
        };
        let requested = self.request(target, Kind::Call, encode);
        Box::pin(await_response(requested))
    }

    /// Whether there is a connection to or from a node, or it is this one. A process that ends closes its connections at
    /// once; a machine or a network that fails leaves them for a while.
    pub fn is_connected(&self, node_id: u64) -> bool {
        let accepted = self.0.accepted.borrow();
        let links = self.0.links.borrow();
        node_id == self.0.local.node_id
            || accepted.values().any(|one| one.from == Some(node_id))
            || links
                .iter()
                .any(|(target, link)| target.id == node_id && link.is_up())
    }

    /// Sets alternative addresses to try for members that may have moved, by id and membership address. The handshake
    /// verifies their identity.
    pub fn set_moved(&self, moved: HashMap<(u64, NodeAddress), NodeAddress>) {
        *self.0.local.moved.borrow_mut() = moved;
    }

    pub fn counters(&self) -> TransportCounters {
        self.0.local.counters.read()
    }

    /// Heartbeat round-trip times by node id, since startup.
    pub fn round_trips(&self) -> Vec<(u64, Histogram)> {
        let trips = self.0.local.round_trips.borrow();
        trips
            .iter()
            .map(|(id, trips)| (*id, trips.clone()))
            .collect()
    }

    /// Sets the rate limit for sending checkpoints, from the next chunk on. 0 is unlimited.
    pub fn set_checkpoint_bytes_per_second(&self, bytes_per_second: u64) {
        self.0.checkpoint_bytes_per_second.set(bytes_per_second);
    }

    /// Closes all connections and listeners. Pending requests fail. The port is free once this resolves.
    pub async fn stop(&self) {
        self.0.stopping.set(true);
        let listeners = std::mem::take(&mut *self.0.listeners.borrow_mut());
        listeners.iter().for_each(Listener::close);
        let links = std::mem::take(&mut *self.0.links.borrow_mut());
        links.values().for_each(|link| link.close());
        let accepted = std::mem::take(&mut *self.0.accepted.borrow_mut());
        accepted.values().for_each(|one| one.stream.shutdown());
        // Break the reference cycle between the group and this transport.
        self.0.serving.borrow_mut().take();
        self.0.receiver.discard();
        self.0.repeater.stop();
        poll_fn(|context| match self.0.running.get() {
            0 => Poll::Ready(()),
            _ => {
                *self.0.stopped.borrow_mut() = Some(context.waker().clone());
                Poll::Pending
            }
        })
        .await;
    }

    pub(super) fn request(
        &self,
        target: Target,
        kind: Kind,
        write_payload: impl FnOnce(&mut Vec<u8>),
    ) -> Result<ResponseReceiver, CallError> {
        if self.0.is_stopping() {
            return Err(CallError::NotSent("this node is stopping".into()));
        }
        self.0.link(target).request(kind, write_payload)
    }
}

impl Shared {
    pub(super) fn is_stopping(&self) -> bool {
        self.stopping.get()
    }

    /// The link to `target`, created if needed.
    pub(super) fn link(self: &Rc<Self>, target: Target) -> Rc<Link> {
        if let Some(link) = self.links.borrow().get(&target) {
            return link.clone();
        }
        // The peer must be able to connect back to this node.
        self.open();
        let link = Link::new(self.local.clone(), target.clone());
        self.links.borrow_mut().insert(target, link.clone());
        link
    }

    pub(super) fn leads(&self) -> bool {
        let serving = self.serving.borrow();
        serving
            .as_ref()
            .is_some_and(|serving| serving.group.is_leader())
    }

    /// The heartbeat lane of each member that this node has a link to.
    pub(super) fn followers(&self) -> BTreeSet<Target> {
        let links = self.links.borrow();
        let members = links.keys().filter(|target| target.id != 0);
        let followers = members.map(|target| Target {
            lane: Lane::Votes,
            ..target.clone()
        });
        followers.collect()
    }

    /// Listens on the other IP version too, if that is wanted.
    fn open_second(self: &Rc<Self>) {
        let Some(address) = self.second_address.take().filter(|_| !self.is_stopping()) else {
            return;
        };
        match Listener::share(address) {
            Ok(listener) => {
                self.listeners.borrow_mut().push(listener.clone());
                crate::rt::spawn(super::serving::accept(self.clone(), listener));
            }
            Err(error) if error.raw_os_error() == Some(libc::EAFNOSUPPORT) => {}
            Err(error) => tracing::error!("cannot listen for peers at {address}: {error}"),
        }
    }

    /// Listens at the configured address, if only loopback was bound so far.
    fn open(self: &Rc<Self>) {
        self.open_second();
        let address = self.address;
        let is_bound = |listener: &Listener| listener.address().is_ok_and(|at| at == address);
        if self.is_stopping() || self.listeners.borrow().iter().any(is_bound) {
            return;
        }
        // The wildcard overlaps with loopback, which is already bound.
        let listener = match address.ip().is_unspecified() {
            true => Listener::share(address),
            false => Listener::bind(address),
        };
        match listener {
            Ok(listener) => {
                self.listeners.borrow_mut().push(listener.clone());
                crate::rt::spawn(super::serving::accept(self.clone(), listener));
            }
            Err(error) => tracing::error!("cannot listen for peers at {address}: {error}"),
        }
    }
}

/// Counts a task as running until it is dropped.
pub(super) struct TaskGuard(Rc<Shared>);

impl TaskGuard {
    pub(super) fn new(shared: &Rc<Shared>) -> Self {
        shared.running.set(shared.running.get() + 1);
        TaskGuard(shared.clone())
    }
}

impl Drop for TaskGuard {
    fn drop(&mut self) {
        self.0.running.set(self.0.running.get() - 1);
        if self.0.running.get() == 0
            && let Some(stopped) = self.0.stopped.borrow_mut().take()
        {
            stopped.wake();
        }
    }
}

/// Periodically closes dead and idle connections, until the transport stops.
async fn sweep(shared: Rc<Shared>) {
    while !shared.is_stopping() {
        crate::rt::sleep(Duration::from_millis(PEER_SWEEP_MS)).await;
        let now = CoreInstant::now();
        let mut links = shared.links.borrow_mut();
        links.retain(|_, link| !link.sweep(now));
        drop(links);
        let now = now.real;
        shared.receiver.sweep(now);
        let window = Duration::from_millis(PEER_AWAITS_COMMITS_MS);
        let mut last_calls = shared.last_calls.borrow_mut();
        last_calls.retain(|_, at| now.saturating_duration_since(*at) < window);
    }
}

impl Group {
    /// Starts this member; see [`start_with`](Group::start_with). It sends requests through `transport`, and receives
    /// them once [`serve`](Transport::serve) is called.
    ///
    /// # Errors
    /// [`Fatal::Corrupt`] if the log, vote and checkpoint are inconsistent; [`Fatal::Setup`] if the options are
    /// invalid.
    pub async fn start(
        options: GroupOptions,
        log: Rc<dyn Log>,
        votes: Rc<dyn VoteStore>,
        applier: Rc<dyn Applier>,
        transport: Option<Transport>,
    ) -> Result<Group, Fatal> {
        let peers: Rc<dyn Peers> = match transport {
            Some(transport) => Rc::new(transport),
            None => Rc::new(NoPeers),
        };
        Self::start_with(options, log, votes, applier, peers).await
    }
}
