//! Compares filters with those that Redis has built, and tests their limits and version gate.

use std::sync::Arc;

use crate::catalog::{CatalogChange, version};
use crate::command::golden::Fixture;
use crate::command::golden::grammar::with_args;
use crate::data::rdb::{FileReader, Item, append_footer};

const RECORDED_FILE: &[u8] = include_bytes!("../../../../tests/samples/bloom.rdb");

fn run(fixture: &mut Fixture, line: &str) -> String {
    String::from_utf8_lossy(&fixture.run_line(line))
        .trim_end()
        .replace("\r\n", " ")
}

fn call(fixture: &mut Fixture, words: &[&[u8]]) -> String {
    String::from_utf8_lossy(&with_args(words, |args| fixture.run(args)))
        .trim_end()
        .into()
}

fn dump(fixture: &mut Fixture, key: &str) -> Vec<u8> {
    let reply = fixture.run_line(&format!("DUMP {key}"));
    reply[memchr::memchr(b'\n', &reply).unwrap() + 1..reply.len() - 2].to_vec()
}

fn change_catalog(fixture: &mut Fixture, change: CatalogChange) {
    Arc::make_mut(&mut fixture.catalog)
        .apply(&change.to_bytes())
        .unwrap();
}

/// The keys of the filters in an RDB file with their `DUMP` payloads, and the descriptions of what is skipped.
fn read_file(file: &[u8]) -> (Vec<(String, Vec<u8>)>, Vec<String>) {
    let (mut reader, mut filters, mut skipped) =
        (FileReader::new(file).unwrap(), Vec::new(), Vec::new());
    loop {
        match reader.next_item().unwrap() {
            Item::Entry(entry) if entry.key != b"plain" => {
                let mut payload = entry.content.to_vec();
                append_footer(&mut payload, 9);
                filters.push((String::from_utf8_lossy(entry.key).into(), payload));
            }
            Item::Skipped(entry) => skipped.push(entry.description.into()),
            Item::End => return (filters, skipped),
            _ => {}
        }
    }
}

#[test]
fn the_filters_recorded_from_redis_are_reproduced_byte_for_byte() {
    let (filters, skipped) = read_file(RECORDED_FILE);
    assert_eq!((filters.len(), skipped.len()), (27, 0));
    for (key, payload) in filters {
        let [_, error_rate, capacity, expansion] = Vec::from_iter(key.split(':'))[..] else {
            panic!("{key}");
        };
        let capacity: u64 = capacity.parse().unwrap();
        let (option, count) = match expansion {
            "0" => ("NONSCALING".into(), capacity - 1),
            _ => (format!("EXPANSION {expansion}"), 5 * capacity),
        };
        let fixture = &mut Fixture::new();
        run(
            fixture,
            &format!("BF.RESERVE built {error_rate} {capacity} {option}"),
        );
        for number in 0..count {
            run(fixture, &format!("BF.ADD built item:{}", number.pow(3)));
        }
        assert!(dump(fixture, "built") == payload, "{key}");
        assert_eq!(
            call(fixture, &[b"RESTORE", b"restored", b"0", &payload]),
            "+OK"
        );
        assert!(dump(fixture, "restored") == payload, "{key}");
        assert_eq!(
            run(fixture, "BF.MEXISTS restored item:0 item:125"),
            "*2 :1 :1"
        );
    }
}

#[test]
fn older_forms_and_inconsistent_filters_are_skipped_with_the_reason() {
    let fixture = &mut Fixture::new();
    run(fixture, "BF.RESERVE k 0.1 7");
    let payload = dump(fixture, "k");
    // Offsets of the encoding's version, the options, the hashes, the bits and the exponent.
    for (offset, byte, reason) in [
        (9, 3, ": encoding version 3"),
        (
            15,
            1,
            ": a Bloom filter of an older form, with 32-bit hashes or rounded sizes",
        ),
        (30, 6, ": an invalid Bloom filter"),
        (42, 128, ": a Bloom filter's bitmap has the wrong length"),
        (
            44,
            6,
            ": a Bloom filter of an older form, with rounded sizes",
        ),
    ] {
        let mut content = payload[..payload.len() - 10].to_vec();
        content[offset] = byte;
        let file = [
            b"REDIS0009\x07\x01k",
            &content[1..],
            b"\xFF\0\0\0\0\0\0\0\0",
        ]
        .concat();
        assert_eq!(
            read_file(&file).1,
            [format!("module's value of MBbloom--{reason}")]
        );
        append_footer(&mut content, 9);
        assert_eq!(
            call(fixture, &[b"RESTORE", b"copy", b"0", &content]),
            "-ERR Bad data format"
        );
    }
}

#[test]
fn restore_refuses_a_filter_before_cluster_version_4() {
    let (filters, _) = read_file(RECORDED_FILE);
    let reply = call(
        &mut Fixture::at_version(version::THIRD),
        &[b"RESTORE", b"k", b"0", &filters[0].1],
    );
    assert_eq!(reply, "-ERR Bad data format");
}

#[test]
fn the_lowest_maxmemory_bounds_creation_growth_and_loading() {
    const REFUSED: &str = "-OOM the filter would be larger than 'maxmemory'";
    let fixture = &mut Fixture::new();
    run(fixture, "BF.RESERVE large 0.01 10000");
    let payload = dump(fixture, "large");
    let scanned = fixture.run_line("BF.SCANDUMP large 0");
    let outline = &scanned[b"*2\r\n:1\r\n$73\r\n".len()..scanned.len() - 2];
    let mut change = CatalogChange::default();
    change.set_node_memory_limit(1, 1 << 30);
    change.set_node_memory_limit(2, 10_000);
    change_catalog(fixture, change);
    assert_eq!(run(fixture, "BF.RESERVE k 0.01 10000"), REFUSED);
    assert_eq!(run(fixture, "BF.INSERT k CAPACITY 10000 ITEMS a"), REFUSED);
    assert_eq!(call(fixture, &[b"RESTORE", b"k", b"0", &payload]), REFUSED);
    assert_eq!(
        call(fixture, &[b"BF.LOADCHUNK", b"k", b"1", outline]),
        REFUSED
    );
    let reply = run(
        fixture,
        "BF.INSERT k CAPACITY 1 EXPANSION 10000 ITEMS a b a",
    );
    assert_eq!(reply, format!("*3 :1 {REFUSED} :0"));
    assert_eq!(run(fixture, "BF.ADD k b"), REFUSED);
    assert!(fixture.changes.is_empty());
    fixture.is_from_source = true;
    assert_eq!(run(fixture, "BF.ADD k b"), ":1");
}

#[test]
fn replicas_get_the_parameters_that_the_settings_gave_and_only_new_items() {
    let fixture = &mut Fixture::new();
    let settings = [
        ("bf-error-rate", "0.002"),
        ("bf-initial-size", "2"),
        ("bf-expansion-factor", "0"),
    ];
    change_catalog(
        fixture,
        CatalogChange::from_settings(&settings.map(|(name, value)| (name.into(), value.into()))),
    );
    assert_eq!(
        run(fixture, "BF.MADD k a a b c"),
        "*4 :1 :0 :1 -ERR non scaling filter is full"
    );
    let commands = fixture
        .propagated
        .mutation_commands_at(0)
        .map(|(_, bytes)| {
            Vec::from_iter(str::from_utf8(bytes).unwrap().lines().skip(2).step_by(2)).join(" ")
        });
    assert_eq!(
        Vec::from_iter(commands),
        ["BF.RESERVE k 2e-3 2 EXPANSION 0", "BF.MADD k a b"]
    );
}
