//! What the store does to the archive's objects: it loses them, writes them late, or keeps every version.

use std::fs;
use std::time::Duration;

use crate::groups::{expect_exit, run_tool};
use crate::kit::{Cluster, MockBucket, bulk, eventually, ok, program};

use super::{Archive, quiet_point};

fn field(cluster: &Cluster, node: usize, name: &str) -> u64 {
    cluster
        .info_field(node, "persistence", name)
        .parse()
        .unwrap()
}

fn write_and_archive(cluster: &Cluster) {
    cluster.connect(cluster.leader()).run("INCR n").int();
    let index = cluster.raft_number(cluster.leader(), "raft_last_index");
    eventually("the entry and a base to be archived", || {
        let field = |name| field(cluster, cluster.leader(), name);
        field("archive_last_index") >= index && field("archive_last_base_time") > 0
    });
}

#[test]
fn lost_objects_are_reported_as_a_gap() {
    for (suffix, restarts) in [(".base", false), (".base", true), (".log", true)] {
        let archive = Archive::new();
        let mut cluster = Cluster::on_loopback(1, &archive.args()).with_cores(&[3]);
        cluster.start(0, &[]);
        (0..3).for_each(|_| write_and_archive(&cluster));
        let objects = archive.objects(suffix);
        fs::remove_file(&objects[objects.len().saturating_sub(2)]).unwrap();
        if restarts {
            cluster.stop(0);
            cluster.start(0, &[]);
            cluster.await_loaded(0);
        }
        eventually("the gap", || field(&cluster, 0, "archive_gaps") == 1);
        assert!(cluster.output(0).contains("objects were deleted"));
        let status = run_tool(&cluster, program(), &["status", &cluster.address(0)]);
        expect_exit(&status, 3, &["after a gap"]);
        write_and_archive(&cluster);
        assert_eq!(
            archive.restore("--until latest", 2).connection.run("GET n"),
            bulk("4")
        );
        assert_eq!(field(&cluster, 0, "archive_gaps"), 1);
    }
}

#[test]
fn a_head_that_is_written_late_leaves_no_gap() {
    let archive = Archive::new();
    let mut cluster = Cluster::on_loopback(1, &archive.args()).with_cores(&[3]);
    cluster.start(0, &[]);
    write_and_archive(&cluster);
    let head = archive.objects("head").remove(0);
    let (outdated, time_ms) = (fs::read(&head).unwrap(), quiet_point());
    let index = cluster.raft_number(0, "raft_last_index");
    eventually("the log to be purged past that head", || {
        write_and_archive(&cluster);
        assert_eq!(cluster.connect(0).run("SAVE"), ok());
        cluster.raft_number(0, "raft_purged_index") > index + 1
    });
    for restarts in [false, true] {
        write_and_archive(&cluster);
        cluster.pause(0);
        fs::write(&head, &outdated).unwrap();
        cluster.resume(0);
        if restarts {
            cluster.kill(0);
            fs::write(&head, &outdated).unwrap();
            cluster.start(0, &[]);
        }
        archive.catch_up(1);
        write_and_archive(&cluster);
        assert_eq!(field(&cluster, 0, "archive_gaps"), 0);
    }
    let mut restored = archive.restore(&format!("--until {time_ms}"), 1);
    assert_eq!(restored.connection.run("GET n"), bulk("1"));
}

#[test]
fn an_idle_group_rarely_writes_to_a_bucket_and_still_fails_over() {
    let mut archive = Archive::new();
    archive.location = "s3://bucket/archive".into();
    let mut cluster = Cluster::on_loopback(3, &archive.args());
    let bucket = MockBucket::on(cluster.endpoint(0).listen());
    cluster.set_environment(
        &bucket
            .environment()
            .each_ref()
            .map(|(name, value)| (*name, &value[..])),
    );
    archive.prepare = Box::new(cluster.command_hook(0));
    cluster.bootstrap(3);
    write_and_archive(&cluster);
    // Twenty intervals, in each of which a busy group writes its head.
    eventually("a long pause", || {
        let before = bucket.state().head_versions;
        std::thread::sleep(Duration::from_secs(6));
        bucket.state().head_versions <= before + 1
    });
    eventually("no node to report a lag, although the head is old", || {
        let age_s = quorate::base::clock::now_ms() / 1000 - field(&cluster, 0, "archive_last_time");
        age_s >= 3 && (0..3).all(|node| field(&cluster, node, "archive_lag_seconds") <= 1)
    });
    cluster.kill(cluster.leader());
    eventually("a write", || {
        cluster.try_run(cluster.leader(), "SET k v") == Some(ok())
    });
    write_and_archive(&cluster);
    let mut restored = archive.restore("--until latest", 1);
    assert_eq!(restored.connection.run("GET n"), bulk("2"));
    assert_eq!(field(&cluster, cluster.leader(), "archive_gaps"), 0);
}
