//! Tests the read lease: no leader is elected while another holds one.

use std::time::{Duration, Instant};

use openraft::AsyncRuntime;

use super::clock;
use super::nodes::{Cluster, LEASE, Node, member, propose, wait_until};
use crate::base::limits::LEASE_PROMISE_MS_MAX;
use crate::raft::runtime::Glommio;
use crate::raft::types::{LeaderId, Vote};

const PROMISE_MAX: Duration = Duration::from_millis(LEASE_PROMISE_MS_MAX);

async fn leader_with_lease(cluster: &Cluster) -> &Node {
    let leader = cluster.wait_for_leader(|_| true).await;
    propose(leader, 0..3).await;
    assert_eq!(leader.group.lease_read_index(), None);
    leader.group.set_uses_read_lease(true);
    let index = wait_until(|| leader.group.lease_read_index()).await;
    assert_eq!(Some(index), leader.group.applied_index());
    leader
}

fn vote_of(leader: &Node) -> Vote {
    let (term, node_id) = (leader.group.status().term, leader.id);
    Vote {
        leader_id: LeaderId { term, node_id },
        committed: true,
    }
}

#[test]
fn a_lease_needs_a_quorum_and_ends_with_its_setting() {
    clock::run(async {
        let cluster = Cluster::start().await;
        let leader = leader_with_lease(&cluster).await;
        let followers = cluster.others(leader.id);
        cluster.lan.isolate(followers[0].id);
        Glommio::sleep(LEASE / 2).await;
        wait_until(|| leader.group.lease_read_index()).await;
        cluster.lan.isolate(followers[1].id);
        Glommio::sleep(LEASE / 2).await;
        assert_eq!(leader.group.lease_read_index(), None);
        cluster.lan.heal_all();
        wait_until(|| leader.group.lease_read_index()).await;
        leader.group.set_uses_read_lease(false);
        assert_eq!(leader.group.lease_read_index(), None);
        let requests = cluster.lan.request_count("promise");
        Glommio::sleep(LEASE / 2).await;
        assert_eq!(cluster.lan.request_count("promise"), requests);
        cluster.stop().await;
    });
}

#[test]
fn a_promise_delays_an_election_and_is_limited() {
    clock::run(async {
        let cluster = Cluster::start().await;
        let old = cluster.wait_for_leader(|_| true).await;
        propose(old, 0..3).await;
        let (vote, voter) = (vote_of(old), &cluster.others(old.id)[0].group);
        wait_until(|| voter.follows_leader(vote).then_some(())).await;
        assert!(!voter.handle_promise_request(vote, 2 * PROMISE_MAX));
        cluster.lan.isolate(old.id);
        Glommio::sleep(LEASE / 2).await;
        let promised = Instant::now();
        assert!(voter.handle_promise_request(vote, PROMISE_MAX));
        cluster.wait_for_leader(|id| id != old.id).await;
        assert!(promised.elapsed() >= PROMISE_MAX);
        assert!(!voter.handle_promise_request(vote, PROMISE_MAX));
        cluster.stop().await;
    });
}

/// A leader of an earlier release counts the acknowledgements of such appends as its lease.
#[test]
fn a_follower_does_not_vote_early_after_an_append_that_asks_for_a_lease() {
    clock::run(async {
        for asks_for_lease in [false, true] {
            let cluster = Cluster::start().await;
            let old = cluster.wait_for_leader(|_| true).await;
            propose(old, 0..3).await;
            Glommio::sleep(LEASE / 4).await;
            cluster.lan.isolate(old.id);
            let started = Instant::now();
            for follower in cluster.others(old.id) {
                let received = (follower.group).on_append_received(vote_of(old), asks_for_lease);
                received.expect("the follower is not voting");
                follower.group.on_peer_disconnected(old.id);
            }
            cluster.wait_for_leader(|id| id != old.id).await;
            assert_eq!(started.elapsed() >= LEASE * 3 / 4, asks_for_lease);
            cluster.stop().await;
        }
    });
}

#[test]
fn a_membership_entry_revokes_the_lease_until_the_new_voters_have_promised() {
    clock::run(async {
        let mut cluster = Cluster::with_voters(1).await;
        cluster.start_unjoined(2).await;
        let leader = leader_with_lease(&cluster).await;
        let added = leader.group.add_learner(member(2)).await;
        added.expect("the learner is added");
        wait_until(|| leader.group.lease_read_index()).await;
        cluster.lan.drop_messages("promise");
        leader
            .group
            .promote(2)
            .await
            .expect("the learner is promoted");
        assert_eq!(leader.group.lease_read_index(), None);
        Glommio::sleep(LEASE / 2).await;
        assert_eq!(leader.group.lease_read_index(), None);
        cluster.stop().await;
    });
}
