//! List commands that access elements by index or by value.

use crate::command::context::Context;
use crate::command::families::argument::{
    parse_at_least, parse_integer, parse_negatable, resolve_range,
};
use crate::command::spec::Outcome;
use crate::data::value::List;
use crate::net::resp::{Args, Error, Reply};

pub(super) fn llen<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let list = context.read::<List>(args.get(1))?;
    Ok(Reply::count(list.map_or(0, List::len)))
}

pub(super) fn lrange<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let (start, end) = (parse_integer(args.get(2))?, parse_integer(args.get(3))?);
    let Some(list) = context.read::<List>(args.get(1))? else {
        return Ok(Reply::Array(Vec::new()));
    };
    let range = resolve_range(start, end, list.len());
    let mut elements = Vec::with_capacity(range.len());
    elements.extend(list.range(range.start, range.end).map(Reply::bulk));
    Ok(Reply::Array(elements))
}

/// Resolves an index, which counts from the end if negative. `None` if it is out of range.
fn resolve_index(index: i64, len: usize) -> Option<usize> {
    let index = if index < 0 { index + len as i64 } else { index };
    usize::try_from(index).ok().filter(|index| *index < len)
}

pub(super) fn lindex<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let Some(list) = context.read::<List>(args.get(1))? else {
        return Ok(Reply::Null);
    };
    let index = parse_integer(args.get(2))?;
    let element = resolve_index(index, list.len()).and_then(|index| list.get(index));
    Ok(element.map_or(Reply::Null, Reply::bulk))
}

pub(super) fn lset<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let key = args.get(1);
    let list = context.peek::<List>(key)?.ok_or(Error::NO_SUCH_KEY)?;
    let index =
        resolve_index(parse_integer(args.get(2))?, list.len()).ok_or(Error::OUT_OF_RANGE)?;
    let limits = context.catalog.encodings();
    let is_legacy = context.is_legacy;
    if let Some(mut list) = context.change::<List>(key)? {
        if is_legacy {
            // The legacy release (see `base/legacy`) chose the list's encoding as if it held both the old and the new
            // element. Its log entries must replay with the same result.
            list.push_back(args.get(3));
            list.update_encoding(limits);
            list.pop_back();
        }
        list.set(index, args.get(3));
        list.update_encoding(limits);
    }
    Ok(Reply::Ok)
}

pub(super) fn linsert<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let offset = if args.is(2, "after") {
        1
    } else if args.is(2, "before") {
        0
    } else {
        return Err(Error::SYNTAX);
    };
    let (key, pivot) = (args.get(1), args.get(3));
    let Some(list) = context.peek::<List>(key)? else {
        return Ok(Reply::Int(0));
    };
    let index = list.iter().position(|element| element == pivot);
    context.sink.scanned_units = index.unwrap_or(list.len());
    let Some(index) = index else {
        return Ok(Reply::Int(-1));
    };
    let limits = context.catalog.encodings();
    let Some(mut list) = context.change::<List>(key)? else {
        return Ok(Reply::Int(0));
    };
    list.insert(index + offset, args.get(4));
    list.update_encoding(limits);
    Ok(Reply::count(list.len()))
}

pub(super) fn lrem<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let count = parse_negatable(args.get(2))?;
    let (key, element) = (args.get(1), args.get(3));
    let Some(list) = context.peek::<List>(key)? else {
        return Ok(Reply::Int(0));
    };
    let length = list.len();
    let first = match count < 0 {
        true => list.iter().rev().position(|found| found == element),
        false => list.iter().position(|found| found == element),
    };
    context.sink.scanned_units = first.unwrap_or(length);
    if first.is_none() {
        return Ok(Reply::Int(0));
    }
    let limit = match count {
        0 => usize::MAX,
        count => count.unsigned_abs() as usize,
    };
    let limits = context.catalog.encodings();
    let Some(mut list) = context.change::<List>(key)? else {
        return Ok(Reply::Int(0));
    };
    let removed = list.remove_equal(element, limit, count < 0);
    list.update_encoding(limits);
    let is_empty = list.is_empty();
    drop(list);
    if removed < limit {
        context.sink.scanned_units = length;
    }
    if is_empty {
        context.remove(key);
    }
    Ok(Reply::count(removed))
}

pub(super) fn ltrim<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let (start, end) = (parse_integer(args.get(2))?, parse_integer(args.get(3))?);
    let key = args.get(1);
    // Such a range is empty in a list of any length.
    if start > end && (start < 0) == (end < 0) {
        context.purge_pops(context.db, key);
    }
    let Some(list) = context.peek::<List>(key)? else {
        return Ok(Reply::Ok);
    };
    let kept = resolve_range(start, end, list.len());
    if context.is_legacy && kept.len() == list.len() {
        return Ok(Reply::Ok);
    }
    let limits = context.catalog.encodings();
    if kept.is_empty() {
        context.remove(key);
    } else if let Some(mut list) = context.change::<List>(key)? {
        // As in Redis, `LTRIM` aborts transactions that watch the key even if nothing is trimmed.
        list.trim(kept.start, kept.end);
        list.update_encoding(limits);
    }
    Ok(Reply::Ok)
}

pub(super) fn lpos<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let (mut rank, mut limit, mut length_max) = (1, None, 0);
    let mut arg_index = 3;
    while arg_index < args.len() {
        let value = args.try_get(arg_index + 1).ok_or(Error::SYNTAX)?;
        if args.is(arg_index, "rank") {
            rank = parse_negatable(value)?;
            if rank == 0 {
                return Err(Error::from_static(
                    "ERR RANK can't be zero: use 1 to start from the first match, 2 from the \
                     second ... or use negative to start from the end of the list",
                ));
            }
        } else if args.is(arg_index, "count") {
            limit = Some(parse_at_least(0, value, "ERR COUNT can't be negative")?);
        } else if args.is(arg_index, "maxlen") {
            length_max = parse_at_least(0, value, "ERR MAXLEN can't be negative")?;
        } else {
            return Err(Error::SYNTAX);
        }
        arg_index += 2;
    }
    let no_match_reply = || match limit {
        Some(_) => Reply::Array(Vec::new()),
        None => Reply::Null,
    };
    let Some(list) = context.read::<List>(args.get(1))? else {
        return Ok(no_match_reply());
    };
    let skip = rank.unsigned_abs() as usize - 1;
    let take = match limit {
        None => 1,
        Some(0) => usize::MAX,
        Some(limit) => limit,
    };
    let compared = if length_max == 0 {
        usize::MAX
    } else {
        length_max
    };
    let element = args.get(2);
    let mut scanned = 0;
    let is_match = |(index, found): &(usize, &[u8])| {
        scanned = *index;
        *found == element
    };
    let mut found: Vec<Reply<'_>> = if rank > 0 {
        let matches = list.iter().enumerate().take(compared).filter(is_match);
        let positions = matches.skip(skip).take(take);
        positions.map(|(index, _)| Reply::count(index)).collect()
    } else {
        let matches = list
            .iter()
            .rev()
            .enumerate()
            .take(compared)
            .filter(is_match);
        let positions = matches.skip(skip).take(take);
        let last = list.len() - 1;
        positions
            .map(|(index, _)| Reply::count(last - index))
            .collect()
    };
    context.sink.scanned_units = scanned;
    Ok(match limit {
        Some(_) => Reply::Array(found),
        None => found.pop().unwrap_or(Reply::Null),
    })
}
