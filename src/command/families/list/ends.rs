//! Pushes and pops at both ends of a list.

use crate::command::context::Context;
use crate::command::families::argument::{parse_at_least, parse_count, parse_counted_keys};
use crate::command::spec::{Handler, Outcome};
use crate::data::value::{List, Text, ValueVariant};
use crate::net::resp::{Args, Error, Reply};

/// An end of a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    Left,
    Right,
}

impl End {
    pub fn parse(argument: &[u8]) -> Result<End, Error> {
        if argument.eq_ignore_ascii_case(b"left") {
            Ok(End::Left)
        } else if argument.eq_ignore_ascii_case(b"right") {
            Ok(End::Right)
        } else {
            Err(Error::SYNTAX)
        }
    }

    #[inline]
    fn push(self, list: &mut List, bytes: &[u8]) {
        match self {
            End::Left => list.push_front(bytes),
            End::Right => list.push_back(bytes),
        }
    }

    #[inline]
    fn pop(self, list: &mut List) -> Option<Text> {
        match self {
            End::Left => list.pop_front(),
            End::Right => list.pop_back(),
        }
    }
}

pub(super) const LPUSH: Handler = |context, args| push(context, args, End::Left, true);
pub(super) const RPUSH: Handler = |context, args| push(context, args, End::Right, true);
pub(super) const LPUSHX: Handler = |context, args| push(context, args, End::Left, false);
pub(super) const RPUSHX: Handler = |context, args| push(context, args, End::Right, false);

#[inline]
fn push<'k>(context: &'k mut Context<'_>, args: Args<'_>, end: End, create: bool) -> Outcome<'k> {
    let key = args.get(1);
    let limits = context.catalog.encodings();
    if let Some(mut list) = context.change::<List>(key)? {
        args.iter_from(2)
            .for_each(|bytes| end.push(&mut list, bytes));
        list.update_encoding(limits);
        return Ok(Reply::count(list.len()));
    }
    if !create {
        return Ok(Reply::Int(0));
    }
    let mut list = List::default();
    args.iter_from(2)
        .for_each(|bytes| end.push(&mut list, bytes));
    list.update_encoding(limits);
    let len = list.len();
    context.set(key, list.into_value(), 0);
    Ok(Reply::count(len))
}

pub(super) const LPOP: Handler = |context, args| pop(context, args, End::Left, "lpop");
pub(super) const RPOP: Handler = |context, args| pop(context, args, End::Right, "rpop");

#[inline]
fn pop<'k>(context: &'k mut Context<'_>, args: Args<'_>, end: End, name: &str) -> Outcome<'k> {
    if args.len() > 3 {
        return Err(Error::arity(name));
    }
    let limit = args.try_get(2).map(parse_count).transpose()?;
    let key = args.get(1);
    match limit {
        None => Ok(match pop_one(context, key, end)? {
            Some(element) => element_reply(element),
            None => Reply::Null,
        }),
        Some(limit) => Ok(match pop_many(context, key, end, limit)? {
            Some(elements) => Reply::Array(elements),
            None => Reply::NullArray,
        }),
    }
}

/// Pops one element, and deletes the key if the list becomes empty.
#[inline]
pub(super) fn pop_one(
    context: &mut Context<'_>,
    key: &[u8],
    end: End,
) -> Result<Option<Text>, Error> {
    let limits = context.catalog.encodings();
    let Some(mut list) = context.change::<List>(key)? else {
        return Ok(None);
    };
    let element = end.pop(&mut list);
    list.update_encoding(limits);
    let is_empty = list.is_empty();
    drop(list);
    if is_empty {
        context.remove(key);
    }
    Ok(element)
}

/// Pops up to `limit` elements. Returns `None` if the key is missing.
fn pop_many(
    context: &mut Context<'_>,
    key: &[u8],
    end: End,
    limit: usize,
) -> Result<Option<Vec<Reply<'static>>>, Error> {
    if limit == 0 {
        return Ok(context.peek::<List>(key)?.map(|_| Vec::new()));
    }
    let limits = context.catalog.encodings();
    let Some(mut list) = context.change::<List>(key)? else {
        return Ok(None);
    };
    let limit = limit.min(list.len());
    let elements = (0..limit)
        .filter_map(|_| end.pop(&mut list))
        .map(element_reply)
        .collect();
    list.update_encoding(limits);
    let is_empty = list.is_empty();
    drop(list);
    if is_empty {
        context.remove(key);
    }
    Ok(Some(elements))
}

/// The reply for a popped element.
pub(super) fn element_reply(element: Text) -> Reply<'static> {
    Reply::Bulk(element.as_bytes().into_owned().into())
}

pub(super) fn lmove<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let from = End::parse(args.get(3))?;
    let to = End::parse(args.get(4))?;
    move_element(context, args, from, to)
}

pub(super) fn rpoplpush<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    move_element(context, args, End::Right, End::Left)
}

pub(super) fn move_element<'k>(
    context: &'k mut Context<'_>,
    args: Args<'_>,
    from: End,
    to: End,
) -> Outcome<'k> {
    let (source, destination) = (args.get(1), args.get(2));
    if context.peek::<List>(source)?.is_none() {
        return Ok(Reply::Null);
    }
    context.peek::<List>(destination)?;
    let limits = context.catalog.encodings();
    // Rotate in place: popping the only element with `pop_one` would delete the key and lose its expiry.
    if source == destination {
        let is_legacy = context.is_legacy;
        let Some(mut list) = context.change::<List>(source)? else {
            return Ok(Reply::Null);
        };
        let Some(element) = from.pop(&mut list) else {
            return Ok(Reply::Null);
        };
        if is_legacy {
            list.update_encoding(limits);
        }
        to.push(&mut list, &element.as_bytes());
        list.update_encoding(limits);
        return Ok(element_reply(element));
    }
    let Some(element) = pop_one(context, source, from)? else {
        return Ok(Reply::Null);
    };
    let mut list = context.change_or_create(destination, List::default)?;
    to.push(&mut list, &element.as_bytes());
    list.update_encoding(limits);
    Ok(element_reply(element))
}

pub(super) fn lmpop<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let (keys, end, limit) = parse_lmpop(args)?;
    for key in keys {
        if let Some(elements) = pop_many(context, key, end, limit)? {
            return Ok(Reply::Array(vec![
                Reply::bulk_owned(key),
                Reply::Array(elements),
            ]));
        }
    }
    Ok(Reply::NullArray)
}

/// Returns the keys, the end and the count.
pub(super) fn parse_lmpop(
    args: Args<'_>,
) -> Result<(impl IntoIterator<Item = &[u8]>, End, usize), Error> {
    let (keys, arg_index) = parse_counted_keys(args, 1)?;
    let end = End::parse(args.try_get(arg_index).ok_or(Error::SYNTAX)?)?;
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
