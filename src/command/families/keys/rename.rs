//! Renaming, copying and moving keys.

use crate::base::limits::DATABASES;
use crate::command::context::Context;
use crate::command::spec::Outcome;
use crate::net::resp::{Args, Error, Reply, parse_int};

const SAME_OBJECT_ERROR: Error =
    Error::from_static("ERR source and destination objects are the same");

/// Parses a database number. `message` overrides the error for an argument that is not a 32-bit integer.
///
/// # Errors
/// Redis' errors for a non-integer or an out-of-range number.
pub(super) fn parse_db_index(
    argument: &[u8],
    message: Option<&'static str>,
) -> Result<usize, Error> {
    let index = match (parse_int(argument), message) {
        (Some(index), _) if i32::try_from(index).is_ok() => index,
        (_, Some(message)) => return Err(Error::from_static(message)),
        (None, None) => return Err(Error::NOT_INTEGER),
        (Some(_), None) => {
            return Err(Error::from_static(
                "ERR value is out of range, value must between -2147483648 and 2147483647",
            ));
        }
    };
    usize::try_from(index)
        .ok()
        .filter(|index| *index < DATABASES)
        .ok_or(Error::from_static("ERR DB index is out of range"))
}

pub(super) fn rename<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let (from, to) = (args.get(1), args.get(2));
    if context.peek_entry(from).is_none() {
        return Err(Error::NO_SUCH_KEY);
    }
    if from != to {
        context.purge_pops(context.db, to);
        context.move_value(from, (context.db, to));
    }
    Ok(Reply::Ok)
}

pub(super) fn renamenx<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let (from, to) = (args.get(1), args.get(2));
    if context.peek_entry(from).is_none() {
        return Err(Error::NO_SUCH_KEY);
    }
    let is_free = context.peek_entry(to).is_none();
    if is_free {
        context.move_value(from, (context.db, to));
    }
    Ok(Reply::int_from_bool(is_free))
}

pub(super) fn copy<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let (from, to) = (args.get(1), args.get(2));
    let (mut destination, mut replace) = (context.db, false);
    let mut arg_index = 3;
    while arg_index < args.len() {
        if args.is(arg_index, "replace") {
            replace = true;
        } else if args.is(arg_index, "db") && arg_index + 1 < args.len() {
            destination = parse_db_index(args.get(arg_index + 1), None)?;
            arg_index += 1;
        } else {
            return Err(Error::SYNTAX);
        }
        arg_index += 1;
    }
    if destination == context.db && from == to {
        return Err(SAME_OBJECT_ERROR);
    }
    context.check_same_consistency_mode(destination)?;
    let Some(entry) = context.entry(from) else {
        return Ok(Reply::Int(0));
    };
    let existing = context.dataset.peek(destination, to, context.now_ms);
    let is_free = existing.is_none();
    if !is_free && !replace {
        return Ok(Reply::Int(0));
    }
    let (value, expires_at_ms) = (entry.value().to_value(), entry.expires_at_ms());
    if replace {
        context.purge_pops(destination, to);
    }
    context
        .write_handle_of(destination)
        .set(to, value, expires_at_ms);
    Ok(Reply::Int(1))
}

pub(super) fn move_<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let key = args.get(1);
    let destination = parse_db_index(args.get(2), None)?;
    if destination == context.db {
        return Err(SAME_OBJECT_ERROR);
    }
    context.check_same_consistency_mode(destination)?;
    let existing = context.dataset.peek(destination, key, context.now_ms);
    if context.peek_entry(key).is_none() || existing.is_some() {
        return Ok(Reply::Int(0));
    }
    context.move_value(key, (destination, key));
    Ok(Reply::Int(1))
}
