//! `cjson`, with the options and error messages of Redis' lua-cjson 2.1.
//!
//! An option that a script sets lasts only until that script ends.

mod decode;
mod encode;

use std::ffi::CStr;

use super::budget;
use super::ffi::{Function, Lua, LuaType, upvalue_index};
use super::version::Version;

/// A table is encoded as an array, even an empty one, if this field of its metatable is true.
const ARRAY_MARKER: &[u8] = b"__is_cjson_array";

/// The options of one `cjson` table. They are stored in a userdata, which the table's functions share as an upvalue.
#[repr(C)]
#[derive(Clone, Copy)]
struct Options {
    /// Whether a sparse array is encoded as an object. An array is sparse if its highest index exceeds both
    /// `sparse_ratio` times its item count and `sparse_safe_length`.
    encode_sparse_as_object: bool,
    sparse_ratio: i32,
    sparse_safe_length: i32,
    encode_max_depth: i32,
    decode_max_depth: i32,
    /// Significant digits of an encoded number.
    precision: i32,
    keep_buffer: bool,
    /// How infinity and NaN are encoded: as an error, as `inf` and `nan`, or as `null`.
    encode_invalid_numbers: NonFiniteEncoding,
    /// Whether the decoder accepts `inf`, `nan` and hexadecimal numbers.
    decode_invalid_numbers: bool,
    /// Whether decoded arrays get a metatable with [`ARRAY_MARKER`].
    decode_array_with_array_mt: bool,
}

const _: () = assert!(
    size_of::<Options>() == 28,
    "scripts can observe addresses: another size needs a new engine version"
);

#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
enum NonFiniteEncoding {
    Error,
    Literal,
    Null,
}

const DEFAULTS: Options = Options {
    encode_sparse_as_object: false,
    sparse_ratio: 2,
    sparse_safe_length: 10,
    encode_max_depth: 1000,
    decode_max_depth: 1000,
    precision: 14,
    keep_buffer: true,
    encode_invalid_numbers: NonFiniteEncoding::Error,
    decode_invalid_numbers: true,
    decode_array_with_array_mt: false,
};

const FUNCTIONS: [(&str, Function); 10] = [
    ("decode", decode::decode),
    ("decode_invalid_numbers", decode_invalid_numbers),
    ("decode_max_depth", decode_max_depth),
    ("encode", encode::encode),
    ("encode_invalid_numbers", encode_invalid_numbers),
    ("encode_keep_buffer", encode_keep_buffer),
    ("encode_max_depth", encode_max_depth),
    ("encode_number_precision", encode_number_precision),
    ("encode_sparse_array", encode_sparse_array),
    ("new", new),
];

fn supports_array_marker() -> bool {
    budget::version() >= Version::V3
}

/// `cjson.new`: creates a `cjson` table with its own set of options.
pub extern "C-unwind" fn new(lua: Lua) -> i32 {
    lua.new_table(0, 0);
    let table = lua.top();
    let options = lua.new_userdata(size_of::<Options>()).cast::<Options>();
    // SAFETY: Lua allocated a block of this size, aligned for any type.
    unsafe { options.write(DEFAULTS) };
    let newer: (&str, Function) = ("decode_array_with_array_mt", decode_array_with_array_mt);
    for (name, function) in FUNCTIONS
        .into_iter()
        .chain(supports_array_marker().then_some(newer))
    {
        lua.push_bytes(name.as_bytes());
        lua.push_value(table + 1);
        lua.push_function(function, 1);
        lua.raw_set(table);
    }
    lua.push_light_userdata(std::ptr::null_mut());
    lua.set_field(table, c"null");
    lua.push_bytes(b"cjson");
    lua.set_field(table, c"_NAME");
    lua.push_bytes(b"2.1.0");
    lua.set_field(table, c"_VERSION");
    lua.set_top(table);
    1
}

/// The options of the running `cjson` function.
fn options<'l>(lua: Lua) -> &'l mut Options {
    // SAFETY: every function of the table has the options as its first upvalue, and none keeps the reference.
    unsafe { &mut *lua.to_pointer(upvalue_index(1)).cast_mut().cast() }
}

/// Pads the arguments with nil up to `max`. More arguments are an error.
fn pad_arguments(lua: Lua, max: i32) {
    if lua.top() > max {
        lua.fail_argument(max + 1, c"found too many arguments");
    }
    lua.set_top(max);
}

/// Sets an integer option if the argument is given, and pushes its value.
fn set_integer_option(lua: Lua, index: i32, number: &mut i32, min: i32, max: i32, message: &CStr) {
    if lua.type_of(index) != LuaType::Nil {
        let value = lua.check_integer(index);
        match i32::try_from(value) {
            Ok(value) if (min..=max).contains(&value) => *number = value,
            _ => lua.fail_argument(1, message),
        }
    }
    lua.push_number((*number).into());
}

/// Sets a boolean option if the argument is given, and pushes its value.
fn set_boolean_option(lua: Lua, index: i32, switch: &mut bool) {
    match lua.type_of(index) {
        LuaType::Nil => {}
        LuaType::Boolean => *switch = lua.is_true(index),
        _ => match lua.check_bytes(index) {
            b"off" => *switch = false,
            b"on" => *switch = true,
            _ => fail_invalid_option(lua, index),
        },
    }
    lua.push_boolean(*switch);
}

fn fail_invalid_option(lua: Lua, index: i32) -> ! {
    lua.push_bytes(b"invalid option '");
    lua.push_value(index);
    lua.push_bytes(b"'");
    lua.concat(3);
    lua.fail_argument(index, lua.c_string(-1))
}

const EXPECTED_NON_NEGATIVE: &CStr = c"expected integer between 0 and 2147483647";
const EXPECTED_POSITIVE: &CStr = c"expected integer between 1 and 2147483647";

extern "C-unwind" fn encode_sparse_array(lua: Lua) -> i32 {
    pad_arguments(lua, 3);
    let options = options(lua);
    set_boolean_option(lua, 1, &mut options.encode_sparse_as_object);
    set_integer_option(
        lua,
        2,
        &mut options.sparse_ratio,
        0,
        i32::MAX,
        EXPECTED_NON_NEGATIVE,
    );
    set_integer_option(
        lua,
        3,
        &mut options.sparse_safe_length,
        0,
        i32::MAX,
        EXPECTED_NON_NEGATIVE,
    );
    3
}

extern "C-unwind" fn encode_max_depth(lua: Lua) -> i32 {
    pad_arguments(lua, 1);
    let options = options(lua);
    set_integer_option(
        lua,
        1,
        &mut options.encode_max_depth,
        1,
        i32::MAX,
        EXPECTED_POSITIVE,
    );
    1
}

extern "C-unwind" fn decode_max_depth(lua: Lua) -> i32 {
    pad_arguments(lua, 1);
    let options = options(lua);
    set_integer_option(
        lua,
        1,
        &mut options.decode_max_depth,
        1,
        i32::MAX,
        EXPECTED_POSITIVE,
    );
    1
}

extern "C-unwind" fn encode_number_precision(lua: Lua) -> i32 {
    pad_arguments(lua, 1);
    let message = c"expected integer between 1 and 14";
    set_integer_option(lua, 1, &mut options(lua).precision, 1, 14, message);
    1
}

extern "C-unwind" fn encode_keep_buffer(lua: Lua) -> i32 {
    pad_arguments(lua, 1);
    set_boolean_option(lua, 1, &mut options(lua).keep_buffer);
    1
}

extern "C-unwind" fn encode_invalid_numbers(lua: Lua) -> i32 {
    pad_arguments(lua, 1);
    let invalid = &mut options(lua).encode_invalid_numbers;
    match lua.type_of(1) {
        LuaType::Nil => {}
        LuaType::Boolean if lua.is_true(1) => *invalid = NonFiniteEncoding::Literal,
        LuaType::Boolean => *invalid = NonFiniteEncoding::Error,
        _ => match lua.check_bytes(1) {
            b"off" => *invalid = NonFiniteEncoding::Error,
            b"on" => *invalid = NonFiniteEncoding::Literal,
            b"null" => *invalid = NonFiniteEncoding::Null,
            _ => fail_invalid_option(lua, 1),
        },
    }
    match *invalid {
        NonFiniteEncoding::Null => lua.push_bytes(b"null"),
        other => lua.push_boolean(other == NonFiniteEncoding::Literal),
    }
    1
}

extern "C-unwind" fn decode_invalid_numbers(lua: Lua) -> i32 {
    pad_arguments(lua, 1);
    set_boolean_option(lua, 1, &mut options(lua).decode_invalid_numbers);
    1
}

extern "C-unwind" fn decode_array_with_array_mt(lua: Lua) -> i32 {
    pad_arguments(lua, 1);
    set_boolean_option(lua, 1, &mut options(lua).decode_array_with_array_mt);
    1
}
