//! The application's handle to its embedded node.

use std::fmt;
use std::io;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Waker;

use crate::base::error::{ErrorCode, Fatal, REMOVED_MESSAGE, Unavailable};
use crate::base::slot::{SlotRange, shard_of, slot_of};
use crate::command::Spec;
use crate::data::acl::Users;
use crate::features::changes::group_of_position;
use crate::net::resp::Args;
use crate::node::ClusterView;
use crate::server::assembly::{self, Ending, NodeHandle, Parts, Running};
use crate::server::inprocess::{Call, CallOrigin, CallQueue, Calls, Error, Request};
use crate::server::socket::ConnectionEvents;

use super::builder::Builder;
use super::changes::Changes;
use super::directory::BusyDirectory;
use super::ready::Ready;
use super::session::Session;
use super::watch::Watch;

/// A node embedded in this process, with its event-loop threads (cores), Raft log and data. It runs standalone or as a
/// member of a cluster.
///
/// A `Node` is a handle that is cheap to clone and usable from any thread. Dropping the last handle and the last
/// [`Session`] requests a shutdown, and a node that this process then starts in the same directory waits for its end.
/// To wait for it yourself, such as before the process exits, use [`Node::stop`].
#[derive(Clone)]
pub struct Node(
    Arc<NodeHandle>,
    #[expect(dead_code, reason = "held for its `Drop`")] Option<Arc<Ownership>>,
);

/// Stops the node when it is dropped.
struct Ownership(Arc<NodeHandle>);

impl Drop for Ownership {
    fn drop(&mut self) {
        request_stop(&self.0);
    }
}

fn request_stop(handle: &NodeHandle) {
    let busy = BusyDirectory::for_stop(&handle.directory);
    handle.lifecycle.on_exit(Box::new(move || drop(busy)));
    handle.stop();
}

/// Starts a node without a supervisor thread: the caller waits for it with [`Running::wait`]. The node accepts commands
/// immediately, and replies to them once it is ready.
///
/// # Errors
/// The data directory cannot be used, or the process has run out of file descriptors or threads.
pub fn start(parts: Parts) -> Result<(Node, Running), Fatal> {
    let (handle, running) = assembly::start(parts)?;
    let handle = Arc::new(handle);
    Ok((
        Node(handle.clone(), Some(Arc::new(Ownership(handle)))),
        running,
    ))
}

impl Node {
    /// Waits until all event-loop threads are running.
    ///
    /// # Errors
    /// The node exited during startup.
    pub(super) fn wait_started(&self) -> Result<(), Fatal> {
        self.0.lifecycle.wait_started(self.0.layout.cores)
    }

    /// A handle that does not keep the node running.
    pub(super) fn without_ownership(&self) -> Node {
        Node(self.0.clone(), None)
    }

    /// Runs `cleanup` when the node has stopped, before any [`Ending`] resolves.
    pub(in crate::api) fn on_exit(&self, cleanup: impl FnOnce() + Send + 'static) {
        self.0.lifecycle.on_exit(Box::new(cleanup));
    }

    /// The CPUs for the node's threads other than its cores. Empty if it is not pinned.
    pub(in crate::api) fn background_cpus(&self) -> &[usize] {
        &self.0.background_cpus
    }

    /// Returns a builder with the default settings.
    pub fn builder() -> Builder {
        Builder::default()
    }

    /// Executes a command, given as its name and arguments. All server commands are allowed, except those that act on a
    /// connection (`QUIT`, `CLIENT REPLY`) or the process (`SHUTDOWN`), or that need a [`Session`] (such as `MULTI` and
    /// `SELECT`).
    ///
    /// Concurrent commands are unordered. A command sent after another has completed is ordered after it; at
    /// consistency level `linearizable`, this also holds across nodes. Costs O(argument bytes) on the calling thread,
    /// plus the command's own cost on the event-loop thread that executes it.
    pub fn execute<I>(&self, args: I) -> Call
    where
        I: IntoIterator<Item: AsRef<[u8]>>,
    {
        self.new_call(Request::new(args))
    }

    fn new_call(&self, request: Result<Request, Error>) -> Call {
        let checked = request.and_then(|mut request| {
            let spec = request.validate(false)?;
            Ok((request, spec))
        });
        match checked {
            Ok((request, spec)) => {
                let queue = self.queue_for_request(&request, spec).clone();
                Call::new(CallOrigin::Standalone(queue), request)
            }
            Err(error) => Call::refused(error),
        }
    }

    /// Sends several commands together, in no particular order: see [`Calls`].
    pub fn execute_all<I>(&self, commands: I) -> Calls
    where
        I: IntoIterator<Item: IntoIterator<Item: AsRef<[u8]>>>,
    {
        let (layout, is_partitioned) = (&self.0.layout, self.is_partitioned());
        let lane_of = |spec: &Spec, args: Args<'_>| match spec.is_single_key() {
            // The commands of one call wait for each other, and one group's outage must not hold up the rest.
            _ if is_partitioned => None,
            _ if layout.shards == 1 => Some(0),
            true => Some(layout.core_of(shard_of(slot_of(args.get(1)), layout.shards))),
            false => Some(layout.cores),
        };
        Calls::of_commands(commands, lane_of, |request| self.new_call(request))
    }

    /// Picks the queue of the core that owns the command's key, so that a read needs no cross-core hop.
    fn queue_for_request(&self, request: &Request, spec: Option<&Spec>) -> &Arc<CallQueue> {
        let shards = self.0.layout.shards;
        let shard = match spec {
            _ if shards == 1 => 0,
            Some(spec) if spec.is_single_key() => shard_of(slot_of(request.args().get(1)), shards),
            _ => self.next_shard_round_robin(),
        };
        &self.0.queues[self.0.layout.core_of(shard)]
    }

    fn next_shard_round_robin(&self) -> usize {
        self.0.next_shard.fetch_add(1, Ordering::Relaxed) % self.0.layout.shards
    }

    /// Opens a session, which provides ordered execution of commands, transactions, and its own durability and
    /// consistency levels.
    pub fn session(&self) -> Session {
        self.session_on_shard(self.next_shard_round_robin())
    }

    /// A session for one of many short requests on a thread. `key` is that of its commands, if they have only one.
    pub(in crate::api) fn session_for_request(&self, key: Option<&[u8]>) -> Session {
        let shard = match key {
            Some(key) => shard_of(slot_of(key), self.0.layout.shards),
            None => self.next_shard_round_robin(),
        };
        let queue = &self.0.queues[self.0.layout.core_of(shard)];
        Session::new(self.clone(), queue.clone(), true)
    }

    pub(super) fn session_per_shard(&self) -> impl Iterator<Item = Session> {
        (0..self.0.layout.shards).map(|shard| self.session_on_shard(shard))
    }

    fn session_on_shard(&self, shard: usize) -> Session {
        let core = self.0.layout.core_of(shard);
        Session::new(self.clone(), self.0.queues[core].clone(), false)
    }

    /// Opens a client connection over a socket pair, for commands with more than one reply (`SUBSCRIBE`, `MONITOR`). It
    /// starts in RESP2, as the default user. `CLIENT LIST` shows `name` as its address. The node closes it on shutdown.
    ///
    /// # Errors
    /// The process has run out of file descriptors.
    pub fn connect(&self, name: &str) -> io::Result<UnixStream> {
        let (client_end, server_end) = UnixStream::pair()?;
        let core = self.0.layout.core_of(self.next_shard_round_robin());
        self.0.handoffs[core].push_unix(server_end.into(), name);
        Ok(client_end)
    }

    /// Like [`Node::connect`], for a connection that needs no password.
    pub(super) fn connect_as_application(&self) -> io::Result<UnixStream> {
        let (client_end, server_end) = UnixStream::pair()?;
        let core = self.0.layout.core_of(self.next_shard_round_robin());
        self.0.handoffs[core].push_application(server_end.into());
        Ok(client_end)
    }

    /// Tells this node from the others of the process, for as long as a handle exists.
    pub(super) fn address_in_memory(&self) -> usize {
        Arc::as_ptr(&self.0).addr()
    }

    pub(super) fn is_eventual_database(&self, db: u8) -> bool {
        self.0.node_state.eventual_db_mask() >> db & 1 != 0
    }

    pub(crate) fn tls(&self) -> Arc<crate::net::tls::Credentials> {
        self.0.node_state.tls.clone()
    }

    /// Returns a recent snapshot of the ACL users and their rules.
    pub fn users(&self) -> Arc<Users> {
        self.0.node_state.users()
    }

    /// Waits until this node can serve requests: it has its data, it is the leader or in contact with one, a
    /// `linearizable` read succeeds, and its eventually consistent databases are loaded. It logs why it is waiting
    /// every ten seconds. [`Ready::timeout`] limits the wait, and returns that reason.
    pub fn ready(&self) -> Ready {
        Ready::new(self.clone())
    }

    /// Whether the node is catching up after its start, or has not loaded the replicated settings and ACL users yet.
    /// Clients may then get `-LOADING` even though the application's reads succeed. The result may be slightly stale.
    pub(crate) fn is_loading(&self) -> bool {
        self.0.node_state.is_loading()
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.0.node_state.is_stopping()
    }

    /// Resolves when a stopping node gives up on the clients that have not read their replies.
    pub(in crate::api) fn drain_timeout(&self) -> impl Future + Unpin + use<> {
        self.0.node_state.drain_timeout()
    }

    /// Why the node has failed, if it has.
    pub(super) fn fatal_error(&self) -> Option<Error> {
        self.0.lifecycle.exit_result().and_then(Result::err)
    }

    /// Whether this node is the leader and in contact with a quorum. The result may be slightly stale, and two nodes
    /// may briefly both return true. Guard an action that must happen only once with a write, such as `SET NX`.
    pub fn is_leader(&self) -> bool {
        self.0.node_state.is_leader()
    }

    fn is_partitioned(&self) -> bool {
        self.0.node_state.home_range() != SlotRange::ALL
    }

    /// Whether this node's Raft group owns slot 0.
    pub(super) fn group_owns_slot_zero(&self) -> bool {
        self.0.node_state.home_range().start == 0
    }

    pub(crate) fn is_quarantined(&self) -> bool {
        self.0
            .node_state
            .is_quarantined
            .load(std::sync::atomic::Ordering::Acquire)
    }

    pub(crate) fn is_stalled_follower(&self) -> bool {
        self.0
            .node_state
            .is_stalled_follower
            .load(std::sync::atomic::Ordering::Acquire)
    }

    /// Returns this node's view of the cluster, at most about 100 ms old: its id and role, the leader, and the members
    /// with their addresses. The role is `Down` once the node has stopped.
    pub fn cluster(&self) -> ClusterView {
        self.0.node_state.view()
    }

    /// Subscribes to cluster events. The first events describe the current state.
    pub fn watch(&self) -> Watch {
        Watch::new(self.clone())
    }

    /// Subscribes to client connect and disconnect events.
    pub(super) fn watch_connections(&self) -> Arc<ConnectionEvents> {
        self.0.node_state.connections.watch()
    }

    /// Reads the change feed from the log index `from`, or from now on if `from` is 0: see [`Changes`].
    ///
    /// # Errors
    /// [`Error::Command`] if `change-feed-size` is 0, or if `from` belongs to another Raft group, which has split off
    /// from this node's group. (An index in the feed includes the id of its Raft group.)
    /// [`Error::Unavailable`] if this node is quarantined, or was removed from its cluster.
    pub fn changes(&self, from: u64) -> Result<Changes, Error> {
        let disabled = || {
            let text = "ERR the change feed is disabled: set change-feed-size";
            Error::Command(text.into())
        };
        let changes = self.0.changes.as_ref().ok_or_else(disabled)?;
        if self.is_quarantined() {
            return Err(Error::from_unavailable(&Unavailable::Diverged));
        }
        if self.0.node_state.is_removed.load(Ordering::Acquire) {
            let reason = ErrorCode::ClusterDown.with(REMOVED_MESSAGE);
            return Err(Error::from_unavailable(&reason));
        }
        let group = group_of_position(from);
        if self.0.node_state.is_split_off_group(group) {
            let text =
                format!("ERR {from} is in the change feed of group {group}: ask one of its nodes");
            return Err(Error::Command(text));
        }
        Ok(Changes::new(changes.consumer(from.checked_sub(1)), from))
    }

    pub(super) fn wake_on_next_cluster_view(&self, waker: &Waker) {
        self.0.node_state.wake_on_publish(waker);
    }

    /// Stops the node. If network clients have asked for maintenance notifications, it first hands them off to other
    /// nodes, for up to `handoff-timeout`. Then queued and new commands are rejected, and commands in flight get two
    /// seconds to finish. Every pending [`Call`] resolves. Acknowledged writes stay in the data directory, where a node
    /// can be started again once the [`Ending`] has resolved.
    pub fn stop(&self) -> Ending {
        request_stop(&self.0);
        self.ended()
    }

    /// Whether the node has stopped or failed.
    pub fn has_ended(&self) -> bool {
        self.0.lifecycle.exit_result().is_some()
    }

    /// Resolves when the node exits for any reason. Use it to detect a failure.
    pub fn ended(&self) -> Ending {
        Ending::new(self.0.lifecycle.clone())
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node")
            .field("layout", &self.0.layout)
            .finish_non_exhaustive()
    }
}
