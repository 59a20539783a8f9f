//! RPCs between nodes besides Raft's own: forwarded batches, read indexes.
//!
//! | first byte of a call | then | answer |
//! |---|---|---|
//! | 1 forward | term u64, 1 to be synced or 3 by every voter, batches laid out as an entry | 0 done |
//! | 2 read index | the caller's leader: term u64, leader u64, if it knows one; then 1 for the time. Older versions omit either. | 0, index u64, the leader's Unix ms u64 if asked for |
//! | 3 to 5, 9 | membership, see `membership_rpc` | |
//! | 6 digests | version u8, last agreed index u64, the alarm if there is one | 0, version u8, points: index u64, slice u64, digest |
//! | 7 acks | ms to hold the answer u16, wants: index u64, count u8 or 255 for all voters | 0, synced index u64, members: 1 voter + 2 has any u8, last index u64 |
//! | 8 sync | index u64 | 0: applied that far, and on disk |
//! | 10, 11, 14, 15 | pub/sub, see `pubsub::relay` | |
//! | 12 | see `presence` | |
//! | 13 | see `touches` | |
//! | 16 busy | | 0, then 1 if a long script runs here, else 0 |
//! | 23 | see `removal` | |
//! | 72 | see `eventual::sync` | |
//! | 24 serve | client requests proxied by a degraded node, see `order::proxy` | 0, the replies |
//!
//! All numbers are little-endian. An answer's first byte is 0, or an error:
//!
//! | first byte | meaning |
//! |---|---|
//! | 1 | not the leader; nothing was done; the leader's address may follow |
//! | 2 | outcome unknown |
//! | 3 | the text that follows |
//! | 4 | a voter is unreachable, and all were required |

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures::channel::oneshot;
use futures::future::LocalBoxFuture;

use crate::address::NodeAddress;
use crate::clock;
use crate::error::Unavailable;
use crate::eventual::{EVENTUAL, Exchange};
use crate::limits::SCRIPT_BUSY_MS;
use crate::lua;
use crate::node::order::entry;
use crate::node::order::forward::{Foreign, ForeignAnswer, Forward, Forwarded};
use crate::node::order::proxy::{ProxyCall, ProxyEnd};
use crate::node::order::sequencer::Sequencer;
use crate::node::raft_status::Authority;
use crate::pubsub::{AFTER_SCRIPT, AUDIENCE, GAP, PUBLISHED, Relay};
use crate::raft::answer::{DONE, TEXT};
pub use crate::raft::answer::{done, ok, text, text_of};
use crate::raft::{Allegiance, CallError, Group, Member, MemberState, Transport};
use crate::rt::{self, net};

use super::acks::Acks;
use super::digests::{self, Digests, Told};
use super::presence::WHO_IS_THERE;
use super::touches::{TOUCHED, Touches};

const SERVE: u8 = 24;
const FORWARD: u8 = 1;
const READ_INDEX: u8 = 2;
const DIGESTS: u8 = 6;
const BUSY: u8 = 16;
pub const COPIES: u8 = 7;
pub const SYNC_UP_TO: u8 = 8;

const NOT_LEADER: u8 = 1;
const UNKNOWN: u8 = 2;
const NO_REPLICAS: u8 = 4;

/// Of a forward call: its batches are to be on disk; on every voter's.
const SYNC: u8 = 1;
const ALL: u8 = 2;

/// Of a read index call: the caller can read the leader's time after the index.
const WITH_TIME: u8 = 1;

/// How long an answer about digests is waited for: the next question comes a second later.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);

/// Bytes of a forward call before its batches.
const FORWARD_BYTES: usize = 10;

/// Forwards what this node cannot do locally.
pub struct Rpc {
    pub sequencer: Rc<Sequencer>,
    pub group: Group,
    pub transport: Transport,
    pub digests: Rc<Digests>,
    pub copies: Rc<Acks>,
    pub relay: Rc<Relay>,
    pub eventual: Rc<Exchange>,
    pub touches: Touches,
    /// See [`Config::reads_by_lease`](crate::config::Config::reads_by_lease).
    pub reads_by_lease: Cell<bool>,
    /// The learners of a split that this node is proposing.
    pub leaving: RefCell<Vec<u64>>,
}

impl Rpc {
    /// Makes the calls that the sequencer has ready.
    pub fn run(self: &Rc<Self>) {
        if let Some(forward) = self.sequencer.take_forward() {
            let rpc = self.clone();
            rt::spawn(async move {
                let call = forward.call;
                let result = rpc.forward(forward).await;
                rpc.sequencer.forward_ended(call, &result);
            });
        }
        if let Some(call) = self.sequencer.take_proxy_call() {
            let rpc = self.clone();
            rt::spawn(async move {
                let number = call.call;
                let end = rpc.have_served(call).await;
                rpc.sequencer.proxy_ended(number, end);
            });
        }
        if let Some(round) = self.sequencer.take_round() {
            let rpc = self.clone();
            rt::spawn(async move {
                let index = rpc.read_index();
                #[cfg(feature = "sim")]
                let index = crate::raft::probe::read_round(rpc.group.standing().term, index);
                rpc.sequencer.round_ended(round, index.await);
            });
        }
    }

    /// Finds out whether requests are late because the leader runs a long script. About ten times a second.
    pub fn ask_whether_busy(self: &Rc<Self>) {
        let leader = self
            .sequencer
            .state
            .borrow_mut()
            .leader_to_ask(clock::steady_ms());
        let Some(leader) = leader.and_then(|leader| self.group.address_of(leader)) else {
            return;
        };
        let (rpc, asked) = (
            self.clone(),
            self.transport.call(&leader, vec![BUSY].into()),
        );
        rt::spawn(async move {
            if asked.await.is_ok_and(|answer| answer[..] == [DONE, 1]) {
                let mut state = rpc.sequencer.state.borrow_mut();
                state.leader_busy_until_ms = clock::steady_ms() + SCRIPT_BUSY_MS;
            }
        });
    }

    async fn forward(&self, forward: Forward) -> Forwarded {
        let Some(leader) = self.group.address_of(forward.leader) else {
            return Forwarded::Refused;
        };
        let mut request = BytesMut::with_capacity(FORWARD_BYTES + forward.batches.len());
        request.put_u8(FORWARD);
        request.put_u64_le(forward.term);
        let all = if forward.all { ALL } else { 0 };
        request.put_u8(u8::from(forward.sync) | all);
        request.put_slice(&forward.batches);
        match self.transport.call(&leader, request.freeze()).await {
            Ok(answer) => match answer.first() {
                Some(&DONE) => Forwarded::Done,
                Some(&NOT_LEADER) => Forwarded::Refused,
                Some(&NO_REPLICAS) => Forwarded::NoReplicas,
                _ => Forwarded::Unknown,
            },
            Err(CallError::NotSent(why)) => {
                tracing::debug!("cannot forward a batch to the leader: {why}");
                Forwarded::Refused
            }
            Err(error) => {
                tracing::debug!("no reply from the leader to a forwarded batch: {error}");
                Forwarded::Unknown
            }
        }
    }

    /// Has the leader serve the clients of this node.
    async fn have_served(&self, call: ProxyCall) -> ProxyEnd {
        let Some(leader) = self.group.address_of(call.leader) else {
            return ProxyEnd::Refused;
        };
        let mut request = BytesMut::with_capacity(1 + call.request.len());
        request.put_u8(SERVE);
        request.put_slice(&call.request);
        match self.transport.call(&leader, request.freeze()).await {
            Ok(answer) => match answer.first() {
                Some(&DONE) => ProxyEnd::Done(answer.slice(1..)),
                Some(&NOT_LEADER | &TEXT) => ProxyEnd::Refused,
                _ => ProxyEnd::Unknown,
            },
            Err(CallError::NotSent(_)) => ProxyEnd::Refused,
            Err(_) => ProxyEnd::Unknown,
        }
    }

    /// Serves clients of another node.
    fn serve_guests(&self, request: Bytes) -> LocalBoxFuture<'static, Bytes> {
        if !self.group.standing().leads {
            return answer_now(not_leader(None));
        }
        let Some(served) = self.sequencer.take_guests(request) else {
            return answer_now(text("cannot serve this proxied request"));
        };
        Box::pin(async move {
            match served.await {
                Ok(Some(replies)) => {
                    let mut answer = BytesMut::with_capacity(1 + replies.len());
                    answer.put_u8(DONE);
                    answer.put_slice(&replies);
                    answer.freeze()
                }
                Ok(None) => not_leader(None),
                Err(_) => Bytes::from_static(&[UNKNOWN]),
            }
        })
    }

    /// An index such that reads which have come before may run once it is applied here; `None`
    /// where nobody can tell.
    pub async fn read_index(&self) -> Option<u64> {
        #[cfg(feature = "sim")]
        if rt::sim::has(rt::sim::Bug::ReadWithoutIndex) {
            return Some(self.group.applied_index().unwrap_or(0));
        }
        #[cfg(feature = "sim")]
        if rt::sim::has(rt::sim::Bug::NoReadsAfterElection) && self.group.state().term > 1 {
            return None;
        }
        let standing = self.group.standing();
        if standing.leads {
            return self.own_read_index(None).await.ok();
        }
        let leader = self.group.address_of(standing.leader?)?;
        let mut request = BytesMut::from(&[READ_INDEX][..]);
        if let Some(allegiance) = self.group.allegiance() {
            request.put_u64_le(allegiance.term);
            request.put_u64_le(allegiance.leader);
        }
        request.put_u8(WITH_TIME);
        let sent = Instant::now();
        let answer = self.transport.call(&leader, request.freeze()).await.ok()?;
        let mut answer = done(&answer)?;
        let index = answer.try_get_u64_le().ok()?;
        // A deposed leader's time would replace that of its successor.
        if let Ok(leader_ms) = answer.try_get_u64_le()
            && self.group.standing().term == standing.term
        {
            self.sequencer
                .observe_leader_time(leader_ms, sent.elapsed());
        }
        Some(index)
    }

    /// Keeps an idle follower's view of the leader's clock current. About ten times a second.
    pub fn poll_leader_clock(self: &Rc<Self>) {
        let authority = self.sequencer.standing().0.authority;
        let follows = matches!(authority, Authority::Follower { .. }) && !self.group.is_witness();
        if follows && self.sequencer.take_clock_poll(clock::steady_ms()) {
            let rpc = self.clone();
            rt::spawn(async move {
                rpc.read_index().await;
            });
        }
    }

    async fn answer_read_index(self: Rc<Self>, from: u64, request: Bytes) -> Bytes {
        let said = allegiance(&request[1..]).map(|said| (from, said));
        let index = self.own_read_index(said).await.ok();
        // A node that has left in a split, and may not know yet, would take the index for one of its new group's log.
        let Some(index) = index.filter(|_| self.group.replicates_to(from)) else {
            return Bytes::from_static(&[NOT_LEADER]);
        };
        let mut answer = BytesMut::with_capacity(17);
        answer.put_u8(DONE);
        answer.put_u64_le(index);
        if request[1..].as_chunks::<8>().1 == [WITH_TIME] {
            answer.put_u64_le(clock::now_ms());
        }
        answer.freeze()
    }

    async fn own_read_index(&self, said: Option<(u64, Allegiance)>) -> Result<u64, Unavailable> {
        if self.reads_by_lease.get()
            && let Ok(index) = self.group.read_lease().await
        {
            return Ok(index);
        }
        self.group.read_index_for(said).await
    }

    /// Asks the other members for their digests and compares them with this node's.
    pub async fn compare_digests(self: Rc<Self>) {
        let question = self.digests.question(DIGESTS);
        let state = self.group.state();
        let name = |member: &Member| format!("node {} ({})", member.id, member.address);
        let reachable = state.members.iter().filter(|one| one.is_reachable);
        let others =
            reachable.filter(|one| one.member.id != state.node_id && !one.member.is_witness);
        let ask = async |other: &MemberState| -> Option<Told> {
            let to = other.member.address.parse().ok()?;
            let call = self.transport.call(&to, question.clone());
            let answer = net::within(ANSWER_WITHIN, call).await?.ok()?;
            // After a split its indexes are another group's.
            let answer = done(&answer).filter(|_| self.group.replicates_to(other.member.id))?;
            let points = digests::points_of(answer)?;
            let name = name(&other.member);
            Some(Told { name, points })
        };
        let told = futures::future::join_all(others.map(ask)).await;
        let told: Vec<Told> = told.into_iter().flatten().collect();
        let own = state
            .members
            .iter()
            .find(|one| one.member.id == state.node_id);
        let own = own.map_or(String::new(), |own| name(&own.member));
        self.digests.compared(&own, &told);
    }

    /// All digests that a node has kept.
    pub async fn digests_of(&self, node: &NodeAddress) -> Option<Vec<digests::Point>> {
        let call = self
            .transport
            .call(node, digests::question_for_all(DIGESTS));
        let answer = net::within(ANSWER_WITHIN, call).await?.ok()?;
        digests::points_of(done(&answer)?)
    }

    /// Answers a call of another node. Its batches are taken before this returns: in the order of
    /// arrival.
    pub fn serve(self: &Rc<Self>, from: u64, request: &Bytes) -> LocalBoxFuture<'static, Bytes> {
        match request.first() {
            Some(&FORWARD) => self.take_batches(from, request),
            Some(&READ_INDEX) => Box::pin(self.clone().answer_read_index(from, request.clone())),
            Some(&SERVE) => self.serve_guests(request.slice(1..)),
            Some(&BUSY) => answer_now(vec![DONE, lua::is_busy().into()].into()),
            Some(&DIGESTS) => {
                let mut answer = BytesMut::from(&[DONE][..]);
                let answered = self.digests.answer(&request[1..], &mut answer);
                answer_now(match answered {
                    Some(()) => answer.freeze(),
                    None => text("unsupported digest version"),
                })
            }
            Some(&COPIES) => Box::pin(self.copies.clone().answer(request.clone())),
            Some(&SYNC_UP_TO) => Box::pin(self.copies.clone().sync_up_to(request.clone())),
            Some(&PUBLISHED) => self.relay.take_published(request.slice(1..)),
            Some(&AUDIENCE) => {
                let answer = self.relay.take_question(&request[1..]);
                answer.unwrap_or_else(|| answer_now(text("truncated request")))
            }
            Some(&GAP) => {
                let answer = self.relay.take_gap(&request[1..]);
                answer_now(answer.unwrap_or_else(|| text("truncated request")))
            }
            Some(&AFTER_SCRIPT) => {
                let answer = self.relay.after_script(&request[1..]);
                answer.unwrap_or_else(|| answer_now(text("truncated request")))
            }
            Some(&EVENTUAL) => self.eventual.clone().serve(from, request.slice(1..)),
            Some(&WHO_IS_THERE) => answer_now(self.who_is_there()),
            Some(&TOUCHED) => answer_now(self.take_touches(request.slice(1..))),
            _ => answer_now(text("request type not supported by this version")),
        }
    }

    fn take_batches(&self, from: u64, request: &Bytes) -> LocalBoxFuture<'static, Bytes> {
        let head = request.get(1..FORWARD_BYTES);
        let term = head.and_then(|head| head.first_chunk::<8>());
        let (Some(head), Some(term)) = (head, term) else {
            return answer_now(text("truncated request"));
        };
        let (sync, term) = (head[8] & SYNC != 0, u64::from_le_bytes(*term));
        let all = head[8] & ALL != 0;
        let batches = request.slice(FORWARD_BYTES..);
        let parts = match entry::parts(&batches) {
            Some(parts) if !parts.is_empty() => parts,
            _ => return answer_now(text("truncated batches")),
        };
        // A node that leaves in a split would not meet its batch in the log, and send it again to its new group.
        let is_leaving = !self.group.replicates_to(from) || self.leaving.borrow().contains(&from);
        #[cfg(feature = "sim")]
        let is_leaving = is_leaving && !rt::sim::has(rt::sim::Bug::LeaverForwards);
        if !self.group.standing().leads || is_leaving {
            return answer_now(Bytes::from_static(&[NOT_LEADER]));
        }
        if all && self.copies.are_voters_missing() {
            return answer_now(Bytes::from_static(&[NO_REPLICAS]));
        }
        let (sender, ended) = oneshot::channel();
        let answer = ForeignAnswer::new(sender, parts.len());
        for (name, range) in parts {
            self.sequencer.submit_foreign(Foreign {
                name,
                commands: batches.slice(range),
                sync,
                term,
                answer: answer.clone(),
            });
        }
        Box::pin(async move {
            Bytes::from_static(match ended.await {
                Ok(Ok(())) => &[DONE],
                Ok(Err(why)) if why.is_refusal() => &[NOT_LEADER],
                _ => &[UNKNOWN],
            })
        })
    }
}

/// Whom a node follows, as it says itself.
fn allegiance(bytes: &[u8]) -> Option<Allegiance> {
    let (term, leader) = bytes.split_first_chunk::<8>()?;
    Some(Allegiance {
        term: u64::from_le_bytes(*term),
        leader: u64::from_le_bytes(*leader.first_chunk()?),
    })
}

/// The answer of a node that does not lead, with the address of who does.
pub fn not_leader(address: Option<&str>) -> Bytes {
    let mut answer = BytesMut::new();
    answer.put_u8(NOT_LEADER);
    answer.put_slice(address.unwrap_or_default().as_bytes());
    answer.freeze()
}

/// Who leads, as an answer says.
pub fn leader_named(answer: &[u8]) -> Option<NodeAddress> {
    let address = answer.strip_prefix(&[NOT_LEADER])?;
    std::str::from_utf8(address).ok()?.parse().ok()
}

fn answer_now(answer: Bytes) -> LocalBoxFuture<'static, Bytes> {
    Box::pin(async move { answer })
}
