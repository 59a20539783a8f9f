//! Redis' RDB format, used by RDB files, `DUMP` and `FUNCTION DUMP` payloads, and a replica's full sync.
//!
//! A payload, which `DUMP` returns and `RESTORE` takes, is an encoded value followed by a footer:
//!
//! | bytes | meaning |
//! |---|---|
//! | 1 | value type (`types.rs`) |
//! | .. | the encoded value |
//! | 2 | version of the format, little-endian |
//! | 8 | CRC-64 of the preceding bytes, little-endian |
//!
//! A file (`file.rs`) has a magic string and a version, then keys with their values and metadata, then a CRC-64 of the
//! preceding bytes. It is read from any [`std::io::Read`].
//!
//! The reader supports Redis up to 8.12 ([`REDIS_VERSION_MAX`]) and Valkey up to 9.2 ([`VALKEY_VERSION_MAX`]). From RDB
//! version 12 on, the two use the same numbers for different types; a file's *dialect* says whose numbering it uses.
//! The output depends on the server that will load it (`receiver.rs`); `convert.rs` rewrites a file for another server.
//!
//! Invariants
//! - Invalid input gives an error with its offset. Memory use is bounded by `DECOMPRESSION_RATIO_MAX` times the input's
//!   length plus [`crate::base::limits::BULK_BYTES_MAX`].
//! - An unsupported value, such as that of most modules, is skipped and reported, never partially loaded. `module.rs`
//!   has the module values that are supported.
//!
//! The decoded keys and values are used in `command/` and `tools/`.

mod active_times;
mod annotate;
mod bloom;
mod cbor;
mod convert;
mod custom;
pub mod file;
#[cfg(test)]
mod file_tests;
mod json;
mod large_entry;
mod lzf;
mod module;
mod packed;
mod reader;
mod receiver;
mod source;
mod stream;
mod strings;
mod types;
mod value;
mod write;
mod writer;

use crc::{CRC_64_REDIS, Crc, Table};

pub use annotate::{AUX_FIELDS_RDB_VERSION, AuxFieldInserter};
pub use convert::Converter;
pub use custom::{custom_load_error, custom_type_of};
pub use file::{Entry, FileReader, Item, SkippedEntry};
pub use large_entry::{LargeEntry, Parts, corrupt_value_error};
pub use module::ModuleId;
pub use reader::{Reader, put_length, put_string};
pub use receiver::{LostState, Modules, TargetServer};
pub use source::RdbError;
pub use types::RdbDialect;
pub use value::{read_value, read_value_with_rules};
pub use write::{RdbFormat, is_module_value, write_value};
pub use writer::FileWriter;

/// The newest supported RDB versions: those of Redis 8.12 and Valkey 9.2.
pub const REDIS_VERSION_MAX: u16 = 17;
pub const VALKEY_VERSION_MAX: u16 = 81;

/// The first Valkey-specific version.
const VALKEY_VERSION_MIN: u16 = 80;

/// The RDB version written for values that need no newer feature (Redis 5).
pub const BASE_VERSION: u16 = 9;

/// The first RDB version with function libraries (Redis 7.0).
pub const FUNCTIONS_VERSION: u16 = 10;

/// The first RDB version with the active times of stream consumers (Redis 7.2).
const ACTIVE_TIME_VERSION: u16 = 11;

/// The first RDB version with hash field expiry (Redis 7.4).
const EXPIRING_FIELDS_VERSION: u16 = 12;

/// The first RDB version with idempotent stream producers (Redis 8.6).
const STREAM_IDEMPOTENCY_VERSION: u16 = 13;

/// The first RDB version with pending stream entries that have no consumer (`XNACK`, Redis 8.8).
const STREAM_NACK_VERSION: u16 = 14;

/// Limit on the ratio of decompressed bytes to input bytes.
const DECOMPRESSION_RATIO_MAX: usize = 16;

const FOOTER_BYTES: usize = 10;

const CHECKSUM: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

/// Appends a payload's footer: version and checksum.
pub fn append_footer(payload: &mut Vec<u8>, version: u16) {
    payload.extend_from_slice(&version.to_le_bytes());
    payload.extend_from_slice(&CHECKSUM.checksum(payload).to_le_bytes());
}

/// The lowest version that supports a payload's value type.
pub fn min_version_for_payload(payload: &[u8]) -> u16 {
    match payload.first().copied() {
        Some(write::STREAM_LISTPACKS_2) => FUNCTIONS_VERSION,
        Some(write::STREAM_LISTPACKS_3) => ACTIVE_TIME_VERSION,
        Some(write::HASH_METADATA) => EXPIRING_FIELDS_VERSION,
        Some(write::STREAM_LISTPACKS_4) => STREAM_IDEMPOTENCY_VERSION,
        Some(write::STREAM_LISTPACKS_5) => STREAM_NACK_VERSION,
        _ => BASE_VERSION,
    }
}

/// The RDB version to put in the footer of a payload whose content was read from a file of this dialect.
pub fn payload_version_for_dialect(content: &[u8], dialect: RdbDialect) -> u16 {
    // Type numbers above 21 mean different types in Redis and Valkey.
    let is_dialect_specific = content.first().is_some_and(|kind| *kind > 21);
    match dialect {
        RdbDialect::Redis if is_dialect_specific => REDIS_VERSION_MAX,
        RdbDialect::Valkey if is_dialect_specific => VALKEY_VERSION_MIN,
        _ => BASE_VERSION,
    }
}

/// Checks a payload's footer and returns its content and dialect. `None` if it is corrupt or its version is unknown.
pub fn strip_footer(payload: &[u8]) -> Option<(&[u8], RdbDialect)> {
    let (content, footer) = payload.split_at_checked(payload.len().checked_sub(FOOTER_BYTES)?)?;
    let (version, checksum) = footer.split_first_chunk()?;
    let dialect = RdbDialect::from_version(u16::from_le_bytes(*version))?;
    let checked = &payload[..payload.len() - checksum.len()];
    // As in Redis, 0 means that no checksum was computed.
    let is_intact = checksum == [0; 8] || CHECKSUM.checksum(checked).to_le_bytes() == checksum;
    is_intact.then_some((content, dialect))
}
