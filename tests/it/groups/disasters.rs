//! Forced recoveries (`--cluster-recover`, which makes one surviving node the only member of its Raft group), and
//! groups that lose all their data. A *split* (`RAFT SPLIT`) moves the upper range of a group's slots to a new group.
//!
//! The keys `b`, `c` and `a` are in slots 3300, 7365 and 15495. A group's id is its first slot. Each recovery raises
//! the group's *epoch*, and a node that learns of a later epoch of its group is *fenced*: it exits, and can never serve
//! its data again. The *catalog* is the state that all groups share: users, functions, scripts and settings.

use std::process::Command;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use super::scope::GROUP_SCOPE;
use super::{
    add_learners, await_groups, await_healthy, await_log_message, await_reply, back_up,
    expect_exit, expect_replies, kill_and_wipe, recover, restore, run_status_tool, split_command,
    split_off,
};
use crate::kit::{
    Certificates, Cluster, TEST_TIMEOUT, bulk, eventually, format_reply, integer, ok, program,
};

const LIBRARY: &str = "#!lua name=lib\nredis.register_function('one', function() return 1 end)";
const SUPERSEDED_ERROR: &str = "without this node, which has the data of epoch";

/// Makes a node write a checkpoint, which persists all writes so far and the node's map of which group owns which
/// slots. Then stops the node.
fn checkpoint_and_stop(cluster: &mut Cluster, node: usize) {
    assert_eq!(cluster.try_run(node, "SET b 1"), Some(ok()));
    assert_eq!(cluster.try_run(node, "SAVE"), Some(ok()));
    cluster.stop(node);
    await_reply(cluster, 0, "GET b", "1");
}

/// Waits until `node` considers another group failed. From then on it probes that group's addresses, which keeps wiped
/// nodes at those addresses from bootstrapping a new cluster.
fn await_group_failure(cluster: &Cluster, node: usize) {
    eventually("the node reports a failed group", || {
        format_reply(&cluster.try_run(node, "CLUSTER INFO").unwrap()).contains("cluster_state:fail")
    });
}

fn join_as_voter(cluster: &mut Cluster, node: usize, member: usize) {
    cluster.start(node, &["--join", &cluster.address(member)]);
    eventually("the new node is a voter", || {
        let id = cluster.raft_field(node, "raft_node_id");
        let voters = cluster.raft_field(member, "raft_voters");
        voters.split(',').any(|voter| voter == id && !id.is_empty())
    });
}

/// Replaces the ACL user `old` with the user `new`, loads a function library, and changes a setting.
fn change_catalog(cluster: &Cluster, node: usize) {
    let mut client = cluster.connect(node);
    assert_eq!(
        client.call(&["FUNCTION", "LOAD", LIBRARY]).unwrap(),
        bulk("lib")
    );
    expect_replies(
        &mut client,
        &[
            ("ACL DELUSER old", ":1"),
            ("ACL SETUSER new", "OK"),
            ("CONFIG SET hash-max-listpack-entries 77", "OK"),
        ],
    );
}

fn await_changed_catalog(cluster: &Cluster, nodes: &[usize]) {
    for &node in nodes {
        await_reply(cluster, node, "ACL USERS", "[default new]");
        await_reply(cluster, node, "FCALL one 0", ":1");
        await_reply(
            cluster,
            node,
            "CONFIG GET hash-max-listpack-entries",
            "[hash-max-listpack-entries 77]",
        );
    }
}

/// Returns a cluster in which nodes 0 to 2 form group 0, node 3 is group 8192, and node 4 is group 4096. Node 2 is
/// stopped, and has missed the split that created group 4096.
fn cluster_with_a_missed_split() -> Cluster {
    set_up_missed_split(Cluster::on_loopback(5, GROUP_SCOPE))
}

fn set_up_missed_split(cluster: Cluster) -> Cluster {
    let mut cluster = cluster.with_cores(&[1, 1, 3, 1, 2]);
    cluster.bootstrap(3);
    split_off(&mut cluster, 3..4, 8192);
    expect_replies(
        &mut cluster.connect(2),
        &[("SET c old", "OK"), ("ACL SETUSER old", "OK")],
    );
    checkpoint_and_stop(&mut cluster, 2);
    split_off(&mut cluster, 4..5, 4096);
    expect_replies(&mut cluster.connect(1), &[("SET c new", "OK")]);
    change_catalog(&cluster, 1);
    await_changed_catalog(&cluster, &[3, 4]);
    cluster
}

#[test]
fn a_leader_that_crashes_right_after_a_split_restarts_knowing_the_new_group_without_a_quorum() {
    let mut cluster = Cluster::on_loopback(4, GROUP_SCOPE);
    cluster.bootstrap(2);
    add_learners(&mut cluster, 2..4);
    let leader = cluster.leader();
    for (node, options) in [(2, "SLOT 8192 FORCE"), (3, "SLOT 4096 FORCE")] {
        let line = split_command(&cluster, node..node + 1, options);
        await_reply(&cluster, leader, &line, "OK");
    }
    for node in [leader, 1 - leader, 2, 3] {
        cluster.kill(node);
    }
    cluster.start(leader, &[]);
    cluster.connect(leader);
    assert_eq!(cluster.info_field(leader, "cluster", "cluster_groups"), "3");
}

#[test]
fn a_recovered_node_learns_of_a_missed_split_and_its_old_group_is_fenced() {
    let mut cluster = cluster_with_a_missed_split();
    (0..2).for_each(|node| cluster.kill(node));
    let leader_line = format!(
        "Group 4096 has slots 4096-8191, and is led by {}.",
        cluster.address(4)
    );
    let dry_run = [
        "It will be group 0, with slots 0-4095.",
        &leader_line,
        "Group 8192 has slots 8192-16383, and is led by",
        "Users, functions and settings will be the newest of any group",
        "Nothing was changed.",
    ];
    expect_exit(&recover(&mut cluster, 2, ""), 0, &dry_run);
    expect_exit(
        &recover(&mut cluster, 2, "--yes"),
        0,
        &["the only member of its group"],
    );
    cluster.start(2, &[]);
    expect_replies(
        &mut cluster.connect(2),
        &[("GET c", "new"), ("SET c newer", "OK"), ("INCR b", ":2")],
    );
    await_reply(&cluster, 4, "GET c", "newer");
    await_changed_catalog(&cluster, &[2, 3, 4]);
    await_reply(&cluster, 3, "ACL DELUSER new", ":1");
    (2..5).for_each(|node| await_reply(&cluster, node, "ACL USERS", "[default]"));
    await_groups(&cluster, 3);
    await_healthy(&cluster, 4);
    expect_replies(&mut cluster.connect(2), &[("KEYS ?", "[b]")]);

    expect_exit(
        &recover(&mut cluster, 1, "--yes"),
        1,
        &["Group 0 is running"],
    );
    // Only the other groups can tell a pre-recovery member that its data is superseded. Pause them, so that node 0
    // keeps running.
    (3..5).for_each(|node| cluster.pause(node));
    cluster.start(0, &[]);
    let old = cluster.address(0);
    let refusal = format!("-ERR {old} has the data of epoch 0 of this group");
    await_reply(&cluster, 2, &format!("RAFT ADDPEER {old}"), &refusal);
    cluster.kill(0);
    (3..5).for_each(|node| cluster.resume(node));
    for _ in 0..2 {
        (0..2).for_each(|node| cluster.start(node, &[]));
        (0..2).for_each(|node| cluster.expect_failure(node, SUPERSEDED_ERROR));
    }
    cluster.wipe(0);
    join_as_voter(&mut cluster, 0, 2);
    expect_replies(
        &mut cluster.connect(0),
        &[("INCR b", ":3"), ("GET c", "newer")],
    );
}

#[test]
#[ignore = "takes long"]
fn a_stale_node_cannot_replace_a_recovered_group_that_lacks_a_quorum() {
    let mut cluster = cluster_with_a_missed_split();
    kill_and_wipe(&mut cluster, &[0]);
    cluster.kill(1);
    expect_exit(&recover(&mut cluster, 2, "--yes"), 0, &[]);
    cluster.start(2, &[]);
    join_as_voter(&mut cluster, 0, 2);
    await_groups(&cluster, 3);
    cluster.kill(0);
    eventually("the group has lost its quorum", || {
        cluster.raft_field(2, "raft_has_quorum") == "0"
    });
    (3..5).for_each(|node| await_group_failure(&cluster, node));
    let refusal = [
        "has continued without this node",
        "still runs with the current data of group 0",
    ];
    expect_exit(&recover(&mut cluster, 1, "--yes"), 1, &refusal);
}

#[test]
fn a_group_recovered_while_others_are_down_gives_back_their_slots_and_overwrites_their_catalog() {
    let mut cluster = cluster_with_a_missed_split();
    kill_and_wipe(&mut cluster, &[0, 1]);
    (3..5).for_each(|node| cluster.kill(node));
    let refusal = [
        "its leader is unreachable",
        "add --assume-down 8192",
        "Nothing was changed.",
    ];
    expect_exit(&recover(&mut cluster, 2, "--yes"), 1, &refusal);
    let expected = [
        "with slots 0-8191",
        "settings will be this node's, in all groups",
    ];
    expect_exit(
        &recover(&mut cluster, 2, "--yes --assume-down 8192"),
        0,
        &expected,
    );
    cluster.start(2, &[]);
    expect_replies(
        &mut cluster.connect(2),
        &[("GET c", "old"), ("ACL SETUSER later", "-UNCERTAIN")],
    );
    expect_exit(
        &run_status_tool(&cluster, 2),
        4,
        &["group 8192: no member answers"],
    );

    // On restart, node 4 replays the split that created its group. The recovered log of group 0 lacks that split.
    cluster.start(4, &[]);
    await_log_message(&cluster, 2, "group 4096 has the slots from 4096 on");
    await_reply(&cluster, 2, "GET c", "new");
    cluster.start(3, &[]);
    await_groups(&cluster, 3);
    for node in 2..5 {
        await_reply(&cluster, node, "ACL USERS", "[default later old]");
        await_reply(&cluster, node, "FCALL one 0", "-ERR Function not found");
    }
    await_healthy(&cluster, 3);
    expect_replies(&mut cluster.connect(3), &[("ACL DELUSER later", ":1")]);
    change_catalog(&cluster, 4);
    await_changed_catalog(&cluster, &[2, 3, 4]);
}

#[test]
fn a_recovered_group_learns_of_a_missed_split_from_a_third_group_and_cannot_split_those_slots_again()
 {
    let mut cluster = cluster_with_a_missed_split();
    // The checkpoint persists node 3's map of the groups.
    assert_eq!(cluster.try_run(3, "SAVE"), Some(ok()));
    kill_and_wipe(&mut cluster, &[0, 1]);
    (3..5).for_each(|node| cluster.kill(node));
    expect_exit(
        &recover(&mut cluster, 2, "--yes --assume-down 8192"),
        0,
        &["with slots 0-8191"],
    );
    cluster.start(2, &[]);
    cluster.start(0, &["--join", &cluster.address(2), "--join-as", "learner"]);
    await_reply(&cluster, 0, "GET b", "1");
    // Either split would take the key `c` away from group 4096, which node 2 does not know about.
    let splits = ["SLOT 4096 FORCE", "SLOT 6000 FORCE"]
        .map(|options| split_command(&cluster, 0..1, options));
    for line in &splits {
        expect_replies(
            &mut cluster.connect(2),
            &[(line, "-TRYAGAIN group 8192 has not answered")],
        );
    }
    cluster.start(3, &[]);
    await_log_message(&cluster, 2, "group 4096 has the slots from 4096 on");
    await_reply(&cluster, 2, &splits[1], "-ERR SLOT must be from 1 to 4095");
    cluster.start(4, &[]);
    await_reply(&cluster, 0, "GET c", "new");
    await_reply(
        &cluster,
        0,
        &split_command(&cluster, 0..1, "SLOT 3000 FORCE"),
        "OK",
    );
    await_groups(&cluster, 4);
    expect_replies(&mut cluster.connect(4), &[("INCR b", ":2")]);
}

#[test]
fn a_group_known_only_from_the_assume_down_flag_blocks_unforced_splits_and_regains_its_slots_on_return()
 {
    let mut cluster = Cluster::on_loopback(3, &[]).with_cores(&[1, 3, 1]);
    cluster.bootstrap(1);
    add_learners(&mut cluster, 1..2);
    eventually("the learner knows the cluster's id", || {
        cluster.raft_field(1, "raft_cluster_id") == cluster.raft_field(0, "raft_cluster_id")
    });
    expect_replies(&mut cluster.connect(1), &[("SET a old", "OK")]);
    checkpoint_and_stop(&mut cluster, 1);
    split_off(&mut cluster, 2..3, 8192);
    expect_replies(&mut cluster.connect(0), &[("SET a new", "OK")]);
    kill_and_wipe(&mut cluster, &[0]);
    cluster.stop(2);
    expect_exit(
        &recover(&mut cluster, 1, "--yes --assume-down 8192"),
        0,
        &["can confirm group 8192", "If it returns as their owner"],
    );
    cluster.start(1, &[]);
    cluster.start(0, &["--join", &cluster.address(1), "--join-as", "learner"]);
    await_reply(&cluster, 0, "GET a", "old");
    // Check the refusal both before and after a restart from a checkpoint.
    for _ in 0..2 {
        let split = split_command(&cluster, 0..1, "SLOT 8192");
        await_reply(&cluster, 0, &split, "-ERR group 8192 has been missing");
        assert_eq!(cluster.try_run(1, "SAVE"), Some(ok()));
        cluster.kill(1);
        cluster.start(1, &[]);
    }

    cluster.start(2, &[]);
    await_log_message(&cluster, 1, "group 8192 has the slots from 8192 on");
    await_reply(&cluster, 0, "GET a", "new");
    await_reply(
        &cluster,
        1,
        &split_command(&cluster, 0..1, "SLOT 3000"),
        "OK",
    );
    await_groups(&cluster, 3);
    expect_replies(&mut cluster.connect(2), &[("INCR b", ":2")]);
}

#[test]
fn status_reports_a_differing_catalog_until_the_group_catches_up() {
    let Some(mut cluster) = Cluster::with_network(3, &["--protected-mode", "no"]) else {
        return;
    };
    cluster.bootstrap(1);
    split_off(&mut cluster, 1..2, 8192);
    // The third network namespace runs no node. The status tool runs there, from where it can reach both groups.
    let status = || {
        let mut command = Command::new(program());
        cluster.set_namespace(2, command.args(["status", &cluster.address(0)]));
        let finished = command.output().unwrap();
        (
            finished.status.code(),
            String::from_utf8(finished.stdout).unwrap(),
        )
    };
    cluster.network().partition(0, 1);
    expect_replies(
        &mut cluster.connect(0),
        &[("ACL SETUSER new", "-UNCERTAIN")],
    );
    await_group_failure(&cluster, 0);
    let (code, output) = status();
    let problem = "group 8192: its users, functions, scripts or settings differ";
    assert!(
        code == Some(3) && output.contains(problem),
        "{code:?}: {output}"
    );

    cluster.network().heal();
    await_reply(&cluster, 1, "ACL USERS", "[default new]");
    eventually("a healthy cluster", || status().0 == Some(0));
}

#[test]
#[ignore = "takes long"]
fn a_group_with_a_witness_is_recovered_over_tls() {
    let certificates = Certificates::new();
    let tls = certificates.server_args(0);
    let mut args = vec!["--tls-cluster", "yes"];
    args.extend(tls.iter().map(String::as_str));
    let mut cluster = Cluster::on_loopback(4, &args);
    let peers = cluster.peers(3);
    for (node, witness) in ["no", "no", "yes"].into_iter().enumerate() {
        cluster.start(node, &["--cluster-peers", &peers, "--witness", witness]);
    }
    cluster.await_writable_voters(3);
    add_learners(&mut cluster, 3..4);
    checkpoint_and_stop(&mut cluster, 1);
    await_reply(
        &cluster,
        0,
        &split_command(&cluster, 3..4, "SLOT 8192 FORCE"),
        "OK",
    );
    expect_replies(&mut cluster.connect(0), &[("SET a new", "OK")]);
    kill_and_wipe(&mut cluster, &[0]);
    let expected = ["a witness, is reachable", "group 0, with slots 0-8191"];
    expect_exit(&recover(&mut cluster, 1, "--yes"), 0, &expected);
    cluster.start(1, &[]);
    expect_replies(&mut cluster.connect(1), &[("GET a", "new")]);
    cluster.expect_failure(2, SUPERSEDED_ERROR);
    cluster.wipe(2);
    join_as_voter(&mut cluster, 0, 1);
    cluster.start(2, &["--join", &cluster.address(1), "--witness", "yes"]);
    eventually("three voters", || {
        cluster.raft_field(1, "raft_voters").split(',').count() == 3
    });
    await_healthy(&cluster, 3);
    expect_replies(&mut cluster.connect(3), &[("INCR b", ":2")]);
}

#[test]
#[ignore = "takes long"]
fn a_recovered_node_that_missed_the_first_split_finds_the_new_group() {
    let mut cluster = Cluster::on_loopback(5, &[]).with_cores(&[1, 1, 1, 2, 1]);
    cluster.bootstrap(3);
    expect_replies(&mut cluster.connect(2), &[("SET a old", "OK")]);
    checkpoint_and_stop(&mut cluster, 2);
    split_off(&mut cluster, 3..5, 8192);
    expect_replies(&mut cluster.connect(1), &[("SET a new", "OK")]);
    kill_and_wipe(&mut cluster, &[0, 1]);
    await_group_failure(&cluster, 3);
    expect_exit(
        &recover(&mut cluster, 2, "--yes"),
        0,
        &["It will be group 0, with slots 0-8191."],
    );
    cluster.start(2, &[]);
    expect_replies(&mut cluster.connect(2), &[("GET a", "new")]);
    await_groups(&cluster, 2);

    // Now the new group loses its quorum.
    expect_replies(
        &mut cluster.connect(3),
        &[("GET a", "new"), ("INCR b", ":2")],
    );
    (3..5).for_each(|node| cluster.kill(node));
    expect_exit(
        &recover(&mut cluster, 3, "--as-group 0"),
        1,
        &["has the data of group 8192"],
    );
    expect_exit(
        &recover(&mut cluster, 3, "--yes"),
        0,
        &["group 8192, with slots 8192-16383."],
    );
    cluster.start(3, &[]);
    await_reply(&cluster, 2, "GET a", "new");
    // Node 4's first queries to the other group get no response, and without a quorum it does not replay its log. It
    // must still be fenced once that group is back.
    cluster.stop(2);
    cluster.start(4, &[]);
    await_log_message(&cluster, 4, "no leader");
    cluster.start(2, &[]);
    cluster.expect_failure(4, SUPERSEDED_ERROR);
    cluster.wipe(4);
    join_as_voter(&mut cluster, 4, 3);
    expect_replies(
        &mut cluster.connect(4),
        &[("APPEND a er", ":5"), ("INCR b", ":3")],
    );
    await_healthy(&cluster, 2);
}

/// Runs `action` while a client increments `key` through `node`. Every increment must succeed.
fn run_during_increments(
    cluster: &mut Cluster,
    node: usize,
    key: &str,
    action: impl FnOnce(&mut Cluster),
) {
    let mut client = cluster.endpoint(node).open(TEST_TIMEOUT).unwrap();
    let line = format!("INCR {key}");
    let mut count = client.run(&line).int();
    std::thread::scope(|scope| {
        let (_running, finished) = mpsc::channel::<()>();
        scope.spawn(move || {
            while finished.recv_timeout(Duration::from_millis(20)) == Err(RecvTimeoutError::Timeout)
            {
                count += 1;
                assert_eq!(client.run(&line), integer(count));
            }
        });
        action(cluster);
    });
}

fn recover_as_group_flags(cluster: &Cluster, group: u16, live_node: usize) -> String {
    format!(
        "--as-group {group} --join {} --yes",
        cluster.address(live_node)
    )
}

#[test]
fn a_wiped_first_group_does_not_bootstrap_a_second_cluster_and_can_be_restored_from_a_backup() {
    let mut cluster = Cluster::on_loopback(3, &[]).with_cores(&[2, 1, 1]);
    let folder = tempfile::tempdir().unwrap();
    cluster.bootstrap(2);
    split_off(&mut cluster, 2..3, 8192);
    expect_replies(
        &mut cluster.connect(1),
        &[("SET b saved", "OK"), ("ACL SETUSER old", "OK")],
    );
    await_reply(&cluster, 0, "GET b", "saved");
    back_up(&cluster, program(), folder.path());
    expect_replies(&mut cluster.connect(1), &[("SET b lost", "OK")]);
    change_catalog(&cluster, 1);
    await_changed_catalog(&cluster, &[2]);
    run_during_increments(&mut cluster, 2, "a", |cluster| {
        kill_and_wipe(cluster, &[0, 1]);
        await_group_failure(cluster, 2);
        let peers = cluster.peers(2);
        (0..2).for_each(|node| cluster.start(node, &["--cluster-peers", &peers]));
        for node in 0..2 {
            await_log_message(cluster, node, "so it does not bootstrap another");
        }
        // This `SET` waits for a leader before it fails. It waits longer than a bootstrap would take, so the failure
        // shows that there was none.
        let refusal = cluster.try_run(0, "SET a 0").unwrap();
        assert!(refusal.is_error(""), "{refusal:?}");
        assert_eq!(cluster.raft_field(1, "raft_voters"), "");
        kill_and_wipe(cluster, &[0, 1]);
        for _ in 0..2 {
            cluster.start(0, &[]);
            cluster.expect_failure(0, "but it has bootstrapped another");
        }

        cluster.wipe(0);
        restore(cluster, 0, folder.path(), &["--slots", "0-8191"]);
        let flags = recover_as_group_flags(cluster, 0, 2);
        expect_exit(
            &recover(cluster, 0, &flags),
            0,
            &["It will be group 0, with slots 0-8191."],
        );
        cluster.start(0, &[]);
        join_as_voter(cluster, 1, 0);
        await_groups(cluster, 2);
    });
    (0..3).for_each(|node| await_reply(&cluster, node, "GET b", "saved"));
    assert_eq!(cluster.try_run(1, "GET a"), cluster.try_run(2, "GET a"));
    await_changed_catalog(&cluster, &[0, 1, 2]);
    await_healthy(&cluster, 1);
}

#[test]
#[ignore = "takes long"]
fn a_lost_group_is_restored_from_a_backup_taken_before_its_split() {
    let mut cluster = Cluster::on_loopback(4, GROUP_SCOPE).with_cores(&[1, 3, 1, 1]);
    let folder = tempfile::tempdir().unwrap();
    cluster.bootstrap(1);
    expect_replies(
        &mut cluster.connect(0),
        &[
            ("SET a 1", "OK"),
            ("SET b 1", "OK"),
            ("SET c 1", "OK"),
            ("ACL SETUSER old", "OK"),
        ],
    );
    back_up(&cluster, program(), folder.path());
    split_off(&mut cluster, 3..4, 8192);
    split_off(&mut cluster, 1..3, 4096);
    expect_replies(
        &mut cluster.connect(0),
        &[("SET a 2", "OK"), ("SET c 2", "OK")],
    );
    change_catalog(&cluster, 0);
    run_during_increments(&mut cluster, 0, "b", |cluster| {
        kill_and_wipe(cluster, &[1, 2]);
        await_group_failure(cluster, 0);
        let flags = recover_as_group_flags(cluster, 4096, 3);
        restore(cluster, 1, folder.path(), &["--slots", "4096-8000"]);
        let refusal = "restored with slots 4096-8000, but group 4096 has slots 4096-8191";
        expect_exit(&recover(cluster, 1, &flags), 1, &[refusal]);
        cluster.wipe(1);

        // Two nodes are restored by mistake. Only the one with the higher address may stay; the other is fenced.
        restore(
            cluster,
            1,
            folder.path(),
            &["--slots", "4096-8000", "--allow-partial"],
        );
        restore(cluster, 2, folder.path(), &[]);
        for node in 1..3 {
            expect_exit(
                &recover(cluster, node, &flags),
                0,
                &["It will be group 4096, with slots 4096-8191."],
            );
        }
        let [fenced, kept] = match cluster.address(1) < cluster.address(2) {
            true => [1, 2],
            false => [2, 1],
        };
        (1..3).for_each(|node| cluster.start(node, &[]));
        cluster.expect_failure(fenced, SUPERSEDED_ERROR);
        cluster.wipe(fenced);
        join_as_voter(cluster, fenced, kept);
        await_groups(cluster, 3);
    });
    for node in 0..4 {
        await_reply(&cluster, node, "GET c", "1");
        expect_replies(&mut cluster.connect(node), &[("GET a", "2")]);
    }
    expect_replies(&mut cluster.connect(1), &[("KEYS ?", "[c]")]);
    await_changed_catalog(&cluster, &[0, 1, 2, 3]);
    await_healthy(&cluster, 2);
}

fn cluster_with_a_missed_split_at_version_2() -> Cluster {
    let mut cluster = Cluster::on_loopback(5, &[]);
    cluster.set_env_var(Some(("QUORATE_SPEAKS", "2")));
    let mut cluster = set_up_missed_split(cluster);
    assert_eq!(cluster.raft_number(0, "raft_cluster_version"), 2);
    kill_and_wipe(&mut cluster, &[0, 1]);
    cluster
}

#[test]
#[ignore = "takes long"]
fn a_recovery_at_cluster_version_2_releases_the_slots_of_a_missed_split_and_catalogs_converge() {
    let mut cluster = cluster_with_a_missed_split_at_version_2();
    cluster.set_env_var(None);
    expect_exit(
        &recover(&mut cluster, 2, "--yes"),
        0,
        &["group 0, with slots 0-4095"],
    );
    cluster.start(2, &[]);
    expect_replies(
        &mut cluster.connect(2),
        &[("GET c", "new"), ("ACL DELUSER old", ":1")],
    );
    (2..5).for_each(|node| await_reply(&cluster, node, "ACL USERS", "[default]"));
    await_groups(&cluster, 3);
    await_healthy(&cluster, 4);
    assert_eq!(cluster.raft_number(2, "raft_cluster_version"), 2);
}

#[test]
#[ignore = "takes long"]
fn status_reports_overlapping_slots_after_a_recovery_with_assume_down_at_cluster_version_2() {
    let mut cluster = cluster_with_a_missed_split_at_version_2();
    (3..5).for_each(|node| cluster.kill(node));
    expect_exit(
        &recover(&mut cluster, 2, "--yes --assume-down 8192"),
        0,
        &["reset change feed consumers"],
    );
    (2..5).for_each(|node| cluster.start(node, &[]));
    let overlap = "groups 0 and 4096 both serve slots 4096-8191";
    for node in 2..5 {
        eventually(overlap, || {
            run_status_tool(&cluster, node).output.contains(overlap)
        });
    }
    expect_exit(&run_status_tool(&cluster, 2), 4, &[overlap]);
}
