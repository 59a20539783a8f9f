//! openraft's network traits, implemented over any [`RaftTransport`] transport.
//!
//! ```text
//! openraft -> ClientFactory/Client -> Pipeline (appends in flight) -> RaftTransport
//!                                         |- in_sync: delays appends and acks until enough voters have an entry
//! ```
//!
//! The TCP connections are in the `network` module. A *checkpoint* is a Raft snapshot, and a *witness* is a voter that
//! stores log positions but no data.

mod acks;
mod addresses;
#[cfg(test)]
mod contract_tests;
mod in_sync;
mod pipeline;

use std::future::Future;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use futures::future::{Either, LocalBoxFuture, select};
use futures::{Stream, StreamExt};
use openraft::RaftNetworkFactory;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::storage::Snapshot;

use super::applier::CheckpointChunks;
use super::lease::Lease;
use super::types::{AppendResponse, LeaderId, LogId, Membership, Node, TypeConfig, Vote};
use pipeline::Pipeline;

pub(super) use acks::{AckTracker, SendWatermark};
pub(super) use addresses::{MemberAddresses, PeerAddress};
pub(super) use in_sync::InSyncVoters;

/// A checkpoint's metadata and content, as sent to a peer.
pub(super) type Checkpoint = Snapshot<LeaderId, Membership, CheckpointChunks>;

/// Resolves to a peer's response, or to the error that prevented one.
pub(super) type RpcFuture<T> = LocalBoxFuture<'static, io::Result<T>>;

/// Carries requests to other nodes. Requests to one node arrive in order. By default, each RPC fails with a
/// `NotConnected` error.
pub(super) trait RaftTransport {
    fn append(
        &self,
        to: &Peer,
        _request: AppendEntriesRequest<TypeConfig>,
    ) -> RpcFuture<AppendResponse> {
        to.no_transport_error()
    }

    /// Sends an append without entries. It bypasses queued appends, and may be acknowledged before earlier entries are
    /// on disk.
    fn heartbeat(
        &self,
        to: &Peer,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> RpcFuture<AppendResponse> {
        self.append(to, request)
    }

    /// Asks a node whether it still follows the leader whose term and node id are in `vote`.
    fn confirm_leader(&self, to: &Peer, _vote: Vote) -> RpcFuture<bool> {
        to.no_transport_error()
    }

    /// As [`confirm_leader`](Self::confirm_leader), and asks the node to hold its next vote for `duration`.
    fn request_promise(&self, to: &Peer, _vote: Vote, _duration: Duration) -> RpcFuture<bool> {
        to.no_transport_error()
    }

    /// Tells a follower that the leader of `vote` has synced its log up to `last`. The notice may be lost.
    fn send_sync_notice(&self, _to: &Peer, _vote: Vote, _last: LogId) {}

    /// Queries whether a node would accept a leadership transfer.
    fn would_accept_transfer(&self, to: &Peer) -> RpcFuture<bool> {
        to.no_transport_error()
    }

    /// Whether node `id` recently sent this node a non-Raft RPC, such as a forwarded write, and so may be waiting for
    /// an entry to commit.
    fn may_be_waiting_for_commit(&self, _id: u64) -> bool {
        false
    }

    /// Whether there is a connection to or from node `id`.
    fn is_connected(&self, _id: u64) -> bool {
        true
    }

    /// Whether a new connection to a node fails. False if the attempt times out, because the node may only be busy.
    fn refuses_connection(&self, _to: &Peer) -> LocalBoxFuture<'static, bool> {
        Box::pin(async { false })
    }

    /// Makes later appends to a node arrive only if full-size packets do.
    fn queue_probe(&self, _to: &Peer) {}

    /// False if entries are known not to reach a node.
    fn can_replicate_to(&self, _to: &Peer) -> bool {
        true
    }

    /// Sets whether appends and heartbeats tell the followers that they need not refuse to vote for a lease period.
    fn set_waives_lease(&self, _waives: bool) {}

    fn vote(
        &self,
        to: &Peer,
        _request: VoteRequest<TypeConfig>,
    ) -> RpcFuture<VoteResponse<TypeConfig>> {
        to.no_transport_error()
    }

    /// Asks a node whether it would grant this vote. The node stores no vote.
    fn pre_vote(
        &self,
        to: &Peer,
        _request: VoteRequest<TypeConfig>,
    ) -> RpcFuture<VoteResponse<TypeConfig>> {
        to.no_transport_error()
    }

    fn install_checkpoint(
        &self,
        to: &Peer,
        _vote: Vote,
        _checkpoint: Checkpoint,
    ) -> RpcFuture<SnapshotResponse<TypeConfig>> {
        to.no_transport_error()
    }

    fn transfer_leader(
        &self,
        to: &Peer,
        _request: TransferLeaderRequest<TypeConfig>,
    ) -> RpcFuture<TransferLeaderResponse<TypeConfig>> {
        to.no_transport_error()
    }
}

/// The target of a request.
#[derive(Debug, Clone)]
pub(super) struct Peer {
    pub id: u64,
    pub address: PeerAddress,
}

impl Peer {
    fn no_transport_error<T: 'static>(&self) -> RpcFuture<T> {
        let text = format!(
            "node {} at {}: this node has no transport",
            self.id,
            self.address.as_str()
        );
        Box::pin(async { Err(io::Error::new(io::ErrorKind::NotConnected, text)) })
    }
}

/// The transport of a Raft group that has no other members. Every RPC fails.
pub(super) struct NoPeers;

impl RaftTransport for NoPeers {}

/// Creates openraft's per-peer clients.
pub(super) struct ClientFactory {
    pub peers: Rc<dyn RaftTransport>,
    pub addresses: MemberAddresses,
    pub acks: AckTracker,
    pub in_sync: InSyncVoters,
    pub lease: Rc<Lease>,
    /// Replaces openraft's timeout, the heartbeat interval, which a round trip may exceed.
    pub heartbeat_timeout: Duration,
}

impl RaftNetworkFactory<TypeConfig> for ClientFactory {
    type Network = Client;

    async fn new_client(&mut self, target: u64, node: &Node) -> Client {
        Client {
            context: PeerContext {
                peers: self.peers.clone(),
                acks: self.acks.clone(),
                in_sync: self.in_sync.clone(),
                lease: self.lease.clone(),
                is_witness: node.is_witness,
            },
            addresses: self.addresses.clone(),
            heartbeat_timeout: self.heartbeat_timeout,
            initial_peer: Peer {
                id: target,
                address: PeerAddress::from(&*node.addr),
            },
        }
    }
}

/// The responses to a stream of appends.
type AppendResponses<'s> = BoxStream<'s, Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>>;

/// The transport and the shared replication state, as needed to send to one peer.
#[derive(Clone)]
pub(super) struct PeerContext {
    pub peers: Rc<dyn RaftTransport>,
    pub acks: AckTracker,
    pub in_sync: InSyncVoters,
    pub lease: Rc<Lease>,
    /// Whether the peer is a witness, which gets entries and checkpoints without their data.
    pub is_witness: bool,
}

/// openraft's network client for one peer.
pub(super) struct Client {
    context: PeerContext,
    addresses: MemberAddresses,
    heartbeat_timeout: Duration,
    /// The peer's id and address when this client was created.
    initial_peer: Peer,
}

impl Client {
    /// The peer with its current address.
    fn peer(&self) -> Peer {
        let id = self.initial_peer.id;
        match self.addresses.get(id) {
            Some(address) => Peer { id, address },
            None => self.initial_peer.clone(),
        }
    }

    /// Records any response as a sign that the peer is alive.
    fn on_response<T>(&self, response: io::Result<T>) -> Result<T, RPCError<TypeConfig>> {
        if response.is_ok() {
            self.context.in_sync.record_response(self.initial_peer.id);
        }
        response.map_err(unreachable_error)
    }
}

fn unreachable_error(error: io::Error) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::new(&error))
}

impl RaftNetworkV2<TypeConfig> for Client {
    type SnapshotData = CheckpointChunks;

    /// Not called: openraft sends entries and heartbeats through `stream_append`.
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        let previous = request.prev_log_id;
        let last = request.entries.last().map(|entry| entry.log_id);
        self.context.lease.expose(request.leader_commit);
        let response = self.context.peers.append(&self.peer(), request).await;
        pipeline::to_append_result(self.on_response(response)?, previous, last.or(previous))
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, Result<AppendResponses<'s>, RPCError<TypeConfig>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin + 'static,
    {
        let pipeline = Pipeline::new(
            self.context.clone(),
            self.peer(),
            input,
            self.heartbeat_timeout,
        );
        Box::pin(async { Ok(pipeline.boxed_local()) })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let response = self.context.peers.vote(&self.peer(), request).await;
        self.on_response(response)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let response = self.context.peers.pre_vote(&self.peer(), request).await;
        self.on_response(response)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        mut snapshot: Checkpoint,
        cancel: impl Future<Output = ReplicationClosed> + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        if self.context.is_witness {
            snapshot.snapshot = futures::stream::empty().boxed_local();
        }
        let installed = self
            .context
            .peers
            .install_checkpoint(&self.peer(), vote, snapshot);
        match select(installed, Box::pin(cancel)).await {
            Either::Left((response, _)) => {
                response.map_err(|error| StreamingError::Unreachable(Unreachable::new(&error)))
            }
            Either::Right((closed, _)) => Err(StreamingError::Closed(closed)),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let leader = request.from_leader().leader_id;
        self.context.lease.on_transfer_sent(leader);
        let response = self
            .context
            .peers
            .transfer_leader(&self.peer(), request)
            .await;
        self.on_response(response)
    }
}
