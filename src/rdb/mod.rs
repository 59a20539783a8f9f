//! Redis' own format: that of its RDB files, of what `DUMP` and `FUNCTION DUMP` give, and of what it sends to
//! a replica that begins.
//!
//! A payload, which `RESTORE` takes, is a value's content with a footer:
//!
//! | bytes | meaning |
//! |---|---|
//! | 1 | kind (`types.rs`) |
//! | .. | content |
//! | 2 | version of the format, little-endian |
//! | 8 | CRC-64 of all before, little-endian |
//!
//! A file (`file.rs`) is its magic and version, then keys with their values and what is known of them, and a
//! CRC-64 of all before. It is read from any [`std::io::Read`].
//!
//! What is read: every version of Redis up to 8.12 ([`REDIS_VERSION_MAX`]) and of Valkey up to 9.2
//! ([`VALKEY_VERSION_MAX`]). From version 12 on the two give the same numbers to different kinds. What is
//! written depends on who is to load it (`receiver.rs`); `convert.rs` rewrites a file for another receiver.
//!
//! Invariants
//! - Whatever bytes come, an error says where they go wrong, and no more memory is taken than they account
//!   for: at most `INFLATION_MAX` times their length besides [`crate::limits::BULK_BYTES_MAX`].
//! - A value that this build cannot hold (a module's) is skipped and named, never half taken. An application's own
//!   is written as a module's (`custom.rs`).
//!
//! Not done here: what is done with keys and values (`command/`, `tools/`).

mod active_times;
mod annotate;
mod convert;
mod custom;
pub mod file;
#[cfg(test)]
mod file_tests;
mod lzf;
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

pub use annotate::{AUX_VERSION, Annotator};
pub use convert::Converter;
pub use custom::custom_load_error;
pub use file::{Entry, FileReader, Item, SkippedEntry};
pub use reader::{Reader, put_length, put_string};
pub use receiver::{Loss, Receiver};
pub use source::RdbError;
pub use types::Dialect;
pub use value::{read_value, read_value_with_rules};
pub use write::{RdbFormat, write_value};
pub use writer::FileWriter;

/// The newest versions that are read: of Redis 8.12, and of Valkey 9.2.
pub const REDIS_VERSION_MAX: u16 = 17;
pub const VALKEY_VERSION_MAX: u16 = 81;

/// Valkey's versions begin here.
const VALKEY_VERSION_MIN: u16 = 80;

/// The version of values: that of Redis 5.
pub const BASE_VERSION: u16 = 9;

/// The version of functions: that of Redis 7.0.
pub const FUNCTIONS_VERSION: u16 = 10;

/// The version of a stream with its consumers' active times: that of Redis 7.2.
const ACTIVE_TIME_VERSION: u16 = 11;

/// The version of a hash with fields that expire: that of Redis 7.4.
const EXPIRING_FIELDS_VERSION: u16 = 12;

/// The version of a stream with idempotent producers: that of Redis 8.6.
const IDEMPOTENT_VERSION: u16 = 13;

/// The version of a stream with released entries: that of Redis 8.8.
const FULL_STREAM_VERSION: u16 = 14;

/// How many times as long compressed strings may be once they are not.
const INFLATION_MAX: usize = 16;

const FOOTER_BYTES: usize = 10;

const CHECKSUM: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

/// Ends a payload.
pub fn seal(payload: &mut Vec<u8>, version: u16) {
    payload.extend_from_slice(&version.to_le_bytes());
    payload.extend_from_slice(&CHECKSUM.checksum(payload).to_le_bytes());
}

/// The lowest version that has a payload's kind.
pub fn version_of(payload: &[u8]) -> u16 {
    match payload.first().copied() {
        Some(write::COUNTED_STREAM) => FUNCTIONS_VERSION,
        Some(write::EXACT_STREAM) => ACTIVE_TIME_VERSION,
        Some(write::HASH_METADATA) => EXPIRING_FIELDS_VERSION,
        Some(write::IDEMPOTENT_STREAM) => IDEMPOTENT_VERSION,
        Some(write::FULL_STREAM) => FULL_STREAM_VERSION,
        _ => BASE_VERSION,
    }
}

/// The version of a payload whose content came out of a file.
pub fn version_for(content: &[u8], dialect: Dialect) -> u16 {
    // From here on, the two mean different kinds by the same numbers.
    let is_dialect_specific = content.first().is_some_and(|kind| *kind > 21);
    match dialect {
        Dialect::Redis if is_dialect_specific => REDIS_VERSION_MAX,
        Dialect::Valkey if is_dialect_specific => VALKEY_VERSION_MIN,
        _ => BASE_VERSION,
    }
}

/// A payload's content, and whose it is. `None` where it is damaged, or of a version that is not known.
pub fn unseal(payload: &[u8]) -> Option<(&[u8], Dialect)> {
    let (content, footer) = payload.split_at_checked(payload.len().checked_sub(FOOTER_BYTES)?)?;
    let (version, checksum) = footer.split_first_chunk()?;
    let dialect = Dialect::of(u16::from_le_bytes(*version))?;
    let checked = &payload[..payload.len() - checksum.len()];
    // As in Redis, 0 stands for one that was not taken.
    let is_intact = checksum == [0; 8] || CHECKSUM.checksum(checked).to_le_bytes() == checksum;
    is_intact.then_some((content, dialect))
}
