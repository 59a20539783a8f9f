//! With `keyspace-scope cluster`, a reply covers every slot exactly once, or is an error.

use std::collections::BTreeSet;
use std::sync::mpsc::{self, TryRecvError};

use super::moves::{await_phase, fill, move_slots, start_move, two_groups};
use super::{
    add_learners, await_groups, await_reply, back_up, bootstrap_groups, expect_exit,
    expect_replies, group_nodes, run_status_tool, run_tool, split_command, split_off,
};
use crate::clients::{python, repository_root};
use crate::kit::{Cluster, Connection, Value, eventually, format_reply, program};

pub const CLUSTER_SCOPE: &[&str] = &["--keyspace-scope", "cluster"];
pub const GROUP_SCOPE: &[&str] = &["--keyspace-scope", "group"];

/// Asserts that the next replies or messages, formatted, start with these texts.
#[track_caller]
pub fn expect_next(connection: &mut Connection, expected: &[&str]) {
    for start in expected {
        let reply = connection.reply().map(|reply| format_reply(&reply));
        assert!(
            reply.as_ref().is_ok_and(|reply| reply.starts_with(start)),
            "{reply:?}, expected {start}"
        );
    }
}

fn names(count: usize) -> Vec<String> {
    sorted((0..count).map(|number| format!("key:{number}")).collect())
}

fn sorted(mut keys: Vec<String>) -> Vec<String> {
    keys.sort();
    keys
}

fn texts(reply: &Value) -> Vec<String> {
    reply.elements().iter().map(Value::text).collect()
}

/// Runs one `SCAN`, adds its keys to `keys`, and returns the next cursor.
fn scan_step(
    connection: &mut Connection,
    cursor: &str,
    options: &str,
    keys: &mut Vec<String>,
) -> String {
    let reply = connection.run(&format!("SCAN {cursor} {options}"));
    keys.extend(texts(&reply.elements()[1]));
    reply.elements()[0].text()
}

fn finish_scan(
    connection: &mut Connection,
    cursor: &str,
    options: &str,
    mut keys: Vec<String>,
) -> Vec<String> {
    let mut cursor = scan_step(connection, cursor, options, &mut keys);
    while cursor != "0" {
        cursor = scan_step(connection, &cursor, options, &mut keys);
    }
    sorted(keys)
}

fn scan(connection: &mut Connection, options: &str) -> Vec<String> {
    finish_scan(connection, "0", options, Vec::new())
}

fn expect_all_keys(connection: &mut Connection, count: usize) {
    assert_eq!(connection.run("DBSIZE").int(), count as i64);
    assert!(
        sorted(texts(&connection.run("KEYS *"))) == names(count),
        "KEYS"
    );
    assert!(scan(connection, "COUNT 500") == names(count), "SCAN");
    let info = connection.run("INFO keyspace").text();
    assert!(
        info.contains(&format!("db0:keys={count},expires=0,")),
        "{info}"
    );
}

#[test]
fn every_node_answers_for_all_groups() {
    let mut cluster =
        Cluster::on_loopback(4, &["--enable-debug-command", "yes"]).with_cores(&[1, 4, 2, 3]);
    let [low, high] = two_groups(&mut cluster);
    let mut connection = cluster.connect(low);
    fill(&mut connection, 1000);
    expect_replies(
        &mut connection,
        &[
            ("DBSIZE", ":1000"),
            ("CONFIG GET keyspace-scope", "[keyspace-scope cluster]"),
            ("CONFIG GET ordered-pipelines", "[ordered-pipelines yes]"),
            ("CONFIG SET keyspace-scope node", "-ERR"),
        ],
    );
    for node in 0..4 {
        expect_all_keys(&mut cluster.connect(node), 1000);
    }
    assert_eq!(scan(&mut connection, "COUNT 1 MATCH key:?"), names(10));
    let picked = BTreeSet::from_iter((0..60).map(|_| {
        let key = connection.run("RANDOMKEY").text();
        connection.run(&format!("CLUSTER KEYSLOT {key}")).int() / 8192
    }));
    assert_eq!(picked.len(), 2);

    // Each command sees the earlier ones of its pipeline, in whichever group, and none of the later ones.
    let lines = "SELECT 2,RANDOMKEY,SET a 1 EX 1000,HSET b f v,DBSIZE,SCAN 0 TYPE hash,CLUSTER COUNTKEYSINSLOT 15495,\
                 CLUSTER GETKEYSINSLOT 3300 5,FLUSHDB,SET a 2,KEYS *,SELECT 0,DBSIZE";
    for node in [low, high] {
        let replies = cluster
            .connect(node)
            .pipeline(&Vec::from_iter(lines.split(',')))
            .unwrap();
        assert_eq!(
            format_reply(&Value::Array(replies)),
            "[OK nil OK :1 :2 [0 [b]] :1 [b] OK OK [a] OK :1000]"
        );
        let info = cluster.connect(node).run("INFO").text();
        assert!(info.ends_with("db0:keys=1000,expires=0,avg_ttl=0,subexpiry=0\r\ndb2:keys=1,expires=0,avg_ttl=0,subexpiry=0\r\n"), "{info}");
        expect_replies(
            &mut cluster.connect(node),
            &[("SELECT 2", "OK"), ("DEL a", ":1")],
        );
    }

    let in_transaction = "-ERR a command over all keys cannot run inside MULTI";
    expect_replies(
        &mut connection,
        &[
            ("SCAN x", "-ERR invalid cursor"),
            ("SCAN 0 COUNT 0", "-ERR syntax error"),
            ("FLUSHALL now", "-ERR syntax error"),
            ("MULTI", "OK"),
            ("DBSIZE", in_transaction),
            ("EXEC", "-EXECABORT"),
            (
                "SYNC",
                "-ERR SYNC would cover only one group, but keyspace-scope is cluster: use quorate backup",
            ),
            ("PSYNC ? -1", "-ERR PSYNC would cover only one group"),
            (
                "DEBUG DIGEST",
                "-ERR DEBUG DIGEST would cover only one group",
            ),
            ("DBSIZE", ":1000"),
        ],
    );
    for words in [
        &["RENAME", "a", "b"][..],
        &["EVAL", "return 1", "2", "a", "b"],
        &["EVAL", "return redis.call('GET', 'b')", "1", "a"],
    ] {
        let reply = format_reply(&connection.call(words).unwrap());
        assert!(
            reply.contains("needs one slot, so give the keys a common hash tag"),
            "{reply}"
        );
    }

    // A transaction that was queued under the other scope is refused when it runs.
    let mut queued = cluster.connect(high);
    expect_replies(
        &mut connection,
        &[("CONFIG SET keyspace-scope group", "OK")],
    );
    await_reply(
        &cluster,
        high,
        "CONFIG GET keyspace-scope",
        "[keyspace-scope group]",
    );
    expect_replies(&mut queued, &[("MULTI", "OK"), ("FLUSHALL", "QUEUED")]);
    expect_replies(
        &mut connection,
        &[("CONFIG SET keyspace-scope cluster", "OK")],
    );
    expect_replies(&mut queued, &[("EXEC", in_transaction)]);

    expect_replies(
        &mut connection,
        &[
            ("HELLO 3", "["),
            ("CLIENT TRACKING ON", "OK"),
            ("GET b", "nil"),
            ("DBSIZE", ":1000"),
        ],
    );
    expect_replies(
        &mut queued,
        &[
            ("FLUSHALL ASYNC", "OK"),
            ("WAIT 1 0", ":1"),
            ("DBSIZE", ":0"),
        ],
    );
    assert_eq!(
        format_reply(&connection.reply().unwrap()),
        ">[invalidate nil]"
    );
}

#[test]
fn replies_stay_complete_through_splits_and_moves() {
    const KEYS: usize = 40_000;
    let mut cluster = Cluster::on_loopback(3, CLUSTER_SCOPE).with_cores(&[1, 3, 1]);
    cluster.bootstrap(1);
    await_reply(
        &cluster,
        0,
        "CONFIG GET keyspace-scope",
        "[keyspace-scope cluster]",
    );
    let (mut connection, mut checker) = (cluster.connect(0), cluster.connect(0));
    expect_replies(&mut connection, &[("FLUSHALL", "OK")]);
    fill(&mut connection, KEYS);
    let mut keys = Vec::new();
    let mut cursor = scan_step(&mut connection, "0", "COUNT 3000", &mut keys);
    let (keep_checking, checking) = mpsc::channel::<()>();
    let checks = std::thread::spawn(move || {
        while checking.try_recv() == Err(TryRecvError::Empty) {
            expect_all_keys(&mut checker, KEYS);
        }
    });
    split_off(&mut cluster, 1..2, 10_000);
    cursor = scan_step(&mut cluster.connect(1), &cursor, "COUNT 3000", &mut keys);
    split_off(&mut cluster, 2..3, 5000);
    cursor = scan_step(&mut cluster.connect(2), &cursor, "COUNT 3000", &mut keys);
    move_slots(&cluster, 0, "3000 12000 TO 0");
    drop(keep_checking);
    checks.join().unwrap();
    assert_ne!(cursor, "0");
    assert!(
        finish_scan(&mut connection, &cursor, "COUNT 3000", keys) == names(KEYS),
        "a key is missing or repeated"
    );

    // The target of a move stores keys that it does not serve. They are not counted, and a flush leaves none behind.
    await_groups(&cluster, 3);
    expect_replies(
        &mut connection,
        &[("CONFIG SET slot-move-rate 200000", "OK")],
    );
    let id = start_move(&cluster, 0, "0 2000 TO 10000");
    let mut tool = cluster.connect(1);
    expect_replies(&mut tool, &[("CLIENT SETNAME quorate-tool", "OK")]);
    let owned = texts(&tool.run("KEYS *")).len() as i64;
    eventually("the target has imported keys", || {
        tool.run("DBSIZE").int() > owned
    });
    expect_replies(
        &mut connection,
        &[
            ("SELECT 1", "OK"),
            ("SET a 1 PXAT 99999999999999", "OK"),
            ("SELECT 0", "OK"),
        ],
    );
    expect_all_keys(&mut connection, KEYS);
    assert!(
        connection
            .run("INFO keyspace")
            .text()
            .contains("db1:keys=1,expires=1,avg_ttl=9")
    );
    expect_replies(
        &mut connection,
        &[("FLUSHALL", "OK"), ("CONFIG SET slot-move-rate 0", "OK")],
    );
    await_phase(&cluster, 0, id, "done");
    expect_replies(&mut connection, &[("DBSIZE", ":0"), ("KEYS *", "[]")]);
}

#[test]
fn a_group_that_is_down_fails_the_command_and_nothing_is_flushed() {
    let mut cluster = Cluster::on_loopback(
        2,
        &["--keyspace-scope", "cluster", "--no-quorum-timeout", "1000"],
    );
    let [low, high] = two_groups(&mut cluster);
    let mut connection = cluster.connect(low);
    fill(&mut connection, 200);
    cluster.kill(high);
    let lines = ["FLUSHALL", "DBSIZE", "KEYS *", "SCAN 0", "RANDOMKEY"];
    for reply in connection.pipeline(&lines).unwrap() {
        assert!(
            reply.is_error("CLUSTERDOWN no leader is known for slots 8192-16383"),
            "{reply:?}"
        );
    }
    expect_replies(
        &mut connection,
        &[
            ("INFO keyspace", "-CLUSTERDOWN"),
            ("SET b 1", "OK"),
            ("DEL b", ":1"),
        ],
    );
    let info = connection.run("INFO").text();
    assert!(
        info.contains("raft_role:leader")
            && info.contains("keyspace_error:")
            && !info.contains("db0:"),
        "{info}"
    );

    cluster.kill(low);
    cluster.start(high, &[]);
    cluster.start(low, &[]);
    await_groups(&cluster, 2);
    expect_all_keys(&mut cluster.connect(high), 200);
}

#[test]
fn cluster_clients_see_one_shard_and_the_tools_see_every_group() {
    let mut cluster = Cluster::on_loopback(
        3,
        &["--keyspace-scope", "cluster", "--follower-mode", "redirect"],
    );
    bootstrap_groups(&mut cluster, 3, |node| format!("zone{node}"));
    let node = group_nodes(&cluster, 0)[0];
    let script = repository_root().join("tests/it/clients/one_keyspace.py");
    let exit = run_tool(
        &cluster,
        &python(),
        &[script.to_str().unwrap(), &cluster.address(node)],
    );
    expect_exit(&exit, 0, &["all well"]);

    let mut connection = cluster.connect(node);
    fill(&mut connection, 300);
    assert_eq!(connection.run("CLUSTER SHARDS").elements().len(), 1);
    assert_eq!(connection.run("CLUSTER NODES").text().lines().count(), 1);
    assert_eq!(connection.run("RAFT GROUPS").elements().len(), 3);
    expect_exit(&run_status_tool(&cluster, node), 0, &[]);
    let (folder, address) = (tempfile::tempdir().unwrap(), cluster.address(node));
    back_up(&cluster, program(), folder.path());
    let compare = ["compare", &address, &address];
    expect_exit(&run_tool(&cluster, program(), &compare), 0, &["300 "]);
    expect_replies(&mut connection, &[("FLUSHDB", "OK")]);
    let restore = ["restore", folder.path().to_str().unwrap(), "--to", &address];
    expect_exit(&run_tool(&cluster, program(), &restore), 0, &[]);
    expect_all_keys(&mut connection, 300);
}

#[test]
fn a_split_counts_only_the_commands_that_the_scope_does_not_keep_working() {
    let mut cluster = Cluster::on_loopback(2, GROUP_SCOPE);
    cluster.bootstrap(1);
    add_learners(&mut cluster, 1..2);
    let (mut connection, split) = (cluster.connect(0), split_command(&cluster, 1..2, ""));
    let mut refusal_after = |lines: &[&str]| {
        let replies = connection.pipeline(lines).unwrap();
        assert!(
            replies.iter().all(|reply| !reply.is_error("")),
            "{replies:?}"
        );
        format_reply(&connection.run(&split))
    };
    let refusal = refusal_after(&["KEYS *", "MULTI", "SCAN 0", "EXEC"]);
    assert!(
        refusal.contains("(keys) unless keyspace-scope is cluster"),
        "{refusal}"
    );
    let refusal = refusal_after(&["MSET a 1 b 1", "MULTI", "COPY a b", "EXEC"]);
    assert!(
        refusal.contains("(mset) unless keyspace-scope is cluster")
            && refusal.contains("(cross-slot-in-multi), and"),
        "{refusal}"
    );
    let refusal = refusal_after(&["CONFIG SET keyspace-scope cluster"]);
    assert!(
        refusal.contains("(all-keys-in-multi): add FORCE") && !refusal.contains("(keys"),
        "{refusal}"
    );
    assert_eq!(
        refusal_after(&[
            "CONFIG RESETSTAT",
            "FLUSHDB",
            "SCAN 0",
            "CLUSTER SLOTS",
            "MSETNX a 1 b 1",
            "WATCH a b",
            "MULTI",
            "DEL a c",
            "EXEC"
        ]),
        "OK"
    );
}

#[test]
fn cluster_clients_keep_their_direct_routing_unless_the_scope_is_set() {
    let mut cluster = Cluster::on_loopback(2, &["--follower-mode", "redirect"]).with_cores(&[3, 2]);
    let [low, high] = two_groups(&mut cluster);
    await_reply(&cluster, high, "SET a 1", "OK");
    await_reply(&cluster, low, "GET a", "-MOVED");
    let mut connection = cluster.connect(low);
    assert_eq!(connection.run("CLUSTER SLOTS").elements().len(), 2);
    expect_replies(
        &mut connection,
        &[
            ("SET b 1", "OK"),
            ("MGET b c", "-CROSSSLOT"),
            ("KEYS *", "[b]"),
            ("MULTI", "OK"),
            ("FLUSHALL", "QUEUED"),
            ("EXEC", "[OK]"),
            ("DBSIZE", ":0"),
            ("CONFIG SET follower-mode forward", "OK"),
            ("KEYS *", "[a]"),
            ("CONFIG SET follower-mode redirect", "OK"),
            ("CONFIG SET keyspace-scope cluster", "OK"),
            ("MGET a b", "[1 nil]"),
        ],
    );
}

#[test]
fn the_defaults_change_with_cluster_version_5_unless_a_file_names_the_former_ones() {
    for (args, scope) in [(&[][..], "cluster"), (GROUP_SCOPE, "group")] {
        let mut cluster = Cluster::on_loopback(2, &["--cluster-version-max", "4"]);
        cluster.bootstrap(2);
        await_reply(
            &cluster,
            0,
            "CONFIG GET keyspace-scope",
            "[keyspace-scope group]",
        );
        await_reply(
            &cluster,
            0,
            "CONFIG GET ordered-pipelines",
            "[ordered-pipelines no]",
        );
        cluster.stop(1);
        let first = cluster.address(0);
        cluster.start(1, &[&["--join", &first], args].concat());
        cluster.await_writable_voters(2);
        for node in 0..2 {
            await_reply(&cluster, node, "CONFIG SET cluster-version-max 5", "OK");
        }
        await_reply(
            &cluster,
            0,
            "CONFIG GET ordered-pipelines",
            "[ordered-pipelines yes]",
        );
        await_reply(
            &cluster,
            0,
            "CONFIG GET keyspace-scope",
            &format!("[keyspace-scope {scope}]"),
        );
    }
}

#[test]
fn a_flush_never_divides_a_write_over_groups() {
    let mut cluster = Cluster::on_loopback(2, &[]).with_cores(&[3, 2]);
    let [low, high] = two_groups(&mut cluster);
    let (mut writer, mut flusher) = (cluster.connect(high), cluster.connect(low));
    for round in 0..150 {
        writer
            .send(&crate::kit::command(&["MSET", "a", "1", "b", "1"]))
            .unwrap();
        std::thread::sleep(std::time::Duration::from_micros(round * 20));
        let flush = ["FLUSHALL", "FLUSHDB ASYNC"][round as usize % 2];
        expect_replies(&mut flusher, &[(flush, "OK")]);
        assert_eq!(format_reply(&writer.reply().unwrap()), "OK");
        assert_ne!(writer.run("EXISTS a b").int(), 1, "round {round}");
    }
    expect_replies(
        &mut flusher,
        &[("SET a 1", "OK"), ("FLUSHALL now", "-ERR"), ("GET a", "1")],
    );
}
