//! Which requests a node without a quorum serves, and which it rejects.

use std::time::{Duration, Instant};

use crate::kit::{Cluster, Connection, Value, bulk, ok};

/// Time within which a node without a quorum must reject a request: its timeout for finding a leader, plus a margin for
/// a loaded machine.
const REJECTION_TIME_MAX: Duration = Duration::from_secs(10);

/// How much slower than PING the median stale read may be. A loaded machine delays both equally.
const STALE_READ_MARGIN: Duration = Duration::from_millis(20);

/// Runs a command, and asserts that the reply arrives within [`REJECTION_TIME_MAX`].
fn run_timed(connection: &mut Connection, line: &str) -> Value {
    let started = Instant::now();
    let reply = connection.run(line);
    let latency = started.elapsed();
    assert!(
        latency < REJECTION_TIME_MAX,
        "{line}: {reply:?} after {latency:?}"
    );
    reply
}

fn is_error(reply: &Value, codes: &[&str]) -> bool {
    codes.iter().any(|code| reply.is_error(&format!("{code} ")))
}

/// Runs the commands concurrently, each on its own connection.
fn run_concurrently(cluster: &Cluster, node: usize, lines: &[&str]) -> Vec<Value> {
    std::thread::scope(|scope| {
        let run = |line: &str| run_timed(&mut cluster.connect(node), line);
        let threads = lines.iter().map(|line| scope.spawn(move || run(line)));
        let threads: Vec<_> = threads.collect();
        threads
            .into_iter()
            .map(|thread| thread.join().expect("a reply in time"))
            .collect()
    })
}

/// Asserts that an isolated node rejects writes and all but stale reads.
fn expect_rejections(cluster: &Cluster, node: usize, name: &str) {
    let mut connection = cluster.connect(node);
    // The first write may be proposed before the node notices the partition.
    let first = run_timed(&mut connection, "SET cut 1");
    assert!(
        is_error(&first, &["UNCERTAIN", "CLUSTERDOWN"]),
        "{name}: {first:?}"
    );
    // Stale reads are always served without delay.
    let (mut latency, mut pings) = (Vec::new(), Vec::new());
    for _ in 0..100 {
        let started = Instant::now();
        let stale = connection.run("WITH CONSISTENCY stale GET known");
        latency.push(started.elapsed());
        assert_eq!(stale, bulk("yes"), "{name}");
        let started = Instant::now();
        connection.run("PING");
        pings.push(started.elapsed());
    }
    latency.sort();
    pings.sort();
    let limit = 3 * pings[50] + STALE_READ_MARGIN;
    assert!(latency[50] < limit, "{name}: {latency:?}, pings {pings:?}");
    // No stale read waits until the timeout for finding a leader expires.
    assert!(latency[99] < REJECTION_TIME_MAX / 2, "{name}: {latency:?}");
    let lines = [
        "SET cut 2",
        "WITH DURABILITY low SET cut 3",
        "MSET cut 4 also 4",
        "GET known",
        "WITH CONSISTENCY linearizable GET known",
        "CLUSTER COUNTKEYSINSLOT 0",
        // Without a quorum, the node cannot guarantee a staleness bound either.
        "WITH CONSISTENCY bounded 100 GET known",
        "MGET known other",
    ];
    for (line, reply) in lines.iter().zip(run_concurrently(cluster, node, &lines)) {
        assert!(
            is_error(&reply, &["CLUSTERDOWN"]),
            "{name}: {line}: {reply:?}"
        );
    }
    connection.run("MULTI");
    connection.run("SET cut 5");
    let refused = run_timed(&mut connection, "EXEC");
    assert!(
        is_error(&refused, &["CLUSTERDOWN"]),
        "{name}: EXEC: {refused:?}"
    );
    let info = run_timed(&mut connection, "CLUSTER INFO").text();
    assert!(info.contains("cluster_state:fail"), "{name}: {info}");
}

#[test]
fn a_minority_rejects_requests_and_the_majority_keeps_serving() {
    let Some(mut cluster) = Cluster::with_network(3, &[]) else {
        return;
    };
    cluster.bootstrap(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    assert_eq!(cluster.connect(follower).run("SET known yes"), ok());
    for (name, isolated) in [("the leader", Some(leader)), ("a follower", None)] {
        let isolated = isolated.unwrap_or_else(|| cluster.follower());
        let rest = (isolated + 1) % 3;
        let mut inside = cluster.connect(isolated);
        let mut outside = cluster.connect(rest);
        assert_eq!(inside.run("SET shared 1"), ok());
        cluster.network().isolate(isolated);
        expect_rejections(&cluster, isolated, name);
        cluster.poll_until_some("a write to succeed on the majority side", |cluster| {
            (cluster.try_run(rest, "SET shared 2") == Some(ok())).then_some(())
        });
        assert_eq!(outside.run("GET shared"), bulk("2"));
        // The isolated node still serves stale reads.
        let stale = inside.run("WITH CONSISTENCY stale GET shared");
        assert_eq!(stale, bulk("1"), "{name}");
        cluster.network().heal();
        cluster.await_writable_voters(3);
        assert_eq!(inside.run("GET shared"), bulk("2"), "{name}");
        // The writes that were rejected with CLUSTERDOWN had no effect. Only the first write may have been committed.
        let cut = inside.run("GET cut");
        assert!(cut == Value::Nil || cut == bulk("1"), "{name}: {cut:?}");
        assert_eq!(
            inside.run("DEL cut").int().min(1),
            i64::from(cut != Value::Nil)
        );
        cluster.expect_equal_digests();
    }
}

#[test]
fn the_last_surviving_node_rejects_requests() {
    let mut cluster = Cluster::start_three_nodes(&[]);
    let leader = cluster.leader();
    let mut connection = cluster.connect(leader);
    assert_eq!(connection.run("SET known yes"), ok());
    for node in (0..3).filter(|node| *node != leader) {
        cluster.kill(node);
    }
    expect_rejections(&cluster, leader, "the last surviving node");
    for node in (0..3).filter(|node| *node != leader) {
        cluster.start(node, &[]);
    }
    cluster.await_writable_voters(3);
    assert_eq!(connection.run("GET known"), bulk("yes"));
    assert_eq!(connection.run("SET known still"), ok());
}

#[test]
fn a_node_with_the_wrong_secret_cannot_join() {
    let mut cluster = Cluster::on_loopback(4, &[]);
    let peers = cluster.peers(3);
    for node in 0..3 {
        let args = [
            "--cluster-peers",
            &peers,
            "--expect",
            "3",
            "--cluster-secret",
            "right",
        ];
        cluster.start(node, &args);
    }
    cluster.await_writable_voters(3);
    let member = cluster.address(cluster.leader());
    let dropped = |cluster: &Cluster| {
        let each = (0..3).map(|node| cluster.raft_number(node, "raft_strangers_dropped"));
        each.sum::<u64>()
    };
    for secret in ["wrong", ""] {
        let before = dropped(&cluster);
        cluster.start(3, &["--join", &member, "--cluster-secret", secret]);
        cluster.connect(3);
        // The node keeps trying to join. The members count its rejected connections and keep serving.
        cluster.poll_until_some("rejected peers are counted", |cluster| {
            (dropped(cluster) > before + 2).then_some(())
        });
        assert_eq!(cluster.raft_field(3, "raft_voters"), "", "{secret:?}");
        cluster.poll_until_some("the node to log the secret mismatch", |cluster| {
            let output = cluster.output(3);
            let reason = "refused: cluster-secret mismatch";
            (output.contains("still waiting") && output.contains(reason)).then_some(())
        });
        let refused = run_timed(&mut cluster.connect(3), "SET a 1");
        assert!(is_error(&refused, &["LOADING"]), "{refused:?}");
        cluster.stop(3);
        cluster.wipe(3);
    }
    assert_eq!(cluster.connect(0).run("SET a 1"), ok());
    cluster.start(3, &["--join", &member, "--cluster-secret", "right"]);
    cluster.await_writable_voters(4);
    assert_eq!(cluster.connect(3).run("GET a"), bulk("1"));
}
