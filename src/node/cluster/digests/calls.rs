//! The peer calls with which the leader collects samples and announces its verdict. All numbers are little-endian.
//!
//! - `KeyspaceDigests` (6): the request has the digest version (u8), the agreed index (u64) and the text of the alarm, if
//!   any. The response has the digest version, then each sample after the agreed index.
//! - `CompareDigests` (30), from cluster version 4 on: flags (u8: 1 for a dispute, 2 if marks are void), then as
//!   `KeyspaceDigests`. The response starts with 1 and the node's mark, or with 0, and continues likewise.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use bytes::{BufMut, Bytes};
use futures::future::{LocalBoxFuture, ready};

use crate::base::address::NodeAddress;
use crate::base::payload::Payload;
use crate::catalog::Feature;
use crate::node::order::sequencer::Sequencer;
use crate::raft::response::{OK, error, parse_ok};
use crate::raft::{Group, Member, MemberState, PeerCall, Transport};
use crate::rt::net;

use super::comparison::{DataMembers, MemberDigests};
use super::sample::{DIGEST_VERSION, DigestSample, Mark, decode_samples};
use super::{DigestChecker, Verdict};

const FLAG_DISPUTED: u8 = 1;
const FLAG_MARKS_VOID: u8 = 2;

pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(2);

impl DigestChecker {
    pub(super) fn encode_request(&self, call: PeerCall) -> Bytes {
        let (state, mut request) = (self.state.borrow(), vec![call as u8]);
        let verdict = &state.verdict;
        if call == PeerCall::CompareDigests {
            request.push(
                u8::from(verdict.is_disputed) * FLAG_DISPUTED
                    + u8::from(verdict.are_marks_void) * FLAG_MARKS_VOID,
            );
        }
        request.push(DIGEST_VERSION);
        request.put_u64_le(state.compared_index());
        request.put_slice(verdict.alarm.as_deref().unwrap_or_default().as_bytes());
        request.into()
    }

    /// Adopts the verdict in a `request` of either call, if it comes from the leader, and returns the response. `None`
    /// if the request is truncated or of another version.
    pub(super) fn handle_request(
        &self,
        mut request: &[u8],
        is_from_leader: bool,
    ) -> Option<Vec<u8>> {
        let has_flags = request.read_u8()? == PeerCall::CompareDigests as u8;
        let flags = if has_flags { request.read_u8()? } else { 0 };
        if request.read_u8()? != DIGEST_VERSION {
            return None;
        }
        let since = request.read_u64()?;
        let (mut state, mut response) = (self.state.borrow_mut(), vec![OK]);
        // A request without an index or an alarm only fetches samples.
        if is_from_leader && (has_flags || since > 0 || !request.is_empty()) {
            state.set_verdict(Verdict {
                agreed_index: (since > 0).then_some(since),
                alarm: (!request.is_empty()).then(|| String::from_utf8_lossy(request).into_owned()),
                // Without marks, every alarm is a dispute.
                is_disputed: flags & FLAG_DISPUTED != 0 || !has_flags && !request.is_empty(),
                are_marks_void: flags & FLAG_MARKS_VOID != 0,
            });
        }
        if has_flags {
            let mark = state.own.mark();
            response.push(mark.is_some().into());
            response.extend(mark.into_iter().flat_map(Mark::to_bytes));
        }
        response.push(DIGEST_VERSION);
        for sample in state.samples_after(since) {
            sample.encode(&mut response);
        }
        Some(response)
    }
}

pub(super) fn decode_response(
    call: PeerCall,
    response: &[u8],
) -> Option<(Option<Mark>, Vec<DigestSample>)> {
    let (mut rest, mut mark) = (parse_ok(response)?, None);
    if call == PeerCall::CompareDigests && rest.read_bool()? {
        mark = Some(Mark::from_bytes(rest.split_off(..Mark::BYTES)?)?);
    }
    Some((mark, decode_samples(rest)?))
}

fn display_name(member: &Member) -> String {
    format!("node {} ({})", member.id, member.address)
}

/// Sends and serves the peer calls about digests.
pub struct DigestPeers {
    pub digests: Rc<DigestChecker>,
    pub(super) sequencer: Rc<Sequencer>,
    pub(super) group: Group,
    pub(super) transport: Transport,
    pub(super) is_diff_running: Cell<bool>,
}

impl DigestPeers {
    pub fn new(
        digests: Rc<DigestChecker>,
        sequencer: Rc<Sequencer>,
        group: Group,
        transport: Transport,
    ) -> Rc<Self> {
        Rc::new(DigestPeers {
            digests,
            sequencer,
            group,
            transport,
            is_diff_running: Cell::new(false),
        })
    }

    /// Serves `call`, which is one of this module's or of `RAFT DIFF`.
    pub fn handle(
        self: Rc<Self>,
        call: PeerCall,
        from: u64,
        request: Bytes,
    ) -> LocalBoxFuture<'static, Bytes> {
        match call {
            PeerCall::DiffKeys => Box::pin(self.handle_diff(request)),
            PeerCall::KeyDigests => Box::pin(ready(self.handle_key_digests(&request[1..]))),
            _ => Box::pin(ready(self.handle_digests(from, &request))),
        }
    }

    /// Asks the other members for their samples, compares them with this node's, and logs the confirmed ones.
    pub async fn compare_digests(self: Rc<Self>) {
        let logs_digests = Feature::LoggedDigests.is_in(self.transport.cluster_version());
        let call = match logs_digests {
            true => PeerCall::CompareDigests,
            false => PeerCall::KeyspaceDigests,
        };
        let (request, state) = (self.digests.encode_request(call), self.group.state());
        let with_data = state.members.iter().filter(|one| !one.member.is_witness);
        let is_local = |one: &&MemberState| one.member.id == state.node_id;
        let query = async |other: &MemberState| -> Option<MemberDigests> {
            let to = other.member.address.parse().ok()?;
            let response = self.transport.call(&to, request.clone());
            let response = net::with_timeout(CALL_TIMEOUT, response).await?.ok()?;
            // Ignore a peer that a split has moved: its log indexes belong to another group.
            let (mark, samples) = decode_response(call, &response)
                .filter(|_| self.group.replicates_to(other.member.id))?;
            Some(MemberDigests {
                name: display_name(&other.member),
                is_voter: other.is_voter,
                mark,
                samples,
            })
        };
        let others = with_data
            .clone()
            .filter(|one| one.is_reachable && !is_local(one));
        let peers = futures::future::join_all(others.map(query)).await;
        let peers = peers.into_iter().flatten().collect();
        let local = with_data.clone().find(is_local);
        let local = local.map_or_else(Default::default, |one| {
            (display_name(&one.member), one.is_voter)
        });
        // Before cluster version 4 nobody can be marked, so no majority decides a mismatch.
        let voters = match logs_digests {
            true => with_data.clone().filter(|one| one.is_voter).count(),
            false => usize::MAX,
        };
        let all = with_data.count();
        let confirmed = self
            .digests
            .finish_comparison(local, peers, DataMembers { voters, all });
        if !confirmed.is_empty() && self.group.is_leader() {
            self.sequencer.log_digests(&confirmed);
        }
    }

    /// Fetches all samples that a node retains.
    pub async fn fetch_digests(&self, node: &NodeAddress) -> Option<Vec<DigestSample>> {
        let call = PeerCall::KeyspaceDigests;
        let request = [&[call as u8, DIGEST_VERSION][..], &[0; 8]].concat();
        let response = self.transport.call(node, request.into());
        let response = net::with_timeout(CALL_TIMEOUT, response).await?.ok()?;
        Some(decode_response(call, &response)?.1)
    }

    fn handle_digests(&self, from: u64, request: &[u8]) -> Bytes {
        let is_from_leader = self.group.status().leader == Some(from);
        let response = self.digests.handle_request(request, is_from_leader);
        response.map_or_else(|| error("unsupported digest version"), Bytes::from)
    }
}
