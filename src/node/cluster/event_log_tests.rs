use crate::raft::Member;

use super::*;

const LEASE_MS: u64 = 450;

/// The state of a three-node Raft group as node 1 sees it, with the given leader.
fn group_state(leader: Option<u64>, term: u64) -> GroupState {
    let member = |id: u64| MemberState {
        destination_group: None,
        member: Member::new(id, format!("10.0.0.{id}:6379")),
        is_voter: true,
        matched_index: Some(100),
        last_contact_ms: Some(0),
        is_reachable: true,
    };
    GroupState {
        node_id: 1,
        role: match leader {
            Some(1) => Role::Leader,
            _ => Role::Follower,
        },
        term,
        terms_since_start: 0,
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
        is_voting: true,
        is_joint: false,
        failure: None,
    }
}

/// An event log, and the simulated time in ms.
struct Harness(EventLog, u64);

impl Harness {
    fn new() -> Harness {
        Harness(EventLog::new(Duration::from_millis(LEASE_MS)), 10_000)
    }

    /// Passes `state` to the event log every 100 ms for `ms` of simulated time, and returns the logged lines.
    fn run_for(&mut self, ms: u64, state: &GroupState, disconnected: &[u64]) -> Vec<String> {
        let mut lines = Vec::new();
        for _ in 0..(ms / 100).max(1) {
            self.1 += 100;
            lines.extend(self.0.update(&RaftSample {
                state,
                is_connected: &|id| !disconnected.contains(&id),
                handshake_error: &|_| None,
                other_group_of: &|_| None,
                now_ms: self.1,
            }));
        }
        lines.into_iter().map(|line| line.text).collect()
    }
}

#[test]
fn leader_change_is_logged_with_its_reason() {
    let mut harness = Harness::new();
    assert_eq!(
        harness.run_for(500, &group_state(Some(2), 4), &[]),
        ["leader elected: 10.0.0.2:6379 in term 4"]
    );
    // A brief time without a leader is not logged.
    assert!(harness.run_for(100, &group_state(None, 5), &[]).is_empty());
    let text = "leader elected: this node in term 5, replacing 10.0.0.2:6379, which transferred leadership";
    assert_eq!(harness.run_for(500, &group_state(Some(1), 5), &[]), [text]);
    let text = "leader elected: 10.0.0.3:6379 in term 6, replacing this node";
    assert_eq!(harness.run_for(500, &group_state(Some(3), 6), &[]), [text]);
    assert!(harness.run_for(800, &group_state(None, 6), &[3]).is_empty());
    let text = "leader elected: 10.0.0.2:6379 in term 7, replacing 10.0.0.3:6379, which closed its connections";
    assert_eq!(harness.run_for(500, &group_state(Some(2), 7), &[3]), [text]);
    let text = "no leader: writes are blocked: the previous leader 10.0.0.2:6379 is not responding";
    assert_eq!(harness.run_for(5000, &group_state(None, 7), &[3]), [text]);
    let text = "10.0.0.2:6379 is still the leader, after 5.0 s without a leader";
    assert_eq!(harness.run_for(500, &group_state(Some(2), 7), &[3]), [text]);
}

#[test]
fn leader_logs_unreachable_and_lagging_members() {
    let mut harness = Harness::new();
    let mut current = group_state(Some(1), 2);
    assert_eq!(
        harness.run_for(2000, &current, &[]),
        ["leader elected: this node in term 2"]
    );
    let text =
        "10.0.0.3:6379 is unreachable: it closed its connections, or the network dropped them";
    assert_eq!(harness.run_for(3000, &current, &[3]), [text]);
    assert_eq!(
        harness.run_for(1000, &current, &[]),
        ["10.0.0.3:6379 is reachable again after 3.0 s"]
    );
    current.last_index = Some(5000);
    let text = "10.0.0.2:6379 is lagging by 4900 entries and catching up";
    current.members[2].matched_index = Some(5000);
    assert_eq!(harness.run_for(6000, &current, &[]), [text]);
    current.members[1].matched_index = Some(5000);
    let caught_up = harness.run_for(1000, &current, &[]);
    assert!(
        caught_up[0].starts_with("10.0.0.2:6379 caught up after "),
        "{caught_up:?}"
    );
    current.has_quorum = false;
    let lines = harness.run_for(12_000, &current, &[]);
    assert_eq!(
        lines,
        ["quorum lost: no majority of the 3 voters is reachable; writes are blocked"]
    );
    current.has_quorum = true;
    assert_eq!(
        harness.run_for(1000, &current, &[]),
        ["quorum restored after 12 s"]
    );
}

#[test]
fn membership_changes_are_logged_with_addresses() {
    let mut harness = Harness::new();
    let mut current = group_state(Some(2), 2);
    harness.run_for(100, &current, &[]);
    let member = |id: u64, is_voter| {
        let mut member = group_state(None, 0).members[0].clone();
        member.member = Member::new(id, format!("10.0.0.{id}:6379"));
        MemberState { is_voter, ..member }
    };
    current.members.push(member(4, false));
    // The new member has not responded yet.
    current.members[3].is_reachable = false;
    assert_eq!(
        harness.run_for(200, &current, &[]),
        ["10.0.0.4:6379 joined as a learner"]
    );
    current.members[3].is_voter = true;
    let text = "10.0.0.4:6379 was promoted to voter: the cluster has 4 voters";
    assert_eq!(harness.run_for(200, &current, &[]), [text]);
    current.members[3].member.address = "10.0.0.9:7000".into();
    assert_eq!(
        harness.run_for(200, &current, &[]),
        ["10.0.0.4:6379 changed its address to 10.0.0.9:7000"]
    );
    current.members[3].is_voter = false;
    let text = "10.0.0.9:7000 was demoted to learner: the cluster has 3 voters";
    assert_eq!(harness.run_for(200, &current, &[]), [text]);
    current.members.pop();
    let text = "10.0.0.9:7000 was removed: the cluster has 3 voters";
    assert_eq!(harness.run_for(200, &current, &[]), [text]);
}
