//! A blocked client is served before the pusher's pipeline can take the data away.

use super::blocked_client;
use crate::kit::{for_each_core_count, format_reply};

/// A blocking command, a pipeline, and a part of the blocked client's reply.
const CASES: [(&str, &str, &str); 16] = [
    ("BLPOP k 0", "RPUSH k go,DEL k", "go"),
    ("BRPOP a b c k 0", "LPUSH k go,PING,UNLINK a b k", "go"),
    ("BLMPOP 0 2 a k LEFT", "RPUSH k go,LPOP k", "go"),
    ("BLMOVE k other LEFT LEFT 0", "RPUSH k go,SET k text", "go"),
    ("BRPOPLPUSH k other 0", "RPUSH k go,BLPOP k 0.01", "go"),
    ("BLPOP k 0", "RPUSH k go,RPUSH k late,LTRIM k -1 -1", "go"),
    ("BLPOP k 0", "RPUSH a go,RENAME a k,RENAME k b", "go"),
    ("BLPOP k 0", "RPUSH k go,FLUSHALL", "go"),
    ("BLPOP k 0", "MULTI,RPUSH k go,EXEC,MULTI,DEL k,EXEC", "go"),
    (
        "BLPOP k 0",
        "EVAL redis.call('rpush',KEYS[1],'go') 1 k,DEL k",
        "go",
    ),
    (
        "BLPOP k 0",
        "RPUSH k go,EVAL redis.call('del',KEYS[1]) 1 k",
        "go",
    ),
    ("BZPOPMIN k 0", "ZADD k 1 go,ZREM k go", "go"),
    ("BZPOPMAX a k 0", "ZADD k 1 go,PEXPIRE k 0", "go"),
    (
        "BZMPOP 0 1 k MIN",
        "WITH DURABILITY high ZADD k 1 go,ZPOPMIN k",
        "go",
    ),
    (
        "XREAD BLOCK 0 STREAMS a k $ $",
        "XADD k MAXLEN 2 1 f go,XADD k MAXLEN 2 2 f v,XADD k MAXLEN 2 3 f v",
        "go",
    ),
    (
        "XREADGROUP GROUP g c BLOCK 0 STREAMS s >",
        "XADD s 1 f go,XADD s MINID 2 2 f v",
        "go",
    ),
];

/// Splits at the commas outside parentheses.
fn commands(pipeline: &str) -> Vec<&str> {
    let mut depth = 0;
    let is_separator = |letter| {
        depth += i32::from(letter == '(') - i32::from(letter == ')');
        letter == ',' && depth == 0
    };
    pipeline.split(is_separator).collect()
}

#[test]
fn a_pipeline_does_not_remove_what_it_has_pushed_for_a_blocked_client() {
    for_each_core_count(|server| {
        let mut producer = server.client();
        for (request, pipeline, expected) in CASES {
            producer.expect(&[("FLUSHALL", "OK"), ("XGROUP CREATE s g 0 MKSTREAM", "OK")]);
            let mut waiter = blocked_client(&server, &mut producer, request, 1);
            let commands = commands(pipeline);
            let encode = |line: &&str| crate::kit::command(&Vec::from_iter(line.split(' ')));
            producer.send(Vec::from_iter(commands.iter().flat_map(encode)));
            producer.replies(commands.len() as i64);
            assert_eq!(
                super::clients_stat(&mut producer, "blocked_clients"),
                0,
                "{pipeline}"
            );
            let reply = format_reply(&waiter.reply());
            assert!(reply.contains(expected), "{pipeline}: {reply}");
        }
    });
}

#[test]
fn each_signal_of_a_pipeline_wakes_one_client() {
    for_each_core_count(|server| {
        let mut producer = server.client();
        let waiters = Vec::from_iter(
            (1..=5).map(|count| blocked_client(&server, &mut producer, "BLPOP k 0", count)),
        );
        producer.send(String::from_iter(
            (0..8).map(|number| format!("RPUSH k {number}\r\nDEL k\r\n")),
        ));
        let deleted = producer
            .replies(16)
            .iter()
            .skip(1)
            .step_by(2)
            .map(|reply| reply.int())
            .collect::<Vec<_>>();
        assert_eq!(deleted, [0, 0, 0, 0, 0, 1, 1, 1]);
        for (number, mut waiter) in waiters.into_iter().enumerate() {
            assert_eq!(
                waiter.reply(),
                super::pop_reply(&["k", &number.to_string()])
            );
        }
    });
}
