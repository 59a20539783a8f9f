//! Keyspace notifications: their order across shards, and the classes that Redis 8 added.

use std::collections::HashMap;

use crate::kit::{Redis, Server, TestClient, command, for_each_core_count, ok};

/// Commands that replace values, and some that only change them.
const OVERWRITES: &str = "SET a 1; SET a 2; SET a 3 KEEPTTL; SET a 4 EX 100; GETSET a 1; SETEX a 100 1; SETNX a 1; \
    INCR a; INCRBYFLOAT a 1.5; APPEND a x; MSET a 1; MSETEX 1 a 1 EX 100; RPUSH l 1; SET l 1; DEL l; RPUSH l 1 2; \
    COPY l a REPLACE; COPY l a REPLACE; SET b 1; RENAME b a; SET b 1; RENAME b a; SADD s 1; SUNIONSTORE a s; \
    SINTERSTORE a s; SDIFFSTORE a s s; SET a 1; ZADD z 1 a; ZUNIONSTORE a 1 z; ZRANGESTORE a z 0 -1; SORT l STORE a; \
    SET b 1; BITOP NOT a b; GEOADD g 1 1 a; GEOSEARCHSTORE a g FROMLONLAT 1 1 BYRADIUS 1 km; \
    GEORADIUS g 1 1 1 km STORE a; PFADD p a; PFADD q b; PFMERGE p q; RPUSH m 1; SET m 1 KEEPTTL";

const FIELD_CHANGES: &str = "HSET h a 1 b 2 a 3; HMSET h c 1; HSETNX h c 1; HSETNX h d 1; HINCRBY h d 1; \
    HINCRBYFLOAT h d 1; HDEL h x a a b; HEXPIRE h 100 FIELDS 3 c x c; HEXPIRE h 100 NX FIELDS 2 c d; \
    HPERSIST h FIELDS 3 c x c; HEXPIRE h 0 FIELDS 2 c x; HSETEX h EX 100 FIELDS 3 a 1 b 2 a 3; \
    HSETEX h PXAT 1 FIELDS 2 a 1 n 1; HSET h a 1 c 1; HGETEX h EX 100 FIELDS 3 a x a; HGETEX h PERSIST FIELDS 3 a c x; \
    HGETEX h PXAT 1 FIELDS 2 a x; HGETDEL h FIELDS 3 b x b; HSET k\n| f,\n 1; EVAL redis.call('hset','h','e',1) 0; DEL h";

/// Each command with the channels and messages that follow it.
fn notifications(port: u16, classes: &str, lines: &str) -> Vec<(String, Vec<String>)> {
    let (mut client, mut listener) = (TestClient::connect(port), TestClient::connect(port));
    client.run("FLUSHALL");
    assert_eq!(
        client.run(&format!("CONFIG SET notify-keyspace-events {classes}")),
        ok()
    );
    listener.run("PSUBSCRIBE *");
    let run = |line: &str| {
        assert!(
            !client.call(&Vec::from_iter(line.split(' '))).is_error(""),
            "{line}"
        );
        client.run("PUBLISH end end");
        let messages = std::iter::repeat_with(|| {
            let message = listener.reply();
            format!(
                "{} {}",
                message.elements()[2].text(),
                message.elements()[3].text()
            )
        });
        (
            line.to_string(),
            messages
                .take_while(|message| message != "end end")
                .collect(),
        )
    };
    lines.split("; ").map(run).collect()
}

#[test]
fn overwrites_and_changed_fields_are_announced_as_by_redis() {
    let directory = tempfile::tempdir().unwrap();
    let Some(redis) = Redis::start_pinned("redis-8", directory.path(), &[]) else {
        return;
    };
    for_each_core_count(|server| {
        for (classes, lines) in [
            ("AEnoc", OVERWRITES),
            ("AESTIV", FIELD_CHANGES),
            ("hI", FIELD_CHANGES),
            ("gS", FIELD_CHANGES),
        ] {
            let [ours, theirs] =
                [server.port(), redis.port()].map(|port| notifications(port, classes, lines));
            ours.iter()
                .zip(&theirs)
                .for_each(|(ours, theirs)| assert_eq!(ours, theirs, "{classes}"));
        }
    });
}

#[test]
fn an_expired_field_is_named() {
    let server = Server::start(&["--notify-keyspace-events", "hV"]);
    let (mut client, mut listener) = (server.client(), server.client());
    listener.run("SUBSCRIBE __subkeyspaceevent@0__:hexpired|h");
    client.run("HSETEX h PX 1 FIELDS 1 field v");
    assert_eq!(listener.reply().elements()[2].text(), "5:field");
}

#[test]
fn one_keys_events_arrive_in_order_although_its_commands_run_on_different_shards() {
    let server = Server::with_cores(4, &["--notify-keyspace-events", "KA"]);
    let (mut client, mut listener) = (server.client(), server.client());
    listener.run("PSUBSCRIBE __keyspace@0__:*");
    let delete = "return redis.call('del', ARGV[1])";
    let keys = (0..300).map(|number| format!("k{number}"));
    let requests = keys.flat_map(|key| {
        [
            command(&["SET", &key, "1"]),
            command(&["EVAL", delete, "0", &key]),
        ]
    });
    let requests = Vec::from_iter(requests).concat();
    for _ in 0..20 {
        client.send(&requests);
        client.replies(600);
        let mut events = HashMap::<String, String>::new();
        for message in listener.replies(600) {
            *events.entry(message.elements()[2].text()).or_default() +=
                &message.elements()[3].text();
        }
        assert!(
            events.values().all(|events| events == "setdel"),
            "{events:?}"
        );
    }
}
