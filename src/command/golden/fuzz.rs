//! Runs random commands on a few keys. Replies must match those of `redis-server`, and reads must change nothing. The
//! commands are generated from grammars: lists of command templates (`grammar.rs`).

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::base::clock::now_ms;
use crate::catalog::CatalogChange;
use crate::command::{Flags, Rng, resolve};
use crate::data::keyspace::{Database, Keyspace};
use crate::rt::test_rng::{FUZZ_ROUNDS_DEFAULT, scaled_rounds};

use super::differences::{KnownDifferences, store_failed_on_one_server};
use super::grammar::{
    COLLECTION_TEMPLATES, CONSUMER_GROUP_TEMPLATES, FIELD_EXPIRY_AND_CLAIM_TEMPLATES,
    GEO_TEMPLATES, HYPERLOGLOG_TEMPLATES, KEY_NAMES, SORT_TEMPLATES, STREAM_TEMPLATES,
    STRING_TEMPLATES, generate, pick, with_args,
};
use super::newer_commands::{REDIS_8_TEMPLATES, VALKEY_9_TEMPLATES};
use super::redis::{Connection, Redis};
use super::{Fixture, render};

/// Whether two rendered replies are equal, ignoring unspecified element order and elapsed time.
pub fn replies_match(command: &str, ours: &str, theirs: &str) -> bool {
    let sorted = |text: &str| {
        let mut items: Vec<String> = text.split(", ").map(str::to_string).collect();
        items.iter_mut().for_each(|item| {
            *item = item.trim_matches(['[', ']']).to_string();
        });
        items.sort();
        items
    };
    // Redis 7.2 prints the shortest form that round-trips; older servers print 17 digits.
    let normalize_floats = |text: &str| -> Vec<String> {
        let items = text.split(['[', ']', '"', ',', ' ']);
        items
            .map(|item| match item.parse::<f64>() {
                Ok(number) => number.to_string(),
                Err(_) => item.to_string(),
            })
            .collect()
    };
    let number = |text: &str| {
        text.strip_prefix(':')
            .and_then(|text| text.parse::<i64>().ok())
    };
    match command {
        "KEYS" | "SMEMBERS" | "SINTER" | "SUNION" | "SDIFF" | "HKEYS" | "HGETALL" | "ZSCAN" => {
            sorted(ours) == sorted(theirs)
        }
        // Redis converts a string to `raw` even if a bit write changes nothing. Short lists and sets are listpacks only
        // since 7.2.
        "OBJECT" => {
            ours == theirs || ["\"raw\"", "\"quicklist\"", "\"hashtable\""].contains(&theirs)
        }
        "TTL" | "EXPIRETIME" => match (number(ours), number(theirs)) {
            (Some(ours), Some(theirs)) => (ours - theirs).abs() <= 1 && (ours < 0) == (theirs < 0),
            _ => ours == theirs,
        },
        "XINFO" => strip_xinfo_internals(ours) == strip_xinfo_internals(theirs),
        // Consumer counts may differ: since Redis 7.2, `XREADGROUP` creates its consumer even if it returns nothing.
        "XGROUP" => ours == theirs || number(ours).is_some() && number(theirs).is_some(),
        "XPENDING" => strip_idle_times(ours) == strip_idle_times(theirs),
        "GEORADIUS" => ours == theirs || sorted(ours) == sorted(theirs),
        _ if command.starts_with('Z') => {
            ours == theirs || normalize_floats(ours) == normalize_floats(theirs)
        }
        _ => ours == theirs,
    }
}

/// Like [`replies_match`], but tolerates the known differences from the reference server.
pub fn replies_match_except_known_differences(
    known: &KnownDifferences,
    words: &[String],
    ours: &str,
    theirs: &str,
) -> bool {
    let same = |ours: &str, theirs: &str| replies_match(&words[0], ours, theirs);
    ours == theirs || known.replies_match(&words.join(" "), ours, theirs, same)
}

/// The number of fuzzing rounds, each with its own seed: the environment variable `FUZZ_ROUNDS`, or a default that
/// takes a few seconds.
pub fn round_count() -> u64 {
    scaled_rounds(FUZZ_ROUNDS_DEFAULT)
}

/// An `XINFO` reply without the consumer counts and the size of Redis' radix tree, which may have empty nodes.
fn strip_xinfo_internals<'i>(info: &'i str) -> Vec<&'i str> {
    // Before Redis 7.2, a consumer group's read count could exceed the entries added, giving a negative lag. Treat such
    // a lag as 0.
    let counted = |item: &'i str| match item.starts_with(":-") {
        true => ":0",
        false => item.trim_end_matches(']'),
    };
    let mut items: Vec<&str> = info.split(", ").map(counted).collect();
    while let Some(index) = items.iter().position(|item| *item == "\"consumers\"") {
        items.drain(index..index + 2);
    }
    if let Some(index) = items
        .iter()
        .position(|item| item.contains("radix-tree-keys"))
    {
        items.drain(index..index + 4);
    }
    items
}

/// An `XPENDING` reply without the idle times.
fn strip_idle_times(pending: &str) -> Vec<&str> {
    let items = pending.split(", ").enumerate();
    let is_idle = |index: usize, item: &str| index % 4 == 2 && item.starts_with(':');
    items
        .filter(|(index, item)| !is_idle(*index, item))
        .map(|(_, item)| item)
        .collect()
}

#[test]
#[ignore = "starts a redis-server"]
fn replies_match_redis_for_random_consumer_group_commands() {
    compare_random_commands(&mut Redis::start(), CONSUMER_GROUP_TEMPLATES, Fixture::new);
}

#[test]
#[ignore = "starts a redis-server"]
fn replies_match_redis_for_random_hyperloglog_and_geo_commands() {
    let mut redis = Redis::start();
    compare_random_commands(&mut redis, HYPERLOGLOG_TEMPLATES, Fixture::new);
    compare_random_commands(&mut redis, GEO_TEMPLATES, Fixture::new);
}

#[test]
fn replies_match_redis_for_random_field_expiry_and_claim_commands() {
    if let Some(mut redis) = Redis::start_pinned("redis-8") {
        compare_random_commands(&mut redis, FIELD_EXPIRY_AND_CLAIM_TEMPLATES, Fixture::new);
    }
}

#[test]
#[ignore = "starts a redis-server"]
fn replies_match_redis_for_random_sort_commands() {
    let mut redis = Redis::start();
    compare_random_commands(&mut redis, SORT_TEMPLATES, Fixture::new);
    compare_random_commands(&mut redis, SORT_TEMPLATES, || Fixture::with_shards(4));
}

#[test]
#[ignore = "starts a redis-server"]
fn replies_match_redis_for_random_string_commands() {
    compare_random_commands(&mut Redis::start(), STRING_TEMPLATES, Fixture::new);
}

#[test]
#[ignore = "starts a redis-server"]
fn replies_match_redis_for_random_collection_commands() {
    compare_random_commands(&mut Redis::start(), COLLECTION_TEMPLATES, Fixture::new);
}

#[test]
#[ignore = "starts a redis-server"]
fn replies_match_redis_for_random_stream_commands() {
    let mut redis = Redis::start();
    compare_random_commands(&mut redis, STREAM_TEMPLATES, Fixture::new);
    // Use small stream nodes, so that approximate trimming (`~`) has whole nodes to remove.
    redis.run_line("CONFIG SET stream-node-max-entries 3");
    compare_random_commands(&mut redis, STREAM_TEMPLATES, || {
        let mut fixture = Fixture::new();
        let blocks = ("stream-node-max-entries".to_string(), "3".to_string());
        let change = CatalogChange::from_settings(&[blocks]).to_bytes();
        Arc::make_mut(&mut fixture.catalog).apply(&change).unwrap();
        fixture
    });
}

/// Runs random commands on both servers and compares the replies, with a fresh keyspace for each seed.
pub(super) fn compare_random_commands(
    redis: &mut Redis,
    commands: &[&str],
    fixture: impl Fn() -> Fixture,
) {
    let known = redis.known_differences();
    let mut differing = BTreeMap::new();
    for seed in 0..round_count() {
        let mut rng = Rng::new(seed);
        let mut fixture = fixture();
        redis.reset();
        let mut history = Vec::new();
        for _ in 0..100 {
            let words = generate(&mut rng, commands);
            history.push(words.join(" "));
            fixture.now_ms = now_ms();
            let theirs = with_args(&words, |args| redis.run(args));
            let ours = if words[0] == "SELECT" {
                fixture.db = words[1].parse().unwrap();
                b"+OK\r\n".to_vec()
            } else {
                with_args(&words, |args| fixture.run(args))
            };
            let (ours, theirs) = (render::reply(&ours), render::reply(&theirs));
            if !replies_match_except_known_differences(&known, &words, &ours, &theirs) {
                let tail = history[history.len().saturating_sub(6)..].join("\n    ");
                differing.entry(words[0].clone()).or_insert_with(|| {
                    format!("seed {seed}\n    {tail}\n  ours   {ours}\n  redis  {theirs}")
                });
                break;
            }
            if store_failed_on_one_server(&words, &ours, &theirs) {
                break;
            }
        }
    }
    let report: Vec<String> = differing.into_values().collect();
    assert!(report.is_empty(), "{}", report.join("\n"));
}

/// A write between another client's `WATCH` and `EXEC` aborts the transaction exactly when it does in Redis, and
/// keyspace hits and misses are counted the same.
#[test]
#[ignore = "starts a redis-server"]
fn watch_aborts_and_keyspace_hit_counts_match_redis_for_random_commands() {
    let mut redis = Redis::start();
    let mut watcher = redis.connect();
    let mut grammars = vec![
        STRING_TEMPLATES,
        COLLECTION_TEMPLATES,
        SORT_TEMPLATES,
        STREAM_TEMPLATES,
    ];
    grammars.extend(
        redis
            .has_version_at_least("redis", 8)
            .then_some(REDIS_8_TEMPLATES),
    );
    let known = redis.known_differences();
    let mut differing = BTreeMap::new();
    for seed in 0..round_count() {
        let mut rng = Rng::new(seed);
        let commands = grammars[seed as usize % grammars.len()];
        let mut fixture = Fixture::new();
        redis.reset();
        let mut history = Vec::new();
        for _ in 0..100 {
            let words = generate(&mut rng, commands);
            history.push(words.join(" "));
            fixture.now_ms = now_ms();
            if ["SWAPDB", "XSETID"].contains(&&words[0][..]) {
                // Unlike in Redis, `SWAPDB` aborts a `WATCH` of an absent key, and `XSETID` a `WATCH` of its stream.
                continue;
            }
            let named = words.iter().filter(|word| KEY_NAMES.contains(&&word[..]));
            let named: Vec<&str> = named.map(String::as_str).collect();
            let watched = pick(&mut rng, if named.is_empty() { KEY_NAMES } else { &named });
            watcher.run_line(&format!("SELECT {}", fixture.db));
            watcher.run_line(&format!("WATCH {watched}"));
            let (their_reply, theirs) = run_under_watch(&mut redis, &mut watcher, &words);
            let (db, before) = (fixture.db, lookup_counts(&fixture));
            let version = |fixture: &Fixture| {
                let database = fixture.keyspace.db(db);
                database.version_of(watched.as_bytes(), fixture.now_ms)
            };
            let version_before = version(&fixture);
            let our_reply = run_generated_command(&mut fixture, &words);
            if words[0].starts_with("SORT") {
                let our_reply = render::reply(&our_reply);
                // If only one server rejects the command, the lookups and changes differ too.
                if our_reply != their_reply
                    && replies_match_except_known_differences(
                        &known,
                        &words,
                        &our_reply,
                        &their_reply,
                    )
                {
                    break;
                }
            }
            let after = lookup_counts(&fixture);
            let ours = (
                version(&fixture) != version_before,
                after.0 - before.0,
                after.1 - before.1,
            );
            // Redis does not abort a `WATCH` if `BITFIELD` grew the string but all of its operations failed.
            let is_bitfield_exception =
                words[0] == "BITFIELD" && (ours.1, ours.2) == (theirs.1, theirs.2);
            let subject = format!("lookups of {}", words.join(" "));
            let is_same = known.replies_match(
                &subject,
                &format!("{ours:?}"),
                &format!("{theirs:?}"),
                str::eq,
            );
            if !is_same && !is_bitfield_exception {
                let tail = history[history.len().saturating_sub(6)..].join("\n    ");
                differing.entry(words[0].clone()).or_insert_with(|| {
                    format!(
                        "seed {seed}, watched {watched}\n    {tail}\n  (changed, hits, misses)\n  \
                         ours   {ours:?}\n  redis  {theirs:?}"
                    )
                });
            }
        }
    }
    let report: Vec<String> = differing.into_values().collect();
    assert!(report.is_empty(), "{}", report.join("\n"));
}

/// Runs a command on Redis while `watcher` watches a key. Returns the reply, and then whether the command aborted the
/// watcher's transaction, and its keyspace hits and misses.
fn run_under_watch(
    redis: &mut Redis,
    watcher: &mut Connection,
    words: &[String],
) -> (String, (bool, u64, u64)) {
    let before = redis_lookup_counts(watcher);
    let reply = render::reply(&with_args(words, |args| redis.run(args)));
    let after = redis_lookup_counts(watcher);
    watcher.run_line("MULTI");
    let is_aborted = watcher.run_line("EXEC") == b"*-1\r\n";
    (reply, (is_aborted, after.0 - before.0, after.1 - before.1))
}

/// Keyspace hits and misses, as `INFO` reports them.
fn lookup_counts(fixture: &Fixture) -> (u64, u64) {
    let databases = fixture.keyspace.databases().map(Database::hits_and_misses);
    databases.fold((0, 0), |sum, counts| (sum.0 + counts.0, sum.1 + counts.1))
}

fn redis_lookup_counts(connection: &mut Connection) -> (u64, u64) {
    let info = String::from_utf8(connection.run_line("INFO stats")).unwrap();
    let count = |name: &str| -> u64 {
        let line = info.lines().find_map(|line| line.strip_prefix(name));
        line.unwrap().parse().unwrap()
    };
    (count("keyspace_hits:"), count("keyspace_misses:"))
}

#[test]
fn reads_and_failed_writes_change_no_key_version() {
    let mut first_seed = 0;
    for (templates, rounds) in [
        (STRING_TEMPLATES, 200),
        (COLLECTION_TEMPLATES, 200),
        (STREAM_TEMPLATES, 200),
        (CONSUMER_GROUP_TEMPLATES, 200),
        (HYPERLOGLOG_TEMPLATES, 100),
        (GEO_TEMPLATES, 100),
        (REDIS_8_TEMPLATES, 100),
        (VALKEY_9_TEMPLATES, 100),
    ] {
        for round in 0..scaled_rounds(rounds) {
            check_key_versions(first_seed + round, templates);
        }
        first_seed += rounds;
    }
}

fn check_key_versions(seed: u64, commands: &[&str]) {
    {
        let mut rng = Rng::new(seed);
        let mut fixture = Fixture::new();
        for _ in 0..100 {
            let words = generate(&mut rng, commands);
            let before = key_versions(&fixture);
            if words[0] == "SELECT" {
                fixture.db = words[1].parse().unwrap();
                continue;
            }
            let reply = with_args(&words, |args| fixture.run(args));
            let Ok(spec) = with_args(&words, resolve) else {
                continue;
            };
            if !spec.flags.has(Flags::WRITE) || reply.starts_with(b"-") {
                assert_eq!(before, key_versions(&fixture), "seed {seed}: {words:?}");
            }
        }
    }
}

/// The key version, which `WATCH` compares, of every key that the grammars use, in both databases.
fn key_versions(fixture: &Fixture) -> Vec<u64> {
    (0..2)
        .flat_map(|db| KEY_NAMES.iter().map(move |name| (db, name)))
        .map(|(db, name)| {
            let database = fixture.keyspace.db(db);
            database.version_of(name.as_bytes(), fixture.now_ms)
        })
        .collect()
}

/// Runs one generated command. `SELECT` sets the fixture's database directly.
fn run_generated_command(fixture: &mut Fixture, words: &[String]) -> Vec<u8> {
    if words[0] == "SELECT" {
        fixture.db = words[1].parse().unwrap();
        return Vec::new();
    }
    with_args(words, |args| fixture.run(args))
}

/// Two replicas whose hash tables have different seeds must still have the same data and give the same replies.
#[test]
fn results_do_not_depend_on_hash_table_order() {
    for seed in 0..round_count() {
        let mut rng = Rng::new(seed);
        let grammars = [
            STRING_TEMPLATES,
            COLLECTION_TEMPLATES,
            STREAM_TEMPLATES,
            CONSUMER_GROUP_TEMPLATES,
            HYPERLOGLOG_TEMPLATES,
            GEO_TEMPLATES,
        ];
        let commands = grammars[seed as usize % grammars.len()];
        let mut fixtures = [1, 2].map(|order| Fixture {
            keyspace: Keyspace::new(order),
            ..Fixture::new()
        });
        for _ in 0..100 {
            let words = generate(&mut rng, commands);
            let [first, second] = fixtures
                .each_mut()
                .map(|fixture| run_generated_command(fixture, &words));
            assert!(
                words[0] == "KEYS" || first == second,
                "seed {seed}: {words:?}"
            );
        }
        let [first, second] = fixtures.map(|fixture| key_states(&fixture));
        assert_eq!(first, second, "seed {seed}");
    }
}

/// A key's serialized value, expiry and version.
type KeyState = (Vec<u8>, u64, u64);

/// The state of every key in every database.
fn key_states(fixture: &Fixture) -> BTreeMap<(usize, Vec<u8>), KeyState> {
    let databases = fixture.keyspace.databases().enumerate();
    let entries = databases.flat_map(|(db, database)| {
        database.table().iter().map(move |entry| {
            let mut serialized = Vec::new();
            entry.value().serialize(&mut serialized);
            let key = (db, entry.key().to_vec());
            (key, (serialized, entry.expires_at_ms(), entry.version()))
        })
    });
    entries.collect()
}

/// After any commands that set, move or clear expiries, the expiry queue returns exactly the keys that have a TTL.
#[test]
fn the_expiry_queue_returns_exactly_the_keys_with_a_ttl() {
    for seed in 0..300 {
        let mut rng = Rng::new(seed);
        let mut fixture = Fixture::new();
        for _ in 0..100 {
            run_generated_command(&mut fixture, &generate(&mut rng, STRING_TEMPLATES));
            fixture.now_ms += rng.below(100_000) as u64;
        }
        for db in 0..2 {
            let database = fixture.keyspace.db_mut(db);
            let volatile = database
                .table()
                .iter()
                .filter(|entry| entry.expires_at_ms() != 0);
            let mut expected: Vec<Vec<u8>> = volatile.map(|entry| entry.key().to_vec()).collect();
            assert_eq!(expected.len(), database.volatile_keys(), "seed {seed}");
            let due = database.take_expired_keys(1 << 62, &mut 100_000);
            let mut due: Vec<Vec<u8>> = due.iter().map(|key| key.as_bytes().into_owned()).collect();
            expected.sort();
            due.sort();
            due.dedup();
            assert_eq!(due, expected, "seed {seed}");
        }
    }
}
