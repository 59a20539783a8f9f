//! Conditions under which the server must refuse to start.

use std::fs;
use std::net::TcpListener;

use super::{BASE_NODE_ARGS, check_keys, set_key};
use crate::kit::{Node, free_port, ok, run_to_exit};

/// Runs the binary with `args`, and checks that it exits with status 1 and prints all of `expected`.
fn expect_start_error(args: &[&str], expected: &[&str]) {
    let directory = tempfile::tempdir().expect("a directory");
    let exit = run_to_exit(directory.path(), free_port(), args);
    assert_eq!(exit.status.code(), Some(1), "{args:?}: {}", exit.output);
    for part in expected {
        assert!(
            exit.output.contains(part),
            "{args:?}, {part}: {}",
            exit.output
        );
    }
}

#[test]
fn invalid_settings_are_reported() {
    expect_start_error(
        &["--prot", "1"],
        &["unknown directive 'prot'", "did you mean 'port'"],
    );
    expect_start_error(&["--durabilty", "low"], &["did you mean 'durability'"]);
    expect_start_error(
        &["--durability", "extreme"],
        &["durability", "low", "medium", "high"],
    );
    expect_start_error(
        &["--log-backend", "paper"],
        &["log-backend", "segment", "fjall"],
    );
    expect_start_error(&["--port", "65536"], &["port", "65535"]);
    expect_start_error(&["--cores", "-1"], &["cores"]);
    expect_start_error(&["--cores", "many"], &["cores"]);
    expect_start_error(&["--log-segment-size", "1kb"], &["log-segment-size"]);
    expect_start_error(&["--maxmemory", "much"], &["maxmemory", "memory value"]);
    expect_start_error(&["--replicaof", "a 1"], &["replicaof", "whole cluster"]);
    expect_start_error(
        &["--user", "alice +nosuch"],
        &["alice", "+nosuch", "Unknown command"],
    );
    expect_start_error(&["--aclfile", "/nowhere"], &["opening file '/nowhere'"]);
    expect_start_error(&["--core-list", "0-"], &["core-list"]);
    expect_start_error(&["--loglevel", "loud"], &["loglevel", "notice"]);
}

#[test]
fn an_invalid_config_line_is_reported() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("quorate.conf");
    fs::write(&file, "# a comment\ncores 1\ntimeuot 5\n").expect("a file");
    let output = std::process::Command::new(crate::kit::program())
        .arg(&file)
        .output()
        .expect("it runs");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{stderr}");
    for part in ["quorate.conf", "3", "timeuot", "did you mean 'timeout'"] {
        assert!(stderr.contains(part), "{part}: {stderr}");
    }
}

#[test]
fn a_port_in_use_is_reported() {
    let listener = TcpListener::bind(("127.0.0.1", free_port())).expect("a listener");
    let port = listener.local_addr().expect("its address").port();
    let directory = tempfile::tempdir().expect("a directory");
    let exit = run_to_exit(directory.path(), port, &BASE_NODE_ARGS);
    assert_eq!(exit.status.code(), Some(1), "{}", exit.output);
    assert!(exit.output.contains("is already in use"), "{}", exit.output);
    assert!(exit.output.contains("--port"), "{}", exit.output);
}

/// The listeners of one node share their port through `SO_REUSEPORT`. The listeners of two nodes must not.
#[test]
fn two_nodes_cannot_share_a_port() {
    let (one, other) = (tempfile::tempdir(), tempfile::tempdir());
    let (one, other) = (one.expect("a directory"), other.expect("a directory"));
    let mut node = Node::start(one.path(), &BASE_NODE_ARGS);
    assert_eq!(set_key(&mut node.connect(), 0), ok());
    let exit = run_to_exit(other.path(), node.port, &BASE_NODE_ARGS);
    assert_eq!(exit.status.code(), Some(1), "{}", exit.output);
    assert!(exit.output.contains("is already in use"), "{}", exit.output);
    check_keys(&mut node.connect(), 1);
    node.stop();
}

#[test]
fn two_nodes_cannot_share_a_directory() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut node = Node::start(directory.path(), &BASE_NODE_ARGS);
    let mut connection = node.connect();
    assert_eq!(set_key(&mut connection, 0), ok());
    let exit = run_to_exit(directory.path(), free_port(), &BASE_NODE_ARGS);
    assert_eq!(exit.status.code(), Some(1), "{}", exit.output);
    let holder = node.process_id().to_string();
    assert!(exit.output.contains(&holder), "{}", exit.output);
    assert_eq!(set_key(&mut connection, 1), ok());
    node.kill();
    super::check_restarted(directory.path(), 2);
}

#[test]
fn a_non_local_bind_address_is_reported() {
    // An address from the range reserved for documentation.
    expect_start_error(&["--bind", "192.0.2.1"], &["192.0.2.1"]);
}

#[test]
fn a_data_directory_that_is_a_file_is_reported() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("file");
    fs::write(&file, "no directory").expect("a file");
    for path in [file.clone(), file.join("below")] {
        let exit = run_to_exit(&path, free_port(), &BASE_NODE_ARGS);
        assert_eq!(exit.status.code(), Some(1), "{}", exit.output);
        let is_reported = exit.output.contains("cannot use the directory");
        assert!(is_reported, "{}", exit.output);
    }
}

#[test]
fn startup_fails_if_the_log_was_written_by_another_log_backend() {
    for (first, second) in [("segment", "fjall"), ("fjall", "segment")] {
        let directory = tempfile::tempdir().expect("a directory");
        let with = |backend| [&BASE_NODE_ARGS[..], &["--log-backend", backend]].concat();
        let mut node = Node::start(directory.path(), &with(first));
        assert_eq!(set_key(&mut node.connect(), 0), ok());
        node.stop();
        let exit = run_to_exit(directory.path(), free_port(), &with(second));
        assert_eq!(exit.status.code(), Some(1), "{}", exit.output);
        assert!(exit.output.contains("log-backend"), "{}", exit.output);
        let mut node = Node::start(directory.path(), &with(first));
        check_keys(&mut node.connect(), 1);
        node.stop();
    }
}
