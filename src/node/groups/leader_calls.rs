//! The RPC `MoveSlots`, by which any node asks a group's leader for its part in a move, or about a transaction.
//!
//! A request is the group (u16), then a command in the encoding of the log. Its id is that of an internal command to
//! run, or [`LEADER_REQUEST_ID`]. A response is the length of the responder's group map (u32), that map, and a reply in
//! RESP2. The map is empty in the response to a piece of the copy. An error that starts with `ERR` is final.

use std::rc::Rc;
use std::time::Duration;

use bytes::{BufMut, Bytes};
use futures::future::{LocalBoxFuture, ready};

use crate::base::limits::{GROUP_DOWN_AFTER_MS, MOVE_CALL_TIMEOUT_MS, MOVE_COMMAND_TIMEOUT_MS};
use crate::base::payload::Payload;
use crate::base::retry::Deadline;
use crate::base::slot_set::SlotSet;
use crate::catalog::{AttemptId, GroupPosition};
use crate::command::move_step::{MoveStep, next, words};
use crate::command::moves::{MOVE_STATE_ID, MOVE_STEP_ID, TAKE_ID};
use crate::command::{CACHE_SCRIPT_ID, mutation};
use crate::net::resp;
use crate::net::resp::owned::Reply;
use crate::node::cluster::rpc;
use crate::node::groups::move_error::{MoveError, MoveResult, temporary};
use crate::raft::{CallError, PeerCall};
use crate::rt::{self, net};

use super::gossip::Gossip;
use super::local_node::LocalNode;

/// The delay before a failed request is sent again.
pub const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// The id of a [`LeaderRequest`]. Its first argument says what is asked.
pub const LEADER_REQUEST_ID: u16 = 0;

/// A request that needs the leader's own knowledge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LeaderRequest {
    /// Asks for the group's last moves and its running one.
    Reports,
    /// Asks for the bytes that the group can add.
    Room,
    /// Asks for the bytes of the keys that the group may evict. Needs cluster version 4.
    EvictableBytes,
    /// Asks for the bytes in `slots`, or for those of all the group's data if they are well below `free`.
    Weigh { slots: SlotSet, free: u64 },
    /// Asks for the bytes in each slot.
    Sizes,
    /// Asks for the reply to a transaction's part that the leader has run without the coordinator.
    Resolved(AttemptId),
    /// Asks for a position in the group's log at or after everything that it has committed.
    Position,
    /// Fails unless the group commits entries. Needs cluster version 5.
    Committing,
    /// The same, also for the deciders of the group's locks.
    Working,
    /// Makes the group refuse imports.
    Close,
    /// Logs [`MoveStep::Begin`] or [`MoveStep::Import`], or fails with the objection to it.
    Start(MoveStep),
}

impl LeaderRequest {
    pub fn parse(words: &[&[u8]]) -> Option<LeaderRequest> {
        let (name, rest) = words.split_first()?;
        let rest = &mut rest.iter().copied();
        Some(match *name {
            b"reports" => LeaderRequest::Reports,
            b"room" => LeaderRequest::Room,
            b"evictable" => LeaderRequest::EvictableBytes,
            b"weigh" => LeaderRequest::Weigh {
                slots: next(rest)?,
                free: next(rest)?,
            },
            b"sizes" => LeaderRequest::Sizes,
            b"resolved" => LeaderRequest::Resolved(u128::to_le_bytes(next(rest)?)),
            b"position" => LeaderRequest::Position,
            b"committing" => LeaderRequest::Committing,
            b"working" => LeaderRequest::Working,
            b"close" => LeaderRequest::Close,
            b"begin" | b"import" => LeaderRequest::Start(MoveStep::parse(words)?),
            _ => return None,
        })
    }
}

pub struct Request {
    id: u16,
    arguments: Vec<Vec<u8>>,
    timeout_ms: u64,
}

impl From<MoveStep> for Request {
    fn from(step: MoveStep) -> Request {
        Request::new(MOVE_STEP_ID, step.to_words())
    }
}

impl From<LeaderRequest> for Request {
    fn from(request: LeaderRequest) -> Request {
        let timeout_ms = match request {
            LeaderRequest::Weigh { .. } | LeaderRequest::Sizes => MOVE_COMMAND_TIMEOUT_MS,
            _ => MOVE_CALL_TIMEOUT_MS,
        };
        let arguments = match request {
            LeaderRequest::Reports => words("reports", &[]),
            LeaderRequest::Room => words("room", &[]),
            LeaderRequest::EvictableBytes => words("evictable", &[]),
            LeaderRequest::Weigh { slots, free } => words("weigh", &[&slots, &free]),
            LeaderRequest::Sizes => words("sizes", &[]),
            LeaderRequest::Resolved(id) => words("resolved", &[&u128::from_le_bytes(id)]),
            LeaderRequest::Position => words("position", &[]),
            LeaderRequest::Committing => words("committing", &[]),
            LeaderRequest::Working => words("working", &[]),
            LeaderRequest::Close => words("close", &[]),
            LeaderRequest::Start(step) => step.to_words(),
        };
        Request {
            id: LEADER_REQUEST_ID,
            arguments,
            timeout_ms,
        }
    }
}

impl Request {
    /// A request to run the internal command `id`.
    pub fn new(id: u16, arguments: Vec<Vec<u8>>) -> Request {
        Request {
            id,
            arguments,
            timeout_ms: MOVE_CALL_TIMEOUT_MS,
        }
    }

    /// A step of a move that depends on other groups' logs up to `causes`.
    pub fn after(step: MoveStep, causes: &[GroupPosition]) -> Request {
        let mut request = Request::from(step);
        request.arguments.push(GroupPosition::encode_list(causes));
        request
    }

    pub fn state() -> Request {
        Request::new(MOVE_STATE_ID, Vec::new())
    }

    pub fn arguments(&self) -> Vec<&[u8]> {
        self.arguments.iter().map(Vec::as_slice).collect()
    }

    /// Whether it carries keys or a script for a move, and so may have any size.
    fn is_bulk(&self) -> bool {
        matches!(self.id, TAKE_ID | CACHE_SCRIPT_ID)
    }

    pub fn bytes(&self) -> usize {
        self.arguments.iter().map(Vec::len).sum()
    }
}

/// Sends requests to the groups' leaders.
pub struct LeaderCalls {
    node: Rc<LocalNode>,
    gossip: Rc<Gossip>,
}

impl LeaderCalls {
    pub fn new(node: &Rc<LocalNode>, gossip: &Rc<Gossip>) -> Rc<LeaderCalls> {
        Rc::new(LeaderCalls {
            node: node.clone(),
            gossip: gossip.clone(),
        })
    }

    /// Sends `request` to the leader of `group` at once. Bulk requests have their own connection. They run in the
    /// order in which they are sent to one leader, and so do the other requests.
    pub fn send_to_leader(
        self: &Rc<Self>,
        group: u16,
        request: &Request,
    ) -> LocalBoxFuture<'static, MoveResult<Reply>> {
        let calls = self.clone();
        let no_leader = move || temporary(format!("group {group} has no reachable leader"));
        let Some((leader, address)) = self.node.leader_of(group) else {
            return Box::pin(ready(no_leader()));
        };
        let encode = |out: &mut Vec<u8>| {
            out.put_slice(&self.node.request_header(PeerCall::MoveSlots));
            out.put_u16_le(group);
            mutation::write_slices(
                out,
                request.id,
                mutation::NO_SINGLE_SLOT,
                0,
                &request.arguments(),
            );
        };
        let call = match request.is_bulk() {
            true => self
                .node
                .rpc()
                .transport
                .call_on_move_connection(&address, encode),
            false => self.node.call_node_with_encoder(&address, encode),
        };
        Box::pin(async move {
            match calls.decode_move_response(call.await) {
                Some(Reply::Error(text)) => Err(MoveError::from_text(&text)),
                Some(reply) => Ok(reply),
                None => {
                    calls.node.map_mut().invalidate_leader(group, leader);
                    no_leader()
                }
            }
        })
    }

    fn decode_move_response(self: &Rc<Self>, response: Result<Bytes, CallError>) -> Option<Reply> {
        let response = response.ok()?;
        let mut body = rpc::parse_ok(&response)?;
        let reports = body.read_field()?;
        if !reports.is_empty() {
            self.gossip.merge_reports(reports);
        }
        resp::parse(body)
    }

    /// Looks up the leader of `group`, if it is not known.
    pub async fn find_leader(self: &Rc<Self>, group: u16) {
        if self.node.leader_of(group).is_none() && group != self.node.group().id() {
            self.gossip.poll_group(group, false).await;
        }
    }

    /// Sends `request` once, and waits for the reply.
    pub async fn call_leader(self: &Rc<Self>, group: u16, request: &Request) -> MoveResult<Reply> {
        self.find_leader(group).await;
        let leader = self.node.leader_of(group).map(|(id, _)| id);
        let deadline = Deadline::in_ms(request.timeout_ms);
        let mut response = self.send_to_leader(group, request);
        let no_response = || temporary(format!("group {group} does not respond"));
        if request.is_bulk() {
            let reply = self.node.await_transfer(group, response).await;
            return reply.unwrap_or_else(no_response);
        }
        loop {
            if let Some(reply) = net::with_timeout(5 * RETRY_INTERVAL, &mut response).await {
                return reply;
            }
            if deadline.has_passed()
                || self.node.has_stopped()
                || self.node.leader_of(group).map(|(id, _)| id) != leader
            {
                return no_response();
            }
        }
    }

    /// A position in the log of `group` at or after all that it has told this node. `None` if its leader runs an earlier
    /// release.
    pub async fn fetch_position(self: &Rc<Self>, group: u16) -> MoveResult<Option<GroupPosition>> {
        match self
            .call_leader(group, &LeaderRequest::Position.into())
            .await
        {
            Ok(reply) => {
                Ok(GroupPosition::decode_list(reply.as_bytes().unwrap_or_default()).next())
            }
            Err(MoveError::Invalid(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Like [`LeaderCalls::call_leader`], but outlasts an election. The request must be idempotent.
    pub async fn call_group(self: &Rc<Self>, group: u16, request: &Request) -> MoveResult<Reply> {
        let deadline = Deadline::in_ms(GROUP_DOWN_AFTER_MS);
        loop {
            match self.call_leader(group, request).await {
                Err(MoveError::Temporary(_))
                    if !deadline.has_passed() && !self.node.has_stopped() =>
                {
                    rt::sleep(RETRY_INTERVAL).await;
                }
                result => return result,
            }
        }
    }
}
