//! Elections while real disks are full or stalled.

use std::process::Command;
use std::time::Duration;

use quorate::base::limits::DIGEST_SWEEP_MS_MIN;

use crate::kit::{Cluster, SMALL_LOG_ARGS, TEST_TIMEOUT, Volume, bulk, command, ok};

/// Moves the log of a running node to `volume`, and restarts the node. Its stored Raft vote stays on a healthy disk.
fn move_log(cluster: &mut Cluster, node: usize, volume: &Volume) {
    cluster.stop(node);
    let from = cluster.directory(node).join("log");
    let to = volume.path().join(format!("log{node}"));
    assert!(
        Command::new("mv")
            .args([&from, &to])
            .status()
            .unwrap()
            .success()
    );
    std::os::unix::fs::symlink(to, from).unwrap();
    cluster.start(node, &[]);
}

fn make_leader(cluster: &Cluster, node: usize) {
    cluster.poll_until_some("the leadership transfer", |cluster| {
        let (leader, id) = (cluster.leader(), cluster.raft_field(node, "raft_node_id"));
        cluster.try_run(leader, &format!("RAFT TRANSFER {id}"));
        (leader == node).then_some(())
    });
}

/// Waits until the leader has stopped appending digest entries: log entries that follow a write and make the replicas
/// compare checksums of their data. Only one log entry is in flight at a time, so a write would queue behind a digest
/// entry that cannot commit.
fn await_idle_log(cluster: &Cluster, leader: usize) {
    cluster.poll_until_some("an idle log", |cluster| {
        let last = cluster.raft_number(leader, "raft_last_index");
        std::thread::sleep(Duration::from_millis(DIGEST_SWEEP_MS_MIN * 3 / 2));
        (cluster.raft_number(leader, "raft_last_index") == last).then_some(())
    });
}

/// Both followers receive a log entry that they cannot write to disk, and then start an election. Their responses still
/// reach the old leader, and must not acknowledge the entry. `degrade` fills or freezes the followers' disk.
fn expect_pending_appends_unacknowledged(backend: &str, degrade: fn(&Volume)) {
    let args = [&SMALL_LOG_ARGS[2..], &["--log-backend", backend]].concat();
    let mut cluster = Cluster::on_loopback(3, &args);
    let Some(volume) = Volume::mount(256) else {
        return;
    };
    cluster.bootstrap(3);
    (1..3).for_each(|node| move_log(&mut cluster, node, &volume));
    cluster.await_writable_voters(3);
    make_leader(&cluster, 0);
    // A write at durability `low` sets a flag in each log's shutdown marker file, to record that unsynced entries may
    // have been acknowledged. Clearing the flag is another disk write, seconds later, often when the disk is already
    // degraded.
    cluster.poll_until_some("a write at durability low", |cluster| {
        (cluster.try_run(0, "WITH DURABILITY low SET low 1")? == ok()).then_some(())
    });
    cluster.await_writable_voters(3);
    await_idle_log(&cluster, 0);
    degrade(&volume);
    let mut client = cluster.endpoint(0).open(TEST_TIMEOUT).unwrap();
    // The value is larger than a log segment, so that no preallocated space can hold it.
    let value = "x".repeat(1_100_000);
    client.send(&command(&["SET", "key", &value])).unwrap();
    cluster.poll_until_some(
        "the followers' log appends to block on the disk",
        |cluster| {
            let is_waiting = |output: String| {
                output.contains("disk full: the log is waiting") || output.contains("disk stalled")
            };
            (1..3)
                .all(|node| is_waiting(cluster.output(node)))
                .then_some(())
        },
    );
    cluster.pause(0);
    // Pause the leader for longer than its lease and an election timeout together.
    std::thread::sleep(Duration::from_millis(1500));
    cluster.resume(0);
    let reply = client.reply().unwrap();
    assert!(reply.is_error("UNCERTAIN"), "{reply:?}");
    volume.thaw();
    volume.free();
    cluster.await_writable_voters(3);
    cluster.expect_equal_digests();
    for node in 0..3 {
        assert!(!cluster.output(node).contains("panicked"));
    }
}

#[test]
fn segment_logs_on_a_full_disk_acknowledge_no_unwritten_entry_across_an_election() {
    expect_pending_appends_unacknowledged("segment", Volume::fill);
}

#[test]
fn fjall_logs_on_a_stalled_disk_acknowledge_no_unwritten_entry_across_an_election() {
    expect_pending_appends_unacknowledged("fjall", Volume::freeze);
}

#[test]
fn a_node_with_a_full_disk_can_still_vote_serve_writes_and_shut_down() {
    let mut cluster = Cluster::on_loopback(3, &SMALL_LOG_ARGS[2..]).with_cores(&[1, 1, 3]);
    let Some(volume) = Volume::mount(64) else {
        return;
    };
    cluster.set_directory(2, &volume.path().join("data"));
    cluster.bootstrap(3);
    volume.fill();
    // Make the node persist more Raft votes than fit into the disk block that is already allocated for them.
    for round in 0..40 {
        make_leader(&cluster, round % 2);
    }
    cluster.await_writable_voters(3);

    let large = format!("SET large {}", "x".repeat(1_100_000));
    assert_eq!(cluster.connect(1).run(&large), ok());
    cluster.poll_until_some("the log to wait for space", |cluster| {
        cluster
            .output(2)
            .contains("disk full: the log is waiting")
            .then_some(())
    });
    for leader in [0, 1] {
        make_leader(&cluster, leader);
        cluster.poll_until_some("a write through the node with the full disk", |cluster| {
            (cluster.try_run(2, &format!("SET key {leader}"))? == ok()).then_some(())
        });
    }
    cluster.stop(2);
    volume.free();
    cluster.start(2, &[]);
    cluster.await_writable_voters(3);
    assert_eq!(cluster.try_run(2, "GET key"), Some(bulk("1")));
    cluster.expect_equal_digests();
}
