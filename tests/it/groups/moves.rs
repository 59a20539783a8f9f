//! `RAFT MOVE` under load, with crashes, and when it is refused.

use super::splits::run_under_write_load;
use super::{
    await_groups, await_reply, back_up, bootstrap_groups, dbsize, expect_exit, expect_replies,
    group_nodes, recover, restore, run_in_group,
};
use crate::kit::{Cluster, Connection, eventually, format_reply, program};

/// Starts groups 0 and 8192. Returns a node of each.
pub fn two_groups(cluster: &mut Cluster) -> [usize; 2] {
    bootstrap_groups(cluster, 2, |node| format!("zone{node}"));
    [0, 8192].map(|group| group_nodes(cluster, group)[0])
}

pub fn fill(connection: &mut Connection, count: usize) {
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

pub fn start_move(cluster: &Cluster, node: usize, arguments: &str) -> i64 {
    let reply = cluster.connect(node).run(&format!("RAFT MOVE {arguments}"));
    assert!(!reply.is_error(""), "{arguments}: {reply:?}");
    reply.int()
}

pub fn await_phase(cluster: &Cluster, node: usize, id: i64, phase: &str) {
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

#[test]
fn everything_about_a_key_moves_and_survives_a_restart() {
    let mut cluster = Cluster::on_loopback(2, &[]).with_cores(&[3, 2]);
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

    move_slots(&cluster, high, "3000 3999 TO 8192");
    assert_eq!(connection.pipeline(&reads).unwrap(), before);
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
    let mut restored = Cluster::on_loopback(1, &[]);
    restore(&restored, 0, &folder, &[]);
    restored.start(0, &[]);
    await_reply(&restored, 0, "DBSIZE", ":5006");
}

#[test]
fn a_move_is_refused_with_its_reason_and_can_be_aborted() {
    let mut cluster = Cluster::on_loopback(2, &[]);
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
    let mut cluster = Cluster::on_loopback(4, &[]).with_cores(&[2, 1, 3, 1]);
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
    let mut cluster = Cluster::on_loopback(2, &[]);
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
    let count = |node| {
        run_in_group(&cluster, node, "KEYS key:*")
            .unwrap()
            .elements()
            .len()
    };
    assert_eq!(count(low) + count(high), 2000);
}

#[test]
fn a_recovery_warns_of_slots_that_came_by_a_move() {
    let mut cluster = Cluster::on_loopback(4, &[]);
    let [low, high] = two_groups(&mut cluster);
    move_slots(&cluster, low, "100 199 TO 8192");
    for node in group_nodes(&cluster, 8192) {
        cluster.kill(node);
    }
    let lines = ["Slots 100-199 came to it by moves.", "Nothing was changed."];
    expect_exit(&recover(&mut cluster, high, ""), 0, &lines);
}

#[test]
fn a_node_that_has_just_restarted_starts_a_move() {
    let mut cluster = Cluster::on_loopback(2, &[]);
    let [low, high] = two_groups(&mut cluster);
    for slot in 0..4 {
        cluster.kill(high);
        cluster.start(high, &[]);
        let id = cluster.poll_until_some("the move starts", |cluster| {
            let reply = cluster.try_run(high, &format!("RAFT MOVE {slot} {slot} TO 8192"))?;
            assert!(!reply.is_error("ERR"), "{reply:?}");
            (!reply.is_error("")).then(|| reply.int())
        });
        await_phase(&cluster, low, id, "done");
    }
}
