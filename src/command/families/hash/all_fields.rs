//! Commands that count, list, sample or scan a hash's fields.

use crate::command::context::Context;
use crate::command::families::argument::parse_negatable;
use crate::command::families::{random, scan};
use crate::command::spec::{Group, Outcome};
use crate::data::value::LiveFields;
use crate::net::resp::{Args, Error, Reply};

use super::fields::read_fields;

pub(super) fn hlen<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let fields = read_fields(context, args)?;
    Ok(Reply::count(fields.map_or(0, LiveFields::len)))
}

pub(super) fn hgetall<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let Some(fields) = read_fields(context, args)? else {
        return Ok(Reply::Map(Vec::new()));
    };
    let mut pairs = Vec::with_capacity(2 * fields.len());
    for (field, value) in fields.iter() {
        pairs.push(Reply::bulk(field));
        pairs.push(Reply::bulk(value));
    }
    Ok(Reply::Map(pairs))
}

pub(super) fn hkeys<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let fields = read_fields(context, args)?;
    let fields = fields.into_iter().flat_map(LiveFields::iter);
    Ok(Reply::Array(
        fields.map(|(field, _)| Reply::bulk(field)).collect(),
    ))
}

pub(super) fn hvals<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let fields = read_fields(context, args)?;
    let fields = fields.into_iter().flat_map(LiveFields::iter);
    Ok(Reply::Array(
        fields.map(|(_, value)| Reply::bulk(value)).collect(),
    ))
}

pub(super) fn hrandfield<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let count = args.try_get(2).map(parse_negatable).transpose()?;
    let with_values = args.is(3, "withvalues");
    if args.len() > 4 || (args.len() == 4 && !with_values) {
        return Err(Error::SYNTAX);
    }
    if with_values && count.is_some_and(|count| count.unsigned_abs() > i64::MAX as u64 / 2) {
        return Err(Error::from_static("ERR value is out of range"));
    }
    let (mut rng, nested) = (context.fork_rng(), context.resp3);
    let Some(fields) = read_fields(context, args)? else {
        return Ok(match count {
            Some(_) => Reply::Array(Vec::new()),
            None => Reply::Null,
        });
    };
    // Sampling is by position. If the hash still stores expired fields, they occupy positions too, so collect the
    // unexpired fields and sample from those.
    let live: Vec<_> = match fields.hash_if_none_expired() {
        Some(_) => Vec::new(),
        None => fields.iter().collect(),
    };
    let field_at = |index: usize| match fields.hash_if_none_expired() {
        Some(hash) => hash.get_index(index),
        None => live.get(index).copied(),
    };
    let Some(count) = count else {
        let picked = field_at(rng.below(fields.len()));
        return Ok(picked.map_or(Reply::Null, |(field, _)| Reply::bulk(field)));
    };
    let mut replies = Vec::new();
    for index in random::sample_indexes(fields.len(), count, &mut rng)? {
        let Some((field, value)) = field_at(index) else {
            continue;
        };
        match (with_values, nested) {
            (false, _) => replies.push(Reply::bulk(field)),
            (true, false) => replies.extend([Reply::bulk(field), Reply::bulk(value)]),
            (true, true) => {
                replies.push(Reply::Array(vec![Reply::bulk(field), Reply::bulk(value)]))
            }
        }
    }
    Ok(Reply::Array(replies))
}

pub(super) fn hscan<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let cursor = scan::parse_cursor(args)?;
    let Some(fields) = read_fields(context, args)? else {
        return Ok(scan::reply(0, Vec::new()));
    };
    let options = scan::ScanOptions::parse(context, args, Group::Hash)?;
    let (next, fields) = fields.scan(cursor, options.count);
    let mut found = Vec::new();
    for (field, value) in fields {
        if options.matches(field)? {
            found.push(Reply::bulk(field));
            found.extend((!options.names_only).then(|| Reply::bulk(value)));
        }
    }
    Ok(scan::reply(next, found))
}
