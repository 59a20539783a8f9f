//! Tests log retention after a checkpoint, and that background tasks do not keep a stopped group alive.

use std::rc::Rc;

use openraft::AsyncRuntime;

use super::clock;
use super::lan::{Lan, start_on_lan};
use super::nodes::{Cluster, Node, member, propose, wait_until};
use super::{MemoryLog, MemoryVotes, TestApplier};
use crate::raft::GroupOptions;
use crate::raft::runtime::Glommio;
use crate::storage::log::Log;

/// Longer than the timeout of [`wait_until`], so that the test fails if a background task holds on to the group while
/// it sleeps for one lease period.
const LEASE_MS: u64 = 60_000;

/// Starts node `id` with the log `log` and the vote store `votes`. The initial membership is the nodes `1..=voters`.
async fn start_node(
    lan: &Rc<Lan>,
    (id, voters): (u64, u64),
    (log, votes): (&Rc<MemoryLog>, &Rc<MemoryVotes>),
) -> Node {
    let options = GroupOptions {
        election_ms_max: LEASE_MS,
        ..GroupOptions::member(id, (1..=voters).map(member).collect())
    };
    let (log, votes, applier) = (log.clone(), votes.clone(), TestApplier::new());
    let group = start_on_lan(lan, options, log.clone(), votes.clone(), applier.clone()).await;
    Node {
        id,
        log,
        votes,
        applier,
        group,
    }
}

/// Stops the nodes, and waits until all references to their appliers (state machines) are dropped, which shows that the
/// groups were freed.
async fn stop_and_check_freed(lan: Rc<Lan>, nodes: Vec<Node>) {
    let appliers: Vec<_> = nodes.iter().map(|node| node.applier.clone()).collect();
    let ended = Glommio::spawn(async move {
        for node in &nodes {
            node.group.stop().await;
        }
        // The network and the groups reference each other.
        drop((lan, nodes));
    });
    let is_free = |applier: &Rc<TestApplier>| Rc::strong_count(applier) == 1;
    wait_until(|| appliers.iter().all(is_free).then_some(())).await;
    ended.await.expect("the stopping task does not panic");
}

fn new_storage() -> (Rc<MemoryLog>, Rc<MemoryVotes>) {
    (MemoryLog::new(), MemoryVotes::new())
}

#[test]
fn a_stopped_group_is_freed_after_a_log_purge() {
    clock::run(async {
        let lan = Lan::new();
        let (log, votes) = new_storage();
        let node = start_node(&lan, (1, 1), (&log, &votes)).await;
        propose(&node, 0..10).await;
        let meta = node
            .group
            .checkpoint()
            .await
            .expect("the checkpoint succeeds");
        let checkpoint_end = Some(meta.position.index);
        wait_until(|| (node.group.state().purged_index == checkpoint_end).then_some(())).await;
        stop_and_check_freed(lan, vec![node]).await;
    });
}

#[test]
fn a_leader_commits_during_a_purge_and_is_replaced_if_it_fails() {
    clock::run(async {
        let cluster = Cluster::start().await;
        let leader = cluster.wait_for_leader(|_| true).await;
        let (finish, result) = futures::channel::oneshot::channel();
        leader.log.purge_result.set(Some(result));
        propose(leader, 0..10).await;
        leader.group.checkpoint().await.expect("a checkpoint");
        wait_until(|| leader.log.last_purged()).await;
        propose(leader, 10..20).await;
        let sent = finish.send(Err(std::io::Error::other("cannot rename")));
        assert!(sent.is_ok(), "the purge is still pending");
        let next = cluster.wait_for_leader(|id| id != leader.id).await;
        propose(next, 20..30).await;
        assert!(leader.group.failure().unwrap().contains("cannot rename"));
        cluster.stop().await;
    });
}

#[test]
fn a_stopped_group_is_freed_while_it_retains_log_for_a_follower() {
    clock::run(async {
        let lan = Lan::new();
        let (first, second) = (new_storage(), new_storage());
        let leader = start_node(&lan, (1, 1), (&first.0, &first.1)).await;
        let follower = start_node(&lan, (2, 0), (&second.0, &second.1)).await;
        let added = leader.group.add_learner(member(2)).await;
        added.expect("the learner is added");
        propose(&leader, 0..10).await;
        wait_until(|| (follower.applier.state().len() == 10).then_some(())).await;
        follower.log.stall();
        propose(&leader, 10..20).await;
        let meta = leader
            .group
            .checkpoint()
            .await
            .expect("the checkpoint succeeds");
        let purged = || leader.group.state().purged_index;
        wait_until(|| purged().is_some().then_some(())).await;
        assert!(purged() < Some(meta.position.index), "{:?}", purged());
        follower.log.resume();
        stop_and_check_freed(lan, vec![leader, follower]).await;
    });
}

#[test]
fn a_group_stopped_while_it_abstains_from_voting_after_a_restart_is_freed() {
    clock::run(async {
        let lan = Lan::new();
        let (log, votes) = new_storage();
        let node = start_node(&lan, (1, 2), (&log, &votes)).await;
        let campaigned = node.group.raft.core().trigger().elect(false).await;
        campaigned.expect("the node is running");
        wait_until(|| (node.group.state().term > 0).then_some(())).await;
        stop_and_check_freed(lan, vec![node]).await;
        let lan = Lan::new();
        let node = start_node(&lan, (1, 2), (&log, &votes)).await;
        assert!(
            !node.group.is_voting(),
            "a node that has voted abstains after a restart"
        );
        stop_and_check_freed(lan, vec![node]).await;
    });
}
