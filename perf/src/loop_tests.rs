//! Tests the closed-loop and open-loop load generators, in both wait modes, against the stub server in `ceiling.rs`.

use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

use crate::command::Command;
use crate::open_loop::ArrivalProcess;
use crate::socket_ring::WaitMode;
use crate::workload::{Workload, WorkloadSpec};
use crate::{ceiling, closed_loop, open_loop};

const CONNECTIONS: usize = 3;
const MEASUREMENT_WINDOW: Duration = Duration::from_millis(50);
const WINDOWS_MAX: usize = 100;

fn set_workload() -> Workload {
    Workload::random(&WorkloadSpec {
        command: Command::Set,
        keys: 1,
        value_bytes: 8,
        requests: 64,
        seed: 1,
    })
}

/// Starts the stub server on a thread that runs until the test process exits, and returns its address.
fn start_stub_server() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let request_bytes = set_workload().requests(0, 1).len();
    std::thread::spawn(move || ceiling::serve(&listener, CONNECTIONS, request_bytes, b"+OK\r\n"));
    address
}

#[test]
fn the_closed_loop_counts_and_times_batches() {
    let (address, workload) = (start_stub_server(), set_workload());
    for wait_mode in [WaitMode::Spin, WaitMode::Sleep] {
        let config = closed_loop::RunConfig {
            address,
            connections: CONNECTIONS,
            pipeline_depth: 4,
            warm_up: Duration::from_millis(5),
            window: MEASUREMENT_WINDOW,
            server_pids: Vec::new(),
            wait_mode,
        };
        // On a saturated machine, the stub server may get no CPU time during a whole window.
        let mut runs = (0..WINDOWS_MAX).map(|_| closed_loop::run(&config, &workload).unwrap());
        let outcome = runs.find(|outcome| outcome.reply_count > 0);
        let outcome = outcome.expect("no window has a reply");
        assert_eq!(outcome.reply_count % 4, 0);
        let batches = outcome.reply_count / 4;
        assert!(batches > 0);
        assert!(outcome.latency.len() <= batches);
        // Batches sent before the measurement window are counted, but not timed.
        assert!(outcome.latency.len() + CONNECTIONS as u64 >= batches);
        assert!(outcome.window >= MEASUREMENT_WINDOW);
        let window_ns = outcome.window.as_nanos() as u64;
        // Allows for the histogram's resolution.
        assert!(outcome.latency.max() <= outcome.latency.highest_equivalent(window_ns));
        assert_eq!(outcome.idle_fraction.is_some(), wait_mode == WaitMode::Spin);
        assert!(outcome.client_cpu_ns > 0);
    }
}

#[test]
fn the_open_loop_times_every_scheduled_request() {
    let (address, workload) = (start_stub_server(), set_workload());
    for wait_mode in [WaitMode::Spin, WaitMode::Sleep] {
        let config = open_loop::RunConfig {
            address,
            connections: CONNECTIONS,
            rate: 2000.0,
            arrivals: ArrivalProcess::Constant,
            warm_up: Duration::from_millis(5),
            window: MEASUREMENT_WINDOW,
            server_pids: Vec::new(),
            seed: 1,
            wait_mode,
        };
        let outcome = open_loop::run(&config, &workload).unwrap();
        let due = 2000 * MEASUREMENT_WINDOW.as_millis() as u64 / 1000;
        assert!(outcome.latency.len().abs_diff(due) <= 1);
        assert_eq!(outcome.latency.len(), outcome.send_lag.len());
    }
}
