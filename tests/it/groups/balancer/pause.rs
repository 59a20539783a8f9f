//! `CLIENT PAUSE` and `CLIENT UNPAUSE`.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use super::{four_nodes, three_nodes};
use crate::groups::scope::expect_next;
use crate::groups::{await_reply, expect_replies, group_nodes};
use crate::kit::{Cluster, Connection, Value, eventually, for_each_core_count, ok};

const PAUSE: (&str, &str) = ("CLIENT PAUSE 600000 WRITE", "OK");
const UNPAUSE: (&str, &str) = ("CLIENT UNPAUSE", "OK");

/// Sends `line` on a new connection, and waits until the node holds it.
fn held(cluster: &Cluster, node: usize, line: &str) -> Connection {
    let mut connection = cluster.connect(node);
    let list = format!(
        "CLIENT LIST FLAGS b ID {}",
        connection.run("CLIENT ID").int()
    );
    connection.send(format!("{line}\r\n").as_bytes()).unwrap();
    await_reply(cluster, node, &list, "id=");
    connection
}

/// Pauses repeatedly while each of `writers` sends its pipeline in a loop. No write may fail, or run during a pause.
fn pause_under_load(writers: Vec<(Connection, &[&str])>, controls: &mut [Connection]) {
    let (is_done, rounds) = (&AtomicBool::new(false), &AtomicU64::new(0));
    thread::scope(|scope| {
        let spawn = |(mut writer, lines): (Connection, _)| {
            scope.spawn(move || {
                while !is_done.load(Ordering::Relaxed) {
                    let replies = writer.pipeline::<&str>(lines).unwrap();
                    assert!(!replies.iter().any(|one| one.is_error("")), "{replies:?}");
                    rounds.fetch_add(1, Ordering::Relaxed);
                }
            })
        };
        let writers = Vec::from_iter(writers.into_iter().map(spawn));
        let mut changes = Vec::new();
        for round in 0..8 {
            let enough = rounds.load(Ordering::Relaxed) + 20;
            eventually("the writers make progress", || {
                rounds.load(Ordering::Relaxed) > enough
                    || writers.iter().any(|one| one.is_finished())
            });
            let count = controls.len();
            let paused = controls[round % count].run(PAUSE.0);
            let before = controls[round % count].run("MGET a b d e f");
            thread::sleep(Duration::from_millis(100));
            let after = controls[(round + 1) % count].run("MGET a b d e f");
            let unpaused = controls[(round + 2) % count].run(UNPAUSE.0);
            changes.push(([paused, before, unpaused], [ok(), after, ok()]));
        }
        is_done.store(true, Ordering::Relaxed);
        for (seen, expected) in changes {
            assert_eq!(seen, expected);
        }
    });
}

const PIPELINES: [&[&str]; 4] = [
    &["INCR a", "INCR b", "INCR a"],
    &["MULTI", "INCR d", "INCR f", "EXEC"],
    &["EVAL redis.call('incr',KEYS[1]) 1 e"],
    &["RPUSH {b}list x", "BLPOP {b}list 0", "INCR b"],
];

#[test]
fn nothing_changes_after_the_reply_and_no_write_fails() {
    let cluster = four_nodes();
    let writers = (0..4).map(|node| (cluster.connect(node), PIPELINES[node]));
    let mut controls = Vec::from_iter((0..4).map(|node| cluster.connect(node)));
    pause_under_load(writers.collect(), &mut controls);
}

#[test]
fn nothing_changes_after_the_reply_of_a_single_node() {
    for_each_core_count(|server| {
        let connect = || Connection::open(server.port(), crate::kit::TEST_TIMEOUT).unwrap();
        let writers = PIPELINES.map(|lines| (connect(), lines));
        pause_under_load(writers.into(), &mut [connect()]);
        let mut client = connect();
        client
            .send(b"CLIENT PAUSE 600000 WRITE\r\nSET late 1\r\n")
            .unwrap();
        expect_next(&mut client, &["OK"]);
        expect_replies(&mut connect(), &[("GET late", "nil"), UNPAUSE]);
        expect_next(&mut client, &["OK"]);
    });
}

#[test]
fn the_pause_outlasts_a_stopped_node_an_election_and_a_restart() {
    let mut cluster = three_nodes(&[]);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let (mut control, mut late) = (cluster.connect(leader), cluster.connect(follower));
    expect_replies(&mut late, &[("SET k old", "OK")]);
    cluster.pause(follower);
    late.send(b"SET k late\r\n").unwrap();
    expect_replies(&mut control, &[PAUSE]);
    cluster.resume(follower);
    let digest = control.run("DEBUG DIGEST");

    cluster.kill(leader);
    cluster.start(leader, &[]);
    cluster.await_loaded(leader);
    let expect_no_change = || {
        for node in 0..3 {
            await_reply(&cluster, node, "GET k", "old");
            assert_eq!(cluster.connect(node).run("DEBUG DIGEST"), digest);
        }
    };
    // The reads make each node apply the pause. Before that, it would send a write and get it refused.
    expect_no_change();
    let mut writers = Vec::from_iter((0..3).map(|node| held(&cluster, node, "INCR n")));
    expect_no_change();
    await_reply(&cluster, leader, UNPAUSE.0, "OK");
    (writers.iter_mut()).for_each(|writer| expect_next(writer, &[":"]));
    // The stopped node has held the write, or sent it before it knew of the pause.
    let reply = late.reply().unwrap();
    let has_run = cluster.connect(leader).run("GET k").text() == "late";
    assert_eq!(has_run, reply == ok(), "{reply:?}");
}

#[test]
fn no_key_expires_and_the_pause_ends_by_itself() {
    let cluster = four_nodes();
    let mut subscriber = cluster.connect(0);
    expect_replies(
        &mut subscriber,
        &[
            ("CONFIG SET notify-keyspace-events Ex", "OK"),
            ("SUBSCRIBE __keyevent@0__:expired", "[sub"),
        ],
    );
    let mut control = cluster.connect(1);
    let expiring = [("SET a 1 EX 3", "OK"), ("SET b 1 EX 3", "OK"), PAUSE];
    expect_replies(&mut control, &expiring);
    await_reply(&cluster, 1, "EXISTS a b", ":0");
    thread::sleep(Duration::from_millis(500));
    assert!(subscriber.is_quiet());
    expect_replies(&mut control, &[UNPAUSE]);
    expect_next(&mut subscriber, &["[message", "[message"]);

    expect_replies(&mut control, &[("CLIENT PAUSE 300 ALL", "OK")]);
    for node in 0..4 {
        expect_replies(&mut cluster.connect(node), &[("MSET a 1 b 1", "OK")]);
    }
}

#[test]
fn a_pause_of_all_commands_holds_reads_and_can_be_ended() {
    let cluster = three_nodes(&[]);
    let mut readers = Vec::from_iter((0..3).map(|node| cluster.connect(node)));
    let mut control = cluster.connect(2);
    expect_replies(&mut readers[0], &[("CLIENT PAUSE 600000", "OK")]);
    for reader in &mut readers {
        reader.send(b"GET k\r\n").unwrap();
    }
    thread::sleep(Duration::from_millis(300));
    assert!(readers.iter().all(Connection::is_quiet));
    expect_replies(&mut control, &[("HELLO 2", "["), UNPAUSE]);
    for reader in &mut readers {
        assert_eq!(reader.reply().unwrap(), Value::Nil);
    }
}

#[test]
fn the_pause_is_refused_while_a_group_is_down() {
    let mut cluster = four_nodes();
    let mut control = cluster.connect(group_nodes(&cluster, 0)[0]);
    for node in group_nodes(&cluster, 8192) {
        cluster.kill(node);
    }
    let refused = (
        PAUSE.0,
        "-CLUSTERDOWN the cluster is not paused: group 8192",
    );
    expect_replies(&mut control, &[refused, ("SET b 1", "OK")]);
}

#[test]
fn below_cluster_version_5_the_pause_is_that_of_one_node() {
    let cluster = three_nodes(&["--cluster-version-max", "4"]);
    expect_replies(&mut cluster.connect(0), &[PAUSE]);
    let mut writer = held(&cluster, 0, "INCR n");
    expect_replies(&mut cluster.connect(1), &[("INCR n", ":1")]);
    expect_replies(&mut cluster.connect(0), &[UNPAUSE]);
    expect_next(&mut writer, &[":2"]);
}
