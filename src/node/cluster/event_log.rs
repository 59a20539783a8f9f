//! The cluster event log: one line for operators per event, with addresses.
//!
//! About ten times a second a node samples its Raft state and logs what changed. Every node logs leader and
//! membership changes; only the leader knows and logs unreachable and lagging members. Recurrences are
//! counted, see `conditions`.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::raft::{MemberState, Role, State, shown_term};

use super::conditions::{Conditions, Transition, again};

/// A node that has been without a leader for so long says so. Most elections take less.
const LEADERLESS_MS: u64 = 1000;

/// A member is behind that lacks what the leader had so long ago, and has caught up when it lacks nothing that
/// is so old.
const BEHIND_MS: u64 = 5000;
const CAUGHT_UP_MS: u64 = 1000;

/// A log line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Line {
    pub is_warning: bool,
    pub text: String,
}

/// One sample of the Raft state.
pub struct Look<'l> {
    pub state: &'l State,
    /// Whether there is a connection to a member, or from it.
    pub is_connected: &'l dyn Fn(u64) -> bool,
    /// On the steady clock.
    pub now_ms: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Condition {
    NoMajority,
    Gone(u64),
    Behind(u64),
}

/// Who led last.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Leader {
    id: u64,
    address: String,
    term: u64,
    heard_ms: u64,
}

/// What has been logged so far. On the Raft core.
pub struct EventLog {
    /// How long a leader may be silent before another one is elected.
    lease_ms: u64,
    /// Addresses, and who has a vote; `None` before the first look.
    members: Option<BTreeMap<u64, (String, bool)>>,
    /// When each of them was first seen.
    joined_ms: BTreeMap<u64, u64>,
    leader: Option<Leader>,
    is_leaderless: bool,
    /// Since when this node has known no leader, or has led.
    since_ms: [Option<u64>; 2],
    troubles: Conditions<Condition>,
    /// Where the leader's log ended, and when.
    ends: VecDeque<(u64, u64)>,
    lines: Vec<Line>,
}

impl EventLog {
    pub fn new(lease: Duration) -> EventLog {
        EventLog {
            lease_ms: lease.as_millis() as u64,
            members: None,
            joined_ms: BTreeMap::new(),
            leader: None,
            is_leaderless: false,
            since_ms: [None; 2],
            troubles: Conditions::default(),
            ends: VecDeque::new(),
            lines: Vec::new(),
        }
    }

    /// What has happened since the last look.
    pub fn look(&mut self, look: &Look<'_>) -> Vec<Line> {
        self.follow_members(look);
        match &look.state.members[..] {
            // Nobody has to be told that a node alone leads itself.
            [own] if look.state.role == Role::Leader => {
                self.leader = Some(Leader {
                    id: own.member.id,
                    address: own.member.address.clone(),
                    term: look.state.term,
                    heard_ms: look.now_ms,
                });
            }
            [] | [_] => {}
            _ => {
                self.follow_leader(look);
                self.follow_others(look);
            }
        }
        std::mem::take(&mut self.lines)
    }

    fn tell(&mut self, text: String) {
        self.lines.push(Line {
            is_warning: false,
            text,
        });
    }

    fn warn(&mut self, text: String) {
        self.lines.push(Line {
            is_warning: true,
            text,
        });
    }

    fn follow_members(&mut self, look: &Look<'_>) {
        let state = look.state;
        let members = state.members.iter().map(|one| {
            let address = one.member.address.clone();
            (one.member.id, (address, one.is_voter))
        });
        let now: BTreeMap<u64, (String, bool)> = members.collect();
        if self.members.as_ref() == Some(&now) {
            return;
        }
        self.joined_ms.retain(|id, _| now.contains_key(id));
        for id in now.keys() {
            self.joined_ms.entry(*id).or_insert(look.now_ms);
        }
        let Some(before) = self.members.replace(now.clone()) else {
            return;
        };
        // All of them at once are a cluster that begins, which is told elsewhere.
        if before.is_empty() {
            return;
        }
        let voters = now.values().filter(|(_, votes)| *votes).count();
        let voters = format!("the cluster has {voters} voters");
        for (id, (address, votes)) in &now {
            match before.get(id) {
                None if *votes => self.tell(format!("{address} joined as a voter: {voters}")),
                None => self.tell(format!("{address} joined as a learner")),
                Some((was_at, _)) if was_at != address => {
                    self.tell(format!("{was_at} changed its address to {address}"));
                }
                Some((_, voted)) if !voted && *votes => {
                    self.tell(format!("{address} was promoted to voter: {voters}"));
                }
                Some((_, voted)) if *voted && !votes => {
                    self.tell(format!("{address} was demoted to learner: {voters}"));
                }
                Some(_) => {}
            }
        }
        let gone = before.iter().filter(|(id, _)| !now.contains_key(id));
        for (_, (address, _)) in gone {
            self.tell(format!("{address} was removed: {voters}"));
        }
    }

    fn follow_leader(&mut self, look: &Look<'_>) {
        let Look { state, now_ms, .. } = *look;
        let leads = state.role == Role::Leader;
        // A follower has a quorum while it hears its leader.
        let leader = match leads {
            true => Some(state.node_id),
            false => state.leader.filter(|_| state.has_quorum),
        };
        let member = leader.and_then(|id| state.members.iter().find(|one| one.member.id == id));
        let Some(member) = member else {
            let since_ms = *self.since_ms[0].get_or_insert(now_ms);
            if now_ms.saturating_sub(since_ms) >= LEADERLESS_MS && !self.is_leaderless {
                self.is_leaderless = true;
                let last = match &self.leader {
                    Some(last) if last.id != state.node_id => {
                        format!(
                            ": the previous leader {} {}",
                            last.address,
                            silence(look, last.id)
                        )
                    }
                    _ => String::new(),
                };
                self.warn(format!("no leader: writes are blocked{last}"));
            }
            return;
        };
        let without_ms = self.since_ms[0]
            .take()
            .map(|since_ms| now_ms.saturating_sub(since_ms));
        let heard_ms = now_ms.saturating_sub(member.last_contact_ms.unwrap_or(0));
        let is_same = |last: &Leader| (last.id, last.term) == (member.member.id, state.term);
        if let Some(last) = self.leader.as_mut().filter(|last| is_same(last)) {
            last.heard_ms = heard_ms;
            if std::mem::take(&mut self.is_leaderless) {
                let after = lasted(without_ms.unwrap_or(0));
                let name = name(state, member.member.id);
                self.tell(format!(
                    "{name} is still the leader, after {after} without a leader"
                ));
            }
            return;
        }
        let now = Leader {
            id: member.member.id,
            address: member.member.address.clone(),
            term: state.term,
            heard_ms,
        };
        self.is_leaderless = false;
        let why = self
            .leader
            .replace(now)
            .map(|last| self.why(look, &last, member.member.id));
        let name = name(state, member.member.id);
        let (term, why) = (shown_term(state.term), why.unwrap_or_default());
        self.tell(format!("leader elected: {name} in term {term}{why}"));
    }

    /// Why `last` leads no more.
    fn why(&self, look: &Look<'_>, last: &Leader, next: u64) -> String {
        if last.id == next {
            return ", re-elected".to_string();
        }
        if last.id == look.state.node_id {
            return ", replacing this node".to_string();
        }
        let silent_ms = look.now_ms.saturating_sub(last.heard_ms);
        let why = match (look.is_connected)(last.id) {
            // Nobody is elected beside a leader that is heard.
            true if silent_ms < self.lease_ms * 2 / 3 => "transferred leadership".to_string(),
            true => format!("did not respond for {}", lasted(silent_ms)),
            false => "closed its connections".to_string(),
        };
        format!(", replacing {}, which {why}", last.address)
    }

    /// What only the leader knows.
    fn follow_others(&mut self, look: &Look<'_>) {
        let Look { state, now_ms, .. } = *look;
        if state.role != Role::Leader {
            self.since_ms[1] = None;
            self.ends.clear();
            self.troubles.retain(|_| false);
            return;
        }
        let since_ms = *self.since_ms[1].get_or_insert(now_ms);
        // The others are given the time to answer a new leader, and a new one that to answer at all.
        let is_soon = |since_ms: u64| now_ms.saturating_sub(since_ms) < 2 * self.lease_ms;
        if is_soon(since_ms) {
            return;
        }
        let joined_ms = &self.joined_ms;
        let is_new = |id: u64| joined_ms.get(&id).is_some_and(|at_ms| is_soon(*at_ms));
        let others = state.members.iter();
        let others = others.filter(|one| one.member.id != state.node_id && !is_new(one.member.id));
        let others: Vec<&MemberState> = others.collect();
        let is_member = |id: &u64| state.members.iter().any(|one| one.member.id == *id);
        self.troubles.retain(|trouble| match trouble {
            Condition::NoMajority => true,
            Condition::Gone(id) | Condition::Behind(id) => is_member(id),
        });
        self.note_end(state.last_index.unwrap_or(0), now_ms);
        for other in others {
            let is_there = other.is_reachable && (look.is_connected)(other.member.id);
            self.follow_one(look, other, is_there);
        }
        match self
            .troubles
            .follow(Condition::NoMajority, !state.has_quorum, now_ms)
        {
            Some(Transition::Begins { untold }) => {
                let voters = state.members.iter().filter(|one| one.is_voter);
                let text = format!(
                    "quorum lost: no majority of the {} voters is reachable; writes are blocked",
                    voters.count()
                );
                self.warn(text + &before(untold));
            }
            Some(Transition::Ends { after_ms }) => {
                self.tell(format!("quorum restored after {}", lasted(after_ms)));
            }
            Some(Transition::Repeated { times }) => {
                self.warn(format!("quorum lost {} within a minute", again(times)));
            }
            None => {}
        }
    }

    fn follow_one(&mut self, look: &Look<'_>, other: &MemberState, is_there: bool) {
        let (id, address, now_ms) = (other.member.id, &other.member.address, look.now_ms);
        match self.troubles.follow(Condition::Gone(id), !is_there, now_ms) {
            Some(Transition::Begins { untold }) => {
                let why = silence(look, id);
                self.warn(format!(
                    "{address} is unreachable: it {why}{}",
                    before(untold)
                ));
            }
            Some(Transition::Ends { after_ms }) => {
                self.tell(format!(
                    "{address} is reachable again after {}",
                    lasted(after_ms)
                ));
            }
            Some(Transition::Repeated { times }) => {
                self.warn(format!(
                    "{address} was unreachable {} within a minute",
                    again(times)
                ));
            }
            None => {}
        }
        let has = other.matched_index.unwrap_or(0);
        let was_behind = self.troubles.since_ms(&Condition::Behind(id)).is_some();
        let age_ms = if was_behind { CAUGHT_UP_MS } else { BEHIND_MS };
        let lacks = is_there
            && self
                .end_before(now_ms.saturating_sub(age_ms))
                .is_some_and(|end| has < end);
        match self.troubles.follow(Condition::Behind(id), lacks, now_ms) {
            Some(Transition::Begins { .. }) => {
                let lacks = look.state.last_index.unwrap_or(0).saturating_sub(has);
                self.tell(format!(
                    "{address} is lagging by {lacks} entries and catching up"
                ));
            }
            Some(Transition::Ends { after_ms }) if is_there => {
                self.tell(format!("{address} caught up after {}", lasted(after_ms)));
            }
            _ => {}
        }
    }

    fn note_end(&mut self, end: u64, now_ms: u64) {
        self.ends.push_back((now_ms, end));
        let is_old = |(at_ms, _): &(u64, u64)| now_ms.saturating_sub(*at_ms) > BEHIND_MS;
        // One that is old enough stays.
        while self.ends.get(1).is_some_and(is_old) {
            self.ends.pop_front();
        }
    }

    /// Where the log ended at a moment; `None` where that is not known.
    fn end_before(&self, at_ms: u64) -> Option<u64> {
        let before = self
            .ends
            .iter()
            .take_while(|(noted_ms, _)| *noted_ms <= at_ms);
        before.last().map(|(_, end)| *end)
    }
}

fn name(state: &State, id: u64) -> String {
    let member = state.members.iter().find(|one| one.member.id == id);
    match member {
        _ if id == state.node_id => "this node".to_string(),
        Some(member) => member.member.address.clone(),
        None => format!("node {id}"),
    }
}

/// Why a member is not heard.
fn silence(look: &Look<'_>, id: u64) -> &'static str {
    match (look.is_connected)(id) {
        true => "is not responding",
        false => "closed its connections, or the network dropped them",
    }
}

fn before(untold: u32) -> String {
    match untold {
        0 => String::new(),
        1 => " (once before, within a minute)".to_string(),
        times => format!(" ({times} times before, within a minute)"),
    }
}

/// How long something took, for people.
pub fn lasted(ms: u64) -> String {
    match ms {
        0..10_000 => format!("{}.{} s", ms / 1000, ms % 1000 / 100),
        10_000..120_000 => format!("{} s", ms / 1000),
        _ => format!("{} min", ms / 60_000),
    }
}

#[cfg(test)]
#[path = "event_log_tests.rs"]
mod tests;
