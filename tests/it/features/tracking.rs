//! Client-side caching: invalidation messages, with any number of cores and across nodes.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::kit::{
    CORE_COUNTS, Cluster, Connection, SMALL_LOG_ARGS, SeededRng, Server, TEST_TIMEOUT, Value,
    command, eventually, field, for_each_core_count, format_reply, seed_from_env,
};

fn open_connection(server: &Server) -> Connection {
    Connection::open(server.port(), TEST_TIMEOUT).unwrap()
}

/// Runs a scenario with one step per line: `sender request => receiver expected | receiver expected ..`. The sender and
/// the receivers are client names, and `expected` is a formatted reply or push message.
///
/// Each client must receive its expected values in order; an unexpected message fails that client's next step. Clients
/// with uppercase names use RESP3. `#client` stands for a client's id, `;` separates pipelined requests, and `*`
/// matches anything.
fn run_scenario(server: &Server, steps: &str) {
    let mut clients: BTreeMap<&str, Connection> = BTreeMap::new();
    let mut ids: Vec<(String, String)> = Vec::new();
    for step in steps.lines().map(str::trim) {
        let (action, expectations) = step.split_once(" => ").expect("a step");
        let (sender, request) = action.split_once(' ').expect("a request");
        if !clients.contains_key(sender) {
            let mut connection = open_connection(server);
            let id = connection.run("CLIENT ID").int().to_string();
            ids.push((format!("#{sender}"), id));
            if sender.chars().all(char::is_uppercase) {
                connection.run("HELLO 3");
            }
            clients.insert(sender, connection);
        }
        let with_ids = |text: &str| {
            let with_ids = ids.iter();
            with_ids.fold(text.to_string(), |text, (name, id)| text.replace(name, id))
        };
        let mut requests = Vec::new();
        for request in with_ids(request).split(';') {
            requests.extend(command(&request.split(' ').collect::<Vec<_>>()));
        }
        clients.get_mut(sender).unwrap().send(&requests).unwrap();
        for line in expectations.split(" | ") {
            let (receiver, expected) = line.split_once(' ').expect("an expectation");
            let value = clients.get_mut(receiver).expect("a client").reply();
            let value = value.unwrap_or_else(|error| panic!("{step}: {error}"));
            if expected != "*" {
                assert_eq!(format_reply(&value), with_ids(expected), "{step}");
            }
        }
    }
}

#[test]
fn a_tracked_key_is_invalidated_once_until_it_is_read_again() {
    for_each_core_count(|server| {
        run_scenario(
            &server,
            "A CLIENT TRACKING ON;GET k => A OK | A nil
             b SET k 1 => b OK | A >[invalidate [k]]
             b SET k 2 => b OK
             A GET k => A 2
             A SET k 3 => A OK | A >[invalidate [k]]
             A GET k => A 3
             b SELECT 1;SET k 1;SELECT 0 => b OK | b OK | b OK | A >[invalidate [k]]
             A MGET {t}1 {t}2 {t}3 => A [nil nil nil]
             b MSET {t}1 1 {t}2 2 => b OK | A >[invalidate [{t}1]] | A >[invalidate [{t}2]]
             b RENAME {t}1 {t}3 => b OK | A >[invalidate [{t}3]]
             A GET {t}3 => A 1
             b EXPIRE {t}3 100 => b :1 | A >[invalidate [{t}3]]
             A TTL {t}3;GET far => A :100 | A nil
             b FLUSHALL => b OK | A >[invalidate nil]
             b MSET {t}3 1 far 1 => b OK
             A MULTI;GET {t}1;GET {t}2;EXEC => A OK | A QUEUED | A QUEUED | A [nil nil]
             b MSET {t}1 1 {t}2 2 => b OK | A >[invalidate [{t}1]] | A >[invalidate [{t}2]]
             A SET short 1 PX 100;GET short => A OK | A 1 | A >[invalidate [short]]
             A GET k => A nil
             A GET k;HELLO 2 => A nil | A *
             b SET k 1 => b OK
             A HELLO 3;GET k;RESET => A * | A 1 | A RESET
             b SET k 1 => b OK
             A GET k => A 1",
        );
    });
}

#[test]
fn keys_of_eventually_consistent_databases_are_tracked() {
    for_each_core_count(|mut server| {
        server.stop(libc::SIGTERM);
        server.add_arguments(&["--eventual-databases", "14"]);
        server.launch();
        let mut connection = open_connection(&server);
        connection.run("SELECT 14");
        eventually("the database has loaded", || {
            connection.run("SET k 1") == Value::Simple("OK".into())
        });
        run_scenario(
            &server,
            "A SELECT 14;CLIENT TRACKING ON;GET k;MGET l m n o => A OK | A OK | A 1 | A *
             b SELECT 14;SET k 2 => b OK | b OK | A >[invalidate [k]]
             b SET m 1 => b OK | A >[invalidate [m]]
             b SET n 1 => b OK | A >[invalidate [n]]
             A GET k => A 2
             b FLUSHDB => b OK | A >[invalidate nil]",
        );
    });
}

#[test]
fn keys_read_by_scripts_are_tracked() {
    for cores in CORE_COUNTS {
        let server = Server::with_cores(cores, &[]);
        let mut cache = CachingClient::new(open_connection(&server), "");
        let mut writer = server.client();
        for (script, keys) in [("EVAL_RO", "KEYS[1]"), ("EVAL", "KEYS[1]"), ("EVAL", "'k'")] {
            let text = format!("return redis.call('GET', {keys})");
            let count = if keys == "'k'" { "0" } else { "1" };
            let mut request = vec![script, &text, count];
            request.extend((count == "1").then_some("k"));
            cache.connection.send(&command(&request)).unwrap();
            cache.reply();
            writer.run("SET k 1");
            let message = cache.connection.reply().unwrap();
            assert_eq!(format_reply(&message), ">[invalidate [k]]", "{request:?}");
        }
    }
}

#[test]
fn optin_optout_noloop_and_bcast_filter_invalidations() {
    for_each_core_count(|server| {
        run_scenario(
            &server,
            "A CLIENT TRACKING ON OPTIN;GET {t}1 => A OK | A nil
             b SET {t}1 1 => b OK
             A CLIENT CACHING YES;CLIENT TRACKINGINFO => A OK | A [flags [on optin caching-yes] redirect :0 prefixes []]
             A MULTI;GET {t}1;EXEC;GET {t}2 => A OK | A QUEUED | A [1] | A nil
             b MSET {t}2 2 {t}1 1 => b OK | A >[invalidate [{t}1]]
             A CLIENT TRACKING ON OPTOUT => A -ERR You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, and then re-enabling it with a different mode.
             A CLIENT TRACKING OFF;CLIENT TRACKING ON OPTOUT NOLOOP => A OK | A OK
             A CLIENT CACHING NO;GET {t}1;GET {t}2 => A OK | A 1 | A 2
             b MSET {t}1 1 {t}2 2 => b OK | A >[invalidate [{t}2]]
             A GET {t}1;SET {t}1 2;GET {t}1 => A 1 | A OK | A 2
             b SET {t}1 3 => b OK | A >[invalidate [{t}1]]
             A CLIENT TRACKING OFF;CLIENT TRACKING ON BCAST PREFIX {t}a PREFIX {t}b NOLOOP => A OK | A OK
             A CLIENT TRACKING ON BCAST PREFIX {t} => A -ERR Prefix '{t}' overlaps with an existing prefix '{t}a'. Prefixes for a single client must not overlap.
             A CLIENT TRACKINGINFO => A [flags [on bcast noloop] redirect :0 prefixes [{t}a {t}b]]
             b SET {t}c 1;SET {t}a1 1 => b OK | b OK | A >[invalidate [{t}a1]]
             A SET {t}a1 2 => A OK
             b DEL {t}a1 => b :1 | A >[invalidate [{t}a1]]
             b SWAPDB 0 1 => b OK | A >[invalidate nil]
             A CLIENT TRACKING OFF;CLIENT TRACKINGINFO => A OK | A [flags [off] redirect :-1 prefixes []]",
        );
        let info = || server.client().run("INFO").text();
        assert_eq!(field(&info(), "tracking_clients"), Some("0"));
        eventually("all prefixes are removed", || {
            field(&info(), "tracking_total_prefixes") == Some("0")
        });
    });
}

#[test]
fn redirect_sends_invalidations_to_another_connection() {
    for_each_core_count(|server| {
        run_scenario(
            &server,
            "c SUBSCRIBE __redis__:invalidate => c [subscribe __redis__:invalidate :1]
             a CLIENT TRACKING ON REDIRECT 99999 => a -ERR The client ID you want redirect to does not exist
             a CLIENT TRACKING ON REDIRECT #c;GET k;CLIENT GETREDIR => a OK | a nil | a :#c
             b SET k 1 => b OK | c [message __redis__:invalidate [k]]
             a GET k => a 1
             b FLUSHALL => b OK | c [message __redis__:invalidate nil]
             D CLIENT TRACKING ON BCAST REDIRECT #c => D OK
             b SET q 1 => b OK | c [message __redis__:invalidate [q]]
             c RESET;QUIT => c RESET | c OK
             b SET q 1 => b OK | D >[tracking-redir-broken :#c]
             D CLIENT TRACKINGINFO => D [flags [on bcast broken_redirect] redirect :#c prefixes []]",
        );
    });
}

/// A connection that is blocked in `BLPOP` or `WAIT` gets invalidations immediately.
#[test]
fn a_blocked_client_receives_invalidations() {
    for_each_core_count(|server| {
        let mut cache = CachingClient::new(open_connection(&server), "");
        let mut writer = server.client();
        for blocking in ["BLPOP l 0", "WAIT 1 0"] {
            cache.read_and_cache("GET k", &["k"]);
            cache.connection.send(blocking.as_bytes()).unwrap();
            cache.connection.send(b"\r\n").unwrap();
            eventually("the client is blocked", || {
                let info = writer.run("INFO clients").text();
                field(&info, "blocked_clients") == Some("1")
            });
            writer.run("SET k 1");
            let message = cache.connection.reply().unwrap();
            assert_eq!(format_reply(&message), ">[invalidate [k]]", "{blocking}");
            writer.run("RPUSH l x");
            if blocking.starts_with("BLPOP") {
                assert_eq!(format_reply(&cache.reply()), "[l x]");
            }
        }
    });
}

#[test]
fn keys_evicted_from_the_tracking_table_are_invalidated() {
    for_each_core_count(|server| {
        server.client().run("CONFIG SET tracking-table-max-keys 8");
        let mut cache = CachingClient::new(open_connection(&server), "");
        for number in 0..200 {
            cache.read_and_cache(&format!("GET {number}"), &[&number.to_string()]);
        }
        let counted = |name: &str| {
            let info = server.client().run("INFO stats").text();
            field(&info, name).unwrap().parse::<usize>().unwrap()
        };
        assert!(counted("tracking_total_keys") <= 8 && counted("tracking_total_items") <= 8);
        eventually("evicted keys are invalidated", || {
            cache.apply_invalidations();
            cache.entries.len() == counted("tracking_total_keys")
        });
    });
}

/// A client that caches the values it reads.
struct CachingClient {
    connection: Connection,
    entries: BTreeMap<String, String>,
}

impl CachingClient {
    fn new(mut connection: Connection, options: &str) -> CachingClient {
        connection.run("HELLO 3");
        let on = format!("CLIENT TRACKING ON {options}");
        assert_eq!(format_reply(&connection.run(on.trim())), "OK");
        CachingClient {
            connection,
            entries: BTreeMap::new(),
        }
    }

    /// Returns the next reply, after applying the invalidations that precede it.
    fn reply(&mut self) -> Value {
        loop {
            let value = self.connection.reply().expect("a reply");
            let Value::Push(message) = value else {
                return value;
            };
            assert_eq!(message[0].text(), "invalidate");
            match &message[1] {
                Value::Nil => self.entries.clear(),
                keys => keys.elements().iter().for_each(|key| {
                    self.entries.remove(&key.text());
                }),
            }
        }
    }

    /// Applies all pending invalidations, by sending a `PING` and reading up to its reply.
    fn apply_invalidations(&mut self) {
        self.connection.send(b"PING\r\n").unwrap();
        self.reply();
    }

    /// Reads the next reply and caches it as the values of `keys`.
    fn cache_reply(&mut self, keys: &[&str]) {
        let reply = self.reply();
        let values = match &reply {
            Value::Array(values) => &values[..],
            value => std::slice::from_ref(value),
        };
        assert_eq!(values.len(), keys.len(), "{reply:?}");
        for (key, value) in keys.iter().zip(values) {
            self.entries.insert(key.to_string(), format_reply(value));
        }
    }

    fn read_and_cache(&mut self, request: &str, keys: &[&str]) {
        let request: Vec<&str> = request.split(' ').collect();
        self.connection.send(&command(&request)).unwrap();
        self.cache_reply(keys);
    }

    /// Sends a random pipeline of `GET`s, `MGET`s and scripts, and caches the results.
    fn read_random_keys(&mut self, rng: &mut SeededRng) {
        let (mut requests, mut read) = (Vec::new(), Vec::new());
        for _ in 0..=rng.below(12) {
            let [one, other] = [*rng.pick(&KEYS), *rng.pick(&KEYS)];
            let undeclared = format!("return redis.call('GET', '{one}')");
            let (request, keys): (Vec<&str>, _) = match rng.below(8) {
                0 => (vec!["MGET", one, other], vec![one, other]),
                1 => (
                    vec!["EVAL_RO", "return redis.call('GET', KEYS[1])", "1", one],
                    vec![one],
                ),
                2 => (vec!["EVAL_RO", &undeclared, "0"], vec![one]),
                3 => (vec!["SET", "own", "1"], vec![]),
                _ => (vec!["GET", one], vec![one]),
            };
            requests.extend(command(&request));
            read.push(keys);
        }
        self.connection.send(&requests).unwrap();
        for keys in read {
            match keys.is_empty() {
                true => drop(self.reply()),
                false => self.cache_reply(&keys),
            }
        }
    }
}

const KEYS: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];

/// Runs one random write command.
fn random_write(connection: &mut Connection, rng: &mut SeededRng) {
    let [one, other] = [*rng.pick(&KEYS), *rng.pick(&KEYS)];
    let value = rng.next();
    let request = match rng.below(100) {
        0 => "FLUSHALL".into(),
        1 => "SWAPDB 0 1".into(),
        2..10 => format!("DEL {one} {other}"),
        10..20 => format!("MSET {one} {value} {other} {value}"),
        20..25 => format!("RENAME {one} {other}"),
        25..30 => format!("SET {one} {value} PX 5"),
        30..35 => format!("COPY {one} {other} REPLACE"),
        35..40 => format!("EVAL redis.call('SET','{one}','{value}') 0"),
        _ => format!("SET {one} {value}"),
    };
    connection.run(&request);
}

/// Runs caching readers against concurrent writers, then checks that every cache matches the server.
fn expect_no_stale_values(
    connect: &(dyn Fn(usize) -> Connection + Sync),
    nodes: usize,
    modes: &[&str],
) {
    let seed = seed_from_env("QUORATE_TRACKING_SEED");
    println!("QUORATE_TRACKING_SEED={seed}");
    let is_over = AtomicBool::new(false);
    let mut caches: Vec<CachingClient> = std::thread::scope(|scope| {
        for number in 0..2 {
            let is_over = &is_over;
            scope.spawn(move || {
                let mut seed = SeededRng::new(seed ^ (number as u64 + 1));
                let mut connection = connect(number % nodes);
                while !is_over.load(Ordering::SeqCst) {
                    random_write(&mut connection, &mut seed);
                }
            });
        }
        let readers = modes.iter().enumerate().map(|(number, mode)| {
            scope.spawn(move || {
                let mut seed = SeededRng::new(seed ^ (number as u64 + 100));
                let mut cache = CachingClient::new(connect(number % nodes), mode);
                (0..300).for_each(|_| cache.read_random_keys(&mut seed));
                cache
            })
        });
        let readers: Vec<_> = readers.collect();
        let caches: Vec<_> = readers.into_iter().map(|one| one.join()).collect();
        is_over.store(true, Ordering::SeqCst);
        caches
            .into_iter()
            .map(|one| one.expect("a cache"))
            .collect()
    });
    let mut other = connect(0);
    for (cache, mode) in caches.iter_mut().zip(modes) {
        eventually(&format!("the '{mode}' cache matches the server"), || {
            cache.apply_invalidations();
            let mut cached = cache.entries.iter();
            cached.all(|(key, value)| format_reply(&other.run(&format!("GET {key}"))) == *value)
        });
    }
}

#[test]
fn no_client_cache_keeps_a_stale_value_under_concurrent_writes() {
    for_each_core_count(|server| {
        let connect = |_| open_connection(&server);
        expect_no_stale_values(&connect, 1, &["", "NOLOOP", "BCAST", "OPTOUT"]);
    });
}

#[test]
fn writes_on_any_node_invalidate_client_caches_on_all_nodes() {
    let mut cluster = Cluster::start_three_nodes(&["--durability", "low"]);
    expect_no_stale_values(&|node| cluster.connect(node), 3, &["", "", "", "BCAST"]);
    // A node that loses contact with the leader invalidates the caches of all its clients, without waiting for a key to
    // change.
    let isolated = cluster.follower();
    let mut cache = CachingClient::new(cluster.connect(isolated), "");
    cache.read_and_cache("GET quiet", &["quiet"]);
    for node in (0..3).filter(|node| *node != isolated) {
        cluster.kill(node);
    }
    let message = cache.connection.reply().unwrap();
    assert_eq!(format_reply(&message), ">[invalidate nil]");
}

/// Installing a checkpoint replaces all keys of a lagging node, so its clients' caches are stale.
#[test]
fn installing_a_checkpoint_invalidates_caches() {
    let mut cluster = Cluster::start_three_nodes(&SMALL_LOG_ARGS);
    let (leader, lagging) = (cluster.leader(), cluster.follower());
    let mut writer = cluster.connect(leader);
    writer.run("SET a old");
    let mut reader = cluster.connect(lagging);
    reader.run("GET a");
    reader.run("CLIENT CONSISTENCY stale");
    let mut cache = CachingClient::new(reader, "");
    cache.read_and_cache("GET a", &["a"]);
    cluster.pause(lagging);
    let written = cluster.raft_number(leader, "raft_last_index");
    writer.run("SET a new");
    let filler = "x".repeat(100_000);
    eventually("the log is purged past the follower", || {
        for number in 0..10 {
            writer.run(&format!("SET filler:{number} {filler}"));
        }
        writer.run("RAFT SNAPSHOT");
        cluster.raft_number(leader, "raft_purged_index") > written + 10
    });
    cluster.resume(lagging);
    eventually("the cache has the new value", || {
        cache.apply_invalidations();
        if !cache.entries.contains_key("a") {
            cache.read_and_cache("GET a", &["a"]);
        }
        cache.entries["a"] == "new"
    });
    eventually("the follower has installed a checkpoint", || {
        cluster.raft_number(lagging, "raft_snapshots_taken") > 0
    });
}
