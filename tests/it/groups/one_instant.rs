//! Blocking commands over several slots, `KEYS` and `DBSIZE` see all groups at one instant.
//! The keys `b` and `c` lie in the lower half of the slots, `a` and `d` in the upper.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use super::moves::{move_slots, two_groups};
use super::scope::expect_next;
use super::scope_transactions::{PATIENT, exec, under_load};
use super::{await_groups, expect_replies};
use crate::kit::{Cluster, Connection, Value, eventually, format_reply, ok};

/// An earlier and a later key: in two groups, in either order, and on different shards of one.
const KEY_PAIRS: [[&str; 2]; 3] = [["a", "b"], ["b", "a"], ["b", "c"]];

const ROUNDS: usize = 40;

fn start() -> (Cluster, [usize; 2]) {
    let mut cluster = Cluster::on_loopback(2, PATIENT).with_cores(&[4, 3]);
    let nodes = two_groups(&mut cluster);
    (cluster, nodes)
}

fn send(connection: &mut Connection, line: &str) {
    connection.send(format!("{line}\r\n").as_bytes()).unwrap();
}

/// Sends `line`, and meanwhile `writes`, as a pipeline or as a transaction. Returns the formatted reply, or `None` if the
/// machine was so slow that a group may have been taken to be down.
fn race(
    reader: &mut Connection,
    line: &str,
    writer: &mut Connection,
    writes: [&str; 2],
    round: usize,
) -> Option<String> {
    let started = Instant::now();
    send(reader, line);
    match round % 2 {
        0 => drop(writer.pipeline(&writes).unwrap()),
        _ => drop(exec(writer, &writes)),
    }
    let reply = format_reply(&reader.reply().unwrap());
    (started.elapsed() < Duration::from_secs(1)).then_some(reply)
}

#[test]
fn a_pop_never_passes_over_an_earlier_key() {
    let (cluster, nodes) = start();
    let mut connections = nodes.map(|node| [(); 2].map(|()| cluster.connect(node)));
    for [first, second] in KEY_PAIRS {
        for round in 0..ROUNDS {
            let (pop, push) = [
                ("BLPOP @ 0", "RPUSH @ x"),
                ("BZPOPMAX @ 0", "ZADD @ 1 x"),
                ("BLMPOP 0 2 @ RIGHT", "RPUSH @ x"),
                ("BZMPOP 0 2 @ MIN", "ZADD @ 1 x"),
                ("BRPOP @ 0", "RPUSH @ x"),
            ][round % 5];
            let [reader, writer] = &mut connections[round / 2 % 2];
            let (line, pushes) = (
                pop.replace('@', &format!("{first} {second}")),
                [first, second].map(|key| push.replace('@', key)),
            );
            let Some(reply) = race(reader, &line, writer, [&pushes[0], &pushes[1]], round) else {
                writer.run("DEL a b c");
                continue;
            };
            assert!(reply.starts_with(&format!("[{first} ")), "{line}: {reply}");
            expect_replies(reader, &[(&line, &format!("[{second} "))]);
        }
    }
}

#[test]
fn a_stream_read_never_has_a_later_entry_without_an_earlier_one() {
    let (cluster, nodes) = start();
    let mut connections = nodes.map(|node| [(); 2].map(|()| cluster.connect(node)));
    for [first, second] in KEY_PAIRS {
        for round in 0..ROUNDS {
            let [reader, writer] = &mut connections[round / 2 % 2];
            for key in [first, second] {
                let create = format!("XGROUP CREATE {key} g 0 MKSTREAM");
                writer.pipeline(&[format!("DEL {key}"), create]).unwrap();
            }
            let line = [
                "XREAD BLOCK 0 STREAMS @ 0 0",
                "XREADGROUP GROUP g c BLOCK 0 STREAMS @ > >",
                "XREAD STREAMS @ 0 0",
            ][round % 3]
                .replace('@', &format!("{second} {first}"));
            let adds = [first, second].map(|key| format!("XADD {key} 1 f v"));
            let Some(reply) = race(reader, &line, writer, [&adds[0], &adds[1]], round) else {
                continue;
            };
            let [has_first, has_second] =
                [first, second].map(|key| reply.contains(&format!("[{key} ")));
            let is_transaction = round % 2 == 1;
            assert!(
                has_first == has_second || has_first && !is_transaction,
                "{line}: {reply}"
            );
        }
    }
}

#[test]
fn a_short_timeout_needs_an_instant_at_which_all_keys_are_empty() {
    let (mut cluster, nodes) = start();
    let mut readers = nodes.map(|node| cluster.connect(node));
    let members = String::from_iter((0..ROUNDS).map(|member| format!(" 1 m{member}")));
    for (fill, reads) in [
        (
            format!("RPUSH @{members}"),
            ["BLPOP @ 0.001", "BLMPOP 0.001 2 @ LEFT"],
        ),
        (
            format!("ZADD @{members}"),
            ["BZPOPMIN @ 0.001", "BZMPOP 0.001 2 @ MAX"],
        ),
        (
            "XADD @ 1 f v".into(),
            ["XREAD BLOCK 1 STREAMS @ 0 0", "XREAD STREAMS @ 0 0"],
        ),
    ] {
        for [first, second] in KEY_PAIRS {
            // Exactly one of the two keys has data at any time.
            let swap = |connection: &mut Connection| {
                for (from, to) in [(first, second), (second, first)] {
                    let reply = exec(
                        connection,
                        &[&format!("DEL {from} {to}"), &fill.replace('@', to)],
                    );
                    assert!(reply.starts_with("[:"), "{reply}");
                }
                Some(())
            };
            under_load(&mut cluster, &nodes[..1], swap, |_, await_progress| {
                await_progress();
                for round in 0..ROUNDS / 2 {
                    let line = reads[round % 2].replace('@', &format!("{first} {second}"));
                    let started = Instant::now();
                    let reply = readers[round / 2 % 2].run(&line);
                    // Otherwise a group may have been taken to be down.
                    if started.elapsed() < Duration::from_secs(1) {
                        assert!(format_reply(&reply).starts_with('['), "{line}: {reply:?}");
                    }
                }
            });
        }
    }
    readers[0].run("DEL a b c");
    assert_eq!(readers[1].run("BLPOP a b c 0.001"), Value::Nil);
}

#[test]
fn workers_share_their_pops_and_confirm_them() {
    let (cluster, nodes) = start();
    for [first, second] in KEY_PAIRS {
        let jobs = Vec::from_iter((0..40).map(|job| job.to_string()));
        let mut producer = cluster.connect(nodes[0]);
        producer.run(&format!("RPUSH {second} {}", jobs.join(" ")));
        let mut workers =
            Vec::from_iter((0..jobs.len()).map(|job| cluster.connect(nodes[job % 2])));
        for worker in &mut workers {
            send(worker, &format!("BLPOP {first} {second} 0"));
        }
        let popped = workers
            .iter_mut()
            .map(|one| one.reply().unwrap().elements()[1].text());
        assert_eq!(BTreeSet::from_iter(popped), BTreeSet::from_iter(jobs));
        expect_replies(&mut producer, &[("DBSIZE", ":0")]);
    }
}

#[test]
fn a_guarded_pop_that_reaches_no_client_goes_back() {
    let (cluster, [low, high]) = start();
    let mut admin = cluster.connect(low);

    // The reply is too large for the socket, whose client leaves without reading it.
    let job = "x".repeat(8 << 20);
    for (node, [first, second]) in [low, high, high].into_iter().zip(KEY_PAIRS) {
        assert_eq!(admin.call(&["RPUSH", second, &job]).unwrap().int(), 1);
        admin.run(&format!("PEXPIREAT {second} 99999999999999"));
        let mut worker = cluster.connect(node);
        send(&mut worker, &format!("BLPOP {first} {second} 0"));
        let mut await_length = |length| {
            eventually("the list's length", || {
                admin.run(&format!("LLEN {second}")).int() == length
            });
        };
        await_length(0);
        drop(worker);
        await_length(1);
        let expiry = format!("PEXPIRETIME {second}");
        expect_replies(
            &mut admin,
            &[
                (&expiry, ":99999999999999"),
                (&format!("DEL {second}"), ":1"),
            ],
        );
    }
}

#[test]
fn the_locks_of_a_pop_end_although_its_decider_is_down() {
    let (mut cluster, [low, high]) = start();
    let mut connection = cluster.connect(low);
    expect_replies(&mut connection, &[("RPUSH b 1", ":1")]);
    cluster.kill(high);
    cluster.start_with_env_var(high, &[], Some(("QUORATE_KILL_AT", "transaction-decided")));
    await_groups(&cluster, 2);
    // On a busy machine, the pop may take the group of `a` to be down, and go on without it.
    while cluster.try_run(high, "BLPOP a b 0").is_some() {
        connection.run("RPUSH b 1");
    }
    cluster.expect_failure(high, "");
    send(&mut connection, "BLPOP a b 0");
    expect_next(&mut connection, &["[b 1]"]);
}

#[test]
fn keys_and_dbsize_show_no_half_of_a_write_also_during_moves() {
    let (mut cluster, [low, high]) = start();
    // Each connection has one of its two keys, whose groups differ until the move.
    let (mut reader, count) = (cluster.connect(low), AtomicU64::new(0));
    assert_eq!(reader.run("MSET {a}0 0 {a}1 0 {b}x 0"), ok());
    let free = std::sync::Mutex::new(vec![0, 1]);
    let step = |connection: &mut Connection| {
        let number = free.lock().unwrap().pop().unwrap();
        for (from, to) in [("a", "b"), ("b", "a")] {
            let (delete, set) = (
                format!("DEL {{{from}}}{number}"),
                format!("SET {{{to}}}{number} 0"),
            );
            assert_eq!(exec(connection, &[&delete, &set]), "[:1 OK]");
        }
        connection.run(&format!("SET {{b}}x {}", count.fetch_add(1, Relaxed)));
        free.lock().unwrap().push(number);
        Some(())
    };
    under_load(
        &mut cluster,
        &[low, high],
        step,
        |cluster, await_progress| {
            let check = |reader: &mut Connection| {
                assert_eq!(reader.run("DBSIZE").int(), 3);
                let keys = reader.run("KEYS *");
                let mut names =
                    Vec::from_iter(keys.elements().iter().map(|key| key.text().split_off(3)));
                names.sort();
                assert_eq!(names, ["0", "1", "x"]);
                assert_ne!(reader.run("RANDOMKEY"), Value::Nil);
            };
            await_progress();
            (0..ROUNDS).for_each(|_| check(&mut reader));
            let cluster = &*cluster;
            std::thread::scope(|scope| {
                let moving = scope.spawn(|| move_slots(cluster, low, "3000 3999 TO 8192"));
                while !moving.is_finished() {
                    check(&mut reader);
                }
            });
            await_progress();
        },
    );
}
