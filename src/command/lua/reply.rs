//! Converts between replies and Lua values, by Redis' rules.

use crate::base::limits::SCRIPT_REPLY_DEPTH_MAX;
use crate::net::resp::{Error, Protocol, Reply, Token, format_double, parse_double, parse_int};

use super::engine::stack;
use super::ffi::{Lua, LuaType};
use super::interface::Input;
use super::number::truncate_i64;

/// Table fields with a special meaning. Their names are always preallocated on the Lua stack, so that a result can be
/// read without allocating.
pub const SPECIAL_FIELDS: [&str; 11] = [
    "err",
    "ok",
    "double",
    "big_number",
    "verbatim_string",
    "format",
    "string",
    "map",
    "set",
    "source",
    "line",
];

/// Pushes the value of `table[name]`, where `name` is one of [`SPECIAL_FIELDS`]. It does not allocate, so it is safe
/// outside a protected call.
pub fn push_special_field(lua: Lua, table: i32, name: &str) -> LuaType {
    let number = SPECIAL_FIELDS.iter().position(|field| *field == name);
    lua.push_value(stack::FIELD_NAMES + number.unwrap_or(0) as i32);
    lua.raw_get(table);
    lua.type_of(-1)
}

/// Converts a script's result to a reply. `script_protocol` is the protocol set by `redis.setresp`.
///
/// # Errors
/// The reply is too large.
pub fn lua_to_reply(
    lua: Lua,
    index: i32,
    script_protocol: Protocol,
    input: &Input<'_>,
) -> Result<Reply<'static>, Error> {
    let bytes_max = input.limits.reply_bytes_max();
    let mut converter = ReplyConverter {
        lua,
        script_protocol,
        client_protocol: input.protocol,
        bytes_left: bytes_max,
    };
    lua.set_top(index);
    converter.pop_reply(SCRIPT_REPLY_DEPTH_MAX).ok_or_else(|| {
        Error::new(format!(
            "ERR the script's reply has more than {bytes_max} bytes"
        ))
    })
}

struct ReplyConverter {
    lua: Lua,
    script_protocol: Protocol,
    client_protocol: Protocol,
    bytes_left: usize,
}

impl ReplyConverter {
    /// Pops and converts the top value. `None` if the reply exceeds its size limit.
    fn pop_reply(&mut self, depth: usize) -> Option<Reply<'static>> {
        let lua = self.lua;
        let index = lua.top();
        self.charge_bytes(size_of::<Reply<'_>>())?;
        let reply = match lua.type_of(index) {
            LuaType::String => {
                let bytes = lua.bytes(index).unwrap_or_default();
                self.charge_bytes(bytes.len())?;
                Reply::bulk_owned(bytes)
            }
            LuaType::Boolean if self.script_protocol == Protocol::Resp3 => {
                Reply::Bool(lua.is_true(index))
            }
            LuaType::Boolean if lua.is_true(index) => Reply::Int(1),
            LuaType::Number => Reply::Int(truncate_i64(lua.to_number(index))),
            LuaType::Table if depth == 0 || lua.check_stack(8) == 0 => {
                Error::from_static("ERR reached lua stack limit").into()
            }
            LuaType::Table => self.convert_table(index, depth - 1)?,
            _ => Reply::Null,
        };
        lua.set_top(index - 1);
        Some(reply)
    }

    fn charge_bytes(&mut self, bytes: usize) -> Option<()> {
        self.bytes_left = self.bytes_left.checked_sub(bytes)?;
        Some(())
    }

    /// The bytes of `table[name]`, or `None` if that is not a string.
    fn string_field<'s>(&mut self, table: i32, name: &str) -> Option<&'s [u8]> {
        let is_text = push_special_field(self.lua, table, name) == LuaType::String;
        // Converting a number would allocate, and this runs outside a protected call.
        let text = is_text.then(|| self.lua.bytes(-1)).flatten();
        self.lua.pop(1);
        text
    }

    fn convert_table(&mut self, index: i32, depth: usize) -> Option<Reply<'static>> {
        let lua = self.lua;
        // Count the table's allocation overhead towards the reply's size limit.
        self.charge_bytes(64)?;
        if let Some(text) = self.string_field(index, "err") {
            self.charge_bytes(text.len())?;
            return Some(Error::new(String::from_utf8_lossy(text)).into());
        }
        if let Some(text) = self.string_field(index, "ok") {
            self.charge_bytes(text.len())?;
            return Some(match text {
                b"OK" => Reply::Ok,
                text => raw_reply(b"+", &replace_line_breaks(text)),
            });
        }
        if push_special_field(lua, index, "double") == LuaType::Number {
            return Some(Reply::Double(lua.to_number(-1)));
        }
        lua.pop(1);
        if let Some(text) = self.string_field(index, "big_number") {
            self.charge_bytes(text.len())?;
            return Some(match self.client_protocol {
                Protocol::Resp2 => Reply::bulk_owned(replace_line_breaks(text)),
                Protocol::Resp3 => raw_reply(b"(", &replace_line_breaks(text)),
            });
        }
        if push_special_field(lua, index, "verbatim_string") == LuaType::Table {
            let inner = lua.top();
            let parts = (
                self.string_field(inner, "format"),
                self.string_field(inner, "string"),
            );
            if let (Some(format), Some(text)) = parts {
                self.charge_bytes(text.len())?;
                return Some(self.verbatim_reply(format, text));
            }
        }
        lua.set_top(index);
        if push_special_field(lua, index, "map") == LuaType::Table {
            return self.convert_pairs(depth, true).map(Reply::Map);
        }
        lua.set_top(index);
        if push_special_field(lua, index, "set") == LuaType::Table {
            return self.convert_pairs(depth, false).map(Reply::Set);
        }
        lua.set_top(index);
        self.convert_array(index, depth).map(Reply::Array)
    }

    fn verbatim_reply(&self, format: &[u8], text: &[u8]) -> Reply<'static> {
        if self.client_protocol == Protocol::Resp2 {
            return Reply::bulk_owned(text);
        }
        let mut bytes = format!("={}\r\n", text.len() + 4).into_bytes();
        bytes.extend((0..3).map(|index| format.get(index).copied().unwrap_or(0)));
        bytes.push(b':');
        bytes.extend_from_slice(text);
        bytes.extend_from_slice(b"\r\n");
        Reply::Raw(bytes.into())
    }

    /// The keys of the table on top of the stack, each followed by its value if `with_values`.
    fn convert_pairs(&mut self, depth: usize, with_values: bool) -> Option<Vec<Reply<'static>>> {
        let lua = self.lua;
        let table = lua.top();
        let mut items = Vec::new();
        lua.push_nil();
        while lua.next(table) != 0 {
            let value = lua.top();
            lua.push_value(value - 1);
            items.push(self.pop_reply(depth)?);
            if with_values {
                items.push(self.pop_reply(depth)?);
            } else {
                lua.pop(1);
            }
        }
        Some(items)
    }

    fn convert_array(&mut self, table: i32, depth: usize) -> Option<Vec<Reply<'static>>> {
        let mut items = Vec::new();
        for index in 1.. {
            self.lua.raw_get_index(table, index);
            if self.lua.type_of(-1) == LuaType::Nil {
                break;
            }
            items.push(self.pop_reply(depth)?);
        }
        Some(items)
    }
}

fn replace_line_breaks(text: &[u8]) -> Vec<u8> {
    let is_end = |byte: &u8| matches!(byte, b'\r' | b'\n');
    let bytes = text.iter();
    bytes
        .map(|byte| if is_end(byte) { b' ' } else { *byte })
        .collect()
}

fn raw_reply(kind: &[u8], text: &[u8]) -> Reply<'static> {
    Reply::Raw([kind, text, b"\r\n"].concat().into())
}

/// Pushes a command's reply as a Lua value. Must run in a protected call.
pub fn push_reply(lua: Lua, reply: &Reply<'_>, protocol: Protocol) {
    if lua.check_stack(6) == 0 {
        lua.fail("stack overflow");
    }
    let resp3 = protocol == Protocol::Resp3;
    match reply {
        Reply::Ok => push_single_field_table(lua, "ok", |lua| lua.push_bytes(b"OK")),
        Reply::Simple(text) => {
            push_single_field_table(lua, "ok", |lua| lua.push_bytes(text.as_bytes()))
        }
        Reply::Int(value) => lua.push_number(*value as f64),
        Reply::Bulk(bytes) => lua.push_bytes(bytes),
        Reply::Shared(bytes) => lua.push_bytes(bytes),
        Reply::BulkInt(value) => lua.push_bytes(itoa::Buffer::new().format(*value).as_bytes()),
        Reply::Double(value) if resp3 => {
            push_single_field_table(lua, "double", |lua| lua.push_number(*value))
        }
        Reply::Double(value) => push_owned_string(lua, format_double(*value)),
        Reply::Bool(value) if resp3 => lua.push_boolean(*value),
        Reply::Bool(value) => lua.push_number(f64::from(u8::from(*value))),
        Reply::Null | Reply::NullArray if resp3 => lua.push_nil(),
        Reply::Null | Reply::NullArray => lua.push_boolean(false),
        Reply::Set(items) if resp3 => push_single_field_table(lua, "set", |lua| {
            lua.new_table(0, 0);
            for item in items {
                push_reply(lua, item, protocol);
                lua.push_boolean(true);
                lua.set_table(-3);
            }
        }),
        Reply::Map(items) if resp3 => push_single_field_table(lua, "map", |lua| {
            lua.new_table(0, 0);
            for [key, value] in items.as_chunks().0 {
                push_reply(lua, key, protocol);
                push_reply(lua, value, protocol);
                lua.set_table(-3);
            }
        }),
        Reply::Array(items) | Reply::Set(items) | Reply::Map(items) | Reply::Push(items) => {
            let is_null = |item| matches!(item, &Reply::Null | &Reply::NullArray);
            let has_holes = resp3 && items.iter().any(is_null);
            push_array(lua, items.iter(), has_holes, |lua, item| {
                push_reply(lua, item, protocol);
            });
        }
        Reply::Verbatim(text) if resp3 => push_verbatim(lua, b"txt", text.as_bytes()),
        Reply::Verbatim(text) => lua.push_bytes(text.as_bytes()),
        Reply::Error(error) => super::errors::push_error(lua, error.0.as_bytes()),
        Reply::Raw(bytes) => {
            let mut rest = &bytes[..];
            push_encoded_reply(lua, &mut rest);
        }
    }
}

/// Pushes a table with one field.
fn push_single_field_table(lua: Lua, name: &str, push_value: impl FnOnce(Lua)) {
    lua.new_table(0, 1);
    lua.push_bytes(name.as_bytes());
    push_value(lua);
    lua.raw_set(-3);
}

fn push_owned_string(lua: Lua, text: String) {
    lua.push_bytes(text.as_bytes());
}

fn push_verbatim(lua: Lua, format: &[u8], text: &[u8]) {
    push_single_field_table(lua, "verbatim_string", |lua| {
        lua.new_table(0, 0);
        for (name, value) in [("string", text), ("format", format)] {
            lua.push_bytes(name.as_bytes());
            lua.push_bytes(value);
            lua.raw_set(-3);
        }
    });
}

/// Pushes the items as a Lua array. The table is preallocated with the capacity that it would reach if the items were
/// appended one by one, because the result of Lua's `#` operator on a table with holes depends on the capacity. If some
/// items are nil (`has_holes`), the table is not preallocated.
pub fn push_array<I: ExactSizeIterator>(
    lua: Lua,
    items: I,
    has_holes: bool,
    mut push_item: impl FnMut(Lua, I::Item),
) {
    let capacity = match items.len() {
        0 => 0,
        _ if has_holes => 0,
        count => count.next_power_of_two(),
    };
    lua.new_table(i32::try_from(capacity).unwrap_or(0), 0);
    for (index, item) in (1..).zip(items) {
        push_item(lua, item);
        lua.raw_set_index(-2, index);
    }
}

/// Pushes a RESP-encoded reply as a Lua value. Truncated or unknown input becomes nil.
fn push_encoded_reply(lua: Lua, rest: &mut &[u8]) {
    if rest.is_empty() || lua.check_stack(6) == 0 {
        return lua.push_nil();
    }
    match Token::take(rest).unwrap_or(Token::Unknown) {
        Token::Status(text) => push_single_field_table(lua, "ok", |lua| lua.push_bytes(text)),
        Token::Error(text) => super::errors::push_error(lua, text),
        Token::Int(text) => lua.push_number(parse_int(text).unwrap_or(0) as f64),
        Token::BigNumber(text) => {
            push_single_field_table(lua, "big_number", |lua| lua.push_bytes(text))
        }
        Token::Bool(value) => lua.push_boolean(value),
        Token::Double(text) => push_single_field_table(lua, "double", |lua| {
            lua.push_number(parse_double(text).unwrap_or(f64::NAN));
        }),
        Token::NullBulk | Token::NullArray => lua.push_boolean(false),
        Token::Verbatim(text) if text.len() >= 4 => push_verbatim(lua, &text[..3], &text[4..]),
        Token::Bulk(text) | Token::Verbatim(text) => lua.push_bytes(text),
        Token::Array(count) | Token::Push(count) => {
            push_array(lua, 0..count.min(rest.len()), true, |lua, _| {
                push_encoded_reply(lua, rest)
            });
        }
        Token::Set(count) => push_single_field_table(lua, "set", |lua| {
            lua.new_table(0, 0);
            for _ in 0..count.min(rest.len()) {
                push_encoded_reply(lua, rest);
                lua.push_boolean(true);
                lua.set_table(-3);
            }
        }),
        Token::Map(count) => push_single_field_table(lua, "map", |lua| {
            lua.new_table(0, 0);
            for _ in 0..count.min(rest.len()) {
                push_encoded_reply(lua, rest);
                push_encoded_reply(lua, rest);
                lua.set_table(-3);
            }
        }),
        Token::Null | Token::Unknown => lua.push_nil(),
    }
}
