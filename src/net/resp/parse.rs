//! The RESP reply parser: a tokenizer, and functions that find a reply's length or parse it into an owned `Reply`.

use crate::base::limits::REPLY_DEPTH_MAX;

use super::number::{parse_int, parse_reply_double};
use super::owned::Reply;

/// A scalar, or the header of an aggregate whose elements follow. Numbers are left as text.
#[derive(Debug, Clone, Copy)]
pub enum Token<'b> {
    Status(&'b [u8]),
    Error(&'b [u8]),
    Int(&'b [u8]),
    Double(&'b [u8]),
    BigNumber(&'b [u8]),
    Bool(bool),
    Bulk(&'b [u8]),
    /// A verbatim string, which starts with a three-byte format and a colon.
    Verbatim(&'b [u8]),
    Null,
    NullBulk,
    NullArray,
    Array(usize),
    Push(usize),
    Set(usize),
    /// A map header, with its number of pairs.
    Map(usize),
    /// A line that does not start with a RESP type byte.
    Unknown,
}

/// Whether an encoded reply is a null of either protocol.
pub fn is_null_reply(reply: &[u8]) -> bool {
    matches!(reply, b"*-1\r\n" | b"$-1\r\n" | b"_\r\n")
}

impl<'b> Token<'b> {
    /// The number of replies that follow as this token's elements.
    #[inline]
    pub(super) fn element_count(&self) -> usize {
        match *self {
            Token::Array(count) | Token::Push(count) | Token::Set(count) => count,
            Token::Map(pairs) => pairs.saturating_mul(2),
            _ => 0,
        }
    }

    /// Takes the first token off `rest`. `None` if it is incomplete, or its length is not a number.
    #[inline(always)]
    pub fn take(rest: &mut &'b [u8]) -> Option<Token<'b>> {
        // Short strings are most of the tokens of a large reply.
        let (length, after) = match *rest {
            [b'$', ones @ b'0'..=b'9', b'\r', _, after @ ..] => (ones - b'0', after),
            [
                b'$',
                tens @ b'1'..=b'9',
                ones @ b'0'..=b'9',
                b'\r',
                _,
                after @ ..,
            ] => (10 * (tens - b'0') + (ones - b'0'), after),
            _ => return Token::take_any(rest),
        };
        let (content, after) = after.split_at_checked(length.into())?;
        *rest = after.get(2..)?;
        Some(Token::Bulk(content))
    }

    fn take_any(rest: &mut &'b [u8]) -> Option<Token<'b>> {
        let (kind, text, used) = parse_first_line(rest)?;
        *rest = rest.get(used..)?;
        // Returns `Some(None)` for a negative length, which RESP2 uses for null.
        let length = || Some(usize::try_from(parse_int(text)?).ok());
        let mut string = |token: fn(&'b [u8]) -> Token<'b>| {
            let Some(length) = length()? else {
                return Some(Token::NullBulk);
            };
            let (content, after) = rest.split_at_checked(length)?;
            *rest = after.get(2..)?;
            Some(token(content))
        };
        Some(match kind {
            b'+' => Token::Status(text),
            b'-' => Token::Error(text),
            b':' => Token::Int(text),
            b',' => Token::Double(text),
            b'(' => Token::BigNumber(text),
            b'#' => Token::Bool(text == b"t"),
            b'_' => Token::Null,
            b'$' => string(Token::Bulk)?,
            b'=' => string(Token::Verbatim)?,
            b'*' => length()?.map_or(Token::NullArray, Token::Array),
            b'>' => length()?.map_or(Token::NullArray, Token::Push),
            b'~' => length()?.map_or(Token::NullArray, Token::Set),
            b'%' => length()?.map_or(Token::NullArray, Token::Map),
            _ => Token::Unknown,
        })
    }
}

/// Returns the first line's RESP type byte, the text after that byte, and the line's length including the CRLF.
#[inline]
pub fn parse_first_line(bytes: &[u8]) -> Option<(u8, &[u8], usize)> {
    let (kind, rest) = bytes.split_first()?;
    let end = memchr::memchr(b'\r', rest)?;
    Some((*kind, &rest[..end], end + 3))
}

/// The length of the first reply in `bytes`, if it is complete. O(elements); the nesting depth is not limited.
pub fn reply_len(bytes: &[u8]) -> Option<usize> {
    let (mut rest, mut missing) = (bytes, 1usize);
    while missing > 0 {
        missing = (missing - 1).saturating_add(Token::take(&mut rest)?.element_count());
    }
    Some(bytes.len() - rest.len())
}

/// The first reply or push message in `bytes`. `None` if it is incomplete, malformed or nested too deeply.
pub fn parse(mut bytes: &[u8]) -> Option<Reply> {
    take_reply(&mut bytes, REPLY_DEPTH_MAX)
}

fn take_reply(rest: &mut &[u8], depth: usize) -> Option<Reply> {
    let lossy = |text| String::from_utf8_lossy(text).into_owned();
    let token = Token::take(rest)?;
    // Collecting into an `Option` does not preallocate, so a huge declared count costs no memory.
    let mut item = || take_reply(rest, depth.checked_sub(1)?);
    Some(match token {
        Token::Status(text) => Reply::Status(lossy(text)),
        Token::Error(text) => Reply::Error(lossy(text)),
        Token::Int(text) => Reply::Int(parse_int(text)?),
        Token::Double(text) => Reply::Double(parse_reply_double(text)?),
        Token::Bool(value) => Reply::Bool(value),
        Token::Null | Token::NullBulk | Token::NullArray => Reply::Nil,
        // A RESP3 big number, which a script can return, becomes a string, as in RESP2.
        Token::Bulk(bytes) | Token::BigNumber(bytes) => Reply::Bytes(bytes.to_vec()),
        Token::Verbatim(text) => Reply::Bytes(text.get(4..)?.to_vec()),
        Token::Array(count) | Token::Push(count) => {
            Reply::Array((0..count).map(|_| item()).collect::<Option<_>>()?)
        }
        Token::Set(count) => Reply::Set((0..count).map(|_| item()).collect::<Option<_>>()?),
        Token::Map(count) => Reply::Map(
            (0..count)
                .map(|_| Some((item()?, item()?)))
                .collect::<Option<_>>()?,
        ),
        Token::Unknown => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::resp::{self, Protocol, encode};

    fn encoded(reply: &resp::Reply<'_>, protocol: Protocol) -> Vec<u8> {
        let mut bytes = Vec::new();
        encode(reply, protocol, &mut bytes);
        bytes
    }

    #[test]
    fn encoded_replies_round_trip() {
        use Reply::*;
        let bulk = |text: &str| resp::Reply::bulk_owned(text);
        let value = |text: &str| Bytes(text.into());
        for (reply, expected) in [
            (resp::Reply::Ok, Status("OK".into())),
            (resp::Reply::Simple("PONG"), Status("PONG".into())),
            (resp::Reply::Int(-7), Int(-7)),
            (resp::Reply::BulkInt(70), value("70")),
            (resp::Reply::Double(1.5), Double(1.5)),
            (
                resp::Reply::Double(f64::NEG_INFINITY),
                Double(f64::NEG_INFINITY),
            ),
            (resp::Reply::Bool(true), Bool(true)),
            (resp::Reply::Null, Nil),
            (resp::Reply::NullArray, Nil),
            (bulk("a\r\nb"), value("a\r\nb")),
            (bulk(""), value("")),
            (
                resp::Reply::Verbatim("two\nlines".into()),
                value("two\nlines"),
            ),
            (
                resp::Error::new("ERR no").into(),
                Reply::Error("ERR no".into()),
            ),
            (
                resp::Reply::Array(vec![
                    resp::Reply::Map(vec![bulk("k"), resp::Reply::Int(1)]),
                    resp::Reply::Set(vec![resp::Reply::Null]),
                    resp::Reply::Array(vec![]),
                ]),
                Array(vec![
                    Map(vec![(value("k"), Int(1))]),
                    Set(vec![Nil]),
                    Array(vec![]),
                ]),
            ),
        ] {
            let mut bytes = encoded(&reply, Protocol::Resp3);
            let length = bytes.len();
            for end in 0..length {
                assert_eq!(reply_len(&bytes[..end]), None, "{expected:?} cut at {end}");
                assert_eq!(parse(&bytes[..end]), None, "{expected:?} cut at {end}");
            }
            bytes.extend_from_slice(b":1\r\n");
            assert_eq!(reply_len(&bytes), Some(length), "{expected:?}");
            assert_eq!(parse(&bytes), Some(expected));
        }
        let null = encoded(&resp::Reply::Null, Protocol::Resp2);
        assert_eq!((reply_len(&null), parse(&null)), (Some(5), Some(Nil)));
    }

    #[test]
    fn excessive_nesting_is_rejected() {
        let deep = [&b"*1\r\n".repeat(100_000)[..], b":1\r\n"].concat();
        assert_eq!(reply_len(&deep), Some(deep.len()));
        assert_eq!(parse(&deep), None);
    }

    #[test]
    fn huge_declared_lengths_allocate_no_memory() {
        for kind in ["$", "*", "~", "%"] {
            let huge = format!("{kind}{}\r\n:1\r\n", i64::MAX).into_bytes();
            assert_eq!((reply_len(&huge), parse(&huge)), (None, None), "{kind}");
        }
    }
}
