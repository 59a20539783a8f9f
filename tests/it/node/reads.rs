//! Commands that return random elements, glob pattern matching, keyspace hit and miss counters, and the slow log.

use std::collections::HashSet;

use crate::kit::{
    Server, TestClient, Value, command, error, field, for_each_core_count, integer, ok,
};

/// Sends a command `count` times in one pipeline.
fn run_repeated(client: &mut TestClient, words: &str, count: usize) -> Vec<Value> {
    let words: Vec<&str> = words.split(' ').collect();
    client.send(command(&words).repeat(count));
    client.replies(count as i64)
}

#[test]
fn repeated_random_element_commands_in_one_pipeline_return_different_elements() {
    for_each_core_count(|server| {
        let mut client = server.client();
        for number in 0..50 {
            client.run(&format!("SET key:{number} v"));
            client.run(&format!("SADD s m:{number}"));
            client.run(&format!("HSET h m:{number} v"));
            client.run(&format!("ZADD z 1 m:{number}"));
        }
        for read in [
            "SRANDMEMBER s",
            "HRANDFIELD h",
            "ZRANDMEMBER z",
            "RANDOMKEY",
        ] {
            let samples = run_repeated(&mut client, read, 400);
            let samples: HashSet<String> = samples.iter().map(Value::text).collect();
            assert!(samples.len() > 25, "{read}: {samples:?}");
            // Replies also differ within a read-only transaction that is pipelined after a write.
            let pipeline = [
                &command(&["SET", "key:1", "w"])[..],
                &command(&["MULTI"]),
                &command(&read.split(' ').collect::<Vec<_>>()).repeat(100),
                &command(&["EXEC"]),
            ];
            client.send(pipeline.concat());
            let samples = client.replies(103).pop().unwrap();
            let samples: HashSet<String> = samples.elements().iter().map(Value::text).collect();
            assert!(samples.len() > 15, "{read}: {samples:?}");
        }
    });
}

#[test]
fn only_reads_count_as_hits_and_misses() {
    for_each_core_count(|server| {
        let mut client = server.client();
        let counts = |client: &mut TestClient| {
            let info = client.run("INFO stats").text();
            ["keyspace_hits", "keyspace_misses"].map(|name| field(&info, name).unwrap().to_string())
        };
        for number in 0..20 {
            client.run(&format!("SET key:{number} v EX 100"));
            client.run(&format!("INCR count:{number}"));
        }
        assert_eq!(counts(&mut client), ["0", "0"]);
        client.run("MGET key:1 key:2 nothing");
        client.run("EXISTS key:3");
        assert_eq!(counts(&mut client), ["3", "1"]);
        assert_eq!(client.run("CONFIG RESETSTAT"), ok());
        assert_eq!(counts(&mut client), ["0", "0"]);
    });
}

#[test]
fn a_glob_pattern_that_takes_too_long_to_match_is_rejected() {
    let server = Server::start(&[]);
    let mut client = server.client();
    let (key, class) = ("a".repeat(200_000), "bcdefghij".repeat(2000));
    client.call(&["SADD", "s", &key]);
    client.call(&["SET", &key, "v"]);
    let none = Value::Array(Vec::new());
    assert_eq!(client.call(&["KEYS", &format!("*[{class}]")]), none);
    let pattern = format!("*{}b", "a".repeat(5000));
    for read in [
        &["KEYS", &pattern[..]][..],
        &["SCAN", "0", "MATCH", &pattern],
        &["SSCAN", "s", "0", "MATCH", &pattern],
    ] {
        assert!(client.call(read).is_error("ERR the pattern takes too long"));
    }
}

/// The names of the commands in the slow log, the newest first.
fn slowlog_commands(client: &mut TestClient) -> Vec<String> {
    let entries = client.run("SLOWLOG GET 100");
    let names = entries.elements().iter().map(|entry| {
        let arguments = &entry.elements()[3];
        arguments.elements()[0].text().to_lowercase()
    });
    names.collect()
}

#[test]
fn the_slow_log_records_every_slow_command() {
    for_each_core_count(|server| {
        let mut client = server.client();
        // Adding or looking up 100,000 members always takes more than a millisecond.
        client.run("CONFIG SET slowlog-log-slower-than 1000");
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
            client.send(&add);
            client.reply();
            client.send(&lookup);
            client.reply();
        }
        client.run("SPOP s 99000");
        let names = slowlog_commands(&mut client);
        let counts = ["sadd", "smismember", "spop"].map(|name| count(&names, name));
        assert_eq!(counts, [3, 3, 1]);
        // A transaction's commands are logged individually.
        client.send([&command(&["MULTI"])[..], &add, &command(&["EXEC"])].concat());
        client.replies(3);
        let names = slowlog_commands(&mut client);
        assert_eq!(count(&names, "sadd"), 4, "{names:?}");
        assert!(!names.iter().any(|name| name.contains("exec")), "{names:?}");
        // Threshold 0 logs every command, but no secrets.
        client.run("CONFIG SET slowlog-log-slower-than 0");
        client.run("SLOWLOG RESET");
        run_repeated(&mut client, "GET nothing", 20);
        client.run("AUTH secret");
        assert_eq!(count(&slowlog_commands(&mut client), "get"), 20);
        let entries = format!("{:?}", client.run("SLOWLOG GET 100"));
        assert!(!entries.contains("secret"), "{entries}");
    });
}

#[test]
fn an_unsupported_redis_command_is_not_reported_as_unknown() {
    let server = Server::start(&[]);
    let mut client = server.client();
    let missing = error("ERR the command 'failover' is not supported by quorate");
    assert_eq!(client.run("FAILOVER"), missing);
    client.run("MULTI");
    client.run("SET a 1");
    assert_eq!(client.run("FAILOVER"), missing);
    assert!(client.run("EXEC").is_error("EXECABORT"));
    assert_eq!(client.run("EXISTS a"), integer(0));
}
