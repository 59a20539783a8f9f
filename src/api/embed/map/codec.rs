//! Serialization of map keys and values.

use std::error::Error;
use std::io::Cursor;

use serde::Serialize;
use serde::de::DeserializeOwned;

/// An encoding or decoding error.
pub type CodecError = Box<dyn Error + Send + Sync>;

/// The storage format of a [`Map`](super::Map)'s keys and values. It must not change while the map exists.
pub trait Codec: Send + Sync + 'static {
    /// Encodes a value.
    ///
    /// # Errors
    /// The value cannot be serialized.
    fn encode<T: Serialize + ?Sized>(value: &T) -> Result<Vec<u8>, CodecError>;

    /// Decodes a value.
    ///
    /// # Errors
    /// The bytes are not a valid `T`.
    fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError>;

    /// Encodes a key. Two keys must have the same encoding if and only if they are equal. Defaults to
    /// [`Codec::encode`].
    ///
    /// # Errors
    /// The key cannot be serialized.
    fn encode_key<T: Serialize + ?Sized>(key: &T) -> Result<Vec<u8>, CodecError> {
        Self::encode(key)
    }

    /// Decodes a key.
    ///
    /// # Errors
    /// The bytes are not a valid `T`.
    fn decode_key<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
        Self::decode(bytes)
    }
}

/// The default codec: [MessagePack](https://msgpack.org) with named struct fields. Structs can therefore evolve: a new
/// field can have a default (`#[serde(default)]`), and a removed field is skipped when decoding. Lua scripts can read
/// values with `cmsgpack.unpack`.
///
/// String and integer keys are stored as plain text, so that `HGET sessions ada` and `HGET visits 7` find them. A key
/// type that can be both a string and an integer (an untagged enum) needs a custom codec.
#[derive(Debug, Clone, Copy)]
pub struct MessagePack;

impl Codec for MessagePack {
    fn encode<T: Serialize + ?Sized>(value: &T) -> Result<Vec<u8>, CodecError> {
        Ok(rmp_serde::to_vec_named(value)?)
    }

    fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
        let mut reader = rmp_serde::Deserializer::new(Cursor::new(bytes));
        let value = T::deserialize(&mut reader)?;
        // Reject trailing bytes: a value of another type may start with a valid `T`.
        let read = reader.position();
        if read < bytes.len() as u64 {
            return Err(format!("it would end after {read} bytes").into());
        }
        Ok(value)
    }

    fn encode_key<T: Serialize + ?Sized>(key: &T) -> Result<Vec<u8>, CodecError> {
        let packed = Self::encode(key)?;
        if let Ok(text) = rmp_serde::from_slice::<&str>(&packed) {
            return Ok(text.as_bytes().to_vec());
        }
        let digits = rmp_serde::from_slice::<u64>(&packed)
            .map(|number| number.to_string())
            .or_else(|_| rmp_serde::from_slice::<i64>(&packed).map(|number| number.to_string()));
        Ok(digits.map_or(packed, String::into_bytes))
    }

    fn decode_key<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
        // Undo `encode_key`: try each MessagePack value that it stores as this text.
        let from_text = std::str::from_utf8(bytes).ok().and_then(|text| {
            let decode = |packed: Result<Vec<u8>, CodecError>| Self::decode(&packed.ok()?).ok();
            decode(Self::encode(text))
                .or_else(|| {
                    (bytes.len() == 16)
                        .then(|| decode(Ok([&WIDE_INTEGER_HEADER, bytes].concat())))?
                })
                .or_else(|| decode(Self::encode(&text.parse::<u64>().ok()?)))
                .or_else(|| decode(Self::encode(&text.parse::<i64>().ok()?)))
        });
        match from_text {
            Some(key) => Ok(key),
            None if bytes
                .first()
                .copied()
                .is_some_and(is_string_or_integer_marker) =>
            {
                Err("this is text or a number".into())
            }
            None => Self::decode(bytes),
        }
    }
}

/// A 128-bit integer is encoded as 16 bytes after this header. As a key, it loses the header if they are valid UTF-8.
const WIDE_INTEGER_HEADER: [u8; 2] = [0xc4, 16];

/// Whether this MessagePack marker starts a string or an integer. Such keys are stored as plain text instead.
fn is_string_or_integer_marker(first: u8) -> bool {
    matches!(first, 0x00..=0x7f | 0xa0..=0xbf | 0xcc..=0xd3 | 0xd9..=0xdb | 0xe0..=0xff)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::fmt::Debug;

    use serde::Deserialize;

    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum UserKind {
        Guest,
        User { id: u32 },
    }

    fn assert_key_stored_as<T: Serialize + DeserializeOwned + PartialEq + Debug>(
        key: T,
        stored: &[u8],
    ) {
        let bytes = MessagePack::encode_key(&key).unwrap();
        assert_eq!(bytes, stored, "{key:?}");
        assert_eq!(MessagePack::decode_key::<T>(&bytes).unwrap(), key);
    }

    #[test]
    fn string_and_integer_keys_are_stored_as_plain_text() {
        assert_key_stored_as("ada".to_string(), b"ada");
        assert_key_stored_as("7".to_string(), b"7");
        assert_key_stored_as(String::new(), b"");
        assert_key_stored_as(7_u8, b"7");
        assert_key_stored_as(u64::MAX, b"18446744073709551615");
        assert_key_stored_as(i64::MIN, b"-9223372036854775808");
        assert_key_stored_as(-7_i16, b"-7");
        assert_key_stored_as(UserKind::Guest, b"Guest");
        assert_key_stored_as(UserKind::User { id: 7 }, b"\x81\xa4User\x81\xa2id\x07");
        assert_key_stored_as((1_u8, "a".to_string()), b"\x92\x01\xa1a");
        assert_key_stored_as(true, b"\xc3");
        assert_key_stored_as('x', b"x");
    }

    #[test]
    fn wrapped_and_128_bit_keys_are_decoded() {
        #[derive(Debug, PartialEq, Serialize, Deserialize)]
        struct Id<T>(T);
        assert_key_stored_as(Id(7_u64), b"7");
        assert_key_stored_as(Id(Id(-7_i8)), b"-7");
        assert_key_stored_as(Id("7".to_string()), b"7");
        assert_key_stored_as(Some(7_u8), b"7");
        assert_key_stored_as(Some(UserKind::Guest), b"Guest");
        assert_key_stored_as(None::<String>, b"\xc0");
        assert_key_stored_as(7_u128, &7_u128.to_be_bytes());
        assert_key_stored_as(
            Id(u128::from_be_bytes(*b"1234567890123456")),
            b"1234567890123456",
        );
        assert_key_stored_as(-1_i128, &[&WIDE_INTEGER_HEADER[..], &[0xff; 16]].concat());
        assert_key_stored_as(1_234_567_890_123_456_u64, b"1234567890123456");
        assert_key_stored_as(std::net::Ipv4Addr::LOCALHOST, b"\x94\x7f\x00\x00\x01");
    }

    #[test]
    fn decoding_tolerates_added_and_removed_fields_but_rejects_other_types() {
        #[derive(Serialize)]
        struct OldSchema {
            name: String,
            gone: u8,
        }
        #[derive(Debug, PartialEq, Deserialize)]
        struct NewSchema {
            name: String,
            #[serde(default)]
            new: Vec<u32>,
        }
        let before = OldSchema {
            name: "ada".into(),
            gone: 1,
        };
        let bytes = MessagePack::encode(&before).unwrap();
        let after = NewSchema {
            name: "ada".into(),
            new: vec![],
        };
        assert_eq!(MessagePack::decode::<NewSchema>(&bytes).unwrap(), after);
        assert!(MessagePack::decode::<BTreeMap<String, u8>>(&bytes).is_err());
        assert!(MessagePack::decode::<u8>(&bytes).is_err());
        assert!(
            MessagePack::decode::<String>(b"\xa1ab").is_err(),
            "a trailing byte is rejected"
        );
        assert!(MessagePack::decode_key::<u8>(b"256").is_err());
        assert!(MessagePack::decode_key::<u8>(b"a").is_err());
    }
}
