//! `APPEND`, `GETRANGE` and `SETRANGE`.

use std::ops::Range;

use crate::command::context::Context;
use crate::command::spec::Outcome;
use crate::data::value::{StringRef, Text, Value};
use crate::net::resp::{Args, Error, Reply, parse_int};

use super::check_length;

pub(super) fn append<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let (key, tail) = (args.get(1), args.get(2));
    let Some(string) = context.peek_string(key)? else {
        context.set(key, Value::String(Text::from_bytes_detect_int(tail)), 0);
        return Ok(Reply::count(tail.len()));
    };
    let length = string.len() + tail.len();
    check_length(length)?;
    if let Some(mut string) = context.change_string(key)? {
        string.append(tail);
    }
    Ok(Reply::count(length))
}

pub(super) fn getrange<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let first = parse_int(args.get(2)).ok_or(Error::NOT_INTEGER)?;
    let last = parse_int(args.get(3)).ok_or(Error::NOT_INTEGER)?;
    let Some(string) = context.read_string(args.get(1))? else {
        return Ok(Reply::bulk(b""));
    };
    let range = byte_range(first, last, string.len());
    Ok(match string.bytes() {
        Some(bytes) => Reply::bulk(&bytes[range]),
        None => Reply::bulk_owned(&string.as_bytes()[range]),
    })
}

/// Resolves the inclusive offsets `first..=last` in a string of `length` bytes. Negative offsets count from the end.
fn byte_range(first: i64, last: i64, length: usize) -> Range<usize> {
    if first < 0 && last < 0 && first > last {
        return 0..0;
    }
    let absolute = |index: i64| match index {
        ..0 => length.saturating_sub(index.unsigned_abs() as usize),
        _ => index as usize,
    };
    let (start, end) = (
        absolute(first),
        absolute(last).saturating_add(1).min(length),
    );
    if start < end { start..end } else { 0..0 }
}

pub(super) fn setrange<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let (key, patch) = (args.get(1), args.get(3));
    let offset = parse_int(args.get(2)).ok_or(Error::NOT_INTEGER)?;
    let offset =
        usize::try_from(offset).map_err(|_| Error::from_static("ERR offset is out of range"))?;
    let before = context.peek_string(key)?.map(StringRef::len);
    if patch.is_empty() {
        return Ok(Reply::count(before.unwrap_or(0)));
    }
    let end = offset.saturating_add(patch.len());
    check_length(end)?;
    let mut string = context.change_or_create_string(key)?;
    string.update(offset..end, |bytes| bytes.copy_from_slice(patch));
    Ok(Reply::count(end.max(before.unwrap_or(0))))
}
