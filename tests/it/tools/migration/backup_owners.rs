//! Which backups a cluster prunes, which one a restore takes, and what `quorate status` says of them.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use quorate::storage::log::meta::MetaStore;
use serde_json::Value as Json;

use crate::groups::{await_reply, split_off};
use crate::kit::{Cluster, Node, Value, bulk, eventually, field, ok};

use super::backups::backup_names;
use super::{ToolOutput, path_str, run_quorate, run_quorate_with};

/// A scratch folder, with the subfolder `backups`.
struct Site {
    root: tempfile::TempDir,
    backups: PathBuf,
}

impl Site {
    fn new() -> Site {
        let root = tempfile::tempdir().unwrap();
        Site {
            backups: root.path().join("backups"),
            root,
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    fn schedule(&self) -> [&str; 6] {
        [
            "--backup-dir",
            path_str(&self.backups),
            "--backup-every",
            "1",
            "--backup-keep",
            "2",
        ]
    }

    /// Starts a node with scheduled backups, writes `value`, and waits until all its retained backups have that.
    /// Returns the node and its cluster id.
    fn run_schedule(&self, directory: &str, value: Option<&str>) -> (Node, String) {
        let mut node = Node::start(
            &self.path(directory),
            &[&self.schedule()[..], &["--cores", "3"]].concat(),
        );
        let mut connection = node.connect();
        if let Some(value) = value {
            assert_eq!(connection.run(&format!("SET key {value}")), ok());
        }
        let count = || node.output().matches(" keys, ").count();
        let before = count();
        eventually("backups are rotated", || count() >= before + 4);
        let info = connection.run("INFO raft").text();
        let id = field(&info, "raft_cluster_id").unwrap().into();
        (node, id)
    }

    /// Writes `value`, and returns the backup that `quorate backup` then makes.
    fn back_up(&self, node: &mut Node, value: &str) -> PathBuf {
        assert_eq!(node.connect().run(&format!("SET key {value}")), ok());
        let (before, from) = (
            backup_names(&self.backups),
            format!("127.0.0.1:{}", node.port),
        );
        run_quorate(&["backup", "--from", &from, path_str(&self.backups)]).expect_success();
        self.backups.join(
            backup_names(&self.backups)
                .difference(&before)
                .next()
                .unwrap(),
        )
    }

    fn restore(&self, options: &[&str]) -> ToolOutput {
        let directory = self.path("restored");
        let _ = fs::remove_dir_all(&directory);
        run_quorate(
            &[
                &[
                    "restore",
                    path_str(&self.backups),
                    "--dir",
                    path_str(&directory),
                ],
                options,
            ]
            .concat(),
        )
    }

    fn restored_value(&self, options: &[&str]) -> Value {
        self.restore(options).expect_success();
        Node::start(&self.path("restored"), &[])
            .connect()
            .run("GET key")
    }
}

fn parse_status(output: &ToolOutput) -> Json {
    serde_json::from_str(&output.output).unwrap_or_default()
}

fn node_status(node: &Node) -> Json {
    parse_status(&run_quorate(&[
        "status",
        &format!("127.0.0.1:{}", node.port),
        "--json",
    ]))
}

fn cluster_status(cluster: &Cluster) -> Json {
    let args = ["status", &cluster.address(0), "--json"];
    parse_status(&run_quorate_with(&args, cluster.command_hook(0)))
}

fn has_reason(report: &Json, kind: &str) -> bool {
    report["reasons"]
        .as_array()
        .into_iter()
        .flatten()
        .any(|reason| reason["kind"] == kind)
}

fn copy(from: &Path, to: &Path) {
    assert!(
        Command::new("cp")
            .arg("-a")
            .args([from, to])
            .status()
            .unwrap()
            .success()
    );
}

#[test]
fn an_emptied_node_keeps_the_backups_of_its_former_cluster() {
    let site = Site::new();
    let (node, former_id) = site.run_schedule("data", Some("value"));
    node.kill();
    let former = backup_names(&site.backups);
    fs::remove_dir_all(site.path("data")).unwrap();
    let (node, id) = site.run_schedule("data", None);
    assert!(has_reason(&node_status(&node), "backup_unclear"));
    node.stop();
    let all = backup_names(&site.backups);
    assert!(
        all.is_superset(&former) && all.len() <= former.len() + 3,
        "{former:?} {all:?}"
    );

    let question = site.restore(&[]).expect_failure();
    for id in [&former_id, &id] {
        assert!(
            question.contains(&format!("--cluster {}", id.trim_start_matches('0'))),
            "{question}"
        );
    }
    assert!(!site.path("restored").exists());
    run_quorate(&["verify", path_str(&site.backups)]).expect_failure();
    run_quorate(&["verify", path_str(&site.backups), "--cluster", &id]).expect_success();
    assert_eq!(
        site.restored_value(&["--cluster", &former_id]),
        bulk("value")
    );
    for (cluster, reason) in [
        ("1f", "no backup of cluster 1f"),
        ("prod", "neither a cluster id"),
    ] {
        let output = site.restore(&["--cluster", cluster]).expect_failure();
        assert!(output.contains(reason), "{output}");
    }
    let file = site.backups.join(former.last().unwrap());
    run_quorate(&["verify", path_str(&file), "--cluster", &id]).expect_failure();

    for name in former {
        fs::remove_file(site.backups.join(name)).unwrap();
    }
    let (node, _) = site.run_schedule("data", None);
    eventually("the node is healthy", || {
        node_status(&node)["health"] == "healthy"
    });
}

#[test]
fn a_copy_of_a_directory_keeps_the_backups_of_the_original_and_a_renamed_one_prunes_them() {
    let site = Site::new();
    let (node, id) = site.run_schedule("data", Some("original"));
    node.stop();
    let originals = backup_names(&site.backups);
    copy(&site.path("data"), &site.path("copy"));
    let (node, copy_id) = site.run_schedule("copy", Some("copy"));
    assert!(node.stop().contains("is a copy") && copy_id != id);
    assert_eq!(site.restored_value(&["--cluster", &id]), bulk("original"));

    fs::rename(site.path("data"), site.path("renamed")).unwrap();
    let (_node, renamed_id) = site.run_schedule("renamed", None);
    assert!(renamed_id == id && backup_names(&site.backups).is_disjoint(&originals));
}

/// Makes a copy that keeps the cluster id, as a snapshot of a volume does.
fn snapshot(from: &Path, to: &Path) {
    copy(from, to);
    if let Ok(created) = to.join("log").metadata().unwrap().created() {
        let row = created
            .duration_since(std::time::UNIX_EPOCH)
            .unwrap()
            .as_nanos();
        let meta = MetaStore::open(&to.join("meta")).unwrap();
        drop(meta.put("directory-created", row.to_le_bytes().to_vec()));
    }
}

#[test]
fn a_copy_with_the_same_id_prunes_nothing_of_the_original_and_a_restore_asks() {
    let site = Site::new();
    let mut node = Node::start(&site.path("data"), &[]);
    site.back_up(&mut node, "shared");
    node.stop();
    snapshot(&site.path("data"), &site.path("copy"));
    let mut node = Node::start(&site.path("data"), &[]);
    let newest = [(); 2].map(|()| site.back_up(&mut node, "original"));
    let originals = backup_names(&site.backups);

    let (mut copy, id) = site.run_schedule("copy", Some("copy"));
    let info = node.connect().run("INFO raft").text();
    assert_eq!(field(&info, "raft_cluster_id"), Some(&id[..]));
    assert!(has_reason(&node_status(&copy), "backup_unclear"));
    copy.stop();
    copy = Node::start(&site.path("copy"), &[]);
    copy.connect();
    let from = format!("127.0.0.1:{}", copy.port);
    run_quorate(&[
        "backup",
        "--from",
        &from,
        path_str(&site.backups),
        "--keep",
        "1",
    ])
    .expect_success();
    let all = backup_names(&site.backups);
    assert!(
        all.is_superset(&originals) && all.len() <= originals.len() + 3,
        "{all:?}"
    );
    let question = site.restore(&[]).expect_failure();
    assert!(question.contains("different histories"), "{question}");
    run_quorate(&["verify", path_str(&newest[1])]).expect_success();

    for name in all.difference(&originals) {
        fs::remove_file(site.backups.join(name)).unwrap();
    }
    assert_eq!(site.restored_value(&[]), bulk("original"));
}

#[test]
fn an_idle_original_makes_a_backup_that_its_copy_keeps() {
    let site = Site::new();
    let schedule = [
        "--backup-dir",
        path_str(&site.backups),
        "--backup-every",
        "1h",
    ];
    let mut original = Node::start(&site.path("data"), &schedule);
    assert_eq!(original.connect().run("SET key original"), ok());
    eventually("a backup", || original.output().contains(" keys, "));
    original.signal(libc::SIGSTOP);
    snapshot(&site.path("data"), &site.path("copy"));
    original.signal(libc::SIGCONT);
    let mut copy = Node::start(&site.path("copy"), &[]);
    // The original looks every 10 seconds. If it finds its file name locked by another backup, it waits a minute.
    let mut next_backup = Instant::now();
    eventually("the copy's run in its backups", || {
        let is_noticed = has_reason(&node_status(&original), "backup_unclear");
        if !is_noticed && Instant::now() >= next_backup {
            site.back_up(&mut copy, "copy");
            next_backup = Instant::now() + Duration::from_secs(15);
        }
        is_noticed
    });
    eventually("a restore to ask", || {
        original.output().matches(" keys, ").count() > 1
    });
    copy.stop();
    let _copy = site.run_schedule("copy", None);
    let question = site.restore(&[]).expect_failure();
    assert!(question.contains("different histories"), "{question}");
}

#[test]
fn a_copy_of_an_earlier_releases_directory_is_recognized_by_its_file_times() {
    let site = Site::new();
    let fixture =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/releases/a270b5b/segment-log.tar.gz");
    fs::create_dir(site.path("release")).unwrap();
    let unpacked = Command::new("tar")
        .args(["--no-same-owner", "-xmzf"])
        .arg(fixture)
        .current_dir(site.path("release"))
        .status();
    assert!(unpacked.unwrap().success());
    // File times have the resolution of a timer tick.
    std::thread::sleep(std::time::Duration::from_millis(50));
    copy(&site.path("release/0"), &site.path("copy"));
    for (directory, is_copy) in [("release/0", false), ("copy", true)] {
        let mut node = Node::start(&site.path(directory), &[]);
        node.connect();
        assert_eq!(node.stop().contains("is a copy"), is_copy);
    }
}

#[test]
fn a_restore_orders_backups_by_their_log_positions_or_refuses() {
    let site = Site::new();
    let mut node = Node::start(&site.path("data"), &["--cores", "3"]);
    let [old, new] = ["old", "new"].map(|value| site.back_up(&mut node, value));
    let [future, past] =
        ["2999", "2020"].map(|year| site.backups.join(format!("quorate-{year}0101T000000Z.rdb")));
    for file in [&new, &old] {
        fs::rename(file, &future).unwrap();
        assert_eq!(site.restored_value(&[]), bulk("new"));
        fs::rename(&future, file).unwrap();
    }

    fs::rename(&new, &past).unwrap();
    let output = site.restore(&["--allow-partial"]).expect_failure();
    assert!(
        output.contains(path_str(&old)) && output.contains(path_str(&past)),
        "{output}"
    );
    node.stop();
    let schedule = [
        "--backup-dir",
        path_str(&site.backups),
        "--backup-every",
        "2147483647",
    ];
    let mut node = Node::start(&site.path("data"), &schedule);
    eventually("status reports the conflict", || {
        has_reason(&node_status(&node), "backup_unclear")
    });
    assert!(node_status(&node)["backup"]["last_time"].is_null());
    site.back_up(&mut node, "newest");
    assert_eq!(site.restored_value(&[]), bulk("newest"));
}

#[test]
fn status_names_a_backup_only_once_every_group_has_its_file() {
    for scope in ["group", "cluster"] {
        let (site, other) = (Site::new(), Site::new());
        let mut cluster = Cluster::on_loopback(2, &["--keyspace-scope", scope]).with_cores(&[3, 2]);
        cluster.bootstrap(1);
        split_off(&mut cluster, 1..2, 8192);
        await_reply(&cluster, 0, "SET key value", "OK");
        cluster.stop(0);
        cluster.start(0, &site.schedule());
        eventually("the first group's file", || {
            !backup_names(&site.backups.join("slots-0-8191")).is_empty()
        });
        eventually("status misses the second group's", || {
            has_reason(&cluster_status(&cluster), "backup_missing")
        });
        assert!(cluster_status(&cluster)["backup"]["last_time"].is_null());
        site.restore(&[]).expect_failure();

        // The groups may have a location each, or share one.
        for second in [&other, &site] {
            cluster.stop(1);
            cluster.start(1, &second.schedule());
            eventually("status names a backup", || {
                let report = cluster_status(&cluster);
                let has_backup =
                    |group: usize| report["groups"][group]["backup"]["last_time"].is_u64();
                report["health"] == "healthy" && has_backup(0) && has_backup(1)
            });
        }
        eventually("a complete backup", || {
            cluster.info_field(1, "persistence", "backup_last_complete") == "1"
        });
        (0..2).for_each(|node| cluster.kill(node));
        assert_eq!(site.restored_value(&[]), bulk("value"));
    }
}
