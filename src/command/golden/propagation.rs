//! Replays the commands that quorate propagates to replicas on a real Redis server, and checks after each command that
//! both hold the same data.
//!
//! `replica.rs` replays the same commands on quorate itself, so it cannot detect a command that is propagated verbatim
//! but has a different effect in Redis.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::clock::now_ms;
use crate::command::Rng;
use crate::command::families::keys::dump_payload_as;
use crate::data::keyspace::PropagationBuffer;
use crate::data::rdb::{RdbFormat, TargetServer, read_value, strip_footer};
use crate::net::resp::{Args, Decoder};

use super::grammar::{
    COLLECTION_TEMPLATES, CONSUMER_GROUP_TEMPLATES, GEO_TEMPLATES, HYPERLOGLOG_TEMPLATES,
    STREAM_TEMPLATES, STRING_TEMPLATES, generate, with_args,
};
use super::newer_commands::{REDIS_8_TEMPLATES, VALKEY_9_TEMPLATES};
use super::redis::Redis;
use super::replica::canonical_form;
use super::streams::{IDEMPOTENCY_TEMPLATES, REFERENCE_POLICY_TEMPLATES};
use super::{Fixture, changes, fuzz, render};

/// Command templates that build sorted sets whose orders by score, by member and by insertion all differ.
const MIXED_SCORE_TEMPLATES: &[&str] = &[
    "ZADD a b m b m b m",
    "ZADD a b m b m b m b m",
    "ZINCRBY a 0.1 m",
    "ZREMRANGEBYLEX a l l",
    "ZREMRANGEBYLEX a l +",
    "ZREMRANGEBYLEX a - l",
    "ZREMRANGEBYRANK a b b",
    "ZREMRANGEBYSCORE a r r",
    "ZPOPMIN a",
    "ZPOPMAX a",
];

/// The value and the expiry of a key.
fn key_state(fixture: &Fixture, db: u8, key: &[u8]) -> Option<(Vec<String>, u64)> {
    let entry = fixture.keyspace.db(db.into()).peek(key, 0)?;
    let texts = canonical_form(entry).into_iter();
    let texts = texts.map(|text| text.escape_ascii().to_string());
    Some((texts.collect(), entry.expires_at_ms()))
}

/// A Redis server that acts as the replica, and the database that its connection has selected.
struct RedisReplica(Redis, u8);

impl RedisReplica {
    fn run(&mut self, db: u8, args: Args<'_>) -> Vec<u8> {
        if std::mem::replace(&mut self.1, db) != db {
            self.0.run_line(&format!("SELECT {db}"));
        }
        self.0.run(args)
    }

    fn key_state(&mut self, db: u8, key: &[u8]) -> Option<(Vec<String>, u64)> {
        let dump = with_args(&[b"DUMP", key], |args| self.run(db, args));
        let start = dump.iter().position(|byte| *byte == b'\n').unwrap() + 1;
        let payload = dump.get(start..dump.len() - 2)?;
        let mut copy = Fixture::new();
        let restored = with_args(&[b"RESTORE", key, b"0", payload], |args| copy.run(args));
        assert_eq!(render::reply(&restored), render::reply(b"+OK\r\n"));
        let expiry = with_args(&[b"PEXPIRETIME", key], |args| self.run(db, args));
        let expiry: i64 = render::reply(&expiry)[1..].parse().unwrap();
        Some((key_state(&copy, 0, key)?.0, expiry.max(0) as u64))
    }

    /// Sends Redis the commands that the fixture's last command propagated, and compares the changed keys on both
    /// sides.
    fn replay(&mut self, fixture: &Fixture) -> Result<(), String> {
        for (db, bytes) in fixture.propagated.mutation_commands_at(0) {
            let mut decoder = Decoder::default();
            decoder.decode(bytes).expect("a request");
            let args = Args::new(bytes, decoder.spans());
            if args.get(0) == PropagationBuffer::QUORATE_ONLY_PREFIX {
                continue;
            }
            let reply = match args.is(0, "restore") {
                true => {
                    let payload = payload_for_unknown_redis_version(args.get(3));
                    let mut words: Vec<&[u8]> = args.iter_from(0).collect();
                    words[3] = &payload;
                    with_args(&words, |args| self.run(db, args))
                }
                false => self.run(db, args),
            };
            if reply.starts_with(b"-") {
                return Err(format!(
                    "{}: {}",
                    bytes.escape_ascii(),
                    reply.escape_ascii()
                ));
            }
        }
        let changes = fixture.changes.iter();
        let keys: BTreeSet<_> = changes
            .map(|change| (change.db, change.key.as_bytes()))
            .collect();
        for (db, key) in keys {
            let (ours, theirs) = (key_state(fixture, db, &key), self.key_state(db, &key));
            if ours != theirs {
                return Err(format!("ours   {ours:?}\n  redis  {theirs:?}"));
            }
        }
        Ok(())
    }
}

/// Converts a `DUMP` payload to the RDB format for a replica that has not announced its Redis version.
fn payload_for_unknown_redis_version(payload: &[u8]) -> Vec<u8> {
    let (content, dialect) = strip_footer(payload).expect("a payload");
    let value = read_value(content, dialect, &Default::default()).expect("a value");
    dump_payload_as(
        value.view(),
        RdbFormat::ForServer(TargetServer::UnknownRedis(crate::data::rdb::Modules::NONE)),
    )
}

#[test]
#[ignore = "starts a redis-server"]
fn a_redis_replica_has_the_same_data_after_each_propagated_command() {
    let mut replica = RedisReplica(Redis::start(), 0);
    // Avoid short TTLs: this Redis is not a real replica, so it would expire keys on its own.
    let rest = changes::OTHER_WRITES.iter().copied();
    let rest = rest.filter(|line| !line.starts_with("PSETEX") && !line.starts_with("PEXPIRE "));
    let rest: Vec<&str> = rest.collect();
    // Redis 7.0 has no field expiry.
    let later = [REDIS_8_TEMPLATES, VALKEY_9_TEMPLATES].concat().into_iter();
    let later: Vec<&str> = later
        .filter(|line| !line.contains("EXAT 2000000000"))
        .collect();
    let grammars = [
        &later,
        MIXED_SCORE_TEMPLATES,
        STRING_TEMPLATES,
        COLLECTION_TEMPLATES,
        STREAM_TEMPLATES,
        CONSUMER_GROUP_TEMPLATES,
        HYPERLOGLOG_TEMPLATES,
        GEO_TEMPLATES,
        &rest,
        &[REFERENCE_POLICY_TEMPLATES, IDEMPOTENCY_TEMPLATES].concat(),
    ];
    let mut differing = BTreeMap::new();
    for seed in 0..fuzz::round_count() {
        let (mut rng, mut fixture) = (Rng::new(seed), Fixture::new());
        fixture.now_ms = now_ms();
        replica.0.run_line("FLUSHALL");
        for _ in 0..100 {
            let words = generate(&mut rng, grammars[seed as usize % grammars.len()]);
            if words[0] == "SELECT" {
                fixture.db = words[1].parse().unwrap();
                continue;
            }
            with_args(&words, |args| fixture.run(args));
            if let Err(reason) = replica.replay(&fixture) {
                let report = format!("seed {seed}: {words:?}\n  {reason}");
                differing.entry(words[0].clone()).or_insert(report);
                break;
            }
        }
    }
    let report: Vec<String> = differing.into_values().collect();
    assert!(report.is_empty(), "{}", report.join("\n"));
}

#[test]
fn zremrangebylex_is_propagated_verbatim_only_if_all_scores_are_equal() {
    // Test both encodings, with the one different score inserted first, in the middle or last.
    for count in [3, 300] {
        for outlier in [None, Some(0), Some(1), Some(count - 1)] {
            let mut fixture = Fixture::new();
            for member in 0..count {
                let score = u8::from(outlier == Some(member));
                fixture.run_line(&format!("ZADD key {score} {member}"));
            }
            fixture.run_line("ZREMRANGEBYLEX key - +");
            let (_, sent) = fixture.propagated.mutation_commands_at(0).next().unwrap();
            let is_verbatim = String::from_utf8_lossy(sent).contains("zremrangebylex");
            assert_eq!(
                is_verbatim,
                outlier.is_none(),
                "{count} members, {outlier:?}"
            );
        }
    }
}
