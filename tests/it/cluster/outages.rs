//! How long commands wait for a quorum: `no-quorum-timeout`, and pipelines of which a node starts only a part at once.

use std::time::{Duration, Instant};

use crate::kit::{Cluster, Connection, bulk, integer, ok};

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
    let mut cluster = Cluster::on_loopback(5, 1, args);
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
    let mut cluster = Cluster::on_loopback(3, 1, &["--no-quorum-timeout", "60000"]);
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
