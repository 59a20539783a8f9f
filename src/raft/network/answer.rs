//! The first byte of the answer to a call between nodes, for the two outcomes that every kind of call has.

use bytes::{BufMut, Bytes, BytesMut};

/// Success; the result follows.
pub const DONE: u8 = 0;

/// Failure; the reason follows as text.
pub const TEXT: u8 = 3;

/// A successful answer without a result.
pub fn ok() -> Bytes {
    Bytes::from_static(&[DONE])
}

/// The result in a successful answer.
pub fn done(answer: &[u8]) -> Option<&[u8]> {
    answer.strip_prefix(&[DONE])
}

/// A failure with its reason.
pub fn text(why: &str) -> Bytes {
    let mut answer = BytesMut::with_capacity(1 + why.len());
    answer.put_u8(TEXT);
    answer.put_slice(why.as_bytes());
    answer.freeze()
}

/// The reason in a failure.
pub fn text_of(answer: &[u8]) -> Option<String> {
    let why = answer.strip_prefix(&[TEXT])?;
    Some(String::from_utf8_lossy(why).into_owned())
}
