//! Checks that every write command reports exactly the key changes that it makes (as `Change` events), and that the
//! commands it propagates keep a Redis replica identical to its primary.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::slot::{shard_of, slot_of};
use crate::command::{Combine, Flags, Group, Rng, Route, resolve, table};
use crate::data::keyspace::{Event, Keyspace};

use super::grammar::{
    BLOOM_TEMPLATES, COLLECTION_TEMPLATES, CONSUMER_GROUP_TEMPLATES,
    FIELD_EXPIRY_AND_CLAIM_TEMPLATES, GEO_TEMPLATES, HYPERLOGLOG_TEMPLATES, JSON_TEMPLATES,
    KEY_NAMES, SORT_TEMPLATES, STREAM_TEMPLATES, STRING_TEMPLATES, generate, with_args,
};
use super::newer_commands::{REDIS_8_TEMPLATES, VALKEY_9_TEMPLATES};
use super::replica::Replica;
use super::streams::{IDEMPOTENCY_TEMPLATES, REFERENCE_POLICY_TEMPLATES};
use super::{Fixture, keyspaces};

/// Templates of the write commands that the other grammars (lists of command templates, see `grammar.rs`) omit.
pub const OTHER_WRITES: &[&str] = &[
    "PSETEX k t v",
    "XGROUP CREATE stream g 0 MKSTREAM",
    "XGROUP CREATECONSUMER stream g one",
    "XGROUP DELCONSUMER stream g one",
    "XREADGROUP GROUP g one COUNT 3 STREAMS stream >",
    "XACK stream g 99-0 99-1 99-2 99-3 99-4",
    "XACKDEL stream g IDS 3 99-0 99-1 99-2",
    "GEOADD place 1 1 a 2 2 b",
    "GEORADIUSBYMEMBER place a 4000 km STORE place",
    "SETEX k 100 v",
    "EXPIRE k t",
    "PEXPIRE k t",
    "EXPIREAT k 4102444800",
    "PEXPIREAT k 1",
    "RPUSH k m m",
    "RPUSHX k m",
    "LMPOP 2 k k LEFT [COUNT 2]",
    "SADD k a b m",
    "SADD k a b c d",
    "SMOVE k k a",
    "SMOVE k k b",
    "SPOP k [2]",
    "SET k v KEEPTTL",
    "HMSET k m v",
    "ZADD k s m s m",
    "ZMPOP 2 k k MAX [COUNT 2]",
    "BLPOP k k 0",
    "BRPOP k k 0",
    "BLMOVE k k LEFT RIGHT 0",
    "BRPOPLPUSH k k 0",
    "BLMPOP 0 2 k k RIGHT [COUNT 2]",
    "BZPOPMIN k k 0",
    "BZPOPMAX k k 0",
    "BZMPOP 0 2 k k MIN [COUNT 2]",
    "FLUSHDB",
    "FLUSHALL",
    "SWAPDB 0 1",
    "SELECT b",
];

/// The serialized value and the expiry of every unexpired key, by database and key name.
type LiveKeys = BTreeMap<(u8, Vec<u8>), (Vec<u8>, u64)>;

fn live_keys(fixture: &Fixture) -> LiveKeys {
    let databases = keyspaces(fixture).flat_map(|keyspace| keyspace.databases().enumerate());
    let entries = databases.flat_map(|(db, database)| {
        let live = database.table().iter();
        let live = live.filter(|entry| !entry.is_expired(fixture.now_ms));
        live.map(move |entry| {
            let mut serialized = Vec::new();
            entry.value().serialize(&mut serialized);
            let key = (db as u8, entry.key().to_vec());
            (key, (serialized, entry.expires_at_ms()))
        })
    });
    entries.collect()
}

/// The key version, which `WATCH` compares, of every key that the grammars use.
fn key_versions(fixture: &Fixture) -> BTreeMap<(u8, Vec<u8>), u64> {
    let names = KEY_NAMES.iter().chain(&["lex"]);
    let keys = (0..2).flat_map(|db| names.clone().map(move |name| (db, name.as_bytes())));
    let version = |(db, key): (u8, &[u8])| {
        let keyspace = match shard_of(slot_of(key), fixture.shard_count) {
            0 => &fixture.keyspace,
            other => &fixture.other_keyspaces[other],
        };
        let database = keyspace.db(db as usize);
        ((db, key.to_vec()), database.version_of(key, fixture.now_ms))
    };
    keys.map(version).collect()
}

/// Runs a command, and checks the key changes that it reported against the keys before and after it. Returns whether it
/// reported any change.
fn run_and_check_changes(fixture: &mut Fixture, words: &[Vec<u8>]) -> bool {
    let (before, versions_before) = (live_keys(fixture), key_versions(fixture));
    with_args(words, |args| fixture.run(args));
    let (after, versions_after) = (live_keys(fixture), key_versions(fixture));
    keyspaces(fixture).for_each(Keyspace::check_memory_accounting);

    let mut replaced_dbs = BTreeSet::new();
    let mut existence: BTreeMap<(u8, Vec<u8>), bool> = BTreeMap::new();
    for change in &fixture.changes {
        let key = (change.db, change.key.as_bytes().into_owned());
        let existed = existence.get(&key).copied();
        let existed = existed.unwrap_or_else(|| before.contains_key(&key));
        let exists = match change.event {
            Event::Flushed | Event::Swapped => {
                replaced_dbs.insert(change.db);
                continue;
            }
            // A keyspace miss is reported as an event, but changes no key.
            Event::Missed => continue,
            Event::Created | Event::Expired => {
                assert!(!existed, "{:?}", fixture.changes);
                change.event == Event::Created
            }
            Event::Written
            | Event::SecondaryEffect(_)
            | Event::ExpirySet
            | Event::ExpiryRemoved
            | Event::Removed
            | Event::Evicted => {
                assert!(existed, "{:?}", fixture.changes);
                !matches!(change.event, Event::Removed | Event::Evicted)
            }
        };
        if change.event != Event::Expired {
            // Overwriting a key with the same value counts as a change, as for `WATCH`.
            assert_ne!(versions_before[&key], versions_after[&key], "{key:?}");
        }
        existence.insert(key, exists);
    }
    for (key, exists) in &existence {
        assert_eq!(after.contains_key(key), *exists, "{:?}", fixture.changes);
    }
    for key in before.keys().chain(after.keys()) {
        let is_reported = existence.contains_key(key) || replaced_dbs.contains(&key.0);
        assert!(is_reported || before.get(key) == after.get(key), "{key:?}");
    }
    !existence.is_empty() || !replaced_dbs.is_empty()
}

/// Builds the internal `__EVICT` command for a random key. It takes the key's current version.
fn random_evict_command(fixture: &Fixture, rng: &mut Rng) -> Vec<Vec<u8>> {
    let name = KEY_NAMES[rng.below(KEY_NAMES.len())].as_bytes().to_vec();
    let version = key_versions(fixture)[&(fixture.db as u8, name.clone())];
    vec![b"__EVICT".to_vec(), name, version.to_le_bytes().to_vec()]
}

/// Builds a `DELIFEQ` for a random key and its current value.
fn random_delifeq_command(fixture: &mut Fixture, rng: &mut Rng) -> Vec<Vec<u8>> {
    let name = KEY_NAMES[rng.below(KEY_NAMES.len())].as_bytes().to_vec();
    let reply = with_args(&[b"GET", &name[..]], |args| fixture.run(args));
    let start = reply.iter().position(|byte| *byte == b'\n').unwrap_or(0) + 1;
    let value = reply.get(start..reply.len() - 2).unwrap_or_default();
    vec![b"DELIFEQ".to_vec(), name, value.to_vec()]
}

/// Builds a `RESTORE` that writes the `DUMP` payload of one random key to another random key.
fn random_restore_command(fixture: &mut Fixture, rng: &mut Rng) -> Vec<Vec<u8>> {
    let name = |rng: &mut Rng| KEY_NAMES[rng.below(KEY_NAMES.len())].as_bytes().to_vec();
    let dumped = with_args(&[b"DUMP".to_vec(), name(rng)], |args| fixture.run(args));
    let start = dumped.iter().position(|byte| *byte == b'\n').unwrap_or(0) + 1;
    let payload = dumped.get(start..dumped.len() - 2).unwrap_or_default();
    let ttl = rng.below(2) * 500;
    let command = ["RESTORE", "RESTORE-ASKING"][rng.below(2)];
    let words = [command.into(), name(rng), ttl.to_string().into()];
    let words = words.into_iter().chain([payload.to_vec()]);
    words.chain([b"REPLACE".to_vec()]).collect()
}

/// Checks writes whose preconditions random commands seldom meet. Returns the names of those that reported a change.
fn check_rare_writes() -> BTreeSet<String> {
    let (mut fixture, mut replica, mut reported) =
        (Fixture::new(), Replica::new(), BTreeSet::new());
    fixture.is_map_write = true;
    for line in [
        "SET a v EX 100",
        "PERSIST a",
        "SADD b x y",
        "SMOVE b c x",
        "XADD ab 1 f v",
        "XGROUP CREATE ab g 0",
        "XREADGROUP GROUP g one STREAMS ab >",
        "XACK ab g 1",
        "DEL a",
        "BF.ADD a x",
        "BF.LOADCHUNK a 4 abc",
        "DEL a",
        "HSET a x 1 y 2",
        "__HEVICT a x none",
        "__HEVICT a y",
    ] {
        let words: Vec<Vec<u8>> = line.split(' ').map(Into::into).collect();
        if run_and_check_changes(&mut fixture, &words) {
            let spec = with_args(&words, super::resolve_command);
            reported.insert(spec.unwrap().name.to_string());
        }
        replica.replay(&fixture, &words);
    }
    reported
}

/// The string templates come first.
const ALL_TEMPLATES: &[&[&str]] = &[
    STRING_TEMPLATES,
    COLLECTION_TEMPLATES,
    SORT_TEMPLATES,
    STREAM_TEMPLATES,
    CONSUMER_GROUP_TEMPLATES,
    HYPERLOGLOG_TEMPLATES,
    GEO_TEMPLATES,
    JSON_TEMPLATES,
    BLOOM_TEMPLATES,
    FIELD_EXPIRY_AND_CLAIM_TEMPLATES,
    REDIS_8_TEMPLATES,
    VALKEY_9_TEMPLATES,
    OTHER_WRITES,
    REFERENCE_POLICY_TEMPLATES,
    IDEMPOTENCY_TEMPLATES,
];

#[test]
fn every_write_command_reports_exactly_the_key_changes_that_it_makes() {
    let mut reported = check_rare_writes();
    let all = ALL_TEMPLATES.concat();
    let collections = all[STRING_TEMPLATES.len()..].iter().copied();
    for seed in 0..540 {
        let mut rng = Rng::new(seed);
        let mut fixture = match seed % 2 {
            0 => Fixture::new(),
            _ => Fixture::with_shards(3),
        };
        let mut replica = Replica::new();
        // Use mostly commands for one data type, selected by first letter, so that they find keys of that type.
        let initials = ["LR", "S", "H", "Z", "X", "PF", "G", "J", ""][seed as usize / 2 % 9];
        let is_kind = |command: &&str| {
            // Blocking commands and those of Bloom filters have the prefix `B`.
            let name = command.strip_prefix('B').unwrap_or(command);
            name.starts_with(|c| initials.contains(c))
        };
        let kind: Vec<&str> = match initials {
            "" => [STRING_TEMPLATES, REDIS_8_TEMPLATES].concat(),
            _ => collections.clone().filter(is_kind).collect(),
        };
        for _ in 0..100 {
            let words = match rng.below(20) {
                0 => random_restore_command(&mut fixture, &mut rng),
                1 => ["__EXPIRE"]
                    .iter()
                    .chain(KEY_NAMES)
                    .map(|&word| word.into())
                    .collect(),
                2 => random_evict_command(&fixture, &mut rng),
                3 => random_delifeq_command(&mut fixture, &mut rng),
                4..7 => generate(&mut rng, &all)
                    .into_iter()
                    .map(Into::into)
                    .collect(),
                _ => generate(&mut rng, &kind)
                    .into_iter()
                    .map(Into::into)
                    .collect(),
            };
            if words[0] == b"SELECT" {
                fixture.db = usize::from(words[1] == b"1");
                continue;
            }
            fixture.now_ms += rng.below(300_000) as u64;
            let has_reported = run_and_check_changes(&mut fixture, &words);
            replica.replay(&fixture, &words);
            if has_reported {
                let name = with_args(&words, |args| resolve(args).map(|spec| spec.name));
                let internal = String::from_utf8_lossy(&words[0]).to_lowercase();
                reported.insert(name.map_or(internal, String::from));
            }
        }
    }
    let specs = table().iter().copied();
    let specs = specs.flat_map(|spec| std::iter::once(spec).chain(spec.subcommands));
    let differing = specs.filter(|spec| {
        // Function libraries are not keys.
        let is_write = spec.flags.has(Flags::WRITE) && spec.group != Group::Scripting;
        // Commands that change only the catalog (settings, users, scripts) touch no key.
        let affects_keys = !matches!(spec.route, Route::WriteAll(Combine::Catalog));
        // Keys whose slots move between Raft groups are stored and dropped without reporting a change. The confirmation
        // of a pop changes no key.
        let is_silent = [
            crate::command::group_split::DROP_UNOWNED_KEYS_ID,
            crate::command::moves::TAKE_ID,
            crate::command::pops::CONFIRM_ID,
        ]
        .contains(&spec.id);
        let is_write = is_write && spec.handler.is_some() && affects_keys && !is_silent;
        reported.contains(spec.name) != is_write
    });
    let differing: Vec<&str> = differing.map(|spec| spec.name).collect();
    assert!(differing.is_empty(), "{differing:?}");
}
