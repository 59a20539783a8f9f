//! Reads any input as an RDB file: the reader finishes or fails, and every value survives a round trip.

use std::io::Cursor;

use quorate::data::rdb::{FileReader, Item, RdbDialect, RdbFormat, read_value, write_value};
use quorate::data::value::{EncodingLimits, Value};

/// Heap bytes that a value may use per input byte, in addition to a fixed allowance. LZF expands by a factor of up to
/// 88, and each element needs a table slot.
const HEAP_BYTES_PER_INPUT_BYTE_MAX: usize = 400;

fn serialize(value: &Value) -> Vec<u8> {
    let mut out = Vec::new();
    write_value(value.view(), RdbFormat::Redis72, &mut out);
    out
}

/// Reads `data` as an RDB file. Unless it starts with a file header, `version` selects one to prepend.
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
                assert!(value.heap_bytes() <= file.len() * HEAP_BYTES_PER_INPUT_BYTE_MAX + 4096);
                let first = serialize(&value);
                let again = read_value(&first, RdbDialect::Redis, &limits)
                    .expect("a serialized value can be read back");
                assert!(
                    serialize(&again) == first,
                    "the value changed in a round trip"
                );
            }
            _ => {}
        }
    }
}
