//! A parsed reply that owns its data. The embedding API and the RESP client return this type.

use std::fmt;

use crate::base::escape::DebugBytes;

/// An owned reply. It has RESP3's types, including maps and sets.
#[derive(Clone, PartialEq)]
pub enum Reply {
    /// A null reply, for example for a missing key or an aborted `EXEC`.
    Nil,
    /// A status: `OK`, `QUEUED`, `PONG`.
    Status(String),
    Bool(bool),
    Int(i64),
    Double(f64),
    /// A bulk or verbatim string.
    Bytes(Vec<u8>),
    Array(Vec<Reply>),
    Set(Vec<Reply>),
    /// Keys with their values, in the order of the reply.
    Map(Vec<(Reply, Reply)>),
    /// An error nested in another reply, such as that of one command in a transaction. A top-level error is returned as
    /// an [`Error`](crate::Error).
    Error(String),
}

impl fmt::Debug for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, value): (_, &dyn fmt::Debug) = match self {
            Reply::Nil => return f.write_str("Nil"),
            Reply::Status(text) => ("Status", text),
            Reply::Bool(value) => ("Bool", value),
            Reply::Int(value) => ("Int", value),
            Reply::Double(value) => ("Double", value),
            Reply::Bytes(bytes) => ("Bytes", &DebugBytes(bytes)),
            Reply::Array(items) => ("Array", items),
            Reply::Set(items) => ("Set", items),
            Reply::Map(pairs) => ("Map", pairs),
            Reply::Error(text) => ("Error", text),
        };
        f.debug_tuple(name).field(value).finish()
    }
}

impl Reply {
    /// Whether the reply is the status `OK`.
    pub fn is_ok(&self) -> bool {
        matches!(self, Reply::Status(text) if text == "OK")
    }

    pub fn is_nil(&self) -> bool {
        *self == Reply::Nil
    }

    /// The bytes of a string or status.
    pub fn as_bytes(&self) -> Option<&[u8]> {
        match self {
            Reply::Bytes(bytes) => Some(bytes),
            Reply::Status(text) => Some(text.as_bytes()),
            _ => None,
        }
    }

    /// Like [`Reply::as_bytes`], if the bytes are valid UTF-8.
    pub fn as_str(&self) -> Option<&str> {
        std::str::from_utf8(self.as_bytes()?).ok()
    }

    /// The value of an integer, a boolean (1 or 0), or a string that holds a decimal integer.
    pub fn as_int(&self) -> Option<i64> {
        match self {
            Reply::Int(value) => Some(*value),
            Reply::Bool(value) => Some((*value).into()),
            Reply::Bytes(bytes) => super::parse_int(bytes),
            _ => None,
        }
    }

    /// The elements of an array or set; empty for other types.
    pub fn items(&self) -> &[Reply] {
        match self {
            Reply::Array(items) | Reply::Set(items) => items,
            _ => &[],
        }
    }
}
