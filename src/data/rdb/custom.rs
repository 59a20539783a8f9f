//! Values of an embedding application's custom types, encoded in RDB as Redis module values (`module.rs`). quorate reads
//! them back; Redis and Valkey report the name of the missing module, `quorate-v`.
//!
//! The fields are the custom type's name, its format version and the serialized data.

use crate::data::value::{Custom, DeserializeError};

use super::module::{FieldReader, MALFORMED, ModuleId};
use super::reader::Reader;
use super::write::RdbOutput;

/// Appends a custom value, without the type byte.
pub(super) fn write_custom(custom: &Custom, bytes: &mut Vec<u8>) {
    let mut out = RdbOutput {
        bytes,
        compressor: None,
    };
    let mut content = Vec::new();
    custom.write(&mut content);
    out.write_module_id(ModuleId::CUSTOM);
    out.write_string_field(custom.name().as_bytes());
    out.write_uint_field(custom.version().into());
    out.write_string_field(&content);
    out.write_module_end();
}

fn read_fields(
    fields: &mut FieldReader<'_, '_>,
) -> Result<(Vec<u8>, u32, Vec<u8>), DeserializeError> {
    Ok((fields.string()?, fields.uint()?, fields.string()?))
}

/// Fails if the value is malformed or its type is not registered in this process.
pub(super) fn read_custom(fields: &mut FieldReader<'_, '_>) -> Result<Custom, DeserializeError> {
    let (name, version, content) = read_fields(fields)?;
    Custom::read(&name, version, &content).map_err(|_| MALFORMED)
}

/// The reason why the custom value in a `DUMP` payload's `content` cannot be loaded. `None` if it loads or is not a
/// custom value.
pub fn custom_load_error(content: &[u8]) -> Option<String> {
    ModuleId::of_content(content).filter(|id| *id == ModuleId::CUSTOM)?;
    let mut reader = Reader::new(&content[1..], content.len());
    reader.count()?;
    let mut fields = FieldReader(&mut reader);
    let (name, version, content) = read_fields(&mut fields).ok()?;
    fields.end().ok()?;
    Custom::read(&name, version, &content).err()
}

/// The type's name and the format version of the custom value in a `DUMP` payload's `content`, if it is one.
pub fn custom_type_of(content: &[u8]) -> Option<(String, u32)> {
    ModuleId::of_content(content).filter(|id| *id == ModuleId::CUSTOM)?;
    let mut reader = Reader::new(&content[1..], content.len());
    reader.count()?;
    let mut fields = FieldReader(&mut reader);
    let name = fields.string().ok()?;
    Some((
        String::from_utf8_lossy(&name).into_owned(),
        fields.uint().ok()?,
    ))
}
