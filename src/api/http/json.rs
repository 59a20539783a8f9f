//! Lossless conversion of RESP replies to JSON, and of JSON values to command arguments.
//!
//! | RESP | JSON |
//! |---|---|
//! | a UTF-8 string | a string |
//! | a binary string | `{"base64": ".."}` |
//! | a map | an object, or an array of pairs if a key is binary or repeated or if the only key is `base64` |
//! | a non-finite double | `"inf"`, `"-inf"`, `"nan"` |

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Number, Value, json};

use crate::api::embed::Reply;
use crate::net::resp::format_double;

const BASE64_KEY: &str = "base64";

pub fn from_reply(reply: Reply) -> Value {
    match reply {
        Reply::Nil => Value::Null,
        Reply::Status(text) => Value::String(text),
        Reply::Bool(value) => Value::Bool(value),
        Reply::Int(value) => value.into(),
        Reply::Double(value) => match Number::from_f64(value) {
            Some(number) => Value::Number(number),
            None => Value::String(format_double(value)),
        },
        Reply::Bytes(bytes) => from_bytes(bytes),
        Reply::Array(items) | Reply::Set(items) => items.into_iter().map(from_reply).collect(),
        Reply::Map(pairs) => from_map(pairs),
        Reply::Error(text) => json!({ "error": text }),
    }
}

/// Converts bytes to a JSON string, or to a base64 object if they are not UTF-8.
pub fn from_bytes(bytes: Vec<u8>) -> Value {
    match String::from_utf8(bytes) {
        Ok(text) => Value::String(text),
        Err(error) => json!({ BASE64_KEY: STANDARD.encode(error.as_bytes()) }),
    }
}

fn from_map(pairs: Vec<(Reply, Reply)>) -> Value {
    let names = pairs.iter().map(|(name, _)| name.as_str());
    let is_plain = names.clone().all(|name| name.is_some()) && !names.eq([Some(BASE64_KEY)]);
    let pairs = pairs
        .into_iter()
        .map(|(name, value)| (from_reply(name), from_reply(value)));
    let pairs: Vec<(Value, Value)> = pairs.collect();
    if is_plain {
        let named = pairs.iter().map(|(name, value)| {
            let name = name.as_str().unwrap_or_default().to_string();
            (name, value.clone())
        });
        let object: Map<String, Value> = named.collect();
        if object.len() == pairs.len() {
            return Value::Object(object);
        }
    }
    pairs
        .into_iter()
        .map(|(name, value)| json!([name, value]))
        .collect()
}

/// Iterates over the raw number literals of a valid JSON text, except those inside objects. Numeric command arguments
/// are taken from these literals, because a parsed [`Number`] loses precision beyond 64 bits.
pub struct NumberLiterals<'j>(pub &'j [u8]);

impl<'j> Iterator for NumberLiterals<'j> {
    type Item = &'j [u8];

    fn next(&mut self) -> Option<&'j [u8]> {
        let (text, mut offset) = (self.0, 0);
        let (mut in_string, mut objects) = (false, 0usize);
        loop {
            match *text.get(offset)? {
                b'"' => in_string = !in_string,
                b'\\' => offset += 1,
                _ if in_string => {}
                b'{' => objects += 1,
                b'}' => objects = objects.saturating_sub(1),
                b'-' | b'0'..=b'9' if objects == 0 => break,
                _ => {}
            }
            offset += 1;
        }
        let in_number = |byte: &&u8| byte.is_ascii_digit() || b"+-.eE".contains(byte);
        let length = text[offset..].iter().take_while(in_number).count();
        let (number, rest) = text[offset..].split_at(length);
        self.0 = rest;
        Some(number)
    }
}

/// Converts a string, a number or `{"base64": ".."}` to a command argument. For a number, takes the next literal from
/// `numbers`.
///
/// # Errors
/// The value has another type, or invalid base64.
pub fn to_argument(
    value: &Value,
    numbers: &mut NumberLiterals<'_>,
) -> Result<Vec<u8>, &'static str> {
    const INVALID: &str = "should be a string, a number, or {\"base64\": \"..\"}";
    match value {
        Value::String(text) => Ok(text.as_bytes().to_vec()),
        Value::Number(_) => numbers.next().map(<[u8]>::to_vec).ok_or(INVALID),
        Value::Object(object) if object.len() == 1 => {
            let encoded = object
                .get(BASE64_KEY)
                .and_then(Value::as_str)
                .ok_or(INVALID)?;
            let invalid = |_| "has invalid base64";
            STANDARD.decode(encoded).map_err(invalid)
        }
        _ => Err(INVALID),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_convert_to_unambiguous_json() {
        let bytes = |text: &[u8]| Reply::Bytes(text.to_vec());
        let pair = |name: &[u8]| (bytes(name), Reply::Int(1));
        for (reply, expected) in [
            (Reply::Nil, json!(null)),
            (Reply::Status("OK".into()), json!("OK")),
            (bytes(b"\xff\0"), json!({ "base64": "/wA=" })),
            (bytes("gr\u{fc}n".as_bytes()), json!("gr\u{fc}n")),
            (Reply::Double(1.5), json!(1.5)),
            (Reply::Double(f64::NEG_INFINITY), json!("-inf")),
            (Reply::Set(vec![Reply::Bool(true)]), json!([true])),
            (
                Reply::Map(vec![pair(b"b"), pair(b"a")]),
                json!({ "a": 1, "b": 1 }),
            ),
            (Reply::Map(vec![pair(b"base64")]), json!([["base64", 1]])),
            (
                Reply::Map(vec![pair(b"a"), pair(b"a")]),
                json!([["a", 1], ["a", 1]]),
            ),
            (
                Reply::Map(vec![pair(b"\xff")]),
                json!([[{ "base64": "/w==" }, 1]]),
            ),
        ] {
            assert_eq!(from_reply(reply), expected);
        }
    }

    #[test]
    fn json_arguments_convert_to_bytes() {
        let read = |text: &str| {
            to_argument(
                &serde_json::from_str(text).unwrap(),
                &mut NumberLiterals(text.as_bytes()),
            )
        };
        assert_eq!(read("\"a\\u0000b\""), Ok(b"a\0b".to_vec()));
        assert_eq!(read("-17"), Ok(b"-17".to_vec()));
        assert_eq!(read("2.5"), Ok(b"2.5".to_vec()));
        assert_eq!(read("{\"base64\":\"/wA=\"}"), Ok(b"\xff\0".to_vec()));
        for invalid in [
            "null",
            "true",
            "[]",
            "{}",
            "{\"base64\":1}",
            "{\"base64\":\"?\"}",
        ] {
            assert!(read(invalid).is_err(), "{invalid}");
        }
    }
}
