//! RDB's length and string encodings.

use crate::net::resp::parse_int;

use super::lzf::decompress;

/// Length of the longest string that can be integer-encoded.
const INTEGER_STRING_LEN_MAX: usize = 11;

/// A cursor over encoded content. Its methods return `None` for malformed input.
pub struct Reader<'b> {
    rest: &'b [u8],
    /// How many more bytes decompression may produce.
    decompression_budget: usize,
}

/// The prefix of an encoded string: either its length, or a marker for a special encoding.
enum LengthPrefix {
    Plain(usize),
    /// A little-endian integer of this many bytes follows.
    Number(usize),
    Compressed,
}

/// Appends a length-encoded number.
#[inline]
pub fn put_length(number: u64, out: &mut Vec<u8>) {
    match number {
        0..0x40 => out.push(number as u8),
        0x40..0x4000 => out.extend_from_slice(&(0x4000 | number as u16).to_be_bytes()),
        0x4000..=0xFFFF_FFFF => {
            out.push(0x80);
            out.extend_from_slice(&(number as u32).to_be_bytes());
        }
        _ => {
            out.push(0x81);
            out.extend_from_slice(&number.to_be_bytes());
        }
    }
}

/// Appends a string, integer-encoded if it is a 32-bit integer.
#[inline]
pub fn put_string(text: &[u8], out: &mut Vec<u8>) {
    if matches!(text, [b'-' | b'0'..=b'9', ..])
        && text.len() <= INTEGER_STRING_LEN_MAX
        && let Some(number) = parse_int(text)
        && put_number(number, out)
    {
        return;
    }
    put_length(text.len() as u64, out);
    out.extend_from_slice(text);
}

/// Appends an integer-encoded string. Returns false if the number needs more than 32 bits.
#[inline]
pub(super) fn put_number(number: i64, out: &mut Vec<u8>) -> bool {
    if let Ok(number) = i8::try_from(number) {
        out.extend_from_slice(&[0xC0, number as u8]);
    } else if let Ok(number) = i16::try_from(number) {
        out.push(0xC1);
        out.extend_from_slice(&number.to_le_bytes());
    } else if let Ok(number) = i32::try_from(number) {
        out.push(0xC2);
        out.extend_from_slice(&number.to_le_bytes());
    } else {
        return false;
    }
    true
}

impl<'b> Reader<'b> {
    /// `decompressed_max` limits the total decompressed size of all compressed strings.
    pub fn new(content: &'b [u8], decompressed_max: usize) -> Self {
        Reader {
            rest: content,
            decompression_budget: decompressed_max,
        }
    }

    /// How many more bytes decompression may produce.
    pub fn decompression_budget(&self) -> usize {
        self.decompression_budget
    }

    pub fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    pub fn byte(&mut self) -> Option<u8> {
        self.array::<1>().map(|[byte]| byte)
    }

    pub fn array<const COUNT: usize>(&mut self) -> Option<[u8; COUNT]> {
        let (array, rest) = self.rest.split_first_chunk()?;
        self.rest = rest;
        Some(*array)
    }

    pub fn bytes(&mut self, count: usize) -> Option<&'b [u8]> {
        let (bytes, rest) = self.rest.split_at_checked(count)?;
        self.rest = rest;
        Some(bytes)
    }

    /// Reads a length-encoded count.
    pub fn count(&mut self) -> Option<usize> {
        match self.length_prefix()? {
            LengthPrefix::Plain(count) => Some(count),
            LengthPrefix::Number(_) | LengthPrefix::Compressed => None,
        }
    }

    pub fn string(&mut self) -> Option<Vec<u8>> {
        match self.length_prefix()? {
            LengthPrefix::Plain(count) => self.bytes(count).map(<[u8]>::to_vec),
            LengthPrefix::Number(count) => {
                let number = decode_signed_le(self.bytes(count)?);
                Some(number.to_string().into_bytes())
            }
            LengthPrefix::Compressed => {
                let (from, to) = (self.count()?, self.count()?);
                self.decompression_budget = self.decompression_budget.checked_sub(to)?;
                decompress(self.bytes(from)?, to)
            }
        }
    }

    fn length_prefix(&mut self) -> Option<LengthPrefix> {
        let first = self.byte()?;
        let low = usize::from(first & 0x3F);
        Some(match (first >> 6, low) {
            (0, _) => LengthPrefix::Plain(low),
            (1, _) => LengthPrefix::Plain(low << 8 | usize::from(self.byte()?)),
            (2, 0) => LengthPrefix::Plain(u32::from_be_bytes(self.array()?) as usize),
            (2, 1) => LengthPrefix::Plain(usize::try_from(u64::from_be_bytes(self.array()?)).ok()?),
            (3, 0..=2) => LengthPrefix::Number(1 << low),
            (3, 3) => LengthPrefix::Compressed,
            _ => return None,
        })
    }
}

/// Decodes a signed little-endian integer of up to 8 bytes.
pub(super) fn decode_signed_le(bytes: &[u8]) -> i64 {
    let mut wide = [0; 8];
    wide[..bytes.len()].copy_from_slice(bytes);
    let unused = 64 - 8 * bytes.len() as u32;
    i64::from_le_bytes(wide).unbounded_shl(unused) >> unused.min(63)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decompressed_size_is_limited() {
        // The limit applies to the total of all strings.
        let twice = [0xC3, 2, 1, 0, b'a', 0xC3, 2, 1, 0, b'a'];
        let mut reader = Reader::new(&twice, 1);
        assert_eq!(reader.string().unwrap(), b"a");
        assert_eq!(reader.string(), None);
    }

    #[test]
    fn strings_and_lengths_round_trip() {
        for text in [
            "",
            "a",
            "0",
            "-1",
            "127",
            "-32768",
            "32768",
            "2147483648",
            "01",
            "-",
            "+1",
        ] {
            let mut bytes = Vec::new();
            put_string(text.as_bytes(), &mut bytes);
            let mut reader = Reader::new(&bytes, 0);
            assert_eq!(reader.string().unwrap(), text.as_bytes());
            assert!(reader.is_empty(), "{text}");
        }
        for number in [0, 63, 64, 16_383, 16_384, 1 << 32, u64::MAX] {
            let mut bytes = Vec::new();
            put_length(number, &mut bytes);
            assert_eq!(Reader::new(&bytes, 0).count().unwrap() as u64, number);
        }
    }

    #[test]
    fn integers_are_sign_extended() {
        assert_eq!(decode_signed_le(&[0xFF]), -1);
        assert_eq!(decode_signed_le(&[0, 0, 0x80]), -(1 << 23));
        assert_eq!(decode_signed_le(&[0, 1]), 256);
        assert_eq!(decode_signed_le(&i64::MIN.to_le_bytes()), i64::MIN);
        assert_eq!(decode_signed_le(&[]), 0);
    }
}
