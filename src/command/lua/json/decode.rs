//! `cjson.decode`: parses JSON into Lua values.

use crate::command::lua::buffer::Buffer;
use crate::command::lua::ffi::Lua;
use crate::command::lua::readonly::set_readonly;
use crate::command::lua::{budget, number};

use super::{ARRAY_MARKER, options};

/// The maximum nesting depth, so that recursion cannot overflow the thread's stack. It caps `decode_max_depth`.
const DEPTH_MAX: i32 = 2000;

pub extern "C-unwind" fn decode(lua: Lua) -> i32 {
    if lua.top() != 1 {
        lua.fail_argument(1, c"expected 1 argument");
    }
    let text = lua.check_bytes(1);
    if text.len() >= 2 && text[..2].contains(&0) {
        lua.fail("JSON parser does not support UTF-16 or UTF-32");
    }
    // Charge the script's work budget: decoding takes about 5 ns per byte.
    budget::spend(text.len() as u64);
    let options = *options(lua);
    let mut decoder = Decoder {
        lua,
        text,
        position: 0,
        depth: 0,
        depth_max: options.decode_max_depth.min(DEPTH_MAX),
        allow_invalid_numbers: options.decode_invalid_numbers,
        array_metatable: options
            .decode_array_with_array_mt
            .then(|| push_array_metatable(lua)),
        scratch: Buffer::new(lua),
    };
    let token = decoder.next_token();
    decoder.parse_value(token);
    match decoder.next_token() {
        Token {
            kind: TokenKind::End,
            ..
        } => 1,
        other => decoder.fail("the end", other),
    }
}

/// Returns its stack index.
fn push_array_metatable(lua: Lua) -> i32 {
    lua.new_table(0, 1);
    lua.push_bytes(ARRAY_MARKER);
    lua.push_boolean(true);
    lua.raw_set(-3);
    set_readonly(lua, -1, true);
    lua.top()
}

#[derive(Clone, Copy, PartialEq)]
enum TokenKind {
    ObjectBegin,
    ObjectEnd,
    ArrayBegin,
    ArrayEnd,
    /// A string, whose value the scanner has already pushed onto the Lua stack.
    String,
    Number(f64),
    Boolean(bool),
    Null,
    Colon,
    Comma,
    End,
    Error(&'static str),
}

#[derive(Clone, Copy)]
struct Token {
    kind: TokenKind,
    offset: usize,
}

struct Decoder<'t> {
    lua: Lua,
    /// The JSON input. It is followed by a NUL, like every Lua string.
    text: &'t [u8],
    position: usize,
    depth: i32,
    depth_max: i32,
    allow_invalid_numbers: bool,
    /// The stack index of the metatable that arrays get.
    array_metatable: Option<i32>,
    /// The buffer for unescaping strings.
    scratch: Buffer,
}

impl Decoder<'_> {
    fn byte_at(&self, offset: usize) -> u8 {
        self.text.get(offset).copied().unwrap_or(0)
    }

    fn next_token(&mut self) -> Token {
        while matches!(self.byte_at(self.position), b' ' | b'\t' | b'\n' | b'\r') {
            self.position += 1;
        }
        let offset = self.position;
        let kind = match self.byte_at(offset) {
            0 => {
                return Token {
                    kind: TokenKind::End,
                    offset,
                };
            }
            b'{' => TokenKind::ObjectBegin,
            b'}' => TokenKind::ObjectEnd,
            b'[' => TokenKind::ArrayBegin,
            b']' => TokenKind::ArrayEnd,
            b':' => TokenKind::Colon,
            b',' => TokenKind::Comma,
            b'"' => return self.scan_string(),
            _ => return self.scan_literal(),
        };
        self.position += 1;
        Token { kind, offset }
    }

    fn scan_literal(&mut self) -> Token {
        let offset = self.position;
        let words = [
            ("true", TokenKind::Boolean(true)),
            ("false", TokenKind::Boolean(false)),
            ("null", TokenKind::Null),
        ];
        for (word, kind) in words {
            if self.text[offset..].starts_with(word.as_bytes()) {
                self.position += word.len();
                return Token { kind, offset };
            }
        }
        let is_number = matches!(self.byte_at(offset), b'-' | b'0'..=b'9');
        let is_invalid = self.is_invalid_number();
        let kind = match (is_number, is_invalid) {
            (true, true) if !self.allow_invalid_numbers => TokenKind::Error("invalid number"),
            (false, false) => TokenKind::Error("invalid token"),
            (false, true) if !self.allow_invalid_numbers => TokenKind::Error("invalid token"),
            _ => match number::parse(self.text, offset) {
                None => TokenKind::Error("invalid number"),
                Some((number, end)) => {
                    self.position = end;
                    TokenKind::Number(number)
                }
            },
        };
        Token { kind, offset }
    }

    /// Whether the input continues with a number that is invalid in JSON: `+1`, `01`, `0x1`, `inf`, `nan`.
    fn is_invalid_number(&self) -> bool {
        if self.byte_at(self.position) == b'+' {
            return true;
        }
        let offset = self.position + usize::from(self.byte_at(self.position) == b'-');
        match self.byte_at(offset) {
            b'0' => matches!(self.byte_at(offset + 1), b'x' | b'X' | b'0'..=b'9'),
            0..=b'9' => false,
            _ => self.text.get(offset..offset + 3).is_some_and(|word| {
                word.eq_ignore_ascii_case(b"inf") || word.eq_ignore_ascii_case(b"nan")
            }),
        }
    }

    /// Reads a string and pushes it onto the Lua stack.
    fn scan_string(&mut self) -> Token {
        let start = self.position;
        self.position += 1;
        let from = self.position;
        let is_end = |byte: &u8| matches!(byte, b'"' | b'\\' | 0);
        let rest = &self.text[from..];
        let plain = rest.iter().position(is_end).unwrap_or(rest.len());
        self.position += plain;
        if self.byte_at(self.position) == b'"' {
            self.lua.push_bytes(&self.text[from..self.position]);
            self.position += 1;
            return Token {
                kind: TokenKind::String,
                offset: start,
            };
        }
        self.scratch.clear();
        self.scratch.put(&self.text[from..self.position]);
        loop {
            let error = match self.byte_at(self.position) {
                b'"' => break,
                0 => "unexpected end of string",
                b'\\' => match self.scan_escape() {
                    Ok(()) => continue,
                    Err(text) => text,
                },
                byte => {
                    self.scratch.put_byte(byte);
                    self.position += 1;
                    continue;
                }
            };
            let (kind, offset) = (TokenKind::Error(error), self.position);
            return Token { kind, offset };
        }
        self.position += 1;
        self.scratch.push_string();
        Token {
            kind: TokenKind::String,
            offset: start,
        }
    }

    fn scan_escape(&mut self) -> Result<(), &'static str> {
        let byte = match self.byte_at(self.position + 1) {
            byte @ (b'"' | b'\\' | b'/') => byte,
            b'b' => 8,
            b'f' => 12,
            b'n' => b'\n',
            b'r' => b'\r',
            b't' => b'\t',
            b'u' => {
                let escaped = self
                    .parse_unicode_escape()
                    .and_then(|(code, length)| Some((char::from_u32(code)?, length)));
                let (character, length) = escaped.ok_or("invalid unicode escape code")?;
                self.scratch
                    .put(character.encode_utf8(&mut [0; 4]).as_bytes());
                self.position += length;
                return Ok(());
            }
            _ => return Err("invalid escape code"),
        };
        self.scratch.put_byte(byte);
        self.position += 2;
        Ok(())
    }

    /// Decodes `\uXXXX` or a surrogate pair. Returns the code point and the length of the escape.
    fn parse_unicode_escape(&self) -> Option<(u32, usize)> {
        let hex = |from: usize| {
            let digits = self.text.get(from..from + 4)?;
            digits.iter().try_fold(0, |code, byte| {
                Some(code * 16 + char::from(*byte).to_digit(16)?)
            })
        };
        let high = hex(self.position + 2)?;
        if !(0xD800..0xE000).contains(&high) {
            return Some((high, 6));
        }
        if high >= 0xDC00 || self.text.get(self.position + 6..self.position + 8)? != b"\\u" {
            return None;
        }
        let low = hex(self.position + 8).filter(|low| (0xDC00..0xE000).contains(low))?;
        Some((0x10000 + ((high & 0x3FF) << 10 | low & 0x3FF), 12))
    }

    /// Parses the value that starts with this token and pushes it.
    fn parse_value(&mut self, token: Token) {
        let lua = self.lua;
        match token.kind {
            TokenKind::String => {}
            TokenKind::Number(number) => lua.push_number(number),
            TokenKind::Boolean(value) => lua.push_boolean(value),
            TokenKind::Null => lua.push_light_userdata(std::ptr::null_mut()),
            TokenKind::ArrayBegin => self.parse_array(),
            TokenKind::ObjectBegin => self.parse_object(),
            _ => self.fail("value", token),
        }
    }

    fn begin_nested_table(&mut self) {
        self.depth += 1;
        if self.depth > self.depth_max || self.lua.check_stack(10) == 0 {
            self.lua.fail_owned(format!(
                "Found too many nested data structures ({}) at character {}",
                self.depth, self.position
            ));
        }
        self.lua.new_table(0, 0);
    }

    fn parse_array(&mut self) {
        self.begin_nested_table();
        if let Some(metatable) = self.array_metatable {
            self.lua.push_value(metatable);
            self.lua.set_metatable(-2);
        }
        let mut token = self.next_token();
        if token.kind != TokenKind::ArrayEnd {
            for index in 1.. {
                self.parse_value(token);
                self.lua.raw_set_index(-2, index);
                token = self.next_token();
                match token.kind {
                    TokenKind::ArrayEnd => break,
                    TokenKind::Comma => token = self.next_token(),
                    _ => self.fail("comma or array end", token),
                }
            }
        }
        self.depth -= 1;
    }

    fn parse_object(&mut self) {
        self.begin_nested_table();
        let mut token = self.next_token();
        if token.kind != TokenKind::ObjectEnd {
            loop {
                if token.kind != TokenKind::String {
                    self.fail("object key string", token);
                }
                token = self.next_token();
                if token.kind != TokenKind::Colon {
                    self.fail("colon", token);
                }
                token = self.next_token();
                self.parse_value(token);
                self.lua.raw_set(-3);
                token = self.next_token();
                match token.kind {
                    TokenKind::ObjectEnd => break,
                    TokenKind::Comma => token = self.next_token(),
                    _ => self.fail("comma or object end", token),
                }
            }
        }
        self.depth -= 1;
    }

    fn fail(&self, expected: &str, found: Token) -> ! {
        let name = match found.kind {
            TokenKind::ObjectBegin => "T_OBJ_BEGIN",
            TokenKind::ObjectEnd => "T_OBJ_END",
            TokenKind::ArrayBegin => "T_ARR_BEGIN",
            TokenKind::ArrayEnd => "T_ARR_END",
            TokenKind::String => "T_STRING",
            TokenKind::Number(_) => "T_NUMBER",
            TokenKind::Boolean(_) => "T_BOOLEAN",
            TokenKind::Null => "T_NULL",
            TokenKind::Colon => "T_COLON",
            TokenKind::Comma => "T_COMMA",
            TokenKind::End => "T_END",
            TokenKind::Error(text) => text,
        };
        let offset = found.offset + 1;
        self.lua.fail_owned(format!(
            "Expected {expected} but found {name} at character {offset}"
        ))
    }
}
