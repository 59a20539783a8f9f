//! Test support: servers and clusters that live as long as their test, and raw RESP connections.
//!
//! - A server listens on a free loopback port and has its own directory.
//! - A server is killed when its test ends, even on a panic or if the test process is killed. Its output is printed if
//!   the test fails.
//! - Every wait has a deadline.

mod certificates;
mod child_program;
mod client;
mod clock_shift;
mod cluster;
mod connection;
mod network;
mod node;
#[path = "../../../src/rt/free_port.rs"]
mod port;
mod redis_server;
mod s3_mock;
mod s3_server;
mod seed;
mod server;
#[path = "../../../src/rt/skip.rs"]
mod skip;
mod slow_shard;
mod tcp_proxy;
mod value;
mod volume;

pub use certificates::{Certificates, TlsConnection, thread_cpu_times};
pub use child_program::ChildProgram;
pub use client::TestClient;
pub use clock_shift::{ShiftedClock, build_clock_shift_library};
pub use cluster::{Cluster, NodeEndpoint, SMALL_LOG_ARGS};
pub use connection::Connection;
pub use network::LinkFaults;
pub use node::{Node, NodeExit, program, run_to_exit, signal};
pub use port::{PEER_OFFSET, free_port};
pub use redis_server::Redis;
pub use s3_mock::MockBucket;
pub use s3_server::S3Server;
pub use seed::{SeededRng, long_run_count, seed_from_env};
pub use server::Server;
pub use skip::skip;
pub use slow_shard::write_beside_a_slow_shard;
pub use tcp_proxy::TcpProxy;
pub use value::{Value, bulk, command, encode, error, field, format_reply, integer, ok};
pub use volume::{Volume, allocated_bytes};

use std::time::{Duration, Instant};

/// The timeout for anything that a test waits for; long enough for a debug build on two busy CPUs.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(60);

/// The cores of a single node, unless its test names a number: two shards and a Raft core.
pub const SERVER_CORES: usize = 3;

/// The core counts of the tests that run twice: 1 (a single core does everything) and 5 (four shard cores plus a dedicated
/// Raft core).
pub const CORE_COUNTS: [usize; 2] = [1, 5];

/// Runs `test` once for each of [`CORE_COUNTS`], on a new server with that many cores.
pub fn for_each_core_count(test: impl Fn(Server)) {
    for cores in CORE_COUNTS {
        test(Server::with_cores(cores, &[]));
    }
}

/// Waits until `done` returns true.
///
/// # Panics
/// After [`TEST_TIMEOUT`].
pub fn eventually(what: &str, mut done: impl FnMut() -> bool) {
    let started = Instant::now();
    while !done() {
        assert!(
            started.elapsed() < TEST_TIMEOUT,
            "timed out waiting for: {what}"
        );
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// The most memory that a process has had resident.
pub fn peak_resident_bytes(pid: u32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let peak = field(&status, "VmHWM").unwrap();
    peak.trim().trim_end_matches(" kB").parse::<u64>().unwrap() << 10
}
