//! The reply type of command handlers.

use std::borrow::Cow;

use bytes::Bytes;

use crate::base::glob::PatternError;

/// One reply. It may borrow from the keyspace (`'a`), so that a value is copied only once, from the keyspace to the
/// connection's buffer.
#[derive(Debug, Clone, PartialEq)]
pub enum Reply<'a> {
    /// `+OK`
    Ok,
    /// A status line.
    Simple(&'static str),
    Int(i64),
    /// A bulk string.
    Bulk(Cow<'a, [u8]>),
    /// A bulk string that a connection can send without copying. [`Reply::into_owned`] converts it to `Bulk`.
    Shared(&'a Bytes),
    /// A bulk string that is the decimal form of a number.
    BulkInt(i64),
    /// A floating-point number, such as a score: a double in RESP3, a bulk string in RESP2.
    Double(f64),
    /// RESP3 boolean; `1` or `0` in RESP2.
    Bool(bool),
    /// The null bulk string (RESP3: null).
    Null,
    /// The null array (RESP3: null).
    NullArray,
    Array(Vec<Reply<'a>>),
    /// RESP3 set; an array in RESP2.
    Set(Vec<Reply<'a>>),
    /// RESP3 map; a flat array in RESP2. Keys and values alternate, so the length is even.
    Map(Vec<Reply<'a>>),
    /// Human-readable text (`INFO`, `CLIENT LIST`): a RESP3 verbatim string `txt:`, or a bulk string in RESP2.
    Verbatim(String),
    /// An out-of-band message: RESP3 push, an array in RESP2.
    Push(Vec<Reply<'a>>),
    Error(Error),
    /// An already encoded reply.
    Raw(Cow<'a, [u8]>),
}

/// A command's error reply: the error code and message, without the leading `-`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Error(pub Cow<'static, str>);

impl Error {
    pub const SYNTAX: Error = Error(Cow::Borrowed("ERR syntax error"));
    pub const WRONG_TYPE: Error = Error(Cow::Borrowed(
        "WRONGTYPE Operation against a key holding the wrong kind of value",
    ));
    /// What JSON commands return instead of [`Error::WRONG_TYPE`]. As in Redis, it has no code.
    pub const NOT_A_DOCUMENT: Error = Error(Cow::Borrowed("Existing key has wrong Redis type"));
    pub const NOT_INTEGER: Error =
        Error(Cow::Borrowed("ERR value is not an integer or out of range"));
    pub const NOT_FLOAT: Error = Error(Cow::Borrowed("ERR value is not a valid float"));
    pub const OUT_OF_MEMORY: Error = Error(Cow::Borrowed(
        "OOM command not allowed when used memory > 'maxmemory'.",
    ));
    pub const NO_SUCH_KEY: Error = Error(Cow::Borrowed("ERR no such key"));
    pub const OUT_OF_RANGE: Error = Error(Cow::Borrowed("ERR index out of range"));
    pub const OVERFLOW: Error = Error(Cow::Borrowed("ERR increment or decrement would overflow"));

    /// An error with a static message, which includes the error code.
    pub const fn from_static(text: &'static str) -> Error {
        Error(Cow::Borrowed(text))
    }

    /// An error with a dynamic message, which includes the error code.
    pub fn new(text: impl Into<String>) -> Error {
        Error(Cow::Owned(text.into()))
    }

    /// The error for a wrong number of arguments, with Redis' text. `name` is in lower case, such as `config|get` for a
    /// subcommand.
    pub fn arity(name: &str) -> Error {
        Error::new(format!(
            "ERR wrong number of arguments for '{name}' command"
        ))
    }

    /// The reply to an `EXEC` that this error prevents.
    pub(crate) fn discarding_transaction(self) -> Error {
        Error::new(format!(
            "EXECABORT Transaction discarded because of: {}",
            self.0
        ))
    }
}

/// The minimum size of a bulk string that counts as large. Writing a smaller one takes at most about 10 us.
const LARGE_BULK_BYTES_MIN: usize = 64 * 1024;

impl<'a> Reply<'a> {
    /// Whether this is a bulk string that takes significant time to write.
    #[inline]
    pub fn is_large_bulk(&self) -> bool {
        match self {
            Reply::Bulk(bytes) => bytes.len() >= LARGE_BULK_BYTES_MIN,
            Reply::Shared(bytes) => bytes.len() >= LARGE_BULK_BYTES_MIN,
            _ => false,
        }
    }

    /// A borrowed bulk string.
    #[inline]
    pub fn bulk(bytes: &'a [u8]) -> Reply<'a> {
        Reply::Bulk(Cow::Borrowed(bytes))
    }

    /// An owned bulk string.
    pub fn bulk_owned(bytes: impl Into<Vec<u8>>) -> Reply<'static> {
        Reply::Bulk(Cow::Owned(bytes.into()))
    }

    /// An array of owned bulk strings.
    pub fn bulks<I, B>(items: I) -> Reply<'static>
    where
        I: IntoIterator<Item = B>,
        B: Into<Vec<u8>>,
    {
        Reply::Array(items.into_iter().map(Reply::bulk_owned).collect())
    }

    /// The integer reply `1` for true, or `0` for false.
    #[inline]
    pub fn int_from_bool(yes: bool) -> Reply<'static> {
        Reply::Int(yes as i64)
    }

    #[inline]
    pub fn count(count: usize) -> Reply<'static> {
        Reply::Int(count as i64)
    }

    /// Copies any borrowed data.
    pub fn into_owned(self) -> Reply<'static> {
        let all = |items: Vec<Reply<'a>>| items.into_iter().map(Reply::into_owned).collect();
        match self {
            Reply::Ok => Reply::Ok,
            Reply::Simple(text) => Reply::Simple(text),
            Reply::Int(value) => Reply::Int(value),
            Reply::Bulk(bytes) => Reply::Bulk(Cow::Owned(bytes.into_owned())),
            Reply::Shared(bytes) => Reply::bulk_owned(bytes.to_vec()),
            Reply::BulkInt(value) => Reply::BulkInt(value),
            Reply::Double(value) => Reply::Double(value),
            Reply::Bool(value) => Reply::Bool(value),
            Reply::Null => Reply::Null,
            Reply::NullArray => Reply::NullArray,
            Reply::Array(items) => Reply::Array(all(items)),
            Reply::Set(items) => Reply::Set(all(items)),
            Reply::Map(items) => Reply::Map(all(items)),
            Reply::Verbatim(text) => Reply::Verbatim(text),
            Reply::Push(items) => Reply::Push(all(items)),
            Reply::Error(error) => Reply::Error(error),
            Reply::Raw(bytes) => Reply::Raw(Cow::Owned(bytes.into_owned())),
        }
    }
}

impl From<PatternError> for Error {
    fn from(error: PatternError) -> Self {
        Error::from_static(error.0)
    }
}

impl From<Error> for Reply<'_> {
    fn from(error: Error) -> Self {
        Reply::Error(error)
    }
}
