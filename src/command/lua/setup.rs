//! Builds the sandbox: Lua's libraries without the unsafe functions, plus Redis' libraries, all read-only.

use crate::net::resp::Error;

use super::ffi::{
    Function, GLOBALS, Lua, LuaType, luaopen_base, luaopen_math, luaopen_string, luaopen_table,
};
use super::readonly::{is_readonly, set_readonly};
use super::reply::SPECIAL_FIELDS;
use super::version::Version;
use super::{
    base, bits, budget, engine, errors, json, library, msgpack, packing, random, redis, strings,
};

/// These globals read files, write to the terminal, or could run code during garbage collection.
const REMOVED_GLOBALS: [&std::ffi::CStr; 4] = [c"dofile", c"loadfile", c"newproxy", c"print"];

/// Sets up an empty Lua state as the sandbox from which all `EVAL` scripts start, or all function libraries if
/// `is_library`.
///
/// # Errors
/// Lua raised an error, which means that the build is broken.
pub fn build_sandbox(lua: Lua, is_library: bool) -> Result<(), Error> {
    let set_up = match is_library {
        true => set_up_for_libraries,
        false => set_up_for_scripts,
    };
    lua.push_function(set_up, 0);
    match lua.pcall(0, super::ffi::MULTRET, 0) {
        0 => Ok(()),
        _ => {
            let text = errors::lossy_string(lua.bytes(-1).unwrap_or_default());
            Err(Error::new(format!("ERR Lua cannot be set up: {text}")))
        }
    }
}

/// Sets up the script environment. Its return values stay at fixed stack indices (`engine::stack`) in every VM
/// snapshot.
extern "C-unwind" fn set_up_for_scripts(lua: Lua) -> i32 {
    open_libraries(lua);
    lua.get_field(GLOBALS, c"redis");
    add_functions(lua, &redis::SCRIPT_ONLY_FUNCTIONS);
    lua.pop(1);
    // Create `KEYS` and `ARGV` before the globals become read-only.
    for name in [c"KEYS", c"ARGV"] {
        lua.new_table(0, 0);
        lua.set_field(GLOBALS, name);
    }
    lua.push_value(GLOBALS);
    raise_on_missing_key(lua);
    make_readonly_recursively(lua);
    lua.pop(1);
    push_fixed_stack_values(lua, engine::prepare_script_call);
    lua.top()
}

/// Sets up the library environment. While a library loads, it may only register functions. So the globals are an empty
/// table whose `__index` points to a restricted API during loading, and to the full API afterwards.
extern "C-unwind" fn set_up_for_libraries(lua: Lua) -> i32 {
    open_libraries(lua);
    lua.push_value(GLOBALS);
    raise_on_missing_key(lua);
    make_readonly_recursively(lua);
    lua.pop(1);
    push_fixed_stack_values(lua, engine::prepare_function_call);
    library::push_registration_tables(lua);

    library::push_load_time_globals(lua);
    wrap_in_index_metatable(lua);
    lua.push_value(GLOBALS);
    wrap_in_index_metatable(lua);
    lua.insert(-2);
    // The run-time metatable stays on the stack; the load-time one is set on the new globals.
    lua.new_table(0, 0);
    lua.insert(-2);
    lua.set_metatable(-2);
    set_readonly(lua, -1, true);
    lua.replace(GLOBALS);
    lua.top()
}

/// Replaces the table on top of the stack with a metatable that has it as `__index`.
fn wrap_in_index_metatable(lua: Lua) {
    make_readonly_recursively(lua);
    lua.new_table(0, 1);
    lua.insert(-2);
    lua.set_field(-2, c"__index");
    set_readonly(lua, -1, true);
}

/// Pushes the error handler, the function that prepares the script's call, and the names in [`SPECIAL_FIELDS`].
fn push_fixed_stack_values(lua: Lua, prepare: Function) {
    lua.check_stack(40);
    lua.push_function(errors::error_handler, 0);
    lua.push_function(prepare, 0);
    for name in SPECIAL_FIELDS {
        lua.push_bytes(name.as_bytes());
    }
}

fn open_libraries(lua: Lua) {
    for open in [
        luaopen_base as Function,
        luaopen_table,
        luaopen_string,
        luaopen_math,
    ] {
        lua.push_function(open, 0);
        lua.call(0, 0);
    }
    lua.push_value(GLOBALS);
    add_functions(lua, &base::FUNCTIONS);
    for name in REMOVED_GLOBALS {
        lua.push_nil();
        lua.set_field(-2, name);
    }
    lua.pop(1);
    lua.get_field(GLOBALS, c"string");
    add_functions(lua, &strings::FUNCTIONS);
    lua.push_nil();
    lua.set_field(-2, c"dump");
    lua.pop(1);
    lua.get_field(GLOBALS, c"math");
    add_functions(lua, &random::FUNCTIONS);
    lua.pop(1);

    lua.new_table(0, 0);
    redis::add_common_api(lua);
    add_functions(lua, &redis::FUNCTIONS);
    set_redis_global(lua, GLOBALS);
    if budget::version() != Version::V1 {
        lua.new_table(0, 1);
        add_functions(lua, &base::OS_FUNCTIONS);
        lua.set_field(GLOBALS, c"os");
    }

    json::new(lua);
    lua.set_field(GLOBALS, c"cjson");
    lua.new_table(0, 0);
    add_functions(lua, &msgpack::FUNCTIONS);
    for (name, text) in msgpack::METADATA {
        lua.push_bytes(name.as_bytes());
        lua.push_bytes(text.as_bytes());
        lua.raw_set(-3);
    }
    lua.set_field(GLOBALS, c"cmsgpack");
    for (name, functions) in [
        (c"bit", &bits::FUNCTIONS[..]),
        (c"struct", &packing::FUNCTIONS),
    ] {
        lua.new_table(0, 0);
        add_functions(lua, functions);
        lua.set_field(GLOBALS, name);
    }

    // The string metatable is not reachable from the globals, so make it read-only separately.
    lua.push_bytes(b"");
    lua.get_metatable(-1);
    make_readonly_recursively(lua);
    lua.pop(2);
}

/// Pops the top table and stores it in `globals` as `redis`. From engine version 2 on, it is also stored as `server`,
/// which is Valkey's name for it.
pub fn set_redis_global(lua: Lua, globals: i32) {
    if budget::version() != Version::V1 {
        lua.push_value(-1);
        lua.set_field(globals, c"server");
    }
    lua.set_field(globals, c"redis");
}

/// Adds functions to the table on top of the stack.
pub fn add_functions(lua: Lua, functions: &[(&str, Function)]) {
    for (name, function) in functions {
        lua.push_bytes(name.as_bytes());
        lua.push_function(*function, 0);
        lua.raw_set(-3);
    }
}

/// Makes the table on top of the stack raise an error when a missing key is read.
pub fn raise_on_missing_key(lua: Lua) {
    extern "C-unwind" fn raise_missing_global(lua: Lua) -> i32 {
        if lua.top() != 2 || lua.bytes(2).is_none() {
            lua.fail("Second argument to luaProtectedTableError must be a string or number");
        }
        lua.push_where(1);
        lua.push_bytes(b"Script attempted to access nonexistent global variable '");
        lua.push_value(2);
        lua.push_bytes(b"'");
        lua.concat(4);
        lua.raise()
    }
    lua.new_table(0, 0);
    lua.push_function(raise_missing_global, 0);
    lua.set_field(-2, c"__index");
    lua.set_metatable(-2);
}

/// Makes the table on top of the stack read-only, recursively.
fn make_readonly_recursively(lua: Lua) {
    if lua.type_of(-1) != LuaType::Table || is_readonly(lua, -1) {
        return;
    }
    set_readonly(lua, -1, true);
    lua.check_stack(8);
    lua.push_nil();
    while lua.next(-2) != 0 {
        make_readonly_recursively(lua);
        lua.pop(1);
    }
    if lua.get_metatable(-1) != 0 {
        make_readonly_recursively(lua);
        lua.pop(1);
    }
}
