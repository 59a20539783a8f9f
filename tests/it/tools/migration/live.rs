//! Live migration: quorate replicates from a running Redis, and clients cut over without losing a write.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::kit::{
    Certificates, Cluster, Connection, NodeEndpoint, Redis, SeededRng, Server, TEST_TIMEOUT, Value,
    bulk, eventually, field, for_each_core_count, free_port, ok,
};

use super::data::fill_randomly;
use super::{run_quorate, run_quorate_with};

const WRITER_COUNT: usize = 4;

/// The number of writes that each writer completes before each event of the test: link loss, leadership transfer and
/// cutover.
const WRITES_BETWEEN_EVENTS: u64 = 100;

const KEY_COUNT: usize = 500;

/// Delay between a writer's writes, so that a debug build on a busy machine keeps up.
const WRITE_INTERVAL: Duration = Duration::from_millis(2);

/// The writers' read timeout. Only a write that is blocked by `CLIENT PAUSE` should take longer.
const REPLY_TIMEOUT: Duration = Duration::from_millis(300);

fn replication_phase(quorate_client: &mut Connection) -> String {
    let info = quorate_client.run("INFO replication").text();
    field(&info, "quorate_source_phase").unwrap_or("").into()
}

pub(super) fn replicate_from(quorate_client: &mut Connection, port: u16) {
    let line = format!("REPLICAOF 127.0.0.1 {port}");
    let reply = quorate_client.run(&line);
    // `REPLICAOF` discards existing data, so a non-empty node requires it a second time as confirmation.
    if reply.is_error("") {
        assert_eq!(quorate_client.run(&line), ok(), "after {reply:?}");
    }
}

#[test]
fn replicaof_replicates_from_redis_until_replicaof_no_one() {
    let temp_dir = tempfile::tempdir().unwrap();
    let redis = Redis::start_in_directory(temp_dir.path(), &[]);
    fill_randomly(&mut redis.connect(), &mut SeededRng::new(7), KEY_COUNT);
    for_each_core_count(|server| {
        let mut redis_client = redis.connect();
        let mut quorate_client = Connection::open(server.port(), TEST_TIMEOUT).unwrap();
        quorate_client.run("SET mine 1");
        let first_reply = quorate_client.run(&format!("REPLICAOF 127.0.0.1 {}", redis.port()));
        assert!(first_reply.is_error(""), "{first_reply:?}");
        assert_eq!(quorate_client.run("GET mine").text(), "1");
        replicate_from(&mut quorate_client, redis.port());
        eventually("the node replicates the source", || {
            replication_phase(&mut quorate_client) == "following"
        });
        assert_eq!(quorate_client.run("GET mine"), Value::Nil);
        let refused = quorate_client.run("SET mine 1");
        assert!(refused.is_error("READONLY"), "{refused:?}");

        // The node acknowledges its offset, so `WAIT` works on the source.
        redis_client.run("SPOP key:1");
        redis_client.run("SETEX short 1 gone");
        assert_eq!(redis_client.run("WAIT 1 20000").int(), 1);
        let (target, source) = (format!("127.0.0.1:{}", server.port()), redis.port());
        let source = format!("127.0.0.1:{source}");
        let compared = run_quorate(&["compare", &source, &target]).expect_success();
        assert!(compared.contains("all the same"), "{compared}");

        assert_eq!(quorate_client.run("REPLICAOF NO ONE"), ok());
        assert_eq!(quorate_client.run("SET mine 1"), ok());
        redis_client.run(&format!("SET theirs {}", server.port()));
        eventually("the node disconnects from the source", || {
            let info = redis_client.run("INFO replication").text();
            field(&info, "connected_slaves") == Some("0")
        });
        assert_ne!(
            quorate_client.run("GET theirs"),
            bulk(server.port().to_string())
        );
    });
}

#[test]
fn replicaof_supports_tls_and_authentication() {
    let (temp_dir, certificates) = (tempfile::tempdir().unwrap(), Certificates::new());
    let port = free_port();
    let args = certificates.server_args(port);
    let redis = Redis::start_in_directory(
        temp_dir.path(),
        &args.iter().map(String::as_str).collect::<Vec<_>>(),
    );
    let mut redis_client = redis.connect();
    assert_eq!(redis_client.run("SET theirs 1"), ok());
    assert_eq!(
        redis_client.run("ACL SETUSER copier on >word +ping +replconf +psync"),
        ok()
    );
    assert_eq!(redis_client.run("ACL SETUSER default resetpass"), ok());

    let [ca_file, certificate, key] =
        ["ca.pem", "client.pem", "client.key"].map(|name| certificates.path(name));
    let files = [
        "--tls-ca-cert-file",
        &ca_file,
        "--tls-cert-file",
        &certificate,
        "--tls-key-file",
        &key,
    ];
    let server = Server::start(&[&["--tls-replication", "yes"][..], &files].concat());
    let mut quorate_client = Connection::open(server.port(), TEST_TIMEOUT).unwrap();
    replicate_from(&mut quorate_client, port);
    eventually("INFO asks for masterauth", || {
        let info = quorate_client.run("INFO replication").text();
        field(&info, "quorate_source_trouble").is_some_and(|text| text.contains("masterauth"))
    });
    assert_eq!(
        quorate_client.run("CONFIG SET masteruser copier masterauth word"),
        ok()
    );
    eventually("the node replicates the source", || {
        replication_phase(&mut quorate_client) == "following"
    });
    assert_eq!(quorate_client.run("GET theirs"), bulk("1"));
}

/// A client that writes numbers to a list, in order, until it is told to stop.
struct Writer {
    list: String,
    stopped: Arc<AtomicBool>,
    thread: JoinHandle<u64>,
}

impl Writer {
    fn start(redis_endpoint: &NodeEndpoint, list: String) -> Writer {
        let stopped = Arc::new(AtomicBool::new(false));
        let mut redis = redis_endpoint
            .open(REPLY_TIMEOUT)
            .expect("redis-server accepts");
        let (name, is_stopped) = (list.clone(), Arc::clone(&stopped));
        let thread = std::thread::spawn(move || {
            let mut acknowledged = 0;
            while !is_stopped.load(SeqCst)
                && append_number(&mut redis, &name, acknowledged + 1, &is_stopped)
            {
                acknowledged += 1;
                std::thread::sleep(WRITE_INTERVAL);
            }
            acknowledged
        });
        Writer {
            list,
            stopped,
            thread,
        }
    }

    /// Stops the writer. Returns its list's key and the number of acknowledged writes.
    fn stop(self) -> (String, u64) {
        self.stopped.store(true, SeqCst);
        (
            self.list,
            self.thread.join().expect("the writer does not panic"),
        )
    }
}

/// Appends a number by a plain command, a script or a transaction. Returns whether it was acknowledged.
fn append_number(redis: &mut Connection, list: &str, number: u64, stopped: &AtomicBool) -> bool {
    let push = format!("RPUSH {list} {number}");
    let script = format!("EVAL return(redis.call('RPUSH',KEYS[1],ARGV[1])) 1 {list} {number}");
    let (sadd, spop) = (
        format!("SADD {list}:set {number} x"),
        format!("SPOP {list}:set"),
    );
    let lines: &[&str] = match number % 4 {
        0 => &["MULTI", &push, &sadd, &spop, "INCR all", "EXEC"],
        1 => &[&script],
        _ => &[&push],
    };
    let mut bytes = Vec::new();
    for line in lines {
        let words: Vec<&str> = line.split(' ').collect();
        crate::kit::encode(&words, &mut bytes);
    }
    redis.send(&bytes).expect("redis-server reads");
    for _ in lines {
        let reply = loop {
            match redis.reply() {
                Ok(reply) => break reply,
                // The read timed out because the source is paused. Keep waiting, unless the writer was stopped.
                Err(_) if stopped.load(SeqCst) => return false,
                Err(_) => {}
            }
        };
        assert!(!reply.is_error(""), "{reply:?}");
    }
    true
}

/// Cuts over from Redis while clients write, and checks that the cluster has every acknowledged write.
fn cut_over_under_load(rounds: usize) {
    let temp_dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start_three_nodes(&[]);
    let (redis, redis_endpoint) =
        Redis::start_in_namespace(&cluster.endpoint(0), temp_dir.path(), |command| {
            cluster.set_namespace(0, command);
        });
    let mut control = redis_endpoint.open(TEST_TIMEOUT).unwrap();
    fill_randomly(&mut control, &mut SeededRng::new(8), KEY_COUNT);
    let source = format!("127.0.0.1:{}", redis.port());
    for round in 0..rounds {
        let lists = (0..WRITER_COUNT).map(|writer| format!("list:{round}:{writer}"));
        let writers: Vec<Writer> = lists
            .map(|list| Writer::start(&redis_endpoint, list))
            .collect();
        let mut await_writes = |count: u64| {
            let mut has_reached = |writer: &Writer| {
                let length = control.run(&format!("LLEN {}", writer.list)).int();
                length as u64 >= count
            };
            eventually("every writer has made progress", || {
                writers.iter().all(&mut has_reached)
            });
        };
        replicate_from(&mut cluster.connect(round % 3), redis.port());
        await_writes(WRITES_BETWEEN_EVENTS);
        await_replication_phase(&cluster, "following");
        for node in 0..cluster.node_count() {
            let refused = cluster.connect(node).run("SET mine 1");
            assert!(refused.is_error("READONLY"), "node {node}: {refused:?}");
        }
        let full_syncs = full_sync_count(&redis_endpoint);
        redis_endpoint
            .open(TEST_TIMEOUT)
            .unwrap()
            .run("CLIENT KILL TYPE replica");
        await_writes(2 * WRITES_BETWEEN_EVENTS);
        cluster.try_run(cluster.leader(), "RAFT TRANSFER");
        await_writes(3 * WRITES_BETWEEN_EVENTS);
        await_replication_phase(&cluster, "following");

        eventually("the link is up", || {
            cluster.info_field(cluster.leader(), "replication", "quorate_source_link") == "up"
        });
        let target = cluster.address((round + 1) % 3);
        let cutover = ["cutover", &source, &target, "--hold", "60"];
        let moved = run_quorate_with(&cutover, |command| cluster.set_namespace(0, command));
        moved.expect_success();
        assert_eq!(
            full_sync_count(&redis_endpoint),
            full_syncs,
            "an unexpected full sync"
        );
        let ended = writers.into_iter().map(Writer::stop);
        let mut quorate_client = cluster.connect((round + 2) % 3);
        assert_eq!(quorate_client.run(&format!("SET moved {round}")), ok());
        for (list, acknowledged) in ended {
            let found = quorate_client.run(&format!("LRANGE {list} 0 -1"));
            let found: Vec<String> = found.elements().iter().map(Value::text).collect();
            let all = (1..=found.len()).map(|number| number.to_string());
            assert!(found.iter().cloned().eq(all), "{list}: {found:?}");
            // The last write may have been applied without its reply being seen.
            let unacknowledged = (found.len() as u64).checked_sub(acknowledged);
            assert!(
                unacknowledged.is_some_and(|unacknowledged| unacknowledged < 2),
                "{list}: {acknowledged} of {}",
                found.len()
            );
        }
        assert_eq!(control.run("CLIENT UNPAUSE"), ok());
        cluster.expect_equal_digests();
    }
}

fn full_sync_count(redis_endpoint: &NodeEndpoint) -> String {
    let info = redis_endpoint
        .open(TEST_TIMEOUT)
        .unwrap()
        .run("INFO stats")
        .text();
    field(&info, "sync_full")
        .expect("INFO has sync_full")
        .into()
}

pub(super) fn await_replication_phase(cluster: &Cluster, expected: &str) {
    cluster.poll_until_some(&format!("the replication phase is {expected}"), |cluster| {
        let is = |node| cluster.info_field(node, "replication", "quorate_source_phase") == expected;
        (0..cluster.node_count()).all(is).then_some(())
    });
}

#[test]
fn cutover_under_load_loses_no_write() {
    cut_over_under_load(2);
}

#[test]
#[ignore = "takes minutes"]
fn repeated_cutovers_under_load_lose_no_write() {
    cut_over_under_load(20);
}
