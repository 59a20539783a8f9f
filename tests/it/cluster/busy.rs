//! Single-core nodes that are stalled by a long command.

use std::time::Duration;

use crate::kit::{Cluster, ok};

fn stall(cluster: &Cluster, node: usize, seconds: &str) {
    let slept = cluster.connect(node).run(&format!("DEBUG SLEEP {seconds}"));
    assert_eq!(slept, ok());
}

fn expect_term(cluster: &Cluster, term: u64) {
    for node in 0..cluster.node_count() {
        assert_eq!(cluster.raft_number(node, "raft_term"), term, "node {node}");
    }
}

#[test]
fn a_short_stall_causes_no_election_and_a_long_one_replaces_the_leader() {
    let mut cluster = Cluster::on_loopback(3, &[]).with_cores(&[1]);
    cluster.bootstrap(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let term = cluster.raft_number(leader, "raft_term");
    // A stalled follower causes no election. The delay also lets the leader open the extra connections on which a
    // background thread sends heartbeats while the leader's core is stalled.
    stall(&cluster, follower, "2");
    expect_term(&cluster, term);
    std::thread::scope(|scope| {
        scope.spawn(|| stall(&cluster, leader, "2"));
        std::thread::sleep(Duration::from_secs(1));
        // A write during the stall waits, and then succeeds.
        assert_eq!(cluster.connect(follower).run("SET meanwhile 1"), ok());
    });
    // A second stall follows immediately.
    stall(&cluster, leader, "2");
    expect_term(&cluster, term);
    assert_eq!(cluster.leader(), leader);

    stall(&cluster, leader, "6");
    assert_ne!(cluster.leader(), leader);
    assert!(cluster.raft_number(follower, "raft_term") > term);
    assert_eq!(cluster.connect(leader).run("SET afterwards 1"), ok());
}
