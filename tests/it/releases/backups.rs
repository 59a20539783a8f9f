//! The current build must verify and restore the backup folders that each release wrote.

use std::path::Path;
use std::process::Command;

use super::RELEASES;
use super::binary::run_checked;
use super::fixture::Fixture;
use crate::groups::{await_groups, await_reply, expect_exit, run_tool};
use crate::kit::{Cluster, Node, program};

/// Calls `check` for the folder of scheduled backups and for that of `quorate backup`, of one group and of two. Each
/// folder also has an older backup with other data. The last argument is the number of groups.
fn for_each_folder(check: impl Fn(&Fixture, &Path, usize)) {
    for release in &RELEASES[4..] {
        for (name, groups) in [("backups", 1), ("backups-groups", 2)] {
            let fixture = Fixture::unpack(release, name);
            (0..2).for_each(|folder| check(&fixture, &fixture.directory(folder), groups));
        }
    }
}

#[test]
fn a_backup_folder_from_each_release_is_intact() {
    for_each_folder(|_, folder, groups| {
        let report = run_checked(Command::new(program()).arg("verify").arg(folder));
        assert_eq!(report.matches("intact").count(), groups, "{report}");
        for kind in ["ReJSON-RL", "MBbloom--", "stream", "function library"] {
            assert!(report.contains(&format!(" x {kind}\n")), "{report}");
        }
    });
}

#[test]
fn a_backup_folder_from_each_release_restores_as_a_directory() {
    for_each_folder(|fixture, folder, _| {
        let restored = tempfile::tempdir().unwrap();
        let mut restore = Command::new(program());
        restore.arg("restore").arg(folder);
        run_checked(restore.arg("--dir").arg(restored.path()));
        fixture.verify(&mut Node::start(restored.path(), &[]).connect());
    });
}

#[test]
fn a_backup_folder_from_each_release_restores_into_a_running_cluster() {
    for_each_folder(|fixture, folder, groups| {
        let mut cluster = Cluster::on_loopback(groups, &[]);
        if groups == 1 {
            cluster.start(0, &[]);
            await_reply(&cluster, 0, "DBSIZE", ":0");
        } else {
            let (peers, count) = (cluster.peers(groups), groups.to_string());
            for node in 0..groups {
                cluster.start(node, &["--cluster-peers", &peers, "--groups", &count]);
            }
            await_groups(&cluster, groups);
        }
        let (folder, target) = (folder.to_str().unwrap(), cluster.address(0));
        let restore = ["restore", folder, "--to", &target];
        expect_exit(&run_tool(&cluster, program(), &restore), 0, &[]);
        fixture.verify(&mut cluster.connect(0));
    });
}
