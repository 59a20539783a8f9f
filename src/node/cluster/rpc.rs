//! RPCs between nodes besides Raft's own, such as forwarded writes and read index requests. [`PeerCall`] lists all
//! calls.
//!
//! A request starts with its `PeerCall` code. A successful response starts with the status byte 0, followed by the
//! fields described below.
//!
//! - `ForwardWrites` (1): a follower passes its clients' writes to the leader. The request has the term (u64); flags
//!   (u8: 1 if the writes must be synced to disk, 2 if every voter must have synced them); then the batches of writes,
//!   encoded like a log entry's payload; and the `SlotFilter` of the reads between them, if any. The response is empty.
//! - `ReadIndex` (2): see `read_index.rs`.
//! - `ReplicationProgress` (7): waits until followers have acknowledged writes. The request has the long-poll timeout
//!   in ms (u16); then for each awaited write its log index (u64) and the required number of followers (u8; 255 for all
//!   voters). The response has the leader's synced index (u64), then for each follower flags (u8: 1 if it is a voter, 2
//!   if its match index is known) and its match index (u64).
//! - `SyncLog` (8): a log index (u64). The empty response means that the log is applied and on disk up to that index.
//! - `IsBusyWithScript` (16) has no payload. The response is 1 if a long script is running on the node, 2 if it
//!   leads without a quorum, else 0.
//! - `RunOnLeader` (24): client requests that a node cannot execute itself, for the leader to execute. The response has
//!   the replies. See `order::remote`.
//! - `FenceWrites` (25): as `ForwardWrites`, with one empty batch. See `order::forward`.
//! - `RunOnLeaderWithId` (26): as `RunOnLeader`, with a call id (`order::call_id`) before the requests.
//! - `ForwardWritesPipelined` (28): the call's id, and that of the call which must be logged before it, or 0 (u64 each);
//!   then as `ForwardWrites`. The response has the time that the call took on the leader, in us (u64).
//! - `KillScripts` (29): 1 to kill functions, 0 for scripts (u8). The response has a `KillOutcome` (u8).
//!
//! All numbers are little-endian. A response's first byte is 0, or an error:
//!
//! | first byte | meaning |
//! |---|---|
//! | 1 | not the leader; nothing was done; the leader's address may follow |
//! | 2 | it is unknown whether the request took effect |
//! | 3 | another error, whose message follows |
//! | 4 | the write must reach every voter, but one is unreachable |

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures::channel::oneshot;
use futures::future::{LocalBoxFuture, join_all};

use crate::base::address::NodeAddress;
use crate::base::clock;
use crate::base::limits::SCRIPT_KILL_TIMEOUT_MS;
use crate::base::payload::Payload;
use crate::catalog::Feature;
use crate::command::{long_scan, lua};
use crate::features::eventual::PeerSync;
use crate::features::pubsub::Relay;
use crate::node::order::call_id::CallId;
use crate::node::order::entry;
use crate::node::order::forward::{ForwardCall, ForwardCallResult};
use crate::node::order::forwarded::{
    AcceptedCalls, CallSequence, ForwardResponder, ForwardedBatch,
};
use crate::node::order::proxy::ProxyCall;
use crate::node::order::remote::{
    Outcome, RemoteReplies, RemoteRequest, STATUS_REFUSED, STATUS_UNKNOWN,
};
use crate::node::order::renewals::SlotFilter;
use crate::node::order::sequencer::Sequencer;
use crate::node::script_watch::{KillOutcome, ScriptWatch};
use crate::raft::response::{ERROR, OK, unsupported};

pub use crate::raft::response::{error, ok, parse_error, parse_ok};
use crate::raft::{Group, PeerCall, Transport};
use crate::rt::{self, net};
use crate::shard::Caller;

use super::access_reports::AccessReports;
use super::acks::AckWaiters;
use super::checkpoint_turn::CheckpointTurn;
use super::digests::DigestPeers;
use super::group_time::GroupTime;
use super::info_requests::InfoRequests;
use super::read_index::{PlainRequestTime, ReceivedReadIndex};
use super::settle::SentCall;
use super::subscribe_rounds::SubscribeRounds;

pub(super) const NOT_LEADER: u8 = STATUS_REFUSED;
const VOTER_UNREACHABLE: u8 = 4;

/// Flags of a `ForwardWrites` request: the writes must be synced to disk; every voter must have synced them.
const FLAG_SYNC: u8 = 1;
const FLAG_ALL_VOTERS: u8 = 2;

/// Responses to `IsBusyWithScript`.
const RUNS_SCRIPT: u8 = 1;
const LEADS_WITHOUT_QUORUM: u8 = 2;
const RUNS_SCAN: u8 = 3;

/// Sends and serves the RPCs between nodes. Lives on the Raft core, the thread that runs Raft.
pub struct Rpc {
    /// Puts this node's commands into log order.
    pub sequencer: Rc<Sequencer>,
    pub group: Group,
    pub transport: Transport,
    pub digest_peers: Rc<DigestPeers>,
    pub acks: Rc<AckWaiters>,
    /// Exchanges pub/sub messages with other nodes.
    pub relay: Rc<Relay>,
    /// Synchronizes the eventually consistent databases with other nodes.
    pub eventual: Rc<PeerSync>,
    /// Tells the leader which keys were read on followers, for LRU and LFU eviction.
    pub access_reports: AccessReports,
    pub checkpoint_turn: CheckpointTurn,
    pub group_time: GroupTime,
    /// See [`Config::reads_by_lease`](crate::base::config::Config::reads_by_lease).
    pub reads_by_lease: Cell<bool>,
    /// While this node proposes a split of its group: the ids of the learners that will form the new group.
    pub leaving_learners: RefCell<Vec<u64>>,
    pub accepted_calls: AcceptedCalls,
    pub info_requests: InfoRequests,
    pub subscribe_rounds: SubscribeRounds,
    /// The `cluster-version-max` setting, limited to what this build supports.
    pub version_max: Cell<u16>,
    pub last_read_index: Cell<ReceivedReadIndex>,
    pub plain_request_time: Cell<PlainRequestTime>,
    /// Committed entries reach this node late or not at all; see `raft_core/outages.rs`.
    pub misses_entries: Cell<bool>,
    /// The long scripts of this node.
    pub scripts: RefCell<ScriptWatch>,
}

impl Rpc {
    /// Sends the `ForwardWrites`, `RunOnLeader` and `ReadIndex` requests that the sequencer has queued.
    pub fn send_pending(self: &Rc<Self>) {
        if let Some(forward) = self.sequencer.take_forward_call() {
            let rpc = self.clone();
            rt::spawn(async move {
                let call = forward.call_id;
                let result = rpc.forward(forward).await;
                rpc.sequencer.on_forward_done(call, result);
            });
        }
        let proxy_call = self.sequencer.proxy().take_call();
        if let Some(call) = proxy_call {
            let rpc = self.clone();
            rt::spawn(async move {
                let call_id = call.call_id;
                let end = rpc.proxy(call).await;
                rpc.sequencer.on_proxy_done(call_id, end);
            });
        }
        if let Some(round) = self.sequencer.start_read_round() {
            rt::spawn(self.clone().run_read_round(round));
        }
    }

    /// If responses from the leader are overdue, asks it whether it runs a long script or lacks a quorum. Called about
    /// ten times a second.
    pub fn poll_leader_busy(self: &Rc<Self>) {
        let leader = self.sequencer.leader_due_for_busy_check();
        let Some(leader) = leader.and_then(|leader| self.group.address_of(leader)) else {
            return;
        };
        let (rpc, call) = (
            self.clone(),
            self.transport
                .call(&leader, vec![PeerCall::IsBusyWithScript as u8].into()),
        );
        rt::spawn(async move {
            if let [OK, state] = call.await.unwrap_or_default()[..] {
                rpc.sequencer
                    .on_leader_quorum(state != LEADS_WITHOUT_QUORUM);
                rpc.scripts.borrow().set_leader_busy(state == RUNS_SCRIPT);
                if matches!(state, RUNS_SCRIPT | RUNS_SCAN) {
                    rpc.sequencer.on_leader_busy();
                }
            }
        });
    }

    /// Whether a response to `IsBusyWithScript` reports a long script or scan.
    pub fn reports_long_command(response: &[u8]) -> bool {
        matches!(response, [OK, RUNS_SCRIPT | RUNS_SCAN])
    }

    /// Tells a follower what delays its requests.
    pub fn handle_busy_query(&self) -> Bytes {
        let status = self.group.status();
        let reports_scans = Feature::Liveness.is_in(self.transport.cluster_version());
        let state = match lua::is_long_script_running() {
            true => RUNS_SCRIPT,
            false if status.is_leader && !status.has_quorum => LEADS_WITHOUT_QUORUM,
            false if reports_scans && long_scan::is_long_scan_running() => RUNS_SCAN,
            false => 0,
        };
        vec![OK, state].into()
    }

    /// Kills the functions, or the scripts, that `nodes` run.
    pub async fn kill_peer_scripts(
        &self,
        nodes: impl IntoIterator<Item = NodeAddress>,
        is_function: bool,
    ) -> KillOutcome {
        let request = Bytes::from(vec![PeerCall::KillScripts as u8, is_function.into()]);
        let calls = nodes.into_iter().map(|address| {
            let call = self.transport.call(&address, request.clone());
            net::with_timeout(Duration::from_millis(SCRIPT_KILL_TIMEOUT_MS), call)
        });
        let responses = join_all(calls).await.into_iter().flatten().flatten();
        let outcomes = responses.filter_map(|response| match response[..] {
            [OK, outcome] => KillOutcome::from_byte(outcome),
            _ => None,
        });
        let outcome = outcomes.max().unwrap_or(KillOutcome::NotBusy);
        if outcome == KillOutcome::Killed {
            self.scripts.borrow().set_leader_busy(false);
        }
        outcome
    }

    pub fn handle_kill_scripts(&self, request: &[u8]) -> Bytes {
        match request {
            [kind] => vec![OK, self.scripts.borrow().kill(*kind == 1) as u8].into(),
            _ => error("truncated request"),
        }
    }

    async fn forward(&self, forward: ForwardCall) -> Outcome<ForwardCallResult> {
        let encode = |out: &mut Vec<u8>| {
            match forward.sequence {
                Some(CallSequence { call_id, previous }) => {
                    out.put_u8(PeerCall::ForwardWritesPipelined as u8);
                    out.put_u64_le(call_id);
                    out.put_u64_le(previous.unwrap_or(0));
                }
                None if forward.is_fence => out.put_u8(PeerCall::FenceWrites as u8),
                None => out.put_u8(PeerCall::ForwardWrites as u8),
            }
            out.put_u64_le(forward.term);
            let all = if forward.needs_all_voters {
                FLAG_ALL_VOTERS
            } else {
                0
            };
            out.put_u8(u8::from(forward.sync) | all);
            out.put_slice(&forward.batches);
            if let Some(slots) = &forward.read_slots {
                slots.encode(out);
            }
        };
        let sent = Instant::now();
        let decode = |status, mut rest: Bytes| match status {
            OK => {
                if let Some(at_leader) = rest.read_u64().map(Duration::from_micros) {
                    self.sequencer.record_call_time(sent.elapsed(), at_leader);
                }
                Some(Outcome::Done(ForwardCallResult::Applied))
            }
            VOTER_UNREACHABLE => Some(Outcome::Done(ForwardCallResult::NoReplicas)),
            NOT_LEADER => Some(Outcome::Refused),
            _ => None,
        };
        self.call_leader(forward.leader, encode, decode).await
    }

    /// Sends client requests to the leader for execution.
    async fn proxy(&self, call: ProxyCall) -> Outcome<RemoteReplies> {
        let Some(address) = self.group.address_of(call.leader) else {
            return Outcome::Refused;
        };
        if self.supports_call_ids() {
            let applied_index = self.sequencer.position().index;
            let id = self.sequencer.proxy().assign_call_id(&call, applied_index);
            let encode = |out: &mut Vec<u8>| {
                out.put_u8(PeerCall::RunOnLeaderWithId as u8);
                id.encode(out);
                self.encode_request(
                    &self.sequencer.proxy().request(call.call_id),
                    |own| *own,
                    out,
                );
            };
            let is_unsupported = Cell::new(false);
            let decode = |status, rest: Bytes| {
                is_unsupported.set(status == ERROR && rest == unsupported()[1..]);
                Outcome::decode(status, rest)
            };
            let response = self.call_leader(call.leader, encode, decode);
            let sent = SentCall {
                id,
                leader: (call.leader, address),
                since_ms: clock::monotonic_ms(),
            };
            let is_wanted = || self.sequencer.proxy().is_in_flight(call.call_id);
            let outcome = self
                .settle(sent, response, || self.members(), is_wanted)
                .await;
            if !is_unsupported.get() {
                return outcome;
            }
            self.sequencer.proxy().clear_call_id(call.call_id);
        }
        let encode = |out: &mut Vec<u8>| {
            out.put_u8(PeerCall::RunOnLeader as u8);
            self.sequencer.proxy().request(call.call_id).encode(out);
        };
        self.call_leader(call.leader, encode, Outcome::decode).await
    }

    /// Appends `request`, with its client table if every node can read one. See [`RemoteRequest::encode_with_clients`].
    pub fn encode_request(
        &self,
        request: &RemoteRequest<'_>,
        client_of: impl Fn(&Caller) -> Caller,
        out: &mut Vec<u8>,
    ) {
        match Feature::ClientTables.is_in(self.transport.cluster_version()) {
            true => request.encode_with_clients(&self.sequencer.client_labels(), client_of, out),
            false => request.encode(out),
        }
    }

    /// Whether all members of this node's group can read a call id in the log.
    pub fn supports_call_ids(&self) -> bool {
        Feature::CallIds.is_in(self.transport.cluster_version())
    }

    /// The id and address of each member of this node's group.
    pub fn members(&self) -> Vec<(u64, NodeAddress)> {
        let members = self
            .group
            .state()
            .members
            .into_iter()
            .map(|state| state.member);
        members
            .filter_map(|member| Some((member.id, member.address.parse().ok()?)))
            .collect()
    }

    /// Sends commands to this group's leader. `decode` gets the response's status byte and the bytes after it. The
    /// outcome is unknown if it returns `None`.
    async fn call_leader<T>(
        &self,
        leader: u64,
        encode: impl FnOnce(&mut Vec<u8>),
        decode: impl FnOnce(u8, Bytes) -> Option<Outcome<T>>,
    ) -> Outcome<T> {
        let Some(leader) = self.group.address_of(leader) else {
            return Outcome::Refused;
        };
        match self.transport.call_with_encoder(&leader, encode).await {
            Ok(mut response) => {
                let status = response.read_u8();
                status
                    .and_then(|status| decode(status, response))
                    .unwrap_or(Outcome::Unknown)
            }
            Err(error) => {
                tracing::debug!("a call with commands for the leader failed: {error}");
                Outcome::from_error(&error)
            }
        }
    }

    /// Passes the id at the start of `request`, and the rest of it, to `handler`.
    pub fn with_call_id(
        &self,
        mut request: Bytes,
        handler: impl FnOnce(Bytes, Option<CallId>) -> LocalBoxFuture<'static, Bytes>,
    ) -> LocalBoxFuture<'static, Bytes> {
        match CallId::decode(&mut request) {
            _ if !self.supports_call_ids() => ready_response(unsupported()),
            Some(id) => handler(request, Some(id)),
            None => ready_response(error("truncated request")),
        }
    }

    /// Executes client requests that another node proxies.
    pub fn handle_proxy(
        &self,
        request: Bytes,
        id: Option<CallId>,
    ) -> LocalBoxFuture<'static, Bytes> {
        if !self.group.status().is_leader || id.is_some_and(|id| !self.may_accept_call(&id)) {
            return ready_response(not_leader(None));
        }
        let Some(served) = self.sequencer.submit_proxied_request(request, id) else {
            return ready_response(error("cannot serve this proxied request"));
        };
        Box::pin(async move {
            match served.await {
                Ok(Some(replies)) => {
                    let mut response = BytesMut::with_capacity(1 + replies.len());
                    response.put_u8(OK);
                    response.put_slice(&replies);
                    response.freeze()
                }
                Ok(None) => not_leader(None),
                Err(_) => Bytes::from_static(&[STATUS_UNKNOWN]),
            }
        })
    }

    /// Handles a `ForwardWritesPipelined` request.
    pub fn handle_pipelined_forward(
        &self,
        from: u64,
        mut request: Bytes,
    ) -> LocalBoxFuture<'static, Bytes> {
        request.advance(1);
        let (Some(call_id), Some(previous)) = (request.read_u64(), request.read_u64()) else {
            return ready_response(error("truncated request"));
        };
        let previous = (previous != 0).then_some(previous);
        let sequence = CallSequence { call_id, previous };
        if !self.accepted_calls.is_next(from, sequence) {
            return ready_response(not_leader(None));
        }
        let received = Instant::now();
        let response = self.handle_forward(from, request, Some(sequence));
        Box::pin(async move {
            match response.await {
                response if response[..] == [OK] => {
                    let us = received.elapsed().as_micros() as u64;
                    [&response[..], &us.to_le_bytes()].concat().into()
                }
                failure => failure,
            }
        })
    }

    /// Handles a `ForwardWrites` or `FenceWrites` request, without its code. The batches are submitted to the sequencer
    /// before the future is returned, which keeps them in arrival order.
    pub fn handle_forward(
        &self,
        from: u64,
        mut request: Bytes,
        sequence: Option<CallSequence>,
    ) -> LocalBoxFuture<'static, Bytes> {
        let (Some(term), Some(flags)) = (request.read_u64(), request.read_u8()) else {
            return ready_response(error("truncated request"));
        };
        let (sync, all) = (flags & FLAG_SYNC != 0, flags & FLAG_ALL_VOTERS != 0);
        let batches = request;
        let parts = match entry::decode_batches(&batches) {
            Some(parts) if !parts.is_empty() => parts,
            _ => return ready_response(error("truncated batches")),
        };
        // Reject a node that a split is moving to a new group. It would not find the batch in its own log, and would
        // resend it to the new group, so the writes would run twice.
        let is_leaving =
            !self.group.replicates_to(from) || self.leaving_learners.borrow().contains(&from);
        #[cfg(feature = "sim")]
        let is_leaving =
            is_leaving && !rt::sim::has_bug(rt::sim::Bug::AcceptBatchesFromLeavingNode);
        if !self.group.status().is_leader || is_leaving {
            return ready_response(Bytes::from_static(&[NOT_LEADER]));
        }
        if all && self.acks.has_unreachable_voter() {
            return ready_response(Bytes::from_static(&[VOTER_UNREACHABLE]));
        }
        let (sender, outcome) = oneshot::channel();
        let response = match sequence {
            Some(call) => self.accepted_calls.accept(from, call, sender, parts.len()),
            None => ForwardResponder::new(sender, parts.len()),
        };
        let end = parts.last().map_or(0, |(_, range)| range.end);
        if let Some(slots) = SlotFilter::decode(&batches[end..]) {
            response.read_slots.get_or_init(|| Box::new(slots));
        }
        for (id, range) in parts {
            self.sequencer.submit_forwarded_batch(ForwardedBatch {
                id,
                commands: batches.slice(range),
                sync,
                term,
                responder: response.clone(),
            });
        }
        Box::pin(async move {
            Bytes::from_static(match outcome.await {
                Ok(Ok(())) => &[OK],
                Ok(Err(reason)) if reason.had_no_effect() => &[NOT_LEADER],
                _ => &[STATUS_UNKNOWN],
            })
        })
    }
}

/// Decodes the caller's current vote: its term and leader.
/// The response of a node that is not the leader, with the leader's address if known.
pub fn not_leader(address: Option<&str>) -> Bytes {
    let mut response = BytesMut::new();
    response.put_u8(NOT_LEADER);
    response.put_slice(address.unwrap_or_default().as_bytes());
    response.freeze()
}

/// The leader's address in a [`not_leader`] response.
pub fn redirect_target(response: &[u8]) -> Option<NodeAddress> {
    let address = response.strip_prefix(&[NOT_LEADER])?;
    std::str::from_utf8(address).ok()?.parse().ok()
}

pub fn ready_response(response: Bytes) -> LocalBoxFuture<'static, Bytes> {
    Box::pin(async move { response })
}
