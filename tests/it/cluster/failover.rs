//! Writes continue when the leader dies. `perf/failover` measures how long they are interrupted.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use super::heartbeats::StopOnDrop;
use crate::kit::{Cluster, NodeEndpoint, eventually, ok};

const WRITERS_PER_NODE: usize = 4;

/// Writes continuously until `stopping` is set.
fn write_until_stopped(
    endpoint: NodeEndpoint,
    node: usize,
    number: usize,
    acknowledged: &AtomicU64,
    stopping: &AtomicBool,
) {
    let mut connection = None;
    let mut step = 0u64;
    while !stopping.load(Ordering::SeqCst) {
        if connection.is_none() {
            connection = endpoint.open(Duration::from_secs(5)).ok();
            if connection.is_none() {
                std::thread::sleep(Duration::from_millis(5));
                continue;
            }
        }
        step += 1;
        let key = format!("load:{node}:{number}:{}", step % 100);
        let reply = connection.as_mut().map(|one| one.call(&["SET", &key, "x"]));
        match reply {
            Some(Ok(reply)) if reply == ok() => {
                acknowledged.fetch_add(1, Ordering::SeqCst);
            }
            // The write was rejected, or its outcome is unknown. Keep the connection and send the next write.
            Some(Ok(_)) => {}
            _ => connection = None,
        }
    }
}

/// Waits for 50 more acknowledgements, so that some of them are for writes that were sent after this call.
pub fn await_writes(acknowledged: &AtomicU64) {
    let wanted = acknowledged.load(Ordering::SeqCst) + 50;
    eventually("more acknowledged writes", || {
        acknowledged.load(Ordering::SeqCst) >= wanted
    });
}

#[test]
fn writes_continue_on_the_surviving_nodes_after_the_leader_is_killed() {
    let mut cluster = Cluster::start_three_nodes(&[]);
    for _ in 0..3 {
        let leader = cluster.leader();
        let acknowledged: [AtomicU64; 3] = Default::default();
        let stopping = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let _stop = StopOnDrop(&stopping);
            for (node, count) in acknowledged.iter().enumerate() {
                for number in 0..WRITERS_PER_NODE {
                    let (endpoint, stopping) = (cluster.endpoint(node), &stopping);
                    scope.spawn(move || {
                        write_until_stopped(endpoint, node, number, count, stopping)
                    });
                }
            }
            acknowledged.iter().for_each(await_writes);
            cluster.kill(leader);
            for survivor in (0..3).filter(|node| *node != leader) {
                await_writes(&acknowledged[survivor]);
            }
        });
        cluster.start(leader, &[]);
        cluster.await_writable_voters(3);
    }
}
