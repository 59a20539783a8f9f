//! The cluster pub/sub relay, which exchanges messages with the other nodes. It runs on the core that runs Raft.
//!
//! The first byte of an RPC request gives its kind. A successful response is a 0 byte followed by its payload.
//!
//! | kind | request payload | response payload |
//! |---|---|---|
//! | 10 published | `PUBLISH` and `SPUBLISH` commands, encoded as in the Raft log | each one's receiver count (u32) |
//! | 11 channel counts | a query, see `channel_counts.rs` | the subscriber counts |
//! | 14 gap | the channels on which messages for the receiver were dropped, see `gap.rs` | empty |
//! | 15 after script | a Raft log index (u64) | empty; sent once the scripts' messages up to that index are delivered |
//! | 120 queued | empty | empty; sent once the messages that are queued for the caller are delivered |
//!
//! At most one RPC per node is in flight; messages published meanwhile go into the next RPC. `peer_queue.rs` defines
//! when publishers wait and when messages are dropped.
//!
//! Invariants
//! - Each node gets the messages in order, or is told on which channels it has missed some (a *gap*). No message is
//!   delivered twice.
//! - A message does not overtake those that a script published earlier on this node, unless the other node lags in
//!   applying the Raft log by more than [`PUBLISH_REORDER_TIMEOUT_MS`].

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::{BufMut, Bytes, BytesMut};
use futures::channel::oneshot;
use futures::future::LocalBoxFuture;

use crate::base::address::NodeAddress;
use crate::base::limits::{
    PUBLISH_REORDER_TIMEOUT_MS, PUBLISH_TIMEOUT_MS, SUBSCRIBE_QUEUE_WAIT_MS,
    SUBSCRIBER_COUNT_TIMEOUT_MS, SUBSCRIBER_LISTING_TIMEOUT_MS,
};
use crate::command::subscriber_counts::{Listing, SubscriberCountKind};
use crate::raft::response::{error, ok, parse_ok};
use crate::raft::{CallError, Group, PeerCall, Transport};
use crate::rt::{self, Parker, net};

use super::channel_counts::{ChannelCounts, CountsQuery, NameFilter};
use super::gap::Gap;
use super::peer_queue::{PeerMessageQueue, PublishOutcomes, RpcOutcome, SharedBatch};
use super::progress::PublishProgress;
use super::publish_batch::PublishBatch;
use super::subscriber_filter::SubscriberFilter;

const POLL_INTERVAL: Duration = Duration::from_micros(250);

/// Relays pub/sub messages between this node and the others. Runs on the core that runs Raft.
pub struct Relay {
    group: Group,
    transport: Transport,
    address: NodeAddress,
    parker: Parker,
    /// The state shared by this node's cores.
    shared_state: OnceCell<(SubscriberFilter, PublishProgress)>,
    /// The other nodes, by node id.
    peers: RefCell<BTreeMap<u64, Rc<Peer>>>,
    /// Log index of the membership that `peers` reflects.
    membership_index: Cell<Option<u64>>,
    /// In a cluster of several Raft groups: the group, id and address of every node.
    group_nodes: RefCell<Vec<(u16, u64, NodeAddress)>>,
    inbox: RefCell<Inbox>,
    /// The effective `maxmemory`.
    pub(super) limit_bytes: Cell<u64>,
}

/// Work that the relay's background tasks hand to the core's event loop.
#[derive(Default)]
pub struct Inbox {
    /// The acknowledgements and the drop count for messages that this node's cores published.
    pub outcomes: PublishOutcomes,
    /// Gaps that other nodes reported. They must be handled before `published`.
    pub gaps: Vec<Gap>,
    /// Batches from other nodes, each with its response channel.
    pub peer_batches: Vec<(Bytes, oneshot::Sender<Bytes>)>,
    /// `PUBSUB` queries from other nodes.
    pub queries: Vec<(CountsQuery, PeerResponder)>,
    /// Dropped by the event loop, which has then passed on the batches that other cores had sent for the relay.
    pub barriers: Vec<oneshot::Sender<()>>,
}

/// The response channel for another node's query.
#[derive(Debug, Clone)]
pub struct PeerResponder(Rc<RefCell<Option<oneshot::Sender<Bytes>>>>);

/// Another node of the cluster, and the messages queued for it.
struct Peer {
    id: u64,
    address: NodeAddress,
    queue: RefCell<PeerMessageQueue>,
}

impl Relay {
    pub fn new(group: Group, transport: Transport, address: NodeAddress, parker: Parker) -> Relay {
        Relay {
            group,
            transport,
            address,
            parker,
            shared_state: OnceCell::new(),
            peers: RefCell::default(),
            membership_index: Cell::new(None),
            group_nodes: RefCell::default(),
            inbox: RefCell::default(),
            limit_bytes: Cell::new(0),
        }
    }

    /// Gives the relay the state that the cores share. Called before they serve clients; only the first call has an
    /// effect.
    pub(super) fn attach_shared_state(&self, filter: SubscriberFilter, progress: PublishProgress) {
        self.shared_state.get_or_init(|| (filter, progress));
    }

    /// Takes the pending work for the event loop.
    pub fn take_inbox(&self) -> Inbox {
        self.inbox.take()
    }

    #[inline]
    pub fn has_work(&self) -> bool {
        let inbox = self.inbox.borrow();
        let has_outcomes = !inbox.outcomes.acks.is_empty() || inbox.outcomes.dropped_count > 0;
        let has_messages = !inbox.peer_batches.is_empty() || !inbox.gaps.is_empty();
        has_outcomes || has_messages || !inbox.queries.is_empty() || !inbox.barriers.is_empty()
    }

    /// The size of the messages for unresponsive nodes, whose queues share them.
    pub(super) fn backlog_bytes(&self) -> usize {
        let peers = self.peers.borrow();
        let sizes = peers
            .values()
            .map(|peer| peer.queue.borrow().backlog_bytes());
        sizes.max().unwrap_or(0)
    }

    /// Whether messages are on their way to a node that is connected.
    pub fn is_delivering(&self) -> bool {
        let peers = self.peers.borrow();
        peers
            .values()
            .any(|peer| peer.queue.borrow().is_delivering())
    }

    /// Called repeatedly once a stopping node publishes no more. Its exit is then no gap for the nodes that have got
    /// all messages.
    pub fn on_last_message(&self) {
        for peer in self.peers.borrow().values() {
            self.with_queue(peer, |queue, _| queue.on_last_message());
        }
    }

    /// Sets the nodes of all Raft groups, each as its group, node id and address, so that messages reach the other
    /// groups too.
    pub fn set_group_nodes(&self, nodes: Vec<(u16, u64, NodeAddress)>) {
        self.group_nodes.replace(nodes);
        self.membership_index.set(None);
    }

    /// The other nodes by id: the address of each, and whether it is a non-replica, which does not apply this node's
    /// Raft log.
    ///
    /// Each address appears at most once, and this node's address is excluded. An outdated `group_nodes` or membership
    /// can list a node that rejoined with an empty disk under both its old and its new id, and that node must not get
    /// each message twice.
    fn other_nodes(&self) -> BTreeMap<u64, (NodeAddress, bool)> {
        let (state, local_group) = (self.group.state(), self.group.id());
        let groups = self.group_nodes.borrow();
        let other_groups = groups.iter().filter(|(group, ..)| *group != local_group);
        let mut others = BTreeMap::new();
        let mut add = |id: u64, address: NodeAddress, is_non_replica: bool| {
            others.retain(|_, (known, _)| *known != address);
            others.insert(id, (address, is_non_replica));
        };
        other_groups
            .clone()
            .for_each(|(_, id, address)| add(*id, address.clone(), true));
        for entry in &state.members {
            let has_left = entry.destination_group.is_some()
                && other_groups
                    .clone()
                    .any(|(_, id, _)| *id == entry.member.id);
            if let (false, Ok(address)) = (has_left, entry.member.address.parse()) {
                add(entry.member.id, address, entry.member.is_witness);
            }
        }
        others.retain(|id, (address, _)| *id != state.node_id && *address != self.address);
        others
    }

    /// Updates the peers if the membership has changed.
    fn refresh_peers(&self) {
        let membership = self.group.membership_index();
        if self.membership_index.replace(membership) == membership {
            return;
        }
        let (others, local_group) = (self.other_nodes(), self.group.id());
        // Just after a Raft group split, the old group's nodes are neither in the membership nor in `group_nodes`.
        let has_just_split = local_group != 0
            && self
                .group_nodes
                .borrow()
                .iter()
                .all(|(group, ..)| *group != local_group);
        let mut peers = self.peers.borrow_mut();
        peers.retain(|id, peer| {
            let is_replaced = || others.values().any(|(address, _)| *address == peer.address);
            let stays = match others.get(id) {
                Some((address, _)) => *address == peer.address,
                None => has_just_split && !is_replaced(),
            };
            if !stays {
                self.with_queue(peer, PeerMessageQueue::close);
            }
            stays
        });
        for (id, (address, is_non_replica)) in others {
            let queue = PeerMessageQueue::new(is_non_replica).into();
            let peer = peers
                .entry(id)
                .or_insert(Peer { id, address, queue }.into());
            peer.queue.borrow_mut().set_is_non_replica(is_non_replica);
        }
    }

    fn peers(&self) -> Vec<Rc<Peer>> {
        self.refresh_peers();
        self.peers.borrow().values().cloned().collect()
    }

    /// Applies `change` to a node's queue, and wakes the event loop if that produced work for it.
    fn with_queue(
        &self,
        peer: &Peer,
        change: impl FnOnce(&mut PeerMessageQueue, &mut PublishOutcomes),
    ) {
        let mut queue = peer.queue.borrow_mut();
        let has_owed = queue.owes_messages();
        change(&mut queue, &mut self.inbox.borrow_mut().outcomes);
        if queue.owes_messages() != has_owed {
            (self.transport).set_owes_messages(peer.id, &peer.address, !has_owed);
        }
        drop(queue);
        if self.has_work() {
            self.parker.notify();
        }
    }

    /// Sends what `core` published to all other nodes.
    pub fn publish(self: &Rc<Self>, core: usize, published: PublishBatch) {
        let progress = self.shared_state.get().map(|(_, progress)| progress);
        let batch = SharedBatch::new(
            core,
            published,
            progress.map_or(0, PublishProgress::published_script_index),
        );
        let peers = self.peers();
        for peer in &peers {
            self.with_queue(peer, |queue, outcomes| {
                queue.push(&batch, self.limit_bytes.get(), outcomes)
            });
        }
        batch.finish_enqueuing(&mut self.inbox.borrow_mut().outcomes);
        for peer in peers {
            if !peer.queue.borrow().is_failing() {
                self.drain_queue(peer);
            }
        }
    }

    /// Spawns a task that sends RPCs to one node until its queue is empty or an RPC fails.
    fn drain_queue(self: &Rc<Self>, peer: Rc<Peer>) {
        let mut next = peer.queue.borrow_mut().start_rpc();
        if next.is_none() {
            return;
        }
        let relay = self.clone();
        rt::spawn(async move {
            while let Some(request) = next {
                let response = relay.transport.call(&peer.address, request).await;
                let outcome = match &response {
                    Ok(response) => RpcOutcome::Response(parse_ok(response)),
                    Err(CallError::NotSent(_)) => RpcOutcome::NotSent,
                    Err(_) => RpcOutcome::NoResponse,
                };
                relay.with_queue(&peer, |queue, outcomes| queue.finish_rpc(outcome, outcomes));
                if let Err(error) = response {
                    return tracing::debug!("messages for {}: {error}", peer.address);
                }
                next = peer.queue.borrow_mut().start_rpc();
            }
        });
    }

    /// Stops waiting for unresponsive nodes, and retries failed RPCs. Called about ten times a second.
    pub fn tick(self: &Rc<Self>) {
        for peer in self.peers() {
            self.with_queue(&peer, PeerMessageQueue::tick);
            self.drain_queue(peer);
        }
    }

    /// Handles another node's report that it dropped messages for this one.
    pub fn handle_gap(&self, gap: &[u8]) -> Option<Bytes> {
        self.inbox.borrow_mut().gaps.push(Gap::decode(gap)?);
        self.parker.notify();
        Some(ok())
    }

    /// Disconnects the subscribers that this node has had `since` a time after which it was cut off from other nodes.
    pub fn on_cut_off(&self, since: Instant) {
        let mut gap = Gap::all_channels();
        gap.last_published_at = since;
        self.inbox.borrow_mut().gaps.push(gap);
        self.parker.notify();
    }

    /// Handles another node's request to wait for scripts. Responds once this node has delivered the messages of all
    /// scripts up to the given Raft log index, has no subscribers, or the wait times out.
    pub fn handle_after_script(&self, index: &[u8]) -> Option<LocalBoxFuture<'static, Bytes>> {
        let index = u64::from_le_bytes(index.try_into().ok()?);
        let (filter, progress) = self.shared_state.get()?.clone();
        let deadline = Instant::now() + Duration::from_millis(PUBLISH_REORDER_TIMEOUT_MS);
        Some(Box::pin(async move {
            while progress.delivered_script_index() < index
                && filter.subscribed_cores().next().is_some()
                && Instant::now() < deadline
            {
                rt::sleep(POLL_INTERVAL).await;
            }
            ok()
        }))
    }

    /// Waits until the nodes that respond have delivered the messages that they have queued for this one.
    pub async fn await_queued_messages(&self) {
        let timeout = Duration::from_millis(SUBSCRIBER_COUNT_TIMEOUT_MS);
        let ask = async |peer: Rc<Peer>| {
            let request = Bytes::from_static(&[PeerCall::WaitForQueuedMessages as u8]);
            let call = self.transport.call(&peer.address, request);
            if net::with_timeout(timeout, call).await.is_none() {
                self.with_queue(&peer, PeerMessageQueue::mark_suspect);
            }
        };
        let mut peers = self.peers();
        peers.retain(|peer| peer.queue.borrow().is_responsive());
        futures::future::join_all(peers.into_iter().map(ask)).await;
    }

    /// Serves [`Relay::await_queued_messages`] for the node `from`.
    pub async fn handle_wait_for_queue(self: Rc<Self>, from: u64) -> Bytes {
        let (barrier, passed) = oneshot::channel();
        self.inbox.borrow_mut().barriers.push(barrier);
        self.parker.notify();
        passed.await.ok();
        let Some(peer) = self.peers.borrow().get(&from).cloned() else {
            return ok();
        };
        let queued = || peer.queue.borrow().batch_numbers();
        let deadline = Instant::now() + Duration::from_millis(SUBSCRIBE_QUEUE_WAIT_MS);
        let end = queued().end;
        while queued().start < end && Instant::now() < deadline {
            rt::sleep(POLL_INTERVAL).await;
        }
        ok()
    }

    /// Handles another node's messages. Responds once their receivers are counted.
    pub fn handle_published_messages(&self, commands: Bytes) -> LocalBoxFuture<'static, Bytes> {
        let (response, counted) = oneshot::channel();
        self.inbox
            .borrow_mut()
            .peer_batches
            .push((commands, response));
        self.parker.notify();
        await_response(counted)
    }

    /// Handles another node's query for subscriber counts.
    pub fn handle_query(&self, request: &[u8]) -> Option<LocalBoxFuture<'static, Bytes>> {
        let query = CountsQuery::decode(request)?;
        // The caller may pass the script on to this node, which then relays its messages.
        self.expect_script_messages(&query);
        let (response, found) = oneshot::channel();
        let response = PeerResponder(Rc::new(RefCell::new(Some(response))));
        self.inbox.borrow_mut().queries.push((query, response));
        self.parker.notify();
        Some(await_response(found))
    }

    fn expect_script_messages(&self, query: &CountsQuery) {
        if query.is_for_script() && !self.group.is_witness() {
            for peer in self.peers() {
                self.with_queue(&peer, |queue, _| queue.expect_script_messages());
            }
        }
    }

    /// Collects subscriber counts from the nodes that respond in time. A script's query skips the nodes that are known
    /// to be unresponsive.
    pub async fn channel_counts(&self, query: CountsQuery) -> ChannelCounts {
        self.expect_script_messages(&query);
        let is_for_script = query.is_for_script();
        let timeout_ms = match is_for_script {
            true => SUBSCRIBER_COUNT_TIMEOUT_MS,
            false => PUBLISH_TIMEOUT_MS,
        };
        // A full listing can take long, so a short one first shows that the node responds and has more.
        let short_query = match &query.filter {
            NameFilter::WithListing(names, Listing::Full) => Some(CountsQuery {
                kind: query.kind,
                filter: NameFilter::WithListing(names.clone(), Listing::Short),
            }),
            _ => None,
        };
        let query_peer = async |peer: Rc<Peer>| -> Option<ChannelCounts> {
            if is_for_script && !peer.queue.borrow().is_responsive() {
                return None;
            }
            let first = short_query.as_ref().unwrap_or(&query);
            let counts = self.query_peer(&peer, first, timeout_ms).await?;
            let incomplete = SubscriberCountKind::ListingIncomplete.key(b"");
            match short_query.is_some() && counts.contains(&incomplete) {
                true => {
                    self.query_peer(&peer, &query, SUBSCRIBER_LISTING_TIMEOUT_MS)
                        .await
                }
                false => Some(counts),
            }
        };
        let mut all = ChannelCounts::default();
        let results = futures::future::join_all(self.peers().into_iter().map(query_peer)).await;
        results
            .iter()
            .flatten()
            .for_each(|counts| all.merge(counts));
        all
    }

    async fn query_peer(
        &self,
        peer: &Peer,
        query: &CountsQuery,
        timeout_ms: u64,
    ) -> Option<ChannelCounts> {
        let call = self.transport.call_with_encoder(&peer.address, |request| {
            request.push(PeerCall::ChannelCounts as u8);
            query.encode(request);
        });
        let response = net::with_timeout(Duration::from_millis(timeout_ms), call).await;
        if query.is_for_script() && response.is_none() {
            self.with_queue(peer, PeerMessageQueue::mark_suspect);
        }
        ChannelCounts::decode(parse_ok(&response?.ok()?)?)
    }
}

/// Waits for the event loop to produce a response payload, and prefixes it with the success code.
fn await_response(result: oneshot::Receiver<Bytes>) -> LocalBoxFuture<'static, Bytes> {
    Box::pin(async move {
        match result.await {
            Ok(result) => {
                let mut response = BytesMut::from(&ok()[..]);
                response.put_slice(&result);
                response.freeze()
            }
            Err(_) => error("this node is stopping"),
        }
    })
}

impl PeerResponder {
    pub fn respond(&self, counts: &ChannelCounts) {
        if let Some(response) = self.0.take() {
            let mut bytes = Vec::new();
            counts.encode(&mut bytes);
            // The sender may have timed out.
            let _ = response.send(bytes.into());
        }
    }
}
