//! `cjson.encode`: serializes Lua values as JSON.

use crate::command::lua::buffer::Buffer;
use crate::command::lua::ffi::{Lua, LuaType};
use crate::command::lua::number;

use super::{ARRAY_MARKER, NonFiniteEncoding, Options, options, supports_array_marker};

/// The maximum nesting depth, so that recursion cannot overflow the thread's stack. It caps `encode_max_depth`.
const DEPTH_MAX: i32 = 2000;

pub extern "C-unwind" fn encode(lua: Lua) -> i32 {
    if lua.top() != 1 {
        lua.fail_argument(1, c"expected 1 argument");
    }
    let mut encoder = Encoder {
        lua,
        options: *options(lua),
        out: Buffer::new(lua),
    };
    lua.push_value(1);
    encoder.put_value(0);
    encoder.out.push_string();
    1
}

struct Encoder {
    lua: Lua,
    options: Options,
    out: Buffer,
}

impl Encoder {
    /// Appends the JSON for the value on top of the Lua stack, without popping it.
    fn put_value(&mut self, depth: i32) {
        let lua = self.lua;
        match lua.type_of(-1) {
            LuaType::String => self.put_string(lua.bytes(-1).unwrap_or_default()),
            LuaType::Number => self.put_number(lua.to_number(-1)),
            LuaType::Boolean if lua.is_true(-1) => self.out.put(b"true"),
            LuaType::Boolean => self.out.put(b"false"),
            LuaType::Nil => self.out.put(b"null"),
            LuaType::LightUserdata if lua.to_pointer(-1).is_null() => self.out.put(b"null"),
            LuaType::Table => self.put_table(depth + 1),
            _ => self.fail(-1, b": type not supported"),
        }
    }

    fn fail(&self, index: i32, reason: &[u8]) -> ! {
        let lua = self.lua;
        let name = lua.type_of(index).name();
        lua.push_where(1);
        lua.push_bytes(b"Cannot serialise ");
        lua.push_bytes(name.as_bytes());
        lua.push_bytes(reason);
        lua.concat(4);
        lua.raise()
    }

    fn put_table(&mut self, depth: i32) {
        let lua = self.lua;
        let max = self.options.encode_max_depth.min(DEPTH_MAX);
        if depth > max || lua.check_stack(10) == 0 {
            lua.fail_owned(format!("Cannot serialise, excessive nesting ({depth})"));
        }
        if self.is_marked_as_array() {
            return self.put_array(lua.length(-1) as i32, depth);
        }
        match self.array_length() {
            length @ 1.. => self.put_array(length, depth),
            _ => self.put_object(depth),
        }
    }

    fn is_marked_as_array(&self) -> bool {
        let lua = self.lua;
        // Every call into Lua costs work, so older engine versions must make none here.
        if !supports_array_marker() || lua.get_metatable(-1) == 0 {
            return false;
        }
        lua.push_bytes(ARRAY_MARKER);
        lua.raw_get(-2);
        let is_marked = lua.is_true(-1);
        lua.pop(2);
        is_marked
    }

    fn put_array(&mut self, length: i32, depth: i32) {
        self.out.put_byte(b'[');
        for index in 1..=length {
            if index > 1 {
                self.out.put_byte(b',');
            }
            self.lua.raw_get_index(-1, index);
            self.put_value(depth);
            self.lua.pop(1);
        }
        self.out.put_byte(b']');
    }

    /// The length of the table on top of the stack, or -1 if it must be encoded as an object.
    fn array_length(&self) -> i32 {
        let lua = self.lua;
        let (mut items, mut max) = (0i32, 0i32);
        lua.push_nil();
        while lua.next(-2) != 0 {
            let key = match lua.type_of(-2) {
                LuaType::Number => lua.to_number(-2),
                _ => 0.0,
            };
            if key < 1.0 || key.floor() != key {
                lua.pop(2);
                return -1;
            }
            if key > max.into() {
                max = number::truncate_i32(key);
            }
            items += 1;
            lua.pop(1);
        }
        let options = &self.options;
        let is_sparse = options.sparse_ratio > 0
            && i64::from(max) > i64::from(items) * i64::from(options.sparse_ratio)
            && max > options.sparse_safe_length;
        match is_sparse {
            false => max,
            true if options.encode_sparse_as_object => -1,
            true => self.fail(-1, b": excessively sparse array"),
        }
    }

    fn put_object(&mut self, depth: i32) {
        let lua = self.lua;
        let mut is_first = true;
        self.out.put_byte(b'{');
        lua.push_nil();
        while lua.next(-2) != 0 {
            if !is_first {
                self.out.put_byte(b',');
            }
            is_first = false;
            match lua.type_of(-2) {
                LuaType::Number => {
                    self.out.put_byte(b'"');
                    self.put_number(lua.to_number(-2));
                    self.out.put_byte(b'"');
                }
                LuaType::String => self.put_string(lua.bytes(-2).unwrap_or_default()),
                _ => self.fail(-2, b": table key must be a number or string"),
            }
            self.out.put_byte(b':');
            self.put_value(depth);
            lua.pop(1);
        }
        self.out.put_byte(b'}');
    }

    fn put_number(&mut self, number: f64) {
        if !number.is_finite() {
            match self.options.encode_invalid_numbers {
                NonFiniteEncoding::Error => {
                    self.lua.push_number(number);
                    self.fail(-1, b": must not be NaN or Inf");
                }
                NonFiniteEncoding::Null => return self.out.put(b"null"),
                NonFiniteEncoding::Literal if number.is_nan() => return self.out.put(b"nan"),
                NonFiniteEncoding::Literal => {}
            }
        }
        let text = number::FormattedNumber::new(number, self.options.precision);
        self.out.put(text.bytes());
    }

    fn put_string(&mut self, text: &[u8]) {
        self.out.put_byte(b'"');
        let mut rest = text;
        let is_plain = |byte: &u8| !matches!(byte, 0..=31 | b'"' | b'/' | b'\\' | 127);
        while let Some(index) = rest.iter().position(|byte| !is_plain(byte)) {
            self.out.put(&rest[..index]);
            match rest[index] {
                byte @ (b'"' | b'/' | b'\\') => self.out.put(&[b'\\', byte]),
                8 => self.out.put(b"\\b"),
                b'\t' => self.out.put(b"\\t"),
                b'\n' => self.out.put(b"\\n"),
                12 => self.out.put(b"\\f"),
                b'\r' => self.out.put(b"\\r"),
                byte => {
                    let digit = |value: u8| b"0123456789abcdef"[usize::from(value)];
                    let digits = [digit(byte >> 4), digit(byte & 15)];
                    self.out.put(b"\\u00");
                    self.out.put(&digits);
                }
            }
            rest = &rest[index + 1..];
        }
        self.out.put(rest);
        self.out.put_byte(b'"');
    }
}
