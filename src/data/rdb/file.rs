//! Reads an RDB file or a full-sync stream, key by key.
//!
//! | opcode | what follows |
//! |---|---|
//! | 241 | nothing: the next key is never evicted |
//! | 242 | a hash template (field names that several hashes share): the template's number, then the names |
//! | 243 | Redis: module metadata of the next key; Valkey: hash slots being migrated |
//! | 244 | size hints for a hash slot: slot number, key count, expiring key count |
//! | 245 | a library of functions |
//! | 247 | a module's auxiliary data |
//! | 248, 249 | the next key's LRU idle time (248) or LFU frequency (249) |
//! | 250 | an auxiliary field: name and value |
//! | 251 | size hints: the number of keys and of expiring keys |
//! | 252, 253 | the next key's expiry: Unix ms in 8 bytes (252) or Unix seconds in 4 bytes (253) |
//! | 254 | the database number of the following keys |
//! | 255 | end of file; from version 5 on, a CRC-64 of the preceding bytes (0 for none) |
//! | a value type | the key as a string, then its value (`types.rs`) |

use std::collections::HashMap;
use std::io::Read;

use crate::base::limits::{BULK_BYTES_MAX, JSON_TEXT_BYTES_MAX, RDB_PART_BYTES};

use super::module::{ModuleId, read_module_value};
use super::packed::decode_listpack;
use super::reader::{Reader, put_length};
use super::source::{CopyBuffer, RdbError, RdbInput};
use super::strings::Strings;
use super::types::{self, LayoutItem, RdbDialect, RdbType, ReadMode};
use super::value::value_reader;
use super::write::{RdbFormat, write_value};
use super::{REDIS_VERSION_MAX, VALKEY_VERSION_MAX, active_times};

/// The RDB type of a plain hash.
const HASH_TYPE: u8 = 4;

/// Memory limit for the field names of all hash templates, including overhead.
const TEMPLATE_BYTES_MAX: usize = BULK_BYTES_MAX;

/// A key with its value. A large collection is returned as several entries, each with one part of the elements.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Entry<'f> {
    pub db: u64,
    pub key: &'f [u8],
    /// The expiry, in Unix ms; 0 = never.
    pub expires_at_ms: u64,
    /// The type byte and the encoded value, as [`read_value`](super::read_value) takes them.
    pub content: &'f [u8],
    /// This entry adds elements to the previous entry's collection.
    pub is_continuation: bool,
    /// Another part of the same collection follows.
    pub has_more: bool,
}

impl Entry<'_> {
    /// Whether the value is a JSON document or Bloom filter that should be loaded by its own commands, rather
    /// than by one `RESTORE`.
    pub fn is_large_module_value(&self) -> bool {
        self.content.len() > RDB_PART_BYTES
            && matches!(
                ModuleId::of_content(self.content),
                Some(ModuleId::JSON_TEXT | ModuleId::BLOOM)
            )
    }
}

/// A key or module data that cannot be loaded and was skipped.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct SkippedEntry<'f> {
    pub db: u64,
    pub key: &'f [u8],
    /// Describes the skipped value, for messages.
    pub description: &'f str,
}

/// One item of an RDB file.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Item<'f> {
    Entry(Entry<'f>),
    /// The code of a library of functions.
    Library(&'f [u8]),
    /// An auxiliary field: name and value.
    Aux(&'f [u8], &'f [u8]),
    Skipped(SkippedEntry<'f>),
    End,
}

/// A large collection of which some parts are still unread.
struct UnfinishedCollection {
    rdb_type: &'static RdbType,
    /// Number of unread elements.
    remaining_elements: u64,
    /// Length of the header that every part repeats before its elements.
    header_len: usize,
}

/// Reads an RDB file in one pass. A collection is buffered in parts of about [`RDB_PART_BYTES`], unless a single string
/// is larger.
pub struct FileReader<R> {
    source: RdbInput<R>,
    dialect: RdbDialect,
    version: u16,
    db: u64,
    expires_at_ms: u64,
    key: CopyBuffer,
    value: CopyBuffer,
    /// The name of the last auxiliary field.
    aux_name: Vec<u8>,
    string_buffer: Vec<u8>,
    skip_description: String,
    unfinished_collection: Option<UnfinishedCollection>,
    /// The `active-time`s of the next stream's consumers, from the auxiliary field that precedes the stream.
    active_times: Option<Vec<u8>>,
    /// The field names of each hash template, by template number.
    templates: HashMap<u64, Vec<Vec<u8>>>,
    template_bytes: usize,
    has_reached_end: bool,
    has_checksum: bool,
}

impl<R: Read> FileReader<R> {
    /// Reads the file header.
    ///
    /// # Errors
    /// The input is not an RDB file, or its version is unsupported.
    pub fn new(read: R) -> Result<Self, RdbError> {
        let mut source = RdbInput::new(read);
        let magic: [u8; 9] = source.array()?;
        let (digits, known) = match &magic {
            [b'R', b'E', b'D', b'I', b'S', digits @ ..] => (&digits[..], REDIS_VERSION_MAX),
            [b'V', b'A', b'L', b'K', b'E', b'Y', digits @ ..] => (&digits[..], VALKEY_VERSION_MAX),
            _ => return Err(RdbError::Corrupt(0, "not an RDB file".into())),
        };
        let number = std::str::from_utf8(digits).ok();
        let Some(version) = number.and_then(|digits| digits.parse().ok()) else {
            return Err(RdbError::Corrupt(0, "invalid RDB version".into()));
        };
        let Some(dialect) = RdbDialect::from_version(version) else {
            let message =
                format!("unsupported RDB version {version}; versions up to {known} are supported");
            return Err(RdbError::Unsupported(source.position(), message));
        };
        Ok(FileReader {
            source,
            dialect,
            version,
            db: 0,
            expires_at_ms: 0,
            key: CopyBuffer::default(),
            value: CopyBuffer::default(),
            aux_name: Vec::new(),
            string_buffer: Vec::new(),
            skip_description: String::new(),
            unfinished_collection: None,
            active_times: None,
            templates: HashMap::new(),
            template_bytes: 0,
            has_reached_end: false,
            has_checksum: false,
        })
    }

    pub fn version(&self) -> u16 {
        self.version
    }

    /// Whether the file uses Redis' or Valkey's type numbers.
    pub fn dialect(&self) -> RdbDialect {
        self.dialect
    }

    /// Whether the end was reached and the file had a checksum.
    pub fn has_checksum(&self) -> bool {
        self.has_checksum
    }

    /// How many bytes were read.
    pub fn position(&self) -> u64 {
        self.source.position()
    }

    /// Returns the input that follows the RDB file: the bytes that are already buffered, and the underlying reader.
    pub fn into_rest(self) -> (Vec<u8>, R) {
        self.source.into_rest()
    }

    /// Reads the next item. Keeps returning [`Item::End`] after the end.
    ///
    /// # Errors
    /// The input is corrupt, unsupported or unreadable. Reading cannot continue.
    pub fn next_item(&mut self) -> Result<Item<'_>, RdbError> {
        if self.has_reached_end {
            return Ok(Item::End);
        }
        if self.unfinished_collection.is_some() {
            self.read_elements()?;
            return Ok(self.entry_item(true));
        }
        loop {
            let offset = self.source.position();
            match self.source.byte()? {
                255 => {
                    self.verify_checksum_at_end()?;
                    return Ok(Item::End);
                }
                254 => self.db = self.read_length()?,
                253 => {
                    let seconds = u32::from_le_bytes(self.source.array()?);
                    self.expires_at_ms = u64::from(seconds).max(1) * 1000;
                }
                252 => {
                    let at_ms = i64::from_le_bytes(self.source.array()?);
                    // A time at or before the epoch must still expire the key, so clamp it to 1: 0 would mean no
                    // expiry.
                    self.expires_at_ms = at_ms.max(1) as u64;
                }
                251 => self.skip(&[LayoutItem::Length; 2])?,
                250 => {
                    self.aux_name = self.read_string()?;
                    self.string_buffer = self.read_string()?;
                    if self.aux_name != active_times::AUX_FIELD_NAME {
                        return Ok(Item::Aux(&self.aux_name, &self.string_buffer));
                    }
                    self.active_times = Some(std::mem::take(&mut self.string_buffer));
                }
                249 => self.skip(&[LayoutItem::Bytes(1)])?,
                248 => self.skip(&[LayoutItem::Length])?,
                247 => {
                    let id = self.read_length()?;
                    self.skip(&[LayoutItem::Length, LayoutItem::Length, LayoutItem::Module])?;
                    self.skip_description =
                        format!("auxiliary data of module {}", ModuleId(id).name());
                    return Ok(Item::Skipped(SkippedEntry {
                        db: self.db,
                        key: b"",
                        description: &self.skip_description,
                    }));
                }
                245 => {
                    self.string_buffer = self.read_string()?;
                    return Ok(Item::Library(&self.string_buffer));
                }
                244 => self.skip(&[LayoutItem::Length; 3])?,
                243 if self.dialect == RdbDialect::Redis => {
                    self.skip(&[LayoutItem::Repeated(&[
                        LayoutItem::Bytes(4),
                        LayoutItem::Module,
                    ])])?;
                }
                243 => {
                    let slots = LayoutItem::Repeated(&[LayoutItem::Length, LayoutItem::Length]);
                    self.skip(&[LayoutItem::String, slots])?;
                }
                242 if self.dialect == RdbDialect::Redis => self.read_template()?,
                241 if self.dialect == RdbDialect::Redis => {}
                number => {
                    let Some(rdb_type) = types::find(number, self.dialect) else {
                        let message = format!("unsupported value type {number}");
                        return Err(RdbError::Unsupported(offset, message));
                    };
                    return self.read_key_and_value(rdb_type);
                }
            }
        }
    }

    fn verify_checksum_at_end(&mut self) -> Result<(), RdbError> {
        self.has_reached_end = true;
        if self.version < 5 {
            return Ok(());
        }
        let found = self.source.take_checksum();
        let written = u64::from_le_bytes(self.source.array()?);
        self.has_checksum = written != 0;
        match written {
            0 => Ok(()),
            _ if written == found => Ok(()),
            _ => Err(self.source.corrupt_error("RDB checksum mismatch")),
        }
    }

    fn skip(&mut self, layout: &[LayoutItem]) -> Result<(), RdbError> {
        self.source
            .copy_by_layout(layout, &mut CopyBuffer::default())
    }

    fn read_length(&mut self) -> Result<u64, RdbError> {
        self.source.copy_length(&mut CopyBuffer::default())
    }

    /// Reads and decodes a string.
    fn read_string(&mut self) -> Result<Vec<u8>, RdbError> {
        self.value.reset(BULK_BYTES_MAX);
        self.source.copy_string(&mut self.value)?;
        let string = Reader::new(&self.value.bytes, BULK_BYTES_MAX).string();
        string.ok_or_else(|| self.source.corrupt_error("invalid string"))
    }

    fn read_template(&mut self) -> Result<(), RdbError> {
        let number = self.read_length()?;
        let mut fields = Vec::new();
        for _ in 0..self.read_length()? {
            let field = self.read_string()?;
            self.template_bytes += field.len() + size_of::<Vec<u8>>();
            if self.template_bytes > TEMPLATE_BYTES_MAX {
                return Err(self.source.corrupt_error("hash templates are too large"));
            }
            fields.push(field);
        }
        self.templates.insert(number, fields);
        Ok(())
    }

    fn read_key_and_value(&mut self, rdb_type: &'static RdbType) -> Result<Item<'_>, RdbError> {
        let key = self.read_string()?;
        self.key.reset(BULK_BYTES_MAX);
        self.key.bytes = key;
        let active_times = self.active_times.take();
        match rdb_type.read_mode {
            ReadMode::Whole => {
                self.value.reset(BULK_BYTES_MAX);
                self.value.bytes.push(rdb_type.number);
                self.source
                    .copy_by_layout(rdb_type.layout, &mut self.value)?;
                if self.value.overflowed {
                    self.skip_description = format!("{} of more than 512 MB", rdb_type.name);
                    return Ok(self.skipped_item());
                }
                // Ignore active times that do not match the stream: a tool that filters keys may have kept the
                // auxiliary field of another stream.
                let merge = |times: Vec<u8>| {
                    active_times::merge_into_stream(&self.value.bytes, self.dialect, &times)
                };
                if let Some(merged) = active_times.and_then(merge) {
                    self.value.bytes = merged;
                }
            }
            ReadMode::InParts => {
                self.value.reset(RDB_PART_BYTES + BULK_BYTES_MAX);
                self.value.bytes.push(rdb_type.number);
                let (_, header_layout) = rdb_type
                    .layout
                    .split_last()
                    .unwrap_or((&LayoutItem::Length, &[]));
                self.source.copy_by_layout(header_layout, &mut self.value)?;
                let header_len = self.value.bytes.len();
                let remaining_elements = self.read_length()?;
                if remaining_elements == 0 {
                    self.skip_description = format!("{} without elements", rdb_type.name);
                    return Ok(self.skipped_item());
                }
                self.unfinished_collection = Some(UnfinishedCollection {
                    rdb_type,
                    remaining_elements,
                    header_len,
                });
                self.read_elements()?;
            }
            ReadMode::FromTemplate => self.read_templated_hash(rdb_type)?,
            ReadMode::Skip => {
                let is_module = matches!(rdb_type.layout, [_, LayoutItem::Module]);
                if is_module {
                    let id = ModuleId(self.read_length()?);
                    self.skip_description = format!("{} of {}", rdb_type.name, id.name());
                    if id.is_supported() {
                        return self.read_module(rdb_type, id);
                    }
                    if [ModuleId::JSON_TEXT, ModuleId::BLOOM]
                        .map(|known| id.has_name_of(known))
                        .contains(&true)
                    {
                        self.skip_description += &format!(": encoding version {}", id.version());
                    }
                    self.skip(&rdb_type.layout[1..])?;
                } else {
                    self.skip_description = rdb_type.name.to_string();
                    self.skip(rdb_type.layout)?;
                }
                return Ok(self.skipped_item());
            }
        }
        Ok(self.entry_item(false))
    }

    /// Reads the fields of a module value. One that cannot be loaded is skipped, with the reason.
    fn read_module(
        &mut self,
        rdb_type: &'static RdbType,
        id: ModuleId,
    ) -> Result<Item<'_>, RdbError> {
        // The fields around the text or the bitmaps do not count towards a type's limit.
        self.value.reset(match id {
            ModuleId::JSON_TEXT | ModuleId::JSON_CBOR => JSON_TEXT_BYTES_MAX + RDB_PART_BYTES,
            ModuleId::BLOOM => BULK_BYTES_MAX + RDB_PART_BYTES,
            _ => BULK_BYTES_MAX,
        });
        self.value.bytes.push(rdb_type.number);
        put_length(id.0, &mut self.value.bytes);
        self.source
            .copy_by_layout(&rdb_type.layout[1..], &mut self.value)?;
        match (id, self.value.overflowed) {
            (ModuleId::CUSTOM, true) => {
                self.skip_description = "application's value of more than 512 MB".into()
            }
            // Only the application can decode its values.
            (ModuleId::CUSTOM, false) => return Ok(self.entry_item(false)),
            (_, true) => self.skip_description.push_str(": more than 512 MB"),
            (_, false) => match read_module_value(&mut value_reader(&self.value.bytes[1..])) {
                Ok(value) => {
                    // Servers that get the entry may not read CBOR.
                    if id == ModuleId::JSON_CBOR {
                        self.value.bytes.clear();
                        write_value(value.view(), RdbFormat::Redis5, &mut self.value.bytes);
                    }
                    return Ok(self.entry_item(false));
                }
                Err(reason) => self.skip_description.extend([": ", reason.0]),
            },
        }
        Ok(self.skipped_item())
    }

    /// Reads the next part of the unfinished collection.
    fn read_elements(&mut self) -> Result<(), RdbError> {
        let Some(open) = &mut self.unfinished_collection else {
            return Ok(());
        };
        let Some(LayoutItem::Repeated(element)) = open.rdb_type.layout.last() else {
            return Ok(());
        };
        self.value.bytes.truncate(open.header_len);
        // Reserve a 64-bit count, which is filled in below.
        self.value.bytes.push(0x81);
        let count_at = self.value.bytes.len();
        self.value.bytes.extend_from_slice(&[0; 8]);
        let before = open.remaining_elements;
        while open.remaining_elements > 0 && self.value.bytes.len() < RDB_PART_BYTES {
            self.source.copy_by_layout(element, &mut self.value)?;
            if self.value.overflowed {
                return Err(self.source.corrupt_error("an element of more than 512 MB"));
            }
            open.remaining_elements -= 1;
        }
        let count = (before - open.remaining_elements).to_be_bytes();
        self.value.bytes[count_at..count_at + 8].copy_from_slice(&count);
        if open.remaining_elements == 0 {
            self.unfinished_collection = None;
        }
        Ok(())
    }

    /// Reads a hash whose field names come from a template, and re-encodes it as a plain hash.
    fn read_templated_hash(&mut self, rdb_type: &'static RdbType) -> Result<(), RdbError> {
        self.value.reset(BULK_BYTES_MAX);
        let mut values = Strings::default();
        let number = if matches!(rdb_type.layout, [LayoutItem::String]) {
            self.source.copy_string(&mut self.value)?;
            let packed = Reader::new(&self.value.bytes, BULK_BYTES_MAX).string();
            let unpacked = packed.and_then(|packed| decode_listpack(&packed, &mut values));
            let number = unpacked.and_then(|()| crate::net::resp::parse_int(values.iter().next()?));
            number.ok_or_else(|| self.source.corrupt_error("invalid hash"))? as u64
        } else {
            let number = self.read_length()?;
            values.push_number(number as i64);
            let mut bytes = 0;
            for _ in 0..self.templates.get(&number).map_or(0, Vec::len) {
                let value = self.read_string()?;
                bytes += value.len();
                if bytes > BULK_BYTES_MAX {
                    return Err(self.source.corrupt_error("a hash of more than 512 MB"));
                }
                values.push(&value);
            }
            number
        };
        let fields = self.templates.get(&number);
        let Some(fields) = fields.filter(|fields| fields.len() + 1 == values.len()) else {
            return Err(self
                .source
                .corrupt_error("a hash whose template is missing"));
        };
        self.value.reset(BULK_BYTES_MAX);
        let content = &mut self.value.bytes;
        content.push(HASH_TYPE);
        put_length(fields.len() as u64, content);
        for (field, value) in fields.iter().zip(values.iter().skip(1)) {
            for text in [field, value] {
                put_length(text.len() as u64, content);
                content.extend_from_slice(text);
            }
        }
        Ok(())
    }

    fn entry_item(&mut self, is_continuation: bool) -> Item<'_> {
        let expires_at_ms = self.expires_at_ms;
        if self.unfinished_collection.is_none() {
            self.expires_at_ms = 0;
        }
        Item::Entry(Entry {
            db: self.db,
            key: &self.key.bytes,
            expires_at_ms,
            content: &self.value.bytes,
            is_continuation,
            has_more: self.unfinished_collection.is_some(),
        })
    }

    fn skipped_item(&mut self) -> Item<'_> {
        self.expires_at_ms = 0;
        Item::Skipped(SkippedEntry {
            db: self.db,
            key: &self.key.bytes,
            description: &self.skip_description,
        })
    }
}
