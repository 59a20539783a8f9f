//! How a node chooses its I/O backend, io_uring or epoll. These tests need a kernel that allows io_uring.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;

use libc::{SYS_io_uring_enter, SYS_io_uring_register, SYS_io_uring_setup};

use super::kernel::{start_restricted, unprivileged_install, unprivileged_with_memlock};
use super::{BASE_NODE_ARGS, check_keys, is_root_or_skip, set_key};
use crate::kit::{Cluster, Connection, Node, SMALL_LOG_ARGS, bulk, field, ok, program};

const FALLBACK_MESSAGE: &str = "falling back to epoll";

fn reported_backend(connection: &mut Connection) -> String {
    let info = connection.run("INFO server").text();
    let name = field(&info, "io_backend").expect("a backend");
    let api = if name == "uring" { "io_uring" } else { name };
    assert_eq!(field(&info, "multiplexing_api"), Some(api));
    name.to_string()
}

/// The log line that reports the fallback to epoll. Asserts that no other line mentions io_uring.
fn fallback_log_line(node: &Node) -> String {
    let output = node.output();
    let lines: Vec<_> = output.lines().filter(|l| l.contains("io_uring")).collect();
    assert!(
        lines.len() == 1 && lines[0].contains(FALLBACK_MESSAGE),
        "{output}"
    );
    lines[0].to_string()
}

/// Puts the child process under a seccomp filter that returns the action `verdict` for the system call `call`.
fn add_seccomp_filter(command: &mut Command, call: libc::c_long, verdict: u32) {
    const BPF_LOAD_SYSCALL_NUMBER: u16 = 0x20;
    const BPF_JUMP_IF_EQUAL: u16 = 0x15;
    const BPF_RETURN: u16 = 0x06;
    let step = |code, jt, jf, k| libc::sock_filter { code, jt, jf, k };
    let filter = [
        step(BPF_LOAD_SYSCALL_NUMBER, 0, 0, 0),
        step(BPF_JUMP_IF_EQUAL, 0, 1, call as u32),
        step(BPF_RETURN, 0, 0, verdict),
        step(BPF_RETURN, 0, 0, libc::SECCOMP_RET_ALLOW),
    ];
    // SAFETY: prctl is async-signal-safe; the filter is copied by the kernel.
    unsafe {
        command.pre_exec(move || {
            let program = libc::sock_fprog {
                len: filter.len() as u16,
                filter: filter.as_ptr().cast_mut(),
            };
            let mode = libc::SECCOMP_MODE_FILTER as libc::c_ulong;
            let one: libc::c_ulong = 1;
            let zero: libc::c_ulong = 0;
            if libc::prctl(libc::PR_SET_NO_NEW_PRIVS, one, zero, zero, zero) == 0
                && libc::prctl(libc::PR_SET_SECCOMP, mode, &program) == 0
            {
                return Ok(());
            }
            Err(io::Error::last_os_error())
        });
    }
}

fn seccomp_errno_action(errno: i32) -> u32 {
    libc::SECCOMP_RET_ERRNO | errno as u32
}

#[test]
fn io_backend_auto_falls_back_to_epoll_on_any_io_uring_failure() {
    let directory = tempfile::tempdir().unwrap();
    let refusals = [
        (
            SYS_io_uring_setup,
            seccomp_errno_action(libc::EPERM),
            "is denied",
        ),
        (
            SYS_io_uring_setup,
            seccomp_errno_action(libc::ENOSYS),
            "is missing",
        ),
        (
            SYS_io_uring_setup,
            seccomp_errno_action(libc::EINVAL),
            "too old",
        ),
        (
            SYS_io_uring_register,
            seccomp_errno_action(libc::EINVAL),
            "too old",
        ),
        (
            SYS_io_uring_enter,
            seccomp_errno_action(libc::EACCES),
            "is denied",
        ),
        // systemd's `SystemCallFilter` kills the process unless `SystemCallErrorNumber` is set.
        (
            SYS_io_uring_setup,
            libc::SECCOMP_RET_KILL_PROCESS,
            "is denied",
        ),
        (SYS_io_uring_enter, libc::SECCOMP_RET_TRAP, "is denied"),
    ];
    for (round, (call, verdict, cause)) in refusals.into_iter().enumerate() {
        let args = ["--cores", "3", "--log-segment-size", "1mb"];
        let mut node = start_restricted(program(), directory.path(), &args, |command| {
            add_seccomp_filter(command, call, verdict);
        });
        let mut connection = node.connect();
        assert_eq!(reported_backend(&mut connection), "epoll");
        assert!(
            fallback_log_line(&node).contains(cause),
            "{}",
            node.output()
        );
        check_keys(&mut connection, round);
        assert_eq!(set_key(&mut connection, round), ok());
        node.kill();
    }
}

#[test]
fn a_seccomp_filter_that_allows_io_uring_causes_no_fallback() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = start_restricted(program(), directory.path(), &BASE_NODE_ARGS, |command| {
        add_seccomp_filter(command, libc::SYS_reboot, libc::SECCOMP_RET_KILL_PROCESS);
    });
    assert_eq!(reported_backend(&mut node.connect()), "uring");
}

#[test]
fn io_backend_uring_fails_with_advice_instead_of_falling_back() {
    for (errno, advice) in [
        (libc::EPERM, "kernel.io_uring_disabled=0"),
        (libc::EPERM, "seccomp"),
        (libc::ENOSYS, "Linux 6.1"),
        (libc::ENOSYS, "io-backend auto"),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let args = ["--io-backend", "uring"];
        let mut node = start_restricted(program(), directory.path(), &args, |command| {
            add_seccomp_filter(command, SYS_io_uring_setup, seccomp_errno_action(errno));
        });
        let exit = node.wait_for_exit();
        assert_eq!(exit.status.code(), Some(1), "{}", exit.output);
        assert!(exit.output.contains(advice), "{}", exit.output);
    }
}

#[test]
fn each_io_backend_recovers_data_written_by_the_other_before_a_crash() {
    let directory = tempfile::tempdir().unwrap();
    for (round, wanted) in ["auto", "epoll", "uring", "epoll"].into_iter().enumerate() {
        let args = [&BASE_NODE_ARGS[..], &["--io-backend", wanted]].concat();
        let mut node = Node::start(directory.path(), &args);
        let mut connection = node.connect();
        assert_eq!(
            reported_backend(&mut connection),
            wanted.replace("auto", "uring")
        );
        assert!(!node.output().contains(FALLBACK_MESSAGE));
        check_keys(&mut connection, round * 20);
        for number in round * 20..(round + 1) * 20 {
            assert_eq!(set_key(&mut connection, number), ok());
        }
        node.kill();
    }
}

#[test]
fn a_cluster_can_mix_io_backends() {
    let mut cluster = Cluster::on_loopback(3, &SMALL_LOG_ARGS[..]);
    let peers = cluster.peers(3);
    for (node, wanted) in ["epoll", "uring", "epoll"].into_iter().enumerate() {
        cluster.start(node, &["--cluster-peers", &peers, "--io-backend", wanted]);
    }
    cluster.await_writable_voters(3);
    for node in 0..3 {
        assert_eq!(set_key(&mut cluster.connect(node), node), ok());
        let read = cluster
            .connect((node + 1) % 3)
            .run(&format!("GET key:{node}"));
        assert_eq!(read, bulk(format!("value:{node}")));
    }
    cluster.expect_equal_digests();
}

#[test]
fn an_unprivileged_user_gets_io_uring_with_8_mib_memlock() {
    if !is_root_or_skip("an_unprivileged_user_gets_io_uring_with_8_mib_memlock") {
        return;
    }
    let (_directory, binary, data) = unprivileged_install();
    let args = ["--cores", "4", "--log-segment-size", "1mb"];
    // Restart in quick succession: the kernel releases a dead process's locked memory with a delay, and the next start
    // must still get io_uring.
    for round in 0..4 {
        let mut node = start_restricted(&binary, &data, &args, unprivileged_with_memlock(8 << 20));
        let mut connection = node.connect();
        assert_eq!(reported_backend(&mut connection), "uring");
        check_keys(&mut connection, round);
        assert_eq!(set_key(&mut connection, round), ok());
        assert_eq!(connection.run("SAVE"), ok());
        node.kill();
    }
}

#[test]
fn a_low_memlock_limit_is_reported() {
    if !is_root_or_skip("a_low_memlock_limit_is_reported") {
        return;
    }
    let (_directory, binary, data) = unprivileged_install();
    let mentions_limit = |text: &str| {
        ["ulimit -l", "LimitMEMLOCK"]
            .iter()
            .all(|p| text.contains(p))
    };
    for kib in [0, 64, 300] {
        let args = ["--cores", "8", "--io-backend", "uring"];
        let exit = start_restricted(&binary, &data, &args, unprivileged_with_memlock(kib << 10))
            .wait_for_exit();
        assert_eq!(exit.status.code(), Some(1), "{}", exit.output);
        assert!(mentions_limit(&exit.output), "{}", exit.output);

        let mut node = start_restricted(
            &binary,
            &data,
            &args[..2],
            unprivileged_with_memlock(kib << 10),
        );
        assert_eq!(reported_backend(&mut node.connect()), "epoll");
        assert!(
            mentions_limit(&fallback_log_line(&node)),
            "{}",
            node.output()
        );
        node.kill();
    }
}
