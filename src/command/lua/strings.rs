//! Replacements for the `string` functions whose stock versions can run indefinitely. These versions charge the
//! script's work budget, so they can be stopped.

use memchr::memmem;

use super::budget;
use super::buffer::Buffer;
use super::ffi::{Function, Lua, LuaType, upvalue_index};
use super::pattern::{Capture, MatchError, Matcher, until_nul};

pub const FUNCTIONS: [(&str, Function); 6] = [
    ("find", find),
    ("gfind", gfind_renamed_error),
    ("gmatch", gmatch),
    ("gsub", gsub),
    ("match", string_match),
    ("rep", repeat),
];

/// The special characters of a pattern.
const SPECIAL_CHARACTERS: &[u8] = b"^$*+?.([%-";

extern "C-unwind" fn find(lua: Lua) -> i32 {
    find_or_match(lua, true)
}

extern "C-unwind" fn string_match(lua: Lua) -> i32 {
    find_or_match(lua, false)
}

fn find_or_match(lua: Lua, is_find: bool) -> i32 {
    let (text, pattern) = (lua.check_bytes(1), lua.check_bytes(2));
    let from = match lua.optional_integer(3, 1) {
        from if from < 0 => (text.len() + 1).saturating_sub(from.unsigned_abs()).max(1),
        from => from.unsigned_abs().max(1),
    };
    let from = (from - 1).min(text.len());
    let is_plain = || {
        lua.is_true(4)
            || !until_nul(pattern)
                .iter()
                .any(|b| SPECIAL_CHARACTERS.contains(b))
    };
    if is_find && is_plain() {
        let found = memmem::find(&text[from..], pattern);
        budget::spend_searched_bytes(found.unwrap_or(text.len() - from));
        // Charge for scanning the pattern for special characters.
        budget::spend(pattern.len() as u64);
        match found {
            None => lua.push_nil(),
            Some(position) => {
                lua.push_number((from + position + 1) as f64);
                lua.push_number((from + position + pattern.len()) as f64);
                return 2;
            }
        }
        return 1;
    }
    let is_anchored = pattern.first() == Some(&b'^');
    let mut matcher = Matcher::new(text, &pattern[usize::from(is_anchored)..]);
    for position in from..=text.len() {
        if let Some(end) = match_or_raise(lua, matcher.match_at(position)) {
            if !is_find {
                return push_captures(lua, &matcher, text, Some((position, end)));
            }
            lua.push_number((position + 1) as f64);
            lua.push_number(end as f64);
            return 2 + push_captures(lua, &matcher, text, None);
        }
        if is_anchored {
            break;
        }
    }
    lua.push_nil();
    1
}

fn match_or_raise(lua: Lua, found: Result<Option<usize>, MatchError>) -> Option<usize> {
    match found {
        Ok(end) => end,
        Err(MatchError::Malformed(text)) => lua.fail(text),
        Err(MatchError::OutOfBudget) => {
            // Any Lua API call raises an error once the budget is exhausted, so this call stops the script.
            lua.push_nil();
            None
        }
    }
}

/// Pushes capture `index`, or the whole match if the pattern has no captures.
fn push_capture(
    lua: Lua,
    matcher: &Matcher<'_>,
    text: &[u8],
    index: usize,
    full_match: (usize, usize),
) {
    match matcher.captures().get(index) {
        Some(Capture::Closed(from, to)) => lua.push_bytes(&text[*from..*to]),
        Some(Capture::Position(position)) => lua.push_number((position + 1) as f64),
        Some(Capture::Open(_)) => lua.fail("unfinished capture"),
        None if index == 0 => lua.push_bytes(&text[full_match.0..full_match.1]),
        None => lua.fail("invalid capture index"),
    }
}

/// Pushes all captures. If there are none, pushes `full_match` if it is given.
fn push_captures(
    lua: Lua,
    matcher: &Matcher<'_>,
    text: &[u8],
    full_match: Option<(usize, usize)>,
) -> i32 {
    let count = matcher
        .captures()
        .len()
        .max(usize::from(full_match.is_some()));
    if lua.check_stack(count as i32) == 0 {
        lua.fail("stack overflow (too many captures)");
    }
    for index in 0..count {
        push_capture(lua, matcher, text, index, full_match.unwrap_or_default());
    }
    count as i32
}

extern "C-unwind" fn gfind_renamed_error(lua: Lua) -> i32 {
    lua.fail("'string.gfind' was renamed to 'string.gmatch'")
}

extern "C-unwind" fn gmatch(lua: Lua) -> i32 {
    lua.check_bytes(1);
    lua.check_bytes(2);
    lua.set_top(2);
    lua.push_number(0.0);
    lua.push_function(gmatch_next, 3);
    1
}

/// The iterator of `gmatch`. Its upvalues are the text, the pattern and the next position.
extern "C-unwind" fn gmatch_next(lua: Lua) -> i32 {
    let text = lua.bytes(upvalue_index(1)).unwrap_or_default();
    let pattern = lua.bytes(upvalue_index(2)).unwrap_or_default();
    let from = lua.to_number(upvalue_index(3)) as usize;
    let mut matcher = Matcher::new(text, pattern);
    for position in from..=text.len() {
        if let Some(end) = match_or_raise(lua, matcher.match_at(position)) {
            // After an empty match, continue at the next byte.
            lua.push_number((end + usize::from(end == position)) as f64);
            lua.replace(upvalue_index(3));
            return push_captures(lua, &matcher, text, Some((position, end)));
        }
    }
    0
}

extern "C-unwind" fn gsub(lua: Lua) -> i32 {
    let (text, pattern) = (lua.check_bytes(1), lua.check_bytes(2));
    if !matches!(
        lua.type_of(3),
        LuaType::Number | LuaType::String | LuaType::Function | LuaType::Table
    ) {
        lua.fail_argument(3, c"string/function/table expected");
    }
    let max_count = lua.optional_integer(4, text.len() as isize + 1) as i32;
    let is_anchored = pattern.first() == Some(&b'^');
    let mut matcher = Matcher::new(text, &pattern[usize::from(is_anchored)..]);
    let mut out = Buffer::new(lua);
    let (mut position, mut count) = (0, 0);
    while count < max_count {
        let end = match_or_raise(lua, matcher.match_at(position));
        if let Some(end) = end {
            count += 1;
            put_replacement(lua, &mut out, &matcher, text, (position, end));
        }
        match end {
            Some(end) if end > position => position = end,
            _ if position < text.len() => {
                out.put_byte(text[position]);
                position += 1;
            }
            _ => break,
        }
        if is_anchored {
            break;
        }
    }
    out.put(&text[position..]);
    out.push_string();
    lua.push_number(count.into());
    2
}

/// Appends the replacement for one match.
fn put_replacement(
    lua: Lua,
    out: &mut Buffer,
    matcher: &Matcher<'_>,
    text: &[u8],
    full_match: (usize, usize),
) {
    match lua.type_of(3) {
        LuaType::Function => {
            lua.push_value(3);
            let count = push_captures(lua, matcher, text, Some(full_match));
            lua.call(count, 1);
        }
        LuaType::Table => {
            push_capture(lua, matcher, text, 0, full_match);
            lua.get_table(3);
        }
        _ => return put_template(lua, out, matcher, text, full_match),
    }
    if !lua.is_true(-1) {
        out.put(&text[full_match.0..full_match.1]);
    } else if matches!(lua.type_of(-1), LuaType::String | LuaType::Number) {
        out.put(lua.bytes(-1).unwrap_or_default());
    } else {
        let name = lua.type_of(-1).name();
        lua.push_where(1);
        lua.push_bytes(b"invalid replacement value (a ");
        lua.push_bytes(name.as_bytes());
        lua.push_bytes(b")");
        lua.concat(4);
        lua.raise();
    }
    lua.pop(1);
}

/// Appends a replacement string, expanding `%0` to `%9`.
fn put_template(
    lua: Lua,
    out: &mut Buffer,
    matcher: &Matcher<'_>,
    text: &[u8],
    full_match: (usize, usize),
) {
    let template = lua.bytes(3).unwrap_or_default();
    let mut rest = template;
    while let Some(position) = memchr::memchr(b'%', rest) {
        out.put(&rest[..position]);
        match rest.get(position + 1).copied().unwrap_or(0) {
            b'0' => out.put(&text[full_match.0..full_match.1]),
            digit @ b'1'..=b'9' => {
                push_capture(lua, matcher, text, usize::from(digit - b'1'), full_match);
                out.put(lua.bytes(-1).unwrap_or_default());
                lua.pop(1);
            }
            other => out.put_byte(other),
        }
        rest = rest.get(position + 2..).unwrap_or_default();
    }
    out.put(rest);
}

extern "C-unwind" fn repeat(lua: Lua) -> i32 {
    let text = lua.check_bytes(1);
    let count = lua.check_integer(2) as i32;
    let mut out = Buffer::new(lua);
    if count > 0 {
        out.put(text);
        out.repeat_tail(text.len(), text.len() * count as usize);
    }
    out.push_string();
    1
}
