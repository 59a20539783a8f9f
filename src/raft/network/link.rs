//! A *link* is the outbound connection to one node for one connection class (a kind of traffic, such as votes or log
//! entries). It connects on demand and reconnects after a failure.
//!
//! Requests are sent in order. While the node is unreachable, requests fail immediately, until the backoff ends and a
//! request triggers a reconnect. Retrying is up to the caller. When the connection breaks, requests that may have been
//! sent fail with `NoResponse`, and the rest with `NotSent`.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::pin::pin;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::channel::oneshot;
use futures::future::{Either, select};

use super::CallError;
use super::channel::Channel;
use super::connection::{Outbox, Reader};
use super::connection_class::{
    CALLS_FAIL, ConnectionClass, ELECTABLE, REFUSAL, RESPONSE, RequestKind,
};
use super::connections::PeerConnection;
use super::dial::{ConnectError, DialError, Dialer, LinkTarget, LocalNode};
use super::frame::{Frame, FrameError};
use super::route::Route;
use crate::base::limits::{
    CONNECT_FAILURE_VALID_MS, LINK_STALL_MS, OUTAGE_REPORT_MS, PEER_BACKOFF_MS_MAX,
    PEER_BACKOFF_MS_MIN, PEER_CONNECT_TIMEOUT_MS, PEER_IDLE_MS, PEER_QUEUED_BYTES_MAX,
    PEER_TCP_TIMEOUT_MS, PEER_TIMEOUT_CHECK_MS,
};
use crate::rt::CoreInstant;
use crate::rt::net::{self, Stream};
use crate::rt::socket::TcpProgress;

pub(super) struct Link {
    pub dialer: Dialer,
    pub route: RefCell<Route>,
    /// Dropping it restarts the connection attempt in progress, on the current route.
    dial_attempt: Cell<Option<oneshot::Sender<()>>>,
    state: RefCell<LinkState>,
    /// The queue of encoded requests that wait to be written to the socket.
    outbox: Outbox,
    pending_requests: RefCell<BTreeMap<u64, PendingRequest>>,
    next_request_id: Cell<u64>,
    /// The times of the last request, and of the last response or other progress, on a clock that stops while the event loop is stalled. With real
    /// time, a response that a busy event loop has not read yet would count as a timeout.
    last_request_at: Cell<CoreInstant>,
    last_progress_at: Cell<CoreInstant>,
    /// When the connection was first seen to be stalled, if it still is.
    stalled_at: Cell<Option<Instant>>,
    /// What the kernel reported at the last check, if requests were pending.
    last_progress: Cell<Option<TcpProgress>>,
    /// Since when bytes have been moving without completing any response.
    transferring_since: Cell<Option<CoreInstant>>,
    /// When the peer last closed a connection on a path without faults.
    pub closed_by_peer_at: Cell<Option<Instant>>,
    backoff_ms: Cell<u64>,
    has_connected_before: Cell<bool>,
    /// When and why the last attempt to connect failed, if it did.
    connect_failure: RefCell<Option<(Instant, ConnectError)>>,
}

enum LinkState {
    Idle,
    Connecting,
    /// Connected since the given time.
    Up(Stream, Instant),
    /// Backing off until the given time, after the given error.
    Down(Instant, Rc<str>),
    Closed,
}

/// A request that awaits its response.
struct PendingRequest {
    /// The offset of the request's frame in the outbox's byte stream. After a disconnect, it tells whether the request
    /// may have been sent.
    frame_offset: u64,
    queued_at: CoreInstant,
    /// Whether the request is exempt from the response timeout.
    no_timeout: bool,
    /// Whether the peer responds to this kind of request immediately, so that its latency is the network round-trip
    /// time.
    measures_rtt: bool,
    response_sender: oneshot::Sender<Result<Bytes, CallError>>,
}

/// Receives a request's response or error.
pub(super) type ResponseReceiver = oneshot::Receiver<Result<Bytes, CallError>>;

impl Link {
    pub(super) fn new(local: Rc<LocalNode>, target: LinkTarget) -> Rc<Self> {
        Rc::new(Link {
            dialer: Dialer::new(local, target),
            route: RefCell::default(),
            dial_attempt: Cell::new(None),
            state: RefCell::new(LinkState::Idle),
            outbox: Outbox::default(),
            pending_requests: RefCell::default(),
            next_request_id: Cell::new(1),
            last_request_at: Cell::new(CoreInstant::now()),
            last_progress_at: Cell::new(CoreInstant::now()),
            stalled_at: Cell::new(None),
            last_progress: Cell::new(None),
            transferring_since: Cell::new(None),
            closed_by_peer_at: Cell::new(None),
            backoff_ms: Cell::new(PEER_BACKOFF_MS_MIN),
            has_connected_before: Cell::new(false),
            connect_failure: RefCell::default(),
        })
    }

    /// Queues a request immediately. Dropping the returned receiver does not cancel the request.
    ///
    /// # Errors
    /// [`CallError::NotSent`] if the request was not queued.
    pub(super) fn request(
        self: &Rc<Self>,
        kind: RequestKind,
        write_payload: impl FnOnce(&mut Vec<u8>),
    ) -> Result<ResponseReceiver, CallError> {
        let now = CoreInstant::now();
        self.last_request_at.set(now);
        self.ensure_connected(now.real)?;
        let not_sent = |reason: &str| {
            Err(CallError::NotSent(format!(
                "{}: {reason}",
                self.describe_target()
            )))
        };
        if self.outbox.len() > PEER_QUEUED_BYTES_MAX {
            return not_sent("send queue full");
        }
        let id = self.next_request_id.get();
        let bytes_max = self.dialer.target.class.frame_bytes_max();
        let Some(frame_offset) = self.outbox.push(kind as u8, id, bytes_max, write_payload) else {
            return not_sent("the request is too large");
        };
        self.next_request_id.set(id + 1);
        let (response_sender, receiver) = oneshot::channel();
        let pending = PendingRequest {
            frame_offset,
            queued_at: now,
            no_timeout: kind == RequestKind::InstallCheckpoint,
            measures_rtt: matches!(
                kind,
                RequestKind::Heartbeat
                    | RequestKind::HeartbeatWithoutLease
                    | RequestKind::ConfirmLeader
            ),
            response_sender,
        };
        self.pending_requests.borrow_mut().insert(id, pending);
        Ok(receiver)
    }

    /// Connects ahead of any request, unless already connected, and keeps the link from being closed as idle. If
    /// connecting fails, the first call of this method after the backoff retries.
    pub(super) fn preconnect(self: &Rc<Self>, now: CoreInstant) {
        self.last_request_at.set(now);
        // The next request reports the error.
        let _ = self.ensure_connected(now.real);
    }

    /// Starts to connect, unless the link is connected or backs off.
    ///
    /// # Errors
    /// If it is down.
    pub(super) fn ensure_connected(self: &Rc<Self>, now: Instant) -> Result<(), CallError> {
        let is_due = match &*self.state.borrow() {
            LinkState::Connecting | LinkState::Up(..) => return Ok(()),
            LinkState::Idle => true,
            LinkState::Down(until, _) => now >= *until,
            LinkState::Closed => false,
        };
        if is_due {
            self.state.replace(LinkState::Connecting);
            // If no file descriptor is free, the attempt fails before `spawn` returns.
            crate::rt::spawn(self.clone().run_connection());
        }
        match &*self.state.borrow() {
            LinkState::Down(_, reason) => Err(CallError::NotSent(reason.to_string())),
            LinkState::Closed => Err(CallError::NotSent("this node is stopping".into())),
            LinkState::Idle | LinkState::Connecting | LinkState::Up(..) => Ok(()),
        }
    }

    fn describe_target(&self) -> String {
        match self.dialer.target.id {
            0 => self.dialer.target.address.peer(),
            id => format!("node {id} at {}", self.dialer.target.address.peer()),
        }
    }

    /// Runs one connection, from connect to close.
    async fn run_connection(self: Rc<Self>) {
        let connected = self.dial().await;
        let started = Instant::now();
        let failure = connected.as_ref().err();
        self.connect_failure
            .replace(failure.map(|failure| (started, failure.error.clone())));
        let reason = match connected {
            Ok((channel, reader)) => {
                let reason = self.exchange_frames(&channel, reader).await;
                channel.stream().shutdown();
                self.stalled_at.set(None);
                self.last_progress.set(None);
                self.transferring_since.set(None);
                self.route.borrow_mut().on_closed(Instant::now());
                reason
            }
            Err(failure) => failure.error.to_string(),
        };
        // Reset the backoff after a connection that lasted a while.
        if started.elapsed() > Duration::from_millis(PEER_CONNECT_TIMEOUT_MS) {
            self.backoff_ms.set(PEER_BACKOFF_MS_MIN);
        }
        self.on_disconnect(&reason);
    }

    /// Connects on the current route, and records the outcome in it.
    async fn dial(&self) -> Result<(Channel, Reader), DialError> {
        loop {
            let (relay, started) = (self.route.borrow().relay().cloned(), Instant::now());
            // A short append would pass for a heartbeat, so none is sent before large ones are known to arrive too.
            let probes = self.dialer.target.class == ConnectionClass::Entries
                && self.dialer.local.repairs_links()
                && self.route.borrow().is_in_doubt();
            let attempt = pin!(async {
                match probes {
                    true => {
                        self.dialer
                            .connect_and_probe(None, self.dialer.local.incarnation)
                            .await
                    }
                    false => self.dialer.connect(relay.as_ref()).await,
                }
            });
            let (sender, restarted) = oneshot::channel();
            self.dial_attempt.set(Some(sender));
            let Either::Left((connected, _)) = select(attempt, restarted).await else {
                continue;
            };
            let mut route = self.route.borrow_mut();
            // The route has changed just as the attempt ended.
            if route.relay() != relay.as_ref() {
                continue;
            }
            match &connected {
                Ok(_) if probes => route.on_direct_probe_passed(),
                Ok(_) => route.on_connected(),
                Err(failure) => route.on_dial_failed(failure, started, Instant::now()),
            }
            return connected;
        }
    }

    /// Makes further requests take the current route. If this link is connected, returns the link that replaces it.
    /// The successor sends nothing until the peer has all pending requests, which then still get their responses. If
    /// the old connection makes no progress, it is closed instead.
    pub(super) fn switch_route(self: &Rc<Self>) -> Option<Rc<Link>> {
        if !self.is_up() {
            if let LinkState::Down(until, _) = &mut *self.state.borrow_mut() {
                *until = Instant::now();
            }
            self.dial_attempt.set(None);
            return None;
        }
        let successor = Link::new(self.dialer.local.clone(), self.dialer.target.clone());
        successor.route.replace(self.route.take());
        successor.state.replace(LinkState::Connecting);
        let barrier = self.request(RequestKind::Probe, |_| {});
        let (retired, next) = (self.clone(), successor.clone());
        crate::rt::spawn(async move {
            let has_barrier = barrier.is_ok();
            let mut barrier = pin!(await_response(barrier));
            let interval = Duration::from_millis(PEER_TIMEOUT_CHECK_MS);
            retired.last_progress_at.set(CoreInstant::now());
            // Without a response to the barrier, only closing keeps the requests in order.
            let mut is_ordered = false;
            while has_barrier && retired.is_advancing() {
                if let Some(response) = net::with_timeout(interval, &mut barrier).await {
                    is_ordered = response.is_ok();
                    break;
                }
                retired.close_if_dead_or_idle(CoreInstant::now());
            }
            if !is_ordered {
                retired.abort();
            }
            crate::rt::spawn(next.run_connection());
            while retired.is_up() && !retired.pending_requests.borrow().is_empty() {
                crate::rt::sleep(interval).await;
                retired.close_if_dead_or_idle(CoreInstant::now());
            }
            retired.abort();
        });
        Some(successor)
    }

    fn is_advancing(&self) -> bool {
        self.stalled_at.get().is_none()
            && self.last_progress_at.get().elapsed()
                < Duration::from_millis(PEER_CONNECT_TIMEOUT_MS)
    }

    /// Sends and receives until the connection ends. Returns why it ended.
    async fn exchange_frames(&self, channel: &Channel, reader: Reader) -> String {
        {
            let mut state = self.state.borrow_mut();
            if matches!(*state, LinkState::Closed) {
                return "this node is stopping".to_string();
            }
            *state = LinkState::Up(channel.stream().clone(), Instant::now());
        }
        self.update_reset_on_close();
        self.last_progress_at.set(CoreInstant::now());
        if self.has_connected_before.replace(true) {
            self.dialer
                .local
                .counters
                .update(|counters| counters.reconnects += 1);
        }
        let written = pin!(self.outbox.write_to(channel, &self.dialer.local.counters));
        let read = pin!(self.read_responses(reader));
        let reason = match select(written, read).await {
            Either::Left((Ok(()), _)) => "connection closed".to_string(),
            Either::Left((Err(error), _)) => error.to_string(),
            Either::Right((reason, _)) => reason,
        };
        if channel.stream().is_closed_by_peer() && !self.route.borrow().is_in_doubt() {
            self.closed_by_peer_at.set(Some(Instant::now()));
        }
        reason
    }

    /// See [`Dialer::update_reset_on_close`].
    pub(super) fn update_reset_on_close(&self) {
        if let LinkState::Up(stream, _) = &*self.state.borrow() {
            self.dialer.update_reset_on_close(stream);
        }
    }

    async fn read_responses(&self, mut reader: Reader) -> String {
        loop {
            match reader.next().await {
                Ok(frame) => {
                    self.last_progress_at.set(CoreInstant::now());
                    self.transferring_since.set(None);
                    if let Err(violation) = self.on_response(frame) {
                        let counters = &self.dialer.local.counters;
                        counters.update(|counters| counters.protocol_errors += 1);
                        return violation.to_string();
                    }
                }
                Err(error) => return error.to_string(),
            }
        }
    }

    fn on_response(&self, frame: Frame) -> Result<(), FrameError> {
        let result = match frame.kind {
            RESPONSE => Ok(frame.payload),
            REFUSAL => {
                let text = String::from_utf8_lossy(&frame.payload).into_owned();
                Err(CallError::Refused(text))
            }
            CALLS_FAIL => {
                let mut reports = self.dialer.local.call_failure_reports.borrow_mut();
                let is_electable = frame.payload.starts_with(ELECTABLE);
                reports.insert(self.dialer.target.id, (Instant::now(), is_electable));
                return Ok(());
            }
            kind => return Err(FrameError::UnexpectedKind(kind)),
        };
        // A response without a pending request is ignored.
        if let Some(pending) = self.pending_requests.borrow_mut().remove(&frame.id) {
            if pending.measures_rtt {
                let ns = pending.queued_at.real.elapsed().as_nanos() as u64;
                let mut round_trips = self.dialer.local.round_trips.borrow_mut();
                round_trips
                    .entry(self.dialer.target.id)
                    .or_default()
                    .record(ns);
            }
            let _ = pending.response_sender.send(result);
        }
        Ok(())
    }

    /// Handles a lost or failed connection: starts the backoff and fails the pending requests.
    fn on_disconnect(&self, reason: &str) {
        let reason: Rc<str> = format!("{}: {reason}", self.describe_target()).into();
        let pause = Duration::from_millis(self.backoff_ms.get());
        let next_ms = (self.backoff_ms.get() * 2).min(PEER_BACKOFF_MS_MAX);
        self.backoff_ms.set(next_ms);
        let mut state = self.state.borrow_mut();
        if !matches!(*state, LinkState::Closed) {
            *state = LinkState::Down(Instant::now() + pause, reason.clone());
        }
        drop(state);
        let pending = std::mem::take(&mut *self.pending_requests.borrow_mut());
        for request in pending.into_values() {
            let error = match self.outbox.may_have_sent(request.frame_offset) {
                true => CallError::NoResponse(reason.to_string()),
                false => CallError::NotSent(reason.to_string()),
            };
            let _ = request.response_sender.send(Err(error));
        }
        self.outbox.clear();
        tracing::debug!("connection ({:?}) to {reason}", self.dialer.target.class);
    }

    /// Closes the connection if it makes no progress, or the link is idle. Returns whether the link can be
    /// removed.
    pub(super) fn close_if_dead_or_idle(&self, now: CoreInstant) -> bool {
        let unused = now - self.last_request_at.get() > Duration::from_millis(PEER_IDLE_MS);
        let stream = match &*self.state.borrow() {
            LinkState::Up(stream, _) => stream.clone(),
            LinkState::Connecting => return false,
            LinkState::Idle | LinkState::Down(..) | LinkState::Closed => return unused,
        };
        let timeout = self.dialer.target.class.response_timeout();
        let pending = self.pending_requests.borrow();
        // Votes and heartbeats are small, and a busy peer's kernel acknowledges them too.
        let is_watched = !pending.is_empty() && self.dialer.target.class != ConnectionClass::Votes;
        let progress = is_watched.then(|| stream.progress());
        self.record_progress(progress, now);
        let is_stalled =
            progress == Some(TcpProgress::Stalled) && self.dialer.local.repairs_links();
        if self.record_stall(is_stalled, now.real) {
            stream.abort();
            return false;
        }
        let oldest = pending
            .values()
            .find(|request| !request.no_timeout)
            .map(|request| request.queued_at);
        let silent = now - self.last_progress_at.get() > timeout;
        let dead = silent && oldest.is_some_and(|since| now - since > timeout);
        let is_idle = unused && pending.is_empty();
        if dead || is_idle && self.dialer.target.class.shows_exit() {
            // The peer may still hear this node, and would take a FIN for its exit; see `callers.rs`.
            stream.abort();
        } else if is_idle {
            stream.shutdown();
        }
        false
    }

    fn record_progress(&self, progress: Option<TcpProgress>, now: CoreInstant) {
        self.last_progress.set(progress);
        if progress == Some(TcpProgress::Transferring) {
            self.last_progress_at.set(now);
            self.transferring_since.update(|since| since.or(Some(now)));
        } else if !self.is_advancing() {
            self.transferring_since.set(None);
        }
    }

    pub(super) fn is_retransmitting(&self) -> bool {
        self.last_progress.get() == Some(TcpProgress::Retransmitting)
    }

    /// Whether one transfer has kept all requests waiting for long.
    pub(super) fn is_congested(&self) -> bool {
        { self.transferring_since.get() }
            .is_some_and(|since| since.elapsed() >= Duration::from_millis(OUTAGE_REPORT_MS))
    }

    /// Reports the start or end of a stall to the route. Returns whether to give up the connection. A direct one gets
    /// as long as the kernel would give it, since closing loses the requests in flight.
    fn record_stall(&self, is_stalled: bool, now: Instant) -> bool {
        let (mut route, earlier) = (self.route.borrow_mut(), self.stalled_at.take());
        if !is_stalled {
            if earlier.is_some() {
                route.on_stall_ended();
            }
            return false;
        }
        let since = earlier.unwrap_or(now);
        self.stalled_at.set(Some(since));
        route.on_stalled(now);
        route.relay().is_some()
            || now - since >= Duration::from_millis(PEER_TCP_TIMEOUT_MS - LINK_STALL_MS)
    }

    /// Gives up the relay, and the connection through it.
    pub(super) fn abandon_relay(&self) {
        self.route.borrow_mut().on_closed(Instant::now());
        self.dial_attempt.set(None);
        if let LinkState::Up(stream, _) = &*self.state.borrow() {
            stream.abort();
        }
    }

    pub(super) fn recent_connect_error(&self) -> Option<ConnectError> {
        let (at, error) = self.connect_failure.borrow().clone()?;
        (at.elapsed() < Duration::from_millis(CONNECT_FAILURE_VALID_MS)).then_some(error)
    }

    pub(super) fn was_used_within(&self, window: Duration) -> bool {
        CoreInstant::now() - self.last_request_at.get() < window
    }

    pub(super) fn is_up(&self) -> bool {
        matches!(*self.state.borrow(), LinkState::Up(..))
    }

    /// Describes the connection, if it is up and the peer's id is known.
    pub(super) fn connection(&self) -> Option<PeerConnection> {
        match (&*self.state.borrow(), self.dialer.target.id) {
            (LinkState::Up(_, since), id) if id != 0 => {
                Some(PeerConnection::new(id, true, *since, &self.outbox))
            }
            _ => None,
        }
    }

    /// Closes the link in a way that the peer cannot take for this node's exit.
    fn abort(&self) {
        if let LinkState::Up(stream, _) = &*self.state.borrow() {
            stream.set_reset_on_close(true);
        }
        self.close();
    }

    pub(super) fn close(&self) {
        let state = self.state.replace(LinkState::Closed);
        self.outbox.close();
        match state {
            LinkState::Up(stream, _) if self.stalled_at.get().is_some() => stream.abort(),
            LinkState::Up(stream, _) => stream.shutdown(),
            _ => {}
        }
    }
}

/// Awaits a request's response, or returns the error from queueing it.
pub(super) async fn await_response(
    requested: Result<ResponseReceiver, CallError>,
) -> Result<Bytes, CallError> {
    match requested?.await {
        Ok(response) => response,
        Err(_canceled) => Err(CallError::NoResponse("this node is stopping".into())),
    }
}
