//! Tests ReadIndex rounds, in which a leader confirms its leadership with a quorum before it serves reads. A delayed
//! response to an earlier request must not count as such a confirmation.

use std::time::{Duration, Instant};

use openraft::AsyncRuntime;

use super::clock;
use super::lan::LinkFaults;
use super::nodes::{Cluster, LEASE, Node, payloads, propose, wait_until};
use crate::base::error::Unavailable;
use crate::raft::runtime::Glommio;
use crate::raft::types::{LeaderId, Vote};
use crate::raft::{CurrentVote, MemberProgress};

/// A leader whose disk stalls on an entry that both followers have. `acked_follower` has acknowledged the entry, and
/// the network withholds the ack of `late_follower`.
struct LateAckScenario {
    cluster: Cluster,
    leader: u64,
    acked_follower: u64,
    late_follower: u64,
    /// The log index of the entry whose write is stalled on the leader's disk.
    stalled_index: u64,
}

impl LateAckScenario {
    async fn set_up() -> Self {
        let cluster = Cluster::start().await;
        let leader = cluster.wait_for_leader(|_| true).await;
        let (acked_follower, late_follower) = match cluster.others(leader.id)[..] {
            [acked_follower, late_follower] => (acked_follower, late_follower),
            _ => unreachable!("three nodes"),
        };
        propose(leader, 0..5).await;
        cluster.wait_converged(&payloads(0..5)).await;
        // This node keeps voting, but never campaigns.
        late_follower.group.prepare_shutdown().await;
        cluster.lan.withhold_responses(late_follower.id, leader.id);
        leader.log.stall();
        let last = |node: &Node| {
            node.log
                .records()
                .last()
                .map(|record| record.position.index)
        };
        let stalled_index = last(leader).expect("the log has entries") + 1;
        let payload = payloads(5..6).remove(0);
        let proposed = leader.group.propose(5, payload, true);
        proposed.expect("the node is the leader");
        let known = || {
            let progress = leader.group.progress().unwrap_or_default();
            let has = |member: &MemberProgress| {
                member.id == acked_follower.id && member.has_entry(stalled_index)
            };
            progress.iter().any(has)
        };
        wait_until(|| (known() && last(late_follower) >= Some(stalled_index)).then_some(())).await;
        let (leader, acked_follower, late_follower) =
            (leader.id, acked_follower.id, late_follower.id);
        LateAckScenario {
            cluster,
            leader,
            acked_follower,
            late_follower,
            stalled_index,
        }
    }

    /// Starts a read index request on the leader, and returns a future for its result.
    async fn start_read(&self) -> impl Future<Output = Result<u64, Unavailable>> {
        let leader = self.cluster.node(self.leader).group.clone();
        let read = Glommio::spawn(async move { leader.read_index().await });
        // Give the ReadIndex round time to start.
        Glommio::sleep(Duration::from_millis(5)).await;
        async { read.await.expect("the read task does not panic") }
    }

    /// Resumes the leader's disk, which commits the stalled entry and sends the new commit index to the followers. Then
    /// delivers the withheld ack.
    async fn commit_then_release_ack(&self) {
        let leader = self.cluster.node(self.leader);
        leader.log.resume();
        wait_until(|| (leader.group.applied_index() == Some(self.stalled_index)).then_some(()))
            .await;
        Glommio::sleep(Duration::from_millis(3)).await;
        self.cluster
            .lan
            .set_faults(self.late_follower, self.leader, LinkFaults::default());
    }
}

#[test]
fn a_delayed_ack_from_before_an_election_does_not_confirm_a_read_on_the_old_leader() {
    clock::run(async {
        let scenario = LateAckScenario::set_up().await;
        let cluster = &scenario.cluster;
        cluster.lan.isolate(scenario.leader);
        let new = cluster
            .wait_for_leader(|id| id == scenario.acked_follower)
            .await;
        propose(new, 6..7).await;

        let read = scenario.start_read().await;
        scenario.commit_then_release_ack().await;
        // The old leader lacks a write that the new one has acknowledged.
        assert_eq!(read.await, Err(Unavailable::NoLeader));
        cluster.lan.heal_all();
        cluster.wait_converged(&payloads(0..7)).await;
        cluster.stop().await;
    });
}

#[test]
fn a_read_ignores_a_delayed_ack_and_waits_for_one_from_its_own_read_index_round() {
    clock::run(async {
        let scenario = LateAckScenario::set_up().await;
        let cluster = &scenario.cluster;
        let delay = LEASE / 20;
        let slow = LinkFaults {
            delay,
            ..LinkFaults::default()
        };
        cluster
            .lan
            .set_faults(scenario.leader, scenario.acked_follower, slow);
        cluster
            .lan
            .cut_link(scenario.leader, scenario.late_follower);

        let started = Instant::now();
        let read = scenario.start_read().await;
        scenario.commit_then_release_ack().await;
        let index = read.await.expect("a follower confirms the leader");
        assert!(index >= scenario.stalled_index - 1, "{index}");
        assert!(started.elapsed() >= delay, "{:?}", started.elapsed());
        cluster.lan.heal_all();
        cluster.wait_converged(&payloads(0..6)).await;
        cluster.stop().await;
    });
}

/// In a group of three, the leader needs one other voter to confirm its leadership for a read. It queries none if a
/// follower requests the read index and includes its current vote, which counts as that confirmation. The included vote
/// is ignored if it is outdated or not from another voter.
#[test]
fn a_read_queries_only_as_many_voters_as_needed() {
    clock::run(async {
        let cluster = Cluster::start().await;
        let leader = cluster.wait_for_leader(|_| true).await;
        propose(leader, 0..3).await;
        cluster.wait_converged(&payloads(0..3)).await;
        let queries = || cluster.lan.request_count("confirm-leader");
        let applied = leader.group.applied_index();
        for count in 1..=5 {
            assert_eq!(leader.group.read_index().await.ok(), applied);
            assert_eq!(queries(), count);
        }
        let follower = cluster.others(leader.id)[0];
        let vote = follower
            .group
            .current_vote()
            .expect("the follower has a vote");
        let index = leader
            .group
            .read_index_for_member(Some((follower.id, vote)));
        assert_eq!((index.await.ok(), queries()), (applied, 5));

        let term = vote.term - 1;
        let outdated = CurrentVote { term, ..vote };
        for vote in [(follower.id, outdated), (leader.id, vote), (99, vote)] {
            let before = queries();
            let index = leader.group.read_index_for_member(Some(vote));
            assert_eq!((index.await.ok(), queries()), (applied, before + 1));
        }
        cluster.stop().await;
    });
}

/// A voter stops confirming a leader once it has voted for another.
#[test]
fn a_voter_confirms_only_the_leader_that_it_last_voted_for() {
    clock::run(async {
        let cluster = Cluster::start().await;
        let old = cluster.wait_for_leader(|_| true).await;
        propose(old, 0..3).await;
        cluster.wait_converged(&payloads(0..3)).await;
        let followers = |leader: CurrentVote| {
            let leader_id = LeaderId {
                term: leader.term,
                node_id: leader.leader,
            };
            let committed = true;
            let vote = Vote {
                leader_id,
                committed,
            };
            let others = cluster.others(old.id);
            let followers = others.iter().filter(|node| node.group.follows_leader(vote));
            followers.count()
        };
        let old_vote = old.group.current_vote().expect("the node is the leader");
        assert_eq!(followers(old_vote), 2);
        cluster.lan.isolate(old.id);
        let new = cluster.wait_for_leader(|id| id != old.id).await;
        propose(new, 3..4).await;
        let new_vote = new.group.current_vote().expect("the node is the leader");
        assert_eq!((followers(old_vote), followers(new_vote)), (0, 2));
        cluster.lan.heal_all();
        // The old leader may lack writes that the new one has acknowledged.
        assert!(old.group.read_index().await.is_err());
        cluster.wait_converged(&payloads(0..4)).await;
        cluster.stop().await;
    });
}
