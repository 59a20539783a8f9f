//! `cjson.decode`: parses JSON into Lua values.

use crate::command::lua::buffer::Buffer;
use crate::command::lua::ffi::Lua;
use crate::command::lua::{budget, number};

use super::options;

/// The nesting depth that fits the thread's stack. It caps `decode_max_depth`.
const DEPTH_MAX: i32 = 2000;

pub extern "C-unwind" fn decode(lua: Lua) -> i32 {
    if lua.top() != 1 {
        lua.fail_argument(1, c"expected 1 argument");
    }
    let text = lua.check_bytes(1);
    if text.len() >= 2 && text[..2].contains(&0) {
        lua.fail("JSON parser does not support UTF-16 or UTF-32");
    }
    // About 5 ns per byte.
    budget::spend(text.len() as u64);
    let options = options(lua);
    let mut decoder = Decoder {
        lua,
        text,
        at: 0,
        depth: 0,
        depth_max: options.decode_depth.min(DEPTH_MAX),
        invalid: options.decode_invalid,
        scratch: Buffer::new(lua),
    };
    let token = decoder.next();
    decoder.value(token);
    match decoder.next() {
        Token {
            kind: Kind::End, ..
        } => 1,
        other => decoder.fail("the end", other),
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    ObjectBegin,
    ObjectEnd,
    ArrayBegin,
    ArrayEnd,
    /// The string has been pushed onto the stack.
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
    kind: Kind,
    at: usize,
}

struct Decoder<'t> {
    lua: Lua,
    /// Followed by a NUL, like every Lua string.
    text: &'t [u8],
    at: usize,
    depth: i32,
    depth_max: i32,
    invalid: bool,
    /// The buffer for unescaping strings.
    scratch: Buffer,
}

impl Decoder<'_> {
    fn byte(&self, at: usize) -> u8 {
        self.text.get(at).copied().unwrap_or(0)
    }

    fn next(&mut self) -> Token {
        while matches!(self.byte(self.at), b' ' | b'\t' | b'\n' | b'\r') {
            self.at += 1;
        }
        let at = self.at;
        let kind = match self.byte(at) {
            0 => {
                return Token {
                    kind: Kind::End,
                    at,
                };
            }
            b'{' => Kind::ObjectBegin,
            b'}' => Kind::ObjectEnd,
            b'[' => Kind::ArrayBegin,
            b']' => Kind::ArrayEnd,
            b':' => Kind::Colon,
            b',' => Kind::Comma,
            b'"' => return self.string(),
            _ => return self.word(),
        };
        self.at += 1;
        Token { kind, at }
    }

    fn word(&mut self) -> Token {
        let at = self.at;
        let words = [
            ("true", Kind::Boolean(true)),
            ("false", Kind::Boolean(false)),
            ("null", Kind::Null),
        ];
        for (word, kind) in words {
            if self.text[at..].starts_with(word.as_bytes()) {
                self.at += word.len();
                return Token { kind, at };
            }
        }
        let is_number = matches!(self.byte(at), b'-' | b'0'..=b'9');
        let is_invalid = self.is_invalid_number();
        let kind = match (is_number, is_invalid) {
            (true, true) if !self.invalid => Kind::Error("invalid number"),
            (false, false) => Kind::Error("invalid token"),
            (false, true) if !self.invalid => Kind::Error("invalid token"),
            _ => match number::read(self.text, at) {
                None => Kind::Error("invalid number"),
                Some((number, end)) => {
                    self.at = end;
                    Kind::Number(number)
                }
            },
        };
        Token { kind, at }
    }

    /// Whether the input continues with a number that is invalid in JSON: `+1`, `01`, `0x1`, `inf`, `nan`.
    fn is_invalid_number(&self) -> bool {
        if self.byte(self.at) == b'+' {
            return true;
        }
        let at = self.at + usize::from(self.byte(self.at) == b'-');
        match self.byte(at) {
            b'0' => matches!(self.byte(at + 1), b'x' | b'X' | b'0'..=b'9'),
            0..=b'9' => false,
            _ => self.text.get(at..at + 3).is_some_and(|word| {
                word.eq_ignore_ascii_case(b"inf") || word.eq_ignore_ascii_case(b"nan")
            }),
        }
    }

    /// Reads a string, and puts it on the stack.
    fn string(&mut self) -> Token {
        let start = self.at;
        self.at += 1;
        let from = self.at;
        let is_end = |byte: &u8| matches!(byte, b'"' | b'\\' | 0);
        let rest = &self.text[from..];
        let plain = rest.iter().position(is_end).unwrap_or(rest.len());
        self.at += plain;
        if self.byte(self.at) == b'"' {
            self.lua.push_bytes(&self.text[from..self.at]);
            self.at += 1;
            return Token {
                kind: Kind::String,
                at: start,
            };
        }
        self.scratch.clear();
        self.scratch.put(&self.text[from..self.at]);
        loop {
            let error = match self.byte(self.at) {
                b'"' => break,
                0 => "unexpected end of string",
                b'\\' => match self.escape() {
                    Ok(()) => continue,
                    Err(text) => text,
                },
                byte => {
                    self.scratch.put_byte(byte);
                    self.at += 1;
                    continue;
                }
            };
            let (kind, at) = (Kind::Error(error), self.at);
            return Token { kind, at };
        }
        self.at += 1;
        self.scratch.push_string();
        Token {
            kind: Kind::String,
            at: start,
        }
    }

    fn escape(&mut self) -> Result<(), &'static str> {
        let byte = match self.byte(self.at + 1) {
            byte @ (b'"' | b'\\' | b'/') => byte,
            b'b' => 8,
            b'f' => 12,
            b'n' => b'\n',
            b'r' => b'\r',
            b't' => b'\t',
            b'u' => {
                let escaped = self
                    .code_point()
                    .and_then(|(code, length)| Some((char::from_u32(code)?, length)));
                let (character, length) = escaped.ok_or("invalid unicode escape code")?;
                self.scratch
                    .put(character.encode_utf8(&mut [0; 4]).as_bytes());
                self.at += length;
                return Ok(());
            }
            _ => return Err("invalid escape code"),
        };
        self.scratch.put_byte(byte);
        self.at += 2;
        Ok(())
    }

    /// Decodes `\uXXXX` or a surrogate pair. Returns the code point and the length of the escape.
    fn code_point(&self) -> Option<(u32, usize)> {
        let hex = |from: usize| {
            let digits = self.text.get(from..from + 4)?;
            digits.iter().try_fold(0, |code, byte| {
                Some(code * 16 + char::from(*byte).to_digit(16)?)
            })
        };
        let high = hex(self.at + 2)?;
        if !(0xD800..0xE000).contains(&high) {
            return Some((high, 6));
        }
        if high >= 0xDC00 || self.text.get(self.at + 6..self.at + 8)? != b"\\u" {
            return None;
        }
        let low = hex(self.at + 8).filter(|low| (0xDC00..0xE000).contains(low))?;
        Some((0x10000 + ((high & 0x3FF) << 10 | low & 0x3FF), 12))
    }

    /// Parses the value that starts with this token and pushes it.
    fn value(&mut self, token: Token) {
        let lua = self.lua;
        match token.kind {
            Kind::String => {}
            Kind::Number(number) => lua.push_number(number),
            Kind::Boolean(value) => lua.push_boolean(value),
            Kind::Null => lua.push_light(std::ptr::null_mut()),
            Kind::ArrayBegin => self.array(),
            Kind::ObjectBegin => self.object(),
            _ => self.fail("value", token),
        }
    }

    fn descend(&mut self) {
        self.depth += 1;
        if self.depth > self.depth_max || self.lua.check_stack(10) == 0 {
            self.lua.fail_with(format!(
                "Found too many nested data structures ({}) at character {}",
                self.depth, self.at
            ));
        }
        self.lua.new_table(0, 0);
    }

    fn array(&mut self) {
        self.descend();
        let mut token = self.next();
        if token.kind != Kind::ArrayEnd {
            for at in 1.. {
                self.value(token);
                self.lua.raw_set_at(-2, at);
                token = self.next();
                match token.kind {
                    Kind::ArrayEnd => break,
                    Kind::Comma => token = self.next(),
                    _ => self.fail("comma or array end", token),
                }
            }
        }
        self.depth -= 1;
    }

    fn object(&mut self) {
        self.descend();
        let mut token = self.next();
        if token.kind != Kind::ObjectEnd {
            loop {
                if token.kind != Kind::String {
                    self.fail("object key string", token);
                }
                token = self.next();
                if token.kind != Kind::Colon {
                    self.fail("colon", token);
                }
                token = self.next();
                self.value(token);
                self.lua.raw_set(-3);
                token = self.next();
                match token.kind {
                    Kind::ObjectEnd => break,
                    Kind::Comma => token = self.next(),
                    _ => self.fail("comma or object end", token),
                }
            }
        }
        self.depth -= 1;
    }

    fn fail(&self, expected: &str, found: Token) -> ! {
        let name = match found.kind {
            Kind::ObjectBegin => "T_OBJ_BEGIN",
            Kind::ObjectEnd => "T_OBJ_END",
            Kind::ArrayBegin => "T_ARR_BEGIN",
            Kind::ArrayEnd => "T_ARR_END",
            Kind::String => "T_STRING",
            Kind::Number(_) => "T_NUMBER",
            Kind::Boolean(_) => "T_BOOLEAN",
            Kind::Null => "T_NULL",
            Kind::Colon => "T_COLON",
            Kind::Comma => "T_COMMA",
            Kind::End => "T_END",
            Kind::Error(text) => text,
        };
        let at = found.at + 1;
        self.lua.fail_with(format!(
            "Expected {expected} but found {name} at character {at}"
        ))
    }
}
