//! Settles a *call*, an RPC with commands for a leader to run and answer, whose response is lost or late: asks the
//! members of that leader's group until one knows the outcome (`order::outcomes`).
//!
//! A `CallOutcome` request (27) has the id of the node that is asked (u64), the id of the leader that the call was sent
//! to (u64), the call's id (`order::call_id`), and optionally a byte that is 1 to omit a large response. It is a fence:
//! once the leader has received it, the call can no longer arrive there. The response starts with a status:
//!
//! | first byte | meaning |
//! |---|---|
//! | 0 | the call has run; its response follows (`order::remote`) |
//! | 1 | the call has had no effect, and never will |
//! | 2 | this node cannot tell |
//! | 4 | undecided; flags follow (u8: 1 if the node sees a quorum, 2 if it runs a long script) |
//! | 5 | the call has run; its response is large, and omitted |

use std::cell::Cell;
use std::pin::pin;
use std::time::Duration;

use bytes::{BufMut, Bytes};
use futures::future::{Either, pending, select, select_all};

use crate::base::address::NodeAddress;
use crate::base::clock;
use crate::base::limits::{
    BATCH_TIMEOUT_MS, NO_QUORUM_MS_MIN, SETTLE_AFTER_MS, SETTLE_LARGE_RESPONSE_BYTES,
    SETTLE_POLL_MS_MAX, SETTLE_POLL_MS_MIN,
};
use crate::base::payload::Payload;
use crate::command::lua;
use crate::node::order::call_id::CallId;
use crate::node::order::outcomes::CallOutcome;
use crate::node::order::remote::{
    Outcome, RemoteReplies, STATUS_REFUSED, STATUS_UNKNOWN, decode_replies,
};
use crate::node::order::timeouts::NoQuorumTimeout;
use crate::raft::PeerCall;
use crate::raft::response::{OK, error};
use crate::rt::{self, net};

use super::rpc::Rpc;

const STATUS_PENDING: u8 = 4;
const STATUS_OMITTED: u8 = 5;

/// How often the leader omits a large response before it is asked to send it again, unless the call's connection fails.
/// The original precedes the second omission on that connection, so it is lost if it has not arrived by then. The first
/// omission may overtake it.
const OMISSIONS_BEFORE_RESEND: u32 = 2;

const FLAG_HAS_QUORUM: u8 = 1;
const FLAG_RUNS_SCRIPT: u8 = 2;

/// A call in flight.
pub struct SentCall {
    pub id: CallId,
    /// The id of the node that the call was sent to, and the address that was used.
    pub leader: (u64, NodeAddress),
    /// The monotonic time from which the call's timeouts count.
    pub since_ms: u64,
}

/// When the members last gave a reason to keep waiting, on the monotonic clock.
struct SignsOfProgress {
    /// A member saw a quorum.
    quorum_ms: Cell<u64>,
    /// The leader saw no quorum, which overrules the followers that it still reaches. `None` unless it last said so.
    leader_without_quorum_ms: Cell<Option<u64>>,
    /// The leader was working on the call, whose timeout it enforces itself, or a member ran a long script.
    work_ms: Cell<u64>,
}

impl SignsOfProgress {
    /// Records the flags of an undecided member, which may be the leader that the call was sent to.
    fn record(&self, flags: u8, is_leader: bool) {
        let (now_ms, has_quorum) = (clock::monotonic_ms(), flags & FLAG_HAS_QUORUM != 0);
        if is_leader {
            self.leader_without_quorum_ms
                .set((!has_quorum).then_some(now_ms));
        }
        let denied_ms = self.leader_without_quorum_ms.get();
        if has_quorum && denied_ms.is_none_or(|denied_ms| now_ms > denied_ms + NO_QUORUM_MS_MIN) {
            self.quorum_ms.set(now_ms);
        }
        if is_leader || flags & FLAG_RUNS_SCRIPT != 0 {
            self.work_ms.set(now_ms);
        }
    }
}

impl Rpc {
    /// Awaits the outcome of `call`: from `response`, or else from the members of its group, which `members` lists by
    /// id and address. The outcome is unknown if nobody can tell in time, or once `is_wanted` returns false.
    pub async fn settle(
        &self,
        call: SentCall,
        response: impl Future<Output = Outcome<RemoteReplies>>,
        members: impl FnOnce() -> Vec<(u64, NodeAddress)>,
        is_wanted: impl Fn() -> bool,
    ) -> Outcome<RemoteReplies> {
        self.settle_in_slow_group(call, response, members, is_wanted, || 0)
            .await
    }

    /// Like [`Rpc::settle`]. While the leader works on the call, the timeouts count from `working_ms`, the monotonic
    /// time at which its group was last known to commit.
    pub async fn settle_in_slow_group(
        &self,
        call: SentCall,
        response: impl Future<Output = Outcome<RemoteReplies>>,
        members: impl FnOnce() -> Vec<(u64, NodeAddress)>,
        is_wanted: impl Fn() -> bool,
        working_ms: impl Fn() -> u64,
    ) -> Outcome<RemoteReplies> {
        let mut response = pin!(response);
        let early = net::with_timeout(Duration::from_millis(SETTLE_AFTER_MS), &mut response).await;
        let has_failed = match early {
            Some(Outcome::Unknown) => true,
            Some(outcome) => return outcome,
            None => false,
        };
        let omissions_left = Cell::new(OMISSIONS_BEFORE_RESEND);
        let late = pin!(async {
            if !has_failed && let outcome @ (Outcome::Done(_) | Outcome::Refused) = response.await {
                return outcome;
            }
            omissions_left.set(0);
            pending().await
        });
        let mut members = members();
        members.retain(|(id, _)| *id != call.leader.0);
        members.push(call.leader.clone());
        let signs = SignsOfProgress {
            quorum_ms: Cell::new(clock::monotonic_ms()),
            leader_without_quorum_ms: Cell::new(None),
            work_ms: Cell::new(clock::monotonic_ms()),
        };
        let polls = members
            .iter()
            .map(|member| Box::pin(self.poll_member(&call, member, &signs, &omissions_left)));
        let setting = || self.sequencer.no_quorum_timeout();
        let since_ms = || call.since_ms.max(working_ms().min(signs.work_ms.get()));
        let timeout = pin!(wait_for_timeout(since_ms, &signs, setting, is_wanted));
        match select(late, select(select_all(polls), timeout)).await {
            Either::Left((outcome, _)) | Either::Right((Either::Left(((outcome, ..), _)), _)) => {
                outcome
            }
            Either::Right((Either::Right(_), _)) => Outcome::Unknown,
        }
    }

    /// Asks one member until it knows the outcome.
    async fn poll_member(
        &self,
        call: &SentCall,
        (id, address): &(u64, NodeAddress),
        signs: &SignsOfProgress,
        omissions_left: &Cell<u32>,
    ) -> Outcome<RemoteReplies> {
        let mut request = vec![PeerCall::CallOutcome as u8];
        request.put_u64_le(*id);
        request.put_u64_le(call.leader.0);
        call.id.encode(&mut request);
        let mut pause_ms = SETTLE_POLL_MS_MIN;
        loop {
            let omits_large = *id == call.leader.0 && omissions_left.get() > 0;
            let response = match *id == self.group.node_id() {
                true => self.handle_outcome_query(&request[1..]),
                false => {
                    let request = Bytes::from([&request[..], &[omits_large.into()]].concat());
                    { self.transport.call(address, request).await }.unwrap_or_default()
                }
            };
            match response[..] {
                [OK, ..] => {
                    return decode_replies(response.slice(1..))
                        .map_or(Outcome::Unknown, Outcome::Done);
                }
                [STATUS_REFUSED] => return Outcome::Refused,
                [STATUS_PENDING, flags] => signs.record(flags, *id == call.leader.0),
                [STATUS_OMITTED] => {
                    signs.record(FLAG_HAS_QUORUM, true);
                    omissions_left.update(|left| left.saturating_sub(1));
                }
                _ => {}
            }
            rt::sleep(Duration::from_millis(pause_ms)).await;
            pause_ms = (pause_ms * 3 / 2).min(SETTLE_POLL_MS_MAX);
        }
    }

    /// Handles a `CallOutcome` request.
    pub fn handle_outcome_query(&self, mut request: &[u8]) -> Bytes {
        let mut decode = || {
            let nodes = (request.read_u64()?, request.read_u64()?);
            Some((nodes, CallId::decode(&mut request)?))
        };
        let Some(((node, leader), id)) = decode() else {
            return error("truncated request");
        };
        let omits_large = request.read_u8() == Some(1);
        // A witness applies entries without their commands.
        if node != self.group.node_id() || self.group.is_witness() {
            return Bytes::from_static(&[STATUS_UNKNOWN]);
        }
        // A node that leads in a term has run without a restart since its election.
        let status = self.group.status();
        let is_fenced = node == leader && status.is_leader && status.term == id.term;
        match self.sequencer.call_outcome(id, leader, is_fenced) {
            CallOutcome::Replied(response)
                if omits_large && response.len() >= SETTLE_LARGE_RESPONSE_BYTES =>
            {
                Bytes::from_static(&[STATUS_OMITTED])
            }
            CallOutcome::Replied(response) => [&[OK], &response[..]].concat().into(),
            CallOutcome::NotLogged => Bytes::from_static(&[STATUS_REFUSED]),
            CallOutcome::Unknown => Bytes::from_static(&[STATUS_UNKNOWN]),
            CallOutcome::Pending => {
                let quorum = if status.has_quorum {
                    FLAG_HAS_QUORUM
                } else {
                    0
                };
                let script = if lua::is_long_script_running() {
                    FLAG_RUNS_SCRIPT
                } else {
                    0
                };
                vec![STATUS_PENDING, quorum | script].into()
            }
        }
    }

    /// Whether this node may log a call: only then do the bounds in its id hold.
    pub fn may_accept_call(&self, id: &CallId) -> bool {
        let status = self.group.status();
        status.is_leader && status.term == id.term && id.after_index <= self.group.last_index()
    }
}

/// Resolves when the clients of a call should get an error, or no longer wait for it.
async fn wait_for_timeout(
    since_ms: impl Fn() -> u64,
    signs: &SignsOfProgress,
    setting: impl Fn() -> NoQuorumTimeout,
    is_wanted: impl Fn() -> bool,
) {
    let mut checked_ms = clock::monotonic_ms();
    // The commands may have waited through an outage before they were sent.
    let mut outage_ms = checked_ms.saturating_sub(since_ms());
    while is_wanted() {
        let (now_ms, timeout) = (clock::monotonic_ms(), setting());
        if now_ms > signs.quorum_ms.get() + NO_QUORUM_MS_MIN {
            outage_ms += now_ms - checked_ms;
        }
        checked_ms = now_ms;
        let since_ms = since_ms() + timeout.extension_ms(outage_ms);
        let is_due = |timeout_ms, sign_ms: &Cell<u64>| {
            now_ms > since_ms + timeout_ms && now_ms > sign_ms.get() + NO_QUORUM_MS_MIN
        };
        if is_due(timeout.base_ms(), &signs.quorum_ms) || is_due(BATCH_TIMEOUT_MS, &signs.work_ms) {
            return;
        }
        rt::sleep(Duration::from_millis(SETTLE_POLL_MS_MAX)).await;
    }
}
