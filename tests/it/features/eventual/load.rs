//! Concurrent commands of several keys, and writes that outrun the collection of their tombstones.

use std::iter::once;
use std::ops::Range;
use std::sync::Barrier;
use std::time::{Duration, Instant};

use crate::kit::{Cluster, Connection, Server, Value, bulk, eventually, integer, ok};

use super::{EVENTUAL_ARGS, connect_to_eventual_database, select_eventual_database};

const ROUNDS: usize = 400;

fn keys_of(round: usize) -> [String; 8] {
    std::array::from_fn(|n| format!("{round}:{n}"))
}

fn mget(round: usize) -> String {
    format!("MGET {}", keys_of(round).join(" "))
}

/// A tie that the greater value breaks would give each writer one of the keys.
fn mset(round: usize, writer: usize) -> String {
    let pairs = (keys_of(round).into_iter().enumerate())
        .map(|(n, key)| format!("{key} {}:{writer}", (n + writer) % 4));
    format!("MSET {}", Vec::from_iter(pairs).join(" "))
}

fn is_from_one_command(values: &Value) -> bool {
    let writer = |value: &Value| (*value != Value::Nil).then(|| value.text().pop());
    let mut writers = values.elements().iter().map(writer);
    let first = writers.next().unwrap();
    writers.all(|other| other == first)
}

/// In each round, all connections send their command at once.
fn race(
    connections: Vec<Connection>,
    command: impl Fn(usize, usize) -> String + Sync,
) -> Vec<Value> {
    let (barrier, command) = (&Barrier::new(connections.len()), &command);
    std::thread::scope(|scope| {
        let start = |(index, mut connection): (usize, Connection)| {
            scope.spawn(move || {
                Vec::from_iter((0..ROUNDS).map(|round| {
                    barrier.wait();
                    // A panic here would leave the others at the barrier.
                    connection.pipeline(&[command(round, index)])
                }))
            })
        };
        let threads = Vec::from_iter(connections.into_iter().enumerate().map(start));
        let replies = threads.into_iter().flat_map(|one| one.join().unwrap());
        let replies = Vec::from_iter(replies.flat_map(Result::unwrap));
        assert_eq!(replies.iter().find(|reply| reply.is_error("")), None);
        replies
    })
}

#[test]
fn commands_that_span_shards_are_atomic_on_one_node() {
    let server = Server::with_cores(4, &EVENTUAL_ARGS);
    let connections = (0..8).map(|_| connect_to_eventual_database(&server));
    let replies = race(connections.collect(), |round, index| match index {
        0..4 => mset(round, index),
        4 => format!("DEL {}", keys_of(round).join(" ")),
        5 if round % 50 == 0 => "FLUSHDB".into(),
        _ => mget(round),
    });
    let reads = replies.iter().filter(|one| matches!(one, Value::Array(_)));
    assert_eq!(reads.clone().find(|one| !is_from_one_command(one)), None);
    assert!(reads.count() > 2 * ROUNDS);
}

#[test]
fn concurrent_writes_of_several_keys_converge_to_one_of_them() {
    let args = [&EVENTUAL_ARGS[..], &["--eventual-sync-ms", "1"]].concat();
    let mut cluster = Cluster::on_loopback(3, &args).with_cores(&[4, 1, 2]);
    cluster.bootstrap(3);
    let connect = |node| select_eventual_database(cluster.connect(node));
    race(
        [0, 0, 1, 2, 2].map(connect).into(),
        |round, index| match index {
            4 => format!("DEL {}", keys_of(round).join(" ")),
            _ => mset(round, index),
        },
    );
    let (mut all, reads) = (
        [0, 1, 2].map(connect),
        Vec::from_iter((0..ROUNDS).map(mget)),
    );
    eventually("all nodes have the same whole writes", || {
        let [first, second, third] = all.each_mut().map(|one| one.pipeline(&reads).unwrap());
        first == second && first == third && first.iter().all(is_from_one_command)
    });
}

/// Only node 2 has a limit, at which 25,000 tombstones delay the writes.
fn cluster_with_a_small_node() -> Cluster {
    let mut cluster = Cluster::on_loopback(3, &EVENTUAL_ARGS).with_cores(&[2, 1, 2]);
    cluster.bootstrap(3);
    assert_eq!(cluster.connect(2).run("CONFIG SET maxmemory 32mb"), ok());
    eventually("all nodes know the limit", || {
        (0..3).all(|node| cluster.info_field(node, "memory", "maxmemory_smallest") != "0")
    });
    cluster
}

fn is_delaying(cluster: &Cluster, node: usize) -> bool {
    cluster.info_field(node, "eventual", "eventual_delays_writes") == "1"
}

fn tombstones(cluster: &Cluster, node: usize) -> usize {
    let count = cluster.info_field(node, "eventual", "eventual_deletes_remembered");
    count.parse().unwrap()
}

fn command_on(name: &str, keys: Range<usize>, value: &str) -> String {
    String::from_iter(once(name.into()).chain(keys.map(|n| format!(" k{n}{value}"))))
}

fn delete_new_keys(connection: &mut Connection, next: &mut usize, count: usize) {
    let line = command_on("DEL", *next..*next + count, "");
    *next += count;
    assert_eq!(connection.run(&line), integer(0));
}

/// Deletes keys until the connection's node delays writes.
fn overrun(cluster: &Cluster, node: usize, connection: &mut Connection) {
    let mut next = 0;
    eventually("writes are delayed", || {
        if tombstones(cluster, node) < 24_000 && !is_delaying(cluster, node) {
            connection.run(&command_on("DEL", next..next + 10_000, ""));
            next += 10_000;
        }
        is_delaying(cluster, node)
    });
}

#[test]
fn a_flood_of_deletes_is_slowed_to_the_rate_of_the_comparisons() {
    let cluster = cluster_with_a_small_node();
    let (mut connection, mut next) = (select_eventual_database(cluster.connect(2)), 0);
    while next < 100_000 {
        delete_new_keys(&mut connection, &mut next, 1000);
        let count = tombstones(&cluster, 2);
        assert!(count < 45_000, "{count} after {next}");
    }
    assert_eq!(cluster.connect(2).run("SET replicated yes"), ok());
}

#[test]
fn a_flood_from_many_connections_is_slowed_by_a_node_without_a_limit() {
    const KEYS: usize = 160_000;
    let cluster = cluster_with_a_small_node();
    let connect = || select_eventual_database(cluster.connect(0));
    let mut connections = Vec::from_iter((0..200).map(|_| connect()));
    for first in (0..KEYS / 2).step_by(1000) {
        let line = command_on("MSET", first..first + 1000, " v");
        assert_eq!(connections[0].run(&line), ok());
    }
    for round in (0..KEYS).step_by(100 * connections.len()) {
        for (first, connection) in (round..).step_by(100).zip(&mut connections) {
            let line = command_on("DEL", first..first + 100, "") + "\r\n";
            connection.send(line.as_bytes()).unwrap();
        }
        for connection in &mut connections {
            let expected = integer(if round < KEYS / 2 { 100 } else { 0 });
            assert_eq!(connection.reply().unwrap(), expected);
        }
        // A peer may still have the tombstones that the writer's node has just purged.
        let (own, peer) = (tombstones(&cluster, 0), tombstones(&cluster, 2));
        assert!(own < 60_000 && peer < 100_000, "{own}, {peer} at {round}");
    }
    assert_eq!(cluster.connect(2).run("SET replicated yes"), ok());
}

#[test]
fn clients_that_leave_at_once_are_slowed_too_and_lose_no_write() {
    let cluster = cluster_with_a_small_node();
    let connect = || select_eventual_database(cluster.connect(2));
    let (mut observer, all) = (connect(), Vec::from_iter((0..100).map(|_| connect())));
    overrun(&cluster, 2, &mut observer);
    for (first, mut leaving) in (1_000_000..).step_by(500).zip(all) {
        let [one, two] =
            [first, first + 250].map(|start| command_on("DEL", start..start + 250, ""));
        // The reply to the PING resets the connection.
        let lines = format!("PING\r\n{one}\r\n{two}\r\nINCR done\r\n");
        leaving.send(lines.as_bytes()).unwrap();
    }
    eventually("all writes have run", || {
        let is_done = observer.run("GET done") == bulk("100");
        let count = tombstones(&cluster, 2);
        assert!(count < 60_000, "{count}");
        is_done
    });
}

#[test]
fn clients_that_have_left_do_not_take_all_connections() {
    let cluster = cluster_with_a_small_node();
    let connect = || select_eventual_database(cluster.connect(2));
    let mut observer = connect();
    assert_eq!(observer.run("CONFIG SET maxclients 100"), ok());
    overrun(&cluster, 2, &mut observer);
    for first in (1_000_000..).step_by(500).take(200) {
        let line = command_on("DEL", first..first + 500, "") + "\r\n";
        connect().send(line.as_bytes()).unwrap();
    }
    assert_eq!(cluster.info_field(2, "stats", "rejected_connections"), "0");
}

#[test]
fn a_node_delays_its_writes_for_a_peer_that_is_overrun() {
    let mut cluster = Cluster::on_loopback(4, &EVENTUAL_ARGS);
    cluster.bootstrap(4);
    let [mut connection, mut peer] = [0, 1].map(|n| select_eventual_database(cluster.connect(n)));
    // Without a quorum, node 0 does not learn of the limit.
    cluster.kill(2);
    cluster.kill(3);
    assert_eq!(peer.run("CONFIG SET maxmemory 32mb"), ok());
    let mut next = 0;
    eventually("writes are delayed", || {
        if tombstones(&cluster, 1) < 40_000 {
            delete_new_keys(&mut connection, &mut next, 10_000);
        }
        is_delaying(&cluster, 0)
    });
    eventually("the delay ends", || !is_delaying(&cluster, 0));
}

#[test]
fn a_transaction_is_delayed_by_the_keys_of_all_its_commands() {
    let cluster = cluster_with_a_small_node();
    let mut connection = select_eventual_database(cluster.connect(0));
    overrun(&cluster, 0, &mut connection);
    assert_eq!(connection.run("MULTI"), ok());
    connection.pipeline(&["INCR k"; 100]).unwrap();
    let started = Instant::now();
    assert_eq!(connection.run("EXEC").elements()[99], integer(100));
    let was_delayed = started.elapsed() >= Duration::from_millis(100);
    assert!(was_delayed || !is_delaying(&cluster, 0));
    eventually("the delay ends", || !is_delaying(&cluster, 0));
}

#[test]
fn a_write_that_waits_for_a_faulty_link_is_refused_with_those_behind_it() {
    let args = [&EVENTUAL_ARGS[..], &["--maxmemory", "32mb"]].concat();
    let Some(mut cluster) = Cluster::with_network(3, &args) else {
        return;
    };
    cluster.bootstrap(3);
    let [mut connection, ..] = [0, 1, 2].map(|n| select_eventual_database(cluster.connect(n)));
    (0..2).for_each(|node| cluster.network().drop_large_packets(node, 2));
    let delete = command_on("DEL", 1_000_000..1_005_000, "");
    let lines = [
        "SET n 0", &delete, "INCR n", "MULTI", "INCR n", "EXEC", "GET n",
    ];
    // The overrun ends whenever the link is so bad that node 2 counts as unreachable.
    let mut attempts = (0..10).map(|_| {
        overrun(&cluster, 0, &mut connection);
        connection.pipeline(&lines).unwrap()
    });
    let replies = attempts.find(|all| all[1] != integer(0)).unwrap();
    assert!(
        [1, 2, 5].iter().all(|n| replies[*n].is_error("TRYAGAIN")),
        "{replies:?}"
    );
    assert_eq!(replies[6], bulk("0"));
    cluster.network().heal();
    eventually("the delay ends", || !is_delaying(&cluster, 0));
    assert_eq!(connection.run("INCR n"), integer(1));
}

#[test]
fn a_delayed_transaction_is_not_cut_when_its_client_leaves() {
    let cluster = cluster_with_a_small_node();
    let connect = || select_eventual_database(cluster.connect(2));
    let (mut flood, mut leaving) = (connect(), connect());
    overrun(&cluster, 2, &mut flood);
    let writes = (0..4).map(|n| command_on("MSET", 30 * n..30 * (n + 1), "{n} v"));
    let lines = Vec::from_iter(once("MULTI".into()).chain(writes));
    leaving.pipeline(&lines).unwrap();
    leaving.send(b"EXEC\r\n").unwrap();
    // With the start of the reply unread, closing resets the connection.
    leaving.stream().peek(&mut [0]).unwrap();
    drop(leaving);
    eventually("all commands have run", || {
        flood.run(&command_on("EXISTS", 0..120, "{n}")) == integer(120)
    });
}

/// These keys are hardly larger than the tombstones that their eviction leaves.
#[test]
fn a_full_cache_of_expiring_keys_stays_full_at_a_lower_limit_and_when_a_node_dies() {
    let limit = ["--maxmemory", "44mb", "--maxmemory-policy", "volatile-lru"];
    let mut cluster = Cluster::on_loopback(3, &[&EVENTUAL_ARGS[..], &limit].concat());
    cluster.bootstrap(3);
    let (mut connection, mut next) = (select_eventual_database(cluster.connect(0)), 0);
    let mut set_new_keys = || {
        let script =
            "for _, key in ipairs(KEYS) do redis.call('SET', key, ARGV[1], 'EX', 3600) end";
        let keys = Vec::from_iter((next..next + 500).map(|n| format!("{{{next}}}{n}")));
        let (mut words, value) = (vec!["EVAL", script, "500"], "v".repeat(100));
        words.extend(keys.iter().chain([&value]).map(String::as_str));
        // The queues for the peers are large beside this limit, and can exceed it for a moment.
        eventually("the keys are accepted", || {
            connection.call(&words).unwrap() == Value::Nil
        });
        next += keys.len();
        std::thread::sleep(Duration::from_millis(10));
        let Value::Int(size) = connection.run("DBSIZE") else {
            panic!("DBSIZE has failed")
        };
        (size, next as i64 - size)
    };
    let full = loop {
        if let (size, 1..) = set_new_keys() {
            break size;
        }
    };
    let mut lowered = select_eventual_database(cluster.connect(2));
    assert_eq!(lowered.run("CONFIG SET maxmemory 32mb"), ok());
    eventually("the evictions are over", || {
        let size = lowered.run("DBSIZE");
        matches!(size, Value::Int(size) if size < full * 3 / 4) && !is_delaying(&cluster, 2)
    });
    assert_eq!(cluster.connect(0).run("CONFIG SET maxmemory 32mb"), ok());
    cluster.kill(2);
    for _ in 0..60 {
        let (size, _) = set_new_keys();
        assert!(size > full / 3, "{size} of {full}");
    }
}
