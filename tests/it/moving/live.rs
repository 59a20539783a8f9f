//! A running Redis is followed, and clients move over without a write lost.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::kit::{
    Certificates, Cluster, Connection, Entrance, PATIENCE, Redis, Seed, Server, Value, bulk,
    eventually, field, free_port, ok, on_each,
};

use super::data::fill;
use super::{quorate, quorate_prepared};

const WRITERS: usize = 4;

/// Writes of each writer before it is cut off, and before clients move.
const WRITES: u64 = 100;

const KEYS: usize = 500;

/// Between two writes of a writer: a debug build on a busy machine has to keep up.
const PAUSE: Duration = Duration::from_millis(2);

/// How long a reply takes that is not held back.
const PROMPT: Duration = Duration::from_millis(300);

fn phase(ours: &mut Connection) -> String {
    let info = ours.ask("INFO replication").text();
    field(&info, "quorate_source_phase").unwrap_or("").into()
}

pub(super) fn follow(ours: &mut Connection, port: u16) {
    let line = format!("REPLICAOF 127.0.0.1 {port}");
    let reply = ours.ask(&line);
    // What is there goes away, so it is asked for twice.
    if reply.is_error("") {
        assert_eq!(ours.ask(&line), ok(), "behind {reply:?}");
    }
}

#[test]
fn a_redis_is_followed() {
    let home = tempfile::tempdir().unwrap();
    let redis = Redis::start_on(home.path(), &[]);
    fill(&mut redis.connect(), &mut Seed::new(7), KEYS);
    on_each(|server| {
        let mut theirs = redis.connect();
        let mut ours = Connection::open(server.port(), PATIENCE).unwrap();
        ours.ask("SET mine 1");
        let asked = ours.ask(&format!("REPLICAOF 127.0.0.1 {}", redis.port()));
        assert!(asked.is_error(""), "{asked:?}");
        assert_eq!(ours.ask("GET mine").text(), "1");
        follow(&mut ours, redis.port());
        eventually("it follows", || phase(&mut ours) == "following");
        assert_eq!(ours.ask("GET mine"), Value::Nil);
        let refused = ours.ask("SET mine 1");
        assert!(refused.is_error("READONLY"), "{refused:?}");

        // The source knows how far its follower is.
        theirs.ask("SPOP key:1");
        theirs.ask("SETEX short 1 gone");
        assert_eq!(theirs.ask("WAIT 1 20000").int(), 1);
        let (here, there) = (format!("127.0.0.1:{}", server.port()), redis.port());
        let there = format!("127.0.0.1:{there}");
        let compared = quorate(&["compare", &there, &here]).expect_done();
        assert!(compared.contains("all the same"), "{compared}");

        assert_eq!(ours.ask("REPLICAOF NO ONE"), ok());
        assert_eq!(ours.ask("SET mine 1"), ok());
        theirs.ask(&format!("SET theirs {}", server.port()));
        eventually("the source is left", || {
            let info = theirs.ask("INFO replication").text();
            field(&info, "connected_slaves") == Some("0")
        });
        assert_ne!(ours.ask("GET theirs"), bulk(server.port().to_string()));
    });
}

#[test]
fn a_source_may_encrypt_and_ask_who_comes() {
    let (home, certificates) = (tempfile::tempdir().unwrap(), Certificates::new());
    let port = free_port();
    let args = certificates.arguments(port);
    let redis = Redis::start_on(
        home.path(),
        &args.iter().map(String::as_str).collect::<Vec<_>>(),
    );
    let mut theirs = redis.connect();
    assert_eq!(theirs.ask("SET theirs 1"), ok());
    assert_eq!(
        theirs.ask("ACL SETUSER copier on >word +ping +replconf +psync"),
        ok()
    );
    assert_eq!(theirs.ask("ACL SETUSER default resetpass"), ok());

    let [authority, shown, key] =
        ["ca.pem", "client.pem", "client.key"].map(|name| certificates.path(name));
    let files = [
        "--tls-ca-cert-file",
        &authority,
        "--tls-cert-file",
        &shown,
        "--tls-key-file",
        &key,
    ];
    let server = Server::start(1, &[&["--tls-replication", "yes"][..], &files].concat());
    let mut ours = Connection::open(server.port(), PATIENCE).unwrap();
    follow(&mut ours, port);
    eventually("it says what is missing", || {
        let info = ours.ask("INFO replication").text();
        field(&info, "quorate_source_trouble").is_some_and(|text| text.contains("masterauth"))
    });
    assert_eq!(
        ours.ask("CONFIG SET masteruser copier masterauth word"),
        ok()
    );
    eventually("it follows", || phase(&mut ours) == "following");
    assert_eq!(ours.ask("GET theirs"), bulk("1"));
}

/// A client that writes numbers to a list, in order, until it is told to stop.
struct Writer {
    list: String,
    stopped: Arc<AtomicBool>,
    thread: JoinHandle<u64>,
}

impl Writer {
    fn begin(theirs: &Entrance, list: String) -> Writer {
        let stopped = Arc::new(AtomicBool::new(false));
        let mut redis = theirs.open(PROMPT).expect("redis-server accepts");
        let (name, is_stopped) = (list.clone(), Arc::clone(&stopped));
        let thread = std::thread::spawn(move || {
            let mut acknowledged = 0;
            while !is_stopped.load(SeqCst)
                && write(&mut redis, &name, acknowledged + 1, &is_stopped)
            {
                acknowledged += 1;
                std::thread::sleep(PAUSE);
            }
            acknowledged
        });
        Writer {
            list,
            stopped,
            thread,
        }
    }

    /// How many of its numbers were acknowledged.
    fn end(self) -> (String, u64) {
        self.stopped.store(true, SeqCst);
        (self.list, self.thread.join().expect("a writer that ends"))
    }
}

/// Writes a number in one of several ways, and says if that was acknowledged.
fn write(redis: &mut Connection, list: &str, number: u64, stopped: &AtomicBool) -> bool {
    let push = format!("RPUSH {list} {number}");
    let script = format!("EVAL return(redis.call('RPUSH',KEYS[1],ARGV[1])) 1 {list} {number}");
    let (some, take) = (
        format!("SADD {list}:set {number} x"),
        format!("SPOP {list}:set"),
    );
    let lines: &[&str] = match number % 4 {
        0 => &["MULTI", &push, &some, &take, "INCR all", "EXEC"],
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
                // Held back; whoever is told to move does not wait for it.
                Err(_) if stopped.load(SeqCst) => return false,
                Err(_) => {}
            }
        };
        assert!(!reply.is_error(""), "{reply:?}");
    }
    true
}

/// Clients write to a Redis, are told to move, and find here all that was acknowledged.
fn move_over(rounds: usize) {
    let home = tempfile::tempdir().unwrap();
    let cluster = Cluster::of_three(&[]);
    let (redis, theirs) = Redis::start_beside(&cluster.entrance(0), home.path(), |command| {
        cluster.beside(0, command);
    });
    let mut control = theirs.open(PATIENCE).unwrap();
    fill(&mut control, &mut Seed::new(8), KEYS);
    let source = format!("127.0.0.1:{}", redis.port());
    for round in 0..rounds {
        let lists = (0..WRITERS).map(|writer| format!("list:{round}:{writer}"));
        let writers: Vec<Writer> = lists.map(|list| Writer::begin(&theirs, list)).collect();
        let mut written = |count: u64| {
            let mut is_far = |writer: &Writer| {
                let length = control.ask(&format!("LLEN {}", writer.list)).int();
                length as u64 >= count
            };
            eventually("much is written", || writers.iter().all(&mut is_far));
        };
        follow(&mut cluster.connect(round % 3), redis.port());
        written(WRITES);
        await_phase(&cluster, "following");
        for node in 0..cluster.count() {
            let refused = cluster.connect(node).ask("SET mine 1");
            assert!(refused.is_error("READONLY"), "node {node}: {refused:?}");
        }
        let copied = copies(&theirs);
        theirs
            .open(PATIENCE)
            .unwrap()
            .ask("CLIENT KILL TYPE replica");
        written(2 * WRITES);
        cluster.ask(cluster.leader(), "RAFT TRANSFER");
        written(3 * WRITES);
        await_phase(&cluster, "following");

        eventually("the link is up", || {
            cluster.info(cluster.leader(), "replication", "quorate_source_link") == "up"
        });
        let target = cluster.address((round + 1) % 3);
        let cutover = ["cutover", &source, &target, "--hold", "60"];
        let moved = quorate_prepared(&cutover, |command| cluster.beside(0, command));
        moved.expect_done();
        assert_eq!(copies(&theirs), copied, "all was sent again");
        let ended = writers.into_iter().map(Writer::end);
        let mut ours = cluster.connect((round + 2) % 3);
        assert_eq!(ours.ask(&format!("SET moved {round}")), ok());
        for (list, acknowledged) in ended {
            let found = ours.ask(&format!("LRANGE {list} 0 -1"));
            let found: Vec<String> = found.elements().iter().map(Value::text).collect();
            let all = (1..=found.len()).map(|number| number.to_string());
            assert!(found.iter().cloned().eq(all), "{list}: {found:?}");
            // The last one may have been carried out without its reply being seen.
            let beyond = (found.len() as u64).checked_sub(acknowledged);
            assert!(
                beyond.is_some_and(|beyond| beyond < 2),
                "{list}: {acknowledged} of {}",
                found.len()
            );
        }
        assert_eq!(control.ask("CLIENT UNPAUSE"), ok());
        cluster.expect_equal_digests();
    }
}

/// How often a Redis has sent all of its data.
fn copies(theirs: &Entrance) -> String {
    let info = theirs.open(PATIENCE).unwrap().ask("INFO stats").text();
    field(&info, "sync_full").expect("Redis counts them").into()
}

pub(super) fn await_phase(cluster: &Cluster, expected: &str) {
    cluster.await_some(&format!("{expected} a source"), |cluster| {
        let is = |node| cluster.info(node, "replication", "quorate_source_phase") == expected;
        (0..cluster.count()).all(is).then_some(())
    });
}

#[test]
fn clients_move_over_without_a_write_lost() {
    move_over(2);
}

#[test]
#[ignore = "takes minutes"]
fn clients_move_over_again_and_again() {
    move_over(20);
}
