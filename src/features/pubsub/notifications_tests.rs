//! Tests for keyspace notifications, including a comparison with the events of a real `redis-server` on random
//! commands.

use std::collections::BTreeMap;

use crate::base::clock::now_ms;
use crate::command::golden::Fixture;
use crate::command::golden::fuzz::round_count;
use crate::command::golden::grammar::{
    COLLECTION_TEMPLATES, CONSUMER_GROUP_TEMPLATES, FIELD_EXPIRY_AND_CLAIM_TEMPLATES,
    GEO_TEMPLATES, HYPERLOGLOG_TEMPLATES, SORT_TEMPLATES, STREAM_TEMPLATES, STRING_TEMPLATES,
    generate, with_args,
};
use crate::command::golden::newer_commands::REDIS_8_TEMPLATES;
use crate::command::golden::redis::{Connection, Redis};
use crate::command::golden::streams::{IDEMPOTENCY_TEMPLATES, REFERENCE_POLICY_TEMPLATES};
use crate::command::{Rng, resolve};

use super::*;

/// Templates of commands that the fuzzer's grammars omit because their replies are uninformative or depend on the time.
const EXTRA_WRITE_TEMPLATES: &[&str] = &[
    "PSETEX k t v",
    "SETEX k 100 v",
    "EXPIRE k 100",
    "PEXPIRE k t",
    "PEXPIREAT k 1",
    "EXPIREAT k 4102444800",
    "PERSIST k",
    "GETEX k EX 100",
    "GETEX k PERSIST",
    "GETEX k PXAT 1",
    "SET k v KEEPTTL",
    "SET k v EX 100",
    "RPUSHX k m",
    "LMPOP 2 k k LEFT [COUNT 2]",
    "LMPOP 2 k k RIGHT COUNT 20",
    "LMOVE k k RIGHT LEFT",
    "LMOVE k k LEFT LEFT",
    "SMOVE k k a",
    "SMOVE k k b",
    "HMSET k m v",
    "ZMPOP 2 k k MAX [COUNT 2]",
    "ZMPOP 2 k k MIN COUNT 20",
    "RENAME k k",
    "RENAMENX k k",
    "MOVE k b",
    "COPY k k [DB b] [REPLACE]",
    "FLUSHDB",
    "SELECT b",
    "DEL k k k",
];

/// Reads the events that a subscriber of the Redis server receives, up to the message on the channel `marker`.
fn read_redis_events(subscriber: &mut Connection) -> Vec<String> {
    let mut events = Vec::new();
    loop {
        let message = String::from_utf8_lossy(&subscriber.read_reply()).into_owned();
        let parts: Vec<&str> = message.split("\r\n").collect();
        match parts[..] {
            [_, _, "message", ..] => return events,
            [_, _, "pmessage", _, _, _, channel, _, key, ..] => {
                let (db, name) = channel.split_once("__:").unwrap();
                let db = db.trim_start_matches("__keyevent@");
                // Redis deletes an expired key on access, quorate shortly afterwards.
                if name != "expired" {
                    events.push(format!("{name} {db}:{key}"));
                }
            }
            _ => panic!("no event: {message}"),
        }
    }
}

/// The events that quorate emits for the last command, formatted like those of `read_redis_events`.
fn quorate_events(fixture: &Fixture, words: &[String]) -> Vec<String> {
    with_args(words, |args| {
        let Ok(spec) = resolve(args) else {
            return Vec::new();
        };
        let events = redis_events(spec, args, &fixture.changes).into_iter();
        let events = events.filter(|(class, ..)| *class != EventClass::Expired);
        let is_overwrite =
            |class| matches!(class, EventClass::Overwritten | EventClass::TypeChanged);
        let events = events.filter(|(class, ..)| !is_overwrite(*class));
        let formatted = events.map(|(_, name, Change { db, key, .. })| {
            format!("{name} {db}:{}", String::from_utf8_lossy(&key.as_bytes()))
        });
        formatted.collect()
    })
}

#[test]
fn commands_emit_the_expected_event_names_and_classes() {
    let mut fixture = Fixture::new();
    for (line, expected) in [
        ("SET a 1 EX 100", "new:n set:$ expire:g"),
        ("SET a 1 KEEPTTL", "overwritten:o set:$"),
        ("SET a keepttl EX 100", "overwritten:o set:$ expire:g"),
        (
            "MSETEX 2 a 1 m 2 EX 100",
            "overwritten:o expire:g set:$ new:n expire:g set:$",
        ),
        (
            "MSETEX 2 a 1 m 2 KEEPTTL",
            "overwritten:o set:$ overwritten:o set:$",
        ),
        ("INCREX m PERSIST", "incrby:$ persist:g"),
        ("INCREX m BYFLOAT 1 EX 100", "incrbyfloat:$ expire:g"),
        ("INCREX m UBOUND 0 EX 100", ""),
        ("DELEX m IFNE 0", "del:g"),
        ("DELEX m IFNE 0", "keymiss:m"),
        ("PERSIST a", "persist:g"),
        ("RENAME a b", "new:n rename_from:g rename_to:g"),
        ("MOVE b 1", "new:n move_from:g move_to:g"),
        ("GET b", "keymiss:m"),
        ("RPUSH l x y", "new:n rpush:l"),
        ("LMOVE l k LEFT RIGHT", "new:n rpush:l lpop:l"),
        ("RPOPLPUSH l k", "lpush:l rpop:l del:g"),
        ("LTRIM k 5 6", "ltrim:l del:g"),
        ("SADD s a b", "new:n sadd:s"),
        ("SMOVE s t a", "srem:s new:n sadd:s"),
        ("ZADD z INCR 1 a", "new:n zincr:z"),
        ("ZMPOP 1 z MIN", "zpopmin:z del:g"),
        ("HSETNX h f v", "new:n hset:h"),
        ("SORT s STORE d", ""),
        ("SORT s ALPHA STORE d", "new:n sortstore:l"),
        ("SETBIT d 1 1", ""),
        ("DEL s t", "del:g del:g"),
        ("XADD x 1 a 1", "new:n xadd:t"),
        ("XADD x MAXLEN 1 2 a 1", "xadd:t xtrim:t"),
        ("XGROUP CREATE x g 0", "xgroup-create:t"),
        (
            "XREADGROUP GROUP g c STREAMS x >",
            "xgroup-createconsumer:t",
        ),
        ("XACK x g 2", ""),
        ("XADD x 9 a 1", "xadd:t"),
        ("XACKDEL x g ACKED IDS 1 9", ""),
        ("XDELEX x IDS 2 9 10", "xdel:t"),
        ("HSET f a 1 b 2 c 3", "new:n hset:h"),
        ("HEXPIRE f 100 FIELDS 2 a b", "hexpire:h"),
        ("HPERSIST f FIELDS 1 a", "hpersist:h"),
        ("HGETEX f EX 0 FIELDS 1 a", "hdel:h"),
        ("HSETEX f EX 10 FIELDS 1 a 1", "hset:h hexpire:h"),
        ("HPEXPIREAT f 1 FIELDS 1 a", "hdel:h"),
        ("HGETDEL f FIELDS 2 b c", "hdel:h del:g"),
        ("PFADD p a", "new:n pfadd:$"),
        ("GEOADD e 1 1 a", "new:n zadd:z"),
        ("GEORADIUS e 1 1 1 km STORE f", "new:n georadiusstore:z"),
        ("FLUSHDB", ""),
    ] {
        let words: Vec<String> = line.split(' ').map(String::from).collect();
        with_args(&words, |args| fixture.run(args));
        let actual = with_args(&words, |args| {
            let events = redis_events(resolve(args).unwrap(), args, &fixture.changes);
            let events = events.into_iter().map(|(class, name, ..)| {
                let letter: char = class.letter();
                format!("{name}:{letter}")
            });
            events.collect::<Vec<_>>().join(" ")
        });
        assert_eq!(actual, expected, "{line}");
    }
}

#[test]
fn known_event_differences_from_redis_and_valkey_still_occur() {
    for (server, line) in [
        ("redis-8", "MSETEX 1 k v PXAT 1"),
        ("valkey-9", "EXPIRE k -1"),
        ("valkey-9", "PEXPIREAT k 1"),
        ("valkey-9", "GETEX k PXAT 1"),
        ("valkey-9", "GETEX absent EX 0"),
    ] {
        let Some(mut redis) = Redis::start_pinned(server) else {
            return;
        };
        let (mut fixture, mut subscriber) = (Fixture::new(), redis.connect());
        redis.run_line("SET k v");
        redis.run_line("CONFIG SET notify-keyspace-events AEnm");
        subscriber.run_line("PSUBSCRIBE __keyevent@*__:*");
        subscriber.run_line("SUBSCRIBE marker");
        redis.run_line(line);
        redis.run_line("PUBLISH marker x");
        fixture.run_line("SET k v");
        fixture.run_line(line);
        let words: Vec<String> = line.split(' ').map(String::from).collect();
        let events = [
            quorate_events(&fixture, &words),
            read_redis_events(&mut subscriber),
        ];
        let [ours, theirs] = events.map(|events| format!("{events:?}"));
        let subject = format!("events of {line}");
        let is_listed = redis
            .known_differences()
            .replies_match(&subject, &ours, &theirs, str::eq);
        assert!(ours != theirs && is_listed, "{line}: {ours} and {theirs}");
    }
}

#[test]
#[ignore = "starts a redis-server"]
fn redis_matches_on_keyspace_events() {
    let mut redis = Redis::start();
    let known = redis.known_differences();
    let is_redis_8 = redis.has_version_at_least("redis", 8);
    redis.run_line("CONFIG SET notify-keyspace-events AEnm");
    let mut subscriber = redis.connect();
    subscriber.run_line("PSUBSCRIBE __keyevent@*__:*");
    subscriber.run_line("SUBSCRIBE marker");
    let mut differing = BTreeMap::new();
    for seed in 0..round_count() {
        let mut rng = Rng::new(seed);
        let grammars = [
            STRING_TEMPLATES,
            COLLECTION_TEMPLATES,
            SORT_TEMPLATES,
            STREAM_TEMPLATES,
            CONSUMER_GROUP_TEMPLATES,
            HYPERLOGLOG_TEMPLATES,
            GEO_TEMPLATES,
        ];
        let commands = match is_redis_8 && seed % 2 == 0 {
            true if seed % 8 == 0 => &[REFERENCE_POLICY_TEMPLATES, IDEMPOTENCY_TEMPLATES].concat(),
            true if seed % 4 == 0 => FIELD_EXPIRY_AND_CLAIM_TEMPLATES,
            true => REDIS_8_TEMPLATES,
            false => grammars[seed as usize % grammars.len()],
        };
        let commands = [commands, EXTRA_WRITE_TEMPLATES].concat();
        let mut fixture = Fixture::new();
        redis.reset();
        let mut history = Vec::new();
        for _ in 0..100 {
            let words = generate(&mut rng, &commands);
            history.push(words.join(" "));
            fixture.now_ms = now_ms();
            with_args(&words, |args| redis.run(args));
            redis.run_line("PUBLISH marker x");
            let theirs = read_redis_events(&mut subscriber);
            if words[0] == "SELECT" {
                fixture.db = words[1].parse().unwrap();
                continue;
            }
            with_args(&words, |args| fixture.run(args));
            let (mut ours, mut theirs) = (quorate_events(&fixture, &words), theirs);
            // Since Redis 7.2, a consumer group read creates its consumer even if it returns nothing.
            let is_create_consumer = |event: &String| event.starts_with("xgroup-createconsumer");
            if !is_redis_8 && words[0] != "XGROUP" {
                ours.retain(|event| !is_create_consumer(event));
                theirs.retain(|event| !is_create_consumer(event));
            }
            match &words[0][..] {
                // Redis looks each key up twice, and so emits duplicate `keymiss` events.
                "XREAD" => {
                    for events in [&mut ours, &mut theirs] {
                        events.sort();
                        events.dedup();
                    }
                }
                // Ignore `keymiss`: in Redis these commands look up keys that are not arguments, or look up all keys
                // before checking types.
                "SORT" | "SORT_RO" | "LCS" => {
                    for events in [&mut ours, &mut theirs] {
                        events.retain(|event| !event.starts_with("keymiss"));
                    }
                }
                // We send one event for a key that is given twice.
                "MSET" | "MSETNX" => theirs.dedup(),
                // If every `BITFIELD` operation fails, Redis still creates the key, but emits only `new`.
                "BITFIELD" if words.iter().any(|word| word == "FAIL") => continue,
                _ => {}
            }
            let subject = format!("events of {}", words.join(" "));
            let formatted = [&ours, &theirs].map(|events| format!("{events:?}"));
            if !known.replies_match(&subject, &formatted[0], &formatted[1], str::eq) {
                let tail = history[history.len().saturating_sub(4)..].join("\n    ");
                let names = |events: &[String]| {
                    let names = events.iter().filter_map(|event| event.split(' ').next());
                    names.collect::<Vec<_>>().join(" ")
                };
                let kind = (words[0].clone(), names(&ours), names(&theirs));
                differing.entry(kind).or_insert_with(|| {
                    format!("seed {seed}\n    {tail}\n  ours   {ours:?}\n  redis  {theirs:?}")
                });
            }
        }
    }
    let report: Vec<String> = differing.into_values().collect();
    assert!(report.is_empty(), "{}", report.join("\n"));
}
