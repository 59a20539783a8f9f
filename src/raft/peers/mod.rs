//! openraft's way to the other nodes, whatever carries it.
//!
//! ```text
//! openraft -> Network/Client -> Pipeline (appends in flight) -> Peers
//!                                   |- in_sync: who has to have an entry before
//! ```
//!
//! Not done here: connections (`network`).

mod acks;
mod addresses;
#[cfg(test)]
mod contract_tests;
mod in_sync;
mod pipeline;

use std::future::Future;
use std::io;
use std::rc::Rc;

use futures::future::{Either, LocalBoxFuture, select};
use futures::{Stream, StreamExt};
use openraft::RaftNetworkFactory;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendResult,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::storage::Snapshot;

use super::applier::Chunks;
use super::types::{LeaderId, Node, Types, Vote};
use pipeline::Pipeline;

pub(super) use acks::{AckTracker, Mark};
pub(super) use addresses::Addresses;
pub(super) use in_sync::InSyncVoters;

/// A checkpoint with its content, on its way to a peer.
pub(super) type Checkpoint = Snapshot<LeaderId, u64, Node, Chunks>;

/// A peer's answer, or why there is none.
pub(super) type RpcFuture<T> = LocalBoxFuture<'static, io::Result<T>>;

/// Carries requests to other nodes. Requests to one node arrive in the order they were made. What an
/// implementation leaves out reaches nobody.
pub(super) trait Peers {
    fn append(
        &self,
        to: &Peer,
        _request: AppendEntriesRequest<Types>,
    ) -> RpcFuture<AppendEntriesResponse<Types>> {
        to.no_transport()
    }

    /// An append without entries, by which a leader tells that it is there. It may be answered
    /// before what was accepted is on disk, and does not wait behind appends.
    fn heartbeat(
        &self,
        to: &Peer,
        request: AppendEntriesRequest<Types>,
    ) -> RpcFuture<AppendEntriesResponse<Types>> {
        self.append(to, request)
    }

    /// Asks whether a node has voted for nobody else since the leader of `vote`.
    fn follows(&self, to: &Peer, _vote: Vote) -> RpcFuture<bool> {
        to.no_transport()
    }

    /// Asks whether a node would take the lead, if this one left it.
    fn would_lead(&self, to: &Peer) -> RpcFuture<bool> {
        to.no_transport()
    }

    /// Whether node `id` has asked something of this one lately: it may wait for an entry to be
    /// committed.
    fn awaits_commits(&self, _id: u64) -> bool {
        false
    }

    /// Whether there is a connection to or from node `id`.
    fn is_connected(&self, _id: u64) -> bool {
        true
    }

    fn vote(&self, to: &Peer, _request: VoteRequest<Types>) -> RpcFuture<VoteResponse<Types>> {
        to.no_transport()
    }

    /// Asks whether `vote` would be granted, without anybody keeping a vote.
    fn pre_vote(&self, to: &Peer, _request: VoteRequest<Types>) -> RpcFuture<VoteResponse<Types>> {
        to.no_transport()
    }

    fn install(
        &self,
        to: &Peer,
        _vote: Vote,
        _checkpoint: Checkpoint,
    ) -> RpcFuture<SnapshotResponse<Types>> {
        to.no_transport()
    }

    fn transfer(
        &self,
        to: &Peer,
        _request: TransferLeaderRequest<Types>,
    ) -> RpcFuture<TransferLeaderResponse<Types>> {
        to.no_transport()
    }
}

/// A node to reach.
#[derive(Debug, Clone)]
pub(super) struct Peer {
    pub id: u64,
    pub address: String,
}

impl Peer {
    fn no_transport<T: 'static>(&self) -> RpcFuture<T> {
        let text = format!(
            "node {} at {}: this node has no transport",
            self.id, self.address
        );
        Box::pin(async { Err(io::Error::new(io::ErrorKind::NotConnected, text)) })
    }
}

/// The transport of a group that has no peers.
pub(super) struct NoPeers;

impl Peers for NoPeers {}

/// Makes openraft's clients.
pub(super) struct Network {
    pub peers: Rc<dyn Peers>,
    pub addresses: Addresses,
    pub acks: AckTracker,
    pub in_sync: InSyncVoters,
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Client;

    async fn new_client(&mut self, target: u64, node: &Node) -> Client {
        Client {
            context: PeerContext {
                peers: self.peers.clone(),
                acks: self.acks.clone(),
                in_sync: self.in_sync.clone(),
                is_witness: node.is_witness,
            },
            addresses: self.addresses.clone(),
            initial: Peer {
                id: target,
                address: node.addr.clone(),
            },
        }
    }
}

/// The answers to a stream of appends.
type AppendResponses<'s> = BoxStream<'s, Result<StreamAppendResult<Types>, RPCError<Types>>>;

/// The way to one peer, and what is known of all of them.
#[derive(Clone)]
pub(super) struct PeerContext {
    pub peers: Rc<dyn Peers>,
    pub acks: AckTracker,
    pub in_sync: InSyncVoters,
    /// What is sent there goes without data.
    pub is_witness: bool,
}

/// One peer as openraft sees it.
pub(super) struct Client {
    context: PeerContext,
    addresses: Addresses,
    /// The peer where it was when this client was made.
    initial: Peer,
}

impl Client {
    /// The peer where it is now.
    fn peer(&self) -> Peer {
        let id = self.initial.id;
        match self.addresses.get(id) {
            Some(address) => Peer { id, address },
            None => self.initial.clone(),
        }
    }

    /// An answer is a sign of life, whatever it says.
    fn on_response<T>(&self, response: io::Result<T>) -> Result<T, RPCError<Types>> {
        if response.is_ok() {
            self.context.in_sync.record_response(self.initial.id);
        }
        response.map_err(unreachable)
    }
}

fn unreachable(error: io::Error) -> RPCError<Types> {
    RPCError::Unreachable(Unreachable::new(&error))
}

impl RaftNetworkV2<Types> for Client {
    type SnapshotData = Chunks;

    /// Not called: openraft sends entries and heartbeats as streams, where there are some.
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _option: RPCOption,
    ) -> Result<AppendEntriesResponse<Types>, RPCError<Types>> {
        let response = self.context.peers.append(&self.peer(), request).await;
        self.on_response(response)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, Result<AppendResponses<'s>, RPCError<Types>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + Unpin + 'static,
    {
        let pipeline = Pipeline::new(self.context.clone(), self.peer(), input);
        Box::pin(async { Ok(pipeline.boxed_local()) })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let response = self.context.peers.vote(&self.peer(), request).await;
        self.on_response(response)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        _option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let response = self.context.peers.pre_vote(&self.peer(), request).await;
        self.on_response(response)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        mut snapshot: Checkpoint,
        cancel: impl Future<Output = ReplicationClosed> + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        if self.context.is_witness {
            snapshot.snapshot = futures::stream::empty().boxed_local();
        }
        let installed = self.context.peers.install(&self.peer(), vote, snapshot);
        match select(installed, Box::pin(cancel)).await {
            Either::Left((response, _)) => {
                response.map_err(|error| StreamingError::Unreachable(Unreachable::new(&error)))
            }
            Either::Right((closed, _)) => Err(StreamingError::Closed(closed)),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        let response = self.context.peers.transfer(&self.peer(), request).await;
        self.on_response(response)
    }
}
