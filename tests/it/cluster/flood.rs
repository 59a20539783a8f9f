//! A flood of unauthenticated connections to the peer port.

use std::io::Read;
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::kit::{Cluster, NodeEndpoint, PEER_OFFSET, ok};

/// The number of connections that the flood keeps open to each node.
const CONNECTIONS_PER_NODE: usize = 250;

/// The longest time that a failover may take. It is far above the time of a normal failover, and far below that of a
/// failover which the flood delays.
const FAILOVER_TIME_MAX: Duration = Duration::from_secs(8);

/// Keeps `CONNECTIONS_PER_NODE` connections open without sending anything, and reopens those that the node drops.
fn flood(port: &NodeEndpoint, attempts: &AtomicU64, stopping: &AtomicBool) {
    let mut connections: Vec<Option<TcpStream>> = Vec::new();
    connections.resize_with(CONNECTIONS_PER_NODE, || None);
    let is_open = |stream: &mut TcpStream| {
        let read = stream.read(&mut [0; 16]);
        read.is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock)
    };
    while !stopping.load(Ordering::SeqCst) {
        for connection in &mut connections {
            if connection.as_mut().is_some_and(is_open) {
                continue;
            }
            *connection = port.stream().ok();
            attempts.fetch_add(1, Ordering::Relaxed);
            if let Some(stream) = connection {
                stream.set_nonblocking(true).expect("a socket");
            }
        }
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// During the flood, a killed leader is replaced as quickly as usual, and rejoins after its restart.
#[test]
fn a_connection_flood_does_not_delay_failover() {
    let Some(mut cluster) = Cluster::with_network(4, &[]) else {
        return;
    };
    cluster.bootstrap(3);
    let (stopping, attempts) = (AtomicBool::new(false), AtomicU64::new(0));
    let elapsed = std::thread::scope(|scope| {
        for node in 0..3 {
            let (host, port) = (cluster.address(node), cluster.endpoint(3));
            let (host, client_port) = host.rsplit_once(':').expect("an address");
            let peer_port = client_port.parse::<u16>().expect("a port") + PEER_OFFSET;
            let address = format!("{host}:{peer_port}").parse().expect("an address");
            let (port, attempts, stopping) = (port.with_address(address), &attempts, &stopping);
            scope.spawn(move || flood(&port, attempts, stopping));
        }
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            std::thread::sleep(Duration::from_secs(1));
            let leader = cluster.leader();
            let follower = cluster.follower();
            let mut connection = cluster.connect(follower);
            let started = Instant::now();
            cluster.kill(leader);
            while connection.run("SET a 1") != ok() {
                assert!(
                    started.elapsed() < FAILOVER_TIME_MAX,
                    "no leader was elected"
                );
            }
            let elapsed = started.elapsed();
            cluster.start(leader, &[]);
            cluster.await_writable_voters(3);
            elapsed
        }));
        stopping.store(true, Ordering::SeqCst);
        result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    });
    let attempts = attempts.into_inner();
    eprintln!("failover took {elapsed:?}, during {attempts} connection attempts");
    assert!(attempts > 3 * CONNECTIONS_PER_NODE as u64);
    assert!(elapsed < FAILOVER_TIME_MAX, "{elapsed:?}");
    let dropped = (0..3).map(|node| cluster.raft_number(node, "raft_strangers_dropped"));
    assert!(dropped.sum::<u64>() > 0);
}
