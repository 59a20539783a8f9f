//! Encodes and decodes RESP2 and RESP3 requests and replies. This module does no I/O and reads no clock.
//!
//! Invariants
//! - A request's arguments are slices of the buffer it was read into; nothing is copied.
//! - The decoder never scans a byte twice: it resumes an incomplete request where it stopped.
//! - Declared lengths (`*1000000`, `$536870912`) reserve no memory; only received bytes do.
//! - Malformed input is a [`ProtocolError`] with Redis' text, never a panic.
//! - A reply's declared length reserves no memory either, and nesting is bounded.

mod args;
mod decode;
mod encode;
mod failure;
mod hex_float;
mod number;
pub mod owned;
mod parse;
mod reply;
mod size;
mod translate;

pub use args::{Args, OwnedArgs, Span};
pub use decode::{Decoded, Decoder, ProtocolError, split_inline};
pub use encode::{
    Protocol, encode, encode_array_header, encode_bulk, encode_bulk_header, encode_command,
    encode_error, encode_int,
};
pub use failure::{
    Failure, decode_unavailable, encode_unavailable, into_result, is_tagged, remove_tags,
};
pub use hex_float::HexFloat;
pub use number::{GARBLED_NAN, format_double, parse_double, parse_int, parse_reply_double};
pub use parse::{Token, is_null_reply, parse, parse_first_line, reply_len};
pub use reply::{Error, Reply};
pub use size::{CommandCost, request_bytes, request_bytes_bound};
pub use translate::translate;
