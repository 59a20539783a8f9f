//! Redis' compact encodings of small collections. Elements are strings or integers; all are decoded to strings.
//!
//! - A listpack starts with its total size (u32) and element count (u16). Each element has a header with its encoding
//!   and length, the content, and the combined size of header and content (the *backlen*), stored 7 bits per byte.
//! - A ziplist starts with its total size (u32), the offset of its last element (u32) and its element count (u16). Each
//!   element has the previous element's size (a u8, or the byte 254 and a u32), a header with its encoding and length,
//!   and the content.
//! - An intset starts with the bytes per integer (u32) and the element count (u32). The integers follow.
//! - A zipmap starts with its pair count (u8), which is ignored. Each field has its length (a u8, or the byte 254 and a
//!   u32) and its content. Each value has its length in the same form, a padding length (u8), content and padding.
//!
//! All encodings except the intset end with the byte 255.
//!
//! All numbers are little-endian, except string lengths in a ziplist.

use crate::net::resp::parse_int;

use super::reader::{Reader, decode_signed_le};
use super::strings::Strings;

const END_MARKER: u8 = 255;

/// An element's header: the byte length of a string or integer that follows, or an immediate integer.
enum ElementHeader {
    StringLen(usize),
    IntegerLen(usize),
    ImmediateInteger(i64),
}

impl ElementHeader {
    fn read_element(self, reader: &mut Reader<'_>, out: &mut Strings) -> Option<()> {
        match self {
            ElementHeader::StringLen(count) => out.push(reader.bytes(count)?),
            ElementHeader::IntegerLen(count) => {
                out.push_number(decode_signed_le(reader.bytes(count)?))
            }
            ElementHeader::ImmediateInteger(number) => out.push_number(number),
        }
        Some(())
    }
}

/// Decodes a listpack and appends its elements to `out`. `None` if it is malformed.
pub fn decode_listpack(bytes: &[u8], out: &mut Strings) -> Option<()> {
    let mut reader = Reader::new(bytes, 0);
    reader.array::<6>()?;
    loop {
        let first = reader.byte()?;
        let low = usize::from(first);
        let (header, element) = match first {
            END_MARKER => break,
            0..0x80 => (1, ElementHeader::ImmediateInteger(i64::from(first))),
            0x80..0xC0 => (1, ElementHeader::StringLen(low & 0x3F)),
            0xC0..0xE0 => {
                let number = i64::from(first & 0x1F) << 8 | i64::from(reader.byte()?);
                // Sign-extends 13 bits.
                (2, ElementHeader::ImmediateInteger(number << 51 >> 51))
            }
            0xE0..0xF0 => {
                let more = usize::from(reader.byte()?);
                (2, ElementHeader::StringLen((low & 0x0F) << 8 | more))
            }
            0xF0 => {
                let count = u32::from_le_bytes(reader.array()?);
                (5, ElementHeader::StringLen(count as usize))
            }
            0xF1..=0xF3 => (1, ElementHeader::IntegerLen(low - 0xEF)),
            0xF4 => (1, ElementHeader::IntegerLen(8)),
            _ => return None,
        };
        let length = header
            + match element {
                ElementHeader::StringLen(count) | ElementHeader::IntegerLen(count) => count,
                ElementHeader::ImmediateInteger(_) => 0,
            };
        element.read_element(&mut reader, out)?;
        reader.bytes(backlen_bytes(length))?;
    }
    reader.is_empty().then_some(())
}

/// A listpack that is being written.
pub struct ListpackWriter {
    bytes: Vec<u8>,
    count: usize,
}

/// Bytes before a listpack's first element.
const LISTPACK_HEADER_BYTES: usize = 6;

impl ListpackWriter {
    pub fn new() -> ListpackWriter {
        ListpackWriter {
            bytes: vec![0; LISTPACK_HEADER_BYTES],
            count: 0,
        }
    }

    pub fn push(&mut self, text: &[u8]) {
        if let Some(number) = parse_int(text) {
            return self.push_number(number);
        }
        let start = self.bytes.len();
        match text.len() {
            length @ 0..0x40 => self.bytes.push(0x80 | length as u8),
            length @ 0x40..0x1000 => {
                let header = 0xE000 | length as u16;
                self.bytes.extend_from_slice(&header.to_be_bytes());
            }
            length => {
                self.bytes.push(0xF0);
                self.bytes.extend_from_slice(&(length as u32).to_le_bytes());
            }
        }
        self.bytes.extend_from_slice(text);
        self.put_backlen(start);
    }

    pub fn push_number(&mut self, number: i64) {
        let start = self.bytes.len();
        let bytes = number.to_le_bytes();
        let mut put = |kind: u8, count: usize| {
            self.bytes.push(kind);
            self.bytes.extend_from_slice(&bytes[..count]);
        };
        match number {
            0..0x80 => self.bytes.push(number as u8),
            -0x1000..0x1000 => {
                let header = 0xC000 | (number as u16 & 0x1FFF);
                self.bytes.extend_from_slice(&header.to_be_bytes());
            }
            -0x8000..0x8000 => put(0xF1, 2),
            -0x80_0000..0x80_0000 => put(0xF2, 3),
            -0x8000_0000..0x8000_0000 => put(0xF3, 4),
            _ => put(0xF4, 8),
        }
        self.put_backlen(start);
    }

    /// Appends the element's length for backward traversal: 7 bits per byte, most significant first, with the top bit
    /// set in all bytes but the first.
    fn put_backlen(&mut self, start: usize) {
        let length = self.bytes.len() - start;
        let groups = backlen_bytes(length);
        for group in (0..groups).rev() {
            let bits = (length >> (7 * group)) as u8 & 0x7F;
            let is_first = group + 1 == groups;
            self.bytes.push(if is_first { bits } else { bits | 0x80 });
        }
        self.count += 1;
    }

    pub fn finish(mut self) -> Vec<u8> {
        self.bytes.push(END_MARKER);
        let length = self.bytes.len() as u32;
        self.bytes[..4].copy_from_slice(&length.to_le_bytes());
        // `u16::MAX` means that the count is unknown.
        let count = u16::try_from(self.count).unwrap_or(u16::MAX);
        self.bytes[4..LISTPACK_HEADER_BYTES].copy_from_slice(&count.to_le_bytes());
        self.bytes
    }
}

/// The size of the trailing length field for an element of `length` bytes.
fn backlen_bytes(length: usize) -> usize {
    match length {
        0..=127 => 1,
        128..16_383 => 2,
        16_383..2_097_151 => 3,
        2_097_151..268_435_455 => 4,
        _ => 5,
    }
}

/// Decodes a ziplist and appends its elements to `out`. `None` if it is malformed.
pub fn decode_ziplist(bytes: &[u8], out: &mut Strings) -> Option<()> {
    let mut reader = Reader::new(bytes, 0);
    reader.array::<10>()?;
    loop {
        match reader.byte()? {
            END_MARKER => break,
            254 => drop(reader.array::<4>()?),
            _ => {}
        }
        let first = reader.byte()?;
        let low = usize::from(first & 0x3F);
        let element = match first {
            0..0x40 => ElementHeader::StringLen(low),
            0x40..0x80 => ElementHeader::StringLen(low << 8 | usize::from(reader.byte()?)),
            0x80 => ElementHeader::StringLen(u32::from_be_bytes(reader.array()?) as usize),
            0xC0 => ElementHeader::IntegerLen(2),
            0xD0 => ElementHeader::IntegerLen(4),
            0xE0 => ElementHeader::IntegerLen(8),
            0xF0 => ElementHeader::IntegerLen(3),
            0xFE => ElementHeader::IntegerLen(1),
            0xF1..=0xFD => ElementHeader::ImmediateInteger(i64::from(first & 0x0F) - 1),
            _ => return None,
        };
        element.read_element(&mut reader, out)?;
    }
    reader.is_empty().then_some(())
}

/// Decodes a zipmap, which Redis wrote until 2.4, and appends its fields and values to `out`. `None` if it is
/// malformed.
pub fn decode_zipmap(bytes: &[u8], out: &mut Strings) -> Option<()> {
    let mut reader = Reader::new(bytes, 0);
    reader.byte()?;
    let mut is_value = false;
    loop {
        let length = match reader.byte()? {
            END_MARKER => break,
            254 => u32::from_le_bytes(reader.array()?) as usize,
            length => usize::from(length),
        };
        let spare = if is_value { reader.byte()? } else { 0 };
        out.push(reader.bytes(length)?);
        reader.bytes(usize::from(spare))?;
        is_value = !is_value;
    }
    (reader.is_empty() && !is_value).then_some(())
}

/// Decodes an intset and appends its integers to `out`. `None` if it is malformed.
pub fn decode_intset(bytes: &[u8], out: &mut Strings) -> Option<()> {
    let mut reader = Reader::new(bytes, 0);
    let width = u32::from_le_bytes(reader.array()?) as usize;
    let count = u32::from_le_bytes(reader.array()?) as usize;
    if !matches!(width, 2 | 4 | 8) {
        return None;
    }
    let numbers = reader.bytes(count.checked_mul(width)?)?;
    let numbers = numbers.chunks_exact(width).map(decode_signed_le);
    numbers.for_each(|number| out.push_number(number));
    reader.is_empty().then_some(())
}
