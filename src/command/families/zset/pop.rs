//! `ZPOPMIN`, `ZPOPMAX` and `ZMPOP`: pop the members with the lowest or highest scores.

use crate::command::context::Context;
use crate::command::families::argument::{parse_at_least, parse_count, parse_counted_keys};
use crate::command::spec::{Handler, Outcome};
use crate::data::value::{SortedSet, Text};
use crate::net::resp::{Args, Error, Reply};

/// The end of a sorted set to pop from: its lowest or its highest scores.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PopEnd {
    Min,
    Max,
}

pub(super) const ZPOPMIN: Handler = |context, args| pop(context, args, PopEnd::Min);
pub(super) const ZPOPMAX: Handler = |context, args| pop(context, args, PopEnd::Max);

fn pop<'k>(context: &'k mut Context<'_>, args: Args<'_>, end: PopEnd) -> Outcome<'k> {
    if args.len() > 3 {
        return Err(Error::SYNTAX);
    }
    let limit = args.try_get(2).map(parse_count).transpose()?;
    let nested = context.resp3 && limit.is_some();
    let popped = pop_members(context, args.get(1), end, limit.unwrap_or(1))?;
    let mut replies = Vec::with_capacity(2);
    for (member, score) in popped.into_iter().flatten() {
        let pair = [member_reply(&member), Reply::Double(score)];
        if nested {
            replies.push(Reply::Array(pair.into()));
        } else {
            replies.extend(pair);
        }
    }
    Ok(Reply::Array(replies))
}

pub(super) fn zmpop<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let (keys, end, limit) = parse_zmpop(args)?;
    for key in keys {
        if let Some(popped) = pop_members(context, key, end, limit)? {
            let pairs = popped.iter().map(|(member, score)| {
                Reply::Array(vec![member_reply(member), Reply::Double(*score)])
            });
            return Ok(Reply::Array(vec![
                Reply::bulk_owned(key),
                Reply::Array(pairs.collect()),
            ]));
        }
    }
    Ok(Reply::NullArray)
}

/// Returns the keys, the end and the count.
pub(super) fn parse_zmpop(
    args: Args<'_>,
) -> Result<(impl IntoIterator<Item = &[u8]>, PopEnd, usize), Error> {
    let (keys, arg_index) = parse_counted_keys(args, 1)?;
    let end = if args.is(arg_index, "min") {
        PopEnd::Min
    } else if args.is(arg_index, "max") {
        PopEnd::Max
    } else {
        return Err(Error::SYNTAX);
    };
    let limit = match args.len() - arg_index {
        1 => 1,
        3 if args.is(arg_index + 1, "count") => parse_at_least(
            1,
            args.get(arg_index + 2),
            "ERR count should be greater than 0",
        )?,
        _ => return Err(Error::SYNTAX),
    };
    Ok((keys, end, limit))
}

/// The reply for a popped member.
pub(super) fn member_reply(member: &Text) -> Reply<'static> {
    Reply::Bulk(member.as_bytes().into_owned().into())
}

/// Pops up to `limit` members. Returns `None` if the key is missing.
pub(super) fn pop_members(
    context: &mut Context<'_>,
    key: &[u8],
    end: PopEnd,
    limit: usize,
) -> Result<Option<Vec<(Text, f64)>>, Error> {
    if limit == 0 {
        return Ok(context.peek::<SortedSet>(key)?.map(|_| Vec::new()));
    }
    let Some(mut set) = context.change::<SortedSet>(key)? else {
        return Ok(None);
    };
    let limit = limit.min(set.len());
    let mut popped = Vec::with_capacity(limit);
    for _ in 0..limit {
        let rank = match end {
            PopEnd::Min => 0,
            PopEnd::Max => set.len() - 1,
        };
        popped.extend(set.remove_at(rank));
    }
    let is_empty = set.is_empty();
    drop(set);
    if is_empty {
        context.remove(key);
    }
    Ok(Some(popped))
}
