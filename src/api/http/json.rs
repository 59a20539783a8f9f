//! Lossless conversion of RESP replies to JSON.
//!
//! | RESP | JSON |
//! |---|---|
//! | a UTF-8 string | a string |
//! | a binary string | `{"base64": ".."}` |
//! | a map | an object, or an array of pairs if a key is binary or repeated or if the only key is `base64` |
//! | a non-finite double | `"inf"`, `"-inf"`, `"nan"` |

use std::collections::HashSet;
use std::sync::LazyLock;

use base64::Engine;
use base64::engine::Simd;
use base64::engine::general_purpose::PAD;
use hyper::body::Bytes;
use serde::Serialize;
use serde_json::{Value, json};

use crate::base::limits::REPLY_DEPTH_MAX;
use crate::net::resp::{Token, format_double, parse_int, parse_reply_double, reply_len};

use super::escape::{is_plain_ascii, needs_escapes, push_escaped};

const BASE64_KEY: &str = "base64";

static BASE64: LazyLock<Simd> = LazyLock::new(|| Simd::standard(PAD));

/// A JSON text. It refers to the long values that need no escapes, instead of holding a copy.
#[derive(Default)]
pub struct JsonText {
    pub bytes: Vec<u8>,
    /// Those values, each with its offset in `bytes`.
    shared: Vec<(usize, Bytes)>,
}

impl JsonText {
    pub fn push_value(&mut self, value: &(impl Serialize + ?Sized)) {
        serde_json::to_writer(&mut self.bytes, value).expect("JSON values and a Vec cannot fail");
    }

    pub fn push_shared(&mut self, value: Bytes) {
        self.push_string(&value, |text| {
            text.shared.push((text.bytes.len(), value.clone()));
        });
    }

    #[inline]
    fn push_bytes(&mut self, bytes: &[u8]) {
        self.push_string(bytes, |text| text.bytes.extend_from_slice(bytes));
    }

    /// `push_unchanged` is called between the quotation marks if `bytes` is text that needs no escapes.
    #[inline]
    fn push_string(&mut self, bytes: &[u8], push_unchanged: impl FnOnce(&mut JsonText)) {
        if !is_plain_ascii(bytes) {
            match simdutf8::compat::from_utf8(bytes) {
                Err(_) => return self.push_binary(bytes),
                Ok(text) if needs_escapes(text) => return push_escaped(&mut self.bytes, text),
                Ok(_) => {}
            }
        }
        self.bytes.push(b'"');
        push_unchanged(self);
        self.bytes.push(b'"');
    }

    fn push_binary(&mut self, bytes: &[u8]) {
        let (out, length) = (&mut self.bytes, bytes.len().div_ceil(3) * 4);
        // With room for the end of the response.
        out.reserve(length + 64);
        out.extend(
            ["{\"", BASE64_KEY, "\":\""]
                .into_iter()
                .flat_map(str::bytes),
        );
        // In steps, so that the zeros are still in the cache when they are overwritten.
        for step in bytes.chunks(3 * 1024) {
            let start = out.len();
            out.resize(start + step.len().div_ceil(3) * 4, 0);
            (BASE64.encode_slice(step, &mut out[start..])).expect("the length is exact");
        }
        out.extend_from_slice(b"\"}");
    }

    /// The text in order.
    pub fn into_parts(self) -> Vec<Bytes> {
        let (mut rest, mut start) = (Bytes::from(self.bytes), 0);
        let mut parts = Vec::with_capacity(2 * self.shared.len() + 1);
        for (offset, value) in self.shared {
            parts.extend([rest.split_to(offset - start), value]);
            start = offset;
        }
        parts.push(rest);
        parts
    }
}

/// Takes the first RESP3 reply off `rest`, and appends it as JSON. `None` if it is malformed or nested too deeply.
pub fn write_reply(out: &mut JsonText, rest: &mut &[u8]) -> Option<()> {
    write_nested(out, rest, REPLY_DEPTH_MAX)
}

fn write_nested(out: &mut JsonText, rest: &mut &[u8], depth: usize) -> Option<()> {
    match Token::take(rest)? {
        Token::Null | Token::NullBulk | Token::NullArray => out.bytes.extend_from_slice(b"null"),
        Token::Status(text) => out.push_bytes(String::from_utf8_lossy(text).as_bytes()),
        Token::Error(text) => out.push_value(&json!({ "error": String::from_utf8_lossy(text) })),
        Token::Bool(value) => out.push_value(&value),
        Token::Int(text) => out.push_value(&parse_int(text)?),
        Token::Double(text) => match parse_reply_double(text)? {
            value if value.is_finite() => out.push_value(&value),
            value => out.push_value(&format_double(value)),
        },
        Token::Bulk(bytes) | Token::BigNumber(bytes) => out.push_bytes(bytes),
        Token::Verbatim(text) => out.push_bytes(text.get(4..)?),
        Token::Array(count) | Token::Push(count) | Token::Set(count) => {
            write_list(out, *b"[]", count, |out| {
                write_nested(out, rest, depth.checked_sub(1)?)
            })?;
        }
        Token::Map(count) if has_plain_names(rest, count) => {
            write_list(out, *b"{}", count, |out| {
                write_nested(out, rest, depth.checked_sub(1)?)?;
                out.bytes.push(b':');
                write_nested(out, rest, depth - 1)
            })?;
        }
        Token::Map(count) => write_list(out, *b"[]", count, |out| {
            write_list(out, *b"[]", 2, |out| {
                write_nested(out, rest, depth.checked_sub(1)?)
            })
        })?,
        Token::Unknown => return None,
    }
    Some(())
}

/// Appends `count` items, separated by commas, between two brackets.
pub fn write_list(
    out: &mut JsonText,
    [open, close]: [u8; 2],
    count: usize,
    mut write_item: impl FnMut(&mut JsonText) -> Option<()>,
) -> Option<()> {
    out.bytes.push(open);
    for index in 0..count {
        if index > 0 {
            out.bytes.push(b',');
        }
        write_item(out)?;
    }
    out.bytes.push(close);
    Some(())
}

/// Whether the `count` pairs in `rest` can become a JSON object.
fn has_plain_names(mut rest: &[u8], count: usize) -> bool {
    let mut names = HashSet::with_capacity(count.min(rest.len()));
    let mut take_name = || {
        let (Token::Bulk(name) | Token::Status(name)) = Token::take(&mut rest)? else {
            return None;
        };
        rest = &rest[reply_len(rest)?..];
        str::from_utf8(name).ok()
    };
    (0..count).all(|_| {
        take_name().is_some_and(|name| (count > 1 || name != BASE64_KEY) && names.insert(name))
    })
}

/// Converts bytes to a JSON string, or to a base64 object if they are not UTF-8.
pub fn from_bytes(bytes: Vec<u8>) -> Value {
    match String::from_utf8(bytes) {
        Ok(text) => Value::String(text),
        Err(error) => json!({ BASE64_KEY: BASE64.encode(error.as_bytes()) }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: JsonText) -> Value {
        serde_json::from_slice(&text.into_parts().concat()).unwrap()
    }

    #[test]
    fn replies_convert_to_unambiguous_json() {
        for (mut reply, expected) in [
            (&b"_\r\n"[..], json!(null)),
            (b"+OK\r\n", json!("OK")),
            (b"$2\r\n\xff\0\r\n", json!({ "base64": "/wA=" })),
            ("$5\r\ngr\u{fc}n\r\n".as_bytes(), json!("gr\u{fc}n")),
            (b",1.5\r\n", json!(1.5)),
            (b",-inf\r\n", json!("-inf")),
            (b",nan\r\n", json!("nan")),
            (b"~1\r\n#t\r\n", json!([true])),
            (b"%2\r\n+b\r\n:1\r\n+a\r\n:1\r\n", json!({ "a": 1, "b": 1 })),
            (b"%1\r\n+base64\r\n:1\r\n", json!([["base64", 1]])),
            (
                b"%2\r\n+a\r\n:1\r\n+a\r\n:1\r\n",
                json!([["a", 1], ["a", 1]]),
            ),
            (
                b"%1\r\n$1\r\n\xff\r\n:1\r\n",
                json!([[{ "base64": "/w==" }, 1]]),
            ),
        ] {
            let mut out = JsonText::default();
            assert_eq!(write_reply(&mut out, &mut reply), Some(()));
            assert_eq!(parsed(out), expected);
        }
    }

    #[test]
    fn long_binary_data_is_encoded_across_the_steps() {
        for length in (3070..3076).chain([6144, 10_000]) {
            let bytes = Vec::from_iter((0..=255).rev().cycle().take(length));
            let mut out = JsonText::default();
            out.push_bytes(&bytes);
            assert_eq!(parsed(out), from_bytes(bytes));
        }
    }

    #[test]
    fn shared_values_without_escapes_are_not_copied() {
        let long = |end: &[u8]| [&[b'x'; 3000][..], end].concat();
        let values = [
            &b""[..],
            b"\"",
            b"\n",
            "\u{fc}".as_bytes(),
            b"\xff",
            b"\xc3",
        ]
        .map(long);
        let (mut out, mut rest) = (JsonText::default(), values.iter());
        write_list(&mut out, *b"[]", values.len(), |out| {
            out.push_shared(rest.next()?.clone().into());
            Some(())
        });
        assert_eq!(out.shared.len(), 2);
        assert_eq!(parsed(out), json!(values.map(from_bytes)));
    }
}
