//! Full load causes no spurious elections.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::kit::{Cluster, NodeEndpoint, encode, ok};

const CONNECTIONS_PER_NODE: usize = 8;
/// The number of requests in flight on each connection.
const PIPELINE_DEPTH: usize = 16;

/// The amount of data that is written first, which makes every checkpoint at least this large.
const INITIAL_DATA_BYTES: usize = 32 << 20;
const VALUE_BYTES: usize = 16 * 1024;

/// Sends pipelines as fast as the node replies, until `stopping` is set.
fn generate_load(endpoint: NodeEndpoint, number: usize, done: &AtomicU64, stopping: &AtomicBool) {
    let Ok(mut connection) = endpoint.open(Duration::from_secs(30)) else {
        return;
    };
    let value = "x".repeat(100);
    let mut step = 0;
    while !stopping.load(Ordering::SeqCst) {
        let mut bytes = Vec::new();
        for _ in 0..PIPELINE_DEPTH {
            step += 1;
            let key = format!("load:{}", (step * 7919 + number * 31) % 20_000);
            match step % 2 {
                0 => encode(&["SET", &key, &value], &mut bytes),
                _ => encode(&["GET", &key], &mut bytes),
            }
        }
        if connection.send(&bytes).is_err() {
            return;
        }
        for _ in 0..PIPELINE_DEPTH {
            if connection.reply().is_err() {
                return;
            }
            done.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// Sets a stop flag when dropped, so that load threads exit even if the test panics.
pub struct StopOnDrop<'flag>(pub &'flag AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

fn populate(cluster: &Cluster, node: usize) {
    let value = "y".repeat(VALUE_BYTES);
    let mut connection = cluster.connect(node);
    for round in 0..INITIAL_DATA_BYTES / VALUE_BYTES / PIPELINE_DEPTH {
        let mut bytes = Vec::new();
        for step in 0..PIPELINE_DEPTH {
            encode(
                &["SET", &format!("data:{round}:{step}"), &value],
                &mut bytes,
            );
        }
        connection.send(&bytes).expect("a request");
        for _ in 0..PIPELINE_DEPTH {
            assert_eq!(connection.reply().expect("a reply"), ok());
        }
    }
}

/// Asserts that the term is unchanged after `duration` of full load, back-to-back checkpoints, and a follower that is
/// repeatedly wiped and sent a checkpoint.
fn expect_stable_term(duration: Duration) {
    let mut cluster = Cluster::start_three_nodes(&["--checkpoint-log-size", "16mb"]);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let started = Instant::now();
    populate(&cluster, leader);
    eprintln!("filled after {:?}", started.elapsed());
    let term = cluster.raft_number(leader, "raft_term");
    let (done, stopping) = (AtomicU64::new(0), AtomicBool::new(false));
    let started = Instant::now();
    let (mut rejoined, mut checkpoints) = (0, 0);
    std::thread::scope(|scope| {
        for node in (0..3).filter(|node| *node != follower) {
            for number in 0..CONNECTIONS_PER_NODE {
                let endpoint = cluster.endpoint(node);
                let (done, stopping) = (&done, &stopping);
                scope.spawn(move || generate_load(endpoint, node * 100 + number, done, stopping));
            }
        }
        let _stop = StopOnDrop(&stopping);
        while started.elapsed() < duration {
            cluster.kill(follower);
            cluster.wipe(follower);
            cluster.start(follower, &["--join", &cluster.address(leader)]);
            let saving = cluster.try_run(leader, "BGSAVE");
            checkpoints += usize::from(saving.is_some());
            cluster.await_writable_voters(3);
            rejoined += 1;
        }
    });
    let installed = cluster
        .output(follower)
        .matches("installed a checkpoint from another node")
        .count();
    eprintln!(
        "{} requests in {:?}, {rejoined} times a node was wiped and came back, {checkpoints} \
         checkpoints asked for; term {term} became {}",
        done.load(Ordering::Relaxed),
        started.elapsed(),
        cluster.raft_number(leader, "raft_term"),
    );
    assert!(installed > 0, "no checkpoint was sent");
    assert_eq!(cluster.leader(), leader, "the leader changed");
    for node in 0..3 {
        assert_eq!(cluster.raft_number(node, "raft_term"), term, "node {node}");
    }
    let ended = started.elapsed();
    cluster.expect_equal_digests();
    eprintln!(
        "{:?} later all digests are equal",
        started.elapsed() - ended
    );
}

#[test]
fn full_load_causes_no_election() {
    expect_stable_term(Duration::from_secs(30));
}

#[test]
#[ignore = "takes five minutes"]
fn five_minutes_of_full_load_cause_no_election() {
    expect_stable_term(Duration::from_secs(300));
}
