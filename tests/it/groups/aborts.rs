//! Aborting a `RAFT SPLIT` when the new Raft group does not start, and the handling of nodes that a split has moved to
//! another group. A split turns learners into a new group, whose id is the first hash slot that it takes over.

use super::scope::GROUP_SCOPE;
use super::{
    add_learners, await_groups, await_healthy, await_log_message, await_reply, back_up,
    expect_exit, expect_replies, kill_and_wipe, restore, run_status_tool, split_command, split_off,
};
use crate::api::http::{EventStream, HttpClient};
use crate::kit::{Cluster, Connection, command, eventually, format_reply, free_port, ok, program};

const NO_SPLIT_ERROR: &str = "-ERR no split is waiting";
const ABORTED_ERROR: &str = "-ERR the split was aborted before the new group started";

/// Starts a learner of node 0's group that crashes at `failpoint`.
fn add_crashing_learner(cluster: &mut Cluster, node: usize, failpoint: &str) {
    let args = ["--join", &cluster.address(0), "--join-as", "learner"];
    cluster.start_with_env_var(node, &args, Some(("QUORATE_KILL_AT", failpoint)));
    await_reply(cluster, node, "DBSIZE", ":");
}

/// Sends `RAFT SPLIT` through node `via`, and waits until the last of the learners `nodes` crashes at its failpoint.
/// Returns the connection on which the reply will arrive.
fn start_split_and_await_crash(
    cluster: &mut Cluster,
    via: usize,
    nodes: std::ops::Range<usize>,
    slot: u16,
) -> Connection {
    let line = split_command(cluster, nodes.clone(), &format!("SLOT {slot} FORCE"));
    let mut admin = cluster.connect(via);
    admin
        .send(&command(&line.split(' ').collect::<Vec<_>>()))
        .unwrap();
    cluster.expect_failure(nodes.end - 1, "");
    admin
}

/// The change feed events that have no key, such as splits, each with its log index. Reads the feed up to the first
/// change of the key named `last`.
fn keyless_events(client: &HttpClient) -> Vec<(u64, String)> {
    let (mut events, mut found) = (EventStream::open(client, "/v1/changes?from=1"), Vec::new());
    loop {
        let (_, index, data) = events.next();
        for change in data["changes"].as_array().unwrap() {
            match change["key"].as_str() {
                None => found.push((index, change["event"].as_str().unwrap().into())),
                Some("last") => return found,
                Some(_) => {}
            }
        }
    }
}

#[test]
fn an_aborted_first_split_leaves_one_group_and_can_be_retried() {
    let mut cluster = Cluster::on_loopback(4, GROUP_SCOPE).with_cores(&[3, 2, 1, 1]);
    let http = HttpClient::in_namespace_of(&cluster.endpoint(0), free_port());
    let (peers, port) = (cluster.peers(2), http.port.to_string());
    let with_feed = [
        "--cluster-peers",
        &peers,
        "--change-feed-size",
        "1mb",
        "--http-port",
        &port,
    ];
    cluster.start(0, &with_feed);
    cluster.start(1, &with_feed[..2]);
    cluster.await_writable_voters(2);
    let follower = 1 - cluster.leader();
    let mut client = cluster.connect(follower);
    expect_replies(
        &mut client,
        &[("MSET a 1 b 1", "OK"), ("RAFT SPLIT ABORT", NO_SPLIT_ERROR)],
    );

    // Node 2 starts the new group, which has no quorum without node 3.
    add_learners(&mut cluster, 2..3);
    add_crashing_learner(&mut cluster, 3, "fork");
    let mut admin = start_split_and_await_crash(&mut cluster, follower, 2..4, 8192);
    eventually("the new group to form", || {
        cluster.info_field(2, "cluster", "cluster_group") == "8192"
            && cluster.info_field(follower, "cluster", "cluster_split_undecided") == "1"
    });
    let removal = format_reply(&client.run(&format!("RAFT REMOVEPEER {}", cluster.address(3))));
    assert!(
        removal.contains("is leaving for group 8192") && removal.contains("RAFT SPLIT ABORT"),
        "{removal}"
    );
    expect_exit(
        &run_status_tool(&cluster, follower),
        4,
        &["a split waits for the new group"],
    );
    expect_replies(
        &mut client,
        &[
            ("INCR b", ":2"),
            ("MSET a 0 b 0", "-CROSSSLOT"),
            ("RAFT SPLIT ABORT", "OK"),
            ("RAFT SPLIT ABORT", NO_SPLIT_ERROR),
        ],
    );
    assert!(format_reply(&admin.reply().unwrap()).starts_with(ABORTED_ERROR));
    await_reply(&cluster, follower, "MGET a b", "[1 2]");
    expect_replies(&mut client, &[("MSET a 3 last 3", "OK")]);
    let exit_message = "the split that named this node for group 8192 was aborted";
    cluster.expect_failure(2, exit_message);
    cluster.start(2, &[]);
    cluster.expect_failure(2, exit_message);

    let events = keyless_events(&http);
    let names: Vec<&str> = events.iter().map(|(_, name)| &name[..]).collect();
    assert_eq!(names, ["split:8192", "split-aborted:8192"]);
    // Restart twice: first replaying the log, then loading the checkpoint that `SAVE` wrote.
    for _ in 0..2 {
        (0..2).for_each(|node| cluster.kill(node));
        cluster.start(0, &with_feed);
        cluster.start(1, &[]);
        for node in 0..2 {
            await_reply(&cluster, node, "MGET a b", "[3 2]");
            assert_eq!(cluster.try_run(node, "SAVE"), Some(ok()));
        }
        assert_eq!(keyless_events(&http), events);
    }
    await_groups(&cluster, 1);
    await_healthy(&cluster, 1);
    let folder = tempfile::tempdir().unwrap();
    back_up(&cluster, program(), folder.path());
    (2..4).for_each(|node| cluster.wipe(node));
    restore(&cluster, 3, folder.path(), &[]);
    cluster.start(3, &[]);
    await_reply(&cluster, 3, "MGET a b", "[3 2]");
    kill_and_wipe(&mut cluster, &[3]);

    split_off(&mut cluster, 2..4, 8192);
    for node in 0..4 {
        expect_replies(
            &mut cluster.connect(node),
            &[("GET a", "3"), ("GET b", "2")],
        );
    }
}

#[test]
fn a_split_is_aborted_when_its_new_group_does_not_start_in_time() {
    let mut cluster = Cluster::on_loopback(3, GROUP_SCOPE).with_cores(&[2, 1, 1]);
    cluster.bootstrap(1);
    split_off(&mut cluster, 1..2, 8192);
    expect_replies(&mut cluster.connect(1), &[("SET c 1", "OK")]);
    add_crashing_learner(&mut cluster, 2, "fork");
    let mut admin = start_split_and_await_crash(&mut cluster, 0, 2..3, 4096);
    expect_replies(
        &mut cluster.connect(1),
        &[("INCR a", ":1"), ("INCR b", ":1")],
    );
    assert!(format_reply(&admin.reply().unwrap()).starts_with(ABORTED_ERROR));
    await_log_message(
        &cluster,
        0,
        "split aborted because the new group has not started",
    );
    expect_replies(&mut cluster.connect(1), &[("INCR c", ":2")]);
    expect_replies(
        &mut cluster.connect(0),
        &[("INCR c", ":3"), ("MSET b 0 c 0", "-CROSSSLOT")],
    );
    await_groups(&cluster, 2);
    await_healthy(&cluster, 1);
    assert_eq!(cluster.try_run(0, "SAVE"), Some(ok()));
}

#[test]
fn a_committed_split_cannot_be_aborted() {
    let mut cluster = Cluster::on_loopback(2, &[]);
    cluster.bootstrap(1);
    expect_replies(&mut cluster.connect(0), &[("SET a 1", "OK")]);
    add_crashing_learner(&mut cluster, 1, "slots-given");
    let _admin = start_split_and_await_crash(&mut cluster, 0, 1..2, 8192);
    // The error depends on whether the learner has been removed yet.
    let refusal = format_reply(&cluster.try_run(0, "RAFT SPLIT ABORT").unwrap());
    assert!(
        refusal.starts_with(NO_SPLIT_ERROR) || refusal.contains("has its slots"),
        "{refusal}"
    );
    cluster.kill(0);
    (0..2).for_each(|node| cluster.start(node, &[]));
    await_groups(&cluster, 2);
    expect_replies(&mut cluster.connect(0), &[("INCR a", ":2")]);
    expect_replies(&mut cluster.connect(1), &[("KEYS ?", "[a]")]);
}

#[test]
fn a_voter_removed_from_a_split_off_group_does_not_rejoin_the_original_group() {
    let mut cluster = Cluster::on_loopback(3, &[]);
    cluster.bootstrap(1);
    split_off(&mut cluster, 1..3, 8192);
    let (parent, address) = (cluster.address(0), cluster.address(2));
    let old_args = ["--join", &parent, "--join-as", "learner"];
    await_reply(&cluster, 1, &format!("RAFT REMOVEPEER {address}"), "OK");
    eventually("the old group learns of the removal", || {
        !format_reply(&cluster.try_run(0, "CLUSTER NODES").unwrap()).contains(&address)
    });
    cluster.kill(2);
    cluster.start(2, &old_args);
    await_log_message(&cluster, 2, "add it again with RAFT ADDPEER");
    assert_eq!(cluster.raft_field(0, "raft_learners"), "");
    let refusal = format!("-ERR {address} has the data of group 8192");
    // While gossip still spreads an older report that lists the node, the refusal names that membership instead.
    await_reply(&cluster, 0, &format!("RAFT ADDPEER {address}"), &refusal);

    kill_and_wipe(&mut cluster, &[2]);
    cluster.start(2, &old_args);
    await_log_message(&cluster, 2, "has left for group 8192 in a split");
    assert_eq!(cluster.raft_field(0, "raft_learners"), "");
    expect_replies(
        &mut cluster.connect(0),
        &[(&format!("RAFT ADDPEER {address}"), "OK")],
    );
    await_reply(&cluster, 2, "KEYS *", "[");
    await_groups(&cluster, 2);
    assert_eq!(
        cluster.info_field(2, "cluster", "cluster_group_slots"),
        "0-8191"
    );
}
