//! Differential tests of commands added after Redis 7.2, except those for streams and field expiry.

use super::Fixture;
use super::fuzz::compare_random_commands;
use super::redis::Redis;

/// Templates of commands and options that are new in Redis 8.8 compared to 7.2. `grammar.rs` defines the placeholders.
pub const REDIS_8_TEMPLATES: &[&str] = &[
    "SET k word",
    "SET k n [EXAT 4102444800]",
    "SET k i",
    "SET k f",
    "GET k",
    "EXPIRETIME k",
    "DEL k",
    "DIGEST k",
    "SET k word IFEQ word [NX] [XX] [GET] [KEEPTTL]",
    "SET k word [NX] IFNE word [XX] [GET] [EXAT when]",
    "SET k word IFDEQ digest [IFDEQ digest] [IFNE word] [EXAT 4102444801]",
    "SET k word IFDNE digest [KEEPTTL]",
    "DELEX k [IFEQ word]",
    "DELEX k IFNE word [x]",
    "DELEX k IFDEQ digest",
    "DELEX k IFDNE digest",
    "DELEX k word word",
    "MSETEX 2 a word ab n [NX] [XX] [KEEPTTL] [EXAT 4102444802]",
    "MSETEX 1 k n [NX] [XX] [PXAT 4102444803000] [GET]",
    "MSETEX n k word",
    "MSETEX 1 k word [EX x] [EX 0]",
    "INCREX k",
    "INCREX k [BYINT i] [SATURATE] [EXAT when] [PERSIST] [ENX]",
    "INCREX k BYINT n LBOUND bound UBOUND bound [SATURATE] [EXAT when]",
    "INCREX k [BYINT i] [LBOUND bound] [UBOUND bound] SATURATE",
    "INCREX k EXAT when ENX [UBOUND bound]",
    "INCREX k BYFLOAT f [SATURATE] [EXAT when] [PERSIST] [BYINT n]",
    "INCREX k BYFLOAT n LBOUND bound [UBOUND bound] [SATURATE]",
    "INCREX k BYFLOAT f [LBOUND bound] UBOUND bound SATURATE",
    "BITOP DIFF k k [k] [k]",
    "BITOP DIFF1 k k k [k]",
    "BITOP ANDOR k k k [k]",
    "BITOP ONE k k [k] [k] [k]",
    "ZADD k s m s m",
    "SADD k m m",
    "ZUNION 2 k k [WEIGHTS s s] AGGREGATE COUNT WITHSCORES",
    "ZINTER 2 k k [WEIGHTS s s] AGGREGATE COUNT WITHSCORES",
    "ZUNIONSTORE k 3 k k k [WEIGHTS n n n] AGGREGATE COUNT",
    "ZINTERSTORE k 2 k k AGGREGATE COUNT",
    "HSET k m word",
    "HSCAN k 0 NOVALUES [MATCH p] [NOVALUES] [COUNT]",
];

/// Templates of the new commands and options of Valkey 9.1, in the forms that do not conflict with Redis.
pub const VALKEY_9_TEMPLATES: &[&str] = &[
    "SET k word",
    "GET k",
    "DEL k",
    "EXPIRETIME k",
    "BITCOUNT k n",
    "MSETEX 2 k word k n [NX] [XX] [KEEPTTL] [EXAT 4102444802]",
    "DELIFEQ k word",
    "HSETEX k NX [XX] [FNX] [EXAT 2000000000] FIELDS 2 a word b word",
    "HSETEX k XX [FXX] [KEEPTTL] FIELDS 1 m word",
    "HEXPIRETIME k FIELDS 2 a b",
    "HGETALL k",
    "HSCAN k 0 NOVALUES",
    "GEOADD place east lat m east lat m east lat m",
    "GEOADD place east lat m east lat m east lat m",
    "ZSCAN place 0 [MATCH p] NOSCORES",
    "GEOSEARCH place BYPOLYGON 3 east lat east lat east lat ASC [WITHDIST] [COUNT n]",
    "GEOSEARCH place BYPOLYGON 5 east lat east lat east lat east lat east lat DESC WITHDIST",
    "GEOSEARCH place [FROMLONLAT 0 0] BYPOLYGON n east lat east lat east lat ASC [BYRADIUS 1 m]",
    "GEOSEARCHSTORE place place BYPOLYGON 4 east lat east lat east lat east lat",
];

#[test]
fn replies_match_redis_8_for_its_new_commands() {
    if let Some(mut redis) = Redis::start_pinned("redis-8") {
        compare_random_commands(&mut redis, REDIS_8_TEMPLATES, Fixture::new);
        compare_random_commands(&mut redis, REDIS_8_TEMPLATES, || Fixture::with_shards(3));
    }
}

#[test]
fn replies_match_valkey_9_for_its_new_commands() {
    if let Some(mut valkey) = Redis::start_pinned("valkey-9") {
        compare_random_commands(&mut valkey, VALKEY_9_TEMPLATES, Fixture::new);
    }
}
