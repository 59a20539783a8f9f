//! The listening side of the transport between nodes: accepts connections from peers and serves their requests.
//!
//! A connection's requests start in arrival order, and responses are sent as they complete. The requests that start a
//! checkpoint (Raft snapshot) transfer or carry its chunks are handled one at a time, which bounds the transfer's
//! memory use.
//!
//! As in openraft, the *vote* in a request is the term and node id of the leader or candidate that sends it.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::channel::oneshot;
use futures::future::{Either, FutureExt, LocalBoxFuture, select};
use openraft::raft::AppendEntriesRequest;

use super::callers::Caller;
use super::channel::Channel;
use super::connection::{Outbox, ReadError, Reader};
use super::connection_class::{ConnectionClass, REFUSAL, RESPONSE, RequestKind};
use super::frame::{Frame, FrameError};
use super::handshake::{self, HandshakeError, Hello, PROBE_INCARNATION};
use super::peer_call::PeerCall;
use super::transport::{InboundConnection, RequestHandlers, TaskGuard, TransportState};
use crate::base::limits::{
    AUTH_FAILURE_DELAY_MS, PEER_CONCURRENT_REQUEST_BYTES_MAX, PEER_CONCURRENT_REQUESTS_MAX,
    PEER_CONNECTIONS_MAX, PEER_HANDSHAKE_TIMEOUT_MS, PEER_QUEUED_BYTES_MAX, PEER_TCP_TIMEOUT_MS,
};
use crate::raft::types::{self, AppendResponse, TypeConfig, Vote};
use crate::raft::wire;
use crate::rt;
use crate::rt::net::{self, Listener, Stream};

/// The delay after a failed accept, such as when file descriptors run out.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// A request's response, or the reason for its rejection.
pub(super) type ResponseFuture = LocalBoxFuture<'static, Result<Bytes, String>>;

/// Accepts a listener's connections until the transport stops.
pub(super) async fn accept_loop(shared: Rc<TransportState>, listener: Listener) {
    let _running = TaskGuard::new(&shared);
    let mut is_failing = false;
    while !shared.is_stopping() {
        let accepted = listener.accept().await;
        let was_failing = std::mem::replace(&mut is_failing, accepted.is_err());
        match accepted {
            Ok(stream) if shared.is_stopping() => stream.shutdown(),
            Ok(stream) => spawn_connection_task(&shared, stream),
            Err(_) if shared.is_stopping() => break,
            Err(error) => {
                if !was_failing {
                    tracing::warn!("cannot accept a peer connection: {error}; retrying");
                }
                rt::sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

fn spawn_connection_task(shared: &Rc<TransportState>, stream: Stream) {
    let is_full = shared.inbound.borrow().len() >= PEER_CONNECTIONS_MAX;
    let Some(permit) = shared
        .local
        .handshake_limiter
        .try_acquire(&stream)
        .filter(|_| !is_full)
    else {
        return reject_connection(shared, &stream, "too many connections");
    };
    let connection_id = shared.next_connection_id.get();
    shared.next_connection_id.set(connection_id + 1);
    let outbox = Rc::new(Outbox::default());
    let accepted = InboundConnection {
        stream: stream.clone(),
        peer_id: None,
        class: None,
        incarnation: 0,
        without_secret: None,
        accepted_at: Instant::now(),
        outbox: outbox.clone(),
    };
    shared.inbound.borrow_mut().insert(connection_id, accepted);
    let shared = shared.clone();
    rt::spawn(async move {
        let _running = TaskGuard::new(&shared);
        let authenticated = authenticate(&shared, &stream).await;
        drop(permit);
        if let Some((hello, has_secret, channel, reader)) = authenticated {
            if let Some(accepted) = shared.inbound.borrow_mut().get_mut(&connection_id) {
                accepted.peer_id = Some(hello.from);
                accepted.class = Some(hello.class);
                accepted.incarnation = hello.incarnation;
                accepted.update_reset_on_close(&shared.local);
                accepted.without_secret = (!has_secret).then(|| channel.clone());
            }
            if !has_secret {
                // A password may have been set during the handshake.
                shared.close_unauthorized_connections();
            }
            match hello.class {
                ConnectionClass::Tunnel => super::tunnel::serve(&shared, &channel, reader).await,
                _ => serve(&shared, (connection_id, outbox), hello, &channel, reader).await,
            }
        }
        stream.shutdown();
        shared.inbound.borrow_mut().remove(&connection_id);
    });
}

/// Runs [`handshake::accept`] with a timeout. `None` if the peer was rejected or has disconnected.
async fn authenticate(
    shared: &TransportState,
    stream: &Stream,
) -> Option<(Hello, bool, Channel, Reader)> {
    let counters = &shared.local.counters;
    let channel = match Channel::inbound(stream.clone(), shared.local.tls.peers()) {
        Ok(channel) => channel,
        Err(error) => {
            reject_connection(shared, stream, &error.to_string());
            return None;
        }
    };
    let mut reader = Reader::new(channel.clone(), counters.clone());
    let deadline = Duration::from_millis(PEER_HANDSHAKE_TIMEOUT_MS);
    let requirement_for = |hello| shared.requirement_for(&channel, hello);
    let (node, versions) = (shared.local.node_id, shared.local.compatibility.get());
    let received = handshake::accept(&channel, &mut reader, requirement_for, node, versions);
    let reason = match net::with_timeout(deadline, received).await {
        Some(Ok((hello, has_secret))) => {
            // On failure the kernel's longer default timeout applies, which is acceptable.
            let _ = stream.set_timeout(Duration::from_millis(PEER_TCP_TIMEOUT_MS));
            shared.local.handshake_limiter.record_member_address(stream);
            reader.raise_limits(hello.class, hello.class.request_buffer_bytes());
            return Some((hello, has_secret, channel, reader));
        }
        // No cause for a warning: a TCP health check does this, and so does either node's shutdown. A peer that rejects
        // this node reports the reason itself.
        Some(Err(error)) if error.is_disconnect() => {
            close_unauthenticated_connection(shared, stream);
            return None;
        }
        // No cause for a warning either: every node that replaces a member is called by the old id at first.
        Some(Err(HandshakeError::WrongNodeId(_))) => {
            let is_counted = shared.local.auth.allows_remote();
            counters.update(|counters| counters.wrong_node_connections += u64::from(is_counted));
            close_unauthenticated_connection(shared, stream);
            return None;
        }
        Some(Err(refused @ HandshakeError::NoPassword)) => {
            reject_connection(shared, stream, &refused.to_string());
            // Holding the handshake's permit limits the rate at which passwords can be guessed.
            rt::sleep(Duration::from_millis(AUTH_FAILURE_DELAY_MS)).await;
            return None;
        }
        Some(Err(refused)) => {
            if matches!(refused, HandshakeError::WrongSecret) {
                counters.update(|counters| counters.wrong_secret_connections += 1);
            }
            refused.to_string()
        }
        None => "handshake timed out".to_string(),
    };
    reject_connection(shared, stream, &reason);
    None
}

fn reject_connection(shared: &TransportState, stream: &Stream, reason: &str) {
    let rejected = shared.rejected_connections.get() + 1;
    shared.rejected_connections.set(rejected);
    // Log only at powers of two, so that a port scanner cannot flood the log.
    if rejected.is_power_of_two() {
        let from = stream
            .peer()
            .map_or("an unknown address".into(), |peer| peer.to_string());
        tracing::warn!(
            "rejected a connection from {from} on the peer port ({rejected} so far): {reason}"
        );
    }
    close_unauthenticated_connection(shared, stream);
}

fn close_unauthenticated_connection(shared: &TransportState, stream: &Stream) {
    let counters = &shared.local.counters;
    counters.update(|counters| counters.unauthenticated_connections_dropped += 1);
    stream.shutdown();
}

/// The state shared by the requests of one authenticated inbound connection.
struct PeerSession {
    shared: Rc<TransportState>,
    connection_id: u64,
    peer_id: u64,
    class: ConnectionClass,
    outbox: Rc<Outbox>,
    /// The peer has sent appends or heartbeats, so it is or was the leader.
    has_carried_appends: Cell<bool>,
    /// The number of requests being served.
    in_flight_requests: Cell<usize>,
    in_flight_bytes: Cell<usize>,
    /// Wakes the task that reads requests, if it has paused because too many are in flight.
    capacity_waker: RefCell<Option<Waker>>,
}

/// Serves one connection's requests until it closes.
async fn serve(
    shared: &Rc<TransportState>,
    (connection_id, outbox): (u64, Rc<Outbox>),
    hello: Hello,
    channel: &Channel,
    reader: Reader,
) {
    let session = Rc::new(PeerSession {
        shared: shared.clone(),
        connection_id,
        peer_id: hello.from,
        class: hello.class,
        outbox,
        has_carried_appends: Cell::new(false),
        in_flight_requests: Cell::new(0),
        in_flight_bytes: Cell::new(0),
        capacity_waker: RefCell::new(None),
    });
    let shows_exit = hello.class.shows_exit() && hello.incarnation != PROBE_INCARNATION;
    let carries_calls = shows_exit && hello.class == ConnectionClass::NodeRpc;
    let caller = Caller {
        id: hello.from,
        incarnation: hello.incarnation,
    };
    if carries_calls {
        shared.callers.borrow_mut().on_connected(caller);
    }
    let written = std::pin::pin!(session.outbox.write_to(channel, &shared.local.counters));
    let read = std::pin::pin!(session.read_requests(reader));
    let error = match select(read, written).await {
        Either::Left((error, _)) => Some(error),
        Either::Right((written, _)) => written.err().map(ReadError::Io),
    };
    if matches!(error, Some(ReadError::Io(_))) && shows_exit {
        let mut callers = shared.callers.borrow_mut();
        let inbound = shared.inbound.borrow();
        let is_replaced =
            (inbound.iter()).any(|(id, one)| *id != connection_id && one.caller() == Some(caller));
        if channel.stream().is_closed_by_peer() {
            callers.on_closed(caller, Instant::now());
        } else if carries_calls
            && !is_replaced
            && let Some((address, _)) =
                (shared.other_nodes().into_iter()).find(|(_, id)| *id == caller.id)
        {
            callers.on_broken(caller, address, Instant::now());
        }
    }
    if let Some(ReadError::Protocol(violation)) = error {
        shared
            .local
            .counters
            .update(|counters| counters.protocol_errors += 1);
        let (from, class) = (hello.from, hello.class);
        tracing::warn!("dropped a connection ({class:?}) from node {from}: {violation}");
    }
    session.outbox.close();
    let handlers = shared.handlers.borrow().clone();
    if let Some(handlers) = handlers.filter(|_| session.has_carried_appends.get()) {
        handlers.group.on_peer_disconnected(hello.from);
    }
}

impl PeerSession {
    async fn read_requests(self: &Rc<Self>, mut reader: Reader) -> ReadError {
        loop {
            let started = match reader.next().await {
                Ok(frame) => self.start_request(frame),
                Err(error) => return error,
            };
            match started {
                Ok(Some(unfinished)) => unfinished.await,
                Ok(None) => self.wait_for_capacity().await,
                Err(violation) => return ReadError::Protocol(violation),
            }
        }
    }

    /// Starts serving a request. Returns a future if the request must finish before the next one is read.
    fn start_request(
        self: &Rc<Self>,
        frame: Frame,
    ) -> Result<Option<impl Future<Output = ()> + use<>>, FrameError> {
        let kind = self.class.decode_kind(frame.kind)?;
        // Cap the bytes counted as in flight, so that one large request does not block the others. Counting all of them
        // would save nothing, because the request's memory is already allocated.
        let bytes = frame
            .payload
            .len()
            .min(PEER_CONCURRENT_REQUEST_BYTES_MAX / 2);
        let mut pending = self.dispatch(kind, frame.payload)?;
        if let Some(response) = pending.as_mut().now_or_never() {
            self.respond(frame.id, response);
            return Ok(None);
        }
        self.in_flight_requests
            .set(self.in_flight_requests.get() + 1);
        self.in_flight_bytes.set(self.in_flight_bytes.get() + bytes);
        let session = self.clone();
        let finish = async move {
            let response = pending.await;
            session
                .in_flight_requests
                .set(session.in_flight_requests.get() - 1);
            session
                .in_flight_bytes
                .set(session.in_flight_bytes.get() - bytes);
            session.respond(frame.id, response);
            if let Some(waker) = session.capacity_waker.borrow_mut().take() {
                waker.wake();
            }
        };
        if matches!(
            kind,
            RequestKind::StartCheckpoint | RequestKind::CheckpointChunk
        ) {
            return Ok(Some(finish));
        }
        rt::spawn(finish);
        Ok(None)
    }

    fn dispatch(&self, kind: RequestKind, payload: Bytes) -> Result<ResponseFuture, FrameError> {
        let malformed = |_error| FrameError::MalformedPayload(kind as u8);
        let Some(handlers) = self.shared.handlers.borrow().clone() else {
            return Ok(
                match (kind, &*self.shared.call_handler_without_group.borrow()) {
                    (RequestKind::NodeRpc, Some(handler)) => handler.call(self.peer_id, payload),
                    (RequestKind::Probe, _) => echo(payload),
                    _ => reject("this node is starting or stopping"),
                },
            );
        };
        Ok(match kind {
            RequestKind::Append
            | RequestKind::AppendWithoutLease
            | RequestKind::Heartbeat
            | RequestKind::HeartbeatWithoutLease => {
                let request = wire::decode_append_request(&payload).map_err(malformed)?;
                self.dispatch_append(handlers, kind, request)?
            }
            RequestKind::Probe => echo(payload),
            RequestKind::OpenTunnel => return Err(FrameError::UnexpectedKind(kind as u8)),
            RequestKind::ConfirmLeader => {
                let vote = wire::decode_leader_query(&payload).map_err(malformed)?;
                bool_response(handlers.group.follows_leader(vote))
            }
            RequestKind::RequestPromise => {
                let (vote, duration) = wire::decode_promise_request(&payload).map_err(malformed)?;
                self.check_sender(vote)?;
                bool_response(handlers.group.handle_promise_request(vote, duration))
            }
            RequestKind::SyncNotice => {
                let (vote, last) = wire::decode_sync_notice(&payload).map_err(malformed)?;
                self.check_sender(vote)?;
                handlers.group.handle_sync_notice(vote, last);
                echo(Bytes::new())
            }
            RequestKind::WouldAcceptLeadership => {
                bool_response(handlers.group.would_accept_leadership())
            }
            RequestKind::Vote | RequestKind::PreVote => {
                let request = wire::decode_vote_request(&payload).map_err(malformed)?;
                self.check_sender(request.vote)?;
                let pre = kind == RequestKind::PreVote;
                async move {
                    let response = match pre {
                        true => handlers.group.handle_pre_vote(request).await,
                        false => handlers.group.handle_vote(request).await,
                    };
                    encode_response(response, wire::put_vote_response)
                }
                .boxed_local()
            }
            RequestKind::TransferLeader => {
                let request = wire::decode_transfer_request(&payload).map_err(malformed)?;
                self.check_sender(*request.from_leader())?;
                async move {
                    let response = handlers.group.handle_leadership_transfer(request).await;
                    encode_response(response, wire::put_transfer_response)
                }
                .boxed_local()
            }
            RequestKind::NodeRpc => {
                if self.class == ConnectionClass::NodeRpc {
                    if self.is_fenced_off(&payload) {
                        self.outbox.close();
                        return Ok(reject("a newer connection has replaced this one"));
                    }
                    let mut last_calls = self.shared.last_call_received_at.borrow_mut();
                    last_calls.insert(self.peer_id, Instant::now());
                }
                handlers.call_handler.call(self.peer_id, payload)
            }
            RequestKind::StartCheckpoint => {
                let (vote, meta) =
                    wire::decode_checkpoint_announcement(&payload).map_err(malformed)?;
                self.check_sender(vote)?;
                let receiver = self.shared.checkpoint_receiver.clone();
                receiver.handle_announce(handlers.group, self.connection_id, vote, meta)
            }
            RequestKind::CheckpointChunk => self
                .shared
                .checkpoint_receiver
                .store_chunk(self.connection_id, payload),
            RequestKind::InstallCheckpoint => {
                let receiver = self.shared.checkpoint_receiver.clone();
                receiver.handle_install(handlers.group, self.connection_id, payload)
            }
        })
    }

    /// Whether the peer has sent a fence on a newer connection. If not, and `call` is a fence, records it.
    fn is_fenced_off(&self, call: &[u8]) -> bool {
        #[cfg(feature = "sim")]
        if rt::sim::has_bug(rt::sim::Bug::ServeCallsAfterFence) {
            return false;
        }
        let mut fences = self.shared.fences.borrow_mut();
        let is_fenced_off = fences.get(&self.peer_id) > Some(&self.connection_id);
        if !is_fenced_off && PeerCall::from_request(call).is_some_and(PeerCall::is_fence) {
            fences.insert(self.peer_id, self.connection_id);
        }
        is_fenced_off
    }

    fn dispatch_append(
        &self,
        handlers: RequestHandlers,
        kind: RequestKind,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> Result<ResponseFuture, FrameError> {
        self.check_sender(request.vote)?;
        let is_heartbeat = self.class == ConnectionClass::Votes;
        if is_heartbeat && !request.entries.is_empty() {
            return Err(FrameError::MalformedPayload(kind as u8));
        }
        if is_heartbeat
            && request.prev_log_id.is_none()
            && handlers.group.is_of_another_group(request.vote)
        {
            return Ok(reject("this node is in another group"));
        }
        self.has_carried_appends.set(true);
        let asks_for_lease = matches!(kind, RequestKind::Append | RequestKind::Heartbeat);
        Ok(
            match handlers
                .group
                .on_append_received(request.vote, asks_for_lease)
            {
                Err(error) => reject(&error.to_string()),
                Ok(()) if is_heartbeat => handle_heartbeat(handlers, request).boxed_local(),
                Ok(()) => handle_append(handlers, request).boxed_local(),
            },
        )
    }

    /// Checks that `vote` names the authenticated peer as leader or candidate: no node may act for another.
    fn check_sender(&self, vote: Vote) -> Result<(), FrameError> {
        if vote.leader_id.node_id == self.peer_id && self.peer_id != self.shared.local.node_id {
            Ok(())
        } else {
            Err(FrameError::MalformedPayload(0))
        }
    }

    fn respond(&self, id: u64, response: Result<Bytes, String>) {
        let (kind, payload) = match response {
            Ok(payload) => (RESPONSE, payload),
            Err(reason) => (REFUSAL, Bytes::from(reason)),
        };
        let bytes_max = self.class.frame_bytes_max();
        let put = |out: &mut Vec<u8>| out.extend_from_slice(&payload);
        if self.outbox.push(kind, id, bytes_max, put).is_none() {
            let reason = b"the reply is too large";
            let put = |out: &mut Vec<u8>| out.extend_from_slice(reason);
            self.outbox.push(REFUSAL, id, bytes_max, put);
        }
    }

    /// Waits while too many requests are in flight, or too many response bytes are queued.
    async fn wait_for_capacity(&self) {
        poll_fn(|context| {
            let is_full = self.in_flight_requests.get() >= PEER_CONCURRENT_REQUESTS_MAX
                || self.in_flight_bytes.get() >= PEER_CONCURRENT_REQUEST_BYTES_MAX;
            if is_full {
                *self.capacity_waker.borrow_mut() = Some(context.waker().clone());
                return Poll::Pending;
            }
            self.outbox.poll_capacity(context, PEER_QUEUED_BYTES_MAX)
        })
        .await;
    }
}

/// Rejects a request with `reason`.
pub(super) fn reject(reason: &str) -> ResponseFuture {
    let reason = reason.to_string();
    async move { Err(reason) }.boxed_local()
}

fn echo(payload: Bytes) -> ResponseFuture {
    async move { Ok(payload) }.boxed_local()
}

fn bool_response(yes: bool) -> ResponseFuture {
    let response: &[u8] = if yes { &[1] } else { &[0] };
    async move { Ok(Bytes::from_static(response)) }.boxed_local()
}

/// Encodes the Raft group's response, or turns its error into a rejection.
pub(super) fn encode_response<T, E: std::fmt::Display>(
    response: Result<T, E>,
    write: impl FnOnce(&mut Vec<u8>, &T),
) -> Result<Bytes, String> {
    let response = response.map_err(|error| error.to_string())?;
    let mut out = Vec::with_capacity(32);
    write(&mut out, &response);
    Ok(Bytes::from(out))
}

/// Predicts whether openraft will accept an append, for the simulator's injected bug that acknowledges entries before
/// storing them. The entries must come from the current leader, and follow either this node's last log entry or the
/// last entry that the bug acknowledged.
#[cfg(feature = "sim")]
fn append_will_be_accepted(
    handlers: &RequestHandlers,
    request: &AppendEntriesRequest<TypeConfig>,
) -> bool {
    let state = handlers.group.state();
    let previous = request.prev_log_id.map(|id| id.index);
    let leader = request.vote.leader_id.node_id;
    let follows = state.last_index == previous || handlers.early_ack_index.get() == previous;
    let is_leader = state.leader == Some(leader) && state.term == request.vote.leader_id.term;
    follows && is_leader && !request.entries.is_empty()
}

async fn handle_append(
    handlers: RequestHandlers,
    request: AppendEntriesRequest<TypeConfig>,
) -> Result<Bytes, String> {
    let vote = request.vote;
    #[cfg(feature = "sim")]
    if rt::sim::has_bug(rt::sim::Bug::AcknowledgeBeforeAppend)
        && append_will_be_accepted(&handlers, &request)
    {
        let last = request.entries.last().map(|entry| entry.log_id.index);
        handlers.early_ack_index.set(last);
        rt::spawn(async move {
            rt::sleep(Duration::from_millis(1500)).await;
            drop(handlers.group.handle_append(request).await);
        });
        let early = Ok::<_, !>(AppendResponse::Success);
        return encode_response(early, wire::put_append_response);
    }
    if !handlers.group.is_witness() && request.entries.iter().any(types::is_stripped) {
        return Err(
            "a data node cannot accept a witness's entries, which have no payload".to_string(),
        );
    }
    let response = handlers.group.handle_append(request).await;
    if matches!(response, Ok(AppendResponse::Success)) {
        handlers.persisted_vote.set(Some(vote));
    }
    encode_response(response, wire::put_append_response)
}

/// Responds to a heartbeat as soon as openraft has accepted the leader's vote. openraft's own response waits behind
/// the installation of a checkpoint, during which the follower would look unreachable.
///
/// The early response is sent only if this node's log is not shorter than the leader assumes, and the vote is already
/// on disk. The vote is known to be on disk once openraft has acknowledged an append that carried it.
async fn handle_heartbeat(
    handlers: RequestHandlers,
    request: AppendEntriesRequest<TypeConfig>,
) -> Result<Bytes, String> {
    let (vote, previous) = (request.vote, request.prev_log_id);
    #[cfg(feature = "sim")]
    if handlers.early_ack_index.get().is_some()
        && handlers.early_ack_index.get() == previous.map(|id| id.index)
    {
        handlers.group.record_leader_contact();
        let success = Ok::<_, String>(AppendResponse::Success);
        return encode_response(success, wire::put_append_response);
    }
    if handlers.persisted_vote.get() != Some(vote) {
        return handle_append(handlers, request).await;
    }
    let (sender, accepted) = oneshot::channel();
    let appended = std::pin::pin!(handle_append(handlers.clone(), request));
    // openraft's core task handles this query after the append, so it has accepted or rejected the vote by then. If the
    // log is shorter than the leader assumes, the leader needs openraft's own response, which reports the conflict.
    let checked = std::pin::pin!(async {
        let requested = handlers.group.raft.core().external_request(move |state| {
            let accepted = *state.vote_ref() == vote && previous.as_ref() <= state.log_ids.last();
            // The receiver is gone if the append has completed first.
            let _ = sender.send(accepted);
        });
        requested.await.is_ok() && accepted.await == Ok(true)
    });
    match select(appended, checked).await {
        Either::Left((response, _)) => response,
        Either::Right((true, _)) => {
            #[cfg(feature = "sim")]
            crate::raft::probe::report_ack(vote, None);
            handlers.group.record_leader_contact();
            encode_response(
                Ok::<_, String>(AppendResponse::Success),
                wire::put_append_response,
            )
        }
        Either::Right((false, appended)) => appended.await,
    }
}
