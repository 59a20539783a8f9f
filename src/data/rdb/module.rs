//! The framing of Redis' module values: a module id, then fields that each follow an opcode, then the end opcode.
//!
//! A module id has nine characters of 6 bits each, the type's name, and then the encoding's version in 10 bits.

use crate::data::value::{Bloom, DeserializeError, Json, Value, ValueVariant};

use super::bloom::read_bloom;
use super::custom::read_custom;
use super::json::{read_cbor, read_text};
use super::reader::{Reader, put_length};
use super::write::RdbOutput;

/// The RDB type of a module value.
pub(super) const MODULE_TYPE: u8 = 7;

const NAME_CHARACTERS: &[u8; 64] =
    b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
const VERSION_BITS: u32 = 10;

const OPCODE_END: u64 = 0;
const OPCODE_UINT: u64 = 2;
const OPCODE_DOUBLE: u64 = 4;
const OPCODE_STRING: u64 = 5;

pub(super) const MALFORMED: DeserializeError = DeserializeError("a malformed value");

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ModuleId(pub(super) u64);

impl ModuleId {
    /// A value of an embedding application's custom type.
    pub const CUSTOM: ModuleId = ModuleId::new("quorate-v", 1);
    pub const BLOOM: ModuleId = ModuleId::new(Bloom::TYPE_NAME, 4);
    /// A JSON document as text.
    pub const JSON_TEXT: ModuleId = ModuleId::new(Json::TYPE_NAME, 3);
    pub const JSON_CBOR: ModuleId = ModuleId::new(Json::TYPE_NAME, 4);

    const fn new(name: &str, version: u64) -> ModuleId {
        let (mut id, mut offset) = (0, 0);
        while offset < name.len() {
            let mut index = 0;
            while NAME_CHARACTERS[index] != name.as_bytes()[offset] {
                index += 1;
            }
            id = id << 6 | index as u64;
            offset += 1;
        }
        ModuleId(id << VERSION_BITS | version)
    }

    /// The id in `content`, a type byte and an encoded value. `None` unless that is a module value.
    pub fn of_content(content: &[u8]) -> Option<ModuleId> {
        let mut reader = Reader::new(content.strip_prefix(&[MODULE_TYPE])?, 0);
        reader.count().map(|id| ModuleId(id as u64))
    }

    pub(super) fn name(self) -> String {
        let indexes = (0..9)
            .rev()
            .map(|index| self.0 >> (VERSION_BITS + 6 * index) & 63);
        indexes
            .map(|index| NAME_CHARACTERS[index as usize] as char)
            .collect()
    }

    pub(super) fn version(self) -> u64 {
        self.0 % (1 << VERSION_BITS)
    }

    /// Whether both are encodings of one type.
    pub(super) fn has_name_of(self, other: ModuleId) -> bool {
        self.0 >> VERSION_BITS == other.0 >> VERSION_BITS
    }

    /// The function that reads the fields of this encoding, if it is supported.
    fn decoder(self) -> Option<Decoder> {
        Some(match self {
            ModuleId::CUSTOM => |fields| read_custom(fields).map(ValueVariant::into_value),
            ModuleId::BLOOM => |fields| read_bloom(fields).map(ValueVariant::into_value),
            ModuleId::JSON_TEXT => |fields| read_text(fields).map(ValueVariant::into_value),
            ModuleId::JSON_CBOR => |fields| read_cbor(fields).map(ValueVariant::into_value),
            _ => return None,
        })
    }

    pub(super) fn is_supported(self) -> bool {
        self.decoder().is_some()
    }
}

type Decoder = fn(&mut FieldReader<'_, '_>) -> Result<Value, DeserializeError>;

/// Reads a module value from its id to its end opcode.
///
/// # Errors
/// The reason why the value cannot be loaded.
pub(super) fn read_module_value(reader: &mut Reader<'_>) -> Result<Value, DeserializeError> {
    let id = ModuleId(reader.count().ok_or(MALFORMED)? as u64);
    let decode = id
        .decoder()
        .ok_or(DeserializeError("an unsupported encoding"))?;
    let mut fields = FieldReader(reader);
    let value = decode(&mut fields)?;
    fields.end().map(|()| value)
}

/// Reads the fields that follow a module id. Each method fails if the next field is of another kind.
pub(super) struct FieldReader<'r, 'b>(pub &'r mut Reader<'b>);

impl<'b> FieldReader<'_, 'b> {
    fn field<T>(
        &mut self,
        opcode: u64,
        read: impl FnOnce(&mut Reader<'b>) -> Option<T>,
    ) -> Result<T, DeserializeError> {
        let is_next = self.0.count().is_some_and(|found| found as u64 == opcode);
        is_next.then(|| read(self.0)).flatten().ok_or(MALFORMED)
    }

    pub fn uint<T: TryFrom<usize>>(&mut self) -> Result<T, DeserializeError> {
        self.field(OPCODE_UINT, |reader| reader.count()?.try_into().ok())
    }

    pub fn double(&mut self) -> Result<f64, DeserializeError> {
        self.field(OPCODE_DOUBLE, |reader| {
            reader.array().map(f64::from_le_bytes)
        })
    }

    pub fn string(&mut self) -> Result<Vec<u8>, DeserializeError> {
        self.field(OPCODE_STRING, Reader::string)
    }

    pub fn end(&mut self) -> Result<(), DeserializeError> {
        self.field(OPCODE_END, |_| Some(()))
    }
}

impl RdbOutput<'_> {
    pub fn write_module_id(&mut self, id: ModuleId) {
        put_length(id.0, self);
    }

    pub fn write_uint_field(&mut self, number: u64) {
        put_length(OPCODE_UINT, self);
        put_length(number, self);
    }

    pub fn write_double_field(&mut self, number: f64) {
        put_length(OPCODE_DOUBLE, self);
        self.extend_from_slice(&number.to_le_bytes());
    }

    pub fn write_string_field(&mut self, text: &[u8]) {
        put_length(OPCODE_STRING, self);
        self.write_string(text);
    }

    /// Starts a string field whose `len` bytes the caller appends.
    pub fn start_string_field(&mut self, len: usize) {
        put_length(OPCODE_STRING, self);
        put_length(len as u64, self);
    }

    pub fn write_module_end(&mut self) {
        put_length(OPCODE_END, self);
    }
}
