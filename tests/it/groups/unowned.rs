//! After a Raft group is split, each of the two groups drops its *unowned* keys: those whose slots now belong to the
//! other group.

use std::ops::Range;

use super::scope::GROUP_SCOPE;
use super::{
    HIGH_SLOT_TAG, LOW_SLOT_TAG, add_learners, await_groups, expect_replies, group_digest,
    split_command,
};
use crate::kit::{Cluster, SMALL_LOG_ARGS, TEST_TIMEOUT, Value, command, ok};

/// The number of keys in each half of the slot range: enough that a kill can interrupt their deletion.
const KEYS_PER_HALF: i64 = 30_000;

/// Writes `count` keys to each half of the slots, spread over the shards.
fn write_keys_in_both_halves(cluster: &Cluster, count: i64) {
    let mut connection = cluster.connect(cluster.leader());
    expect_replies(&mut connection, &[("DEL kit:alive", ":1")]);
    let mut written = [0, 0];
    for tag in 0.. {
        let key = format!("{{{tag}}}");
        let slot = connection.run(&format!("CLUSTER KEYSLOT {key}")).int();
        let half = &mut written[usize::from(slot >= 8192)];
        if *half < count {
            let pairs: Vec<String> = (0..1000).map(|n| format!("{key}{n} {n}")).collect();
            assert_eq!(connection.run(&format!("MSET {}", pairs.join(" "))), ok());
            *half += 1000;
        }
        if written == [count; 2] {
            return;
        }
    }
}

/// Polls `DBSIZE` until it returns a number that satisfies `accepts`.
fn await_dbsize(cluster: &Cluster, node: usize, accepts: impl Fn(i64) -> bool) -> i64 {
    cluster.poll_until_some(
        &format!("the expected DBSIZE on node {node}"),
        |cluster| match cluster.try_run(node, "DBSIZE")? {
            Value::Int(keys) => Some(keys).filter(|keys| accepts(*keys)),
            _ => None,
        },
    )
}

/// Checks that each of a group's `nodes` has `keys` keys, that their data is identical, and that none has detected
/// divergence.
fn expect_identical_replicas(cluster: &Cluster, nodes: Range<usize>, keys: i64) {
    for node in nodes.clone() {
        assert_eq!(await_dbsize(cluster, node, |_| true), keys, "node {node}");
        assert_eq!(cluster.raft_field(node, "raft_digest_alarm"), "0");
        assert_eq!(
            group_digest(cluster, node),
            group_digest(cluster, nodes.start)
        );
    }
}

#[test]
fn dropping_unowned_keys_survives_a_leader_crash_and_restarts() {
    let mut cluster =
        Cluster::on_loopback(4, &[GROUP_SCOPE, &SMALL_LOG_ARGS].concat()).with_cores(&[2, 1, 3, 2]);
    cluster.bootstrap(3);
    write_keys_in_both_halves(&cluster, KEYS_PER_HALF);
    let leader = cluster.leader();
    add_learners(&mut cluster, 3..4);
    await_dbsize(&cluster, 3, |keys| keys == 2 * KEYS_PER_HALF);
    let line = split_command(&cluster, 3..4, "SLOT 8192 FORCE");
    let (mut admin, mut watching) = (cluster.connect(leader), cluster.connect(leader));
    let words: Vec<&str> = line.split(' ').collect();
    admin.send(&command(&words)).unwrap();
    let started = std::time::Instant::now();
    while watching.run("DBSIZE").int() == 2 * KEYS_PER_HALF {
        assert!(started.elapsed() < TEST_TIMEOUT, "{:?}", admin.reply());
    }
    for node in [leader, 3] {
        cluster.kill(node);
    }
    // The survivors drop keys that the killed nodes will still have when they restart.
    await_dbsize(&cluster, (leader + 1) % 3, |keys| keys < 2 * KEYS_PER_HALF);
    for node in [leader, 3] {
        cluster.start(node, &[]);
    }
    await_groups(&cluster, 2);
    expect_identical_replicas(&cluster, 0..3, KEYS_PER_HALF);
    expect_identical_replicas(&cluster, 3..4, KEYS_PER_HALF);

    // Replaying the log drops the keys again.
    (0..4).for_each(|node| cluster.kill(node));
    (0..4).for_each(|node| cluster.start(node, &[]));
    await_groups(&cluster, 2);
    let (low, high) = (
        format!("INCR {LOW_SLOT_TAG}"),
        format!("INCR {HIGH_SLOT_TAG}"),
    );
    expect_replies(&mut cluster.connect(0), &[(&low, ":1"), (&high, ":1")]);
    expect_identical_replicas(&cluster, 0..3, KEYS_PER_HALF + 1);
    expect_identical_replicas(&cluster, 3..4, KEYS_PER_HALF + 1);
}

#[test]
fn a_member_that_was_down_during_a_split_drops_unowned_keys_on_restart() {
    let mut cluster = Cluster::on_loopback(4, GROUP_SCOPE).with_cores(&[1, 2, 2, 1]);
    cluster.bootstrap(3);
    write_keys_in_both_halves(&cluster, 5000);
    let (leader, absent) = (cluster.leader(), cluster.follower());
    add_learners(&mut cluster, 3..4);
    cluster.kill(absent);
    let line = split_command(&cluster, 3..4, "SLOT 8192 FORCE");
    expect_replies(&mut cluster.connect(leader), &[(&line, "OK")]);
    await_groups(&cluster, 2);
    cluster.start(absent, &[]);
    await_groups(&cluster, 2);
    expect_identical_replicas(&cluster, 0..3, 5000);
}

#[test]
fn at_cluster_version_2_unowned_keys_are_dropped_through_the_log() {
    let mut cluster = Cluster::on_loopback(3, &[]).with_cores(&[2]);
    let (peers, first) = (cluster.peers(2), cluster.address(0));
    let old = Some(("QUORATE_SPEAKS", "2"));
    let bootstrap_args = ["--cluster-peers", &peers, "--expect", "2"];
    cluster.start(0, &bootstrap_args);
    cluster.start_with_env_var(1, &bootstrap_args, old);
    cluster.await_writable_voters(2);
    write_keys_in_both_halves(&cluster, 5000);
    let leader = cluster.leader();
    cluster.start_with_env_var(2, &["--join", &first, "--join-as", "learner"], old);
    await_dbsize(&cluster, 2, |keys| keys == 10_000);
    let line = split_command(&cluster, 2..3, "SLOT 8192 FORCE");
    expect_replies(&mut cluster.connect(leader), &[(&line, "OK")]);
    await_groups(&cluster, 2);
    for node in 0..3 {
        assert_eq!(cluster.raft_field(node, "raft_cluster_version"), "2");
    }
    expect_identical_replicas(&cluster, 0..2, 5000);
    expect_identical_replicas(&cluster, 2..3, 5000);
}
