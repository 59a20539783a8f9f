use crate::raft::Member;

use super::*;

const LEASE_MS: u64 = 450;

/// A group of three as node 1 sees it, in which `leader` leads.
fn state(leader: Option<u64>, term: u64) -> State {
    let member = |id: u64| MemberState {
        leaves_for: None,
        member: Member::new(id, format!("10.0.0.{id}:6379")),
        is_voter: true,
        matched_index: Some(100),
        last_contact_ms: Some(0),
        is_reachable: true,
    };
    State {
        node_id: 1,
        role: match leader {
            Some(1) => Role::Leader,
            _ => Role::Follower,
        },
        term,
        terms_begun: 0,
        leader,
        last_index: Some(100),
        committed_index: Some(100),
        applied_index: Some(100),
        checkpoint_index: None,
        purged_index: None,
        voters: Vec::new(),
        learners: Vec::new(),
        members: [1, 2, 3].map(member).into(),
        has_quorum: leader.is_some(),
        votes: true,
        is_changing: false,
        failure: None,
    }
}

/// A chronicle and its clock.
struct Told(EventLog, u64);

impl Told {
    fn new() -> Told {
        Told(EventLog::new(Duration::from_millis(LEASE_MS)), 10_000)
    }

    /// What is told when it stays like this for so long.
    fn within(&mut self, ms: u64, state: &State, gone: &[u64]) -> Vec<String> {
        let mut lines = Vec::new();
        for _ in 0..(ms / 100).max(1) {
            self.1 += 100;
            lines.extend(self.0.look(&Look {
                state,
                is_connected: &|id| !gone.contains(&id),
                now_ms: self.1,
            }));
        }
        lines.into_iter().map(|line| line.text).collect()
    }
}

#[test]
fn every_change_of_the_leader_is_told_with_its_reason() {
    let mut told = Told::new();
    assert_eq!(
        told.within(500, &state(Some(2), 4), &[]),
        ["leader elected: 10.0.0.2:6379 in term 4"]
    );
    // A moment without one is no news.
    assert!(told.within(100, &state(None, 5), &[]).is_empty());
    let text = "leader elected: this node in term 5, replacing 10.0.0.2:6379, which transferred leadership";
    assert_eq!(told.within(500, &state(Some(1), 5), &[]), [text]);
    let text = "leader elected: 10.0.0.3:6379 in term 6, replacing this node";
    assert_eq!(told.within(500, &state(Some(3), 6), &[]), [text]);
    assert!(told.within(800, &state(None, 6), &[3]).is_empty());
    let text = "leader elected: 10.0.0.2:6379 in term 7, replacing 10.0.0.3:6379, which closed its connections";
    assert_eq!(told.within(500, &state(Some(2), 7), &[3]), [text]);
    let text = "no leader: writes are blocked: the previous leader 10.0.0.2:6379 is not responding";
    assert_eq!(told.within(5000, &state(None, 7), &[3]), [text]);
    let text = "10.0.0.2:6379 is still the leader, after 5.0 s without a leader";
    assert_eq!(told.within(500, &state(Some(2), 7), &[3]), [text]);
}

#[test]
fn the_leader_tells_who_is_gone_and_who_is_behind() {
    let mut told = Told::new();
    let mut now = state(Some(1), 2);
    assert_eq!(
        told.within(2000, &now, &[]),
        ["leader elected: this node in term 2"]
    );
    let text =
        "10.0.0.3:6379 is unreachable: it closed its connections, or the network dropped them";
    assert_eq!(told.within(3000, &now, &[3]), [text]);
    assert_eq!(
        told.within(1000, &now, &[]),
        ["10.0.0.3:6379 is reachable again after 3.0 s"]
    );
    now.last_index = Some(5000);
    let text = "10.0.0.2:6379 is lagging by 4900 entries and catching up";
    now.members[2].matched_index = Some(5000);
    assert_eq!(told.within(6000, &now, &[]), [text]);
    now.members[1].matched_index = Some(5000);
    let caught_up = told.within(1000, &now, &[]);
    assert!(
        caught_up[0].starts_with("10.0.0.2:6379 caught up after "),
        "{caught_up:?}"
    );
    now.has_quorum = false;
    let lines = told.within(12_000, &now, &[]);
    assert_eq!(
        lines,
        ["quorum lost: no majority of the 3 voters is reachable; writes are blocked"]
    );
    now.has_quorum = true;
    assert_eq!(told.within(1000, &now, &[]), ["quorum restored after 12 s"]);
}

#[test]
fn members_come_and_go_by_their_addresses() {
    let mut told = Told::new();
    let mut now = state(Some(2), 2);
    told.within(100, &now, &[]);
    let member = |id: u64, is_voter| {
        let mut member = state(None, 0).members[0].clone();
        member.member = Member::new(id, format!("10.0.0.{id}:6379"));
        MemberState { is_voter, ..member }
    };
    now.members.push(member(4, false));
    // A new one has not answered yet.
    now.members[3].is_reachable = false;
    assert_eq!(
        told.within(200, &now, &[]),
        ["10.0.0.4:6379 joined as a learner"]
    );
    now.members[3].is_voter = true;
    let text = "10.0.0.4:6379 was promoted to voter: the cluster has 4 voters";
    assert_eq!(told.within(200, &now, &[]), [text]);
    now.members[3].member.address = "10.0.0.9:7000".into();
    assert_eq!(
        told.within(200, &now, &[]),
        ["10.0.0.4:6379 changed its address to 10.0.0.9:7000"]
    );
    now.members[3].is_voter = false;
    let text = "10.0.0.9:7000 was demoted to learner: the cluster has 3 voters";
    assert_eq!(told.within(200, &now, &[]), [text]);
    now.members.pop();
    let text = "10.0.0.9:7000 was removed: the cluster has 3 voters";
    assert_eq!(told.within(200, &now, &[]), [text]);
}
