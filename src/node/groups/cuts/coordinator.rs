//! Drives the attempts at one cut.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use bytes::BufMut;
use futures::future::{join_all, try_join_all};

use crate::base::address::NodeAddress;
use crate::base::clock;
use crate::base::limits::{
    CUT_ATTEMPTS_MAX, CUT_CALL_TIMEOUT_MS, CUT_LEADER_WAIT_MS, CUT_PAUSE_MS, CUT_PAUSE_MS_MAX,
    CUT_PAUSE_ROUND_TRIPS, CUT_RESERVE_WAIT_MS, CUT_RETRY_MS, CUT_SHORT_ATTEMPTS,
};
use crate::base::retry::Deadline;
use crate::base::slot_set::SlotSet;
use crate::node::cluster::rpc;
use crate::node::groups::local_node::LocalNode;
use crate::raft::PeerCall;
use crate::rt::{self, net};
use crate::storage::backup_store::missing_slots;

use super::request::{CutRequest, Interest, LogEnd, Offer, Purpose};

#[derive(Debug)]
pub enum CutError {
    /// A group is below cluster version 4.
    Unsupported,
    /// This node's own group has no leader.
    NoLeader,
    Failed(String),
}

impl fmt::Display for CutError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reason = match self {
            CutError::Unsupported => "one is below cluster version 4",
            CutError::NoLeader => "one has no leader",
            CutError::Failed(reason) => reason,
        };
        write!(f, "the groups have found no common instant: {reason}")
    }
}

/// Why an attempt has taken no cut.
enum Setback {
    /// Nothing was paused. The error is final once the coordinator has waited for this many milliseconds.
    Wait(CutError, u64),
    Failed(String),
}

enum CallFailure {
    Silent,
    Refused(String),
}

/// The two members of a group that take part. They may be the same.
struct Party {
    group: u16,
    leader: NodeAddress,
    recorder: NodeAddress,
}

/// Who takes part in an attempt.
struct Attendance {
    parties: Vec<Party>,
    /// The ids of the groups with slots that have no leader. The locks that they must decide may never end.
    down_groups: SlotSet,
    /// Whether the parties are all groups that have slots.
    has_all_groups: bool,
    /// The longest time in which a party's leader, its recorder and a majority of its members have responded.
    round_trip_ms: u64,
}

/// A member's response to `offer`.
struct MemberOffer {
    address: NodeAddress,
    offer: Offer,
    round_trip_ms: u64,
}

pub struct Coordinator<'n> {
    node: &'n LocalNode,
    id: u64,
    purpose: Purpose,
    /// The number of groups that a tool has connected to.
    group_count: Option<u16>,
    /// The nodes that may hold a reservation.
    recorders: Vec<NodeAddress>,
    /// Until then, a scheduled backup waits for a group without a leader.
    leader_deadline: Deadline,
    /// The lowest that an attempt has measured, so that a stall is not taken for distance.
    round_trip_ms: Option<u64>,
    failure_count: u32,
}

impl<'n> Coordinator<'n> {
    pub fn new(node: &'n LocalNode, purpose: Purpose, group_count: Option<u16>) -> Coordinator<'n> {
        Coordinator {
            node,
            id: rand::random(),
            purpose,
            group_count,
            recorders: Vec::new(),
            leader_deadline: Deadline::in_ms(CUT_LEADER_WAIT_MS),
            round_trip_ms: None,
            failure_count: 0,
        }
    }

    /// The longest that the next attempt may pause writes.
    fn pause_ms(&self) -> u64 {
        let first_ms = CUT_PAUSE_MS.max(CUT_PAUSE_ROUND_TRIPS * self.round_trip_ms.unwrap_or(0));
        let doublings = (self.failure_count + 1).saturating_sub(CUT_SHORT_ATTEMPTS);
        (first_ms << doublings).min(CUT_PAUSE_MS_MAX)
    }

    /// Takes the cut, unless it is no longer wanted.
    pub async fn run(mut self, is_wanted: impl Fn() -> bool) -> Result<(), CutError> {
        let mut waiting_since_ms = clock::monotonic_ms();
        let result = loop {
            if !is_wanted() {
                break Ok(());
            }
            let result = self.attempt().await;
            let pause_ms = self.pause_ms();
            match result {
                Ok(()) => return Ok(()),
                Err(_) if self.node.has_stopped() => {
                    break Err(CutError::Failed("the node is stopping".into()));
                }
                Err(Setback::Wait(error, limit_ms))
                    if clock::monotonic_ms() >= waiting_since_ms + limit_ms =>
                {
                    break Err(error);
                }
                Err(Setback::Wait(..)) => {}
                Err(Setback::Failed(reason)) => {
                    tracing::debug!("no cut with a pause of {pause_ms} ms: {reason}");
                    self.failure_count += 1;
                    waiting_since_ms = clock::monotonic_ms();
                    if self.failure_count == CUT_ATTEMPTS_MAX {
                        break Err(CutError::Failed(reason));
                    }
                }
            }
            // The jitter keeps two cuts apart.
            let delay_ms = CUT_RETRY_MS + pause_ms + rand::random::<u64>() % CUT_RETRY_MS;
            rt::sleep(Duration::from_millis(delay_ms)).await;
        };
        let cancel = CutRequest::Cancel { id: self.id };
        join_all(self.recorders.iter().map(|node| self.call(node, &cancel))).await;
        result.or_else(|error| if is_wanted() { Err(error) } else { Ok(()) })
    }

    fn call(
        &self,
        node: &NodeAddress,
        request: &CutRequest,
    ) -> impl Future<Output = Result<String, CallFailure>> + use<> {
        let mut message = self.node.request_header(PeerCall::BackupCut);
        message.put_slice(request.to_string().as_bytes());
        let response = self.node.call_node(node, message);
        let timeout_ms = match request {
            CutRequest::Drain { .. } | CutRequest::Hold { .. } => {
                CUT_CALL_TIMEOUT_MS.max(self.pause_ms())
            }
            _ => CUT_CALL_TIMEOUT_MS,
        };
        async move {
            let response = net::with_timeout(Duration::from_millis(timeout_ms), response).await;
            let response = response.and_then(Result::ok).ok_or(CallFailure::Silent)?;
            let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
            let refusal = || CallFailure::Refused(text(response.get(1..).unwrap_or_default()));
            rpc::parse_ok(&response).map(text).ok_or_else(refusal)
        }
    }

    /// Sends each group a request at once, and returns the responses or the first failure.
    async fn call_each<'p>(
        &self,
        parties: &'p [Party],
        request: impl Fn(usize, &'p Party) -> (&'p NodeAddress, CutRequest),
    ) -> Result<Vec<String>, String> {
        let call = |(index, party): (usize, &'p Party)| {
            let (node, request) = request(index, party);
            let response = self.call(node, &request);
            async move {
                response.await.map_err(|failure| match failure {
                    CallFailure::Silent => {
                        format!("group {}: {node} does not respond", party.group)
                    }
                    CallFailure::Refused(reason) => format!("group {}: {reason}", party.group),
                })
            }
        };
        try_join_all(parties.iter().enumerate().map(call)).await
    }

    async fn attempt(&mut self) -> Result<(), Setback> {
        let (id, purpose) = (self.id, self.purpose);
        let attendance = self.find_parties().await?;
        self.round_trip_ms = Some(
            attendance
                .round_trip_ms
                .min(self.round_trip_ms.unwrap_or(u64::MAX)),
        );
        let parties = &attendance.parties;
        for party in parties {
            if !self.recorders.contains(&party.recorder) {
                self.recorders.push(party.recorder.clone());
            }
        }
        let reserve = self.call_each(parties, |_, party| {
            (&party.recorder, CutRequest::Reserve { id })
        });
        if reserve
            .await
            .map_err(Setback::Failed)?
            .iter()
            .any(|is_ready| is_ready != "true")
        {
            let reason = "another checkpoint does not end".into();
            return Err(Setback::Wait(CutError::Failed(reason), CUT_RESERVE_WAIT_MS));
        }
        let ends = match self.pause_and_start(&attendance).await {
            Ok(ends) => ends,
            Err(reason) => {
                let resume = CutRequest::Resume { id };
                join_all(
                    parties
                        .iter()
                        .map(|party| self.call(&party.leader, &resume)),
                )
                .await;
                return Err(Setback::Failed(reason));
            }
        };
        let started_s = clock::now_ms() / 1000;
        let commit = |index: usize| CutRequest::Commit {
            id,
            purpose,
            started_s,
            slots: ends[index].slots.clone(),
            all_slots: Vec::from_iter(ends.iter().map(|end| end.slots.clone())),
        };
        let calls = parties
            .iter()
            .enumerate()
            .map(|(index, party)| self.call(&party.recorder, &commit(index)));
        // Another recorder's failure is its own to report.
        let mut results = parties.iter().zip(join_all(calls).await);
        match results
            .any(|(party, result)| party.recorder == self.node.cluster.address && result.is_ok())
        {
            true => Ok(()),
            false => Err(Setback::Failed("this node has lost its checkpoint".into())),
        }
    }

    async fn pause_and_start(&self, attendance: &Attendance) -> Result<Vec<LogEnd>, String> {
        let Attendance {
            parties,
            down_groups,
            has_all_groups,
            ..
        } = attendance;
        let pause_ms = self.pause_ms();
        let (id, groups) = (self.id, SlotSet::all().difference(down_groups));
        // A checkpoint that starts in vain delays the next attempt, so the last two rounds get a quarter of the pause.
        let start_deadline = Deadline::in_ms(pause_ms * 3 / 4);
        let drain = || CutRequest::Drain {
            id,
            pause_ms,
            groups: groups.clone(),
        };
        self.call_each(parties, |_, party| (&party.leader, drain()))
            .await?;
        let ends = self
            .call_each(parties, |_, party| (&party.leader, CutRequest::Hold { id }))
            .await?;
        let ends: Option<Vec<LogEnd>> = ends.iter().map(|end| LogEnd::parse(end)).collect();
        let ends = ends.ok_or("unexpected response")?;
        let missing = missing_slots(ends.iter().map(|end| &end.slots));
        let is_as_expected = |missing: SlotSet| match missing.is_empty() {
            true => down_groups.is_empty(),
            false => !has_all_groups,
        };
        if !missing.is_ok_and(is_as_expected) || ends.iter().any(|end| end.slots.is_empty()) {
            return Err("slots are changing their owner".into());
        }
        if start_deadline.has_passed() {
            return Err("their commits or round trips take too long".into());
        }
        let start = |index: usize| CutRequest::Start {
            id,
            index: ends[index].index,
        };
        self.call_each(parties, |index, party| (&party.recorder, start(index)))
            .await?;
        let release = |LogEnd { term, index, .. }: &LogEnd| CutRequest::Release {
            id,
            term: *term,
            index: *index,
        };
        self.call_each(parties, |index, party| {
            (&party.leader, release(&ends[index]))
        })
        .await?;
        Ok(ends)
    }

    async fn find_parties(&self) -> Result<Attendance, Setback> {
        let own_group = self.node.group().id();
        let groups = BTreeSet::from_iter(self.node.map().ids().chain([own_group]));
        let offers = join_all(groups.iter().map(|group| self.collect_offers(*group))).await;
        let (mut parties, mut has_all_groups, mut down_groups) = (Vec::new(), true, Vec::new());
        let mut round_trip_ms = 0;
        for (group, offers) in groups.into_iter().zip(offers) {
            let offers = offers.map_err(|error| Setback::Wait(error, 0))?;
            match offers.iter().find(|member| member.offer.is_leader) {
                None if group == own_group => {
                    return Err(Setback::Wait(CutError::NoLeader, CUT_LEADER_WAIT_MS));
                }
                None if self.node.map().routed_slots(group).is_empty() => {}
                None => {
                    has_all_groups = false;
                    down_groups.push(group);
                }
                Some(leader) if !leader.offer.has_slots => {}
                Some(leader) => match self.choose_recorder(group, &offers) {
                    Some(recorder) => {
                        // The offers are sorted by their round trips.
                        let members = [leader, recorder, &offers[offers.len() / 2]];
                        round_trip_ms = members.iter().fold(round_trip_ms, |longest, member| {
                            longest.max(member.round_trip_ms)
                        });
                        parties.push(Party {
                            group,
                            leader: leader.address.clone(),
                            recorder: recorder.address.clone(),
                        });
                    }
                    None => has_all_groups = false,
                },
            }
        }
        let is_complete = match self.group_count {
            Some(count) => parties.len() == usize::from(count),
            None => {
                down_groups.is_empty() && !self.node.map().has_unmapped_slots()
                    || self.leader_deadline.has_passed()
            }
        };
        if !is_complete || parties.iter().all(|party| party.group != own_group) {
            let reason = "one has no leader or no slots, or this node cannot reach it".into();
            return Err(Setback::Wait(
                CutError::Failed(reason),
                2 * CUT_LEADER_WAIT_MS,
            ));
        }
        Ok(Attendance {
            parties,
            down_groups: SlotSet::from_slots(down_groups),
            has_all_groups,
            round_trip_ms,
        })
    }

    /// Returns the fastest first.
    async fn collect_offers(&self, group: u16) -> Result<Vec<MemberOffer>, CutError> {
        let request = CutRequest::Offer {
            purpose: self.purpose,
        };
        let (members, leader) = (self.node.members_of(group), self.node.leader_of(group));
        let started_ms = clock::monotonic_ms();
        let call = |address| {
            let response = self.call(address, &request);
            async move { (response.await, clock::monotonic_ms() - started_ms) }
        };
        let responses = join_all(members.iter().map(|(_, address)| call(address))).await;
        let mut offers = Vec::new();
        for (member, (response, round_trip_ms)) in members.into_iter().zip(responses) {
            match response {
                Ok(text) => offers.extend(Offer::parse(&text).map(|offer| MemberOffer {
                    address: member.1,
                    offer,
                    round_trip_ms,
                })),
                // A tool has already left such a group out.
                Err(CallFailure::Refused(_))
                    if leader == Some(member) && self.group_count.is_none() =>
                {
                    return Err(CutError::Unsupported);
                }
                Err(_) => {}
            }
        }
        offers.sort_by_key(|member| member.round_trip_ms);
        Ok(offers)
    }

    /// A leader's backup is written by the other leaders. A follower makes one if its own folder lacks it, and so
    /// prefers the members that are in the same position. Among equals, the nearest records.
    fn choose_recorder<'o>(
        &self,
        group: u16,
        offers: &'o [MemberOffer],
    ) -> Option<&'o MemberOffer> {
        let (is_own_group, leads) = (
            group == self.node.group().id(),
            self.node.is_leader_with_quorum(),
        );
        offers
            .iter()
            .rev()
            .filter(|MemberOffer { address, offer, .. }| {
                offer.interest > Interest::None
                    && (!is_own_group || *address == self.node.cluster.address)
            })
            .max_by_key(|MemberOffer { offer, .. }| {
                (leads && offer.is_leader, offer.interest, offer.is_leader)
            })
    }
}
