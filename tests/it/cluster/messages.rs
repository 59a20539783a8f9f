//! What is published on one node is heard on all, in order, whoever leads and whoever is gone.

use std::time::Duration;

use crate::kit::{Cluster, Connection, Value, eventually, integer};

/// A connection to a node that listens to a channel.
fn listener(cluster: &Cluster, node: usize, channel: &str) -> Connection {
    let mut connection = cluster.connect(node);
    connection.ask(&format!("SUBSCRIBE {channel}"));
    connection
}

fn text_of(message: &Value) -> String {
    match message.elements() {
        [kind, _, text] if kind.text() == "message" => text.text(),
        _ => panic!("no message: {message:?}"),
    }
}

#[test]
fn every_node_hears_every_publisher_in_order() {
    const MESSAGES: usize = 500;
    let mut cluster = Cluster::together(3, 1, &[]).with_cores(&[1, 3, 1]);
    cluster.begin(3);
    let mut listeners: Vec<_> = (0..6)
        .map(|at| listener(&cluster, at % 3, "news"))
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
        for listener in &mut listeners {
            scope.spawn(move || {
                let mut next = [0; 3];
                for _ in 0..3 * MESSAGES {
                    let text = text_of(&listener.reply().expect("a message"));
                    let (node, number) = text.split_once(':').unwrap();
                    let next = &mut next[node.parse::<usize>().unwrap()];
                    assert_eq!(number.parse(), Ok(*next), "of node {node}");
                    *next += 1;
                }
            });
        }
    });
    for node in 0..3 {
        let mut connection = cluster.connect(node);
        let known = connection.ask("PUBSUB NUMSUB news");
        assert_eq!(known.elements()[1], integer(6), "node {node}");
        let channels = connection.ask("PUBSUB CHANNELS");
        assert_eq!(channels.elements().len(), 1, "node {node}");
        assert_eq!(connection.ask("SPUBLISH news x"), integer(0));
    }
}

/// Also within a transaction, and while the leader is killed and comes back.
#[test]
fn messages_outlive_a_leader() {
    let mut cluster = Cluster::of_three(&[]);
    let leader = cluster.leader();
    let [one, other] = [1, 2].map(|step| (leader + step) % 3);
    let (mut news, mut switches) = (
        listener(&cluster, one, "news"),
        listener(&cluster, one, "+switch-master"),
    );
    let mut publisher = cluster.connect(other);
    cluster.kill(leader);
    // No leader is needed for it.
    assert_eq!(publisher.ask("PUBLISH news 1"), integer(1));
    assert_eq!(text_of(&news.reply().unwrap()), "1");
    let port = |node: usize| cluster.address(node).replace(':', " ");
    let next = cluster.leader();
    let switched = format!("mymaster {} {}", port(leader), port(next));
    assert_eq!(text_of(&switches.reply().unwrap()), switched);
    let found = publisher.ask("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster");
    let found: Vec<String> = found.elements().iter().map(Value::text).collect();
    assert_eq!(found.join(" "), port(next));
    let lines = ["MULTI", "SET k v", "PUBLISH news 2", "EXEC"];
    let replies = publisher.pipeline(&lines).unwrap();
    assert_eq!(replies[3].elements()[1], integer(1));
    assert_eq!(text_of(&news.reply().unwrap()), "2");
    cluster.start(leader, &[]);
    cluster.wait_for_all(3);
    let mut back = listener(&cluster, leader, "news");
    eventually("the node that came back hears", || {
        publisher.ask("PUBLISH news 3") == integer(2)
    });
    // What was queued for the node while it was down may arrive after the subscription.
    let mut heard = std::iter::repeat_with(|| text_of(&back.reply().unwrap()));
    let first_new = heard.find(|text| text != "1" && text != "2");
    assert_eq!(first_new.unwrap(), "3");
}

/// A node that stands still is waited for once, for a bounded time, and gets what waits when it goes on.
#[test]
fn a_node_that_stands_still_holds_no_publisher_up() {
    let mut cluster = Cluster::of_three(&[]);
    let follower = cluster.follower();
    let other = (0..3).find(|node| *node != follower).unwrap();
    let mut silent = listener(&cluster, follower, "news");
    let mut hears = listener(&cluster, other, "news");
    let mut publisher = cluster.connect(other);
    assert_eq!(publisher.ask("PUBLISH news 0"), integer(2));
    cluster.pause(follower);
    for number in 1..200 {
        // Nobody knows of the one that listens there.
        assert_eq!(publisher.ask(&format!("PUBLISH news {number}")), integer(1));
    }
    let known = publisher.ask("PUBSUB NUMSUB news");
    assert_eq!(known.elements()[1], integer(1));
    cluster.resume(follower);
    for listener in [&mut hears, &mut silent] {
        for number in 0..200 {
            assert_eq!(text_of(&listener.reply().unwrap()), number.to_string());
        }
    }
    eventually("it is counted again", || {
        std::thread::sleep(Duration::from_millis(10));
        publisher.ask("PUBLISH news more") == integer(2)
    });
}

#[test]
fn each_node_tells_of_changes_when_it_has_them() {
    let cluster = Cluster::of_three(&["--notify-keyspace-events", "E$"]);
    let mut listeners = [0, 1, 2].map(|node| listener(&cluster, node, "__keyevent@0__:set"));
    cluster.connect(1).ask("SET told 1");
    for listener in &mut listeners {
        loop {
            // The kit writes while a cluster begins, and a node may be behind.
            let key = text_of(&listener.reply().unwrap());
            if key != "kit:alive" {
                assert_eq!(key, "told");
                break;
            }
        }
    }
}
