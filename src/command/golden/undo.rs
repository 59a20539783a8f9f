//! Runs random commands in scripts that the server stops, on small and large values of every type.

use std::collections::BTreeMap;

use crate::catalog::version;
use crate::command::Rng;
use crate::data::keyspace::{Keyspace, SnapshotProgress};
use crate::data::value::PartJoiner;
use crate::rt::test_rng::scaled_rounds;

use super::grammar::{
    BLOOM_TEMPLATES, COLLECTION_TEMPLATES, CONSUMER_GROUP_TEMPLATES,
    FIELD_EXPIRY_AND_CLAIM_TEMPLATES, GEO_TEMPLATES, HYPERLOGLOG_TEMPLATES, JSON_TEMPLATES,
    SORT_TEMPLATES, STREAM_TEMPLATES, STRING_TEMPLATES, generate, pick, with_args,
};
use super::newer_commands::{REDIS_8_TEMPLATES, VALKEY_9_TEMPLATES};
use super::streams::{IDEMPOTENCY_TEMPLATES, REFERENCE_POLICY_TEMPLATES};
use super::{Fixture, keyspaces};

/// A call that only this server refuses.
const STOP: &str = "redis.call('lastsave')";

/// Commands on whole keys and databases. `@` is the name of an existing key.
const KEY_LINES: &[&str] = &[
    "RENAME @ @",
    "RENAME @ other",
    "RENAME other @",
    "MOVE @ 1",
    "COPY @ @ REPLACE",
    "DEL @ @",
    "SET @ 1",
    "PEXPIRE @ 500",
    "PERSIST @",
    "SELECT 1",
    "SELECT 0",
    "SWAPDB 0 1",
    "SWAPDB 2 0",
    "FLUSHDB",
];

/// Changes in the middle of the values that [`enlarge`] makes, and changes that shrink them. `#` is a number.
const LARGE_VALUE_LINES: &[&str] = &[
    "SETRANGE @ # overwritten",
    "LSET @ # other",
    "LREM @ -# filler:1",
    "LREM @ 0 filler:2",
    "LINSERT @ BEFORE filler:3 new",
    "LTRIM @ # -#",
    "LPOP @ #",
    "SPOP @ #",
    "SREM @ filler:#",
    "HDEL @ filler:# filler:#",
    "HSET @ filler:# other",
    "HPEXPIRE @ # FIELDS 1 filler:#",
    "ZREMRANGEBYRANK @ 1 #",
    "ZINCRBY @ # filler:#",
    "XTRIM @ MAXLEN #",
    "XADD @ IDMP producer # * a b",
    "XIDMPRECORD @ producer # 99-1",
    "XREADGROUP GROUP g reader COUNT # STREAMS @ >",
    "BF.MADD @ # # #",
];

/// Makes a value too large to be copied for an undo.
const ENLARGE: &str = "local key, kind = KEYS[1], redis.call('type', KEYS[1]).ok
    if kind == 'string' then redis.call('append', key, ('x'):rep(ARGV[1] * 200)) end
    for i = 1, ARGV[1] do
      local name = 'filler:' .. i
      if kind == 'list' then redis.call('rpush', key, 'filler:' .. i % 7, ('x'):rep(40))
      elseif kind == 'set' then redis.call('sadd', key, name)
      elseif kind == 'hash' then redis.call('hset', key, name, ('x'):rep(20))
      elseif kind == 'zset' then redis.call('zadd', key, i % 9, name)
      elseif kind == 'stream' then redis.pcall('xadd', key, '99-*', name, i)
      elseif kind == 'ReJSON-RL' then redis.pcall('json.set', key, '$.f' .. i, '[1,2,\"filler\"]')
      end
    end";

/// By database and key: the version, the expiry and the serialized value.
type Entries = BTreeMap<(usize, Vec<u8>), (u64, u64, Vec<u8>)>;

fn entries_of<'k>(keyspaces: impl Iterator<Item = &'k Keyspace>) -> Entries {
    let mut entries = Entries::new();
    for (db, database) in keyspaces.flat_map(|keyspace| keyspace.databases().enumerate()) {
        for entry in database.table().iter() {
            let mut value = Vec::new();
            entry.value().serialize(&mut value);
            let state = (entry.version(), entry.expires_at_ms(), value);
            assert!(entries.insert((db, entry.key().to_vec()), state).is_none());
        }
    }
    entries
}

/// What each shard tells `WATCH` about each of these keys, and its counts.
fn versions_of(fixture: &Fixture, names: &[String]) -> Vec<String> {
    let databases = keyspaces(fixture).flat_map(|keyspace| keyspace.databases().take(3));
    let mut versions = Vec::new();
    for database in databases {
        versions.push(format!("{} {}", database.len(), database.volatile_keys()));
        let version = |name: &String| database.version_of(name.as_bytes(), fixture.now_ms);
        versions.extend(names.iter().map(|name| version(name).to_string()));
    }
    versions
}

fn key_names(fixture: &Fixture) -> Vec<String> {
    let names = entries_of(keyspaces(fixture)).into_keys();
    let names = names.map(|(_, name)| String::from_utf8_lossy(&name).into_owned());
    names.chain(["other".to_string()]).collect()
}

fn fill_in(rng: &mut Rng, lines: &[&str], names: &[String]) -> Vec<String> {
    let words = pick(rng, lines).split(' ');
    let fill = |word: &str| match word {
        "@" => names[rng.below(names.len())].clone(),
        _ => word.replace('#', &rng.below(600).to_string()),
    };
    words.map(fill).collect()
}

fn random_script(rng: &mut Rng, grammar: &[&str], names: &[String]) -> String {
    let mut script = String::new();
    for _ in 0..1 + rng.below(40) {
        let words = match rng.below(12) {
            0 => fill_in(rng, KEY_LINES, names),
            1..=5 => fill_in(rng, LARGE_VALUE_LINES, names),
            _ => generate(rng, grammar),
        };
        let quoted = Vec::from_iter(words.iter().map(|word| format!("[==[{word}]==]")));
        script += &format!("redis.pcall({})\n", quoted.join(","));
    }
    script
}

fn enlarge(rng: &mut Rng, fixtures: &mut [Fixture; 2]) {
    for name in key_names(&fixtures[0]) {
        let count = ["0", "260", "520", "2000"][rng.below(4)];
        for fixture in &mut *fixtures {
            let reply = with_args(&["EVAL", ENLARGE, "1", &name, count], |args| {
                fixture.run(args)
            });
            assert_eq!(reply, b"$-1\r\n");
        }
    }
}

/// A checkpoint of every shard, which is loaded while it is written.
struct Checkpoint {
    expected: Entries,
    loaded: Keyspace,
    joiner: PartJoiner,
}

fn keyspaces_mut(fixture: &mut Fixture) -> impl Iterator<Item = &mut Keyspace> {
    std::iter::once(&mut fixture.keyspace).chain(&mut fixture.other_keyspaces)
}

impl Checkpoint {
    fn start(fixture: &mut Fixture) -> Checkpoint {
        let version = fixture.log_position;
        for keyspace in keyspaces_mut(fixture) {
            keyspace.start_snapshot(None, version);
        }
        Checkpoint {
            expected: entries_of(keyspaces(fixture)),
            loaded: Keyspace::new(1),
            joiner: PartJoiner::default(),
        }
    }

    /// Returns whether the checkpoint is complete.
    fn advance(&mut self, fixture: &mut Fixture, limit: usize) -> bool {
        let mut is_done = true;
        for keyspace in keyspaces_mut(fixture) {
            let mut chunk = Vec::new();
            match keyspace.next_snapshot_chunk(limit, &mut chunk) {
                SnapshotProgress::NotRunning => continue,
                SnapshotProgress::Done => keyspace.end_snapshot(),
                SnapshotProgress::More => is_done = false,
            }
            self.loaded
                .install_chunk(&self.joiner.join(&chunk))
                .unwrap();
        }
        is_done
    }
}

/// The first fixture also runs each script with a stop at its end. The second has no undo log.
fn check_random_scripts(seed: u64, grammar: &[&str]) {
    let mut rng = Rng::new(seed);
    let mut fixtures = [
        Fixture::with_shards([1, 3][rng.below(2)]),
        Fixture::at_version(version::FOURTH),
    ];
    for _ in 0..60 {
        let words = generate(&mut rng, grammar);
        for fixture in &mut fixtures {
            // Nested commands draw the same random numbers with any number of shards.
            let eval = ["EVAL", "redis.pcall(unpack(ARGV))", "0"].map(String::from);
            with_args(&[&eval[..], &words].concat(), |args| fixture.run(args));
        }
    }
    enlarge(&mut rng, &mut fixtures);
    let [undone, plain] = &mut fixtures;
    let mut checkpoint = Checkpoint::start(undone);
    for round in 0..8 {
        let names = key_names(undone);
        let script = random_script(&mut rng, grammar, &names);
        let state =
            |fixture: &Fixture| (entries_of(keyspaces(fixture)), versions_of(fixture, &names));
        let before = state(undone);
        let reply = with_args(&["EVAL", &format!("{script}{STOP}"), "0"], |args| {
            undone.run(args)
        });
        assert!(reply.starts_with(b"-ERR This Redis command is not allowed"));
        assert!(state(undone) == before, "seed {seed}: {script}");
        assert!(undone.changes.is_empty() && undone.propagated.is_empty());
        keyspaces(undone).for_each(Keyspace::check_memory_accounting);
        checkpoint.advance(undone, 64);
        plain.log_position += 1;
        if round % 2 == 1 {
            for fixture in [&mut *undone, &mut *plain] {
                with_args(&["EVAL", &script, "0"], |args| fixture.run(args));
                fixture.now_ms += 200;
            }
            let are_equal = undone.shard_count > 1
                || undone.changes == plain.changes
                    && entries_of(keyspaces(undone)) == entries_of(keyspaces(plain));
            assert!(are_equal, "seed {seed}: {script}");
        }
    }
    while !checkpoint.advance(undone, 1 << 20) {}
    let loaded = entries_of(std::iter::once(&checkpoint.loaded));
    assert!(loaded == checkpoint.expected, "seed {seed}");
}

#[test]
fn a_stopped_script_leaves_no_trace_and_a_finished_one_its_usual_effects() {
    let producers = [IDEMPOTENCY_TEMPLATES, REFERENCE_POLICY_TEMPLATES].concat();
    let grammars = [
        STRING_TEMPLATES,
        COLLECTION_TEMPLATES,
        SORT_TEMPLATES,
        STREAM_TEMPLATES,
        CONSUMER_GROUP_TEMPLATES,
        FIELD_EXPIRY_AND_CLAIM_TEMPLATES,
        HYPERLOGLOG_TEMPLATES,
        BLOOM_TEMPLATES,
        GEO_TEMPLATES,
        JSON_TEMPLATES,
        REDIS_8_TEMPLATES,
        VALKEY_9_TEMPLATES,
        &producers,
        COLLECTION_TEMPLATES,
    ];
    for seed in 0..scaled_rounds(70) {
        check_random_scripts(seed, grammars[seed as usize % grammars.len()]);
    }
}

#[test]
fn a_value_whose_edits_outweigh_it_is_restored_from_a_copy() {
    let mut fixture = Fixture::new();
    let mut eval = |script: &str| with_args(&["EVAL", script, "0"], |args| fixture.run(args));
    eval("for i = 1, 600 do redis.call('hset', 'h', i, ('x'):rep(20)) end");
    let before = eval("return redis.call('dump', 'h')");
    let overwrite = "local v = ('y'):rep(100000) for i = 1, 400 do
          redis.call('hset', 'h', 7, v .. i) redis.call('hdel', 'h', i + 7)
          redis.call('rename', 'h', 'g') redis.call('rename', 'g', 'h')
        end";
    assert!(eval(&format!("{overwrite} {STOP}")).starts_with(b"-ERR This Redis"));
    assert_eq!(eval("return redis.call('dump', 'h')"), before);
}

#[test]
fn a_stopped_script_of_cluster_version_4_keeps_its_writes() {
    let mut fixture = Fixture::at_version(version::FOURTH);
    let script = format!("redis.call('set', 'k', 'v') {STOP}");
    assert!(with_args(&["EVAL", &script, "0"], |args| fixture.run(args)).starts_with(b"-"));
    assert_eq!(fixture.run_line("GET k"), b"$1\r\nv\r\n");
}
