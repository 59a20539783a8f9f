//! A *receipt*: the string value in which `WITH ONCE` records that a request has run, and its reply.
//!
//! | bytes | meaning |
//! |---|---|
//! | 5 | `0xFF`, then `once` |
//! | 1 | format version: 1 |
//! | 1 | RESP version of the reply, 2 or 3; 0 if the reply was too large to store |
//! | 16 | the request's fingerprint |
//! | .. | the reply, encoded in RESP |

use crate::net::resp::{Protocol, reply_len};

const MAGIC: &[u8] = b"\xFFonce";
const FORMAT_VERSION: u8 = 1;

/// A hash of a request and its user, which tells a retry from another request with the same receipt key.
pub type Fingerprint = [u8; 16];

/// A decoded receipt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Receipt<'a> {
    pub fingerprint: Fingerprint,
    /// The encoded reply and its protocol; `None` if it was too large to store.
    pub reply: Option<(Protocol, &'a [u8])>,
}

impl<'a> Receipt<'a> {
    /// Whether a string starts like a receipt. O(1).
    #[inline]
    pub fn has_magic(bytes: &[u8]) -> bool {
        bytes.starts_with(MAGIC)
    }

    pub fn to_bytes(self) -> Vec<u8> {
        let (protocol, reply) = match self.reply {
            Some((Protocol::Resp2, reply)) => (2, reply),
            Some((Protocol::Resp3, reply)) => (3, reply),
            None => (0, &[][..]),
        };
        [MAGIC, &[FORMAT_VERSION, protocol], &self.fingerprint, reply].concat()
    }

    /// Decodes a string value; `None` if it is not a receipt. Clients can edit the string, so this checks that it holds
    /// exactly one reply: anything else would put a connection's replies out of step with its requests.
    pub fn from_bytes(bytes: &'a [u8]) -> Option<Receipt<'a>> {
        let ([version, protocol], rest) = bytes.strip_prefix(MAGIC)?.split_first_chunk()?;
        let (fingerprint, reply) = rest.split_first_chunk()?;
        let is_one_reply = reply_len(reply) == Some(reply.len()) && !reply.starts_with(b">");
        let reply = match (*version, *protocol) {
            (FORMAT_VERSION, 0) if reply.is_empty() => None,
            (FORMAT_VERSION, 2) if is_one_reply => Some((Protocol::Resp2, reply)),
            (FORMAT_VERSION, 3) if is_one_reply => Some((Protocol::Resp3, reply)),
            _ => return None,
        };
        Some(Receipt {
            fingerprint: *fingerprint,
            reply,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn receipt_layout_is_fixed_and_edited_receipts_are_rejected() {
        let receipt = |reply| Receipt {
            fingerprint: *b"0123456789abcdef",
            reply,
        };
        let stored = receipt(Some((Protocol::Resp3, &b"*1\r\n:7\r\n"[..])));
        let bytes = stored.to_bytes();
        assert_eq!(bytes, b"\xFFonce\x01\x030123456789abcdef*1\r\n:7\r\n");
        assert_eq!(Receipt::from_bytes(&bytes), Some(stored));
        let without_reply = receipt(None).to_bytes();
        assert_eq!(Receipt::from_bytes(&without_reply), Some(receipt(None)));
        for length in 0..bytes.len() {
            assert_eq!(Receipt::from_bytes(&bytes[..length]), None, "{length}");
        }
        for reply in [&b":1\r\n:2\r\n"[..], b">1\r\n:1\r\n"] {
            let edited = receipt(Some((Protocol::Resp3, reply))).to_bytes();
            assert_eq!(Receipt::from_bytes(&edited), None);
        }
    }
}
