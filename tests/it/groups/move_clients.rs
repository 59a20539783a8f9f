//! What clients and backups see of a slot move, beyond the keys.

use std::process::{Command, Stdio};

use super::moves::{fill, move_slots, two_groups};
use super::scope::GROUP_SCOPE;
use super::{await_reply, bootstrap_groups, expect_replies, group_nodes, restore};
use crate::kit::{Cluster, Value, bulk, command, eventually, format_reply, program};

#[test]
fn a_move_redirects_blocked_clients_aborts_watchers_and_invalidates_tracked_keys() {
    let mut cluster = Cluster::on_loopback(2, GROUP_SCOPE).with_cores(&[2, 3]);
    let [low, high] = two_groups(&mut cluster);
    // `{b}` moves, and `{bar}` stays.
    expect_replies(
        &mut cluster.connect(low),
        &[("SET {b}key 1", "OK"), ("SET {bar}key 1", "OK")],
    );
    let [mut moving, mut staying] = ["{b}list", "{bar}list"].map(|key| {
        let mut client = cluster.connect(low);
        client.send(&command(&["BLPOP", key, "0"])).unwrap();
        client
    });
    eventually("both are blocked", || {
        cluster.info_field(low, "clients", "blocked_clients") == "2"
    });
    let watches = [
        (low, "{b}key", "nil"),
        (high, "{b}key", "nil"),
        (low, "{b}missing", "nil"),
        (high, "{bar}key", "[:2]"),
    ];
    let watchers = watches.map(|(node, key, _)| {
        let mut watcher = cluster.connect(node);
        expect_replies(&mut watcher, &[(&format!("WATCH {key}"), "OK")]);
        watcher
    });
    // The source never sees this key again.
    expect_replies(
        &mut cluster.connect(low),
        &[("SET {b}missing 1", "OK"), ("DEL {b}missing", ":1")],
    );
    let mut tracker = cluster.connect(low);
    tracker.run("HELLO 3");
    expect_replies(
        &mut tracker,
        &[("CLIENT TRACKING ON", "OK"), ("GET {b}key", "1")],
    );

    move_slots(&cluster, high, "3300 3300 TO 8192");

    let redirect = format!("-MOVED 3300 {}", cluster.address(high));
    assert_eq!(format_reply(&moving.reply().unwrap()), redirect);
    let pushed = format_reply(&tracker.reply().unwrap());
    assert!(pushed.contains("invalidate"), "{pushed}");
    for ((_, key, expected), mut watcher) in watches.into_iter().zip(watchers) {
        let increment = format!("INCR {key}");
        expect_replies(
            &mut watcher,
            &[("MULTI", "OK"), (&increment, "QUEUED"), ("EXEC", expected)],
        );
    }
    expect_replies(
        &mut moving,
        &[
            ("RPUSH {b}list job", ":1"),
            ("LLEN {b}list", ":1"),
            ("RPUSH {bar}list job", ":1"),
            ("GET {b}key", "1"),
        ],
    );
    assert_eq!(staying.reply().unwrap().elements()[1], bulk("job"));
}

/// Starts groups 0, 5461 and 10922 with one node each.
fn three_groups(args: &[&str]) -> (Cluster, [usize; 3]) {
    let mut cluster = Cluster::on_loopback(3, args);
    bootstrap_groups(&mut cluster, 3, |node| format!("zone{node}"));
    let nodes = [0, 5461, 10922].map(|group| group_nodes(&cluster, group)[0]);
    (cluster, nodes)
}

#[test]
fn the_target_redelivers_a_pop_whose_client_never_got_it() {
    let (mut cluster, [source, target, third]) = three_groups(&[]);
    let mut client = cluster.connect(third);
    expect_replies(
        &mut client,
        &[
            ("CONFIG SET pop-redelivery yes", "OK"),
            ("RPUSH {b}list a b", ":2"),
        ],
    );
    let mut subscriber = cluster.connect(source);
    expect_replies(
        &mut subscriber,
        &[
            ("CONFIG SET notify-keyspace-events El", "OK"),
            ("SUBSCRIBE __keyevent@0__:lpop", "["),
        ],
    );
    // The pop is on its way to the source when the client's node dies.
    cluster.pause(source);
    client.send(b"LPOP {b}list\r\n").unwrap();
    std::thread::sleep(std::time::Duration::from_millis(200));
    cluster.kill(third);
    cluster.resume(source);
    assert_eq!(subscriber.reply().unwrap().elements()[2], bulk("{b}list"));

    move_slots(&cluster, source, "3300 3300 TO 5461");
    eventually("the element is back", || {
        cluster.connect(target).run("LRANGE {b}list 0 -1")
            == Value::Array(vec![bulk("a"), bulk("b")])
    });
}

#[test]
fn the_backup_tool_follows_slots_that_move_meanwhile() {
    back_up_across_a_move(&[], false);
}

#[test]
fn below_cluster_version_4_the_backup_tool_starts_over_if_slots_move_meanwhile() {
    back_up_across_a_move(&["--cluster-version-max", "3"], true);
}

fn back_up_across_a_move(args: &[&str], starts_over: bool) {
    let (mut cluster, [source, target, third]) = three_groups(args);
    fill(&mut cluster.connect(source), 1000);
    let folder = cluster.directory(source).with_extension("backups");
    // The tool lists the groups, and then waits for this node.
    cluster.pause(third);
    let mut tool = Command::new(program());
    tool.args(["backup", "--from", &cluster.address(source)])
        .arg(&folder);
    cluster.set_namespace(source, &mut tool);
    let tool = tool
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    eventually("the tool has reached the second group", || {
        cluster
            .connect(target)
            .run("CLIENT LIST LOCAL yes")
            .text()
            .contains("name=quorate-tool")
    });
    assert!(
        !cluster
            .connect(source)
            .run("RAFT MOVE 0 4000 TO 5461")
            .is_error("")
    );
    eventually("the slots have moved", || {
        cluster.info_field(source, "cluster", "cluster_group_slots") == "4001-5460"
    });
    cluster.resume(third);
    let exit = tool.wait_with_output().unwrap();
    let errors = String::from_utf8_lossy(&exit.stderr);
    assert!(
        exit.status.success() && errors.contains("starting over") == starts_over,
        "{errors}"
    );

    let mut restored = Cluster::on_loopback(1, &[]);
    restore(&restored, 0, &folder, &[]);
    restored.start(0, &[]);
    await_reply(&restored, 0, "DBSIZE", ":1000");
}

#[test]
fn slots_that_move_away_and_back_get_a_new_scheduled_backup() {
    let backups = tempfile::tempdir().unwrap();
    let folder = backups.path();
    let mut cluster = Cluster::on_loopback(2, &["--backup-dir", folder.to_str().unwrap()]);
    let [low, _] = two_groups(&mut cluster);
    let await_backups = |slots: &str, count: usize| {
        eventually(&format!("{count} backups of slots {slots}"), || {
            let files = std::fs::read_dir(folder.join(format!("slots-{slots}")))
                .into_iter()
                .flatten()
                .flatten();
            files
                .filter(|file| file.file_name().to_string_lossy().ends_with(".rdb"))
                .count()
                >= count
        })
    };
    await_backups("0-8191", 1);
    await_backups("8192-16383", 1);
    move_slots(&cluster, low, "3000 8191 TO 8192");
    await_backups("3000-16383", 1);
    expect_replies(&mut cluster.connect(low), &[("SET {b}late 1", "OK")]);
    move_slots(&cluster, low, "3000 8191 TO 0");
    await_backups("0-8191", 2);
    await_backups("8192-16383", 2);
    let mut restored = Cluster::on_loopback(1, &[]);
    restore(&restored, 0, folder, &[]);
    restored.start(0, &[]);
    await_reply(&restored, 0, "GET {b}late", "1");
}
