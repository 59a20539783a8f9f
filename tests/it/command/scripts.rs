//! Scripts: caching on every shard and node, atomicity, and the `script-undeclared-keys` setting.

use crate::kit::{
    Cluster, Connection, Server, Value, bulk, eventually, for_each_core_count, integer, ok,
};

/// A script that increments a key that is declared in `KEYS`, and one that is not.
const INCR_TWO_KEYS: &str =
    "redis.call('incr','other:'..KEYS[1]) return redis.call('incr',KEYS[1])";

fn eval(client: &mut Connection, script: &str, keys: &[&str]) -> Value {
    let count = keys.len().to_string();
    let args: Vec<&str> = ["EVAL", script, &count]
        .iter()
        .chain(keys)
        .copied()
        .collect();
    client.call(&args).unwrap()
}

fn connect(server: &Server) -> Connection {
    Connection::open(server.port(), crate::kit::TEST_TIMEOUT).unwrap()
}

#[test]
fn a_script_is_atomic_across_shards() {
    const WRITERS: usize = 4;
    const ROUNDS: usize = 50;
    for_each_core_count(|server| {
        std::thread::scope(|scope| {
            for writer in 0..WRITERS {
                let server = &server;
                scope.spawn(move || {
                    let mut client = connect(server);
                    for round in 0..ROUNDS {
                        let key = format!("k{}", (writer + round) % 7);
                        eval(&mut client, INCR_TWO_KEYS, &[&key]).int();
                    }
                });
            }
            let mut client = connect(&server);
            for _ in 0..ROUNDS {
                let keys: Vec<String> = (0..7).map(|n| format!("k{n} other:k{n}")).collect();
                let seen = client.run(&format!("MGET {}", keys.join(" ")));
                let seen = seen.elements();
                assert!(seen.chunks(2).all(|pair| pair[0] == pair[1]), "{seen:?}");
            }
        });
        let mut client = connect(&server);
        let sum: i64 = (0..7)
            .map(|n| {
                client
                    .run(&format!("GET k{n}"))
                    .text()
                    .parse::<i64>()
                    .unwrap()
            })
            .sum();
        assert_eq!(sum, (WRITERS * ROUNDS) as i64);
    });
}

#[test]
fn evalsha_finds_a_script_after_a_restart_and_in_transactions() {
    for_each_core_count(|mut server| {
        let mut client = connect(&server);
        let loaded = client.call(&["SCRIPT", "LOAD", "return {KEYS[1],ARGV[1]}"]);
        let loaded = loaded.unwrap().text();
        // Scripts run by `EVAL_RO` are cached too.
        let read = "return redis.call('get',KEYS[1])";
        assert_eq!(
            client.call(&["EVAL_RO", read, "1", "k"]).unwrap(),
            Value::Nil
        );
        let read = client.call(&["SCRIPT", "LOAD", read]).unwrap().text();
        client.run("MULTI");
        assert_eq!(
            client
                .call(&["EVAL", "return redis.call('set','k',ARGV[1])", "0", "v"])
                .unwrap(),
            Value::Simple("QUEUED".into())
        );
        client.run(&format!("EVALSHA {read} 1 k"));
        client.run("SCRIPT FLUSH");
        client.run(&format!("EVALSHA {read} 1 k"));
        let replies = client.run("EXEC");
        let replies = replies.elements();
        assert_eq!(replies[..3], [ok(), bulk("v"), ok()]);
        assert!(matches!(&replies[3], Value::Error(text) if text.starts_with("NOSCRIPT")));
        let library = "#!lua name=l\nredis.register_function('f',function(keys) return redis.call('get',keys[1]) end)";
        assert_eq!(
            client.call(&["FUNCTION", "LOAD", library]).unwrap(),
            bulk("l")
        );
        let again = client.call(&["SCRIPT", "LOAD", "return {KEYS[1],ARGV[1]}"]);
        assert_eq!(again.unwrap(), bulk(&loaded));
        server.stop(libc::SIGTERM);
        server.launch();
        let mut client = connect(&server);
        let expected = Value::Array(vec![bulk("a"), bulk("b")]);
        assert_eq!(client.run(&format!("EVALSHA {loaded} 1 a b")), expected);
        assert_eq!(client.run("FCALL f 1 k"), bulk("v"));
    });
}

#[test]
fn undeclared_keys_can_be_forbidden() {
    for_each_core_count(|server| {
        let mut client = connect(&server);
        let refused =
            |value: Value| matches!(value, Value::Error(text) if text.contains("undeclared"));
        assert_eq!(eval(&mut client, INCR_TWO_KEYS, &["k"]), integer(1));
        for (setting, other, same_slot) in [
            ("no", true, true),
            ("slot", true, false),
            ("yes", false, false),
        ] {
            assert_eq!(
                client.run(&format!("CONFIG SET script-undeclared-keys {setting}")),
                ok()
            );
            eventually("the setting takes effect", || {
                let reply = client.run("CONFIG GET script-undeclared-keys");
                reply.elements()[1] == bulk(setting)
            });
            assert_eq!(
                refused(eval(&mut client, INCR_TWO_KEYS, &["k"])),
                other,
                "{setting}"
            );
            assert_eq!(
                refused(eval(&mut client, INCR_TWO_KEYS, &["{k}"])),
                same_slot,
                "{setting}"
            );
            assert_eq!(
                refused(eval(&mut client, "return redis.call('dbsize')", &["k"])),
                other
            );
            let declared = eval(
                &mut client,
                "return redis.call('exists',KEYS[1],KEYS[2])",
                &["k", "x"],
            );
            assert_eq!(declared, integer(1));
        }
    });
}

#[test]
fn a_script_loaded_on_one_node_is_cached_on_every_node() {
    let cluster = Cluster::start_three_nodes(&[]);
    let follower = cluster.follower();
    let mut client = cluster.connect(follower);
    assert_eq!(eval(&mut client, INCR_TWO_KEYS, &["k"]), integer(1));
    let sha = client
        .call(&["SCRIPT", "LOAD", INCR_TWO_KEYS])
        .unwrap()
        .text();
    for node in 0..cluster.node_count() {
        let mut client = cluster.connect(node);
        assert_eq!(
            client.run(&format!("EVALSHA {sha} 1 k")),
            integer(node as i64 + 2)
        );
    }
    cluster.expect_equal_digests();
}
