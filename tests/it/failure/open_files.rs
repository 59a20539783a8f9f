//! Storage waits, instead of failing, while the process is out of file descriptors.

use super::descriptors::set_soft_open_files_limit;
use crate::kit::{Node, bulk, command, eventually, ok};

/// Sends `count` writes of `bytes` bytes each while the node is out of file descriptors. Once the node logs that it is
/// waiting for a descriptor, restores the open-files limit and expects all writes to succeed.
fn write_without_descriptors(node: &mut Node, bytes: usize, count: usize) {
    let mut connection = node.connect();
    assert_eq!(connection.run("SET before 1"), ok());
    let limit = set_soft_open_files_limit(node.process_id(), 3);
    let refused = connection.run("SAVE");
    assert!(refused.is_error("ERR"), "{refused:?}");
    let value = "x".repeat(bytes);
    let writer = std::thread::spawn(move || {
        for _ in 0..count {
            connection.send(&command(&["SET", "key", &value])).unwrap();
            assert_eq!(connection.reply().unwrap(), ok());
        }
        connection
    });
    eventually("the log waits for a file descriptor", || {
        node.output().contains("waiting for a file descriptor")
    });
    set_soft_open_files_limit(node.process_id(), limit);
    let mut connection = writer.join().unwrap();
    assert_eq!(connection.run("SAVE"), ok());
    assert_eq!(connection.run("GET before"), bulk("1"));
    assert!(!node.output().contains("log failure"), "{}", node.output());
}

#[test]
fn the_segment_log_waits_while_out_of_file_descriptors() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = Node::start(directory.path(), &super::BASE_NODE_ARGS);
    write_without_descriptors(&mut node, 100_000, 25);
    node.stop();
}

#[test]
#[ignore = "has to fill a memtable of 64 MiB"]
fn the_fjall_log_waits_while_out_of_file_descriptors() {
    let directory = tempfile::tempdir().unwrap();
    let args = ["--log-backend", "fjall"];
    let mut node = Node::start(directory.path(), &args);
    write_without_descriptors(&mut node, 1 << 20, 100);
    node.stop();
    let mut node = Node::start(directory.path(), &args);
    assert_eq!(node.connect().run("GET before"), bulk("1"));
}

#[test]
fn the_change_feed_loses_nothing_while_out_of_file_descriptors() {
    let directory = tempfile::tempdir().unwrap();
    let args = ["--change-feed-size", "8mb"];
    let mut node = Node::start(directory.path(), &args);
    let mut connection = node.connect();
    let sizes = || {
        let files = std::fs::read_dir(directory.path().join("changes")).unwrap();
        let sizes = files.map(|file| file.unwrap().metadata().unwrap().len());
        sizes.collect::<Vec<u64>>()
    };
    assert_eq!(connection.run("SET before 1"), ok());
    eventually("the feed has a file", || !sizes().is_empty());
    let limit = set_soft_open_files_limit(node.process_id(), 3);
    // Write twice the size at which the change feed starts a new file.
    let line = format!("SET {} 1", "k".repeat(50_000));
    (0..42).for_each(|_| assert_eq!(connection.run(&line), ok()));
    eventually("the feed to contain the writes", || {
        sizes().iter().sum::<u64>() > 42 * 50_000
    });
    set_soft_open_files_limit(node.process_id(), limit);
    assert_eq!(connection.run("SET after 1"), ok());
    eventually("the feed has a new file", || sizes().len() == 2);
    assert!(!node.stop().contains("change feed"));
}
