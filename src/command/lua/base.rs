//! Replacements for functions of Lua's base library that behave differently in Redis or are unsafe.

use super::budget;
use super::buffer::Buffer;
use super::ffi::{Function, Lua, LuaType, MULTRET};
use super::readonly::is_readonly;

pub const FUNCTIONS: [(&str, Function); 6] = [
    ("collectgarbage", collect_garbage),
    ("gcinfo", gc_info),
    ("load", load),
    ("loadstring", load_string),
    ("pcall", pcall),
    ("setmetatable", set_metatable),
];

/// The functions of the `os` table.
pub const OS_FUNCTIONS: [(&str, Function); 1] = [("clock", clock)];

/// `os.clock`: seconds since the script started. It is derived from the work budget spent (one unit counts as a
/// nanosecond) rather than from a clock, so that all replicas get the same result.
extern "C-unwind" fn clock(lua: Lua) -> i32 {
    // Charge the work budget for about the time that the real `os.clock` spends in its system call.
    budget::spend(100);
    lua.push_number(budget::work_spent() as f64 / 1e9);
    1
}

/// `pcall`. `redis.call` raises errors as tables, but this returns only the error message, as versions before Redis 7
/// did.
extern "C-unwind" fn pcall(lua: Lua) -> i32 {
    if lua.top() == 0 {
        lua.push_boolean(false);
        lua.push_bytes(b"attempt to call a boolean value");
        return 2;
    }
    let failed = lua.pcall(lua.top() - 1, MULTRET, 0) != 0;
    if failed && lua.type_of(-1) == LuaType::Table {
        lua.get_field(-1, c"err");
        match lua.type_of(-1) {
            LuaType::String | LuaType::Number => lua.replace(-2),
            _ => lua.pop(1),
        }
    }
    lua.push_boolean(!failed);
    lua.insert(1);
    lua.top()
}

extern "C-unwind" fn set_metatable(lua: Lua) -> i32 {
    lua.check_table(1);
    if !matches!(lua.type_of(2), LuaType::Nil | LuaType::Table) {
        lua.fail_argument(2, c"nil or table expected");
    }
    if lua.get_metatable(1) != 0 {
        lua.push_bytes(b"__metatable");
        lua.raw_get(-2);
        if lua.type_of(-1) != LuaType::Nil {
            lua.fail("cannot change a protected metatable");
        }
    }
    if is_readonly(lua, 1) {
        lua.push_bytes(b"Attempt to modify a readonly table");
        lua.raise();
    }
    lua.set_top(2);
    lua.set_metatable(1);
    1
}

/// `collectgarbage`. Scripts cannot trigger or tune garbage collection, because a full collection is slow.
extern "C-unwind" fn collect_garbage(lua: Lua) -> i32 {
    let option = match lua.type_of(1) {
        LuaType::NoValue | LuaType::Nil => b"collect",
        _ => lua.check_bytes(1),
    };
    lua.optional_integer(2, 0);
    match option {
        b"count" => lua.push_number(lua.used_bytes() as f64 / 1024.0),
        b"step" => lua.push_boolean(false),
        b"setpause" | b"setstepmul" => lua.push_number(200.0),
        b"collect" | b"stop" | b"restart" => lua.push_number(0.0),
        _ => {
            lua.push_bytes(b"invalid option '");
            lua.push_value(1);
            lua.push_bytes(b"'");
            lua.concat(3);
            lua.fail_argument(1, lua.c_string(-1));
        }
    }
    1
}

extern "C-unwind" fn gc_info(lua: Lua) -> i32 {
    lua.push_number((lua.used_bytes() / 1024) as f64);
    1
}

extern "C-unwind" fn load_string(lua: Lua) -> i32 {
    lua.check_bytes(1);
    if !matches!(lua.type_of(2), LuaType::NoValue | LuaType::Nil) {
        lua.check_bytes(2);
        lua.set_top(2);
    } else {
        lua.set_top(1);
        lua.push_value(1);
    }
    compile(lua)
}

/// `load`. Reads the whole source from the reader function before compiling, so that no script code runs during
/// compilation.
extern "C-unwind" fn load(lua: Lua) -> i32 {
    if !matches!(lua.type_of(2), LuaType::NoValue | LuaType::Nil) {
        lua.check_bytes(2);
    } else {
        lua.set_top(1);
        lua.push_bytes(b"=(load)");
    }
    lua.set_top(2);
    if lua.type_of(1) != LuaType::Function {
        lua.fail_type(1, c"function");
    }
    let mut text = Buffer::new(lua);
    loop {
        lua.push_value(1);
        if lua.pcall(0, 1, 0) != 0 {
            lua.push_nil();
            lua.insert(-2);
            return 2;
        }
        match lua.type_of(-1) {
            LuaType::String | LuaType::Number => {}
            LuaType::Nil => break,
            _ => {
                lua.push_nil();
                lua.push_bytes(b"reader function must return a string");
                return 2;
            }
        }
        let piece = lua.bytes(-1).unwrap_or_default();
        if piece.is_empty() || text.len() > budget::version().source_bytes_max() {
            break;
        }
        text.put(piece);
        lua.pop(1);
    }
    text.push_string();
    lua.replace(1);
    lua.set_top(2);
    compile(lua)
}

/// Compiles the source at stack index 1, with the chunk name at index 2. Both stay on the stack, because Lua itself
/// does not protect the name from garbage collection (CVE-2025-49844).
fn compile(lua: Lua) -> i32 {
    let source = lua.bytes(1).unwrap_or_default();
    if source.len() > budget::version().source_bytes_max() {
        lua.push_nil();
        lua.push_bytes(b"chunk is too long");
        return 2;
    }
    // Lua truncates the name at its first NUL, so keep the truncated string on the stack too.
    let name = lua.bytes(2).unwrap_or_default();
    let end = name.iter().position(|byte| *byte == 0);
    lua.push_bytes(&name[..end.unwrap_or(name.len())]);
    if lua.load(source, lua.c_string(3)) {
        return 1;
    }
    lua.push_nil();
    lua.insert(-2);
    2
}
