//! How long commands wait for a quorum: `no-quorum-timeout`, and pipelines of which a node starts only a part at once.

use std::time::{Duration, Instant};

use crate::kit::{Cluster, Connection, Value, bulk, integer, ok};

/// Longer than all default timeouts.
pub const OUTAGE: Duration = Duration::from_millis(5500);

/// Sends commands on a new connection, without waiting for their replies.
pub fn send(cluster: &Cluster, node: usize, lines: &[&str]) -> Connection {
    let mut connection = cluster.connect(node);
    let bytes = lines.join("\r\n") + "\r\n";
    connection.send(bytes.as_bytes()).unwrap();
    connection
}

/// Starts five nodes. Returns them with the leader, a follower, and the other three.
fn start_five_nodes(args: &[&str]) -> (Cluster, [usize; 2], [usize; 3]) {
    let mut cluster = Cluster::on_loopback(5, args);
    cluster.bootstrap(5);
    let leader = cluster.leader();
    let [follower, others @ ..] = [1, 2, 3, 4].map(|step| (leader + step) % 5);
    (cluster, [leader, follower], others)
}

/// The follower still hears from its leader, so only the leader can tell it that the quorum is missing.
#[test]
fn commands_wait_through_an_outage_that_is_shorter_than_no_quorum_timeout() {
    let (mut cluster, survivors, others) = start_five_nodes(&[]);
    let mut connections = survivors.map(|node| cluster.connect(node));
    for connection in &mut connections {
        let refused = connection.run("CONFIG SET no-quorum-timeout 999");
        assert!(refused.is_error("ERR"), "{refused:?}");
        assert_eq!(connection.run("CONFIG SET no-quorum-timeout 60000"), ok());
    }
    assert_eq!(connections[0].run("SET key value"), ok());
    others.into_iter().for_each(|node| cluster.kill(node));
    let mut writers = survivors.map(|node| send(&cluster, node, &["INCR count"; 2]));
    let mut readers = survivors.map(|node| send(&cluster, node, &["GET key"; 9]));
    std::thread::sleep(OUTAGE);
    assert!(writers.iter().chain(&readers).all(Connection::is_quiet));

    cluster.start(others[0], &[]);
    let mut counts = Vec::new();
    for (writer, reader) in writers.iter_mut().zip(&mut readers) {
        counts.extend([writer.reply().unwrap(), writer.reply().unwrap()]);
        (0..9).for_each(|_| assert_eq!(reader.reply().unwrap(), bulk("value")));
    }
    assert!(
        (1..=4).all(|count| counts.contains(&integer(count))),
        "{counts:?}"
    );
    assert_eq!(connections[1].run("GET count"), bulk("4"));
}

#[test]
fn a_node_that_starts_during_an_outage_holds_its_clients_but_serves_the_operator_and_stops() {
    let mut cluster = Cluster::on_loopback(3, &["--no-quorum-timeout", "60000"]);
    cluster.bootstrap(3);
    (0..3).for_each(|node| cluster.kill(node));
    cluster.start(0, &[]);
    let mut writer = send(&cluster, 0, &["INCR count"]);
    std::thread::sleep(OUTAGE);
    assert!(writer.is_quiet());
    let started = Instant::now();
    assert_eq!(cluster.connect(0).run("CONFIG SET loglevel notice"), ok());
    cluster.start(1, &[]);
    assert_eq!(writer.reply().unwrap(), integer(1));

    cluster.kill(1);
    writer.send(b"INCR count\r\n").unwrap();
    cluster.stop(0);
    assert!(started.elapsed() < Duration::from_secs(30));
}

/// Sends the pipelines at once, each on a new connection to its node. Asserts that all replies arrive within `limit`,
/// and returns them.
pub fn run_pipelines(
    cluster: &Cluster,
    pipelines: &[(usize, Vec<String>)],
    limit: Duration,
) -> Vec<Vec<Value>> {
    let run = |(node, lines): &(usize, Vec<String>)| {
        let (mut connection, started) = (cluster.connect(*node), Instant::now());
        let replies = connection.pipeline(lines).unwrap();
        (started.elapsed(), replies)
    };
    let (times, replies): (Vec<_>, _) = std::thread::scope(|scope| {
        let threads = Vec::from_iter(pipelines.iter().map(|one| scope.spawn(move || run(one))));
        threads
            .into_iter()
            .map(|thread| thread.join().unwrap())
            .unzip()
    });
    assert!(times.iter().all(|time| *time < limit), "{times:?}");
    replies
}

/// Less than two default timeouts, with as much margin for a loaded machine as that allows.
pub const ONE_TIMEOUT: Duration = Duration::from_millis(6900);

/// `lines`, `count` times over.
pub fn repeat(lines: &[&str], count: usize) -> Vec<String> {
    lines.repeat(count).into_iter().map(String::from).collect()
}

/// Starts three nodes, and kills all but node 0, which has two cores.
fn start_without_quorum() -> Cluster {
    let mut cluster = Cluster::on_loopback(3, &[]).with_cores(&[2]);
    cluster.bootstrap(3);
    (1..3).for_each(|node| cluster.kill(node));
    cluster.poll_until_some("the quorum to be missed", |cluster| {
        (cluster.raft_field(0, "raft_has_quorum") == "0").then_some(())
    });
    cluster
}

#[test]
fn a_whole_pipeline_fails_after_one_timeout() {
    let mut cluster = start_without_quorum();
    let pipelines = [
        repeat(&["GET a"], 1000),
        repeat(
            &[
                "GET a",
                "MGET a b",
                "INCR a",
                "LPOP b",
                "WITH DURABILITY low INCR a",
            ],
            50,
        ),
        repeat(&["WATCH a", "MULTI", "INCR a", "EXEC"], 3),
        repeat(&["MULTI", "INCR a", "CLIENT SETNAME b", "EXEC"], 3),
        repeat(&["GET a", "WITH CONSISTENCY stale PING"], 10),
    ];
    let pipelines = pipelines.map(|lines| (0, lines));
    let replies = run_pipelines(&cluster, &pipelines, ONE_TIMEOUT);
    for ((_, lines), replies) in pipelines.iter().zip(replies) {
        let mut is_queued = false;
        for (line, reply) in lines.iter().zip(replies) {
            is_queued = line == "MULTI" || is_queued && line != "EXEC";
            let needs_quorum = !is_queued && !line.ends_with("PING");
            assert_eq!(
                reply.is_error("CLUSTERDOWN"),
                needs_quorum,
                "{line}: {reply:?}"
            );
        }
    }

    // A blocking command is not refused, and a request that follows the errors waits for the quorum again.
    let mut lines = vec!["GET a"; 5];
    lines.extend(["BLPOP jobs 0", "EXISTS a"]);
    let mut blocked = send(&cluster, 0, &lines);
    let mut again = send(&cluster, 0, &["GET a"; 5]);
    for connection in [&mut blocked, &mut again] {
        (0..5).for_each(|_| assert!(connection.reply().unwrap().is_error("CLUSTERDOWN")));
    }
    again.send(b"RPUSH jobs one\r\n").unwrap();
    std::thread::sleep(Duration::from_millis(300));
    assert!(again.is_quiet());
    assert_eq!(
        cluster.connect(0).run("CONFIG SET no-quorum-timeout 60000"),
        ok()
    );
    cluster.start(1, &[]);
    assert_eq!(again.reply().unwrap(), integer(1));
    assert_eq!(
        blocked.reply().unwrap(),
        Value::Array(vec![bulk("jobs"), bulk("one")])
    );
    assert_eq!(blocked.reply().unwrap(), integer(0));
}

/// The first has more requests than a connection may have in flight or buffered, the second more bytes than a core.
#[test]
#[ignore = "needs an idle machine"]
fn pipelines_beyond_the_buffers_fail_after_one_timeout() {
    let cluster = start_without_quorum();
    let large = format!("SET a {}", "x".repeat(1 << 20));
    for lines in [repeat(&["INCR a"], 140_000), repeat(&[&large], 140)] {
        let replies = run_pipelines(&cluster, &[(0, lines)], ONE_TIMEOUT);
        assert!(replies[0].iter().all(|reply| reply.is_error("CLUSTERDOWN")));
    }
}

#[test]
fn a_follower_of_a_leader_without_a_quorum_fails_a_pipeline_after_one_timeout() {
    let (mut cluster, [_, follower], others) = start_five_nodes(&[]);
    others.into_iter().for_each(|node| cluster.kill(node));
    let replies = run_pipelines(
        &cluster,
        &[(follower, repeat(&["GET a"], 100))],
        ONE_TIMEOUT,
    );
    assert!(replies[0].iter().all(|reply| reply.is_error("CLUSTERDOWN")));
}
