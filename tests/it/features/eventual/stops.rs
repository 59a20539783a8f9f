//! Orderly stops, restarts and changes of the membership lose nothing of an eventual database.

use std::process::Command;

use crate::kit::{Cluster, Connection, Value, bulk, eventually, integer, ok, program};

use super::nodes::await_reply_on_all;
use super::{EVENTUAL_ARGS, select_eventual_database};

/// Copying this many values of a megabyte takes over a second.
const LARGE_KEYS: i64 = 60;

fn connect(cluster: &Cluster, node: usize) -> Connection {
    select_eventual_database(cluster.connect(node))
}

fn start_nodes(count: usize, voters: usize, args: &[&str]) -> Cluster {
    let args = [&EVENTUAL_ARGS[..], args].concat();
    let cores = Vec::from_iter([3, 1, 4].into_iter().cycle().take(count));
    let mut cluster = Cluster::on_loopback(count, &args).with_cores(&cores);
    cluster.bootstrap(voters);
    cluster
}

fn fill(cluster: &Cluster, voters: usize) {
    let mut all = Vec::from_iter((0..voters).map(|node| connect(cluster, node)));
    let value = "x".repeat(1_000_000);
    for key in 0..LARGE_KEYS {
        assert_eq!(
            all[0].call(&["SET", &key.to_string(), &value]).unwrap(),
            ok()
        );
    }
    await_reply_on_all(&mut all, "DBSIZE", &integer(LARGE_KEYS));
}

/// Runs `quorate member` against `node`, and expects success.
fn member(cluster: &Cluster, node: usize, words: &[&str]) {
    let mut command = Command::new(program());
    cluster.set_namespace(node, &mut command);
    command.arg("member").args(words);
    command.args(["--timeout", "120", "--server", &cluster.address(node)]);
    let output = command.output().unwrap();
    assert!(output.status.success(), "{words:?}: {output:?}");
}

#[test]
fn can_stop_waits_until_the_others_have_the_data() {
    let mut cluster = start_nodes(3, 3, &[]);
    fill(&cluster, 3);
    for node in [2, 1, 0] {
        member(&cluster, node, &["can-stop"]);
        for other in (0..3).filter(|other| *other != node) {
            assert_eq!(
                cluster.info_field(other, "eventual", "eventual_loading"),
                "0"
            );
        }
        cluster.kill(node);
        cluster.start(node, &[]);
    }
    for node in 0..3 {
        assert_eq!(connect(&cluster, node).run("DBSIZE"), integer(LARGE_KEYS));
    }
}

/// With two voters, the manual's rolling restart has no `can-stop`.
#[test]
fn a_stopping_node_completes_the_copy_of_one_that_is_loading() {
    let mut cluster = start_nodes(2, 2, &[]);
    fill(&cluster, 2);
    for node in [1, 0] {
        cluster.stop(node);
        cluster.start(node, &[]);
        eventually("it is a member again", || {
            cluster.try_run(node, "SET ready 1") == Some(ok())
        });
    }
    for node in 0..2 {
        assert_eq!(connect(&cluster, node).run("DBSIZE"), integer(LARGE_KEYS));
    }
}

#[test]
fn two_stopping_nodes_leave_their_data_with_the_third() {
    let mut cluster = start_nodes(3, 3, &[]);
    fill(&cluster, 3);
    cluster.kill(2);
    cluster.start(2, &[]);
    cluster.run_once_loaded(2, "GET ready");
    (0..2).for_each(|node| cluster.signal(node, libc::SIGTERM));
    (0..2).for_each(|node| cluster.await_stop(node));
    assert_eq!(connect(&cluster, 2).run("DBSIZE"), integer(LARGE_KEYS));
}

#[test]
fn a_loading_node_does_not_take_its_databases_for_empty() {
    let mut cluster = start_nodes(3, 3, &[]);
    fill(&cluster, 3);
    cluster.kill(2);
    cluster.start(2, &[]);
    cluster.run_once_loaded(2, "GET ready");
    let reply = cluster.connect(2).run("CONFIG SET eventual-databases 15");
    assert!(reply.is_error("ERR CONFIG SET failed"), "{reply:?}");
    assert_eq!(connect(&cluster, 2).run("DBSIZE"), integer(LARGE_KEYS));
}

#[test]
fn replacing_the_only_member_keeps_its_data() {
    let mut cluster = start_nodes(2, 1, &[]);
    fill(&cluster, 1);
    let (old, new) = (cluster.address(0), cluster.address(1));
    cluster.start(1, &["--join", &old]);
    member(&cluster, 0, &["replace", &old, &new, "--keep-running"]);
    cluster.kill(0);
    assert_eq!(connect(&cluster, 1).run("DBSIZE"), integer(LARGE_KEYS));
}

/// Only the stop sends anything, because the interval is a minute.
#[test]
fn an_orderly_stop_sends_every_kind_of_write() {
    let mut cluster = start_nodes(3, 3, &["--eventual-sync-ms", "60000"]);
    let mut stays = connect(&cluster, 1);
    let (mut first, mut second) = (connect(&cluster, 0), connect(&cluster, 2));
    let sets = Vec::from_iter((0..30_000).map(|n| format!("SET key:{n} {n:0200}")));
    for lines in sets.chunks(1000) {
        first.pipeline(lines).unwrap();
    }
    let lines = ["INCRBY count 5", "SELECT 15", "SET flushed 1"];
    first.pipeline(&lines).unwrap();
    cluster.stop(0);
    assert_eq!(stays.run("DBSIZE"), integer(30_001));
    let lines = [
        "DEL key:0",
        "EXPIRE key:1 1000",
        "INCR count",
        "SELECT 15",
        "FLUSHDB",
    ];
    second.pipeline(&lines).unwrap();
    second.send(b"SHUTDOWN\r\n").unwrap();
    cluster.await_stop(2);
    let expected = Value::Array(vec![Value::Nil, bulk("6")]);
    assert_eq!(stays.run("MGET key:0 count"), expected);
    assert!(stays.run("TTL key:1").int() > 0);
    stays.run("SELECT 15");
    await_reply_on_all(&mut [stays], "DBSIZE", &integer(0));
}

#[test]
fn a_node_that_restarts_alone_knows_its_eventual_databases() {
    let mut cluster = start_nodes(3, 3, &[]);
    let checkpoint_index = || cluster.raft_number(0, "raft_checkpoint_index");
    eventually("the first setting causes a checkpoint", || {
        checkpoint_index() > 0
    });
    let first = checkpoint_index();
    let words = ["CONFIG", "SET", "eventual-databases", "13 14"];
    assert_eq!(cluster.connect(0).call(&words).unwrap(), ok());
    eventually("the second one does too", || checkpoint_index() > first);
    (0..3).for_each(|node| cluster.kill(node));
    cluster.start(0, &[]);
    let mut connection = connect(&cluster, 0);
    for db in [13, 14] {
        connection.run(&format!("SELECT {db}"));
        assert_eq!(connection.run("SET page x"), ok());
    }
    connection.run("SELECT 15");
    assert!(connection.run("SET page x").is_error("CLUSTERDOWN"));
}

#[test]
fn a_removed_member_serves_nothing_until_it_is_back_and_current() {
    let cluster = start_nodes(3, 3, &[]);
    let mut all = [0, 2].map(|node| connect(&cluster, node));
    all[1].run("SET session ada");
    await_reply_on_all(&mut all, "GET session", &bulk("ada"));
    let [stays, leaves] = &mut all;
    member(
        &cluster,
        0,
        &["remove", &cluster.address(2), "--keep-running"],
    );
    eventually("it knows", || {
        leaves.run("GET session").text().contains("removed")
    });
    for line in ["SET other 1", "DBSIZE", "EVAL return 1 session"] {
        assert!(leaves.run(line).text().contains("removed"), "{line}");
    }
    assert_eq!(stays.run("DEL session"), integer(1));
    member(&cluster, 0, &["add", &cluster.address(2)]);
    eventually("it serves again", || {
        let reply = leaves.run("GET session");
        assert_ne!(reply, bulk("ada"));
        reply == Value::Nil
    });
}
