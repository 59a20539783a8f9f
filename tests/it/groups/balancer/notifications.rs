//! `notify-keyspace-events`, and other settings as a second connection sees them.

use super::{four_nodes, three_nodes};
use crate::groups::scope::expect_next;
use crate::groups::{await_reply, expect_replies};
use crate::kit::{Cluster, Connection, for_each_core_count};

const GET: &str = "CONFIG GET notify-keyspace-events";

fn subscriber(cluster: &Cluster, node: usize) -> Connection {
    let mut connection = cluster.connect(node);
    expect_replies(&mut connection, &[("SUBSCRIBE __keyevent@0__:set", "[sub")]);
    connection
}

fn event(key: &str) -> String {
    format!("[message __keyevent@0__:set {key}]")
}

fn await_classes(cluster: &Cluster, classes: &str) {
    for node in 0..cluster.node_count() {
        cluster.await_loaded(node);
        let expected = format!("[notify-keyspace-events {classes}]");
        await_reply(cluster, node, GET, &expected);
    }
}

#[test]
fn the_setting_holds_on_every_node_when_it_is_acknowledged() {
    let cluster = four_nodes();
    let mut subscribers = Vec::from_iter((0..4).map(|node| subscriber(&cluster, node)));
    let mut clients = Vec::from_iter((0..4).map(|node| cluster.connect(node)));
    for round in 0..8 {
        let set = format!("CONFIG SET notify-keyspace-events E$ maxmemory-samples 1{round}");
        expect_replies(&mut clients[round % 4], &[(&set, "OK")]);
        for key in ["a", "b"].map(|tag| format!("{{{tag}}}{round}")) {
            clients[(round + 1) % 4].run(&format!("SET {key} v"));
            (subscribers.iter_mut()).for_each(|one| expect_next(one, &[&event(&key)]));
        }
        let off = ["CONFIG", "SET", "notify-keyspace-events", ""];
        let samples = format!("[maxmemory-samples 1{round}]");
        assert_eq!(clients[round % 4].call(&off).unwrap().text(), "OK");
        for client in &mut clients {
            let unnotified = ("MSET a 1 b 1", "OK");
            expect_replies(
                client,
                &[
                    (GET, "[notify-keyspace-events ]"),
                    ("CONFIG GET maxmemory-samples", &samples),
                    unnotified,
                ],
            );
        }
    }
}

#[test]
fn a_node_that_catches_up_applies_the_setting_at_its_log_position() {
    let mut cluster = three_nodes(&[]);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let mut late = subscriber(&cluster, follower);
    cluster.pause(follower);
    let lines = ["SET a 1", "CONFIG SET notify-keyspace-events E$", "SET b 1"];
    cluster.connect(leader).pipeline(&lines).unwrap();
    cluster.resume(follower);
    expect_next(&mut late, &[&event("b")]);
}

#[test]
fn a_pipelined_write_is_notified_on_a_single_node() {
    for_each_core_count(|server| {
        let mut subscriber = server.client();
        subscriber.run("SUBSCRIBE __keyevent@0__:set");
        let mut client = server.client();
        client.send("SET a 1\r\nCONFIG SET notify-keyspace-events E$\r\nSET b 1\r\n");
        assert_eq!(subscriber.reply().elements()[2].text(), "b");
    });
}

#[test]
fn the_classes_of_the_nodes_outlast_the_rise_of_the_cluster_version() {
    let args = [
        "--cluster-version-max",
        "4",
        "--notify-keyspace-events",
        "Eg",
    ];
    let mut cluster = three_nodes(&args);
    await_classes(&cluster, "gE");
    expect_replies(
        &mut cluster.connect(1),
        &[
            ("CONFIG SET notify-keyspace-events E$", "OK"),
            (GET, "[notify-keyspace-events $E]"),
        ],
    );
    expect_replies(
        &mut cluster.connect(2),
        &[(GET, "[notify-keyspace-events gE]")],
    );
    let mut subscribed = subscriber(&cluster, 1);
    for node in 0..3 {
        let mut client = cluster.connect(node);
        expect_replies(&mut client, &[("CONFIG SET cluster-version-max 5", "OK")]);
        client.run("SET a 1");
        expect_next(&mut subscribed, &[&event("a")]);
    }
    await_classes(&cluster, "g$E");

    // An unchanged line undoes no `CONFIG SET`, but an edited one applies.
    cluster
        .connect(0)
        .run("CONFIG SET notify-keyspace-events Kx");
    for (line, expected) in [("Eg", "xK"), ("Kl", "lK")] {
        cluster.stop(2);
        let args = [
            "--cluster-version-max",
            "5",
            "--notify-keyspace-events",
            line,
        ];
        cluster.start(2, &args);
        cluster.await_writable_voters(3);
        await_classes(&cluster, expected);
    }
}
