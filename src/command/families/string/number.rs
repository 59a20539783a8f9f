//! `INCR`, `DECR` and their variants.

use crate::command::context::Context;
use crate::command::spec::Outcome;
use crate::data::value::{Text, Value};
use crate::net::resp::{Args, Error, Reply, parse_int};

pub(super) fn incr<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    increment(context, args.get(1), 1)
}

pub(super) fn decr<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    increment(context, args.get(1), -1)
}

pub(super) fn incrby<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let by = parse_int(args.get(2)).ok_or(Error::NOT_INTEGER)?;
    increment(context, args.get(1), by)
}

pub(super) fn decrby<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let by = parse_int(args.get(2)).ok_or(Error::NOT_INTEGER)?;
    let by = by
        .checked_neg()
        .ok_or(Error::from_static("ERR decrement would overflow"))?;
    increment(context, args.get(1), by)
}

/// Adds `by` to the number at `key`.
fn increment<'k>(context: &'k mut Context<'_>, key: &[u8], by: i64) -> Outcome<'k> {
    let Some(text) = context.peek_string(key)? else {
        context.set(key, Value::String(Text::from_int(by)), 0);
        return Ok(Reply::Int(by));
    };
    let before = text.as_int().ok_or(Error::NOT_INTEGER)?;
    let after = before.checked_add(by).ok_or(Error::OVERFLOW)?;
    if let Some(mut text) = context.change_string(key)? {
        text.assign(Text::from_int(after));
    }
    Ok(Reply::Int(after))
}

pub(super) fn incrbyfloat<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let floats = context.floats();
    let key = args.get(1);
    let before = match context.peek_string(key)? {
        Some(text) => text.as_bytes(),
        None => b"0".into(),
    };
    let before = floats.long_double(&before).ok_or(Error::NOT_FLOAT)?;
    let by = floats.long_double(args.get(2)).ok_or(Error::NOT_FLOAT)?;
    let after = before
        .checked_add(by)
        .filter(|sum| sum.is_finite())
        .ok_or(Error::from_static(
            "ERR increment would produce NaN or Infinity",
        ))?
        .format();
    // As in Redis, the result is stored as bytes even if it is an integer.
    let text = Text::from_bytes(after.as_bytes());
    if let Some(mut old) = context.change_string(key)? {
        old.assign(text);
    } else {
        context.set(key, Value::String(text), 0);
    }
    Ok(Reply::bulk_owned(after))
}
