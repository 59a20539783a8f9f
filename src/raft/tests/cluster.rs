//! Tests a Raft group of three members on one executor: election, commit, failover, and catching up from a checkpoint
//! (snapshot).

use bytes::Bytes;

use super::Event;
use super::clock;
use super::nodes::{Cluster, member, payloads, propose, wait_until};
use crate::base::error::Unavailable;
use crate::raft::Role;

#[test]
fn a_group_elects_a_leader_commits_and_fails_over() {
    clock::run(async {
        let cluster = Cluster::start().await;
        let old_leader = cluster.wait_for_leader(|_| true).await;
        old_leader
            .group
            .wait_leader_and_recovered()
            .await
            .expect("a leader");
        propose(old_leader, 0..50).await;
        cluster.wait_converged(&payloads(0..50)).await;
        old_leader
            .group
            .read_index()
            .await
            .expect("a quorum is reachable");
        let follower = cluster
            .nodes
            .iter()
            .find(|node| node.id != old_leader.id)
            .expect("the cluster has three nodes");
        assert_eq!(follower.group.state().role, Role::Follower);
        assert_eq!(follower.group.state().leader, Some(old_leader.id));
        let term = old_leader.group.state().term;
        let not_leader = Unavailable::NotLeader {
            leader: old_leader.id,
            address: format!("node-{}", old_leader.id),
        };
        assert_eq!(follower.group.read_index().await, Err(not_leader));

        // A proposal that the isolated leader accepts must not be acknowledged.
        cluster.lan.isolate(old_leader.id);
        old_leader
            .group
            .propose(999, Bytes::from_static(b"lost"), true)
            .expect("the old leader still accepts proposals");
        assert!(
            old_leader.group.read_index().await.is_err(),
            "a read must fail without a quorum"
        );
        let new_leader = cluster.wait_for_leader(|id| id != old_leader.id).await;
        assert!(new_leader.group.state().term > term);
        propose(new_leader, 50..60).await;
        assert_eq!(old_leader.applier.state(), payloads(0..50));

        cluster.lan.heal(old_leader.id);
        cluster.wait_converged(&payloads(0..60)).await;
        assert!(!old_leader.group.is_leader());
        let lost = Event::Failed(999, Unavailable::Uncertain);
        assert!(old_leader.applier.events().contains(&lost));
        old_leader
            .group
            .propose(1000, Bytes::new(), true)
            .expect("a follower queues the proposal");
        let not_leader = Unavailable::NotLeader {
            leader: new_leader.id,
            address: format!("node-{}", new_leader.id),
        };
        let refused = Event::Failed(1000, not_leader);
        wait_until(|| old_leader.applier.events().contains(&refused).then_some(())).await;
        cluster.stop().await;
    });
}

#[test]
fn a_node_that_needs_purged_entries_receives_the_checkpoint() {
    clock::run(async {
        let mut cluster = Cluster::start().await;
        let leader = cluster.wait_for_leader(|_| true).await.id;
        propose(cluster.node(leader), 0..10).await;
        cluster.wait_converged(&payloads(0..10)).await;

        let lagging = 1 + leader % 3;
        cluster.lan.isolate(lagging);
        cluster.node(lagging).group.stop().await;
        propose(cluster.node(leader), 10..40).await;
        let meta = cluster
            .node(leader)
            .group
            .checkpoint()
            .await
            .expect("a checkpoint");
        let purged = || cluster.node(leader).group.state().purged_index;
        wait_until(|| (purged() == Some(meta.position.index)).then_some(())).await;

        cluster.restart(lagging).await;
        cluster.lan.heal(lagging);
        cluster.wait_converged(&payloads(0..40)).await;
        propose(cluster.wait_for_leader(|_| true).await, 40..45).await;
        cluster.wait_converged(&payloads(0..45)).await;
        let state = cluster.node(lagging).group.state();
        assert_eq!(state.checkpoint_index, Some(meta.position.index));
        assert_eq!(state.voters.len(), 3);
        cluster.stop().await;
    });
}

#[test]
fn a_restarted_node_installs_a_checkpoint_that_conflicts_with_its_log() {
    clock::run(async {
        let mut cluster = Cluster::start().await;
        cluster.start_unjoined(4).await;
        let deposed = cluster.wait_for_leader(|_| true).await;
        let old_leader = deposed.id;
        propose(deposed, 0..5).await;
        // Add a second membership entry. From it, a restarted node can tell that the first membership entry was
        // committed.
        deposed
            .group
            .add_learner(member(4))
            .await
            .expect("the learner is added");
        propose(deposed, 5..10).await;

        cluster.lan.isolate(old_leader);
        let length = deposed.log.records().len();
        for (tag, payload) in (100..).zip(payloads(100..150)) {
            let proposed = deposed.group.propose(tag, payload, true);
            proposed.expect("the isolated leader's lease is still valid");
        }
        wait_until(|| (deposed.log.records().len() == length + 50).then_some(())).await;
        deposed.group.stop().await;

        propose(cluster.wait_for_leader(|id| id != old_leader).await, 10..20).await;
        for node in cluster.others(old_leader) {
            wait_until(|| (node.applier.state() == payloads(0..20)).then_some(())).await;
            let meta = node.group.checkpoint().await.expect("a checkpoint");
            let purged = || node.group.state().purged_index;
            wait_until(|| (purged() == Some(meta.position.index)).then_some(())).await;
        }

        cluster.restart(old_leader).await;
        cluster.lan.heal(old_leader);
        cluster.wait_converged(&payloads(0..20)).await;
        assert_eq!(cluster.node(old_leader).group.state().members.len(), 4);
        cluster.stop().await;
    });
}

#[test]
fn a_full_cluster_restart_keeps_all_acknowledged_entries() {
    clock::run(async {
        let mut cluster = Cluster::start().await;
        propose(cluster.wait_for_leader(|_| true).await, 0..30).await;
        cluster.stop().await;
        for id in 1..=3 {
            cluster.restart(id).await;
        }
        for node in &cluster.nodes {
            node.group
                .wait_leader_and_recovered()
                .await
                .expect("a leader");
            assert_eq!(node.applier.state(), payloads(0..30));
        }
        cluster.stop().await;
    });
}
