//! Tests of behaviour that changed with the cluster version, the feature level of the whole cluster. A Raft log written
//! at an older version must still replay with its original replies.

use crate::catalog::{Catalog, version};
use crate::data::rdb::append_footer;

use super::grammar::with_args;
use super::{Fixture, render};

const SYNTAX_ERROR: &str = "-ERR syntax error";
const MAX_EXPIRY_REPLY: &str = ":9223372036854775807";

fn run(fixture: &mut Fixture, line: &str) -> String {
    render::reply(&fixture.run_line(line))
}

#[test]
fn options_added_in_cluster_version_2_are_rejected_at_version_1() {
    for (line, old) in [
        ("SET s v IFNE x", SYNTAX_ERROR),
        ("SET s v IFDEQ 9555e8555c62dcfd", SYNTAX_ERROR),
        ("SET s v IFDNE 0000000000000000", SYNTAX_ERROR),
        ("SET s v IFEQ hello XX", SYNTAX_ERROR),
        ("SET s v IFEQ x IFEQ hello", SYNTAX_ERROR),
        ("BITCOUNT s 1", SYNTAX_ERROR),
        ("BITOP DIFF d s s", SYNTAX_ERROR),
        ("BITOP DIFF d s", SYNTAX_ERROR),
        ("BITOP DIFF1 d s s", SYNTAX_ERROR),
        ("BITOP ANDOR d s s", SYNTAX_ERROR),
        ("BITOP ONE d s", SYNTAX_ERROR),
        ("ZUNION 1 z AGGREGATE COUNT", SYNTAX_ERROR),
        ("ZINTERSTORE d 1 z AGGREGATE COUNT", SYNTAX_ERROR),
        ("HSCAN h 0 NOVALUES", SYNTAX_ERROR),
        ("ZSCAN z 0 NOSCORES", SYNTAX_ERROR),
        ("ZSCAN z 0 NOVALUES", SYNTAX_ERROR),
        ("SCAN 0 NOVALUES", SYNTAX_ERROR),
        ("HSETEX h XX FIELDS 1 f w", "-ERR unknown argument: XX"),
        ("HSETEX n NX FIELDS 1 f w", "-ERR unknown argument: NX"),
        ("GEOSEARCH z BYPOLYGON 3 0 0 5 0 0 5", SYNTAX_ERROR),
        ("GEOSEARCHSTORE d z BYPOLYGON 3 0 0 5 0 0 5", SYNTAX_ERROR),
    ] {
        let [first, second] = [version::FIRST, version::SECOND].map(|version| {
            let mut fixture = Fixture::at_version(version);
            for line in ["SET s hello", "HSET h f v", "GEOADD z 1 1 a"] {
                fixture.run_line(line);
            }
            run(&mut fixture, line)
        });
        assert_eq!(first, old, "{line}");
        assert_ne!(second, old, "{line}");
    }
}

#[test]
fn options_of_cluster_version_1_work_at_that_version() {
    let mut fixture = Fixture::at_version(version::FIRST);
    for (line, expected) in [
        ("SET s a NX EX 100", "+OK"),
        ("SET s b IFEQ a GET KEEPTTL", "\"a\""),
        ("SET s c XX IFEQ b", SYNTAX_ERROR),
        ("TTL s", ":100"),
        ("HSETEX h FNX KEEPTTL FIELDS 1 f v", ":1"),
        ("HSCAN h 0 MATCH novalues COUNT 5", "[\"0\", []]"),
    ] {
        assert_eq!(run(&mut fixture, line), expected, "{line}");
    }
}

fn restore(fixture: &mut Fixture, ttl: &str, content: &[u8]) -> String {
    let mut payload = content.to_vec();
    append_footer(&mut payload, 12);
    let words: [&[u8]; 5] = [b"RESTORE", b"k", ttl.as_bytes(), &payload, b"REPLACE"];
    render::reply(&with_args(&words, |args| fixture.run(args)))
}

#[test]
fn an_expiry_that_overflowed_at_version_1_saturates_at_version_2() {
    let (ttl, string) = (&MAX_EXPIRY_REPLY[1..], b"\x00\x01v");
    let mut fixture = Fixture::at_version(version::FIRST);
    assert_eq!(restore(&mut fixture, ttl, string), "+OK");
    assert_eq!(run(&mut fixture, "PEXPIRETIME k"), ":-9223370336854775809");
    assert_eq!(run(&mut fixture, "EXPIRE k 100 LT"), ":0");
    fixture.catalog = Catalog::at_version(version::SECOND).into();
    assert_eq!(run(&mut fixture, "PEXPIRETIME k"), MAX_EXPIRY_REPLY);
    assert_eq!(run(&mut fixture, "EXPIRE k 100 GT"), ":0");
    assert_eq!(run(&mut fixture, "EXPIRE k 100 LT"), ":1");
    let refused = "-ERR invalid expire time in 'restore' command";
    assert_eq!(restore(&mut fixture, ttl, string), refused);
    assert_eq!(run(&mut fixture, "TTL k"), ":100");
    let longest = (i64::MAX as u64 - fixture.now_ms).to_string();
    assert_eq!(restore(&mut fixture, &longest, string), "+OK");
    assert_eq!(run(&mut fixture, "PEXPIRETIME k"), MAX_EXPIRY_REPLY);
}

#[test]
fn restore_rejects_an_overflowing_hash_field_expiry_since_version_2() {
    // RDB type 24, a hash with field expiry. It holds the earliest expiry and the field count, then each field's expiry
    // (as its offset from the earliest expiry, plus 1), name and value.
    let hash = [&[24][..], &u64::MAX.to_le_bytes(), b"\x01\x05\x01f\x01v"].concat();
    let mut fixture = Fixture::at_version(version::FIRST);
    assert_eq!(restore(&mut fixture, "0", &hash), "+OK");
    assert_eq!(run(&mut fixture, "HPEXPIRETIME k FIELDS 1 f"), "[:-1]");
    fixture.catalog = Catalog::at_version(version::SECOND).into();
    let time = run(&mut fixture, "HPEXPIRETIME k FIELDS 1 f");
    assert_eq!(time, format!("[{MAX_EXPIRY_REPLY}]"));
    assert_eq!(run(&mut fixture, "HEXPIRE k 100 LT FIELDS 1 f"), "[:1]");
    assert_eq!(restore(&mut fixture, "0", &hash), "-ERR Bad data format");
}

#[test]
fn changing_hash_field_ttls_does_not_revive_an_expired_field_since_version_3() {
    for (line, version, exists) in [
        ("HPERSIST h FIELDS 2 a b", version::SECOND, ":1"),
        ("HPERSIST h FIELDS 2 a b", version::THIRD, ":0"),
        ("HGETEX h PERSIST FIELDS 2 a b", version::THIRD, ":0"),
        ("HGETEX h EX 9 FIELDS 2 a b", version::THIRD, ":0"),
        ("HEXPIRE h 9 FIELDS 2 a b", version::THIRD, ":0"),
    ] {
        let mut fixture = Fixture::at_version(version);
        fixture.run_line("HSETEX h PX 10 FIELDS 1 a 1");
        fixture.run_line("HSETEX h EX 100 FIELDS 1 b 2");
        fixture.now_ms += 20;
        assert!(!run(&mut fixture, line).starts_with('-'), "{line}");
        assert_eq!(run(&mut fixture, "HEXISTS h a"), exists, "{line}");
    }
}

#[test]
fn hexadecimal_floats_are_accepted_from_cluster_version_3_on() {
    for line in [
        "INCRBYFLOAT k 0x10",
        "HINCRBYFLOAT h f 0x1p4",
        "ZINCRBY z 0X10 a",
    ] {
        let [second, third] = [version::SECOND, version::THIRD]
            .map(|version| run(&mut Fixture::at_version(version), line));
        assert_eq!(second, "-ERR value is not a valid float", "{line}");
        assert_eq!(third.trim_matches(['"', ',']), "16", "{line}");
    }
}

#[test]
fn a_flush_changes_the_version_of_an_absent_key_only_before_cluster_version_4() {
    for (version, is_changed) in [(3, true), (4, false)] {
        let mut fixture = Fixture::at_version(version);
        run(&mut fixture, "SET other 1");
        run(&mut fixture, "FLUSHALL");
        let absent = fixture.keyspace.db(0).version_of(b"absent", fixture.now_ms);
        assert_eq!(absent != 0, is_changed, "{version}");
    }
}

#[test]
fn swapdb_changes_the_version_of_a_key_from_cluster_version_5_on() {
    for (version, is_changed) in [(version::FOURTH, false), (version::FIFTH, true)] {
        let mut fixture = Fixture::at_version(version);
        run(&mut fixture, "SET k 1");
        let before = run(&mut fixture, "OBJECT VERSION k");
        run(&mut fixture, "SWAPDB 0 1");
        run(&mut fixture, "SWAPDB 0 1");
        let after = run(&mut fixture, "OBJECT VERSION k");
        assert_eq!(after != before, is_changed, "{version}");
    }
}
