//! A rolling upgrade of a cluster that is partitioned into several Raft groups.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate::catalog::version::NEWEST;

use super::release_binary;
use crate::api::http::{EventStream, HttpClient};
use crate::cluster::appends;
use crate::cluster::client::WorkloadRun;
use crate::groups::{
    await_groups, await_reply, back_up, expect_exit, kill_and_wipe, recover, restore, run_tool,
    split_off,
};
use crate::kit::{Cluster, eventually, free_port, integer, ok, program};

/// One key in each group. Nodes 0 to 2 form the first group, and nodes 3 to 5 the second.
const KEYS: [&str; 2] = ["b", "a"];

/// The log indexes of the first `count` `INCR` events in a node's change feed, which is opened with `query`.
fn incr_log_indexes(client: &HttpClient, query: &str, count: usize) -> Vec<u64> {
    let mut events = EventStream::open(client, &format!("/v1/changes?{query}"));
    let next = || Some(events.next());
    let found = std::iter::from_fn(next).filter(|(name, _, data)| {
        assert_eq!(name, "changes", "{data}");
        data["changes"][0]["event"] == "incrby"
    });
    found.map(|(_, index, _)| index).take(count).collect()
}

fn subfolders(folder: &Path) -> BTreeSet<String> {
    let items = std::fs::read_dir(folder).unwrap();
    items
        .map(|item| item.unwrap().file_name().into_string().unwrap())
        .collect()
}

#[test]
#[ignore = "long: builds release d9f6588"]
fn raft_groups_keep_their_ids_change_feeds_and_backups_in_an_upgrade_from_release_d9f6588() {
    check_ids_change_feeds_and_backups("d9f6588");
}

#[test]
#[ignore = "long: builds release 826ef0a"]
fn raft_groups_keep_their_ids_change_feeds_and_backups_in_an_upgrade_from_release_826ef0a() {
    check_ids_change_feeds_and_backups("826ef0a");
}

#[test]
#[ignore = "long: builds release a270b5b"]
fn raft_groups_keep_their_ids_change_feeds_and_backups_in_an_upgrade_from_release_a270b5b() {
    check_ids_change_feeds_and_backups("a270b5b");
}

fn check_ids_change_feeds_and_backups(release: &str) {
    let old = release_binary(release);
    let mut cluster =
        Cluster::on_loopback(7, &["--change-feed-size", "1mb"]).with_cores(&[1, 2, 1, 2, 1, 1, 1]);
    cluster.set_program(old.clone());
    cluster.bootstrap(3);
    split_off(&mut cluster, 3..6, 8192);
    let clients = [0, 1, 2, 3, 4, 5]
        .map(|node| HttpClient::in_namespace_of(&cluster.endpoint(node), free_port()));
    let mut count = 0;
    let mut restart = |cluster: &mut Cluster, node: usize| {
        cluster.kill(node);
        cluster.start(node, &["--http-port", &clients[node].port.to_string()]);
        await_groups(cluster, 2);
        count += 1;
        for key in KEYS {
            await_reply(cluster, node, &format!("EXISTS {key}"), ":");
            assert_eq!(
                cluster.try_run(node, &format!("INCR {key}")),
                Some(integer(count))
            );
        }
    };
    [0, 3]
        .into_iter()
        .for_each(|node| restart(&mut cluster, node));
    let positions = [0, 3].map(|node| incr_log_indexes(&clients[node], "from=1", 2));
    let [before, after] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    back_up(&cluster, &old, before.path());

    cluster.set_program(program().into());
    [3, 0, 1, 4, 5, 2]
        .into_iter()
        .for_each(|node| restart(&mut cluster, node));
    eventually("the newest cluster version", || {
        (0..6).all(|node| cluster.raft_number(node, "raft_cluster_version") == u64::from(NEWEST))
    });
    for (node, client) in clients.iter().enumerate() {
        assert_eq!(
            cluster.info_field(node, "cluster", "cluster_group"),
            ["0", "8192"][node / 3]
        );
        let known = &positions[node / 3];
        let resumed = incr_log_indexes(client, &format!("from={}&scope=group", known[0]), 8);
        assert!(
            resumed.starts_with(known) && resumed.is_sorted(),
            "{known:?} {resumed:?}"
        );
    }
    back_up(&cluster, program(), after.path());
    assert_eq!(subfolders(after.path()), subfolders(before.path()));

    // The upgraded cluster splits again, and replaces a group from the old release's backup.
    split_off(&mut cluster, 6..7, 4096);
    kill_and_wipe(&mut cluster, &[3, 4, 5]);
    restore(&cluster, 3, before.path(), &["--slots", "8192-16383"]);
    let flags = format!("--as-group 8192 --join {} --yes", cluster.address(0));
    expect_exit(
        &recover(&mut cluster, 3, &flags),
        0,
        &["with slots 8192-16383"],
    );
    cluster.start(3, &[]);
    await_groups(&cluster, 3);
    await_reply(&cluster, 6, "GET a", "2");
    await_reply(&cluster, 3, "GET b", "8");
}

/// Follows the manual: upgrades all nodes with the version held back, rolls two back, and finishes the upgrade.
fn upgrade_with_a_rollback(cluster: &mut Cluster, old: &Path, old_version: u64) {
    let new = program();
    let version_max = old_version.to_string();
    let hold_back: &[&str] = &["--cluster-version-max", &version_max];
    let versions = |cluster: &Cluster| {
        BTreeSet::from_iter((0..6).map(|node| cluster.raft_number(node, "raft_cluster_version")))
    };
    let upgrades = [3, 0, 1, 4, 5, 2].map(|node| (node, new));
    for (node, binary) in upgrades
        .into_iter()
        .chain([(0, old), (4, old), (0, new), (4, new)])
    {
        let line = [
            "member",
            "can-stop",
            "--timeout",
            "60",
            "--server",
            &cluster.address(node),
        ];
        expect_exit(&run_tool(cluster, new, &line), 0, &[]);
        cluster.kill(node);
        cluster.set_program(binary.into());
        cluster.start(node, if node == 3 { hold_back } else { &[] });
        await_groups(cluster, 2);
        eventually("a mixed cluster is healthy", || {
            let health = cluster.connect(3).run("INFO health").text();
            health.contains("healthy")
                && !health.contains("next_step")
                && run_tool(cluster, new, &["status", &cluster.address(2)])
                    .status
                    .success()
        });
        std::thread::sleep(Duration::from_millis(
            2 * quorate::base::limits::VERSION_POLL_MS,
        ));
        assert_eq!(versions(cluster).last(), Some(&old_version));
    }
    assert_eq!(
        cluster.connect(3).run("CONFIG SET cluster-version-max 0"),
        ok()
    );
    eventually("the newest cluster version", || {
        versions(cluster) == [NEWEST.into()].into()
    });
}

#[test]
#[ignore = "long: builds release d9f6588"]
fn a_partitioned_upgrade_from_d9f6588_under_load_can_be_held_back_and_keeps_every_write() {
    check_held_back_upgrade_under_load("d9f6588", 2);
}

#[test]
#[ignore = "long: builds release 826ef0a"]
fn a_partitioned_upgrade_from_826ef0a_under_load_can_be_held_back_and_keeps_every_write() {
    check_held_back_upgrade_under_load("826ef0a", 3);
}

#[test]
#[ignore = "long: builds release a270b5b"]
fn a_partitioned_upgrade_from_a270b5b_under_load_can_be_held_back_and_keeps_every_write() {
    check_held_back_upgrade_under_load("a270b5b", 4);
}

fn check_held_back_upgrade_under_load(release: &str, cluster_version: u64) {
    let old = release_binary(release);
    let mut cluster = Cluster::on_loopback(6, &[]).with_cores(&[1, 4, 2, 5, 1, 3]);
    cluster.set_program(old.clone());
    cluster.bootstrap(3);
    split_off(&mut cluster, 3..6, 8192);
    let run = &WorkloadRun::start();
    let histories = std::thread::scope(|scope| {
        let clients = [0, 1, 2, 3, 4, 5].map(|node| {
            let endpoint = cluster.endpoint(node);
            scope.spawn(move || {
                appends::run_client(endpoint, node, 0, Duration::from_millis(5), run)
            })
        });
        // Stop the clients even if the upgrade panics.
        let upgraded = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            upgrade_with_a_rollback(&mut cluster, &old, cluster_version)
        }));
        run.stopping.store(true, Ordering::SeqCst);
        upgraded.unwrap();
        clients.map(|client| client.join().unwrap())
    });
    for history in histories {
        eprintln!("{} acknowledged writes", history.acknowledged_count());
        assert!(history.acknowledged_count() > 0);
        for node in 0..6 {
            assert_eq!(history.missing_count(&cluster, node), 0, "on node {node}");
        }
    }
}
