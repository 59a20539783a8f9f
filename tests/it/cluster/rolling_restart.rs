//! A leader that is stopped transfers its leadership first, and no write is rejected.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use super::failover::await_writes;
use super::heartbeats::StopOnDrop;
use crate::kit::{Cluster, NodeEndpoint, TEST_TIMEOUT, encode, ok};

const WRITERS_PER_NODE: usize = 4;

/// The number of requests in flight on the node when it gets SIGTERM.
const PIPELINE_DEPTH: usize = 500;

/// Writes continuously until `stopping` is set. No write may be refused.
fn write_until_stopped(
    endpoint: &NodeEndpoint,
    number: usize,
    acknowledged: &AtomicU64,
    stopping: &AtomicBool,
) {
    let mut connection = endpoint
        .open(TEST_TIMEOUT)
        .expect("a connection to the node");
    for step in 0u64.. {
        if stopping.load(Ordering::SeqCst) {
            break;
        }
        let key = format!("load:{number}:{}", step % 100);
        let reply = connection.call(&["SET", &key, "x"]);
        assert_eq!(reply.expect("a reply"), ok(), "after {step} writes");
        acknowledged.fetch_add(1, Ordering::SeqCst);
    }
}

/// Stops a node under load, and starts it again. Returns whether it transferred the leadership, so
/// that no client had to wait for an election timeout.
fn restart_under_load(cluster: &mut Cluster, node: usize) -> bool {
    let (acknowledged, stopping) = (&AtomicU64::new(0), &AtomicBool::new(false));
    let output = std::thread::scope(|scope| {
        let _stop = StopOnDrop(stopping);
        for other in (0..3).filter(|other| *other != node) {
            for number in 0..WRITERS_PER_NODE {
                let endpoint = cluster.endpoint(other);
                scope.spawn(move || {
                    write_until_stopped(
                        &endpoint,
                        other * WRITERS_PER_NODE + number,
                        acknowledged,
                        stopping,
                    )
                });
            }
        }
        let mut client = cluster.connect(node);
        await_writes(acknowledged);
        let mut requests = Vec::new();
        for number in 0..PIPELINE_DEPTH {
            encode(&["SET", &format!("own:{number}"), "x"], &mut requests);
        }
        client.send(&requests).expect("the node reads");
        let output = cluster.stop(node);
        // Requests sent before the stop get their replies, and then the connection closes.
        let replies = client.read_to_end().expect("the connection closes");
        assert_eq!(
            String::from_utf8_lossy(&replies),
            "+OK\r\n".repeat(PIPELINE_DEPTH)
        );
        await_writes(acknowledged);
        output
    });
    assert_ne!(cluster.leader(), node);
    cluster.start(node, &[]);
    cluster.await_writable_voters(3);
    let is_transfer =
        |line: &str| line.contains("leadership transferred to") && line.ends_with("for shutdown");
    output.lines().any(is_transfer)
}

/// Restarts the leader under load `count` times. Only most restarts must transfer the leadership, because a transfer
/// may time out on a busy machine.
fn restart_leader_repeatedly(count: usize) {
    let mut cluster = Cluster::start_three_nodes(&[]);
    let stop_leader = |_: &usize| {
        let leader = cluster.leader();
        restart_under_load(&mut cluster, leader)
    };
    let transfers = (0..count).filter(stop_leader).count();
    assert!(
        transfers > count / 2,
        "{transfers} transfers in {count} stops"
    );
}

#[test]
fn stopping_the_leader_transfers_leadership_and_rejects_no_write() {
    restart_leader_repeatedly(5);
}

#[test]
#[ignore = "takes a minute"]
fn thirty_leader_stops_reject_no_write() {
    restart_leader_repeatedly(30);
}

#[test]
#[ignore = "takes minutes"]
fn thirty_rolling_restarts_reject_no_write() {
    let mut cluster = Cluster::start_three_nodes(&[]);
    // Each rolling restart stops a leader at least once.
    let transfers = (0..90)
        .filter(|step| restart_under_load(&mut cluster, step % 3))
        .count();
    assert!(transfers > 15, "{transfers} transfers");
}

/// The last nodes shut down cleanly although no node is left to take over the leadership, and the data survives.
#[test]
fn a_whole_cluster_stops_and_restarts() {
    let mut cluster = Cluster::start_three_nodes(&[]);
    assert_eq!(cluster.connect(0).run("SET a 1"), ok());
    for node in 0..3 {
        cluster.stop(node);
    }
    for node in 0..3 {
        cluster.start(node, &[]);
    }
    cluster.await_writable_voters(3);
    assert_eq!(cluster.connect(1).run("GET a").text(), "1");
}
