//! Tests of what `WITH ONCE` writes to the log, and of what scripts see of it at each cluster version.

use super::*;
use crate::command::golden::Fixture;
use crate::command::golden::grammar::with_line_args;
use crate::command::resolve;

const SENDER: OnceSender<'static> = OnceSender {
    user: b"ada",
    protocol: Protocol::Resp2,
    is_single_command: true,
};

fn transaction(line: &str, db: u8) -> OwnedArgs {
    let mut queued = Vec::new();
    with_line_args(line, |args| {
        let id = resolve(args).unwrap().id;
        mutation::write(&mut queued, id, mutation::NO_SINGLE_SLOT, db, args);
        mutation::record_name_case(&mut queued, 0, args.get(0), version::NEWEST);
    });
    OwnedArgs::with_empty_name([&[][..], &queued])
}

fn run_once(fixture: &mut Fixture, line: &str) -> Vec<u8> {
    let once = Once {
        key: b"receipt",
        key_index: 2,
        ttl_ms: 1000,
    };
    let wrapped = once.wrap(SENDER, transaction(line, 0).args());
    let words = [&b"__once"[..]]
        .into_iter()
        .chain(wrapped.args().iter_from(1));
    fixture.run(OwnedArgs::new(words).args())
}

#[test]
fn the_fingerprint_is_fixed_and_covers_only_the_request() {
    let of = |sender, line, db| fingerprint(sender, transaction(line, db).args());
    let first = of(SENDER, "SET ab c", 0);
    let fields: [&[u8]; 7] = [b"ada", &[1], &[2, 0], &[0], &[2, 0, 0, 0], b"ab", b"c"];
    let input = fields.map(|field| [&[field.len() as u8, 0, 0, 0], field].concat());
    assert_eq!(
        first,
        xxhash_rust::xxh3::xxh3_128(&input.concat()).to_le_bytes()
    );
    let protocol = Protocol::Resp3;
    assert_eq!(of(OnceSender { protocol, ..SENDER }, "sEt ab c", 0), first);
    for other in [
        of(SENDER, "SET a bc", 0),
        of(SENDER, "APPEND ab c", 0),
        of(SENDER, "SET ab c", 1),
        of(
            OnceSender {
                user: b"bob",
                ..SENDER
            },
            "SET ab c",
            0,
        ),
        of(
            OnceSender {
                is_single_command: false,
                ..SENDER
            },
            "SET ab c",
            0,
        ),
    ] {
        assert_ne!(other, first);
    }
}

#[test]
fn a_retry_changes_nothing_until_the_receipt_expires() {
    let mut fixture = Fixture::new();
    assert_eq!(run_once(&mut fixture, "INCR n"), b":1\r\n");
    assert!(!fixture.changes.is_empty());
    fixture.now_ms += 999;
    assert_eq!(run_once(&mut fixture, "INCR n"), b":1\r\n");
    assert!(fixture.changes.is_empty());
    fixture.now_ms += 2;
    assert_eq!(run_once(&mut fixture, "INCR n"), b":2\r\n");
}

#[test]
fn scripts_see_the_option_only_from_cluster_version_3() {
    let call = |version, arguments: &str| {
        let line = format!("EVAL \"return redis.pcall('command', unpack(ARGV))\" 0 {arguments}");
        String::from_utf8(Fixture::at_version(version).run_line(&line)).unwrap()
    };
    let keys = "GETKEYS WITH ONCE r 9 INCR n";
    assert!(call(version::SECOND, keys).starts_with("-ERR Invalid arguments"));
    assert_eq!(call(version::THIRD, keys), "*2\r\n$1\r\nr\r\n$1\r\nn\r\n");
    let flags = "GETKEYSANDFLAGS WITH DURABILITY low INCR n";
    assert!(call(version::SECOND, flags).contains("RO"));
    assert!(call(version::THIRD, flags).contains("RW"));
    for version in version::FIRST..=version::THIRD {
        let has_option = call(version, "DOCS WITH").to_lowercase().contains("once");
        assert_eq!(has_option, version == version::THIRD);
    }
}

#[test]
fn a_nan_replays_as_its_cluster_version_stored_it() {
    for (version, text) in [(version::FOURTH, "N.aN"), (version::FIFTH, "nan")] {
        let (mut fixture, line) = (Fixture::at_version(version), "EVAL return{{double=0/0}} 0");
        let stored = format!("*1\r\n${}\r\n{text}\r\n", text.len());
        assert_eq!(run_once(&mut fixture, line), stored.as_bytes());
        assert!(
            fixture
                .run_line("GET receipt")
                .ends_with(format!("{stored}\r\n").as_bytes())
        );
        assert_eq!(fixture.run_line(line), b"*1\r\n$3\r\nnan\r\n");
    }
}
