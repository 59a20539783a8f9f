//! A subscriber never misses a message silently: it either receives every message, or is disconnected. `INFO stats`
//! counts these disconnections.

use std::io::ErrorKind;
use std::time::Duration;

use crate::kit::{
    Cluster, Connection, SMALL_LOG_ARGS, Server, TEST_TIMEOUT, Value, command, eventually, field,
    format_reply, integer, ok,
};

const UNLIMITED_OUTPUT_BUFFER: [&str; 2] = ["--client-output-buffer-limit", "pubsub 0 0 0"];
const MESSAGE_BYTES: usize = 100_000;

fn subscribe(mut connection: Connection, line: &str) -> Connection {
    assert!(matches!(connection.run(line), Value::Array(_)), "{line}");
    connection
}

/// Publishes numbered messages in one pipeline. Returns the receiver count of each.
fn publish_burst(mut publisher: Connection, count: usize) -> Vec<i64> {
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

/// Reads numbered messages until `count` have arrived or the connection closes. Returns how many arrived.
fn read_in_order(subscriber: &mut Connection, count: usize) -> usize {
    for number in 0..count {
        match subscriber.reply() {
            Ok(message) => {
                let text = message.elements().last().unwrap().bytes();
                assert!(
                    text.starts_with(format!("{number} ").as_bytes()),
                    "message {number} is missing"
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

fn stats_counter(cluster: &Cluster, node: usize, name: &str) -> u64 {
    cluster.info_field(node, "stats", name).parse().unwrap()
}

#[test]
fn subscribers_on_other_nodes_receive_every_message_of_a_burst() {
    const COUNT: usize = 2500;
    let mut cluster = Cluster::on_loopback(3, &UNLIMITED_OUTPUT_BUFFER).with_cores(&[1, 3, 1]);
    cluster.bootstrap(3);
    std::thread::scope(|scope| {
        for node in [1, 2] {
            let mut news = subscribe(cluster.connect(node), "SUBSCRIBE news");
            scope.spawn(move || assert_eq!(read_in_order(&mut news, COUNT), COUNT));
        }
        assert_eq!(publish_burst(cluster.connect(0), COUNT).len(), COUNT);
    });
    assert_eq!(stats_counter(&cluster, 0, "pubsub_dropped_messages"), 0);
}

#[test]
fn messages_dropped_for_a_stalled_node_disconnect_its_subscribers() {
    const COUNT: usize = 1500;
    let mut cluster = Cluster::on_loopback(3, &UNLIMITED_OUTPUT_BUFFER).with_cores(&[3]);
    cluster.bootstrap(3);
    let (origin, stalled) = (cluster.leader(), cluster.follower());
    let mut affected =
        ["SUBSCRIBE news", "PSUBSCRIBE n*"].map(|line| subscribe(cluster.connect(stalled), line));
    let mut unaffected = subscribe(cluster.connect(stalled), "SUBSCRIBE other");
    cluster.pause(stalled);
    assert_eq!(publish_burst(cluster.connect(origin), COUNT), [0; COUNT]);
    cluster.resume(stalled);
    for subscriber in &mut affected {
        assert!(read_in_order(subscriber, COUNT) < COUNT);
    }
    assert_eq!(format_reply(&unaffected.run("PING")), "[pong ]");
    assert!(stats_counter(&cluster, origin, "pubsub_dropped_messages") > 0);
    assert_eq!(
        stats_counter(&cluster, stalled, "pubsub_gap_disconnections"),
        2
    );
}

#[test]
fn messages_lost_in_a_partition_disconnect_their_subscribers() {
    let Some(mut cluster) = Cluster::with_network(3, &[]) else {
        return;
    };
    cluster.bootstrap(3);
    let (origin, isolated) = (cluster.leader(), cluster.follower());
    let mut affected = subscribe(cluster.connect(isolated), "SUBSCRIBE news");
    cluster.network().isolate(isolated);
    let mut publisher = cluster.connect(origin);
    assert_eq!(publisher.run("PUBLISH news lost"), integer(0));
    eventually("the message to be dropped", || {
        stats_counter(&cluster, origin, "pubsub_dropped_messages") > 0
    });
    let mut later = subscribe(cluster.connect(isolated), "SUBSCRIBE news");
    cluster.network().heal();
    assert_eq!(read_in_order(&mut affected, 1), 0);
    eventually("the reconnected node's subscriber to be counted", || {
        publisher.run("PUBLISH news again") == integer(1)
    });
    assert_eq!(
        format_reply(&later.reply().unwrap()),
        "[message news again]"
    );
}

/// A node that installs a Raft snapshot skips the log entries that it covers, and so misses the messages that scripts
/// in those entries published.
#[test]
fn installing_a_snapshot_disconnects_the_nodes_subscribers() {
    let Some(mut cluster) = Cluster::with_network(3, &SMALL_LOG_ARGS) else {
        return;
    };
    cluster.bootstrap(3);
    let (leader, lagging) = (cluster.leader(), cluster.follower());
    let mut affected = subscribe(cluster.connect(lagging), "SUBSCRIBE news");
    cluster.network().isolate(lagging);
    let mut connection = cluster.connect(leader);
    connection
        .call(&["EVAL", "redis.call('publish', 'news', '0 ')", "0"])
        .unwrap();
    let (index, filler) = (
        cluster.raft_number(leader, "raft_applied_index"),
        "x".repeat(100_000),
    );
    eventually("the log is purged", || {
        assert_eq!(connection.call(&["SET", "filler", &filler]).unwrap(), ok());
        cluster.raft_number(leader, "raft_purged_index") > index
    });
    cluster.network().heal();
    assert_eq!(read_in_order(&mut affected, 1), 0);
    assert_eq!(
        stats_counter(&cluster, lagging, "pubsub_gap_disconnections"),
        1
    );
}

/// `PUBLISH` can wait for space in the message buffer, but a script or a keyspace notification cannot.
#[test]
fn a_command_that_overflows_the_message_buffer_disconnects_subscribers() {
    const COUNT: usize = 1000;
    for cores in [1, 5] {
        let settings = [
            &UNLIMITED_OUTPUT_BUFFER[..],
            &["--notify-keyspace-events", "Eg"],
        ]
        .concat();
        let server = Server::with_cores(cores, &settings);
        let connect = || Connection::open(server.port(), TEST_TIMEOUT).unwrap();
        let mut unaffected = subscribe(connect(), "SUBSCRIBE other");
        for (channel, calls) in [
            ("news", "redis.call('publish', 'news', text)"),
            (
                "__keyevent@0__:del",
                "redis.call('set', text, 1) redis.call('del', text)",
            ),
        ] {
            let mut affected =
                [(); 4].map(|()| subscribe(connect(), &format!("SUBSCRIBE {channel}")));
            let script = format!(
                "for i = 0, {COUNT} - 1 do local text = i .. ' ' .. ('x'):rep({MESSAGE_BYTES}) {calls} end"
            );
            assert_eq!(connect().call(&["EVAL", &script, "0"]).unwrap(), Value::Nil);
            for subscriber in &mut affected {
                assert!((1..COUNT).contains(&read_in_order(subscriber, COUNT)));
            }
        }
        assert_eq!(format_reply(&unaffected.run("PING")), "[pong ]");
        let stats = connect().run("INFO stats").text();
        assert_eq!(field(&stats, "pubsub_gap_disconnections"), Some("8"));
        assert_ne!(field(&stats, "pubsub_dropped_messages"), Some("0"));
    }
}

#[test]
fn a_stopping_node_sends_the_messages_that_it_has_queued_for_a_slow_one() {
    const COUNT: usize = 3;
    let mut cluster = Cluster::start_three_nodes(&["--cluster-election-ms", "5000"]);
    let leader = cluster.leader();
    let (stopping, slow) = ((leader + 1) % 3, (leader + 2) % 3);
    let mut news = subscribe(cluster.connect(slow), "SUBSCRIBE news");
    let mut publisher = cluster.connect(stopping);
    assert_eq!(
        publisher.call(&["PUBLISH", "news", "0 "]).unwrap(),
        integer(1)
    );
    cluster.pause(slow);
    for number in 1..COUNT {
        let receivers = publisher.call(&["PUBLISH", "news", &format!("{number} ")]);
        assert_eq!(receivers.unwrap(), integer(0));
    }
    drop(publisher);
    cluster.signal(stopping, libc::SIGTERM);
    std::thread::sleep(Duration::from_millis(500));
    cluster.resume(slow);
    cluster.await_stop(stopping);
    assert_eq!(read_in_order(&mut news, COUNT), COUNT);
}

/// Returns a subscriber of node `slow`, which is left paused, after `origin` has acknowledged messages that it could
/// not send there.
fn queue_messages(cluster: &mut Cluster, origin: usize, slow: usize) -> Connection {
    let mut news = subscribe(cluster.connect(slow), "SUBSCRIBE news");
    let mut publisher = cluster.connect(origin);
    assert_eq!(publisher.run("PUBLISH news first"), integer(1));
    assert_eq!(format_reply(&news.reply().unwrap()), "[message news first]");
    cluster.pause(slow);
    for number in 0..3 {
        let receivers = publisher.call(&["PUBLISH", "news", &format!("{number} ")]);
        assert_eq!(receivers.unwrap(), integer(0));
    }
    news
}

#[test]
fn a_node_that_exits_with_messages_for_a_slow_one_disconnects_its_subscribers() {
    for (is_killed, restarts) in [(true, false), (true, true), (false, false)] {
        let mut cluster =
            Cluster::on_loopback(3, &["--cluster-election-ms", "5000"]).with_cores(&[3, 1, 2]);
        cluster.bootstrap(3);
        let leader = cluster.leader();
        let (origin, slow) = ((leader + 1) % 3, (leader + 2) % 3);
        let mut unaffected = subscribe(cluster.connect(leader), "SUBSCRIBE other");
        let mut news = queue_messages(&mut cluster, origin, slow);
        match is_killed {
            true => cluster.kill(origin),
            false => drop(cluster.stop(origin)),
        }
        cluster.resume(slow);
        if restarts {
            cluster.start(origin, &[]);
        }
        assert!(read_in_order(&mut news, 3) < 3);
        assert_eq!(format_reply(&unaffected.run("PING")), "[pong ]");
    }
}

#[test]
fn killing_a_node_whose_misses_are_delivered_disconnects_nobody() {
    let mut cluster = Cluster::start_three_nodes(&["--notify-keyspace-events", "Em"]);
    let (leader, origin) = (cluster.leader(), cluster.follower());
    let mut misses = subscribe(cluster.connect(leader), "SUBSCRIBE __keyevent@0__:keymiss");
    cluster.connect(origin).run("GET absent");
    assert_eq!(misses.reply().unwrap().elements()[2].text(), "absent");
    // The origin takes a tick to notice that its queue is empty.
    std::thread::sleep(Duration::from_secs(2));
    cluster.kill(origin);
    std::thread::sleep(Duration::from_millis(
        quorate::base::limits::CALLER_LOST_MS + 1000,
    ));
    assert_eq!(format_reply(&misses.run("PING")), "[pong ]");
}

/// While it was cut off, the node may have accepted messages for the clients that have subscribed again.
#[test]
fn the_restart_of_a_node_that_was_cut_off_disconnects_subscribers_again() {
    let Some(mut cluster) = Cluster::with_network(3, &[]) else {
        return;
    };
    cluster.bootstrap(3);
    let (leader, origin) = (cluster.leader(), cluster.follower());
    let mut first = subscribe(cluster.connect(leader), "SUBSCRIBE news");
    let mut publisher = cluster.connect(origin);
    assert_eq!(publisher.run("PUBLISH other text"), integer(0));
    cluster.network().isolate(origin);
    assert_eq!(read_in_order(&mut first, 1), 0);
    let mut second = subscribe(cluster.connect(leader), "SUBSCRIBE news");
    assert_eq!(publisher.run("PUBLISH news lost"), integer(0));
    cluster.kill(origin);
    cluster.network().heal();
    cluster.start(origin, &[]);
    assert_eq!(read_in_order(&mut second, 1), 0);
}

/// A script's reply does not wait until its messages have reached the nodes that do not apply its log entry.
#[test]
fn killing_a_node_whose_scripts_publish_disconnects_the_subscribers_of_a_witness() {
    kill_after_a_script_has_published(Duration::ZERO);
}

/// A node that is killed with the commit's traffic unread resets its connections, and so counts as cut off everywhere.
#[test]
fn killing_an_idle_node_whose_scripts_publish_spares_the_subscribers_of_a_replica() {
    let (_cluster, mut on_replica) = kill_after_a_script_has_published(Duration::from_secs(2));
    assert_eq!(format_reply(&on_replica.run("PING")), "[pong ]");
}

/// Checks that the witness disconnects its subscriber. Returns that of the remaining replica, which has the message.
fn kill_after_a_script_has_published(delay: Duration) -> (Cluster, Connection) {
    let mut cluster = Cluster::on_loopback(3, &[]);
    let peers = cluster.peers(3);
    for (node, witness) in ["no", "no", "yes"].into_iter().enumerate() {
        cluster.start(node, &["--cluster-peers", &peers, "--witness", witness]);
    }
    cluster.await_writable_voters(3);
    let origin = 1 - cluster.leader();
    let [mut on_replica, mut on_witness] =
        [1 - origin, 2].map(|node| subscribe(cluster.connect(node), "SUBSCRIBE news"));
    let script = ["EVAL", "redis.call('publish', 'news', '0 ')", "0"];
    assert_eq!(cluster.connect(origin).call(&script).unwrap(), Value::Nil);
    std::thread::sleep(delay);
    cluster.kill(origin);
    assert!(read_in_order(&mut on_witness, 2) < 2);
    assert_eq!(read_in_order(&mut on_replica, 1), 1);
    (cluster, on_replica)
}
