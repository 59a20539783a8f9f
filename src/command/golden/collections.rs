//! Differential test of random list, set, hash and sorted set commands against `redis-server`.

use std::collections::BTreeMap;

use crate::command::{Flags, Rng, by_name};
use crate::net::resp::Protocol;

use super::fuzz::round_count;
use super::grammar::{generate_with_placeholders, pick, with_args};
use super::redis::Redis;
use super::{Fixture, render};

/// Command templates. Words in brackets are omitted at random. The placeholders are:
/// - `l`, `s`, `h`, `z`: a key that usually holds a list, a set, a hash or a sorted set, respectively;
/// - `y`: the key of a sorted set whose scores are all 0;
/// - `m`: a member; `n`: a small number; `w`: a `COUNT` for a scan, often invalid;
/// - `f`: a score; `r`: a score bound; `x`: a lexicographic bound;
/// - `e`: `LEFT` or `RIGHT`; `a`: an `AGGREGATE` function; `p`: a glob pattern.
const COMMAND_TEMPLATES: &[&str] = &[
    "LPUSH l m [m m m]",
    "RPUSH l m [m m m]",
    "LPUSHX l m [m]",
    "RPUSHX l m",
    "LPOP l [n]",
    "RPOP l [n]",
    "LLEN l",
    "LRANGE l n n",
    "LINDEX l n",
    "LSET l n m",
    "LINSERT l BEFORE m m",
    "LINSERT l AFTER m m",
    "LREM l n m",
    "LTRIM l n n",
    "LPOS l m [RANK n] [COUNT n] [MAXLEN n]",
    "LMOVE l l e e",
    "RPOPLPUSH l l",
    "LMPOP 1 l e [COUNT n]",
    "LMPOP n l l e [COUNT n]",
    "SADD s m [m m m]",
    "SADD s m m m m",
    "SREM s m [m m]",
    "SCARD s",
    "SISMEMBER s m",
    "SMISMEMBER s m m",
    "SMEMBERS s",
    "SPOP s 1000",
    "SPOP s 0",
    "SMOVE s s m",
    "SINTER s [s] [s]",
    "SUNION s [s] [s]",
    "SDIFF s [s] [s]",
    "SINTERSTORE s s [s]",
    "SUNIONSTORE s s [s]",
    "SDIFFSTORE s s [s]",
    "SINTERCARD 2 s s [LIMIT n]",
    "SINTERCARD n s s [LIMIT n]",
    "SSCAN s 0 COUNT 1000 [MATCH p] [COUNT w]",
    "SRANDMEMBER s 1000",
    "HSET h m m [m m]",
    "HSET h m m m",
    "HMSET h m m m m",
    "HSETNX h m m",
    "HGET h m",
    "HMGET h m m",
    "HGETALL h",
    "HDEL h m [m m]",
    "HLEN h",
    "HEXISTS h m",
    "HKEYS h",
    "HVALS h",
    "HSTRLEN h m",
    "HINCRBY h m n",
    "HINCRBY h m 9223372036854775807",
    "HINCRBYFLOAT h m f",
    "HSCAN h 0 COUNT 1000 [MATCH p] [COUNT w]",
    "HRANDFIELD h 1000 [WITHVALUES]",
    "HRANDFIELD h n x",
    "ZADD z f m [f m] [f m]",
    "ZADD z f m f m f m",
    "ZADD z [NX] [XX] [GT] [LT] [CH] [INCR] f m [f m]",
    "ZADD y 0 m 0 m 0 m",
    "ZREM y m",
    "ZINCRBY z f m",
    "ZSCORE z m",
    "ZMSCORE z m m",
    "ZCARD z",
    "ZREM z m [m m]",
    "ZRANK z m",
    "ZREVRANK z m",
    "ZRANGE z n n [WITHSCORES] [REV]",
    "ZRANGE z r r BYSCORE [REV] [LIMIT n n] [WITHSCORES]",
    "ZRANGE y x x BYLEX [REV] [LIMIT n n] [WITHSCORES]",
    "ZRANGE z n n LIMIT n n",
    "ZRANGESTORE z z n n [REV]",
    "ZRANGESTORE z z r r BYSCORE [REV] [LIMIT n n]",
    "ZREVRANGE z n n [WITHSCORES]",
    "ZRANGEBYSCORE z r r [WITHSCORES] [LIMIT n n]",
    "ZREVRANGEBYSCORE z r r [WITHSCORES] [LIMIT n n]",
    "ZRANGEBYLEX y x x [LIMIT n n] [WITHSCORES]",
    "ZREVRANGEBYLEX y x x [LIMIT n n]",
    "ZCOUNT z r r",
    "ZLEXCOUNT y x x",
    "ZPOPMIN z [n]",
    "ZPOPMAX z [n]",
    "ZMPOP 2 z z MIN [COUNT n]",
    "ZMPOP n z z MAX [COUNT n]",
    "ZREMRANGEBYRANK z n n",
    "ZREMRANGEBYSCORE z r r",
    "ZREMRANGEBYLEX y x x",
    "ZRANDMEMBER z 1000 [WITHSCORES]",
    "ZUNION 2 z z [WEIGHTS f f] [AGGREGATE a] [WITHSCORES]",
    "ZUNION n z s [WEIGHTS f f] [AGGREGATE a] [WITHSCORES]",
    "ZINTER 2 z z [WEIGHTS f f] [AGGREGATE a] [WITHSCORES]",
    "ZINTER 2 s z [WEIGHTS f f] [WITHSCORES]",
    "ZDIFF 2 z z [WITHSCORES] [WEIGHTS f f]",
    "ZUNIONSTORE z 2 z s [WEIGHTS f f] [AGGREGATE a]",
    "ZINTERSTORE z 2 z z [WEIGHTS f f] [AGGREGATE a]",
    "ZDIFFSTORE z 2 z z",
    "ZINTERCARD 2 z z [LIMIT n]",
    "ZSCAN z 0 COUNT 1000 [MATCH p] [COUNT w]",
    "TYPE z",
    "DEL l",
    "DEL z",
    "OBJECT ENCODING s",
    "OBJECT ENCODING h",
    "OBJECT ENCODING z",
];

/// Commands whose reply order is unspecified.
const UNORDERED_REPLY_COMMANDS: &[&str] = &[
    "SMEMBERS",
    "SPOP",
    "SINTER",
    "SUNION",
    "SDIFF",
    "SSCAN",
    "SRANDMEMBER",
    "HGETALL",
    "HKEYS",
    "HVALS",
    "HSCAN",
    "HRANDFIELD",
    "ZSCAN",
    "ZRANDMEMBER",
];

fn random_argument(rng: &mut Rng, kind: &str) -> String {
    let key = |rng: &mut Rng, keys: &[&str]| {
        let keys = if rng.below(40) == 0 {
            &["l1", "s1", "h1"]
        } else {
            keys
        };
        pick(rng, keys).to_string()
    };
    match kind {
        "l" => key(rng, &["l1", "l2", "l3"]),
        "s" => key(rng, &["s1", "s2", "s3"]),
        "h" => key(rng, &["h1", "h2"]),
        "z" => key(rng, &["z1", "z2", "z3"]),
        "y" => key(rng, &["y1", "y2"]),
        "w" => pick(rng, &["x", "0", "-1", "1000"]).into(),
        "m" => match rng.below(12) {
            0 => rng.below(20).to_string(),
            1 => "long".repeat(10),
            2 => "1.5".into(),
            3 if rng.below(8) == 0 => "longer still".repeat(10),
            _ => pick(rng, &["a", "b", "c", "d", "e", "f", "ab", ""]).into(),
        },
        "n" => match rng.below(12) {
            0 => "x".into(),
            1 => "-1".into(),
            2 => "0".into(),
            _ => (rng.below(14) as i64 - 5).to_string(),
        },
        "f" => match rng.below(14) {
            0 => pick(rng, &["inf", "-inf", "+inf", "nan", "x", "", "1e400", "-0"]).into(),
            1 => format!("{}.{}", rng.below(10), rng.below(1000)),
            2 => format!("1e{}", rng.below(30)),
            _ => (rng.below(12) as i64 - 4).to_string(),
        },
        "r" => match rng.below(10) {
            0 => pick(rng, &["(inf", "-inf", "+inf", "nan", "x", "(", "", "1.5x"]).into(),
            1..4 => format!("({}", rng.below(12) as i64 - 4),
            4 => "-inf".into(),
            5 => "inf".into(),
            _ => (rng.below(12) as i64 - 4).to_string(),
        },
        "x" => match rng.below(10) {
            0 => pick(rng, &["a", "", "[", "("]).into(),
            1..3 => "-".into(),
            3..5 => "+".into(),
            5..7 => format!("({}", pick(rng, &["a", "b", "c", "d", "e"])),
            _ => format!("[{}", pick(rng, &["a", "b", "c", "d", "e"])),
        },
        "e" => pick(rng, &["LEFT", "RIGHT", "left", "UP"]).into(),
        "a" => pick(rng, &["SUM", "MIN", "max", "avg"]).into(),
        "p" => pick(rng, &["*", "a*", "?", "[a-c]", "*b"]).into(),
        other => other.into(),
    }
}

fn replies_match(command: &str, ours: &str, theirs: &str) -> bool {
    // Redis 7.0 has no listpack encoding for sets or lists.
    let is_listpack = command == "OBJECT" && ours == "\"listpack\"";
    let is_small = is_listpack && ["\"hashtable\"", "\"quicklist\""].contains(&theirs);
    if ours == theirs || is_small {
        return true;
    }
    // Redis 7.0 prints floats with 17 digits and 7.2 in the shortest form, so compare them by value.
    let items = |text: &str| {
        let marks = ['[', ']', '{', '}', '~', '"', ','];
        let items = text.split(", ").map(|item| {
            let bare = item.trim_matches(marks);
            match bare.parse::<f64>() {
                Ok(float) => item.replace(bare, &(float + 0.0).to_string()),
                Err(_) => item.to_string(),
            }
        });
        items.collect::<Vec<_>>()
    };
    let (mut ours, mut theirs) = (items(ours), items(theirs));
    if UNORDERED_REPLY_COMMANDS.contains(&command) {
        for items in [&mut ours, &mut theirs] {
            for item in items.iter_mut() {
                *item = item.trim_matches(['[', ']', '{', '}', '~']).to_string();
            }
            items.sort();
        }
    }
    ours == theirs
}

#[test]
#[ignore = "starts a redis-server"]
fn replies_match_redis_for_random_collection_commands_on_keys_of_the_right_type() {
    let mut redis = Redis::start();
    let mut differing = BTreeMap::new();
    for seed in 0..round_count() {
        let mut rng = Rng::new(seed);
        let mut fixture = Fixture::new();
        redis.reset();
        if seed % 2 == 1 {
            fixture.protocol = Protocol::Resp3;
            redis.run_line("HELLO 3");
        }
        let mut history = Vec::new();
        for _ in 0..200 {
            let words = generate_with_placeholders(&mut rng, COMMAND_TEMPLATES, random_argument);
            history.push(words.join(" "));
            let theirs = with_args(&words, |args| redis.run(args));
            let ours = with_args(&words, |args| fixture.run(args));
            let (ours, theirs) = (render::reply(&ours), render::reply(&theirs));
            if !replies_match(&words[0], &ours, &theirs) {
                let tail = history[history.len().saturating_sub(12)..].join("\n    ");
                differing.entry(words[0].clone()).or_insert_with(|| {
                    format!("seed {seed}\n    {tail}\n  ours   {ours}\n  redis  {theirs}")
                });
                break;
            }
        }
    }
    let report: Vec<String> = differing.into_values().collect();
    assert!(report.is_empty(), "{}", report.join("\n"));
}

/// Commands that bump the key version (which `WATCH` compares) even if the value stays the same, as in Redis.
const COMMANDS_THAT_ALWAYS_BUMP_VERSION: &[&str] = &[
    "LTRIM",
    "HSET",
    "HMSET",
    "HINCRBY",
    "HINCRBYFLOAT",
    "LSET",
    "LMOVE",
    "RPOPLPUSH",
    "SINTERSTORE",
    "SUNIONSTORE",
    "SDIFFSTORE",
    "ZRANGESTORE",
    "ZUNIONSTORE",
    "ZINTERSTORE",
    "ZDIFFSTORE",
];

/// The serialized value and the version of every key.
fn snapshot_keys(fixture: &Fixture) -> BTreeMap<Vec<u8>, (Vec<u8>, u64)> {
    let entries = fixture.keyspace.db(0).table().iter();
    entries
        .map(|entry| {
            let mut serialized = Vec::new();
            entry.value().serialize(&mut serialized);
            (entry.key().to_vec(), (serialized, entry.version()))
        })
        .collect()
}

#[test]
fn key_version_changes_exactly_when_the_value_does() {
    for seed in 0..150 {
        let mut rng = Rng::new(seed);
        let mut fixture = Fixture::new();
        for _ in 0..150 {
            let words = generate_with_placeholders(&mut rng, COMMAND_TEMPLATES, random_argument);
            let before = snapshot_keys(&fixture);
            let reply = with_args(&words, |args| fixture.run(args));
            let after = snapshot_keys(&fixture);
            let writes = by_name(words[0].as_bytes()).is_some_and(|s| s.flags.has(Flags::WRITE));
            // A `ZADD` with two score-member pairs may change a member's score and then restore it.
            let may_only_touch = COMMANDS_THAT_ALWAYS_BUMP_VERSION.contains(&words[0].as_str())
                || (words[0] == "ZADD" && words.len() > 5);
            if !writes || reply.starts_with(b"-") {
                assert_eq!(before, after, "seed {seed}: {words:?}");
            }
            for (key, (serialized, version)) in &after {
                let Some((old_serialized, old_version)) = before.get(key) else {
                    continue;
                };
                let is_marked = version != old_version;
                let is_changed = serialized != old_serialized;
                assert!(
                    is_marked == is_changed || (is_marked && may_only_touch),
                    "seed {seed}: {words:?}"
                );
            }
        }
    }
}

#[test]
fn the_same_command_sequence_produces_identical_serialized_values() {
    for seed in 0..30 {
        let run = || {
            let mut rng = Rng::new(seed);
            let mut fixture = Fixture::new();
            for _ in 0..400 {
                let words =
                    generate_with_placeholders(&mut rng, COMMAND_TEMPLATES, random_argument);
                with_args(&words, |args| fixture.run(args));
            }
            snapshot_keys(&fixture)
        };
        assert_eq!(run(), run());
    }
}
