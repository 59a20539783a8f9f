//! Script errors, as Lua values and as replies to clients.

use crate::net::resp::{Error, GARBLED_NAN, format_double};

use super::ffi::{Lua, LuaType};
use super::interface::Limits;
use super::reply::push_special_field;
use super::version::Version;

/// The errors for exceeding a limit that is not configurable: any limit of Lua engine version 1, or a compilation
/// limit.
pub const WORK_LIMIT_EXCEEDED: Error = Error::from_static(
    "ERR the script was stopped: it did more work than one script may, do less at a time",
);
pub const MEMORY_LIMIT_EXCEEDED: Error =
    Error::from_static("ERR the script was stopped: it needs more memory than one script may have");

/// The error for a script that has exhausted its work budget.
pub fn work_limit_error(limits: &Limits) -> Error {
    match limits.version {
        Version::V1 => WORK_LIMIT_EXCEEDED,
        _ => limit_exceeded_error("script-max-work", limits.work),
    }
}

pub fn is_work_limit_error(error: &Error) -> bool {
    error
        .0
        .starts_with("ERR the script was stopped: it exceeded script-max-work")
}

/// The error for a script that has exceeded its memory limit.
pub fn memory_limit_error(limits: &Limits) -> Error {
    match limits.version {
        Version::V1 => MEMORY_LIMIT_EXCEEDED,
        _ => limit_exceeded_error("script-max-memory", limits.memory_bytes as u64),
    }
}

const WRITES_STAY: &str = "Its earlier writes stay, they are not rolled back";

fn limit_exceeded_error(setting: &str, value: u64) -> Error {
    Error::new(format!(
        "ERR the script was stopped: it exceeded {setting} ({value}). {WRITES_STAY}"
    ))
}

/// Rewords a limit's error for a script that was undone.
pub fn without_effect(error: Error) -> Error {
    match error.0.strip_suffix(WRITES_STAY) {
        Some(reason) => Error::new(format!("{reason}It has had no effect")),
        None => error,
    }
}

/// Pushes an error as `redis.pcall` returns it: a table whose `err` field starts with an error code.
pub fn push_error(lua: Lua, text: &[u8]) {
    let is_end = |byte: &u8| matches!(byte, b'\r' | b'\n');
    let start = text.iter().position(|byte| !is_end(byte));
    let end = text.iter().rposition(|byte| !is_end(byte));
    let text = match (start, end) {
        (Some(start), Some(end)) => &text[start..=end],
        _ => b"",
    };
    lua.new_table(0, 0);
    lua.push_bytes(b"err");
    match text.contains(&b' ') {
        true => lua.push_bytes(text),
        false => {
            lua.push_bytes(b"ERR ");
            lua.push_bytes(text);
            lua.concat(2);
        }
    }
    lua.raw_set(-3);
}

/// Raises an error as Redis does: a table with code and message, without a source location.
pub fn raise(lua: Lua, text: &str) -> ! {
    push_error(lua, text.as_bytes());
    lua.raise()
}

/// The handler for uncaught errors: wraps the error in a table and adds its source location.
pub extern "C-unwind" fn error_handler(lua: Lua) -> i32 {
    let frame = lua.debug_info(1);
    let frame = match frame.is_some_and(|frame| frame.is_c_function()) {
        true => lua.debug_info(2),
        false => lua.debug_info(1),
    };
    if lua.type_of(1) != LuaType::Table {
        lua.set_top(1);
        lua.new_table(0, 0);
        lua.push_bytes(b"err");
        lua.push_bytes(b"ERR ");
        push_tostring(lua, 1);
        lua.concat(2);
        lua.raw_set(2);
        lua.remove(1);
    }
    if let Some(frame) = frame {
        lua.push_bytes(frame.source());
        lua.set_field(1, c"source");
        lua.push_number(frame.line.into());
        lua.set_field(1, c"line");
    }
    1
}

/// Pushes the result of calling `tostring` on the value at `index`.
pub fn push_tostring(lua: Lua, index: i32) {
    lua.get_field(super::ffi::GLOBALS, c"tostring");
    lua.push_value(index);
    lua.call(1, 1);
    if lua.bytes(-1).is_none() {
        lua.pop(1);
        lua.push_bytes(b"?");
    }
}

/// The error value left by a failed `lua_pcall`, copied out of Lua without allocating in Lua's heap.
pub enum ScriptFailure {
    /// An error table.
    ErrorTable {
        text: String,
        /// The source name and line number.
        location: Option<(String, String)>,
    },
    /// An error that the handler could not convert to a table.
    NonTable(String),
}

impl ScriptFailure {
    pub fn from_stack(lua: Lua, index: i32) -> ScriptFailure {
        let text = |index| match lua.type_of(index) {
            LuaType::String => Some(lossy_string(lua.bytes(index).unwrap_or_default())),
            // A receipt can store the error, so its text must not change.
            LuaType::Number if lua.to_number(index).is_nan() => Some(GARBLED_NAN.into()),
            LuaType::Number => Some(format_double(lua.to_number(index))),
            _ => None,
        };
        if lua.type_of(index) != LuaType::Table {
            return ScriptFailure::NonTable(text(index).unwrap_or("execution failure".into()));
        }
        let field = |name| {
            push_special_field(lua, index, name);
            let found = text(-1);
            lua.pop(1);
            found
        };
        ScriptFailure::ErrorTable {
            text: field("err").unwrap_or("ERR unknown error".into()),
            location: field("source").zip(field("line")),
        }
    }

    /// The error reply for the script or function `name`.
    pub fn into_error(self, name: &str) -> Error {
        match self {
            ScriptFailure::ErrorTable {
                text,
                location: None,
            } => Error::new(text),
            ScriptFailure::ErrorTable {
                text,
                location: Some((source, line)),
            } => Error::new(format!("{text} script: {name}, on {source}:{line}.")),
            ScriptFailure::NonTable(text) => {
                let text: String = text.chars().take(100).collect();
                Error::new(format!("ERR Error running script {name}, {text}"))
            }
        }
    }
}

pub fn lossy_string(text: &[u8]) -> String {
    String::from_utf8_lossy(text).into_owned()
}
