//! `cmsgpack`: MessagePack, compatible with lua-cmsgpack 0.4.

use super::budget;
use super::buffer::Buffer;
use super::ffi::{Function, Lua, LuaType};

pub const FUNCTIONS: [(&str, Function); 4] = [
    ("pack", pack),
    ("unpack", unpack),
    ("unpack_limit", unpack_limit),
    ("unpack_one", unpack_one),
];

pub const METADATA: [(&str, &str); 4] = [
    ("_NAME", "cmsgpack"),
    ("_VERSION", "lua-cmsgpack 0.4.0"),
    ("_COPYRIGHT", "Copyright (C) 2012, Salvatore Sanfilippo"),
    ("_DESCRIPTION", "MessagePack C implementation for Lua"),
];

/// Tables nested deeper than this are packed as nil.
const PACK_DEPTH_MAX: i32 = 16;

/// Deeper nesting is an error when unpacking, so that the stack cannot overflow.
const UNPACK_DEPTH_MAX: i32 = 1000;

extern "C-unwind" fn pack(lua: Lua) -> i32 {
    let count = lua.top();
    if count == 0 {
        lua.fail_argument(0, c"MessagePack pack needs input.");
    }
    let mut out = Buffer::new(lua);
    for index in 1..=count {
        lua.push_value(index);
        put_value(lua, &mut out, 0);
    }
    out.push_string();
    1
}

/// Pops the top value and appends its encoding.
fn put_value(lua: Lua, out: &mut Buffer, depth: i32) {
    if lua.check_stack(10) == 0 {
        lua.fail("stack overflow (in function mp_encode_lua_type)");
    }
    match lua.type_of(-1) {
        LuaType::String => {
            let text = lua.bytes(-1).unwrap_or_default();
            match text.len() {
                length @ 0..32 => out.put_byte(0xA0 | length as u8),
                length @ ..0x100 => out.put(&[0xD9, length as u8]),
                length => put_length(out, length, 0xDA),
            }
            out.put(text);
        }
        LuaType::Boolean => out.put_byte(0xC2 + u8::from(lua.is_true(-1))),
        LuaType::Number => put_number(out, lua.to_number(-1)),
        LuaType::Table if depth < PACK_DEPTH_MAX => match array_length(lua) {
            Some(length) => {
                put_collection_header(out, length as usize, 0x90, 0xDC);
                for index in 1..=length {
                    lua.push_number(index.into());
                    lua.get_table(-2);
                    put_value(lua, out, depth + 1);
                }
            }
            None => put_map(lua, out, depth),
        },
        _ => out.put_byte(0xC0),
    }
    lua.pop(1);
}

/// Appends a type byte and a 16-bit or 32-bit length. The type byte of the 32-bit form is `tag_16_bit + 1`.
fn put_length(out: &mut Buffer, length: usize, tag_16_bit: u8) {
    match u16::try_from(length) {
        Ok(length) => {
            out.put_byte(tag_16_bit);
            out.put(&length.to_be_bytes());
        }
        Err(_) => {
            out.put_byte(tag_16_bit + 1);
            out.put(&(length as u32).to_be_bytes());
        }
    }
}

fn put_collection_header(out: &mut Buffer, count: usize, fix_tag: u8, tag_16_bit: u8) {
    match count {
        0..16 => out.put_byte(fix_tag | count as u8),
        _ => put_length(out, count, tag_16_bit),
    }
}

fn put_number(out: &mut Buffer, number: f64) {
    const TWO_POW_63: f64 = 9_223_372_036_854_775_808.0;
    if number.fract() == 0.0 && (-TWO_POW_63..TWO_POW_63).contains(&number) {
        return put_integer(out, number as i64);
    }
    match number as f32 {
        single if f64::from(single) == number => {
            out.put_byte(0xCA);
            out.put(&single.to_be_bytes());
        }
        _ => {
            out.put_byte(0xCB);
            out.put(&number.to_be_bytes());
        }
    }
}

fn put_integer(out: &mut Buffer, number: i64) {
    let bytes = number.to_be_bytes();
    let (kind, length) = match number {
        -32..128 => return out.put_byte(number as u8),
        128..0x100 => (0xCC, 1),
        0x100..0x1_0000 => (0xCD, 2),
        0x1_0000..0x1_0000_0000 => (0xCE, 4),
        0x1_0000_0000.. => (0xCF, 8),
        -0x80..-32 => (0xD0, 1),
        -0x8000..-0x80 => (0xD1, 2),
        -0x8000_0000..-0x8000 => (0xD2, 4),
        ..-0x8000_0000 => (0xD3, 8),
    };
    out.put_byte(kind);
    out.put(&bytes[8 - length..]);
}

/// The length of the table on top of the stack, if its keys are exactly `1..=n`.
fn array_length(lua: Lua) -> Option<i32> {
    let top = lua.top();
    let (mut count, mut max_index) = (0, 0.0);
    lua.push_nil();
    while lua.next(top) != 0 {
        lua.pop(1);
        let key = match lua.type_of(-1) {
            LuaType::Number => lua.to_number(-1),
            _ => 0.0,
        };
        if key < 1.0 || key.fract() != 0.0 || key > i32::MAX.into() {
            lua.set_top(top);
            return None;
        }
        max_index = key.max(max_index);
        count += 1;
    }
    (f64::from(count) == max_index).then_some(count)
}

fn put_map(lua: Lua, out: &mut Buffer, depth: i32) {
    let table = lua.top();
    let mut count = 0;
    lua.push_nil();
    while lua.next(table) != 0 {
        lua.pop(1);
        count += 1;
    }
    put_collection_header(out, count, 0x80, 0xDE);
    lua.push_nil();
    while lua.next(table) != 0 {
        lua.push_value(-2);
        put_value(lua, out, depth + 1);
        put_value(lua, out, depth + 1);
    }
}

extern "C-unwind" fn unpack(lua: Lua) -> i32 {
    unpack_values(lua, 0, 0)
}

extern "C-unwind" fn unpack_one(lua: Lua) -> i32 {
    let offset = lua.optional_integer(2, 0);
    unpack_values(lua, 1, offset)
}

extern "C-unwind" fn unpack_limit(lua: Lua) -> i32 {
    let limit = lua.check_integer(2);
    let offset = lua.optional_integer(3, 0);
    unpack_values(lua, limit, offset)
}

/// Unpacks up to `limit` values, starting at byte `offset`. The first Lua result is the offset of the next unread
/// value, or -1 at the end of the input; the unpacked values follow. If `limit` and `offset` are both 0, unpacks all
/// values and returns no offset.
fn unpack_values(lua: Lua, limit: isize, offset: isize) -> i32 {
    let text = lua.check_bytes(1);
    lua.set_top(1);
    let is_all = limit == 0 && offset == 0;
    if offset < 0 || limit < 0 {
        lua.fail_owned(format!(
            "Invalid request to unpack with offset of {offset} and limit of {}.",
            text.len()
        ));
    }
    let offset = offset as usize;
    if offset > text.len() {
        lua.fail_owned(format!(
            "Start offset {offset} greater than input length {}.",
            text.len()
        ));
    }
    let mut reader = Reader {
        lua,
        rest: &text[offset..],
    };
    let limit = if is_all { isize::MAX } else { limit };
    let mut count = 0;
    while !reader.rest.is_empty() && (count as isize) < limit {
        if let Err(text) = reader.unpack_value(0) {
            lua.fail(text);
        }
        count += 1;
    }
    if is_all {
        return count;
    }
    let next = match reader.rest.len() {
        0 => -1.0,
        rest => (text.len() - rest) as f64,
    };
    lua.push_number(next);
    lua.insert(2);
    count + 1
}

struct Reader<'t> {
    lua: Lua,
    rest: &'t [u8],
}

type ReadResult<T> = Result<T, &'static str>;

impl<'t> Reader<'t> {
    fn take(&mut self, length: usize) -> ReadResult<&'t [u8]> {
        let split = self.rest.split_at_checked(length);
        let (taken, rest) = split.ok_or("Missing bytes in input.")?;
        self.rest = rest;
        Ok(taken)
    }

    /// Reads an unsigned integer of `length` bytes.
    fn read_unsigned(&mut self, length: usize) -> ReadResult<u64> {
        let bytes = self.take(length)?.iter();
        Ok(bytes.fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    /// Reads a signed integer of `length` bytes.
    fn read_signed(&mut self, length: usize) -> ReadResult<f64> {
        let unused = 64 - 8 * length as u32;
        Ok((((self.read_unsigned(length)? << unused) as i64) >> unused) as f64)
    }

    /// Decodes the next value and pushes it onto the Lua stack.
    fn unpack_value(&mut self, depth: i32) -> ReadResult<()> {
        let lua = self.lua;
        budget::spend(4);
        if depth == UNPACK_DEPTH_MAX || lua.check_stack(10) == 0 {
            lua.fail(
                "stack overflow (too many return values at once; use unpack_one or unpack_limit \
                 instead.)",
            );
        }
        let kind = self.take(1)?[0];
        match kind {
            0x00..=0x7F => lua.push_number(kind.into()),
            0xE0..=0xFF => lua.push_number((kind as i8).into()),
            0x80..=0x8F => return self.unpack_map((kind & 15).into(), depth),
            0x90..=0x9F => return self.unpack_array((kind & 15).into(), depth),
            0xA0..=0xBF => lua.push_bytes(self.take((kind & 31).into())?),
            0xC0 => lua.push_nil(),
            0xC2 | 0xC3 => lua.push_boolean(kind == 0xC3),
            0xCA => lua.push_number(f32::from_bits(self.read_unsigned(4)? as u32).into()),
            0xCB => lua.push_number(f64::from_bits(self.read_unsigned(8)?)),
            // Values above `i64::MAX` wrap to negative.
            0xCC..=0xCF => lua.push_number(self.read_unsigned(1 << (kind - 0xCC))? as i64 as f64),
            0xD0..=0xD3 => lua.push_number(self.read_signed(1 << (kind - 0xD0))?),
            0xD9..=0xDB => {
                let length = self.read_unsigned(1 << (kind - 0xD9))?;
                lua.push_bytes(self.take(length as usize)?);
            }
            0xDC | 0xDD => {
                let count = self.read_unsigned(2 << (kind - 0xDC))?;
                return self.unpack_array(count, depth);
            }
            0xDE | 0xDF => {
                let count = self.read_unsigned(2 << (kind - 0xDE))?;
                return self.unpack_map(count, depth);
            }
            _ => return Err("Bad data format in input."),
        }
        Ok(())
    }

    fn unpack_array(&mut self, count: u64, depth: i32) -> ReadResult<()> {
        self.lua.new_table(0, 0);
        for index in 1..=count {
            self.lua.push_number(index as f64);
            self.unpack_value(depth + 1)?;
            self.lua.set_table(-3);
        }
        Ok(())
    }

    fn unpack_map(&mut self, count: u64, depth: i32) -> ReadResult<()> {
        self.lua.new_table(0, 0);
        for _ in 0..count {
            self.unpack_value(depth + 1)?;
            self.unpack_value(depth + 1)?;
            self.lua.set_table(-3);
        }
        Ok(())
    }
}
