//! Sends openraft's RPCs over the TCP transport between nodes.

use std::io;
use std::time::{Duration, Instant};

use bytes::BufMut;
use futures::future::{FutureExt, LocalBoxFuture};
use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};

use super::connection_class::{ConnectionClass, RequestKind};
use super::dial::{Dialer, LinkTarget};
use super::link::await_response;
use super::transport::Transport;
use super::{CallError, checkpoint_sender};
use crate::base::limits::{PEER_CONNECT_TIMEOUT_MS, PEER_EAGER_COMMIT_WINDOW_MS, PEER_PROBE_BYTES};
use crate::raft::peers::{Checkpoint, Peer, RaftTransport, RpcFuture};
use crate::raft::types::{AppendResponse, LogId, TypeConfig, Vote};
use crate::raft::wire;

impl From<CallError> for io::Error {
    fn from(error: CallError) -> Self {
        io::Error::other(error.to_string())
    }
}

impl Transport {
    /// The destination of the connection of class `class` to the peer `to`.
    ///
    /// # Errors
    /// If the peer's address is invalid.
    pub(super) fn target(
        &self,
        to: &Peer,
        class: ConnectionClass,
    ) -> Result<LinkTarget, CallError> {
        let address = to.address.parsed().map_err(CallError::NotSent)?;
        let id = to.id;
        Ok(LinkTarget { id, address, class })
    }

    fn send_rpc<T: 'static>(
        &self,
        to: &Peer,
        class: ConnectionClass,
        kind: RequestKind,
        write: impl FnOnce(&mut Vec<u8>),
        read: fn(&[u8]) -> io::Result<T>,
    ) -> RpcFuture<T> {
        let target = match kind {
            RequestKind::Heartbeat
            | RequestKind::HeartbeatWithoutLease
            | RequestKind::PreVote
            | RequestKind::Vote => self
                .check_replication(to)
                .and_then(|()| self.target(to, class)),
            _ => self.target(to, class),
        };
        let requested = target.and_then(|target| self.request(target, kind, write));
        let response = await_response(requested);
        response
            .map(move |response| read(&response.map_err(io::Error::from)?))
            .boxed_local()
    }
}

impl RaftTransport for Transport {
    fn append(
        &self,
        to: &Peer,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> RpcFuture<AppendResponse> {
        self.0.repeater.record_send(request.vote);
        let write = |out: &mut Vec<u8>| wire::put_append_request(out, &request);
        let kind = match self.0.waives_lease.get() {
            true => RequestKind::AppendWithoutLease,
            false => RequestKind::Append,
        };
        self.send_rpc(
            to,
            ConnectionClass::Entries,
            kind,
            write,
            wire::decode_append_response,
        )
    }

    fn heartbeat(
        &self,
        to: &Peer,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> RpcFuture<AppendResponse> {
        self.0.repeater.record_send(request.vote);
        let write = |out: &mut Vec<u8>| wire::put_append_request(out, &request);
        let kind = match self.0.waives_lease.get() {
            true => RequestKind::HeartbeatWithoutLease,
            false => RequestKind::Heartbeat,
        };
        self.send_rpc(
            to,
            ConnectionClass::Votes,
            kind,
            write,
            wire::decode_append_response,
        )
    }

    fn confirm_leader(&self, to: &Peer, vote: Vote) -> RpcFuture<bool> {
        let write = |out: &mut Vec<u8>| wire::put_vote(out, &vote);
        self.send_rpc(
            to,
            ConnectionClass::Votes,
            RequestKind::ConfirmLeader,
            write,
            wire::decode_bool,
        )
    }

    fn request_promise(&self, to: &Peer, vote: Vote, duration: Duration) -> RpcFuture<bool> {
        self.send_rpc(
            to,
            ConnectionClass::Votes,
            RequestKind::RequestPromise,
            |out| wire::put_promise_request(out, &vote, duration),
            wire::decode_bool,
        )
    }

    fn send_sync_notice(&self, to: &Peer, vote: Vote, last: LogId) {
        if let Ok(target) = self.target(to, ConnectionClass::Entries) {
            // The next append reports an error.
            drop(self.request(target, RequestKind::SyncNotice, |out| {
                wire::put_sync_notice(out, &vote, last)
            }));
        }
    }

    fn would_accept_transfer(&self, to: &Peer) -> RpcFuture<bool> {
        self.send_rpc(
            to,
            ConnectionClass::Votes,
            RequestKind::WouldAcceptLeadership,
            |_| {},
            wire::decode_bool,
        )
    }

    fn may_be_waiting_for_commit(&self, id: u64) -> bool {
        let last_calls = self.0.last_call_received_at.borrow();
        let window = Duration::from_millis(PEER_EAGER_COMMIT_WINDOW_MS);
        last_calls.get(&id).is_some_and(|at| at.elapsed() < window)
    }

    fn is_connected(&self, id: u64) -> bool {
        Transport::is_connected(self, id)
    }

    fn refuses_connection(&self, to: &Peer) -> LocalBoxFuture<'static, bool> {
        let target = self.target(to, ConnectionClass::Votes).ok();
        // The usual link would fail at once, because it is backing off.
        let dialer = target.map(|target| Dialer::new(self.0.local.clone(), target));
        let dialer = dialer.filter(|_| !self.0.is_stopping());
        Box::pin(async move {
            let Some(dialer) = dialer else {
                return false;
            };
            let started = Instant::now();
            let has_failed = dialer.connect(None).await.is_err();
            has_failed && started.elapsed() < Duration::from_millis(PEER_CONNECT_TIMEOUT_MS)
        })
    }

    fn queue_probe(&self, to: &Peer) {
        if let Ok(target) = self.target(to, ConnectionClass::Entries)
            && self.0.local.repairs_links()
        {
            // The next append reports an error.
            drop(self.request(target, RequestKind::Probe, |out| {
                out.put_bytes(0, PEER_PROBE_BYTES)
            }));
        }
    }

    fn can_replicate_to(&self, to: &Peer) -> bool {
        self.check_replication(to).is_ok()
    }

    fn set_waives_lease(&self, waives: bool) {
        self.0.waives_lease.set(waives);
    }

    fn vote(
        &self,
        to: &Peer,
        request: VoteRequest<TypeConfig>,
    ) -> RpcFuture<VoteResponse<TypeConfig>> {
        let write = |out: &mut Vec<u8>| wire::put_vote_request(out, &request);
        self.send_rpc(
            to,
            ConnectionClass::Votes,
            RequestKind::Vote,
            write,
            wire::decode_vote_response,
        )
    }

    fn pre_vote(
        &self,
        to: &Peer,
        request: VoteRequest<TypeConfig>,
    ) -> RpcFuture<VoteResponse<TypeConfig>> {
        let write = |out: &mut Vec<u8>| wire::put_vote_request(out, &request);
        self.send_rpc(
            to,
            ConnectionClass::Votes,
            RequestKind::PreVote,
            write,
            wire::decode_vote_response,
        )
    }

    fn install_checkpoint(
        &self,
        to: &Peer,
        vote: Vote,
        checkpoint: Checkpoint,
    ) -> RpcFuture<SnapshotResponse<TypeConfig>> {
        let (transport, to) = (self.clone(), to.clone());
        Box::pin(async move { checkpoint_sender::send(&transport, &to, vote, checkpoint).await })
    }

    fn transfer_leader(
        &self,
        to: &Peer,
        request: TransferLeaderRequest<TypeConfig>,
    ) -> RpcFuture<TransferLeaderResponse<TypeConfig>> {
        let write = |out: &mut Vec<u8>| wire::put_transfer_request(out, &request);
        self.send_rpc(
            to,
            ConnectionClass::Votes,
            RequestKind::TransferLeader,
            write,
            wire::decode_transfer_response,
        )
    }
}

/// Awaits a request's response and decodes it.
pub(super) async fn read_response<T>(
    requested: Result<super::link::ResponseReceiver, CallError>,
    read: impl FnOnce(&[u8]) -> io::Result<T>,
) -> io::Result<T> {
    let response = await_response(requested).await?;
    read(&response)
}
