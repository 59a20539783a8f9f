//! Values of any type as bytes, and back.

use std::error::Error;
use std::io::Cursor;

use serde::de::DeserializeOwned;
use serde::de::value::{BorrowedStrDeserializer, I64Deserializer, U64Deserializer};
use serde::{Deserialize, Serialize};

/// Why something has no encoding, or is none.
pub type CodecError = Box<dyn Error + Send + Sync>;

/// How a [`Map`](super::Map) stores its keys and values. It must stay the same for as long as the map does.
pub trait Codec: Send + Sync + 'static {
    /// The value as bytes.
    ///
    /// # Errors
    /// What of it cannot be stored.
    fn encode<T: Serialize + ?Sized>(value: &T) -> Result<Vec<u8>, CodecError>;

    /// The value that the bytes stand for.
    ///
    /// # Errors
    /// They are no `T`.
    fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError>;

    /// The key as bytes: equal keys have equal ones, and others have others. As [`Codec::encode`] unless
    /// said otherwise.
    ///
    /// # Errors
    /// What of it cannot be stored.
    fn encode_key<T: Serialize + ?Sized>(key: &T) -> Result<Vec<u8>, CodecError> {
        Self::encode(key)
    }

    /// The key that the bytes stand for.
    ///
    /// # Errors
    /// They are no `T`.
    fn decode_key<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
        Self::decode(bytes)
    }
}

/// [MessagePack](https://msgpack.org), structs with the names of their fields: a field that is new may
/// have a default (`#[serde(default)]`), one that is gone is passed over, and scripts read values by
/// `cmsgpack.unpack`.
///
/// Keys that are text or whole numbers are stored as people write them, so that `HGET sessions ada` and
/// `HGET visits 7` find them. Keys of a type that takes both text and numbers (an untagged enum) need a
/// codec of their own.
#[derive(Debug, Clone, Copy)]
pub struct MessagePack;

impl Codec for MessagePack {
    fn encode<T: Serialize + ?Sized>(value: &T) -> Result<Vec<u8>, CodecError> {
        Ok(rmp_serde::to_vec_named(value)?)
    }

    fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
        let mut reader = rmp_serde::Deserializer::new(Cursor::new(bytes));
        let value = T::deserialize(&mut reader)?;
        // Of another type, a value may begin like one of this.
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
        let text = std::str::from_utf8(bytes).ok();
        let as_text = text.and_then(|text| read(BorrowedStrDeserializer::new(text)));
        let as_number = || {
            let text = text?;
            let positive = text.parse().ok().map(U64Deserializer::new).and_then(read);
            positive.or_else(|| text.parse().ok().map(I64Deserializer::new).and_then(read))
        };
        match as_text.or_else(as_number) {
            Some(key) => Ok(key),
            None if bytes.first().copied().is_some_and(is_text_or_number) => {
                Err("this is text or a number".into())
            }
            None => Self::decode(bytes),
        }
    }
}

/// Whether a value that begins so in MessagePack is stored otherwise as a key.
fn is_text_or_number(first: u8) -> bool {
    matches!(first, 0x00..=0x7f | 0xa0..=0xbf | 0xcc..=0xd3 | 0xd9..=0xdb | 0xe0..=0xff)
}

fn read<'de, T, D>(from: D) -> Option<T>
where
    T: Deserialize<'de>,
    D: serde::Deserializer<'de, Error = serde::de::value::Error>,
{
    T::deserialize(from).ok()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::fmt::Debug;

    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Kind {
        Guest,
        User { id: u32 },
    }

    fn key<T: Serialize + DeserializeOwned + PartialEq + Debug>(key: T, stored: &[u8]) {
        let bytes = MessagePack::encode_key(&key).unwrap();
        assert_eq!(bytes, stored, "{key:?}");
        assert_eq!(MessagePack::decode_key::<T>(&bytes).unwrap(), key);
    }

    #[test]
    fn string_and_integer_keys_are_stored_as_plain_text() {
        key("ada".to_string(), b"ada");
        key("7".to_string(), b"7");
        key(String::new(), b"");
        key(7_u8, b"7");
        key(u64::MAX, b"18446744073709551615");
        key(i64::MIN, b"-9223372036854775808");
        key(-7_i16, b"-7");
        key(Kind::Guest, b"Guest");
        key(Kind::User { id: 7 }, b"\x81\xa4User\x81\xa2id\x07");
        key((1_u8, "a".to_string()), b"\x92\x01\xa1a");
        key(true, b"\xc3");
        key('x', b"x");
    }

    #[test]
    fn struct_fields_may_change_but_other_types_are_rejected() {
        #[derive(Serialize)]
        struct Before {
            name: String,
            gone: u8,
        }
        #[derive(Debug, PartialEq, Deserialize)]
        struct After {
            name: String,
            #[serde(default)]
            new: Vec<u32>,
        }
        let before = Before {
            name: "ada".into(),
            gone: 1,
        };
        let bytes = MessagePack::encode(&before).unwrap();
        let after = After {
            name: "ada".into(),
            new: vec![],
        };
        assert_eq!(MessagePack::decode::<After>(&bytes).unwrap(), after);
        assert!(MessagePack::decode::<BTreeMap<String, u8>>(&bytes).is_err());
        assert!(MessagePack::decode::<u8>(&bytes).is_err());
        assert!(
            MessagePack::decode::<String>(b"\xa1ab").is_err(),
            "a byte too many"
        );
        assert!(MessagePack::decode_key::<u8>(b"256").is_err());
        assert!(MessagePack::decode_key::<u8>(b"a").is_err());
    }
}
