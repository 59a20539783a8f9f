//! Converts CBOR (RFC 8949), in which Redis 8.8 saves a JSON document, to JSON text.
//!
//! Only what JSON can express exactly is accepted. A numeric array may be a typed array (RFC 8746). Floats of fewer than
//! 64 bits are widened, which keeps their value. A declared length never sizes an allocation.

use std::borrow::Cow;
use std::collections::HashSet;

use ciborium_ll::{Decoder, Header, simple};
use half::{bf16, f16};

/// What is wrong with the input, as a noun phrase.
type Fault = &'static str;

const MALFORMED: Fault = "malformed CBOR";
const TOO_LONG: Fault = "too much text";

/// The tag of an array of little-endian bfloat16 numbers, which RFC 8746 lacks.
const BFLOAT16_ARRAY_TAG: u64 = 0x1_0000;

/// Converts exactly one data item, of at most `depth_max` nested containers, to at most `text_bytes_max` bytes.
pub(super) fn to_json_text(
    cbor: &[u8],
    depth_max: usize,
    text_bytes_max: usize,
) -> Result<Vec<u8>, Fault> {
    let mut transcoder = Transcoder {
        rest: cbor,
        text: Vec::new(),
        text_bytes_max,
    };
    let header = transcoder.read_header()?;
    transcoder.convert_item(header, depth_max)?;
    match transcoder.rest {
        [] => Ok(transcoder.text),
        _ => Err("bytes after the end of its CBOR"),
    }
}

struct Transcoder<'c> {
    rest: &'c [u8],
    text: Vec<u8>,
    text_bytes_max: usize,
}

impl<'c> Transcoder<'c> {
    fn read_bytes(&mut self, count: usize) -> Result<&'c [u8], Fault> {
        self.rest.split_off(..count).ok_or(MALFORMED)
    }

    fn read_header(&mut self) -> Result<Header, Fault> {
        let mut decoder = Decoder::from(self.rest);
        let header = decoder.pull().map_err(|_| MALFORMED)?;
        match (header, self.read_bytes(decoder.offset())?) {
            // The two-byte form of a small simple value is not well-formed.
            (Header::Simple(..32), [_, _]) => Err(MALFORMED),
            _ => Ok(header),
        }
    }

    /// The header of a container's next element. `remaining` is `None` if a break ends the container.
    fn read_element(&mut self, remaining: &mut Option<usize>) -> Result<Option<Header>, Fault> {
        match remaining {
            Some(0) => Ok(None),
            Some(count) => {
                *count -= 1;
                self.read_header().map(Some)
            }
            None => Ok(Some(self.read_header()?).filter(|header| *header != Header::Break)),
        }
    }

    /// Reads a byte string or a text string, which may come in segments.
    fn read_string(&mut self, header: Header) -> Result<Cow<'c, [u8]>, Fault> {
        if let Header::Bytes(Some(count)) | Header::Text(Some(count)) = header {
            return self.read_bytes(count).map(Cow::Borrowed);
        }
        let mut joined = Vec::new();
        while let Some(segment) = self.read_element(&mut None)? {
            match (header, segment) {
                (Header::Bytes(_), Header::Bytes(Some(count)))
                | (Header::Text(_), Header::Text(Some(count))) => {
                    joined.extend_from_slice(self.read_bytes(count)?);
                }
                _ => return Err(MALFORMED),
            }
        }
        Ok(joined.into())
    }

    fn write(&mut self, text: &str) -> Result<(), Fault> {
        if text.len() > self.text_bytes_max - self.text.len() {
            return Err(TOO_LONG);
        }
        self.text.extend_from_slice(text.as_bytes());
        Ok(())
    }

    fn write_integer(&mut self, number: impl itoa::Integer) -> Result<(), Fault> {
        self.write(itoa::Buffer::new().format(number))
    }

    fn write_float(&mut self, number: f64) -> Result<(), Fault> {
        match number.is_finite() {
            true => self.write(ryu::Buffer::new().format_finite(number)),
            false => Err("a number that is not finite"),
        }
    }

    fn write_string(&mut self, bytes: &[u8]) -> Result<(), Fault> {
        let mut rest = std::str::from_utf8(bytes).map_err(|_| "a string that is not UTF-8")?;
        self.write("\"")?;
        while let Some(offset) = rest.find(|one| matches!(one, '\0'..' ' | '"' | '\\')) {
            self.write(&rest[..offset])?;
            match rest.as_bytes()[offset] {
                b'"' => self.write("\\\"")?,
                b'\\' => self.write("\\\\")?,
                b'\n' => self.write("\\n")?,
                control => self.write(&format!("\\u{control:04x}"))?,
            }
            rest = &rest[offset + 1..];
        }
        self.write(rest)?;
        self.write("\"")
    }

    /// `depth_left` is the number of containers that may still be nested.
    fn convert_item(&mut self, header: Header, depth_left: usize) -> Result<(), Fault> {
        let inner_depth = || depth_left.checked_sub(1).ok_or("too deep a nesting");
        match header {
            Header::Positive(number) => self.write_integer(number),
            Header::Negative(complement) => {
                let complement = i64::try_from(complement);
                self.write_integer(!complement.map_err(|_| "an integer below -2^63")?)
            }
            Header::Float(number) => self.write_float(number),
            Header::Simple(simple::FALSE) => self.write("false"),
            Header::Simple(simple::TRUE) => self.write("true"),
            Header::Simple(simple::NULL) => self.write("null"),
            Header::Simple(_) => Err("an unknown CBOR simple value"),
            Header::Text(_) => {
                let text = self.read_string(header)?;
                self.write_string(&text)
            }
            Header::Array(count) => self.convert_array(count, inner_depth()?),
            Header::Map(count) => self.convert_map(count, inner_depth()?),
            Header::Tag(tag) => {
                let element = ElementType::of_tag(tag).ok_or("an unknown CBOR tag")?;
                inner_depth()?;
                self.convert_typed_array(element)
            }
            Header::Bytes(_) => Err("a CBOR byte string"),
            Header::Break => Err(MALFORMED),
        }
    }

    fn convert_array(&mut self, mut count: Option<usize>, depth_left: usize) -> Result<(), Fault> {
        self.write("[")?;
        let mut separator = "";
        while let Some(header) = self.read_element(&mut count)? {
            self.write(std::mem::replace(&mut separator, ","))?;
            self.convert_item(header, depth_left)?;
        }
        self.write("]")
    }

    fn convert_map(&mut self, mut count: Option<usize>, depth_left: usize) -> Result<(), Fault> {
        self.write("{")?;
        let mut names = HashSet::new();
        while let Some(header) = self.read_element(&mut count)? {
            if !matches!(header, Header::Text(_)) {
                return Err("a member name that is not a string");
            }
            let name = self.read_string(header)?;
            self.write(if names.is_empty() { "" } else { "," })?;
            self.write_string(&name)?;
            if !names.insert(name) {
                return Err("a repeated member name");
            }
            self.write(":")?;
            let header = self.read_header()?;
            self.convert_item(header, depth_left)?;
        }
        self.write("}")
    }

    fn convert_typed_array(&mut self, element: ElementType) -> Result<(), Fault> {
        let bytes = match self.read_header()? {
            header @ Header::Bytes(_) => self.read_string(header)?,
            _ => return Err(MALFORMED),
        };
        if !bytes.len().is_multiple_of(element.width_bytes) {
            return Err("a typed array with a partial element");
        }
        self.write("[")?;
        let mut separator = "";
        for number in bytes.chunks_exact(element.width_bytes) {
            self.write(std::mem::replace(&mut separator, ","))?;
            let append = |bits: u64, byte: &u8| bits << 8 | u64::from(*byte);
            let bits = match element.is_little_endian {
                true => number.iter().rev().fold(0, append),
                false => number.iter().fold(0, append),
            };
            let unused_bits = 64 - 8 * element.width_bytes;
            match element.number {
                Number::Unsigned => self.write_integer(bits),
                Number::Signed => self.write_integer((bits << unused_bits) as i64 >> unused_bits),
                Number::Float(widen) => self.write_float(widen(bits)),
            }?;
        }
        self.write("]")
    }
}

#[derive(Clone, Copy)]
enum Number {
    Unsigned,
    Signed,
    /// Has the function that turns the bits into a double.
    Float(fn(u64) -> f64),
}

/// The type of a typed array's elements.
#[derive(Clone, Copy)]
struct ElementType {
    number: Number,
    width_bytes: usize,
    is_little_endian: bool,
}

impl ElementType {
    /// The bits of a tag of RFC 8746 are `010fsell`: float, signed, little-endian, and the logarithm of the width.
    fn of_tag(tag: u64) -> Option<ElementType> {
        let float = |widen, width_bytes| (Number::Float(widen), width_bytes);
        let (number, width_bytes) = match tag {
            64..=71 => (Number::Unsigned, 1 << (tag & 3)),
            72..=75 | 77..=79 => (Number::Signed, 1 << (tag & 3)),
            80 | 84 => float(|bits| f16::from_bits(bits as u16).into(), 2),
            81 | 85 => float(|bits| f32::from_bits(bits as u32).into(), 4),
            82 | 86 => float(f64::from_bits, 8),
            BFLOAT16_ARRAY_TAG => float(|bits| bf16::from_bits(bits as u16).into(), 2),
            _ => return None,
        };
        Some(ElementType {
            number,
            width_bytes,
            is_little_endian: tag & 4 != 0 || tag == BFLOAT16_ARRAY_TAG,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn convert_within(hex: &str, depth_max: usize, bytes_max: usize) -> Result<String, Fault> {
        let digits = hex.replace(' ', "");
        let byte = |at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap();
        let cbor = Vec::from_iter((0..digits.len()).step_by(2).map(byte));
        to_json_text(&cbor, depth_max, bytes_max).map(|text| String::from_utf8(text).unwrap())
    }

    fn convert(hex: &str) -> Result<String, Fault> {
        convert_within(hex, 8, 1000)
    }

    const VALID: &[(&str, &str)] = &[
        ("17", "23"),
        ("1b ffffffffffffffff", "18446744073709551615"),
        ("3b 7fffffffffffffff", "-9223372036854775808"),
        ("f9 3c00", "1.0"),
        ("f9 8000", "-0.0"),
        ("fa 47c35000", "100000.0"),
        ("fb 7e37e43c8800759c", "1e300"),
        ("83 f4 f5 f6", "[false,true,null]"),
        ("66 22 5c 0a 01 c3bc", r#""\"\\\n\u0001ü""#),
        ("a2 617a 80 6161 a0", r#"{"z":[],"a":{}}"#),
        ("bf 7f 6161 6162 ff 9f 01 02 ff ff", r#"{"ab":[1,2]}"#),
        ("d840 42 00ff", "[0,255]"),
        ("d848 42 7f80", "[127,-128]"),
        ("d841 42 0102", "[258]"),
        ("d845 42 0102", "[513]"),
        ("d847 48 ffffffffffffffff", "[18446744073709551615]"),
        ("d84d 44 feff0100", "[-2,1]"),
        ("d84e 44 00000080", "[-2147483648]"),
        ("d84f 48 0000000000000080", "[-9223372036854775808]"),
        ("d854 44 003c00c1", "[1.0,-2.5]"),
        ("d855 44 cdcc8c3f", "[1.100000023841858]"),
        ("d856 48 9a9999999999f13f", "[1.1]"),
        ("d852 5f 43 3ff199 45 999999999a ff", "[1.1]"),
        ("da00010000 44 803f20c0", "[1.0,-2.5]"),
        ("d855 40", "[]"),
    ];

    #[test]
    fn every_json_type_and_typed_array_is_converted() {
        for (hex, text) in VALID {
            assert_eq!(convert(hex).as_deref(), Ok(*text), "{hex}");
        }
    }

    #[test]
    fn truncated_and_extended_items_are_rejected() {
        for (hex, _) in VALID {
            let digits = hex.replace(' ', "");
            for end in (0..digits.len()).step_by(2) {
                assert_eq!(convert(&digits[..end]), Err(MALFORMED), "{hex} up to {end}");
            }
            assert!(convert(&format!("{hex}00")).is_err(), "{hex}");
        }
    }

    #[test]
    fn what_json_cannot_express_is_rejected_with_a_reason() {
        for (hex, reason) in [
            ("3b 8000000000000000", "below -2^63"),
            ("f9 7e00", "not finite"),
            ("d854 42 007c", "not finite"),
            ("f7", "simple value"),
            ("f8 14", "malformed"),
            ("41 00", "byte string"),
            ("61 ff", "UTF-8"),
            ("7f 41 61 ff", "malformed"),
            ("a1 01 01", "not a string"),
            ("a2 6161 01 6161 02", "repeated"),
            ("bf 6161 ff", "malformed"),
            ("c1 00", "tag"),
            // A reserved tag, and floats of 128 bits.
            ("d84c 40", "tag"),
            ("d857 40", "tag"),
            ("d855 43 000000", "partial"),
            ("d855 80", "malformed"),
            ("9b ffffffffffffffff", "malformed"),
            ("7b ffffffffffffffff", "malformed"),
        ] {
            let fault = convert(hex).unwrap_err();
            assert!(fault.contains(reason), "{hex}: {fault}");
        }
    }

    #[test]
    fn depth_and_length_are_limited() {
        for innermost in ["80", "a0", "d840 40"] {
            assert!(convert_within(&format!("81 {innermost}"), 2, 4).is_ok());
            assert!(convert_within(&format!("81 {innermost}"), 1, 4).is_err());
            assert_eq!(
                convert_within(&format!("81 {innermost}"), 2, 3),
                Err(TOO_LONG)
            );
        }
    }
}
