//! Work that runs on several shards in parallel: multi-shard commands, which run as one subrequest per shard, and
//! scripts that are confined to one slot.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use crate::kit::{
    Cluster, Connection, Server, TEST_TIMEOUT, Value, bulk, command, for_each_core_count,
    format_reply, integer, ok,
};

/// With four shards, these keys are spread over at least three of them.
const KEYS: [&str; 6] = ["a", "b", "x", "d", "e", "f"];

/// Checks that multi-key writes are atomic. A writer repeatedly sets all keys to the same, increasing number.
/// Successive `GET`s must never see the number decrease, and `MGET` must see equal values.
fn expect_atomic_multi_key_writes(mut writer: Connection, readers: impl Fn() -> Connection) {
    let write = |number: usize| match number % 2 {
        0 => vec![format!(
            "MSET {}",
            KEYS.map(|key| format!("{key} {number}")).join(" ")
        )],
        _ => [
            &["MULTI".to_string()][..],
            &KEYS.map(|key| format!("SET {key} {number}")),
            &["EXEC".into()],
        ]
        .concat(),
    };
    let number = |value: &Value| value.text().parse::<usize>().expect("a number");
    writer.pipeline(&write(0)).expect("a reply");
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        for first in 0..3 {
            let (mut reader, is_done) = (readers(), &is_done);
            assert_eq!(reader.run("EXISTS a b"), integer(2));
            scope.spawn(move || {
                let (mut seen, mut index) = (0, first);
                while !is_done.load(Relaxed) {
                    index += 1;
                    let request = match index % 7 {
                        0 => format!("MGET {}", KEYS.join(" ")),
                        key => format!("GET {}", KEYS[key - 1]),
                    };
                    let reply = reader.run(&format!("WITH CONSISTENCY stale {request}"));
                    let found: Vec<usize> = match index % 7 {
                        0 => reply.elements().iter().map(number).collect(),
                        _ => vec![number(&reply)],
                    };
                    assert!(
                        found.iter().all(|one| *one == found[0] && *one >= seen),
                        "{found:?} after {seen}"
                    );
                    seen = found[0];
                }
            });
        }
        let failed = (0..150).find(|round| {
            let requests: Vec<String> =
                (10 * round + 1..=10 * round + 10).flat_map(write).collect();
            writer.pipeline(&requests).is_err()
        });
        is_done.store(true, Relaxed);
        assert_eq!(failed, None);
    });
    assert_eq!(writer.run("GET f"), bulk("1500"));
}

#[test]
fn cross_shard_writes_are_atomic() {
    let server = Server::with_cores(5, &[]);
    let connect = || Connection::open(server.port(), TEST_TIMEOUT).expect("a connection");
    expect_atomic_multi_key_writes(connect(), connect);
}

#[test]
fn cross_shard_writes_are_atomic_on_a_follower() {
    let mut cluster = Cluster::on_loopback(3, &["--durability", "low"]).with_cores(&[4]);
    cluster.bootstrap(3);
    let follower = cluster.follower();
    expect_atomic_multi_key_writes(cluster.connect(follower), || cluster.connect(follower));
    cluster.expect_equal_digests();
}

#[test]
fn a_cross_shard_command_appears_once_in_the_slow_log_and_command_stats() {
    for_each_core_count(|server| {
        let mut client = server.client();
        client.run("CONFIG SET slowlog-log-slower-than 0");
        assert_eq!(client.run("MSET a 1 b 2 c 3 a 4"), ok());
        let log = client.run("SLOWLOG GET 100");
        let logged = log
            .elements()
            .iter()
            .map(|entry| format_reply(&entry.elements()[3]));
        let logged: Vec<String> = logged.filter(|words| words.contains("MSET")).collect();
        assert!(
            logged.len() == 1
                && ["a", "b", "c", "4"]
                    .iter()
                    .all(|word| logged[0].contains(word)),
            "{logged:?}"
        );
        client.run("LPUSH d x");
        let values = client.run("MGET c absent a d b a");
        let (nil, found) = (client.run("GET absent"), ["3", "4", "2", "4"].map(bulk));
        let [c, a, b, again] = found;
        assert_eq!(values.elements(), [c, nil.clone(), a, nil, b, again]);
        assert_eq!(client.run("EXISTS a a b absent"), integer(3));
        assert!(client.run("MSET a 1 b").is_error("ERR wrong number"));
        assert_eq!(client.run("DEL a b a absent d"), integer(3));
        for name in ["mget", "exists", "del"] {
            assert!(
                client
                    .info_field(&format!("cmdstat_{name}"))
                    .starts_with("calls=1,"),
                "{name}"
            );
        }
    });
}

#[test]
fn a_large_mget_keeps_its_order_after_the_shard_count_changes() {
    let mut server = Server::with_cores(5, &[]);
    let keys: Vec<String> = (0..20_000).map(|index| format!("key:{index}")).collect();
    let pairs = keys.iter().flat_map(|key| [key.as_str(); 2]);
    assert_eq!(
        server
            .client()
            .call(&["MSET"].into_iter().chain(pairs).collect::<Vec<_>>()),
        ok()
    );
    for cores in [2, 1] {
        let mget: Vec<&str> = ["MGET"]
            .into_iter()
            .chain(keys.iter().map(String::as_str))
            .collect();
        assert!(
            server
                .client()
                .call(&mget)
                .elements()
                .iter()
                .map(Value::text)
                .eq(keys.iter().cloned())
        );
        server.kill();
        server.launch_with_cores(cores);
    }
    assert_eq!(server.client().run("DBSIZE"), integer(20_000));
}

#[test]
fn a_cross_shard_transaction_serves_blocked_clients_before_it_replies() {
    for_each_core_count(|server| {
        let (mut pusher, mut other) = (server.client(), server.client());
        let mut waiters = ["a", "b", "c"].map(|key| {
            let mut client = server.client();
            client.send(command(&["BLPOP", key, "0"]));
            client
        });
        crate::kit::eventually("three blocked clients", || {
            other.info_field("blocked_clients") == "3"
        });
        for request in ["MULTI", "LPUSH a x", "LPUSH b x", "LPUSH c x"] {
            pusher.run(request);
        }
        assert_eq!(pusher.run("EXEC").elements(), [1; 3].map(integer));
        assert_eq!(other.run("EXISTS a b c"), integer(0));
        for waiter in &mut waiters {
            assert_eq!(waiter.reply().elements()[1], bulk("x"));
        }
    });
}

#[test]
fn keyspace_notifications_of_a_multi_key_command_follow_its_key_order() {
    let server = Server::with_cores(5, &["--notify-keyspace-events", "E$"]);
    let (mut listener, mut client) = (server.client(), server.client());
    listener.run("SUBSCRIBE __keyevent@0__:set");
    for _ in 0..20 {
        assert_eq!(client.run("MSET a 1 b 1 x 1 d 1 e 1 f 1"), ok());
        for key in KEYS {
            assert_eq!(listener.reply().elements()[2], bulk(key));
        }
    }
}

/// The endless script on key `b` runs until it hits the limit on script work, seconds after the other scripts have
/// replied.
#[test]
fn a_single_slot_script_blocks_only_its_own_shard() {
    const SCRIPT: &str = "while ARGV[1] do end return redis.call('incr', KEYS[1])";
    let server = Server::with_cores(3, &[]);
    // Enough connections that some are on a core that the script does not occupy.
    let mut clients: Vec<_> = (0..24).map(|_| server.client()).collect();
    for client in &mut clients {
        assert!(client.call(&["EVAL", SCRIPT, "1", "b"]).int() > 0);
    }
    let mut long = server.client();
    long.send(command(&["EVAL", SCRIPT, "1", "b", "forever"]));
    assert!(long.is_silent_for(Duration::from_millis(300)));
    for client in &mut clients {
        client.send(command(&["EVAL", SCRIPT, "1", "x"]));
    }
    crate::kit::eventually("a script on the other shard replies", || {
        clients
            .iter_mut()
            .any(|client| !client.is_silent_for(Duration::from_millis(1)))
    });
    assert!(
        long.is_silent_for(Duration::from_millis(1)),
        "the long script finished too early"
    );
}

#[test]
fn a_pipelined_evalsha_ro_finds_the_script_that_eval_ro_cached() {
    let server = Server::with_cores(3, &[]);
    let mut client = server.client();
    for round in 0..50 {
        let script = format!("return {round}");
        let hashed = client.call(&["EVAL_RO", "return redis.sha1hex(ARGV[1])", "0", &script]);
        let sha = hashed.text().to_owned();
        let pipeline = [
            command(&["EVAL_RO", &script, "1", "a"]),
            command(&["EVALSHA_RO", &sha, "1", "a"]),
        ];
        client.send(pipeline.concat());
        assert_eq!(client.replies(2), [integer(round), integer(round)]);
    }
}

/// Pipelined cross-shard writes must share their inter-core messages. Coordinating each command separately would cost
/// two messages for every other shard involved.
#[test]
fn cross_shard_writes_send_inter_core_messages_per_batch_not_per_command() {
    const COMMANDS: i64 = 2000;
    let server = Server::with_cores(4, &[]);
    let mut client = server.client();
    let pairs = KEYS.iter().flat_map(|key| [*key, "v"]);
    let mset: Vec<_> = std::iter::once("MSET").chain(pairs).collect();
    let mut transaction = command(&["MULTI"]);
    for key in KEYS {
        transaction.extend(command(&["SET", key, "v"]));
    }
    transaction.extend(command(&["EXEC"]));
    let del = command(&[&["DEL"], &KEYS[..]].concat());
    for (request, replies) in [(command(&mset), 1), (del, 1), (transaction, 8)] {
        let before: i64 = client.info_field("total_core_messages").parse().unwrap();
        client.send(request.repeat(COMMANDS as usize));
        client.replies(COMMANDS * replies);
        let after: i64 = client.info_field("total_core_messages").parse().unwrap();
        assert!(after - before < COMMANDS, "{} messages", after - before);
    }
}

/// Each command that needs all shards takes exclusive access to a shard as soon as the previous command releases it,
/// which could starve the checkpoint.
#[test]
fn a_checkpoint_completes_under_a_stream_of_commands_that_need_all_shards() {
    let server = Server::with_cores(3, &[]);
    let mut client = server.client();
    for index in 0..200 {
        let set = client.call(&["SETRANGE", &format!("key:{index}"), "30000", "x"]);
        assert_eq!(set, integer(30001));
    }
    let script = command(&["EVAL", "return redis.call('incr', ARGV[1])", "0", "n"]);
    for request in [script, command(&["DBSIZE"])] {
        let mut load = server.client();
        load.send(request.repeat(400));
        assert!(!client.run("BGSAVE").is_error(""));
        crate::kit::eventually("the checkpoint completes", || {
            load.send(request.repeat(200));
            load.replies(200);
            client.info_field("rdb_bgsave_in_progress") == "0"
        });
        assert_eq!(client.info_field("rdb_last_bgsave_status"), "ok");
    }
}

#[test]
fn eviction_keeps_up_with_scripts_that_need_all_shards() {
    const SCRIPT: &str = "return redis.call('setrange', ARGV[1], 2000, 'x')";
    let limit = ["--maxmemory", "24mb", "--maxmemory-policy", "allkeys-lru"];
    let server = Server::with_cores(4, &limit);
    let (mut client, mut load) = (server.client(), server.client());
    let batch = |round: usize| -> Vec<u8> {
        let keys = (0..100).map(|index| format!("key:{round}:{index}"));
        keys.flat_map(|key| command(&["EVAL", SCRIPT, "0", &key]))
            .collect()
    };
    load.send([batch(0), batch(1), batch(2)].concat());
    for round in 3..300 {
        load.send(batch(round));
        assert_eq!(load.replies(100), vec![integer(2001); 100]);
    }
    let keys = client.run("DBSIZE").int();
    assert!(keys < 15_000, "{keys} of 30,000 keys of 2 kB are left");
}

#[test]
fn messages_of_one_connections_scripts_keep_their_order_with_declared_keys() {
    let server = Server::with_cores(5, &[]);
    let (mut client, mut subscriber) = (server.client(), server.client());
    subscriber.run("SUBSCRIBE c");
    for setting in ["slot", "no"] {
        let reply = client.call(&["CONFIG", "SET", "script-undeclared-keys", setting]);
        assert_eq!(reply, ok());
        let numbers = Vec::from_iter((0..300).map(|number| number.to_string()));
        let script = "return redis.call('publish', 'c', KEYS[1])";
        let requests = numbers
            .iter()
            .map(|number| command(&["EVAL", script, "1", number]));
        client.send(Vec::from_iter(requests).concat());
        assert_eq!(client.replies(300), vec![integer(1); 300]);
        for number in &numbers {
            assert_eq!(subscriber.reply().elements()[2], bulk(number));
        }
    }
}
