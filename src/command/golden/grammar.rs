//! Generates random commands from grammars. A grammar is a list of command templates with placeholders.

use crate::command::Rng;
use crate::net::resp::{Args, OwnedArgs};

/// Templates of string, bitmap and generic key commands.
///
/// In all grammars, words in brackets are omitted at random, and a word that is not a placeholder is literal. The main
/// placeholders are `k` (key), `v` (value), `n` (small integer), `i` (any integer), `f` (float), `t` (time in seconds),
/// `p` (glob pattern) and `b` (0 or 1). [`random_argument`] defines all of them.
pub const STRING_TEMPLATES: &[&str] = &[
    "GET k",
    "SET k v",
    "SET k v [NX] [XX] [GET] [KEEPTTL] [EX t] [EXAT 4102444800]",
    "SETNX k v",
    "SETEX k t v",
    "GETSET k v",
    "GETDEL k",
    "GETEX k [EX t] [PERSIST] [PXAT 1]",
    "GETRANGE k n n",
    "SETRANGE k n v",
    "SUBSTR k n n",
    "APPEND k v",
    "STRLEN k",
    "INCR k",
    "DECR k",
    "INCRBY k i",
    "DECRBY k i",
    "INCRBYFLOAT k f",
    "LCS k k [LEN] [IDX] [MINMATCHLEN n] [WITHMATCHLEN]",
    "MGET k k k",
    "MSET k v k v",
    "MSETNX k v k v",
    "SET k f",
    "SET k i",
    "SETBIT k o b",
    "GETBIT k o",
    "BITCOUNT k",
    "BITCOUNT k n n [BIT]",
    "BITPOS k b",
    "BITPOS k b n",
    "BITPOS k b n n [BIT]",
    "BITOP AND k k [k] [k]",
    "BITOP OR k k [k] [k]",
    "BITOP XOR k k [k] [k]",
    "BITOP NOT k k",
    "BITFIELD k [OVERFLOW w] INCRBY u o i SET u o i [OVERFLOW w] INCRBY u o n",
    "BITFIELD_RO k GET u o GET u o",
    "DEL k [k]",
    "UNLINK k",
    "EXISTS k k",
    "TOUCH k k",
    "TYPE k",
    "EXPIRE k t [NX] [XX] [GT] [LT]",
    "PEXPIREAT k 4102444800123 [NX] [GT] [LT]",
    "EXPIREAT k n",
    "EXPIRETIME k",
    "TTL k",
    "PERSIST k",
    "RENAME k k",
    "RENAMENX k k",
    "COPY k k [DB b] [REPLACE]",
    "MOVE k b",
    "OBJECT ENCODING k",
    "KEYS p",
    "DBSIZE",
    "SWAPDB b b",
    "SELECT b",
];

/// Templates of collection commands, on a few keys and members. Commands with random results or an
/// implementation-defined order are covered by the golden scripts (`tests/golden/`) instead.
pub const COLLECTION_TEMPLATES: &[&str] = &[
    "RPUSH k m m m",
    "LPUSH k m [m]",
    "LPUSHX k m",
    "LPOP k [n]",
    "RPOP k",
    "LLEN k",
    "LRANGE k n n",
    "LINDEX k n",
    "LSET k n m",
    "LINSERT k BEFORE m m",
    "LREM k n m",
    "LTRIM k n n",
    "LMOVE k k LEFT RIGHT",
    "RPOPLPUSH k k",
    "LPOS k m [RANK n] [COUNT n]",
    "SADD k m m [m]",
    "SREM k m",
    "SISMEMBER k m",
    "SMISMEMBER k m m",
    "SCARD k",
    "SMEMBERS k",
    "SMOVE k k m",
    "SINTER k k",
    "SUNION k k",
    "SDIFF k k",
    "SINTERSTORE k k k",
    "SUNIONSTORE k k k",
    "SDIFFSTORE k k k",
    "SINTERCARD 2 k k [LIMIT n]",
    "HSET k m v m v",
    "HSETNX k m v",
    "HGET k m",
    "HMGET k m m",
    "HDEL k m [m]",
    "HLEN k",
    "HSTRLEN k m",
    "HEXISTS k m",
    "HINCRBY k m i",
    "HINCRBYFLOAT k m f",
    "HKEYS k",
    "HGETALL k",
    "ZADD k s m s m",
    "ZADD k [NX] [XX] [GT] [LT] [CH] s m",
    "ZADD k [INCR] s m",
    "ZINCRBY k s m",
    "ZREM k m",
    "ZSCORE k m",
    "ZMSCORE k m m",
    "ZCARD k",
    "ZRANK k m",
    "ZREVRANK k m",
    "ZRANGE k n n [REV] [WITHSCORES]",
    "ZRANGE k r r BYSCORE [LIMIT n n] [WITHSCORES]",
    "ZREVRANGE k n n",
    "ZRANGEBYSCORE k r r [WITHSCORES] [LIMIT n n]",
    "ZREVRANGEBYSCORE k r r",
    "ZADD lex 0 m 0 m",
    "ZRANGEBYLEX lex l l",
    "ZLEXCOUNT lex l l",
    "ZCOUNT k r r",
    "ZPOPMIN k [n]",
    "ZPOPMAX k",
    "ZREMRANGEBYRANK k n n",
    "ZREMRANGEBYSCORE k r r",
    "ZREMRANGEBYLEX lex l l",
    "ZRANGESTORE k k n n",
    "ZUNIONSTORE k 2 k k [WEIGHTS s s] [AGGREGATE MAX]",
    "ZINTERSTORE k 2 k k [AGGREGATE MIN]",
    "ZDIFFSTORE k 2 k k",
    "ZUNION 2 k k WITHSCORES",
    "ZINTER 2 k k WITHSCORES",
    "ZDIFF 2 k k WITHSCORES",
    "ZINTERCARD 2 k k [LIMIT n]",
    "DEL k",
    "DEL k k",
    "TYPE k",
    "EXISTS k",
    "RENAME k k",
    "COPY k k REPLACE",
    "SET k v",
    "GET k",
    "APPEND k v",
    "STRLEN k",
    "INCR k",
    "GETBIT k n",
    "GETDEL k",
    "OBJECT ENCODING k",
];

/// `SORT` has a separate grammar, because in Redis it changes the encoding of a sorted set.
pub const SORT_TEMPLATES: &[&str] = &[
    "RPUSH k m m m",
    "RPUSH k i i i",
    "SADD k m m m",
    "SADD k i i i",
    "ZADD k s m s i",
    "MSET k i k f",
    "HSET k a i b i",
    "LRANGE k 0 -1",
    "DEL k k",
    "SORT k [DESC] [ALPHA] [LIMIT n n]",
    "SORT k [DESC] [ALPHA] [LIMIT n n] STORE k",
    "SORT k BY * [DESC] GET # GET *",
    "SORT k BY *->a GET *->b GET a*",
    "SORT k BY * [DESC] GET # GET * [LIMIT n n] STORE k",
    "SORT k BY nosort [DESC] GET *->a GET b* STORE k",
    "SORT k ALPHA [DESC] GET {a}* GET {a}b*->b STORE k",
    "SORT_RO k BY *->b [DESC] GET a* GET *->a",
    "SORT_RO k ALPHA [DESC] [LIMIT n n]",
];

/// Templates of stream commands. They use mostly two keys, so that the streams grow long.
pub const STREAM_TEMPLATES: &[&str] = &[
    "XADD stream new m v",
    "XADD stream new event v job v",
    "XADD stream new event v job v",
    "XADD stream [NOMKSTREAM] new m v [m] [v]",
    "XADD stream MAXLEN n new m v",
    "XADD stream MAXLEN ~ n [LIMIT n] new event v job v",
    "XADD stream MINID = id new event v job v",
    "XADD stream MINID [~] id [LIMIT n] new m v",
    "XTRIM stream MAXLEN [~] n [LIMIT n]",
    "XTRIM stream MINID [~] id [LIMIT n]",
    "XTRIM stream MINID ~ id",
    "XDEL stream id [id] [id]",
    "XDEL stream id id id id",
    "XLEN stream",
    "XRANGE stream end end [COUNT n]",
    "XRANGE stream - +",
    "XREVRANGE stream end end [COUNT n]",
    "XREVRANGE stream + -",
    "XREAD [COUNT n] [BLOCK 1] STREAMS stream id",
    "XREAD [COUNT n] STREAMS stream stream id id",
    "XREAD STREAMS stream stream $ id",
    "XSETID stream 99-30 [ENTRIESADDED n] [MAXDELETEDID id]",
    "XSETID stream 99-30 ENTRIESADDED 40 MAXDELETEDID id",
    "XINFO STREAM stream [FULL] [COUNT n]",
    "XINFO STREAM stream",
    "COPY stream stream REPLACE",
    "RENAME stream stream",
    "DEL stream",
    "SET k v",
];

/// Templates of consumer group commands, on the same keys as the stream templates.
pub const CONSUMER_GROUP_TEMPLATES: &[&str] = &[
    "XADD stream new m v",
    "XADD stream new event v job v",
    "XADD stream MAXLEN n new m v",
    "XDEL stream id [id] [id]",
    "XTRIM stream MAXLEN n",
    "XGROUP CREATE stream group id [MKSTREAM] [ENTRIESREAD n]",
    "XGROUP CREATE stream group $ MKSTREAM",
    "XGROUP CREATE stream group 0 MKSTREAM",
    "XGROUP SETID stream group id [ENTRIESREAD n]",
    "XGROUP DESTROY stream group",
    "XGROUP CREATECONSUMER stream group consumer",
    "XGROUP DELCONSUMER stream group consumer",
    "XREADGROUP GROUP group consumer [COUNT n] [BLOCK 1] [NOACK] STREAMS stream >",
    "XREADGROUP GROUP group consumer [COUNT n] STREAMS stream >",
    "XREADGROUP GROUP group consumer [COUNT n] STREAMS stream id",
    "XREADGROUP GROUP group consumer COUNT 2 STREAMS stream stream > >",
    "XACK stream group id [id] [id]",
    "XPENDING stream group",
    "XPENDING stream group [IDLE 0] end end n [consumer]",
    "XPENDING stream group - + 20 [consumer]",
    "XPENDING stream group IDLE 1000000 - + 20",
    "XCLAIM stream group consumer 0 id id [FORCE] [JUSTID] [RETRYCOUNT n] [LASTID id]",
    "XCLAIM stream group consumer 1000000 id",
    "XAUTOCLAIM stream group consumer 0 end [COUNT n] [JUSTID]",
    "XAUTOCLAIM stream group consumer 1000000 - COUNT 2",
    "XINFO GROUPS stream",
    "XSETID stream 99-30",
    "COPY stream stream REPLACE",
    "DEL stream",
    "SET k v",
];

/// Templates of commands added in Redis 8: hash field expiry, `XREADGROUP .. CLAIM`, `XACKDEL` and `XDELEX`.
pub const FIELD_EXPIRY_AND_CLAIM_TEMPLATES: &[&str] = &[
    "HSET k m v m v",
    "HSETNX k m v",
    "HINCRBY k m n",
    "HDEL k m [m]",
    "HGET k m",
    "HMGET k m m m",
    "HSTRLEN k m",
    "HLEN k",
    "HGETALL k",
    "HEXPIREAT k when [NX] [XX] FIELDS 2 m m",
    "HPEXPIREAT k when [GT] [LT] FIELDS 1 m",
    "HEXPIRE k 0 FIELDS 1 m",
    "HPEXPIRE k 0 FIELDS 1 m",
    "HEXPIRETIME k FIELDS 3 m m m",
    "HPEXPIRETIME k FIELDS 2 m m",
    "HPERSIST k FIELDS 2 m m",
    "HPERSIST k FIELDS 2 a b",
    "HSETEX k EXAT 2000000000 FIELDS 2 a v b v",
    "HGETEX k [EXAT when] [PERSIST] FIELDS 2 m m",
    "HSETEX k [FNX] [FXX] [KEEPTTL] [EXAT when] FIELDS 2 m v m v",
    "HGETDEL k FIELDS 2 m m",
    "COPY k k REPLACE",
    "RENAME k k",
    "SET k v IFEQ v [GET]",
    "DEL k",
    "XADD stream new m v",
    "XDEL stream id",
    "XGROUP CREATE stream group 0 MKSTREAM",
    "XREADGROUP GROUP group consumer [COUNT n] [NOACK] CLAIM 1000000 STREAMS stream >",
    "XREADGROUP GROUP group consumer CLAIM 0 STREAMS stream id",
    "XACK stream group id id",
    "XACKDEL stream group [KEEPREF] [DELREF] [ACKED] IDS 2 id id",
    "XDELEX stream [KEEPREF] [DELREF] [ACKED] IDS 2 id id",
    "XPENDING stream group",
    "XRANGE stream - +",
];

/// Templates of HyperLogLog commands, which cover the sparse and the dense encoding.
pub const HYPERLOGLOG_TEMPLATES: &[&str] = &[
    "PFADD sketch m m m [m]",
    "PFADD sketch i i i i i i i i i i i i",
    "PFADD sketch i [i] [i]",
    "PFADD sketch",
    "PFCOUNT sketch",
    "PFCOUNT sketch sketch [sketch]",
    "PFMERGE sketch sketch [sketch]",
    "PFMERGE sketch",
    "PFDEBUG TODENSE sketch",
    "PFDEBUG ENCODING sketch",
    "PFDEBUG DECODE sketch",
    "PFDEBUG GETREG sketch",
    "STRLEN sketch",
    "SET k v",
    "DEL sketch",
];

/// Templates of Bloom filter commands, with capacities that a few items fill.
pub const BLOOM_TEMPLATES: &[&str] = &[
    "BF.RESERVE k 0.05 2 [EXPANSION b] [NONSCALING]",
    "BF.RESERVE k f n",
    "BF.ADD k m",
    "BF.MADD k m m i",
    "BF.INSERT k CAPACITY 2 [ERROR 0.3] [EXPANSION n] [NOCREATE] [NONSCALING] ITEMS m m m",
    "BF.LOADCHUNK k n m",
    "BF.MEXISTS k m m",
    "BF.SCANDUMP k n",
    "BF.INFO k",
];

/// Templates of geo commands. Coordinates avoid the poles and the antimeridian, where Redis' searches can miss members.
pub const GEO_TEMPLATES: &[&str] = &[
    "GEOADD place lon lat m lon lat m lon lat m",
    "GEOADD place [NX] [XX] [CH] lon lat m",
    "GEODIST place m m [unit]",
    "GEOPOS place m m",
    "GEOHASH place m m",
    "GEOSEARCH place FROMLONLAT lon lat BYRADIUS length km ASC [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT n]",
    "GEOSEARCH place FROMMEMBER m BYBOX length length km DESC [WITHDIST] [COUNT n]",
    "GEOSEARCH place FROMMEMBER m BYRADIUS length unit ASC [WITHDIST]",
    "GEOSEARCHSTORE place place FROMLONLAT lon lat BYRADIUS length km",
    "GEOSEARCHSTORE place place FROMMEMBER m BYBOX length length km ASC COUNT n",
    "GEORADIUS place lon lat length km ASC [WITHDIST] [COUNT n]",
    "GEORADIUS place lon lat length km [STORE place]",
    "GEORADIUSBYMEMBER place m length km DESC [WITHCOORD]",
    "GEORADIUS_RO place lon lat length km ASC",
    "GEORADIUSBYMEMBER_RO place m length km ASC",
    "ZRANGE place 0 -1 WITHSCORES",
    "ZREM place m",
    "DEL place",
    "SET k v",
];

/// Templates of JSON commands. The padding makes a document large, so that replicas get its edits one by one.
pub const JSON_TEMPLATES: &[&str] = &[
    "JSON.SET stream $ document",
    "JSON.SET stream $.padding padding",
    "JSON.SET stream path json [NX] [XX]",
    "JSON.MSET stream path json stream path json",
    "JSON.MERGE stream path json",
    "JSON.DEL stream path",
    "JSON.FORGET stream path",
    "JSON.CLEAR stream path",
    "JSON.NUMINCRBY stream path i",
    "JSON.NUMMULTBY stream path f",
    "JSON.NUMPOWBY stream path n",
    "JSON.TOGGLE stream path",
    "JSON.STRAPPEND stream path json",
    "JSON.ARRAPPEND stream path json [json]",
    "JSON.ARRINSERT stream path b json [json]",
    "JSON.ARRPOP stream path [n]",
    "JSON.ARRTRIM stream path b n",
    "JSON.GET stream path [path]",
];

/// The keys that generated commands use.
pub const KEY_NAMES: &[&str] = &["a", "b", "c", "ab", "abc"];

pub fn pick<'a>(rng: &mut Rng, items: &[&'a str]) -> &'a str {
    items[rng.below(items.len())]
}

/// Generates a value for the placeholder `kind`. Returns any other word unchanged.
fn random_argument(rng: &mut Rng, kind: &str) -> String {
    match kind {
        "k" => pick(rng, KEY_NAMES).into(),
        "v" => match rng.below(4) {
            0 => (rng.next_u64() as i64 >> rng.below(64)).to_string(),
            1 => "ab".repeat(rng.below(30)),
            2 => "".into(),
            _ => pick(rng, &["x", "hello", "01", " 1", "-0", "1.5", "3.0e3"]).into(),
        },
        "n" => (rng.below(41) as i64 - 20).to_string(),
        "i" => (rng.next_u64() as i64 >> rng.below(64)).to_string(),
        "f" => {
            let number = rng.next_u64() as i64 >> rng.below(64);
            let scale = rng.below(12);
            match rng.below(4) {
                0 => format!("{number}.{}", rng.next_u64() >> rng.below(64)),
                1 => format!("{}e-{scale}", number % 1_000_000),
                2 => format!("{}e{}", number % 1000, scale * 3),
                _ => format!("0.{}", rng.below(100)),
            }
        }
        // Draw TTLs from a wide range, so that two are rarely equal. With equal TTLs, the result of `EXPIRE .. GT` or
        // `LT` would depend on timing.
        "t" if rng.below(4) > 0 => (100 + rng.below(1_000_000)).to_string(),
        "t" => pick(rng, &["0", "-1", "x"]).into(),
        "o" => (rng.below(200) as i64 - 3).to_string(),
        "u" => format!("{}{}", pick(rng, &["i", "u"]), rng.below(65)),
        "w" => pick(rng, &["WRAP", "SAT", "FAIL"]).into(),
        "b" => rng.below(2).to_string(),
        "m" => pick(
            rng,
            &[
                "a",
                "b",
                "c",
                "d",
                "12",
                "-3",
                "1.5",
                "",
                "longer-than-an-inline-text-member",
            ],
        )
        .into(),
        "s" => pick(
            rng,
            &[
                "0", "1", "2", "3", "-1", "1.5", "0.1", "inf", "-inf", "1e20", "x",
            ],
        )
        .into(),
        "r" => pick(
            rng,
            &[
                "0", "1", "(1", "2", "3", "(-inf", "-inf", "+inf", "inf", "(2.5", "x",
            ],
        )
        .into(),
        "l" => pick(rng, &["-", "+", "[a", "(a", "[b", "(c", "[", "b"]).into(),
        "p" => {
            let parts = [
                "*", "?", "a", "b", "c", "[a-b]", "[^a]", "[c-a]", "\\a", "[b", "[",
            ];
            (0..1 + rng.below(4)).map(|_| pick(rng, &parts)).collect()
        }
        other => random_named_argument(rng, other),
    }
}

/// Like [`random_argument`], for the placeholders with longer names, such as those of stream and geo commands.
fn random_named_argument(rng: &mut Rng, kind: &str) -> String {
    match kind {
        "stream" if rng.below(60) > 0 => pick(rng, &["a", "ab"]).into(),
        "stream" => pick(rng, KEY_NAMES).into(),
        "sketch" | "place" if rng.below(60) > 0 => pick(rng, &["a", "ab", "abc"]).into(),
        "sketch" | "place" => pick(rng, KEY_NAMES).into(),
        "document" => {
            r#"{"a":[1,true,"s",[2,3,4,5],{"a":6}],"b":{"a":7.5,"q\"":[8]},"c":false}"#.into()
        }
        "padding" => format!("\"{}\"", "x".repeat(5000)),
        "path" => {
            let paths = "$ $.a $.a $.b $.b.new .c $..a $..* $.a[*] $.a[3,0,3] $.b.* $..[?@>2] $[";
            pick(rng, &Vec::from_iter(paths.split(' '))).into()
        }
        "json" => {
            let values = [
                "1",
                "true",
                r#""s""#,
                r#""s""#,
                "[1,[2]]",
                r#"{"a":null,"b":[0]}"#,
                "{",
            ];
            pick(rng, &values).into()
        }
        "group" => pick(rng, &["g", "h", ""]).into(),
        "consumer" => pick(rng, &["one", "two", "three"]).into(),
        "lon" => match rng.below(30) {
            0 => pick(rng, &["x", "181", "inf", "0"]).into(),
            _ => format!("{}.{}", rng.below(320) as i64 - 160, rng.below(1000)),
        },
        "lat" => format!("{}.{}", rng.below(100) as i64 - 50, rng.below(1000)),
        // A Unix time far from the current time, so that both servers agree on what has expired.
        "when" => pick(
            rng,
            &["2000000000", "2000000100", "2100000000000", "1", "0", "x"],
        )
        .into(),
        // The digests of "", "x" and "hello", one that matches nothing, and a malformed one.
        "digest" => {
            let digests = ["2d06800538d394c2", "EAF06C6480B2CD11", "9555e8555c62dcfd"];
            pick(rng, &[&digests[..], &["0000000000000000", "12"]].concat()).into()
        }
        "word" => pick(rng, &["", "x", "hello", "7"]).into(),
        "bound" => match rng.below(8) {
            0 => pick(rng, &["9223372036854775807", "-9223372036854775808", "x"]).into(),
            1 => pick(rng, &["inf", "-inf", "2.5", "-0.125"]).into(),
            _ => random_argument(rng, "n"),
        },
        // A longitude in a narrow range, so that polygons contain members. The random decimals keep points distinct and
        // off the polygons' edges.
        "east" => format!("{}.{}", rng.below(60) as i64 - 20, rng.below(1_000_000)),
        "unit" => pick(rng, &["m", "km", "FT", "mi", "yd"]).into(),
        "length" => match rng.below(20) {
            0 => pick(rng, &["x", "-1", "0", "1e30"]).into(),
            _ => (rng.below(4000) >> rng.below(12)).to_string(),
        },
        "id" => match rng.below(12) {
            0 => pick(
                rng,
                &["-", "0-0", "x", "1-", "", "007", "18446744073709551615"],
            )
            .into(),
            1 => rng.below(100).to_string(),
            _ => format!("{}-{}", pick(rng, &["7", "50", "99"]), rng.below(14)),
        },
        // An id for `XADD`, usually greater than the stream's last id. The time part is fixed, so ids do not depend on
        // the clock.
        "new" => match rng.below(20) {
            0 => random_argument(rng, "id"),
            1..5 => format!("{}-*", pick(rng, &["7", "50"])),
            _ => "99-*".into(),
        },
        "end" => match rng.below(10) {
            0 => "-".into(),
            1 => "+".into(),
            2 => format!("({}", random_argument(rng, "id")),
            _ => random_argument(rng, "id"),
        },
        other => other.into(),
    }
}

/// Generates a command from a random template.
pub fn generate(rng: &mut Rng, commands: &[&str]) -> Vec<String> {
    generate_with_placeholders(rng, commands, random_argument)
}

/// Like [`generate`], with a custom generator for the placeholders.
pub fn generate_with_placeholders(
    rng: &mut Rng,
    commands: &[&str],
    argument: impl Fn(&mut Rng, &str) -> String,
) -> Vec<String> {
    let template = pick(rng, commands);
    let mut words = Vec::new();
    let mut is_omitted = false;
    for part in template.split(' ') {
        if part.starts_with('[') {
            is_omitted = rng.below(4) > 0;
        }
        if !is_omitted {
            let kind = part.trim_start_matches('[').trim_end_matches(']');
            words.push(argument(rng, kind));
        }
        if part.ends_with(']') {
            is_omitted = false;
        }
    }
    words
}

/// Calls `run` with the words as a request's arguments.
pub fn with_args<W: AsRef<[u8]>, R>(words: &[W], run: impl FnOnce(Args<'_>) -> R) -> R {
    run(OwnedArgs::new(words).args())
}

/// Splits `line` at spaces, and calls `run` with the words as a request's arguments.
pub fn with_line_args<T>(line: &str, run: impl FnOnce(Args<'_>) -> T) -> T {
    with_args(&line.split(' ').collect::<Vec<_>>(), run)
}
