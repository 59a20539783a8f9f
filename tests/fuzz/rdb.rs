//! Reads any input as an RDB file: the reader finishes or fails, and every value survives a round trip.

use std::io::Cursor;

use quorate::data::rdb::{
    FileReader, Item, ModuleId, RdbDialect, RdbFormat, put_length, put_string, read_value,
    write_value,
};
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
                // Only a document in CBOR is rewritten, as text.
                let is_json = ModuleId::of_content(entry.content) == Some(ModuleId::JSON_TEXT);
                assert!(is_json || entry.content.len() <= file.len() + 16);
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

/// Reads `data` as the CBOR of a JSON document, which mutations of a whole file rarely leave framed.
pub fn check_cbor(version: u8, data: &[u8]) {
    // The module type and a key; the id of `ReJSON-RL` 4 and the opcode of a string.
    let mut record = b"\x07\x01k\x81\x45\xe2\x52\x38\xdf\x91\x2c\x04\x05".to_vec();
    put_string(data, &mut record);
    put_length(0, &mut record);
    check(version, &record);
}
