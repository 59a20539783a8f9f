//! Values that are far larger than what nodes otherwise tell each other at once.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::kit::{Cluster, Entrance, PATIENCE, Value, bulk, encode, ok};

/// How long one of half a gigabyte may take on a busy machine.
const LONG: Duration = Duration::from_secs(400);

/// Writes and reads small things until it is over. Answers how many, and the longest that one took.
fn go_on(entrance: &Entrance, name: &str, ending: &AtomicBool) -> (u64, Duration) {
    let mut connection = entrance.open(LONG).expect("a node that serves");
    let mut longest = Duration::ZERO;
    let mut count = 0;
    while !ending.load(Ordering::SeqCst) {
        let (value, begun) = (count.to_string(), Instant::now());
        let written = connection.call(&["SET", name, &value]).expect("a reply");
        assert_eq!(written, ok(), "{name}, behind {count} others");
        let read = connection.call(&["GET", name]).expect("a reply");
        assert_eq!(read, bulk(&value), "{name}");
        longest = longest.max(begun.elapsed());
        count += 1;
    }
    (count, longest)
}

/// Sets a value of so many bytes on the leader, and then on another node, while clients of all nodes go on.
/// Nobody is elected meanwhile, and every node has the value. `election_ms` is less than what all of it takes.
fn set_through_all(bytes: usize, election_ms: &str) {
    let cluster = Cluster::of_three(&["--cluster-election-ms", election_ms]);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let term = cluster.field(leader, "raft_term");
    let ending = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let others: Vec<_> = (0..3)
            .map(|node| {
                let (entrance, ending) = (cluster.entrance(node), &ending);
                scope.spawn(move || go_on(&entrance, &format!("small:{node}"), ending))
            })
            .collect();
        let set = || {
            for (node, key) in [(leader, "of the leader"), (follower, "of another")] {
                let mut value = vec![b'x'; bytes];
                value[bytes - 3..].copy_from_slice(b"end");
                let mut request = Vec::with_capacity(bytes + 100);
                encode(&[b"SET", key.as_bytes(), &value], &mut request);
                drop(value);
                let begun = Instant::now();
                let mut connection = cluster.entrance(node).open(LONG).expect("it serves");
                connection.send(&request).expect("it listens");
                assert_eq!(connection.reply().expect("a reply"), ok(), "{key}");
                eprintln!("{bytes} bytes {key} took {:?}", begun.elapsed());
            }
        };
        let set = std::panic::catch_unwind(std::panic::AssertUnwindSafe(set));
        ending.store(true, Ordering::SeqCst);
        for other in others {
            let (count, longest) = other.join().expect("no error");
            eprintln!("beside it {count} small writes and reads, {longest:?} at most");
        }
        set.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    });
    for node in 0..3 {
        let mut connection = cluster.entrance(node).open(PATIENCE).expect("it serves");
        for key in ["of the leader", "of another"] {
            let length = connection.call(&["STRLEN", key]).expect("a reply");
            assert_eq!(length, Value::Int(bytes as i64), "node {node}");
            let end = connection.call(&["GETRANGE", key, "-5", "-1"]);
            assert_eq!(end.expect("a reply"), bulk("xxend"), "node {node}");
        }
        assert_eq!(cluster.field(node, "raft_term"), term, "a leader was lost");
    }
}

#[test]
fn a_large_value_goes_through_without_an_election() {
    // Heartbeats are late on a busy machine.
    set_through_all(100 << 20, "1500");
}

#[test]
#[ignore = "takes a minute, and gigabytes of memory"]
fn the_largest_value_goes_through_without_an_election() {
    // On a busy machine a node that faults in gigabytes can go unscheduled for over a second.
    set_through_all(512 << 20, "3000");
}
