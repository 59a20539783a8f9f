//! The current build must restore the archives that each release wrote.

use std::process::Command;

use super::binary::run_checked;
use super::fixture::Fixture;
use crate::groups::await_reply;
use crate::kit::{Cluster, Node, program};

/// The folders in `tests/releases/` that have archives. `0.2.0` is from a commit before release `826ef0a`.
const RELEASES: [&str; 3] = ["0.2.0", "826ef0a", "a270b5b"];

#[test]
fn an_archive_from_each_release_restores() {
    for release in RELEASES {
        for (name, cores) in [("archive", "1"), ("archive", "4"), ("archive-groups", "3")] {
            let (fixture, restored) =
                (Fixture::unpack(release, name), tempfile::tempdir().unwrap());
            let mut restore = Command::new(program());
            restore
                .arg("restore")
                .arg(fixture.directory(0))
                .arg("--dir")
                .arg(restored.path());
            // The workload makes a database eventual. Its scripts compute the same on any architecture.
            restore.args(["--until", "latest", "--allow-partial", "--cores", cores]);
            run_checked(restore.env("QUORATE_ARCHITECTURE", "x86_64"));
            fixture.verify(&mut Node::start(restored.path(), &[]).connect());
        }
    }
}

#[test]
fn directories_that_an_earlier_release_restored_do_not_serve_as_several_clusters() {
    let fixture = Fixture::unpack("826ef0a", "archive");
    for has_started in [false, true] {
        let mut cluster = Cluster::on_loopback(2, &[]);
        for node in 0..2 {
            let mut restore = Command::new(program());
            restore.arg("restore").arg(fixture.directory(0));
            restore.arg("--dir").arg(cluster.directory(node));
            restore.args(["--until", "latest", "--allow-partial"]);
            run_checked(restore.env("QUORATE_ARCHITECTURE", "x86_64"));
            if has_started {
                cluster.start(node, &[]);
                await_reply(&cluster, node, "RAFT LEADER", &cluster.address(node));
                cluster.stop(node);
            }
            // Earlier releases do not write this file.
            std::fs::remove_file(cluster.directory(node).join("standalone")).unwrap();
        }
        let peers = cluster.peers(2);
        cluster.start(0, &["--cluster-peers", &peers]);
        await_reply(&cluster, 0, "SET lock 1 NX", "OK");
        cluster.start(1, &["--cluster-peers", &peers]);
        cluster.expect_failure(1, "belongs to another cluster");
    }
}
