//! An in-process network between the Raft nodes (each a [`Group`] handle) that run on one executor. Each direction of a
//! link between two nodes can be cut, delayed or made lossy.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::future::Future;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use futures::channel::oneshot;
use openraft::AsyncRuntime;
use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};

use crate::raft::peers::{Checkpoint, Peer, RaftTransport, RpcFuture};
use crate::raft::runtime::Glommio;
use crate::raft::types::{AppendResponse, TypeConfig, Vote};
use crate::raft::{Applier, Group, GroupOptions, VoteStore};
use crate::storage::log::Log;

/// The faults injected into a one-way link. A lost message fails after a short delay, like a timeout.
#[derive(Debug, Clone, Copy, Default)]
pub struct LinkFaults {
    pub is_cut: bool,
    pub delay: Duration,
    pub loss_percent: u8,
    /// Responses are withheld, as on a stalled connection, until this is cleared.
    pub withholds_responses: bool,
}

/// Identifies a *flow* by sender id, receiver id and message kind. The messages of one flow stay in order.
type FlowKey = (u64, u64, &'static str);

/// The simulated network: all nodes by address, and the links between them.
#[derive(Default)]
pub struct Lan {
    nodes: RefCell<HashMap<String, (u64, Group)>>,
    link_faults: RefCell<HashMap<(u64, u64), LinkFaults>>,
    /// For each flow, a signal that its latest message has been delivered or lost. The flow's next message waits for
    /// it.
    last_delivery_by_flow: RefCell<HashMap<FlowKey, oneshot::Receiver<()>>>,
    /// The number of delivered requests, by message kind.
    request_counts: RefCell<HashMap<&'static str, u64>>,
    /// Dropping these senders wakes the withheld responses, which then check their link again.
    withheld_responses: RefCell<Vec<oneshot::Sender<()>>>,
    /// The state of the PRNG that decides which messages are lost.
    rng_state: Cell<u64>,
    /// The message kind and node id passed to [`Lan::isolate_on_next_message`].
    pending_isolation: Cell<Option<(&'static str, u64)>>,
    /// The message kind passed to [`Lan::drop_messages`].
    dropped_kind: Cell<Option<&'static str>>,
}

impl Lan {
    pub fn new() -> Rc<Self> {
        Rc::new(Self::default())
    }

    /// The transport through which node `id` sends its requests.
    pub fn endpoint(self: &Rc<Self>, id: u64) -> Rc<LanEndpoint> {
        Rc::new(LanEndpoint {
            id,
            lan: self.clone(),
        })
    }

    /// Makes `group`, which is node `id`, reachable at `address`.
    pub fn connect(&self, id: u64, address: impl Into<String>, group: &Group) {
        let mut nodes = self.nodes.borrow_mut();
        nodes.retain(|_, (known, _)| *known != id);
        nodes.insert(address.into(), (id, group.clone()));
    }

    /// Sets the faults of the link from `from` to `to`.
    pub fn set_faults(&self, from: u64, to: u64, link: LinkFaults) {
        self.link_faults.borrow_mut().insert((from, to), link);
        self.withheld_responses.take();
    }

    /// Withholds responses from `from` to `to` until that link is healed or its faults are replaced.
    pub fn withhold_responses(&self, from: u64, to: u64) {
        let withholds_responses = true;
        self.set_faults(
            from,
            to,
            LinkFaults {
                withholds_responses,
                ..self.faults_of_link(from, to)
            },
        );
    }

    pub fn cut_link(&self, from: u64, to: u64) {
        let is_cut = true;
        self.set_faults(
            from,
            to,
            LinkFaults {
                is_cut,
                ..self.faults_of_link(from, to)
            },
        );
    }

    /// Cuts all links between the nodes in `side_a` and those in `side_b`.
    pub fn partition(&self, side_a: &[u64], side_b: &[u64]) {
        for a in side_a {
            for b in side_b {
                self.cut_link(*a, *b);
                self.cut_link(*b, *a);
            }
        }
    }

    /// Cuts all links of `id`.
    pub fn isolate(&self, id: u64) {
        let others: Vec<u64> = self
            .ids()
            .into_iter()
            .filter(|other| *other != id)
            .collect();
        self.partition(&[id], &others);
    }

    /// Isolates `id` as soon as a message of `kind` is sent to it.
    pub fn isolate_on_next_message(&self, kind: &'static str, id: u64) {
        self.pending_isolation.set(Some((kind, id)));
    }

    /// Drops all messages of `kind` from now on.
    pub fn drop_messages(&self, kind: &'static str) {
        self.dropped_kind.set(Some(kind));
    }

    /// Heals all links of `id`.
    pub fn heal(&self, id: u64) {
        self.link_faults
            .borrow_mut()
            .retain(|(from, to), _| *from != id && *to != id);
        self.withheld_responses.take();
    }

    pub fn heal_all(&self) {
        self.link_faults.borrow_mut().clear();
        self.withheld_responses.take();
    }

    pub fn ids(&self) -> Vec<u64> {
        self.nodes.borrow().values().map(|(id, _)| *id).collect()
    }

    pub fn request_count(&self, kind: &'static str) -> u64 {
        self.request_counts.borrow().get(kind).copied().unwrap_or(0)
    }

    fn faults_of_link(&self, from: u64, to: u64) -> LinkFaults {
        let links = self.link_faults.borrow();
        links.get(&(from, to)).copied().unwrap_or_default()
    }

    fn sample_message_loss(&self, percent: u8) -> bool {
        let state = self.rng_state.get();
        let state = state
            .wrapping_mul(6364136223846793005)
            .wrapping_add(1442695040888963407);
        self.rng_state.set(state);
        (state >> 33) % 100 < u64::from(percent)
    }

    async fn wait_while_withheld(&self, from: u64, to: u64) {
        while self.faults_of_link(from, to).withholds_responses {
            let (held, released) = oneshot::channel();
            self.withheld_responses.borrow_mut().push(held);
            // The sender signals by being dropped.
            let _ = released.await;
        }
    }

    /// Simulates the transit of one message: waits for the link's delay and for the earlier messages of its flow. Fails
    /// if the message is lost.
    async fn deliver(&self, from: u64, to: u64, kind: &'static str) -> io::Result<()> {
        if self.pending_isolation.get() == Some((kind, to)) {
            self.pending_isolation.take();
            self.isolate(to);
        }
        let (ended, end) = oneshot::channel();
        let before = self
            .last_delivery_by_flow
            .borrow_mut()
            .insert((from, to, kind), end);
        let link = self.faults_of_link(from, to);
        if !link.delay.is_zero() {
            Glommio::sleep(link.delay).await;
        }
        if let Some(before) = before {
            // The sender signals by being dropped.
            let _ = before.await;
        }
        drop(ended);
        let is_cut = self.faults_of_link(from, to).is_cut || self.dropped_kind.get() == Some(kind);
        if is_cut || self.sample_message_loss(link.loss_percent) {
            Glommio::sleep(Duration::from_millis(10)).await;
            return Err(io::ErrorKind::HostUnreachable.into());
        }
        Ok(())
    }
}

/// Starts a Raft node on `lan`, which the other nodes reach at the address `node-<id>`.
pub async fn start_on_lan(
    lan: &Rc<Lan>,
    options: GroupOptions,
    log: Rc<dyn Log>,
    votes: Rc<dyn VoteStore>,
    applier: Rc<dyn Applier>,
) -> Group {
    let id = options.node_id;
    let started = Group::start_with(options, log, votes, applier, lan.endpoint(id)).await;
    let group = started.expect("the group starts");
    lan.connect(id, format!("node-{id}"), &group);
    group
}

/// One node's transport on a [`Lan`].
pub struct LanEndpoint {
    id: u64,
    lan: Rc<Lan>,
}

impl LanEndpoint {
    /// Sends a request. If only the return link is cut, the request is served and its response is lost.
    fn send_rpc<T, E, F>(
        &self,
        kind: &'static str,
        to: &Peer,
        request: impl FnOnce(Group) -> F + 'static,
    ) -> RpcFuture<T>
    where
        T: 'static,
        E: std::fmt::Display,
        F: Future<Output = Result<T, E>> + 'static,
    {
        let (lan, from, to) = (self.lan.clone(), self.id, to.clone());
        // Spawned, so that the request is sent even if the response is never polled.
        let called = Glommio::spawn(async move {
            let node = lan.nodes.borrow().get(to.address.as_str()).cloned();
            let reached = node.filter(|(id, _)| *id == to.id);
            let (id, node) = reached.ok_or(io::ErrorKind::HostUnreachable)?;
            lan.deliver(from, id, kind).await?;
            *lan.request_counts.borrow_mut().entry(kind).or_default() += 1;
            let response = request(node)
                .await
                .map_err(|error| io::Error::other(error.to_string()));
            lan.wait_while_withheld(id, from).await;
            lan.deliver(id, from, kind).await?;
            response
        });
        Box::pin(async {
            called
                .await
                .map_err(|error| io::Error::other(error.to_string()))?
        })
    }
}

impl RaftTransport for LanEndpoint {
    fn append(
        &self,
        to: &Peer,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> RpcFuture<AppendResponse> {
        self.send_rpc("append", to, |node| async move {
            node.handle_append(request).await
        })
    }

    fn confirm_leader(&self, to: &Peer, vote: Vote) -> RpcFuture<bool> {
        self.send_rpc("confirm-leader", to, move |node| async move {
            Ok::<_, io::Error>(node.follows_leader(vote))
        })
    }

    fn request_promise(&self, to: &Peer, vote: Vote, duration: Duration) -> RpcFuture<bool> {
        self.send_rpc("promise", to, move |node| async move {
            Ok::<_, io::Error>(node.handle_promise_request(vote, duration))
        })
    }

    fn refuses_connection(&self, to: &Peer) -> futures::future::LocalBoxFuture<'static, bool> {
        let is_cut = self.lan.faults_of_link(self.id, to.id).is_cut;
        Box::pin(async move { is_cut })
    }

    fn would_accept_transfer(&self, to: &Peer) -> RpcFuture<bool> {
        self.send_rpc("would-lead", to, |node| async move {
            Ok::<_, io::Error>(node.would_accept_leadership())
        })
    }

    fn vote(
        &self,
        to: &Peer,
        request: VoteRequest<TypeConfig>,
    ) -> RpcFuture<VoteResponse<TypeConfig>> {
        self.send_rpc(
            "vote",
            to,
            |node| async move { node.handle_vote(request).await },
        )
    }

    fn pre_vote(
        &self,
        to: &Peer,
        request: VoteRequest<TypeConfig>,
    ) -> RpcFuture<VoteResponse<TypeConfig>> {
        self.send_rpc("pre-vote", to, |node| async move {
            node.handle_pre_vote(request).await
        })
    }

    fn install_checkpoint(
        &self,
        to: &Peer,
        vote: Vote,
        checkpoint: Checkpoint,
    ) -> RpcFuture<SnapshotResponse<TypeConfig>> {
        self.send_rpc("install", to, move |node| async move {
            node.handle_install(vote, checkpoint).await
        })
    }

    fn transfer_leader(
        &self,
        to: &Peer,
        request: TransferLeaderRequest<TypeConfig>,
    ) -> RpcFuture<TransferLeaderResponse<TypeConfig>> {
        self.send_rpc("transfer", to, |node| async move {
            node.handle_leadership_transfer(request).await
        })
    }
}
