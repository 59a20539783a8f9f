//! Redis' compact encodings of small collections. Elements are strings or integers; all are decoded to strings.
//!
//! | encoding | header | each element | end marker |
//! |---|---|---|---|
//! | listpack | total size u32, element count u16 | encoding and length; content; size of those two, 7 bits per byte | 255 |
//! | ziplist | total size u32, offset of the last element u32, element count u16 | previous element's size (u8, or 254 and a u32); encoding and length; content | 255 |
//! | intset | bytes per integer u32, element count u32 | the integer | none |
//! | zipmap | pair count u8 (ignored) | length (u8, or 254 and a u32); padding length u8 (values only); content; padding | 255 |
//!
//! All numbers are little-endian, except string lengths in a ziplist.

use crate::net::resp::parse_int;

use super::reader::{Reader, decode_signed_le};
use super::strings::Strings;

const END: u8 = 255;

/// An element's header: the byte length of a string or integer that follows, or an immediate integer.
enum ElementHeader {
    Text(usize),
    Number(usize),
    Immediate(i64),
}

impl ElementHeader {
    fn read(self, reader: &mut Reader<'_>, out: &mut Strings) -> Option<()> {
        match self {
            ElementHeader::Text(count) => out.push(reader.bytes(count)?),
            ElementHeader::Number(count) => out.push_number(decode_signed_le(reader.bytes(count)?)),
            ElementHeader::Immediate(number) => out.push_number(number),
        }
        Some(())
    }
}

/// Appends the elements of a listpack.
pub fn decode_listpack(bytes: &[u8], out: &mut Strings) -> Option<()> {
    let mut reader = Reader::new(bytes, 0);
    reader.array::<6>()?;
    loop {
        let first = reader.byte()?;
        let low = usize::from(first);
        let (header, element) = match first {
            END => break,
            0..0x80 => (1, ElementHeader::Immediate(i64::from(first))),
            0x80..0xC0 => (1, ElementHeader::Text(low & 0x3F)),
            0xC0..0xE0 => {
                let number = i64::from(first & 0x1F) << 8 | i64::from(reader.byte()?);
                // Sign-extends 13 bits.
                (2, ElementHeader::Immediate(number << 51 >> 51))
            }
            0xE0..0xF0 => {
                let more = usize::from(reader.byte()?);
                (2, ElementHeader::Text((low & 0x0F) << 8 | more))
            }
            0xF0 => {
                let count = u32::from_le_bytes(reader.array()?);
                (5, ElementHeader::Text(count as usize))
            }
            0xF1..=0xF3 => (1, ElementHeader::Number(low - 0xEF)),
            0xF4 => (1, ElementHeader::Number(8)),
            _ => return None,
        };
        let length = header
            + match element {
                ElementHeader::Text(count) | ElementHeader::Number(count) => count,
                ElementHeader::Immediate(_) => 0,
            };
        element.read(&mut reader, out)?;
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

    /// Appends the element's length for backward traversal: 7 bits a byte, most significant first, with the top bit set
    /// in all bytes but the first.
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
        self.bytes.push(END);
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

/// Appends the elements of a ziplist.
pub fn decode_ziplist(bytes: &[u8], out: &mut Strings) -> Option<()> {
    let mut reader = Reader::new(bytes, 0);
    reader.array::<10>()?;
    loop {
        match reader.byte()? {
            END => break,
            254 => drop(reader.array::<4>()?),
            _ => {}
        }
        let first = reader.byte()?;
        let low = usize::from(first & 0x3F);
        let element = match first {
            0..0x40 => ElementHeader::Text(low),
            0x40..0x80 => ElementHeader::Text(low << 8 | usize::from(reader.byte()?)),
            0x80 => ElementHeader::Text(u32::from_be_bytes(reader.array()?) as usize),
            0xC0 => ElementHeader::Number(2),
            0xD0 => ElementHeader::Number(4),
            0xE0 => ElementHeader::Number(8),
            0xF0 => ElementHeader::Number(3),
            0xFE => ElementHeader::Number(1),
            0xF1..=0xFD => ElementHeader::Immediate(i64::from(first & 0x0F) - 1),
            _ => return None,
        };
        element.read(&mut reader, out)?;
    }
    reader.is_empty().then_some(())
}

/// Appends the fields and values of a zipmap, which Redis wrote until 2.4.
pub fn decode_zipmap(bytes: &[u8], out: &mut Strings) -> Option<()> {
    let mut reader = Reader::new(bytes, 0);
    reader.byte()?;
    let mut is_value = false;
    loop {
        let length = match reader.byte()? {
            END => break,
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

/// Appends the numbers of an intset.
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
