//! The tools and scheduled backups with a partitioned cluster.

use std::path::{Path, PathBuf};

use crate::kit::{
    Cluster, Connection, Node, Redis, bulk, eventually, field, free_port, integer, ok, shown,
};

use super::s3_mock::Bucket;
use super::{Outcome, quorate, quorate_prepared, text};

const LIBRARY: &str = "#!lua name=lib\nredis.register_function('one', function() return 1 end)";

/// Keys that [`fill`] writes.
const KEYS: usize = 302;

/// Starts `nodes` as a cluster in which each is a group.
fn partition(cluster: &mut Cluster, nodes: std::ops::Range<usize>, args: &[&str]) {
    let peers: Vec<String> = nodes.clone().map(|node| cluster.address(node)).collect();
    let (peers, count) = (peers.join(","), nodes.len().to_string());
    let forming = [
        "--cluster-peers",
        &peers,
        "--expect",
        &count,
        "--groups",
        &count,
    ];
    for node in nodes.clone() {
        cluster.start(node, &[&forming, args].concat());
    }
    nodes
        .clone()
        .for_each(|node| await_groups(cluster, node, nodes.len()));
}

fn await_groups(cluster: &Cluster, node: usize, groups: usize) {
    eventually("the groups are formed", || {
        let info = cluster.ask(node, "CLUSTER INFO").map(|info| info.text());
        let info = info.unwrap_or_default();
        field(&info, "cluster_state") == Some("ok")
            && field(&info, "cluster_size") == Some(&groups.to_string())
            && cluster.info(node, "cluster", "cluster_unowned_keys") == "0"
    });
}

/// Starts `node`, and gives it the slots of node 0's only group from `slot` on.
fn split_off(cluster: &mut Cluster, node: usize, slot: u16) {
    cluster.start(
        node,
        &["--join", &cluster.address(0), "--join-as", "learner"],
    );
    let split = format!("RAFT SPLIT {} SLOT {slot} FORCE", cluster.address(node));
    eventually("the split is accepted", || {
        cluster.ask(0, &split) == Some(ok())
    });
    (0..=node).for_each(|node| await_groups(cluster, node, 2));
}

fn tool(cluster: &Cluster, args: &[&str]) -> Outcome {
    quorate_prepared(args, |command| cluster.beside(0, command))
}

fn fill(mut connection: Connection) {
    let mut lines: Vec<String> = (0..200).map(|at| format!("SET key:{at} {at}")).collect();
    lines.push("XADD stream 1-1 a b".into());
    lines.push("XGROUP CREATE stream readers 0".into());
    lines.push("XREADGROUP GROUP readers one STREAMS stream >".into());
    lines.push("SET expiring value EX 1000".into());
    lines.push("SELECT 3".into());
    lines.extend((0..100).map(|at| format!("HSET hash:{at} field {at}")));
    for reply in connection.pipeline(&lines).unwrap() {
        assert!(!reply.is_error(""), "{reply:?}");
    }
    let loaded = connection.call(&["FUNCTION", "LOAD", LIBRARY]);
    assert_eq!(loaded.unwrap(), bulk("lib"));
}

/// The backups in a folder, the oldest first.
fn backups(folder: &Path) -> Vec<PathBuf> {
    let items = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let mut paths: Vec<PathBuf> = items.map(|item| item.path()).collect();
    paths.retain(|path| path.extension().is_some_and(|end| end == "rdb"));
    paths.sort();
    paths
}

fn expect(said: String, part: &str) {
    assert!(said.contains(part), "{said}");
}

#[test]
fn tools_cover_all_groups() {
    let home = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::together(5, 1, &[]);
    partition(&mut cluster, 0..2, &[]);
    partition(&mut cluster, 2..5, &["--follower-mode", "redirect"]);
    let (from, to) = (cluster.address(1), cluster.address(3));
    fill(cluster.connect(0));
    assert_eq!(
        cluster.ask(0, "ACL SETUSER app on >secret +get ~*"),
        Some(ok())
    );
    let folder = home.path().join("backups");
    let compare = || tool(&cluster, &["compare", &from, &to]);
    let expect_same = || expect(compare().expect_done(), &format!("{KEYS} keys compared"));

    tool(&cluster, &["backup", "--from", &from, text(&folder)]).expect_done();
    let restore = ["restore", text(&folder), "--to", &to];
    tool(&cluster, &restore).expect_done();
    expect_same();
    assert_eq!(cluster.ask(4, "AUTH app secret"), Some(ok()));
    expect(tool(&cluster, &restore).expect_refusal(), "is not empty");

    // --flush reaches every group.
    let aof = home.path().join("flush.aof");
    std::fs::write(&aof, "*1\r\n$8\r\nFLUSHALL\r\n").unwrap();
    for (format, filter) in [("rdb", &[][..]), ("jsonl", &["--match", "*"])] {
        let flush = ["import", text(&aof), "--flush", "--to", &to];
        tool(&cluster, &[&flush, filter].concat()).expect_done();
        expect(compare().expect_refusal(), &format!("{KEYS} differences"));
        let file = home.path().join(format);
        let export = ["export", "--from", &from, "--format", format, text(&file)];
        expect(
            tool(&cluster, &export).expect_done(),
            &format!("{KEYS} keys"),
        );
        tool(&cluster, &["import", text(&file), "--to", &to]).expect_done();
        expect_same();
    }

    // None of this speaks against another split.
    for (node, kind) in (0..5).flat_map(|node| [(node, "pergroup"), (node, "slotmap")]) {
        let used = cluster.info(node, "cluster", &format!("cluster_{kind}_commands"));
        assert_eq!(used, "", "node {node}");
    }

    // A user without INFO is not shown one group as if it were all.
    assert_eq!(
        cluster.ask(0, "ACL SETUSER reader on >x +@read ~*"),
        Some(ok())
    );
    let source = format!("redis://reader:x@{from}");
    let said = tool(&cluster, &["import", &source, "--to", &to]).expect_refusal();
    expect(said, "CLUSTER SLOTS");

    cluster.kill(0);
    let lost = home.path().join("lost");
    for name in ["backup", "export"] {
        let said = tool(&cluster, &[name, "--from", &from, text(&lost)]).expect_refusal();
        expect(said, "the group of slots");
        assert!(!lost.exists());
    }
    tool(&cluster, &["compare", &from, &to]).expect_refusal();
}

#[test]
fn scheduled_backups_follow_a_split() {
    let home = tempfile::tempdir().unwrap();
    let [folder, data] = ["backups", "data"].map(|name| home.path().join(name));
    let mut cluster =
        Cluster::together(2, 1, &["--backup-dir", text(&folder), "--backup-keep", "2"]);
    cluster.begin(1);
    assert_eq!(cluster.ask(0, "FLUSHALL"), Some(ok()));
    fill(cluster.connect(0));
    tool(
        &cluster,
        &["backup", "--from", &cluster.address(0), text(&folder)],
    )
    .expect_done();
    split_off(&mut cluster, 1, 5000);
    let groups = ["slots-0-4999", "slots-5000-16383"].map(|name| folder.join(name));
    eventually("each group has a backup", || {
        groups.iter().all(|one| backups(one).len() == 1)
    });
    let [whole, first] = [&folder, &groups[0]].map(|one| backups(one).pop().unwrap());
    expect(
        quorate(&["verify", text(&first)]).expect_done(),
        "slots 0-4999",
    );

    let restore = |words: &[&str]| quorate(&[&["restore", "--dir", text(&data)], words].concat());
    expect(
        restore(&[text(&first)]).expect_refusal(),
        "no backup holds slots 5000-16383",
    );
    let said = restore(&[text(&first), text(&whole)]).expect_refusal();
    expect(said, "two of the backups hold slots 0-4999");
    // No key is in both files, though each side may still have held the other's.
    expect(
        restore(&[text(&folder)]).expect_done(),
        &format!("\n{KEYS} keys imported"),
    );
    let mut node = Node::start(&data, &[]);
    assert_eq!(node.connect().ask("DBSIZE"), integer(202));
    assert_eq!(node.connect().ask("FCALL one 0"), integer(1));

    // The older backup of all slots does not stand in for a missing group.
    std::fs::remove_dir_all(&groups[1]).unwrap();
    let other = home.path().join("other");
    let said = quorate(&["restore", text(&folder), "--dir", text(&other)]).expect_refusal();
    expect(said, "no backup holds slots 5000-16383");
}

#[test]
fn a_schedule_prunes_the_backups_from_before_a_split() {
    let home = tempfile::tempdir().unwrap();
    let schedule = ["--backup-dir", text(home.path()), "--backup-keep", "1"];
    let mut cluster = Cluster::together(2, 1, &schedule);
    cluster.begin(1);
    tool(
        &cluster,
        &["backup", "--from", &cluster.address(0), text(home.path())],
    )
    .expect_done();
    assert!(!backups(home.path()).is_empty());
    split_off(&mut cluster, 1, 5000);
    eventually("it is pruned", || backups(home.path()).is_empty());
    for group in ["slots-0-4999", "slots-5000-16383"] {
        assert_eq!(backups(&home.path().join(group)).len(), 1);
    }
}

#[test]
fn a_bucket_loses_its_backups_from_before_a_split() {
    // Outside a `Cluster`'s network, where the bucket is.
    let (bucket, homes) = (
        Bucket::start(),
        [(); 2].map(|()| tempfile::tempdir().unwrap()),
    );
    let ports = [(); 2].map(|()| free_port());
    let [from, learner] = ports.map(|port| format!("127.0.0.1:{port}"));
    let start = |at: usize, args: &[&str]| {
        let args = [&["--cores", "1"], args].concat();
        Node::start_from(None, ports[at], homes[at].path(), &args)
    };
    let mut first = start(0, &["--cluster-peers", &from, "--expect", "1"]);
    let mut connection = first.connect();
    eventually("a leader", || connection.ask("SET key value") == ok());
    let back_up = || {
        let args = ["backup", "--from", &from, "s3://bucket/all", "--keep", "2"];
        super::buckets::quorate(&bucket, "http", &[], &args).expect_done();
        let keys = Vec::from_iter(bucket.state().objects.keys().cloned());
        ["all/quorate-", "all/slots-0-4999/", "all/slots-5000-16383/"]
            .map(|folder| keys.iter().filter(|key| key.starts_with(folder)).count())
    };
    assert_eq!(back_up(), [1, 0, 0]);
    let _second = start(1, &["--join", &from, "--join-as", "learner"]);
    let split = format!("RAFT SPLIT {learner} SLOT 5000 FORCE");
    eventually("the split is accepted", || connection.ask(&split) == ok());
    assert_eq!(back_up(), [1, 1, 1]);
    assert_eq!(back_up(), [0, 2, 2]);

    // A restore finds the groups' subfolders.
    let data = tempfile::tempdir().unwrap();
    let restore = ["restore", "s3://bucket/all", "--dir", text(data.path())];
    super::buckets::quorate(&bucket, "http", &[], &restore).expect_done();
    let mut restored = Node::start(data.path(), &[]);
    assert_eq!(restored.connect().ask("GET key"), bulk("value"));
}

#[test]
fn some_slots_are_restored_from_their_newest_backups() {
    let home = tempfile::tempdir().unwrap();
    let folder = home.path().join("backups");
    let mut cluster = Cluster::together(2, 2, &[]);
    cluster.begin(1);
    let back_up = |cluster: &Cluster, value: &str| {
        // In slots 3300, 7365 and 15495.
        for key in ["b", "c", "a"] {
            assert_eq!(cluster.ask(0, &format!("SET {key} {value}")), Some(ok()));
        }
        let user = format!("ACL SETUSER {value} on >secret");
        assert_eq!(cluster.ask(0, &user), Some(ok()));
        tool(
            cluster,
            &["backup", "--from", &cluster.address(0), text(&folder)],
        )
        .expect_done();
    };
    back_up(&cluster, "old");
    split_off(&mut cluster, 1, 5000);
    back_up(&cluster, "new");
    let data = home.path().join("data");
    let restore = |from: &Path, options: &[&str]| {
        quorate(
            &[
                &["restore", text(from), "--dir", text(&data), "--slots"],
                options,
            ]
            .concat(),
        )
    };
    let restored = |from: &Path, options: &[&str]| {
        restore(from, options).expect_done();
        let mut node = Node::start(&data, &[]);
        let found = ["MGET b c a", "ACL USERS"].map(|line| shown(&node.connect().ask(line)));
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

    let lower = backups(&folder.join("slots-0-4999")).remove(0);
    for (options, why) in [
        (&["0-9999"][..], "no backup holds slots 5000-9999"),
        (
            &["5000-9999", "--allow-partial"],
            "no backup holds slots 5000-9999",
        ),
        (&["9-1"], "invalid slot range"),
        (&["0-9", "--to", &cluster.address(0)], "--slots needs --dir"),
    ] {
        expect(restore(&lower, options).expect_refusal(), why);
        assert!(!data.exists());
    }
    let partial = restored(&lower, &["0-9999", "--allow-partial"]);
    assert_eq!(partial, "[new nil nil] [default new old]");
}

#[test]
fn the_other_groups_are_saved_while_one_is_down() {
    let home = tempfile::tempdir().unwrap();
    let path = |name: &str| home.path().join(name);
    let mut cluster = Cluster::together(2, 2, &[]);
    cluster.begin(1);
    assert_eq!(cluster.ask(0, "FLUSHALL"), Some(ok()));
    fill(cluster.connect(0));
    split_off(&mut cluster, 1, 5000);
    let (from, folder) = (cluster.address(1), path("backups"));
    let backup = ["backup", "--from", &from, text(&folder), "--keep", "1"];
    tool(&cluster, &backup).expect_done();
    let stored = || ["slots-0-4999", "slots-5000-16383"].map(|name| backups(&folder.join(name)));
    let before = stored();
    let partial = |cluster: &Cluster, args: &[&str]| {
        let said = tool(cluster, &[args, &["--allow-partial"]].concat()).expect_done();
        expect(said, "left out: 1 x the group of slots 0-4999");
    };

    cluster.pause(0);
    partial(&cluster, &backup);
    let after = stored();
    assert_eq!((&after[0], after[1].len()), (&before[0], 1));
    assert_ne!(after[1], before[1]);

    cluster.kill(0);
    let all_keys = format!("{KEYS} keys imported");
    for format in ["rdb", "jsonl"] {
        let [file, imported, data] =
            ["", "-imported", "-data"].map(|end| path(&format!("{format}{end}")));
        partial(
            &cluster,
            &["export", "--from", &from, "--format", format, text(&file)],
        );
        expect(
            quorate(&["verify", text(&file)]).expect_incomplete(),
            "slots 0-4999",
        );
        let import = ["import", text(&file), "--dir", text(&imported)];
        expect(quorate(&import).expect_incomplete(), "slots 0-4999");
        let restore = ["restore", "--dir", text(&data), text(&file)];
        expect(
            quorate(&restore).expect_refusal(),
            "no backup holds slots 0-4999",
        );
        let completed = quorate(&[&restore[..], &[text(&before[0][0])]].concat());
        expect(completed.expect_done(), &all_keys);
    }
    let restored = quorate(&["restore", text(&folder), "--dir", text(&path("data"))]);
    expect(restored.expect_done(), &all_keys);

    // A folder that cannot be written is no group that is down.
    let file = path("rdb");
    tool(
        &cluster,
        &["backup", "--from", &from, text(&file), "--allow-partial"],
    )
    .expect_refusal();
}

#[test]
fn a_group_without_a_quorum_keeps_its_backups() {
    let home = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::together(3, 1, &[]);
    cluster.begin(2);
    split_off(&mut cluster, 2, 5000);
    let from = cluster.address(2);
    let backup = [
        "backup",
        "--from",
        &from,
        text(home.path()),
        "--keep",
        "1",
        "--allow-partial",
    ];
    tool(&cluster, &backup).expect_done();
    let last = backups(&home.path().join("slots-0-4999")).remove(0);
    let follower = usize::from(cluster.field(0, "raft_role") == "leader");
    cluster.kill(follower);
    eventually("the quorum is lost", || {
        cluster.field(1 - follower, "raft_has_quorum") == "0"
    });
    expect(
        tool(&cluster, &backup).expect_done(),
        "the group of slots 0-4999",
    );
    assert!(last.exists());
    assert_eq!(backups(&home.path().join("slots-5000-16383")).len(), 1);
}

#[test]
fn a_redis_cluster_is_imported_into_groups() {
    let homes = [(); 4].map(|()| tempfile::tempdir().unwrap());
    let buses = [(); 2].map(|()| free_port().to_string());
    let masters = [0, 1].map(|at| {
        let options = ["--cluster-enabled", "yes", "--cluster-port", &buses[at]];
        Redis::start_on(homes[at].path(), &options)
    });
    let mut sources = [0, 1].map(|at| masters[at].connect());
    assert_eq!(sources[0].ask("CLUSTER ADDSLOTSRANGE 0 3000"), ok());
    assert_eq!(sources[1].ask("CLUSTER ADDSLOTSRANGE 3001 16383"), ok());
    let meet = format!("CLUSTER MEET 127.0.0.1 {} {}", masters[1].port(), buses[1]);
    assert_eq!(sources[0].ask(&meet), ok());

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
    let mut nodes = [0, 1].map(|at| Node::start_from(None, ports[at], homes[2 + at].path(), &args));
    let writes: Vec<String> = (0..300).map(|at| format!("SET key:{at} {at}")).collect();
    for connection in nodes
        .iter_mut()
        .map(Node::connect)
        .chain(sources)
        .collect::<Vec<_>>()
        .iter_mut()
    {
        eventually("the cluster is up", || {
            let info = connection.ask("CLUSTER INFO").text();
            info.contains("cluster_state:ok") && info.contains("cluster_size:2")
        });
    }
    for master in &masters {
        // Each takes its own keys.
        master.connect().pipeline(&writes).unwrap();
    }
    let (url, to) = (
        format!("redis://127.0.0.1:{}", masters[0].port()),
        &addresses[1],
    );
    expect(
        quorate(&["import", &url, "--to", to]).expect_done(),
        "300 keys imported",
    );
    expect(
        quorate(&["compare", &url, to]).expect_done(),
        "300 keys compared",
    );
    expect(
        quorate(&["cutover", &url, to]).expect_refusal(),
        "the target is partitioned",
    );

    // Redis loads the joined snapshots.
    let home = tempfile::tempdir().unwrap();
    quorate(&["export", "--from", to, text(&home.path().join("dump.rdb"))]).expect_done();
    let redis = Redis::start_on(home.path(), &[]);
    assert_eq!(redis.connect().ask("DBSIZE"), integer(300));
}
