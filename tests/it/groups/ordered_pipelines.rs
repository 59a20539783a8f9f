//! With `ordered-pipelines`, a connection's commands take effect in its order. Of three groups, the keys `b`,
//! `c` and `a` are in the first, the second and the third.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use rand::SeedableRng;
use rand::rngs::StdRng;

use super::moves::move_slots;
use super::scope_transactions::{PATIENT, random_line, three_groups, under_load};
use super::{add_learners, await_reply, expect_replies, split_command};
use crate::cluster::refusals::{QUEUEING_NODE, check_write_behind_refusal};
use crate::kit::{Cluster, Connection, Server, TEST_TIMEOUT, eventually, format_reply};

fn start(nodes: usize) -> (Cluster, [usize; 3]) {
    let mut cluster = Cluster::on_loopback(nodes, PATIENT).with_cores(&[1, 4, 2]);
    let nodes = three_groups(&mut cluster);
    (cluster, nodes)
}

#[test]
fn a_worker_finds_the_data_of_each_job_that_it_pops() {
    let (mut cluster, [first, second, third]) = start(3);
    let (next_job, data) = (AtomicU64::new(0), "x".repeat(20_000));
    let produce = |connection: &mut Connection| {
        let mut lines = Vec::new();
        for _ in 0..1 + next_job.load(Relaxed) % 4 {
            let job = next_job.fetch_add(1, Relaxed);
            let (key, push) = (format!("job:{job}"), format!("RPUSH {{b}}queue {job}"));
            match job % 7 {
                0 => lines.push(format!(
                    "EVAL return(redis.call('set',KEYS[1],ARGV[1])) 1 {key} {data}"
                )),
                1 => lines.extend(["MULTI".into(), format!("SET {key} {data}"), "EXEC".into()]),
                2 => lines.push(format!("WITH ONCE {{{key}}}receipt 60000 SET {key} {data}")),
                3 => lines.push(format!("MSET {key} {data} c {job}")),
                4 => lines.extend([
                    format!("SET {key} {data}"),
                    "GET a".into(),
                    "LPOP {c}empty".into(),
                ]),
                _ => lines.push(format!("SET {key} {data}")),
            }
            match job % 3 {
                0 => lines.extend(["MULTI".into(), push, "EXEC".into()]),
                _ => lines.push(push),
            }
        }
        let replies = connection.pipeline(&lines).unwrap();
        assert!(
            !replies.iter().any(|reply| reply.is_error("")),
            "{replies:?}"
        );
        std::thread::sleep(std::time::Duration::from_millis(20));
        Some(())
    };
    under_load(&mut cluster, &[first, second], produce, |cluster, _| {
        let (mut worker, mut reader) = (cluster.connect(first), cluster.connect(third));
        std::thread::scope(|scope| {
            scope.spawn(|| {
                for _ in 0..200 {
                    let job = worker.run("BLPOP {b}queue 0").elements()[1].text();
                    assert_eq!(
                        reader.run(&format!("EXISTS job:{job}")).int(),
                        1,
                        "job {job}"
                    );
                }
            });
            move_slots(cluster, first, "3000 4000 TO 10922");
        });
    });
}

#[test]
fn replies_equal_those_of_a_single_node() {
    const LINES: &[&str] = &[
        "SET @ 1",
        "SET @ x NX",
        "INCR @",
        "APPEND @ 2",
        "GET @",
        "DEL @",
        "MSET @ 1 @ 2",
        "MSETNX @ 1 @ 2",
        "MGET @ @ @",
        "HSET {@}h f 1.5",
        "HGETALL {@}h",
        "RPUSH {@}l x y",
        "LPOP {@}l",
        "BLPOP {@}none 0.001",
        "SELECT 0",
        "SELECT 1",
        "PING",
        "WITH DURABILITY low INCR @",
        "EVAL return(redis.call('append',KEYS[1],'3')) 1 @",
        "EVALSHA ffffffffffffffffffffffffffffffffffffffff 1 @",
    ];
    let (cluster, _) = start(6);
    let (reference, mut rng) = (Server::start(&[]), StdRng::seed_from_u64(1));
    for node in 0..6 {
        let mut lines = vec![format!("HELLO {}", 2 + node % 2)];
        lines.extend((0..150).map(|_| random_line(&mut rng, LINES)));
        lines.extend((0..1500).map(|_| random_line(&mut rng, &LINES[..7])));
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
}

#[test]
fn a_full_group_refuses_only_its_own_writes() {
    let (cluster, [first, _, third]) = start(3);
    await_reply(&cluster, third, "CONFIG SET maxmemory 1", "OK");
    await_reply(&cluster, first, "SET a 1", "-OOM");
    let mut connection = cluster.connect(first);
    let replies = connection
        .pipeline(&["INCR b", "INCR c", "INCR a", "INCR b", "DEL a"])
        .unwrap();
    let replies = Vec::from_iter(
        replies
            .iter()
            .map(|reply| format_reply(reply)[..2].to_string()),
    );
    assert_eq!(replies, [":1", ":1", "-O", ":2", ":0"]);
    expect_replies(&mut connection, &[("MGET b c", "[2 1]")]);
}

#[test]
fn no_write_that_is_queued_for_another_group_passes_a_refused_one() {
    let mut cluster = Cluster::on_loopback(3, QUEUEING_NODE);
    let [first, _, third] = three_groups(&mut cluster);
    cluster.kill(third);
    await_reply(&cluster, first, "GET a", "-CLUSTERDOWN");
    check_write_behind_refusal(&mut cluster, first, |cluster| cluster.start(third, &[]));
}

#[test]
fn no_write_passes_a_refused_one() {
    let mut cluster = Cluster::on_loopback(3, &["--no-quorum-timeout", "1000"]);
    let [first, _, third] = three_groups(&mut cluster);
    cluster.kill(third);
    await_reply(&cluster, first, "GET a", "-CLUSTERDOWN");
    let mut connection = cluster.connect(first);
    for lines in [
        &["SET a job", "RPUSH b 7", "PUBLISH channel 7"][..],
        &["SET a job", "GET c", "MULTI", "RPUSH b 7", "EXEC"],
        &[
            "SET a job",
            "EVAL return(redis.call('rpush',KEYS[1],7)) 1 b",
        ],
        &["SET c 1", "SET c2 1", "SET a job", "RPUSH b 7"],
    ] {
        let replies = connection.pipeline(lines).unwrap();
        let last = replies.last().unwrap();
        assert!(last.is_error("CLUSTERDOWN"), "{lines:?}: {replies:?}");
        // A write that the client sends after it has seen the refusal runs.
        expect_replies(&mut connection, &[("RPUSH b 1", ":1"), ("LPOP b", "1")]);
    }
}

/// Increments a key of `client` at each of `tags`.
fn increments(client: usize, tags: &str) -> Vec<String> {
    let increment = |tag| format!("INCR {{{tag}}}{client}");
    tags.chars().map(increment).collect()
}

#[test]
fn each_connection_of_a_shared_transaction_gets_its_own_replies() {
    let (cluster, [first, ..]) = start(3);
    std::thread::scope(|scope| {
        for client in 0..12 {
            let mut connection = cluster.connect(first);
            scope.spawn(move || {
                connection.run(&format!("HELLO {}", 2 + client % 2));
                connection.run(&format!("SELECT {}", client % 3));
                let step = client + 1;
                let mut lines = Vec::from_iter(
                    ["a", "b", "c", "a"].map(|tag| format!("INCRBY {{{tag}}}{client} {step}")),
                );
                lines.push(format!("HINCRBY {{b}}{client} field 1"));
                for round in 1..=40 {
                    let replies = connection.pipeline(&lines).unwrap();
                    let counts = Vec::from_iter(replies[..4].iter().map(|reply| reply.int()));
                    let expected = [2 * round - 1, round, round, 2 * round];
                    assert_eq!(counts, expected.map(|count| count * step));
                    assert!(replies[4].is_error("WRONGTYPE"), "{replies:?}");
                }
            });
        }
    });
}

#[test]
fn a_shared_transaction_waits_only_for_its_own_groups_and_drops_only_abandoned_writes() {
    let mut cluster = Cluster::on_loopback(3, &["--no-quorum-timeout", "60000"]);
    let [first, _, third] = three_groups(&mut cluster);
    let pipelines =
        [(0, "abcab"), (1, "abcab"), (2, "fgfgf")].map(|(client, tags)| increments(client, tags));
    // After one scattered pipeline, all commands of the next go to the coordinator.
    let [mut patient, mut impatient, mut unaffected] = pipelines.each_ref().map(|lines| {
        let mut connection = cluster.connect(first);
        connection.pipeline(lines).unwrap();
        connection
    });
    cluster.kill(third);
    cluster.pause(first);
    for (connection, lines) in [&mut patient, &mut impatient, &mut unaffected]
        .into_iter()
        .zip(&pipelines)
    {
        let request = lines.join("\r\n") + "\r\n";
        connection.send(request.as_bytes()).unwrap();
    }
    cluster.resume(first);
    let counts = |connection: &mut Connection| [(); 5].map(|()| connection.reply().unwrap().int());
    assert_eq!(counts(&mut unaffected), [4, 3, 5, 4, 6]);

    std::thread::sleep(std::time::Duration::from_secs(2));
    drop(impatient);
    std::thread::sleep(std::time::Duration::from_millis(300));
    cluster.start(third, &[]);
    assert_eq!(counts(&mut patient), [3, 3, 2, 4, 4]);
    expect_replies(&mut patient, &[("MGET {a}1 {b}1 {c}1", "[2 2 1]")]);
}

#[test]
fn a_blocked_client_gets_its_push_from_a_pipeline_over_several_groups() {
    let (cluster, [first, ..]) = start(3);
    let (mut producer, mut waiter) = (cluster.connect(first), cluster.connect(first));
    let signal = ["RPUSH {b}signal go", "DEL {b}signal"];
    let scattered = ["SET a 1", "SET c 1", "SET a 2", "SET c 2"];
    for lines in [[&scattered[..], &signal].concat(), signal.to_vec()] {
        producer.pipeline(&scattered).unwrap();
        waiter.send(b"BLPOP {b}signal 10\r\n").unwrap();
        eventually("the client to block", || {
            cluster.info_field(first, "clients", "blocked_clients") == "1"
        });
        producer.pipeline(&lines).unwrap();
        assert_eq!(format_reply(&waiter.reply().unwrap()), "[{b}signal go]");
    }
}

#[test]
fn a_pipeline_keeps_its_order_through_the_first_split() {
    let mut cluster = Cluster::on_loopback(2, PATIENT).with_cores(&[2, 3]);
    cluster.bootstrap(1);
    add_learners(&mut cluster, 1..2);
    let (is_done, rounds) = (&AtomicBool::new(false), &AtomicU64::new(0));
    let count_up = |mut connection: Connection, client: usize| {
        let [a, b] = ["a", "b"].map(|tag| format!("{{{tag}}}{client}"));
        let lines = [
            format!("INCR {a}"),
            format!("INCR {b}"),
            format!("MGET {a} {b}"),
        ];
        let (lines, mut count) = (Vec::from_iter(lines.iter().cycle().take(30)), 0);
        let start = std::time::Instant::now();
        while !is_done.load(Relaxed) && start.elapsed() < 2 * TEST_TIMEOUT {
            for replies in connection.pipeline(&lines).unwrap().chunks(3) {
                count += 1;
                let replies = Vec::from_iter(replies.iter().map(format_reply));
                assert_eq!(
                    replies.join(" "),
                    format!(":{count} :{count} [{count} {count}]")
                );
            }
            rounds.fetch_add(1, Relaxed);
        }
    };
    std::thread::scope(|scope| {
        let clients = [0, 1, 2, 3].map(|client| {
            let connection = cluster.connect(client % 2);
            scope.spawn(move || count_up(connection, client))
        });
        let await_rounds = || {
            let enough = rounds.load(Relaxed) + 8;
            eventually("the clients make progress", || {
                rounds.load(Relaxed) >= enough || clients.iter().any(|one| one.is_finished())
            });
        };
        await_rounds();
        await_reply(
            &cluster,
            0,
            &split_command(&cluster, 1..2, "SLOT 8192 FORCE"),
            "OK",
        );
        await_rounds();
        is_done.store(true, Relaxed);
    });
}
