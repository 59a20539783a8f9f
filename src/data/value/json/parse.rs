//! Parses JSON text (RFC 8259) into the packed encoding.
//!
//! What it accepts, and the words of its errors, decide the results of log entries. A library's would change with its
//! version, and with the features that an embedding application turns on. The errors are worded like those of Redis.

use std::borrow::Cow;
use std::collections::HashSet;
use std::fmt;

use indexmap::IndexMap;

use crate::base::limits::{JSON_DEPTH_MAX, JSON_DOCUMENT_BYTES_MAX};

use super::packed::{self, Header};
use super::print::plain_len;
use super::{Node, Number};

/// Why a text is not accepted, and where.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JsonError {
    reason: &'static str,
    line: usize,
    column: usize,
}

impl JsonError {
    /// The message without its position.
    pub fn reason(&self) -> &'static str {
        self.reason
    }
}

impl fmt::Display for JsonError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let JsonError {
            reason,
            line,
            column,
        } = self;
        write!(f, "{reason} at line {line} column {column}")
    }
}

/// A value in the packed encoding.
#[derive(Debug, Clone)]
pub struct Parsed {
    pub(super) bytes: Vec<u8>,
    depth: usize,
}

impl Parsed {
    /// Of members with the same name, the last value takes the first one's position. O(size times depth).
    ///
    /// # Errors
    /// The text is not one JSON value, or exceeds a limit.
    pub fn new(text: &[u8]) -> Result<Parsed, JsonError> {
        let mut scanner = Scanner { text, offset: 0 };
        let parsed = scanner.value().and_then(|parsed| {
            scanner.skip_whitespace();
            match scanner.next() {
                Some(_) => Err("trailing characters"),
                None => Ok(parsed),
            }
        });
        parsed.map_err(|reason| {
            let read = &text[..scanner.offset];
            let line_start = memchr::memrchr(b'\n', read).map_or(0, |newline| newline + 1);
            JsonError {
                reason,
                line: 1 + memchr::memchr_iter(b'\n', read).count(),
                column: read.len() - line_start,
            }
        })
    }

    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub fn root(&self) -> Node<'_> {
        Node::from_packed(&self.bytes)
    }

    /// The levels of nesting in the text: 0 for a scalar.
    pub fn depth(&self) -> usize {
        self.depth
    }
}

type Scanned<T> = Result<T, &'static str>;

const END_IN_VALUE: &str = "EOF while parsing a value";
const END_IN_STRING: &str = "EOF while parsing a string";
const INVALID_NUMBER: &str = "invalid number";
const INVALID_ESCAPE: &str = "invalid escape";

/// A position in a text. Paths use it for their strings and literals.
pub(super) struct Scanner<'t> {
    pub text: &'t [u8],
    /// After an error, the offending byte is the one before this.
    pub offset: usize,
}

impl<'t> Scanner<'t> {
    #[inline]
    pub fn peek(&self) -> Option<u8> {
        self.text.get(self.offset).copied()
    }

    #[inline]
    pub fn next(&mut self) -> Option<u8> {
        self.peek().inspect(|_| self.offset += 1)
    }

    /// Consumes `expected` if it comes next.
    #[inline]
    pub fn take(&mut self, expected: &[u8]) -> bool {
        let is_next = self.text[self.offset..].starts_with(expected);
        self.offset += usize::from(is_next) * expected.len();
        is_next
    }

    #[inline]
    pub fn take_while(&mut self, is_part: impl Fn(u8) -> bool) -> &'t [u8] {
        let rest = &self.text[self.offset..];
        let len = rest.iter().take_while(|byte| is_part(**byte)).count();
        self.offset += len;
        &rest[..len]
    }

    #[inline]
    pub fn skip_whitespace(&mut self) {
        self.take_while(|byte| matches!(byte, b' ' | b'\t' | b'\n' | b'\r'));
    }

    pub fn value(&mut self) -> Scanned<Parsed> {
        let mut bytes = Vec::with_capacity((self.text.len() - self.offset).min(4096) + 8);
        let depth = self.write_value(JSON_DEPTH_MAX, &mut bytes)?;
        Ok(Parsed { bytes, depth })
    }

    /// Returns the value's depth.
    fn write_value(&mut self, depth_max: usize, out: &mut Vec<u8>) -> Scanned<usize> {
        self.skip_whitespace();
        let mut depth = 0;
        match self.next().ok_or(END_IN_VALUE)? {
            b'"' => packed::put_text([&self.string(b'"')?], out),
            b'n' => out.push(self.word(b"ull", packed::NULL)?),
            b't' => out.push(self.word(b"rue", packed::TRUE)?),
            b'f' => out.push(self.word(b"alse", packed::FALSE)?),
            b'-' | b'0'..=b'9' => {
                self.offset -= 1;
                packed::put_number(self.number()?, out);
            }
            b'[' | b'{' if depth_max == 0 => return Err("recursion limit exceeded"),
            open @ (b'[' | b'{') => depth = self.write_container(open == b'{', depth_max, out)?,
            _ => return Err("expected value"),
        }
        match out.len() <= JSON_DOCUMENT_BYTES_MAX {
            true => Ok(depth),
            false => Err("document larger than 512 MB"),
        }
    }

    fn word(&mut self, rest: &[u8], tag: u8) -> Scanned<u8> {
        for expected in rest {
            if self.next().ok_or(END_IN_VALUE)? != *expected {
                return Err("expected ident");
            }
        }
        Ok(tag)
    }

    fn write_container(
        &mut self,
        is_object: bool,
        depth_max: usize,
        out: &mut Vec<u8>,
    ) -> Scanned<usize> {
        let (close, unexpected_end, unexpected_byte) = match is_object {
            true => (b'}', "EOF while parsing an object", "expected `,` or `}`"),
            false => (b']', "EOF while parsing a list", "expected `,` or `]`"),
        };
        let (start, mut header, mut depth) = (out.len(), Header::empty(is_object), 0);
        header.write(out);
        let items_start = out.len();
        loop {
            self.skip_whitespace();
            if self.peek().ok_or(unexpected_end)? == close {
                self.offset += 1;
                break;
            }
            if header.count > 0 {
                (self.next() == Some(b','))
                    .then_some(())
                    .ok_or(unexpected_byte)?;
                self.skip_whitespace();
                if self.take(&[close]) {
                    return Err("trailing comma");
                }
            }
            if is_object {
                self.write_name(out)?;
            }
            depth = depth.max(self.write_value(depth_max - 1, out)?);
            header.count += 1;
        }
        if is_object && has_duplicates(&out[items_start..], header.count) {
            header.count = remove_duplicates(out, items_start);
        }
        header.content_bytes = out.len() - items_start;
        header.replace(out, start, items_start - start);
        Ok(depth + 1)
    }

    fn write_name(&mut self, out: &mut Vec<u8>) -> Scanned<()> {
        if self.next().ok_or(END_IN_VALUE)? != b'"' {
            return Err("key must be a string");
        }
        packed::put_name(&self.string(b'"')?, out);
        self.skip_whitespace();
        match self.next().ok_or("EOF while parsing an object")? {
            b':' => Ok(()),
            _ => Err("expected `:`"),
        }
    }

    /// Reads a string after its opening `quote`.
    #[inline]
    pub fn string(&mut self, quote: u8) -> Scanned<Cow<'t, [u8]>> {
        let mut string = Cow::Borrowed(&[][..]);
        loop {
            let rest = &self.text[self.offset..];
            let plain = match quote {
                b'"' => &rest[..plain_len(rest)],
                _ => {
                    let is_special = |byte: &u8| *byte < 0x20 || [quote, b'\\'].contains(byte);
                    rest.split(is_special).next().unwrap_or_default()
                }
            };
            self.offset += plain.len();
            match &mut string {
                Cow::Borrowed(_) => string = Cow::Borrowed(plain),
                Cow::Owned(string) => string.extend_from_slice(plain),
            }
            match self.next().ok_or(END_IN_STRING)? {
                b'\\' => {
                    let escaped = self.escape(quote)?;
                    let string = string.to_mut();
                    string.extend_from_slice(escaped.encode_utf8(&mut [0; 4]).as_bytes());
                }
                0..0x20 => {
                    return Err("control character (\\u0000-\\u001F) found while parsing a string");
                }
                _ if string.is_ascii() || str::from_utf8(&string).is_ok() => return Ok(string),
                _ => return Err("invalid unicode code point"),
            }
        }
    }

    fn escape(&mut self, quote: u8) -> Scanned<char> {
        Ok(match self.next().ok_or(END_IN_STRING)? {
            b'b' => '\x08',
            b'f' => '\x0C',
            b'n' => '\n',
            b'r' => '\r',
            b't' => '\t',
            b'u' => {
                let first = self.code_unit()?;
                let second = match first {
                    0xD800..0xDC00 if self.take(b"\\u") => Some(self.code_unit()?),
                    _ => None,
                };
                let decoded = char::decode_utf16([first].into_iter().chain(second)).next();
                let decoded = decoded.and_then(Result::ok);
                decoded.ok_or("lone leading surrogate in hex escape")?
            }
            byte if [b'"', b'\\', b'/', quote].contains(&byte) => byte.into(),
            _ => return Err(INVALID_ESCAPE),
        })
    }

    fn code_unit(&mut self) -> Scanned<u16> {
        (0..4).try_fold(0, |unit, _| {
            let digit = char::from(self.next().ok_or(END_IN_STRING)?).to_digit(16);
            Ok(unit << 4 | digit.ok_or(INVALID_ESCAPE)? as u16)
        })
    }

    fn digits(&mut self) -> Scanned<&'t [u8]> {
        match self.take_while(|byte| byte.is_ascii_digit()) {
            [] => Err(self.next().map_or(END_IN_VALUE, |_| INVALID_NUMBER)),
            digits => Ok(digits),
        }
    }

    /// An integer that does not fit 64 bits, and `-0`, are floats.
    fn number(&mut self) -> Scanned<Number> {
        let start = self.offset;
        let (is_negative, digits) = (self.take(b"-"), self.digits()?);
        if let [b'0', _, ..] = digits {
            self.offset -= digits.len() - 2;
            return Err(INVALID_NUMBER);
        }
        let integer_end = self.offset;
        if self.take(b".") {
            self.digits()?;
        }
        if self.take(b"e") || self.take(b"E") {
            self.offset += usize::from(matches!(self.peek(), Some(b'+' | b'-')));
            self.digits()?;
        }
        let magnitude = digits.iter().try_fold(0u64, |number, digit| {
            number.checked_mul(10)?.checked_add((digit - b'0').into())
        });
        let integer = match magnitude.filter(|_| self.offset == integer_end) {
            Some(magnitude) if !is_negative => Some(Number::from_unsigned(magnitude)),
            Some(magnitude @ 1..) => 0i64.checked_sub_unsigned(magnitude).map(Number::Integer),
            _ => None,
        };
        let float = || {
            let text = str::from_utf8(&self.text[start..self.offset]).ok()?;
            let float = text.parse().ok().filter(|float: &f64| float.is_finite());
            float.map(Number::Float)
        };
        integer.or_else(float).ok_or("number out of range")
    }
}

fn has_duplicates(mut members: &[u8], count: usize) -> bool {
    const SCANNED_NAMES_MAX: usize = 32;
    let mut names = std::iter::from_fn(|| Some(packed::take_item(&mut members, true)?.0));
    if count > SCANNED_NAMES_MAX {
        let mut seen =
            HashSet::with_capacity_and_hasher(count, foldhash::fast::RandomState::default());
        return names.any(|name| !seen.insert(name));
    }
    let mut seen = [&[][..]; SCANNED_NAMES_MAX];
    names.enumerate().any(|(index, name)| {
        seen[index] = name;
        let is_same = |other: &&[u8]| other.last() == name.last() && *other == name;
        seen[..index].iter().any(is_same)
    })
}

/// Rewrites the members from `start` on, and returns how many remain.
fn remove_duplicates(out: &mut Vec<u8>, start: usize) -> usize {
    let members = out.split_off(start);
    let mut rest = &members[..];
    let unique: IndexMap<_, _> =
        std::iter::from_fn(|| packed::take_item(&mut rest, true)).collect();
    for (name, value) in &unique {
        packed::put_name(name, out);
        out.extend_from_slice(value);
    }
    unique.len()
}
