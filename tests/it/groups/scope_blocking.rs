//! With `keyspace-scope cluster`, blocking commands work through any node, also with keys in several groups.
//! The keys `b` and `c` lie in the lower half of the slots, `a` and `d` in the upper.

use std::collections::BTreeSet;

use super::moves::{move_slots, two_groups};
use super::scope::{CLUSTER_SCOPE, expect_next};
use super::{add_learners, await_groups, await_reply, expect_replies, split_command};
use crate::kit::{Cluster, Connection, command, eventually, format_reply};

fn await_blocked_clients(cluster: &Cluster, node: usize, count: usize) {
    eventually(&format!("{count} blocked clients"), || {
        cluster.info_field(node, "clients", "blocked_clients") == count.to_string()
    });
}

fn send(connection: &mut Connection, line: &str) {
    connection
        .send(&command(&Vec::from_iter(line.split(' '))))
        .unwrap();
}

/// Blocks a new connection in each line, in order, on a node that has no other blocked clients.
fn block<const N: usize>(cluster: &Cluster, node: usize, lines: [&str; N]) -> [Connection; N] {
    std::array::from_fn(|index| {
        let mut connection = cluster.connect(node);
        send(&mut connection, lines[index]);
        await_blocked_clients(cluster, node, index + 1);
        connection
    })
}

/// A blocking command, the writes that end its wait, and the start of its reply.
const WAKEUPS: [(&str, &str, &str); 14] = [
    ("BLPOP a 0", "RPUSH a 1 2", "[a 1]"),
    ("BRPOP a b c d 0", "SET a x,ZADD b 1 m,RPUSH c 1 2", "[c 2]"),
    ("BLPOP b a 0", "RPUSH {a}new 1,RENAME {a}new a", "[a 1]"),
    (
        "BLMPOP 0 2 b a RIGHT COUNT 2",
        "MULTI,RPUSH a 1,RPUSH a 2 3,EXEC",
        "[a [3 2]]",
    ),
    (
        "BLMOVE a {a}2 LEFT RIGHT 0",
        "EVAL redis.call('rpush',KEYS[1],1) 1 a",
        "1",
    ),
    ("BRPOPLPUSH b {b}2 0", "RPUSH b 1", "1"),
    ("BZPOPMIN a b 0", "ZADD b 1 m 2 n", "[b m 1]"),
    ("BZPOPMAX b a 0", "ZADD a 1 m 2 n", "[a n 2]"),
    ("BZMPOP 0 3 a b d MIN", "ZADD d 1 m", "[d [[m 1]]]"),
    (
        "XREAD BLOCK 0 STREAMS {a}s {b}s $ $",
        "XADD {b}s 2 f v",
        "[[{b}s [[2-0 [f v]]]]]",
    ),
    (
        "XREADGROUP GROUP g c BLOCK 0 STREAMS {b}s {a}s > >",
        "XADD {a}s 2 f v",
        "[[{a}s [[2-0 [f v]]]]]",
    ),
    (
        "XREADGROUP GROUP g c BLOCK 0 STREAMS {b}s {a}s > >",
        "SET {a}s x",
        "-WRONGTYPE",
    ),
    (
        "XREADGROUP GROUP g c BLOCK 0 STREAMS {b}s {a}s > >",
        "FLUSHDB",
        "-NOGROUP",
    ),
    (
        "XREADGROUP GROUP g c BLOCK 0 CLAIM 50 STREAMS {b}s {a}s > >",
        "XCLAIM {a}s g other 0 1-0 FORCE",
        "[[{a}s [[1-0 [f v] :",
    ),
];

#[test]
fn every_blocking_command_waits_through_every_node() {
    let mut cluster = Cluster::on_loopback(4, CLUSTER_SCOPE).with_cores(&[1, 4, 2, 3]);
    two_groups(&mut cluster);
    for node in 0..4 {
        let mut writer = cluster.connect((node + 1) % 4);
        for (line, writes, expected) in WAKEUPS {
            let setup = "FLUSHALL,XADD {a}s 1 f v,XADD {b}s 1 f v,XGROUP CREATE {a}s g $,XGROUP CREATE {b}s g $";
            writer.pipeline(&Vec::from_iter(setup.split(','))).unwrap();
            let [mut waiting] = block(&cluster, node, [line]);
            // A client also counts as blocked while its probes are slow. This command follows them.
            cluster.connect(node).run("DBSIZE");
            let writes = if writes.starts_with("EVAL") {
                vec![writes]
            } else {
                writes.split(',').collect()
            };
            writer.pipeline(&writes).unwrap();
            expect_next(&mut waiting, &[expected]);
        }
    }

    let mut connection = cluster.connect(1);
    let lines =
        "SELECT 3,RPUSH d 1,RPUSH c 2,BLPOP a b c d 0,BLPOP a b c d 0,BLPOP a b c d 0.01,LLEN d";
    let replies = connection
        .pipeline(&Vec::from_iter(lines.split(',')))
        .unwrap();
    assert_eq!(
        Vec::from_iter(replies.iter().map(format_reply)).join(" "),
        "OK :1 :1 [c 2] [d 1] nil :0"
    );
    expect_replies(
        &mut connection,
        &[
            ("BLPOP a b soon", "-ERR timeout is not a float"),
            ("BLMPOP 0 2 a b UP", "-ERR syntax error"),
            ("BLMOVE a b LEFT LEFT 0", "-CROSSSLOT"),
            ("XADD a 1 f v", "1-0"),
            ("XADD b 2 f v", "2-0"),
            ("BLPOP c a 0", "-WRONGTYPE"),
            ("XREAD BLOCK 0 STREAMS a b 0 x", "-ERR Invalid stream ID"),
            ("XREAD STREAMS a b $ $", "nil"),
            (
                "XREAD STREAMS a c b 0 0 +",
                "[[a [[1-0 [f v]]]] [b [[2-0 [f v]]]]]",
            ),
            ("XGROUP CREATE a g 0", "OK"),
            ("XREADGROUP GROUP g c STREAMS a b > >", "-NOGROUP"),
            ("XGROUP CREATE b g 0", "OK"),
            (
                "XREADGROUP GROUP g c STREAMS a b -1 0",
                "-ERR Invalid stream ID",
            ),
            ("XREAD STREAMS a b c 0 0", "-ERR Unbalanced"),
            (&format!("BLPOP {}0.01", "c d ".repeat(500)), "nil"),
            (
                &format!("BLPOP {}0", "c d ".repeat(5001)),
                "-ERR too many keys",
            ),
            (
                &format!(
                    "XREADGROUP GROUP g {} STREAMS{}{}",
                    "c".repeat(1 << 20),
                    " a b".repeat(9),
                    " > >".repeat(9)
                ),
                "-ERR too many keys",
            ),
            ("HELLO 3", "["),
            (
                "XREADGROUP GROUP g c BLOCK 0 STREAMS a b > >",
                "[a [[1-0 [f v]]] b [[2-0 [f v]]]]",
            ),
            ("WAIT 1 0", ":1"),
        ],
    );
}

#[test]
fn waiters_are_served_in_order_and_not_after_their_waits_have_ended() {
    let mut cluster = Cluster::on_loopback(2, CLUSTER_SCOPE).with_cores(&[3]);
    let [low, high] = two_groups(&mut cluster);
    let (mut admin, mut writer) = (cluster.connect(low), cluster.connect(high));
    let [mut first, gone, mut second, mut third] = block(
        &cluster,
        low,
        [
            "BLPOP b a 0",
            "BLMOVE a {a}2 LEFT LEFT 0",
            "BLPOP a 0",
            "BLPOP a c 100",
        ],
    );
    assert_eq!(
        cluster.info_field(low, "clients", "total_blocking_keys"),
        "3"
    );
    drop(gone);
    await_blocked_clients(&cluster, low, 3);
    writer.run("RPUSH a 1 2 3 4");
    for (waiting, expected) in [
        (&mut first, "[a 1]"),
        (&mut second, "[a 2]"),
        (&mut third, "[a 3]"),
    ] {
        expect_next(waiting, &[expected]);
    }
    expect_replies(&mut writer, &[("LPOP a 9", "[4]")]);

    admin.run("ACL SETUSER worker on nopass +@all ~*");
    first.run("AUTH worker x");
    let id = first.run("CLIENT ID").int();
    for (line, result, expected) in [
        (format!("CLIENT UNBLOCK {id}"), ":1", "nil"),
        (format!("CLIENT UNBLOCK {id} ERROR"), ":1", "-UNBLOCKED"),
        ("ACL SETUSER worker resetkeys ~b".into(), "OK", "-NOPERM"),
    ] {
        send(&mut first, "BLPOP b a 0");
        await_blocked_clients(&cluster, low, 1);
        expect_replies(&mut admin, &[(&line, result)]);
        expect_next(&mut first, &[expected]);
    }

    // An idle worker writes nothing to the log.
    expect_replies(&mut second, &[("BRPOP a 0.01", "nil")]);
    let attempts = || cluster.info_field(high, "commandstats", "cmdstat_brpop");
    let before = attempts();
    expect_replies(
        &mut second,
        &[("BRPOP a 0.01", "nil"), ("BRPOP a d 0.01", "nil")],
    );
    assert!(
        before.starts_with("calls=1,") && attempts() == before,
        "{before}"
    );

    let mut crowd = Vec::from_iter((0..200).map(|_| cluster.connect(low)));
    crowd.iter_mut().for_each(|one| send(one, "BLPOP b a 0"));
    await_blocked_clients(&cluster, low, crowd.len());
    admin.run("CLIENT PAUSE 100000 WRITE");
    let pushed = Vec::from_iter((0..201).map(|job| job.to_string())).join(" ");
    send(&mut writer, &format!("RPUSH a {pushed}"));
    expect_replies(&mut admin, &[("LLEN a", ":0"), ("CLIENT UNPAUSE", "OK")]);
    assert_eq!(writer.reply().unwrap().int(), 201);
    let jobs = BTreeSet::from_iter(
        crowd
            .iter_mut()
            .map(|one| format_reply(&one.reply().unwrap())),
    );
    assert_eq!((jobs.len(), writer.run("LLEN a").int()), (200, 1));
}

#[test]
fn clients_stay_blocked_through_a_split_a_move_and_an_outage() {
    let mut cluster = Cluster::on_loopback(
        2,
        &["--keyspace-scope", "cluster", "--no-quorum-timeout", "1000"],
    )
    .with_cores(&[2]);
    cluster.bootstrap(1);
    add_learners(&mut cluster, 1..2);
    let mut writer = cluster.connect(0);
    writer.run("XADD {a}s 1 f v");
    let [mut split, mut moved, mut spanning, mut reader] = block(
        &cluster,
        0,
        [
            "BLPOP a 0",
            "BLPOP b 0",
            "BLPOP d c 0",
            "XREAD BLOCK 0 STREAMS {a}s $",
        ],
    );
    let [mut on_learner] = block(&cluster, 1, ["BLPOP {c}2 0"]);
    await_reply(
        &cluster,
        0,
        &split_command(&cluster, 1..2, "SLOT 8192"),
        "OK",
    );
    await_groups(&cluster, 2);
    writer.run("SET b text");
    move_slots(&cluster, 0, "3000 3999 TO 8192");
    writer.run("DEL b");
    writer.run("RPUSH {c}2 0");
    expect_next(&mut on_learner, &["[{c}2 0]"]);

    cluster.kill(1);
    writer.run("RPUSH c 1 2");
    expect_next(&mut spanning, &["[c 1]"]);
    writer.run("XGROUP CREATE {c}s g 0 MKSTREAM");
    let during_outage = [
        (
            "XREADGROUP GROUP g c BLOCK 10 STREAMS {c}s d 0 0",
            "-CLUSTERDOWN",
        ),
        ("BLPOP d c 0", "[c 2]"),
        ("BLPOP d 0.01", "-CLUSTERDOWN"),
        ("XREAD BLOCK 10 STREAMS d 0", "-CLUSTERDOWN"),
        ("XREAD BLOCK 0 STREAMS d $", "-CLUSTERDOWN"),
    ];
    std::thread::scope(|scope| {
        for exchange in during_outage {
            let mut connection = cluster.connect(0);
            scope.spawn(move || expect_replies(&mut connection, &[exchange]));
        }
    });
    send(&mut spanning, "BLPOP d 0");
    await_blocked_clients(&cluster, 0, 4);

    cluster.start(1, &[]);
    await_groups(&cluster, 2);
    cluster
        .connect(1)
        .pipeline(&["RPUSH a 3", "RPUSH b 4", "RPUSH d 5", "XADD {a}s 2 f v"])
        .unwrap();
    expect_next(&mut split, &["[a 3]"]);
    expect_next(&mut moved, &["[b 4]"]);
    expect_next(&mut spanning, &["[d 5]"]);
    expect_next(&mut reader, &["[[{a}s [[2-0 [f v]]]]]"]);
}

#[test]
fn a_client_that_leaves_while_a_group_is_silent_takes_nothing() {
    let mut cluster = Cluster::on_loopback(2, CLUSTER_SCOPE);
    let [low, high] = two_groups(&mut cluster);
    let mut admin = cluster.connect(low);
    admin
        .pipeline(&[
            "RPUSH a job",
            "XGROUP CREATE b g 0 MKSTREAM",
            "XGROUP CREATE d g 0 MKSTREAM",
        ])
        .unwrap();
    cluster.pause(high);
    let leaving = block(
        &cluster,
        low,
        [
            "BLPOP a 0",
            "XREADGROUP GROUP g c NOACK BLOCK 0 STREAMS b d > >",
        ],
    );
    drop(leaving);
    await_blocked_clients(&cluster, low, 0);
    admin.run("XADD b 1 f v");
    cluster.resume(high);
    eventually("the element is put back", || {
        cluster
            .connect(high)
            .run("INFO commandstats")
            .text()
            .contains("cmdstat_lpush")
    });
    expect_replies(
        &mut admin,
        &[
            ("LRANGE a 0 -1", "[job]"),
            ("XREADGROUP GROUP g other STREAMS b >", "[[b [[1-0"),
        ],
    );
}
