//! RESP2 and RESP3: requests and replies, to and from bytes. No I/O, no clock.
//!
//! Invariants
//! - A request's arguments are slices of the buffer it was read into; nothing is copied.
//! - The decoder never looks at a byte twice: an incomplete request is resumed where it broke off.
//! - What a client claims (`*1000000`, `$536870912`) reserves no memory; only bytes that came do.
//! - Malformed input is a [`ProtocolError`] with Redis' text, never a panic.
//! - What a server claims of a reply's length reserves no memory either, and nesting is bounded.

mod args;
mod decode;
mod encode;
mod number;
pub mod owned;
mod parse;
mod reply;

pub use args::{Args, OwnedArgs, Span};
pub use decode::{Decoded, Decoder, ProtocolError};
pub use encode::{
    Protocol, encode, encode_array_header, encode_bulk, encode_bulk_header, encode_command,
    encode_error, encode_int,
};
pub use number::{format_double, parse_double, parse_int};
pub use parse::{Token, parse, reply_bytes, reply_line};
pub use reply::{Error, Reply};
