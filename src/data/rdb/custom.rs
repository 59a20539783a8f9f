//! Values of an embedding application's custom types, encoded in RDB as Redis module values. quorate reads them back;
//! Redis and Valkey report the name of the missing module.
//!
//! A value starts with the module id, which encodes the name `quorate-v`. Then come the custom type's name, its format
//! version and the serialized data, each preceded by an opcode, and the end opcode 0.

use crate::data::value::Custom;

use super::reader::{Reader, put_length, put_string};

/// The RDB type of a module value.
pub(super) const MODULE_TYPE: u8 = 7;

/// The alphabet of module names. A module id encodes each character in 6 bits.
pub(super) const MODULE_CHARACTERS: &[u8; 64] =
    b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

/// The module id: the name `quorate-v`, followed by the encoding version, 1, in the low 10 bits.
pub(super) const MODULE_ID: u64 = module_id(b"quorate-v") << 10 | 1;

const OPCODE_UINT: u64 = 2;
const OPCODE_STRING: u64 = 5;

const fn module_id(name: &[u8; 9]) -> u64 {
    let (mut id, mut offset) = (0, 0);
    while offset < name.len() {
        let mut index = 0;
        while MODULE_CHARACTERS[index] != name[offset] {
            index += 1;
        }
        id = id << 6 | index as u64;
        offset += 1;
    }
    id
}

/// Appends a custom value, without the type byte.
pub(super) fn write_custom(custom: &Custom, out: &mut Vec<u8>) {
    put_length(MODULE_ID, out);
    put_length(OPCODE_STRING, out);
    put_string(custom.name().as_bytes(), out);
    put_length(OPCODE_UINT, out);
    put_length(u64::from(custom.version()), out);
    put_length(OPCODE_STRING, out);
    let mut content = Vec::new();
    custom.write(&mut content);
    put_string(&content, out);
    put_length(0, out);
}

/// Reads the custom type's name, format version and serialized data. `None` if the value is another module's or is
/// malformed.
fn read_module_fields(reader: &mut Reader<'_>) -> Option<(Vec<u8>, u32, Vec<u8>)> {
    let is_next = |reader: &mut Reader<'_>, what| (reader.count()? as u64 == what).then_some(());
    is_next(reader, MODULE_ID)?;
    is_next(reader, OPCODE_STRING)?;
    let name = reader.string()?;
    is_next(reader, OPCODE_UINT)?;
    let version = u32::try_from(reader.count()?).ok()?;
    is_next(reader, OPCODE_STRING)?;
    let content = reader.string()?;
    is_next(reader, 0)?;
    Some((name, version, content))
}

/// Returns `None` if the value is malformed or its type is not registered in this process.
pub(super) fn read_custom(reader: &mut Reader<'_>) -> Option<Custom> {
    let (name, version, content) = read_module_fields(reader)?;
    Custom::read(&name, version, &content).ok()
}

/// The reason why the custom value in a `DUMP` payload's `content` cannot be loaded. `None` if it loads or is not a
/// custom value.
pub fn custom_load_error(content: &[u8]) -> Option<String> {
    let (kind, rest) = content.split_first()?;
    let (name, version, content) = read_module_fields(&mut Reader::new(rest, content.len()))?;
    let read = Custom::read(&name, version, &content);
    read.err().filter(|_| *kind == MODULE_TYPE)
}
