//! With `keyspace-scope cluster`, commands and transactions over several slots are atomic. Of three groups, the keys
//! `b`, `c` and `a` are in the first, the second and the third.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::moves::{await_phase, move_slots, start_move, two_groups};
use super::scope::{CLUSTER_SCOPE, expect_next};
use super::{await_groups, await_reply, bootstrap_groups, expect_replies, group_nodes};
use crate::kit::{Cluster, Connection, Server, TEST_TIMEOUT, Value, eventually, format_reply};

pub(super) const GROUPS: [u16; 3] = [0, 5461, 10922];

/// For tests that wait for locks, which a busy machine holds for longer.
pub(super) const PATIENT: &[&str] = &[
    "--keyspace-scope",
    "cluster",
    "--no-quorum-timeout",
    "20000",
];

pub(super) fn three_groups(cluster: &mut Cluster) -> [usize; 3] {
    bootstrap_groups(cluster, 3, |node| format!("zone{node}"));
    GROUPS.map(|group| group_nodes(cluster, group)[0])
}

fn await_field(cluster: &Cluster, node: usize, name: &str, value: &str) {
    eventually(&format!("{name} is {value}"), || {
        cluster.info_field(node, "cluster", name) == value
    });
}

/// Runs `lines` in a transaction, and returns the formatted reply to `EXEC`.
pub(super) fn exec(connection: &mut Connection, lines: &[&str]) -> String {
    let replies = connection.pipeline(&[&["MULTI"], lines, &["EXEC"]].concat());
    format_reply(replies.unwrap().last().unwrap())
}

/// Replaces each `@` in a random template with a random key.
pub(super) fn random_line(rng: &mut StdRng, templates: &[&str]) -> String {
    let (template, mut line) = (
        templates[rng.random_range(0..templates.len())],
        String::new(),
    );
    line.extend(template.chars().map(|one| {
        if one == '@' {
            rng.random_range('a'..='h')
        } else {
            one
        }
    }));
    line
}

#[test]
fn replies_equal_those_of_a_single_node() {
    const QUEUED: &[&str] = &[
        "MGET @ @ @ @",
        "JSON.SET @ $ [1,[2]]",
        "JSON.MGET @ @ @ $[1]",
        "JSON.MGET @ @ $[",
        "MSET @ 1 @ 2 @ x",
        "MSET @ 1 @",
        "DEL @ @ @",
        "UNLINK @ @",
        "EXISTS @ @ @",
        "TOUCH @ @",
        "INCR @",
        "GET @",
        "HSET @ f 1",
        "HGETALL @",
        "RPUSH @ x",
        "PING",
        "PUBLISH @ 1",
        "SELECT 0",
        "SELECT 1",
        "EVAL return(redis.call('exists',KEYS[1])) 1 @",
    ];
    const OTHERS: &[&str] = &["MSETNX @ 1 @ 2", "MSETNX @ 1 @", "WATCH @ @ @"];
    let mut cluster = Cluster::on_loopback(6, CLUSTER_SCOPE).with_cores(&[1, 4, 2, 3, 1, 2]);
    three_groups(&mut cluster);
    let (reference, mut rng) = (Server::start(&[]), StdRng::seed_from_u64(1));
    for node in 0..6 {
        let mut lines = vec![format!("HELLO {}", 2 + node % 2)];
        for _ in 0..20 {
            lines.extend([QUEUED, OTHERS].map(|templates| random_line(&mut rng, templates)));
            lines.extend([random_line(&mut rng, QUEUED), "MULTI".into()]);
            lines.extend((0..rng.random_range(0..5)).map(|_| random_line(&mut rng, QUEUED)));
            lines.push("EXEC".into());
            let repeated = [QUEUED[rng.random_range(0..7)]];
            lines.extend((0..4).map(|_| random_line(&mut rng, &repeated)));
        }
        let [actual, expected] = [
            cluster.connect(node),
            Connection::open(reference.port(), TEST_TIMEOUT).unwrap(),
        ]
        .map(|mut one| one.pipeline(&lines).unwrap());
        for at in 1..lines.len() {
            assert_eq!(
                actual[at],
                expected[at],
                "{:?}",
                &lines[at.saturating_sub(8)..=at]
            );
        }
    }

    let mut connection = cluster.connect(0);
    let keys = Vec::from_iter((0..10_000).map(|number| format!("key:{number}")));
    let pairs = String::from_iter(keys.iter().map(|key| format!(" {key} {key}")));
    assert_eq!(connection.run(&format!("MSETNX{pairs}")).int(), 1);

    let replies = connection
        .pipeline(&["MSET a 1 b 1", "MSET a 2 c 2", "WAIT 1 0"])
        .unwrap();
    assert_eq!(replies[2].int(), 1);
    let values = connection.run(&format!("MGET {}", keys.join(" ")));
    assert!(Vec::from_iter(values.elements().iter().map(Value::text)) == keys);
    for node in 0..6 {
        await_field(&cluster, node, "cluster_transaction_decisions", "0");
    }
}

#[test]
fn a_refusal_by_any_group_leaves_all_unchanged() {
    let mut cluster = Cluster::on_loopback(3, CLUSTER_SCOPE).with_cores(&[2]);
    let nodes = three_groups(&mut cluster);
    let mut connection = cluster.connect(nodes[1]);
    for line in [
        "RENAME a b",
        "SUNIONSTORE a b",
        "EVAL return 2 a b",
        "WITH ONCE {a}r 1000 MSET a 1 b 1",
    ] {
        let reply = format_reply(&connection.run(line));
        assert!(
            reply.starts_with("-CROSSSLOT") && reply.contains("hash tag"),
            "{line}: {reply}"
        );
    }
    for line in ["RENAME a b", "MSETNX a 1 b 1"] {
        assert!(exec(&mut connection, &["SET c 1", line]).starts_with("-EXECABORT"));
    }
    for node in nodes {
        let key = ["b", "c", "a"][nodes.iter().position(|one| *one == node).unwrap()];
        await_reply(&cluster, node, "CONFIG SET maxmemory 1", "OK");
        await_reply(&cluster, node, &format!("SET {{{key}}}probe 1"), "-OOM");
        expect_replies(
            &mut connection,
            &[("MSET a 1 b 1 c 1", "-OOM"), ("DEL a b c", ":0")],
        );
        assert!(
            exec(&mut connection, &["SET a 1", "SET b 1", "SET c 1"]).starts_with("-EXECABORT")
        );
        await_reply(&cluster, node, "CONFIG SET maxmemory 0", "OK");
        await_reply(&cluster, node, &format!("SET {{{key}}}probe 1"), "OK");
    }
    expect_replies(
        &mut connection,
        &[
            ("EXISTS a b c", ":0"),
            ("CONFIG SET keyspace-scope group", "OK"),
            ("MGET a b", "-CROSSSLOT"),
            ("WATCH a b", "-CROSSSLOT"),
        ],
    );
    assert!(exec(&mut connection, &["SET a 1", "SET b 1"]).starts_with("-CROSSSLOT"));
}

#[test]
fn tracking_blocked_clients_and_cached_scripts_cover_every_part() {
    let mut cluster = Cluster::on_loopback(2, CLUSTER_SCOPE).with_cores(&[4]);
    let [low, high] = two_groups(&mut cluster);
    let (mut reader, mut writer) = (cluster.connect(low), cluster.connect(high));
    reader.pipeline(&["HELLO 3", "CLIENT TRACKING ON"]).unwrap();
    for key in ["a", "b"] {
        reader.run("MGET a b");
        expect_replies(&mut writer, &[(&format!("MSET {key} 1 c 1 d 1"), "OK")]);
        assert_eq!(
            reader.reply().unwrap().elements()[1].elements()[0].text(),
            key
        );
    }
    for (key, other, node) in [
        ("{a}q", "b", low),
        ("{a}q", "d", low),
        ("{b}q", "a", high),
        ("{b}q", "c", high),
    ] {
        for watch in ["UNWATCH", &format!("WATCH {other}")] {
            let mut blocked = cluster.connect(node);
            blocked
                .send(format!("BLPOP {key} 0\r\n").as_bytes())
                .unwrap();
            eventually("the client is blocked", || {
                cluster.info_field(node, "clients", "blocked_clients") == "1"
            });
            writer.run(watch);
            assert_eq!(
                exec(
                    &mut writer,
                    &[&format!("SET {other} 1"), &format!("RPUSH {key} job")]
                ),
                "[OK :1]"
            );
            expect_next(&mut blocked, &[&format!("[{key} job]")]);
        }
    }
    let script = "return(redis.sha1hex(ARGV[1]))";
    let sha = writer.run(&format!("EVAL {script} 1 a {script}")).text();
    let calls = ["a", "b"].map(|key| format!("EVALSHA {sha} 1 {key} {script}"));
    assert_eq!(
        exec(&mut writer, &[&calls[0], &calls[1]])
            .matches(&sha)
            .count(),
        2
    );
}

/// Sends a transaction through `coordinator`, which dies at `failpoint`.
pub(super) fn crash_during(
    cluster: &mut Cluster,
    coordinator: usize,
    failpoint: &'static str,
    lines: &[&str],
) {
    let groups = cluster.info_field(coordinator, "cluster", "cluster_groups");
    cluster.kill(coordinator);
    cluster.start_with_env_var(coordinator, &[], Some(("QUORATE_KILL_AT", failpoint)));
    await_groups(cluster, groups.parse().unwrap());
    assert!(
        cluster
            .connect(coordinator)
            .pipeline(&[&["MULTI"], lines, &["EXEC"]].concat())
            .is_err()
    );
    cluster.expect_failure(coordinator, "");
}

#[test]
fn locks_end_without_their_coordinator() {
    let mut cluster = Cluster::on_loopback(3, PATIENT).with_cores(&[2]);
    let [first, second, _] = three_groups(&mut cluster);
    let (mut connection, mut blocked) = (cluster.connect(first), cluster.connect(first));
    blocked.send(b"BLPOP {b}jobs 0\r\n").unwrap();
    for (failpoint, count) in [
        ("transaction-prepared", ":0"),
        ("transaction-decided", ":1"),
    ] {
        crash_during(
            &mut cluster,
            second,
            failpoint,
            &["INCR a", "INCR b", &format!("RPUSH {{b}}jobs {count}")],
        );
        expect_replies(&mut connection, &[("EXISTS a", count), ("EXISTS b", count)]);
        cluster.start(second, &[]);
        await_groups(&cluster, 3);
    }
    assert_eq!(blocked.reply().unwrap().elements()[1].text(), ":1");
}

#[test]
fn a_lock_outlasts_an_outage_of_its_decider_a_checkpoint_and_a_restart() {
    let mut cluster = Cluster::on_loopback(3, CLUSTER_SCOPE).with_cores(&[2]);
    let [first, second, third] = three_groups(&mut cluster);
    await_reply(&cluster, first, "SET b 5 PX 600000", "OK");
    crash_during(
        &mut cluster,
        third,
        "transaction-decided",
        &["INCR a", "INCR b"],
    );
    await_reply(&cluster, first, "SAVE", "OK");
    cluster.kill(first);
    cluster.start(first, &[]);
    await_field(&cluster, first, "cluster_locked_slots", "1");
    await_reply(&cluster, first, "MSET f 1 c 1", "OK");
    let id = start_move(&cluster, first, "3300 3300 TO 5461");

    let requests = [
        (first, "GET b"),
        (first, "WITH CONSISTENCY bounded 1000 GET b"),
        (first, "SET {b}x 1"),
        (second, "INCR b"),
        (second, "MGET b c"),
        (first, "DEL b f"),
    ];
    let waiting = requests.map(|(node, line)| {
        let mut connection = cluster.connect(node);
        connection.send(format!("{line}\r\n").as_bytes()).unwrap();
        connection
    });
    let mut connection = cluster.connect(first);
    assert_eq!(connection.run("WITH CONSISTENCY stale GET b").text(), "5");
    connection
        .send(b"MSET f 2 a 2\r\nMSET {f}1 3 c 3\r\nINCR f\r\n")
        .unwrap();
    expect_next(&mut connection, &["-CLUSTERDOWN"; 3]);
    expect_replies(
        &mut connection,
        &[("MSET {f}1 3 c 3", "OK"), ("INCR f", ":2")],
    );
    for mut connection in waiting {
        expect_next(
            &mut connection,
            &["-TRYAGAIN the command has not run: a transaction"],
        );
    }
    await_phase(&cluster, first, id, "waiting");

    cluster.start(third, &[]);
    await_phase(&cluster, first, id, "done");
    expect_replies(
        &mut connection,
        &[("INCR a", ":2"), ("INCR b", ":7"), ("EXISTS {b}x", ":0")],
    );
    move_slots(&cluster, first, "10922 16383 TO 0");
    await_reply(&cluster, first, "RAFT RETIRE 10922", "OK");
}

#[test]
fn locks_end_while_a_voter_is_down_under_min_durability_all() {
    let mut cluster =
        Cluster::on_loopback(6, &[CLUSTER_SCOPE, &["--min-durability", "all"]].concat());
    let [low, _] = two_groups(&mut cluster);
    let coordinator = cluster.poll_until_some("a follower", |cluster| {
        group_nodes(cluster, 8192)
            .into_iter()
            .find(|node| cluster.raft_field(*node, "raft_role") == "follower")
    });
    crash_during(
        &mut cluster,
        coordinator,
        "transaction-prepared",
        &["INCR a", "INCR b"],
    );
    await_reply(&cluster, low, "EXISTS a b", ":0");
}

/// Repeats `step` on a connection to each of `nodes` while `body` runs. `body` gets a function that waits for more
/// successful steps of every connection.
pub(super) fn under_load(
    cluster: &mut Cluster,
    nodes: &[usize],
    step: impl Fn(&mut Connection) -> Option<()> + Sync,
    body: impl FnOnce(&mut Cluster, &dyn Fn()),
) {
    let running = Arc::new(());
    let is_running = {
        let running = Arc::downgrade(&running);
        move || running.strong_count() > 0
    };
    let clients = Vec::from_iter(
        nodes
            .iter()
            .map(|node| (cluster.endpoint(*node), AtomicU64::new(0))),
    );

    std::thread::scope(|scope| {
        for (endpoint, count) in &clients {
            scope.spawn(|| {
                while is_running() {
                    if let Ok(mut connection) = endpoint.open(TEST_TIMEOUT) {
                        while is_running() && step(&mut connection).is_some() {
                            count.fetch_add(1, Relaxed);
                        }
                    }
                    std::thread::sleep(Duration::from_millis(20));
                }
            });
        }
        body(cluster, &|| {
            clients
                .iter()
                .for_each(|(_, count)| count.store(0, Relaxed));
            eventually("every client makes progress", || {
                clients.iter().all(|(_, count)| count.load(Relaxed) > 2)
            });
        });
        drop(running);
    });
}

#[test]
fn contended_locks_neither_reorder_nor_starve_other_commands() {
    let mut cluster = Cluster::on_loopback(4, PATIENT).with_cores(&[2, 1, 1, 4]);
    two_groups(&mut cluster);
    let step = |connection: &mut Connection| {
        let replies = connection
            .pipeline(&["MULTI", "INCR a", "INCR b", "EXEC", "MGET a b"])
            .unwrap();
        assert!(
            replies[3..]
                .iter()
                .all(|pair| pair.elements()[0] == pair.elements()[1]),
            "{replies:?}"
        );
        Some(())
    };
    under_load(
        &mut cluster,
        &[0, 1, 2, 3, 0, 1, 2, 3],
        step,
        |cluster, await_progress| {
            await_progress();
            for node in 0..4 {
                let mut connection = cluster.connect(node);
                for _ in 0..100 {
                    connection
                        .send(format!("RPUSH {{b}}{node} x\r\nLLEN {{b}}{node}\r\n").as_bytes())
                        .unwrap();
                    std::thread::sleep(Duration::from_millis(1));
                }
                for number in 2..202 {
                    assert_eq!(connection.reply().unwrap().int(), number / 2);
                }
                for _ in 0..5 {
                    let replies = connection
                        .pipeline(&["RPUSH {b}q old", "LSET {b}q 0 new", "BLPOP {b}q 0"])
                        .unwrap();
                    assert_eq!(format_reply(&replies[2]), "[{b}q new]");
                }
            }
            expect_replies(
                &mut cluster.connect(0),
                &[("SELECT 1", "OK"), ("FLUSHDB", "OK")],
            );
            move_slots(cluster, 0, "3000 4000 TO 8192");
            await_progress();
        },
    );
}

#[test]
fn accounts_keep_their_sum_while_leaders_are_killed() {
    let mut cluster = Cluster::on_loopback(9, CLUSTER_SCOPE);
    three_groups(&mut cluster);
    await_reply(&cluster, 0, "MSET a 0 b 0 c 0 d 0 e 0 f 0 g 0 h 0", "OK");
    let (acknowledged, sent) = (AtomicU64::new(0), AtomicU64::new(0));
    let step = |connection: &mut Connection| {
        let (amount, mut rng) = (
            sent.fetch_add(1, Relaxed),
            StdRng::seed_from_u64(rand::random()),
        );
        let [debit, credit] = ["DECRBY", "INCRBY"]
            .map(|name| random_line(&mut rng, &[&format!("{name} @ {amount}")]));
        let lines = [
            "MULTI",
            &debit,
            &credit,
            "INCR {a}transfers",
            "EXEC",
            "MGET a b c d e f g h",
        ];
        let replies = connection
            .pipeline(&lines)
            .ok()
            .filter(|replies| !replies.iter().any(|one| one.is_error("")))?;
        let balances = replies[5]
            .elements()
            .iter()
            .map(|one| one.text().parse::<i64>().unwrap());
        assert_eq!(balances.sum::<i64>(), 0, "{replies:?}");
        acknowledged.fetch_add(1, Relaxed);
        Some(())
    };
    under_load(
        &mut cluster,
        &Vec::from_iter(0..9),
        step,
        |cluster, await_progress| {
            await_progress();
            for group in GROUPS {
                let leader = cluster.poll_until_some("a leader", |cluster| {
                    group_nodes(cluster, group)
                        .into_iter()
                        .find(|node| cluster.raft_field(*node, "raft_role") == "leader")
                });
                cluster.kill(leader);
                cluster.start(leader, &[]);
                await_progress();
            }
        },
    );
    let transfers: u64 = cluster
        .connect(0)
        .run("GET {a}transfers")
        .text()
        .parse()
        .unwrap();
    assert!((acknowledged.into_inner()..=sent.into_inner()).contains(&transfers));
    (0..9).for_each(|node| await_field(&cluster, node, "cluster_locked_slots", "0"));
}
