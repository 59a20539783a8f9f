//! A message published on one node is delivered on all, in order, regardless of leader changes and dead nodes.

use std::time::{Duration, Instant};

use super::broken_links::large_value;
use crate::kit::{Cluster, Connection, Value, command, eventually, integer, ok};

/// A connection to `node` that is subscribed to `channel`.
fn subscribe(cluster: &Cluster, node: usize, channel: &str) -> Connection {
    let mut connection = cluster.connect(node);
    connection.run(&format!("SUBSCRIBE {channel}"));
    connection
}

fn message_payload(message: &Value) -> String {
    match message.elements() {
        [kind, _, text] if kind.text() == "message" => text.text(),
        _ => panic!("not a message: {message:?}"),
    }
}

#[test]
fn every_node_delivers_each_publishers_messages_in_order() {
    const MESSAGES: usize = 500;
    let mut cluster = Cluster::on_loopback(3, &[]).with_cores(&[1, 3, 1]);
    cluster.bootstrap(3);
    let mut subscribers: Vec<_> = (0..6)
        .map(|index| subscribe(&cluster, index % 3, "news"))
        .collect();
    std::thread::scope(|scope| {
        for node in 0..3 {
            let mut publisher = cluster.connect(node);
            scope.spawn(move || {
                let line = |number| format!("PUBLISH news {node}:{number}");
                let lines: Vec<String> = (0..MESSAGES).map(line).collect();
                for reply in publisher.pipeline(&lines).expect("replies") {
                    assert_eq!(reply, integer(6));
                }
            });
        }
        for subscriber in &mut subscribers {
            scope.spawn(move || {
                let mut next = [0; 3];
                for _ in 0..3 * MESSAGES {
                    let text = message_payload(&subscriber.reply().expect("a message"));
                    let (node, number) = text.split_once(':').unwrap();
                    let next = &mut next[node.parse::<usize>().unwrap()];
                    assert_eq!(
                        number.parse(),
                        Ok(*next),
                        "a message published on node {node}"
                    );
                    *next += 1;
                }
            });
        }
    });
    for node in 0..3 {
        let mut connection = cluster.connect(node);
        let numsub = connection.run("PUBSUB NUMSUB news");
        assert_eq!(numsub.elements()[1], integer(6), "node {node}");
        let channels = connection.run("PUBSUB CHANNELS");
        assert_eq!(channels.elements().len(), 1, "node {node}");
        assert_eq!(connection.run("SPUBLISH news x"), integer(0));
    }
}

/// Also covers PUBLISH in a transaction, and the old leader's restart.
#[test]
fn pubsub_works_across_a_failover() {
    let mut cluster = Cluster::start_three_nodes(&[]);
    let leader = cluster.leader();
    let [one, other] = [1, 2].map(|step| (leader + step) % 3);
    let (mut news, mut switches) = (
        subscribe(&cluster, one, "news"),
        subscribe(&cluster, one, "+switch-master"),
    );
    let mut publisher = cluster.connect(other);
    cluster.kill(leader);
    // PUBLISH needs no leader.
    assert_eq!(publisher.run("PUBLISH news 1"), integer(1));
    assert_eq!(message_payload(&news.reply().unwrap()), "1");
    let port = |node: usize| cluster.address(node).replace(':', " ");
    let next = cluster.leader();
    let switched = format!("mymaster {} {}", port(leader), port(next));
    assert_eq!(message_payload(&switches.reply().unwrap()), switched);
    let found = publisher.run("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster");
    let found: Vec<String> = found.elements().iter().map(Value::text).collect();
    assert_eq!(found.join(" "), port(next));
    let lines = ["MULTI", "SET k v", "PUBLISH news 2", "EXEC"];
    let replies = publisher.pipeline(&lines).unwrap();
    assert_eq!(replies[3].elements()[1], integer(1));
    assert_eq!(message_payload(&news.reply().unwrap()), "2");
    cluster.start(leader, &[]);
    cluster.await_writable_voters(3);
    let mut on_restarted = subscribe(&cluster, leader, "news");
    eventually("the restarted node's subscriber to be counted", || {
        publisher.run("PUBLISH news 3") == integer(2)
    });
    // Messages queued for the node while it was down may arrive after the subscription.
    let mut received = std::iter::repeat_with(|| message_payload(&on_restarted.reply().unwrap()));
    let first_new = received.find(|text| text != "1" && text != "2");
    assert_eq!(first_new.unwrap(), "3");
}

/// Publishers wait for a stalled node only once, for a bounded time. When the node resumes, it gets the messages that
/// were queued for it.
#[test]
fn a_stalled_node_does_not_block_publishers() {
    let mut cluster = Cluster::start_three_nodes(&[]);
    let follower = cluster.follower();
    let other = (0..3).find(|node| *node != follower).unwrap();
    let mut on_paused = subscribe(&cluster, follower, "news");
    let mut on_running = subscribe(&cluster, other, "news");
    let mut publisher = cluster.connect(other);
    assert_eq!(publisher.run("PUBLISH news 0"), integer(2));
    cluster.pause(follower);
    for number in 1..200 {
        // The paused node's subscriber is not counted.
        assert_eq!(publisher.run(&format!("PUBLISH news {number}")), integer(1));
    }
    let numsub = publisher.run("PUBSUB NUMSUB news");
    assert_eq!(numsub.elements()[1], integer(1));
    cluster.resume(follower);
    for subscriber in [&mut on_running, &mut on_paused] {
        for number in 0..200 {
            assert_eq!(
                message_payload(&subscriber.reply().unwrap()),
                number.to_string()
            );
        }
    }
    eventually("the resumed node's subscriber to be counted", || {
        std::thread::sleep(Duration::from_millis(10));
        publisher.run("PUBLISH news more") == integer(2)
    });
}

const SUBSCRIBE_COMMANDS: [[&str; 2]; 4] = [
    ["SUBSCRIBE", "news"],
    ["PSUBSCRIBE", "n*"],
    ["SSUBSCRIBE", "news"],
    ["SUBSCRIBE", "__keyevent@0__:set"],
];

/// Publishes `text` for each of [`SUBSCRIBE_COMMANDS`], through the log.
fn publish_logged(connection: &mut Connection, text: &str) {
    let script = "redis.call('publish', 'news', KEYS[1]) redis.call('spublish', 'news', KEYS[1])
        redis.call('set', KEYS[1], 1)";
    let reply = connection.call(&["EVAL", script, "1", text]);
    assert_eq!(reply.unwrap(), Value::Nil);
}

fn next_text(subscriber: &mut Connection) -> String {
    subscriber
        .reply()
        .unwrap()
        .elements()
        .last()
        .unwrap()
        .text()
}

#[test]
fn a_subscriber_of_a_stalled_node_gets_no_message_from_before_it_subscribed() {
    let settings = [
        "--notify-keyspace-events",
        "E$",
        "--cluster-election-ms",
        "5000",
    ];
    for is_witness in ["no", "yes"] {
        let mut cluster = Cluster::on_loopback(3, &settings).with_cores(&[4, 1, 4]);
        let peers = cluster.peers(3);
        for (node, witness) in ["no", "no", is_witness].into_iter().enumerate() {
            cluster.start(node, &["--cluster-peers", &peers, "--witness", witness]);
        }
        cluster.await_writable_voters(3);
        let leader = cluster.leader();
        let stalled = if leader == 2 { 0 } else { 2 };
        // A witness has neither shard channels nor keyspace notifications.
        let commands = &SUBSCRIBE_COMMANDS[..if is_witness == "yes" { 2 } else { 4 }];
        let mut subscribers = Vec::from_iter(commands.iter().map(|_| cluster.connect(stalled)));
        let mut earlier = subscribe(&cluster, stalled, "news");
        let mut publisher = cluster.connect(leader);
        cluster.pause(stalled);
        for _ in 0..3 {
            publisher.run("PUBLISH news old");
            publish_logged(&mut publisher, "old");
        }
        for (subscriber, words) in subscribers.iter_mut().zip(commands) {
            subscriber.send(&command(words)).unwrap();
        }
        cluster.resume(stalled);
        for subscriber in &mut subscribers {
            assert_eq!(subscriber.reply().unwrap().elements()[2], integer(1));
        }
        publish_logged(&mut publisher, "new");
        for subscriber in &mut subscribers {
            assert_eq!(next_text(subscriber), "new");
        }
        let texts = [(); 7].map(|()| next_text(&mut earlier));
        assert_eq!(texts, ["old", "old", "old", "old", "old", "old", "new"]);
    }
}

/// The node gets read indexes, but no entries until it has confirmed the subscriptions.
#[test]
fn a_subscriber_of_a_lagging_node_skips_the_messages_of_earlier_entries() {
    let settings = [
        "--notify-keyspace-events",
        "E$",
        "--cluster-election-ms",
        "5000",
    ];
    let Some(cluster) = Cluster::with_network(3, &settings) else {
        return;
    };
    let mut cluster = cluster.with_cores(&[4]);
    cluster.bootstrap(3);
    let (leader, lagging) = (cluster.leader(), cluster.follower());
    let mut earlier = subscribe(&cluster, lagging, "news");
    let mut publisher = cluster.connect(leader);
    cluster.network().drop_large_packets(leader, lagging);
    publisher.run(&format!("SET large {}", large_value()));
    publish_logged(&mut publisher, "old");
    let mut subscribers = SUBSCRIBE_COMMANDS.map(|words| {
        let mut subscriber = cluster.connect(lagging);
        subscriber.call(&words).unwrap();
        subscriber
    });
    earlier.run("SUBSCRIBE other");
    cluster.network().heal();
    publish_logged(&mut publisher, "new");
    for subscriber in &mut subscribers {
        assert_eq!(next_text(subscriber), "new");
    }
    assert_eq!([(); 2].map(|()| next_text(&mut earlier)), ["old", "new"]);
}

#[test]
fn pubsub_works_without_a_quorum() {
    let mut cluster = Cluster::start_three_nodes(&[]);
    cluster.kill(1);
    cluster.kill(2);
    // The node disconnects subscribers every few seconds.
    eventually("a subscriber to get a message", || {
        let mut news = subscribe(&cluster, 0, "news");
        cluster.connect(0).run("PUBLISH news text");
        news.reply()
            .is_ok_and(|message| message_payload(&message) == "text")
    });
}

#[test]
fn every_node_sends_keyspace_notifications_when_it_applies_a_write() {
    let cluster = Cluster::start_three_nodes(&["--notify-keyspace-events", "E$"]);
    let mut subscribers = [0, 1, 2].map(|node| subscribe(&cluster, node, "__keyevent@0__:set"));
    cluster.connect(1).run("SET told 1");
    for subscriber in &mut subscribers {
        assert_eq!(message_payload(&subscriber.reply().unwrap()), "told");
    }
}

#[test]
fn messages_for_a_stopped_node_displace_no_keys() {
    let settings = "--durability low --cluster-election-ms 2000 --maxmemory 128mb --maxmemory-policy allkeys-lru";
    let mut cluster =
        Cluster::on_loopback(3, &Vec::from_iter(settings.split(' '))).with_cores(&[4, 4, 4]);
    cluster.bootstrap(3);
    let (leader, value) = (cluster.leader(), "v".repeat(10_000));
    let mut connection = cluster.connect(leader);
    for batch in 0..60 {
        let lines = Vec::from_iter((0..100).map(|n| format!("SET {batch}:{n} {value}")));
        connection.pipeline(&lines).expect("replies");
    }
    cluster.pause(cluster.follower());
    std::thread::scope(|scope| {
        for _ in 0..8 {
            let (mut publisher, lines) = (
                cluster.connect(leader),
                vec![format!("PUBLISH c {value}"); 20],
            );
            scope.spawn(move || {
                (0..100).for_each(|_| drop(publisher.pipeline(&lines).expect("replies")))
            });
        }
    });
    assert_eq!(cluster.info_field(leader, "stats", "evicted_keys"), "0");
}

#[test]
fn a_counted_message_precedes_the_end_of_its_subscription() {
    let mut cluster = Cluster::on_loopback(3, &[]).with_cores(&[4, 3, 4]);
    cluster.bootstrap(3);
    cluster.await_writable_voters(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let mut publisher = cluster.connect(leader);
    for node in [leader, follower] {
        let mut subscriber = cluster.connect(node);
        for _ in 0..40 {
            subscriber.run("SUBSCRIBE news");
            let lines = ["MULTI", "INCR n", "PUBLISH news last", "EXEC"];
            publisher.pipeline(&lines).unwrap();
            let (sent, first) = (Instant::now(), subscriber.run("UNSUBSCRIBE"));
            // The manual excepts a node that lags this much, as a busy machine can make it.
            if first.elements()[2] == integer(0) && sent.elapsed() >= Duration::from_millis(400) {
                continue;
            }
            assert_eq!(message_payload(&first), "last");
            assert_eq!(subscriber.reply().unwrap().elements()[2], integer(0));
        }
    }
}

#[test]
fn a_script_counts_no_subscriber_for_a_node_that_is_down() {
    let mut cluster = Cluster::start_three_nodes(&[]);
    let (mut publisher, follower) = (cluster.connect(cluster.leader()), cluster.follower());
    cluster.kill(follower);
    for script in [
        "return(redis.call('publish',ARGV[1],1))",
        "return(redis.call('publish','c',1))",
    ] {
        assert_eq!(publisher.run(&format!("EVAL {script} 0 c")), integer(0));
    }
}

#[test]
fn a_missed_key_is_notified_once_on_every_node() {
    let mut cluster =
        Cluster::on_loopback(3, &["--notify-keyspace-events", "Em"]).with_cores(&[4, 1, 3]);
    cluster.bootstrap(3);
    cluster.await_writable_voters(3);
    let channel = "__keyevent@0__:keymiss";
    let mut subscribers = [0, 1, 2].map(|node| subscribe(&cluster, node, channel));
    for node in 0..3 {
        let mut reader = cluster.connect(node);
        assert_eq!(reader.run("SET present 1"), ok());
        for lines in [
            &["GET @"][..],
            &["WITH CONSISTENCY stale GET @"],
            &["MGET present @"],
            &["EVAL_RO return(redis.call('get',KEYS[1])) 1 @"],
            &["SET present 2", "GET @"],
            &["MULTI", "GET @", "EXEC"],
            &["MULTI", "SET present 3", "GET @", "EXEC"],
            &["GETDEL @"],
        ] {
            let key = format!("{node}:{}", lines.concat().replace(' ', ""));
            let lines = Vec::from_iter(lines.iter().map(|line| line.replace('@', &key)));
            reader.pipeline(&lines).unwrap();
            for subscriber in &mut subscribers {
                assert_eq!(message_payload(&subscriber.reply().unwrap()), key);
            }
        }
    }
}
