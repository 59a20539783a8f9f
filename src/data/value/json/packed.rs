//! The packed encoding of JSON values, in memory and on disk. A value starts with a tag:
//!
//! | tag | value | followed by |
//! |---|---|---|
//! | 0, 1, 2 | `null`, `false`, `true` | |
//! | 3 | float | its 8 bytes |
//! | 4 | integer of at least 112 | itself |
//! | 5 | negative integer `n` | `-1 - n` |
//! | 6 | string of at least 128 bytes | its length, its bytes |
//! | 7, 8 | array, object | the length of its items in bytes, their number, the items |
//! | 9 + `k`, `k` up to 6 | float `m / 10^k`, with the least such `k` and with `m` below 2^48 | `m`, zigzag-encoded |
//! | 16 + `n` | integer `n` from 0 to 111 | |
//! | 128 + `n` | string of `n` bytes | its bytes |
//!
//! All integers after a tag are LEB128. An *item* is an array's element, or an object's member: the length of its
//! name, the name, and its value. Each value has exactly one encoding.
//!
//! The readers here panic on malformed bytes, so bytes from outside must pass [`check_items`] first.

use crate::data::value::varint::{put_string, put_varint, take_string, take_varint, varint_len};
use crate::rt::memory::prefetch;

use super::{Content, Number};

pub(super) const NULL: u8 = 0;
pub(super) const FALSE: u8 = 1;
pub(super) const TRUE: u8 = 2;
const FLOAT: u8 = 3;
const POSITIVE: u8 = 4;
const NEGATIVE: u8 = 5;
const LONG_STRING: u8 = 6;
const ARRAY: u8 = 7;
const OBJECT: u8 = 8;
const FIRST_DECIMAL: u8 = 9;
const FIRST_SMALL_INTEGER: u8 = 16;
const FIRST_SHORT_STRING: u8 = 128;

const POWERS_OF_TEN: [f64; 7] = [1.0, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6];
const MANTISSA_LIMIT: i64 = 1 << 48;

const CACHE_LINE_BYTES: usize = 64;
const PREFETCHED_LINES_MAX: usize = 16;

const MALFORMED: &str = "packed JSON is well-formed";

/// What precedes the items of an array or object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Header {
    pub is_object: bool,
    pub content_bytes: usize,
    pub count: usize,
}

impl Header {
    pub fn empty(is_object: bool) -> Header {
        Header {
            is_object,
            content_bytes: 0,
            count: 0,
        }
    }

    /// The header at the start of `bytes`, and what follows it. `None` for a scalar or a truncated header.
    #[inline]
    pub fn read(bytes: &[u8]) -> Option<(Header, &[u8])> {
        let (&tag @ (ARRAY | OBJECT), mut rest) = bytes.split_first()? else {
            return None;
        };
        let header = Header {
            is_object: tag == OBJECT,
            content_bytes: take_varint(&mut rest)? as usize,
            count: take_varint(&mut rest)? as usize,
        };
        Some((header, rest))
    }

    pub fn encoded_len(self) -> usize {
        1 + varint_len(self.content_bytes as u64) + varint_len(self.count as u64)
    }

    pub fn write(self, out: &mut Vec<u8>) {
        out.push(if self.is_object { OBJECT } else { ARRAY });
        put_varint(self.content_bytes as u64, out);
        put_varint(self.count as u64, out);
    }

    /// Writes the header over the `old_len` bytes at `offset`, and moves what follows if its length differs.
    pub fn replace(self, bytes: &mut Vec<u8>, offset: usize, old_len: usize) {
        let (end, new_len) = (bytes.len(), self.encoded_len());
        self.write(bytes);
        let mut encoded = [0; 21];
        encoded[..new_len].copy_from_slice(&bytes[end..]);
        bytes.truncate(end);
        replace_range(bytes, offset, old_len, &encoded[..new_len]);
    }
}

/// Replaces the `old_len` bytes at `offset` with `new`.
pub(super) fn replace_range(bytes: &mut Vec<u8>, offset: usize, old_len: usize, new: &[u8]) {
    if new.len() != old_len {
        let end = bytes.len();
        bytes.resize(end + new.len().saturating_sub(old_len), 0);
        bytes.copy_within(offset + old_len..end, offset + new.len());
        bytes.truncate(end - old_len + new.len());
    }
    bytes[offset..offset + new.len()].copy_from_slice(new);
}

pub(super) fn put_number(number: Number, out: &mut Vec<u8>) {
    let (tag, following) = match number {
        Number::Integer(small @ 0..112) => return out.push(FIRST_SMALL_INTEGER + small as u8),
        Number::Integer(negative @ ..0) => (NEGATIVE, !negative as u64),
        Number::Integer(positive) => (POSITIVE, positive as u64),
        Number::Large(positive) => (POSITIVE, positive),
        Number::Float(float) => match as_decimal(float) {
            Some((mantissa, places)) => (
                FIRST_DECIMAL + places,
                (mantissa << 1 ^ mantissa >> 63) as u64,
            ),
            None => {
                out.push(FLOAT);
                return out.extend_from_slice(&float.to_le_bytes());
            }
        },
    };
    out.push(tag);
    put_varint(following, out);
}

/// The mantissa and the number of decimal places of a float that has few.
fn as_decimal(float: f64) -> Option<(i64, u8)> {
    let (mut mantissa, mut places) = ((float * 1e6 + 0.5f64.copysign(float)) as i64, 6);
    let is_exact = (mantissa as f64 / 1e6).to_bits() == float.to_bits();
    if !is_exact || mantissa.unsigned_abs() >= MANTISSA_LIMIT as u64 {
        return None;
    }
    while places > 0 && mantissa % 10 == 0 {
        (mantissa, places) = (mantissa / 10, places - 1);
    }
    Some((mantissa, places))
}

/// Appends the concatenation of `parts` as a string.
pub(super) fn put_text<const N: usize>(parts: [&[u8]; N], out: &mut Vec<u8>) {
    match parts.iter().map(|part| part.len()).sum() {
        short @ 0..128 => out.push(FIRST_SHORT_STRING + short as u8),
        long => {
            out.push(LONG_STRING);
            put_varint(long as u64, out);
        }
    }
    parts.iter().for_each(|part| out.extend_from_slice(part));
}

pub(super) fn put_name(name: &[u8], out: &mut Vec<u8>) {
    put_string(name, out);
}

/// The length of the value at the start of `bytes`, of which only the first few need to be present.
#[inline(always)]
pub(super) fn try_value_len(bytes: &[u8]) -> Option<usize> {
    match *bytes.first()? {
        tag @ FIRST_SHORT_STRING.. => Some(1 + usize::from(tag - FIRST_SHORT_STRING)),
        NULL | FALSE | TRUE | FIRST_SMALL_INTEGER.. => Some(1),
        tag => len_after_tag(tag, bytes),
    }
}

/// [`try_value_len`] for the values whose length is not in their tag.
fn len_after_tag(tag: u8, bytes: &[u8]) -> Option<usize> {
    let mut rest = &bytes[1..];
    let following = match tag {
        FLOAT => 8,
        LONG_STRING => take_varint(&mut rest)?,
        ARRAY | OBJECT => {
            let content_bytes = take_varint(&mut rest)?;
            take_varint(&mut rest).map(|_| content_bytes)?
        }
        _ => take_varint(&mut rest).map(|_| 0)?,
    };
    (bytes.len() - rest.len()).checked_add(following as usize)
}

/// Consumes an item, and returns its name and value. An element's name is empty. `None` if it is truncated.
#[inline(always)]
pub(super) fn take_item<'b>(items: &mut &'b [u8], is_object: bool) -> Option<(&'b [u8], &'b [u8])> {
    let mut rest = *items;
    let name = match is_object {
        true => take_string(&mut rest)?,
        false => &[],
    };
    let (value, rest) = rest.split_at_checked(try_value_len(rest)?)?;
    *items = rest;
    Some((name, value))
}

/// The length of the first `count` items.
#[inline]
pub(super) fn items_len(items: &[u8], count: usize, is_object: bool) -> usize {
    let mut rest = items;
    for _ in 0..count {
        take_item(&mut rest, is_object).expect(MALFORMED);
    }
    items.len() - rest.len()
}

/// The offset and the length of the value of the item at `position`.
#[inline]
pub(super) fn find_value(items: &[u8], position: usize, is_object: bool) -> (usize, usize) {
    let mut rest = &items[items_len(items, position, is_object)..];
    let (_, value) = take_item(&mut rest, is_object).expect(MALFORMED);
    (items.len() - rest.len() - value.len(), value.len())
}

/// The position and the value of the member `name`.
#[inline]
pub(super) fn find_member<'b>(mut members: &'b [u8], name: &[u8]) -> Option<(usize, &'b [u8])> {
    // Each member's offset depends on the one before it, so the scan would miss the cache once for each line.
    for line in members.chunks(CACHE_LINE_BYTES).take(PREFETCHED_LINES_MAX) {
        prefetch(line.as_ptr());
    }
    let mut position = 0;
    loop {
        let (other, value) = take_item(&mut members, true)?;
        // Similar names mostly differ at their ends.
        if other.len() == name.len() && other.last() == name.last() && other == name {
            return Some((position, value));
        }
        position += 1;
    }
}

/// Decodes a value, which must fill `value`.
#[inline]
pub(super) fn content(value: &[u8]) -> Content<'_> {
    let (&tag, mut rest) = value.split_first().expect(MALFORMED);
    let mut varint = || take_varint(&mut rest).expect(MALFORMED);
    match tag {
        FIRST_SHORT_STRING.. => Content::String(&value[1..]),
        FIRST_SMALL_INTEGER.. => {
            Content::Number(Number::Integer((tag - FIRST_SMALL_INTEGER).into()))
        }
        NULL => Content::Null,
        FALSE | TRUE => Content::Bool(tag == TRUE),
        FLOAT => {
            let bytes = value[1..].try_into().expect(MALFORMED);
            Content::Number(Number::Float(f64::from_le_bytes(bytes)))
        }
        POSITIVE => Content::Number(Number::from_unsigned(varint())),
        NEGATIVE => Content::Number(Number::Integer(!(varint() as i64))),
        LONG_STRING => Content::String(&value[value.len() - varint() as usize..]),
        ARRAY => Content::Array((varint(), varint()).1 as usize),
        OBJECT => Content::Object((varint(), varint()).1 as usize),
        FIRST_DECIMAL.. => {
            let zigzag = varint();
            let mantissa = (zigzag >> 1) as i64 ^ -((zigzag & 1) as i64);
            let divisor = POWERS_OF_TEN[usize::from(tag - FIRST_DECIMAL)];
            Content::Number(Number::Float(mantissa as f64 / divisor))
        }
    }
}

/// Whether `items` are exactly `count` well-formed items, with at most `depth` levels of nesting.
pub(super) fn check_items(mut items: &[u8], count: usize, is_object: bool, depth: usize) -> bool {
    let is_valid = |value: &[u8]| match Header::read(value) {
        Some((header, items)) => {
            depth > 0 && check_items(items, header.count, header.is_object, depth - 1)
        }
        None => !matches!(content(value), Content::Number(Number::Float(f)) if !f.is_finite()),
    };
    (0..count).all(|_| take_item(&mut items, is_object).is_some_and(|(_, value)| is_valid(value)))
        && items.is_empty()
}
