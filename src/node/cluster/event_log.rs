//! Describes cluster events for operators: one line in the server log per event, naming nodes by their addresses.
//!
//! About ten times a second a node samples its Raft state and logs what changed. Every node logs leader and membership
//! changes; only the leader knows and logs unreachable and lagging members. Events that recur quickly are counted
//! instead of logged (see `conditions.rs`).

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::raft::{GroupState, MemberState, Role, display_term, group_of};

use super::conditions::{ConditionLogLimiter, Transition, format_repeats};

/// A node warns after this long without a leader. Most elections take less.
const LEADERLESS_WARNING_MS: u64 = 1000;

/// A member is lagging if it lacks a log entry older than `LAGGING_THRESHOLD_MS`. It has caught up once it has all
/// entries older than `CAUGHT_UP_THRESHOLD_MS`.
const LAGGING_THRESHOLD_MS: u64 = 5000;
const CAUGHT_UP_THRESHOLD_MS: u64 = 1000;

/// A log line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogLine {
    pub is_warning: bool,
    pub text: String,
}

/// One sample of the Raft state.
pub struct RaftSample<'l> {
    pub state: &'l GroupState,
    /// Tells whether this node has an outgoing or incoming connection with the member that has the given id.
    pub is_connected: &'l dyn Fn(u64) -> bool,
    /// Why the handshake with the member that has the given id fails, if it does.
    pub handshake_error: &'l dyn Fn(u64) -> Option<String>,
    /// The group of the node that has the given id, if that is another one.
    pub other_group_of: &'l dyn Fn(u64) -> Option<u16>,
    /// The sample time, on the monotonic clock.
    pub now_ms: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Condition {
    NoMajority,
    Unreachable(u64),
    Lagging(u64),
    HandshakeFails(u64),
}

/// The last known leader.
#[derive(Debug, Clone, PartialEq, Eq)]
struct KnownLeader {
    id: u64,
    address: String,
    term: u64,
    last_contact_at_ms: u64,
}

/// Turns changes in the Raft state into log lines, by remembering the state that was last logged. Owned by the core
/// that runs Raft.
pub struct EventLog {
    /// The leader lease: how long a leader may go without a heartbeat before another one is elected.
    lease_ms: u64,
    /// Each member's address and whether it is a voter; `None` before the first sample.
    members: Option<BTreeMap<u64, (String, bool)>>,

    /// This node's group at the last change of the membership.
    group: u16,
    /// When each member was first seen.
    joined_ms: BTreeMap<u64, u64>,
    leader: Option<KnownLeader>,
    has_warned_leaderless: bool,
    /// The time since which this node has had no leader.
    leaderless_since_ms: Option<u64>,
    /// The time since which this node has been the leader.
    leading_since_ms: Option<u64>,
    conditions: ConditionLogLimiter<Condition>,
    /// On the leader: recent (time, last log index) pairs, which show how old the entries are that a member lacks.
    last_index_history: VecDeque<(u64, u64)>,
    lines: Vec<LogLine>,
}

impl EventLog {
    pub fn new(lease: Duration) -> EventLog {
        EventLog {
            lease_ms: lease.as_millis() as u64,
            members: None,

            group: 0,
            joined_ms: BTreeMap::new(),
            leader: None,
            has_warned_leaderless: false,
            leaderless_since_ms: None,
            leading_since_ms: None,
            conditions: ConditionLogLimiter::default(),
            last_index_history: VecDeque::new(),
            lines: Vec::new(),
        }
    }

    /// Returns the log lines for the changes since the previous sample.
    pub fn update(&mut self, sample: &RaftSample<'_>) -> Vec<LogLine> {
        self.check_membership(sample);
        match &sample.state.members[..] {
            // A single node does not log its own election.
            [own] if sample.state.role == Role::Leader => {
                self.leader = Some(KnownLeader {
                    id: own.member.id,
                    address: own.member.address.clone(),
                    term: sample.state.term,
                    last_contact_at_ms: sample.now_ms,
                });
            }
            [] | [_] => {}
            _ => {
                self.check_handshakes(sample);
                self.check_leader(sample);
                self.check_followers(sample);
            }
        }
        std::mem::take(&mut self.lines)
    }

    fn info(&mut self, text: String) {
        self.lines.push(LogLine {
            is_warning: false,
            text,
        });
    }

    fn warn(&mut self, text: String) {
        self.lines.push(LogLine {
            is_warning: true,
            text,
        });
    }

    fn check_membership(&mut self, sample: &RaftSample<'_>) {
        let state = sample.state;
        let members = state.members.iter().map(|member_state| {
            let address = member_state.member.address.clone();
            (member_state.member.id, (address, member_state.is_voter))
        });
        let now: BTreeMap<u64, (String, bool)> = members.collect();
        if self.members.as_ref() == Some(&now) {
            return;
        }
        let has_changed_group =
            std::mem::replace(&mut self.group, group_of(state.term)) != self.group;
        self.joined_ms.retain(|id, _| now.contains_key(id));
        for id in now.keys() {
            self.joined_ms.entry(*id).or_insert(sample.now_ms);
        }
        let Some(before) = self.members.replace(now.clone()) else {
            return;
        };
        // The first membership comes from the bootstrap, which is logged elsewhere.
        if before.is_empty() {
            return;
        }
        let voters = now.values().filter(|(_, is_voter)| *is_voter).count();
        let voters = format!("the cluster has {voters} voters");
        for (id, (address, is_voter)) in &now {
            match before.get(id) {
                None if *is_voter => self.info(format!("{address} joined as a voter: {voters}")),
                None => self.info(format!("{address} joined as a learner")),
                Some((old_address, _)) if old_address != address => {
                    self.info(format!("{old_address} changed its address to {address}"));
                }
                Some((_, was_voter)) if !was_voter && *is_voter => {
                    self.info(format!("{address} was promoted to voter: {voters}"));
                }
                Some((_, was_voter)) if *was_voter && !is_voter => {
                    self.info(format!("{address} was demoted to learner: {voters}"));
                }
                Some(_) => {}
            }
        }
        let removed = before.iter().filter(|(id, _)| !now.contains_key(id));
        for (id, (address, _)) in removed {
            match (sample.other_group_of)(*id) {
                // The members of the old group were not removed; this node has left them.
                _ if has_changed_group => {}
                Some(group) => {
                    self.info(format!("{address} has left in the split for group {group}"))
                }
                None => self.info(format!("{address} was removed: {voters}")),
            }
        }
    }

    /// Runs on every node, since a wrong certificate or secret can prevent an election.
    fn check_handshakes(&mut self, sample: &RaftSample<'_>) {
        for MemberState { member, .. } in &sample.state.members {
            let error = (sample.handshake_error)(member.id);
            let transition = self.conditions.update(
                Condition::HandshakeFails(member.id),
                error.is_some(),
                sample.now_ms,
            );
            if let (Some(Transition::Started { .. }), Some(error)) = (transition, error) {
                self.warn(format!(
                    "the handshake with {} fails: {error}",
                    member.address
                ));
            }
        }
    }

    fn check_leader(&mut self, sample: &RaftSample<'_>) {
        let RaftSample { state, now_ms, .. } = *sample;
        let is_leader = state.role == Role::Leader;
        // On a follower, `has_quorum` means that it is in contact with its leader.
        let leader = match is_leader {
            true => Some(state.node_id),
            false => state.leader.filter(|_| state.has_quorum),
        };
        let member = leader.and_then(|id| {
            state
                .members
                .iter()
                .find(|member_state| member_state.member.id == id)
        });
        let Some(member) = member else {
            let since_ms = *self.leaderless_since_ms.get_or_insert(now_ms);
            if now_ms.saturating_sub(since_ms) >= LEADERLESS_WARNING_MS
                && !self.has_warned_leaderless
            {
                self.has_warned_leaderless = true;
                let last = match &self.leader {
                    Some(last) if last.id != state.node_id => {
                        format!(
                            ": the previous leader {} {}",
                            last.address,
                            unreachable_reason(sample, last.id)
                        )
                    }
                    _ => String::new(),
                };
                self.warn(format!("no leader: writes are blocked{last}"));
            }
            return;
        };
        let leaderless_ms = self
            .leaderless_since_ms
            .take()
            .map(|since_ms| now_ms.saturating_sub(since_ms));
        let last_contact_at_ms = now_ms.saturating_sub(member.last_contact_ms.unwrap_or(0));
        let is_same = |last: &KnownLeader| (last.id, last.term) == (member.member.id, state.term);
        if let Some(last) = self.leader.as_mut().filter(|last| is_same(last)) {
            last.last_contact_at_ms = last_contact_at_ms;
            if std::mem::take(&mut self.has_warned_leaderless) {
                let after = format_duration(leaderless_ms.unwrap_or(0));
                let name = display_name(state, member.member.id);
                self.info(format!(
                    "{name} is still the leader, after {after} without a leader"
                ));
            }
            return;
        }
        let now = KnownLeader {
            id: member.member.id,
            address: member.member.address.clone(),
            term: state.term,
            last_contact_at_ms,
        };
        self.has_warned_leaderless = false;
        let reason = self
            .leader
            .replace(now)
            .map(|last| self.election_reason(sample, &last, member.member.id));
        let name = display_name(state, member.member.id);
        let (term, reason) = (display_term(state.term), reason.unwrap_or_default());
        self.info(format!("leader elected: {name} in term {term}{reason}"));
    }

    /// Describes why `next` was elected after the leader `last`, as the end of the "leader elected" line.
    fn election_reason(&self, sample: &RaftSample<'_>, last: &KnownLeader, next: u64) -> String {
        if last.id == next {
            return ", re-elected".to_string();
        }
        if last.id == sample.state.node_id {
            return ", replacing this node".to_string();
        }
        let silent_ms = sample.now_ms.saturating_sub(last.last_contact_at_ms);
        let reason = match (sample.is_connected)(last.id) {
            // No election starts while the leader is in contact, so this was a transfer.
            true if silent_ms < self.lease_ms * 2 / 3 => "transferred leadership".to_string(),
            true => format!("did not respond for {}", format_duration(silent_ms)),
            false => "closed its connections".to_string(),
        };
        format!(", replacing {}, which {reason}", last.address)
    }

    /// On the leader: logs unreachable and lagging members, and the loss of the quorum.
    fn check_followers(&mut self, sample: &RaftSample<'_>) {
        let RaftSample { state, now_ms, .. } = *sample;
        if state.role != Role::Leader {
            self.leading_since_ms = None;
            self.last_index_history.clear();
            self.conditions
                .retain(|condition| matches!(condition, Condition::HandshakeFails(_)));
            return;
        }
        let since_ms = *self.leading_since_ms.get_or_insert(now_ms);
        // Give members time to respond after an election, and after they join.
        let is_recent = |since_ms: u64| now_ms.saturating_sub(since_ms) < 2 * self.lease_ms;
        if is_recent(since_ms) {
            return;
        }
        let joined_ms = &self.joined_ms;
        let is_new = |id: u64| joined_ms.get(&id).is_some_and(|at_ms| is_recent(*at_ms));
        let others = state.members.iter();
        let others = others.filter(|member_state| {
            member_state.member.id != state.node_id
                && !is_new(member_state.member.id)
                && member_state.destination_group.is_none()
        });
        let others: Vec<&MemberState> = others.collect();
        let is_member = |id: &u64| {
            state
                .members
                .iter()
                .any(|member_state| member_state.member.id == *id)
        };
        self.conditions.retain(|condition| match condition {
            Condition::NoMajority => true,
            Condition::Unreachable(id) | Condition::Lagging(id) | Condition::HandshakeFails(id) => {
                is_member(id)
            }
        });
        self.record_last_index(state.last_index.unwrap_or(0), now_ms);
        for other in others {
            let is_reachable = other.is_reachable && (sample.is_connected)(other.member.id);
            self.check_follower(sample, other, is_reachable);
        }
        match self
            .conditions
            .update(Condition::NoMajority, !state.has_quorum, now_ms)
        {
            Some(Transition::Started { suppressed }) => {
                let voters = state
                    .members
                    .iter()
                    .filter(|member_state| member_state.is_voter);
                let text = format!(
                    "quorum lost: no majority of the {} voters is reachable; writes are blocked",
                    voters.count()
                );
                self.warn(text + &suppressed_suffix(suppressed));
            }
            Some(Transition::Ended { after_ms }) => {
                self.info(format!(
                    "quorum restored after {}",
                    format_duration(after_ms)
                ));
            }
            Some(Transition::Repeated { times }) => {
                self.warn(format!(
                    "quorum lost {} within a minute",
                    format_repeats(times)
                ));
            }
            None => {}
        }
    }

    fn check_follower(&mut self, sample: &RaftSample<'_>, other: &MemberState, is_reachable: bool) {
        let (id, address, now_ms) = (other.member.id, &other.member.address, sample.now_ms);
        match self
            .conditions
            .update(Condition::Unreachable(id), !is_reachable, now_ms)
        {
            Some(Transition::Started { suppressed }) => {
                let reason = unreachable_reason(sample, id);
                self.warn(format!(
                    "{address} is unreachable: it {reason}{}",
                    suppressed_suffix(suppressed)
                ));
            }
            Some(Transition::Ended { after_ms }) => {
                self.info(format!(
                    "{address} is reachable again after {}",
                    format_duration(after_ms)
                ));
            }
            Some(Transition::Repeated { times }) => {
                self.warn(format!(
                    "{address} was unreachable {} within a minute",
                    format_repeats(times)
                ));
            }
            None => {}
        }
        let matched = other.matched_index.unwrap_or(0);
        let was_lagging = self.conditions.since_ms(&Condition::Lagging(id)).is_some();
        let age_ms = if was_lagging {
            CAUGHT_UP_THRESHOLD_MS
        } else {
            LAGGING_THRESHOLD_MS
        };
        let lag = is_reachable
            && self
                .last_index_at(now_ms.saturating_sub(age_ms))
                .is_some_and(|end| matched < end);
        match self.conditions.update(Condition::Lagging(id), lag, now_ms) {
            Some(Transition::Started { .. }) => {
                let lag = sample.state.last_index.unwrap_or(0).saturating_sub(matched);
                self.info(format!(
                    "{address} is lagging by {lag} entries and catching up"
                ));
            }
            Some(Transition::Ended { after_ms }) if is_reachable => {
                self.info(format!(
                    "{address} caught up after {}",
                    format_duration(after_ms)
                ));
            }
            _ => {}
        }
    }

    fn record_last_index(&mut self, end: u64, now_ms: u64) {
        self.last_index_history.push_back((now_ms, end));
        let is_old = |(at_ms, _): &(u64, u64)| now_ms.saturating_sub(*at_ms) > LAGGING_THRESHOLD_MS;
        // Keep one sample that is older than the threshold.
        while self.last_index_history.get(1).is_some_and(is_old) {
            self.last_index_history.pop_front();
        }
    }

    /// What the last log index was at time `at_ms`. `None` if the history does not reach back that far.
    fn last_index_at(&self, at_ms: u64) -> Option<u64> {
        let before = self
            .last_index_history
            .iter()
            .take_while(|(recorded_ms, _)| *recorded_ms <= at_ms);
        before.last().map(|(_, end)| *end)
    }
}

fn display_name(state: &GroupState, id: u64) -> String {
    let member = state
        .members
        .iter()
        .find(|member_state| member_state.member.id == id);
    match member {
        _ if id == state.node_id => "this node".to_string(),
        Some(member) => member.member.address.clone(),
        None => format!("node {id}"),
    }
}

fn unreachable_reason(sample: &RaftSample<'_>, id: u64) -> String {
    match (sample.handshake_error)(id) {
        Some(error) => format!("fails the handshake: {error}"),
        None if (sample.is_connected)(id) => "is not responding".into(),
        None => "closed its connections, or the network dropped them".into(),
    }
}

fn suppressed_suffix(suppressed: u32) -> String {
    match suppressed {
        0 => String::new(),
        1 => " (once before, within a minute)".to_string(),
        times => format!(" ({times} times before, within a minute)"),
    }
}

/// Formats a duration for a log line.
pub fn format_duration(ms: u64) -> String {
    match ms {
        0..10_000 => format!("{}.{} s", ms / 1000, ms % 1000 / 100),
        10_000..120_000 => format!("{} s", ms / 1000),
        _ => format!("{} min", ms / 60_000),
    }
}

#[cfg(test)]
#[path = "event_log_tests.rs"]
mod tests;
