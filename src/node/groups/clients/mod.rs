//! Lets a command reach the clients of every node, in all groups, so that it does not matter which node a connection
//! has reached: `CLIENT LIST`, `KILL`, `UNBLOCK`, `PAUSE` (`pause`) and `TRACKING .. REDIRECT` (`redirects`).
//!
//! The node that has the command asks all others at once. It leaves out a node that does not answer in time, whose
//! clients it cannot know, and one of an earlier release.
//!
//! RPC formats, after the header of `groups`:
//!
//! - `QueryClients` (110): see `client_query`.
//! - `AttachRedirect` (111), `PollRedirects` (112): see `redirects`.

mod pause;
mod redirects;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use bytes::{BufMut, Bytes};
use futures::StreamExt;
use futures::channel::mpsc::unbounded;
use futures::future::join_all;

use crate::base::address::NodeAddress;
use crate::base::config::KeyspaceEvents;
use crate::base::limits::{
    NODE_CATCH_UP_MS, NODE_QUERY_TIMEOUT_MS, PAUSE_DRAIN_MS, SILENT_NODE_QUERY_TIMEOUT_MS,
    VERSION_POLL_MS,
};
use crate::command::clients::INHERIT_EVENTS_ID;
use crate::command::session::Redirect;
use crate::raft::{PeerCall, response};
use crate::rt::{self, net};

use super::GroupOutput;
use super::events::Output;
use super::leader_calls::{LeaderCalls, Request};
use super::local_node::{LocalNode, ok_response};
use super::task_lock::TaskLock;
use super::user_leases::Settler;

pub use super::client_query::{CoreQuery, NodeAnswer, NodeQuery};
use redirects::Redirects;

pub struct ClusterClients {
    node: Rc<LocalNode>,
    output: Rc<Output>,
    leader_calls: Rc<LeaderCalls>,
    settler: Rc<Settler>,
    pub redirects: Rc<Redirects>,
    /// The nodes whose last response is overdue.
    silent: RefCell<BTreeSet<NodeAddress>>,
    inheritance: TaskLock,
}

/// Has the event loop pass `query` to all cores, and merges their answers.
async fn ask_cores(node: &LocalNode, output: &Output, query: CoreQuery) -> Option<NodeAnswer> {
    let (sender, mut answer) = unbounded();
    output.push_output(GroupOutput::AskCores(query, sender));
    node.unless_stopped(answer.next()).await?
}

impl ClusterClients {
    pub fn new(
        node: &Rc<LocalNode>,
        output: &Rc<Output>,
        leader_calls: &Rc<LeaderCalls>,
        settler: &Rc<Settler>,
    ) -> Rc<ClusterClients> {
        Rc::new(ClusterClients {
            node: node.clone(),
            output: output.clone(),
            leader_calls: leader_calls.clone(),
            settler: settler.clone(),
            redirects: Redirects::new(node, output),
            silent: RefCell::default(),
            inheritance: TaskLock::default(),
        })
    }

    /// Called about ten times a second, with this node's `notify-keyspace-events`.
    pub fn tick(self: &Rc<Self>, own_events: KeyspaceEvents) {
        self.redirects.drop_idle_routes();
        (self.silent.borrow_mut()).retain(|one| self.other_nodes().contains(one));
        let change = self.node.catalog().change_to_inherit_events(own_events);
        if let Some(proposing) = change.and_then(|_| self.inheritance.try_lock()) {
            let calls = self.leader_calls.clone();
            let bits = own_events.bits().to_string().into_bytes();
            rt::spawn(async move {
                let request = Request::new(INHERIT_EVENTS_ID, vec![bits]);
                // A later tick repeats it if the catalog still lacks the classes.
                calls.call_group(0, &request).await.ok();
                rt::sleep(Duration::from_millis(VERSION_POLL_MS)).await;
                drop(proposing);
            });
        }
    }

    /// The other nodes of all groups. One that has rejoined under a new id is listed once.
    pub fn other_nodes(&self) -> BTreeSet<NodeAddress> {
        let (own_group, map) = (self.node.group().id(), self.node.map());
        let others = map.members().filter(|(group, _)| *group != own_group);
        let mut nodes = BTreeSet::from_iter(others.map(|(_, member)| member.address.clone()));
        let members = self.node.rpc().members().into_iter();
        nodes.extend(members.map(|(_, address)| address));
        nodes.remove(&self.node.cluster.address);
        nodes
    }

    /// The merged answers of the other nodes. A client that `Find` has found is attached as a redirect's target.
    pub async fn ask_others(self: &Rc<Self>, query: &NodeQuery) -> NodeAnswer {
        let mut merged = NodeAnswer::default();
        for (address, mut answer) in self.ask(self.other_nodes(), query).await {
            if let Some(target) = answer.found {
                let route = self.redirects.attach(&address, target).await;
                answer.found = route.and(Some(Redirect { route, ..target }));
            }
            merged.merge(answer);
        }
        merged
    }

    /// Waits until every node that answers has the changes of the catalog that its group has committed. Returns those
    /// nodes.
    pub async fn catch_up_everywhere(self: &Rc<Self>) -> BTreeSet<NodeAddress> {
        let answers = self.ask(self.all_nodes(), &NodeQuery::CatchUp).await;
        answers.into_iter().map(|(address, _)| address).collect()
    }

    /// Waits until no connection of a node that answers has several requests in flight. That lasts until the first split.
    pub async fn stop_pipelining(self: &Rc<Self>) {
        self.ask(self.all_nodes(), &NodeQuery::StopPipelining).await;
    }

    /// The answer of the leader of group 0.
    pub async fn ask_first_leader(self: &Rc<Self>, query: &NodeQuery) -> Option<NodeAnswer> {
        let timeout = Duration::from_millis(SILENT_NODE_QUERY_TIMEOUT_MS);
        net::with_timeout(timeout, self.leader_calls.find_leader(0)).await;
        let (_, leader) = self.node.leader_of(0)?;
        let (_, answer) = self.ask([leader].into(), query).await.pop()?;
        Some(answer)
    }

    fn all_nodes(&self) -> BTreeSet<NodeAddress> {
        let mut nodes = self.other_nodes();
        nodes.insert(self.node.cluster.address.clone());
        nodes
    }

    async fn ask(
        self: &Rc<Self>,
        nodes: BTreeSet<NodeAddress>,
        query: &NodeQuery,
    ) -> Vec<(NodeAddress, NodeAnswer)> {
        let timeout_ms = match query {
            NodeQuery::Drain => NODE_QUERY_TIMEOUT_MS + PAUSE_DRAIN_MS,
            _ => NODE_QUERY_TIMEOUT_MS,
        };
        let mut request = self.node.request_header(PeerCall::QueryClients).to_vec();
        query.encode(&mut request);
        let calls = nodes.into_iter().map(async |address| {
            let response = self.call(&address, &request, timeout_ms).await?;
            Some((address, NodeAnswer::decode(response::parse_ok(&response)?)?))
        });
        join_all(calls).await.into_iter().flatten().collect()
    }

    async fn call(
        self: &Rc<Self>,
        address: &NodeAddress,
        request: &[u8],
        timeout_ms: u64,
    ) -> Option<Bytes> {
        let encode = |out: &mut Vec<u8>| out.put_slice(request);
        let mut call = self.node.call_node_with_encoder(address, encode);
        let timeout = Duration::from_millis(match self.silent.borrow().contains(address) {
            true => SILENT_NODE_QUERY_TIMEOUT_MS,
            false => timeout_ms,
        });
        if let Some(result) = net::with_timeout(timeout, &mut call).await {
            self.silent.borrow_mut().remove(address);
            return result.ok();
        }
        self.silent.borrow_mut().insert(address.clone());
        let (clients, address) = (self.clone(), address.clone());
        rt::spawn(async move {
            if let Some(Ok(_)) = clients.node.unless_stopped(call).await {
                clients.silent.borrow_mut().remove(&address);
            }
        });
        None
    }

    /// Serves `QueryClients`.
    pub async fn serve_query(self: Rc<Self>, body: Bytes) -> Bytes {
        let query = NodeQuery::decode(&body).and_then(|query| query.for_cores());
        let Some(query) = query else {
            return response::error("invalid query");
        };
        if matches!(query, CoreQuery::AdoptCatalog) {
            let timeout = Duration::from_millis(NODE_CATCH_UP_MS);
            net::with_timeout(timeout, self.await_committed_entries()).await;
        }
        match ask_cores(&self.node, &self.output, query).await {
            Some(answer) => ok_response(&answer.encode()),
            None => response::error("this node is stopping"),
        }
    }

    /// Waits until the shards have been sent all that is committed now, if a leader says what that is.
    async fn await_committed_entries(&self) {
        let rpc = self.node.rpc();
        if let Some(index) = rpc.read_index().await {
            let is_sent = || rpc.sequencer.has_sent_to_shards(index);
            self.node.wait_until(NODE_CATCH_UP_MS, is_sent).await;
        }
    }
}
