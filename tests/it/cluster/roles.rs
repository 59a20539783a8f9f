//! A member keeps the role, voter or learner, that the operator gave it.

use std::time::Duration;

use crate::kit::{Cluster, Value, format_reply, ok};

/// Waits until `node` serves at its present address, and checks that it does not become a voter.
fn expect_learner(cluster: &Cluster, node: usize) {
    cluster.poll_until_some("the node serves at its address", |cluster| {
        let peers = format_reply(&cluster.try_run(0, "RAFT PEERS")?);
        let serves = cluster.try_run(node, "GET absent") == Some(Value::Nil);
        (serves && peers.contains(&cluster.address(node))).then_some(())
    });
    // There is no event to wait for, so sleep. A node that wanted to be promoted would have asked five times by then.
    std::thread::sleep(Duration::from_secs(1));
    let id = cluster.raft_field(node, "raft_node_id");
    assert_eq!(cluster.raft_field(0, "raft_learners"), id);
}

#[test]
fn a_learner_stays_a_learner_across_restarts() {
    let mut cluster = Cluster::on_loopback(2, &[]);
    cluster.bootstrap(1);
    let first = cluster.address(0);
    let join = ["--join", &first];
    cluster.start(1, &join);
    cluster.await_writable_voters(2);
    let change = |cluster: &Cluster, line: &str| {
        let line = line.replace('%', &cluster.address(1));
        cluster.poll_until_some(&line, |cluster| {
            (cluster.try_run(0, &line)? == ok()).then_some(())
        });
    };
    change(&cluster, "RAFT DEMOTE %");
    expect_learner(&cluster, 1);

    cluster.kill(1);
    cluster.start(1, &join);
    expect_learner(&cluster, 1);

    // Restart at another address, and with bootstrap flags.
    cluster.kill(1);
    cluster.change_port(1);
    cluster.start(1, &["--cluster-peers", &cluster.peers(2)]);
    expect_learner(&cluster, 1);

    change(&cluster, "RAFT REMOVEPEER %");
    cluster.stop(1);
    cluster.start(1, &join);
    change(&cluster, "RAFT ADDPEER % LEARNER");
    expect_learner(&cluster, 1);
}

#[test]
fn an_interrupted_join_is_completed_after_a_restart() {
    let mut cluster = Cluster::on_loopback(4, &[]);
    cluster.bootstrap(1);
    let first = cluster.address(0);
    let witness = ["--join", &first, "--witness", "yes"];
    let await_voters = |cluster: &Cluster, count: usize| {
        cluster.poll_until_some("the expected number of voters", |cluster| {
            (cluster.raft_field(0, "raft_voters").split(',').count() == count).then_some(())
        });
    };
    cluster.start(1, &witness);
    await_voters(&cluster, 2);
    // A second witness (a voter without data) is not promoted to voter while there is only one data node.
    cluster.start(2, &witness);
    cluster.poll_until_some("node 2 to be a learner that has log entries", |cluster| {
        let is_learner = cluster.raft_field(2, "raft_role") == "learner";
        (is_learner && cluster.raft_number(2, "raft_synced_index") > 0).then_some(())
    });
    cluster.stop(2);
    cluster.start(3, &witness[..2]);
    await_voters(&cluster, 3);
    cluster.start(2, &witness);
    await_voters(&cluster, 4);
}

/// Returns a stopped cluster in which only the leader and node 3 have the log entry that adds node 3. Also returns the
/// two followers, which lack that entry.
fn cluster_with_uncommitted_join(has_checkpoint: bool) -> (Cluster, [usize; 2]) {
    let mut cluster = Cluster::on_loopback(5, &[]);
    // After losing its quorum, the leader still accepts a membership change for one election timeout, so use a long
    // election timeout.
    let peers = cluster.peers(3);
    let args = ["--cluster-peers", &peers, "--cluster-election-ms", "10000"];
    (0..3).for_each(|node| cluster.start(node, &args));
    cluster.await_writable_voters(3);
    let leader = cluster.leader();
    if has_checkpoint {
        cluster.poll_until_some("a purged log", |cluster| {
            cluster.try_run(leader, &format!("SET filler {}", "x".repeat(1 << 20)))?;
            cluster.try_run(leader, "RAFT SNAPSHOT")?;
            (cluster.raft_number(leader, "raft_purged_index") > 0).then_some(())
        });
    }
    let followers = [(leader + 1) % 3, (leader + 2) % 3];
    followers.iter().for_each(|node| cluster.kill(*node));
    cluster.start(3, &["--join", &cluster.address(leader)]);
    cluster.poll_until_some("the uncommitted entry arrives", |cluster| {
        let is_listed = !cluster.raft_field(3, "raft_learners").is_empty();
        (is_listed && cluster.raft_number(3, "raft_synced_index") > 0).then_some(())
    });
    assert_eq!(
        cluster.raft_number(3, "raft_snapshots_taken") > 0,
        has_checkpoint
    );
    cluster.kill(3);
    cluster.kill(leader);
    (cluster, followers)
}

#[test]
fn a_node_whose_membership_log_entry_was_lost_joins_again_after_a_restart() {
    for has_checkpoint in [false, true] {
        let (mut cluster, followers) = cluster_with_uncommitted_join(has_checkpoint);
        followers.iter().for_each(|node| cluster.start(*node, &[]));
        let member = followers[0];
        cluster.start(3, &["--join", &cluster.address(member)]);
        cluster.poll_until_some("four voters", |cluster| {
            let voters = cluster.raft_field(member, "raft_voters");
            (voters.split(',').count() == 4).then_some(())
        });
    }
}

#[test]
fn a_node_whose_membership_log_entry_was_lost_cannot_join_another_cluster() {
    let (mut cluster, _) = cluster_with_uncommitted_join(true);
    cluster.start(4, &[]);
    cluster.start(3, &["--join", &cluster.address(4)]);
    cluster.poll_until_some("node 3 to log that its join was rejected", |cluster| {
        let is_refused = cluster.output(3).contains("belongs to another cluster");
        is_refused.then_some(())
    });
    assert_eq!(cluster.raft_field(4, "raft_learners"), "");
    assert_eq!(
        cluster.raft_field(4, "raft_voters"),
        cluster.raft_field(4, "raft_node_id")
    );
}
