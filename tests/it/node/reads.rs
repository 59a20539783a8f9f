//! Random reads, pattern matching, hit and miss counters, and the slow log.

use std::collections::HashSet;

use crate::kit::{
    Server, TestClient, Value, command, error, field, for_each_core_count, integer, ok,
};

/// Sends a command `count` times in one pipeline.
fn repeat(wire: &mut TestClient, words: &str, count: usize) -> Vec<Value> {
    let words: Vec<&str> = words.split(' ').collect();
    wire.send(command(&words).repeat(count));
    wire.replies(count as i64)
}

#[test]
fn random_reads_in_one_pipeline_differ() {
    for_each_core_count(|server| {
        let mut wire = server.client();
        for number in 0..50 {
            wire.run(&format!("SET key:{number} v"));
            wire.run(&format!("SADD s m:{number}"));
            wire.run(&format!("HSET h m:{number} v"));
            wire.run(&format!("ZADD z 1 m:{number}"));
        }
        for read in [
            "SRANDMEMBER s",
            "HRANDFIELD h",
            "ZRANDMEMBER z",
            "RANDOMKEY",
        ] {
            let samples = repeat(&mut wire, read, 400);
            let samples: HashSet<String> = samples.iter().map(Value::text).collect();
            assert!(samples.len() > 25, "{read}: {samples:?}");
            // The same in a read-only transaction that is pipelined after a write.
            let pipeline = [
                &command(&["SET", "key:1", "w"])[..],
                &command(&["MULTI"]),
                &command(&read.split(' ').collect::<Vec<_>>()).repeat(100),
                &command(&["EXEC"]),
            ];
            wire.send(pipeline.concat());
            let samples = wire.replies(103).pop().unwrap();
            let samples: HashSet<String> = samples.elements().iter().map(Value::text).collect();
            assert!(samples.len() > 15, "{read}: {samples:?}");
        }
    });
}

#[test]
fn only_reads_count_as_hits_and_misses() {
    for_each_core_count(|server| {
        let mut wire = server.client();
        let counts = |wire: &mut TestClient| {
            let info = wire.run("INFO stats").text();
            ["keyspace_hits", "keyspace_misses"].map(|name| field(&info, name).unwrap().to_string())
        };
        for number in 0..20 {
            wire.run(&format!("SET key:{number} v EX 100"));
            wire.run(&format!("INCR count:{number}"));
        }
        assert_eq!(counts(&mut wire), ["0", "0"]);
        wire.run("MGET key:1 key:2 nothing");
        wire.run("EXISTS key:3");
        assert_eq!(counts(&mut wire), ["3", "1"]);
        assert_eq!(wire.run("CONFIG RESETSTAT"), ok());
        assert_eq!(counts(&mut wire), ["0", "0"]);
    });
}

#[test]
fn a_pattern_that_takes_too_long_is_refused() {
    let server = Server::start(1, &[]);
    let mut wire = server.client();
    let (key, class) = ("a".repeat(200_000), "bcdefghij".repeat(2000));
    wire.call(&["SADD", "s", &key]);
    wire.call(&["SET", &key, "v"]);
    let none = Value::Array(Vec::new());
    assert_eq!(wire.call(&["KEYS", &format!("*[{class}]")]), none);
    let pattern = format!("*{}b", "a".repeat(5000));
    for read in [
        &["KEYS", &pattern[..]][..],
        &["SCAN", "0", "MATCH", &pattern],
        &["SSCAN", "s", "0", "MATCH", &pattern],
    ] {
        assert!(wire.call(read).is_error("ERR the pattern takes too long"));
    }
}

/// The names of the commands in the slow log, the newest first.
fn slowlog_commands(wire: &mut TestClient) -> Vec<String> {
    let entries = wire.run("SLOWLOG GET 100");
    let names = entries.elements().iter().map(|entry| {
        let arguments = &entry.elements()[3];
        arguments.elements()[0].text().to_lowercase()
    });
    names.collect()
}

#[test]
fn the_slow_log_misses_nothing() {
    for_each_core_count(|server| {
        let mut wire = server.client();
        // Adding or looking up 100,000 members always takes more than a millisecond.
        wire.run("CONFIG SET slowlog-log-slower-than 1000");
        let members: Vec<String> = (0..100_000).map(|number| format!("m:{number}")).collect();
        let with = |words: &[&str]| {
            let words = words.iter().copied();
            command(
                &words
                    .chain(members.iter().map(String::as_str))
                    .collect::<Vec<_>>(),
            )
        };
        let (add, lookup) = (with(&["SADD", "s"]), with(&["SMISMEMBER", "s"]));
        let count = |names: &[String], name: &str| names.iter().filter(|one| *one == name).count();
        for _ in 0..3 {
            wire.send(&add);
            wire.reply();
            wire.send(&lookup);
            wire.reply();
        }
        wire.run("SPOP s 99000");
        let names = slowlog_commands(&mut wire);
        let counts = ["sadd", "smismember", "spop"].map(|name| count(&names, name));
        assert_eq!(counts, [3, 3, 1]);
        // A transaction's commands are logged individually.
        wire.send([&command(&["MULTI"])[..], &add, &command(&["EXEC"])].concat());
        wire.replies(3);
        let names = slowlog_commands(&mut wire);
        assert_eq!(count(&names, "sadd"), 4, "{names:?}");
        assert!(!names.iter().any(|name| name.contains("exec")), "{names:?}");
        // Threshold 0 logs every command, but no secrets.
        wire.run("CONFIG SET slowlog-log-slower-than 0");
        wire.run("SLOWLOG RESET");
        repeat(&mut wire, "GET nothing", 20);
        wire.run("AUTH secret");
        assert_eq!(count(&slowlog_commands(&mut wire), "get"), 20);
        let entries = format!("{:?}", wire.run("SLOWLOG GET 100"));
        assert!(!entries.contains("secret"), "{entries}");
    });
}

#[test]
fn an_unsupported_redis_command_is_not_reported_as_unknown() {
    let server = Server::start(1, &[]);
    let mut wire = server.client();
    let missing = error("ERR the command 'failover' is not supported by quorate");
    assert_eq!(wire.run("FAILOVER"), missing);
    wire.run("MULTI");
    wire.run("SET a 1");
    assert_eq!(wire.run("FAILOVER"), missing);
    assert!(wire.run("EXEC").is_error("EXECABORT"));
    assert_eq!(wire.run("EXISTS a"), integer(0));
}
