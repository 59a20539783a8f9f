//! The sizes of requests and replies in RESP2, computed without encoding them.

use super::args::Args;
use super::reply::Reply;

/// How long a command ran, if it was timed, and how large its reply is.
#[derive(Debug, Clone, Copy, Default)]
pub struct CommandCost {
    pub elapsed_ns: Option<u64>,
    pub reply_bytes: usize,
}

/// The size of a line such as `$12\r\n`.
#[inline]
fn header_bytes(number: u64) -> usize {
    // Short lengths are the common case on the request path.
    match number {
        0..10 => 4,
        10..100 => 5,
        _ => 4 + number.ilog10() as usize,
    }
}

#[inline]
fn bulk_bytes(length: usize) -> usize {
    header_bytes(length as u64) + length + 2
}

/// The size of the request for the command `name`. O(arguments).
pub fn request_bytes(name: &[u8], args: Args<'_>) -> usize {
    let words = std::iter::once(name).chain(args.iter_from(1));
    header_bytes(args.len() as u64) + words.map(|word| bulk_bytes(word.len())).sum::<usize>()
}

/// An upper bound of [`request_bytes`], for `count` arguments that take `bytes` in any other encoding.
#[inline]
pub fn request_bytes_bound(bytes: usize, count: usize) -> usize {
    bytes + 16 * count + 128
}

impl Reply<'_> {
    /// The size of the reply in RESP2. O(elements).
    #[inline]
    pub fn encoded_bytes(&self) -> usize {
        match self {
            Reply::Bulk(bytes) => bulk_bytes(bytes.len()),
            Reply::Ok | Reply::Null | Reply::NullArray => 5,
            Reply::Int(value) => header_bytes(value.unsigned_abs()) + usize::from(*value < 0),
            other => other.encoded_bytes_slow_path(),
        }
    }

    fn encoded_bytes_slow_path(&self) -> usize {
        match self {
            Reply::Bulk(_) | Reply::Ok | Reply::Null | Reply::NullArray | Reply::Int(_) => {
                self.encoded_bytes()
            }
            Reply::Shared(bytes) => bulk_bytes(bytes.len()),
            Reply::Verbatim(text) => bulk_bytes(text.len()),
            Reply::Simple(text) => text.len() + 3,
            Reply::Error(error) => error.0.len() + 3,
            Reply::BulkInt(value) => bulk_bytes(Reply::Int(*value).encoded_bytes() - 3),
            Reply::Double(_) => DOUBLE_BYTES,
            Reply::Bool(_) => 4,
            Reply::Raw(bytes) => bytes.len(),
            Reply::Array(items) | Reply::Set(items) | Reply::Map(items) | Reply::Push(items) => {
                header_bytes(items.len() as u64)
                    + items.iter().map(Reply::encoded_bytes).sum::<usize>()
            }
        }
    }
}

/// What a floating-point number counts as. Formatting it would cost as much as encoding it.
const DOUBLE_BYTES: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::resp::{Error, OwnedArgs, Protocol, encode, encode_command};

    #[test]
    fn sizes_equal_those_of_the_encoding() {
        let mut replies = vec![
            Reply::Ok,
            Reply::Null,
            Reply::Simple("PONG"),
            Reply::Error(Error::SYNTAX),
        ];
        for number in [0, 9, 10, 99, 100, 12_345, -1, i64::MIN] {
            let bulk = Reply::bulk_owned(vec![b'x'; number.max(0) as usize]);
            replies.extend([Reply::Int(number), Reply::BulkInt(number), bulk]);
        }
        replies.push(Reply::Map(replies.clone()));
        for reply in replies {
            let mut encoded = Vec::new();
            encode(&reply, Protocol::Resp2, &mut encoded);
            assert_eq!(reply.encoded_bytes(), encoded.len(), "{reply:?}");
        }
        let (words, mut encoded) = (["set", "", "a value of some length"], Vec::new());
        encode_command(&words, &mut encoded);
        assert_eq!(
            request_bytes(b"set", OwnedArgs::new(words).args()),
            encoded.len()
        );
    }
}
