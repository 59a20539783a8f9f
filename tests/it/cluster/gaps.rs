//! A subscriber gets every message, or is disconnected and counted.

use std::io::ErrorKind;

use crate::kit::{
    Cluster, Connection, PATIENCE, SMALL, Server, Value, command, eventually, field, integer, ok,
    shown,
};

const UNLIMITED: [&str; 2] = ["--client-output-buffer-limit", "pubsub 0 0 0"];
const MESSAGE_BYTES: usize = 100_000;

fn subscriber(mut wire: Connection, line: &str) -> Connection {
    assert!(matches!(wire.ask(line), Value::Array(_)), "{line}");
    wire
}

/// Publishes numbered messages in one pipeline. Answers how many heard each.
fn burst(mut publisher: Connection, count: usize) -> Vec<i64> {
    let mut writer = publisher.stream().try_clone().unwrap();
    std::thread::scope(|scope| {
        scope.spawn(move || {
            for number in 0..count {
                let text = format!("{number} {}", "x".repeat(MESSAGE_BYTES));
                std::io::Write::write_all(&mut writer, &command(&["PUBLISH", "news", &text]))
                    .unwrap();
            }
        });
        (0..count)
            .map(|_| publisher.reply().unwrap().int())
            .collect()
    })
}

/// Reads numbered messages until `count` have come, or the connection is closed. Answers how many came.
fn read_in_order(subscriber: &mut Connection, count: usize) -> usize {
    for number in 0..count {
        match subscriber.reply() {
            Ok(message) => {
                let text = message.elements().last().unwrap().bytes();
                assert!(
                    text.starts_with(format!("{number} ").as_bytes()),
                    "a gap at {number}"
                );
            }
            Err(error) => {
                let is_timeout =
                    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut);
                assert!(!is_timeout, "still connected after {number} messages");
                return number;
            }
        }
    }
    count
}

fn counter(cluster: &Cluster, node: usize, name: &str) -> u64 {
    cluster.info(node, "stats", name).parse().unwrap()
}

#[test]
fn a_burst_arrives_whole_on_other_nodes() {
    const COUNT: usize = 2500;
    let mut cluster = Cluster::together(3, 1, &UNLIMITED).with_cores(&[1, 3, 1]);
    cluster.begin(3);
    std::thread::scope(|scope| {
        for node in [1, 2] {
            let mut news = subscriber(cluster.connect(node), "SUBSCRIBE news");
            scope.spawn(move || assert_eq!(read_in_order(&mut news, COUNT), COUNT));
        }
        assert_eq!(burst(cluster.connect(0), COUNT).len(), COUNT);
    });
    assert_eq!(counter(&cluster, 0, "pubsub_dropped_messages"), 0);
}

#[test]
fn what_a_stalled_node_misses_disconnects_its_subscribers() {
    const COUNT: usize = 1500;
    let mut cluster = Cluster::together(3, 3, &UNLIMITED);
    cluster.begin(3);
    let (origin, stalled) = (cluster.leader(), cluster.follower());
    let mut missing =
        ["SUBSCRIBE news", "PSUBSCRIBE n*"].map(|line| subscriber(cluster.connect(stalled), line));
    let mut unaffected = subscriber(cluster.connect(stalled), "SUBSCRIBE other");
    cluster.pause(stalled);
    assert_eq!(burst(cluster.connect(origin), COUNT), [0; COUNT]);
    cluster.resume(stalled);
    for subscriber in &mut missing {
        assert!(read_in_order(subscriber, COUNT) < COUNT);
    }
    assert_eq!(shown(&unaffected.ask("PING")), "[pong ]");
    assert!(counter(&cluster, origin, "pubsub_dropped_messages") > 0);
    assert_eq!(counter(&cluster, stalled, "pubsub_gap_disconnections"), 2);
}

#[test]
fn what_a_partition_loses_disconnects_its_subscribers() {
    let Some(mut cluster) = Cluster::apart(3, 1, &[]) else {
        return;
    };
    cluster.begin(3);
    let (origin, cut_off) = (cluster.leader(), cluster.follower());
    let mut missing = subscriber(cluster.connect(cut_off), "SUBSCRIBE news");
    cluster.network().isolate(cut_off);
    let mut publisher = cluster.connect(origin);
    assert_eq!(publisher.ask("PUBLISH news lost"), integer(0));
    eventually("the drop", || {
        counter(&cluster, origin, "pubsub_dropped_messages") > 0
    });
    let mut later = subscriber(cluster.connect(cut_off), "SUBSCRIBE news");
    cluster.network().heal();
    assert_eq!(read_in_order(&mut missing, 1), 0);
    eventually("the node is counted again", || {
        publisher.ask("PUBLISH news again") == integer(1)
    });
    assert_eq!(shown(&later.reply().unwrap()), "[message news again]");
}

/// A snapshot takes the place of entries whose scripts have published.
#[test]
fn a_snapshot_disconnects_the_subscribers_of_its_node() {
    let Some(mut cluster) = Cluster::apart(3, 1, &SMALL) else {
        return;
    };
    cluster.begin(3);
    let (leader, behind) = (cluster.leader(), cluster.follower());
    let mut missing = subscriber(cluster.connect(behind), "SUBSCRIBE news");
    cluster.network().isolate(behind);
    let mut wire = cluster.connect(leader);
    wire.call(&["EVAL", "redis.call('publish', 'news', '0 ')", "0"])
        .unwrap();
    let (index, filler) = (
        cluster.number(leader, "raft_applied_index"),
        "x".repeat(100_000),
    );
    eventually("the log is purged", || {
        assert_eq!(wire.call(&["SET", "filler", &filler]).unwrap(), ok());
        cluster.number(leader, "raft_purged_index") > index
    });
    cluster.network().heal();
    assert_eq!(read_in_order(&mut missing, 1), 0);
    assert_eq!(counter(&cluster, behind, "pubsub_gap_disconnections"), 1);
}

/// Neither a script nor a notification can wait for room.
#[test]
fn what_one_command_cannot_buffer_disconnects_its_subscribers() {
    const COUNT: usize = 1000;
    for cores in [1, 5] {
        let settings = [&UNLIMITED[..], &["--notify-keyspace-events", "Eg"]].concat();
        let server = Server::start(cores, &settings);
        let connect = || Connection::open(server.port(), PATIENCE).unwrap();
        let mut unaffected = subscriber(connect(), "SUBSCRIBE other");
        for (channel, calls) in [
            ("news", "redis.call('publish', 'news', text)"),
            (
                "__keyevent@0__:del",
                "redis.call('set', text, 1) redis.call('del', text)",
            ),
        ] {
            let mut missing =
                [(); 4].map(|()| subscriber(connect(), &format!("SUBSCRIBE {channel}")));
            let script = format!(
                "for i = 0, {COUNT} - 1 do local text = i .. ' ' .. ('x'):rep({MESSAGE_BYTES}) {calls} end"
            );
            assert_eq!(connect().call(&["EVAL", &script, "0"]).unwrap(), Value::Nil);
            for subscriber in &mut missing {
                assert!((1..COUNT).contains(&read_in_order(subscriber, COUNT)));
            }
        }
        assert_eq!(shown(&unaffected.ask("PING")), "[pong ]");
        let stats = connect().ask("INFO stats").text();
        assert_eq!(field(&stats, "pubsub_gap_disconnections"), Some("8"));
        assert_ne!(field(&stats, "pubsub_dropped_messages"), Some("0"));
    }
}
