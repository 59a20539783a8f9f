//! Script errors, as Lua values and as replies to clients.

use crate::net::resp::{Error, format_double};

use super::ffi::{Kind, Lua};
use super::interface::Limits;
use super::reply::push_field;
use super::version::Version;

/// The errors for limits that are not configurable: those of engine version 1, and those for compilation.
pub const WORK_LIMIT_EXCEEDED: Error = Error::fixed(
    "ERR the script was stopped: it did more work than one script may, do less at a time",
);
pub const MEMORY_LIMIT_EXCEEDED: Error =
    Error::fixed("ERR the script was stopped: it needs more memory than one script may have");

/// The error for a script that has exhausted its work budget.
pub fn out_of_work(limits: &Limits) -> Error {
    match limits.version {
        Version::V1 => WORK_LIMIT_EXCEEDED,
        _ => limit_exceeded_error("script-max-work", limits.work),
    }
}

/// The error for a script that has exceeded its memory limit.
pub fn out_of_memory(limits: &Limits) -> Error {
    match limits.version {
        Version::V1 => MEMORY_LIMIT_EXCEEDED,
        _ => limit_exceeded_error("script-max-memory", limits.memory_bytes as u64),
    }
}

fn limit_exceeded_error(setting: &str, value: u64) -> Error {
    Error::new(format!(
        "ERR the script was stopped: it exceeded {setting} ({value}). Its earlier writes stay, \
         they are not rolled back"
    ))
}

/// Pushes an error as `redis.pcall` returns it: a table whose `err` field starts with an error code.
pub fn push(lua: Lua, text: &[u8]) {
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
    push(lua, text.as_bytes());
    lua.raise()
}

/// The handler for uncaught errors: wraps the error in a table and adds its source location.
pub extern "C-unwind" fn handler(lua: Lua) -> i32 {
    let frame = lua.debug_info(1);
    let frame = match frame.is_some_and(|frame| frame.is_native()) {
        true => lua.debug_info(2),
        false => lua.debug_info(1),
    };
    if lua.kind(1) != Kind::Table {
        lua.set_top(1);
        lua.new_table(0, 0);
        lua.push_bytes(b"err");
        lua.push_bytes(b"ERR ");
        push_description(lua, 1);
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

/// Pushes the result of `tostring`.
pub fn push_description(lua: Lua, index: i32) {
    lua.get_field(super::ffi::GLOBALS, c"tostring");
    lua.push_value(index);
    lua.call(1, 1);
    if lua.bytes(-1).is_none() {
        lua.pop(1);
        lua.push_bytes(b"?");
    }
}

/// The error of a failed call, read without allocating in Lua.
pub enum Failure {
    /// An error table.
    Raised {
        text: String,
        /// The source name and line number.
        location: Option<(String, String)>,
    },
    /// An error that the handler could not convert to a table.
    Unhandled(String),
}

impl Failure {
    pub fn read(lua: Lua, index: i32) -> Failure {
        let text = |index| match lua.kind(index) {
            Kind::String => Some(lossy_string(lua.bytes(index).unwrap_or_default())),
            Kind::Number => Some(format_double(lua.number(index))),
            _ => None,
        };
        if lua.kind(index) != Kind::Table {
            return Failure::Unhandled(text(index).unwrap_or("execution failure".into()));
        }
        let field = |name| {
            push_field(lua, index, name);
            let found = text(-1);
            lua.pop(1);
            found
        };
        Failure::Raised {
            text: field("err").unwrap_or("ERR unknown error".into()),
            location: field("source").zip(field("line")),
        }
    }

    /// The error reply for the script or function `name`.
    pub fn into_error(self, name: &str) -> Error {
        match self {
            Failure::Raised {
                text,
                location: None,
            } => Error::new(text),
            Failure::Raised {
                text,
                location: Some((source, line)),
            } => Error::new(format!("{text} script: {name}, on {source}:{line}.")),
            Failure::Unhandled(text) => {
                let text: String = text.chars().take(100).collect();
                Error::new(format!("ERR Error running script {name}, {text}"))
            }
        }
    }
}

pub fn lossy_string(text: &[u8]) -> String {
    String::from_utf8_lossy(text).into_owned()
}
