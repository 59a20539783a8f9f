//! Converts replies to Rust types with serde.

use std::any::type_name;
use std::future::poll_fn;
use std::str::FromStr;

use serde::de::value::{Error as DecodeError, MapDeserializer, SeqDeserializer};
use serde::de::{DeserializeOwned, Deserializer, Error as _, IntoDeserializer, Visitor};
use serde::forward_to_deserialize_any;

use crate::server::inprocess::{Call, Error, Reply};

use super::pending::Pending;

impl Reply {
    /// Converts the reply to any type that implements serde's `Deserialize`.
    ///
    /// | reply | converts to |
    /// |---|---|
    /// | nil | `None`, `false` |
    /// | `OK` | `true` |
    /// | a number, or a string that holds one | any number that it fits, `String`; `bool` if it is 0 or 1 |
    /// | a string | `String`, `Vec<u8>`, an enum's unit variant of that name |
    /// | an array or a set | a collection, a tuple, a struct with its fields in that order |
    /// | a map | a map, a struct, a collection of pairs |
    /// | any reply without an error in it | `()` |
    ///
    /// # Errors
    /// [`Error::Command`] with the code `WRONGTYPE` if the reply does not fit `T`, or has an error in it.
    pub fn decode<T: DeserializeOwned>(self) -> Result<T, Error> {
        T::deserialize(Decoder(self)).map_err(|reason| {
            let name = type_name::<T>();
            Error::Command(format!(
                "WRONGTYPE the command ran, but its reply is no {name}: {reason}"
            ))
        })
    }
}

impl Call {
    /// Resolves to the reply as a `T`: see [`Reply::decode`]. If the reply of a pop does not fit, its elements go back.
    ///
    /// ```
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let folder = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder().dir(folder.path()).start()?;
    /// #[derive(serde::Deserialize)]
    /// struct User {
    ///     name: String,
    ///     age: u8,
    /// }
    ///
    /// node.execute(["HSET", "user:7", "name", "Ada", "age", "36"]).wait()?;
    /// let user: User = node.execute(["HGETALL", "user:7"]).decode().wait()?;
    /// assert_eq!((user.name.as_str(), user.age), ("Ada", 36));
    /// assert_eq!(node.execute(["GET", "absent"]).decode::<Option<u64>>().wait()?, None);
    /// # node.stop().wait()?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Those of the [`Call`] and of [`Reply::decode`].
    ///
    /// # Cancel safety
    /// The same as for the [`Call`].
    pub fn decode<T: DeserializeOwned>(mut self) -> Pending<'static, T> {
        Pending::new(async move {
            let (reply, ticket) = poll_fn(|context| self.poll_with_ticket(context)).await?;
            let value = reply.decode()?;
            if let Some(ticket) = ticket {
                ticket.accept();
            }
            Ok(value)
        })
    }
}

struct Decoder(Reply);

impl IntoDeserializer<'_, DecodeError> for Decoder {
    type Deserializer = Decoder;

    fn into_deserializer(self) -> Decoder {
        self
    }
}

impl Decoder {
    /// Redis stores numbers as strings.
    fn parsed<T: FromStr>(&self) -> Option<T> {
        match &self.0 {
            Reply::Bool(value) => u8::from(*value).to_string().parse().ok(),
            Reply::Double(value) => value.to_string().parse().ok(),
            other => other.as_str()?.parse().ok(),
        }
    }
}

fn first_error(reply: &Reply) -> Option<&str> {
    match reply {
        Reply::Error(text) => Some(text),
        Reply::Map(pairs) => pairs.iter().find_map(|(_, value)| first_error(value)),
        other => other.items().iter().find_map(first_error),
    }
}

fn decode_pairs<'de>(
    pairs: Vec<(Reply, Reply)>,
) -> MapDeserializer<'de, impl Iterator<Item = (Decoder, Decoder)>, DecodeError> {
    MapDeserializer::new(
        pairs
            .into_iter()
            .map(|(key, value)| (Decoder(key), Decoder(value))),
    )
}

macro_rules! numbers {
    ($($method:ident => $visit:ident),+) => {
        $(fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
            match self.parsed() {
                Some(number) => visitor.$visit(number),
                None => self.deserialize_any(visitor),
            }
        })+
    };
}

impl<'de> Deserializer<'de> for Decoder {
    type Error = DecodeError;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        match self.0 {
            Reply::Nil => visitor.visit_unit(),
            Reply::Status(text) => visitor.visit_string(text),
            Reply::Bool(value) => visitor.visit_bool(value),
            Reply::Int(value) => visitor.visit_i64(value),
            Reply::Double(value) => visitor.visit_f64(value),
            Reply::Bytes(bytes) => match String::from_utf8(bytes) {
                Ok(text) => visitor.visit_string(text),
                Err(error) => visitor.visit_byte_buf(error.into_bytes()),
            },
            Reply::Array(items) | Reply::Set(items) => {
                SeqDeserializer::new(items.into_iter().map(Decoder)).deserialize_any(visitor)
            }
            Reply::Map(pairs) => decode_pairs(pairs).deserialize_any(visitor),
            Reply::Error(text) => Err(DecodeError::custom(text)),
        }
    }

    numbers! {
        deserialize_i8 => visit_i64, deserialize_i16 => visit_i64, deserialize_i32 => visit_i64,
        deserialize_i64 => visit_i64, deserialize_i128 => visit_i128,
        deserialize_u8 => visit_u64, deserialize_u16 => visit_u64, deserialize_u32 => visit_u64,
        deserialize_u64 => visit_u64, deserialize_u128 => visit_u128,
        deserialize_f32 => visit_f32, deserialize_f64 => visit_f64
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        match self.0.as_int() {
            Some(number @ 0..=1) => visitor.visit_bool(number == 1),
            _ if self.0.is_ok() || self.0.is_nil() => visitor.visit_bool(self.0.is_ok()),
            _ => match self.parsed() {
                Some(value) => visitor.visit_bool(value),
                None => self.deserialize_any(visitor),
            },
        }
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        match self.0 {
            Reply::Int(value) => visitor.visit_string(value.to_string()),
            Reply::Double(value) => visitor.visit_string(value.to_string()),
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        match self.0 {
            Reply::Nil => visitor.visit_none(),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        match first_error(&self.0) {
            Some(text) => Err(DecodeError::custom(text)),
            None => visitor.visit_unit(),
        }
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        match self.0 {
            Reply::Bytes(bytes) => {
                SeqDeserializer::new(bytes.into_iter().map(Byte)).deserialize_any(visitor)
            }
            Reply::Map(pairs) => decode_pairs(pairs).deserialize_seq(visitor),
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        match self.0.as_str() {
            Some(name) => visitor.visit_enum(name.to_owned().into_deserializer()),
            None => self.deserialize_any(visitor),
        }
    }

    forward_to_deserialize_any! {
        char str bytes byte_buf unit_struct tuple tuple_struct map struct identifier ignored_any
    }
}

/// A byte of a string. It is no other number, so that a string does not pass for a `Vec<u64>`.
struct Byte(u8);

impl IntoDeserializer<'_, DecodeError> for Byte {
    type Deserializer = Byte;

    fn into_deserializer(self) -> Byte {
        self
    }
}

impl<'de> Deserializer<'de> for Byte {
    type Error = DecodeError;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, DecodeError> {
        Err(DecodeError::custom("it is a string"))
    }

    fn deserialize_u8<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        visitor.visit_u8(self.0)
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map struct enum identifier ignored_any
    }
}
