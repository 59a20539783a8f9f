//! The `bit` library for scripts: 32-bit bitwise operations, compatible with Lua BitOp.

use super::ffi::{Function, Lua};

pub const FUNCTIONS: [(&str, Function); 12] = [
    ("arshift", arithmetic_shift_right),
    ("band", and),
    ("bnot", not),
    ("bor", or),
    ("bswap", swap_bytes),
    ("bxor", xor),
    ("lshift", shift_left),
    ("rol", rotate_left),
    ("ror", rotate_right),
    ("rshift", shift_right),
    ("tobit", to_bits),
    ("tohex", to_hex),
];

/// An argument's lowest 32 bits. Adding 2^52 + 2^51 moves them to the low bits of the mantissa.
fn to_u32(lua: Lua, index: i32) -> u32 {
    const MAGIC_BIAS: f64 = 6_755_399_441_055_744.0;
    (lua.check_number(index) + MAGIC_BIAS).to_bits() as u32
}

/// Pushes the result as a signed number.
fn push_result(lua: Lua, bits: u32) -> i32 {
    lua.push_number(f64::from(bits as i32));
    1
}

fn fold_arguments(lua: Lua, join: fn(u32, u32) -> u32) -> i32 {
    let first = to_u32(lua, 1);
    let all = (2..=lua.top()).fold(first, |all, index| join(all, to_u32(lua, index)));
    push_result(lua, all)
}

extern "C-unwind" fn and(lua: Lua) -> i32 {
    fold_arguments(lua, |a, b| a & b)
}

extern "C-unwind" fn or(lua: Lua) -> i32 {
    fold_arguments(lua, |a, b| a | b)
}

extern "C-unwind" fn xor(lua: Lua) -> i32 {
    fold_arguments(lua, |a, b| a ^ b)
}

extern "C-unwind" fn to_bits(lua: Lua) -> i32 {
    push_result(lua, to_u32(lua, 1))
}

extern "C-unwind" fn not(lua: Lua) -> i32 {
    push_result(lua, !to_u32(lua, 1))
}

extern "C-unwind" fn swap_bytes(lua: Lua) -> i32 {
    push_result(lua, to_u32(lua, 1).swap_bytes())
}

fn apply_shift(lua: Lua, shift: fn(u32, u32) -> u32) -> i32 {
    let (value, by) = (to_u32(lua, 1), to_u32(lua, 2) & 31);
    push_result(lua, shift(value, by))
}

extern "C-unwind" fn shift_left(lua: Lua) -> i32 {
    apply_shift(lua, |value, by| value << by)
}

extern "C-unwind" fn shift_right(lua: Lua) -> i32 {
    apply_shift(lua, |value, by| value >> by)
}

extern "C-unwind" fn arithmetic_shift_right(lua: Lua) -> i32 {
    apply_shift(lua, |value, by| (value as i32 >> by) as u32)
}

extern "C-unwind" fn rotate_left(lua: Lua) -> i32 {
    apply_shift(lua, u32::rotate_left)
}

extern "C-unwind" fn rotate_right(lua: Lua) -> i32 {
    apply_shift(lua, u32::rotate_right)
}

/// `bit.tohex`: formats eight hex digits, or as many as argument 2 says. A negative count selects upper case.
extern "C-unwind" fn to_hex(lua: Lua) -> i32 {
    let value = to_u32(lua, 1);
    let digits = match lua.top() {
        1 => 8,
        _ => to_u32(lua, 2) as i32,
    };
    let alphabet = match digits < 0 {
        true => b"0123456789ABCDEF",
        false => b"0123456789abcdef",
    };
    let mut text = [0; 8];
    for (index, digit) in text.iter_mut().rev().enumerate() {
        *digit = alphabet[(value >> (4 * index) & 15) as usize];
    }
    let count = digits.unsigned_abs().min(8) as usize;
    lua.push_bytes(&text[8 - count..]);
    1
}
