//! Tests of the migration and backup tools, and of scheduled backups, on a cluster whose hash slots are divided among
//! several Raft groups. A split (`RAFT SPLIT`) moves some of a group's slots to a new group.

use std::path::{Path, PathBuf};

use crate::kit::{
    Cluster, Connection, MockBucket, Node, Redis, bulk, eventually, field, format_reply, free_port,
    integer, ok,
};

use super::{ToolOutput, path_str, run_quorate, run_quorate_with};

const FUNCTION_LIBRARY: &str =
    "#!lua name=lib\nredis.register_function('one', function() return 1 end)";

/// The number of keys that [`write_test_data`] writes.
const KEY_COUNT: usize = 302;

/// Starts `nodes` as a cluster in which each node forms its own Raft group.
fn start_single_node_groups(cluster: &mut Cluster, nodes: std::ops::Range<usize>, args: &[&str]) {
    let peers: Vec<String> = nodes.clone().map(|node| cluster.address(node)).collect();
    let (peers, count) = (peers.join(","), nodes.len().to_string());
    let bootstrap_args = [
        "--cluster-peers",
        &peers,
        "--expect",
        &count,
        "--groups",
        &count,
    ];
    for node in nodes.clone() {
        cluster.start(node, &[&bootstrap_args, args].concat());
    }
    nodes
        .clone()
        .for_each(|node| await_groups(cluster, node, nodes.len()));
}

fn await_groups(cluster: &Cluster, node: usize, groups: usize) {
    eventually("the groups are formed", || {
        let info = cluster
            .try_run(node, "CLUSTER INFO")
            .map(|info| info.text());
        let info = info.unwrap_or_default();
        crate::groups::serves_all_slots(&info)
            && field(&info, "cluster_size") == Some(&groups.to_string())
            && cluster.info_field(node, "cluster", "cluster_unowned_keys") == "0"
    });
}

/// Starts `node`, and splits node 0's group so that `node` owns the slots from `slot` upwards.
fn split_off_new_group(cluster: &mut Cluster, node: usize, slot: u16) {
    cluster.start(
        node,
        &["--join", &cluster.address(0), "--join-as", "learner"],
    );
    let split = format!("RAFT SPLIT {} SLOT {slot} FORCE", cluster.address(node));
    eventually("the split is accepted", || {
        cluster.try_run(0, &split) == Some(ok())
    });
    (0..=node).for_each(|node| await_groups(cluster, node, 2));
}

fn run_tool_in_cluster_namespace(cluster: &Cluster, args: &[&str]) -> ToolOutput {
    run_quorate_with(args, |command| cluster.set_namespace(0, command))
}

fn write_test_data(mut connection: Connection) {
    let mut lines: Vec<String> = (0..200)
        .map(|index| format!("SET key:{index} {index}"))
        .collect();
    lines.push("XADD stream 1-1 a b".into());
    lines.push("XGROUP CREATE stream readers 0".into());
    lines.push("XREADGROUP GROUP readers one STREAMS stream >".into());
    lines.push("SET expiring value EX 1000".into());
    lines.push("SELECT 3".into());
    lines.extend((0..100).map(|index| format!("HSET hash:{index} field {index}")));
    for reply in connection.pipeline(&lines).unwrap() {
        assert!(!reply.is_error(""), "{reply:?}");
    }
    let loaded = connection.call(&["FUNCTION", "LOAD", FUNCTION_LIBRARY]);
    assert_eq!(loaded.unwrap(), bulk("lib"));
}

/// The backups in a folder, the oldest first.
fn backup_files(folder: &Path) -> Vec<PathBuf> {
    let items = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let mut paths: Vec<PathBuf> = items.map(|item| item.path()).collect();
    paths.retain(|path| path.extension().is_some_and(|end| end == "rdb"));
    paths.sort();
    paths
}

fn assert_contains(output: String, part: &str) {
    assert!(output.contains(part), "{output}");
}

#[test]
fn backup_restore_import_export_and_compare_cover_all_raft_groups() {
    let temp_dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::on_loopback(5, &[]);
    start_single_node_groups(&mut cluster, 0..2, &[]);
    start_single_node_groups(&mut cluster, 2..5, &["--follower-mode", "redirect"]);
    let (from, to) = (cluster.address(1), cluster.address(3));
    write_test_data(cluster.connect(0));
    assert_eq!(
        cluster.try_run(0, "ACL SETUSER app on >secret +get ~*"),
        Some(ok())
    );
    let folder = temp_dir.path().join("backups");
    let compare = || run_tool_in_cluster_namespace(&cluster, &["compare", &from, &to]);
    let expect_same = || {
        assert_contains(
            compare().expect_success(),
            &format!("{KEY_COUNT} keys compared"),
        )
    };

    run_tool_in_cluster_namespace(&cluster, &["backup", "--from", &from, path_str(&folder)])
        .expect_success();
    let restore = ["restore", path_str(&folder), "--to", &to];
    run_tool_in_cluster_namespace(&cluster, &restore).expect_success();
    expect_same();
    assert_eq!(cluster.try_run(4, "AUTH app secret"), Some(ok()));
    assert_contains(
        run_tool_in_cluster_namespace(&cluster, &restore).expect_failure(),
        "is not empty",
    );

    // `--flush` empties every group.
    let aof = temp_dir.path().join("flush.aof");
    std::fs::write(&aof, "*1\r\n$8\r\nFLUSHALL\r\n").unwrap();
    for (format, filter) in [("rdb", &[][..]), ("jsonl", &["--match", "*"])] {
        let flush = ["import", path_str(&aof), "--flush", "--to", &to];
        run_tool_in_cluster_namespace(&cluster, &[&flush, filter].concat()).expect_success();
        assert_contains(
            compare().expect_failure(),
            &format!("{KEY_COUNT} differences"),
        );
        let file = temp_dir.path().join(format);
        let export = [
            "export",
            "--from",
            &from,
            "--format",
            format,
            path_str(&file),
        ];
        assert_contains(
            run_tool_in_cluster_namespace(&cluster, &export).expect_success(),
            &format!("{KEY_COUNT} keys"),
        );
        run_tool_in_cluster_namespace(&cluster, &["import", path_str(&file), "--to", &to])
            .expect_success();
        expect_same();
    }

    // Nodes record when clients use commands that a split would affect: those that cover only one group (such as
    // `SCAN`), or that read the slot map. The tools' own commands must not be recorded, or they could make a later
    // split need `FORCE`.
    for (node, kind) in (0..5).flat_map(|node| [(node, "pergroup"), (node, "slotmap")]) {
        let used = cluster.info_field(node, "cluster", &format!("cluster_{kind}_commands"));
        assert_eq!(used, "", "node {node}");
    }

    // Without `INFO` permission, the tool must not mistake one group for the whole cluster.
    assert_eq!(
        cluster.try_run(0, "ACL SETUSER reader on >x +@read ~*"),
        Some(ok())
    );
    let source = format!("redis://reader:x@{from}");
    let output =
        run_tool_in_cluster_namespace(&cluster, &["import", &source, "--to", &to]).expect_failure();
    assert_contains(output, "CLUSTER SLOTS");

    cluster.kill(0);
    let lost = temp_dir.path().join("lost");
    for name in ["backup", "export"] {
        let output =
            run_tool_in_cluster_namespace(&cluster, &[name, "--from", &from, path_str(&lost)])
                .expect_failure();
        assert_contains(output, "the group of slots");
        assert!(!lost.exists());
    }
    run_tool_in_cluster_namespace(&cluster, &["compare", &from, &to]).expect_failure();
}

#[test]
fn scheduled_backups_are_per_group_after_a_split() {
    let temp_dir = tempfile::tempdir().unwrap();
    let [folder, data] = ["backups", "data"].map(|name| temp_dir.path().join(name));
    let mut cluster = Cluster::on_loopback(
        2,
        &["--backup-dir", path_str(&folder), "--backup-keep", "2"],
    );
    cluster.bootstrap(1);
    assert_eq!(cluster.try_run(0, "FLUSHALL"), Some(ok()));
    write_test_data(cluster.connect(0));
    run_tool_in_cluster_namespace(
        &cluster,
        &["backup", "--from", &cluster.address(0), path_str(&folder)],
    )
    .expect_success();
    split_off_new_group(&mut cluster, 1, 5000);
    let groups = ["slots-0-4999", "slots-5000-16383"].map(|name| folder.join(name));
    eventually("each group has a backup", || {
        groups.iter().all(|one| backup_files(one).len() == 1)
    });
    let [unsplit, first] = [&folder, &groups[0]].map(|one| backup_files(one).pop().unwrap());
    assert_contains(
        run_quorate(&["verify", path_str(&first)]).expect_success(),
        "slots 0-4999",
    );

    let restore =
        |words: &[&str]| run_quorate(&[&["restore", "--dir", path_str(&data)], words].concat());
    assert_contains(
        restore(&[path_str(&first)]).expect_failure(),
        "no backup holds slots 5000-16383",
    );
    let output = restore(&[path_str(&first), path_str(&unsplit)]).expect_failure();
    assert_contains(output, "two of the backups hold slots 0-4999");
    // No key is in both groups' backups, although at the time of its backup a group may not yet have deleted the keys
    // of the other group's slots.
    assert_contains(
        restore(&[path_str(&folder)]).expect_success(),
        &format!("\n{KEY_COUNT} keys imported"),
    );
    let mut node = Node::start(&data, &[]);
    assert_eq!(node.connect().run("DBSIZE"), integer(202));
    assert_eq!(node.connect().run("FCALL one 0"), integer(1));

    // A missing group's backup is an error: the older backup from before the split is not used in its place.
    std::fs::remove_dir_all(&groups[1]).unwrap();
    let other = temp_dir.path().join("other");
    let output =
        run_quorate(&["restore", path_str(&folder), "--dir", path_str(&other)]).expect_failure();
    assert_contains(output, "no backup holds slots 5000-16383");
}

#[test]
fn scheduled_backups_prune_the_backups_from_before_a_split() {
    let temp_dir = tempfile::tempdir().unwrap();
    let schedule = [
        "--backup-dir",
        path_str(temp_dir.path()),
        "--backup-keep",
        "1",
    ];
    let mut cluster = Cluster::on_loopback(2, &schedule);
    cluster.bootstrap(1);
    run_tool_in_cluster_namespace(
        &cluster,
        &[
            "backup",
            "--from",
            &cluster.address(0),
            path_str(temp_dir.path()),
        ],
    )
    .expect_success();
    assert!(!backup_files(temp_dir.path()).is_empty());
    split_off_new_group(&mut cluster, 1, 5000);
    eventually("the backup from before the split is pruned", || {
        backup_files(temp_dir.path()).is_empty()
    });
    for group in ["slots-0-4999", "slots-5000-16383"] {
        assert_eq!(backup_files(&temp_dir.path().join(group)).len(), 1);
    }
}

#[test]
fn backups_from_before_a_split_are_pruned_from_a_bucket() {
    // Does not use `Cluster`, because the mock bucket is unreachable from a `Cluster`'s network namespace.
    let (bucket, temp_dirs) = (
        MockBucket::start(),
        [(); 2].map(|()| tempfile::tempdir().unwrap()),
    );
    let ports = [(); 2].map(|()| free_port());
    let [from, learner] = ports.map(|port| format!("127.0.0.1:{port}"));
    let start = |index: usize, args: &[&str]| {
        Node::start_with_config(None, ports[index], temp_dirs[index].path(), args)
    };
    let mut first = start(0, &["--cluster-peers", &from, "--expect", "1"]);
    let mut connection = first.connect();
    eventually("a leader accepts writes", || {
        connection.run("SET key value") == ok()
    });
    let back_up = || {
        let args = ["backup", "--from", &from, "s3://bucket/all", "--keep", "2"];
        super::buckets::run_against_bucket(&bucket, "http", &[], &args).expect_success();
        let keys = Vec::from_iter(bucket.state().objects.keys().cloned());
        ["all/quorate-", "all/slots-0-4999/", "all/slots-5000-16383/"]
            .map(|folder| keys.iter().filter(|key| key.starts_with(folder)).count())
    };
    assert_eq!(back_up(), [1, 0, 0]);
    let _second = start(1, &["--join", &from, "--join-as", "learner"]);
    let split = format!("RAFT SPLIT {learner} SLOT 5000 FORCE");
    eventually("the split is accepted", || connection.run(&split) == ok());
    assert_eq!(back_up(), [1, 1, 1]);
    assert_eq!(back_up(), [0, 2, 2]);

    // A restore finds the groups' subfolders.
    let data = tempfile::tempdir().unwrap();
    let restore = ["restore", "s3://bucket/all", "--dir", path_str(data.path())];
    super::buckets::run_against_bucket(&bucket, "http", &[], &restore).expect_success();
    let mut restored = Node::start(data.path(), &[]);
    assert_eq!(restored.connect().run("GET key"), bulk("value"));
}

#[test]
fn restoring_a_slot_range_uses_the_newest_backup_of_each_slot() {
    let temp_dir = tempfile::tempdir().unwrap();
    let folder = temp_dir.path().join("backups");
    let mut cluster = Cluster::on_loopback(2, &[]).with_cores(&[2]);
    cluster.bootstrap(1);
    let back_up = |cluster: &Cluster, value: &str| {
        // These keys are in slots 3300, 7365 and 15495.
        for key in ["b", "c", "a"] {
            assert_eq!(
                cluster.try_run(0, &format!("SET {key} {value}")),
                Some(ok())
            );
        }
        let user = format!("ACL SETUSER {value} on >secret");
        assert_eq!(cluster.try_run(0, &user), Some(ok()));
        run_tool_in_cluster_namespace(
            cluster,
            &["backup", "--from", &cluster.address(0), path_str(&folder)],
        )
        .expect_success();
    };
    back_up(&cluster, "old");
    split_off_new_group(&mut cluster, 1, 5000);
    back_up(&cluster, "new");
    let data = temp_dir.path().join("data");
    let restore = |from: &Path, options: &[&str]| {
        run_quorate(
            &[
                &[
                    "restore",
                    path_str(from),
                    "--dir",
                    path_str(&data),
                    "--slots",
                ],
                options,
            ]
            .concat(),
        )
    };
    let restored = |from: &Path, options: &[&str]| {
        restore(from, options).expect_success();
        let mut node = Node::start(&data, &[]);
        let found = ["MGET b c a", "ACL USERS"].map(|line| format_reply(&node.connect().run(line)));
        drop(node);
        std::fs::remove_dir_all(&data).unwrap();
        found.join(" ")
    };
    assert_eq!(
        restored(&folder, &["5000-9999"]),
        "[nil new nil] [default new old]"
    );
    std::fs::remove_dir_all(folder.join("slots-5000-16383")).unwrap();
    assert_eq!(
        restored(&folder, &["5000-16383"]),
        "[nil old old] [default old]"
    );
    assert_eq!(
        restored(&folder, &["0-9999"]),
        "[new old nil] [default new old]"
    );

    let lower = backup_files(&folder.join("slots-0-4999")).remove(0);
    for (options, reason) in [
        (&["0-9999"][..], "no backup holds slots 5000-9999"),
        (
            &["5000-9999", "--allow-partial"],
            "no backup holds slots 5000-9999",
        ),
        (&["9-1"], "invalid slot range"),
        (&["0-9", "--to", &cluster.address(0)], "--slots needs --dir"),
    ] {
        assert_contains(restore(&lower, options).expect_failure(), reason);
        assert!(!data.exists());
    }
    let partial = restored(&lower, &["0-9999", "--allow-partial"]);
    assert_eq!(partial, "[new nil nil] [default new old]");
}

#[test]
fn allow_partial_backs_up_the_other_groups_while_one_is_down() {
    let temp_dir = tempfile::tempdir().unwrap();
    let path = |name: &str| temp_dir.path().join(name);
    // Under the scope `cluster`, the last complete backup would be kept too.
    let mut cluster = Cluster::on_loopback(2, &["--keyspace-scope", "group"]).with_cores(&[2]);
    cluster.bootstrap(1);
    assert_eq!(cluster.try_run(0, "FLUSHALL"), Some(ok()));
    write_test_data(cluster.connect(0));
    split_off_new_group(&mut cluster, 1, 5000);
    let (from, folder) = (cluster.address(1), path("backups"));
    let backup = ["backup", "--from", &from, path_str(&folder), "--keep", "1"];
    run_tool_in_cluster_namespace(&cluster, &backup).expect_success();
    let stored =
        || ["slots-0-4999", "slots-5000-16383"].map(|name| backup_files(&folder.join(name)));
    let before = stored();
    let partial = |cluster: &Cluster, args: &[&str]| {
        let output = run_tool_in_cluster_namespace(cluster, &[args, &["--allow-partial"]].concat())
            .expect_success();
        assert_contains(output, "left out: 1 x the group of slots 0-4999");
    };

    cluster.pause(0);
    partial(&cluster, &backup);
    let after = stored();
    assert_eq!((&after[0], after[1].len()), (&before[0], 1));
    assert_ne!(after[1], before[1]);

    cluster.kill(0);
    let all_keys = format!("{KEY_COUNT} keys imported");
    for format in ["rdb", "jsonl"] {
        let [file, imported, data] =
            ["", "-imported", "-data"].map(|end| path(&format!("{format}{end}")));
        partial(
            &cluster,
            &[
                "export",
                "--from",
                &from,
                "--format",
                format,
                path_str(&file),
            ],
        );
        assert_contains(
            run_quorate(&["verify", path_str(&file)]).expect_incomplete(),
            "slots 0-4999",
        );
        let import = ["import", path_str(&file), "--dir", path_str(&imported)];
        assert_contains(run_quorate(&import).expect_incomplete(), "slots 0-4999");
        let restore = ["restore", "--dir", path_str(&data), path_str(&file)];
        assert_contains(
            run_quorate(&restore).expect_failure(),
            "no backup holds slots 0-4999",
        );
        let completed = run_quorate(&[&restore[..], &[path_str(&before[0][0])]].concat());
        assert_contains(completed.expect_success(), &all_keys);
    }
    let restored = run_quorate(&[
        "restore",
        path_str(&folder),
        "--dir",
        path_str(&path("data")),
    ]);
    assert_contains(restored.expect_success(), &all_keys);

    // `--allow-partial` tolerates a group that is down, but not an unwritable folder.
    let file = path("rdb");
    run_tool_in_cluster_namespace(
        &cluster,
        &[
            "backup",
            "--from",
            &from,
            path_str(&file),
            "--allow-partial",
        ],
    )
    .expect_failure();
}

#[test]
fn the_backups_of_a_group_without_a_quorum_are_not_pruned() {
    let temp_dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::on_loopback(3, &[]);
    cluster.bootstrap(2);
    split_off_new_group(&mut cluster, 2, 5000);
    let from = cluster.address(2);
    let backup = [
        "backup",
        "--from",
        &from,
        path_str(temp_dir.path()),
        "--keep",
        "1",
        "--allow-partial",
    ];
    run_tool_in_cluster_namespace(&cluster, &backup).expect_success();
    let last = backup_files(&temp_dir.path().join("slots-0-4999")).remove(0);
    let follower = usize::from(cluster.raft_field(0, "raft_role") == "leader");
    cluster.kill(follower);
    eventually("the quorum is lost", || {
        cluster.raft_field(1 - follower, "raft_has_quorum") == "0"
    });
    assert_contains(
        run_tool_in_cluster_namespace(&cluster, &backup).expect_success(),
        "the group of slots 0-4999",
    );
    assert!(last.exists());
    assert_eq!(
        backup_files(&temp_dir.path().join("slots-5000-16383")).len(),
        1
    );
}

#[test]
fn a_redis_cluster_is_imported_into_a_cluster_with_two_raft_groups() {
    let temp_dirs = [(); 4].map(|()| tempfile::tempdir().unwrap());
    let buses = [(); 2].map(|()| free_port().to_string());
    let masters = [0, 1].map(|index| {
        let options = ["--cluster-enabled", "yes", "--cluster-port", &buses[index]];
        Redis::start_in_directory(temp_dirs[index].path(), &options)
    });
    let mut sources = [0, 1].map(|index| masters[index].connect());
    assert_eq!(sources[0].run("CLUSTER ADDSLOTSRANGE 0 3000"), ok());
    assert_eq!(sources[1].run("CLUSTER ADDSLOTSRANGE 3001 16383"), ok());
    let meet = format!("CLUSTER MEET 127.0.0.1 {} {}", masters[1].port(), buses[1]);
    assert_eq!(sources[0].run(&meet), ok());

    let ports = [(); 2].map(|()| free_port());
    let addresses = ports.map(|port| format!("127.0.0.1:{port}"));
    let peers = addresses.join(",");
    let args = [
        "--cores",
        "1",
        "--cluster-peers",
        &peers,
        "--expect",
        "2",
        "--groups",
        "2",
    ];
    let mut nodes = [0, 1].map(|index| {
        Node::start_with_config(None, ports[index], temp_dirs[2 + index].path(), &args)
    });
    let writes: Vec<String> = (0..300)
        .map(|index| format!("SET key:{index} {index}"))
        .collect();
    for connection in nodes
        .iter_mut()
        .map(Node::connect)
        .chain(sources)
        .collect::<Vec<_>>()
        .iter_mut()
    {
        eventually("the cluster is up", || {
            let info = connection.run("CLUSTER INFO").text();
            info.contains("cluster_state:ok") && info.contains("cluster_size:2")
        });
    }
    for master in &masters {
        // Each master accepts only the keys in its slots.
        master.connect().pipeline(&writes).unwrap();
    }
    let (url, to) = (
        format!("redis://127.0.0.1:{}", masters[0].port()),
        &addresses[1],
    );
    assert_contains(
        run_quorate(&["import", &url, "--to", to]).expect_success(),
        "300 keys imported",
    );
    assert_contains(
        run_quorate(&["compare", &url, to]).expect_success(),
        "300 keys compared",
    );
    assert_contains(
        run_quorate(&["cutover", &url, to]).expect_failure(),
        "the target is partitioned",
    );

    // The export merges the groups' snapshots into one file that Redis loads.
    let temp_dir = tempfile::tempdir().unwrap();
    run_quorate(&[
        "export",
        "--from",
        to,
        path_str(&temp_dir.path().join("dump.rdb")),
    ])
    .expect_success();
    let redis = Redis::start_in_directory(temp_dir.path(), &[]);
    assert_eq!(redis.connect().run("DBSIZE"), integer(300));
}
