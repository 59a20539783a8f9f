//! Every node of a cluster, leader or follower, accepts every command.

use std::collections::BTreeSet;

use crate::kit::{Cluster, Value, bulk, error, integer, ok};

#[test]
fn pipelined_replies_are_in_order_on_every_node() {
    for cores in [1, 5] {
        let mut cluster = Cluster::on_loopback(3, &[]).with_cores(&[cores]);
        cluster.bootstrap(3);
        for node in 0..3 {
            // The pipeline mixes writes, reads, and commands that the node answers without Raft.
            let mut lines = Vec::new();
            let mut expected = Vec::new();
            for step in 0..400 {
                let key = format!("p:{node}:{}", step % 7);
                let written = step + 1;
                lines.push(format!("SET {key} {written}"));
                expected.push(ok());
                lines.push(format!("GET {key}"));
                expected.push(bulk(written.to_string()));
                lines.push(format!("ECHO {step}"));
                expected.push(bulk(step.to_string()));
                lines.push(format!("INCR count:{node}"));
                expected.push(integer(written));
                lines.push(format!("WITH CONSISTENCY stale ECHO {step}"));
                expected.push(bulk(step.to_string()));
            }
            let replies = cluster.connect(node).pipeline(&lines);
            assert_eq!(replies.expect("replies"), expected, "through {node}");
        }
        cluster.expect_equal_digests();
    }
}

#[test]
fn transactions_run_through_any_node() {
    let cluster = Cluster::start_three_nodes(&[]);
    for node in 0..3 {
        let other = (node + 1) % 3;
        let mut first = cluster.connect(node);
        let mut second = cluster.connect(other);
        let key = format!("t:{node}");
        assert_eq!(first.run("MULTI"), ok());
        assert_eq!(
            first.run(&format!("SET {key} 1")),
            Value::Simple("QUEUED".into())
        );
        assert_eq!(
            first.run(&format!("INCR {key}")),
            Value::Simple("QUEUED".into())
        );
        assert_eq!(
            first.run(&format!("GET {key}")),
            Value::Simple("QUEUED".into())
        );
        let done = Value::Array(vec![ok(), integer(2), bulk("2")]);
        assert_eq!(first.run("EXEC"), done);
        // A write through another node aborts the transaction.
        assert_eq!(first.run(&format!("WATCH {key}")), ok());
        assert_eq!(first.run(&format!("GET {key}")), bulk("2"));
        assert_eq!(second.run(&format!("SET {key} 9")), ok());
        first.run("MULTI");
        first.run(&format!("INCR {key}"));
        assert_eq!(first.run("EXEC"), Value::Nil);
        // A read through another node does not abort the transaction.
        assert_eq!(first.run(&format!("WATCH {key}")), ok());
        assert_eq!(second.run(&format!("GET {key}")), bulk("9"));
        first.run("MULTI");
        first.run(&format!("INCR {key}"));
        assert_eq!(first.run("EXEC"), Value::Array(vec![integer(10)]));
        assert_eq!(second.run(&format!("GET {key}")), bulk("10"));
    }
}

#[test]
fn watch_survives_a_leadership_transfer() {
    let cluster = Cluster::start_three_nodes(&[]);
    for round in 0..4 {
        let (leader, follower) = (cluster.leader(), cluster.follower());
        let mut first = cluster.connect(follower);
        let mut second = cluster.connect(leader);
        assert_eq!(first.run("SET w 1"), ok());
        assert_eq!(first.run("WATCH w"), ok());
        let touched = round % 2 == 0;
        if touched {
            assert_eq!(second.run("SET w 5"), ok());
        }
        assert_eq!(second.run("RAFT TRANSFER"), ok());
        cluster.poll_until_some("a new leader", |cluster| {
            (cluster.leader() != leader).then_some(())
        });
        first.run("MULTI");
        first.run("INCR w");
        let expected = match touched {
            true => Value::Nil,
            false => Value::Array(vec![integer(2)]),
        };
        assert_eq!(first.run("EXEC"), expected, "touched: {touched}");
    }
}

#[test]
fn every_node_serves_every_durability_and_consistency_level() {
    let cluster = Cluster::start_three_nodes(&[]);
    for node in 0..3 {
        let mut connection = cluster.connect(node);
        for durability in ["low", "medium", "high", "all"] {
            let key = format!("level:{durability}:{node}");
            let set = format!("WITH DURABILITY {durability} SET {key} {node}");
            assert_eq!(connection.run(&set), ok(), "{set}");
            for level in ["linearizable", "stale", "bounded 10000"] {
                let get = format!("WITH CONSISTENCY {level} GET {key}");
                // A read on the node that accepted the write sees that write, at every consistency level.
                assert_eq!(connection.run(&get), bulk(node.to_string()), "{get}");
            }
            for other in 0..3 {
                let get = format!("WITH CONSISTENCY linearizable GET {key}");
                assert_eq!(cluster.connect(other).run(&get), bulk(node.to_string()));
            }
        }
    }
}

#[test]
fn large_values_replicate_from_any_node() {
    let cluster = Cluster::start_three_nodes(&[]);
    let value = "x".repeat(3 << 20);
    for node in 0..3 {
        let mut connection = cluster.connect(node);
        let set = connection.call(&["SET", &format!("large:{node}"), &value]);
        assert_eq!(set.expect("a reply"), ok());
        let other = (node + 1) % 3;
        let length = cluster.connect(other).run(&format!("STRLEN large:{node}"));
        assert_eq!(length, integer(value.len() as i64));
    }
}

#[test]
fn a_follower_in_redirect_mode_replies_moved() {
    let cluster = Cluster::start_three_nodes(&["--follower-mode", "redirect"]);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let mut connection = cluster.connect(follower);
    let moved = error(&format!("MOVED 12182 {}", cluster.address(leader)));
    // Retry: a request that arrives while the follower has no leader is held, and then forwarded.
    for line in ["SET foo 1", "GET foo", "WITH DURABILITY low SET foo 1"] {
        cluster.poll_until_some("the follower to redirect", |cluster| {
            (cluster.try_run(follower, line) == Some(moved.clone())).then_some(())
        });
    }
    assert_eq!(connection.run("PING"), Value::Simple("PONG".into()));
    assert_eq!(cluster.connect(leader).run("SET foo 1"), ok());
    // Stale reads are served locally.
    cluster.poll_until_some("the write to reach the follower", |cluster| {
        let read = cluster.try_run(follower, "WITH CONSISTENCY stale GET foo");
        (read == Some(bulk("1"))).then_some(())
    });
    assert_eq!(connection.run("CONFIG SET follower-mode forward"), ok());
    assert_eq!(connection.run("SET foo 2"), ok());
    assert_eq!(connection.run("GET foo"), bulk("2"));
}

/// Covers expiring hash fields, consumer groups, geo indexes and HyperLogLogs.
#[test]
fn field_ttls_streams_geo_and_hll_replicate_identically() {
    let cluster = Cluster::start_three_nodes(&[]);
    for node in 0..3 {
        let mut client = cluster.connect(node);
        client.run(&format!("HSETEX h:{node} PX 300 FIELDS 2 a 1 b 2"));
        client.run(&format!("HSET h:{node} c 3"));
        client.run(&format!("HEXPIRE h:{node} 1000 FIELDS 1 c"));
        client.run(&format!("XADD s:{node} 1 n 1"));
        client.run(&format!("XGROUP CREATE s:{node} g 0"));
        let read = format!("XREADGROUP GROUP g c CLAIM 0 STREAMS s:{node} >");
        client.run(&read);
        assert_ne!(client.run(&read), Value::Nil);
        client.run(&format!("PFADD p:{node} a b c"));
        client.run(&format!("GEOADD g:{node} 13.361389 38.115556 Palermo"));
    }
    cluster.expect_equal_digests();
    cluster.poll_until_some("the hash fields to expire", |cluster| {
        let left = |node| cluster.connect(node).run(&format!("HLEN h:{node}"));
        (0..3).all(|node| left(node) == integer(1)).then_some(())
    });
    cluster.expect_equal_digests();
}

#[test]
fn cluster_links_and_replicas_list_the_members() {
    let cluster = Cluster::start_three_nodes(&[]);
    let leader = cluster.leader();
    let run = |node: usize, line: &str| cluster.connect(node).run(line);
    let id = run(leader, "CLUSTER MYID").text();
    for node in 0..3 {
        let links = run(node, "CLUSTER LINKS");
        let others: BTreeSet<String> = links
            .elements()
            .iter()
            .map(|link| link.elements()[3].text())
            .collect();
        // Followers need not be connected to each other.
        assert!(!others.is_empty() && !others.contains(&run(node, "CLUSTER MYID").text()));
        let replicas = run(node, &format!("CLUSTER REPLICAS {id}"));
        assert_eq!(replicas.elements().len(), 2);
    }
}

#[test]
fn the_keys_of_a_slot_include_every_acknowledged_write_on_every_node() {
    let cluster = Cluster::start_three_nodes(&[]);
    let mut connections = [0, 1, 2].map(|node| cluster.connect(node));
    for count in 1..=60 {
        let node = count as usize % 3;
        assert_eq!(connections[node].run(&format!("SET {{a}}{count} 1")), ok());
        let replies = connections[(node + 1) % 3].pipeline(&[
            "CLUSTER COUNTKEYSINSLOT 15495",
            "CLUSTER GETKEYSINSLOT 15495 50",
            "CLUSTER GETKEYSINSLOT 15495 0",
            "CLUSTER COUNTKEYSINSLOT 0",
        ]);
        let replies = replies.unwrap();
        assert_eq!(replies[0].int(), count);
        assert_eq!(replies[1].elements().len() as i64, count.min(50));
        assert!(replies[2].elements().is_empty() && replies[3].int() == 0);
    }
}
