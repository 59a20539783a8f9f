//! The RPC `MoveSlots`, by which any node asks a group's leader for its part in a move, or about a transaction.
//!
//! A request is the group (u16), then a command in the encoding of the log. Its id is that of an internal command to
//! run, or [`LEADER_REQUEST_ID`]. A response is the length of the responder's group map (u32), that map, and a reply in
//! RESP2. The map is empty in the response to a piece of the copy. An error that starts with `ERR` is final.

use super::gossip::Gossip;
use super::local_node::LocalNode;
use crate::base::limits::{GROUP_DOWN_AFTER_MS, MOVE_CALL_TIMEOUT_MS, MOVE_COMMAND_TIMEOUT_MS};
use crate::command::moves::{MOVE_STATE_ID, MOVE_STEP_ID};
use crate::command::mutation;
use crate::net::resp::owned::Reply;
use crate::net::resp::{self};
use crate::node::cluster::rpc;
use crate::node::groups::local_node::retryable_error;
use crate::raft::{CallError, MembershipChangeError, PeerCall};
use crate::rt::{self, net};
use bytes::{Buf, BufMut, Bytes};
use futures::future::{LocalBoxFuture, ready};
use std::fmt::Display;
use std::rc::Rc;
use std::time::{Duration, Instant};

/// The delay before a failed request is sent again.
pub const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// The id of a request that needs the leader's own knowledge. Its first argument says what is asked.
pub const LEADER_REQUEST_ID: u16 = 0;

pub struct Request {
    id: u16,
    arguments: Vec<Vec<u8>>,
}

impl Request {
    pub fn new(id: u16, arguments: Vec<Vec<u8>>) -> Request {
        Request { id, arguments }
    }

    fn with_words(id: u16, first: &str, rest: &[&dyn Display]) -> Request {
        let rest = rest.iter().map(|word| word.to_string().into_bytes());
        Request::new(id, [first.into()].into_iter().chain(rest).collect())
    }

    /// A step of `__move`.
    pub fn step(step: &str, arguments: &[&dyn Display]) -> Request {
        Request::with_words(MOVE_STEP_ID, step, arguments)
    }

    pub fn state() -> Request {
        Request::new(MOVE_STATE_ID, Vec::new())
    }

    /// A request that needs the leader's own knowledge; `moves/calls.rs` lists them.
    pub fn to_leader(what: &str, arguments: &[&dyn Display]) -> Request {
        Request::with_words(LEADER_REQUEST_ID, what, arguments)
    }

    pub fn arguments(&self) -> Vec<&[u8]> {
        self.arguments.iter().map(Vec::as_slice).collect()
    }

    pub fn bytes(&self) -> usize {
        self.arguments.iter().map(Vec::len).sum()
    }
}

/// Makes the error of an internal command final if the command itself has failed.
pub fn classify(error: MembershipChangeError) -> MembershipChangeError {
    match error {
        MembershipChangeError::Timeout(text) => match text.strip_prefix("ERR ") {
            Some(reason) => MembershipChangeError::Invalid(reason.into()),
            None => MembershipChangeError::Timeout(text.trim_start_matches("TRYAGAIN ").into()),
        },
        other => other,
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

    /// Sends `request` to the leader of `group` at once. Requests to one leader run in the order in which they are sent.
    pub fn send_to_leader(
        self: &Rc<Self>,
        group: u16,
        request: &Request,
    ) -> LocalBoxFuture<'static, Result<Reply, MembershipChangeError>> {
        let calls = self.clone();
        let no_leader = move || retryable_error(format!("group {group} has no reachable leader"));
        let Some((leader, address)) = self.node.leader_of(group) else {
            return Box::pin(ready(no_leader()));
        };
        let call = self.node.call_node_with_encoder(&address, |out| {
            out.put_slice(&self.node.request_header(PeerCall::MoveSlots));
            out.put_u16_le(group);
            mutation::write_slices(
                out,
                request.id,
                mutation::NO_SINGLE_SLOT,
                0,
                &request.arguments(),
            );
        });
        Box::pin(async move {
            match calls.decode_move_response(call.await) {
                Some(Reply::Error(text)) => Err(classify(MembershipChangeError::Timeout(text))),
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
        let length = body.try_get_u32_le().ok()? as usize;
        let reports = body.split_off(..length)?;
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
    pub async fn call_leader(
        self: &Rc<Self>,
        group: u16,
        request: &Request,
    ) -> Result<Reply, MembershipChangeError> {
        self.find_leader(group).await;
        let leader = self.node.leader_of(group).map(|(id, _)| id);
        let may_weigh = request.id == LEADER_REQUEST_ID
            && matches!(&request.arguments[0][..], b"weigh" | b"sizes");
        let deadline = Instant::now()
            + Duration::from_millis(if may_weigh {
                MOVE_COMMAND_TIMEOUT_MS
            } else {
                MOVE_CALL_TIMEOUT_MS
            });
        let mut response = self.send_to_leader(group, request);
        loop {
            if let Some(reply) = net::with_timeout(5 * RETRY_INTERVAL, &mut response).await {
                return reply;
            }
            if Instant::now() > deadline
                || self.node.has_stopped()
                || self.node.leader_of(group).map(|(id, _)| id) != leader
            {
                return retryable_error(format!("group {group} does not respond"));
            }
        }
    }

    /// Like [`LeaderCalls::call_leader`], but outlasts an election. The request must be idempotent.
    pub async fn call_group(
        self: &Rc<Self>,
        group: u16,
        request: &Request,
    ) -> Result<Reply, MembershipChangeError> {
        let deadline = Instant::now() + Duration::from_millis(GROUP_DOWN_AFTER_MS);
        loop {
            match self.call_leader(group, request).await {
                Err(MembershipChangeError::Timeout(_))
                    if Instant::now() < deadline && !self.node.has_stopped() =>
                {
                    rt::sleep(RETRY_INTERVAL).await;
                }
                result => return result,
            }
        }
    }
}
