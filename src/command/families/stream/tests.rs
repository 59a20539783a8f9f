//! Stream tests that the golden scripts (`tests/golden/`) cannot express: behaviour at cluster version 1 (the oldest
//! feature level), serialized state, and commands received from a Redis primary (the replication source).

use std::sync::Arc;

use crate::catalog::{CatalogChange, version};
use crate::command::golden::Fixture;
use crate::command::golden::grammar::with_args;
use crate::data::keyspace::Keyspace;
use crate::data::value::{ByteReader, Value};

/// Runs commands separated by `; `. Returns the last reply, with each CRLF replaced by a space.
fn run(fixture: &mut Fixture, lines: &str) -> String {
    let replies = lines.split("; ").map(|line| fixture.run_line(line));
    let last = replies.collect::<Vec<_>>().pop().unwrap();
    String::from_utf8_lossy(&last).replace("\r\n", " ")
}

fn serialize(fixture: &Fixture, key: &str) -> Vec<u8> {
    let mut serialized = Vec::new();
    let entry = fixture.keyspace.db(0).peek(key.as_bytes(), 0).unwrap();
    entry.value().serialize(&mut serialized);
    serialized
}

fn dump(fixture: &mut Fixture) -> Vec<u8> {
    let reply = fixture.run_line("DUMP s");
    let start = memchr::memchr(b'\n', &reply).unwrap() + 1;
    reply[start..reply.len() - 2].to_vec()
}

fn restore(fixture: &mut Fixture, payload: &[u8]) {
    let words = [b"RESTORE", &b"s"[..], b"0", payload, b"REPLACE"];
    assert_eq!(with_args(&words, |args| fixture.run(args)), b"+OK\r\n");
}

/// Commands that create a stream of five entries, and a consumer group that has read two of them.
const CREATE_PARTLY_READ_STREAM: &str = "XADD s 1 a 1; XADD s 2 a 1; XADD s 3 a 1; XADD s 4 a 1; XADD s 5 a 1; \
    XGROUP CREATE s g 0; XREADGROUP GROUP g c COUNT 2 STREAMS s >";

/// Commands that create every kind of stream state added in cluster version 2.
const CREATE_V2_STATE: &str = "XNACK s g FATAL IDS 1 2; XNACK s g FAIL IDS 1 1; XCFGSET s IDMP-MAXSIZE 7; \
    XADD s IDMP p one * a 1; XADD s IDMP p two * a 1; XADD s IDMPAUTO q * a 1; XADD s IDMP p one * a 1";

#[test]
fn stream_replies_depend_on_the_cluster_version() {
    const INVALID: &str = "-ERR Invalid stream ID";
    #[rustfmt::skip]
    let cases = [
        ("XADD s KEEPREF 6 a 1", INVALID, "6-0"),
        ("XADD s DELREF MAXLEN 1 6 a 1", INVALID, "6-0"),
        ("XADD s IDMP p i * a 1", INVALID, "1700000000000-0"),
        ("XADD s IDMPAUTO p * a 1", INVALID, "1700000000000-0"),
        ("XTRIM s MAXLEN 1 ACKED", "-ERR syntax error ", ":0"),
        ("XTRIM s LIMIT 0", "without the special ~ option", "with a trimming strategy"),
        ("XREAD STREAMS s s 0", "an ID or '$'", "an ID, '+', or '$'"),
        ("XREADGROUP GROUP g c STREAMS s +", INVALID, "The + ID is meaningless"),
        ("XTRIM s MAXLEN 1; XREADGROUP GROUP g c STREAMS s >; XINFO GROUPS s", "read :3 $3 lag :2", "read :5 $3 lag :0"),
        ("XTRIM s MAXLEN 1; XINFO GROUPS s", "lag :3", "lag :1"),
        ("XTRIM s MAXLEN 0; XINFO STREAM s FULL", "lag :3", "lag :0"),
        ("XDEL s 5; XGROUP SETID s g 5; XGROUP SETID s g 1 ENTRIESREAD 9; XINFO GROUPS s", "read :9", "read :5"),
        ("XGROUP CREATE s h 0 ENTRIESREAD 9; XINFO GROUPS s", "read :9", "read :5"),
        ("XCLAIM s g c 0 1 RETRYCOUNT 5000000000; XPENDING s g - + 1", ":4294967295", ":5000000000"),
        ("XCLAIM s g c 0 1 RETRYCOUNT 4294967295; XCLAIM s g c 0 1; XPENDING s g - + 1", ":4294967295", ":4294967296"),
        ("XCLAIM s g c 0 1 RETRYCOUNT 4294967295; XREADGROUP GROUP g c STREAMS s 0; XPENDING s g - + 1", ":4294967295", ":4294967296"),
    ];
    for (lines, old, new) in cases {
        for (version, expected) in [(version::FIRST, old), (version::SECOND, new)] {
            let mut fixture = Fixture::at_version(version);
            run(&mut fixture, CREATE_PARTLY_READ_STREAM);
            let reply = run(&mut fixture, lines);
            assert!(
                reply.contains(expected),
                "{lines} at version {version}: {reply}"
            );
        }
    }
}

#[test]
fn restore_at_cluster_version_1_drops_stream_state_added_in_version_2() {
    let (mut new, mut old) = (Fixture::new(), Fixture::at_version(version::FIRST));
    run(&mut new, CREATE_PARTLY_READ_STREAM);
    run(&mut new, "XGROUP SETID s g 5");
    let plain = dump(&mut new);
    for (fixture, read) in [(&mut old, "read $-1"), (&mut new, "read :5")] {
        restore(fixture, &plain);
        assert!(run(fixture, "XINFO GROUPS s").contains(read));
    }
    run(&mut new, CREATE_V2_STATE);
    restore(&mut old, &dump(&mut new));
    assert_eq!(
        run(&mut old, "XPENDING s g 2 + 1"),
        "*1 *4 $3 2-0 $8 released :1700000000000 :4294967295 "
    );
    assert!(!run(&mut old, "XINFO STREAM s").contains("idmp"));
}

#[test]
fn a_stream_without_version_2_state_serializes_as_in_version_1() {
    let (mut new, mut old) = (Fixture::new(), Fixture::at_version(version::FIRST));
    run(&mut old, CREATE_PARTLY_READ_STREAM);
    run(&mut old, "XCLAIM s g c 0 1 RETRYCOUNT 3");
    run(&mut new, CREATE_PARTLY_READ_STREAM);
    run(
        &mut new,
        "XNACK s g FATAL IDS 1 1; XCLAIM s g c 0 1 RETRYCOUNT 3",
    );
    assert_eq!(serialize(&new, "s"), serialize(&old, "s"));
    assert_eq!(dump(&mut new), dump(&mut old));
}

#[test]
fn version_2_stream_state_survives_serialization_copy_and_dump_and_counts_as_used_memory() {
    let mut fixture = Fixture::new();
    run(&mut fixture, CREATE_PARTLY_READ_STREAM);
    let bytes = |fixture: &Fixture| {
        let database = fixture.keyspace.db(0);
        let entry = database.peek(b"s", 0).unwrap();
        database.inspector().allocated_bytes(entry)
    };
    let before = bytes(&fixture);
    run(&mut fixture, CREATE_V2_STATE);
    assert!(bytes(&fixture) > before + 1000);
    let expected = serialize(&fixture, "s");

    let (mut reader, mut again) = (ByteReader::new(&expected), Vec::new());
    Value::deserialize(&mut reader)
        .unwrap()
        .serialize(&mut again);
    assert!(reader.rest().is_empty() && again == expected);
    for end in 0..expected.len() {
        assert!(Value::deserialize(&mut ByteReader::new(&expected[..end])).is_err());
    }
    run(&mut fixture, "COPY s copy");
    assert_eq!(serialize(&fixture, "copy"), expected);
    let payload = dump(&mut fixture);
    restore(&mut fixture, &payload);
    assert_eq!(serialize(&fixture, "s"), expected);

    let full = bytes(&fixture);
    fixture.now_ms += 100_000;
    run(&mut fixture, "XADD s * a 1");
    assert!(
        bytes(&fixture) < full - 1000,
        "XADD should free the expired idempotent ids"
    );
    Keyspace::check_memory_accounting(&fixture.keyspace);
}

#[test]
fn digest_samples_of_a_large_stream_change_when_one_idempotent_id_differs() {
    let samples = |differing_index: usize| {
        let mut fixture = Fixture::new();
        run(&mut fixture, "XADD s * a 1; XCFGSET s IDMP-MAXSIZE 10000");
        for number in 0..5000 {
            let prefix = if number == differing_index { "b" } else { "a" };
            run(
                &mut fixture,
                &format!("XIDMPRECORD s p {prefix}{number} 1700000000000"),
            );
        }
        let value = Value::deserialize(&mut ByteReader::new(&serialize(&fixture, "s"))).unwrap();
        let sample = |round| {
            let mut out = Vec::new();
            let round = crate::data::value::SampleRound {
                number: round,
                limits_elements: true,
            };
            value.write_sample(round, &mut out);
            out
        };
        (0..100).map(sample).collect::<Vec<_>>()
    };
    let plain = samples(usize::MAX);
    assert!(
        plain[0] != plain[1],
        "each round should sample a different part of the stream"
    );
    assert!(
        [0, 2500, 4999]
            .into_iter()
            .all(|differing_index| samples(differing_index) != plain)
    );
}

#[test]
fn a_new_stream_takes_its_idempotency_window_from_the_settings() {
    let mut fixture = Fixture::new();
    run(&mut fixture, "XADD old * a 1");
    let settings = [("stream-idmp-duration", "7"), ("stream-idmp-maxsize", "8")];
    let change =
        CatalogChange::from_settings(&settings.map(|(name, value)| (name.into(), value.into())));
    Arc::make_mut(&mut fixture.catalog)
        .apply(&change.to_bytes())
        .unwrap();
    run(
        &mut fixture,
        "XADD added * a 1; XGROUP CREATE made g 0 MKSTREAM; XADD old IDMP p i * a 1",
    );
    for (key, duration, size) in [("added", 7, 8), ("made", 7, 8), ("old", 100, 100)] {
        let expected = format!("duration :{duration} $12 idmp-maxsize :{size} ");
        assert!(run(&mut fixture, &format!("XINFO STREAM {key}")).contains(&expected));
    }
}

#[test]
fn a_duplicate_xadd_emits_no_event_and_is_not_propagated() {
    let mut fixture = Fixture::new();
    run(&mut fixture, "XADD s IDMP p i * a 1");
    let (_, sent) = fixture.propagated.mutation_commands_at(0).last().unwrap();
    assert!(!String::from_utf8_lossy(sent).contains("IDMP"));
    run(&mut fixture, "XADD s IDMP p i * a 1");
    assert!(
        fixture.changes.is_empty() && fixture.propagated.mutation_commands_at(0).next().is_none()
    );
}

#[test]
fn xadd_from_a_replication_source_is_not_deduplicated_again() {
    let mut fixture = Fixture::new();
    // A clock of 0 sets the expiry cutoff to 0, which marks commands as coming from a replication source.
    fixture.now_ms = 0;
    run(
        &mut fixture,
        "XADD s IDMP p i 1 a 1; XADD s IDMP p i 2 a 1; XADD s IDMP p forgotten * a 1",
    );
    assert_eq!(run(&mut fixture, "XLEN s"), ":2 ");
    assert_eq!(run(&mut fixture, "XADD s IDMP p i * a 1"), "$3 2-0 ");

    let mut old = Fixture::at_version(version::FIRST);
    old.now_ms = 0;
    let line = "XADD s MAXLEN = 1 LIMIT 1 3 a 1; XLEN s";
    assert_eq!(
        [run(&mut fixture, line), run(&mut old, line)],
        [":1 ", ":0 "]
    );
}
