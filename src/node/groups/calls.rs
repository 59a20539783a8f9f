//! Sends the RPCs (*calls*) that forward local clients' commands to the Raft groups that own their slots.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::{BufMut, Bytes};
use futures::channel::oneshot;
use futures::future::{LocalBoxFuture, join_all};

use crate::base::clock;
use crate::base::config::Durability;
use crate::base::error::Unavailable;
use crate::base::limits::{
    FORWARD_TIMEOUT_MS, GOSSIP_TIMEOUT_MS, SETTLE_POLL_MS_MAX, SHARED_CATALOG_WAIT_MS,
};
use crate::base::payload::Payload;
use crate::base::slot::Placement;
use crate::command::cross_group::{DECIDE_ID, PREPARE_ID};
use crate::command::group_split::CATALOG_REVISION_ID;
use crate::command::{EXEC_ID, ONCE_ID, Route, by_id, mutation};
use crate::net::resp::Protocol;
use crate::node::cluster::acks::ReplicaWait;
use crate::node::cluster::rpc;
use crate::node::cluster::settle::SentCall;
use crate::node::order::abandoned::AbandonedRequests;
use crate::node::order::call_id::CallId;
use crate::node::order::remote::{Outcome, RemoteReplies, RemoteRequest, STATUS_NO_ROOM};
use crate::raft::response::unsupported;
use crate::raft::{CallError, PeerCall};
use crate::rt::{self, net};
use crate::shard::connection_order::{ConnectionId, connection};
use crate::shard::{Caller, CallerPath, ForwardedCommand};

use super::forwarder::{ForwardedCommandReply, Forwarder, GroupCall, PAUSED_QUEUE};
use super::gossip::Gossip;
use super::leader_calls::LeaderCalls;
use super::local_node::LocalNode;
use super::parts::PendingParts;

type ResponseFuture = LocalBoxFuture<'static, Result<Bytes, CallError>>;

/// What a leader's response says beside the outcome.
#[derive(Default)]
enum Remark {
    #[default]
    None,
    /// The commands have run, and this is the revision of the shared catalog.
    Revision(u64),
    /// The status is [`STATUS_NO_ROOM`]. Holds a byte for each command, which is 1 if that needs memory.
    NoRoom(Bytes),
}

/// The forwarder's queues, and the tasks that do its I/O.
pub struct Forwarding {
    pub(super) node: Rc<LocalNode>,
    gossip: Rc<Gossip>,
    pub(super) leader_calls: Rc<LeaderCalls>,
    pub(super) forwarder: RefCell<Forwarder>,
    /// The time of the last [`Forwarding::ask_slow_groups`].
    pub(super) last_tick_ms: Cell<u64>,
    pub(super) pending_parts: PendingParts,
    /// Each with the time by which those requests have timed out, on the monotonic clock.
    abandoned: RefCell<BTreeMap<ConnectionId, (AbandonedRequests, u64)>>,
}

impl Forwarding {
    pub fn new(
        node: &Rc<LocalNode>,
        gossip: &Rc<Gossip>,
        leader_calls: &Rc<LeaderCalls>,
    ) -> Rc<Forwarding> {
        Rc::new(Forwarding {
            node: node.clone(),
            gossip: gossip.clone(),
            leader_calls: leader_calls.clone(),
            forwarder: RefCell::default(),
            last_tick_ms: Cell::new(clock::monotonic_ms()),
            pending_parts: PendingParts::default(),
            abandoned: RefCell::default(),
        })
    }

    /// Queues a command on one slot. [`Forwarding::send_calls`] sends it.
    pub fn queue(&self, command: ForwardedCommand, is_overdue: bool, now_ms: u64) {
        self.forwarder
            .borrow_mut()
            .push(command, is_overdue, &self.node.map(), now_ms);
    }

    /// Keeps the abandoned writes from being sent, also after a call with them was refused.
    pub fn abandon(&self, requests: AbandonedRequests) {
        let timeout_ms = self.node.rpc().sequencer.no_quorum_timeout().0 + FORWARD_TIMEOUT_MS;
        let until_ms = clock::monotonic_ms() + 2 * timeout_ms;
        self.abandoned
            .borrow_mut()
            .insert(requests.connection, (requests, until_ms));
        self.forwarder.borrow_mut().schedule_poll();
    }

    /// Whether the command of `caller` has a write that a client has abandoned.
    pub(super) fn is_abandoned(&self, caller: &Caller) -> bool {
        let abandoned = self.abandoned.borrow();
        self.pending_parts.is_any_client(caller, |client| {
            let found = abandoned.get(&connection(client));
            found.is_some_and(|(requests, _)| requests.has_write_of(client))
        })
    }

    /// A part of a client's command is dropped if it is all that the command writes, or if its refusal aborts the
    /// transaction over groups. The steps after the decision must go on.
    fn refuse_abandoned(&self) {
        let is_refused = |ForwardedCommand {
                              caller, command, ..
                          }: &ForwardedCommand| {
            let can_drop = || {
                let spec = mutation::parse_header(command).and_then(|header| by_id(header.id));
                spec.is_some_and(|spec| {
                    matches!(spec.id, EXEC_ID | ONCE_ID | PREPARE_ID | DECIDE_ID)
                        || spec.route == Route::Write && !spec.name.starts_with("__")
                })
            };
            self.is_abandoned(caller)
                || self.is_abandoned(&self.pending_parts.client_of(caller)) && can_drop()
        };
        let mut forwarder = self.forwarder.borrow_mut();
        forwarder.refuse_queued(is_refused, &AbandonedRequests::refusal());
    }

    /// Queues a reply that no call has produced, for its connection's core.
    pub fn push_reply(&self, reply: ForwardedCommandReply) {
        self.forwarder.borrow_mut().push_reply(reply);
        self.node.wake_event_loop();
    }

    /// Queues `command` at once for the group that serves `slot`: as a write if it has a `durability`, else as a read.
    /// It has the protocol of `client`, whom the command logs name.
    /// For `is_overdue`, see [`Forwarder::push`].
    pub fn forward_part(
        self: &Rc<Self>,
        slot: u16,
        command: Vec<u8>,
        durability: Option<Durability>,
        client: Caller,
        is_overdue: bool,
    ) -> impl Future<Output = ForwardedCommandReply> + use<> {
        let (id, reply) = self.pending_parts.register(client);
        let caller = Caller {
            client: id,
            seq: 0,
            core: 0,
            is_read: durability.is_none(),
            path: CallerPath::Ordered,
            protocol: client.protocol,
        };
        let part = ForwardedCommand {
            caller,
            placement: Placement::Slot(slot),
            command,
            durability: durability.unwrap_or(Durability::Low),
            returned_by_group: None,
        };
        self.queue(part, is_overdue, clock::monotonic_ms());
        self.node.wake_event_loop();
        let forwarding = self.clone();
        async move {
            match forwarding.node.unless_stopped(reply).await {
                Some(Ok(reply)) => reply,
                _ if caller.is_read => ForwardedCommandReply::failed(caller, Unavailable::Stopping),
                _ => ForwardedCommandReply::failed(caller, Unavailable::Uncertain),
            }
        }
    }

    /// Whether there are commands to forward, or replies to pass to clients.
    #[inline]
    pub fn has_work(&self) -> bool {
        self.forwarder.borrow().has_work() || self.node.has_map_changed()
    }

    #[inline]
    pub fn take_replies(&self) -> Vec<ForwardedCommandReply> {
        let mut replies = self.forwarder.borrow_mut().take_replies();
        if !replies.is_empty() {
            self.pending_parts.take_own_replies(&mut replies);
        }
        replies
    }

    /// Starts every RPC that is ready to be sent.
    pub fn send_calls(self: &Rc<Self>) {
        if self.node.take_map_change() {
            self.forwarder.borrow_mut().schedule_poll();
        }
        if !self.abandoned.borrow().is_empty() {
            self.refuse_abandoned();
        }
        let now_ms = clock::monotonic_ms();
        self.restart_timeouts_after_stall(now_ms);
        let (calls, leaderless) = self.forwarder.borrow_mut().take_calls(
            &self.node.map(),
            |id| self.node.leader_of(id),
            now_ms,
        );
        for call in calls {
            self.spawn_call(call);
        }
        for (id, backoff_ms) in leaderless {
            let forwarding = self.clone();
            rt::spawn(async move {
                rt::sleep(Duration::from_millis(backoff_ms)).await;
                let group = id & !PAUSED_QUEUE;
                if group != forwarding.node.group().id() {
                    forwarding.look_up_leader(group).await;
                } else if group != id
                    && !forwarding.node.group().is_leader()
                    && let Some((_, leader)) = forwarding.node.leader_of(group)
                {
                    forwarding.gossip.poll_node(&leader).await;
                }
                forwarding.forwarder.borrow_mut().on_lookup_done(id);
                forwarding.node.wake_event_loop();
            });
        }
    }

    /// Polls another group, but waits only briefly, since the node that is asked may be silent. A later response still
    /// updates the map.
    async fn look_up_leader(self: &Rc<Self>, group: u16) {
        let (forwarding, (done, polled)) = (self.clone(), oneshot::channel::<()>());
        rt::spawn(async move {
            forwarding.gossip.poll_group(group, true).await;
            drop(done);
        });
        net::with_timeout(Duration::from_millis(SETTLE_POLL_MS_MAX), polled).await;
    }

    pub fn expire_calls(&self) {
        let leader_of = |id| self.node.leader_of(id).map(|(leader, _)| leader);
        let map = self.node.map();
        let mut forwarder = self.forwarder.borrow_mut();
        forwarder.set_timeout(self.node.rpc().sequencer.no_quorum_timeout());
        let now_ms = clock::monotonic_ms();
        forwarder.expire(&map, leader_of, now_ms);
        self.abandoned
            .borrow_mut()
            .retain(|_, (_, until_ms)| now_ms < *until_ms);
    }

    fn spawn_call(self: &Rc<Self>, call: GroupCall) {
        let id = self.assign_call_id(&call);
        let response = self.send_call(&call, id);
        let forwarding = self.clone();
        rt::spawn(async move {
            let (outcome, remark) = forwarding.await_outcome(&call, id, response).await;
            // If the commands changed the shared catalog (settings, users, scripts), wait until the change reaches this
            // node: the client's next command, such as `AUTH`, may depend on it.
            if call.changes_shared_catalog && matches!(outcome, Outcome::Done(_)) {
                let revision = match remark {
                    Remark::Revision(revision) => revision,
                    _ => forwarding.request_catalog_propagation().await.unwrap_or(0),
                };
                let has_arrived = || forwarding.node.catalog().revision() >= revision;
                if forwarding.node.group().has_quorum() {
                    forwarding
                        .node
                        .wait_until(SHARED_CATALOG_WAIT_MS, has_arrived)
                        .await;
                }
            }
            let backoff_ms = {
                let (mut forwarder, map) =
                    (forwarding.forwarder.borrow_mut(), forwarding.node.map());
                match (outcome, remark) {
                    (Outcome::Refused, Remark::NoRoom(needs)) => {
                        forwarder.on_no_room(call.id, &needs, &map)
                    }
                    (outcome, _) => forwarder.on_call_done(call.id, outcome, &map),
                }
            };
            forwarding.node.wake_event_loop();
            if let Some(backoff_ms) = backoff_ms {
                rt::sleep(Duration::from_millis(backoff_ms)).await;
                forwarding.forwarder.borrow_mut().end_backoff(call.id);
                forwarding.node.wake_event_loop();
            }
        });
    }

    /// The id by which the target group can tell the outcome of `call`; `None` below cluster version 3.
    fn assign_call_id(&self, call: &GroupCall) -> Option<CallId> {
        let (term, index) = match call.group == self.node.group().id() {
            _ if !self.node.rpc().supports_call_ids() => return None,
            true => (
                self.node.group().status().term,
                self.node.group().applied_index().unwrap_or(0),
            ),
            false => self.node.map().term_and_index(call.group)?,
        };
        Some(
            self.forwarder
                .borrow_mut()
                .assign_call_id(call.id, term, index),
        )
    }

    fn send_call(self: &Rc<Self>, call: &GroupCall, id: Option<CallId>) -> ResponseFuture {
        let header = self.node.request_header(match id {
            Some(_) => PeerCall::RunForwardedCommandsWithId,
            None => PeerCall::RunForwardedCommands,
        });
        self.node.call_node_with_encoder(&call.leader.1, |out| {
            out.put_slice(&header);
            id.inspect(|id| id.encode(out));
            out.put_u16_le(call.group);
            out.put_u8(call.changes_shared_catalog.into());
            let client_of = |caller: &Caller| self.pending_parts.client_of(caller);
            let forwarder = self.forwarder.borrow();
            self.node
                .rpc()
                .encode_request(&forwarder.request(call.id).divisible(), client_of, out);
        })
    }

    /// Returns the outcome of `call`, with a remark if it is from the leader's response.
    async fn await_outcome(
        self: &Rc<Self>,
        call: &GroupCall,
        id: Option<CallId>,
        mut response: ResponseFuture,
    ) -> (Outcome<RemoteReplies>, Remark) {
        if let Some(id) = id {
            let (remark, is_unsupported, has_responded) =
                (Cell::default(), Cell::new(false), Cell::new(false));
            let has_ended = Cell::new(false);
            let direct = async {
                // The transport also rejects a request whose response is too large, after it has run.
                let response = response.await.map_err(|error| match error {
                    CallError::Refused(reason) => CallError::NoResponse(reason),
                    other => other,
                });
                has_ended.set(true);
                has_responded.set(!matches!(response, Err(CallError::NoResponse(_))));
                is_unsupported.set(response.as_ref().is_ok_and(|bytes| *bytes == unsupported()));
                if is_unsupported.get() {
                    return Outcome::Refused;
                }
                let (outcome, remarked) = self.on_response(call, response);
                remark.set(remarked);
                outcome
            };
            let sent = SentCall {
                id,
                leader: call.leader.clone(),
                since_ms: call.since_ms,
            };
            let is_wanted =
                || self.forwarder.borrow().is_in_flight(call.id) && !self.node.has_stopped();
            let working_ms = || self.working_ms([call.group]);
            let members = || self.node.members_of(call.group);
            let outcome = self
                .node
                .rpc()
                .settle_in_slow_group(sent, direct, members, is_wanted, working_ms)
                .await;
            if !is_unsupported.get() {
                if !has_responded.get() {
                    self.find_leader_again(call).await;
                }
                if !has_ended.get() && matches!(outcome, Outcome::Unknown) {
                    let (map, now_ms) = (self.node.map(), clock::monotonic_ms());
                    self.forwarder
                        .borrow_mut()
                        .abandon_call(call.id, &map, now_ms);
                }
                return (outcome, remark.take());
            }
            self.forwarder.borrow_mut().clear_call_id(call.id);
            response = self.send_call(call, None);
        }
        self.on_response(call, response.await)
    }

    /// Updates the group map from the leader's response, and decodes the rest.
    fn on_response(
        self: &Rc<Self>,
        call: &GroupCall,
        response: Result<Bytes, CallError>,
    ) -> (Outcome<RemoteReplies>, Remark) {
        let (outcome, reports, revision) = match response {
            Ok(response) if response.first() == Some(&STATUS_NO_ROOM) => {
                let needs = split_response(response).map(|(.., needs)| needs);
                return (Outcome::Refused, Remark::NoRoom(needs.unwrap_or_default()));
            }
            Ok(response) => {
                decode_response(response).unwrap_or((Outcome::Unknown, Bytes::new(), 0))
            }
            // The node does not accept RPCs yet, so none of the commands has run.
            Err(CallError::Refused(_)) => (Outcome::Refused, Bytes::new(), 0),
            Err(error) => (Outcome::from_error(&error), Bytes::new(), 0),
        };
        let has_run = matches!(outcome, Outcome::Done(..));
        if !has_run {
            self.node
                .map_mut()
                .invalidate_leader(call.group, call.leader.0);
        }
        if !reports.is_empty() {
            self.gossip.merge_reports(&reports);
        }
        match has_run {
            true => (outcome, Remark::Revision(revision)),
            false => (outcome, Remark::None),
        }
    }

    /// Asks the other members who leads their group, after its leader has not responded to `call`. Otherwise the next
    /// call would wait for a silent leader again.
    async fn find_leader_again(self: &Rc<Self>, call: &GroupCall) {
        let has_successor = self
            .node
            .leader_of(call.group)
            .is_some_and(|(leader, _)| leader != call.leader.0);
        if has_successor || call.group == self.node.group().id() {
            return;
        }
        let mut others = self.node.members_of(call.group);
        others.retain(|(id, _)| *id != call.leader.0);
        let polls = join_all(
            others
                .iter()
                .map(|(_, address)| self.gossip.poll_node(address)),
        );
        net::with_timeout(Duration::from_millis(SETTLE_POLL_MS_MAX), polls).await;
    }

    /// Makes the first group's leader pass its shared catalog on to all groups, as it does before it responds to a
    /// change. Returns the catalog's revision.
    async fn request_catalog_propagation(self: &Rc<Self>) -> Option<u64> {
        let (mut command, mut commands) = (Vec::new(), RemoteRequest::default());
        mutation::write_slices(
            &mut command,
            CATALOG_REVISION_ID,
            mutation::NO_SINGLE_SLOT,
            0,
            &[],
        );
        commands.push(&command, true, Protocol::Resp2);
        let mut request = self.node.request_header(PeerCall::RunForwardedCommands);
        request.put_u16_le(0);
        request.put_u8(true.into());
        request.put_slice(&commands.to_bytes());
        let call = self.node.call_node(&self.node.leader_of(0)?.1, request);
        let response =
            net::with_timeout(Duration::from_millis(SHARED_CATALOG_WAIT_MS), call).await?;
        decode_response(response.ok()?).map(|(.., revision)| revision)
    }

    /// Implements `WAIT` and `WAITAOF` for writes that ran in other groups. `write_positions` holds the group id and
    /// log index of each. Returns the lowest count of acknowledging replicas in any of those groups, once every group
    /// has enough or after about `timeout`.
    pub async fn wait_for_acks(
        self: &Rc<Self>,
        wait: ReplicaWait,
        write_positions: &[(u16, u64)],
        timeout: Duration,
    ) -> usize {
        let query = async |(group, index): &(u16, u64)| -> Option<usize> {
            // A retired group's writes are in the synced logs of the groups that took its slots.
            if self.node.map().owners().is_retired(*group) {
                return Some(usize::MAX);
            }
            let (_, leader) = self.node.leader_of(*group)?;
            let mut request = self
                .node
                .request_header(PeerCall::WaitForForwardedWriteAcks);
            request.put_u16_le(*group);
            request.put_u64_le(*index);
            request.put_slice(&[wait.replicas, wait.on_disk.into()]);
            request.put_u16_le(timeout.as_millis() as u16);
            let call_timeout = timeout + Duration::from_millis(GOSSIP_TIMEOUT_MS);
            let response = net::with_timeout(call_timeout, self.node.call_node(&leader, request))
                .await?
                .ok()?;
            Some((*rpc::parse_ok(&response)?.first()?).into())
        };
        let counts = join_all(write_positions.iter().map(query)).await;
        if counts.contains(&None) {
            // Some group did not respond. Sleep to avoid a busy loop, because the caller retries at once.
            rt::sleep(timeout).await;
        }
        counts
            .into_iter()
            .map(|count| count.unwrap_or(0))
            .min()
            .unwrap_or(usize::MAX)
    }
}

/// Decodes the response to forwarded commands into their outcome, the responder's encoded group map (which may be
/// empty), and the revision of the shared catalog.
fn decode_response(response: Bytes) -> Option<(Outcome<RemoteReplies>, Bytes, u64)> {
    if rpc::parse_error(&response).is_some() {
        return Some((Outcome::Refused, Bytes::new(), 0));
    }
    let (status, revision, reports, replies) = split_response(response)?;
    Some((Outcome::decode(status, replies)?, reports, revision))
}

/// The four fields of a response, as `serve.rs` lists them.
fn split_response(mut response: Bytes) -> Option<(u8, u64, Bytes, Bytes)> {
    let (status, revision) = (response.read_u8()?, response.read_u64()?);
    Some((status, revision, response.read_field()?, response))
}
