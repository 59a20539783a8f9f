//! The peer transport: listens on one port, and keeps one connection to each peer for each connection class (a kind of
//! traffic, such as votes or log entries).
//!
//! A *call* is an RPC between nodes that is not part of Raft. A *link* is an outbound connection that reconnects on
//! demand. A *checkpoint* is a Raft snapshot.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, HashMap};
use std::future::poll_fn;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::LocalBoxFuture;

use crate::base::address::NodeAddress;
use crate::base::error::Fatal;
use crate::base::limits::{PEER_EAGER_COMMIT_WINDOW_MS, PEER_TIMEOUT_CHECK_MS};
use crate::base::metrics::Histogram;
use crate::catalog::{Feature, version};
use crate::net::tls::Credentials;
use crate::raft::Group;
use crate::raft::applier::{Applier, VoteStore};
use crate::raft::group::GroupOptions;
use crate::raft::peers::{NoPeers, RaftTransport};
use crate::raft::types::Vote;
use crate::rt::CoreInstant;
use crate::rt::net::{self, Listener, Stream};
use crate::storage::log::Log;

use super::admission::{ClientAccess, HandshakeLimiter, PeerAuth, PeerAuthSettings, SECRET_HINT};
use super::architecture::Architecture;
use super::callers::{Caller, Callers};
use super::channel::Channel;
use super::checkpoint_receiver::CheckpointReceiver;
use super::connection::Outbox;
use super::connection_class::{ConnectionClass, RequestKind};
use super::counters::{Counters, TransportCounters};
use super::dial::{ConnectError, LinkTarget, LocalNode};
use super::handshake::{Compatibility, PROBE_INCARNATION};
use super::link::{Link, ResponseReceiver, await_response};
use super::repair::RepairState;
use super::repeater::{self, HeartbeatRepeater};
use super::{CallError, PeerHandler};

/// The configuration of a node's transport.
#[derive(Clone)]
pub struct TransportOptions {
    pub node_id: u64,
    /// The host name or IP address at which peers reach this node.
    pub bind_host: String,
    /// If `bind_host` is a wildcard, also listen on the wildcard address of the other IP version (IPv4 or IPv6), if
    /// available.
    pub is_dual_stack: bool,
    /// 0 picks a free port; see [`Transport::peer_port`].
    pub peer_port: u16,
    /// Whether the node is expected to run alone. The transport then listens only on loopback, until remote peers are
    /// allowed or this node sends a request.
    pub is_standalone: bool,
    /// The settings for authenticating peers, such as the cluster's secret.
    pub admission: PeerAuthSettings,
    /// Applies until [`Transport::set_client_access`].
    pub client_access: ClientAccess,
    pub architecture: Architecture,
    /// Enables mutual TLS if it has a configuration for peers. The cluster's secret is still checked.
    pub tls: Arc<Credentials>,
    /// The heartbeat interval, if Raft shares its CPU core with other work. A separate thread then sends the heartbeats
    /// while that core is busy. `None` if Raft has its own core.
    pub shared_core_heartbeat_interval: Option<Duration>,
    /// The folder for the unnamed temporary file of an incoming checkpoint.
    pub scratch_dir: PathBuf,
}

/// Carries requests between this node and its peers. It runs on the same executor as its Raft group. Clones are handles
/// to the same transport.
#[derive(Clone)]
pub struct Transport(pub(super) Rc<TransportState>);

pub(super) struct TransportState {
    pub local: Rc<LocalNode>,
    listeners: RefCell<Vec<Listener>>,
    /// The configured listen address, even while only loopback is bound.
    listen_address: SocketAddr,
    /// The wildcard address of the other IP version. Cleared once binding it has been attempted.
    dual_stack_address: Cell<Option<SocketAddr>>,
    pub links: RefCell<HashMap<LinkTarget, Rc<Link>, foldhash::fast::RandomState>>,
    pub repair: RepairState,
    pub handlers: RefCell<Option<RequestHandlers>>,
    /// Handles calls on a node without a running Raft group.
    pub call_handler_without_group: RefCell<Option<Rc<dyn PeerHandler>>>,
    /// When this node last received a call ([`PeerHandler::call`]) from each node, by node id.
    pub last_call_received_at: RefCell<HashMap<u64, Instant>>,
    /// Connections from peers, by connection id.
    pub inbound: RefCell<HashMap<u64, InboundConnection>>,
    pub callers: RefCell<Callers>,
    pub next_connection_id: Cell<u64>,
    /// The number of inbound connections that this node has rejected. Rate-limits the warning.
    pub rejected_connections: Cell<u64>,
    /// For each node, the id of the newest connection on which it has sent a [fence](super::PeerCall::is_fence). Its
    /// calls on older connections are no longer served.
    pub fences: RefCell<HashMap<u64, u64>>,
    pub checkpoint_receiver: Rc<CheckpointReceiver>,
    /// Sends a leader's heartbeats from a separate thread while this event loop is busy.
    pub repeater: HeartbeatRepeater,
    pub checkpoint_bytes_per_second: Cell<u64>,
    /// See [`RaftTransport::set_waives_lease`].
    pub waives_lease: Cell<bool>,
    stopping: Cell<bool>,
    /// The number of tasks that own a listener or an inbound connection. `stop_waker` is woken when it reaches zero.
    running_tasks: Cell<usize>,
    stop_waker: RefCell<Option<Waker>>,
}

/// A connection that a peer opened to this node.
pub(super) struct InboundConnection {
    pub stream: Stream,
    /// The peer's id and the connection's class; `None` until the peer has authenticated.
    pub peer_id: Option<u64>,
    pub class: Option<ConnectionClass>,
    pub incarnation: u64,
    /// The connection, if the peer was accepted without a secret or a password.
    pub without_secret: Option<Channel>,
    pub accepted_at: Instant,
    /// Queued responses.
    pub outbox: Rc<Outbox>,
}

impl InboundConnection {
    /// The process whose calls the connection carries.
    pub(super) fn caller(&self) -> Option<Caller> {
        if self.class != Some(ConnectionClass::NodeRpc) || self.incarnation == PROBE_INCARNATION {
            return None;
        }
        Some(Caller {
            id: self.peer_id?,
            incarnation: self.incarnation,
        })
    }

    /// Makes the connection end with a reset for as long as this node owes its peer messages.
    pub(super) fn update_reset_on_close(&self, local: &LocalNode) {
        let is_owed = |id| local.owed_nodes.borrow().contains_key(&id);
        let shows_exit = self.class.is_some_and(ConnectionClass::shows_exit);
        (self.stream).set_reset_on_close(shows_exit && self.peer_id.is_some_and(is_owed));
    }
}

/// The handlers for peers' requests.
#[derive(Clone)]
pub(super) struct RequestHandlers {
    pub group: Group,
    pub call_handler: Rc<dyn PeerHandler>,
    /// The leader's vote (term and node id) in the last append that this node acknowledged. That vote is known to be on
    /// disk.
    pub persisted_vote: Rc<Cell<Option<Vote>>>,
    /// The index of the last entry that was acknowledged too early because the simulator injected
    /// [`Bug::AcknowledgeBeforeAppend`](crate::rt::sim::Bug).
    #[cfg(feature = "sim")]
    pub early_ack_index: Rc<Cell<Option<u64>>>,
}

impl Transport {
    /// Starts listening. The calling thread must have a [`Ring`](crate::rt::Ring), its io_uring or epoll driver.
    /// Requests are rejected until [`serve`](Transport::serve) is called.
    ///
    /// # Errors
    /// [`Fatal::Setup`] if the port cannot be bound.
    pub async fn listen(options: TransportOptions) -> Result<Transport, Fatal> {
        let tls = options.tls;
        let (host, port) = (&options.bind_host, options.peer_port);
        let setup =
            |error| Fatal::Setup(format!("cannot listen for peers at {host}:{port}: {error}"));
        let found = net::resolve(host, port).await.map_err(setup)?;
        let no_address = || std::io::Error::from(std::io::ErrorKind::AddrNotAvailable);
        let address = found.first().ok_or_else(no_address).map_err(setup)?;
        let auth = PeerAuth::new(
            options.admission,
            tls.peers().is_some(),
            options.client_access,
        );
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
        let transport = Transport(Rc::new(TransportState {
            checkpoint_receiver: CheckpointReceiver::new(options.scratch_dir, counters.clone()),
            local: Rc::new(LocalNode {
                node_id: options.node_id,
                incarnation: rand::random(),
                owed_nodes: RefCell::default(),
                auth,
                handshake_limiter: Rc::<HandshakeLimiter>::default(),
                tls,
                counters,
                compatibility: Cell::new(Compatibility {
                    supported_version: version::supported(),
                    cluster_version: version::FIRST,
                    architecture: options.architecture,
                }),
                round_trips: RefCell::default(),
                alternate_addresses: RefCell::default(),
                call_failure_reports: RefCell::default(),
            }),
            listeners: RefCell::new(vec![listener.clone()]),
            listen_address: SocketAddr::new(address.ip(), peer_port),
            dual_stack_address: Cell::new(has_second.then(|| SocketAddr::new(other, peer_port))),
            links: RefCell::default(),
            repair: RepairState::default(),
            handlers: RefCell::default(),
            call_handler_without_group: RefCell::default(),
            last_call_received_at: RefCell::default(),
            inbound: RefCell::default(),
            callers: RefCell::default(),
            next_connection_id: Cell::new(0),
            rejected_connections: Cell::new(0),
            fences: RefCell::default(),
            repeater: HeartbeatRepeater::default(),
            checkpoint_bytes_per_second: Cell::new(0),
            waives_lease: Cell::new(false),
            stopping: Cell::new(false),
            running_tasks: Cell::new(0),
            stop_waker: RefCell::new(None),
        }));
        #[cfg(feature = "sim")]
        transport.break_cycles_at_exit();
        crate::rt::spawn(super::inbound::accept_loop(transport.0.clone(), listener));
        if !loopback_only {
            transport.0.listen_dual_stack();
        }
        crate::rt::spawn(close_stale_connections_loop(transport.0.clone()));
        crate::rt::spawn(super::preconnect::keep_connected(transport.0.clone()));
        if let Some(heartbeat) = options.shared_core_heartbeat_interval {
            crate::rt::spawn(repeater::keepalive_loop(transport.0.clone(), heartbeat));
        }
        Ok(transport)
    }

    /// The port that the transport listens on.
    pub fn peer_port(&self) -> u16 {
        self.0.listen_address.port()
    }

    /// Changes the authentication settings for new connections.
    pub fn set_admission(&self, admission: PeerAuthSettings) {
        self.0.local.auth.update(admission);
        self.0.close_unauthorized_connections();
        if self.0.local.auth.allows_remote() {
            self.0.listen_externally();
        }
    }

    /// Call it when the ACL users change.
    pub fn set_client_access(&self, clients: ClientAccess) {
        self.0.local.auth.set_client_access(clients);
        self.0.close_unauthorized_connections();
    }

    /// Whether [`ClientAccess`] decides which new nodes are accepted.
    pub fn relies_on_passwords(&self) -> bool {
        self.0.local.auth.relies_on_passwords()
    }

    /// Whether nodes on other machines can be accepted.
    pub fn accepts_remote_peers(&self) -> bool {
        self.0.local.auth.allows_remote()
    }

    /// Sets the cluster version: the level of features and formats that the cluster uses. Handshakes with nodes that do
    /// not support it fail.
    pub fn set_cluster_version(&self, cluster_version: u16) {
        let versions = &self.0.local.compatibility;
        versions.set(Compatibility {
            cluster_version,
            ..versions.get()
        });
    }

    pub fn cluster_version(&self) -> u16 {
        self.0.local.compatibility.get().cluster_version
    }

    /// Starts passing Raft requests to `group`, and other nodes' calls to `handler`.
    pub fn serve(&self, group: &Group, handler: Rc<dyn PeerHandler>) {
        *self.0.handlers.borrow_mut() = Some(RequestHandlers {
            group: group.clone(),
            call_handler: handler,
            persisted_vote: Rc::default(),
            #[cfg(feature = "sim")]
            early_ack_index: Rc::default(),
        });
        self.0.close_unauthorized_connections();
    }

    /// Starts passing other nodes' calls to `handler`, on a node that runs no group.
    pub fn serve_calls_without_group(&self, handler: Rc<dyn PeerHandler>) {
        self.0.call_handler_without_group.replace(Some(handler));
    }

    /// Sends a request to a node by address, so its id need not be known. Requests to one address arrive in the order
    /// in which they were made. The request is sent even if the future is never polled; dropping the future discards
    /// the response.
    ///
    /// # Errors
    /// [`CallError`] tells whether the request may have arrived. While the node is unreachable, the call fails
    /// immediately. Retrying is up to the caller.
    pub fn call(
        &self,
        to: &NodeAddress,
        request: Bytes,
    ) -> LocalBoxFuture<'static, Result<Bytes, CallError>> {
        self.call_with_encoder(to, |out| out.extend_from_slice(&request))
    }

    /// As [`Transport::call`], but `encode` appends the request directly to the send buffer, before this returns.
    ///
    /// # Errors
    /// As [`Transport::call`].
    pub fn call_with_encoder(
        &self,
        to: &NodeAddress,
        encode: impl FnOnce(&mut Vec<u8>),
    ) -> LocalBoxFuture<'static, Result<Bytes, CallError>> {
        self.call_with_class(ConnectionClass::NodeRpc, to, encode)
    }

    /// As [`Transport::call`], but on the separate connection for replicating eventually consistent databases.
    ///
    /// # Errors
    /// As [`Transport::call`].
    pub fn call_on_eventual_consistency_connection(
        &self,
        to: &NodeAddress,
        request: Bytes,
    ) -> LocalBoxFuture<'static, Result<Bytes, CallError>> {
        self.call_with_class(ConnectionClass::EventualDatabases, to, |out| {
            out.extend_from_slice(&request)
        })
    }

    /// As [`Transport::call_with_encoder`], but on the separate connection for bulk data between groups.
    ///
    /// # Errors
    /// As [`Transport::call`].
    pub fn call_on_move_connection(
        &self,
        to: &NodeAddress,
        encode: impl FnOnce(&mut Vec<u8>),
    ) -> LocalBoxFuture<'static, Result<Bytes, CallError>> {
        let class = match Feature::MoveConnection.is_in(self.cluster_version()) {
            true => ConnectionClass::MovePieces,
            false => ConnectionClass::NodeRpc,
        };
        self.call_with_class(class, to, encode)
    }

    fn call_with_class(
        &self,
        class: ConnectionClass,
        to: &NodeAddress,
        encode: impl FnOnce(&mut Vec<u8>),
    ) -> LocalBoxFuture<'static, Result<Bytes, CallError>> {
        let target = LinkTarget::for_calls(to, class);
        let requested = self.request(target, RequestKind::NodeRpc, encode);
        Box::pin(await_response(requested))
    }

    /// Whether `node_id` is this node or has a connection with it, in either direction. A process that exits closes its
    /// connections immediately; after a machine or network failure they stay open for a while.
    pub fn is_connected(&self, node_id: u64) -> bool {
        let accepted = self.0.inbound.borrow();
        let links = self.0.links.borrow();
        node_id == self.0.local.node_id
            || accepted
                .values()
                .any(|connection| connection.peer_id == Some(node_id))
            || links
                .iter()
                .any(|(target, link)| target.id == node_id && link.is_up())
    }

    /// Why this node cannot connect to `node_id`. `None` if it can, or has not tried lately.
    pub fn connect_error(&self, node_id: u64) -> Option<ConnectError> {
        let links = self.0.links.borrow();
        let links = links
            .iter()
            .filter(|(target, _)| target.id == node_id)
            .map(|(_, link)| link);
        let is_up = links.clone().any(|link| link.is_up());
        links
            .filter_map(|link| link.recent_connect_error())
            .max()
            .filter(|_| !is_up)
    }

    /// The reason of a [`ConnectError::Handshake`].
    pub fn handshake_error(&self, node_id: u64) -> Option<String> {
        match self.connect_error(node_id)? {
            ConnectError::Handshake(reason) => Some(reason),
            ConnectError::Unreachable(_) => None,
        }
    }

    /// Sets alternative addresses to try for members whose address may have changed, keyed by node id and the address
    /// that the Raft membership records. The handshake verifies the id of the node at such an address.
    pub fn set_alternate_addresses(&self, moved: HashMap<(u64, NodeAddress), NodeAddress>) {
        *self.0.local.alternate_addresses.borrow_mut() = moved;
    }

    pub fn counters(&self) -> TransportCounters {
        self.0.local.counters.snapshot()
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
        let accepted = std::mem::take(&mut *self.0.inbound.borrow_mut());
        accepted
            .values()
            .for_each(|connection| connection.stream.shutdown());
        // Break the reference cycle between the group and this transport.
        self.0.handlers.borrow_mut().take();
        self.0.checkpoint_receiver.discard();
        self.0.repeater.stop();
        poll_fn(|context| match self.0.running_tasks.get() {
            0 => Poll::Ready(()),
            _ => {
                *self.0.stop_waker.borrow_mut() = Some(context.waker().clone());
                Poll::Pending
            }
        })
        .await;
    }

    #[cfg(feature = "sim")]
    fn break_cycles_at_exit(&self) {
        let state = self.0.clone();
        crate::rt::sim::at_exit(move || {
            drop((
                state.handlers.take(),
                state.call_handler_without_group.take(),
            ));
            drop((state.links.take(), state.inbound.take()));
        });
    }

    pub(super) fn request(
        &self,
        target: LinkTarget,
        kind: RequestKind,
        write_payload: impl FnOnce(&mut Vec<u8>),
    ) -> Result<ResponseReceiver, CallError> {
        if self.0.is_stopping() {
            return Err(CallError::NotSent("this node is stopping".into()));
        }
        self.0.link(target).request(kind, write_payload)
    }
}

impl TransportState {
    pub(super) fn is_stopping(&self) -> bool {
        self.stopping.get()
    }

    /// The link to `target`, created if needed.
    pub(super) fn link(self: &Rc<Self>, target: LinkTarget) -> Rc<Link> {
        if let Some(link) = self.links.borrow().get(&target) {
            return link.clone();
        }
        // The peer must be able to connect back to this node.
        self.listen_externally();
        let link = Link::new(self.local.clone(), target.clone());
        self.links.borrow_mut().insert(target, link.clone());
        link
    }

    pub(super) fn is_leader(&self) -> bool {
        let serving = self.handlers.borrow();
        serving
            .as_ref()
            .is_some_and(|serving| serving.group.is_leader())
    }

    /// The destinations for the heartbeat thread's connections: one for each member that this node has a link to. Links
    /// outlast membership, such as those to the group that this node has left in a split.
    pub(super) fn heartbeat_targets(&self) -> BTreeSet<LinkTarget> {
        let links = self.links.borrow();
        let serving = self.handlers.borrow();
        let is_member = |id| {
            serving
                .as_ref()
                .is_some_and(|serving| serving.group.has_member(id))
        };
        let members = links.keys().filter(|target| is_member(target.id));
        let followers = members.map(|target| LinkTarget {
            class: ConnectionClass::Votes,
            ..target.clone()
        });
        followers.collect()
    }

    /// Also listens on the other IP version's wildcard address, if dual stack is enabled.
    fn listen_dual_stack(self: &Rc<Self>) {
        let Some(address) = self
            .dual_stack_address
            .take()
            .filter(|_| !self.is_stopping())
        else {
            return;
        };
        match Listener::bind_shared(address) {
            Ok(listener) => {
                self.listeners.borrow_mut().push(listener.clone());
                crate::rt::spawn(super::inbound::accept_loop(self.clone(), listener));
            }
            Err(error) if error.raw_os_error() == Some(libc::EAFNOSUPPORT) => {}
            Err(error) => tracing::error!("cannot listen for peers at {address}: {error}"),
        }
    }

    /// Listens at the configured address, if only loopback was bound so far.
    fn listen_externally(self: &Rc<Self>) {
        self.listen_dual_stack();
        let address = self.listen_address;
        let is_bound = |listener: &Listener| listener.address().is_ok_and(|at| at == address);
        if self.is_stopping() || self.listeners.borrow().iter().any(is_bound) {
            return;
        }
        // The wildcard address overlaps with the loopback address, which is already bound, so the port must be shared.
        let listener = match address.ip().is_unspecified() {
            true => Listener::bind_shared(address),
            false => Listener::bind(address),
        };
        match listener {
            Ok(listener) => {
                self.listeners.borrow_mut().push(listener.clone());
                crate::rt::spawn(super::inbound::accept_loop(self.clone(), listener));
            }
            Err(error) => tracing::error!("cannot listen for peers at {address}: {error}"),
        }
    }
}

/// Counts a task in `running_tasks` until this guard is dropped, so that [`Transport::stop`] waits for the task.
pub(super) struct TaskGuard(Rc<TransportState>);

impl TaskGuard {
    pub(super) fn new(shared: &Rc<TransportState>) -> Self {
        shared.running_tasks.set(shared.running_tasks.get() + 1);
        TaskGuard(shared.clone())
    }
}

impl Drop for TaskGuard {
    fn drop(&mut self) {
        self.0.running_tasks.set(self.0.running_tasks.get() - 1);
        if self.0.running_tasks.get() == 0
            && let Some(stopped) = self.0.stop_waker.borrow_mut().take()
        {
            stopped.wake();
        }
    }
}

/// Periodically closes dead and idle connections and repairs links, until the transport stops.
async fn close_stale_connections_loop(shared: Rc<TransportState>) {
    while !shared.is_stopping() {
        crate::rt::sleep(Duration::from_millis(PEER_TIMEOUT_CHECK_MS)).await;
        let now = CoreInstant::now();
        let mut links = shared.links.borrow_mut();
        links.retain(|_, link| !link.close_if_dead_or_idle(now));
        drop(links);
        shared.repair_links(now.real);
        let oldest = shared.inbound.borrow().keys().min().copied();
        let is_needed = |fence: &u64| oldest.is_some_and(|oldest| oldest < *fence);
        shared
            .fences
            .borrow_mut()
            .retain(|_, fence| is_needed(fence));
        let now = now.real;
        shared.checkpoint_receiver.discard_if_idle(now);
        let window = Duration::from_millis(PEER_EAGER_COMMIT_WINDOW_MS);
        let mut last_calls = shared.last_call_received_at.borrow_mut();
        last_calls.retain(|_, at| now.saturating_duration_since(*at) < window);
    }
}

impl Group {
    /// Starts this node's member of a Raft group; see [`start_with`](Group::start_with). It sends requests through
    /// `transport`, and receives them once [`serve`](Transport::serve) is called.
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
        let peers: Rc<dyn RaftTransport> = match transport {
            Some(transport) => Rc::new(transport),
            None => Rc::new(NoPeers),
        };
        Self::start_with(options, log, votes, applier, peers).await
    }
}
