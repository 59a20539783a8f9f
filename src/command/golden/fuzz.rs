//! Runs random commands on a few keys. Replies must match `redis-server`, and reads must change nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::base::clock::now_ms;
use crate::catalog::Change;
use crate::command::{Flags, Rng, resolve};
use crate::data::keyspace::{Database, Keyspace};

use super::differences::{Differences, has_diverged};
use super::grammar::{
    COLLECTIONS, FIELD_EXPIRY_AND_CLAIMS, GEO, GROUPS, HYPERLOGLOGS, NAMES, SORTS, STREAMS,
    STRINGS, generate, pick, with_args,
};
use super::newer_commands::{REDIS_8, VALKEY_9};
use super::redis::{Connection, Redis};
use super::{Scene, render};

/// Whether two rendered replies are equal, ignoring unspecified element order and elapsed time.
pub fn agree(command: &str, ours: &str, theirs: &str) -> bool {
    let sorted = |text: &str| {
        let mut items: Vec<String> = text.split(", ").map(str::to_string).collect();
        items.iter_mut().for_each(|item| {
            *item = item.trim_matches(['[', ']']).to_string();
        });
        items.sort();
        items
    };
    // Redis 7.2 prints the shortest form that round-trips; older servers print 17 digits.
    let folded = |text: &str| -> Vec<String> {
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
        "XINFO" => without_tree(ours) == without_tree(theirs),
        // Since 7.2 a read creates its consumer even if it returns nothing.
        "XGROUP" => ours == theirs || number(ours).is_some() && number(theirs).is_some(),
        "XPENDING" => without_idle(ours) == without_idle(theirs),
        "GEORADIUS" => ours == theirs || sorted(ours) == sorted(theirs),
        _ if command.starts_with('Z') => ours == theirs || folded(ours) == folded(theirs),
        _ => ours == theirs,
    }
}

/// As [`agree`], apart from the known differences of a server.
pub fn agree_apart_from(known: &Differences, words: &[String], ours: &str, theirs: &str) -> bool {
    let same = |ours: &str, theirs: &str| agree(&words[0], ours, theirs);
    ours == theirs || known.agree(&words.join(" "), ours, theirs, same)
}

/// The number of rounds: `FUZZ_ROUNDS`, or a default that takes a few seconds.
pub fn rounds() -> u64 {
    std::env::var("FUZZ_ROUNDS")
        .ok()
        .and_then(|rounds| rounds.parse().ok())
        .unwrap_or(200)
}

/// An `XINFO` reply without the consumer counts and the size of Redis' radix tree, which may have empty nodes.
fn without_tree<'i>(info: &'i str) -> Vec<&'i str> {
    // Before 7.2 a group could be ahead of its stream.
    let counted = |item: &'i str| match item.starts_with(":-") {
        true => ":0",
        false => item.trim_end_matches(']'),
    };
    let mut items: Vec<&str> = info.split(", ").map(counted).collect();
    while let Some(at) = items.iter().position(|item| *item == "\"consumers\"") {
        items.drain(at..at + 2);
    }
    if let Some(at) = items
        .iter()
        .position(|item| item.contains("radix-tree-keys"))
    {
        items.drain(at..at + 4);
    }
    items
}

/// An `XPENDING` reply without the idle times.
fn without_idle(pending: &str) -> Vec<&str> {
    let items = pending.split(", ").enumerate();
    let is_idle = |at: usize, item: &str| at % 4 == 2 && item.starts_with(':');
    items
        .filter(|(at, item)| !is_idle(*at, item))
        .map(|(_, item)| item)
        .collect()
}

#[test]
#[ignore = "starts a redis-server"]
fn redis_matches_on_random_consumer_group_commands() {
    compare(&mut Redis::start(), GROUPS, Scene::new);
}

#[test]
#[ignore = "starts a redis-server"]
fn redis_matches_on_random_hyperloglog_and_geo_commands() {
    let mut redis = Redis::start();
    compare(&mut redis, HYPERLOGLOGS, Scene::new);
    compare(&mut redis, GEO, Scene::new);
}

#[test]
fn redis_matches_on_random_field_expiry_and_claim_commands() {
    if let Some(mut redis) = Redis::start_pinned("redis-8") {
        compare(&mut redis, FIELD_EXPIRY_AND_CLAIMS, Scene::new);
    }
}

#[test]
#[ignore = "starts a redis-server"]
fn redis_matches_on_random_sort_commands() {
    let mut redis = Redis::start();
    compare(&mut redis, SORTS, Scene::new);
    compare(&mut redis, SORTS, || Scene::with_shards(4));
}

#[test]
#[ignore = "starts a redis-server"]
fn redis_matches_on_random_string_commands() {
    compare(&mut Redis::start(), STRINGS, Scene::new);
}

#[test]
#[ignore = "starts a redis-server"]
fn redis_matches_on_random_collection_commands() {
    compare(&mut Redis::start(), COLLECTIONS, Scene::new);
}

#[test]
#[ignore = "starts a redis-server"]
fn redis_matches_on_random_stream_commands() {
    let mut redis = Redis::start();
    compare(&mut redis, STREAMS, Scene::new);
    // Short blocks, so that approximate trimming has whole blocks to remove.
    redis.run_line("CONFIG SET stream-node-max-entries 3");
    compare(&mut redis, STREAMS, || {
        let mut scene = Scene::new();
        let blocks = ("stream-node-max-entries".to_string(), "3".to_string());
        let change = Change::of_settings(&[blocks]).to_bytes();
        Arc::make_mut(&mut scene.catalog).apply(&change).unwrap();
        scene
    });
}

/// Runs random commands on both servers and compares the replies, with a fresh keyspace for each seed.
pub(super) fn compare(redis: &mut Redis, commands: &[&str], scene: impl Fn() -> Scene) {
    let known = redis.differences();
    let mut differing = BTreeMap::new();
    for seed in 0..rounds() {
        let mut rng = Rng::new(seed);
        let mut scene = scene();
        redis.reset();
        let mut history = Vec::new();
        for _ in 0..100 {
            let words = generate(&mut rng, commands);
            history.push(words.join(" "));
            scene.now_ms = now_ms();
            let theirs = with_args(&words, |args| redis.run(args));
            let ours = if words[0] == "SELECT" {
                scene.db = words[1].parse().unwrap();
                b"+OK\r\n".to_vec()
            } else {
                with_args(&words, |args| scene.run(args))
            };
            let (ours, theirs) = (render::reply(&ours), render::reply(&theirs));
            if !agree_apart_from(&known, &words, &ours, &theirs) {
                let tail = history[history.len().saturating_sub(6)..].join("\n    ");
                differing.entry(words[0].clone()).or_insert_with(|| {
                    format!("seed {seed}\n    {tail}\n  ours   {ours}\n  redis  {theirs}")
                });
                break;
            }
            if has_diverged(&words, &ours, &theirs) {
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
fn redis_matches_on_watch_aborts_and_hit_counts() {
    let mut redis = Redis::start();
    let mut watcher = redis.connect();
    let mut grammars = vec![STRINGS, COLLECTIONS, SORTS, STREAMS];
    grammars.extend(redis.is("redis", 8).then_some(REDIS_8));
    let known = redis.differences();
    let mut differing = BTreeMap::new();
    for seed in 0..rounds() {
        let mut rng = Rng::new(seed);
        let commands = grammars[seed as usize % grammars.len()];
        let mut scene = Scene::new();
        redis.reset();
        let mut history = Vec::new();
        for _ in 0..100 {
            let words = generate(&mut rng, commands);
            history.push(words.join(" "));
            scene.now_ms = now_ms();
            if ["SWAPDB", "XSETID"].contains(&&words[0][..]) {
                // Unlike in Redis, `SWAPDB` changes the version of absent keys, and `XSETID` that of its stream.
                continue;
            }
            let named = words.iter().filter(|word| NAMES.contains(&&word[..]));
            let named: Vec<&str> = named.map(String::as_str).collect();
            let watched = pick(&mut rng, if named.is_empty() { NAMES } else { &named });
            watcher.run_line(&format!("SELECT {}", scene.db));
            watcher.run_line(&format!("WATCH {watched}"));
            let theirs_before = redis_lookups(&mut watcher);
            let their_reply = render::reply(&with_args(&words, |args| redis.run(args)));
            let theirs_after = redis_lookups(&mut watcher);
            watcher.run_line("MULTI");
            let theirs = (
                watcher.run_line("EXEC") == b"*-1\r\n",
                theirs_after.0 - theirs_before.0,
                theirs_after.1 - theirs_before.1,
            );
            let (db, before) = (scene.db, lookups(&scene));
            let version = |scene: &Scene| {
                let database = scene.keyspace.db(db);
                database.version_of(watched.as_bytes(), scene.now_ms)
            };
            let version_before = version(&scene);
            let our_reply = step(&mut scene, &words);
            if words[0].starts_with("SORT") {
                let our_reply = render::reply(&our_reply);
                // Where only one side refuses, lookups and changes differ as a consequence.
                if our_reply != their_reply
                    && agree_apart_from(&known, &words, &our_reply, &their_reply)
                {
                    break;
                }
            }
            let after = lookups(&scene);
            let ours = (
                version(&scene) != version_before,
                after.0 - before.0,
                after.1 - before.1,
            );
            // Redis signals no change if the string grew but every operation failed.
            let is_longer = words[0] == "BITFIELD" && (ours.1, ours.2) == (theirs.1, theirs.2);
            let subject = format!("lookups of {}", words.join(" "));
            let is_same = known.agree(
                &subject,
                &format!("{ours:?}"),
                &format!("{theirs:?}"),
                str::eq,
            );
            if !is_same && !is_longer {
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

/// Keyspace hits and misses, as `INFO` reports them.
fn lookups(scene: &Scene) -> (u64, u64) {
    let databases = scene.keyspace.databases().map(Database::lookups);
    databases.fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1))
}

fn redis_lookups(connection: &mut Connection) -> (u64, u64) {
    let info = String::from_utf8(connection.run_line("INFO stats")).unwrap();
    let count = |name: &str| -> u64 {
        let line = info.lines().find_map(|line| line.strip_prefix(name));
        line.unwrap().parse().unwrap()
    };
    (count("keyspace_hits:"), count("keyspace_misses:"))
}

#[test]
fn reads_and_failed_writes_change_no_key_version() {
    (0..200).for_each(|seed| check_versions(seed, STRINGS));
    (200..400).for_each(|seed| check_versions(seed, COLLECTIONS));
    (400..600).for_each(|seed| check_versions(seed, STREAMS));
    (600..800).for_each(|seed| check_versions(seed, GROUPS));
    (800..900).for_each(|seed| check_versions(seed, HYPERLOGLOGS));
    (900..1000).for_each(|seed| check_versions(seed, GEO));
    (1000..1100).for_each(|seed| check_versions(seed, REDIS_8));
    (1100..1200).for_each(|seed| check_versions(seed, VALKEY_9));
}

fn check_versions(seed: u64, commands: &[&str]) {
    {
        let mut rng = Rng::new(seed);
        let mut scene = Scene::new();
        for _ in 0..100 {
            let words = generate(&mut rng, commands);
            let before = versions(&scene);
            if words[0] == "SELECT" {
                scene.db = words[1].parse().unwrap();
                continue;
            }
            let reply = with_args(&words, |args| scene.run(args));
            let Ok(spec) = with_args(&words, resolve) else {
                continue;
            };
            if !spec.flags.has(Flags::WRITE) || reply.starts_with(b"-") {
                assert_eq!(before, versions(&scene), "seed {seed}: {words:?}");
            }
        }
    }
}

/// The key version, which `WATCH` compares, of every key that the grammars use, in both databases.
fn versions(scene: &Scene) -> Vec<u64> {
    (0..2)
        .flat_map(|db| NAMES.iter().map(move |name| (db, name)))
        .map(|(db, name)| {
            let database = scene.keyspace.db(db);
            database.version_of(name.as_bytes(), scene.now_ms)
        })
        .collect()
}

/// Runs one generated command. `SELECT` sets the fixture's database directly.
fn step(scene: &mut Scene, words: &[String]) -> Vec<u8> {
    if words[0] == "SELECT" {
        scene.db = words[1].parse().unwrap();
        return Vec::new();
    }
    with_args(words, |args| scene.run(args))
}

/// Two replicas with different hash seeds have the same data and replies.
#[test]
fn results_do_not_depend_on_hash_table_order() {
    for seed in 0..200 {
        let mut rng = Rng::new(seed);
        let grammars = [STRINGS, COLLECTIONS, STREAMS, GROUPS, HYPERLOGLOGS, GEO];
        let commands = grammars[seed as usize % grammars.len()];
        let mut scenes = [1, 2].map(|order| Scene {
            keyspace: Keyspace::new(order),
            ..Scene::new()
        });
        for _ in 0..100 {
            let words = generate(&mut rng, commands);
            let [first, second] = scenes.each_mut().map(|scene| step(scene, &words));
            assert!(
                words[0] == "KEYS" || first == second,
                "seed {seed}: {words:?}"
            );
        }
        let [first, second] = scenes.map(|scene| contents(&scene));
        assert_eq!(first, second, "seed {seed}");
    }
}

/// A key's serialized value, expiry and version.
type KeyState = (Vec<u8>, u64, u64);

/// The state of every key in every database.
fn contents(scene: &Scene) -> BTreeMap<(usize, Vec<u8>), KeyState> {
    let databases = scene.keyspace.databases().enumerate();
    let entries = databases.flat_map(|(db, database)| {
        database.table().iter().map(move |entry| {
            let mut image = Vec::new();
            entry.value().write_image(&mut image);
            let key = (db, entry.key().to_vec());
            (key, (image, entry.expires_at_ms(), entry.version()))
        })
    });
    entries.collect()
}

/// After any commands that set, move or clear expiries, exactly the keys with an expiry become due.
#[test]
fn exactly_the_volatile_keys_become_due() {
    for seed in 0..300 {
        let mut rng = Rng::new(seed);
        let mut scene = Scene::new();
        for _ in 0..100 {
            step(&mut scene, &generate(&mut rng, STRINGS));
            scene.now_ms += rng.below(100_000) as u64;
        }
        for db in 0..2 {
            let database = scene.keyspace.db_mut(db);
            let volatile = database
                .table()
                .iter()
                .filter(|entry| entry.expires_at_ms() != 0);
            let mut expected: Vec<Vec<u8>> = volatile.map(|entry| entry.key().to_vec()).collect();
            assert_eq!(expected.len(), database.volatile(), "seed {seed}");
            let due = database.take_due(1 << 62, &mut 100_000);
            let mut due: Vec<Vec<u8>> = due.iter().map(|key| key.as_bytes().into_owned()).collect();
            expected.sort();
            due.sort();
            due.dedup();
            assert_eq!(due, expected, "seed {seed}");
        }
    }
}
