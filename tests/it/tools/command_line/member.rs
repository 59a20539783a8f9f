//! Tests of `quorate member`.

use crate::groups::{await_reply, expect_exit, run_tool, split_off};
use crate::kit::{Cluster, SMALL_LOG_ARGS, eventually, field, ok, program};

/// Runs `quorate member` against the node `server`, and checks its exit status and output. `@N` stands for the address
/// of node N.
fn expect_member(cluster: &Cluster, server: usize, line: &str, status: i32, part: &str) {
    let expand = |text: &str| {
        (0..cluster.node_count()).fold(text.to_string(), |text, node| {
            text.replace(&format!("@{node}"), &cluster.address(node))
        })
    };
    let line = expand(&format!("member {line} --server @{server}"));
    let exit = run_tool(cluster, program(), &Vec::from_iter(line.split(' ')));
    expect_exit(&exit, status, &[&expand(part)]);
}

#[test]
fn a_leader_is_replaced_and_a_removed_node_is_added_again() {
    let mut cluster = Cluster::on_loopback(4, &[]).with_cores(&[1, 3, 1, 2]);
    cluster.bootstrap(3);
    await_reply(&cluster, 0, "SET key value", "OK");
    expect_member(&cluster, 1, "transfer", 0, "is the leader");
    expect_member(&cluster, 1, "transfer @0", 0, "@0 is the leader");
    for node in [0, 1] {
        await_reply(
            &cluster,
            node,
            &format!("RAFT TRANSFER {}", cluster.address(0)),
            "OK",
        );
    }
    expect_member(&cluster, 1, "replace @0 @2", 1, "@2 was a voter already");
    expect_member(&cluster, 1, "replace @0 @3 --timeout 0", 1, "timed out");
    cluster.start(3, &["--join", &cluster.address(1), "--join-as", "learner"]);
    expect_member(&cluster, 0, "replace @0 @3", 0, "Voters left: 3");
    cluster.await_stop(0);
    await_reply(&cluster, 3, "GET key", "value");

    expect_member(
        &cluster,
        2,
        "remove @1 --keep-running",
        0,
        "failures that they tolerate: 0",
    );
    await_reply(&cluster, 1, "GET key", "-CLUSTERDOWN this node was removed");
    expect_member(&cluster, 2, "remove @1", 1, "@1 is not a member");
    expect_member(&cluster, 2, "add @1 --learner", 0, "is a learner");
    expect_member(&cluster, 2, "transfer @1", 1, "is not a voter");
    expect_member(&cluster, 2, "add @1", 0, "is a voter");
    await_reply(&cluster, 1, "WITH DURABILITY all SET key value", "OK");
    assert_eq!(cluster.raft_field(1, "raft_learners"), "");
}

#[test]
fn can_stop_refuses_while_another_voter_is_down() {
    let mut cluster = Cluster::on_loopback(3, &[]);
    let peers = cluster.peers(3);
    for (node, is_witness) in ["no", "no", "yes"].into_iter().enumerate() {
        cluster.start(node, &["--cluster-peers", &peers, "--witness", is_witness]);
    }
    expect_member(&cluster, 0, "can-stop --timeout 60", 0, "@0 can be stopped");
    expect_member(&cluster, 0, "replace @1 @2", 1, "@2 is a witness");
    cluster.kill(1);
    // This holds at once, even before the leader has noticed.
    for node in ["@0", "@2"] {
        expect_member(
            &cluster,
            0,
            &format!("can-stop {node}"),
            3,
            "must not be stopped",
        );
    }
    expect_member(&cluster, 1, "can-stop", 1, "Connection refused");
    cluster.start(1, &[]);
    expect_member(
        &cluster,
        2,
        "can-stop @0 --timeout 60",
        0,
        "@0 can be stopped",
    );
    cluster.stop(0);
    await_reply(&cluster, 1, "SET key value", "OK");
}

#[test]
fn a_dead_member_of_another_group_is_replaced() {
    let mut cluster = Cluster::on_loopback(5, &[]);
    cluster.start(0, &[]);
    cluster.connect(0);
    split_off(&mut cluster, 1..4, 8192);
    expect_member(&cluster, 0, "can-stop", 3, "@0 must not be stopped");
    expect_member(
        &cluster,
        0,
        "can-stop @3 --timeout 60",
        0,
        "@3 can be stopped",
    );
    cluster.kill(3);
    super::status::await_verdict(&cluster, 0, "degraded", &[("member_down", Some(3))]);
    expect_member(&cluster, 0, "add @4 --timeout 0", 1, "give --group");
    expect_member(&cluster, 0, "add @4 --group 7", 1, "no group 7");
    expect_member(
        &cluster,
        0,
        "replace @0 @1",
        1,
        "@1 is a member of group 8192",
    );
    cluster.start(4, &["--join", &cluster.address(1)]);
    expect_member(&cluster, 0, "replace @3 @4", 0, "so it was not shut down");
    expect_member(&cluster, 0, "transfer @4", 0, "@4 is the leader");
    super::status::await_verdict(&cluster, 0, "healthy", &[]);
}

#[test]
fn an_incoming_checkpoint_shows_its_bytes_percentage_and_remaining_time() {
    let mut cluster = Cluster::on_loopback(2, &SMALL_LOG_ARGS);
    cluster.start(0, &["--checkpoint-send-rate", "200kb"]);
    let mut leader = cluster.connect(0);
    for key in 0..100 {
        leader.run(&format!("SETRANGE {key} 100000 x"));
    }
    eventually("the log is purged", || {
        leader.run("SAVE") == ok() && cluster.raft_number(0, "raft_purged_index") > 0
    });
    cluster.start(1, &["--join", &cluster.address(0)]);
    let mut joining = cluster.connect(1);
    eventually("INFO shows the progress", || {
        let info = joining.run("INFO replication").text();
        let number = |name| field(&info, name).map_or(0.0, |text| text.parse().unwrap());
        (9e6..11e6).contains(&number("master_sync_total_bytes"))
            && (1.0..100.0).contains(&number("master_sync_perc"))
            && number("quorate_sync_remaining_ms") > 0.0
    });
    let mut add = super::quorate_command(
        "/".as_ref(),
        &format!(
            "member add {} --server {}",
            cluster.address(1),
            cluster.address(0)
        ),
    );
    cluster.set_namespace(0, &mut add);
    let output = tempfile::NamedTempFile::new().unwrap();
    let mut add = add
        .stdout(std::process::Stdio::null())
        .stderr(output.reopen().unwrap())
        .spawn()
        .unwrap();
    eventually("the tool shows the progress", || {
        std::fs::read_to_string(&output)
            .unwrap()
            .contains(" s left")
    });
    assert_eq!(leader.run("CONFIG SET checkpoint-send-rate 0"), ok());
    assert!(add.wait().unwrap().success());
    assert!(cluster.output(1).contains("receiving a checkpoint"));
    assert_eq!(
        cluster.info_field(1, "replication", "master_sync_in_progress"),
        "0"
    );
}
