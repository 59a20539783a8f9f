//! A borrowed member of a set.

use std::borrow::Cow;

use crate::net::resp::Reply;

/// A set member as it is stored: a byte string, or an integer whose digits are formatted on demand.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Member<'s> {
    Bytes(&'s [u8]),
    /// A member that is a decimal integer, stored as a number.
    Int(i64),
}

impl<'s> Member<'s> {
    /// Converts the member to a bulk reply without copying.
    #[inline]
    pub fn into_reply(self) -> Reply<'s> {
        match self {
            Member::Bytes(bytes) => Reply::bulk(bytes),
            Member::Int(number) => Reply::BulkInt(number),
        }
    }

    /// The member's bytes. An integer is formatted into `digits`.
    #[inline]
    pub fn bytes<'b>(self, digits: &'b mut itoa::Buffer) -> &'b [u8]
    where
        's: 'b,
    {
        match self {
            Member::Bytes(bytes) => bytes,
            Member::Int(number) => digits.format(number).as_bytes(),
        }
    }

    /// The member's bytes. Allocates for an integer.
    #[inline]
    pub fn to_bytes(self) -> Cow<'s, [u8]> {
        match self {
            Member::Bytes(bytes) => Cow::Borrowed(bytes),
            Member::Int(number) => Cow::Owned(number.to_string().into_bytes()),
        }
    }
}
