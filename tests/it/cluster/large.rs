//! Replication of values that are far larger than ordinary messages between nodes.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::kit::{Cluster, NodeEndpoint, TEST_TIMEOUT, Value, bulk, encode, ok};

/// Long enough to replicate a 512 MiB value on a busy machine.
const LARGE_VALUE_TIMEOUT: Duration = Duration::from_secs(400);

/// Writes and reads a small value until `stopping` is set. Returns the number of rounds and the longest latency.
fn send_small_requests(
    endpoint: &NodeEndpoint,
    name: &str,
    stopping: &AtomicBool,
) -> (u64, Duration) {
    let mut connection = endpoint
        .open(LARGE_VALUE_TIMEOUT)
        .expect("a connection to the node");
    let mut longest = Duration::ZERO;
    let mut count = 0;
    while !stopping.load(Ordering::SeqCst) {
        let (value, started) = (count.to_string(), Instant::now());
        let written = connection.call(&["SET", name, &value]).expect("a reply");
        assert_eq!(written, ok(), "{name}, after {count} rounds");
        let read = connection.call(&["GET", name]).expect("a reply");
        assert_eq!(read, bulk(&value), "{name}");
        longest = longest.max(started.elapsed());
        count += 1;
    }
    (count, longest)
}

/// Sets a value of `bytes` bytes through the leader and then through a follower, while clients of all nodes send small
/// requests. Asserts that no election happens and every node has the value. The election timeout, `election_ms`, is
/// shorter than the time that replicating the value takes.
fn replicate_large_value(bytes: usize, election_ms: &str) {
    let cluster = Cluster::start_three_nodes(&["--cluster-election-ms", election_ms]);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let term = cluster.raft_field(leader, "raft_term");
    let stopping = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let others: Vec<_> = (0..3)
            .map(|node| {
                let (endpoint, stopping) = (cluster.endpoint(node), &stopping);
                scope.spawn(move || {
                    send_small_requests(&endpoint, &format!("small:{node}"), stopping)
                })
            })
            .collect();
        let set = || {
            for (node, key) in [(leader, "of the leader"), (follower, "of another")] {
                let mut value = vec![b'x'; bytes];
                value[bytes - 3..].copy_from_slice(b"end");
                let mut request = Vec::with_capacity(bytes + 100);
                encode(&[b"SET", key.as_bytes(), &value], &mut request);
                drop(value);
                let started = Instant::now();
                let mut connection = cluster
                    .endpoint(node)
                    .open(LARGE_VALUE_TIMEOUT)
                    .expect("the node accepts");
                connection.send(&request).expect("the node reads");
                assert_eq!(connection.reply().expect("a reply"), ok(), "{key}");
                eprintln!("{bytes} bytes {key} took {:?}", started.elapsed());
            }
        };
        let set = std::panic::catch_unwind(std::panic::AssertUnwindSafe(set));
        stopping.store(true, Ordering::SeqCst);
        for other in others {
            let (count, longest) = other.join().expect("no error");
            eprintln!("meanwhile {count} small writes and reads, slowest {longest:?}");
        }
        set.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    });
    for node in 0..3 {
        let mut connection = cluster
            .endpoint(node)
            .open(TEST_TIMEOUT)
            .expect("the node accepts");
        for key in ["of the leader", "of another"] {
            let length = connection.call(&["STRLEN", key]).expect("a reply");
            assert_eq!(length, Value::Int(bytes as i64), "node {node}");
            let end = connection.call(&["GETRANGE", key, "-5", "-1"]);
            assert_eq!(end.expect("a reply"), bulk("xxend"), "node {node}");
        }
        assert_eq!(
            cluster.raft_field(node, "raft_term"),
            term,
            "an election took place"
        );
    }
}

#[test]
fn a_large_value_replicates_without_an_election() {
    // The election timeout is generous, because heartbeats are late on a busy machine.
    replicate_large_value(100 << 20, "1500");
}

#[test]
#[ignore = "takes a minute, and gigabytes of memory"]
fn the_largest_value_replicates_without_an_election() {
    // On a busy machine, a node that page-faults gigabytes of memory can go unscheduled for over a second.
    replicate_large_value(512 << 20, "3000");
}
