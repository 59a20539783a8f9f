//! The application's handle to its node.

use std::fmt;
use std::io;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Waker;

use crate::acl::Users;
use crate::assembly::{self, Ending, Handle, Parts, Running};
use crate::changes::group_of;
use crate::command::Spec;
use crate::error::Fatal;
use crate::inprocess::{Call, CallQueue, Calls, Error, Origin, Request};
use crate::node::ClusterView;
use crate::server::ConnectionEvents;
use crate::slot::{shard_of, slot_of};

use super::builder::Builder;
use super::changes::Changes;
use super::ready::Ready;
use super::session::Session;
use super::watch::Watch;

/// A node that runs inside this process: an engine of its own cores, log and data, alone or as a
/// member of a cluster.
///
/// A handle, cheap to clone and usable from any thread. When the last one is dropped, and the last
/// [`Session`], the node is asked to stop; [`Node::stop`] also tells when it has.
#[derive(Clone)]
pub struct Node(Arc<Handle>);

/// Starts a node without a supervisor thread: the caller waits for it with [`Running::wait`]. The node
/// takes calls at once, and answers them when it serves.
///
/// # Errors
/// The directory cannot be used, or the process has no descriptors or threads left.
pub fn start(parts: Parts) -> Result<(Node, Running), Fatal> {
    let (handle, running) = assembly::start(parts)?;
    Ok((Node(Arc::new(handle)), running))
}

impl Node {
    /// Waits until all cores run.
    ///
    /// # Errors
    /// The node has ended instead.
    pub(super) fn wait_started(&self) -> Result<(), Fatal> {
        self.0.lifecycle.wait_started(self.0.layout.cores)
    }

    /// Begins to describe a node.
    pub fn builder() -> Builder {
        Builder::default()
    }

    /// A command with its arguments, its name first: any that a server has, but those that mean a
    /// connection (`QUIT`, `CLIENT REPLY`), the process (`SHUTDOWN`) or a [`Session`] (`MULTI`,
    /// `SELECT`, ..).
    ///
    /// Calls that are under way at the same time stand in no order to each other; one that was
    /// made when another had been answered comes behind it, also from another node at
    /// `linearizable`. O(bytes of the arguments) here, and what the command costs on its core.
    pub fn execute<I>(&self, args: I) -> Call
    where
        I: IntoIterator<Item: AsRef<[u8]>>,
    {
        let checked = Request::new(args).and_then(|request| {
            let spec = request.check(false)?;
            Ok((request, spec))
        });
        match checked {
            Ok((request, spec)) => {
                let queue = self.queue_of(&request, spec).clone();
                Call::new(Origin::Standalone(queue), request)
            }
            Err(error) => Call::refused(error),
        }
    }

    /// Commands that are sent together, in no order to each other: see [`Calls`].
    pub fn execute_all<I>(&self, commands: I) -> Calls
    where
        I: IntoIterator<Item: IntoIterator<Item: AsRef<[u8]>>>,
    {
        let calls = commands.into_iter().map(|args| self.execute(args));
        Calls::new(calls.collect())
    }

    /// Where the command's key lies, so that a read need not go on to another core.
    fn queue_of(&self, request: &Request, spec: Option<&Spec>) -> &Arc<CallQueue> {
        let shards = self.0.layout.shards;
        let shard = match spec {
            _ if shards == 1 => 0,
            Some(spec) if spec.is_single_key() => shard_of(slot_of(request.args().get(1)), shards),
            _ => self.next_shard(),
        };
        &self.0.queues[self.0.layout.core_of(shard)]
    }

    fn next_shard(&self) -> usize {
        self.0.shard_next.fetch_add(1, Ordering::Relaxed) % self.0.layout.shards
    }

    /// Begins a session: calls in order, transactions, levels of their own.
    pub fn session(&self) -> Session {
        self.session_on(self.next_shard())
    }

    pub(super) fn session_per_shard(&self) -> impl Iterator<Item = Session> {
        (0..self.0.layout.shards).map(|shard| self.session_on(shard))
    }

    fn session_on(&self, shard: usize) -> Session {
        let core = self.0.layout.core_of(shard);
        Session::new(self.clone(), self.0.queues[core].clone())
    }

    /// Connects as a client does, without a port: for what has more than one reply (`SUBSCRIBE`,
    /// `MONITOR`). Whoever writes to it speaks RESP2 at first, as the default user; `name` stands in
    /// `CLIENT LIST` for the address. The node closes it when it stops.
    ///
    /// # Errors
    /// The process has no descriptors left.
    pub fn connect(&self, name: &str) -> io::Result<UnixStream> {
        let (client_end, server_end) = UnixStream::pair()?;
        let core = self.0.layout.core_of(self.next_shard());
        self.0.handoffs[core].push_unix(server_end.into(), name);
        Ok(client_end)
    }

    /// The users and their rules, as this node knew them a moment ago.
    pub fn users(&self) -> Arc<Users> {
        self.0.node_state.users()
    }

    /// Waits until the cluster answers through this node: it has its data, is reached by a leader
    /// (or leads), a read at `linearizable` works, and its eventual databases are loaded. However long
    /// that takes.
    pub fn ready(&self) -> Ready {
        Ready::new(self.clone())
    }

    /// Whether some clients get `-LOADING` although reads of the application succeed, as of a moment ago.
    pub(crate) fn is_loading(&self) -> bool {
        self.0.node_state.is_loading()
    }

    /// Why the node has failed, if it has.
    pub(super) fn failure(&self) -> Option<Error> {
        self.0.lifecycle.ended().and_then(Result::err)
    }

    /// Whether this node leads, and a quorum hears it, as it knew a moment ago. For decisions that
    /// must not be made twice, write something instead.
    pub fn is_leader(&self) -> bool {
        self.0.node_state.is_leader()
    }

    /// Whether this node's group has the first slots, or is the only one.
    pub(super) fn is_in_first_group(&self) -> bool {
        self.0.node_state.slots().start == 0
    }

    /// How this node saw its cluster at most some 100 ms ago: its own id and role, the leader, the
    /// members with their addresses. The role is `Down` once it has stopped.
    pub fn cluster(&self) -> ClusterView {
        self.0.node_state.view()
    }

    /// What happens to the cluster from now on, beginning with how it is.
    pub fn watch(&self) -> Watch {
        Watch::new(self.clone())
    }

    /// Clients' connections that come and go from now on.
    pub(super) fn watch_connections(&self) -> Arc<ConnectionEvents> {
        self.0.node_state.connections.watch()
    }

    /// What happens to keys from a log index on, or from now on where it is 0: see [`Changes`].
    ///
    /// # Errors
    /// [`Error::Command`]: the setting `change-feed-size` does not say that changes are kept, or `from` is
    /// in the feed of a group that has split off without this node.
    pub fn changes(&self, from: u64) -> Result<Changes, Error> {
        let disabled = || {
            let text = "ERR the change feed is disabled: set change-feed-size";
            Error::Command(text.into())
        };
        let changes = self.0.changes.as_ref().ok_or_else(disabled)?;
        let group = group_of(from);
        if self.0.node_state.has_split_off(group) {
            let text =
                format!("ERR {from} is in the change feed of group {group}: ask one of its nodes");
            return Err(Error::Command(text));
        }
        Ok(Changes::new(changes.consumer(from.checked_sub(1))))
    }

    pub(super) fn wake_at_next_view(&self, waker: &Waker) {
        self.0.node_state.wake_at_next(waker);
    }

    /// Stops the node. Calls not yet taken by their core are refused; those under way have two
    /// seconds to end; further ones are refused. Every future resolves. What was acknowledged stays
    /// in its directory, from where a node may be started again once the [`Ending`] has resolved.
    pub fn stop(&self) -> Ending {
        self.0.stop();
        self.ended()
    }

    /// Whether it has stopped or failed.
    pub fn has_ended(&self) -> bool {
        self.0.lifecycle.ended().is_some()
    }

    /// The node's end, of whatever cause: how an application learns that it failed.
    pub fn ended(&self) -> Ending {
        Ending::of(self.0.lifecycle.clone())
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node")
            .field("layout", &self.0.layout)
            .finish_non_exhaustive()
    }
}
