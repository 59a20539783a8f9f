//! Limits of JSON documents and paths. Those that refuse a command decide the results of log entries, so changing one
//! needs a new cluster version.

/// The deepest nesting of arrays and objects, as in Redis. It bounds all recursion over a document.
pub const JSON_DEPTH_MAX: usize = 128;

/// The largest document in its packed encoding, which is about as long as its text. Strings have the same limit.
pub const JSON_DOCUMENT_BYTES_MAX: usize = 512 * 1024 * 1024;

/// A command that adds more than this to a document is refused if the document would not fit the lowest `maxmemory`. A
/// path can put one value in many places, so the request's size says little.
pub const JSON_UNCHECKED_GROWTH_BYTES: usize = 1024 * 1024;

/// The longest text of a document, which an RDB file may hold. An escape takes six bytes for one.
pub const JSON_TEXT_BYTES_MAX: usize = 6 * JSON_DOCUMENT_BYTES_MAX;

/// The longest text into which a document in CBOR is converted. `RESTORE` allocates it on every replica.
pub const JSON_CBOR_TEXT_BYTES_MAX: usize = 2 * JSON_DOCUMENT_BYTES_MAX;

/// Imports send a larger document in pieces of this packed size, whose text always fits in one argument.
pub const JSON_PIECE_BYTES: usize = 64 * 1024 * 1024;
const _: () = assert!(6 * JSON_PIECE_BYTES < super::BULK_BYTES_MAX);

/// The most text that a command returns for one key. A path can select a value many times, and `INDENT` multiplies.
pub const JSON_REPLY_BYTES_MAX: usize = 1024 * 1024 * 1024;

/// The longest path. Parsing it takes about a millisecond.
pub const JSON_PATH_BYTES_MAX: usize = 64 * 1024;

/// The deepest nesting of filters, parentheses and function calls in a path, which bounds the parser's recursion.
pub const JSON_PATH_NESTING_MAX: usize = 32;

/// The most values that a command's paths may select in one document, which bounds the memory for its reply or edits.
pub const JSON_MATCHES_MAX: usize = 4_000_000;

/// The steps that a command's paths may take in one document: this many, plus [`JSON_STEPS_PER_BYTE`] for each of its
/// bytes. A step stands for about 10 ns. So a few passes over any document fit, and quadratic work does not.
pub const JSON_STEPS_BASE: u64 = 10_000_000;
pub const JSON_STEPS_PER_BYTE: u64 = 4;

/// The steps for reaching a value to edit that do not count towards that limit. A small number has too few bytes to
/// pay for its own edit.
pub const JSON_STEPS_PER_EDIT: u64 = 128;

/// The triples of `JSON.MSET` divide [`JSON_STEPS_BASE`], down to this many for each. A key of `JSON.MGET` always gets
/// this many, because each shard sees only its own keys.
pub const JSON_STEPS_BASE_PER_KEY: u64 = 100_000;

/// The largest compiled regular expression in a filter.
pub const JSON_REGEX_BYTES_MAX: usize = 128 * 1024;

/// A document, array or object of up to this size is packed into one allocation, which lookups scan and edits copy.
pub const JSON_PACKED_BYTES_MAX: usize = 4096;

/// A page of a larger array or object holds at most this many items and, unless it has only one, this many bytes.
pub const JSON_PAGE_ITEMS_MAX: usize = 64;
pub const JSON_PAGE_BYTES_MAX: usize = 768;

/// A slot move buffers a document's edits up to this size, or the document's own if that is larger. Beyond that, it
/// starts the copy again.
pub const JSON_MOVE_EDIT_BYTES_MIN: usize = 16 * 1024 * 1024;
