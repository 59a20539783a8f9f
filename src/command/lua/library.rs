//! Loads function libraries and records the functions that they register.
//!
//! The registered functions are stored in tables on the Lua stack, and a snapshot of the VM's memory is taken after
//! loading. Every `FCALL` starts from that snapshot, so it cannot see what earlier calls stored in the library's
//! variables. Redis keeps such state, but here it would differ between nodes.

use crate::net::resp::Error;

use super::errors::{self, ScriptFailure, raise};
use super::ffi::{GLOBALS, Lua, LuaType, upvalue_index};
use super::interface::{Function, Library, ScriptFlags};
use super::shebang::{INVALID_NAME_ERROR, is_valid_name};
use super::{budget, redis, run};

/// The stack positions of a library's tables of descriptions and of flags, relative to its table of functions at
/// `engine::stack::SCRIPT`. All three tables are keyed by function name.
const DESCRIPTIONS_OFFSET: i32 = 1;
const FLAGS_OFFSET: i32 = 2;
/// The relative stack position of the metatable that gives functions access to all globals at run time.
const METATABLE_OFFSET: i32 = 3;

const FLAG_NAMES: [&[u8]; 5] = [
    b"no-writes",
    b"allow-oom",
    b"allow-stale",
    b"no-cluster",
    b"allow-cross-slot-keys",
];

/// Pushes the registration tables, which are filled while a library loads.
pub fn push_registration_tables(lua: Lua) {
    for _ in 0..=FLAGS_OFFSET {
        lua.new_table(0, 0);
    }
}

/// Pushes the restricted globals that a library has while it loads. The registration tables must be on top of the
/// stack.
pub fn push_load_time_globals(lua: Lua) {
    let tables = lua.top() - FLAGS_OFFSET;
    lua.new_table(0, 1);
    lua.new_table(0, 0);
    redis::add_load_time_api(lua);
    lua.push_bytes(b"register_function");
    for table in tables..=tables + FLAGS_OFFSET {
        lua.push_value(table);
    }
    lua.push_function(register_function, FLAGS_OFFSET + 1);
    lua.raw_set(-3);
    super::setup::raise_on_missing_key(lua);
    super::setup::set_redis_global(lua, lua.top() - 1);
    super::setup::raise_on_missing_key(lua);
}

/// `redis.register_function`. It takes either a name and a callback, or one table of named arguments.
extern "C-unwind" fn register_function(lua: Lua) -> i32 {
    if run::current().is_some() {
        raise(
            lua,
            "ERR redis.register_function can only be called on FUNCTION LOAD command",
        );
    }
    // Name, callback, description and flags are pushed after the arguments.
    let first = lua.top() + 1;
    match lua.top() {
        1 => read_named_arguments(lua, first),
        2 => read_positional_arguments(lua),
        _ => raise(
            lua,
            "ERR wrong number of arguments to redis.register_function",
        ),
    }
    let name = lua.bytes(first).unwrap_or_default();
    if !is_valid_name(name) {
        raise(lua, INVALID_NAME_ERROR);
    }
    if lua.type_of(first + 2) == LuaType::Number {
        // Converts the number to a string in place.
        lua.bytes(first + 2);
    }
    lua.push_value(first);
    lua.raw_get(upvalue_index(1));
    if lua.type_of(-1) != LuaType::Nil {
        raise(lua, "ERR Function already exists in the library");
    }
    for (table, value) in [(1, 1), (2, 2), (3, 3)] {
        lua.push_value(first);
        lua.push_value(first + value);
        lua.raw_set(upvalue_index(table));
    }
    0
}

fn read_positional_arguments(lua: Lua) {
    if lua.bytes(1).is_none() {
        raise(
            lua,
            "ERR first argument to redis.register_function must be a string",
        );
    }
    if lua.type_of(2) != LuaType::Function {
        raise(
            lua,
            "ERR second argument to redis.register_function must be a function",
        );
    }
    lua.push_value(1);
    lua.push_value(2);
    lua.push_nil();
    lua.push_number(0.0);
}

fn read_named_arguments(lua: Lua, first: i32) {
    if lua.type_of(1) != LuaType::Table {
        raise(
            lua,
            "ERR calling redis.register_function with a single argument is only applicable to Lua \
             table (representing named arguments).",
        );
    }
    for _ in 0..3 {
        lua.push_nil();
    }
    lua.push_number(0.0);
    lua.push_nil();
    while lua.next(1) != 0 {
        if !matches!(lua.type_of(-2), LuaType::String | LuaType::Number) {
            raise(
                lua,
                "ERR named argument key given to redis.register_function is not a string",
            );
        }
        // Copy the key: converting a number to a string in place would break the traversal.
        lua.push_value(-2);
        let key = lua.bytes(-1).unwrap_or_default();
        let is = |name: &str| key.eq_ignore_ascii_case(name.as_bytes());
        lua.push_value(-2);
        let is_text = matches!(lua.type_of(-1), LuaType::String | LuaType::Number);
        if is("function_name") {
            if !is_text {
                raise(
                    lua,
                    "ERR function_name argument given to redis.register_function must be a string",
                );
            }
            lua.replace(first);
        } else if is("callback") {
            if lua.type_of(-1) != LuaType::Function {
                raise(
                    lua,
                    "ERR callback argument given to redis.register_function must be a function",
                );
            }
            lua.replace(first + 1);
        } else if is("description") {
            if !is_text {
                raise(
                    lua,
                    "ERR description argument given to redis.register_function must be a string",
                );
            }
            lua.replace(first + 2);
        } else if is("flags") {
            let flags = read_flags(lua);
            lua.pop(1);
            lua.push_number(flags);
            lua.replace(first + 3);
        } else {
            raise(lua, "ERR unknown argument given to redis.register_function");
        }
        lua.pop(2);
    }
    if lua.type_of(first) == LuaType::Nil {
        raise(
            lua,
            "ERR redis.register_function must get a function name argument",
        );
    }
    if lua.type_of(first + 1) == LuaType::Nil {
        raise(
            lua,
            "ERR redis.register_function must get a callback argument",
        );
    }
}

/// Converts the table of flag names on top of the stack to a bitmask, in the order of `FLAG_NAMES`.
fn read_flags(lua: Lua) -> f64 {
    if lua.type_of(-1) != LuaType::Table {
        raise(
            lua,
            "ERR flags argument to redis.register_function must be a table representing function flags",
        );
    }
    let mut flags = 0;
    for index in 1.. {
        lua.raw_get_index(-1, index);
        let name = match lua.type_of(-1) {
            LuaType::Nil => break,
            LuaType::String => lua.bytes(-1).unwrap_or_default(),
            _ => b"",
        };
        let bit = FLAG_NAMES
            .iter()
            .position(|flag| name.eq_ignore_ascii_case(flag));
        match bit {
            Some(bit) => flags |= 1 << bit,
            None => raise(lua, "ERR unknown flag given"),
        }
        lua.pop(1);
    }
    lua.pop(1);
    flags.into()
}

/// Runs a library's body. Its registrations stay in the tables that start at stack index `tables`.
///
/// # Errors
/// The library fails to compile or run, or registers nothing. The error messages match Redis.
pub fn load(lua: Lua, tables: i32, name: String, body: &[u8]) -> Result<Library, Error> {
    let top = lua.top();
    if !lua.load(body, c"@user_function") {
        let text = errors::lossy_string(lua.bytes(-1).unwrap_or_default());
        return Err(Error::new(format!("ERR Error compiling function: {text}")));
    }
    if lua.pcall(0, 0, 0) != 0 {
        let text = match ScriptFailure::from_stack(lua, lua.top()) {
            _ if budget::is_exhausted() => "FUNCTION LOAD timeout".to_string(),
            ScriptFailure::ErrorTable { text, .. } => text,
            ScriptFailure::NonTable(text) => format!("ERR {text}"),
        };
        return Err(Error::new(format!(
            "ERR Error registering functions: {text}"
        )));
    }
    // After loading, the library's functions can access all globals.
    lua.push_value(GLOBALS);
    lua.push_value(tables + METATABLE_OFFSET);
    lua.set_metatable(-2);
    let functions = read_functions(lua, tables);
    lua.set_top(top);
    if functions.is_empty() {
        return Err(Error::from_static("ERR No functions registered"));
    }
    Ok(Library { name, functions })
}

/// Reads the registered functions without allocating in Lua.
fn read_functions(lua: Lua, tables: i32) -> Vec<Function> {
    let mut functions = Vec::new();
    let top = lua.top();
    lua.push_nil();
    while lua.next(tables) != 0 {
        let push_entry = |table| {
            lua.push_value(top + 1);
            lua.raw_get(tables + table);
        };
        push_entry(DESCRIPTIONS_OFFSET);
        let description = lua.bytes(-1).map(errors::lossy_string);
        push_entry(FLAGS_OFFSET);
        let bits = lua.to_number(-1) as u32;
        let mut flags = ScriptFlags {
            has_shebang: true,
            ..ScriptFlags::default()
        };
        for (bit, flag) in FLAG_NAMES.iter().enumerate() {
            if bits >> bit & 1 == 1 {
                flags.set(flag);
            }
        }
        functions.push(Function {
            name: errors::lossy_string(lua.bytes(top + 1).unwrap_or_default()),
            description,
            flags,
        });
        lua.set_top(top + 1);
    }
    functions.sort_by(|a, b| a.name.cmp(&b.name));
    functions
}
