//! Elections after machine crashes. These tests lose no data; the simulation covers the loss of unsynced log entries.
//!
//! A node's shutdown marker, the file `log/mark`, tells recovery how the log was closed. The marker is *relaxed* (it
//! contains `relaxed 1`) while the node may have acknowledged log entries that it has not fsynced. A node that reboots
//! with a relaxed marker may have lost such entries, so it refuses to vote in elections.

use std::process::Command;

use crate::kit::{Cluster, Value, bulk, eventually, ok, program};

const VOTE_AFTER_LOSS_SETTING: &str = "cluster-vote-after-loss";

fn has_relaxed_marker(cluster: &Cluster, node: usize) -> bool {
    let marker = std::fs::read_to_string(cluster.directory(node).join("log/mark"));
    marker.unwrap().contains("relaxed 1")
}

fn await_test_key_readable(cluster: &Cluster, node: usize) {
    eventually("the cluster to serve reads", || {
        cluster.try_run(node, "GET k") == Some(bulk("v"))
    });
}

#[test]
fn a_majority_serves_after_a_power_loss_at_high_durability() {
    let mut cluster = Cluster::on_loopback(3, &[]).with_cores(&[1, 3, 1]);
    cluster.bootstrap(3);
    let mut follower = cluster.connect(cluster.follower());
    // Cover every kind of log entry that the server creates itself: key expiry, script caching, and a digest check (a
    // comparison of the replicas' checksums).
    assert_eq!(follower.run("SET k v"), ok());
    assert_eq!(follower.run("SET brief v PX 1"), ok());
    assert_eq!(follower.run("EVAL_RO return(1) 0"), Value::Int(1));
    eventually("a key expiry and a digest check to be committed", || {
        let leader = cluster.leader();
        cluster.info_field(leader, "stats", "expired_keys") == "1"
            && cluster.raft_number(leader, "raft_digest_agreed_index") > 0
    });
    assert!(!(0..3).any(|node| has_relaxed_marker(&cluster, node)));
    (0..3).for_each(|node| cluster.simulate_reboot(node));
    (0..2).for_each(|node| cluster.start(node, &[]));
    await_test_key_readable(&cluster, 0);
}

#[test]
fn a_rebooted_leader_votes_if_its_relaxed_marker_was_cleared() {
    for backend in ["segment", "fjall"] {
        let mut cluster = Cluster::start_three_nodes(&["--log-backend", backend]);
        let (leader, stopped) = (cluster.leader(), cluster.follower());
        cluster.stop(stopped);
        let reply = cluster.try_run(leader, "WITH DURABILITY low SET k v");
        assert_eq!(reply, Some(ok()));
        eventually("the marker is cleared", || {
            !has_relaxed_marker(&cluster, leader)
        });
        cluster.simulate_reboot(leader);
        cluster.start(leader, &[]);
        await_test_key_readable(&cluster, leader);
    }
}

#[test]
fn a_withheld_vote_is_reported_with_its_remedy() {
    let mut cluster = Cluster::start_three_nodes(&["--durability", "low"]);
    let (mut leader, stopped) = (cluster.leader(), cluster.follower());
    cluster.stop(stopped);
    // Retry: the marker stays relaxed for only two seconds, and on a loaded machine the kill may come later.
    eventually("a reboot of the leader with a relaxed marker", || {
        leader = cluster.leader();
        let is_written = cluster.try_run(leader, "SET k v") == Some(ok());
        cluster.pause(leader);
        match is_written && has_relaxed_marker(&cluster, leader) {
            true => cluster.simulate_reboot(leader),
            false => cluster.resume(leader),
        }
        !cluster.is_running(leader)
    });
    let other = 3 - leader - stopped;
    cluster.start(leader, &[]);
    std::thread::scope(|scope| {
        for node in [leader, other] {
            let cluster = &cluster;
            scope.spawn(move || {
                eventually("an error reply that names the setting", || {
                    let reply = cluster.try_run(node, "GET k");
                    matches!(reply, Some(Value::Error(text)) if text.contains(VOTE_AFTER_LOSS_SETTING))
                });
                eventually("the log names the cause", || {
                    cluster.output(node).contains("no leader can be elected")
                });
            });
        }
    });
    let mut status = Command::new(program());
    status.args(["status", &cluster.address(other)]);
    cluster.set_namespace(other, &mut status);
    let status = status.output().unwrap();
    let text = String::from_utf8_lossy(&status.stdout);
    let cause = format!("{}: does not vote", cluster.address(leader));
    assert!(
        text.contains(&cause) && text.contains(VOTE_AFTER_LOSS_SETTING),
        "{text}"
    );
    assert_eq!(status.status.code(), Some(4));

    cluster.stop(other);
    let dry_run = cluster.run_to_exit(other, &["--cluster-recover"]).output;
    let rebooted = format!("The rebooted nodes are {}.", cluster.address(leader));
    assert!(
        dry_run.contains(VOTE_AFTER_LOSS_SETTING) && dry_run.contains(&rebooted),
        "{dry_run}"
    );

    cluster.start(other, &[]);
    cluster.stop(leader);
    cluster.start(leader, &["--cluster-vote-after-loss", "yes"]);
    await_test_key_readable(&cluster, other);
}

/// The checkpoints were written before `min-durability` was set, so a restarted node learns the setting only by
/// replaying its log. The node accepts the write before that replay, while there is no leader yet.
#[test]
fn min_durability_applies_to_writes_that_wait_for_the_first_election() {
    let mut cluster = Cluster::start_three_nodes(&["--durability", "low"]);
    for node in 0..3 {
        assert_eq!(cluster.try_run(node, "SAVE"), Some(ok()));
    }
    assert_eq!(
        cluster.try_run(0, "CONFIG SET min-durability high"),
        Some(ok())
    );
    eventually("no marker is relaxed", || {
        (0..3).all(|node| !has_relaxed_marker(&cluster, node))
    });
    (0..3).for_each(|node| cluster.kill(node));
    cluster.start(0, &[]);
    let mut client = cluster.connect(0);
    let write = std::thread::spawn(move || while client.run("SET k v") != ok() {});
    cluster.start(1, &[]);
    eventually("the write to succeed", || write.is_finished());
    assert!(!has_relaxed_marker(&cluster, 0) && !has_relaxed_marker(&cluster, 1));
    write.join().unwrap();
}
