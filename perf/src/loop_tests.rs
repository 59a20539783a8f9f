//! Tests the closed and the open loop, each spinning and sleeping, against the ideal server in `ceiling`.

use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

use crate::command::Command;
use crate::open_loop::Arrivals;
use crate::socket_ring::Wait;
use crate::workload::{Workload, WorkloadSpec};
use crate::{ceiling, closed_loop, open_loop};

const CONNECTIONS: usize = 3;
const WINDOW: Duration = Duration::from_millis(50);

fn set_workload() -> Workload {
    Workload::random(&WorkloadSpec {
        command: Command::Set,
        keys: 1,
        value_bytes: 8,
        requests: 64,
        seed: 1,
    })
}

/// Starts the ideal server on a thread that runs until the test process exits, and returns its address.
fn ideal_server() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let request_bytes = set_workload().requests(0, 1).len();
    std::thread::spawn(move || ceiling::serve(&listener, CONNECTIONS, request_bytes, b"+OK\r\n"));
    address
}

#[test]
fn the_closed_loop_counts_and_times_batches() {
    let (address, workload) = (ideal_server(), set_workload());
    for wait in [Wait::Spin, Wait::Sleep] {
        let plan = closed_loop::Plan {
            address,
            connections: CONNECTIONS,
            pipeline: 4,
            warm_up: Duration::from_millis(5),
            window: WINDOW,
            server_pids: Vec::new(),
            wait,
        };
        let outcome = closed_loop::run(&plan, &workload).unwrap();
        assert_eq!(outcome.replies % 4, 0);
        let batches = outcome.replies / 4;
        assert!(batches > 0 && outcome.latency.len() <= batches);
        // Batches sent before the window are counted, but not timed.
        assert!(outcome.latency.len() + CONNECTIONS as u64 >= batches);
        assert!(outcome.window >= WINDOW);
        let window_ns = outcome.window.as_nanos() as u64;
        // Allows for the histogram's resolution.
        assert!(outcome.latency.max() <= outcome.latency.highest_equivalent(window_ns));
        assert_eq!(outcome.idle_share.is_some(), wait == Wait::Spin);
        assert!(outcome.client_cpu_ns > 0);
    }
}

#[test]
fn the_open_loop_times_every_scheduled_request() {
    let (address, workload) = (ideal_server(), set_workload());
    for wait in [Wait::Spin, Wait::Sleep] {
        let plan = open_loop::Plan {
            address,
            connections: CONNECTIONS,
            rate: 2000.0,
            arrivals: Arrivals::Constant,
            warm_up: Duration::from_millis(5),
            window: WINDOW,
            server_pids: Vec::new(),
            seed: 1,
            wait,
        };
        let outcome = open_loop::run(&plan, &workload).unwrap();
        let due = 2000 * WINDOW.as_millis() as u64 / 1000;
        assert!(outcome.latency.len().abs_diff(due) <= 1);
        assert_eq!(outcome.latency.len(), outcome.send_lag.len());
    }
}
