//! `RAFT MOVE`, `RAFT RETIRE` and `quorate rebalance`: under load, with crashes, and when they are refused.

use super::splits::run_under_write_load;
use super::{
    await_groups, await_reply, back_up, bootstrap_groups, dbsize, expect_exit, expect_replies,
    group_nodes, restore, run_tool, split_off,
};
use crate::kit::{Cluster, Connection, NodeExit, eventually, format_reply, program};

/// Starts groups 0 and 8192. Returns a node of each.
fn two_groups(cluster: &mut Cluster) -> [usize; 2] {
    bootstrap_groups(cluster, 2, |node| format!("zone{node}"));
    [0, 8192].map(|group| group_nodes(cluster, group)[0])
}

fn fill(connection: &mut Connection, count: usize) {
    let value = "v".repeat(200);
    let lines: Vec<String> = (0..count)
        .map(|number| format!("SET key:{number} {value}"))
        .collect();
    assert!(
        connection
            .pipeline(&lines)
            .unwrap()
            .iter()
            .all(|reply| !reply.is_error(""))
    );
}

/// The keys on all nodes, for groups of one node.
fn key_count(cluster: &Cluster) -> i64 {
    (0..cluster.node_count())
        .map(|node| dbsize(cluster, node))
        .sum()
}

fn start_move(cluster: &Cluster, node: usize, arguments: &str) -> i64 {
    let reply = cluster.connect(node).run(&format!("RAFT MOVE {arguments}"));
    assert!(!reply.is_error(""), "{arguments}: {reply:?}");
    reply.int()
}

fn await_phase(cluster: &Cluster, node: usize, id: i64, phase: &str) {
    eventually(&format!("move {id} is {phase}"), || {
        let status = cluster.try_run(node, &format!("RAFT MOVE STATUS {id}"));
        let status = status.as_ref().map(format_reply).unwrap_or_default();
        assert!(
            phase == "aborted" || !status.contains("aborted") && !status.contains("diverged"),
            "{status}"
        );
        status.contains(&format!("phase {phase}"))
            && status.matches("phase ").count() == status.matches(&format!("phase {phase}")).count()
    });
}

pub fn move_slots(cluster: &Cluster, node: usize, arguments: &str) {
    await_phase(cluster, node, start_move(cluster, node, arguments), "done");
}

fn rebalance(cluster: &Cluster, options: &str) -> NodeExit {
    let line = format!("rebalance {} {options}", cluster.address(0));
    run_tool(
        cluster,
        program(),
        &line.split_whitespace().collect::<Vec<_>>(),
    )
}

#[test]
fn everything_about_a_key_moves_and_survives_a_restart() {
    let mut cluster = Cluster::on_loopback(2, 1, &[]).with_cores(&[3, 2]);
    let [low, high] = two_groups(&mut cluster);
    let mut connection = cluster.connect(low);
    expect_replies(
        &mut connection,
        &[
            ("SET {b}text v PXAT 99999999999999", "OK"),
            ("HSET {b}hash f v g w", ":2"),
            ("HPEXPIREAT {b}hash 9999999999999 FIELDS 1 f", "[:1]"),
            ("ZADD {b}sorted 1.5 a 2 b", ":2"),
            ("SADD {b}set 7", ":1"),
            ("RPUSH {b}list a b", ":2"),
            ("XADD {b}stream 5-1 f v", "5-1"),
            ("XGROUP CREATE {b}stream workers 0", "OK"),
            ("XREADGROUP GROUP workers one STREAMS {b}stream >", "[["),
        ],
    );
    fill(&mut connection, 5000);
    let reads = [
        "PEXPIRETIME {b}text",
        "HPEXPIRETIME {b}hash FIELDS 2 f g",
        "ZRANGE {b}sorted 0 -1 WITHSCORES",
        "SMEMBERS {b}set",
        "LRANGE {b}list 0 -1",
        "XINFO STREAM {b}stream FULL",
        "GET key:4999",
    ]
    .map(String::from);
    let before = connection.pipeline(&reads).unwrap();
    let mut watcher = cluster.connect(high);
    expect_replies(&mut watcher, &[("WATCH {b}set", "OK")]);
    expect_replies(
        &mut connection,
        &[("SADD {b}set 8", ":1"), ("SREM {b}set 8", ":1")],
    );

    move_slots(&cluster, high, "3000 3999 TO 8192");
    assert_eq!(connection.pipeline(&reads).unwrap(), before);
    expect_replies(
        &mut watcher,
        &[("MULTI", "OK"), ("SADD {b}set 9", "QUEUED")],
    );
    assert!(!format_reply(&watcher.run("EXEC")).starts_with("[:"));
    await_groups(&cluster, 2);
    assert_eq!(key_count(&cluster), 5006);
    assert_eq!(
        cluster.info_field(low, "cluster", "cluster_group_slots"),
        "0-2999,4000-8191"
    );

    for node in [low, high] {
        cluster.kill(node);
        cluster.start(node, &[]);
    }
    await_groups(&cluster, 2);
    assert_eq!(cluster.connect(low).pipeline(&reads).unwrap(), before);
    move_slots(&cluster, low, "3200 9000 TO 0");
    assert_eq!(cluster.connect(high).pipeline(&reads).unwrap(), before);
    await_groups(&cluster, 2);
    assert_eq!(key_count(&cluster), 5006);

    let folder = cluster.directory(low).with_extension("backups");
    back_up(&cluster, program(), &folder);
    let mut restored = Cluster::on_loopback(1, 1, &[]);
    restore(&restored, 0, &folder, &[]);
    restored.start(0, &[]);
    await_reply(&restored, 0, "DBSIZE", ":5006");
}

#[test]
fn a_move_is_refused_with_its_reason_and_can_be_aborted() {
    let mut cluster = Cluster::on_loopback(2, 1, &[]);
    let [low, high] = two_groups(&mut cluster);
    let mut connection = cluster.connect(low);
    fill(&mut connection, 20_000);
    expect_replies(
        &mut connection,
        &[
            (
                "RAFT MOVE 0 16384 TO 0",
                "-ERR Invalid or out of range slot",
            ),
            ("RAFT MOVE 9 1 TO 8192", "-ERR the first slot is greater"),
            ("RAFT MOVE 0 9 TO 7", "-ERR the cluster has no group 7"),
            ("RAFT MOVE 0 9 TO 0", "-ERR group 0 already owns"),
            ("RAFT MOVE ABORT", "-ERR no move is in progress"),
            ("RAFT RETIRE 8192", "-ERR group 8192 owns slots 8192-16383"),
            ("RAFT RETIRE 0", "-ERR group 0 keeps"),
            ("CONFIG SET slot-move-rate 100000", "OK"),
        ],
    );
    let id = start_move(&cluster, high, "0 8191 TO 8192");
    await_phase(&cluster, low, id, "copying");
    eventually("keys are staged", || key_count(&cluster) > 20_000);
    expect_replies(&mut connection, &[(&format!("RAFT MOVE ABORT {id}"), "OK")]);
    await_phase(&cluster, high, id, "aborted");
    eventually("the staged keys are dropped", || {
        key_count(&cluster) == 20_000
    });

    await_reply(&cluster, high, "CONFIG SET maxmemory 1000000", "OK");
    expect_replies(
        &mut connection,
        &[("RAFT MOVE 0 8191 TO 8192", "-ERR group 8192 has no memory")],
    );
}

#[test]
fn non_cluster_clients_see_no_error_while_slots_move_back_and_forth() {
    let mut cluster = Cluster::on_loopback(4, 1, &[]).with_cores(&[2, 1, 3, 1]);
    two_groups(&mut cluster);
    fill(&mut cluster.connect(0), 100);
    let sizes = |node| cluster.connect(node).run("RAFT SLOTSIZES").elements().len();
    assert_eq!(
        (0..4).map(sizes).sum::<usize>(),
        2 * 2 * 100,
        "each of two replicas reports a pair per key"
    );
    let errors = run_under_write_load(&mut cluster, |cluster, load| {
        for (node, arguments) in [
            "2000 6000 TO 8192",
            "4000 12000 TO 0",
            "0 16383 TO 8192",
            "0 8191 TO 0",
        ]
        .iter()
        .enumerate()
        {
            move_slots(cluster, node, arguments);
            load.await_more_writes();
        }
    });
    assert_eq!(errors, Vec::<String>::new());
}

#[test]
fn a_move_completes_after_a_crash_at_each_step() {
    let mut cluster = Cluster::on_loopback(2, 1, &[]);
    let [low, high] = two_groups(&mut cluster);
    fill(&mut cluster.connect(low), 2000);
    run_under_write_load(&mut cluster, |cluster, load| {
        for (failpoint, source, target, group) in [
            ("move-paused", low, high, 8192),
            ("move-ready", high, low, 0),
            ("move-decided", low, high, 8192),
            ("move-owned", high, low, 0),
        ] {
            cluster.kill(source);
            cluster.start_with_env_var(source, &[], Some(("QUORATE_KILL_AT", failpoint)));
            await_groups(cluster, 2);
            let id = start_move(cluster, target, &format!("1000 7000 TO {group}"));
            cluster.expect_failure(source, "");
            cluster.kill(target);
            cluster.start(source, &[]);
            cluster.start(target, &[]);
            await_phase(cluster, target, id, "done");
            load.await_more_writes();
        }
    });
    await_groups(&cluster, 2);
    let count = |node| cluster.connect(node).run("KEYS key:*").elements().len();
    assert_eq!(count(low) + count(high), 2000);
}

#[test]
fn one_group_becomes_three_and_then_one_again_under_kills() {
    let mut cluster = Cluster::on_loopback(7, 1, &[]);
    cluster.bootstrap(3);
    fill(&mut cluster.connect(0), 5000);
    split_off(&mut cluster, 3..6, 14_000);
    split_off(&mut cluster, 6..7, 13_000);
    run_under_write_load(&mut cluster, |cluster, load| {
        expect_exit(
            &rebalance(cluster, ""),
            0,
            &["from group 0 to group 13000", "Add --yes"],
        );
        expect_exit(&rebalance(cluster, "--yes"), 0, &["Done."]);
        for (slots, victims) in [
            ("0 2000 TO 14000", [1, 3]),
            ("14000 15000 TO 0", [2, 4]),
            ("500 1000 TO 13000", [0, 5]),
        ] {
            let id = start_move(cluster, 6, slots);
            victims.iter().for_each(|node| cluster.kill(*node));
            await_phase(cluster, 6, id, "done");
            victims.iter().for_each(|node| cluster.start(*node, &[]));
            await_groups(cluster, 3);
            load.await_more_writes();
        }
        expect_exit(
            &rebalance(cluster, "--drain 7"),
            1,
            &["the cluster has no group 7"],
        );
        expect_exit(
            &rebalance(cluster, "--drain 14000 --yes"),
            0,
            &["RAFT RETIRE 14000"],
        );
    });
    await_reply(&cluster, 0, "RAFT RETIRE 14000", "OK");
    for _ in 0..2 {
        expect_exit(
            &rebalance(&cluster, "--drain 13000 --yes"),
            0,
            &["RAFT RETIRE 13000"],
        );
    }
    await_reply(&cluster, 0, "RAFT RETIRE 13000", "OK");
    cluster.kill(1);
    cluster.start(1, &[]);
    for node in 0..3 {
        await_reply(
            &cluster,
            node,
            &format!("MSETNX {{a}}{node} 1 {{b}}{node} 2"),
            ":1",
        );
        let mut connection = cluster.connect(node);
        assert_eq!(connection.run("KEYS key:*").elements().len(), 5000);
        expect_replies(
            &mut connection,
            &[("SELECT 3", "OK"), ("SET a 1", "OK"), ("RENAME a b", "OK")],
        );
    }
    expect_exit(&rebalance(&cluster, "--drain 0"), 1, &["the only group"]);
}

#[test]
fn slots_that_move_away_and_back_get_a_new_scheduled_backup() {
    let backups = tempfile::tempdir().unwrap();
    let folder = backups.path();
    let mut cluster = Cluster::on_loopback(2, 1, &["--backup-dir", folder.to_str().unwrap()]);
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
    let mut restored = Cluster::on_loopback(1, 1, &[]);
    restore(&restored, 0, folder, &[]);
    restored.start(0, &[]);
    await_reply(&restored, 0, "GET {b}late", "1");
}
