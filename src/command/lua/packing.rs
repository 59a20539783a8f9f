//! The `struct` library for scripts: packs numbers and strings into bytes according to a format string.
//!
//! | letter | value |
//! |---|---|
//! | `b B h H l L` | integers of 1 (`b`), 2 (`h`) and 8 (`l`) bytes; upper case is unsigned |
//! | `T` | an unsigned integer of 8 bytes |
//! | `i4 I4` | an integer of the given size, up to 32 bytes |
//! | `f d` | floats of 4 and 8 bytes |
//! | `c3` | a fixed-length string; `c0` takes its length from the preceding number |
//! | `s` | a NUL-terminated string |
//! | `x` | a padding byte |
//! | `< >` | switches to little-endian or big-endian |
//! | `!4` | aligns subsequent numbers to their size, up to the given maximum |

use super::buffer::Buffer;
use super::ffi::{Function, Lua, LuaType};
use super::number::truncate_u64;
use super::pattern::until_nul;

pub const FUNCTIONS: [(&str, Function); 3] = [("pack", pack), ("size", size), ("unpack", unpack)];

const INTEGER_BYTES_MAX: usize = 32;

struct FormatParser<'f> {
    lua: Lua,
    rest: &'f [u8],
    is_big_endian: bool,
    max_alignment: usize,
}

/// One format letter, with its size and the alignment padding before it.
struct FormatItem {
    letter: u8,
    size: usize,
    padding: usize,
}

impl<'f> FormatParser<'f> {
    fn new(lua: Lua) -> FormatParser<'f> {
        FormatParser {
            lua,
            rest: until_nul(lua.check_bytes(1)),
            is_big_endian: cfg!(target_endian = "big"),
            max_alignment: 1,
        }
    }

    /// Parses a number from the format, or returns `default` if there is none.
    fn parse_number(&mut self, default: usize) -> usize {
        let digits = self.rest.iter().take_while(|byte| byte.is_ascii_digit());
        let (digits, rest) = self.rest.split_at(digits.count());
        if digits.is_empty() {
            return default;
        }
        self.rest = rest;
        let number = digits.iter().try_fold(0i32, |number, digit| {
            number.checked_mul(10)?.checked_add((digit - b'0').into())
        });
        match number {
            Some(number) => number as usize,
            None => self.lua.fail("integral size overflow"),
        }
    }

    /// Parses the next item, and computes its padding at the byte `offset`.
    fn next_item(&mut self, offset: usize) -> Option<FormatItem> {
        let (&letter, rest) = self.rest.split_first()?;
        self.rest = rest;
        let size = match letter {
            b'b' | b'B' | b'x' => 1,
            b'h' | b'H' => 2,
            b'f' => 4,
            b'l' | b'L' | b'T' | b'd' => 8,
            b'c' => self.parse_number(1),
            b'i' | b'I' => match self.parse_number(4) {
                size if size > INTEGER_BYTES_MAX => self.lua.fail_owned(format!(
                    "integral size {size} is larger than limit of {INTEGER_BYTES_MAX}"
                )),
                size => size,
            },
            _ => 0,
        };
        let padding = match letter {
            b'c' => 0,
            _ if size == 0 => 0,
            _ => {
                let size = size.min(self.max_alignment);
                (size - (offset & (size - 1))) & (size - 1)
            }
        };
        Some(FormatItem {
            letter,
            size,
            padding,
        })
    }

    /// Applies an endianness or alignment option.
    fn apply_option(&mut self, letter: u8) {
        match letter {
            b' ' => {}
            b'>' => self.is_big_endian = true,
            b'<' => self.is_big_endian = false,
            b'!' => match self.parse_number(8) {
                align if !align.is_power_of_two() => self
                    .lua
                    .fail_owned(format!("alignment {align} is not a power of 2")),
                align => self.max_alignment = align,
            },
            _ => {
                self.lua.push_bytes(b"invalid format option '");
                self.lua.push_bytes(&[letter]);
                self.lua.push_bytes(b"'");
                self.lua.concat(3);
                self.lua.fail_argument(1, self.lua.c_string(-1));
            }
        }
    }

    /// Converts between the format's byte order and little-endian.
    fn convert_byte_order(&self, bytes: &mut [u8]) {
        if self.is_big_endian {
            bytes.reverse();
        }
    }
}

extern "C-unwind" fn pack(lua: Lua) -> i32 {
    let mut format = FormatParser::new(lua);
    let count = lua.top();
    // Reads of a missing argument are redirected to this nil, so that they raise a "bad argument" error with the
    // position of the first missing argument.
    lua.push_nil();
    let mut out = Buffer::new(lua);
    let mut index = 2;
    while let Some(item) = format.next_item(out.len()) {
        out.put_zeros(item.padding);
        match item.letter {
            b'x' => out.put_byte(0),
            b'b' | b'B' | b'h' | b'H' | b'l' | b'L' | b'T' | b'i' | b'I' => {
                let number = check_number(lua, index, count);
                let mut bytes = [0; INTEGER_BYTES_MAX];
                bytes[..8].copy_from_slice(&truncate_u64(number).to_le_bytes());
                format.convert_byte_order(&mut bytes[..item.size]);
                out.put(&bytes[..item.size]);
                index += 1;
            }
            b'f' => {
                let mut bytes = (check_number(lua, index, count) as f32).to_le_bytes();
                format.convert_byte_order(&mut bytes);
                out.put(&bytes);
                index += 1;
            }
            b'd' => {
                let mut bytes = check_number(lua, index, count).to_le_bytes();
                format.convert_byte_order(&mut bytes);
                out.put(&bytes);
                index += 1;
            }
            b'c' | b's' => {
                let text = lua.check_bytes(index.min(count + 1));
                index += 1;
                let length = if item.size == 0 {
                    text.len()
                } else {
                    item.size
                };
                if text.len() < length {
                    lua.fail_argument(index, c"string too short");
                }
                out.put(&text[..length]);
                if item.letter == b's' {
                    out.put_byte(0);
                }
            }
            letter => format.apply_option(letter),
        }
    }
    out.push_string();
    1
}

/// The numeric argument at `index`. Past the last argument it reads the nil that `pack` pushed, and raises an error.
fn check_number(lua: Lua, index: i32, count: i32) -> f64 {
    lua.check_number(index.min(count + 1))
}

extern "C-unwind" fn unpack(lua: Lua) -> i32 {
    let mut format = FormatParser::new(lua);
    let data = lua.check_bytes(2);
    let mut offset = match lua.optional_integer(3, 1) {
        0 => lua.fail_argument(3, c"offset must be 1 or greater"),
        from => (from as usize).wrapping_sub(1),
    };
    let mut count = 0;
    let slice = |offset: usize, size: usize| match offset
        .checked_add(size)
        .and_then(|end| data.get(offset..end))
    {
        Some(slice) => slice,
        None => lua.fail_argument(2, c"data string too short"),
    };
    while let Some(item) = format.next_item(offset) {
        offset = offset.wrapping_add(item.padding);
        let bytes = slice(offset, item.size);
        if lua.check_stack(4) == 0 {
            lua.fail("stack overflow (too many results)");
        }
        let mut size = item.size;
        match item.letter {
            b'x' => {}
            b'b' | b'B' | b'h' | b'H' | b'l' | b'L' | b'T' | b'i' | b'I' => {
                let number = decode_integer(
                    bytes,
                    format.is_big_endian,
                    item.letter.is_ascii_lowercase(),
                );
                lua.push_number(number);
                count += 1;
            }
            b'f' => {
                let mut four = [0; 4];
                four.copy_from_slice(bytes);
                format.convert_byte_order(&mut four);
                lua.push_number(f32::from_le_bytes(four).into());
                count += 1;
            }
            b'd' => {
                let mut eight = [0; 8];
                eight.copy_from_slice(bytes);
                format.convert_byte_order(&mut eight);
                lua.push_number(f64::from_le_bytes(eight));
                count += 1;
            }
            b'c' if size == 0 => {
                if count == 0 || !matches!(lua.type_of(-1), LuaType::Number) {
                    lua.fail("format 'c0' needs a previous size");
                }
                size = truncate_u64(lua.to_number(-1)) as usize;
                lua.pop(1);
                lua.push_bytes(slice(offset, size));
            }
            b'c' => {
                lua.push_bytes(bytes);
                count += 1;
            }
            b's' => {
                let rest = slice(offset, data.len() - offset);
                let Some(length) = memchr::memchr(0, rest) else {
                    lua.fail("unfinished string in data");
                };
                lua.push_bytes(&rest[..length]);
                size = length + 1;
                count += 1;
            }
            letter => format.apply_option(letter),
        }
        offset += size;
    }
    lua.push_number((offset + 1) as f64);
    count + 1
}

/// Decodes an integer of any size, keeping the low 8 bytes.
fn decode_integer(bytes: &[u8], is_big_endian: bool, is_signed: bool) -> f64 {
    let join = |number: u64, byte: &u8| number << 8 | u64::from(*byte);
    let number = match is_big_endian {
        true => bytes.iter().fold(0, join),
        false => bytes.iter().rev().fold(0, join),
    };
    if !is_signed {
        return number as f64;
    }
    let sign = u64::MAX.wrapping_shl((bytes.len() as u32 * 8).wrapping_sub(1));
    match number & sign {
        0 => number as i64 as f64,
        _ => (number | sign) as i64 as f64,
    }
}

extern "C-unwind" fn size(lua: Lua) -> i32 {
    let mut format = FormatParser::new(lua);
    let mut offset = 0usize;
    while let Some(item) = format.next_item(offset) {
        match item.letter {
            b's' => lua.fail_argument(1, c"option 's' has no fixed size"),
            b'c' if item.size == 0 => lua.fail_argument(1, c"option 'c0' has no fixed size"),
            letter if !letter.is_ascii_alphanumeric() => format.apply_option(letter),
            _ => {}
        }
        offset = offset.saturating_add(item.padding + item.size);
    }
    lua.push_number(offset as f64);
    1
}
