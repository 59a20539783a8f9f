//! Nodes on disks that are smaller than the total amount of Raft log written to them, so that log space must be
//! reclaimed.

use std::fs;
use std::time::Duration;

use super::MountedFs;
use crate::kit::{Cluster, Connection, Node, Value, bulk, eventually, ok};

const KIB: usize = 1024;

/// Sets `key`, and retries while the node is short of space: a checkpoint may be slow on a busy machine.
fn set_with_retry(connection: &mut Connection, key: &str, value: &str) {
    let line = format!("SET {key} {value}");
    eventually("the write is acknowledged", || {
        let reply = connection.run(&line);
        let is_transient = [
            "MISCONF disk full",
            "UNCERTAIN",
            "CLUSTERDOWN",
            "BUSY",
            "LOADING",
        ]
        .iter()
        .any(|code| reply.is_error(code));
        assert!(is_transient || reply == ok(), "{reply:?}");
        !is_transient
    });
}

/// Writes `count` values of `bytes` bytes, cycling over `keys` keys. Then stores `count` in the key `last`.
fn overwrite(connection: &mut Connection, keys: usize, bytes: usize, count: usize) {
    let value = "x".repeat(bytes);
    for number in 0..count {
        set_with_retry(connection, &format!("key:{}", number % keys), &value);
    }
    set_with_retry(connection, "last", &count.to_string());
}

fn expect_writes_beyond_disk_size_succeed(
    backend: &str,
    disk_kib: usize,
    keys: usize,
    value_bytes: usize,
) {
    let Some(disk) = MountedFs::tmpfs(disk_kib) else {
        return;
    };
    let args = [
        "--cores",
        "2",
        "--durability",
        "low",
        "--log-backend",
        backend,
    ];
    let mut node = Node::start(&disk.data_dir(), &args);
    let count = disk_kib * KIB * 3 / 2 / value_bytes;
    overwrite(&mut node.connect(), keys, value_bytes, count);
    assert!(!node.output().contains("log failure"), "{}", node.output());
    node.kill();
    let mut node = Node::start(&disk.data_dir(), &args);
    let mut connection = node.connect();
    assert_eq!(connection.run("GET last"), bulk(count.to_string()));
    assert_eq!(connection.run("DBSIZE"), Value::Int(keys as i64 + 1));
}

#[test]
fn writes_keep_succeeding_on_a_disk_smaller_than_a_log_segment() {
    expect_writes_beyond_disk_size_succeed("segment", 16 * KIB, 1, 100 * KIB);
}

#[test]
#[ignore = "writes dozens of checkpoints"]
fn a_dataset_of_a_quarter_of_the_disk_can_be_overwritten() {
    expect_writes_beyond_disk_size_succeed("segment", 32 * KIB, 80, 100 * KIB);
}

#[test]
#[ignore = "writes 400 MB"]
fn a_fjall_log_reclaims_its_space() {
    expect_writes_beyond_disk_size_succeed("fjall", 256 * KIB, 10, 1024 * KIB);
}

#[test]
fn a_fjall_log_recovers_from_a_full_disk() {
    let Some(disk) = MountedFs::tmpfs(16 * KIB) else {
        return;
    };
    let mut node = Node::start(&disk.data_dir(), &["--log-backend", "fjall"]);
    let mut connection = node.connect();
    set_with_retry(&mut connection, "before", "1");
    disk.fill(0);
    assert_ne!(connection.run("SET during 1"), ok());
    assert!(connection.run("SET during 2").is_error("MISCONF disk full"));
    disk.free();
    set_with_retry(&mut connection, "after", "1");
    assert_eq!(connection.run("GET before"), bulk("1"));
    node.stop();
}

/// The disk has no space for another log record, not even the blank entry of a newly elected leader, and there is no
/// checkpoint yet.
#[test]
fn a_restarted_node_reclaims_space_on_a_disk_filled_by_the_log() {
    let Some(disk) = MountedFs::tmpfs(64 * KIB) else {
        return;
    };
    let args = ["--log-segment-size", "1mb"];
    let mut node = Node::start(&disk.data_dir(), &args);
    let mut connection = node.connect();
    overwrite(&mut connection, 1, 50 * KIB, 160);
    for bytes in [50 * KIB, 1] {
        let line = format!("SET key:0 {}", "x".repeat(bytes));
        // Refill the disk before each write, because a segment that could not be preallocated gives its space back.
        let is_refused = |_| {
            disk.fill(0);
            connection.run(&line) != ok()
        };
        assert!((0..100_000).any(is_refused), "the log never fills up");
    }
    node.kill();
    disk.fill(900);
    let mut node = Node::start(&disk.data_dir(), &args);
    let mut connection = node.connect();
    assert_eq!(connection.run("GET last"), bulk("160"));
    overwrite(&mut connection, 1, 50 * KIB, 100);
}

fn cluster_on_tmpfs(disk_kib: usize, args: &[&str]) -> Option<(Vec<MountedFs>, Cluster)> {
    let disks = (0..3).map(|_| MountedFs::tmpfs(disk_kib));
    let disks: Vec<MountedFs> = disks.collect::<Option<_>>()?;
    let mut cluster = Cluster::on_loopback(3, args);
    for (node, disk) in disks.iter().enumerate() {
        cluster.set_directory(node, &disk.data_dir());
    }
    cluster.bootstrap(3);
    Some((disks, cluster))
}

fn expect_serves_with_a_follower_down(backend: &str, disk_kib: usize, value_bytes: usize) {
    let Some((_disks, mut cluster)) = cluster_on_tmpfs(disk_kib, &["--log-backend", backend])
    else {
        return;
    };
    let count = disk_kib * KIB / value_bytes;
    overwrite(&mut cluster.connect(0), 4, value_bytes, count);
    let follower = cluster.follower();
    cluster.kill(follower);
    let mut connection = cluster.connect((follower + 1) % 3);
    overwrite(&mut connection, 4, value_bytes, count + 1);
    cluster.start(follower, &[]);
    cluster.await_writable_voters(3);
    cluster.expect_equal_digests();
}

#[test]
fn a_cluster_on_small_disks_serves_with_a_follower_down() {
    expect_serves_with_a_follower_down("segment", 8 * KIB, 100 * KIB);
}

#[test]
#[ignore = "writes 1.3 GB"]
fn a_cluster_of_fjall_logs_on_small_disks_serves_with_a_follower_down() {
    expect_serves_with_a_follower_down("fjall", 256 * KIB, 1024 * KIB);
}

/// Risk of deadlock: every node's log waits for disk space, and a node must finish its pending appends before it can
/// save a vote.
#[test]
fn a_cluster_reclaims_space_when_the_log_has_filled_every_disk() {
    let Some((disks, mut cluster)) = cluster_on_tmpfs(64 * KIB, &["--log-segment-size", "1mb"])
    else {
        return;
    };
    let leader = cluster.leader();
    let mut connection = cluster.connect(leader);
    overwrite(&mut connection, 1, 100 * KIB, 70);
    cluster.await_writable_voters(3);
    // The value is larger than a log segment, so it does not fit in preallocated space.
    let large = "x".repeat(1100 * KIB);
    eventually("the disks are full", || {
        disks.iter().for_each(|disk| disk.fill(0));
        connection.run(&format!("SET large {large}")) != ok()
    });
    // Pause the leader for longer than its lease and an election timeout together.
    cluster.pause(leader);
    std::thread::sleep(Duration::from_millis(1500));
    cluster.resume(leader);
    // Free enough space for a checkpoint, but not for the pending log entry.
    disks.iter().for_each(|disk| disk.fill(900));
    set_with_retry(&mut cluster.connect(0), "large", &large);
    cluster.await_writable_voters(3);
    cluster.expect_equal_digests();
}

#[test]
fn recycled_log_segments_are_deleted_when_the_disk_fills() {
    let Some(disk) = MountedFs::tmpfs(64 * KIB) else {
        return;
    };
    let mut node = Node::start(&disk.data_dir(), &super::BASE_NODE_ARGS);
    let mut connection = node.connect();
    overwrite(&mut connection, 1, 50 * KIB, 160);
    assert_eq!(connection.run("SAVE"), ok());
    let has_spares = || {
        let mut entries = fs::read_dir(disk.data_dir().join("log")).unwrap();
        entries.any(|entry| entry.unwrap().path().extension() == Some("spare".as_ref()))
    };
    eventually("segments are recycled", has_spares);
    eventually("the spares are deleted", || {
        // Fill the disk again on each attempt: the log purge may still be deleting segments, which frees space.
        disk.fill(0);
        !has_spares()
    });
}
