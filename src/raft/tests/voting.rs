//! Tests when a Raft voter abstains from elections: after a restart, and after it may have lost log entries.

use std::time::Instant;

use openraft::AsyncRuntime;

use super::clock;
use super::nodes::{Cluster, LEASE, payloads, propose, wait_until};
use crate::raft::runtime::Glommio;

#[test]
fn an_abstaining_voter_replicates_but_grants_no_vote() {
    clock::run(async {
        let cluster = Cluster::start().await;
        let leader = cluster.wait_for_leader(|_| true).await;
        propose(leader, 0..10).await;
        let (abstainer, other) = (cluster.others(leader.id)[0], cluster.others(leader.id)[1]);
        abstainer.group.set_may_vote(false);
        assert!(!abstainer.group.is_voting());
        assert!(!abstainer.group.state().is_voting);
        // The abstaining voter's acks still count toward commits.
        cluster.lan.isolate(other.id);
        propose(leader, 10..20).await;
        cluster.lan.heal(other.id);
        cluster.wait_converged(&payloads(0..20)).await;

        // Without the leader, an election needs both other nodes, and one of them abstains.
        cluster.lan.isolate(leader.id);
        let votes = cluster.lan.request_count("vote");
        Glommio::sleep(LEASE * 6).await;
        assert_eq!(cluster.lan.request_count("vote"), votes);
        assert!(!abstainer.group.is_leader() && !other.group.is_leader());
        abstainer.group.set_may_vote(true);
        let new = cluster.wait_for_leader(|id| id != leader.id).await;
        propose(new, 20..30).await;
        cluster.lan.heal(leader.id);
        cluster.wait_converged(&payloads(0..30)).await;
        cluster.stop().await;
    });
}

#[test]
fn an_abstaining_voter_declines_a_leadership_transfer() {
    clock::run(async {
        let cluster = Cluster::start().await;
        let leader = cluster.wait_for_leader(|_| true).await;
        propose(leader, 0..10).await;
        let abstainer = cluster.others(leader.id)[0];
        abstainer.group.set_may_vote(false);
        // The target declines, so another node must be leader.
        leader
            .group
            .transfer_leadership(Some(abstainer.id))
            .await
            .ok();
        let new = cluster.wait_for_leader(|_| true).await;
        assert_ne!(new.id, abstainer.id);
        propose(new, 10..20).await;
        cluster.wait_converged(&payloads(0..20)).await;
        cluster.stop().await;
    });
}

#[test]
fn a_follower_that_lost_acknowledged_entries_gets_them_again() {
    clock::run(async {
        let mut cluster = Cluster::start().await;
        let leader = cluster.wait_for_leader(|_| true).await.id;
        propose(cluster.node(leader), 0..50).await;
        cluster.wait_converged(&payloads(0..50)).await;
        let crashed = cluster.others(leader)[0].id;
        cluster.node(crashed).group.stop().await;
        cluster.node(crashed).log.lose_entries_after(20);
        cluster
            .restart_with(crashed, |options| options.may_vote = false)
            .await;
        cluster.wait_converged(&payloads(0..50)).await;
        propose(cluster.node(leader), 50..60).await;
        cluster.wait_converged(&payloads(0..60)).await;
        assert!(cluster.node(leader).group.is_leader());
        assert_eq!(cluster.node(leader).group.failure(), None);
        cluster.stop().await;
    });
}

#[test]
fn a_node_that_lost_committed_entries_does_not_help_elect_a_lagging_node() {
    clock::run(async {
        let mut cluster = Cluster::start().await;
        let leader = cluster.wait_for_leader(|_| true).await.id;
        propose(cluster.node(leader), 0..20).await;
        cluster.wait_converged(&payloads(0..20)).await;
        // The last ten entries are only on the leader and on the node that will lose them.
        let (crashed, lagging) = (cluster.others(leader)[0].id, cluster.others(leader)[1].id);
        cluster.lan.isolate(lagging);
        propose(cluster.node(leader), 20..30).await;
        let kept = cluster.node(lagging).log.records().len() as u64;
        cluster.node(crashed).group.stop().await;
        cluster.lan.isolate(leader);
        cluster.node(crashed).log.lose_entries_after(kept - 1);
        cluster
            .restart_with(crashed, |options| options.may_vote = false)
            .await;
        cluster.lan.heal(lagging);
        cluster.lan.isolate(leader);
        Glommio::sleep(LEASE * 6).await;
        assert!(!cluster.node(crashed).group.is_leader());
        assert!(!cluster.node(lagging).group.is_leader());

        cluster.lan.heal(leader);
        cluster.wait_converged(&payloads(0..30)).await;
        propose(cluster.wait_for_leader(|_| true).await, 30..40).await;
        cluster.wait_converged(&payloads(0..40)).await;
        cluster.stop().await;
    });
}

#[test]
fn a_restarted_follower_abstains_from_voting_for_one_lease_period() {
    clock::run(async {
        let mut cluster = Cluster::start().await;
        let leader = cluster.wait_for_leader(|_| true).await.id;
        propose(cluster.node(leader), 0..10).await;
        let follower = cluster.others(leader)[0].id;
        cluster.node(follower).group.stop().await;
        cluster.lan.isolate(leader);
        let restarted = Instant::now();
        cluster.restart(follower).await;
        assert!(!cluster.node(follower).group.is_voting());
        let new = cluster.wait_for_leader(|id| id != leader).await;
        assert!(restarted.elapsed() >= LEASE, "{:?}", restarted.elapsed());
        wait_until(|| cluster.node(follower).group.is_voting().then_some(())).await;
        propose(new, 10..20).await;
        cluster.stop().await;
    });
}

#[test]
fn the_node_with_the_longest_log_is_elected_after_all_nodes_lose_power() {
    clock::run(async {
        let mut cluster = Cluster::start().await;
        let leader = cluster.wait_for_leader(|_| true).await.id;
        propose(cluster.node(leader), 0..30).await;
        cluster.wait_converged(&payloads(0..30)).await;
        cluster.stop().await;
        for (id, left) in [(1, 12), (2, 20), (3, 16)] {
            cluster.node(id).log.lose_entries_after(left);
        }
        for id in 1..=3 {
            cluster
                .restart_with(id, |options| options.may_vote = false)
                .await;
        }
        Glommio::sleep(LEASE * 4).await;
        assert!(cluster.nodes.iter().all(|node| !node.group.is_leader()));
        let ends = cluster.nodes.iter().map(|node| node.group.log_end());
        let end = ends.max().expect("the cluster has three nodes");
        assert_eq!(end.map(|end| end.index), Some(20));
        for node in &cluster.nodes {
            node.group.set_vote_floor(end);
        }
        let new = cluster.wait_for_leader(|_| true).await;
        assert_eq!(new.id, 2);
        wait_until(|| {
            cluster
                .nodes
                .iter()
                .all(|node| node.group.is_voting())
                .then_some(())
        })
        .await;
        // Fewer than 20 payloads survive: the log starts with the membership entry and a leader's blank entry.
        let kept = new.applier.state().len() as u64;
        assert!((17..=19).contains(&kept), "{kept}");
        propose(new, 100..110).await;
        let state = new.applier.state();
        assert_eq!(state[..kept as usize], payloads(0..kept));
        cluster.wait_converged(&state).await;
        cluster.stop().await;
    });
}
