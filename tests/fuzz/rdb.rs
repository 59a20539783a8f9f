//! Any bytes as an RDB file: it ends or is refused, and what it holds is written and read again.

use std::io::Cursor;

use quorate::rdb::{Dialect, FileReader, Item, RdbFormat, read_value, write_value};
use quorate::value::{EncodingLimits, Value};

/// Bytes that a value may take for each of the input's, besides a few: 88 is what LZF can say with one, and a
/// place in a table comes with each element.
const GROWTH_MAX: usize = 400;

fn serialize(value: &Value) -> Vec<u8> {
    let mut out = Vec::new();
    write_value(value.view(), RdbFormat::Exact, &mut out);
    out
}

/// `version` chooses the file's, where the input does not say it.
pub fn check(version: u8, data: &[u8]) {
    let limits = EncodingLimits::default();
    let magic = match version % 4 {
        0 => b"VALKEY080",
        1 => b"REDIS0017",
        2 => b"REDIS0011",
        _ => b"REDIS0004",
    };
    let has_magic = data.starts_with(b"REDIS") || data.starts_with(b"VALKEY");
    let file = if has_magic {
        data.to_vec()
    } else {
        [magic, data].concat()
    };
    let Ok(mut reader) = FileReader::new(Cursor::new(&file[..])) else {
        return;
    };
    let dialect = reader.dialect();
    while let Ok(item) = reader.next_item() {
        match item {
            Item::End => break,
            Item::Entry(entry) => {
                assert!(entry.content.len() <= file.len() + 16);
                let Some(value) = read_value(entry.content, dialect, &limits) else {
                    continue;
                };
                assert!(value.heap_bytes() <= file.len() * GROWTH_MAX + 4096);
                let first = serialize(&value);
                let again = read_value(&first, Dialect::Redis, &limits).expect("what was written");
                assert!(
                    serialize(&again) == first,
                    "another value behind one way there and back"
                );
            }
            _ => {}
        }
    }
}
