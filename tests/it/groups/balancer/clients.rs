//! `CLIENT ID`, `LIST`, `KILL`, `UNBLOCK` and `TRACKING .. REDIRECT`.

use std::collections::BTreeSet;

use super::{four_nodes, three_nodes};
use crate::groups::scope::expect_next;
use crate::groups::{await_reply, expect_replies};
use crate::kit::{Cluster, Connection, eventually, format_reply, integer, ok};

fn named(cluster: &Cluster, node: usize, name: &str) -> (Connection, i64) {
    let mut connection = cluster.connect(node);
    assert_eq!(connection.run(&format!("CLIENT SETNAME {name}")), ok());
    let id = connection.run("CLIENT ID").int();
    (connection, id)
}

fn listed_ids(connection: &mut Connection, filter: &str) -> BTreeSet<i64> {
    let list = connection.run(&format!("CLIENT LIST {filter}")).text();
    let id = |line: &str| line[3..line.find(' ').unwrap()].parse().unwrap();
    let ids = BTreeSet::from_iter(list.lines().map(id));
    assert_eq!(ids.len(), list.lines().count(), "{list}");
    ids
}

#[track_caller]
fn expect_closed(connection: &mut Connection) {
    let error = connection.reply().unwrap_err().kind();
    let timeouts = [std::io::ErrorKind::WouldBlock, std::io::ErrorKind::TimedOut];
    assert!(!timeouts.contains(&error), "it is still open");
}

#[test]
fn every_node_lists_unblocks_and_kills_the_clients_of_all() {
    let cluster = four_nodes();
    let mut workers = Vec::from_iter((0..12).map(|one| named(&cluster, one % 4, "worker")));
    let ids = BTreeSet::from_iter(workers.iter().map(|(_, id)| *id));
    assert!(ids.len() == 12 && ids.iter().all(|id| *id < 1 << 53));
    for node in 0..4 {
        let mut control = cluster.connect(node);
        eventually("every node is known", || {
            listed_ids(&mut control, "NAME worker") == ids
        });
        let own = workers.iter().skip(node).step_by(4).map(|(_, id)| *id);
        assert_eq!(
            listed_ids(&mut control, "NAME worker LOCAL yes"),
            own.collect()
        );
        assert_eq!(control.run("CLIENT INFO").text().lines().count(), 1);
        for ((worker, id), key) in workers.iter_mut().zip(["a", "b", "a"].repeat(4)) {
            worker
                .send(format!("BLPOP {key} 0\r\n").as_bytes())
                .unwrap();
            await_reply(&cluster, node, &format!("CLIENT UNBLOCK {id} ERROR"), ":1");
            expect_next(worker, &["-UNBLOCKED"]);
        }
    }

    let (mut control, _) = named(&cluster, 0, "worker");
    let [by_id, by_address] = [1, 2].map(|index| workers[index].1);
    let line = control.run(&format!("CLIENT LIST ID {by_address}")).text();
    let address = line.split(' ').nth(1).unwrap().strip_prefix("addr=");
    expect_replies(
        &mut control,
        &[
            (&format!("CLIENT KILL ID {by_id} LOCAL yes"), ":0"),
            (&format!("CLIENT KILL ID {by_id}"), ":1"),
            (&format!("CLIENT KILL {}", address.unwrap()), "OK"),
            ("CLIENT KILL NAME worker LOCAL maybe", "-ERR syntax"),
            ("CLIENT KILL 127.0.0.1:1", "-ERR No such client"),
        ],
    );
    (workers[1..=2].iter_mut()).for_each(|(worker, _)| expect_closed(worker));
    eventually("they are gone", || {
        listed_ids(&mut control, "NAME worker").len() == 11
    });
    assert_eq!(control.run("CLIENT KILL NAME worker"), integer(10));
    (workers.iter_mut()).for_each(|(worker, _)| expect_closed(worker));
}

#[test]
fn a_node_that_is_down_is_left_out_and_reuses_no_id() {
    let mut cluster = three_nodes(&[]);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let (mut control, own) = named(&cluster, leader, "one");
    let (_other, before) = named(&cluster, follower, "one");
    cluster.pause(follower);
    for _ in 0..3 {
        assert_eq!(listed_ids(&mut control, "NAME one"), [own].into());
    }
    expect_replies(&mut control, &[("CLIENT UNBLOCK 1", ":0")]);
    cluster.resume(follower);
    eventually("the node is listed again", || {
        listed_ids(&mut control, "NAME one") == [own, before].into()
    });
    cluster.kill(follower);
    assert_eq!(listed_ids(&mut control, "NAME one"), [own].into());
    cluster.start(follower, &[]);
    cluster.await_loaded(follower);
    let (_other, after) = named(&cluster, follower, "one");
    assert!(after.abs_diff(before) > 1000, "{before} {after}");
}

/// A RESP2 subscriber of invalidations on one node, and a RESP3 client on another that redirects to it.
fn redirected(cluster: &Cluster, [target, source]: [usize; 2]) -> [Connection; 2] {
    let (mut target, id) = named(cluster, target, "target");
    expect_replies(&mut target, &[("SUBSCRIBE __redis__:invalidate", "[sub")]);
    let mut tracker = cluster.connect(source);
    tracker.run("HELLO 3");
    let tracking = format!("CLIENT TRACKING ON REDIRECT {id}");
    eventually("the target is found", || tracker.run(&tracking) == ok());
    assert_eq!(tracker.run("CLIENT GETREDIR"), integer(id));
    [target, tracker]
}

/// A node also invalidates all keys when it opens an event stream, or misses its leader for a moment.
fn await_invalidation(target: &mut Connection, keys: &str) {
    let awaited = [keys, "nil"].map(|keys| format!("[message __redis__:invalidate {keys}]"));
    while !awaited.contains(&format_reply(&target.reply().unwrap())) {}
}

#[test]
fn invalidations_are_redirected_to_any_node() {
    let cluster = four_nodes();
    for nodes in [[0, 1], [1, 2], [1, 3], [3, 0]] {
        let [mut target, mut tracker] = redirected(&cluster, nodes);
        let mut writer = cluster.connect(2);
        for round in 0..6 {
            let key = format!("{{{}}}{round}", ["a", "b"][round % 2]);
            tracker.run(&format!("GET {key}"));
            writer.run(&format!("INCR {key}"));
            await_invalidation(&mut target, &format!("[{key}]"));
        }
        writer.run("FLUSHALL");
        await_invalidation(&mut target, "nil");

        drop(target);
        eventually("the target is gone", || {
            listed_ids(&mut writer, "NAME target").is_empty()
        });
        writer.run("FLUSHALL");
        expect_next(&mut tracker, &[">[tracking-redir-broken"]);
        expect_replies(
            &mut writer,
            &[("CLIENT TRACKING ON REDIRECT 7", "-ERR The client ID")],
        );
    }
}

#[test]
fn a_target_is_disconnected_if_it_could_miss_invalidations() {
    let mut cluster = three_nodes(&[]);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let [mut target, _tracker] = redirected(&cluster, [leader, follower]);
    cluster.pause(follower);
    expect_closed(&mut target);
    cluster.resume(follower);
    let [mut target, _tracker] = redirected(&cluster, [leader, follower]);
    cluster.kill(follower);
    // The node may have flushed its clients' caches while it was catching up.
    assert!(target.read_to_end().is_ok());
}

#[test]
fn a_script_is_killed_through_a_node_of_another_group() {
    let cluster = four_nodes();
    let [first, second] = [0, 8192].map(|id| crate::groups::group_nodes(&cluster, id)[0]);
    let mut looping = cluster.connect(second);
    looping
        .send(b"EVAL_RO \"while true do end\" 1 a\r\n")
        .unwrap();
    await_reply(&cluster, first, "SCRIPT KILL", "OK");
    assert!(looping.reply().unwrap().is_error("ERR Script killed"));
}
