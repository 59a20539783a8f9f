//! JSON documents as values of Redis' module type `ReJSON-RL` (`module.rs`).
//!
//! The only field is a string: JSON text in version 3, and CBOR in version 4. Only version 3 is written, because Valkey
//! and all versions of Redis read it.

use crate::base::limits::{JSON_CBOR_TEXT_BYTES_MAX, JSON_DEPTH_MAX};
use crate::data::value::{DeserializeError, Json};

use super::cbor::to_json_text;
use super::module::{FieldReader, ModuleId};
use super::write::RdbOutput;

fn parse(text: &[u8]) -> Result<Json, DeserializeError> {
    Json::parse(text).map_err(|error| DeserializeError(error.reason()))
}

pub(super) fn read_text(fields: &mut FieldReader<'_, '_>) -> Result<Json, DeserializeError> {
    parse(&fields.string()?)
}

pub(super) fn read_cbor(fields: &mut FieldReader<'_, '_>) -> Result<Json, DeserializeError> {
    let text = to_json_text(&fields.string()?, JSON_DEPTH_MAX, JSON_CBOR_TEXT_BYTES_MAX);
    parse(&text.map_err(DeserializeError)?)
}

/// Appends a document, without the type byte.
pub(super) fn write_json(document: &Json, out: &mut RdbOutput<'_>) {
    let mut text = Vec::new();
    document.write_text(&mut text);
    out.write_module_id(ModuleId::JSON_TEXT);
    out.write_string_field(&text);
    out.write_module_end();
}
