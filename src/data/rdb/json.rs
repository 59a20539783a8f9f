//! JSON documents in the encoding of Redis' module: one string of text.

use crate::data::value::{DeserializeError, Json};

use super::module::{FieldReader, ModuleId};
use super::write::RdbOutput;

pub(super) fn read_json_text(fields: &mut FieldReader<'_, '_>) -> Result<Json, DeserializeError> {
    Json::parse(&fields.string()?).map_err(|_| DeserializeError("malformed JSON text"))
}

/// Appends a document, without the type byte.
pub(super) fn write_json(json: &Json, out: &mut RdbOutput<'_>) {
    let mut text = Vec::new();
    json.write_text(&mut text);
    out.write_module_id(ModuleId::JSON_TEXT);
    out.write_string_field(&text);
    out.write_module_end();
}
