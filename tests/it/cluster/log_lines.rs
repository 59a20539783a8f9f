//! The nodes' diagnostic logs have one line for each cluster event, and no noise.

use std::fs;
use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::failure::{MountedFs, is_root_or_skip};
use crate::kit::{Cluster, Value, ok};

/// Waits until one line of a node's log contains all `parts`.
fn await_log_line(cluster: &Cluster, node: usize, parts: &[&str]) {
    cluster.poll_until_some(
        &format!("a line of node {node} with {parts:?}"),
        |cluster| {
            let is_match = |line: &str| parts.iter().all(|part| line.contains(part));
            cluster.output(node).lines().any(is_match).then_some(())
        },
    );
}

/// The unexpected WARN and ERROR lines.
fn unexpected_warnings_and_errors(output: &str) -> Vec<&str> {
    let is_alert = |line: &&str| line.contains(" WARN ") || line.contains("ERROR ");
    // Tests may run on a machine that is short of CPU, or without io_uring.
    let expected = [
        "CPU starvation",
        "this node stalled",
        "falling back to epoll",
    ];
    let is_expected = |line: &&str| expected.iter().any(|text| line.contains(text));
    let lines = output.lines().filter(is_alert);
    lines.filter(|line| !is_expected(line)).collect()
}

#[test]
fn failures_and_membership_changes_are_logged_with_addresses() {
    let mut cluster = Cluster::start_three_nodes(&[]);
    cluster.await_cluster_id();
    let leader = cluster.leader();
    let address = cluster.address(leader);
    cluster.kill(leader);
    let next = cluster.leader();
    let other = 3 - leader - next;
    let leads = format!("leader elected: {} in", cluster.address(next));
    let reason = format!("replacing {address}, which closed its connections");
    await_log_line(
        &cluster,
        next,
        &["INFO", "leader elected: this node", &reason],
    );
    await_log_line(&cluster, other, &["INFO", &leads, &reason]);
    await_log_line(
        &cluster,
        next,
        &["WARN", &format!("{address} is unreachable")],
    );
    cluster.start(leader, &[]);
    await_log_line(
        &cluster,
        next,
        &["INFO", &format!("{address} is reachable again after ")],
    );
    let other_address = cluster.address(other);
    let removed = cluster.try_run(next, &format!("RAFT REMOVEPEER {other_address}"));
    assert_eq!(removed, Some(ok()));
    await_log_line(
        &cluster,
        next,
        &[
            "INFO",
            &other_address,
            "was removed: the cluster has 2 voters",
        ],
    );
    let added = cluster.try_run(next, &format!("RAFT ADDPEER {other_address}"));
    assert_eq!(added, Some(ok()));
    await_log_line(
        &cluster,
        next,
        &["INFO", &other_address, "vote", "the cluster has 3 voters"],
    );
    for node in [leader, other] {
        cluster.kill(node);
    }
    await_log_line(
        &cluster,
        next,
        &[
            "WARN",
            "quorum lost: no majority of the 3 voters is reachable",
        ],
    );
    // Expected warnings: one for the node that was killed earlier, two for those just killed, and at most two about
    // blocked writes.
    let output = cluster.output(next);
    assert!(
        unexpected_warnings_and_errors(&output).len() <= 5,
        "{output}"
    );
}

#[test]
fn clean_shutdown_logs_only_expected_warnings() {
    let mut cluster = Cluster::start_three_nodes(&[]);
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    let last = 3 - leader - follower;
    let stopped = [follower, leader].map(|node| cluster.stop(node));
    for output in &stopped {
        // The leader logs that the follower is unreachable.
        assert!(
            unexpected_warnings_and_errors(output).len() <= 1,
            "{output}"
        );
    }
    let output = cluster.stop(last);
    assert!(
        unexpected_warnings_and_errors(&output).len() <= 3,
        "{output}"
    );
}

/// Closes a connection with a RST, as the kernel does if a process exits with unread input.
fn reset(stream: TcpStream) {
    let linger = libc::linger {
        l_onoff: 1,
        l_linger: 0,
    };
    // SAFETY: the descriptor is open, and the option's value outlives the call.
    let status = unsafe {
        libc::setsockopt(
            stream.as_raw_fd(),
            libc::SOL_SOCKET,
            libc::SO_LINGER,
            (&raw const linger).cast(),
            size_of::<libc::linger>() as libc::socklen_t,
        )
    };
    assert_eq!(status, 0);
}

#[test]
fn a_disconnect_during_the_peer_handshake_is_counted_but_only_a_rejection_is_logged() {
    let cluster = Cluster::start_three_nodes(&[]);
    let dropped = || cluster.raft_number(0, "raft_strangers_dropped");
    let address = SocketAddr::from(([127, 0, 0, 1], cluster.peer_port(0)));
    let peer_port = cluster.endpoint(0).with_address(address);
    let connect_and_send = |bytes: &[u8]| {
        let mut stream = peer_port.stream().expect("the peer port is open");
        stream.write_all(bytes).expect("the socket has room");
        stream
    };
    for close in [drop, reset] {
        for partial_frame in [&[][..], &[1]] {
            let before = dropped();
            close(connect_and_send(partial_frame));
            cluster.poll_until_some("the disconnect to be counted", |_| {
                (dropped() > before).then_some(())
            });
        }
    }
    let output = cluster.output(0);
    assert!(!output.contains("rejected a connection"), "{output}");

    // The disconnects have not used up the warning's rate limit.
    let stream = connect_and_send(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n");
    let from = stream.local_addr().expect("a bound socket");
    let warning = format!("rejected a connection from {from} on the peer port (1 so far)");
    await_log_line(&cluster, 0, &["WARN", &warning]);
}

/// Repeated errors must not bury the log line that names the cause.
#[test]
fn a_full_disk_is_logged_once() {
    if !is_root_or_skip("a_full_disk_is_logged_once") {
        return;
    }
    let Some(disk) = MountedFs::tmpfs(12 * 1024) else {
        return;
    };
    let mut cluster = Cluster::on_loopback(3, &["--log-segment-size", "1mb"]);
    let full = 2;
    cluster.set_directory(full, &disk.data_dir());
    cluster.bootstrap(3);
    let leader = cluster.leader();
    let value = "x".repeat(100_000);
    let mut connection = cluster.connect(if leader == full { 0 } else { leader });
    for number in 0..150 {
        // If the node with the full disk is the leader, some writes time out.
        let _ = connection.call(&["SET", &format!("key:{number}"), &value]);
    }
    await_log_line(&cluster, full, &["ERROR", "No space left"]);
    std::thread::sleep(std::time::Duration::from_secs(3));
    let output = cluster.output(full);
    // A checkpoint may fill the disk and free it again; each such episode is logged separately.
    let episodes = output.matches("log writes resumed").count();
    assert!(
        unexpected_warnings_and_errors(&output).len() <= 3 + episodes,
        "{output}"
    );
    assert!(matches!(
        cluster.try_run(full, "PING"),
        Some(Value::Simple(_))
    ));
}

/// Spins on `cpu` until `stopping` is set, which starves idle-priority threads there. Returns false if this thread
/// cannot be pinned to the CPU at normal priority.
fn hog_cpu(cpu: usize, stopping: &AtomicBool) -> bool {
    // SAFETY: the calls affect only this thread, and both structures are valid when zeroed.
    let is_pinned = unsafe {
        let mut set: libc::cpu_set_t = std::mem::zeroed();
        libc::CPU_SET(cpu, &mut set);
        let normal: libc::sched_param = std::mem::zeroed();
        libc::sched_setaffinity(0, size_of::<libc::cpu_set_t>(), &set) == 0
            && libc::sched_setscheduler(0, libc::SCHED_OTHER, &normal) == 0
    };
    while is_pinned && !stopping.load(Ordering::Relaxed) {
        std::hint::spin_loop();
    }
    is_pinned
}

/// Gives a process the lowest priority.
fn set_idle_priority(pid: u32) {
    let tasks = fs::read_dir(format!("/proc/{pid}/task")).expect("a process");
    for task in tasks.flatten() {
        let task = task
            .file_name()
            .to_string_lossy()
            .parse()
            .expect("a thread's id");
        // SAFETY: all zeros is a valid `sched_param`, and it outlives the call.
        unsafe {
            let lowest: libc::sched_param = std::mem::zeroed();
            libc::sched_setscheduler(task, libc::SCHED_IDLE, &lowest);
        }
    }
}

/// These log lines let an operator find the cause of an election.
#[test]
fn stalls_and_cpu_starvation_are_logged() {
    let mut cluster = Cluster::start_three_nodes(&[]);
    let halted = cluster.follower();
    cluster.pause(halted);
    std::thread::sleep(std::time::Duration::from_secs(2));
    cluster.resume(halted);
    await_log_line(&cluster, halted, &["WARN", "this node stalled for "]);
    let (node, stopping) = (0, AtomicBool::new(false));
    set_idle_priority(cluster.process_id(node));
    std::thread::scope(|scope| {
        let occupied = scope.spawn(|| hog_cpu(node, &stopping));
        let started = std::time::Instant::now();
        let is_logged = || cluster.output(node).contains("CPU starvation");
        while !is_logged() && !occupied.is_finished() && started.elapsed().as_secs() < 60 {
            std::thread::sleep(std::time::Duration::from_millis(100));
        }
        stopping.store(true, Ordering::Relaxed);
        match occupied.join().expect("the spinning thread does not panic") {
            true => await_log_line(
                &cluster,
                node,
                &["WARN", "CPU starvation", "cluster-election-ms"],
            ),
            false => crate::kit::skip("cannot give a thread a CPU of its own"),
        }
    });
}
