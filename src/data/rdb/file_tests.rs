//! Tests with synthetic RDB files: the formats of Redis and Valkey versions that are not available to the tests, and
//! malformed input.

use std::io::{Cursor, Read};

use super::file::{FileReader, Item};
use super::reader::put_string;
use super::source::RdbError;
use super::{CHECKSUM, FileWriter, RdbDialect, RdbFormat, read_value};
use crate::data::value::{EncodingLimits, Set, Text, Value, ValueVariant};

/// Renders one line for each item of a file. The last line is `end` or the error.
fn render_file(file: &[u8]) -> Vec<String> {
    let mut reader = match FileReader::new(Cursor::new(file)) {
        Ok(reader) => reader,
        Err(error) => return vec![error.to_string()],
    };
    let mut lines = Vec::new();
    loop {
        let dialect = reader.dialect();
        let line = match reader.next_item() {
            Err(error) => {
                lines.push(error.to_string());
                return lines;
            }
            Ok(Item::End) => {
                lines.push("end".into());
                return lines;
            }
            Ok(Item::Aux(name, text)) => {
                format!("{} {}", name.escape_ascii(), text.escape_ascii())
            }
            Ok(Item::Library(code)) => format!("library {}", code.escape_ascii()),
            Ok(Item::Skipped(skipped)) => {
                format!(
                    "left out {} {}: {}",
                    skipped.db,
                    skipped.key.escape_ascii(),
                    skipped.description
                )
            }
            Ok(Item::Entry(entry)) => {
                let value = read_value(entry.content, dialect, &EncodingLimits::default());
                let value = value.map_or("?".into(), |value| render_value(&value));
                let (db, key, at_ms) = (entry.db, entry.key.escape_ascii(), entry.expires_at_ms);
                format!("{db} {key} {at_ms}: {value}")
            }
        };
        lines.push(line);
    }
}

fn render_value(value: &Value) -> String {
    let text = |bytes: &[u8]| bytes.escape_ascii().to_string();
    match value {
        Value::String(string) => text(&string.as_bytes()),
        Value::Hash(hash) => {
            let fields = hash.iter().map(|(field, value)| {
                let at_ms = hash
                    .expiry_ms(field)
                    .map_or(String::new(), |at_ms| format!("@{at_ms}"));
                format!("{}={}{at_ms}", text(field), text(value))
            });
            fields.collect::<Vec<_>>().join(" ")
        }
        other => format!("{} of {}", other.type_name(), other.view().element_count()),
    }
}

/// Builds an RDB file from a header (`magic`) and `content`, adding the end opcode and the checksum.
fn build_file(magic: &[u8], content: &[u8]) -> Vec<u8> {
    let mut file = [magic, content, &[255]].concat();
    file.extend_from_slice(&CHECKSUM.checksum(&file).to_le_bytes());
    file
}

/// Encodes an RDB entry: value type, key and already encoded value.
fn encode_entry(kind: u8, name: &str, value: &[u8]) -> Vec<u8> {
    let mut bytes = vec![kind];
    put_string(name.as_bytes(), &mut bytes);
    bytes.extend_from_slice(value);
    bytes
}

#[test]
fn opcodes_between_keys_are_parsed() {
    let string = |name: &str| encode_entry(0, name, b"\x01v");
    let parts: [&[u8]; 12] = [
        &[250, 9],
        b"redis-ver\x037.2",
        &[251, 3, 1],
        &[254, 2, 252],
        &5000u64.to_le_bytes(),
        // Idle time, access frequency and no-evict flag of the next key.
        &[248, 0x44, 0, 249, 7, 241],
        &string("a"),
        &[244, 1, 2, 3, 253, 9, 0, 0, 0],
        &string("b"),
        // A module's auxiliary data, then a module value.
        &[
            247, 0x81, 0x9C, 0x2A, 0x41, 0x11, 0xD1, 0x87, 0x50, 0x01, 2, 2, 2, 5, 5, 1, b'x', 0,
        ],
        &encode_entry(
            7,
            "m",
            &[
                0x81, 0x9C, 0x2A, 0x41, 0x11, 0xD1, 0x87, 0x50, 0x01, 2, 9, 4, 0, 0, 0, 0, 0, 0, 0,
                0, 0,
            ],
        ),
        &[245, 2, b'f', b'n'],
    ];
    let lines = render_file(&build_file(b"REDIS0012", &parts.concat()));
    assert_eq!(lines[..3], ["redis-ver 7.2", "2 a 5000: v", "2 b 9000: v"]);
    assert!(
        lines[3].starts_with("left out 2 : auxiliary data of module "),
        "{lines:?}"
    );
    assert!(
        lines[4].starts_with("left out 2 m: module's value of "),
        "{lines:?}"
    );
    assert_eq!(lines[5..], ["library fn", "end"]);
}

#[test]
fn type_numbers_that_differ_between_redis_and_valkey_are_decoded_by_file_header() {
    let valkey = [
        &[2, 1, b'f', 1, b'v'][..],
        &[255; 8],
        &[1, b'g', 1, b'w'],
        &7u64.to_le_bytes(),
    ];
    let valkey = build_file(b"VALKEY080", &encode_entry(22, "h", &valkey.concat()));
    assert_eq!(render_file(&valkey), ["0 h 0: f=v g=w@7", "end"]);
    let redis = build_file(
        b"REDIS0012",
        &encode_entry(22, "h", &[2, 0, 1, b'f', 1, b'v', 7, 1, b'g', 1, b'w']),
    );
    assert_eq!(render_file(&redis), ["0 h 0: f=v g=w@7", "end"]);
    let least = [
        &100u64.to_le_bytes()[..],
        &[2, 1, 1, b'f', 1, b'v', 0, 1, b'g', 1, b'w'],
    ];
    let redis = build_file(b"REDIS0012", &encode_entry(24, "h", &least.concat()));
    assert_eq!(render_file(&redis), ["0 h 0: f=v@100 g=w", "end"]);
}

#[test]
fn a_hash_that_refers_to_a_template_gets_the_field_names_of_the_template() {
    let values = [18, 0, 0, 0, 3, 0, 5, 1, 0x81, b'v', 2, 0x81, b'w', 2, 255];
    let listpack = [&[15][..], &[15], &values[1..]].concat();
    let content = [
        &[242, 5, 2, 1, b'f', 1, b'g'][..],
        &encode_entry(30, "a", &listpack),
        &encode_entry(32, "b", &[5, 1, b'x', 1, b'y']),
        &encode_entry(32, "c", &[6]),
    ];
    let lines = render_file(&build_file(b"REDIS0015", &content.concat()));
    assert_eq!(lines[..2], ["0 a 0: f=v g=w", "0 b 0: f=x g=y"]);
    assert!(lines[2].contains("template"), "{lines:?}");
}

#[test]
fn invalid_and_unsupported_files_give_specific_errors() {
    let assert_last_line = |file: &[u8], part: &str| {
        let lines = render_file(file);
        let last = lines.last().unwrap();
        assert!(last.contains(part), "{last}");
    };
    assert_last_line(b"REDIS0099", "unsupported RDB version 99");
    assert_last_line(b"VALKEY099", "unsupported RDB version 99");
    assert_last_line(b"REDIS00x9", "invalid RDB version");
    assert_last_line(b"something", "not an RDB file");
    assert_last_line(b"RED", "unexpected end of file");
    assert_last_line(
        &build_file(b"REDIS0011", &encode_entry(60, "a", &[])),
        "at byte 9: unsupported value type 60",
    );
    assert_last_line(
        &build_file(b"REDIS0009", &encode_entry(0, "a", &[0xFF])),
        "corrupt at byte 13",
    );
    let mut damaged = build_file(b"REDIS0009", &encode_entry(0, "a", b"\x01v"));
    damaged[13] ^= 1;
    assert_last_line(&damaged, "checksum");
    // A checksum of 0 means none, so the corruption goes undetected.
    let end = damaged.len() - 8;
    damaged[end..].fill(0);
    assert_last_line(&damaged, "end");
}

#[test]
fn huge_declared_lengths_do_not_allocate() {
    let huge = [0x81, 0x10, 0, 0, 0, 0, 0, 0, 0];
    let compressed = [&[0xC3][..], &[2], &huge, &[0, b'a']].concat();
    let nested = [
        &[0xC3][..],
        &[6],
        &[0x42, 0x00],
        &[0, 0xC3, 0xE0, 0xFF, 0, 0],
    ]
    .concat();
    for (kind, value) in [
        (0, &huge[..]),
        (1, &huge),
        (4, &huge),
        (15, &huge),
        (18, &huge),
        (0, &compressed),
        (10, &nested),
        (28, &huge),
    ] {
        for cut in [false, true] {
            let mut file = build_file(b"REDIS0017", &encode_entry(kind, "a", value));
            file.truncate(file.len() - if cut { 12 } else { 0 });
            let mut reader = FileReader::new(Cursor::new(&file[..])).unwrap();
            while let Ok(item) = reader.next_item() {
                match item {
                    Item::End => break,
                    Item::Entry(entry) => {
                        assert!(entry.content.len() <= file.len() + 16);
                        assert!(
                            read_value(
                                entry.content,
                                RdbDialect::Redis,
                                &EncodingLimits::default()
                            )
                            .is_none()
                        );
                    }
                    _ => {}
                }
            }
        }
    }
}

/// A file round-trips with any read size, and a large collection is returned in parts.
#[test]
fn a_file_round_trips_with_short_reads_and_fails_when_truncated() {
    struct ShortReader<'s>(&'s [u8], usize);
    impl Read for ShortReader<'_> {
        fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
            let count = self.0.len().min(buffer.len()).min(self.1);
            buffer[..count].copy_from_slice(&self.0[..count]);
            self.0 = &self.0[count..];
            Ok(count)
        }
    }
    let limits = EncodingLimits::default();
    let mut set = Set::default();
    for number in 0..40_000 {
        set.insert(
            format!("a member that is not short: {number}").as_bytes(),
            &limits,
        );
    }
    let set = set.into_value();
    let mut writer = FileWriter::new(RdbFormat::Redis5, true, &[("ctime", "7")]);
    writer.write_library(b"code");
    writer.write_entry(
        0,
        b"text",
        0,
        Text::from_bytes_detect_int(b"7").into_value().view(),
    );
    let mut file = writer.take();
    writer.write_entry(9, b"set", 77, set.view());
    file.append(&mut writer.finish());
    assert!(file.starts_with(b"REDIS0010"));
    for step in [1000, usize::MAX] {
        let mut reader = FileReader::new(ShortReader(&file, step)).unwrap();
        let (mut members, mut parts) = (0, 0);
        loop {
            match reader.next_item().unwrap() {
                Item::End => break,
                Item::Entry(entry) if entry.key == b"set" => {
                    assert_eq!(
                        (entry.db, entry.expires_at_ms, entry.is_continuation),
                        (9, 77, parts > 0)
                    );
                    let value = read_value(entry.content, RdbDialect::Redis, &limits).unwrap();
                    members += value.view().element_count();
                    parts += 1;
                }
                _ => {}
            }
        }
        assert_eq!((members, parts), (40_000, 2));
        assert_eq!(reader.position(), file.len() as u64);
    }
    for cut in [10, 100, file.len() / 2, file.len() - 1] {
        let mut reader = FileReader::new(Cursor::new(&file[..cut])).unwrap();
        let error = loop {
            match reader.next_item() {
                Ok(item) => assert!(item != Item::End),
                Err(error) => break error,
            }
        };
        assert!(
            matches!(error, RdbError::Corrupt(at, _) if at == cut as u64),
            "{error}"
        );
    }
}
