//! The status byte that starts the response to a non-Raft RPC. `OK` and `ERROR` are common to all such RPCs.

use bytes::{BufMut, Bytes, BytesMut};

/// Success; the result follows.
pub const OK: u8 = 0;

/// Failure; the reason follows as text.
pub const ERROR: u8 = 3;

/// A success response without a result.
pub fn ok() -> Bytes {
    Bytes::from_static(&[OK])
}

/// Returns the result that follows the status byte; `None` unless this is a success response.
pub fn parse_ok(response: &[u8]) -> Option<&[u8]> {
    response.strip_prefix(&[OK])
}

/// An error response with its reason.
pub fn error(reason: &str) -> Bytes {
    let mut response = BytesMut::with_capacity(1 + reason.len());
    response.put_u8(ERROR);
    response.put_slice(reason.as_bytes());
    response.freeze()
}

/// The error response to an RPC that this node does not support.
pub fn unsupported() -> Bytes {
    error("request type not supported by this version")
}

/// Returns the reason that follows the status byte; `None` unless this is an error response.
pub fn parse_error(response: &[u8]) -> Option<String> {
    let reason = response.strip_prefix(&[ERROR])?;
    Some(String::from_utf8_lossy(reason).into_owned())
}
