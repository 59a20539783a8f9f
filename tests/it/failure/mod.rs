//! Failures in a node's environment. Each must produce an actionable message, no panic, and no loss of acknowledged
//! writes.

mod backend;
mod crash;
mod descriptors;
mod disk;
mod grown_directory;
mod host;
mod kernel;
mod open_files;
mod script_memory;
mod small_disks;
mod space;
mod start;
mod writeback;

pub use disk::MountedFs;

use std::path::Path;

use crate::kit::{Connection, Node, Value, bulk, ok};

/// Server arguments: small log segments so that a disk fills up quickly.
const BASE_NODE_ARGS: [&str; 2] = ["--log-segment-size", "1mb"];

/// Whether the process runs as root, which is needed to mount file systems or switch users. If not, reports `test` as
/// skipped.
pub fn is_root_or_skip(test: &str) -> bool {
    // SAFETY: geteuid takes no arguments and cannot fail.
    let root = unsafe { libc::geteuid() } == 0;
    if !root {
        crate::kit::skip(&format!("{test} needs root"));
    }
    root
}

fn set_key(connection: &mut Connection, number: usize) -> Value {
    connection.run(&format!("SET key:{number} value:{number}"))
}

/// Writes at most `count` keys, stopping at the first failure. Returns the number of acknowledged writes, and the error
/// reply if there was one.
fn set_until_refused(connection: &mut Connection, count: usize) -> (usize, Option<Value>) {
    let value = "x".repeat(8000);
    for number in 0..count {
        let reply = connection.run(&format!("SET key:{number} value:{number}:{value}"));
        if reply != ok() {
            return (number, Some(reply));
        }
    }
    (count, None)
}

/// Checks the values of the first `count` keys.
fn check_keys(connection: &mut Connection, count: usize) {
    for number in 0..count {
        let value = connection.run(&format!(
            "GETRANGE key:{number} 0 {}",
            6 + digit_count(number)
        ));
        let expected = format!("value:{number}");
        let found = value.bytes();
        assert!(
            found.starts_with(expected.as_bytes()),
            "key {number}: {value:?}"
        );
    }
}

fn digit_count(number: usize) -> usize {
    number.to_string().len()
}

/// Restarts a node on `directory`, and checks that it has the first `count` keys and accepts writes.
fn check_restarted(directory: &Path, count: usize) {
    let mut node = Node::start(directory, &BASE_NODE_ARGS);
    let mut connection = node.connect();
    check_keys(&mut connection, count);
    assert_eq!(connection.run("SET another one"), ok());
    assert_eq!(connection.run("GET another"), bulk("one"));
    node.stop();
}
