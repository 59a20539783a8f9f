//! Replication guarantees on three nodes: digests (checksums by which the replicas compare their data), key expiry,
//! durability level `all`, WAIT and WAITAOF.

use std::time::{Duration, Instant};

use crate::kit::{Cluster, Connection, Value, bulk, command, encode, eventually, integer, ok};

/// The longest time that a command with a timeout may take. It is far above the requested timeouts, to allow for a
/// loaded machine, but low enough to detect an endless wait.
const REPLY_TIME_MAX: Duration = Duration::from_secs(20);

/// Starts three nodes: one with one shard, one with two shards, and one with three shards plus a dedicated Raft core.
fn start_cluster() -> Cluster {
    let mut cluster = Cluster::on_loopback(3, &[]).with_cores(&[1, 2, 4]);
    cluster.bootstrap(3);
    cluster
}

fn connect_all(cluster: &Cluster) -> Vec<Connection> {
    (0..3).map(|node| cluster.connect(node)).collect()
}

/// The leader and the two followers.
fn leader_and_followers(cluster: &Cluster) -> (usize, [usize; 2]) {
    let leader = cluster.leader();
    (leader, [(leader + 1) % 3, (leader + 2) % 3])
}

/// The fields of `RAFT DIGEST`: the status (such as `ok` or `alarm`), the last log index at which the replicas' digests
/// agreed, and the description of a mismatch (empty if there is none).
fn digest_report(connection: &mut Connection) -> (String, i64, String) {
    let report = connection.run("RAFT DIGEST");
    let report = report.elements();
    let agreed = match &report[3] {
        Value::Int(index) => *index,
        _ => 0,
    };
    let mismatch = match &report[5] {
        Value::Nil => String::new(),
        other => other.text(),
    };
    (report[1].text(), agreed, mismatch)
}

/// Sends writes of many kinds, some across shards, through each node.
fn send_mixed_writes(cluster: &Cluster, round: usize) {
    for node in 0..3 {
        let mut connection = cluster.connect(node);
        let lines = (0..100).flat_map(|n| {
            [
                format!("SET key:{round}:{n} value"),
                format!("MSET a:{n} {round} b:{n} {node} c:{n} 3"),
                format!("RPUSH list:{n} {round}"),
                format!("SADD set:{} {n} {round}", n % 7),
                format!("ZADD zset {n} member:{n}"),
                format!("SPOP set:{}", n % 5),
                format!("RENAME a:{n} renamed:{}", n % 11),
                format!("SORT set:{} BY b:* GET c:* GET # STORE sorted:{n}", n % 7),
                format!("SET gone:{n} x PX 50"),
            ]
        });
        let replies = connection.pipeline(&lines.collect::<Vec<_>>());
        for reply in replies.expect("replies") {
            let is_refusal = reply.is_error("") && !reply.is_error("ERR no such key");
            assert!(!is_refusal, "{reply:?}");
        }
    }
}

#[test]
fn digests_agree_under_load_and_detect_a_corrupted_replica() {
    let cluster = start_cluster();
    let mut connections = connect_all(&cluster);
    let mut seen = 0;
    for round in 0..4 {
        send_mixed_writes(&cluster, round);
        eventually("every node to report a newer agreed index", || {
            let report: Vec<_> = connections.iter_mut().map(digest_report).collect();
            for (_, _, mismatch) in &report {
                assert_eq!(mismatch, "", "in round {round}");
            }
            let all = report
                .iter()
                .all(|(state, agreed, _)| state == "ok" && *agreed > seen);
            if all {
                seen = report.iter().map(|one| one.1).max().unwrap_or(0);
            }
            all
        });
    }
    // Corrupts a key on the single-shard node, whichever role it has.
    assert_eq!(connections[0].run("DEBUG SPOIL key:1:5"), ok());
    let mut round = 4;
    eventually("a digest mismatch alarm on every node", || {
        send_mixed_writes(&cluster, round);
        round += 1;
        connections
            .iter_mut()
            .all(|one| digest_report(one).0 == "alarm")
    });
    for connection in &mut connections {
        let (_, _, mismatch) = digest_report(connection);
        assert!(mismatch.starts_with("at index "), "{mismatch}");
        // The mismatch description omits nodes whose digests had not arrived when the mismatch was detected.
        let is_named = |node: &usize| mismatch.contains(&cluster.address(*node));
        let named = (0..3).filter(is_named).count();
        assert!(is_named(&0) && named >= 2, "{mismatch}");
    }
    for node in 0..3 {
        assert_eq!(cluster.raft_field(node, "raft_digest_alarm"), "1");
    }
}

#[test]
fn only_the_leader_proposes_the_deletion_of_expired_keys() {
    let cluster = start_cluster();
    let (leader, followers) = leader_and_followers(&cluster);
    let mut connections = connect_all(&cluster);
    let size = connections[leader].run("DBSIZE");
    let forwarded = |node| cluster.raft_number(node, "raft_batches_forwarded");
    let is_clean = |_| {
        let before = followers.map(forwarded);
        for n in 0..50 {
            let line = format!("SET brief:{n} x PX 20");
            assert_eq!(connections[leader].run(&line), ok());
        }
        for connection in &mut connections {
            eventually("the expired keys to be removed", || {
                connection.run("DBSIZE") == size
            });
        }
        followers.map(forwarded) == before
    };
    // Right after the bootstrap, a follower may forward an internal write that reports its script memory limit. So
    // require only three consecutive rounds in which the followers forward nothing.
    let rounds: Vec<bool> = (0..10).map(is_clean).collect();
    assert!(rounds.windows(3).any(|run| run == [true; 3]), "{rounds:?}");
}

fn await_writes_succeed(connections: &mut [Connection]) {
    for connection in connections {
        eventually("writes at durability all to succeed", || {
            connection.run("SET key again") == ok()
        });
    }
}

/// While a voter is paused, sends a write at durability `all` through each of `nodes`. Returns whether these writes
/// waited while later writes at the default durability completed. Returns false if the machine stalled for so long that
/// the voter was already known to be down, or that the writes had timed out.
fn later_writes_overtake_durability_all_writes(
    cluster: &Cluster,
    connections: &mut [Connection],
    nodes: [usize; 2],
) -> bool {
    let started = Instant::now();
    for node in nodes {
        let increment = command(&["INCR", "key"]);
        connections[node].send(&increment).expect("sent");
    }
    let mut overtaken = true;
    for node in nodes {
        // A write at the default durability, through the same node.
        assert_eq!(cluster.connect(node).run("SET besides 1"), ok());
        overtaken &= connections[node].is_quiet();
    }
    for node in nodes {
        let reply = connections[node].reply().expect("a reply");
        assert!(started.elapsed() < REPLY_TIME_MAX, "{reply:?}");
        let waited = reply.is_error("UNCERTAIN the write is committed on a quorum");
        assert!(waited || reply.is_error("NOREPLICAS"), "{reply:?}");
        overtaken &= waited;
    }
    overtaken
}

#[test]
fn durability_all_waits_for_every_voter_without_delaying_other_writes() {
    let mut cluster = start_cluster();
    let (leader, followers) = leader_and_followers(&cluster);
    let [paused, other] = followers;
    let mut connections = connect_all(&cluster);
    for (node, connection) in connections.iter_mut().enumerate() {
        assert_eq!(connection.run("CLIENT DURABILITY all"), ok());
        assert_eq!(connection.run("SET key all"), ok(), "through node {node}");
        // With mixed durability levels in one pipeline, each reply still matches its request.
        let lines = [
            "SET key 1",
            "WITH DURABILITY high INCR key",
            "GET key",
            "INCR key",
            "GET key",
        ];
        let replies = connection.pipeline(&lines).expect("replies");
        let expected = [ok(), integer(2), bulk("2"), integer(3), bulk("3")];
        assert_eq!(replies, expected);
        assert_eq!(connection.run("MULTI"), ok());
        connection.run("INCR key");
        assert_eq!(connection.run("EXEC"), Value::Array(vec![Value::Int(4)]));
    }
    eventually(
        "writes at durability all are in flight while the voter is paused",
        || {
            cluster.pause(paused);
            let overtaken = later_writes_overtake_durability_all_writes(
                &cluster,
                &mut connections,
                [leader, other],
            );
            if !overtaken {
                cluster.resume(paused);
                await_writes_succeed(&mut connections);
            }
            overtaken
        },
    );
    for node in [leader, other] {
        eventually("writes to be rejected with NOREPLICAS", || {
            connections[node].run("INCR key").is_error("NOREPLICAS")
        });
        let before = connections[node].run("GET key");
        assert!(connections[node].run("INCR key").is_error("NOREPLICAS"));
        assert_eq!(connections[node].run("MULTI"), ok());
        connections[node].run("INCR key");
        assert!(connections[node].run("EXEC").is_error("NOREPLICAS"));
        assert_eq!(
            connections[node].run("GET key"),
            before,
            "nothing was written"
        );
        assert_eq!(
            connections[node].run("WITH DURABILITY high SET lower 1"),
            ok()
        );
        // A read that is pipelined after a rejected write is still answered.
        let replies = connections[node].pipeline(&["INCR key", "GET key"]);
        let replies = replies.expect("replies");
        assert!(replies[0].is_error("NOREPLICAS"), "{replies:?}");
        assert_eq!(replies[1], before);
    }
    cluster.resume(paused);
    await_writes_succeed(&mut connections);
}

#[test]
fn wait_counts_the_other_nodes_that_have_a_write() {
    let mut cluster = start_cluster();
    let (leader, [paused, other]) = leader_and_followers(&cluster);
    let mut connections = connect_all(&cluster);
    let acks = |local, others| Value::Array(vec![Value::Int(local), Value::Int(others)]);
    for connection in &mut connections {
        // WAIT returns at once if nothing was written, or all nodes have the write.
        assert_eq!(connection.run("WAIT 2 0"), Value::Int(2));
        assert_eq!(connection.run("CLIENT DURABILITY low"), ok());
        for n in 0..20 {
            assert_eq!(connection.run(&format!("SET key {n}")), ok());
            assert_eq!(connection.run("WAIT 2 0"), Value::Int(2));
        }
        assert_eq!(connection.run("SET key synced"), ok());
        assert_eq!(connection.run("WAITAOF 1 2 0"), acks(1, 2));
        assert_eq!(connection.run("WAITAOF 1 0 0"), acks(1, 0));
    }
    cluster.pause(paused);
    for node in [leader, other] {
        let connection = &mut connections[node];
        assert_eq!(connection.run("SET key 2"), ok());
        assert_eq!(connection.run("WAIT 1 0"), Value::Int(1));
        assert_eq!(connection.run("WAITAOF 1 1 0"), acks(1, 1));
        // A WAIT without a timeout does not block other clients, and is dropped when its client disconnects.
        let mut waiting = cluster.connect(node);
        assert_eq!(waiting.run("SET key 2"), ok());
        waiting.send(&command(&["WAIT", "2", "0"])).expect("sent");
        assert_eq!(cluster.connect(node).run("SET besides 1"), ok());
        assert!(
            waiting.is_quiet(),
            "WAIT 2 returned although a node is paused"
        );
        drop(waiting);
        for (line, expected) in [
            ("WAIT 2 400", Value::Int(1)),
            ("WAITAOF 1 2 400", acks(1, 1)),
        ] {
            let started = Instant::now();
            assert_eq!(connection.run(line), expected, "{line}");
            let elapsed = started.elapsed();
            assert!(
                elapsed >= Duration::from_millis(400),
                "{line}: after {elapsed:?}"
            );
            assert!(elapsed < REPLY_TIME_MAX, "{line}: after {elapsed:?}");
        }
    }
    // A WAIT without a timeout returns when the node resumes.
    let mut requests = Vec::new();
    for words in [
        &["SET", "key", "3"][..],
        &["WAIT", "2", "0"],
        &["GET", "key"],
    ] {
        encode(words, &mut requests);
    }
    connections[other].send(&requests).expect("sent");
    assert_eq!(connections[other].reply().expect("a reply"), ok());
    // Another client that disconnects meanwhile does not disturb the pending WAIT.
    let mut disconnected = cluster.connect(leader);
    assert_eq!(disconnected.run("SET key 3"), ok());
    disconnected
        .send(&command(&["WAIT", "2", "0"]))
        .expect("sent");
    drop(disconnected);
    std::thread::sleep(Duration::from_millis(1200));
    cluster.resume(paused);
    assert_eq!(connections[other].reply().expect("a reply"), Value::Int(2));
    assert_eq!(connections[other].reply().expect("a reply"), bulk("3"));
}
