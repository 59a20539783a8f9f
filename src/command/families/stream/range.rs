//! `XLEN`, `XRANGE` and `XREVRANGE`.

use crate::command::context::Context;
use crate::command::families::argument::parse_integer;
use crate::command::spec::{Handler, Outcome};
use crate::data::value::Stream;
use crate::net::resp::{Args, Error, Reply};

use super::ids;

pub(super) fn xlen<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let stream = context.read::<Stream>(args.get(1))?;
    Ok(Reply::count(stream.map_or(0, Stream::len)))
}

pub(super) const XRANGE: Handler = |context, args| read_range(context, args, false);
pub(super) const XREVRANGE: Handler = |context, args| read_range(context, args, true);

fn read_range<'k>(context: &'k mut Context<'_>, args: Args<'_>, is_backward: bool) -> Outcome<'k> {
    let (from, to) = match is_backward {
        false => (args.get(2), args.get(3)),
        true => (args.get(3), args.get(2)),
    };
    let (from, to) = ids::parse_range(from, to)?;
    let mut count = usize::MAX;
    for arg_index in (4..args.len()).step_by(2) {
        let value = args
            .try_get(arg_index + 1)
            .filter(|_| args.is(arg_index, "count"));
        let value = parse_integer(value.ok_or(Error::SYNTAX)?)?;
        count = usize::try_from(value).unwrap_or(0);
    }
    let Some(stream) = context.read::<Stream>(args.get(1))? else {
        return Ok(Reply::Array(Vec::new()));
    };
    if count == 0 {
        return Ok(Reply::NullArray);
    }
    Ok(Reply::Array(match is_backward {
        false => stream
            .range(from, to)
            .take(count)
            .map(ids::entry_reply)
            .collect(),
        true => stream
            .reverse_range(from, to)
            .take(count)
            .map(ids::entry_reply)
            .collect(),
    }))
}
